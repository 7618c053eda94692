//! At the client's node: assigns bounded reads to the local replica, a nearer one or the leader.

use crate::router::ShardRoute;
use crate::stale_reads::freshness::LINGER_MS;
use crate::stale_reads::queue::{Batch, Queue, Queued};
use crate::stale_reads::{CATCH_UP_MS, StaleReads, is_eligible};
use quorate_base::ids::NodeId;
use quorate_base::mutation::StaleBug;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::config::Config;
use quorate_cluster::staleness::Fallback;
use quorate_cluster::stats::Stats;
use quorate_cluster::stats::stale::Route;
use quorate_data::Spec;
use quorate_data::command::Split;
use quorate_node_context::links::Links;
use quorate_node_context::per_shard::PerShard;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_node_replica::shards::Shards;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::{Body, PeerMessage};
use quorate_protocol::peer::stale::{
    Needs, Position, ReadBatch, Served, Shown, StaleMessage, StaleRead,
};
use quorate_protocol::request::{Args, Origin};
use quorate_resp::Proto;

/// How long another node's replica has for bounded reads, beyond two round trips and catching up.
/// At the bound: they go to the leader.
const REPLICA_MS: Millis = 50;

/// How long another node's replica gets no reads after it timed out or was behind.
const AVOID_MS: Millis = 500;

/// Round trips that differ by no more than this count as equal.
const JITTER_MS: Millis = 1;

/// Shards that nobody reads are not probed for shorter bounds than this.
const UNREAD_BOUND_MS: Millis = 1_000;

/// Routes and checks reads with bounded staleness.
pub struct StaleReader<'a> {
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) routes: &'a mut PerShard<ShardRoute>,
    pub(crate) links: &'a mut Links,
    pub(crate) stats: &'a mut Stats,
}

/// What the worker does next with a client's reads.
pub enum Step {
    Wait,
    /// Execute these on the local replica, and call [`StaleReader::complete`].
    Execute(Origin, Needs, Vec<(Proto, Args)>),
    Forward(Vec<Queued>),
}

impl StaleReader<'_> {
    /// At the client's worker: returns the request for a read that has a bound, if a follower may
    /// answer it. `shards` is not empty. `is_watching`: the connection watches or tracks keys, or cannot use
    /// these shards together.
    pub fn classify(
        &mut self,
        is_watching: bool,
        (spec, args): (&Spec, &[&[u8]]),
        shards: &[ShardId],
        bound_ms: Millis,
    ) -> Option<Body> {
        // A stale value could predate the version that was watched, or an invalidation.
        let reason = if is_watching
            || shards.len() > 1 && !matches!(spec.split, Split::PerKey | Split::Sum)
            || !is_eligible(spec, args)
        {
            Fallback::Ineligible
        } else {
            let (args, map) = (Args::new(args), self.map_version());
            return Some(Body::Stale(StaleRead { args, bound_ms, map }));
        };
        self.count(shards[0], Route::Leader(reason), 1);
        None
    }

    /// Queues a read until the end of the turn, when the clocks are read again.
    pub(crate) fn admit(&mut self, shard: ShardId, origin: Origin, proto: Proto, read: StaleRead) {
        self.state(shard).keeps_earlier_until = self.turn.now.mono + LINGER_MS;
        let Some((client, _)) = origin.reply_id() else {
            return self.admit_part(shard, origin, proto, read);
        };
        let (since, has_replica) = (self.turn.now.mono, self.nearest_replica(shard).is_some());
        let state = self.state(shard);
        if has_replica {
            state.freshness.want(since, read.bound_ms);
        }
        let queue = state.queues.entry(client).or_default();
        queue.reads.push_back(Queued { origin, proto, read, since });
        self.shards.mark_ready(shard);
    }

    /// Begins a shard's work at the end of a turn. Returns whether a probe is due.
    pub(crate) fn update(&mut self, shard: ShardId) -> bool {
        let (now, map) = (self.turn.latest, self.map_version());
        let applied = self.shards.applied(shard);
        let may_probe = self.topology.cluster_map().is_none_or(|map| map.is_in_use(shard));
        let route = &mut self.routes[shard];
        route.stale.checked_at = applied;
        let freshness = &mut route.stale.freshness;
        freshness.update(now, map);
        if !may_probe {
            freshness.stop();
        }
        let keeps_earlier = freshness.is_wanted()
            && now.mono < route.stale.keeps_earlier_until
            && self.shards[shard].log.is_leader();
        self.shards.db.shard(shard).keep_earlier(keeps_earlier.then_some(applied));
        route.stale.commits.note(applied, now.mono_us);
        route.gateway.count_by_client(freshness.is_wanted());
        freshness.probe_at(&route.gateway).is_some_and(|at| at <= now.mono)
    }

    /// Starts probes for all local replicas, so that first reads are local, and a partition spares them too.
    pub fn expect_reads(&mut self, of_clients: Option<Millis>) {
        for shard in self.shards.ids() {
            let of_space =
                self.topology.cluster_map().and_then(|map| map.space_of(shard)?.locality.stale_ms);
            if self.shards.get(shard).is_some()
                && self.is_usable(shard)
                && self.topology.are_strong([shard].into_iter())
                && self.shards.db.map().meta() != Some(shard)
                && let Some(bound_ms) = of_clients.into_iter().chain(of_space).min()
            {
                self.routes[shard]
                    .stale
                    .freshness
                    .want(self.turn.now.mono, bound_ms.max(UNREAD_BOUND_MS));
                self.shards.mark_ready(shard);
            }
        }
    }

    /// Records the probe that the gateway admits next.
    pub(crate) fn expect_probe(&mut self, shard: ShardId) {
        let route = &mut self.routes[shard];
        route.stale.freshness.on_probe(route.gateway.next_ticket(), self.turn.latest);
    }

    /// Records what a leader's answer shows, before its client gets it.
    pub fn on_answer(
        &mut self,
        shard: ShardId,
        (ticket, reply): (u64, &[u8]),
        position: Option<Position>,
    ) {
        let state = &mut self.routes[shard].stale;
        let is_probe = state.freshness.is_probe(ticket);
        match position {
            None if StaleBug::TrustUnpositioned.is_active() => {}
            None => state.freshness.void_probes(),
            Some(position) => {
                state.freshness.on_position(position);
                if !is_probe {
                    state.freshness.raise_floor(position.commit);
                } else if reply.starts_with(b"+") {
                    state.freshness.confirm(position, self.turn.latest);
                }
            }
        }
        if is_probe || position.is_none() || state.has_reads() {
            self.shards.mark_ready(shard);
        }
    }

    /// Records what a coordinator's answer shows of another shard. [`Index::MAX`] stands for anything.
    pub(crate) fn on_shown(&mut self, shown: Shown) {
        let state = self.state(shown.shard);
        if shown.index < Index::MAX {
            state.freshness.on_shown(shown);
        } else if state.is_active() {
            state.freshness.void_probes();
            self.shards.mark_ready(shown.shard);
        }
    }

    pub(crate) fn clients(&mut self, shard: ShardId) -> Vec<ConnId> {
        self.state(shard).queues.keys().copied().collect()
    }

    /// Decides on a client's oldest reads.
    pub(crate) fn next_step(&mut self, shard: ShardId, client: ConnId) -> Step {
        let Some(mut queue) = self.state(shard).queues.remove(&client) else { return Step::Wait };
        match self.advance(shard, client, &mut queue) {
            Ok(step) => {
                self.state(shard).queues.insert(client, queue);
                step
            }
            Err(reason) => {
                self.count(shard, Route::Leader(reason), queue.reads.len());
                Step::Forward(queue.reads.into())
            }
        }
    }

    fn advance(
        &mut self,
        shard: ShardId,
        client: ConnId,
        queue: &mut Queue,
    ) -> Result<Step, Fallback> {
        let now = self.turn.latest.mono;
        if queue.batch.is_none() {
            queue.batch = self.begin_batch(shard, client, queue)?;
        }
        let is_late = queue.deadline().is_some_and(|at| at <= now);
        match queue.batch {
            None if is_late => Err(Fallback::Pipeline),
            None => Ok(Step::Wait),
            Some(Batch { node, needs, len, .. }) if node == self.links.node => {
                let is_due = is_late || self.has_applied(shard, needs);
                Ok(if is_due {
                    Step::Execute(queue.reads[0].origin, needs, commands(queue, len))
                } else {
                    Step::Wait
                })
            }
            Some(Batch { node, .. }) if is_late || !self.links.is_up(node) => {
                self.state(shard).avoided = Some((node, now + AVOID_MS));
                Err(Fallback::NoReplica)
            }
            Some(_) => Ok(Step::Wait),
        }
    }

    /// Assigns all queued reads to a replica, unless they must wait for earlier requests.
    fn begin_batch(
        &mut self,
        shard: ShardId,
        client: ConnId,
        queue: &Queue,
    ) -> Result<Option<Batch>, Fallback> {
        let (now, len) = (self.turn.latest, queue.reads.len());
        let (round_trip_ms, node) = self.nearest_replica(shard).ok_or(Fallback::NoReplica)?;
        let bound_ms = queue.reads.iter().map(|it| it.read.bound_ms).min().unwrap_or(0);
        let needs = self.state(shard).freshness.needs(now, bound_ms);
        let needs = needs.ok_or(Fallback::Unconfirmed)?;
        if queue.reads.iter().any(|it| it.read.map > needs.map) {
            return Err(Fallback::Migrating);
        }
        if self.routes[shard].gateway.has_requests_of(client) && !StaleBug::Overtake.is_active() {
            return Ok(None);
        }
        let state = self.state(shard);
        state.last_batch += 1;
        let (id, commit) = (state.last_batch, state.freshness.last_commit());
        let mut until = now.mono + CATCH_UP_MS;
        if node != self.links.node {
            until += 2 * round_trip_ms + REPLICA_MS;
            let batch = ReadBatch { client, id, needs, commit, reads: commands(queue, len) };
            self.post(node, shard, StaleMessage::Read(batch));
        }
        Ok(Some(Batch { id, len, needs, node, until }))
    }

    /// Returns the round trip and node of the nearest replica, unless a remote leader is as near.
    fn nearest_replica(&mut self, shard: ShardId) -> Option<(Millis, NodeId)> {
        if self.is_usable(shard) {
            return Some((0, self.links.node));
        }
        let (leader, links) = (self.shards.leader_of(shard), &*self.links);
        let distance =
            |node| Some((links.round_trip_ms(node)?, node)).filter(|_| links.is_up(node));
        let leader_ms = leader.and_then(distance).map_or(Millis::MAX, |(ms, _)| ms);
        let replica = self.shards.replica(shard);
        let avoided =
            self.routes[shard].stale.avoided.filter(|(_, until)| self.turn.now.mono < *until);
        let nodes = replica.locations.all().filter(|node| avoided.is_none_or(|it| it.0 != *node));
        nodes.filter_map(distance).min().filter(|(ms, _)| ms + JITTER_MS < leader_ms)
    }

    /// Whether a client still waits for this batch from this node.
    pub(crate) fn awaits(&mut self, shard: ShardId, client: ConnId, id: u64, node: NodeId) -> bool {
        let batch = self.state(shard).queues.get(&client).and_then(|queue| queue.batch);
        batch.is_some_and(|batch| (batch.id, batch.node) == (id, node))
    }

    /// Delivers the replies to a client's batch. Returns the reads that must go to the leader.
    pub(crate) fn complete(
        &mut self,
        shard: ShardId,
        client: ConnId,
        served: Served,
    ) -> Vec<Queued> {
        let space = self.shards.db.map().space_of_shard(shard).map(|space| space.id);
        let state = &mut self.routes[shard].stale;
        let Some(queue) = state.queues.get_mut(&client) else { return Vec::new() };
        let Some(batch) = queue.batch.take() else { return Vec::new() };
        let count = served.replies.len().min(batch.len);
        for (read, reply) in queue.reads.drain(..count).zip(served.replies) {
            state.freshness.raise_floor(served.applied);
            space.into_iter().for_each(|space| self.turn.traffic.count(space, &reply, None));
            self.turn.replies.push((read.origin, reply));
        }
        if queue.reads.is_empty() {
            state.queues.remove(&client);
        }
        let is_local = batch.node == self.links.node;
        if !is_local && served.fallback == Some(Fallback::Behind) {
            state.avoided = Some((batch.node, self.turn.now.mono + AVOID_MS));
        }
        self.count(shard, if is_local { Route::Local } else { Route::Nearer }, count);
        let Some(reason) = served.fallback else { return Vec::new() };
        // All the others go too. One at a time, each might cost a round trip.
        let rest = self.state(shard).queues.remove(&client).unwrap_or_default().reads;
        let affected = if reason == Fallback::Behind { rest.len() } else { rest.len().min(1) };
        self.count(shard, Route::Leader(reason), affected);
        self.count(shard, Route::Leader(Fallback::Pipeline), rest.len() - affected);
        rest.into()
    }

    /// Takes the reads that a client sent before the request with this reply id.
    pub(crate) fn take_before(
        &mut self,
        shard: ShardId,
        client: ConnId,
        reply_id: ReplyId,
    ) -> Vec<Queued> {
        let queues = &mut self.state(shard).queues;
        let Some(queue) = queues.get_mut(&client).filter(|_| !StaleBug::Overtake.is_active())
        else {
            return Vec::new();
        };
        let reads = Vec::from_iter(queue.reads.drain(..queue.count_before(reply_id)));
        queue.batch = None;
        if queue.reads.is_empty() {
            queues.remove(&client);
        }
        self.count(shard, Route::Leader(Fallback::Pipeline), reads.len());
        reads
    }

    /// Counts a read that goes to the leader with the rest of its pipeline.
    pub fn count_pipelined(&mut self, shard: ShardId) {
        self.count(shard, Route::Leader(Fallback::Pipeline), 1);
    }

    /// Counts reads by who answers them.
    pub fn count(&mut self, shard: ShardId, route: Route, reads: usize) {
        let space = self.shards.db.map().space_of_shard(shard);
        let Some(space) = space.filter(|_| reads > 0) else { return };
        self.stats.stale_reads.count(space.id, route, reads as u64);
        self.turn.mark(match route {
            Route::Leader(Fallback::Behind) => RarePath::StaleBehind,
            Route::Leader(Fallback::Locked) => RarePath::StaleLocked,
            Route::Leader(Fallback::Expired) => RarePath::StaleExpired,
            Route::Leader(Fallback::Uncommitted) => RarePath::StaleUncommitted,
            Route::Leader(Fallback::Migrating) => RarePath::StaleMigrating,
            _ => return,
        });
    }

    pub(crate) fn post(&mut self, to: NodeId, shard: ShardId, message: StaleMessage) {
        self.links.post_in_order(to, Address::Shard(shard), PeerMessage::Stale(message));
    }

    pub(crate) fn state(&mut self, shard: ShardId) -> &mut StaleReads {
        &mut self.routes[shard].stale
    }

    pub(crate) fn map_version(&self) -> u64 {
        self.topology.cluster_map().map_or(0, |map| map.version)
    }
}

fn commands(queue: &Queue, len: usize) -> Vec<(Proto, Args)> {
    queue.reads.iter().take(len).map(|it| (it.proto, it.read.args.clone())).collect()
}
