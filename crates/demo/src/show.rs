//! The demo's state. It reads no clock, so tests can run faster than real time.

use crate::cluster::{self, EVENTUAL, NODES, Ports, SPACES, STRONG, is_active, is_split};
use crate::faults::Action;
use crate::funds::Funds;
use crate::load::{Load, READ_AT_US, ROUND_US};
use crate::tuning::Tuning;
use quorate_dashboard::Level;
use quorate_sim::manual::ManualCluster;
use quorate_sim::{MILLISECOND, Micros};
use serde::Serialize;
use std::collections::VecDeque;
use std::mem::{Discriminant, discriminant};

/// How often the built-in clients poll for replies. Does not affect measured latencies.
const TICK_US: Micros = 50 * MILLISECOND;

/// Events listed in the demo.
/// At the bound: the oldest is dropped.
const EVENTS_MAX: usize = 30;

/// The simulated cluster, with its workload, faults and events.
pub(crate) struct Show {
    pub(crate) sim: ManualCluster,
    /// By space.
    pub(crate) loads: [Load; SPACES.len()],
    tick_at: Micros,
    /// Current faults and their start times, most severe first.
    pub(crate) faults: Vec<(Action, Micros)>,
    /// The kinds of fault injected so far.
    pub(crate) tried: Vec<Discriminant<Action>>,
    pub(crate) tuning: Tuning,
    pub(crate) funds: Option<Funds>,
    pub(crate) ports: Ports,
    /// The strong space's leader, if a majority follows it.
    pub(crate) leader: Option<usize>,
    /// The leader that each node follows, if reachable.
    pub(crate) follows: [Option<usize>; NODES.len()],
    last_leader: Option<usize>,
    pub(crate) merges: Merges,
    /// Whether an external client may have modified or deleted a ledger.
    pub(crate) visitor_meddles: bool,
    /// Newest first.
    pub(crate) events: VecDeque<Event>,
}

/// Counts of the eventual writes made during partitions.
#[derive(Debug, Default)]
pub(crate) struct Merges {
    /// Writes that have since been read on every active node.
    pub(crate) all: u64,
    /// Merged writes not yet reported in an event.
    unreported: u64,
    /// The completion time and write count of the last merge.
    pub(crate) last: Option<(Micros, u64)>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Event {
    time_ms: u64,
    level: Level,
    text: String,
}

impl Show {
    /// Forms the cluster and runs two rounds of load, ending at about the Unix time `time_us`.
    pub(crate) fn new(ports: Ports, time_us: u64) -> Result<Self, String> {
        let sim = cluster::make(ports, time_us.saturating_sub(2 * ROUND_US))?;
        let mut show = Self {
            loads: SPACES.map(Load::new),
            tick_at: sim.now().next_multiple_of(TICK_US),
            faults: Vec::new(),
            tried: Vec::new(),
            tuning: Tuning::default(),
            funds: None,
            ports,
            leader: None,
            follows: Default::default(),
            last_leader: None,
            merges: Merges::default(),
            visitor_meddles: false,
            events: VecDeque::new(),
            sim,
        };
        show.add_event(Level::Quiet, "Five nodes have formed a cluster".into());
        show.run_until(show.sim.now() + 2 * ROUND_US);
        Ok(show)
    }

    pub(crate) fn run_until(&mut self, end: Micros) {
        while self.tick_at <= end {
            self.sim.run_until(self.tick_at);
            self.tick();
            self.tick_at += TICK_US;
        }
        self.sim.run_until(end);
    }

    pub(crate) fn act(&mut self, action: Action) {
        if matches!(action, Action::Lie { .. }) {
            self.funds.get_or_insert_with(|| Funds::create(&mut self.sim));
        }
        if let Some(setting) = action.setting() {
            self.tuning.request(setting);
            return;
        } else if !action.apply(&mut self.sim) {
            return;
        }
        self.note_faults();
        let level = match action {
            Action::CutOff { .. } => Level::Bad,
            Action::Cut { .. } => Level::Warn,
            _ if self.has(action) => Level::Warn,
            _ => Level::Well,
        };
        if level != Level::Well {
            self.merges.last = None;
        }
        self.add_event(level, action.describe());
        self.note_leader();
    }

    pub(crate) fn has(&self, fault: Action) -> bool {
        self.faults.iter().any(|(it, _)| *it == fault)
    }

    /// Returns whether the eventual space's replicas are partitioned or still catching up.
    pub(crate) fn is_diverged(&self) -> bool {
        is_split(&self.sim) || self.loads[EVENTUAL].ledger.unmerged() > 0
    }

    pub(crate) fn time_ms(&self) -> u64 {
        self.sim.time_us() / MILLISECOND
    }

    fn tick(&mut self) {
        self.note_faults();
        for load in &mut self.loads {
            load.collect(&mut self.sim);
            match self.tick_at % ROUND_US {
                0 => load.write(&mut self.sim),
                READ_AT_US => load.read(&mut self.sim),
                _ => {}
            }
            load.ledger.on_time(self.tick_at, self.faults.is_empty());
        }
        (0..SPACES.len()).for_each(|space| self.excuse_visitor(space));
        if let Some(funds) =
            self.funds.as_mut().filter(|_| self.tick_at.is_multiple_of(2 * ROUND_US))
        {
            funds.tick(&mut self.sim);
        }
        self.note_merges();
        self.note_leader();
        match self.tuning.poll(&mut self.sim, self.leader) {
            Some(Ok(setting)) => self.add_event(Level::Quiet, setting.describe()),
            Some(Err(why)) => {
                self.add_event(Level::Warn, format!("A setting was not confirmed: {why}"));
            }
            None => {}
        }
    }

    /// Refreshes the faults from the cluster, which also catches a client's `SHUTDOWN`.
    fn note_faults(&mut self) {
        let now = self.sim.now();
        let since = |fault| self.faults.iter().find(|(it, _)| *it == fault).map_or(now, |it| it.1);
        let faults = Action::in_effect(&self.sim).into_iter();
        self.faults = faults.map(|fault| (fault, since(fault))).collect();
        for (fault, _) in &self.faults {
            if !self.tried.contains(&discriminant(fault)) {
                self.tried.push(discriminant(fault));
            }
        }
    }

    /// Restarts the check if an external client may have caused a mismatch.
    fn excuse_visitor(&mut self, space: usize) {
        let load = &mut self.loads[space];
        if self.visitor_meddles && load.ledger.lost() + load.ledger.surplus() > 0 {
            let key = load.ledger_key();
            load.begin_ledger();
            let text = format!("A client changed or deleted {key}: restarting the check");
            self.add_event(Level::Quiet, text);
        }
    }

    fn note_merges(&mut self) {
        if is_split(&self.sim) {
            return;
        }
        let active: Vec<_> = (0..NODES.len()).filter(|it| is_active(&self.sim, *it)).collect();
        let load = &mut self.loads[EVENTUAL];
        let merged = load.ledger.take_merged(&active);
        self.merges.all += merged;
        self.merges.unreported += merged;
        if load.ledger.unmerged() == 0
            && let writes @ 1.. = std::mem::take(&mut self.merges.unreported)
        {
            self.merges.last = Some((self.sim.now(), writes));
            let name = SPACES[EVENTUAL].name;
            self.add_event(
                Level::Well,
                format!("{name}: merged {writes} writes from the partition"),
            );
        }
    }

    fn note_leader(&mut self) {
        let (sim, shard) = (&self.sim, cluster::strong_shard(&self.sim));
        self.follows = std::array::from_fn(|node| {
            let replica = sim.replicas(node).into_iter().find(|it| it.shard == shard)?;
            let leader = replica.leader? as usize - 1;
            let both_work = is_active(sim, node) && is_active(sim, leader);
            (both_work && !sim.is_cut(leader, node)).then_some(leader)
        });
        let followers = |node| self.follows.iter().filter(|it| **it == Some(node)).count();
        self.leader = (0..NODES.len()).find(|node| followers(*node) >= cluster::MAJORITY);
        if let Some(leader) = self.leader.filter(|_| self.leader != self.last_leader) {
            let (space, name) = (SPACES[STRONG].name, NODES[leader].0);
            let text = match self.last_leader.replace(leader) {
                Some(old) => format!("{space}: {name} replaced {} as leader", NODES[old].0),
                None => format!("{space}: {name} is the leader"),
            };
            self.add_event(Level::Quiet, text);
        }
    }

    fn add_event(&mut self, level: Level, text: String) {
        self.events.truncate(EVENTS_MAX - 1);
        self.events.push_front(Event { time_ms: self.time_ms(), level, text });
    }
}
