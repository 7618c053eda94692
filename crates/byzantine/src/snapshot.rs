//! Transfers the table to a replica that is new, far behind or corrupt.
//!
//! The receiver requests each piece from all replicas and accepts it once f+1 copies are equal, so
//! tables never need to be hashed.
//!
//! ```text
//! piece   checkpoint │ keys │ first key │ next key, empty after the last pair │ (key │ value) …
//! ```

use crate::bug::{self, Bug};
use crate::charter::{Charter, MemberId};
use crate::outbox::Outbox;
use crate::state_machine::{HEAD_KEY, StateMachine};
use crate::wire::{Block, Message, strings};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, Millis};
use quorate_data::table::{Checkpoint, Flush, Table, TableError, TableOp};
use quorate_data::value::entry::Entry;
use std::collections::BTreeMap;
use std::sync::Arc;

const PIECE_BYTES: usize = 1 << 20;

/// Charter timeouts that a snapshot may go without progress.
/// At the bound: senders release it, and the receiver starts again.
const STALL_TIMEOUTS: u64 = 10;

/// The snapshot that each peer is fetching, and its deadline.
#[derive(Default)]
pub(crate) struct SnapshotSender(BTreeMap<MemberId, (Box<dyn Table>, Millis)>);

impl SnapshotSender {
    pub(crate) fn on_fetch(
        &mut self,
        (now, charter): (Millis, &Charter),
        (to, checkpoint, from): (MemberId, Option<Index>, &[u8]),
        table: &dyn Table,
    ) -> Result<Option<Message>, TableError> {
        if checkpoint.is_none() {
            self.0.insert(to, (table.snapshot(), 0));
        }
        let Some((table, until)) = self.0.get_mut(&to) else { return Ok(None) };
        *until = now + STALL_TIMEOUTS * charter.timeout_ms;
        let (mut pairs, mut next) = (Vec::new(), Vec::new());
        // Equal tables differ in their tombstones, so those must not count.
        table.scan(from, None, &mut |key, value| {
            let Some(value) = value else { return true };
            if pairs.len() >= charter.profile.choose(PIECE_BYTES, 256) {
                next = key.to_vec();
                return false;
            }
            put_bytes(&mut pairs, key);
            put_bytes(&mut pairs, value);
            key != HEAD_KEY
        })?;
        let (mut piece, mark) = (Vec::new(), table.mark());
        put_varint(&mut piece, mark.applied);
        put_varint(&mut piece, mark.keys);
        put_bytes(&mut piece, from);
        put_bytes(&mut piece, &next);
        piece.extend(pairs);
        Ok(Some(Message::Piece(piece)))
    }

    /// Releases idle snapshots, and returns the oldest checkpoint among the others.
    pub(crate) fn oldest(&mut self, now: Millis) -> Option<Index> {
        self.0.retain(|_, (_, until)| now < *until);
        self.0.values().map(|(table, _)| table.mark().applied).min()
    }
}

#[derive(Default)]
pub(crate) struct SnapshotReceiver {
    /// Set by the first piece.
    checkpoint: Option<Index>,
    from: Vec<u8>,
    pieces: BTreeMap<MemberId, Vec<u8>>,
    asks_at: Millis,
    gives_up_at: Millis,
}

impl SnapshotReceiver {
    pub(crate) fn on_piece(&mut self, from: MemberId, piece: Vec<u8>) {
        self.pieces.insert(from, piece);
    }

    pub(crate) fn ask(
        &mut self,
        now: Millis,
        (charter, me): (&Charter, MemberId),
        out: &mut Outbox,
    ) {
        if self.checkpoint.is_some() && now >= self.gives_up_at {
            *self = Self::default();
        }
        if now >= self.asks_at {
            self.asks_at = now + charter.timeout_ms;
            out.broadcast(
                charter,
                Some(me),
                &Message::FetchPiece(self.checkpoint, self.from.clone()),
            );
        }
    }

    /// Returns the next agreed piece, and whether it is the last. Checkpoints below `least` are
    /// ignored.
    pub(crate) fn take(
        &mut self,
        now: Millis,
        charter: &Charter,
        least: Index,
    ) -> Option<(Flush, bool)> {
        let needed = if bug::active(Bug::OnePieceSuffices) { 1 } else { charter.weak_quorum() };
        let sent = || charter.replicas().filter_map(|voter| self.pieces.get(&voter));
        let mut agreed = sent().filter(|piece| sent().filter(|it| it == piece).count() >= needed);
        let (mark, next, pairs) = agreed.find_map(|piece| {
            let mut reader = Reader::new(piece);
            let mark = Checkpoint { applied: reader.varint()?, term: 0, keys: reader.varint()? };
            let fits = self.checkpoint.map_or(mark.applied >= least, |at| at == mark.applied);
            (fits && reader.bytes()? == self.from).then_some(())?;
            Some((mark, reader.bytes()?.to_vec(), reader.rest()))
        })?;
        let pairs: Vec<_> = strings(pairs).collect();
        let ops = pairs.chunks_exact(2).map(|it| TableOp::Put(it[0].to_vec(), it[1].to_vec()));
        let ops = ops.collect();
        let (is_last, clear) = (next.is_empty(), self.checkpoint.is_none());
        *self = Self {
            checkpoint: Some(mark.applied),
            from: next,
            gives_up_at: now + STALL_TIMEOUTS * charter.timeout_ms,
            ..Self::default()
        };
        let mark = if is_last { mark } else { Checkpoint::default() };
        Some((Flush { shard: 0, mark, clear, durable: is_last, ops }, is_last))
    }
}

/// A replica's state at one block, which another thread can read.
pub struct Export {
    pub(crate) table: Box<dyn Table>,
    /// The blocks after the table's checkpoint.
    pub(crate) blocks: Vec<Arc<Block>>,
}

impl Export {
    /// Rebuilds the state in memory and visits each key. Returns the index of the last block.
    pub fn for_each_key(
        self,
        visit: impl FnMut(&Entry) -> Result<(), String>,
    ) -> Result<Index, String> {
        const NOT_READY: &str = "the replica is fetching its data; try again later";
        let mut machine = StateMachine::open(self.table).map_err(|it| it.0)?.ok_or(NOT_READY)?;
        for block in &self.blocks {
            if block.index != machine.next() || !machine.has_state_hash_of(block) {
                return Err("the replica's table does not match its blocks; use another one".into());
            }
            if machine.is_checkpoint_due() {
                machine.checkpoint();
            }
            machine.execute(block);
        }
        machine.entries().try_for_each(visit)?;
        Ok(machine.next() - 1)
    }
}
