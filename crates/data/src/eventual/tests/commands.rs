//! Random commands and their intents, given the author's `View`.

use super::model::{Intent, NEVER, Part, View, integer, score};
use crate::testing::examples::{Merge, merges};
use crate::value::entry::Kind;
use crate::value::long_double::LongDouble;
use quorate_base::{Millis, Prng};

/// What a command means to do, key by key.
pub(super) type Intents = Vec<(String, Part, Intent)>;

/// Key name prefixes by type. Keys shared between types use "k".
const LETTERS: [&str; 5] = ["s", "h", "l", "m", "z"];

/// Which commands a history has.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Mix {
    /// Modelled commands, with separate keys per type.
    SeparateKeys,
    /// Modelled commands, with keys shared between types.
    SharedKeys,
    /// All mergeable commands. There is no model: replicas only have to converge.
    Every,
}

/// A command line. `next` numbers the elements of lists, so that no two are the same.
pub(super) fn random(prng: &mut Prng, mix: Mix, next: &mut usize) -> String {
    if mix == Mix::Every {
        let all = Vec::from_iter(merges());
        let Merge { before, here, there, .. } = *all[prng.below(all.len() as u64) as usize];
        let lines: Vec<&str> = before.split(';').map(str::trim).chain([here, there]).collect();
        // Some examples begin with nothing.
        return match lines[prng.below(lines.len() as u64) as usize] {
            "" => here.to_owned(),
            line => line.to_owned(),
        };
    }
    let mut pick = |below: u64| prng.below(below);
    let (number, name, by, ms) = (pick(2), pick(3), pick(9) as i64 - 4, 1 + pick(40));
    let key = |letter: &str, number: u64| {
        let letter = if mix == Mix::SharedKeys { "k" } else { letter };
        format!("{letter}{number}")
    };
    let [string, hash, list, set, zset] = LETTERS.map(|letter| key(letter, number));
    let [any, other] = [(); 2].map(|()| key(LETTERS[pick(5) as usize], pick(2)));
    let value = if pick(6) == 0 { "text".to_owned() } else { pick(90).to_string() };
    let decimal = ["0.1", "0.3", "-0.7", "1e-3", "2"][pick(5) as usize];
    let old = format!("e{}", pick(1 + *next as u64));
    let mut new = || {
        *next += 1;
        format!("e{next}")
    };
    match pick(47) {
        0 | 1 => format!("SET {string} {value}"),
        2 => format!("SET {string} {value} PX {ms}"),
        3 => format!("SET {string} {value} KEEPTTL"),
        4..=6 => format!("INCRBY {string} {by}"),
        7 => format!("INCRBYFLOAT {string} {decimal}"),
        8 => format!("APPEND {string} {name}"),
        9 => format!("SETRANGE {string} 1 {name}"),
        10 | 11 => format!("HSET {hash} f{name} {value}"),
        12 | 13 => format!("HINCRBY {hash} f{name} {by}"),
        14 => format!("HINCRBYFLOAT {hash} f{name} {decimal}"),
        15 => format!("HDEL {hash} f{name}"),
        16 | 17 => format!("SADD {set} {name}"),
        18 => format!("SADD {set} {name} {}x", pick(3)),
        19 => format!("SREM {set} {name}"),
        20 | 21 => format!("ZADD {zset} {by} {name}"),
        22 | 23 => format!("ZINCRBY {zset} {decimal} {name}"),
        24 => format!("ZREM {zset} {name}"),
        25..=27 => format!("RPUSH {list} {} {} {}", new(), new(), new()),
        28 => format!("LPUSH {list} {} {}", new(), new()),
        29 => format!("LINSERT {list} BEFORE {old} {}", new()),
        30 | 31 => format!("LREM {list} 0 {old}"),
        32 | 33 => format!("PEXPIRE {any} {ms}"),
        34 => format!("PERSIST {any}"),
        35 | 36 => format!("RENAME {any} {other}"),
        37 => "FLUSHALL".to_owned(),
        38 | 39 => format!("ZADD {zset} GT {by} {name}"),
        40 => format!("ZADD {zset} LT {by} {name}"),
        41 => format!("SET {string} {value} PX {ms}"),
        42 => format!("PEXPIRE {any} {}", 10 * ms),
        _ => format!("DEL {any}"),
    }
}

/// Returns the intents of a command, given its author's view at `now`.
pub(super) fn intents(line: &str, view_of: impl Fn(&str) -> Option<View>, now: Millis) -> Intents {
    let words: Vec<&str> = line.split(' ').collect();
    let remove = |key: &str| (key.to_owned(), Part::All, Intent::Remove);
    if words[0] == "FLUSHALL" {
        let letters = LETTERS.iter().chain(&["k"]);
        let keys: Vec<String> =
            letters.flat_map(|letter| [0, 1].map(|number| format!("{letter}{number}"))).collect();
        let is_empty = keys.iter().all(|key| view_of(key).is_none());
        // This also discards the TTLs of deleted keys.
        return keys.iter().filter(|_| !is_empty).map(|key| remove(key)).collect();
    }
    let (key, seen) = (words[1], view_of(words[1]));
    let live = seen.as_ref().filter(|view| view.expiry.is_none_or(|at| at > now));
    let mut all = Intents::new();
    // A write removes an expired key, but these commands check first and do nothing.
    let looks = matches!(
        words[0],
        "PEXPIRE" | "PERSIST" | "LREM" | "RENAME" | "HDEL" | "SREM" | "ZREM" | "LINSERT"
    );
    if !looks && seen.is_some() && live.is_none() {
        all.push(remove(key));
    }
    if words[0] == "RENAME" {
        let target = |part: Part, intent: Intent| (words[2].to_owned(), part, intent);
        if let Some(view) = live.filter(|_| key != words[2]) {
            all.extend([remove(key), remove(words[2])]);
            all.extend(view.values.iter().map(|(sub, value)| {
                target(Part::Value(view.kind, sub.clone()), Intent::Put(value.clone()))
            }));
            let lifetime = match (view.kind, view.expiry) {
                (Kind::String, until) => Intent::LiveWithValue(until.unwrap_or(NEVER)),
                (_, until) => until.map_or(Intent::Inherit(NEVER), Intent::Live),
            };
            all.push(target(Part::Lifetime, lifetime));
        }
        return all;
    }
    let own = intents_on(&words, live, now);
    let puts =
        |part: &Part, intent: &Intent| matches!(part, Part::Value(..)) && *intent != Intent::Remove;
    let is_new = live.is_none() && own.iter().any(|(part, intent)| puts(part, intent));
    // Creating or emptying a key discards its earlier TTL.
    let removed = own.iter().filter(|(_, intent)| *intent == Intent::Remove).count();
    let is_emptied = removed > 0 && live.is_some_and(|view| view.values.len() == removed);
    if is_new || is_emptied {
        all.push((key.to_owned(), Part::Lifetime, Intent::Remove));
    }
    if !own.is_empty() && !is_emptied && own.iter().all(|(part, _)| matches!(part, Part::Value(..)))
    {
        let until = live.map_or(Some(NEVER), |view| view.expiry);
        all.extend(until.map(|until| (key.to_owned(), Part::Lifetime, Intent::Inherit(until))));
    }
    all.extend(own.into_iter().map(|(part, intent)| (key.to_owned(), part, intent)));
    all
}

/// Returns the intents of a single-key command, apart from creating or emptying the key.
fn intents_on(words: &[&str], view: Option<&View>, now: Millis) -> Vec<(Part, Intent)> {
    let fits = |kind: Kind| view.is_none_or(|view| view.kind == kind);
    let held = |sub: &str| view.and_then(|view| view.values.get(sub));
    let part = |kind: Kind, sub: &str| Part::Value(kind, sub.to_owned());
    let put = |kind: Kind, sub: &str, value: &[u8]| (part(kind, sub), Intent::Put(value.to_vec()));
    let live = |until: Millis| (Part::Lifetime, Intent::LiveWithValue(until));
    let expire = |until: Millis| (Part::Lifetime, Intent::Live(until));
    let after = |ms: &str| now + ms.parse::<Millis>().expect("a number");
    let is_integer = |sub: &str| held(sub).is_none_or(|held| integer(held).is_some());
    let is_number = |sub: &str| held(sub).is_none_or(|held| LongDouble::parse(held).is_some());
    let add = |kind: Kind, sub: &str, by: &str| {
        (part(kind, sub), Intent::Add(by.parse().expect("an integer")))
    };
    let add_decimal =
        |kind: Kind, sub: &str, by: &str| (part(kind, sub), Intent::AddDecimal(by.to_owned()));
    // Removing an absent element does nothing.
    let remove = |kind: Kind, sub: &str| {
        let is_there = fits(kind) && held(sub).is_some();
        Vec::from_iter(is_there.then(|| (part(kind, sub), Intent::Remove)))
    };
    match *words {
        ["SET", _, value] => vec![put(Kind::String, "", value.as_bytes()), live(NEVER)],
        ["SET", _, value, "PX", ms] => {
            vec![put(Kind::String, "", value.as_bytes()), live(after(ms))]
        }
        ["SET", _, value, "KEEPTTL"] => vec![put(Kind::String, "", value.as_bytes())],
        ["INCRBY", _, by] if fits(Kind::String) && is_integer("") => {
            vec![add(Kind::String, "", by)]
        }
        ["INCRBYFLOAT", _, by] if fits(Kind::String) && is_number("") => {
            vec![add_decimal(Kind::String, "", by)]
        }
        ["APPEND", _, more] if fits(Kind::String) => match held("") {
            Some(held) => vec![put(Kind::String, "", &[held, more.as_bytes()].concat())],
            None => vec![put(Kind::String, "", more.as_bytes()), live(NEVER)],
        },
        ["SETRANGE", _, "1", byte] if fits(Kind::String) => {
            let mut value = held("").cloned().unwrap_or_default();
            value.resize(value.len().max(2), 0);
            value[1] = byte.as_bytes()[0];
            let stays = view.is_none().then(|| live(NEVER));
            Vec::from_iter([put(Kind::String, "", &value)].into_iter().chain(stays))
        }
        ["HSET", _, field, value] if fits(Kind::Hash) => {
            vec![put(Kind::Hash, field, value.as_bytes())]
        }
        ["HINCRBY", _, field, by] if fits(Kind::Hash) && is_integer(field) => {
            vec![add(Kind::Hash, field, by)]
        }
        ["HINCRBYFLOAT", _, field, by] if fits(Kind::Hash) && is_number(field) => {
            vec![add_decimal(Kind::Hash, field, by)]
        }
        ["HDEL", _, field] => remove(Kind::Hash, field),
        ["SADD", _, ref members @ ..] if fits(Kind::Set) => {
            members.iter().map(|member| put(Kind::Set, member, b"")).collect()
        }
        ["SREM", _, member] => remove(Kind::Set, member),
        ["ZADD", _, score, member] if fits(Kind::Zset) => {
            let score: f64 = score.parse().expect("a number");
            vec![put(Kind::Zset, member, &score.to_le_bytes())]
        }
        ["ZADD", _, option, bound, member] if fits(Kind::Zset) => {
            let (bound, old) = (bound.parse().expect("a number"), held(member).map(|it| score(it)));
            let intent = match option {
                "GT" => old.is_none_or(|old| bound > old).then_some(Intent::AtLeast(bound)),
                _ => old.is_none_or(|old| bound < old).then_some(Intent::AtMost(bound)),
            };
            Vec::from_iter(intent.map(|intent| (part(Kind::Zset, member), intent)))
        }
        ["ZINCRBY", _, by, member] if fits(Kind::Zset) => vec![add_decimal(Kind::Zset, member, by)],
        ["ZREM", _, member] => remove(Kind::Zset, member),
        ["RPUSH" | "LPUSH", _, ref elements @ ..] if fits(Kind::List) => {
            elements.iter().map(|element| put(Kind::List, element, b"")).collect()
        }
        ["LINSERT", _, _, pivot, element] if fits(Kind::List) && held(pivot).is_some() => {
            vec![put(Kind::List, element, b"")]
        }
        ["LREM", _, _, element] => remove(Kind::List, element),
        ["PEXPIRE", _, ms] if view.is_some() => vec![expire(after(ms))],
        ["PERSIST", _] if view.is_some_and(|view| view.expiry.is_some()) => vec![expire(NEVER)],
        ["DEL", _] if view.is_some() => vec![(Part::All, Intent::Remove)],
        _ => Vec::new(),
    }
}
