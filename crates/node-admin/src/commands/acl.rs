//! ACL: users and permissions. Like functions, they are replicated to every node.

pub mod declared;
pub mod log;
mod names;

use crate::commands::membership::log_request;
use crate::commands::{ServerSpec, command, container, run_sub, wrong_subcommand};
use crate::layers::WorkerState;
use names::check_rules;
use quorate_cluster::definitions;
use quorate_cluster::users::{Change, DEFAULT, KeyPattern, Selector, digest};
use quorate_data::command::{Spec, Trait, flag};
use quorate_data::parse::{integer, is_word};
use quorate_node_context::command::categories::CATEGORIES;

use quorate_node_context::rights::{Access, check_access};
use quorate_node_session::conn::{Conn, Parked};
use quorate_node_session::definitions::{reply_when_durable, submit_definitions};
use quorate_protocol::event::{Control, Effect};
use quorate_resp::{ErrorReply, Reply};

const ANY: u32 = flag::LOADING | flag::STALE;
const USER: u32 = ANY | flag::NOSCRIPT;
const ADMIN: u32 = USER | flag::ADMIN;

pub(crate) const COMMANDS: &[ServerSpec] = &[ACL];

const ACL: ServerSpec =
    container("acl", SUBS, |worker, conn, args| run_sub(worker, conn, &ACL, args))
        .marked(Trait::ManagesUsers)
        .doc("", "Manages users and their permissions.");

const SUBS: &[ServerSpec] = &[
    CAT,
    DELUSER,
    DRYRUN,
    GENPASS,
    GETUSER,
    Spec::help(help),
    LIST,
    command("load", 2, ADMIN, no_file).doc("", "Not supported: there is no ACL file."),
    log::LOG,
    command("save", 2, ADMIN, no_file).doc("", "Not supported: there is no ACL file."),
    SETUSER,
    USERS,
    command("whoami", 2, USER, |_, conn, _| who(conn))
        .doc("", "Returns the user of this connection."),
];

/// The default and maximum bits of `ACL GENPASS`.
const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;

fn who(conn: &mut Conn) {
    let user = conn.user.clone();
    conn.reply().bulk(&user);
}

const CAT: ServerSpec = command("cat", -2, USER, cat)
    .doc("[category]", "Lists the ACL categories, or the commands in one.");

fn cat(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let [category] = &args[2..] else {
        if args.len() > 3 {
            return conn.error(&wrong_subcommand("ACL", args[1]));
        }
        let mut reply = conn.reply();
        reply.array(CATEGORIES.len());
        CATEGORIES.iter().for_each(|name| reply.bulk(name.as_bytes()));
        return;
    };
    if !CATEGORIES.iter().any(|name| is_word(category, name)) {
        let category = String::from_utf8_lossy(category).into_owned();
        return conn.error(&format!("ERR Unknown category '{category}'"));
    }
    let names = crate::commands::catalog::names_in_category(&worker.cx, category);
    let mut reply = conn.reply();
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
}

const LIST: ServerSpec = command("list", 2, ADMIN, list).doc("", "Shows all users as rules.");

fn list(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let users = &worker.cx.functions.known.definitions.users;
    let mut reply = conn.reply();
    reply.array(users.iter().len());
    for user in users.iter() {
        let rules = user.rules().join(&b' ');
        reply.bulk(&[b"user ", &user.name[..], b" ", &rules].concat());
    }
}

const USERS: ServerSpec = command("users", 2, ADMIN, names).doc("", "Lists all usernames.");

fn names(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let users = &worker.cx.functions.known.definitions.users;
    let mut reply = conn.reply();
    reply.array(users.iter().len());
    users.iter().for_each(|user| reply.bulk(&user.name));
}

const GETUSER: ServerSpec =
    command("getuser", 3, ADMIN, get).doc("username", "Shows what a user may do.");

fn get(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let Some(user) = worker.cx.functions.known.definitions.users.get(args[2]).cloned() else {
        return conn.reply().null();
    };
    let mut reply = conn.reply();
    reply.map(6 + usize::from(user.stale.is_some()));
    reply.bulk(b"flags");
    let flags = user.flags();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.digests.len());
    user.digests.iter().for_each(|digest| reply.bulk(digest.as_bytes()));
    let (first, others) = user.selectors.split_first().expect("there is always one");
    describe(&mut reply, first);
    reply.bulk(b"selectors");
    reply.array(others.len());
    for other in others {
        reply.map(3);
        describe(&mut reply, other);
    }
    if let Some(setting) = user.stale {
        reply.bulk(b"stale");
        reply.bulk(setting.text().as_bytes());
    }
}

fn describe(reply: &mut Reply<'_>, selector: &Selector) {
    let keys: Vec<Vec<u8>> = selector.keys.iter().map(KeyPattern::rule).collect();
    let channels = selector.channels.iter().map(|pattern| [b"&", &pattern[..]].concat());
    let channels: Vec<Vec<u8>> = channels.collect();
    for (name, value) in [
        ("commands", selector.command_rules().join(" ").into_bytes()),
        ("keys", keys.join(&b' ')),
        ("channels", channels.join(&b' ')),
    ] {
        reply.bulk(name.as_bytes());
        reply.bulk(&value);
    }
}

/// Joins the arguments of a parenthesized selector into one rule.
fn rules_of(words: &[&[u8]]) -> Result<Vec<Vec<u8>>, ErrorReply> {
    let mut rules: Vec<Vec<u8>> = Vec::new();
    let mut is_open = false;
    for word in words {
        match rules.last_mut().filter(|_| is_open) {
            Some(rule) => {
                rule.push(b' ');
                rule.extend_from_slice(word);
            }
            None => rules.push(word.to_vec()),
        }
        is_open = rules.last().is_some_and(|rule| rule.starts_with(b"(") && !rule.ends_with(b")"));
    }
    if is_open {
        return Err("ERR Unmatched parenthesis in acl selector starting at '(' in SETUSER.".into());
    }
    Ok(rules)
}

/// Replaces a plaintext password with its hash, so that it never leaves this worker.
fn without_password(rule: &[u8]) -> Vec<u8> {
    match rule {
        [b'>', password @ ..] => format!("#{}", digest(password)).into_bytes(),
        [b'<', password @ ..] => format!("!{}", digest(password)).into_bytes(),
        rule => rule.to_vec(),
    }
}

/// Creates or modifies a user.
pub(crate) fn set_user(worker: &mut WorkerState, conn: &mut Conn, name: &[u8], words: &[&[u8]]) {
    let changed = rules_of(words).and_then(|rules| {
        let user = worker.cx.functions.known.definitions.users.changed(name, &rules)?;
        check_rules(&worker.cx.commands, &user)?;
        Ok(rules.iter().map(|rule| without_password(rule)).collect())
    });
    match changed {
        Ok(rules) => {
            // Omit the rules, which may contain a password.
            log_request(&mut worker.cx, conn, &[b"ACL SETUSER", name]);
            // The client that sets a password stays authenticated. The runtime's own is no user's.
            conn.logged_in |= !conn.is_trusted;
            let change = Change::Set(name.to_vec(), rules);
            submit_definitions(worker, conn, &definitions::Change::NumberedUsers(change));
        }
        Err(text) => conn.error(&text),
    }
}

const SETUSER: ServerSpec = command("setuser", -3, ADMIN, set)
    .with(flag::HAS_SECRETS)
    .marked(Trait::ChangesDefinitions)
    .doc("username [rule...]", "Creates or modifies a user.");

fn set(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    if args[2].is_empty() || args[2].iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0) {
        return conn.error("ERR Usernames can't contain spaces or null characters");
    }
    set_user(worker, conn, args[2], &args[3..]);
}

const DELUSER: ServerSpec = command("deluser", -3, ADMIN, remove)
    .marked(Trait::ChangesDefinitions)
    .doc("username...", "Removes users, and closes their connections.");

fn remove(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    if args[2..].contains(&DEFAULT) {
        return conn.error("ERR The 'default' user cannot be removed");
    }
    let users = &worker.cx.functions.known.definitions.users;
    let mut names: Vec<Vec<u8>> = args[2..].iter().map(|name| name.to_vec()).collect();
    names.sort_unstable();
    names.dedup();
    names.retain(|name| users.get(name).is_some());
    if names.is_empty() {
        return reply_when_durable(worker, conn, b":0\r\n".to_vec());
    }
    log_request(&mut worker.cx, conn, args);
    submit_definitions(worker, conn, &definitions::Change::Users(Change::Remove(names)));
}

const DRYRUN: ServerSpec = command("dryrun", -4, ADMIN, dry_run)
    .doc("username command [arg...]", "Checks whether a user may execute a command.");

fn dry_run(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let (name, args) = (args[2], &args[3..]);
    let show = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
    let Some(user) = worker.cx.functions.known.definitions.users.get(name).cloned() else {
        return conn.error(&format!("ERR User '{}' not found", show(name)));
    };
    let Some(command) = worker.cx.commands.get(args[0]).filter(|c| !c.is(flag::INTERNAL)) else {
        return conn.error(&format!("ERR Command '{}' not found", show(args[0])));
    };
    if !command.accepts(args.len()) {
        let name = command.name();
        return conn.error(&format!("ERR wrong number of arguments for '{name}' command"));
    }
    let access = Access::Bound(worker.cx.functions.rights_of(&worker.cx.commands, &user));
    match check_access(&access, command, args) {
        Ok(()) => conn.reply().ok(),
        Err(denied) => conn.reply().bulk(denied.text(name, true).as_bytes()),
    }
}

const GENPASS: ServerSpec = command("genpass", -2, USER | flag::NO_MULTI, draw_password)
    .doc("[bits]", "Generates a random password.");

/// Asks the runtime for a password, because the worker's PRNG is predictable.
fn draw_password(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let bits = match args[2..] {
        [] => Some(PASSWORD_BITS),
        [bits] => match integer(bits) {
            None => return conn.error("ERR value is not an integer or out of range"),
            bits => bits.filter(|bits| (1..=PASSWORD_BITS_MAX).contains(bits)),
        },
        _ => return conn.error(&wrong_subcommand("ACL", args[1])),
    };
    let Some(bits) = bits else {
        return conn.error(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive \
             number up to 4096",
        );
    };
    let reply_id = conn.output.reserve(0);
    conn.parked = Some(Parked::Reply(reply_id));
    let control = Control::Password { digits: (bits as usize).div_ceil(4) };
    worker.cx.turn.effects.push(Effect::Control { conn: conn.id, reply_id, control });
}

fn no_file(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    conn.error(
        "ERR There is no ACL file: users are stored with the data and replicated to every node",
    );
}

fn help(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    crate::commands::help(
        &mut conn.reply(),
        "ACL",
        &[
            ("CAT [<category>]", "List the categories, or the commands in one."),
            ("DELUSER <username> [<username> ...]", "Remove users, and close their connections."),
            (
                "DRYRUN <username> <command> [<arg> ...]",
                "Check whether a user may execute a command.",
            ),
            ("GENPASS [<bits>]", "Generate a random password."),
            ("GETUSER <username>", "Show what a user may do."),
            ("LIST", "Show all users as rules."),
            ("LOG [<count>|RESET]", "Show or clear the log of denied commands and logins."),
            ("SETUSER <username> [<rule> ...]", "Create or modify a user."),
            (
                "SETUSER <username> stale=<duration>|off|default",
                "Set how stale the user's reads may be.",
            ),
            ("USERS", "List all usernames."),
            ("WHOAMI", "Return the user of this connection."),
        ],
    );
}
