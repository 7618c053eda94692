//! Reads entries for an archiver, an external follower that neither votes nor acknowledges.

use super::RaftLog;
use super::pieces::{continues, is_piece, joined};
use crate::{Committed, Entry, Log};
use quorate_base::{Index, Term};
use std::sync::Arc;

impl RaftLog {
    /// See [`Log::committed_after`].
    pub(super) fn read_committed(&self, after: Index, term: Term, bytes_max: usize) -> Committed {
        let store = self.raft.store();
        match self.term_at(after).or_else(|| store.gone().term(after)) {
            None if after > self.last_index() => return Committed::Other,
            None => return Committed::Gone,
            Some(known) if term != 0 && term != known => return Committed::Other,
            Some(_) => {}
        }
        let empty = |(index, term)| Entry { term, index, payload: Arc::default() };
        let mut entries: Vec<Entry> = store.gone().after(after).map(empty).collect();
        let mut bytes = 0;
        for index in store.first().max(after + 1)..=self.commit() {
            let slot = store.get(index).expect("the log has no gaps");
            // Never end a reply in the middle of a split payload.
            if bytes >= bytes_max && !continues(&slot.payload) {
                break;
            }
            let payload = if slot.changes_nothing() {
                Arc::default()
            } else if is_piece(&slot.payload) {
                Arc::new(joined(store, index))
            } else {
                Arc::clone(&slot.payload)
            };
            bytes += payload.len();
            entries.push(Entry { term: slot.term, index, payload });
        }
        Committed::Here(entries)
    }
}
