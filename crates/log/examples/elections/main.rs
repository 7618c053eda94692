//! A model checker that searches for ways in which Paxos-style elections could lose committed
//! entries.
//!
//! ```text
//! cargo run --release -p quorate-log --example elections                          all guards, one by one
//! cargo run --release -p quorate-log --example elections -- replicas=3 terms=4    one search
//! ```
//!
//! The second form takes these `name=value` options:
//!
//! | option | default | |
//! |---|---:|---|
//! | `replicas` | 3 | 3 to 5 |
//! | `terms`, `entries` | 3 | up to 5 terms, and 4 entries in a log |
//! | `changes` | 0 | of members: 1 removes a voter, 2 adds it again; 3 replaces one by another at once |
//! | `snapshots`, `crashes` | 0 | 1: leaders send snapshots; replicas restart |
//! | `rivals` | 0 | 1: of five replicas, two have led, and hold different entries |
//! | `states` | 20000000 | where to stop |
//! | `without` | | the name of a guard that is missing: see `protocol::Guard` |
//!
//! `docs/internals/replication.md` says what has been searched.

mod log;
mod protocol;
mod search;

use log::{ENTRIES_MAX, Members, TERMS_MAX};
use protocol::{Guard, Rules};
use search::{Outcome, search};
use std::time::Instant;

fn main() {
    let words: Vec<_> = std::env::args().skip(1).collect();
    if !words.is_empty() {
        return run(&words.iter().map(String::as_str).collect::<Vec<_>>());
    }
    for guard in Guard::ALL {
        let without = format!("without={guard:?}");
        let more = match guard {
            Guard::TakeAsCandidate | Guard::CommitInTerm => &["terms=4"][..],
            Guard::KeepCommitted => &["replicas=5", "terms=4", "entries=2", "rivals=1"],
            Guard::SyncBeforeAck => &["crashes=1"],
            Guard::ChangeInTerm => &["replicas=4", "changes=2"],
            Guard::VoteByOldEnd => &["snapshots=1"],
            _ => &[],
        };
        run(&[&[without.as_str()], more].concat());
    }
}

fn run(words: &[&str]) {
    let mut rules = Rules {
        terms: 3,
        entries: 3,
        members: Vec::new(),
        snapshots: false,
        crashes: false,
        rivals: false,
        without: None,
    };
    let (mut replicas, mut changes, mut states_max) = (3, 0, 20_000_000);
    for word in words {
        let (name, number) = word.split_once('=').expect("options have the form name=value");
        if name == "without" {
            let guard = Guard::ALL.into_iter().find(|guard| format!("{guard:?}") == number);
            rules.without = Some(guard.expect("`without` names a variant of protocol::Guard"));
            continue;
        }
        let number: usize = number.parse().expect("a number follows the equals sign");
        match name {
            "replicas" => replicas = number,
            "terms" => rules.terms = (number as u8).min(TERMS_MAX),
            "entries" => rules.entries = (number as u8).min(ENTRIES_MAX),
            "changes" => changes = number,
            "snapshots" => rules.snapshots = number > 0,
            "crashes" => rules.crashes = number > 0,
            "rivals" => rules.rivals = number > 0,
            "states" => states_max = number,
            _ => panic!("unknown option: {name}"),
        }
    }
    rules.members = members(replicas, changes);
    println!("{}", words.join(" "));
    match replicas {
        3 => report::<3>(&rules, states_max),
        4 => report::<4>(&rules, states_max),
        5 => report::<5>(&rules, states_max),
        _ => panic!("3 to 5 replicas"),
    }
}

/// Returns the initial membership and the one after each change.
fn members(replicas: usize, changes: usize) -> Vec<Members> {
    let all = (1 << replicas) - 1;
    let simple = |voters| Members { voters, outgoing: 0 };
    match changes {
        0 => vec![simple(all)],
        1 => vec![simple(all), simple(all >> 1)],
        2 => vec![simple(all), simple(all >> 1), simple(all)],
        _ => {
            let (old, new) = (all >> 1, all & !1);
            vec![simple(old), Members { voters: new, outgoing: old }, simple(new)]
        }
    }
}

fn report<const N: usize>(rules: &Rules, states_max: usize) {
    let start = Instant::now();
    let (outcome, states) = search::<N>(rules, states_max);
    let took = start.elapsed().as_secs();
    match outcome {
        Outcome::Complete => println!("  no violation in all {states} states, {took} s"),
        Outcome::Stopped(steps) => {
            println!("  no violation within {steps} steps, {states} states, {took} s");
        }
        Outcome::Found(wrong, path) => {
            println!("  {wrong}: after {} steps, {states} states, {took} s", path.len());
            for (step, state) in path {
                println!("    {:<56} {state}", step.to_string());
            }
        }
    }
}
