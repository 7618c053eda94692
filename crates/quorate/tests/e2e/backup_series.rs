//! When `quorate backup` continues a series, and when it must start another.

use crate::support::members::{Place, run, token, wait_until_healthy};
use crate::support::node::quorate;
use crate::support::{Node, eventually};
use quorate_rig::Signal;
use quorate_rig::{Process, Start as _};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const ONE_WORKER: &[&str] = &["--workers", "1"];

/// A running `quorate backup follow`.
struct Follower(Process);

impl Follower {
    /// Its messages go to `follow.log`.
    fn start(place: &Place, node: &Node, args: &[&str]) -> Self {
        let log = fs::File::create(place.data("follow.log")).expect("our directory");
        let mut command = quorate();
        command.args(["backup", "follow", &url(place), "--at", &node.address.to_string()]);
        Self(command.args(args).stderr(log).start().expect("the binary runs"))
    }

    /// Sends SIGTERM and returns whether the archiver exited successfully.
    fn stop(mut self) -> bool {
        self.0.signal(Signal::TERM).expect("a child of ours");
        self.0.wait().expect("a child of ours").success()
    }
}

fn url(place: &Place) -> String {
    place.data("backup").display().to_string()
}

#[track_caller]
fn success(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[track_caller]
fn create(place: &Place, node: &Node, args: &[&str]) -> String {
    success(&run(node, &[&["backup", "create", &url(place)], args].concat()))
}

fn restore(place: &Place, args: &[&str]) -> Output {
    quorate().args(["restore", &url(place)]).args(args).output().expect("the binary runs")
}

fn restored(place: &Place) -> Node {
    success(&restore(place, &["--data", &place.data("restored").display().to_string()]));
    place.start("restored", ONE_WORKER)
}

/// The entries of a directory whose names begin with `prefix`, sorted.
fn entries(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    let found = all.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    let mut paths: Vec<_> = found.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

fn series(place: &Place) -> Vec<PathBuf> {
    entries(&place.data("backup"), "2")
}

fn wait_for_table(place: &Place, nth_series: usize) {
    eventually("a table is copied", || entries(series(place).get(nth_series)?, "table-").pop());
}

#[test]
fn a_rollback_starts_a_new_series() {
    let place = Place::new();
    let mut node = place.start("a", ONE_WORKER);
    create(&place, &node, &[]);
    node.terminate();
    let copied = Command::new("cp").arg("-a").args([place.data("a"), place.data("b")]).output();
    success(&copied.expect("cp runs"));
    node.start_again();
    node.client().line("SET key mistake");
    create(&place, &node, &[]);
    assert_eq!(series(&place).len(), 1, "a restart is no rollback");

    // This write reuses the index and term of the rolled-back one.
    let node = place.start("b", ONE_WORKER);
    node.client().line("SET key right");
    assert!(create(&place, &node, &[]).contains("rollback"));
    assert_eq!(restored(&place).client().line("GET key").text(), "right");
}

#[test]
fn a_series_continues_with_a_restarting_node_although_another_lacks_its_end() {
    let place = Place::new();
    let mut node = place.start("a", ONE_WORKER);
    node.terminate();
    let copied = Command::new("cp").arg("-a").args([place.data("a"), place.data("b")]).output();
    success(&copied.expect("cp runs"));
    node.start_again();
    create(&place, &node, &[]);
    let unaware = place.start("b", ONE_WORKER);
    node.terminate();

    let (log, at) = (place.data("create.log"), format!("{},{}", unaware.address, node.address));
    let mut command = quorate();
    command.args(["backup", "create", &url(&place), "--at", &at]);
    let mut backup = command.stderr(fs::File::create(&log).unwrap()).start().unwrap();
    eventually("it waits", || fs::read_to_string(&log).ok()?.contains("no answer").then_some(()));
    node.start_again();
    assert!(backup.wait().unwrap().success());
    assert_eq!(series(&place).len(), 1);
}

#[test]
#[ignore = "long"]
fn damage_or_the_flag_leads_to_a_full_backup() {
    let place = Place::new();
    let node = place.start("a", ONE_WORKER);
    node.client().line("SET key 1");
    create(&place, &node, &[]);
    fs::write(&entries(&series(&place)[0], "table-")[0], "damaged").expect("our file");
    assert!(create(&place, &node, &[]).contains("starting a new series"));
    assert_eq!(restored(&place).client().line("GET key").text(), "1");

    create(&place, &node, &[]);
    fs::remove_file(&entries(&series(&place)[1], "log-")[0]).expect("our file");
    assert_eq!(restore(&place, &["--list"]).status.code(), Some(1));
    assert!(create(&place, &node, &[]).contains("is missing log object"));
    assert_eq!(series(&place).len(), 3);
    let before = series(&place).pop();
    let said = create(&place, &node, &["--full", "--keep", "1ms"]);
    assert!(said.contains("deleted") && said.contains("including the series"), "{said}");
    assert!(series(&place).pop() > before);
}

#[test]
#[ignore = "long"]
fn a_wiped_node_is_archived_under_its_own_id_and_a_failed_stop_is_reported() {
    let place = Place::new();
    let mut node = place.start("a", ONE_WORKER);
    let follower = Follower::start(&place, &node, &[]);
    wait_for_table(&place, 0);
    node.kill();
    fs::remove_dir_all(place.data("a")).expect("our directory");
    node.start_again();
    eventually("a new series begins", || (series(&place).len() == 2).then_some(()));
    (0..2).for_each(|nth| wait_for_table(&place, nth));
    let all = series(&place);
    let id = |nth: usize| all[nth].to_string_lossy().rsplit('-').next().map(str::to_owned);
    assert_ne!(id(0), id(1));

    fs::rename(place.data("backup"), place.data("unmounted")).expect("our directory");
    assert!(!follower.stop());
    let said = fs::read_to_string(place.data("follow.log")).expect("our file");
    assert!(said.contains("another cluster or node") && said.contains("is gone"), "{said}");
}

#[test]
#[ignore = "long"]
fn create_waits_for_a_follower_that_makes_its_first_copy() {
    let place = Place::new();
    let node = place.start("a", ONE_WORKER);
    let (mut client, value) = (node.client(), "x".repeat(50_000));
    (0..100).for_each(|key| drop(client.call(&["SET", &key.to_string(), &value])));
    let follower = Follower::start(&place, &node, &["--rate", "1mb"]);
    wait_for_table(&place, 0);
    assert!(create(&place, &node, &[]).contains("archived by the running archiver"));
    assert!(follower.stop());
}

#[test]
#[ignore = "long"]
fn another_replica_of_an_eventual_shard_continues_the_series() {
    let place = Place::new();
    let first = place.start("a", ONE_WORKER);
    let second = place.join("b", &token(&first, ""), ONE_WORKER);
    let space = "space create likes --prefix like: --consistency eventual";
    let space: Vec<&str> = space.split(' ').collect();
    eventually("the space exists", || run(&first, &space).status.success().then_some(()));
    eventually("the space has settled", || {
        success(&run(&first, &["space", "show", "likes"])).contains("settled").then_some(())
    });
    wait_until_healthy(&first);
    let mut likes = 0;
    let mut like_and_back_up = |node: &Node| {
        assert!(!node.client().line("INCR like:1").is_error());
        likes += 1;
        create(&place, node, &[]);
    };
    // The second node answers from its own replicas once it has them.
    eventually("the archiver meets another replica", || {
        [&first, &second].into_iter().for_each(&mut like_and_back_up);
        let head = fs::read_to_string(place.data("backup/quorate-backup.json")).ok()?;
        head.contains("\"format\": 2").then_some(())
    });
    [&first, &first].into_iter().for_each(like_and_back_up);
    assert_eq!(series(&place).len(), 1);
    success(&run(&first, &["backup", "verify", &url(&place)]));
    let node = restored(&place);
    let found = eventually("the key is served", || node.client().line("INCRBY like:1 0").number());
    assert_eq!(found, likes);
}

#[test]
#[ignore = "long"]
fn a_backup_without_an_eventual_replica_is_stored_and_fails() {
    let place = Place::new();
    let first = place.start("a", ONE_WORKER);
    let mut others = ["b", "c"].map(|name| place.join(name, &token(&first, ""), ONE_WORKER));
    let space = ["space", "create", "likes", "--prefix", "like:", "--consistency", "eventual"];
    eventually("the space exists", || run(&first, &space).status.success().then_some(()));
    eventually("the space has settled", || {
        success(&run(&first, &["space", "show", "likes"])).contains("settled").then_some(())
    });
    wait_until_healthy(&first);
    create(&place, &first, &[]);
    let reported = || {
        crate::support::members::output(&first, "status --json")
            .split("until_ms")
            .nth(1)
            .map(|it| it[..16].to_owned())
    };
    let before = reported().expect("the status has it");
    others[1].kill();
    for output in [
        run(&first, &["backup", "create", &url(&place), "--full", "--keep", "1ms"]),
        run(&first, &["backup", "verify", &url(&place)]),
        restore(&place, &["--check"]),
    ] {
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("may lack writes: node c"), "{said}");
    }
    assert!(
        create(&place, &first, &["--keep", "1ms", "--allow-incomplete"]).contains("keeping more")
    );
    assert_eq!((series(&place).len(), reported()), (2, Some(before)));
    success(&restore(&place, &["--check", "--allow-incomplete"]));
    let mut client = first.client();
    assert!(
        client
            .line(&format!("REPLICAOF 127.0.0.1 {} REPLACE", first.address.port()))
            .text()
            .contains("Node c")
    );
    assert!(client.line("SAVE").text().contains("node c"));
    client.line("CONFIG SET rdb-allow-incomplete yes");
    assert_eq!(client.line("SAVE").text(), "OK");
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "long"]
fn shutdown_save_ends_although_the_majority_is_lost_during_its_export() {
    let place = Place::new();
    let mut first = place.start("a", ONE_WORKER);
    let mut others = ["b", "c"].map(|name| place.join(name, &token(&first, ""), ONE_WORKER));
    wait_until_healthy(&first);
    let export = crate::support::preload::HeldOpen::at(&mut first, "rdb.tmp/");
    wait_until_healthy(&first);
    let mut client = first.client();
    assert_eq!(client.line("SET key 1").text(), "OK");
    client.queue(&["SHUTDOWN", "SAVE"]);
    client.flush().expect("it listens");
    export.wait();
    others.iter_mut().for_each(|node| drop(node.kill()));
    export.release();
    let has_failed = client.read().is_ok_and(|it| it.text().contains("stops without a new dump"));
    first.wait();
    assert_ne!(has_failed, place.data("a").join("dump.rdb").exists());
}

#[test]
#[ignore = "long"]
fn an_archiver_continues_from_the_journal() {
    let place = Place::new();
    let node = place.start("a", &["--workers", "1", "--memory", "16mb"]);
    create(&place, &node, &[]);
    // Memory holds its entries for a minute.
    std::thread::sleep(std::time::Duration::from_secs(62));
    let (mut client, value) = (node.client(), "x".repeat(5_000_000));
    for _ in 0..16 {
        client.call(&["SET", "long", &value]);
        client.line("INCR n");
        client.line("SAVE");
    }
    let said = create(&place, &node, &[]);
    assert!(!said.contains("again"), "{said}");
    assert_eq!(restored(&place).client().line("GET n").text(), "16");
}

#[test]
fn the_loss_of_the_newest_log_object_is_noticed() {
    let place = Place::new();
    let node = place.start("a", ONE_WORKER);
    for _ in 0..2 {
        node.client().line("INCR key");
        create(&place, &node, &[]);
    }
    let verify = || run(&node, &["backup", "verify", &url(&place)]);
    success(&verify());
    let head = fs::read_to_string(place.data("backup/quorate-backup.json")).expect("our file");
    assert!(head.contains("\"format\": 2"), "release 0.1.0 would restore field TTLs as fields");
    let newest = entries(&series(&place)[0], "log-").pop().expect("a backup has a log");
    fs::remove_file(newest).expect("our file");
    for output in [verify(), restore(&place, &["--check"]), restore(&place, &["--list"])] {
        let said = format!("{output:?}");
        assert!(!output.status.success() && said.contains("is missing log object"), "{said}");
    }
    assert!(create(&place, &node, &[]).contains("starting a new series"));
    assert_eq!(restored(&place).client().line("GET key").text(), "2");
}

#[test]
#[ignore = "long"]
fn a_space_is_restored_into_its_own_database_only() {
    let place = Place::new();
    let node = place.start("a", ONE_WORKER);
    let mut client = node.client();
    let mut in_each = |command: &str| {
        [0, 3, 5].map(|database| {
            client.line(&format!("SELECT {database}"));
            client.line(&command.replace('#', &database.to_string())).text()
        })
    };
    in_each("SET key old#");
    assert_eq!(node.client().line("SWAPDB 0 3").text(), "OK");
    create(&place, &node, &[]);
    assert_eq!(node.client().line("SWAPDB 0 5").text(), "OK");
    in_each("SET key new");
    let into = node.address.to_string();
    for (space, values) in
        [("default", ["new", "old0", "new"]), ("database-5", ["old5", "old0", "new"])]
    {
        success(&restore(&place, &["--into", &into, "--space", space, "--replace"]));
        assert_eq!(in_each("GET key"), values);
    }
}

#[test]
#[ignore = "long"]
fn a_follower_does_not_report_success_for_a_series_that_create_found_damaged() {
    let place = Place::new();
    let node = place.start("a", ONE_WORKER);
    let follower = Follower::start(&place, &node, &[]);
    wait_for_table(&place, 0);
    create(&place, &node, &[]);
    for table in entries(&series(&place)[0], "table-") {
        fs::write(table, "damaged").expect("our file");
    }
    assert!(create(&place, &node, &[]).contains("starting a new series"));
    assert!(!follower.stop());
}
