//! What a write costs in an eventual space: `cargo run --release -p quorate-data --example eventual_speed`.
//!
//! Two replicas in one thread, without a node: the first executes commands and the second merges
//! them. Every 1,000 writes they acknowledge and compact. Memory is measured as process growth, on
//! Linux only.

use quorate_data::Keyspace;
use quorate_data::testing::Harness;
use std::time::{Duration, Instant};

const WRITES: usize = 400_000;

fn replica(me: u16) -> Harness {
    let mut harness = Harness::new(1);
    harness.db.shard(0).become_eventual(me);
    harness
}

fn merge(replica: &mut Harness, batch: &[u8]) {
    let index = replica.index;
    replica.db.shard(0).replay(index, batch).expect("it is the next one");
    replica.index += 1;
}

/// The mean time of a call.
fn mean(total: Duration) -> u128 {
    total.as_nanos() / WRITES as u128
}

fn main() {
    // Measure memory first, before there is freed memory to reuse.
    memory();
    println!();
    time();
}

fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|kib| kib.split_whitespace().next()?.parse().ok()).unwrap_or(0) * 1024
}

fn memory() {
    println!("| bytes | in memory: at rest | uncompacted | backlog on disk |");
    println!("|---|---:|---:|---:|");
    let mut kept = Vec::new();
    for (name, line) in [
        ("a key of 10 bytes with 32", "SET key:# value-of-32-bytes-0123456789abcd"),
        ("a field of 12 bytes with 32", "HSET hash field:# value-of-32-bytes-0123456789abcd"),
        ("a member of 13 bytes", "SADD set member:#"),
    ] {
        let mut unsettled = replica(0);
        unsettled.change(0, |keyspace| keyspace.follow_roster(1, &[0, 1], &[]));
        let [plain, unsettled] = [Harness::new(1), unsettled].map(|mut harness| {
            let (before, mut logged) = (resident_bytes(), 0);
            for n in 0..WRITES {
                harness.run(&line.replace('#', &format!("{n:06}")));
                logged += std::mem::take(&mut harness.batches[0]).len();
            }
            kept.push(harness);
            ((resident_bytes() - before) / WRITES, logged / WRITES)
        });
        // Without a flush the batches are still in memory.
        println!("| {name} | {} | {} | {} |", plain.0, unsettled.0 - unsettled.1, unsettled.1);
    }
}

fn time() {
    let value = "value-of-32-bytes-0123456789abcd";
    let lines: [(&str, &dyn Fn(usize) -> String); 5] = [
        ("SET, 10,000 keys", &|n| format!("SET key:{n} {value}")),
        ("INCR, 10,000 keys", &|n| format!("INCR key:{n}")),
        ("INCR, one key", &|_| "INCR key".to_owned()),
        ("HSET, 10,000 fields", &|n| format!("HSET hash field:{n} {value}")),
        ("SADD, 10,000 members", &|n| format!("SADD set member:{n}")),
    ];
    println!("| ns per write | strong space | local write | merge | compaction |");
    println!("|---|---:|---:|---:|---:|");
    for (name, line) in lines {
        let lines: Vec<String> = (0..10_000).map(line).collect();
        let words: Vec<Vec<&[u8]>> =
            lines.iter().map(|line| line.split(' ').map(str::as_bytes).collect()).collect();
        let line = |n: usize| words[n * 7919 % 10_000].as_slice();
        let mut plain = Harness::new(1);
        let start = Instant::now();
        for n in 0..WRITES {
            plain.run_args(line(n));
        }
        let strong = start.elapsed();
        let (mut one, mut other) = (replica(0), replica(1));
        one.change(0, |keyspace| keyspace.follow_roster(1, &[0, 1], &[]));
        merge(&mut other, &std::mem::take(&mut one.batches[0]));
        let (mut own, mut merging, mut settling) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
        for n in 0..WRITES {
            let start = Instant::now();
            one.run_args(line(n));
            own += start.elapsed();
            let batch = std::mem::take(&mut one.batches[0]);
            let start = Instant::now();
            merge(&mut other, &batch);
            merging += start.elapsed();
            if n % 1000 == 999 {
                other.change(0, Keyspace::acknowledge);
                let known = std::mem::take(&mut other.batches[0]);
                merge(&mut one, &known);
                let start = Instant::now();
                one.db.shard(0).compact_stable(usize::MAX);
                settling += start.elapsed();
                other.db.shard(0).compact_stable(usize::MAX);
            }
        }
        let times = [strong, own, merging, settling].map(mean);
        println!("| {name} | {} | {} | {} | {} |", times[0], times[1], times[2], times[3]);
    }
}
