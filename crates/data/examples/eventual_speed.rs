//! What a write costs in an eventual space: `cargo run --release -p quorate-data --example eventual_speed`.
//!
//! Two copies in one thread, without a node: the first executes commands and the second merges them.
//! Each 1,000 writes they tell each other what they have, and settle.

use quorate_data::Keyspace;
use quorate_data::testing::Harness;
use std::time::{Duration, Instant};

const WRITES: usize = 400_000;

fn copy(me: u16) -> Harness {
    let mut harness = Harness::new(1);
    harness.db.shard(0).become_copy(me);
    harness
}

fn merge(copy: &mut Harness, batch: &[u8]) {
    let index = copy.index;
    copy.db.shard(0).replay(index, batch).expect("it is the next one");
    copy.index += 1;
}

/// The mean time of a call.
fn mean(total: Duration) -> u128 {
    total.as_nanos() / WRITES as u128
}

fn main() {
    let value = "value-of-32-bytes-0123456789abcd";
    let lines: [(&str, &dyn Fn(usize) -> String); 5] = [
        ("SET, 10,000 keys", &|n| format!("SET key:{n} {value}")),
        ("INCR, 10,000 keys", &|n| format!("INCR key:{n}")),
        ("INCR, one key", &|_| "INCR key".to_owned()),
        ("HSET, 10,000 fields", &|n| format!("HSET hash field:{n} {value}")),
        ("SADD, 10,000 members", &|n| format!("SADD set member:{n}")),
    ];
    println!("| ns a write | elsewhere | at its copy | merged at another | settled |");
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
        let (mut one, mut other) = (copy(0), copy(1));
        one.change(0, |keyspace| keyspace.follow_roster(1, &[0, 1]));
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
                one.db.shard(0).settle_copies(usize::MAX);
                settling += start.elapsed();
                other.db.shard(0).settle_copies(usize::MAX);
            }
        }
        let times = [strong, own, merging, settling].map(mean);
        println!("| {name} | {} | {} | {} | {} |", times[0], times[1], times[2], times[3]);
    }
}
