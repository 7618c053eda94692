//! Collections whose elements the table has only under another collection's prefix.
//!
//! Until a flush has stored such a copy, [`Copied`] shows it to readers. The flush first writes the elements
//! in pages, which leave the checkpoint as it is. That needs no atomicity: no record names them yet, and
//! after a crash the log asks for the copy again.

use super::{
    Checkpoint, ELEMENT_PREFIX_BYTES, Flush, KeyRange, NoTable, Run, Table, TableError, TableOp,
    Visit, VisitHead,
};
use crate::keyspace::flush::element_key;
use crate::keyspace::version_index;
use crate::types::zset;
use crate::value::entry::Kind;
use crate::value::range::{End, Ranges};
use crate::value::sorted::prefix_end;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The size of a page, in which a skipped element counts with its name.
pub const COPIED_PAGE_BYTES: usize = if cfg!(test) { 200 } else { 1 << 20 };

/// The place and the generation of a collection.
pub(crate) type Stored = (u64, u64);

/// The origin of each copy.
pub(crate) type Origins = Arc<BTreeMap<Stored, Origin>>;

/// Where the elements of a copy are.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub(crate) of: Stored,
    pub(crate) kind: Kind,
    /// The names that the copy lacks. A sorted set's member goes with its order element.
    pub(crate) dropped: Ranges,
}

impl Origin {
    pub(crate) fn drops(&self, sub: &[u8], val: &[u8]) -> bool {
        if self.kind == Kind::Zset && zset::is_member(sub) && zset::is_element(sub, val) {
            return self.dropped.covers(&zset::order_element(sub, val).0);
        }
        self.dropped.covers(sub)
    }
}

/// A table with copies.
pub(crate) struct Copied {
    base: Box<dyn Table>,
    /// The table of the origins, if a flush may change them in `base`.
    source: Option<Box<dyn Table>>,
    origins: Origins,
}

/// A part of a scan, in the keys of the table that has it.
struct Stretch<'a> {
    from: Vec<u8>,
    to: Option<Vec<u8>>,
    /// The prefix of the copy to which it belongs, and its origin.
    copy: Option<(Vec<u8>, &'a Origin)>,
}

impl Copied {
    pub(crate) fn new(
        base: Box<dyn Table>,
        source: Option<Box<dyn Table>>,
        origins: Origins,
    ) -> Self {
        Self { base, source, origins }
    }

    /// Returns `base` without the pages that are newer than its checkpoint.
    pub(crate) fn hiding(base: Box<dyn Table>, mut origins: Origins) -> Self {
        let applied = base.mark().applied;
        Arc::make_mut(&mut origins).retain(|copy, _| version_index(copy.1) > applied);
        Self::new(base, Some(Box::new(NoTable)), origins)
    }

    fn source(&self) -> &dyn Table {
        &**self.source.as_ref().unwrap_or(&self.base)
    }

    /// Returns the origin of an element of a copy, and its key there.
    fn redirect(&self, key: &[u8]) -> Option<(&Origin, Vec<u8>)> {
        let (prefix, sub) = key.split_at_checked(ELEMENT_PREFIX_BYTES)?;
        let number = |at: usize| Some(u64::from_be_bytes(*prefix[at..].first_chunk()?));
        let copy = (number(0)?, number(9)?);
        let origin = self.origins.get(&copy).filter(|_| prefix == prefix_of(copy))?;
        Some((origin, element_key(origin.of.0, origin.of.1, sub)))
    }

    /// Divides a scan, in ascending order. Dropped ranges are left out.
    fn stretches(&self, from: &[u8], to: Option<&[u8]>) -> Vec<Stretch<'_>> {
        let (mut all, mut at) = (Vec::new(), from.to_vec());
        for (copy, origin) in self.origins.iter() {
            let (prefix, end) = (prefix_of(*copy), end_of(*copy));
            if to.is_some_and(|to| to <= &prefix[..]) {
                break;
            } else if end <= at {
                continue;
            } else if at < prefix {
                all.push(Stretch { from: at.clone(), to: Some(prefix.clone()), copy: None });
            }
            let first = at.strip_prefix(&prefix[..]).unwrap_or_default();
            let last =
                to.and_then(|to| to.strip_prefix(&prefix[..])).map_or(End::Open, End::before);
            let key = |sub: &[u8]| element_key(origin.of.0, origin.of.1, sub);
            all.extend(origin.dropped.gaps(first, &last).into_iter().map(|kept| Stretch {
                from: key(&kept.from),
                to: Some(if let End::Before(sub) = &kept.to {
                    key(sub)
                } else {
                    end_of(origin.of)
                }),
                copy: Some((prefix.clone(), origin)),
            }));
            at = end;
        }
        if to.is_none_or(|to| &at[..] < to) {
            all.push(Stretch { from: at, to: to.map(<[u8]>::to_vec), copy: None });
        }
        all
    }

    /// Runs `scan` on each stretch. It passes on a value as its head and length.
    fn scan_with<'a>(
        &self,
        stretches: impl Iterator<Item = Stretch<'a>>,
        visit: &mut VisitHead<'_>,
        scan: impl Fn(&dyn Table, &[u8], Option<&[u8]>, &mut VisitHead<'_>) -> Result<(), TableError>,
    ) -> Result<(), TableError> {
        let mut goes_on = true;
        for Stretch { from, to, copy } in stretches {
            let table = if copy.is_some() { self.source() } else { &*self.base };
            scan(table, &from, to.as_deref(), &mut |key, value| {
                goes_on = match &copy {
                    None => visit(key, value),
                    Some((prefix, origin)) => {
                        let sub = &key[ELEMENT_PREFIX_BYTES..];
                        visit(&[prefix, sub].concat(), value.filter(|it| !origin.drops(sub, it.0)))
                    }
                };
                goes_on
            })?;
            if !goes_on {
                break;
            }
        }
        Ok(())
    }
}

impl Table for Copied {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        let Some((origin, key)) = self.redirect(key) else { return self.base.get(key) };
        Ok(self.source().get(&key)?.filter(|it| !origin.drops(&key[ELEMENT_PREFIX_BYTES..], it)))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        let visit =
            &mut |key: &[u8], value: Option<(&[u8], usize)>| visit(key, value.map(|it| it.0));
        self.scan_with(self.stretches(from, to).into_iter(), visit, |table, from, to, visit| {
            table.scan(from, to, &mut |key, value| visit(key, value.map(|it| (it, it.len()))))
        })
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        let visit =
            &mut |key: &[u8], value: Option<(&[u8], usize)>| visit(key, value.map(|it| it.0));
        self.scan_with(
            self.stretches(from, to).into_iter().rev(),
            visit,
            |table, from, to, visit| {
                table.scan_back(from, to, &mut |key, value| {
                    visit(key, value.map(|it| (it, it.len())))
                })
            },
        )
    }

    fn get_head(&self, key: &[u8]) -> Result<Option<(Vec<u8>, usize)>, TableError> {
        match self.redirect(key) {
            None => self.base.get_head(key),
            Some(_) => Ok(self.get(key)?.map(|value| (value.len(), value)).map(|it| (it.1, it.0))),
        }
    }

    fn get_part(&self, key: &[u8], bytes: std::ops::Range<usize>) -> Result<Vec<u8>, TableError> {
        match self.redirect(key) {
            None => self.base.get_part(key, bytes),
            Some((_, key)) => self.source().get_part(&key, bytes),
        }
    }

    fn scan_heads(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut VisitHead<'_>,
    ) -> Result<(), TableError> {
        self.scan_with(self.stretches(from, to).into_iter(), visit, |table, from, to, visit| {
            table.scan_heads(from, to, visit)
        })
    }

    fn surviving_pairs(&self, range: &KeyRange, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.base.surviving_pairs(range, visit);
    }

    fn may_contain(&self, key: &[u8]) -> bool {
        match self.redirect(key) {
            None => self.base.may_contain(key),
            Some((_, key)) => self.source().may_contain(&key),
        }
    }

    fn bytes(&self) -> u64 {
        self.base.bytes()
    }

    fn bytes_below(&self, key: &[u8], end: &[u8]) -> u64 {
        self.base.bytes_below(key, end)
    }

    fn mark(&self) -> Checkpoint {
        self.base.mark()
    }

    fn snapshot(&self) -> Box<dyn Table> {
        let source = self.source.as_ref().map(|it| it.snapshot());
        Box::new(Self::new(self.base.snapshot(), source, Arc::clone(&self.origins)))
    }
}

/// The pages that must be written before a flush; see [`Flush::take_page`].
pub struct Copies {
    /// The table before the flush.
    before: Box<dyn Table>,
    origins: Origins,
    /// Where the first of them goes on, once it has begun.
    from: Option<Vec<u8>>,
}

impl Copies {
    pub(crate) fn new(before: Box<dyn Table>, origins: Origins) -> Self {
        Self { before, origins, from: None }
    }

    fn take_page(&mut self) -> Result<Option<Vec<TableOp>>, TableError> {
        let Some(copy) = self.origins.keys().next().copied() else { return Ok(None) };
        let (prefix, end) = (prefix_of(copy), end_of(copy));
        let (mut ops, mut run, mut bytes, mut next) =
            (Vec::new(), Run::new(prefix.clone()), 0, None);
        if self.from.is_none() {
            // A crash may have left pages, and the origin may have changed since.
            self.before.scan_heads(&prefix, Some(&end), &mut |_, _| {
                ops.push(TableOp::DeleteRange(KeyRange { from: prefix.clone(), to: end.clone() }));
                false
            })?;
        }
        let table = Copied::new(self.before.snapshot(), None, Arc::clone(&self.origins));
        table.scan(self.from.as_ref().unwrap_or(&prefix), Some(&end), &mut |key, value| {
            if bytes >= COPIED_PAGE_BYTES {
                next = Some(key.to_vec());
                return false;
            }
            bytes += key.len() + value.map_or(0, <[u8]>::len);
            value.into_iter().for_each(|value| run.put(&key[ELEMENT_PREFIX_BYTES..], value));
            true
        })?;
        ops.extend((!run.is_empty()).then(|| TableOp::Run(run.into())));
        if next.is_none() {
            Arc::make_mut(&mut self.origins).pop_first();
        }
        self.from = next;
        Ok(Some(ops))
    }
}

impl Clone for Copies {
    fn clone(&self) -> Self {
        Self { from: self.from.clone(), ..Self::new(self.before.snapshot(), self.origins.clone()) }
    }
}

impl PartialEq for Copies {
    fn eq(&self, other: &Self) -> bool {
        self.from == other.from && self.origins.keys().eq(other.origins.keys())
    }
}

impl Eq for Copies {}

impl std::fmt::Debug for Copies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.origins.fmt(f)
    }
}

impl Flush {
    /// Whether [`Flush::take_page`] must precede its write.
    pub fn has_pages(&self) -> bool {
        matches!(self.ops.last(), Some(TableOp::Copy(_)))
    }

    /// Returns the next flush to write before this one. After an error it can be called again.
    pub fn take_page(&mut self) -> Result<Option<Self>, TableError> {
        let Some(TableOp::Copy(copies)) = self.ops.last_mut() else { return Ok(None) };
        let (shard, mark) = (self.shard, copies.before.mark());
        let ops = copies.take_page()?;
        self.ops.pop_if(|_| ops.is_none());
        Ok(ops.map(|ops| Self { shard, mark, clear: false, durable: false, ops }))
    }
}

fn prefix_of((place, generation): Stored) -> Vec<u8> {
    element_key(place, generation, b"")
}

fn end_of(collection: Stored) -> Vec<u8> {
    prefix_end(&prefix_of(collection)).expect("a place is below 2^63")
}
