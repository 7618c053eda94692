//! A streaming RDB parser. It accepts chunks of any size and yields keys with `RESTORE` payloads.
//!
//! Values are delimited but not decoded, so parsing is about as fast as checksumming. One value is
//! buffered at a time, and allocation follows the actual data, never a claimed length. Values over
//! the caller's limit are skipped.

use super::shape::{self, Malformed, Templates, Walk, opcode};
use crate::commands::dump::{self, CRC, Source, kind};
use crate::settings::Settings;
use crate::types::hash::has_ttls;
use crate::value::Value;
use crc::{Digest, Table};
use quorate_base::Millis;
use quorate_base::codec::Reader;
use std::borrow::Cow;

/// The length of the magic string, including the version.
const MAGIC_BYTES: usize = 9;

/// The encoded id of a module has at most this many bytes.
const MODULE_ID_BYTES: usize = 9;

/// The first version that has a checksum at the end.
const CHECKSUM_VERSION_MIN: u16 = 5;

/// The length of a key name or any other non-value record.
/// At the bound: the file is rejected as malformed.
const NAME_BYTES_MAX: usize = 512 << 20;

/// The buffer shrinks only if its capacity exceeds this.
const SPARE_BYTES: usize = 4 << 20;

/// The decompressed size of a divided value's later pieces.
const PIECE_BYTES: u64 = 128 << 10;

/// An item of an RDB file.
#[derive(Debug)]
pub enum Item<'a> {
    /// An auxiliary field, such as `redis-ver`.
    About(Cow<'a, [u8]>, Cow<'a, [u8]>),
    /// The code of a library of functions.
    Library(Cow<'a, [u8]>),
    /// Data that a module keeps outside its keys, such as index definitions. It is skipped; this
    /// names it.
    ModuleData(String),
    /// A key.
    Key {
        /// The number of its database.
        database: u64,
        /// Its name.
        name: &'a [u8],
        /// When it expires.
        expiry: Option<Millis>,
        /// Its idle time.
        idle_seconds: Option<u64>,
        /// Its value.
        value: StoredValue<'a>,
    },
    /// The end; the checksum is right, if there is one.
    End,
}

/// A value in its RDB encoding.
#[derive(Clone, Copy, Debug)]
pub struct StoredValue<'a> {
    kind: u8,
    version: u16,
    bytes: &'a [u8],
    /// The encoded length, which exceeds that of `bytes` if the value was skipped.
    len: u64,
    piece: Option<Piece>,
}

/// Some elements of a value that [`RdbReader::dividing`] has divided.
#[derive(Clone, Copy, Debug)]
pub struct Piece {
    /// Whether no earlier item had this key.
    pub is_first: bool,
    elements: u64,
}

impl StoredValue<'_> {
    /// Tells whether this is only a piece. Its payload is then valid, but it cannot be decoded.
    pub fn piece(&self) -> Option<Piece> {
        self.piece
    }
    /// Returns the encoded length.
    pub fn bytes(&self) -> u64 {
        self.len
    }

    /// Decodes the value. Returns `None` if it is malformed or has field TTLs.
    pub fn decode_plain(&self) -> Option<Value> {
        let settings = Settings { clamps_streams: true, ..Settings::default() };
        let value = dump::read(&[&[self.kind], self.bytes].concat(), self.version, &settings)?;
        (!matches!(&value, Value::Coll { kind, aux, .. } if has_ttls(*kind, aux))).then_some(value)
    }

    /// Returns false if the value was skipped as too long.
    pub fn is_whole(&self) -> bool {
        self.len == self.bytes.len() as u64
    }

    /// Describes the value if its type is unsupported.
    pub fn foreign(&self) -> Option<Cow<'static, str>> {
        if self.kind == kind::MODULE {
            let id = Source::new(self.bytes).len();
            let name = id.map_or(String::new(), |id| format!(" {}", module_name(id)));
            return Some(format!("a value of the module{name}").into());
        }
        dump::foreign(self.kind, self.version).map(Cow::Borrowed)
    }

    /// The error with which `RESTORE` would refuse it. Decodes the whole value.
    pub fn refusal(&self) -> Option<String> {
        let body = [&[self.kind], self.bytes].concat();
        dump::check(&body, self.version).err().map(|error| error.to_string())
    }

    /// Returns the length of the `RESTORE` payload.
    pub fn payload_bytes(&self) -> usize {
        1 + self.piece.map_or(0, |_| 9) + self.bytes.len() + dump::FOOTER_BYTES
    }

    /// Appends the `RESTORE` payload.
    pub fn put_payload(&self, out: &mut Vec<u8>) {
        let from = out.len();
        out.push(self.kind);
        if let Some(piece) = self.piece {
            out.push(0x81);
            out.extend_from_slice(&piece.elements.to_be_bytes());
        }
        out.extend_from_slice(self.bytes);
        dump::seal(out, from, self.version);
    }
}

/// The name of a module's type: nine characters of six bits, then a version.
fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|at| char::from(LETTERS[(id >> (58 - 6 * at) & 63) as usize])).collect()
}

/// A fatal parse error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RdbError {
    /// The magic string is wrong.
    NotRdb,
    /// A record is malformed.
    Malformed {
        /// The byte offset in the file.
        at: u64,
        /// The key it belongs to.
        key: Option<Vec<u8>>,
    },
    /// A record has an unknown type, so the next one cannot be located.
    Unknown {
        /// The byte offset in the file.
        at: u64,
        /// The number of the type.
        kind: u8,
        /// The key that has it.
        key: Option<Vec<u8>>,
    },
    /// The checksum does not match.
    Checksum,
}

impl std::fmt::Display for RdbError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let of = |key: &Option<Vec<u8>>| match key {
            Some(key) => format!(", in the key '{}'", key.escape_ascii()),
            None => String::new(),
        };
        match self {
            Self::NotRdb => f.write_str("not an RDB file"),
            Self::Malformed { at, key } => write!(f, "damaged at byte {at}{}", of(key)),
            Self::Unknown { at, kind, key } => {
                write!(f, "unknown type {kind} at byte {at}{}", of(key))
            }
            Self::Checksum => f.write_str("the checksum is wrong: the file is corrupt"),
        }
    }
}

impl std::error::Error for RdbError {}

/// Reads one file.
pub struct RdbReader {
    /// The buffered part of the file, from offset `base`.
    ///
    /// ```text
    /// returned  │ current record: scanned     │ pending │
    ///           from                          at        kept.len()
    /// ```
    kept: Vec<u8>,
    base: u64,
    from: usize,
    at: usize,
    /// The end of the checksummed part of the buffer.
    summed: usize,
    sum: Digest<'static, u64, Table<16>>,
    /// Longer values are not kept.
    value_bytes_max: usize,
    /// The decompressed size from which a collection comes in pieces.
    divided_bytes: u64,
    version: u16,
    is_valkey: bool,
    state: State,
    key: Key,
    templates: Templates,
    /// The module whose record is being skipped.
    module: Option<u64>,
    /// The last hash that had a template, in the plain encoding.
    expanded: Vec<u8>,
}

#[derive(Debug)]
enum State {
    Magic,
    /// Between two records.
    Between,
    /// In a record other than a key.
    Other {
        opcode: u8,
        walk: Walk,
    },
    /// In a key's name.
    Name {
        kind: u8,
        walk: Walk,
    },
    /// In a key's value, which begins at `from`. `len` counts the bytes already discarded.
    Value {
        kind: u8,
        walk: Walk,
        len: u64,
        is_divided: bool,
    },
    Checksum,
    End,
    Failed(RdbError),
}

/// What is known of the next key.
#[derive(Debug, Default)]
struct Key {
    database: u64,
    name: Vec<u8>,
    expiry: Option<Millis>,
    idle_seconds: Option<u64>,
    /// The last item was a piece of it, and more follow.
    has_yielded: bool,
}

impl RdbReader {
    /// A reader that keeps values of up to `value_bytes_max`.
    pub fn new(value_bytes_max: usize) -> Self {
        Self {
            kept: Vec::new(),
            base: 0,
            from: 0,
            at: 0,
            summed: 0,
            sum: CRC.digest(),
            value_bytes_max,
            divided_bytes: u64::MAX,
            version: 0,
            is_valkey: false,
            state: State::Magic,
            key: Key::default(),
            templates: Templates::new(),
            module: None,
            expanded: Vec::new(),
        }
    }

    /// Makes it yield a list, set, hash or sorted set of over `bytes` as several items.
    #[must_use]
    pub fn dividing(self, bytes: usize) -> Self {
        Self { divided_bytes: bytes as u64, ..self }
    }

    /// Appends the next chunk of the file. Take all available items first.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.update_checksum();
        self.kept.drain(..self.from);
        self.base += self.from as u64;
        (self.at, self.summed) = (self.at - self.from, self.summed - self.from);
        self.from = 0;
        if self.kept.capacity() > SPARE_BYTES && self.kept.len() + bytes.len() < SPARE_BYTES / 4 {
            self.kept.shrink_to(SPARE_BYTES / 4);
        }
        self.kept.extend_from_slice(bytes);
    }

    /// Returns the current byte offset in the file.
    pub fn position(&self) -> u64 {
        self.base + self.at as u64
    }

    /// The version of the format, once known.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Returns the key whose value is being parsed.
    pub fn key(&self) -> Option<&[u8]> {
        matches!(self.state, State::Value { .. }).then_some(&self.key.name)
    }

    /// Bytes after the end, if it was reached.
    pub fn rest(&self) -> &[u8] {
        if matches!(self.state, State::End) { &self.kept[self.at..] } else { &[] }
    }

    /// The next item; `None` if more bytes are needed. After an error, and after the end, every further
    /// call returns the same.
    pub fn next_item(&mut self) -> Result<Option<Item<'_>>, RdbError> {
        match self.advance() {
            Ok(found) => Ok(found.map(|found| self.item(found))),
            Err(error) => {
                self.state = State::Failed(error.clone());
                Err(error)
            }
        }
    }

    fn advance(&mut self) -> Result<Option<Found>, RdbError> {
        loop {
            match &mut self.state {
                State::Magic => {
                    let Some(magic) = self.kept.first_chunk::<MAGIC_BYTES>() else {
                        return if is_magic(&self.kept) { Ok(None) } else { Err(RdbError::NotRdb) };
                    };
                    (self.version, self.is_valkey) = read_magic(magic).ok_or(RdbError::NotRdb)?;
                    self.at = MAGIC_BYTES;
                    self.state = State::Between;
                }
                State::Between => {
                    self.from = self.at;
                    let Some(&first) = self.kept.get(self.at) else { return Ok(None) };
                    if first == opcode::MODULE_AUX {
                        let Some(id) = self.kept[self.at + 1..].get(..MODULE_ID_BYTES) else {
                            return Ok(None);
                        };
                        self.module = Source::new(id).len();
                    }
                    self.at += 1;
                    self.state = self.begin(first)?;
                }
                State::Other { opcode, walk } => {
                    let opcode = *opcode;
                    let is_whole =
                        pass(walk, (&self.kept, &self.templates), &mut self.at, self.base, None)?;
                    let has_text = walk.has_text();
                    if !is_needed(opcode) {
                        self.from = self.at;
                    }
                    if !is_whole {
                        self.check_name_length()?;
                        return Ok(None);
                    }
                    self.state = State::Between;
                    let found = match opcode {
                        // An unused module stores only numbers, such as its count of indexes.
                        opcode::MODULE_AUX => has_text.then_some(Found::ModuleData(self.module)),
                        opcode::SLOT_IMPORT_OR_KEY_META => {
                            (!self.is_valkey).then_some(Found::ModuleData(None))
                        }
                        _ => self.note(opcode)?,
                    };
                    if found.is_some() {
                        return Ok(found);
                    }
                }
                State::Name { kind, walk } => {
                    let kind = *kind;
                    if !pass(walk, (&self.kept, &self.templates), &mut self.at, self.base, None)? {
                        self.check_name_length()?;
                        return Ok(None);
                    }
                    let name = Source::new(&self.kept[self.from + 1..self.at]).string();
                    self.key.name = name.ok_or_else(|| self.malformed())?.into_owned();
                    let parts = shape::of_value(kind, self.is_valkey);
                    let mut walk = Walk::new(parts.ok_or_else(|| self.unknown(kind))?);
                    if shape::is_divisible(kind) {
                        walk.pause_after(self.divided_bytes);
                    }
                    self.from = self.at;
                    self.state = State::Value { kind, walk, len: 0, is_divided: false };
                }
                State::Value { kind, walk, len, is_divided } => {
                    if std::mem::take(&mut self.key.has_yielded) {
                        self.from = self.at;
                    }
                    let name = Some(&self.key.name);
                    let is_whole =
                        pass(walk, (&self.kept, &self.templates), &mut self.at, self.base, name)?;
                    if *len > 0 || self.at - self.from > self.value_bytes_max {
                        *len += (self.at - self.from) as u64;
                        self.from = self.at;
                    }
                    if !is_whole && !walk.is_paused() {
                        return Ok(None);
                    }
                    let (kind, is_skipped) = (*kind, *len > 0);
                    let piece = (*is_divided || !is_whole).then(|| Piece {
                        is_first: !std::mem::replace(is_divided, true),
                        elements: walk.pause_after(PIECE_BYTES),
                    });
                    if !is_skipped && piece.is_some_and(|it| it.is_first) {
                        // The count of all elements.
                        self.from += shape::length_bytes(&self.kept[self.from..]);
                    }
                    let len = std::mem::take(len).max((self.at - self.from) as u64);
                    self.key.has_yielded = !is_whole;
                    if is_whole {
                        self.state = State::Between;
                    }
                    if matches!(kind, kind::NAMED_TEMPLATE_LISTPACK | kind::NAMED_TEMPLATE_ARRAY) {
                        if is_skipped {
                            return Ok(Some(Found::Key { kind: kind::HASH, len, piece }));
                        }
                        self.expanded = self.expand(kind).ok_or_else(|| self.malformed())?;
                        return Ok(Some(Found::Expanded));
                    }
                    return Ok(Some(Found::Key { kind, len, piece }));
                }
                State::Checksum => {
                    let stored = if self.version < CHECKSUM_VERSION_MIN {
                        0
                    } else {
                        let Some(stored) = self.kept[self.at..].first_chunk::<8>() else {
                            return Ok(None);
                        };
                        self.at += stored.len();
                        u64::from_le_bytes(*stored)
                    };
                    // With `rdbchecksum no`, the checksum is 0.
                    if stored != 0 && stored != self.sum.clone().finalize() {
                        return Err(RdbError::Checksum);
                    }
                    (self.from, self.summed) = (self.at, self.at);
                    self.state = State::End;
                }
                State::End => return Ok(Some(Found::End)),
                State::Failed(error) => return Err(error.clone()),
            }
        }
    }

    /// Encodes the hash in `from..at` with the fields of its template.
    fn expand(&self, kind: u8) -> Option<Vec<u8>> {
        let mut source = Source::new(&self.kept[self.from..self.at]);
        let (id, values) = if kind == kind::NAMED_TEMPLATE_LISTPACK {
            let mut texts = dump::listpack_texts(&source.string()?)?.into_iter();
            (u64::try_from(crate::parse::integer(&texts.next()?)?).ok()?, Vec::from_iter(texts))
        } else {
            (source.len()?, std::iter::from_fn(|| source.string().map(Cow::into_owned)).collect())
        };
        let (fields, mut out) =
            (self.templates.get(&id).filter(|it| it.len() == values.len())?, Vec::new());
        dump::put_len(&mut out, fields.len() as u64);
        fields
            .iter()
            .zip(&values)
            .flat_map(<[_; 2]>::from)
            .for_each(|it| dump::put_string(&mut out, it));
        Some(out)
    }

    /// Returns the state for a record that begins with this byte.
    fn begin(&mut self, first: u8) -> Result<State, RdbError> {
        if first == opcode::END {
            self.from = self.at;
            self.update_checksum();
            return Ok(State::Checksum);
        }
        if first < opcode::MIN {
            return Ok(State::Name { kind: first, walk: Walk::new(shape::NAME) });
        }
        let parts = shape::of_opcode(first, self.is_valkey).ok_or_else(|| self.unknown(first))?;
        Ok(State::Other { opcode: first, walk: Walk::new(parts) })
    }

    /// Handles the non-key record in `from..at`.
    fn note(&mut self, opcode: u8) -> Result<Option<Found>, RdbError> {
        let bytes = &self.kept[self.from + 1..self.at];
        let (mut number, mut reader) = (Source::new(bytes), Reader::new(bytes));
        match opcode {
            opcode::DATABASE => {
                self.key.database = number.len().ok_or_else(|| self.malformed())?;
            }
            opcode::TEMPLATE => {
                let (id, _count) =
                    number.len().zip(number.len()).ok_or_else(|| self.malformed())?;
                let fields = std::iter::from_fn(|| number.string().map(Cow::into_owned)).collect();
                self.templates.insert(id, fields);
            }
            opcode::IDLE => self.key.idle_seconds = number.len(),
            opcode::EXPIRY_MS => self.key.expiry = reader.u64(),
            opcode::EXPIRY_SECONDS => {
                self.key.expiry = reader.u32().map(|seconds| u64::from(seconds) * 1000);
            }
            opcode::ABOUT => {
                let is_right = number.string().is_some() && number.string().is_some();
                return if is_right { Ok(Some(Found::About)) } else { Err(self.malformed()) };
            }
            opcode::LIBRARY => {
                let is_right = number.string().is_some();
                return if is_right { Ok(Some(Found::Library)) } else { Err(self.malformed()) };
            }
            _ => {}
        }
        Ok(None)
    }

    fn item(&mut self, mut found: Found) -> Item<'_> {
        const CHECKED: &str = "it was read before";
        // These bytes stay buffered until the next item is requested.
        let mut bytes = &self.kept[self.from..self.at];
        if matches!(found, Found::Expanded) {
            bytes = &self.expanded;
            found = Found::Key { kind: kind::HASH, len: bytes.len() as u64, piece: None };
        }
        match found {
            Found::Expanded => unreachable!("it has become a key"),
            Found::About => {
                let mut source = Source::new(&bytes[1..]);
                Item::About(source.string().expect(CHECKED), source.string().expect(CHECKED))
            }
            Found::Library => Item::Library(Source::new(&bytes[1..]).string().expect(CHECKED)),
            Found::Key { kind, len, piece } => {
                let value = StoredValue { kind, version: self.version, bytes, len, piece };
                let (expiry, idle_seconds) = (self.key.expiry, self.key.idle_seconds.take());
                self.key.expiry.take_if(|_| !self.key.has_yielded);
                let (database, name) = (self.key.database, &*self.key.name);
                Item::Key { database, name, expiry, idle_seconds, value }
            }
            Found::ModuleData(id) => {
                Item::ModuleData(id.map_or_else(|| "metadata of a key".into(), module_name))
            }
            Found::End => Item::End,
        }
    }

    /// Adds the scanned bytes to the checksum.
    fn update_checksum(&mut self) {
        if !matches!(self.state, State::Checksum | State::End) {
            self.sum.update(&self.kept[self.summed..self.at]);
            self.summed = self.at;
        }
    }

    fn check_name_length(&self) -> Result<(), RdbError> {
        if self.at - self.from > NAME_BYTES_MAX { Err(self.malformed()) } else { Ok(()) }
    }

    fn malformed(&self) -> RdbError {
        RdbError::Malformed { at: self.base + self.from as u64, key: None }
    }

    fn unknown(&self, kind: u8) -> RdbError {
        let key = (kind < opcode::MIN).then(|| self.key.name.clone());
        RdbError::Unknown { at: self.base + self.from as u64, kind, key }
    }
}

/// The kind of record in `from..at`.
#[derive(Clone, Copy)]
enum Found {
    About,
    Library,
    ModuleData(Option<u64>),
    Key {
        kind: u8,
        len: u64,
        piece: Option<Piece>,
    },
    /// A hash whose value is in `expanded`.
    Expanded,
    End,
}

/// Resumes `walk` at `at`, and returns whether it is complete.
fn pass(
    walk: &mut Walk,
    (kept, templates): (&[u8], &Templates),
    at: &mut usize,
    base: u64,
    key: Option<&Vec<u8>>,
) -> Result<bool, RdbError> {
    let passed = walk.pass(&kept[*at..], templates);
    let (passed, is_whole) = passed
        .map_err(|Malformed| RdbError::Malformed { at: base + *at as u64, key: key.cloned() })?;
    *at += passed;
    Ok(is_whole)
}

/// Returns whether a record must be buffered. Module data is not, as it may be large.
fn is_needed(opcode: u8) -> bool {
    !matches!(opcode, opcode::MODULE_AUX | opcode::SLOT_IMPORT_OR_KEY_META)
}

/// Whether bytes may be the beginning of a file.
fn is_magic(bytes: &[u8]) -> bool {
    let begins = |magic: &[u8]| bytes.iter().zip(magic).all(|(a, b)| a == b);
    begins(b"REDIS") || begins(b"VALKEY")
}

/// The version of the format, and whether it is Valkey's own.
fn read_magic(magic: &[u8; MAGIC_BYTES]) -> Option<(u16, bool)> {
    let number = |digits: &[u8]| {
        let all = digits.iter().all(u8::is_ascii_digit);
        all.then(|| digits.iter().fold(0, |n, digit| n * 10 + u16::from(digit - b'0')))
    };
    let valkey = magic.strip_prefix(b"VALKEY").map(|digits| (digits, true));
    let (digits, is_valkey) = valkey.or(magic.strip_prefix(b"REDIS").map(|d| (d, false)))?;
    Some((number(digits).filter(|&version| version > 0)?, is_valkey))
}
