//! XREAD and XREADGROUP.

use super::demand;
use super::group::CONSUMER_CREATED;
use crate::command::Trait;
use crate::command::demand::Demand;
use crate::command::{Ctx, KeyPositions, KeyUse, Keys, OnTimeout, Spec, Wait, Wanted};
use crate::cost;
use crate::error::Error;
use crate::keyspace::events::Classes;
use crate::parse;
use crate::place::database;
use crate::types::stream::id::Id;
use crate::types::stream::progress::Progress;
use crate::types::stream::{
    Consumer, Editor, Group, PENDING_BYTES, Pending, View, reply_content, reply_entry,
};
use crate::value::entry::Kind;
use quorate_base::Millis;
use quorate_resp::{Proto, Reply};

pub(super) const MISSING_GROUP: Error = Error::text("ERR Missing GROUP option for XREADGROUP");

/// How often a blocked `CLAIM` looks for idle entries at most.
const RETRY_MS_MIN: Millis = 100;

/// The parsed arguments.
pub(super) struct Request<'a> {
    pub(super) block_ms: Option<u64>,
    /// The most entries of each stream.
    pub(super) count: usize,
    no_ack: bool,
    /// Pending entries that have been idle for this long come before new ones.
    pub(super) claim_ms: Option<i64>,
    pub(super) group: Option<(&'a [u8], &'a [u8])>,
    pub(super) keys: &'a [&'a [u8]],
    pub(super) ids: &'a [&'a [u8]],
}

/// Where to read a stream from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// After an id; with a group, in the consumer's own history.
    After(Id),
    /// What the group has not delivered yet.
    New,
}

impl Start {
    /// Parses an id of XREADGROUP.
    pub(super) fn of_group(id: &[u8]) -> Result<Self, Error> {
        match id {
            [id @ (b'$' | b'+')] => Err(Error::owned(format!(
                "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The {0} ID would just return an empty result set.",
                char::from(*id)
            ))),
            b">" => Ok(Self::New),
            // Nothing comes after the greatest id; Redis takes it for `>`.
            id => Id::parse(id).map(|id| if id == Id::MAX { Self::New } else { Self::After(id) }),
        }
    }
}

/// Returns the positions of the options, up to STREAMS or the first unknown word.
fn options(args: &[&[u8]]) -> impl Iterator<Item = usize> {
    let next = |&at: &usize| match args.get(at)? {
        word if parse::is_word(word, "GROUP") => Some(at + 3),
        word if parse::is_word(word, "NOACK") => Some(at + 1),
        word if ["BLOCK", "COUNT", "CLAIM"].iter().any(|it| parse::is_word(word, it)) => {
            Some(at + 2)
        }
        _ => None,
    };
    std::iter::successors(Some(1), next).take_while(|at| *at < args.len())
}

/// The key positions of both commands.
pub(super) fn keys(args: &[&[u8]], out: &mut KeyPositions) -> bool {
    if let Some(at) = options(args).find(|at| parse::is_word(args[*at], "STREAMS")) {
        // As in Redis, an unbalanced list has keys too.
        out.extend((at + 1..).take((args.len() - at - 1) / 2));
    }
    true
}

/// Returns the position of the BLOCK timeout.
pub(crate) fn block_option(args: &[&[u8]]) -> Option<usize> {
    let blocks = options(args).filter(|at| parse::is_word(args[*at], "BLOCK"));
    blocks.last().map(|at| at + 1).filter(|at| *at < args.len())
}

/// Returns whether XREAD blocks with the id `$`.
pub(crate) fn waits_from_end(args: &[&[u8]]) -> bool {
    let mut at = KeyPositions::new();
    keys(args, &mut at);
    block_option(args).is_some() && at.iter().any(|key| args[key + at.len()] == b"$")
}

/// Returns the ids that end the arguments.
pub(crate) fn ids<'a>(args: &'a [&'a [u8]]) -> &'a [&'a [u8]] {
    parse_request(args, "", false).map_or(&[], |request| request.ids)
}

pub(super) const XREAD: Spec = Spec::read("xread", -4, Keys::found(keys), xread)
    .waits(Wait::ToRead)
    .demands(Demand::Part(Kind::Stream, |it| demand::read(it, false)))
    .doc(
        "[COUNT count] [BLOCK milliseconds] STREAMS key... id...",
        "Returns messages after the given ids, optionally blocking.",
    );

fn xread(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const NEW: Error = Error::text(
        "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
         <consumer> option.",
    );
    let request = parse_request(args, XREAD.name, false)?;
    let mut starts = Vec::with_capacity(request.keys.len());
    for (key, id) in request.keys.iter().zip(request.ids) {
        let stream = match View::open(ctx.db, key) {
            // While blocked, a key that has got another type counts as absent.
            Err(Error::WrongType) if ctx.retried => None,
            stream => stream?,
        };
        starts.push(match *id {
            b"$" => stream.map_or(Id::MIN, |stream| stream.header().last),
            b"+" => stream.and_then(|it| it.last()?.previous()).unwrap_or(Id::MIN),
            b">" => return Err(NEW),
            id => Id::parse(id)?,
        });
    }
    let mut served = Served::new(ctx.reply.proto());
    for (key, start) in request.keys.iter().zip(&starts) {
        let stream = match View::open(ctx.db, key) {
            Err(Error::WrongType) if ctx.retried => None,
            stream => stream?,
        };
        let (Some(stream), Some(from)) = (stream, start.next()) else { continue };
        let entries = || stream.entries(from, Id::MAX).take(request.count);
        let len = entries().count();
        if len > 0 {
            let mut reply = served.start(key);
            reply.array(len);
            entries().for_each(|(id, value)| reply_entry(&mut reply, id, value));
        }
    }
    if !served.finish(&mut ctx.reply) {
        let rewritten = request.ids.iter().any(|id| *id == b"$").then(|| {
            let ids = request.ids.iter().zip(&starts).map(|(arg, id)| match *arg {
                b"$" => id.to_string().into_bytes(),
                arg => arg.to_vec(),
            });
            let before = args.len() - request.ids.len();
            args[..before].iter().map(|arg| arg.to_vec()).chain(ids).collect()
        });
        wait(ctx, request.block_ms, Wanted::StreamEntry, rewritten);
    }
    Ok(())
}

pub(super) const XREADGROUP: Spec = Spec::write("xreadgroup", -7, Keys::found(keys), xreadgroup)
    .cannot_merge()
    .uses(KeyUse::READ)
    .waits(Wait::ToRead)
    .demands(Demand::Part(Kind::Stream, |it| demand::read(it, true)))
    .marked(Trait::ReturnsMany)
    .doc(
        "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] \
         STREAMS key... id...",
        "Delivers messages to a consumer of a group, optionally blocking.",
    );

fn xreadgroup(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let request = parse_request(args, XREADGROUP.name, true)?;
    let (group_name, consumer_name) = request.group.ok_or(MISSING_GROUP)?;
    if request.claim_ms.is_some() && ctx.settings.has_fixed_options {
        return Err(Error::Syntax);
    }
    let mut starts = Vec::with_capacity(request.keys.len());
    for (key, id) in request.keys.iter().zip(request.ids) {
        let stream = View::open(ctx.db, key)?;
        if stream.and_then(|stream| stream.group(group_name)).is_none() {
            return Err(no_group(key, group_name));
        }
        starts.push(Start::of_group(id)?);
    }
    // Bound the logged effects. The client reads the rest later, as with a smaller COUNT.
    let count = (ctx.settings.records_max(PENDING_BYTES) / request.keys.len()).max(1);
    let count = request.count.min(count);
    let (mut served, mut oldest) = (Served::new(ctx.reply.proto()), ctx.now);
    for (key, &start) in request.keys.iter().zip(&starts) {
        let mut stream = Editor::open_silently(ctx.db, key)?;
        let group = stream.view().group(group_name).expect("the group was seen above");
        let (view, mut idle) = (stream.view(), None);
        if let Some(min_idle_ms) = request.claim_ms.filter(|_| start == Start::New) {
            let existing = claimable(view, &group, ctx.now, min_idle_ms)
                .filter(|it| view.entry(it.0).is_some());
            idle = Some(Vec::from_iter(existing.take(count)));
            let waiting = view
                .pending(&group, Id::MIN, Id::MAX)
                .filter(|it| !it.1.is_idle(ctx.now, min_idle_ms));
            oldest = waiting.filter_map(|it| it.1.delivered()).fold(oldest, Ord::min);
        }
        let claims = idle.as_ref().is_some_and(|it| !it.is_empty());
        let waits = start == Start::New && !claims && view.last().is_none_or(|id| id <= group.last);
        if waits && ctx.retried {
            // The consumer's seen time was updated when it blocked.
            continue;
        }
        let delivers = !waits && start == Start::New && !request.no_ack;
        let is_new = stream.view().consumer(&group, consumer_name).is_none();
        let consumer = stream.note_consumer(&group, consumer_name, ctx.now, delivers || claims)?;
        if !waits {
            let mut reader = Reader { stream, group, consumer, count, now: ctx.now };
            let reply = served.start(key);
            match start {
                Start::After(id) => reader.history(reply, id),
                Start::New => reader.new_entries(reply, group_name, delivers, idle),
            }
            stream = reader.stream;
        }
        stream.close();
        if is_new {
            ctx.db.notify(Classes::STREAM, CONSUMER_CREATED, key);
        }
    }
    if !served.finish(&mut ctx.reply) {
        wait(
            ctx,
            request.block_ms,
            Wanted::GroupEntry(group_name.to_vec(), request.claim_ms),
            None,
        );
        // An entry that another consumer gets from now on becomes idle no sooner than `oldest`.
        if let Some((block, min_idle_ms)) = ctx.blocked.as_mut().zip(request.claim_ms) {
            block.retry_ms =
                Some((min_idle_ms as u64).saturating_sub(ctx.now - oldest).max(RETRY_MS_MIN));
        }
    }
    Ok(())
}

/// Returns the pending entries that `CLAIM` may take, in its order. Some may have been deleted.
pub(super) fn claimable(
    stream: View<'_>,
    group: &Group,
    now: Millis,
    min_idle_ms: i64,
) -> impl Iterator<Item = (Id, Pending)> + use<> {
    let mut all = Vec::from_iter(
        stream.pending(group, Id::MIN, Id::MAX).filter(|it| it.1.is_idle(now, min_idle_ms)),
    );
    all.sort_by_key(|it| it.1.seniority());
    all.into_iter()
}

fn wait(ctx: &mut Ctx<'_>, block_ms: Option<u64>, wanted: Wanted, rewritten: Option<Vec<Vec<u8>>>) {
    match block_ms {
        Some(ms) => ctx.block(ms, OnTimeout::NullArray, wanted, rewritten),
        None => ctx.reply.null_array(),
    }
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> Error {
    Error::owned(format!(
        "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
        String::from_utf8_lossy(database::name(key)),
        String::from_utf8_lossy(group)
    ))
}

pub(super) fn parse_request<'a>(
    args: &'a [&'a [u8]],
    name: &str,
    grouped: bool,
) -> Result<Request<'a>, Error> {
    const NO_GROUP: Error = Error::text(
        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
    );
    const NO_NOACK: Error = Error::text(
        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
    );
    const NO_CLAIM: Error = Error::text(
        "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
    );
    let mut request = Request {
        block_ms: None,
        count: usize::MAX,
        no_ack: false,
        claim_ms: None,
        group: None,
        keys: &[],
        ids: &[],
    };
    let mut at = 1;
    while let Some(word) = args.get(at) {
        let rest = &args[at + 1..];
        match rest {
            [ms, ..] if parse::is_word(word, "BLOCK") => {
                request.block_ms = Some(parse_timeout(ms)?);
                at += 2;
            }
            [count, ..] if parse::is_word(word, "COUNT") => {
                let count = usize::try_from(parse::int(count)?).unwrap_or(0);
                request.count = if count == 0 { usize::MAX } else { count };
                at += 2;
            }
            [ms, ..] if parse::is_word(word, "CLAIM") => {
                if !grouped {
                    return Err(NO_CLAIM);
                }
                request.claim_ms = Some(match parse::integer(ms) {
                    Some(ms @ 0..) => ms,
                    Some(_) => {
                        return Err(Error::text("ERR min-idle-time must be a positive integer"));
                    }
                    None => {
                        return Err(Error::text(
                            "ERR min-idle-time is not an integer or out of range",
                        ));
                    }
                });
                at += 2;
            }
            [_, ..] if parse::is_word(word, "STREAMS") => {
                if !rest.len().is_multiple_of(2) {
                    let symbol = if grouped { '>' } else { '$' };
                    return Err(Error::owned(format!(
                        "ERR Unbalanced '{name}' list of streams: for each stream key an ID or \
                         '{symbol}' must be specified."
                    )));
                }
                (request.keys, request.ids) = rest.split_at(rest.len() / 2);
                break;
            }
            [group, consumer, ..] if parse::is_word(word, "GROUP") => {
                if !grouped {
                    return Err(NO_GROUP);
                }
                request.group = Some((group, consumer));
                at += 3;
            }
            _ if parse::is_word(word, "NOACK") => {
                if !grouped {
                    return Err(NO_NOACK);
                }
                request.no_ack = true;
                at += 1;
            }
            _ => return Err(Error::Syntax),
        }
    }
    if request.keys.is_empty() { Err(Error::Syntax) } else { Ok(request) }
}

/// Milliseconds to block.
fn parse_timeout(arg: &[u8]) -> Result<u64, Error> {
    const WRONG: Error = Error::text("ERR timeout is not an integer or out of range");
    const NEGATIVE: Error = Error::text("ERR timeout is negative");
    u64::try_from(parse::integer(arg).ok_or(WRONG)?).map_err(|_| NEGATIVE)
}

/// Buffers the reply, as the number of streams with entries is known only at the end.
struct Served {
    proto: Proto,
    body: Vec<u8>,
    streams: usize,
    /// The part of `body` whose cost is counted.
    charged: usize,
}

impl Served {
    fn new(proto: Proto) -> Self {
        Self { proto, body: Vec::new(), streams: 0, charged: 0 }
    }

    /// Begins one stream; its entries follow.
    fn start(&mut self, key: &[u8]) -> Reply<'_> {
        self.streams += 1;
        cost::charge(cost::HELD_BYTE * (self.body.len() - self.charged));
        self.charged = self.body.len();
        let mut reply = Reply::new(&mut self.body, self.proto);
        if self.proto == Proto::Resp2 {
            reply.array(2);
        }
        reply.bulk(database::name(key));
        reply
    }

    /// Replies everything; false if there is nothing.
    fn finish(self, reply: &mut Reply<'_>) -> bool {
        if self.streams == 0 {
            return false;
        }
        match self.proto {
            Proto::Resp2 => reply.array(self.streams),
            Proto::Resp3 => reply.map(self.streams),
        }
        reply.raw(&self.body);
        true
    }
}

/// Reads one stream for a consumer.
struct Reader<'a> {
    stream: Editor<'a>,
    group: Group,
    consumer: Consumer,
    count: usize,
    now: u64,
}

impl Reader<'_> {
    /// Replies what is pending for the consumer after `start`. Entries that were deleted since
    /// are null; the others count as delivered once more.
    fn history(&mut self, mut reply: Reply<'_>, start: Id) {
        let view = self.stream.view();
        let from = start.next().expect("the greatest id stands for new entries");
        let pending: Vec<_> =
            view.owned(&self.group, &self.consumer, from).take(self.count).collect();
        reply.array(pending.len());
        for (id, pending) in pending {
            if let Some(value) = self.stream.view().entry(id) {
                reply_entry(&mut reply, id, value);
                let deliveries = pending.next_delivery();
                self.stream.assign(&self.group, id, &self.consumer, self.now, deliveries);
            } else {
                reply.array(2);
                id.reply(&mut reply);
                reply.null_array();
            }
        }
    }

    /// Replies the `idle` entries that `CLAIM` has found, and then those that the group has not delivered.
    /// Advances the group and, with `pending`, makes the new entries pending for the consumer.
    fn new_entries(
        &mut self,
        mut reply: Reply<'_>,
        group_name: &[u8],
        pending: bool,
        idle: Option<Vec<(Id, Pending)>>,
    ) {
        let view = self.stream.view();
        let progress = Progress::of(view);
        let (is_claim, idle) = (idle.is_some(), idle.unwrap_or_default());
        let undelivered =
            self.group.last.next().into_iter().flat_map(|from| view.entries(from, Id::MAX));
        let entries: Vec<_> = undelivered.take(self.count - idle.len()).collect();
        reply.array(idle.len() + entries.len());
        let mut write = |id, value, idle_ms: u64, deliveries: u64| {
            if !is_claim || reply.is_over_limit() {
                return reply_entry(&mut reply, id, value);
            }
            reply.array(4);
            reply_content(&mut reply, id, value);
            reply.int(idle_ms as i64);
            reply.int(deliveries as i64);
        };
        for (id, it) in &idle {
            let value = view.entry(*id).expect("only existing entries are claimed");
            write(*id, value, self.now.saturating_sub(it.delivered().unwrap_or(0)), it.deliveries);
        }
        let mut ids = Vec::with_capacity(entries.len());
        for (id, value) in entries {
            write(id, value, 0, 0);
            progress.advance(&mut self.group, id);
            ids.push(id);
        }
        for (id, it) in idle {
            self.stream.assign(&self.group, id, &self.consumer, self.now, it.next_delivery());
        }
        self.stream.put_group(group_name, &self.group);
        for id in ids.into_iter().filter(|_| pending) {
            self.stream.assign(&self.group, id, &self.consumer, self.now, 1);
        }
    }
}
