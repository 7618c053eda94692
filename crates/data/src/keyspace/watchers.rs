//! Observers of a shard's keys: blocked commands, WATCH, migrations and client-side caching.

use crate::keyspace::change_tracker::ChangeTracker;
use quorate_base::Millis;
use quorate_base::ids::{ConnId, NodeId};
use std::collections::{BTreeSet, HashMap};

/// The observers of one shard's keys.
#[derive(Debug, Default)]
pub struct Interest {
    keys: HashMap<Box<[u8]>, Interested>,
    ready: Vec<Vec<u8>>,
    pub(super) tracker: Option<ChangeTracker>,
    /// Expiries of unloaded keys that have waiters.
    unloaded: BTreeSet<(Millis, Vec<u8>)>,
    /// The batch's invalidations; `None` if no client uses tracking.
    changes: Option<Changes>,
    /// The writing client, if it uses `NOLOOP`.
    author: Option<Author>,
    savepoint: Option<Savepoint>,
}

/// What hides the changes of a rolled back transaction from the observers.
#[derive(Debug)]
struct Savepoint {
    /// The watched key of each change that was counted since.
    counted: Vec<Box<[u8]>>,
    ready: usize,
    /// The lengths of [`Changes::keys`] and [`Changes::own`].
    invalidations: (usize, usize),
}

/// Node and id of a `NOLOOP` client, which gets no invalidations for its own writes.
pub type Author = (NodeId, ConnId);

/// Invalidations for client-side caching.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Keys to invalidate; may repeat.
    pub keys: Vec<Vec<u8>>,
    /// Keys to invalidate for every client except their author.
    pub own: Vec<(Author, Vec<u8>)>,
    /// Invalidate everything.
    pub all: bool,
}

impl Changes {
    /// Whether there is nothing to invalidate.
    pub fn is_empty(&self) -> bool {
        self.len() == 0 && !self.all
    }

    /// Returns the number of listed keys.
    pub fn len(&self) -> usize {
        self.keys.len() + self.own.len()
    }

    /// Returns an invalidation of all keys.
    pub fn everything() -> Self {
        Self { all: true, ..Self::default() }
    }

    /// Merges another shard's invalidations.
    pub fn add(&mut self, other: Self) {
        self.keys.extend(other.keys);
        self.own.extend(other.own);
        self.all |= other.all;
    }
}

#[derive(Debug, Default)]
struct Interested {
    waiters: u32,
    watchers: u32,
    /// How many changes were seen.
    changed: u64,
}

impl Interest {
    /// Whether there are no observers.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.tracker.is_none() && self.changes.is_none()
    }

    /// Turns recording of invalidations on or off.
    pub(crate) fn follow_changes(&mut self, on: bool) {
        if on != self.changes.is_some() {
            self.changes = on.then(Changes::default);
        }
    }

    /// Sets the `NOLOOP` client that makes the following changes.
    pub(crate) fn change_for(&mut self, author: Option<Author>) {
        self.author = author;
    }

    /// Takes the keys that changed since the last time.
    pub fn take_changes(&mut self) -> Changes {
        self.changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    fn note_change(&mut self, key: &[u8]) {
        let Some(changes) = &mut self.changes else { return };
        match self.author {
            None if changes.keys.last().is_none_or(|last| last != key) => {
                changes.keys.push(key.to_vec());
            }
            Some(author)
                if changes
                    .own
                    .last()
                    .is_none_or(|(by, last)| (*by, &last[..]) != (author, key)) =>
            {
                changes.own.push((author, key.to_vec()));
            }
            _ => {}
        }
    }

    /// All keys were dropped.
    pub(crate) fn cleared(&mut self) {
        if let Some(tracker) = &mut self.tracker {
            tracker.cleared = true;
        }
        if let Some(changes) = &mut self.changes {
            changes.all = true;
        }
    }

    /// Starts tracking changes for a migration. Values larger than `piece_bytes` are sent in
    /// pieces.
    pub fn begin_change_tracking(&mut self, piece_bytes: usize) -> &mut ChangeTracker {
        self.tracker.insert(ChangeTracker::new(piece_bytes))
    }

    /// Stops tracking changes for a migration.
    pub fn end_change_tracking(&mut self) {
        self.tracker = None;
    }

    /// Returns the migration's change tracker, if one is active.
    pub fn tracker(&mut self) -> Option<&mut ChangeTracker> {
        self.tracker.as_mut()
    }

    /// Records a replaced or deleted key for migration and client-side caching.
    pub(crate) fn note(&mut self, key: &[u8]) {
        if let Some(tracker) = &mut self.tracker {
            tracker.note(key, false);
        }
        self.note_change(key);
    }

    /// Registers a command that is blocked on `key`.
    pub fn add_waiter(&mut self, key: &[u8]) {
        self.keys.entry(key.into()).or_default().waiters += 1;
    }

    /// Undoes one [`Interest::add_waiter`].
    pub fn remove_waiter(&mut self, key: &[u8]) {
        self.release(key, |i| &mut i.waiters);
    }

    /// Watches `key`. Returns a token for [`Interest::has_changed`].
    pub fn watch(&mut self, key: &[u8]) -> u64 {
        let interested = self.keys.entry(key.into()).or_default();
        interested.watchers += 1;
        interested.changed
    }

    /// Undoes one [`Interest::watch`].
    pub fn unwatch(&mut self, key: &[u8]) {
        self.release(key, |i| &mut i.watchers);
    }

    /// True if a watched key was changed (not merely expired) since `watch` returned `token`.
    pub fn has_changed(&self, key: &[u8], token: u64) -> bool {
        self.keys.get(key).is_none_or(|i| i.changed != token)
    }

    /// Starts recording what [`Interest::roll_back`] must revert.
    pub(super) fn begin_savepoint(&mut self) {
        let invalidations =
            self.changes.as_ref().map_or((0, 0), |it| (it.keys.len(), it.own.len()));
        self.savepoint =
            Some(Savepoint { counted: Vec::new(), ready: self.ready.len(), invalidations });
    }

    /// Ends the savepoint, if there is one.
    pub(super) fn keep(&mut self) {
        self.savepoint = None;
    }

    /// Forgets the changes since the savepoint. A migration sends their keys again, which is
    /// harmless.
    pub(super) fn roll_back(&mut self) {
        let savepoint = self.savepoint.take().expect("a savepoint is open");
        for key in savepoint.counted {
            if let Some(interested) = self.keys.get_mut(&key) {
                interested.changed -= 1;
            }
        }
        self.ready.truncate(savepoint.ready);
        if let Some(changes) = &mut self.changes {
            changes.keys.truncate(savepoint.invalidations.0);
            changes.own.truncate(savepoint.invalidations.1);
        }
    }

    /// The keys with waiters that changed since the last call, in order of their changes.
    pub fn take_ready(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.ready)
    }

    /// True if [`Interest::take_ready`] has something.
    #[inline]
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Reports that `key` was replaced or deleted.
    pub(crate) fn changed(&mut self, key: &[u8]) {
        self.note(key);
        self.notify(key);
    }

    /// Reports an in-place change of the value or expiry.
    pub(crate) fn changed_within(&mut self, key: &[u8]) {
        if let Some(tracker) = &mut self.tracker {
            tracker.note(key, true);
        }
        self.note_change(key);
        self.notify(key);
    }

    fn notify(&mut self, key: &[u8]) {
        let Some(interested) = self.keys.get_mut(key) else { return };
        interested.changed += 1;
        if let Some(savepoint) = self.savepoint.as_mut().filter(|_| interested.watchers > 0) {
            savepoint.counted.push(key.into());
        }
        if interested.waiters > 0 {
            self.ready.push(key.to_vec());
        }
    }

    /// Reports an in-place change that WATCH ignores.
    pub(crate) fn changed_quietly(&mut self, key: &[u8], wakes: bool) {
        if let Some(tracker) = &mut self.tracker {
            tracker.note(key, true);
        }
        if wakes { self.expired(key) } else { self.note_change(key) }
    }

    /// Wakes the waiters of an expired key. WATCH ignores expiry.
    pub(crate) fn expired(&mut self, key: &[u8]) {
        self.note_change(key);
        if self.has_waiters(key) {
            self.ready.push(key.to_vec());
        }
    }

    fn has_waiters(&self, key: &[u8]) -> bool {
        self.keys.get(key).is_some_and(|interested| interested.waiters > 0)
    }

    /// Remembers the expiry of a key being unloaded, so that its waiters still wake.
    pub(crate) fn unloaded(&mut self, key: &[u8], expiry: Millis) {
        if self.has_waiters(key) {
            self.unloaded.insert((expiry, key.to_vec()));
        }
    }

    /// Returns the next expiry of an unloaded key with waiters.
    pub(crate) fn next_unloaded(&self) -> Option<Millis> {
        self.unloaded.first().map(|&(at, _)| at)
    }

    /// Takes an unloaded key that has expired.
    pub(crate) fn take_unloaded(&mut self, now: Millis) -> Option<Vec<u8>> {
        self.next_unloaded().filter(|at| *at <= now)?;
        self.unloaded.pop_first().map(|(_, key)| key)
    }

    /// The keys that anybody waits for or watches, in order.
    pub(crate) fn keys(&self) -> Vec<Vec<u8>> {
        let mut keys: Vec<Vec<u8>> = self.keys.keys().map(|key| key.to_vec()).collect();
        keys.sort_unstable();
        keys
    }

    fn release(&mut self, key: &[u8], count: impl Fn(&mut Interested) -> &mut u32) {
        let Some(interested) = self.keys.get_mut(key) else { return };
        let left = count(interested);
        *left = left.saturating_sub(1);
        if interested.waiters == 0 && interested.watchers == 0 {
            self.keys.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Harness;

    #[test]
    fn watchers_see_changes_and_waiters_are_woken() {
        let mut interest = Interest::default();
        let token = interest.watch(b"k");
        assert!(!interest.has_changed(b"k", token));
        interest.changed(b"k");
        assert!(interest.has_changed(b"k", token) && !interest.has_ready());
        interest.add_waiter(b"k");
        interest.changed(b"k");
        interest.changed(b"other");
        assert_eq!(interest.take_ready(), [b"k".to_vec()]);
        interest.unwatch(b"k");
        interest.remove_waiter(b"k");
        assert!(interest.is_empty());
    }

    #[test]
    fn waiters_wake_when_an_unloaded_key_expires() {
        let mut h = Harness::new(1);
        h.run("SET k v PX 1000");
        h.run("SET other v PX 1000");
        let (last, end) = (h.index - 1, h.now + 1000);
        let keyspace = h.db.shard(0);
        keyspace.interest().add_waiter(b"k");
        let flush = keyspace.flush_now(last, 1);
        h.tables[0].apply(&flush);
        keyspace.flushed(flush.mark);
        keyspace.unload();
        assert_eq!((keyspace.keys_with_expiry(), keyspace.next_expiry()), (0, Some(end)));
        keyspace.begin_batch(last + 1, end);
        assert_eq!(keyspace.expire_due(10, &|_| false), 0, "another thread reads the key first");
        crate::testing::fetch(keyspace, 1);
        assert_eq!(keyspace.expire_due(10, &|_| false), 1);
        assert_eq!(keyspace.interest().take_ready(), [b"k".to_vec()]);
        assert_eq!((keyspace.keys(), keyspace.next_expiry()), (1, None));
    }
}
