//! In a cluster of several regions, the operator alters where spaces have their leaders, voters and
//! readers. In the end, placement must match those settings and be at rest.

use super::{HOLDING_MIN, World, holds_data, zones};
use crate::chance::{one, ppm};
use crate::queue::{Micros, SECOND};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::layout::AlteredSpace;
use quorate_cluster::locality::{Leaders, NewLocality};
use quorate_cluster::regions::allows;
use quorate_cluster::{Change, ClusterMap, Space};
use std::collections::BTreeSet;

/// A node that lost a leadership is avoided for 30 s, and for up to 16 minutes if that recurs. The
/// check waits out only the first two steps of this backoff.
const BACKOFF_MAX: Micros = 70 * SECOND;

impl World {
    /// Sometimes draws new settings for a space.
    pub(super) fn draw_locality(&mut self) -> Option<Change> {
        if self.healed || self.shape.has_eventual_shards() {
            return None;
        }
        let map = self.newest_map()?.clone();
        let regions = Vec::from_iter(regions_of(&map, &holding_in(&map, &[])));
        let prng = &mut self.growth.as_mut()?.locality_prng;
        if regions.len() < 2 || !ppm(prng, 300_000) {
            return None;
        }
        let mut some = || {
            Vec::from_iter(regions.iter().filter(|_| ppm(prng, 600_000)).map(|it| (*it).to_owned()))
        };
        let (mut voters, readers) = (some(), some());
        // With fewer voters, the faults would destroy data.
        if holding_in(&map, &voters).len() < HOLDING_MIN {
            voters.clear();
        }
        let leaders = match prng.below(4) {
            0 => Leaders::Any,
            1 => Leaders::Follow,
            _ => Leaders::Region(map.nodes[&one(prng, &holding_in(&map, &voters))].region.clone()),
        };
        let space = &map.spaces[prng.below(map.spaces.len() as u64) as usize];
        let (leaders, voters, readers) = (Some(leaders), Some(voters), Some(readers));
        *self.happened.entry("changes of leader, voter and reader regions").or_default() += 1;
        Some(alter(space, NewLocality { leaders, voters, readers, ..NewLocality::default() }))
    }

    /// Lifts a restriction of voters to regions that have lost too many nodes, and in the end drops the reader
    /// regions that have lost all, as `status` advises.
    pub(super) fn adapt_locality_if_needed(&self) -> Option<Change> {
        let map = self.newest_map()?;
        if self.healed
            && let Some(space) =
                map.spaces.iter().find(|it| usable_readers(map, it) != it.locality.readers)
        {
            return Some(alter(
                space,
                NewLocality { readers: Some(usable_readers(map, space)), ..NewLocality::default() },
            ));
        }
        let space = map.spaces.iter().find(|space| lacks_nodes(map, space))?;
        Some(alter(space, NewLocality { voters: Some(Vec::new()), ..NewLocality::default() }))
    }

    /// Returns how a shard's placement differs from the settings of its space, if it does.
    pub(super) fn unmet_locality(
        &self,
        map: &ClusterMap,
        space: &Space,
        shard: ShardId,
        waited: Micros,
    ) -> Option<&'static str> {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let mut views = processes.flat_map(|it| &it.slots).flat_map(|slot| slot.worker.replicas());
        let Some(view) = views.find(|view| view.shard == shard && view.leads) else {
            return Some("it has no leader");
        };
        let (voters, eligible) = (&view.voters, holding_in(map, space.voter_regions()));
        if lacks_nodes(map, space) {
            return Some("its voters' regions have too few nodes");
        } else if usable_readers(map, space) != space.locality.readers {
            return Some("a reader region has no node");
        } else if eligible.len() < HOLDING_MIN {
            // What is left after a recovery cannot hold a whole shard.
            return None;
        } else if voters.len() != HOLDING_MIN || voters.iter().any(|it| !eligible.contains(it)) {
            return Some("its voters are misplaced");
        }
        let (voting, possible) = (regions_of(map, voters), regions_of(map, &eligible));
        if voting.len() < possible.len().min(HOLDING_MIN)
            || zones(map, voters) < zones(map, &eligible).min(HOLDING_MIN)
        {
            return Some("its voters are crowded");
        }
        let readers =
            Vec::from_iter(self.holders(shard).into_iter().filter(|it| !voters.contains(it)));
        let mut wanted = &regions_of(map, &holding_in(map, &[])) - &voting;
        wanted.retain(|region| space.locality.readers.iter().any(|it| it == region));
        if readers.len() != wanted.len() || regions_of(map, &readers) != wanted {
            return Some("its readers are misplaced");
        }
        let explained = self.explained(shard);
        let is_avoided =
            waited > BACKOFF_MAX && explained.contains("preferred one recently gave up");
        let home = space.locality.leaders.region().or_else(|| Some(space.origins.get(&shard)?));
        let home = home.filter(|region| possible.contains(region) && !is_avoided);
        if home.is_some_and(|region| !regions_of(map, view.leader.as_slice()).contains(region)) {
            return Some("its leader is misplaced");
        }
        (!explained.contains("next: nothing") || explained.contains("waiting"))
            .then_some("it has not come to rest")
    }
}

/// Returns the space of a shard, if it says where leaders, voters or readers should be.
pub(super) fn space_with_locality(map: &ClusterMap, shard: ShardId) -> Option<&Space> {
    map.spaces.iter().find(|space| {
        let it = &space.locality;
        let is_set = it.leaders != Leaders::Any || !it.voters.is_empty() || !it.readers.is_empty();
        is_set && space.places().has(shard)
    })
}

/// Returns the nodes in `regions` that should hold replicas.
pub(super) fn holding_in(map: &ClusterMap, regions: &[String]) -> Vec<NodeId> {
    let nodes = map.nodes.iter().filter(|(_, it)| holds_data(it) && allows(regions, &it.region));
    nodes.map(|(node, _)| *node).collect()
}

pub(super) fn regions_of<'a>(map: &'a ClusterMap, nodes: &[NodeId]) -> BTreeSet<&'a str> {
    nodes.iter().filter_map(|node| Some(map.nodes.get(node)?.region.as_str())).collect()
}

/// Returns the reader regions of a space that have nodes.
fn usable_readers(map: &ClusterMap, space: &Space) -> Vec<String> {
    let regions = regions_of(map, &holding_in(map, &[]));
    space.locality.readers.iter().filter(|it| regions.contains(it.as_str())).cloned().collect()
}

fn lacks_nodes(map: &ClusterMap, space: &Space) -> bool {
    let voters = &space.locality.voters;
    !voters.is_empty() && holding_in(map, voters).len() < HOLDING_MIN
}

fn alter(space: &Space, locality: NewLocality) -> Change {
    let name = space.name.clone();
    Change::AlterSpace(Box::new(AlteredSpace { name, locality, ..AlteredSpace::default() }))
}
