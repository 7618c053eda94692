//! INFO, TIME, LOLWUT, SHUTDOWN, WAIT and WAITAOF.

use crate::commands::redis_sync::check_export;
use crate::commands::{ServerSpec, command};
use crate::layers::WorkerState;
use quorate_base::Prng;
use quorate_cluster::config::Durability;
use quorate_data::command::{Trait, flag};
use quorate_data::parse::{integer, is_word};
use quorate_node_session::conn::{Conn, Parked};
use quorate_node_session::pipeline::barriers::waits_for_answers;
use quorate_node_session::wait::Answer;
use quorate_protocol::event::Effect;

const ADMIN: u32 = flag::ADMIN | flag::NOSCRIPT;
const QUICK: u32 = flag::LOADING | flag::STALE | flag::FAST;

pub(crate) const COMMANDS: &[ServerSpec] = &[
    command("info", -1, flag::LOADING | flag::STALE, crate::commands::info::info_command)
        .categories(&["dangerous"])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .doc("[section]...", "Returns server information and statistics."),
    TIME,
    LOLWUT,
    command("bgrewriteaof", 1, ADMIN | flag::NO_ASYNC_LOADING, |_, conn, _| {
        conn.reply().simple("Background append only file rewriting started");
    })
    .doc("", "Does nothing: the journal is always compact."),
    SHUTDOWN,
    crate::commands::monitor::MONITOR,
];

/// WAIT and WAITAOF.
pub(crate) const GENERIC: &[ServerSpec] = &[WAIT, WAITAOF];

const NOT_INTEGER: &str = "ERR value is not an integer or out of range";
const SYNTAX: &str = "ERR syntax error";

const TIME: ServerSpec = command("time", 1, QUICK, time)
    .nondeterministic()
    .marked(Trait::Reversible)
    .doc("", "Returns the server time.");

fn time(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let wall_us = worker.cx.turn.next_time_us() as i64;
    let mut reply = conn.reply();
    reply.array(2);
    reply.bulk_int(wall_us / 1_000_000);
    reply.bulk_int(wall_us % 1_000_000);
}

fn timeout_error(text: &[u8]) -> Option<&'static str> {
    match integer(text) {
        None => Some("ERR timeout is not an integer or out of range"),
        Some(ms) if ms < 0 => Some("ERR timeout is negative"),
        Some(_) => None,
    }
}

const WAIT: ServerSpec = command("wait", 3, 0, wait)
    .categories(&["connection"])
    .tips(&["request_policy:all_shards", "response_policy:agg_min"])
    .marked(Trait::Waits)
    .doc("numreplicas timeout", "Waits until replicas have the writes of this connection.");

fn wait(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let Some(wanted) = integer(args[1]) else { return conn.error(NOT_INTEGER) };
    if let Some(text) = timeout_error(args[2]) {
        return conn.error(text);
    }
    wait_for_replicas(worker, conn, args, wanted, Answer::Wait);
}

/// `args` ends with the timeout.
fn wait_for_replicas(
    worker: &mut WorkerState,
    conn: &mut Conn,
    args: &[&[u8]],
    wanted: i64,
    answer: Answer,
) {
    // The client's earlier writes must reach the logs first.
    if worker.cx.topology.in_cluster() && !conn.in_exec && waits_for_answers(conn, args) {
        return;
    }
    let timeout_ms = args.last().and_then(|ms| integer(ms)).unwrap_or(0) as u64;
    quorate_node_session::wait::handler::wait_for_replicas(
        worker,
        conn,
        wanted.max(0) as u64,
        timeout_ms,
        answer,
    );
}

const WAITAOF: ServerSpec = command("waitaof", 4, flag::NOSCRIPT, waitaof)
    .categories(&["connection"])
    .tips(&["request_policy:all_shards", "response_policy:agg_min"])
    .marked(Trait::Waits)
    .doc("numlocal numreplicas timeout", "Waits until the writes of this connection are on disk.");

/// Replies are ordered and each waits for its space's durability. So if all spaces are `sync`, the
/// client's earlier writes are on disk when this reply is sent.
fn waitaof(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let refused = match (integer(args[1]), integer(args[2])) {
        (None, _) => Some(NOT_INTEGER),
        (Some(n), _) if !(0..=1).contains(&n) => {
            Some("ERR value is out of range, value must between 0 and 1")
        }
        (_, None) => Some(NOT_INTEGER),
        (_, Some(n)) if n < 0 => Some("ERR value is out of range, must be positive"),
        _ => timeout_error(args[3]),
    };
    if let Some(text) = refused {
        return conn.error(text);
    }
    let durable = worker.cx.config.spaces.iter().all(|s| s.durability == Durability::Sync);
    let wanted = integer(args[2]).expect("validated above");
    wait_for_replicas(worker, conn, args, wanted, Answer::WaitAof(i64::from(durable)));
}

// --- stopping --------------------------------------------------------------------------------

const SHUTDOWN: ServerSpec = command(
    "shutdown",
    -1,
    ADMIN | flag::LOADING | flag::STALE | flag::NO_MULTI | flag::ALLOW_BUSY,
    shutdown,
)
.doc("[NOSAVE|SAVE] [NOW] [FORCE] [ABORT]", "Stops the server.");

/// `SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE] [ABORT]`. Stopping always flushes, and `SAVE` first writes
/// `dump.rdb`. The client gets no reply unless that fails.
fn shutdown(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let given = |word: &str| args[1..].iter().any(|arg| is_word(arg, word));
    let known = ["nosave", "save", "now", "force", "abort"];
    let all_known = args[1..].iter().all(|arg| known.iter().any(|word| is_word(arg, word)));
    let others = known[..4].iter().any(|word| given(word));
    if !all_known || given("nosave") && given("save") || given("abort") && others {
        conn.error(SYNTAX);
    } else if given("abort") {
        conn.error("ERR No shutdown in progress.");
    } else {
        if given("save") {
            save_before_stop(worker, conn);
        }
        conn.stop_node(&mut worker.cx.turn);
    }
}

fn save_before_stop(worker: &mut WorkerState, conn: &mut Conn) {
    if let Err(text) = check_export(worker) {
        return conn.error(&format!("{text}. This node stops without a new dump.rdb"));
    }
    let reply_id = conn.output.reserve(0);
    conn.parked = Some(Parked::Reply(reply_id));
    worker.cx.turn.effects.push(Effect::SaveAndStop { conn: conn.id, reply_id });
}

// --- LOLWUT ----------------------------------------------------------------------------------

const HALL: (usize, usize) = (41, 13);

const LOLWUT: ServerSpec = command("lolwut", -1, flag::READONLY | flag::FAST, lolwut)
    .doc("[VERSION version]", "Draws a picture and shows the version.");

/// `LOLWUT [VERSION v]`: a meeting, and whether it is quorate.
fn lolwut(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let text = meeting(&mut worker.cx.turn.prng, &worker.cx.config.about.version);
    conn.reply().verbatim("txt", &text);
}

/// Seats around a table: `●` is present, `○` is away.
fn meeting(prng: &mut Prng, version: &str) -> String {
    let (width, height) = HALL;
    let mut hall = vec![vec![' '; width]; height];
    let seats = 5 + 2 * prng.below(4) as usize;
    let mut present = 0;
    let turn = prng.unit_f64();
    for seat in 0..seats {
        let angle = (seat as f64 + turn) / seats as f64 * std::f64::consts::TAU;
        let x = (width as f64 - 1.0) / 2.0 * (1.0 + angle.cos() * 0.95);
        let y = (height as f64 - 1.0) / 2.0 * (1.0 + angle.sin() * 0.95);
        let here = prng.below(3) > 0;
        present += usize::from(here);
        hall[y.round() as usize][x.round() as usize] = if here { '●' } else { '○' };
    }
    for (y, row) in hall.iter_mut().enumerate() {
        for (x, cell) in row.iter_mut().enumerate() {
            let dx = (x as f64 - 20.0) / 13.0;
            let dy = (y as f64 - 6.0) / 4.0;
            if *cell == ' ' && dx * dx + dy * dy <= 1.0 {
                *cell = if dx * dx + dy * dy > 0.7 { '·' } else { ' ' };
            }
        }
    }
    let needed = seats / 2 + 1;
    let verdict = if present >= needed { "the meeting is quorate" } else { "not yet a meeting" };
    let rows: Vec<String> =
        hall.into_iter().map(|row| row.into_iter().collect::<String>().trim_end().into()).collect();
    format!(
        "{}\n\n{present} of {seats} are here, {needed} are needed: {verdict}.\nQuorate ver. {version}\n",
        rows.join("\n")
    )
}
