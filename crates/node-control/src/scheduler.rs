//! Moves replicas and leaders. The meta group's leader plans, and each shard's leader executes.
//!
//! ```text
//!  shard's leader                          meta group's leader
//!   │ report: members, progress, size, load    │
//!   ├─────────────────────────────────────────▶│ keeps the newest of each shard
//!   │                                          │ plan (crates/placement), on news or
//!   │                                          │ once a second
//!   │◀──────── order: the epoch, one step ─────┤
//!   │ commits a membership change, or          │
//!   │ transfers leadership                     │
//!   ├── report ───────────────────────────────▶│ …
//! ```
//!
//! The epoch is the log index of the shard's current membership. An order for another epoch is
//! dropped, so no step runs twice or out of order. None of this state is durable: a new leader of
//! the meta group collects reports and plans again.

mod costs;
pub mod eventual;
pub mod input;
pub mod leader_balance;
pub mod meta_group;
pub mod sizing;
pub mod slow_node;

pub(crate) use input::{Reports, state};

use self::costs::CostHistory;
use crate::control::Control;
use crate::handlers::scheduler;
use crate::host::{ControlHost, HasControl};
use crate::membership::founding::replace_founders;
use crate::membership::members::MembershipState;
use crate::scheduler::leader_balance::{Balance, LeadershipBackoff};
use crate::scheduler::meta_group::{Suitability, next_members, wanted_voters};
use crate::scheduler::sizing::{SizeHistory, limits};
use crate::scheduler::slow_node::Slowness;
use quorate_base::ids::NodeId;
use quorate_base::mutation::NodeGuard;
use quorate_base::{Millis, ShardId};
use quorate_cluster::config::Config;
use quorate_cluster::known::KnownMap;
use quorate_cluster::replica_sets::{EventualState, Listed};
use quorate_cluster::status::{PlacementStatus, ReplicaSetStatus, StuckCause, StuckStatus};
use quorate_cluster::{Change, ClusterMap, SpaceKind};
use quorate_log::Members;
use quorate_node_context::call::Done;
use quorate_node_context::disk::Disk;
use quorate_node_context::links::Links;
use quorate_node_context::per_shard::PerShard;
use quorate_node_context::stack::Stack;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_node_replica::handlers::proposer;
use quorate_node_replica::hosting::lifecycle::tick_hosting;
use quorate_node_replica::log_outputs::drain;
use quorate_node_replica::meter::catch_up::near;
use quorate_node_replica::meter::split_point;
use quorate_node_replica::shards::Shards;
use quorate_node_router::rerouting::submit_change;
use quorate_placement::{Action, Cause, Division, Explanation, Stuck, Urgency, explain, plan};
use quorate_placement::{Limits, Work};
use quorate_protocol::event::Effect;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::ids::home;
use quorate_protocol::message::Message;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::placement::{Order, Report};
use quorate_resp::{Proto, Reply};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum interval between plans.
const PLAN_MS: Millis = 1_000;

/// The delay before planning after a shard's members change or catch up. It grows by a millisecond
/// per [`SHARDS_A_MS`] shards, because more shards take longer to plan.
const SOON_MS: Millis = 25;
const SHARDS_A_MS: u64 = 10;

/// For this long after an order, a leader checks every [`SOON_MS`] for progress to report.
const ORDERED_MS: Millis = 1_000;

/// How long a new leader of the meta group collects reports before it plans.
const GATHER_MS: Millis = 3_000;

/// A step that has no effect for this long is abandoned.
const STEP_MS: Millis = 5_000;

/// A leader reports at least this often.
const REPORT_MS: Millis = 10_000;

/// [`ORDERED_MS`] and [`STEP_MS`] grow by this many of the longest round trips. A step may take an
/// order, a new leader's first commit, the two commits of a joint change and a report.
const STEP_ROUND_TRIPS: u64 = 8;

/// A size or load is reported again when it changed by more than an eighth.
const CHANGE_SHARE: u64 = 8;

/// The planner's state on the meta group's leader; empty on other nodes.
#[derive(Debug, Default)]
pub struct Moving {
    reports: BTreeMap<ShardId, Report>,
    /// Steps in progress, with their deadlines.
    steps: BTreeMap<ShardId, (Order, Millis)>,
    /// The learners that are to vote, unlike readers, and the voter that each will replace.
    seats: BTreeMap<(ShardId, NodeId), Option<NodeId>>,
    /// Unreachable nodes, and since when.
    pub(crate) gone: BTreeMap<NodeId, Millis>,
    /// Nodes that gave up a leadership unasked, or failed to accept one.
    resigned: BTreeMap<NodeId, LeadershipBackoff>,
    /// Shards whose leader was moved for balance.
    rebalanced: BTreeMap<ShardId, LeadershipBackoff>,
    /// When this node became the meta group's leader. `next` is the time of its next plan.
    since: Option<Millis>,
    next: Millis,
    /// The time of an early plan, after a relevant report.
    soon: Option<Millis>,
    calm: SizeHistory,
    costs: CostHistory,
    /// Why the last plan failed.
    failure: Option<String>,
    /// Replicas that the last plan had nowhere to move to. `planned_by` is that plan's map version.
    stuck: Vec<Stuck>,
    planned_by: Option<u64>,
}

impl Moving {
    /// Returns the shards that report a replica on `node`.
    pub(crate) fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = ShardId> {
        let has_node = move |report: &Report| all(&report.members).any(|member| member == node);
        self.reports.iter().filter(move |it| has_node(it.1)).map(|it| *it.0)
    }

    /// Returns the shards that have not reported to this leader of the meta group.
    pub(crate) fn unknown_shards(&self, map: &ClusterMap) -> impl Iterator<Item = ShardId> {
        let shards = map.shards_in_use().into_iter().filter(|shard| *shard != map.meta);
        shards.filter(|shard| !self.reports.contains_key(shard))
    }

    /// Whether these nodes may be able to serve a strong shard without the others. A new shard has fewer
    /// replicas than its space asks for, and a learner may have been promoted since the last report.
    pub fn may_serve_alone(&self, map: &KnownMap, shard: ShardId, nodes: &[NodeId]) -> bool {
        let Some(Report { members, .. }) = self.reports.get(&shard) else {
            return map.founders.get(&shard).is_none_or(|founder| nodes.contains(founder));
        };
        let is_reader = |node| members.learners.contains(&node) && map.only_reads(shard, node);
        let may_vote = |node| all(members).any(|member| member == node) && !is_reader(node);
        2 * nodes.iter().filter(|node| may_vote(**node)).count() >= members.voters.len()
    }

    /// Whether a new cluster has the voters that its list allows, given those of the meta group.
    fn completes_founding(&self, map: &KnownMap, meta_voters: usize) -> bool {
        let copies = |shard| match map.copies.get(&shard) {
            _ if shard == map.meta => meta_voters,
            Some(set) => set.nodes(EventualState::Serving).count(),
            None => self.reports.get(&shard).map_or(0, |it| settled_voters(&it.members)),
        };
        let mut shards = map.shards_in_use().into_iter();
        shards.all(|shard| map.has_founding_copies(map.settings_of(shard), copies(shard)))
    }

    /// Whether clients wait for a new cluster or database, and no report is missing. If each new leader waited for
    /// [`GATHER_MS`], a few drains in a row would outlast their timeout.
    fn may_plan_early(&self, map: &ClusterMap) -> bool {
        let is_known = |shard: ShardId| {
            shard == map.meta
                || map.founders.contains_key(&shard)
                || self.reports.contains_key(&shard)
        };
        (map.is_founding() || map.spaces.iter().any(|space| space.preparing))
            && map.shards_in_use().into_iter().all(is_known)
    }

    /// Drops the reports of removed nodes and ended shards.
    pub(crate) fn forget_all_but(&mut self, map: &KnownMap) {
        self.reports.retain(|shard, report| {
            map.nodes.contains_key(&report.leader) && map.is_in_use(*shard)
        });
        self.rebalanced.retain(|shard, _| map.is_in_use(*shard));
        self.calm.forget_all_but(|shard| map.is_in_use(shard));
    }

    fn limits(&self, map: &ClusterMap, window: Millis) -> Limits {
        Limits { copies_for_load: self.costs.has_lasting_imbalance(window), ..limits(map) }
    }

    /// Returns true, once, when an early plan is due.
    pub(crate) fn has_news(&mut self, now: Millis) -> bool {
        let is_due = self.soon.take_if(|at| *at <= now).is_some();
        self.next = if is_due { 0 } else { self.next };
        is_due
    }

    /// Drops steps that are done or have timed out.
    fn give_up_steps(&mut self, map: &KnownMap, now: Millis) {
        let Self { steps, resigned, seats, reports, .. } = self;
        steps.retain(|_, (order, until)| {
            let is_under_way = is_under_way(order, *until, now, map);
            if let Action::Transfer { to, .. } = order.action
                && !is_under_way
            {
                resigned.entry(to).or_default().begin(now);
            }
            is_under_way
        });
        seats.retain(|(shard, node), _| {
            let learns = |report: &Report| report.members.learners.contains(node);
            steps.contains_key(shard) || reports.get(shard).is_some_and(learns)
        });
    }

    /// Records a report. For a leaderless shard, a change of reporter is not a resignation.
    fn on_report(&mut self, mut report: Report, has_leader: bool, now: Millis) {
        let shard = report.shard;
        let step = self.steps.get(&shard).map(|(order, _)| order);
        if let Some(known) = self.reports.get(&shard) {
            if known.term > report.term {
                return;
            }
            let from = known.leader;
            let was_ordered = step.is_some_and(|order| order.moves_leader_from(from));
            if has_leader && from != report.leader && !was_ordered && !self.gone.contains_key(&from)
            {
                self.resigned.entry(from).or_default().begin(now);
            }
            // Keep the old values for what a new leader has not measured yet.
            if let (0, Some(new), Some(old)) = (report.load, &mut report.work, known.work) {
                new.cost = old.cost;
            }
            report.cut = report.cut.or(known.cut.filter(|_| report.load == 0));
            for (new, old) in [(&mut report.bytes, known.bytes), (&mut report.load, known.load)] {
                *new = if *new == 0 { old } else { *new };
            }
        }
        if step.is_some_and(|order| is_done(order, &report)) {
            self.steps.remove(&shard);
        }
        let standing = |report: &Report| (report.leader, report.epoch, report.near.clone());
        let is_news = self.reports.get(&shard).map(standing) != Some(standing(&report));
        if is_news {
            self.soon.get_or_insert(now + SOON_MS + self.reports.len() as u64 / SHARDS_A_MS);
        }
        self.reports.insert(shard, report);
    }
}

fn all(members: &Members) -> impl Iterator<Item = NodeId> + '_ {
    let Members { voters, learners, outgoing } = members;
    voters.iter().chain(learners).chain(outgoing).copied()
}

/// Counts the voters, unless they are being changed.
fn settled_voters(members: &Members) -> usize {
    if members.outgoing.is_empty() { members.voters.len() } else { 0 }
}

/// Whether `report` shows that the step has taken effect.
fn is_done(order: &Order, report: &Report) -> bool {
    match order.action {
        Action::Transfer { from, .. } => report.leader != from,
        Action::Split { .. } | Action::Merge { .. } => false,
        _ => report.epoch != order.epoch && report.members.outgoing.is_empty(),
    }
}

/// Whether a step is still pending. A split or merge is done once the map shows it; from then on
/// the map tracks its migration.
fn is_under_way(order: &Order, until: Millis, now: Millis, map: &KnownMap) -> bool {
    let is_done = match order.action {
        Action::Split { at } => map.slots(order.shard).is_none_or(|(_, last)| last < at),
        Action::Merge { with } => map.slots(with).is_none(),
        _ => false,
    };
    !is_done && now < until
}

// --- at a shard's leader -----------------------------------------------------------------

/// Executes an order, unless the shard has changed since it was planned.
pub fn on_order(worker: &mut Stack<impl ControlHost>, order: Order) {
    let lasts_ms = ORDERED_MS + STEP_ROUND_TRIPS * farthest_ms(&worker.cx.links);
    carry_out_order(worker, order, worker.cx.turn.now.mono + lasts_ms);
}

/// Executes an order, and checks its progress frequently until `until`.
fn carry_out_order(worker: &mut Stack<impl ControlHost>, order: Order, until: Millis) {
    let Order { shard, epoch, action } = order;
    if matches!(action, Action::Transfer { .. }) {
        worker.replicas.shards.log_watches(&mut worker.cx.turn, shard);
    }
    proposer(worker).propose_one(shard);
    let Some(local) = worker.replicas.shards.get_mut(shard) else { return };
    if !local.log.is_leader() || local.log.members_index() != epoch {
        return;
    }
    let mut members = local.log.members();
    let Members { voters, learners, .. } = &mut members;
    let Some(map) = worker.cx.topology.cluster_map() else { return };
    match action {
        // The planner repeats the order.
        Action::AddReplica { .. } | Action::AddReader { .. }
            if !worker.control.residency.may_seed(shard) =>
        {
            return;
        }
        Action::AddReplica { node, .. } | Action::AddReader { node } => learners.push(node),
        // The order predates a change of the space's settings.
        Action::Promote { node } | Action::Replace { new: node, .. }
            if map.only_reads(shard, node) && NodeGuard::ReaderStaysLearner.is_on() =>
        {
            return;
        }
        Action::Promote { node } => {
            learners.retain(|learner| *learner != node);
            voters.push(node);
        }
        Action::Replace { old, new } => {
            learners.retain(|learner| *learner != new);
            voters.retain(|voter| *voter != old);
            voters.push(new);
            // As a reader it keeps serving its region, which then needs no snapshot.
            if old != worker.cx.links.node && map.only_reads(shard, old) {
                learners.push(old);
            }
        }
        Action::Remove { node } => {
            learners.retain(|learner| *learner != node);
            voters.retain(|voter| *voter != node);
        }
        Action::Transfer { to, .. } => {
            local.log.transfer(to);
            return drain(worker, shard);
        }
        // The meta group's leader executes these by changing the map.
        Action::Split { .. } | Action::Merge { .. } => return,
    }
    if voters.is_empty() {
        return;
    }
    // The log rejects this early in a leadership or during another change. The order is then
    // retried.
    let is_refused = !matches!(local.log.reconfigure(&members), Ok(Some(_)));
    drain(worker, shard);
    if let Some(dynamic) = &mut worker.control.dynamic {
        dynamic.ordered.insert(shard, (until, is_refused.then_some(order)));
        dynamic.next_ordered = worker.cx.turn.now.mono + SOON_MS;
    }
}

/// Returns the time of the next order check or early plan.
pub(crate) fn moving_deadline(control: &Control) -> Option<Millis> {
    let dynamic = control.dynamic.as_ref()?;
    let ordered = (!dynamic.ordered.is_empty()).then_some(dynamic.next_ordered);
    ordered.into_iter().chain(dynamic.moving.soon).min()
}

/// Checks shards whose membership is changing, because each step waits for the previous one's
/// report.
pub(crate) fn tick_ordered(worker: &mut Stack<impl ControlHost>) {
    let now = worker.cx.turn.now.mono;
    let Some(dynamic) = worker.control.dynamic.as_mut() else { return };
    if dynamic.ordered.is_empty() || now < dynamic.next_ordered {
        return;
    }
    dynamic.next_ordered = now + SOON_MS;
    dynamic.ordered.retain(|_, (until, _)| now < *until);
    let ordered = dynamic.ordered.iter_mut();
    let ordered: Vec<_> =
        ordered.map(|(shard, (until, refused))| (*shard, *until, refused.take())).collect();
    for (shard, until, refused) in ordered {
        if let Some(order) = refused {
            carry_out_order(worker, order, until);
        }
        tick_hosting(worker, shard);
        scheduler(worker).report(shard);
    }
}

// --- at the meta group's leader ----------------------------------------------------------

/// Plans moves and issues the orders.
pub(crate) fn plan_moves(worker: &mut Stack<impl ControlHost>, meta: ShardId) {
    let now = worker.cx.turn.now.mono;
    let leads = worker.replicas.shards.is_primary(meta);
    let linked: Vec<NodeId> = worker.cx.links.reachable().collect();
    let node = worker.cx.links.node;
    let disks_free = worker.cx.links.disks_free(worker.cx.disk.free_bytes);
    let Some(dynamic) = worker.control.dynamic.as_mut() else { return };
    let moving = &mut dynamic.moving;
    if !leads {
        if moving.since.is_some() {
            *moving = Moving::default();
        }
        return;
    }
    let since = *moving.since.get_or_insert(now);
    for &other in worker.cx.topology.dynamic_map().nodes.keys().filter(|other| **other != node) {
        if linked.contains(&other) {
            moving.gone.remove(&other);
        } else {
            moving.gone.entry(other).or_insert(now);
        }
    }
    let is_gathering =
        now < since + GATHER_MS && !moving.may_plan_early(worker.cx.topology.dynamic_map());
    if worker.cx.topology.dynamic_map().version == 0 || is_gathering || now < moving.next {
        return;
    }
    let map = Arc::clone(worker.cx.topology.dynamic_map());
    // Nothing announces a new node or the meta group's progress, and clients wait for both.
    let pause_ms = if map.is_founding() { SOON_MS } else { PLAN_MS };
    (moving.next, moving.soon) = (now + pause_ms, None);
    let ends_founding = map.is_founding()
        && moving
            .completes_founding(&map, settled_voters(&worker.replicas.shards[meta].log.members()));
    moving.give_up_steps(&map, now);
    for (&shard, report) in &moving.reports {
        moving.calm.note(&map, shard, (report.bytes, report.load), now);
        if report.work.is_some_and(|work| !work.is_light()) {
            moving.calm.note_costly(shard);
        }
    }
    let window = worker.cx.config.load_window_ms;
    let reports = &moving.reports;
    let has = |shard| reports.get(&shard).map(|report| (report.bytes, report.load));
    moving.calm.judge_splits(&map, has, now, window);
    moving.costs.update(reports, |shard| moving.calm.is_known(shard, now, window), (now, window));
    let reports = Reports { moving, disks_free: &disks_free, load_window: window };
    let state = state(&map, &reports, now);
    let moves = match plan(&state, &moving.limits(&map, window)) {
        Ok(plan) => {
            moving.failure = None;
            moving.costs.note_imbalance(plan.has_uneven_load, now);
            (moving.stuck, moving.planned_by) = (plan.stuck, Some(map.version));
            plan.moves
        }
        Err(invalid) => {
            moving.failure = Some(invalid.to_string());
            return;
        }
    };
    for m in moves.iter().filter(|m| m.urgency == Urgency::Balance) {
        if matches!(m.action, Action::Transfer { .. }) {
            moving.rebalanced.entry(m.shard).or_default().begin(now);
        }
    }
    let workers =
        state.shards.iter().filter_map(|it| it.usage).map(|it| it.workers).fold(1, u16::max);
    let mut homes =
        moving.costs.idlest_workers(workers, home(map.next_shard(), workers)).into_iter();
    let mut changes = moving.plan_eventual(&map, &state, &limits(&map));
    changes.extend(ends_founding.then_some(Change::EndFounding));
    if let Some(order) = moving.resize_eventual(&map, &limits(&map), (now, window)) {
        send_order(worker, order, now);
    }
    changes.into_iter().for_each(|change| submit_change(worker, change));
    for m in moves {
        if matches!(m.action, Action::Split { .. } | Action::Merge { .. }) {
            worker.cx.turn.effects.push(Effect::Notice(m.to_string()));
        }
        if matches!(m.action, Action::Split { .. })
            && workers > 1
            && let Some(home) = homes.next()
        {
            submit_change(worker, Change::AlignShardId { worker: home, workers });
        }
        send_order(worker, Order { shard: m.shard, epoch: m.epoch, action: m.action }, now);
    }
    plan_meta(worker, meta, &map);
    replace_founders(worker);
}

fn send_order(worker: &mut Stack<impl ControlHost>, order: Order, now: Millis) {
    let shard = order.shard;
    let Some(dynamic) = worker.control.dynamic.as_mut() else { return };
    let moving = &mut dynamic.moving;
    let Some(leader) = moving.reports.get(&shard).map(|report| report.leader) else { return };
    if let Action::AddReplica { node, instead_of } = order.action {
        moving.seats.insert((shard, node), instead_of);
        if moving.reports[&shard].members.learners.contains(&node) {
            // It was a reader, so the shard's membership stays the same.
            moving.soon.get_or_insert(now + SOON_MS);
            return;
        }
    }
    let until = now + STEP_MS + STEP_ROUND_TRIPS * farthest_ms(&worker.cx.links);
    moving.steps.insert(shard, (order, until));
    match order.action {
        Action::AddReader { node } => {
            moving.seats.remove(&(shard, node));
        }
        Action::Split { at } => {
            moving.calm.on_split(shard, at, now);
            return submit_change(worker, Change::Split { shard, at, founder: leader });
        }
        Action::Merge { with } => {
            moving.calm.disturb(shard, now);
            return submit_change(worker, Change::Merge { left: shard, right: with });
        }
        _ => {}
    }
    if leader != worker.cx.links.node {
        return worker.cx.links.post(leader, Address::Shard(shard), &PeerMessage::Order(order));
    }
    let worker_id = home(shard, worker.cx.config.workers);
    if worker_id == worker.cx.id {
        on_order(worker, order);
    } else {
        worker.cx.turn.send(worker_id, Message::Order(order));
    }
}

/// Places the meta group's own replicas.
fn plan_meta(worker: &mut Stack<impl ControlHost>, meta: ShardId, map: &ClusterMap) {
    // Propose this turn's map changes first, because the steps below may end this leadership.
    proposer(worker).propose_one(meta);
    let local = &mut worker.replicas.shards[meta];
    let members = local.log.members();
    if !members.outgoing.is_empty() {
        return;
    }
    let near = near(local, &worker.cx.links, worker.cx.turn.now.mono);
    let (epoch, now) = (local.log.members_index(), worker.cx.turn.now.mono);
    let Some(dynamic) = &worker.control.dynamic else { return };
    let gone = |node: NodeId, ms: Millis| {
        dynamic.moving.gone.get(&node).is_some_and(|since| now >= since + ms)
    };
    let may = |node: NodeId| {
        map.nodes.get(&node).is_some_and(|member| member.weight > 0 && !member.draining)
    };
    let stays = |node: NodeId| may(node) && !gone(node, map.repair_after_ms);
    // Draining must not shrink the group, unless the spaces ask for fewer replicas too.
    let replicas = map.spaces.iter().map(|space| usize::from(space.replicas)).max().unwrap_or(1);
    let wanted = wanted_voters(map, stays, replicas).max(members.voters.len().min(replicas).min(3));
    let voting = Vec::from_iter(members.voters.iter().copied().filter(|node| stays(*node)));
    let is_spare = |node: &NodeId| may(*node) && !voting.contains(node) && !gone(*node, 0);
    let spare = Vec::from_iter(map.nodes.keys().copied().filter(is_spare));
    let yields = if voting.len() > wanted {
        let mut by_merit = voting.clone();
        by_merit.sort_by_key(|node| (*node != worker.cx.links.node, gone(*node, 0)));
        meta_group::newcomers(map, Vec::new(), &by_merit).skip(wanted).collect()
    } else {
        let crowded = meta_group::crowded_voter(map, &voting, &spare, worker.cx.links.node);
        Vec::from_iter(crowded.filter(|_| voting.len() == wanted))
    };
    let standing = |node: NodeId| Suitability {
        stays: stays(node) && !yields.contains(&node),
        here: node == worker.cx.links.node || !gone(node, 0),
        near: node == worker.cx.links.node || near.contains(&node),
    };
    let kept = all(&members).filter(|node| standing(*node).stays).collect();
    let next = next_members(&members, wanted, standing, meta_group::newcomers(map, kept, &spare));
    let Some(next) = next else { return };
    let local = &mut worker.replicas.shards[meta];
    if !next.voters.contains(&worker.cx.links.node) {
        // A remaining voter completes the change.
        let heir = next.voters.iter().find(|voter| members.voters.contains(voter));
        if let Some(heir) = heir {
            local.log.transfer(*heir);
            return drain(worker, meta);
        }
    }
    if local.log.members_index() == epoch {
        let _ = local.log.reconfigure(&next);
        drain(worker, meta);
    }
}

/// Returns replica counts and stuck replicas, if this worker is the planner and has a plan.
pub fn placement_status(worker: &Stack<impl HasControl>) -> Option<PlacementStatus> {
    let dynamic = worker.control.dynamic.as_ref()?;
    let (map, moving) = (worker.cx.topology.dynamic_map(), &dynamic.moving);
    let version = moving.planned_by.filter(|_| moving.unknown_shards(map).next().is_none())?;
    let mut copies: BTreeMap<NodeId, usize> = BTreeMap::new();
    let members = moving.reports.values().flat_map(|report| all(&report.members));
    members
        .chain(worker.replicas.shards.members_of(map.meta))
        .for_each(|n| *copies.entry(n).or_default() += 1);
    let copies = copies.into_iter().map(|(node, copies)| ReplicaSetStatus { node, copies });
    let stuck = moving.stuck.iter().filter_map(|stuck| {
        let space = map.spaces.iter().find(|space| space.id == stuck.space)?;
        Some(StuckStatus {
            node: stuck.node,
            space: space.name.clone(),
            regions: space.voter_regions().to_vec(),
            copies: stuck.replicas,
            cause: match stuck.cause {
                Cause::Gone => StuckCause::Gone,
                Cause::Region => StuckCause::Region,
                Cause::Drain => StuckCause::Drain,
            },
            lacks_room: stuck.lacks_room,
        })
    });
    Some(PlacementStatus { version, copies: copies.collect(), stuck: stuck.collect() })
}

/// Returns the planner's explanation of a shard's placement.
pub fn explain_shard(
    worker: &Stack<impl HasControl>,
    shard: ShardId,
) -> Result<Option<Explanation>, String> {
    let Some(dynamic) = &worker.control.dynamic else { return Ok(None) };
    let window = worker.cx.config.load_window_ms;
    let disks_free = worker.cx.links.disks_free(worker.cx.disk.free_bytes);
    let reports = Reports { moving: &dynamic.moving, disks_free: &disks_free, load_window: window };
    let state = state(worker.cx.topology.dynamic_map(), &reports, worker.cx.turn.now.mono);
    explain(&state, &dynamic.moving.limits(worker.cx.topology.dynamic_map(), window), shard)
        .map_err(|invalid| invalid.to_string())
}

/// Explains a shard's placement as text. Returns `None` unless this worker leads the meta
/// group.
pub fn explanation(worker: &Stack<impl HasControl>, shard: ShardId) -> Option<String> {
    // A former leader may have received late reports.
    worker.control.dynamic.as_ref()?.moving.since?;
    match explain_shard(worker, shard) {
        Ok(explanation) => explanation.map(|explanation| explanation.to_string()),
        Err(invalid) => Some(invalid),
    }
}

/// Answers a client's request to explain a shard, on the meta group's leader.
pub fn reply_explanation(
    worker: &mut Stack<impl HasControl>,
    meta: ShardId,
    shard: ShardId,
) -> Done {
    worker.replicas.shards.touch(&mut worker.cx.turn, meta);
    let mut done = Done { reply: Vec::new(), changed: false, observed: 0 };
    let mut reply = Reply::new(&mut done.reply, Proto::Resp2);
    match (explain_shard(worker, shard), worker.cx.topology.kind(shard)) {
        (Ok(Some(explanation)), _) => reply.bulk(explanation.to_string().as_bytes()),
        (Ok(None), SpaceKind::Eventual) => {
            reply.bulk(scheduler(worker).explain_replica_set(shard).as_bytes());
        }
        (Ok(None), SpaceKind::Strong) if Some(shard) == worker.replicas.shards.db.map().meta() => {
            reply.error(
                b"ERR The meta group is not placed like other shards: it has up to five voters, \
                  on nodes that hold data, in as many regions and zones as there are",
            );
        }
        (Ok(None), SpaceKind::Strong) => reply.error(
            b"ERR No leader of this shard has reported yet, or there is no such shard; `quorate \
                  status --shards` lists them",
        ),
        (Err(error), _) => reply.error(format!("ERR {error}").as_bytes()),
    }
    done
}

/// Reports shards to the meta group, balances leaders and detects that this node is slow.
pub struct Scheduler<'a> {
    pub(crate) id: WorkerId,
    pub(crate) stopping: bool,
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) disk: &'a Disk,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) meta_leader: Option<NodeId>,
    pub(crate) reported: &'a mut PerShard<Option<(NodeId, Millis, Report)>>,
    pub(crate) links: &'a mut Links,
    pub(crate) dynamic: &'a mut Option<Box<MembershipState>>,
    pub(crate) balance: &'a mut Balance,
    pub(crate) slowness: &'a mut Slowness,
}

impl Scheduler<'_> {
    /// Returns the best split point of an oversized or overloaded shard. A young table has no size
    /// distribution yet, so that of the requests is used instead.
    fn best_split_point(&self, report: &Report) -> Option<u16> {
        let &Report { shard, bytes, load, work, .. } = report;
        let map = self.topology.cluster_map()?;
        let limits = limits(map);
        let (is_big, is_hot) = (bytes > limits.split_bytes, limits.is_overloaded(load, work));
        let is_for_load = is_hot && work.is_some_and(|work| work.division == Division::Even);
        let by_bytes = || {
            let ((first, last), keyspace) = (map.slots(shard)?, self.shards.db.get(shard)?);
            split_point::split_point_by_bytes(first, last, |slot| {
                keyspace.table_bytes_below(slot, last + 1)
            })
        };
        let by_requests = || self.shards.get(shard)?.replica.as_ref()?.meter.cut();
        let by_bytes = (is_big && !is_for_load).then(by_bytes).flatten();
        by_bytes.or_else(|| (is_big || is_hot).then(by_requests).flatten())
    }

    /// Reports a locally led shard to the meta group's leader, if it has changed or a report is
    /// due.
    pub fn report(&mut self, shard: ShardId) {
        let now = self.turn.now.mono;
        let Some((meta, meta_home)) = self.shards.meta_home() else { return };
        let Some(to) = self.meta_leader else { return };
        let replica_set = self.replica_set_to_report(shard);
        let Some(local) = self.shards.logs.get_mut(shard).filter(|_| shard != meta) else {
            return;
        };
        let reading = self.shards.usage.read(self.config.worker_clock, now, local.commands);
        let mut near = near(local, self.links, now);
        let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
        if !replica.locations.removed.is_empty() {
            // The meta group would let a drained node leave, whose vote may still be needed.
            return;
        }
        let reported = &mut self.reported[shard];
        if !local.log.is_leader() && replica_set.is_none() {
            replica.meter.restart(reading);
            return *reported = None;
        }
        replica.meter.update(reading, self.config.load_window_ms, self.config.worker_clock);
        let load = replica.meter.load();
        let reports_work = replica_set.is_none();
        let work =
            reports_work.then(|| Work { workers: self.config.workers, ..replica.meter.work() });
        near.push(self.links.node);
        // Exclude migrated keys that are not deleted yet.
        let bytes = self.shards.db.get(shard).and_then(|keyspace| {
            let (keys, held) = (keyspace.keys(), keyspace.keys_held().max(1));
            let all = u128::from(keyspace.data_bytes()?);
            Some((all * u128::from(keys) / u128::from(held)).max(1) as u64)
        });
        let bytes = bytes.unwrap_or(0);
        let (term, epoch, members) = match replica_set {
            Some((epoch, members)) => (epoch, epoch, members),
            None => (local.log.term(), local.log.members_index(), local.log.members()),
        };
        let mut report = Report {
            shard,
            leader: self.links.node,
            term,
            epoch,
            members,
            near,
            bytes,
            load,
            cut: None,
            work,
        };
        let known = reported.as_ref().filter(|(known_to, at, known)| {
            let close = |a: u64, b: u64| a.abs_diff(b) <= a.max(b) / CHANGE_SHARE;
            let same = Report { bytes, load, cut: None, ..known.clone() } == report;
            let like = close(known.bytes, bytes) && close(known.load, load);
            *known_to == to && now < at + REPORT_MS && same && like
        });
        if known.is_some() {
            return;
        }
        report.cut = self.best_split_point(&report);
        self.reported[shard] = Some((to, now, report.clone()));
        if to != self.links.node {
            self.links.post(to, Address::Shard(meta), &PeerMessage::Report(Box::new(report)));
        } else if meta_home == self.id {
            self.on_report(report);
        } else {
            self.turn.send(meta_home, Message::Report(Box::new(report)));
        }
    }

    /// Returns the epoch and members of an eventual shard if this node reports it, which the first
    /// reachable replica does.
    fn replica_set_to_report(&self, shard: ShardId) -> Option<(u64, Members)> {
        let (copies, node) = (&self.shards.eventual(shard)?.copies, self.links.node);
        let reachable = |other: &NodeId| *other == node || self.links.is_up(*other);
        let (serving, joining): (Vec<_>, Vec<_>) =
            copies.members().partition(|copy| copy.state.writes());
        let nodes = |all: Vec<&Listed>| Vec::from_iter(all.iter().map(|copy| copy.node));
        let (voters, learners) = (nodes(serving), nodes(joining));
        let is_first =
            voters.iter().copied().find(reachable) == Some(node) && self.shards.hosts(shard);
        is_first.then_some((copies.epoch, Members { voters, learners, outgoing: Vec::new() }))
    }

    pub fn on_report(&mut self, report: Report) {
        // Replicas of an ended shard linger, and must not block the removal of a node.
        if let Some(dynamic) = self.dynamic.as_mut()
            && self.topology.dynamic_map().is_in_use(report.shard)
        {
            let has_leader = match self.topology.dynamic_map().shard_kind(report.shard) {
                SpaceKind::Strong => true,
                SpaceKind::Eventual => false,
            };
            dynamic.moving.on_report(report, has_leader, self.turn.now.mono);
        }
    }

    fn explain_replica_set(&self, shard: ShardId) -> String {
        let mut text = format!(
            "shard {shard} is eventual: all replicas serve requests, and they are spread over \
             regions and zones"
        );
        let Some(map) = self.topology.cluster_map() else { return text };
        for copy in map.copies.get(&shard).into_iter().flat_map(|copies| &copies.all) {
            let name = map.nodes.get(&copy.node).map_or("?", |member| &member.name);
            text += &format!("\n  replica {} on {name}: {}", copy.name.id, copy.state.name());
        }
        text
    }
}

/// Returns the longest round trip to a reachable node.
fn farthest_ms(links: &Links) -> Millis {
    links.reachable().filter_map(|node| links.round_trip_ms(node)).max().unwrap_or(0)
}
