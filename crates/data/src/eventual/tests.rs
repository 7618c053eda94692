//! Property tests over random histories of several replicas, and one example per rule.
//!
//! `HISTORIES=100000 cargo test --release -p quorate-data eventual` runs more histories than usual.

mod adoption;
mod commands;
mod growth;
mod lifetimes;
mod members;
mod model;
mod replicas;
mod rules;
mod unloaded;

use super::Arrival;
use crate::keyspace::effects::HEADER_BYTES;
use crate::testing::Harness;
use crate::testing::examples;
use commands::Mix;
use replicas::{Bug, Replica, run};

fn count(usual: u64) -> u64 {
    let wanted = std::env::var("HISTORIES").ok().and_then(|count| count.parse().ok());
    wanted.unwrap_or(usual)
}

/// Runs random histories, and reruns the first failing one with a trace.
fn check(mix: Mix, usual: u64) {
    let mut commands = 0;
    for seed in 0..count(usual) {
        let outcome = run(seed, mix, Bug::None, false);
        commands += outcome.commands;
        if let Some(wrong) = outcome.wrong {
            let trace = run(seed, mix, Bug::None, true).trace;
            panic!("seed {seed}: {wrong}\n{}", trace.join("\n"));
        }
    }
    println!("{commands} commands");
}

#[test]
#[ignore = "long"]
fn replicas_match_the_model() {
    check(Mix::SeparateKeys, 200);
}

#[test]
#[ignore = "long"]
fn replicas_match_the_model_when_types_share_keys() {
    check(Mix::SharedKeys, 200);
}

#[test]
fn replicas_converge_under_all_commands() {
    check(Mix::Every, 200);
}

/// Fixed seeds make this test deterministic.
#[test]
#[ignore = "long"]
fn the_model_finds_mistakes() {
    let bugs = [
        Bug::IgnoresOrder,
        Bug::CompactsWithoutOne,
        Bug::HearsEarly,
        Bug::ForgetsRepetitions,
        Bug::ExpiresEarly,
        Bug::ForgetsOnCrash,
    ];
    for bug in bugs {
        let mix =
            |seed: u64| if seed.is_multiple_of(2) { Mix::SharedKeys } else { Mix::SeparateKeys };
        let is_wrong = |seed: &u64| {
            let result = std::panic::catch_unwind(|| run(*seed, mix(*seed), bug, false));
            result.map_or(true, |outcome| outcome.wrong.is_some())
        };
        let found = (0..300).find(is_wrong);
        println!("{bug:?}: {found:?}");
        assert!(found.is_some(), "{bug:?} goes unnoticed");
    }
}

/// Delivers each replica's batch to the other.
fn exchange(replicas: &mut [Replica; 2], batches: [Option<Vec<u8>>; 2]) {
    let [first, second] = batches;
    let [a, b] = replicas;
    assert!(
        second.is_none_or(|batch| a.receive(&batch)) && first.is_none_or(|batch| b.receive(&batch))
    );
}

/// Applies `before` on two replicas, then runs one line on each concurrently and merges.
fn concurrently(before: &str, lines: [&str; 2]) -> [Replica; 2] {
    let mut replicas = [0, 1].map(|me| Replica::new(me, 2));
    let before = Vec::from_iter(examples::commands(before));
    let batch = replicas[0].execute(&before, false);
    exchange(&mut replicas, [batch, None]);
    // The second replica's clock is ahead, so its write is later.
    replicas[1].harness.now += 5;
    let [a, b] = &mut replicas;
    let batches = [a.execute(&[lines[0]], false), b.execute(&[lines[1]], false)];
    exchange(&mut replicas, batches);
    replicas
}

#[test]
fn strings_that_change_in_part_are_taken_whole() {
    for (lines, look, reply) in [
        (["SETBIT k 1 1", "SETBIT k 2 1"], "BITCOUNT k", ":1|"),
        (["APPEND k 1", "APPEND k 2"], "GET k", "$1|2|"),
    ] {
        for replica in &mut concurrently("DEL k", lines) {
            replica.harness.check(look, reply);
        }
    }
}

#[test]
fn a_rolled_back_script_overwrites_nothing() {
    let mut replicas = [0, 1].map(|me| Replica::new(me, 2));
    let batch = replicas[0].execute(&["SET k 5"], false);
    exchange(&mut replicas, [batch, None]);
    let later = replicas[1].execute(&["SET k 9"], false);
    replicas[0].harness.now += 5;
    assert_eq!(replicas[0].execute(&["SET k 7", "HSET h f v"], true), None);
    exchange(&mut replicas, [None, later]);
    for replica in &mut replicas {
        replica.harness.check("GET k", "$1|9|");
        replica.harness.check("DBSIZE", ":1|");
    }
}

#[test]
fn an_expired_key_returns_if_another_replica_extended_its_ttl() {
    let mut replicas = [0, 1].map(|me| Replica::new(me, 2));
    let batch = replicas[0].execute(&["SET k v PX 10"], false);
    exchange(&mut replicas, [batch, None]);
    replicas[0].harness.now += 20;
    replicas[0].harness.check("GET k", "$-1|");
    replicas[0].harness.expire_due(0, 100);
    assert_eq!(replicas[0].harness.db.shard(0).next_expiry(), None);
    let batch = replicas[1].execute(&["PEXPIRE k 100"], false);
    exchange(&mut replicas, [None, batch]);
    replicas[0].harness.check("GET k", "$1|v|");
    replicas.iter_mut().for_each(|replica| replica.harness.now += 200);
    let batches = [0, 1].map(|me| Some(replicas[me].acknowledge()));
    exchange(&mut replicas, batches);
    // No replica can extend the TTL now, so the primary removes the key.
    for (replica, left) in replicas.iter_mut().zip([":0|", ":1|"]) {
        replica.harness.expire_due(0, 100);
        replica.harness.check("DBSIZE", left);
    }
}

/// Only eventual shards record intent.
#[test]
fn other_spaces_record_no_more_than_before() {
    let mut h = Harness::new(1);
    for (line, effects) in [
        ("INCR k", &b"\x01\x04\x01k\x011"[..]),
        ("SET k 5 KEEPTTL", b"\x01\x00\x01k\x015"),
        ("APPEND k 6", b"\x02\x01k\x01\x016"),
        ("SADD s m", b"\x05\x02\x01\x01s\x06\x01m\x00\x08\x00\x01\x00"),
        ("SADD s m", b""),
        ("RENAME k l", b"\x09\x01k\x01l"),
    ] {
        h.run(line);
        assert_eq!(h.batches[0].get(HEADER_BYTES..).unwrap_or_default(), effects, "{line}");
    }
}

#[test]
fn batches_are_merged_once_and_after_what_their_authors_had_seen() {
    let mut replicas = [0, 1, 2].map(|me| Replica::new(me, 3));
    let first = replicas[0].execute(&["INCR k"], false).expect("something changed");
    assert!(replicas[1].receive(&first) && !replicas[1].receive(&first));
    let second = replicas[1].execute(&["INCR k"], false).expect("something changed");
    let keyspace = replicas[2].harness.db.shard(0);
    assert_eq!(keyspace.arrival(&second), Ok(Arrival::Early));
    assert!(keyspace.replay(1, &second).is_err());
    assert!(replicas[2].receive(&first) && replicas[2].receive(&second));
    replicas[2].harness.check("GET k", "$1|2|");
    // As if the first replica had started from old files.
    let mut forgetful = Replica::new(0, 3);
    forgetful.harness.now += 5;
    assert_eq!(replicas[1].keyspace().arrival(&forgetful.acknowledge()), Ok(Arrival::Forked(0)));
}

#[test]
fn malformed_batches_are_rejected() {
    let mut replicas = [0, 1].map(|me| Replica::new(me, 2));
    let batch = replicas[0].execute(&["HINCRBY h f 1", "ZINCRBY z 1 m", "SET s v PX 9"], false);
    let batch = batch.expect("something changed");
    let keyspace = replicas[1].harness.db.shard(0);
    for len in 0..batch.len() {
        // A prefix that ends between operations is a valid batch.
        if let Ok(arrival) = keyspace.arrival(&batch[..len]) {
            assert_eq!(arrival, Arrival::Next);
        }
    }
    for at in 0..batch.len() {
        let mut other = batch.clone();
        other[at] ^= 0x55;
        if keyspace.arrival(&other) == Ok(Arrival::Next) {
            let mut replica = Replica::new(1, 2);
            assert!(replica.receive(&other), "byte {at} is another one");
        }
    }
}
