//! Bounded reads of several shards, and of the values that uncommitted writes have replaced.

use super::*;
use crate::tests::layout::check;
use quorate_cluster::staleness::Fallback;

fn key_led_by(cluster: &Cluster, node: usize) -> String {
    (0..100)
        .map(|n| format!("k{n}"))
        .find(|key| leader_and_follower(cluster, key).0 == node)
        .unwrap()
}

#[test]
#[ignore = "long"]
fn all_shards_are_read_locally_even_in_a_partition() {
    let mut cluster = static_regions();
    check(&mut cluster, 0, "MSET a 1 b 2 c 3 d 4", "+OK|");
    let client = reader(&mut cluster, 2, "a", 5_000);
    cluster.advance(3_000);
    cluster.isolate(2, true);
    cluster.advance(1_000);
    let lines = "MGET d x a b a\r\nGET c\r\nEXISTS a b c x a\r\nMGET a b";
    assert_eq!(cluster.run(2, client, lines), "*5|$1|4|$-1|$1|1|$1|2|$1|1|$1|3|:4|*2|$1|1|$1|2|");
}

#[test]
#[ignore = "long"]
fn replicas_that_show_different_moments_do_not_answer() {
    let mut cluster = static_regions();
    let [a, b] = [0, 1].map(|node| key_led_by(&cluster, node));
    let client = reader(&mut cluster, 2, &a, 60_000);
    cluster.advance(3_000);
    cluster.cut(1, 2, true);
    check(&mut cluster, 0, &format!("MSET {a} v {b} v"), "+OK|");
    cluster.advance(500);
    assert_eq!(cluster.run(2, client, &format!("GET {a}\r\nGET {b}")), "$1|v|$-1|");
    assert_eq!(cluster.run(2, client, &format!("MGET {a} {b}")), "");
    assert_eq!(counts(&cluster, 2).count(Fallback::Changing), 1);
    cluster.cut(1, 2, false);
    cluster.advance(3_000);
    assert_eq!(cluster.nodes[2].text(client), "*2|$1|v|$1|v|");
}

#[test]
#[ignore = "long"]
fn a_snapshot_keeps_its_place_in_a_pipeline() {
    let mut cluster = static_regions();
    let client = reader(&mut cluster, 2, "a", 5_000);
    cluster.advance(3_000);
    let first = cluster.run(
        2,
        client,
        "EXISTS a b\r\nSET a 1\r\nEXISTS a b\r\nSET b 1\r\nEXISTS a b\r\nGET b",
    );
    cluster.advance(4_000);
    assert_eq!(first + &cluster.nodes[2].text(client), ":0|+OK|:1|+OK|:2|$1|1|");
    assert!(is_local(&mut cluster, 2, client, "MGET a b"));
}

#[test]
fn a_leader_shows_the_committed_value_while_writes_are_in_flight() {
    let mut cluster = static_regions();
    let (leader, _) = leader_and_follower(&cluster, "k");
    let (client, writer) =
        (reader(&mut cluster, leader, "k", 2_000), cluster.nodes[leader].client());
    for (write, before) in [("HSET k f 1", "$-1|"), ("HSET k f 2", "$1|1|"), ("DEL k", "$1|2|")] {
        assert_eq!(cluster.run(leader, writer, write), "");
        assert_eq!(cluster.run(leader, client, "HGET k f"), before);
        cluster.advance(500);
        assert!(cluster.nodes[leader].text(writer).starts_with(':'));
    }
    assert_eq!(cluster.run(leader, client, "HGET k f"), "$-1|");
}
