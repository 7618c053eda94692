//! Fault injection. Faults are idempotent and last until they are undone.

use super::ManualCluster;
use crate::clock::EPOCH;
use crate::fault::Noise;
use crate::machine::End;
use crate::net::{Packet, Payload};
use crate::queue::{MILLISECOND, Micros};
use crate::trace::NoteKind;
use crate::world::What;

/// Events held for a frozen node.
/// At the bound: it refuses connections, like a socket with a full backlog.
const HELD_MAX: usize = 4_096;

/// The fault state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The process is running or about to start.
    pub runs: bool,
    /// The process is frozen.
    pub frozen: bool,
    /// The factor applied to disk latency.
    pub disk_factor: u64,
    /// How far its wall clock is ahead.
    pub clock_offset_us: i64,
    /// Its byzantine replica lies.
    pub lies: bool,
}

/// Fault state that the world does not track.
#[derive(Debug, Default)]
pub(super) struct Troubles {
    /// The events held back while the node is frozen.
    held: Option<Vec<What>>,
    clock_offset_us: i64,
}

impl ManualCluster {
    /// Cuts the link between two nodes. Packets are dropped silently.
    pub fn cut(&mut self, a: usize, b: usize) {
        if self.set_cut(a, b, true) | self.set_cut(b, a, true) {
            let what = format!("the link between {} and {} is cut", self.name(a), self.name(b));
            self.record(NoteKind::Fault { node: None, what });
        }
    }

    /// Cuts one direction.
    pub fn cut_one_way(&mut self, from: usize, to: usize) {
        if self.set_cut(from, to, true) {
            let what = format!("packets from {} to {} are dropped", self.name(from), self.name(to));
            self.record(NoteKind::Fault { node: None, what });
        }
    }

    /// Cuts these nodes off from all others.
    pub fn partition(&mut self, side: &[usize]) {
        let mut cuts = false;
        for (a, b) in self.world.shape.pairs() {
            cuts |= side.contains(&a) != side.contains(&b) && self.set_cut(a, b, true);
        }
        if cuts {
            let names: Vec<_> = side.iter().map(|node| self.name(*node)).collect();
            let what = format!("partitioned from the other nodes: {}", names.join(", "));
            self.record(NoteKind::Fault { node: None, what });
        }
    }

    /// Heals the link between two nodes, both ways.
    pub fn heal(&mut self, a: usize, b: usize) {
        if self.set_cut(a, b, false) | self.set_cut(b, a, false) {
            let what = format!("the link between {} and {} heals", self.name(a), self.name(b));
            self.record(NoteKind::Fault { node: None, what });
        }
    }

    /// Heals all links.
    pub fn heal_links(&mut self) {
        let mut heals = false;
        for (from, to) in self.world.shape.pairs() {
            heals |= self.set_cut(from, to, false);
        }
        if heals {
            self.record(NoteKind::Fault { node: None, what: "all links heal".into() });
        }
    }

    /// Whether a direction is cut.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.world.net.is_cut(from, to)
    }

    /// Sets the extra one-way latency between two nodes.
    pub fn slow_link(&mut self, a: usize, b: usize, extra_us: Micros) {
        let change = extra_us as i64 - self.world.net.extra_us(a, b) as i64;
        if change != 0 {
            self.world.net.slow(a, b, change);
            let (a, b, ms) = (self.name(a), self.name(b), extra_us / MILLISECOND);
            let what = match extra_us {
                0 => format!("the link between {a} and {b} is fast again"),
                _ => format!("the link between {a} and {b} has {ms} ms of extra latency"),
            };
            self.record(NoteKind::Fault { node: None, what });
        }
    }

    /// Replaces the packet faults on all links between nodes.
    pub fn set_noise(&mut self, noise: Noise) {
        self.world.net.set_noise(noise);
    }

    /// Kills a node's process. Its connections close, and unsynced writes still reach the disk.
    pub fn kill(&mut self, node: usize) {
        self.end(node, End::Killed, "killed");
    }

    /// Cuts a node's power: it falls silent, and what was not synced may be lost.
    pub fn power_off(&mut self, node: usize) {
        self.end(node, End::PowerLoss, "power is lost");
    }

    /// Starts a node from what its disk holds.
    pub fn start(&mut self, node: usize) {
        self.world.plan_start(node, 0);
        self.run_for(0);
    }

    /// Stops a node's process like SIGSTOP: clocks keep running and connections stay open.
    pub fn freeze(&mut self, node: usize) {
        if self.world.machines[node].process.is_some() && self.nodes[node].held.is_none() {
            self.nodes[node].held = Some(Vec::new());
            self.record_fault(node, "frozen".into());
        }
    }

    /// Resumes a frozen node.
    pub fn thaw(&mut self, node: usize) {
        if self.release(node) {
            self.record_fault(node, "thawed".into());
        }
    }

    /// Sets the factor applied to a node's disk latency.
    pub fn slow_disk(&mut self, node: usize, factor: u64) {
        let factor = factor.max(1);
        if self.condition(node).disk_factor != factor {
            let fault = &mut self.world.machines[node].disk_fault;
            (fault.slow_factor, fault.slow_until) =
                (factor, if factor > 1 { Micros::MAX } else { 0 });
            let what = match factor {
                1 => "its disk is fast again".into(),
                _ => format!("its disk is {factor} times slower"),
            };
            self.record_fault(node, what);
        }
    }

    /// Makes every disk operation take its mean time, so that a few samples measure latency.
    pub fn steady_disks(&mut self) {
        self.world.machines.iter_mut().for_each(|machine| machine.disk_fault.is_steady = true);
    }

    /// Sets the offset of a node's wall clock from the true time.
    pub fn skew_clock(&mut self, node: usize, offset_us: i64) {
        let before = std::mem::replace(&mut self.nodes[node].clock_offset_us, offset_us);
        if before != offset_us {
            self.world.machines[node].clock.jump(self.world.now, offset_us - before);
            let what = match offset_us {
                0 => "its clock is correct again".into(),
                _ => format!("its clock is off by {:+} ms", offset_us / 1_000),
            };
            self.record_fault(node, what);
        }
    }

    /// Advances the true time, and all wall clocks with it, to `wall_us` since the Unix epoch.
    pub fn set_time(&mut self, wall_us: u64) {
        let by_us = wall_us.saturating_sub(self.time_us());
        self.observer.time_skipped_us += by_us;
        let now = self.now();
        self.world.machines.iter_mut().for_each(|it| it.clock.jump(now, by_us as i64));
    }

    /// Returns the true time in microseconds since the Unix epoch.
    pub fn time_us(&self) -> u64 {
        EPOCH + self.observer.time_skipped_us + self.now()
    }

    /// Returns a node's fault state.
    pub fn condition(&self, node: usize) -> Condition {
        let (machine, troubles) = (&self.world.machines[node], &self.nodes[node]);
        Condition {
            runs: machine.process.is_some() || machine.starting,
            frozen: troubles.held.is_some(),
            disk_factor: machine.disk_fault.slow_factor.max(1),
            clock_offset_us: troubles.clock_offset_us,
            lies: self.world.byzantine.lies(node),
        }
    }

    /// Holds an event back if its node is frozen, and returns it otherwise.
    pub(super) fn hold_if_frozen(&mut self, what: What) -> Option<What> {
        let Some(held) = what.node().and_then(|node| self.nodes[node].held.as_mut()) else {
            return Some(what);
        };
        // Drop dials: peers keep retrying, and each attempt would time out before the thaw.
        // Byzantine links would close too, and their messages are resent.
        if !matches!(
            what,
            What::Packet(Packet { payload: Payload::Dial | Payload::Byzantine(_), .. })
        ) {
            held.push(what);
        }
        None
    }

    pub(super) fn accepts(&self, node: usize) -> bool {
        self.nodes[node].held.as_ref().is_none_or(|held| held.len() < HELD_MAX)
    }

    fn end(&mut self, node: usize, end: End, what: &str) {
        if self.world.machines[node].process.is_some() {
            self.record_fault(node, what.into());
            self.world.end_process(node, end);
            self.release(node);
            self.take_cues();
        }
    }

    /// Reschedules the events held for a node. Returns false if it was not frozen.
    fn release(&mut self, node: usize) -> bool {
        let Some(held) = self.nodes[node].held.take() else { return false };
        held.into_iter().for_each(|what| self.world.queue.push(self.world.now, what));
        true
    }

    /// Cuts or heals one direction, and returns whether that changed it.
    fn set_cut(&mut self, from: usize, to: usize, cut: bool) -> bool {
        let changes = from != to && self.is_cut(from, to) != cut;
        if changes && cut {
            self.world.net.cut(from, to);
        } else if changes {
            // Cut links drop their packets here, so none are released.
            self.world.net.mend(self.world.now, from, to, &mut Vec::new());
        }
        changes
    }

    fn record_fault(&mut self, node: usize, what: String) {
        self.record(NoteKind::Fault { node: Some(node), what });
    }
}
