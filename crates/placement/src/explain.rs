//! Explains a shard's placement, its problems and its next move.

use crate::limits::Limits;
use crate::moves::{Action, Move, Urgency};
use crate::obstacle::Obstacle;
use crate::planner::Planner;
use crate::state::{Health, Invalid, LeaderPreference, Name, Replica, Role, Shard, State};
use crate::text::{bytes, counted, named, seconds};
use crate::work::Work;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use std::fmt;

/// The result of [`crate::explain`]. Displays as several lines of text.
#[derive(Clone, Debug, PartialEq)]
pub struct Explanation {
    /// The shard.
    pub shard: ShardId,
    /// The name of its space.
    pub space: Name,
    /// Its first and last slot.
    pub slots: (u16, u16),
    /// Bytes of one replica.
    pub bytes: u64,
    /// Requests per second.
    pub load: u64,
    /// What they cost, if that is measured.
    pub work: Option<Work>,
    /// The configured number of voters.
    pub wanted: usize,
    /// Its replicas.
    pub replicas: Vec<Placed>,
    /// The rules behind the placement.
    pub because: Vec<String>,
    /// Changes that are due but blocked, most urgent first.
    pub problems: Vec<Problem>,
    /// What happens next.
    pub next: Next,
}

/// A replica and the state of its node.
#[derive(Clone, Debug, PartialEq)]
pub struct Placed {
    /// The node's id.
    pub node: NodeId,
    /// The node's name; empty if the node is unknown.
    pub name: Name,
    /// The node's region; empty if the node is unknown.
    pub region: Name,
    /// The node's zone; empty if the node is unknown.
    pub zone: Name,
    /// Whether it votes.
    pub votes: bool,
    /// Whether it leads.
    pub leads: bool,
    /// Whether it has nearly all entries.
    pub caught_up: bool,
    /// What is wrong with it.
    pub faults: Vec<String>,
    /// The node's replicas, bytes and load per unit of weight, each in percent of the mean.
    pub fullness_percent: [f64; 3],
    /// Whether it is a reader.
    pub is_reader: bool,
}

/// A change that is due but blocked.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    /// Why the change is due.
    pub urgency: Urgency,
    /// What blocks it.
    pub obstacle: Obstacle,
}

/// What happens next to a shard.
#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    /// Nothing: the shard is correctly placed.
    Nothing,
    /// Nothing, until [`Explanation::problems`] are solved.
    Hindered,
    /// This move is in progress.
    UnderWay(Action),
    /// This move starts in the next round.
    Move(Move),
    /// The shard will be merged into its left neighbour.
    MergedInto(ShardId),
}

pub(crate) fn explain(
    state: &State,
    limits: &Limits,
    shard: ShardId,
) -> Result<Option<Explanation>, Invalid> {
    let at = state.shards.binary_search_by_key(&shard, |shard| shard.id).ok();
    let mut planner = Planner::new(state, limits, at)?;
    let Some(at) = at else { return Ok(None) };
    // Describe the nodes before planning changes their totals.
    let (replicas, because) = (planner.placed(at), planner.because(at));
    planner.run();
    let planned = planner.moves().iter().find(|planned| concerns(planned, shard)).cloned();
    let found = &state.shards[at];
    let mut notes = std::mem::take(&mut planner.notes);
    notes.sort_by_key(|(urgency, _)| *urgency);
    let problems: Vec<Problem> =
        notes.into_iter().map(|(urgency, obstacle)| Problem { urgency, obstacle }).collect();
    let next = match (planned, found.under_way) {
        (Some(planned), _) if planned.shard == shard => Next::Move(planned),
        (Some(planned), _) => Next::MergedInto(planned.shard),
        (None, Some(action)) => Next::UnderWay(action),
        (None, None) if problems.is_empty() => Next::Nothing,
        (None, None) => Next::Hindered,
    };
    let space = planner.space(at);
    Ok(Some(Explanation {
        shard,
        space: space.name.clone(),
        slots: (found.first, found.last),
        bytes: found.bytes,
        load: found.load,
        work: found.work,
        wanted: usize::from(space.replicas),
        replicas,
        because,
        problems,
        next,
    }))
}

fn concerns(planned: &Move, shard: ShardId) -> bool {
    planned.shard == shard || planned.action == Action::Merge { with: shard }
}

impl Planner<'_> {
    fn placed(&self, shard: usize) -> Vec<Placed> {
        let of = self.shard(shard);
        let readers = of.readers.iter().map(|reader| {
            let (node, role) = (reader.node, Role::Learner { instead_of: None });
            Replica { node, role, caught_up: reader.caught_up }
        });
        let placed = of.replicas.iter().cloned().chain(readers).map(|replica| {
            let site = self.site_of(replica.node);
            let node = self.state.nodes.get(site);
            let name = |part: fn(&crate::Node) -> &Name| {
                node.map_or_else(|| Name::from(""), |node| part(node).clone())
            };
            Placed {
                node: replica.node,
                name: name(|node| &node.name),
                region: name(|node| &node.region),
                zone: name(|node| &node.zone),
                votes: replica.votes(),
                leads: of.leader == Some(replica.node),
                caught_up: replica.caught_up,
                faults: self.faults(shard, site, of, &replica),
                fullness_percent: self.percent_of_mean(site),
                is_reader: self.has_reader(shard, site),
            }
        });
        placed.collect()
    }

    fn faults(&self, shard: usize, site: usize, of: &Shard, replica: &Replica) -> Vec<String> {
        let is_reader = self.has_reader(shard, site);
        let mut faults = Vec::new();
        match self.state.nodes.get(site) {
            None => faults.push("its node is no longer a member".to_owned()),
            Some(node) => {
                if let Health::Gone { since } = node.health {
                    let gone = seconds(self.state.now.saturating_sub(since));
                    faults.push(format!("its node has been unreachable for {gone}"));
                }
                if node.draining {
                    faults.push("its node is draining".to_owned());
                }
                if node.resigned {
                    faults.push(
                        "its node recently gave up its leaderships and is avoided as a leader"
                            .into(),
                    );
                }
                if !is_reader && !self.is_allowed(shard, site) {
                    faults
                        .push(format!("region {} is not allowed for voters", named(&node.region)));
                }
            }
        }
        if !replica.caught_up {
            faults.push("it is still catching up".to_owned());
        }
        if let Role::Learner { instead_of } = replica.role
            && !is_reader
        {
            faults.push(match instead_of {
                Some(old) => format!("it will replace the voter on node {old}"),
                None => "it will be promoted to voter".to_owned(),
            });
        }
        if let Some(Action::Remove { node } | Action::Replace { old: node, .. }) = of.under_way
            && node == replica.node
        {
            faults.push("it is being removed".to_owned());
        }
        faults
    }

    /// Describes the rules behind the shard's placement.
    fn because(&self, shard: usize) -> Vec<String> {
        let (of, space) = (self.shard(shard), self.space(shard));
        let mut because = Vec::new();
        let voters: Vec<usize> =
            self.members(shard).filter(|(_, r)| r.votes()).map(|(site, _)| site).collect();
        let count = |mut places: Vec<usize>| {
            places.sort_unstable();
            places.dedup();
            places.len()
        };
        let takes = |site: &usize| self.sites[*site].takes && self.is_allowed(shard, *site);
        let open: Vec<usize> = (0..self.sites.len()).filter(takes).collect();
        because.push(format!(
            "{} of {}, in {} and {}; the space could use {} in {} and {}",
            voters.len(),
            counted(usize::from(space.replicas), "replica"),
            counted(count(voters.iter().map(|site| self.sites[*site].zone).collect()), "zone"),
            counted(count(voters.iter().map(|site| self.sites[*site].region).collect()), "region"),
            counted(open.len(), "node"),
            counted(count(open.iter().map(|site| self.sites[*site].zone).collect()), "zone"),
            counted(count(open.iter().map(|site| self.sites[*site].region).collect()), "region"),
        ));
        if !space.regions.is_empty() {
            because.push(format!("its data may only be in {}", space.regions.join(", ")));
        }
        if !space.voters.is_empty() {
            because.push(format!("its voters may only be in {}", space.voters.join(", ")));
        }
        if !space.readers.is_empty() {
            let regions = space.readers.join(", ");
            because.push(format!(
                "each of these regions gets a reader unless it has a voter: {regions}"
            ));
        }
        let wish = match &space.leader {
            LeaderPreference::Anywhere => "its leader may be anywhere".to_owned(),
            LeaderPreference::Region(region) => format!("its leader should be in region {region}"),
            LeaderPreference::FollowLoad => match &of.origin {
                Some(origin) => format!("its leader follows the load, which is in region {origin}"),
                None => "its leader follows the load, whose origin is not known yet".to_owned(),
            },
        };
        let leads = self.leader(shard).map_or_else(
            || "no leader is known".to_owned(),
            |site| {
                let (leads, mean) = (self.sites[site].leads[0], self.lead_means[0]);
                format!(
                    "the leader is {}, which leads {} (mean {mean:.1})",
                    self.node_label(site),
                    counted(leads as usize, "shard")
                )
            },
        );
        because.push(format!("{wish}; {leads}"));
        let unmet = self.why_led_elsewhere(shard);
        because.extend(unmet.map(|why| format!("it is led from another region: {why}")));
        because
    }

    fn why_led_elsewhere(&self, shard: usize) -> Option<&'static str> {
        let region = match &self.space(shard).leader {
            LeaderPreference::Anywhere => return None,
            LeaderPreference::Region(region) => region,
            LeaderPreference::FollowLoad => self.shard(shard).origin.as_ref()?,
        };
        let is_there = |site: usize| self.regions[self.sites[site].region] == *region;
        let leader = self.leader(shard).filter(|leader| !is_there(*leader))?;
        let takes = |site: usize| is_there(site) && self.sites[site].takes;
        let voters = || self.members(shard).filter(|(site, it)| it.votes() && takes(*site));
        Some(if !(0..self.sites.len()).any(takes) {
            "the preferred one has no node that is alive and not draining"
        } else if voters().next().is_none() {
            "the preferred one has no usable voter yet"
        } else if voters().all(|(site, _)| self.sites[site].resigned) {
            "the voters in the preferred one recently gave up their leaderships"
        } else if !self.fit_to_lead(shard, leader).any(is_there) {
            "the voters in the preferred one are catching up"
        } else if self.shard(shard).migrating {
            "a transfer would restart its migration"
        } else {
            "a transfer is due"
        })
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "shard {} of space {}: slots {} to {}, {}, {} requests/s",
            self.shard,
            self.space,
            self.slots.0,
            self.slots.1,
            bytes(self.bytes),
            self.load
        )?;
        for placed in &self.replicas {
            writeln!(f, "  {placed}")?;
        }
        if let Some(work) = self.work {
            writeln!(f, "  {work}")?;
        }
        writeln!(f, "placement rules")?;
        for text in &self.because {
            writeln!(f, "  {text}")?;
        }
        if !self.problems.is_empty() {
            writeln!(f, "problems")?;
            for problem in &self.problems {
                writeln!(f, "  {}: {}", problem.urgency, problem.obstacle)?;
            }
        }
        write!(f, "next: {}", self.next)
    }
}

impl fmt::Display for Placed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match (self.leads, self.votes) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) if self.is_reader => "reader",
            (false, false) => "learner",
        };
        let [replicas, data, load] = self.fullness_percent;
        write!(
            f,
            "node {} ({}), region {}, zone {}: {role}; relative to the mean: replicas \
             {replicas:.0} %, bytes {data:.0} %, load {load:.0} %",
            self.node,
            self.name,
            named(&self.region),
            named(&self.zone)
        )?;
        self.faults.iter().try_for_each(|fault| write!(f, "; {fault}"))
    }
}

impl fmt::Display for Next {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("nothing, the shard is correctly placed"),
            Self::Hindered => f.write_str("nothing until the problems above are resolved"),
            Self::UnderWay(action) => write!(f, "in progress: {action}"),
            Self::Move(planned) => {
                write!(f, "{} ({}: {})", planned.action, planned.urgency, planned.reason)
            }
            Self::MergedInto(shard) => write!(f, "merge into shard {shard}"),
        }
    }
}
