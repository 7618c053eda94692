//! The tag bytes of internal answers between nodes, which are not RESP replies.

use quorate_base::codec::{Reader, put_varint};
use quorate_base::{Millis, ShardId};

/// The tokens of watched keys follow.
pub const TOKENS: u8 = 0;
/// To PREPARE: done; the replies follow.
pub const HELD: u8 = 1;
/// The keys are locked by another transaction. Nothing follows.
pub const BUSY: u8 = 2;
/// A watched key has changed. Nothing follows.
pub const CHANGED: u8 = 3;
/// To LOOK: tokens and replies follow.
pub const LOOKED: u8 = 4;
/// The shard no longer serves all keys of the request, and did nothing. Nothing follows.
pub const MOVED: u8 = 5;
/// The coordinator will never commit what was executed on the read set. The client's reply follows.
pub const REFUSED: u8 = 6;
/// The request will never be executed here. The shard to send it to follows.
pub const ELSEWHERE: u8 = 16;
/// A part of a whole-keyspace command was not executed because keys have migrated. All parts must
/// be requested again.
pub const RESTART: u8 = 17;

/// A script was rolled back and its request id voided, because it uses undeclared keys of other
/// shards. The keys follow.
pub const MORE_KEYS: u8 = 18;

/// The request did nothing, because transactions of another coordinator use its keys. That shard
/// follows, and then the place hashes of some of the keys.
pub(crate) const CONTENDED: u8 = 19;
/// The coordinator is still working on the request, whose answer comes later. Nothing follows.
pub const PENDING: u8 = 20;

/// To a fetch of no keys: the shard is held.
pub const HOLDS: &[u8] = b"+OK\r\n";

/// Whether an answer gives a request back to its client's node for routing.
#[inline]
pub fn is_returned(answer: &[u8]) -> bool {
    matches!(answer, [MOVED] | [ELSEWHERE | MORE_KEYS | CONTENDED, ..])
}

pub fn contended(coordinator: ShardId, keys: &[u64]) -> Vec<u8> {
    let mut answer = vec![CONTENDED];
    put_varint(&mut answer, u64::from(coordinator));
    keys.iter().for_each(|key| put_varint(&mut answer, *key));
    answer
}

/// Decodes [`contended`].
pub fn contender(answer: &[u8]) -> Option<(ShardId, Vec<u64>)> {
    let mut reader = Reader::new(answer.strip_prefix(&[CONTENDED])?);
    let coordinator = reader.varint()?.try_into().ok()?;
    Some((coordinator, std::iter::from_fn(|| reader.varint()).collect()))
}

/// How long an element is reserved for an unblocked client.
/// At the bound: the next client may take it.
pub const OFFER_MS: Millis = 50;
