//! Holds keyspace events, cache invalidations and the messages of scripts and transactions until
//! their changes commit.
//!
//! The data layer records them with each change (`data/src/keyspace/events.rs`). The worker that
//! commits the change publishes them to all nodes; followers publish nothing.

use quorate_base::{Index, Millis, ShardId};
use quorate_data::events::{Classes, Event, in_order};
use quorate_data::watchers::Changes;
use quorate_protocol::peer::feed::Gap;
use quorate_protocol::request::Args;
use std::collections::{BTreeMap, VecDeque};

/// Keyspace events that wait for a commit.
/// At the bound: further events are dropped, and their subscribers disconnected.
const HELD_EVENTS_MAX: usize = 1 << 20;

/// The entry of a message whose request is still executing.
const UNASSIGNED: Index = Index::MAX;

/// Events not yet published.
#[derive(Debug, Default)]
pub struct Events {
    /// The value of `notify-keyspace-events`.
    pub classes: Classes,
    /// The serial number of that value.
    number: u64,
    /// Its last value with a channel.
    last_enabled: Classes,
    /// Shards may hold events although `classes` is empty by now.
    pub were_wanted: bool,
    /// Whether the setting has had an effect yet, on a command or on the channels of an event.
    is_in_use: bool,
    /// When more events were last enabled.
    enabled_at: Option<Millis>,
    /// The same, if the setting was in use by then.
    omitted_until: Option<Millis>,
    /// When events were last disabled by a value without a serial number.
    disabled_unnumbered_at: Option<Millis>,
    held: Vec<Batch>,
    count: usize,
    /// `PUBLISH` commands of requests in flight, with their entries. No queue is empty.
    messages: BTreeMap<ShardId, VecDeque<(Index, Args)>>,
    /// What was dropped since the subscribers were last told.
    gap: Option<Gap>,
}

/// The notifications of one proposal, published together to keep their order.
#[derive(Debug)]
struct Batch {
    /// The entries that have the changes.
    entries: Vec<(ShardId, Index)>,
    notifications: KeyNotifications,
}

/// Keyspace events and invalidations.
#[derive(Debug, Default)]
pub struct KeyNotifications {
    pub events: Vec<Event>,
    /// Invalidations for tracking clients.
    pub changes: Changes,
}

impl KeyNotifications {
    fn is_empty(&self) -> bool {
        self.events.is_empty() && self.changes.is_empty()
    }

    fn add(&mut self, other: Self) {
        self.events.extend(other.events);
        self.changes.add(other.changes);
    }
}

impl Events {
    /// Applies the value of `notify-keyspace-events` with this serial number.
    pub fn set_classes(&mut self, classes: Classes, number: u64, now: Millis) {
        let [old, new] = [self.classes, classes].map(Classes::noted_with_channels);
        // A value that this worker has missed may have enabled anything.
        let before = std::mem::replace(&mut self.number, number);
        let has_skipped = before + 1 < number;
        if !old.has(new) || (has_skipped && self.is_in_use) {
            (self.enabled_at, self.omitted_until) = (Some(now), self.is_in_use.then_some(now));
        }
        if !new.has(old) && before == number {
            self.disabled_unnumbered_at = Some(now);
        }
        if !new.is_empty() {
            self.last_enabled = classes;
        }
        self.were_wanted |= !classes.is_empty();
        self.classes = classes;
    }

    /// Returns the channel tag that applies to events without one. It is `None` until events are enabled.
    pub fn default_channel(&self) -> Option<u8> {
        self.last_enabled.channel_tag()
    }

    /// Records that events are produced or delivered as the current setting says.
    #[inline]
    pub fn note_use(&mut self) {
        self.is_in_use = true;
    }

    /// Returns until when this worker may have omitted events that were enabled.
    pub fn omitted_until(&self) -> Option<Millis> {
        self.omitted_until
    }

    pub fn has_enabled_since(&self, time: Millis) -> bool {
        self.enabled_at >= Some(time)
    }

    /// Whether a worker that has missed all values since `time` cannot tell that one enabled events.
    pub fn has_disabled_unnumbered_since(&self, time: Millis) -> bool {
        self.disabled_unnumbered_at >= Some(time)
    }

    /// Holds notifications until the given entries commit.
    pub fn hold(&mut self, shards: impl Iterator<Item = (ShardId, Index, KeyNotifications)>) {
        let (mut entries, mut all) = (Vec::new(), KeyNotifications::default());
        for (shard, index, notifications) in
            shards.filter(|(.., notifications)| !notifications.is_empty())
        {
            entries.push((shard, index));
            all.add(notifications);
        }
        if all.is_empty() {
            return;
        }
        if self.count + all.events.len() > HELD_EVENTS_MAX {
            all.events.clear();
            self.note_gap(Gap::Events);
        }
        if all.changes.len() > HELD_EVENTS_MAX {
            all.changes = Changes::everything();
        }
        all.events = in_order(all.events);
        self.count += all.events.len();
        self.held.push(Batch { entries, notifications: all });
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty() && !self.has_messages()
    }

    #[inline]
    pub fn has_messages(&self) -> bool {
        !self.messages.is_empty()
    }

    pub fn shards_with_messages(&self) -> Vec<ShardId> {
        self.messages.keys().copied().collect()
    }

    pub fn hold_message(&mut self, shard: ShardId, message: Args) {
        self.messages.entry(shard).or_default().push_back((UNASSIGNED, message));
    }

    /// Ties a shard's new messages to an entry. Returns whether there are any.
    pub fn assign_messages(&mut self, shard: ShardId, index: Index) -> bool {
        let Some(queue) = self.messages.get_mut(&shard) else { return false };
        let first = queue.partition_point(|it| it.0 != UNASSIGNED);
        queue.range_mut(first..).for_each(|it| it.0 = index);
        first < queue.len()
    }

    pub fn release_messages(&mut self, shard: ShardId, commit: Index) -> Vec<Args> {
        let mut queue = self.messages.remove(&shard).unwrap_or_default();
        let due =
            queue.drain(..queue.partition_point(|it| it.0 <= commit)).map(|it| it.1).collect();
        self.messages.extend((!queue.is_empty()).then_some((shard, queue)));
        due
    }

    /// Takes those whose changes are all committed.
    pub fn release(&mut self, is_committed: impl Fn(ShardId, Index) -> bool) -> KeyNotifications {
        let is_due = |batch: &mut Batch| batch.entries.iter().all(|&(s, i)| is_committed(s, i));
        let mut due = KeyNotifications::default();
        self.held.extract_if(.., is_due).for_each(|batch| due.add(batch.notifications));
        self.count -= due.events.len();
        due
    }

    /// Drops those of a shard whose changes only the next leader can commit.
    pub fn forget(&mut self, shard: ShardId, commit: Index) {
        let committed = self.release_messages(shard, commit);
        if self.messages.remove(&shard).is_some() {
            self.note_gap(Gap::Anything);
        }
        committed.into_iter().for_each(|it| self.hold_message(shard, it));
        self.assign_messages(shard, 0);
        self.held.retain(|batch| batch.entries.iter().all(|&(s, i)| s != shard || i <= commit));
        let count = self.held.iter().map(|batch| batch.notifications.events.len()).sum();
        if std::mem::replace(&mut self.count, count) > count {
            self.note_gap(Gap::Events);
        }
    }

    pub fn note_gap(&mut self, gap: Gap) {
        self.gap = self.gap.max(Some(gap));
    }

    #[inline]
    pub fn take_gap(&mut self) -> Option<Gap> {
        self.gap.take()
    }
}
