//! Reads entries for an archiver, an external follower that neither votes nor acknowledges.

use super::RaftLog;
use super::members::is_change;
use super::pieces::is_continued;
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
            let rest = (index..).map_while(|at| Some(&store.get(at)?.payload[..]));
            let payload = archived(&slot.payload, rest);
            bytes += payload.len();
            entries.push(Entry { term: slot.term, index, payload });
        }
        Committed::Here(entries)
    }

    /// See [`Log::committed_among`].
    pub(super) fn verify_committed(&self, after: Index, term: Term, read: &[Entry]) -> Committed {
        match self.known_term(after) {
            None => return Committed::Gone,
            Some(known) if term != 0 && term != known => return Committed::Other,
            Some(_) => {}
        }
        let own = &read[..self.count_own(after, read)];
        let ends = |entry: &Entry| entry.index <= self.commit() && !is_continued(&entry.payload);
        let count = own.iter().rposition(ends).map_or(0, |last| last + 1);
        if count == 0 && own.len() < read.len() {
            return Committed::Gone;
        }
        let entry = |at: usize| Entry {
            payload: archived(&own[at].payload, own[at..].iter().map(|it| &it.payload[..])),
            ..own[at]
        };
        Committed::Here((0..count).map(entry).collect())
    }
}

/// Returns what an archiver gets of a payload. `rest` begins with the same one.
fn archived<'a>(payload: &Arc<Vec<u8>>, rest: impl Iterator<Item = &'a [u8]>) -> Arc<Vec<u8>> {
    if is_change(payload) {
        Arc::default()
    } else if is_piece(payload) {
        Arc::new(joined(rest))
    } else {
        Arc::clone(payload)
    }
}
