//! Commands such as `INFO` in a transaction, which need the answers of all workers.
//!
//! A transaction cannot wait, so its reply is cut where such a command's belongs. Once it has executed,
//! the questions are asked in order, and each answer is followed by the next piece. Push messages wait for the last.

use crate::conn::{Conn, Parked};
use crate::host::SessionHost;
use quorate_node_context::stack::Stack;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::message::Question;
use quorate_resp::Proto;
use std::collections::{BTreeSet, VecDeque};

#[derive(Debug, Default)]
pub struct Questions {
    /// Those of the running transaction, with their offsets in its reply.
    postponed: Vec<(Question, Proto, Option<usize>)>,
    /// Those of the executed one, each with the piece that follows its answer.
    due: VecDeque<(Question, Proto, Vec<u8>)>,
    /// The clients that the running transaction has unblocked.
    unblocked: BTreeSet<ConnId>,
}

impl Questions {
    /// Postpones a question that only reads, or that resets what a postponed one reads.
    pub fn postpone(&mut self, question: &Question, proto: Proto) -> bool {
        use Question::{ForgetDenials, ForgetSlow, ForgetSpikes, ResetStats};
        let resets = matches!(question, ForgetDenials | ForgetSlow | ForgetSpikes(_) | ResetStats);
        let waits = !question.changes() || resets && !self.postponed.is_empty();
        self.postponed.extend(waits.then(|| (question.clone(), proto, None)));
        waits
    }

    /// Records that the running transaction unblocks a client. Returns false if it has done so before.
    pub fn note_unblock(&mut self, client: ConnId) -> bool {
        self.unblocked.insert(client)
    }

    /// Records the length of the reply after a command.
    pub(crate) fn note_offset(&mut self, offset: usize) {
        if let Some((_, _, last)) = self.postponed.last_mut() {
            last.get_or_insert(offset);
        }
    }

    /// Takes everything after the first postponed answer out of a transaction's reply.
    pub(crate) fn cut(&mut self, reply: &mut Vec<u8>) {
        self.unblocked.clear();
        for (question, proto, offset) in self.postponed.drain(..).rev() {
            self.due.push_front((
                question,
                proto,
                reply.split_off(offset.expect("its command has ended")),
            ));
        }
    }

    #[inline]
    pub fn are_due(&self) -> bool {
        !self.due.is_empty()
    }
}

/// Begins to complete a transaction's reply, which so far ends with `reply_id`.
pub(crate) fn begin<H: SessionHost>(worker: &mut Stack<H>, conn: &mut Conn, reply_id: ReplyId) {
    conn.output.keep_open(reply_id);
    ask_next(worker, conn);
}

/// Lets `write` reply to a question, inside the transaction's reply if it was postponed.
pub fn on_answered<H: SessionHost>(
    worker: &mut Stack<H>,
    conn: &mut Conn,
    write: impl FnOnce(&mut Stack<H>, &mut Conn),
) {
    let Some((_, proto, piece)) = conn.questions.due.pop_front() else {
        return write(worker, conn);
    };
    let (start, current) = (conn.output.mark(), conn.proto);
    (conn.in_exec, conn.proto) = (true, proto);
    write(worker, conn);
    (conn.in_exec, conn.proto) = (false, current);
    conn.reply().raw(&piece);
    conn.output.extend(start, !conn.questions.are_due());
    ask_next(worker, conn);
}

fn ask_next<H: SessionHost>(worker: &mut Stack<H>, conn: &mut Conn) {
    if let Some(question) = conn.questions.due.front().map(|it| it.0.clone()) {
        conn.is_killed |= conn.parked == Some(Parked::Closing);
        H::ask(worker, conn, &question);
    }
}
