use std::collections::BTreeSet;

use quorate_resp::{ReplyDecoder, Value};

use super::*;
use crate::bench::client::key;

const ENTRY: &[u8] = b"*1\r\n*2\r\n$6\r\nevents\r\n*1\r\n*2\r\n$3\r\n7-1\r\n*0\r\n";

/// Returns the words of each command of a round trip.
fn sent(encoder: &mut Encoder, operation: Operation, index: usize, seed: u64) -> Vec<Vec<String>> {
    let (bytes, count) = encoder.encode(Trip { operation, index, seed, previous: ENTRY });
    let mut decoder = ReplyDecoder::default();
    decoder.feed(bytes);
    let word = |word| match word {
        Value::Bulk(bytes) => String::from_utf8(bytes).unwrap(),
        other => panic!("{other:?}"),
    };
    let mut commands = Vec::new();
    while let Some(Value::Array(words)) = decoder.next_value().unwrap() {
        commands.push(words.into_iter().map(word).collect());
    }
    assert_eq!(commands.len(), count);
    commands
}

#[test]
fn exactly_the_round_trips_that_write_wait_for_a_replica() {
    let reads = ["GET", "MGET", "HGETALL", "WATCH", "PUBLISH"];
    for Mix { name, operation, .. } in MIXES {
        for index in 0..operation.round_trips() {
            let mut expected = sent(&mut Encoder::new(0, KEYS, false), operation, index, 1);
            if expected.iter().any(|words| !reads.contains(&words[0].as_str())) {
                let waits = ["WAIT 1 0", "WAITAOF 1 1 0"];
                expected.extend(waits.map(|line| line.split(' ').map(String::from).collect()));
            }
            let waiting = sent(&mut Encoder::new(0, KEYS, true), operation, index, 1);
            assert_eq!(waiting, expected, "{name}, round trip {index}");
        }
    }
}

#[test]
fn a_transfer_changes_the_accounts_that_it_watched() {
    let mut encoder = Encoder::new(0, KEYS, false);
    let [watch, read, change] = [0, 1, 2].map(|at| sent(&mut encoder, Operation::Transfer, at, 9));
    let (from, to) = (watch[0][1].as_str(), watch[0][2].as_str());
    assert_ne!(from, to);
    assert_eq!(read, [["GET", from], ["GET", to]]);
    assert_eq!(change.concat(), ["MULTI", "DECR", from, "INCR", to, "EXEC"]);
    assert_ne!(sent(&mut encoder, Operation::Transfer, 0, 10), watch);
}

#[test]
fn keys_are_drawn_from_those_that_are_loaded() {
    for (loaded, among) in [(12, KEYS), (KEYS, 12)] {
        let mget = Operation::Mget { keys: 300, among };
        let words = sent(&mut Encoder::new(0, loaded, false), mget, 0, 1).remove(0);
        assert_eq!(words.len(), 301);
        let drawn: BTreeSet<_> = words.into_iter().skip(1).collect();
        assert_eq!(drawn, (0..12).map(key).collect());
    }
}

#[test]
fn the_entry_that_was_read_is_acknowledged() {
    let commands = sent(&mut Encoder::new(0, KEYS, false), Operation::Stream, 2, 1);
    assert_eq!(commands, [["XACK", STREAM, GROUP, "7-1"]]);
}

#[test]
fn errors_are_found_at_any_depth_and_a_failed_watch_is_a_retry() {
    assert_eq!(setback(b"-ERR no\r\n"), Some(Setback::Error("ERR no".into())));
    assert_eq!(setback(b"*2\r\n+OK\r\n-OOM\r\n"), Some(Setback::Error("OOM".into())));
    assert_eq!(setback(b"*-1\r\n"), Some(Setback::Retry));
    assert_eq!(setback(b"*3\r\n$-1\r\n:-1\r\n$4\r\n-ERR\r\n"), None);
}
