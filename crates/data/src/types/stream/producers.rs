//! The ids under which producers have added entries, so that a retry adds nothing (`XADD … IDMP`).
//!
//! ```text
//! element                           value
//! 'Q' │ producer │ iid          →   id 16 B BE
//! 'R' │ producer │ id │ iid     →   (empty): a producer's records, oldest first
//! 'S' │ id │ producer │ iid     →   (empty): all records, oldest first
//!
//! producer: its length u32 BE, then its name
//! ```
//!
//! A record expires by the time in its entry's id, as in Redis. It is hidden at once, and removed by later
//! additions.

use super::id::Id;
use super::{Editor, View};
use crate::value::range::{End, Range};
use crate::value::sorted::Sub;
use quorate_base::Millis;
use quorate_base::hash::hash128;

pub(super) const BY_IID: u8 = b'Q';
pub(super) const BY_PRODUCER: u8 = b'R';
pub(super) const BY_AGE: u8 = b'S';

const ID_BYTES: usize = 16;

/// The expired records that an addition removes. Two, so that they dwindle.
pub(crate) const SWEPT: usize = 2;

/// How long and how many of each producer's iids a stream keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) seconds: u64,
    pub(crate) iids: u64,
}

/// The part of a stream's header that exists once it has had a producer or a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Producers {
    pub(crate) window: Window,
    /// How many iids were ever recorded.
    pub(crate) added: u64,
    /// How many retries were recognised.
    pub(crate) duplicates: u64,
}

/// One producer's name for an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) producer: Vec<u8>,
    pub(crate) iid: Vec<u8>,
    pub(crate) id: Id,
}

impl Window {
    pub(crate) const SECONDS_MAX: u64 = 86_400;
    pub(crate) const IIDS_MAX: u64 = 10_000;

    pub(crate) fn is_valid(self) -> bool {
        (1..=Self::SECONDS_MAX).contains(&self.seconds) && (1..=Self::IIDS_MAX).contains(&self.iids)
    }

    pub(crate) fn covers(self, id: Id, now: Millis) -> bool {
        id.ms > now.saturating_sub(self.seconds * 1_000)
    }
}

impl Producers {
    pub(crate) fn new(window: Window) -> Self {
        Self { window, added: 0, duplicates: 0 }
    }
}

impl Record {
    /// Returns its three elements.
    pub(crate) fn elements(&self) -> [(Sub, Vec<u8>); 3] {
        let (producer, id) = (counted(&self.producer), self.id.to_bytes());
        [
            (iid_sub(&self.producer, &self.iid), id.into()),
            ([&[BY_PRODUCER], &producer[..], &id, &self.iid].concat().into(), Vec::new()),
            ([&[BY_AGE], &id[..], &producer, &self.iid].concat().into(), Vec::new()),
        ]
    }

    /// Decodes the name of an element of either list.
    pub(super) fn decode(sub: &[u8]) -> Option<Self> {
        let (producer, id, iid) = match sub.split_first()? {
            (&BY_AGE, rest) => {
                let (id, rest) = rest.split_at_checked(ID_BYTES)?;
                let (producer, iid) = split_counted(rest)?;
                (producer, id, iid)
            }
            (_, rest) => {
                let (producer, rest) = split_counted(rest)?;
                let (id, iid) = rest.split_at_checked(ID_BYTES)?;
                (producer, id, iid)
            }
        };
        Some(Self { producer: producer.into(), iid: iid.into(), id: Id::from_bytes(id) })
    }
}

impl View<'_> {
    /// Returns a producer's record, expired or not.
    pub(crate) fn record(self, producer: &[u8], iid: &[u8]) -> Option<Record> {
        let id = Id::from_bytes(self.coll.get(&iid_sub(producer, iid))?);
        Some(Record { producer: producer.into(), iid: iid.into(), id })
    }

    /// Returns the records of one producer, or else of all, oldest first.
    pub(crate) fn records(self, producer: Option<&[u8]>) -> impl Iterator<Item = Record> {
        self.prefixed(&list_prefix(producer))
            .map(|(sub, _)| Record::decode(sub).expect(super::STORED))
    }
}

impl Editor<'_> {
    pub(crate) fn put_record(&mut self, record: &Record) {
        record.elements().iter().for_each(|(sub, value)| _ = self.coll.put(sub, value));
    }

    pub(crate) fn remove_record(&mut self, record: &Record) {
        record.elements().iter().for_each(|(sub, _)| _ = self.coll.remove(sub));
    }
}

/// The first `count` names in the list that [`View::records`] reads.
pub(crate) fn list(producer: Option<&[u8]>, count: usize) -> Range {
    Range { count, ..Range::prefixed(&list_prefix(producer)) }
}

/// The names of all three lists.
pub(crate) fn all_names() -> Range {
    Range::between([BY_IID][..].into(), End::before(&[BY_AGE + 1]))
}

pub(crate) fn iid_sub(producer: &[u8], iid: &[u8]) -> Sub {
    [&[BY_IID], &counted(producer)[..], iid].concat().into()
}

/// Returns the iid that `IDMPAUTO` gives to fields and values in any order. It is Redis' own, so a retry is
/// recognised after a migration too.
pub(crate) fn content_iid(strings: &[&[u8]]) -> Vec<u8> {
    let (mut sums, mut xors) = ([0_u64; 2], [0_u64; 2]);
    for [field, value] in strings.as_chunks().0 {
        let hash = hash128(&[field, &(field.len() as u64).to_le_bytes(), value]);
        for (half, bits) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            (sums[half], xors[half]) = (sums[half].wrapping_add(bits), xors[half] ^ bits);
        }
    }
    [0, 1].map(|half| (sums[half] ^ xors[1 - half].rotate_left(1)).to_le_bytes()).concat()
}

fn list_prefix(producer: Option<&[u8]>) -> Vec<u8> {
    producer.map_or(vec![BY_AGE], |it| [&[BY_PRODUCER], &counted(it)[..]].concat())
}

fn counted(name: &[u8]) -> Vec<u8> {
    [&(name.len() as u32).to_be_bytes(), name].concat()
}

fn split_counted(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*len) as usize)
}
