//! The `growth` family: a loaded node grows into a cluster while clients write.
//!
//! ```text
//!  one node ── data ── becomes a cluster ── two join ── a fourth joins ── splits ── one is drained
//!                      └────────────── clients write, on all nodes that are there ───────────────┘
//! ```
//!
//! A step ends when no replica has been added or removed for [`REST`]; its duration runs to the
//! last such change. The clients and the write gaps are those of `failover`.

use super::quota::Quota;
use super::servers::relay_to;
use quorate_rig::Process;
use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use quorate_resp::Value;

use super::client::{Client, load_large};
use super::failover::{Load, RANGES, read_back};
use super::families::Plan;
use super::report::{Cell, Competitor, Metric, Section, grouped};
use super::servers::{Program, free_ports, launch, launch_sharded, log_tail};
use super::session::Protocol;
use super::stats::Better;
use crate::Outcome;
use quorate_rig::Relay;

/// The default number of 1 KiB values on the first node.
pub(super) const VALUES: u64 = 500_000;
/// With fewer values, shards stay below the smallest size limit and never split.
const VALUES_MIN: u64 = 24_000;
/// The memory of each node: four of them share a machine.
const MEMORY: &str = "3 GiB";
/// Replicas per shard, given enough nodes.
const REPLICAS: usize = 3;
/// The quiet period after which the cluster counts as converged.
const REST: Duration = Duration::from_secs(5);
/// How often nodes are asked what they hold.
const POLL: Duration = Duration::from_millis(100);
/// The timeout of a step, per [`VALUES`] values.
const STEP_MAX: Duration = Duration::from_secs(600);
/// Steps, as the report calls them.
const STEPS: [&str; 5] = [
    "the node becomes a cluster of one",
    "two nodes join and replicate everything",
    "a fourth node joins and takes its share",
    "every shard is split in two",
    "a node is drained",
];
/// The index of the drain step.
const EMPTIES: usize = 4;

/// Grows a cluster and shrinks it again.
pub(crate) fn growth(plan: &Plan<'_>) -> Outcome<Section> {
    let keys = plan.scaled(plan.values).max(VALUES_MIN);
    let program = &plan.programs.subject;
    let cell = |work: &&str| Cell {
        work: (*work).into(),
        values: vec![Vec::new()],
        threads_us: Vec::new(),
        goals: Vec::new(),
    };
    let mut cells: Vec<Cell> = STEPS.iter().map(cell).collect();
    let mut notes = Vec::new();
    for round in 0..plan.runs {
        plan.progress("growth", &format!("round {}/{}: loading {keys} keys", round + 1, plan.runs));
        let mut nodes = Nodes::start(program, plan.run_directory.join(format!("growth-{round}")))?;
        load_large(nodes.ports()[0], keys)?;
        let mut histories = Vec::new();
        for (step, cell) in cells.iter_mut().enumerate() {
            let load = Load::start(Protocol::Resp, nodes.ports(), round * STEPS.len() + step)?;
            thread::sleep(Duration::from_secs(1));
            load.pulse.take_gaps();
            let seconds = nodes.step(step, keys)?;
            let [ranges, all] = load.pulse.take_gaps();
            histories.extend(load.stop()?);
            let figures = vec![seconds, ranges[RANGES - 1], ranges[RANGES / 2], all[0]];
            let text = format!(
                "{}: {seconds:.1} s, worst shard without writes {:.0} ms",
                STEPS[step], figures[1]
            );
            plan.progress("growth", &text);
            cell.values[0].push(Some(figures));
        }
        notes.push(read_back(Protocol::Resp, &nodes.ports(), &histories, &program.name)?);
    }
    let metric = |name, decimals| Metric { name, better: Better::Lower, decimals, compared: false };
    Ok(Section {
        id: "growth",
        title: "Nodes join and leave",
        method: method(keys),
        metrics: vec![
            metric("until nothing moves s", 1),
            metric("worst shard without writes ms", 0),
            metric("median shard without writes ms", 0),
            metric("no write anywhere ms", 0),
        ],
        systems: vec![Competitor {
            name: program.name.clone(),
            guarantee: "on the disks of a majority before the reply",
            equal: true,
        }],
        pairs: Vec::new(),
        cells,
        notes,
    })
}

fn method(keys: u64) -> String {
    format!(
        "One node with {} values of 1 KiB grows into a cluster, on one disk and with {MEMORY} \
         of memory per node, while {} clients write as in *failover*. All writes are read back.",
        grouped(keys as f64, 0),
        3 * RANGES,
    )
}

/// The nodes of a cluster that grows.
pub(super) struct Nodes<'a> {
    program: &'a Program,
    directory: PathBuf,
    nodes: Vec<Node>,
    shards: Shards,
    /// The one-way delay between nodes, which `relays` add.
    delay: Option<Duration>,
    pub(super) relays: Vec<Relay>,
    /// The share of a core that each node gets.
    core_percent: Option<u64>,
}

/// The shards that the default space starts with.
#[derive(Clone, Copy)]
pub(super) enum Shards {
    /// One, which is the default.
    Default,
    /// [`RANGES`].
    Ranges,
}

struct Node {
    port: u16,
    child: Process,
    _quota: Option<Quota>,
}

impl<'a> Nodes<'a> {
    /// Starts the first node of a cluster with [`RANGES`] shards.
    pub(super) fn start(program: &'a Program, directory: PathBuf) -> Outcome<Self> {
        Self::start_with(program, directory, Shards::Ranges, None)
    }

    /// Starts the first node. `delay` is added to the network between nodes.
    pub(super) fn start_with(
        program: &'a Program,
        directory: PathBuf,
        shards: Shards,
        delay: Option<Duration>,
    ) -> Outcome<Self> {
        let mut nodes = Self {
            program,
            directory,
            nodes: Vec::new(),
            shards,
            delay,
            relays: Vec::new(),
            core_percent: None,
        };
        nodes.add(&[])?;
        Ok(nodes)
    }

    /// Starts the first node of a cluster with default settings and CPU quotas.
    pub(super) fn start_limited(
        program: &'a Program,
        directory: PathBuf,
        core_percent: u64,
    ) -> Outcome<Self> {
        let mut nodes = Self {
            program,
            directory,
            nodes: Vec::new(),
            shards: Shards::Default,
            delay: None,
            relays: Vec::new(),
            core_percent: Some(core_percent),
        };
        nodes.add(&[])?;
        Ok(nodes)
    }

    pub(super) fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port).collect()
    }

    pub(super) fn pids(&self) -> impl Iterator<Item = u32> {
        self.nodes.iter().map(|node| node.child.id())
    }

    /// Grows the cluster to `size` nodes and waits until it converges.
    pub(super) fn grow_to(&mut self, size: usize) -> Outcome<()> {
        drop(self.token()?);
        while self.nodes.len() < size {
            self.join()?;
        }
        let shards = match self.shards {
            Shards::Default => 1,
            Shards::Ranges => RANGES,
        };
        let seconds = self.rest(Instant::now(), STEP_MAX, shards, None)?;
        seconds.map(drop).ok_or_else(|| format!("{size} nodes do not converge in {STEP_MAX:?}"))
    }

    /// Runs a step and returns the seconds until the cluster converged.
    fn step(&mut self, step: usize, keys: u64) -> Outcome<f64> {
        let begun = Instant::now();
        match step {
            0 => drop(self.token()?),
            1 => {
                self.join()?;
                self.join()?;
            }
            2 => self.join()?,
            3 => {
                // Between half a shard and a whole one, so that each splits once.
                let bytes = (keys * 1024 / RANGES as u64 * 3 / 4).to_string();
                self.ask(0, &["QUORATE", "CLUSTER", "SET", "SHARD-SIZE", &bytes])?;
            }
            _ => {
                self.ask(0, &["QUORATE", "NODE", "DRAIN", "node-2"])?;
            }
        }
        let shards = if step < 3 { RANGES } else { 2 * RANGES };
        let emptied = (step == EMPTIES).then_some(1);
        let timeout = STEP_MAX * keys.div_ceil(VALUES) as u32;
        let seconds = self.rest(begun, timeout, shards, emptied)?;
        seconds.ok_or_else(|| format!("{}: not done after {} s", STEPS[step], timeout.as_secs()))
    }

    /// Waits until every shard has its replicas, `emptied` has none, and nothing has moved for
    /// [`REST`]. Returns the seconds from `begun` to the last move, or `None` on timeout.
    fn rest(
        &self,
        begun: Instant,
        timeout: Duration,
        shards: usize,
        emptied: Option<usize>,
    ) -> Outcome<Option<f64>> {
        let replicas = self.nodes.len().min(REPLICAS) * shards;
        let mut held = Vec::new();
        let mut moved = Instant::now();
        while begun.elapsed() < timeout {
            let now = (0..self.nodes.len()).map(|at| self.held(at)).collect::<Outcome<Vec<_>>>()?;
            let is_emptied = emptied.is_none_or(|at| now[at].is_empty());
            let is_copied = now.iter().flatten().any(|(_, serves)| !serves);
            if now != held || is_copied {
                (held, moved) = (now, Instant::now());
            } else if moved.elapsed() > REST
                && is_emptied
                && held.iter().map(Vec::len).sum::<usize>() >= replicas
            {
                return Ok(Some((moved - begun).as_secs_f64()));
            }
            thread::sleep(POLL);
        }
        Ok(None)
    }

    pub(super) fn join(&mut self) -> Outcome<()> {
        let [address, token] = self.token()?;
        self.add(&["--join", &address, "--token", &token])
    }

    /// Returns the join address and token.
    fn token(&self) -> Outcome<[String; 2]> {
        let text = |reply: &Value| match reply {
            Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Value::Simple(text) => text.clone(),
            other => format!("{other:?}"),
        };
        match self.ask(0, &["QUORATE", "CLUSTER", "TOKEN"])? {
            Value::Array(parts) if parts.len() == 2 => Ok([text(&parts[0]), text(&parts[1])]),
            other => Err(format!("QUORATE CLUSTER TOKEN answered {other:?}")),
        }
    }

    fn add(&mut self, more: &[&str]) -> Outcome<()> {
        let [port, peer_port] = free_ports(2)[..] else { unreachable!("two were asked for") };
        let name = format!("node-{}", self.nodes.len() + 1);
        let home = self.directory.join(&name);
        fs::create_dir_all(&home).map_err(|e| format!("cannot create {}: {e}", home.display()))?;
        let (listen, peer_listen) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{peer_port}"));
        let data = home.join("data").display().to_string();
        let mut words = vec!["serve", "--listen", &listen, "--peer-listen", &peer_listen];
        words.extend(["--name", &name, "--data", &data, "--memory", MEMORY]);
        let mut words: Vec<String> =
            words.iter().chain(more).map(|word| (*word).to_owned()).collect();
        if let Some(delay) = self.delay {
            let relay = relay_to(peer_port, delay)?;
            words.extend(["--advertise".into(), format!("127.0.0.1:{}", relay.address.port())]);
            self.relays.push(relay);
        }
        if let Some(workers) = self.program.workers {
            words.extend(["--workers".into(), workers.to_string()]);
        }
        let quota = self.core_percent.map(|percent| Quota::new(port, percent)).transpose()?;
        words.splice(..0, quota.iter().flat_map(|it| it.shell_arguments(&self.program.path)));
        let path = if quota.is_some() { "/bin/sh".as_ref() } else { self.program.path.as_path() };
        let child = match self.shards {
            Shards::Default => launch(path, None, &words, &home)?,
            Shards::Ranges => launch_sharded(path, &words, &home)?,
        };
        let at = self.nodes.len();
        self.nodes.push(Node { port, child, _quota: quota });
        let begun = Instant::now();
        while Client::connect(port).and_then(|mut c| c.ask(&["PING"])).is_err() {
            if let Ok(Some(status)) = self.nodes[at].child.try_wait() {
                return Err(format!("{name} exited: {status}{}", log_tail(&home)));
            }
            if begun.elapsed() > STEP_MAX {
                return Err(format!("{name} does not answer{}", log_tail(&home)));
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Returns the shards that a node has replicas of, and whether each is serving.
    pub(super) fn held(&self, at: usize) -> Outcome<Vec<(String, bool)>> {
        let Value::Array(lines) = self.ask(at, &["QUORATE", "SHARDS"])? else {
            return Err("QUORATE SHARDS did not return an array".into());
        };
        let shard = |line: &Value| match line {
            Value::Bulk(bytes) => {
                let text = String::from_utf8_lossy(bytes);
                let serves =
                    ["=leader", "=follower", "=copy"].iter().any(|end| text.ends_with(end));
                Some((text.split(' ').next().unwrap_or_default().to_owned(), serves))
            }
            _ => None,
        };
        Ok(lines.iter().filter_map(shard).collect())
    }

    pub(super) fn ask(&self, at: usize, words: &[&str]) -> Outcome<Value> {
        Client::connect(self.nodes[at].port).map_err(|e| e.to_string())?.demand(words)
    }
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.child.crash();
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}
