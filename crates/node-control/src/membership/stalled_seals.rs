//! Retires the unreachable eventual replicas that keep a migrating range from being served.
//!
//! A sealed range waits for every replica of its source and target. Any replica of the source acts, since
//! the primary may be the one that is cut off. But one that would be left alone decides itself, after it has
//! read its table.

use crate::host::ControlHost;
use quorate_base::{Millis, ShardId};
use quorate_cluster::Change;
use quorate_cluster::known::KnownMap;
use quorate_cluster::replica_sets::{EventualState, Listed, ReplicaSetChange};
use quorate_data::Db;
use quorate_data::eventual::ReplicaId;
use quorate_data::keyspace::slot_ownership::Role;
use quorate_node_context::links::Links;
use quorate_node_context::stack::Stack;
use quorate_node_replica::eventual::handler::migration::SEAL_MS_MAX;
use quorate_node_replica::eventual::handler::streams::retire_for_migration;
use quorate_node_router::rerouting::submit_change;
use quorate_protocol::message::Message;
use quorate_protocol::peer::eventual::EventualMessage;
use std::collections::BTreeMap;

/// How long a range stays sealed for an unreachable eventual replica.
/// At the bound: the replica is retired.
const STALL_MS_MAX: Millis = SEAL_MS_MAX + 500;

/// The interval between requests to the meta group.
const REPEAT_MS: Millis = 500;

/// When to act on each seal, by its source and target.
#[derive(Debug, Default)]
pub(super) struct StalledSeals(BTreeMap<[ShardId; 2], Millis>);

impl StalledSeals {
    /// Returns the retirements that are due.
    pub(super) fn tick(
        &mut self,
        db: &Db,
        map: &KnownMap,
        links: &Links,
        now: Millis,
    ) -> Vec<Retirement> {
        let (before, mut changes) = (std::mem::take(&mut self.0), Vec::new());
        for keyspace in db.iter() {
            for share in keyspace.ownership().shares.iter().filter(|it| {
                matches!(it.role, Role::Sealed(_)) && !map.is_migration_complete(it.id)
            }) {
                let shards = [keyspace.shard(), share.other];
                let mut due = before.get(&shards).copied().unwrap_or(now + STALL_MS_MAX);
                if now >= due {
                    changes.extend(shards.into_iter().filter_map(|it| retirement(map, links, it)));
                    due = now + REPEAT_MS;
                }
                self.0.insert(shards, due);
            }
        }
        changes
    }
}

/// An unreachable replica, and the one that is to adopt its writes.
pub(super) struct Retirement {
    shard: ShardId,
    epoch: u64,
    absent: ReplicaId,
    heir: Listed,
    leaves_one: bool,
}

impl Retirement {
    pub(super) fn carry_out(self, worker: &mut Stack<impl ControlHost>) {
        let Self { shard, epoch, absent, heir, leaves_one } = self;
        let cx = &mut worker.cx;
        if leaves_one && heir.node == cx.links.node {
            cx.turn.broadcast(&cx.topology, &|| Message::Stalls(shard, absent));
            retire_for_migration(worker, shard, absent);
        } else if leaves_one {
            cx.links.post_to_replica(heir.node, shard, EventualMessage::Stalls(absent));
        } else {
            let change = ReplicaSetChange::Retire(absent, heir.name.id);
            submit_change(worker, Change::ReplicaSet { shard, epoch, change });
        }
    }
}

fn retirement(map: &KnownMap, links: &Links, shard: ShardId) -> Option<Retirement> {
    let replicas = map.copies.get(&shard)?;
    let is_up = |node| node == links.node || links.is_up(node);
    let absent =
        replicas.all.iter().find(|it| it.state != EventualState::Retired && !is_up(it.node))?;
    let heir =
        replicas.all.iter().find(|it| it.state == EventualState::Serving && is_up(it.node))?;
    let (epoch, absent) = (replicas.epoch, absent.name.id);
    Some(Retirement {
        shard,
        epoch,
        absent,
        heir: *heir,
        leaves_one: replicas.is_one_of_two(absent),
    })
}
