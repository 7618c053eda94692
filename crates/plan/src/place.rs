//! Asks the placement code where replicas end up.

use crate::assumptions::Assumptions;
use crate::cluster::{Cluster, Consistency, Counts, Group, Node, Settings, Space};
use crate::failures::BACKUP_INTERVAL_S;
use crate::input::APP_SPACE;
use crate::needs::Needs;
use quorate_base::ids::NodeId;
use quorate_placement::model::World;
use quorate_placement::{
    EventualShard, EventualStep, LeaderPreference, Name, plan_eventual, spread,
};

/// The mean size of a shard, which splits at 512 MiB.
const SHARD_GB: f64 = 0.375;

/// The modelled shards of a space.
/// At the bound: each stands for several.
pub(crate) const SHARDS_MAX: usize = 256;

/// Rounds of placement, which converges long before.
/// At the bound: the replicas stay where they are.
const ROUNDS_MAX: usize = 2_000;

/// Deals each region's nodes to its zones. The regions of `first` come first.
pub(crate) fn nodes(counts: &Counts, first: &[String], assumptions: &Assumptions) -> Vec<Node> {
    let mut regions = Vec::from_iter(counts);
    regions
        .sort_by_key(|(region, _)| first.iter().position(|it| it == *region).unwrap_or(usize::MAX));
    let mut nodes = Vec::new();
    for (region, count) in regions {
        for (number, zone) in (1..=*count).zip(('a'..='z').take(assumptions.zones as usize).cycle())
        {
            let name = format!("{region}-{number}");
            nodes.push(Node { name, region: region.clone(), zone: zone.into(), ..Node::default() });
        }
    }
    nodes
}

impl Cluster {
    /// Places the spaces, with up to `shards_max` shards each.
    pub(crate) fn placed(
        nodes: Vec<Node>,
        spaces: &[(&Needs, &Settings)],
        shards_max: usize,
    ) -> Self {
        let mut cluster = Self { nodes, backup_age_s: Some(BACKUP_INTERVAL_S), ..Self::default() };
        for (needs, settings) in spaces {
            // The default space is always strong.
            let (name, prefix) =
                match needs.prefix.is_empty() && settings.consistency != Consistency::Strong {
                    true => APP_SPACE,
                    false => (needs.name.as_str(), needs.prefix.as_str()),
                };
            let (name, prefix, settings) = (name.into(), prefix.into(), (*settings).clone());
            let data_gb = if settings.consistency == Consistency::Byzantine {
                crate::capacity::byzantine_size_gb(needs)
            } else {
                needs.data_gb
            };
            let mut space = Space { name, prefix, settings, data_gb, ..Space::default() };
            let shards = space.modelled_shards().max((needs.data_gb / SHARD_GB) as usize);
            space.groups = cluster.place(&space.settings, shards.min(shards_max) as u16);
            cluster.spaces.push(space);
        }
        cluster.map = (cluster.nodes.len() > 1).then(|| cluster.place_map());
        cluster
    }

    fn place(&self, settings: &Settings, shards: u16) -> Vec<Group> {
        let eligible = Vec::from_iter(
            (0..self.nodes.len()).filter(|at| settings.may_vote_on(&self.nodes[*at])),
        );
        let founder = eligible[0] as NodeId + 1;
        let mut groups = match settings.consistency {
            Consistency::Strong => strong(self.world(settings), shards, founder),
            Consistency::Eventual => eventual(&self.world(settings), shards, founder),
            Consistency::Byzantine => vec![self.spread(&eligible, settings.replicas)],
        };
        groups.iter_mut().for_each(|it| it.needed = settings.consistency.quorum(it.voters.len()));
        groups
    }

    fn place_map(&self) -> Group {
        let all = Vec::from_iter(0..self.nodes.len());
        let unplanned = Settings { replicas: 3, ..Settings::default() };
        let spaces = self
            .spaces
            .iter()
            .map(|it| &it.settings)
            .filter(|it| it.consistency != Consistency::Byzantine);
        let spaces =
            spaces.chain(self.spaces.iter().all(|it| !it.prefix.is_empty()).then_some(&unplanned));
        let voters = spread::meta_voters(
            &Vec::from_iter(self.count(all.clone()).into_values()),
            spaces.clone().map(|it| it.voter_regions().len()),
            spaces.map(|it| it.replicas).max().unwrap_or(1),
        );
        Group { needed: Consistency::Strong.quorum(voters), ..self.spread(&all, voters) }
    }

    fn spread(&self, eligible: &[usize], count: usize) -> Group {
        let site = |at: usize| (&*self.nodes[at].region, &*self.nodes[at].zone);
        Group {
            voters: spread::extend(Vec::new(), eligible, site).take(count).collect(),
            ..Group::default()
        }
    }

    /// Returns a model of the nodes with one empty space.
    fn world(&self, settings: &Settings) -> World {
        let mut world =
            World::new(&Vec::from_iter(self.nodes.iter().map(|it| (&*it.region, &*it.zone, 1))));
        // Only the result matters, so many shards may move at once.
        (world.limits.moving_shards_share, world.limits.copies_per_node_max) =
            (1.0, SHARDS_MAX as u32);
        world.space(settings.replicas as u8);
        let names = |regions: &[String]| regions.iter().map(|it| Name::from(it.as_str())).collect();
        let space = &mut world.state.spaces[0];
        space.regions = names(&settings.regions);
        space.voters = names(&settings.voters);
        space.readers = names(&settings.readers);
        if let Some(region) = &settings.leaders {
            space.leader = LeaderPreference::Region(region.as_str().into());
        }
        world
    }
}

impl Space {
    /// Returns the fewest shards that a plan assumes. A space starts with fewer, but the plan must still
    /// hold once it has split and spread over all its nodes.
    pub fn modelled_shards(&self) -> usize {
        if self.prefix.is_empty() { 16 } else { 4 }
    }
}

fn strong(mut world: World, shards: u16, founder: NodeId) -> Vec<Group> {
    for slot in 0..shards {
        world.shard(0, (slot, slot), &[founder]);
    }
    for _ in 0..ROUNDS_MAX {
        if world.round().is_empty() {
            break;
        }
    }
    let group = |shard: &quorate_placement::Shard| Group {
        voters: shard.voters().map(index).collect(),
        leader: shard.leader.map(index),
        readers: shard.readers.iter().map(|reader| index(reader.node)).collect(),
        ..Group::default()
    };
    world.state.shards.iter().map(group).collect()
}

fn eventual(world: &World, shards: u16, founder: NodeId) -> Vec<Group> {
    let founded =
        |shard| EventualShard { shard, serving: vec![founder], ..EventualShard::default() };
    let mut sets = Vec::from_iter((0..shards.into()).map(founded));
    for _ in 0..ROUNDS_MAX {
        let steps = plan_eventual(&world.state, &sets, &world.limits).steps;
        if steps.is_empty() {
            break;
        }
        for (shard, step) in steps {
            let serving = &mut sets[shard as usize].serving;
            match step {
                EventualStep::Found(node) | EventualStep::Add(node) => serving.push(node),
                EventualStep::Remove(node) => serving.retain(|it| *it != node),
            }
        }
    }
    let group = |set: EventualShard| Group {
        voters: set.serving.into_iter().map(index).collect(),
        ..Group::default()
    };
    sets.into_iter().map(group).collect()
}

fn index(node: NodeId) -> usize {
    node as usize - 1
}
