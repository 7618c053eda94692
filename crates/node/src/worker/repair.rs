//! Handles shards whose data cannot be read (`shards/damage.rs`).

use crate::cluster::SpaceKind;
use crate::protocol::event::Effect;
use crate::protocol::replies;
use crate::worker::Worker;
use quorate_base::ShardId;
use quorate_data::Keyspace;

impl Worker {
    /// Checks for corruption after a shard was used. Abandons the replica and returns true if a
    /// peer can restore it; otherwise alerts the operator.
    pub(crate) fn check_damage(&mut self, shard: ShardId) -> bool {
        let Some(error) = self.shards.db.get(shard).and_then(Keyspace::take_damage) else {
            return false;
        };
        if self.topology.in_cluster()
            && self.shards.hosts(shard)
            && self.shards.is_serving(shard)
            && self.has_peer(shard)
        {
            self.abandon_table(shard, &error.to_string());
            return true;
        }
        let Some(slot) = self.shards.get_mut(shard) else { return false };
        if !std::mem::replace(&mut slot.damage.told, true) {
            let text = format!(
                "a part of shard {shard} cannot be read, and it has no other replica: {error}. \
                 Readable keys are still served. Check the disk, and restore a backup"
            );
            self.turn.effects.push(Effect::Damage(text));
        }
        false
    }

    /// Whether another node may be able to restore the shard. A partly readable last replica is
    /// better than none.
    pub(crate) fn has_peer(&self, shard: ShardId) -> bool {
        match self.shards.kind(shard) {
            SpaceKind::Strong => {
                let log = &self.shards[shard].log;
                !log.is_leader() || log.successor().is_some()
            }
            SpaceKind::Eventual => self.eventual_view().has_other_replica(shard),
        }
    }

    /// Returns an error reply if one of the shards is damaged beyond automatic repair.
    pub(crate) fn refuse_unserved(&self, shards: &[ShardId]) -> Option<Vec<u8>> {
        let unserved = |&shard: &ShardId| {
            let why = self.shards.get(shard)?.damage.unserved.as_ref()?;
            let is_lost = !self.topology.in_cluster()
                || !self.shards.is_serving(shard) && !self.has_peer(shard);
            is_lost.then_some((shard, why))
        };
        let (shard, why) = shards.iter().find_map(unserved)?;
        Some(replies::error(&format!(
            "ERR the store failed: shard {shard} is damaged and not served: {why}. Other shards \
             are unaffected. Restore a backup of the data directory"
        )))
    }
}
