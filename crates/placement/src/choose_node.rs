//! Chooses the node for a new replica.
//!
//! Among the allowed zones that give the best spread, the emptiest node wins that has enough free
//! space and no replica of the shard. Concurrency limits do not affect the choice of zone: if the
//! best nodes are busy, the shard waits, because a replica placed elsewhere would have to move
//! again.

use crate::obstacle::{Obstacle, Refusal, ZoneRefusal};
use crate::planner::{Crowding, Planner};

impl Planner<'_> {
    /// Chooses a node for a replica of `shard` in addition to those at `kept`. If `below` is given,
    /// the resulting crowding must be lower.
    pub(crate) fn choose_node(
        &self,
        shard: usize,
        kept: &[usize],
        below: Option<Crowding>,
    ) -> Result<usize, Obstacle> {
        let allowed = &self.rules_of(shard).allowed;
        let mut zones: Vec<(Crowding, usize)> = (0..self.zones.len())
            .filter(|zone| allowed[self.zones[*zone].region])
            .filter(|zone| !self.zones[*zone].emptiest.is_empty())
            .map(|zone| (self.crowding_with(shard, kept, zone), zone))
            .filter(|(crowding, _)| below.is_none_or(|below| *crowding < below))
            .collect();
        zones.sort_unstable();
        for alike in zones.chunk_by(|(a, _), (b, _)| a == b) {
            // The emptiest of each zone; busy ones only if there is no other.
            let mut best: Option<(bool, u64, usize)> = None;
            for (_, zone) in alike {
                let fitting = self.zones[*zone].emptiest.iter().filter(|(_, site)| {
                    self.has_free_space(shard, *site) && !self.holds(shard, *site)
                });
                for (key, site) in fitting {
                    let is_busy = self.admit_copies_of(*site).is_err();
                    let found = (is_busy, *key, *site);
                    best = Some(best.map_or(found, |best| best.min(found)));
                    if !is_busy {
                        break;
                    }
                }
            }
            if let Some((_, _, site)) = best {
                return self.admit_copies_of(site).map(|()| site);
            }
        }
        Err(Obstacle::NoEligibleNode { zones: self.refusals_if_watched(shard, below.is_some()) })
    }

    /// Returns the nodes of `region` that could take a replica of `shard`.
    pub(crate) fn free_nodes(&self, shard: usize, region: usize) -> impl Iterator<Item = usize> {
        let zones = self.zones.iter().filter(move |zone| zone.region == region);
        let sites = zones.flat_map(|zone| &zone.emptiest).map(|(_, site)| *site);
        sites.filter(move |site| self.has_free_space(shard, *site) && !self.holds(shard, *site))
    }

    /// Whether a node has a voter or a learner of `shard`.
    pub(crate) fn holds(&self, shard: usize, site: usize) -> bool {
        self.members(shard).any(|(at, _)| at == site)
    }

    /// Whether the node has more free space than a replica of `shard` needs, or has its data.
    pub(crate) fn has_free_space(&self, shard: usize, site: usize) -> bool {
        self.sites[site].free > self.shard(shard).bytes || self.has_reader(shard, site)
    }

    /// Returns why each zone was rejected, if this shard is being explained. `strict` means that
    /// the zone had to improve the spread.
    pub(crate) fn refusals_if_watched(&self, shard: usize, strict: bool) -> Vec<ZoneRefusal> {
        if self.watched == Some(shard) { self.refusals(shard, strict) } else { Vec::new() }
    }

    fn refusals(&self, shard: usize, strict: bool) -> Vec<ZoneRefusal> {
        let known = 0..self.zones.len() - 1;
        known
            .filter_map(|at| {
                let zone = &self.zones[at];
                let mut free = zone.emptiest.iter().map(|(_, site)| *site).peekable();
                let why = if !self.rules_of(shard).allowed[zone.region] {
                    Refusal::RegionNotAllowed
                } else if free.peek().is_none() {
                    Refusal::NoUsableNode
                } else {
                    let others: Vec<usize> =
                        free.filter(|site| !self.holds(shard, *site)).collect();
                    let most = others.iter().map(|site| self.sites[*site].free).max();
                    match most {
                        None => Refusal::AllHold,
                        Some(free) if free <= self.shard(shard).bytes => {
                            Refusal::NoFreeSpace { needs: self.shard(shard).bytes, free }
                        }
                        Some(_) if strict => Refusal::NoBetter,
                        Some(_) => return None,
                    }
                };
                let region = self.regions[zone.region].clone();
                Some(ZoneRefusal { zone: zone.name.clone(), region, why })
            })
            .collect()
    }
}
