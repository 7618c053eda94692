//! What holds for a worker's shards between turns.

use crate::replication::replica::{Phase, Replica};
use crate::shards::Shards;
use crate::shards::shard::Shard;
use quorate_cluster::SpaceKind;
use quorate_data::Keyspace;

impl Shards {
    pub(crate) fn check_invariants(&self) {
        for local in self.iter() {
            let (shard, Some(keyspace)) = (local.id, self.db.get(local.id)) else { continue };
            assert!(keyspace.batch().is_empty(), "shard {shard} has unproposed changes");
            let Some(replica) = local.replica.as_deref() else { continue };
            if matches!(replica.phase, Phase::Serving) {
                self.check_serving(local, replica, keyspace);
            } else {
                assert!(replica.held.is_empty(), "shard {shard} holds replies but does not serve");
            }
        }
    }

    fn check_serving(&self, local: &Shard, replica: &Replica, keyspace: &Keyspace) {
        let (shard, flushed, applied) =
            (local.id, keyspace.durable().applied, replica.applied_index);
        let (commit, last) = (self.commits[shard], local.log.last_index());
        assert!(!keyspace.must_reopen(), "shard {shard} serves changes that it has abandoned");
        assert!(
            flushed <= applied.min(commit) && applied.max(commit) <= last,
            "shard {shard}: flushed {flushed}, applied {applied}, committed {commit}, last {last}"
        );
        assert!(
            applied <= commit || local.log.is_leader() || replica.kind() == SpaceKind::Eventual,
            "shard {shard}: a follower has applied {applied}, but committed only {commit}"
        );
        assert!(!replica.held.has_due(commit), "shard {shard} holds a reply that could be sent");
    }
}
