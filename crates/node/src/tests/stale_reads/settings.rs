//! How connections, users and spaces opt in.

use crate::testing::Node;
use crate::tests::layout::check;
use crate::tests::stale_reads::{
    counts, dynamic_cluster, is_local, leader_and_follower, reader, status,
};

#[test]
fn a_standalone_node_accepts_and_shows_the_settings() {
    let mut node = Node::new(1);
    let client = node.client();
    for (word, shown) in [
        ("250", "$3|250|"),
        ("Off", "$3|off|"),
        ("default", "$7|default|"),
        ("0", "$3|off|"),
        ("1.5s", "$4|1500|"),
    ] {
        node.check(client, &format!("QUORATE STALE {word}"), "+OK|");
        node.check(client, "QUORATE STALE", shown);
    }
    node.check(client, "GET k", "$-1|");
    for word in ["-1", "2h", "soon"] {
        assert!(node.run(client, &format!("QUORATE STALE {word}")).contains("at most 1h"));
        assert!(node.run(client, &format!("ACL SETUSER u stale={word}")).contains("at most 1h"));
    }
    node.check(client, "RESET\r\nQUORATE STALE", "+RESET|$7|default|");

    let before = node.run(client, "ACL LIST\r\nACL GETUSER default");
    node.check(client, "ACL SETUSER default STALE=2s", "+OK|");
    node.restart();
    let client = node.client();
    node.check(client, "QUORATE STALE", "$4|2000|");
    assert!(node.run(client, "ACL LIST").ends_with("+@all stale=2000ms|"));
    assert!(node.run(client, "ACL GETUSER default").ends_with("$5|stale|$6|2000ms|"));
    node.check(client, "ACL SETUSER default stale=default", "+OK|");
    node.check(client, "ACL LIST\r\nACL GETUSER default", &before);
}

#[test]
#[ignore = "long"]
fn the_connection_overrides_its_user_and_the_space() {
    let mut cluster = dynamic_cluster();
    let (_, at) = leader_and_follower(&cluster, "k");
    let client = cluster.nodes[at].client();
    for (line, expected) in [
        ("QUORATE SPACE ALTER default STALE 2s", false),
        ("READONLY", true),
        ("READWRITE", false),
        ("READONLY", true),
        ("RESET", false),
        ("QUORATE SPACE ALTER default STALE-FOR ALL", true),
        ("SELECT 1\r\nSET k v", true),
        ("QUORATE STALE OFF", false),
        ("RESET", true),
        ("QUORATE SPACE ALTER default STALE OFF", false),
        ("ACL SETUSER app on nopass ~* +@all stale=2s", false),
        ("AUTH app any", true),
        ("QUORATE STALE OFF", false),
        ("QUORATE STALE DEFAULT", true),
        ("ACL SETUSER app stale=default", false),
        ("QUORATE SPACE ALTER default STALE 2s STALE-FOR ALL", true),
        ("ACL SETUSER app stale=off", false),
    ] {
        let reply = cluster.wait(at, client, line, 6_000);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
        cluster.advance(if line.starts_with("SELECT") { 20_000 } else { 100 });
        assert_eq!(is_local(&mut cluster, at, client, "GET k"), expected, "{line}");
    }
    let status = status(&cluster.nodes[at]);
    assert!((1..status.stale_reads.local).contains(&status.spaces[0].stale_reads.local));
}

#[test]
#[ignore = "long"]
fn reads_that_may_follow_an_invalidation_or_a_message_go_to_the_leader() {
    let mut cluster = dynamic_cluster();
    let (_, at) = leader_and_follower(&cluster, "k");
    let (client, other) = (reader(&mut cluster, at, "k", 2_000), cluster.nodes[at].client());
    for (conn, line, expected) in [
        (other, "HELLO 3\r\nCLIENT TRACKING ON BCAST PREFIX x", true),
        (other, "CLIENT TRACKING ON BCAST PREFIX k", false),
        (other, "CLIENT TRACKING OFF", true),
        (other, "CLIENT TRACKING ON BCAST", false),
        (other, "QUIT", true),
        (client, "HELLO 3\r\nSUBSCRIBE news", false),
        (client, "UNSUBSCRIBE", true),
    ] {
        cluster.wait(at, conn, line, 2_000);
        cluster.advance(1_100);
        assert_eq!(is_local(&mut cluster, at, client, "GET k"), expected, "{line}");
    }
}

#[test]
#[ignore = "long"]
fn eventual_spaces_ignore_the_bound() {
    let mut cluster = dynamic_cluster();
    check(&mut cluster, 0, "QUORATE SPACE CREATE e PREFIX e: SHARDS 1 CONSISTENCY EVENTUAL", ":1|");
    cluster.advance(20_000);
    let client = reader(&mut cluster, 1, "e:k", 2_000);
    assert_eq!(cluster.wait(1, client, "GET e:k", 1_000), "$-1|");
    assert_eq!(counts(&cluster, 1), Default::default());
}
