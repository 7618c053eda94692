//! A soak test: crashes, pauses, partitions and membership changes under a checked write load.
//!
//! ```text
//! QUORATE_SOAK_MINUTES=15 cargo test --test e2e soak -- --ignored --nocapture
//! ```
//!
//! Without the variable it takes a minute. Needs root and `ip`, as each node has a network of its own.

use crate::support::load::Load;
use crate::support::members::{Place, run, token, wait_until_empty, wait_until_healthy};
use crate::support::network::Network;
use crate::support::node::Launch;
use crate::support::{Node, eventually, number_from_env, seed};
use quorate_base::Prng;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The bounds of the cluster size.
const NODES_MAX: usize = 5;
const NODES_MIN: usize = 3;

/// Acknowledged writes between two rounds.
const CALM_WRITES: u64 = 300;

/// The interval at which the load is checked and restarted.
const CHAPTER: Duration = Duration::from_secs(60);

/// The maximum duration of a fault, in milliseconds.
const TROUBLE_MS_MAX: u64 = 4_000;

/// Small enough for cold data to be served from disk.
const MEMORY: &str = "256 MiB";

/// A transient node fault.
#[derive(Clone, Copy, Debug)]
enum Trouble {
    Killed,
    Frozen,
    CutOff,
}

/// The membership change during a round.
#[derive(Clone, Copy, Debug)]
enum Growth {
    None,
    Joins,
    Leaves(usize),
}

struct Soak {
    network: Network,
    place: Place,
    nodes: [Option<Node>; NODES_MAX],
    /// How many nodes there have been.
    born: usize,
    random: Prng,
    /// The longest pauses of all rounds, in milliseconds, by what happened in them.
    pauses: BTreeMap<String, Vec<u64>>,
}

impl Soak {
    fn running(&self) -> Vec<usize> {
        (0..NODES_MAX).filter(|at| self.nodes[*at].is_some()).collect()
    }

    fn any(&mut self) -> usize {
        let running = self.running();
        running[self.random.below(running.len() as u64) as usize]
    }

    fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().expect("the node runs")
    }

    /// Starts a new node, with an empty directory, that joins by way of another.
    fn start(&mut self, at: usize, by: Option<usize>) {
        self.born += 1;
        let name = format!("n{}", self.born);
        let place = self.network.places().swap_remove(at);
        let peer_listen = place.peer.to_string();
        let args = ["--name", &name, "--peer-listen", &peer_listen, "--memory", MEMORY];
        let mut launch = Launch::new(&self.place.data(&name), &args);
        launch.args.extend(["--workers".into(), (1 + self.random.below(2)).to_string()]);
        if let Some(by) = by {
            let token = token(self.node(by), "");
            launch.args.extend(["--join".into(), token.address, "--token".into(), token.token]);
        }
        launch.namespace = place.namespace;
        self.nodes[at] = Some(Node::launch(place.client, launch));
    }

    /// Injects one fault, possibly while a node joins or leaves.
    fn round(&mut self, load: &Load) {
        let running = self.running().len();
        let growth = match self.random.below(3) {
            0 if running < NODES_MAX => self.join(),
            1 if running > NODES_MIN => self.begin_to_leave(),
            _ => Growth::None,
        };
        let trouble =
            [Trouble::Killed, Trouble::Frozen, Trouble::CutOff][self.random.below(3) as usize];
        let struck = self.any();
        let lasts = Duration::from_millis(self.random.below(TROUBLE_MS_MAX));
        self.strike(struck, trouble, lasts);
        load.wait_for(CALM_WRITES);
        if let Growth::Leaves(at) = growth {
            self.leave(at);
        }
        let witness = self.any();
        wait_until_healthy(self.node(witness));
        load.wait_for(CALM_WRITES);
        let pause = load.take_gap_ms();
        println!(
            "node {struck} {trouble:?} for {} ms, {growth:?}: longest pause {pause} ms",
            lasts.as_millis()
        );
        let growth = match growth {
            Growth::None => "",
            Growth::Joins => ", one joins",
            Growth::Leaves(_) => ", one leaves",
        };
        self.pauses.entry(format!("{trouble:?}{growth}")).or_default().push(pause);
    }

    fn strike(&mut self, at: usize, trouble: Trouble, lasts: Duration) {
        let node = self.nodes[at].as_mut().expect("the node runs");
        match trouble {
            Trouble::Killed => {
                node.kill();
                std::thread::sleep(lasts);
                node.start_again();
            }
            Trouble::Frozen => {
                node.signal(Signal::STOP);
                std::thread::sleep(lasts);
                node.signal(Signal::CONT);
            }
            Trouble::CutOff => {
                self.network.cut(at);
                std::thread::sleep(lasts);
                self.network.heal(at);
            }
        }
    }

    fn join(&mut self) -> Growth {
        let free = (0..NODES_MAX).find(|at| self.nodes[*at].is_none()).expect("there is room");
        let by = self.any();
        self.start(free, Some(by));
        Growth::Joins
    }

    fn begin_to_leave(&mut self) -> Growth {
        let at = self.any();
        let name = self.node(at).launch.args[1].clone();
        eventually("a node is told to empty itself", || {
            run(self.node(at), &["node", "drain", &name]).status.success().then_some(())
        });
        Growth::Leaves(at)
    }

    fn leave(&mut self, at: usize) {
        let mut node = self.nodes[at].take().expect("the node runs");
        wait_until_empty(&node);
        let other = self.any();
        eventually("it is forgotten", || {
            run(self.node(other), &["node", "remove", &node.launch.args[1]])
                .status
                .success()
                .then_some(())
        });
        let exit = node.wait();
        assert!(exit.stderr.contains("was removed from"), "{exit:?}");
        std::fs::remove_dir_all(&node.launch.data).expect("a directory of ours");
    }
}

#[test]
#[ignore = "needs root and ip"]
fn random_faults_lose_no_acknowledged_write() {
    let network = Network::of(NODES_MAX);
    let lasts = Duration::from_secs(60 * number_from_env("QUORATE_SOAK_MINUTES").unwrap_or(1));
    let seed = seed();
    println!("{} minutes, seed {seed}", lasts.as_secs() / 60);
    let addresses: Vec<_> = network.places().iter().map(|place| place.client).collect();
    let mut soak = Soak {
        network,
        place: Place::new(),
        nodes: [const { None }; NODES_MAX],
        born: 0,
        random: Prng::new(seed),
        pauses: BTreeMap::new(),
    };
    soak.start(0, None);
    soak.start(1, Some(0));
    soak.start(2, Some(1));
    wait_until_healthy(soak.node(0));
    let started = Instant::now();
    let mut chapter = 0;
    while started.elapsed() < lasts {
        chapter += 1;
        let load = Load::named(&format!("c{chapter}:"), &addresses, seed + chapter);
        let began = Instant::now();
        while began.elapsed() < CHAPTER.min(lasts) {
            soak.round(&load);
        }
        let mut books = load.stop();
        let reader = soak.any();
        books.check(&mut soak.node(reader).client());
    }
    println!("\nlongest pause of a round in ms: median, worst");
    for (what, pauses) in &mut soak.pauses {
        pauses.sort_unstable();
        let (median, worst) = (pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
        println!("{what:<24} {:>3} times {median:>6} {worst:>6}", pauses.len());
    }
}
