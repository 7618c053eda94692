//! Flattens a TOML file into named texts, so that it is read like flags.

use super::{Entries, Entry, Section};
use crate::needs::NAMES;
use quorate_base::text::toml_hint;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

struct File<'a> {
    name: &'a str,
    text: &'a str,
}

pub(super) fn read(name: &str, text: &str) -> Result<Entries, String> {
    // TOML rejects bare CR line ends, which some editors write.
    let text = &if text.contains('\n') { text.to_owned() } else { text.replace('\r', "\n") };
    let file = File { name, text };
    let table = DeTable::parse(text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start);
        let line = text.lines().nth(file.line(at) - 1).unwrap_or_default();
        let hint = toml_hint(text, at, error.message().contains("quoted"));
        format!("{}: cannot read '{:.80}': {}{hint}", file.place(at), line.trim(), error.message())
    })?;
    let mut all = Entries::default();
    for (key, value) in table.get_ref() {
        let key = key.get_ref().to_lowercase();
        match (key.as_str(), value.get_ref()) {
            ("space" | "spaces", _) => all.spaces.extend(file.sections("space", value)?),
            ("node" | "nodes", _) => all.nodes.extend(file.sections("node", value)?),
            (_, DeValue::Table(_)) => file.flatten(key, value, &mut all.assumptions)?,
            _ => file.flatten(key, value, &mut all.needs)?,
        }
    }
    let is_need =
        |it: &&Entry| it.key().split_once('.').is_some_and(|(_, key)| NAMES.contains(&key));
    match all.assumptions.iter().find(is_need) {
        Some(it) => Err(it.error(format!(
            "'{}': needs belong above the first [table], or in a [[space]]",
            it.name
        ))),
        None => Ok(all),
    }
}

impl File<'_> {
    fn sections(&self, name: &str, value: &Spanned<DeValue<'_>>) -> Result<Vec<Section>, String> {
        let wrong =
            || format!("{}: expected [[{name}]] above each {name}", self.place(value.span().start));
        let section = |item: &Spanned<DeValue<'_>>| {
            let mut entries = Vec::new();
            for (key, value) in item.get_ref().as_table().ok_or_else(wrong)? {
                self.flatten(key.get_ref().to_string(), value, &mut entries)?;
            }
            Ok(Section { place: self.place(item.span().start), entries })
        };
        value.get_ref().as_array().ok_or_else(wrong)?.iter().map(section).collect()
    }

    fn flatten(
        &self,
        name: String,
        value: &Spanned<DeValue<'_>>,
        into: &mut Vec<Entry>,
    ) -> Result<(), String> {
        let text = match value.get_ref() {
            DeValue::Table(table) => {
                return table.iter().try_for_each(|(key, it)| {
                    self.flatten(format!("{name}.{}", key.get_ref()), it, into)
                });
            }
            DeValue::Array(items) => items
                .iter()
                .map(|it| plain(it.get_ref()))
                .collect::<Option<Vec<_>>>()
                .map(|it| it.join(";")),
            other => plain(other),
        };
        let place = self.place(value.span().start);
        let value =
            text.ok_or_else(|| format!("{place}: invalid {name}: expected a string or a number"))?;
        into.push(Entry { place, name, value });
        Ok(())
    }

    fn line(&self, at: usize) -> usize {
        self.text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1
    }

    fn place(&self, at: usize) -> String {
        format!("{}, line {}", self.name, self.line(at))
    }
}

fn plain(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Some(number.as_str().into()),
        DeValue::Float(number) => Some(number.as_str().into()),
        DeValue::Boolean(flag) => Some(flag.to_string()),
        _ => None,
    }
}
