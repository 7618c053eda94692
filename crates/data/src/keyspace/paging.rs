//! Works on collections that are too large to load, a page at a time.
//!
//! A rename, a copy or a trim *derives* a new collection from an old one, and logs only that. The new one
//! starts with the elements that the table lacks. The others stay where they are until the next flush
//! copies them (`table/copies.rs`). That flush cannot fail, so every replica reads the old collection first.

use super::effects::ApplyError;
use super::flush::{FlushBuilder, element_key};
use super::loading::STEP_PAIRS;
use super::lookup::Lookup;
use super::undo::Note;
use super::{Keyspace, MUCH_DELETED_BYTES, OPERATION_BITS, new_coll};
use crate::settings::Settings;
use crate::table::copies::Origin;
use crate::table::{ELEMENT_PREFIX_BYTES, TableError};
use crate::types::stream::View;
use crate::value::entry::{Coll, EXPIRES, Entry, Kind, STORED, USED};
use crate::value::gap::{Depth, Gap};
use crate::value::partial::Rest;
use crate::value::range::{End, Range, Ranges};
use crate::value::sorted::{Sorted, Sub};
use quorate_base::codec::{Reader, put_bytes, put_varint};

/// What a derived collection lacks of its origin.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dropped {
    ranges: Ranges,
    elements: usize,
}

impl Dropped {
    /// `elements` counts a sorted set's members twice, although the ranges have only their order elements.
    pub(crate) fn new(ranges: impl IntoIterator<Item = Range>, elements: usize) -> Self {
        let mut all = Ranges::default();
        ranges.into_iter().for_each(|range| all.add(range.from, range.to));
        Self { ranges: all, elements }
    }

    pub(crate) fn ranges(&self) -> &Ranges {
        &self.ranges
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.elements as u64);
        put_varint(out, self.ranges.iter().count() as u64);
        for Range { from, to, .. } in self.ranges.iter() {
            put_bytes(out, &from);
            put_bytes(out, if let End::Before(to) = &to { to } else { b"" });
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (elements, count) = (usize::try_from(reader.varint()?).ok()?, reader.varint()?);
        let range = |_| {
            let (from, to) = (reader.bytes()?, reader.bytes()?);
            Some(Range::between(
                from.into(),
                if to.is_empty() { End::Open } else { End::before(to) },
            ))
        };
        Some(Self::new((0..count).map(range).collect::<Option<Vec<_>>>()?, elements))
    }
}

/// Decides which changes of one shard's collections are derived.
#[derive(Clone, Copy)]
pub(crate) struct Paging<'a>(Option<&'a Settings>);

impl Paging<'_> {
    /// Whether that holds for a change of this many elements.
    #[inline]
    pub(crate) fn covers(self, coll: &Coll, elements: usize) -> bool {
        self.0.is_some_and(|Settings { paged_bytes, .. }| {
            coll.bytes_of(elements) >= paged_bytes.start
                && coll.bytes_of(coll.least_len()) < paged_bytes.end
        })
    }

    pub(crate) fn covers_all(self, coll: &Coll) -> bool {
        self.covers(coll, coll.least_len())
    }
}

impl Coll {
    /// Estimates the memory of `elements` elements from the mean of the loaded ones.
    #[inline]
    pub(crate) fn bytes_of(&self, elements: usize) -> usize {
        (self.elements.bytes() / self.elements.len().max(1)).saturating_mul(elements)
    }

    fn least_len(&self) -> usize {
        let entries = if self.kind == Kind::Stream { View::new(self).header().len } else { 0 };
        self.len().max(entries as usize)
    }

    /// Requires that the elements which are not in memory have been found readable.
    pub(crate) fn checked(&self) -> Result<(), Gap> {
        let left = self.rest.as_ref().map(|rest| rest.checked.gaps(b"", &End::Open));
        left.into_iter().flatten().next().map_or(Ok(()), |range| Err(Gap::Check(range)))
    }
}

impl Keyspace {
    /// Eventual and byzantine replicas need each element in the log, and a scratch keyspace has no flush.
    #[inline]
    pub(crate) fn paging<'a>(&self, settings: &'a Settings) -> Paging<'a> {
        // The last versions of an entry are not unique, and so cannot tell generations apart.
        let has_versions = self.recorder.operation() < (1 << OPERATION_BITS) - 4;
        let is_able = self.writes_blocks() && !self.is_scratch && !self.has_lost_ranges();
        Paging((is_able && has_versions).then_some(settings))
    }

    /// Gives `to` the elements of the collection `from`, but for `dropped`. It must be absent, and gets no
    /// TTL, or else be `from` itself.
    pub(crate) fn derive(&mut self, from: &[u8], to: &[u8], dropped: &Dropped) {
        self.recorder.derive(from, to, dropped);
        self.place_derived(from, to, dropped);
        if from != to {
            self.note_new(to);
        }
    }

    pub(super) fn replay_derive(
        &mut self,
        reader: &mut Reader<'_>,
    ) -> Option<Result<(), ApplyError>> {
        let (from, to, dropped) = (reader.bytes()?, reader.bytes()?, Dropped::decode(reader)?);
        let (source, target) = (self.place(from), self.place(to));
        let loaded = self.load_gaps(source, from, |it| it.gap_to_derive(source, from));
        if let Err(error) = loaded.and_then(|()| self.load_for_replay(target, to, true)) {
            return Some(Err(error.into()));
        }
        let is_taken = from != to && self.index.get(target, to).is_some_and(|it| !it.is_tomb());
        if is_taken || self.index.get(source, from).and_then(Entry::coll).is_none() {
            return Some(Err(ApplyError::Unfit("copies a missing key, or onto an existing one")));
        }
        self.place_derived(from, to, &dropped);
        Some(Ok(()))
    }

    pub(super) fn gap_to_derive(&self, place: u64, key: &[u8]) -> Option<Gap> {
        self.gap(place, key, Depth::Head)
            .or_else(|| self.index.get(place, key)?.coll()?.checked().err())
    }

    fn place_derived(&mut self, from: &[u8], to: &[u8], dropped: &Dropped) {
        let (source, target) = (self.place(from), self.place(to));
        self.capture_whole(source, from);
        self.capture_whole(target, to);
        let old = self.index.get(source, from).and_then(Entry::coll).expect("the caller found it");
        // A replica that catches up derives many times in one turn, and must free as fast as it copies.
        self.garbage.free(&mut old.elements.len());
        let origin = Origin {
            of: (source, old.generation),
            kind: old.kind,
            dropped: dropped.ranges.clone(),
        };
        let (origin, dead) = (self.table.resolve(origin), old.generation);
        let mut new = self.unstored_part(old, &origin, dropped);
        new.key = to.into();
        if from == to {
            (new.flags, new.expiry) = (old.flags & EXPIRES, old.expiry);
            let replaced = self.place_delete(source, from, false, dead);
            self.garbage.add_entry(replaced);
        }
        if new.rest.is_some() {
            self.end_residence();
        }
        self.note(|| Note::Absent(to.into()));
        self.remove_tomb(target, to);
        let version = self.bump(to);
        (new.version, new.generation) = (version, version);
        // Before a crash, pages of it may have reached the table.
        new.flags |= USED | STORED | self.cycle.dirty();
        new.accessed = self.uses.changed(self.recorder.now(), 0);
        self.table.add_copy((target, version), origin);
        self.keys += 1;
        self.dirty.push(target);
        self.dirty_bytes += new.bytes();
        // This brings the flush on.
        self.deleted_bytes += MUCH_DELETED_BYTES;
        self.put_entry(target, Entry::Coll(new));
    }

    /// Returns a copy of `old` that has in memory what the next flush or the running one writes of it.
    fn unstored_part(&self, old: &Coll, origin: &Origin, dropped: &Dropped) -> Box<Coll> {
        let mut new = new_coll(&old.key, old.kind);
        new.encoding = old.encoding;
        new.place_aux(old.aux());
        let (mut rest, mut kept) = (Rest::default(), old.elements.marked(self.cycle.dirty()));
        self.each_flushing_name(&element_key(origin.of.0, origin.of.1, b""), &mut |sub| match old
            .get(sub)
        {
            Some(val) => _ = kept.insert_new(sub, val, 0),
            None => rest.known.add_name(sub),
        });
        let is_whole = old.rest.is_none() && kept.len() == old.elements.len();
        // Earlier trims do not apply to what was written after them.
        let trim = Origin { dropped: dropped.ranges.clone(), ..*origin };
        let doomed = kept.iter().filter(|(sub, val)| trim.drops(sub, val));
        for sub in Vec::from_iter(doomed.map(|(sub, _)| Sub::from_slice(sub))) {
            kept.remove(&sub);
            // The table may have it with a score that is not dropped.
            if !trim.dropped.covers(&sub) {
                rest.known.add_name(&sub);
                new.note_removed(&sub);
            }
        }
        new.elements = kept;
        for sub in old.removed() {
            rest.known.add_name(sub);
            new.note_removed(sub);
        }
        if !is_whole {
            let len = old.known_len().map(|len| len.saturating_sub(dropped.elements));
            let weight = old.elements_weight() / old.len().max(1) * len.unwrap_or(old.len());
            rest.unloaded_weight = weight.saturating_sub(new.elements_weight());
            (rest.len, rest.is_big) = (len.filter(|_| old.kind != Kind::Stream), true);
            rest.known.add(Sub::from_slice(old.kind.ranked_prefix().0), End::before(old.floor()));
            origin.dropped.iter().for_each(|range| rest.known.add(range.from, range.to));
            rest.checked.add(Sub::new(), End::Open);
            new.rest = Some(Box::new(rest));
        }
        new
    }

    fn each_flushing_name(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8])) {
        let building = self.flush_builder.iter().flat_map(FlushBuilder::runs);
        for run in building.chain(&self.flushing_runs).filter(|it| it.first().starts_with(prefix)) {
            run.each(|key, _| visit(&key[ELEMENT_PREFIX_BYTES..]));
        }
        self.flush_builder.iter().flat_map(|it| it.removals(prefix)).for_each(|sub| visit(sub));
    }

    /// Returns the next elements of `left`, and moves it past them. They do not stay in memory.
    pub(crate) fn read_page(&self, coll: &Coll, left: &mut Range) -> Result<Sorted, TableError> {
        let (start, end) = coll.positions(left);
        let next = coll.elements.nth(start + STEP_PAIRS).filter(|_| start + STEP_PAIRS < end);
        let mut part =
            Range::between(left.from.clone(), next.map_or(left.to.clone(), |it| End::before(it.0)));
        let mut page = Sorted::default();
        if coll.rest.is_some() {
            let mut found = self.read_elements(coll, Gap::Range(part.clone(), 0))?;
            part.to = found.ranges.pop().expect("a scan covers one range").1;
            let stored = found.pairs.iter().filter(|(sub, _)| !coll.knows(sub));
            stored.for_each(|(sub, val)| drop(page.put(sub, val, 0)));
        }
        let (start, end) = coll.positions(&part);
        coll.elements.iter_ranks(start, end).for_each(|(sub, val)| drop(page.put(sub, val, 0)));
        left.pass(&part.from, &part.to);
        Ok(page)
    }

    /// Likewise for the elements with these names.
    pub(crate) fn read_named(&self, coll: &Coll, names: Vec<Sub>) -> Result<Sorted, TableError> {
        let (known, unknown): (Vec<Sub>, _) = names.into_iter().partition(|sub| coll.knows(sub));
        let mut page = self.read_elements(coll, Gap::Names(unknown))?.pairs;
        known.iter().for_each(|sub| drop(coll.get(sub).map(|val| page.put(sub, val, 0))));
        Ok(page)
    }

    fn read_elements(&self, coll: &Coll, gap: Gap) -> Result<super::lookup::Elements, TableError> {
        let (lookup, place) = (Lookup::new(gap, Some(coll), false), self.place(&coll.key));
        self.table.read(|table| lookup.elements(table, place, &mut { STEP_PAIRS }))
    }
}
