//! Drives the attempts of a replica to make its table readable (`shards/repair.rs`).

use crate::handlers::maintainer;
use crate::host::{HasReplicas, ReplicaHost};
use crate::log_outputs::rebuild;
use crate::repair::merging;
use crate::replication::replica::Phase;
use crate::replication::snapshot::transfer::abandon_table;
use crate::shards::Shards;
use crate::shards::repair::{Repair, Source, Step};
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, ShardId};
use quorate_cluster::SpaceKind;
use quorate_data::Keyspace;
use quorate_data::eventual::Backlog;
use quorate_data::table::{KeyRange, KeyRanges, Patch};
use quorate_node_context::stack::Stack;
use quorate_protocol::event::{Effect, PatchRead, ReadAhead, ReadTask};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::repair::{RepairMessage, Repairing};

/// The log entries that pile up behind one that cannot be replayed.
/// At the bound: the replica is given up, and waits for a snapshot.
const BLOCKED_BYTES_MAX: usize = 256 << 20;

pub(crate) fn repair(shards: &mut Shards, shard: ShardId) -> &mut Repair {
    shards[shard].damage.repair_mut().expect("the table is being repaired")
}

pub(crate) fn enter(worker: &mut Stack<impl HasReplicas>, shard: ShardId, step: Step) -> Step {
    let now = worker.cx.turn.now.mono;
    repair(&mut worker.replicas.shards, shard).enter(step, now)
}

pub(crate) fn post(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    peer: NodeId,
    says: Repairing,
) {
    let message =
        RepairMessage { attempt: repair(&mut worker.replicas.shards, shard).attempt(), says };
    worker.cx.links.post_in_order(peer, Address::Shard(shard), PeerMessage::Repair(message));
}

/// Takes the next step if the current one is complete or overdue.
pub(crate) fn advance(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let (now, local) = (worker.cx.turn.now.mono, &worker.replicas.shards[shard]);
    let Some(repair) = local.damage.repair().filter(|_| worker.replicas.shards.is_home(shard))
    else {
        return;
    };
    let (memory, is_blocked) = (local.applied_index(), repair.blocked_after().is_some());
    let phase = local.replica.as_ref().map(|replica| &replica.phase);
    let can_replay = matches!(phase, Some(Phase::Serving | Phase::Incomplete));
    let is_flushing = worker.replicas.shards.db.get(shard).is_some_and(Keyspace::is_flushing);
    let term_start = local.replica.as_ref().and_then(|replica| replica.term_start_index);
    let is_at_rest = repair.pauses_commands()
        && !worker.replicas.shards.has_changes(shard)
        && local.log.commit() >= memory;
    if worker.cx.stopping {
        if !is_flushing
            && !worker.replicas.shards.has_changes(shard)
            && worker.replicas.shards.can_rewrite(shard)
        {
            rewrite(worker, shard);
        }
        return;
    } else if is_blocked && local.log.bytes() > BLOCKED_BYTES_MAX {
        return abandon_table(worker, shard, "its table stays unreadable");
    }
    match *repair.step() {
        Step::Pausing if repair.is_overdue(now) => begin(worker, shard),
        Step::Pausing => {}
        _ if repair.is_overdue(now) => fail(worker, shard),
        Step::Asking(peer, _)
        | Step::Replaying(peer, _)
        | Step::Fetching(peer, _)
        | Step::Requesting(peer)
            if !worker.cx.links.is_up(peer) =>
        {
            fail(worker, shard);
        }
        Step::Resigning(peer)
            if can_replay && (is_blocked || !local.log.is_leader() || is_at_rest) =>
        {
            ask(worker, shard, peer);
        }
        // A suspended replica's memory may hold changes that are not in its log.
        Step::Replaying(..) | Step::Fetching(..) | Step::Patching(..) if !can_replay => {
            fail(worker, shard);
        }
        // It has become the leader meanwhile.
        Step::Replaying(_, index) | Step::Patching(index, _) if memory > index => {
            fail(worker, shard);
        }
        Step::Replaying(peer, index) if memory == index => fetch(worker, shard, peer, index),
        // The log delivers no entries of a leader's own term. A paused leader has put no data in them.
        Step::Replaying(peer, index)
            if repair.pauses_commands()
                && is_blocked
                && index <= local.log.commit()
                && term_start.is_some_and(|start| memory + 1 >= start) =>
        {
            worker.replicas.shards.replica(shard).applied_index = index;
            worker.replicas.shards[shard].log.applied(index);
            fetch(worker, shard, peer, index);
        }
        Step::Rewriting if !is_flushing && !worker.replicas.shards.has_changes(shard) => {
            rewrite(worker, shard);
        }
        Step::Patching(..) if !is_flushing => flush(worker, shard),
        Step::Merging(..) => merging::merge_when_idle(worker, shard),
        // The flush was aborted.
        Step::Flushing(..) if !is_flushing => fail(worker, shard),
        _ => {}
    }
}

/// Repeats a request, which the peer answers once it has flushed.
pub(crate) fn ask_again(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    if let Some(&Step::Asking(peer, least)) =
        worker.replicas.shards[shard].damage.repair().map(Repair::step)
    {
        post(worker, shard, peer, Repairing::Ask(least));
    }
}

/// Returns the non-voting replicas that the log alone brings up to date, if this is the only voter.
fn learners_of_sole_voter(shards: &Shards, shard: ShardId) -> Option<Vec<NodeId>> {
    let is_sole = shards.kind(shard) == SpaceKind::Strong && shards.voters_led(shard) == Some(1);
    is_sole.then(|| {
        let checkpoint = shards.db.get(shard).map_or(0, |keyspace| keyspace.durable().applied);
        let followers = shards[shard].log.followers().into_iter();
        followers.filter(|it| it.matched >= checkpoint).map(|it| it.node).collect()
    })
}

fn begin(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let learners = learners_of_sole_voter(&worker.replicas.shards, shard);
    let is_sole_voter = learners.is_some();
    let mut peers = learners.unwrap_or_else(|| worker.replicas.shards.keepers(shard));
    // A new eventual replica can log no batch before it has its snapshot.
    let may_ask = match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong => true,
        SpaceKind::Eventual => !worker.replicas.shards[shard].log.is_lost(),
    };
    peers.retain(|node| may_ask && *node != worker.cx.links.node && worker.cx.links.is_up(*node));
    // The leader is furthest ahead, so reaching its index skips the most.
    peers.sort_by_key(|node| worker.replicas.shards[shard].log.leader() == Some(*node));
    let mut sources =
        Vec::from_iter(worker.replicas.shards.can_rewrite(shard).then_some(Source::Memory));
    sources.extend(peers.into_iter().map(Source::Peer));
    // A range that fails again after it was readable is better replaced, unless that could lose unsent writes.
    let is_replaceable = !Backlog::is_in(repair(&mut worker.replicas.shards, shard).unreadable());
    let at = if is_replaceable && worker.replicas.shards[shard].damage.was_reread() {
        sources.len()
    } else {
        0
    };
    sources.insert(at, Source::OwnDisk);
    let (attempt, now) = (worker.cx.turn.prng.next_u64(), worker.cx.turn.now.mono);
    match repair(&mut worker.replicas.shards, shard).begin(&sources, attempt, now) {
        Some(Source::OwnDisk) => {
            enter(worker, shard, Step::Rereading);
            let wanted = repair(&mut worker.replicas.shards, shard).unreadable().iter().collect();
            let table = worker.replicas.shards.db.shard(shard).table_snapshot();
            let read = PatchRead { shard, peer: None, attempt };
            let task = ReadTask::Patch { read, table, wanted };
            worker.cx.turn.effects.push(Effect::ReadAhead(ReadAhead { ticket: 0, task }));
        }
        Some(Source::Memory) => {
            enter(worker, shard, Step::Rewriting);
            advance(worker, shard);
        }
        Some(Source::Peer(_)) if worker.replicas.shards.must_save_memory(shard) => {
            let all = KeyRanges::from_iter([KeyRange::all()]);
            let in_memory = worker.replicas.shards.db.shard(shard).rewritable(&all);
            repair(&mut worker.replicas.shards, shard).save_memory(&in_memory, now);
            enter(worker, shard, Step::Rewriting);
            advance(worker, shard);
        }
        Some(Source::Peer(peer)) if worker.replicas.shards.kind(shard) == SpaceKind::Eventual => {
            merging::request(worker, shard, peer);
        }
        Some(Source::Peer(peer)) => {
            enter(worker, shard, Step::Resigning(peer));
            if is_sole_voter {
                repair(&mut worker.replicas.shards, shard).pause_commands();
                worker.replicas.shards.mark_ready(shard);
            } else if worker.replicas.shards.may_execute(shard) {
                crate::repair::hand_over(worker, shard);
            }
            advance(worker, shard);
        }
        None if worker.replicas.shards[shard].damage.is_lasting(now)
            && merging::is_blocked_alone(&worker.replicas.shards, worker.cx.links.node, shard)
            && !worker.replicas.shards.db.shard(shard).is_flushing()
            && merging::drop_state(worker, shard) => {}
        // No source has helped, so an eventual replica serves what it can read.
        None if worker.replicas.shards.kind(shard) == SpaceKind::Eventual => resume(worker, shard),
        None if repair(&mut worker.replicas.shards, shard).needs_snapshot() && !is_sole_voter => {
            abandon_table(worker, shard, "too much of its table is unreadable");
        }
        None => {}
    }
}

fn rewrite(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let ranges = worker.replicas.shards.rewritable(shard);
    if ranges.is_empty() {
        return fail(worker, shard);
    }
    let (index, term) = worker.replicas.shards[shard].applied();
    worker.cx.turn.mark(RarePath::RangeRewritten);
    worker.replicas.shards.db.shard(shard).begin_rewriting_flush(index, term, &ranges);
    enter(worker, shard, Step::Flushing(index, ranges));
    maintainer(worker).resume_flush(shard);
}

fn ask(worker: &mut Stack<impl HasReplicas>, shard: ShardId, peer: NodeId) {
    let memory = worker.replicas.shards[shard].applied_index();
    enter(worker, shard, Step::Asking(peer, memory));
    post(worker, shard, peer, Repairing::Ask(memory));
}

/// Handles a peer's answer to [`Repairing::Ask`].
pub(crate) fn on_offer(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    from: NodeId,
    offer: Option<Index>,
) {
    let Step::Asking(peer, least) = *repair(&mut worker.replicas.shards, shard).step() else {
        return;
    };
    match offer {
        _ if peer != from => {}
        Some(index) if index >= least => {
            enter(worker, shard, Step::Replaying(peer, index));
            resume_replay(&mut worker.replicas.shards, shard);
        }
        _ => fail(worker, shard),
    }
}

fn fetch(worker: &mut Stack<impl HasReplicas>, shard: ShardId, peer: NodeId, index: Index) {
    let mut wanted = Vec::from_iter(worker.replicas.shards.db.shard(shard).skipped().iter());
    let mut others = repair(&mut worker.replicas.shards, shard).unreadable().clone();
    wanted.iter().for_each(|range| others.remove(range));
    wanted.extend(others.iter());
    enter(worker, shard, Step::Fetching(peer, index));
    post(worker, shard, peer, Repairing::Fetch(wanted));
}

/// Handles what a source has of the unreadable ranges.
pub(crate) fn on_patch(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    from: Source,
    patch: Patch,
) {
    match *repair(&mut worker.replicas.shards, shard).step() {
        Step::Rereading if from == Source::OwnDisk => {
            if !patch.ranges.is_empty() {
                worker.cx.turn.mark(RarePath::ReadErrorPassed);
                worker.replicas.shards[shard].damage.note_reread(true);
            }
            end(worker, shard, &patch.ranges);
        }
        Step::Fetching(peer, index) if from == Source::Peer(peer) => {
            let skipped = worker.replicas.shards.db.shard(shard).skipped();
            let is_whole = skipped.iter().all(|range| patch.ranges.covers(&range));
            if is_whole && !patch.ranges.is_empty() && patch.mark.applied == index {
                enter(worker, shard, Step::Patching(index, patch));
                advance(worker, shard);
            } else {
                let is_too_long =
                    patch.is_cut && patch.ranges.iter().all(|range| skipped.covers(&range));
                repair(&mut worker.replicas.shards, shard).note_answer(is_too_long);
                fail(worker, shard);
            }
        }
        _ => {}
    }
}

fn flush(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let Step::Patching(index, patch) = enter(worker, shard, Step::Pausing) else {
        unreachable!("the caller has seen the step")
    };
    if worker.replicas.shards.has_changes(shard) {
        return fail(worker, shard);
    }
    enter(worker, shard, Step::Flushing(index, patch.ranges.clone()));
    worker.cx.turn.mark(RarePath::RangeRepaired);
    worker.replicas.shards.db.shard(shard).begin_patched_flush(patch);
    maintainer(worker).resume_flush(shard);
}

/// Handles the end of any flush.
pub(crate) fn on_flushed(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    match worker.replicas.shards[shard].damage.repair().map(Repair::step) {
        Some(Step::Flushing(_, ranges)) => {
            let ranges = ranges.clone();
            worker.replicas.shards[shard].damage.note_reread(false);
            end(worker, shard, &ranges);
        }
        _ => advance(worker, shard),
    }
}

pub(crate) fn fail(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    end(worker, shard, &KeyRanges::default());
}

/// Ends the attempt, which has made `repaired` readable, and begins the next one.
fn end(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, repaired: &KeyRanges) {
    let now = worker.cx.turn.now.mono;
    let has_flushed =
        matches!(repair(&mut worker.replicas.shards, shard).step(), Step::Flushing(..));
    if worker.replicas.shards[shard].damage.end_attempt(repaired, now) {
        let text = format!("the table of shard {shard} is readable again");
        worker.cx.turn.effects.push(Effect::Notice(text));
    }
    let is_repaired = worker.replicas.shards[shard].damage.repair().is_none();
    if worker.cx.topology.in_cluster()
        && (is_repaired || has_flushed || worker.replicas.shards.kind(shard) == SpaceKind::Strong)
    {
        resume(worker, shard);
    }
    advance(worker, shard);
}

/// Lets the replica go on as far as it can.
fn resume(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    match worker.replicas.shards.replica(shard).phase {
        Phase::Incomplete => rebuild(worker, shard),
        _ => resume_replay(&mut worker.replicas.shards, shard),
    }
}

/// Has the log deliver the entries again that were dropped while replay had stopped.
fn resume_replay(shards: &mut Shards, shard: ShardId) {
    let replica = shards.replica(shard);
    let (memory, can_replay) =
        (replica.applied_index, matches!(replica.phase, Phase::Serving | Phase::Incomplete));
    if can_replay && shards.kind(shard) == SpaceKind::Strong {
        shards[shard].replay_after(memory);
    }
    shards.mark_ready(shard);
}
