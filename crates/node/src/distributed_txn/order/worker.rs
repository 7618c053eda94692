//! The worker's side of `order.rs`.

use crate::clients::conn::Conn;
use crate::distributed_txn::driver::{
    Driver, Transactions, on_transaction, replan_transactions, submit_transaction,
};
use crate::distributed_txn::order::reply_id_of;
use crate::gateway::is_same_client;
use crate::worker::WorkerState;
use crate::worker::handlers::driver;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_protocol::ids::{ConnId, ReplyId, WorkerId};
use quorate_protocol::message::{Message, TransactionRequest};
use quorate_protocol::plan::Division;
use quorate_protocol::request::Origin;

/// Begins the client's next queued transaction, unless an earlier one remains.
pub(crate) fn begin_next_of(worker: &mut WorkerState, origin: Origin) {
    let Transactions { moved, behind, .. } = &mut worker.router.transactions;
    let is_its = |what: &TransactionRequest| is_same_client(what.origin, origin);
    // Extend the deadlines while the pipeline progresses.
    let now = worker.cx.turn.now.mono;
    for what in moved.iter_mut().chain(&mut *behind) {
        if is_its(what) && what.until > now {
            what.until = what.until.max(now + REQUEST_MS);
        }
    }
    if moved.iter().any(is_its) {
        return replan_transactions(worker);
    }
    let its = behind.iter().enumerate().filter(|(_, what)| is_its(what));
    if let Some((at, _)) = its.min_by_key(|(_, what)| reply_id_of(what.origin)) {
        let next = behind.remove(at);
        on_transaction(worker, next);
    }
}

// --- at the client's worker --------------------------------------------------------------

/// Begins a client's transaction, or defers it while earlier commands are not answered.
pub(crate) fn begin_after_earlier(
    worker: &mut WorkerState,
    conn: &mut Conn,
    reply_id: ReplyId,
    division: Division,
) {
    let follows_in_line = conn.unsettled && conn.line.is_some();
    let origin = Origin::Reply { conn: conn.id, reply_id };
    let what = driver(worker).new_request(origin, conn.proto, division);
    if conn.output.owed() > 1 && !follows_in_line {
        conn.deferred = Some(Box::new(what));
    } else {
        submit_transaction(worker, what);
    }
}

/// Begins a client's deferred transaction once all earlier replies have arrived.
pub(crate) fn begin_deferred(worker: &mut WorkerState, client: ConnId) {
    let conn = worker.sessions.clients.connected.get_mut(&client).map(|client| &mut client.conn);
    let ready = conn.and_then(|conn| conn.deferred.take_if(|_| conn.output.owed() == 1));
    let Some(mut what) = ready else { return };
    what.until = worker.cx.turn.now.mono + REQUEST_MS;
    if let (Some(limits), Some(cutoff)) =
        (&mut what.limits, worker.sessions.clients.connected[&client].conn.cutoff)
    {
        limits.on_departure(cutoff);
    }
    submit_transaction(worker, *what);
}

impl Driver<'_> {
    /// Whether the client has an earlier transaction that no script queue orders before this one.
    pub(crate) fn is_second(&self, what: &TransactionRequest) -> bool {
        let line = self.line_of(what);
        let is_unordered = |other| line.is_none() || self.line_of(other) != line;
        self.transactions.departed.precedes(what.origin)
            || self.not_begun().any(|other| super::precedes(other, what.origin))
            || self.begun().any(|other| super::precedes(other, what.origin) && is_unordered(other))
    }

    /// Whether the client has an earlier transaction at this worker.
    pub(crate) fn has_earlier(&self, origin: Origin) -> bool {
        self.not_begun().chain(self.begun()).any(|other| super::precedes(other, origin))
    }

    /// Records that a replanned transaction is leaving, so that later ones wait for its reply.
    pub(crate) fn note_departure(&mut self, origin: Origin) {
        match origin {
            Origin::Reply { conn, reply_id } => {
                if !self.await_reply(self.id, conn, reply_id) {
                    return;
                }
            }
            Origin::Remote { worker, conn, reply_id } => {
                self.turn.send(worker, Message::AwaitsReply { conn, reply_id });
            }
            _ => return,
        }
        self.transactions.departed.unanswered.push(origin);
    }

    /// Records that a departed transaction was answered, or that its client disconnected.
    pub(crate) fn on_replied(&mut self, worker: WorkerId, conn: ConnId, reply_id: ReplyId) {
        let origin = Origin::Reply { conn, reply_id }.seen_from(worker, self.id);
        let transactions = &mut *self.transactions;
        transactions.departed.unanswered.retain(|other| *other != origin);
        transactions.note_end(origin);
    }

    /// Iterates over the transactions that are running or in a script queue.
    fn begun(&self) -> impl Iterator<Item = &TransactionRequest> {
        let transactions = &*self.transactions;
        let running = transactions.running.values().map(|transaction| &transaction.what);
        running.chain(transactions.lines.waiting())
    }

    fn not_begun(&self) -> impl Iterator<Item = &TransactionRequest> {
        let transactions = &*self.transactions;
        transactions.moved.iter().chain(&transactions.behind)
    }

    // --- at the client's worker --------------------------------------------------------------

    /// Subscribes another worker to the arrival of a reply.
    pub(crate) fn on_awaits_reply(&mut self, from: WorkerId, conn: ConnId, reply_id: ReplyId) {
        if !self.await_reply(from, conn, reply_id) {
            self.turn.send(from, Message::Replied { conn, reply_id });
        }
    }

    /// Notes that a worker waits for a reply; false if it has come, or never will.
    fn await_reply(&mut self, by: WorkerId, conn: ConnId, reply_id: ReplyId) -> bool {
        let is_owed = self
            .clients
            .connected
            .get(&conn)
            .is_some_and(|client| client.conn.output.is_owed(reply_id));
        if is_owed {
            self.transactions.departed.awaited.push((conn, reply_id, by));
        }
        is_owed
    }

    /// Notifies the workers that wait for a reply of `client`; `None` means all its replies.
    #[inline]
    pub(crate) fn report_replied(&mut self, client: ConnId, place: Option<ReplyId>) {
        let awaited = &mut self.transactions.departed.awaited;
        if awaited.is_empty() {
            return;
        }
        let is_it = |&mut (conn, reply_id, _): &mut _| {
            conn == client && place.is_none_or(|at| at == reply_id)
        };
        for (conn, reply_id, worker) in awaited.extract_if(.., is_it).collect::<Vec<_>>() {
            if worker == self.id {
                self.on_replied(worker, conn, reply_id);
            } else {
                self.turn.send(worker, Message::Replied { conn, reply_id });
            }
        }
    }
}
