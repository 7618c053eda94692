//! Who waits for keys of a shard to change: blocked commands, WATCH, whoever copies the shard, and
//! clients that keep values of theirs.

use crate::keyspace::change_tracker::Trail;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use std::collections::{BTreeSet, HashMap};

/// The keys that somebody waits for or watches.
#[derive(Debug, Default)]
pub struct Interest {
    keys: HashMap<Box<[u8]>, Interested>,
    ready: Vec<Vec<u8>>,
    trail: Option<Trail>,
    /// When keys with waiters expire that only the table has.
    unloaded: BTreeSet<(Millis, Vec<u8>)>,
    /// What changed in the batch; none: nobody keeps values.
    changes: Option<Changes>,
    /// Who changes what is changed now, if he does not want to hear of it.
    author: Option<Author>,
}

/// A client that is not told of its own changes: its node, and its number there.
pub type Author = (NodeId, u64);

/// What clients must forget that keep values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The values of these keys; some may be there twice.
    pub keys: Vec<Vec<u8>>,
    /// The same, except for the client that has changed them itself.
    pub own: Vec<(Author, Vec<u8>)>,
    /// All of them.
    pub all: bool,
}

impl Changes {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0 && !self.all
    }

    /// How many keys they name.
    pub fn len(&self) -> usize {
        self.keys.len() + self.own.len()
    }

    /// All values may have changed.
    pub fn everything() -> Self {
        Self { all: true, ..Self::default() }
    }

    /// Adds those of another shard.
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
    /// True if nobody is interested in any key.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.trail.is_none() && self.changes.is_none()
    }

    /// Has the keys noted that change, or not any more.
    pub(crate) fn follow_changes(&mut self, on: bool) {
        if on != self.changes.is_some() {
            self.changes = on.then(Changes::default);
        }
    }

    /// Names who makes the changes that follow, if he is not to be told of them.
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

    /// All keys are about to be dropped.
    pub(crate) fn cleared(&mut self) {
        if let Some(trail) = &mut self.trail {
            trail.cleared = true;
        }
        if let Some(changes) = &mut self.changes {
            changes.all = true;
        }
    }

    /// From now on all changes are noted. Values with more than `piece_bytes` go over in pieces.
    pub fn begin_trail(&mut self, piece_bytes: usize) {
        self.trail = Some(Trail::new(piece_bytes));
    }

    /// They are not any more.
    pub fn end_trail(&mut self) {
        self.trail = None;
    }

    /// What was noted since the last look.
    pub fn trail(&mut self) -> Option<&mut Trail> {
        self.trail.as_mut()
    }

    /// Whoever copies the shard must know that `key` has another value, or none.
    pub(crate) fn note(&mut self, key: &[u8]) {
        if let Some(trail) = &mut self.trail {
            trail.note(key, false);
        }
        self.note_change(key);
    }

    /// A blocked command waits for `key`.
    pub fn add_waiter(&mut self, key: &[u8]) {
        self.keys.entry(key.into()).or_default().waiters += 1;
    }

    /// Takes back one [`Interest::add_waiter`].
    pub fn remove_waiter(&mut self, key: &[u8]) {
        self.release(key, |i| &mut i.waiters);
    }

    /// A connection watches `key`; it hands the result to [`Interest::has_changed`] later.
    pub fn watch(&mut self, key: &[u8]) -> u64 {
        let interested = self.keys.entry(key.into()).or_default();
        interested.watchers += 1;
        interested.changed
    }

    /// Takes back one [`Interest::watch`].
    pub fn unwatch(&mut self, key: &[u8]) {
        self.release(key, |i| &mut i.watchers);
    }

    /// True if a watched key was changed (not merely expired) since `watch` returned `token`.
    pub fn has_changed(&self, key: &[u8], token: u64) -> bool {
        self.keys.get(key).is_none_or(|i| i.changed != token)
    }

    /// How many changes of a watched key were seen.
    pub(crate) fn changes_seen(&self, key: &[u8]) -> Option<u64> {
        self.keys.get(key).filter(|interested| interested.watchers > 0).map(|i| i.changed)
    }

    /// Nothing has happened to a key since this was what [`Interest::changes_seen`] said.
    pub(crate) fn hide_changes(&mut self, key: &[u8], changed: u64) {
        if let Some(interested) = self.keys.get_mut(key) {
            interested.changed = changed;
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

    /// `key` has another value, or none.
    pub(crate) fn changed(&mut self, key: &[u8]) {
        self.note(key);
        self.tell(key);
    }

    /// The value of `key` was changed in place, or its expiry.
    pub(crate) fn changed_within(&mut self, key: &[u8]) {
        if let Some(trail) = &mut self.trail {
            trail.note(key, true);
        }
        self.note_change(key);
        self.tell(key);
    }

    fn tell(&mut self, key: &[u8]) {
        let Some(interested) = self.keys.get_mut(key) else { return };
        interested.changed += 1;
        if interested.waiters > 0 {
            self.ready.push(key.to_vec());
        }
    }

    /// The value of `key` was changed in place, though watchers see no change.
    pub(crate) fn changed_quietly(&mut self, key: &[u8], wakes: bool) {
        if let Some(trail) = &mut self.trail {
            trail.note(key, true);
        }
        if wakes { self.expired(key) } else { self.note_change(key) }
    }

    /// Wakes who waits for `key`, which has expired: to watchers that is no change, and whoever copies
    /// the shard has its expiry.
    pub(crate) fn expired(&mut self, key: &[u8]) {
        self.note_change(key);
        if self.has_waiters(key) {
            self.ready.push(key.to_vec());
        }
    }

    fn has_waiters(&self, key: &[u8]) -> bool {
        self.keys.get(key).is_some_and(|interested| interested.waiters > 0)
    }

    /// `key`, which expires, leaves memory: whoever waits for it must hear of that all the same.
    pub(crate) fn unloaded(&mut self, key: &[u8], expiry: Millis) {
        if self.has_waiters(key) {
            self.unloaded.insert((expiry, key.to_vec()));
        }
    }

    /// When the next key expires that left memory while somebody waited for it.
    pub(crate) fn next_unloaded(&self) -> Option<Millis> {
        self.unloaded.first().map(|&(at, _)| at)
    }

    /// Takes such a key if it is due.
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
    fn who_waits_for_a_key_that_only_the_table_has_hears_that_it_has_expired() {
        let mut h = Harness::new(1);
        h.run("SET k v PX 1000");
        h.run("SET other v PX 1000");
        let (last, end) = (h.index - 1, h.now + 1000);
        let keyspace = h.db.shard(0);
        keyspace.interest().add_waiter(b"k");
        let flush = keyspace.cut(last, 1);
        h.tables[0].apply(&flush);
        keyspace.flushed(flush.mark);
        keyspace.unload();
        assert_eq!((keyspace.keys_with_expiry(), keyspace.next_expiry()), (0, Some(end)));
        keyspace.begin_batch(last + 1, end);
        assert_eq!(keyspace.expire_due(10), 1);
        assert_eq!(keyspace.interest().take_ready(), [b"k".to_vec()]);
        assert_eq!((keyspace.keys(), keyspace.next_expiry()), (1, None));
    }
}
