//! A client's request, in the encoding that its gateway signs.
//!
//! ```text
//! request   kind u8 │ RESP version u8 │ …
//! 0 command   words
//! 1 watch     words: the keys
//! 2 exec      words: each watched key, and its token │ words of each command …
//! 3 approve   a charter
//! 4 enact     a charter │ (member │ signature) …
//! words     count varint │ count × bytes
//! ```

use crate::wire::{put_signatures, signatures};
use crate::{Charter, MemberId};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_resp::Proto;

type Words<'a> = Vec<&'a [u8]>;

/// A decoded request.
#[derive(Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// One command.
    Command(Words<'a>),
    /// `WATCH`: answered with an array of tokens, one for each key.
    Watch(Words<'a>),
    /// `EXEC`, which fails if the token of a watched key has changed.
    Exec {
        /// Keys and their tokens, alternating.
        watched: Words<'a>,
        /// The queued commands.
        commands: Vec<Words<'a>>,
    },
    /// The operator of a replica has accepted this charter.
    Approve(Charter),
    /// From `rules = 2`: the next charter, with the signatures of the replicas that have accepted it.
    Enact(Charter, Vec<(MemberId, [u8; 64])>),
}

impl<'a> Request<'a> {
    /// Encodes the request of a client that speaks `proto`.
    pub fn encode(&self, proto: Proto) -> Vec<u8> {
        let mut out = vec![0, u8::from(proto == Proto::Resp3)];
        match self {
            Self::Command(args) => put_words(&mut out, args),
            Self::Watch(keys) => {
                out[0] = 1;
                put_words(&mut out, keys);
            }
            Self::Exec { watched, commands } => {
                out[0] = 2;
                put_words(&mut out, watched);
                commands.iter().for_each(|args| put_words(&mut out, args));
            }
            Self::Enact(charter, signatures) => {
                out[0] = 4;
                put_bytes(&mut out, &charter.encode());
                put_signatures(&mut out, signatures);
            }
            Self::Approve(charter) => {
                out[0] = 3;
                out.extend(charter.encode());
            }
        }
        out
    }

    /// Returns `None` if the request is malformed.
    pub fn decode(bytes: &'a [u8]) -> Option<(Self, Proto)> {
        let mut reader = Reader::new(bytes);
        let (kind, proto) = (reader.u8()?, reader.u8()?);
        let request = match kind {
            0 => Self::Command(words(&mut reader)?),
            1 => Self::Watch(words(&mut reader)?),
            2 => {
                let (watched, mut commands) = (words(&mut reader)?, Vec::new());
                while !reader.is_empty() {
                    commands.push(words(&mut reader)?);
                }
                Self::Exec { watched, commands }
            }
            3 => Self::Approve(Charter::decode(reader.rest()).filter(|it| !it.has_rules_2())?),
            4 => Self::Enact(Charter::decode(reader.bytes()?)?, signatures(reader)?),
            _ => return None,
        };
        Some((request, if proto == 1 { Proto::Resp3 } else { Proto::Resp2 }))
    }
}

fn put_words(out: &mut Vec<u8>, words: &[&[u8]]) {
    put_varint(out, words.len() as u64);
    words.iter().for_each(|word| put_bytes(out, word));
}

fn words<'a>(reader: &mut Reader<'a>) -> Option<Words<'a>> {
    (0..reader.varint()?).map(|_| reader.bytes()).collect()
}
