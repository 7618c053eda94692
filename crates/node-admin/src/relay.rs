//! `QUORATE RELAY`: runs an administrative command on a node whose client port is unreachable.
//!
//! The command crosses one peer link, so it needs no quorum. Its target executes it for a *guest*: a
//! client without a socket, which has the caller's user and lasts for that one command. Both nodes check
//! the user's rights, so a relay grants nothing that a connection to the target would not.

use crate::commands::membership::log_request;
use crate::commands::quorate::QUORATE;
use crate::commands::run_sub;
use crate::layers::WorkerState;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_cluster::residency::outside;
use quorate_cluster::users::DEFAULT;
use quorate_data::parse::is_word;
use quorate_node_context::context::Context;
use quorate_node_context::rights::Access;
use quorate_node_context::rights::{check_access, refusal};
use quorate_node_replica::archive::number;
use quorate_node_session::clients::input::on_received;
use quorate_node_session::clients::interruptions::Inquirer;
use quorate_node_session::clients::lifecycle::{on_connected, on_disconnected};
use quorate_node_session::clients::replies::on_reply;
use quorate_node_session::conn::{Conn, Parked};
use quorate_node_session::handlers::authenticator;
use quorate_node_session::users::denials::log_denied;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::inquiry::{InquiryMessage, RelayedCommand};
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::request::Args;
use quorate_resp::write_request;
use std::collections::BTreeMap;

/// How long a relayed command may take.
/// At the bound: its client gets an error, which says that it may have executed.
const RELAY_MS: Millis = 30_000;

/// Relayed commands that a node executes at once.
/// At the bound: further ones get `TRYAGAIN`.
const GUESTS_MAX: usize = 64;

/// Far above the ids of clients with sockets.
const FIRST_GUEST: u64 = 1 << 62;

/// How the commands that may be relayed begin. See [`shard_of`] before adding one.
const RELAYED: [&[&str]; 6] = [
    &["archive", "unshared"],
    &["byzantine", "key"],
    &["node", "forget"],
    &["recover"],
    &["space", "list"],
    &["space", "show"],
];

const USAGE: &str = "ERR QUORATE RELAY expects a node's id, optionally followed by ARCHIVE UNSHARED, \
                     BYZANTINE KEY, NODE FORGET, RECOVER, SPACE LIST or SPACE SHOW";

/// The relayed commands of one worker. Both maps are in the order of their deadlines.
#[derive(Debug, Default)]
pub(crate) struct Relays {
    /// By ticket; at most one per client.
    sent: BTreeMap<u64, Sent>,
    guests: BTreeMap<ConnId, Guest>,
    last: u64,
}

#[derive(Debug)]
struct Sent {
    node: NodeId,
    conn: ConnId,
    reply_id: ReplyId,
    until: Millis,
}

#[derive(Debug)]
struct Guest {
    caller: Inquirer,
    shard: Option<ShardId>,
    until: Millis,
}

impl Relays {
    pub(crate) fn deadline(&self) -> Option<Millis> {
        let guest = self.guests.first_key_value().map(|(_, it)| it.until);
        self.sent.first_key_value().map(|(_, it)| it.until).into_iter().chain(guest).min()
    }
}

/// `QUORATE RELAY node [subcommand arg…]`. Without a subcommand, replies with the number of links to
/// the node: 0 or 1.
pub(crate) fn command(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let (cx, words) = (&worker.cx, &args[3..]);
    let Some(node) = number(args[2]).filter(|_| words.is_empty() || is_relayed(words)) else {
        return conn.error(USAGE);
    };
    let is_own = node == cx.links.node;
    if !is_own && !cx.links.is_up(node) {
        return conn.error(&format!("ERR This node has no link to node {node}"));
    } else if words.is_empty() {
        return conn.reply().int(i64::from(!is_own));
    }
    let container = cx.commands.get(args[0]).expect("this command is registered");
    let inner = [&args[..1], words].concat();
    if let Err(denied) = check_access(&conn.access, container, &inner) {
        log_denied(worker, conn, "toplevel", &denied);
        return conn.error(&refusal(&conn.user, &denied));
    } else if is_own {
        return run_sub(worker, conn, &QUORATE, &inner);
    }
    match shard_of(words).zip(cx.topology.cluster_map()) {
        Some((shard, map)) => {
            if let Some(space) = map.excludes(shard, cx.links.node) {
                return conn.error(&outside(map, space));
            }
        }
        None => log_request(&mut worker.cx, conn, args),
    }
    send(worker, conn, node, words);
}

fn is_relayed(words: &[&[u8]]) -> bool {
    let begins = |start: &&[&str]| words.iter().zip(*start).all(|(word, it)| is_word(word, it));
    words.len() >= 2 && RELAYED.iter().any(begins)
}

/// Returns the shard whose data the reply contains, to which residency rules apply.
fn shard_of(words: &[&[u8]]) -> Option<ShardId> {
    number(words.get(2).filter(|_| is_word(words[0], "archive"))?)?.try_into().ok()
}

fn send(worker: &mut WorkerState, conn: &mut Conn, node: NodeId, words: &[&[u8]]) {
    let own = worker.cx.topology.cluster_map().and_then(|map| map.nodes.get(&worker.cx.links.node));
    let region = own.filter(|_| conn.is_trusted).map(|it| it.region.as_str());
    let command = Box::new(RelayedCommand {
        is_trusted: conn.is_trusted,
        proto: conn.proto,
        user: conn.logged_in.then(|| conn.user.clone()),
        region: region.or(conn.backup_region.as_deref()).unwrap_or_default().into(),
        words: Args::new(words),
    });
    let (relays, reply_id) = (&mut worker.admin.relays, conn.output.reserve(0));
    conn.parked = Some(Parked::Reply(reply_id));
    relays.last += 1;
    let until = worker.cx.turn.now.mono + RELAY_MS;
    relays.sent.insert(relays.last, Sent { node, conn: conn.id, reply_id, until });
    let message = InquiryMessage::Relay { ticket: relays.last, worker: worker.cx.id, command };
    worker.cx.links.post_in_order(node, Address::Worker(0), PeerMessage::Inquiry(message));
}

/// Executes another node's command.
pub(crate) fn on_relay(worker: &mut WorkerState, caller: Inquirer, command: RelayedCommand) {
    let (relays, words) = (&mut worker.admin.relays, command.words.slices());
    let users = &worker.cx.functions.known.definitions.users;
    let error = if !is_relayed(&words) {
        Some(USAGE)
    } else if command.user.as_ref().is_some_and(|name| users.get(name).is_none_or(|it| !it.enabled))
    {
        Some("NOPERM This user cannot log in to that node")
    } else {
        (relays.guests.len() >= GUESTS_MAX).then_some("TRYAGAIN Too many relayed commands")
    };
    if let Some(error) = error {
        return answer(&mut worker.cx, caller, None, format!("-{error}\r\n").into());
    }
    // Protected mode is for the caller's node to apply, which knows where the client is.
    let is_open = users.get(DEFAULT).is_some_and(|it| it.enabled && it.any_password);
    let user = command.user.or_else(|| (is_open && !command.is_trusted).then(|| DEFAULT.to_vec()));
    relays.last += 1;
    let (id, until) = (ConnId(FIRST_GUEST + relays.last), worker.cx.turn.now.mono + RELAY_MS);
    relays.guests.insert(id, Guest { caller, shard: shard_of(&words), until });
    on_connected(worker, id, format!("node-{}:0", caller.node), "relay:0".into());
    let conn = &mut worker.sessions.clients.connected.get_mut(&id).expect("it has connected").conn;
    conn.proto = command.proto;
    conn.backup_region = (!command.region.is_empty()).then(|| command.region.as_str().into());
    if let Some(user) = user {
        (conn.user, conn.logged_in) = (user, true);
        authenticator(&mut worker.cx).renew_access(conn);
    } else if command.is_trusted {
        conn.access = Access::Free;
    }
    let mut request = Vec::new();
    write_request(&mut request, &[&[&b"QUORATE"[..]], &words[..]].concat());
    on_received(worker, id, &request);
}

/// Diverts this turn's replies to guests to their callers.
#[inline]
pub fn return_replies(worker: &mut WorkerState) {
    if worker.admin.relays.guests.is_empty() {
        return;
    }
    for effect in std::mem::take(&mut worker.cx.turn.effects) {
        match effect {
            Effect::Send { conn, bytes } if worker.admin.relays.guests.contains_key(&conn) => {
                let guest = worker.admin.relays.guests.remove(&conn).expect("it is a guest");
                answer(&mut worker.cx, guest.caller, guest.shard, bytes);
                on_disconnected(worker, conn);
            }
            other => worker.cx.turn.effects.push(other),
        }
    }
    worker.cx.links.flush(&mut worker.cx.turn);
}

fn answer(cx: &mut Context, caller: Inquirer, shard: Option<ShardId>, reply: Vec<u8>) {
    let message = InquiryMessage::Relayed { ticket: caller.ticket, shard, reply };
    cx.links.post_in_order(
        caller.node,
        Address::Worker(caller.worker),
        PeerMessage::Inquiry(message),
    );
}

pub(crate) fn on_relayed(worker: &mut WorkerState, from: NodeId, ticket: u64, reply: Vec<u8>) {
    let sent = &mut worker.admin.relays.sent;
    let found = sent.extract_if(ticket..=ticket, |_, it| it.node == from).next();
    if let Some((_, sent)) = found {
        on_reply(worker, sent.conn, sent.reply_id, reply);
    }
}

/// Ends the commands that are late, or whose link is down. A restarted caller reuses its tickets, so
/// no guest may outlast its link.
pub(crate) fn tick(worker: &mut WorkerState) {
    let (cx, relays) = (&worker.cx, &mut worker.admin.relays);
    let is_over = |node, until| until <= cx.turn.now.mono || !cx.links.is_up(node);
    let sent = Vec::from_iter(relays.sent.extract_if(.., |_, it| is_over(it.node, it.until)));
    let guests = relays.guests.extract_if(.., |_, it| is_over(it.caller.node, it.until));
    Vec::from_iter(guests).into_iter().for_each(|(id, _)| on_disconnected(worker, id));
    for (_, Sent { node, conn, reply_id, .. }) in sent {
        let error = format!("-ERR Node {node} has not replied; the command may have executed\r\n");
        on_reply(worker, conn, reply_id, error.into());
    }
}
