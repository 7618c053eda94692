//! Keeps leaders in their preferred region, and balanced among its nodes.
//!
//! A leader is *pinned* if its shard has only one voter in that region. No transfer can balance
//! such leaders, so their replicas move, and only by the rule here.

use crate::balance::{IMPROVEMENT_MIN, change_of};
use crate::moves::{Action, Urgency};
use crate::planner::{LEADS, Planner, add, leader_weights_of};

impl Planner<'_> {
    /// Transfers leaderships to the preferred region, if the shard has a voter there. This does
    /// not wait for the repair of other replicas.
    pub(crate) fn prefer_leaders(&mut self) {
        for shard in 0..self.state.shards.len() {
            if self.busy[shard] || self.frozen[shard] {
                continue;
            }
            let Some((region, leader)) = self.leader_region(shard).zip(self.leader(shard)) else {
                continue;
            };
            if self.sites[leader].region == region || !self.has_quorum(shard) {
                continue;
            }
            // Repair would move the leadership off a voter that is surplus or being replaced.
            if self.shard(shard).voters().count() > self.rules_of(shard).wanted {
                continue;
            }
            let staying = self.future(shard);
            let fit = self.fit_to_lead(shard, leader).filter(|site| staying.contains(site));
            let there = fit.filter(|site| self.sites[*site].region == region);
            let Some(to) = there.min_by_key(|site| (self.led(*site, 0).to_bits(), *site)) else {
                continue;
            };
            let admitted = self
                .admit(shard, Urgency::Leader)
                .and_then(|()| self.admit_transfers_of(leader))
                .and_then(|()| self.admit_transfers_of(to));
            if let Err(obstacle) = admitted {
                self.record_obstacle(shard, Urgency::Leader, obstacle);
                continue;
            }
            let why = if self.rules_of(shard).follows_load {
                format!("most of its {} requests/s come from", self.shard(shard).load)
            } else {
                format!("space {} prefers leaders in", self.space(shard).name)
            };
            let reason = format!(
                "{why} region {}, but the leader, {}, is in region {}",
                self.regions[region],
                self.node_label(leader),
                self.regions[self.sites[leader].region]
            );
            let action = Action::Transfer { from: self.id(leader), to: self.id(to) };
            self.issue(shard, Urgency::Leader, action, reason);
        }
    }

    /// Evens out the pinned leaders within each region.
    pub(crate) fn balance_pinned_leaders(&mut self) {
        let shards = 0..self.state.shards.len();
        let pinned = Vec::from_iter(shards.filter_map(|it| Some((it, self.pinned_site(it)?))));
        let mut totals = vec![[0.0; LEADS]; self.sites.len()];
        for &(shard, site) in &pinned {
            add(&mut totals[site], &leader_weights_of(self.shard(shard)), 1.0);
        }
        for (shard, from) in pinned {
            let may_move = self.is_movable(shard) && self.sites[from].takes;
            if !may_move || self.admit_copy(shard, Urgency::Balance).is_err() {
                continue;
            }
            let Some(to) = self.better_pinned_site(shard, from, &totals) else { continue };
            let reason = format!(
                "{} is the only voter in the preferred region for {:.0} shards, and {} for {:.0}",
                self.node_label(from),
                totals[from][0],
                self.node_label(to),
                totals[to][0]
            );
            for (site, times) in [(from, -1.0), (to, 1.0)] {
                add(&mut totals[site], &leader_weights_of(self.shard(shard)), times);
            }
            let action = Action::AddReplica { node: self.id(to), instead_of: Some(self.id(from)) };
            self.issue(shard, Urgency::Balance, action, reason);
        }
    }

    fn better_pinned_site(
        &self,
        shard: usize,
        from: usize,
        totals: &[[f64; LEADS]],
    ) -> Option<usize> {
        let bands = [self.limits.balance_band, self.limits.load_band];
        let of = |site: usize| (&totals[site], self.sites[site].weight);
        let share = |site: usize, measure: usize| {
            totals[site][measure] / (self.sites[site].weight * self.lead_means[measure])
        };
        let weights = leader_weights_of(self.shard(shard));
        let (change, to) = self
            .free_nodes(shard, self.sites[from].region)
            .filter(|to| !self.sites[*to].resigned)
            .flat_map(|to| (0..LEADS).map(move |goal| (to, goal)))
            .filter(|&(to, goal)| share(from, goal) - share(to, goal) > bands[goal])
            .map(|(to, goal)| (change_of(goal, &weights, of(from), of(to), &self.lead_means), to))
            .min_by(|a, b| a.0.total_cmp(&b.0))?;
        (change < -IMPROVEMENT_MIN && self.admit_copies_of(to).is_ok()).then_some(to)
    }

    /// Returns the shard's only voter in its preferred region, once moves in progress complete.
    pub(crate) fn pinned_site(&self, shard: usize) -> Option<usize> {
        let region = self.leader_region(shard)?;
        let mut there =
            self.future(shard).into_iter().filter(|it| self.sites[*it].region == region);
        there.next().filter(|_| there.next().is_none())
    }

    /// Returns the region that balancing must not take the shard's leadership out of.
    pub(crate) fn home_region(&self, shard: usize) -> Option<usize> {
        let stays = self.rules_of(shard).follows_load;
        let current = || Some(self.sites[self.leader(shard)?].region);
        self.leader_region(shard).or_else(|| stays.then(current)?)
    }
}
