//! Decodes the shards' replies into a read set.

use crate::read_set::INVALID;
use crate::read_set::remote_key::RemoteKey;
use quorate_base::codec::Reader;
use quorate_base::{Millis, ShardId};
use quorate_data::Error;
use quorate_data::commands::internal::remote_key::accepts_preview;
use quorate_data::db::WHOLE_VALUES_BYTES_MAX;
use quorate_data::db::{READ_SET_BYTES_MAX, READ_SET_TOO_LARGE};
use quorate_data::remote_key::{REMOTE, WHOLE};
use quorate_protocol::plan::{Division, ReadSetCommands};
use quorate_protocol::replies;
use std::collections::BTreeMap;

/// A fetched read set.
#[derive(Debug, Default)]
pub struct FetchedKeys {
    /// For each shard, its time followed by the encoded items.
    pub(crate) items: BTreeMap<ShardId, Vec<u8>>,
    /// Keys too big to fetch.
    pub(crate) remote: BTreeMap<Vec<u8>, RemoteKey>,
}

impl FetchedKeys {
    /// Adds items that a shard read at `time`.
    fn add(&mut self, shard: ShardId, time: [u8; 8], items: &[u8]) {
        let all = self.items.entry(shard).or_insert_with(|| time.to_vec());
        if let Some(latest) = all.first_chunk_mut() {
            *latest = Millis::from_le_bytes(*latest).max(Millis::from_le_bytes(time)).to_le_bytes();
        }
        all.extend_from_slice(items);
    }
}

/// Decodes the read set from each shard's replies, or returns an error reply.
pub fn fetched_keys(
    division: &Division,
    replies_of: impl Fn(ShardId) -> Vec<Vec<u8>>,
) -> Result<FetchedKeys, Vec<u8>> {
    let (mut copied, mut bytes, mut whole_bytes) = (FetchedKeys::default(), 0, 0);
    let chance = division.whole.as_ref().and_then(|whole| whole.chance);
    let now = chance.map(|it| it.now.to_string()).unwrap_or_default();
    for (&shard, part) in &division.parts {
        // A shard may have nothing but watched keys.
        for (args, reply) in part.commands.iter().zip(replies_of(shard)) {
            if reply.starts_with(b"-") {
                return Err(reply);
            }
            let line = reply.iter().position(|&byte| byte == b'\n').map_or(0, |at| at + 1);
            let answer = reply.get(line..reply.len().saturating_sub(2)).unwrap_or_default();
            let is_whole = !accepts_preview(&args.slices());
            *if is_whole { &mut whole_bytes } else { &mut bytes } += answer.len();
            let taken = copied.take(shard, &args.slices(), answer, &now);
            taken.ok_or_else(|| replies::error(INVALID))?;
        }
    }
    let lacks = division.whole.as_ref().is_some_and(|whole| copied.lacks_bulky(whole));
    if bytes > READ_SET_BYTES_MAX || whole_bytes > WHOLE_VALUES_BYTES_MAX || lacks {
        return Err(replies::error(READ_SET_TOO_LARGE));
    }
    Ok(copied)
}

impl FetchedKeys {
    /// Decodes a reply to `keys|try` for an execution at the time `now`. Returns `None` if it is malformed.
    fn take(&mut self, shard: ShardId, args: &[&[u8]], answer: &[u8], now: &str) -> Option<()> {
        let (time, mut reader) = (answer.first_chunk::<8>()?, Reader::new(answer.get(8..)?));
        match reader.u8()? {
            WHOLE => self.add(shard, *time, reader.rest()),
            REMOTE => {
                self.add(shard, *time, reader.bytes()?);
                let effects = reader.bytes()?.to_vec();
                let tried = Vec::from_iter(args.iter().skip(5).map(|command| command.to_vec()));
                let replies = tried_replies(&mut reader, tried.len())?;
                let bytes = reader.varint().unwrap_or(0).try_into().ok()?;
                let mut remote = RemoteKey::new(tried, replies, effects, bytes);
                if args.get(3).is_some_and(|time| *time != now.as_bytes()) {
                    remote.outdate();
                }
                self.remote.insert(args.get(1)?.to_vec(), remote);
            }
            _ => return None,
        }
        Some(())
    }

    /// Whether a key that must be fetched is too big.
    fn lacks_bulky(&self, whole: &ReadSetCommands) -> bool {
        whole.bulky.iter().any(|key| self.remote.contains_key(key))
    }
}

/// Decodes the replies of `count` commands on a remote key, and which of them are failures.
fn tried_replies(reader: &mut Reader<'_>, count: usize) -> Option<Vec<Result<Vec<u8>, Error>>> {
    let replies = std::iter::from_fn(|| reader.bytes()).take(count);
    let mut replies = Vec::from_iter(replies.map(|reply| Ok(reply.to_vec())));
    let mut failures = Reader::new(reader.bytes().unwrap_or_default());
    while !failures.is_empty() {
        let reply = replies.get_mut(usize::try_from(failures.varint()?).ok()?)?;
        let text = reply.as_ref().ok()?.strip_prefix(b"-")?.trim_ascii_end();
        *reply = Err(Error::Failure(String::from_utf8_lossy(text).into_owned().into()));
    }
    Some(replies)
}

/// Returns a read set in which no key exists.
pub fn empty_read_set(division: &Division) -> FetchedKeys {
    let none = |shard: &ShardId| (*shard, Millis::MIN.to_le_bytes().to_vec());
    FetchedKeys { items: division.parts.keys().map(none).collect(), ..FetchedKeys::default() }
}
