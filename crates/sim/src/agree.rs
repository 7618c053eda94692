//! Checks the safety of consensus from outside the nodes.
//!
//! Two entries of a shard with the same index and term must be identical on every node (Raft's log
//! matching). An entry counts as committed once a flush contains it, because workers flush only
//! committed entries, or once it is at or below a replica's commit index. All replicas must agree
//! on the term of a committed index, and terms never decrease along the log.
//!
//! There is one exception. A shard's only voter starts leading before its term is durable, and may
//! reuse that term after a crash. No peer has seen it, because messages wait until the term is
//! durable (`crates/log/src/raft.rs`). So if shards can have a single voter, a restarted node may
//! replace an uncommitted entry that no other node has written.
//!
//! Eventual shards are exempt: each of their replicas has its own log.

use crate::shape::Shape;
use quorate_base::hash::checksum;
use quorate_base::{Index, ShardId, Term};
use quorate_data::table::Flush;
use quorate_log::{Body, Record};
use quorate_node::ReplicaView;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The log entries and leaders observed so far.
#[derive(Debug)]
pub(crate) struct Agreement {
    shards: BTreeMap<ShardId, Shard>,
    nodes: usize,
    /// Some shards may have one voter at some time.
    single_voters: bool,
    /// Every eventual shard that has ever existed.
    eventual: BTreeSet<ShardId>,
}

#[derive(Debug, Default)]
struct Shard {
    /// Each entry ever written.
    entries: HashMap<(Index, Term), Written>,
    /// The terms of committed entries.
    agreed: BTreeMap<Index, Term>,
    /// By node: the terms of the entries in its journal that are not known to be committed.
    journals: Vec<BTreeMap<Index, Term>>,
    /// By node: the last index of its latest snapshot; `Index::MAX` during installation.
    snapshots: Vec<Index>,
    /// The leader of each term.
    leaders: HashMap<Term, usize>,
}

/// An entry that was written to at least one journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Written {
    checksum: u64,
    /// The node and incarnation that wrote the entry; `None` if several nodes did.
    by: Option<(usize, u32)>,
}

impl Agreement {
    pub(crate) fn new(shape: &Shape) -> Self {
        let single_voters = shape.nodes == 1 || shape.grows;
        Self {
            shards: BTreeMap::new(),
            nodes: shape.nodes,
            single_voters,
            eventual: BTreeSet::new(),
        }
    }

    /// Records the eventual shards of a cluster map.
    pub(crate) fn note_eventual(&mut self, shards: impl Iterator<Item = ShardId>) {
        self.eventual.extend(shards);
    }

    /// Whether a shard is or was an eventual one.
    pub(crate) fn is_eventual(&self, shard: ShardId) -> bool {
        self.eventual.contains(&shard)
    }

    fn shard(&mut self, shard: ShardId) -> &mut Shard {
        let nodes = self.nodes;
        let (journals, snapshots) = (vec![BTreeMap::new(); nodes], vec![0; nodes]);
        let new = || Shard { journals, snapshots, ..Shard::default() };
        self.shards.entry(shard).or_insert_with(new)
    }

    /// Checks the records that incarnation `life` of a node appends to its journal.
    pub(crate) fn on_persist(
        &mut self,
        node: usize,
        life: u32,
        records: &[Record],
    ) -> Result<(), String> {
        let single_voters = self.single_voters;
        for record in records {
            if self.is_eventual(record.shard) {
                continue;
            }
            let shard = self.shard(record.shard);
            let entry = match &record.body {
                Body::Entry(entry) => entry,
                Body::State(state) => {
                    if state.is_empty() {
                        // The node has no replica of the shard any more.
                        shard.journals[node].clear();
                        shard.snapshots[node] = 0;
                    }
                    continue;
                }
            };
            let journal = &mut shard.journals[node];
            journal.split_off(&entry.index);
            // Entries covered by a snapshot may be rewritten to free journal segments.
            if entry.index > shard.snapshots[node] {
                journal.insert(entry.index, entry.term);
            }
            let new = Written { checksum: checksum(&entry.payload), by: Some((node, life)) };
            let written = shard.entries.entry((entry.index, entry.term)).or_insert(new);
            let mine = written.by.filter(|(other, _)| *other == node);
            if written.checksum == new.checksum {
                written.by = mine.and(new.by);
                continue;
            }
            let agreed = shard.agreed.last_key_value().map_or(0, |(index, _)| *index);
            let is_forgotten = mine.is_some_and(|(_, then)| then != life) && agreed < entry.index;
            if single_voters && is_forgotten {
                *written = new;
                continue;
            }
            return Err(format!(
                "log agreement: node {} wrote a conflicting entry at index {}, term {} of shard \
                 {}",
                node + 1,
                entry.index,
                entry.term,
                record.shard
            ));
        }
        Ok(())
    }

    /// Checks the checkpoint of a flush against the committed entries.
    pub(crate) fn on_flush(&mut self, node: usize, flush: &Flush) -> Result<(), String> {
        if self.is_eventual(flush.shard) {
            return Ok(());
        }
        let (index, term) = (flush.mark.applied, flush.mark.term);
        let shard = self.shard(flush.shard);
        // Only the last part of a snapshot has a checkpoint.
        if flush.clear || index == 0 || shard.snapshots[node] == Index::MAX {
            // The snapshot supersedes the journal's entries.
            shard.journals[node].clear();
            shard.snapshots[node] = if index == 0 { Index::MAX } else { index };
        }
        if index == 0 {
            return Ok(());
        }
        self.agree(node, flush.shard, index, term)
    }

    /// Checks a replica's entries up to its commit index, and that its term has at most one leader.
    pub(crate) fn on_view(&mut self, node: usize, view: &ReplicaView) -> Result<(), String> {
        if view.copy.is_some() {
            return Ok(());
        }
        let shard = self.shard(view.shard);
        if view.leads {
            let leader = *shard.leaders.entry(view.term).or_insert(node);
            if leader != node {
                return Err(format!(
                    "two leaders: nodes {} and {} both lead shard {} in term {}",
                    leader + 1,
                    node + 1,
                    view.shard,
                    view.term
                ));
            }
        }
        if view.lost || !view.serving {
            return Ok(());
        }
        let later = shard.journals[node].split_off(&(view.commit + 1));
        let agreed = std::mem::replace(&mut shard.journals[node], later);
        agreed.into_iter().try_for_each(|(index, term)| self.agree(node, view.shard, index, term))
    }

    fn agree(
        &mut self,
        node: usize,
        shard: ShardId,
        index: Index,
        term: Term,
    ) -> Result<(), String> {
        let agreed = &mut self.shard(shard).agreed;
        let before = agreed.range(..=index).next_back();
        let after = agreed.range(index..).next();
        let fits = before.is_none_or(|(at, t)| if *at == index { *t == term } else { *t <= term })
            && after.is_none_or(|(_, t)| *t >= term);
        if !fits {
            return Err(format!(
                "log agreement: node {} applied entry {index} of term {term} in shard {shard}, \
                 but the nearest committed entries are {before:?} and {after:?} (index, term)",
                node + 1
            ));
        }
        agreed.insert(index, term);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use quorate_data::table::Checkpoint;
    use quorate_log::Entry;
    use std::sync::Arc;

    #[test]
    fn a_conflicting_entry_is_detected() {
        let mut agreement = agreement(false);
        assert!(agreement.on_persist(0, 0, &[record(1, "a"), record(2, "b")]).is_ok());
        assert!(agreement.on_persist(1, 0, &[record(1, "a")]).is_ok());
        assert!(agreement.on_persist(2, 0, &[record(2, "c")]).is_err());
        assert!(agreement.on_persist(0, 1, &[record(2, "c")]).is_err());
    }

    fn agreement(grows: bool) -> Agreement {
        let options = Options { nodes: Some(3), grows, ..Options::default() };
        Agreement::new(&Shape::draw(1, &options))
    }

    fn record(term: Term, payload: &str) -> Record {
        let payload = Arc::new(payload.into());
        Record { shard: 0, body: Body::Entry(Entry { term, index: 5, payload }) }
    }

    #[test]
    fn a_single_voter_may_forget_a_term_that_nobody_heard_of() {
        let mut agreement = agreement(true);
        assert!(agreement.on_persist(0, 0, &[record(1, "a"), record(2, "a")]).is_ok());
        assert!(agreement.on_persist(0, 0, &[record(1, "b")]).is_err(), "without a restart");
        assert!(agreement.on_persist(0, 1, &[record(1, "b")]).is_ok());
        assert!(agreement.on_persist(1, 0, &[record(1, "a")]).is_err(), "another node had it");
        assert!(agreement.on_persist(1, 0, &[record(2, "a")]).is_ok());
        assert!(agreement.on_persist(0, 1, &[record(2, "b")]).is_err(), "another node has it");
        assert!(agreement.agree(0, 0, 5, 1).is_ok());
        assert!(agreement.on_persist(0, 2, &[record(1, "c")]).is_err(), "it was committed");
    }

    #[test]
    fn what_a_snapshot_replaces_may_be_written_again_and_does_not_count() {
        let mut agreement = agreement(false);
        let mark = Checkpoint { applied: 7, term: 3, keys: 0 };
        let snapshot = Flush { shard: 0, ops: Vec::new(), mark, clear: true, durable: true };
        let view = ReplicaView {
            copy: None,
            migrating: false,
            merged: None,
            shard: 0,
            leader: None,
            leads: false,
            term: 3,
            commit: 7,
            memory: 7,
            lost: false,
            serving: true,
            voters: Vec::new(),
        };
        for comes in [true, false] {
            if comes {
                assert!(agreement.on_flush(0, &snapshot).is_ok());
            }
            assert!(agreement.agree(1, 0, 5, 3).is_ok());
            assert!(agreement.on_persist(0, 0, &[record(2, "a")]).is_ok());
            assert_eq!(agreement.on_view(0, &view).is_ok(), comes);
            agreement = self::agreement(false);
        }
    }

    #[test]
    fn terms_of_agreed_entries_grow_and_never_differ() {
        let mut agreement = Agreement::new(&Shape::draw(1, &Options::default()));
        for (index, term, fits) in
            [(5, 2, true), (9, 4, true), (5, 2, true), (7, 3, true), (9, 3, false), (8, 2, false)]
        {
            assert_eq!(agreement.agree(0, 0, index, term).is_ok(), fits, "{index} {term}");
        }
    }
}
