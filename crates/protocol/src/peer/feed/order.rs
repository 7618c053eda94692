//! Positions in feeds, and the messages that keep a connection's published messages in order across feeds.
//!
//! ```text
//! position  feed │ node │ worker │ number
//! message   kind u8 │ count │ position …
//! ```

use crate::ids::WorkerId;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::ids::NodeId;
use std::collections::BTreeMap;

/// The feeds in one set of positions.
/// At the bound: the feed of the earliest process is dropped.
const FEEDS_MAX: usize = 4_096;

/// The feed of one worker of one process. Earlier processes sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedId {
    /// See [`Numbered::feed`](super::Numbered::feed).
    pub process: u64,
    pub node: NodeId,
    pub worker: WorkerId,
}

/// A feed's items up to a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub feed: FeedId,
    pub number: u64,
}

/// The latest known position of some feeds.
#[derive(Debug, Default)]
pub struct Positions(BTreeMap<FeedId, u64>);

/// What an [`OrderMessage`] says about its positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderKind {
    /// Precedes requests: their messages must follow these positions.
    Follows,
    /// Precedes answers: their requests have published up to these positions.
    Published,
    /// Asks for [`OrderKind::Reached`].
    Await,
    /// Everything up to these positions that the receiver wants has preceded this message.
    Reached,
}

const KINDS: [OrderKind; 4] =
    [OrderKind::Follows, OrderKind::Published, OrderKind::Await, OrderKind::Reached];

/// Passes between nodes, and between the workers of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderMessage {
    pub kind: OrderKind,
    pub positions: Vec<Position>,
}

impl Position {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let FeedId { process, node, worker } = self.feed;
        [process, node, worker.into(), self.number].into_iter().for_each(|it| put_varint(out, it));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (process, node) = (reader.varint()?, reader.varint()?);
        let feed = FeedId { process, node, worker: reader.varint()?.try_into().ok()? };
        Some(Self { feed, number: reader.varint()? })
    }
}

impl Positions {
    /// Returns whether the position is new.
    pub fn note(&mut self, position: Position) -> bool {
        let is_new = position.number > self.number_of(position.feed);
        if is_new {
            self.0.insert(position.feed, position.number);
        }
        if self.0.len() > FEEDS_MAX {
            self.0.pop_first();
        }
        is_new
    }

    /// Returns 0 for an unknown feed.
    pub fn number_of(&self, feed: FeedId) -> u64 {
        self.0.get(&feed).copied().unwrap_or(0)
    }

    pub fn iter(&self) -> impl Iterator<Item = Position> {
        self.0.iter().map(|(&feed, &number)| Position { feed, number })
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Extend<Position> for Positions {
    fn extend<I: IntoIterator<Item = Position>>(&mut self, positions: I) {
        positions.into_iter().for_each(|position| _ = self.note(position));
    }
}

impl OrderMessage {
    pub fn one(kind: OrderKind, position: Position) -> Self {
        Self { kind, positions: vec![position] }
    }

    pub(in crate::peer) fn encode(&self, out: &mut Vec<u8>) {
        out.push(KINDS.iter().position(|it| *it == self.kind).expect("all kinds are listed") as u8);
        put_varint(out, self.positions.len() as u64);
        self.positions.iter().for_each(|position| position.encode(out));
    }

    pub(in crate::peer) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let kind = *KINDS.get(usize::from(reader.u8()?))?;
        let positions = (0..reader.varint()?).map(|_| Position::decode(reader));
        Some(Self { kind, positions: positions.collect::<Option<_>>()? })
    }
}
