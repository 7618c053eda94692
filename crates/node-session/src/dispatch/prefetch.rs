//! Prefetches the keys of upcoming commands so that their cache misses overlap
//! (`quorate_data::db::prefetch`), and their disk reads. This affects only speed.

use crate::conn::Conn;
use crate::host::HasSessions;
use quorate_data::command::Keys;
use quorate_data::commands::demand::key_positions;
use quorate_data::db::prefetch::LookUps;
use quorate_data::place::database;
use quorate_data::value::WARM_MAX;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_replica::handlers::loader;
use quorate_protocol::ids::ConnId;
use quorate_resp::look_ahead;

/// The minimum argument count for which key positions are looked up.
const MANY_ARGS: usize = 5;

/// The keys of a pipeline that are read ahead of a command that waits for the disk.
/// At the bound: the next ones are read when the pipeline reaches them.
const DISK_KEYS_MAX: usize = 256;

/// Requests the keys of the commands behind one that waits for the disk.
pub(crate) fn from_disk(worker: &mut Stack<impl HasSessions>, conn: &mut Conn, pending: &[u8]) {
    if conn.commands <= conn.prefetched_until {
        return;
    }
    let (mut keys, mut until) = (0, conn.commands);
    for bytes in [pending, conn.backlog.first()] {
        look_ahead(bytes, |args| {
            until += 1;
            let positions = match worker.cx.commands.get(args[0]) {
                Some(Command::Data(spec)) if spec.accepts(args.len()) => key_positions(spec, args),
                _ => Default::default(),
            };
            keys += positions.len().max(1);
            positions.iter().for_each(|at| {
                loader(worker).prefetch(&database::key(conn.selected.inside, args[*at]));
            });
            keys < DISK_KEYS_MAX
        });
    }
    conn.prefetched_until = until;
}

/// Prefetches for the first command of each input. Call this before passing the inputs to
/// `Worker::step`.
pub fn expect_inputs<'a>(
    worker: &Stack<impl HasSessions>,
    inputs: impl Iterator<Item = (ConnId, &'a [u8])>,
) {
    let mut wanted = LookUps::default();
    for (conn, bytes) in inputs {
        let Some(client) = worker.sessions.clients.connected.get(&conn) else { continue };
        look_ahead(bytes, |args| {
            wanted.add(worker.replicas.shards.db.map(), client.conn.selected.inside, args);
            false
        });
    }
    worker.replicas.shards.db.warm(&wanted);
}

/// Prefetches for the first commands of a pipeline. Returns their length in bytes, or `None` if
/// they have fewer than two keys.
pub(crate) fn warm(worker: &Stack<impl HasSessions>, database: u8, bytes: &[u8]) -> Option<usize> {
    let map = worker.replicas.shards.db.map();
    let (mut wanted, mut commands) = (LookUps::default(), 0);
    let len = look_ahead(bytes, |args| {
        match step_between_keys(&worker.cx, args) {
            Some(step) => {
                args[1..].iter().step_by(step).for_each(|key| wanted.add_key(map, database, key));
            }
            None => wanted.add(map, database, args),
        }
        commands += 1;
        wanted.len().max(commands) < WARM_MAX
    });
    if wanted.len() < 2 {
        return None;
    }
    worker.replicas.shards.db.warm(&wanted);
    Some(len)
}

/// Returns the stride between the keys of a long command such as `MGET` or `MSET`.
fn step_between_keys(cx: &Context, args: &[&[u8]]) -> Option<usize> {
    if args.len() < MANY_ARGS {
        return None;
    }
    let Command::Data(spec) = cx.commands.get(args[0])? else { return None };
    let Keys::Range { first: 1, last: -1, step } = spec.keys else { return None };
    Some(step)
}
