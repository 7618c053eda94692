//! Commands that cover the clients or scripts of all nodes.
//!
//! The client's worker asks the first worker of each reachable node, which involves the others if
//! necessary. A node that was unreachable gets the loaded scripts when its link returns.

use crate::commands::ask::answer_to;
use crate::commands::{slowlog, tracking};
use crate::layers::WorkerState;
use crate::relay;
use crate::shared_settings;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_cluster::Feature;
use quorate_node_context::context::Context;
use quorate_node_session::clients::interruptions::{Asker, Inquirer};
use quorate_node_session::clients::lifecycle::put_back;
use quorate_node_session::clients::monitors;
use quorate_node_session::clients::replies::on_reply;
use quorate_node_session::conn::Conn;
use quorate_node_session::notify::feed;
use quorate_protocol::ids::{ConnId, ReplyId, WorkerId};
use quorate_protocol::message::TrackingOptions;
use quorate_protocol::message::{Answer, ClientFilter, Message, Question};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::inquiry::{
    CALLS, FLUSH, InquiryMessage, KILL, LIST, LOAD, MONITORED, OFFER, RECEIVERS, SHARD_RECEIVERS,
    SHARE, SLOW, STEP_DOWN, TARGET, TARGET_LEFT, WANT,
};
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::request::Args;
use quorate_resp::{Proto, Reply};
use std::collections::BTreeMap;

/// How long other nodes have to answer about their clients or scripts.
/// At the bound: the reply covers those that did.
const INQUIRY_MS: Millis = 1_000;

/// The inquiries of one worker, by ticket.
#[derive(Debug, Default)]
pub struct Inquiries {
    running: BTreeMap<u64, Inquiry>,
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
        self.running.first_key_value().map(|(_, it)| it.until)
    }

    pub(crate) fn check_invariants(&self) {
        let is_waiting = |inquiry: &Inquiry| !inquiry.missing.is_empty();
        assert!(
            self.running.values().all(is_waiting),
            "all nodes have answered, and the client still waits"
        );
    }
}

impl Total {
    fn write(&self, mut reply: Reply<'_>) {
        match self {
            Self::Count(count) => reply.int(*count as i64),
            Self::Found(0) => reply.error(b"ERR No such client"),
            Self::Found(_) | Self::Ok => reply.ok(),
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
    let changes = [LOAD, FLUSH, KILL].contains(&words[0]);
    let covers_all = worker.sessions.clients.covers_all_nodes(conn)
        || !matches!(total, Total::Count(_) | Total::Found(_) | Total::Lines(_));
    if !covers_all || conn.in_exec && !changes {
        return total.write(conn.reply());
    }
    let (links, map) = (&worker.cx.links, worker.cx.topology.cluster_map());
    let names_channel = [RECEIVERS, SHARD_RECEIVERS].contains(&words[0]);
    let nodes = links
        .reachable()
        .filter(|node| links.supports(*node, Feature::Listings, map) != Some(false))
        .filter(|node| {
            !names_channel
                || links.fence.admits_database(*node, conn.selected.inside)
                    && feed::may_want(worker, *node, words[1])
        });
    let missing = BTreeMap::from_iter(nodes.map(|node| (node, 0)));
    worker.admin.inquiries.last += 1;
    let ticket = worker.admin.inquiries.last;
    missing.keys().for_each(|node| ask(&mut worker.cx, *node, ticket, words));
    if missing.is_empty() || conn.in_exec {
        return total.write(conn.reply());
    }
    let reply_id = conn.output.reserve(words.iter().map(|word| word.len()).sum());
    let until = worker.cx.turn.now.mono + INQUIRY_MS;
    let inquiry = Inquiry { conn: conn.id, reply_id, proto: conn.proto, total, missing, until };
    worker.admin.inquiries.running.insert(ticket, inquiry);
}

/// Replies `OK` once all reachable workers have handled what this one has sent them.
pub(crate) fn confirm(worker: &mut WorkerState, conn: &mut Conn) {
    reply(worker, conn, &[SHARE], Total::Ok);
    if !conn.in_exec {
        conn.wait_for_last();
    }
}

/// Offers the loaded scripts to a node that may have restarted.
pub fn on_peer_up(worker: &mut WorkerState, node: NodeId) {
    // First, so that a node that has missed a flush has no script to hand back.
    if worker.cx.id == 0 {
        shared_settings::send(worker, node);
    }
    let digests = Vec::from_iter(worker.executor.scripts.loaded().map(|(sha, _)| sha.to_owned()));
    if worker.cx.id == 0 && !digests.is_empty() {
        let words = [OFFER].into_iter().chain(digests.iter().map(String::as_bytes));
        ask(&mut worker.cx, node, 0, &Vec::from_iter(words));
    }
}

pub fn on_peer_down(worker: &mut WorkerState, node: NodeId) {
    for inquiry in worker.admin.inquiries.running.values_mut() {
        inquiry.missing.remove(&node);
        if let Total::Redirect(_, found) = &mut inquiry.total {
            found.take_if(|it| *it == node);
        }
    }
    tick(worker);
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
    tick(worker);
}

/// Ends the inquiries that are complete or late.
pub fn tick(worker: &mut WorkerState) {
    let (now, running) = (worker.cx.turn.now.mono, &worker.admin.inquiries.running);
    let over = running.iter().filter(|(_, it)| it.missing.is_empty() || it.until <= now);
    Vec::from_iter(over.map(|it| *it.0)).into_iter().for_each(|ticket| finish(worker, ticket));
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
            let Some(question) = question(from, &words) else {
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
            let Some(inquiry) = worker.admin.inquiries.running.get_mut(&ticket) else { return };
            let Some(answered) = inquiry.missing.remove(&from) else { return };
            inquiry.missing.extend((answered + 1 < of).then_some((from, answered + 1)));
            match &mut inquiry.total {
                Total::Count(sum) | Total::Found(sum) => *sum = sum.saturating_add(count),
                Total::Lines(lines) => *lines += &String::from_utf8_lossy(&text),
                Total::Redirect(_, node) => *node = node.or((count > 0).then_some(from)),
                Total::Calls(_) => {
                    crate::forwarded_calls::add(&mut worker.cx, &String::from_utf8_lossy(&text));
                }
                Total::Digest(_) | Total::Ok => {}
            }
            if inquiry.missing.is_empty() {
                finish(worker, ticket);
            }
        }
    }
}

/// Returns the question, if it is one for every worker.
fn question(from: NodeId, words: &[&[u8]]) -> Option<Question> {
    let client = |id: &[u8]| id.try_into().ok().map(u64::from_le_bytes).map(ConnId);
    Some(match *words {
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
            return worker.sessions.notifications.pubsub.receivers(kind == SHARD_RECEIVERS, channel)
                as u64;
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
    let to = if matches!(words[0], RECEIVERS | SHARD_RECEIVERS) {
        Address::of_feeds(cx.links.node)
    } else {
        Address::Worker(0)
    };
    cx.links.post_in_order(node, to, PeerMessage::Inquiry(message));
}

fn finish(worker: &mut WorkerState, ticket: u64) {
    let Some(inquiry) = worker.admin.inquiries.running.remove(&ticket) else { return };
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
