//! Splits big or hot shards and merges small neighbours.
//!
//! A merge needs both shards' replicas and leaders on the same nodes, so the pair is colocated
//! first, one replica at a time. Meanwhile both shards are *frozen*: balancing and spreading skip
//! them. Every round chooses pairs in the same order, so a pair persists until it is merged. A
//! merged shard is at most half the split threshold ([`crate::Limits::check`]).
//!
//! Merges restore an even layout: the slots are divided into as many equal ranges as the space's
//! minimum of shards, and both shards must begin in one of them. Pairs with the fewest slots go first.

use crate::moves::{Action, Urgency};
use crate::obstacle::Obstacle;
use crate::planner::Planner;
use crate::state::{Role, Shard};
use crate::text::bytes;
use crate::work::{BUSY_COST, Division};
use quorate_base::ids::NodeId;
use quorate_base::limits::SLOTS;

/// A shard is split for its number of requests only if that exceeds the mean per node divided by
/// this. Smaller shards can be balanced without a split.
const PARTS_OF_NODE: u128 = 4;

/// A shard that costs this many times what the average worker leads cannot be balanced.
const OUTSIZED: f64 = 1.15;

/// Two neighbours to be merged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pair {
    left: usize,
    right: usize,
    /// The one whose replicas stay, and the one whose replicas move.
    stays: usize,
    comes: usize,
}

impl Planner<'_> {
    // --- split -------------------------------------------------------------------------------------

    /// Splits the shards that are too big or too hot.
    pub(crate) fn split(&mut self) {
        let mut shards = self.state.shards.len();
        let load: u128 = self.state.shards.iter().map(|shard| u128::from(shard.load)).sum();
        let nodes = self.state.nodes.len() as u128;
        let mean_cost = self.workers.mean();
        for at in 0..self.state.shards.len() {
            let (shard, limits) = (self.shard(at), self.limits);
            let is_big = shard.bytes > limits.split_bytes;
            let heavy = shard.work.filter(|work| work.is_heavy());
            let is_hot = limits.is_overloaded(shard.load, shard.work)
                && (heavy.is_some() || u128::from(shard.load) * PARTS_OF_NODE * nodes > load);
            if !(is_big || is_hot)
                || self.busy[at]
                || self.troubled[at] && !self.lacks_only_nodes(at)
            {
                continue;
            }
            let for_load = is_hot.then(|| check_split_for_load(shard, mean_cost));
            let helps = match for_load {
                Some(checked) if checked.is_ok() || !is_big => checked,
                _ if shard.lumped => Err(Obstacle::Lumped),
                _ => Ok(()),
            };
            if let Err(obstacle) = self.admit_split(at, shards, helps) {
                self.record_obstacle(at, Urgency::Split, obstacle);
                continue;
            }
            let reason = if is_big {
                format!("{} of data exceeds {}", bytes(shard.bytes), bytes(limits.split_bytes))
            } else if let Some(work) = heavy {
                work.to_string()
            } else {
                format!("{} requests/s exceeds {}", shard.load, limits.split_load)
            };
            let (half, how) = match shard.cut {
                Some(slot) if slot > shard.first && slot <= shard.last => {
                    (slot, "at the most even split point")
                }
                _ => (shard.first + (shard.slots() / 2) as u16, "in the middle of its slots"),
            };
            let reason = format!("{reason}; slots {} to {}, {how}", shard.first, shard.last);
            self.issue(at, Urgency::Split, Action::Split { at: half }, reason);
            shards += 1;
        }
    }

    /// Whether a shard is as healthy as it can be with fewer nodes than its space asks for. That may
    /// be permanent, so it does not prevent a split.
    fn lacks_only_nodes(&self, shard: usize) -> bool {
        let allowed = || (0..self.state.nodes.len()).filter(|site| self.is_allowed(shard, *site));
        allowed().count() < self.rules_of(shard).wanted
            && allowed().all(|site| self.sites[site].alive && !self.sites[site].draining)
            && self.shard(shard).under_way.is_none()
            && self.members(shard).all(|(site, it)| it.caught_up && allowed().any(|at| at == site))
    }

    fn admit_split(
        &self,
        shard: usize,
        shards: usize,
        helps: Result<(), Obstacle>,
    ) -> Result<(), Obstacle> {
        if self.shard(shard).slots() == 1 {
            return Err(Obstacle::OneSlot);
        }
        if self.shard(shard).unsettled {
            return Err(Obstacle::Unsettled);
        }
        helps?;
        if shards >= self.limits.shards_max {
            return Err(Obstacle::ShardsMax { max: self.limits.shards_max });
        }
        if self.leader(shard).is_none() {
            return Err(Obstacle::NoLeader);
        }
        self.admit(shard, Urgency::Split)
    }

    // --- merge -------------------------------------------------------------------------------------

    /// Chooses the neighbours to be merged, and freezes them.
    pub(crate) fn pair_up(&mut self) -> Vec<Pair> {
        let mut pairs = Vec::new();
        let in_order = std::mem::take(&mut self.in_order);
        let space_of = |shard: &u32| self.state.shards[*shard as usize].space;
        for shards in in_order.chunk_by(|a, b| space_of(a) == space_of(b)) {
            let floor = self.space(shards[0] as usize).shards_min.max(1) as usize;
            let mut spare = shards.len().saturating_sub(floor);
            let mut taken = vec![false; shards.len()];
            let merging = |at: &&u32| {
                matches!(self.shard(**at as usize).under_way, Some(Action::Merge { .. }))
            };
            spare = spare.saturating_sub(shards.iter().filter(merging).count());
            let neighbours = |at: usize| (shards[at - 1] as usize, shards[at] as usize);
            let is_small = |at: &usize| {
                let (left, right) = neighbours(*at);
                self.are_small(left, right) && self.were_one(left, right, floor)
            };
            let mut small: Vec<usize> = (1..shards.len()).filter(is_small).collect();
            small.sort_by_cached_key(|at| {
                let (left, right) = neighbours(*at);
                let slots = self.shard(left).slots() + self.shard(right).slots();
                (slots, !self.are_together(left, right), *at)
            });
            for at in small {
                let (left, right) = neighbours(at);
                if spare > 0
                    && !taken[at - 1]
                    && !taken[at]
                    && let Some(pair) = self.pair(left, right)
                {
                    pairs.push(pair);
                    (taken[at - 1], taken[at]) = (true, true);
                    spare -= 1;
                }
            }
        }
        self.in_order = in_order;
        for pair in &pairs {
            self.frozen[pair.left] = true;
            self.frozen[pair.right] = true;
        }
        pairs
    }

    fn are_small(&self, left: usize, right: usize) -> bool {
        let (a, b) = (self.shard(left), self.shard(right));
        a.last.checked_add(1) == Some(b.first)
            && a.may_merge
            && b.may_merge
            // One of them would be led far from its clients.
            && self.leader_region(left).zip(self.leader_region(right)).is_none_or(|(a, b)| a == b)
            && a.bytes.saturating_add(b.bytes) <= self.limits.merge_bytes
            && a.load.saturating_add(b.load) <= self.limits.merge_load
    }

    /// Whether both begin in the same one of `count` equal slot ranges.
    fn were_one(&self, left: usize, right: usize, count: usize) -> bool {
        let first = |slot: u16| usize::from(slot) * count / usize::from(SLOTS);
        first(self.shard(left).first) == first(self.shard(right).first)
    }

    /// Whether the replicas are in the same places, or will be.
    fn are_together(&self, left: usize, right: usize) -> bool {
        self.future(left) == self.future(right)
    }

    /// Returns the sites of the shard's voters once the moves in progress complete.
    pub(crate) fn future(&self, shard: usize) -> Vec<usize> {
        let mut leaving: Vec<NodeId> = Vec::new();
        let mut sites: Vec<usize> = self.members(shard).map(|(site, _)| site).collect();
        for (_, replica) in self.members(shard) {
            if let Role::Learner { instead_of: Some(old) } = replica.role {
                leaving.push(old);
            }
        }
        if let Some(Action::AddReplica { node, instead_of }) = self.shard(shard).under_way {
            leaving.extend(instead_of);
            sites.push(self.site_of(node));
        }
        sites.retain(|site| !leaving.contains(&self.id(*site)));
        sites.sort_unstable();
        sites.dedup();
        sites
    }

    /// Pairs two small neighbours if one of them can move to the other's nodes.
    fn pair(&self, left: usize, right: usize) -> Option<Pair> {
        if !self.is_whole(left) || !self.is_whole(right) {
            return None;
        }
        let can_come = |comes: usize, stays: usize| {
            let there = self.future(comes);
            let missing = self.future(stays).into_iter().filter(|site| !there.contains(site));
            missing
                .into_iter()
                .all(|site| self.sites[site].takes && self.has_free_space(comes, site))
        };
        if can_come(right, left) {
            Some(Pair { left, right, stays: left, comes: right })
        } else if can_come(left, right) {
            Some(Pair { left, right, stays: right, comes: left })
        } else {
            None
        }
    }

    /// Whether a shard has a leader and all its voters, on nodes where they may stay, and is not
    /// being split or merged.
    fn is_whole(&self, shard: usize) -> bool {
        let under_way = self.shard(shard).under_way;
        if matches!(under_way, Some(Action::Split { .. } | Action::Merge { .. })) {
            return false;
        }
        let voters = || self.members(shard).filter(|(_, replica)| replica.votes());
        voters().count() == self.rules_of(shard).wanted
            && self.leader(shard).is_some()
            && voters().all(|(site, _)| {
                self.sites[site].alive && !self.sites[site].draining && self.is_allowed(shard, site)
            })
    }

    /// Colocates pairs, and merges those that are colocated.
    pub(crate) fn merge(&mut self, pairs: &[Pair]) {
        for pair in pairs {
            let shards = [pair.left, pair.right];
            if shards.iter().any(|shard| self.busy[*shard] || self.troubled[*shard]) {
                continue;
            }
            if let Err((shard, obstacle)) = self.merge_step(pair) {
                self.record_obstacle(shard, Urgency::Merge, obstacle);
            }
        }
    }

    fn merge_step(&mut self, pair: &Pair) -> Result<(), (usize, Obstacle)> {
        let Pair { left, right, stays, comes } = *pair;
        self.admit(comes, Urgency::Merge).map_err(|obstacle| (comes, obstacle))?;
        let reason = self.merge_reason(pair);
        let (here, there) = (self.future(comes), self.future(stays));
        let leader = self.leader(comes);
        let missing = || there.iter().copied().filter(|site| !here.contains(site));
        let extra = || here.iter().copied().filter(|site| !there.contains(site));
        // Prefer moves within a zone, to keep the spread. The leader needs a transfer and goes
        // last.
        let next = missing().flat_map(|new| extra().map(move |old| (new, old)));
        let next = next.min_by_key(|(new, old)| {
            let (new, old_site) = (&self.sites[*new], &self.sites[*old]);
            (Some(*old) == leader, new.zone != old_site.zone, new.region != old_site.region)
        });
        if let Some((new, old)) = next {
            let admitted =
                self.admit_copy(comes, Urgency::Merge).and_then(|()| self.admit_copies_of(new));
            admitted.map_err(|obstacle| (comes, obstacle))?;
            // Other moves may have used the free space since the pair was chosen.
            if !self.has_free_space(comes, new) {
                return Err((comes, Obstacle::NoEligibleNode { zones: Vec::new() }));
            }
            let instead_of = Some(self.id(old));
            let action = Action::AddReplica { node: self.id(new), instead_of };
            self.issue(comes, Urgency::Merge, action, format!("{reason}; colocating replicas"));
            return Ok(());
        }
        let caught_up = |shard: usize| self.members(shard).all(|(_, replica)| replica.caught_up);
        for shard in [comes, stays] {
            if !caught_up(shard) {
                let behind = self.members(shard).find(|(_, replica)| !replica.caught_up);
                let (site, _) = behind.expect("not all have caught up");
                let obstacle = Obstacle::Copying { node: self.id(site) };
                return Err((shard, obstacle));
            }
        }
        let leaders = self.leader(comes).zip(self.leader(stays));
        let (from, to) = leaders.expect("paired shards have leaders");
        if from != to {
            let admitted = self.admit_transfers_of(from).and_then(|()| self.admit_transfers_of(to));
            admitted.map_err(|obstacle| (comes, obstacle))?;
            let action = Action::Transfer { from: self.id(from), to: self.id(to) };
            self.issue(comes, Urgency::Merge, action, format!("{reason}; colocating leaders"));
            return Ok(());
        }
        let action = Action::Merge { with: self.shard(right).id };
        self.issue(left, Urgency::Merge, action, reason);
        self.busy[right] = true;
        Ok(())
    }

    fn merge_reason(&self, pair: &Pair) -> String {
        let (left, right) = (self.shard(pair.left), self.shard(pair.right));
        format!(
            "shards {} and {} total {} and {} requests/s, within the merge limits of {} and {} \
             requests/s",
            left.id,
            right.id,
            bytes(left.bytes + right.bytes),
            left.load + right.load,
            bytes(self.limits.merge_bytes),
            self.limits.merge_load
        )
    }
}

/// Fails unless a split would relieve an overloaded shard.
fn check_split_for_load(shard: &Shard, mean_cost: f64) -> Result<(), Obstacle> {
    let Some(work) = shard.work else {
        return if shard.lumped { Err(Obstacle::Lumped) } else { Ok(()) };
    };
    // Each further shard shrinks the batches. That outweighs the time of a few spare workers among busy ones.
    let is_worth = mean_cost < BUSY_COST as f64 || shard.cost() as f64 > OUTSIZED * mean_cost;
    match work.division {
        Division::Unknown => Err(Obstacle::FewSamples),
        Division::Spanning => Err(Obstacle::Spanning),
        Division::Concentrated => Err(Obstacle::Concentrated),
        Division::Even if !shard.has_spare_worker || !is_worth => Err(Obstacle::NoSpareWorker),
        Division::Even => Ok(()),
    }
}
