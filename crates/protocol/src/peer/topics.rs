//! *Topics* are the hashes by which nodes route published messages. A subscription has one, and a message
//! has those of all subscriptions that can match it. A collision only costs traffic.
//!
//! ```text
//! topics  worker │ workers │ ticket │ since │ complete │ count │ topic …
//! ```

use crate::ids::WorkerId;
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::limits::SLOTS;
use quorate_base::slot::slot_of;

pub type Topic = u16;

/// A topic of every message.
pub const EVERYTHING: Topic = SLOTS;

/// Begins the channels of keyspace events. A pattern is hashed by a prefix of this length.
pub const EVENTS: &[u8] = b"__ke";

pub fn of_channel(name: &[u8]) -> Topic {
    slot_of(if name.starts_with(EVENTS) { EVENTS } else { name })
}

/// Returns the topic of a pattern with this literal prefix.
pub fn of_prefix(prefix: &[u8]) -> Topic {
    prefix.get(..EVENTS.len()).map_or(EVERYTHING, slot_of)
}

pub fn of_message(channel: &[u8]) -> [Topic; 3] {
    [of_channel(channel), of_prefix(channel), EVERYTHING]
}

/// An announcement of one worker's topics.
#[derive(Clone, Debug, PartialEq)]
pub struct Topics {
    pub worker: WorkerId,
    pub workers: WorkerId,
    /// Grows with each added topic.
    pub ticket: u64,
    /// By the receiver's clock. Messages that it has skipped before then predate the new subscriptions.
    pub since: Millis,
    /// The topics replace the earlier ones. Otherwise they are a new subscription's, which adds
    /// [`EVERYTHING`].
    pub is_complete: bool,
    pub topics: Vec<Topic>,
}

impl Topics {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let head = [
            self.worker.into(),
            self.workers.into(),
            self.ticket,
            self.since,
            self.is_complete.into(),
            self.topics.len() as u64,
        ];
        head.into_iter()
            .chain(self.topics.iter().map(|it| u64::from(*it)))
            .for_each(|it| put_varint(out, it));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let short = |reader: &mut Reader<'_>| u16::try_from(reader.varint()?).ok();
        Some(Self {
            worker: short(reader)?,
            workers: short(reader)?,
            ticket: reader.varint()?,
            since: reader.varint()?,
            is_complete: reader.varint()? != 0,
            topics: (0..short(reader)?).map(|_| short(reader)).collect::<Option<_>>()?,
        })
    }
}
