use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_cluster::histogram::Histogram;
use quorate_cluster::status::*;
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;
use quorate_protocol::peer;

fn status_of(node: &Node) -> NodeStatus {
    let config = Node::config(1, 8, crate::Durability::Sync);
    let workers = node.workers.iter().map(|worker| worker.status(node.now));
    NodeStatus::new(&config, workers, None).unwrap()
}

fn latency(node: &Node) -> Histogram {
    status_of(node).load.latency.histogram
}

fn pass(node: &mut Node, ms: Millis) {
    node.now.mono += ms;
    node.now.mono_us += ms * 1_000;
}

#[test]
fn a_standalone_node_reports_all_its_shards() {
    let mut node = Node::new(2);
    let client = node.client();
    for n in 0..40 {
        node.run(client, &format!("SET key:{n} value"));
    }
    node.run(client, "GET key:1");
    let status = status_of(&node);
    let shards = &status.shards;
    assert_eq!(shards.iter().map(|s| s.shard).collect::<Vec<_>>(), (0..8).collect::<Vec<_>>());
    assert_eq!(shards[0].first_slot, 0);
    assert!(shards.windows(2).all(|two| two[0].last_slot + 1 == two[1].first_slot));
    assert_eq!(shards[7].last_slot, 16_383);
    assert_eq!(shards.iter().map(|s| s.keys).sum::<u64>(), 40);
    assert_eq!(shards.iter().map(|s| s.commands).sum::<u64>(), 41);
    assert!(shards.iter().all(|s| s.role == Role::Alone && s.leader.is_none()));
    assert!(shards.iter().all(|s| s.state == ReplicaState::Serving && s.committed == s.last));
    assert_eq!((status.leaderless(), status.quorum, status.node), (0, true, 0));
}

/// Returns a field's value from a RESP2 map.
fn value<'a>(reply: &'a str, name: &str) -> &'a str {
    let name = format!("|{name}|");
    let at = reply.find(&name).unwrap_or_else(|| panic!("'{name}' is missing: {reply}"));
    reply[at + name.len()..].split('|').next().unwrap()
}

#[test]
fn a_space_of_a_static_cluster_has_a_replica_on_each_node() {
    let mut cluster = Cluster::new(3, 1, 1);
    let client = cluster.nodes[0].client();
    assert_eq!(value(&cluster.wait(0, client, "QUORATE SPACE LIST", 100), "replicas"), ":3");
}

#[test]
fn the_reply_includes_runtime_measurements() {
    let mut node = Node::new(2);
    node.runtime.disk_free_bytes = Some(12_345);
    node.runtime.journal.bytes = 678;
    let client = node.client();
    node.run(client, "SET k v");
    let reply = node.run(client, "QUORATE STATUS");
    assert!(reply.starts_with("*78|$6|format|:1|$4|node|:0|"), "{reply}");
    assert_eq!(value(&reply, "free_bytes"), ":12345");
    assert_eq!(value(&reply, "bytes"), ":678");
    assert_eq!(value(&reply, "client_address"), "$14");
    assert_eq!(reply.matches("|first_slot|").count(), 8);
    node.run(client, "MULTI");
    node.run(client, "QUORATE STATUS");
    let reply = node.run(client, "EXEC");
    assert_eq!(value(&reply, "free_bytes"), ":12345");
    assert_eq!(reply.matches("|first_slot|").count(), 8);
    node.check(client, "PING", "+PONG|");
}

#[test]
fn a_command_lasts_until_its_reply_may_leave() {
    let mut node = Node::new(1);
    let client = node.client();
    node.manual_sync = true;
    node.feed(client, b"SET a 1\r\nSET b 2\r\nGET a\r\n");
    assert_eq!(latency(&node).count(), 0);
    pass(&mut node, 8);
    node.sync();
    let seen = latency(&node);
    assert_eq!((seen.count(), seen.sum_us()), (3, 24_000));
    // A reply within the same turn has zero measured latency.
    node.feed(client, b"PING\r\nPING\r\n");
    let seen = latency(&node);
    assert_eq!((seen.count(), seen.sum_us()), (5, 24_000));
}

#[test]
fn a_client_that_sends_on_is_timed_batch_by_batch() {
    let mut node = Node::new(1);
    let client = node.client();
    node.manual_sync = true;
    node.feed(client, b"SET a 1\r\n");
    pass(&mut node, 10);
    node.feed(client, b"SET a 2\r\nSET a 3\r\n");
    pass(&mut node, 10);
    node.feed(client, b"SET a 4\r\n");
    node.sync_one(0);
    // The first has left after 20 ms; the others still wait.
    let seen = latency(&node);
    assert_eq!((seen.count(), seen.sum_us()), (1, 20_000));
    pass(&mut node, 10);
    node.sync();
    // The remaining commands are timed from the oldest of them.
    let seen = latency(&node);
    assert_eq!((seen.count(), seen.sum_us()), (4, 20_000 + 3 * 20_000));
    assert_eq!(node.text(client), "+OK|+OK|+OK|+OK|");
}

#[test]
fn waiting_for_a_key_and_half_a_command_are_not_timed() {
    let mut node = Node::new(1);
    let (waits, other) = (node.client(), node.client());
    node.feed(waits, b"BLPOP list 0\r\n");
    pass(&mut node, 1_000);
    node.run(other, "RPUSH list x");
    assert_eq!(node.text(waits), "*2|$4|list|$1|x|");
    let seen = latency(&node);
    assert_eq!((seen.count(), seen.sum_us()), (1, 0));
    node.feed(waits, b"PI");
    pass(&mut node, 1_000);
    node.feed(waits, b"NG\r\n");
    let seen = latency(&node);
    assert_eq!((seen.count(), seen.sum_us()), (2, 0));
}

#[test]
fn commands_of_other_workers_shards_and_silent_clients_are_timed_right() {
    let mut node = Node::new(2);
    let client = node.client_at(0);
    let keys = [node.key_at(0, "a"), node.key_at(1, "b")];
    node.manual_sync = true;
    for key in &keys {
        node.feed(client, format!("SET {key} 1\r\n").as_bytes());
    }
    node.settle();
    pass(&mut node, 5);
    node.sync();
    node.settle();
    assert_eq!(node.text(client), "+OK|+OK|");
    let seen = latency(&node);
    assert_eq!((seen.count(), seen.sum_us()), (2, 10_000));
    node.feed(client, b"CLIENT REPLY OFF\r\nPING\r\n");
    pass(&mut node, 1_000);
    node.feed(client, b"CLIENT REPLY ON\r\n");
    let seen = latency(&node);
    assert_eq!((node.text(client), seen.sum_us()), ("+OK|".into(), 10_000));
}

fn three() -> (Cluster, usize, ConnId) {
    let mut cluster = Cluster::new(3, 1, 2);
    cluster.elect();
    let leader = cluster.leader(0).unwrap();
    let client = cluster.nodes[leader].client();
    (cluster, leader, client)
}

#[test]
fn nodes_exchange_client_addresses() {
    let (mut cluster, leader, client) = three();
    let peers = status_of(&cluster.nodes[leader]).peers;
    assert_eq!(peers.len(), 2);
    let since_ms = peers[0].since_ms;
    for peer in peers {
        assert!(peer.up);
        assert_eq!(peer.client_address, Some(format!("host{}:6379", peer.node)));
        assert_eq!(peer.version.as_deref(), Some("0.1.0"));
    }
    let reply = cluster.wait(leader, client, "QUORATE STATUS", 100);
    for node in 1..=3 {
        assert!(reply.contains(&format!("|client_address|$10|host{node}:6379|")), "{reply}");
    }
    // An unreachable node keeps its address, and its link reports when it went down.
    let away = (leader + 1) % 3;
    cluster.advance(100);
    cluster.isolate(away, true);
    let status = status_of(&cluster.nodes[leader]);
    let peer = status.peers.iter().find(|p| p.node == away as NodeId + 1).unwrap();
    assert!(!peer.up && peer.since_ms > since_ms && peer.client_address.is_some());
    assert!(status.quorum && !status_of(&cluster.nodes[away]).quorum);
    let elections =
        status.rare_paths.iter().find(|one| one.path == RarePath::LeadershipGained.name());
    assert!(elections.is_some_and(|one| one.count > 0), "{:?}", status.rare_paths);
}

#[test]
fn a_leader_reports_replica_lag() {
    let (mut cluster, leader, client) = three();
    let away = (leader + 1) % 3;
    cluster.isolate(away, true);
    let mut keys = (0..).map(|n| format!("key:{n}"));
    let map = Node::config(1, 2, crate::Durability::Sync).map;
    for _ in 0..5 {
        let key = keys.find(|key| map.place(key.as_bytes()).shard == 0).unwrap();
        assert_eq!(cluster.wait(leader, client, &format!("SET {key} v"), 1_000), "+OK|");
    }
    let shard = status_of(&cluster.nodes[leader]).shards.remove(0);
    assert_eq!((shard.role, shard.leader), (Role::Leader, Some(leader as NodeId + 1)));
    let lag =
        |node: usize| shard.lag.iter().find(|lag| lag.node == node as NodeId + 1).unwrap().entries;
    assert!(lag(away) >= 5, "{shard:?}");
    assert_eq!(lag((leader + 2) % 3), 0, "{shard:?}");
    let follower = status_of(&cluster.nodes[away]).shards.remove(0);
    assert_eq!((follower.role, follower.lag), (Role::Follower, vec![]));
    // A partitioned node eventually forgets its leaders.
    cluster.advance(2_000);
    assert_eq!(status_of(&cluster.nodes[away]).leaderless(), 2);
    cluster.isolate(away, false);
    cluster.advance(1_000);
    assert_eq!(status_of(&cluster.nodes[away]).leaderless(), 0);
}

#[test]
fn a_ping_comes_back_and_what_nobody_knows_is_dropped() {
    let (mut cluster, leader, _) = three();
    let other = (leader + 1) % 3;
    let node = &mut cluster.nodes[other];
    let mut unknown = Vec::new();
    peer::put(&mut unknown, peer::Address::Worker(0), &[99, 1, 2, 3]);
    for bytes in [unknown, peer::ping(77)] {
        node.turn(0, vec![Event::Peer { from: leader as NodeId + 1, bytes: &bytes }]);
    }
    cluster.settle();
    assert_eq!(cluster.nodes[leader].round_trips, [(other as NodeId + 1, 77)]);
}

#[test]
fn what_a_later_release_says_of_itself_is_skipped() {
    use quorate_protocol::peer::message::PeerMessage;
    let about = PeerAbout {
        agreed_time: Some(7),
        client_address: "host:1".into(),
        version: "9".into(),
        disk_free_bytes: Some(1 << 40),
        listed_spaces: vec!["ledger".into()],
        process: quorate_cluster::status::ProcessAbout {
            rank: 7,
            earlier_starts: [1, 2],
            ..Default::default()
        },
    };
    let mut bytes = PeerMessage::About(about.clone()).encode();
    bytes.extend([99, 2, b'e', b'u']);
    assert_eq!(PeerMessage::decode(&bytes), Some(PeerMessage::About(about)));
    assert_eq!(PeerMessage::decode(&bytes[..bytes.len() - 1]), None);
}
