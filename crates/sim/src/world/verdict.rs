//! Checks the verdict of `quorate status` against the truth. It must not rely on a node, disk or link that
//! has been faulty for [`DELAY_US`], and it must be healthy again once the faults have ended.

use super::World;
use crate::fault::Fault::{ClockJump, ClockStep, Sleep};
use crate::queue::{Micros, SECOND};
use quorate_base::ids::NodeId;
use quorate_client::health::{Problem, problems};
use quorate_client::survey::Survey;
use quorate_client::verdict::{Group, Progress, Serves, readiness};
use quorate_cluster::status::LinkFacts;
use quorate_cluster::status::{NodeStatus, RuntimeFacts};
use std::collections::{BTreeMap, BTreeSet};

/// How long the verdict may overlook a fault (`docs/monitoring.md`).
const DELAY_US: Micros = 5 * SECOND;

/// How long a cluster without faults may take to become healthy.
const RECOVERY_SECONDS_MAX: u32 = 120;

/// A fault that the verdict must reflect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outage {
    /// It is stopped or paused.
    Process(NodeId),
    /// It completes no write.
    Disk(NodeId),
    /// No packet gets from the first node to the second.
    Link(NodeId, NodeId),
}

/// The truth, and the state that a runtime keeps for its node's status.
#[derive(Default)]
pub(super) struct Monitor {
    /// The current outages, and when each began.
    outages: BTreeMap<Outage, Micros>,
    /// By node and incarnation.
    progress: BTreeMap<(usize, u32), Progress>,
    /// The incarnation of each machine at the last sample.
    lives: BTreeMap<usize, u32>,
    next_at: Micros,
}

impl World {
    /// Tracks the outages, and checks the verdict once a second.
    pub(super) fn watch_verdict(&mut self) {
        if self.is_manual() {
            return;
        }
        // A restart ends the wait for a write, also if it falls between two samples.
        for (node, machine) in self.machines.iter().enumerate().take(self.shape.nodes) {
            if self.monitor.lives.insert(node, machine.life) != Some(machine.life) {
                self.monitor.outages.remove(&Outage::Disk(machine.id()));
            }
        }
        let since = |it| (it, self.monitor.outages.get(&it).copied().unwrap_or(self.now));
        self.monitor.outages = self.outages().into_iter().map(since).collect();
        if self.now < self.monitor.next_at {
            return;
        }
        self.monitor.next_at = self.now + SECOND;
        let statuses = self.statuses();
        let old = self.monitor.outages.iter().filter(|(_, since)| **since + DELAY_US <= self.now);
        let old = BTreeSet::from_iter(old.map(|(outage, _)| *outage));
        if old.is_empty() {
            return;
        }
        *self.happened.entry("verdicts checked during faults").or_default() += 1;
        for own in &statuses {
            // The command line may also reach the other side of a partition, through its client ports.
            for survey in [self.survey(own, &statuses, false), self.survey(own, &statuses, true)] {
                if let Err(what) = check(&survey, own, &old) {
                    return self.violate(format!(
                        "the verdict at node {} overlooks {old:?}: {what}",
                        own.node
                    ));
                }
            }
        }
    }

    /// Forgets the outage of a link that was repaired, however briefly.
    pub(super) fn note_mended(&mut self, from: usize, to: usize) {
        self.monitor.outages.remove(&Outage::Link(from as NodeId + 1, to as NodeId + 1));
    }

    /// Waits until every node calls the cluster healthy, and itself ready.
    pub(super) fn await_healthy(&mut self) {
        for _ in 0..RECOVERY_SECONDS_MAX {
            if self.violation.is_some() || self.complaints().is_empty() {
                return;
            }
            self.run_until(self.now + SECOND);
        }
        let complaints = Vec::from_iter(self.complaints()).join("; ");
        self.violate(format!(
            "liveness: not healthy {RECOVERY_SECONDS_MAX} s after the faults ended: {complaints}"
        ));
    }

    fn complaints(&mut self) -> BTreeSet<String> {
        let (statuses, mut all) = (self.statuses(), BTreeSet::new());
        for own in &statuses {
            let survey = self.survey(own, &statuses, false);
            let found = problems(&survey).into_iter().filter(|it| !self.has_lasting_cause(it));
            all.extend(found.map(|it| it.what));
            // A mute liar does not request the blocks that it lacks, and rightly calls itself behind.
            let mut own = own.clone();
            own.byzantine.retain(|_| !self.byzantine.is_mute(own.node as usize - 1));
            all.extend(readiness::ready(&own, &survey));
        }
        all
    }

    /// Whether a problem reports a fault that never ends: a clock that has jumped or paused, or a faulty member of a
    /// byzantine space.
    fn has_lasting_cause(&self, problem: &Problem) -> bool {
        let has_jumped = self.faults.iter().any(|it| {
            matches!(it.fault, ClockJump { .. } | ClockStep { .. } | Sleep { is_hidden: true, .. })
        });
        match problem.kind {
            "clock" => has_jumped,
            "byzantine" => {
                has_jumped || self.shape.byzantine.as_ref().is_some_and(|it| !it.faulty.is_empty())
            }
            _ => false,
        }
    }

    fn outages(&self) -> Vec<Outage> {
        let members = Vec::from_iter((0..self.shape.nodes).filter(|it| self.is_member(*it)));
        let mut all = Vec::new();
        for &node in &members {
            let machine = &self.machines[node];
            if !self.is_awake(node) {
                all.push(Outage::Process(machine.id()));
                continue;
            }
            // The simulated runtime does not probe an idle disk.
            if machine.disk_fault.stalled_until > self.now && self.awaits_journal(node) {
                all.push(Outage::Disk(machine.id()));
            }
            let cut = members
                .iter()
                .filter(|it| **it != node && self.is_awake(**it) && self.net.is_cut(node, **it));
            all.extend(cut.map(|peer| Outage::Link(machine.id(), *peer as NodeId + 1)));
        }
        all
    }

    fn is_awake(&self, node: usize) -> bool {
        self.machines[node].process.is_some() && self.machines[node].paused_until <= self.now
    }

    fn awaits_journal(&self, node: usize) -> bool {
        let (machine, mut slots) =
            (&self.machines[node], self.machines[node].process.iter().flat_map(|it| &it.slots));
        slots
            .any(|it| it.worker.status(machine.clock.read(self.now)).stats.now.frames_in_flight > 0)
    }

    /// Returns the statuses of the members that can answer.
    fn statuses(&mut self) -> Vec<NodeStatus> {
        let nodes = Vec::from_iter(
            (0..self.shape.nodes).filter(|it| self.is_member(*it) && self.is_awake(*it)),
        );
        let status = |node: usize| {
            let machine = &self.machines[node];
            let (slots, time) = (&machine.process.as_ref()?.slots, machine.clock.read(self.now));
            let tunnel = |peer| {
                let through = Some(self.id(self.net.carrier(node, peer)?));
                Some(LinkFacts { node: self.id(peer), through, ..LinkFacts::default() })
            };
            let runtime = RuntimeFacts {
                byzantine: Vec::from_iter(self.byzantine_status(node)),
                links: (0..self.shape.nodes).filter_map(tunnel).collect(),
                ..RuntimeFacts::default()
            };
            let workers = slots.iter().map(|slot| slot.worker.status(time));
            let mut status = NodeStatus::new(&slots[0].worker.config(), workers, Some(runtime))?;
            status.waits =
                self.monitor.progress.entry((node, machine.life)).or_default().note(&status);
            Some(status)
        };
        nodes.into_iter().filter_map(status).collect()
    }

    fn survey(&self, own: &NodeStatus, all: &[NodeStatus], uses_client_ports: bool) -> Survey {
        let answers = |other: &&NodeStatus| {
            own.peers.iter().filter(|peer| peer.node == other.node).any(|peer| {
                let (a, b) = (own.node as usize - 1, peer.node as usize - 1);
                uses_client_ports
                    || peer.up && (peer.through.is_some() || !self.net.is_broken(a, b))
            })
        };
        Survey::by_node(own.clone(), all.iter().filter(answers).cloned())
    }
}

/// Fails if the survey's verdict is better than `outages` allow.
fn check(survey: &Survey, own: &NodeStatus, outages: &BTreeSet<Outage>) -> Result<(), String> {
    // A standalone node has the number 0.
    let works = |node: NodeId| {
        [Outage::Process, Outage::Disk].iter().all(|of| !outages.contains(&of(node.max(1))))
    };
    let talk = |a, b| {
        works(a)
            && works(b)
            && !outages.contains(&Outage::Link(a, b))
            && !outages.contains(&Outage::Link(b, a))
    };
    let known = || survey.nodes.iter().map(|it| it.node);
    if problems(survey).is_empty() && known().any(|a| known().any(|b| !talk(a, b))) {
        return Err("it is healthy".into());
    } else if !works(own.node) && !own.disk.full && readiness::serving(own).is_empty() {
        return Err(format!("its probe passes, with a write of {} ms", own.disk.stalled_ms));
    }
    // Whether some voter reaches enough others after any `failures` of them, tried exhaustively.
    let survives = |group: &Group, failures: usize| {
        let mut subsets =
            (0_u32..1 << group.voters.len()).filter(|it| it.count_ones() as usize == failures);
        subsets.all(|failed| {
            let rest = || {
                group.voters.iter().enumerate().filter(|it| failed >> it.0 & 1 == 0).map(|it| *it.1)
            };
            // A carrier that is no voter could fail too, so tunnels count only without failures.
            let carries = |a, b, it| failures == 0 && talk(a, it) && talk(it, b);
            let reaches =
                |a, b| talk(a, b) || survey.tunnel(a, b).is_some_and(|it| carries(a, b, it));
            rest().any(|a| rest().filter(|b| reaches(a, *b)).count() >= group.needed)
        })
    };
    for space in survey.verdict() {
        for (led, group) in space.shards.iter().filter(|it| it.1.serves == Serves::Yes) {
            if !survives(group, group.spare()) {
                return Err(format!(
                    "shard {} is said to survive {} failures: {group:?}",
                    led.shard.shard,
                    group.spare()
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::Trace;
    use crate::{Fault, Options, Planned, Shape, load};

    #[test]
    #[ignore = "long"]
    fn the_verdict_reflects_each_outage_and_a_stale_one_is_caught() {
        let for_us = 8 * SECOND;
        for fault in [
            Fault::DiskStall { node: 2, for_us },
            Fault::Pause { node: 2, for_us },
            Fault::Cut { pairs: vec![(1, 2)], for_us },
        ] {
            let options = Options {
                nodes: Some(3),
                shards: Some(1),
                clients: Some(1),
                kinds: Vec::new(),
                ..Options::default()
            };
            let clients =
                load::Options { clients: 1, pause_max_us: SECOND / 5, ..Default::default() };
            let (load, faults) = (
                load::by_name("counters", clients).unwrap(),
                vec![Planned { at: 3 * SECOND, fault }],
            );
            let mut world = World::new(0, Shape::draw(0, &options), faults, load, Trace::default());
            world.run_until(2 * SECOND);
            let stale = world.statuses();
            world.run_until(3 * SECOND + for_us - 1);
            assert!(world.happened.contains_key("verdicts checked during faults"));
            let outages = BTreeSet::from_iter(world.outages());
            assert!(check(&world.survey(&stale[0], &stale, true), &stale[0], &outages).is_err());
            world.await_healthy();
            assert_eq!(world.violation, None);
        }
    }
}
