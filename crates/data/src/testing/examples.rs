//! The examples of every data command, parsed from `commands/examples.txt`, which explains them.

use super::{Harness, unescaped};
use std::collections::BTreeMap;
use std::sync::LazyLock;

const TABLE: &str = include_str!("../commands/examples.txt");

/// The group of the `follow` templates that apply to keys of any type.
pub const ANY_GROUP: &str = "any";
/// Like [`ANY_GROUP`], for templates that must be drawn rarely.
pub const RARE_GROUP: &str = "rare";

/// The examples of one command.
#[derive(Debug, Default)]
pub struct Entry {
    /// The command's name in lower case.
    pub name: String,
    /// Scripts to run after [`setup`].
    pub calls: Vec<&'static str>,
    /// The name of the command or of `command|subcommand`, and its ACL categories.
    acl: Vec<(String, &'static str)>,
    /// A script, and the keyspace events of its last command.
    pub events: Vec<(&'static str, &'static str)>,
    /// Conflicts in an eventual space.
    pub merges: Vec<Merge>,
    /// A group of keys on a followed Redis, and a template that creates them.
    pub fills: Vec<(&'static str, &'static str)>,
    /// A group of keys on a followed Redis, and a template that changes them.
    pub follows: Vec<(&'static str, &'static str)>,
    /// Templates for a shard that keeps being unloaded.
    pub cold: Vec<&'static str>,
    /// A blocking call, and what is resent after 1,500 ms.
    pub timeouts: Vec<(&'static str, &'static str)>,
}

/// Two concurrent writes in an eventual space.
#[derive(Debug)]
pub struct Merge {
    /// The rule, as the manual words it.
    pub rule: &'static str,
    /// The script that both replicas have seen. It may be empty.
    pub before: &'static str,
    /// The first replica's command.
    pub here: &'static str,
    /// The second replica's later command.
    pub there: &'static str,
    /// The read that shows the outcome.
    pub query: &'static str,
}

/// Returns all entries. Panics if the table is malformed.
pub fn all() -> &'static [Entry] {
    static ENTRIES: LazyLock<Vec<Entry>> = LazyLock::new(|| parse(TABLE));
    &ENTRIES
}

/// Returns the merge examples of all commands.
pub fn merges() -> impl Iterator<Item = &'static Merge> {
    all().iter().flat_map(|entry| &entry.merges)
}

/// Returns the commands that create the keys of [`Entry::calls`].
pub fn setup() -> impl Iterator<Item = &'static str> {
    TABLE.lines().filter_map(|line| line.strip_prefix("setup ")).flat_map(commands)
}

/// Splits a script into its commands.
pub fn commands(script: &str) -> impl Iterator<Item = &str> {
    script.split(';').map(str::trim).filter(|line| !line.is_empty())
}

/// Like [`Harness::run`], for a command that may contain escaped bytes.
pub fn run(harness: &mut Harness, line: &str) -> String {
    let words = Vec::from_iter(line.split(' ').map(unescaped));
    let reply = harness.run_args(&Vec::from_iter(words.iter().map(Vec::as_slice)));
    String::from_utf8_lossy(&reply).replace("\r\n", "|")
}

/// Returns the expected ACL categories by `command` or `command|subcommand`: those recorded from
/// Redis 7.2, including its server commands, and those of the table.
pub fn acl_categories() -> BTreeMap<String, Vec<&'static str>> {
    let (mut known, mut categories) = (BTreeMap::new(), Vec::new());
    for line in include_str!("acl_redis_7_2.txt").lines().filter(|line| !line.starts_with('#')) {
        match line.strip_suffix(':') {
            Some(names) => categories = names.split(' ').collect(),
            None => known.extend(line.split_whitespace().map(|it| (it.into(), categories.clone()))),
        }
    }
    for (name, categories) in all().iter().flat_map(|entry| &entry.acl) {
        let earlier = known.insert(name.clone(), categories.split(' ').collect());
        assert_eq!(earlier, None, "examples.txt: {name} already has ACL categories");
    }
    known
}

fn parse(table: &'static str) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    for (number, line) in (1..).zip(table.lines()) {
        let text = line.trim();
        if text.is_empty() || text.starts_with('#') || line.starts_with("setup ") {
            continue;
        }
        if line.starts_with(' ') {
            let added = entries.last_mut().and_then(|entry| entry.add(text));
            assert!(added.is_some(), "examples.txt:{number}: malformed line: {text}");
        } else {
            entries.push(Entry { name: text.to_lowercase(), ..Entry::default() });
        }
    }
    entries
}

impl Entry {
    /// Returns `None` if the line is malformed.
    fn add(&mut self, line: &'static str) -> Option<()> {
        let (kind, text) = split(line, " ")?;
        match kind {
            "call" => self.calls.push(text),
            "acl" => self.acl.push(match split(text, ":") {
                Some((sub, text)) => (format!("{}|{}", self.name, sub.to_lowercase()), text),
                None => (self.name.clone(), text),
            }),
            "events" => self.events.push(split(text, "=>")?),
            "merge" => self.merges.push(Merge::parse(text)?),
            "fill" => self.fills.push(split(text, ":")?),
            "follow" => self.follows.push(split(text, ":")?),
            "cold" => self.cold.push(text),
            "timeout" => self.timeouts.push(split(text, "=>")?),
            _ => return None,
        }
        Some(())
    }
}

impl Merge {
    fn parse(text: &'static str) -> Option<Self> {
        let (steps, rule) = split(text, "=>")?;
        match Vec::from_iter(steps.split('|').map(str::trim))[..] {
            [here, there, query] => Some(Self { rule, before: "", here, there, query }),
            [before, here, there, query] => Some(Self { rule, before, here, there, query }),
            _ => None,
        }
    }
}

fn split<'a>(text: &'a str, separator: &str) -> Option<(&'a str, &'a str)> {
    text.split_once(separator).map(|(left, right)| (left.trim(), right.trim()))
}

#[cfg(test)]
mod tests;
