//! Users of a cluster.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::{SHARDS, check, cluster_of, settle};
use quorate_cluster::config::Durability;
use quorate_cluster::users::Admission;
use quorate_node_session::users::fetch::USERS_FETCH_MS;

/// A node with a user becomes a cluster of three.
fn with_early_user() -> Cluster {
    let mut first = Node::with_durability(1, SHARDS, Durability::Sync);
    let client = first.client();
    first.check(client, "ACL SETUSER early on >pw ~* +@all", "+OK|");
    let mut cluster = Cluster::grown_from(first);
    for _ in 1..3 {
        cluster.join(0, 1);
    }
    settle(&mut cluster);
    cluster
}

#[test]
#[ignore = "long"]
fn every_node_knows_the_users() {
    let mut cluster = with_early_user();
    check(&mut cluster, 1, "ACL SETUSER app on >pw ~app:* +@all", "+OK|");
    cluster.advance(1_000);
    for at in 0..3 {
        let client = cluster.nodes[at].client();
        assert_eq!(cluster.wait(at, client, "AUTH early pw", 100), "+OK|");
        assert_eq!(cluster.wait(at, client, "AUTH app pw", 100), "+OK|");
        // Wherever the script executes.
        for key in 0..8 {
            let own = format!("EVAL \"return redis.call('INCR',KEYS[1])\" 1 app:{key}");
            assert_eq!(cluster.wait(at, client, &own, 1_000), format!(":{}|", at + 1));
            let other = format!("EVAL \"return redis.call('INCR','{{app:{key}}}')\" 1 app:{key}");
            let reply = cluster.wait(at, client, &other, 1_000);
            assert!(
                reply.contains("ACL failure in script: No permissions to access a key"),
                "{reply}"
            );
            let sent = format!("GET {key}");
            assert_eq!(
                cluster.wait(at, client, &sent, 1_000),
                "-NOPERM No permissions to access a key|"
            );
        }
    }
    // Keys of several shards are brought together.
    let client = cluster.nodes[1].client();
    assert_eq!(cluster.wait(1, client, "AUTH app pw", 100), "+OK|");
    let sum =
        "local n = 0 for _, key in ipairs(KEYS) do n = n + redis.call('GET',key) end return n";
    let keys: Vec<String> = (0..8).map(|key| format!("app:{key}")).collect();
    let line = format!("EVAL \"{sum}\" 8 {}", keys.join(" "));
    assert_eq!(cluster.wait(1, client, &line, 1_000), ":24|");
    let reply = cluster.wait(1, client, &line.replace("app:7", "other"), 1_000);
    assert_eq!(reply, "-NOPERM No permissions to access a key|");
    check(&mut cluster, 2, "CONFIG SET requirepass secret", "+OK|");
    cluster.crash(0);
    cluster.restart(0);
    cluster.advance(1_000);
    let client = cluster.nodes[0].client();
    assert_eq!(cluster.wait(0, client, "GET a", 100), "-NOAUTH Authentication required.|");
    assert_eq!(cluster.wait(0, client, "AUTH secret", 100), "+OK|");
}

const NOAUTH: &str = "-NOAUTH Authentication required.|";

fn warnings(cluster: &Cluster, at: usize) -> Vec<&str> {
    let logged = cluster.nodes[at].logged.iter();
    logged.filter(|(level, _)| *level == 3).map(|(_, text)| text.as_str()).collect()
}

#[test]
#[ignore = "long"]
fn a_restarted_node_fetches_the_users_before_it_serves() {
    let mut cluster = cluster_of(5, 2);
    let meta = cluster.nodes[0].map().unwrap().meta;
    let voters = cluster.holders(meta);
    let mut order = Vec::from_iter(0..5);
    order.sort_by_key(|at| voters.contains(&(*at as u64 + 1)));
    let [at, stale_peer, .., current] = order[..] else { unreachable!() };
    [at, stale_peer].into_iter().for_each(|node| cluster.crash(node));
    check(&mut cluster, current, "CONFIG SET requirepass secret", "+OK|");
    // At first it reaches only a node that has missed the change too.
    for node in [at, stale_peer] {
        order[2..].iter().for_each(|other| cluster.cut(node, *other, true));
        cluster.restart(node);
    }
    let clients = [0, 1].map(|worker| cluster.nodes[at].client_at(worker));
    for client in clients {
        assert_eq!(cluster.wait(at, client, "ACL WHOAMI\r\nAUTH secret", 500), "");
    }
    assert_eq!(cluster.nodes[at].workers[0].admission(None), Admission::Undecided);
    cluster.isolate(at, false);
    cluster.advance(1_000);
    for client in clients {
        assert_eq!(cluster.nodes[at].text(client), format!("{NOAUTH}+OK|"));
    }
    cluster.advance(USERS_FETCH_MS);
    assert_eq!(warnings(&cluster, at), [""; 0]);
}

#[test]
fn a_node_that_starts_alone_uses_its_stored_users_and_warns() {
    let mut cluster = with_early_user();
    cluster.crash(2);
    cluster.isolate(2, true);
    cluster.restart(2);
    let client = cluster.nodes[2].client();
    assert_eq!(cluster.wait(2, client, "AUTH early pw", USERS_FETCH_MS - 500), "");
    cluster.advance(1_000);
    assert_eq!(cluster.nodes[2].text(client), "+OK|");
    assert!(matches!(warnings(&cluster, 2)[..], [text] if text.contains("its stored users")));
}

/// Returns the nodes that have confirmed the last change to the first node, and those that have
/// missed it.
fn confirmations(cluster: &Cluster) -> (Vec<u64>, Vec<u64>) {
    let node = &cluster.nodes[0];
    let change = node.workers[0].status(node.now).user_change.unwrap();
    (change.confirmed, change.missed)
}

#[test]
#[ignore = "long"]
fn a_node_that_has_missed_a_change_is_reported_until_it_catches_up() {
    let mut cluster = cluster_of(3, 2);
    cluster.isolate(2, true);
    cluster.advance(3_000);
    check(&mut cluster, 1, "ACL SETUSER a on nopass", "+OK|");
    assert_eq!(confirmations(&cluster).1, [0; 0], "it is not overdue yet");
    cluster.advance(2_000);
    assert_eq!(confirmations(&cluster), (vec![2], vec![3]));
    cluster.isolate(2, false);
    cluster.advance(2_000);
    assert_eq!(confirmations(&cluster), (vec![2, 3], vec![]));
    // Other definitions are not ACL changes.
    cluster.isolate(2, true);
    cluster.advance(3_000);
    check(&mut cluster, 1, "CONFIG SET notify-keyspace-events KEA", "+OK|");
    cluster.advance(2_000);
    assert_eq!(confirmations(&cluster).1, [0; 0]);
}
