//! `quorate restore`, into a data directory or a running node.

use crate::support::archived::Archived;
use crate::support::disk::SmallDisk;
use crate::support::filled::{check, content, fill};
use crate::support::members::{Place, run, token, wait_until_healthy};
use crate::support::node::{quorate, run_to_end};
use crate::support::{Client, Node, Value, eventually, free_address};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use tempfile::TempDir;

/// Restore points, in Unix milliseconds.
const FIRST: u64 = 1_798_142_400_000;
const SECOND: u64 = FIRST + 60_000;

/// Runs `quorate restore`: the exit code and all that it printed.
fn restore(backup: &Archived, args: &[&str]) -> (i32, String) {
    let mut command = quorate();
    let output = command.args(["restore", backup.url()]).args(args).output();
    let output = output.expect("the binary runs");
    let text = [&output.stdout[..], &output.stderr].concat();
    (output.status.code().expect("it ended by itself"), String::from_utf8(text).expect("text"))
}

#[track_caller]
fn restored(backup: &Archived, args: &[&str]) -> String {
    let (code, text) = restore(backup, args);
    assert_eq!(code, 0, "{text}");
    text
}

fn path(dir: &Path) -> &str {
    dir.to_str().expect("a plain name")
}

#[test]
#[ignore = "needs root"]
fn a_restore_fails_without_room_for_the_journal() {
    let original = TempDir::new().expect("a temporary directory");
    let mut node = Node::start(original.path(), &[]);
    assert_eq!(node.client().line("SET key value").text(), "OK");
    node.kill();
    let backup = Archived::new(&[original.path()], FIRST);
    let disk = SmallDisk::mount(1);
    let (code, said) = restore(&backup, &["--data", path(&disk.path().join("new"))]);
    assert!(code == 1 && said.contains("no storage space"), "{said}");
}

#[test]
#[ignore = "long"]
fn a_selection_is_not_ignored_without_into() {
    let place = TempDir::new().expect("a temporary directory");
    let dir = |name: &str| place.path().join(name);
    let mut node = Node::start(&dir("original"), &[]);
    assert_eq!(node.client().line("MSET app:a:1 1 app:b:1 2").text(), "OK");
    node.kill();
    let backup = Archived::new(&[&dir("original")], FIRST);
    for flag in ["--rdb", "--data"] {
        let target = dir(flag.trim_start_matches('-'));
        for selection in ["--prefix app:a:", "--prefix app: --as old:", "--space database-1"] {
            let args = [flag, path(&target)].into_iter().chain(selection.split(' '));
            let (code, said) = restore(&backup, &Vec::from_iter(args));
            assert!(code == 1 && said.contains("need --into") && !target.exists(), "{said}");
        }
        assert!(restored(&backup, &[flag, path(&target), "--prefix", "app:"]).contains("2 keys"));
    }
    assert!(restored(&backup, &["--check", "--prefix", "app:a:"]).contains("counts all keys"));
}

#[test]
#[ignore = "long"]
fn a_node_is_restored_to_a_point_in_time() {
    let place = TempDir::new().expect("a temporary directory");
    let dir = |name: &str| place.path().join(name);
    let config = dir("spaces.toml");
    let space = "[[space]]\nname = \"cart\"\nprefix = \"cart:\"\nshards = 2\n";
    std::fs::write(&config, space).expect("our directory");
    let config = ["--workers", "2", "--config", path(&config)];
    let mut node = Node::start(&dir("original"), &config);
    let mut client = node.client();
    fill(&mut client);
    client.line("SET cart:1 first");
    client.line("ACL SETUSER ann on >secret ~* +@all");
    let want = content(&mut client);
    node.kill();
    let mut backup = Archived::new(&[&dir("original")], FIRST);
    node.start_again();
    assert_eq!(node.client().line("FLUSHALL").text(), "OK");
    node.client().line("SET cart:1 second");
    node.kill();
    backup.follow(&[&dir("original")], SECOND);

    let list = restored(&backup, &["--list"]);
    assert!(list.contains("20261224T201130Z-0000000000000007  2026-12-24"), "{list}");
    let said = restored(&backup, &["--check"]);
    assert!(
        said.contains("a node restored from the backup serves 1 key: the node as of"),
        "{said}"
    );
    let said = restored(&backup, &["--data", path(&dir("new")), "--to", "1798142459"]);
    assert!(said.starts_with("restored 16 keys: the node as of 2026-12-24"), "{said}");
    assert!(said.contains(space) && said.contains("serve --data"), "{said}");
    let new = Node::start(&dir("new"), &config);
    check(&mut new.client(), &want);
    assert_eq!(new.client().line("GET cart:1").text(), "first");
    assert_eq!(new.client().line("AUTH ann secret").text(), "OK");
    // The restored node accepts and persists writes.
    new.client().line("SET cart:1 third");
    let new = new.restart();
    assert_eq!(new.client().line("GET cart:1").text(), "third");

    restored(&backup, &["--data", path(&dir("last"))]);
    let last = Node::start(&dir("last"), &config);
    assert_eq!(last.client().line("DBSIZE").number(), Some(1));
    assert_eq!(last.client().line("GET cart:1").text(), "second");

    let (code, said) = restore(&backup, &["--data", path(&dir("x")), "--to", "1798142399"]);
    assert!(code == 1 && said.contains("earliest restore point is 2026-12-24"), "{said}");
    let (code, said) = restore(&backup, &["--data", path(&dir("x")), "--to", "soon"]);
    assert!(code == 1 && said.contains("invalid time 'soon'"), "{said}");
}

#[test]
fn only_a_whole_backup_is_served_and_nothing_is_overwritten() {
    let place = TempDir::new().expect("a temporary directory");
    let dir = |name: &str| place.path().join(name);
    let mut node = Node::start(&dir("original"), &[]);
    node.client().line("SET k v");
    node.kill();
    let backup = Archived::new(&[&dir("original")], FIRST);
    let before = std::fs::read(dir("original").join("node.json")).expect("a node's");
    let (code, said) = restore(&backup, &["--data", path(&dir("original"))]);
    assert!(code == 1 && said.contains("is not empty"), "{said}");
    assert_eq!(std::fs::read(dir("original").join("node.json")).expect("a node's"), before);

    // A partial restore from a truncated backup must not be served.
    let series = std::fs::read_dir(backup.url()).expect("our directory");
    let series = series.map(|entry| entry.expect("a readable directory").path());
    let series = series.into_iter().find(|path| path.is_dir()).expect("a series");
    let log = std::fs::read_dir(&series).expect("our directory");
    let mut log = log.map(|entry| entry.expect("a readable directory").path());
    let table = log.find(|path| path.to_string_lossy().contains("table-00015")).expect("one");
    let bytes = std::fs::read(&table).expect("our file");
    std::fs::write(&table, &bytes[..bytes.len() - 1]).expect("our file");
    let new = dir("new");
    let (code, said) = restore(&backup, &["--data", path(&new)]);
    assert!(code == 1 && said.contains("truncated"), "{said}");
    assert_eq!(restore(&backup, &["--rdb", path(&dir("dump.rdb"))]).0, 1);
    assert!(!dir("dump.rdb.quorate-tmp").exists());
    let exit = run_to_end(free_address(), &new, &[]);
    assert!(exit.stderr.contains("repeat `quorate restore`"), "{exit:?}");
    std::fs::write(&table, &bytes).expect("our file");
    restored(&backup, &["--data", path(&new)]);
    let new = Node::start(&new, &[]);
    assert_eq!(new.client().line("GET k").text(), "v");
}

#[test]
#[ignore = "long"]
fn backups_of_a_restored_node_are_not_those_of_the_original() {
    let place = TempDir::new().expect("a temporary directory");
    let dir = |name: &str| place.path().join(name);
    let url = dir("backup");
    let back_up = |node: &Node| {
        let at = node.address.to_string();
        let output = quorate().args(["backup", "create", path(&url), "--at", &at]).output();
        let output = output.expect("the binary runs");
        assert!(output.status.success(), "{output:?}");
    };
    let restore = |args: &[&str]| {
        let output = quorate().args(["restore", path(&url)]).args(args).output();
        let output = output.expect("the binary runs");
        let text = [&output.stdout[..], &output.stderr].concat();
        (output.status.success(), String::from_utf8(text).expect("text"))
    };
    let original = Node::start(&dir("original"), &[]);
    original.client().line("SET k 1");
    back_up(&original);
    let (is_done, said) = restore(&["--data", path(&dir("new"))]);
    assert!(is_done, "{said}");
    let new = Node::start(&dir("new"), &[]);
    for (node, value) in [(&original, "original"), (&new, "new")] {
        (0..10).for_each(|_| drop(node.client().line(&format!("SET k {value}"))));
        back_up(node);
    }
    let (is_done, said) = restore(&["--data", path(&dir("x"))]);
    assert!(!is_done && said.contains("--series"), "{said}");
    let (_, list) = restore(&["--list"]);
    let series: Vec<&str> = list
        .lines()
        .filter_map(|line| line.split(' ').next())
        .filter(|name| !name.is_empty())
        .collect();
    assert_eq!(series.len(), 2, "{list}");
    // A listed time is accepted verbatim.
    let shown = list.lines().next().and_then(|line| line.split("  ").nth(1)).expect("a moment");
    let (is_done, said) =
        restore(&["--series", series[0], "--to", shown, "--data", path(&dir("first"))]);
    assert!(is_done, "{said}");
    let at = new.address.to_string();
    let output = quorate().args(["backup", "verify", path(&url), "--deep", "--at", &at]).output();
    let said = String::from_utf8(output.expect("the binary runs").stdout).expect("text");
    assert_eq!(said.matches("serves 1 key: the node").count(), 2, "{said}");
    let values = series.iter().enumerate().map(|(number, series)| {
        let data = dir(&format!("restored{number}"));
        let (is_done, said) = restore(&["--series", series, "--data", path(&data)]);
        assert!(is_done, "{said}");
        Node::start(&data, &[]).client().line("GET k").text()
    });
    assert_eq!(values.collect::<Vec<_>>(), ["original", "new"]);
}

#[test]
fn nothing_is_left_of_what_was_stopped() {
    let place = TempDir::new().expect("a temporary directory");
    let dir = |name: &str| place.path().join(name);
    let mut node = Node::start(&dir("original"), &[]);
    node.client().line("SET k v");
    node.kill();
    let backup = Archived::new(&[&dir("original")], FIRST);
    std::fs::create_dir(dir("scratch")).expect("our directory");
    // A server that never answers writes.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let into = listener.local_addr().expect("it is bound").to_string();
    let mut child = quorate()
        .args(["restore", backup.url(), "--prefix", "", "--into", &into])
        .env("TMPDIR", dir("scratch"))
        .spawn()
        .expect("the binary runs");
    let (mut stream, _) = listener.accept().expect("it calls");
    let mut said = Vec::new();
    let mut read_until = |word: &[u8]| {
        while !said.windows(word.len()).any(|bytes| bytes == word) {
            let mut piece = [0; 1024];
            let len = stream.read(&mut piece).expect("it speaks");
            assert!(len > 0, "it ended");
            said.extend_from_slice(&piece[..len]);
        }
        stream.write_all(b"+OK\r\n").expect("it listens");
    };
    [&b"HELLO"[..], b"INFO", b"HELP"].into_iter().for_each(&mut read_until);
    let is_empty = || std::fs::read_dir(dir("scratch")).expect("ours").next().is_none();
    eventually("it restores", || (!is_empty()).then_some(()));
    kill_process(Pid::from_child(&child), Signal::TERM).expect("a child of ours");
    assert_eq!(child.wait().expect("a child of ours").code(), Some(130));
    assert!(is_empty(), "something is left");
}

/// All pairs of some strings.
fn strings(client: &mut Client) -> Vec<(Value, Value)> {
    let keys = eventually("all keys are told", || {
        let keys = client.line("KEYS *");
        (!keys.is_error()).then(|| keys.items().to_vec())
    });
    keys.iter().for_each(|key| client.queue(&[b"GET", key.bytes()]));
    client.flush().expect("it takes them");
    let mut pair = |key| (key, client.read().expect("it answers"));
    let mut pairs: Vec<_> = keys.into_iter().map(&mut pair).collect();
    pairs.sort();
    pairs
}

#[test]
#[ignore = "long"]
fn what_was_in_doubt_is_settled_as_after_a_power_failure() {
    let place = Place::new();
    let mut node = place.start("a", &["--workers", "2"]);
    assert_eq!(node.client().line("QUORATE CLUSTER INIT").text(), "OK");
    let mut client = node.client();
    for n in 0..20_000 {
        client.queue(&["SET", &format!("cart:{n}"), &"x".repeat(100)]);
    }
    client.flush().expect("it takes them");
    (0..20_000).for_each(|_| drop(client.read().expect("it answers")));
    // Mix a migration to a new space with cross-shard transactions.
    let mut others: Vec<Client> = (0..8).map(|_| node.client()).collect();
    for round in 0..50 {
        for (at, other) in others.iter_mut().enumerate() {
            let (a, b) = (format!("cart:t{at}"), format!("other:{at}"));
            other.queue(&["MSET", &a, &round.to_string(), &b, &round.to_string()]);
        }
    }
    // The cluster may still be initializing.
    eventually("a space begins", || {
        let reply = node.client().line("QUORATE SPACE CREATE cart PREFIX cart:");
        (!reply.is_error()).then_some(())
    });
    others.iter_mut().for_each(|other| other.flush().expect("it takes them"));
    others.iter_mut().for_each(|other| drop(other.read().expect("it answers")));
    node.kill();
    let backup = Archived::new(&[&place.data("a")], FIRST);
    restored(&backup, &["--data", path(&place.data("new"))]);
    let new = place.start("new", &["--workers", "2"]);
    node.start_again();
    let want = strings(&mut node.client());
    let have = strings(&mut new.client());
    assert_eq!((want.len(), have.len()), (20_016, 20_016));
    assert!(want == have, "the restored node differs");
    for at in 0..8 {
        let pair = new.client().line(&format!("MGET cart:t{at} other:{at}"));
        assert_eq!(pair.items()[0], pair.items()[1], "half a transaction");
    }
    wait_until_healthy(&new);
}

#[test]
#[ignore = "long"]
fn a_cluster_is_restored_as_a_new_cluster() {
    let place = Place::new();
    let first = place.start("a", &["--workers", "1", "--region", "eu"]);
    let key = token(&first, "");
    let join = |name| place.join(name, &key, &["--workers", "1", "--region", "eu"]);
    let mut nodes = [first, join("b"), join("c")];
    wait_until_healthy(&nodes[0]);
    let mut client = nodes[1].client();
    fill(&mut client);
    client.line("ACL SETUSER ann on >secret ~* +@all");
    assert!(!client.line("QUORATE SPACE CREATE people PREFIX user: REGIONS eu").is_error());
    assert_eq!(client.line("SET user:1 ann").text(), "OK");
    let want = content(&mut client);
    nodes.iter_mut().for_each(|node| drop(node.kill()));
    let data = ["a", "b", "c"].map(|name| place.data(name));
    let backup = Archived::new(&data.each_ref().map(|dir| &**dir), FIRST);
    let said = restored(&backup, &["--data", path(&place.data("new")), "--region", "eu"]);
    assert!(said.contains("the cluster 'quorate' as of"), "{said}");
    assert!(said.contains("quorate cluster token"), "{said}");

    // The original and the restored cluster run independently.
    nodes.iter_mut().for_each(Node::start_again);
    let new = place.start("new", &["--workers", "1", "--region", "eu"]);
    check(&mut new.client(), &want);
    assert_eq!(new.client().line("GET user:1").text(), "ann");
    assert_eq!(new.client().line("SET user:1 eve").text(), "OK");
    assert_eq!(new.client().line("AUTH ann secret").text(), "OK");
    let list = run(&new, &["node", "list"]);
    let list = String::from_utf8_lossy(&list.stdout).into_owned();
    assert!(list.contains("new") && list.lines().count() == 2, "{list}");

    let key = token(&new, "");
    let more = ["d", "e"].map(|name| place.join(name, &key, &["--workers", "1", "--region", "eu"]));
    wait_until_healthy(&new);
    check(&mut more[0].client(), &want);
    assert_eq!(more[1].client().line("GET user:1").text(), "eve");
    wait_until_healthy(&nodes[0]);
    assert_eq!(nodes[2].client().line("GET user:1").text(), "ann");
    for node in nodes.iter().chain(&more).chain([&new]) {
        let log = node.stderr();
        assert!(
            !log.contains("turned away")
                && !log.contains("is rejected")
                && !log.contains("rejected a "),
            "{log}"
        );
    }
}

#[test]
#[ignore = "long"]
fn selected_keys_are_restored_into_a_running_node() {
    let place = TempDir::new().expect("a temporary directory");
    let config = place.path().join("spaces.toml");
    let space = "[[space]]\nname = \"cart\"\nprefix = \"cart:\"\n";
    std::fs::write(&config, space).expect("our directory");
    let data = place.path().join("original");
    let mut node = Node::start(&data, &["--config", path(&config)]);
    for line in ["SET cart:1 old", "RPUSH cart:2 a b", "SET cart:3 x EX 10000", "SET other old"] {
        assert!(!node.client().line(line).is_error());
    }
    node.kill();
    let backup = Archived::new(&[&data], FIRST);
    node.start_again();
    let mut client = node.client();
    client.line("DEL cart:2 cart:3");
    client.line("SET cart:1 new");
    client.line("SET other new");

    let into = node.address.to_string();
    let (code, said) = restore(&backup, &["--into", &into, "--prefix", "cart:"]);
    assert!(code == 3 && said.contains("imported: 2 keys"), "{said}");
    assert!(said.contains("already exists") && said.contains("cart:1"), "{said}");
    assert_eq!(client.line("GET cart:1").text(), "new");
    assert_eq!(client.line("LRANGE cart:2 0 -1").items().len(), 2);
    assert!(client.line("TTL cart:3").number().expect("a number") > 9_000);
    restored(&backup, &["--into", &into, "--space", "cart", "--as", "restored:"]);
    assert_eq!(client.line("MGET restored:1 cart:1").items()[0].text(), "old");
    restored(&backup, &["--into", &into, "--prefix", "cart:1", "--replace"]);
    assert_eq!(client.line("GET cart:1").text(), "old");
    assert_eq!(client.line("GET other").text(), "new");

    let (code, said) = restore(&backup, &["--into", &into]);
    assert!(code == 2 && said.contains("--prefix"), "{said}");
    let (code, said) = restore(&backup, &["--into", &into, "--space", "x"]);
    assert!(code == 1 && said.contains("no space 'x'; its spaces are default, cart"), "{said}");
}

#[test]
#[ignore = "long"]
fn a_database_that_was_swapped_with_an_unused_one_is_restored() {
    let place = Place::new();
    let mut node = place.start("a", &["--workers", "1"]);
    token(&node, "");
    wait_until_healthy(&node);
    let mut client = node.client();
    for line in ["SELECT 3", "SET k v", "SWAPDB 3 4"] {
        assert_eq!(client.line(line).text(), "OK");
    }
    node.kill();
    let backup = Archived::new(&[&place.data("a")], FIRST);
    let target = place.start("b", &["--workers", "1"]);
    restored(&backup, &["--prefix", "", "--into", &target.address.to_string()]);
    let mut client = target.client();
    client.line("SELECT 4");
    assert_eq!(client.line("GET k").text(), "v");
}
