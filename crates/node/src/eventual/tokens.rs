//! `QUORATE SEEN` and `QUORATE AFTER`: a session that goes on at another node.
//!
//! A *token* says of each eventual shard that a connection has used what its copy had applied. To make one, or
//! to wait for one, the copies that serve this node are asked what they have: for the second, until it is
//! enough.
//!
//! ```text
//! token   q │ in hexadecimal digits: ( shard varint │ context ) …
//! answer  context │ last number of a replica │ member …      older releases have only the context
//! ```

use crate::protocol::ids::ConnId;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::{Millis, ShardId};
use quorate_data::eventual::{ReplicaId, VersionVector};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;

/// The command by which a copy is asked what it has applied; only nodes say it.
pub(crate) const SEEN: &[u8] = b"copies|seen";

/// The numbers of these waits, which are not those of other commands over several shards.
const NUMBERS: Range<u64> = 1 << 62..1 << 63;

/// How long after an answer a copy is asked again; twice as long each time, up to the second.
const AGAIN_MS: Millis = 2;
const AGAIN_MS_MAX: Millis = 50;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Token(pub(crate) BTreeMap<ShardId, VersionVector>);

impl Token {
    pub(crate) fn text(&self) -> String {
        let mut bytes = Vec::new();
        for (shard, context) in &self.0 {
            put_varint(&mut bytes, u64::from(*shard));
            context.encode(&mut bytes);
        }
        bytes.iter().fold("q".to_owned(), |mut text, byte| {
            write!(text, "{byte:02x}").expect("a string takes all");
            text
        })
    }

    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        /// Far more than a cluster has shards and copies for.
        const BYTES_MAX: usize = 1 << 17;
        let (pairs, []) = text.trim_ascii().strip_prefix(b"q")?.as_chunks::<2>() else {
            return None;
        };
        let digit = |digit: u8| char::from(digit).to_digit(16);
        let byte = |&[high, low]: &[u8; 2]| Some((digit(high)? << 4 | digit(low)?) as u8);
        let bytes: Vec<u8> = pairs.iter().map(byte).collect::<Option<_>>()?;
        let (mut reader, mut token) = (Reader::new(&bytes), Self::default());
        while !reader.is_empty() && bytes.len() <= BYTES_MAX {
            token.0.insert(reader.varint()?.try_into().ok()?, VersionVector::decode(&mut reader)?);
        }
        reader.is_empty().then_some(token)
    }
}

/// A replica's answer to [`SEEN`].
#[derive(Debug, Default)]
pub(crate) struct Applied {
    pub(crate) seen: VersionVector,
    /// No more batches will arrive from the replicas up to this number, except from `members`.
    pub(crate) last_id: ReplicaId,
    pub(crate) members: Vec<ReplicaId>,
}

impl Applied {
    /// Whether the replica has everything in `wanted` that still exists.
    fn meets(&self, wanted: &VersionVector) -> bool {
        let mut wanted = wanted.clone();
        wanted.retain(|id| id > self.last_id || self.members.contains(&id));
        self.seen.covers(&wanted)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.seen.encode(&mut out);
        [self.last_id]
            .iter()
            .chain(&self.members)
            .for_each(|id| put_varint(&mut out, u64::from(*id)));
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let seen = VersionVector::decode(&mut reader)?;
        let mut ids = std::iter::from_fn(|| ReplicaId::try_from(reader.varint()?).ok());
        Some(Self { seen, last_id: ids.next().unwrap_or(0), members: ids.collect() })
    }
}

/// The eventual shards that a connection has used, ascending.
#[derive(Debug, Default)]
pub(crate) struct UsedShards(Vec<ShardId>);

impl UsedShards {
    pub(crate) fn note(&mut self, shard: ShardId) {
        if let Err(at) = self.0.binary_search(&shard) {
            self.0.insert(at, shard);
        }
    }

    pub(crate) fn all(&self) -> &[ShardId] {
        &self.0
    }
}

/// Clients that wait for a token, or for what one says.
#[derive(Debug, Default)]
pub(crate) struct TokenWaits {
    pub(crate) running: BTreeMap<u64, TokenWait>,
    count: u64,
}

#[derive(Debug)]
pub(crate) struct TokenWait {
    pub(crate) conn: ConnId,
    pub(crate) slot: u64,
    /// The shards that have not answered well yet, with what they must have.
    pub(crate) wanted: Token,
    /// The answers, where a token is made.
    pub(crate) made: Option<Token>,
    pub(crate) until: Millis,
    /// Answers that are under way.
    pub(crate) missing: usize,
    again: Millis,
    pause_ms: Millis,
}

impl TokenWaits {
    /// The number of a new wait.
    pub(crate) fn begin(
        &mut self,
        place: (ConnId, u64),
        wanted: Token,
        makes: bool,
        until: Millis,
    ) -> u64 {
        let ((conn, slot), made) = (place, makes.then(Token::default));
        let wait =
            TokenWait { conn, slot, wanted, made, until, missing: 0, again: 0, pause_ms: AGAIN_MS };
        self.count += 1;
        self.running.insert(NUMBERS.start + self.count, wait);
        NUMBERS.start + self.count
    }

    pub(crate) fn has(&self, number: u64) -> bool {
        NUMBERS.contains(&number)
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        self.running.values().map(TokenWait::deadline).min()
    }
}

impl TokenWait {
    /// When copies are asked again, or the time is over.
    pub(crate) fn deadline(&self) -> Millis {
        if self.missing == 0 { self.again.min(self.until) } else { self.until }
    }

    /// So many copies are asked now.
    pub(crate) fn note_asked(&mut self, now: Millis, count: usize) {
        (self.missing, self.again) = (count, now + self.pause_ms);
        self.pause_ms = (2 * self.pause_ms).min(AGAIN_MS_MAX);
    }

    /// A copy has answered; with nothing if it could not.
    pub(crate) fn on_answer(&mut self, shard: ShardId, answer: Option<Applied>) {
        self.missing = self.missing.saturating_sub(1);
        let is_enough =
            |answer: &Applied| self.wanted.0.get(&shard).is_some_and(|it| answer.meets(it));
        let Some(Applied { seen, .. }) = answer.filter(is_enough) else { return };
        self.wanted.0.remove(&shard);
        if let Some(made) = &mut self.made {
            made.0.insert(shard, seen);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_read_as_they_were_written() {
        let text = "q0701020500000000000000ac0200";
        let token = Token::parse(text.as_bytes()).unwrap();
        assert_eq!((token.0[&7].time_of(2), token.0.len(), token.text().as_str()), (5, 2, text));
        assert_eq!(Token::parse(b"q\r\n"), Some(Token::default()));
        for wrong in ["", "07", "q0", "q07", "qzz", "q0701", "q+700"] {
            assert_eq!(Token::parse(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
