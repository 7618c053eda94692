//! How many shards a space has: at its start, under load, and after its minimum is lowered.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, settle};
use quorate_base::Millis;
use quorate_cluster::config::{Config, Durability, WorkerClock};
use quorate_cluster::{Change, SHARD_LOAD_MAX};
use std::cell::Cell;

const WINDOW_MS: Millis = 500;

/// Each reading is 20 ms after the last, so that every request seems to take that long.
const SLOW: WorkerClock = WorkerClock {
    used_us: || {
        thread_local!(static USED_US: Cell<u64> = const { Cell::new(0) });
        USED_US.replace(USED_US.get() + 20_000)
    },
    core_percent: 100,
};

/// Returns a one-node cluster with two workers and the default limit on load.
fn splitting(shards: u32, worker_clock: Option<WorkerClock>) -> Cluster {
    let config = Node::config(2, shards, Durability::Sync);
    let config = Config { worker_clock, load_window_ms: WINDOW_MS, ..config };
    let mut cluster = Cluster::grown_from(Node::with_config(config));
    assert_eq!(cluster.change(0, Change::SetShardLoad(SHARD_LOAD_MAX)), ":0\r\n");
    cluster
}

fn counts(cluster: &Cluster) -> Vec<u32> {
    cluster.nodes[0].map().unwrap().spaces.iter().map(|space| space.places().count()).collect()
}

/// Sends `request` with changing numbers for `#` until the only shard splits, or for six seconds.
/// Returns the planner's explanation if it stays whole.
fn load(cluster: &mut Cluster, request: &str) -> Option<String> {
    let client = cluster.nodes[0].client();
    for number in 0..600 {
        for part in request.replace('#', &number.to_string()).split("; ") {
            let reply = cluster.wait(0, client, part, 6_000);
            assert!(!reply.starts_with('-'), "{reply}");
        }
        cluster.advance(10);
        if counts(cluster) != [1] {
            return None;
        }
    }
    Some(cluster.nodes[0].workers.iter().find_map(|worker| worker.explanation(0)).unwrap())
}

#[test]
#[ignore = "long"]
fn only_a_busy_worker_splits_its_shard() {
    assert_eq!(load(&mut splitting(1, Some(SLOW)), "SET k# v"), None);
    assert!(load(&mut splitting(1, None), "SET k# v").is_some());
}

#[test]
fn a_lowered_request_limit_splits_an_idle_worker() {
    let mut cluster = splitting(1, None);
    cluster.change(0, Change::SetShardLoad(50));
    assert_eq!(load(&mut cluster, "SET k# v"), None);
}

#[track_caller]
fn assert_stays_whole(request: &str, why: &str) {
    let explanation = load(&mut splitting(1, Some(SLOW)), request).expect("it was split");
    assert!(explanation.contains(why), "{explanation}");
}

#[test]
#[ignore = "long"]
fn one_hot_key_is_not_split() {
    assert_stays_whole("INCR k", "one key or hash slot has most of the load");
}

#[test]
#[ignore = "long"]
fn keys_of_one_command_or_transaction_stay_together() {
    assert_stays_whole("MSET a# v #:# v", "would span both halves");
    assert_stays_whole("MULTI; SET job# v; INCR jobs; EXEC", "would span both halves");
}

#[test]
#[ignore = "long"]
fn keys_of_a_pipeline_stay_together() {
    assert_stays_whole("SET job# v\r\nINCR jobs", "would span both halves");
    let one_by_one = "SET job# v; INCR jobs";
    assert_eq!(load(&mut splitting(1, Some(SLOW)), one_by_one), None);
}

#[test]
#[ignore = "long"]
fn undeclared_keys_of_a_script_stay_together() {
    assert_stays_whole(r#"EVAL "return redis.call('INCR', 'jobs')" 1 job#"#, "would span both");
}

#[test]
#[ignore = "long"]
fn a_strong_space_starts_with_one_shard_if_it_can_split() {
    let mut cluster = splitting(2, None);
    let create = |cluster: &mut Cluster, options: &str| {
        let id = counts(cluster).len();
        check(cluster, 0, &format!("QUORATE SPACE CREATE s{id} {options}"), &format!(":{id}|"));
        cluster.advance(8_000);
    };
    create(&mut cluster, "PREFIX a:");
    create(&mut cluster, "PREFIX b: SHARDS 3");
    create(&mut cluster, "PREFIX e: CONSISTENCY eventual");
    create(&mut cluster, "PREFIX e:inner:");
    cluster.change(0, Change::SetShardLoad(0));
    create(&mut cluster, "PREFIX c:");
    assert_eq!(counts(&cluster), [2, 1, 3, 4, 4, 4]);
}

#[test]
#[ignore = "long"]
fn shards_merge_once_their_minimum_is_lowered() {
    let mut cluster = splitting(3, None);
    for _ in 0..2 {
        cluster.join(0, 2);
    }
    settle(&mut cluster);
    check(&mut cluster, 0, "MSET a 1 b 2 c 3 d 4", "+OK|");
    cluster.advance(40 * WINDOW_MS);
    assert_eq!(counts(&cluster), [3]);
    let client = cluster.nodes[0].client();
    for shards in [0, 4] {
        let line = format!("QUORATE SPACE ALTER default SHARDS {shards}");
        assert!(cluster.wait(0, client, &line, 6_000).contains("must be from 1 to 3"));
    }
    check(&mut cluster, 0, "QUORATE SPACE ALTER default SHARDS 1", ":0|");
    let shown = cluster.wait(0, client, "QUORATE SPACE SHOW default", 6_000);
    assert!(shown.contains("|shards|:3|") && shown.ends_with("|min-shards|:1|"), "{shown}");
    cluster.advance(50 * WINDOW_MS);
    assert_eq!(counts(&cluster), [1]);
    check(&mut cluster, 0, "MGET a b c d", "*4|$1|1|$1|2|$1|3|$1|4|");
}

#[test]
#[ignore = "long"]
fn shards_split_and_restart_with_ids_far_above_their_number() {
    let mut cluster = crate::tests::layout::cluster_of(3, 2);
    for key in 0..40 {
        check(&mut cluster, 0, &format!("SET k{key} v"), "+OK|");
    }
    for worker in [40_000, 10_000] {
        cluster.change(0, Change::AlignShardId { worker, workers: 60_000 });
    }
    cluster.change(0, Change::Split { shard: 0, at: 1_000, founder: 1 });
    cluster.advance(20_000);
    (0..3).for_each(|at| cluster.crash(at));
    (0..3).for_each(|at| cluster.restart(at));
    cluster.advance(3_000);
    assert_eq!(cluster.holders(70_000), [1, 2, 3]);
    let count = cluster.nodes[0].map().unwrap().shards_in_use().len();
    let client = cluster.nodes[0].client();
    let info = cluster.run(0, client, "INFO quorate");
    assert!(info.contains(&format!("|shards:{count}|shards_in_memory:{count}|")), "{info}");
    for key in 0..40 {
        check(&mut cluster, 1, &format!("APPEND k{key} w"), ":2|");
    }
}

#[test]
#[ignore = "long"]
fn thousands_of_shards_fail_over_although_their_messages_queue() {
    let mut cluster = Cluster::new(3, 1, 2_600);
    cluster.elect();
    // Together, these exceed the default election timeout.
    cluster.delay(0, 1, 350);
    cluster.delay(1, 0, 350);
    cluster.crash(2);
    cluster.advance(2_000);
    cluster.elect();
    let terms = |cluster: &Cluster| {
        Vec::from_iter(cluster.nodes[0].workers[0].replicas().iter().map(|it| (it.term, it.leads)))
    };
    let elected = terms(&cluster);
    cluster.advance(2_000);
    assert!(terms(&cluster) == elected);
}
