//! A seeded random load of Redis 7.2's write commands.
//!
//! The templates are the `fill` and `follow` lines of `crates/data/src/commands/examples.txt`, which
//! explains their syntax.

use crate::support::Client;
use quorate_base::Prng;
use quorate_data::testing::examples::{self, ANY_GROUP, RARE_GROUP};
use std::collections::BTreeSet;

pub(super) const DATABASES: [&str; 3] = ["0", "0", "3"];

/// `like:` is an eventual space, which cannot hold streams.
const PREFIXES: [&str; 5] = ["\0db1", "{a}", "like:{a}", "like:b", "like:c"];
const STRONG_PREFIXES: usize = 2;

const VALUES: [&str; 7] = [
    "1",
    "2",
    "-7",
    "a",
    "",
    "b\0\r\n",
    "a-value-that-is-longer-than-what-the-compact-encodings-of-redis-hold-inline",
];

/// The groups and templates of the writes that are not data commands.
const SERVER_COMMANDS: [(&str, &str); 6] = [
    ("string", "EVAL redis.call('incr',KEYS[1])redis.call('del',KEYS[2]) 2 K K"),
    (ANY_GROUP, "SELECT D"),
    (RARE_GROUP, "SWAPDB 0 3"),
    (RARE_GROUP, "FUNCTION LOAD REPLACE LIBRARY"),
    (RARE_GROUP, "FUNCTION DELETE,lib|FLUSH"),
    (RARE_GROUP, "PUBLISH V V"),
];

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

/// Sends `count` commands or transactions. Some fail at the source, which then replicates nothing.
pub(super) fn run(source: &mut Client, random: &mut Prng, count: usize) {
    for _ in 0..count {
        let len = if random.below(10) == 0 { 3 } else { 1 };
        let commands: Vec<_> = (0..len).map(|_| draw(source, random)).collect();
        if len > 1 {
            source.line("MULTI");
        }
        for words in commands {
            source.call(&words);
        }
        if len > 1 {
            source.line("EXEC");
        }
    }
}

fn draw(source: &mut Client, random: &mut Prng) -> Vec<Vec<u8>> {
    let (group, template) = draw_template(random);
    let prefixes = if group.ends_with("stream") || group == "timed-hash" {
        &PREFIXES[..STRONG_PREFIXES]
    } else {
        &PREFIXES
    };
    let key = |random: &mut Prng| format!("{}{group}", pick(random, prefixes));
    let mut words = Vec::new();
    for part in template.split_whitespace() {
        let choice = pick(random, &Vec::from_iter(part.split('|')));
        for word in choice.split_terminator(|letter| letter == ',' && part.contains('|')) {
            words.push(match word {
                "K" => key(random).into(),
                "V" => pick(random, &VALUES).into(),
                "N" => random.below(5).to_string().into(),
                "I" => (random.below(9) as i64 - 4).to_string().into(),
                "D" => pick(random, &DATABASES).into(),
                "DUMPED" => source.call(&["DUMP", &key(random)]).bytes().to_vec(),
                "LIBRARY" => LIBRARY.into(),
                word => word.into(),
            });
        }
    }
    words
}

/// Returns a group of keys, and a template to apply to them.
fn draw_template(random: &mut Prng) -> (&'static str, &'static str) {
    let entries = || examples::all().iter();
    let fills = Vec::from_iter(entries().flat_map(|entry| &entry.fills));
    let others = Vec::from_iter(entries().flat_map(|entry| &entry.follows).chain(&SERVER_COMMANDS));
    let groups = BTreeSet::from_iter(fills.iter().map(|(group, _)| *group));
    let group = pick(random, &Vec::from_iter(groups));
    let (mut templates, wanted) = match random.below(100) {
        0 => (others, RARE_GROUP),
        1..20 => (others, ANY_GROUP),
        20..50 => (fills, group),
        _ => (others, group),
    };
    templates.retain(|(group, _)| *group == wanted);
    (group, pick(random, &templates).1)
}

fn pick<T: Copy>(random: &mut Prng, from: &[T]) -> T {
    from[random.below(from.len() as u64) as usize]
}
