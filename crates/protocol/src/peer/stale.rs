//! The messages of reads with bounded staleness (`node-router/src/stale_reads.rs`).
//!
//! ```text
//! 1 ANSWER  ticket │ commit │ its term │ last index │ time │ reply
//! 2 READ    client │ batch │ index │ map │ expired until │ commit │ its term │ count × ( RESP3 u8 │ args )
//! 3 SERVED  client │ batch │ applied │ fallback + 1, or 0 │ count × reply
//! 4 USED    count × ( key │ reads u8 )
//! 5 SHOWN   count × ( shard │ index │ time )
//! ```

use super::message::{args, flag, put_args};
use crate::ids::ConnId;
use crate::request::Args;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, Millis, ShardId, Term};
use quorate_cluster::staleness::Fallback;
use quorate_data::eventual::reads::Reads;
use quorate_resp::Proto;

#[derive(Debug, PartialEq)]
pub enum StaleMessage {
    /// A leader's answer to a node that sends probes.
    Answer { ticket: u64, reply: Vec<u8>, position: Position },
    /// Reads from a node without a usable replica.
    Read(ReadBatch),
    /// The answer to `Read`.
    Served { client: ConnId, id: u64, served: Served },
    /// Keys that were read at a follower, for the leader's eviction.
    Used(Reads),
    /// What a coordinator's next answers show of other shards.
    Shown(Vec<Shown>),
}

/// The state of a shard that an answer reflects. Later bounded reads must not be older.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Shown {
    pub shard: ShardId,
    pub index: Index,
    pub time: Millis,
}

impl Shown {
    const SUFFIX_BYTES: usize = 16;

    /// Appends the position to a participant's answer.
    pub fn append_to(self, answer: &mut Vec<u8>) {
        answer.extend([self.index, self.time].into_iter().flat_map(u64::to_le_bytes));
    }

    /// Removes the position from the end of a participant's answer.
    pub fn split_from(shard: ShardId, answer: &mut Vec<u8>) -> Option<Self> {
        let start = answer.len().checked_sub(Self::SUFFIX_BYTES).filter(|start| *start > 0)?;
        let mut reader = Reader::new(&answer[start..]);
        let shown = Self { shard, index: reader.u64()?, time: reader.u64()? };
        answer.truncate(start);
        Some(shown)
    }
}

/// A read with a bound, on its way from the client's worker to the shard's home.
#[derive(Clone, Debug, PartialEq)]
pub struct StaleRead {
    pub args: Args,
    pub bound_ms: Millis,
    /// The version of the cluster map that routed it.
    pub map: u64,
}

/// The state of a leader when it answers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Position {
    pub commit: Index,
    /// The term of the entry at `commit`; 0 if unknown.
    pub term: Term,
    pub last: Index,
    /// The time by which its keys expire.
    pub time: Millis,
}

/// What a replica needs to answer a read.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Needs {
    pub index: Index,
    /// Exactly this version of the cluster map.
    pub map: u64,
    /// The keys must not expire by this time.
    pub expired_until: Millis,
}

/// Consecutive reads of one client.
#[derive(Debug, PartialEq)]
pub struct ReadBatch {
    pub client: ConnId,
    pub id: u64,
    pub needs: Needs,
    /// An entry that is known to be committed.
    pub commit: (Index, Term),
    pub reads: Vec<(Proto, Args)>,
}

/// The replies to the first reads of a batch.
#[derive(Debug, Default, PartialEq)]
pub struct Served {
    pub replies: Vec<Vec<u8>>,
    /// The index whose state they show.
    pub applied: Index,
    /// Why the next read must go to the leader, if it must.
    pub fallback: Option<Fallback>,
}

impl StaleMessage {
    /// Returns the approximate size of the user data in the message.
    pub(super) fn content_bytes(&self) -> usize {
        match self {
            Self::Answer { reply, .. } => reply.len(),
            Self::Read(batch) => batch.reads.iter().map(|(_, args)| args.len_bytes()).sum(),
            Self::Served { served, .. } => served.replies.iter().map(Vec::len).sum(),
            Self::Used(reads) => reads.iter().map(|(key, _)| key.len()).sum(),
            Self::Shown(_) => 0,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let mut head = |kind: u8, numbers: &[u64]| {
            out.push(kind);
            numbers.iter().for_each(|number| put_varint(out, *number));
        };
        match self {
            Self::Answer { ticket, reply, position: Position { commit, term, last, time } } => {
                head(1, &[*ticket, *commit, *term, *last, *time]);
                put_bytes(out, reply);
            }
            Self::Read(ReadBatch { client, id, needs, commit, reads }) => {
                let (Needs { index, map, expired_until }, count) = (*needs, reads.len() as u64);
                head(2, &[client.0, *id, index, map, expired_until, commit.0, commit.1, count]);
                for (proto, args) in reads {
                    out.push(u8::from(*proto == Proto::Resp3));
                    put_args(out, args);
                }
            }
            Self::Served { client, id, served: Served { replies, applied, fallback } } => {
                let fallback = fallback.map_or(0, |reason| reason as u64 + 1);
                head(3, &[client.0, *id, *applied, fallback, replies.len() as u64]);
                replies.iter().for_each(|reply| put_bytes(out, reply));
            }
            Self::Used(reads) => {
                head(4, &[reads.len() as u64]);
                for (key, count) in reads {
                    put_bytes(out, key);
                    out.push(*count);
                }
            }
            Self::Shown(all) => {
                head(5, &[all.len() as u64]);
                let numbers = all.iter().flat_map(|it| [it.shard.into(), it.index, it.time]);
                numbers.for_each(|number| put_varint(out, number));
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match reader.u8()? {
            1 => {
                let [ticket, commit, term, last, time] = numbers(reader)?;
                let position = Position { commit, term, last, time };
                Self::Answer { ticket, reply: reader.bytes()?.to_vec(), position }
            }
            2 => {
                let [client, id, index, map, expired_until, commit, term, count] = numbers(reader)?;
                let read = |_| {
                    let proto = if flag(reader)? { Proto::Resp3 } else { Proto::Resp2 };
                    Some((proto, args(reader, 1)?))
                };
                let reads = (0..count).map(read).collect::<Option<_>>()?;
                let needs = Needs { index, map, expired_until };
                Self::Read(ReadBatch {
                    client: ConnId(client),
                    id,
                    needs,
                    commit: (commit, term),
                    reads,
                })
            }
            3 => {
                let [client, id, applied, fallback, count] = numbers(reader)?;
                let fallback = match fallback.checked_sub(1) {
                    Some(at) => Some(*Fallback::ALL.get(usize::try_from(at).ok()?)?),
                    // Otherwise the same reads would be sent again without end.
                    None if count == 0 => return None,
                    None => None,
                };
                let replies = (0..count).map(|_| reader.bytes().map(<[u8]>::to_vec));
                let replies = replies.collect::<Option<_>>()?;
                Self::Served {
                    client: ConnId(client),
                    id,
                    served: Served { replies, applied, fallback },
                }
            }
            4 => {
                let count = reader.varint()?;
                let reads = (0..count).map(|_| Some((reader.bytes()?.to_vec(), reader.u8()?)));
                Self::Used(reads.collect::<Option<_>>()?)
            }
            5 => {
                let count = reader.varint()?;
                let shown = |_| {
                    let [shard, index, time] = numbers(reader)?;
                    Some(Shown { shard: shard.try_into().ok()?, index, time })
                };
                Self::Shown((0..count).map(shown).collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }
}

fn numbers<const N: usize>(reader: &mut Reader<'_>) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = reader.varint()?;
    }
    Some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_truncated_ones_are_rejected() {
        let position = Position { commit: 2, term: 3, last: 4, time: 500 };
        let needs = Needs { index: 3, map: 4, expired_until: 500 };
        let reads = [Proto::Resp2, Proto::Resp3].map(|it| (it, Args::new(&[b"GET", b"k"]))).into();
        let served =
            Served { replies: vec![vec![7]], applied: 3, fallback: Some(Fallback::Locked) };
        for message in [
            StaleMessage::Answer { ticket: 1, reply: vec![6], position },
            StaleMessage::Read(ReadBatch {
                client: ConnId(1),
                id: 2,
                needs,
                commit: (6, 7),
                reads,
            }),
            StaleMessage::Served { client: ConnId(1), id: 2, served },
            StaleMessage::Used(vec![(b"k".to_vec(), 2)]),
        ] {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            let decode = |len| StaleMessage::decode(&mut Reader::new(&bytes[..len]));
            assert_eq!(decode(bytes.len()), Some(message));
            assert_eq!((0..bytes.len()).find_map(decode), None);
        }
    }
}
