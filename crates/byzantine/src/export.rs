//! Rebuilds a replica's data from its table and blocks, without a quorum or a running replica.

pub mod proof;

use crate::charter::Charter;
use crate::restored::{Restored, StoredLog};
use crate::state_machine::{Extent, StateMachine, Verdict};
use crate::wire::{Certified, Phase};
use quorate_base::{Index, Millis};
use quorate_data::rdb::RdbWriter;
use quorate_data::table::{Table, TableError};
use quorate_data::value::entry::Entry;
use ring::digest::{Context, SHA256};

/// The header of Quorate's RDB files. A proof covers the file's bytes, so these never change.
const RDB_HEADER: [(&str, &str); 2] = [("redis-ver", "7.2.5"), ("redis-bits", "64")];

const CHUNK_BYTES: usize = 1 << 20;

/// A running replica's state at one block, which another thread can read.
pub struct Export {
    table: Box<dyn Table>,
    /// The blocks after the table's checkpoint.
    blocks: Vec<Certified>,
    /// The last of them, if the replica has lost later ones.
    lost_after: Option<Index>,
}

/// The data after one block.
pub struct ExportedState {
    machine: StateMachine,
    diverged: Option<Index>,
    /// The checkpoint, and the later blocks that prove the state.
    table: Box<dyn Table>,
    blocks: Vec<Certified>,
}

/// Why there is no data to export.
#[derive(Debug, PartialEq, Eq)]
pub enum ExportError {
    /// The table is unreadable.
    Table(TableError),
    /// The table is absent or incomplete.
    NoTable,
    /// The journal's vote state is corrupt.
    CorruptVotes,
    /// The requested block is outside the range that the files hold.
    OutOfRange {
        /// The table's checkpoint.
        first: Index,
        /// The last block in the journal.
        last: Index,
    },
    /// The replica once had later blocks than its files hold.
    Incomplete {
        /// The last block that they hold.
        last: Index,
    },
    /// Executing a block gives another result than the quorum has certified.
    Diverged {
        /// The first such block.
        index: Index,
        /// The last block in the journal.
        last: Index,
    },
}

impl Export {
    pub(crate) fn new(
        table: Box<dyn Table>,
        blocks: Vec<Certified>,
        lost_after: Option<Index>,
    ) -> Self {
        Self { table, blocks, lost_after }
    }

    /// Rebuilds the state in memory.
    pub fn rebuild(self) -> Result<ExportedState, ExportError> {
        if let Some(last) = self.lost_after {
            return Err(ExportError::Incomplete { last });
        }
        ExportedState::replay(open(&*self.table)?, self.table, self.blocks, None)
    }
}

impl ExportedState {
    /// Rebuilds the state of a stopped replica after block `until`. Without one, it is the latest
    /// state, provided that the files are complete and contradict no certified hash.
    pub fn recover(restored: &Restored, until: Option<Index>) -> Result<Self, ExportError> {
        let table = (restored.table)();
        let machine = open(&*table)?;
        let checkpoint = machine.next() - 1;
        let log = restored.log(&machine.charter().space, checkpoint);
        let log = log.ok_or(ExportError::CorruptVotes)?;
        let next = log.last_consecutive(checkpoint) + 1;
        let StoredLog { vote_state, decided, locked } = log;
        let mut blocks = Vec::from(decided);
        let has_gap = blocks.last().is_some_and(|it| it.block.index > next);
        if until.is_none() && (has_gap || vote_state.proves_loss(next, locked.is_some())) {
            return Err(ExportError::Incomplete { last: next - 1 });
        }
        blocks.retain(|it| it.block.index < next);
        // A block is acknowledged before its certificate is synced.
        let lock = locked.filter(|block| block.index == next).zip(vote_state.lock().cloned());
        blocks.extend(lock.map(|(block, certificate)| Certified { certificate, block }));
        Self::replay(machine, table, blocks, until)
    }

    fn replay(
        mut machine: StateMachine,
        table: Box<dyn Table>,
        mut blocks: Vec<Certified>,
        until: Option<Index>,
    ) -> Result<Self, ExportError> {
        let first = machine.next() - 1;
        let last = blocks.last().map_or(first, |it| it.block.index);
        if until.is_some_and(|until| !(first..=last).contains(&until)) {
            return Err(ExportError::OutOfRange { first, last });
        }
        let mut diverged = None;
        for Certified { block, .. } in &blocks {
            if machine.is_checkpoint_due() {
                machine.checkpoint(Extent::Changes);
            }
            if block.index != machine.next() {
                return Err(ExportError::Incomplete { last: machine.next() - 1 });
            } else if machine.reconcile(block) == Verdict::Diverged {
                diverged.get_or_insert(block.index - 1);
            }
            if until.is_some_and(|until| block.index > until) {
                break;
            }
            machine.execute(block);
        }
        // The first block signs the checkpoint.
        blocks.retain(|it| it.block.index < machine.next() || it.block.index == first + 1);
        match (diverged, until) {
            (Some(index), None) => Err(ExportError::Diverged { index, last }),
            _ => Ok(Self { machine, diverged, table, blocks }),
        }
    }

    /// Returns the index of the last block.
    pub fn index(&self) -> Index {
        self.machine.next() - 1
    }

    /// Returns the time of the last block.
    pub fn time(&self) -> Millis {
        self.machine.time()
    }

    /// Returns the first block whose result differed from the certified one.
    pub fn diverged(&self) -> Option<Index> {
        self.diverged
    }

    /// Returns false if the replica had only locked the last block.
    pub fn is_decided(&self) -> bool {
        self.blocks.iter().all(|it| {
            it.block.index > self.index() || it.certificate.data.phase == Phase::Precommit
        })
    }

    /// Returns the charter in effect after the last block.
    pub fn charter(&self) -> &Charter {
        self.machine.charter()
    }

    /// Writes the keys that are live at `now` as an RDB file. Returns their number, and the file's SHA-256.
    pub fn write_rdb<E>(
        &self,
        now: Millis,
        mut sink: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(usize, [u8; 32]), E> {
        let (mut sha256, entries) = (Context::new(&SHA256), self.entries(now));
        let mut write = |bytes: Vec<u8>| {
            sha256.update(&bytes);
            sink(&bytes)
        };
        let mut rdb =
            RdbWriter::new(&[RDB_HEADER[0], RDB_HEADER[1], ("ctime", &(now / 1000).to_string())]);
        rdb.database(0, 0);
        for entry in &entries {
            rdb.key(0, entry);
            if rdb.len() >= CHUNK_BYTES {
                write(rdb.take())?;
            }
        }
        write(rdb.finish())?;
        Ok((entries.len(), sha256.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")))
    }

    /// Returns the keys that are live at `now`, by name.
    pub(crate) fn entries(&self, now: Millis) -> Vec<&Entry> {
        let mut entries = Vec::from_iter(self.machine.entries().filter(|it| it.is_live(now)));
        entries.sort_unstable_by_key(|entry| entry.key());
        entries
    }
}

fn open(table: &dyn Table) -> Result<StateMachine, ExportError> {
    StateMachine::open(table.snapshot()).map_err(ExportError::Table)?.ok_or(ExportError::NoTable)
}
