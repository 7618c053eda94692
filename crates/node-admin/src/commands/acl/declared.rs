//! Users from the lines of a Redis configuration.

use super::{check_rules, rules_of};
use crate::commands::table::commands;
use quorate_cluster::users::{User, Users};
use quorate_resp::ErrorReply;

/// Returns the user that these rules describe.
pub fn parse_user(name: &[u8], words: &[&[u8]]) -> Result<User, ErrorReply> {
    let user = Users::unknown().changed(name, &rules_of(words)?)?;
    check_rules(&commands(), &user)?;
    Ok(user)
}
