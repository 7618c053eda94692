//! A shard's answer to a request: a RESP reply, or one of the internal answers between nodes.
//!
//! Answers travel and are recorded as bytes. An internal one begins with a tag that no RESP reply
//! begins with.

use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Millis, ShardId};
use quorate_resp::ErrorCode;

const TOKENS: u8 = 0;
const HELD: u8 = 1;
const BUSY: u8 = 2;
const CHANGED: u8 = 3;
const LOOKED: u8 = 4;
const MOVED: u8 = 5;
const REFUSED: u8 = 6;
const ELSEWHERE: u8 = 16;
const RESTART: u8 = 17;
const MORE_KEYS: u8 = 18;
const CONTENDED: u8 = 19;
const PENDING: u8 = 20;
const POSITION: u8 = 21;

/// The tag of [`NewDefinitions`]. Those answer clients and [`HELD`] answers coordinators, so the two
/// never meet.
const DEFINITIONS: u8 = 1;

/// To a fetch of no keys: the shard is held.
pub const HOLDS: &[u8] = b"+OK\r\n";

/// How long an element is reserved for an unblocked client.
/// At the bound: the next client may take it.
pub const OFFER_MS: Millis = 50;

/// A decoded answer, which borrows its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardAnswer<'a> {
    /// A RESP reply that is no error, or anything malformed.
    Reply(&'a [u8]),
    /// A RESP error.
    Error(ErrorCode, &'a [u8]),
    /// The tokens of watched keys.
    Tokens(&'a [u8]),
    /// To a prepare: done, with the replies.
    Held(&'a [u8]),
    /// The keys are locked by another transaction.
    Busy,
    /// A watched key has changed.
    Changed,
    /// To a look or a fetch: tokens and replies.
    Looked(&'a [u8]),
    /// The shard no longer serves all keys of the request, and did nothing.
    Moved,
    /// The coordinator will never commit what was executed on the read set. Holds the client's reply.
    Refused(&'a [u8]),
    /// The request will never be executed here, and belongs to this shard.
    Elsewhere(ShardId),
    /// A part of a whole-keyspace command was not executed because keys have migrated. All parts must
    /// be requested again.
    Restart,
    /// A script was rolled back and its request id voided, because it uses these undeclared keys of
    /// other shards.
    MoreKeys(EncodedKeys<'a>),
    /// The request did nothing, because transactions of this coordinator use its keys. Also holds the
    /// place hashes of some of those.
    Contended(ShardId, &'a [u8]),
    /// The coordinator is still working on the request, whose answer comes later.
    Pending,
    /// An `XREAD` has blocked at these ids, which replace its `$`. Its answer comes later.
    Position(&'a [u8]),
}

/// The keys in [`ShardAnswer::MoreKeys`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodedKeys<'a>(&'a [u8]);

impl<'a> ShardAnswer<'a> {
    #[inline]
    pub fn decode(answer: &'a [u8]) -> Self {
        let with_shard = |rest| {
            let mut reader = Reader::new(rest);
            Some((ShardId::try_from(reader.varint()?).ok()?, reader.rest()))
        };
        let other = Self::Reply(answer);
        match answer {
            [b'-', text @ ..] => Self::Error(ErrorCode::of(text), answer),
            [TOKENS, rest @ ..] => Self::Tokens(rest),
            [HELD, rest @ ..] => Self::Held(rest),
            [BUSY] => Self::Busy,
            [CHANGED] => Self::Changed,
            [LOOKED, rest @ ..] => Self::Looked(rest),
            [MOVED] => Self::Moved,
            [REFUSED, rest @ ..] => Self::Refused(rest),
            [ELSEWHERE, rest @ ..] => with_shard(rest).map_or(other, |it| Self::Elsewhere(it.0)),
            [RESTART] => Self::Restart,
            [MORE_KEYS, rest @ ..] => Self::MoreKeys(EncodedKeys(rest)),
            [CONTENDED, rest @ ..] => {
                with_shard(rest).map_or(other, |(shard, keys)| Self::Contended(shard, keys))
            }
            [PENDING] => Self::Pending,
            [POSITION, ids @ ..] => Self::Position(ids),
            _ => other,
        }
    }

    /// Encodes the answer. A payload comes last, so the caller may append to it.
    pub fn encode(self) -> Vec<u8> {
        let (tag, shard, payload): (_, _, &[u8]) = match self {
            Self::Reply(reply) | Self::Error(_, reply) => return reply.to_vec(),
            Self::Tokens(tokens) => (TOKENS, None, tokens),
            Self::Held(replies) => (HELD, None, replies),
            Self::Busy => (BUSY, None, &[]),
            Self::Changed => (CHANGED, None, &[]),
            Self::Looked(seen) => (LOOKED, None, seen),
            Self::Moved => (MOVED, None, &[]),
            Self::Refused(reply) => (REFUSED, None, reply),
            Self::Elsewhere(shard) => (ELSEWHERE, Some(shard), &[]),
            Self::Restart => (RESTART, None, &[]),
            Self::MoreKeys(EncodedKeys(keys)) => (MORE_KEYS, None, keys),
            Self::Contended(shard, keys) => (CONTENDED, Some(shard), keys),
            Self::Pending => (PENDING, None, &[]),
            Self::Position(ids) => (POSITION, None, ids),
        };
        let mut answer = vec![tag];
        shard.into_iter().for_each(|shard| put_varint(&mut answer, u64::from(shard)));
        answer.extend_from_slice(payload);
        answer
    }

    /// Whether the answer gives a request back to its client's node for routing.
    #[inline]
    pub fn is_returned(self) -> bool {
        matches!(self, Self::Moved | Self::Elsewhere(_) | Self::MoreKeys(_) | Self::Contended(..))
    }
}

impl EncodedKeys<'_> {
    pub fn decode<C: FromIterator<Vec<u8>>>(self) -> C {
        let mut reader = Reader::new(self.0);
        std::iter::from_fn(|| reader.bytes().map(<[u8]>::to_vec)).collect()
    }
}

/// Encodes [`ShardAnswer::MoreKeys`].
pub fn more_keys<'a>(keys: impl IntoIterator<Item = &'a Vec<u8>>) -> Vec<u8> {
    let mut answer = vec![MORE_KEYS];
    keys.into_iter().for_each(|key| put_bytes(&mut answer, key));
    answer
}

/// Encodes [`ShardAnswer::Contended`].
pub fn contended(coordinator: ShardId, places: &[u64]) -> Vec<u8> {
    let mut answer = ShardAnswer::Contended(coordinator, &[]).encode();
    places.iter().for_each(|place| put_varint(&mut answer, *place));
    answer
}

/// Decodes the place hashes in [`ShardAnswer::Contended`].
pub fn contended_places(encoded: &[u8]) -> Vec<u64> {
    let mut reader = Reader::new(encoded);
    std::iter::from_fn(|| reader.varint()).collect()
}

/// The answer to a change of functions, users or settings. A client must never see it: it has the
/// password hashes of all users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewDefinitions<'a> {
    /// The source of the definitions, and their number there.
    pub version: (u8, u64),
    /// The client's reply.
    pub reply: &'a [u8],
    /// The encoded definitions after the change.
    pub definitions: &'a [u8],
}

impl<'a> NewDefinitions<'a> {
    /// Whether an answer to a client is of this kind, even if it is malformed.
    #[inline]
    pub fn is_tagged(answer: &[u8]) -> bool {
        answer.first() == Some(&DEFINITIONS)
    }

    pub fn decode(answer: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(answer.strip_prefix(&[DEFINITIONS])?);
        let (version, reply) = ((reader.u8()?, reader.u64()?), reader.bytes()?);
        Some(Self { version, reply, definitions: reader.rest() })
    }

    pub fn encode(self) -> Vec<u8> {
        let mut answer = vec![DEFINITIONS, self.version.0];
        answer.extend_from_slice(&self.version.1.to_le_bytes());
        put_bytes(&mut answer, self.reply);
        answer.extend_from_slice(self.definitions);
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_keep_their_released_bytes() {
        let answers: [(ShardAnswer<'_>, &[u8]); 14] = [
            (ShardAnswer::Reply(b":1\r\n"), b":1\r\n"),
            (ShardAnswer::Error(ErrorCode::Oom, b"-OOM no\r\n"), b"-OOM no\r\n"),
            (ShardAnswer::Tokens(b"t"), b"\x00t"),
            (ShardAnswer::Held(b"r"), b"\x01r"),
            (ShardAnswer::Busy, b"\x02"),
            (ShardAnswer::Changed, b"\x03"),
            (ShardAnswer::Looked(b"s"), b"\x04s"),
            (ShardAnswer::Moved, b"\x05"),
            (ShardAnswer::Refused(b"-"), b"\x06-"),
            (ShardAnswer::Elsewhere(200), b"\x10\xc8\x01"),
            (ShardAnswer::Restart, b"\x11"),
            (ShardAnswer::MoreKeys(EncodedKeys(b"\x01k")), b"\x12\x01k"),
            (ShardAnswer::Contended(7, b"\x09"), b"\x13\x07\x09"),
            (ShardAnswer::Pending, b"\x14"),
        ];
        for (answer, bytes) in answers {
            assert_eq!((&answer.encode()[..], ShardAnswer::decode(bytes)), (bytes, answer));
        }
    }

    #[test]
    fn new_definitions_keep_their_released_bytes() {
        let new = NewDefinitions { version: (2, 3), reply: b"r", definitions: b"d" };
        let bytes = b"\x01\x02\x03\0\0\0\0\0\0\0\x01rd";
        assert_eq!((&new.encode()[..], NewDefinitions::decode(bytes)), (&bytes[..], Some(new)));
    }
}
