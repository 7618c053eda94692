//! The residency ledger of a running cluster.

use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of};
use crate::tests::regions::{ask, join, until};
use quorate_cluster::{Change, MAP_KEY};
use quorate_ledger::{GapKind, Report, STATEMENT_INTERVAL_MS, Summary};
use quorate_node_control::ledger::store::WRITER_KEY;
use quorate_protocol::event::Event;
use quorate_protocol::ids::Time;

/// Node 1, with two workers, is outside; node 2 is in eu.
fn with_rule() -> Cluster {
    let mut cluster = cluster_of(1, 2);
    join(&mut cluster, "eu");
    cluster.advance(3_000);
    check(&mut cluster, 0, "QUORATE RESIDENCY BACKUP eu /early", "+OK|");
    assert_eq!(cluster.nodes[0].map().unwrap().ledger, None);
    change_space(&mut cluster, "CREATE people PREFIX user: SHARDS 2 REGIONS eu STRICT yes");
    cluster
}

fn change_space(cluster: &mut Cluster, words: &str) {
    let reply = ask(cluster, 1, &format!("QUORATE SPACE {words}"));
    assert!(!reply.starts_with('-'), "{reply}");
    cluster.advance(100);
    until(cluster, "the spaces settle", |cluster| {
        let map = cluster.nodes[0].map().unwrap();
        map.moving.is_empty() && map.rules().all(|(space, _)| space.is_enforced())
    });
}

fn summary(cluster: &mut Cluster) -> Summary {
    cluster.advance(1_500);
    let mut records = Vec::new();
    loop {
        let reply = ask(cluster, 0, &format!("QUORATE RESIDENCY READ {}", records.len()));
        let page = reply.split(['|', '\n']).filter(|line| line.starts_with('{'));
        let before = records.len();
        records.extend(page.map(str::to_owned));
        if records.len() == before {
            break;
        }
    }
    let report = Report::from_records(records).unwrap();
    assert_eq!(report.head, cluster.nodes[0].map().unwrap().ledger.as_ref().unwrap().head);
    report.summary
}

fn gaps(cluster: &mut Cluster) -> Vec<GapKind> {
    summary(cluster).gaps.iter().map(|gap| gap.kind).collect()
}

#[test]
fn nodes_sign_once_a_rule_is_enforced_and_then_daily() {
    let mut cluster = with_rule();
    let first = summary(&mut cluster);
    assert_eq!(first.gaps, []);
    let states = Vec::from_iter(first.spaces[0].periods.iter().map(|it| it.state.name()));
    assert_eq!(states, ["moving", "wiping", "enforced"]);
    assert_eq!(Vec::from_iter(first.nodes.iter().map(|it| it.hosts.concat())), ["", "people"]);
    assert_eq!(summary(&mut cluster), first);
    for node in &mut cluster.nodes {
        node.now =
            Time::from_us(node.now.wall_us + STATEMENT_INTERVAL_MS * 1_000, node.now.mono_us);
    }
    let later = summary(&mut cluster);
    assert_eq!(later.gaps, []);
    assert!(later.nodes.iter().all(|it| it.signed_ms > Some(first.until_ms)));
}

#[test]
#[ignore = "long"]
fn releases_and_backup_targets_are_recorded() {
    let mut cluster = with_rule();
    change_space(&mut cluster, "CREATE open PREFIX user:x SHARDS 1 STRICT no RELEASE yes");
    change_space(&mut cluster, "ALTER people REGIONS eu,ch RELEASE yes");
    change_space(&mut cluster, "ALTER people REGIONS any RELEASE yes");
    // These fill more than a page.
    for target in (0..40).chain(0..3) {
        check(&mut cluster, 0, &format!("QUORATE RESIDENCY BACKUP eu /{target:04000}"), "+OK|");
    }
    for words in ["READ -1", "READ", "BACKUP eu", &format!("BACKUP eu {:05000}", 0)] {
        assert!(ask(&mut cluster, 0, &format!("QUORATE RESIDENCY {words}")).starts_with("-ERR"));
    }
    let summary = summary(&mut cluster);
    let releases = Vec::from_iter(summary.spaces[0].releases.iter().map(|it| &*it.what));
    let expected = [
        "the nested space 'open' (prefix user:x) is exempt",
        "its keys may also be in ch",
        "its keys are no longer under this rule",
    ];
    assert_eq!((&releases[..], summary.backups.len()), (&expected[..], 41));
}

#[test]
fn a_backup_from_before_the_first_rule_is_a_gap() {
    let mut cluster = cluster_of(1, 2);
    join(&mut cluster, "eu");
    cluster.advance(3_000);
    check(&mut cluster, 0, "QUORATE RESIDENCY BACKUP us /early", "+OK|");
    change_space(&mut cluster, "CREATE people PREFIX user: REGIONS eu STRICT yes");
    assert_eq!(gaps(&mut cluster), [GapKind::KnownCopy]);
    check(&mut cluster, 0, "QUORATE RESIDENCY ERASED 1 deleted", "+OK|");
    ask(&mut cluster, 0, "QUORATE RESIDENCY ATTEST");
    assert_eq!(gaps(&mut cluster), []);
}

#[test]
fn lost_records_are_a_gap_and_the_ledger_continues() {
    let mut cluster = with_rule();
    let meta = cluster.nodes[0].map().unwrap().meta;
    let leader = cluster.leader(meta).unwrap();
    let node = &mut cluster.nodes[leader];
    let home =
        node.workers.iter().position(|it| it.state.replicas.shards.meta_here().is_some()).unwrap();
    let (worker, mut effects) = (&mut node.workers[home], Vec::new());
    worker.step(node.now, Event::Tick, &mut effects);
    worker.state.replicas.shards.touch(&mut worker.state.cx.turn, meta);
    for key in [MAP_KEY, WRITER_KEY] {
        assert!(worker.state.replicas.shards.db.delete(key).unwrap());
    }
    node.end_turn(home as _, effects);
    ask(&mut cluster, 0, "QUORATE RESIDENCY HEAD");
    cluster.advance(3_000);
    assert_eq!(gaps(&mut cluster), [GapKind::Lost]);
}

#[test]
#[ignore = "long"]
fn a_forgotten_node_is_a_gap() {
    let mut cluster = with_rule();
    join(&mut cluster, "us");
    cluster.advance(10_000);
    ask(&mut cluster, 0, "QUORATE RESIDENCY ATTEST");
    assert_eq!(gaps(&mut cluster), []);
    cluster.crash(2);
    cluster.advance(5_000);
    assert_eq!(cluster.change(0, Change::Forget { node: "3".into() }), ":0\r\n");
    ask(&mut cluster, 0, "QUORATE RESIDENCY ATTEST");
    assert_eq!(gaps(&mut cluster), [GapKind::Forgotten]);
}

#[test]
#[ignore = "long"]
fn a_forced_recovery_is_recorded() {
    let mut cluster = with_rule();
    for region in ["eu", "eu", "us"] {
        join(&mut cluster, region);
    }
    change_space(&mut cluster, "ALTER people REPLICAS 3");
    cluster.advance(30_000);
    [2, 3].into_iter().for_each(|node| cluster.crash(node));
    cluster.advance(8_000);
    let shard = cluster.nodes[0].map().unwrap().spaces[1].first;
    check(&mut cluster, 1, &format!("QUORATE RECOVER {shard}"), "+OK|");
    assert!(summary(&mut cluster).gaps.iter().any(|it| it.what.contains("forced recovery")));
}
