//! What a leader tells its keyspace before it issues or compares tokens (`data/src/keyspace/tokens.rs`).

use crate::shards::Shards;
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_node_context::turn::Turn;
use quorate_protocol::peer::message::Body;

impl Shards {
    /// Logs the tokens of watched keys for the next leader, which may migrate the keys at once.
    pub fn log_watches(&mut self, turn: &mut Turn, shard: ShardId) {
        match self.kind(shard) {
            SpaceKind::Strong if self.may_execute(shard) => {}
            SpaceKind::Strong | SpaceKind::Eventual => return,
        }
        let watches = self.db.shard(shard).export_watches(None);
        if !watches.is_empty() {
            self.touch(turn, shard);
            self.db.shard(shard).inherit_watches(&watches);
        }
    }

    /// Lets the watches of a request outlast a change of leader or a migration.
    #[inline]
    pub fn prepare_tokens(&mut self, shard: ShardId, body: &Body) {
        if matches!(body, Body::Command(_)) {
            return;
        }
        let committed = match self.kind(shard) {
            SpaceKind::Strong => self.commits[shard],
            SpaceKind::Eventual => return,
        };
        let keyspace = self.db.shard(shard);
        keyspace.note_committed(committed);
        if matches!(body, Body::Watch(_) | Body::Look { .. }) && body.commands().is_empty() {
            body.for_each_watched(|key| keyspace.note_watched(key));
        }
        // In reverse, so that the first valid token of a key is the one that remains.
        for (key, _, token) in body.expected_tokens().iter().rev().filter(|(_, exists, _)| !exists)
        {
            keyspace.accept_absence(key, *token);
        }
    }
}
