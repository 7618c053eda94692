//! The journal of a byzantine space.
//!
//! ```text
//! shard 0  entries: blocks and certificates; state: the replica's votes
//! shard 1  state: format u8 = 1 │ the member's private key, 32
//! ```
//!
//! The key is in the journal so that it is lost with the votes: a replica that has forgotten them
//! cannot sign contradicting ones.

use quorate_base::{Index, ShardId};
use quorate_byzantine::{Frame, Record as SpaceRecord, Restored, last_entry_of};
use quorate_data::table::Table;
use quorate_log::{Body, Entry, Record};
use quorate_storage::journal::{
    Disk, Journal, JournalError, Options, RecoveredShard, SEGMENT_BYTES_MIN,
};
use std::sync::Arc;

const FORMAT: u8 = 1;
const BLOCKS: ShardId = 0;
const KEY: ShardId = 1;

/// Buffers the frames of a byzantine space, and writes them together when one needs a sync.
pub struct SpaceJournal<D> {
    journal: Journal<D>,
    /// Execution stops at a checkpoint until these are synced, which bounds them.
    buffered: Vec<Record>,
    /// The last buffered frame that needs a sync.
    awaited: Option<u64>,
}

impl<D: Disk> SpaceJournal<D> {
    /// Creates a small journal with only a private key. `id` must be random.
    pub fn create(disk: D, id: u64, key_seed: &[u8; 32]) -> Result<D, JournalError> {
        let options = Options { segment_bytes: SEGMENT_BYTES_MIN, prepared_max: 0, id };
        let (mut journal, _) = Journal::open(disk, options)?;
        let body = Body::State([&[FORMAT][..], key_seed].concat());
        journal.append(&[Record { shard: KEY, body }], true)?;
        journal.mark()?;
        Ok(journal.into_disk())
    }

    /// Recovers the journal, and returns it with the private key and the replica's state.
    pub fn open(
        disk: D,
        segment_bytes: u64,
        table: Box<dyn Fn() -> Box<dyn Table> + Send>,
    ) -> Result<(Self, [u8; 32], Restored), String> {
        let options = Options { segment_bytes, prepared_max: 2, id: 0 };
        let (journal, mut recovered) =
            Journal::open(disk, options).map_err(|error| match error {
                JournalError::Rot(_) => {
                    "its journal is corrupt, so its key must be replaced".into()
                }
                error => error.to_string(),
            })?;
        let key =
            recovered.shards.get(&KEY).ok_or("its journal is lost, so its key must be replaced")?;
        let key = key.state.strip_prefix(&[FORMAT]).and_then(|seed| seed.try_into().ok());
        let key = key.ok_or("a newer release has written its journal")?;
        let RecoveredShard { state, entries } =
            recovered.shards.remove(&BLOCKS).unwrap_or_default();
        let entries = entries.into_iter().map(|it| (it.index, Arc::unwrap_or_clone(it.payload)));
        let state = Some(state).filter(|state| !state.is_empty());
        let restored = Restored { table, entries: entries.collect(), state };
        Ok((Self { journal, buffered: Vec::new(), awaited: None }, key, restored))
    }

    /// Buffers a frame.
    pub fn push(&mut self, frame: Frame) {
        self.awaited = frame.sync.then_some(frame.ticket).or(self.awaited);
        for record in frame.records {
            let body = match record {
                SpaceRecord::Entry(index, bytes) => {
                    Body::Entry(Entry { term: 0, index, payload: bytes.into() })
                }
                SpaceRecord::State(bytes) => {
                    // On a full disk, votes would otherwise pile up.
                    self.buffered.retain(|it| matches!(it.body, Body::Entry(_)));
                    Body::State(bytes)
                }
            };
            self.buffered.push(Record { shard: BLOCKS, body });
        }
    }

    /// Whether the replica waits for a write.
    pub fn is_awaited(&self) -> bool {
        self.awaited.is_some()
    }

    /// Writes all buffered frames, and returns the ticket to acknowledge once they are synced. After
    /// [`JournalError::Full`] they stay buffered.
    pub fn write(&mut self, sync: bool) -> Result<Option<u64>, JournalError> {
        self.journal.append(&self.buffered, sync)?;
        self.buffered.clear();
        Ok(self.awaited.take())
    }

    /// Drops the blocks that a durable checkpoint covers.
    pub fn trim(&mut self, checkpoint: Index) -> Result<(), JournalError> {
        self.journal.trim(&|_| last_entry_of(checkpoint)).map(drop)
    }

    /// Returns the underlying journal.
    pub fn inner(&mut self) -> &mut Journal<D> {
        &mut self.journal
    }
}
