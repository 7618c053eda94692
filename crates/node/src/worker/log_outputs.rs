//! Processes the outputs of the replicated logs at the end of a turn: persist, send, apply, change
//! roles.

use crate::clients::wait::ReplicaWaits;
use crate::distributed_txn::driver::Transactions;
use crate::distributed_txn::holds::Holds;
use crate::distributed_txn::hot_keys::HotKeys;
use crate::distributed_txn::known_commits::KnownCommits;
use crate::distributed_txn::locks::Waiting;
use crate::distributed_txn::recovery::RecoveryTasks;
use crate::journal;
use crate::membership::members::MembershipState;
use crate::membership::rollout::{Rollouts, worker as rollout};
use crate::notify::subscribers::Surveys;
use crate::replication::replica::{Phase, ReplicaView};
use crate::replication::{catch_up, pace};
use crate::residency::Residency;
use crate::server_commands::ask::EarlyQuestions;
use crate::shards::Shards;
use crate::users::confirmations::Confirmations;
use crate::users::fetch::UserFetch;
use crate::worker::comparison;
use crate::worker::{Worker, coordinator, handlers, ordered, replay, stale_reads};
use quorate_base::ids::NodeId;
use quorate_base::mutation::Mutation;
use quorate_base::rare::{RarePath, Reached};
use quorate_base::{Millis, ShardId, mutation};
use quorate_cluster::SpaceKind;
use quorate_cluster::config;
use quorate_data::Keyspace;
use quorate_data::table::KeyRanges;
use quorate_log::Outputs;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::Requested;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::{PeerMessage, Refusal, STEPPED_DOWN};
use quorate_protocol::shard_event::ShardEventKind;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Worker state that only a cluster uses.
#[derive(Debug, Default)]
pub(crate) struct ClusterParts {
    pub(crate) residency: Residency,
    deadlines: BTreeSet<(Millis, ShardId)>,
    outputs: Outputs,
    pub(crate) catch_ups: catch_up::Transfers,
    pub(crate) statements: crate::ledger::statements::Statements,
    pub(crate) gathers: crate::clients::fanout::Gathers,
    pub(crate) surveys: Surveys,
    pub(crate) inquiries: super::inquiries::Inquiries,
    pub(crate) rollouts: Rollouts,
    pub(crate) user_fetch: UserFetch,
    /// The last change of the users that this node has seen; kept by worker 0.
    pub(crate) user_change: Option<Confirmations>,
    pub(crate) waits: ReplicaWaits,
    pub(crate) tokens: crate::eventual::tokens::TokenWaits,
    pub(crate) early_questions: EarlyQuestions,
    pub(crate) transactions: Transactions,
    pub(crate) scouts: coordinator::Scouts,
    pub(crate) hot_keys: HotKeys,
    pub(crate) known_commits: KnownCommits,
    /// When to route the returned requests of clients again.
    pub(crate) pipeline_retries: BTreeSet<(Millis, ConnId)>,
    pub(crate) relay: stale_reads::Relay,
    /// Internal requests waiting to be routed.
    pub(crate) internal_requests: VecDeque<Requested>,
    pub(crate) slowness: crate::scheduler::slow_node::Slowness,
    pub(crate) balance: crate::scheduler::leader_balance::Balance,
    /// The route of every shard, including those of other workers.
    pub(crate) routes: BTreeMap<ShardId, quorate_protocol::message::Route>,
    /// `None` in a static cluster.
    pub(crate) dynamic: Option<Box<crate::membership::members::MembershipState>>,
}

impl ClusterParts {
    pub(crate) fn new(cluster: Option<&config::Cluster>) -> Self {
        let map = cluster.and_then(|cluster| cluster.map.as_ref());
        let dynamic = map.map(|_| Box::new(MembershipState::new()));
        let user_fetch = UserFetch::new(map.is_some_and(|map| map.version > 0));
        Self { dynamic, user_fetch, ..Self::default() }
    }

    pub(crate) fn check_invariants(&self, shards: &Shards) {
        let mut timers = 0;
        for local in shards.iter() {
            let Some(at) = local.replica.as_ref().and_then(|it| it.deadline) else { continue };
            assert!(self.deadlines.contains(&(at, local.id)), "shard {} has no timer", local.id);
            timers += 1;
        }
        assert_eq!(self.deadlines.len(), timers, "a timer belongs to no replica");
    }
}

impl Worker {
    /// Returns the rare paths that this worker and its logs have reached.
    pub fn reached(&self) -> Reached {
        let mut all = self.turn.reached().clone();
        self.shards.iter().for_each(|local| all.add(local.log.reached()));
        all
    }

    /// Returns the state of this worker's replicas; empty on a standalone node.
    pub fn replicas(&self) -> Vec<ReplicaView> {
        let view = |local: &crate::shards::shard::Shard| {
            let replica = local.replica.as_ref().filter(|replica| replica.is_here())?;
            let keyspace = self.shards.db.get(local.id);
            Some(ReplicaView {
                shard: local.id,
                leader: local.log.leader(),
                leads: local.log.is_leader(),
                term: local.log.term(),
                commit: local.log.commit(),
                memory: replica.applied_index,
                lost: local.log.is_lost(),
                serving: matches!(replica.phase, Phase::Serving),
                voters: local.log.members().voters,
                copy: local.log.copy().map(|name| name.id),
                migrating: keyspace.is_some_and(|it| !it.ownership().is_plain()),
                merged: keyspace.and_then(Keyspace::eventual).map(|it| it.seen().clone()),
            })
        };
        self.shards.iter().filter_map(view).collect()
    }

    /// Resumes a rebuild, snapshot installation or removal that waited for a flush.
    pub(crate) fn resume_after_flush(&mut self, shard: ShardId) {
        match self.shards.replica(shard).phase {
            Phase::Rebuilding => self.rebuild(shard),
            Phase::Installing(_) => self.install_more(shard),
            Phase::Leaving => self.resume_leaving(shard),
            Phase::Serving
            | Phase::Resigning { .. }
            | Phase::Incomplete
            | Phase::Damaged { .. }
            | Phase::Absent
            | Phase::Opening { .. }
            | Phase::Founding => {}
        }
    }

    fn post_raft(&mut self, to: NodeId, shard: ShardId, bytes: Vec<u8>) {
        self.links.post(to, Address::Shard(shard), &PeerMessage::Log(bytes));
    }

    // --- time --------------------------------------------------------------------------------

    pub(crate) fn replica_deadline(&self) -> Option<Millis> {
        let first = self.cluster.deadlines.first().map(|&(at, _)| at);
        let (slowness, dynamic) = (self.slowness_deadline(), self.dynamic_deadline());
        let waits = self.cluster.transactions.due.first().map(|&(at, _)| at);
        let (surveys, copies) = (self.cluster.surveys.deadline(), self.cluster.waits.deadline());
        let tracking = self.notifications.tracking.deadline();
        let early = self.cluster.early_questions.deadline();
        [
            tracking,
            self.swapping.deadline(),
            early,
            first,
            slowness,
            dynamic,
            waits,
            self.cluster.pipeline_retries.first().map(|&(at, _)| at),
            self.cluster.transactions.replan_deadline(),
            surveys,
            self.cluster.rollouts.deadline(),
            self.cluster.inquiries.deadline(),
            copies,
            self.cluster.tokens.deadline(),
            self.cluster.balance.next,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    pub(crate) fn tick_replicas(&mut self) {
        while let Some(&(at, shard)) = self.cluster.deadlines.first()
            && at <= self.turn.now.mono
        {
            self.cluster.deadlines.pop_first();
            self.shards.replica(shard).deadline = None;
            self.proposer().propose_one(shard);
            if self.shards.hosts(shard) {
                pace::update(&mut self.shards, &self.topology, &self.links, shard);
                let log = &mut self.shards[shard].log;
                if log.is_lost()
                    && self.topology.all_know(&self.links, quorate_cluster::Feature::RangeRepair)
                {
                    log.allow_filling_gaps();
                }
                log.tick(self.turn.latest);
            }
            self.drain(shard);
            self.time_out_requests(shard);
            self.pump_requests(shard);
            self.end_offers(shard);
            coordinator::tick(self, shard);
            let (now, replica) = (self.turn.now.mono, self.shards.replica(shard));
            if replica.holds.expire(now) {
                replica.waiting.wake();
            }
            self.shards.mark_ready(shard);
        }
        self.time_out_transactions();
        ordered::tick(self);
        self.end_surveys();
        super::inquiries::tick(self);
        rollout::release_replies(self);
        self.tick_waits();
        self.tick_tokens();
        self.tick_tracking();
        self.tick_swaps();
        self.answer_early_questions();
        self.tick_dynamic();
        if self.cluster.transactions.replan_deadline().is_some_and(|at| at <= self.turn.now.mono) {
            self.replan_transactions();
        }
        self.check_slowness();
        self.scheduler().check_balance();
    }

    // --- the log's outputs -------------------------------------------------------------------

    /// Proposes changes and drains logs until no work remains, then submits the frame.
    pub(crate) fn settle_replicas(&mut self) {
        let mut coordinating = Vec::new();
        loop {
            for shard in std::mem::take(&mut self.turn.touched) {
                self.check_damage(shard);
                self.proposer().propose_one(shard);
            }
            self.turn.changed_bytes = 0;
            let mut ready = std::mem::take(&mut self.shards.ready);
            ready.sort_unstable();
            ready.dedup();
            for shard in ready {
                if self.shards.replica(shard).waiting.is_due() && self.shards.may_execute(shard) {
                    self.admit_waiters(shard);
                    // The log may be drained only once their changes are proposed.
                    self.proposer().propose_one(shard);
                }
                self.ask_for_reads(shard);
                self.drain(shard);
                if self.shards.replica(shard).stale.is_active() {
                    stale_reads::settle(self, shard);
                }
                if self.shards.replica(shard).coordinator.is_due() {
                    coordinating.push(shard);
                }
            }
            self.run_jobs();
            if self.turn.touched.is_empty() && self.shards.ready.is_empty() {
                // Last, so that the batches include all requests of the turn.
                coordinating.drain(..).for_each(|shard| coordinator::start_batches(self, shard));
                self.run_jobs();
            }
            if self.turn.touched.is_empty() && self.shards.ready.is_empty() {
                self.publish_events();
                return self.submit_replicas();
            }
        }
    }

    pub(crate) fn submit_replicas(&mut self) {
        for (to, shard, bytes) in self.journal.submit(&mut self.turn) {
            self.post_raft(to, shard, bytes);
        }
        self.links.flush(&mut self.turn);
    }

    /// Notifies the logs that a journal frame is durable, and sends the messages that waited for
    /// it.
    pub(crate) fn replicas_persisted(&mut self, waiting: journal::Waiting) {
        for (shard, seq) in waiting.logs {
            self.proposer().propose_one(shard);
            let local = &mut self.shards[shard];
            local.persists -= 1;
            local.log.persisted(seq);
            self.begin_founded(shard);
            self.membership().drop_table(shard);
            self.resume_leaving(shard);
            self.drain(shard);
            self.install_more(shard);
        }
        for (to, shard, bytes) in waiting.messages {
            self.post_raft(to, shard, bytes);
        }
    }

    pub(crate) fn set_deadline(&mut self, shard: ShardId) {
        let local = &self.shards[shard];
        let replica = local.replica.as_ref().expect("shards of a cluster have replicas");
        let ask_at = match &replica.phase {
            Phase::Damaged { ask_at, .. } | Phase::Resigning { until: ask_at } => Some(*ask_at),
            Phase::Installing(install) => Some(install.stalls_at()),
            _ => None,
        };
        let log = if replica.is_here() { local.log.next_deadline() } else { None };
        let offer = replica.offers.front().map(|offer| offer.until);
        let wanted = [
            log,
            replica.gateway.deadline(),
            ask_at,
            replica.duties.deadline(),
            offer,
            replica.holds.deadline(),
            replica.coordinator.deadline(),
        ];
        // Bounded reads are handled at the end of a turn, so another tick within it would spin.
        let stale =
            replica.stale.deadline(&replica.gateway).map(|at| at.max(self.turn.now.mono + 1));
        let wanted = wanted.into_iter().flatten().chain(stale).min();
        let old = replica.deadline;
        if wanted == old {
            return;
        }
        if let Some(at) = old {
            self.cluster.deadlines.remove(&(at, shard));
        }
        if let Some(at) = wanted {
            self.cluster.deadlines.insert((at, shard));
        }
        self.shards.replica(shard).deadline = wanted;
    }

    /// Processes all pending outputs of the shard's log.
    pub(crate) fn drain(&mut self, shard: ShardId) {
        if !self.shards.hosts(shard) {
            self.resume_switching(shard);
            return self.set_deadline(shard);
        }
        pace::follow_changes(&mut self.shards, &self.topology, &self.links, shard);
        let mut out = std::mem::take(&mut self.cluster.outputs);
        loop {
            let local = &mut self.shards[shard];
            out.clear();
            local.log.take(&mut out);
            if !self.carry_out(shard, &mut out) {
                break;
            }
        }
        self.cluster.outputs = out;
        handlers::catch_up(self).update_retention(shard);
        self.report_long_entry(shard);
        self.release_answers(shard);
        self.tick_transactions(shard);
        self.maintainer().release_flush(shard);
        match self.shards.kind(shard) {
            SpaceKind::Strong if self.topology.is_dynamic() => {
                self.check_members(shard);
                self.check_map(shard);
                self.check_seal(shard);
            }
            SpaceKind::Strong => {}
            SpaceKind::Eventual => {
                self.check_eventual_shard(shard);
                self.check_seal(shard);
            }
        }
        self.check_functions(shard);
        self.check_leader(shard);
        self.tick_damage(shard);
        self.advance_repair(shard);
        comparison::advance(self, shard);
        // Followers flush too.
        self.maintainer().flush_if_due(shard);
        let applied = self.shards.applied(shard);
        if self.shards.replica(shard).stale.may_resume(applied) {
            self.shards.mark_ready(shard);
        }
        self.set_deadline(shard);
    }

    /// Processes one set of outputs. Returns true if the log must be polled again.
    fn carry_out(&mut self, shard: ShardId, out: &mut Outputs) -> bool {
        let mut again = self.persist(shard, out);
        for (to, bytes) in out.send_now.drain(..) {
            self.post_raft(to, shard, bytes);
        }
        let at_rest = self.shards.get(shard).is_some_and(|local| local.persists == 0);
        for (to, bytes) in out.send_durable.drain(..) {
            if at_rest {
                self.post_raft(to, shard, bytes);
            } else {
                self.journal.send_after((to, shard, bytes));
            }
        }
        self.shards.commits[shard as usize] = self.shards.commits[shard as usize].max(out.commit);
        self.replicator().note_durable(shard);
        if out.lost_leadership {
            self.lose_leadership(shard);
            again = true;
        }
        if let Some(leadership) = out.gained_leadership {
            self.turn.mark(RarePath::LeadershipGained);
            self.turn.report_shard_event(shard, ShardEventKind::LeadershipGained, None);
            self.shards.replica(shard).term_start_index = Some(leadership.start);
            self.proposer().invalidate_on_new_leader(shard, leadership.start);
        }
        replay::committed(self, shard, &mut out.committed);
        if let Some(passed) = out.readable.iter().max() {
            self.shards.replica(shard).held.pass(*passed);
        }
        for peer in out.need_snapshot.drain(..) {
            if handlers::catch_up(self).on_lagging(shard, peer) {
                self.begin_sending(shard, peer);
            }
        }
        let commit = self.shards.commits[shard as usize];
        let durable = self.shards.db.get(shard).map_or(0, |k| k.durable().applied);
        let has_changes = self.shards.has_changes(shard);
        let local = &mut self.shards[shard];
        let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
        if !matches!(replica.phase, Phase::Serving) {
            return again;
        }
        // A sole voter can lead from startup, without reporting `gained_leadership`.
        let has_all = match replica.term_start_index {
            Some(opening) => replica.applied_index + 1 >= opening,
            None => local.log.accepts(),
        };
        if has_all && !has_changes {
            // Entries that this replica did not propose are internal to the log and change no data.
            replica.applied_index = local.log.last_index();
        }
        let reported_index = replica.applied_index.min(commit);
        if reported_index > replica.reported_index {
            replica.reported_index = reported_index;
            local.log.applied(reported_index);
            again = true;
        }
        let may_compact = match replica.kind() {
            SpaceKind::Strong => replica.sending.is_empty(),
            // The backlog holds the writes that follow a snapshot.
            SpaceKind::Eventual => true,
        };
        if may_compact {
            local.log.compact(durable.min(reported_index));
        } else {
            self.compact_behind_snapshots(shard, durable.min(reported_index));
        }
        again
    }

    fn persist(&mut self, shard: ShardId, out: &mut Outputs) -> bool {
        if out.persist.is_empty() {
            return false;
        }
        let local = &mut self.shards[shard];
        // Sync even in a relaxed space: a replica that lost acknowledged entries in a crash would
        // vote incorrectly.
        self.journal.write(&mut out.persist);
        if mutation::active(Mutation::AckBeforeSync) && local.persists == 0 {
            local.log.persisted(out.seq);
            return true;
        }
        local.persists += 1;
        self.journal.notify(shard, out.seq);
        false
    }

    // --- roles -------------------------------------------------------------------------------

    pub(crate) fn check_leader(&mut self, shard: ShardId) {
        self.membership().note_meta_leader(shard);
        self.note_route(shard);
        let now = (self.shards.leader_of(shard), self.shards.may_execute(shard));
        let replica = self.shards.replica(shard);
        if replica.last_leader != now {
            replica.last_leader = now;
            replica.gateway.clear_backoff();
            self.pump_requests(shard);
        }
    }

    /// Steps down. Entries beyond the commit index may be overwritten, so memory that includes them
    /// is rebuilt.
    fn lose_leadership(&mut self, shard: ShardId) {
        self.turn.mark(RarePath::LeadershipLost);
        self.turn.report_shard_event(shard, ShardEventKind::LeadershipLost, None);
        let commit = self.shards.commits[shard as usize];
        let ahead = self.proposer().drop_changes(shard);
        self.release_answers(shard);
        self.stop_serving(shard);
        let is_building_flush = self.shards.db.shard(shard).is_building_flush();
        let local = &mut self.shards[shard];
        // A pending flush may cover the term's opening entry, which can still be overwritten.
        let is_cut = local.flush.as_ref().is_some_and(|flush| flush.mark.applied > commit);
        let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
        replica.held.forget();
        replica.sending.clear();
        if replica.term_start_index.take() == Some(replica.applied_index) {
            // Nothing but the empty entry may be ahead of what is committed.
            replica.applied_index = replica.applied_index.min(commit);
        }
        let has_failed = matches!(replica.phase, Phase::Resigning { .. });
        if ahead || has_failed || replica.applied_index > commit || is_building_flush || is_cut {
            self.turn.mark(RarePath::Rebuilt);
            self.turn.report_shard_event(shard, ShardEventKind::Rebuilt, None);
            self.rebuild(shard);
        } else {
            replica.reported_index = replica.applied_index;
            let memory = replica.applied_index;
            local.log.replay_after(memory);
        }
        self.scheduler().balance_after(crate::scheduler::leader_balance::WARY_MS);
    }

    /// Drops all pending requests. Their gateways retry at the next leader.
    pub(crate) fn stop_serving(&mut self, shard: ShardId) {
        // A function may have kept something of a write that is now lost.
        self.functions.reset_variables();
        self.migrator().stop_migrating(shard);
        coordinator::stop(self, shard);
        for job in self.jobs.jobs_of_requests(shard, |_| true) {
            self.turn.mark(RarePath::WaitersSent);
            self.cancel(job);
        }
        let replica = self.shards.replica(shard);
        (replica.waiting, replica.duties) = (Waiting::default(), RecoveryTasks::default());
        replica.offers.clear();
        replica.holds = Holds::default();
        replica.recalled.clear();
        let rounds = std::mem::take(&mut replica.rounds);
        for (node, (link, least)) in rounds {
            if self.links.session(node) == Some(link) {
                let (round, why) = (least, Refusal::NotLeader);
                let message = PeerMessage::Refused { round, ticket: STEPPED_DOWN, why };
                self.links.post_in_order(node, Address::Shard(shard), message);
                self.shards.replica(shard).rounds.insert(node, (link, least + 1));
            }
        }
        let now = self.turn.now.mono;
        self.shards.gateway(shard).rewind(now);
        self.pump_requests(shard);
    }

    /// Drops what is in memory and starts again from the table, now or when a flush has ended.
    pub(crate) fn rebuild(&mut self, shard: ShardId) {
        self.shards.replica(shard).phase = Phase::Rebuilding;
        self.maintainer().abort_flush(shard);
        if self.shards.kind(shard) == SpaceKind::Eventual {
            // It first waits for the journal.
            return self.shards.mark_ready(shard);
        }
        let (now, damage) = (self.turn.now.mono, &mut self.shards[shard].damage);
        if damage.replay_target().is_some() {
            damage.end_attempt(&KeyRanges::default(), now);
        }
        if self.shards.db.shard(shard).is_flushing() {
            return self.turn.mark(RarePath::RebuildWaited);
        }
        let memory = self.reopen(shard);
        let loaded = self.shards.db.shard(shard).load_requests();
        let local = &mut self.shards[shard];
        local.log.replay_after(memory);
        let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
        (replica.applied_index, replica.reported_index, replica.phase) =
            (memory, memory, Phase::Serving);
        if let Err(error) = loaded {
            self.on_failed_opening(shard, &error);
        }
        self.shards.mark_ready(shard);
    }

    /// Requests one read barrier for all reads of the turn. It uses the time at the end of the
    /// turn: a lease valid then was valid while they executed.
    fn ask_for_reads(&mut self, shard: ShardId) {
        let local = &mut self.shards[shard];
        let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
        if let Some(barrier) = replica.held.close_barrier() {
            local.log.read(self.turn.latest, self.config.reads, barrier);
        }
    }
}
