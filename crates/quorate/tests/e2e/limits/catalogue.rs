//! Every example of every command, on large keys and with its arguments inflated, on nodes that the kernel
//! kills beyond 256 MiB.

use crate::support::capped::Capped;
use crate::support::{Client, Node, TIMEOUT, alone};
use quorate_data::testing::examples;
use std::time::Duration;

/// The examples' keys: how to measure each, and a command that adds the element `#` with the padding `@`.
const KEYS: [(&str, &str); 7] = [
    ("HLEN h", "HSET h # @"),
    ("LLEN l", "RPUSH l #@"),
    ("SCARD m", "SADD m #@"),
    ("ZCARD z", "ZADD z # #@"),
    ("ZCARD g", "GEOADD g 13.# 38.# #@"),
    ("XLEN t", "XADD t * f @"),
    ("STRLEN s", "APPEND s @"),
];

const NUMBERS: [&str; 4] = ["0", "-1", "4000000000", "-4000000000"];

/// Just below the longest member, and the longest argument.
const LONG_BYTES: [usize; 2] = [11 << 19, 11 << 20];

/// Just below the most arguments.
const REPEATS: usize = 200_000;

#[test]
#[ignore = "long"]
fn every_command_gets_an_answer_on_one_node() {
    sweep(1, (300, 100_000));
    sweep(1, (200_000, 10));
}

#[test]
#[ignore = "long"]
fn every_command_gets_an_answer_on_three_nodes() {
    sweep(3, (300, 100_000));
    sweep(3, (200_000, 10));
}

/// `size` is the number of elements in each key, and their length.
fn sweep(nodes: usize, size: (usize, usize)) {
    let _turn = alone();
    let (mut capped, mut failures) =
        (Capped::to_memory(nodes, 256, &["--shards", "1"]), Vec::new());
    for entry in examples::all() {
        let calls = entry.calls.iter().flat_map(|script| examples::commands(script));
        let is_own = |line: &&str| {
            line.split(' ').next().is_some_and(|it| it.eq_ignore_ascii_case(&entry.name))
        };
        let Some(line) = calls.filter(is_own).max_by_key(|it| it.len()) else { continue };
        fill(&capped, size);
        for args in variants(&Vec::from_iter(line.split(' '))) {
            let short = Vec::from_iter(args.iter().take(12).map(|it| &it[..it.len().min(20)]));
            let what = format!("{} ({} arguments)", short.join(" "), args.len());
            let begun = std::time::Instant::now();
            let may_block = ["bl", "br", "bz", "xread"].iter().any(|it| entry.name.starts_with(it));
            let timeout = if may_block { Duration::from_secs(1) } else { TIMEOUT };
            let mut client =
                Client::connect(capped.nodes[1 % nodes].address, timeout).expect(&what);
            let reply = client.try_call(&args);
            let is_alive = |node: &Node| {
                Client::connect(node.address, TIMEOUT)
                    .is_ok_and(|mut it| it.try_call(&["PING"]).is_ok())
            };
            // An error that quotes a long argument exceeds this client's limit.
            let is_answered =
                reply.err().is_none_or(|it| it.kind() == std::io::ErrorKind::InvalidData);
            if !(may_block || is_answered) || !capped.nodes.iter().all(is_alive) {
                failures.push(what.clone());
                capped.nodes.iter_mut().for_each(|node| drop(node.kill()));
                capped.nodes.iter_mut().for_each(Node::start_again);
            }
            capped.assert_serves(&what);
            println!("{what}: {:.1?}, {} failures so far", begun.elapsed(), failures.len());
        }
    }
    assert_eq!(failures, [""; 0], "these got no answer, or a node died of them");
}

/// Returns a command as it is, with extreme numbers, with a long argument, and with its end repeated.
fn variants(words: &[&str]) -> Vec<Vec<String>> {
    let with = |at: usize, word: &str| {
        let mut args = Vec::from_iter(words.iter().map(ToString::to_string));
        args[at] = word.into();
        args
    };
    let mut all = vec![with(0, words[0])];
    for at in (1..words.len()).filter(|at| words[*at].parse::<i64>().is_ok()) {
        all.extend(NUMBERS.map(|number| with(at, number)));
    }
    if words.len() > 1 {
        all.extend(LONG_BYTES.map(|len| with(words.len() - 1, &"x".repeat(len))));
        // As a pattern, it is matched with or added to every element.
        all.push(with(words.len() - 1, &format!("*{}", "x".repeat(1 << 20))));
    }
    for count in (1..=2).filter(|count| *count < words.len()) {
        let end = words[words.len() - count..].iter().cycle().take(REPEATS);
        all.push(words.iter().chain(end).map(ToString::to_string).collect());
    }
    all
}

/// Restores the keys that the last command has damaged.
fn fill(capped: &Capped, (elements, bytes): (usize, usize)) {
    let (mut client, padding) = (capped.client(0), "p".repeat(bytes));
    for (measure, add) in KEYS {
        let key = &measure[measure.len() - 1..];
        if client.line(measure).number() >= Some(elements as i64 / 2) {
            continue;
        }
        client.line(&format!("DEL {key}"));
        for line in examples::setup().filter(|it| it.split(' ').any(|word| word == key)) {
            client.line(line);
        }
        for batch in Vec::from_iter(0..elements).chunks(1_000) {
            for n in batch {
                let line = add.replace('#', &n.to_string()).replace('@', &padding);
                client.queue(&Vec::from_iter(line.split(' ')));
            }
            client.flush().expect("the node answers");
            batch.iter().for_each(|_| _ = client.read().expect("the node answers"));
        }
    }
}
