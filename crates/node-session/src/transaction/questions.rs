//! Commands such as `INFO` in a transaction, which need the answers of all workers.
//!
//! A transaction cannot wait, so its reply is cut where such a command's belongs. Once it has executed,
//! the questions are asked in order, and each answer is followed by the next piece.

use crate::conn::Conn;
use crate::host::SessionHost;
use quorate_node_context::stack::Stack;
use quorate_protocol::message::Question;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub struct Questions {
    /// Those of the running transaction, with their offsets in its reply.
    postponed: Vec<(Question, Option<usize>)>,
    /// Those of the executed one, each with the piece that follows its answer.
    due: VecDeque<(Question, Vec<u8>)>,
    /// The piece that follows the awaited answer.
    next_piece: Option<Vec<u8>>,
}

impl Questions {
    /// Postpones a question that only reads, or that resets what a postponed one reads.
    pub fn postpone(&mut self, question: &Question) -> bool {
        use Question::{ForgetDenials, ForgetSlow, ForgetSpikes, ResetStats};
        let resets = matches!(question, ForgetDenials | ForgetSlow | ForgetSpikes(_) | ResetStats);
        let waits = !question.changes() || resets && !self.postponed.is_empty();
        self.postponed.extend(waits.then(|| (question.clone(), None)));
        waits
    }

    /// Records the length of the reply after a command.
    pub(crate) fn note_offset(&mut self, offset: usize) {
        if let Some((_, last)) = self.postponed.last_mut() {
            last.get_or_insert(offset);
        }
    }

    /// Takes everything after the first postponed answer out of a transaction's reply.
    pub(crate) fn cut(&mut self, reply: &mut Vec<u8>) {
        for (question, offset) in self.postponed.drain(..).rev() {
            self.due
                .push_front((question, reply.split_off(offset.expect("its command has ended"))));
        }
    }

    #[inline]
    pub(crate) fn are_due(&self) -> bool {
        !self.due.is_empty()
    }
}

/// Continues a transaction's reply after it was cut, or after an answer.
pub fn ask_next<H: SessionHost>(worker: &mut Stack<H>, conn: &mut Conn) {
    if let Some(piece) = conn.questions.next_piece.take() {
        conn.reply().raw(&piece);
    }
    if let Some((question, piece)) = conn.questions.due.pop_front() {
        conn.questions.next_piece = Some(piece);
        H::ask(worker, conn, &question);
    }
}
