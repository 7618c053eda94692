//! Requests the stored data that replaying a log entry will read. Plain sets and deletes need none.

use super::Keyspace;
use super::effects::{
    CLEAR, CLOSE, DECIDED, DELETE, DERIVE, DONE, EVENT, EXPIRE, FLAG_DEAD, FLAG_EXPIRES, FORGOTTEN,
    FORMAT, KEEP, OPEN, OWNERSHIP, PATCH, PREPARED, PURGE, PUT, REMOVE, RENAME, SESSION, SET,
    SETTLED, VERSIONS, WATCHES, has_flag,
};
use super::fetching::Wait;

use super::paging::Dropped;
use super::prepared;
use super::requests::read_outcome;
use crate::place::place_hash;
use crate::value::entry::Entry;
use crate::value::gap::Depth;
use quorate_base::codec::Reader;
use std::collections::BTreeMap;

/// What an entry uses of a key, besides its record.
#[derive(Default)]
struct Use<'a> {
    is_renamed: bool,
    is_derived_from: bool,
    puts: Vec<&'a [u8]>,
    patches: Vec<std::ops::Range<usize>>,
}

type Uses<'a> = BTreeMap<&'a [u8], Use<'a>>;

impl Keyspace {
    /// Queues reads of what [`Keyspace::replay`] lacks for `payload`.
    pub fn request_for_replay(&mut self, payload: &[u8]) -> Wait {
        if self.resident {
            return Wait::No;
        }
        let mut uses = Uses::new();
        match payload.split_first_chunk::<9>() {
            // Replay reports a malformed entry.
            Some(([FORMAT, ..], effects)) => _ = collect(effects, false, &mut uses),
            _ => return self.request_for_merge(payload),
        }
        let seed = self.index.seed();
        let waits =
            uses.iter().map(|(key, used)| self.request_use(place_hash(seed, key), key, used));
        let wait = waits.max().unwrap_or_default();
        for key in uses.keys() {
            self.fetching.set_pinned(place_hash(seed, key), key, wait != Wait::No);
        }
        wait
    }

    fn request_use(&mut self, place: u64, key: &[u8], used: &Use<'_>) -> Wait {
        if used.is_renamed {
            return self.request_whole(place, key, u64::MAX);
        }
        // The length stays exact only if each put is known to add or to replace.
        let names = || {
            let coll = self
                .index
                .get(place, key)
                .and_then(Entry::coll)
                .filter(|it| it.known_len().is_some())?;
            self.gap_to_names(place, coll, used.puts.iter().copied())
        };
        let blocks =
            || self.index.get(place, key)?.blocks()?.require(used.patches.iter().cloned()).err();
        self.gap(place, key, Depth::Head)
            .or_else(|| self.gap_to_derive(place, key).filter(|_| used.is_derived_from))
            .or_else(blocks)
            .or_else(names)
            .map_or(Wait::No, |gap| self.request_in_background(place, key, gap))
    }
}

/// The keys of prepared effects are locked, and so stay in memory until they apply.
fn collect<'a>(effects: &'a [u8], is_prepared: bool, uses: &mut Uses<'a>) -> Option<()> {
    let (reader, mut open) = (&mut Reader::new(effects), None);
    while let Some(code) = reader.u8() {
        match code {
            SET | DELETE => {
                let flags = reader.u8()?;
                reader.take(if has_flag(flags, FLAG_EXPIRES) { 8 } else { 0 })?;
                if has_flag(flags, FLAG_DEAD) {
                    reader.varint()?;
                }
                let key = reader.bytes()?;
                if is_prepared {
                    uses.entry(key).or_default();
                }
                if code == SET {
                    reader.bytes()?;
                }
            }
            PATCH => {
                let (key, offset) = (reader.bytes()?, usize::try_from(reader.varint()?).ok()?);
                uses.entry(key)
                    .or_default()
                    .patches
                    .push(offset..offset.checked_add(reader.bytes()?.len())?);
            }
            EXPIRE => _ = (uses.entry(reader.bytes()?).or_default(), reader.u64()?),
            RENAME => {
                uses.entry(reader.bytes()?).or_default().is_renamed = true;
                uses.entry(reader.bytes()?).or_default();
            }
            DERIVE => {
                uses.entry(reader.bytes()?).or_default().is_derived_from = true;
                uses.entry(reader.bytes()?).or_default();
                Dropped::decode(reader)?;
            }
            OPEN => {
                open = reader.take(2).and_then(|_| reader.bytes());
                uses.entry(open?).or_default();
            }
            PUT => {
                uses.get_mut(open?)?.puts.push(reader.bytes()?);
                reader.bytes()?;
            }
            PREPARED if !is_prepared => {
                prepared::read_transaction(reader)?;
                prepared::read_keys(reader)?;
                collect(reader.bytes()?, true, uses)?;
            }
            _ => skip(code, reader)?,
        }
    }
    Some(())
}

/// Whether a log entry only records sessions and the outcomes of requests that changed nothing.
pub fn is_bookkeeping(payload: &[u8]) -> bool {
    let Some(([FORMAT, ..], effects)) = payload.split_first_chunk::<9>() else {
        return payload.is_empty();
    };
    let reader = &mut Reader::new(effects);
    std::iter::from_fn(|| {
        reader.u8().map(|code| matches!(code, SESSION | DONE) && skip(code, reader).is_some())
    })
    .all(|it| it)
}

fn skip(code: u8, reader: &mut Reader<'_>) -> Option<()> {
    match code {
        CLEAR => {}
        REMOVE | OWNERSHIP | KEEP | WATCHES => _ = reader.bytes()?,
        CLOSE => _ = (reader.take(2)?, reader.bytes()?),
        EVENT => _ = (reader.bytes()?, reader.bytes()?),
        SESSION | PURGE => _ = reader.u64()?,
        DONE => _ = (prepared::read_request(reader)?, reader.varint()?, read_outcome(reader)?),
        SETTLED => _ = (prepared::read_transaction(reader)?, reader.u8()?),
        DECIDED => _ = (prepared::read_request(reader)?, prepared::read_shards(reader)?),
        VERSIONS => (0..reader.varint()?)
            .try_for_each(|_| reader.bytes().and_then(|_| reader.varint()).map(drop))?,
        FORGOTTEN => {
            (0..reader.varint()?).try_for_each(|_| prepared::read_request(reader).map(drop))?;
        }
        _ => return None,
    }
    Some(())
}
