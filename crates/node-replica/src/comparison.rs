//! Drives the comparisons of strong replicas (`shards/comparison.rs`).

use crate::handlers::maintainer;
use crate::host::{HasReplicas, ReplicaHost};
use crate::repair::report_damage;
use crate::replication::snapshot::transfer::abandon_table;
use crate::shards::Shards;
use crate::shards::comparison::{Comparison, Stage};
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_data::table::{Digest, TableError};
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_protocol::event::{Effect, ReadAhead, ReadTask};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::comparison::{Comparing, ComparisonMessage, Verdict};
use quorate_protocol::peer::message::PeerMessage;
use std::collections::BTreeSet;

/// The time between the beginnings of a worker's comparisons, per strong replica. Maintenance visits all
/// shards while one runs, which would keep a node with thousands from ever being idle.
const REST_MS_PER_GROUP: Millis = 1;

/// A worker's timer for comparisons.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    next_at: Option<Millis>,
    /// No comparison begins before this time.
    rests_until: Millis,
}

/// Returns when [`tick`] has work next.
pub(crate) fn deadline(worker: &Stack<impl HasReplicas>) -> Option<Millis> {
    worker.replicas.maintenance.comparisons.next_at
}

fn running(shards: &mut Shards, shard: ShardId) -> Option<&mut Comparison> {
    shards.get_mut(shard)?.comparisons.running.as_mut()
}

fn post(cx: &mut Context, (shard, to): (ShardId, NodeId), id: u64, says: Comparing) {
    let message = PeerMessage::Comparison(ComparisonMessage { id, says });
    cx.links.post(to, Address::Shard(shard), &message);
}

fn can_compare(worker: &Stack<impl HasReplicas>, shard: ShardId) -> bool {
    let shards = &worker.replicas.shards;
    !worker.cx.stopping
        && shards.hosts(shard)
        && shards.is_serving(shard)
        && !shards[shard].damage.is_known()
        && match shards.kind(shard) {
            SpaceKind::Strong => true,
            SpaceKind::Eventual => false,
        }
}

fn followers(shards: &Shards, shard: ShardId) -> BTreeSet<NodeId> {
    shards[shard].log.followers().iter().map(|follower| follower.node).collect()
}

/// Runs in each maintenance interval: hashes one step, and begins a comparison unless one is running.
pub(crate) fn tick(worker: &mut Stack<impl ReplicaHost>) {
    let now = worker.cx.turn.now.mono;
    let Some(retry_ms) = worker.cx.config.comparison_ms.filter(|_| worker.cx.topology.in_cluster())
    else {
        return;
    };
    if *worker.replicas.maintenance.comparisons.next_at.get_or_insert(now + retry_ms) > now {
        return;
    }
    let mut active = Vec::new();
    for shard in worker.replicas.shards.ids() {
        advance(worker, shard);
        active.extend(running(&mut worker.replicas.shards, shard).map(|_| shard));
    }
    if let Some(shard) = active.iter().copied().find(|shard| {
        running(&mut worker.replicas.shards, *shard)
            .is_some_and(|it| matches!(it.stage, Stage::Hashing(..)))
    }) {
        hash_more(worker, shard);
    }
    let is_due = |shard: &ShardId| {
        can_compare(worker, *shard)
            && worker.replicas.shards.may_execute(*shard)
            && worker.replicas.shards[*shard].comparisons.due_at() <= now
            && followers(&worker.replicas.shards, *shard)
                .iter()
                .any(|node| worker.cx.links.is_up(*node))
    };
    let rests_until =
        Some(worker.replicas.maintenance.comparisons.rests_until).filter(|it| *it > now);
    let may_begin = rests_until.is_none()
        && !active.iter().any(|shard| worker.replicas.shards[*shard].log.is_leader());
    let due = worker.replicas.shards.ids().filter(|_| may_begin).filter(is_due);
    if let Some(shard) = due.min_by_key(|shard| worker.replicas.shards[*shard].comparisons.due_at())
    {
        let comparison =
            Comparison::new(worker.cx.turn.prng.next_u64(), worker.cx.links.node, None, now);
        worker.replicas.shards[shard].comparisons.running = Some(comparison);
        worker.replicas.maintenance.comparisons.rests_until =
            now + REST_MS_PER_GROUP * worker.replicas.shards.groups() as Millis;
        advance(worker, shard);
    } else if active.is_empty() {
        worker.replicas.maintenance.comparisons.next_at = rests_until.or(Some(now + retry_ms));
    }
}

/// Takes the next step of a shard's comparison, if it can.
#[inline]
pub(crate) fn advance(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    if running(&mut worker.replicas.shards, shard).is_some() && try_advance(worker, shard).is_none()
    {
        end(worker, shard, None);
    }
}

/// Returns `None` if the comparison is over.
fn try_advance(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) -> Option<()> {
    let (now, local) = (worker.cx.turn.now.mono, &worker.replicas.shards[shard]);
    let comparison = local.comparisons.running.as_ref()?;
    let (leads, memory) = (comparison.leader == worker.cx.links.node, local.applied_index());
    if !can_compare(worker, shard) || leads != local.log.is_leader() || comparison.is_late(now) {
        return None;
    }
    let index = comparison.index.unwrap_or(memory);
    let keyspace = worker.replicas.shards.db.get(shard)?;
    match comparison.stage {
        Stage::Replaying if memory > index => return None,
        Stage::Replaying if memory < index || worker.replicas.shards.has_changes(shard) => {}
        Stage::Replaying if keyspace.is_flushing() => {}
        Stage::Replaying => begin_flush(worker, shard),
        Stage::Flushing if keyspace.is_flushing() => {}
        Stage::Flushing => {
            let table = Some(keyspace.table_snapshot()).filter(|it| it.mark().applied == index)?;
            running(&mut worker.replicas.shards, shard)?.stage =
                Stage::Hashing(table, Some(Digest::default()));
        }
        Stage::Hashing(..) => {}
        Stage::Collecting { .. } => {
            let gone = Vec::from_iter(
                comparison.missing.iter().copied().filter(|it| !worker.cx.links.is_up(*it)),
            );
            let comparison = running(&mut worker.replicas.shards, shard)?;
            gone.into_iter().for_each(|node| comparison.add(node, None));
            return (!comparison.is_collected(now)).then_some(());
        }
    }
    Some(())
}

/// Makes the table catch up with memory. On the leader, that decides the index.
fn begin_flush(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let (index, followers) =
        (worker.replicas.shards[shard].applied_index(), followers(&worker.replicas.shards, shard));
    if worker.replicas.shards.db.shard(shard).durable().applied != index {
        maintainer(worker).flush(shard);
        if !worker.replicas.shards.db.shard(shard).is_flushing() {
            return;
        }
    }
    let comparison = running(&mut worker.replicas.shards, shard).expect("it is being advanced");
    comparison.stage = Stage::Flushing;
    if comparison.index.replace(index).is_none() {
        let id = comparison.id;
        comparison.missing.clone_from(&followers);
        followers
            .into_iter()
            .for_each(|to| post(&mut worker.cx, (shard, to), id, Comparing::Begin(index)));
    }
    worker.replicas.shards.mark_ready(shard);
    advance(worker, shard);
}

fn hash_more(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    if let Some(Comparison { id, stage: Stage::Hashing(table, digest), .. }) =
        running(&mut worker.replicas.shards, shard)
        && let Some(digest) = digest.take()
    {
        let (table, bytes) = (
            table.snapshot(),
            worker.cx.config.limits.comparison_step_bytes.div_ceil(worker.cx.config.workers.into()),
        );
        let task = ReadTask::Digest { of: (shard, *id), table, digest, bytes };
        worker.cx.turn.effects.push(Effect::ReadAhead(ReadAhead { ticket: 0, task }));
    }
}

/// Handles a step that [`hash_more`] has asked for.
pub(crate) fn on_hashed(
    worker: &mut Stack<impl ReplicaHost>,
    (shard, id): (ShardId, u64),
    hashed: Result<Digest, TableError>,
) {
    let Some(comparison) = running(&mut worker.replicas.shards, shard).filter(|it| it.id == id)
    else {
        return;
    };
    let Stage::Hashing(_, digest) = &mut comparison.stage else { return };
    match hashed.map(|hashed| digest.insert(hashed).value()) {
        Ok(None) => {}
        Ok(Some(digest)) if comparison.leader == worker.cx.links.node => {
            comparison.collect(
                digest,
                worker.cx.turn.now.mono,
                worker.cx.config.comparison_ms.unwrap_or(0),
            );
            advance(worker, shard);
        }
        Ok(digest) => end(worker, shard, digest),
        Err(error) => {
            end(worker, shard, None);
            report_damage(worker, shard, &error);
        }
    }
}

/// Ends the running comparison: a follower sends its `digest`, and the leader its verdicts.
fn end(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, digest: Option<u64>) {
    let (now, retry_ms) = (worker.cx.turn.now.mono, worker.cx.config.comparison_ms.unwrap_or(0));
    let Some(ended) = worker.replicas.shards[shard].comparisons.end(now, retry_ms) else { return };
    let (own, id) = (worker.cx.links.node, ended.id);
    worker.replicas.shards.mark_ready(shard);
    if ended.leader != own {
        return post(&mut worker.cx, (shard, ended.leader), id, Comparing::Digest(digest));
    }
    // The leader's own digest shows that the index was committed in its log.
    let verdicts = ended.verdicts();
    let Some(&(_, verdict)) = verdicts.iter().find(|(node, _)| *node == own) else { return };
    for (to, verdict) in verdicts.into_iter().filter(|(node, _)| *node != own) {
        post(&mut worker.cx, (shard, to), id, Comparing::Verdict(verdict));
    }
    on_verdict(worker, shard, (own, id), verdict);
}

fn on_verdict(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    of: (NodeId, u64),
    verdict: Verdict,
) {
    let was_undecided = worker.replicas.shards[shard].comparisons.is_undecided();
    if !can_compare(worker, shard)
        || !worker.replicas.shards[shard].comparisons.accept(of, verdict, worker.cx.turn.now.wall)
    {
        return;
    }
    worker.cx.turn.mark(RarePath::ReplicasCompared);
    match verdict {
        Verdict::Outvoted => {
            abandon_table(worker, shard, "its content differs from that of most replicas");
        }
        Verdict::Undecided if !was_undecided => {
            worker.cx.turn.effects.push(Effect::Damage(format!(
                "the replicas of shard {shard} differ, and no content has a majority. Start any \
             replicas that are down, or restore a backup"
            )));
        }
        Verdict::Equal | Verdict::Undecided => {}
    }
}

pub fn on_message(
    worker: &mut Stack<impl ReplicaHost>,
    from: NodeId,
    shard: ShardId,
    message: &ComparisonMessage,
) {
    let (id, now) = (message.id, worker.cx.turn.now.mono);
    match message.says {
        Comparing::Begin(index) => {
            end(worker, shard, None);
            worker.replicas.shards[shard].comparisons.running =
                Some(Comparison::new(id, from, Some(index), now));
            worker.replicas.maintenance.comparisons.next_at = Some(now);
        }
        Comparing::Digest(digest) => {
            let comparison = running(&mut worker.replicas.shards, shard).filter(|it| it.id == id);
            comparison.into_iter().for_each(|it| it.add(from, digest));
        }
        Comparing::Verdict(verdict) => on_verdict(worker, shard, (from, id), verdict),
    }
    advance(worker, shard);
}
