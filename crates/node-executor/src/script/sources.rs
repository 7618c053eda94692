//! The strict spaces that a script has used. Their rules also cover its messages and its library's variables.

use quorate_cluster::known::KnownMap;
use quorate_data::database;
use quorate_node_context::call::{Call, keys_of};
use quorate_node_context::command::Command;
use quorate_node_context::topology::Topology;
use quorate_resp::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Their prefixes.
#[derive(Default)]
pub(crate) struct Sources(BTreeSet<Vec<u8>>);

impl Sources {
    /// Returns those that a script has from its start: of its declared keys and its database.
    pub(crate) fn of_call(topology: &Topology, call: &Call<'_>) -> Self {
        let Some(map) = topology.cluster_map().filter(|map| map.rule_index.has_rules) else {
            return Self::default();
        };
        let keys = keys_of(call.spec, call.args);
        let of_keys = keys.iter().map(|key| map.strict_space_of_key(key));

        let spaces = of_keys.chain([map.strict_database(database::of_command(call.args))]);
        Self(spaces.flatten().map(|space| space.prefix.clone()).collect())
    }

    /// Whether data of the space with `prefix` is under the rule of one of these.
    pub(crate) fn cover(&self, map: &KnownMap, prefix: &[u8]) -> bool {
        let mut own = self.prefixes().filter_map(|it| map.strict_space_of_key(it));
        map.strict_space_of_key(prefix)
            .is_some_and(|other| other.prefix == prefix && own.any(|it| it.shares_rule(other)))
    }

    /// Adds the keys that a command has named or listed.
    pub(super) fn add(&mut self, map: &KnownMap, command: Command, call: &Call<'_>, reply: &[u8]) {
        let mut keys = keys_of(call.spec, call.args);
        let mut listed =
            Vec::from_iter(command.lists_keys().then(|| Value::parse(reply).ok()).flatten());
        while let Some(value) = listed.pop() {
            match value {
                Value::Array(items) => listed.extend(items),
                Value::Bulk(name) => {
                    keys.push(database::key(database::of_command(call.args), &name));
                }
                _ => {}
            }
        }
        self.0.extend(
            keys.iter().filter_map(|key| Some(map.strict_space_of_key(key)?.prefix.clone())),
        );
    }

    pub(crate) fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(Vec::as_slice)
    }

    /// Returns the prefixes that cover a message. There are none if the script merely passes on its caller's words.
    pub(super) fn of_message(
        &self,
        script: &Call<'_>,
        literal: &dyn Fn(&[u8]) -> Option<bool>,
        message: &[&[u8]],
    ) -> impl Iterator<Item = &[u8]> + use<'_> {
        let is_derived = !self.0.is_empty()
            && !(0..).zip(message).all(|(at, word)| {
                // A value that was read may well equal a literal that it is compared with.
                is_argument(script, word)
                    || literal(word).is_some_and(|is_published| is_published || at == 0)
            });
        self.prefixes().filter(move |_| is_derived)
    }
}

/// Whether a word is an argument other than a key.
fn is_argument(script: &Call<'_>, word: &[u8]) -> bool {
    script.args.contains(&word) && keys_of(script.spec, script.args).iter().all(|key| key != word)
}

/// Returns the strings of Lua source, and the numbers that end a call, each with whether it is in a
/// call of `PUBLISH`. A missed one only stays inside.
pub(super) fn literals(mut code: &[u8]) -> BTreeMap<Vec<u8>, bool> {
    let (mut all, mut is_published) = (BTreeMap::new(), false);
    while let Some(&first) = code.split_off_first() {
        let until = |end: &[u8]| {
            code.split_at(code.windows(end.len()).position(|it| it == end).unwrap_or(code.len()))
        };
        let mut found = None;
        match (first, code) {
            (b'-', [b'-', b'[', b'[', ..]) => code = until(b"]]").1,
            (b'-', [b'-', ..]) => code = until(b"\n").1,
            (b'[', [b'[', ..]) => {
                let (text, rest) = until(b"]]");
                found = Some(text[1..].to_vec());
                code = rest;
            }
            (b',', _) => {
                let rest = code.trim_ascii_start();
                let (digits, rest) =
                    rest.split_at(rest.iter().take_while(|it| it.is_ascii_digit()).count());
                found = rest.starts_with(b")").then(|| digits.to_vec());
            }
            (b'"' | b'\'', _) => found = Some(unquote(&mut code, first)),
            (b'(' | b')', _) => is_published = false,
            _ => {}
        }
        if let Some(text) = found {
            is_published |= text.to_ascii_lowercase().ends_with(b"publish");
            *all.entry(text).or_default() |= is_published;
        }
    }
    all
}

fn unquote(code: &mut &[u8], quote: u8) -> Vec<u8> {
    let mut text = Vec::new();
    while let Some(&byte) = code.split_off_first().filter(|it| **it != quote) {
        text.push(match (byte == b'\\').then(|| code.split_off_first()).flatten() {
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            escaped => *escaped.unwrap_or(&byte),
        });
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_literals_count() {
        let code = br#"x = 'ill' f('publish', '{"a":"b"}', "it's", 'x\n', [[go]], KEYS[1], 42)"#;
        for word in [r#"{"a":"b"}"#, "it's", "x\n", "go", "42"] {
            assert!(literals(code)[word.as_bytes()], "{word}");
        }
        assert!(!literals(code)[&b"ill"[..]]);
        for word in ["1", "4", "it", "KEYS"] {
            assert!(!literals(code).contains_key(word.as_bytes()), "{word}");
        }
    }
}
