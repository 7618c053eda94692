//! Startup handling of passwords, environment variables and existing files.

use crate::support::members::{Place, joined, run, token};
use crate::support::node::{quorate, run_to_end};
use crate::support::{Node, eventually, free_address};
use quorate_data::rdb::RdbWriter;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

fn needs_password(node: &Node) -> bool {
    node.client().line("GET a").text().starts_with("NOAUTH")
}

fn accepts(node: &Node, password: &str) -> bool {
    !node.client().call(&["AUTH", password]).is_error()
}

/// An RDB file with the header that Redis writes.
fn file_of_redis() -> Vec<u8> {
    let header = [("redis-ver", "7.2.5"), ("redis-bits", "64"), ("ctime", "1"), ("used-mem", "1")];
    RdbWriter::new(&header).finish()
}

/// Returns the paths at or below `path` with group or other permissions.
fn open_to_others(path: &Path) -> Vec<PathBuf> {
    let is_open = fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o077 != 0);
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let below = entries.flat_map(|entry| open_to_others(&entry.path()));
    below.chain(is_open.then(|| path.to_owned())).collect()
}

#[test]
fn requirepass_sets_the_first_password_and_undoes_no_later_one() {
    let place = Place::new();
    let file = place.data("password");
    fs::write(&file, "first one\n").unwrap();
    let args = ["--workers", "2", "--requirepass-file", file.to_str().unwrap()];
    let mut node = Node::start(&place.data("a"), &args);
    // Connections go to the workers in turn.
    assert!(needs_password(&node) && needs_password(&node));
    let mut client = node.client();
    assert_eq!(client.call(&["AUTH", "first one"]).text(), "OK");
    assert_eq!(client.line("ACL SETUSER default resetpass >second").text(), "OK");
    node.kill();
    node.start_again();
    assert!(accepts(&node, "second") && !accepts(&node, "first one"));
    assert!(node.stderr().contains("requirepass is ignored"));
    assert!(!(node.stderr() + &node.stdout()).contains("first one"));
}

#[test]
#[ignore = "long"]
fn requirepass_protects_a_cluster_and_never_replaces_its_password() {
    let place = Place::new();
    let mut first = place.start("a", &[]);
    let token = token(&first, "");
    let mut away = place.join("b", &token, &["--stateless"]);
    away.terminate();
    // Without its record, as after an upgrade, it cannot tell that a setting is new.
    fs::remove_file(place.data("b").join("password.hash")).unwrap();
    let second = place.join("c", &token, &["--requirepass", "first"]);
    assert!(needs_password(&second));
    eventually("the first node has the password", || needs_password(&first).then_some(()));
    // Its own copy of the users has no password yet.
    away.launch.args.extend(["--requirepass".into(), "stale".into()]);
    away.start_again();
    let late = place.join("d", &token, &["--requirepass", "late"]);
    for node in [&away, &late] {
        assert!(needs_password(node) && accepts(node, "first"));
        assert!(node.stderr().contains("requirepass is ignored"));
    }
    first.terminate();
    first.launch.args.extend(["--requirepass".into(), "added".into()]);
    first.start_again();
    eventually("an added setting applies", || accepts(&second, "added").then_some(()));
}

#[test]
#[ignore = "long"]
fn requirepass_replaces_every_password_of_a_backup() {
    for is_cluster in [false, true] {
        let place = Place::new();
        let node = place.start("a", &["--shards", "1"]);
        if is_cluster {
            token(&node, "");
        }
        assert_eq!(node.client().line("ACL SETUSER default >leaked >next").text(), "OK");
        let (at, backup) = (node.address.to_string(), place.data("backup"));
        let mut create = quorate();
        create
            .args(["backup", "create", "--at", &at])
            .arg(&backup)
            .env("QUORATE_PASSWORD", "leaked");
        assert!(create.output().unwrap().status.success());
        for password in ["next", "other"] {
            let mut restore = quorate();
            restore.arg("restore").arg(&backup).arg("--data").arg(place.data(password));
            assert!(restore.output().unwrap().status.success());
            let restored = place.start(password, &["--requirepass", password]);
            assert!(accepts(&restored, password) && !accepts(&restored, "leaked"), "{password}");
        }
    }
}

#[test]
#[ignore = "long"]
fn a_changed_requirepass_applies_once() {
    let place = Place::new();
    let mut node = place.start("a", &["--requirepass", "first"]);
    restart_with(&mut node, "second");
    assert!(accepts(&node, "second") && !accepts(&node, "first"));
    let mut client = node.client();
    client.line("AUTH second");
    assert_eq!(client.line("ACL SETUSER default resetpass >manual >next").text(), "OK");
    for setting in ["second", "next"] {
        restart_with(&mut node, setting);
        assert!(accepts(&node, "manual") && !accepts(&node, "second"));
    }
    fs::remove_file(place.data("a").join("password.hash")).unwrap();
    restart_with(&mut node, "first");
    assert!(accepts(&node, "first") && !accepts(&node, "manual"));
    restart_with(&mut node, "last");
    assert!(accepts(&node, "last") && !accepts(&node, "first"));
}

#[test]
#[ignore = "long"]
fn a_changed_requirepass_waits_for_a_quorum_and_the_node_does_not() {
    let place = Place::new();
    let mut nodes = joined(&place, &["--workers", "1", "--shards", "1"]);
    nodes[0].launch.args.extend(["--requirepass".into(), String::new()]);
    restart_with(&mut nodes[0], "first");
    nodes[1..].iter_mut().for_each(|node| _ = node.terminate());
    restart_with(&mut nodes[0], "second");
    assert!(accepts(&nodes[0], "first") && nodes[0].stderr().contains("is not applied yet"));
    nodes[1].start_again();
    eventually("the change applies", || accepts(&nodes[1], "second").then_some(()));
}

#[test]
#[ignore = "long"]
fn a_volume_snapshot_brings_no_earlier_password_back() {
    let place = Place::new();
    let mut nodes = joined(&place, &["--workers", "1", "--shards", "1"]);
    nodes[0].launch.args.extend(["--requirepass".into(), String::new()]);
    restart_with(&mut nodes[0], "first");
    nodes[0].terminate();
    crate::identity::copy(&place.data("a"), &place.data("snapshot"));
    nodes[0].start_again();
    restart_with(&mut nodes[0], "second");
    let mut client = nodes[0].client();
    client.line("AUTH second");
    assert_eq!(client.line("CONFIG SET requirepass third").text(), "OK");
    nodes[0].terminate();
    fs::remove_dir_all(place.data("a")).unwrap();
    fs::rename(place.data("snapshot"), place.data("a")).unwrap();
    nodes[0].start_again();
    eventually("the setting is ignored", || {
        nodes[0].stderr().contains("requirepass is ignored").then_some(())
    });
    assert!(accepts(&nodes[1], "third") && !accepts(&nodes[1], "second"));
}

/// Restarts a node whose last argument is its password.
fn restart_with(node: &mut Node, password: &str) {
    node.terminate();
    *node.launch.args.last_mut().expect("it has a password") = password.into();
    node.start_again();
}

#[test]
fn a_first_start_refuses_data_of_redis() {
    for name in ["dump.rdb", "appendonly.aof", "appendonlydir/appendonly.aof.1.base.rdb"] {
        let place = Place::new();
        let (data, file) = (place.data("a"), place.data("a").join(name));
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, file_of_redis()).unwrap();
        // A service manager tries again.
        for _ in 0..2 {
            let exit = run_to_end(free_address(), &data, &[]);
            assert!(!exit.status.success() && exit.stderr.contains("quorate import"), "{exit:?}");
        }
        assert_eq!(fs::read(&file).unwrap(), file_of_redis());
    }
}

#[test]
fn save_replaces_only_its_own_file() {
    let place = Place::new();
    let mut node = Node::start(&place.data("a"), &[]);
    for _ in 0..2 {
        assert_eq!(node.client().line("SAVE").text(), "OK");
    }
    let file = place.data("a").join("dump.rdb");
    fs::write(&file, file_of_redis()).unwrap();
    let refusal = node.client().line("SAVE");
    assert!(refusal.is_error() && refusal.text().contains("did not write"), "{refusal:?}");
    assert_eq!(fs::read(&file).unwrap(), file_of_redis());
    node.terminate();
    node.start_again();
    assert!(node.stderr().contains("was not written by Quorate"));
}

#[test]
fn new_files_are_private_and_an_open_directory_is_reported() {
    let place = Place::new();
    let data = place.data("a");
    let mut node = Node::start(&data, &[]);
    node.client().line("SET a 1");
    assert_eq!(node.client().line("SAVE").text(), "OK");
    node.terminate();
    assert_eq!(open_to_others(&data), [""; 0].map(PathBuf::from));
    assert!(!node.stderr().contains("chmod"));
    fs::set_permissions(&data, Permissions::from_mode(0o755)).unwrap();
    node.start_again();
    assert!(node.stderr().contains("chmod 700"));
}

#[test]
#[ignore = "long"]
fn what_is_restored_is_private_and_replaces_no_file_of_redis() {
    let place = Place::new();
    let node = Node::start(&place.data("a"), &[]);
    node.client().line("SET a 1");
    let backup = place.data("backup");
    assert!(run(&node, &["backup", "create", backup.to_str().unwrap()]).status.success());
    let restores = |flag, path: &Path| {
        let output = quorate().arg("restore").arg(&backup).arg(flag).arg(path).output().unwrap();
        output.status.success()
    };
    for (flag, path) in [("--data", place.data("b")), ("--rdb", place.data("b.rdb"))] {
        assert!(restores(flag, &path));
        assert_eq!(open_to_others(&path), [""; 0].map(PathBuf::from));
    }
    let file = place.data("b.rdb");
    assert!(restores("--rdb", &file));
    fs::write(&file, file_of_redis()).unwrap();
    assert!(!restores("--rdb", &file));
    assert_eq!(fs::read(&file).unwrap(), file_of_redis());
}

#[test]
fn a_script_cannot_forge_a_log_line() {
    let place = Place::new();
    let node = Node::start(&place.data("a"), &[]);
    node.client().call(&["EVAL", r"redis.log(redis.LOG_WARNING, 'a\nforged\27[2J')", "0"]);
    eventually("the line is logged", || node.stderr().contains("[2J").then_some(()));
    assert!(node.stderr().contains(r"a\nforged\x1b[2J"));
}

#[test]
fn empty_variables_are_unset_and_a_tilde_is_the_home_directory() {
    let place = Place::new();
    // Redis data fails the start, and the error reveals the resolved directory.
    fs::create_dir_all(place.data("home/data/appendonlydir")).unwrap();
    let mut serve = quorate();
    serve.args(["serve", "--listen", &free_address().to_string()]).current_dir(place.data(""));
    serve.envs(["QUORATE_JOIN", "QUORATE_TOKEN", "QUORATE_CONFIG"].map(|name| (name, "")));
    serve.env("QUORATE_DATA", "~/data\r").env("HOME", place.data("home"));
    let said = String::from_utf8(serve.output().unwrap().stderr).unwrap();
    assert!(said.contains("home/data/appendonlydir contains Redis data"), "{said}");
    let said = String::from_utf8(serve.env("QUORATE_REQUIREPASS", "").output().unwrap().stderr);
    assert!(said.unwrap().contains("QUORATE_REQUIREPASS: requirepass is empty"));

    let node = Node::start(&place.data("a"), &[]);
    let mut list = quorate();
    list.args(["space", "list"]).env("QUORATE_AT", format!("\"redis://{}\"\r", node.address));
    list.envs(["QUORATE_CACERT", "QUORATE_CERT", "QUORATE_PASSWORD"].map(|name| (name, "")));
    let output = list.env("QUORATE_TLS", "false\r").output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
