//! Writes an RDB file of version 10, which Redis 7.0 and every later server read, or of version 12
//! if it has field TTLs.

use super::field_ttls::Stripper;
use super::shape::opcode;
use crate::commands::dump::kind;
use crate::commands::dump::paged;
use crate::commands::dump::{CRC, put_len, put_string, write};
use crate::keyspace::export::StoredElements;
use crate::place::database;
use crate::table::TableError;
use crate::types::hash;
use crate::value::entry::Entry;
use crc::{Digest, Table};
use quorate_base::Millis;

const MAGIC: &[u8] = b"REDIS0010";

/// Must replace the first bytes of a file that [has field TTLs](RdbWriter::has_field_ttls).
pub const FIELD_TTL_MAGIC: &[u8] = b"REDIS0012";

/// The length of a `DUMP` payload's footer.
const DUMP_END: usize = 10;

/// Returns what `DUMP` would reply for a key of a table.
pub fn stored_payload(entry: &Entry, stored: &StoredElements<'_>) -> Result<Vec<u8>, TableError> {
    let mut payload = Vec::new();
    if entry.is_whole() {
        write(&mut payload, entry);
    } else {
        paged::write(entry, stored, &mut |piece| {
            payload.extend_from_slice(piece);
            true
        })?;
    }
    crate::commands::dump::seal_own(&mut payload);
    Ok(payload)
}

/// Encodes an RDB file into a buffer, which the caller drains periodically.
pub struct RdbWriter {
    out: Vec<u8>,
    /// The checksums for both versions, since only the last key decides.
    sums: [Digest<'static, u64, Table<16>>; 2],
    /// The bytes at the start of `out` that the checksums already cover.
    summed: usize,
    has_field_ttls: bool,
    /// See [`RdbWriter::drop_field_ttls`].
    drops_at: Option<Millis>,
    dropped: u64,
    /// Scratch space for a value, whose type byte must precede the key name.
    value: Vec<u8>,
}

impl RdbWriter {
    /// Begins a file with these auxiliary fields.
    pub fn new(about: &[(&str, &str)]) -> Self {
        let mut out = MAGIC.to_vec();
        for (name, value) in about {
            out.push(opcode::ABOUT);
            put_string(&mut out, name.as_bytes());
            put_string(&mut out, value.as_bytes());
        }
        let sums = [MAGIC, FIELD_TTL_MAGIC].map(|magic| {
            let mut sum = CRC.digest();
            sum.update(magic);
            sum
        });
        Self {
            out,
            sums,
            summed: MAGIC.len(),
            has_field_ttls: false,
            drops_at: None,
            dropped: 0,
            value: Vec::new(),
        }
    }

    /// Omits the TTLs of hash fields, and the fields that have expired by `now`.
    pub fn drop_field_ttls(&mut self, now: Millis) {
        self.drops_at = Some(now);
    }

    /// Returns the number of fields that were written without their TTL.
    pub fn dropped_field_ttls(&self) -> u64 {
        self.dropped
    }

    /// Whether the file needs [`FIELD_TTL_MAGIC`].
    pub fn has_field_ttls(&self) -> bool {
        self.has_field_ttls
    }

    /// Adds a library of functions, before any key.
    pub fn library(&mut self, code: &[u8]) {
        self.out.push(opcode::LIBRARY);
        put_string(&mut self.out, code);
    }

    /// Selects the database of the following keys, with their approximate count.
    pub fn database(&mut self, number: u64, keys: u64) {
        self.out.push(opcode::DATABASE);
        put_len(&mut self.out, number);
        self.out.push(opcode::SIZES);
        put_len(&mut self.out, keys);
        put_len(&mut self.out, 0);
    }

    /// Adds a key of the database with the internal number `inside`.
    pub fn key(&mut self, inside: u8, entry: &Entry) {
        let mut value = std::mem::take(&mut self.value);
        value.clear();
        write(&mut value, entry);
        self.whole(database::name_in(inside, entry.key()), entry.expiry(), &value);
        self.value = value;
    }

    /// Like [`Self::key`], for a key of a table. Calls `drain` after each piece, until that returns false.
    pub fn stored_key(
        &mut self,
        inside: u8,
        (entry, stored): (&Entry, &StoredElements<'_>),
        drain: &mut dyn FnMut(&mut Self) -> bool,
    ) -> Result<(), TableError> {
        if entry.is_whole() {
            self.key(inside, entry);
            drain(self);
            return Ok(());
        }
        let name = database::name_in(inside, entry.key());
        if let Some(now) = self.drops_at.filter(|_| entry.coll().and_then(hash::earliest).is_some())
        {
            // The number of fields comes first, so they are read twice.
            let (mut counter, mut stripper) = (Stripper::new(now), Stripper::new(now));
            paged::write(entry, stored, &mut |piece| {
                counter.feed(piece, &mut Vec::new());
                true
            })?;
            self.begin_stripped(name, entry.expiry(), &counter);
            return paged::write(entry, stored, &mut |piece| {
                stripper.feed(piece, &mut self.out);
                drain(self)
            });
        }
        let mut name = Some(name);
        paged::write(entry, stored, &mut |mut piece| {
            if let Some(name) = name.take() {
                self.begin(name, entry.expiry(), piece[0]);
                piece = &piece[1..];
            }
            self.out.extend_from_slice(piece);
            drain(self)
        })
    }

    /// Adds a key from its `DUMP` payload. Returns false if the payload is too short.
    pub fn dumped(&mut self, name: &[u8], expiry: Option<Millis>, payload: &[u8]) -> bool {
        // Strip the payload's version and checksum; the file has its own.
        let value = payload.len().checked_sub(DUMP_END).and_then(|end| payload.get(..end));
        let Some(value @ [_, ..]) = value else { return false };
        self.whole(name, expiry, value);
        true
    }

    fn whole(&mut self, name: &[u8], expiry: Option<Millis>, value: &[u8]) {
        if let Some(now) = self.drops_at.filter(|_| value[0] == kind::HASH_TIMES) {
            let (mut stripper, mut fields) = (Stripper::new(now), Vec::new());
            stripper.feed(value, &mut fields);
            self.begin_stripped(name, expiry, &stripper);
            self.out.extend(fields);
        } else {
            self.begin(name, expiry, value[0]);
            self.out.extend_from_slice(&value[1..]);
        }
    }

    fn begin_stripped(&mut self, name: &[u8], expiry: Option<Millis>, counted: &Stripper) {
        if let (fields @ 1.., dropped) = counted.counts() {
            self.begin(name, expiry, kind::HASH);
            put_len(&mut self.out, fields);
            self.dropped += dropped;
        }
    }

    fn begin(&mut self, name: &[u8], expiry: Option<Millis>, tag: u8) {
        if let Some(at) = expiry {
            self.out.push(opcode::EXPIRY_MS);
            self.out.extend_from_slice(&at.to_le_bytes());
        }
        self.has_field_ttls |= tag == kind::HASH_TIMES;
        self.out.push(tag);
        put_string(&mut self.out, name);
    }

    /// Returns the number of buffered bytes.
    pub fn len(&self) -> usize {
        self.out.len()
    }

    /// Returns whether the buffer is empty.
    pub fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    /// Takes what was written so far.
    pub fn take(&mut self) -> Vec<u8> {
        let new = &self.out[std::mem::take(&mut self.summed)..];
        self.sums.iter_mut().for_each(|sum| sum.update(new));
        std::mem::take(&mut self.out)
    }

    /// Ends the file; returns what was not taken yet.
    pub fn finish(mut self) -> Vec<u8> {
        self.out.push(opcode::END);
        let mut last = self.take();
        let [plain, with_ttls] = self.sums;
        let sum = if self.has_field_ttls { with_ttls } else { plain };
        last.extend_from_slice(&sum.finalize().to_le_bytes());
        last
    }
}
