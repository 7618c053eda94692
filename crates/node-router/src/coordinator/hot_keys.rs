//! Remembers the coordinator at which the transactions on a contended key meet.

use quorate_base::{Millis, ShardId};

/// Contended keys that a worker remembers.
/// At the bound: a new one displaces another, whose next transaction meets its conflict again.
const HOT_KEYS_MAX: usize = 4_096;

/// How long a conflict steers the transactions on its keys.
const HOT_MS: Millis = 10_000;

/// A direct-mapped cache from place hashes to coordinators.
#[derive(Debug, Default)]
pub struct HotKeys {
    cells: Vec<Cell>,
    /// When the last entry expires.
    until: Millis,
}

#[derive(Clone, Copy, Debug, Default)]
struct Cell {
    key: u64,
    coordinator: ShardId,
    until: Millis,
}

impl HotKeys {
    #[inline]
    pub fn is_empty(&self, now: Millis) -> bool {
        self.until <= now
    }

    pub(crate) fn coordinator(&self, now: Millis, key: u64) -> Option<ShardId> {
        let cell = self.cells.get(key as usize % HOT_KEYS_MAX)?;
        (cell.key == key && now < cell.until).then_some(cell.coordinator)
    }

    pub(crate) fn note(&mut self, now: Millis, key: u64, coordinator: ShardId) {
        self.cells.resize(HOT_KEYS_MAX, Cell::default());
        self.until = now + HOT_MS;
        self.cells[key as usize % HOT_KEYS_MAX] = Cell { key, coordinator, until: self.until };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_hot_until_it_expires_or_is_displaced() {
        let (mut hot, other) = (HotKeys::default(), 5 + HOT_KEYS_MAX as u64);
        assert!(hot.is_empty(0) && hot.coordinator(0, 0).is_none());
        hot.note(1, 5, 3);
        assert_eq!([5, other].map(|key| hot.coordinator(HOT_MS, key)), [Some(3), None]);
        assert!(hot.is_empty(HOT_MS + 1) && hot.coordinator(HOT_MS + 1, 5).is_none());
        hot.note(2, other, 4);
        assert_eq!([5, other].map(|key| hot.coordinator(2, key)), [None, Some(4)]);
    }
}
