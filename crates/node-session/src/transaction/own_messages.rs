//! The messages that a transaction publishes to its own client, if it also changes its subscriptions.
//!
//! Messages are published at the commit, but the client gets those that it was subscribed to when their
//! `PUBLISH` ran.

use crate::host::SessionHost;
use crate::notify::pubsub::{Published, is_forged};
use quorate_data::command::Keys;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_executor::atomic_unit::commit_unit;
use quorate_protocol::ids::ConnId;

#[derive(Default)]
pub(super) struct OwnMessages {
    copies: Vec<Published>,
    /// How many of the unit's messages have been considered.
    seen: usize,
}

impl OwnMessages {
    /// Copies the unit's new messages for the client's current subscriptions.
    pub(super) fn collect(&mut self, worker: &Stack<impl SessionHost>, client: ConnId) {
        let messages = worker.executor.unit.messages();
        for message in &messages[self.seen..] {
            let (command, args) = (worker.cx.commands.get(message.first()), message.slices());
            let sharded = matches!(command, Some(Command::Server(it)) if matches!(it.keys, Keys::Range { .. }));
            if !is_forged(&worker.sessions, sharded, args[1], args[2]) {
                let pubsub = &worker.sessions.notifications.pubsub;
                self.copies.extend(pubsub.copies_for(client, (sharded, args[1], args[2])));
            }
        }
        self.seen = messages.len();
    }

    /// Commits the unit.
    pub(super) fn commit(mut self, worker: &mut Stack<impl SessionHost>, client: ConnId) {
        if self.seen == 0 {
            return commit_unit(worker);
        }
        self.collect(worker, client);
        let mut held = worker.sessions.notifications.pubsub.take_held(client);
        held.append(&mut self.copies);
        commit_unit(worker);
        worker.sessions.notifications.pubsub.replace_held(client, held);
    }
}
