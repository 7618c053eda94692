//! Users from the lines of a Redis configuration.

use super::{check_rules, rules_of};
use crate::commands::table::commands;
use quorate_cluster::users::{User, Users, is_within};
use quorate_data::command::flag;
use quorate_node_context::command::Command;
use quorate_resp::ErrorReply;

const ADMIN: &[&str] = &["admin", "dangerous", "slow"];

/// Returns the user that these rules describe.
pub fn parse_user(name: &[u8], words: &[&[u8]]) -> Result<User, ErrorReply> {
    let user = Users::unknown().changed(name, &rules_of(words)?)?;
    check_rules(&commands(), &user)?;
    Ok(user)
}

/// Adds the admin subcommands of `QUORATE`, which reach every key, to a deny list that was written for
/// Redis. Rules that name them still decide. Returns whether the user has changed.
pub fn deny_administration(user: &mut User) -> bool {
    if user.selectors.iter().any(|it| it.allows_command("acl|setuser", ADMIN)) {
        return false;
    }
    let (before, quorate) = (user.clone(), commands().get(b"quorate").expect("it is a command"));
    for selector in &mut user.selectors {
        let mut new = selector.clone();
        let named =
            Vec::from_iter(new.commands.extract_if(.., |it| is_within(&it.what, "quorate")));
        if new.allows_command("quorate", ADMIN) {
            for sub in quorate.subs().into_iter().filter(is_admin) {
                new.add_command(false, &format!("quorate|{}", sub.name()));
            }
            named.iter().for_each(|it| new.add_command(it.allow, &it.what));
            *selector = new;
        }
    }
    *user != before
}

fn is_admin(command: &Command) -> bool {
    command.is(flag::ADMIN) || command.subs().iter().any(is_admin)
}
