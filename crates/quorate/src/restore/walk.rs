//! Iterates over the keys of a temporary node.

use super::trial::Client;
use quorate_resp::{ErrorCode, Value, write_request};
use std::collections::BTreeMap;

/// Keys that are read at once.
const KEYS: &str = "500";

/// A larger value is left to [`super::trial::Trial::visit_large`].
const DUMPED_BYTES_MAX: i64 = 4 << 20;

/// The names of such keys, each with whether it expires.
pub(super) type Large = BTreeMap<Vec<u8>, bool>;

/// Receives a key's name, expiry in Unix milliseconds (0 for none) and `DUMP` payload.
pub(super) type Visit<'a> = dyn FnMut(&[u8], u64, &[u8]) -> Result<(), String> + 'a;

/// Visits each key of the selected database that matches `pattern` and `is_wanted`, and returns those that
/// are too large for that.
pub(super) fn walk(
    client: &mut Client,
    pattern: &[u8],
    is_wanted: &dyn Fn(&[u8]) -> bool,
    visit: &mut Visit<'_>,
) -> Result<Large, String> {
    let (mut cursor, mut large) = (b"0".to_vec(), Large::new());
    loop {
        let request: [&[u8]; 6] = [b"SCAN", &cursor, b"MATCH", pattern, b"COUNT", KEYS.as_bytes()];
        let (next, keys) = match client.ask(&request)? {
            Value::Array(mut parts) if parts.len() == 2 => {
                (parts.swap_remove(0), parts.swap_remove(0))
            }
            other => return Err(unexpected(&other)),
        };
        let (Value::Bulk(next), Value::Array(keys)) = (next, keys) else {
            return Err("unexpected SCAN reply from the restored node".into());
        };
        let keys = keys.into_iter().filter_map(|key| match key {
            Value::Bulk(key) if is_wanted(&key) => Some(key),
            _ => None,
        });
        let keys: Vec<Vec<u8>> = keys.collect();
        let mut requests = Vec::new();
        for key in &keys {
            write_request(&mut requests, &[b"PEXPIRETIME", &key[..]]);
            write_request(&mut requests, &[b"MEMORY", &b"USAGE"[..], key]);
        }
        client.send(&std::mem::take(&mut requests))?;
        let mut small = Vec::new();
        for key in keys {
            let expiry = match client.receive()? {
                Value::Int(at) => at.max(0) as u64,
                other => return Err(unexpected(&other)),
            };
            if matches!(client.receive()?, Value::Int(bytes) if bytes > DUMPED_BYTES_MAX) {
                large.insert(key, expiry > 0);
            } else {
                write_request(&mut requests, &[b"DUMP", &key[..]]);
                small.push((key, expiry));
            }
        }
        client.send(&requests)?;
        for (key, expiry) in small {
            match client.receive()? {
                Value::Bulk(payload) => visit(&key, expiry, &payload)?,
                // The key expired after the scan.
                Value::Null => {}
                // Its size was only an estimate.
                Value::Error(why) if ErrorCode::of(&why) == ErrorCode::Oom => {
                    _ = large.insert(key, expiry > 0);
                }
                other => return Err(unexpected(&other)),
            }
        }
        cursor = next;
        if cursor == b"0" {
            return Ok(large);
        }
    }
}

fn unexpected(answer: &Value) -> String {
    match answer {
        Value::Error(text) => format!("the restored data cannot be read: {text}"),
        _ => "unexpected reply from the restored node".into(),
    }
}
