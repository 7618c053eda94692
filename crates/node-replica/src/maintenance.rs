//! A worker's background tasks: expiry, flushing, loading and enforcing the memory budget.

pub mod backpressure;
pub mod budget;
pub mod eviction;
pub mod loading;
mod memory_waits;
mod pressure;
pub mod read_ahead;
pub mod script_misses;
pub mod sole_copy;

use crate::archive::answers::forget_archivers;
use crate::comparison;
use crate::handlers::{eventual_view, flush_view, loader, maintainer};
use crate::host::{HasReplicas, ReplicaHost};
use crate::log_outputs::{bound_turn, resume_after_flush};
use crate::maintenance::eviction::{evict, set_goals};
use crate::maintenance::read_ahead::Reader;
use crate::repair::{check_damage, repair_after_flush, tick_repairs};
use crate::replication::snapshot::transfer::on_chunk_written;
use crate::shards::Shards;
use crate::standalone::persist_standalone;
use quorate_base::budget::Account;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::config::Config;
use quorate_cluster::stats::Stats;
use quorate_data::Keyspace;
use quorate_data::keyspace::sweep::SweepPhase;
use quorate_data::table::{Checkpoint, Patch, TableError};
use quorate_node_context::disk::Disk;
use quorate_node_context::redis_sync::RedisSync;
use quorate_node_context::stack::Stack;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_protocol::event::{Effect, PatchRead};
use quorate_protocol::ids::{WorkerId, home};
use quorate_protocol::message::Message;
use quorate_protocol::redis_sync::Cut;
use quorate_protocol::redis_sync::CutTable;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// How often maintenance runs while there is something for it to do.
const INTERVAL_MS: Millis = 100;

/// Keys that expire in one step.
/// At the bound: expiry resumes after clients are served.
const EXPIRE_KEYS_MAX: usize = 500;

/// The records that one step of a sweep reads.
/// At the bound: the next step continues.
const SWEEP_PAIRS_MAX: usize = 500;

/// The steps of sweeps that are read at once, which leaves threads for commands.
/// At the bound: the other shards wait.
const SWEEPS_MAX: usize = 3;

/// On a full disk, the flush threshold is divided by this.
const FULL_FLUSH_PARTS: usize = 64;

/// Concurrent flushes, limited to keep their memory small.
/// At the bound: the others wait.
const FLUSHES_MAX: usize = 2;

/// How long shutdown waits for peers, which may also be stopping, to commit the entries of a flush,
/// to confirm eventual writes and to answer blocking commands.
/// At the bound: unflushed entries stay in the journal, and the clients are disconnected.
pub const STOP_TIMEOUT: Millis = 5_000;

/// How long shutdown spends flushing shards.
/// At the bound: unflushed entries stay in the journal.
const FLUSH_TIMEOUT: Millis = 10_000;

/// How long shutdown waits for a damaged table to be rewritten from memory, which may be its only copy.
/// At the bound: the unreadable keys stay unreadable.
const REWRITE_TIMEOUT: Millis = 120_000;

/// Entries added to a flush per turn, plus one for each command of the turn.
/// At the bound: the next turn continues.
const CUT_ENTRIES_MIN: u64 = 500;

/// Shards that have deleted much are flushed this often, so that the disk space comes back.
const RECLAIM_MS: Millis = 2_000;

/// A worker's maintenance state.
#[derive(Debug, Default)]
pub struct Maintenance {
    pub backpressure: backpressure::Backpressure,
    pub sizes: eviction::SpaceSizes,
    pub(crate) ahead: read_ahead::Ahead,
    /// When it runs next.
    next: Millis,
    /// Run again without waiting for the interval.
    hurry: bool,
    pub budget: budget::Budget,
    pub loading: loading::Loading,
    /// When shards that have deleted much are flushed.
    reclaim_at: Option<Millis>,
    /// The last run found all shards resident and without expiries, at this count of insertions.
    idle_at: Option<u64>,
    /// The journal ticket at the last check; if unchanged, no write has added memory.
    looked: u64,
    /// Round-robin cursors over the shards, for warming, expiry and sweeping.
    warming: ShardId,
    expiring: ShardId,
    sweeping: ShardId,
    /// When a shard's log tail was last rewritten to the journal.
    written_again: Option<Millis>,
    /// Shards whose flush is being built.
    cutting: VecDeque<ShardId>,
    /// Flushes begun and not yet in their tables.
    flushes: usize,
    /// Shards that must be flushed before the journal can drop segments.
    wanted: BTreeSet<ShardId>,
    /// The command count when a flush last advanced.
    commands: u64,

    /// Flushes that ended while their shard was lent.
    flushed_late: Vec<(ShardId, Checkpoint)>,
    /// Some shard may be under repair, or keep a table for a damaged peer.
    pub(crate) has_repairs: bool,
    /// Damage that was found while its shard was lent.
    pub(crate) damaged_while_lent: BTreeMap<ShardId, TableError>,
    /// Likewise, what a repair has read from the disk.
    pub(crate) reread_while_lent: BTreeMap<ShardId, (PatchRead, Patch)>,
    pub(crate) comparisons: comparison::Schedule,
    /// When shutdown began.
    pub stopping_since: Option<Millis>,
}

impl Maintenance {
    /// Requests a run without waiting for the interval.
    pub fn hurry(&mut self) {
        self.hurry = true;
    }

    pub fn defragment(&mut self, now: Millis) {
        self.budget.pressure.defragment(now);
        self.hurry = true;
    }

    /// Applies to a cluster, whose shards are never lent.
    pub(crate) fn check_invariants(&self, shards: &Shards) {
        let flushing = shards.db.iter().filter(|keyspace| keyspace.is_flushing()).count();
        assert_eq!(self.flushes, flushing, "the flushes under way are miscounted");
    }

    /// Makes all tasks due, after a change of settings.
    pub fn reschedule_all(&mut self) {
        (self.next, self.hurry) = (0, true);
    }
}

pub fn maintenance_deadline(worker: &Stack<impl HasReplicas>) -> Option<Millis> {
    if worker.replicas.maintenance.hurry || !worker.replicas.maintenance.cutting.is_empty() {
        return Some(worker.cx.turn.now.mono);
    }
    if let Some(since) = worker.replicas.maintenance.stopping_since {
        let ends = [STOP_TIMEOUT, FLUSH_TIMEOUT].map(|timeout| since + timeout);
        if let Some(end) = ends.into_iter().find(|&end| worker.cx.turn.now.mono < end) {
            return Some(end);
        }
    }
    let expires = |k: &Keyspace| k.has_expiries() && worker.replicas.shards.is_primary(k.shard());
    let wanted = worker.replicas.maintenance.budget.is_exceeded
        || worker.replicas.maintenance.backpressure.holds_writes()
        || worker.replicas.maintenance.has_repairs
        || worker.replicas.maintenance.reclaim_at.is_some()
        || worker.replicas.maintenance.sizes.has_news()
        || worker.replicas.maintenance.looked != worker.replicas.journal.last_ticket()
        || !worker.replicas.maintenance.loading.is_idle()
        || worker.replicas.maintenance.idle_at != Some(worker.replicas.shards.db.insertions())
            && worker
                .replicas
                .shards
                .db
                .iter()
                .any(|k| expires(k) || !k.resident() || k.needs_recount());
    let next = worker.replicas.maintenance.next;
    let due = wanted.then_some(next).or(comparison::deadline(worker).map(|at| at.max(next)));
    due.into_iter().chain(worker.replicas.hold.deadline()).min()
}

/// Runs the maintenance tasks that are due. No key is removed while clients are paused.
pub fn tick_maintenance<H: ReplicaHost>(worker: &mut Stack<H>, is_paused: bool) {
    if let Some(request) = worker.replicas.hold.tick(worker.cx.turn.now.mono) {
        worker.cx.turn.effects.push(quorate_protocol::event::Effect::CatchUp(request));
    }
    if flush_view(worker).is_impatient() {
        maintainer(worker).flush_more();
    }
    if worker.cx.turn.now.mono < worker.replicas.maintenance.next
        && !worker.replicas.maintenance.hurry
    {
        return;
    }
    let interval_over = worker.cx.turn.now.mono >= worker.replicas.maintenance.next;
    worker.replicas.maintenance.hurry = false;
    expire(worker, is_paused);
    if interval_over {
        worker.replicas.maintenance.next = worker.cx.turn.now.mono + INTERVAL_MS;
        worker.replicas.maintenance.sizes.try_again();
        set_goals(worker);
    }
    evict(worker, is_paused);
    sweep(worker, interval_over, is_paused);

    maintainer(worker).enforce_memory_budget();
    maintainer(worker).unloader().free_garbage();
    if interval_over {
        worker.replicas.maintenance.looked = worker.replicas.journal.last_ticket();
        worker.replicas.shards.count_groups();
        H::on_maintenance_interval(worker);
        maintainer(worker).reclaim();
        maintainer(worker).sample();
        comparison::tick(worker);
        // Background reads may have found corruption.
        for shard in worker.replicas.shards.ids() {
            check_damage(worker, shard);
            sole_copy::update_lost(&mut worker.replicas.shards, shard, worker.cx.turn.now.mono);
            if sole_copy::recount(
                &mut worker.replicas.shards,
                &mut worker.replicas.maintenance.loading,
                shard,
            ) {
                maintainer(worker).want_flush(shard);
            }
            forget_archivers(worker, shard);
        }
    }
    tick_repairs(worker, interval_over);
    maintainer(worker).load();
    let is_idle = |it: &Keyspace| it.resident() && !it.has_expiries() && !it.needs_recount();
    let is_idle = worker.replicas.shards.db.iter().all(is_idle);
    worker.replicas.maintenance.idle_at = is_idle.then(|| worker.replicas.shards.db.insertions());
}

/// Whether expired keys may be removed. Unlike eviction, that depends on the time.
fn may_expire(worker: &Stack<impl HasReplicas>, is_paused: bool) -> bool {
    worker.cx.clock.is_trusted() && may_remove(worker, is_paused)
}

/// Whether keys may expire or be evicted. On a full disk, that frees space, so it continues
/// while the reserve lasts.
fn may_remove(worker: &Stack<impl HasReplicas>, is_paused: bool) -> bool {
    let has_space = !worker.cx.disk.is_full
        || !worker.cx.disk.reserve_used && !worker.replicas.journal.is_behind();
    let is_own = worker.cx.redis_sync.source().is_none();
    has_space && is_own && !worker.cx.disk.throttled && !is_paused && !worker.cx.stopping
}

/// Removes the keys and hash fields that have expired.
fn expire<H: ReplicaHost>(worker: &mut Stack<H>, is_paused: bool) {
    if !may_expire(worker, is_paused) {
        return;
    }
    let mut limit = EXPIRE_KEYS_MAX;
    for shard in worker.replicas.shards.ids_from(worker.replicas.maintenance.expiring) {
        bound_turn(worker);
        let now = worker.cx.turn.now.wall;
        let due = worker
            .replicas
            .shards
            .db
            .get(shard)
            .and_then(Keyspace::next_expiry)
            .is_some_and(|at| at <= now);
        if !due
            || !worker.replicas.shards.is_at_home(shard)
            || !worker.replicas.shards.is_primary(shard)
        {
            continue;
        }
        worker.replicas.shards.touch(&mut worker.cx.turn, shard);
        let before = worker.replicas.shards.batch_bytes(shard);
        let (replica, keyspace) =
            (&worker.replicas.shards.logs[shard].replica, worker.replicas.shards.db.shard(shard));
        let is_held =
            |key: &[u8]| replica.as_ref().is_some_and(|it| it.holds.holder(key).is_some());
        let removed = keyspace.expire_due(limit, &is_held);
        worker.cx.metrics.stats.expired += removed as u64;
        let removed = removed + keyspace.expire_fields(limit.saturating_sub(removed), &is_held);
        loader(worker).note_reads(shard);
        worker.replicas.shards.trace(&mut worker.cx.turn, shard, before);
        H::on_keys_changed(worker, shard);
        limit = limit.saturating_sub(removed);
        if limit == 0 {
            (worker.replicas.maintenance.hurry, worker.replicas.maintenance.expiring) =
                (true, shard + 1);
            return;
        }
    }
}

/// Expires and evicts keys that are only on disk. Each interval begins a step in one more shard.
fn sweep<H: ReplicaHost>(worker: &mut Stack<H>, interval_over: bool, is_paused: bool) {
    if !may_expire(worker, is_paused) {
        return;
    }

    let mut reading = worker
        .replicas
        .shards
        .db
        .iter()
        .filter(|it| it.sweep_phase() == SweepPhase::Reading)
        .count();
    let (mut may_probe, mut may_finish) = (interval_over, true);
    for shard in worker.replicas.shards.ids_from(worker.replicas.maintenance.sweeping) {
        let Some(phase) = worker
            .replicas
            .shards
            .db
            .get(shard)
            .filter(|it| !it.resident())
            .map(Keyspace::sweep_phase)
        else {
            continue;
        };
        if phase == SweepPhase::Paused && !may_probe
            || !worker.replicas.shards.is_at_home(shard)
            || worker.replicas.shards.is_held(shard)
            || !(worker.replicas.shards.is_primary(shard)
                || eventual_view(worker).is_evictor(shard))
        {
            continue;
        }
        let goal = worker.replicas.maintenance.sizes.goal_on_disk(shard);
        worker.replicas.maintenance.hurry |= phase == SweepPhase::Read;
        if phase == SweepPhase::Read && std::mem::take(&mut may_finish) {
            bound_turn(worker);
            worker.replicas.shards.touch(&mut worker.cx.turn, shard);
            let before = worker.replicas.shards.batch_bytes(shard);
            // A read error is reported to the next command that needs the data.
            let swept =
                worker.replicas.shards.db.shard(shard).finish_sweep(goal).unwrap_or_default();
            worker.cx.metrics.stats.expired += swept.expired as u64;
            worker.cx.metrics.stats.evicted += swept.evicted as u64;
            worker.replicas.shards.trace(&mut worker.cx.turn, shard, before);
            H::on_keys_changed(worker, shard);
        } else if matches!(phase, SweepPhase::Paused | SweepPhase::Productive)
            && reading < SWEEPS_MAX
            && worker.replicas.shards.db.shard(shard).begin_sweep(
                worker.cx.turn.now.wall,
                SWEEP_PAIRS_MAX,
                goal,
            )
        {
            worker.replicas.maintenance.loading.expect(shard);
            reading += 1;
            if phase == SweepPhase::Paused {
                (may_probe, worker.replicas.maintenance.sweeping) = (false, shard + 1);
            }
        }
    }
}

// --- flushing ----------------------------------------------------------------------------

pub fn on_flushed(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, mark: Checkpoint) {
    if on_chunk_written(worker, shard) || crate::repair::lost::on_flushed(worker, shard, mark) {
        return;
    }
    let Some(local) = worker.replicas.shards.get_mut(shard) else {
        worker.replicas.maintenance.flushed_late.push((shard, mark));
        return;
    };
    let cut = local.cut.take();
    worker.replicas.shards.db.shard(shard).flushed(mark);
    worker.replicas.maintenance.hurry |= worker.replicas.shards.db.shard(shard).has_garbage();
    worker.replicas.maintenance.flushes -= 1;
    if let Some(cut) = cut {
        hand_out_table(worker, shard, cut);
    }

    repair_after_flush(worker, shard);
    comparison::advance(worker, shard);
    if !worker.replicas.shards.is_serving(shard) {
        resume_after_flush(worker, shard);
    }
    // The shard cannot unload once its next flush has begun.
    maintainer(worker).unloader().unload_flushed(shard);
    maintainer(worker).flush_more();
    worker.replicas.maintenance.backpressure.on_flushed();
    maintainer(worker).limit_unflushed();
}

/// Handles flushes that completed while their shards were lent.
pub fn note_late_flushes(worker: &mut Stack<impl ReplicaHost>) {
    for (shard, mark) in std::mem::take(&mut worker.replicas.maintenance.flushed_late) {
        on_flushed(worker, shard, mark);
    }
}

pub fn on_flush_wanted(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    forget_archivers(worker, shard);
    if flush_view(worker).is_contained(shard) {
        write_rest_again(worker, shard);
    }
    maintainer(worker).want_flush(shard);
}

/// Rewrites a flushed shard's uncommitted entries to the newest journal segment, so that they
/// no longer pin old segments.
fn write_rest_again(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let Some(durable) =
        worker.replicas.shards.db.get(shard).map(|keyspace| keyspace.durable().applied)
    else {
        return;
    };
    // One at a time: all that a turn writes is one frame.
    if let Some(local) = worker.replicas.shards.get_mut(shard)
        && local.persists == 0
        && local.log.last_index() > durable
        && worker.replicas.maintenance.written_again != Some(worker.cx.turn.now.mono)
    {
        worker.replicas.maintenance.written_again = Some(worker.cx.turn.now.mono);
        local.log.write_again(durable);
        worker.cx.turn.mark(RarePath::WrittenAgain);
        if worker.cx.topology.in_cluster() {
            worker.replicas.shards.mark_ready(shard);
        } else {
            persist_standalone(worker, shard);
            worker.replicas.journal.submit(&mut worker.cx.turn);
        }
    }
}

/// Flushes shards, loads values from tables and enforces the memory budget.
pub struct Maintainer<'a> {
    pub(crate) id: WorkerId,
    pub(crate) stopping: bool,
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) disk: &'a Disk,
    pub(crate) memory: &'a Account,
    pub(crate) redis_sync: &'a RedisSync,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) maintenance: &'a mut Maintenance,
    pub(crate) stats: &'a mut Stats,
}

impl Maintainer<'_> {
    fn unloader(&mut self) -> budget::Unloader<'_> {
        let Maintenance { budget, hurry, .. } = &mut *self.maintenance;
        budget::Unloader {
            stopping: self.stopping,
            config: self.config,
            topology: self.topology,
            memory: self.memory,
            turn: self.turn,
            shards: self.shards,
            budget,
            hurry,
        }
    }

    pub fn on_memory_excess(&mut self, bytes: u64) {
        self.unloader().on_excess(bytes);
    }

    fn enforce_memory_budget(&mut self) {
        self.maintenance.loading.added_bytes = 0;
        if let Some(shard) = self.unloader().step() {
            self.want_flush(shard);
        }
        self.maintenance.loading.is_rationed = self.maintenance.budget.is_stuck();
        self.limit_unflushed();
    }

    /// Holds or releases the writes of all workers' clients. Returns whether a flush is due.
    #[cold]
    pub(crate) fn check_unflushed(&mut self) -> bool {
        self.turn.dirtied_bytes = 0;
        let unflushed: usize = self.shards.db.iter().map(Keyspace::unflushed_bytes).sum();
        // A flush that copies large collections is slow, but has not stalled.
        let is_copying = |it: &Keyspace| {
            it.is_copying() && self.shards.get(it.shard()).is_some_and(|it| it.flush.is_none())
        };
        if self.shards.db.iter().any(is_copying) {
            self.maintenance.backpressure.on_flushed();
        }
        let (limit, backpressure) =
            (self.config.limits.unflushed_bytes, &mut self.maintenance.backpressure);
        let is_behind =
            backpressure.update(self.turn.now.mono, unflushed > limit && !self.stopping);
        if backpressure.set_behind(self.id, is_behind) {
            self.topology
                .other_workers()
                .for_each(|it| self.turn.send(it, Message::FlushesBehind(is_behind)));
        }
        unflushed > limit / 2
    }

    fn limit_unflushed(&mut self) {
        if self.check_unflushed() && self.may_flush() {
            let dirty =
                self.shards.db.iter().filter(|it| !it.is_flushing() && it.dirty_bytes() > 0);
            if let Some(shard) = dirty.max_by_key(|it| it.dirty_bytes()).map(Keyspace::shard) {
                self.want_flush(shard);
            }
        }
    }

    // --- flushing ----------------------------------------------------------------------------

    /// Flushes a shard as soon as possible, however little has changed.
    pub(crate) fn want_flush(&mut self, shard: ShardId) {
        self.maintenance.wanted.insert(shard);
        self.flush_more();
    }

    /// Flushes a shard if enough of it has changed, or on shutdown.
    #[inline]
    pub fn flush_if_due(&mut self, shard: ShardId) {
        if self.stopping {
            return self.flush_rest(shard);
        }
        if self
            .shards
            .db
            .get(shard)
            .is_some_and(|keyspace| self.maintenance.sizes.is_full(keyspace))
        {
            self.maintenance.hurry();
        }
        let due = self.shards.db.get(shard).is_some_and(|k| {
            // Deletions free disk space only once they are flushed.
            let parts = if self.disk.is_full { FULL_FLUSH_PARTS } else { 1 };
            let is_dropped = || self.disk.is_full && (k.is_cleared() || k.is_emptied());
            let is_wanted = || {
                let local = self.shards.get(shard);
                local.is_some_and(|it| it.archived.wants_flush(k.durable().applied))
            };
            let is_due = k.dirty_bytes() >= self.config.flush_bytes / parts;
            !k.is_flushing() && (is_due || is_dropped() || is_wanted())
        });
        if due {
            self.flush(shard);
        }
    }

    /// Begins a flush, unless one is running or the shard is lent or not ready.
    pub(crate) fn flush(&mut self, shard: ShardId) {
        if home(shard, self.config.workers) != self.id || !self.shards.is_serving(shard) {
            return;
        }
        let (is_impatient, may_flush) = (self.flush_view().is_impatient(), self.may_flush());
        let Some(local) = self.shards.logs.get_mut(shard) else { return };
        if is_impatient && local.applied_index() > self.shards.commits[shard] {
            return;
        }
        let keyspace = self.shards.db.shard(shard);
        if !keyspace.batch().is_empty() || keyspace.is_flushing() || !may_flush {
            return;
        }
        self.maintenance.flushes += 1;
        let (index, term) = local.applied();
        keyspace.begin_flush(index, term);
        self.maintenance.cutting.push_back(shard);
    }

    /// Whether another flush may begin.
    fn may_flush(&self) -> bool {
        // A node that stops does not wait for flushes of entries that may never commit.
        let uncommitted = || self.shards.iter().filter(|local| local.flush.is_some()).count();
        let ignored = if self.flush_view().is_impatient() { uncommitted() } else { 0 };
        self.maintenance.flushes < FLUSHES_MAX + ignored
            && (!self.redis_sync.holds_flushes() || self.stopping)
    }

    /// Takes over a flush that a job has begun.
    pub fn resume_flush(&mut self, shard: ShardId) {
        self.maintenance.flushes += 1;
        self.maintenance.cutting.push_back(shard);
    }

    /// Takes over a flush that another worker's job began, when the shard is returned.
    pub fn take_over_flush(&mut self, shard: ShardId) {
        let is_cut = self.shards.get(shard).is_some_and(|local| local.cut.is_some());
        if is_cut
            && self.shards.db.shard(shard).is_building_flush()
            && !self.maintenance.cutting.contains(&shard)
        {
            self.resume_flush(shard);
        }
    }

    /// Advances the oldest flush, slightly faster than commands can add to it.
    pub fn cut(&mut self) {
        let commands = std::mem::replace(&mut self.maintenance.commands, self.stats.commands);
        let Some(&shard) = self.maintenance.cutting.front() else { return };
        let limit = CUT_ENTRIES_MIN + self.stats.commands.saturating_sub(commands);
        let Some(local) = self.shards.logs.get_mut(shard) else {
            // It is lent; the others go first.
            return self.maintenance.cutting.rotate_left(1);
        };
        if let Some(flush) = self.shards.db.shard(shard).build_flush(limit as usize) {
            local.flush = Some(flush);
            self.maintenance.cutting.pop_front();
            self.release_flush(shard);
        }
    }

    /// Submits a flush once its last entry is committed: a table must hold nothing that can be
    /// rolled back.
    pub(crate) fn release_flush(&mut self, shard: ShardId) {
        let local = &mut self.shards.logs[shard];
        let commit = self.shards.commits[shard];
        if let Some(flush) = local.flush.take_if(|f| f.mark.applied <= commit) {
            self.turn.effects.push(Effect::Flush(flush));
        }
    }

    /// Abandons a shard's flush if it has not been submitted yet. Its keyspace must be reopened.
    pub(crate) fn abort_flush(&mut self, shard: ShardId) {
        let local = &mut self.shards[shard];
        let cut = local.flush.take().is_some();
        if cut || self.shards.db.shard(shard).is_building_flush() {
            self.maintenance.cutting.retain(|other| *other != shard);
            self.maintenance.flushes -= 1;
            self.shards.db.shard(shard).abort_flush();
            if let Some(cut) = self.shards[shard].cut.take() {
                // The RDB writer is waiting for this table.
                let why = format!("the flush of shard {shard} was abandoned");
                self.turn.effects.push(Effect::NoCut(cut.number, why));
            }
        }
    }

    /// Begins the flushes that are due, as far as the bound on them allows.
    pub fn flush_more(&mut self) {
        while let Some(shard) = self.maintenance.wanted.pop_first() {
            if !self.may_flush() {
                self.maintenance.wanted.insert(shard);
                return;
            }
            self.flush_rest(shard);
        }
        for shard in self.shards.ids() {
            self.flush_if_due(shard);
        }
    }

    // --- disk space --------------------------------------------------------------------------

    /// Flushes the shards that have deleted much, after a while in which more may follow.
    fn reclaim(&mut self) {
        let now = self.turn.now.mono;
        let mut shards =
            self.shards.db.iter().filter(|it| it.has_deleted_much()).map(Keyspace::shard);
        if self.maintenance.reclaim_at.take_if(|at| *at <= now).is_some() {
            self.maintenance.wanted.extend(shards);
            self.flush_more();
        } else if self.maintenance.reclaim_at.is_none() && shards.next().is_some() {
            self.maintenance.reclaim_at = Some(now + RECLAIM_MS);
        }
    }

    /// Flushes a shard if its table lacks anything.
    fn flush_rest(&mut self, shard: ShardId) {
        if !self.flush_view().is_contained(shard) {
            self.flush(shard);
        }
    }

    // --- memory ------------------------------------------------------------------------------

    /// Samples the table of a shard whose data size is unknown.
    fn sample(&mut self) {
        for shard in self.shards.ids() {
            if self.shards.is_at_home(shard)
                && self.shards.db.get(shard).is_some()
                && let Some(from) = self.shards.db.shard(shard).samples_from()
            {
                self.read_until(shard, Reader::Sample, &from);
                return;
            }
        }
    }

    /// Loads more of a non-resident shard if everything fits in memory, or the shard is tiny. Otherwise
    /// only the keys in use are worth loading.
    fn load(&mut self) {
        if self.turn.now.mono < self.maintenance.budget.no_warming_until {
            return;
        }

        let headroom = (self
            .maintenance
            .budget
            .share(self.turn.now.mono, budget::data_bytes_max(self.config))
            / 10
            * 9)
        .checked_sub(self.shards.memory_bytes());
        let Some(headroom) = headroom.filter(|_| !self.stopping) else { return };
        let missing =
            self.shards.db.iter().filter(|it| !it.resident()).map(Keyspace::missing_bytes);
        let headroom = if missing.fold(0, u64::saturating_add) <= headroom {
            headroom
        } else {
            headroom / budget::SLACK_PARTS
        };
        for shard in self.shards.ids_from(self.maintenance.warming) {
            if !self.shards.is_at_home(shard)
                || !self.shards.is_serving(shard)
                // Each failed read would cost a leader its leadership.
                || self.shards[shard].damage.is_known()
            {
                continue;
            }
            let keyspace = self.shards.db.shard(shard);
            let has_space = !keyspace.resident() && keyspace.missing_bytes() <= headroom;
            let Some(from) = keyspace.loads_from().filter(|_| has_space) else { continue };
            self.maintenance.warming = shard;
            if self.read_until(shard, Reader::Load, &from).is_some() {
                // A read error is reported to the next command that needs the data.
                let loaded = self.shards.db.shard(shard).load_some(self.config.load_pairs);
                self.maintenance.hurry |= loaded.is_ok();
            }
            return;
        }
    }
}

/// Answers whether shards still need a flush, and whether a shutdown still waits for it.
pub struct FlushView<'a> {
    pub(crate) id: WorkerId,
    pub(crate) stopping: bool,
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) turn: &'a Turn,
    pub(crate) shards: &'a Shards,
    pub(crate) maintenance: &'a Maintenance,
}

impl FlushView<'_> {
    /// Whether shutdown has stopped waiting for peers.
    pub fn is_impatient(&self) -> bool {
        self.topology.in_cluster() && self.stops_for(STOP_TIMEOUT)
    }

    fn stops_for(&self, time: Millis) -> bool {
        self.maintenance.stopping_since.is_some_and(|since| self.turn.now.mono >= since + time)
    }

    /// True if the table of `shard` contains everything.
    fn is_contained(&self, shard: ShardId) -> bool {
        match (self.shards.get(shard), self.shards.db.get(shard)) {
            // A corrupt table is never flushed to.
            (Some(local), _) if local.damage.is_unserved() && !self.topology.in_cluster() => true,
            (Some(local), Some(keyspace)) => {
                if let Some(replica) = local.replica.as_ref().filter(|_| self.stopping) {
                    let waits_for_others = !self.shards.is_serving(shard)
                        || local.applied_index() > self.shards.commits[shard];
                    return keyspace.durable().applied >= replica.stop_at
                        || self.is_impatient() && waits_for_others;
                }
                keyspace.batch().is_empty()
                    && !keyspace.is_flushing()
                    && keyspace.durable().applied == local.applied_index()
            }
            _ => self.topology.in_cluster() || home(shard, self.config.workers) != self.id,
        }
    }

    /// Whether all shards are flushed, or the shutdown deadline has passed.
    pub fn is_flushed(&self) -> bool {
        let is_contained = self.shards.ids().all(|shard| self.is_contained(shard));
        let is_rewriting = self.shards.ids().any(|shard| self.is_rewriting(shard));
        (is_contained || self.stops_for(FLUSH_TIMEOUT))
            && (!is_rewriting || self.stops_for(REWRITE_TIMEOUT))
    }

    /// Whether memory has keys that the table of `shard` has lost, and a flush can save them.
    fn is_rewriting(&self, shard: ShardId) -> bool {
        let is_committed = || self.shards[shard].applied_index() <= self.shards.commits[shard];
        self.shards.can_rewrite(shard) && (!self.is_impatient() || is_committed())
    }
}

/// Gives the runtime a snapshot of a table that is exactly at the cut.
pub fn hand_out_table(worker: &mut Stack<impl HasReplicas>, shard: ShardId, cut: Arc<Cut>) {
    let inside = worker.replicas.shards.db.map().database_of(shard);
    let database = cut.definitions.numbers().number_of(inside);
    let table = worker.replicas.shards.db.shard(shard).table_snapshot();
    worker.cx.turn.effects.push(Effect::Cut(CutTable { cut, shard, database, inside, table }));
}
