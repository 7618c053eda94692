//! The state of one planning round, shared by all rules.
//!
//! [`Planner::new`] builds dense indexes of the state. [`Planner::issue`] updates the totals and
//! in-flight counts with each move, so every decision sees the earlier ones. Totals are
//! *projected*: an incoming replica already counts and an outgoing one does not, so no round
//! repeats a move that is in progress.
//!
//! Memory in addition to the state: about 8 bytes per replica, 16 per shard and a few hundred per
//! node; 4.4 MiB for 1,000 nodes and 100,000 shards of three replicas.

mod bounds;
mod index;

use crate::limits::Limits;
use crate::moves::{Action, Move, Plan, Stuck, Urgency};
use crate::obstacle::Obstacle;
use crate::readers::ReaderCount;
use crate::relief::WorkerCosts;
use crate::state::{Invalid, Name, Replica, Shard, Space, State};
use quorate_base::ids::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The number of measures for replicas: count, bytes and load.
pub(crate) const HOLDS: usize = 3;
/// The number of measures for leaders: count and load.
pub(crate) const LEADS: usize = 2;

/// The planner's view of a node.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) id: NodeId,
    pub(crate) zone: usize,
    pub(crate) region: usize,
    pub(crate) weight: f64,
    pub(crate) alive: bool,
    /// Unreachable, and its replicas are due for replacement.
    pub(crate) given_up: bool,
    pub(crate) draining: bool,
    /// See [`crate::Node::resigned`].
    pub(crate) resigned: bool,
    /// Whether it accepts new replicas and leaderships.
    pub(crate) takes: bool,
    /// Bytes that may still be copied to it.
    pub(crate) free: u64,
    /// Snapshots that it is sending or receiving.
    pub(crate) copies: u32,
    /// Leadership transfers that it takes part in.
    pub(crate) transfers: u32,
    /// Totals of its replicas, by measure.
    pub(crate) holds: [f64; HOLDS],
    /// Totals of the shards that it leads, by measure.
    pub(crate) leads: [f64; LEADS],
    /// Its readers, which the other totals exclude.
    pub(crate) readers: ReaderCount,
}

/// Nodes that fail together.
#[derive(Debug)]
pub(crate) struct Zone {
    pub(crate) name: Name,
    pub(crate) region: usize,
    /// Nodes that accept replicas, emptiest first. The key starts with the bits of
    /// [`Planner::fullness`], which sort like the number because it is never negative.
    pub(crate) emptiest: BTreeSet<(u64, usize)>,
}

/// The planner's view of a space.
#[derive(Debug)]
pub(crate) struct SpaceRules {
    /// By region: whether voters may be there.
    pub(crate) allowed: Vec<bool>,
    pub(crate) wanted: usize,
    /// The preferred leader region, if it is the same for all shards.
    pub(crate) leaders: Option<usize>,
    pub(crate) follows_load: bool,
    /// If the space is in exactly two regions: the one whose loss it should survive.
    pub(crate) minority: Option<usize>,
    /// A lower bound on the crowding of its shards.
    pub(crate) ideal: Crowding,
}

/// How badly replicas are spread. Compared lexicographically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Crowding {
    /// Whether no replica is in the region that leaders should be in.
    pub(crate) no_leader: bool,
    /// Pairs of replicas in the same region.
    pub(crate) region_pairs: usize,
    /// Pairs of replicas in the same zone.
    pub(crate) zone_pairs: usize,
    /// Replicas in the [`SpaceRules::minority`] region.
    pub(crate) in_minority: usize,
}

/// The state of a planning round.
pub(crate) struct Planner<'a> {
    pub(crate) state: &'a State,
    pub(crate) limits: &'a Limits,
    /// The state's nodes, then a placeholder, then unknown nodes that still have replicas.
    pub(crate) sites: Vec<Site>,
    unknown: BTreeMap<NodeId, usize>,
    /// The last zone is for unknown nodes.
    pub(crate) zones: Vec<Zone>,
    pub(crate) regions: Vec<Name>,
    pub(crate) space_rules: Vec<SpaceRules>,
    /// The sites of all replicas, shard by shard; `starts` has each shard's offset.
    replica_sites: Vec<u32>,
    starts: Vec<u32>,
    /// By shard: its space.
    space_index: Vec<u32>,
    /// Shards in the order of spaces and slots.
    pub(crate) in_order: Vec<u32>,
    /// Mean totals per unit of weight, raised to the floors in [`Limits`].
    pub(crate) hold_means: [f64; HOLDS],
    pub(crate) lead_means: [f64; LEADS],
    pub(crate) workers: WorkerCosts,
    /// `hold_means` without the floors, for messages.
    exact_means: [f64; HOLDS],
    /// Shards that get no further move in this round.
    pub(crate) busy: Vec<bool>,
    /// Shards whose replicas stay in place for a merge or a migration.
    pub(crate) frozen: Vec<bool>,
    /// Shards with a more urgent problem, which later rules skip.
    pub(crate) troubled: Vec<bool>,
    /// Shards already counted in [`Plan::waiting`] or [`Plan::hindered`].
    counted: Vec<bool>,
    moving_shards: usize,
    migrating: usize,
    moving_bytes: u64,
    bytes: u64,
    plan: Plan,
    /// See [`Plan::stuck`].
    pub(crate) stuck: Vec<Stuck>,
    /// The shard to be explained.
    pub(crate) watched: Option<usize>,
    /// The obstacles found for `watched`.
    pub(crate) notes: Vec<(Urgency, Obstacle)>,
}

impl<'a> Planner<'a> {
    pub(crate) fn new(
        state: &'a State,
        limits: &'a Limits,
        watched: Option<usize>,
    ) -> Result<Self, Invalid> {
        state.check()?;
        limits.check()?;
        let mut planner = Self {
            state,
            limits,
            sites: Vec::with_capacity(state.nodes.len() + 1),
            unknown: BTreeMap::new(),
            zones: Vec::new(),
            regions: Vec::new(),
            space_rules: Vec::new(),
            replica_sites: Vec::with_capacity(state.shards.len() * 3),
            starts: Vec::with_capacity(state.shards.len() + 1),
            space_index: Vec::with_capacity(state.shards.len()),
            in_order: Vec::new(),
            hold_means: [0.0; HOLDS],
            lead_means: [0.0; LEADS],
            workers: WorkerCosts::new(state),
            exact_means: [0.0; HOLDS],
            busy: vec![false; state.shards.len()],
            frozen: state.shards.iter().map(|shard| shard.migrating).collect(),
            troubled: vec![false; state.shards.len()],
            counted: vec![false; state.shards.len()],
            moving_shards: 0,
            migrating: state.shards.iter().filter(|shard| shard.migrating).count(),
            moving_bytes: 0,
            bytes: 0,
            plan: Plan::default(),
            stuck: Vec::new(),
            watched,
            notes: Vec::new(),
        };
        planner.index_nodes();
        planner.index_replicas();
        planner.index_spaces();
        planner.put_in_order()?;
        planner.add_up();
        Ok(planner)
    }

    pub(crate) fn finish(mut self) -> Plan {
        self.plan.moving = self.moving_shards;
        self.plan.has_uneven_load = self.has_uneven_load();
        self.plan.stuck = self.stuck;
        self.plan.moves.sort_by_key(|planned| planned.urgency);
        self.plan
    }

    pub(crate) fn moves(&self) -> &[Move] {
        &self.plan.moves
    }

    // --- queries -----------------------------------------------------------------------------------

    fn replica_range(&self, shard: usize) -> std::ops::Range<usize> {
        self.starts[shard] as usize..self.starts[shard + 1] as usize
    }

    /// A shard's replicas and the sites they are at.
    pub(crate) fn members(&self, shard: usize) -> impl Iterator<Item = (usize, &'a Replica)> {
        let replica_sites = self.replica_sites[self.replica_range(shard)].iter();
        replica_sites.map(|site| *site as usize).zip(&self.state.shards[shard].replicas)
    }

    pub(crate) fn shard(&self, shard: usize) -> &'a Shard {
        &self.state.shards[shard]
    }

    pub(crate) fn space(&self, shard: usize) -> &'a Space {
        &self.state.spaces[self.space_index[shard] as usize]
    }

    pub(crate) fn rules_of(&self, shard: usize) -> &SpaceRules {
        &self.space_rules[self.space_index[shard] as usize]
    }

    pub(crate) fn is_allowed(&self, shard: usize, site: usize) -> bool {
        self.rules_of(shard).allowed[self.sites[site].region]
    }

    /// Returns the site of the shard's leader, if it is alive.
    pub(crate) fn leader(&self, shard: usize) -> Option<usize> {
        let site = self.site_of(self.shard(shard).leader?);
        self.sites[site].alive.then_some(site)
    }

    /// Whether a shard has a leader and a majority of its voters, so that it can be changed.
    pub(crate) fn has_quorum(&self, shard: usize) -> bool {
        let mut voters = (0, 0);
        for (site, _) in self.members(shard).filter(|(_, replica)| replica.votes()) {
            voters.0 += usize::from(self.sites[site].alive);
            voters.1 += 1;
        }
        voters.0 > voters.1 / 2 && self.leader(shard).is_some()
    }

    /// The region that a shard's leader should be in.
    pub(crate) fn leader_region(&self, shard: usize) -> Option<usize> {
        let rules = self.rules_of(shard);
        if rules.follows_load {
            let origin = self.shard(shard).origin.as_ref()?;
            return self.region_named(origin).filter(|region| rules.allowed[*region]);
        }
        rules.leaders
    }

    /// Returns the region with this name, if it has a node.
    pub(crate) fn region_named(&self, name: &Name) -> Option<usize> {
        self.regions[..self.regions.len() - 1].binary_search(name).ok()
    }

    /// Formats a node for messages.
    pub(crate) fn node_label(&self, site: usize) -> String {
        match self.state.nodes.get(site) {
            Some(node) => format!("node {} ({})", node.id, node.name),
            None => format!("node {} (no longer a member)", self.id(site)),
        }
    }

    pub(crate) fn id(&self, site: usize) -> NodeId {
        self.sites[site].id
    }

    /// Returns the crowding of replicas at `sites`.
    pub(crate) fn crowding(&self, shard: usize, sites: &[usize]) -> Crowding {
        let mut crowding = Crowding::default();
        for (at, site) in sites.iter().enumerate() {
            crowding = self.crowd(crowding, &sites[..at], self.sites[*site].zone);
        }
        let is_there = |region| sites.iter().any(|site| self.sites[*site].region == region);
        crowding.no_leader = self.leader_region(shard).is_some_and(|region| !is_there(region));
        let minority = self.rules_of(shard).minority;
        crowding.in_minority =
            sites.iter().filter(|site| Some(self.sites[**site].region) == minority).count();
        crowding
    }

    /// Returns the crowding of replicas at `sites` plus one in `zone`.
    pub(crate) fn crowding_with(&self, shard: usize, sites: &[usize], zone: usize) -> Crowding {
        let mut crowding = self.crowd(self.crowding(shard, sites), sites, zone);
        let region = self.zones[zone].region;
        crowding.no_leader &= self.leader_region(shard) != Some(region);
        crowding.in_minority += usize::from(self.rules_of(shard).minority == Some(region));
        crowding
    }

    fn crowd(&self, crowding: Crowding, sites: &[usize], zone: usize) -> Crowding {
        let region = self.zones[zone].region;
        let in_zone = sites.iter().filter(|site| self.sites[**site].zone == zone).count();
        let in_region = sites.iter().filter(|site| self.sites[**site].region == region).count();
        Crowding {
            zone_pairs: crowding.zone_pairs + in_zone,
            region_pairs: crowding.region_pairs + in_region,
            ..crowding
        }
    }

    // --- deciding ----------------------------------------------------------------------------------

    /// Adds a move to the plan and updates the projected totals.
    pub(crate) fn issue(&mut self, at: usize, urgency: Urgency, action: Action, reason: String) {
        assert!(!self.busy[at], "a second move for shard {} in one round", self.shard(at).id);
        let shard = self.shard(at);
        self.busy[at] = true;
        self.troubled[at] = true;
        self.moving_shards += usize::from(!self.is_moving(at));
        match action {
            Action::AddReplica { node, instead_of } => {
                let site = self.site_of(node);
                self.hold(site, shard, 1.0);
                if let Some(old) = instead_of {
                    self.hold(self.site_of(old), shard, -1.0);
                }
                self.count_copy(at, site);
            }
            Action::AddReader { node } => self.count_reader(at, self.site_of(node), false),
            Action::Transfer { from, to } => {
                for (node, times) in [(from, -1.0), (to, 1.0)] {
                    let site = self.site_of(node);
                    add(&mut self.sites[site].leads, &leader_weights_of(shard), times);
                    self.workers.add(site, shard, times);
                    self.sites[site].transfers += 1;
                }
            }
            Action::Promote { .. }
            | Action::Replace { .. }
            | Action::Remove { .. }
            | Action::Split { .. }
            | Action::Merge { .. } => {}
        }
        self.plan.moves.push(Move { shard: shard.id, epoch: shard.epoch, action, urgency, reason });
    }

    fn hold(&mut self, site: usize, shard: &Shard, times: f64) {
        let (zone, takes) = (self.sites[site].zone, self.sites[site].takes);
        if takes {
            let key = (self.fullness(site).to_bits(), site);
            self.zones[zone].emptiest.remove(&key);
        }
        add(&mut self.sites[site].holds, &weights_of(shard), times);
        if takes {
            let key = (self.fullness(site).to_bits(), site);
            self.zones[zone].emptiest.insert(key);
        }
    }

    /// Records that a shard's next move is blocked.
    pub(crate) fn record_obstacle(&mut self, shard: usize, urgency: Urgency, obstacle: Obstacle) {
        // A permanent obstacle to a non-urgent move must not exclude the shard from balancing.
        self.troubled[shard] |= obstacle.is_transient() || !urgency.is_deferrable();
        self.note_obstacle(shard, urgency, obstacle);
    }

    /// Records an obstacle that does not keep later rules from moving the shard.
    pub(crate) fn note_obstacle(&mut self, shard: usize, urgency: Urgency, obstacle: Obstacle) {
        if !self.counted[shard] {
            self.counted[shard] = true;
            if obstacle.is_transient() {
                self.plan.waiting += 1;
            } else {
                self.plan.hindered += 1;
            }
        }
        if self.watched == Some(shard) {
            self.notes.push((urgency, obstacle));
        }
    }
}

/// Returns a replica's contribution to each measure.
pub(crate) fn weights_of(shard: &Shard) -> [f64; HOLDS] {
    [1.0, shard.bytes as f64, shard.cost() as f64]
}

/// Returns a leader's contribution to each measure.
pub(crate) fn leader_weights_of(shard: &Shard) -> [f64; LEADS] {
    [1.0, shard.cost() as f64]
}

pub(crate) fn add<const N: usize>(sums: &mut [f64; N], weights: &[f64; N], times: f64) {
    for (sum, weight) in sums.iter_mut().zip(weights) {
        *sum += weight * times;
    }
}
