//! Replaces a command that eventual spaces refuse, because its keys are in several shards, with writes
//! to single keys.
//!
//! No lock is needed between the reads and the writes, as the source is the only writer. The source
//! replicates only commands that changed something, so conditions such as `NX` are known to hold.

use super::Command;
use crate::redis_sync::target::items;
use quorate_data::commands::scratch::Scratch;
use quorate_data::database::DATABASES;
use quorate_data::parse::{integer, is_word};
use quorate_resp::Value;

/// Executes a read in a database; `None` if it fails.
pub(super) type Read<'a> = dyn FnMut(u64, &[&[u8]]) -> Option<Value> + 'a;

/// The writes that have the effect of `args`; `None` if they cannot be determined.
pub(super) fn plan(
    database: u64,
    args: &[&[u8]],
    keys: &[&[u8]],
    read: &mut Read<'_>,
) -> Option<Vec<Command>> {
    let write = |words: &[&[u8]]| Command::new(database, words);
    let number =
        |word: &[u8]| u64::try_from(integer(word)?).ok().filter(|it| *it < DATABASES.into());
    Some(match (&args[0].to_ascii_lowercase()[..], &args[1..]) {
        (b"msetnx", pairs) => vec![write(&[&[&b"MSET"[..]], pairs].concat())],
        (b"smove", &[from, to, member]) => {
            vec![write(&[b"SADD", to, member]), write(&[b"SREM", from, member])]
        }
        (b"rpoplpush", &[from, to]) => {
            plan(database, &[b"LMOVE", from, to, b"RIGHT", b"LEFT"], keys, read)?
        }
        (b"lmove", &[from, to, pop, push]) => {
            let (pop, index) = if is_word(pop, "left") { (b"LPOP", "0") } else { (b"RPOP", "-1") };
            let push = if is_word(push, "left") { b"LPUSH" } else { b"RPUSH" };
            let Value::Bulk(element) = read(database, &[b"LINDEX", from, index.as_bytes()])? else {
                return None;
            };
            vec![write(&[push, to, &element]), write(&[pop, from])]
        }
        (b"rename" | b"renamenx", &[from, to]) => {
            vec![Dump::read(database, from, read)?.write(database, to), write(&[b"DEL", from])]
        }
        (b"move", &[key, into, ..]) => {
            vec![Dump::read(database, key, read)?.write(number(into)?, key), write(&[b"DEL", key])]
        }
        (b"copy", &[from, to, ref options @ ..]) => {
            let into = options.windows(2).rfind(|pair| is_word(pair[0], "db"));
            let into = into.map_or(Some(database), |pair| number(pair[1]))?;
            vec![Dump::read(database, from, read)?.write(into, to)]
        }
        (b"sort", &[key, ref options @ ..]) => sort(database, key, options, read)?,
        _ => evaluate(database, args, keys, read)?,
    })
}

/// `SORT … STORE` runs on the node, because its patterns can read any key.
fn sort(
    database: u64,
    key: &[u8],
    mut options: &[&[u8]],
    read: &mut Read<'_>,
) -> Option<Vec<Command>> {
    let (mut query, mut destination) = (vec![b"SORT_RO", key], None);
    while let Some(word) = options.first() {
        let has_value = ["by", "get", "store"].iter().any(|name| is_word(word, name));
        let (option, rest) = options.split_at_checked(1 + usize::from(has_value))?;
        if is_word(word, "store") {
            destination = Some(option[1]);
        } else {
            query.extend(option);
        }
        options = rest;
    }
    let (destination, sorted) = (destination?, read(database, &query)?);
    let mut push = vec![b"RPUSH", destination];
    push.extend(items(&sorted).iter().map(|item| match item {
        Value::Bulk(element) => &element[..],
        _ => &[],
    }));
    let mut writes = vec![Command::new(database, &[b"DEL", destination])];
    writes.extend((push.len() > 2).then(|| Command::new(database, &push)));
    Some(writes)
}

/// Runs the command on copies of its keys, and writes back those that changed.
fn evaluate(
    database: u64,
    args: &[&[u8]],
    keys: &[&[u8]],
    read: &mut Read<'_>,
) -> Option<Vec<Command>> {
    let mut scratch = Scratch::default();
    let mut execute = |_: u64, words: &[&[u8]]| {
        Some(scratch.execute(words)).filter(|it| !matches!(it, Value::Error(_)))
    };
    let mut before = Vec::new();
    for key in keys {
        let dump = Dump::read(database, key, read)?;
        execute(0, &dump.words(key))?;
        before.push(dump);
    }
    execute(0, args)?;
    let mut writes = Vec::new();
    for (key, before) in keys.iter().zip(before) {
        let after = Dump::read(0, key, &mut execute)?;
        writes.extend((after != before).then(|| after.write(database, key)));
    }
    Some(writes)
}

/// The state of a key.
#[derive(PartialEq)]
enum Dump {
    Absent,
    Present { payload: Vec<u8>, expiry: String },
}

impl Dump {
    fn read(database: u64, key: &[u8], read: &mut Read<'_>) -> Option<Self> {
        let Value::Bulk(payload) = read(database, &[b"DUMP", key])? else {
            return Some(Self::Absent);
        };
        let Value::Int(expiry) = read(database, &[b"PEXPIRETIME", key])? else { return None };
        Some(Self::Present { payload, expiry: expiry.max(0).to_string() })
    }

    fn write(&self, database: u64, key: &[u8]) -> Command {
        Command::new(database, &self.words(key))
    }

    fn words<'a>(&'a self, key: &'a [u8]) -> Vec<&'a [u8]> {
        match self {
            Self::Absent => vec![b"DEL", key],
            Self::Present { payload, expiry } => {
                vec![b"RESTORE", key, expiry.as_bytes(), payload, b"ABSTTL", b"REPLACE"]
            }
        }
    }
}
