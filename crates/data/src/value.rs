//! Keys and values in memory. This layer knows no shards and no element layouts.

pub mod entry;
pub(crate) mod long_double;
pub mod sorted;

use entry::Kind;
use sorted::Sorted;

/// How many keys are looked at together; more would push each other out of the cache.
pub const WARM_MAX: usize = 64;

/// A whole value apart from any key, to move it between keys and shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string and whether its encoding is `raw`.
    String(Vec<u8>, bool),
    /// A collection.
    Coll {
        /// Its type.
        kind: Kind,
        /// The family's encoding number.
        encoding: u8,
        /// What the family keeps beside the elements.
        aux: Vec<u8>,
        /// The elements.
        elements: Sorted,
    },
}
