//! Removes the hash fields that have expired. The sweep loads the hashes that only the table has.

use super::coll_mut::CollMut;
use super::events::{Classes, Event};
use super::{EXPIRE_BYTES_MAX, Keyspace};
use crate::types::hash::{self, Editor, Fields};
use crate::value::entry::{Entry, Kind};
use crate::value::gap::Gap;
use quorate_base::Millis;
use std::collections::BTreeSet;

/// The places of the loaded hashes with TTLs, by their earliest expiry.
#[derive(Debug, Default)]
pub(crate) struct FieldExpiries(BTreeSet<(Millis, u64)>);

impl FieldExpiries {
    pub(super) fn into_places(self) -> impl Iterator<Item = u64> {
        self.0.into_iter().map(|it| it.1)
    }

    #[inline]
    pub(crate) fn update(&mut self, place: u64, old: Option<Millis>, new: Option<Millis>) {
        if old != new {
            old.map(|at| self.0.remove(&(at, place)));
            self.0.extend(new.map(|at| (at, place)));
        }
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<Millis> {
        self.0.first().map(|it| it.0)
    }
}

/// Returns when the first field of `entry` expires.
#[inline]
pub(crate) fn first_field_expiry(entry: &Entry) -> Option<Millis> {
    entry.coll().and_then(hash::earliest)
}

impl Keyspace {
    /// Whether a loaded hash has an expired field.
    #[inline]
    pub(crate) fn has_expired_fields(&self) -> bool {
        self.field_expiries.first().is_some_and(|at| at <= self.expired_until())
    }

    /// Removes up to `limit` expired fields, and returns their number. It may queue reads.
    pub fn expire_fields(&mut self, limit: usize, is_held: &dyn Fn(&[u8]) -> bool) -> usize {
        let (now, mut removed) = (self.expired_until(), 0);
        let due = self.field_expiries.0.iter().take_while(|(at, _)| *at <= now);
        for (at, place) in Vec::from_iter(due.take(limit).copied()) {
            if removed >= limit || self.batch().len() >= EXPIRE_BYTES_MAX {
                break;
            }
            let entry =
                self.index.at_place_mut(place).find(|it| first_field_expiry(it) == Some(at));
            let Some((key, is_live)) = entry.map(|it| (it.key().to_vec(), it.is_live(now))) else {
                self.field_expiries.update(place, Some(at), None);
                continue;
            };
            let is_migrating = self.ownership.hides(place, &key)
                || self.ownership.delays_expiry(place, &key, now - at);
            if is_live && !is_migrating && !self.transactions.locks(&key) && !is_held(&key) {
                removed += self.expire_fields_of(place, &key, limit - removed);
            }
        }
        removed
    }

    fn expire_fields_of(&mut self, place: u64, key: &[u8], limit: usize) -> usize {
        let coll = self.index.get(place, key).and_then(Entry::coll).expect("it has fields");
        let fields = Fields::new(coll, self.expired_until());
        let gap = match coll.known_len() {
            None => Some(Gap::Length),
            Some(_) => {
                fields.edited_ranges(limit).find_map(|it| Some(Gap::Range(coll.lacks(&it)?.0, 0)))
            }
        };
        if let Some(gap) = gap {
            self.request(place, key, gap);
            return 0;
        }
        let mut bytes = 0;
        let due = fields.expired().take(limit).take_while(|(_, field)| {
            bytes += field.len();
            bytes - field.len() < EXPIRE_BYTES_MAX
        });
        let due = Vec::from_iter(due.map(|(at, field)| (at, field.to_vec())));
        let mut hash = Editor::new(CollMut::open(self, place, key, Kind::Hash));
        due.iter().for_each(|(at, field)| hash.remove_indexed(*at, field));
        drop(hash);
        self.fetching.unpin(place, key);
        if self.noted.wants(Classes::HASH) {
            self.noted.push(Event::new(&b"hexpired"[..], key));
        }
        if self.noted.wants(Classes::GENERIC) && self.peek(place, key).is_none() {
            self.noted.push(Event::new(&b"del"[..], key));
        }
        due.len()
    }
}
