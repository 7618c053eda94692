//! Client-side caching: tracking and invalidation.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout;
use quorate_cluster::config::Durability;
use quorate_protocol::ids::ConnId;

/// Returns the RESP3 invalidation message for `key`.
fn forget(key: &str) -> String {
    format!(">2|$10|invalidate|*1|${}|{key}|", key.len())
}

const FORGET_ALL: &str = ">2|$10|invalidate|_|";

#[test]
fn who_has_read_a_key_is_told_once_that_it_changes() {
    let mut node = Node::new(2);
    let (reader, writer) = (node.client_at(0), node.client_at(1));
    node.run(reader, "HELLO 3");
    node.check(reader, "CLIENT TRACKING ON", "+OK|");
    for key in [node.key_at(0, "k"), node.key_at(1, "k")] {
        node.check(reader, &format!("GET {key}"), "_|");
        node.run(writer, &format!("SET {key} 1"));
        assert_eq!(node.text(reader), forget(&key));
        node.run(writer, &format!("SET {key} 2"));
        assert_eq!(node.text(reader), "");
        // In a transaction, and in a script.
        node.feed(reader, format!("MULTI\r\nGET {key}\r\nEXEC\r\n").as_bytes());
        node.settle();
        assert_eq!(node.text(reader), "+OK|+QUEUED|*1|$1|2|");
        node.run(writer, &format!("PEXPIRE {key} 100"));
        assert_eq!(node.text(reader), forget(&key));
        node.check(reader, &format!("EVAL \"return redis.call('GET',KEYS[1])\" 1 {key}"), "$1|2|");
        node.advance(1_000);
        assert_eq!(node.text(reader), forget(&key));
    }
    node.run(reader, "GET a");
    node.run(writer, "SET b 1");
    node.run(writer, "FLUSHALL");
    assert!(node.text(reader).starts_with(FORGET_ALL));
    node.check(reader, "CLIENT TRACKING OFF", "+OK|");
    node.run(reader, "GET a");
    node.run(writer, "SET a 1");
    assert_eq!(node.text(reader), "");
}

#[test]
fn clients_choose_which_keys_they_keep() {
    let mut node = Node::new(1);
    let writer = node.client();
    let tracking = |node: &mut Node, options: &str| {
        let client = node.client();
        node.run(client, "HELLO 3");
        node.check(client, &format!("CLIENT TRACKING ON {options}"), "+OK|");
        client
    };
    let (opt_in, opt_out) = (tracking(&mut node, "OPTIN"), tracking(&mut node, "OPTOUT"));
    let all = tracking(&mut node, "BCAST PREFIX user: PREFIX object:");
    for (client, word) in [(opt_in, "YES"), (opt_out, "NO")] {
        node.run(client, "GET plain");
        node.check(client, &format!("CLIENT CACHING {word}"), "+OK|");
        node.run(client, "GET marked");
        node.run(client, "GET after");
    }
    node.run(writer, "MSET plain 1 marked 1 after 1 user:1 x other 1");
    assert_eq!(node.text(opt_in), forget("marked"));
    let told = node.text(opt_out);
    assert!(told == forget("after") + &forget("plain") && !told.contains("marked"), "{told}");
    assert_eq!(node.text(all), forget("user:1"));
}

#[test]
fn who_asked_for_it_is_spared_its_own_changes() {
    let mut node = Node::new(2);
    let writer = node.client_at(1);
    for options in ["NOLOOP", "BCAST NOLOOP"] {
        let clients = [node.client_at(0), node.client_at(1)];
        for client in clients {
            node.run(client, "HELLO 3");
            node.check(client, &format!("CLIENT TRACKING ON {options}"), "+OK|");
        }
        let [own, other] = clients;
        for key in [node.key_at(0, "k"), node.key_at(1, "k")] {
            let changes = [
                format!("SET {key} 1"),
                format!("EVAL \"redis.call('SET',KEYS[1],2)\" 1 {key}"),
                format!("MSET {key} 3 x 3 y 3"),
            ];
            for change in changes {
                for client in clients {
                    node.run(client, &format!("GET {key}"));
                }
                let told = node.run(own, &change) + &node.text(own);
                assert!(!told.contains("invalidate"), "{options}: {change}: {told}");
                assert!(node.text(other).contains(&key), "{options}: {change}");
            }
            node.feed(own, format!("MULTI\r\nAPPEND {key} x\r\nEXEC\r\n").as_bytes());
            node.settle();
            assert!(!node.text(own).contains("invalidate"));
            // The client's own writes do not invalidate its cache.
            node.run(writer, &format!("SET {key} 4"));
            assert_eq!(node.text(own), forget(&key), "{options}");
        }
        node.check(own, "CLIENT TRACKING OFF", "+OK|");
        node.check(own, "CLIENT TRACKING ON", "+OK|");
        node.run(own, "GET k");
        let told = node.run(own, "SET k 1") + &node.text(own);
        assert!(told.contains(&forget("k")), "{told}");
        clients.into_iter().for_each(|client| node.disconnect(client));
    }
}

#[test]
fn another_connection_can_be_told_instead() {
    let mut node = Node::new(2);
    let (reader, told, writer) = (node.client_at(0), node.client_at(1), node.client_at(0));
    let id = node.run(told, "CLIENT ID");
    let id = id.trim_matches(['|', ':']).to_owned();
    node.run(told, "SUBSCRIBE __redis__:invalidate");
    let error = "-ERR The client ID you want redirect to does not exist|";
    node.check(reader, "CLIENT TRACKING ON REDIRECT 12345", error);
    node.check(reader, &format!("CLIENT TRACKING ON REDIRECT {id}"), "+OK|");
    node.check(reader, "CLIENT GETREDIR", &format!(":{id}|"));
    node.run(reader, "GET k");
    node.run(writer, "SET k v");
    assert_eq!(node.text(told), "*3|$7|message|$20|__redis__:invalidate|*1|$1|k|");
    assert_eq!(node.text(reader), "");
    node.run(reader, "HELLO 3");
    node.run(reader, "GET k");
    node.disconnect(told);
    node.run(writer, "SET k w");
    assert_eq!(node.text(reader), format!(">2|$21|tracking-redir-broken|:{id}|"));
    let info = node.run(reader, "CLIENT TRACKINGINFO");
    assert!(info.contains("broken_redirect"), "{info}");
}

#[test]
fn a_value_that_was_read_before_a_change_is_followed_by_its_end() {
    let mut node = Node::new(1);
    let (reader, writer) = (node.client(), node.client());
    node.run(reader, "HELLO 3");
    node.run(reader, "CLIENT TRACKING ON");
    node.run(writer, "SET k old");
    node.manual_sync = true;
    // The reply waits for the disk.
    node.feed(writer, b"SET k middle\r\n");
    node.settle();
    node.feed(reader, b"GET k\r\n");
    node.settle();
    node.feed(writer, b"SET k new\r\n");
    node.settle();
    assert_eq!(node.text(reader), "");
    node.manual_sync = false;
    node.sync();
    node.settle();
    let got = node.text(reader);
    assert!(got.starts_with("$6|middle|") && got.ends_with(&forget("k")), "{got}");
}

#[test]
fn the_table_of_keys_is_bounded() {
    let mut node = Node::new(1);
    let reader = node.client();
    node.run(reader, "HELLO 3");
    node.run(reader, "CONFIG SET tracking-table-max-keys 10");
    node.run(reader, "CLIENT TRACKING ON");
    let mut told = String::new();
    for n in 0..15 {
        told += &node.run(reader, &format!("GET k{n}"));
        told += &node.text(reader);
    }
    assert_eq!(told.matches("invalidate").count(), 5, "{told}");
    let info = node.run(reader, "INFO");
    assert!(info.contains("tracking_total_keys:10|") && info.contains("tracking_clients:1|"));
}

/// Creates a three-node cluster with a tracking client on each node.
fn cluster_with_readers() -> (Cluster, Vec<ConnId>) {
    let first = Node::with_durability(2, layout::SHARDS, Durability::Sync);
    let mut cluster = Cluster::grown_from(first);
    for _ in 1..3 {
        cluster.join(0, 2);
    }
    layout::settle(&mut cluster);
    let mut readers = Vec::new();
    for at in 0..3 {
        let reader = cluster.nodes[at].client_at(at as u16 % 2);
        cluster.run(at, reader, "HELLO 3");
        assert_eq!(cluster.wait(at, reader, "CLIENT TRACKING ON", 2_000), "+OK|");
        readers.push(reader);
    }
    (cluster, readers)
}

/// Makes the readers on `nodes` read keys of many shards.
fn read_all(cluster: &mut Cluster, readers: &[ConnId], nodes: &[usize]) {
    for &at in nodes {
        for n in 0..12 {
            cluster.wait(at, readers[at], &format!("GET k{n}"), 5_000);
        }
        cluster.nodes[at].text(readers[at]);
    }
}

#[test]
fn changes_come_from_all_nodes_of_a_cluster() {
    let (mut cluster, readers) = cluster_with_readers();
    read_all(&mut cluster, &readers, &[0, 1, 2]);
    let writer = cluster.nodes[1].client();
    for n in 0..12 {
        assert_eq!(cluster.wait(1, writer, &format!("SET k{n} v"), 1_000), "+OK|");
    }
    cluster.advance(500);
    for (at, &reader) in readers.iter().enumerate() {
        let told = cluster.nodes[at].text(reader);
        for n in 0..12 {
            assert!(told.contains(&forget(&format!("k{n}"))), "k{n} at {at}: {told}");
        }
    }
    // A write across two shards.
    read_all(&mut cluster, &readers, &[0]);
    assert_eq!(cluster.wait(1, writer, "MSET k1 a k2 b k3 c k4 d", 1_000), "+OK|");
    cluster.advance(500);
    let told = cluster.nodes[0].text(readers[0]);
    for n in 1..5 {
        assert!(told.contains(&forget(&format!("k{n}"))), "k{n}: {told}");
    }
}

#[test]
fn own_changes_are_spared_in_a_cluster() {
    let (mut cluster, readers) = cluster_with_readers();
    let options = "CLIENT TRACKING ON NOLOOP";
    assert_eq!(cluster.wait(0, readers[0], options, 2_000), "+OK|");
    for changes in [
        (1..9).map(|n| format!("SET k{n} v")).collect::<Vec<_>>(),
        vec!["MSET k1 a k2 b k3 c k4 d k5 e k6 f k7 g k8 h".to_owned()],
        vec!["SUNIONSTORE k1 none other".to_owned(), "DEL k2 k3 k4 k5 k6 k7 k8".to_owned()],
    ] {
        read_all(&mut cluster, &readers, &[0, 1]);
        for change in &changes {
            let reply = cluster.wait(0, readers[0], change, 2_000);
            assert!(!reply.contains("invalidate") && !reply.starts_with('-'), "{change}: {reply}");
        }
        cluster.advance(500);
        assert_eq!(cluster.nodes[0].text(readers[0]), "", "{changes:?}");
        let told = cluster.nodes[1].text(readers[1]);
        for n in 1..9 {
            assert!(told.contains(&forget(&format!("k{n}"))), "k{n}, {changes:?}: {told}");
        }
    }
    // A client with the same id on another node is a different client.
    read_all(&mut cluster, &readers, &[0]);
    assert_eq!(cluster.wait(1, readers[1], "SET k1 x", 1_000), "+OK|");
    cluster.advance(500);
    assert_eq!(cluster.nodes[0].text(readers[0]), forget("k1"));
}

#[test]
fn all_is_forgotten_when_a_leader_or_a_link_is_lost() {
    let (mut cluster, readers) = cluster_with_readers();
    read_all(&mut cluster, &readers, &[1, 2]);
    cluster.crash(0);
    cluster.advance(20_000);
    for at in [1, 2] {
        let told = cluster.nodes[at].text(readers[at]);
        assert!(told.contains(FORGET_ALL), "{at}: {told}");
    }
    // Invalidations arrive as before.
    read_all(&mut cluster, &readers, &[1, 2]);
    let writer = cluster.nodes[1].client();
    for n in 0..12 {
        assert_eq!(cluster.wait(1, writer, &format!("SET k{n} v"), 5_000), "+OK|");
    }
    cluster.advance(500);
    for at in [1, 2] {
        let told = cluster.nodes[at].text(readers[at]);
        assert_eq!(told.matches("invalidate").count(), 12, "{at}: {told}");
    }
    // Keys that change while a node is partitioned are invalidated there when it reconnects.
    read_all(&mut cluster, &readers, &[2]);
    cluster.restart(0);
    cluster.advance(10_000);
    read_all(&mut cluster, &readers, &[2]);
    cluster.isolate(2, true);
    // After five seconds the reader would be disconnected.
    cluster.advance(3_000);
    for n in 0..12 {
        assert_eq!(cluster.wait(1, writer, &format!("SET k{n} w"), 10_000), "+OK|");
    }
    cluster.nodes[2].text(readers[2]);
    cluster.isolate(2, false);
    cluster.advance(10_000);
    let told = cluster.nodes[2].text(readers[2]);
    assert!(told.contains(FORGET_ALL), "{told}");
    read_all(&mut cluster, &readers, &[2]);
    for n in 0..12 {
        assert_eq!(cluster.wait(1, writer, &format!("SET k{n} x"), 10_000), "+OK|");
    }
    cluster.advance(500);
    let told = cluster.nodes[2].text(readers[2]);
    assert_eq!(told.matches("invalidate").count(), 12, "{told}");
}
