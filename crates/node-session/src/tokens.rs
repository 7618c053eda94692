//! `QUORATE SEEN` and `QUORATE AFTER`, which carry a session to another node.
//!
//! A *token* holds a version vector for each eventual shard that a connection has used. Both
//! commands query the replicas that serve this node; `AFTER` polls them until they cover the token.
//!
//! ```text
//! token   q │ in hexadecimal digits: ( shard varint │ version vector ) …
//! answer  version vector │ last replica id │ member …     
//! ```

pub mod handler;

use quorate_base::codec::{Reader, put_varint};
use quorate_base::hex::hex;
use quorate_base::{Millis, ShardId};
use quorate_data::eventual::VersionVector;
use quorate_node_executor::leader::queries::Applied;
use quorate_protocol::ids::{ConnId, ReplyId};
use std::collections::BTreeMap;
use std::ops::Range;

/// The ids of token waits, disjoint from those of other multi-shard commands.
const NUMBERS: Range<u64> = 1 << 62..1 << 63;

/// The initial polling interval. It doubles up to [`AGAIN_MS_MAX`].
const AGAIN_MS: Millis = 2;
const AGAIN_MS_MAX: Millis = 50;

/// A session token: one version vector per shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token(pub BTreeMap<ShardId, VersionVector>);

impl Token {
    pub(crate) fn text(&self) -> String {
        let mut bytes = Vec::new();
        for (shard, context) in &self.0 {
            put_varint(&mut bytes, u64::from(*shard));
            context.encode(&mut bytes);
        }
        format!("q{}", hex(&bytes))
    }

    pub fn parse(text: &[u8]) -> Option<Self> {
        /// Far larger than any real token.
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

/// The eventual shards that a connection has used, ascending.
#[derive(Debug, Default)]
pub struct UsedShards(Vec<ShardId>);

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

/// The `QUORATE SEEN` and `QUORATE AFTER` commands in progress.
#[derive(Debug, Default)]
pub struct TokenWaits {
    pub(crate) running: BTreeMap<u64, TokenWait>,
    count: u64,
}

#[derive(Debug)]
pub(crate) struct TokenWait {
    pub(crate) conn: ConnId,
    pub(crate) reply_id: ReplyId,
    /// The outstanding shards, with the version vector that each must cover.
    pub(crate) wanted: Token,
    /// The token being built, for `QUORATE SEEN`.
    pub(crate) made: Option<Token>,
    pub(crate) until: Millis,
    /// Replies in flight.
    pub(crate) missing: usize,
    again: Millis,
    pause_ms: Millis,
}

impl TokenWaits {
    /// Starts a wait and returns its id.
    pub(crate) fn begin(
        &mut self,
        place: (ConnId, ReplyId),
        wanted: Token,
        makes: bool,
        until: Millis,
    ) -> u64 {
        let ((conn, reply_id), made) = (place, makes.then(Token::default));
        let wait = TokenWait {
            conn,
            reply_id,
            wanted,
            made,
            until,
            missing: 0,
            again: 0,
            pause_ms: AGAIN_MS,
        };
        self.count += 1;
        self.running.insert(NUMBERS.start + self.count, wait);
        NUMBERS.start + self.count
    }

    pub fn has(&self, number: u64) -> bool {
        NUMBERS.contains(&number)
    }

    pub fn deadline(&self) -> Option<Millis> {
        self.running.values().map(TokenWait::deadline).min()
    }
}

impl TokenWait {
    /// Returns the time of the next poll or of the timeout.
    pub(crate) fn deadline(&self) -> Millis {
        if self.missing == 0 { self.again.min(self.until) } else { self.until }
    }

    /// Records that `count` replicas were queried, and backs off.
    pub(crate) fn note_query(&mut self, now: Millis, count: usize) {
        (self.missing, self.again) = (count, now + self.pause_ms);
        self.pause_ms = (2 * self.pause_ms).min(AGAIN_MS_MAX);
    }

    /// Handles a replica's reply; `None` stands for an error.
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
