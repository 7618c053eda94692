//! Iterates over all keys of a table, for backups.
//!
//! The table is scanned once, with one value in memory at a time.

use crate::keyspace::flush::{ELEMENT, RECORD, decode_record, split_key};
use crate::table::{Table, TableError};
use crate::value::entry::{Coll, Entry};
use quorate_base::Millis;

/// Hands each key that has not expired by `now` to `visit`, until that returns false.
pub fn each_key(
    table: &dyn Table,
    now: Millis,
    visit: &mut dyn FnMut(&Entry) -> bool,
) -> Result<(), TableError> {
    // The collections of one place, whose elements follow all of its records.
    let (mut at, mut open): (u64, Vec<Entry>) = (0, Vec::new());
    let (mut damaged, mut goes_on) = (None, true);
    table.scan(&[], None, &mut |key, value| {
        let Some((place, tag, name)) = split_key(key) else { return false };
        if place != at {
            goes_on = finish(&mut open, visit);
            at = place;
        }
        let Some(value) = value.filter(|_| goes_on) else { return goes_on };
        match tag {
            RECORD => match decode_record(name, value) {
                Some(entry) if !entry.is_live(now) => {}
                Some(entry) if entry.coll().is_some() => open.push(entry),
                Some(entry) => goes_on = visit(&entry),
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
                        coll.elements.insert_new(sub, value, 0);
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
                finish(&mut open, visit);
            }
            Ok(())
        }
    }
}

/// Visits the collections that are now complete.
fn finish(open: &mut Vec<Entry>, visit: &mut dyn FnMut(&Entry) -> bool) -> bool {
    open.drain(..).all(|mut entry| {
        if let Entry::Coll(coll) = &mut entry {
            coll.rest = None;
        }
        visit(&entry)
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
        let mut note = |entry: &Entry| {
            let elements = entry.coll().map_or(1, Coll::len);
            seen.push(format!("{} {elements}", entry.key().escape_ascii()));
            seen.len() < 9
        };
        each_key(&table, now, &mut note).unwrap();
        seen.sort();
        assert_eq!(seen, ["a 1", "h 1", "l 2", "s 2"]);
        let mut count = 0;
        let mut stop = |_: &Entry| {
            count += 1;
            false
        };
        each_key(&table, now, &mut stop).unwrap();
        assert_eq!(count, 1);
    }
}
