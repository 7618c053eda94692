//! Compares all keys and functions of a source and its follower.

use crate::redis_sync::{catch_up, info};
use crate::support::{Client, Value, eventually};
use std::collections::BTreeMap;

/// Shorter TTLs run out before a comparison. Longer ones in the load are more than a day apart.
const HOUR_MS: i64 = 3_600_000;

#[derive(Debug)]
struct Key {
    value: Vec<Value>,
    ttl_ms: i64,
    /// Redis 6 has no PEXPIRETIME, and replicates relative TTLs.
    expiry: Option<i64>,
}

/// Waits until the follower has caught up, then compares once.
pub(super) fn assert_equal(source: &mut Client, follower: &mut Client) {
    let want = eventually("short TTLs have run out", || {
        Some(keys(source))
            .filter(|keys| keys.values().all(|key| key.ttl_ms == -1 || key.ttl_ms > HOUR_MS))
    });
    catch_up(source, follower);
    assert_eq!(info(follower, "quorate_left_out"), "0");
    let found = keys(follower);
    for name in want.keys().chain(found.keys()) {
        let (want, found) = (want.get(name), found.get(name));
        let is_equal = want.zip(found).is_some_and(|(want, found)| {
            want.value == found.value
                && (want.ttl_ms - found.ttl_ms).abs() < HOUR_MS
                && (want.expiry.is_none() || want.expiry == found.expiry)
        });
        assert!(is_equal, "{name:?}\n  source: {want:?}\nfollower: {found:?}");
    }
    let list = "FUNCTION LIST WITHCODE";
    assert_eq!(source.line(list).items(), follower.line(list).items());
}

fn keys(client: &mut Client) -> BTreeMap<(u8, String), Key> {
    let mut keys = BTreeMap::new();
    for database in [3, 0] {
        let select = format!("SELECT {database}");
        eventually("the database exists", || (!client.line(&select).is_error()).then_some(()));
        // Unlike KEYS, SCAN makes Redis delete the expired keys.
        let mut cursor = "0".to_owned();
        loop {
            let page = client.call(&["SCAN", &cursor, "COUNT", "1000"]);
            let [next, names] = page.items() else { panic!("{page:?}") };
            for name in names.items().iter().map(Value::text) {
                let value = value(client, &name);
                let expiry = client.call(&["PEXPIRETIME", &name]).number();
                let ttl_ms = client.call(&["PTTL", &name]).number().expect("a TTL");
                keys.insert((database, name), Key { value, ttl_ms, expiry });
            }
            cursor = next.text();
            if cursor == "0" {
                break;
            }
        }
    }
    keys
}

fn value(client: &mut Client, key: &str) -> Vec<Value> {
    let sorted = |reply: Value, width| {
        let mut groups: Vec<_> = reply.items().chunks(width).collect();
        groups.sort();
        groups.concat()
    };
    let kind = client.call(&["TYPE", key]);
    let mut value = match kind.bytes() {
        b"string" if key.ends_with("hll") => vec![client.call(&["PFCOUNT", key])],
        b"list" => vec![client.call(&["LRANGE", key, "0", "-1"])],
        b"set" => sorted(client.call(&["SMEMBERS", key]), 1),
        b"hash" => {
            let mut pairs = sorted(client.call(&["HGETALL", key]), 2);
            // An older source has neither the command nor such TTLs.
            let expiries =
                client.call(&["HPEXPIRETIME", key, "FIELDS", "5", "0", "1", "2", "3", "4"]);
            if !expiries.is_error() {
                pairs.extend(expiries.items().iter().filter(|it| it.number() > Some(0)).cloned());
            }
            pairs
        }
        b"zset" => {
            // Versions print the same score differently.
            let score = |it: &Value| (it.text().parse::<f64>().expect("a score") + 0.0).to_string();
            let reply = client.call(&["ZRANGE", key, "0", "-1", "WITHSCORES"]);
            reply
                .items()
                .chunks(2)
                .flat_map(|it| [it[0].clone(), Value::Line(b',', score(&it[1]).into())])
                .collect()
        }
        b"stream" => stream(client, key),
        _ => vec![client.call(&["GET", key])],
    };
    value.push(kind);
    value
}

/// Omits what Redis does not replicate exactly: idle times, idle consumers and `entries-read`.
fn stream(client: &mut Client, key: &str) -> Vec<Value> {
    let field = |map: &Value, name: &str| {
        map.items().chunks(2).find(|pair| pair[0].text() == name).map(|pair| pair[1].clone())
    };
    let mut parts = vec![client.call(&["XRANGE", key, "-", "+"])];
    parts.extend(field(&client.call(&["XINFO", "STREAM", key]), "last-generated-id"));
    for group in client.call(&["XINFO", "GROUPS", key]).items() {
        let name = field(group, "name").expect("a group has a name");
        for pending in client.call(&["XPENDING", key, &name.text(), "-", "+", "10000"]).items() {
            parts.extend([0, 1, 3].map(|at| pending.items()[at].clone()));
        }
        parts.push(name);
        parts.extend(field(group, "last-delivered-id"));
    }
    parts
}
