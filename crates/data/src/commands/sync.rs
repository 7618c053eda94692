//! Internal reads for replication from and to Redis, and what clients see of a followed server's keys.
//!
//! A followed server decides when its keys expire, and its later commands may still use a key whose time
//! has passed here. So such a key stays, and is hidden only from the reads of clients, as in a Redis replica.

use super::{dump, expire, generic, list, sort};
use crate::Error;
use crate::command::{Ctx, Keys, Spec, Split, flag};
use crate::database;

/// How the names of these commands begin. The runtime's own connections may call them.
pub const PREFIX: &str = "sync|";

/// All but the last are reads that see expired keys.
pub const COMMANDS: &[Spec] = &[
    dump::DUMP.internal("sync|dump"),
    expire::PEXPIRETIME.internal("sync|pexpiretime"),
    generic::SCAN.internal("sync|scan"),
    list::LINDEX.internal("sync|lindex"),
    sort::SORT_RO.internal("sync|sort_ro"),
    Spec::read("sync|changes", 1, Keys::All, changes).split(Split::Sum).with(flag::INTERNAL),
];

fn changes(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    ctx.reply.int(ctx.db.changes(database::of_command(args)) as i64);
    Ok(())
}

/// Calls `run`, which executes `spec`, with the view of expired keys that the command must have.
#[inline]
pub fn with_view<T>(ctx: &mut Ctx<'_>, spec: &Spec, run: impl FnOnce(&mut Ctx<'_>) -> T) -> T {
    let hides =
        ctx.db.is_following() && spec.flags & (flag::READONLY | flag::INTERNAL) == flag::READONLY;
    if hides {
        ctx.db.hide_expired(true);
    }
    let result = run(ctx);
    if hides {
        ctx.db.hide_expired(false);
    }
    result
}
