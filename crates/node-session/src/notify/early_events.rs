//! Keyspace events that arrive from other nodes before this one has learnt that they are enabled.
//!
//! The setting decides their channels, so they wait for it.

use quorate_base::Millis;
use quorate_protocol::message::Audience;

/// Bytes of keyspace events that a worker keeps until it learns `notify-keyspace-events`.
/// At the bound: they are dropped, and their subscribers disconnected.
const EARLY_BYTES_MAX: usize = 64 << 20;

/// An event's name and its key.
type NamedKey = (Vec<u8>, Vec<u8>);

#[derive(Default)]
pub(crate) struct EarlyEvents {
    batches: Vec<(Vec<NamedKey>, Audience)>,
    bytes: usize,
}

impl EarlyEvents {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Keeps events for those who have subscribed by `now`. Returns false if it had to drop all.
    pub(super) fn keep(&mut self, now: Millis, events: &[NamedKey], audience: Audience) -> bool {
        let size = |(name, key): &NamedKey| size_of::<NamedKey>() + name.len() + key.len();
        self.bytes += events.iter().map(size).sum::<usize>();
        if self.bytes > EARLY_BYTES_MAX {
            *self = Self::default();
            return false;
        }
        // An audience with a time of its own already excludes later subscribers.
        let audience = match audience.subscribed_by {
            Millis::MAX => Audience { subscribed_by: now, was_skipped: true, ..audience },
            _ => audience,
        };
        self.batches.push((events.to_vec(), audience));
        true
    }

    pub(super) fn take(&mut self) -> Vec<(Vec<NamedKey>, Audience)> {
        std::mem::take(self).batches
    }
}
