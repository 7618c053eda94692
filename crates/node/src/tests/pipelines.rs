//! Pipelines stay in order over several shards, also while a handover parts the keys of their commands.

use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of, is_settled, reached, settle};
use quorate_base::rare::RarePath;
use quorate_base::slot::slot_of;
use quorate_cluster::Change;
use std::ops::Range;

/// The first shard keeps these slots, and gives those away. The second has the others.
const KEPT: Range<u16> = 0..4_000;
const GIVEN: Range<u16> = 4_000..8_000;
const OTHER: Range<u16> = 9_000..16_000;

const SPLIT: Change = Change::Split { shard: 0, at: GIVEN.start, founder: 1 };

fn key_in(slots: Range<u16>) -> String {
    let mut keys = (0..).map(|n| format!("k{n}"));
    keys.find(|key| slots.contains(&slot_of(key.as_bytes()))).unwrap()
}

/// A script that increments both keys, and answers with the second. Its node knows it from then on, so
/// that later commands need not wait for it; both keys are 1.
fn increment_both(cluster: &mut Cluster, at: usize, first: &str, second: &str) -> String {
    let script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])";
    let command = format!("EVAL \"{script}\" 2 {first} {second}");
    for _ in 0..cluster.nodes[at].workers.len() {
        let client = cluster.nodes[at].client();
        cluster.wait(at, client, &command, 3_000);
        let reset = cluster.wait(at, client, &format!("MSET {first} 1 {second} 1"), 3_000);
        assert_eq!(reset, "+OK|");
    }
    command
}

/// Gives all keys of `key_in` to a space of one shard. Returns the change that takes them back.
fn gather_keys(cluster: &mut Cluster) -> Change {
    check(cluster, 0, "QUORATE SPACE CREATE one PREFIX k SHARDS 1", ":1|");
    settle(cluster);
    Change::DropSpace("one".into())
}

/// Sends a round again and again, never waiting, until the keys have moved. Returns how often, and the
/// numbers in the replies.
fn send_during(
    cluster: &mut Cluster,
    at: usize,
    change: Change,
    round: &str,
) -> (usize, Vec<usize>) {
    const ROUNDS_AHEAD: usize = 3;
    let client = cluster.nodes[at].client();
    assert!(cluster.change(0, change).starts_with(':'));
    let mut rounds = 0;
    while !is_settled(cluster) {
        assert!(rounds < 30_000, "not settled");
        cluster.nodes[at].feed(client, round.repeat(ROUNDS_AHEAD).as_bytes());
        cluster.deliver_one();
        rounds += ROUNDS_AHEAD;
        cluster.advance(10);
    }
    cluster.advance(10_000);
    let replies = cluster.nodes[at].text(client);
    assert!(!replies.contains('-'), "{replies}");
    let numbers = replies.split('|').filter_map(|reply| reply.trim_start_matches(':').parse().ok());
    (rounds, numbers.collect())
}

/// The replies to a pipeline that leaves its node before the split and reaches the shard after it.
fn send_past_split(
    order: &str,
    workers: u16,
    pipeline: impl Fn(&str, &str, &str) -> String,
) -> String {
    let mut cluster = cluster_of(3, workers);
    check(&mut cluster, 0, &format!("CONFIG SET pipeline-order {order}"), "+OK|");
    let at = (cluster.leader(0).unwrap() + 1) % 3;
    let (kept, given) = (key_in(KEPT), key_in(GIVEN));
    let script = increment_both(&mut cluster, at, &kept, &given);
    let client = cluster.nodes[at].client();
    cluster.nodes[at].feed(client, pipeline(&script, &kept, &given).as_bytes());
    cluster.nodes[at].settle();
    let delayed = std::mem::take(&mut cluster.nodes[at].message_batches);
    assert!(cluster.change(0, SPLIT).starts_with(':'));
    while !reached(&cluster, RarePath::MigrationDone) {
        cluster.advance(10);
    }
    cluster.nodes[at].message_batches.extend(delayed);
    settle(&mut cluster);
    cluster.nodes[at].feed(client, format!("MGET {kept} {given}\r\n").as_bytes());
    cluster.advance(10_000);
    cluster.nodes[at].text(client)
}

/// Seed 40166 of the simulator.
#[test]
fn a_transaction_does_not_overtake_a_command_on_its_way_to_another_worker() {
    let (a, b) = (key_in(KEPT), key_in(OTHER));
    let script = format!("EVAL \"return redis.call('SET', KEYS[2], 2)\" 2 {b} {a}");
    for transaction in [format!("MSET {a} 2 {b} 2"), script] {
        let mut cluster = cluster_of(1, 3);
        let client = cluster.nodes[0].client_at(2);
        let pipeline = format!("SET {a} 1\r\n{transaction}\r\nGET {a}\r\n");
        cluster.nodes[0].feed(client, pipeline.as_bytes());
        let mail = std::mem::take(&mut cluster.nodes[0].mail);
        assert!(!mail.is_empty(), "another worker has the shard");
        cluster.advance(100);
        cluster.nodes[0].mail.extend(mail);
        cluster.advance(100);
        assert_eq!(cluster.nodes[0].text(client), "+OK|+OK|$1|2|");
        assert_eq!(cluster.wait(0, client, &format!("GET {a}"), 100), "$1|2|", "{transaction}");
    }
}

/// In seed 40004 of the simulator a transaction overtook a script.
#[test]
#[ignore = "long"]
fn commands_on_one_or_both_keys_execute_in_order() {
    for workers in [1, 2, 3] {
        let mut cluster = cluster_of(3, workers);
        let (a, b) = (key_in(KEPT), key_in(GIVEN));
        let script = increment_both(&mut cluster, 0, &a, &b);
        let round = format!(
            "{script}\r\nGET {a}\r\nGET {b}\r\nMULTI\r\n{script}\r\nEXEC\r\nMGET {a} {b}\r\n"
        );
        let (rounds, numbers) = send_during(&mut cluster, 0, SPLIT, &round);
        let expected = (1..=rounds).flat_map(|n| [[2 * n; 3], [2 * n + 1; 3]]).flatten();
        assert_eq!(numbers, expected.collect::<Vec<_>>(), "{workers} workers");
    }
}

#[test]
#[ignore = "long"]
fn commands_execute_in_order_while_their_space_is_dropped() {
    for (workers, at) in [(1, 0), (1, 1), (1, 2), (3, 0)] {
        let mut cluster = cluster_of(3, workers);
        let drop = gather_keys(&mut cluster);
        let (a, b) = (key_in(KEPT), key_in(OTHER));
        let script = increment_both(&mut cluster, at, &a, &b);
        let round = format!("{script}\r\nGET {a}\r\nGET {b}\r\n");
        let (rounds, numbers) = send_during(&mut cluster, at, drop, &round);
        let expected = (2..2 + rounds).flat_map(|n| [n; 3]);
        assert_eq!(numbers, expected.collect::<Vec<_>>(), "{workers} workers");
    }
}

#[test]
#[ignore = "long"]
fn a_pipeline_that_is_a_little_late_finds_its_keys_together() {
    let mut cluster = cluster_of(3, 1);
    let drop = gather_keys(&mut cluster);
    let (a, b) = (key_in(KEPT), key_in(OTHER));
    let shard = cluster.nodes[0].map().unwrap().last_shard;
    let at = (cluster.leader(shard).unwrap() + 1) % 3;
    check(&mut cluster, at, &format!("SET {a} 1"), "+OK|");
    let client = cluster.nodes[at].client();
    cluster.nodes[at].feed(client, format!("MSET {a} 5 {b} 5\r\nGET {b}\r\n").as_bytes());
    cluster.nodes[at].settle();
    let delayed = std::mem::take(&mut cluster.nodes[at].message_batches);
    assert!(cluster.change(0, drop).starts_with(':'));
    cluster.advance(400);
    cluster.nodes[at].message_batches.extend(delayed);
    settle(&mut cluster);
    assert_eq!(cluster.nodes[at].text(client), "+OK|$1|5|");
}

#[test]
#[ignore = "long"]
fn scripts_of_one_line_execute_in_order_when_it_becomes_two() {
    for workers in [1, 2, 3] {
        let mut cluster = cluster_of(3, workers);
        let [one, other] = [KEPT, GIVEN]
            .map(|slots| increment_both(&mut cluster, 0, &key_in(slots), &key_in(OTHER)));
        let (rounds, numbers) =
            send_during(&mut cluster, 0, SPLIT, &format!("{one}\r\n{other}\r\n"));
        assert_eq!(numbers, (2..2 + 2 * rounds).collect::<Vec<_>>(), "{workers} workers");
    }
}

#[test]
#[ignore = "long"]
fn commands_that_come_late_and_are_all_parted_execute_in_order() {
    for (order, workers) in
        [("strong", 1), ("strong", 3), ("signals", 1), ("signals", 2), ("signals", 3)]
    {
        let replies = send_past_split(order, workers, |script, a, b| {
            let across = format!("MSET {a} 6 {} 0", key_in(OTHER));
            format!("{script}\r\nMGET {a} {b}\r\nMSET {a} 9 {b} 5\r\n{script}\r\n{across}\r\n")
        });
        assert_eq!(replies, ":2|*2|$1|2|$1|2|+OK|:6|+OK|*2|$1|6|$1|6|", "{workers} workers");
    }
}

#[test]
#[ignore = "long"]
fn a_command_that_comes_late_and_is_overtaken_is_not_executed() {
    for (workers, is_kept) in [(1, true), (1, false), (3, true), (3, false)] {
        let pipeline = |script: &str, kept: &str, given: &str| {
            let key = if is_kept { kept } else { given };
            format!("MSET {kept} 5 {given} 5\r\nGET {key}\r\n{script}\r\n")
        };
        // By default nothing overtakes it.
        assert_eq!(send_past_split("strong", workers, pipeline), "+OK|$1|5|:6|*2|$1|6|$1|6|");
        let replies = send_past_split("signals", workers, pipeline);
        let (refusal, rest) = replies.split_once('|').unwrap();
        assert!(refusal.starts_with("-TRYAGAIN"), "{workers} workers: {replies}");
        assert_eq!(rest, "$1|1|:2|*2|$1|2|$1|2|", "{workers} workers");
    }
}

#[test]
#[ignore = "long"]
fn a_command_that_comes_late_does_not_wait_for_ever_for_one_that_blocks() {
    let replies = send_past_split("signals", 2, |_, kept, given| {
        format!("MSET {kept} 5 {given} 5\r\nBLPOP {{{kept}}}list 8\r\n")
    });
    assert!(replies.starts_with("-TRYAGAIN"), "{replies}");
    assert!(replies.ends_with("|*-1|*2|$1|1|$1|1|"), "{replies}");
}
