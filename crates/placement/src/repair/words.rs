//! Builds the reasons and obstacles of repair moves.

use super::Diagnosis;
use crate::moves::Cause;
use crate::obstacle::Obstacle;
use crate::planner::Planner;
use crate::state::Health;
use crate::text::{counted, named, seconds};

impl Planner<'_> {
    pub(super) fn copying(&self, site: usize) -> Obstacle {
        Obstacle::Copying { node: self.id(site) }
    }

    pub(super) fn needed(&self, diagnosis: &Diagnosis, site: usize, voters: usize) -> Obstacle {
        let sound = diagnosis.sound.iter().filter(|other| **other != site).count();
        Obstacle::Needed { node: self.id(site), voters, sound, wanted: diagnosis.wanted }
    }

    pub(super) fn may_return(&self, diagnosis: &Diagnosis) -> Obstacle {
        let gone = diagnosis.voters.iter().find(|site| !self.sites[**site].alive);
        self.node_may_return(*gone.expect("a voter is unreachable"))
    }

    pub(crate) fn node_may_return(&self, site: usize) -> Obstacle {
        Obstacle::MayReturn {
            node: self.id(site),
            gone_ms: self.gone_ms(site).unwrap_or(0),
            after_ms: self.limits.repair_after_ms,
        }
    }

    pub(super) fn gone_ms(&self, site: usize) -> Option<u64> {
        match self.state.nodes.get(site)?.health {
            Health::Alive => None,
            Health::Gone { since } => Some(self.state.now.saturating_sub(since)),
        }
    }

    /// Describes why the voter at `site` is removed.
    pub(super) fn removal_reason(
        &self,
        shard: usize,
        diagnosis: &Diagnosis,
        site: usize,
    ) -> String {
        let name = self.node_label(site);
        let cause =
            diagnosis.leaving.iter().find(|(_, leaving)| *leaving == site).map(|(cause, _)| *cause);
        match cause {
            Some(Cause::Gone) => {
                let gone = self.gone_ms(site).map_or("permanently".into(), |ms| {
                    let after = seconds(self.limits.repair_after_ms);
                    let gone = seconds(ms);
                    match self.sites[site].draining {
                        true => format!("for {gone} and is draining"),
                        false => format!("for {gone} (replaced after {after})"),
                    }
                });
                let (alive, voters) = (diagnosis.alive, diagnosis.voters.len());
                let risk = if diagnosis.is_at_risk() {
                    ", and one more failure would lose the quorum"
                } else {
                    ""
                };
                format!("{name} has been gone {gone}; {alive} of {voters} voters are alive{risk}")
            }
            Some(Cause::Region) => format!(
                "{name} is in region {}, which space {} does not allow for voters",
                named(&self.regions[self.sites[site].region]),
                self.space(shard).name
            ),
            Some(Cause::Drain) => format!(
                "{name} is draining and has {} left",
                counted(self.sites[site].holds[0] as usize, "replica")
            ),
            None if !self.sites[site].alive => format!("{name} cannot be reached"),
            None => format!(
                "{name} is {} and shares {} with {}",
                self.fullness_text(site),
                self.place(site),
                counted(self.in_zone(&diagnosis.voters, site).saturating_sub(1), "other voter")
            ),
        }
    }

    /// Describes why `site` gets the new replica.
    pub(super) fn choice_reason(&self, kept: &[usize], site: usize) -> String {
        let others = self.in_zone(kept, site);
        let shared = match others {
            0 => "which has no other replica".to_owned(),
            n => format!("which has {n} of the other replicas, the fewest possible"),
        };
        format!(
            "chose {} in {}, {shared}; the node is {}",
            self.node_label(site),
            self.place(site),
            self.fullness_text(site)
        )
    }

    /// Describes how full a node is relative to the mean.
    pub(crate) fn fullness_text(&self, site: usize) -> String {
        let percent = self.percent_of_mean(site).iter().sum::<f64>() / crate::planner::HOLDS as f64;
        format!("at {percent:.0} % of the mean")
    }

    pub(super) fn place(&self, site: usize) -> String {
        let at = &self.sites[site];
        format!(
            "zone {} of region {}",
            named(&self.zones[at.zone].name),
            named(&self.regions[at.region])
        )
    }

    pub(super) fn in_zone(&self, sites: &[usize], like: usize) -> usize {
        let zone = self.sites[like].zone;
        sites.iter().filter(|site| self.sites[**site].zone == zone).count()
    }
}
