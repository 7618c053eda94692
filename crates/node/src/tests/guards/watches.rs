//! `WATCH` reports exactly the changes of its keys, also across a change of leader or a migration.

use crate::tests::distributed_txn::key_in;
use crate::tests::guards::network::Network;
use crate::tests::layout::{cluster_of, is_settled};
use quorate_base::ShardId;
use quorate_base::slot::slot_of;
use quorate_cluster::Change;
use quorate_placement::Action;
use quorate_protocol::event::Event;
use quorate_protocol::message::Message;
use quorate_protocol::peer::placement::Order;

const OTHER: ShardId = 0;
const WATCHED: ShardId = 1;
const META: ShardId = 2;

/// Watches existing and missing keys with transactions of each path, and changes some of them before
/// and after `event`, which receives the keys' slot.
fn check_watches_across(event: impl Fn(&mut Network, u16)) {
    let mut net = Network::new(cluster_of(3, 1));
    net.elect(WATCHED, 0);
    net.elect(META, 1);
    let mut tags = (0..).map(|n| key_in(&net.cluster, &format!("t{n}-"), WATCHED));
    let tag = tags.find(|tag| slot_of(tag.as_bytes()) > 9_000).unwrap();
    let far = key_in(&net.cluster, "far", OTHER);
    let delete_others = |net: &mut Network| {
        let others = Vec::from_iter((0..1_000).map(|n| format!("{{{tag}}}other{n}")));
        net.check(0, &format!("MSET {} v", others.join(" v ")), "+OK|");
        net.check(0, &format!("DEL {}", others.join(" ")), ":1000|");
    };
    delete_others(&mut net);
    let mut cases = Vec::new();
    for command in [
        format!("EXISTS {{{tag}}}near"),
        format!("SET {{{tag}}}near v"),
        format!("EXISTS {far}"),
        format!("SET {far} v"),
        format!("EVAL \"return redis.call('incr', KEYS[1])\" 1 {far}:{{{far}}}"),
    ] {
        for (exists, changed) in
            [true, false].into_iter().flat_map(|it| ["never", "before", "after"].map(|at| (it, at)))
        {
            let key = format!("{{{tag}}}{}", cases.len());
            if exists {
                net.check(0, &format!("SET {key} v"), "+OK|");
            }
            let client = net.send(2, &format!("WATCH {key}"));
            assert_eq!(net.reply(client), "+OK|");
            cases.push((client, key, exists, changed, command.clone()));
        }
    }
    let change = |net: &mut Network, now: &str| {
        for (_, key, exists, ..) in cases.iter().filter(|case| case.3 == now) {
            net.check(1, &format!("SET {key} v"), "+OK|");
            if !exists {
                net.check(1, &format!("DEL {key}"), ":1|");
            }
        }
    };
    change(&mut net, "before");
    delete_others(&mut net);
    event(&mut net, slot_of(tag.as_bytes()));
    change(&mut net, "after");
    for (client, _, exists, changed, command) in &cases {
        net.send_more(*client, &format!("MULTI\r\n{command}\r\nEXEC"));
        let reply = net.read_until(*client, "*");
        let expected = if *changed == "never" { "*1|" } else { "*-1|" };
        assert!(reply.contains(expected), "{command}, exists {exists}, changed {changed}: {reply}");
    }
}

fn reshape(net: &mut Network, change: Change) {
    let (leader, change) = (net.cluster.leader(META).unwrap(), Box::new(change));
    let before = net.cluster.nodes[leader].map().unwrap().last_migration;
    net.cluster.nodes[leader].turn(0, vec![Event::Change { ticket: u64::MAX, change }]);
    net.run_until(|net| {
        net.cluster.nodes[leader].map().unwrap().last_migration > before && is_settled(&net.cluster)
    });
}

#[test]
fn watches_outlast_a_leadership_transfer() {
    check_watches_across(|net, _| net.elect(WATCHED, 1));
}

#[test]
#[ignore = "long"]
fn watches_outlast_a_failover() {
    check_watches_across(|net, _| {
        net.isolate(0);
        net.run_until(|net| {
            (1..3).any(|at| {
                net.cluster.nodes[at].workers[0].state.replicas.shards.is_primary(WATCHED)
            })
        });
        (1..3).for_each(|other| net.reconnect(0, other));
        net.advance(2_000);
    });
}

#[test]
fn watches_outlast_a_split() {
    check_watches_across(|net, at| reshape(net, Change::Split { shard: WATCHED, at, founder: 2 }));
}

#[test]
fn watches_outlast_a_merge_between_changes_of_leader() {
    check_watches_across(|net, _| {
        let epoch =
            net.cluster.nodes[0].workers[0].state.replicas.shards[WATCHED].log.members_index();
        let order = Order { shard: WATCHED, epoch, action: Action::Transfer { from: 1, to: 2 } };
        let message = Box::new(Message::Order(order));
        net.cluster.nodes[0].turn(0, vec![Event::Message { from: 0, message }]);
        net.run_until(|net| net.cluster.leader(WATCHED) == Some(1));
        reshape(net, Change::Merge { left: OTHER, right: WATCHED });
        net.elect(OTHER, (net.cluster.leader(OTHER).unwrap() + 1) % 3);
    });
}

#[test]
fn watchers_of_a_missing_key_under_different_leaders_share_a_batch() {
    let mut net = Network::new(cluster_of(3, 1));
    let [key, far] = [WATCHED, OTHER].map(|shard| key_in(&net.cluster, "k", shard));
    let clients = [0, 0, 1, 2].map(|leader| {
        net.elect(WATCHED, leader);
        let client = net.send(2, &format!("WATCH {key}"));
        assert_eq!(net.reply(client), "+OK|");
        client
    });
    for client in clients {
        net.send_more(client, &format!("MULTI\r\nINCR {far}\r\nEXEC"));
    }
    for client in clients {
        let reply = net.read_until(client, "*");
        assert!(reply.contains("*1|"), "{reply}");
    }
}
