//! SELECT and SWAPDB, and commands of clients that are not in database 0.
//!
//! Keys are rewritten to their internal names (`quorate_data::database`) here, after ACL checks,
//! MONITOR and CLIENT PAUSE have seen the original command. Commands in database 0 skip this step.
//!
//! A standalone node has shards for every database. A cluster creates them when a database is first
//! selected, and the client waits until they appear in the cluster map.
//!
//! SWAPDB changes which database has which number, for all nodes at once (`databases/swap.rs`).

pub mod handler;
pub mod swap;

use quorate_base::Millis;
use quorate_protocol::ids::ConnId;

/// The clients' use of databases.
#[derive(Debug, Default)]
pub(crate) struct DatabaseUse {
    /// Clients that wait for a database's shards to be created.
    waiting: Vec<Waiting>,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    conn: ConnId,
    /// The internal number.
    database: u8,
    until: Millis,
}
