//! One value as Redis writes it into an RDB file: a type byte and then what the type says. Only
//! encodings that every Redis since 7.0 reads are written, and the plain ones among them: the
//! server that reads them chooses its own encodings.

use super::kind;
use super::stream;
use crate::commands::zset::Members;
use crate::parse;
use crate::types::hash::{self, Fields};
use crate::types::stream::portable::PortableStream;
use crate::value::entry::{Coll, Entry, Kind};

/// The longest text that may be a 32-bit number.
const NUMBER_TEXT_MAX: usize = 11;

/// Appends the value of a live entry.
pub(crate) fn write(out: &mut Vec<u8>, entry: &Entry) {
    let Some(coll) = entry.coll() else {
        out.push(kind::STRING);
        put_string(out, entry.value().expect("a live entry has a value or elements"));
        return;
    };
    if coll.kind() == Kind::Stream {
        return stream::write(out, &PortableStream::of(coll), stream::Layout::Counters);
    }
    put_header(out, coll, 0);
    put_elements(out, coll);
}

/// Like [`write`], but keeps the parts of a stream that only Redis 8.8 and later read.
pub(super) fn write_whole(out: &mut Vec<u8>, entry: &Entry) {
    match entry.coll().filter(|it| it.kind() == Kind::Stream).map(PortableStream::of) {
        Some(it) => stream::write(out, &it, stream::Layout::keeping(&it)),
        None => write(out, entry),
    }
}

/// Appends the type and the length, which for a stream is that of its `nodes`. Field TTLs need Redis 7.4.
pub(super) fn put_header(out: &mut Vec<u8>, coll: &Coll, nodes: usize) {
    let earliest = hash::earliest(coll);
    let (tag, len) = match coll.kind() {
        Kind::String => unreachable!("a collection is no string"),
        Kind::List => (kind::LIST, coll.len()),
        Kind::Set => (kind::SET, coll.len()),
        Kind::Zset => (kind::ZSET_2, coll.len() / 2),
        Kind::Hash => {
            (earliest.map_or(kind::HASH, |_| kind::HASH_TIMES), Fields::new(coll, 0).len())
        }
        Kind::Stream => (kind::STREAM_LISTPACKS_2, nodes),
    };
    out.push(tag);
    out.extend(earliest.into_iter().flat_map(u64::to_le_bytes));
    put_len(out, len as u64);
}

/// Appends the loaded elements. The reader removes the fields that have expired.
pub(super) fn put_elements(out: &mut Vec<u8>, coll: &Coll) {
    let (elements, fields) = (coll.elements(), Fields::new(coll, 0));
    match coll.kind() {
        Kind::String => unreachable!("a collection is no string"),
        Kind::List => elements.iter().for_each(|(_, element)| put_string(out, element)),
        Kind::Set => elements.iter().for_each(|(member, _)| put_string(out, member)),
        Kind::Hash => {
            for (field, value) in fields.iter() {
                if let Some(earliest) = hash::earliest(coll) {
                    put_len(
                        out,
                        fields.expiry(&field).map_or(0, |at| at.saturating_sub(earliest) + 1),
                    );
                }
                put_string(out, &field);
                put_string(out, value);
            }
        }
        // From the greatest score down, as Redis does: it inserts at the head of its skiplist.
        Kind::Zset => {
            let ordered = (elements.rank(Kind::Zset.ranked_prefix().0), elements.len());
            for (member, score) in Members::of(coll).at(ordered).rev() {
                put_string(out, member);
                out.extend_from_slice(&score.to_le_bytes());
            }
        }
        Kind::Stream => stream::write_nodes(out, &stream::nodes(&PortableStream::of(coll).entries)),
    }
}

/// Appends a length of 1, 2, 5 or 9 bytes.
pub(crate) fn put_len(out: &mut Vec<u8>, len: u64) {
    if len < 1 << 6 {
        out.push(len as u8);
    } else if len < 1 << 14 {
        out.extend_from_slice(&(len as u16 | 1 << 14).to_be_bytes());
    } else if let Ok(len) = u32::try_from(len) {
        out.push(0x80);
        out.extend_from_slice(&len.to_be_bytes());
    } else {
        out.push(0x81);
        out.extend_from_slice(&len.to_be_bytes());
    }
}

/// Appends a string, as a number if it is one of up to 32 bits.
pub(crate) fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    let number = if string.len() <= NUMBER_TEXT_MAX { parse::integer(string) } else { None };
    match number.and_then(|number| i32::try_from(number).ok()) {
        Some(number) => {
            let bytes = number.to_le_bytes();
            let (width, head) = match number {
                -0x80..0x80 => (1, 0xc0),
                -0x8000..0x8000 => (2, 0xc1),
                _ => (4, 0xc2),
            };
            out.push(head);
            out.extend_from_slice(&bytes[..width]);
        }
        None => {
            put_len(out, string.len() as u64);
            out.extend_from_slice(string);
        }
    }
}
