//! Balancing: evens out leaders (by count and load) and replicas (by count, bytes and load).
//!
//! With `F(n, m)` the total of measure `m` on node `n`, `w(n)` its weight and `M(m)` the mean, let
//!
//! ```text
//! P = Σ over nodes and measures of  F(n, m)² / (w(n) · M(m)²)
//! ```
//!
//! which is minimal when every node has its share. A move is planned only if two nodes differ by
//! more than the band in some measure and the move lowers both that measure's part of `P` and all of
//! it. (Otherwise noise in the load would move the odd leader of 16 among three nodes forever.)
//! Replicas and leaders each have their
//! own `P`. Balancing replicas never worsens their spread, and a leadership transfer moves no
//! replica. Each move therefore lowers (crowding, `P` of replicas, `P` of leaders)
//! lexicographically, and as there are finitely many placements, balancing terminates. The band
//! provides hysteresis. Pinned leaders (`leaders.rs`) have a third `P`, which ranks after crowding.
//!
//! That argument assumes a fixed load, but clients that wait for replies send more to a nearer leader. So a
//! leader that was just moved is not moved for its load.

use crate::moves::{Action, Urgency};
use crate::planner::{HOLDS, LEADS, Planner, leader_weights_of, weights_of};
use crate::relief::percent;
use crate::text::bytes;
use std::collections::BinaryHeap;

/// Nodes of a zone that are considered for each replica that moves, the emptiest first.
const CANDIDATES_MAX: usize = 4;
/// Movable shards of a node that are examined before the best one so far is chosen.
const SHARDS_MAX: usize = 64;
/// The measure of leaders that counts their cost, and that of replicas.
const LOAD: usize = 1;
const HELD_LOAD: usize = 2;
/// Smaller changes of `P` may be rounding errors.
pub(crate) const IMPROVEMENT_MIN: f64 = 1e-9;

impl Planner<'_> {
    /// Balances leaders, which costs little, and then replicas.
    pub(crate) fn balance(&mut self) {
        let led = self.by_site(|planner, shard, site| planner.leader(shard) == Some(site));
        for measure in 0..LEADS {
            self.balance_leaders(measure, &led);
        }
        let held = self.by_site(|_, _, _| true);
        // A node sheds no more replicas at a time than it may receive. Otherwise one node could
        // shed too many before the others start, and would have to be refilled.
        let mut open = vec![self.limits.copies_per_node_max; self.sites.len()];
        for measure in (0..HOLDS).filter(|it| *it != HELD_LOAD || self.limits.copies_for_load) {
            self.balance_replicas(measure, &held, &mut open);
        }
    }

    // --- leaders -----------------------------------------------------------------------------------

    fn balance_leaders(&mut self, measure: usize, led: &BySite) {
        let band = [self.limits.balance_band, self.limits.load_band][measure];
        let by_share = self.by_share(|planner, site| planner.led(site, measure));
        let Some(least) = by_share.last().map(|site| self.led(*site, measure)) else { return };
        for from in by_share {
            if self.led(from, measure) - least <= band || self.is_full(Urgency::Balance) {
                break;
            }
            while let Some((shard, to)) = self.best_transfer(measure, band, from, led.of(from)) {
                let shares = [self.sites[from].leads[measure], self.sites[to].leads[measure]];
                let (shares, what) = match measure {
                    LOAD => (shares.map(percent), "of a worker for its leaders"),
                    _ => (shares.map(whole), "leaders"),
                };
                let reason = self.balance_reason(from, to, shares, what, band);
                let action = Action::Transfer { from: self.id(from), to: self.id(to) };
                self.issue(shard, Urgency::Balance, action, reason);
            }
        }
    }

    /// Returns the leadership transfer away from `from` that lowers `P` most.
    fn best_transfer(
        &self,
        measure: usize,
        band: f64,
        from: usize,
        led: &[u32],
    ) -> Option<(usize, usize)> {
        self.admit_transfers_of(from).ok()?;
        let mut best: Option<(f64, usize, usize)> = None;
        for shard in led.iter().map(|shard| *shard as usize) {
            let waits = measure == LOAD && self.shard(shard).was_rebalanced;
            if waits || !self.is_movable(shard) || self.admit(shard, Urgency::Balance).is_err() {
                continue;
            }
            let region = self.home_region(shard);
            let is_home = |site: usize| region == Some(self.sites[site].region);
            for to in self.fit_to_lead(shard, from) {
                let gap = self.led(from, measure) - self.led(to, measure);
                let is_worse = is_home(from) && !is_home(to)
                    || self.workers.would_overload(self.shard(shard), from, to);
                if gap <= band || is_worse || self.admit_transfers_of(to).is_err() {
                    continue;
                }
                let weights = leader_weights_of(self.shard(shard));
                let (a, b) = (&self.sites[from], &self.sites[to]);
                let change = change_of(
                    measure,
                    &weights,
                    (&a.leads, a.weight),
                    (&b.leads, b.weight),
                    &self.lead_means,
                );
                if change < best.map_or(-IMPROVEMENT_MIN, |(least, ..)| least) {
                    best = Some((change, shard, to));
                }
            }
        }
        best.map(|(_, shard, to)| (shard, to))
    }

    /// Voters of `shard` that could lead instead of `leader` and are not about to leave.
    pub(crate) fn fit_to_lead(&self, shard: usize, leader: usize) -> impl Iterator<Item = usize> {
        let fit = self.members(shard).filter(move |(site, replica)| {
            let at = &self.sites[*site];
            let is_fit = at.alive && at.takes && !at.resigned;
            *site != leader && replica.votes() && replica.caught_up && is_fit
        });
        fit.map(|(site, _)| site)
    }

    pub(crate) fn led(&self, site: usize, measure: usize) -> f64 {
        let at = &self.sites[site];
        at.leads[measure] / (at.weight.max(1.0) * self.lead_means[measure])
    }

    // --- replicas ----------------------------------------------------------------------------------

    fn balance_replicas(&mut self, measure: usize, held: &BySite, open: &mut [u32]) {
        let limits = self.limits;
        let band = [limits.balance_band, limits.balance_band, limits.load_band][measure];
        let by_share = self.by_share(|planner, site| planner.held(site, measure));
        let Some(least) = by_share.last().map(|site| self.held(*site, measure)) else { return };
        let mut zones: Vec<Vec<usize>> = vec![Vec::new(); self.zones.len()];
        // The emptiest last.
        by_share.iter().for_each(|site| zones[self.sites[*site].zone].push(*site));
        // The fullest node sheds next, so that none falls below the others and has to be refilled.
        let entry = |planner: &Self, site| (planner.held(site, measure).max(0.0).to_bits(), site);
        let mut fullest = BinaryHeap::from_iter(by_share.into_iter().map(|site| entry(self, site)));
        while let Some((_, from)) = fullest.pop() {
            if self.held(from, measure) - least <= band || self.is_full(Urgency::Balance) {
                break;
            }
            if open[from] > 0
                && let Some((shard, to)) =
                    self.best_replica(measure, band, from, held.of(from), &zones)
            {
                open[from] -= 1;
                let shares = [self.sites[from].holds[measure], self.sites[to].holds[measure]];
                let (shares, what) = match measure {
                    0 => (shares.map(whole), "replicas"),
                    1 => (shares.map(|bytes_held| bytes(bytes_held as u64)), "of data"),
                    _ => (shares.map(percent), "of a worker for the shards it holds"),
                };
                let reason = self.balance_reason(from, to, shares, what, band);
                let instead_of = Some(self.id(from));
                let action = Action::AddReplica { node: self.id(to), instead_of };
                self.issue(shard, Urgency::Balance, action, reason);
                fullest.push(entry(self, from));
            }
        }
    }

    /// Returns the replica move away from `from` that lowers `P` most.
    fn best_replica(
        &self,
        measure: usize,
        band: f64,
        from: usize,
        held: &[u32],
        zones: &[Vec<usize>],
    ) -> Option<(usize, usize)> {
        // Consider only nodes that are nearly as empty as the emptiest of their zone. If those are
        // busy, waiting is better than overfilling another node.
        let mut open = Vec::new();
        for (zone, sites) in zones.iter().enumerate() {
            let fitting = sites.iter().filter(|site| self.sites[**site].free >= self.mean_bytes());
            let shares = fitting.map(|site| self.held(*site, measure));
            let most = shares.fold(f64::INFINITY, f64::min) + band / 2.0;
            let fit = sites.iter().rev().copied().filter(|site| {
                let share = self.held(*site, measure);
                share <= most
                    && self.held(from, measure) - share > band
                    && self.admit_copies_of(*site).is_ok()
            });
            let fit: Vec<usize> = fit.take(CANDIDATES_MAX).collect();
            if !fit.is_empty() {
                open.push((zone, fit));
            }
        }
        if open.is_empty() {
            return None;
        }
        let mut best: Option<(f64, usize, usize)> = None;
        let mut examined = 0;
        for shard in held.iter().map(|shard| *shard as usize) {
            if !self.may_leave(shard, from) {
                continue;
            }
            for (zone, sites) in &open {
                if !self.may_go(shard, from, *zone) {
                    continue;
                }
                for to in sites.iter().copied() {
                    if self.holds(shard, to) || !self.has_free_space(shard, to) {
                        continue;
                    }
                    let (a, b) = (&self.sites[from], &self.sites[to]);
                    let change = change_of(
                        measure,
                        &weights_of(self.shard(shard)),
                        (&a.holds, a.weight),
                        (&b.holds, b.weight),
                        &self.hold_means,
                    );
                    if change < best.map_or(-IMPROVEMENT_MIN, |(least, ..)| least) {
                        best = Some((change, shard, to));
                    }
                }
            }
            examined += 1;
            if best.is_some() && examined >= SHARDS_MAX {
                break;
            }
        }
        best.map(|(_, shard, to)| (shard, to))
    }

    /// Whether moving a replica of `shard` from `from` to `zone` is allowed and adds no crowding.
    fn may_go(&self, shard: usize, from: usize, zone: usize) -> bool {
        let (from_zone, from_region) = (self.sites[from].zone, self.sites[from].region);
        let region = self.zones[zone].region;
        if zone == from_zone {
            return true;
        }
        // Otherwise this and the balancing of pinned leaders could undo each other.
        if region != from_region && self.home_region(shard) == Some(from_region) {
            return false;
        }
        // The other replicas stay, so only the pairs at the old and the new location matter.
        let pairs = |region: usize, zone: usize| {
            let others = self.members(shard).filter(|(site, _)| *site != from);
            others.map(|(site, _)| &self.sites[site]).fold((0, 0), |sum, at| {
                (sum.0 + usize::from(at.region == region), sum.1 + usize::from(at.zone == zone))
            })
        };
        let (old, new) = (pairs(from_region, from_zone), pairs(region, zone));
        let rules = self.rules_of(shard);
        rules.allowed[region]
            && (new, rules.minority == Some(region)) <= (old, rules.minority == Some(from_region))
    }

    /// Whether balancing may move the replica of `shard` off `site`. A leader stays, as it would
    /// need a leadership transfer first, unless it is the only replica.
    fn may_leave(&self, shard: usize, site: usize) -> bool {
        self.is_movable(shard)
            && (self.leader(shard) != Some(site) || self.shard(shard).replicas.len() == 1)
            && self.pinned_site(shard) != Some(site)
            && self.admit_copy(shard, Urgency::Balance).is_ok()
    }

    fn held(&self, site: usize, measure: usize) -> f64 {
        let at = &self.sites[site];
        at.holds[measure] / (at.weight.max(1.0) * self.hold_means[measure])
    }

    // --- both --------------------------------------------------------------------------------------

    /// See [`crate::Plan::has_uneven_load`].
    pub(crate) fn has_uneven_load(&self) -> bool {
        let is_uneven = |share: &dyn Fn(usize) -> f64| {
            let shares = || (0..self.sites.len()).filter(|it| self.sites[*it].takes).map(share);
            shares().fold(0.0, f64::max) - shares().fold(f64::INFINITY, f64::min)
                > self.limits.load_band
        };
        is_uneven(&|site| self.led(site, LOAD)) && is_uneven(&|site| self.held(site, HELD_LOAD))
    }

    /// Whether the shard or its leader may be moved merely as an optimisation.
    pub(crate) fn is_movable(&self, shard: usize) -> bool {
        !self.busy[shard]
            && !self.troubled[shard]
            && !self.frozen[shard]
            && self.leader(shard).is_some()
    }

    /// Returns the nodes that accept replicas, largest share first.
    fn by_share(&self, share: impl Fn(&Self, usize) -> f64) -> Vec<usize> {
        let mut sites: Vec<(u64, usize)> = (0..self.sites.len())
            .filter(|site| self.sites[*site].takes)
            .map(|site| (share(self, site).max(0.0).to_bits(), site))
            .collect();
        sites.sort_unstable_by(|a, b| b.cmp(a));
        sites.into_iter().map(|(_, site)| site).collect()
    }

    /// Groups shards by the nodes of those voters for which `counts` is true.
    fn by_site(&self, counts: impl Fn(&Self, usize, usize) -> bool) -> BySite {
        let each = |visit: &mut dyn FnMut(usize, usize)| {
            for shard in 0..self.state.shards.len() {
                for (site, replica) in self.members(shard) {
                    if replica.votes() && counts(self, shard, site) {
                        visit(shard, site);
                    }
                }
            }
        };
        let mut starts = vec![0u32; self.sites.len() + 1];
        each(&mut |_, site| starts[site + 1] += 1);
        for at in 1..starts.len() {
            starts[at] += starts[at - 1];
        }
        let mut next = starts.clone();
        let mut shards = vec![0u32; starts[starts.len() - 1] as usize];
        each(&mut |shard, site| {
            shards[next[site] as usize] = shard as u32;
            next[site] += 1;
        });
        BySite { starts, shards }
    }

    fn balance_reason(
        &self,
        from: usize,
        to: usize,
        shares: [String; 2],
        what: &str,
        band: f64,
    ) -> String {
        let [much, little] = shares;
        let weigh = |site: usize| match self.sites[site].weight {
            1.0 => String::new(),
            weight => format!(" for its weight of {weight}"),
        };
        format!(
            "{} has {much} {what}{} and {} has {little}{}; the allowed difference is {:.0} % of \
             the mean",
            self.node_label(from),
            weigh(from),
            self.node_label(to),
            weigh(to),
            100.0 * band
        )
    }
}

/// Shards by node, in one flat array.
struct BySite {
    starts: Vec<u32>,
    shards: Vec<u32>,
}

impl BySite {
    fn of(&self, site: usize) -> &[u32] {
        &self.shards[self.starts[site] as usize..self.starts[site + 1] as usize]
    }
}

/// Returns the change in `P` when `weights` move between two nodes, each given as its totals and
/// its weight; 0 if the move does not even out the measure `goal`.
pub(crate) fn change_of<const N: usize>(
    goal: usize,
    weights: &[f64; N],
    (from, from_weight): (&[f64; N], f64),
    (to, to_weight): (&[f64; N], f64),
    means: &[f64; N],
) -> f64 {
    let change = |measure: usize| {
        let weight = weights[measure];
        let less = weight * (weight - 2.0 * from[measure]) / from_weight;
        let more = weight * (weight + 2.0 * to[measure]) / to_weight;
        (less + more) / (means[measure] * means[measure])
    };
    if change(goal) < -IMPROVEMENT_MIN { (0..N).map(change).sum() } else { 0.0 }
}

fn whole(value: f64) -> String {
    format!("{value:.0}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found by seeds 1018 and 1052 of `--far --reshape`.
    #[test]
    fn noise_in_the_load_does_not_move_an_odd_leader() {
        let change = |goal, from| {
            change_of(goal, &[1.0, 3.0], (&from, 1.0), (&[5.0, 20.0], 1.0), &[5.3, 500.0])
        };
        assert!(change(0, [6.0, 30.0]) >= 0.0);
        assert!(change(0, [7.0, 30.0]) < 0.0 && change(1, [6.0, 900.0]) < 0.0);
    }
}
