//! Commands over the whole keyspace. Each shard executes its part independently.

pub mod delegation;
pub mod scan;

use crate::eventual::sessions::note_session_request;
use crate::host::{HasRouter, RouterHost};
use crate::rerouting::{request_from_shard, submit_change};
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId, SpaceId};
use quorate_cluster::{Change, SpaceKind};
use quorate_data::command::{Keys, Split, flag};
use quorate_data::place::{HASH_BITS, SpaceMap};
use quorate_data::requests::RequestId;
use quorate_data::{Spec, database};
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_executor::databases::is_ready;
use quorate_node_executor::migration::precheck;
use quorate_node_executor::read_set::listings;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_protocol::parts::{bulks, members_of, number_of};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::delegation::GatherId;
use quorate_protocol::peer::message::{Body, PeerMessage};
use quorate_protocol::plan::ReadSetCommands;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::{ErrorCode, ErrorReply, Proto, Reply, error_reply};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Fan-outs in progress, by id.
#[derive(Debug, Default)]
pub(crate) struct Gathers {
    running: BTreeMap<u64, Gather>,
    last: u64,
    /// Fan-outs to restart.
    later: Vec<FanOutCommand>,
}

/// One round of requests and the replies received so far.
#[derive(Debug)]
struct Gather {
    whole: FanOutCommand,
    parts: BTreeMap<ShardId, Vec<u8>>,
    missing: usize,
    /// Keys migrated meanwhile, so the round must be repeated.
    must_restart: bool,
    /// What each shard was asked, if any was.
    request: Option<Body>,
    /// The latest request of each shard that has been asked for a further page.
    continued: BTreeMap<ShardId, Body>,
}

/// A fanned-out command and its client.
#[derive(Clone, Debug)]
pub struct FanOutCommand {
    pub origin: Origin,
    /// Only the shards that begin in these ranges of slots take part.
    pub share: Option<Vec<(u16, u16)>>,
    /// The client's node, if it is another.
    pub client_node: Option<NodeId>,
    /// Set if eventual shards are listed through that node.
    pub delegate: Option<delegation::Delegate>,
    /// The time of the transaction that holds the shards, if this is its listing.
    pub time: Option<Millis>,
    pub proto: Proto,
    pub how: How,
    pub scope: Scope,
    pub command: Args,
    /// The deadline for restarts.
    pub until: Millis,
    /// The map change to propose if the command succeeds and counts no keys.
    pub then: Option<Box<Change>>,
    /// The earlier rounds of a SCAN.
    pub scanned: scan::Progress,
    /// It deletes keys, and some shard has or may have done its part.
    pub has_deleted: bool,
    pub phase: Phase,
}

/// What the shards are asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Before a flush of eventual shards, which would execute it without a majority: every shard and
    /// the meta group commit a request that changes no key. Links and leases would not do, because
    /// they outlast the start of a partition.
    Probe,
    /// Their parts of the command.
    Execute,
    /// The meta group applies [`FanOutCommand::then`].
    Change,
}

impl FanOutCommand {
    pub fn new(
        worker: &Stack<impl HasRouter>,
        origin: Origin,
        how: How,
        scope: Scope,
        command: Args,
    ) -> Self {
        let writes = worker.cx.commands.get(command.first()).is_some_and(|it| it.is(flag::WRITE));
        Self {
            origin,
            share: None,
            client_node: None,
            delegate: None,
            time: None,
            proto: Proto::Resp2,
            how,
            scope,
            command,
            until: worker.cx.turn.now.mono + REQUEST_MS,
            then: None,
            scanned: scan::Progress::default(),
            has_deleted: false,
            phase: if writes { Phase::Probe } else { Phase::Execute },
        }
    }

    fn answer<H: RouterHost>(&self, worker: &mut Stack<H>, reply: Vec<u8>) {
        match self.origin {
            Origin::Reply { conn, reply_id } => H::on_gathered(worker, conn, reply_id, reply),
            origin => worker.cx.turn.replies.push((origin, reply)),
        }
    }

    /// Builds the request for each of `shards` shards under version `map` of the cluster map.
    fn request(&self, map: u64, shards: usize) -> Body {
        let part = |args| Body::Part { map, time: self.time, args };
        match (self.phase, self.scope) {
            // No request has this id, and nodes of every release commit the question.
            (Phase::Probe, _) => Body::Outcome(RequestId { session: 0, number: 0 }),
            (Phase::Execute, Scope::Place(_, place)) => {
                part(scan::part(&self.command, place, shards, &self.scanned))
            }
            (Phase::Execute, _) => part(self.command.clone()),
            (Phase::Change, _) => Body::Change(self.then.clone().expect("this phase needs one")),
        }
    }

    /// If this is a transaction's `DBSIZE` with keys, returns `body` with only those of `shard`. The others'
    /// names may not be sent to its regions.
    fn with_own_keys(&self, body: &Body, spaces: &SpaceMap, shard: ShardId) -> Option<Body> {
        let (Scope::Database(_), How::Sum, Body::Part { map, args, .. }) =
            (self.scope, self.how, body)
        else {
            return None;
        };
        let args = args.slices();
        let own = args[1..].iter().filter(|key| spaces.place(key).shard == shard);
        let own = Vec::from_iter(args[..1].iter().chain(own).copied());
        (args.len() > 1).then(|| Body::Part { map: *map, time: self.time, args: Args::new(&own) })
    }

    /// Leaves out the shards whose keys the client's node may not list. Fails if the command asks only for those.
    fn apply_rules(&self, own: RuleCheck<'_>, shards: &mut Vec<ShardId>) -> Result<(), ErrorReply> {
        let rules = own.of_client(self.client_node);
        let (database, prefix) = match self.scope {
            Scope::Matching(database) => {
                (database, listings::literal_prefix(self.command.slices()[1]))
            }
            Scope::Place(database, _) => (database, listings::prefix_of(&self.command)),
            _ => (0, Vec::new()),
        };
        if database > 0 {
            rules.check_name(database, &prefix)?;
        }
        let (body, first) = (self.request(0, shards.len()), shards[0]);
        let check = |shard| {
            rules
                .check_part(shard, &body)
                .and_then(|()| rules.check_pattern(shard, database, &prefix))
        };
        shards.retain(|shard| check(*shard).is_ok());
        if self.how == How::Any && shards.iter().any(|shard| own.may_read(*shard)) {
            // Any key will do, so a coordinator draws among those that it may see.
            shards.retain(|shard| own.may_read(*shard));
        }
        if shards.is_empty() { check(first) } else { Ok(()) }
    }

    /// The reply when a shard has failed. That shard's error may say that nothing was executed.
    fn failure(&self, error: Vec<u8>) -> Vec<u8> {
        if self.phase == Phase::Probe && ErrorCode::Unknown.matches(&error) {
            return replies::no_quorum("no majority answered in time");
        } else if !self.has_deleted {
            return error;
        }
        let cause = replies::code_of(&error);
        replies::error(&match self.phase {
            Phase::Change if cause == "UNKNOWN" => return error,
            Phase::Change => format!(
                "TRYAGAIN the keys were deleted, but dropping the space failed with {cause}; repeat \
                 the command"
            ),
            Phase::Probe | Phase::Execute => format!(
                "UNKNOWN FLUSH may have emptied only some shards, because one answered {cause}; \
                 repeat the command"
            ),
        })
    }
}

/// Which shards take part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All user shards.
    All,
    /// Those of a database.
    Database(u8),
    /// Those of a database that may have keys which match the pattern of `KEYS`.
    Matching(u8),
    /// The shards of a database that cover this scan position.
    Place(u8, u64),
    /// Those that have keys of a slot.
    Slot(u16),
    /// Those of a space.
    Space(SpaceId),
    /// Those that are searched before a change of spaces.
    Precheck,
}

/// How the parts become one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// Integers are added.
    Sum,
    /// Arrays are concatenated.
    Join,
    /// Arrays are concatenated and truncated to this length.
    Some(usize),
    /// Any part that is not null.
    Any,
    /// All replies are equal.
    Same,
    /// A SCAN page: the keys before the position that all shards have reached, at most `end`.
    Page { database: u8, end: u64, seed: u64 },
}

pub fn send_parts(worker: &mut Stack<impl RouterHost>, mut whole: FanOutCommand) {
    if let Scope::Database(database) = whole.scope
        && !is_ready(worker, database)
    {
        // A script has selected it.
        submit_change(worker, Change::UseDatabase(database));
        return worker.router.gathers.later.push(whole);
    }
    let map = worker.replicas.shards.db.map();
    let searches = match (whole.scope, whole.phase) {
        (Scope::Precheck, Phase::Execute) => precheck::searches(
            worker.cx.topology.dynamic_map(),
            worker.cx.links.node,
            whole.then.as_deref(),
        ),
        _ => BTreeMap::new(),
    };
    let mut shards: Vec<ShardId> = match whole.scope {
        _ if whole.phase == Phase::Change => Vec::from_iter(map.meta()),
        Scope::All => map.user_shards().collect(),
        // A read leaves out the targets of migrations, which may have no replica yet.
        Scope::Database(database) if whole.how == How::Any => map.shards_with_prefix(database, b""),
        Scope::Database(database) => map.shards_of(database).collect(),
        Scope::Matching(database) => {
            map.shards_with_prefix(database, &listings::literal_prefix(whole.command.slices()[1]))
        }
        Scope::Place(database, place) => {
            let prefix = listings::prefix_of(&whole.command);
            let (shards, end) = map.holders_with_prefix(database, &prefix, place);
            whole.how = How::Page { database, end, seed: map.seed() };
            shards.to_vec()
        }
        Scope::Slot(slot) => map.holders(0, u64::from(slot) << HASH_BITS).0.to_vec(),
        Scope::Space(id) => {
            let space = map.spaces().iter().find(|space| space.id == id);
            space.map_or(Vec::new(), |space| space.shards().collect())
        }
        Scope::Precheck => searches.keys().copied().collect(),
    };
    if shards.is_empty() && whole.scope == Scope::Precheck {
        return end_round(worker, Gather::new(whole));
    } else if shards.is_empty() && matches!(whole.scope, Scope::Place(..)) {
        // Nobody has used the database yet.
        return whole.answer(worker, b"*2\r\n$1\r\n0\r\n*0\r\n".to_vec());
    } else if shards.is_empty() {
        let text = "ERR the space no longer exists; see `quorate space list`";
        return whole.answer(worker, replies::error(text));
    }
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands)
        && let Err(text) = whole.apply_rules(rules, &mut shards)
    {
        return worker.cx.turn.replies.push((whole.origin, replies::error(&text)));
    }
    if let Some(share) = &whole.share {
        let is_own = |slot| share.iter().any(|(first, last)| (*first..=*last).contains(&slot));
        shards.retain(|shard| map.slots(*shard).is_some_and(|(first, _)| is_own(first)));
        if shards.is_empty() {
            return end_round(worker, Gather::new(whole));
        }
    }
    if whole.phase == Phase::Probe {
        let needs_meta = |shard: &ShardId| match worker.cx.topology.kind(*shard) {
            SpaceKind::Strong => false,
            SpaceKind::Eventual => true,
        };
        if shards.iter().any(needs_meta) {
            shards.extend(map.meta());
        } else {
            whole.phase = Phase::Execute;
        }
    }
    let version = worker.cx.topology.cluster_map().map_or(0, |map| map.version);
    let body = whole.request(version, shards.len());
    let own_body = |shard: &ShardId| Some((*shard, whole.with_own_keys(&body, map, *shard)?));
    let searches = searches
        .into_iter()
        .map(|(shard, args)| (shard, Body::Part { map: version, time: None, args }));
    let continued = BTreeMap::from_iter(shards.iter().filter_map(own_body).chain(searches));
    let gathers = &mut worker.router.gathers;
    gathers.last += 1;
    let gather = gathers.last;
    let (missing, request) = (shards.len(), Some(body.clone()));
    let running = Gather { missing, request, continued: continued.clone(), ..Gather::new(whole) };
    gathers.running.insert(gather, running);
    for shard in shards {
        request_part(worker, gather, shard, continued.get(&shard).unwrap_or(&body).clone());
    }
}

fn request_part(worker: &mut Stack<impl RouterHost>, gather: u64, shard: ShardId, body: Body) {
    let whole = &worker.router.gathers.running[&gather].whole;
    let (own, proto) = (worker.cx.id, whole.proto);
    if let Some(node) = delegation::node_for(&worker.cx, whole, shard) {
        let message = PeerMessage::Delegated(GatherId { worker: own, gather }, Box::new(body));
        worker.cx.links.post_in_order(node, Address::Shard(shard), message);
    } else {
        request_from_shard(
            worker,
            shard,
            Origin::Gather { worker: own, gather, shard },
            proto,
            body,
        );
    }
}

/// Handles one shard's reply.
pub fn on_part(worker: &mut Stack<impl RouterHost>, number: u64, shard: ShardId, reply: Vec<u8>) {
    if let Some(gather) = worker.router.gathers.running.get(&number)
        && let Some(client) = gather.whole.origin.client().map(Origin::Local)
    {
        note_session_request(worker, client, shard);
    }
    let gathers = &mut worker.router.gathers;
    let Some(gather) = gathers.running.get_mut(&number) else { return };
    if let Some(body) = gather.next_request(shard, &reply, worker.cx.turn.now.mono) {
        return request_part(worker, number, shard, body);
    }
    gather.must_restart |= ShardAnswer::decode(&reply) == ShardAnswer::Restart;
    // Only FLUSHDB and FLUSHALL are answered like this.
    gather.whole.has_deleted |= gather.whole.phase == Phase::Execute
        && (reply.starts_with(b"+OK") || ErrorCode::Unknown.matches(&reply));
    gather.parts.insert(shard, reply);
    gather.missing -= 1;
    if gather.missing > 0 {
        return;
    }
    let gather = gathers.running.remove(&number).expect("it was just seen");
    if gather.must_restart {
        worker.cx.turn.mark(RarePath::FanoutRestarted);
        return worker.router.gathers.later.push(gather.whole);
    }
    end_round(worker, gather);
}

/// Restarts the fan-outs that a migration interrupted. Runs periodically.
pub fn restart_gathers(worker: &mut Stack<impl RouterHost>) {
    delegation::end_abandoned(worker);
    for whole in std::mem::take(&mut worker.router.gathers.later) {
        if worker.cx.turn.now.mono < whole.until {
            send_parts(worker, whole);
        } else {
            let text = "TRYAGAIN keys are migrating between shards";
            whole.answer(worker, whole.failure(replies::error(text)));
        }
    }
}

/// Executes a command over the whole keyspace for a transaction. The reply is in RESP2.
pub fn fan_out_for(
    worker: &mut Stack<impl RouterHost>,
    origin: Origin,
    (read_set, time): (Option<&ReadSetCommands>, Option<Millis>),
    spec: &Spec,
    args: &[&[u8]],
) {
    let client_node = read_set.and_then(|it| it.client_node);
    let delegate = client_node
        .filter(|_| read_set.is_some_and(|it| it.delegates_listings))
        .map(|node| (node, worker.cx.links.session(node)));
    match plan(spec, args) {
        Ok((how, scope, command)) => {
            send_parts(
                worker,
                FanOutCommand {
                    client_node,
                    delegate,
                    time,
                    ..FanOutCommand::new(worker, origin, how, scope, command)
                },
            );
        }
        Err(text) => worker.cx.turn.replies.push((origin, replies::error(&text))),
    }
}

pub fn plan(spec: &Spec, args: &[&[u8]]) -> Result<(How, Scope, Args), ErrorReply> {
    let how = match spec.split {
        Split::Sum => How::Sum,
        Split::Join => How::Join,
        Split::Any => How::Any,
        Split::Same => How::Same,
        Split::Walk => return scan::plan(args),
        Split::Never | Split::PerKey | Split::AllOrNone => {
            let text = error_reply!(
                "ERR {} with options that read other keys is not available in a cluster",
                spec.name.to_uppercase()
            );
            return Err(text);
        }
    };
    let scope = match spec.keys {
        Keys::Everywhere => Scope::All,
        _ if how == How::Join => Scope::Matching(database::of_command(args)),
        _ => Scope::Database(database::of_command(args)),
    };
    Ok((how, scope, Args::new(args)))
}

/// Replies, or begins the next round.
fn end_round(worker: &mut Stack<impl RouterHost>, gather: Gather) {
    let start = worker.cx.turn.prng.below(gather.parts.len().max(1) as u64) as usize;
    let mut whole = gather.whole.clone();
    let mut reply = gather.conclude(start);
    if let How::Page { database, end, .. } = whole.how
        && !reply.starts_with(b"-")
    {
        match whole.scanned.add(&reply, &whole.command, end, worker.cx.turn.now.mono < whole.until)
        {
            ControlFlow::Continue(place) => {
                return send_parts(
                    worker,
                    FanOutCommand { scope: Scope::Place(database, place), ..whole },
                );
            }
            ControlFlow::Break(page) => reply = page,
        }
    }
    match whole.phase {
        _ if reply.first() == Some(&b'-') => whole.answer(worker, reply),
        Phase::Probe => {
            let until = worker.cx.turn.now.mono + REQUEST_MS;
            send_parts(worker, FanOutCommand { phase: Phase::Execute, until, ..whole });
        }
        Phase::Change => whole.answer(worker, reply),
        Phase::Execute if whole.then.is_none() => whole.answer(worker, reply),
        Phase::Execute if reply == b":0\r\n" || reply.first() == Some(&b'+') => {
            send_parts(worker, FanOutCommand { phase: Phase::Change, how: How::Same, ..whole });
        }
        Phase::Execute if whole.scope == Scope::Precheck => {
            whole.answer(worker, replies::error(precheck::FOUND_UNNAMED));
        }
        Phase::Execute => {
            let keys = number_of(&reply).unwrap_or(0);
            let text = format!(
                "ERR the space has {keys} keys; use DROP name KEEP to move them to the \
                     enclosing space, or DROP name DELETE to delete them"
            );
            whole.answer(worker, replies::error(&text));
        }
    }
}

impl Gather {
    /// Returns the next request for a shard whose reply is not final.
    fn next_request(&mut self, shard: ShardId, reply: &[u8], now: Millis) -> Option<Body> {
        let last = self.continued.get(&shard).or(self.request.as_ref())?;
        if ErrorCode::Loading.matches(reply) {
            // The shard is still searching its table, which may take longer than a request may wait.
            self.whole.until = now + 2 * REQUEST_MS;
            return Some(last.clone());
        } else if self.whole.scope != Scope::Precheck {
            return None;
        }
        let next = precheck::next_request(last, reply)?;
        self.continued.insert(shard, next.clone());
        Some(next)
    }

    /// Combines the replies. [`How::Any`] searches from part `start`.
    fn conclude(self, start: usize) -> Vec<u8> {
        let mut parts: Vec<Vec<u8>> = self.parts.into_values().collect();
        if let Some(error) = parts.iter().find(|part| part.first() == Some(&b'-')) {
            return self.whole.failure(error.clone());
        }
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, self.whole.proto);
        match self.whole.how {
            How::Sum => {
                reply.int(parts.iter().filter_map(|part| number_of(part)).sum());
            }
            How::Join => {
                let arrays: Vec<_> = parts.iter().filter_map(|part| members_of(part)).collect();
                reply.array(arrays.iter().map(|(len, _)| len).sum());
                arrays.iter().for_each(|(_, members)| reply.raw(members));
            }
            How::Some(count) => {
                let arrays = parts.iter().filter_map(|part| members_of(part));
                let mut found: Vec<&[u8]> =
                    arrays.flat_map(|(_, members)| bulks(members)).collect();
                found.truncate(count);
                reply.array(found.len());
                found.into_iter().for_each(|text| reply.bulk(text));
            }
            How::Any => {
                parts.rotate_left(start);
                let is_null = |part: &[u8]| part.starts_with(b"$-1") || part.starts_with(b"_");
                return parts.into_iter().find(|part| !is_null(part)).unwrap_or_else(|| {
                    Reply::new(&mut out, self.whole.proto).null();
                    out
                });
            }
            How::Page { database, end, seed } => {
                scan::join(&parts, (database, seed), end, &mut reply);
            }
            How::Same => {
                let text = "ERR no shard answered";
                return parts.into_iter().next().unwrap_or_else(|| replies::error(text));
            }
        }
        out
    }

    /// Returns a round in which no shard has been asked.
    fn new(whole: FanOutCommand) -> Self {
        let (parts, continued) = (BTreeMap::new(), BTreeMap::new());
        Self { whole, parts, missing: 0, must_restart: false, request: None, continued }
    }
}
