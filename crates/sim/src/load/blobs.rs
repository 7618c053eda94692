//! Strings and lists, occasionally of several MiB, that are replaced, appended to, and renamed
//! across shards.
//!
//! A value consists of *blocks*, one per write. A block starts with the number of its write, which
//! determines its length and content, so a reader can verify every byte.

use super::keyed::{Draw, Kind};
use super::wire::{Command, command};
use crate::check::{Fate, ListState, Model, Operation};
use quorate_base::prng::Prng;
use quorate_resp::Value as Reply;
use std::collections::{HashMap, HashSet};

/// One block in this many is large; the others have up to [`SMALL_BYTES_MAX`].
const BIG_ONE_OF: u64 = 150;
const SMALL_BYTES_MAX: u64 = 500;

/// A list stores a block in elements of at most this size.
const ELEMENT_BYTES: usize = 1 << 10;

/// An operation on a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blob {
    /// GET, LRANGE
    Read,
    /// SET; DEL and RPUSH
    Replace(u64),
    /// APPEND, RPUSH
    Append(u64),
    /// RENAME to another key
    Leave,
    /// RENAME back, which replaces what was written meanwhile
    Return,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Response {
    /// The numbers of the value's blocks.
    Value(Vec<u64>),
    /// Whether the operation succeeded.
    Done(bool),
}

/// The value of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Content {
    /// These blocks; none if there is no such key.
    Blocks(ListState),
    /// A value with a block that no read observed before it was replaced.
    Unseen,
}

/// The model of a value that moves between two keys.
#[derive(Debug)]
pub(super) struct Blobs {
    /// The prefix before each observed block, which prunes the search.
    before: HashMap<u64, ListState>,
}

impl Blobs {
    fn new<'a>(reads: impl Iterator<Item = &'a Vec<u64>>) -> Self {
        let mut before = HashMap::new();
        for blocks in reads {
            let mut list = ListState::default();
            for &block in blocks {
                before.entry(block).or_insert(list);
                list = list.with(block);
            }
        }
        Self { before }
    }
}

impl Model for Blobs {
    /// The values of the original key and the rename target.
    type State = (Content, Content);
    type Op = Blob;
    type Result = Response;

    fn initial(&self) -> Self::State {
        (Content::Blocks(ListState::default()), Content::Blocks(ListState::default()))
    }

    fn apply(
        &self,
        state: &Self::State,
        operation: &Operation<Blob, Response>,
    ) -> Option<Self::State> {
        let ((here, away), (none, _)) = (*state, self.initial());
        let result = operation.result.as_ref();
        let agrees = |done| result.is_none_or(|result| *result == Response::Done(done));
        let next = match operation.op {
            Blob::Read => {
                let sees = |response: &Response| match response {
                    Response::Value(blocks) => {
                        here == Content::Blocks(ListState::of(blocks.clone()))
                    }
                    Response::Done(_) => false,
                };
                return result.is_none_or(sees).then_some(*state);
            }
            Blob::Replace(block) | Blob::Append(block) => match self.before.get(&block) {
                None => (Content::Unseen, away),
                Some(before) => {
                    let is_in_place = match operation.op {
                        Blob::Append(_) => here == Content::Blocks(*before),
                        _ => before.is_empty(),
                    };
                    is_in_place.then(|| (Content::Blocks(before.with(block)), away))?
                }
            },
            Blob::Leave if here == none => return agrees(false).then_some(*state),
            Blob::Leave => (none, here),
            Blob::Return if away == none => return agrees(false).then_some(*state),
            Blob::Return => (away, none),
        };
        agrees(true).then_some(next)
    }

    fn is_read(&self, operation: &Operation<Blob, Response>) -> bool {
        operation.op == Blob::Read
    }
}

/// Every other key is a string, the others are lists.
#[derive(Debug)]
pub(super) struct BlobKind {
    blocks: u64,
    bytes_max: u64,
}

impl BlobKind {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { blocks: 0, bytes_max }
    }

    /// Generates a block: its number, then bytes derived from the number and offset.
    fn block(&self, number: u64) -> Vec<u8> {
        let drawn = Prng::new(number).next_u64();
        let bytes = match drawn % BIG_ONE_OF {
            0 => self.bytes_max / 2 + (drawn >> 32) % (self.bytes_max / 2),
            _ => 8 + (drawn >> 32) % SMALL_BYTES_MAX,
        };
        let word = |at: u64| (number ^ at << 32).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
        let rest = (1..bytes / 8).flat_map(word);
        number.to_le_bytes().into_iter().chain(rest).collect()
    }

    /// The numbers of the blocks that `value` is made of.
    fn blocks(&self, mut value: &[u8]) -> Result<Vec<u64>, String> {
        let mut numbers = Vec::new();
        while let Some((number, _)) = value.split_first_chunk() {
            let number = u64::from_le_bytes(*number);
            let block = if number <= self.blocks { self.block(number) } else { Vec::new() };
            value = value
                .strip_prefix(&block[..])
                .filter(|_| !block.is_empty())
                .ok_or_else(|| format!("the value is corrupt after blocks {numbers:?}"))?;
            numbers.push(number);
        }
        if value.is_empty() { Ok(numbers) } else { Err("a value ends within a block".into()) }
    }

    fn read_blocks(&self, reply: &Reply) -> Result<Vec<u64>, String> {
        let elements = match reply {
            Reply::Null => &[],
            Reply::Array(elements) => &elements[..],
            reply => std::slice::from_ref(reply),
        };
        let mut value = Vec::new();
        for element in elements {
            let Reply::Bulk(bytes) = element else {
                return Err(format!("expected a bulk string, got {element:?}"));
            };
            value.extend_from_slice(bytes);
        }
        self.blocks(&value)
    }

    fn fresh(&mut self) -> u64 {
        self.blocks += 1;
        self.blocks
    }

    fn push(&self, key: &str, block: u64) -> Command {
        let mut push = command!["RPUSH", key];
        push.extend(self.block(block).chunks(ELEMENT_BYTES).map(<[u8]>::to_vec));
        push
    }
}

fn is_list(key: &str) -> bool {
    key.ends_with(['1', '3', '5', '7', '9'])
}

impl Kind for BlobKind {
    type Model = Blobs;

    fn name(&self) -> &'static str {
        "blob"
    }

    fn draw(&mut self, prng: &mut Prng) -> Draw<Blob> {
        match prng.below(100) {
            0..20 => Draw::Transaction(Blob::Replace(self.fresh())),
            20..50 => Draw::Alone(Blob::Append(self.fresh())),
            50..55 => Draw::Transaction(Blob::Append(self.fresh())),
            55..60 => Draw::Alone(Blob::Leave),
            60..65 => Draw::Alone(Blob::Return),
            _ => Draw::Alone(Blob::Read),
        }
    }

    fn commands(&self, key: &str, op: &Blob) -> Vec<Command> {
        let away = format!("{key}:away");
        let with = |name: &str, block| {
            vec![name.as_bytes().to_vec(), key.as_bytes().to_vec(), self.block(block)]
        };
        match *op {
            Blob::Read if is_list(key) => vec![command!["LRANGE", key, 0, -1]],
            Blob::Read => vec![command!["GET", key]],
            Blob::Replace(block) if is_list(key) => {
                vec![command!["DEL", key], self.push(key, block)]
            }
            Blob::Replace(block) => vec![with("SET", block)],
            Blob::Append(block) if is_list(key) => vec![self.push(key, block)],
            Blob::Append(block) => vec![with("APPEND", block)],
            Blob::Leave => vec![command!["RENAME", key, away]],
            Blob::Return => vec![command!["RENAME", away, key]],
        }
    }

    fn result(&self, op: &Blob, replies: &[Reply]) -> Result<Response, String> {
        if *op == Blob::Read {
            return self.read_blocks(&replies[0]).map(Response::Value);
        }
        match (op, replies) {
            (Blob::Append(_), [Reply::Int(1..)])
            | (Blob::Replace(_), [Reply::Int(0..=1), Reply::Int(1..)]) => Ok(Response::Done(true)),
            (Blob::Replace(_) | Blob::Leave | Blob::Return, [reply]) if reply.is_simple("OK") => {
                Ok(Response::Done(true))
            }
            _ => Err(format!("unexpected reply to {op:?}: {replies:?}")),
        }
    }

    fn failed(&self, op: &Blob, error: &str) -> Option<Response> {
        let moves = matches!(op, Blob::Leave | Blob::Return);
        (moves && error == "ERR no such key").then_some(Response::Done(false))
    }

    fn read(&self) -> Blob {
        Blob::Read
    }

    fn model(&self, operations: &[Operation<Blob, Response>], _last: &Reply) -> Blobs {
        Blobs::new(operations.iter().filter_map(|operation| match &operation.result {
            Some(Response::Value(blocks)) => Some(blocks),
            _ => None,
        }))
    }

    fn judge(&self, operations: &[Operation<Blob, Response>], last: &Reply) -> Result<(), String> {
        let written = operations.iter().filter(|operation| operation.fate != Fate::Refused);
        let mut written: HashSet<u64> = written
            .filter_map(|operation| match operation.op {
                Blob::Replace(block) | Blob::Append(block) => Some(block),
                Blob::Read | Blob::Leave | Blob::Return => None,
            })
            .collect();
        match self.read_blocks(last)?.into_iter().find(|block| !written.remove(block)) {
            None => Ok(()),
            Some(block) => {
                Err(format!("block {block} was refused, belongs to another key, or is duplicated"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_parses_into_blocks_unless_it_is_corrupt() {
        let kind = BlobKind { blocks: 1_000, bytes_max: 100_000 };
        let numbers: Vec<u64> = (1..=1_000).collect();
        let blocks: Vec<_> = numbers.iter().map(|&number| kind.block(number)).collect();
        assert!(blocks.iter().any(|block| block.len() > 50_000), "none is big");
        let mut value = blocks.concat();
        assert_eq!(kind.blocks(&value), Ok(numbers));
        value[50_000] ^= 1;
        assert!(kind.blocks(&value).is_err());
        assert!(kind.blocks(&blocks[0][..9]).is_err());
    }
}
