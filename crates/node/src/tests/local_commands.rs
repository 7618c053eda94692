//! Commands about the connection inside `MULTI`, and client-side caches of what scripts read.

use crate::testing::Node;
use crate::tests::layout::{check, cluster_of};

#[test]
fn in_a_transaction_of_a_cluster_they_act_on_the_caller() {
    let mut cluster = cluster_of(3, 2);
    for (at, keys) in [(0, "MGET a"), (1, "MGET a"), (2, "MGET a"), (2, "MGET a b c d")] {
        let client = cluster.nodes[at].client();
        let limit = format!("CONFIG SET slowlog-max-len {}", 70 + at);
        for line in ["MULTI", "CLIENT SETNAME app", keys, "CLIENT ID", &limit, "ECHO x"] {
            cluster.run(at, client, line);
        }
        let reply = cluster.wait(at, client, "EXEC", 6_000);
        assert!(
            reply.starts_with("*5|+OK|*") && reply.ends_with(&format!(":{client}|+OK|$1|x|")),
            "{reply}"
        );
        assert_eq!(cluster.run(at, client, "CLIENT GETNAME"), "$3|app|");
        assert!(
            cluster.nodes[at]
                .workers
                .iter()
                .all(|it| it.state.cx.settings.slowlog_max_len == 70 + at)
        );
    }
}

#[test]
fn they_do_nothing_if_the_transaction_is_not_executed() {
    let mut cluster = cluster_of(1, 1);
    let client = cluster.nodes[0].client();
    cluster.wait(0, client, "WATCH k", 6_000);
    check(&mut cluster, 0, "SET k 1", "+OK|");
    for line in ["MULTI", "CLIENT SETNAME app", "GET k"] {
        cluster.run(0, client, line);
    }
    assert_eq!(cluster.wait(0, client, "EXEC", 6_000), "*-1|");
    assert_eq!(cluster.run(0, client, "CLIENT GETNAME"), "$-1|");
}

#[test]
fn a_read_after_tracking_began_in_the_same_transaction_is_invalidated() {
    const INVALIDATED: &str = ">2|$10|invalidate|*1|$1|k|";
    let queued = ["HELLO 3", "MULTI", "CLIENT TRACKING ON", "GET k"];
    let mut node = Node::new(1);
    let (client, writer) = (node.client(), node.client());
    queued.iter().for_each(|line| _ = node.run(client, line));
    node.check(client, "EXEC", "*2|+OK|_|");
    node.run(writer, "SET k 1");
    assert_eq!(node.text(client), INVALIDATED);

    let mut cluster = cluster_of(2, 1);
    let client = cluster.nodes[1].client();
    queued.iter().for_each(|line| _ = cluster.run(1, client, line));
    let reply = cluster.wait(1, client, "EXEC", 6_000);
    assert!(reply.starts_with(&format!("*2|+OK|_|{INVALIDATED}")), "{reply}");
    assert!(cluster.wait(1, client, "CLIENT GETREDIR", 1_000).ends_with(":0|"));
}

#[test]
fn keys_that_a_script_reads_without_naming_them_are_invalidated() {
    let script = r#"EVAL "return redis.call('GET', ARGV[1])" 1 {a}named"#;
    let mut node = Node::new(3);
    let (client, writer) = (node.client(), node.client());
    node.run(client, "HELLO 3");
    node.check(client, "CLIENT TRACKING ON", "+OK|");
    for key in ["{a}k", "{b}k", "{c}k", "{d}k"] {
        node.check(client, &format!("{script} {key}"), "_|");
        node.run(writer, &format!("SET {key} 1"));
        assert_eq!(node.text(client), format!(">2|$10|invalidate|*1|$4|{key}|"));
    }

    let mut cluster = cluster_of(3, 1);
    for at in 0..3 {
        let client = cluster.nodes[at].client();
        cluster.run(at, client, "HELLO 3");
        assert_eq!(cluster.wait(at, client, "CLIENT TRACKING ON", 2_000), "+OK|");
        for key in ["{a}", "{b}", "{c}"].map(|tag| format!("{tag}{at}")) {
            let mut heard = cluster.wait(at, client, &format!("{script} {key}"), 6_000);
            check(&mut cluster, 0, &format!("SET {key} 1"), "+OK|");
            cluster.advance(100);
            heard += &cluster.nodes[at].text(client);
            assert!(heard.starts_with("_|") && heard.contains(&key), "{key} at {at}: {heard}");
        }
    }
}

#[test]
fn a_client_does_not_hear_of_keys_that_its_user_may_not_read() {
    let mut node = Node::new(1);
    let (admin, client) = (node.client(), node.client());
    node.check(admin, "ACL SETUSER shop on nopass ~shop:* +@all", "+OK|");
    for line in ["HELLO 3 AUTH shop any", "CLIENT TRACKING ON", r#"EVAL "return 1" 0"#] {
        node.run(client, line);
    }
    for key in ["secret", "shop:k"] {
        node.run(admin, &format!(r#"EVAL "return redis.call('GET', '{key}')" 0"#));
        node.run(admin, &format!("SET {key} 1"));
    }
    assert_eq!(node.text(client), ">2|$10|invalidate|*1|$6|shop:k|");
}

#[test]
fn a_script_can_be_loaded_and_called_in_one_transaction() {
    const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let mut cluster = cluster_of(2, 1);
    let client = cluster.nodes[1].client();
    let call = format!("EVALSHA {SHA} 1 a");
    for line in ["MULTI", r#"SCRIPT LOAD "return 1""#, &call, "MSET b 1 c 2 d 3"] {
        cluster.run(1, client, line);
    }
    assert_eq!(cluster.wait(1, client, "EXEC", 6_000), format!("*3|$40|{SHA}|:1|+OK|"));
}
