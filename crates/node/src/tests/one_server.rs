//! A cluster answers like one server: cases that the simulator's load `equivalence` found.

use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::key_in;
use crate::tests::layout::{check, cluster_of, is_settled};
use quorate_cluster::Change;
use quorate_protocol::ids::ConnId;

/// Delivers messages one by one until the client at node `at` has a reply.
fn first_reply(cluster: &mut Cluster, at: usize, client: ConnId, line: &str) -> String {
    cluster.nodes[at].feed(client, format!("{line}\r\n").as_bytes());
    for _ in 0..10_000 {
        let reply = cluster.nodes[at].text(client);
        if !reply.is_empty() {
            return reply;
        } else if !cluster.deliver_one() {
            cluster.advance(1);
        }
    }
    panic!("{line} is not answered");
}

#[test]
fn a_new_user_exists_at_every_worker_of_every_node_when_it_is_acknowledged() {
    let mut cluster = cluster_of(3, 2);
    for at in 0..3 {
        let client = cluster.nodes[at].client();
        let reply = first_reply(&mut cluster, at, client, &format!("ACL SETUSER u{at} on >secret"));
        assert_eq!(reply, "+OK|");
        for worker in cluster.nodes.iter().flat_map(|node| &node.workers) {
            let users = &worker.state.cx.functions.known.definitions.users;
            assert!(users.get(format!("u{at}").as_bytes()).is_some(), "asked at node {at}");
        }
    }
}

#[test]
fn a_change_of_users_is_acknowledged_though_a_node_is_away() {
    let mut cluster = cluster_of(3, 1);
    cluster.crash(2);
    cluster.advance(3_000);
    let client = cluster.nodes[0].client();
    assert_eq!(cluster.wait(0, client, "ACL SETUSER someone", 6_000), "+OK|");
}

#[test]
fn scan_finds_keys_that_look_like_escaped_ones() {
    let mut cluster = cluster_of(3, 1);
    let client = cluster.nodes[0].client();
    for n in 0..20 {
        let set = format!(r#"SET "\x00db0\xffname:{n}" v"#);
        assert_eq!(cluster.wait(0, client, &set, 6_000), "+OK|");
    }
    let (mut cursor, mut found) = ("0".to_owned(), 0);
    loop {
        let page = cluster.wait(0, client, &format!("SCAN {cursor} COUNT 2"), 6_000);
        found += page.matches("name:").count();
        cursor = page.split('|').nth(2).unwrap().to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found, 20);
}

#[test]
fn a_flush_that_emptied_some_shards_does_not_say_that_it_was_not_executed() {
    let mut cluster = Cluster::new(3, 1, 6);
    cluster.elect();
    cluster.advance(20_000);
    let client = cluster.nodes[0].client();
    for n in 0..40 {
        assert_eq!(cluster.wait(0, client, &format!("SET key{n} v"), 6_000), "+OK|");
    }
    // Node 2 keeps leading its shards, forming a majority with node 1.
    assert!((0..6).any(|shard| cluster.leader(shard) == Some(2)));
    cluster.cut(0, 2, true);
    let reply = cluster.wait(0, client, "FLUSHALL", 20_000);
    assert!(reply.starts_with("-UNKNOWN FLUSH may have emptied only some shards"), "{reply}");
    cluster.cut(0, 2, false);
    let left = cluster.wait(0, client, "DBSIZE", 6_000);
    assert!(![":0|", ":40|"].contains(&&*left), "{left}");
}

#[test]
fn a_change_that_changes_nothing_leaves_no_node_ahead_of_the_others() {
    let mut cluster = cluster_of(3, 1);
    let client = cluster.nodes[0].client();
    assert_eq!(cluster.wait(0, client, "FUNCTION FLUSH", 6_000), "+OK|");
    for n in 0..8 {
        let reply = cluster.wait(0, client, &format!("MULTI\r\nFCALL f 1 key{n}"), 6_000);
        assert_eq!(reply, "+OK|+QUEUED|");
        assert_eq!(cluster.wait(0, client, "EXEC", 6_000), "*1|-ERR Function not found|");
    }
}

#[test]
fn a_transaction_that_fails_does_not_store_a_count() {
    let mut cluster = cluster_of(3, 1);
    let (client, other) = (cluster.nodes[0].client(), cluster.nodes[1].client());
    assert_eq!(cluster.wait(0, client, "PFADD visitors one", 6_000), ":1|");
    let stored = cluster.wait(0, client, "GET visitors", 6_000);
    assert_eq!(cluster.wait(0, client, "WATCH a b c d", 6_000), "+OK|");
    assert_eq!(cluster.wait(1, other, "MSET a 1 b 1 c 1 d 1", 6_000), "+OK|");
    assert_eq!(cluster.run(0, client, "MULTI\r\nPFCOUNT visitors"), "+OK|+QUEUED|");
    assert_eq!(cluster.wait(0, client, "EXEC", 6_000), "*-1|");
    assert_eq!(cluster.wait(0, client, "GET visitors", 6_000), stored);
}

#[test]
fn a_swap_does_not_close_a_subscriber_that_has_become_another_user() {
    let mut node = crate::testing::Node::with_databases(1);
    let client = node.client();
    node.check(client, "ACL SETUSER other on >secret +@all", "+OK|");
    node.run(client, "HELLO 3\r\nSUBSCRIBE news\r\nAUTH other secret");
    node.check(client, "SWAPDB 0 1", "+OK|");
    node.check(client, "PING", "+PONG|");
}

#[test]
#[ignore = "long"]
fn a_user_that_deletes_itself_is_answered_and_then_closed() {
    for (nodes, at) in [(1, 0), (3, 0), (3, 2)] {
        let mut cluster = cluster_of(nodes, 2);
        let client = cluster.nodes[at].client();
        for line in ["ACL SETUSER leaver on >secret +@all ~* &*", "AUTH leaver secret"] {
            assert_eq!(cluster.wait(at, client, line, 6_000), "+OK|");
        }
        assert_eq!(cluster.wait(at, client, "ACL DELUSER leaver\r\nSET k v", 6_000), ":1|");
        cluster.advance(100);
        assert!(cluster.nodes[at].is_closed(client));
        assert_eq!(cluster.nodes[at].text(client), "");
    }
}

#[test]
#[ignore = "long"]
fn a_new_database_gets_ready_while_the_meta_group_keeps_changing_its_leader() {
    let mut cluster = cluster_of(3, 1);
    let meta = cluster.nodes[0].map().unwrap().meta;
    let client = cluster.nodes[0].client();
    for round in 0..6 {
        let leader = cluster.leader(meta).unwrap();
        let worker = &mut cluster.nodes[leader].workers[0];
        worker.state.replicas.shards[meta].log.transfer((leader as u64 + 1) % 3 + 1);
        worker.state.replicas.shards.mark_ready(meta);
        cluster.nodes[leader].turn(0, Vec::new());
        cluster.settle();
        if round == 0 {
            cluster.nodes[0].feed(client, b"SELECT 1\r\n");
        }
        cluster.advance(2_000);
        assert_ne!(cluster.leader(meta), Some(leader));
    }
    assert_eq!(cluster.nodes[0].text(client), "+OK|");
}

#[test]
#[ignore = "long"]
fn broadcast_tracking_does_not_report_the_cluster_map() {
    let mut cluster = cluster_of(3, 1);
    let (tracker, writer) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    cluster.wait(0, tracker, "HELLO 3", 1_000);
    cluster.wait(0, tracker, "CLIENT TRACKING on BCAST", 1_000);
    for line in ["ACL SETUSER reader on", "SET visible 1"] {
        assert_eq!(cluster.wait(0, writer, line, 6_000), "+OK|");
    }
    cluster.advance(200);
    let pushes = cluster.nodes[0].text(tracker);
    assert!(pushes.contains("visible") && !pushes.contains("quorate:"), "{pushes}");
}

#[test]
fn monitor_shows_a_command_once_though_it_waits_for_its_database() {
    let mut cluster = cluster_of(3, 1);
    let (monitor, client) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    cluster.wait(0, monitor, "MONITOR", 1_000);
    for _ in 0..2 {
        assert_eq!(cluster.wait(0, client, "SELECT 5", 10_000), "+OK|");
        assert_eq!(cluster.nodes[0].text(monitor).matches("SELECT").count(), 1);
    }
}

/// Found by seed 741324186043 of `--grow --load equivalence`.
#[test]
fn a_transaction_that_runs_again_with_more_keys_publishes_once() {
    let mut cluster = cluster_of(3, 1);
    let (named, other) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", 1));
    let (client, subscriber) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    cluster.run(0, subscriber, "SUBSCRIBE news");
    for read in [&named, &other] {
        cluster.run(0, client, "MULTI");
        cluster.run(0, client, "PUBLISH news first");
        cluster.run(
            0,
            client,
            &format!("EVAL \"redis.call('PUBLISH','news','second')\" 1 {named}"),
        );
        cluster.run(0, client, &format!("EVAL \"redis.call('GET',ARGV[1])\" 1 {named} {read}"));
        assert!(cluster.wait(0, client, "EXEC", 6_000).starts_with("*3|:"));
        cluster.advance(100);
        let messages = "*3|$7|message|$4|news|$5|first|*3|$7|message|$4|news|$6|second|";
        assert_eq!(cluster.nodes[0].text(subscriber), messages, "{read}");
    }
}

/// Splits shard 0 so that nearly all of its keys migrate, and calls `act` after each message hop.
fn during_a_split(cluster: &mut Cluster, mut act: impl FnMut(&mut Cluster)) {
    assert!(cluster.change(0, Change::Split { shard: 0, at: 1, founder: 2 }).starts_with(':'));
    assert!((0..20_000).any(|_| {
        act(cluster);
        cluster.advance_one_hop();
        is_settled(cluster)
    }));
}

/// Found by seed 741324186036 of `--reshape --load equivalence`.
#[test]
fn sort_reads_other_shards_while_its_key_migrates() {
    let mut cluster = cluster_of(3, 2);
    let (list, other) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", 1));
    check(&mut cluster, 0, &format!("RPUSH {list} {other}"), ":1|");
    check(&mut cluster, 0, &format!("SET {other} v"), "+OK|");
    let mut clients = Vec::new();
    during_a_split(&mut cluster, |cluster| {
        if cluster.nodes[0].workers[0].replicas().iter().any(|view| view.migrating) {
            let client = cluster.nodes[2].client();
            cluster.nodes[2].feed(client, format!("SORT {list} BY nosort GET *\r\n").as_bytes());
            clients.push(client);
        }
    });
    cluster.advance(2_000);
    assert!(!clients.is_empty());
    for client in clients {
        assert_eq!(cluster.nodes[2].text(client), "*1|$1|v|");
    }
}

/// Found by seed 741324186220 of `--reshape --load equivalence`.
#[test]
#[ignore = "long"]
fn each_key_that_expires_during_its_migration_has_one_event() {
    let mut cluster = cluster_of(3, 1);
    let (client, subscriber) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    check(&mut cluster, 0, "CONFIG SET notify-keyspace-events Ex", "+OK|");
    cluster.run(0, subscriber, "SUBSCRIBE __keyevent@0__:expired");
    let (tag, mut count) = (key_in(&cluster, "k", 0), 0);
    during_a_split(&mut cluster, |cluster| {
        count += 1;
        cluster.nodes[0].feed(client, format!("SET {{{tag}}}{count} v PX 30\r\n").as_bytes());
    });
    cluster.advance(2_000);
    assert_eq!(cluster.nodes[0].text(subscriber).matches("|message|").count(), count);
}

#[test]
#[ignore = "long"]
fn an_mset_without_its_last_value_fails_alone_in_a_transaction() {
    let mut cluster = cluster_of(3, 1);
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", 1));
    assert!(cluster.change(0, Change::Split { shard: 0, at: 8_000, founder: 2 }).starts_with(':'));
    super::layout::settle(&mut cluster);
    let client = cluster.nodes[0].client();
    for (count, name) in [(1, "mset"), (2, "msetnx")] {
        for line in ["MULTI", &format!("{name} {a} 1 {b} 1 c"), "INCR n"] {
            cluster.run(0, client, line);
        }
        let expected = format!("*2|-ERR wrong number of arguments for '{name}' command|:{count}|");
        assert_eq!(cluster.wait(0, client, "EXEC", 6_000), expected);
    }
}
