//! Redis replicates `SORT … BY … ALPHA STORE` as a command, but leaves the order of equal weights open.

use crate::redis_sync::target::items;
use quorate_data::parse::{integer, is_word};
use quorate_resp::Value;
use std::ops::Range;

/// A read that lists each element's weight, followed by what such a command stores for it.
pub(in crate::redis_sync) struct Query<'a> {
    pub(super) words: Vec<&'a [u8]>,
    columns: usize,
    stored_rows: Range<i64>,
}

/// Returns `None` for other commands.
pub(in crate::redis_sync) fn query<'a>(args: &[&'a [u8]]) -> Option<Query<'a>> {
    let [name, key, options @ ..] = args else { return None };
    let mut options = is_word(name, "sort").then(|| options.iter().copied())?;
    let (mut by, mut is_alpha, mut gets, mut stored_rows) = (None, false, Vec::new(), 0..i64::MAX);
    let mut order = &b"ASC"[..];
    while let Some(word) = options.next() {
        match &word.to_ascii_lowercase()[..] {
            b"alpha" => is_alpha = true,
            b"asc" | b"desc" => order = word,
            b"by" => by = options.next(),
            b"get" => gets.extend(options.next()),
            b"store" => _ = options.next(),
            b"limit" => {
                let (first, count) = (integer(options.next()?)?.max(0), integer(options.next()?)?);
                stored_rows = first..if count < 0 { i64::MAX } else { first.saturating_add(count) };
            }
            _ => {}
        }
    }
    let by = by.filter(|by| is_alpha && by.contains(&b'*'))?;
    if gets.is_empty() {
        gets.push(b"#");
    }
    let mut words = vec![b"SORT_RO", *key, b"BY", by, b"ALPHA", order, b"GET", by];
    words.extend(gets.iter().flat_map(|it| [b"GET", *it]));
    Some(Query { words, columns: 1 + gets.len(), stored_rows })
}

impl Query<'_> {
    /// Whether the order of equal weights decides what is stored.
    pub(super) fn has_ties(&self, reply: &Value) -> bool {
        let (rows, mut end) = (Vec::from_iter(items(reply).chunks(self.columns)), 0);
        rows.chunk_by(|a, b| a[0] == b[0]).any(|equal| {
            let start = end;
            end += equal.len() as i64;
            start.max(self.stored_rows.start) < end.min(self.stored_rows.end)
                && equal.iter().any(|row| *row != equal[0])
        })
    }
}
