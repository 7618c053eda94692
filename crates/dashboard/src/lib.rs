//! The page: how a cluster is, for people, as one of its nodes can know it.
//!
//! ```text
//!  every node, each second          the node that is looked at            the browser
//!  NodeStatus ─▶ Recorder ─ Report ─▶ Observer ─▶ View ─────── JSON ─────▶ assets/
//!
//! recorder.rs  the last minutes of one node: its load, and what happened
//! changes.rs   what happened, from one status to the next
//! observer.rs  the reports of all nodes, on one time axis
//! scene.rs     what is known at one moment: `quorate status`' survey and its problems
//! layout.rs    nodes in columns, and the links between these
//! spaces.rs    what each space promises, whether that holds, and where it is served
//! answers.rs   the headline; clients, data, and what to do
//! sessions.rs  who is logged in, and who has tried too often
//! site.rs      the assets, and what guards every request
//! server.rs    connections and their bounds
//! ```
//!
//! Only the last two touch the outside; for the rest, time is an argument. Nothing here knows where
//! statuses come from: a node's own threads (`server/src/watch.rs`), or a simulated world.

mod answers;
mod changes;
mod layout;
mod observer;
mod recorder;
mod scene;
mod server;
mod sessions;
mod site;
mod spaces;
#[cfg(test)]
mod tests;

pub use observer::{Observer, View};
pub use recorder::{Cursor, Recorder, Report};
pub use server::{Caller, Tls, serve};
pub use sessions::{Attempts, Sessions};
pub use site::{Asset, is_local, local_only, site};

use quorate_client::terminal::count;
use serde::{Deserialize, Serialize};

/// More nodes, places or spaces than this are counted in a sentence, not named.
const NAMED: usize = 3;

/// How much something matters. Each has a shape as well as a colour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Routine.
    Quiet,
    /// Healthy.
    #[default]
    Well,
    /// Needs attention.
    Warn,
    /// A failure.
    Bad,
}

/// Names in a sentence: `a`, `a and b`, `a, b and c`.
pub fn list<S: AsRef<str>>(names: &[S]) -> String {
    let before = separators(names.len());
    names.iter().zip(before).flat_map(|(name, before)| [before, name.as_ref()]).collect()
}

/// The same of a few names; of many, how many they are.
#[expect(clippy::needless_pass_by_value, reason = "all callers collect them for this")]
fn named(names: Vec<String>, noun: &str) -> String {
    if names.len() > NAMED { count(names.len(), noun) } else { list(&names) }
}

/// What stands before each of so many names.
fn separators(len: usize) -> impl Iterator<Item = &'static str> {
    (0..len).map(move |at| match at {
        0 => "",
        _ if at + 1 == len => " and ",
        _ => ", ",
    })
}
