//! Lists stored keys without their values: a *page* for `SCAN`, or a *search* of the whole table for `KEYS`.
//!
//! Another thread reads the list, a search in many steps, while the shard changes. A key can change
//! only in memory, which overrides the table. So a list stays exact if it also records the last state
//! of each key that leaves memory.

use super::Keyspace;
use super::fetching::{PIN_TICKS, Request, State, Wait};
use super::flush::{RECORD, decode_head, split_key};
use crate::parse::glob;
use crate::place::{HASH_BITS, PLACES, database, group, group_start};
use crate::table::{Table, TableError};
use crate::types::unmergeable::Unmergeable;
use crate::value::entry::{Entry, Kind};
use quorate_base::Millis;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;

/// Tombstones that one listing skips.
/// At the bound: it ends, and the next one goes on.
const REMOVED_MAX: usize = 2_000;

/// Elements that a scan of records steps over.
/// At the bound: it seeks past the collection, which costs a read in every sorted run.
const PASSED_ELEMENTS_MAX: usize = if cfg!(test) { 2 } else { 64 };

/// The pages and searches of a shard.
/// At the bound: a used one is dropped. If all are complete and unused, the worker reads the table.
const LISTS_MAX: usize = 32;

/// Keys that have left memory since a list was requested.
/// At the bound: the list is dropped once it has been used.
const DEPARTED_MAX: usize = 10_000;

/// A search outlasts its requester for long enough that a distant gateway can ask again.
const SEARCH_TICKS: u8 = 20;

/// Other requests may overtake the read of a longer page.
const BRIEF_KEYS: usize = 256;

/// The keys that one step of a search examines.
const SEARCH_STEP_KEYS: usize = if cfg!(test) { 3 } else { 256 };

/// A key that only a table holds.
#[derive(Clone, Debug)]
pub(crate) struct StoredKey {
    pub(crate) place: u64,
    pub(crate) name: Vec<u8>,
    pub(crate) head: Head,
}

/// Keys, and the place to resume at.
pub(crate) type Listing = (Vec<StoredKey>, Option<u64>);

/// Receives a place, a key and the head of its record, if that is no tombstone.
type VisitRecord<'a> = dyn FnMut(u64, &[u8], Option<(&[u8], usize)>) -> bool + 'a;

/// Which stored keys to list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    /// About `limit` keys, in whole groups (see `db/scan.rs`).
    Page {
        from: u64,
        limit: usize,
    },
    /// Those whose name in a database matches a pattern.
    Matching(u8, Box<[u8]>),
    Slot(u16),
}

#[derive(Debug, Default)]
pub(crate) struct Listings(Vec<List>);

#[derive(Debug)]
pub(super) struct List {
    query: Query,
    pub(super) state: State,
    ticks: u8,
    /// It has been used since it was last requested.
    is_used: Cell<bool>,
    /// In place order.
    keys: Vec<StoredKey>,
    /// Where the table goes on after a page.
    next: Option<u64>,
    /// The last state of the keys that have left memory; `None` for a deleted one.
    departed: BTreeMap<(u64, Vec<u8>), Option<Head>>,
}

/// What is known of a key without its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    pub(crate) kind: Kind,
    pub(crate) expiry: Option<Millis>,
    pub(crate) unmergeable: Option<Unmergeable>,
}

impl Head {
    pub(crate) fn of(entry: &Entry) -> Self {
        let unmergeable = entry.coll().and_then(|coll| Unmergeable::of(coll.kind(), coll.aux()));
        Self { kind: entry.kind(), expiry: entry.expiry(), unmergeable }
    }
}

impl Query {
    pub(crate) fn all(database: u8) -> Self {
        Self::Matching(database, Box::new(*b"*"))
    }

    /// Whether it takes too long for other requests to queue behind it.
    fn is_long(&self) -> bool {
        !matches!(*self, Self::Page { limit, .. } if limit <= BRIEF_KEYS)
    }

    pub(crate) fn places(&self) -> Range<u64> {
        match *self {
            Self::Page { from, .. } => from..PLACES,
            Self::Matching(..) => 0..PLACES,
            Self::Slot(slot) => u64::from(slot) << HASH_BITS..(u64::from(slot) + 1) << HASH_BITS,
        }
    }

    fn is_search(&self) -> bool {
        !matches!(self, Self::Page { .. })
    }

    fn accepts(&self, place: u64, key: &[u8]) -> bool {
        match self {
            Self::Matching(database, pattern) => glob(pattern, database::name_in(*database, key)),
            Self::Page { .. } | Self::Slot(_) => self.places().contains(&place),
        }
    }

    /// Reads a page, or one step of a search.
    pub(super) fn read(&self, table: &dyn Table, from: u64) -> Result<Listing, TableError> {
        let limit = if let Self::Page { limit, .. } = *self { limit } else { SEARCH_STEP_KEYS };
        let (mut keys, next) = read(table, from, limit)?;
        keys.retain(|key| self.accepts(key.place, &key.name));
        Ok((keys, next.filter(|next| self.places().contains(next))))
    }
}

impl List {
    /// Returns about `limit` keys from a place on, in no order.
    fn some_from(&self, from: u64, limit: usize) -> Listing {
        self.is_used.set(true);
        let rest = &self.keys[self.keys.partition_point(|it| it.place < from)..];
        let last = rest.get(limit).map_or(u64::MAX, |it| group(it.place));
        let (some, later) = rest.split_at(rest.partition_point(|it| group(it.place) <= last));
        let next = later.first().map(|it| it.place).or(self.next);
        let is_current = |it: &&StoredKey| {
            self.departed.is_empty() || !self.departed.contains_key(&(it.place, it.name.clone()))
        };
        let places = (from, Vec::new())..(next.unwrap_or(PLACES), Vec::new());
        let departed = self.departed.range(places).filter_map(|((place, name), head)| {
            head.map(|head| StoredKey { place: *place, name: name.clone(), head })
        });
        (some.iter().filter(is_current).cloned().chain(departed).collect(), next)
    }
}

impl Listings {
    pub(super) fn get_mut(&mut self, query: &Query) -> Option<&mut List> {
        self.0.iter_mut().find(|list| list.query == *query)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records an entry that leaves memory.
    pub(super) fn on_departure(&mut self, place: u64, entry: &Entry) {
        for list in &mut self.0 {
            if list.next.is_none_or(|next| place < next) && list.query.accepts(place, entry.key()) {
                let head = (!entry.is_tomb()).then(|| Head::of(entry));
                list.departed.insert((place, entry.key().to_vec()), head);
            }
        }
    }

    /// Returns whether any list remains.
    pub(super) fn age(&mut self) -> bool {
        self.0.retain_mut(|list| {
            list.ticks = list.ticks.saturating_sub(1);
            let is_outdated = list.is_used.get() && list.departed.len() > DEPARTED_MAX;
            list.ticks > 0 && !is_outdated || list.state.is_pending()
        });
        !self.0.is_empty()
    }
}

impl Keyspace {
    /// Returns about `limit` table keys from the place `from`, in whole groups. It may leave out those
    /// that `search` does not ask for.
    pub(crate) fn table_keys(
        &self,
        from: u64,
        limit: usize,
        search: Option<&Query>,
    ) -> Result<Listing, TableError> {
        let serves = |list: &&List| match list.query {
            _ if list.state != State::Idle => false,
            Query::Page { from: start, limit: most } => start == from && most >= limit,
            _ => Some(&list.query) == search,
        };
        match self.listings.0.iter().find(serves) {
            Some(list) => Ok(list.some_from(from, limit)),
            None => self.table.read(|table| read(table, from, limit)),
        }
    }

    /// Requests the page that [`Keyspace::walk`] uses.
    pub(crate) fn request_page(&mut self, from: u64, limit: usize) -> Result<usize, Wait> {
        self.request_list(&Query::Page { from: group_start(from), limit })
    }

    /// Requests a list. Once it is there, returns the number of its keys.
    pub(crate) fn request_list(&mut self, query: &Query) -> Result<usize, Wait> {
        let (wait, ticks) =
            if query.is_long() { (Wait::Long, SEARCH_TICKS) } else { (Wait::Brief, PIN_TICKS) };
        if self.resident {
            return Ok(0);
        } else if let Some(list) = self.listings.get_mut(query) {
            (list.ticks, list.is_used) = (ticks, false.into());
            return if list.state.is_pending() { Err(wait) } else { Ok(list.keys.len()) };
        }
        let lists = &mut self.listings.0;
        if lists.len() == LISTS_MAX {
            match lists.iter().position(|list| list.is_used.get()) {
                Some(used) => drop(lists.remove(used)),
                None if lists.iter().any(|list| list.state.is_pending()) => return Err(wait),
                // One transaction may need them all.
                None => return Ok(0),
            }
        }
        lists.push(List {
            query: query.clone(),
            state: State::Queued,
            ticks,
            is_used: false.into(),
            keys: Vec::new(),
            next: None,
            departed: BTreeMap::new(),
        });
        self.fetching.queue.push_back(Request::Listing(query.clone(), query.places().start));
        Err(wait)
    }

    /// Adds a result to the list that is in the state `awaited`, and continues a search.
    pub(super) fn apply_listing(&mut self, query: Query, awaited: State, found: Option<Listing>) {
        let Some(list) = self.listings.get_mut(&query).filter(|it| it.state == awaited) else {
            return;
        };
        let Some((keys, next)) = found else { return list.state = State::Failed };
        list.keys.extend(keys);
        match next.filter(|_| query.is_search()) {
            Some(_) if list.ticks == 0 => self.listings.0.retain(|it| it.query != query),
            Some(next) => {
                list.state = State::Queued;
                self.fetching.queue.push_back(Request::Listing(query, next));
            }
            None => {
                (list.state, list.next, list.ticks) =
                    (State::Idle, next, list.ticks.max(PIN_TICKS));
            }
        }
    }

    pub(crate) fn has_list(&self, query: &Query) -> bool {
        self.listings.0.iter().any(|list| list.query == *query)
    }

    /// Whether a search or a long page is being read.
    pub fn is_searching(&self) -> bool {
        self.listings.0.iter().any(|list| list.query.is_long() && list.state.is_pending())
    }
}

fn read(table: &dyn Table, from: u64, limit: usize) -> Result<Listing, TableError> {
    let (mut keys, mut removed, mut last, mut next, mut corrupt) =
        (Vec::new(), 0, None, None, None);
    each_record(table, (from, None), &mut |place, name, record| {
        let record = record.map(|it| it.0);
        let is_new_group = last.replace(place).is_some_and(|last| group(last) != group(place));
        if is_new_group && (keys.len() >= limit || removed >= REMOVED_MAX) {
            next = Some(place);
            return false;
        }
        match record.map(decode_head) {
            None => removed += 1,
            Some(Some(head)) => keys.push(StoredKey { place, name: name.into(), head }),
            Some(None) => corrupt = Some(String::from_utf8_lossy(name).into_owned()),
        }
        corrupt.is_none()
    })?;
    match corrupt {
        None => Ok((keys, next)),
        Some(name) => Err(TableError::malformed(format!(
            "the record of key {name:?} cannot be read: it is corrupt or was written by a newer version"
        ))),
    }
}

/// Visits the records from a place on and below `end`, until `visit` returns false.
pub(super) fn each_record(
    table: &dyn Table,
    (from, end): (u64, Option<&[u8]>),
    visit: &mut VisitRecord<'_>,
) -> Result<(), TableError> {
    let mut next = Some(from);
    while let Some(from) = next.take().map(u64::to_be_bytes)
        && end.is_none_or(|end| from[..] < *end)
    {
        let mut passed = 0;
        table.scan_heads(&from, end, &mut |key, head| match split_key(key) {
            Some((place, RECORD, name)) => {
                passed = 0;
                visit(place, name, head)
            }
            Some((place, ..)) => {
                passed += 1;
                next = (passed > PASSED_ELEMENTS_MAX).then_some(place + 1);
                next.is_none()
            }
            None => false,
        })?;
    }
    Ok(())
}
