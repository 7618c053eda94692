//! The family `growth`: one node with data becomes several while clients write, and what they notice.
//!
//! ```text
//!  one node ── data ── becomes a cluster ── two join ── a fourth joins ── splits ── one is emptied
//!                      └────────────── clients write, on all nodes that are there ───────────────┘
//! ```
//!
//! Each step lasts until no copy has been made, or dropped, for [`REST`]; its time is that of the last
//! such change. The longest time without an acknowledged write is that of `failover`, whose clients
//! these are.

use std::fs;
use std::path::PathBuf;
use std::process::Child;
use std::thread;
use std::time::{Duration, Instant};

use quorate_resp::Value;

use super::client::{Client, load_large};
use super::failover::{Load, REGIONS, read_back};
use super::families::Plan;
use super::relay::Relay;
use super::report::{Cell, Competitor, Metric, Section, grouped};
use super::servers::{Program, free_ports, launch, log_tail};
use super::session::Protocol;
use super::stats::Better;
use crate::Outcome;

/// Values of a kibibyte that the first node has, unless somebody wants to see more go.
pub(super) const VALUES: u64 = 500_000;
/// The memory of each node: four of them share a machine.
const MEMORY: &str = "3 GiB";
/// Copies of each shard, if there are as many nodes.
const COPIES: usize = 3;
/// Nothing moves any more when nothing has for this long.
const REST: Duration = Duration::from_secs(5);
/// How often nodes are asked what they hold.
const POLL: Duration = Duration::from_millis(100);
/// The longest a step may take, for each [`VALUES`] that there are.
const STEP_MAX: Duration = Duration::from_secs(600);
/// Steps, as the report calls them.
const STEPS: [&str; 5] = [
    "the node becomes a cluster of one",
    "two nodes join and get a copy of everything",
    "a fourth node joins and takes its share",
    "every shard is split in two",
    "a node is emptied",
];
/// The step that ends when a node holds nothing.
const EMPTIES: usize = 4;

/// Grows a cluster and shrinks it again.
pub(crate) fn growth(plan: &Plan<'_>) -> Outcome<Section> {
    let keys = plan.scaled(plan.values);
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
        let mut books = Vec::new();
        for (step, cell) in cells.iter_mut().enumerate() {
            let load = Load::start(Protocol::Resp, nodes.ports(), round * STEPS.len() + step)?;
            thread::sleep(Duration::from_secs(1));
            load.pulse.take_gaps();
            let seconds = nodes.step(step, keys)?;
            let [regions, all] = load.pulse.take_gaps();
            books.extend(load.stop()?);
            let figures = vec![seconds, regions[REGIONS - 1], regions[REGIONS / 2], all[0]];
            let text = format!(
                "{}: {seconds:.1} s, worst shard without writes {:.0} ms",
                STEPS[step], figures[1]
            );
            plan.progress("growth", &text);
            cell.values[0].push(Some(figures));
        }
        notes.push(read_back(Protocol::Resp, &nodes.ports(), &books, &program.name)?);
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
            promise: "on the disks of a majority before the reply",
            equal: true,
        }],
        cells,
        notes,
    })
}

fn method(keys: u64) -> String {
    format!(
        "One node with {} values of 1 KiB becomes a cluster, other nodes join, and one is drained, \
         all on one disk, with {MEMORY} of memory for each node. Meanwhile {} clients write as in \
         `failover`. At the end all is read back.",
        grouped(keys as f64, 0),
        3 * REGIONS,
    )
}

/// The nodes of a cluster that grows.
pub(super) struct Nodes<'a> {
    program: &'a Program,
    directory: PathBuf,
    nodes: Vec<Node>,
    /// How far they are apart, and what makes it so.
    delay: Option<Duration>,
    pub(super) relays: Vec<Relay>,
}

struct Node {
    port: u16,
    child: Child,
}

impl<'a> Nodes<'a> {
    /// Starts the first.
    pub(super) fn start(program: &'a Program, directory: PathBuf) -> Outcome<Self> {
        Self::start_apart(program, directory, None)
    }

    /// The same for nodes that reach each other with a delay.
    pub(super) fn start_apart(
        program: &'a Program,
        directory: PathBuf,
        delay: Option<Duration>,
    ) -> Outcome<Self> {
        let mut nodes = Self { program, directory, nodes: Vec::new(), delay, relays: Vec::new() };
        nodes.add(&[])?;
        Ok(nodes)
    }

    pub(super) fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port).collect()
    }

    pub(super) fn pids(&self) -> impl Iterator<Item = u32> {
        self.nodes.iter().map(|node| node.child.id())
    }

    /// Makes it a cluster of so many, and waits until nothing moves any more.
    pub(super) fn grow_to(&mut self, size: usize) -> Outcome<()> {
        drop(self.token()?);
        while self.nodes.len() < size {
            self.join()?;
        }
        self.rest(Instant::now(), STEP_MAX, REGIONS, None).map(|_| ())
    }

    /// Does a step; how many seconds it took until nothing moved.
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
                // More than a half of a shard, and less than all of it.
                let bytes = (keys * 1024 / REGIONS as u64 * 3 / 4).max(1 << 20).to_string();
                self.ask(0, &["QUORATE", "CLUSTER", "SET", "SHARD-SIZE", &bytes])?;
            }
            _ => {
                self.ask(0, &["QUORATE", "NODE", "DRAIN", "node-2"])?;
            }
        }
        let shards = if step < 3 { REGIONS } else { 2 * REGIONS };
        let emptied = (step == EMPTIES).then_some(1);
        let patience = STEP_MAX * keys.div_ceil(VALUES) as u32;
        let seconds = self.rest(begun, patience, shards, emptied)?;
        seconds.ok_or_else(|| format!("{}: not done after {} s", STEPS[step], patience.as_secs()))
    }

    /// Waits until every shard has its copies, `emptied` has none, and nothing has moved for
    /// [`REST`]; the seconds from `begun` until the last move, if it comes to that.
    fn rest(
        &self,
        begun: Instant,
        patience: Duration,
        shards: usize,
        emptied: Option<usize>,
    ) -> Outcome<Option<f64>> {
        let copies = self.nodes.len().min(COPIES) * shards;
        let mut held = Vec::new();
        let mut moved = Instant::now();
        while begun.elapsed() < patience {
            let now = (0..self.nodes.len()).map(|at| self.held(at)).collect::<Outcome<Vec<_>>>()?;
            let is_emptied = emptied.is_none_or(|at| now[at].is_empty());
            let is_copied = now.iter().flatten().any(|(_, serves)| !serves);
            if now != held || is_copied {
                (held, moved) = (now, Instant::now());
            } else if moved.elapsed() > REST
                && is_emptied
                && held.iter().map(Vec::len).sum::<usize>() >= copies
            {
                return Ok(Some((moved - begun).as_secs_f64()));
            }
            thread::sleep(POLL);
        }
        Ok(None)
    }

    fn join(&mut self) -> Outcome<()> {
        let [address, token] = self.token()?;
        self.add(&["--join", &address, "--token", &token])
    }

    /// Where others join, and what lets them in.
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
        let [port, peer_port] = free_ports(2)?[..] else { unreachable!("two were asked for") };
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
            let relay = Relay::start(peer_port, delay)?;
            words.extend(["--advertise".into(), format!("127.0.0.1:{}", relay.port)]);
            self.relays.push(relay);
        }
        let child = launch(&self.program.path, None, &words, &home)?;
        let at = self.nodes.len();
        self.nodes.push(Node { port, child });
        let begun = Instant::now();
        while Client::connect(port).and_then(|mut c| c.ask(&["PING"])).is_err() {
            if let Ok(Some(status)) = self.nodes[at].child.try_wait() {
                return Err(format!("{name} ended: {status}{}", log_tail(&home)));
            }
            if begun.elapsed() > STEP_MAX {
                return Err(format!("{name} does not answer{}", log_tail(&home)));
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// The shards that a node has copies of, and whether these serve already.
    fn held(&self, at: usize) -> Outcome<Vec<(String, bool)>> {
        let Value::Array(lines) = self.ask(at, &["QUORATE", "SHARDS"])? else {
            return Err("QUORATE SHARDS has another answer than it had".into());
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
        let mut client = Client::connect(self.nodes[at].port).map_err(|e| e.to_string())?;
        match client.ask(words).map_err(|e| format!("{}: {e}", words.join(" ")))? {
            Value::Error(error) => Err(format!("{}: {error}", words.join(" "))),
            reply => Ok(reply),
        }
    }
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.child.kill();
            let _ = node.child.wait();
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}
