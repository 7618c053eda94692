//! SCAN over shards.
//!
//! A scan iterates over key positions (`data/src/db/scan.rs`). Each position is covered by one
//! shard of every space that the pattern can match. All of these shards are asked for their next
//! keys. The page ends at the lowest position that any of them reached, which becomes the cursor.
//!
//! Migrating keys are not missed: a page is fetched again if a migration ended during it.

use crate::fanout::{How, Scope};
use quorate_data::commands::element_scan::KeyWalk;
use quorate_data::database;
use quorate_data::db::scan::{cursor_at, place_at};
use quorate_data::place::{PLACES, group_start, place_hash};
use quorate_protocol::parts::{bulks, page_of};
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, Reply};
use std::ops::ControlFlow;

/// About how many keys a page has at most, whatever COUNT says.
/// At the bound: the next page has the rest.
const PAGE_KEYS_MAX: usize = 100_000;
/// The minimum of the per-shard limit on COUNT.
const PART_KEYS_MIN: usize = 10;

/// Shards that one SCAN call passes in a row.
/// At the bound: the client gets a short or empty page.
const ROUNDS_MAX: usize = 64;

/// The rounds of one SCAN call.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    rounds: usize,
    found: usize,
    names: Vec<u8>,
}

pub(crate) fn plan(args: &[&[u8]]) -> Result<(How, Scope, Args), ErrorReply> {
    let place = place_at(KeyWalk::parse(args)?.cursor).unwrap_or(0);
    Ok((How::Same, Scope::Place(database::of_command(args), place), Args::new(args)))
}

/// Builds the command that continues from `place` in each of `shards` shards.
pub(crate) fn part(command: &Args, place: u64, shards: usize, earlier: &Progress) -> Args {
    let args = command.slices();
    let count = KeyWalk::parse(&args).map_or(PART_KEYS_MIN, |walk| walk.count());
    let count = count.min(PAGE_KEYS_MAX) - earlier.found;
    let count = count.min((PAGE_KEYS_MAX / shards).max(PART_KEYS_MIN)).to_string();
    let cursor = cursor_at(place).to_string();
    // The last COUNT wins.
    Args::new(&[&[args[0], cursor.as_bytes()], &args[2..], &[b"COUNT", count.as_bytes()]].concat())
}

/// Merges the shards' pages, which start at the same position, into one that stops by `end`.
pub(crate) fn join(
    parts: &[Vec<u8>],
    (database, seed): (u8, u64),
    end: u64,
    reply: &mut Reply<'_>,
) {
    let (mut end, mut names) = (end, Vec::new());
    for part in parts {
        let (cursor, row) = page_of(part).expect("a shard answers SCAN with a cursor and names");
        end = end.min(place_at(cursor).unwrap_or(PLACES));
        names.extend(bulks(row));
    }
    end = group_start(end);
    let place = |name: &[u8]| place_hash(seed, &database::key(database, name));
    names.retain(|name| place(name) < end);
    reply.array(2);
    reply.bulk(cursor_at(end).to_string().as_bytes());
    reply.array(names.len());
    names.into_iter().for_each(|name| reply.bulk(name));
}

impl Progress {
    /// Adds a round's page, whose shards reach up to `end`. Returns the place of the next round, or the reply.
    ///
    /// A call continues while it exhausts shards with less than COUNT keys, so that it finishes a small
    /// database. It also skips empty pages, which together examine at most [`PAGE_KEYS_MAX`] keys.
    pub(crate) fn add(
        &mut self,
        page: &[u8],
        command: &Args,
        end: u64,
        has_time: bool,
    ) -> ControlFlow<Vec<u8>, u64> {
        let (cursor, names) = page_of(page).expect("this node has built the page");
        (self.rounds, self.found) = (self.rounds + 1, self.found + bulks(names).len());
        self.names.extend_from_slice(names);
        let count = KeyWalk::parse(&command.slices())
            .map_or(PART_KEYS_MIN, |walk| walk.count())
            .min(PAGE_KEYS_MAX);
        let is_short = cursor == cursor_at(group_start(end)) && self.found < count;
        let is_empty = self.found == 0 && (self.rounds + 1) * count <= PAGE_KEYS_MAX;
        if let Some(place) = place_at(cursor).filter(|_| cursor != 0)
            && (is_short || is_empty)
            && has_time
            && self.rounds <= ROUNDS_MAX
        {
            return ControlFlow::Continue(place);
        }
        let cursor = cursor.to_string();
        let header = format!("*2\r\n${}\r\n{cursor}\r\n*{}\r\n", cursor.len(), self.found);
        ControlFlow::Break([header.as_bytes(), &self.names].concat())
    }
}
