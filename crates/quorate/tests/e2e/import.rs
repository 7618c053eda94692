//! `quorate import` with files from a real Redis and with invalid files.

use crate::support::filled::{check, content, fill};
use crate::support::node::quorate;
use crate::support::{Client, Node, Redis};
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use tempfile::TempDir;

/// Starts a node in a new temporary directory.
fn node() -> (TempDir, Node) {
    let data = TempDir::new().expect("a temporary directory");
    let node = Node::start(data.path(), &["--workers", "2"]);
    (data, node)
}

fn import(node: &Node, file: &Path, args: &[&str]) -> (i32, String) {
    let mut command = quorate();
    command.args(["import", "--at", &node.address.to_string()]).arg(file).args(args);
    said(&command.output().expect("the binary runs"))
}

/// The exit code and all that was printed.
fn said(output: &Output) -> (i32, String) {
    let text = [&output.stdout[..], &output.stderr].concat();
    (output.status.code().expect("it ended by itself"), String::from_utf8(text).expect("text"))
}

/// A file without a checksum, in a directory of its own.
fn file(things: &[&[u8]]) -> (TempDir, PathBuf) {
    let dir = TempDir::new().expect("a temporary directory");
    let path = dir.path().join("dump.rdb");
    let bytes = [b"REDIS0011", &things.concat()[..], &[255], &[0; 8]].concat();
    fs::write(&path, bytes).expect("a directory of ours");
    (dir, path)
}

/// A file with the string `k`.
fn one_key() -> (TempDir, PathBuf) {
    file(&[b"\x00\x01k\x01v"])
}

#[test]
#[ignore = "needs redis-server"]
fn redis_is_written_to_only_if_the_command_line_names_it() {
    let (redis, (dir, dump)) = (Redis::start(), one_key());
    let (address, dump) = (redis.address.to_string(), dump.to_str().unwrap());
    redis.client().line("ACL SETUSER writer on nopass ~* +restore");
    let run = |user: &str, args: &[&str]| {
        let login = [("QUORATE_AT", &*address), ("QUORATE_USER", user), ("QUORATE_PASSWORD", "")];
        said(&quorate().envs(login).args(args).output().unwrap())
    };
    let names_redis = |text: &str| {
        text.contains(&format!("{address} is Redis 7.")) && text.contains("not Quorate")
    };
    let backup = dir.path().join("backup");
    for args in [
        &["import", dump][..],
        &["import", dump, "--replace"],
        &["status"],
        &["cluster", "token"],
        &["space", "create", "s", "--prefix", "s:"],
        &["residency", "test", "s"],
        &["backup", "create", backup.to_str().unwrap()],
    ] {
        for user in ["default", "writer"] {
            let (code, text) = run(user, args);
            assert!(code == 1 && names_redis(&text), "{user} {args:?}: {text}");
        }
    }
    assert_eq!(redis.client().line("DBSIZE").number(), Some(0));

    let (code, text) = run("default", &["import", dump, "--at", &address]);
    assert!(code == 0 && names_redis(&text), "{text}");
    assert_eq!(redis.client().line("GET k").text(), "v");
}

#[test]
fn an_import_names_its_target_and_needs_no_right_to_identify_it() {
    let ((_data, node), (_dir, dump)) = (node(), one_key());
    let address = node.address.to_string();
    node.client().line("ACL SETUSER writer on nopass ~* +restore");
    for (user, product) in [("writer", "Quorate\n"), ("default", "Quorate 0.")] {
        let login = [("QUORATE_AT", &*address), ("QUORATE_USER", user), ("QUORATE_PASSWORD", "")];
        let (code, text) = said(&quorate().envs(login).arg("import").arg(&dump).output().unwrap());
        assert!(code == 0 && text.contains(&format!("target: {address} is {product}")), "{text}");
        assert_eq!(node.client().line("DEL k").number(), Some(1));
    }
}

#[test]
fn a_subcommand_whose_login_fails_changes_nothing() {
    let (_data, node) = node();
    let login = [("QUORATE_USER", "nobody"), ("QUORATE_PASSWORD", "wrong")];
    let args = ["cluster", "init", "--at", &node.address.to_string()];
    let (code, text) = said(&quorate().envs(login).args(args).output().unwrap());
    assert!(code == 1 && text.contains("cannot log in"), "{text}");
    assert_eq!(said(&quorate().args(args).output().unwrap()).0, 0, "it was still standalone");
}

#[test]
#[ignore = "needs redis-server"]
fn a_file_from_redis_is_imported() {
    let redis = Redis::start();
    let mut source = redis.client();
    fill(&mut source);
    source.line("SET gone soon PX 1");
    assert_eq!(source.line("SAVE").bytes(), b"OK");
    let setting =
        |client: &mut Client, name| client.call(&["CONFIG", "GET", name]).items()[1].text();
    let dump = Path::new(&setting(&mut source, "dir")).join(setting(&mut source, "dbfilename"));
    let want = content(&mut source);

    let (_data, node) = node();
    let (code, text) = import(&node, &dump, &["--check"]);
    assert_eq!((code, node.client().line("DBSIZE").number()), (0, Some(0)), "{text}");
    let (code, text) = import(&node, &dump, &[]);
    assert!(text.contains("imported: 15 keys, 1 function library"), "{text}");
    assert_eq!(code, 0, "{text}");
    check(&mut node.client(), &want);

    // On a second import all keys exist, which is a failure by default.
    let (code, text) = import(&node, &dump, &[]);
    assert!(code == 3 && text.contains("already exists"), "{text}");
    assert!(text.contains("imported: 0 keys") && text.contains("long sorted"), "{text}");
    assert_eq!(import(&node, &dump, &["--keep"]).0, 0);

    // Through standard input.
    node.client().line("SET string mine");
    let mut child = quorate()
        .args(["import", "--at", &node.address.to_string(), "-", "--replace"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    let bytes = fs::read(&dump).expect("Redis wrote it");
    child.stdin.take().expect("a pipe").write_all(&bytes).expect("it reads to the end");
    let (code, text) = said(&child.wait_with_output().expect("a child of ours"));
    assert_eq!(code, 0, "{text}");
    check(&mut node.client(), &want);

    // Nothing is imported from a truncated or corrupt file.
    node.client().line("FLUSHALL");
    let broken = dump.with_file_name("broken.rdb");
    fs::write(&broken, &bytes[..bytes.len() - 9]).expect("a directory of ours");
    let (code, text) = import(&node, &broken, &[]);
    assert!(code == 1 && text.contains("is truncated: it ends after"), "{text}");
    let mut changed = bytes.clone();
    let at = changed.windows(9).position(|window| window == b"abcabcabc").unwrap_or(200);
    changed[at] ^= 1;
    fs::write(&broken, changed).expect("a directory of ours");
    let (code, text) = import(&node, &broken, &[]);
    assert!(code == 1 && text.contains("nothing was written"), "{text}");
    assert_eq!(node.client().line("DBSIZE").number(), Some(0));
}

#[test]
fn skipped_keys_are_listed_with_the_reason() {
    let (_data, node) = node();
    let (dir, path) = file(&[
        b"\x00\x01a\x01v",
        // KeyDB stores member TTLs after their key.
        b"\xfa\x13keydb-subexpire-key\x01m\xfa\x14keydb-subexpire-when\x0d1700000000000",
        b"\xfc\x01\0\0\0\0\0\0\0\x00\x04gone\x01v",
        // A module's value: its id, a number, the end.
        b"\x07\x03doc\x81\x1c\x45\x21\x81\x9a\x5e\x04\x00\x02\x05\x00",
        // A hash with a field that expires, and one whose fields do not any more.
        &[b"\x18\x04hash", &[1; 8][..], b"\x01\x01\x01f\x01v"].concat(),
        &[b"\x18\x07lasting", &[1; 8][..], b"\x01\x00\x01f\x01v"].concat(),
        b"\xfe\x40\x63\x00\x05other\x01v\x00\x01a\x01w",
    ]);
    let list = dir.path().join("left");
    let (code, text) = import(&node, &path, &["--list", list.to_str().expect("text")]);
    assert_eq!(code, 3, "{text}");
    for line in [
        "imported: 3 keys; skipped as expired: 1\n",
        "imported without member TTLs (KeyDB's EXPIREMEMBER): 1 key\n",
        "  a value of the module HEUhgZpeB: 1\n    doc\n",
        "    other (db 99)\n",
    ] {
        assert!(text.contains(line), "{line}{text}");
    }
    let list = fs::read_to_string(list).expect("it was written");
    assert!(list.contains("doc\ta value of the module HEUhgZpeB\n"), "{list}");
    let mut client = node.client();
    assert_eq!(client.line("DBSIZE").number(), Some(3));
    let expiry = client.line("HPEXPIRETIME hash FIELDS 1 f").items()[0].number();
    assert_eq!(expiry, Some(i64::from_le_bytes([1; 8])));
    assert_eq!(client.line("HGET lasting f").bytes(), b"v");

    let (code, text) = import(&node, &path, &["--db", "99", "--into", "0", "--match", "o*"]);
    assert!(code == 0 && text.contains("imported: 1 key\n"), "{text}");
    assert_eq!(client.line("GET other").bytes(), b"v");
    let (code, text) = import(&node, &path, &["--db", "99", "--into", "0", "--replace"]);
    assert!(code == 0 && text.contains("imported: 2 keys\n"), "{text}");
    assert_eq!(client.line("GET a").bytes(), b"w");
}

#[test]
fn identical_functions_count_as_imported() {
    let (_data, node) = node();
    let library = |body: &str| {
        let code = format!("#!lua name=lib\nredis.register_function('f', function() {body} end)");
        [&[0xf5, 0x40, code.len() as u8], code.as_bytes()].concat()
    };
    let (_dir, path) = file(&[&library("return 1"), b"\x00\x01a\x01v"]);
    for keys in ["1 key", "0 keys"] {
        let (code, text) = import(&node, &path, &["--keep"]);
        assert!(code == 0 && text.contains(&format!("{keys}, 1 function library")), "{text}");
    }
    let (_dir, path) = file(&[&library("return 2")]);
    let (code, text) = import(&node, &path, &[]);
    assert!(code == 3 && text.contains("a function library"), "{text}");
    assert_eq!(node.client().line("FCALL f 0").number(), Some(1));
}

#[test]
fn other_file_formats_are_identified() {
    let (_data, node) = node();
    let dir = TempDir::new().expect("a temporary directory");
    let path = dir.path().join("dump.rdb");
    for (bytes, want) in [
        (&b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"[..], "is an append-only file"),
        (b"file appendonly.aof.1.base.rdb seq 1 type b\n", "lists the parts of"),
        (b"\x1f\x8b\x08\0", "gunzip -c"),
        (b"REDIS0009\xff\0\0\0\0\0\0\0\0*2\r\n", "an append-only file of Redis 4 to 6"),
        (b"hello", "is not an RDB file"),
        (b"REDIS", "is truncated: it ends after"),
        (b"", "is empty"),
        (b"REDIS0099\x00\x01a\x01v\x70\x01b\x01v", "unknown type 112 at byte 14, in the key 'b'"),
    ] {
        fs::write(&path, bytes).expect("a directory of ours");
        let (code, text) = import(&node, &path, &[]);
        assert!(code == 1 && text.contains(want), "{want}: {text}");
    }
    let (code, text) = import(&node, dir.path(), &[]);
    assert!(code == 1 && text.contains("is a directory; did you mean"), "{text}");
    assert_eq!(node.client().line("DBSIZE").number(), Some(0));
    let output = quorate().args(["import", "--at", "127.0.0.1:1", "x"]).output();
    let (code, text) = said(&output.expect("the binary runs"));
    assert!(code == 1 && text.contains("connection refused"), "{text}");
}

#[test]
fn a_pipe_is_read_once_and_may_end_with_the_mark_of_a_transfer() {
    let (_data, node) = node();
    let (_dir, path) = file(&[b"\x00\x01a\x01v"]);
    let (bytes, mark) = (fs::read(path).expect("it was written"), "0f".repeat(20));
    for (name, tail, want) in
        [("-", &*mark, 0), ("/dev/stdin", "", 0), ("-", &mark[1..], 1), ("-", "*1\r\n", 1)]
    {
        let mut child = quorate()
            .args(["import", "--at", &node.address.to_string(), name])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary runs");
        child
            .stdin
            .take()
            .expect("a pipe")
            .write_all(&[&bytes, tail.as_bytes()].concat())
            .expect("it reads");
        let (code, text) = said(&child.wait_with_output().expect("a child of ours"));
        assert!(code == want && text.contains("imported: 1 key\n"), "{name} {tail}: {text}");
        assert_eq!(node.client().line("GETDEL a").bytes(), b"v");
    }
}

#[test]
fn the_base_of_an_append_only_directory_needs_a_flag() {
    let (_data, node) = node();
    let (_dir, path) = file(&[b"\xfa\x08aof-base\xc0\x01\x00\x01a\x01v"]);
    for args in [&["--check"][..], &[]] {
        let (code, text) = import(&node, &path, args);
        assert!(code == 1 && text.contains("--allow-aof-base"), "{text}");
    }
    assert!(node.client().line("GET a").is_null());
    assert_eq!(import(&node, &path, &["--allow-aof-base"]).0, 0);
}

#[test]
fn the_check_reports_what_the_import_does() {
    let (_data, node) = node();
    let (_dir, path) = file(&[
        b"\xf7\x81\x1c\x45\x21\x81\x9a\x5e\x04\x00\x02\x02\x05\x01x\x00",
        b"\x00\x05\0db1x\x01v",
        // An empty stream of Redis 5 that claims three entries.
        b"\x0f\x03old\x00\x03\x05\x00\x00",
        b"\x10\x09malformed\x02xx",
        b"\xfe\x14\x00\x03old\x01v",
    ]);
    let (checked, imported) = (import(&node, &path, &["--check"]), import(&node, &path, &[]));
    let (report, _target) = imported.1.split_once("target: ").unwrap();
    assert_eq!(checked, (3, format!("can be {report}")));
    for part in
        ["imported: 2 keys", "outside its keys: 1\n    HEUhgZpeB", "malformed", "old (db 20)"]
    {
        assert!(imported.0 == 3 && imported.1.contains(part), "{part}: {imported:?}");
    }
    let (_, text) = import(&node, &path, &["--check", "--into", "0"]);
    assert!(text.contains("--into merges: 1\n    old\n"), "{text}");
}

#[test]
fn large_values_are_imported_in_parts_on_request() {
    let ((data, source), (_data, target)) = (node(), node());
    let (mut from, mut to) = (source.client(), target.client());
    let mut prng = quorate_base::Prng::new(1);
    for field in 0..20 {
        let value = String::from_iter((0..80_000).map(|_| char::from(32 + prng.below(90) as u8)));
        from.call(&["HSET", "large", &field.to_string(), &value]);
    }
    ["SETBIT sparse 30000000 1", "EXPIRE large 1000", "SET small v", "SAVE"]
        .iter()
        .for_each(|line| drop(from.line(line)));
    to.line("HSET large old v");
    let (code, text) = import(&target, &data.path().join("dump.rdb"), &["--replace", "--split"]);
    assert!(code == 0 && text.contains("imported: 3 keys"), "{text}");
    for line in ["BITPOS sparse 1", "HGETALL large", "PEXPIRETIME large", "GET small"] {
        assert!(from.line(line) == to.line(line), "{line}");
    }
    assert!(to.line("INFO commandstats").text().contains("cmdstat_restore:calls=1,"));

    // A refused part leaves no half value.
    to.line("ACL SETUSER default -pexpireat");
    assert_eq!(import(&target, &data.path().join("dump.rdb"), &["--replace", "--split"]).0, 0);
    assert!(from.line("PEXPIRETIME large") == to.line("PEXPIRETIME large"));
}

#[test]
fn the_list_of_skipped_keys_does_not_overwrite_a_dump() {
    let ((_data, node), (_dir, path)) = (node(), one_key());
    let other = path.with_extension("gz");
    std::fs::write(&other, "compressed").expect("our directory");
    let gzip = path.with_extension("rdb.gz");
    std::fs::write(&gzip, b"\x1f\x8b\x08\x00").expect("our directory");
    for list in [&path, &other, &gzip] {
        let before = std::fs::read(list).expect("our file");
        let (code, text) = import(&node, &other, &["--list", list.to_str().expect("text")]);
        assert!(code != 0 && text.contains("which may be a dump"), "{text}");
        assert_eq!(std::fs::read(list).expect("our file"), before);
    }
    let list = ["--list", other.to_str().expect("text")];
    assert_ne!(import(&node, &path.with_extension("missing"), &list).0, 0);
    assert_eq!(std::fs::read(&other).expect("our file"), b"compressed");
    assert_eq!(import(&node, &path, &list).0, 0);
}
