//! Strict spaces and the ways out that do not cross a link: backups, restores, imports, recovery and
//! changes of region.

use crate::support::members::{Place, token, wait_until_healthy};
use crate::support::node::{quorate, run_to_end};
use crate::support::{Node, alone, eventually, free_address};
use quorate_rig::{Process, Start as _};
use std::fs;
use std::process::Command;

/// One node in `us` and one in `eu`. The first has the meta group's only voter.
struct Regions {
    us: Node,
    eu: Node,
    place: Place,
}

impl Regions {
    fn new() -> Self {
        let place = Place::new();
        let us = place.start("us", &["--region", "us"]);
        let eu = place.join("eu", &token(&us, " REGION eu"), &["--region", "eu"]);
        wait_until_healthy(&us);
        Self { us, eu, place }
    }

    /// Creates a strict space with one key. It has the region's name.
    fn confine(&self, region: &str, kind: &str) {
        let options = format!("--regions {region} --strict --shards 1 --consistency {kind}");
        self.ok(
            &format!("space create {region} --prefix {region}: {options} --at @{region}"),
            "enforced",
        );
        let node = if region == "eu" { &self.eu } else { &self.us };
        await_reply(node, &format!("SET {region}:1 secret"), "OK");
    }

    /// `@us` and `@eu` stand for the nodes' addresses.
    fn command(&self, line: &str) -> Command {
        let line = line.replace("@us", &self.us.address.to_string());
        let mut command = quorate();
        command.args(line.replace("@eu", &self.eu.address.to_string()).split(' '));
        command.current_dir(self.place.data(""));
        command
    }

    fn run(&self, line: &str) -> (bool, String) {
        let output = self.command(line).output().expect("the binary runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.success(), text)
    }

    #[track_caller]
    fn ok(&self, line: &str, says: &str) -> String {
        let (is_done, text) = self.run(line);
        assert!(is_done && text.contains(says), "{line}: {text}");
        text
    }

    #[track_caller]
    fn fails(&self, line: &str, says: &str) {
        let (is_done, text) = self.run(line);
        assert!(!is_done && text.contains(says), "{line}: {text}");
    }

    fn spawn(&self, line: &str, log: &str) -> Process {
        let log = fs::File::create(self.place.data(log)).expect("the file system works");
        self.command(line)
            .stdout(log.try_clone().expect("the file system works"))
            .stderr(log)
            .start()
            .expect("the binary runs")
    }

    fn await_log(&self, log: &str, says: &str) {
        eventually(says, || {
            fs::read_to_string(self.place.data(log))
                .expect("the file system works")
                .contains(says)
                .then_some(())
        });
    }
}

fn await_reply(node: &Node, line: &str, start: &str) {
    let mut client = node.client();
    eventually(line, || client.line(line).text().starts_with(start).then_some(()));
}

#[test]
#[ignore = "long"]
fn each_region_backs_up_and_restores_its_own_spaces() {
    let (_turn, it) = (alone(), Regions::new());
    it.confine("eu", "strong");
    it.confine("us", "eventual");
    await_reply(&it.us, "SET plain 1", "OK");
    it.fails("backup create b-eu --at @eu", "--region");
    it.fails("backup create b-eu --region eu --at @us", "connect to node 'eu'");
    it.fails("backup create b-eu --region eu --at @us,@eu", "lacks space 'us'");
    it.fails("backup create b-eu --region eu --without eu --at @eu", "cannot leave out");
    it.ok(
        "backup create b-eu --region eu --without us --at @us,@eu",
        "NOT IN THIS BACKUP: space 'us'",
    );
    it.fails("backup create b-eu --region us --at @us", "its own repository");
    it.ok("backup create b-us --region us --without eu --at @us", "NOT IN THIS BACKUP: space 'eu'");
    for line in
        ["backup create b-eu --without us --at @eu", "backup verify b-eu", "restore b-eu --check"]
    {
        let json = it.ok(&format!("{line} --region eu --json"), "");
        let json = String::from_iter(json.split_whitespace());
        assert!(json.contains(r#""omitted_spaces":["us"]"#), "{line}: {json}");
    }
    it.ok("residency report --at @us", "/b-eu");
    for how in ["--check", "--data no", "--rdb no", "--into @eu --space eu", "--check --region us"]
    {
        it.fails(&format!("restore b-eu {how}"), "RESIDENCY space 'eu'");
    }
    assert!(!it.place.data("no").exists());
    it.fails("backup verify b-us --at @us", "RESIDENCY space 'us'");
    it.ok("backup verify b-us --deep --region us --at @us", "serves 2 keys");

    let into = "restore b-eu --region eu --replace --into";
    it.fails(&format!("{into} @us --space eu"), "connect to a node there");
    it.fails(&format!("{into} @eu --space eu --as open:"), "no such enforced rule");
    it.fails(&format!("{into} @eu --space us"), "not in this backup");
    it.ok(&format!("{into} @eu --space eu --as eu:old:"), "NOT IN THIS BACKUP");
    await_reply(&it.eu, "GET eu:old:1", "secret");
    it.ok("restore b-eu --region eu --rdb eu.rdb", "has 2 keys");
    it.fails("import eu.rdb --replace --at @us", "connect to a node there; nothing was written");
    it.ok("import eu.rdb --replace --at @eu", "2 keys");

    for (own, other) in [("eu", "us"), ("us", "eu")] {
        it.ok(&format!("restore b-{own} --region {own} --data new-{own}"), "NOT IN THIS BACKUP");
        let restored = it.place.start(&format!("new-{own}"), &[]);
        await_reply(&restored, &format!("GET {own}:1"), "secret");
        await_reply(&restored, &format!("GET {other}:1"), "RESIDENCY");
        let joined =
            it.place.join(&format!("to-{own}"), &token(&restored, ""), &["--region", other]);
        await_reply(&joined, &format!("GET {own}:1"), "RESIDENCY");
        await_reply(&joined, &format!("EXISTS {other}:1"), "0");
        await_reply(&joined, &format!("SET {other}:1 new"), "OK");
    }
    it.ok("restore b-eu --release --data free", "RELEASED: space 'eu'");
    await_reply(&it.place.start("free", &[]), "GET eu:1", "secret");
}

#[test]
#[ignore = "long"]
fn a_new_rule_stops_or_narrows_a_running_backup() {
    let (_turn, it) = (alone(), Regions::new());
    await_reply(&it.us, "MSET eu:0 early plain 1", "OK");
    let first = it.ok("backup create b-us --region us --at @us", "is complete");
    let mut plain = it.spawn("backup follow b --at @eu", "plain.log");
    let _us = it.spawn("backup follow b-us --region us --at @us", "us.log");
    eventually("it archives", || it.place.data("b").exists().then_some(()));
    it.confine("eu", "strong");
    it.await_log("plain.log", "--region");
    assert!(!eventually("it stops", || plain.try_wait().unwrap()).success());
    it.await_log("us.log", "starting a new series");
    it.await_log("us.log", "NOT IN THIS BACKUP");
    it.await_log("us.log", "restore points are incomplete");
    it.fails("backup create b-us --region us --without eu --at @us", "lacks space 'eu'");
    it.ok("restore b-us --check --allow-incomplete", "serves 1 key");
    let old = format!("restore b-us --data old --series {}", first.split(' ').next().unwrap());
    it.fails(&format!("{old} --region us"), "RESIDENCY space 'eu'");
    it.ok(&format!("{old} --region eu"), "LATER RULE");
    let restored = it.place.start("old", &[]);
    crate::support::members::wait_for(&restored, "residency show", "eu holds");
    await_reply(&restored, "GET eu:0", "early");
    assert!(it.us.client().line("SAVE").text().starts_with("RESIDENCY"));
    assert_eq!(it.eu.client().line("SAVE").text(), "OK");
    it.ok("import eu/dump.rdb --replace --at @eu", "3 keys");
}

#[test]
#[ignore = "long"]
fn a_series_that_a_rule_ends_before_its_first_restore_point_is_deleted() {
    let (_turn, it) = (alone(), Regions::new());
    await_reply(&it.us, "SET plain 1", "OK");
    let mut client = it.us.client();
    // The first copy cannot finish at this rate while the keys are in the backup.
    for key in 0..1000 {
        assert_eq!(client.line(&format!("SET eu:{key} {}", "v".repeat(4000))).text(), "OK");
    }
    // With a rule, the ledger shows when the backup has read the map. The next rule must follow that.
    it.ok(
        "space create early --prefix early: --regions eu --strict --shards 1 --at @eu",
        "enforced",
    );
    let _us =
        it.spawn("backup create b --region us --without early,eu --rate 50kb --at @us", "us.log");
    let target = it.place.data("b").display().to_string();
    eventually("it archives", || {
        it.run("residency report --at @us").1.contains(&target).then_some(())
    });
    it.confine("eu", "strong");
    it.await_log("us.log", "which had no restore point yet");
    it.await_log("us.log", "is complete as of");
    it.ok("backup verify b --deep --region us --at @us", "serves 1 key");
}

#[test]
#[ignore = "long"]
fn a_node_keeps_its_region_even_if_it_missed_the_rule() {
    let (_turn, mut it) = (alone(), Regions::new());
    it.ok("cluster token --region eu --at @us", " --region eu\n");
    it.eu.terminate();
    it.ok("space create us --prefix us: --regions us --strict --no-wait --at @us", "us");
    for knows_rule in [false, true] {
        let args = ["--region", "ap", "--peer-listen", &free_address().to_string()];
        let exit = run_to_end(free_address(), &it.place.data("eu"), &args);
        assert!(
            !exit.status.success() && exit.stderr.contains("cannot leave region 'eu'"),
            "{exit:?}"
        );
        assert_eq!(exit.stderr.contains("the node stops"), !knows_rule, "{exit:?}");
        it.eu.start_again();
        await_reply(&it.eu, "GET us:1", "RESIDENCY");
        it.eu.terminate();
    }
    it.us.terminate();
    it.fails("drill us --region eu", "RESIDENCY space 'us'");
    it.ok("drill us --region us", "separate from the original");
}

#[test]
#[ignore = "long"]
fn a_lost_region_is_recovered_outside_only_after_a_release() {
    let (_turn, mut it) = (alone(), Regions::new());
    it.confine("eu", "strong");
    it.eu.kill();
    let recover = "recover --yes --force --at @us";
    eventually("the node is forgotten", || it.run(recover).1.contains("Left down").then_some(()));
    it.fails(recover, "--no-strict --release");
    await_reply(&it.us, "SET eu:1 new", "RESIDENCY");
    it.ok("space alter eu --no-strict --release --at @us", "eu");
    it.ok(recover, "OUTSIDE their regions");
    await_reply(&it.us, "SET eu:1 new", "OK");
}

#[test]
#[ignore = "long"]
fn the_residency_test_passes_only_if_it_tried_everything_and_found_nothing() {
    let (_turn, mut it) = (alone(), Regions::new());
    it.confine("eu", "eventual");
    it.confine("us", "strong");
    it.fails("residency test default --at @us", "not a strict space");
    println!("{}", it.ok("residency test eu --at @us", "does not apply"));
    await_reply(&it.us, "CONFIG SET notify-keyspace-events KEA", "OK");
    let mut client = it.us.client();
    assert!(!client.line("SELECT 1").is_error() && !client.line("SET a 1").is_error());
    let text = it.ok("residency test us --at @us", "has the mark, as it should");
    assert!(!text.contains("does not apply"), "{text}");

    std::os::unix::fs::symlink(it.place.data("us/journal"), it.place.data("eu/stray")).unwrap();
    it.fails("residency test us --at @us", "LEAK: the mark is in stray/");
    it.eu.terminate();
    it.fails("residency test us --at @us", "NOT TRIED");
    assert!(!it.ok("space list --at @us", "us:").contains("residency-test"));
}

#[test]
#[ignore = "long"]
fn a_rule_on_the_default_space_survives_the_loss_of_the_meta_group() {
    let (_turn, mut it) = (alone(), Regions::new());
    it.ok("space alter default --regions eu --replicas 1 --strict --at @eu", "enforced");
    await_reply(&it.eu, "SET a secret", "OK");
    it.ok("residency test default --at @us", "passed");
    it.ok(
        "backup create b --region us --without default --at @us",
        "NOT IN THIS BACKUP: space 'default'",
    );
    it.ok("restore b --check", "serves 0 keys");
    it.us.kill();
    let text = eventually("it recovers", || {
        let (is_done, text) = it.run("recover --yes --at @eu");
        is_done.then_some(text)
    });
    assert!(text.contains("stay strict") && text.contains("  default: eu\n"), "{text}");
    await_reply(&it.eu, "GET a", "secret");
    let joined = it.place.join("us2", &token(&it.eu, ""), &["--region", "us"]);
    await_reply(&joined, "GET a", "RESIDENCY");
}

#[test]
#[ignore = "long"]
fn mistakes_that_would_leave_data_uncovered_are_rejected() {
    let regions = Regions::new();
    let mut client = regions.us.client();
    eventually("the database exists", || (client.line("SELECT 2").text() == "OK").then_some(()));
    assert_eq!(client.line("SET eu:old 1").text(), "OK");
    regions.fails(
        "space create eu --prefix eu: --regions eu --strict --at @us",
        "database 2 has keys",
    );
    assert_eq!(client.line("DEL eu:old").number(), Some(1));
    regions.confine("eu", "strong");
    regions.fails("backup create repository --region EU --at @eu", "did you mean 'eu'");
}

#[test]
#[ignore = "long"]
fn a_prefix_that_looks_like_a_pattern_is_refused() {
    let (_turn, it) = (alone(), Regions::new());
    let create =
        "space create people --prefix user:* --regions eu --replicas 1 --shards 1 --at @eu";
    it.fails(create, "did you mean 'user:'?");
    it.fails(&format!("{create} --strict"), "--literal-prefix");
    it.ok(&format!("{create} --literal-prefix"), "created");
    wait_until_healthy(&it.us);
    it.ok("space alter people --strict --at @eu", "enforced");
}

#[test]
#[ignore = "long"]
fn a_released_restore_is_a_gap_until_it_is_declared_erased() {
    let (_turn, it) = (alone(), Regions::new());
    it.confine("eu", "strong");
    it.ok("backup create b --region eu --at @eu", "is complete");
    it.ok("restore b --into @eu --space eu --as open: --release", "1 key");
    let report = it.ok("residency report --timeout 60 --at @us", "after a restore with --release");
    let copy = report.split_once("  copy ").unwrap().1.split_once(':').unwrap().0;
    it.fails("residency erased 0 --note typo --at @us", "no gap has copy 0");
    it.ok(&format!("residency erased {copy} --note deleted --at @us"), "declared erased");
    it.ok("residency report --timeout 60 --at @us", "(deleted)\nno gaps");
    it.ok("restore b --rdb file --release", "quorate residency copied eu");
    it.fails("residency copied other laptop --at @us", "has been strict");
    it.ok("residency copied eu laptop --at @us", "recorded");
    it.ok("residency report --timeout 60 --at @us", "keys of space 'eu' are in laptop");
}

#[test]
#[ignore = "long"]
fn a_later_rule_covers_a_merged_space_and_a_swapped_database_is_named() {
    let (_turn, it) = (alone(), Regions::new());
    it.ok("space create vip --prefix eu:vip: --shards 1 --at @eu", "vip");
    it.ok("backup create b --region eu --at @eu", "is complete");
    let time = jiff::Timestamp::now().as_millisecond();
    it.ok("space drop vip --keep --at @eu", "vip");
    eventually("the drop", || (!it.run("space list --at @eu").1.contains("vip")).then_some(()));
    it.confine("eu", "strong");
    it.ok("backup create b --region eu --at @eu", "is complete");
    it.ok(&format!("restore b --to {time} --data r --region eu"), "LATER RULE: space 'vip'");
    ["SELECT 1", "SELECT 2", "SWAPDB 1 2"].iter().for_each(|line| await_reply(&it.eu, line, "OK"));
    it.ok("space alter database-2 --regions eu --strict --no-wait --at @eu", "is in database 1");
}
