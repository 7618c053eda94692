//! The numbers by which clients know the databases.

use quorate_cluster::definitions::Numbers;

impl Databases {
    /// Looks up a database by its client-visible number.
    #[inline]
    pub fn database(&self, number: u8) -> Selected {
        Selected { number, inside: self.numbers.inside(number) }
    }

    /// Looks up a database by its internal number.
    #[inline]
    pub fn database_inside(&self, inside: u8) -> Selected {
        Selected { number: self.numbers.number_of(inside), inside }
    }
}

/// A client's selected database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Selected {
    /// The client-visible number.
    pub number: u8,
    /// The internal database that currently has this number.
    pub inside: u8,
}

/// A worker's database state.
#[derive(Debug, Default)]
pub struct Databases {
    pub numbers: Numbers,
}
