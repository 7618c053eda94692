//! Streams in RDB form. `len` is an RDB length, `string` an RDB string, and times are u64 LE, ms.
//!
//! ```text
//! nodes len, each: its master id 16 B BE as string │ listpack as string
//! entries len │ last id │ from 7.0: first id, greatest deleted id, entries added len
//! groups len, each:
//!   name string │ last id │ from 7.0: entries read len
//!   pending len, each: id 16 B BE │ delivered time │ deliveries len
//!   consumers len, each:
//!     name string │ seen time │ from 7.2: active time
//!     pending len, each: id 16 B BE
//!   from 8.8: entries that consumers gave back len, each: id 16 B BE
//! from 8.6: how long and how many ids of producers are kept: len, len │ producers len, each:
//!     name string │ records len, each: iid string │ id
//!   ids that came len │ that came again len
//! ids without a width: milliseconds len, number len
//!
//! listpack: entries, deleted ones │ number of fields │ fields … │ 0, then for each entry
//!   flags: 1 deleted, 2 the fields above │ id minus the master's: ms, number
//!   number of fields and fields with values, or only values │ how many elements since the flags
//! ```

use super::kind;
use super::listpack::{self, Builder};
use super::packed::Element;
use super::rdb_read::Source;
use super::rdb_write::{put_len, put_string};
use crate::types::stream::portable::{
    self, PortableConsumer, PortableGroup, PortablePending, PortableStream, fields, strings,
};
use crate::types::stream::producers::{Producers, Record, Window};
use std::borrow::Cow;
use std::collections::BTreeMap;

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// The limits of one stream node, as in Redis' defaults.
const NODE_ENTRIES_MAX: usize = 100;
const NODE_BYTES_MAX: usize = 4096;

/// How many bytes a stream's entries may take for each byte of the payload. The fields that a
/// node names once are written out for each of its entries, and compression adds to that.
const EXPANSION_MAX: usize = 512;

/// The window of a stream that has had no producer.
const DEFAULT_WINDOW: Window = Window { seconds: 100, iids: 100 };

/// Which of the layouts a stream has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Layout {
    /// Redis 5 and 6.
    First,
    /// Redis 7.0, with counters.
    Counters,
    /// Redis 7.2, with the active times of consumers.
    ActiveTimes,
    /// Redis 8.6, with idempotent producers.
    Producers,
    /// Redis 8.8, with entries that consumers gave back.
    GivenBack,
}

// --- writing ---------------------------------------------------------------------------------

impl Layout {
    /// Returns the oldest layout that Quorate writes and that keeps all of a stream.
    pub(super) fn keeping(stream: &PortableStream<'_>) -> Self {
        let has_given_back =
            stream.groups.iter().flat_map(|it| &it.pending).any(|it| it.owner.is_none());
        if has_given_back || stream.producers.is_some() { Self::GivenBack } else { Self::Counters }
    }
}

/// Appends the type and the value. [`Layout::Counters`] has no producers.
pub(super) fn write(out: &mut Vec<u8>, stream: &PortableStream<'_>, layout: Layout) {
    let (nodes, is_full) = (nodes(&stream.entries), layout == Layout::GivenBack);
    out.push(if is_full { kind::STREAM_LISTPACKS_5 } else { kind::STREAM_LISTPACKS_2 });
    put_len(out, nodes.len() as u64);
    write_nodes(out, &nodes);
    write_trailer(out, stream, stream.entries.len(), stream.entries.first().map(|it| it.0));
    for group in &stream.groups {
        let mut writer = GroupWriter::begin(out, group, group.pending.len());
        group.pending.iter().for_each(|pending| writer.add(out, pending));
        writer.finish(out, layout);
    }
    if is_full {
        write_producers(out, stream.producers.as_ref());
    }
}

fn write_producers(out: &mut Vec<u8>, producers: Option<&(Producers, Vec<Record>)>) {
    let state = producers.map_or(Producers::new(DEFAULT_WINDOW), |it| it.0);
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for record in producers.iter().flat_map(|it| &it.1) {
        by_name.entry(&record.producer).or_default().push(record);
    }
    [state.window.seconds, state.window.iids, by_name.len() as u64]
        .into_iter()
        .for_each(|it| put_len(out, it));
    for (name, records) in by_name {
        put_string(out, name);
        put_len(out, records.len() as u64);
        for record in records {
            put_string(out, &record.iid);
            put_id(out, portable::number(record.id));
        }
    }
    [state.added, state.duplicates].into_iter().for_each(|it| put_len(out, it));
}

pub(super) fn write_nodes(out: &mut Vec<u8>, nodes: &[&[Entry<'_>]]) {
    for node in nodes {
        put_string(out, &node[0].0.to_be_bytes());
        put_string(out, &write_node(node));
    }
}

/// Appends what follows the nodes, which hold `len` entries, up to the first group.
pub(super) fn write_trailer(
    out: &mut Vec<u8>,
    stream: &PortableStream<'_>,
    len: usize,
    first: Option<u128>,
) {
    put_len(out, len as u64);
    put_id(out, stream.last);
    put_id(out, first.unwrap_or(0));
    put_id(out, stream.max_deleted);
    put_len(out, stream.added.unwrap_or(len as u64));
    put_len(out, stream.groups.len() as u64);
}

type Entry<'a> = (u128, Cow<'a, [u8]>);

/// Splits the entries into nodes.
pub(super) fn nodes<'s, 'a>(entries: &'s [Entry<'a>]) -> Vec<&'s [Entry<'a>]> {
    let mut nodes = Vec::new();
    let (mut from, mut bytes) = (0, 0);
    for (at, (_, fields)) in entries.iter().enumerate() {
        bytes += fields.len();
        if at > from && (bytes > NODE_BYTES_MAX || at - from == NODE_ENTRIES_MAX) {
            nodes.push(&entries[from..at]);
            (from, bytes) = (at, fields.len());
        }
    }
    if from < entries.len() {
        nodes.push(&entries[from..]);
    }
    nodes
}

fn write_node(entries: &[Entry<'_>]) -> Vec<u8> {
    let (master, first) = &entries[0];
    let first = strings(first);
    let master_fields = || first.iter().step_by(2);
    let mut pack = Builder::new();
    pack.number(entries.len() as i64);
    pack.number(0);
    pack.number(first.len() as i64 / 2);
    master_fields().for_each(|field| pack.text(field));
    pack.number(0);
    for (id, fields) in entries {
        let strings = strings(fields);
        let same = strings.iter().step_by(2).eq(master_fields());
        pack.number(if same { SAME_FIELDS } else { 0 });
        pack.number(((id >> 64) as i64).wrapping_sub((master >> 64) as i64));
        pack.number((*id as i64).wrapping_sub(*master as i64));
        if same {
            strings.iter().skip(1).step_by(2).for_each(|value| pack.text(value));
            pack.number(strings.len() as i64 / 2 + 3);
        } else {
            pack.number(strings.len() as i64 / 2);
            strings.iter().for_each(|string| pack.text(string));
            pack.number(strings.len() as i64 + 4);
        }
    }
    pack.finish()
}

/// Writes a group whose pending entries arrive one by one.
pub(super) struct GroupWriter<'a> {
    consumers: &'a [PortableConsumer<'a>],
    owned: Vec<Vec<u128>>,
    /// The entries that were given back, each after its place in their order.
    given_back: Vec<(u64, u128)>,
}

impl<'a> GroupWriter<'a> {
    pub(super) fn begin(out: &mut Vec<u8>, group: &'a PortableGroup<'_>, pending: usize) -> Self {
        put_string(out, &group.name);
        put_id(out, group.last);
        put_len(out, group.entries_read.unwrap_or(u64::MAX));
        put_len(out, pending as u64);
        Self {
            consumers: &group.consumers,
            owned: vec![Vec::new(); group.consumers.len()],
            given_back: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, out: &mut Vec<u8>, pending: &PortablePending) {
        out.extend_from_slice(&pending.id.to_be_bytes());
        out.extend_from_slice(&pending.owner.map_or(0, |_| pending.delivered).to_le_bytes());
        put_len(out, pending.deliveries);
        match pending.owner {
            Some(owner) => self.owned[owner].push(pending.id),
            None => self.given_back.push((pending.delivered, pending.id)),
        }
    }

    /// In [`Layout::Counters`], a consumer without a name gets the entries that were given back. They have
    /// been idle since 1970, so anybody can still claim them.
    pub(super) fn finish(mut self, out: &mut Vec<u8>, layout: Layout) {
        self.given_back.sort_unstable();
        let given_back = Vec::from_iter(self.given_back.iter().map(|it| it.1));
        let mut consumers = Vec::from_iter(self.consumers.iter().cloned().zip(self.owned));
        if layout < Layout::GivenBack && !given_back.is_empty() {
            if consumers.first().is_none_or(|it| !it.0.name.is_empty()) {
                consumers.insert(
                    0,
                    (PortableConsumer { name: b"".into(), seen: 0, active: None }, Vec::new()),
                );
            }
            consumers[0].1.extend(&given_back);
        }
        put_len(out, consumers.len() as u64);
        for (consumer, owned) in consumers {
            put_string(out, &consumer.name);
            out.extend_from_slice(&consumer.seen.to_le_bytes());
            if layout >= Layout::ActiveTimes {
                out.extend_from_slice(&consumer.active.unwrap_or(u64::MAX).to_le_bytes());
            }
            put_wide_ids(out, &owned);
        }
        if layout >= Layout::GivenBack {
            put_wide_ids(out, &given_back);
        }
    }
}

fn put_wide_ids(out: &mut Vec<u8>, ids: &[u128]) {
    put_len(out, ids.len() as u64);
    ids.iter().for_each(|id| out.extend_from_slice(&id.to_be_bytes()));
}

fn put_id(out: &mut Vec<u8>, id: u128) {
    put_len(out, (id >> 64) as u64);
    put_len(out, id as u64);
}

// --- reading ---------------------------------------------------------------------------------

/// Decodes a stream. `payload_bytes` bounds its decoded size.
pub(super) fn read(
    source: &mut Source<'_>,
    layout: Layout,
    payload_bytes: usize,
) -> Option<PortableStream<'static>> {
    let mut stream = PortableStream::default();
    let budget = payload_bytes.saturating_mul(EXPANSION_MAX).min(source.expansion_bytes);
    let mut entries = Entries { entries: Vec::new(), budget };
    for _ in 0..source.len()? {
        let master = u128::from_be_bytes(source.string()?.as_ref().try_into().ok()?);
        entries.read_node(master, &source.string()?)?;
    }
    stream.entries = entries.entries;
    // Early builds of Redis 5 stored a wrong length, and Redis loads their files.
    if source.len()? != stream.entries.len() as u64 && layout != Layout::First {
        return None;
    }
    stream.last = id(source)?;
    if layout >= Layout::Counters {
        // The first id follows from the entries.
        id(source)?;
        stream.max_deleted = id(source)?;
        stream.added = Some(source.len()?);
    }
    for _ in 0..source.len()? {
        stream.groups.push(read_group(source, layout)?);
    }
    if layout >= Layout::Producers {
        let window = Window { seconds: source.len()?, iids: source.len()? };
        let mut records = Vec::new();
        for _ in 0..source.len()? {
            let producer = source.string()?;
            for _ in 0..source.len()? {
                // Each record repeats the name.
                source.expansion_bytes = source.expansion_bytes.checked_sub(producer.len())?;
                let iid = source.string()?.into_owned();
                records.push(Record {
                    producer: producer.to_vec(),
                    iid,
                    id: portable::id(id(source)?),
                });
            }
        }
        let state = Producers { window, added: source.len()?, duplicates: source.len()? };
        let is_used = state != Producers::new(DEFAULT_WINDOW) || !records.is_empty();
        stream.producers = is_used.then_some((state, records));
    }
    Some(stream)
}

struct Entries {
    entries: Vec<(u128, Cow<'static, [u8]>)>,
    /// The remaining byte budget for entries.
    budget: usize,
}

impl Entries {
    /// Appends the entries of one node.
    fn read_node(&mut self, master: u128, pack: &[u8]) -> Option<()> {
        let elements = listpack::elements(pack)?;
        let mut elements = elements.into_iter();
        let number = |from: &mut std::vec::IntoIter<Element<'_>>| from.next()?.number();
        let claimed = usize::try_from(number(&mut elements)?).ok()?;
        let deleted = usize::try_from(number(&mut elements)?).ok()?;
        let width = usize::try_from(number(&mut elements)?).ok()?;
        if width > elements.len() {
            return None;
        }
        let master_fields: Vec<Cow<'_, [u8]>> =
            elements.by_ref().take(width).map(Element::text).collect();
        if number(&mut elements)? != 0 {
            return None;
        }
        let (mut live, mut dead) = (0, 0);
        while elements.len() > 0 {
            let before = elements.len();
            let flags = number(&mut elements)?;
            let (ms, seq) = (number(&mut elements)?, number(&mut elements)?);
            let same = flags & SAME_FIELDS != 0;
            let width = if same { width } else { usize::try_from(number(&mut elements)?).ok()? };
            let count = if same { width } else { width.checked_mul(2)? };
            if flags & !(DELETED | SAME_FIELDS) != 0 || width == 0 || count > elements.len() {
                return None;
            }
            let mut own = elements.by_ref().take(count).map(Element::text);
            let strings: Vec<Cow<'_, [u8]>> = if same {
                let fields = master_fields.iter().map(|field| Cow::Borrowed(&**field));
                fields.zip(own).flat_map(|(field, value)| [field, value]).collect()
            } else {
                own.by_ref().collect()
            };
            let read = before - elements.len();
            if number(&mut elements)? != read as i64 {
                return None;
            }
            if flags & DELETED != 0 {
                dead += 1;
                continue;
            }
            live += 1;
            let bytes: usize = strings.iter().map(|string| string.len()).sum();
            self.budget = self.budget.checked_sub(bytes)?;
            let ms = ((master >> 64) as u64).wrapping_add_signed(ms);
            let seq = (master as u64).wrapping_add_signed(seq);
            self.entries.push((u128::from(ms) << 64 | u128::from(seq), fields(&strings).into()));
        }
        (live == claimed && dead == deleted).then_some(())
    }
}

fn read_group(source: &mut Source<'_>, layout: Layout) -> Option<PortableGroup<'static>> {
    let name = source.string()?.into_owned().into();
    let last = id(source)?;
    let entries_read = match layout {
        Layout::First => None,
        _ => Some(source.len()?).filter(|&read| read != u64::MAX),
    };
    let mut pending = Vec::new();
    for _ in 0..source.len()? {
        pending.push(PortablePending {
            id: wide_id(source)?,
            // Set below, when the entry is listed again.
            owner: Some(usize::MAX),
            delivered: source.u64()?,
            deliveries: source.len()?,
        });
    }
    pending.sort_unstable_by_key(|pending| pending.id);
    if !pending.is_sorted_by(|a, b| a.id < b.id) {
        return None;
    }
    let mut settle = |id: u128, owner: Option<usize>, place: Option<u64>| {
        let at = pending.binary_search_by_key(&id, |pending| pending.id).ok()?;
        let it = Some(&mut pending[at]).filter(|it| it.owner == Some(usize::MAX))?;
        (it.owner, it.delivered) = (owner, place.unwrap_or(it.delivered));
        Some(())
    };
    let mut consumers = Vec::new();
    for owner in 0..usize::try_from(source.len()?).ok()? {
        let name = source.string()?.into_owned().into();
        let seen = source.u64()?;
        let active = match layout {
            Layout::First | Layout::Counters => Some(seen),
            _ => Some(source.u64()?).filter(|&active| active != u64::MAX),
        };
        consumers.push(PortableConsumer { name, seen, active });
        for _ in 0..source.len()? {
            settle(wide_id(source)?, Some(owner), None)?;
        }
    }
    if layout >= Layout::GivenBack {
        for place in 0..source.len()? {
            settle(wide_id(source)?, None, Some(place))?;
        }
    }
    // Pending entries that were not listed are rejected later.
    Some(PortableGroup { name, last, entries_read, consumers, pending })
}

fn id(source: &mut Source<'_>) -> Option<u128> {
    Some(u128::from(source.len()?) << 64 | u128::from(source.len()?))
}

fn wide_id(source: &mut Source<'_>) -> Option<u128> {
    Some(u128::from_be_bytes(source.take(16)?.try_into().expect("sixteen bytes were taken")))
}
