//! `INFO`.

use crate::testing::Node;
use quorate_node_admin::commands::info::SECTIONS;

#[test]
fn info_counts_over_all_workers() {
    let mut node = Node::new(4);
    let client = node.client();
    for n in 0..10 {
        node.run(client, &format!("SET {n} v"));
    }
    let text = node.run(client, "INFO keyspace clients");
    assert!(text.contains("|# Clients|connected_clients:1|"), "{text}");
    assert!(text.contains("||# Keyspace|db0:keys=10,expires=0,avg_ttl=0||"), "{text}");
    let text = node.run(client, "INFO");
    let titles: Vec<&str> = text.split('|').filter(|l| l.starts_with("# ")).collect();
    assert_eq!(titles.len(), SECTIONS.len() - 2, "{titles:?}");
    assert!(text.contains("|space0:name=default,prefix=,durability=sync,shards=8,keys=10|"));
    assert!(node.run(client, "INFO everything").contains("# Commandstats"));
    node.check(client, "INFO nothing", "$0||");
}

#[test]
fn commands_and_errors_are_counted_wherever_they_execute() {
    let mut node = Node::new(3);
    let client = node.client();
    for n in 0..6 {
        node.check(client, &format!("SET {n} v"), "+OK|");
    }
    node.run(client, "LPUSH 0 x");
    node.run(client, "LPUSH 0");
    node.run(client, "GET 1");
    node.run(client, "GET nothing");
    node.run(client, "CLIENT ID");
    node.run(client, "EVAL \"return redis.call('GET', KEYS[1])\" 1 2");
    node.run(client, "NOSUCH");
    node.run(client, "SELECT 5");
    let text = node.run(client, "INFO commandstats errorstats stats");
    for line in [
        "cmdstat_set:calls=6,usec=0,usec_per_call=0.00,rejected_calls=0,failed_calls=0",
        "cmdstat_lpush:calls=1,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=1",
        "cmdstat_get:calls=3,usec=0,usec_per_call=0.00,rejected_calls=0,failed_calls=0",
        "cmdstat_client|id:calls=1,usec=0,usec_per_call=0.00,rejected_calls=0,failed_calls=0",
        "errorstat_ERR:count=3",
        "errorstat_WRONGTYPE:count=1",
        "total_error_replies:4",
        "keyspace_hits:2",
        "keyspace_misses:1",
    ] {
        assert!(text.contains(&format!("|{line}|")), "{line} in {text}");
    }
    node.check(client, "CONFIG RESETSTAT", "+OK|");
    let text = node.run(client, "INFO commandstats");
    assert!(!text.contains("cmdstat_set"), "{text}");
}

#[test]
fn text_of_users_adds_no_lines_or_fields() {
    let mut cluster = crate::testing::cluster::Cluster::grown_from(Node::new(1));
    let client = cluster.nodes[0].client();
    let create = r#"QUORATE SPACE CREATE s PREFIX "x\r\nrole:slave,keys=7""#;
    assert_eq!(cluster.wait(0, client, create, 6_000), ":1|");
    cluster.wait(0, client, r#"EVAL "return {err='a:b\x1b c'}" 0"#, 6_000);
    cluster.advance(100);
    let text = cluster.wait(0, client, "INFO quorate errorstats", 1_000);
    assert!(text.contains(r",prefix=x\r\nrole:slave\x2ckeys\x3d7,durability="), "{text}");
    assert!(text.contains(r"|errorstat_a\x3ab\x1b:count=1|"), "{text}");
}
