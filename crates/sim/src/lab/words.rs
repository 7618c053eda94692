//! Formats numbers and names for sentences.

use crate::queue::Micros;
use quorate_resp::Value;
use std::fmt::Display;

/// A length of time: `0.4 ms`, `312 ms`, `1.3 s`.
pub(super) fn span(us: Micros) -> String {
    let short = |number: f64| format!("{number:.1}").trim_end_matches(".0").to_owned();
    match us {
        ..9_950 => format!("{} ms", short(us as f64 / 1e3)),
        9_950..999_500 => format!("{:.0} ms", us as f64 / 1e3),
        _ => format!("{} s", short(us as f64 / 1e6)),
    }
}

/// `1 write`, `2 writes`.
pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// How often: `once`, `twice`.
pub(super) fn times(number: usize) -> String {
    match number {
        1 => "once".into(),
        2 => "twice".into(),
        _ => format!("{number} times"),
    }
}

/// `a`, `a and b`, `a, b and c`.
pub(super) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    match items.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
        None => "none".into(),
    }
}

/// `node 1`, `nodes 1 and 3`: people count from 1.
pub(super) fn nodes(nodes: &[usize]) -> String {
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", list(nodes.iter().map(|node| node + 1)))
}

/// Picks the singular or plural form.
pub(super) fn form<T>(things: &[T], one: &'static str, several: &'static str) -> &'static str {
    if things.len() == 1 { one } else { several }
}

/// Capitalizes the first letter.
pub(super) fn capital(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

/// Abbreviates a reply: an error to its prefix, an array to its members.
pub(super) fn reply(value: &Value) -> String {
    match value {
        Value::Simple(text) => text.clone(),
        Value::Error(text) => text.split(' ').next().unwrap_or_default().into(),
        Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into(),
        Value::Array(members) | Value::Set(members) => {
            members.iter().map(reply).collect::<Vec<_>>().join(" ")
        }
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rounded_into_the_next_unit() {
        let times = [400, 1_000, 9_949, 9_950, 999_499, 999_500, 1_340_000, 20_000_000].map(span);
        assert_eq!(times, ["0.4 ms", "1 ms", "9.9 ms", "10 ms", "999 ms", "1 s", "1.3 s", "20 s"]);
    }
}
