//! Begins a client's transactions in the order of its pipeline.

use crate::gateway::is_same_client;
use crate::host::RouterHost;
use crate::transactions::driver::{Driver, Transactions, on_transaction, replan_transactions};
use crate::transactions::order::reply_id_of;
use quorate_node_context::stack::Stack;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_protocol::ids::{ConnId, ReplyId, WorkerId};
use quorate_protocol::message::{Message, TransactionRequest};
use quorate_protocol::request::Origin;

/// Begins the client's next queued transaction, unless an earlier one remains.
pub(crate) fn begin_next_of(worker: &mut Stack<impl RouterHost>, origin: Origin) {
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

impl Driver<'_> {
    /// Whether the client has an earlier transaction that no script queue orders before this one.
    pub(crate) fn is_second(&self, what: &TransactionRequest) -> bool {
        let line = self.line_of(what);
        let is_unordered = |other| line.is_none() || self.line_of(other) != line;
        self.transactions.departed.precedes(what.origin)
            || self
                .not_begun()
                .any(|other| crate::transactions::order::precedes(other, what.origin))
            || self.begun().any(|other| {
                crate::transactions::order::precedes(other, what.origin) && is_unordered(other)
            })
    }

    /// Whether the client has an earlier transaction at this worker.
    pub(crate) fn has_earlier(&self, origin: Origin) -> bool {
        self.not_begun()
            .chain(self.begun())
            .any(|other| crate::transactions::order::precedes(other, origin))
    }

    /// Records that a departed transaction was answered, or that its client disconnected.
    pub fn on_replied(&mut self, worker: WorkerId, conn: ConnId, reply_id: ReplyId) {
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

    /// Notifies the workers that wait for a reply of `client`; `None` means all its replies.
    #[inline]
    pub fn report_replied(&mut self, client: ConnId, place: Option<ReplyId>) {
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

/// Records that a replanned transaction is leaving, so that later ones wait for its reply.
pub(crate) fn note_departure(worker: &mut Stack<impl RouterHost>, origin: Origin) {
    match origin {
        Origin::Reply { conn, reply_id } => {
            if !await_reply(worker, worker.cx.id, conn, reply_id) {
                return;
            }
        }
        Origin::Remote { worker: owner, conn, reply_id } => {
            worker.cx.turn.send(owner, Message::AwaitsReply { conn, reply_id });
        }
        _ => return,
    }
    worker.router.transactions.departed.unanswered.push(origin);
}

// --- at the client's worker --------------------------------------------------------------

/// Subscribes another worker to the arrival of a reply.
pub fn on_awaits_reply(
    worker: &mut Stack<impl RouterHost>,
    from: WorkerId,
    conn: ConnId,
    reply_id: ReplyId,
) {
    if !await_reply(worker, from, conn, reply_id) {
        worker.cx.turn.send(from, Message::Replied { conn, reply_id });
    }
}

/// Notes that a worker waits for a reply; false if it has come, or never will.
fn await_reply<H: RouterHost>(
    worker: &mut Stack<H>,
    by: WorkerId,
    conn: ConnId,
    reply_id: ReplyId,
) -> bool {
    let is_owed = H::is_reply_owed(worker, conn, reply_id);
    if is_owed {
        worker.router.transactions.departed.awaited.push((conn, reply_id, by));
    }
    is_owed
}
