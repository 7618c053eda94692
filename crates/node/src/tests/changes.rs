//! Whatever changes in a turn is committed, also where the command that did it has no answer yet,
//! or an error for one. (Every turn of a test asserts that nothing is left behind.)

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_protocol::ids::ConnId;

fn cluster(nodes: usize) -> Cluster {
    let mut cluster = if nodes == 1 {
        Cluster::grown_from(Node::with_shards(1, 1))
    } else {
        Cluster::new(nodes, 1, 1)
    };
    cluster.elect();
    cluster
}

/// Blocks a consumer on a stream that has no entries for it.
fn wait_for_stream(cluster: &mut Cluster, at: usize, ms: u64) -> ConnId {
    let client = cluster.nodes[at].client();
    let line = format!("XREADGROUP GROUP g c BLOCK {ms} STREAMS s >");
    assert_eq!(cluster.run(at, client, &line), "");
    cluster.advance(100);
    assert_eq!(cluster.nodes[at].text(client), "");
    client
}

#[test]
fn a_consumer_that_waits_is_known_to_all_before_it_gets_anything() {
    for nodes in [1, 3] {
        let mut cluster = cluster(nodes);
        let leader = cluster.leader(0).unwrap();
        let client = cluster.nodes[leader].client();
        let run = |cluster: &mut Cluster, line: &str| cluster.wait(leader, client, line, 3_000);
        assert_eq!(run(&mut cluster, "XGROUP CREATE s g $ MKSTREAM"), "+OK|");
        let waits = wait_for_stream(&mut cluster, leader, 0);
        assert_eq!(run(&mut cluster, "XADD s 1-1 n 1"), "$3|1-1|");
        cluster.advance(100);
        let got = "*1|*2|$1|s|*1|*2|$3|1-1|*2|$1|n|$1|1|";
        assert_eq!(cluster.nodes[leader].text(waits), got);
        // One whose time is over, and one that leaves.
        let late = wait_for_stream(&mut cluster, leader, 200);
        cluster.advance(500);
        assert_eq!(cluster.nodes[leader].text(late), "*-1|");
        let gone = wait_for_stream(&mut cluster, leader, 0);
        cluster.nodes[leader].disconnect(gone);
        assert_eq!(run(&mut cluster, "XPENDING s g"), "*4|:1|$3|1-1|$3|1-1|*1|*2|$1|c|$1|1|");
        wait_for_stream(&mut cluster, leader, 0);
        cluster.crash(leader);
        if nodes == 1 {
            cluster.restart(leader);
        }
        cluster.elect();
        let next = cluster.leader(0).unwrap();
        let there = cluster.nodes[next].client();
        let known = cluster.wait(next, there, "XGROUP DELCONSUMER s g c", 3_000);
        assert_eq!(known, ":1|", "{nodes} nodes");
    }
}

#[test]
fn what_expires_when_it_is_looked_at_is_committed_whatever_the_command_answers() {
    let mut cluster = cluster(3);
    let leader = cluster.leader(0).unwrap();
    let client = cluster.nodes[leader].client();
    for (line, reply) in [
        ("BLMOVE k other LEFT RIGHT 0.1", "*-1|"),
        ("LPUSHX k x", ":0|"),
        ("XADD k NOMKSTREAM * f v", "$-1|"),
        ("HINCRBY k f 1", ":1|"),
        ("SETRANGE k 0 x", ":1|"),
        ("EVAL \"redis.call('APPEND',KEYS[1],'x') error('no')\" 1 k", "-"),
        ("SORT k STORE k", ":0|"),
    ] {
        cluster.wait(leader, client, "DEL k", 3_000);
        assert_eq!(cluster.wait(leader, client, "SET k v PX 5", 3_000), "+OK|");
        // Maintenance would be first otherwise.
        let now = cluster.nodes[leader].now.mono;
        cluster.nodes[leader].pass(now + 10);
        let got = cluster.wait(leader, client, line, 3_000);
        assert!(got == reply || reply == "-" && got.starts_with('-'), "{line}: {got}");
    }
    assert_eq!(cluster.wait(leader, client, "PING", 3_000), "+PONG|");
}
