//! When a replica may remove an expired key.
//!
//! Each replica hides a key by its own clock, but another may just have extended the TTL. So only the
//! primary removes expired keys, with an ordinary batch, once every replica has reported a later time.
//!
//! A retired replica reports nothing. Until its writes are adopted, the primary removes only keys that
//! were created after the retirement, which that replica cannot know. So the expired keys that stay
//! are at most those that the shard had then, and those that were adopted.

use crate::keyspace::Keyspace;
use quorate_base::Millis;
use quorate_base::mutation::{EventualBug, Mutation, active};
use std::ops::Bound::{Excluded, Unbounded};

impl Keyspace {
    /// The time that the clocks of all other replicas have passed; 0 unless this one is the primary.
    pub(crate) fn agreed_time(&self) -> Millis {
        match self.eventual() {
            None => Millis::MAX,
            Some(_) if !self.is_primary() => 0,
            Some(_) if active(Mutation::Eventual(EventualBug::ExpireAlone)) => Millis::MAX,
            Some(eventual) => eventual.roster.clocks(eventual.me),
        }
    }

    /// Keys that expire by then may be removed.
    pub(crate) fn removable_until(&self) -> Millis {
        self.agreed_time().min(self.now())
    }

    /// Whether the timestamps may lack a write to a key with a TTL. Such a write leaves a history, which
    /// outlasts its recording.
    pub(crate) fn has_unrecorded_writes(&self, place: u64, key: &[u8]) -> bool {
        self.eventual().is_some_and(|it| {
            it.roster.last_retirement().is_some()
                && it.histories.get(place, key).is_some()
                && it.backlog.has_changes_after(it.timestamps.upto)
        })
    }

    /// Whether a retired replica may have extended the TTL of a key, or the timestamps cannot tell yet.
    pub(crate) fn may_be_prolonged(&self, place: u64, key: &[u8]) -> bool {
        let Some(eventual) = self.eventual() else { return false };
        eventual.roster.last_retirement().is_some_and(|epoch| {
            let record = eventual.timestamps.of_key(&self.table, place, key);
            !record.is_ok_and(|record| record.created_in >= epoch)
                || self.has_unrecorded_writes(place, key)
        })
    }

    /// Skips the expiries up to this one until the next epoch.
    pub(crate) fn retain_expired(&mut self, expiry: (Millis, u64)) {
        if let Some(eventual) = &mut self.eventual {
            eventual.retained_until = Some(expiry);
        }
    }

    /// The times and places of expiries in ascending order, without the skipped ones.
    pub(crate) fn unchecked_expiries(&self) -> impl Iterator<Item = (Millis, u64)> {
        let after = self.eventual().and_then(|eventual| eventual.retained_until);
        self.expiries.range((after.map_or(Unbounded, Excluded), Unbounded)).copied()
    }
}
