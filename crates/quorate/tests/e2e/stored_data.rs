//! Data stored by an older release must open intact.
//!
//! The older release is this build, or the binary of a released commit.

use crate::support::node::Launch;
use crate::support::{Client, Node, Value, free_address, released};
use std::path::Path;
use tempfile::TempDir;

/// More than a shard keeps in memory before it writes to its table.
const PADDED_KEYS: usize = 3000;

/// Bytes of the value of each of them.
const PADDING: usize = 4000;

#[test]
#[ignore = "long"]
fn data_of_an_older_release_opens_whole_after_a_stop() {
    check(None, Node::terminate);
}

#[test]
#[ignore = "long"]
fn data_of_an_older_release_opens_whole_after_a_kill() {
    check(None, Node::kill);
}

#[test]
#[ignore = "needs the released binaries"]
fn data_of_releases_591f9c0_and_8da1496_opens_whole() {
    for commit in ["591f9c0", "8da1496"] {
        check(Some(&released(commit)), Node::terminate);
        check(Some(&released(commit)), Node::kill);
    }
}

#[test]
#[ignore = "needs the released binaries"]
fn data_of_release_c345f54_opens_whole() {
    check(Some(&released("c345f54")), Node::terminate);
    check(Some(&released("c345f54")), Node::kill);
}

#[test]
#[ignore = "needs the released binaries"]
fn data_of_release_aa09bbe8_opens_whole() {
    check(Some(&released("aa09bbe8")), Node::terminate);
    check(Some(&released("aa09bbe8")), Node::kill);
}

/// Release 591f9c0 had no databases, so it stored these names like any other.
#[test]
#[ignore = "needs the released binaries"]
fn keys_of_591f9c0_that_look_like_those_of_other_databases_open_whole() {
    let data = TempDir::new().expect("a temporary directory");
    let newer = Launch::new(data.path(), &["--workers", "2"]);
    let older = Launch { program: released("591f9c0"), ..newer.clone() };
    let mut node = Node::launch(free_address(), older);
    let mut client = node.client();
    client.call(&["SET", "\0dbase", "value", "EXAT", "4102444800"]);
    client.call(&["RPUSH", "\0db1list", "a", "b"]);
    client.call(&["SET", "\0db2unread", "saved"]);
    node.terminate();
    node.launch = newer;
    node.start_again();

    let names = |client: &mut Client| {
        let mut names: Vec<_> = client.line("KEYS *").items().iter().map(Value::text).collect();
        names.sort();
        names
    };
    let all = ["\0db1list", "\0db2unread", "\0dbase"];
    let mut client = node.client();
    assert_eq!(names(&mut client), all);
    assert_eq!(client.call(&["GET", "\0dbase"]).text(), "value");
    assert_eq!(client.call(&["RPUSH", "\0db1list", "c"]).number(), Some(3));
    client.line("SELECT 10");
    assert_eq!(client.line("SETNX se other").number(), Some(1));
    assert_eq!(client.line("SAVE").text(), "OK");
    let saved = std::fs::read(data.path().join("dump.rdb")).expect("SAVE wrote it");
    assert!(all.iter().all(|name| saved.windows(name.len()).any(|it| it == name.as_bytes())));

    node.kill();
    node.start_again();
    let mut client = node.client();
    assert_eq!(names(&mut client), all);
    assert_eq!(client.call(&["EXPIRETIME", "\0dbase"]).number(), Some(4_102_444_800));
    assert_eq!(client.call(&["DEL", all[0], all[1], all[2]]).number(), Some(3));
    assert_eq!(client.line("DBSIZE").number(), Some(0));
}

fn check(release: Option<&Path>, end: fn(&mut Node) -> crate::support::Exit) {
    let data = TempDir::new().expect("a temporary directory");
    let newer = Launch::new(data.path(), &["--workers", "2"]);
    let mut older = newer.clone();
    if let Some(program) = release {
        older.program = program.into();
    }
    let mut node = Node::launch(free_address(), older);
    fill(&mut node.client());
    let stored = contents(&mut node.client());
    end(&mut node);
    node.launch = newer;
    node.start_again();
    let opened = contents(&mut node.client());
    assert_eq!(stored.len(), opened.len());
    for (before, after) in stored.iter().zip(&opened) {
        assert_eq!(before, after);
    }
}

/// Writes values of every type, in several encodings, and changes some of them again.
fn fill(client: &mut Client) {
    let padding = "p".repeat(PADDING);
    for key in 0..PADDED_KEYS {
        client.queue(&["SET", &format!("padded:{key}"), &padding]);
    }
    for n in 0..300 {
        for line in [
            format!("HSET hash:{} field:{n} {n}", n % 3),
            format!("RPUSH list:{} right:{n}", n % 3),
            format!("LPUSH list:{} left:{n}", n % 3),
            format!("SADD set:{} {n} member:{n}", n % 3),
            format!("ZADD scores:{} {n}.5 member:{n} -{n} other:{n}", n % 3),
            format!("XADD stream {}-1 n {n}", n + 1),
            format!("SETBIT bits {} 1", n * 7),
            format!("PFADD visitors visitor:{n}"),
            format!("INCRBY counter:{} {n}", n % 7),
            format!("INCRBYFLOAT float {n}.25"),
        ] {
            client.queue(&line.split(' ').collect::<Vec<_>>());
        }
    }
    client.flush().expect("the node reads");
    for _ in 0..PADDED_KEYS + 300 * 10 {
        let reply = client.read().expect("the node answers");
        assert!(!reply.is_error(), "{reply:?}");
    }
    for line in [
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group reader COUNT 20 STREAMS stream >",
        "XACK stream group 1-1",
        "XDEL stream 5-1",
        "EXPIREAT padded:1 4102444800",
        "PEXPIREAT hash:1 4102444800123",
        "DEL padded:2",
        "LTRIM list:1 5 -6",
        "SREM set:1 member:1",
        "ZREMRANGEBYRANK scores:2 0 3",
        "HDEL hash:2 field:2",
        "ACL SETUSER reader on >secret ~hash:* +@read",
    ] {
        let reply = client.line(line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
    }
    client.call(&[&b"SET"[..], b"\xff\x00binary", b"\x00\r\n\xff"]);
    client.call(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=library\nredis.register_function('twice', function(_, args) return args[1] * 2 end)",
    ]);
    client.line("MULTI");
    client.line("INCR first");
    client.line("DECR second");
    assert_eq!(client.line("EXEC").items().len(), 2);
}

/// Each key with its value and expiry, then what is stored beside the keys.
fn contents(client: &mut Client) -> Vec<(Vec<u8>, Vec<Value>)> {
    let mut keys: Vec<Vec<u8>> =
        client.line("KEYS *").items().iter().map(|key| key.bytes().to_vec()).collect();
    keys.sort_unstable();
    let mut all: Vec<_> = keys.into_iter().map(|key| (key.clone(), value(client, &key))).collect();
    all.push((b"functions".to_vec(), vec![client.line("FCALL twice 0 21")]));
    all.push((b"users".to_vec(), vec![client.line("ACL GETUSER reader")]));
    all
}

fn value(client: &mut Client, key: &[u8]) -> Vec<Value> {
    let kind = client.call(&[b"TYPE", key]);
    let reads: &[&[&[u8]]] = match kind.bytes() {
        b"string" => &[&[b"GET", key]],
        b"hash" => &[&[b"HGETALL", key]],
        b"list" => &[&[b"LRANGE", key, b"0", b"-1"]],
        b"set" => &[&[b"SMEMBERS", key]],
        b"zset" => &[&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]],
        b"stream" => &[
            &[b"XRANGE", key, b"-", b"+"],
            &[b"XINFO", b"GROUPS", key],
            &[b"XPENDING", key, b"group"],
        ],
        other => panic!("a key of type '{}'", other.escape_ascii()),
    };
    let mut found = vec![client.call(&[b"PEXPIRETIME", key])];
    found.extend(reads.iter().map(|read| client.call(read)));
    assert!(!found.iter().any(Value::is_error), "{}: {found:?}", key.escape_ascii());
    found
}
