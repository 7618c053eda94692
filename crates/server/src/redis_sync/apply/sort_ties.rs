//! Redis replicates `SORT … BY … ALPHA STORE` as a command, but leaves the order of equal weights open.

use crate::redis_sync::target::items;
use quorate_data::parse::is_word;
use quorate_resp::Value;

/// For such a command, returns the read that lists each weight and its element.
pub(in crate::redis_sync) fn query<'a>(args: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    let [name, key, options @ ..] = args else { return None };
    if !is_word(name, "sort") {
        return None;
    }
    let (mut words, mut by, mut is_alpha) = (options.iter().copied(), None, false);
    while let Some(word) = words.next() {
        is_alpha |= is_word(word, "alpha");
        if is_word(word, "by") {
            by = words.next();
        } else if is_word(word, "get") || is_word(word, "store") {
            words.next();
        }
    }
    let by = by.filter(|by| is_alpha && by.contains(&b'*'))?;
    Some(vec![b"SORT_RO", key, b"BY", by, b"ALPHA", b"GET", by, b"GET", b"#"])
}

/// Whether the reply to that read has different elements with one weight.
pub(super) fn has_ties(reply: &Value) -> bool {
    items(reply).windows(4).step_by(2).any(|it| it[0] == it[2] && it[1] != it[3])
}
