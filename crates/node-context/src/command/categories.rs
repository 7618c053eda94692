//! The ACL categories of commands.

use crate::command::{Command, Entry};
use quorate_data::command::flag;

/// The ACL categories in Redis' order.
pub const CATEGORIES: &[&str] = &[
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// Lists the ACL entries of a command with their categories.
pub fn with_categories(entry: Entry) -> impl Iterator<Item = (String, Vec<&'static str>)> {
    named(entry.command).map(move |(name, command)| (name, categories(entry, command)))
}

/// Lists a command, its subcommands (as `config|get`) and their actions (as `quorate|space|list`).
pub fn named(command: Command) -> impl Iterator<Item = (String, Command)> {
    let mut all = vec![(command.name().to_owned(), command)];
    for sub in command.subs() {
        all.extend(named(sub).map(|(name, it)| (format!("{}|{name}", command.name()), it)));
    }
    all.into_iter()
}

/// The ACL categories of a command, or of a subcommand of it, in Redis' order.
pub fn categories(entry: Entry, command: Command) -> Vec<&'static str> {
    let flags = own_flags(command);
    let has = |flags_wanted: u32| flags & flags_wanted != 0;
    // The family's category applies to subcommands, not to their container.
    let of_family = if has(flag::CONTAINER) { "" } else { entry.category };
    let applies = |category: &str| match category {
        // A script that only reads is still a script.
        "read" => has(flag::READONLY) && of_family != "scripting",
        "write" => has(flag::WRITE),
        "pubsub" => has(flag::PUBSUB),
        "admin" | "dangerous" => has(flag::ADMIN),
        "fast" => has(flag::FAST),
        "slow" => !has(flag::FAST),
        "blocking" => has(flag::BLOCKING),
        category => category == of_family,
    };
    let describe = |category| {
        command.categories().contains(category) || entry.command.categories().contains(category)
    };
    CATEGORIES.iter().filter(|c| applies(c) || describe(c)).copied().collect()
}

/// Returns a command's flags, without those that a data container has only for routing its
/// subcommands.
pub fn own_flags(command: Command) -> u32 {
    match command {
        Command::Data(_) if command.is(flag::CONTAINER) => flag::CONTAINER,
        _ => command.flags(),
    }
}
