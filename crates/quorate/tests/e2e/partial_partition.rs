//! A partial partition: the only node that reaches a majority has missed the last writes. A space
//! with Paxos elections stays available, while a Raft space waits for the partition to heal.
//!
//! Needs root and `ip`, as each node has a network of its own.

use crate::support::load::Load;
use crate::support::members::{Place, run, token, wait_until_healthy};
use crate::support::network::Network;
use crate::support::node::Launch;
use crate::support::{Node, Value, eventually};
use std::time::Instant;

const NODES: usize = 5;

/// The node that misses writes and is later the only one linked to the others.
const HUB: usize = 4;

/// Writes that the hub misses, and writes that are served while only the hub reaches a majority.
const WRITES: u64 = 300;

struct World {
    network: Network,
    place: Place,
    nodes: Vec<Node>,
}

impl World {
    fn start(&mut self) {
        let at = self.nodes.len();
        let (name, place) = (format!("n{}", at + 1), self.network.places().swap_remove(at));
        let peer_listen = place.peer.to_string();
        let args = ["--name", &name, "--peer-listen", &peer_listen, "--workers", "1"];
        let mut launch = Launch::new(&self.place.data(&name), &args);
        if let Some(first) = self.nodes.first() {
            let token = token(first, "");
            launch.args.extend(["--join".into(), token.address, "--token".into(), token.token]);
        }
        launch.namespace = place.namespace;
        // With tunnels, the hub would connect all nodes.
        launch.args.extend(["--links", "direct"].map(String::from));
        self.nodes.push(Node::launch(place.client, launch));
    }

    fn quorate(&self, at: usize, args: &[&str]) {
        let done = run(&self.nodes[at], args);
        assert!(done.status.success(), "quorate {args:?}: {done:?}");
    }

    /// The node that leads the only shard of a space.
    fn leader_of(&self, space: &str) -> Option<usize> {
        let lines = |at: usize| self.nodes[at].client().line("QUORATE SHARDS");
        let shown = self.nodes[0].client().line(&format!("QUORATE SPACE SHOW {space}"));
        let slots = shown.items().chunks(2).find(|field| field[0].text() == "slots")?;
        let range = slots[1].items().first()?;
        let shard = format!("shard={} ", range.items().last()?.number()?);
        (0..HUB).find(|at| {
            let lines = lines(*at);
            let mut lines = lines.items().iter().map(Value::text);
            lines.any(|line| line.contains(&shard) && line.ends_with("=leader"))
        })
    }

    /// Waits until a node has closed all its links.
    fn wait_until_alone(&self, at: usize) {
        let links = || self.nodes[at].client().line("CLUSTER LINKS");
        eventually("a node notices that it is alone", || {
            matches!(links(), Value::Many(_, Some(links)) if links.is_empty()).then_some(())
        });
    }

    /// Cuts all links except the hub's.
    fn part_others(&self) {
        for a in 0..HUB {
            (0..a).for_each(|b| self.network.part(a, b));
        }
    }

    fn mend(&self) {
        for a in 0..HUB {
            (0..a).for_each(|b| self.network.rejoin(a, b));
        }
    }
}

#[test]
#[ignore = "needs root and ip"]
fn a_space_rides_out_a_partial_partition_by_the_rule_of_paxos() {
    let network = Network::of(NODES);
    let mut world = World { network, place: Place::new(), nodes: Vec::new() };
    (0..NODES).for_each(|_| world.start());
    for consensus in ["paxos", "raft"] {
        let prefix = format!("{consensus}:");
        let space = ["space", "create", consensus, "--prefix", &prefix, "--shards", "1"];
        world.quorate(0, &[&space[..], &["--replicas", "5", "--consensus", consensus]].concat());
    }
    wait_until_healthy(&world.nodes[0]);
    let addresses: Vec<_> = world.network.places().iter().map(|place| place.client).collect();
    let load = Load::named("paxos:", &addresses[..HUB], 1);

    world.network.cut(HUB);
    // If a link survived the partition, TCP would deliver the writes later, even a dead node's.
    world.wait_until_alone(HUB);
    load.wait_for(WRITES);
    let set = |at: usize| world.nodes[at].client().line("SET raft:last 1").text();
    eventually("both spaces are served without it", || (set(0) == "OK").then_some(()));
    let dead = eventually("a node leads", || world.leader_of("raft"));
    let here = (dead + 1) % HUB;
    // Partition the others first, so that they elect no leader before the hub returns.
    world.part_others();
    // A leader would bring the hub up to date, and leaderships move. An isolated node gets no
    // votes, so once none leads, none will.
    (0..HUB).for_each(|at| world.wait_until_alone(at));
    eventually("no node leads", || world.leader_of("raft").is_none().then_some(()));
    world.nodes[dead].kill();
    world.network.heal(HUB);
    let cut = Instant::now();
    load.take_gap_ms();
    load.wait_for(WRITES);
    let (took_ms, gap_ms) = (cut.elapsed().as_millis(), load.take_gap_ms());
    println!("{WRITES} writes after {took_ms} ms, longest pause {gap_ms} ms");

    let refused = world.nodes[here].client().line("SET raft:last 2");
    assert!(refused.is_error(), "without a leader: {refused:?}");
    let alter = ["space", "alter", "raft", "--consensus", "paxos"];
    eventually("the cluster itself can change", || {
        run(&world.nodes[here], &alter).status.success().then_some(())
    });
    let last = || world.nodes[here].client().line("GET raft:last").text();
    eventually("the other space goes on by the same rule", || (last() == "1").then_some(()));

    world.mend();
    world.nodes[dead].start_again();
    wait_until_healthy(&world.nodes[here]);
    load.stop().check(&mut world.nodes[HUB].client());
}
