//! The loads of the `backlogs` family: a scheduler's sorted set and a capped stream.

use std::io;

use quorate_base::Prng;
use quorate_resp::{Value, write_request};

use crate::bench::client::{Client, value};

/// Fills both collections with `count` elements of 100 bytes.
pub(super) fn load(port: u16, count: u64) -> io::Result<()> {
    let mut client = Client::connect(port)?;
    for first in (0..count).step_by(500) {
        let (numbers, mut batch) = (first..count.min(first + 500), Vec::new());
        for number in numbers.clone() {
            schedule(&mut batch, number, number);
            append(&mut batch, count);
        }
        exchange(&mut client, &batch, 2 * numbers.count())?;
    }
    Ok(())
}

/// Takes the first due job, and schedules a later one.
pub(super) fn poll(client: &mut Client, prng: &mut Prng, count: u64) -> io::Result<()> {
    let due =
        client.ask(&["ZRANGEBYSCORE", "jobs", "-inf", "1e15", "WITHSCORES", "LIMIT", "0", "1"])?;
    let unexpected = || io::Error::other(format!("unexpected reply {due:?}"));
    let Value::Array(items) = &due else { return Err(unexpected()) };
    let [Value::Bulk(job), Value::Bulk(score)] = &items[..] else { return Err(unexpected()) };
    let score: f64 = String::from_utf8_lossy(score).parse().map_err(|_| unexpected())?;
    let mut batch = Vec::new();
    write_request(&mut batch, &[&b"ZREM"[..], b"jobs", job]);
    schedule(&mut batch, score as u64 + count, prng.next_u64());
    exchange(client, &batch, 2)
}

/// Adds `entries` to the stream, each of which displaces the oldest of `count`.
pub(super) fn add_capped(client: &mut Client, entries: usize, count: u64) -> io::Result<()> {
    let mut batch = Vec::new();
    (0..entries).for_each(|_| append(&mut batch, count));
    exchange(client, &batch, entries)
}

fn schedule(batch: &mut Vec<u8>, score: u64, job: u64) {
    write_request(batch, &[&b"ZADD"[..], b"jobs", score.to_string().as_bytes(), &payload(job)]);
}

fn append(batch: &mut Vec<u8>, count: u64) {
    let entry = payload(batch.len() as u64);
    write_request(
        batch,
        &[&b"XADD"[..], b"events", b"MAXLEN", count.to_string().as_bytes(), b"*", b"f", &entry],
    );
}

fn payload(number: u64) -> Vec<u8> {
    value(number).into_iter().cycle().take(100).collect()
}

fn exchange(client: &mut Client, batch: &[u8], replies: usize) -> io::Result<()> {
    client.send(batch)?;
    (0..replies).try_for_each(|_| match client.receive()? {
        Value::Int(1) | Value::Bulk(_) => Ok(()),
        other => Err(io::Error::other(format!("unexpected reply {other:?}"))),
    })
}
