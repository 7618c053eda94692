//! Data that is larger than the memory of its nodes.

use crate::support::members::{Place, joined, output, wait_for, wait_until_healthy};
use crate::support::nodes::ask;
use crate::support::{Node, alone, eventually};
use std::collections::BTreeMap;

const FIELDS: usize = 20_000;

fn scan(node: &Node) -> BTreeMap<String, String> {
    let (mut client, mut cursor, mut fields) = (node.client(), "0".to_owned(), BTreeMap::new());
    loop {
        let page = ask(&mut client, &["HSCAN", "e:h", &cursor, "COUNT", "500"]);
        let [next, pairs] = page.items() else { panic!("{page:?}") };
        fields.extend(pairs.items().chunks(2).map(|pair| (pair[0].text(), pair[1].text())));
        cursor = next.text();
        if cursor == "0" {
            return fields;
        }
    }
}

#[test]
#[ignore = "long"]
fn a_hash_that_cannot_fit_migrates_to_an_eventual_space_and_merges_there() {
    let (_turn, place) = (alone(), Place::new());
    let mut nodes = joined(&place, &["--memory", "16mb", "--workers", "1"]);
    let mut fields =
        BTreeMap::from_iter((0..FIELDS).map(|n| (format!("f{n}"), format!("{n:02000}"))));
    let mut client = nodes[0].client();
    let words = Vec::from_iter(fields.iter().flat_map(|(name, value)| [name.as_str(), value]));
    for some in words.chunks(200) {
        assert!(!ask(&mut client, &[&["HSET", "e:h"], some].concat()).is_error());
    }
    output(&nodes[0], "space create e --prefix e: --consistency eventual --shards 1");
    wait_for(&nodes[0], "space show e", "settled");
    wait_until_healthy(&nodes[0]);
    for node in &mut nodes {
        node.kill();
        node.start_again();
    }
    wait_until_healthy(&nodes[0]);

    for (at, node) in nodes.iter().enumerate() {
        let field = format!("f{at}");
        assert!(!ask(&mut node.client(), &["HDEL", "e:h", &field]).is_error());
        fields.remove(&field);
    }
    for node in &nodes {
        let mut client = node.client();
        eventually("the deletions are merged", || {
            client.line("HLEN e:h").number().filter(|len| *len == fields.len() as i64)
        });
        assert_eq!(ask(&mut client, &["HGETALL", "e:h"]).items().len(), 2 * fields.len());
        assert!(scan(node) == fields);
    }
}

/// Returns the resident MiB of a node, without its code.
fn heap_mib(node: &Node) -> u64 {
    let field = |text: &str, name| {
        text.split_once(name)
            .and_then(|it| it.1.split_whitespace().next()?.parse::<u64>().ok())
            .expect(name)
    };
    let pid = field(&node.client().line("INFO server").text(), "process_id:");
    field(
        &std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the node runs"),
        "RssAnon:",
    ) >> 10
}

#[test]
#[ignore = "long"]
fn deletes_that_leave_a_few_keys_in_every_page_return_their_memory() {
    let dir = tempfile::tempdir().unwrap();
    let node =
        Node::start(dir.path(), &["--memory", "64mb", "--workers", "1", "--durability", "relaxed"]);
    let mut client = node.client();
    for size in [1_450, 1_700, 1_950, 2_450, 2_950, 3_500] {
        let (keys, value) = (
            Vec::from_iter((0..(40 << 20) / size).map(|n| format!("{size}:{n}"))),
            "x".repeat(size),
        );
        for some in keys.chunks(100) {
            let pairs = some.iter().flat_map(|key| [key.as_str(), &value]);
            assert!(
                !ask(&mut client, &Vec::from_iter(["MSET"].into_iter().chain(pairs))).is_error()
            );
        }
        for some in keys.chunks_exact(16) {
            let doomed = some[1..].iter().map(String::as_str);
            assert_eq!(
                ask(&mut client, &Vec::from_iter(["DEL"].into_iter().chain(doomed))).number(),
                Some(15)
            );
        }
    }
    eventually("the process fits its budget", || (heap_mib(&node) <= 136).then_some(()));
    assert_eq!(client.line("STRLEN 1450:0").number(), Some(1_450));
}

#[test]
#[ignore = "long"]
fn outgrown_values_serve_every_kind_of_command_across_a_crash() {
    let (_turn, place) = (alone(), Place::new());
    let mut nodes = joined(&place, &["--memory", "16mb", "--workers", "1"]);
    output(&nodes[0], "space create other --prefix other: --shards 1");
    wait_for(&nodes[0], "space show other", "settled");
    let mut client = nodes[0].client();
    assert!(!ask(&mut client, &["SETRANGE", "bits", "2000000", "x"]).is_error());
    for first in (0..5_000).step_by(50) {
        let pairs =
            Vec::from_iter((first..first + 50).flat_map(|n| [n.to_string(), format!("{n:04000}")]));
        let words =
            Vec::from_iter(["ZADD", "z"].into_iter().chain(pairs.iter().map(String::as_str)));
        assert!(!ask(&mut client, &words).is_error());
    }
    let first = [
        ("ZCOUNT z (9 +inf", 4_990),
        ("SETBIT bits 9000000 1", 0),
        ("EXPIRE bits 9999", 1),
        ("ZREMRANGEBYSCORE z 0 3", 4),
    ];
    let second = [
        ("APPEND bits x", 2_000_002),
        ("BITCOUNT bits", 9),
        ("ZREMRANGEBYRANK z 6 -1", 4_990),
        ("RENAMENX z other:z", 1),
    ];
    for lines in [first, second] {
        for node in &mut nodes {
            node.kill();
            node.start_again();
        }
        wait_until_healthy(&nodes[0]);
        let mut client = nodes[0].client();
        for (line, expected) in lines {
            let reply = client.line(line);
            assert_eq!(reply.number(), Some(expected), "{line}: {reply:?}");
        }
    }
}
