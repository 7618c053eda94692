//! Commands that add and remove entries: XADD, XTRIM, XDEL, XSETID.
//!
//! Redis keeps entries in nodes of `stream-node-max-entries` and trims whole nodes only when asked
//! with `~`. The effect is reproduced with blocks of as many entries, counted from the first one;
//! Redis also closes a node at `stream-node-max-bytes`, so it may trim large entries a little
//! further.

use super::delete::{Policy, acknowledge};
use super::{demand, idempotence};
use crate::Db;
use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Spec};
use crate::commands::trim::{Survivors, Trimming};
use crate::db::effect_size::element_bytes;
use crate::error::Error;
use crate::keyspace::events::Classes;
use crate::parse;
use crate::settings::Settings;
use crate::types::stream::entry_sub;
use crate::types::stream::id::{Id, NewId};
use crate::types::stream::producers::content_iid;
use crate::types::stream::{ENTRY_SUB_BYTES, Editor, Group, PENDING_BYTES, View};
use crate::value::entry::Kind;
use crate::value::gap::Gap;
use crate::value::range::{End, Range};
use std::borrow::Cow;

/// The most entries that trimming with `~` removes at once, whatever the node size.
const LIMIT_MAX: u64 = 1_000_000;

const EXAMINED_MIN: usize = 10_000;

/// The bytes of a producer's name, and of its id for an entry. Each is part of three elements' names.
/// At the bound: an error.
const PRODUCER_BYTES_MAX: usize = 16 << 10;

pub(super) fn check_producer(name: &[u8], iid: &[u8]) -> Result<(), Error> {
    if name.len().max(iid.len()) > PRODUCER_BYTES_MAX {
        return Err(Error::text("ERR a producer ID or an idempotent ID has at most 16 KiB"));
    }
    Ok(())
}

/// What to trim a stream to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    /// At most this many entries.
    MaxLen(u64),
    /// No entry below an id.
    MinId(Id),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Trim {
    pub(super) keep: Keep,
    /// Whole nodes only.
    approximate: bool,
    /// The most entries to remove.
    pub(super) limit: Option<u64>,
    pub(super) policy: Policy,
}

impl Trim {
    /// Whether it must look at each entry. The stream's groups must be loaded, unless it keeps references.
    pub(super) fn consults_groups(self, stream: View<'_>) -> bool {
        self.policy != Policy::KeepReferences && stream.groups().next().is_some()
    }

    /// Returns the id that ends the entries which it may remove of `len`, and the most that it removes.
    pub(super) fn reach(self, groups: &[Group], len: u64) -> (Option<Id>, usize) {
        let (end, count) = match self.keep {
            Keep::MaxLen(max) => (None, len.saturating_sub(max)),
            Keep::MinId(id) => (Some(id), u64::MAX),
        };
        let unread = groups
            .iter()
            .filter_map(|it| it.last.next())
            .filter(|_| self.policy == Policy::OnlyAcknowledged);
        (unread.chain(end).min(), count.min(self.limit.unwrap_or(u64::MAX)) as usize)
    }

    /// How many of the oldest entries it looks at. With `~`, a backlog of pending ones must not slow every `XADD`.
    pub(super) fn examined_max(self) -> usize {
        self.limit.map_or(usize::MAX, |limit| (limit as usize).max(EXAMINED_MIN))
    }

    pub(super) fn spares(self, stream: View<'_>, groups: &[Group], id: Id) -> bool {
        self.policy == Policy::OnlyAcknowledged
            && groups.iter().any(|it| stream.pending_entry(it, id).is_some())
    }
}

/// An idempotent producer, and its id for the new entry.
pub(super) struct Producer<'a> {
    pub(super) name: &'a [u8],
    pub(super) iid: Cow<'a, [u8]>,
}

/// The options of XADD and XTRIM.
#[derive(Default)]
pub(super) struct Options<'a> {
    pub(super) trim: Option<Trim>,
    pub(super) producer: Option<Producer<'a>>,
    no_mkstream: bool,
    /// Where the first argument after the options is.
    end: usize,
}

pub(super) const XADD: Spec = Spec::grow("xadd", -5, Keys::FIRST, xadd)
    .cannot_merge()
    .fast()
    .uses(KeyUse::UPDATE)
    .nondeterministic()
    .signals()
    .demands(Demand::Part(Kind::Stream, demand::trimmed))
    .doc(
        "key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMP producer iid|IDMPAUTO producer] \
         [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id (field value)...",
        "Appends a message to a stream.",
    );

fn xadd(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const ZERO: Error = Error::text("ERR The ID specified in XADD must be greater than 0-0");
    const LAST: Error =
        Error::text("ERR The stream has exhausted the last possible ID, unable to add more items");
    const SMALL: Error = Error::text(
        "ERR The ID specified in XADD is equal or smaller than the target stream top item",
    );
    let mut id = None;
    let mut options = parse_options(args, ctx.settings, |word| {
        id = Some(NewId::parse(word)?);
        Ok(())
    })?;
    // A followed server has looked for an earlier attempt, and sends `*` only if it found one.
    let is_retryable = options.producer.is_some() && !ctx.db.is_following();
    if is_retryable && args.get(options.end).is_some_and(|id| *id != b"*") {
        return Err(Error::text(
            "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
        ));
    }
    let strings = args.get(options.end + 1..).unwrap_or_default();
    let Some(id) = id.filter(|_| !strings.is_empty() && strings.len().is_multiple_of(2)) else {
        return Err(Error::WrongArity(XADD.name.into()));
    };
    if id == NewId::Given(Id::MIN) {
        return Err(ZERO);
    }
    let is_duplicate = options.producer.is_some() && !is_retryable && args[options.end] == b"*";
    if is_duplicate || options.no_mkstream && View::open(ctx.db, args[1])?.is_none() {
        ctx.reply.null();
        return Ok(());
    }
    let mut displaced = Vec::new();
    if let Some(producer) = &options.producer
        && let Some(view) = View::open(ctx.db, args[1])?
    {
        if let Some(earlier) =
            idempotence::earlier_entry(view, producer, ctx.now).filter(|_| is_retryable)
        {
            let mut stream = Editor::open_silently(ctx.db, args[1])?;
            stream
                .header
                .producers
                .iter_mut()
                .for_each(|it| it.duplicates = it.duplicates.saturating_add(1));
            stream.close();
            earlier.reply(&mut ctx.reply);
            return Ok(());
        }
        displaced = idempotence::displaced(view, producer, ctx.now)?;
    }
    let trimming = Trimming::new(ctx.db.keyspace_of(args[1]), ctx.settings);
    let mut stream = Editor::open(ctx.db, args[1])?;
    if stream.header.last == Id::MAX {
        return Err(LAST);
    }
    let id = id.resolve(ctx.now, stream.header.last).ok_or(SMALL)?;
    let (mut dropped, mut drops_new) = (0, false);
    if let Some(trim) = options.trim.take_if(|it| it.consults_groups(stream.view())) {
        (dropped, drops_new) = trim_each(&mut stream, trim, Some(id), ctx.settings)?;
    } else if let Some(trim) = &mut options.trim {
        match survivors(stream.view(), *trim, trimming)? {
            (count, None) => check_trim(count, ctx.settings)?,
            (count, Some(survivors)) => {
                drop(stream);
                // The new entry can push out another node.
                let first =
                    Range::first(&entry_sub(Id::MIN), ctx.settings.stream_node_max_entries + 1);
                stream = keep_only(ctx.db, args[1], (&survivors, count), Some(&first))?;
                (dropped, trim.limit) = (count, trim.limit.map(|it| it - count));
            }
        }
    }
    stream.add(id, strings);
    dropped += u64::from(drops_new && stream.remove(id));
    if let Some(producer) = &options.producer {
        idempotence::remember(&mut stream, (producer, id), &displaced, ctx.settings);
    }
    let trimmed = options
        .trim
        .map_or(Ok(0), |trim| trim_count(stream.view(), stream.header.len, trim, ctx.settings))?;
    trim_front(&mut stream, trimmed);
    stream.close();
    ctx.db.notify(Classes::STREAM, XADD.name, args[1]);
    if dropped + trimmed > 0 {
        ctx.db.notify(Classes::STREAM, XTRIM.name, args[1]);
    }
    id.reply(&mut ctx.reply);
    Ok(())
}

pub(super) const XTRIM: Spec = Spec::write("xtrim", -4, Keys::FIRST, xtrim)
    .cannot_merge()
    .uses(KeyUse::DELETE)
    .frees_space()
    .demands(Demand::Part(Kind::Stream, demand::trimmed))
    .doc(
        "key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]",
        "Deletes the oldest messages of a stream.",
    );

fn xtrim(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const STRATEGY: Error =
        Error::text("ERR syntax error, XTRIM must be called with a trimming strategy");
    let options = parse_options(args, ctx.settings, |_| Err(Error::Syntax))?;
    let trim = options.trim.ok_or(STRATEGY)?;
    let trimming = Trimming::new(ctx.db.keyspace_of(args[1]), ctx.settings);
    let mut removed = 0;
    if trim.policy != Policy::KeepReferences
        && View::open(ctx.db, args[1])?.is_some_and(|it| trim.consults_groups(it))
    {
        let mut stream = Editor::open(ctx.db, args[1])?;
        (removed, _) = trim_each(&mut stream, trim, None, ctx.settings)?;
        stream.close();
    } else if let Some(stream) = View::open(ctx.db, args[1])? {
        let kept;
        (removed, kept) = survivors(stream, trim, trimming)?;
        if let Some(survivors) = kept {
            keep_only(ctx.db, args[1], (&survivors, removed), None)?.close();
        } else {
            let mut stream = Editor::open(ctx.db, args[1])?;
            check_trim(removed, ctx.settings)?;
            trim_front(&mut stream, removed);
            stream.close();
        }
    }
    if removed > 0 {
        ctx.db.notify(Classes::STREAM, XTRIM.name, args[1]);
    }
    ctx.reply.int(removed as i64);
    Ok(())
}

/// Parses the options from argument 2 on. A word that is none of them goes to `other`, which ends
/// the parsing.
pub(super) fn parse_options<'a>(
    args: &[&'a [u8]],
    settings: &Settings,
    mut other: impl FnMut(&[u8]) -> Result<(), Error>,
) -> Result<Options<'a>, Error> {
    const BOTH: Error = Error::text(
        "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
    );
    const ALONE: Error = Error::text(
        "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
    );
    const EXACT: Error =
        Error::text("ERR syntax error, LIMIT cannot be used without the special ~ option");
    const NEGATIVE_LEN: Error = Error::text("ERR The MAXLEN argument must be >= 0.");
    const NEGATIVE_LIMIT: Error = Error::text("ERR The LIMIT argument must be >= 0.");
    let mut options = Options { end: args.len(), ..Options::default() };
    let (mut limit, mut policy): (Option<u64>, _) = (None, None);
    let (is_xadd, has_options) = (parse::is_word(args[0], XADD.name), !settings.has_fixed_options);
    let mut at = 2;
    while let Some(&word) = args.get(at) {
        let more = args.len() - at - 1;
        let max_len = parse::is_word(word, "MAXLEN");
        if (max_len || parse::is_word(word, "MINID")) && more > 0 {
            if options.trim.is_some() {
                return Err(BOTH);
            }
            let sign = if more >= 2 { args[at + 1] } else { b"" };
            let approximate = sign == b"~";
            at += if approximate || sign == b"=" { 2 } else { 1 };
            let keep = if max_len {
                Keep::MaxLen(u64::try_from(parse::int(args[at])?).map_err(|_| NEGATIVE_LEN)?)
            } else {
                Keep::MinId(Id::parse(args[at])?)
            };
            options.trim =
                Some(Trim { keep, approximate, limit: None, policy: Policy::KeepReferences });
        } else if parse::is_word(word, "LIMIT") && more > 0 {
            at += 1;
            limit = Some(u64::try_from(parse::int(args[at])?).map_err(|_| NEGATIVE_LIMIT)?);
        } else if is_xadd && parse::is_word(word, "NOMKSTREAM") {
            options.no_mkstream = true;
        } else if let Some(named) = Policy::parse(word).filter(|_| has_options && policy.is_none())
        {
            policy = Some(named);
        } else if let Some((producer, len)) =
            (is_xadd && has_options).then(|| parse_producer(&args[at..])).flatten()
        {
            if options.producer.is_some() {
                return Err(Error::text(
                    "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
                ));
            }
            (options.producer, at) = (Some(producer?), at + len);
        } else {
            other(word)?;
            options.end = at;
            break;
        }
        at += 1;
    }
    match (&mut options.trim, limit) {
        (None, Some(1..)) => return Err(ALONE),
        (None, Some(0)) | (Some(Trim { approximate: false, .. }), Some(_)) => return Err(EXACT),
        (Some(trim), Some(limit)) => trim.limit = (limit > 0).then_some(limit),
        (Some(trim), None) if trim.approximate => {
            let nodes = 100 * settings.stream_node_max_entries as u64;
            trim.limit = Some(if nodes == 0 { 10_000 } else { nodes.min(LIMIT_MAX) });
        }
        _ => {}
    }
    if let Some((trim, policy)) = options.trim.as_mut().zip(policy) {
        // As in Redis, only KEEPREF stops at the end of a node.
        (trim.policy, trim.approximate) =
            (policy, trim.approximate && policy == Policy::KeepReferences);
    }
    if let Some(producer) = options.producer.as_mut().filter(|it| it.iid.is_empty()) {
        producer.iid = content_iid(args.get(options.end + 1..).unwrap_or_default()).into();
    }
    Ok(options)
}

/// Parses `IDMP` or `IDMPAUTO`, whose iid stays empty. Also returns how many values the option has.
fn parse_producer<'a>(words: &[&'a [u8]]) -> Option<(Result<Producer<'a>, Error>, usize)> {
    let (option, name, iid) = match *words {
        [word, name, iid, ..] if parse::is_word(word, "IDMP") => ("IDMP", name, Some(iid)),
        [word, name, ..] if parse::is_word(word, "IDMPAUTO") => ("IDMPAUTO", name, None),
        _ => return None,
    };
    let empty =
        |what| Error::owned(format!("ERR syntax error, {option} requires a non-empty {what} ID"));
    let producer = match (name, iid) {
        ([], _) => Err(empty("producer")),
        (_, Some([])) => Err(empty("idempotent")),
        _ => {
            let iid = iid.unwrap_or_default();
            check_producer(name, iid).map(|()| Producer { name, iid: iid.into() })
        }
    };
    Some((producer, 1 + usize::from(iid.is_some())))
}

/// Trims with regard to the groups. Returns how many entries it has removed, and whether the `new` one, which
/// is about to be added, must go too.
fn trim_each(
    stream: &mut Editor<'_>,
    trim: Trim,
    new: Option<Id>,
    settings: &Settings,
) -> Result<(u64, bool), Error> {
    let view = stream.view();
    let groups = Vec::from_iter(view.groups().map(|it| it.1));
    let (end, most) = trim.reach(&groups, stream.header.len + u64::from(new.is_some()));
    let is_within = |id: &Id| end.is_none_or(|end| *id < end);
    let candidates = view
        .entries(Id::MIN, Id::MAX)
        .take(trim.examined_max())
        .map(|it| it.0)
        .take_while(is_within);
    let ids = Vec::from_iter(candidates.filter(|id| !trim.spares(view, &groups, *id)).take(most));
    let last = ids.last().filter(|_| trim.policy == Policy::DeleteReferences);
    let references = Vec::from_iter(
        last.iter()
            .flat_map(|&&last| {
                groups.iter().flat_map(move |group| {
                    view.pending(group, Id::MIN, last).map(move |it| (group, it.0))
                })
            })
            .filter(|(_, id)| ids.binary_search(id).is_ok()),
    );
    settings.check_logged(
        ids.len() * element_bytes(&[0; ENTRY_SUB_BYTES], b"") + references.len() * PENDING_BYTES,
    )?;
    references.into_iter().for_each(|(group, id)| _ = acknowledge(stream, group, id));
    ids.iter().for_each(|id| _ = stream.remove(*id));
    Ok((ids.len() as u64, ids.len() < most && new.as_ref().is_some_and(is_within)))
}

/// Returns how many entries a trim removes: with `~`, whole nodes within the limit.
fn trim_count(stream: View<'_>, len: u64, trim: Trim, settings: &Settings) -> Result<u64, Gap> {
    let limit = trim.limit.unwrap_or(u64::MAX);
    let most = match trim.keep {
        Keep::MaxLen(max) => len.saturating_sub(max).min(limit),
        Keep::MinId(id) => {
            let older = Range {
                to: End::before(&entry_sub(id)),
                ..Range::first(&entry_sub(Id::MIN), limit as usize)
            };
            stream.coll().count(older)? as u64
        }
    };
    let node = settings.stream_node_max_entries as u64;
    Ok(if trim.approximate && most < len {
        most - most.checked_rem(node).unwrap_or(most)
    } else {
        most
    })
}

/// Returns how many entries a trim removes, and what stays if that is copied.
pub(super) fn survivors(
    stream: View<'_>,
    trim: Trim,
    trimming: Trimming<'_>,
) -> Result<(u64, Option<Survivors>), Gap> {
    let (coll, len, first) = (stream.coll(), stream.header().len, entry_sub(Id::MIN));
    let count = trim_count(stream, len, trim, trimming.settings)?;
    let (kept, dropped) = (len.saturating_sub(count) as usize, count as usize);
    // Pending lists are copied too, but are worth counting only if few entries stay.
    if Survivors::are_few(coll, (kept, dropped)) {
        let groups = Range { to: End::before(&first), ..Range::first(b"", usize::MAX) };
        let select =
            || Ok([coll.select(groups.clone(), 0)?, coll.select(Range::last(&first, kept), 0)?]);
        let counts = (kept + coll.count(groups.clone())?, dropped);
        if let few @ Some(_) = Survivors::few(coll, trimming, counts, select)? {
            return Ok((count, few));
        }
    }
    let names = || {
        let (at, _) = coll.select(Range::first(&first, 1), dropped - 1)?;
        let (last, _) = coll.elements().nth(at).unwrap_or_default();
        Ok(vec![Range::between(first[..].into(), End::after(last))])
    };
    Ok((count, Survivors::paged(coll, trimming, dropped, names)?))
}

/// Replaces a stream with what a trim leaves of it, and opens that with the `used` entries in memory.
fn keep_only<'a>(
    db: &'a mut Db,
    key: &[u8],
    (survivors, dropped): (&Survivors, u64),
    used: Option<&Range>,
) -> Result<Editor<'a>, Error> {
    survivors.keep_only(db, key)?;
    let (place, keyspace) = db.at(key);
    keyspace.load_gaps(place, key, |it| {
        it.index.get(place, key)?.coll()?.select(used?.clone(), 0).err()
    })?;
    let mut stream = Editor::open(db, key)?;
    stream.header.len -= dropped;
    Ok(stream)
}

/// Rejects a trim whose effects would exceed one command's log limit.
fn check_trim(count: u64, settings: &Settings) -> Result<(), Error> {
    settings.check_logged(count as usize * element_bytes(&[0; ENTRY_SUB_BYTES], b""))
}

fn trim_front(stream: &mut Editor<'_>, count: u64) {
    for _ in 0..count {
        stream.remove_first();
    }
}

pub(super) const XDEL: Spec = Spec::write("xdel", -3, Keys::FIRST, xdel)
    .cannot_merge()
    .fast()
    .uses(KeyUse::DELETE)
    .frees_space()
    .demands(Demand::Part(Kind::Stream, demand::named))
    .doc("key id...", "Deletes messages of a stream.");

fn xdel(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut removed = 0;
    if View::open(ctx.db, args[1])?.is_some() {
        let ids = parse_ids(&args[2..])?;
        let mut stream = Editor::open(ctx.db, args[1])?;
        for id in ids {
            if stream.remove(id) {
                removed += 1;
                stream.header.max_deleted = stream.header.max_deleted.max(id);
            }
        }
        stream.close();
    }
    if removed > 0 {
        ctx.db.notify(Classes::STREAM, XDEL.name, args[1]);
    }
    ctx.reply.int(removed);
    Ok(())
}

/// Every argument as an id.
pub(super) fn parse_ids(args: &[&[u8]]) -> Result<Vec<Id>, Error> {
    args.iter().map(|arg| Id::parse(arg)).collect()
}

pub(super) const XSETID: Spec = Spec::grow("xsetid", -3, Keys::FIRST, xsetid)
    .cannot_merge()
    .fast()
    .uses(KeyUse::UPDATE)
    .demands(Demand::Part(Kind::Stream, demand::groups))
    .doc(
        "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        "Sets the last id of a stream.",
    );

fn xsetid(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const ADDED: Error = Error::text("ERR entries_added must be positive");
    const ABOVE_GIVEN: Error = Error::text(
        "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
    );
    const ABOVE_DELETED: Error =
        Error::text("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id");
    const ABOVE_TOP: Error =
        Error::text("ERR The ID specified in XSETID is smaller than the target stream top item");
    const ABOVE_LEN: Error = Error::text(
        "ERR The entries_added specified in XSETID is smaller than the target stream length",
    );
    let id = Id::parse(args[2])?;
    let (mut added, mut max_deleted) = (None, Id::MIN);
    for option in args[3..].chunks(2) {
        match *option {
            [word, value] if parse::is_word(word, "ENTRIESADDED") => {
                added = Some(u64::try_from(parse::int(value)?).map_err(|_| ADDED)?);
            }
            [word, value] if parse::is_word(word, "MAXDELETEDID") => {
                max_deleted = Id::parse(value)?;
                if id < max_deleted {
                    return Err(ABOVE_GIVEN);
                }
            }
            _ => return Err(Error::Syntax),
        }
    }
    if View::open(ctx.db, args[1])?.is_none() {
        return Err(Error::NoSuchKey);
    }
    let mut stream = Editor::open_quietly(ctx.db, args[1])?;
    if id < stream.header.max_deleted {
        return Err(ABOVE_DELETED);
    }
    if let Some(top) = stream.view().last() {
        if id < top {
            return Err(ABOVE_TOP);
        }
        if added.is_some_and(|added| added < stream.header.len) {
            return Err(ABOVE_LEN);
        }
    }
    let header = &mut stream.header;
    header.last = id;
    header.added = added.unwrap_or(header.added);
    if max_deleted != Id::MIN {
        header.max_deleted = max_deleted;
    }
    stream.close();
    ctx.db.notify(Classes::STREAM, XSETID.name, args[1]);
    ctx.reply.ok();
    Ok(())
}
