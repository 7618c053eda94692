//! Commands that wait for keys of several shards of a cluster.

use super::distributed_txn::Driver;
use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::{SHARDS, cluster, is_at_rest, key_in, reached};
use crate::tests::layout::{cluster_of, settle};
use crate::tests::old_maps::pass_on;
use quorate_base::rare::RarePath;
use quorate_cluster::Change;
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;

/// The setup, the command that blocks, and the one that unblocks it. `{a}` and `{b}` are in
/// different shards.
const WAITS: &[(&[&str], &str, &str)] = &[
    (&[], "BLPOP {a} {b} 0", "RPUSH {b} x y"),
    (&["DEL {b}"], "BRPOP {a} {b} 0", "RPUSH {a} x y"),
    (&["DEL {a}", "RPUSH {b} 0"], "BLMOVE {a} {b} RIGHT LEFT 0", "RPUSH {a} x y"),
    (&["LRANGE {b} 0 -1", "DEL {a}"], "BRPOPLPUSH {a} {b} 0", "RPUSH {a} z"),
    (&["DEL {a} {b}"], "BLMPOP 0 2 {a} {b} LEFT COUNT 2", "RPUSH {b} x y z"),
    (&["DEL {b}"], "BZPOPMIN {a} {b} 0", "ZADD {b} 2 x 1 y"),
    (&["DEL {b}"], "BZPOPMAX {a} {b} 0", "ZADD {a} 2 x 1 y"),
    (&["DEL {a}"], "BZMPOP 0 2 {a} {b} MAX COUNT 2", "ZADD {b} 2 x 1 y 3 z"),
    (&["DEL {a} {b}", "XADD {a} 1-1 f v"], "XREAD BLOCK 0 STREAMS {a} {b} $ $", "XADD {b} 2-1 f v"),
    (&[], "XREAD BLOCK 0 STREAMS {a} {b} $ $", "XADD {a} 3-1 f v"),
    (
        &["XGROUP CREATE {a} g $", "XGROUP CREATE {b} g $"],
        "XREADGROUP GROUP g me BLOCK 0 STREAMS {a} {b} > >",
        "XADD {b} 4-1 f v",
    ),
    (
        &["XINFO GROUPS {a}"],
        "XREADGROUP GROUP g me BLOCK 0 STREAMS {a} {b} > >",
        "XADD {a} 5-1 f v",
    ),
    (&["XPENDING {a} g", "DEL {a} {b}", "SET {a} x"], "PING", "DEL {a}"),
];

/// Returns whether no client is blocked.
pub(super) fn nobody_waits(cluster: &Cluster) -> bool {
    let mut workers = cluster.nodes.iter().flat_map(|node| &node.workers);
    workers.all(|worker| {
        worker.state.executor.jobs.by_id.is_empty()
            && worker.state.cx.metrics.stats.blocked == 0
            && worker.state.replicas.shards.iter().all(|shard| {
                shard.blocked.is_empty()
                    && !worker.state.router.shards[shard.id].gateway.has_requests()
            })
    })
}

#[test]
#[ignore = "long"]
fn commands_of_all_families_wait_as_on_one_node() {
    for (workers, hello) in [(1, "HELLO 2"), (2, "HELLO 3")] {
        let (mut cluster, clients) = cluster(workers);
        let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", SHARDS - 1));
        let mut alone = Node::new(1);
        let (waits, other) = (alone.client(), alone.client());
        alone.run(waits, hello);
        for (at, &client) in clients.iter().enumerate() {
            cluster.wait(at, client, hello, 3000);
        }
        for (round, (first, line, then)) in WAITS.iter().enumerate() {
            let named = |line: &str| line.replace("{a}", &a).replace("{b}", &b);
            let (at, there) = (round % 3, (round + 1) % 3);
            let pusher = cluster.nodes[there].client();
            for line in *first {
                let (line, expected) = (named(line), alone.run(other, &named(line)));
                assert_eq!(cluster.wait(there, pusher, &line, 3000), expected, "{line}");
            }
            let line = named(line);
            let before = alone.run(waits, &line);
            assert_eq!(cluster.run(at, clients[at], &line), before, "{line}");
            // Longer than any other request may take.
            cluster.advance(6_000);
            assert_eq!(cluster.nodes[at].text(clients[at]), "", "{line}");
            let (then, expected) = (named(then), alone.run(other, &named(then)));
            assert_eq!(cluster.wait(there, pusher, &then, 3000), expected, "{then}");
            cluster.advance(100);
            assert_eq!(cluster.nodes[at].text(clients[at]), alone.text(waits), "{line}");
        }
        cluster.advance(3_000);
        assert!(is_at_rest(&cluster) && nobody_waits(&cluster));
    }
}

#[test]
fn what_is_wrong_is_said_at_once() {
    let (mut cluster, clients) = cluster(1);
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", SHARDS - 1));
    let mut alone = Node::new(1);
    let client = alone.client();
    for first in ["PING", "RPUSH {b} x", "SET {a} x"] {
        for line in [
            first,
            "BLPOP {a} {b} soon",
            "BRPOP {a} {b} -1",
            "BLMPOP 0 3 {a} {b} LEFT",
            "BLMPOP 0 2 {a} {b} UP",
            "BLMPOP 0 2 {a} {b} LEFT COUNT 0",
            "BZPOPMIN {b} {a} soon",
            "BLMOVE {a} {b} UP LEFT 0",
            "XREAD BLOCK 0 STREAMS {a} {b} 0 soon",
        ] {
            let line = line.replace("{a}", &a).replace("{b}", &b);
            assert_eq!(
                cluster.wait(0, clients[0], &line, 3000),
                alone.run(client, &line),
                "{line}"
            );
        }
    }
    let line = format!("BLPOP {a} {b} 0");
    assert_eq!(cluster.wait(0, clients[0], &line, 3000), alone.run(client, &line));
}

#[test]
fn time_is_over_when_the_client_said() {
    let (mut cluster, clients) = cluster(2);
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", 1));
    for (hello, null) in [("HELLO 2", "*-1|"), ("HELLO 3", "_|")] {
        cluster.wait(0, clients[0], hello, 3000);
        for (line, ms) in [
            (format!("BLPOP {a} {b} 0.2"), 200),
            (format!("BLMOVE {b} {a} LEFT LEFT 7"), 7_000),
            (format!("BZMPOP 0.3 2 {a} {b} MIN"), 300),
            (format!("XREAD BLOCK 400 STREAMS {b} {a} $ $"), 400),
        ] {
            assert_eq!(cluster.run(0, clients[0], &line), "", "{line}");
            cluster.advance(ms - 50);
            assert_eq!(cluster.nodes[0].text(clients[0]), "", "{line}");
            cluster.advance(100);
            assert_eq!(cluster.nodes[0].text(clients[0]), null, "{line}");
            assert!(nobody_waits(&cluster), "{line}");
        }
    }
}

#[test]
fn time_goes_on_when_others_lead() {
    let (mut cluster, _) = cluster(1);
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "l", 0));
    let crashed = cluster.leader(0).unwrap();
    let at = (crashed + 1) % 3;
    let lines = [
        format!("BLPOP {a} 8"),
        format!("BZMPOP 8 2 {a} {b} MIN"),
        format!("XREAD BLOCK 8000 STREAMS {b} 0"),
    ];
    let waits: Vec<ConnId> = lines.iter().map(|_| cluster.nodes[at].client()).collect();
    for (&client, line) in waits.iter().zip(&lines) {
        assert_eq!(cluster.run(at, client, line), "");
    }
    cluster.advance(4_000);
    cluster.crash(crashed);
    cluster.advance(3_900);
    for (&client, line) in waits.iter().zip(&lines) {
        assert_eq!(cluster.nodes[at].text(client), "", "{line}");
    }
    cluster.advance(200);
    for (&client, line) in waits.iter().zip(&lines) {
        assert_eq!(cluster.nodes[at].text(client), "*-1|", "{line}");
    }
}

#[test]
#[ignore = "long"]
fn time_goes_on_when_a_key_goes_to_another_shard() {
    let mut cluster = cluster_of(3, 1);
    let places = cluster.nodes[0].map().unwrap().places();
    let list = (0..).map(|n| format!("k{n}")).find(|k| places.place(k.as_bytes()).shard == 1);
    let client = cluster.nodes[0].client();
    assert_eq!(cluster.run(0, client, &format!("BLPOP {} 20", list.unwrap())), "");
    let begun = cluster.nodes[0].now.mono;
    cluster.advance(10_000);
    assert_eq!(cluster.change(0, Change::Merge { left: 0, right: 1 }), ":0\r\n");
    settle(&mut cluster);
    cluster.advance(begun + 19_900 - cluster.nodes[0].now.mono);
    assert_eq!(cluster.nodes[0].text(client), "");
    cluster.advance(200);
    assert_eq!(cluster.nodes[0].text(client), "*-1|");
}

/// Clients at all nodes that wait for the same two lists.
fn poppers(cluster: &mut Cluster, count: usize, lists: &[String; 2]) -> Vec<(usize, ConnId)> {
    let clients: Vec<_> = (0..count).map(|n| (n % 3, cluster.nodes[n % 3].client())).collect();
    for (n, &(at, client)) in clients.iter().enumerate() {
        let line = format!("BLPOP {} {} 0", lists[n % 2], lists[(n + 1) % 2]);
        assert_eq!(cluster.run(at, client, &line), "");
        cluster.advance(50);
    }
    clients
}

/// The elements that clients have got since the last look.
fn popped(cluster: &mut Cluster, clients: &[(usize, ConnId)]) -> Vec<String> {
    let replies = clients.iter().map(|&(at, client)| cluster.nodes[at].text(client));
    let replies: Vec<String> = replies.filter(|reply| !reply.is_empty()).collect();
    let element = |reply: &String| {
        assert!(reply.starts_with("*2|"), "{reply}");
        reply.split('|').nth(4).unwrap().to_owned()
    };
    replies.iter().map(element).collect()
}

#[test]
#[ignore = "long"]
fn an_element_goes_to_one_of_those_that_compete_for_it() {
    for workers in [1, 2] {
        let (mut cluster, clients) = cluster(workers);
        let lists = [key_in(&cluster, "k", 0), key_in(&cluster, "k", SHARDS - 1)];
        let poppers = poppers(&mut cluster, 9, &lists);
        cluster.wait(0, clients[0], &format!("RPUSH {} 0", lists[0]), 3000);
        cluster.advance(500);
        assert_eq!(popped(&mut cluster, &poppers), ["0"]);
        // The others compete for as many, of both lists at once.
        let pushes = format!("RPUSH {} 1 2 3\r\nRPUSH {} 4 5 6\r\n", lists[0], lists[1]);
        cluster.nodes[1].feed(clients[1], pushes.as_bytes());
        cluster.nodes[2].feed(clients[2], format!("RPUSH {} 7 8 9\r\n", lists[1]).as_bytes());
        cluster.advance(2_000);
        let mut elements = popped(&mut cluster, &poppers);
        assert_eq!(elements.len(), 8);
        for list in &lists {
            let left = cluster.wait(0, clients[0], &format!("LPOP {list}"), 3000);
            elements.extend(left.split('|').nth(1).filter(|e| !e.is_empty()).map(str::to_owned));
        }
        elements.sort();
        assert_eq!(elements, ["1", "2", "3", "4", "5", "6", "7", "8", "9"]);
        cluster.advance(3_000);
        assert!(is_at_rest(&cluster) && nobody_waits(&cluster));
    }
}

#[test]
fn clients_are_served_in_the_order_in_which_they_came() {
    for workers in [1, 2] {
        let (mut cluster, clients) = cluster(workers);
        let lists = [key_in(&cluster, "k", 0), key_in(&cluster, "k", SHARDS - 1)];
        let mut waits = poppers(&mut cluster, 3, &lists);
        // One that waits for a single key is among them.
        let (at, client) = (0, cluster.nodes[0].client());
        assert_eq!(cluster.run(at, client, &format!("BLPOP {} 0", lists[0])), "");
        cluster.advance(50);
        waits.push((at, client));
        waits.extend(poppers(&mut cluster, 2, &lists));
        cluster.wait(0, clients[0], &format!("RPUSH {} 0 1", lists[0]), 3000);
        cluster.advance(100);
        for n in 2..6 {
            cluster.wait(0, clients[0], &format!("RPUSH {} {n}", lists[0]), 3000);
            cluster.advance(100);
        }
        assert_eq!(popped(&mut cluster, &waits), ["0", "1", "2", "3", "4", "5"]);
        assert_eq!(reached(&cluster, RarePath::SpuriousWakeup), 0);
    }
}

#[test]
fn who_is_woken_by_two_shards_at_once_leaves_one_element_to_the_next() {
    for workers in [1, 2] {
        let (mut cluster, clients) = cluster(workers);
        let lists = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
        let line = format!("BLPOP {} {} 0", lists[0], lists[1]);
        let waits: Vec<_> = (0..6).map(|_| (0, cluster.nodes[0].client())).collect();
        for &(at, client) in &waits {
            cluster.run(at, client, &line);
            cluster.advance(50);
        }
        for (at, list) in [(1, &lists[0]), (2, &lists[1])] {
            cluster.nodes[at].feed(clients[at], format!("RPUSH {list} 1 2 3\r\n").as_bytes());
        }
        // No time passes.
        cluster.settle();
        assert_eq!(popped(&mut cluster, &waits).len(), 6, "{workers} workers");
        assert_eq!(reached(&cluster, RarePath::OfferEnded), 0);
        assert!(reached(&cluster, RarePath::OfferWithdrawn) > 0);
    }
}

#[test]
fn a_client_that_does_not_take_an_element_is_passed_over() {
    let (mut cluster, clients) = cluster(1);
    let lists = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
    let leader = cluster.leader(0).unwrap();
    let (gone, next) = ((leader + 1) % 3, cluster.nodes[leader].client());
    let first = cluster.nodes[gone].client();
    let line = format!("BLPOP {} {} 0", lists[0], lists[1]);
    cluster.run(gone, first, &line);
    cluster.run(leader, next, &format!("BLPOP {} 0", lists[0]));
    cluster.advance(100);
    cluster.nodes[leader].feed(clients[leader], format!("RPUSH {} x\r\n", lists[0]).as_bytes());
    while reached(&cluster, RarePath::OfferEnded) == 0 && !has_offers(&cluster, leader) {
        assert!(cluster.deliver_one(), "nothing is offered");
    }
    cluster.crash(gone);
    cluster.advance(500);
    assert_eq!(
        cluster.nodes[leader].text(next),
        format!("*2|${}|{}|$1|x|", lists[0].len(), lists[0])
    );
    assert_eq!(reached(&cluster, RarePath::OfferEnded), 1);
}

fn has_offers(cluster: &Cluster, at: usize) -> bool {
    cluster.nodes[at].workers.iter().any(|worker| {
        worker
            .state
            .replicas
            .shards
            .ids()
            .any(|shard| !worker.state.executor.shards[shard].offers.is_empty())
    })
}

#[test]
#[ignore = "long"]
fn a_blocking_command_outlasts_a_brief_loss_of_the_majority() {
    let (mut cluster, clients) = cluster(1);
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", SHARDS - 1));
    for line in [format!("BRPOP {b} 2"), format!("BRPOP {a} {b} 2")] {
        cluster.isolate(2, true);
        assert_eq!(cluster.wait(2, clients[2], &line, 1_000), "", "{line}");
        assert_eq!(cluster.wait(0, clients[0], &format!("RPUSH {b} x"), 3_000), ":1|");
        cluster.isolate(2, false);
        cluster.advance(2_000);
        assert_eq!(cluster.nodes[2].text(clients[2]), format!("*2|${}|{b}|$1|x|", b.len()));

        cluster.isolate(2, true);
        let reply = cluster.wait(2, clients[2], &line, 6_000);
        assert!(reply.starts_with("-NOQUORUM"), "{line}: {reply}");
        cluster.isolate(2, false);
        cluster.advance(3_000);
    }
}

#[test]
fn a_stopping_node_does_not_wait_for_a_majority_for_its_blocking_commands() {
    let (mut cluster, clients) = cluster(1);
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", SHARDS - 1));
    let waiting = [clients[2], cluster.nodes[2].client()];
    cluster.isolate(2, true);
    for (client, line) in waiting.iter().zip([format!("BRPOP {b} 0"), format!("BRPOP {a} {b} 0")]) {
        assert_eq!(cluster.wait(2, *client, &line, 500), "", "{line}");
    }
    cluster.nodes[2].turn(0, vec![Event::Shutdown]);
    cluster.advance(500);
    for client in waiting {
        let reply = cluster.nodes[2].text(client);
        assert!(reply.starts_with('-') || cluster.nodes[2].is_closed(client), "{client}: {reply}");
    }
}

#[test]
#[ignore = "long"]
fn clients_wait_on_when_others_lead() {
    let (mut cluster, _) = cluster(1);
    let lists = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
    for (round, shard) in [0, 1, 0, 1].into_iter().enumerate() {
        let crashed = cluster.leader(shard).unwrap();
        let at = (crashed + 1) % 3;
        let (waits, other) = (cluster.nodes[at].client(), cluster.nodes[at].client());
        let line = format!("BRPOP {} {} 0", lists[0], lists[1]);
        assert_eq!(cluster.run(at, waits, &line), "");
        cluster.advance(100);
        cluster.crash(crashed);
        cluster.advance(6_000);
        assert_eq!(cluster.nodes[at].text(waits), "");
        let list = &lists[round / 2];
        assert_eq!(cluster.wait(at, other, &format!("RPUSH {list} x"), 3000), ":1|");
        cluster.advance(100);
        assert_eq!(cluster.nodes[at].text(waits), format!("*2|${}|{list}|$1|x|", list.len()));
        cluster.restart(crashed);
        cluster.advance(1_000);
        assert!(nobody_waits(&cluster));
    }
}

#[test]
#[ignore = "long"]
fn clients_wait_on_while_links_are_lost_for_a_moment() {
    let (mut cluster, clients) = cluster(2);
    let lists = [key_in(&cluster, "k", 0), key_in(&cluster, "k", SHARDS - 1)];
    let streams = [key_in(&cluster, "s", 0), key_in(&cluster, "s", SHARDS - 1)];
    let lines = [
        (format!("BLPOP {} {} 0", lists[0], lists[1]), format!("RPUSH {} x", lists[1])),
        (
            format!("XREAD BLOCK 0 STREAMS {} {} $ $", streams[0], streams[1]),
            format!("XADD {} 1-1 f v", streams[1]),
        ),
    ];
    let waits: Vec<ConnId> = lines.iter().map(|_| cluster.nodes[0].client()).collect();
    for (&client, (line, _)) in waits.iter().zip(&lines) {
        assert_eq!(cluster.run(0, client, line), "");
    }
    cluster.advance(100);
    cluster.isolate(0, true);
    cluster.advance(2_000);
    cluster.isolate(0, false);
    cluster.advance(2_000);
    for (&client, (line, then)) in waits.iter().zip(&lines) {
        assert_eq!(cluster.nodes[0].text(client), "", "{line}");
        let reply = cluster.wait(1, clients[1], then, 3000);
        assert!(!reply.starts_with('-'), "{reply}");
        cluster.advance(100);
        assert!(cluster.nodes[0].text(client).starts_with('*'), "{line}");
    }
    assert!(nobody_waits(&cluster));
    // A client does not block forever where no element can arrive.
    for (&client, (line, _)) in waits.iter().zip(&lines) {
        assert_eq!(cluster.run(0, client, line), "");
    }
    cluster.isolate(0, true);
    cluster.advance(6_000);
    for client in waits {
        let reply = cluster.nodes[0].text(client);
        assert!(reply.starts_with("-NOQUORUM"), "{reply}");
    }
}

#[test]
fn who_reads_from_the_end_of_a_stream_misses_no_entry_during_a_partition() {
    let (mut cluster, clients) = cluster(1);
    let stream = key_in(&cluster, "s", 0);
    let leader = cluster.leader(0).unwrap();
    let at = (leader + 1) % 3;
    let [from_end, from_id] = [(), ()].map(|()| cluster.nodes[at].client());
    cluster.run(at, from_end, &format!("XREAD BLOCK 0 STREAMS {stream} $"));
    cluster.run(at, from_id, &format!("XREAD BLOCK 0 STREAMS {stream} 0"));
    cluster.advance(100);
    cluster.isolate(at, true);
    cluster.advance(1_000);
    let reply = cluster.wait(leader, clients[leader], &format!("XADD {stream} 1-1 f v"), 3000);
    assert_eq!(reply, "$3|1-1|");
    cluster.isolate(at, false);
    cluster.advance(2_000);
    let reply = cluster.nodes[at].text(from_end);
    assert!(reply.contains("|1-1|"), "{reply}");
    assert!(cluster.nodes[at].text(from_id).contains("|1-1|"));
}

#[test]
#[ignore = "long"]
fn every_command_outlasts_a_cut_of_three_seconds() {
    let (mut cluster, _) = cluster(1);
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", SHARDS - 1));
    let lines = [
        format!("INCR {a}"),
        format!("GET {b}"),
        format!("MGET {a} {b}"),
        format!("MULTI\r\nINCR {a}\r\nINCR {b}\r\nEXEC"),
        format!("EVAL \"return redis.call('incr', KEYS[2])\" 2 {a} {b}"),
        format!("WATCH {a} {b}"),
        "DBSIZE".into(),
        "SCAN 0".into(),
    ];
    for cut in [&[2][..], &[0, 1, 2]] {
        cut.iter().for_each(|at| cluster.isolate(*at, true));
        let clients = lines.each_ref().map(|line| {
            let client = cluster.nodes[2].client();
            cluster.nodes[2].feed(client, format!("{line}\r\nECHO done\r\n").as_bytes());
            client
        });
        cluster.advance(3_000);
        cut.iter().for_each(|at| cluster.isolate(*at, false));
        cluster.advance(1_900);
        for (line, client) in lines.iter().zip(clients) {
            let reply = cluster.nodes[2].text(client);
            let has_error = reply.split('|').any(|it| it.starts_with('-'));
            assert!(reply.ends_with("|done|") && !has_error, "{line}: {reply}");
        }
    }
}

#[test]
#[ignore = "long"]
fn a_delayed_read_from_the_end_of_a_stream_waits_and_skips_no_entry() {
    let (mut cluster, clients) = cluster(1);
    let (a, b) = (key_in(&cluster, "s", 0), key_in(&cluster, "s", SHARDS - 1));
    let add = |cluster: &mut Cluster| {
        let reply = cluster.wait(0, clients[0], &format!("XADD {a} * f v"), 3_000);
        assert!(reply.starts_with('$'), "{reply}");
        reply
    };
    for streams in [format!("{a} $"), format!("{a} {b} $ $")] {
        for is_added_meanwhile in [false, true] {
            add(&mut cluster);
            cluster.advance(200);
            cluster.isolate(2, true);
            let reader = cluster.nodes[2].client();
            let read = format!("XREAD BLOCK 0 STREAMS {streams}");
            assert_eq!(cluster.wait(2, reader, &read, 1_000), "", "{read}");
            if is_added_meanwhile {
                add(&mut cluster);
            }
            cluster.isolate(2, false);
            cluster.advance(1_000);
            let id = add(&mut cluster);
            cluster.advance(200);
            let reply = cluster.nodes[2].text(reader);
            let expected = if is_added_meanwhile { "-UNBLOCKED" } else { &id };
            assert!(reply.contains(expected), "{read}: {reply}");
        }
    }
}

#[test]
fn an_unblocked_client_gets_nothing_any_more() {
    for workers in [1, 2] {
        let (mut cluster, clients) = cluster(workers);
        let lists = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
        let waits = cluster.nodes[0].client();
        for (how, reply) in
            [("TIMEOUT", "*-1|"), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK|")]
        {
            cluster.run(0, waits, &format!("BLPOP {} {} 0", lists[0], lists[1]));
            cluster.advance(100);
            let info = cluster.wait(0, clients[0], "INFO clients", 3000);
            assert!(info.contains("blocked_clients:1|"), "{info}");
            let line = format!("CLIENT UNBLOCK {waits} {how}");
            assert_eq!(cluster.wait(0, clients[0], &line, 3000), ":1|");
            assert_eq!(cluster.nodes[0].text(waits), reply);
            assert!(nobody_waits(&cluster));
            assert_eq!(cluster.wait(0, clients[0], &line, 3000), ":0|");
        }
        assert_eq!(cluster.wait(0, waits, &format!("RPUSH {} x", lists[0]), 3000), ":1|");
    }
}

#[test]
#[ignore = "long"]
fn a_key_may_become_something_else_before_its_element_is_taken() {
    let stays = |message_batches: usize| {
        let (mut cluster, clients) = cluster(1);
        let lists = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
        let waits = cluster.nodes[0].client();
        cluster.run(0, waits, &format!("BLPOP {} {} 0", lists[0], lists[1]));
        cluster.advance(50);
        cluster.nodes[1].feed(clients[1], format!("RPUSH {} x\r\n", lists[1]).as_bytes());
        (0..message_batches).for_each(|_| assert!(cluster.deliver_one() || message_batches > 20));
        let leader = cluster.leader(1).unwrap();
        cluster.nodes[leader].feed(clients[leader], format!("SET {} y\r\n", lists[1]).as_bytes());
        cluster.advance(1_000);
        cluster.wait(0, clients[0], &format!("RPUSH {} z", lists[0]), 3000);
        cluster.advance(100);
        let reply = cluster.nodes[0].text(waits);
        assert!(reply.starts_with("*2|"), "after {message_batches}: {reply}");
        reply.ends_with("|x|")
    };
    assert!(!stays(0));
    assert!((1..200).any(stays));
}

#[test]
fn a_node_that_stops_takes_nothing_for_those_who_wait_there() {
    let (mut cluster, clients) = cluster(1);
    let lists = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
    let late = cluster.nodes[0].client();
    let line = format!("BLPOP {} {} 0\r\n", lists[0], lists[1]);
    cluster.nodes[0].feed(clients[0], line.as_bytes());
    cluster.advance(100);
    let received = Event::Received { conn: late, bytes: line.as_bytes() };
    cluster.nodes[0].turn(0, vec![received, Event::Shutdown]);
    cluster.advance(1_000);
    for client in [clients[0], late] {
        assert_eq!(cluster.nodes[0].text(client), "");
        assert!(cluster.nodes[0].is_closed(client));
    }
    assert_eq!(cluster.wait(1, clients[1], &format!("RPUSH {} x", lists[0]), 3000), ":1|");
    assert_eq!(cluster.wait(1, clients[1], &format!("LPOP {}", lists[0]), 3000), "$1|x|");
    assert!(nobody_waits(&cluster));
}

#[test]
#[ignore = "long"]
fn a_node_that_stops_delivers_the_element_that_a_waiting_pop_has_taken() {
    for (shard, messages) in (0..3).flat_map(|shard| (0..30).map(move |it| (shard, it))) {
        let (mut cluster, clients) = cluster(1);
        let lists = [0, 1, 2].map(|shard| key_in(&cluster, "k", shard));
        cluster.nodes[0].feed(clients[0], format!("BLPOP {} 0\r\n", lists.join(" ")).as_bytes());
        cluster.advance(100);
        cluster.nodes[1].feed(clients[1], format!("RPUSH {} x\r\n", lists[shard]).as_bytes());
        (0..messages).for_each(|_| _ = cluster.deliver_one());
        cluster.nodes[0].turn(0, vec![Event::Shutdown]);
        cluster.advance(500);
        let reply = cluster.nodes[0].text(clients[0]);
        let other = cluster.nodes[1].client();
        let left = cluster.wait(1, other, &format!("LLEN {}", lists[shard]), 3000);
        let is_once =
            reply.ends_with("$1|x|") && left == ":0|" || reply.is_empty() && left == ":1|";
        assert!(is_once, "{shard}, {messages}: {reply} {left}");
    }
}

/// A client disconnects or half-closes `message_batches` batches after an element arrives for it.
/// Returns whether it received the element.
fn leave_after(message_batches: usize, workers: u16, ends: bool) -> bool {
    let (mut cluster, clients) = cluster(workers);
    let lists = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
    let leaves = cluster.nodes[0].client();
    cluster.run(0, leaves, &format!("BLPOP {} {} 0", lists[0], lists[1]));
    cluster.advance(50);
    cluster.nodes[1].feed(clients[1], format!("RPUSH {} x\r\n", lists[1]).as_bytes());
    for _ in 0..message_batches {
        cluster.deliver_one();
    }
    let got = !cluster.nodes[0].text(leaves).is_empty();
    if ends {
        cluster.nodes[0].end(leaves);
    } else {
        cluster.nodes[0].disconnect(leaves);
    }
    cluster.advance(3_000);
    assert!(nobody_waits(&cluster) && is_at_rest(&cluster), "after {message_batches}");
    assert_eq!(cluster.nodes[1].text(clients[1]), ":1|");
    let left = cluster.wait(1, clients[1], &format!("LLEN {}", lists[1]), 3000);
    assert!(message_batches > 0 || left == ":1|", "an element for nobody is gone: {left}");
    got
}

#[test]
#[ignore = "long"]
fn nothing_is_left_of_a_client_that_is_gone() {
    for (workers, ends) in [(1, false), (2, false), (2, true)] {
        let got = (0..200).find(|&message_batches| leave_after(message_batches, workers, ends));
        assert!(got.is_some_and(|message_batches| message_batches > 5), "{got:?}");
    }
}

#[test]
#[ignore = "long"]
fn clients_wait_on_when_their_keys_come_together_or_apart() {
    let mut cluster = cluster_of(3, 2);
    let shard_of = |cluster: &Cluster, key: &str| {
        cluster.nodes[0].map().unwrap().places().place(key.as_bytes()).shard
    };
    let find = |shard| (0..).map(|n| format!("k{n}")).find(|k| shard_of(&cluster, k) == shard);
    let lists = [find(0).unwrap(), find(1).unwrap()];
    let waits: Vec<_> = (0..3).map(|at| (at, cluster.nodes[at].client())).collect();
    let block = |cluster: &mut Cluster| {
        for &(at, client) in &waits {
            let line = format!("BLPOP {} {} 0", lists[0], lists[1]);
            assert_eq!(cluster.run(at, client, &line), "");
            cluster.advance(50);
        }
    };
    let release = |cluster: &mut Cluster| {
        let pusher = cluster.nodes[0].client();
        for (n, list) in [&lists[0], &lists[1], &lists[1]].into_iter().enumerate() {
            cluster.wait(0, pusher, &format!("RPUSH {list} {n}"), 3000);
            cluster.advance(500);
            assert_eq!(popped(cluster, &waits), [n.to_string()]);
        }
        cluster.advance(3_000);
        assert!(is_at_rest(cluster));
        let mut workers = cluster.nodes.iter().flat_map(|node| &node.workers);
        assert!(workers.all(|worker| worker.state.executor.jobs.by_id.is_empty()
            && worker.state.cx.metrics.stats.blocked == 0));
    };
    block(&mut cluster);
    assert_eq!(cluster.change(0, Change::Merge { left: 0, right: 1 }), ":0\r\n");
    settle(&mut cluster);
    assert_eq!(shard_of(&cluster, &lists[1]), 0);
    release(&mut cluster);
    block(&mut cluster);
    let split = Change::Split { shard: 0, at: 8_192, founder: 1 };
    assert_eq!(cluster.change(0, split), ":3\r\n");
    settle(&mut cluster);
    assert_ne!(shard_of(&cluster, &lists[0]), shard_of(&cluster, &lists[1]));
    release(&mut cluster);
}

#[test]
#[ignore = "long"]
fn who_waits_for_long_goes_on_waiting_at_another_leader() {
    let (mut cluster, clients) = cluster(1);
    let key = key_in(&cluster, "k", 0);
    let leader = cluster.leader(0).unwrap();
    let (at, next) = ((leader + 1) % 3, (leader + 2) % 3);
    assert_eq!(cluster.run(at, clients[at], &format!("BLPOP {key} 0")), "");
    // More than a shard remembers of one session.
    let busy = cluster.nodes[at].client();
    let (other, count) = (format!("{{{key}}}"), 2 * quorate_data::requests::REMEMBERED_MAX);
    for n in 1..=count {
        cluster.nodes[at].feed(busy, format!("INCR {other}\r\n").as_bytes());
        if n % 100 == 0 {
            cluster.advance(50);
        }
    }
    cluster.advance(1_000);
    assert!(cluster.nodes[at].text(busy).ends_with(&format!(":{count}|")));
    pass_on(&mut cluster, 0, next);
    cluster.advance(100);
    assert_eq!(cluster.nodes[at].text(clients[at]), "");
    assert_eq!(cluster.wait(next, clients[next], &format!("RPUSH {key} x"), 1_000), ":1|");
    cluster.advance(100);
    assert_eq!(cluster.nodes[at].text(clients[at]), format!("*2|${}|{key}|$1|x|", key.len()));
}

#[test]
fn nothing_goes_to_a_client_that_left_while_its_node_looked_for_the_leader() {
    let (mut cluster, clients) = cluster(1);
    let key = key_in(&cluster, "k", 0);
    let leader = cluster.leader(0).unwrap();
    let (at, other) = ((leader + 1) % 3, (leader + 2) % 3);
    assert_eq!(cluster.run(at, clients[at], &format!("BLPOP {key} 0")), "");
    let now = cluster.nodes[at].now.mono;
    cluster.nodes[at].workers[0].state.router.shards[0].gateway.rewind(now);
    cluster.nodes[at].disconnect(clients[at]);
    cluster.advance(100);
    assert_eq!(cluster.wait(other, clients[other], &format!("RPUSH {key} x"), 1_000), ":1|");
    cluster.advance(100);
    assert_eq!(cluster.wait(other, clients[other], &format!("LLEN {key}"), 1_000), ":1|");
    assert!(nobody_waits(&cluster));
}

#[test]
#[ignore = "long"]
fn a_read_of_streams_with_entries_never_replies_nil() {
    assert_eq!(refusals_of_competing_readers(Driver::Coordinator), 0);
    // Without batches, more consumers compete than the streams' locks can serve in time.
    assert!(refusals_of_competing_readers(Driver::Client) > 0);
}

fn refusals_of_competing_readers(driver: Driver) -> usize {
    let (mut cluster, clients) = super::distributed_txn::cluster_at(driver, 1);
    let [a, b] = [0, 1].map(|shard| key_in(&cluster, "k", shard));
    let at = (cluster.leader(1).unwrap() + 1) % 3;
    for key in [&a, &b] {
        let create = format!("XGROUP CREATE {key} g 0 MKSTREAM");
        assert_eq!(cluster.wait(at, clients[at], &create, 3_000), "+OK|");
        for _ in 0..30 {
            cluster.wait(at, clients[at], &format!("XADD {key} 0-* f v"), 3_000);
        }
    }
    for (from, to) in [(0, 1), (0, 2), (1, 2)] {
        cluster.set_round_trip(from, to, 160);
    }
    cluster.advance(500);
    let mut readers = Vec::new();
    for (command, id, count) in [("XREADGROUP GROUP g me", ">", 25), ("XREAD", "0", 3)] {
        for _ in 0..count {
            let line = format!("{command} COUNT 1 BLOCK 1 STREAMS {a} {b} {id} {id}\r\n");
            let client = cluster.nodes[at].client();
            cluster.nodes[at].feed(client, line.as_bytes());
            readers.push(client);
        }
    }
    cluster.advance(6_000);
    let replies = readers.into_iter().map(|client| cluster.nodes[at].text(client));
    let (served, refused): (Vec<_>, Vec<_>) = replies.partition(|it| it.starts_with("*2|"));
    assert!(!served.is_empty(), "{refused:?}");
    assert!(refused.iter().all(|reply| reply.starts_with("-TRYAGAIN")), "{refused:?}");
    refused.len()
}
