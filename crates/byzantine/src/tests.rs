//! ```text
//! world.rs      members, disks and links from a seed, and their invariants
//! seeds.rs      random runs, which also find the planted bugs
//! scenarios.rs  restarts, catching up, corrupt memory, charters, receipts
//! divergence.rs SCAN beside release c345f54, audits, interrupted snapshots, offline exports
//! execution.rs  limits, and the corpus that pins the execution rules
//! cost.rs       counted work, and the pause after a costly batch
//! resume.rs     proofs of exports, and spaces that begin with one
//! rules_2.rs    narrow links, the chain of charters, and reported faults
//! twins.rs      every command behaves the same after a restart
//! ```

mod cost;
mod damage;
mod divergence;
mod execution;
mod resume;
mod rules_2;
mod scenarios;
mod seeds;
mod twins;
mod world;

use crate::bug::Bug;
use crate::{Access, Charter, Member, MemberId, Profile, Request, SecretKey};
use quorate_resp::Proto;
use std::cell::Cell;

std::thread_local! {
    pub(crate) static BUG: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// The first of the gateways that may write.
const WRITER: MemberId = 100;
/// A gateway that may only append.
const APPENDER: MemberId = 200;

fn key_of(id: MemberId) -> SecretKey {
    SecretKey::new(&[id as u8; 32])
}

fn replica(id: MemberId) -> Member {
    let (name, address) = (format!("m{id}"), Some(format!("m{id}:1")));
    Member { name, key: key_of(id).public(), address, rights: Vec::new() }
}

fn charter(replicas: u32, writers: u32) -> Charter {
    let gateway = |id, access| {
        (id, Member { address: None, rights: vec![(access, b"l:".to_vec())], ..replica(id) })
    };
    let members = (0..replicas)
        .map(|id| (id, replica(id)))
        .chain((WRITER..WRITER + writers).map(|id| gateway(id, Access::Write)))
        .chain([gateway(APPENDER, Access::Append)]);
    Charter {
        space: [7; 32],
        origin: None,
        name: "ledger".into(),
        version: 1,
        rules: 1,
        profile: Profile::Simulation,
        prefix: b"l:".to_vec(),
        timeout_ms: 500,
        bytes_max: 16 << 20,
        members: members.collect(),
    }
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

fn command(line: &str) -> Vec<u8> {
    Request::Command(words(line)).encode(Proto::Resp2)
}

/// Appends `pattern` to `start` once for each number, which replaces its `#`.
fn repeated(start: &str, pattern: &str, numbers: std::ops::Range<u64>) -> String {
    numbers.fold(start.to_owned(), |line, n| line + " " + &pattern.replace('#', &n.to_string()))
}

/// Reads a number from the environment, for longer runs.
fn knob(name: &str, usual: u64) -> u64 {
    std::env::var(name).map_or(usual, |text| text.parse().unwrap())
}
