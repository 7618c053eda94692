//! A client's state and diagnostics stay at its node, whichever node leads.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of};
use quorate_protocol::ids::ConnId;

/// Returns a cluster with one shard, its leader and another node.
fn cluster() -> (Cluster, usize, usize) {
    let cluster = Cluster::new(3, 2, 1);
    let leader = cluster.leader(0).unwrap();
    (cluster, leader, (leader + 1) % 3)
}

fn start(cluster: &mut Cluster, at: usize, line: &str) -> (ConnId, String) {
    let client = cluster.nodes[at].client_at(1);
    let reply = cluster.run(at, client, &line.replace("; ", "\r\n"));
    cluster.advance(300);
    (client, reply + &cluster.nodes[at].text(client))
}

fn run(cluster: &mut Cluster, at: usize, line: &str) -> String {
    start(cluster, at, line).1
}

#[test]
fn a_read_from_the_end_of_a_stream_keeps_its_position_at_the_next_leader() {
    let (mut cluster, leader, other) = cluster();
    run(&mut cluster, other, "XADD s 1 f old");
    let (reader, _) = start(&mut cluster, other, "XREAD BLOCK 0 STREAMS s $");
    assert!(run(&mut cluster, other, "INFO clients").contains("blocked_clients:1"));
    assert!(run(&mut cluster, leader, "INFO clients").contains("blocked_clients:0"));
    cluster.cut(leader, other, true);
    check(&mut cluster, leader, "XADD s 2 f new", "$3|2-0|");
    cluster.crash(leader);
    cluster.advance(3_000);
    assert_eq!(cluster.nodes[other].text(reader), "*1|*2|$1|s|*1|*2|$3|2-0|*2|$1|f|$3|new|");
}

#[test]
fn a_read_from_the_end_that_is_resent_late_fails_instead_of_skipping_entries() {
    let (mut cluster, leader, other) = cluster();
    cluster.delay(other, leader, 400);
    let (reader, early) = start(&mut cluster, other, "XREAD BLOCK 0 STREAMS s $");
    cluster.isolate(other, true);
    run(&mut cluster, leader, "XADD s 1 f v");
    cluster.isolate(other, false);
    cluster.advance(1_000);
    let reply = early + &cluster.nodes[other].text(reader);
    assert!(reply.starts_with("-UNBLOCKED"), "{reply}");
}

#[test]
fn a_read_from_the_end_keeps_its_position_in_a_swapped_database() {
    for worker in 0..2 {
        let mut node = Node::with_databases(2);
        let (reader, writer) = (node.client_at(worker), node.client());
        node.run(writer, "XADD s 1 f v\r\nSELECT 1\r\nXADD s 1 f v\r\nXADD s 2 f v");
        node.check(reader, "XREAD BLOCK 0 STREAMS s $", "");
        let early = node.run(writer, "SWAPDB 0 1");
        node.advance(600);
        assert_eq!(early + &node.text(writer), "+OK|");
        assert_eq!(node.text(reader), "*1|*2|$1|s|*1|*2|$3|2-0|*2|$1|f|$1|v|");
    }
}

#[test]
fn monitor_slowlog_and_statistics_describe_the_node_s_own_clients() {
    let (mut cluster, leader, other) = cluster();
    let monitors = [other, leader].map(|at| (at, start(&mut cluster, at, "MONITOR").0));
    run(&mut cluster, other, "CONFIG SET slowlog-log-slower-than 0");
    run(&mut cluster, other, "EVAL \"return redis.call('INCR', KEYS[1])\" 1 n");
    run(&mut cluster, other, "SADD set member");
    for (at, monitor) in monitors {
        let found = [
            cluster.nodes[at].text(monitor).contains("lua] \"INCR\""),
            run(&mut cluster, at, "SLOWLOG GET").contains("member"),
            run(&mut cluster, at, "INFO commandstats").contains("cmdstat_incr:calls=1,"),
        ];
        assert_eq!(found, [at == other; 3]);
    }
    let stats = run(&mut cluster, other, "GET n; CONFIG RESETSTAT; INFO commandstats");
    assert!(!stats.contains("cmdstat_get") && stats.contains("resetstat:calls=1,"), "{stats}");
    assert!(!stats.contains("cmdstat_info"), "{stats}");
}

#[test]
fn settings_and_a_flush_of_scripts_reach_a_node_that_was_away() {
    let (mut cluster, leader, other) = cluster();
    let (away, sha) = (3 - leader - other, run(&mut cluster, other, "SCRIPT LOAD 'return 1'"));
    cluster.isolate(away, true);
    let lines =
        "SCRIPT FLUSH; CONFIG SET hash-max-ziplist-entries 0; HSET h f v; OBJECT ENCODING h";
    assert_eq!(run(&mut cluster, other, lines), "+OK|+OK|:1|$9|hashtable|");
    cluster.isolate(away, false);
    for at in 0..3 {
        check(&mut cluster, at, &format!("SCRIPT EXISTS {}", &sha[4..44]), "*1|:0|");
        assert!(run(&mut cluster, at, "CONFIG GET hash-max-listpack-entries").ends_with("|0|"));
    }
}

#[test]
fn info_in_a_script_covers_all_workers() {
    let mut node = Node::new(2);
    let (client, _) = (node.client_at(1), node.client_at(0));
    node.check(client, "MSET a 1 b 1 c 1 d 1 e 1", "+OK|");
    node.advance(1_100);
    for keys in ["0", "5 a b c d e"] {
        let reply = node.run(client, &format!("EVAL \"return redis.call('INFO')\" {keys}"));
        assert!(reply.contains("connected_clients:2|") && reply.contains("db0:keys=5,"), "{reply}");
    }
}

#[test]
fn info_in_a_script_notices_a_timeout() {
    let mut node = Node::new(2);
    let client = node.client_at(0);
    for key in ["a", "b", "c", "d"] {
        node.run(client, &format!("BLPOP {key} 20"));
        node.advance(22_000);
        assert!(
            node.run(client, "EVAL \"return redis.call('INFO')\" 0").contains("blocked_clients:0|")
        );
    }
}

#[test]
fn info_in_a_transaction_covers_all_workers() {
    let lines =
        "MULTI\r\nINCR a\r\nINFO clients\r\nINCR b\r\nSLOWLOG LEN\r\nSLOWLOG RESET\r\nEXEC\r\nPING";
    let (mut node, (mut cluster, _, other)) = (Node::new(2), cluster());
    let (client, _) = (node.client_at(1), (node.client_at(0), cluster.nodes[other].client_at(0)));
    for reply in [node.run(client, lines), run(&mut cluster, other, lines)] {
        assert!(reply.contains("*5|:1|$") && reply.contains("connected_clients:2"), "{reply}");
        assert!(reply.ends_with("||:1|:0|+OK|+PONG|"), "{reply}");
    }
}

#[test]
fn hello_in_a_transaction_changes_the_later_replies() {
    let mut cluster = cluster_of(3, 2);
    for others in ["DEL k", "DEL a b c d e f"] {
        let reply = run(&mut cluster, 1, &format!("MULTI; {others}; GET k; HELLO 3; GET k; EXEC"));
        assert!(reply.contains("*4|:0|$-1|%7|") && reply.ends_with("|_|"), "{reply}");
    }
}

#[test]
fn a_failing_hello_in_a_transaction_changes_no_reply() {
    let mut cluster = cluster_of(3, 2);
    for (commands, nil) in [
        ("HELLO 3 FOO", "$-1"),
        ("HELLO 3 AUTH nobody secret", "$-1"),
        ("HELLO 3 AUTH ann secret; ACL SETUSER ann on >secret ~* +@all", "$-1"),
        ("ACL SETUSER bob on >secret ~* +@all; HELLO 3 AUTH bob secret", "_"),
    ] {
        let reply = run(&mut cluster, 1, &format!("MULTI; {commands}; GET k; EXEC; GET k"));
        assert!(reply.ends_with(&format!("|{nil}|{nil}|")), "{commands}: {reply}");
    }
}

#[test]
fn invalidations_follow_a_redirect_to_another_node_one_for_each_prefix() {
    let (mut cluster, leader, other) = cluster();
    // Unlike real nodes, these number their clients alike.
    (0..9).for_each(|_| _ = cluster.nodes[leader].client());
    let (target, _) = start(&mut cluster, leader, "SUBSCRIBE __redis__:invalidate");
    assert!(run(&mut cluster, other, "CLIENT TRACKING on REDIRECT 999").contains("does not exist"));
    let lines =
        format!("CLIENT TRACKING on REDIRECT {target} BCAST PREFIX a PREFIX b; MSET a 1 b 1");
    assert_eq!(run(&mut cluster, other, &lines), "+OK|+OK|");
    let message = |key| format!("*3|$7|message|$20|__redis__:invalidate|*1|$1|{key}|");
    assert_eq!(cluster.nodes[leader].text(target), message("a") + &message("b"));
}

#[test]
fn a_tracking_client_learns_that_its_target_at_another_node_is_gone() {
    for crashes in [false, true] {
        let (mut cluster, leader, other) = cluster();
        (0..9).for_each(|_| _ = cluster.nodes[other].client());
        let (target, _) = start(&mut cluster, other, "SUBSCRIBE __redis__:invalidate");
        let (client, _) =
            start(&mut cluster, leader, &format!("HELLO 3; CLIENT TRACKING on REDIRECT {target}"));
        if crashes {
            cluster.crash(other);
        } else {
            cluster.nodes[other].disconnect(target);
        }
        cluster.advance(300);
        assert_eq!(
            cluster.nodes[leader].text(client),
            format!(">2|$21|tracking-redir-broken|:{target}|")
        );
        assert!(cluster.run(leader, client, "CLIENT TRACKINGINFO").contains("broken_redirect"));
    }
}

#[test]
fn a_target_forgets_everything_when_the_tracking_node_is_lost() {
    let (mut cluster, leader, other) = cluster();
    (0..9).for_each(|_| _ = cluster.nodes[leader].client());
    let (target, _) = start(&mut cluster, leader, "HELLO 3");
    run(&mut cluster, other, &format!("CLIENT TRACKING on REDIRECT {target}"));
    cluster.crash(other);
    cluster.advance(300);
    assert_eq!(cluster.nodes[leader].text(target), ">2|$10|invalidate|_|");
}

#[test]
fn a_push_stays_outside_the_reply_of_a_transaction() {
    let lines = "HELLO 3\r\nSUBSCRIBE c\r\nMULTI\r\nINCR a\r\nSLOWLOG LEN\r\nPUBLISH c x\r\nEXEC";
    let (mut node, (mut cluster, leader, _)) = (Node::new(2), cluster());
    let client = node.client_at(1);
    for reply in [node.run(client, lines), run(&mut cluster, leader, lines)] {
        assert!(reply.contains("*3|:1|:0|:1|") && reply.contains(">3|$7|message|"), "{reply}");
    }
}

#[test]
fn a_script_that_does_not_commit_publishes_nothing() {
    let (mut cluster, leader, _) = cluster();
    let (subscriber, _) = start(&mut cluster, leader, "SUBSCRIBE c");
    let script = r#"EVAL "redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'c', 'x')" 1 a"#;
    run(&mut cluster, leader, script);
    assert_eq!(cluster.nodes[leader].text(subscriber), "*3|$7|message|$1|c|$1|x|");
    cluster.isolate(leader, true);
    start(&mut cluster, leader, script);
    cluster.advance(3_000);
    assert_eq!(cluster.nodes[leader].text(subscriber), "");
}

#[test]
fn a_muted_transaction_with_info_sends_nothing() {
    let mut node = Node::new(2);
    let client = node.client();
    node.check(client, "CLIENT REPLY OFF\r\nMULTI\r\nINFO\r\nEXEC\r\nCLIENT REPLY ON", "+OK|");
}

#[test]
fn errors_and_prefixes_are_counted_for_the_connected_clients() {
    let (mut cluster, leader, other) = cluster();
    run(&mut cluster, other, "SET k a; LPOP k; CLIENT TRACKING on");
    assert!(run(&mut cluster, other, "INFO errorstats").contains("WRONGTYPE:count=1"));
    assert!(!run(&mut cluster, leader, "INFO errorstats").contains("WRONGTYPE"));
    let lines = "CLIENT TRACKING on BCAST PREFIX a; CLIENT TRACKING off; INFO stats";
    assert!(run(&mut cluster, other, lines).contains("tracking_total_prefixes:0"));
}

#[test]
fn an_unblocked_command_enters_the_slow_log_after_the_transaction_that_unblocked_it() {
    let (mut cluster, leader, other) = cluster();
    for at in [leader, other] {
        run(&mut cluster, at, "CONFIG SET slowlog-log-slower-than 0; BLPOP list 0");
        run(&mut cluster, at, "MULTI; LPUSH list v; SLOWLOG RESET; EXEC");
        let newest = run(&mut cluster, at, "SLOWLOG GET 1");
        assert!(newest.contains("BLPOP") && !newest.contains("?:0"), "{newest}");
    }
}

#[test]
fn a_write_that_changes_nothing_is_no_unsaved_change() {
    let (mut cluster, _, other) = cluster();
    let client = cluster.nodes[other].client();
    cluster.advance(1_000);
    let counts = ["SADD s a", "SADD s a", "SADD s b"].map(|line| {
        cluster.run(other, client, line);
        let info = cluster.run(other, client, "INFO persistence");
        info.split('|')
            .find_map(|it| it.strip_prefix("rdb_changes_since_last_save:"))
            .unwrap()
            .parse::<u64>()
            .unwrap()
    });
    assert_eq!(counts.map(|it| it - counts[0]), [0, 0, 1]);
}

#[test]
fn an_eviction_policy_applies_to_the_next_command() {
    let mut cluster = cluster_of(3, 2);
    let lines = "CONFIG SET maxmemory-policy allkeys-lfu; SET k v; OBJECT FREQ k";
    assert_eq!(run(&mut cluster, 1, lines), "+OK|+OK|:5|");
}
