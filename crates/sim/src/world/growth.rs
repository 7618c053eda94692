//! A cluster that starts as one node. Others join one at a time, and are drained, undrained and
//! removed. Meanwhile shards split and merge, and spaces are created and dropped.

mod locality;

use super::residency;
use super::{What, World};
use crate::chance::{between, magnitude, one, part, ppm};
use crate::machine::Input;
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::shape::RULE_NODES;
use crate::shape::Shape;
use crate::trace::NoteKind;
use locality::{holding_in, regions_of, space_with_locality};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, Prng};
use quorate_cluster::layout::{AlteredSpace, NewSpace};
use quorate_cluster::{Change, ClusterMap, Member};
use quorate_drivers::membership::Call;
use quorate_log::ElectionRule;
use quorate_node::home;
use std::collections::BTreeSet;

/// The hash of the join token.
const TOKEN: &[u8] = b"token";

/// The timeout before a request is retried.
const TIMEOUT: Micros = 2 * SECOND;

/// Tickets above this belong to the operator, the others to the nodes.
const FIRST_TICKET: u64 = 1 << 32;

/// This many nodes always hold data, so that a drain has a target.
pub(super) const HOLDING_MIN: usize = 3;

/// The deadline for replica placement in a healthy cluster.
const PLACED_MAX: Micros = 120 * SECOND;

/// The next membership step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Create a join token for this node.
    Open(usize),
    /// Join this node.
    Join(usize),
    /// All nodes have joined; make a random change.
    Other,
}

/// The simulated operator of a growing cluster.
#[derive(Debug)]
pub(crate) struct Growth {
    pub(super) prng: Prng,
    locality_prng: Prng,
    /// How long a node must be unreachable before its replicas are replaced.
    pub(crate) repair_after_ms: Millis,
    step: Step,
    /// The ticket and start time of the change in flight.
    asked: Option<(u64, Micros)>,
    last_ticket: u64,
    /// The mean interval between steps.
    pub(super) pause: Micros,
}

impl Growth {
    pub(crate) fn new(seed: u64, shape: &Shape) -> Self {
        let mut prng = part(seed, 7);
        // The operator of an eventual space sets a pace of its own, once the space is made.
        let pause_max = match (shape.eventual.is_some(), shape.has_eventual_shards()) {
            (true, _) => 50 * MILLISECOND,
            (_, true) => 400 * MILLISECOND,
            _ => 4 * SECOND,
        };
        Self {
            repair_after_ms: magnitude(&mut prng, 500, 20_000),
            pause: magnitude(&mut prng, 50 * MILLISECOND, pause_max),
            prng,
            locality_prng: part(seed, 83),
            step: Step::Open(1),
            asked: None,
            last_ticket: FIRST_TICKET,
        }
    }
}

impl World {
    /// Attempts or retries the next step.
    pub(crate) fn grow(&mut self) {
        let now = self.now;
        let Some(growth) = &mut self.growth else { return };
        if let Some((_, since)) = growth.asked
            && now < since + TIMEOUT
        {
            let at = since + TIMEOUT;
            return self.queue.push(at, What::Grow);
        }
        growth.asked = None;
        let step = growth.step;
        let change = self.urgent_change().or_else(|| self.draw_locality());
        if let Some(change) = change.or_else(|| self.draw_rule()).or_else(|| self.draw_undo()) {
            return self.ask_change(change);
        } else if self.operator_rests() {
            return self.plan_growth();
        }
        let change = match step {
            Step::Open(_) | Step::Join(_) => return self.ask_to_join(),
            Step::Other if self.healed => self.calm_down(),
            Step::Other => self.draw_change(),
        };
        match change {
            Some(change) => self.ask_change(change),
            None => self.plan_growth(),
        }
    }

    /// Asks a random member for a token, or to admit the next node.
    fn ask_to_join(&mut self) {
        let now = self.now;
        let running = self.running();
        let has_token = self.newest_map().is_some_and(|map| !map.tokens.is_empty());
        let Some(growth) = &mut self.growth else { return };
        // Each phase of a rotation revokes all tokens.
        if let (Step::Join(newcomer), false, Some(_)) = (growth.step, has_token, &self.rotations) {
            growth.step = Step::Open(newcomer);
        }
        growth.asked = Some((0, now));
        self.queue.push(now + TIMEOUT, What::Grow);
        if running.is_empty() {
            return;
        }
        let (at, step) = (one(&mut growth.prng, &running), growth.step);
        self.trace.add([now, at as u64, 33]);
        self.trace.record(now, || NoteKind::Node { node: at, what: format!("asked to {step:?}") });
        let Step::Join(newcomer) = step else {
            let token = (TOKEN.to_vec(), Millis::MAX / 2);
            return self.drive_membership(at, |driver, now, notices| {
                driver.add_token(now, at, token, notices);
            });
        };
        let candidate = Box::new(self.shape.member(newcomer));
        let call = Call::Join { hash: TOKEN.to_vec(), candidate, any_name: false };
        self.drive_membership(at, |driver, now, notices| {
            driver.on_call(now, call, newcomer, notices);
        });
    }

    /// Handles the reply to a token request.
    pub(super) fn on_token(&mut self, done: bool) {
        let Some(growth) = &mut self.growth else { return };
        if let (true, Step::Open(newcomer)) = (done, growth.step) {
            growth.step = Step::Join(newcomer);
            growth.asked = None;
            self.plan_growth();
        }
    }

    /// Starts a node that was admitted as `id`.
    pub(super) fn on_welcome(&mut self, newcomer: usize, id: NodeId, map: ClusterMap) {
        if id != newcomer as NodeId + 1 {
            return self.violate(format!("node {} was admitted with id {id}", newcomer + 1));
        }
        let Some(growth) = &mut self.growth else { return };
        // A retried join may be answered twice.
        if growth.step != Step::Join(newcomer) {
            return;
        }
        growth.step = match newcomer + 1 {
            next if next < self.shape.nodes => Step::Join(next),
            _ => Step::Other,
        };
        growth.asked = None;
        self.trace.add([self.now, newcomer as u64, 34]);
        self.machines[newcomer].map = Some(map);
        self.check_trust();
        self.plan_start(newcomer, 10 * MILLISECOND);
        self.plan_growth();
    }

    /// Returns the running members.
    fn running(&self) -> Vec<usize> {
        let runs = |node: &usize| self.machines[*node].process.is_some() && self.is_member(*node);
        (0..self.shape.nodes).filter(runs).collect()
    }

    /// Returns the next change after the fault phase. Disables automatic splits first: clients keep
    /// writing, so these tiny thresholds would split shards forever.
    fn calm_down(&self) -> Option<Change> {
        let map = self.newest_map()?;
        match (map.shard_bytes_max, map.shard_load_max) {
            (0, 0) => self.undrain_if_needed().or_else(|| self.adapt_locality_if_needed()),
            (0, _) => Some(Change::SetShardLoad(0)),
            _ => Some(Change::SetShardBytes(0)),
        }
    }

    /// Undrains a node if too few hold data. That can happen when a drain that timed out takes
    /// effect after another one.
    fn undrain_if_needed(&self) -> Option<Change> {
        let map = self.newest_map()?;
        let (holding, draining): (Vec<&Member>, Vec<&Member>) =
            map.nodes.values().filter(|member| member.weight > 0).partition(|m| holds_data(m));
        // An eventual replica stays on a draining node until another node can take it.
        let copies = map.copies.keys().filter_map(|shard| self.replicas_wanted(map, *shard));
        let wanted = copies.fold(HOLDING_MIN, usize::max);
        let node = draining.first().filter(|_| holding.len() < wanted)?;
        Some(Change::Drain { node: node.name.clone(), on: false })
    }

    /// Draws a change, once all nodes have joined.
    fn draw_change(&mut self) -> Option<Change> {
        let map = self.newest_map()?.clone();
        if let Some(change) = self.draw_space_change(&map) {
            return Some(change);
        }
        let growth = self.growth.as_mut()?;
        if self.shape.reshapes && self.shape.eventual.is_none() && ppm(&mut growth.prng, 700_000) {
            return Some(draw_layout(&mut growth.prng, &map));
        }
        let nodes: Vec<(&NodeId, &Member)> = map.nodes.iter().collect();
        let (id, member) = *nodes.get(growth.prng.below(nodes.len() as u64) as usize)?;
        if self.shape.has_rules && *id as usize <= RULE_NODES {
            return None;
        }
        let holding = map.nodes.values().filter(|member| holds_data(member)).count();
        let node = member.name.clone();
        if !member.draining {
            return (holding > HOLDING_MIN).then_some(Change::Drain { node, on: true });
        }
        if ppm(&mut growth.prng, 300_000) {
            return Some(Change::Drain { node, on: false });
        }
        Some(Change::Remove { node })
    }

    fn ask_change(&mut self, change: Change) {
        let running = self.running();
        let now = self.now;
        let Some(growth) = &mut self.growth else { return };
        growth.last_ticket += 1;
        let ticket = growth.last_ticket;
        growth.asked = Some((ticket, now));
        if !running.is_empty() {
            let at = one(&mut growth.prng, &running);
            self.trace.add([now, at as u64, ticket, 31]);
            self.trace.record(now, || NoteKind::Node { node: at, what: format!("{change:?}") });
            let worker = home(self.shape.shards, self.shape.workers);
            self.deliver(at, worker, Input::Change(ticket, Box::new(change)));
        }
        self.queue.push(now + TIMEOUT, What::Grow);
    }

    /// Handles the reply to a change.
    pub(crate) fn on_changed(&mut self, node: usize, ticket: u64, reply: &[u8]) {
        let Some(growth) = &mut self.growth else { return };
        if growth.asked.is_none_or(|(asked, _)| asked != ticket) {
            return;
        }
        growth.asked = None;
        let done = reply.first() == Some(&b':');
        self.trace.add([self.now, node as u64, ticket, u64::from(done), 32]);
        let Some(growth) = &mut self.growth else { return };
        if growth.step == Step::Other && done {
            *self.happened.entry("changes of nodes, spaces and shards").or_default() += 1;
        }
        self.plan_growth();
    }

    fn plan_growth(&mut self) {
        let Some(growth) = &mut self.growth else { return };
        let after = between(&mut growth.prng, 1, 2 * growth.pause);
        self.queue.push(self.now + after, What::Grow);
    }

    /// Whether `peer` is a member according to `node`.
    pub(crate) fn knows(&self, node: usize, peer: usize) -> bool {
        let map = self.machines[node].map.as_ref();
        map.is_none_or(|map| map.nodes.contains_key(&(peer as NodeId + 1)))
    }

    /// Whether a node has joined and has not been removed.
    pub(crate) fn is_member(&self, node: usize) -> bool {
        let machine = &self.machines[node];
        !machine.removed && (!self.shape.grows || machine.map.is_some())
    }

    pub(crate) fn newest_map(&self) -> Option<&ClusterMap> {
        self.machines.iter().filter_map(|m| m.map.as_ref()).max_by_key(|map| map.version)
    }

    /// Waits until all nodes have joined and every shard's replicas are correctly placed.
    pub(crate) fn place_all(&mut self) {
        if self.growth.is_none() {
            return;
        }
        let (start, end) = (self.now, self.now + PLACED_MAX);
        while self.violation.is_none() {
            self.announce_addresses();
            let Some(wrong) = self.misplaced(self.now - start) else { return };
            if self.now >= end {
                return self.violate(format!(
                    "placement: incomplete after {} s without faults: {wrong}{}",
                    PLACED_MAX / SECOND,
                    self.troubles()
                ));
            }
            self.run_until(self.now + 200 * MILLISECOND);
        }
    }

    /// Returns why placement is incomplete, if it is.
    fn misplaced(&self, waited: Micros) -> Option<String> {
        let growth = self.growth.as_ref()?;
        if growth.step != Step::Other {
            return Some(format!("not all nodes have joined: {:?}", growth.step));
        }
        let map = self.newest_map()?;
        let is_gone = |node: &usize| !map.nodes.contains_key(&(*node as NodeId + 1));
        if let Some(node) = self.running().into_iter().find(is_gone) {
            return Some(format!("node {} was removed, and has not exited", node + 1));
        }
        let holding = holding_in(map, &[]);
        let wanted = if holding.len() >= 3 { 3 } else { 1 };
        if !map.moving.is_empty() || !map.founders.is_empty() {
            let shards = map.moving.iter().flat_map(|migration| [migration.from, migration.to]);
            let states: Vec<String> = shards.map(|shard| self.migrations(shard)).collect();
            return Some(format!(
                "unfinished migrations {:?}, cancellations {:?} and new shards {:?}; {}",
                map.moving,
                map.cancelling,
                map.founders,
                states.join("; ")
            ));
        }
        if let Some(undone) = self.undone(map).or_else(|| self.unrotated(map)) {
            return Some(undone);
        } else if let Some(why) = residency::unenforced(map).filter(|_| self.shape.has_rules) {
            return Some(why);
        }
        map.shards_in_use().into_iter().find_map(|shard| {
            let holders = self.holders(shard);
            let wanted =
                self.replicas_wanted(map, shard).map_or(wanted, |it| it.min(holding.len()));
            let misplaced = holders.iter().any(|node| !holding.contains(node));
            let space = space_with_locality(map, shard);
            if let Some(unmet) = space.and_then(|it| self.unmet_locality(map, it, shard, waited)) {
                return Some(format!("{unmet}: {}", self.migrations(shard)));
            }
            let space = map.spaces.iter().find(|space| space.places().has(shard));
            let eligible = holding_in(map, space.map_or(&[], |space| space.voter_regions()));
            let crowded = zones(map, &holders) < zones(map, &eligible).min(wanted)
                || regions_of(map, &holders).len() < regions_of(map, &eligible).len().min(wanted);
            (misplaced || crowded || holders.len() < wanted).then(|| {
                format!(
                    "shard {shard} is on {holders:?}, and the data nodes are {holding:?}: {}",
                    self.migrations(shard)
                )
            })
        })
    }

    /// Describes a shard's migrations and replicas for a failure report.
    pub(super) fn migrations(&self, shard: u32) -> String {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let mut slots = processes.flat_map(|process| &process.slots);
        let found = slots.find_map(|slot| slot.worker.migrations(shard));
        let found = found.unwrap_or_else(|| "no leader".into());
        let views =
            self.machines.iter().filter_map(|machine| machine.process.as_ref()).map(|process| {
                let slots = process.slots.iter();
                slots
                    .flat_map(|s| s.worker.replicas())
                    .filter(|v| v.shard == shard)
                    .collect::<Vec<_>>()
            });
        let views: Vec<_> = views.collect();
        format!("shard {shard}: {found}; {}; {views:?}", self.explained(shard))
    }

    /// Returns the meta leader's explanation of a shard's placement.
    fn explained(&self, shard: u32) -> String {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let mut slots = processes.flat_map(|process| &process.slots);
        let found = slots.find_map(|slot| slot.worker.explanation(shard));
        found.unwrap_or_else(|| "no placement explanation".into())
    }

    /// Returns the number of shards ever created, including the meta group.
    pub(crate) fn all_shards(&self) -> u32 {
        self.newest_map().map_or(self.shape.shards, ClusterMap::next_shard)
    }

    /// Returns the nodes with a healthy replica of a shard.
    pub(crate) fn holders(&self, shard: u32) -> Vec<NodeId> {
        let holds = |node: &usize| {
            let Some(process) = &self.machines[*node].process else { return false };
            let mut views = process.slots.iter().flat_map(|slot| slot.worker.replicas());
            views.any(|view| view.shard == shard && view.serving && !view.lost)
        };
        (0..self.shape.nodes).filter(holds).map(|node| node as NodeId + 1).collect()
    }
}

/// Whether a node should hold replicas.
pub(super) fn holds_data(member: &Member) -> bool {
    member.weight > 0 && !member.draining
}

/// Counts the zones of these nodes. Zones in different regions are distinct.
fn zones(map: &ClusterMap, nodes: &[NodeId]) -> usize {
    let members = nodes.iter().filter_map(|node| map.nodes.get(node));
    members.map(|member| (&member.region, &member.zone)).collect::<BTreeSet<_>>().len()
}

/// Key prefixes of the loads. Keys that a command uses together share one.
const PREFIXES: [&str; 12] = [
    "register:",
    "register:1",
    "counter:",
    "counter:1",
    "list",
    "set:",
    "expiry:",
    "mixed:1",
    "{transfer:",
    "{transfer:1",
    "{queue:",
    "outcome",
];

/// Draws a split, a merge or a change of spaces.
fn draw_layout(prng: &mut Prng, map: &ClusterMap) -> Change {
    let space = &map.spaces[prng.below(map.spaces.len() as u64) as usize];
    let places = space.places();
    let shards: Vec<u32> = places.shards().collect();
    let at = prng.below(shards.len() as u64) as usize;
    let shard = shards[at];
    match prng.below(8) {
        0 | 1 if at + 1 < shards.len() => Change::Merge { left: shard, right: shards[at + 1] },
        0..=3 => {
            let (first, last) = places.slots(shard);
            let cut = first + prng.below(u64::from(last - first) + 1) as u16;
            let nodes = map.nodes.iter().filter(|(_, member)| member.weight > 0);
            let nodes: Vec<NodeId> = nodes.map(|(id, _)| *id).collect();
            Change::Split { shard, at: cut, founder: one(prng, &nodes) }
        }
        4 if !space.prefix.is_empty() => Change::DropSpace(space.name.clone()),
        5 => {
            let elections = Some(one(prng, &[ElectionRule::Raft, ElectionRule::Paxos]));
            let name = space.name.clone();
            Change::AlterSpace(Box::new(AlteredSpace {
                name,
                elections,
                ..AlteredSpace::default()
            }))
        }
        _ => {
            let prefix = one(prng, &PREFIXES).as_bytes().to_vec();
            let name = format!("space-{}", map.last_space + 1);
            let shards = 1 + prng.below(3) as u32;
            Change::CreateSpace(Box::new(NewSpace { name, prefix, shards, ..NewSpace::default() }))
        }
    }
}
