//! The true size of a cache that is not in memory, which decides what is evicted.
//!
//! One scan adds up the keys that only the table has. From then on a key is subtracted when it is loaded
//! and added when it is unloaded, and changes happen in memory, where they are counted anyway. A follower
//! replaces keys unread, so it loses the sum, and scans again if it becomes the leader.

use super::fetching::{Request, State};
use super::flush::{RECORD, REQUESTS_KEY, decode_stored, element_key, split_key};
use super::{Keyspace, PLACE_BYTES};
use crate::table::{ELEMENT_PREFIX_BYTES, Table, TableError};
use crate::value::entry::{Coll, Entry};
use crate::value::partial::element_weight;
use crate::value::sorted::prefix_end;
use std::collections::BTreeMap;

/// The size of a larger collection is remembered. A smaller one is measured when its record is read.
const REMEMBERED_BYTES: usize = if cfg!(test) { 300 } else { 64 << 10 };

#[derive(Debug, Default)]
pub(super) struct CacheSize {
    pub(super) state: State,
    /// The place at which the scan resumes; `None` at the end.
    from: Option<u64>,
    /// The unloaded keys before that place.
    bytes: u64,
    /// The elements of each large collection among them, by place.
    large: BTreeMap<u64, usize>,
    /// The keys that have left memory during this step, which may have read older records.
    departed: BTreeMap<u64, Size>,
}

#[derive(Clone, Copy, Debug)]
struct Size {
    total: usize,
    elements: usize,
}

/// The heads that one step has read, and the place of the next step.
#[derive(Debug, Default)]
pub(super) struct Step(Vec<(u64, Entry)>, Option<u64>);

impl Size {
    fn of(entry: &Entry) -> Self {
        let total = if entry.is_tomb() { 0 } else { PLACE_BYTES + entry.weight() };
        Self { total, elements: entry.coll().map_or(0, Coll::elements_weight) }
    }
}

impl CacheSize {
    pub(super) fn bytes(&self) -> Option<u64> {
        self.from.is_none().then_some(self.bytes)
    }

    /// Whether the reader of a collection's record must call [`measure`].
    pub(super) fn lacks(&self, place: u64) -> bool {
        !self.large.contains_key(&place)
    }

    pub(super) fn on_arrival(&mut self, place: u64, entry: &mut Entry) {
        if let Some(bytes) = self.large.remove(&place) {
            entry.set_elements_weight(bytes);
        }
        self.departed.remove(&place);
        if self.has_passed(place) {
            self.bytes = self.bytes.saturating_sub(Size::of(entry).total as u64);
        }
    }

    pub(super) fn on_departure(&mut self, place: u64, entry: &Entry) {
        if self.has_passed(place) {
            self.add(place, Size::of(entry));
        } else if self.state.is_pending() && (entry.is_whole() || entry.coll().is_none()) {
            self.departed.insert(place, Size::of(entry));
        }
    }

    fn has_passed(&self, place: u64) -> bool {
        self.from.is_none_or(|from| place < from)
    }

    fn add(&mut self, place: u64, size: Size) {
        self.bytes += size.total as u64;
        if size.elements > REMEMBERED_BYTES {
            self.large.insert(place, size.elements);
        }
    }
}

impl Step {
    /// Reads about `pairs` pairs, and the rest of the last collection.
    pub(super) fn read(table: &dyn Table, from: u64, mut pairs: usize) -> Result<Self, TableError> {
        let (mut step, mut last) = (Self::default(), None);
        table.scan_heads(&from.to_be_bytes(), Some(REQUESTS_KEY), &mut |key, value| {
            let Some((place, tag, name)) = split_key(key) else { return false };
            if last.replace(place).is_some_and(|last| last != place) && pairs == 0 {
                step.1 = Some(place);
                return false;
            }
            pairs = pairs.saturating_sub(1);
            match (value, step.0.last_mut()) {
                (Some((head, len)), _) if tag == RECORD => {
                    step.0.extend(decode_stored(name, head, len).map(|it| (place, it)));
                }
                (Some((_, len)), Some((_, Entry::Coll(coll)))) => {
                    let sub = name.strip_prefix(&coll.generation.to_be_bytes());
                    if let Some((sub, rest)) = sub.zip(coll.rest.as_mut()) {
                        rest.unloaded_weight += element_weight(sub, len);
                    }
                }
                _ => {}
            }
            true
        })?;
        Ok(step)
    }
}

/// Measures a small collection whose record was just read. Commands report its damage.
pub(super) fn measure(table: &dyn Table, place: u64, entry: &mut Entry) {
    let Some(coll) = entry.coll() else { return };
    let (prefix, mut bytes, mut passed) = (element_key(place, coll.generation, b""), 0, 0);
    let _ = table.scan_heads(&prefix, prefix_end(&prefix).as_deref(), &mut |key, value| {
        bytes += value.map_or(0, |(_, len)| element_weight(&key[ELEMENT_PREFIX_BYTES..], len));
        passed += 1;
        bytes.max(passed) <= REMEMBERED_BYTES
    });
    entry.set_elements_weight(bytes);
}

impl Keyspace {
    /// Makes [`Keyspace::data_bytes`] exact, if `is_cache`. Returns false while that takes a scan. If the
    /// table is damaged, the size stays an estimate.
    pub fn measure_cache(&mut self, is_cache: bool) -> bool {
        if !is_cache || self.resident {
            self.cache_size = is_cache.then(CacheSize::default);
            return true;
        }
        let size = self.cache_size.get_or_insert_with(|| {
            self.fetching.queue.retain(|it| !matches!(it, Request::CacheSize(_)));
            self.fetching.queue.push_back(Request::CacheSize(0));
            CacheSize { state: State::Queued, from: Some(0), ..CacheSize::default() }
        });
        !size.state.is_pending()
    }

    pub(super) fn apply_cache_size(&mut self, awaited: State, step: Result<Step, TableError>) {
        let Some(size) = self.cache_size.as_mut().filter(|it| it.state == awaited) else { return };
        let Ok(Step(heads, next)) = step else {
            size.state = State::Failed;
            return;
        };
        let mut departed = std::mem::take(&mut size.departed);
        for (place, head) in heads {
            match self.index.get_mut(place, head.key()) {
                Some(entry) => {
                    self.parts.remove(entry);
                    entry.set_elements_weight(Size::of(&head).elements);
                    self.parts.add(entry);
                }
                None => _ = departed.entry(place).or_insert(Size::of(&head)),
            }
        }
        size.from = next;
        departed.retain(|place, _| size.has_passed(*place));
        departed.into_iter().for_each(|(place, own)| size.add(place, own));
        size.state = if next.is_some() { State::Queued } else { State::Idle };
        self.fetching.queue.extend(next.map(Request::CacheSize));
    }
}
