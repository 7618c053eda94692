//! Transactions that an eventual space executes shard by shard. The tags `a` and `b` are in different
//! halves of the slots, `b` and `c` in different quarters of the first half.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::eventual::{ask, cluster_with, config, everywhere, settle};
use crate::tests::layout::check;
use quorate_base::rare::RarePath;
use quorate_cluster::config::Space;
use quorate_cluster::{Change, SpaceKind};
use quorate_data::place::{SpaceMap, SpaceShards};

const TWO_SHARDS: [&str; 3] = ["MULTI", "INCR e:{a}", "INCRBY e:{b} 2"];

/// Transactions that cannot be split.
const ATOMIC: [&[&str]; 4] = [
    &["MULTI", "INCR e:{a}", "INCR strong"],
    &["WATCH e:{a}", "MULTI", "INCR e:{a}", "INCR e:{b}"],
    &["MULTI", "INCR e:{a}", "EVAL \"return 1\" 1 e:{b}"],
    &["MULTI", "INCR e:{a}", "SUNION e:{a}s e:{b}s"],
];

fn exec(cluster: &mut Cluster, at: usize, lines: &[&str]) -> String {
    let client = cluster.nodes[at].client();
    for line in lines {
        assert!(cluster.wait(at, client, line, 1_000).starts_with('+'), "{line}");
    }
    cluster.wait(at, client, "EXEC", 6_000)
}

#[test]
fn a_space_that_opts_in_splits_transactions_also_in_a_partition() {
    let mut cluster = cluster_with(3, config(2), "SHARDS 2 UNSAFE-COMMANDS allow");
    assert!(exec(&mut cluster, 2, &TWO_SHARDS).starts_with("-CROSSSLOT"));
    everywhere(&mut cluster, "QUORATE SPACE ALTER e SPLIT-TRANSACTIONS allow", ":0|");
    assert!(ask(&mut cluster, 2, "QUORATE SPACE SHOW e").ends_with("split-transactions|$5|allow|"));
    for lines in ATOMIC {
        assert!(exec(&mut cluster, 2, lines).starts_with("-CROSSSLOT"), "{lines:?}");
    }
    cluster.isolate(2, true);
    assert_eq!(exec(&mut cluster, 2, &TWO_SHARDS), "*2|:1|:2|");
    let mixed = ["MULTI", "MSET e:{a} 5 e:{b} x", "INCR e:{b}", "ECHO hi", "MGET e:{a} e:{b}"];
    assert_eq!(
        exec(&mut cluster, 2, &mixed),
        "*4|+OK|-ERR value is not an integer or out of range|$2|hi|*2|$1|5|$1|x|"
    );
    cluster.isolate(2, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "MGET e:{a} e:{b}", "*2|$1|5|$1|x|");
}

#[test]
#[ignore = "long"]
fn each_command_executes_once_while_a_shard_splits() {
    let mut cluster = cluster_with(3, config(1), "SHARDS 2 SPLIT-TRANSACTIONS allow");
    assert!(cluster.change(0, Change::Split { shard: 2, at: 4_096, founder: 2 }).starts_with(':'));
    let request = b"MULTI\r\nINCR e:{c}\r\nMSET e:{a}x 1 e:{b}x 1 e:{c}x 1\r\nINCRBY e:{b} 2\r\n\
                    DEL e:{a}x e:{b}x e:{c}x\r\nEXEC\r\nMSET e:{a}y 1 e:{b}y 1 e:{c}y 1\r\n";
    let (client, mut rounds) = (cluster.nodes[2].client(), 0);
    while !cluster.nodes[2].map().unwrap().moving.is_empty() {
        rounds += 1;
        assert!(rounds < 3_000, "the split does not end");
        let expected =
            format!("+OK|{}*4|:{rounds}|+OK|:{}|:3|+OK|", "+QUEUED|".repeat(4), 2 * rounds);
        cluster.nodes[2].feed(client, request);
        let mut reply = String::new();
        for _ in 0..1_000 {
            cluster.advance_one_hop();
            reply += &cluster.nodes[2].text(client);
            if reply.len() >= expected.len() {
                break;
            }
        }
        assert_eq!(reply, expected);
    }
    assert!(cluster.nodes[2].workers[0].reached().count(RarePath::RequestSentOn) > 0);
}

#[test]
fn a_standalone_node_accepts_the_same_transactions() {
    let mut config = config(2);
    let shards = vec![SpaceShards::equal(0, "", 0, 1), SpaceShards::equal(1, "e:", 1, 2)];
    config.map = SpaceMap::new(shards, config.map.seed());
    config.spaces.push(Space {
        name: "e".into(),
        kind: SpaceKind::Eventual,
        allows_unsafe: true,
        splits_transactions: true,
        ..Space::default()
    });
    let mut node = Node::with_config(config);
    let client = node.client();
    for lines in ATOMIC {
        node.run(client, &lines.join("\r\n"));
        assert!(node.run(client, "EXEC").starts_with("-CROSSSLOT"), "{lines:?}");
    }
    node.run(client, &TWO_SHARDS.join("\r\n"));
    node.check(client, "EXEC", "*2|:1|:2|");
}

#[test]
fn the_setting_needs_an_eventual_space() {
    for (options, expected) in
        [("allow", "is for eventual spaces"), ("yes", "must be allow or refuse")]
    {
        let mut cluster = Cluster::grown_from(Node::with_config(config(1)));
        let create = format!("QUORATE SPACE CREATE e PREFIX e: SPLIT-TRANSACTIONS {options}");
        let reply = ask(&mut cluster, 0, &create);
        assert!(reply.contains(expected), "{reply}");
        check(&mut cluster, 0, "SETNX e:k v", ":1|");
    }
}

#[test]
fn an_mset_that_lacks_a_value_aborts_the_transaction_before_any_part_runs() {
    let mut cluster = cluster_with(3, config(1), "SHARDS 2 SPLIT-TRANSACTIONS allow");
    let client = cluster.nodes[0].client();
    let replies = cluster.run(0, client, "MULTI\r\nINCR e:{a}\r\nMSET e:{b} 1 e:{a}\r\nEXEC");
    assert!(replies.contains("for 'mset' command|-EXECABORT"), "{replies}");
    everywhere(&mut cluster, "DBSIZE", ":0|");
}
