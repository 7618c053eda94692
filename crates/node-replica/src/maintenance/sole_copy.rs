//! Keeps a shard usable whose only copy is damaged: lets clients overwrite its lost keys, and has its
//! keys recounted afterwards (`data/src/keyspace/overwriting.rs` and `data/src/keyspace/recount.rs` in `quorate_data`).

use crate::maintenance::loading::Loading;
use crate::shards::Shards;
use quorate_base::{Millis, ShardId};
use quorate_data::Keyspace;
use quorate_data::table::KeyRanges;

/// Tells a shard's keyspace which of its ranges are lost.
pub(crate) fn update_lost(shards: &mut Shards, shard: ShardId, now: Millis) {
    let Some(local) = shards.get(shard) else { return };
    let is_sole = || {
        let members = local.log.members();
        members.voters.len() <= 1 && members.outgoing.is_empty()
    };
    let repair = local.damage.repair().filter(|_| local.damage.is_lasting(now) && is_sole());
    let lost = repair.map_or_else(KeyRanges::default, |it| it.unreadable().clone());
    shards.db.shard(shard).set_lost(lost);
}

/// Begins a recount if one is needed and the table is readable. Returns whether it needs a flush first.
pub(crate) fn recount(shards: &mut Shards, loading: &mut Loading, shard: ShardId) -> bool {
    let is_due = shards.db.get(shard).is_some_and(Keyspace::needs_recount)
        && shards.is_at_home(shard)
        && shards.is_serving(shard)
        && !shards[shard].damage.is_known();
    if !is_due {
        return false;
    }
    loading.expect(shard);
    !shards.db.shard(shard).begin_recount()
}
