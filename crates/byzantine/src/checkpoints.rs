//! The checkpoints that a replica can supply and verify: its table's, and the staged next one.
//!
//! A checkpoint reaches the table only once the following block has confirmed it, and replicas
//! learn that at different times. Each therefore journals the checkpoint's changes and MAC before it
//! votes on that block. After any crash, f+1 honest replicas then share the newest checkpoint, and
//! can repair each other's damaged tables.

use crate::mac::{CheckpointMac, MacKey, TableMac};
use crate::outbox::Outbox;
use crate::redo::Redo;
use quorate_base::Index;
use quorate_base::codec::Reader;
use quorate_data::table::{Checkpoint, Flush, Table, TableError};

/// The version of the journal's MACs and changes. A replica ignores those of another version.
const FORMAT: u8 = 1;

pub(crate) struct Checkpoints {
    key: MacKey,
    /// Covers the staged checkpoint if there is one, and otherwise the table.
    current: TableMac,
    /// In the order in which they were computed.
    macs: Vec<CheckpointMac>,
    /// Outlives `staged` until the table has the changes, also across a restart.
    redo: Option<Redo>,
    staged: Option<Flush>,
}

impl Checkpoints {
    /// Starts with the journal's records.
    pub(crate) fn new(key: MacKey, macs: &[u8], redo: &[u8]) -> Self {
        let stored = macs.strip_prefix(&[FORMAT]);
        let mut reader = Reader::new(stored.unwrap_or_default());
        Self {
            key,
            current: TableMac::empty(key),
            macs: std::iter::from_fn(|| CheckpointMac::take(&mut reader)).collect(),
            redo: stored.and_then(|_| Redo::decode(redo)),
            staged: None,
        }
    }

    /// Computes the MAC of a table that the replica has loaded.
    pub(crate) fn on_opened(
        &mut self,
        table: &dyn Table,
        out: &mut Outbox,
    ) -> Result<(), TableError> {
        (self.staged, self.current) = (None, TableMac::read(self.key, table)?);
        self.record_mac(table.mark(), out);
        Ok(())
    }

    /// Journals the checkpoint that follows `base`, and keeps its flush until it is confirmed.
    pub(crate) fn stage(&mut self, base: Index, flush: Flush, out: &mut Outbox) {
        let redo = Redo::of(base, &flush);
        self.current.apply(&flush);
        self.record_mac(flush.mark, out);
        redo.iter().for_each(|redo| out.write_redo(flush.mark.applied, redo.encode()));
        (self.redo, self.staged) = (redo, Some(flush));
    }

    pub(crate) fn is_staged(&self) -> bool {
        self.staged.is_some()
    }

    pub(crate) fn take_staged(&mut self) -> Option<Flush> {
        self.staged.take()
    }

    pub(crate) fn on_flushed(&mut self, checkpoint: Index) {
        self.redo.take_if(|redo| redo.base() != checkpoint);
    }

    /// Forgets everything, since it may describe corrupt data.
    pub(crate) fn on_diverged(&mut self, out: &mut Outbox) {
        *self = Self::new(self.key, &[], &[]);
        out.write_macs(Vec::new());
    }

    pub(crate) fn key(&self) -> MacKey {
        self.key
    }

    pub(crate) fn macs(&self) -> &[CheckpointMac] {
        &self.macs
    }

    /// Returns the changes that lead from `table` to the next checkpoint.
    pub(crate) fn redo_for(&self, table: &dyn Table) -> Option<&Redo> {
        self.redo.as_ref().filter(|redo| redo.base() == table.mark().applied)
    }

    fn record_mac(&mut self, mark: Checkpoint, out: &mut Outbox) {
        let new = CheckpointMac { mark, mac: self.current.total() };
        if self.macs.contains(&new) {
            return;
        }
        self.macs.retain(|it| it.mark.applied != mark.applied);
        self.macs.push(new);
        // The table and its staged successor need theirs. So do two later ones if the table is an old copy.
        let all = std::mem::take(&mut self.macs);
        let later = |it: &CheckpointMac| {
            all.iter().filter(|other| other.mark.applied > it.mark.applied).count()
        };
        let kept = all.iter().enumerate().filter(|(at, it)| at + 2 >= all.len() || later(it) < 2);
        self.macs = kept.map(|(_, it)| *it).collect();
        let mut bytes = vec![FORMAT];
        self.macs.iter().for_each(|mac| mac.put(&mut bytes));
        out.write_macs(bytes);
    }
}
