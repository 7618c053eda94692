//! Values that are larger than the memory of their nodes.

use crate::redis_sync::catch_up;
use crate::support::capped::Capped;
use crate::support::node::quorate;
use crate::support::{Client, Node, Redis, TIMEOUT, alone};

/// With elements of 10 KB, a key has 300 MB.
const ELEMENTS: i64 = 30_000;

/// Runs `template` for each number `#`, with `@` as the padding.
fn fill(client: &mut Client, template: &str, elements: i64) {
    let padding = "p".repeat(10_000);
    for batch in Vec::from_iter(0..elements).chunks(100) {
        for n in batch {
            let line = template.replace('#', &n.to_string()).replace('@', &padding);
            client.queue(&Vec::from_iter(line.split(' ')));
        }
        client.flush().expect("a write");
        batch
            .iter()
            .for_each(|_| assert!(!client.read().expect("a reply").is_error(), "{template}"));
    }
}

fn succeed(args: &[&str]) -> String {
    let output = quorate().args(args).output().expect("a process");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

fn check(client: &mut Client, lines: &[(&str, &str)]) {
    for (line, expected) in lines {
        let reply = client.line(line);
        let text = reply.number().map_or_else(|| reply.text(), |it| it.to_string());
        assert!(text.trim_end_matches('p') == *expected, "{line}: {text:.200}");
    }
}

#[test]
#[ignore = "long"]
fn collections_are_renamed_copied_trimmed_and_intersected_in_pages() {
    let _turn = alone();
    for nodes in [1, 3] {
        let mut capped = Capped::to_memory(nodes, 256, &["--shards", "1"]);
        let client = &mut capped.client(1);
        fill(client, "RPUSH l #@", ELEMENTS);
        fill(client, "ZADD z # #@", ELEMENTS / 4);
        fill(client, "XADD x 1-# f @", ELEMENTS / 2);
        check(
            client,
            &[
                ("COPY l copy", "1"),
                ("RPUSH copy last", "30001"),
                ("LTRIM l 10000 -10001", "OK"),
                ("RENAME z y", "OK"),
                ("COPY y z", "1"),
                ("ZREMRANGEBYSCORE z 1000 4999", "4000"),
                ("ZINTERCARD 2 y z", "3500"),
                ("XTRIM x MAXLEN 7000", "8000"),
            ],
        );
        let results = [
            ("LINDEX copy 29999", "29999"),
            ("LLEN copy", "30001"),
            ("LINDEX l 0", "10000"),
            ("LINDEX l -1", "19999"),
            ("ZCOUNT z 0 5000", "1001"),
            ("ZCARD y", "7500"),
            ("XLEN x", "7000"),
        ];
        check(client, &results);
        capped.assert_serves("the changes");
        capped.nodes.iter_mut().for_each(|node| drop(node.kill()));
        capped.nodes.iter_mut().for_each(Node::start_again);
        capped.assert_serves("a restart");
        let client = &mut capped.client(0);
        check(client, &results);
        let mut patient = Client::connect(capped.nodes[0].address, 10 * TIMEOUT).unwrap();
        check(&mut patient, &[("SAVE", "OK")]);
        capped.assert_serves("a save");
        let file = format!("{}/dump.rdb", client.line("CONFIG GET dir").items()[1].text());
        assert!(succeed(&["import", "--check", "--match", "[lxyz]", &file]).contains(" 4 keys"));
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_value_beyond_the_write_limit_is_imported_restored_and_followed() {
    let _turn = alone();
    let (redis, target) = (Redis::start_args(&[]), Capped::to_memory(1, 256, &[]));
    let (from, to) = (&mut redis.client(), &mut target.client(0));
    fill(from, "RPUSH l #@", ELEMENTS / 5);
    check(from, &[("EXPIRE l 1000", "1"), ("CONFIG SET repl-diskless-sync-delay 0", "OK")]);
    let file = format!("{}/dump.rdb", from.line("CONFIG GET dir").items()[1].text());
    let check_copy = |from: &mut Client, to: &mut Client| {
        check(to, &[("LLEN l", "6000"), ("LINDEX l -1", "5999"), ("DBSIZE", "1")]);
        assert_eq!(to.line("PEXPIRETIME l"), from.line("PEXPIRETIME l"));
    };
    let at = target.nodes[0].address.to_string();
    for compression in ["yes", "no"] {
        check(from, &[(&format!("CONFIG SET rdbcompression {compression}"), "OK"), ("SAVE", "OK")]);
        check(to, &[("FLUSHALL", "OK")]);
        succeed(&["import", &file, "--at", &at]);
        check_copy(from, to);
    }
    let dir = tempfile::TempDir::new().unwrap();
    let backup = dir.path().join("backup").display().to_string();
    succeed(&["backup", "create", &backup, "--at", &at]);
    check(to, &[("FLUSHALL", "OK")]);
    succeed(&["restore", &backup, "--into", &at, "--prefix", "l"]);
    check_copy(from, to);
    let follow = format!("REPLICAOF 127.0.0.1 {}", redis.address.port());
    check(to, &[("FLUSHALL", "OK"), (&follow, "OK")]);
    catch_up(from, to);
    check_copy(from, to);
}
