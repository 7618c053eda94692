//! Writes an RDB file of version 10, which Redis 7.0 and every later server read.

use super::shape::opcode;
use crate::commands::dump::paged;
use crate::commands::dump::{CRC, put_len, put_string, write};
use crate::keyspace::export::StoredElements;
use crate::place::database;
use crate::table::TableError;
use crate::value::entry::Entry;
use crc::{Digest, Table};
use quorate_base::Millis;

const MAGIC: &[u8] = b"REDIS0010";

/// The length of a `DUMP` payload's footer.
const DUMP_END: usize = 10;

/// Encodes an RDB file into a buffer, which the caller drains periodically.
pub struct RdbWriter {
    out: Vec<u8>,
    sum: Digest<'static, u64, Table<16>>,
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
        Self { out, sum: CRC.digest(), value: Vec::new() }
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
        self.expiry(entry.expiry());
        self.value.clear();
        write(&mut self.value, entry);
        self.out.push(self.value[0]);
        put_string(&mut self.out, database::name_in(inside, entry.key()));
        self.out.extend_from_slice(&self.value[1..]);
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
        self.expiry(entry.expiry());
        let mut name = Some(database::name_in(inside, entry.key()));
        paged::write(entry, stored, &mut |mut piece| {
            if let Some(name) = name.take() {
                self.out.extend(piece.split_off_first());
                put_string(&mut self.out, name);
            }
            self.out.extend_from_slice(piece);
            drain(self)
        })
    }

    /// Adds a key from its `DUMP` payload. Returns false if the payload is too short.
    pub fn dumped(&mut self, name: &[u8], expiry: Option<Millis>, payload: &[u8]) -> bool {
        // Strip the payload's version and checksum; the file has its own.
        let value = payload.len().checked_sub(DUMP_END).and_then(|end| payload.get(..end));
        let Some((kind, value)) = value.and_then(<[u8]>::split_first) else { return false };
        self.expiry(expiry);
        self.out.push(*kind);
        put_string(&mut self.out, name);
        self.out.extend_from_slice(value);
        true
    }

    fn expiry(&mut self, at: Option<Millis>) {
        if let Some(at) = at {
            self.out.push(opcode::EXPIRY_MS);
            self.out.extend_from_slice(&at.to_le_bytes());
        }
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
        self.sum.update(&self.out);
        std::mem::take(&mut self.out)
    }

    /// Ends the file; returns what was not taken yet.
    pub fn finish(mut self) -> Vec<u8> {
        self.out.push(opcode::END);
        let mut last = self.take();
        last.extend_from_slice(&self.sum.finalize().to_le_bytes());
        last
    }
}
