//! A cluster that begins as one node, and whose nodes come and go.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::rare::RarePath;
use quorate_base::{Prng, ShardId};
use quorate_cluster::config::Durability;
use quorate_cluster::status::StuckCause;
use quorate_cluster::{Change, Member};
use quorate_node_control::scheduler::explain_shard;
use quorate_placement::Action;
use quorate_protocol::event::Event;
use quorate_protocol::message::Message;
use quorate_protocol::peer::placement::Order;

const SHARDS: u32 = 4;

/// A node with data becomes the first of a cluster.
fn grown(workers: u16) -> Cluster {
    let mut node = Node::with_durability(workers, SHARDS, Durability::Sync);
    let client = node.client();
    for key in 0..40 {
        node.check(client, &format!("SET k{key} v{key}"), "+OK|");
    }
    Cluster::grown_from(node)
}

/// Until what is asked is true, or the test gives up.
fn until(cluster: &mut Cluster, what: &str, is_true: impl Fn(&Cluster) -> bool) {
    for _ in 0..600 {
        if is_true(cluster) {
            return;
        }
        cluster.advance(100);
    }
    let holders: Vec<_> = (0..=SHARDS).map(|shard| cluster.holders(shard)).collect();
    let workers = cluster.nodes.iter().flat_map(|node| &node.workers);
    let explained = workers.flat_map(|worker| {
        (0..SHARDS).filter_map(|shard| explain_shard(&worker.state, shard).ok().flatten())
    });
    let explained: Vec<String> = explained.map(|shard| format!("\n{shard}")).collect();
    panic!("not {what}: {holders:?}{}", explained.concat());
}

fn have(cluster: &Cluster, nodes: &[u64]) -> bool {
    (0..=SHARDS).all(|shard: ShardId| cluster.holders(shard) == nodes)
}

fn check_data(cluster: &mut Cluster, at: usize) {
    let client = cluster.nodes[at].client();
    for key in 0..40 {
        let reply = cluster.wait(at, client, &format!("GET k{key}"), 6_000);
        assert_eq!(reply, format!("${}|v{key}|", 1 + key.to_string().len()), "node {}", at + 1);
    }
    assert_eq!(cluster.wait(at, client, "DBSIZE", 6_000), ":40|");
}

#[test]
#[ignore = "long"]
fn one_node_with_data_becomes_three_that_hold_all_of_it() {
    for workers in [1, 2] {
        let mut cluster = grown(workers);
        check_data(&mut cluster, 0);
        assert_eq!(cluster.join(0, 1), 1);
        check_data(&mut cluster, 1);
        assert_eq!(cluster.join(1, workers), 2);
        until(&mut cluster, "on all nodes", |c| have(c, &[1, 2, 3]));
        for at in 0..3 {
            check_data(&mut cluster, at);
        }
    }
}

/// Grows a cluster to `nodes` nodes, with every shard fully replicated.
fn grown_to(nodes: usize) -> Cluster {
    let mut cluster = grown(1);
    for _ in 1..nodes {
        cluster.join(0, 1);
    }
    until(&mut cluster, "three voters", |c| (0..SHARDS).all(|s| has_voters(c, s, 3)));
    cluster
}

/// A replica that has caught up is a learner for another moment.
fn has_voters(cluster: &Cluster, shard: ShardId, count: usize) -> bool {
    let mut workers = cluster.nodes.iter().flat_map(|node| &node.workers);
    cluster.holders(shard).len() == count
        && workers.any(|it| it.state.replicas.shards.voters_led(shard) == Some(count))
}

fn reached(cluster: &Cluster, path: RarePath) -> bool {
    let mut workers = cluster.nodes.iter().flat_map(|node| &node.workers);
    workers.any(|worker| worker.reached().count(path) > 0)
}

#[test]
#[ignore = "long"]
fn what_has_grown_survives_restarts_of_all_its_nodes() {
    let mut cluster = grown_to(3);
    for round in 0..3 {
        for at in 0..3 {
            cluster.crash(at);
        }
        for at in 0..3 {
            cluster.restart(at);
        }
        let client = cluster.nodes[round].client();
        assert_eq!(cluster.wait(round, client, "INCR n", 6_000), format!(":{}|", round + 1));
    }
    until(&mut cluster, "on all nodes", |c| have(c, &[1, 2, 3]));
    let client = cluster.nodes[0].client();
    assert_eq!(cluster.wait(0, client, "DEL n", 6_000), ":1|");
    check_data(&mut cluster, 2);
}

#[test]
fn a_node_hears_of_new_addresses_though_the_leader_does_not_reach_it() {
    let mut cluster = grown_to(3);
    let leader = cluster.leader(SHARDS).unwrap();
    let other = (leader + 1) % 3;
    cluster.cut(leader, other, true);
    let node = leader as u64 + 1;
    let own = cluster.nodes[leader].map().unwrap().nodes[&node].clone();
    let moved = Member { peer_address: "elsewhere:1".into(), ..own };
    cluster.change(leader, Change::Introduce { node, candidate: Box::new(moved) });
    cluster.advance(200);
    assert_eq!(cluster.nodes[other].map().unwrap().nodes[&node].peer_address, "elsewhere:1");
}

#[test]
#[ignore = "long"]
fn a_founder_that_crashes_before_anybody_joined_goes_on() {
    let mut cluster = grown(2);
    cluster.crash(0);
    cluster.restart(0);
    cluster.join(0, 1);
    cluster.join(0, 1);
    until(&mut cluster, "on all nodes", |c| have(c, &[1, 2, 3]));
    check_data(&mut cluster, 1);
}

#[test]
fn an_absent_gateway_is_no_missing_clock() {
    let mut cluster = Cluster::grown_from(Node::with_durability(1, 1, Durability::Sync));
    let gateway = cluster.join_as(0, 1, Member { weight: 0, ..Cluster::member(2) });
    cluster.advance(1_000);
    cluster.crash(gateway);
    cluster.crash(0);
    cluster.restart(0);
    cluster.advance(1_000);
    assert!(cluster.nodes[0].workers[0].has_agreed_time());
    let client = cluster.nodes[0].client();
    assert_eq!(cluster.wait(0, client, "SET k v EX 9", 1_000), "+OK|");
}

#[test]
fn the_clock_of_a_founder_is_one_of_those_on_its_list() {
    let mut cluster = Cluster::founded_for(3, Node::with_durability(1, 1, Durability::Sync));
    cluster.crash(0);
    cluster.restart(0);
    cluster.advance(1_000);
    assert!(!cluster.nodes[0].workers[0].has_agreed_time());
    cluster.join(0, 1);
    until(&mut cluster, "agreed", |it| it.nodes[0].workers[0].has_agreed_time());
}

#[test]
#[ignore = "long"]
fn what_a_node_held_that_is_gone_comes_back_elsewhere() {
    let mut cluster = grown_to(4);
    cluster.crash(1);
    until(&mut cluster, "repaired", |c| {
        (0..=SHARDS).all(|s| c.holders(s).iter().filter(|node| **node != 2).count() == 3)
    });
    check_data(&mut cluster, 3);
    // The node learns that its replicas are no longer members.
    cluster.restart(1);
    until(&mut cluster, "three replicas", |c| (0..=SHARDS).all(|s| c.holders(s).len() == 3));
    assert!(reached(&cluster, RarePath::ReplicaRemoved));
    check_data(&mut cluster, 1);
}

#[test]
fn a_node_without_free_space_gets_no_replicas_until_it_has_some() {
    let mut cluster = grown(1);
    cluster.join(0, 1);
    let small = cluster.join(0, 1);
    let has = |bytes| vec![Event::DiskFree { bytes }];
    cluster.nodes[small].turn(0, has(0));
    cluster.advance(30_000);
    assert!((0..SHARDS).all(|shard| cluster.holders(shard) == [1, 2]));
    let shown = cluster.nodes.iter().find_map(|node| node.workers[0].explanation(0)).unwrap();
    assert!(shown.contains("has no node with enough free space"), "{shown}");
    cluster.nodes[small].turn(0, has(1 << 40));
    until(&mut cluster, "on all nodes", |c| have(c, &[1, 2, 3]));
}

/// Seed 22055 of the simulator, with fewer faults: the disk of a node stood still while the node
/// was removed from a shard and added to it again.
#[test]
fn a_node_that_is_a_member_again_before_its_replica_has_ended_begins_another() {
    let mut cluster = grown_to(3);
    let shard = cluster.nodes[0].config.map.place(b"k0").shard;
    let leader = cluster.leader(shard).unwrap();
    let slow = (0..3).find(|at| *at != leader && cluster.leader(SHARDS) != Some(*at)).unwrap();
    let members = |cluster: &Cluster| {
        let local = &cluster.nodes[leader].workers[0].state.replicas.shards[shard];
        local.log.members()
    };
    cluster.nodes[slow].manual_sync = true;
    let client = cluster.nodes[leader].client();
    assert_eq!(cluster.wait(leader, client, "SET k0 v0", 1_000), "+OK|");
    let mut without = members(&cluster);
    without.voters.retain(|node| *node != slow as u64 + 1);
    let local = &mut cluster.nodes[leader].workers[0].state.replicas.shards[shard];
    assert!(matches!(local.log.reconfigure(&without), Ok(Some(_))));
    until(&mut cluster, "a member again", |c| members(c).learners == [slow as u64 + 1]);
    cluster.nodes[slow].manual_sync = false;
    until(&mut cluster, "on all nodes", |c| {
        members(c).voters.len() == 3 && c.holders(shard) == [1, 2, 3]
    });
}

#[test]
fn a_node_is_drained_and_removed() {
    let mut cluster = grown_to(4);
    let remove = || Change::Remove { node: "n1".into() };
    assert!(cluster.change(1, remove()).contains("drain it first"));
    assert_eq!(cluster.change(2, Change::Drain { node: "n1".into(), on: true }), ":0\r\n");
    let early = cluster.change(2, remove());
    assert!(early.contains("has replicas of"), "{early}");
    until(&mut cluster, "drained", |c| (0..=SHARDS).all(|s| c.holders(s) == [2, 3, 4]));
    // The last reports are on their way to the meta group.
    cluster.advance(2_000);
    assert_eq!(cluster.change(2, remove()), ":0\r\n");
    cluster.crash(0);
    check_data(&mut cluster, 3);
    assert_eq!(cluster.nodes[1].map().unwrap().nodes.len(), 3);
}

#[test]
#[ignore = "long"]
fn a_node_that_stops_is_not_given_back_what_it_led() {
    let mut cluster = grown_to(3);
    let leads = |cluster: &Cluster, at: usize| {
        (0..SHARDS).filter(|shard| cluster.leader(*shard) == Some(at)).count()
    };
    let meta = cluster.leader(SHARDS).unwrap();
    let stops = (meta + 1) % 3;
    until(&mut cluster, "leading its share", |c| leads(c, stops) > 0);
    cluster.nodes[stops].turn(0, vec![Event::Shutdown]);
    cluster.advance(500);
    for _ in 0..100 {
        assert_eq!(leads(&cluster, stops), 0);
        cluster.advance(100);
    }
    cluster.crash(stops);
    cluster.restart(stops);
    until(&mut cluster, "leading its share again", |c| leads(c, stops) > 0);
}

#[test]
fn a_node_that_holds_something_stays_when_another_leads_the_meta_group() {
    let mut cluster = grown_to(4);
    let leader = cluster.leader(SHARDS).unwrap();
    let others: Vec<usize> = (0..4).filter(|at| *at != leader).collect();
    let drained = format!("n{}", others[0] + 1);
    let drain = Change::Drain { node: drained.clone(), on: true };
    assert_eq!(cluster.change(others[1], drain), ":0\r\n");
    cluster.crash(leader);
    // The next leader has not heard from any node yet.
    let reply = cluster.change(others[1], Change::Remove { node: drained });
    assert!(reply.contains("not known yet"), "{reply}");
}

#[test]
fn replicas_agree_on_the_version_of_a_write_behind_an_entry_of_the_log() {
    let mut cluster = grown_to(4);
    let places = cluster.nodes[0].map().unwrap().places();
    let shard = places.place(b"k1").shard;
    let (leader, holders) = (cluster.leader(shard).unwrap(), cluster.holders(shard));
    let node = (1..=4).find(|node| !holders.contains(node)).unwrap();
    let conn = cluster.nodes[leader].client();
    let local = &cluster.nodes[leader].workers[0].state.replicas.shards[shard];
    let action = Action::AddReplica { node, instead_of: None };
    let order = Order { shard, epoch: local.log.members_index(), action };
    let last = local.log.last_index();
    // All of it is one turn of the leader.
    cluster.nodes[leader].turn(
        0,
        vec![
            Event::Received { conn, bytes: b"GET k1\r\n" },
            Event::Message { from: 0, message: Box::new(Message::Order(order)) },
            Event::Received { conn, bytes: b"SET k1 new\r\n" },
        ],
    );
    cluster.advance(1_000);
    assert_eq!(cluster.nodes[leader].text(conn), "$2|v1|+OK|");
    let mut tokens = Vec::new();
    for node in holders {
        let worker = &mut cluster.nodes[node as usize - 1].workers[0];
        let local = &worker.state.replicas.shards[shard];
        assert!(local.log.last_index() > last + 1, "the log has appended something");
        tokens.push(worker.state.replicas.shards.db.shard(shard).token(b"k1").unwrap());
    }
    assert!(tokens.iter().all(|token| *token == tokens[0]), "{tokens:?}");
}

#[test]
#[ignore = "long"]
fn a_gateway_serves_everything_and_holds_nothing() {
    let mut cluster = grown_to(3);
    let name = "gate".to_owned();
    let gate = Member { name, peer_address: "gate:1".into(), directory: 200, ..Member::default() };
    let at = cluster.join_as(1, 2, gate);
    cluster.advance(10_000);
    check_data(&mut cluster, at);
    assert!((0..=SHARDS).all(|shard| !cluster.holders(shard).contains(&4)));
    // A leader dies: the gateway finds the next one.
    let client = cluster.nodes[at].client();
    for lost in 0..3 {
        cluster.crash(lost);
        let reply = cluster.wait(at, client, "INCR n", 6_000);
        assert_eq!(reply, format!(":{}|", lost + 1));
        cluster.restart(lost);
        cluster.advance(1_000);
    }
}

#[test]
fn clients_that_wait_resume_waiting_when_their_node_becomes_a_cluster() {
    let mut node = Node::with_durability(2, SHARDS, Durability::Sync);
    let (at_home, forwarded) = (node.client_at(0), node.client_at(0));
    let (near, far) = (node.key_at(0, "near"), node.key_at(1, "far"));
    node.check(at_home, &format!("BLPOP {near} 0"), "");
    node.check(forwarded, &format!("BLPOP {far} 0"), "");
    // Two wait for keys of several shards: of both workers, and of the other one.
    let (of_both, of_others) = (node.client_at(0), node.client_at(0));
    let shard_of = |key: &String| node.config.map.place(key.as_bytes()).shard;
    let key_in = |name: &str, shard| {
        (0..).map(|n| format!("{name}{n}")).find(|key| shard_of(key) == shard).unwrap()
    };
    let both = [0, 1].map(|shard| key_in("both", shard));
    let others = [1, 3].map(|shard| key_in("others", shard));
    node.check(of_both, &format!("BLPOP {} {} 0", both[0], both[1]), "");
    node.check(of_others, &format!("BLPOP {} {} 0", others[0], others[1]), "");
    let watcher = node.client_at(1);
    node.check(watcher, "SET w 1", "+OK|");
    node.check(watcher, "WATCH w", "+OK|");
    node.check(watcher, "MULTI", "+OK|");
    node.check(watcher, "SET w 2", "+QUEUED|");
    let mut cluster = Cluster::grown_from(node);
    let pusher = cluster.nodes[0].client();
    for key in [&near, &far] {
        assert_eq!(cluster.wait(0, pusher, &format!("RPUSH {key} x"), 1_000), ":1|");
    }
    cluster.advance(100);
    for (client, key) in [(at_home, &near), (forwarded, &far)] {
        assert_eq!(cluster.nodes[0].text(client), format!("*2|${}|{key}|$1|x|", key.len()));
    }
    for (client, key) in [(of_both, &both[0]), (of_others, &others[1])] {
        assert_eq!(cluster.wait(0, pusher, &format!("RPUSH {key} x"), 1_000), ":1|");
        cluster.advance(100);
        assert_eq!(cluster.nodes[0].text(client), format!("*2|${}|{key}|$1|x|", key.len()));
    }
    // A watch that cannot be kept counts as broken.
    assert_eq!(cluster.wait(0, watcher, "EXEC", 1_000), "*-1|");
    assert_eq!(cluster.wait(0, pusher, "GET w", 1_000), "$1|1|");
}

#[test]
fn a_conversion_that_begins_while_a_shard_is_lent_ends() {
    for messages in 0..6 {
        let mut node = Node::with_durability(3, SHARDS, Durability::Sync);
        let (client, near, far) = (node.client_at(0), node.key_at(1, "a"), node.key_at(2, "b"));
        node.feed(client, format!("MSET {near} 1 {far} 2\r\n").as_bytes());
        (0..messages).for_each(|_| _ = node.deliver());
        (0..3).for_each(|worker| node.turn(worker, vec![Event::Quiesce]));
        let mut cluster = Cluster::grown_from(node);
        assert_eq!(cluster.wait(0, client, &format!("GET {far}"), 1_000), "+OK|$1|2|");
    }
}

#[test]
fn waits_in_an_empty_database_outlast_the_conversion_and_keep_their_timeouts() {
    let mut node = Node::with_databases(2);
    let mut block = |line: &str| {
        [0, 1].map(|worker| {
            let client = node.client_at(worker);
            node.check(client, &format!("SELECT 1\r\nPING\r\n{line}\r\nPING"), "+OK|+PONG|");
            client
        })
    };
    let pops = block("BLPOP q 0");
    let reads = block("XREAD BLOCK 0 STREAMS s $");
    let timed = block("BLPOP other 60");
    node.advance(30_000);
    let mut cluster = Cluster::grown_from(node);
    let writer = cluster.nodes[0].client();
    for (line, reply) in [("SELECT 1", "+OK|"), ("RPUSH q e e", ":2|"), ("XADD s 1 f v", "$3|1-0|")]
    {
        assert_eq!(cluster.wait(0, writer, line, 2_000), reply);
    }
    cluster.advance(500);
    let entry = "*1|*2|$1|s|*1|*2|$3|1-0|*2|$1|f|$1|v|+PONG|";
    for (clients, reply) in [(pops, "*2|$1|q|$1|e|+PONG|"), (reads, entry), (timed, "")] {
        assert_eq!(clients.map(|it| cluster.nodes[0].text(it)), [reply; 2]);
    }
    cluster.advance(30_000);
    assert_eq!(timed.map(|it| cluster.nodes[0].text(it)), ["*-1|+PONG|"; 2]);
}

#[test]
fn clients_do_not_reach_the_clusters_own_keys() {
    let mut cluster = grown(1);
    let client = cluster.nodes[0].client();
    for line in
        ["GET \"\\x00quorate:map\"", "SET \"\\x00quorate:map\" x", "WATCH \"\\x00quorate:map\""]
    {
        let reply = cluster.wait(0, client, line, 1_000);
        assert!(reply.starts_with("-ERR Keys that begin"), "{line}: {reply}");
    }
    assert_eq!(cluster.wait(0, client, "DBSIZE", 1_000), ":40|");
    assert_eq!(cluster.wait(0, client, "FLUSHALL", 1_000), "+OK|");
    assert_eq!(cluster.join(0, 1), 1, "the map is still there");
}

#[test]
fn any_node_explains_where_shards_are() {
    let mut cluster = grown_to(3);
    let client = cluster.nodes[2].client();
    let text = cluster.wait(2, client, "QUORATE CLUSTER EXPLAIN 1", 1_000);
    assert!(text.contains("shard 1 of space default") && text.contains("(n2)"), "{text}");
    let text = cluster.wait(2, client, "QUORATE CLUSTER EXPLAIN 99", 1_000);
    assert!(text.starts_with("-ERR No leader of this shard"), "{text}");
    let set = "QUORATE CLUSTER SET REPAIR-AFTER 60";
    assert_eq!(cluster.wait(2, client, set, 1_000), ":0|");
    assert_eq!(cluster.nodes[0].map().unwrap().repair_after_ms, 60_000);
}

#[test]
#[ignore = "long"]
fn who_places_replicas_tells_which_cannot_leave() {
    let mut cluster = grown_to(3);
    let client = cluster.nodes[0].client();
    // Only the leader of the meta group knows this.
    let told = |cluster: &Cluster| {
        let workers = cluster.nodes.iter().flat_map(|node| &node.workers);
        let mut told = workers.filter_map(|worker| worker.status(cluster.nodes[0].now).placement);
        let placement = told.next().filter(|_| told.next().is_none())?;
        (placement.version == cluster.nodes[0].map()?.version).then_some(placement)
    };
    let copies = |cluster: &Cluster, node| {
        let copies = told(cluster)?.copies.into_iter().find(|copies| copies.node == node);
        Some(copies.map_or(0, |copies| copies.copies))
    };
    until(&mut cluster, "known", |c| copies(c, 3) == Some(SHARDS as usize + 1));
    assert_eq!(cluster.wait(0, client, "QUORATE NODE DRAIN n3", 1_000), ":0|");
    until(&mut cluster, "stuck", |c| {
        told(c).is_some_and(|told| {
            let [stuck] = &told.stuck[..] else { return false };
            (stuck.node, stuck.copies, stuck.cause) == (3, SHARDS as usize, StuckCause::Drain)
        })
    });
    cluster.join(0, 1);
    until(&mut cluster, "emptied", |c| copies(c, 3) == Some(0));
    assert_eq!(told(&cluster).unwrap().stuck, []);
}

/// Whether a shard is the meta group, whether it has a quorum, its newest log, and where that is.
type Found = (bool, bool, (u64, u64), Option<usize>);

/// Returns the survivors' report on each shard: whether it is the meta group, and which node has
/// the newest log.
fn what_is_left(cluster: &mut Cluster, left: &[usize]) -> Vec<(ShardId, bool, Option<usize>)> {
    let mut found: std::collections::BTreeMap<ShardId, Found> = Default::default();
    for &at in left {
        let client = cluster.nodes[at].client();
        let reply = cluster.wait(at, client, "QUORATE RECOVER LIST", 1_000);
        for line in reply.split('|').filter(|line| line.starts_with("shard=")) {
            let field = |name: &str| -> u64 {
                let value = line.split(' ').find_map(|word| word.strip_prefix(name));
                value.and_then(|value| value.parse().ok()).unwrap()
            };
            let shard = found.entry(field("shard=") as ShardId).or_default();
            shard.0 |= field("meta=") == 1;
            shard.1 |= field("quorum=") == 1 && field("holds=") == 1;
            let newest = (field("term="), field("last="));
            if field("holds=") == 1 && newest >= shard.2 {
                (shard.2, shard.3) = (newest, Some(at));
            }
        }
    }
    let stuck = found.into_iter().filter(|(_, (_, quorum, ..))| !quorum);
    let mut stuck: Vec<_> = stuck.map(|(shard, (meta, _, _, at))| (shard, meta, at)).collect();
    stuck.sort_by_key(|(_, meta, _)| !meta);
    stuck
}

#[test]
#[ignore = "long"]
fn survivors_recover_from_the_permanent_loss_of_a_majority() {
    for lost in [[0, 1, 2], [1, 2, 3], [0, 2, 4]] {
        let mut cluster = grown_to(5);
        until(&mut cluster, "five voters of the map", |c| has_voters(c, SHARDS, 5));
        let client = cluster.nodes[4].client();
        for key in 0..40 {
            assert_eq!(cluster.wait(4, client, &format!("INCR n{key}"), 5_000), ":1|");
        }
        for at in lost {
            cluster.crash(at);
        }
        cluster.advance(1_000);
        let left: Vec<usize> = (0..5).filter(|at| !lost.contains(at)).collect();
        let client = cluster.nodes[left[0]].client();
        let refused = cluster.wait(left[0], client, "QUORATE NODE FORGET n1", 6_000);
        assert!(refused.starts_with("-NOQUORUM"), "{refused}");
        let stuck = what_is_left(&mut cluster, &left);
        let empty: Vec<ShardId> =
            stuck.iter().filter(|(_, _, at)| at.is_none()).map(|(shard, ..)| *shard).collect();
        for &(shard, _, at) in stuck.iter().filter(|(_, _, at)| at.is_some()) {
            let at = at.unwrap();
            let client = cluster.nodes[at].client();
            let line = format!("QUORATE RECOVER {shard}");
            assert_eq!(cluster.wait(at, client, &line, 1_000), "+OK|", "{line} at {at}");
            cluster.advance(50);
            let again = cluster.wait(at, client, &line, 1_000);
            assert!(again.contains("a majority of the replicas"), "{again}");
        }
        for at in lost {
            let node = Change::Forget { node: format!("n{}", at + 1) };
            assert_eq!(cluster.change(left[0], node), ":0\r\n");
        }
        for &shard in &empty {
            let line = format!("QUORATE RECOVER {shard} EMPTY");
            assert_eq!(cluster.wait(left[0], client, &line, 1_000), "+OK|");
        }
        let map = cluster.nodes[left[0]].config.map.clone();
        let is_lost = |name: &str| empty.contains(&map.place(name.as_bytes()).shard);
        // Keys may move, though their old shard still counts nodes that are gone and the new one
        // cannot.
        let create = "QUORATE SPACE CREATE few PREFIX n1";
        assert_eq!(cluster.wait(left[0], client, create, 5_000), ":1|");
        let mut state = String::new();
        for _ in 0..100 {
            cluster.advance(100);
            state = cluster.wait(left[0], client, "QUORATE SPACE LIST", 1_000);
            if !state.contains("moving") {
                break;
            }
        }
        assert!(state.contains("few") && !state.contains("moving"), "{state}");
        cluster.join(left[0], 1);
        let now = [left[0] as u64 + 1, left[1] as u64 + 1, 6];
        until(&mut cluster, "on all that are there", |c| {
            (0..=SHARDS).all(|s| now.iter().all(|node| c.holders(s).contains(node)))
        });
        for at in [left[0], left[1], 5] {
            let client = cluster.nodes[at].client();
            for key in 0..40 {
                let name = format!("n{key}");
                let there = if is_lost(&name) { "$-1|" } else { "$1|1|" };
                assert_eq!(cluster.wait(at, client, &format!("GET {name}"), 6_000), there);
            }
        }
        // A reachable node cannot be forgotten.
        let refused = cluster.change(left[0], Change::Forget { node: "n6".into() });
        assert!(refused.contains("is reachable"), "{refused}");
    }
}

#[test]
#[ignore = "long"]
fn clients_do_not_need_the_meta_group() {
    let mut cluster = grown_to(7);
    until(&mut cluster, "five voters of the map", |c| c.holders(SHARDS).len() == 5);
    let voters = cluster.holders(SHARDS);
    let replicas: Vec<_> = (0..SHARDS).map(|shard| cluster.holders(shard)).collect();
    let outlives = |shard: ShardId, gone: &[u64]| {
        replicas[shard as usize].iter().filter(|node| gone.contains(node)).count() <= 1
    };
    let gone =
        voters.windows(3).max_by_key(|gone| (0..SHARDS).filter(|s| outlives(*s, gone)).count());
    let gone = gone.expect("there are five");
    gone.iter().for_each(|node| cluster.crash(*node as usize - 1));
    cluster.advance(3_000);
    assert_eq!(cluster.leader(SHARDS), None);
    let mut served = 0;
    for at in (0..7).filter(|at| !gone.contains(&(*at as u64 + 1))) {
        let client = cluster.nodes[at].client();
        for key in (0..40).map(|key| format!("k{key}")) {
            let shard = cluster.nodes[at].config.map.place(key.as_bytes()).shard;
            if outlives(shard, gone) {
                assert_eq!(cluster.wait(at, client, &format!("SET {key} {at}"), 1_000), "+OK|");
                assert_eq!(
                    cluster.wait(at, client, &format!("GET {key}"), 1_000),
                    format!("$1|{at}|")
                );
                served += 1;
            }
        }
    }
    assert!(served > 0);
}

#[test]
#[ignore = "long"]
fn a_cluster_goes_on_though_nobody_is_left_who_voted_on_its_map() {
    let mut cluster = grown_to(5);
    until(&mut cluster, "five voters of the map", |c| c.holders(SHARDS).len() == 5);
    cluster.join(0, 1);
    cluster.join(0, 1);
    for node in ["n1", "n2"] {
        let node = node.to_owned();
        assert_eq!(cluster.change(2, Change::Drain { node, on: true }), ":0\r\n");
    }
    cluster.advance(60_000);
    let voters = cluster.holders(SHARDS);
    let left: Vec<usize> = (0..7).filter(|at| !voters.contains(&(*at as u64 + 1))).collect();
    assert_eq!(left, [0, 1], "{voters:?}");
    let client = cluster.nodes[left[0]].client();
    for key in 0..40 {
        assert_eq!(cluster.wait(left[0], client, &format!("INCR n{key}"), 5_000), ":1|");
    }
    let version = cluster.nodes[left[0]].map().unwrap().version;
    voters.iter().for_each(|node| cluster.crash(*node as usize - 1));
    cluster.advance(1_000);
    let stuck = what_is_left(&mut cluster, &left);
    assert_eq!(stuck[0], (SHARDS, true, None));
    for (shard, _, at) in stuck.iter().filter(|(_, meta, at)| *meta || at.is_some()) {
        let (at, empty) = at.map_or((left[0], " EMPTY"), |at| (at, ""));
        let client = cluster.nodes[at].client();
        let line = format!("QUORATE RECOVER {shard}{empty}");
        assert_eq!(cluster.wait(at, client, &line, 1_000), "+OK|", "{line} at {at}");
    }
    cluster.advance(1_000);
    for node in &voters {
        let node = Change::Forget { node: format!("n{node}") };
        assert_eq!(cluster.change(left[0], node), ":0\r\n");
    }
    for (shard, ..) in stuck.iter().filter(|(_, meta, at)| !meta && at.is_none()) {
        let line = format!("QUORATE RECOVER {shard} EMPTY");
        assert_eq!(cluster.wait(left[0], client, &line, 1_000), "+OK|");
    }
    for node in ["n1", "n2"] {
        let node = node.to_owned();
        assert_eq!(cluster.change(0, Change::Drain { node, on: false }), ":0\r\n");
    }
    cluster.join(left[0], 1);
    until(&mut cluster, "on all that are there", |c| {
        (0..=SHARDS).all(|s| [1, 2, 8].iter().all(|node| c.holders(s).contains(node)))
    });
    assert!(cluster.nodes[left[1]].map().unwrap().version > version);
    assert_eq!(cluster.wait(left[0], client, "SET k v", 5_000), "+OK|");
}

/// Or those that `QUORATE_SEEDS=a..b` says.
fn seeds(usual: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let Ok(text) = std::env::var("QUORATE_SEEDS") else { return usual };
    let (from, to) = text.split_once("..").expect("QUORATE_SEEDS=a..b");
    from.parse().unwrap()..to.parse().unwrap()
}

/// Nodes join, drain, crash and are partitioned while clients count. No acknowledged write is lost.
#[test]
#[ignore = "long"]
fn counters_keep_what_was_acknowledged_while_nodes_come_and_go() {
    for seed in seeds(0..6) {
        let mut prng = Prng::new(seed);
        let mut cluster = grown(1 + (seed % 2) as u16);
        let mut counted = [0u64; 8];
        let mut down: Option<usize> = None;
        for _ in 0..60 {
            match prng.below(12) {
                0 | 1 if cluster.nodes.len() < 6 && down.is_none() => drop(cluster.join(0, 1)),
                2 | 3 if cluster.nodes.len() > 3 && down.is_none() => {
                    let at = prng.below(cluster.nodes.len() as u64) as usize;
                    cluster.crash(at);
                    down = Some(at);
                }
                4 | 5 if down.is_some() => cluster.restart(down.take().unwrap()),
                6 if cluster.nodes.len() > 4 && down.is_none() => {
                    let node = format!("n{}", 2 + prng.below(cluster.nodes.len() as u64 - 1));
                    // Three must be left that can hold the replicas.
                    let on = prng.below(2) == 0 && staying(&cluster).len() > 3;
                    let _ = cluster.change(0, Change::Drain { node, on });
                }
                _ => {}
            }
            for _ in 0..10 {
                let key = prng.below(8) as usize;
                let up: Vec<usize> =
                    (0..cluster.nodes.len()).filter(|at| Some(*at) != down).collect();
                let at = up[prng.below(up.len() as u64) as usize];
                let client = cluster.nodes[at].client();
                let reply = cluster.wait(at, client, &format!("INCR n{key}"), 8_000);
                if let Some(n) = reply.strip_prefix(':') {
                    let n: u64 = n.trim_end_matches('|').parse().unwrap();
                    assert!(n > counted[key], "seed {seed}: {n} after {}", counted[key]);
                    counted[key] = n;
                }
                cluster.nodes[at].disconnect(client);
            }
            cluster.advance(prng.below(1_500));
        }
        if let Some(at) = down {
            cluster.restart(at);
        }
        let stays = staying(&cluster);
        let wanted = if stays.len() >= 3 { 3 } else { 1 };
        until(&mut cluster, "at rest", |c| {
            (0..SHARDS).all(|s| {
                let holders = c.holders(s);
                holders.len() >= wanted && holders.iter().all(|node| stays.contains(node))
            })
        });
        for (key, &count) in counted.iter().enumerate() {
            let client = cluster.nodes[0].client();
            let reply = cluster.wait(0, client, &format!("INCRBY n{key} 0"), 8_000);
            let n: u64 = reply.trim_start_matches(':').trim_end_matches('|').parse().unwrap();
            assert!(n >= count, "seed {seed}: n{key} is {n} after {count}");
        }
        check_counted_data(&mut cluster);
    }
}

/// The nodes that are not being emptied.
fn staying(cluster: &Cluster) -> Vec<u64> {
    let map = cluster.nodes[0].map().unwrap();
    map.nodes.iter().filter(|(_, member)| !member.draining).map(|(id, _)| *id).collect()
}

fn check_counted_data(cluster: &mut Cluster) {
    let client = cluster.nodes[0].client();
    for key in 0..40 {
        let reply = cluster.wait(0, client, &format!("GET k{key}"), 6_000);
        assert_eq!(reply, format!("${}|v{key}|", 1 + key.to_string().len()));
    }
}

#[test]
fn functions_come_along_when_a_node_becomes_a_cluster() {
    let mut node = Node::with_durability(2, SHARDS, Durability::Sync);
    let client = node.client();
    let code = |name: &str| {
        format!(
            "#!lua name={name}\\nredis.register_function('{name}', function(keys) return \
             redis.call('INCR', keys[1]) end)"
        )
    };
    let load = |name: &str| format!("FUNCTION LOAD \"{}\"", code(name));
    node.check(client, &load("old"), "$3|old|");
    let mut cluster = Cluster::grown_from(node);
    assert_eq!(cluster.wait(0, client, "FCALL old 1 n", 6_000), ":1|");
    for _ in 1..4 {
        cluster.join(0, 1);
    }
    let other = cluster.nodes[3].client();
    assert_eq!(cluster.wait(3, other, &load("new"), 6_000), "$3|new|");
    assert_eq!(cluster.wait(3, other, "FCALL old 1 n", 6_000), ":2|");
    assert_eq!(cluster.wait(3, other, "FCALL new 1 n", 6_000), ":3|");
    assert_eq!(cluster.wait(3, other, &load("new"), 6_000), "$3|new|");
    let text = cluster.wait(3, other, "FUNCTION DELETE none", 6_000);
    assert_eq!(text, "-ERR Library not found|");
    for at in 0..4 {
        cluster.crash(at);
    }
    for at in 0..4 {
        cluster.restart(at);
    }
    let client = cluster.nodes[1].client();
    assert_eq!(cluster.wait(1, client, "FCALL new 1 n", 20_000), ":4|");
    assert_eq!(cluster.wait(1, client, "FCALL old 1 n", 20_000), ":5|");
}

#[test]
#[ignore = "long"]
fn one_zone_does_not_have_most_voters_of_the_meta_group_if_there_are_others() {
    let mut cluster = Cluster::grown_from(Node::with_durability(1, 2, Durability::Sync));
    for id in 2..=7 {
        // The first three fail together.
        let zone = if id <= 3 { "z1".into() } else { format!("z{id}") };
        cluster.join_as(0, 1, Member { zone, ..Cluster::member(id) });
    }
    super::layout::settle(&mut cluster);
    cluster.advance(60_000);
    let voters = cluster.holders(cluster.nodes[0].map().unwrap().meta);
    assert_eq!(voters.len(), 5);
    assert_eq!(voters.iter().filter(|node| **node <= 3).count(), 1, "{voters:?}");
}
