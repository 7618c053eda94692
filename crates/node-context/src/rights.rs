//! Permission checks.

use crate::command::categories::with_categories;
use crate::command::{Command, Commands, SINCE};
use crate::functions::Functions;
use quorate_cluster::users::{CommandRule, KeyPattern, Selector, Use, User, is_within};
use quorate_data::command::{Channels, KeyPositions, flag};
use quorate_data::commands::in_database;
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, error_reply};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

/// The admin actions of `QUORATE` that neither reach a key nor change the cluster. Every other one, also
/// one that is added later, needs rights to all keys.
const DESCRIBING_ACTIONS: [&str; 10] = [
    "quorate|byzantine|charter",
    "quorate|byzantine|history",
    "quorate|byzantine|member",
    "quorate|cluster|explain",
    "quorate|recover|list",
    // The command that it carries is checked by itself.
    "quorate|relay",
    "quorate|residency|head",
    "quorate|residency|read",
    "quorate|space|list",
    "quorate|space|show",
];

/// What a connection may do.
#[derive(Clone, Debug)]
pub enum Access {
    /// Everything.
    Free,
    /// What its user's rules allow.
    Bound(Arc<Rights>),
    /// Only authentication.
    LoggedOut,
}

/// A user's permissions, compiled for lookup.
#[derive(Debug)]
pub struct Rights {
    pub user: Arc<User>,
    /// For each selector the commands that it allows; subcommands as `config|get`.
    allowed: Vec<HashSet<String>>,
}

/// Why a command is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denied {
    Command(String),
    Key(Vec<u8>),
    /// This admin action needs rights to all keys.
    AllKeys(String),
    Channel(Vec<u8>),
}

impl Denied {
    /// Returns Redis' error text without its prefix, naming the key or channel if `names`.
    pub fn text(&self, user: &[u8], names: bool) -> String {
        let (user, show) = (String::from_utf8_lossy(user), String::from_utf8_lossy);
        match self {
            Self::Command(name) => {
                format!("User {user} has no permissions to run the '{name}' command")
            }
            Self::AllKeys(name) => format!(
                "User {user} has no permissions to access all keys (~*), which the '{name}' command needs"
            ),
            Self::Key(key) if names => {
                format!("User {user} has no permissions to access the '{}' key", show(key))
            }
            Self::Channel(channel) if names => {
                format!("User {user} has no permissions to access the '{}' channel", show(channel))
            }
            Self::Key(_) => "No permissions to access a key".into(),
            Self::Channel(_) => "No permissions to access a channel".into(),
        }
    }
}

pub fn uses<'a>(command: Command, args: &[&'a [u8]]) -> Vec<Use<'a>> {
    let command = command.with_args(args);
    if !command.has_keys() {
        return Vec::new();
    }
    let mut positions = KeyPositions::new();
    let shows_all = command.key_positions(args, &mut positions);
    let (first, others) = command.key_uses(args);
    let known = positions.iter().enumerate().map(|(nth, &at)| {
        let key_use = if nth == 0 { first } else { others };
        Use { key: Some(args[at]), reads: key_use.reads(), writes: key_use.writes() }
    });
    let hidden = (!shows_all).then_some(Use { key: None, reads: true, writes: false });
    known.chain(hidden).collect()
}

/// The channels that a command names, and whether these are patterns.
pub fn channels<'a>(command: Command, args: &'a [&'a [u8]]) -> (&'a [&'a [u8]], bool) {
    match command.channels() {
        Channels::Subscribed => (&args[1..], false),
        Channels::SubscribedPatterns => (&args[1..], true),
        Channels::Published => (args.get(1..2).unwrap_or_default(), false),
        Channels::None | Channels::Unsubscribed => (&[], false),
    }
}

impl Rights {
    /// Whether some selector lets the user read this key.
    pub fn may_read(&self, name: &[u8]) -> bool {
        let used = Use { key: Some(name), reads: true, writes: false };
        self.user.selectors.iter().any(|selector| selector.allows_key(&used))
    }

    /// Whether some selector allows the command of this name, whatever its keys.
    pub fn allows(&self, name: &str) -> bool {
        self.allowed.iter().any(|commands| commands.contains(name))
    }

    fn is_free(&self) -> bool {
        self.user.selectors.iter().any(|selector| {
            let all_keys = selector.keys.iter().any(KeyPattern::is_all);
            let all = [CommandRule { allow: true, what: "@all".into() }];
            all_keys && selector.channels == [b"*"] && selector.commands == all
        })
    }

    /// Checks a command, whose arity may be wrong. On failure, returns the denial of the selector
    /// that came closest to allowing it.
    fn check(&self, command: Command, args: &[&[u8]]) -> Result<(), Denied> {
        let mut name = command.name().trim_end_matches(SINCE).to_owned();
        let mut entry = command;
        if command.is(flag::CONTAINER) && args.len() > 1 {
            entry = command.with_args(args);
            name = format!("{name}|{}", String::from_utf8_lossy(args[1]).to_lowercase());
            if let Some(action) =
                args.get(2).and_then(|it| command.sub_named(args[1])?.sub_named(it))
            {
                (name, entry) = (format!("{name}|{}", action.name()), action);
            }
        }
        let needs_all_keys = entry.is(flag::ADMIN)
            && is_within(&name, "quorate")
            && !DESCRIBING_ACTIONS.contains(&&*name);
        let (uses, (channels, are_patterns)) = (uses(command, args), channels(command, args));
        let mut denied = Denied::Command(name.clone());
        for (selector, allowed) in self.user.selectors.iter().zip(&self.allowed) {
            let allows_argument = |first: &&[u8]| {
                allowed
                    .contains(&format!("{name}|{}", String::from_utf8_lossy(first).to_lowercase()))
            };
            let has_argument = !command.is(flag::CONTAINER);
            if !(allowed.contains(&name)
                || has_argument && args.get(1).is_some_and(allows_argument))
            {
                continue;
            }
            if needs_all_keys && !may_administer(selector, &name) {
                denied = Denied::AllKeys(name.clone());
                continue;
            }
            if let Some(used) = uses.iter().find(|used| !selector.allows_key(used)) {
                if !matches!(denied, Denied::Channel(_)) {
                    denied = Denied::Key(used.key.unwrap_or(b"*").to_vec());
                }
                continue;
            }
            match channels.iter().find(|name| !selector.allows_channel(name, are_patterns)) {
                Some(channel) => denied = Denied::Channel(channel.to_vec()),
                None => return Ok(()),
            }
        }
        Err(denied)
    }

    /// Whether a client's current subscriptions are still permitted.
    pub fn allows_subscriptions(&self, subscriptions: &[BTreeSet<Vec<u8>>; 3]) -> bool {
        self.user.selectors.iter().any(|selector| {
            let [channels, patterns, sharded] = subscriptions;
            channels.iter().chain(sharded).all(|name| selector.allows_channel(name, false))
                && patterns.iter().all(|name| selector.allows_channel(name, true))
        })
    }
}

/// Whether a selector that allows an admin action may reach all keys through it: it has them anyway, or
/// a rule names the action or its subcommand. Wider rules, such as `+@all`, were not written with it in mind.
fn may_administer(selector: &Selector, action: &str) -> bool {
    let names_it =
        |rule: &CommandRule| rule.allow && rule.what.contains('|') && is_within(action, &rule.what);
    selector.keys.iter().any(KeyPattern::is_all) || selector.commands.iter().any(names_it)
}

/// Checks a command against a connection's permissions.
pub fn check_access(access: &Access, command: Command, args: &[&[u8]]) -> Result<(), Denied> {
    match access {
        Access::Bound(rights) if !command.is(flag::NO_AUTH) => rights.check(command, args),
        _ => Ok(()),
    }
}

impl Functions {
    /// Returns a user's compiled permissions, caching them.
    pub fn rights_of(&mut self, commands: &Commands, user: &Arc<User>) -> Arc<Rights> {
        if let Some(known) = self.rights.get(&user.name) {
            return Arc::clone(known);
        }
        let mut allowed = vec![HashSet::new(); user.selectors.len()];
        for entry in commands.all() {
            let entries = BTreeMap::from_iter(with_categories(entry));
            for (name, own) in &entries {
                // The categories of a subcommand grant all its actions, including those that have
                // further ones. Rules that were stored before an action had an entry rely on this.
                let subcommand = name.rsplit_once('|').filter(|(parent, _)| parent.contains('|'));
                let inherited = subcommand.map(|(parent, _)| &entries[parent]);
                for (selector, allowed) in user.selectors.iter().zip(&mut allowed) {
                    let mut candidates = inherited.into_iter().chain([own]);
                    if candidates.any(|categories| selector.allows_command(name, categories)) {
                        allowed.insert(name.clone());
                    }
                    // A rule such as `+select|0` allows a command with one first argument.
                    let narrower = selector.commands.iter().map(|rule| &rule.what).filter(|what| {
                        entries.len() == 1
                            && is_within(what, name)
                            && selector.allows_command(what, own)
                    });
                    allowed.extend(narrower.cloned());
                }
            }
        }
        let rights = Arc::new(Rights { user: Arc::clone(user), allowed });
        self.rights.insert(user.name.clone(), Arc::clone(&rights));
        rights
    }

    pub fn access_of(&mut self, commands: &Commands, user: &Arc<User>) -> Access {
        let rights = self.rights_of(commands, user);
        if rights.is_free() { Access::Free } else { Access::Bound(rights) }
    }
}

/// `check_access` for a command with internal key names.
pub fn check_access_inside(access: &Access, command: Command, args: &Args) -> Result<(), Denied> {
    match command {
        Command::Data(spec) if !matches!(access, Access::Free) => {
            let args = args.slices();
            let (spec, args) = in_database::without(spec, &args);
            check_access(access, Command::Data(spec), &args)
        }
        _ => check_access(access, command, &args.slices()),
    }
}

impl Denied {
    pub fn reason(&self) -> (&'static str, &[u8]) {
        match self {
            Self::Command(name) => ("command", name.as_bytes()),
            Self::Key(key) => ("key", key),
            Self::AllKeys(_) => ("key", b"*"),
            Self::Channel(channel) => ("channel", channel),
        }
    }
}

/// The error for a command that the user of a connection may not execute.
pub fn refusal(user: &[u8], denied: &Denied) -> ErrorReply {
    error_reply!("NOPERM {}", denied.text(user, false))
}
