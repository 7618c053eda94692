//! Log indexes as a repository stores them.
//!
//! Each replica of an eventual shard numbers its own log. When the archiver switches to another
//! replica, the shard starts a new *generation*, which is stored in the high bits of its indexes. To
//! the rest of the repository the switch is then an ordinary gap in the log, bridged by a new copy.

use quorate_base::Index;

const INDEX_BITS: u32 = 48;

/// The stored form of an index.
pub(crate) fn join(generation: u16, index: Index) -> Index {
    assert!(index >> INDEX_BITS == 0, "log index {index} is too large for a backup");
    (Index::from(generation) << INDEX_BITS) | index
}

/// The generation of a stored index.
pub(crate) fn of(stored: Index) -> u16 {
    (stored >> INDEX_BITS) as u16
}

/// The index in the replica's own log.
pub(crate) fn index(stored: Index) -> Index {
    stored & ((1 << INDEX_BITS) - 1)
}
