//! Commands that cover the clients or scripts of all nodes.
//!
//! The client's worker asks the first worker of each reachable node, which involves the others if
//! necessary. A node that was unreachable gets the loaded scripts when its link returns.

use crate::commands::ask::answer_to;
use crate::commands::{cluster, pause, slowlog, tracking};
use crate::layers::WorkerState;
use crate::relay;
use crate::shared_settings;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_node_context::context::Context;
use quorate_node_session::clients::interruptions::{Asker, Inquirer, PAUSE_MS};
use quorate_node_session::clients::lifecycle::put_back;
use quorate_node_session::clients::monitors;
use quorate_node_session::clients::replies::on_reply;
use quorate_node_session::clients::unblocking::UNBLOCK_MS;
use quorate_node_session::conn::Conn;
use quorate_node_session::handlers::notifier;
use quorate_node_session::notify::feed;
use quorate_protocol::ids::{ConnId, ReplyId, WorkerId};
use quorate_protocol::message::TrackingOptions;
use quorate_protocol::message::{Answer, ClientFilter, Message, PauseOrder, Question, UnblockId};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::inquiry::{
    CALLS, EARLIER_READERS, FLUSH, InquiryMessage, KILL, LAST_PAUSE, LIST, LOAD, MONITORED, OFFER,
    PAUSE, READERS, RECEIVERS, SHARD_RECEIVERS, SHARE, SLOW, STEP_DOWN, TARGET, TARGET_LEFT,
    UNBLOCK, UNBLOCK_WITH_ERROR, UNBLOCKED, WANT,
};
use quorate_protocol::peer::message::{Cancel, PeerMessage};
use quorate_protocol::request::{Args, Origin};
use quorate_resp::{Proto, Reply};
use std::collections::{BTreeMap, BTreeSet};

/// How long other nodes have to answer about their clients or scripts, besides the round trip.
/// At the bound: the reply covers those that did, and `PUBLISH` waits for the others no more until they answer.
const INQUIRY_MS: Millis = 1_000;

/// The inquiries of one worker, by ticket.
#[derive(Debug, Default)]
pub struct Inquiries {
    running: BTreeMap<u64, Inquiry>,
    /// When each of them ends at the latest.
    deadlines: BTreeSet<(Millis, u64)>,
    /// The nodes that have missed a deadline, and sent no answer since.
    silent: BTreeSet<NodeId>,
    last: u64,
}

#[derive(Debug)]
pub(crate) struct Inquiry {
    conn: ConnId,
    reply_id: ReplyId,
    proto: Proto,
    total: Total,
    /// The nodes that have not finished, and how many of their workers have.
    missing: BTreeMap<NodeId, WorkerId>,
    until: Millis,
}

/// The reply so far.
#[derive(Debug)]
pub(crate) enum Total {
    Count(u64),
    /// The old form of `CLIENT KILL`.
    Found(u64),
    /// The outcome of `CLIENT UNBLOCK`, which one worker of one node knows.
    Unblocked(bool),
    /// The nodes at which a pause is not known to hold.
    Paused(BTreeSet<NodeId>),
    Lines(String),
    Digest(String),
    Ok,
    /// The options of `CLIENT TRACKING`, and the other node that has their `REDIRECT` target.
    Redirect(TrackingOptions, Option<NodeId>),
    /// The question that waits for the counts of forwarded commands.
    Calls(Box<Question>),
}

impl Inquiries {
    pub fn deadline(&self) -> Option<Millis> {
        self.deadlines.first().map(|it| it.0)
    }

    pub(crate) fn check_invariants(&self) {
        let is_waiting = |inquiry: &Inquiry| !inquiry.missing.is_empty();
        assert!(
            self.running.values().all(is_waiting),
            "all nodes have answered, and the client still waits"
        );
        assert_eq!(self.running.len(), self.deadlines.len(), "each inquiry has one deadline");
    }
}

impl Total {
    fn write(&self, mut reply: Reply<'_>) {
        match self {
            Self::Count(count) => reply.int(*count as i64),
            Self::Found(0) => reply.error(b"ERR No such client"),
            Self::Unblocked(is_unblocked) => reply.int((*is_unblocked).into()),
            Self::Paused(nodes) if !nodes.is_empty() => {
                reply.error(pause::unconfirmed(nodes).as_bytes());
            }
            Self::Found(_) | Self::Paused(_) | Self::Ok => reply.ok(),
            // `finish` continues these commands.
            Self::Redirect(_, Some(_)) | Self::Calls(_) => {}
            Self::Redirect(..) => reply.error(tracking::NO_REDIRECT.as_bytes()),
            Self::Lines(text) => reply.verbatim("txt", text),
            Self::Digest(sha) => reply.bulk(sha.as_bytes()),
        }
    }
}

/// Replies with this node's `total`, after adding the other nodes if the question covers them. A
/// transaction cannot wait for them.
pub(crate) fn reply(worker: &mut WorkerState, conn: &mut Conn, words: &[&[u8]], total: Total) {
    if conn.in_exec && ![LOAD, FLUSH, KILL, PAUSE].contains(&words[0]) {
        return total.write(conn.reply());
    }
    let nodes = addressees(worker, conn, words, &total);
    if nodes.is_empty() || conn.in_exec {
        nodes.into_iter().for_each(|node| ask(&mut worker.cx, node, 0, words));
        return total.write(conn.reply());
    }
    let reply_id = conn.output.reserve(words.iter().map(|word| word.len()).sum());
    begin(worker, (conn, reply_id), &nodes, words, total);
}

/// Like [`reply`], for a command whose effect the client's next one must find.
pub(crate) fn reply_before_next(
    worker: &mut WorkerState,
    conn: &mut Conn,
    words: &[&[u8]],
    total: Total,
) {
    let owed = conn.output.owed();
    reply(worker, conn, words, total);
    if conn.output.owed() > owed {
        conn.wait_for_last();
    }
}

/// Replies `OK` once all reachable workers have handled what this one has sent them.
pub(crate) fn confirm(worker: &mut WorkerState, conn: &mut Conn) {
    reply(worker, conn, &[SHARE], Total::Ok);
    if !conn.in_exec {
        conn.wait_for_last();
    }
}

/// Returns the other nodes that a client's question is for.
pub(crate) fn addressees(
    worker: &WorkerState,
    conn: &Conn,
    words: &[&[u8]],
    total: &Total,
) -> Vec<NodeId> {
    let is_about_clients =
        matches!(total, Total::Count(_) | Total::Found(_) | Total::Unblocked(_) | Total::Lines(_));
    if is_about_clients && conn.sees_one_node() {
        return Vec::new();
    }
    let links = &worker.cx.links;
    let nodes = links.reachable().filter(|node| {
        !counts_receivers(words)
            || links.fence.admits_database(*node, conn.selected.inside)
                && feed::may_want(worker, *node, words[1])
    });
    nodes.collect()
}

/// Asks `nodes`, and then fills the client's reserved reply.
pub(crate) fn begin(
    worker: &mut WorkerState,
    (conn, reply_id): (&Conn, ReplyId),
    nodes: &[NodeId],
    words: &[&[u8]],
    total: Total,
) {
    let (inquiries, cx) = (&mut worker.admin.inquiries, &mut worker.cx);
    inquiries.last += 1;
    let ticket = inquiries.last;
    nodes.iter().for_each(|node| ask(cx, *node, ticket, words));
    let is_awaited = |node: &&NodeId| !(counts_receivers(words) && inquiries.silent.contains(node));
    let missing = BTreeMap::from_iter(nodes.iter().filter(is_awaited).map(|node| (*node, 0)));
    if missing.is_empty() {
        let mut out = Vec::new();
        total.write(Reply::new(&mut out, conn.proto));
        return cx.turn.replies.push((Origin::Reply { conn: conn.id, reply_id }, out));
    }
    missing.keys().for_each(|node| cx.links.watch(*node));
    let work_ms = match total {
        Total::Unblocked(_) => UNBLOCK_MS,
        Total::Paused(_) => PAUSE_MS,
        _ => 0,
    };
    let until = cx.turn.now.mono + cx.links.farthest_ms() + work_ms + INQUIRY_MS;
    let inquiry = Inquiry { conn: conn.id, reply_id, proto: conn.proto, total, missing, until };
    inquiries.running.insert(ticket, inquiry);
    inquiries.deadlines.insert((until, ticket));
}

fn counts_receivers(words: &[&[u8]]) -> bool {
    matches!(words[0], RECEIVERS | SHARD_RECEIVERS)
}

/// Begins a `CLIENT UNBLOCK` at the other nodes, unless nobody could wait for its outcome.
pub(crate) fn begin_unblock(
    worker: &mut WorkerState,
    conn: &Conn,
    client: ConnId,
    id: UnblockId,
    how: Cancel,
) {
    let name = if how == Cancel::Error { UNBLOCK_WITH_ERROR } else { UNBLOCK };
    let [client, asker, count] = unblock_words(client, id);
    let words = [name, &client, &asker, &count];
    if !conn.in_exec {
        for node in addressees(worker, conn, &words, &Total::Unblocked(false)) {
            ask(&mut worker.cx, node, 0, &words);
        }
    }
}

/// Replies to a `CLIENT UNBLOCK` that has unblocked nobody at this node.
pub(crate) fn reply_unblocked(
    worker: &mut WorkerState,
    conn: &mut Conn,
    client: ConnId,
    id: UnblockId,
) {
    let [client, asker, count] = unblock_words(client, id);
    reply_before_next(worker, conn, &[UNBLOCKED, &client, &asker, &count], Total::Unblocked(false));
}

fn unblock_words(client: ConnId, UnblockId(_, worker, count): UnblockId) -> [[u8; 8]; 3] {
    [client.0, worker.into(), count].map(u64::to_le_bytes)
}

/// Tells a node that may have restarted what it has missed.
pub fn on_peer_up(worker: &mut WorkerState, node: NodeId) {
    // First, so that a node that has missed a flush has no script to hand back.
    if worker.cx.id == 0 {
        shared_settings::send(worker, node);
        pause::send_last(worker, node);
        cluster::send_map_readers(worker, node);
    }
    let digests = Vec::from_iter(worker.executor.scripts.loaded().map(|(sha, _)| sha.to_owned()));
    if worker.cx.id == 0 && !digests.is_empty() {
        let words = [OFFER].into_iter().chain(digests.iter().map(String::as_bytes));
        ask(&mut worker.cx, node, 0, &Vec::from_iter(words));
    }
}

pub fn on_peer_down(worker: &mut WorkerState, node: NodeId) {
    for inquiry in worker.admin.inquiries.running.values_mut() {
        let was_missing = inquiry.missing.remove(&node).is_some();
        match &mut inquiry.total {
            Total::Redirect(_, found) => _ = found.take_if(|it| *it == node),
            Total::Paused(unconfirmed) => unconfirmed.extend(was_missing.then_some(node)),
            _ => {}
        }
    }
    worker.admin.inquiries.silent.remove(&node);
    finish_complete(worker);
    relay::tick(worker);
}

/// Fails the `CLIENT TRACKING` commands whose target has left while other nodes had yet to answer.
pub(crate) fn on_target_left(worker: &mut WorkerState, id: ConnId) {
    for inquiry in worker.admin.inquiries.running.values_mut() {
        if let Total::Redirect(options, node) = &mut inquiry.total
            && options.redirect == id
        {
            *node = None;
            inquiry.missing.clear();
        }
    }
    finish_complete(worker);
}

fn finish_complete(worker: &mut WorkerState) {
    let complete = worker.admin.inquiries.running.iter().filter(|(_, it)| it.missing.is_empty());
    Vec::from_iter(complete.map(|it| *it.0)).into_iter().for_each(|ticket| finish(worker, ticket));
}

/// Ends the inquiries that are late.
pub fn tick(worker: &mut WorkerState) {
    while let Some(&(until, ticket)) = worker.admin.inquiries.deadlines.first()
        && until <= worker.cx.turn.now.mono
    {
        let inquiries = &mut worker.admin.inquiries;
        let inquiry = inquiries.running.get_mut(&ticket).expect("each deadline has an inquiry");
        inquiries.silent.extend(inquiry.missing.keys());
        if let Total::Paused(unconfirmed) = &mut inquiry.total {
            unconfirmed.extend(inquiry.missing.keys());
        }
        finish(worker, ticket);
    }
    relay::tick(worker);
}

pub fn on_message(worker: &mut WorkerState, from: NodeId, message: InquiryMessage) {
    match message {
        InquiryMessage::Relay { ticket, worker: asker, command } => {
            relay::on_relay(worker, Inquirer { node: from, worker: asker, ticket }, *command);
        }
        InquiryMessage::Relayed { ticket, reply, .. } => {
            relay::on_relayed(worker, from, ticket, reply);
        }
        InquiryMessage::Ask { ticket, worker: asker, ref words } => {
            let (words, inquirer) =
                (words.slices(), Inquirer { node: from, worker: asker, ticket });
            let Some(question) = question(&worker.cx, from, &words) else {
                let count = answer_for_node(worker, from, &words);
                return inquirer.answer(&mut worker.cx.links, 1, Answer::Count(count));
            };
            if worker.cx.id == 0 {
                worker.cx.turn.broadcast(&worker.cx.topology, &|| {
                    Message::Inquiry(from, Box::new(message.clone()))
                });
            }
            answer_to(worker, Asker::Node(inquirer), &question);
        }
        InquiryMessage::Answer { ticket, of, count, text } => {
            worker.admin.inquiries.silent.remove(&from);
            let Some(inquiry) = worker.admin.inquiries.running.get_mut(&ticket) else { return };
            let Some(answered) = inquiry.missing.remove(&from) else { return };
            inquiry.missing.extend((answered + 1 < of).then_some((from, answered + 1)));
            match &mut inquiry.total {
                Total::Count(sum) | Total::Found(sum) => *sum = sum.saturating_add(count),
                Total::Unblocked(is_unblocked) if count > 0 => {
                    *is_unblocked = true;
                    inquiry.missing.clear();
                }
                Total::Paused(unconfirmed) => unconfirmed.extend((count > 0).then_some(from)),
                Total::Lines(lines) => *lines += &String::from_utf8_lossy(&text),
                Total::Redirect(_, node) => *node = node.or((count > 0).then_some(from)),
                Total::Calls(_) => {
                    crate::forwarded_calls::add(&mut worker.cx, &String::from_utf8_lossy(&text));
                }
                Total::Unblocked(_) | Total::Digest(_) | Total::Ok => {}
            }
            if inquiry.missing.is_empty() {
                finish(worker, ticket);
            }
        }
    }
}

/// Returns the question, if it is one for every worker.
fn question(cx: &Context, from: NodeId, words: &[&[u8]]) -> Option<Question> {
    let number = |word: &[u8]| word.try_into().ok().map(u64::from_le_bytes);
    let client = |id| number(id).map(ConnId);
    let unblock_id =
        |worker, count| Some(UnblockId(from, number(worker)?.try_into().ok()?, number(count)?));
    Some(match *words {
        [name @ (UNBLOCK | UNBLOCK_WITH_ERROR), id, worker, count] => Question::Unblock {
            client: client(id)?,
            id: unblock_id(worker, count)?,
            how: if name == UNBLOCK { Cancel::TimeOut } else { Cancel::Error },
            is_in_transaction: false,
        },
        [UNBLOCKED, id, worker, count] => {
            Question::Unblocked(client(id)?, unblock_id(worker, count)?)
        }
        [PAUSE, order] => Question::Pause(PauseOrder::decode(order)?),
        [name @ (READERS | EARLIER_READERS), ref addresses @ ..] => {
            let rules = cx.topology.cluster_map().map(|map| &map.rule_index);
            let shows_this = rules.is_some_and(|it| it.are_alike(from, cx.links.node));
            let seed = (name == READERS && shows_this).then_some(from);
            Question::MapReaders(addresses.iter().map(|it| it.to_vec()).collect(), seed)
        }
        [LIST, filter] => Question::ClientList(ClientFilter::decode(filter)?),
        [KILL, filter] => Question::ClientKill(ClientFilter::decode(filter)?, false),
        [LOAD, body] => Question::KeepScript(body.to_vec()),
        [FLUSH] => Question::FlushScripts,
        [CALLS] => Question::CallsOf(from),
        [SHARE, ref settings @ ..] => Question::Share(shared_settings::decode(settings)?),
        [STEP_DOWN] => Question::StepDown,
        [TARGET, id] => Question::RedirectTarget(client(id)?),
        [TARGET_LEFT, id] => Question::RedirectTargetLeft(from, client(id)?),
        _ => return None,
    })
}

fn answer_for_node(worker: &mut WorkerState, from: NodeId, words: &[&[u8]]) -> u64 {
    let loaded = |worker: &WorkerState| {
        BTreeMap::from_iter(
            worker.executor.scripts.loaded().map(|(sha, body)| (Vec::from(sha), body.clone())),
        )
    };
    match *words {
        [kind @ (RECEIVERS | SHARD_RECEIVERS), channel] => {
            let pubsub = &worker.sessions.notifications.pubsub;
            let count = pubsub.receivers(kind == SHARD_RECEIVERS, channel) as u64;
            if count == 0 {
                // Its next publisher need not wait for this node.
                notifier(worker).ask_to_filter(from);
            }
            return count;
        }
        [LAST_PAUSE, order] => {
            PauseOrder::decode(order).into_iter().for_each(|it| pause::on_last(worker, it));
        }
        [MONITORED, line] => monitors::show_to_all(worker, line),
        [SLOW, ..] => slowlog::on_report(worker, from, words),
        [OFFER, ref digests @ ..] => {
            let own = loaded(worker);
            let lacking = digests.iter().copied().filter(|sha| !own.contains_key(*sha));
            ask(&mut worker.cx, from, 0, &Vec::from_iter([WANT].into_iter().chain(lacking)));
        }
        [WANT, ref digests @ ..] => {
            let mut own = loaded(worker);
            digests
                .iter()
                .filter_map(|sha| own.remove(*sha))
                .for_each(|body| ask(&mut worker.cx, from, 0, &[LOAD, &body]));
        }
        _ => {}
    }
    0
}

pub(crate) fn ask(cx: &mut Context, node: NodeId, ticket: u64, words: &[&[u8]]) {
    let message = InquiryMessage::Ask { ticket, worker: cx.id, words: Args::new(words) };
    // A count goes with its message, so that the publisher's next one cannot overtake it through another node.
    let to =
        if counts_receivers(words) { Address::of_feeds(cx.links.node) } else { Address::Worker(0) };
    cx.links.post_in_order(node, to, PeerMessage::Inquiry(message));
}

fn finish(worker: &mut WorkerState, ticket: u64) {
    let Some(inquiry) = worker.admin.inquiries.running.remove(&ticket) else { return };
    worker.admin.inquiries.deadlines.remove(&(inquiry.until, ticket));
    let mut out = Vec::new();
    inquiry.total.write(Reply::new(&mut out, inquiry.proto));
    on_reply(worker, inquiry.conn, inquiry.reply_id, out);
    let Some(mut client) = worker.sessions.clients.connected.remove(&inquiry.conn) else { return };
    match inquiry.total {
        Total::Redirect(options, Some(node)) => {
            tracking::begin_redirected(worker, &mut client.conn, options, node);
        }
        Total::Calls(question) => {
            crate::forwarded_calls::on_collected(worker, &mut client.conn, &question);
        }
        _ => {}
    }
    put_back(worker, client);
}
