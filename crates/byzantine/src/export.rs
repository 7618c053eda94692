//! Rebuilds a replica's data from its table and blocks, without a quorum or a running replica.

use crate::restored::{Restored, StoredLog};
use crate::state_machine::{Extent, StateMachine, Verdict};
use crate::wire::Block;
use quorate_base::{Index, Millis};
use quorate_data::table::{Table, TableError};
use quorate_data::value::entry::Entry;
use std::sync::Arc;

/// A running replica's state at one block, which another thread can read.
pub struct Export {
    table: Box<dyn Table>,
    /// The blocks after the table's checkpoint.
    blocks: Vec<Arc<Block>>,
    /// The last of them, if the replica has lost later ones.
    lost_after: Option<Index>,
}

/// The data after one block.
pub struct ExportedState {
    machine: StateMachine,
    diverged: Option<Index>,
    is_decided: bool,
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
        blocks: Vec<Arc<Block>>,
        lost_after: Option<Index>,
    ) -> Self {
        Self { table, blocks, lost_after }
    }

    /// Rebuilds the state in memory.
    pub fn rebuild(self) -> Result<ExportedState, ExportError> {
        if let Some(last) = self.lost_after {
            return Err(ExportError::Incomplete { last });
        }
        ExportedState::replay(open(self.table)?, &self.blocks, None)
    }
}

impl ExportedState {
    /// Rebuilds the state of a stopped replica after block `until`. Without one, it is the latest
    /// state, provided that the files are complete and contradict no certified hash.
    pub fn recover(restored: &Restored, until: Option<Index>) -> Result<Self, ExportError> {
        let machine = open((restored.table)())?;
        let checkpoint = machine.next() - 1;
        let log = restored.log(&machine.charter().space, checkpoint);
        let log = log.ok_or(ExportError::CorruptVotes)?;
        let next = log.last_consecutive(checkpoint) + 1;
        let StoredLog { vote_state, decided, locked } = log;
        let mut blocks = Vec::from_iter(decided.into_iter().map(|decided| decided.block));
        let has_gap = blocks.last().is_some_and(|block| block.index > next);
        if until.is_none() && (has_gap || vote_state.proves_loss(next, locked.is_some())) {
            return Err(ExportError::Incomplete { last: next - 1 });
        }
        blocks.retain(|block| block.index < next);
        // A block is acknowledged before its certificate is synced.
        blocks.extend(locked.filter(|block| block.index == next));
        let state = Self::replay(machine, &blocks, until)?;
        Ok(Self { is_decided: state.index() < next, ..state })
    }

    fn replay(
        mut machine: StateMachine,
        blocks: &[Arc<Block>],
        until: Option<Index>,
    ) -> Result<Self, ExportError> {
        let first = machine.next() - 1;
        let last = blocks.last().map_or(first, |block| block.index);
        if until.is_some_and(|until| !(first..=last).contains(&until)) {
            return Err(ExportError::OutOfRange { first, last });
        }
        let mut diverged = None;
        for block in blocks {
            if block.index != machine.next() {
                return Err(ExportError::Incomplete { last: machine.next() - 1 });
            } else if machine.reconcile(block) == Verdict::Diverged {
                diverged.get_or_insert(block.index - 1);
            }
            if until.is_some_and(|until| block.index > until) {
                break;
            } else if machine.is_checkpoint_due() {
                machine.checkpoint(Extent::Changes);
            }
            machine.execute(block);
        }
        match (diverged, until) {
            (Some(index), None) => Err(ExportError::Diverged { index, last }),
            _ => Ok(Self { machine, diverged, is_decided: true }),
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
        self.is_decided
    }

    /// Returns the keys that are live at `now`, by name.
    pub fn entries(&self, now: Millis) -> Vec<&Entry> {
        let mut entries = Vec::from_iter(self.machine.entries().filter(|it| it.is_live(now)));
        entries.sort_unstable_by_key(|entry| entry.key());
        entries
    }
}

fn open(table: Box<dyn Table>) -> Result<StateMachine, ExportError> {
    StateMachine::open(table).map_err(ExportError::Table)?.ok_or(ExportError::NoTable)
}
