//! Charges the clients' input and output to the memory budget, and slows down those who hold it.
//!
//! Some clients send a whole pipeline before reading any reply, so replies must be buffered. A
//! client that does read gets backpressure instead.
//!
//! ```text
//! unread bytes                     client reads    client has read nothing for GRACE_MS
//! up to UNREAD_BYTES_MAX           continues       continues
//! up to Config::unread_bytes_max   waits           continues
//! more                             waits           waits; closed after TIMEOUT_MS
//! ```
//!
//! While the budget is crowded, a client that holds little is served as usual. One with unread replies waits.
//! Those with an unfinished command take turns, since nothing is freed unless some command is completed.
//! Stalled holders are closed, largest first, until the budget is calm.
//!
//! The size of another node's reply is known only when it arrives, and the link cannot wait. If such replies
//! overrun the budget, their largest holders are closed at once.

use crate::clients::lifecycle::on_disconnected;
use crate::conn::{BACKLOG_BYTES_MAX, BLOCKED_BACKLOG_BYTES_MAX, Conn, Parked};
use crate::host::{HasSessions, SessionHost};
use quorate_base::Millis;
use quorate_base::budget::{Account, Level, Use};
use quorate_cluster::config::Config;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::ConnId;
use std::collections::BTreeSet;

/// Unread replies of a client that is reading.
/// At the bound: its next command waits.
pub(crate) const UNREAD_BYTES_MAX: usize = 8 << 20;

/// The input or output that a client may hold while the budget is crowded.
/// At the bound: it waits.
pub const CROWDED_BYTES_MAX: usize = 4 << 10;

/// What the client whose turn it is must send in each [`TIMEOUT_MS`], or complete its command.
/// At the bound: it counts as stalled.
const PROGRESS_BYTES_MIN: usize = 64 << 10;

/// How often the bytes of a request in flight exist at its gateway.
const OWED_COPIES: usize = 3;

/// A client that reads nothing for this long is assumed to send its whole pipeline first.
const GRACE_MS: Millis = 100;

/// How long a client over its limit may stall before it is closed.
const TIMEOUT_MS: Millis = 2_000;

/// How much longer the smallest holder may stall in a crowded budget. So the largest goes first, at any worker.
const RESPITE_MS: Millis = 400;

/// How often clients over their limit are checked.
const INTERVAL_MS: Millis = 20;

/// A worker's clients that wait for memory.
#[derive(Debug)]
pub struct Buffers {
    client_max: usize,
    /// Clients with more unread than they may have.
    full: BTreeSet<ConnId>,
    /// Clients with more input than a crowded budget allows.
    senders: BTreeSet<ConnId>,
    turn: Option<Turn>,
    looked: Millis,
    /// Some command is held by an exhausted budget.
    stopped: bool,
}

/// The client that may complete its command although the budget is crowded.
#[derive(Clone, Copy, Debug)]
struct Turn {
    conn: ConnId,
    /// Its count of commands when the turn began.
    commands: u64,
    /// When it last made progress, and its input then.
    progress: (Millis, usize),
}

/// The buffers that one client is charged for.
#[derive(Debug, Default)]
pub(crate) struct Held {
    /// The unfinished command in its decoder.
    pub(crate) unfinished: usize,
    /// The command that it is parked on.
    pub(crate) parked: usize,
    /// The part of its unsent bytes that other clients get too.
    pub(crate) unsent_shared: usize,
    input: usize,
    owed: usize,
    output: usize,
}

impl Buffers {
    pub(crate) fn new(config: &Config) -> Self {
        let (full, senders) = Default::default();
        let client_max = config.unread_bytes_max;
        Self { client_max, full, senders, turn: None, looked: 0, stopped: false }
    }

    /// Updates a client's charges, and applies or lifts backpressure.
    #[inline]
    pub(crate) fn note(
        &mut self,
        memory: &Account,
        conn: &mut Conn,
        now: Millis,
        resumed: &mut Vec<ConnId>,
    ) {
        let (backlog, unread) = (conn.backlog.len(), conn.unsent + conn.output.len());
        if conn.parked.is_none() {
            conn.buffers.parked = 0;
        }
        let input = conn.buffers.unfinished + conn.buffers.parked + backlog;
        let before = std::mem::replace(&mut conn.buffers.input, input);
        memory.change(Use::Input, before, input);
        if input > CROWDED_BYTES_MAX && before <= CROWDED_BYTES_MAX {
            self.senders.insert(conn.id);
        } else if input <= CROWDED_BYTES_MAX && before > CROWDED_BYTES_MAX {
            self.senders.remove(&conn.id);
        }
        // A blocked command may never get the reply that is expected.
        // Any other is kept for resending while its message travels and its log entry is written.
        let owed = if conn.is_blocking() { 0 } else { OWED_COPIES * conn.output.owed_bytes() };
        memory.change(Use::Input, std::mem::replace(&mut conn.buffers.owed, owed), owed);
        let output = unread - conn.buffers.unsent_shared - conn.output.shared_bytes();
        memory.change(Use::Output, std::mem::replace(&mut conn.buffers.output, output), output);

        conn.is_crowded = memory.level() != Level::Calm;
        conn.unread_max = if conn.is_crowded {
            CROWDED_BYTES_MAX
        } else if conn.unsent > 0 && now >= conn.took + GRACE_MS {
            self.client_max
        } else {
            UNREAD_BYTES_MAX.min(self.client_max)
        };
        let full = conn.is_full();
        conn.paused = full
            || backlog > BACKLOG_BYTES_MAX
                && (backlog > BLOCKED_BACKLOG_BYTES_MAX || !conn.is_blocking());
        if unread > conn.unread_max {
            self.full.insert(conn.id);
        } else if !self.full.is_empty() {
            self.full.remove(&conn.id);
        }
        if !full && conn.parked == Some(Parked::Full) {
            conn.parked = None;
            resumed.push(conn.id);
        }
    }

    /// Removes a disconnected client.
    pub(crate) fn forget(&mut self, memory: &Account, conn: &Conn) {
        memory.change(Use::Input, conn.buffers.input + conn.buffers.owed, 0);
        memory.change(Use::Output, conn.buffers.output, 0);
        self.full.remove(&conn.id);
        self.senders.remove(&conn.id);
    }

    /// Whether the budget has room for more of a client's input.
    #[inline]
    pub(crate) fn admits(&self, memory: &Account, conn: &Conn) -> bool {
        memory.level() == Level::Calm
            || conn.buffers.input <= CROWDED_BYTES_MAX
            || conn.parked.is_none() && self.has_turn(conn.id)
    }

    pub fn has_turn(&self, conn: ConnId) -> bool {
        self.turn.is_some_and(|it| it.conn == conn)
    }

    /// Whether an exhausted budget holds this command.
    pub(crate) fn holds(&mut self, memory: &Account, command: Command) -> bool {
        let waits =
            memory.level() == Level::Exhausted && (command.needs_shards() || command.publishes());
        self.stopped |= waits;
        waits
    }

    /// When the next check is due. Other workers free memory without telling this one.
    #[inline]
    pub fn deadline(&self, memory: &Account) -> Option<Millis> {
        let is_waiting = self.stopped || !self.full.is_empty() || memory.level() != Level::Calm;
        is_waiting.then_some(self.looked + INTERVAL_MS)
    }
}

/// Passes the turn to send on, once its client's command is answered or has blocked.
#[inline]
pub fn pass_turn(worker: &mut Stack<impl HasSessions>) {
    let clients = &mut worker.sessions.clients;
    if worker.cx.settings.memory.level() == Level::Calm {
        clients.buffers.turn = None;
        return;
    }
    let last = clients.buffers.turn;
    let is_busy = |turn: Turn| {
        clients.conn(turn.conn).is_some_and(|conn| match conn.parked {
            Some(Parked::Full) if conn.output.owed() == 0 => false,
            Some(_) => !conn.is_blocking(),
            None => conn.output.owed() > 0 || conn.commands == turn.commands && !conn.paused,
        })
    };
    if last.is_some_and(is_busy) {
        return;
    }
    let (senders, from) = (&clients.buffers.senders, ConnId(last.map_or(0, |it| it.conn.0 + 1)));
    let mut senders =
        senders.range(from..).chain(senders.range(..from)).filter_map(|it| clients.conn(*it));
    let now = worker.cx.turn.now.mono;
    let next = senders.find(|conn| conn.parked.is_none() && !conn.paused).map(|conn| Turn {
        conn: conn.id,
        commands: conn.commands,
        progress: (now, conn.buffers.input),
    });
    clients.buffers.turn = next;
}

/// Re-evaluates clients over their limit, resuming or closing them.
pub fn check_buffers(worker: &mut Stack<impl SessionHost>) {
    let (now, memory) = (worker.cx.turn.now.mono, &worker.cx.settings.memory);
    let clients = &mut worker.sessions.clients;
    if clients.buffers.deadline(memory).is_none_or(|at| now < at) {
        return;
    }
    clients.buffers.looked = now;
    memory.look();
    shed_replies(worker);
    let (memory, clients) = (&worker.cx.settings.memory, &mut worker.sessions.clients);
    let is_crowded = memory.level() != Level::Calm;
    // A client may have stalled before the budget became crowded.
    let ids = if is_crowded {
        // The cache gives way.
        worker.replicas.maintenance.hurry();
        clients.ids(|it| it.unsent > 0 || it.buffers.input > CROWDED_BYTES_MAX)
    } else {
        Vec::new()
    };
    let mut stalled = Vec::new();
    for id in BTreeSet::from_iter(ids.into_iter().chain(clients.buffers.full.iter().copied())) {
        let Some(conn) = clients.connected.get_mut(&id).map(|it| &mut it.conn) else { continue };
        clients.buffers.note(memory, conn, now, &mut clients.resumed);
        let unread = conn.unsent + conn.output.len();
        let all = memory.budget().in_transit().max(unread).max(1);
        let respite_ms = RESPITE_MS * (all - unread) as Millis / all as Millis;
        let timeout_ms =
            TIMEOUT_MS + if unread > clients.buffers.client_max { 0 } else { respite_ms };
        let is_deaf = conn.unsent > 0 && unread > conn.unread_max && now >= conn.took + timeout_ms;
        if is_deaf || is_crowded && is_mute(clients.buffers.turn.as_mut(), conn, now) {
            stalled.push((unread + conn.buffers.input, unread, id));
        }
    }
    stalled.sort_unstable();
    while let Some((_, unread, id)) = stalled.pop() {
        if unread > worker.sessions.clients.buffers.client_max {
            cut_off(worker, id, "that exceeds the limit per client (client-output-buffer-limit)");
        } else if worker.cx.settings.memory.level() != Level::Calm {
            cut_off(worker, id, "it has stalled while the node is short of memory");
        }
    }
    if worker.cx.settings.memory.level() != Level::Exhausted
        && std::mem::take(&mut worker.sessions.clients.buffers.stopped)
    {
        worker.sessions.clients.release_held();
    }
}

fn shed_replies(worker: &mut Stack<impl SessionHost>) {
    let is_overrun = |memory: &Account| {
        let budget = memory.budget();
        memory.level() != Level::Calm && budget.used(Use::Output) > 2 * budget.read_bytes_max()
    };
    if !is_overrun(&worker.cx.settings.memory) {
        return;
    }
    // Those that wait for no more replies only keep what they have, which is fine while it fits.
    let is_exhausted = worker.cx.settings.memory.level() == Level::Exhausted;
    let clients = &worker.sessions.clients;
    let mut holders = clients.ids(|it| {
        it.buffers.output > CROWDED_BYTES_MAX
            && (is_exhausted || it.output.owed() > 0 && !it.is_blocking())
    });
    holders.sort_by_key(|id| clients.conn(*id).map(|it| it.buffers.output));
    while let Some(id) = holders.pop().filter(|_| is_overrun(&worker.cx.settings.memory)) {
        cut_off(worker, id, "replies arrive from other nodes faster than the clients read them");
        worker.cx.settings.memory.look();
    }
}

/// Whether a client holds input that will not execute: behind a blocked command, or as an unfinished one.
fn is_mute(turn: Option<&mut Turn>, conn: &Conn, now: Millis) -> bool {
    let Some(Turn { progress, .. }) = turn.filter(|it| it.conn == conn.id) else {
        return conn.is_blocking()
            && conn.backlog.len() > CROWDED_BYTES_MAX
            && now >= conn.used + TIMEOUT_MS;
    };
    let waits = conn.parked.is_some() || conn.paused || conn.output.owed() > 0;
    if waits || conn.buffers.input.abs_diff(progress.1) >= PROGRESS_BYTES_MIN {
        *progress = (now, conn.buffers.input);
    }
    now >= progress.0 + TIMEOUT_MS
}

/// Closes a stalled client immediately, discarding its output.
pub(crate) fn cut_off(worker: &mut Stack<impl SessionHost>, id: ConnId, why: &str) {
    let Some(conn) = worker.sessions.clients.conn(id) else { return };
    let (peer, mib) = (&conn.peer, (conn.unsent + conn.output.len() + conn.buffers.input) >> 20);
    let text = format!("the client {peer} was closed: its buffers hold {mib} MiB, and {why}");
    worker.cx.turn.effects.push(Effect::Notice(text));
    worker.cx.turn.effects.push(Effect::CutOff { conn: id });
    on_disconnected(worker, id);
}
