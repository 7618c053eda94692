//! Iterates over all keys of a table, for RDB files.
//!
//! The table is scanned once, with one value in memory at a time. A big collection is only counted, and
//! its visitor reads it again in pages.

use super::flush::{OWNERSHIP_KEY, decode_stored, header_bytes, record_key};
use super::loading::STEP_PAIRS;
use super::lookup::{Elements, Lookup};
use super::slot_ownership::SlotOwnership;
use crate::keyspace::flush::{ELEMENT, RECORD, decode_record, split_key};
use crate::table::each_part;
use crate::table::{Table, TableError};
use crate::types::stream;
use crate::value::entry::Kind;
use crate::value::entry::{Coll, Entry};
use crate::value::gap::Gap;
use crate::value::range::Range;
use crate::value::sorted::Sub;
use quorate_base::Millis;

/// The size up to which a collection is loaded.
const LOADED_BYTES: usize = if cfg!(test) { 100 } else { 1 << 20 };

/// Receives a key, and where its elements are. Returning false ends the scan.
pub type VisitKey<'a> = dyn FnMut(&Entry, &StoredElements<'_>) -> bool + 'a;

/// The elements of a visited key.
pub struct StoredElements<'a> {
    table: &'a dyn Table,
    place: u64,
}

impl StoredElements<'_> {
    /// Visits the pages of `range`, each as a collection of its own, until `visit` returns false.
    pub(crate) fn each_page(
        &self,
        coll: &Coll,
        mut range: Range,
        visit: &mut dyn FnMut(&mut Coll) -> Result<bool, TableError>,
    ) -> Result<(), TableError> {
        let mut page = super::new_coll(&coll.key, coll.kind);
        page.generation = coll.generation;
        page.place_aux(coll.aux());
        while !range.is_empty() {
            let found = self.read(coll, Gap::Range(range.clone(), 0))?;
            found.ranges.iter().for_each(|(from, to)| range.pass(from, to));
            page.elements = found.pairs;
            if !visit(&mut page)? {
                break;
            }
        }
        Ok(())
    }

    /// Visits the value of a long string in parts.
    pub(crate) fn each_part(
        &self,
        entry: &Entry,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<(), TableError> {
        let from = header_bytes(entry.expiry().is_some());
        each_part(
            self.table,
            &record_key(self.place, entry.key()),
            from..from + entry.string_len().unwrap_or(0),
            visit,
        )
    }

    pub(crate) fn add_named(&self, page: &mut Coll, names: Vec<Sub>) -> Result<(), TableError> {
        self.read(page, Gap::Names(names))?
            .pairs
            .iter()
            .for_each(|(sub, val)| drop(page.elements.put(sub, val, 0)));
        Ok(())
    }

    fn read(&self, coll: &Coll, gap: Gap) -> Result<Elements, TableError> {
        Lookup::new(gap, Some(coll), false).elements(self.table, self.place, &mut { STEP_PAIRS })
    }
}

/// Hands each key that the shard serves at `now` to `visit`, until that returns false.
pub fn each_key(
    table: &dyn Table,
    now: Millis,
    visit: &mut VisitKey<'_>,
) -> Result<(), TableError> {
    // The collections of one place, whose elements follow all of its records.
    let (mut at, mut open): (u64, Vec<Entry>) = (0, Vec::new());
    let (mut damaged, mut goes_on) = (None, true);
    let snapshot = table.snapshot();
    let ownership = table.get(OWNERSHIP_KEY)?.map(|it| SlotOwnership::decode(&it));
    let ownership = ownership.unwrap_or(Some(SlotOwnership::default()));
    let ownership =
        ownership.ok_or_else(|| TableError::malformed("the migration state cannot be read"))?;
    let stored = |place| StoredElements { table: &*snapshot, place };
    table.scan_heads(&[], None, &mut |key, value| {
        let Some((place, tag, name)) = split_key(key) else { return false };
        if place != at {
            goes_on = finish(&mut open, &stored(at), visit);
            at = place;
        }
        let Some((value, len)) = value.filter(|_| goes_on) else { return goes_on };
        match tag {
            // Only the record of a string is long enough to be cut.
            RECORD => match if value.len() < len {
                decode_stored(name, value, len)
            } else {
                decode_record(name, value)
            } {
                Some(entry) if !entry.is_live(now) || ownership.hides(place, name) => {}
                Some(entry) if entry.coll().is_some() => open.push(entry),
                Some(entry) => goes_on = visit(&entry, &stored(at)),
                None => damaged = Some(name.to_vec()),
            },
            ELEMENT => {
                let (generation, sub) = name.split_at_checked(8).unwrap_or_default();
                // Other generations belong to deleted collections.
                let is_owner = |coll: &Coll| coll.generation.to_be_bytes() == *generation;
                for entry in &mut open {
                    if let Entry::Coll(coll) = entry
                        && is_owner(coll)
                    {
                        add(coll, sub, Some(value).filter(|it| it.len() == len));
                    }
                }
            }
            _ => damaged = Some(name.to_vec()),
        }
        goes_on && damaged.is_none()
    })?;
    match damaged {
        Some(name) => {
            let name = String::from_utf8_lossy(&name).into_owned();
            Err(TableError::malformed(format!("the record of key {name:?} cannot be read")))
        }
        None => {
            if goes_on {
                finish(&mut open, &stored(at), visit);
            }
            Ok(())
        }
    }
}

/// Counts an element, and keeps it if the collection is small or it is a stream's group or consumer.
fn add(coll: &mut Coll, sub: &[u8], value: Option<&[u8]>) {
    coll.rest.iter_mut().for_each(|rest| *rest.len.get_or_insert(0) += 1);
    let Some(value) = value else { return };
    if coll.elements.bytes() < LOADED_BYTES || coll.kind == Kind::Stream && stream::is_reader(sub) {
        coll.elements.insert_new(sub, value, 0);
    }
}

/// Visits the collections that the scan has passed.
fn finish(open: &mut Vec<Entry>, stored: &StoredElements<'_>, visit: &mut VisitKey<'_>) -> bool {
    open.drain(..).all(|mut entry| {
        if let Entry::Coll(coll) = &mut entry
            && coll.len() == coll.elements.len()
        {
            coll.rest = None;
        }
        visit(&entry, stored)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, MemoryTable};

    #[test]
    fn all_that_lives_is_visited_with_its_elements() {
        let mut h = Harness::new(1);
        for line in [
            "SET a 1",
            "SET gone soon PX 5",
            "RPUSH l x y",
            "HSET h f v g w",
            "DEL h",
            "HSET h new field",
            "SADD s 1 2 3",
            "SREM s 2",
        ] {
            h.run(line);
        }
        let (now, table) = (h.now + 10, MemoryTable::default());
        table.apply(&h.db.shard(0).flush_now(h.index - 1, 1));
        let mut seen = Vec::new();
        let mut note = |entry: &Entry, _: &StoredElements<'_>| {
            let elements = entry.coll().map_or(1, Coll::len);
            seen.push(format!("{} {elements}", entry.key().escape_ascii()));
            seen.len() < 9
        };
        each_key(&table, now, &mut note).unwrap();
        seen.sort();
        assert_eq!(seen, ["a 1", "h 1", "l 2", "s 2"]);
        let mut count = 0;
        let mut stop = |_: &Entry, _: &StoredElements<'_>| {
            count += 1;
            false
        };
        each_key(&table, now, &mut stop).unwrap();
        assert_eq!(count, 1);
    }
}
