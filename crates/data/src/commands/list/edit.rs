//! A list opened for changes, and the encoding that Redis would give it.
//!
//! Redis keeps a list in one listpack until it outgrows `list-max-listpack-size`, and turns the
//! quicklist back once it has shrunk to half of that. To follow it, the collection's aux holds
//! how many bytes the entries would take in a listpack: a little-endian integer without its high
//! zero bytes. Redis wants its quicklist to be down to one node before it turns back; here the
//! size alone decides.

use super::End;
use crate::db::Db;
use crate::error::Error;
use crate::keyspace::coll_mut::CollMut;
use crate::settings::Settings;
use crate::types::list::position;
use crate::types::list::{packed_bytes, packed_len, set_packed_bytes, trim};
use crate::value::Value;
use crate::value::entry::{Coll, Kind};
use crate::value::sorted::{Sub, Val};
use std::ops::Deref;

/// The encoding number of a list that Redis would keep in a listpack.
pub(super) const LISTPACK: u8 = 0;
/// The encoding number of a list that Redis would keep in a quicklist.
pub(super) const QUICKLIST: u8 = 1;

/// The bytes of a listpack's header and terminator.
const LISTPACK_FRAME: usize = 7;
/// The size limit of a listpack when the setting limits the entry count.
const SAFETY_BYTES_MAX: usize = 8192;

/// Changes one list. [`ListMut::grow`] precedes additions, [`ListMut::close`] ends everything.
pub(super) struct ListMut<'a> {
    coll: CollMut<'a>,
    packed_bytes: usize,
    encoding: u8,
    /// The last position pushed, if other replicas may push concurrently.
    pushed: Option<Sub>,
}

/// When a quicklist turns back into a listpack.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shrink {
    /// Not now: elements were only added.
    Never,
    /// When it is at most half as large as a listpack may be: elements were removed.
    Half,
    /// When it fits: an element was replaced.
    Whole,
}

impl Deref for ListMut<'_> {
    type Target = Coll;
    fn deref(&self) -> &Coll {
        &self.coll
    }
}

impl<'a> ListMut<'a> {
    /// Opens the list `key`, which may be absent.
    pub(super) fn open(db: &'a mut Db, key: &[u8]) -> Result<Self, Error> {
        let coll = db.open(key, Kind::List)?;
        let (packed_bytes, encoding) = (packed_bytes(&coll), coll.encoding());
        Ok(Self { coll, packed_bytes, encoding, pushed: None })
    }

    /// Updates the encoding before `count` elements of `bytes` in total are added.
    pub(super) fn grow(&mut self, settings: &Settings, count: usize, bytes: usize) {
        let size = LISTPACK_FRAME + self.packed_bytes + bytes;
        if self.encoding == LISTPACK && exceeds(settings, size, self.coll.len() + count) {
            self.encoding = QUICKLIST;
        }
    }

    pub(super) fn set_packed_bytes(&mut self, bytes: usize) {
        self.packed_bytes = bytes;
    }

    /// Adds an element at one end.
    pub(super) fn push(&mut self, end: End, element: &[u8]) {
        let neighbour = self.at_end(end).map(|(sub, _)| sub);
        let mut sub = match (neighbour, end) {
            (None, _) => position::only(),
            (Some(first), End::Left) => position::before(first),
            (Some(last), End::Right) => position::after(last),
        };
        if let Some(replica) = self.coll.replica() {
            sub = match &self.pushed {
                None => position::first_of_run(&sub, replica),
                Some(last) => position::next_of_run(last, end == End::Left),
            };
            self.pushed = Some(sub.clone());
        }
        self.put(&sub, element);
    }

    /// Makes a position unique to this replica if others may insert concurrently.
    pub(super) fn own_position(&self, sub: Sub) -> Sub {
        match self.coll.replica() {
            Some(replica) => position::of_replica(sub, replica),
            None => sub,
        }
    }

    /// Removes the element at one end.
    pub(super) fn pop(&mut self, end: End) -> Option<Val> {
        let sub = Sub::from_slice(self.at_end(end)?.0);
        self.remove(&sub)
    }

    /// Sets the element at position `sub`, a new one or not.
    pub(super) fn put(&mut self, sub: &[u8], element: &[u8]) {
        if let Some(old) = self.coll.put(sub, element) {
            self.packed_bytes = self.packed_bytes.saturating_sub(packed_len(&old));
        }
        self.packed_bytes += packed_len(element);
    }

    /// Removes the element at position `sub`.
    pub(super) fn remove(&mut self, sub: &[u8]) -> Option<Val> {
        let old = self.coll.remove(sub)?;
        self.packed_bytes = self.packed_bytes.saturating_sub(packed_len(&old));
        Some(old)
    }

    /// Ends the change, settles the encoding and returns the list's length.
    pub(super) fn close(mut self, settings: &Settings, shrink: Shrink) -> usize {
        if self.encoding == QUICKLIST && shrink != Shrink::Never {
            let times = if shrink == Shrink::Half { 2 } else { 1 };
            let size = (LISTPACK_FRAME + self.packed_bytes) * times;
            if !exceeds(settings, size, self.coll.len() * times) {
                self.encoding = LISTPACK;
            }
        }
        set_packed_bytes(&mut self.coll, self.packed_bytes);
        self.coll.set_encoding(self.encoding);
        self.coll.len()
    }

    fn at_end(&self, end: End) -> Option<(&[u8], &[u8])> {
        match end {
            End::Left => self.coll.elements().first(),
            End::Right => self.coll.elements().last(),
        }
    }
}

/// A list of `elements` as a value for [`crate::Db::put_value`].
pub(crate) fn value(settings: &Settings, elements: &[Val]) -> Value {
    let packed_bytes: usize = elements.iter().map(|element| packed_len(element)).sum();
    let large = exceeds(settings, LISTPACK_FRAME + packed_bytes, elements.len());
    let mut named: Vec<(Sub, Val)> = Vec::with_capacity(elements.len());
    for element in elements {
        let sub = named.last().map_or_else(position::only, |(last, _)| position::after(last));
        named.push((sub, element.clone()));
    }
    Value::Coll {
        kind: Kind::List,
        encoding: if large { QUICKLIST } else { LISTPACK },
        aux: trim(&(packed_bytes as u64).to_le_bytes()).to_vec(),
        elements: named.into_iter().collect(),
    }
}

/// True if a listpack of `bytes` with `entries` is larger than `list-max-listpack-size` allows.
fn exceeds(settings: &Settings, bytes: usize, entries: usize) -> bool {
    match settings.list_max_listpack_size {
        0 => bytes > SAFETY_BYTES_MAX || entries > 1,
        limit if limit > 0 => bytes > SAFETY_BYTES_MAX || entries as u64 > limit.unsigned_abs(),
        level => bytes > 4096 << (level.unsigned_abs() - 1).min(4),
    }
}
