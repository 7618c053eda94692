//! Stable versions for missing keys.
//!
//! Deleted keys share a few version cells, so the version of a missing key changes when another key is
//! deleted. A leader therefore remembers the version that it has reported, until that key itself is
//! deleted. Forgetting one is safe: the key then has its cell's version, which is never older.

use std::collections::BTreeMap;

/// Missing keys of one shard whose versions are sure to be remembered, the most recently asked for.
/// At the bound: deleting another key can fail a `WATCH` of the oldest.
const ABSENCES_MAX: usize = 16_384;

/// Versions by place hash, in two generations.
#[derive(Debug, Default)]
pub(super) struct Absences {
    recent: BTreeMap<u64, u64>,
    older: BTreeMap<u64, u64>,
}

impl Absences {
    /// Returns the version of a missing key, which is `current` unless one is remembered.
    pub(super) fn version(&mut self, place: u64, current: u64) -> u64 {
        if self.recent.len() >= ABSENCES_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        *self.recent.entry(place).or_insert_with(|| self.older.remove(&place).unwrap_or(current))
    }

    #[inline]
    pub(super) fn forget(&mut self, place: u64) {
        self.recent.remove(&place);
        self.older.remove(&place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Harness;

    #[test]
    fn only_its_own_deletion_or_a_flush_changes_the_version_of_a_missing_key() {
        let mut h = Harness::new(1);
        let token = |h: &mut Harness| h.db.shard(0).token(b"missing").unwrap();
        let first = token(&mut h);
        for other in 0..3_000 {
            h.check(&format!("SET k{other} v"), "+OK|");
            h.check(&format!("DEL k{other}"), ":1|");
        }
        assert_eq!(token(&mut h), first);
        let mut seen = vec![first];
        for (removal, reply) in
            [("DEL missing", ":1|"), ("RENAME missing other", "+OK|"), ("FLUSHDB", "+OK|")]
        {
            h.check("SET missing v", "+OK|");
            h.check(removal, reply);
            assert!(!seen.contains(&token(&mut h)), "{removal}");
            seen.push(token(&mut h));
        }
    }

    #[test]
    fn a_version_that_is_still_asked_for_outlasts_the_bound() {
        let mut absences = Absences::default();
        absences.version(0, 7);
        absences.version(1, 7);
        for place in 2..5 * ABSENCES_MAX as u64 {
            absences.version(place, 8);
            assert_eq!(absences.version(0, 8), 7);
        }
        assert_eq!(absences.version(1, 8), 8);
        assert!(absences.recent.len() + absences.older.len() <= 2 * ABSENCES_MAX);
    }
}
