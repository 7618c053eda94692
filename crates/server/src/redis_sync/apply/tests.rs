use super::*;
use std::io::Read as _;
use std::net::TcpListener;

/// Returns an applier and the socket that mocks its node.
fn pair(in_cluster: bool) -> (Applier, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let ours = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (node, _) = listener.accept().unwrap();
    (Applier::new(Trusted::with(ours), Target::new(in_cluster, Vec::new()), false).unwrap(), node)
}

fn command(line: &str, reached: u64) -> Command {
    let words: Vec<&str> = line.split(' ').collect();
    let mut bytes = Vec::new();
    write_request(&mut bytes, &words);
    Command { about: line.into(), bytes, reached: Some(reached), ..Command::default() }
}

/// Asserts that the node receives `lines`, then sends `replies`.
#[track_caller]
fn expect(node: &mut TcpStream, lines: &[&str], replies: &str) {
    let wanted: Vec<u8> = lines.iter().flat_map(|line| command(line, 0).bytes).collect();
    let mut got = vec![0; wanted.len()];
    node.read_exact(&mut got).unwrap();
    assert_eq!(String::from_utf8_lossy(&got), String::from_utf8_lossy(&wanted));
    node.write_all(replies.replace('|', "\r\n").as_bytes()).unwrap();
}

/// Queues commands so that they form one round.
fn push(applier: &mut Applier, node: &mut TcpStream, lines: &[&str]) {
    // The others accumulate while this command is in flight.
    applier.push(command("INCR first", 1)).unwrap();
    expect(node, &["SELECT 0"], "+OK|");
    expect(node, &["INCR first"], "");
    lines.iter().zip(2..).for_each(|(line, at)| applier.push(command(line, at)).unwrap());
    node.write_all(b":1\r\n").unwrap();
}

#[test]
fn errors_are_found_in_transactions() {
    assert_eq!(error_in(b"+OK\r\n"), None);
    assert_eq!(error_in(b"-ERR no\r\n").as_deref(), Some(&b"ERR no"[..]));
    assert_eq!(error_in(b"*2\r\n:1\r\n-ERR no\r\n").as_deref(), Some(&b"ERR no"[..]));
    assert_eq!(error_in(b"*2\r\n:1\r\n*1\r\n$4\r\n-ERR\r\n"), None);
}

#[test]
fn what_was_not_executed_is_sent_again_in_its_order() {
    let (mut applier, mut node) = pair(true);
    push(&mut applier, &mut node, &["INCR a", "INCR b", "INCR c", "INCR a"]);
    let replies = "-UNKNOWN 1-a-1 maybe|-UNKNOWN 2-a-1 maybe|:1|-NOQUORUM no|";
    expect(&mut node, &["INCR a", "INCR b", "INCR c", "INCR a"], replies);
    expect(&mut node, &["QUORATE OUTCOME 1-a-1"], "-NOQUORUM no|");
    expect(&mut node, &["QUORATE OUTCOME 1-a-1"], "*1|$12|NOT-EXECUTED|");
    expect(&mut node, &["QUORATE OUTCOME 2-a-1"], "*2|$8|EXECUTED|:1|");
    // A later command waits for the retries.
    applier.push(command("INCR b", 6)).unwrap();
    expect(&mut node, &["INCR a", "INCR a"], ":1|-TRYAGAIN no|");
    expect(&mut node, &["INCR a"], ":2|");
    expect(&mut node, &["INCR b"], "-WRONGTYPE it is none|");
    assert_eq!(applier.drain(), Ok(()));
    assert_eq!(applier.queue().progress(), (6, 1));
}

#[test]
fn what_cannot_be_decided_ends_it() {
    // The second was executed, and the first was not.
    let (mut applier, mut node) = pair(true);
    push(&mut applier, &mut node, &["INCR a", "INCR a"]);
    expect(&mut node, &["INCR a", "INCR a"], "-NOQUORUM no|:1|");
    assert!(applier.drain().unwrap_err().contains("order"));

    let (mut applier, mut node) = pair(true);
    push(&mut applier, &mut node, &["INCR a"]);
    expect(&mut node, &["INCR a"], "-UNKNOWN 1-a-1 maybe|");
    expect(&mut node, &["QUORATE OUTCOME 1-a-1"], "*1|$9|FORGOTTEN|");
    assert!(applier.drain().unwrap_err().starts_with("UNKNOWN"));
    assert_eq!(applier.queue().progress(), (1, 0));
}

#[test]
fn copies_of_keys_may_be_repeated() {
    let (mut applier, mut node) = pair(true);
    applier.push(Command { is_copy: true, ..command("RESTORE a", 1) }).unwrap();
    expect(&mut node, &["SELECT 0"], "-NOQUORUM no|");
    expect(&mut node, &["SELECT 0"], "+OK|");
    expect(&mut node, &["RESTORE a"], "-UNKNOWN 1-a-1 maybe|");
    expect(&mut node, &["QUORATE OUTCOME 1-a-1"], "*1|$9|FORGOTTEN|");
    expect(&mut node, &["RESTORE a"], "+OK|");
    assert_eq!(applier.drain(), Ok(()));
}

#[test]
fn a_round_over_several_slots_is_a_transaction_and_is_halved_if_that_fails() {
    let (mut applier, mut node) = pair(true);
    let lines = ["INCR a", "RENAME a b", "INCR b", "PUBLISH c d", "FLUSHALL"];
    let transaction = |count| [&["MULTI"], &lines[..count], &["EXEC"]].concat();
    push(&mut applier, &mut node, &lines);
    expect(&mut node, &transaction(4), "+OK|+QUEUED|+QUEUED|+QUEUED|+QUEUED|-EXECABORT too large|");
    expect(&mut node, &transaction(2), "+OK|+QUEUED|+QUEUED|-UNKNOWN 1-a-1 maybe|");
    expect(&mut node, &["QUORATE OUTCOME 1-a-1"], "*2|$8|EXECUTED|*2|-ERR no|+OK|");
    expect(&mut node, &lines[2..4], ":2|:0|");
    expect(&mut node, &lines[4..], "+OK|");
    assert_eq!((applier.drain(), applier.queue().progress()), (Ok(()), (6, 1)));
}

#[test]
fn somebody_who_stops_it_does_not_wait_for_a_cluster_without_majority() {
    let (mut applier, mut node) = pair(true);
    push(&mut applier, &mut node, &["INCR a"]);
    applier.queue().hurry();
    expect(&mut node, &["INCR a"], "-NOQUORUM no|");
    assert_eq!(applier.drain(), Err("NOQUORUM no".into()));
}

#[test]
fn writes_that_reached_only_some_shards_are_repeated() {
    let (mut applier, mut node) = pair(true);
    push(&mut applier, &mut node, &["MSET a 1 b 2", "FLUSHALL", "INCR a"]);
    for (line, error) in [
        ("MSET a 1 b 2", "-UNKNOWN PARTIAL maybe|"),
        ("FLUSHALL", "-UNKNOWN FLUSH maybe|"),
        ("INCR a", "-EVENTUAL The write was not executed|"),
    ] {
        expect(&mut node, &[line], error);
        expect(&mut node, &[line], "+OK|");
    }
    assert_eq!(applier.drain(), Ok(()));
    assert_eq!(applier.queue().progress(), (4, 0));
}
