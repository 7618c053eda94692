//! Handles shards whose data cannot be read (`shards/damage.rs`). Every reader of a table reports here.

mod attempts;
pub(crate) mod lost;
mod merging;
mod source;

use crate::replication::replica::{Phase, Replica};
use crate::shards::Shards;
use crate::shards::damage::REMEDY;
use crate::shards::repair::Source;
use crate::worker::Worker;
use quorate_archive::STORE_FAILED;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::{Feature, SpaceKind};
use quorate_data::Keyspace;
use quorate_data::eventual::{Holdings, Supply};
use quorate_data::keyspace::effects::ReplayError;
use quorate_data::table::{KeyRange, KeyRanges, Patch, TableError};
use quorate_log::Outputs;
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

fn hand_over(worker: &mut Worker, shard: ShardId) {
    if let Some(to) = worker.shards[shard].log.successor() {
        transfer(worker, shard, to);
    }
}

fn transfer(worker: &mut Worker, shard: ShardId, to: NodeId) {
    worker.proposer().propose_one(shard);
    worker.shards[shard].log.transfer(to);
    worker.turn.mark(RarePath::TransferAfterCorruption);
    worker.shards.mark_ready(shard);
}

impl Worker {
    /// Checks for damage after a shard was used. Returns true if that use is void, because another
    /// replica will repeat it.
    #[inline]
    pub(crate) fn check_damage(&mut self, shard: ShardId) -> bool {
        let error = self.shards.db.get(shard).and_then(Keyspace::take_damage);
        error.is_some_and(|error| self.on_failed_use(shard, &error))
    }

    /// Like [`Worker::check_damage`], for a known error.
    pub(crate) fn on_failed_use(&mut self, shard: ShardId, error: &TableError) -> bool {
        let was_serving = self.topology.in_cluster() && self.shards.is_serving(shard);
        self.report_damage(shard, error);
        if !was_serving || !self.shards.is_serving(shard) {
            return was_serving;
        }
        let (now, local) = (self.turn.now.mono, &self.shards[shard]);
        let has_hope = local.damage.repair().is_some_and(|repair| repair.has_hope(now));
        // Older peers are not asked at all.
        let is_doubtful = local.damage.repair().is_some_and(|repair| {
            repair.is_doubtful() || self.topology.has_older(&self.links, Feature::RangeRepair)
        });
        match self.shards.kind(shard) {
            SpaceKind::Strong if !local.log.is_leader() => return true,
            _ if !self.has_peer(shard) => return false,
            SpaceKind::Strong if !has_hope && !is_doubtful => return false,
            SpaceKind::Eventual if !has_hope || self.shards.must_save_memory(shard) => {
                return false;
            }
            SpaceKind::Strong => {
                self.suspend(shard, Phase::Resigning { until: now + RESIGN_MS });
                hand_over(self, shard);
            }
            SpaceKind::Eventual => self.suspend(shard, Phase::Incomplete),
        }
        true
    }

    /// Records a failed read of a table, and starts its repair.
    pub(crate) fn report_damage(&mut self, shard: ShardId, error: &TableError) {
        self.maintenance.has_repairs = true;
        if self.shards.get(shard).is_none() {
            self.maintenance.damaged_while_lent.entry(shard).or_insert_with(|| error.clone());
            return;
        } else if !keeps_table(&self.shards, shard) {
            return;
        }
        let has_peer = self.topology.in_cluster() && self.has_peer(shard);
        if has_peer && !error.is_unreadable() {
            return self.abandon_table(shard, &error.to_string());
        }
        if self.shards[shard].damage.record(error, self.turn.now.mono) {
            let has_learner = !self.shards[shard].log.members().learners.is_empty();
            let then = if has_peer || has_learner {
                "This node will read it again, or fetch it from another replica. Check the disk"
            } else {
                "It has no other replica. Readable keys are still served. Check the disk; if the \
                 error stays, stop the node and run `quorate check DIR --salvage NEW_DIR`, or restore \
                 a backup"
            };
            let text = format!("a part of shard {shard} is damaged: {error}. {then}");
            self.turn.effects.push(Effect::Damage(text));
        }
        if self.stopping {
            self.suspect_table(shard);
        }
        self.maintenance.hurry();
    }

    /// Handles an entry or a batch that was applied only in part.
    pub(crate) fn on_failed_replay(&mut self, shard: ShardId, what: &str, error: &ReplayError) {
        let Some(unreadable) = error.unreadable() else {
            return self.abandon_table(shard, &format!("{what}: {error}"));
        };
        self.block_replay(shard, unreadable);
        match self.shards.kind(shard) {
            SpaceKind::Strong => self.rebuild(shard),
            SpaceKind::Eventual => self.suspend(shard, Phase::Incomplete),
        }
    }

    /// Handles a keyspace that was opened without its own records.
    pub(crate) fn on_failed_opening(&mut self, shard: ShardId, error: &TableError) {
        if !error.is_unreadable() {
            return self.abandon_table(shard, &error.to_string());
        }
        self.block_replay(shard, error);
        self.shards.replica(shard).phase = Phase::Incomplete;
    }

    fn block_replay(&mut self, shard: ShardId, error: &TableError) {
        self.turn.mark(RarePath::ReplayBlocked);
        self.report_damage(shard, error);
        let memory = self.shards.replica(shard).applied_index;
        self.shards[shard].damage.block_after(memory, error);
    }

    /// Stops serving, and drops this turn's changes. Memory is of no use afterwards.
    pub(crate) fn suspend(&mut self, shard: ShardId, phase: Phase) {
        self.proposer().drop_changes(shard);
        let replica = self.shards.replica(shard);
        replica.phase = phase;
        replica.held.forget();
        replica.sending.clear();
        self.maintainer().abort_flush(shard);
        self.replicator().end_local_replica(shard);
        self.stop_serving(shard);
        self.shards.mark_ready(shard);
    }

    /// Restarts an eventual replica from its table and its log, whose entries are all durable.
    fn restart_eventual(&mut self, shard: ShardId) {
        let durable = self.reopen(shard);
        let (local, mut outputs) = (&mut self.shards.logs[shard], Outputs::default());
        local.log.replay_after(durable);
        local.log.take(&mut outputs);
        assert!(outputs.persist.is_empty(), "shard {shard} restarts with unwritten entries");
        let started = Replica::start(local, self.shards.db.shard(shard), &mut outputs);
        self.shards.replica(shard).phase = Phase::Serving;
        if let Err(error) = started {
            return self.on_failed_replay(shard, "its log", &error);
        }
        self.shards[shard].damage.unblock();
        self.replicator().start_local_replica(shard);
        self.replicator().follow_peers(shard);
        self.migrator().hurry(shard);
        self.shards.mark_ready(shard);
    }

    /// Advances a replica's repair after its log was drained.
    #[inline]
    pub(crate) fn advance_repair(&mut self, shard: ShardId) {
        if !self.shards.is_serving(shard) || self.shards[shard].damage.is_known() {
            self.leave_suspension(shard);
            attempts::advance(self, shard);
        }
    }

    fn leave_suspension(&mut self, shard: ShardId) {
        let (now, kind) = (self.turn.now.mono, self.shards.kind(shard));
        let is_flushing = self.shards.db.shard(shard).is_flushing();
        let local = &mut self.shards[shard];
        let is_durable = local.log.commit() == local.log.last_index();
        match (&local.replica.as_ref().expect("only a replica is drained").phase, kind) {
            (&Phase::Resigning { until }, _) if until <= now => {
                local.log.step_down();
                self.shards.mark_ready(shard);
            }
            (Phase::Rebuilding, SpaceKind::Strong) if !is_flushing => self.rebuild(shard),
            (Phase::Rebuilding, SpaceKind::Eventual) if !is_flushing && is_durable => {
                self.restart_eventual(shard);
            }
            (_, SpaceKind::Strong) if local.log.is_leader() && local.damage.must_transfer(now) => {
                self.hand_over_at_random(shard);
            }
            _ => {}
        }
    }

    /// Transfers the leadership of a replica that cannot serve. The best successor may be damaged too.
    pub(crate) fn hand_over_at_random(&mut self, shard: ShardId) {
        let mut peers = self.shards[shard].log.members().voters;
        peers.retain(|node| *node != self.links.node && self.links.is_up(*node));
        if !peers.is_empty() {
            let to = peers[self.turn.prng.below(peers.len() as u64) as usize];
            transfer(self, shard, to);
        }
    }

    /// Runs the timers of all repairs.
    pub(crate) fn tick_repairs(&mut self, is_interval: bool) {
        if !std::mem::take(&mut self.maintenance.has_repairs) {
            return;
        }
        for (shard, error) in std::mem::take(&mut self.maintenance.damaged_while_lent) {
            self.report_damage(shard, &error);
        }
        for (read, patch) in std::mem::take(&mut self.maintenance.reread_while_lent).into_values() {
            self.on_patch_read(read, patch);
        }
        for shard in self.shards.ids() {
            let Some(local) = self.shards.get_mut(shard) else {
                // A lent shard may return with damage.
                self.maintenance.has_repairs |= self.shards.is_home(shard);
                continue;
            };
            if !local.damage.tick(self.turn.now.mono) {
                continue;
            }
            self.maintenance.has_repairs = true;
            if is_interval {
                attempts::ask_again(self, shard);
            }
            attempts::advance(self, shard);
            if self.topology.in_cluster() {
                self.shards.mark_ready(shard);
            }
        }
    }

    /// Begins to rewrite the tables from memory if one was recently damaged, since they share a disk.
    pub(crate) fn repair_before_stop(&mut self) {
        let is_recent = |shard| {
            self.shards.get(shard).is_some_and(|it| it.damage.is_recent(self.turn.now.mono))
        };
        if !self.shards.ids().into_iter().any(is_recent) {
            return;
        }
        for shard in self.shards.ids() {
            if self.shards.get(shard).is_some() && self.shards.db.get(shard).is_some() {
                self.suspect_table(shard);
                attempts::advance(self, shard);
            }
        }
    }

    /// Has all of a table repaired if memory can do that. A stop has no time to find the extent of the damage.
    fn suspect_table(&mut self, shard: ShardId) {
        let all = KeyRanges::from_iter([KeyRange::all()]);
        if self.shards.is_serving(shard) && self.shards.db.shard(shard).rewritable(&all) == all {
            self.shards[shard].damage.suspect_all(self.turn.now.mono);
            self.maintenance.has_repairs = true;
        }
    }

    /// Handles the end of a shard's flush.
    pub(crate) fn repair_after_flush(&mut self, shard: ShardId) {
        attempts::on_flushed(self, shard);
    }

    pub(crate) fn on_repair_message(
        &mut self,
        from: NodeId,
        shard: ShardId,
        message: RepairMessage,
    ) {
        let RepairMessage { attempt, says } = message;
        let is_current = self.shards[shard].damage.is_attempt(attempt);
        match says {
            Repairing::Ask(least) => source::on_ask(self, (shard, from), attempt, least),
            Repairing::Fetch(wanted) => source::on_fetch(self, (shard, from), attempt, wanted),
            Repairing::Request(it) => merging::on_request(self, (shard, from), attempt, it),
            Repairing::Probe(_) | Repairing::Holdings(_)
                if self.shards.kind(shard) != SpaceKind::Eventual => {}
            Repairing::Probe(known) => lost::on_probe(self, (shard, from), known),
            Repairing::Holdings(holdings) => lost::on_holdings(self, shard, from, *holdings),
            _ if !is_current => {}
            Repairing::Supply(supply) => merging::on_supply(self, shard, from, supply),
            Repairing::Offer(offer) => attempts::on_offer(self, shard, from, offer),
            Repairing::Patch(patch) => attempts::on_patch(self, shard, Source::Peer(from), patch),
        }
    }

    pub(crate) fn on_patch_read(&mut self, read: PatchRead, patch: Patch) {
        let PatchRead { shard, peer, attempt } = read;
        if let Some(peer) = peer {
            source::answer(self, (shard, peer), attempt, Repairing::Patch(patch));
        } else if self.shards.get(shard).is_none() && !self.topology.in_cluster() {
            self.maintenance.reread_while_lent.insert(shard, (read, patch));
            self.maintenance.has_repairs = true;
        } else if self.shards.get(shard).is_some_and(|local| local.damage.is_attempt(attempt)) {
            attempts::on_patch(self, shard, Source::OwnDisk, patch);
        }
    }

    pub(crate) fn on_supply_read(&mut self, read: PatchRead, supply: Supply) {
        merging::on_read(self, read, supply);
    }

    pub(crate) fn on_holdings_read(&mut self, read: PatchRead, holdings: Holdings) {
        let PatchRead { shard, peer, attempt } = read;
        if let Some(peer) = peer {
            source::answer(self, (shard, peer), attempt, Repairing::Holdings(Box::new(holdings)));
        } else if let Some(own) = self.shards.local_replica_mut(shard) {
            own.stranded.on_table_read(self.turn.now.mono, holdings.is_intact);
        }
    }

    /// Replaces a shard's keyspace by an empty one on the same table, and returns its checkpoint.
    pub(crate) fn reopen(&mut self, shard: ShardId) -> Index {
        let table = self.shards.db.remove(shard).expect("log and data stay together").into_table();
        let keyspace = Box::new(Keyspace::new(shard, self.shards.db.map().seed(), table));
        let durable = keyspace.durable().applied;
        self.shards.db.insert(keyspace);
        durable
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
            let why = self.shards.get(shard)?.damage.why_unserved()?;
            let is_lost = !self.topology.in_cluster()
                || !self.shards.may_execute(shard) && !self.has_peer(shard);
            is_lost.then_some((shard, why))
        };
        let (shard, why) = shards.iter().find_map(unserved)?;
        Some(replies::error(&format!(
            "{STORE_FAILED}shard {shard} is damaged and not served: {why}. Other shards \
             are unaffected. {REMEDY}"
        )))
    }
}
