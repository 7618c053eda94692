//! Iterates over the keys of a temporary node.

use super::trial::Client;
use quorate_resp::{Value, write_request};

/// Keys that are read at once.
const KEYS: &str = "500";

/// Receives a key's name, expiry in Unix milliseconds (0 for none) and `DUMP` payload.
pub(super) type Visit<'a> = dyn FnMut(&[u8], u64, &[u8]) -> Result<(), String> + 'a;

/// Visits each key of the selected database that matches `pattern` and `is_wanted`.
pub(super) fn walk(
    client: &mut Client,
    pattern: &[u8],
    is_wanted: &dyn Fn(&[u8]) -> bool,
    visit: &mut Visit<'_>,
) -> Result<(), String> {
    let mut cursor = b"0".to_vec();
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
            write_request(&mut requests, &[b"DUMP", &key[..]]);
        }
        client.send(&requests)?;
        for key in &keys {
            let expiry = match client.receive()? {
                Value::Int(at) => at.max(0) as u64,
                other => return Err(unexpected(&other)),
            };
            match client.receive()? {
                Value::Bulk(payload) => visit(key, expiry, &payload)?,
                // The key expired after the scan.
                Value::Null => {}
                other => return Err(unexpected(&other)),
            }
        }
        cursor = next;
        if cursor == b"0" {
            return Ok(());
        }
    }
}

fn unexpected(answer: &Value) -> String {
    match answer {
        Value::Error(text) => format!("the restored data cannot be read: {text}"),
        _ => "unexpected reply from the restored node".into(),
    }
}
