//! Drives the local replica through the states in the cluster map (`cluster/src/replica_sets.rs`).
//!
//! ```text
//! the map lists it as   its node
//! ──────────────────────────────────────────────────────────────────────────────────────────────────
//! joining               fetches the nearest replica's table and later batches; then: ready
//! serving               executes requests and creates batches
//! leaving               serves briefly; gone once all others have its writes, or retired if only some do
//! retired               offers the writes that the others lack to the primary for adoption; then drops it
//! unlisted              offers only the writes of retired replicas
//! ```
//!
//! The node periodically compares its state with the map, and repeats its request to the meta group
//! until the map reflects it. So nothing depends on a single message, or on state lost in a crash.
//! A listed replica that is beyond repair retires itself once a peer is intact (`repair/lost.rs`), so
//! that its readable batches are adopted. One that the node no longer has is reported as gone.

use crate::eventual::handler::streams::after_merging;
use crate::eventual::handler::{EventualView, Replicator};
use crate::eventual::streams::BATCHES_BYTES;
use crate::eventual::{Leaving, LocalReplica};
use crate::handlers::{eventual_view, maintainer, proposer, replicator};
use crate::host::{HasReplicas, ReplicaHost};
use crate::hosting::lifecycle::leave;
use crate::log_outputs::bound_turn;
use crate::maintenance::on_flush_wanted;
use crate::maintenance::read_ahead::Reader;
use crate::repair::{check_damage, lost, on_failed_replay, on_failed_use, reopen};
use crate::replication::replica::Phase;
use crate::replication::snapshot::transfer::end_snapshots;
use crate::shards::Shards;
use quorate_base::ids::NodeId;
use quorate_base::mutation::{EventualBug, Mutation, active};
use quorate_base::{Millis, ShardId};
use quorate_cluster::replica_sets::{EventualState, Listed, ReplicaSetChange};
use quorate_cluster::{Change, SpaceKind};
use quorate_data::clock;
use quorate_data::eventual::{Dot, ReplicaId, VersionVector, causal_prefix};
use quorate_data::keyspace::fetching::Wait;
use quorate_log::ReplicaName;
use quorate_node_context::stack::Stack;
use quorate_node_context::turn::Turn;
use quorate_protocol::event::Effect;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::eventual::{Batch, EventualMessage};
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::shard_event::ShardEventKind;

/// How long a leaving replica continues to serve, and then waits for all others to have its writes.
const GRACE_MS: Millis = 2_000;

/// The retry interval for requests to the meta group or the primary.
const AGAIN_MS: Millis = 2_000;

/// How long a retired replica keeps a shard's second copy for a successor that is not listed yet.
const SUCCESSOR_MS: Millis = 5_000;

/// Takes one step towards the state that the cluster map lists for this node.
pub(crate) fn tick_local_replica(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let copies = &worker.replicas.shards.eventual(shard).expect("the shard is eventual").copies;
    let (wanted, last_id) = (copies.at(worker.cx.links.node).copied(), copies.last_id);
    let has = worker.replicas.shards[shard].log.copy();
    let is_dropping = worker.replicas.shards.replica(shard).dropping;
    match (&worker.replicas.shards.replica(shard).phase, has) {
        (Phase::Absent, _) if !is_dropping => match wanted {
            Some(wanted) if wanted.state == EventualState::Joining => {
                replicator(worker).begin_joining(shard, wanted);
            }
            Some(wanted) => declare_gone(worker, shard, wanted.name.id),
            None => {}
        },
        // This node's map may be older than its replica.
        (Phase::Serving | Phase::Damaged { .. } | Phase::Installing(_), Some(name))
            if name.id <= last_id =>
        {
            tick_replica(worker, shard, wanted);
        }
        _ => {}
    }
    end_snapshots(worker, shard);
}

fn tick_replica(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, wanted: Option<Listed>) {
    let has_data = worker.replicas.shards.local_replica(shard).is_some();
    let is_damaged = matches!(worker.replicas.shards.replica(shard).phase, Phase::Damaged { .. });
    match worker.replicas.shards.listed(shard) {
        Some(listed) if listed.state == EventualState::Joining && !is_damaged => {
            join(worker, shard);
        }
        // It was the last to be left, and serves nothing.
        _ if has_data && is_damaged && wanted.is_some_and(|it| it.state.writes()) => {
            replicator(worker).end_local_replica(shard);
        }
        Some(listed) if listed.state.writes() && has_data => serve_as(worker, shard, listed),
        Some(Listed { state: EventualState::Retired, .. }) | None if has_data => {
            set_open(worker, shard, false);
            offer_writes(worker, shard);
        }
        _ => match wanted.filter(|wanted| wanted.state != EventualState::Joining) {
            Some(wanted) => give_up_replica(worker, shard, wanted),
            None => drop_local_replica(worker, shard),
        },
    }
}

/// Takes one step to remove an unusable replica. The meta group decides, because the last one must be
/// kept.
fn give_up_replica(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, wanted: Listed) {
    let id = wanted.name.id;
    let may_have_writes = may_have_writes(&mut worker.replicas.shards, shard, id);
    if may_have_writes && !lost::is_replaceable(worker, shard, wanted) {
        return;
    }
    let copies = &worker.replicas.shards.eventual(shard).expect("the shard is eventual").copies;
    let other = copies.members().find(|it| it.name.id != id && it.state.writes());
    let other = other.map(|it| it.name.id);
    if !may_have_writes {
        declare_gone(worker, shard, id);
    } else if wanted.state == EventualState::Retired {
        salvage_backlog(worker, shard, id);
    } else {
        let retire = other.map(|other| ReplicaSetChange::Retire(id, other));
        ask_meta_for(worker, shard, retire.unwrap_or(ReplicaSetChange::Gone(id)));
    }
}

/// Has the map drop a replica of which nothing is left here. Unless this node has dropped it itself, its
/// unsent writes have vanished with its files.
fn declare_gone(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, id: ReplicaId) {
    let may_be_damage = !worker.replicas.has_started_intact
        || worker.replicas.shards[shard].log.copy() == Some(ReplicaName::NONE);
    if worker.replicas.ended.insert(shard, id) != Some(id) && may_be_damage {
        report_possible_loss(&mut worker.cx.turn, shard);
    }
    ask_meta_for(worker, shard, ReplicaSetChange::Gone(id));
}

/// Whether this node's table and log are those of replica `id`, and not of a predecessor.
fn may_have_writes(shards: &mut Shards, shard: ShardId, id: ReplicaId) -> bool {
    let (local, keyspace) = (&shards.logs[shard], shards.db.shard(shard));
    let has_entries = local.log.last_index() > 0 || !local.log.entries_after_gap().is_empty();
    match local.log.copy() {
        Some(ReplicaName::NONE) if keyspace.durable().applied == 0 => {
            has_entries || keyspace.table_may_have_backlog()
        }
        _ if !has_entries => false,
        Some(ReplicaName::NONE) => keyspace.table_knows_replica(id) != Ok(false),
        name => name.is_some_and(|name| name.id == id) && !local.log.is_lost(),
    }
}

/// Starts a retired replica that has nothing but its readable batches, to offer those.
fn salvage_backlog<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId, id: ReplicaId) {
    let is_flushing = worker.replicas.shards.db.shard(shard).is_flushing();
    let log = &worker.replicas.shards[shard].log;
    if log.commit() < log.last_index() || is_flushing {
        return;
    }
    let (first, durable) = (log.journal_from(), reopen(&mut worker.replicas.shards, shard));
    let log = worker.replicas.shards[shard].entries_after(durable.max(first - 1));
    let mut loss = std::mem::take(&mut worker.replicas.shards.eventual_mut(shard).loss);
    loss.add_own(Vec::from_iter(
        worker.replicas.shards[shard].log.entries_after_gap().into_iter().map(|it| it.payload),
    ));
    let gathered = loss.batches().map(|batch| (None, batch));
    let batches = log.iter().map(|it| (Some(it.index), &it.payload[..])).chain(gathered);
    worker.replicas.shards.db.shard(shard).salvage_backlog(batches);
    worker.replicas.shards.eventual_mut(shard).loss = loss;
    let own = LocalReplica::new(id, durable, &VersionVector::default());
    worker.replicas.shards.eventual_mut(shard).own = Some(own);
    H::on_work_left(worker, shard);
}

/// Requests a change from the meta group. Returns false if it cannot be asked now.
pub(crate) fn ask_meta_for<H: ReplicaHost>(
    worker: &mut Stack<H>,
    shard: ShardId,
    change: ReplicaSetChange,
) -> bool {
    if !eventual_view(worker).may_ask_meta(shard) {
        return false;
    }
    let (now, eventual) = (worker.cx.turn.now.mono, worker.replicas.shards.eventual_mut(shard));
    let epoch = eventual.copies.epoch;
    eventual.last_request = Some((epoch, now));
    H::submit_change(worker, Change::ReplicaSet { shard, epoch, change });
    true
}

fn drop_local_replica(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    if !matches!(&worker.replicas.shards.replica(shard).phase, Phase::Installing(it) if it.is_writing())
    {
        worker.cx.turn.report_shard_event(shard, ShardEventKind::ReplicaRemoved, None);
        leave(worker, shard);
    }
}

// --- joining -----------------------------------------------------------------------------

fn join(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let Some(own) = worker.replicas.shards.local_replica(shard) else {
        if worker.replicas.shards.is_serving(shard) {
            replicator(worker).request_replica_snapshot(shard);
        }
        return;
    };
    let has_caught_up = own.streams.iter().any(|(_, peer)| peer.inflow.has_caught_up());
    if let Some(name) = worker.replicas.shards[shard].log.copy().filter(|_| has_caught_up) {
        ask_meta_for(worker, shard, ReplicaSetChange::Ready(name));
    } else if eventual_view(worker).knows_no_source(shard) {
        // It is still listed, so it starts again with a current table.
        drop_local_replica(worker, shard);
    }
}

/// Whether the local table is recent enough for the replica joining at `node`. Requests a flush
/// if it is not.
pub(crate) fn has_table_for(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    node: NodeId,
) -> bool {
    let joins = |it: &&Listed| {
        it.state == EventualState::Joining && eventual_view(worker).may_make_batches(shard)
    };
    let listed = worker
        .replicas
        .shards
        .eventual(shard)
        .and_then(|eventual| eventual.copies.at(node))
        .filter(joins);
    let Some(id) = listed
        .map(|it| it.name.id)
        .filter(|id| worker.replicas.shards.merged(shard).roster().has(*id))
    else {
        return false;
    };
    let is_ready = worker.replicas.shards.db.shard(shard).table_knows_replica(id) == Ok(true);
    if !is_ready && !check_damage(worker, shard) {
        proposer(worker).propose_one(shard);
        on_flush_wanted(worker, shard);
    }
    is_ready
}

// --- serving -----------------------------------------------------------------------------

fn serve_as(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, listed: Listed) {
    let now = worker.cx.turn.now.mono;
    follow_roster(worker, shard);
    // Stranded peers are replaced from this table, which only an open replica sends.
    let stays = listed.state == EventualState::Serving
        || !eventual_view(worker).stranded_peers(shard).is_empty();
    let Some(own) = worker.replicas.shards.local_replica_mut(shard) else { return };
    if stays {
        own.leaving = None;
        return set_open(worker, shard, true);
    }
    let until = if own.is_open { now + GRACE_MS } else { now };
    match *own.leaving.get_or_insert(Leaving::Open(until)) {
        Leaving::Open(until) if now < until => {}
        Leaving::Open(_) => {
            set_open(worker, shard, false);
            let last =
                Leaving::Closed(worker.replicas.shards[shard].log.last_index(), now + GRACE_MS);
            worker.replicas.shards.local_replica_mut(shard).expect("it was just here").leaving =
                Some(last);
        }
        Leaving::Closed(index, until) => {
            let copies =
                &worker.replicas.shards.eventual(shard).expect("the shard is eventual").copies;
            let stays = |it: &&Listed| it.state == EventualState::Serving;
            let has_all = |other: &Listed| {
                eventual_view(worker).has_changes_upto(shard, other.name.id, index)
            };
            let staying = || copies.members().filter(stays);
            let Some(holder) = staying().find(|it| has_all(it)) else { return };
            if staying().all(has_all) {
                ask_meta_for(worker, shard, ReplicaSetChange::Gone(listed.name.id));
            } else if now >= until {
                // If the holder is lost, adoption needs the timestamps that retirement keeps.
                let change = ReplicaSetChange::Retire(listed.name.id, holder.name.id);
                ask_meta_for(worker, shard, change);
            }
        }
    }
}

fn set_open<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId, is_open: bool) {
    let Some(own) = worker.replicas.shards.local_replica_mut(shard) else { return };
    if std::mem::replace(&mut own.is_open, is_open) && !is_open {
        proposer(worker).propose_one(shard);
        H::on_stopped_serving(worker, shard);
    }
}

/// Logs the replica set in a batch, if the map's epoch is newer than the roster's.
fn follow_roster(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let copies = &worker.replicas.shards.eventual(shard).expect("the shard is eventual").copies;
    if copies.epoch > worker.replicas.shards.merged(shard).roster().epoch()
        && eventual_view(worker).can_log_batches(shard)
    {
        let (epoch, ids) = (copies.epoch, Vec::from_iter(copies.members().map(|it| it.name.id)));
        let retired = copies.all.iter().filter(|it| it.state == EventualState::Retired);
        let retired = Vec::from_iter(retired.map(|it| it.name.id));
        replicator(worker)
            .make_batch(shard, |keyspace| keyspace.follow_roster(epoch, &ids, &retired));
        check_epoch(worker, shard);
    }
}

/// Handles a new roster epoch, in which the primary may have changed.
pub(crate) fn check_epoch<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    let epoch = worker.replicas.shards.merged(shard).roster().epoch();
    let Some(own) = worker.replicas.shards.local_replica_mut(shard) else { return };
    if std::mem::replace(&mut own.epoch, epoch) != epoch {
        H::on_epoch_changed(worker, shard);
        replicator(worker).follow_peers(shard);
    }
}

// --- former members ----------------------------------------------------------------------

/// Starts an offer by asking the first reachable replica for its version vector.
fn offer_writes(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    if active(Mutation::Eventual(EventualBug::DropRetired)) {
        return drop_local_replica(worker, shard);
    }
    let copies = &worker.replicas.shards.eventual(shard).expect("the shard is eventual").copies;
    let first = copies.members().find(|it| it.state.writes() && worker.cx.links.is_up(it.node));
    let is_due = |own: &LocalReplica| {
        own.offered_at.is_none_or(|at| worker.cx.turn.now.mono >= at + AGAIN_MS)
    };
    if let Some(first) =
        first.filter(|_| worker.replicas.shards.local_replica(shard).is_some_and(is_due))
    {
        let node = first.node;
        replicator(worker).post_offer(node, shard, Vec::new());
    }
}

/// Offers the next batches that `seen` lacks, or drops the local replica if there are none.
pub fn on_offer_answered(
    worker: &mut Stack<impl ReplicaHost>,
    from: NodeId,
    shard: ShardId,
    adopts: bool,
    seen: &VersionVector,
) {
    let is_member =
        worker.replicas.shards.listed(shard).is_some_and(|it| it.state != EventualState::Retired);
    let log = &worker.replicas.shards[shard].log;
    let has_offered =
        worker.replicas.shards.local_replica(shard).is_some_and(|own| own.offered_at.is_some());
    if is_member || !has_offered || log.commit() < log.last_index() {
        return;
    }
    let copies =
        worker.replicas.shards.eventual(shard).expect("the shard is eventual").copies.clone();
    // A salvaged replica's log may have lost its name.
    let is_retired =
        worker.replicas.shards.local_replica(shard).is_some_and(|own| copies.get(own.id).is_some());
    // Timestamps are kept only for retired replicas. Without them a write could replace a later one.
    let is_adoptable = |author: ReplicaId| {
        copies.get(author).map_or(is_retired, |it| it.state == EventualState::Retired)
    };
    // Tokens and sessions also name a retired replica's batches that change nothing.
    let offers_all = adopts && is_retired;
    let lacks =
        |dot: Dot, changes| (changes || offers_all) && !seen.has(dot) && is_adoptable(dot.replica);
    let has_successor =
        copies.at(worker.cx.links.node).is_some_and(|it| it.state == EventualState::Joining);
    let stored = worker.replicas.shards.merged(shard).backlog().first_stored(0, lacks);
    let Some(upto) = maintainer(worker).backlog_until(shard, Reader::Backlog(from), stored) else {
        // The answer to an empty offer leads back here.
        return replicator(worker).post_offer(from, shard, Vec::new());
    };
    let (may_rebuild, keyspace) = (
        offers_all && worker.replicas.shards.is_serving(shard),
        worker.replicas.shards.db.shard(shard),
    );
    let mut has_rebuilt = false;
    let stretch = keyspace.backlog_between((0, upto), BATCHES_BYTES, lacks).map(|mut stretch| {
        if may_rebuild {
            let next = stretch.batches.first().map(|batch| &batch[..]);
            let rebuilt = keyspace.rebuild_lost(next, seen, is_adoptable);
            has_rebuilt = !rebuilt.is_empty();
            stretch.batches = if has_rebuilt { rebuilt } else { stretch.batches };
        }
        stretch
    });
    if has_rebuilt {
        worker.cx.turn.report_write_loss(format!(
            "shard {shard} cannot read some writes that no other replica had. It hands on the results \
             that it can still read. The others, and all deletions, are lost. Check the disk"
        ));
    }
    match stretch {
        Ok(stretch) if stretch.batches.is_empty() => {
            if has_successor || !keeps_second_copy(worker, shard) {
                report_unknown_writes(worker, shard, seen);
                drop_local_replica(worker, shard);
            }
        }
        Ok(mut stretch) if offers_all => {
            stretch.batches.truncate(causal_prefix(&stretch.batches, seen, is_adoptable));
            if stretch.batches.is_empty() {
                return drop_after_lost_batch(worker, shard, seen);
            }
            if let Some(repair) = worker.replicas.shards[shard].damage.repair_mut() {
                repair.on_handed_on(worker.cx.turn.now.mono);
            }
            replicator(worker).post_offer(from, shard, stretch.batches);
        }
        Ok(stretch) if adopts => replicator(worker).post_offer(from, shard, stretch.batches),
        // Nothing is adopted until the successor has joined, which waits for this replica to go. One that
        // the map has dropped has no writes of its own left; retired authors offer theirs themselves.
        Ok(_) if has_successor => drop_local_replica(worker, shard),
        Ok(_) => {}
        // The salvaged backlog is loaded again, without that batch.
        Err(_) if !worker.replicas.shards.is_serving(shard) => {
            replicator(worker).end_local_replica(shard);
        }
        Err(error) => _ = on_failed_use(worker, shard, &error),
    }
}

/// Whether a retired replica keeps its table, because only one replica serves and another node is
/// about to get a copy.
fn keeps_second_copy(worker: &mut Stack<impl HasReplicas>, shard: ShardId) -> bool {
    let Some(me) =
        worker.replicas.shards.listed(shard).filter(|_| worker.replicas.shards.is_serving(shard))
    else {
        return false;
    };
    let (now, all) =
        (worker.cx.turn.now.mono, &worker.replicas.shards.eventual_ref(shard).copies.all);
    if all.iter().filter(|it| it.state.writes()).count() > 1 {
        return false;
    }
    // Of several retired replicas, the oldest makes room for a successor.
    let is_awaited =
        all.iter().filter(|it| worker.cx.links.is_up(it.node)).any(|it| match it.state {
            EventualState::Joining => true,
            EventualState::Retired => it.name.id < me.name.id,
            EventualState::Serving | EventualState::Leaving => false,
        });
    let Some(own) = worker.replicas.shards.local_replica_mut(shard) else { return false };
    let since = own.awaited_successor_at.filter(|_| !is_awaited).unwrap_or(now);
    own.awaited_successor_at = Some(since);
    now < since + SUCCESSOR_MS
}

/// Reports it if a replica that has offered all its readable batches may have had later ones.
fn report_unknown_writes(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    seen: &VersionVector,
) {
    let shards = &worker.replicas.shards;
    let Some(own) = shards.local_replica(shard).filter(|_| !shards.is_serving(shard)) else {
        return;
    };
    // A log loses its name if the node has started without a part of the replica.
    if shards[shard].log.copy() == Some(ReplicaName::NONE)
        || shards.db.get(shard).is_some_and(|it| it.may_have_stored_beyond(seen, own.id))
    {
        report_possible_loss(&mut worker.cx.turn, shard);
    }
}

fn report_possible_loss(turn: &mut Turn, shard: ShardId) {
    turn.report_write_loss(format!(
        "shard {shard} may have lost its latest writes on this node: if no other replica had \
         received them, no readable copy is left. Check the disk"
    ));
}

/// Drops a replica whose remaining batches follow one that no replica has.
fn drop_after_lost_batch(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    seen: &VersionVector,
) {
    let changes = worker.replicas.shards.merged(shard).backlog().lack(seen).changes;
    worker.cx.turn.report_write_loss(format!(
            "shard {shard} has lost writes that no other replica had: some are unreadable, and \
             {changes} readable changes of keys after them are dropped to keep causal order. Check the disk"
        ));
    drop_local_replica(worker, shard);
}

/// Handles a former member's offer. An empty offer only asks for the version vector.
pub fn on_offer(
    worker: &mut Stack<impl ReplicaHost>,
    from: NodeId,
    shard: ShardId,
    epoch: u64,
    batches: &[Batch],
) {
    // The roster must be recent enough to show which authors are still members.
    if !eventual_view(worker).may_make_batches(shard)
        || worker.replicas.shards.merged(shard).roster().epoch() < epoch
    {
        return;
    }
    if eventual_view(worker).may_adopt(shard) && !batches.is_empty() {
        worker.replicas.maintenance.loading.expect(shard);
        if !replicator(worker).admit_offer(from, shard, epoch, batches) {
            return;
        }
        bound_turn(worker);
        proposer(worker).propose_one(shard);
        for batch in batches {
            let (index, keyspace) = (
                worker.replicas.shards[shard].log.next_index(),
                worker.replicas.shards.db.shard(shard),
            );
            match keyspace.adopt_batch(
                index,
                clock::advance(keyspace.now(), worker.cx.turn.now.wall),
                batch,
            ) {
                Ok(own) => {
                    own.into_iter().for_each(|own| replicator(worker).log_merged(shard, own));
                }
                // The keyspace may hold a part of the batch, which the log lacks.
                Err(error) if error.unreadable().is_some() => {
                    keyspace.take_damage();
                    return on_failed_replay(worker, shard, "an adopted batch", &error);
                }
                Err(_) if check_damage(worker, shard) => return,
                // The batch is malformed, so a retry would not help.
                Err(_) => return after_merging(worker, shard),
            }
            worker.cx.turn.changed_bytes += batch.len();
        }
        worker.cx.turn.report_shard_event(shard, ShardEventKind::WritesAdopted, Some(from));
        after_merging(worker, shard);
    }
    let last = worker.replicas.shards[shard].log.last_index();
    if let Some(own) = worker.replicas.shards.local_replica_mut(shard) {
        own.offers.insert(from, last);
    }
}

impl Replicator<'_> {
    /// Creates the [`LocalReplica`] once this node has the data of an eventual shard.
    pub(crate) fn start_local_replica(&mut self, shard: ShardId) {
        let log = &self.shards[shard].log;
        let (Some(name), true) = (log.copy(), log.accepts()) else { return };
        let (index, is_whole) = (log.last_index(), self.shards.is_serving(shard));
        if is_whole && self.shards.eventual(shard).is_some_and(|eventual| eventual.own.is_none()) {
            self.shards.db.shard(shard).become_eventual(name.id);
            let mut own = LocalReplica::new(name.id, index, self.shards.merged(shard).seen());
            let eventual = self.shards.eventual_mut(shard);
            if let Some((_, streams)) = eventual.suspended.take().filter(|it| it.0 == name.id) {
                own.streams = streams;
                own.streams.resume();
            }
            eventual.own = Some(own);
        }
    }

    /// Drops the [`LocalReplica`], because the replica is removed or its data is unusable.
    pub(crate) fn end_local_replica(&mut self, shard: ShardId) {
        if self.shards.eventual(shard).is_some() {
            let eventual = self.shards.eventual_mut(shard);
            if let Some(own) = eventual.own.take() {
                eventual.suspended = Some((own.id, own.streams));
            }
            self.fail_held_deliveries(shard);
        }
    }

    fn begin_joining(&mut self, shard: ShardId, wanted: Listed) {
        if self.topology.kind(shard) != SpaceKind::Eventual || self.stopping {
            return;
        }
        let eventual = self.shards.eventual_mut(shard);
        (eventual.suspended, eventual.loss) = Default::default();
        let copy = Some(ReplicaName { id: wanted.name.id, life: self.turn.prng.next_u64() | 1 });
        self.shards.replica(shard).phase =
            Phase::Opening { voters: Vec::new(), founds: false, copy };
        self.turn.report_shard_event(shard, ShardEventKind::ReplicaBegun, None);
        self.turn.effects.push(Effect::OpenTable { shard });
    }

    /// Requests a snapshot from the nearest replica.
    pub(crate) fn request_replica_snapshot(&mut self, shard: ShardId) {
        if let Some((_, node)) = self.eventual_view().best_replica(shard) {
            self.links.post(node, Address::Shard(shard), &PeerMessage::Want);
        }
    }

    /// Returns whether the data for an offer is in memory. Otherwise one offer waits for it, and others are
    /// dropped, which their senders repeat.
    fn admit_offer(&mut self, from: NodeId, shard: ShardId, epoch: u64, batches: &[Batch]) -> bool {
        if self.shards.local_replica(shard).is_none_or(|own| own.waiting_offer.is_some()) {
            return false;
        }
        let is_ready = self.shards.db.shard(shard).request_for_adoption(batches) == Wait::No;
        if let Some(own) = self.shards.local_replica_mut(shard).filter(|_| !is_ready) {
            own.waiting_offer = Some((from, epoch, batches.to_vec()));
        }
        is_ready
    }

    fn post_offer(&mut self, to: NodeId, shard: ShardId, batches: Vec<Batch>) {
        let (now, merged) = (self.turn.now.mono, self.shards.merged(shard).roster().epoch());
        let eventual = self.shards.eventual_mut(shard);
        let epoch = eventual.copies.epoch.max(merged);
        eventual.own.iter_mut().for_each(|own| own.offered_at = Some(now));
        self.links.post_to_replica(to, shard, EventualMessage::Offer { epoch, batches });
    }

    /// Replies to the former members whose offered batches are now durable.
    pub(crate) fn answer_offers(&mut self, shard: ShardId) {
        let Some(own) = self.shards.local_replica_mut(shard).filter(|own| !own.offers.is_empty())
        else {
            return;
        };
        let (durable, seen) = (own.durable_index, own.durable.clone());
        let ready: Vec<_> = own.offers.extract_if(.., |_, index| *index <= durable).collect();
        for (node, _) in ready {
            let (adopts, seen) = (self.eventual_view().may_adopt(shard), seen.clone());
            self.links.post_to_replica(node, shard, EventualMessage::Taken { adopts, seen });
        }
    }
}

impl EventualView<'_> {
    /// Whether the local replica may create batches.
    pub fn may_make_batches(&self, shard: ShardId) -> bool {
        self.shards.local_replica(shard).is_some()
            && self.shards.may_execute(shard)
            && self.shards.listed(shard).is_some_and(|listed| listed.state.writes())
    }

    /// Whether a joining replica can reach only members that its table does not know. It accepts no
    /// batches from those, so it would never learn of them.
    fn knows_no_source(&self, shard: ShardId) -> bool {
        let copies = &self.shards.eventual(shard).expect("the shard is eventual").copies;
        let roster = self.shards.merged(shard).roster();
        let sources =
            || copies.members().filter(|it| it.state.writes() && self.links.is_up(it.node));
        copies.epoch > roster.epoch()
            && sources().next().is_some()
            && sources().all(|it| !roster.has(it.name.id))
    }

    /// Whether another node has a serving replica.
    pub(crate) fn has_other_replica(&self, shard: ShardId) -> bool {
        let copies = self.shards.eventual(shard).map(|eventual| &eventual.copies);
        copies
            .is_some_and(|it| it.nodes(EventualState::Serving).any(|node| node != self.links.node))
    }

    /// Whether a change to the shard's replica set may be requested now.
    pub(crate) fn may_ask_meta(&self, shard: ShardId) -> bool {
        let is_due = |eventual: &crate::eventual::EventualShard| {
            let is_over =
                |(epoch, at)| epoch != eventual.copies.epoch || self.turn.now.mono >= at + AGAIN_MS;
            eventual.last_request.is_none_or(is_over)
        };
        self.topology.kind(shard) == SpaceKind::Eventual
            && !self.stopping
            && self.shards.eventual(shard).is_some_and(is_due)
    }

    fn may_adopt(&self, shard: ShardId) -> bool {
        let is_sealed = self.shards.db.get(shard).is_some_and(|it| it.ownership().is_sealed());
        self.shards.is_primary(shard) && self.can_log_batches(shard) && !is_sealed
    }
}
