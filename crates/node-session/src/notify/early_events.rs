//! Keyspace events that arrive from other nodes before this one has learnt that they are enabled.
//!
//! The setting decides their channels, so they wait for it.

use quorate_base::Millis;
use quorate_protocol::message::Audience;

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

    /// Keeps events for those who have subscribed by `now`. Beyond `bytes_max`, drops all and returns false.
    pub(super) fn keep(
        &mut self,
        now: Millis,
        events: &[NamedKey],
        audience: Audience,
        bytes_max: usize,
    ) -> bool {
        let size = |(name, key): &NamedKey| size_of::<NamedKey>() + name.len() + key.len();
        self.bytes += events.iter().map(size).sum::<usize>();
        if self.bytes > bytes_max {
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
