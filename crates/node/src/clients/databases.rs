//! SELECT and SWAPDB, and commands of clients that are not in database 0.
//!
//! Their keys get the names that they have inside (`quorate_data::database`) here, after everything
//! that looks at a command as its client wrote it: its rights, MONITOR, CLIENT PAUSE. Commands of
//! clients in database 0 pass by.
//!
//! A node that stands alone has shards for each database. In a cluster a database gets its own when it
//! is selected for the first time: the client waits until the cluster map says that they are founded.
//!
//! SWAPDB changes which database has which number, for all nodes at once (`clients/swap.rs`).

pub(crate) mod worker;

impl Databases {
    /// A database by the number that clients know.
    #[inline]
    pub(crate) fn database(&self, number: u8) -> Selected {
        Selected { number, inside: self.numbers.inside(number) }
    }

    /// The same by what it is inside.
    #[inline]
    pub(crate) fn database_inside(&self, inside: u8) -> Selected {
        Selected { number: self.numbers.number_of(inside), inside }
    }
}

#[cfg(test)]
mod tests;

use crate::cluster::definitions::Numbers;
use crate::protocol::ids::ConnId;
use quorate_base::Millis;

/// Where a client is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selected {
    /// The number that it has selected.
    pub(crate) number: u8,
    /// The database that has this number now.
    pub(crate) inside: u8,
}

/// What a worker knows of databases.
#[derive(Debug, Default)]
pub(crate) struct Databases {
    pub(crate) numbers: Numbers,
    /// The outside knows that others than 0 are used.
    is_told: bool,
    /// Clients whose command waits until a database has shards; when they give up.
    waiting: Vec<Waiting>,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    conn: ConnId,
    /// As it is inside.
    database: u8,
    until: Millis,
}
