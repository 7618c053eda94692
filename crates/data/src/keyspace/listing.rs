//! Lists stored keys without their values, and holds the pages that were fetched for `SCAN`.

use super::Keyspace;
use super::fetching::{PIN_TICKS, Request, State};
use super::flush::{RECORD, decode_head, split_key};
use crate::place::group;
use crate::table::{Table, TableError};
use crate::value::entry::Kind;
use quorate_base::Millis;

/// Tombstones that one listing skips.
/// At the bound: it ends, and the next one goes on.
const REMOVED_MAX: usize = 2_000;

/// Elements that a scan of records steps over.
/// At the bound: it seeks past the collection, which costs a read in every sorted run.
const PASSED_ELEMENTS_MAX: usize = if cfg!(test) { 2 } else { 64 };

/// The fetched pages of a shard.
/// At the bound: the oldest complete one is dropped.
const PAGES_MAX: usize = 32;

/// A key that only a table holds.
#[derive(Clone, Debug)]
pub(crate) struct StoredKey {
    pub(crate) place: u64,
    pub(crate) name: Vec<u8>,
    pub(crate) kind: Kind,
    pub(crate) expiry: Option<Millis>,
}

/// Keys, and the place to resume at.
pub(crate) type Listing = (Vec<StoredKey>, Option<u64>);

/// Receives a place, a key and the head of its record, if that is no tombstone.
type VisitRecord<'a> = dyn FnMut(u64, &[u8], Option<&[u8]>) -> bool + 'a;

#[derive(Debug, Default)]
pub(crate) struct Listings(Vec<Page>);

#[derive(Debug)]
pub(super) struct Page {
    from: u64,
    limit: usize,
    table_epoch: u64,
    pub(super) state: State,
    pub(super) ticks: u8,
    pub(super) found: Option<Listing>,
}

impl Listings {
    pub(super) fn get_mut(&mut self, from: u64, limit: usize) -> Option<&mut Page> {
        self.0.iter_mut().find(|page| (page.from, page.limit) == (from, limit))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether any page remains.
    pub(super) fn age(&mut self) -> bool {
        self.0.retain_mut(|page| {
            page.ticks = page.ticks.saturating_sub(1);
            page.ticks > 0 || page.state.is_pending()
        });
        !self.0.is_empty()
    }
}

impl Keyspace {
    /// Returns about `limit` table keys from the place `from`, in whole groups (see `db/scan.rs`).
    pub(crate) fn table_keys(&self, from: u64, limit: usize) -> Result<Listing, TableError> {
        // A page from before a flush has at least warmed the cache.
        let current = self.listings.0.iter().filter(|it| {
            it.from == from && it.limit >= limit && it.table_epoch == self.table_epoch
        });
        match { current }.find_map(|page| page.found.clone()) {
            Some(found) => Ok(found),
            None => self.table.read(|table| read(table, from, limit)),
        }
    }

    /// Requests a page. Once it is there, returns the number of its keys.
    pub(crate) fn request_listing(&mut self, from: u64, limit: usize) -> Option<usize> {
        if let Some(page) = self.listings.get_mut(from, limit) {
            page.ticks = PIN_TICKS;
            return (!page.state.is_pending())
                .then(|| page.found.as_ref().map_or(limit, |it| it.0.len()));
        }
        let pages = &mut self.listings.0;
        if pages.len() == PAGES_MAX {
            pages.remove(pages.iter().position(|page| !page.state.is_pending())?);
        }
        pages.push(Page {
            from,
            limit,
            table_epoch: self.table_epoch,
            state: State::Queued,
            ticks: PIN_TICKS,
            found: None,
        });
        self.fetching.queue.push_back(Request::Listing { from, limit });
        None
    }
}

pub(super) fn read(table: &dyn Table, from: u64, limit: usize) -> Result<Listing, TableError> {
    let (mut keys, mut removed, mut last, mut next, mut corrupt) =
        (Vec::new(), 0, None, None, None);
    each_record(table, from, &mut |place, name, record| {
        let is_new_group = last.replace(place).is_some_and(|last| group(last) != group(place));
        if is_new_group && (keys.len() >= limit || removed >= REMOVED_MAX) {
            next = Some(place);
            return false;
        }
        match record.map(decode_head) {
            None => removed += 1,
            Some(Some((kind, expiry))) => {
                keys.push(StoredKey { place, name: name.into(), kind, expiry });
            }
            Some(None) => corrupt = Some(String::from_utf8_lossy(name).into_owned()),
        }
        corrupt.is_none()
    })?;
    match corrupt {
        None => Ok((keys, next)),
        Some(name) => Err(TableError(format!(
            "the record of key {name:?} cannot be read: it is corrupt or was written by a newer version"
        ))),
    }
}

/// Visits the records from a place on, until `visit` returns false.
pub(super) fn each_record(
    table: &dyn Table,
    from: u64,
    visit: &mut VisitRecord<'_>,
) -> Result<(), TableError> {
    let mut next = Some(from);
    while let Some(from) = next.take() {
        let mut passed = 0;
        table.scan_heads(&from.to_be_bytes(), None, &mut |key, head| match split_key(key) {
            Some((place, RECORD, name)) => {
                passed = 0;
                visit(place, name, head.map(|it| it.0))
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
