//! Decodes the types of Redis 7.4 from any RDB encoding. The input is untrusted: malformed values
//! are rejected, and allocation follows the actual data, never a claimed length.

use super::packed::{self, Element, signed};
use super::stream::{self, Layout};
use super::{VALKEY_VERSION_MIN, is_known};
use super::{kind, listpack, lzf, ziplist};
use crate::commands::{list, set};
use crate::parse;
use crate::settings::Settings;
use crate::types::hash::{self, Field};
use crate::types::stream::portable::PortableStream;
use crate::types::zset;
use crate::value::Value;
use crate::value::sorted::{Sub, Val};
use quorate_base::codec::Reader;
use quorate_base::limits::VALUE_BYTES_MAX;
use std::borrow::Cow;

/// A decoded value, independent of its encoding.
enum Content {
    String(Vec<u8>),
    List(Vec<Val>),
    Set(Vec<Sub>),
    Hash(Vec<Field>),
    Zset(Vec<(Sub, f64)>),
    Stream(PortableStream<'static>),
}

/// Decodes a value; `None` if it is malformed or has trailing bytes.
pub(crate) fn read(bytes: &[u8], version: u16, settings: &Settings) -> Option<Value> {
    let mut source = Source {
        reader: Reader::new(bytes),
        expansion_bytes: settings.expanded_bytes_max,
        memory: (!settings.has_first_rules).then_some(&settings.memory),
    };
    let kind = source.reader.u8()?;
    let content = match kind {
        _ if !is_known(kind, version) => return None,
        kind::VALKEY_HASH_TIMES if version >= VALKEY_VERSION_MIN => Content::Hash(
            source.many(|it| timed(pair(&it.string()?, &it.string()?)?, it.u64()? as i64, -1))?,
        ),
        _ => read_content(&mut source, kind, bytes.len())?,
    };
    let is_newer = kind >= kind::TEMPLATE_LISTPACK
        || matches!(&content, Content::Stream(it) if Layout::keeping(it) == Layout::GivenBack);
    if is_newer && settings.has_fixed_options {
        return None;
    }
    if !source.reader.is_empty() {
        return None;
    }
    into_value(content, settings)
}

fn read_content(source: &mut Source<'_>, kind: u8, payload_bytes: usize) -> Option<Content> {
    Some(match kind {
        kind::STRING => Content::String(source.string()?.into_owned()),
        kind::LIST => Content::List(source.many(|s| Some(Val::from_slice(&s.string()?)))?),
        kind::SET => Content::Set(source.many(|s| Some(Sub::from_slice(&s.string()?)))?),
        kind::HASH => Content::Hash(source.many(|s| pair(&s.string()?, &s.string()?))?),
        kind::ZSET => {
            Content::Zset(source.many(|s| Some((Sub::from_slice(&s.string()?), s.text_score()?)))?)
        }
        kind::ZSET_2 => {
            Content::Zset(source.many(|s| Some((Sub::from_slice(&s.string()?), s.score()?)))?)
        }
        kind::LIST_ZIPLIST => Content::List(texts(&ziplist::elements(&source.string()?)?)),
        kind::LIST_QUICKLIST => Content::List(quicklist(source, |source, out| {
            out.extend(texts(&ziplist::elements(&source.string()?)?));
            Some(())
        })?),
        kind::LIST_QUICKLIST_2 => Content::List(quicklist(source, quicklist_node)?),
        kind::SET_INTSET => {
            let string = source.string()?;
            Content::Set(packed::intset(&string)?.map(decimal).collect())
        }
        kind::SET_LISTPACK => Content::Set(texts(&listpack::elements(&source.string()?)?)),
        kind::HASH_ZIPMAP => {
            let string = source.string()?;
            let pairs = packed::zipmap(&string)?;
            Content::Hash(pairs.into_iter().map(|(f, v)| pair(f, v)).collect::<Option<_>>()?)
        }
        kind::HASH_ZIPLIST => Content::Hash(fields(&ziplist::elements(&source.string()?)?)?),
        kind::HASH_LISTPACK => Content::Hash(fields(&listpack::elements(&source.string()?)?)?),
        kind::HASH_TIMES_1 => Content::Hash(source.many(|it| timed_field(it, 0))?),
        kind::HASH_LISTPACK_TIMES_1 => Content::Hash(timed_fields(&source.string()?)?),
        // The earliest time comes first.
        kind::HASH_TIMES => {
            let base = source.u64()?.saturating_sub(1);
            Content::Hash(source.many(|it| timed_field(it, base))?)
        }
        kind::HASH_LISTPACK_TIMES => {
            source.u64()?;
            Content::Hash(timed_fields(&source.string()?)?)
        }
        kind::TEMPLATE_LISTPACK | kind::TEMPLATE_ARRAY => {
            let fields = match source.len()? {
                0 => listpack_texts(&source.string()?)?,
                1 => source.many(|it| Some(it.string()?.into_owned()))?,
                _ => return None,
            };
            let values: Vec<Vec<u8>> = match kind {
                // The first element is the template's id.
                kind::TEMPLATE_LISTPACK => {
                    listpack_texts(&source.string()?)?.into_iter().skip(1).collect()
                }
                _ => fields
                    .iter()
                    .map(|_| Some(source.string()?.into_owned()))
                    .collect::<Option<_>>()?,
            };
            (fields.len() == values.len()).then_some(())?;
            Content::Hash(
                fields.iter().zip(&values).map(|(f, v)| pair(f, v)).collect::<Option<_>>()?,
            )
        }
        kind::ZSET_ZIPLIST => Content::Zset(scores(&ziplist::elements(&source.string()?)?)?),
        kind::ZSET_LISTPACK => Content::Zset(scores(&listpack::elements(&source.string()?)?)?),
        kind::STREAM_LISTPACKS => {
            Content::Stream(stream::read(source, Layout::First, payload_bytes)?)
        }
        kind::STREAM_LISTPACKS_2 => {
            Content::Stream(stream::read(source, Layout::Counters, payload_bytes)?)
        }
        kind::STREAM_LISTPACKS_3 => {
            Content::Stream(stream::read(source, Layout::ActiveTimes, payload_bytes)?)
        }
        kind::STREAM_LISTPACKS_4 => {
            Content::Stream(stream::read(source, Layout::Producers, payload_bytes)?)
        }
        kind::STREAM_LISTPACKS_5 => {
            Content::Stream(stream::read(source, Layout::GivenBack, payload_bytes)?)
        }
        _ => return None,
    })
}

/// Validates and converts the content. Only strings and streams may be empty, and members and
/// fields must be unique.
fn into_value(content: Content, settings: &Settings) -> Option<Value> {
    match content {
        Content::String(string) => Some(Value::String(string, false)),
        Content::List(elements) => (!elements.is_empty()).then(|| list::value(settings, &elements)),
        Content::Set(mut members) => {
            let unique = sort_unique(&mut members, |member| member);
            unique.then(|| set::value(settings, members))
        }
        Content::Hash(mut pairs) => {
            let unique = sort_unique(&mut pairs, |(field, ..)| field);
            unique.then(|| hash::value(settings, pairs))
        }
        Content::Zset(mut pairs) => {
            let numbers = pairs.iter().all(|(_, score)| !score.is_nan());
            let unique = sort_unique(&mut pairs, |(member, _)| member);
            (numbers && unique).then(|| zset::value(settings, &pairs))
        }
        Content::Stream(stream) if settings.clamps_streams => stream.clamped().into_value(),
        Content::Stream(stream) => stream.into_value(),
    }
}

/// Sorts `items`; false if there are none or two have the same name.
fn sort_unique<T>(items: &mut [T], name: impl Fn(&T) -> &Sub) -> bool {
    items.sort_unstable_by(|a, b| name(a).cmp(name(b)));
    !items.is_empty() && items.is_sorted_by(|a, b| name(a) < name(b))
}

fn quicklist(
    source: &mut Source<'_>,
    node: impl Fn(&mut Source<'_>, &mut Vec<Val>) -> Option<()>,
) -> Option<Vec<Val>> {
    let mut elements = Vec::new();
    for _ in 0..source.len()? {
        node(source, &mut elements)?;
    }
    Some(elements)
}

/// A node of Redis 7: one large element as it is, or a listpack.
fn quicklist_node(source: &mut Source<'_>, out: &mut Vec<Val>) -> Option<()> {
    const PLAIN: u64 = 1;
    const PACKED: u64 = 2;
    match source.len()? {
        PLAIN => out.push(Val::from_slice(&source.string()?)),
        PACKED => out.extend(texts(&listpack::elements(&source.string()?)?)),
        _ => return None,
    }
    Some(())
}

/// Returns the elements of a listpack as strings.
pub(crate) fn listpack_texts(pack: &[u8]) -> Option<Vec<Vec<u8>>> {
    Some(texts(&listpack::elements(pack)?))
}

fn texts<T: for<'t> From<&'t [u8]>>(elements: &[Element<'_>]) -> Vec<T> {
    elements.iter().map(|element| T::from(&element.text())).collect()
}

fn fields(elements: &[Element<'_>]) -> Option<Vec<Field>> {
    let (pairs, []) = elements.as_chunks::<2>() else { return None };
    pairs.iter().map(|[field, value]| pair(&field.text(), &value.text())).collect()
}

/// Reads a field whose expiry is an offset from `base`, or 0 for none.
fn timed_field(source: &mut Source<'_>, base: u64) -> Option<Field> {
    let offset = source.len()?;
    let at = if offset == 0 { 0 } else { base.checked_add(offset)?.try_into().ok()? };
    timed(pair(&source.string()?, &source.string()?)?, at, 0)
}

/// Reads a listpack of fields, values and expiry times.
fn timed_fields(listpack: &[u8]) -> Option<Vec<Field>> {
    let elements = listpack::elements(listpack)?;
    let (fields, []) = elements.as_chunks::<3>() else { return None };
    fields
        .iter()
        .map(|[field, value, at]| timed(pair(&field.text(), &value.text())?, at.number()?, 0))
        .collect()
}

fn timed((field, value, _): Field, at: i64, never: i64) -> Option<Field> {
    Some((field, value, if at == never { None } else { Some(u64::try_from(at).ok()?.max(1)) }))
}

fn scores(elements: &[Element<'_>]) -> Option<Vec<(Sub, f64)>> {
    let (pairs, []) = elements.as_chunks::<2>() else { return None };
    let score = |element: &Element<'_>| match *element {
        Element::Number(number) => Some(number as f64),
        Element::Text(text) => parse::number(text),
    };
    pairs.iter().map(|[name, at]| Some((Sub::from_slice(&name.text()), score(at)?))).collect()
}

fn pair(field: &[u8], value: &[u8]) -> Option<Field> {
    Some((Sub::from_slice(field), Val::from_slice(value), None))
}

fn decimal(number: i64) -> Sub {
    Sub::from_slice(&Element::Number(number).text())
}

/// A cursor over a payload.
pub(crate) struct Source<'a> {
    reader: Reader<'a>,
    /// The remaining budget for decompression.
    pub(super) expansion_bytes: usize,
    /// Learns that a value expands to more.
    memory: Option<&'a quorate_base::budget::Account>,
}

/// What the first byte of a string says.
enum Head {
    /// The string has this many bytes.
    Len(u64),
    /// A number of this many bytes.
    Number(usize),
    Compressed,
}

impl<'a> Source<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { reader: Reader::new(bytes), expansion_bytes: usize::MAX, memory: None }
    }

    pub(crate) fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.reader.take(len)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.reader.u64()
    }

    /// Reads a length-encoded unsigned integer.
    pub(crate) fn len(&mut self) -> Option<u64> {
        match self.head()? {
            Head::Len(len) => Some(len),
            Head::Number(_) | Head::Compressed => None,
        }
    }

    fn head(&mut self) -> Option<Head> {
        let head = self.reader.u8()?;
        let low = u64::from(head & 0x3f);
        Some(match head {
            0..0x40 => Head::Len(low),
            0x40..0x80 => Head::Len(low << 8 | u64::from(self.reader.u8()?)),
            0x80 => Head::Len(u64::from(self.reader.u32()?.swap_bytes())),
            0x81 => Head::Len(self.reader.u64()?.swap_bytes()),
            0xc0 => Head::Number(1),
            0xc1 => Head::Number(2),
            0xc2 => Head::Number(4),
            0xc3 => Head::Compressed,
            _ => return None,
        })
    }

    /// Reads a string in any encoding.
    pub(crate) fn string(&mut self) -> Option<Cow<'a, [u8]>> {
        match self.head()? {
            Head::Len(len) => Some(Cow::Borrowed(self.reader.take(usize::try_from(len).ok()?)?)),
            Head::Number(width) => Some(Element::Number(signed(self.reader.take(width)?)).text()),
            Head::Compressed => {
                let compressed = usize::try_from(self.len()?).ok()?;
                let len =
                    usize::try_from(self.len()?).ok().filter(|&len| len <= VALUE_BYTES_MAX)?;
                if len > self.expansion_bytes {
                    self.memory?.charge(usize::MAX).ok()?;
                }
                self.expansion_bytes -= len;
                lzf::decompress(self.reader.take(compressed)?, len).map(Cow::Owned)
            }
        }
    }

    /// Reads a length-prefixed sequence.
    fn many<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let len = self.len()?;
        // Every item takes a byte at least.
        if len > self.reader.rest().len() as u64 {
            return None;
        }
        (0..len).map(|_| item(self)).collect()
    }

    /// A score in binary.
    fn score(&mut self) -> Option<f64> {
        self.reader.u64().map(f64::from_bits)
    }

    /// A score as Redis before 4 wrote it: text after its length, or a length that stands for
    /// infinity.
    fn text_score(&mut self) -> Option<f64> {
        match self.reader.u8()? {
            255 => Some(f64::NEG_INFINITY),
            254 => Some(f64::INFINITY),
            253 => None,
            len => parse::number(self.reader.take(usize::from(len))?),
        }
    }
}
