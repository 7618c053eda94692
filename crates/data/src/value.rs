//! Keys and values in memory. This layer knows no shards and no element layouts.

pub(crate) mod blocks;
mod counts;
pub mod entry;
pub(crate) mod gap;
pub(crate) mod long_double;
pub(crate) mod partial;
pub(crate) mod range;
pub(crate) mod select;
pub mod sorted;

use entry::Kind;
use sorted::Sorted;

/// Lookups prefetched together; more would evict each other from the CPU cache.
pub const WARM_MAX: usize = 64;

/// A value detached from its key, to move it between keys and shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string and whether its encoding is `raw`.
    String(Vec<u8>, bool),
    /// A collection.
    Coll {
        /// Its type.
        kind: Kind,
        /// The type-specific encoding number.
        encoding: u8,
        /// Type-specific data stored with the elements.
        aux: Vec<u8>,
        /// The elements.
        elements: Sorted,
    },
}
