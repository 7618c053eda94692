//! The worker's side of `hosting.rs`.

use crate::eventual::handler::tick_eventual;
use crate::handlers::replicator;
use crate::host::{HasReplicas, ReplicaHost};
use crate::hosting::absent::NoLog;
use crate::hosting::names;
use crate::log_outputs::set_deadline;
use crate::repair::suspend;
use crate::replication::replica::{Phase, Replica};
use crate::shards::Shards;
use crate::shards::damage::Damage;
use crate::shards::shard::Shard;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, ShardId, Term};
use quorate_cluster::SpaceKind;
use quorate_cluster::config::{Config, Durability};
use quorate_data::Keyspace;
use quorate_data::table::{NoTable, Table};
use quorate_log::{
    Body, ElectionRule, Engine, LocalLog, Log, Members, Opening, Outputs, Record, ReplicaName,
    Restored,
};
use quorate_node_context::context::Context;
use quorate_node_context::links::Links;
use quorate_node_context::stack::Stack;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{WorkerId, home};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::shard_event::ShardEventKind;

/// The newest ids get a placeholder even if their shards have ended, since peers may still have replicas.
const RECENT_IDS: ShardId = 256;

/// Whether a majority of a strong shard's replicas is reachable, or any replica of an eventual
/// one.
pub fn reaches_quorum(worker: &Stack<impl HasReplicas>, shard: ShardId) -> bool {
    match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong if !worker.cx.topology.is_dynamic() => worker.cx.links.has_quorum(),
        // Another process may have the shard's only replica.
        SpaceKind::Strong if worker.cx.links.is_turned_away() => false,
        SpaceKind::Strong => {
            let replica =
                worker.replicas.shards.get(shard).and_then(|local| local.replica.as_ref());
            replica.is_none_or(|replica| replica.locations.reaches)
        }
        SpaceKind::Eventual => !worker.replicas.shards.eventual_ref(shard).nearest.is_lost,
    }
}

/// Re-evaluates which members are reachable.
pub fn check_reachability<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    let Some(local) = worker.replicas.shards.get(shard) else { return };
    let Some(replica) = local.replica.as_ref() else { return };
    match replica.kind() {
        SpaceKind::Strong => {}
        SpaceKind::Eventual => {
            replicator(worker).follow_peers(shard);
            return H::on_replicas_changed(worker, shard, false);
        }
    }
    let here = |node: NodeId| node == worker.cx.links.node || worker.cx.links.is_up(node);
    let most = |nodes: &[NodeId]| {
        nodes.is_empty() || nodes.iter().filter(|node| here(**node)).count() * 2 > nodes.len()
    };
    let members = &replica.locations.members;
    let reaches = if worker.cx.topology.is_dynamic() {
        most(&members.voters) && most(&members.outgoing)
    } else {
        worker.cx.links.has_quorum()
    };
    let locations = &mut worker.replicas.shards.replica(shard).locations;
    if std::mem::replace(&mut locations.reaches, reaches) != reaches {
        let kind =
            if reaches { ShardEventKind::MajorityReached } else { ShardEventKind::MajorityLost };
        worker.cx.turn.report_shard_event(shard, kind, None);
    }
}

/// Handles changes of members or leader after a shard's log has been drained.
pub(crate) fn check_members<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    let local = &mut worker.replicas.shards[shard];
    let index = local.log.members_index();
    let (leads, term) = (local.log.is_leader(), local.log.term());
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    let known = replica.locations.index == index && !replica.locations.members.voters.is_empty();
    if !known {
        let members = local.log.members();
        let before: Vec<NodeId> = replica.locations.all().collect();
        (replica.locations.members, replica.locations.index) = (members, index);
        let now: Vec<NodeId> = replica.locations.all().collect();
        if leads {
            let node = worker.cx.links.node;
            replica.locations.removed.extend(before);
            replica.locations.removed.retain(|peer| *peer != node && !now.contains(peer));
            hosting(worker).invite_new_members(shard);
            H::on_members_changed(worker, shard);
        }
        check_reachability(worker, shard);
    }
    dismiss_removed(worker, shard);
    let locations = &mut worker.replicas.shards.replica(shard).locations;
    if leads && locations.announced != (term, index) {
        locations.announced = (term, index);
        for node in worker.cx.links.nodes.clone() {
            hosting(worker).announce_leader(shard, node);
        }
    }
}

/// Tells the removed members to delete their replicas, once the leader has saved the membership.
fn dismiss_removed<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    let Shard { log, replica: Some(replica), .. } = &mut worker.replicas.shards[shard] else {
        return;
    };
    let removed = &mut replica.locations.removed;
    if removed.is_empty() || !log.is_leader() {
        return removed.clear();
    } else if !log.has_saved_members() {
        return;
    }
    let message = PeerMessage::Removed { index: log.members_index() };
    removed.drain(..).for_each(|gone| worker.cx.links.post(gone, Address::Shard(shard), &message));
    H::on_members_changed(worker, shard);
}

/// Handles a leader's announcement.
pub fn on_leads<H: ReplicaHost>(
    worker: &mut Stack<H>,
    from: NodeId,
    shard: ShardId,
    (term, index): (Term, Index),
    members: Members,
) {
    let (here, node) = (worker.replicas.shards.hosts(shard), worker.cx.links.node);
    let locations = &mut worker.replicas.shards.replica(shard).locations;
    if term < locations.term {
        return;
    }
    if here && !names(&members, node) {
        locations.left_out = locations.left_out.max(index);
    }
    (locations.leader, locations.term) = (Some(from), term);
    if !here {
        if index >= locations.index {
            (locations.members, locations.index) = (members.clone(), index);
        }
        check_reachability(worker, shard);
        H::on_leader_known(worker, shard);
        H::on_route_changed(worker, shard);
        hosting(worker).on_host(shard, index, members);
    }
    worker.replicas.shards.mark_ready(shard);
}

/// Periodic work: a leader asks new members to create their replicas. Other nodes look for an
/// unknown leader if they have a replica or pending requests.
pub fn tick_hosting<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    resume_leaving(worker, shard);
    hosting(worker).check_leader_link(shard);
    let Some(local) = worker.replicas.shards.get(shard) else { return };
    let Some(replica) = local.replica.as_ref() else { return };
    match replica.kind() {
        SpaceKind::Strong if local.log.is_leader() => {
            return hosting(worker).invite_new_members(shard);
        }
        SpaceKind::Strong => {}
        SpaceKind::Eventual => return tick_eventual(worker, shard),
    }
    let here = replica.is_here();
    let wanted = here || H::has_requests(worker, shard);
    // The leader that this replica follows may have been removed too while its node stays up,
    // or may have stopped sending to it. An idle replica notices neither.
    let is_left_behind = here
        && (replica.locations.term > local.log.term()
            || replica.locations.left_out > local.log.members_index()
            || !names(&local.log.members(), worker.cx.links.node));
    let knows_leader =
        worker.replicas.shards.leader_of(shard).is_some_and(|node| worker.cx.links.is_up(node));
    if wanted && (is_left_behind || !knows_leader) {
        hosting(worker).ask_who_leads(shard, here);
    }
}

/// Starts a new replica once its empty table is open.
pub fn on_table_opened<H: ReplicaHost>(
    worker: &mut Stack<H>,
    shard: ShardId,
    table: Box<dyn Table>,
) {
    let local = worker.replicas.shards.get(shard);
    let replica = local.and_then(|local| local.replica.as_ref());
    let Some(Phase::Opening { voters, founds, copy }) = replica.map(|replica| &replica.phase)
    else {
        return;
    };
    let (voters, founds, copy) = (voters.clone(), *founds, *copy);
    let (node, seed) = (worker.cx.links.node, worker.cx.turn.prng.next_u64());
    let restored = Restored { lost: !founds, ..Restored::default() };
    let (engine, durability) = (Engine::Raft, hosting(worker).durability_of(shard));
    let map = worker.cx.topology.cluster_map();
    let elections = map.map_or(ElectionRule::Raft, |map| map.elections_of(shard));
    let opening = Opening { engine, elections, shard, node, voters: &voters, may_join: true, seed };
    let log = match copy {
        Some(name) => {
            LocalLog::open(shard, name, restored).map(|log| Box::new(log) as Box<dyn Log>)
        }
        None => opening.open(restored),
    };
    let log = log.expect("an empty log always opens");
    drop(worker.replicas.shards.db.remove(shard));
    worker.replicas.shards.db.insert(Box::new(Keyspace::new(
        shard,
        worker.replicas.shards.db.map().seed(),
        table,
    )));
    let local = &mut worker.replicas.shards[shard];
    (local.log, local.durability) = (log, durability);
    let mut outputs = Outputs::default();
    local.log.take(&mut outputs);
    local.log.applied(outputs.commit);
    worker.replicas.shards.commits[shard] = outputs.commit;
    let replica = worker.replicas.shards.replica(shard);
    (replica.applied_index, replica.reported_index) = (outputs.commit, outputs.commit);
    replica.phase = if founds { Phase::Founding } else { Phase::Serving };
    replica.locations.members = Members::default();
    if !outputs.persist.is_empty() {
        let local = &mut worker.replicas.shards[shard];
        local.persists += 1;
        worker.replicas.journal.write(&mut outputs.persist);
        worker.replicas.journal.notify(shard, outputs.seq);
    }
    H::on_route_changed(worker, shard);
    worker.replicas.shards.mark_ready(shard);
}

/// Starts serving a newly founded shard once it is durable in the journal.
pub(crate) fn begin_founded<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    let replica = worker.replicas.shards.replica(shard);
    if matches!(replica.phase, Phase::Founding) {
        replica.phase = Phase::Serving;
        replicator(worker).start_local_replica(shard);
        H::on_route_changed(worker, shard);
    }
}

/// Handles a leader's notice that this node is not a member as of `index`.
pub fn on_removed(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, index: Index) {
    let local = &worker.replicas.shards[shard];
    let replica = local.replica.as_ref().expect("shards of a cluster have replicas");
    let can = match &replica.phase {
        Phase::Serving | Phase::Incomplete | Phase::Damaged { .. } => true,
        Phase::Installing(install) => !install.is_writing(),
        _ => false,
    };
    let (members, known) = (local.log.members(), local.log.members_index());
    let is_member = names(&members, worker.cx.links.node);
    // Makes the replica ask again if it cannot be removed now.
    let left_out = &mut worker.replicas.shards.replica(shard).locations.left_out;
    *left_out = index.max(*left_out);
    let local = &worker.replicas.shards[shard];
    if !can || local.log.is_leader() || index < known || index == known && is_member {
        return;
    }
    worker.cx.turn.mark(RarePath::ReplicaRemoved);
    worker.cx.turn.report_shard_event(shard, ShardEventKind::ReplicaRemoved, None);
    worker.replicas.shards.replica(shard).locations.index = index;
    leave(worker, shard);
}

/// Starts removing the local replica.
pub fn leave(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let listed =
        worker.replicas.shards.eventual(shard).and_then(|it| it.copies.at(worker.cx.links.node));
    worker.replicas.ended.extend(listed.map(|it| (shard, it.name.id)));
    worker.replicas.shards[shard].damage = Damage::default();
    suspend(worker, shard, Phase::Leaving);
    resume_leaving(worker, shard);
}

/// Finishes removing a replica once it has no journal write or flush in flight.
pub(crate) fn resume_leaving<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    let Some(local) = worker.replicas.shards.logs.get_mut(shard) else { return };
    let leaves = local.replica.as_ref().is_some_and(|r| matches!(r.phase, Phase::Leaving));
    if !leaves || local.persists > 0 || worker.replicas.shards.db.shard(shard).is_flushing() {
        return;
    }
    worker.cx.turn.keep_reached(local.log.reached());
    local.log = Box::new(NoLog::default());
    local.persists += 1;
    let replica = local.replica.as_mut().expect("it was just seen");
    (replica.applied_index, replica.reported_index, replica.term_start_index) = (0, 0, None);
    (replica.phase, replica.dropping) = (Phase::Absent, true);
    replica.charges = crate::replication::intake::EntryCharges::default();
    drop(worker.replicas.shards.db.remove(shard));
    let table = Box::new(NoTable);
    worker.replicas.shards.db.insert(Box::new(Keyspace::new(
        shard,
        worker.replicas.shards.db.map().seed(),
        table,
    )));
    worker.replicas.shards.commits[shard] = 0;
    worker.replicas.journal.write(&mut vec![Record { shard, body: Body::State(Vec::new()) }]);
    worker.replicas.journal.notify(shard, 0);
    set_deadline(worker, shard);
    H::on_leader_known(worker, shard);
}

/// Opens, announces and drops this node's replicas.
pub struct Hosting<'a> {
    id: WorkerId,
    config: &'a Config,
    topology: &'a Topology,
    turn: &'a mut Turn,
    links: &'a mut Links,
    shards: &'a mut Shards,
}

pub fn hosting(worker: &mut Stack<impl HasReplicas>) -> Hosting<'_> {
    let Context { id, config, topology, turn, links, .. } = &mut worker.cx;
    Hosting { id: *id, config, topology, turn, links, shards: &mut worker.replicas.shards }
}

impl Hosting<'_> {
    /// Tracks how long a strong shard has had no leader that this node can reach.
    fn check_leader_link(&mut self, shard: ShardId) {
        let leader = self.shards.leader_of(shard);
        let is_led = leader.is_some_and(|node| node == self.links.node || self.links.is_up(node));
        let Some(replica) = self.shards.get_mut(shard).and_then(|it| it.replica.as_mut()) else {
            return;
        };
        replica.locations.leaderless_since = match replica.kind() {
            SpaceKind::Strong if !is_led => {
                replica.locations.leaderless_since.or(Some(self.turn.now.mono))
            }
            SpaceKind::Strong | SpaceKind::Eventual => None,
        };
    }

    /// Creates placeholders for shards without a local replica. Ids below `known` may have been
    /// forgotten, and get one only if they are in use.
    pub fn fill_absent(&mut self, known: usize) {
        let Some(map) = self.topology.cluster_map() else { return };
        let (mut ids, count) = (map.shards_in_use(), self.shards.db.map().shards());
        ids.extend(count.saturating_sub(RECENT_IDS).max(known as ShardId)..count);
        self.shards.set_ids(ids);
        for shard in self.shards.ids() {
            if self.shards.get(shard).is_none() && home(shard, self.config.workers) == self.id {
                self.put_absent(shard, Replica::absent());
            }
        }
    }

    /// Frees the state of a shard that is over, unless it has pending work. Its id is never reused.
    pub fn forget_shard(&mut self, shard: ShardId, has_requests: bool) -> bool {
        let local = &self.shards[shard];
        let replica = local.replica.as_ref().expect("shards of a cluster have replicas");
        let is_idle = matches!(replica.phase, Phase::Absent)
            && !replica.dropping
            && replica.deadline.is_none()
            && !has_requests
            && local.persists == 0
            && !self.turn.touched.contains(&shard)
            && !self.shards.ready.contains(&shard);
        if is_idle {
            drop(self.shards.take(shard));
            self.shards.commits.reset(shard);
            drop(self.shards.db.remove(shard));
        }
        is_idle
    }

    fn put_absent(&mut self, shard: ShardId, replica: Replica) {
        let mut local = Shard::new(shard, Box::new(NoLog::default()), Durability::Sync);
        local.replica = Some(Box::new(replica));
        let table = Box::new(NoTable);
        self.shards.db.insert(Box::new(Keyspace::new(shard, self.shards.db.map().seed(), table)));
        self.shards.commits[shard] = 0;
        self.shards.put(Box::new(local));
    }

    /// Announces to `node` that this node leads the shard, if it does.
    pub fn announce_leader(&mut self, shard: ShardId, node: NodeId) {
        let Some(local) = self.shards.get(shard) else { return };
        if !self.topology.is_dynamic() || !local.log.is_leader() || node == self.links.node {
            return;
        }
        let (term, index, members) =
            (local.log.term(), local.log.members_index(), local.log.members());
        let message = PeerMessage::Leads { term, index, members };
        self.links.post(node, Address::Shard(shard), &message);
    }

    /// Asks all nodes for the leader. If `here`, the leader also checks the local replica's
    /// membership.
    fn ask_who_leads(&mut self, shard: ShardId, here: bool) {
        for node in self.links.nodes.clone() {
            self.links.post(node, Address::Shard(shard), &PeerMessage::Member { here });
        }
    }

    /// On the leader: asks members that have acknowledged nothing to create their replicas.
    fn invite_new_members(&mut self, shard: ShardId) {
        let local = &self.shards[shard];
        let new = local.log.followers().into_iter().filter(|follower| follower.matched == 0);
        let new: Vec<NodeId> = new.map(|follower| follower.node).collect();
        if new.is_empty() {
            return;
        }
        let (index, members) = (local.log.members_index(), local.log.members());
        for node in new {
            let message = PeerMessage::Host { index, members: members.clone() };
            self.links.post(node, Address::Shard(shard), &message);
        }
    }

    /// Answers a node that asks who leads a shard and whether its replica, if any, is a member.
    pub fn on_member(&mut self, from: NodeId, shard: ShardId, here: bool) {
        let Some(local) = self.shards.get(shard) else { return };
        if !local.log.is_leader() {
            return;
        }
        if here && !names(&local.log.members(), from) && local.log.has_saved_members() {
            let index = local.log.members_index();
            self.links.post(from, Address::Shard(shard), &PeerMessage::Removed { index });
        } else {
            self.announce_leader(shard, from);
        }
        // The barrier exposes a deposed leader, and its round of messages wakes an idle group.
        self.shards.read_barrier(shard);
    }

    /// Handles a leader's request to create a replica.
    pub fn on_host(&mut self, shard: ShardId, index: Index, members: Members) {
        let node = self.links.node;
        let replica = self.shards.replica(shard);
        if !matches!(replica.phase, Phase::Absent) || replica.dropping || !names(&members, node) {
            return;
        }
        let map = self.topology.cluster_map();
        if map.is_some_and(|map| !map.is_in_use(shard) || map.excludes(shard, node).is_some()) {
            return;
        }
        let replica = self.shards.replica(shard);
        if index < replica.locations.index {
            // This node has been removed since.
            return self.turn.mark(RarePath::HostOutdated);
        }
        replica.locations.index = index;
        replica.phase = Phase::Opening { voters: members.voters, founds: false, copy: None };
        self.turn.mark(RarePath::ReplicaBegun);
        self.turn.report_shard_event(shard, ShardEventKind::ReplicaBegun, None);
        self.turn.effects.push(Effect::OpenTable { shard });
    }

    /// Founds a shard with its only replica on this node. `copy` names the replica of an eventual
    /// shard.
    pub fn found_shard(&mut self, shard: ShardId, copy: Option<ReplicaName>) {
        let voters = vec![self.links.node];
        self.shards.replica(shard).phase = Phase::Opening { voters, founds: true, copy };
        self.turn.effects.push(Effect::OpenTable { shard });
    }

    /// Returns a shard's durability from the map, which may be newer than the worker's
    /// configuration.
    fn durability_of(&self, shard: ShardId) -> Durability {
        let map = self.topology.cluster_map();
        let space = map.and_then(|map| map.space_of(shard));
        space.map_or_else(Default::default, |space| space.durability)
    }

    /// Drops a replica's table once its tombstone is durable. Then asks for the leader, because
    /// this node may have been re-added while it could not create a replica.
    pub(crate) fn drop_table(&mut self, shard: ShardId) {
        let replica = self.shards.replica(shard);
        if std::mem::take(&mut replica.dropping) {
            self.turn.effects.push(Effect::DropTable { shard });
            self.ask_who_leads(shard, false);
        }
    }
}
