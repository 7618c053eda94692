//! Internal commands that search a shard for keys which would block a change of spaces.
//!
//! ```text
//! NAME cursor prefix [excluded prefix …]
//! ```
//!
//! Each call examines one page of keys, without loading any value. If it finds none, it replies with
//! the next cursor, which is 0 at the end.

use crate::command::demand::Demand;
use crate::command::{Ctx, Keys, Spec, Split, flag};
use crate::db::scan::{cursor_at, place_at};
use crate::error::Error;
use crate::parse;
use crate::place::{PLACES, database};
use crate::types::unmergeable::Unmergeable;

/// Keys that one call examines.
/// At the bound: the caller continues with the next call.
pub(crate) const PAGE_KEYS_MAX: usize = 1_024;

const OF_PAGE: Demand = Demand::Listing(|db, args| {
    let cursor = crate::parse::int(args[1]).ok()? as u64;
    Some(db.request_scan(0, cursor, PAGE_KEYS_MAX))
});

/// Replies with an error that names the key.
pub const FIND: Spec =
    Spec::read("space|findblocker", -3, Keys::All, find).with(flag::INTERNAL).demands(OF_PAGE);

/// Replies with -1, which a node outside the shard's regions may see.
pub const DETECT: Spec = Spec::read("space|hasblocker", -3, Keys::All, detect)
    .split(Split::Same)
    .with(flag::INTERNAL)
    .demands(OF_PAGE);

/// `NAME cursor error prefix …` replies with the error if it finds a key. Each prefix begins with `+` or `-`,
/// and the longest one that matches decides whether a key counts.
pub const HAS_PREFIX: Spec = Spec::read("space|hasprefix", -4, Keys::All, has_prefix)
    .split(Split::Same)
    .with(flag::INTERNAL)
    .demands(OF_PAGE);

enum Page<T> {
    Found(Vec<u8>, T),
    Next(u64),
}

fn find(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    match find_unmergeable(ctx, args)? {
        Page::Found(key, what) => {
            let text = format!(
                "ERR an eventual space cannot hold all these keys: {}",
                what.describe(&key)
            );
            ctx.reply.error(text.as_bytes());
        }
        Page::Next(cursor) => ctx.reply.int(cursor as i64),
    }
    Ok(())
}

fn detect(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let reply = match find_unmergeable(ctx, args)? {
        Page::Found(..) => -1,
        Page::Next(cursor) => cursor as i64,
    };
    ctx.reply.int(reply);
    Ok(())
}

fn has_prefix(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let page = search(ctx, args, |key, _| {
        let prefixes = args[3..].iter().filter_map(|it| it.split_first());
        let longest = prefixes
            .filter(|it| database::name(key).starts_with(it.1))
            .max_by_key(|it| it.1.len())?;
        (*longest.0 == b'+').then_some(())
    })?;
    match page {
        Page::Found(..) => ctx.reply.error(args[2]),
        Page::Next(cursor) => ctx.reply.int(cursor as i64),
    }
    Ok(())
}

fn find_unmergeable(ctx: &Ctx<'_>, args: &[&[u8]]) -> Result<Page<Unmergeable>, Error> {
    search(ctx, args, |name, what| {
        what.filter(|_| {
            name.starts_with(args[2]) && !args[3..].iter().any(|nested| name.starts_with(nested))
        })
    })
}

fn search<T>(
    ctx: &Ctx<'_>,
    args: &[&[u8]],
    test: impl Fn(&[u8], Option<Unmergeable>) -> Option<T>,
) -> Result<Page<T>, Error> {
    let from = place_at(parse::int(args[1])? as u64).unwrap_or(0);
    let shard = ctx.db.only().ok_or(Error::text("ERR this command runs on one shard"))?;
    let keyspace = ctx.db.get(shard).expect("the pinned shard is present");
    keyspace.observe_all();
    let mut found = None;
    // Keys that a migration hides have not arrived yet, or are searched at their new shard.
    let (_, next) = keyspace.walk_heads(None, from, PAGE_KEYS_MAX, |place, key, head| {
        let name = database::unescape(key);
        if let (None, Some(what)) = (&found, test(name, head.unmergeable))
            && !keyspace.ownership().hides(place, key)
        {
            found = Some(Page::Found(name.to_vec(), what));
        }
    })?;
    Ok(found.unwrap_or(Page::Next(cursor_at(next.unwrap_or(PLACES)))))
}
