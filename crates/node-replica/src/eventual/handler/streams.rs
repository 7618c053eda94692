//! Sends and merges batches, and compacts stable changes.

use crate::eventual::handler::hosting::{ask_meta_for, check_epoch};
use crate::eventual::handler::scrub::compare;
use crate::eventual::handler::{EventualView, Replicator};
use crate::eventual::stranded::{Cause, Remedy};
use crate::eventual::streams::{BATCHES_BYTES, Peer};
use crate::handlers::{eventual_view, loader, maintainer, proposer, replicator};
use crate::host::{HasReplicas, ReplicaHost};
use crate::log_outputs::bound_turn;
use crate::maintenance::read_ahead::Reader;
use crate::repair::{check_damage, lost, on_failed_replay, on_failed_use};
use crate::shards::repair::{Repair, Step};
use quorate_base::mutation::{EventualBug, Mutation, active};
use quorate_base::{Millis, ShardId};
use quorate_cluster::replica_sets::{EventualState, ReplicaSetChange};
use quorate_data::Keyspace;
use quorate_data::eventual::{Arrival, Backlog, Dot, Duty, ReplicaId, VersionVector};
use quorate_node_context::stack::Stack;
use quorate_protocol::event::Effect;
use quorate_protocol::peer::eventual::Batch;
use quorate_protocol::shard_event::ShardEventKind;

/// Bytes of batches that a shard merges at a time.
/// At the bound: the rest waits until clients are served.
const MERGE_BYTES_MAX: usize = 256 << 10;

/// The data of this many bytes of batches is read together.
const PREFETCHED_BYTES: usize = 64 << 10;
/// Stable changes compacted at a time.
/// At the bound: the rest waits until clients are served.
const COMPACT_CHANGES_MAX: usize = 4_096;

/// The compaction interval while batches keep arriving. Each run scans all metadata of a key.
const COMPACT_MS: Millis = 20;

/// The minimum interval between a replica's requests for statements.
const ASK_MS: Millis = 1_000;

// --- sending -----------------------------------------------------------------------------

/// Sends each peer the batches that it needs. Only durable batches are sent: the dot of a batch
/// lost in a crash could be reused.
pub(crate) fn send_batches(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let log = &worker.replicas.shards[shard].log;
    let is_hasty = active(Mutation::Eventual(EventualBug::SendBeforeSync));
    let commit = if is_hasty { log.last_index() } else { log.commit() };
    let mut waiting = Vec::new();
    while let Some(own) = worker.replicas.shards.local_replica(shard) {
        let mut peers = own.streams.iter().filter(|(id, _)| !waiting.contains(id));
        let next = peers.find_map(|(id, it)| Some((id, it, it.wants_after(commit)?)));
        drop(peers);
        let Some((id, peer, after)) = next else { return };
        let (me, node) = (own.id, peer.node);
        let wants = |peer: &Peer, dot: Dot| dot.replica != id && peer.wants(dot);
        let stored = worker
            .replicas
            .shards
            .merged(shard)
            .backlog()
            .first_stored(after, |dot, _| wants(peer, dot));
        // The repair reads such a backlog again, with pauses.
        let is_unreadable = stored.is_some()
            && worker.replicas.shards[shard]
                .damage
                .repair()
                .is_some_and(|it| Backlog::is_in(it.unreadable()));
        let upto = (!is_unreadable)
            .then(|| maintainer(worker).backlog_until(shard, Reader::Backlog(node), stored));
        let Some(upto) = upto.flatten() else {
            waiting.push(id);
            continue;
        };
        let upto = upto.min(commit);
        let peer = worker.replicas.shards.local_replica(shard).and_then(|own| own.streams.get(id));
        let wanted = |dot, _| peer.is_some_and(|peer| wants(peer, dot));
        let keyspace = worker.replicas.shards.db.get(shard).expect("log and data stay together");
        let stretch = match keyspace.backlog_between((after, upto), BATCHES_BYTES, wanted) {
            Ok(stretch) => stretch,
            Err(error) => {
                on_failed_use(worker, shard, &error);
                return;
            }
        };
        let peer = worker.replicas.shards.peer_mut(shard, node, id).expect("it was just found");
        if let Some(message) = peer.send(me, stretch.batches, (stretch.upto, commit)) {
            worker.cx.links.post_to_replica(node, shard, message);
        }
    }
}

// --- receiving ---------------------------------------------------------------------------

/// Merges the received batches whose causal dependencies are met.
pub fn merge_waiting<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    if !eventual_view(worker).can_log_batches(shard) {
        return;
    }
    bound_turn(worker);
    proposer(worker).propose_one(shard);
    let ownership = worker.replicas.shards.db.shard(shard).ownership().clone();
    let mut bytes = 0;
    while let Some((from, batch, is_new)) = next_batch(worker, shard) {
        if bytes >= MERGE_BYTES_MAX {
            H::on_work_left(worker, shard);
            break;
        }
        if is_new && !is_mergeable(worker, shard, from, &batch) {
            break;
        }
        bytes += batch.len();
        if is_new && !merge(worker, shard, &batch) {
            return;
        }
        let last = worker.replicas.shards[shard].log.last_index();
        let peer = worker
            .replicas
            .shards
            .local_replica_mut(shard)
            .and_then(|own| own.streams.get_mut(from));
        peer.expect("its batch was just taken").inflow.take(last);
    }
    if bytes == 0 {
        return;
    }
    worker.cx.turn.changed_bytes += bytes;
    after_merging(worker, shard);
    if *worker.replicas.shards.db.shard(shard).ownership() != ownership {
        H::on_ownership_changed(worker, shard);
    }
}

/// Returns a batch that is ready to merge, with its sender and whether it is new.
fn next_batch(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
) -> Option<(ReplicaId, Batch, bool)> {
    let roster = worker.replicas.shards.merged(shard).roster();
    // Accept nothing from a replica that has left the roster.
    let peers = worker
        .replicas
        .shards
        .local_replica(shard)?
        .streams
        .iter()
        .filter(|(id, _)| roster.has(*id));
    let firsts: Vec<_> = peers.filter_map(|(id, peer)| Some((id, peer.inflow.first()?))).collect();
    let now = worker.cx.turn.now.mono;
    for (from, batch) in firsts {
        match worker.replicas.shards.db.shard(shard).arrival(&batch) {
            Ok(Arrival::Next) => return Some((from, batch, true)),
            Ok(Arrival::Known) => {
                return Some((from, batch, active(Mutation::Eventual(EventualBug::MergeTwice))));
            }
            Ok(Arrival::Early) => {
                worker
                    .replicas
                    .shards
                    .local_replica_mut(shard)?
                    .streams
                    .get_mut(from)?
                    .inflow
                    .note_early(now);
            }
            Ok(Arrival::Forked(author)) => retire(worker, shard, author, Cause::Backlog),
            // No replica creates a malformed batch, so the sender's table may be corrupt.
            Err(_) => retire(worker, shard, from, Cause::Backlog),
        }
    }
    None
}

/// Merges and logs a batch. Returns false if that failed, which suspends the replica.
fn merge(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, batch: &[u8]) -> bool {
    let index = worker.replicas.shards[shard].log.next_index();
    if let Err(error) = worker.replicas.shards.db.shard(shard).replay(index, batch) {
        on_failed_replay(worker, shard, "a batch from another replica", &error);
        return false;
    }
    replicator(worker).log_merged(shard, batch.to_vec());
    true
}

/// Resumes everything that may have waited for the merged batches.
pub(crate) fn after_merging<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    proposer(worker).hold_events(&[shard]);
    H::on_keys_changed(worker, shard);
    check_epoch(worker, shard);
    compare(worker, shard);
    replicator(worker).make_statement(shard, false);
    if worker
        .replicas
        .shards
        .local_replica(shard)
        .is_some_and(|own| worker.cx.turn.now.mono >= own.compacted_at + COMPACT_MS)
    {
        compact_changes(worker, shard);
    }
    worker.replicas.shards.mark_ready(shard);
}

// --- stable changes ----------------------------------------------------------------------

/// Compacts a bounded number of stable changes.
pub(crate) fn compact_changes<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    let step = worker.replicas.shards[shard].damage.repair().map(Repair::step);
    if !worker.replicas.shards.is_serving(shard) || matches!(step, Some(Step::Requesting(_))) {
        return;
    }
    proposer(worker).propose_one(shard);
    let now = worker.cx.turn.now.mono;
    let Some(own) = worker.replicas.shards.local_replica_mut(shard) else { return };
    own.compacted_at = now;
    if worker.replicas.shards.db.shard(shard).compact_stable(COMPACT_CHANGES_MAX) {
        H::on_work_left(worker, shard);
    }
    loader(worker).note_reads(shard);
    // Compaction reads the table, and may correct a sum that clients track.
    proposer(worker).hold_events(&[shard]);
    check_damage(worker, shard);
}

/// Retires replicas that overflow the backlog, and warns of clocks that are far ahead.
pub(crate) fn watch_peers(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    replicator(worker).share_memory(shard);
    retire_laggard(worker, shard);
    retire_stranded(worker, shard);
    let peers =
        worker.replicas.shards.local_replica(shard).into_iter().flat_map(|own| own.streams.iter());
    let clocks: Vec<_> = peers
        .map(|(id, it)| (id, it.node, eventual_view(worker).clock_ahead_ms(shard, id) > 0))
        .collect();
    for (id, node, is_ahead) in clocks {
        let Some(peer) = worker.replicas.shards.peer_mut(shard, node, id) else { continue };
        if !std::mem::replace(&mut peer.is_ahead, is_ahead) && is_ahead {
            worker.cx.turn.report_shard_event(shard, ShardEventKind::ClockAhead, Some(node));
        }
    }
}

/// If the backlog is full, retires the stalled replica that lacks most of it.
fn retire_laggard(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let Some((eventual, own)) =
        worker.replicas.shards.eventual(shard).zip(worker.replicas.shards.local_replica(shard))
    else {
        return;
    };
    let leader = worker.cx.meta_leader;
    let has_majority =
        leader.is_some_and(|it| it == worker.cx.links.node || worker.cx.links.is_up(it));
    let waits = has_majority
        && eventual_view(worker).may_make_batches(shard)
        && worker.replicas.shards.merged(shard).backlog().changes() > 0;
    let observe = |(id, peer): (ReplicaId, &Peer)| {
        let is_linked = worker.cx.links.is_up(peer.node);
        // A new replica shows no progress until it has its table, and neither would its successor.
        let joins = eventual.copies.get(id).is_some_and(|it| it.state == EventualState::Joining);
        (
            id,
            eventual_view(worker).known_to_have(shard, id),
            is_linked,
            waits && !(joins && is_linked),
        )
    };
    let peers: Vec<_> = own.streams.iter().map(observe).collect();
    let (now, bytes_max, mut last) =
        (worker.cx.turn.now.mono, eventual_view(worker).backlog_bytes_max(shard), None);
    for (id, has, is_linked, is_awaited) in peers {
        let peer =
            worker.replicas.shards.local_replica_mut(shard).and_then(|own| own.streams.get_mut(id));
        let has_stalled =
            peer.is_some_and(|it| it.progress.observe(now, &has, is_linked, is_awaited));
        let backlog = worker.replicas.shards.merged(shard).backlog();
        if has_stalled && backlog.bytes() > bytes_max {
            let bytes = backlog.lack(&has).bytes;
            last = last.max((bytes > bytes_max / 2).then_some((bytes, id)));
        }
    }
    if let Some((_, id)) = last {
        retire_safely(worker, shard, id, Cause::Backlog);
    }
}

/// Retires an unreachable replica that a sealed range waits for.
pub fn retire_for_migration(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, id: ReplicaId) {
    retire_safely(worker, shard, id, Cause::Migration);
}

/// Retires a replica that is in the way, for as long as the caller repeats this. If this one would be
/// left alone, it reads its table first: a retired replica can repair nothing.
fn retire_safely(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    id: ReplicaId,
    cause: Cause,
) {
    let Some(eventual) = worker.replicas.shards.eventual(shard) else { return };
    if !eventual.copies.is_one_of_two(id) {
        return retire(worker, shard, id, cause);
    }
    if let Some(own) = worker.replicas.shards.local_replica_mut(shard) {
        own.stranded.add_obstacle(worker.cx.turn.now.mono, id, cause);
        retire_stranded(worker, shard);
    }
}

/// Takes one step towards retiring a peer that is stranded, or an obstacle.
fn retire_stranded(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let may_retire = worker.replicas.shards.listed(shard).is_some_and(|it| it.state.writes());
    let peers = if may_retire { eventual_view(worker).stranded_peers(shard) } else { Vec::new() };
    let is_damaged = worker.replicas.shards[shard].damage.is_known();
    let Some(own) = worker.replicas.shards.local_replica_mut(shard) else { return };
    match own.stranded.observe(worker.cx.turn.now.mono, peers, is_damaged) {
            Remedy::Wait => {}
            Remedy::ReadTable => lost::read_holdings(worker, (shard, None), VersionVector::default()),
            Remedy::AskOperator => worker.cx.turn.effects.push(Effect::Damage(format!(
                "shard {shard} has writes that its other replicas can get only with a copy of this table, \
                 which is damaged. If no replica can repair it, stop the others and run: quorate recover"
            ))),
            Remedy::Retire(id, cause) => retire(worker, shard, id, cause),
        }
}

/// Asks the meta group to retire a replica.
fn retire(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, id: ReplicaId, cause: Cause) {
    let Some(own) = worker.replicas.shards.local_replica(shard) else { return };
    let (me, node) = (own.id, own.streams.get(id).map(|peer| peer.node));
    if node.is_some()
        && ask_meta_for(worker, shard, ReplicaSetChange::Retire(id, me))
        && cause == Cause::Backlog
    {
        worker.cx.turn.report_shard_event(shard, ShardEventKind::ReplicaRetired, node);
    }
}

/// Returns whether a batch has its data in memory. Otherwise it requests that, and the data of the
/// sender's following batches.
fn is_mergeable(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    from: ReplicaId,
    batch: &[u8],
) -> bool {
    let queued = worker.replicas.shards.db.shard(shard).queued_reads();
    if loader(worker).is_replayable(shard, batch) {
        return true;
    }
    let has_new_reads = worker.replicas.shards.db.shard(shard).queued_reads() > queued;
    let peer =
        worker.replicas.shards.local_replica_mut(shard).and_then(|own| own.streams.get_mut(from));
    let following =
        peer.map_or(Vec::new(), |it| it.inflow.following(PREFETCHED_BYTES, has_new_reads));
    for later in &following {
        loader(worker).is_replayable(shard, later);
    }
    // A later batch that lacks nothing has unpinned its keys.
    !following.is_empty() && loader(worker).is_replayable(shard, batch)
}

impl Replicator<'_> {
    /// Keeps streams to exactly those replicas that are in both the cluster map and the roster.
    pub fn follow_peers(&mut self, shard: ShardId) {
        let Some((eventual, own)) =
            self.shards.eventual(shard).zip(self.shards.local_replica(shard))
        else {
            return;
        };
        let (me, roster) = (own.id, self.shards.merged(shard).roster());
        let others =
            eventual.copies.members().filter(|it| it.name.id != me && roster.has(it.name.id));
        let peers: Vec<_> =
            others.map(|it| (it.name.id, it.node, self.links.session(it.node))).collect();
        let (now, merges) = (self.turn.now.mono, self.shards.is_serving(shard));
        let Some(own) = self.shards.local_replica_mut(shard) else { return };
        own.streams.follow(peers.into_iter());
        let subscriptions =
            if merges { own.streams.subscribe(me, now, &own.durable) } else { Vec::new() };
        for (node, message) in subscriptions {
            self.links.post_to_replica(node, shard, message);
        }
    }

    /// Records what is durable and notifies the peers that wait for it. Must run before replies are
    /// released.
    pub(crate) fn note_durable(&mut self, shard: ShardId) {
        let (node, is_serving) = (self.links.node, self.shards.is_serving(shard));
        let local = &mut self.shards.logs[shard];
        let Some(eventual) = local.replica.as_mut().and_then(|it| it.eventual.as_mut()) else {
            return;
        };
        let Some(own) = &mut eventual.own else { return };
        let merged = self.shards.db.get(shard).and_then(Keyspace::eventual);
        if let Some(merged) = merged.filter(|_| is_serving) {
            own.note_logged(local.log.last_index(), merged.seen());
        }
        if own.note_commit(local.log.commit()) {
            eventual.nearest.on_durable(node, &own.durable);
        }
        let (me, index, seen) = (own.id, own.durable_index, &own.durable);
        let peers = own.streams.iter_mut();
        let has = peers
            .filter_map(|(_, peer)| Some((peer.node, peer.inflow.on_commit(me, index, seen)?)));
        for (to, message) in has.collect::<Vec<_>>() {
            self.links.post_to_replica(to, shard, message);
        }
        self.answer_offers(shard);
        self.answer_awaited(shard);
    }

    /// Logs a batch that is in memory already.
    pub(crate) fn log_merged(&mut self, shard: ShardId, batch: Vec<u8>) {
        let index = self.shards[shard].log.propose(batch).expect("only a replica with data merges");
        self.shards.replica(shard).applied_index = index;
    }

    /// Logs a *statement*, a batch that acknowledges what this replica has applied, if peers wait
    /// for one. On a tick (`is_time`) it also does so just to let them compact, and may request
    /// theirs.
    pub(crate) fn make_statement(&mut self, shard: ShardId, is_time: bool) {
        if !self.eventual_view().may_make_batches(shard)
            || !self.eventual_view().can_log_batches(shard)
        {
            return;
        }
        let (now, wall) = (self.turn.now.mono, self.turn.now.wall);
        let may_ask =
            is_time && self.shards.local_replica(shard).is_some_and(|own| now >= own.asks_at);
        let asks = may_ask && self.shards.db.shard(shard).needs_statements(wall);
        if let Some(own) = self.shards.local_replica_mut(shard).filter(|_| may_ask) {
            own.asks_at = now + ASK_MS;
        }
        let is_alone = self.shards.merged(shard).roster().replicas().count() < 2;
        let is_due =
            self.shards.merged(shard).duty() >= if is_time { Duty::Soon } else { Duty::Now };
        if !is_alone && (asks || is_due) {
            self.make_batch(
                shard,
                if asks { Keyspace::request_statements } else { Keyspace::acknowledge },
            );
        }
    }

    /// Logs what this turn has changed so far, and what `record` adds to it.
    pub fn make_batch(&mut self, shard: ShardId, record: impl FnOnce(&mut Keyspace)) {
        self.proposer().note_commands(shard);
        self.shards.touch(self.turn, shard);
        record(self.shards.db.shard(shard));
        self.proposer().propose_batch(shard);
    }
}

impl EventualView<'_> {
    /// Whether the replica's log can accept background writes.
    pub fn can_log_batches(&self, shard: ShardId) -> bool {
        let is_held_up = self.stopping || self.disk.is_full || self.disk.throttled;
        self.shards.may_execute(shard) && !is_held_up && !self.journal.is_behind()
    }
}
