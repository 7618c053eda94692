//! Backups: an archiver follows a node or a cluster, and what it keeps is started again.

use crate::testing::Node;
use crate::testing::backup::restored;
use crate::testing::cluster::Cluster;
use quorate_archive::{Archiver, Ask, Cut, Record};
use quorate_base::{Index, Millis, Prng, ShardId, Term};
use quorate_cluster::config::Durability;
use quorate_protocol::ids::ConnId;
use quorate_resp::{ReplyDecoder, Value};
use std::collections::BTreeMap;

const KEYS: usize = 12;

/// An archiver and the client that it is.
struct Backup {
    archiver: Archiver,
    conn: ConnId,
    /// Asked and not answered, the oldest first.
    asked: Vec<Ask>,
    replies: ReplyDecoder,
    records: Vec<Record>,
}

impl Backup {
    fn new(conn: ConnId) -> Self {
        let archiver = Archiver::new(300);
        Self {
            archiver,
            conn,
            asked: Vec::new(),
            replies: ReplyDecoder::default(),
            records: Vec::new(),
        }
    }

    /// Asks what there is to ask, and takes what was answered.
    fn step(&mut self, node: &mut Node) {
        let now = node.now.wall;
        while let Some(ask) = self.archiver.next(now, true) {
            let mut bytes = Vec::new();
            quorate_resp::write_request(&mut bytes, &ask.command(7));
            self.asked.push(ask);
            node.feed(self.conn, &bytes);
        }
        self.receive(node);
    }

    fn receive(&mut self, node: &mut Node) {
        let now = node.now.wall;
        self.replies.feed(&node.take(self.conn));
        while let Some(reply) = self.replies.next_value().unwrap() {
            let answer = match reply {
                Value::Bulk(bytes) => Some(bytes),
                Value::Int(marker) => Some(marker.to_string().into_bytes()),
                _ => None,
            };
            let ask = self.asked.remove(0);
            self.archiver.on_answer(now, &ask, answer.as_deref(), &mut self.records);
        }
    }

    fn cuts(&self) -> impl Iterator<Item = &Cut> {
        self.records.iter().filter_map(|record| match record {
            Record::Cut(cut) => Some(cut),
            _ => None,
        })
    }
}

/// Returns where an archiver resumes once it has `more` entries beyond `cut`.
fn ends(cut: &Cut, more: u64) -> BTreeMap<ShardId, (Index, Term)> {
    cut.ends.iter().map(|(shard, end)| (*shard, (end + more, 0))).collect()
}

fn transaction(n: u64) -> Vec<u8> {
    let pairs: String = (0..KEYS).map(|key| format!(" key{key} {n}")).collect();
    format!("MSET{pairs}\r\n").into_bytes()
}

/// The value of all keys of a restored node, which one transaction has written.
fn value(backup: &Backup, cut: &Cut) -> u64 {
    let mut node = restored(&backup.records, cut).unwrap();
    let keys: String = (0..KEYS).map(|key| format!(" key{key}")).collect();
    let text = node.patiently(&format!("MGET{keys}")).unwrap();
    let values: Vec<u64> = text.split('|').filter_map(|part| part.parse().ok()).collect();
    let first = values.first().copied().unwrap_or_default();
    assert!(
        values.len().is_multiple_of(KEYS) && values.iter().all(|value| *value == first),
        "{text}"
    );
    first
}

#[test]
#[ignore = "long"]
fn each_cut_of_a_lone_node_shows_one_moment() {
    for seed in 0..8 {
        let mut node = Node::new(3);
        node.shuffle = Some(Prng::new(seed));
        let clients = [node.client(), node.client(), node.client()];
        let mut backup = Backup::new(node.client());
        for n in 1..400 {
            node.feed(clients[n as usize % 3], &transaction(n));
            backup.step(&mut node);
            if n % 3 == seed % 3 {
                node.settle();
            }
            node.advance(10);
        }
        let cuts: Vec<Cut> = backup.cuts().cloned().collect();
        assert!(cuts.len() > 5, "seed {seed}: {:?}", backup.archiver);
        let mut last = 0;
        for cut in &cuts {
            let now = value(&backup, cut);
            assert!(now >= last, "seed {seed}: time goes back");
            last = now;
        }
        assert!(last > 300, "seed {seed}: {last}");
    }
}

#[test]
#[ignore = "long"]
fn each_cut_of_a_cluster_has_whole_transactions() {
    for seed in 0..4 {
        let config = Node::config(1 + seed as u16 % 2, 4, Durability::Sync);
        let mut cluster = Cluster::with(3, &config);
        cluster.elect();
        let clients: Vec<ConnId> = (0..3).map(|at| cluster.nodes[at].client()).collect();
        let mut backup = Backup::new(cluster.nodes[0].client());
        let mut written = 0;
        for n in 1..300 {
            let at = n as usize % 3;
            if cluster.nodes[at].text(clients[at]).contains("OK") || n < 4 {
                written += 1;
                cluster.nodes[at].feed(clients[at], &transaction(n));
            }
            backup.step(&mut cluster.nodes[0]);
            if n % 2 == 0 {
                cluster.settle();
            }
            cluster.advance(10);
        }
        let cuts: Vec<Cut> = backup.cuts().cloned().collect();
        assert!(written > 50 && cuts.len() > 3, "seed {seed}: {written} {:?}", backup.archiver);
        let values: Vec<u64> = cuts.iter().map(|cut| value(&backup, cut)).collect();
        assert!(values.is_sorted(), "seed {seed}: {values:?}");
    }
}

#[test]
fn pieces_are_small_and_say_so_while_clients_are_served() {
    let mut config = Node::config(1, 1, Durability::Sync);
    // All of the table is read ahead at once.
    config.load_pairs = 100_000;
    let mut node = Node::with_config(config);
    let client = node.client();
    for key in 0..100 {
        node.run(client, &format!("SET key{key} {}", "x".repeat(20_000)));
    }
    let mut backup = Backup::new(node.client());
    let mut next_piece = |node: &mut Node, reads: bool| {
        for _ in 0..100 {
            if reads {
                node.run(client, "EXISTS key0");
            }
            let before = backup.archiver.progress().bytes;
            backup.step(node);
            node.settle();
            node.advance(20);
            backup.receive(node);
            let progress = backup.archiver.progress();
            if progress.bytes > before {
                return (progress.is_busy, progress.bytes - before < 200_000);
            }
        }
        panic!("no piece comes")
    };
    assert_eq!(next_piece(&mut node, false), (false, false));
    assert_eq!(next_piece(&mut node, true), (true, true));
    assert_eq!(next_piece(&mut node, false), (false, false));
}

#[test]
#[ignore = "long"]
fn an_archiver_that_was_away_resumes_or_starts_over() {
    let mut node = Node::new(2);
    let client = node.client();
    let mut backup = Backup::new(node.client());
    let run = |backup: &mut Backup, node: &mut Node, ms: Millis, writes: &str| {
        for n in 0..ms / 20 {
            if !writes.is_empty() {
                node.run(client, &format!("SET {writes}{} {}", n % 9, "x".repeat(50_000)));
            }
            backup.step(node);
            node.advance(20);
        }
    };
    run(&mut backup, &mut node, 2_000, "a");
    // This node has no journal to read from, so the cut must cover all that the archiver has fetched.
    run(&mut backup, &mut node, 1_000, "");
    let cut = backup.cuts().last().expect("it had the time").clone();
    for n in 0..9 {
        node.run(client, &format!("SET a{n} meanwhile"));
    }
    node.advance(2_000);
    // Another process resumes where the first one stopped.
    backup.archiver = Archiver::resume(node.now.wall, 300, &ends(&cut, 0));
    run(&mut backup, &mut node, 2_000, "");
    assert_eq!(backup.archiver.progress().gaps, 0);
    // More is written than is kept for it.
    for n in 0..1_500 {
        node.run(client, &format!("SET b{} {}", n % 9, "y".repeat(50_000)));
    }
    run(&mut backup, &mut node, 4_000, "c");
    assert!(backup.archiver.progress().gaps > 0);
    let cut = backup.cuts().last().unwrap().clone();
    let mut node = restored(&backup.records, &cut).unwrap();
    assert_eq!(node.patiently("STRLEN b3").unwrap(), ":50000|");
    // An older data directory was put back: its logs are shorter than what the archiver has. Or a crash
    // took back what was not on disk, and the node has gone on from there.
    let longer = ends(&cut, 10_000);
    let of_another_life = cut.ends.iter().map(|(shard, end)| (*shard, (*end, 99))).collect();
    for ends in [longer, of_another_life] {
        let mut backup = Backup::new(node.client());
        backup.archiver = Archiver::resume(node.now.wall, 300, &ends);
        for _ in 0..5 {
            backup.step(&mut node);
            node.advance(20);
        }
        assert!(backup.archiver.progress().is_other && backup.records.is_empty());
    }
}
