//! Handles shards whose data cannot be read (`shards/damage.rs`). Every reader of a table reports here.

pub mod attempts;
pub mod lost;
pub mod merging;
pub mod source;

use crate::handlers::{eventual_view, maintainer, proposer, replicator};
use crate::host::{HasReplicas, ReplicaHost};
use crate::log_outputs::rebuild;
use crate::replication::replica::{Phase, Replica};
use crate::replication::snapshot::transfer::abandon_table;
use crate::shards::Shards;
use crate::shards::damage::REMEDY;
use crate::shards::repair::Repair;
use crate::shards::repair::Source;
use quorate_archive::STORE_FAILED;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_data::Keyspace;
use quorate_data::eventual::{Holdings, Supply};
use quorate_data::keyspace::effects::ReplayError;
use quorate_data::table::{KeyRange, KeyRanges, Patch, TableError};
use quorate_log::Outputs;
use quorate_node_context::stack::Stack;
use quorate_protocol::event::{Effect, PatchRead};
use quorate_protocol::peer::repair::{RepairMessage, Repairing};
use quorate_protocol::replies;

/// How long a leader whose command has failed tries to transfer its leadership before it steps down.
const RESIGN_MS: Millis = 1_000;

/// Whether a local shard's table is a valid state of the shard, however much of it is readable.
fn keeps_table(shards: &Shards, shard: ShardId) -> bool {
    use Phase::{Incomplete, Rebuilding, Resigning, Serving};
    match &shards[shard].replica {
        Some(it) => matches!(it.phase, Serving | Rebuilding | Resigning { .. } | Incomplete),
        None => shards.is_serving(shard),
    }
}

fn hand_over(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    if let Some(to) = worker.replicas.shards[shard].log.successor() {
        transfer(worker, shard, to);
    }
}

fn transfer(worker: &mut Stack<impl HasReplicas>, shard: ShardId, to: NodeId) {
    proposer(worker).propose_one(shard);
    worker.replicas.shards[shard].log.transfer(to);
    worker.cx.turn.mark(RarePath::TransferAfterCorruption);
    worker.replicas.shards.mark_ready(shard);
}

/// Checks for damage after a shard was used. Returns true if that use is void, because another
/// replica will repeat it.
#[inline]
pub fn check_damage(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) -> bool {
    let error = worker.replicas.shards.db.get(shard).and_then(Keyspace::take_damage);
    error.is_some_and(|error| on_failed_use(worker, shard, &error))
}

/// Like `check_damage`, for a known error.
pub fn on_failed_use(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    error: &TableError,
) -> bool {
    let was_serving = worker.cx.topology.in_cluster() && worker.replicas.shards.is_serving(shard);
    report_damage(worker, shard, error);
    if !was_serving || !worker.replicas.shards.is_serving(shard) {
        return was_serving;
    }
    let (now, local) = (worker.cx.turn.now.mono, &worker.replicas.shards[shard]);
    let has_hope = local.damage.repair().is_some_and(|repair| repair.has_hope(now));
    let is_doubtful = local.damage.repair().is_some_and(Repair::is_doubtful);
    match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong if !local.log.is_leader() => return true,
        _ if !has_peer(worker, shard) => return false,
        SpaceKind::Strong if !has_hope && !is_doubtful => return false,
        SpaceKind::Eventual if !has_hope || worker.replicas.shards.must_save_memory(shard) => {
            return false;
        }
        SpaceKind::Strong => {
            suspend(worker, shard, Phase::Resigning { until: now + RESIGN_MS });
            hand_over(worker, shard);
        }
        SpaceKind::Eventual => suspend(worker, shard, Phase::Incomplete),
    }
    true
}

/// Records a failed read of a table, and starts its repair.
pub fn report_damage(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, error: &TableError) {
    worker.replicas.maintenance.has_repairs = true;
    if worker.replicas.shards.get(shard).is_none() {
        worker
            .replicas
            .maintenance
            .damaged_while_lent
            .entry(shard)
            .or_insert_with(|| error.clone());
        return;
    } else if !keeps_table(&worker.replicas.shards, shard) {
        return;
    }
    let has_peer = worker.cx.topology.in_cluster() && has_peer(worker, shard);
    if has_peer && !error.is_unreadable() {
        return abandon_table(worker, shard, &error.to_string());
    }
    if worker.replicas.shards[shard].damage.record(error, worker.cx.turn.now.mono) {
        let has_learner = !worker.replicas.shards[shard].log.members().learners.is_empty();
        let then = if has_peer || has_learner {
            "This node will read it again, or fetch it from another replica. Check the disk"
        } else {
            "It has no other replica. Readable keys are still served. Check the disk; if the \
                 error stays, stop the node and run `quorate check DIR --salvage NEW_DIR`, or restore \
                 a backup"
        };
        let text = format!("a part of shard {shard} is damaged: {error}. {then}");
        worker.cx.turn.effects.push(Effect::Damage(text));
    }
    if worker.cx.stopping {
        suspect_table(worker, shard);
    }
    worker.replicas.maintenance.hurry();
}

/// Handles an entry or a batch that was applied only in part.
pub(crate) fn on_failed_replay(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    what: &str,
    error: &ReplayError,
) {
    let Some(unreadable) = error.unreadable() else {
        return abandon_table(worker, shard, &format!("{what}: {error}"));
    };
    block_replay(worker, shard, unreadable);
    match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong => rebuild(worker, shard),
        SpaceKind::Eventual => suspend(worker, shard, Phase::Incomplete),
    }
}

/// Handles a keyspace that was opened without its own records.
pub(crate) fn on_failed_opening(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    error: &TableError,
) {
    if !error.is_unreadable() {
        return abandon_table(worker, shard, &error.to_string());
    }
    block_replay(worker, shard, error);
    worker.replicas.shards.replica(shard).phase = Phase::Incomplete;
}

fn block_replay(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, error: &TableError) {
    worker.cx.turn.mark(RarePath::ReplayBlocked);
    report_damage(worker, shard, error);
    let memory = worker.replicas.shards.replica(shard).applied_index;
    worker.replicas.shards[shard].damage.block_after(memory, error);
}

/// Stops serving, and drops this turn's changes. Memory is of no use afterwards.
pub(crate) fn suspend<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId, phase: Phase) {
    proposer(worker).drop_changes(shard);
    let replica = worker.replicas.shards.replica(shard);
    replica.phase = phase;
    replica.held.forget();
    replica.sending.clear();
    maintainer(worker).abort_flush(shard);
    replicator(worker).end_local_replica(shard);
    H::on_stopped_serving(worker, shard);
    worker.replicas.shards.mark_ready(shard);
}

/// Restarts an eventual replica from its table and its log, whose entries are all durable.
fn restart_eventual<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    let durable = reopen(&mut worker.replicas.shards, shard);
    let (local, mut outputs) = (&mut worker.replicas.shards.logs[shard], Outputs::default());
    local.replay_after(durable);
    local.log.take(&mut outputs);
    assert!(outputs.persist.is_empty(), "shard {shard} restarts with unwritten entries");
    let started = Replica::start(local, worker.replicas.shards.db.shard(shard), &mut outputs);
    worker.replicas.shards.replica(shard).phase = Phase::Serving;
    if let Err(error) = started {
        return on_failed_replay(worker, shard, "its log", &error);
    }
    worker.replicas.shards[shard].damage.unblock();
    replicator(worker).start_local_replica(shard);
    replicator(worker).follow_peers(shard);
    H::on_work_left(worker, shard);
    worker.replicas.shards.mark_ready(shard);
}

/// Advances a replica's repair after its log was drained.
#[inline]
pub(crate) fn advance_repair(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    if !worker.replicas.shards.is_serving(shard) || worker.replicas.shards[shard].damage.is_known()
    {
        leave_suspension(worker, shard);
        attempts::advance(worker, shard);
    }
}

fn leave_suspension(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let (now, kind) = (worker.cx.turn.now.mono, worker.replicas.shards.kind(shard));
    let is_flushing = worker.replicas.shards.db.shard(shard).is_flushing();
    let local = &mut worker.replicas.shards[shard];
    let is_durable = local.log.commit() == local.log.last_index();
    match (&local.replica.as_ref().expect("only a replica is drained").phase, kind) {
        (&Phase::Resigning { until }, _) if until <= now => {
            local.log.step_down();
            worker.replicas.shards.mark_ready(shard);
        }
        (Phase::Rebuilding, SpaceKind::Strong) if !is_flushing => rebuild(worker, shard),
        (Phase::Rebuilding, SpaceKind::Eventual) if !is_flushing && is_durable => {
            restart_eventual(worker, shard);
        }
        (_, SpaceKind::Strong) if local.log.is_leader() && local.damage.must_transfer(now) => {
            hand_over_at_random(worker, shard);
        }
        _ => {}
    }
}

/// Transfers the leadership of a replica that cannot serve. The best successor may be damaged too.
pub(crate) fn hand_over_at_random(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    let mut peers = worker.replicas.shards[shard].log.members().voters;
    peers.retain(|node| *node != worker.cx.links.node && worker.cx.links.is_up(*node));
    if !peers.is_empty() {
        let to = peers[worker.cx.turn.prng.below(peers.len() as u64) as usize];
        transfer(worker, shard, to);
    }
}

/// Runs the timers of all repairs.
pub(crate) fn tick_repairs(worker: &mut Stack<impl ReplicaHost>, is_interval: bool) {
    if !std::mem::take(&mut worker.replicas.maintenance.has_repairs) {
        return;
    }
    for (shard, error) in std::mem::take(&mut worker.replicas.maintenance.damaged_while_lent) {
        report_damage(worker, shard, &error);
    }
    for (read, patch) in
        std::mem::take(&mut worker.replicas.maintenance.reread_while_lent).into_values()
    {
        on_patch_read(worker, read, patch);
    }
    for shard in worker.replicas.shards.ids() {
        let Some(local) = worker.replicas.shards.get_mut(shard) else {
            // A lent shard may return with damage.
            worker.replicas.maintenance.has_repairs |= worker.replicas.shards.is_home(shard);
            continue;
        };
        if !local.damage.tick(worker.cx.turn.now.mono) {
            continue;
        }
        worker.replicas.maintenance.has_repairs = true;
        if is_interval {
            attempts::ask_again(worker, shard);
        }
        attempts::advance(worker, shard);
        if worker.cx.topology.in_cluster() {
            worker.replicas.shards.mark_ready(shard);
        }
    }
}

/// Begins to rewrite the tables from memory if one was recently damaged, since they share a disk.
pub fn repair_before_stop(worker: &mut Stack<impl ReplicaHost>) {
    let is_recent = |shard| {
        worker
            .replicas
            .shards
            .get(shard)
            .is_some_and(|it| it.damage.is_recent(worker.cx.turn.now.mono))
    };
    if !worker.replicas.shards.ids().into_iter().any(is_recent) {
        return;
    }
    for shard in worker.replicas.shards.ids() {
        if worker.replicas.shards.get(shard).is_some()
            && worker.replicas.shards.db.get(shard).is_some()
        {
            suspect_table(worker, shard);
            attempts::advance(worker, shard);
        }
    }
}

/// Has all of a table repaired if memory can do that. A stop has no time to find the extent of the damage.
fn suspect_table(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    let all = KeyRanges::from_iter([KeyRange::all()]);
    if worker.replicas.shards.is_serving(shard)
        && worker.replicas.shards.db.shard(shard).rewritable(&all) == all
    {
        worker.replicas.shards[shard].damage.suspect_all(worker.cx.turn.now.mono);
        worker.replicas.maintenance.has_repairs = true;
    }
}

/// Handles the end of a shard's flush.
pub(crate) fn repair_after_flush(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    attempts::on_flushed(worker, shard);
}

pub fn on_repair_message(
    worker: &mut Stack<impl ReplicaHost>,
    from: NodeId,
    shard: ShardId,
    message: RepairMessage,
) {
    let RepairMessage { attempt, says } = message;
    let is_current = worker.replicas.shards[shard].damage.is_attempt(attempt);
    match says {
        Repairing::Ask(least) => source::on_ask(worker, (shard, from), attempt, least),
        Repairing::Fetch(wanted) => source::on_fetch(worker, (shard, from), attempt, wanted),
        Repairing::Request(it) => merging::on_request(worker, (shard, from), attempt, it),
        Repairing::Probe(_) | Repairing::Holdings(_)
            if worker.replicas.shards.kind(shard) != SpaceKind::Eventual => {}
        Repairing::Probe(known) => lost::on_probe(worker, (shard, from), known),
        Repairing::Holdings(holdings) => lost::on_holdings(worker, shard, from, *holdings),
        _ if !is_current => {}
        Repairing::Supply(supply) => merging::on_supply(worker, shard, from, supply),
        Repairing::Offer(offer) => attempts::on_offer(worker, shard, from, offer),
        Repairing::Patch(patch) => attempts::on_patch(worker, shard, Source::Peer(from), patch),
    }
}

pub(crate) fn on_patch_read(worker: &mut Stack<impl ReplicaHost>, read: PatchRead, patch: Patch) {
    let PatchRead { shard, peer, attempt } = read;
    if let Some(peer) = peer {
        source::answer(&mut worker.cx, (shard, peer), attempt, Repairing::Patch(patch));
    } else if worker.replicas.shards.get(shard).is_none() && !worker.cx.topology.in_cluster() {
        worker.replicas.maintenance.reread_while_lent.insert(shard, (read, patch));
        worker.replicas.maintenance.has_repairs = true;
    } else if worker
        .replicas
        .shards
        .get(shard)
        .is_some_and(|local| local.damage.is_attempt(attempt))
    {
        attempts::on_patch(worker, shard, Source::OwnDisk, patch);
    }
}

pub(crate) fn on_supply_read(
    worker: &mut Stack<impl HasReplicas>,
    read: PatchRead,
    supply: Supply,
) {
    merging::on_read(worker, read, supply);
}

pub(crate) fn on_holdings_read(
    worker: &mut Stack<impl HasReplicas>,
    read: PatchRead,
    holdings: Holdings,
) {
    let PatchRead { shard, peer, attempt } = read;
    if let Some(peer) = peer {
        source::answer(
            &mut worker.cx,
            (shard, peer),
            attempt,
            Repairing::Holdings(Box::new(holdings)),
        );
    } else if let Some(own) = worker.replicas.shards.local_replica_mut(shard) {
        own.stranded.on_table_read(worker.cx.turn.now.mono, holdings.is_intact);
    }
}

/// Replaces a shard's keyspace by an empty one on the same table, and returns its checkpoint.
pub(crate) fn reopen(shards: &mut Shards, shard: ShardId) -> Index {
    let table = shards.db.remove(shard).expect("log and data stay together").into_table();
    let keyspace = Box::new(Keyspace::new(shard, shards.db.map().seed(), table));
    let durable = keyspace.durable().applied;
    shards.db.insert(keyspace);
    durable
}

/// Whether another node may be able to restore the shard. A partly readable last replica is
/// better than none.
pub(crate) fn has_peer(worker: &Stack<impl HasReplicas>, shard: ShardId) -> bool {
    match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong => {
            let log = &worker.replicas.shards[shard].log;
            !log.is_leader() || log.successor().is_some()
        }
        SpaceKind::Eventual => eventual_view(worker).has_other_replica(shard),
    }
}

/// Returns an error reply if one of the shards is damaged beyond automatic repair.
pub fn refuse_unserved(worker: &Stack<impl HasReplicas>, shards: &[ShardId]) -> Option<Vec<u8>> {
    let unserved = |&shard: &ShardId| {
        let why = worker.replicas.shards.get(shard)?.damage.why_unserved()?;
        let is_lost = !worker.cx.topology.in_cluster()
            || !worker.replicas.shards.may_execute(shard) && !has_peer(worker, shard);
        is_lost.then_some((shard, why))
    };
    let (shard, why) = shards.iter().find_map(unserved)?;
    Some(replies::error(&format!(
        "{STORE_FAILED}shard {shard} is damaged and not served: {why}. Other shards \
             are unaffected. {REMEDY}"
    )))
}
