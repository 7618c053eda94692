//! The random sequences through a byzantine space, without the commands that such a space refuses.

use super::generate::{Step, Words, sequence};
use super::{Pair, words};
use crate::support::byzantine::Ledger;
use crate::support::{Client, Redis, seed};

const SEQUENCES: u64 = 60;

/// Beginnings of the names of commands that are refused, or that may block.
const REFUSED: [&str; 11] = [
    "BL",
    "BR",
    "BZ",
    "EVAL",
    "FCALL",
    "GEODIST",
    "GEORADIUS",
    "GEOSEARCH",
    "MEMORY",
    "MOVE",
    "OBJECT",
];

#[test]
#[ignore = "needs redis-server"]
fn replies_of_a_byzantine_space_are_those_of_redis() {
    let (redis, ledger, first) = (Redis::start(), Ledger::start("k", &[]), seed());
    let (mut parser, mut compared) = (redis.client(), 0);
    for seed in (0..SEQUENCES).map(|nth| first.wrapping_add(nth)) {
        let mut pair = Pair { ours: ledger.client(), theirs: redis.client(), queued: None };
        let sequence = sequence(seed);
        for client in [&mut pair.ours, &mut pair.theirs] {
            client.line(if sequence.resp3 { "HELLO 3" } else { "HELLO 2" });
        }
        let mut steps = Vec::new();
        for mut step in sequence.steps {
            step.words.iter_mut().filter(|it| *it == b"{k1}6").for_each(|it| *it = b"k6".into());
            if !is_supported(&step.words, &mut parser) {
                continue;
            }
            // A checkpoint aborts transactions that watch an absent key.
            for key in step.words[1..].iter().filter(|_| step.words[0] == b"WATCH") {
                let words = vec![b"SETNX".into(), key.clone(), b"1".into()];
                steps.push(Step { words, pipelined: true });
            }
            steps.push(step);
        }
        steps.push(Step { words: words("DISCARD"), pipelined: true });
        compared += steps.len() as u64;
        let result = pair.play(&steps).and_then(|()| pair.compare_keys("k*"));
        let result = result.and_then(|()| pair.exchange(&[words("DEL k1 k2 k3 k4 k5 k6")]));
        if let Err(it) = result {
            let command = it.words.join(&b' ');
            panic!("seed {seed}: {}: {:?} != {:?}", command.escape_ascii(), it.ours, it.theirs);
        }
    }
    assert!(compared > 30 * SEQUENCES, "only {compared} commands were compared");
}

fn is_supported(command: &Words, parser: &mut Client) -> bool {
    let name = String::from_utf8_lossy(&command[0]).to_uppercase();
    let has = |word: &[u8]| command[1..].iter().any(|it| it.eq_ignore_ascii_case(word));
    if ["MULTI", "EXEC", "DISCARD", "UNWATCH"].contains(&&*name) {
        return true;
    } else if REFUSED.iter().any(|start| name.starts_with(start))
        || has(b"BLOCK")
        || has(b"DB")
        || name.starts_with("SORT") && (has(b"BY") || has(b"GET"))
    {
        return false;
    }
    let keys = parser.call(&[words("COMMAND GETKEYS"), command.clone()].concat());
    !keys.is_error()
        && !keys.items().is_empty()
        && keys.items().iter().all(|key| matches!(key.bytes(), [b'k', b'1'..=b'6']))
}
