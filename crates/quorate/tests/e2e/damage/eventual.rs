//! Damaged files of eventual replicas cost no write that is readable somewhere.

use crate::eventual::{wait_for_replicas, wait_for_value};
use crate::support::journal::{self, BODY_AT};
use crate::support::members::{Place, joined, output, wait_for};
use crate::support::nodes::ask;
use crate::support::{Node, alone, eventually};
use std::fs;
use std::path::Path;

const NAMES: [&str; 3] = ["a", "b", "c"];
const KEYS: u64 = 600;

fn create_space(nodes: &[Node]) {
    output(&nodes[0], "space create likes --prefix like: --shards 1 --consistency eventual");
    for node in nodes {
        wait_for_replicas(node, 3);
        eventually("a write", || {
            (node.client().line("SET like:first 1").text() == "OK").then_some(())
        });
    }
}

/// About 500 bytes that compress badly.
fn value(key: u64) -> String {
    let mixed = (0..32).map(|part| (key * 32 + part).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    String::from_iter(mixed.map(|number| format!("{number:x}")))
}

/// Flips a bit wherever a file below `path` has `text`, and returns how many it flipped.
fn damage(path: &Path, text: &[u8]) -> usize {
    if path.is_dir() {
        let entries = fs::read_dir(path).expect("a directory of ours");
        return entries.map(|it| damage(&it.expect("a readable directory").path(), text)).sum();
    }
    let mut content = fs::read(path).expect("a file of ours");
    let found = content.windows(text.len()).enumerate().filter(|(_, it)| *it == text);
    let offsets = Vec::from_iter(found.map(|(offset, _)| offset));
    offsets.iter().for_each(|offset| content[*offset] ^= 1);
    fs::write(path, content).expect("a file of ours");
    offsets.len()
}

/// Damages another one of `values` on each node.
fn damage_each_and_await_repair(place: &Place, nodes: &mut [Node], values: [u64; 3]) {
    nodes.iter_mut().for_each(|node| drop(node.terminate()));
    for (name, number) in NAMES.into_iter().zip(values) {
        assert!(damage(&place.data(name).join("store"), &value(number).as_bytes()[100..124]) > 0);
    }
    nodes.iter_mut().for_each(Node::start_again);
    for node in nodes {
        eventually("the repair", || node.stderr().contains("is readable again").then_some(()));
    }
}

#[test]
#[ignore = "long"]
fn replicas_repair_a_large_hash_that_is_damaged_on_all_of_them() {
    const FIELDS: u64 = 60 * KEYS;
    let _turn = alone();
    let place = Place::new();
    let mut nodes = joined(&place, &["--workers", "1"]);
    create_space(&nodes);
    let mut client = nodes[0].client();
    for chunk in (0..FIELDS).step_by(KEYS as usize).map(|first| first..first + KEYS) {
        let pairs = String::from_iter(chunk.map(|field| format!(" {field} {}", value(field))));
        let line = format!("HSET like:hash{pairs}");
        assert_eq!(ask(&mut client, &Vec::from_iter(line.split(' '))).number(), Some(KEYS as i64));
    }
    assert_eq!(ask(&mut client, &["SET", "like:last", "1"]).text(), "OK");
    nodes.iter().for_each(|node| wait_for_value(node, "like:last", "1"));
    damage_each_and_await_repair(&place, &mut nodes, [5_000, 15_000, 25_000]);
    for node in &nodes {
        let mut client = node.client();
        for field in 0..FIELDS {
            let found = ask(&mut client, &["HGET", "like:hash", &field.to_string()]);
            assert_eq!(found.text(), value(field));
        }
        assert!(!node.stderr().contains("will restore it"), "{}", node.stderr());
    }
}

#[test]
#[ignore = "long"]
fn replicas_that_each_have_a_bad_block_repair_each_other() {
    let _turn = alone();
    let place = Place::new();
    let mut nodes = joined(&place, &["--workers", "1"]);
    create_space(&nodes);
    let mut client = nodes[0].client();
    for key in 0..KEYS {
        assert_eq!(ask(&mut client, &["SET", &format!("like:{key}"), &value(key)]).text(), "OK");
    }
    let last = (format!("like:{}", KEYS - 1), value(KEYS - 1));
    nodes.iter().for_each(|node| wait_for_value(node, &last.0, &last.1));
    damage_each_and_await_repair(&place, &mut nodes, [100, 200, 300]);
    for node in &nodes {
        let mut client = node.client();
        for key in 0..KEYS {
            assert_eq!(ask(&mut client, &["GET", &format!("like:{key}")]).text(), value(key));
        }
        assert_eq!(ask(&mut client, &["DBSIZE"]).number(), Some(KEYS as i64 + 1));
        assert!(!node.stderr().contains("will restore it"), "{}", node.stderr());
    }
}

#[test]
#[ignore = "long"]
fn a_truncated_journal_costs_only_the_unreplicated_writes_that_it_lacks() {
    let _turn = alone();
    let place = Place::new();
    let mut nodes = joined(&place, &["--workers", "1"]);
    create_space(&nodes);
    nodes[..2].iter_mut().for_each(|node| drop(node.terminate()));
    let set = |node: &Node, key| {
        eventually(key, || (node.client().call(&["SET", key, "1"]).text() == "OK").then_some(()));
    };
    set(&nodes[2], "like:in-table");
    nodes[2].terminate();
    nodes[2].start_again();
    set(&nodes[2], "like:in-journal");
    let kept = journal::frames(&place.data("c")).len();
    ["like:cut", "like:lost"].into_iter().for_each(|key| set(&nodes[2], key));
    nodes[2].kill();
    let frames = journal::frames(&place.data("c"));
    let cut = frames[kept..].iter().find(|frame| frame.body_bytes > 0).expect("a later write");
    let file = fs::File::options().write(true).open(&cut.path).expect("a segment");
    file.set_len(cut.offset + BODY_AT as u64).expect("a file of ours");
    nodes.iter_mut().for_each(Node::start_again);
    assert!(nodes[2].stderr().contains("the segment is truncated"), "{}", nodes[2].stderr());
    for node in &nodes {
        ["like:in-table", "like:in-journal"]
            .into_iter()
            .for_each(|key| wait_for_value(node, key, "1"));
    }
    wait_for_replicas(&nodes[2], 3);
}

#[test]
#[ignore = "long"]
fn a_node_whose_map_lacks_the_second_replica_starts_without_its_table() {
    let (_turn, place) = (alone(), Place::new());
    let mut nodes = joined(&place, &["--workers", "1"]);
    output(
        &nodes[0],
        "space create likes --prefix like: --shards 1 --consistency eventual --replicas 1",
    );
    wait_for(&nodes[0], "space show likes", "settled");
    assert_eq!(ask(&mut nodes[0].client(), &["SET", "like:first", "1"]).text(), "OK");
    let space: serde_json::Value =
        serde_json::from_str(&output(&nodes[0], "space show likes --json")).unwrap();
    let shard = space["space"]["slots"][0][2].to_string();
    let replicas = output(&nodes[0], &format!("cluster explain {shard}"));
    let at = NAMES.iter().position(|name| replicas.contains(&format!("on {name}: serving")));
    let at = at.expect(&replicas);
    let data = place.data(NAMES[at]);
    let old_map = ["cluster.map", "root/cluster.map.1", "root/cluster.map.2"]
        .map(|name| (data.join(name), fs::read(data.join(name)).unwrap()));

    output(&nodes[0], "space alter likes --replicas 3");
    nodes.iter().for_each(|node| wait_for_replicas(node, 3));
    nodes[at].terminate();
    old_map.iter().for_each(|(path, content)| fs::write(path, content).unwrap());
    fs::remove_dir_all(data.join("store").join(shard)).unwrap();
    nodes[at].start_again();
    wait_for_value(&nodes[at], "like:first", "1");
    wait_for_replicas(&nodes[at], 3);
}
