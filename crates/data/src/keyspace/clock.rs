//! The time by which keys expire.
//!
//! Logged time does not follow a wall clock that is a little behind, as after a change of leader or an
//! NTP step: keys that were seen to expire would return. But it must not stay at the reading of a clock
//! that was far ahead either, or every TTL would be wrong until the real time has caught up.

use super::Keyspace;
use super::field_expiry::first_field_expiry;
use crate::place::place_hash;
use crate::types::hash::Fields;
use crate::value::entry::Entry;
use quorate_base::Millis;
use std::cell::Cell;

/// Lead of logged time over the wall clock.
/// At the bound: logged time is reset to the wall clock.
pub const LOGGED_AHEAD_MS_MAX: Millis = 10_000;

/// The time that follows `logged` when the wall clock shows `wall`.
#[inline]
pub fn advance(logged: Millis, wall: Millis) -> Millis {
    if is_corrected(logged, wall) { wall } else { logged.max(wall) }
}

/// Whether `wall` is so far behind `logged` that the clock which gave `logged` was wrong.
#[inline]
pub fn is_corrected(logged: Millis, wall: Millis) -> bool {
    logged.saturating_sub(wall) > LOGGED_AHEAD_MS_MAX
}

/// Records what a command that uses `entry` at the time `now` can find to have expired.
pub(super) fn note_expired(shown: &Cell<Millis>, entry: &Entry, now: Millis) {
    let has_passed = |at: &Millis| *at <= now;
    let of_fields = first_field_expiry(entry).filter(has_passed).map(|_| now);
    shown.set(shown.get().max(entry.expiry().filter(has_passed).or(of_fields).unwrap_or(0)));
}

impl Keyspace {
    /// The time that the last change was logged with, or that the next will be.
    pub fn now(&self) -> Millis {
        self.recorder.now()
    }

    /// The time that commands see.
    #[inline]
    pub fn command_time(&self) -> Millis {
        self.assumed_time.unwrap_or_else(|| self.recorder.now())
    }

    /// Makes commands see `time` until this is called with `None`. Their changes must be rolled back, and
    /// may be prepared with [`Keyspace::hold`] meanwhile.
    pub fn assume_time(&mut self, time: Option<Millis>) {
        self.assumed_time = time;
    }

    /// Returns the earliest time from `time` on that brings back no key which a command has seen expire.
    pub fn earliest_time_from(&self, time: Millis) -> Millis {
        time.max(self.expiry_shown.get()).min(self.now())
    }

    /// Returns when a key or one of its fields expires, if it is live and in memory.
    pub fn first_expiry_of(&self, key: &[u8]) -> Option<Millis> {
        let entry = self.peek(place_hash(self.index.seed(), key), key)?;
        entry.expiry().into_iter().chain(first_field_expiry(entry)).min()
    }

    /// Counts the fields of a key that have expired but are not deleted yet.
    #[inline]
    pub fn expired_fields(&self, key: &[u8]) -> usize {
        let entry =
            self.has_expired_fields().then(|| self.peek(place_hash(self.index.seed(), key), key));
        let now = self.expired_until();
        let hash = entry.flatten().filter(|it| first_field_expiry(it).is_some_and(|at| at <= now));
        // They may not be loaded.
        hash.and_then(Entry::coll).map_or(0, |coll| Fields::new(coll, now).expired().len().max(1))
    }

    /// Sets whether expired keys stay visible. Returns the previous setting.
    pub(crate) fn keep_expired(&mut self, on: bool) -> bool {
        std::mem::replace(&mut self.keeps_expired, on)
    }

    pub(crate) fn hide_expired(&mut self, on: bool) {
        self.hides_expired = on;
    }

    /// Returns the time up to which keys count as expired.
    #[inline]
    pub(crate) fn expired_until(&self) -> Millis {
        if self.keeps_expired && !self.hides_expired { 0 } else { self.command_time() }
    }

    /// Returns whether `entry` is live, for a command that shows this to its client.
    #[inline]
    pub(crate) fn shows_live(&self, entry: &Entry) -> bool {
        let is_live = entry.is_live(self.expired_until());
        if !is_live {
            note_expired(&self.expiry_shown, entry, self.expired_until());
        }
        is_live
    }
}
