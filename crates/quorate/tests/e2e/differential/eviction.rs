//! Compares replies and evictions under `maxmemory` and `maxmemory-policy` with Redis. Memory use
//! differs, so each server's limit is set to evict about a quarter of its data.

use super::start_node;
use crate::support::{Client, Redis, Value, eventually};
use std::collections::BTreeSet;
use tempfile::TempDir;

/// Keys that do not expire, and as many that do, one after the other.
const KEYS: usize = 300;
const VALUE_BYTES: usize = 2_000;

/// The maximum number of keys left after eviction.
const LEFT_MAX: usize = 2 * KEYS * 4 / 5;

/// Both must answer alike.
const SETTINGS: &str = "\
CONFIG SET maxmemory 100mb
CONFIG GET maxmemory
CONFIG SET maxmemory 3GB
CONFIG GET maxmemory
CONFIG SET maxmemory 200m
CONFIG GET MAXMEMORY
CONFIG SET maxmemory lots
CONFIG SET maxmemory -1
CONFIG SET maxmemory 1.5gb
CONFIG SET maxmemory 10%
CONFIG GET maxmemory
CONFIG SET maxmemory-policy lru
CONFIG SET maxmemory 300mb maxmemory-policy lru
CONFIG SET maxmemory-policy allkeys-lru maxmemory-policy allkeys-lfu
CONFIG GET maxmemory-policy
CONFIG SET maxmemory-policy ALLKEYS-LRU
CONFIG GET maxmemory-policy
CONFIG SET maxmemory 400mb maxmemory-policy volatile-ttl
CONFIG GET maxmemory
CONFIG GET maxmemory-policy
CONFIG GET maxmemory-samples
CONFIG SET maxmemory-samples 0
CONFIG SET maxmemory-samples 100
CONFIG GET maxmemory-samples
CONFIG GET maxmemory-eviction-tenacity
CONFIG SET maxmemory-eviction-tenacity 101
CONFIG SET maxmemory-policy noeviction";

fn info(client: &mut Client, name: &str) -> String {
    let text = client.line("INFO").text();
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.unwrap_or_else(|| panic!("no {name} in {text}")).trim().to_owned()
}

fn number(client: &mut Client, name: &str) -> usize {
    info(client, name).parse().expect("a number")
}

fn size(client: &mut Client) -> usize {
    client.line("DBSIZE").number().expect("a number") as usize
}

#[test]
#[ignore = "needs redis-server"]
fn settings_of_eviction_are_answered_like_redis() {
    let redis = Redis::start();
    let data = TempDir::new().expect("a temporary directory");
    let node = start_node(&data);
    let (mut ours, mut theirs) = (node.client(), redis.client());
    for line in SETTINGS.lines() {
        assert_eq!(ours.line(line), theirs.line(line), "{line}");
        for field in ["maxmemory", "maxmemory_human", "maxmemory_policy"] {
            assert_eq!(info(&mut ours, field), info(&mut theirs, field), "{field} after {line}");
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn the_same_commands_need_memory_as_in_redis() {
    let redis = Redis::start();
    let data = TempDir::new().expect("a temporary directory");
    let node = start_node(&data);
    let needy = |mut client: Client| {
        let reply = client.line("COMMAND");
        let facts = reply.items().iter().map(Value::items);
        let is_needy = |flags: &Value| flags.items().iter().any(|flag| flag.bytes() == b"denyoom");
        facts.map(|facts| (facts[0].text(), is_needy(&facts[2]))).collect::<BTreeSet<_>>()
    };
    let (ours, theirs) = (needy(node.client()), needy(redis.client()));
    let names: BTreeSet<&String> = theirs.iter().map(|(name, _)| name).collect();
    let other = |of: &&(String, bool)| names.contains(&of.0) && !theirs.contains(of);
    let other: Vec<_> = ours.iter().filter(other).collect();
    assert!(other.is_empty(), "{other:?}");
}

/// The result of exceeding the memory limit.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    /// Whether keys with a TTL, and keys without one, were evicted.
    went: [bool; 2],
    /// The reply to a further write, or what it begins with.
    write: String,
}

/// Fills a server with keys, and makes it too small for them.
fn overfill(client: &mut Client, policy: &str, max: impl Fn(&mut Client) -> usize) -> Outcome {
    for line in ["CONFIG SET maxmemory 0", "FLUSHALL", "CONFIG RESETSTAT"] {
        assert_eq!(client.line(line).bytes(), b"OK", "{line}");
    }
    let value = "x".repeat(VALUE_BYTES);
    for n in 0..KEYS {
        client.call(&["SET", &format!("stays:{n}"), &value]);
        let expiry = (10_000 + 10 * n).to_string();
        client.call(&["SET", &format!("expires:{n}"), &value, "EX", &expiry]);
    }
    let max = max(client);
    let set = format!("CONFIG SET maxmemory {max} maxmemory-policy {policy}");
    assert_eq!(client.line(&set).bytes(), b"OK", "{set}");
    if policy != "noeviction" {
        eventually("enough keys have gone", || {
            // Redis evicts when it receives a command.
            let left = size(client);
            (left <= LEFT_MAX && number(client, "evicted_keys") == 2 * KEYS - left).then_some(())
        });
    }
    let mut gone = |kind: &str| -> Vec<usize> {
        let mut is_gone =
            |n: &usize| client.line(&format!("EXISTS {kind}:{n}")).number() == Some(0);
        (0..KEYS).filter(&mut is_gone).collect()
    };
    let (expiring, others) = (gone("expires"), gone("stays"));
    Outcome {
        went: [!expiring.is_empty(), !others.is_empty()],
        write: client.line("SET one more").text().chars().take(3).collect(),
    }
}

#[test]
#[ignore = "needs redis-server"]
fn eviction_policies_match_redis() {
    let redis = Redis::start();
    let data = TempDir::new().expect("a temporary directory");
    let node = start_node(&data);
    let (mut ours, mut theirs) = (node.client(), redis.client());
    // More samples make Redis' eviction more accurate.
    theirs.line("CONFIG SET maxmemory-samples 64");
    let data_bytes = 2 * KEYS * VALUE_BYTES;
    for policy in [
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
        "noeviction",
    ] {
        let got = overfill(&mut ours, policy, |_| data_bytes * 3 / 4);
        let want =
            overfill(&mut theirs, policy, |c| number(c, "used_memory") - data_bytes * 3 / 10);
        if policy == "noeviction" {
            // Quorate keeps data that exceeds its memory on disk.
            assert_eq!((&*want.write, &*got.write), ("OOM", "OK"));
            assert_eq!((want.went, got.went), ([false; 2], [false; 2]));
        } else {
            assert_eq!(got, want, "{policy}");
        }
    }
}
