//! Finds the end of an RDB record. Records have no length prefix, so their self-delimiting parts
//! are skipped one by one.

use crate::commands::dump::{Source, kind};
use std::collections::BTreeMap;

/// The first bytes of records other than keys.
pub(super) mod opcode {
    /// Redis: the next key must not be evicted.
    pub(in crate::rdb) const NO_EVICTION: u8 = 241;
    /// Redis: the fields that later hashes share.
    pub(in crate::rdb) const TEMPLATE: u8 = 242;
    /// Slot imports in Valkey; per-key module metadata in Redis.
    pub(in crate::rdb) const SLOT_IMPORT_OR_KEY_META: u8 = 243;
    pub(in crate::rdb) const SLOT_INFO: u8 = 244;
    pub(in crate::rdb) const LIBRARY: u8 = 245;
    pub(in crate::rdb) const MODULE_AUX: u8 = 247;
    pub(in crate::rdb) const IDLE: u8 = 248;
    pub(in crate::rdb) const FREQUENCY: u8 = 249;
    pub(in crate::rdb) const ABOUT: u8 = 250;
    pub(in crate::rdb) const SIZES: u8 = 251;
    pub(in crate::rdb) const EXPIRY_MS: u8 = 252;
    pub(in crate::rdb) const EXPIRY_SECONDS: u8 = 253;
    pub(in crate::rdb) const DATABASE: u8 = 254;
    pub(in crate::rdb) const END: u8 = 255;
    /// The lowest opcode that any server uses.
    pub(in crate::rdb) const MIN: u8 = 220;
}

/// One part of a record.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    /// A length-encoded unsigned integer.
    Len,
    /// A string in any encoding.
    Text,
    /// A fixed number of bytes.
    Bytes(u8),
    /// A score as text.
    Score,
    /// A count, then that many repetitions of these parts.
    Many(&'static [Part]),
    /// Module data: tagged numbers and strings, terminated by tag 0.
    Module,
    /// The repeat count for a later [`Part::Counted`].
    Count,
    /// These parts, repeated according to the last [`Part::Count`].
    Counted(&'static [Part]),
    /// An element of an array: a tag, then a number or a string.
    Element,
    /// The id of a template, then a string for each of its fields.
    Values,
}

use Part::{Bytes, Count, Counted, Element, Len, Many, Module, Score, Text, Values};

/// The fields of a file's hash templates, by id.
pub(super) type Templates = BTreeMap<u64, Vec<Vec<u8>>>;

/// What a part counts besides its bytes, since it takes about that once decoded.
const ELEMENT_BYTES: u64 = 16;

/// A key's name.
pub(super) const NAME: &[Part] = &[Text];

const ID: Part = Bytes(16);
const TIME: Part = Bytes(8);

const NODES: Part = Many(&[Text, Text]);
const PENDING: Part = Many(&[ID, TIME, Len]);

/// A stream's nodes, length and last id; from 7.0 on also the first id, the greatest deleted one and the
/// number of entries added.
const STREAM: &[Part] = &[NODES, Len, Len, Len, Many(GROUP)];
const GROUP: &[Part] = &[Text, Len, Len, PENDING, Many(&[Text, TIME, Many(&[ID])])];

const STREAM_2: &[Part] = &[NODES, Len, Len, Len, Len, Len, Len, Len, Len, Many(GROUP_2)];
const GROUP_2: &[Part] = &[Text, Len, Len, Len, PENDING, Many(&[Text, TIME, Many(&[ID])])];

const STREAM_3: &[Part] = &[NODES, Len, Len, Len, Len, Len, Len, Len, Len, Many(GROUP_3)];
const GROUP_3: &[Part] = &[Text, Len, Len, Len, PENDING, Many(&[Text, TIME, TIME, Many(&[ID])])];

const PRODUCERS: Part = Many(&[Text, Many(&[Text, Len, Len])]);
const STREAM_4: &[Part] =
    &[NODES, Len, Len, Len, Len, Len, Len, Len, Len, Many(GROUP_3), Len, Len, PRODUCERS, Len, Len];
const STREAM_5: &[Part] = &[
    NODES,
    Len,
    Len,
    Len,
    Len,
    Len,
    Len,
    Len,
    Len,
    Many(&[
        Text,
        Len,
        Len,
        Len,
        PENDING,
        Many(&[Text, TIME, TIME, Many(&[ID])]),
        // What consumers gave back.
        Many(&[ID]),
    ]),
    Len,
    Len,
    PRODUCERS,
    Len,
    Len,
];

/// Returns the layout of a value after the key name; `None` for an unknown type.
pub(super) fn of_value(kind: u8, is_valkey: bool) -> Option<&'static [Part]> {
    Some(match kind {
        kind::STRING
        | kind::HASH_ZIPMAP
        | kind::LIST_ZIPLIST
        | kind::SET_INTSET
        | kind::ZSET_ZIPLIST
        | kind::HASH_ZIPLIST
        | kind::HASH_LISTPACK
        | kind::ZSET_LISTPACK
        | kind::SET_LISTPACK => &[Text],
        kind::LIST | kind::SET | kind::LIST_QUICKLIST => &[Many(&[Text])],
        kind::ZSET => &[Many(&[Text, Score])],
        kind::HASH => &[Many(&[Text, Text])],
        kind::ZSET_2 => &[Many(&[Text, Bytes(8)])],
        kind::MODULE => &[Len, Module],
        kind::LIST_QUICKLIST_2 => &[Many(&[Len, Text])],
        kind::STREAM_LISTPACKS => STREAM,
        kind::STREAM_LISTPACKS_2 => STREAM_2,
        kind::STREAM_LISTPACKS_3 => STREAM_3,
        // Valkey: fields, values, and when they expire.
        22 if is_valkey => &[Many(&[Text, Text, TIME])],
        // Valkey: paths with their fields, and members with when they expire.
        23 if is_valkey => &[Many(&[Text, Many(&[Text, Text])])],
        24 if is_valkey => &[Many(&[Text, TIME])],
        _ if is_valkey => return None,
        // Redis: hashes with field TTLs, plain or as a listpack.
        22 => &[Many(&[Len, Text, Text])],
        23 => &[Text],
        24 => &[TIME, Many(&[Len, Text, Text])],
        25 => &[TIME, Text],
        kind::STREAM_LISTPACKS_4 => STREAM_4,
        kind::STREAM_LISTPACKS_5 => STREAM_5,
        // An array: an optional insert position, then indexes and elements.
        28 => &[Count, Many(&[Len]), Counted(&[Len, Element])],
        kind::NAMED_TEMPLATE_LISTPACK => &[Text],
        kind::NAMED_TEMPLATE_ARRAY => &[Values],
        // A compressed bitmap, sets with member TTLs as a listpack or plain, and a rate limiter.
        33 => &[Len, Text],
        34 => &[TIME, Text],
        35 => &[TIME, Many(&[Len, Text])],
        36 => &[Len],
        // A timer of KeyDB: the script, when, how often, keys, arguments.
        kind::KEYDB_CRON => &[Text, TIME, TIME, Many(&[Text]), Many(&[Text])],
        _ => return None,
    })
}

/// Whether any run of a value's elements is a value too, to which commands can add the others.
pub(super) fn is_divisible(kind: u8) -> bool {
    use kind::{HASH, LIST, LIST_QUICKLIST, LIST_QUICKLIST_2, SET, ZSET, ZSET_2};
    matches!(kind, LIST | LIST_QUICKLIST | LIST_QUICKLIST_2 | SET | HASH | ZSET | ZSET_2)
}

/// Returns the layout of a non-key record.
pub(super) fn of_opcode(opcode: u8, is_valkey: bool) -> Option<&'static [Part]> {
    Some(match opcode {
        opcode::SLOT_IMPORT_OR_KEY_META if is_valkey => &[Text, Many(&[Len, Len])],
        opcode::SLOT_IMPORT_OR_KEY_META => &[Many(&[Bytes(4), Module])],
        opcode::NO_EVICTION if !is_valkey => &[],
        opcode::TEMPLATE if !is_valkey => &[Len, Many(&[Text])],
        opcode::SLOT_INFO => &[Len, Len, Len],
        opcode::LIBRARY => &[Text],
        opcode::MODULE_AUX => &[Len, Module],
        opcode::IDLE | opcode::DATABASE => &[Len],
        opcode::FREQUENCY => &[Bytes(1)],
        opcode::ABOUT => &[Text, Text],
        opcode::SIZES => &[Len, Len],
        opcode::EXPIRY_MS => &[Bytes(8)],
        opcode::EXPIRY_SECONDS => &[Bytes(4)],
        _ => return None,
    })
}

/// The bytes do not match the layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Malformed;

/// A resumable scan over the parts of a record.
#[derive(Debug)]
pub(super) struct Walk {
    /// The stack of nested sequences, innermost last.
    around: Vec<Round>,
    /// Bytes to skip before the next part.
    skip: u64,
    /// The value of the last [`Part::Count`].
    count: u64,
    /// The decompressed bytes at which the scan pauses between two elements.
    pause_bytes: u64,
    /// The elements and the decompressed bytes since the last pause.
    passed: (u64, u64),
    /// It has passed a string.
    has_text: bool,
}

#[derive(Debug)]
struct Round {
    parts: &'static [Part],
    next: usize,
    /// The remaining repetitions, including the current one.
    times: u64,
}

/// The decoded header of a part.
#[derive(Default)]
struct Begun {
    /// The length of the header.
    head: usize,
    /// Bytes that follow.
    skip: u64,
    /// What decompression adds to them.
    expansion: u64,
    /// Parts that follow, and how often.
    inner: Option<(&'static [Part], u64)>,
    /// Whether this part repeats.
    again: bool,
}

impl Walk {
    pub(super) fn new(parts: &'static [Part]) -> Self {
        Self {
            around: vec![Round { parts, next: 0, times: 1 }],
            skip: 0,
            count: 0,
            pause_bytes: u64::MAX,
            passed: (0, 0),
            has_text: false,
        }
    }

    pub(super) fn has_text(&self) -> bool {
        self.has_text
    }

    /// Makes the scan of a value that is only a sequence of elements pause after `bytes` more bytes.
    /// Returns the number of elements since the last call.
    pub(super) fn pause_after(&mut self, bytes: u64) -> u64 {
        self.pause_bytes = bytes;
        std::mem::take(&mut self.passed).0
    }

    /// Whether the scan waits for [`Self::pause_after`].
    pub(super) fn is_paused(&self) -> bool {
        let is_between = matches!(self.around[..], [_, Round { next: 0, .. }]);
        is_between && self.passed.0 > 0 && self.passed.1 >= self.pause_bytes
    }

    /// Scans the next bytes. Returns how many were consumed, and whether the record is complete.
    pub(super) fn pass(
        &mut self,
        bytes: &[u8],
        templates: &Templates,
    ) -> Result<(usize, bool), Malformed> {
        let mut at = 0;
        loop {
            let skipped = self.skip.min((bytes.len() - at) as u64);
            (at, self.skip) = (at + skipped as usize, self.skip - skipped);
            if self.skip > 0 || self.is_paused() {
                return Ok((at, false));
            }
            let Some(round) = self.around.last_mut() else { return Ok((at, true)) };
            let Some(&part) = round.parts.get(round.next) else {
                (round.next, round.times) = (0, round.times - 1);
                let is_last = round.times == 0;
                self.passed.0 += u64::from(self.around.len() == 2);
                if is_last {
                    self.around.pop();
                }
                continue;
            };
            let Some(begun) = begin(part, &bytes[at..], &mut self.count, templates)? else {
                return Ok((at, false));
            };
            self.has_text |= matches!(part, Text);
            round.next += usize::from(!begun.again);
            (at, self.skip) = (at + begun.head, begun.skip);
            let bytes = begun.skip.saturating_add(begun.expansion).saturating_add(ELEMENT_BYTES);
            self.passed.1 = self.passed.1.saturating_add(bytes);
            if let Some((parts, times @ 1..)) = begun.inner {
                self.around.push(Round { parts, next: 0, times });
            }
        }
    }
}

/// Decodes a part's header; `None` if more bytes are needed.
fn begin(
    part: Part,
    bytes: &[u8],
    count: &mut u64,
    templates: &Templates,
) -> Result<Option<Begun>, Malformed> {
    let begun = |head, inner| Begun { head, inner, ..Begun::default() };
    Ok(match part {
        Bytes(len) => Some(Begun { skip: u64::from(len), ..Begun::default() }),
        Len => length(bytes)?.map(|(_, head)| begun(head, None)),
        Text => text(bytes)?,
        // Lengths from 253 on encode NaN and the infinities.
        Score => bytes.first().map(|&len| Begun {
            head: 1,
            skip: if len < 253 { u64::from(len) } else { 0 },
            ..Begun::default()
        }),
        Many(parts) => length(bytes)?.map(|(times, head)| begun(head, Some((parts, times)))),
        Count => length(bytes)?.map(|(len, head)| {
            *count = len;
            begun(head, None)
        }),
        Counted(parts) => Some(begun(0, Some((parts, *count)))),
        Values => match length(bytes)? {
            None => None,
            Some((id, head)) => Some(begun(
                head,
                Some((&[Text], templates.get(&id).ok_or(Malformed)?.len() as u64)),
            )),
        },
        Element => match length(bytes)? {
            None => None,
            Some((0 | 3, head)) => Some(begun(head, Some((&[Text], 1)))),
            Some((1 | 2, head)) => Some(begun(head, Some((&[Bytes(8)], 1)))),
            Some(_) => return Err(Malformed),
        },
        Module => {
            let Some((tag, head)) = length(bytes)? else { return Ok(None) };
            let parts: &[Part] = match tag {
                0 => return Ok(Some(begun(head, None))),
                1 | 2 => &[Len],
                3 => &[Bytes(4)],
                4 => &[Bytes(8)],
                5 => &[Text],
                _ => return Err(Malformed),
            };
            Some(Begun { again: true, ..begun(head, Some((parts, 1))) })
        }
    })
}

/// Returns the encoded size of a length that has been scanned.
pub(super) fn length_bytes(bytes: &[u8]) -> usize {
    length(bytes).ok().flatten().expect("it has been scanned").1
}

/// Decodes a length and returns it with its encoded size; `None` if more bytes are needed.
fn length(bytes: &[u8]) -> Result<Option<(u64, usize)>, Malformed> {
    let Some(first) = bytes.first() else { return Ok(None) };
    let own = match first {
        0..0x40 => 1,
        0x40..0x80 => 2,
        0x80 => 5,
        0x81 => 9,
        _ => return Err(Malformed),
    };
    let Some(bytes) = bytes.get(..own) else { return Ok(None) };
    Ok(Some((Source::new(bytes).len().ok_or(Malformed)?, own)))
}

/// Decodes the header of a string.
fn text(bytes: &[u8]) -> Result<Option<Begun>, Malformed> {
    const COMPRESSED: u8 = 0xc3;
    let plain = |(skip, head)| Begun { head, skip, ..Begun::default() };
    Ok(match bytes.first() {
        None => None,
        Some(0xc0) => Some(plain((1, 1))),
        Some(0xc1) => Some(plain((2, 1))),
        Some(0xc2) => Some(plain((4, 1))),
        Some(&COMPRESSED) => {
            let Some((skip, first)) = length(&bytes[1..])? else { return Ok(None) };
            length(&bytes[1 + first..])?.map(|(len, second)| Begun {
                expansion: len.saturating_sub(skip),
                ..plain((skip, 1 + first + second))
            })
        }
        Some(_) => length(bytes)?.map(plain),
    })
}
