//! Verifies the data of a replica that has adopted a state hash.
//!
//! Adopting skips the check of one block's effects. The replica therefore fetches the next
//! checkpoint from f+1 others, and compares it with its own. The journal records that this is due.

use crate::charter::{Charter, MemberId};
use crate::outbox::{Notice, Outbox};
use crate::piece::Piece;
use crate::snapshot::SnapshotReceiver;
use crate::state_machine::{ANSWER_PREFIX, HEAD_KEY};
use quorate_base::{Index, Millis};
use quorate_data::table::{Table, TableError};

pub(crate) struct Audit(Option<Pending>);

struct Pending {
    /// The range of blocks whose hashes were adopted, and which no comparison has covered.
    first: Index,
    last: Index,
    receiver: SnapshotReceiver,
    /// The replica's own table at the checkpoint that is being compared.
    pinned: Option<Box<dyn Table>>,
}

/// The result of comparing a checkpoint.
pub(crate) enum Finding {
    Equal(Index),
    Different(Index),
}

impl Audit {
    pub(crate) fn new(unaudited: Option<Index>) -> Self {
        Self(unaudited.map(|index| Pending::new(index, index)))
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn on_adopted(&mut self, index: Index, out: &mut Outbox) {
        let pending = self.0.get_or_insert_with(|| Pending::new(index, index));
        (pending.first, pending.last) = (pending.first.min(index), pending.last.max(index));
        out.write_unaudited(Some(pending.last));
        out.notice(Notice::Adopted(index));
    }

    /// Notes that the table at `checkpoint` equals that of f+1 replicas.
    pub(crate) fn on_verified(&mut self, checkpoint: Index, out: &mut Outbox) {
        let Some(Pending { first, last, .. }) = self.0.take() else { return };
        self.0 = (last > checkpoint).then(|| Pending::new(first.max(checkpoint + 1), last));
        out.write_unaudited(self.0.as_ref().map(|pending| pending.last));
    }

    pub(crate) fn on_piece(&mut self, from: MemberId, piece: Piece) {
        if let Some(pending) = &mut self.0 {
            pending.receiver.on_piece(from, piece);
        }
    }

    /// Compares the next piece, once `table` contains an adopted block.
    pub(crate) fn advance(
        &mut self,
        now: Millis,
        (charter, me): (&Charter, MemberId),
        table: &dyn Table,
        out: &mut Outbox,
    ) -> Result<Option<Finding>, TableError> {
        let own = table.mark().applied;
        let Some(pending) = self.0.as_mut().filter(|it| it.first <= own) else { return Ok(None) };
        if let Some(piece) = pending.receiver.take(now, charter, |checkpoint| checkpoint == own) {
            if piece.from.is_empty() {
                pending.pinned = Some(table.snapshot());
            }
            let pinned = pending.pinned.as_deref().expect("the first piece pins the table");
            if !has_same_data(pinned, &piece)? {
                return Ok(Some(Finding::Different(piece.mark.applied)));
            } else if piece.next.is_empty() {
                return Ok(Some(Finding::Equal(piece.mark.applied)));
            }
        }
        pending.receiver.ask(now, (charter, me), out);
        Ok(None)
    }
}

impl Pending {
    fn new(first: Index, last: Index) -> Self {
        Self { first, last, receiver: SnapshotReceiver::default(), pinned: None }
    }
}

/// Ignores the stored answers, which may hold the very replies that differed.
fn has_same_data(table: &dyn Table, piece: &Piece) -> Result<bool, TableError> {
    let is_data = |key: &[u8]| !key.starts_with(&[ANSWER_PREFIX]);
    let mut theirs = piece.pairs().filter(|(key, _)| is_data(key));
    let mut is_same = table.mark().keys == piece.mark.keys;
    let until = Some(&piece.next[..]).filter(|next| !next.is_empty());
    table.scan(&piece.from, until, &mut |key, value| {
        if let Some(value) = value.filter(|_| is_data(key)) {
            is_same &= theirs.next() == Some((key, value));
        }
        is_same && key != HEAD_KEY
    })?;
    Ok(is_same && theirs.next().is_none())
}
