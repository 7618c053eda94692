//! At the client's worker: makes a connection's commands in strong spaces take effect in the order sent.
//!
//! One rule does that: **all requests that a connection has in flight go to one shard**, that of the
//! first. Its leader executes them in order. It coordinates those that need other shards, in batches
//! (`node-router/src/coordinator.rs`), so a pipeline takes a few commits whatever its keys.
//!
//! A coordinator's log alone holds a decision for a while. So a request waits instead of following if
//! that shard is easier to lose than its own, unless the pipeline only reads.
//!
//! A request or pipeline with keys in several shards prefers one shard that its worker leads, always the
//! same, so that all of them share batches.
//!
//! A leader that returns a request, because its keys have moved or are contended, returns the
//! connection's later ones too. Once all are back, they are routed again.

use crate::clients::lifecycle::put_back;
use crate::clients::settings::PipelineOrder;
use crate::conn::Conn;
use crate::dispatch::jobs::run_server_command;
use crate::host::{HasSessions, SessionHost};
use crate::pipeline::snapshot_reads;
use crate::pipeline::{Gathering, Route, Target, Turn, Unsent};
use crate::sessions::Sessions;
use quorate_base::mutation::Mutation;
use quorate_base::rare::RarePath;
use quorate_base::{ShardId, mutation};
use quorate_data::command::{Channels, KeyPositions, Trait, flag};
use quorate_data::{Spec, database, timeout};
use quorate_node_context::command::{Command, ServerEntry};
use quorate_node_context::context::Context;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_executor::participant::definitions;
use quorate_node_executor::read_set::listings::{needs_whole_keyspace, omit_eventual};
use quorate_node_executor::shard_list::ShardList;
use quorate_node_executor::timeouts::{REQUEST_MS, extra_timeout_ms};
use quorate_node_executor::writable::READ_ONLY;
use quorate_node_router::coordinator::choice::{
    hot_coordinator, is_placed_alike, local_coordinator, may_coordinate, may_hand_over,
    note_contended, own_coordinator, shares_rule, usual_coordinator,
};
use quorate_node_router::coordinator::queue::BATCH_BYTES_MAX;
use quorate_node_router::division::{replan_division, request_bytes};
use quorate_node_router::eventual::sessions::note_session_request;
use quorate_node_router::forwarding::on_ordered_request;
use quorate_node_router::handlers::{driver, stale_reader};
use quorate_node_router::rerouting::request_elsewhere;
use quorate_node_router::stale_reads::execution;
use quorate_node_router::transactions::driver::transaction_request;
use quorate_protocol::ids::{ConnId, ReplyId, home};
use quorate_protocol::message::{Message, Ordering, Requested, Returned};
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::{Division, ReadSetCommands, Step};
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::{ErrorReply, Proto, look_ahead};
use std::collections::BTreeSet;

/// Requests of one input that are kept to see whether they need several shards.
/// At the bound: they go to their own shard, and the rest of the pipeline follows them.
const GATHERED_MAX: usize = 16;

const OVERTAKEN: &str = "TRYAGAIN a later command of the pipeline has overtaken this one during a \
     failover; it was not executed";

const LATE: &str =
    "TRYAGAIN the keys of this command are migrating or contended; it was not executed";

/// What a command does while its connection has unanswered ones.
pub(crate) enum Admission {
    Proceed,
    Wait,
    /// It is not ordered and follows nothing that is, so `pipeline-order` decides.
    Unordered,
}

/// Whether `pipeline-order` covers all commands in strong spaces.
#[inline]
pub(crate) fn orders_all(sessions: &Sessions) -> bool {
    matches!(sessions.clients.settings.order, PipelineOrder::Strong | PipelineOrder::Full)
        && !mutation::active(Mutation::PipelineUnordered)
}

/// Whether a non-blocking request for these shards is ordered.
#[inline]
pub(crate) fn takes(worker: &Stack<impl HasSessions>, conn: &Conn, shards: &[ShardId]) -> bool {
    !conn.is_trusted
        && (orders_all(&worker.sessions) || shards.len() > 1 || conn.pipeline.is_busy())
        && may_coordinate(&worker.cx, shards)
}

/// Decides, before a command is routed, whether it would overtake an earlier one.
#[inline]
pub(crate) fn admission(
    worker: &Stack<impl HasSessions>,
    conn: &Conn,
    command: Command,
    args: &[&[u8]],
) -> Admission {
    let is_busy = conn.pipeline.is_busy();
    let is_ordered = match command {
        Command::Data(spec) if spec.has_keys() || spec.is(flag::SCRIPT) => {
            can_order(worker, conn, spec, args)
        }
        Command::Data(spec) if needs_whole_keyspace(spec, args) => return Admission::Wait,
        Command::Data(_) => false,
        Command::Server(spec) if spec.is(flag::EXECUTES_QUEUED) => can_order_exec(worker, conn),
        Command::Server(spec) if spec.has(Trait::Independent) => return Admission::Proceed,
        Command::Server(spec) => is_busy && can_publish_later(spec),
    };
    if is_busy && conn.pipeline.has_messages() && may_publish(conn, command) {
        Admission::Wait
    } else if is_ordered
        && (is_busy || orders_all(&worker.sessions))
        && worker.cx.topology.has_coordinators()
    {
        Admission::Proceed
    } else if is_busy {
        Admission::Wait
    } else {
        Admission::Unordered
    }
}

/// Whether a script or `EXEC` could publish a message.
pub(crate) fn may_publish(conn: &Conn, command: Command) -> bool {
    let mut queued = conn.multi.iter().flat_map(|multi| &multi.queued);
    command.is(flag::SCRIPT) || queued.any(|(it, _)| it.is(flag::SCRIPT) || it.publishes())
}

fn can_order(worker: &Stack<impl HasSessions>, conn: &Conn, spec: &Spec, args: &[&[u8]]) -> bool {
    let has_rules = RuleCheck::local(&worker.cx.topology, &worker.cx.commands).is_some();
    if spec.wait.is_some() && timeout::of(spec, args).is_some() {
        return false;
    } else if !worker.cx.topology.has_eventual && !has_rules {
        return true;
    }
    let (mut positions, map) = (KeyPositions::new(), worker.replicas.shards.db.map());
    let names_all = spec.key_positions(args, &mut positions) && !spec.names_database;
    let keys = positions.iter().filter_map(|&at| args.get(at));
    let shards = keys.map(|key| map.place(&database::key(conn.selected.inside, key)).shard);
    names_all && !positions.is_empty() && worker.cx.topology.are_strong(shards)
}

fn can_order_exec(worker: &Stack<impl HasSessions>, conn: &Conn) -> bool {
    let queued = conn.multi.iter().flat_map(|multi| &multi.queued);
    let mut data = queued.filter(|(command, _)| matches!(command, Command::Data(_))).peekable();
    data.peek().is_some()
        && (!worker.cx.topology.has_eventual
            || data.all(|(_, args)| {
                let mut shards = ShardList::new();
                worker.cx.commands.for_each_key_of(args, |key| {
                    shards.push(worker.replicas.shards.db.map().place(key).shard);
                });
                !shards.is_empty() && worker.cx.topology.are_strong(shards.into_iter())
            }))
}

fn can_publish_later(spec: &ServerEntry) -> bool {
    // The sharded form may redirect.
    spec.channels == Channels::Published && !spec.has_keys()
}

/// Holds a `PUBLISH` until the earlier commands are answered, without holding the later ones.
pub(crate) fn publish_later(conn: &mut Conn, args: &[&[u8]]) {
    let args = Args::new(args);
    let reply_id = conn.output.reserve(args.memory_bytes());
    conn.pipeline.keep_message(reply_id, args);
}

/// Holds a bounded read until the earlier commands are answered. Sent to the leader, it would make the
/// next one wait in turn, and an endless pipeline would never read locally again.
pub(crate) fn read_later(conn: &mut Conn, shard: ShardId, body: Body) {
    let reply_id = conn.output.reserve(request_bytes(&body));
    conn.pipeline.keep(reply_id, Unsent { proto: conn.proto, body, route: Route::Shard(shard) });
}

/// Like [`read_later`], for a read of `shard` and others. It begins at once if it follows nothing.
pub(crate) fn read_snapshot(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    shard: ShardId,
    body: Body,
) {
    let reply_id = conn.output.reserve(request_bytes(&body));
    conn.pipeline.keep(reply_id, Unsent { proto: conn.proto, body, route: Route::Snapshot(shard) });
    snapshot_reads::begin(worker, conn, false);
}

/// Turns the held bounded reads into ordered ones, so that a command behind them need not wait.
fn order_reads(worker: &mut Stack<impl SessionHost>, conn: &mut Conn) {
    let are_first =
        conn.pipeline.promote_reads(|shard| stale_reader(worker).count_pipelined(shard));
    if are_first && conn.pipeline.target().is_some() {
        send_unsent(worker, conn);
    }
}

/// Sends a command or `EXEC` whose keys are in `shards`, or keeps it until it can be sent.
#[inline]
pub(crate) fn submit(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    body: Body,
    shards: &[ShardId],
) {
    if conn.pipeline.first_unsent().is_some() {
        order_reads(worker, conn);
    }
    let is_gathered = conn.pipeline.gathering() != Gathering::Off && gather(worker, conn, shards);
    let reply_id = conn.output.reserve(request_bytes(&body));
    let mut request = Unsent { proto: conn.proto, body, route: Route::Usual };
    if !is_gathered && conn.pipeline.first_unsent().is_none() {
        let target = match conn.pipeline.target() {
            Some(target) => may_follow(worker, target, &mut request, shards).then_some(target),
            None if conn.output.owed() == 1 => first_target(worker, &request, shards),
            None => None,
        };
        if let Some(target) = target {
            return send(worker, conn, reply_id, request, target, shards);
        }
    }
    if let [shard] = shards
        && shards_of(worker, &request.body).is_empty()
    {
        // A script without declared keys goes to the shard of one that it has tried to use.
        request.route = Route::Shard(*shard);
    }
    conn.pipeline.keep(reply_id, request);
    if !is_gathered && conn.output.owed() == 1 {
        worker.sessions.pipeline_retries.insert((worker.cx.turn.now.mono, conn.id));
    }
}

/// Whether to keep a request until the next ones of its input show whether the pipeline needs several
/// shards. Otherwise sends those that were kept.
fn gather(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, shards: &[ShardId]) -> bool {
    let has_others = |shard: ShardId| {
        let space = worker.replicas.shards.db.map().space_of_shard(shard);
        space.is_some_and(|space| space.shards().nth(1).is_some())
    };
    match (conn.pipeline.gathering(), shards) {
        (Gathering::Begun, &[shard]) if conn.output.owed() == 0 && has_others(shard) => {
            conn.pipeline.set_gathering(Gathering::For(shard));
            return true;
        }
        (Gathering::For(first), &[shard])
            if shard == first && conn.pipeline.len() < GATHERED_MAX =>
        {
            return true;
        }
        (Gathering::For(first), _) if shards.iter().any(|shard| *shard != first) => {
            let all = ShardList::from_iter(shards.iter().copied().chain([first]));
            if let Some(shard) = local_coordinator(worker, &all)
                && is_placed_alike(worker, shard, &[first])
            {
                conn.pipeline.route_first(Route::Spanning(shard));
            }
        }
        _ => {}
    }
    end_gathering(worker, conn);
    false
}

/// Prepares for an input with several commands.
#[inline]
pub(crate) fn begin_gathering(cx: &Context, conn: &mut Conn, input: &[u8]) {
    if cx.topology.in_cluster() && look_ahead(input, |_| false) < input.len() {
        conn.pipeline.set_gathering(Gathering::Begun);
    }
}

/// Sends the requests that were kept by [`gather`].
#[inline]
pub(crate) fn end_gathering(worker: &mut Stack<impl SessionHost>, conn: &mut Conn) {
    if matches!(conn.pipeline.set_gathering(Gathering::Off), Gathering::For(_))
        && let Some(reply_id) = conn.pipeline.first_unsent()
        && let Some(request) = send_unsent(worker, conn)
    {
        conn.pipeline.keep(reply_id, request);
        worker.sessions.pipeline_retries.insert((worker.cx.turn.now.mono, conn.id));
    }
}

#[inline]
fn send(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    reply_id: ReplyId,
    request: Unsent,
    target: Target,
    shards: &[ShardId],
) {
    let (shard, Unsent { proto, body, route }) = (target.shard, request);
    let is_first = conn.pipeline.target().is_none();
    let is_local =
        shards.iter().all(|own| *own == shard) || is_first && matches!(route, Route::Shard(_));
    let body = if is_local { body.into_local() } else { body.into_transact() };
    let ordering = Ordering { is_first, is_guest: !is_local && !shards.contains(&shard) };
    let has_writes = target.has_writes || worker.cx.commands.changes_data(&body);
    conn.pipeline.on_sent(reply_id, Target { has_writes, ..target });
    let to = home(shard, worker.cx.config.workers);
    if !conn.forwarded.contains(&to) {
        conn.forwarded.push(to);
    }
    let origin = Origin::Reply { conn: conn.id, reply_id }.seen_from(worker.cx.id, to);
    let requested = Requested { shard, origin, proto, body };
    if to == worker.cx.id {
        on_ordered_request(worker, requested, ordering);
    } else {
        worker.cx.turn.send(to, Message::Ordered(Box::new(requested), ordering));
    }
}

// --- choosing a shard ------------------------------------------------------------------------

/// Returns the shards that a request is known to need, ascending.
fn shards_of(worker: &mut Stack<impl HasSessions>, body: &Body) -> ShardList {
    let (mut all, mut some) = (ShardList::new(), ShardList::new());
    for args in body.commands().iter().map(Args::slices) {
        if let Some(Command::Data(spec)) = worker.cx.commands.get(args[0]) {
            quorate_node_executor::shard_list::shards_of(worker, spec, &args, &mut some);
            omit_eventual(worker, (spec, &args), &mut some);
            all.extend(some.drain(..));
        }
    }
    body.for_each_watched(|key| all.push(worker.replicas.shards.db.map().place(key).shard));
    all.sort_unstable();
    all.dedup();
    all
}

/// Returns where a request goes that follows none, or `None` if that shard is not known here yet.
#[inline]
fn first_target(
    worker: &Stack<impl HasSessions>,
    request: &Unsent,
    shards: &[ShardId],
) -> Option<Target> {
    let is_script =
        |args: &Args| worker.cx.commands.get(args.first()).is_some_and(|it| it.is(flag::SCRIPT));
    let contended = match request.route {
        Route::Shard(shard) => {
            return ((shard as usize) < worker.replicas.shards.id_count())
                .then_some(Target { shard, ..Target::default() });
        }
        Route::Contended(shard) => {
            Some(shard).filter(|it| may_hand_over(worker, *it, &request.body, shards))
        }
        Route::Usual if !worker.router.has_hot_keys(worker.cx.turn.now.mono) => None,
        // Other commands on one shard merely wait for its locks.
        Route::Usual if shards.len() > 1 || request.body.commands().iter().any(is_script) => {
            hot_coordinator(worker, &request.body, shards)
        }
        Route::Spanning(_) => hot_coordinator(worker, &request.body, shards),
        Route::Usual | Route::Own | Route::Here(_) | Route::Snapshot(_) => None,
    };
    let shard = contended.unwrap_or_else(|| match request.route {
        Route::Spanning(shard) => shard,
        Route::Usual => usual_coordinator(worker, &request.body, shards),
        _ => own_coordinator(worker, &request.body, shards),
    });
    Some(Target { shard, is_contended: contended.is_some(), has_writes: false })
}

/// Whether a request can go to the shard of those in flight. If a contended key is in the way, its route
/// says where it goes once they are answered.
#[inline]
fn may_follow(
    worker: &Stack<impl HasSessions>,
    target: Target,
    request: &mut Unsent,
    shards: &[ShardId],
) -> bool {
    if shards == [target.shard] && !matches!(request.route, Route::Here(_)) {
        return true;
    }
    let hot = hot_coordinator(worker, &request.body, shards);
    if let Some(hot) =
        hot.filter(|hot| *hot < target.shard || *hot > target.shard && !target.is_contended)
    {
        if matches!(request.route, Route::Usual | Route::Own) {
            request.route = Route::Contended(hot);
        }
        return false;
    }
    !matches!(request.route, Route::Here(_))
        && request_bytes(&request.body) <= BATCH_BYTES_MAX / 4
        && shares_rule(&worker.cx, target.shard, shards)
        && match shards {
            _ if !target.has_writes && !worker.cx.commands.changes_data(&request.body) => true,
            [] => is_placed_alike(
                worker,
                target.shard,
                &[own_coordinator(worker, &request.body, shards)],
            ),
            _ => is_placed_alike(worker, target.shard, shards),
        }
}

// --- returned requests -----------------------------------------------------------------------

/// Takes back a request that has not executed. Its origin is relative to this worker.
pub fn on_returned(worker: &mut Stack<impl SessionHost>, mut returned: Returned) {
    let (id, reply_id) = match returned.origin {
        Origin::Remote { worker: to, .. } => {
            returned.origin = returned.origin.seen_from(worker.cx.id, to);
            return worker.cx.turn.send(to, Message::Returned(Box::new(returned)));
        }
        origin => origin.reply_id().expect("only clients send ordered requests"),
    };
    let Returned { proto, body, answer, .. } = returned;
    let route = match ShardAnswer::decode(&answer) {
        ShardAnswer::Contended(coordinator, _) => {
            note_contended(worker, &body, coordinator);
            Route::Contended(coordinator)
        }
        ShardAnswer::MoreKeys(keys) => Route::Here(keys.decode()),
        ShardAnswer::Elsewhere(shard) => Route::Shard(shard),
        ShardAnswer::Reply([]) => Route::Usual,
        _ => Route::Own,
    };
    let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { return };
    if client.conn.pipeline.remove_sent(reply_id) {
        worker.cx.turn.mark(RarePath::PipelineReturned);
    }
    client.conn.pipeline.keep(reply_id, Unsent { proto, body, route });
    advance(worker, id);
}

pub fn tick(worker: &mut Stack<impl SessionHost>) {
    while let Some(&(at, id)) = worker.sessions.pipeline_retries.first()
        && at <= worker.cx.turn.now.mono
    {
        worker.sessions.pipeline_retries.pop_first();
        advance(worker, id);
    }
}

/// Continues a pipeline with the message or the unsent requests whose turn has come.
pub(crate) fn advance(worker: &mut Stack<impl SessionHost>, id: ConnId) {
    while publish_next(worker, id) {}
    let Some(conn) = worker.sessions.clients.connected.get_mut(&id).map(|client| &mut client.conn)
    else {
        return;
    };
    let Some(reply_id) = conn.output.first_owed_after(conn.pipeline.published()) else { return };
    let origin = Origin::Reply { conn: id, reply_id };
    if conn.pipeline.target().is_some()
        || conn.pipeline.attempt.is_some()
        || conn.pipeline.first_unsent() != Some(reply_id)
    {
        return;
    }
    let timeout_ms = REQUEST_MS + extra_timeout_ms(worker.cx.links.farthest_ms());
    let refusal = match conn.pipeline.turn_of(reply_id, worker.cx.turn.now.mono, timeout_ms) {
        Turn::WaitUntil(at) => return worker.sessions.pipeline_retries.extend([(at, id)]),
        Turn::Overtaken => OVERTAKEN,
        Turn::Late => LATE,
        Turn::Send => {
            let mut client =
                worker.sessions.clients.connected.remove(&id).expect("it was just here");
            let left = send_unsent(worker, &mut client.conn);
            put_back(worker, client);
            return left.into_iter().for_each(|request| execute_unordered(worker, origin, request));
        }
    };
    conn.pipeline.pop_unsent();
    worker.cx.turn.replies.push((origin, replies::error(refusal)));
}

/// Publishes a held message if its turn has come. Only its reply waits for the other nodes' counts.
fn publish_next<H: SessionHost>(worker: &mut Stack<H>, client: ConnId) -> bool {
    let Some(conn) = worker.sessions.clients.connected.get_mut(&client).map(|it| &mut it.conn)
    else {
        return false;
    };
    let Some(reply_id) = conn.output.first_owed_after(conn.pipeline.published()) else {
        return false;
    };
    let Some(args) = conn.pipeline.pop_message(reply_id) else { return false };
    let Some(Command::Server(spec)) = worker.cx.commands.get(args.first()) else {
        unreachable!("it is PUBLISH")
    };
    let mut stand_in = Conn::new(client, String::new(), String::new(), worker.cx.turn.now.mono);
    (stand_in.in_exec, stand_in.port, stand_in.selected) = (true, conn.port, conn.selected);
    H::reply_with_receivers(worker, &stand_in, reply_id, &args.slices());
    run_server_command(worker, &mut stand_in, spec, &args.slices());
    true
}

/// Sends the oldest unsent request and those that can follow it. Returns the oldest instead if no leader
/// can order it.
fn send_unsent(worker: &mut Stack<impl SessionHost>, conn: &mut Conn) -> Option<Unsent> {
    // Unordered requests that a migration has parted may lie in between.
    let has_gaps = conn.output.owed() > conn.pipeline.len();
    while let Some((reply_id, mut request)) = conn.pipeline.pop_unsent() {
        if Some(reply_id) <= conn.last_before_following
            && worker.cx.commands.changes_data(&request.body)
        {
            let origin = Origin::Reply { conn: conn.id, reply_id };
            worker.cx.turn.replies.push((origin, replies::error(READ_ONLY)));
            continue;
        }
        let shards = shards_of(worker, &request.body);
        let target = match conn.pipeline.target() {
            Some(_) if has_gaps || matches!(request.body, Body::Stale(_)) => None,
            None if matches!(request.route, Route::Snapshot(_)) => None,
            None if let (Body::Stale(_), &Route::Shard(shard)) =
                (&request.body, &request.route) =>
            {
                execution::relay_shown(worker, shard);
                conn.forwarded = (0..worker.cx.config.workers).collect();
                request_elsewhere(
                    worker,
                    shard,
                    (Origin::Reply { conn: conn.id, reply_id }, request.proto, request.body),
                );
                continue;
            }
            Some(target) => {
                let follows = may_coordinate(&worker.cx, &shards)
                    && may_follow(worker, target, &mut request, &shards);
                follows.then_some(target)
            }
            None => {
                let target = first_target(worker, &request, &shards);
                let is_strong =
                    target.is_none_or(|target| may_coordinate(&worker.cx, &[target.shard]));
                if matches!(request.route, Route::Here(_))
                    || !is_strong
                    || !may_coordinate(&worker.cx, &shards)
                {
                    return Some(request);
                } else if target.is_none() {
                    worker.sessions.pipeline_retries.insert((worker.cx.turn.now.mono + 1, conn.id));
                }
                target
            }
        };
        let Some(target) = target else {
            conn.pipeline.keep(reply_id, request);
            snapshot_reads::begin(worker, conn, false);
            break;
        };
        send(worker, conn, reply_id, request, target, &shards);
    }
    None
}

/// Executes a request outside the pipeline's order. The connection's later ones wait for its reply.
fn execute_unordered(worker: &mut Stack<impl SessionHost>, origin: Origin, request: Unsent) {
    let Unsent { proto, mut body, mut route } = request;
    let had_changes = definitions::withdraw(body.client_commands_mut());
    if let Some(client) =
        origin.client().and_then(|id| worker.sessions.clients.connected.get_mut(&id))
    {
        client.conn.wait_for_all();
        if let Some(local) = client.conn.local_commands.as_mut().filter(|_| had_changes) {
            local.refuse_changes();
        }
    }
    if let Route::Here(more) = &route
        && let Some(key) = more.first().filter(|_| had_changes)
        && shards_of(worker, &body).is_empty()
    {
        // Without its changes, it would have gone to the shard of its script's first key.
        route = Route::Shard(worker.replicas.shards.db.map().place(key).shard);
    }
    let body = match route {
        Route::Shard(shard) if (shard as usize) < worker.replicas.shards.id_count() => {
            return request_elsewhere(worker, shard, (origin, proto, body.into_local()));
        }
        _ => body,
    };
    let more = if let Route::Here(more) = route { more } else { BTreeSet::new() };
    match divide(worker, body, more) {
        Ok(division) if division.parts.len() == 1 && division.whole.is_none() => {
            let (shard, body) = division.into_request();
            request_elsewhere(worker, shard, (origin, proto, body));
        }
        Ok(mut division) => {
            division.whole.iter_mut().for_each(|whole| whole.is_alone = true);
            transaction(worker, origin, proto, division);
        }
        Err(text) => worker.cx.turn.replies.push((origin, replies::error(&text))),
    }
}

fn transaction(
    worker: &mut Stack<impl SessionHost>,
    origin: Origin,
    proto: Proto,
    division: Division,
) {
    division.parts.keys().for_each(|shard| note_session_request(worker, origin, *shard));
    transaction_request(worker, origin, proto, division);
}

fn divide(
    worker: &mut Stack<impl HasSessions>,
    body: Body,
    mut more: BTreeSet<Vec<u8>>,
) -> Result<Division, ErrorReply> {
    let (names_none, (exec, part)) = (shards_of(worker, &body).is_empty(), body.into_unit());
    if names_none && more.is_empty() {
        // A transaction needs a shard to coordinate it.
        let database = part.commands.iter().map(|it| database::split(it.first()).0).max();
        more.insert(database::key(database.unwrap_or(0), b""));
    }
    if !more.is_empty() {
        let whole = ReadSetCommands {
            exec,
            watched: part.watched,
            commands: part.commands,
            more,
            ..ReadSetCommands::default()
        };
        return driver(worker).plan_read_set(whole);
    }
    let mut division = Division::default();
    division.plan.exec = exec;
    division.plan.steps = (0..part.commands.len() as u32).map(|at| Step::Whole((0, at))).collect();
    division.parts.insert(0, part);
    replan_division(worker, &division)
}
