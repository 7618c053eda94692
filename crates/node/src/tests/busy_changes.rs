//! Changes of the cluster map while distributed transactions are always in flight.

use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::{key_in, reached};
use crate::tests::layout::{check, cluster_of};
use crate::tests::regions::{join, until};
use quorate_base::rare::RarePath;

/// The first node holds all shards, and the clients use the second.
const LEADER: usize = 0;
const GATEWAY: usize = 1;

const ROUND_TRIP_MS: u64 = 100;

fn distant_gateway() -> Cluster {
    let mut cluster = cluster_of(1, 1);
    join(&mut cluster, "eu");
    cluster.advance(1_000);
    cluster.set_round_trip(LEADER, GATEWAY, ROUND_TRIP_MS);
    cluster
}

#[test]
fn keys_migrate_although_some_transaction_always_locks_them() {
    let mut cluster = distant_gateway();
    let keys = [0, 1].map(|shard| key_in(&cluster, "user:", shard));
    let transaction = format!("MULTI\r\nINCR {}\r\nINCR {}\r\nEXEC\r\n", keys[0], keys[1]);
    // Each lock passes straight to a waiting transaction.
    let mut clients = [(); 4].map(|()| (cluster.nodes[GATEWAY].client(), String::new(), false));
    let mut committed = 0;
    let mut step = |cluster: &mut Cluster, sends: bool| {
        for (client, replies, waits) in &mut clients {
            *replies += &cluster.nodes[GATEWAY].text(*client);
            assert!(!replies.contains('-'), "{replies}");
            if replies.contains("*2|") {
                (*replies, *waits, committed) = (String::new(), false, committed + 1);
            }
            if sends && !std::mem::replace(waits, true) {
                cluster.nodes[GATEWAY].feed(*client, transaction.as_bytes());
            }
        }
        cluster.advance(10);
        clients.iter().any(|(.., waits)| *waits)
    };
    for _ in 0..50 {
        step(&mut cluster, true);
    }
    check(&mut cluster, LEADER, "QUORATE SPACE CREATE people PREFIX user: SHARDS 1", ":1|");
    let has_migrated = (0..1_500).any(|_| {
        step(&mut cluster, true);
        let map = cluster.nodes[LEADER].map().unwrap();
        map.spaces.len() == 2 && map.moving.is_empty()
    });
    assert!(has_migrated);
    assert!((0..1_000).any(|_| !step(&mut cluster, false)));
    for key in keys {
        check(&mut cluster, LEADER, &format!("INCRBY {key} 0"), &format!(":{committed}|"));
    }
}

#[test]
fn a_new_rule_changes_no_reply_of_a_batch_of_scripts() {
    const SCRIPTS: usize = 9;
    let mut refusals = Vec::new();
    // The rule arrives at each step of the batch, which follows the first script.
    for round_trips in 0..10 {
        let mut cluster = distant_gateway();
        let counter = key_in(&cluster, "counter", 0);
        let others = [key_in(&cluster, "plain", 1), key_in(&cluster, "user:", 1)];
        let script = |n: usize| {
            let (body, other) = ("redis.call('INCR', KEYS[1]) return ARGV[1] + 0", &others[n % 2]);
            format!("EVAL \"{body}\" 2 {counter} {other} {n}\r\n")
        };
        let client = cluster.nodes[GATEWAY].client();
        cluster.nodes[GATEWAY].feed(client, String::from_iter((0..SCRIPTS).map(script)).as_bytes());
        cluster.advance(round_trips * ROUND_TRIP_MS);
        let create = "QUORATE SPACE CREATE people PREFIX user: SHARDS 1 REGIONS eu STRICT yes";
        check(&mut cluster, LEADER, create, ":1|");
        until(&mut cluster, "all scripts have ended", |cluster| {
            cluster.nodes[GATEWAY].workers[0].state.sessions.clients.connected[&client]
                .conn
                .output
                .owed()
                == 0
        });
        let text = cluster.nodes[GATEWAY].text(client);
        let replies = Vec::from_iter(text.split_terminator('|'));
        assert_eq!(replies.len(), SCRIPTS, "{text}");
        let mut refused = 0;
        for (n, reply) in replies.into_iter().enumerate() {
            if n % 2 == 1 && reply.starts_with("-RESIDENCY") {
                refused += 1;
            } else {
                assert_eq!(reply, format!(":{n}"), "after {round_trips} round trips: {text}");
            }
        }
        let executed = format!(":{}|", SCRIPTS - refused);
        check(&mut cluster, LEADER, &format!("INCRBY {counter} 0"), &executed);
        assert!(refused > 0 || reached(&cluster, RarePath::ScriptsTogether) > 0);
        refusals.push(refused);
    }
    assert_eq!((refusals[0], refusals.last()), (SCRIPTS / 2, Some(&0)), "{refusals:?}");
}
