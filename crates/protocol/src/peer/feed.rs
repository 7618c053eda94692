//! A worker's *feed*: the numbered items that it sends to the subscribers of all other nodes.
//!
//! ```text
//! numbered  worker │ feed │ number │ age │ item
//! item      0 WITHHELD │ 1 MESSAGE sharded u8 │ channel │ payload │ source … │ 2 EVENTS ( event │ key ) …
//!           │ 3 GAP only events u8 │ 4 END workers │ 5 INVALIDATION client │ all u8 │ key …
//!           │ 6 AFTER position …
//! ```

pub mod order;

use super::message::flag;
use super::scope::Name;
use super::topics::{self, Topic};
use crate::ids::{ConnId, WorkerId};
use crate::message::Forget;
use order::Position;
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::mutation::ResidencyBug;
use std::sync::Arc;

/// The memory of an item, or of one of its events, besides the user's bytes.
const OVERHEAD_BYTES: usize = 128;

const AFTER: u8 = 6;

/// The number of an item that is sent late, because a filter had skipped it.
pub const SKIPPED: u64 = 0;

/// An item and its place in a feed.
#[derive(Clone, Debug, PartialEq)]
pub struct Numbered {
    pub worker: WorkerId,
    /// Differs between the processes of a node.
    pub feed: u64,
    /// The total size of the feed's items up to this one, or [`SKIPPED`].
    pub number: u64,
    /// Its age if it was skipped or is older than the link, otherwise 0.
    pub age_ms: Millis,
    pub item: Arc<Item>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Item {
    /// Stands for items that the receiver has no subscribers for, or that a residency rule keeps from it.
    Withheld,
    Message {
        sharded: bool,
        channel: Vec<u8>,
        payload: Vec<u8>,
        /// The prefixes of the spaces from which it derives. Their residency rules apply too.
        sources: Vec<Vec<u8>>,
    },
    /// Keyspace events with their keys.
    Events(Vec<(Vec<u8>, Vec<u8>)>),
    Gap(Gap),
    /// The sender, one of this many workers, stops cleanly.
    End(WorkerId),
    /// For the target of `CLIENT TRACKING … REDIRECT`.
    Invalidation(ConnId, Forget),
    /// The later messages of this feed follow these positions of others.
    After(Vec<Position>),
}

/// What subscribers may have missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gap {
    Events,
    Anything,
}

impl Item {
    /// Returns its topics; `None` if every node needs it.
    pub fn topics(&self) -> Option<[Topic; 3]> {
        match self {
            Self::Message { channel, .. } => Some(topics::of_message(channel)),
            Self::Events(_) => Some(topics::of_message(topics::EVENTS)),
            Self::Withheld
            | Self::Gap(_)
            | Self::End(_)
            | Self::Invalidation(..)
            | Self::After(_) => None,
        }
    }

    /// Returns the approximate memory that it takes, which is never 0.
    pub fn bytes(&self) -> usize {
        OVERHEAD_BYTES
            + match self {
                Self::Message { channel, payload, .. } => channel.len() + payload.len(),
                Self::Events(events) => events.iter().map(|it| OVERHEAD_BYTES + it.1.len()).sum(),
                Self::Invalidation(_, Forget::Keys(keys)) => {
                    keys.iter().map(|it| OVERHEAD_BYTES + it.len()).sum()
                }
                Self::After(positions) => size_of_val(&positions[..]),
                Self::Withheld | Self::Gap(_) | Self::End(_) | Self::Invalidation(..) => 0,
            }
    }

    /// Returns the item without the names that its receiver may not learn; `None` if it has none.
    pub(super) fn redacted(&self, permits: impl Fn(Name<'_>) -> bool) -> Option<Self> {
        match self {
            Self::Message { channel, sources, .. } => {
                let is_derived = sources.iter().any(|it| !permits(Name::Key(it)))
                    && !ResidencyBug::ChannelOnly.is_active();
                (is_derived || !permits(Name::Channel(channel))).then_some(Self::Withheld)
            }
            Self::Events(_) if ResidencyBug::UnfilteredEvents.is_active() => None,
            Self::Events(events) => Some(Self::Events(
                events.iter().filter(|it| permits(Name::Key(&it.1))).cloned().collect(),
            )),
            Self::Invalidation(client, Forget::Keys(keys)) => keys
                .iter()
                .any(|key| !permits(Name::Key(key)))
                .then_some(Self::Invalidation(*client, Forget::All)),
            Self::Withheld
            | Self::Gap(_)
            | Self::End(_)
            | Self::Invalidation(_, Forget::All)
            | Self::After(_) => None,
        }
    }
}

impl Numbered {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.worker.into(), self.feed, self.number, self.age_ms] {
            put_varint(out, number);
        }
        match &*self.item {
            Item::Withheld => out.push(0),
            Item::Message { sharded, channel, payload, sources } => {
                out.extend([1, u8::from(*sharded)]);
                put_bytes(out, channel);
                put_bytes(out, payload);
                sources.iter().for_each(|it| put_bytes(out, it));
            }
            Item::Events(events) => {
                out.push(2);
                events.iter().flat_map(|it| [&it.0, &it.1]).for_each(|it| put_bytes(out, it));
            }
            Item::Gap(gap) => out.extend([3, u8::from(*gap == Gap::Events)]),
            Item::End(workers) => {
                out.push(4);
                put_varint(out, (*workers).into());
            }
            Item::After(positions) => {
                out.push(AFTER);
                positions.iter().for_each(|position| position.encode(out));
            }
            Item::Invalidation(client, what) => {
                out.push(5);
                put_varint(out, client.0);
                out.push(u8::from(*what == Forget::All));
                if let Forget::Keys(keys) = what {
                    keys.iter().for_each(|key| put_bytes(out, key));
                }
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let worker = reader.varint()?.try_into().ok()?;
        let (feed, number, age_ms) = (reader.varint()?, reader.varint()?, reader.varint()?);
        let bytes = |reader: &mut Reader<'_>| reader.bytes().map(<[u8]>::to_vec);
        let item = match reader.u8()? {
            0 => Item::Withheld,
            1 => Item::Message {
                sharded: flag(reader)?,
                channel: bytes(reader)?,
                payload: bytes(reader)?,
                sources: rest(reader, bytes)?,
            },
            2 => Item::Events(rest(reader, |it| Some((bytes(it)?, bytes(it)?)))?),
            3 => Item::Gap(if flag(reader)? { Gap::Events } else { Gap::Anything }),
            4 => Item::End(reader.varint()?.try_into().ok()?),
            5 => Item::Invalidation(
                ConnId(reader.varint()?),
                if flag(reader)? { Forget::All } else { Forget::Keys(rest(reader, bytes)?) },
            ),
            AFTER => Item::After(rest(reader, Position::decode)?),
            _ => return None,
        };
        Some(Self { worker, feed, number, age_ms, item: Arc::new(item) })
    }
}

/// Converts another node's age of something to a local time, allowing for rounding and clock drift.
pub fn no_earlier_than(now: Millis, age_ms: Millis) -> Millis {
    (now + 2 + age_ms / 16).saturating_sub(age_ms)
}

fn rest<T>(reader: &mut Reader<'_>, one: impl Fn(&mut Reader<'_>) -> Option<T>) -> Option<Vec<T>> {
    std::iter::from_fn(|| (!reader.is_empty()).then(|| one(reader))).collect()
}
