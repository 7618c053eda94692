//! Blocking commands such as BLPOP over several shards, at the client's node.
//!
//! ```text
//!  gateway                                  each shard
//!     │ the command has executed on a read set, and found nothing
//!     ├── keys|await: keys and versions ──────▶│ waits as any blocked command does
//!     │                                        │ …
//!     │◀── one of them has changed ────────────┤
//!     ├── cancel ─────────────────────────────▶│ the other shards
//!     │ it executes again, on a new read set
//! ```
//!
//! - *No lost wake-up*: a shard replies immediately if a key has changed since it was read.
//! - *An element goes to one client*: a woken client pops it in an ordinary validated transaction.
//!   The losers find nothing and block again.
//! - *No orphaned waiters*: the wait is an ordinary gateway request. It ends with the link, follows
//!   a leader change, and returns if its keys migrate.

use crate::clients::conn::Parked;
use crate::distributed_txn::driver::{Next, Stage, Transaction, tokens_of};
use crate::gateway::REQUEST_MS;
use crate::protocol::ids::{ConnId, WorkerId, home};
use crate::protocol::message::{Message, Requested, TransactionRequest, Unneeded};
use crate::protocol::peer::message::Body;
use crate::protocol::replies;
use crate::protocol::request::{Args, InternalRequest, Origin};
use crate::worker::Worker;
use crate::worker::command::Command;
use crate::worker::dispatch::STOPPING;
use quorate_base::codec::Reader;
use quorate_base::{Millis, ShardId};
use quorate_data::Spec;
use quorate_data::command::{Block, OnTimeout, Wait};
use quorate_data::value::entry::Kind;
use quorate_resp::{Proto, Reply};

/// The internal command that waits for a key to change.
const AWAIT: &[u8] = quorate_data::read_set::AWAIT.name.as_bytes();

/// A command that has found nothing: the arguments to try again, and how it waits.
pub(crate) type Again = (Args, Block);

impl Transaction {
    /// Switches to blocking after a consistent read has found nothing.
    pub(crate) fn begin_to_wait(&mut self, (args, block): Again) {
        (self.looks, self.widened, self.patient, self.outcome) = (0, 0, false, None);
        if let Some(whole) = &mut self.what.division.whole {
            // The next attempt runs at its own time, which XREADGROUP stores.
            (whole.commands, whole.chance) = (vec![args], None);
        }
        if self.what.timeout_reply.is_none() {
            let mut reply = Vec::new();
            match block.on_timeout {
                OnTimeout::Null => Reply::new(&mut reply, self.what.proto).null(),
                OnTimeout::NullArray => Reply::new(&mut reply, self.what.proto).null_array(),
            }
            self.what.timeout_reply = Some(reply);
            let begun = self.what.until - REQUEST_MS;
            let ends = block.timeout_ms > 0;
            self.what.until =
                if ends { begun.saturating_add(block.timeout_ms) } else { Millis::MAX };
        }
    }
}

/// Returns the key type that unblocks a command, and whether only its first key counts.
pub(crate) fn awaited(spec: &Spec) -> (&'static str, bool) {
    match spec.wait {
        Some(Wait::ToTake(kind, _)) => (kind.name(), false),
        Some(Wait::ToMove) => (Kind::List.name(), true),
        Some(Wait::ToRead) | None => ("any", false),
    }
}

/// Whether this is an await request for a command that consumes an element.
pub(crate) fn awaits_element(args: &[&[u8]]) -> bool {
    args[0] == AWAIT && args[1] != b"any"
}

impl Worker {
    /// Asks the command's shards to reply when one of its keys changes.
    pub(crate) fn await_change(&mut self, number: u64, transaction: &mut Transaction) -> Next {
        let (Stage::Looking { seen, .. } | Stage::Checking { seen, .. }) = &transaction.stage
        else {
            return Next::Look;
        };
        if self.turn.now.mono >= transaction.what.until {
            return Next::Look;
        }
        if self.stopping {
            return Next::Answer(replies::error(STOPPING));
        }
        let division = &transaction.what.division;
        let whole = division.whole.as_ref().expect("only commands on a read set can block");
        let command = whole.commands[0].slices();
        let Some(Command::Data(spec)) = self.commands.get(command[0]) else { return Next::Look };
        let (kind, only_first) = awaited(spec);
        let mut asked = Vec::new();
        for (&shard, part) in &division.parts {
            let mut tokens = Reader::new(tokens_of(&seen[&shard]));
            let mut args = vec![AWAIT.to_vec(), kind.into()];
            for key in self.commands.keys_of_part(part) {
                let (Some(live), Some(token)) = (tokens.u8(), tokens.varint()) else { break };
                if !only_first || key == command[1] {
                    let numbers = [u64::from(live), token].map(|n| n.to_string().into_bytes());
                    args.push(key);
                    args.extend(numbers);
                }
            }
            if args.len() > 2 {
                asked.push((shard, crate::distributed_txn::driver::args_of(&args)));
            }
        }
        self.cluster.transactions.rounds += 1;
        let round = self.cluster.transactions.rounds;
        let shards = asked.iter().map(|(shard, _)| *shard).collect();
        transaction.stage = Stage::Awaiting { round, shards };
        self.metrics.stats.blocked += 1;
        if transaction.what.until < Millis::MAX {
            self.cluster.transactions.due.insert((transaction.what.until, number));
        }
        for (shard, args) in asked {
            let internal = InternalRequest::Awaited { transaction: number, round, shard };
            let origin = Origin::InternalRequest { worker: self.id, internal };
            let (proto, body) = (Proto::Resp2, Body::Command(args));
            // Send immediately, so that a cancellation cannot overtake it.
            self.run_internal_request(Requested { shard, origin, proto, body });
        }
        Next::Wait
    }

    /// Handles a shard's change notification or error.
    pub(crate) fn on_awaited(&mut self, number: u64, round: u64, shard: ShardId, reply: Vec<u8>) {
        let running = &mut self.cluster.transactions.running;
        let is_awaited = |transaction: &mut Transaction| matches!(transaction.stage, Stage::Awaiting { round: of, .. } if of == round);
        if !running.get_mut(&number).is_some_and(is_awaited) {
            // Another shard was faster, so release this shard's offer.
            return self.cancel_internal_request(
                shard,
                InternalRequest::Awaited { transaction: number, round, shard },
            );
        }
        let transaction = running.remove(&number).expect("it was just seen");
        self.end_awaiting(number, &transaction, Some(shard));
        let next = if reply.starts_with(b"-") { Next::Answer(reply) } else { Next::Look };
        self.continue_transaction(number, transaction, next);
    }

    /// Cancels the await requests at all shards but `answered`.
    fn end_awaiting(&mut self, number: u64, transaction: &Transaction, answered: Option<ShardId>) {
        let Stage::Awaiting { round, shards } = &transaction.stage else { return };
        self.metrics.stats.blocked -= 1;
        self.cluster.transactions.due.remove(&(transaction.what.until, number));
        for &shard in shards.iter().filter(|shard| Some(**shard) != answered) {
            self.cancel_internal_request(
                shard,
                InternalRequest::Awaited { transaction: number, round: *round, shard },
            );
        }
    }

    /// Cancels an internal request, or its offer if it was answered.
    fn cancel_internal_request(&mut self, shard: ShardId, internal: InternalRequest) {
        let (worker, unneeded) = (home(shard, self.config.workers), Unneeded { shard, internal });
        if worker == self.id {
            self.forget_internal_request(worker, &unneeded);
        } else {
            self.turn.send(worker, Message::CancelInternal(unneeded));
        }
    }

    /// Drops a worker's internal request from the shard's gateway.
    pub(crate) fn forget_internal_request(&mut self, worker: WorkerId, unneeded: &Unneeded) {
        let &Unneeded { shard, internal } = unneeded;
        let origin = Origin::InternalRequest { worker, internal };
        self.forget_requests_at(shard, |of| *of == origin);
    }

    /// Ends the matching transactions with `reply` or their timeout reply, and returns whether any
    /// matched. One that was just woken may still complete.
    pub(crate) fn end_transactions(
        &mut self,
        which: impl Fn(&TransactionRequest) -> bool,
        reply: Option<&[u8]>,
    ) -> bool {
        let end = |what: &mut TransactionRequest| {
            what.until = 0;
            what.timeout_reply = reply.map(<[u8]>::to_vec).or(what.timeout_reply.take());
        };
        let transactions = &mut self.cluster.transactions;
        let mut found = false;
        let waiting = transactions.moved.iter_mut().chain(&mut transactions.behind);
        let parted = transactions.parted.values_mut().flat_map(|kept| kept.values_mut());
        for what in waiting.chain(parted).filter(|what| which(what)) {
            end(what);
            found = true;
        }
        let running =
            transactions.running.iter().filter(|(_, transaction)| which(&transaction.what));
        let numbers: Vec<u64> = running.map(|(number, _)| *number).collect();
        for &number in &numbers {
            let Some(mut transaction) = self.cluster.transactions.running.remove(&number) else {
                continue;
            };
            self.end_awaiting(number, &transaction, None);
            end(&mut transaction.what);
            if matches!(transaction.stage, Stage::Awaiting { .. }) {
                self.continue_transaction(number, transaction, Next::Look);
            } else {
                self.cluster.transactions.running.insert(number, transaction);
            }
        }
        found || !numbers.is_empty()
    }

    /// Times out blocked transactions.
    pub(crate) fn time_out_transactions(&mut self) {
        while let Some(&(at, number)) = self.cluster.transactions.due.first()
            && at <= self.turn.now.mono
        {
            self.cluster.transactions.due.pop_first();
            let Some(transaction) = self.cluster.transactions.running.remove(&number) else {
                continue;
            };
            self.end_awaiting(number, &transaction, None);
            self.continue_transaction(number, transaction, Next::Look);
        }
    }

    /// Notifies the client's worker that the command has blocked.
    pub(crate) fn report_blocked(&mut self, origin: Origin) {
        match origin {
            Origin::Slot { conn, slot } => self.on_waits(self.id, conn, slot),
            Origin::Remote { worker, conn, slot } => {
                self.turn.send(worker, Message::Waits { conn, slot });
            }
            _ => {}
        }
    }

    /// Marks a local client as blocked in a transaction that worker `from` drives.
    pub(crate) fn on_waits(&mut self, from: WorkerId, id: ConnId, slot: u64) {
        match self.clients.connected.get_mut(&id) {
            Some(client) if client.conn.parked == Some(Parked::Soon(slot)) => {
                client.conn.parked = Some(Parked::Slot(slot));
                self.close_if_ended(id);
            }
            Some(_) => {}
            // The client disconnected while its command was in transit.
            None if from == self.id => self.forget_client(from, id),
            None => self.turn.send(from, Message::Gone { conn: id }),
        }
    }
}

impl TransactionRequest {
    /// Returns the timeout reply of a blocked command, or else the error `why`.
    pub(crate) fn timeout_reply(&self, why: &str) -> Vec<u8> {
        self.timeout_reply.clone().unwrap_or_else(|| replies::error(why))
    }
}
