//! Read errors at startup: a node waits for them to pass, and then treats bad sectors as corrupt.

use super::{KEYS, assert_there, frames, written};
use crate::support::bad_sectors::BadSectors;
use crate::support::byzantine::{GATEWAY, Ledger};
use crate::support::journal::{self, BLOCK_BYTES, Frame};
use crate::support::members::{Place, joined, wait_until_healthy};
use crate::support::node::{Exit, Launch, quorate};
use crate::support::nodes::ask;
use crate::support::{Node, eventually, free_address};
use std::path::Path;

/// Makes one block unreadable, counted from the start of `frame`.
fn break_block(sectors: &BadSectors, frame: &Frame, nth: u64) {
    let from = frame.offset + nth * BLOCK_BYTES as u64;
    sectors.set(&frame.path, from..from + BLOCK_BYTES as u64);
}

fn start(data: &Path, sectors: &BadSectors) -> Result<Node, Exit> {
    let launch = Launch { env: sectors.env(), ..Launch::new(data, &["--workers", "2"]) };
    Node::try_launch(free_address(), launch)
}

/// Returns the exit code and the output of `quorate check`.
fn check(data: &Path, sectors: &BadSectors) -> (Option<i32>, String) {
    let output = quorate().arg("check").arg(data).envs(sectors.env()).output().expect("it runs");
    (output.status.code(), String::from_utf8(output.stdout).expect("text"))
}

#[test]
#[ignore = "long"]
fn a_standalone_node_starts_unless_a_bad_sector_may_hide_a_write() {
    let (data, sectors) = (written(), BadSectors::new());
    let frames = frames(data.path());
    let last_write = frames.iter().rfind(|it| it.body_bytes > 0).expect("there is data");

    sectors.set(&last_write.path, 0..i64::MAX as u64);
    let exit = start(data.path(), &sectors).err().expect("the segment is unreadable");
    assert!(exit.stderr.contains("Input/output error"), "{exit:?}");
    assert!(check(data.path(), &sectors).1.contains("does not start while these reads fail"));

    break_block(&sectors, last_write, 0);
    let exit = start(data.path(), &sectors).err().expect("a write is unreadable");
    assert!(exit.stderr.contains("the device cannot read this block"), "{exit:?}");
    let (code, report) = check(data.path(), &sectors);
    assert!(code == Some(3) && !report.contains("No key is lost"), "{report}");

    // These blocks become readable while the node probes them.
    break_block(&sectors, last_write, 0);
    let node = std::thread::scope(|scope| {
        let starting = scope.spawn(|| start(data.path(), &sectors));
        eventually("the node has probed the block", || (sectors.failures() >= 8).then_some(()));
        sectors.heal();
        starting.join().expect("no panic").expect("the error has passed")
    });
    assert!(!node.stderr().contains("corrupt"));
    drop(node);

    break_block(&sectors, last_write, 100);
    let (code, report) = check(data.path(), &sectors);
    assert!(code == Some(3) && report.contains("No key is lost"), "{report}");
    let node = start(data.path(), &sectors).expect("the block is unused");
    assert!(node.stderr().contains("Nothing was lost"));
    drop(node);
    assert_there(data.path(), 0);
}

#[test]
fn a_check_waits_for_the_read_errors_of_a_table_to_pass() {
    let (data, sectors) = (written(), BadSectors::new());
    start(data.path(), &sectors).expect("it is intact").terminate();
    let table = super::every_file::files(&data.path().join("store"))
        .into_keys()
        .find(|path| path.parent().is_some_and(|it| it.ends_with("tables")))
        .expect("the stop has written a table");
    sectors.set(&data.path().join("store").join(table), 0..i64::MAX as u64);
    let (code, report) = std::thread::scope(|scope| {
        let checking = scope.spawn(|| check(data.path(), &sectors));
        eventually("a read has failed", || (sectors.failures() > 0).then_some(()));
        sectors.heal();
        checking.join().expect("no panic")
    });
    assert_eq!(code, Some(0), "{report}");
}

#[test]
#[ignore = "long"]
fn a_salvage_and_a_start_do_without_a_segment_that_cannot_be_opened() {
    let (data, sectors) = (written(), BadSectors::new());
    start(data.path(), &sectors).expect("it is intact").terminate();
    sectors.set_inode(&frames(data.path())[0].path);
    let new = tempfile::TempDir::new().expect("a temporary directory");
    let mut salvage = quorate();
    salvage.arg("check").arg(data.path()).arg("--salvage").arg(new.path()).envs(sectors.env());
    let output = salvage.output().expect("it runs");
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert_there(new.path(), 0);
    let node = start(data.path(), &sectors).expect("the tables have every key");
    assert_eq!(node.client().line("DBSIZE").number(), Some(KEYS as i64));
}

#[test]
#[ignore = "long"]
fn members_repair_a_bad_sector_in_each_journal() {
    let place = Place::new();
    let mut nodes = joined(&place, &["--workers", "1", "--shards", "1"]);
    for n in 0..3 * KEYS {
        assert_eq!(ask(&mut nodes[0].client(), &["SET", &format!("k{n}"), "v"]).text(), "OK");
    }
    // The repair needs proof that the bad sectors hide no vote, which the root gives.
    for node in &nodes {
        eventually("an idle journal", || {
            journal::frames(&node.launch.data).last().filter(|it| it.body_bytes == 0).map(drop)
        });
    }
    nodes.iter_mut().for_each(|node| drop(node.kill()));
    let sectors = [(); 3].map(|()| BadSectors::new());
    std::thread::scope(|scope| {
        for (nth, (node, sectors)) in nodes.iter_mut().zip(&sectors).enumerate() {
            let key = format!("k{}", nth as u64 * KEYS + KEYS / 2);
            let frames = journal::frames(&node.launch.data);
            let bytes = std::fs::read(&frames[0].path).expect("a segment");
            let at = bytes.windows(key.len()).position(|it| it == key.as_bytes());
            let block = at.expect("the journal has the key") / BLOCK_BYTES;
            break_block(sectors, &frames[0], block as u64);
            node.launch.env = sectors.env();
            scope.spawn(|| node.start_again());
        }
    });
    wait_until_healthy(&nodes[0]);
    for node in &nodes {
        assert!(node.stderr().contains("the device cannot read this block"));
        assert_eq!(ask(&mut node.client(), &["DBSIZE"]).number(), Some(3 * KEYS as i64));
    }
}

#[test]
#[ignore = "long"]
fn a_byzantine_space_outlasts_an_outage_and_repairs_a_bad_sector() {
    let (mut it, sectors) = (Ledger::start("l:", &[]), BadSectors::new());
    // Without the fourth replica, every write needs the first.
    it.nodes[3].kill();
    let write = |it: &Ledger| {
        eventually("a write", || (it.client().line("SET l:a 1").text() == "OK").then_some(()));
    };
    let wait_for_log = |it: &Ledger, text| {
        eventually(text, || it.nodes[0].stderr().contains(text).then_some(()));
    };
    (0..10).for_each(|_| write(&it));
    it.nodes[0].kill();
    let frames = journal::frames(&it.place.data("m0/byzantine/ledger"));
    let early = &frames[frames.len() / 2];
    sectors.set(&early.path, 0..i64::MAX as u64);
    it.nodes[0].launch.env = sectors.env();
    it.nodes[0].start_again();
    wait_for_log(&it, "a byzantine space waits for its disk");
    assert!(it.status(0)["error"].to_string().contains("Input/output error"));
    sectors.heal();
    write(&it);

    it.nodes[0].kill();
    break_block(&sectors, early, 0);
    it.nodes[0].start_again();
    wait_for_log(&it, "The latest votes are intact");
    write(&it);
    it.wait_for_states(GATEWAY, "m0=ok m1=ok m2=ok");
}
