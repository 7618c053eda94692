//! Loads RDB data into a node with `RESTORE`, for `quorate import` and `REPLICAOF`.

use quorate_base::Millis;
use quorate_base::limits::VALUE_BYTES_MAX;
use quorate_data::rdb::StoredValue;
use std::io::Write as _;

/// The longest value that fits in a `RESTORE` argument with its header and trailer.
pub const STORED_BYTES_MAX: usize = VALUE_BYTES_MAX - 16;

/// The length of the random hexadecimal mark that ends a diskless transfer.
pub const EOF_MARK_BYTES: usize = 40;

/// The RDB field in which KeyDB names an expiring member of the preceding key.
pub const MEMBER_EXPIRY_FIELD: &[u8] = b"keydb-subexpire-key";

/// Why [`quorate_data::rdb::Item::ModuleData`] is left out.
pub const MODULE_DATA: &str = "data that a module keeps outside its keys";

/// Appends the `RESTORE` request for a key from an RDB file.
pub fn put_restore(
    out: &mut Vec<u8>,
    name: &[u8],
    expiry: Option<Millis>,
    idle_seconds: Option<u64>,
    value: &StoredValue<'_>,
    replace: bool,
) {
    let idle = idle_seconds.map(|seconds| seconds.to_string());
    let words = 5 + usize::from(replace) + 2 * usize::from(idle.is_some());
    // Writing into a vector does not fail.
    let _ = write!(out, "*{words}\r\n$7\r\nRESTORE\r\n");
    put_bulk(out, name);
    put_bulk(out, expiry.unwrap_or(0).to_string().as_bytes());
    let _ = write!(out, "${}\r\n", value.payload_bytes());
    value.put_payload(out);
    let _ = write!(out, "\r\n$6\r\nABSTTL\r\n");
    if replace {
        put_bulk(out, b"REPLACE");
    }
    if let Some(idle) = idle {
        put_bulk(out, b"IDLETIME");
        put_bulk(out, idle.as_bytes());
    }
}

fn put_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    let _ = write!(out, "${}\r\n", bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}
