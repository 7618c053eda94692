//! Repair: keeps each shard at its replication factor, in allowed regions, spread over regions and
//! then zones, and off nodes that are gone or draining.
//!
//! Each shard gets its next step independently. The purpose of an earlier step is visible in the
//! state (a learner names the voter that it will replace), so a new leader of the meta group
//! resumes where the previous one stopped.
//!
//! | rule | how |
//! |---|---|
//! | nothing without a quorum | a membership change needs a live majority of the voters |
//! | add before remove | a voter is removed only if a caught-up learner replaces it or it is surplus |
//! | odd numbers | a replacement is one joint change, even in an under-replicated shard; two missing replicas are promoted back to back, unless clients are waiting for the shard |
//! | leaders first | leadership is transferred before the leader's replica is removed, and at once if its node is draining |

mod words;

use crate::moves::{Action, Cause, Stuck, Urgency};
use crate::obstacle::Obstacle;
use crate::planner::{Crowding, Planner};
use crate::state::Role;
use crate::text::counted;
use quorate_base::ids::NodeId;
use std::cmp::Reverse;

/// A shard's next move with its reason, or the obstacle to it.
pub(crate) type Step = Result<Option<(Action, String)>, Obstacle>;

/// A shard's replicas, classified by health.
struct Diagnosis {
    /// Sites of all voters.
    voters: Vec<usize>,
    /// Voters that must leave, most urgent first; within a cause, the leader is last.
    leaving: Vec<(Cause, usize)>,
    /// The number of reachable voters.
    alive: usize,
    /// Sites of voters that are alive and have all entries.
    sound: Vec<usize>,
    /// Sites of learners with the voter each is to replace, and whether it has caught up.
    learners: Vec<(usize, Option<NodeId>, bool)>,
    leader: Option<usize>,
    wanted: usize,
}

impl Diagnosis {
    /// Sites of voters that stay.
    fn kept(&self) -> Vec<usize> {
        let stays = |site: &usize| !self.leaving.iter().any(|(_, leaving)| leaving == site);
        self.voters.iter().copied().filter(stays).collect()
    }

    fn has_quorum(&self) -> bool {
        self.alive >= majority(self.voters.len())
    }

    fn is_at_risk(&self) -> bool {
        self.alive == majority(self.voters.len())
    }

    fn caught_up(&self) -> impl Iterator<Item = (usize, Option<NodeId>)> {
        self.learners.iter().filter(|(.., ready)| *ready).map(|(site, old, _)| (*site, *old))
    }
}

impl Planner<'_> {
    /// Plans the next step of every shard that needs repair.
    pub(crate) fn repair(&mut self) {
        let mut wanting: Vec<(Urgency, bool, bool, usize)> = Vec::new();
        for shard in 0..self.state.shards.len() {
            if let Some((urgency, is_led_well)) = self.want(shard) {
                // A shard that clients wait for is the newest, and would otherwise come last.
                wanting.push((urgency, !self.shard(shard).awaited, is_led_well, shard));
            }
        }
        wanting.sort_unstable();
        for (urgency, _, _, shard) in wanting {
            if let Some(action) = self.shard(shard).under_way {
                self.record_obstacle(shard, urgency, Obstacle::UnderWay(action));
                continue;
            }
            if self.busy[shard] {
                // It is being merged into its left neighbour.
                continue;
            }
            match self.step(shard, urgency) {
                Ok(Some((action, reason))) => self.issue(shard, urgency, action, reason),
                Ok(None) => {}
                Err(obstacle) => {
                    if matches!(obstacle, Obstacle::NoEligibleNode { .. }) {
                        self.note_stuck(shard);
                    }
                    self.record_obstacle(shard, urgency, obstacle);
                }
            }
        }
    }

    /// Records the shard's replicas that must leave but have nowhere to go.
    fn note_stuck(&mut self, shard: usize) {
        let diagnosis = self.diagnose(shard);
        // A learner or a returning node may still replace them.
        if diagnosis.learners.iter().any(|(site, ..)| self.sites[*site].takes)
            || self.eligible_node_may_return(shard)
        {
            return;
        }
        let space = self.shard(shard).space;
        let known = |(_, site): &&(Cause, usize)| *site < self.state.nodes.len();
        for &(cause, site) in diagnosis.leaving.iter().filter(known) {
            let node = self.id(site);
            let place = self.stuck.binary_search_by_key(&(node, space), |s| (s.node, s.space));
            match place {
                Ok(at) => self.stuck[at].replicas += 1,
                Err(at) => {
                    let mut zones = 0..self.zones.len() - 1;
                    let lacks_room = zones.any(|zone| {
                        let region = self.zones[zone].region;
                        self.rules_of(shard).allowed[region] && self.has_free_node(shard, zone)
                    });
                    let stuck = Stuck { node, space, replicas: 1, cause, lacks_room };
                    self.stuck.insert(at, stuck);
                }
            }
        }
    }

    /// Returns the urgency of the shard's repair, if it needs one, and whether its leader may stay.
    /// Does not allocate, as nearly all shards need nothing.
    fn want(&self, shard: usize) -> Option<(Urgency, bool)> {
        let wanted = self.rules_of(shard).wanted;
        let (mut voters, mut alive, mut learners) = (0, 0, 0);
        let (mut given_up, mut misplaced, mut draining) = (0, 0, 0);
        for (site, replica) in self.members(shard) {
            if !replica.votes() {
                learners += 1;
                continue;
            }
            let cause = self.cause_to_leave(shard, site);
            voters += 1;
            alive += usize::from(self.sites[site].alive);
            given_up += usize::from(cause == Some(Cause::Gone));
            misplaced += usize::from(cause == Some(Cause::Region));
            draining += usize::from(cause == Some(Cause::Drain));
        }
        let lacks = voters - given_up < wanted;
        let urgency = if alive < majority(voters)
            || ((lacks || given_up > 0) && alive == majority(voters) && wanted > 1)
        {
            Urgency::QuorumAtRisk
        } else if lacks {
            Urgency::UnderReplicated
        } else if misplaced > 0 {
            Urgency::Residency
        } else if draining > 0 {
            Urgency::Drain
        } else if voters > wanted {
            Urgency::Surplus
        } else if learners > 0 {
            Urgency::Finish
        } else if alive < voters {
            // The node may come back. No move results, but `explain` reports the wait.
            Urgency::UnderReplicated
        } else if !self.frozen[shard] && self.is_crowded(shard) {
            Urgency::Spread
        } else {
            return None;
        };
        let leader = self.leader(shard);
        Some((urgency, leader.is_none_or(|site| self.cause_to_leave(shard, site).is_none())))
    }

    fn is_crowded(&self, shard: usize) -> bool {
        let ideal = self.rules_of(shard).ideal;
        let mut sites = [0; 8];
        let mut count = 0;
        for (site, _) in self.members(shard) {
            if count == sites.len() {
                let all: Vec<usize> = self.members(shard).map(|(site, _)| site).collect();
                return worse_than(self.crowding(shard, &all), ideal);
            }
            sites[count] = site;
            count += 1;
        }
        worse_than(self.crowding(shard, &sites[..count]), ideal)
    }

    /// Returns why the voter at `site` must leave, if it must.
    fn cause_to_leave(&self, shard: usize, site: usize) -> Option<Cause> {
        let at = &self.sites[site];
        if at.given_up {
            Some(Cause::Gone)
        } else if !at.alive {
            None
        } else if !self.is_allowed(shard, site) {
            Some(Cause::Region)
        } else if at.draining {
            Some(Cause::Drain)
        } else {
            None
        }
    }

    fn diagnose(&self, shard: usize) -> Diagnosis {
        let leader = self.leader(shard);
        let mut diagnosis = Diagnosis {
            voters: Vec::new(),
            leaving: Vec::new(),
            alive: 0,
            sound: Vec::new(),
            learners: Vec::new(),
            leader,
            wanted: self.rules_of(shard).wanted,
        };
        for (site, replica) in self.members(shard) {
            if let Role::Learner { instead_of } = replica.role {
                diagnosis.learners.push((
                    site,
                    instead_of,
                    replica.caught_up && self.sites[site].alive,
                ));
                continue;
            }
            diagnosis.voters.push(site);
            diagnosis.leaving.extend(self.cause_to_leave(shard, site).map(|cause| (cause, site)));
            if self.sites[site].alive {
                diagnosis.alive += 1;
                if replica.caught_up {
                    diagnosis.sound.push(site);
                }
            }
        }
        diagnosis
            .leaving
            .sort_unstable_by_key(|(cause, site)| (*cause, Some(*site) == leader, *site));
        diagnosis
    }

    fn step(&self, shard: usize, urgency: Urgency) -> Step {
        let diagnosis = self.diagnose(shard);
        let count = diagnosis.voters.len();
        if !diagnosis.has_quorum() {
            return Err(Obstacle::QuorumLost { alive: diagnosis.alive, voters: count });
        }
        if diagnosis.leader.is_none() {
            return Err(Obstacle::NoLeader);
        }
        if let Some(step) = self.give_up_learner(shard, &diagnosis) {
            self.admit(shard, urgency)?;
            return Ok(Some(step));
        }
        if count < diagnosis.wanted {
            self.fill(shard, urgency, &diagnosis)
        } else if count > diagnosis.wanted {
            self.remove_surplus(shard, urgency, &diagnosis)
        } else if let Some((learner, instead_of)) = diagnosis.caught_up().next() {
            self.swap_in_learner(shard, urgency, &diagnosis, learner, instead_of)
        } else if let Some((learner, ..)) = diagnosis.learners.first() {
            // Leadership can move while the learner catches up.
            match self.lead_elsewhere(shard, &diagnosis) {
                Some(step) => step,
                None => Err(self.copying(*learner)),
            }
        } else if !diagnosis.leaving.is_empty() {
            self.replace(shard, urgency, &diagnosis)
        } else if diagnosis.alive < count {
            Err(self.may_return(&diagnosis))
        } else {
            self.spread(shard, urgency, &diagnosis)
        }
    }

    /// Removes a learner that can no longer serve its purpose. No quorum depends on it, so there is
    /// no delay, unless it has the only copy besides a sole voter's.
    fn give_up_learner(&self, shard: usize, diagnosis: &Diagnosis) -> Option<(Action, String)> {
        let (site, why) = diagnosis.learners.iter().find_map(|(site, instead_of, _)| {
            let at = &self.sites[*site];
            let replaces = instead_of.map(|node| self.site_of(node));
            let is_wanted = diagnosis.voters.len() < diagnosis.wanted
                || !diagnosis.leaving.is_empty()
                || replaces.is_some_and(|old| diagnosis.voters.contains(&old));
            let is_last_copy = diagnosis.voters.len() == 1
                && diagnosis.wanted > 1
                && diagnosis.caught_up().next().is_none();
            let why = if !at.alive && is_last_copy && !at.given_up && !at.draining {
                return None;
            } else if !at.alive {
                "is unreachable, and no quorum depends on it"
            } else if !self.is_allowed(shard, *site) {
                "is in a region that the space no longer allows"
            } else if at.draining {
                "is being drained"
            } else if !is_wanted || diagnosis.voters.len() > diagnosis.wanted {
                "is no longer needed"
            } else {
                return None;
            };
            Some((*site, why))
        })?;
        let text = format!("the learner on {} {why}", self.node_label(site));
        Some((Action::Remove { node: self.id(site) }, text))
    }

    /// Adds or promotes a replica of a shard with too few voters.
    fn fill(&self, shard: usize, urgency: Urgency, diagnosis: &Diagnosis) -> Step {
        let (count, wanted) = (diagnosis.voters.len(), diagnosis.wanted);
        let ready = diagnosis.caught_up().count();
        if let Some((site, _)) = diagnosis.caught_up().next() {
            let may_vote = count.is_multiple_of(2)
                || count + 1 == wanted
                || ready > 1
                || self.shard(shard).awaited;
            let sound = diagnosis.sound.len() + 1;
            if may_vote && sound >= majority(count + 1) {
                self.admit(shard, urgency)?;
                let text = format!(
                    "{} of {wanted} replicas vote, and the one on {} has caught up",
                    count,
                    self.node_label(site)
                );
                return Ok(Some((Action::Promote { node: self.id(site) }, text)));
            }
        }
        if count + diagnosis.learners.len() >= wanted {
            let filling = diagnosis.learners.iter().find(|(.., ready)| !ready);
            return Err(match filling {
                Some((site, ..)) => self.copying(*site),
                None => {
                    self.needed(diagnosis, diagnosis.leader.expect("checked before"), count + 1)
                }
            });
        }
        let mut kept = diagnosis.kept();
        kept.extend(diagnosis.learners.iter().map(|(site, ..)| *site));
        let found =
            self.admit_copy(shard, urgency).and_then(|()| self.choose_node(shard, &kept, None));
        let site = match (found, diagnosis.caught_up().next()) {
            (Err(Obstacle::NoEligibleNode { zones }), Some((learner, old))) => {
                // The learner cannot become an additional voter, but can replace one that must
                // leave.
                if !diagnosis.leaving.is_empty() && !self.eligible_node_may_return(shard) {
                    return self.swap_in_learner(shard, urgency, diagnosis, learner, old);
                }
                // Nor need a move that has begun, or the preferred leader region, wait for nodes.
                let old = old.filter(|old| diagnosis.voters.contains(&self.site_of(*old)));
                let old = old.or_else(|| self.yields_to_leader(shard, diagnosis, learner));
                if old.is_some() && diagnosis.leaving.is_empty() {
                    return self.swap_in_learner(shard, urgency, diagnosis, learner, old);
                }
                return Err(Obstacle::WouldBeEven { voters: count, wanted, zones });
            }
            (found, _) => found?,
        };
        let text = format!(
            "{count} of {wanted} replicas vote ({} alive); {}",
            diagnosis.alive,
            self.choice_reason(&kept, site)
        );
        Ok(Some((Action::AddReplica { node: self.id(site), instead_of: None }, text)))
    }

    /// Returns the voter to replace, if `learner` would be the first in the preferred leader region.
    fn yields_to_leader(
        &self,
        shard: usize,
        diagnosis: &Diagnosis,
        learner: usize,
    ) -> Option<NodeId> {
        let lacks_leader = |sites: &[usize]| self.crowding(shard, sites).no_leader;
        if !lacks_leader(&diagnosis.voters) || lacks_leader(&[learner]) {
            return None;
        }
        let old = diagnosis.voters.iter().min_by_key(|old| {
            let kept = Vec::from_iter(diagnosis.voters.iter().copied().filter(|it| it != *old));
            // A key that depended on the leader would change with the transfer that follows.
            self.crowding(shard, &kept)
        });
        old.map(|old| self.id(*old))
    }

    /// Whether an eligible node is unreachable but may return.
    fn eligible_node_may_return(&self, shard: usize) -> bool {
        let may_return = |site: &usize| {
            let at = &self.sites[*site];
            !at.alive && !at.given_up && !at.draining && at.weight > 0.0
        };
        let mut sites = (0..self.state.nodes.len()).filter(may_return);
        sites.any(|site| self.is_allowed(shard, site) && !self.holds(shard, site))
    }

    /// Removes the worst voter of a shard that has too many.
    fn remove_surplus(&self, shard: usize, urgency: Urgency, diagnosis: &Diagnosis) -> Step {
        self.admit(shard, urgency)?;
        let count = diagnosis.voters.len();
        let mut order = diagnosis.voters.clone();
        order.sort_by_cached_key(|site| {
            let cause = diagnosis.leaving.iter().find(|(_, leaving)| leaving == site);
            let others: Vec<usize> =
                diagnosis.voters.iter().copied().filter(|o| o != site).collect();
            let badness = (
                cause.map(|(cause, _)| Reverse(*cause)),
                !self.sites[*site].alive,
                !diagnosis.sound.contains(site),
                // A leadership transfer would keep the number of voters even for longer.
                count.is_multiple_of(2) && Some(*site) != diagnosis.leader,
                Reverse(self.crowding(shard, &others)),
                Some(*site) != diagnosis.leader,
                self.fullness(*site).to_bits(),
                *site,
            );
            Reverse(badness)
        });
        // Transfer leadership first, not between two removals while the number of voters is even.
        let (going, staying) = order.split_at(count - diagnosis.wanted);
        if let Some(leader) = diagnosis.leader.filter(|leader| going.contains(leader)) {
            let why = "its replica is surplus";
            if let Some(to) =
                self.successor(shard, diagnosis, leader, |site| staying.contains(&site))
            {
                return self.transfer_leadership(shard, leader, to, why);
            }
            if going[0] == leader {
                let to = self.successor(shard, diagnosis, leader, |_| true);
                let to = to.ok_or(Obstacle::NoSuccessor { leader: self.id(leader) })?;
                return self.transfer_leadership(shard, leader, to, why);
            }
        }
        let worst = going[0];
        let sound = diagnosis.sound.iter().filter(|site| **site != worst).count();
        let is_sound = diagnosis.sound.contains(&worst);
        if sound < majority(count - 1) || (is_sound && sound < diagnosis.wanted) {
            return Err(self.needed(diagnosis, worst, count - 1));
        }
        let text = format!(
            "{count} replicas vote ({} configured); {} is removed: {}",
            diagnosis.wanted,
            self.node_label(worst),
            self.removal_reason(shard, diagnosis, worst)
        );
        Ok(Some((Action::Remove { node: self.id(worst) }, text)))
    }

    /// Replaces a voter with a caught-up learner.
    fn swap_in_learner(
        &self,
        shard: usize,
        urgency: Urgency,
        diagnosis: &Diagnosis,
        learner: usize,
        instead_of: Option<NodeId>,
    ) -> Step {
        let meant = instead_of.map(|node| self.site_of(node));
        let leaving = |site: &usize| diagnosis.leaving.iter().any(|(_, leaving)| leaving == site);
        let old = match (meant, diagnosis.leaving.first()) {
            (Some(site), _) if leaving(&site) => site,
            (_, Some((_, site))) => *site,
            (Some(site), None) => site,
            (None, None) => unreachable!("learners without a purpose were given up"),
        };
        self.admit(shard, urgency)?;
        if Some(old) == diagnosis.leader && diagnosis.voters.len() > 1 {
            let to = self.successor(shard, diagnosis, old, |_| true);
            let to = to.ok_or(Obstacle::NoSuccessor { leader: self.id(old) })?;
            return self.transfer_leadership(shard, old, to, "its replica is about to be replaced");
        }
        let sound = diagnosis.sound.iter().filter(|site| **site != old).count() + 1;
        if sound < majority(diagnosis.voters.len()) {
            return Err(self.needed(diagnosis, old, diagnosis.voters.len()));
        }
        let text = format!(
            "the replica on {} has caught up and replaces {}: {}",
            self.node_label(learner),
            self.node_label(old),
            self.removal_reason(shard, diagnosis, old)
        );
        Ok(Some((Action::Replace { old: self.id(old), new: self.id(learner) }, text)))
    }

    /// Adds a learner to replace a voter that must leave.
    fn replace(&self, shard: usize, urgency: Urgency, diagnosis: &Diagnosis) -> Step {
        let (cause, old) = diagnosis.leaving[0];
        // Replacing an unreachable replica is more urgent than moving the leader.
        if cause != Cause::Gone
            && let Some(step) = self.lead_elsewhere(shard, diagnosis)
        {
            return step;
        }
        let kept = diagnosis.kept();
        self.admit_copy(shard, urgency)?;
        let site = self.choose_node(shard, &kept, None)?;
        let text = format!(
            "{}; {}",
            self.removal_reason(shard, diagnosis, old),
            self.choice_reason(&kept, site)
        );
        let action = Action::AddReplica { node: self.id(site), instead_of: Some(self.id(old)) };
        Ok(Some((action, text)))
    }

    /// Improves the spread of an otherwise healthy shard.
    fn spread(&self, shard: usize, urgency: Urgency, diagnosis: &Diagnosis) -> Step {
        let now = self.crowding(shard, &diagnosis.voters);
        let (mut best, mut could_be) = (None, false);
        for old in &diagnosis.voters {
            let kept: Vec<usize> = diagnosis.voters.iter().copied().filter(|o| o != old).collect();
            for zone in 0..self.zones.len() - 1 {
                let crowding = self.crowding_with(shard, &kept, zone);
                if crowding >= now || !self.rules_of(shard).allowed[self.zones[zone].region] {
                    continue;
                }
                let found = (crowding, Some(*old) == diagnosis.leader, *old);
                if best.is_none_or(|best| found < best) {
                    could_be |= self.has_free_node(shard, zone);
                    if self.has_place(shard, zone) {
                        best = Some(found);
                    }
                }
            }
        }
        let Some((crowding, _, old)) = best else {
            if !could_be {
                return Ok(None);
            }
            let zones = self.refusals_if_watched(shard, true);
            return Err(Obstacle::NoEligibleNode { zones });
        };
        self.admit_copy(shard, urgency)?;
        let kept: Vec<usize> = diagnosis.voters.iter().copied().filter(|o| *o != old).collect();
        let site = self.choose_node(shard, &kept, Some(now))?;
        let text = format!(
            "{} in {}; after the move, {} in {}: {}",
            counted(self.in_zone(&diagnosis.voters, old), "replica"),
            self.place(old),
            self.in_zone(&kept, site) + 1,
            self.place(site),
            if crowding.no_leader != now.no_leader {
                "the preferred leader region gets a replica"
            } else if crowding.region_pairs < now.region_pairs {
                "the replicas span more regions"
            } else if crowding.zone_pairs == now.zone_pairs {
                "all majorities of the space are in one region"
            } else {
                "fewer replicas share a zone"
            }
        );
        let action = Action::AddReplica { node: self.id(site), instead_of: Some(self.id(old)) };
        Ok(Some((action, text)))
    }

    /// Whether a zone could take a replica of `shard`, now or when it is less busy.
    fn has_place(&self, shard: usize, zone: usize) -> bool {
        let mut sites = self.zones[zone].emptiest.iter();
        sites.any(|(_, site)| self.has_free_space(shard, *site) && !self.holds(shard, *site))
    }

    /// Whether a zone has an eligible node, ignoring free space.
    fn has_free_node(&self, shard: usize, zone: usize) -> bool {
        self.zones[zone].emptiest.iter().any(|(_, site)| !self.holds(shard, *site))
    }

    // --- leaders -----------------------------------------------------------------------------------

    /// Transfers leadership off a node that the shard must leave, if there is a successor.
    fn lead_elsewhere(&self, shard: usize, diagnosis: &Diagnosis) -> Option<Step> {
        let leader = diagnosis.leader?;
        let (cause, _) = diagnosis.leaving.iter().find(|(_, site)| *site == leader)?;
        let stays = |site| self.cause_to_leave(shard, site).is_none();
        let to = self.successor(shard, diagnosis, leader, stays)?;
        let why = match cause {
            Cause::Region => "the space no longer allows its region",
            Cause::Drain | Cause::Gone => "it is draining, and leaderships move first",
        };
        Some(self.transfer_leadership(shard, leader, to, why))
    }

    fn transfer_leadership(&self, shard: usize, from: usize, to: usize, why: &str) -> Step {
        self.admit(shard, Urgency::Drain)?;
        self.admit_transfers_of(from)?;
        self.admit_transfers_of(to)?;
        let text = format!("{} leads: {why}", self.node_label(from));
        Ok(Some((Action::Transfer { from: self.id(from), to: self.id(to) }, text)))
    }

    /// Chooses the next leader among the voters that `may` accepts. Prefers one that stays, then
    /// the preferred region, then the fewest leaderships.
    fn successor(
        &self,
        shard: usize,
        diagnosis: &Diagnosis,
        from: usize,
        may: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let region = self.home_region(shard);
        let others = diagnosis.sound.iter().copied().filter(|site| *site != from && may(*site));
        others.min_by_key(|site| {
            let at = &self.sites[*site];
            let leads = at.leads[0] / at.weight.max(1.0);
            let is_elsewhere = region.is_some_and(|region| region != at.region);
            let is_unfit = !at.takes || at.resigned;
            (
                self.cause_to_leave(shard, *site),
                is_unfit,
                is_elsewhere,
                leads.max(0.0).to_bits(),
                *site,
            )
        })
    }
}

/// Whether any component exceeds its lower bound in `ideal`.
fn worse_than(crowding: Crowding, ideal: Crowding) -> bool {
    crowding.zone_pairs > ideal.zone_pairs
        || crowding.no_leader
        || crowding.in_minority > ideal.in_minority
        || crowding.region_pairs > ideal.region_pairs
}

fn majority(voters: usize) -> usize {
    voters / 2 + 1
}
