//! Turns a `RESTORE` into short commands, for spaces that limit the length of a command.

use crate::commands::dump::kind;
use crate::commands::scratch::Scratch;
use quorate_resp::Value;
use std::collections::BTreeMap;

/// The length of the parts of a string.
const PART_BYTES: usize = 256 << 10;

type Words = Vec<Vec<u8>>;

/// Returns commands that build the value of a `DUMP` payload in an absent `key`, one element each.
/// Returns `None` if the payload is invalid.
///
/// The consumers of a stream count as just seen, since no command sets that time, and the iids of its
/// producers are left out.
pub fn split_payload(key: &[u8], payload: &[u8]) -> Option<Vec<Words>> {
    let mut scratch = Scratch::default();
    scratch.execute(&[b"RESTORE", b"k", b"0", payload]);
    let mut ask = |line: &str| scratch.execute(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
    let (read, write, order): (_, _, &[usize]) = match &text(&ask("TYPE k"))[..] {
        b"list" => ("LRANGE k 0 -1", "RPUSH", &[0]),
        b"set" => ("SMEMBERS k", "SADD", &[0]),
        // Such spaces have no field TTLs either.
        b"hash" if text(&ask("DUMP k"))[0] == kind::HASH_TIMES => return None,
        b"hash" => ("HGETALL k", "HSET", &[0, 1]),
        b"zset" => ("ZRANGE k 0 -1 WITHSCORES", "ZADD", &[1, 0]),
        b"stream" => return Some(stream(key, &ask("XINFO STREAM k FULL COUNT 0"))),
        b"string" => {
            let append = |part| command("APPEND", key, "", [&Value::bulk(part)]);
            return Some(text(&ask("GET k")).chunks(PART_BYTES).map(append).collect());
        }
        _ => return None,
    };
    let add = |element: &[Value]| command(write, key, "", order.iter().map(|at| &element[*at]));
    Some(items(&ask(read)).chunks_exact(order.len()).map(add).collect())
}

fn stream(key: &[u8], info: &Value) -> Vec<Words> {
    let order = |id: &Value| {
        let id = text(id);
        Vec::from_iter(id.split(|byte| *byte == b'-').map(|number| (number.len(), number.to_vec())))
    };
    let mut adds = BTreeMap::new();
    for entry in items(field(info, "entries")).iter().map(items) {
        adds.insert(
            order(&entry[0]),
            command("XADD", key, "", entry[..1].iter().chain(items(&entry[1]))),
        );
    }
    let (length, first) = (Value::Int(adds.len() as i64), adds.keys().next().cloned());
    // Only an entry that exists can be claimed, so each deleted one that is pending gets a placeholder.
    let mut removals = Vec::new();
    for pending in
        items(field(info, "groups")).iter().flat_map(|group| items(field(group, "pending")))
    {
        let id = &items(pending)[0];
        adds.entry(order(id)).or_insert_with_key(|at| {
            // The others are trimmed, which leaves `max-deleted-entry-id` alone.
            if first.as_ref().is_some_and(|first| first < at) {
                removals.push(command("XDEL", key, "", [id]));
            }
            command("XADD", key, "? f v", [id])
        });
    }
    let mut all = Vec::from_iter(adds.into_values());
    if all.is_empty() {
        all.push(command("XADD", key, "0-1 f v", []));
    }
    let ids = ["last-generated-id", "entries-added", "max-deleted-entry-id"];
    let set_ids =
        command("XSETID", key, "? ENTRIESADDED ? MAXDELETEDID ?", ids.map(|it| field(info, it)));
    for group in items(field(info, "groups")) {
        let state = ["name", "last-delivered-id", "entries-read"].map(|it| field(group, it));
        all.push(command("XGROUP CREATE", key, "? ? ENTRIESREAD ?", state));
        for consumer in items(field(group, "consumers")) {
            let names = [state[0], field(consumer, "name")];
            all.push(command("XGROUP CREATECONSUMER", key, "", names));
            for pending in items(field(consumer, "pending")) {
                let form = "? ? 0 ? TIME ? RETRYCOUNT ? FORCE JUSTID";
                all.push(command("XCLAIM", key, form, names.into_iter().chain(items(pending))));
            }
        }
        for pending in items(field(group, "pending")).iter().map(items) {
            if let [id, Value::Bulk(owner), Value::Int(0), deliveries] = pending
                && owner.is_empty()
            {
                all.push(command(
                    "XNACK",
                    key,
                    "? FAIL IDS 1 ? RETRYCOUNT ? FORCE",
                    [state[0], id, deliveries],
                ));
            }
        }
    }
    if items(info).contains(&Value::bulk("idmp-duration")) {
        let window = ["idmp-duration", "idmp-maxsize"].map(|it| field(info, it));
        all.push(command("XCFGSET", key, "IDMP-DURATION ? IDMP-MAXSIZE ?", window));
    }
    all.extend(removals);
    all.extend([command("XTRIM", key, "MAXLEN", [&length]), set_ids]);
    all
}

/// Puts `values` in place of each `?` of `form`, and appends the remaining ones.
fn command<'a>(
    name: &str,
    key: &[u8],
    form: &str,
    values: impl IntoIterator<Item = &'a Value>,
) -> Words {
    let mut values = values.into_iter().map(text);
    let mut words = Vec::from_iter(name.split(' ').map(Vec::from).chain([key.to_vec()]));
    for word in form.split_whitespace() {
        words.extend(if word == "?" { values.next() } else { Some(word.into()) });
    }
    words.extend(values);
    words
}

fn field<'a>(map: &'a Value, name: &str) -> &'a Value {
    let pair = items(map).chunks_exact(2).find(|pair| text(&pair[0]) == name.as_bytes());
    &pair.expect("XINFO has this field")[1]
}

fn items(value: &Value) -> &[Value] {
    if let Value::Array(items) = value { items } else { &[] }
}

fn text(value: &Value) -> Vec<u8> {
    match value {
        Value::Bulk(bytes) => bytes.clone(),
        Value::Simple(text) => text.clone().into(),
        Value::Int(number) => number.to_string().into(),
        // An unknown `entries-read`.
        _ => b"-1".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_rebuild_every_type() {
        for script in [
            "SETRANGE k 600000 x",
            "RPUSH k b a b",
            "SADD k 1 a",
            "HSET k f 1 g 2",
            "ZADD k 0.1 a -inf b",
            "XADD k 5 f v;XDEL k 5",
            "XADD k 5 f v;XGROUP CREATE k g 0;XNACK k g FATAL IDS 1 5 FORCE;XCFGSET k IDMP-MAXSIZE 7",
            "XADD k 5 f v;XGROUP CREATE k g 0;XREADGROUP GROUP g c STREAMS k >;XTRIM k MAXLEN 0",
            "XADD k 8 f v;XADD k 9 g w;XADD k 10 f v;XGROUP CREATE k g 0;\
             XREADGROUP GROUP g c STREAMS k >;XTRIM k MINID 9;XDEL k 10",
            "XADD k 1 f v;XADD k 2 g w h x;XADD k 3 f v;XGROUP CREATE k idle 2;\
             XGROUP CREATE k g 0;XREADGROUP GROUP g c COUNT 2 STREAMS k >;XDEL k 3",
        ] {
            let [mut original, mut copy] = [(); 2].map(|()| Scratch::default());
            for line in script.split(';') {
                original.execute(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
            }
            let payload = original.execute(&[b"DUMP", b"k"]);
            for words in split_payload(b"k", &text(&payload)).unwrap() {
                copy.execute(&Vec::from_iter(words.iter().map(Vec::as_slice)));
            }
            assert!(copy.execute(&[b"DUMP", b"k"]) == payload, "{script}");
        }
        assert_eq!(split_payload(b"k", b"junk"), None);
    }
}
