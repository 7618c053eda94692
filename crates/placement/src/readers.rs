//! Readers: one non-voting replica of a shard in each reader region that has no other replica.
//!
//! No other rule looks at readers, and they have their own totals and snapshot limit. So a reader
//! that is slow or unreachable delays no repair, split or merge, and moving one never causes a
//! voter to move. A reachable reader is removed only after its replacement has caught up, unless
//! its region has no node for one.

use crate::moves::{Action, Urgency};
use crate::obstacle::Obstacle;
use crate::planner::Planner;
use crate::repair::Step;
use crate::text::counted;

/// The readers on a node, including those that are being added.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReaderCount {
    all: usize,
    /// Those that are catching up.
    copying: u32,
}

impl Planner<'_> {
    /// Plans the next step of every shard whose readers are missing, misplaced or surplus.
    pub(crate) fn place_readers(&mut self) {
        let is_concerned = |shard: &usize| {
            !self.shard(*shard).readers.is_empty() || !self.space(*shard).readers.is_empty()
        };
        let mut shards = Vec::from_iter((0..self.state.shards.len()).filter(is_concerned));
        shards.iter().for_each(|shard| self.count_readers(*shard));
        shards.retain(|shard| self.has_quorum(*shard));
        let mut is_at_rest = true;
        for &shard in &shards {
            if !self.busy[shard] {
                is_at_rest &= self.repair_readers(shard);
            }
            is_at_rest &= !self.busy[shard];
        }
        // One at a time: while a reader moves, it counts on both nodes.
        let better = |shard: &usize| Some((*shard, self.balance_readers(*shard)?));
        if is_at_rest && let Some((shard, step)) = shards.iter().find_map(better) {
            self.issue(shard, Urgency::Balance, step.0, step.1);
        }
    }

    fn count_readers(&mut self, shard: usize) {
        for reader in &self.shard(shard).readers {
            self.count_reader(shard, self.site_of(reader.node), reader.caught_up);
        }
        if let Some(Action::AddReader { node }) = self.shard(shard).under_way {
            self.count_reader(shard, self.site_of(node), false);
        }
    }

    pub(crate) fn count_reader(&mut self, shard: usize, site: usize, caught_up: bool) {
        self.sites[site].readers.all += 1;
        if !caught_up && self.has_quorum(shard) {
            self.sites[site].readers.copying += 1;
            self.sites[site].free = self.sites[site].free.saturating_sub(self.shard(shard).bytes);
        }
    }

    /// Issues the shard's next step, if any. Returns false if one is issued or has to wait.
    fn repair_readers(&mut self, shard: usize) -> bool {
        let mut steps = vec![self.remove_useless_reader(shard)];
        for name in &self.space(shard).readers {
            steps.push(match self.region_named(name) {
                Some(region) => self.reader_step(shard, region),
                None => Err(Obstacle::NoReaderNode { region: name.clone() }),
            });
        }
        let mut is_at_rest = true;
        for step in steps.into_iter().filter_map(Result::transpose) {
            match step.and_then(|step| self.admit(shard, Urgency::Readers).map(|()| step)) {
                Ok((action, reason)) => {
                    self.issue(shard, Urgency::Readers, action, reason);
                    return false;
                }
                Err(obstacle) => {
                    is_at_rest &= !obstacle.is_transient();
                    self.note_obstacle(shard, Urgency::Readers, obstacle);
                }
            }
        }
        is_at_rest
    }

    fn remove_useless_reader(&self, shard: usize) -> Step {
        for (site, _) in self.readers(shard) {
            let region = self.sites[site].region;
            let has_voter = self.members(shard).any(|(other, replica)| {
                let at = &self.sites[other];
                let stays = at.alive && !at.draining && self.is_allowed(shard, other);
                replica.votes() && at.region == region && stays
            });
            let why = if self.sites[site].given_up {
                "is gone"
            } else if !self.space(shard).readers.contains(&self.regions[region]) {
                "is not in a reader region"
            } else if has_voter {
                "shares its region with a voter"
            } else {
                continue;
            };
            return self.remove_reader(site, why);
        }
        Ok(None)
    }

    fn reader_step(&self, shard: usize, region: usize) -> Step {
        let is_there =
            |site: usize| self.sites[site].region == region && !self.sites[site].given_up;
        let mut readers = Vec::from_iter(self.readers(shard).filter(|(site, _)| is_there(*site)));
        // The one to keep comes first.
        readers.sort_by_key(|(site, _)| {
            let at = &self.sites[*site];
            (at.draining, !at.alive, self.reader_share(*site, 0), *site)
        });
        match readers[..] {
            [] if self.members(shard).any(|(site, _)| is_there(site)) => Ok(None),
            // Voters come first, and may yet come to this region.
            [] if self.is_moving(shard) => Ok(None),
            [] => self.add_reader(shard, region, "has no replica"),
            [(site, _)] if self.sites[site].draining => {
                match self.add_reader(shard, region, "has its reader on a draining node") {
                    Err(Obstacle::NoReaderNode { .. }) => self.remove_reader(site, "is drained"),
                    step => step,
                }
            }
            [(site, _), ..] if !self.sites[site].alive => Err(self.node_may_return(site)),
            [(site, false), ..] => Err(Obstacle::Copying { node: self.id(site) }),
            [_] => Ok(None),
            [_, .., (site, _)] => self.remove_reader(site, "has been replaced"),
        }
    }

    /// Adds a second reader in a region where the first is on a fuller node, and then surplus.
    fn balance_readers(&self, shard: usize) -> Option<(Action, String)> {
        self.admit(shard, Urgency::Balance).ok().filter(|()| self.is_movable(shard))?;
        self.readers(shard).find_map(|(from, _)| {
            let region = self.sites[from].region;
            let to = self.reader_node(shard, region)?;
            if !self.sites[from].takes || self.reader_share(to, 1) >= self.reader_share(from, 0) {
                return None;
            }
            self.add_reader(shard, region, "has its readers spread unevenly").ok()?
        })
    }

    fn add_reader(&self, shard: usize, region: usize, why: &str) -> Step {
        let name = &self.regions[region];
        let site = self.reader_node(shard, region);
        let site = site.ok_or_else(|| Obstacle::NoReaderNode { region: name.clone() })?;
        let ReaderCount { all, copying } = self.sites[site].readers;
        let (node, max) = (self.id(site), self.limits.copies_per_node_max);
        if copying >= max {
            return Err(Obstacle::NodeBusy { node, moves: copying, max });
        }
        let (label, has) = (self.node_label(site), counted(all, "reader"));
        let reason = format!("reader region {name} {why}; chose {label}, which has {has}");
        Ok(Some((Action::AddReader { node }, reason)))
    }

    fn remove_reader(&self, site: usize, why: &str) -> Step {
        let reason = format!("the reader on {} {why}", self.node_label(site));
        Ok(Some((Action::Remove { node: self.id(site) }, reason)))
    }

    /// Returns the eligible node of `region` with the fewest readers.
    fn reader_node(&self, shard: usize, region: usize) -> Option<usize> {
        let free = self.free_nodes(shard, region).filter(|site| !self.has_reader(shard, *site));
        free.min_by_key(|site| self.reader_share(*site, 1))
    }

    /// Returns a key that sorts like a node's readers per unit of weight, given `more` of them.
    fn reader_share(&self, site: usize, more: usize) -> u64 {
        let at = &self.sites[site];
        ((at.readers.all + more) as f64 / at.weight.max(1.0)).to_bits()
    }

    pub(crate) fn has_reader(&self, shard: usize, site: usize) -> bool {
        self.shard(shard).readers.iter().any(|reader| reader.node == self.id(site))
    }

    /// Returns the site of each reader, and whether it has caught up.
    fn readers(&self, shard: usize) -> impl Iterator<Item = (usize, bool)> {
        self.shard(shard).readers.iter().map(|it| (self.site_of(it.node), it.caught_up))
    }
}
