//! Large clusters: idle cost, joins under load, and the loss and repair of a zone.

use quorate_resp::Value;
use quorate_sim::manual::{ManualCluster, Setup, Site};
use quorate_sim::{MILLISECOND, SECOND};
use std::collections::BTreeSet;

const ZONES: usize = 4;

/// Starts a cluster with one shard for each node, including the spare ones.
fn start(nodes: usize, spare: usize) -> ManualCluster {
    let site = |it| Site { zone: format!("z{}", it % ZONES), ..Site::new(format!("n{it}"), "eu") };
    let setup = Setup {
        nodes: (0..nodes).map(site).collect(),
        spare,
        shards: nodes as u32,
        ..Setup::default()
    };
    ManualCluster::new(&setup).expect("the setup is sound")
}

/// Returns the packets per node and second.
fn idle_packets(cluster: &mut ManualCluster) -> u64 {
    cluster.run_for(5 * SECOND);
    let before = cluster.packets();
    cluster.run_for(25 * SECOND);
    (cluster.packets() - before) / 25 / cluster.nodes() as u64
}

/// Counters on nearly all shards, whose replies show a lost or repeated write.
#[derive(Default)]
struct Counters {
    rounds: usize,
}

impl Counters {
    /// Increments each counter, through another of `nodes` in each round.
    fn increment(&mut self, cluster: &mut ManualCluster, nodes: &[usize]) {
        self.rounds += 1;
        let send = |key: usize| {
            let conn = cluster.connect(0, nodes[(key + self.rounds) % nodes.len()]);
            cluster.send(conn, &["INCR", &format!("n{key}")]);
            conn
        };
        for conn in Vec::from_iter((0..300).map(send)) {
            let mut reply = None;
            cluster.wait_for(20 * SECOND, |it| {
                reply = it.reply(conn);
                reply.is_some()
            });
            assert_eq!(
                reply.map(|it| it.value),
                Some(Value::Int(self.rounds as i64)),
                "{:?}",
                cluster.failure()
            );
            cluster.close(conn);
        }
    }

    /// Keeps writing until every shard has a replica in three zones of `nodes`, and each of those has one.
    fn run_until_spread(
        &mut self,
        cluster: &mut ManualCluster,
        gateways: &[usize],
        nodes: &[usize],
    ) {
        for _ in 0..200 {
            self.increment(cluster, gateways);
            cluster.run_for(2 * SECOND);
            let shards = cluster.nodes();
            let held = |node: usize| {
                cluster
                    .replicas(node)
                    .into_iter()
                    .filter(|it| it.serving && (it.shard as usize) < shards)
                    .map(move |it| (it.shard, node % ZONES))
            };
            if nodes.iter().all(|it| held(*it).count() > 0)
                && BTreeSet::from_iter(nodes.iter().flat_map(|it| held(*it))).len() == 3 * shards
            {
                return cluster.settle().expect("it settles");
            }
        }
        panic!("the replicas are not spread");
    }
}

/// Returns the idle packets of the grown cluster.
fn grow_lose_a_zone_and_repair(nodes: usize) -> u64 {
    let (mut cluster, mut counters) = (start(nodes, nodes - ZONES), Counters::default());
    let all = Vec::from_iter(0..nodes);
    while cluster.join().is_ok() {}
    counters.run_until_spread(&mut cluster, &all[..ZONES], &all);
    counters.increment(&mut cluster, &all);
    assert_eq!(
        cluster.ask(0, &["QUORATE", "CLUSTER", "SET", "REPAIR-AFTER", "10"]),
        Some(Value::Int(0))
    );
    let packets = idle_packets(&mut cluster);

    let (lost, left): (Vec<_>, Vec<_>) = all.iter().partition(|it| *it % ZONES == 0);
    cluster.partition(&lost);
    lost.iter().for_each(|it| cluster.power_off(*it));
    counters.run_until_spread(&mut cluster, &left, &left);
    cluster.heal_links();
    lost.iter().for_each(|it| cluster.start(*it));
    counters.run_until_spread(&mut cluster, &left, &all);
    counters.increment(&mut cluster, &all);
    packets
}

#[test]
#[ignore = "long"]
fn a_hundred_nodes_survive_a_zone_and_idle_like_twelve() {
    let [few, many] = [12, 100].map(grow_lose_a_zone_and_repair);
    println!("idle packets per node and second: {few} among 12, {many} among 100");
    assert!(many <= 2 * few);
}

#[test]
fn a_blocked_client_at_a_node_without_replicas_follows_a_failover_at_once() {
    let nodes = (0..24).map(|it| Site::new(format!("n{it}"), "eu")).collect();
    let mut cluster = ManualCluster::new(&Setup { nodes, ..Setup::default() }).unwrap();
    let idle = Vec::from_iter((0..24).filter(|it| cluster.replicas(*it).is_empty()));
    let blocked = cluster.connect(0, idle[0]);
    cluster.send(blocked, &["BLMOVE", "jobs", "taken", "LEFT", "LEFT", "0"]);
    cluster.run_for(3 * SECOND);
    let (leader, cut_at) = (cluster.leader(0).unwrap(), cluster.now());
    cluster.partition(&[leader]);
    assert_eq!(cluster.ask(idle[1], &["LPUSH", "jobs", "a"]), Some(Value::Int(1)));
    assert!(
        cluster.wait_for(SECOND, |it| it
            .reply(blocked)
            .is_some_and(|it| it.value == Value::bulk("a")))
    );
    assert!(cluster.now() - cut_at < 800 * MILLISECOND, "{}", cluster.now() - cut_at);
}
