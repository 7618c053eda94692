//! Queries that tools send to a cluster.

use crate::testing::cluster::Cluster;
use crate::tests::layout::cluster_of;
use quorate_node_session::users::fetch::USERS_FETCH_MS;
use quorate_protocol::ids::ConnId;

#[track_caller]
fn check(cluster: &mut Cluster, at: usize, client: ConnId, line: &str, reply: &str) {
    assert_eq!(cluster.wait(at, client, line, 6_000), reply, "{line}");
}

#[test]
#[ignore = "long"]
fn subscribers_are_those_of_all_nodes() {
    for workers in [1, 2] {
        let mut cluster = cluster_of(3, workers);
        let mut clients = Vec::new();
        for at in 0..3 {
            for line in ["SUBSCRIBE all", "PSUBSCRIBE p*", "SSUBSCRIBE s"] {
                let client = cluster.nodes[at].client();
                cluster.run(at, client, line);
                clients.push((at, client));
            }
            let client = cluster.nodes[at].client();
            cluster.run(at, client, &format!("SUBSCRIBE own{at}"));
        }
        let client = cluster.nodes[1].client();
        let mut check = |line: &str, reply: &str| check(&mut cluster, 1, client, line, reply);
        check("PUBSUB NUMSUB all own2 none", "*6|$3|all|:3|$4|own2|:1|$4|none|:0|");
        check("PUBSUB CHANNELS own*", "*3|$4|own0|$4|own1|$4|own2|");
        check("PUBSUB NUMPAT", ":1|");
        check("PUBSUB SHARDNUMSUB s", "*2|$1|s|:3|");
        check("PUBSUB SHARDCHANNELS", "*1|$1|s|");
        // One that cannot be asked has none.
        cluster.crash(2);
        check_after_crash(&mut cluster, client);
    }
}

fn check_after_crash(cluster: &mut Cluster, client: ConnId) {
    check(cluster, 1, client, "PUBSUB NUMSUB all", "*2|$3|all|:2|");
}

#[test]
#[ignore = "long"]
fn a_node_that_has_just_started_counts_all_of_its_keys() {
    for workers in [1, 2] {
        let mut cluster = cluster_of(3, workers);
        let client = cluster.nodes[0].client();
        for n in 0..30 {
            check(&mut cluster, 0, client, &format!("SET k{n} v"), "+OK|");
        }
        cluster.advance(500);
        cluster.crash(2);
        cluster.restart(2);
        let client = cluster.nodes[2].client();
        let info = cluster.wait(2, client, "INFO keyspace", 2_000);
        assert!(info.contains("|db0:keys=30,"), "{info}");
        // Without peers it cannot learn which entries are committed, and reports what it knows.
        [0, 1].into_iter().for_each(|at| cluster.crash(at));
        cluster.crash(2);
        cluster.restart(2);
        let client = cluster.nodes[2].client();
        assert!(cluster.wait(2, client, "INFO", USERS_FETCH_MS + 500).contains("|# Keyspace|"));
    }
}

#[test]
#[ignore = "long"]
fn wait_counts_the_nodes_that_have_what_the_client_wrote() {
    for workers in [1, 2] {
        let mut cluster = cluster_of(3, workers);
        let client = cluster.nodes[0].client();
        check(&mut cluster, 0, client, "MSET a 1 b 2 c 3 d 4", "+OK|");
        check(&mut cluster, 0, client, "WAIT 2 5000", ":2|");
        check(&mut cluster, 0, client, "WAITAOF 1 2 5000", "*2|:1|:2|");
        cluster.crash(2);
        cluster.advance(3_000);
        check(&mut cluster, 0, client, "SET a 5", "+OK|");
        check(&mut cluster, 0, client, "WAIT 1 5000", ":1|");
        // The other one will not come.
        check(&mut cluster, 0, client, "WAIT 2 500", ":1|");
        cluster.restart(2);
        check(&mut cluster, 0, client, "WAIT 2 5000", ":2|");
    }
}

#[test]
fn a_leader_knows_the_slow_commands_of_its_own_clients() {
    let mut cluster = cluster_of(3, 2);
    for at in 0..3 {
        let client = cluster.nodes[at].client();
        check(&mut cluster, at, client, "CONFIG SET slowlog-log-slower-than 0", "+OK|");
    }
    let client = cluster.nodes[0].client();
    check(&mut cluster, 0, client, "CLIENT SETNAME me", "+OK|");
    for key in 0..8 {
        check(&mut cluster, 0, client, &format!("SET key{key} v"), "+OK|");
    }
    let (mut here, mut elsewhere) = (0, 0);
    for at in 0..3 {
        let admin = cluster.nodes[at].client();
        let log = cluster.wait(at, admin, "SLOWLOG GET -1", 1_000);
        let sets = log.split("$3|SET|$4|key").skip(1);
        for set in sets {
            let is_named = set.contains("|$2|me|");
            assert_eq!(is_named, at == 0, "{set}");
            *(if is_named { &mut here } else { &mut elsewhere }) += 1;
        }
    }
    assert_eq!(here + elsewhere, 8);
}
