//! The journal's root: a checksummed record, outside the segments, of how far the journal reaches.
//! It reveals a deleted, truncated or older segment, and tells what a corrupt frame did not matter to.
//!
//! ```text
//! magic u64 │ checksum u64 of the body │ body, with a varint length:
//!   counter │ journal id │ segment │ sequence │ flags: 1 closed, 2 has a summary
//!   summary, for each shard: shard │ state │ required index │ last index │ last term
//! ```
//!
//! The root describes only synced frames, and the journal never shrinks at its end. So every version
//! of the root stays true, and none has to be withdrawn. The older segments need no entry: every
//! frame names the oldest one and its own segment's length.
//!
//! There are two copies, overwritten in place, and the valid one with the higher counter wins. When a
//! segment begins, and on opening and closing, one copy is synced and then left alone. The other
//! follows every second, mark and trim without a sync, so a power failure may tear it or leave it behind.

use super::{Disk, Journal, JournalError, unless_full};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::hash::checksum;
use quorate_base::{Index, ShardId, Term};
use std::collections::BTreeMap;
use std::io::ErrorKind;

/// The number of copies of the root.
pub const ROOT_COPIES: usize = 2;

const MAGIC: u64 = u64::from_le_bytes(*b"QUOROOT1");
const CLOSED: u8 = 1;
const HAS_SUMMARY: u8 = 2;

/// What a root records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RootDetail {
    /// How far the journal reaches. For a journal whose states must exist nowhere else.
    Position,
    /// Also each shard's state and last entry.
    Summary,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Root {
    counter: u64,
    pub(super) journal: u64,
    /// The newest segment; 0: none was started.
    pub(super) segment: u64,
    /// The last frame that matters: marks and trims may follow it.
    pub(super) sequence: u64,
    /// No record was appended after `sequence`.
    pub(super) is_closed: bool,
    /// The shards as of `sequence`.
    pub(super) summary: Option<BTreeMap<ShardId, Summary>>,
}

/// What the journal knows of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) state: Vec<u8>,
    /// The table contains the entries up to this index.
    pub(super) required: Index,
    /// The index and term of the last entry; 0 if the journal has none.
    pub(super) last: (Index, Term),
}

/// The state of a journal that keeps a root.
#[derive(Debug)]
pub(super) struct RootWriter {
    detail: RootDetail,
    counter: u64,
    /// The copy that may be overwritten.
    unsynced_copy: usize,
    /// The sequence in that copy.
    sequence: u64,
    /// The disk was too full for the last synced write.
    needs_sync: bool,
    pub(super) is_closed: bool,
}

impl<D: Disk> Journal<D> {
    /// Writes the root, and keeps it from now on. Returns false if the disk is full; the journal
    /// then tries again whenever it is marked or trimmed.
    pub fn keep_root(&mut self, detail: RootDetail) -> Result<bool, JournalError> {
        self.sync()?;
        if self.root.is_none() {
            let counters = Root::read_copies(&self.disk)?.map(|it| it.map(|root| root.counter));
            // Start with an invalid copy, or else with the later one, which may not be synced.
            let first = (0..ROOT_COPIES).max_by_key(|copy| counters[*copy].unwrap_or(u64::MAX));
            self.root = Some(RootWriter {
                detail,
                counter: counters.into_iter().flatten().max().unwrap_or(0),
                unsynced_copy: first.expect("there are copies"),
                sequence: 0,
                needs_sync: true,
                is_closed: false,
            });
        }
        self.update_root()?;
        Ok(self.root.as_ref().is_some_and(|writer| !writer.needs_sync))
    }

    /// Marks the journal, and records in the root that nothing follows. Nothing may be appended
    /// afterwards.
    pub fn close(&mut self) -> Result<(), JournalError> {
        self.mark()?;
        if let Some(writer) = &mut self.root {
            writer.is_closed = true;
        }
        self.sync_root()
    }

    /// Durably records the present position, unless the disk is full.
    pub(super) fn sync_root(&mut self) -> Result<(), JournalError> {
        if let Some(writer) = &mut self.root {
            writer.needs_sync = true;
        }
        self.update_root()
    }

    /// Brings the root up to date, if all records are synced.
    pub fn update_root(&mut self) -> Result<(), JournalError> {
        let is_due = |writer: &mut RootWriter| {
            (writer.needs_sync || writer.sequence < self.significant)
                && self.significant <= self.synced
        };
        let Some(mut writer) = self.root.take_if(is_due) else { return Ok(()) };
        if writer.needs_sync && self.write_root(&mut writer, true)? {
            writer.needs_sync = false;
            writer.unsynced_copy = (writer.unsynced_copy + 1) % ROOT_COPIES;
        }
        if !writer.needs_sync && self.write_root(&mut writer, false)? {
            writer.sequence = self.significant;
        }
        self.root = Some(writer);
        Ok(())
    }

    /// Returns false if the disk is full.
    fn write_root(&mut self, writer: &mut RootWriter, sync: bool) -> Result<bool, JournalError> {
        writer.counter += 1;
        let mut root = Root {
            counter: writer.counter,
            journal: self.id,
            segment: self.ledger.current().map_or(0, |current| current.number),
            sequence: self.significant,
            is_closed: writer.is_closed,
            summary: (writer.detail == RootDetail::Summary).then(|| self.ledger.summary()),
        };
        let copy = writer.unsynced_copy;
        loop {
            let done = self.disk.write_root(copy, &root.encode(), sync);
            let done = self.io_at("writing", |disk| disk.root_path(copy), Some(0), done);
            let is_written = unless_full(done)?.is_some();
            // Without the summary, the root fits in the space that its file already has.
            if is_written || root.summary.take().is_none() {
                return Ok(is_written);
            }
        }
    }
}

impl Root {
    /// Returns each copy that is valid. Fails if none is and one could not be read: that error may pass.
    pub(super) fn read_copies(
        disk: &impl Disk,
    ) -> Result<[Option<Self>; ROOT_COPIES], JournalError> {
        let mut failure = None;
        let copies = std::array::from_fn(|copy| match disk.read_root(copy) {
            Ok(bytes) => Self::decode(&bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                let (path, source) = (disk.root_path(copy), error.into());
                failure = Some(JournalError::Io { op: "reading", path, source });
                None
            }
        });
        failure.filter(|_| copies.iter().all(Option::is_none)).map_or(Ok(copies), Err)
    }

    pub(super) fn newest(copies: [Option<Self>; ROOT_COPIES]) -> Option<Self> {
        copies.into_iter().flatten().max_by_key(|root| root.counter)
    }

    fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        for number in [self.counter, self.journal, self.segment, self.sequence] {
            put_varint(&mut body, number);
        }
        body.push(
            u8::from(self.is_closed) * CLOSED + u8::from(self.summary.is_some()) * HAS_SUMMARY,
        );
        for (shard, summary) in self.summary.iter().flatten() {
            put_varint(&mut body, u64::from(*shard));
            put_bytes(&mut body, &summary.state);
            for number in [summary.required, summary.last.0, summary.last.1] {
                put_varint(&mut body, number);
            }
        }
        let mut bytes = [MAGIC.to_le_bytes(), checksum(&body).to_le_bytes()].concat();
        put_bytes(&mut bytes, &body);
        bytes
    }

    /// Ignores trailing bytes, which a longer version has left.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (magic, sum, body) = (reader.u64()?, reader.u64()?, reader.bytes()?);
        if magic != MAGIC || sum != checksum(body) {
            return None;
        }
        let mut reader = Reader::new(body);
        let (counter, journal) = (reader.varint()?, reader.varint()?);
        let (segment, sequence, flags) = (reader.varint()?, reader.varint()?, reader.u8()?);
        let mut shards = BTreeMap::new();
        while !reader.is_empty() {
            let shard = ShardId::try_from(reader.varint()?).ok()?;
            let (state, required) = (reader.bytes()?.to_vec(), reader.varint()?);
            let last = (reader.varint()?, reader.varint()?);
            shards.insert(shard, Summary { state, required, last });
        }
        let summary = (flags & HAS_SUMMARY != 0).then_some(shards);
        Some(Self { counter, journal, segment, sequence, is_closed: flags & CLOSED != 0, summary })
    }
}
