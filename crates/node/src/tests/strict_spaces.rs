//! What clients inside and outside a strict space's regions may do.

mod derived;

use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of};
use crate::tests::regions::{ask, join, until};
use quorate_cluster::Space;
use quorate_protocol::peer;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;

/// The first node has no region and two workers.
const OUTSIDE: usize = 0;
const INSIDE: usize = 1;

const CREATE: &str = "QUORATE SPACE CREATE people PREFIX user: SHARDS 2 REGIONS eu STRICT yes";

fn two_regions() -> Cluster {
    let mut cluster = cluster_of(1, 2);
    join(&mut cluster, "eu");
    cluster.advance(3_000);
    cluster
}

fn await_rule(cluster: &mut Cluster) {
    until(cluster, "the rule is enforced", |cluster| {
        cluster.nodes.iter().all(|node| node.map().unwrap().spaces.iter().any(Space::is_enforced))
    });
}

/// Returns a cluster with the keys `user:1` and `plain`.
fn with_rule(options: &str) -> Cluster {
    let mut cluster = two_regions();
    check(&mut cluster, OUTSIDE, "MSET user:1 a plain b", "+OK|");
    check(&mut cluster, OUTSIDE, &format!("{CREATE}{options}"), ":1|");
    await_rule(&mut cluster);
    cluster
}

/// Sends the lines on one connection, and asserts that a rule rejects the last.
#[track_caller]
fn assert_rejected(cluster: &mut Cluster, at: usize, lines: &str) {
    let client = cluster.nodes[at].client();
    let replies =
        Vec::from_iter(lines.split("; ").map(|line| cluster.wait(at, client, line, 9_000)));
    assert!(replies.last().unwrap().starts_with("-RESIDENCY "), "{lines}: {replies:?}");
}

#[test]
#[ignore = "long"]
fn an_outside_node_counts_and_flushes_but_names_no_key() {
    for options in ["", " CONSISTENCY eventual"] {
        let mut cluster = with_rule(options);
        for lines in [
            "GET user:1",
            "MGET plain user:1",
            "MULTI; SET user:1 b",
            "WATCH user:1",
            "KEYS user:*",
            "SCAN 0 MATCH user:1*",
            "PUBLISH user:1 a",
            "SUBSCRIBE __keyspace@0__:user:1",
            "PSUBSCRIBE user:*",
            "EVAL \"return redis.call('get', 'user:1')\" 0",
            "EVAL \"return redis.call('flushall')\" 0",
        ] {
            assert_rejected(&mut cluster, OUTSIDE, lines);
        }
        assert!(ask(&mut cluster, OUTSIDE, "GET user:1").contains("connect to node"));
        check(&mut cluster, OUTSIDE, "KEYS *", "*1|$5|plain|");
        check(&mut cluster, OUTSIDE, "RANDOMKEY", "$5|plain|");
        check(&mut cluster, OUTSIDE, "DBSIZE", ":2|");
        check(&mut cluster, INSIDE, "GET user:1", "$1|a|");
        check(&mut cluster, OUTSIDE, "FLUSHALL", "+OK|");
        check(&mut cluster, INSIDE, "DBSIZE", ":0|");
        let workers = cluster.nodes.iter().flat_map(|node| &node.workers);
        assert_eq!(workers.map(|worker| worker.state.cx.links.fence.blocked).sum::<u64>(), 0);
    }
}

#[test]
#[ignore = "long"]
fn a_script_that_lists_keys_is_isolated_under_a_rule() {
    for (pattern, prefix, nodes) in [
        ("seat:*", "seat:", [INSIDE, OUTSIDE]),
        ("*seat:*", "seat:", [INSIDE, OUTSIDE]),
        ("user:seat:*", "user:seat:", [INSIDE; 2]),
    ] {
        let mut cluster = with_rule("");
        cluster.set_round_trip(OUTSIDE, INSIDE, 20);
        assert_two_get_a_seat(&mut cluster, pattern, prefix, nodes);
    }
}

/// Sends eight scripts, each of which takes a seat if it lists fewer than two.
fn assert_two_get_a_seat(cluster: &mut Cluster, pattern: &str, prefix: &str, nodes: [usize; 2]) {
    let take_seat = format!(
        "if #redis.call('KEYS', '{pattern}') < 2 then redis.call('SET', KEYS[1], 1) return 1 end return 0"
    );
    let clients = Vec::from_iter((0..8).map(|n| {
        let node = &mut cluster.nodes[nodes[n % 2]];
        let client = node.client();
        node.feed(client, format!("EVAL \"{take_seat}\" 1 {prefix}{n}\r\n").as_bytes());
        (nodes[n % 2], client)
    }));
    cluster.advance(4_500);
    let mut replies =
        Vec::from_iter(clients.into_iter().map(|(at, it)| cluster.nodes[at].text(it)));
    replies.sort();
    assert_eq!(replies.concat(), ":0|".repeat(6) + ":1|:1|", "{pattern} {prefix}");
    let workers = cluster.nodes.iter().flat_map(|node| &node.workers);
    assert_eq!(workers.map(|worker| worker.state.cx.links.fence.blocked).sum::<u64>(), 0);
}

#[test]
#[ignore = "long"]
fn a_listing_is_isolated_although_no_leader_may_see_all_its_spaces() {
    let mut cluster = two_regions();
    let others = ["us", "ap"].map(|region| {
        join(&mut cluster, region);
        (cluster.nodes.len() - 1, region)
    });
    cluster.advance(3_000);
    for (_, region) in others {
        let options = format!("SHARDS 2 REGIONS eu,{region} LEADERS {region} STRICT yes");
        ask(
            &mut cluster,
            INSIDE,
            &format!("QUORATE SPACE CREATE {region} PREFIX {region}: {options}"),
        );
    }
    until(&mut cluster, "both spaces are led from their other regions", |cluster| {
        let spaces = &cluster.nodes[INSIDE].map().unwrap().spaces[1..];
        spaces.iter().zip(others).all(|(space, (at, _))| {
            space.is_enforced() && space.places().shards().all(|it| cluster.leader(it) == Some(at))
        })
    });
    others.iter().for_each(|(at, _)| cluster.set_round_trip(INSIDE, *at, 10));
    assert_two_get_a_seat(&mut cluster, "*seat:*", "us:seat:", [INSIDE; 2]);
    let scan = "EVAL \"return redis.call('SCAN', 0, 'MATCH', '*seat*', 'COUNT', 100)\" 1 ap:1";
    assert_rejected(&mut cluster, INSIDE, scan);
}

#[test]
#[ignore = "long"]
fn a_listing_is_isolated_while_a_rule_is_being_applied() {
    let mut cluster = two_regions();
    let absent = cluster.nodes.len();
    join(&mut cluster, "us");
    cluster.advance(5_000);
    cluster.crash(absent);
    cluster.advance(3_000);
    check(&mut cluster, OUTSIDE, CREATE, ":1|");
    cluster.advance(10_000);
    assert!(!cluster.nodes[INSIDE].map().unwrap().spaces[1].is_enforced());
    cluster.set_round_trip(OUTSIDE, INSIDE, 10);
    assert_two_get_a_seat(&mut cluster, "*seat:*", "seat:", [INSIDE; 2]);
    assert_two_get_a_seat(&mut cluster, "*chair:*", "user:chair:", [INSIDE; 2]);
}

#[test]
#[ignore = "long"]
fn no_request_combines_keys_under_different_rules() {
    let mut cluster = with_rule("");
    for lines in [
        "MGET user:1 plain",
        "COPY user:1 plain REPLACE",
        "BLPOP user:list list 1",
        "MULTI; GET user:1; INCR n; EXEC",
        "MULTI; PUBLISH user:1 a; INCR n; EXEC",
        "WATCH user:1; MULTI; INCR n; EXEC",
        "EVAL \"redis.call('incr', KEYS[1]) return redis.call('get', 'user:1')\" 1 n",
        "EVAL \"redis.call('set', 'n', redis.call('get', KEYS[1]))\" 1 user:1",
        "RPUSH ids 1; SORT ids GET user:*",
        "MULTI; INCR n; KEYS *; EXEC",
        "MULTI; FLUSHDB; EXEC",
        "EVAL \"return redis.call('keys', '*')\" 1 n",
        "SELECT 1; SET user:1 a",
        "SELECT 1; WATCH user:1",
        "SELECT 1; EVAL \"redis.call('set', 'user:1', 1)\" 1 n",
        "MOVE user:1 1",
    ] {
        assert_rejected(&mut cluster, INSIDE, lines);
    }
    check(&mut cluster, INSIDE, "EXISTS n", ":0|");
    let client = cluster.nodes[INSIDE].client();
    cluster.run(INSIDE, client, "MULTI\r\nSET seat 1\r\nKEYS *eat");
    assert_eq!(cluster.wait(INSIDE, client, "EXEC", 1_000), "*2|+OK|*1|$4|seat|");
    check(&mut cluster, INSIDE, "MSET user:1 a user:2 b user:3 c user:4 d", "+OK|");
}

#[test]
fn a_new_rule_ends_blocked_commands_that_break_it() {
    let mut cluster = two_regions();
    let blocked =
        [(OUTSIDE, "BLPOP user:list 0"), (INSIDE, "BLPOP user:list a b c 0")].map(|(at, line)| {
            let client = cluster.nodes[at].client();
            assert_eq!(cluster.wait(at, client, line, 500), "");
            (at, client)
        });
    check(&mut cluster, OUTSIDE, CREATE, ":1|");
    await_rule(&mut cluster);
    for (at, client) in blocked {
        let replies = cluster.wait(at, client, "PING", 500);
        assert!(replies.starts_with("-RESIDENCY") && replies.ends_with("+PONG|"), "{replies}");
    }
}

#[test]
fn a_receiver_drops_what_a_sender_should_have_withheld() {
    let mut cluster = with_rule("");
    let client = cluster.nodes[OUTSIDE].client();
    cluster.run(OUTSIDE, client, "PSUBSCRIBE *");
    let mut batch = Vec::new();
    for (number, channel) in (1..).zip(["user:1", "news"]) {
        let (channel, payload, sources) = (channel.into(), vec![], vec![]);
        let item = peer::feed::Item::Message { sharded: false, channel, payload, sources }.into();
        let feed = cluster.nodes[1].workers[0].state.cx.metrics.started.wall_us;
        let number = number << 20;
        let message =
            PeerMessage::Feed(peer::feed::Numbered { worker: 0, feed, number, age_ms: 0, item });
        peer::put_message(&mut batch, Address::Worker(0), &message);
    }
    let shard = cluster.nodes[INSIDE].map().unwrap().spaces[1].first;
    peer::put_message(&mut batch, Address::Shard(shard), &PeerMessage::Chunk(Default::default()));
    cluster.deliver(2, 1, &batch);
    cluster.settle();
    let heard = cluster.run(OUTSIDE, client, "PING");
    assert!(heard.contains("news") && !heard.contains("user:1"), "{heard}");
    assert!(
        cluster.nodes[OUTSIDE]
            .workers
            .iter()
            .any(|worker| worker.state.cx.links.fence.blocked == 1)
    );
}

#[test]
#[ignore = "long"]
fn dropping_a_strict_space_deletes_its_keys_or_releases_them() {
    for (how, left) in [("DELETE", ":0|"), ("KEEP RELEASE yes", ":1|")] {
        let mut cluster = with_rule("");
        assert_rejected(&mut cluster, OUTSIDE, "QUORATE SPACE DROP people KEEP");
        check(&mut cluster, OUTSIDE, &format!("QUORATE SPACE DROP people {how}"), ":0|");
        until(&mut cluster, "it is gone", |it| it.nodes[OUTSIDE].map().unwrap().spaces.len() == 1);
        check(&mut cluster, OUTSIDE, "EXISTS user:1", left);
    }
}

#[test]
fn an_exempt_space_stays_usable_outside_a_strict_default_space() {
    let mut cluster = two_regions();
    check(
        &mut cluster,
        INSIDE,
        "QUORATE SPACE ALTER default REGIONS eu REPLICAS 1 STRICT yes",
        ":0|",
    );
    await_rule(&mut cluster);
    let create = "QUORATE SPACE CREATE open PREFIX open: SHARDS 1 REGIONS any";
    assert_rejected(&mut cluster, INSIDE, create);
    check(&mut cluster, INSIDE, &format!("{create} RELEASE yes"), ":1|");
    cluster.advance(10_000);
    check(&mut cluster, INSIDE, "SET other 1", "+OK|");
    check(&mut cluster, OUTSIDE, "SET open:1 1", "+OK|");
    check(&mut cluster, OUTSIDE, "KEYS o*", "*1|$6|open:1|");
    assert!(ask(&mut cluster, OUTSIDE, "SUBSCRIBE __redis__:invalidate").starts_with("*3"));
    assert_rejected(&mut cluster, OUTSIDE, "SUBSCRIBE news");
    assert!(
        ask(&mut cluster, INSIDE, "QUORATE SPACE ALTER default RELEASE yes").starts_with("-ERR")
    );
}

#[test]
fn a_prefix_with_a_star_needs_confirmation_once() {
    let mut cluster = two_regions();
    let create = "QUORATE SPACE CREATE people PREFIX user:* SHARDS 1";
    for options in ["", " LITERAL no", " REGIONS eu STRICT yes"] {
        let reply = ask(&mut cluster, INSIDE, &format!("{create}{options}"));
        assert!(reply.starts_with("-ERR ") && reply.contains("LITERAL yes"), "{options}: {reply}");
    }
    check(&mut cluster, INSIDE, &format!("{create} REGIONS eu LITERAL yes"), ":1|");
    check(&mut cluster, INSIDE, "QUORATE SPACE ALTER people STRICT yes", ":0|");
    await_rule(&mut cluster);
    assert_rejected(&mut cluster, OUTSIDE, "GET user:*1");
    assert!(ask(&mut cluster, INSIDE, "QUORATE SPACE SHOW people").ends_with("literal|$3|yes|"));
}

#[test]
fn a_transaction_on_strict_keys_can_change_users() {
    let mut cluster = with_rule("");
    let lines = "MULTI; ACL SETUSER shop; MSET user:1 c user:2 d; EXEC; ACL USERS";
    let replies = super::coordinators::call(&mut cluster, INSIDE, lines);
    assert!(replies.ends_with("*2|+OK|+OK|*2|$7|default|$4|shop|"), "{replies}");
}

#[test]
fn an_outside_node_relays_no_data_of_a_strict_shard() {
    let mut cluster = with_rule(" CONSISTENCY eventual");
    let shard = *cluster.nodes[INSIDE].map().unwrap().copies.keys().next().unwrap();
    let lines = format!("QUORATE ARCHIVE REGION eu; QUORATE RELAY 2 ARCHIVE UNSHARED {shard} x");
    assert_rejected(&mut cluster, OUTSIDE, &lines);
}

#[test]
fn a_script_lists_strict_channels_only_under_their_rule() {
    let mut cluster = with_rule("");
    for at in 0..cluster.nodes.len() {
        let subscriber = cluster.nodes[at].client();
        cluster.run(at, subscriber, "SUBSCRIBE user:news");
    }
    let list = |keys: &str| format!("EVAL \"return redis.call('pubsub', 'channels')\" {keys}");
    for at in [INSIDE, OUTSIDE] {
        check(&mut cluster, at, &list("1 plain"), "*0|");
        check(&mut cluster, at, &list("4 a b c d"), "*0|");
    }
    check(&mut cluster, INSIDE, &list("1 user:1"), "*1|$9|user:news|");
}
