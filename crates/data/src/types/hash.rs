//! The layout of a hash, whose fields may expire.
//!
//! Without TTLs, each field is an element of the same name and `aux` is empty. With them:
//!
//! ```text
//! field                          → value
//! MARK │ 0 │ rest                → value    a field that itself begins with MARK
//! MARK │ 1 │ field               → expiry u64 BE
//! MARK │ 2 │ expiry BE │ field   → (empty)  the expiry index
//! aux: earliest expiry u64 │ number of TTLs u64
//! ```
//!
//! Fields keep their order and come first, so the first TTL does not rewrite a big hash. Reads skip
//! expired fields; a write to one removes it, and `keyspace/field_expiry.rs` removes the others.

use crate::keyspace::coll_mut::CollMut;
use crate::settings::Settings;
use crate::value::Value;
use crate::value::entry::{Coll, Kind};
use crate::value::gap::Gap;
use crate::value::range::{End, Range};
use crate::value::sorted::{Sorted, Sub, Val};
use quorate_base::Millis;
use quorate_base::codec::Reader;
use std::borrow::Cow;
use std::ops::Bound::{Excluded, Included};

/// The encodings that Redis would report. None changes back.
pub(crate) const LISTPACK: u8 = 0;
pub(crate) const HASHTABLE: u8 = 1;
pub(crate) const LISTPACK_WITH_TTLS: u8 = 2;

const MARK: [u8; 8] = [0xff; 8];
const ESCAPED: [u8; 9] = section(0);
const TTLS: [u8; 9] = section(1);
const INDEX: [u8; 9] = section(2);

const fn section(tag: u8) -> [u8; 9] {
    let mut prefix = [0xff; 9];
    prefix[MARK.len()] = tag;
    prefix
}

/// A field, its value and its expiry.
pub(crate) type Field = (Sub, Val, Option<Millis>);

/// Builds a value from fields in order.
pub(crate) fn value(settings: &Settings, fields: Vec<Field>) -> Value {
    let is_compact = fields.len() <= settings.hash_max_listpack_entries
        && fields.iter().all(|(f, v, _)| f.len().max(v.len()) <= settings.hash_max_listpack_value);
    let ttls =
        Vec::from_iter(fields.iter().filter_map(|(field, _, at)| Some(((*at)?, field.clone()))));
    let name = |field: Sub| if ttls.is_empty() { field } else { Sub::from_slice(&escape(&field)) };
    let mut elements: Sorted =
        fields.into_iter().map(|(field, val, _)| (name(field), val)).collect();
    for (at, field) in &ttls {
        elements.put(&ttl_name(field), &at.to_be_bytes(), 0);
        elements.put(&index_name(*at, field), b"", 0);
    }
    let compact = if ttls.is_empty() { LISTPACK } else { LISTPACK_WITH_TTLS };
    let aux = ttls.iter().min().map_or(Vec::new(), |(at, _)| encode_aux(*at, ttls.len()));
    Value::Coll {
        kind: Kind::Hash,
        encoding: if is_compact { compact } else { HASHTABLE },
        aux,
        elements,
    }
}

/// Whether a collection is a hash with TTLs.
pub(crate) fn has_ttls(kind: Kind, aux: &[u8]) -> bool {
    kind == Kind::Hash && !aux.is_empty()
}

/// Returns when the first field expires, if `coll` is a hash.
#[inline]
pub(crate) fn earliest(coll: &Coll) -> Option<Millis> {
    if coll.kind == Kind::Hash { Reader::new(coll.aux()).u64() } else { None }
}

/// Whether `sub` belongs to the expiry index of a hash.
pub(crate) fn is_index(coll: &Coll, sub: &[u8]) -> bool {
    has_ttls(coll.kind, coll.aux()) && sub.starts_with(&INDEX)
}

/// The fields of a hash that have not expired by some time.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a> {
    coll: &'a Coll,
    now: Millis,
}

impl<'a> Fields<'a> {
    pub(crate) fn new(coll: &'a Coll, now: Millis) -> Self {
        Self { coll, now }
    }

    #[inline]
    pub(crate) fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        self.coll.get(&self.name(field)).filter(|_| !self.is_expired(field))
    }

    #[inline]
    pub(crate) fn expiry(self, field: &[u8]) -> Option<Millis> {
        earliest(self.coll)?;
        Some(Millis::from_be_bytes(self.coll.get(&ttl_name(field))?.try_into().ok()?))
    }

    pub(crate) fn len(self) -> usize {
        self.coll.len().saturating_sub(2 * ttl_count(self.coll) + self.expired().len())
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = (Cow<'a, [u8]>, &'a [u8])> {
        let elements = self.coll.elements.iter();
        let stored = self.end().map_or(elements.len(), |end| self.coll.elements.rank(end));
        elements.take(stored).filter_map(move |(sub, val)| Some((self.field(sub)?, val)))
    }

    /// Returns the positions of the fields with these ranks, which must be below the length.
    pub(crate) fn locate(self, mut ranks: Vec<usize>) -> Result<Vec<usize>, Gap> {
        let before =
            |(_, field)| self.coll.count(Range::between(Sub::new(), End::before(&escape(field))));
        let mut expired = self.expired().map(before).collect::<Result<Vec<_>, _>>()?;
        expired.sort_unstable();
        // The number of live fields before each expired one.
        expired
            .iter_mut()
            .enumerate()
            .for_each(|(earlier, rank)| *rank = rank.saturating_sub(earlier));
        ranks.iter_mut().for_each(|rank| *rank += expired.partition_point(|live| live <= rank));
        self.coll.locate(&mut ranks).map(|()| ranks)
    }

    /// Returns the field and value at a position from [`Self::locate`].
    pub(crate) fn at(self, position: usize) -> Option<(Cow<'a, [u8]>, &'a [u8])> {
        let (sub, val) = self.coll.elements.nth(position)?;
        Some((self.field(sub)?, val))
    }

    /// Returns the name from which on elements are not fields.
    pub(crate) fn end(self) -> Option<&'static [u8]> {
        earliest(self.coll).map(|_| &TTLS[..])
    }

    /// Returns the field that an element stands for, unless it has expired.
    #[inline]
    pub(crate) fn field(self, sub: &[u8]) -> Option<Cow<'_, [u8]>> {
        let field = if self.end().is_some() { unescape(sub) } else { sub.into() };
        (!self.is_expired(&field)).then_some(field)
    }

    /// Returns the expired fields with their expiries, the earliest first.
    pub(crate) fn expired(self) -> impl ExactSizeIterator<Item = (Millis, &'a [u8])> {
        let index = match self.has_expired() {
            true => self.coll.elements.range(Included(&INDEX), Excluded(&self.first_unexpired())),
            false => self.coll.elements.iter_ranks(0, 0),
        };
        index.map(|(sub, _)| split_index(sub))
    }

    /// Returns the elements that hold a field.
    pub(crate) fn names(self, field: &[u8]) -> impl Iterator<Item = Sub> + use<> {
        let ttl = self.end().map(|_| ttl_name(field));
        [Sub::from_slice(&self.name(field))].into_iter().chain(ttl)
    }

    /// Returns the elements that [`Self::len`] uses.
    pub(crate) fn expired_range(self) -> Option<Range> {
        Some(Range { to: End::Before(self.first_unexpired()), ..self.index_range(usize::MAX)? })
    }

    /// Returns the elements that it takes to change the TTLs of `count` fields, besides their names.
    pub(crate) fn edited_ranges(self, count: usize) -> impl Iterator<Item = Range> + use<> {
        let marked = Range {
            to: self.end().map_or(End::Open, End::before),
            ..Range::first(&MARK, usize::MAX)
        };
        let may_switch_layout = ttl_count(self.coll) <= count;
        self.index_range(count + 1).into_iter().chain(may_switch_layout.then_some(marked))
    }

    /// The range skips the tombstones of earlier expiries.
    fn index_range(self, count: usize) -> Option<Range> {
        Some(Range::first(&index_name(earliest(self.coll)?, b""), count))
    }

    fn first_unexpired(self) -> Sub {
        index_name(self.now + 1, b"")
    }

    #[inline]
    fn name(self, field: &[u8]) -> Cow<'_, [u8]> {
        if self.end().is_some() { escape(field) } else { field.into() }
    }

    #[inline]
    fn has_expired(self) -> bool {
        earliest(self.coll).is_some_and(|at| at <= self.now)
    }

    #[inline]
    fn is_expired(self, field: &[u8]) -> bool {
        self.has_expired() && self.expiry(field).is_some_and(|at| at <= self.now)
    }
}

/// A hash opened for changes. Its expired fields are visible until they are removed.
pub(crate) struct Editor<'a> {
    pub(crate) coll: CollMut<'a>,
    ttls: usize,
    has_changed_ttls: bool,
}

impl<'a> Editor<'a> {
    #[inline]
    pub(crate) fn new(coll: CollMut<'a>) -> Self {
        Self { ttls: ttl_count(&coll), coll, has_changed_ttls: false }
    }

    #[inline]
    pub(crate) fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.coll.get(&self.fields().name(field))
    }

    #[inline]
    pub(crate) fn expiry(&self, field: &[u8]) -> Option<Millis> {
        self.fields().expiry(field)
    }

    /// Sets a field and keeps its TTL. Returns whether the field is new.
    #[inline]
    pub(crate) fn put(&mut self, field: &[u8], value: &[u8], settings: &Settings) -> bool {
        let name = self.fields().name(field);
        let is_new = self.coll.put(&name, value).is_none();
        if self.coll.encoding != HASHTABLE
            && (self.coll.len() > settings.hash_max_listpack_entries + 2 * self.ttls
                || field.len().max(value.len()) > settings.hash_max_listpack_value)
        {
            self.coll.set_encoding(HASHTABLE);
        }
        is_new
    }

    pub(crate) fn remove(&mut self, field: &[u8]) -> Option<Val> {
        self.persist(field);
        let name = self.fields().name(field);
        self.coll.remove_named(&name)
    }

    /// Removes a field that the index lists, and that need not be loaded.
    pub(crate) fn remove_indexed(&mut self, at: Millis, field: &[u8]) {
        self.remove_ttl(at, field);
        self.coll.remove(&escape(field));
    }

    /// Removes the TTL of a field. Returns whether it had one.
    #[inline]
    pub(crate) fn persist(&mut self, field: &[u8]) -> bool {
        self.expiry(field).map(|at| self.remove_ttl(at, field)).is_some()
    }

    /// Sets the expiry of an existing field.
    pub(crate) fn expire(&mut self, field: &[u8], at: Millis) {
        if self.coll.aux().is_empty() {
            self.rename_marked(escape);
            self.coll.set_aux(&encode_aux(at, 1));
        }
        if self.coll.encoding == LISTPACK {
            self.coll.set_encoding(LISTPACK_WITH_TTLS);
        }
        match self.expiry(field) {
            Some(old) => self.coll.remove_implied(&index_name(old, field), b""),
            None => self.ttls += 1,
        }
        self.coll.put(&ttl_name(field), &at.to_be_bytes());
        self.coll.put(&index_name(at, field), b"");
        self.has_changed_ttls = true;
    }

    fn remove_ttl(&mut self, at: Millis, field: &[u8]) {
        self.coll.remove(&ttl_name(field));
        self.coll.remove_implied(&index_name(at, field), b"");
        (self.ttls, self.has_changed_ttls) = (self.ttls.saturating_sub(1), true);
    }

    /// Switches between the layouts, while there are no TTLs.
    fn rename_marked(&mut self, rename: fn(&[u8]) -> Cow<'_, [u8]>) {
        let marked = self.coll.elements.prefixed(&MARK);
        let marked = Vec::from_iter(marked.map(|(sub, val)| (sub.to_vec(), val.to_vec())));
        marked.iter().for_each(|(sub, _)| drop(self.coll.remove(sub)));
        marked.iter().for_each(|(sub, val)| drop(self.coll.put(&rename(sub), val)));
    }

    #[inline]
    fn fields(&self) -> Fields<'_> {
        Fields::new(&self.coll, 0)
    }
}

impl Drop for Editor<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.has_changed_ttls {
            return;
        }
        match self.coll.elements.prefixed(&INDEX).next().map(|(sub, _)| split_index(sub).0) {
            Some(at) => self.coll.set_aux(&encode_aux(at, self.ttls)),
            None => {
                self.rename_marked(unescape);
                self.coll.set_aux(b"");
            }
        }
    }
}

fn encode_aux(earliest: Millis, ttls: usize) -> Vec<u8> {
    [earliest, ttls as u64].map(u64::to_le_bytes).concat()
}

#[inline]
fn ttl_count(coll: &Coll) -> usize {
    coll.aux()
        .last_chunk()
        .map_or(0, |count| u64::from_le_bytes(*count).min(u32::MAX.into()) as usize)
}

fn escape(field: &[u8]) -> Cow<'_, [u8]> {
    field.strip_prefix(&MARK).map_or(field.into(), |rest| [&ESCAPED, rest].concat().into())
}

fn unescape(sub: &[u8]) -> Cow<'_, [u8]> {
    sub.strip_prefix(&ESCAPED).map_or(sub.into(), |rest| [&MARK, rest].concat().into())
}

fn ttl_name(field: &[u8]) -> Sub {
    TTLS.iter().chain(field).copied().collect()
}

fn index_name(at: Millis, field: &[u8]) -> Sub {
    INDEX.iter().chain(&at.to_be_bytes()).chain(field).copied().collect()
}

fn split_index(sub: &[u8]) -> (Millis, &[u8]) {
    let parts = sub[INDEX.len()..].split_first_chunk();
    parts.map_or((0, b""), |(at, field)| (Millis::from_be_bytes(*at), field))
}
