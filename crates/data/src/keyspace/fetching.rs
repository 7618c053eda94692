//! Table reads that run on another thread.
//!
//! ```text
//! request ─▶ take_fetch ─▶ Fetch::read, on a snapshot ─▶ apply_fetched ─▶ the requester retries
//! ```
//!
//! A result adds only what memory does not know, and what memory does not know is unchanged since
//! the snapshot. That would be false if memory forgot a key meanwhile. So unloading a key, or
//! dropping its tombstone, cancels its read.

use super::Keyspace;
use super::cache_size;
use super::index::bucket_hash;
use super::listing::{Listing, Query};
use super::lookup::{Found, Lookup};
use super::recount::Census;
use super::sweep::{Candidates, SweepRange};
use crate::eventual::read_ahead::{ReadAhead, TimestampReads};
use crate::place::place_hash;
use crate::table::{Table, TableError};
use crate::value::blocks::Blocks;
use crate::value::entry::{Coll, Entry};
use crate::value::gap::BRIEF_ELEMENTS;
use crate::value::gap::{Depth, Gap};
use crate::value::range::End;
use hashbrown::HashTable;
use quorate_base::ShardId;
use std::collections::VecDeque;

/// A pin ends after this many calls of [`Keyspace::age_pins`], unless its requester renews it.
pub(super) const PIN_TICKS: u8 = 3;

/// A collection of this size is unloaded even if brief reads of it never pause.
const CROWDING_BYTES: usize = if cfg!(test) { 500 } else { 1 << 20 };

/// The requests that join another one's read of the same collection.
/// At the bound: they wait for the next read.
const JOINING_MAX: usize = 1_024;
/// Longer values have allocator pages of their own.
const COPIED_BYTES: usize = 64 << 10;

/// How long a request must wait for its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wait {
    /// It is in memory.
    #[default]
    No,
    /// For a few reads.
    Brief,
    /// For much of a big collection.
    Long,
}

/// The keys that requests wait for or are about to use.
#[derive(Debug, Default)]
pub(crate) struct Fetching {
    pins: HashTable<Pin>,
    pub(crate) queue: VecDeque<Request>,
    /// Long loads that wait for memory.
    deferred: VecDeque<Request>,
}

#[derive(Debug)]
struct Pin {
    place: u64,
    key: Box<[u8]>,
    state: State,
    ticks: u8,
    /// Like `ticks`, for a long load, which other users of the key must not undo.
    long_ticks: u8,
    /// The long load is of one page, so it ends when a request is served.
    is_page: bool,
    /// A request was served since the key was last unloaded.
    has_served: bool,
    /// It is big, and was due to be unloaded.
    is_crowding: bool,
    /// The long load has been admitted, and no request has been served between its reads.
    has_turn: bool,
    /// The last read stopped at its limit, so its request needs several.
    is_continued: bool,
    /// The load continues by itself until the collection is whole or needs this many bytes.
    whole_up_to: Option<u64>,
    /// What other requests lack, which joins the queued read.
    joining: Vec<Gap>,
    /// The pending read is for background work.
    is_background: bool,
    /// What background work reads after a client's pending read.
    next: Option<Box<Gap>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Idle,
    Queued,
    /// By the fetch with this ticket.
    Reading(u64),
    Absent,
    /// The command repeats the read, and so gets the error.
    Failed,
}

#[derive(Debug)]
pub(crate) enum Request {
    Key(u64, Box<[u8]>, Lookup),
    /// With the place at which to go on.
    Listing(Query, u64),
    Sweep(SweepRange),
    Timestamps(Box<TimestampReads>),
    Census(Box<Census>),
    /// With the place at which to go on.
    CacheSize(u64),
}

#[derive(Debug)]
enum Response {
    Key { place: u64, key: Box<[u8]>, found: Result<Found, TableError>, is_full: bool },
    Listing(Query, Result<Listing, TableError>),
    Sweep(Result<Candidates, TableError>),
    Timestamps,
    Census(Box<Census>, Result<(), TableError>),
    CacheSize(Result<cache_size::Step, TableError>),
}

/// Reads from a snapshot of one table.
pub struct Fetch {
    shard: ShardId,
    ticket: u64,
    table: Box<dyn Table>,
    requests: Vec<Request>,
    pairs: usize,
}

/// The results of a [`Fetch`].
#[derive(Debug)]
pub struct Fetched {
    /// The shard that asked.
    pub shard: ShardId,
    ticket: u64,
    responses: Vec<Response>,
}

impl Fetch {
    /// Returns the number of reads.
    pub fn reads(&self) -> usize {
        self.requests.len()
    }

    /// Blocks on the disk.
    pub fn read(self) -> Fetched {
        let table = &*self.table;
        let responses = self.requests.into_iter().map(|request| match request {
            Request::Key(place, key, lookup) => {
                let mut pairs = self.pairs;
                let found = lookup.read(table, place, &key, &mut pairs);
                Response::Key { place, key, found, is_full: pairs == 0 }
            }
            Request::Listing(query, from) => {
                let found = query.read(table, from);
                Response::Listing(query, found)
            }
            Request::CacheSize(from) => {
                Response::CacheSize(cache_size::Step::read(table, from, self.pairs))
            }
            Request::Sweep(range) => Response::Sweep(range.read(table)),
            Request::Timestamps(reads) => {
                reads.read(table);
                Response::Timestamps
            }
            Request::Census(mut census) => {
                let read = census.advance(self.pairs);
                Response::Census(census, read)
            }
        });
        Fetched { shard: self.shard, ticket: self.ticket, responses: responses.collect() }
    }
}

impl Pin {
    fn awaits_turn(&mut self, is_admitted: bool) -> bool {
        self.has_turn = is_admitted;
        !is_admitted
    }
}

impl State {
    pub(crate) fn is_pending(self) -> bool {
        matches!(self, Self::Queued | Self::Reading(_))
    }
}

impl Fetching {
    pub(crate) fn is_absent(&self, place: u64, key: &[u8]) -> bool {
        self.get(place, key).is_some_and(|pin| pin.state == State::Absent)
    }

    /// Whether a key that takes `bytes` must stay in memory, although it is its turn to be unloaded.
    pub(crate) fn keeps(&mut self, place: u64, key: &[u8], bytes: usize) -> bool {
        self.get_mut(place, key).is_some_and(|pin| {
            pin.is_crowding = bytes > CROWDING_BYTES;
            let must_yield = pin.is_crowding && pin.has_served && !pin.is_continued;
            pin.long_ticks > 0 || if pin.state.is_pending() { !must_yield } else { pin.ticks > 0 }
        })
    }

    /// Keeps a key in memory while its request waits for other keys.
    pub(crate) fn pin(&mut self, place: u64, key: &[u8]) {
        let pin = self.renew(place, key);
        if pin.long_ticks > 0 && !pin.state.is_pending() {
            (pin.long_ticks, pin.is_page) = (PIN_TICKS, false);
        }
    }

    /// Notes that a request has all that it needs.
    pub(crate) fn unpin(&mut self, place: u64, key: &[u8]) {
        if let Some(pin) = self.get_mut(place, key) {
            if pin.is_page && !pin.state.is_pending() {
                pin.long_ticks = 0;
            }
            pin.has_turn &= pin.state.is_pending();
            (pin.ticks, pin.has_served) = (pin.long_ticks, true);
        }
    }

    pub(crate) fn set_pinned(&mut self, place: u64, key: &[u8], is_pinned: bool) {
        if is_pinned { self.pin(place, key) } else { self.unpin(place, key) }
    }

    /// Cancels the read of a key that leaves the index, and what an earlier one found.
    #[inline]
    pub(crate) fn forget(&mut self, place: u64, key: &[u8]) {
        if let Some(pin) = self.get_mut(place, key).filter(|pin| pin.state != State::Queued) {
            (pin.state, pin.has_served, pin.whole_up_to) = (State::Idle, false, None);
            (pin.next, pin.is_crowding) = (None, false);
        }
    }

    pub(crate) fn forget_all(&mut self) {
        self.pins.clear();
        self.queue.retain(|request| !matches!(request, Request::Listing(..)));
    }

    fn renew(&mut self, place: u64, key: &[u8]) -> &mut Pin {
        let new = || Pin {
            place,
            key: key.into(),
            state: State::Idle,
            ticks: 0,
            long_ticks: 0,
            is_page: false,
            has_served: false,
            is_crowding: false,
            has_turn: false,
            is_continued: false,
            whole_up_to: None,
            joining: Vec::new(),
            is_background: false,
            next: None,
        };
        let entry = self.pins.entry(
            bucket_hash(place),
            |pin| *pin.key == *key,
            |pin| bucket_hash(pin.place),
        );
        let pin = entry.or_insert_with(new).into_mut();
        pin.ticks = PIN_TICKS;
        pin
    }

    fn get(&self, place: u64, key: &[u8]) -> Option<&Pin> {
        self.pins.find(bucket_hash(place), |pin| *pin.key == *key)
    }

    fn get_mut(&mut self, place: u64, key: &[u8]) -> Option<&mut Pin> {
        self.pins.find_mut(bucket_hash(place), |pin| *pin.key == *key)
    }
}

impl Keyspace {
    /// Queues a read of `gap`, unless the key has one pending.
    pub(crate) fn request(&mut self, place: u64, key: &[u8], gap: Gap) -> Wait {
        self.make_room(place, key);
        let pin = self.fetching.renew(place, key);
        let coll = self.index.get(place, key).and_then(Entry::coll);
        let is_long = match &gap {
            Gap::Range(range, _) => range.count > BRIEF_ELEMENTS && coll.is_some_and(Coll::is_big),
            Gap::Length | Gap::Size(_) => true,
            Gap::Count(_) | Gap::Search(..) | Gap::Check(_) | Gap::Asked(..) => pin.is_continued,
            Gap::Pages(pages) => pages.len() > 1,
            Gap::Record(_) | Gap::Blocks(_) | Gap::Names(_) => false,
        };
        if is_long {
            let is_page = match &gap {
                Gap::Range(range, elements) => {
                    range.to != End::Open || *elements < coll.map_or(0, Coll::len)
                }
                gap => !matches!(gap, Gap::Length | Gap::Size(_)),
            };
            pin.is_page = is_page && (pin.is_page || pin.long_ticks == 0);
            pin.long_ticks = PIN_TICKS;
        }
        let wait = if pin.long_ticks > 0 { Wait::Long } else { Wait::Brief };
        if pin.state == State::Failed {
            return Wait::No;
        } else if !pin.state.is_pending() {
            (pin.state, pin.is_background) = (State::Queued, false);
            let lookup = self.lookup(place, key, gap);
            self.fetching.queue.push_back(Request::Key(place, key.into(), lookup));
        } else if pin.state == State::Queued && pin.joining.len() < JOINING_MAX {
            pin.joining.push(gap);
        }
        wait
    }

    /// Drops what earlier requests have loaded of a big value. If they never pause, it is always pinned.
    fn make_room(&mut self, place: u64, key: &[u8]) {
        let may_unload = self.may_unload()
            && !self.must_reopen
            && self.undo.is_none()
            && !self.transactions.locks(key);
        let is_unused = |pin: &&mut Pin| {
            may_unload
                && pin.has_served
                && !pin.is_continued
                && pin.long_ticks == 0
                && !pin.state.is_pending()
        };
        let (Some(pin), Some(entry)) =
            (self.fetching.get_mut(place, key).filter(is_unused), self.index.get(place, key))
        else {
            return;
        };
        if entry.blocks().is_some_and(Blocks::is_crowded) {
            pin.has_served = false;
            self.resize(place, key, Entry::unload_clean_blocks);
        } else if pin.is_crowding && entry.coll().is_some_and(|it| it.rest.is_some()) {
            self.fetching.forget(place, key);
            let dirty = self.cycle.dirty();
            self.resize(place, key, |entry| {
                if let Entry::Coll(coll) = entry {
                    coll.unload_clean(dirty);
                }
            });
        }
    }

    /// Whether the load that [`Self::ration_loads`] has admitted at this place goes on.
    pub fn has_turn(&self, place: u64) -> bool {
        self.fetching
            .pins
            .iter_hash(bucket_hash(place))
            .any(|pin| pin.place == place && pin.has_turn && pin.state.is_pending())
    }

    /// Holds back the long loads whose place `admits` rejects, and releases the others. Returns whether any wait.
    pub fn ration_loads(&mut self, mut admits: impl FnMut(u64) -> bool) -> bool {
        let it = &mut self.fetching;
        for request in
            std::mem::take(&mut it.deferred).into_iter().chain(std::mem::take(&mut it.queue))
        {
            let waits = matches!(&request, Request::Key(place, key, lookup) if lookup.is_of_range()
    && it.get_mut(*place, key).filter(|pin| pin.long_ticks > 0).is_some_and(|pin| pin.awaits_turn(admits(*place))));
            if waits { &mut it.deferred } else { &mut it.queue }.push_back(request);
        }
        !it.deferred.is_empty()
    }

    /// Like [`Self::request`], taking turns with the clients of the key, who would otherwise always be first.
    pub(crate) fn request_in_background(&mut self, place: u64, key: &[u8], gap: Gap) -> Wait {
        let pin = self.fetching.renew(place, key);
        if pin.state.is_pending() && !pin.is_background {
            match (pin.next.as_deref_mut(), gap) {
                (Some(Gap::Names(names)), Gap::Names(more)) if names.len() < JOINING_MAX => {
                    names.extend(more);
                }
                (None, gap @ (Gap::Names(_) | Gap::Range(..))) => pin.next = Some(Box::new(gap)),
                _ => {}
            }
            return Wait::Brief;
        }
        let wait = self.request(place, key, gap);
        self.fetching.renew(place, key).is_background = true;
        wait
    }

    /// Requests all of a key, unless it seems to need more than `bytes_max`. The load outlasts a
    /// requester that times out.
    pub(crate) fn request_whole(&mut self, place: u64, key: &[u8], bytes_max: u64) -> Wait {
        match self
            .gap(place, key, Depth::Elements)
            .and_then(|gap| self.within(place, key, gap, bytes_max))
        {
            None | Some(Gap::Size(_)) => Wait::No,
            Some(gap) => {
                let pin = self.fetching.renew(place, key);
                pin.whole_up_to = pin.whole_up_to.max(Some(bytes_max));
                self.request(place, key, gap)
            }
        }
    }

    /// Returns the next read towards `gap`, or `None` if filling it would take more than `bytes_max`.
    /// The loaded elements may be the largest ones, so the others are measured before a refusal.
    pub(crate) fn within(&self, place: u64, key: &[u8], gap: Gap, bytes_max: u64) -> Option<Gap> {
        if let Gap::Asked(_, loaded_bytes) = gap {
            return (loaded_bytes <= bytes_max).then_some(gap);
        }
        let (&Gap::Range(_, elements), Some(coll)) =
            (&gap, self.index.get(place, key).and_then(Entry::coll))
        else {
            return Some(gap);
        };
        let (bytes, loaded) = (coll.elements.bytes() as u64, coll.elements.len().max(1) as u64);
        let fits = |mean: u64| mean.saturating_mul(elements as u64) <= bytes_max;
        match coll.rest.as_ref().and_then(|rest| rest.mean_bytes) {
            _ if bytes < bytes_max / 8 || fits(bytes / loaded) => Some(gap),
            _ if bytes > bytes_max => None,
            Some(mean) => fits(mean.into()).then_some(gap),
            None => Some(Gap::Size(bytes_max)),
        }
    }

    /// Tells the scans of the table that an entry has left the index.
    pub(super) fn note_departure(&mut self, place: u64, entry: &Entry) {
        self.listings.on_departure(place, entry);
        self.sweep.on_departure(place);
        self.cache_size.iter_mut().for_each(|it| it.on_departure(place, entry));
    }

    /// Whether a read of `key` is pending.
    pub fn is_wanted(&self, key: &[u8]) -> bool {
        self.is_reading(place_hash(self.index.seed(), key))
    }

    /// Whether a read of the key with this place hash is pending.
    pub fn is_reading(&self, place: u64) -> bool {
        self.fetching
            .pins
            .iter_hash(bucket_hash(place))
            .any(|pin| pin.place == place && pin.state.is_pending())
    }

    /// Whether a read of any key is pending.
    pub fn has_wanted(&self) -> bool {
        self.fetching.pins.iter().any(|pin| pin.state.is_pending())
    }

    /// Whether any request has recently waited for the table.
    pub fn is_fetching(&self) -> bool {
        !self.fetching.pins.is_empty() || !self.listings.is_empty()
    }

    /// Returns the number of reads that [`Keyspace::take_fetch`] has yet to take.
    pub fn queued_reads(&self) -> usize {
        self.fetching.queue.len()
    }

    /// Takes up to `reads` queued reads of about `pairs` pairs each. No other fetch of this shard,
    /// even by an earlier keyspace, may have the same `ticket`.
    pub fn take_fetch(&mut self, ticket: u64, reads: usize, pairs: usize) -> Fetch {
        let mut requests =
            Vec::from_iter(self.fetching.queue.drain(..reads.min(self.fetching.queue.len())));
        for request in &mut requests {
            let state = match request {
                Request::Key(place, key, lookup) => self.fetching.get_mut(*place, key).map(|pin| {
                    lookup.join(std::mem::take(&mut pin.joining));
                    &mut pin.state
                }),
                Request::Listing(query, _) => self.listings.get_mut(query).map(|it| &mut it.state),
                Request::Sweep(_) => Some(&mut self.sweep.state),
                Request::Timestamps(_) => self.read_ahead().map(|it| &mut it.state),
                Request::Census(_) => None,
                Request::CacheSize(_) => self
                    .cache_size
                    .as_mut()
                    .map(|it| &mut it.state)
                    .filter(|it| **it == State::Queued),
            };
            state.into_iter().for_each(|state| *state = State::Reading(ticket));
        }
        Fetch { shard: self.shard, ticket, table: self.table.snapshot(), requests, pairs }
    }

    /// Merges the results that are still awaited. [`Keyspace::take_damage`] reports errors.
    pub fn apply_fetched(&mut self, fetched: Fetched) {
        let awaited = State::Reading(fetched.ticket);
        for response in fetched.responses {
            match response {
                Response::Key { place, key, found, is_full } => {
                    if let Some(pin) =
                        self.fetching.get_mut(place, &key).filter(|it| it.state == awaited)
                    {
                        pin.is_continued = is_full;
                        self.apply_key(place, &key, found);
                    }
                }
                Response::Listing(query, found) => self.apply_listing(query, awaited, found.ok()),
                Response::Sweep(found) if self.sweep.state == awaited => {
                    self.sweep.on_read(found.map_err(|error| self.table.fail(error)).ok());
                }
                Response::Sweep(_) => {}
                Response::CacheSize(step) => self.apply_cache_size(awaited, step),
                Response::Census(census, read) => self.apply_census(census, read),
                Response::Timestamps => {
                    self.read_ahead()
                        .filter(|it| it.state == awaited)
                        .into_iter()
                        .for_each(ReadAhead::on_read);
                }
            }
        }
    }

    fn apply_key(&mut self, place: u64, key: &[u8], found: Result<Found, TableError>) {
        let merged = match found {
            _ if self.resident => Ok(true),
            // A copy reuses the memory that this thread has freed by unloading.
            Ok(Found::Record(Entry::Flat(bytes), _)) if bytes.len() <= COPIED_BYTES => {
                self.merge_found(place, key, Found::Record(Entry::Flat(bytes[..].into()), None))
            }
            Ok(found) => self.merge_found(place, key, found),
            Err(error) => Err(self.table.fail(error)),
        };
        let pin = self.fetching.renew(place, key);
        pin.state =
            merged.map_or(State::Failed, |exists| if exists { State::Idle } else { State::Absent });
        if let Some(gap) = pin.next.take().filter(|_| pin.state == State::Idle) {
            self.request_in_background(place, key, *gap);
        } else if let Some(bytes_max) = pin.whole_up_to.take() {
            self.request_whole(place, key, bytes_max);
        }
    }

    /// Ends the pins that nobody renews. Call it at the interval at which requesters retry. Returns
    /// whether any remain.
    pub fn age_pins(&mut self) -> bool {
        let pins = &mut self.fetching.pins;
        pins.retain(|pin| {
            pin.ticks = pin.ticks.saturating_sub(1);
            // A slow disk must not end a load that continues by itself.
            pin.long_ticks = pin.long_ticks.saturating_sub(pin.whole_up_to.is_none().into());
            pin.ticks > 0 || pin.state.is_pending()
        });
        if pins.is_empty() {
            *pins = HashTable::new();
        }
        self.listings.age() || !pins.is_empty()
    }
}
