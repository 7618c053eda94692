//! Clients that are being killed, unblocked or paused, and the answers that wait for them.
//!
//! A pop can wait at another worker or node, which learns of a cancellation later. An element that it
//! has taken must reach its client, and one that is pushed after the answer must stay in its list.

use crate::clients::unblocking::{Successes, UNBLOCK_MS};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_node_context::links::Links;
use quorate_protocol::ids::{ConnId, JobId, ReplyId, WorkerId};
use quorate_protocol::message::{Answer, UnblockId};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::inquiry::InquiryMessage;
use quorate_protocol::peer::message::PeerMessage;
use std::collections::VecDeque;

/// How long the commands of a killed client may take to end; less than another node waits.
/// At the bound: the client is disconnected, and `CLIENT KILL` replies.
const KILL_MS: Millis = 900;

/// How long the writes that are under way at a `CLIENT PAUSE` may take to end.
/// At the bound: it replies with an error, and the pause stays.
pub const PAUSE_MS: Millis = 3_000;

/// The worker of another node that has asked.
#[derive(Clone, Copy, Debug)]
pub struct Inquirer {
    pub node: NodeId,
    pub worker: WorkerId,
    /// 0 if it wants no answer.
    pub ticket: u64,
}

/// Where an answer goes.
#[derive(Clone, Copy, Debug)]
pub enum Asker {
    /// A job of a worker of this node.
    Job(WorkerId, JobId),
    /// An inquiry of another node.
    Node(Inquirer),
}

/// What an answer waits for.
#[derive(Clone, Copy, Debug)]
pub enum Interrupted {
    /// The disconnection of a killed client.
    Killed(ConnId),
    /// The end of a client's blocking command, which also decides the answer.
    Unblocked(ConnId, UnblockId),
    /// The end of a paused client's writes up to this reply, which also decides the answer.
    Paused(ConnId, ReplyId),
}

/// An answer, and the commands that it waits for.
#[derive(Debug)]
struct DelayedAnswer {
    asker: Asker,
    answer: Answer,
    commands: Vec<Interrupted>,
    until: Millis,
}

impl DelayedAnswer {
    fn due_at(&self, now: Millis, is_pending: impl Fn(Interrupted) -> bool) -> Millis {
        if self.commands.iter().copied().any(is_pending) { self.until } else { now }
    }
}

/// The interruptions of one worker's clients.
#[derive(Debug, Default)]
pub struct Interruptions {
    delayed: Vec<DelayedAnswer>,
    /// When to disconnect each killed client at the latest, in that order.
    killed: VecDeque<(Millis, ConnId)>,
}

impl Interruptions {
    pub(crate) fn on_killed(&mut self, now: Millis, client: ConnId) {
        self.killed.push_back((now + KILL_MS, client));
    }

    pub fn delay(&mut self, now: Millis, asker: Asker, answer: Answer, commands: Vec<Interrupted>) {
        let wait_ms = match commands[..] {
            [Interrupted::Unblocked(..)] => UNBLOCK_MS,
            [Interrupted::Paused(..), ..] => PAUSE_MS,
            _ => KILL_MS,
        };
        self.delayed.push(DelayedAnswer { asker, answer, commands, until: now + wait_ms });
    }

    #[inline]
    pub(crate) fn deadline(
        &self,
        now: Millis,
        is_pending: impl Fn(Interrupted) -> bool,
    ) -> Option<Millis> {
        let answers = self.delayed.iter().map(|delayed| delayed.due_at(now, &is_pending));
        answers.chain(self.killed.front().map(|(until, _)| *until)).min()
    }

    /// Returns a killed client whose time is up. It may have been disconnected already.
    pub fn pop_overdue(&mut self, now: Millis) -> Option<ConnId> {
        self.killed.pop_front_if(|(until, _)| *until <= now).map(|(_, client)| client)
    }

    pub(crate) fn take_due(
        &mut self,
        now: Millis,
        is_pending: impl Fn(Interrupted) -> bool,
        successes: &mut Successes,
    ) -> Vec<(Asker, Answer)> {
        let due = self.delayed.extract_if(.., |delayed| delayed.due_at(now, &is_pending) <= now);
        let answer = |DelayedAnswer { asker, answer, commands, .. }| match commands[..] {
            [Interrupted::Unblocked(_, id)] => (asker, Answer::Count(successes.take(id).into())),
            [Interrupted::Paused(..), ..] => {
                (asker, Answer::Count(commands.iter().copied().any(&is_pending).into()))
            }
            _ => (asker, answer),
        };
        due.map(answer).collect()
    }
}

impl Inquirer {
    /// Sends one of the `of` answers of this node.
    pub fn answer(self, links: &mut Links, of: WorkerId, answer: Answer) {
        let (count, text) = match answer {
            Answer::Lines(lines) => {
                (0, String::from_iter(lines.into_iter().map(|it| it.1 + "\n")).into())
            }
            Answer::Count(count) => (count, Vec::new()),
            _ => unreachable!("these questions yield lines or a count"),
        };
        if self.ticket > 0 {
            let answer = InquiryMessage::Answer { ticket: self.ticket, of, count, text };
            links.post_in_order(
                self.node,
                Address::Worker(self.worker),
                PeerMessage::Inquiry(answer),
            );
        }
    }
}
