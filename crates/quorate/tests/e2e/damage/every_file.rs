//! Damages each kind of file in a data directory in each way. A standalone node serves the right
//! data or refuses to start, names the file and changes nothing. A member heals.

use crate::recover_regions::said;
use crate::support::journal::{self, BLOCK_BYTES, BODY_AT};
use crate::support::members::{Place, joined, output, wait_for, wait_until_healthy};
use crate::support::node::{Launch, run_to_end};
use crate::support::nodes::ask;
use crate::support::{Node, alone, eventually, free_address};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const KEYS: u32 = 12;
const ARGS: [&str; 4] = ["--workers", "1", "--shards", "1"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    /// A file with a fixed name.
    File(&'static str),
    Segment,
    Pointer,
    Current,
    Manifest,
    /// A whole directory.
    Directory(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Flip,
    Truncate,
    Delete,
    Older,
    Misplace,
}

const WAYS: [Way; 5] = [Way::Flip, Way::Truncate, Way::Delete, Way::Older, Way::Misplace];

const OF_EVERY_NODE: [Kind; 11] = [
    Kind::File("node.json"),
    Kind::File("root/node.json.1"),
    Kind::File("root/node.json.2"),
    Kind::File("root/journal.1"),
    Kind::File("root/journal.2"),
    Kind::Segment,
    Kind::Pointer,
    Kind::Current,
    Kind::Manifest,
    Kind::Directory("journal"),
    Kind::Directory("store"),
];

const OF_MEMBERS: [Kind; 5] = [
    Kind::File("cluster.map"),
    Kind::File("peers.json"),
    Kind::File("starts.json"),
    Kind::File("root/cluster.map.1"),
    Kind::File("root/starts.json.2"),
];

#[test]
#[ignore = "long"]
fn a_standalone_node_heals_or_refuses() {
    let cases = [
        (Kind::File("node.json"), Way::Flip),
        (Kind::Pointer, Way::Delete),
        (Kind::Segment, Way::Truncate),
        (Kind::Current, Way::Flip),
        (Kind::Directory("journal"), Way::Delete),
    ];
    assert_eq!(refused_by_one_node(&cases, false), cases[4..]);
}

#[test]
#[ignore = "long"]
fn every_file_of_a_standalone_node() {
    for is_killed in [false, true] {
        let refused = refused_by_one_node(&all_cases(&OF_EVERY_NODE), is_killed);
        // A clean stop leaves nothing that only the journal has.
        let has_copy = |kind| match kind {
            Kind::File(_) | Kind::Pointer | Kind::Current | Kind::Manifest => true,
            Kind::Segment => !is_killed,
            Kind::Directory(_) => false,
        };
        let is_excused = |case: &(Kind, Way)| *case == (Kind::Segment, Way::Delete);
        assert!(refused.iter().all(|it| !has_copy(it.0) || is_excused(it)), "{refused:?}");
    }
}

#[test]
#[ignore = "long"]
fn every_file_of_a_member() {
    let _turn = alone();
    let place = Place::new();
    let mut nodes = joined(&place, &ARGS[..2]);
    let (data, older) = (place.data("c"), place.data("older"));
    let kinds = [&OF_EVERY_NODE[..], &OF_MEMBERS].concat();
    for (round, (kind, way)) in (1..).zip(all_cases(&kinds)) {
        println!("{kind:?}, {way:?}");
        write(&nodes[2], 0);
        nodes[2].terminate();
        copy_directory(&data, &older);
        nodes[2].start_again();
        // Only the first and the damaged node have these writes.
        nodes[1].terminate();
        write(&nodes[2], round);
        nodes[0].kill();
        if round % 2 == 0 {
            nodes[2].terminate()
        } else {
            nodes[2].kill()
        };
        damage(&data, &older, kind, way);
        nodes.iter_mut().rev().for_each(Node::start_again);
        wait_until_healthy(&nodes[2]);
        // The second node may have caught up from either.
        nodes.iter().for_each(|node| assert_has(node, round));
    }
    assert!(nodes.iter().all(|node| !node.stderr().contains("panicked")));
}

#[test]
#[ignore = "long"]
fn an_obsolete_frame_costs_no_unreplicated_write() {
    let _turn = alone();
    let place = Place::new();
    let mut nodes = joined(&place, &ARGS[..2]);
    output(&nodes[0], "space create e --prefix e: --shards 1 --consistency eventual");
    wait_for(&nodes[0], "space show e", "settled");
    wait_until_healthy(&nodes[2]);
    let set = |node: &Node, key| {
        eventually(key, || (node.client().call(&["SET", key, "1"]).text() == "OK").then_some(()));
    };
    set(&nodes[2], "e:shared");
    nodes[..2].iter_mut().for_each(|node| drop(node.terminate()));
    set(&nodes[2], "e:own");
    nodes[2].terminate();
    let frames = journal::frames(&place.data("c"));
    journal::flip(&frames[frames.len() / 2], 20);
    nodes.iter_mut().rev().for_each(Node::start_again);
    assert!(nodes[2].stderr().contains("the journal is corrupt"));
    eventually("the write spreads", || {
        (nodes[0].client().line("GET e:own").text() == "1").then_some(())
    });
}

#[test]
fn a_member_without_any_cluster_map_does_not_serve_alone() {
    let place = Place::new();
    let mut node = place.start("a", &ARGS);
    assert_eq!(node.client().line("QUORATE CLUSTER INIT").text(), "OK");
    node.terminate();
    for name in ["cluster.map", "root/cluster.map.1", "root/cluster.map.2"] {
        fs::remove_file(place.data("a").join(name)).expect("a member's file");
    }
    let exit = run_to_end(free_address(), &place.data("a"), &ARGS);
    assert!(exit.stderr.contains("cluster.map: it is missing"), "{exit:?}");
}

#[test]
fn a_read_error_on_the_root_stops_the_start_and_changes_nothing() {
    let place = Place::new();
    let (mut node, data) = (place.start("a", &ARGS), place.data("a"));
    assert_eq!(node.client().line("QUORATE CLUSTER INIT").text(), "OK");
    write(&node, 1);
    node.terminate();
    for name in ["journal", "node.json"] {
        let before = files(&data);
        let copies = [1, 2].map(|copy| PathBuf::from(format!("root/{name}.{copy}")));
        for path in copies.iter().map(|copy| data.join(copy)) {
            fs::remove_file(&path).expect("a file of ours");
            std::os::unix::fs::symlink(&path, &path).expect("a link to itself");
        }
        let exit = run_to_end(free_address(), &data, &ARGS);
        assert!(exit.stderr.contains("symbolic links"), "{exit:?}");
        for copy in copies {
            fs::remove_file(data.join(&copy)).expect("the link");
            fs::write(data.join(&copy), &before[&copy]).expect("a file of ours");
        }
        assert!(files(&data) == before, "the directory was changed: {exit:?}");
    }
    node.start_again();
    assert_has(&node, 1);
}

/// Starts three members, and removes a directory from two of them while all are stopped.
fn without_majority_of(place: &Place, directory: &str) -> Vec<Node> {
    let mut nodes = joined(place, &ARGS[..2]);
    wait_until_healthy(&nodes[0]);
    write(&nodes[0], 1);
    // A clean stop flushes the tables, but may interrupt elections and leaves the votes in the root.
    nodes.iter_mut().for_each(|node| drop(node.terminate()));
    nodes.iter_mut().for_each(Node::start_again);
    wait_until_healthy(&nodes[0]);
    assert_has(&nodes[0], 1);
    nodes.iter_mut().rev().for_each(|node| drop(node.kill()));
    for name in ["b", "c"] {
        fs::remove_dir_all(place.data(name).join(directory)).expect("a directory");
    }
    nodes.iter_mut().for_each(Node::start_again);
    nodes
}

#[test]
#[ignore = "long"]
fn members_that_lose_only_their_tables_still_elect_the_intact_one() {
    let (_turn, place) = (alone(), Place::new());
    let nodes = without_majority_of(&place, "store");
    wait_until_healthy(&nodes[1]);
    assert_has(&nodes[1], 1);
}

#[test]
#[ignore = "long"]
fn a_shard_whose_majority_has_lost_its_votes_stays_down_until_it_is_recovered() {
    let (_turn, place) = (alone(), Place::new());
    let nodes = without_majority_of(&place, "journal");
    let said = |line| said(&nodes[0], line);
    eventually("status names the remedy", || {
        said("status").1.contains("quorate recover").then_some(())
    });
    let text = eventually("the shards have waited long enough", || {
        let (is_done, text) = said("recover --yes");
        assert!(!is_done || text.contains("now served again"), "{text}");
        is_done.then_some(text)
    });
    assert!(text.contains("will continue from the data on a"), "{text}");
    wait_until_healthy(&nodes[1]);
    assert_has(&nodes[1], 1);
}

#[test]
#[ignore = "long"]
fn recovery_prefers_a_newer_table_to_a_complete_replica_that_lags() {
    let (_turn, place) = (alone(), Place::new());
    let mut nodes = joined(&place, &ARGS[..2]);
    wait_until_healthy(&nodes[0]);
    write(&nodes[0], 1);
    nodes[0].terminate();
    write(&nodes[1], 2);
    // The stop flushes the tables.
    nodes[1..].iter_mut().for_each(|node| drop(node.terminate()));
    nodes[1..].iter_mut().for_each(Node::start_again);
    write(&nodes[1], 2);
    nodes[1..].iter_mut().for_each(|node| drop(node.kill()));
    for name in ["b", "c"] {
        fs::remove_dir_all(place.data(name).join("journal")).expect("a directory");
    }
    nodes.iter_mut().for_each(Node::start_again);
    eventually("the shards are recovered", || {
        said(&nodes[0], "recover --yes").1.contains("now served again").then_some(())
    });
    wait_until_healthy(&nodes[0]);
    assert_has(&nodes[0], 2);
}

fn all_cases(kinds: &[Kind]) -> Vec<(Kind, Way)> {
    let cases = kinds.iter().flat_map(|kind| WAYS.map(|way| (*kind, way)));
    let applies = |(kind, way): &(Kind, Way)| {
        !matches!(kind, Kind::Directory(_)) || matches!(way, Way::Delete | Way::Older)
    };
    cases.filter(applies).collect()
}

/// Runs each case on a copy of one directory, and returns those in which the node does not start.
fn refused_by_one_node(cases: &[(Kind, Way)], is_killed: bool) -> Vec<(Kind, Way)> {
    let place = Place::new();
    let [intact, older, data] = ["intact", "older", "data"].map(|name| place.data(name));
    let mut node = Node::start(&intact, &ARGS);
    write(&node, 1);
    node.terminate();
    copy_directory(&intact, &older);
    node.start_again();
    // This starts a new generation of the table.
    assert_eq!(node.client().line("FLUSHALL").text(), "OK");
    write(&node, 2);
    node.terminate();
    node.start_again();
    write(&node, 3);
    if is_killed {
        node.kill()
    } else {
        node.terminate()
    };
    let is_refused = |&(kind, way): &(Kind, Way)| {
        println!("{kind:?}, {way:?}");
        copy_directory(&intact, &data);
        let path = damage(&data, &older, kind, way);
        let before = files(&data);
        match Node::try_launch(free_address(), Launch::new(&data, &ARGS)) {
            Ok(node) => {
                assert_has(&node, 3);
                assert_has(&node.restart(), 3);
                false
            }
            Err(exit) => {
                let named = if kind == Kind::Segment { &path } else { &data };
                assert_eq!(exit.status.code(), Some(1), "{exit:?}");
                assert!(exit.stderr.contains(&*named.to_string_lossy()), "{exit:?}");
                assert!(exit.stderr.contains("backup"), "{exit:?}");
                assert!(files(&data) == before, "the directory was changed: {exit:?}");
                true
            }
        }
    };
    cases.iter().copied().filter(is_refused).collect()
}

fn write(node: &Node, version: u32) {
    let mut client = node.client();
    for key in 0..KEYS {
        let reply = ask(&mut client, &["SET", &format!("k{key}"), &version.to_string()]);
        assert_eq!(reply.text(), "OK");
    }
}

fn assert_has(node: &Node, version: u32) {
    let mut client = node.client();
    for key in 0..KEYS {
        assert_eq!(ask(&mut client, &["GET", &format!("k{key}")]).text(), version.to_string());
    }
}

/// Damages a file of `data`, of which `older` is an earlier copy. Returns the file.
fn damage(data: &Path, older: &Path, kind: Kind, way: Way) -> PathBuf {
    let (path, at) = locate(data, kind);
    match (kind, way) {
        (Kind::Directory(_), Way::Delete) => fs::remove_dir_all(&path).expect("a directory"),
        (Kind::Directory(name), _) => copy_directory(&older.join(name), &path),
        (_, Way::Delete) => fs::remove_file(&path).expect("a file of ours"),
        (_, Way::Older) => drop(fs::copy(locate(older, kind).0, &path).expect("a file of ours")),
        (_, Way::Flip | Way::Truncate | Way::Misplace) => {
            let mut bytes = fs::read(&path).expect("a file of ours");
            if way == Way::Flip {
                bytes[at] ^= 1;
            } else if way == Way::Truncate {
                bytes.truncate(at);
            } else {
                let other = fs::read(locate(data, Kind::Segment).0).expect("a segment");
                let block = bytes.chunks_mut(BLOCK_BYTES).nth(at / BLOCK_BYTES).expect("a block");
                block.copy_from_slice(&other[BLOCK_BYTES..][..block.len()]);
            }
            fs::write(&path, bytes).expect("a file of ours");
        }
    }
    path
}

/// Returns a file of this kind, and the offset of a byte in it that matters.
fn locate(data: &Path, kind: Kind) -> (PathBuf, usize) {
    let generation = || {
        let pointer = fs::read(data.join("store/0/pointer")).expect("a table");
        data.join(format!("store/0/{}", u64::from_le_bytes(pointer[8..16].try_into().expect("8"))))
    };
    let path = match kind {
        Kind::Directory(name) => return (data.join(name), 0),
        Kind::Segment => {
            let frames = journal::frames(data);
            let mut written = frames.iter().rev().filter(|frame| frame.body_bytes > 0);
            let frame = written.nth(KEYS as usize / 2).expect("the keys were written");
            return (frame.path.clone(), frame.offset as usize + BODY_AT);
        }
        Kind::File(name) => data.join(name),
        Kind::Pointer => data.join("store/0/pointer"),
        Kind::Current => generation().join("current"),
        Kind::Manifest => {
            let current = fs::read(generation().join("current")).expect("a tree");
            generation()
                .join(format!("v{}", u64::from_le_bytes(current[..8].try_into().expect("8"))))
        }
    };
    let len = fs::metadata(&path).expect("a file of ours").len();
    (path, len as usize / 2)
}

/// Returns all files under `dir` by their relative paths.
pub(super) fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory of ours") {
        let entry = entry.expect("a readable directory");
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            all.extend(files(&entry.path()).into_iter().map(|(it, bytes)| (name.join(it), bytes)));
        } else {
            all.insert(name, fs::read(entry.path()).expect("a file of ours"));
        }
    }
    all
}

fn copy_directory(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.expect("cp runs").success());
}
