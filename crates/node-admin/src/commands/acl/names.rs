//! Which commands and categories an ACL rule may name.
//!
//! Rules are written for other servers, which gain commands with every release. So a rule may name
//! what Quorate lacks, but not misspell what it has: `-flushal` would deny nothing.

use quorate_cluster::users::{CommandRule, User, is_within};
use quorate_data::command::flag;
use quorate_node_context::command::Commands;
use quorate_node_context::command::categories::{CATEGORIES, with_categories};
use quorate_resp::{ErrorReply, error_reply};

/// A command of Valkey that is one letter away from another.
const NOT_MISSPELT: &str = "cluster|flushslot";

pub(super) fn check_rules(commands: &Commands, user: &User) -> Result<(), ErrorReply> {
    let entries = commands.all().into_iter().flat_map(with_categories).map(|(name, _)| name);
    let categories = CATEGORIES.iter().chain(&["all"]).map(|name| format!("@{name}"));
    let names = Vec::from_iter(entries.chain(categories));
    let mut rules = user.selectors.iter().flat_map(|selector| &selector.commands);
    match rules.find(|rule| !names.contains(&rule.what) && !is_foreign(commands, &names, rule)) {
        None => Ok(()),
        Some(CommandRule { allow, what }) => Err(error_reply!(
            "ERR Error in ACL SETUSER modifier '{}{what}': Unknown command or category name in ACL",
            if *allow { '+' } else { '-' }
        )),
    }
}

/// Whether a rule that has none of these `names` does what it says all the same.
fn is_foreign(commands: &Commands, names: &[String], rule: &CommandRule) -> bool {
    let what = rule.what.trim_start_matches('@');
    let (parent, sub) = what.split_once('|').unwrap_or((what, ""));
    if let Some(command) = commands.of_connection(parent.as_bytes(), true) {
        if what != rule.what || sub.contains('|') || is_within(what, "quorate") {
            return false;
        }
        if !command.is(flag::CONTAINER) {
            // As in `+select|0`, a first argument can be allowed, but not denied.
            return what == parent || rule.allow && !sub.is_empty();
        }
    }
    let is_name = |part: &str| {
        !part.is_empty() && part.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
    };
    // A new type's commands differ from older ones by their first letter, as VADD and SADD do.
    let resembles =
        |name: &str| name.get(..1) == what.get(..1) && strsim::osa_distance(name, what) <= 1;
    let is_misspelt = names.iter().any(|name| resembles(name.trim_start_matches('@')));
    what.split('|').all(is_name) && (!is_misspelt || what == NOT_MISSPELT)
}
