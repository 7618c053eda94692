//! Formats replies as `redis-cli` does, or as JSON.

use super::client::name_of;
use quorate_base::text::{printable, printable_lines};
use quorate_resp::Value;
use serde_json::json;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Typed,
    /// Like `Typed`, but a string is a page of text.
    Page,
    Raw,
    Json,
}

impl Format {
    pub(super) fn of_command(self, words: &[Vec<u8>]) -> Self {
        let reports = ["info", "client", "cluster", "latency", "memory", "lolwut", "quorate"];
        if self == Self::Typed && reports.contains(&&*name_of(words)) { Self::Page } else { self }
    }
}

/// Returns the lines of a reply.
pub(super) fn format(format: Format, reply: &Value) -> Vec<u8> {
    let mut text = match (format, reply) {
        (Format::Page, Value::Bulk(text)) => {
            printable_lines(String::from_utf8_lossy(text).replace("\r\n", "\n").trim_end())
                .into_bytes()
        }
        (Format::Typed | Format::Page, _) => typed(reply).into_bytes(),
        (Format::Raw, _) => raw(reply),
        (Format::Json, _) => to_json(reply).to_string().into_bytes(),
    };
    text.push(b'\n');
    text
}

fn typed(reply: &Value) -> String {
    match reply {
        Value::Simple(text) => printable(text),
        Value::Error(text) => format!("(error) {}", printable(text)),
        Value::Int(number) => format!("(integer) {number}"),
        Value::BigNumber(digits) => format!("(big number) {}", printable(digits)),
        Value::Double(digits) => format!("(double) {digits}"),
        Value::Bool(value) => format!("({value})"),
        Value::Bulk(bytes) => quoted(bytes),
        Value::Null => "(nil)".into(),
        Value::Array(items) | Value::Set(items) | Value::Push(items) => {
            numbered(')', items.iter().map(typed))
        }
        Value::Map(pairs) => numbered(
            '#',
            pairs.iter().map(|(key, value)| {
                let value = typed(value);
                format!("{} =>{}{value}", typed(key), if value.contains('\n') { '\n' } else { ' ' })
            }),
        ),
    }
}

fn numbered(mark: char, items: impl ExactSizeIterator<Item = String>) -> String {
    let width = items.len().to_string().len();
    let indented = format!("\n{:width$}  ", "");
    let lines = Vec::from_iter(
        (1_u64..)
            .zip(items)
            .map(|(n, it)| format!("{n:>width$}{mark} {}", it.replace('\n', &indented))),
    );
    if lines.is_empty() { "(empty array)".into() } else { lines.join("\n") }
}

/// Quotes bytes so that they can be pasted into a command. Letters of any script stay readable.
fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter.is_alphanumeric() || letter == '\'' {
                text.push(letter);
            } else {
                text.extend(
                    letter.encode_utf8(&mut [0; 4]).as_bytes().escape_ascii().map(char::from),
                );
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text + "\""
}

fn raw(reply: &Value) -> Vec<u8> {
    match reply {
        Value::Simple(text) | Value::Error(text) | Value::BigNumber(text) | Value::Double(text) => {
            text.clone().into()
        }
        Value::Int(number) => number.to_string().into(),
        Value::Bool(value) => u8::from(*value).to_string().into(),
        Value::Bulk(bytes) => bytes.clone(),
        Value::Null => Vec::new(),
        Value::Array(items) | Value::Set(items) | Value::Push(items) => {
            Vec::from_iter(items.iter().map(raw)).join(&b'\n')
        }
        Value::Map(pairs) => {
            Vec::from_iter(pairs.iter().flat_map(|(key, value)| [raw(key), raw(value)]))
                .join(&b'\n')
        }
    }
}

/// Loses nothing: bytes that are not text become `{"hex": …}`, and a map with such keys a list of pairs.
fn to_json(reply: &Value) -> serde_json::Value {
    match reply {
        Value::Simple(text) | Value::BigNumber(text) => json!(text),
        Value::Error(text) => json!({ "error": text }),
        Value::Int(number) => json!(number),
        Value::Double(digits) => digits
            .parse()
            .ok()
            .and_then(serde_json::Number::from_f64)
            .map_or(json!(digits), Into::into),
        Value::Bool(value) => json!(value),
        Value::Bulk(bytes) => str::from_utf8(bytes)
            .map_or_else(|_| json!({ "hex": quorate_base::hex::hex(bytes) }), Into::into),
        Value::Null => json!(null),
        Value::Array(items) | Value::Set(items) | Value::Push(items) => {
            items.iter().map(to_json).collect()
        }
        Value::Map(pairs) => {
            let pairs = pairs.iter().map(|(key, value)| (to_json(key), to_json(value)));
            let object: Option<_> =
                pairs.clone().map(|(key, value)| Some((key.as_str()?.to_owned(), value))).collect();
            object.unwrap_or_else(|| pairs.map(|pair| json!(pair)).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_value_can_be_pasted_and_controls_no_terminal() {
        let bytes = Vec::from_iter((0..=255).chain("é\u{9b}\u{202e}".bytes()));
        let text = quoted(&bytes);
        assert!(text.contains('é') && printable(&text) == text, "{text}");
        assert_eq!(quorate_resp::split_words(text.as_bytes()), Some(vec![bytes]));
    }
}
