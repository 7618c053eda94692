//! Internal key names for databases 1 to 15.
//!
//! Keys of database 0 keep their names. Keys of other databases get a marker prefix, which is added
//! when a request arrives and removed in replies:
//!
//! ```text
//! \0db3cart:7     cart:7 in database 3; the digit is hexadecimal
//! ```
//!
//! Shards, logs, locks, `WATCH`, blocking and transactions therefore need not know of databases.
//! Each database in use has its own shards (`place.rs`), so a whole-database command costs only in
//! proportion to that database.
//!
//! A key of database 0 whose own name begins like a marker gets the prefix [`ESCAPE`], so no name that a
//! client writes reaches another database. The escaped key keeps the shard and place of its name.
//! Release 591f9c0 stored such keys without the prefix; `Db::adopt_unescaped` renames them on first use.
//!
//! If a command's keys do not determine its database, the command name carries the marker too:
//! `\0db3dbsize`. See `commands/in_database.rs` and [`of_command`].

/// How many databases there are; the first is 0.
pub const DATABASES: u8 = 16;

/// The key prefix of each database.
const MARKERS: [&[u8]; DATABASES as usize] = [
    b"", b"\0db1", b"\0db2", b"\0db3", b"\0db4", b"\0db5", b"\0db6", b"\0db7", b"\0db8", b"\0db9",
    b"\0dba", b"\0dbb", b"\0dbc", b"\0dbd", b"\0dbe", b"\0dbf",
];

/// Precedes a name of database 0 that would otherwise read as a marker, or as this prefix.
const ESCAPE: &[u8] = b"\0db0\xffname:";

/// Returns the internal key prefix of a database.
#[inline]
pub fn marker(database: u8) -> &'static [u8] {
    MARKERS[usize::from(database)]
}

/// Splits an internal key into its database and client-visible name.
#[inline]
pub fn split(key: &[u8]) -> (u8, &[u8]) {
    if key.first() == Some(&0) { split_marked(key) } else { (0, key) }
}

fn split_marked(key: &[u8]) -> (u8, &[u8]) {
    match key {
        [0, b'd', b'b', digit @ b'1'..=b'9', name @ ..] => (digit - b'0', name),
        [0, b'd', b'b', digit @ b'a'..=b'f', name @ ..] => (digit - b'a' + 10, name),
        _ => (0, unescape(key)),
    }
}

/// Returns the client-visible name of a key.
#[inline]
pub fn name(key: &[u8]) -> &[u8] {
    split(key).1
}

/// Returns the internal key for a name in a database.
pub fn key(database: u8, name: &[u8]) -> Vec<u8> {
    [prefix(database, name), name].concat()
}

pub(crate) fn prefix(database: u8, name: &[u8]) -> &'static [u8] {
    if database == 0 && needs_escape(name) { ESCAPE } else { marker(database) }
}

/// Whether a name in database 0 must be escaped.
#[inline]
pub fn needs_escape(name: &[u8]) -> bool {
    split(name).1.len() != name.len()
}

/// A key without [`ESCAPE`]: what decides its space, slot and place.
#[inline]
pub fn unescape(key: &[u8]) -> &[u8] {
    key.strip_prefix(ESCAPE).unwrap_or(key)
}

/// The name of a key that a shard of `database` holds. Unlike [`name`] it is also right for keys that
/// release 591f9c0 stored without [`ESCAPE`].
#[inline]
pub fn name_in(database: u8, key: &[u8]) -> &[u8] {
    if database == 0 { unescape(key) } else { name(key) }
}

/// Returns the database whose marker is exactly `prefix`.
pub fn of_prefix(prefix: &[u8]) -> Option<u8> {
    let (database, rest) = split(prefix);
    (database > 0 && rest.is_empty()).then_some(database)
}

/// Returns the database marked on the command name, or 0.
#[inline]
pub fn of_command(args: &[&[u8]]) -> u8 {
    split(args[0]).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_database_has_names_of_its_own() {
        for database in 0..DATABASES {
            for name in [&b""[..], b"k", b"\0", b"\0db1k", b"{t}k"] {
                if database > 0 || split(name).0 == 0 {
                    assert_eq!(split(&key(database, name)), (database, name));
                }
            }
            assert_eq!(of_prefix(marker(database)), (database > 0).then_some(database));
        }
        for other in [&b""[..], b"\0", b"\0db", b"\0db0k", b"\0dbg", b"\0quorate:map", b"db1"] {
            assert_eq!(split(other), (0, other));
            assert_eq!(of_prefix(other), None);
        }
        assert_eq!(of_prefix(b"\0db1x"), None);
    }
}
