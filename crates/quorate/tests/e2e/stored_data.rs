//! What any release has stored opens whole. `byzantine/stored.rs` and `map_repair.rs` have more.

use crate::support::members::{output, run, wait_until_healthy};
use crate::support::node::quorate;
use crate::support::nodes::ask;
use crate::support::stored::{Stored, of_each_release};
use crate::support::{Client, Node, Value, alone, eventually, free_addresses};

/// The accounts of each client in `transfers.json`.
const ACCOUNTS: i64 = 6;

#[test]
fn a_standalone_node_of_the_first_release_opens_whole() {
    let stored = Stored::unpack("591f9c0/killed");
    stored.expect_replies(&stored.standalone("a"));
}

#[test]
#[ignore = "long"]
fn a_standalone_node_that_was_stopped_opens_whole() {
    of_each_release("stopped").for_each(|stored| open_standalone(&stored, "a"));
}

#[test]
#[ignore = "long"]
fn a_standalone_node_that_was_killed_opens_whole() {
    of_each_release("killed").for_each(|stored| open_standalone(&stored, "a"));
}

#[test]
#[ignore = "long"]
fn a_backup_of_a_standalone_node_is_restored_whole() {
    for stored in of_each_release("backup") {
        succeed(&stored, "restore backup --data restored");
        open_standalone(&stored, "restored");
    }
}

#[test]
#[ignore = "long"]
fn a_backup_of_a_cluster_is_restored_whole() {
    for stored in of_each_release("cluster-backup") {
        succeed(&stored, "backup verify backup --deep --key-file backup.key --region eu");
        succeed(&stored, "restore backup --key-file backup.key --region eu --data restored");
        let node = stored.place.start("restored", &["--region", "eu"]);
        stored.expect_replies(&node);
        use_current_features(&node);
    }
}

#[test]
#[ignore = "long"]
fn a_cluster_of_any_level_has_all_features_although_a_member_never_returns() {
    let _turn = alone();
    for stored in of_each_release("joined").chain(of_each_release("held-back")) {
        let nodes = [0, 1].map(|at| stored.member(at));
        // The second node has the last eventual writes only if the first sends them.
        stored.expect_replies(&nodes[1]);
        expect_whole_transfers(&stored, &nodes[0]);
        use_current_features(&nodes[1]);
    }
}

#[test]
#[ignore = "long"]
fn a_member_returns_late_and_continues_the_residency_ledger() {
    let _turn = alone();
    for stored in of_each_release("joined") {
        let first = [0, 1].map(|at| stored.member(at));
        assert_eq!(ask(&mut first[0].client(), &["SET", "absent", "1"]).bytes(), b"OK");
        let late = stored.member(2);
        wait_until_healthy(&late);
        stored.expect_replies(&late);
        expect_whole_transfers(&stored, &late);
        if stored.place.data("residency.head").exists() {
            let report = run(&late, &["residency", "report", "--timeout=60"]);
            std::fs::write(stored.place.data("new.json"), report.stdout).unwrap();
            let head = stored.text("residency.head");
            succeed(&stored, &format!("residency verify new.json --head {head}"));
        }
    }
}

#[test]
#[ignore = "long"]
fn a_static_cluster_opens_whole_with_two_nodes_and_then_three() {
    let _turn = alone();
    for stored in of_each_release("static") {
        let peers = free_addresses(3);
        let first = [0, 1].map(|at| stored.static_node(at, &peers));
        expect_whole_transfers(&stored, &first[0]);
        use_field_ttls(&mut first[1].client());
        let late = stored.static_node(2, &peers);
        wait_until_healthy(&late);
        stored.expect_replies(&late);
    }
}

#[test]
fn residency_reports_verify() {
    for release in ["c345f54", "aa09bbe8"] {
        let stored = Stored::unpack(&format!("{release}/joined"));
        let head = stored.text("residency.head");
        let said = succeed(&stored, &format!("residency verify residency.json --head {head}"));
        assert!(said.contains("space 'strict': only in eu"), "{said}");
    }
}

/// Release 591f9c0 had no databases, so it stored these names like any other.
#[test]
fn keys_that_look_like_those_of_other_databases_open_whole() {
    let stored = Stored::unpack("591f9c0/unescaped");
    let mut node = stored.standalone("a");
    let names = |client: &mut Client| {
        let mut names: Vec<_> = client.line("KEYS *").items().iter().map(Value::text).collect();
        names.sort();
        names
    };
    let all = ["\0db1list", "\0db2unread", "\0dbase"];
    let mut client = node.client();
    assert_eq!(names(&mut client), all);
    assert_eq!(client.call(&["GET", "\0dbase"]).text(), "value");
    assert_eq!(client.call(&["RPUSH", "\0db1list", "c"]).number(), Some(3));
    client.line("SELECT 10");
    assert_eq!(client.line("SETNX se other").number(), Some(1));
    assert_eq!(client.line("SAVE").text(), "OK");
    let saved = std::fs::read(stored.place.data("a/dump.rdb")).expect("SAVE wrote it");
    assert!(all.iter().all(|name| saved.windows(name.len()).any(|it| it == name.as_bytes())));

    node.kill();
    node.start_again();
    let mut client = node.client();
    assert_eq!(names(&mut client), all);
    assert_eq!(client.call(&["EXPIRETIME", "\0dbase"]).number(), Some(4_102_444_800));
    assert_eq!(client.call(&["DEL", all[0], all[1], all[2]]).number(), Some(3));
    assert_eq!(client.line("DBSIZE").number(), Some(0));
}

/// Checks the directory as it was stored, and again after this build has converted it.
fn open_standalone(stored: &Stored, name: &str) {
    succeed(stored, &format!("check {name}"));
    let mut node = stored.standalone(name);
    stored.expect_replies(&node);
    assert!(node.terminate().status.success());
    node.start_again();
    stored.expect_replies(&node);
}

/// Runs `quorate` among the unpacked files, and returns its output.
#[track_caller]
fn succeed(stored: &Stored, line: &str) -> String {
    let output = quorate().args(line.split(' ')).current_dir(stored.place.data("")).output();
    let output = output.expect("the binary runs");
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Each client's last transfer is in doubt: it must be applied to all of its accounts or to none, and
/// must not keep them locked.
fn expect_whole_transfers(stored: &Stored, node: &Node) {
    let acknowledged: Vec<i64> =
        serde_json::from_str(&stored.text("transfers.json")).expect("a list");
    let mut client = node.client();
    for (at, count) in acknowledged.into_iter().enumerate() {
        let keys = Vec::from_iter((0..ACCOUNTS).map(|account| format!("account:{at}:{account}")));
        let keys = Vec::from_iter(keys.iter().map(String::as_str));
        let reply = ask(&mut client, &[&["MGET"], &keys[..]].concat());
        let found = Vec::from_iter(reply.items().iter().filter_map(Value::number));
        let after = |count: i64| [count, -count].repeat(keys.len() / 2);
        assert!(found == after(count) || found == after(count + 1), "{count} transfers: {reply:?}");
        assert_eq!(ask(&mut client, &[&["DEL"], &keys[..]].concat()).number(), Some(ACCOUNTS));
    }
}

fn use_field_ttls(client: &mut Client) {
    ask(client, &["HSET", "added", "field", "value"]);
    let reply = ask(client, &["HEXPIRE", "added", "1000", "FIELDS", "1", "field"]);
    assert_eq!(reply.items().first().and_then(Value::number), Some(1), "{reply:?}");
}

fn use_current_features(node: &Node) {
    let mut client = node.client();
    use_field_ttls(&mut client);

    client.line("MULTI");
    (0..16).for_each(|n| drop(client.line(&format!("INCR added:{n}"))));
    client.line("MSETEX 2 added:a 1 added:b 2 EX 1000");
    let replies = client.line("EXEC");
    let numbers = Vec::from_iter(replies.items().iter().filter_map(Value::number));
    assert_eq!(numbers, [1; 17], "{replies:?}");

    let said = output(node, "space create new --prefix new: --regions eu --strict --no-wait");
    eventually(&said, || (client.line("SET new:key value").text() == "OK").then_some(()));
    let rules = output(node, "residency show");
    assert!(rules.contains("new "), "{said} {rules}");
}
