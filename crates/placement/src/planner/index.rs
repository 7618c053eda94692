//! Builds dense indexes of nodes, zones, regions, spaces, replicas and shards.

use super::{Crowding, HOLDS, LEADS, Planner, Site, SpaceRules, Zone};
use crate::readers::ReaderCount;
use crate::state::{Health, Invalid, LeaderPreference, Name};
use quorate_base::ids::NodeId;
use std::collections::BTreeSet;

impl Planner<'_> {
    pub(super) fn index_nodes(&mut self) {
        let state = self.state;
        let (mut regions, mut zones) = (BTreeSet::new(), BTreeSet::new());
        for node in &state.nodes {
            regions.insert(&node.region);
            zones.insert((&node.region, &node.zone));
        }
        let regions: Vec<&Name> = regions.into_iter().collect();
        let zones: Vec<(&Name, &Name)> = zones.into_iter().collect();
        // Only ratios matter. The floors of the means apply to the lightest node.
        let weights = state.nodes.iter().map(|node| node.weight);
        let lightest = weights.filter(|weight| *weight > 0).min().map_or(1.0, f64::from);
        for node in &state.nodes {
            let gone_ms = match node.health {
                Health::Alive => None,
                Health::Gone { since } => Some(state.now.saturating_sub(since)),
            };
            let reserve = self.limits.disk_reserve_share
                * node.used_bytes.saturating_add(node.available_bytes) as f64;
            self.sites.push(Site {
                id: node.id,
                zone: zones.binary_search(&(&node.region, &node.zone)).expect("collected above"),
                region: regions.binary_search(&&node.region).expect("collected above"),
                weight: f64::from(node.weight) / lightest,
                alive: gone_ms.is_none(),
                // An operator who drains an unreachable node does not expect it back.
                given_up: gone_ms
                    .is_some_and(|ms| ms >= self.limits.repair_after_ms || node.draining),
                draining: node.draining,
                resigned: node.resigned,
                takes: gone_ms.is_none() && !node.draining && node.weight > 0,
                free: node.available_bytes.saturating_sub(reserve as u64),
                copies: 0,
                transfers: 0,
                holds: [0.0; HOLDS],
                leads: [0.0; LEADS],
                readers: ReaderCount::default(),
            });
        }
        self.sites.push(unknown_site(0, zones.len(), regions.len()));
        let region_of = |name: &Name| regions.binary_search(&name).expect("collected above");
        self.zones = zones
            .iter()
            .map(|(region, name)| Zone {
                name: (*name).clone(),
                region: region_of(region),
                emptiest: BTreeSet::new(),
            })
            .collect();
        self.regions = regions.into_iter().cloned().collect();
        let region = self.regions.len();
        self.zones.push(Zone { name: "nowhere".into(), region, emptiest: BTreeSet::new() });
        self.regions.push("nowhere".into());
    }

    pub(super) fn index_replicas(&mut self) {
        let state = self.state;
        self.starts.push(0);
        for shard in &state.shards {
            for replica in &shard.replicas {
                let site = self.index_site(replica.node);
                self.replica_sites.push(site as u32);
            }
            for reader in &shard.readers {
                self.index_site(reader.node);
            }
            self.starts.push(self.replica_sites.len() as u32);
            let space = state.spaces.binary_search_by_key(&shard.space, |space| space.id);
            self.space_index.push(space.expect("the state was checked") as u32);
        }
    }

    /// Returns the site of a node, which is added if the node is unknown.
    fn index_site(&mut self, node: NodeId) -> usize {
        let site = self.site_of(node);
        if self.sites[site].id == node {
            return site;
        }
        self.unknown.insert(node, self.sites.len());
        self.sites.push(unknown_site(node, self.zones.len() - 1, self.regions.len() - 1));
        self.sites.len() - 1
    }

    /// Returns the site of a node, or the placeholder if the node is entirely unknown.
    pub(crate) fn site_of(&self, node: NodeId) -> usize {
        let nodes = &self.state.nodes;
        nodes
            .binary_search_by_key(&node, |node| node.id)
            .unwrap_or_else(|_| self.unknown.get(&node).copied().unwrap_or(nodes.len()))
    }

    pub(super) fn index_spaces(&mut self) {
        for space in &self.state.spaces {
            let allowed: Vec<bool> = (0..self.regions.len() - 1)
                .map(|at| space.may_vote_in(&self.regions[at]))
                .chain([false])
                .collect();
            let leaders = match &space.leader {
                LeaderPreference::Region(name) => {
                    self.region_named(name).filter(|region| allowed[*region])
                }
                LeaderPreference::Anywhere | LeaderPreference::FollowLoad => None,
            };
            let ideal = self.ideal(&allowed, usize::from(space.replicas));
            let is_placed = leaders.is_some()
                || allowed[..allowed.len() - 1].contains(&false)
                || !space.regions.is_empty();
            let minority =
                self.minority(&allowed, leaders).filter(|_| is_placed && space.replicas >= 3);
            self.space_rules.push(SpaceRules {
                minority,
                allowed,
                wanted: usize::from(space.replicas),
                leaders,
                follows_load: space.leader == LeaderPreference::FollowLoad,
                ideal,
            });
        }
    }

    /// With two regions, each shard has its majority in one. If that differs between shards, the loss of either
    /// region stops the space.
    fn minority(&self, allowed: &[bool], leaders: Option<usize>) -> Option<usize> {
        let nodes = |region: usize| self.sites.iter().filter(|site| site.region == region).count();
        let used: [usize; 2] =
            Vec::from_iter((0..allowed.len()).filter(|it| allowed[*it] && nodes(*it) > 0))
                .try_into()
                .ok()?;
        // Counting further nodes would move all majorities whenever one joins.
        used.into_iter().max_by_key(|it| (Some(*it) != leaders, nodes(*it) < 2, &self.regions[*it]))
    }

    /// Returns the minimum crowding, computed for zones and regions independently.
    fn ideal(&self, allowed: &[bool], wanted: usize) -> Crowding {
        let mut by_zone = vec![0; self.zones.len()];
        let mut by_region = vec![0; self.regions.len()];
        // Nodes of weight 0 count: they get no new replicas but keep their current ones.
        let stays = |site: &&Site| site.alive && !site.draining && allowed[site.region];
        for site in self.sites.iter().filter(stays) {
            by_zone[site.zone] += 1;
            by_region[site.region] += 1;
        }
        Crowding {
            zone_pairs: pairs_at_least(&by_zone, wanted),
            no_leader: false,
            in_minority: wanted / 2,
            region_pairs: pairs_at_least(&by_region, wanted),
        }
    }

    pub(super) fn put_in_order(&mut self) -> Result<(), Invalid> {
        let shards = &self.state.shards;
        let place = |at: u32| (shards[at as usize].space, shards[at as usize].first);
        self.in_order = (0..shards.len() as u32).collect();
        self.in_order.sort_unstable_by_key(|at| place(*at));
        for pair in self.in_order.windows(2) {
            let (left, right) = (&shards[pair[0] as usize], &shards[pair[1] as usize]);
            if left.space == right.space && left.last >= right.first {
                let text = format!("shards {} and {} share slots", left.id, right.id);
                return Err(Invalid(text));
            }
        }
        Ok(())
    }
}

/// Returns the site of a node that is not in the state, and so is permanently gone.
fn unknown_site(id: NodeId, zone: usize, region: usize) -> Site {
    Site {
        id,
        zone,
        region,
        weight: 0.0,
        alive: false,
        given_up: true,
        draining: false,
        resigned: false,
        takes: false,
        free: 0,
        copies: 0,
        transfers: 0,
        holds: [0.0; HOLDS],
        leads: [0.0; LEADS],
        readers: ReaderCount::default(),
    }
}

/// Returns the minimum number of pairs that share a group when `wanted` items are distributed over
/// groups of these sizes.
fn pairs_at_least(sizes: &[usize], wanted: usize) -> usize {
    let (mut pairs, mut left, mut layer) = (0, wanted, 0);
    // In each layer, every group with capacity left takes one item, forming `layer` new pairs.
    while left > 0 {
        let larger = sizes.iter().filter(|size| **size > layer).count();
        if larger == 0 {
            break;
        }
        pairs += layer * larger.min(left);
        left -= larger.min(left);
        layer += 1;
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::pairs_at_least;

    #[test]
    fn the_ideal_fills_groups_evenly() {
        assert_eq!(pairs_at_least(&[1, 1, 1], 3), 0);
        assert_eq!(pairs_at_least(&[9, 9], 3), 1);
        assert_eq!(pairs_at_least(&[9, 9], 5), 4);
        assert_eq!(pairs_at_least(&[9], 3), 3);
        assert_eq!(pairs_at_least(&[1, 9], 4), 3);
        assert_eq!(pairs_at_least(&[1], 3), 0);
    }
}
