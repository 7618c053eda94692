//! What a replica's files hold.

use crate::crypto::Digest;
use crate::outbox::last_entry_of;
use crate::vote_state::VoteState;
use crate::wire::{Batch, Block, Certificate, Certified};
use quorate_base::Index;
use quorate_data::table::Table;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// What a replica finds on disk.
pub struct Restored {
    /// Returns a reader of the table, which always shows the last flush.
    pub table: Box<dyn Fn() -> Box<dyn Table> + Send>,
    /// The journal's entries.
    pub entries: BTreeMap<u64, Vec<u8>>,
    /// The journal's state record.
    pub state: Option<Vec<u8>>,
    /// The journal's last [`Record::Unaudited`](crate::Record::Unaudited).
    pub unaudited: Option<Index>,
    /// The journal's last [`Record::Macs`](crate::Record::Macs); empty if there is none.
    pub macs: Vec<u8>,
    /// The journal's last [`Record::Redo`](crate::Record::Redo); empty if there is none.
    pub redo: Vec<u8>,
    /// The export that the charter resumes; empty if there is none.
    pub origin: Vec<u8>,
}

/// The decoded journal.
pub(crate) struct StoredLog {
    pub(crate) vote_state: VoteState,
    /// The blocks after the checkpoint, in order. There is a gap if the table was lost.
    pub(crate) decided: VecDeque<Certified>,
    /// The block of the vote state's lock.
    pub(crate) locked: Option<Arc<Block>>,
}

impl StoredLog {
    /// Returns the last block that follows `checkpoint` without a gap.
    pub(crate) fn last_consecutive(&self, checkpoint: Index) -> Index {
        let blocks = self.decided.iter().zip(checkpoint + 1..);
        checkpoint + blocks.take_while(|(it, index)| it.block.index == *index).count() as Index
    }
}

impl Restored {
    /// Returns `None` if the vote state is corrupt.
    pub(crate) fn log(&self, space: &Digest, checkpoint: Index) -> Option<StoredLog> {
        let vote_state =
            self.state.as_deref().map_or(Some(VoteState::default()), VoteState::decode)?;
        let block = |index: Index| {
            let batch = |bytes: &[u8]| Batch::decode(space, bytes).map(Arc::new);
            Block::decode(self.entries.get(&(2 * index))?, batch)
        };
        let later = self.entries.range(last_entry_of(checkpoint + 1)..);
        let decided = later.filter(|(at, _)| *at % 2 == 1).filter_map(|(at, bytes)| {
            let certificate = Certificate::decode(bytes)?;
            let block = block(at / 2).filter(|block| block.digest == certificate.data.block)?;
            Some(Certified { certificate, block })
        });
        let locked = vote_state.lock().and_then(|lock| {
            block(lock.data.index).filter(|block| block.digest == lock.data.block)
        });
        Some(StoredLog { vote_state, decided: decided.collect(), locked })
    }
}
