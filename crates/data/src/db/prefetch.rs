//! Prefetches the data of pipelined commands into the CPU cache.
//!
//! A lookup chases pointers and stalls on each cache miss. Interleaving the lookups of a pipeline,
//! one step at a time, overlaps the stalls.

use crate::db::Db;
use crate::place::database;
use crate::place::{Place, SpaceMap};
use crate::types::zset::member_sub;
use crate::value::WARM_MAX;
use crate::value::entry::{Entry, Kind};
use crate::value::sorted::{self, Sorted, Sub};
use smallvec::SmallVec;
use std::hint::black_box;

/// The lookups to prefetch.
#[derive(Default)]
pub struct LookUps<'a>(SmallVec<[LookUp<'a>; WARM_MAX]>);

struct LookUp<'a> {
    key: &'a [u8],
    place: Place,
    /// The argument after the key, and the last one.
    args: Option<[&'a [u8]; 2]>,
}

impl<'a> LookUps<'a> {
    /// Adds the lookup of a command, assuming that its first argument is a key.
    pub fn add(&mut self, map: &SpaceMap, database: u8, args: &[&'a [u8]]) {
        let args = match args {
            // A script's first key follows the script and the key count.
            [name, _, _, _, ..] if is_script(name) => &args[2..],
            _ => args,
        };
        let &[_, key, ref rest @ ..] = args else { return };
        let ends = rest.first().zip(rest.last()).map(|(first, last)| [*first, *last]);
        self.push(map, database, key, ends);
    }

    /// Adds the lookup of a key.
    pub fn add_key(&mut self, map: &SpaceMap, database: u8, key: &'a [u8]) {
        self.push(map, database, key, None);
    }

    fn push(&mut self, map: &SpaceMap, database: u8, key: &'a [u8], args: Option<[&'a [u8]; 2]>) {
        let place = match self.0.last() {
            Some(last) if last.key == key => last.place,
            _ if database == 0 => map.place(key),
            _ => map.place(&database::key(database, key)),
        };
        self.0.push(LookUp { key, place, args });
    }

    /// Returns the number of lookups.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no lookups.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Whether a command's name begins as those of EVAL, FCALL and their variants do.
fn is_script(name: &[u8]) -> bool {
    let begins = |with: &[u8]| name.get(..4).is_some_and(|name| name.eq_ignore_ascii_case(with));
    begins(b"eval") || begins(b"fcal")
}

impl LookUp<'_> {
    /// Guesses which element of `entry` the command accesses.
    fn element<'e>(&self, entry: &'e Entry) -> Option<(&'e Sorted, Sub)> {
        let (coll, [first, last]) = (entry.coll()?, self.args?);
        let name = match coll.kind() {
            Kind::Hash | Kind::Set => Sub::from_slice(first),
            Kind::Zset => member_sub(last),
            Kind::String | Kind::List | Kind::Stream => return None,
        };
        Some((coll.elements(), name))
    }
}

impl Db {
    /// Brings what these commands look up into the processor's cache.
    pub fn warm(&self, wanted: &LookUps<'_>) {
        let mut entries: SmallVec<[(&LookUp<'_>, &Entry); WARM_MAX]> = SmallVec::new();
        for look_up in &wanted.0 {
            let keyspace = self.get(look_up.place.shard);
            let entry = keyspace.and_then(|keyspace| keyspace.index.first_at(look_up.place.hash));
            entries.extend(entry.map(|entry| (look_up, entry)));
        }
        black_box(entries.iter().fold(0, |sum, (_, entry)| sum ^ entry.warm()));
        let elements = entries.iter().filter_map(|(look_up, entry)| look_up.element(entry));
        let elements: SmallVec<[(&Sorted, Sub); WARM_MAX]> = elements.collect();
        if !elements.is_empty() {
            sorted::warm(&elements);
        }
    }
}
