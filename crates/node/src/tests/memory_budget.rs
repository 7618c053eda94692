//! Requests wait for memory, or get `OOM` and change nothing.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::budget::{Budget, Use};
use quorate_cluster::config::{Config, Durability};
use quorate_protocol::event::Event;

const MIB: usize = 1 << 20;

/// A request may write 768 KiB, and reply with 2 MiB.
fn config() -> Config {
    Config { budget: Budget::new(8 * MIB, 0), ..Node::config(1, 1, Durability::Sync) }
}

#[test]
fn a_command_that_is_too_long_is_skipped() {
    let mut node = Node::with_config(config());
    let client = node.client();
    let mut input = b"MULTI\r\n".to_vec();
    quorate_resp::write_request(&mut input, &["MSET", "a", &"v".repeat(2 * MIB), "b", "v"]);
    input.extend(b"EXEC\r\n");
    quorate_resp::write_request(&mut input, &vec!["DEL"; 50_000]);
    input.extend(b"DBSIZE\r\n");
    for piece in input.chunks(4_099) {
        node.feed(client, piece);
        assert!(node.config.budget.in_transit() < 2 * MIB);
    }
    node.settle();
    let replies = node.text(client);
    let codes = Vec::from_iter(replies.split('|').filter_map(|it| it.split(' ').next()));
    assert_eq!(codes, ["+OK", "-OOM", "-EXECABORT", "-OOM", ":0", ""]);
}

#[test]
fn a_write_whose_reply_cannot_fit_is_undone() {
    let mut node = Node::with_config(config());
    let client = node.client();
    for _ in 0..30 {
        node.ask(client, &["RPUSH", "list", &"v".repeat(100_000)]);
    }
    for line in ["LPOP list 30", "LMPOP 1 list RIGHT COUNT 30", "LRANGE list 0 -1", "COPY list new"]
    {
        assert!(node.run(client, line).starts_with("-OOM the request needs more"), "{line}");
    }
    node.check(client, "LLEN list\r\nDBSIZE", ":30|:1|");
    assert!(node.run(client, "LPOP list 10").starts_with("*10|"));
    node.restart();
    let client = node.client();
    node.check(client, "LLEN list", ":20|");
}

#[test]
fn a_script_may_read_more_than_fits_at_once() {
    let mut node = Node::with_config(config());
    let client = node.client();
    node.check(client, "SETRANGE v 99999 x", ":100000|");
    let script = "for n = 1, 100 do redis.call('GET', 'v') end return 1";
    assert_eq!(node.ask(client, &["EVAL", script, "0"]), ":1|");
}

#[test]
fn a_request_waits_until_an_unread_reply_is_gone() {
    let mut node = Node::with_config(config());
    let [slow, reader, other] = [(); 3].map(|()| node.client());
    node.check(reader, "SETRANGE v 699999 x\r\nSETRANGE v 999999 x", ":700000|:1000000|");
    node.turn(0, vec![Event::Backlog { conn: slow, bytes: 5 * MIB, shared: 0 }]);
    node.check(reader, "GET v\r\nPING", "");
    node.check(other, "INCR n", ":1|");
    node.turn(0, vec![Event::Backlog { conn: slow, bytes: 0, shared: 0 }]);
    node.advance(10);
    let replies = node.text(reader);
    assert!(replies.starts_with("$1000000|") && replies.ends_with("x|+PONG|"));
}

#[test]
fn a_leader_makes_a_request_wait_and_then_gives_up() {
    let mut cluster = Cluster::with(3, &config());
    cluster.elect();
    let leader = cluster.leader(0).unwrap();
    let at = (leader + 1) % 3;
    let client = cluster.nodes[at].client();
    assert_eq!(cluster.wait(at, client, "SETRANGE v 499999 x", 1_000), ":500000|");
    let budget = cluster.nodes[leader].config.budget.clone();
    let taken = budget.hold(6 * MIB);
    assert_eq!(cluster.wait(at, client, "GET v", 1_000), "");
    drop(taken);
    cluster.advance(200);
    assert!(cluster.nodes[at].text(client).starts_with("$500000|"));
    let _taken = budget.hold(6 * MIB);
    assert!(cluster.wait(at, client, "GET v", 4_000).starts_with("-OOM other requests"));
}

#[test]
fn transactions_and_functions_wait_too() {
    let library = "#!lua name=l\nredis.register_function('f', function(keys) \
        redis.call('INCR', keys[1]) return redis.call('SETRANGE', 'w{n}', 499999, 'x') end)";
    let mut cluster = Cluster::with(3, &config());
    cluster.elect();
    let leader = cluster.leader(0).unwrap();
    let budget = cluster.nodes[leader].config.budget.clone();
    let client = cluster.nodes[leader].client();
    cluster.nodes[leader].ask(client, &["FUNCTION", "LOAD", library]);
    cluster.advance(500);
    cluster.nodes[leader].text(client);
    assert_eq!(cluster.wait(leader, client, "WATCH n", 100), "+OK|");
    for (request, early, late) in [
        (
            "MULTI\r\nINCR n\r\nSETRANGE v 499999 x\r\nEXEC",
            "+OK|+QUEUED|+QUEUED|",
            "*2|:1|:500000|",
        ),
        ("FCALL f 1 n", "", ":500000|"),
    ] {
        let taken = budget.hold(5 * MIB);
        assert_eq!(cluster.wait(leader, client, request, 1_000), early);
        cluster.advance(500);
        drop(taken);
        cluster.advance(200);
        assert_eq!(cluster.nodes[leader].text(client), late);
    }
    assert_eq!(cluster.wait(leader, client, "GET n", 100), "$1|2|");
}

#[test]
fn a_standalone_transaction_waits_and_keeps_watching() {
    let mut node = Node::with_config(config());
    let [client, other] = [(); 2].map(|()| node.client());
    for (changes, reply) in [("PING", "*2|:1|:500000|"), ("DEL n v", "*-1|")] {
        let taken = node.config.budget.hold(5 * MIB);
        let request = "WATCH n\r\nMULTI\r\nINCR n\r\nSETRANGE v 499999 x\r\nEXEC";
        node.run(other, "DEL v");
        node.check(client, request, "+OK|+OK|+QUEUED|+QUEUED|");
        node.run(other, changes);
        drop(taken);
        node.advance(200);
        assert_eq!(node.text(client), reply);
    }
}

#[test]
fn a_long_member_counts_twice() {
    let mut node = Node::with_config(config());
    let (client, long) = (node.client(), "v".repeat(500_000));
    assert_eq!(node.ask(client, &["HSET", "h", "f", &long]), ":1|");
    for words in [["HSET", "h", &long, "v"], ["ZADD", "z", "1", &long], ["SADD", "s", "a", &long]] {
        assert!(node.ask(client, &words).starts_with("-OOM the request needs more"));
    }
}

#[test]
fn senders_take_turns_and_one_that_stalls_is_closed() {
    let mut node = Node::with_config(config());
    let mut request = Vec::new();
    quorate_resp::write_request(&mut request, &["SET", "k", &"v".repeat(760_000)]);
    let (start, end) = request.split_at(700_000);
    let clients = [(); 3].map(|()| node.client());
    clients.iter().for_each(|client| node.feed(*client, start));
    let readable = |node: &Node| clients.map(|it| node.workers[0].wants_input(it));
    assert_eq!(readable(&node), [true, false, false]);
    node.advance(2_100);
    assert!(node.is_closed(clients[0]));
    assert_eq!(readable(&node), [false, true, false]);
    assert_eq!(node.send(clients[1], end), b"+OK\r\n");
    assert_eq!(node.send(clients[2], end), b"+OK\r\n");
}

#[test]
fn a_follower_without_room_lags_and_then_catches_up() {
    let mut cluster = Cluster::with(3, &config());
    cluster.elect();
    let leader = cluster.leader(0).unwrap();
    let (client, short) = (cluster.nodes[leader].client(), (leader + 1) % 3);
    let keys = |cluster: &mut Cluster| {
        cluster.nodes[short].workers[0].state.replicas.shards.db.shard(0).keys()
    };
    let taken = cluster.nodes[short].config.budget.hold(8 * MIB);
    for key in 0..3 {
        assert_eq!(
            cluster.wait(leader, client, &format!("SETRANGE k{key} 499999 x"), 100),
            ":500000|"
        );
    }
    cluster.advance(200);
    assert_eq!(keys(&mut cluster), 0);
    cluster.advance(1_000);
    assert!((1..3).contains(&keys(&mut cluster)), "it never stalls");
    drop(taken);
    cluster.advance(300);
    assert_eq!(keys(&mut cluster), 3);
    assert!(cluster.nodes.iter().all(|it| it.config.budget.used(Use::Expected) == 0));
}
