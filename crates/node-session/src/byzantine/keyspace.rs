//! Commands that name no keys but could concern a byzantine space. Each one includes the space,
//! is refused, or logs that it has left the space out.
//!
//! SCAN visits the readable byzantine spaces first, one after the other. Their cursors are ordinary
//! ones (`quorate_data::db::scan`) with the space's rank subtracted from the constant high bits.

use crate::byzantine::requests::{check, execute, park, submit};
use crate::byzantine::spaces::Awaited;
use crate::conn::Conn;
use crate::host::{HasSessions, SessionHost};
use quorate_base::Millis;
use quorate_data::command::Split;
use quorate_data::commands::element_scan::KeyWalk;
use quorate_data::db::scan::{cursor_at, place_at};
use quorate_data::parse::integer;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_executor::read_set::listings::literal_prefix;
use quorate_protocol::byzantine::{Request, Space};
use quorate_protocol::event::Effect;
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, Proto, Reply, Value, error_reply};

/// The lowest of a cursor's constant bits.
const TAG_UNIT: u64 = 1 << 55;

/// The interval between two log lines about the same command.
const LOG_INTERVAL_MS: Millis = 3_600_000;

const OMIT: &str =
    "to cover only the other spaces, first send QUORATE BYZANTINE OMIT on this connection";

/// Returns whether it has taken over the command.
pub(crate) fn divert(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> Result<bool, ErrorReply> {
    let spaces = &worker.sessions.clients.byzantine;
    match (command.name(), conn.selected.number) {
        _ if conn.byzantine.omits || conn.is_trusted => {}
        (_, 0) if command.lists_by_pattern() => return list(worker, conn, command, args),
        (_, database) if command.flushes_first_database(database) => {
            let name = &spaces.all[0].name;
            return Err(error_reply!(
                "BYZANTINE The byzantine space '{name}' cannot be flushed, so nothing was deleted; {OMIT}"
            ));
        }
        ("subscribe" | "psubscribe", _) => {
            let keys = args[1..].iter().filter_map(|channel| {
                channel
                    .strip_prefix(b"__keyspace@0__:")
                    .or(channel.strip_prefix(b"__keyspace@*__:"))
            });
            if let Some(space) = { keys }.find_map(|key| spaces.of_key(key)) {
                let name = &space.name;
                return Err(error_reply!(
                    "BYZANTINE The byzantine space '{name}' has no keyspace notifications"
                ));
            } else if args[1..].iter().any(|channel| channel.starts_with(b"__key")) {
                log_omission(worker, command);
            }
        }
        ("dbsize" | "randomkey", 0) | ("save" | "bgsave" | "sync" | "psync" | "swapdb", _) => {
            log_omission(worker, command);
        }
        _ => {}
    }
    Ok(false)
}

/// Returns the text that all keys listed by KEYS or SCAN begin with.
pub(crate) fn pattern_start(command: Command, args: &[&[u8]]) -> Vec<u8> {
    literal_prefix(match command.split() {
        Split::Join => args[1],
        _ => KeyWalk::parse(args).ok().and_then(|walk| walk.pattern()).unwrap_or_default(),
    })
}

fn list(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> Result<bool, ErrorReply> {
    let (start, spaces) = (pattern_start(command, args), &worker.sessions.clients.byzantine);
    if let Some(space) = spaces.of_key(&start).cloned() {
        return Ok(
            is_own_share(worker, conn, &space) && execute(&space, worker, conn, command, args)?
        );
    }
    let included = Vec::from_iter(
        spaces.scannable(&start).filter(|it| is_own_share(worker, conn, it)).cloned(),
    );
    if spaces.all.iter().any(|space| !space.may_scan && space.prefix.starts_with(&start)) {
        log_omission(worker, command);
    }
    let Some(first) = included.first() else { return Ok(false) };
    if command.split() == Split::Join || conn.multi.is_some() {
        return Err(error_reply!(
            "BYZANTINE One reply cannot combine the byzantine space '{}' with others. Use SCAN \
             outside MULTI, or a pattern that begins with its prefix; {OMIT}",
            first.name
        ));
    }
    let Ok(KeyWalk { cursor, .. }) = KeyWalk::parse(args) else { return Ok(false) };
    if place_at(cursor).is_some() {
        return Ok(false);
    }
    let tag = |rank: usize| if rank < included.len() { (rank as u64 + 1) * TAG_UNIT } else { 0 };
    let resumed = |rank| Some((rank, place_at(cursor.checked_add(tag(rank))?)?));
    let (rank, place) = (0..included.len()).find_map(resumed).unwrap_or_default();
    check(&included[rank], conn, command)?;
    let cursor = cursor_at(place).to_string();
    let args = Args::new(&[&[args[0], cursor.as_bytes()], &args[2..]].concat());
    let reply_id = submit(&included[rank], worker, conn, Request::Command(args));
    park(conn, reply_id, Awaited::Scan { tag: tag(rank), next: cursor_at(0) - tag(rank + 1) });
    Ok(true)
}

/// For a client that adds up all primaries, only the first gateway among them lists a space.
fn is_own_share<H: SessionHost>(worker: &Stack<H>, conn: &Conn, space: &Space) -> bool {
    if conn.multi.is_some() || !conn.sees_one_node() {
        return true;
    }
    let links = &worker.cx.links;
    let others = links
        .reachable()
        .filter(|node| links.about(*node).is_some_and(|it| it.listed_spaces.contains(&space.name)));
    let gateways = others.chain(space.may_scan.then_some(links.node));
    gateways
        .filter(|node| !H::slots_of(worker, conn, *node).is_empty())
        .min()
        .is_none_or(|first| first == links.node)
}

/// Replaces the cursor in a page of SCAN.
pub(crate) fn rewrite_cursor(reply: &mut Vec<u8>, tag: u64, next: u64) {
    let Ok(Value::Array(mut page)) = Value::parse(reply) else { return };
    let Some(Value::Bulk(cursor)) = page.first_mut() else { return };
    let tagged = integer(cursor).and_then(|own| own.unsigned_abs().checked_sub(tag));
    *cursor = tagged.unwrap_or(next).to_string().into_bytes();
    reply.clear();
    Value::Array(page).write(&mut Reply::new(reply, Proto::Resp2));
}

fn log_omission(worker: &mut Stack<impl HasSessions>, command: Command) {
    let (now, spaces) = (worker.cx.turn.now.mono, &mut worker.sessions.clients.byzantine);
    let due = spaces.logs_at.entry(command.name()).or_default();
    if now >= *due {
        *due = now + LOG_INTERVAL_MS;
        let (command, names) = (command.name().to_uppercase(), spaces.names().join(", "));
        worker.cx.turn.effects.push(Effect::Notice(format!(
            "a client's {command} leaves out byzantine spaces ({names}); see docs/byzantine.md"
        )));
    }
}
