//! Searches for the ordinary keys that a byzantine space's prefix would hide.

use crate::byzantine::spaces::{Goal, Search};
use crate::clients::lifecycle::put_back;
use crate::clients::replies::on_reply;
use crate::conn::Conn;
use crate::definitions::submit_definitions;
use crate::host::SessionHost;
use quorate_base::text::prefix_pattern;
use quorate_cluster::{Change, definitions};
use quorate_data::database;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_router::fanout::fan_out_for;
use quorate_node_router::rerouting::request_from_shard;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::message::{Forwarded, Message};
use quorate_protocol::parts::page_of;
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::Proto;

pub(crate) const HAS_KEYS: &str = "ERR keys with this prefix exist, and a byzantine space starts empty; \
                        rename or delete them, or choose another prefix";

pub(crate) const SWAP_HIDES_KEYS: &str = "ERR SWAPDB would hide keys that have the prefix of a byzantine \
                               space in database 0; rename or delete them first";

const SWAP_HID_KEYS: &str = "ERR SWAPDB was executed, but hides keys with the prefix of a byzantine \
    space that were written meanwhile; repeat it to swap back, and rename or delete them";

const SWAP_UNCHECKED: &str = "ERR SWAPDB was executed, but may hide keys with the prefix of a \
    byzantine space that were written meanwhile, since a shard failed during the search for them; \
    repeat it only to swap back, which shows any such keys";

/// Applies `change`, which swaps two database numbers, unless it would hide keys under the prefix
/// of a byzantine space.
pub(crate) fn swap(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    numbers: [u8; 2],
    change: definitions::Change,
) {
    match numbers {
        [0, other] | [other, 0]
            if other != 0 && !worker.sessions.clients.byzantine.all.is_empty() =>
        {
            let database = worker.cx.databases.numbers.inside(other);
            let places: Vec<_> = worker
                .sessions
                .clients
                .byzantine
                .all
                .iter()
                .map(|it| (database, it.prefix.clone()))
                .collect();
            let swap = Box::new(change);
            let change = definitions::Change::CheckedSwap { number: other, inside: database, swap };
            conn.byzantine.swapped = Some((conn.commands, places.clone()));
            search(worker, conn, places, Goal::Swap(change));
        }
        _ => submit_definitions(worker, conn, &change),
    }
}

/// Whether the client's current command is a swap that needs [`check_swap`] once it has succeeded.
pub fn is_swap_unchecked(conn: &Conn) -> bool {
    conn.byzantine.swapped.as_ref().is_some_and(|(command, _)| *command == conn.commands)
}

/// Replies to such a swap after a second search, because writes continued during the first.
pub fn check_swap(worker: &mut Stack<impl SessionHost>, conn: &mut Conn) {
    if is_swap_unchecked(conn)
        && let Some((_, places)) = conn.byzantine.swapped.take()
    {
        search(worker, conn, places, Goal::CheckSwap);
    }
}

/// Answers a cluster's client whose swap is in effect on all nodes.
pub fn on_swapped(worker: &mut Stack<impl SessionHost>, id: ConnId, reply_id: ReplyId) {
    if !worker.sessions.clients.conn(id).is_some_and(is_swap_unchecked) {
        return on_reply(worker, id, reply_id, b"+OK\r\n".to_vec());
    }
    let mut client = worker.sessions.clients.connected.remove(&id).expect("it was just seen");
    client.conn.output.fill(reply_id, Vec::new());
    check_swap(worker, &mut client.conn);
    put_back(worker, client);
}

pub fn search(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    places: Vec<(u8, Vec<u8>)>,
    goal: Goal,
) {
    let reply_id = conn.output.reserve(0);
    conn.wait_for_last();
    // A disconnection cancels the client's requests at these workers.
    conn.forwarded = (0..worker.cx.config.workers).collect();
    let (database, prefix) = places.last().cloned().expect("a search has a place");
    conn.byzantine.search = Some(Box::new(Search { reply_id, places, goal }));
    scan(worker, (conn.id, reply_id), (database, &prefix), 0);
}

/// Requests a page of the ordinary keys with `prefix`, whatever the client's rights and scope.
pub(crate) fn scan(
    worker: &mut Stack<impl SessionHost>,
    (conn, reply_id): (ConnId, ReplyId),
    (database, prefix): (u8, &[u8]),
    cursor: u64,
) {
    let name = database::key(database, b"scan");
    let (cursor, pattern) = (cursor.to_string(), prefix_pattern(prefix));
    let count = worker.cx.config.limits.prefix_scan_count.to_string();
    let args = [&name[..], cursor.as_bytes(), b"MATCH", &pattern, b"COUNT", count.as_bytes()];
    if worker.cx.topology.in_cluster() {
        let Some(Command::Data(spec)) = worker.cx.commands.get(&name) else {
            unreachable!("SCAN is a data command");
        };
        fan_out_for(
            worker,
            Origin::Remote { worker: worker.cx.id, conn, reply_id },
            (None, None),
            spec,
            &args,
        );
    } else {
        let forwarded = Forwarded {
            conn,
            reply_id,
            args: Args::new(&args),
            proto: Proto::Resp2,
            user: None,
            database: None,
        };
        worker.cx.turn.send(worker.cx.id, Message::Forward(forwarded));
    }
}

/// Continues a search with the reply to [`scan`].
pub(crate) fn on_page(
    worker: &mut Stack<impl SessionHost>,
    id: ConnId,
    mut search: Box<Search>,
    page: &[u8],
) {
    let reply_id = search.reply_id;
    let cursor = match (page_of(page), &search.goal) {
        (None, Goal::CheckSwap) => {
            // The shard's own error would say that the command was not executed.
            return on_reply(worker, id, reply_id, replies::error(SWAP_UNCHECKED));
        }
        (Some((_, [_, ..])), Goal::CheckSwap) => {
            return on_reply(worker, id, reply_id, replies::error(SWAP_HID_KEYS));
        }
        (None, _) => return on_reply(worker, id, reply_id, page.to_vec()),
        (Some((_, [_, ..])), Goal::Reserve { .. }) => {
            return on_reply(worker, id, reply_id, replies::error(HAS_KEYS));
        }
        (Some((_, [_, ..])), Goal::Swap(_)) => {
            return on_reply(worker, id, reply_id, replies::error(SWAP_HIDES_KEYS));
        }
        (Some((cursor, _)), _) => cursor,
    };
    if cursor == 0 {
        search.places.pop();
    }
    let Some((database, prefix)) = search.places.last().cloned() else {
        return finish(worker, (id, reply_id), search.goal);
    };
    let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { return };
    client.conn.byzantine.search = Some(search);
    scan(worker, (id, reply_id), (database, &prefix), cursor);
}

pub(crate) fn finish(
    worker: &mut Stack<impl SessionHost>,
    (id, reply_id): (ConnId, ReplyId),
    goal: Goal,
) {
    match (goal, worker.replicas.shards.db.map().meta()) {
        (Goal::Reserve { .. }, None) | (Goal::CheckSwap, _) => {
            on_reply(worker, id, reply_id, b"+OK\r\n".to_vec());
        }
        (Goal::Reserve { name, prefix }, Some(meta)) => {
            let change = Change::Reserve(name, prefix);
            let origin = Origin::Remote { worker: worker.cx.id, conn: id, reply_id };
            request_from_shard(worker, meta, origin, Proto::Resp2, Body::Change(Box::new(change)));
        }
        (Goal::Swap(change), _) => {
            let Some(mut client) = worker.sessions.clients.connected.remove(&id) else { return };
            let conn = &mut client.conn;
            conn.output.fill(reply_id, Vec::new());
            conn.parked = None;
            submit_definitions(worker, conn, &change);
            if conn.parked.is_none() {
                worker.sessions.clients.resumed.push(id);
            }
            put_back(worker, client);
        }
    }
}
