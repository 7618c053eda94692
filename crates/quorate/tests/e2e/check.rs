//! Damaged table files: `quorate check`, its `--salvage`, and the scrub.

use crate::support::node::{quorate, run_to_end};
use crate::support::nodes::ask;
use crate::support::{Client, Node, Value as Reply, eventually, members};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const SPACE: &str =
    "[[space]]\nname = \"likes\"\nprefix = \"like:\"\nshards = 1\nconsistency = \"eventual\"\n";
const PREFIXES: [&str; 2] = ["", "like:"];

struct Place(TempDir);

impl Place {
    /// Leaves a stopped node whose tables have strings, and a hash of several blocks, in each space.
    fn filled() -> Self {
        let place = Self(TempDir::new().expect("a temporary directory"));
        fs::write(place.path("config.toml"), SPACE).expect("a file of ours");
        let mut node = place.start("data");
        let mut client = node.client();
        for prefix in PREFIXES {
            let pad = |name: String| format!("<{prefix}{name}>{}", "-".repeat(300));
            let pairs = |name: &'static str, count| {
                (0..count).map(move |n| format!(" {prefix}{name}{n} {}", pad(format!("{name}{n}"))))
            };
            run(&mut client, &format!("MSET{}", String::from_iter(pairs("k", 150))));
            run(&mut client, &format!("HSET {prefix}big{}", String::from_iter(pairs("f", 60))));
            run(&mut client, &format!("HSET {prefix}small a 1"));
        }
        node.terminate();
        place
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn start(&self, data: &str) -> Node {
        let config = self.path("config.toml").display().to_string();
        Node::start(&self.path(data), &["--workers", "1", "--shards", "1", "--config", &config])
    }

    /// Runs `quorate check data`, and returns its exit code and output.
    fn check(&self, args: &[&str]) -> (Option<i32>, String) {
        let mut command = quorate();
        let output = command.current_dir(self.0.path()).args(["check", "data"]).args(args).output();
        let output = output.expect("the binary runs");
        (
            output.status.code(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into(),
        )
    }

    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        files_in(&self.path("data"))
    }

    /// Flips a bit of `text` in the first table file that has it.
    fn damage(&self, text: &str) {
        damage_table(self.files(), text);
    }
}

fn damage_table(files: BTreeMap<PathBuf, Vec<u8>>, text: &str) {
    let is_table = |path: &Path| path.parent().is_some_and(|dir| dir.ends_with("tables"));
    let mut tables = files.into_iter().filter(|(path, _)| is_table(path));
    let found = tables.find_map(|(path, bytes)| {
        Some((bytes.windows(text.len()).position(|it| it == text.as_bytes())?, path, bytes))
    });
    let (at, path, mut bytes) = found.expect("a table has the text");
    bytes[at] ^= 1;
    fs::write(path, bytes).expect("a file of ours");
}

fn files_in(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let (mut files, mut dirs) = (BTreeMap::new(), vec![dir.to_owned()]);
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).expect("a directory") {
            let path = entry.expect("an entry").path();
            match fs::read(&path) {
                Ok(bytes) => drop(files.insert(path, bytes)),
                Err(_) => dirs.push(path),
            }
        }
    }
    files
}

fn run(client: &mut Client, line: &str) {
    let reply = client.line(line);
    assert!(!reply.is_error(), "{reply:?}");
}

/// Returns each key's value, and checks the key count.
fn contents(client: &mut Client) -> BTreeMap<String, Vec<String>> {
    let mut found = BTreeMap::new();
    for key in client.line("KEYS *").items().iter().map(Reply::text) {
        let mut value = match &*client.call(&["TYPE", &key]).text() {
            "hash" => client.call(&["HGETALL", &key]).items().iter().map(Reply::text).collect(),
            _ => vec![client.call(&["GET", &key]).text()],
        };
        value.sort();
        found.insert(key, value);
    }
    assert_eq!(client.line("DBSIZE").number(), Some(found.len() as i64));
    found
}

#[test]
#[ignore = "long"]
fn a_salvage_keeps_all_but_the_keys_with_an_unreadable_part() {
    let place = Place::filled();
    let mut node = place.start("data");
    let mut client = node.client();
    for p in PREFIXES {
        // These reach only the journal.
        run(&mut client, &format!("HSET {p}big added 1"));
        run(&mut client, &format!("HINCRBY {p}small a 1"));
        run(&mut client, &format!("SET {p}k7 replaced"));
        run(&mut client, &format!("DEL {p}k8"));
        run(&mut client, &format!("HSET {p}new a 1"));
    }
    run(&mut client, "RENAME big moved");
    client.call(&["SET", "long", &"x".repeat(1_500_000)]);
    let expected = contents(&mut client);
    let (code, text) = place.check(&[]);
    assert!(code == Some(1) && text.contains("another process uses"), "{text}");
    node.kill();
    let (code, text) = place.check(&[]);
    assert!(code == Some(0) && text.starts_with("data is intact"), "{text}");

    for name in ["f30", "k7", "k8"] {
        PREFIXES.iter().for_each(|prefix| place.damage(&format!("<{prefix}{name}>")));
    }
    let before = place.files();
    let (code, text) = place.check(&[]);
    assert!(
        code == Some(3) && text.contains("unreadable: ") && text.contains("--salvage"),
        "{text}"
    );
    assert_eq!(place.check(&["--salvage", "data/new"]).0, Some(1));
    let (code, text) = place.check(&["--salvage", "new", "--json"]);
    assert_eq!(code, Some(3), "{text}");
    assert!(place.files() == before, "the directory was changed");

    let report: Value = serde_json::from_str(&text).expect("JSON");
    let node = place.start("new");
    let mut client = node.client();
    let found = contents(&mut client);
    assert_eq!(report["salvaged"]["keys"], found.len());
    assert!(found.iter().all(|(key, value)| expected.get(key) == Some(value)));
    assert!(found.len() >= expected.len() - 6 * 14, "{} of {}", found.len(), expected.len());
    for (shard, hash) in [(0, "moved"), (1, "like:big")] {
        let lost = report["shards"][shard]["keys"].as_array().expect("a list");
        let lost: Vec<&str> = lost.iter().filter_map(|key| key["name"].as_str()).collect();
        assert!(lost.contains(&hash), "{lost:?}");
        assert!(lost.iter().all(|key| expected.contains_key(*key) && !found.contains_key(*key)));
    }
    assert!(
        ["k7", "like:k7", "new", "like:new", "long"].iter().all(|key| found.contains_key(*key))
    );
    run(&mut client, "INCR like:later");
    assert_eq!(node.restart().client().line("INCR like:later").number(), Some(2));
}

#[test]
fn a_lost_table_leaves_the_other_shards() {
    let place = Place::filled();
    for name in ["current", "spare"] {
        fs::write(place.path("data/store/0/1").join(name), "").expect("a file of ours");
    }
    let (code, text) = place.check(&["--salvage", "new"]);
    assert!(code == Some(3) && text.contains("lost: its whole table"), "{text}");
    let found = contents(&mut place.start("new").client());
    assert_eq!(found.keys().filter(|key| key.starts_with("like:")).count(), 152);
}

#[test]
fn a_salvage_recreates_the_only_replica_of_a_shard_that_has_no_table() {
    let place = Place::filled();
    let mut node = place.start("data");
    assert!(members::run(&node, &["cluster", "init"]).status.success());
    node.terminate();
    for name in ["data/journal", "data/store/0"] {
        fs::remove_dir_all(place.path(name)).unwrap();
    }
    let (code, text) = place.check(&["--salvage", "new"]);
    assert!(code == Some(3) && text.contains("shard 0"), "{text}");
    let node = place.start("new");
    members::wait_until_healthy(&node);
    ["SET later 1", "SET like:later 1"].iter().for_each(|line| run(&mut node.client(), line));
}

#[test]
#[ignore = "long"]
fn a_member_salvages_the_shards_that_have_no_other_replica() {
    let place = Place::filled();
    let mut node = place.start("data");
    assert!(members::run(&node, &["cluster", "init"]).status.success());
    let mut client = node.client();
    ["SET journaled 1", "INCR like:count"].iter().for_each(|line| run(&mut client, line));
    let expected = contents(&mut client);
    node.terminate();
    assert_eq!(place.check(&[]).0, Some(0));
    PREFIXES.iter().for_each(|prefix| place.damage(&format!("<{prefix}f30>")));
    // The meta group's table.
    let meta = fs::read_dir(place.path("data/store")).expect("a store").flatten();
    let meta = meta.filter_map(|it| it.file_name().to_str()?.parse::<u32>().ok()).max();
    fs::remove_dir_all(place.path(&format!("data/store/{}", meta.expect("tables")))).expect("ours");

    let before = place.files();
    let (code, text) = place.check(&["--salvage", "new"]);
    assert!(code == Some(3) && text.contains("lost: \"like:big\""), "{text}");
    assert!(place.files() == before, "the directory was changed");
    let node = place.start("new");
    members::wait_until_healthy(&node);
    let mut client = node.client();
    let found = contents(&mut client);
    assert!(found.iter().all(|(key, value)| expected.get(key) == Some(value)));
    assert!(!found.contains_key("big") && found.len() >= expected.len() - 2 * 14);
    ["SET later 1", "SET like:later 1"].iter().for_each(|line| run(&mut client, line));
    let node = node.restart();
    assert_eq!(node.client().line("EXISTS later like:later").number(), Some(2));
}

#[test]
#[ignore = "long"]
fn a_salvaged_member_rejoins_its_cluster_and_repairs_its_other_replicas() {
    let place = members::Place::new();
    let mut nodes = members::joined(&place, &["--workers", "1"]);
    let created =
        members::output(&nodes[0], "space create one --prefix one: --shards 1 --replicas 1");
    members::wait_for(&nodes[0], "space show one", "settled");
    let mut client = nodes[0].client();
    ["SET one:key <single>", "SET key <triple>"].iter().for_each(|line| run(&mut client, line));
    let table_with = |name: &str, text: &str| {
        let mut tables = files_in(&place.data(name).join("store")).into_iter();
        tables.find(|(_, bytes)| bytes.windows(text.len()).any(|it| it == text.as_bytes()))
    };
    let holder = ["a", "b", "c"].into_iter().enumerate().find(|(at, name)| {
        members::wait_until_healthy(&nodes[*at]);
        nodes[*at].terminate();
        let holds = table_with(name, "<single>").is_some();
        if !holds {
            nodes[*at].start_again();
        }
        holds
    });
    let (at, name) = holder.unwrap_or_else(|| panic!("no node has the space: {created}"));
    for text in ["<single>", "<triple>"] {
        let (table, _) = table_with(name, text).expect("a stopped node has flushed");
        let generation = table.ancestors().nth(2).expect("a table is in a generation");
        for name in ["current", "spare"] {
            fs::write(generation.join(name), "").expect("a file of ours");
        }
    }
    let (data, new) = (place.data(name), place.data("new"));
    let exit = run_to_end(nodes[at].address, &data, &[]);
    assert!(exit.stderr.contains("--salvage"), "{exit:?}");
    let salvage = quorate().arg("check").arg(&data).arg("--salvage").arg(&new).output();
    assert_eq!(salvage.as_ref().expect("the binary runs").status.code(), Some(3), "{salvage:?}");
    fs::rename(&data, place.data("old")).and_then(|()| fs::rename(&new, &data)).expect("ours");
    nodes[at].start_again();
    members::wait_until_healthy(&nodes[at]);
    let other = (at + 1) % 3;
    run(&mut nodes[other].client(), "SET one:later 1");
    nodes[other].terminate();
    assert_eq!(ask(&mut nodes[at].client(), &["GET", "key"]).bytes(), b"<triple>");
    assert_eq!(ask(&mut nodes[at].client(), &["GET", "one:later"]).bytes(), b"1");
}

/// Waits until the journal of a running node, whose files come and go, contains `text`.
fn wait_for_journal(dir: &Path, text: &[u8]) {
    eventually("the journal has the write", || {
        let entries = fs::read_dir(dir.join("journal")).expect("a directory").flatten();
        let mut files = entries.filter_map(|entry| fs::read(entry.path()).ok());
        files.any(|bytes| bytes.windows(text.len()).any(|it| it == text)).then_some(())
    });
}

#[test]
#[ignore = "long"]
fn the_only_voter_of_two_nodes_is_repaired_from_the_replica_that_a_salvage_would_overwrite() {
    let place = members::Place::new();
    let mut first = place.start("a", &["--workers", "1", "--shards", "1"]);
    let second = place.join("b", &members::token(&first, ""), &["--workers", "1"]);
    eventually("the second node follows", || {
        let shards = second.client().line("QUORATE SHARDS");
        let follows =
            |line: String| line.starts_with("shard=0 ") && line.contains("state=follower");
        shards.items().iter().map(Reply::text).any(follows).then_some(())
    });
    run(&mut first.client(), "SET key <value>");
    wait_for_journal(&place.data("b"), b"<value>");
    first.terminate();
    damage_table(files_in(&place.data("a")), "<value>");

    let salvage = |more: &[&str]| {
        let mut command = quorate();
        command.arg("check").arg(place.data("a")).arg("--salvage").arg(place.data("new"));
        command.args(more).output().expect("the binary runs")
    };
    let refused = salvage(&[]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--replace-replicas"), "{refused:?}");
    assert_eq!(salvage(&["--replace-replicas"]).status.code(), Some(3));
    first.start_again();
    eventually("it is repaired", || first.stderr().contains("is readable again").then_some(()));
    assert_eq!(second.client().line("GET key").text(), "<value>");
}

#[test]
#[ignore = "long"]
fn an_eventual_replica_is_salvaged_only_after_its_joining_peer_is_removed() {
    let place = members::Place::new();
    let mut nodes = members::joined(&place, &["--workers", "1"]);
    let create = "space create e --prefix e: --shards 1 --consistency eventual --replicas 1";
    members::output(&nodes[0], create);
    members::wait_for(&nodes[0], "space show e", "settled");
    run(&mut nodes[0].client(), "SET e:key <value>");
    let space = members::output(&nodes[0], "space show e --json");
    let space: serde_json::Value = serde_json::from_str(&space).unwrap();
    let explain = format!("cluster explain {}", space["space"]["slots"][0][2]);
    let find = |node: &Node, state: &str| {
        let replicas = members::output(node, &explain);
        let has_state = |it: &(usize, &str)| replicas.contains(&format!("on {}: {state}", it.1));
        ["a", "b", "c"].into_iter().enumerate().find(has_state)
    };
    let (at, holder) = find(&nodes[0], "serving").unwrap();
    nodes[at].terminate();
    damage_table(files_in(&place.data(holder)), "<value>");
    nodes[at].start_again();
    // The damage keeps the new replica from getting its table.
    members::output(&nodes[at], "space alter e --replicas 2");
    let (other, joiner) = eventually("a replica joins", || find(&nodes[at], "joining"));
    nodes[at].terminate();

    let salvage = |more: &[&str]| {
        let mut command = quorate();
        command.arg("check").arg(place.data(holder)).arg("--salvage").arg(place.data("new"));
        command.args(more).output().expect("the binary runs")
    };
    let refused = salvage(&["--replace-replicas"]);
    let drain = format!("node drain {joiner}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains(&drain), "{refused:?}");
    nodes[other].terminate();
    assert_eq!(salvage(&[]).status.code(), Some(1));
    let forced = salvage(&["--replace-replicas"]);
    assert_eq!(forced.status.code(), Some(3));
    assert!(String::from_utf8_lossy(&forced.stderr).contains("empty directory"), "{forced:?}");
    fs::remove_dir_all(place.data("new")).unwrap();

    nodes[other].start_again();
    members::wait_for(&nodes[other], &drain, "draining");
    eventually("the salvage", || (salvage(&[]).status.code() == Some(3)).then_some(()));
}

#[test]
#[ignore = "long"]
fn the_only_voter_of_two_nodes_stops_after_a_rollback_and_recovery_keeps_the_later_writes() {
    let place = members::Place::new();
    let mut first = place.start("a", &["--workers", "1", "--shards", "1"]);
    let second = place.join("b", &members::token(&first, ""), &["--workers", "1"]);
    run(&mut first.client(), "SET key old");
    members::wait_until_healthy(&first);
    first.signal(Signal::STOP);
    let copy = std::process::Command::new("cp")
        .arg("-a")
        .args([place.data("a"), place.data("old")])
        .status();
    assert!(copy.expect("cp runs").success());
    first.signal(Signal::CONT);
    (0..20).for_each(|_| run(&mut first.client(), "SET key <new>"));
    run(&mut first.client(), "SET last <last>");
    wait_for_journal(&place.data("b"), b"<last>");
    first.kill();
    fs::remove_dir_all(place.data("a")).expect("a directory of ours");
    fs::rename(place.data("old"), place.data("a")).expect("a directory of ours");
    first.start_again();
    members::wait_for(&second, "status", "quorate recover");
    eventually("it is recovered", || {
        members::run(&second, &["recover", "--yes"]).status.success().then_some(())
    });
    members::wait_until_healthy(&second);
    assert_eq!(first.client().line("GET key").text(), "<new>");
}

#[test]
#[ignore = "long"]
fn unreadable_keys_are_overwritten_and_a_salvage_keeps_them() {
    let place = Place::filled();
    ["<k7>", "<k8>", "<f59>"].iter().for_each(|text| place.damage(text));
    let mut node = place.start("data");
    let mut client = node.client();
    assert!(client.line("HGETALL big").is_error());
    for line in ["SET k7 new", "DEL k8 big"] {
        eventually("the damage lasts", || (!client.line(line).is_error()).then_some(()));
    }
    let unreadable = |client: &mut Client| {
        let keys = (0..150).map(|n| format!("k{n}")).chain(["small".into()]);
        Vec::from_iter(keys.filter(|key| client.call(&["DUMP", key]).is_error()))
    };
    let neighbours = unreadable(&mut client);
    assert!(!neighbours.is_empty());
    ["HSET k8 a 1", "HSET big b 2"].iter().for_each(|line| run(&mut client, line));
    let check = |client: &mut Client| {
        assert_eq!(client.line("GET k7").bytes(), b"new");
        for key in ["k8", "big"] {
            assert_eq!(client.call(&["HGETALL", key]).items().len(), 2, "{key}");
        }
    };
    for end in [Node::kill, Node::terminate] {
        end(&mut node);
        node.start_again();
        check(&mut node.client());
        assert_eq!(unreadable(&mut node.client()), neighbours);
    }
    node.terminate();
    let (code, text) = place.check(&["--salvage", "new"]);
    assert_eq!(code, Some(3), "{text}");
    let node = place.start("new");
    check(&mut node.client());
    assert_eq!(contents(&mut node.client()).len(), 2 * 152 - neighbours.len());
}

#[test]
fn a_backup_of_lasting_damage_fails_and_names_the_remedy() {
    let place = Place::filled();
    place.damage("<k7>");
    let node = place.start("data");
    let backup = members::run(&node, &["backup", "create", &place.path("to").to_string_lossy()]);
    let text = String::from_utf8_lossy(&backup.stderr);
    assert!(backup.status.code() == Some(1) && text.contains("--salvage"), "{backup:?}");
}

#[test]
fn the_scrub_finds_damage_that_nothing_reads() {
    let place = Place::filled();
    place.damage("<f30>");
    let node = place.start("data");
    let status = |args: &[&str]| {
        let output =
            quorate().args(["status", "--at", &node.address.to_string()]).args(args).output();
        String::from_utf8_lossy(&output.expect("the binary runs").stdout).into_owned()
    };
    let pass = eventually("a pass ends", || {
        let report: Value = serde_json::from_str(&status(&["--json"])).ok()?;
        Some(report["nodes"][0]["status"]["scrub"].clone()).filter(|pass| !pass.is_null())
    });
    assert!(pass["faults"] == 1 && pass["bytes"].as_u64() > Some(100_000), "{pass}");
    assert!(status(&[]).contains("1 fault found"));
    let log = node.stderr();
    assert!(
        log.contains("store/0/1/tables/") && log.contains("a checksum does not match"),
        "{log}"
    );
    assert!(!node.client().line("HGETALL big").text().contains("store/"));
}

#[test]
fn a_node_without_its_journal_refuses_writes_and_can_be_backed_up() {
    let place = crate::support::members::Place::new();
    let node = place.start("a", &[]);
    let mut client = node.client();
    run(&mut client, "SET k 1");
    std::fs::remove_dir_all(place.data("a/journal")).unwrap();
    // These fill the open segment before the node notices.
    (0..20).for_each(|_| _ = client.call(&["SET", "long", &"x".repeat(1 << 20)]));
    crate::support::eventually("writes are refused", || {
        client.line("SET k 1").is_error().then_some(())
    });
    assert!(client.line("DEL k").is_error());
    assert_eq!(client.line("GET k").text(), "1");
    let output = quorate()
        .args(["backup", "create", "--at", &node.address.to_string()])
        .arg(place.data("backup"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    crate::support::eventually("the cause is logged", || {
        node.stderr().contains("journal was deleted").then_some(())
    });
}

#[test]
#[ignore = "long"]
fn a_member_without_its_journal_flushes_the_shards_that_only_it_has() {
    let place = crate::support::members::Place::new();
    let mut first = place.start("a", &[]);
    let _gateway = place.join("b", &members::token(&first, ""), &["--stateless"]);
    let mut client = first.client();
    crate::support::eventually("a write", || (!client.line("SET k 1").is_error()).then_some(()));
    std::fs::remove_dir_all(place.data("a/journal")).unwrap();
    let mut acknowledged = 0;
    while let Ok(reply) = client.try_call(&["INCR", "n"])
        && !reply.is_error()
    {
        acknowledged += 1;
    }
    first.wait();
    let (old, new) = (place.data("a"), place.data("salvaged"));
    let output = quorate().arg("check").arg(old).arg("--salvage").arg(new).output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let node = place.start("salvaged", &[]);
    let kept = crate::support::eventually("the counter", || {
        node.client().line("GET n").text().parse::<u64>().ok()
    });
    assert!(kept >= acknowledged && acknowledged > 0, "{kept} of {acknowledged}");
}

#[test]
fn a_changed_ledger_key_is_damage_and_is_repaired() {
    let place = crate::support::members::Place::new();
    let (node, path) = (place.start("a", &[]), place.data("a/ledger.key"));
    crate::support::eventually("its copies", || {
        place.data("a/root/ledger.key.2").exists().then_some(())
    });
    drop(node);
    let key = std::fs::read(&path).unwrap();
    for changed in [&b"short"[..], &[7; 32]] {
        std::fs::write(&path, changed).unwrap();
        let output = quorate().arg("check").arg(place.data("a")).output().unwrap();
        assert!(
            output.status.code() == Some(3)
                && String::from_utf8_lossy(&output.stdout).contains("ledger.key"),
            "{output:?}"
        );
        drop(place.start("a", &[]));
        assert_eq!(std::fs::read(&path).unwrap(), key);
    }
}

#[test]
fn a_wrong_pointer_and_a_file_that_cannot_be_opened_are_damage() {
    let place = crate::support::members::Place::new();
    let mut node = place.start("a", &["--shards", "1"]);
    run(&mut node.client(), "SET k 1");
    node.terminate();
    let expect = |fault| {
        let output = quorate().arg("check").arg(place.data("a")).output().unwrap();
        assert!(
            output.status.code() == Some(3)
                && String::from_utf8_lossy(&output.stdout).contains(fault),
            "{output:?}"
        );
    };
    std::os::unix::fs::symlink("loop", place.data("a/root/loop")).unwrap();
    expect("cannot open");
    std::fs::write(place.data("a/store/0/pointer"), "x").unwrap();
    expect("pointer file is damaged");
}

#[test]
fn a_member_without_its_journal_stops() {
    use crate::support::members::{Place, token};
    let place = Place::new();
    let first = place.start("a", &[]);
    let second = place.join("b", &token(&first, ""), &[]);
    run(&mut second.client(), "SET k 1");
    std::fs::remove_dir_all(place.data("a/journal")).unwrap();
    crate::support::eventually("it stops", || {
        first.stderr().contains("quorate: cannot find").then_some(())
    });
}

#[test]
#[ignore = "long"]
fn the_loss_of_the_only_replica_of_the_cluster_map_is_reported() {
    use crate::support::members::{Place, token};
    let place = Place::new();
    let mut first = place.start("a", &["--shards", "1"]);
    let _second = place.join("b", &token(&first, ""), &[]);
    first.kill();
    for name in ["a/journal", "a/root", "a/store"] {
        std::fs::remove_dir_all(place.data(name)).unwrap();
    }
    first.start_again();
    assert!(!first.stderr().contains("Nothing was lost"));
    crate::support::eventually("status names the loss", || {
        let output =
            quorate().args(["status", "--at", &first.address.to_string()]).output().unwrap();
        String::from_utf8_lossy(&output.stdout)
            .contains("no node has a replica of the cluster map")
            .then_some(())
    });
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "long"]
fn a_new_shard_takes_no_write_before_its_map_is_stored() {
    let place = crate::support::members::Place::new();
    let mut node = place.start("a", &["--shards", "1"]);
    crate::support::members::token(&node, "");
    let library = crate::support::preload::compile("slow_map", &place.data(""));
    let switch = place.data("slow");
    node.launch.env = vec![("LD_PRELOAD", library), ("SLOW_MAP", switch.clone())];
    node.terminate();
    node.start_again();
    let in_database = |node: &Node, line| {
        crate::support::eventually(line, || {
            let mut client = node.client();
            (!client.line("SELECT 3").is_error())
                .then(|| client.line(line))
                .filter(|it| !it.is_error())
        })
    };
    std::fs::write(&switch, "").unwrap();
    in_database(&node, "SET k v");
    node.kill();
    std::fs::remove_file(switch).unwrap();
    node.start_again();
    assert_eq!(in_database(&node, "GET k").text(), "v");
}
