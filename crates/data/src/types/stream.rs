//! The element layout of a stream, with its reader ([`View`]) and writer ([`Editor`]).
//!
//! ```text
//! element                                   value
//! 'C' │ group u32 BE │ consumer's name  →   number u32 │ seen u64 ms │ active i64 ms, -1 never
//! 'G' │ group's name                    →   number u32 │ last id 16 B BE │ entries read i64, -1 unknown
//! 'O' │ consumer u32 BE │ id 16 B BE    →   (empty): the entry is pending for this consumer
//! 'P' │ group u32 BE │ id 16 B BE       →   consumer varint │ delivered varint ms │ deliveries varint
//! 'Q', 'R', 'S'                             see `stream/producers.rs`
//! 'e' │ id 16 B BE                      →   count varint, then fields and values, each with its length
//!
//! aux: last id, greatest deleted id (each two varints), entries ever added, length,
//!      the next number (varints); unless all are 0: entries ever given back, the producers' window
//!      in seconds and iids, iids ever added, duplicates (varints)
//! ```
//!
//! Groups and consumers are referred to by numbers, which are given once per stream. Every 'P' has
//! its 'O' and the other way round, unless it was given back. The entries sort last, so that XADD
//! appends at the very end.

use super::stream::id::Id;
use super::stream::producers::{Producers, Record, Window};
use crate::error::Error;
use crate::keyspace::coll_mut::CollMut;
use crate::value::entry::Coll;
use crate::value::gap::Gap;
use crate::value::range::{End, Range};
use crate::value::sorted::{Span, Sub};
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_resp::Reply;
use std::collections::BTreeMap;
use std::ops::Bound;

pub(crate) mod id;
pub(crate) mod portable;
pub(crate) mod producers;
pub(crate) mod progress;

const CONSUMER: u8 = b'C';
const GROUP: u8 = b'G';
const OWNED: u8 = b'O';
const PENDING: u8 = b'P';
const ENTRY: u8 = b'e';

/// The length of an entry's name.
pub(crate) const ENTRY_SUB_BYTES: usize = 17;

/// The length of the names of a pending entry.
const PENDING_SUB_BYTES: usize = 21;

/// The lengths of what is stored of a group and of a consumer.
const GROUP_BYTES: usize = 28;
const CONSUMER_BYTES: usize = 20;

/// Upper bound on the bytes logged to reassign or release a pending entry.
pub(crate) const PENDING_BYTES: usize = 128;

/// The owner of an entry that was given back. No consumer gets this number.
const NOBODY: u32 = u32::MAX;

/// The greatest count of deliveries; Redis keeps it as a signed number.
pub(crate) const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// Stream metadata, stored in `aux`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Header {
    /// The greatest id ever added, or what XSETID made of it.
    pub(crate) last: Id,
    /// The greatest id that XDEL deleted.
    pub(crate) max_deleted: Id,
    /// How many entries were ever added.
    pub(crate) added: u64,
    /// How many entries there are.
    pub(crate) len: u64,
    /// The number that the next group or consumer gets.
    next_number: u32,
    /// How often an entry was given back.
    given_back: u64,
    pub(crate) producers: Option<Producers>,
}

/// A consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    number: u32,
    /// The last id that was delivered.
    pub(crate) last: Id,
    /// How many of the entries ever added have been delivered, if that is known.
    pub(crate) entries_read: Option<u64>,
}

/// A consumer of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Consumer {
    pub(crate) number: u32,
    /// Time of the last attempted read or claim.
    pub(crate) seen: Millis,
    /// Time of the last successful read or claim.
    pub(crate) active: Option<Millis>,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    /// The number of its consumer.
    pub(crate) owner: u32,
    /// When it was last delivered, or its place among those that were given back.
    stamp: u64,
    /// How often it was delivered.
    pub(crate) deliveries: u64,
}

/// The names of a group's consumers by number.
pub(crate) struct Names<'a>(BTreeMap<u32, &'a [u8]>);

impl Names<'_> {
    pub(crate) fn owner(&self, pending: &Pending) -> &[u8] {
        match pending.owner {
            NOBODY => b"",
            owner => self.0.get(&owner).expect("a pending entry has a consumer"),
        }
    }
}

/// A stream to read.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    coll: &'a Coll,
}

impl<'a> View<'a> {
    pub(crate) fn new(coll: &'a Coll) -> Self {
        Self { coll }
    }

    pub(crate) fn coll(self) -> &'a Coll {
        self.coll
    }

    pub(crate) fn header(self) -> Header {
        Header::decode(self.coll.aux())
    }

    /// The entries from `from` to `to`, both included, with their encoded fields.
    pub(crate) fn entries(
        self,
        from: Id,
        to: Id,
    ) -> impl DoubleEndedIterator<Item = (Id, &'a [u8])> {
        let (low, high) = (entry_sub(from), entry_sub(to));
        // The entries sort last.
        let to = if to == Id::MAX { Bound::Unbounded } else { Bound::Included(&high[..]) };
        self.coll
            .elements()
            .span(Bound::Included(&low), to)
            .map(|(sub, value)| (Id::from_bytes(&sub[1..]), value))
    }

    /// The encoded fields of one entry.
    pub(crate) fn entry(self, id: Id) -> Option<&'a [u8]> {
        self.coll.get(&entry_sub(id))
    }

    pub(crate) fn first(self) -> Option<Id> {
        self.entries(Id::MIN, Id::MAX).next().map(|(id, _)| id)
    }

    pub(crate) fn last(self) -> Option<Id> {
        let (sub, _) = self.coll.elements().iter().next_back()?;
        (sub[0] == ENTRY).then(|| Id::from_bytes(&sub[1..]))
    }

    pub(crate) fn groups(self) -> impl Iterator<Item = (&'a [u8], Group)> {
        self.prefixed(&[GROUP]).map(|(sub, value)| (&sub[1..], Group::decode(value)))
    }

    pub(crate) fn group(self, name: &[u8]) -> Option<Group> {
        self.coll.get(&group_sub(name)).map(Group::decode)
    }

    pub(crate) fn consumers(self, group: &Group) -> impl Iterator<Item = (&'a [u8], Consumer)> {
        self.prefixed(&numbered(CONSUMER, group.number))
            .map(|(sub, value)| (&sub[5..], Consumer::decode(value)))
    }

    pub(crate) fn consumer(self, group: &Group, name: &[u8]) -> Option<Consumer> {
        self.coll.get(&consumer_sub(group, name)).map(Consumer::decode)
    }

    pub(crate) fn names(self, group: &Group) -> Names<'a> {
        Names(self.consumers(group).map(|(name, consumer)| (consumer.number, name)).collect())
    }

    /// The pending entries of a group from `from` to `to`, both included.
    pub(crate) fn pending(
        self,
        group: &Group,
        from: Id,
        to: Id,
    ) -> impl DoubleEndedIterator<Item = (Id, Pending)> {
        self.between(&pending_sub(group, from), &pending_sub(group, to))
            .map(|(sub, value)| (Id::from_bytes(&sub[5..]), Pending::decode(value)))
    }

    pub(crate) fn pending_entry(self, group: &Group, id: Id) -> Option<Pending> {
        self.coll.get(&pending_sub(group, id)).map(Pending::decode)
    }

    pub(crate) fn pending_count(self, group: &Group) -> Result<usize, Gap> {
        self.coll.count(list(PENDING, group.number))
    }

    /// Returns the names of a group, its consumers and their pending lists.
    pub(crate) fn names_of_group(self, name: &[u8], group: &Group) -> Vec<Range> {
        let (own, consumers) =
            (group_sub(name), Range::prefixed(&numbered(CONSUMER, group.number)));
        let owned = self.consumers(group).map(|(_, consumer)| list(OWNED, consumer.number));
        let own = Range::between(own.clone(), End::after(&own));
        owned.chain([own, consumers, list(PENDING, group.number)]).collect()
    }

    /// The entries pending for one consumer from `from` on.
    pub(crate) fn owned(
        self,
        group: &Group,
        consumer: &Consumer,
        from: Id,
    ) -> impl Iterator<Item = (Id, Pending)> {
        // After a crash, an earlier release could reuse a consumer number in another group.
        let [from, to] = [from, Id::MAX].map(|id| owned_sub(consumer.number, id));
        self.pending_ids(&from, &to).filter_map(move |id| {
            let pending = self.pending_entry(group, id)?;
            (pending.owner == consumer.number).then_some((id, pending))
        })
    }

    pub(crate) fn owned_count(self, consumer: &Consumer) -> Result<usize, Gap> {
        self.coll.count(list(OWNED, consumer.number))
    }

    /// The ids between two names in the pending list of a group or a consumer.
    pub(crate) fn pending_ids(self, from: &[u8], to: &[u8]) -> impl Iterator<Item = Id> + use<'a> {
        self.between(from, to).map(|(sub, _)| Id::from_bytes(&sub[5..]))
    }

    fn between(self, from: &[u8], to: &[u8]) -> Span<'a> {
        self.coll.elements().span(Bound::Included(from), Bound::Included(to))
    }

    fn prefixed(self, prefix: &[u8]) -> Span<'a> {
        let end = crate::value::sorted::prefix_end(prefix);
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.coll.elements().span(Bound::Included(prefix), to)
    }
}

/// A stream to change. [`Editor::close`] must end it, or the header is lost.
pub(crate) struct Editor<'a> {
    coll: CollMut<'a>,
    pub(crate) header: Header,
}

impl<'a> Editor<'a> {
    pub(crate) fn new(coll: CollMut<'a>) -> Self {
        let header = Header::decode(coll.aux());
        Self { coll, header }
    }

    pub(crate) fn close(mut self) {
        self.coll.set_aux(&self.header.encode());
    }

    pub(crate) fn view(&self) -> View<'_> {
        View::new(&self.coll)
    }

    /// Adds an entry of fields and values after all others.
    pub(crate) fn add(&mut self, id: Id, strings: &[&[u8]]) {
        assert!(id > self.header.last, "{id} is not after {}", self.header.last);
        let bytes: usize = strings.iter().map(|s| s.len() + 2).sum();
        let mut value = Vec::with_capacity(bytes + 4);
        put_varint(&mut value, strings.len() as u64);
        for string in strings {
            put_bytes(&mut value, string);
        }
        self.coll.put(&entry_sub(id), &value);
        self.header.last = id;
        self.header.added += 1;
        self.header.len += 1;
    }

    /// Removes an entry; false if there is none.
    pub(crate) fn remove(&mut self, id: Id) -> bool {
        let existed = self.coll.remove_named(&entry_sub(id)).is_some();
        self.header.len -= u64::from(existed);
        existed
    }

    /// Removes the first entry.
    pub(crate) fn remove_first(&mut self) {
        let first = self.view().first().expect("the stream has entries");
        self.remove(first);
    }

    /// Creates a group, which does not exist.
    pub(crate) fn create_group(
        &mut self,
        name: &[u8],
        last: Id,
        entries_read: Option<u64>,
    ) -> Result<(), Error> {
        let number = self.take_number()?;
        self.put_group(name, &Group { number, last, entries_read });
        Ok(())
    }

    pub(crate) fn put_group(&mut self, name: &[u8], group: &Group) {
        self.coll.put(&group_sub(name), &group.encode());
    }

    /// Removes a group with its consumers and pending entries.
    pub(crate) fn remove_group(&mut self, name: &[u8], group: &Group) {
        let consumers: Vec<(Vec<u8>, Consumer)> = self
            .view()
            .consumers(group)
            .map(|(name, consumer)| (name.to_vec(), consumer))
            .collect();
        for (name, consumer) in consumers {
            self.remove_consumer(group, &name, &consumer);
        }
        // Even an empty search would add to the cost, on which the releases of a byzantine space must agree.
        if self.header.given_back > 0 {
            for (id, given_back) in Vec::from_iter(self.view().pending(group, Id::MIN, Id::MAX)) {
                self.release(group, id, &given_back);
            }
        }
        self.coll.remove(&group_sub(name));
    }

    /// Creates a consumer, which does not exist.
    pub(crate) fn create_consumer(
        &mut self,
        group: &Group,
        name: &[u8],
        now: Millis,
    ) -> Result<(), Error> {
        let consumer = Consumer { number: self.take_number()?, seen: now, active: None };
        self.put_consumer(group, name, &consumer);
        Ok(())
    }

    /// Updates a consumer's seen and active times, creating it if necessary.
    pub(crate) fn note_consumer(
        &mut self,
        group: &Group,
        name: &[u8],
        now: Millis,
        served: bool,
    ) -> Result<Consumer, Error> {
        let mut consumer = match self.view().consumer(group, name) {
            Some(consumer) => consumer,
            None => Consumer { number: self.take_number()?, seen: now, active: None },
        };
        consumer.seen = now;
        if served {
            consumer.active = Some(now);
        }
        self.put_consumer(group, name, &consumer);
        Ok(consumer)
    }

    fn put_consumer(&mut self, group: &Group, name: &[u8], consumer: &Consumer) {
        self.coll.put(&consumer_sub(group, name), &consumer.encode());
    }

    /// Removes a consumer with its pending entries; returns how many these were.
    pub(crate) fn remove_consumer(
        &mut self,
        group: &Group,
        name: &[u8],
        consumer: &Consumer,
    ) -> usize {
        let owned: Vec<(Id, Pending)> = self.view().owned(group, consumer, Id::MIN).collect();
        for (id, pending) in &owned {
            self.release(group, *id, pending);
        }
        self.coll.remove(&consumer_sub(group, name));
        owned.len()
    }

    /// Makes an entry pending for `consumer`, replacing any previous owner.
    pub(crate) fn assign(
        &mut self,
        group: &Group,
        id: Id,
        consumer: &Consumer,
        delivered: Millis,
        deliveries: u64,
    ) {
        self.put_pending(
            group,
            id,
            Pending { owner: consumer.number, stamp: delivered, deliveries },
        );
    }

    /// Makes an entry pending for nobody.
    pub(crate) fn give_back(&mut self, group: &Group, id: Id, deliveries: u64) {
        self.header.given_back += 1;
        self.put_pending(
            group,
            id,
            Pending { owner: NOBODY, stamp: self.header.given_back, deliveries },
        );
    }

    fn put_pending(&mut self, group: &Group, id: Id, pending: Pending) {
        let old = self.coll.put(&pending_sub(group, id), &pending.encode());
        let old_owner = old.map_or(NOBODY, |value| Pending::decode(&value).owner);
        if old_owner != pending.owner && old_owner != NOBODY {
            self.coll.remove(&owned_sub(old_owner, id));
        }
        if old_owner != pending.owner && pending.owner != NOBODY {
            self.coll.put(&owned_sub(pending.owner, id), b"");
        }
    }

    /// Removes an entry from the pending list.
    pub(crate) fn release(&mut self, group: &Group, id: Id, pending: &Pending) {
        self.coll.remove(&pending_sub(group, id));
        if pending.owner != NOBODY {
            self.coll.remove(&owned_sub(pending.owner, id));
        }
    }

    fn take_number(&mut self) -> Result<u32, Error> {
        const EXHAUSTED: Error =
            Error::text("ERR The stream has run out of ids for groups and consumers");
        let number = self.header.next_number;
        self.header.next_number = number.checked_add(1).ok_or(EXHAUSTED)?;
        Ok(number)
    }
}

/// Replies an entry: its id and its fields and values.
pub(crate) fn reply_entry(reply: &mut Reply<'_>, id: Id, value: &[u8]) {
    if reply.is_over_limit() {
        return;
    }
    reply.array(2);
    reply_content(reply, id, value);
}

/// Like [`reply_entry`], without the head of the array.
pub(crate) fn reply_content(reply: &mut Reply<'_>, id: Id, value: &[u8]) {
    id.reply(reply);
    let mut reader = Reader::new(value);
    let count = reader.varint().expect(STORED);
    reply.array(count as usize);
    for _ in 0..count {
        reply.bulk(reader.bytes().expect(STORED));
    }
}

/// Decoding cannot fail, because elements are validated when they are loaded.
const STORED: &str = "stream elements were validated on load";

/// Whether an element is a group or a consumer.
pub(crate) fn is_reader(sub: &[u8]) -> bool {
    matches!(sub.first(), Some(&(GROUP | CONSUMER)))
}

/// Whether a stream can have this element.
pub(crate) fn is_element(sub: &[u8], value: &[u8]) -> bool {
    let mut reader = Reader::new(value);
    match sub.first() {
        Some(&CONSUMER) => sub.len() >= 5 && value.len() == CONSUMER_BYTES,
        Some(&GROUP) => value.len() == GROUP_BYTES,
        Some(&OWNED) => sub.len() == PENDING_SUB_BYTES,
        Some(&PENDING) => {
            sub.len() == PENDING_SUB_BYTES && (0..3).all(|_| reader.varint().is_some())
        }
        Some(&producers::BY_IID) => value.len() == 16,
        Some(&(producers::BY_PRODUCER | producers::BY_AGE)) => Record::decode(sub).is_some(),
        Some(&ENTRY) => {
            sub.len() == ENTRY_SUB_BYTES
                && reader.varint().is_some_and(|n| (0..n).all(|_| reader.bytes().is_some()))
        }
        _ => false,
    }
}

/// Whether `aux` is a valid stream header.
pub(crate) fn is_header(aux: &[u8]) -> bool {
    let mut reader = Reader::new(aux);
    aux.is_empty() || (0..7).all(|_| reader.varint().is_some())
}

impl Header {
    fn decode(aux: &[u8]) -> Self {
        if aux.is_empty() {
            return Self::default();
        }
        let mut reader = Reader::new(aux);
        let mut next = || reader.varint().unwrap_or(0);
        Self {
            last: Id { ms: next(), seq: next() },
            max_deleted: Id { ms: next(), seq: next() },
            added: next(),
            len: next(),
            next_number: next() as u32,
            given_back: next(),
            producers: Some(Producers {
                window: Window { seconds: next(), iids: next() },
                added: next(),
                duplicates: next(),
            })
            .filter(|it| it.window.is_valid()),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut aux = Vec::with_capacity(40);
        for value in [
            self.last.ms,
            self.last.seq,
            self.max_deleted.ms,
            self.max_deleted.seq,
            self.added,
            self.len,
            u64::from(self.next_number),
        ] {
            put_varint(&mut aux, value);
        }
        if self.given_back > 0 || self.producers.is_some() {
            put_varint(&mut aux, self.given_back);
        }
        if let Some(Producers { window, added, duplicates }) = self.producers {
            [window.seconds, window.iids, added, duplicates]
                .into_iter()
                .for_each(|it| put_varint(&mut aux, it));
        }
        aux
    }
}

impl Group {
    fn decode(value: &[u8]) -> Self {
        let mut reader = Reader::new(value);
        let number = reader.u32().expect(STORED);
        let last = Id::from_bytes(reader.take(16).expect(STORED));
        let read = reader.u64().expect(STORED);
        Self { number, last, entries_read: (read != u64::MAX).then_some(read) }
    }

    fn encode(&self) -> [u8; GROUP_BYTES] {
        let mut value = [0; GROUP_BYTES];
        value[..4].copy_from_slice(&self.number.to_le_bytes());
        value[4..20].copy_from_slice(&self.last.to_bytes());
        value[20..].copy_from_slice(&self.entries_read.unwrap_or(u64::MAX).to_le_bytes());
        value
    }
}

impl Consumer {
    fn decode(value: &[u8]) -> Self {
        let mut reader = Reader::new(value);
        let number = reader.u32().expect(STORED);
        let seen = reader.u64().expect(STORED);
        let active = reader.u64().expect(STORED);
        Self { number, seen, active: (active != u64::MAX).then_some(active) }
    }

    fn encode(&self) -> [u8; CONSUMER_BYTES] {
        let mut value = [0; CONSUMER_BYTES];
        value[..4].copy_from_slice(&self.number.to_le_bytes());
        value[4..12].copy_from_slice(&self.seen.to_le_bytes());
        value[12..].copy_from_slice(&self.active.unwrap_or(u64::MAX).to_le_bytes());
        value
    }
}

impl Pending {
    /// When it was last delivered; `None` if it was given back since.
    pub(crate) fn delivered(&self) -> Option<Millis> {
        (self.owner != NOBODY).then_some(self.stamp)
    }

    /// Whether it may be claimed.
    pub(crate) fn is_idle(&self, now: Millis, min_idle_ms: i64) -> bool {
        min_idle_ms <= 0 || self.delivered().is_none_or(|at| now as i64 - at as i64 >= min_idle_ms)
    }

    /// Orders entries by how long they have waited, longest first.
    pub(crate) fn seniority(&self) -> (bool, u64) {
        (self.owner != NOBODY, self.stamp)
    }

    /// The count after another delivery.
    pub(crate) fn next_delivery(&self) -> u64 {
        self.deliveries + u64::from(self.deliveries < DELIVERIES_MAX)
    }

    fn decode(value: &[u8]) -> Self {
        let mut reader = Reader::new(value);
        let mut next = || reader.varint().expect(STORED);
        Self { owner: next() as u32, stamp: next(), deliveries: next() }
    }

    fn encode(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(16);
        put_varint(&mut value, u64::from(self.owner));
        put_varint(&mut value, self.stamp);
        put_varint(&mut value, self.deliveries);
        value
    }
}

pub(crate) fn entry_sub(id: Id) -> [u8; 17] {
    let mut sub = [ENTRY; 17];
    sub[1..].copy_from_slice(&id.to_bytes());
    sub
}

fn group_sub(name: &[u8]) -> Sub {
    let mut sub = Sub::from_slice(&[GROUP]);
    sub.extend_from_slice(name);
    sub
}

fn consumer_sub(group: &Group, name: &[u8]) -> Sub {
    let mut sub = Sub::from_slice(&numbered(CONSUMER, group.number));
    sub.extend_from_slice(name);
    sub
}

pub(crate) fn pending_sub(group: &Group, id: Id) -> [u8; PENDING_SUB_BYTES] {
    numbered_id(PENDING, group.number, id)
}

pub(crate) fn owned_sub(consumer: u32, id: Id) -> [u8; PENDING_SUB_BYTES] {
    numbered_id(OWNED, consumer, id)
}

fn list(prefix: u8, number: u32) -> Range {
    Range::between(
        numbered_id(prefix, number, Id::MIN)[..].into(),
        End::after(&numbered_id(prefix, number, Id::MAX)),
    )
}

fn numbered_id(prefix: u8, number: u32, id: Id) -> [u8; PENDING_SUB_BYTES] {
    let mut sub = [0; PENDING_SUB_BYTES];
    sub[..5].copy_from_slice(&numbered(prefix, number));
    sub[5..].copy_from_slice(&id.to_bytes());
    sub
}

fn numbered(prefix: u8, number: u32) -> [u8; 5] {
    let [a, b, c, d] = number.to_be_bytes();
    [prefix, a, b, c, d]
}
