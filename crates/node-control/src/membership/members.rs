//! Maintains the cluster map of a dynamic cluster: the meta group's leader changes and broadcasts it.

use crate::handlers::{membership, scheduler, signer};
use crate::host::{ControlHost, HasControl};
use crate::membership::Membership;
use crate::membership::ended_shards::end_if_over;
use crate::membership::founding::{tick_database, tick_founding};
use crate::membership::map_repair::MapRepair;
use crate::membership::stalled_seals::StalledSeals;
use crate::scheduler::slow_node::transfer_leaderships;
use crate::scheduler::{Moving, moving_deadline, plan_moves, tick_ordered};
use crate::{ledger, residency};
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::text::shell_quote;
use quorate_base::{Index, Millis, ShardId, Term};
use quorate_cluster::SpaceKind;
use quorate_cluster::change::BEING_REPAIRED;
use quorate_cluster::definitions::Definitions;
use quorate_cluster::known::KnownMap;
use quorate_cluster::replaced::STILL_LINKED;
use quorate_cluster::reserved::STILL_A_MEMBER;
use quorate_cluster::residency::{POSTPONED, POSTPONED_REPLY};
use quorate_cluster::{Change, ClusterMap, MAP_KEY, definitions};
use quorate_data::keyspace::Expiry;
use quorate_node_context::call::Done;
use quorate_node_context::links::Links;
use quorate_node_context::stack::Stack;
use quorate_node_executor::handlers::migrator;
use quorate_node_executor::migration::driver::tick_migrations;
use quorate_node_replica::eventual::handler::{follow_replica_sets, tick_eventual};
use quorate_node_replica::hosting::lifecycle::{check_reachability, hosting, tick_hosting};
use quorate_node_replica::maintenance::eviction::on_limits_changed;
use quorate_node_replica::meter::origins;
use quorate_node_router::fanout::restart_gathers;
use quorate_node_router::forwarding::{on_client_request, pump_requests};
use quorate_node_router::rerouting::{retry_early, retry_unroutable, submit_change};
use quorate_node_router::routes::is_in_majority;
use quorate_node_router::transactions::driver::replan_transactions;
use quorate_protocol::event::Effect;
use quorate_protocol::message::Message;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::answer::NewDefinitions;
use quorate_protocol::peer::message::{Body, PeerMessage};
use quorate_protocol::peer::placement::Order;
use quorate_protocol::request::Origin;
use quorate_protocol::request_ids::RequestIds;
use quorate_resp::{ErrorReply, Proto, Reply, error_reply};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The interval of a worker's periodic cluster checks.
pub const LOOK_MS: Millis = 250;

/// How long a stopping node passes on leaderships. Nodes that stop together pass them in circles.
/// At the bound: it keeps them, and the others elect new leaders once it is gone.
const STOP_TRANSFERS_MS: Millis = 5_000;

/// The ticket of the internal request that founds a cluster. The runtime never uses it.
const FOUNDING: u64 = 0;

/// A worker's state in a dynamic cluster.
#[derive(Debug)]
pub struct MembershipState {
    /// The meta group may have a newer map that has not been announced yet.
    untold: bool,
    /// The map as of a log entry, to announce once that commits. Between far regions there may
    /// always be a later entry in flight, so the map in memory is never known to be committed.
    proposed: Option<(Term, Index, ClusterMap)>,
    /// The first map, or a repaired one, is on its way to the meta group.
    founding: bool,
    /// Set while this worker leads a meta group that has lost the map.
    repair: Option<MapRepair>,

    /// The time of the next periodic check.
    pub(crate) next: Millis,
    /// Locally led shards with a recent membership order: until when they are checked frequently,
    /// and the order if it must be retried.
    pub(crate) ordered: BTreeMap<ShardId, (Millis, Option<Order>)>,
    /// The time of the next check of `ordered`.
    pub(crate) next_ordered: Millis,
    pub moving: Moving,
    /// See [`STOP_TRANSFERS_MS`].
    transfers_until: Option<Millis>,
    seals: StalledSeals,
}

impl MembershipState {
    pub(crate) fn new() -> Self {
        Self {
            untold: true,
            proposed: None,
            founding: false,
            repair: None,

            next: 0,

            ordered: BTreeMap::new(),
            next_ordered: 0,

            moving: Moving::default(),
            transfers_until: None,
            seals: StalledSeals::default(),
        }
    }

    /// Continues a repair of the map. Returns the map to write back once all nodes have answered.
    fn tick_repair(
        &mut self,
        map: &KnownMap,
        leads: bool,
        links: &mut Links,
    ) -> Option<ClusterMap> {
        self.repair.take_if(|_| !leads);
        let repair = self.repair.as_ref()?;
        if !repair.is_ready(map) {
            repair.ask(map, links);
            return None;
        }
        (!std::mem::replace(&mut self.founding, true)).then(|| ClusterMap::clone(map))
    }
}

pub(crate) fn dynamic_deadline(worker: &Stack<impl HasControl>) -> Option<Millis> {
    let dynamic = worker.control.dynamic.as_ref()?;
    if worker.executor.is_hurried() {
        return Some(worker.cx.turn.now.mono);
    }
    moving_deadline(&worker.control).into_iter().chain([dynamic.next]).min()
}

/// Runs the periodic work of creating, removing and moving replicas.
pub fn tick_dynamic<H: ControlHost>(worker: &mut Stack<H>) {
    let now = worker.cx.turn.now.mono;
    for shard in worker.executor.take_hurried() {
        tick_eventual(worker, shard);
        tick_migrations(worker, shard);
    }
    tick_ordered(worker);
    let Some(dynamic) = worker.control.dynamic.as_mut() else { return };
    let has_news = dynamic.moving.has_news(now);
    if now < dynamic.next {
        if let Some(meta) = worker.replicas.shards.meta_here().filter(|_| has_news) {
            plan_moves(worker, meta);
        }
        return;
    }
    dynamic.next = now + LOOK_MS;
    if let Some(map) = worker.cx.topology.cluster_map() {
        for retirement in dynamic.seals.tick(&worker.replicas.shards.db, map, &worker.cx.links, now)
        {
            if is_in_majority(worker) {
                retirement.carry_out(worker);
            }
        }
    }
    for shard in worker.replicas.shards.ids() {
        if worker.replicas.shards.get(shard).is_some() {
            tick_hosting(worker, shard);
            tick_founding(worker, shard);
            tick_database(worker, shard);
            tick_migrations(worker, shard);
            scheduler(worker).report(shard);
            let window = worker.cx.config.load_window_ms;
            if let Some(change) =
                origins::tick(&mut worker.replicas.shards, &worker.cx.topology, shard, now, window)
            {
                submit_change(worker, change);
            }
            end_if_over(worker, shard);
        }
    }
    if worker.cx.stopping
        && let Some(dynamic) = &mut worker.control.dynamic
        && now < *dynamic.transfers_until.get_or_insert(now + STOP_TRANSFERS_MS)
    {
        // The planner may not know of the shutdown, and may have made this node a leader.
        transfer_leaderships(worker, RarePath::TransferBeforeStop);
    }
    retry_unroutable(worker);
    restart_gathers(worker);
    residency::stages::tick(worker);
    H::on_cluster_check(worker);
    replan_transactions(worker);
    ledger::recoveries::tick(worker);
    // A report must not be complete without those records.
    let may_sign = worker.control.recoveries.are_recorded();
    if may_sign && let Some(request) = signer(worker).tick() {
        submit_change(worker, Change::Ledger(request));
    }
    if let Some(change) = membership(worker).remove_lost() {
        submit_change(worker, change);
    }
    if let Some(meta) = worker.replicas.shards.meta_here() {
        found_cluster(worker, meta);
        plan_moves(worker, meta);
    }
}

// --- the map -----------------------------------------------------------------------------

/// Submits a map change from the runtime or from this node.
pub fn on_change(worker: &mut Stack<impl ControlHost>, ticket: u64, change: Box<Change>) {
    match worker.replicas.shards.meta_here() {
        Some(meta) => {
            let (origin, body) = (Origin::Runtime(ticket), Body::Change(change));
            on_client_request(worker, meta, origin, Proto::Resp2, body);
        }
        None => {
            let mut reply = Vec::new();
            let text = b"ERR this node is not part of a cluster that nodes can join or leave";
            Reply::new(&mut reply, Proto::Resp2).error(text);
            membership(worker).on_changed(ticket, reply);
        }
    }
}

/// Gives the meta group a map if it has none: the first one, or the newest that a node knows.
fn found_cluster(worker: &mut Stack<impl ControlHost>, meta: ShardId) {
    let leads = worker.replicas.shards.is_primary(meta);
    let Some(dynamic) = worker.control.dynamic.as_mut() else { return };
    if let Some(map) =
        dynamic.tick_repair(worker.cx.topology.dynamic_map(), leads, &mut worker.cx.links)
    {
        return on_change(worker, FOUNDING, Box::new(Change::Found(Box::new(map))));
    }
    if worker.cx.topology.dynamic_map().version > 0 || dynamic.founding || !leads {
        return;
    }
    dynamic.founding = true;
    let mut first =
        ClusterMap { version: 1, ..ClusterMap::clone(worker.cx.topology.dynamic_map()) };
    let own = &worker.cx.functions.known.definitions;
    let definitions = worker.cx.topology.dynamic_map().founding_definitions(own);
    if definitions != Definitions::default() {
        first.functions = (1, definitions.encode());
    }
    on_change(worker, FOUNDING, Box::new(Change::Found(Box::new(first))));
}

/// Broadcasts a new map after the meta group's log has been drained, if this node leads the
/// group and the map is committed.
pub fn check_map(worker: &mut Stack<impl ControlHost>, shard: ShardId) {
    if worker.replicas.shards.db.map().meta() != Some(shard) {
        return;
    }
    let Some(map) = membership(worker).take_committed_map(shard) else { return };
    let bytes = map.encode();
    let old = worker.cx.links.nodes.clone();
    adopt_map(worker, map);
    let message = PeerMessage::Map(bytes);
    let mut all = [old, worker.cx.links.nodes.clone()].concat();
    all.sort_unstable();
    all.dedup();
    for to in all {
        worker.cx.links.post(to, Address::Shard(shard), &message);
    }
}

/// Adopts a peer's map, or replies with this node's if that is newer.
pub fn on_map(worker: &mut Stack<impl ControlHost>, from: NodeId, map: ClusterMap) {
    if let Some(repair) = worker.control.dynamic.as_mut().and_then(|d| d.repair.as_mut()) {
        repair.on_map(from, &map);
    }
    if worker.cx.topology.cluster_map().is_some_and(|known| known.version > map.version) {
        membership(worker).send_map(from);
    } else {
        adopt_map(worker, map);
    }
}

/// Installs a newer map in this worker, the other workers and the runtime.
pub fn adopt_map(worker: &mut Stack<impl ControlHost>, map: ClusterMap) {
    let known = worker.cx.topology.cluster_map();
    let Some(known) = known.filter(|known| known.version < map.version) else { return };
    let places = |map: &ClusterMap| -> Vec<(NodeId, String)> {
        map.nodes.iter().map(|(node, member)| (*node, member.peer_address.clone())).collect()
    };
    let has_moved = places(&map) != places(known);
    let map = Arc::new(map);
    worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::Map(Arc::clone(&map)));
    worker.cx.turn.effects.push(Effect::Map(Arc::clone(&map)));
    follow_map(worker, &map);
    // If a node and the leader both restart at new addresses, neither can reach the other. So
    // the members of the meta group relay the map.
    if has_moved && worker.replicas.shards.members_of(map.meta).contains(&worker.cx.links.node) {
        for node in worker.cx.links.reachable().collect::<Vec<_>>() {
            membership(worker).send_map(node);
        }
    }
}

/// Applies a map that the meta group's home worker has received.
pub fn follow_map<H: ControlHost>(worker: &mut Stack<H>, map: &Arc<ClusterMap>) {
    if worker.cx.topology.cluster_map().is_none_or(|known| known.version >= map.version) {
        return;
    }
    let new = Arc::new(KnownMap::new(Arc::clone(map)));
    let old = worker.cx.topology.replace_map(Arc::clone(&new));
    worker.cx.links.fence.follow(&new);
    H::on_map_received(worker, map);
    worker.cx.turn.request_ids = RequestIds::of(map);
    worker.cx.links.link(map.nodes.keys().copied().collect());
    if (&old.spaces, &old.moving) != (&map.spaces, &map.moving) {
        follow_places(worker, map);
    }
    if old.is_founding() && !map.is_founding() {
        for shard in worker.replicas.shards.ids() {
            if worker.replicas.shards.get(shard).is_some() {
                pump_requests(worker, shard);
            }
        }
    }
    if old.copies != map.copies {
        follow_replica_sets(worker);
    }
    H::on_map_applied(worker);
    membership(worker).forget_locations();
    if let Some(dynamic) = &mut worker.control.dynamic {
        dynamic.moving.forget_all_but(worker.cx.topology.dynamic_map());
    }
    for shard in worker.replicas.shards.ids() {
        check_reachability(worker, shard);
        if let Some(local) = worker.replicas.shards.logs.get_mut(shard) {
            local.log.set_election_rule(new.elections_of(shard));
        }
    }
}

/// Applies a change to spaces, shards or migrations.
fn follow_places<H: ControlHost>(worker: &mut Stack<H>, map: &ClusterMap) {
    let mut config = (*worker.cx.config).clone();
    (config.map, config.spaces) = (map.places(), map.space_settings());
    worker.replicas.shards.db.set_map(config.map.clone());
    worker.cx.config = Arc::new(config);
    on_limits_changed(worker);
    let first_new = worker.replicas.shards.id_count();
    hosting(worker).fill_absent(first_new);
    follow_replica_sets(worker);
    retry_early(worker);
    H::on_keys_moved(worker);
    for shard in worker.replicas.shards.ids() {
        if worker.replicas.shards.get(shard).is_some() {
            migrator(worker).hurry(shard);
        }
    }
    retry_unroutable(worker);
    replan_transactions(worker);
}

impl Membership<'_> {
    /// On the meta group's leader: returns a committed map that has not been announced yet.
    fn take_committed_map(&mut self, meta: ShardId) -> Option<ClusterMap> {
        let dynamic = self.dynamic.as_mut()?;
        let (local, commit) = (&self.shards[meta], self.shards.commit_index(meta));
        let (term, memory) = (local.log.term(), local.replica.as_ref()?.applied_index);
        let leads = self.shards.is_primary(meta);
        if !leads || dynamic.proposed.as_ref().is_some_and(|(of, ..)| *of != term) {
            (dynamic.untold, dynamic.proposed) = (true, None);
        }
        let committed = dynamic.proposed.take_if(|(_, index, _)| *index <= commit);
        let may_read = leads && dynamic.proposed.is_none() && !self.shards.has_changes(meta);
        // The next change of the map reports an unreadable table.
        if may_read
            && std::mem::take(&mut dynamic.untold)
            && let Ok(Some(map)) = self.read_map()
        {
            if memory <= commit {
                return Some(map);
            }
            self.dynamic.as_mut()?.proposed = Some((term, memory, map));
        }
        committed.map(|(.., map)| map)
    }

    /// Passes the meta group's reply to the runtime.
    pub fn on_changed(&mut self, ticket: u64, reply: Vec<u8>) {
        if ticket != FOUNDING {
            self.turn.effects.push(Effect::Changed { ticket, reply });
        } else if let Some(dynamic) = self.dynamic.as_mut() {
            // A failed attempt is retried.
            dynamic.founding = false;
        }
    }

    /// At the meta group's leader: returns the removal of a replaced member that has no replicas left.
    fn remove_lost(&self) -> Option<Change> {
        self.shards.meta_here().filter(|meta| self.shards.is_primary(*meta))?;
        let map = self.topology.cluster_map()?;
        let mut removals = map.lost().map(|old| Change::Remove { node: old.name.clone() });
        removals.find(|change| self.check_removal(change, Some(map)).is_ok())
    }

    /// Changes the cluster map, at the leader of the meta group.
    pub fn change_map(&mut self, shard: ShardId, change: &Change) -> Done {
        self.shards.touch(self.turn, shard);
        let now = self.shards.db.shard(shard).now();
        let before = self.shards.batch_bytes(shard);
        let mut reply = Vec::new();
        let stored = self.read_map();
        let dynamic = self.dynamic.as_ref();
        let repaired = dynamic
            .and_then(|d| Some(d.repair.as_ref()?.base(self.topology.dynamic_map(), change)));
        let is_repair = repaired.is_some();
        let result = repaired.map_or(stored, |map| map.map(Some)).and_then(|mut map| {
            self.check_removal(change, map.as_ref())?;
            let old = map.as_ref().map(|map| map.version);
            let answer = change.apply(&mut map, now)?;
            if let (Some(map), Some(old)) = (&mut map, old)
                && ledger::store::append(&mut self.shards.db, map, change, self.turn.now.wall)
                    .map_err(|error| error.to_string())?
            {
                map.version = old + 1;
            }
            if let Some(map) = map.filter(|map| is_repair || old != Some(map.version)) {
                let set = self.shards.db.set_string(MAP_KEY, &map.encode(), Expiry::Never, false);
                set.map_err(|error| error.to_string())?;
                if is_repair {
                    let text = format!("repaired the cluster map, at version {}", map.version);
                    self.turn.effects.push(Effect::Notice(text));
                }
            }
            if answer == POSTPONED { Err(POSTPONED_REPLY.into()) } else { Ok(answer) }
        });
        let own_reply = match change {
            Change::Ledger(request) if result.is_ok() => {
                Some(ledger::store::reply(&mut self.shards.db, request))
            }
            Change::Functions(change) if result.is_ok() => self.changed_libraries(change),
            _ => None,
        };
        match (result, own_reply) {
            (_, Some(own)) => reply = own,
            (Ok(_), None) if matches!(change, Change::SizeDefault(_)) => {
                Reply::new(&mut reply, Proto::Resp2).ok();
            }
            (Ok(answer), None) => Reply::new(&mut reply, Proto::Resp2).int(answer),
            (Err(error), None) => Reply::new(&mut reply, Proto::Resp2).error(error.as_bytes()),
        }
        if let Some(dynamic) = self.dynamic.as_mut() {
            dynamic.untold = true;
        }
        let keyspace = self.shards.db.shard(shard);
        let changed = keyspace.batch().len() != before;
        Done { reply, changed, observed: keyspace.observed() }
    }

    /// Returns the reply to a change of definitions.
    fn changed_libraries(&mut self, change: &[u8]) -> Option<Vec<u8>> {
        let (version, mut definitions) = self.read_map().ok()??.functions;
        let reply = definitions::Change::decode(change)?.reply();
        if reply == definitions::SWAP_BEGUN {
            // `QUORATE OUTCOME` needs the id of the swap, and a long answer is not recorded.
            definitions = definitions::Definitions::decode(&definitions)?.only_swaps().encode();
        }
        // A map that never had definitions is no newer than a node's initial state.
        let source = u8::from(version > 0);
        Some(
            NewDefinitions { version: (source, version), reply: &reply, definitions: &definitions }
                .encode(),
        )
    }

    /// Rejects removing a node that still has replicas, and forgetting a reachable node.
    fn check_removal(&self, change: &Change, map: Option<&ClusterMap>) -> Result<(), ErrorReply> {
        let replaced = map.and_then(|map| match change {
            Change::Admit { candidate, .. } => map.predecessor(candidate),
            Change::Introduce { node, candidate } => map.successor(*node, candidate),
            _ => None,
        });
        if let Some(old) = replaced
            && (old == self.links.node || self.links.is_up(old))
        {
            return Err(error_reply!(
                "{STILL_LINKED}: node {old}. Choose others with --name and --advertise"
            ));
        }
        if let (Change::Forget { node }, Some(map)) = (change, map) {
            let id = map.named(node).or_else(|| node.parse().ok());
            return match id {
                Some(id) if id == self.links.node || self.links.is_up(id) => Err(error_reply!(
                    "ERR node '{node}' is reachable; only a node that is permanently gone can \
                     be forgotten. Drain it instead (quorate node drain {})",
                    shell_quote(node)
                )),
                _ => Ok(()),
            };
        }
        let (Change::Remove { node }, Some(map), Some(dynamic)) =
            (change, map, self.dynamic.as_ref())
        else {
            return Ok(());
        };
        let id = map.named(node).or_else(|| node.parse().ok());
        let Some(id) = id else { return Ok(()) };
        if map.byzantine_members.contains(&id) {
            return Err(error_reply!("ERR node '{node}' {STILL_A_MEMBER}"));
        }
        let copies = map.copies_on(id);
        let (runs, is_lost) =
            (id == self.links.node || self.links.is_up(id), map.is_dispensable(id));
        if copies > 0 && !runs && !is_lost {
            return Err(error_reply!(
                "ERR node '{node}' is unreachable, and its replicas of {copies} eventual shards \
                 may have writes that no other node has; restart it, or give up those writes: \
                 quorate recover"
            ));
        }
        // The removal of a replaced member gives up its eventual replicas, unless it has returned.
        let counts = |shard| match self.topology.kind(shard) {
            SpaceKind::Strong => true,
            SpaceKind::Eventual => !is_lost,
        };
        let unknown = dynamic.moving.unknown_shards(map).filter(|it| counts(*it)).count();
        if unknown > 0 {
            return Err(error_reply!(
                "ERR it is not known yet which nodes have replicas of {unknown} shards; try again in \
                 a few seconds"
            ));
        }
        let meta = map.meta;
        let votes_in_meta = self.shards.members_of(meta).contains(&id);
        let shards = dynamic.moving.replicas_on(id).filter(|it| counts(*it)).count()
            + usize::from(votes_in_meta)
            + if is_lost && runs { copies } else { 0 };
        if shards > 0 && map.nodes.get(&id).is_some_and(|member| member.draining) {
            return Err(error_reply!(
                "ERR node '{node}' is draining and still has replicas of {shards} shards; retry \
                 when it has none"
            ));
        }
        if shards > 0 {
            return Err(error_reply!(
                "ERR node '{node}' has replicas of {shards} shards; drain it first (quorate node \
                 drain {}) and wait until it is empty",
                shell_quote(node)
            ));
        }
        Ok(())
    }

    /// Reads the map from the meta group's in-memory state. Starts a repair if the group has lost
    /// it.
    pub fn read_map(&mut self) -> Result<Option<ClusterMap>, ErrorReply> {
        let stored = self.shards.db.string(MAP_KEY);
        let is_overwritten = matches!(stored, Err(quorate_data::Error::WrongType));
        if let Some(dynamic) = self.dynamic.as_mut() {
            let is_lost = self.topology.dynamic_map().version > 0
                && (is_overwritten || matches!(stored, Ok(None)));
            if !is_lost {
                dynamic.repair = None;
            } else if dynamic.repair.is_none() {
                dynamic.repair = Some(MapRepair::new(self.links.node));
                let text = "the meta group has lost the cluster map; asking every node for its own";
                self.turn.effects.push(Effect::Notice(text.into()));
            }
        }
        if is_overwritten {
            return Err(BEING_REPAIRED.into());
        }
        let bytes = stored?;
        let Some(bytes) = bytes else {
            // The meta group is new, or was recreated after losing all its replicas.
            let known = self.topology.cluster_map().filter(|known| known.version > 0);
            return Ok(known.map(|known| ClusterMap::clone(known)));
        };
        let map = ClusterMap::decode(bytes)
            .ok_or("ERR the cluster map was written by a newer release")?;
        // An announced map was committed. Only a replica forced to be the sole voter can lack it.
        let newer = self.topology.cluster_map().filter(|known| known.version > map.version);
        Ok(Some(newer.map_or(map, |known| ClusterMap::clone(known))))
    }

    /// If `shard` is the meta group, broadcasts a change of its leader to all workers.
    pub fn note_meta_leader(&mut self, shard: ShardId) {
        if self.shards.db.map().meta() != Some(shard) {
            return;
        }
        let leader = self.shards.leader_of(shard);
        if self.dynamic.is_none() || *self.meta_leader == leader {
            return;
        }
        *self.meta_leader = leader;
        if leader == Some(self.links.node) {
            self.turn.mark(RarePath::MetaMoved);
        }
        self.turn.broadcast(self.topology, &|| Message::MetaLeader(leader));
    }

    /// Sends the map to `node`, as on each new link. The meta group's leader may be unable to, if a
    /// link to that node needs an address from a newer map.
    pub fn send_map(&mut self, node: NodeId) {
        let Some(meta) = self.shards.meta_here() else { return };
        let Some(map) = self.topology.cluster_map() else { return };
        let message = PeerMessage::Map(map.encode());
        self.links.post(node, Address::Shard(meta), &message);
    }
}
