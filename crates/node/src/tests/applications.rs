//! What applications for one Redis server rely on, in a cluster.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of};
use quorate_cluster::Member;
use quorate_node_executor::script::script_limits;
use quorate_protocol::event::Event;

fn run(cluster: &mut Cluster, at: usize, line: &str) -> String {
    let client = cluster.nodes[at].client();
    cluster.wait(at, client, line, 8_000)
}

fn fill(cluster: &mut Cluster, keys: usize) {
    check(
        cluster,
        0,
        &format!("MSET{}", String::from_iter((0..keys).map(|n| format!(" k{n} v")))),
        "+OK|",
    );
}

/// Returns the reply to `EXEC`.
fn exec(cluster: &mut Cluster, lines: &str) -> String {
    let client = cluster.nodes[1].client();
    ["MULTI"]
        .into_iter()
        .chain(lines.split("; "))
        .for_each(|line| drop(cluster.run(1, client, line)));
    cluster.wait(1, client, "EXEC", 8_000)
}

#[test]
fn a_message_waits_for_the_writes_before_it_unless_the_setting_says_otherwise() {
    let mut cluster = cluster_of(3, 2);
    let (client, subscriber) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    cluster.run(0, subscriber, "SUBSCRIBE news");
    (1..3).for_each(|other| cluster.delay(0, other, 40));
    for (order, overtakes) in [("signals", false), ("per-key", true), ("full", false)] {
        check(&mut cluster, 0, &format!("CONFIG SET pipeline-order {order}"), "+OK|");
        cluster.run(0, client, "SET k v\r\nPUBLISH news k");
        assert_eq!(cluster.nodes[0].text(subscriber).contains("message"), overtakes, "{order}");
        cluster.advance(500);
        assert_eq!(cluster.nodes[0].text(subscriber).contains("message"), !overtakes, "{order}");
    }
}

#[test]
fn scripts_and_transactions_list_keys_and_see_their_own_writes() {
    let mut cluster = cluster_of(3, 2);
    let by_keys = "return redis.call('DEL', unpack(redis.call('KEYS', 'k*')))";
    let by_scan = "local at, n = '0', 0 repeat local page = redis.call('SCAN', at) at = page[1] \
                   for _, key in ipairs(page[2]) do n = n + redis.call('DEL', key) end until at == '0' \
                   return n";
    for (script, keys) in [(by_keys, "0"), (by_scan, "0"), (by_scan, "1 k1")] {
        fill(&mut cluster, 50);
        check(&mut cluster, 2, &format!("EVAL \"{script}\" {keys}"), ":50|");
        check(&mut cluster, 0, "DBSIZE", ":0|");
    }
    fill(&mut cluster, 50);
    run(&mut cluster, 0, "SETRANGE big 50000 x");
    let reply = exec(&mut cluster, "DEL k1; DBSIZE; FLUSHDB; SET a 1; KEYS *; RANDOMKEY; DBSIZE");
    assert_eq!(reply, "*7|:1|:50|+OK|+OK|*1|$1|a|$1|a|:1|");
    fill(&mut cluster, 300);
    assert!(exec(&mut cluster, "FLUSHALL").contains("nothing was changed"));
    assert_eq!(exec(&mut cluster, "DBSIZE"), "*1|:301|");
    assert!(run(&mut cluster, 1, "SCAN 0 COUNT 1000").starts_with("*2|$1|0|*301|"));
}

#[test]
fn a_script_can_be_the_first_to_use_a_database() {
    let mut cluster = cluster_of(3, 1);
    let script = "EVAL \"redis.call('INCR', 'n') redis.call('SELECT', 5) return redis.call('INCR', 'm')\" 1 n";
    check(&mut cluster, 1, script, ":1|");
    check(&mut cluster, 1, "MGET n m", "*2|$1|1|$-1|");
}

#[test]
fn big_values_can_be_referred_to_and_moved_from_by_blocking_commands() {
    let (mut cluster, long) = (cluster_of(3, 1), "x".repeat(5_000));
    run(&mut cluster, 0, &format!("HSET h f 1 long {long}"));
    for n in 0..4 {
        run(&mut cluster, 0, &format!("RPUSH big {long} h"));
        check(&mut cluster, 1, &format!("BRPOPLPUSH big l{n} 0"), "$1|h|");
        check(&mut cluster, 1, &format!("SORT l{n} BY nosort GET *->f"), "*1|$1|1|");
        check(&mut cluster, 1, &format!("BRPOPLPUSH none{n} big 0.1"), "*-1|");
    }
}

#[test]
fn a_loaded_script_reaches_every_node_and_outlasts_other_scripts() {
    let mut cluster = cluster_of(3, 2);
    let sha = run(&mut cluster, 0, "SCRIPT LOAD \"return 7\"")[4..44].to_owned();
    cluster.crash(2);
    cluster.restart(2);
    cluster.advance(1_000);
    for worker in &mut cluster.nodes[1].workers[..1] {
        (0..4_100).for_each(|n| {
            worker
                .state
                .executor
                .scripts
                .load(n.to_string(), b"", &script_limits(&worker.state.cx))
                .unwrap();
        });
    }
    for at in [1, 1, 2, 2] {
        check(&mut cluster, at, &format!("EVALSHA {sha} 0"), ":7|");
    }
    check(&mut cluster, 1, "SCRIPT FLUSH", "+OK|");
    check(&mut cluster, 0, &format!("SCRIPT EXISTS {sha}"), "*1|:0|");
}

#[test]
fn sentinels_name_another_node_when_the_master_is_cut_off() {
    let mut cluster = cluster_of(3, 2);
    let (ask, subscriber) =
        ("SENTINEL get-master-addr-by-name mymaster", cluster.nodes[2].client_at(1));
    let first = run(&mut cluster, 0, ask);
    check(&mut cluster, 2, ask, &first);
    cluster.run(2, subscriber, "SUBSCRIBE +switch-master");
    cluster.isolate(0, true);
    cluster.advance(3_000);
    check(&mut cluster, 0, ask, "*-1|");
    let second = run(&mut cluster, 1, ask);
    check(&mut cluster, 2, ask, &second);
    let [old, new] =
        [first, second].map(|it| Vec::from_iter(it.split('|').skip(2).step_by(2)).join(" "));
    assert!(cluster.nodes[2].text(subscriber).ends_with(&format!("|mymaster {old} {new}|")));
}

#[test]
fn no_way_of_publishing_forges_a_sentinel_event() {
    let mut cluster = cluster_of(3, 2);
    let subscribers = [(0, 0), (1, 0), (1, 1), (2, 1)].map(|(at, worker)| {
        let subscriber = cluster.nodes[at].client_at(worker);
        cluster.run(at, subscriber, "SUBSCRIBE +switch-master +sdown\r\nPSUBSCRIBE *");
        (at, subscriber)
    });
    for (channel, text, count) in [
        ("+switch-master", "mymaster a 1 b 2", 0),
        ("+switch-master", "hello", 0),
        ("+sdown", "master mymaster a 1", 0),
        ("+sdown", "hello", 8),
    ] {
        let publish = format!("PUBLISH {channel} '{text}'");
        let script = format!("EVAL \"return redis.call('PUBLISH','{channel}','{text}')\"");
        check(&mut cluster, 1, &publish, &format!(":{count}|"));
        let replies = [
            run(&mut cluster, 1, &format!("{script} 1 a")),
            run(&mut cluster, 1, &format!("{script} 6 a b c d e f")),
            exec(&mut cluster, &format!("SET a 1; {publish}")),
            exec(&mut cluster, &format!("MSET a 1 b 1 c 1 d 1 e 1 f 1; {publish}")),
        ];
        assert!(replies.iter().all(|it| it.ends_with(":0|") == (count == 0)), "{replies:?}");
        // The client of a replication source.
        let source = cluster.nodes[1].client_at(0);
        cluster.nodes[1].turn(0, vec![Event::Trusted { conn: source }]);
        assert_eq!(cluster.wait(1, source, &publish, 1_000), format!(":{count}|"));
        cluster.advance(100);
        for (at, subscriber) in subscribers {
            let received = cluster.nodes[at].text(subscriber).matches(text).count();
            assert_eq!(received, if count == 0 { 0 } else { 2 * 6 }, "{text} at {at}");
        }
    }
}

#[test]
fn a_blocked_client_follows_its_database_number() {
    for line in ["BLPOP a 0", "BLPOP b c d a 0"] {
        let mut node = Node::with_databases(3);
        let (other, clients) = (node.client(), [0, 1, 2].map(|worker| node.client_at(worker)));
        node.run(other, "SELECT 1\r\nRPUSH a x x x");
        clients.into_iter().for_each(|client| node.check(client, line, ""));
        node.check(other, "SWAPDB 0 1\r\nSELECT 0\r\nLLEN a", "");
        node.advance(20);
        assert_eq!(node.text(other), "+OK|+OK|:0|", "the waiters are served first");
        assert_eq!(clients.map(|client| node.text(client)), ["*2|$1|a|$1|x|"; 3]);

        let mut cluster = cluster_of(3, 2);
        let (other, client) = (cluster.nodes[0].client(), cluster.nodes[1].client());
        assert_eq!(cluster.run(1, client, line), "");
        for line in ["SELECT 1", "RPUSH a x", "SWAPDB 0 1"] {
            cluster.wait(0, other, line, 8_000);
        }
        cluster.advance(500);
        assert_eq!(cluster.nodes[1].text(client), "*2|$1|a|$1|x|");
    }
}

#[test]
fn only_idle_clients_time_out_and_paused_ones_count_as_blocked() {
    let mut node = Node::new(2);
    let lines = [
        "CLIENT PAUSE 9000 WRITE",
        "CONFIG SET timeout 2",
        "SUBSCRIBE c",
        "XREAD BLOCK 0 STREAMS s 0",
        "SET k v",
    ];
    let clients = lines.map(|line| {
        let client = node.client();
        node.run(client, line);
        client
    });
    node.advance(1_500);
    assert!(node.run(clients[0], "INFO clients").contains("blocked_clients:2"));
    node.advance(1_500);
    assert_eq!(clients.map(|client| node.is_closed(client)), [false, true, false, false, false]);
}

#[test]
#[ignore = "long"]
fn a_node_that_lost_its_directory_takes_its_old_place() {
    for name in ["n3", "host3"] {
        let mut cluster = cluster_of(3, 1);
        run(&mut cluster, 0, "QUORATE SPACE CREATE e PREFIX k1 CONSISTENCY eventual");
        cluster.advance(10_000);
        (0..20).for_each(|n| check(&mut cluster, 0, &format!("SET k{n} v"), "+OK|"));
        cluster.crash(2);
        cluster.advance(3_000);
        let new =
            cluster.join_as(0, 1, Member { directory: 7, name: name.into(), ..Cluster::member(3) });
        cluster.advance(30_000);
        let map = cluster.nodes[new].map().unwrap();
        // The old member stays listed, since its volume may have eventual writes.
        assert_eq!((map.nodes.len(), map.named(name)), (4, Some(4)));
        assert!(map.copies_on(4) > 0);
        cluster.crash(0);
        cluster.advance(3_000);
        check(&mut cluster, new, "DBSIZE", ":20|");
    }
}

#[test]
fn fields_expire_after_a_failover() {
    let mut cluster = cluster_of(3, 1);
    (0..20).for_each(|n| check(&mut cluster, 0, &format!("HSETEX h{n} EX 5 FIELDS 1 f v"), ":1|"));
    cluster.crash(0);
    cluster.advance(6_000);
    check(&mut cluster, 1, "DBSIZE", ":0|");
}

#[test]
fn a_hash_moves_to_an_eventual_space_once_its_fields_have_expired() {
    let mut cluster = cluster_of(3, 1);
    check(&mut cluster, 0, "HSETEX e:h EX 8 FIELDS 1 a 1\r\nHSET e:h b 1", ":1|:1|");
    run(&mut cluster, 0, "QUORATE SPACE CREATE e PREFIX e: CONSISTENCY eventual");
    cluster.advance(40_000);
    assert!(!run(&mut cluster, 0, "QUORATE SPACE LIST").contains("moving"));
    check(&mut cluster, 1, "HKEYS e:h", "*1|$1|b|");
}

#[test]
fn a_flush_in_a_transaction_invalidates_the_deleted_keys() {
    let mut cluster = cluster_of(3, 1);
    fill(&mut cluster, 20);
    let reader = cluster.nodes[2].client();
    cluster.run(2, reader, "HELLO 3\r\nCLIENT TRACKING ON");
    (0..20).for_each(|n| _ = cluster.run(2, reader, &format!("GET k{n}")));
    exec(&mut cluster, "FLUSHDB");
    cluster.advance(500);
    assert_eq!(cluster.nodes[2].text(reader).matches("|k").count(), 20);
}
