//! The strict spaces that a script has used. Their rules also cover its messages and its library's variables.

use quorate_cluster::known::KnownMap;
use quorate_data::database;
use quorate_node_context::call::{Call, keys_of};
use quorate_node_context::command::Command;
use quorate_resp::Value;
use std::collections::BTreeSet;

/// Their prefixes.
#[derive(Default)]
pub(crate) struct Sources(BTreeSet<Vec<u8>>);

impl Sources {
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
        message: &[&[u8]],
    ) -> impl Iterator<Item = &[u8]> + use<'_> {
        let is_derived = !self.0.is_empty() && !message.iter().all(|word| is_given(script, word));
        self.prefixes().filter(move |_| is_derived)
    }
}

/// Whether a word is an argument other than a key, or a literal in the source of an `EVAL`.
fn is_given(script: &Call<'_>, word: &[u8]) -> bool {
    let has =
        |arg: &&[u8]| *arg == word || arg.split(|byte| b"'\"".contains(byte)).any(|it| it == word);
    script.args.iter().any(has) && keys_of(script.spec, script.args).iter().all(|key| key != word)
}
