//! Starts and ends faults.

use super::{What, World};
use crate::fault::{Fault, Noise};
use crate::journal::FreeSpace;
use crate::machine::End;
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::table::Outage;
use crate::trace::NoteKind;
use quorate_cluster::elections::name_of;

/// By this time into a star partition, earlier requests are answered and Paxos has elected a
/// leader.
const STAR_SETTLES_US: Micros = 2 * SECOND;

/// The longest duration of a fault.
pub(crate) const LAST_MAX: Micros = 8 * SECOND;

/// The end, or the next phase, of an active fault.
#[derive(Clone, Debug)]
pub(crate) enum Ending {
    MemoryShort {
        node: usize,
    },
    Cut(Vec<(usize, usize)>),
    /// Starts counting replies in a star partition, which ends at `until`.
    Star {
        pairs: Vec<(usize, usize)>,
        until: Micros,
    },
    /// Ends a star partition. `before` holds the reply and error counts at the start of counting.
    StarEnds {
        pairs: Vec<(usize, usize)>,
        before: (u64, u64),
    },
    /// Toggles a flapping partition that has `times` cycles left.
    Flap {
        pairs: Vec<(usize, usize)>,
        period_us: Micros,
        times: u32,
        on: bool,
    },
    Noise(Noise),
    SlowLink {
        a: usize,
        b: usize,
        extra_us: i64,
    },
    ClockStep {
        node: usize,
        by_us: i64,
    },
    DiskFull {
        node: usize,
    },
    ReadErrors(Vec<Outage>),
}

impl World {
    pub(crate) fn begin_fault(&mut self, nth: usize) {
        let planned = self.faults[nth].clone();
        if self.healed || !self.allows(&planned.fault) {
            return;
        }
        self.note_views();
        let now = self.now;
        self.last_fault_at = Some(now);
        self.trace.add([now, nth as u64, 22]);
        self.trace.record(now, || NoteKind::Fault {
            node: node_of(&planned.fault),
            what: planned.to_string(),
        });
        *self.happened.entry(planned.fault.name()).or_default() += 1;
        let is_of_clock = matches!(
            planned.fault,
            Fault::ClockJump { .. } | Fault::ClockStep { .. } | Fault::ClockDrift { .. }
        );
        if let Some(node) = node_of(&planned.fault).filter(|_| !is_of_clock) {
            self.machines[node].able_since = None;
        }
        self.inflict(planned.fault);
    }

    /// Whether a fault has a target and stays within the fault model.
    fn allows(&self, fault: &Fault) -> bool {
        let runs = |node: usize| self.machines[node].process.is_some();
        match fault {
            Fault::Kill { node, .. }
            | Fault::Pause { node, .. }
            | Fault::SlowLoop { node, .. }
            | Fault::SyncError { node, .. } => runs(*node),
            Fault::Sleep { node, .. } => {
                runs(*node) && !self.machines[*node].clock.was_set_back_lately(self.now)
            }
            Fault::ClockJump { node, by_us } => {
                *by_us > 0 || !self.machines[*node].clock.stood_still_lately(self.now)
            }
            Fault::ClockStep { .. } => {
                let is_replicated = match self.shape.eventual_load() {
                    Some(_) => self.is_space_replicated(),
                    // A growing cluster begins with one clock, which is no minority.
                    None => self.operator.is_none() && !self.shape.grows || self.is_replicated(),
                };
                let workers = self.machines.iter().filter_map(|it| it.process.as_ref());
                is_replicated
                    && workers.flat_map(|it| &it.slots).all(|it| it.worker.has_agreed_time())
            }
            Fault::PowerLoss { nodes, .. } => nodes.iter().any(|node| runs(*node)),
            Fault::RotJournal { node, .. } => runs(*node) && self.may_damage(*node),
            Fault::RotStore { node, .. } => runs(*node) && self.may_damage(*node),
            Fault::RotBacklog { node, seed } => self.may_rot_backlog(*node, *seed),
            // An eventual replica's journal may have the only copy of a write.
            Fault::RotJournals { .. } => {
                (0..self.shape.nodes).all(|node| runs(node) && !self.machines[node].damaged)
                    && self.operator.is_none()
            }
            Fault::RotEverywhere { .. } | Fault::ReadErrors { .. } => {
                self.machines.iter().all(|machine| !machine.damaged)
                    && (self.operator.is_none() || self.is_replicated())
            }
            _ => true,
        }
    }

    /// Whether the cluster survives damage to a node's disks.
    pub(super) fn may_damage(&self, node: usize) -> bool {
        let damaged = self.machines.iter().filter(|m| m.damaged && m.index != node).count();
        damaged < self.shape.damaged_max() && (self.operator.is_none() || self.may_lose_disk())
    }

    fn inflict(&mut self, fault: Fault) {
        let now = self.now;
        match fault {
            Fault::Kill { node, down_us } => self.stop(node, End::Killed, down_us),
            Fault::PowerLoss { nodes, down_us } => {
                for node in nodes {
                    self.stop(node, End::PowerLoss, down_us);
                }
            }
            Fault::Pause { node, for_us } => {
                let machine = &mut self.machines[node];
                machine.paused_until = machine.paused_until.max(now + for_us);
                machine.asleep_since = None;
            }
            Fault::Sleep { node, for_us, uncounted, is_hidden } => {
                let machine = &mut self.machines[node];
                machine.paused_until = machine.paused_until.max(now + for_us);
                machine.asleep_since = Some(now);
                if uncounted {
                    machine.clock.stand_still(now, for_us);
                }
                if is_hidden {
                    machine.clock.jump(now, -(for_us as i64));
                }
            }
            Fault::Cut { pairs, for_us } => {
                self.cut(&pairs);
                self.queue.push(now + for_us, What::FaultEnds(Ending::Cut(pairs)));
            }
            Fault::Star { hub, for_us } => {
                let is_cut = |(a, b): &(usize, usize)| *a != hub && *b != hub;
                let pairs: Vec<_> = self.shape.pairs().filter(is_cut).collect();
                self.cut(&pairs);
                let (until, looks_at) = (now + for_us, now + STAR_SETTLES_US.min(for_us));
                self.queue.push(looks_at, What::FaultEnds(Ending::Star { pairs, until }));
            }
            Fault::Flap { pairs, period_us, times } => {
                self.cut(&pairs);
                let ending = Ending::Flap { pairs, period_us, times, on: true };
                self.queue.push(now + period_us, What::FaultEnds(ending));
            }
            Fault::Noise { noise, for_us } => {
                self.net.begin_noise(noise);
                self.queue.push(now + for_us, What::FaultEnds(Ending::Noise(noise)));
            }
            Fault::SlowLink { a, b, extra_us, for_us } => {
                let extra_us = extra_us as i64;
                self.net.slow(a, b, extra_us);
                let ending = Ending::SlowLink { a, b, extra_us };
                self.queue.push(now + for_us, What::FaultEnds(ending));
            }
            Fault::ClockJump { node, by_us } => self.machines[node].clock.jump(now, by_us),
            Fault::ClockStep { node, by_us, for_us } => {
                self.machines[node].clock.jump(now, by_us);
                self.queue.push(now + for_us, What::FaultEnds(Ending::ClockStep { node, by_us }));
            }
            Fault::TimePasses { by_us } => {
                self.witness.on_all_stepped(now);
                self.machines.iter_mut().for_each(|it| it.clock.jump(now, by_us as i64));
            }
            Fault::TimersRunOut { by_us } => {
                for machine in &mut self.machines {
                    machine.clock.leap(now, by_us);
                    // Requests in flight now appear to have taken hours.
                    machine.able_since = None;
                }
            }
            Fault::ClockDrift { node, parts } => self.machines[node].clock.drift(now, parts),
            Fault::SlowLoop { node, by_us, for_us } => {
                let machine = &mut self.machines[node];
                (machine.slow_us, machine.slow_until) = (by_us, now + for_us);
                // As a machine that swaps.
                if by_us % 4 == 0
                    && let Some(process) = &machine.process
                {
                    process.budget.on_measured(usize::MAX / 2);
                    self.queue.push(now + for_us, What::FaultEnds(Ending::MemoryShort { node }));
                }
            }
            Fault::DiskStall { node, for_us } => {
                self.machines[node].disk_fault.stalled_until = now + for_us;
            }
            Fault::DiskSlow { node, factor, for_us } => {
                let fault = &mut self.machines[node].disk_fault;
                (fault.slow_factor, fault.slow_until) = (factor, now + for_us);
            }
            Fault::DiskFull { node, shares_blocks, for_us } => {
                self.machines[node].set_free_space(if shares_blocks {
                    FreeSpace::Nothing
                } else {
                    FreeSpace::InPlace
                });
                self.queue.push(now + for_us, What::FaultEnds(Ending::DiskFull { node }));
            }
            // The node stops when it sees the error.
            Fault::SyncError { node, .. } => self.machines[node].fail_disk(),
            Fault::RotJournal { node, seed, down_us } => {
                self.machines[node].damaged = true;
                self.machines[node].rot = Some(seed);
                self.witness.on_lost(node);
                self.stop(node, End::PowerLoss, down_us);
            }
            Fault::RotEverywhere { seed, down_us } => self.rot_everywhere(seed, down_us),
            Fault::RotBacklog { node, seed } => self.rot_backlog(node, seed),
            Fault::RotJournals { seed, down_us } => self.rot_journals(seed, down_us),
            Fault::ReadErrors { nodes, for_us } => self.fail_reads(&nodes, for_us),
            Fault::RotStore { node, seed, down_us } => {
                let damaged = self.machines[node].damage_table(seed);
                self.machines[node].damaged |= damaged;
                self.witness.has_lost_disk |= damaged;
                self.witness.has_lost_batches |=
                    self.machines[node].has_damage_in(super::rot::BACKLOG);
                if down_us > 0 {
                    self.stop(node, End::PowerLoss, down_us);
                }
            }
        }
    }

    fn cut(&mut self, pairs: &[(usize, usize)]) {
        for &(from, to) in pairs {
            self.net.cut(from, to);
        }
    }

    fn mend(&mut self, pairs: &[(usize, usize)]) {
        let mut arrivals = Vec::new();
        for &(from, to) in pairs {
            self.net.mend(self.now, from, to, &mut arrivals);
            self.note_mended(from, to);
        }
        for (at, packet) in arrivals {
            self.queue.push(at, What::Packet(packet));
        }
    }

    pub(crate) fn end_fault(&mut self, ending: Ending) {
        let now = self.now;
        match ending {
            Ending::Cut(pairs) => {
                self.mend(&pairs);
                self.trace
                    .record(now, || NoteKind::Fault { node: None, what: "links healed".into() });
            }
            Ending::Star { pairs, until } => {
                let before = (self.clients.replies, self.clients.errors);
                self.queue.push(until, What::FaultEnds(Ending::StarEnds { pairs, before }));
            }
            Ending::StarEnds { pairs, before: (replies, errors) } => {
                self.mend(&pairs);
                self.trace
                    .record(now, || NoteKind::Fault { node: None, what: "links healed".into() });
                let stars = self.stars.entry(name_of(self.shape.elections)).or_default();
                stars.0 += self.clients.replies - replies;
                stars.1 += self.clients.errors - errors;
            }
            Ending::Flap { pairs, period_us, times, on } => {
                if on {
                    self.mend(&pairs);
                } else {
                    self.cut(&pairs);
                }
                let times = times - u32::from(on);
                if times > 0 {
                    let ending = Ending::Flap { pairs, period_us, times, on: !on };
                    self.queue.push(now + period_us, What::FaultEnds(ending));
                }
            }
            Ending::Noise(noise) => self.net.end_noise(noise),
            Ending::SlowLink { a, b, extra_us } => self.net.slow(a, b, -extra_us),
            Ending::ClockStep { node, by_us } => self.machines[node].clock.jump(now, -by_us),
            Ending::ReadErrors(outages) => {
                outages.iter().for_each(|outage| outage.set(false));
            }
            Ending::MemoryShort { node } => {
                self.machines[node].process.iter().for_each(|it| it.budget.on_measured(0));
            }
            Ending::DiskFull { node } => {
                self.machines[node].set_free_space(FreeSpace::Everything);
            }
        }
    }

    /// Ends the fault phase. Active faults end by themselves within [`LAST_MAX`].
    pub(crate) fn heal(&mut self) {
        self.healed = true;
        let now = self.now;
        self.trace.record(now, || NoteKind::Fault { node: None, what: "no more faults".into() });
        self.stop_clone();
        for node in 0..self.shape.nodes {
            // A pending disk failure would otherwise hit during the fault-free phase.
            self.machines[node].heal_disk();
            self.plan_start(node, 10 * MILLISECOND);
        }
    }
}

fn node_of(fault: &Fault) -> Option<usize> {
    match fault {
        Fault::Kill { node, .. }
        | Fault::Pause { node, .. }
        | Fault::Sleep { node, .. }
        | Fault::ClockJump { node, .. }
        | Fault::ClockStep { node, .. }
        | Fault::ClockDrift { node, .. }
        | Fault::SlowLoop { node, .. }
        | Fault::DiskStall { node, .. }
        | Fault::DiskSlow { node, .. }
        | Fault::DiskFull { node, .. }
        | Fault::SyncError { node, .. }
        | Fault::RotJournal { node, .. }
        | Fault::RotBacklog { node, .. }
        | Fault::RotStore { node, .. } => Some(*node),
        Fault::PowerLoss { nodes, .. } if nodes.len() == 1 => Some(nodes[0]),
        _ => None,
    }
}
