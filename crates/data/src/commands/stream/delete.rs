//! XDELEX and XACKDEL, which delete entries with regard to the consumer groups.

use super::add::{XDEL, parse_ids};
use super::demand;
use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Spec};
use crate::cost;
use crate::error::Error;
use crate::keyspace::events::Classes;
use crate::parse;
use crate::types::stream::Group;
use crate::types::stream::id::Id;
use crate::types::stream::{Editor, View};
use crate::value::entry::Kind;
use std::collections::BTreeSet;

/// The reply for an entry.
const MISSING: i64 = -1;
const DELETED: i64 = 1;
const REFERENCED: i64 = 2;

/// What happens if a group has yet to read or acknowledge an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy {
    /// It is deleted, and stays pending.
    KeepReferences,
    DeleteReferences,
    /// It is not deleted.
    OnlyAcknowledged,
}

impl Policy {
    pub(super) fn parse(word: &[u8]) -> Option<Self> {
        [
            ("KEEPREF", Self::KeepReferences),
            ("DELREF", Self::DeleteReferences),
            ("ACKED", Self::OnlyAcknowledged),
        ]
        .into_iter()
        .find_map(|(name, policy)| parse::is_word(word, name).then_some(policy))
    }
}

pub(super) const XDELEX: Spec =
    Spec::write("xdelex", -5, Keys::FIRST, |ctx, args| delete(ctx, args[1], None, &args[2..]))
        .cannot_merge()
        .fast()
        .uses(KeyUse::DELETE)
        .frees_space()
        .demands(Demand::Part(Kind::Stream, demand::referenced))
        .doc(
            "key [KEEPREF|DELREF|ACKED] IDS numids id...",
            "Deletes messages, with regard to the groups.",
        );

pub(super) const XACKDEL: Spec = Spec::write("xackdel", -6, Keys::FIRST, |ctx, args| {
    delete(ctx, args[1], Some(args[2]), &args[3..])
})
.cannot_merge()
.fast()
.uses(KeyUse::DELETE)
.frees_space()
.demands(Demand::Part(Kind::Stream, demand::referenced))
.doc("key group [KEEPREF|DELREF|ACKED] IDS numids id...", "Acknowledges and deletes messages.");

/// With a `group`, only its pending entries are deleted, after it has acknowledged them.
fn delete(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    group: Option<&[u8]>,
    words: &[&[u8]],
) -> Result<(), Error> {
    let view = View::open(ctx.db, key)?;
    let (policy, ids) = parse_options(words)?;
    let own = view.and_then(|view| view.group(group?));
    let Some(view) = view.filter(|_| own.is_some() == group.is_some()) else {
        ctx.reply.array(ids.len());
        ids.iter().for_each(|_| ctx.reply.int(MISSING));
        return Ok(());
    };
    let (ids, groups) = (parse_ids(ids)?, Vec::from_iter(view.groups().map(|it| it.1)));
    ctx.reply.array(ids.len());
    // As in Redis, only the deletions trigger WATCH.
    let (mut stream, mut deleted) = (Editor::open_silently(ctx.db, key)?, BTreeSet::new());
    for id in ids.into_iter().take_while(|_| cost::has_budget()) {
        if own.as_ref().is_some_and(|own| !acknowledge(&mut stream, own, id)) {
            ctx.reply.int(MISSING);
            continue;
        }
        let needs = |it: &Group| id > it.last || stream.view().pending_entry(it, id).is_some();
        if policy == Policy::OnlyAcknowledged && groups.iter().any(needs) {
            ctx.reply.int(REFERENCED);
            continue;
        } else if policy == Policy::DeleteReferences {
            groups.iter().for_each(|group| _ = acknowledge(&mut stream, group, id));
        }
        let exists = stream.view().entry(id).is_some() && deleted.insert(id);
        ctx.reply.int(if exists || own.is_some() { DELETED } else { MISSING });
    }
    stream.close();
    if let Some(&last) = deleted.last() {
        let mut stream = Editor::open(ctx.db, key)?;
        deleted.into_iter().for_each(|id| _ = stream.remove(id));
        stream.header.max_deleted = stream.header.max_deleted.max(last);
        stream.close();
        ctx.db.notify(Classes::STREAM, XDEL.name, key);
    }
    Ok(())
}

/// Returns whether the entry was pending.
pub(super) fn acknowledge(stream: &mut Editor<'_>, group: &Group, id: Id) -> bool {
    let pending = stream.view().pending_entry(group, id);
    pending.inspect(|pending| stream.release(group, id, pending)).is_some()
}

fn parse_options<'a>(mut words: &'a [&'a [u8]]) -> Result<(Policy, &'a [&'a [u8]]), Error> {
    const COUNT: Error = Error::text("ERR Number of IDs must be a positive integer");
    const TOO_FEW: Error =
        Error::text("ERR The `numids` parameter must match the number of arguments");
    let (mut policy, mut ids) = (None, &words[..0]);
    while let [word, rest @ ..] = words {
        if let [count, rest @ ..] = rest
            && parse::is_word(word, "IDS")
        {
            let count = parse::integer(count).filter(|count| *count > 0).ok_or(COUNT)?;
            (ids, words) = rest.split_at_checked(count as usize).ok_or(TOO_FEW)?;
        } else {
            let named = Policy::parse(word).filter(|_| policy.is_none());
            (policy, words) = (Some(named.ok_or(Error::Syntax)?), rest);
        }
    }
    Ok((policy.unwrap_or(Policy::KeepReferences), ids))
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    #[test]
    fn each_policy_replies_as_in_redis_8() {
        let mut h = Harness::new(1);
        h.check("XDELEX s IDS 2 1 x", "*2|:-1|:-1|");
        h.run("XADD s 2 a b");
        h.run("XADD s 3 a b");
        h.run("XADD s 4 a b");
        h.run("XADD s 5 a b");
        h.run("XGROUP CREATE s g 0");
        h.run("XGROUP CREATE s h 0");
        h.run("XREADGROUP GROUP g c COUNT 3 STREAMS s >");
        h.run("XREADGROUP GROUP h c COUNT 3 STREAMS s >");
        h.check("XDELEX s ACKED IDS 4 1 2 5 9", "*4|:-1|:2|:2|:2|");
        h.check("XACKDEL s g ACKED IDS 3 2 2 5", "*3|:2|:-1|:-1|");
        h.check("XACKDEL s h ACKED IDS 1 2", "*1|:1|");
        h.check("XACKDEL s g IDS 1 3", "*1|:1|");
        h.check("XACKDEL s h IDS 1 3", "*1|:1|");
        h.check("XDELEX s IDS 2 4 4", "*2|:1|:-1|");
        h.check("XDELEX s DELREF IDS 1 4", "*1|:-1|");
        h.check("XPENDING s h - + 9", "*0|");
        h.check("XLEN s", ":1|");
    }
}
