//! Keeps a shard usable whose only copy is damaged: lets clients overwrite its lost keys, and has its
//! keys recounted afterwards (`keyspace/overwriting.rs` and `recount.rs` in `quorate_data`).

use super::Maintainer;
use quorate_base::ShardId;
use quorate_data::table::KeyRanges;

impl Maintainer<'_> {
    /// Runs at each interval. `is_allowed` says whether every node can replay an overwrite.
    pub(super) fn tend_sole_copy(&mut self, shard: ShardId, is_allowed: bool) {
        let Some(slot) = self.shards.get(shard) else { return };
        let is_sole = || {
            let members = slot.log.members();
            members.voters.len() <= 1 && members.outgoing.is_empty()
        };
        let is_lost = is_allowed && slot.damage.is_lasting(self.turn.now.mono) && is_sole();
        let repair = slot.damage.repair().filter(|_| is_lost);
        let lost = repair.map_or_else(KeyRanges::default, |it| it.unreadable().clone());
        let may_recount = !slot.damage.is_known()
            && self.shards.is_at_home(shard)
            && self.shards.is_serving(shard);
        let keyspace = self.shards.db.shard(shard);
        keyspace.set_lost(lost);
        if may_recount && keyspace.needs_recount() {
            if keyspace.begin_recount() {
                self.maintenance.loading.expect(shard);
            } else {
                self.want_flush(shard);
            }
        }
    }
}
