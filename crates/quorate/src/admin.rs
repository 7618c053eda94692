//! The subcommands that inspect and change a running cluster. They use RESP, as any client could.
//!
//! ```text
//! status.rs     `quorate status`
//! top.rs        `quorate top`
//! cluster.rs    `quorate cluster` and `quorate node`
//! rotate_ca.rs  `quorate cluster rotate-ca`
//! drain.rs      `quorate node drain --wait`
//! recover.rs    `quorate recover`
//! spaces.rs     `quorate space`
//! byzantine.rs  its verbs for byzantine spaces, some of which also need the node's files
//! ```

mod byzantine;
mod cluster;
mod drain;
mod recover;
mod rotate_ca;
mod spaces;
mod status;
mod top;

use quorate_client::args::At;
use quorate_client::connection::Session;
use quorate_client::output::end;
use std::io::IsTerminal as _;
use std::time::Duration;

pub(crate) use cluster::{cluster, node};
pub(crate) use drain::wait_until_empty;
pub(crate) use recover::recover;
pub(crate) use spaces::space;
pub(crate) use status::{node_list, status};
pub(crate) use top::top;

/// Tells a person at a terminal which node a subcommand will change. Scripts see no extra line, and
/// the subcommand itself reports a server that it cannot use.
pub(crate) fn name_target(at: &At) {
    if std::io::stderr().is_terminal()
        && let Ok(mut session) = Session::open(at, Duration::from_secs(3))
        && let Ok(server) = session.identify()
        && !server.is_foreign()
    {
        eprintln!("target: {server}");
    }
}
