//! SELECT and SWAPDB, and commands of clients that are not in database 0.
//!
//! Keys are rewritten to their internal names (`quorate_data::database`) here, after ACL checks,
//! MONITOR and CLIENT PAUSE have seen the original command. Commands in database 0 skip this step.
//!
//! A standalone node has shards for every database. A cluster creates them when a database is first
//! selected, and the client waits until they appear in the cluster map.
//!
//! SWAPDB changes which database has which number, for all nodes at once (`clients/swap.rs`).

pub(crate) mod worker;

impl Databases {
    /// Looks up a database by its client-visible number.
    #[inline]
    pub(crate) fn database(&self, number: u8) -> Selected {
        Selected { number, inside: self.numbers.inside(number) }
    }

    /// Looks up a database by its internal number.
    #[inline]
    pub(crate) fn database_inside(&self, inside: u8) -> Selected {
        Selected { number: self.numbers.number_of(inside), inside }
    }
}

#[cfg(test)]
mod tests;

use quorate_base::Millis;
use quorate_cluster::definitions::Numbers;
use quorate_protocol::ids::ConnId;

/// A client's selected database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selected {
    /// The client-visible number.
    pub(crate) number: u8,
    /// The internal database that currently has this number.
    pub(crate) inside: u8,
}

/// A worker's database state.
#[derive(Debug, Default)]
pub(crate) struct Databases {
    pub(crate) numbers: Numbers,
    /// `Effect::UsesDatabases` has been emitted.
    use_reported: bool,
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
