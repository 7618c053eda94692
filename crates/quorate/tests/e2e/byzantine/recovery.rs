//! Restarts after a `SCAN`, and exports from the files of stopped replicas.

use super::check;
use crate::support::byzantine::{GATEWAY, Ledger};
use crate::support::journal::{self, BODY_AT};
use crate::support::{Client, Node, eventually, free_address};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const ADOPTED: &str = "adopted the quorum's state hash";
const DIVERGED: &str = "differs from the quorum's";

/// Writes enough for the replicas to take a checkpoint.
pub(super) fn checkpoint(client: &mut Client) {
    let set = format!("SET l:filler {}", "x".repeat(700_000));
    for line in [&set, &set, &set, &set, "DEL l:filler"] {
        // On a busy machine, a large write may outlast the gateway's timeout.
        eventually("a write", || (!client.line(line).is_error()).then_some(()));
    }
}

/// Leaves 1,000 keys, and a checkpoint that has deleted 2,000.
fn delete_many(client: &mut Client) {
    check(
        client,
        &String::from_iter(
            ["MSET".into()].into_iter().chain((0..3_000).map(|n| format!(" l:{n} v"))),
        ),
        "OK",
    );
    checkpoint(client);
    check(
        client,
        &String::from_iter(["DEL".into()].into_iter().chain((0..2_000).map(|n| format!(" l:{n}")))),
        "2000",
    );
    checkpoint(client);
}

fn scan_and_write(client: &mut Client) {
    assert!(!client.line("SCAN 0 MATCH l:*").is_error());
    check(client, "SET l:balance 100", "OK");
}

pub(super) fn expect_all_data(it: &Ledger) {
    eventually("the space", || (it.client().line("GET l:balance").text() == "100").then_some(()));
    assert_eq!(it.client().line("KEYS l:*").items().len(), 1_001);
}

pub(super) fn wait_for_log(node: &Node, text: &str) {
    eventually(text, || node.stderr().contains(text).then_some(()));
}

fn files_in(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths =
        fs::read_dir(directory).expect("a directory").map(|it| it.expect("an entry").path());
    let read = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => BTreeMap::from([(path, bytes)]),
        Err(_) => files_in(&path),
    };
    paths.flat_map(read).collect()
}

#[test]
#[ignore = "long"]
fn a_scan_after_many_deletions_survives_restarts() {
    let mut it = Ledger::start("l:", &[]);
    delete_many(&mut it.client());
    scan_and_write(&mut it.client());
    for at in 0..GATEWAY {
        it.nodes[at].kill();
        it.nodes[at].start_again();
        expect_all_data(&it);
    }
    it.wait_for_states(GATEWAY, "m0=ok m1=ok m2=ok m3=ok");
    for log in it.nodes.iter().map(Node::stderr) {
        assert!(!log.contains(DIVERGED) && !log.contains(ADOPTED), "{log}");
    }
}

#[test]
#[ignore = "long"]
fn operators_resume_from_exports_of_stopped_replicas() {
    let mut it = Ledger::start("l:", &[]);
    // Without the fourth replica, the others take part in every block.
    it.nodes[3].kill();
    for line in ["MSET l:a 1 l:b 2 l:c 3", "HSET l:h f v", "EXPIREAT l:h 9000000000", "INCR l:a"] {
        assert!(!it.client().line(line).is_error());
    }
    it.fails("space export ledger 0.rdb --data m0", "a running node uses");
    it.nodes[..3].iter_mut().for_each(|node| drop(node.kill()));
    let before = files_in(&it.place.data("m0/byzantine"));
    let export = |at: usize, options: &str| {
        let output = it.ok(&format!("space export ledger {at}.rdb --data m{at}{options}"));
        let file = fs::read(it.place.data(&format!("{at}.rdb"))).expect("the export");
        let field = |name| output.split(name).nth(1).and_then(|it| it.lines().next()).expect(name);
        let block: u64 = field("as of block ").parse().expect("a number");
        (block, field("SHA-256 ").to_owned(), file)
    };
    let (block, digest, file) = export(0, "");
    assert_eq!(export(1, ""), (block, digest.clone(), file));
    assert_ne!(export(2, &format!(" --block {}", block - 1)).1, digest);
    assert_ne!(export(3, "").1, digest);
    assert!(files_in(&it.place.data("m0/byzantine")) == before);
    it.fails("space export ledger 2.rdb --data m2 --block 999", "only blocks 0 to");
    it.fails("space export other 2.rdb --data m2", "no table");
    fs::remove_dir_all(it.place.data("m2/byzantine/ledger/journal")).expect("it exists");
    it.fails("space export ledger 2.rdb --data m2", "--block 0 exports the table alone");
    assert_eq!(export(2, " --block 0").0, 0);

    it.nodes[..GATEWAY].iter_mut().for_each(Node::start_again);
    it.ok("space forget ledger --yes --at @0,@1,@2,@3,@4");
    it.create("l:", |_| free_address());
    it.ok("import 0.rdb --at @4");
    check(&mut it.client(), "GET l:a", "2");
    check(&mut it.client(), "EXPIRETIME l:h", "9000000000");
}

#[test]
#[ignore = "long"]
fn a_quorum_resumes_a_space_from_a_verified_export() {
    let mut it = Ledger::start("l:", &[]);
    check(&mut it.client(), "SET l:balance 100", "OK");
    eventually("the block", || {
        it.ok("space export ledger a.rdb --at @0").contains("1 key").then_some(())
    });
    assert!(it.ok("space verify v1.toml a.rdb").starts_with("The export is valid"));
    let mut file = fs::read(it.place.data("a.rdb")).unwrap();
    file.push(0);
    fs::write(it.place.data("b.rdb"), file).unwrap();
    it.fails("space verify v1.toml b.rdb", "unverified");
    fs::copy(it.place.data("a.rdb.proof"), it.place.data("b.rdb.proof")).unwrap();
    it.fails("space verify v1.toml b.rdb", "NOT valid");

    fs::remove_file(it.place.data("m1/byzantine/ledger/member.json")).unwrap();
    it.ok("space forget ledger --yes --at @1,@2,@3,@4");
    eventually("a warning", || {
        it.run("space export ledger a.rdb --at @0")
            .2
            .contains("may have later blocks")
            .then_some(())
    });
    it.ok("space forget ledger --yes --at @0");
    let keys = (0..=GATEWAY).map(|at| it.key(at, (at < GATEWAY).then(free_address)));
    it.write("members.toml", &String::from_iter(keys));
    let create = "space create ledger --prefix l: --consistency byzantine --members members.toml --old-charter v1.toml --resume";
    it.fails(&format!("{create} b.rdb"), "NOT valid");
    it.write("new.toml", &it.ok(&format!("{create} a.rdb")));
    it.fails("space accept new.toml --at @0", "--export");
    it.fails("space accept new.toml --export b.rdb --at @0", "SHA-256 is not");
    it.ok("space accept new.toml --export a.rdb --at @0,@1,@2,@4");
    it.nodes[0].kill();
    it.nodes[0].start_again();
    eventually("the data", || (it.client().line("GET l:balance").text() == "100").then_some(()));
    check(&mut it.client(), "INCR l:balance", "101");
}

#[test]
#[ignore = "long"]
fn a_corrupt_table_is_kept_until_it_is_replaced() {
    let mut it = Ledger::start("l:", &[]);
    checkpoint(&mut it.client());
    it.nodes[..GATEWAY].iter_mut().for_each(|node| drop(node.kill()));
    let [store, damaged] =
        ["store", "store.damaged"].map(|name| it.place.data("m0/byzantine/ledger").join(name));
    let manifests = (1..10)
        .flat_map(|generation| ["current", "spare"].map(|name| format!("0/{generation}/{name}")));
    let manifests: Vec<String> = manifests.filter(|name| store.join(name).exists()).collect();
    for name in &manifests {
        fs::write(store.join(name), "corrupt").expect("a file of ours");
    }
    // Otherwise the replica would rebuild the checkpoint from its journal at once.
    let journal = it.place.data("m0/byzantine/ledger/journal");
    fs::rename(&journal, it.place.data("journal")).expect("a directory of ours");
    it.nodes[0].start_again();
    wait_for_log(&it.nodes[0], "a byzantine space stops");
    assert_eq!(fs::read(damaged.join(&manifests[0])).expect("it was kept"), b"corrupt");
    it.nodes[0].kill();
    fs::remove_dir_all(&journal).expect("a directory of ours");
    fs::rename(it.place.data("journal"), &journal).expect("a directory of ours");
    it.nodes[..GATEWAY].iter_mut().for_each(Node::start_again);
    checkpoint(&mut it.client());
    eventually("the replacement", || (!damaged.exists()).then_some(()));
}

#[test]
#[ignore = "long"]
fn check_and_export_name_what_a_replica_has_lost() {
    let mut it = Ledger::start("l:", &[]);
    // The journal then no longer has the first blocks.
    (0..3).for_each(|_| checkpoint(&mut it.client()));
    (0..20).for_each(|n| check(&mut it.client(), &format!("SET l:{n} v"), "OK"));
    it.wait_for_states(GATEWAY, "m0=ok m1=ok m2=ok m3=ok");
    it.nodes.iter_mut().for_each(|node| drop(node.terminate()));
    let space = |at: usize| it.place.data(&format!("m{at}/byzantine/ledger"));
    let report = |it: &Ledger, at: usize| {
        let (is_intact, report, _) = it.run(&format!("check m{at}"));
        assert!(!is_intact && !report.contains("No key is lost"), "{report}");
        report
    };
    it.ok("check m3");

    fs::remove_dir_all(space(2).join("store/0")).expect("a table");
    assert!(report(&it, 2).contains("the table is missing"));

    let charter = fs::read_to_string(space(1).join("charter.toml")).expect("a charter");
    let id = charter.lines().find(|line| line.starts_with("id")).expect("an id");
    let other = charter.replace(id, &format!("id = \"{}\"", "7".repeat(64)));
    let header = charter.replacen("Do not", "Do nou", 1);
    for (name, damaged) in [
        ("charter.toml", &*other),
        ("charter.copy", ""),
        ("charter.toml", ""),
        ("charter.toml", &header),
    ] {
        fs::write(space(1).join(name), damaged).expect("a file of ours");
        assert!(report(&it, 1).contains(&format!("{name} is damaged")));
        it.nodes[1].start_again();
        it.nodes[1].terminate();
        assert_eq!(fs::read_to_string(space(1).join(name)).expect("a charter"), charter);
    }
    // Older releases keep no checksum and no copy.
    let (_, unchecked) = other.split_once('\n').expect("a line with the checksum");
    fs::write(space(1).join("charter.toml"), unchecked).expect("a file of ours");
    fs::remove_file(space(1).join("charter.copy")).expect("a copy");
    assert!(report(&it, 1).contains("charter.toml does not match"));
    it.nodes[1].start_again();
    wait_for_log(&it.nodes[1], "charter.toml does not match");
    it.nodes[1].terminate();
    assert!(!space(1).join("store.damaged").exists());
    // A table that lists no key of this member belongs elsewhere.
    let mut stranger = it.place.start("stranger", &[]);
    it.ok(&format!("space key ledger --member m1 --gateway --at {}", stranger.address));
    stranger.terminate();
    let member = it.place.data("stranger/byzantine/ledger/member.json");
    fs::copy(member, space(1).join("member.json")).expect("a file of ours");
    assert!(report(&it, 1).contains("is the table of another space"));
    it.fails("space export ledger 1.rdb --data m1", "is the table of another space");

    let frames = journal::frames(&space(0));
    frames[frames.len() - 16..frames.len() - 8]
        .iter()
        .for_each(|it| journal::flip(it, BODY_AT as u64));
    assert!(!report(&it, 0).contains("must be replaced"));
    it.fails("space export ledger 0.rdb --data m0", "--block");
    // Without peers, the repaired journal still lacks those blocks.
    it.nodes[0].start_again();
    wait_for_log(&it.nodes[0], "The latest votes are intact");
    it.nodes[0].terminate();
    assert!(report(&it, 0).contains("neither the table nor the journal has block"));
}
