//! Commands that wait for keys of several shards (BLPOP and its like): at the client's node.
//!
//! ```text
//!  gateway                                  each shard
//!     │ the command has executed on copies, and found nothing
//!     ├── keys|await: keys, as they were ─────▶│ waits as any blocked command does
//!     │                                        │ …
//!     │◀── one of them is not what it was ─────┤
//!     ├── never mind ─────────────────────────▶│ the other shards
//!     │ it executes again, on new copies
//! ```
//!
//! - *No change is missed*: a shard answers at once if a key is not what it was when it was copied.
//! - *An element goes to one client*: whoever was woken takes it by a transaction like any other,
//!   which commits only where the keys are as they were copied. The others find nothing, and wait
//!   again.
//! - *Nobody waits for somebody who is gone*: what waits at a shard is a request of this gateway.
//!   It ends with the link, goes to the next leader, and comes back if its keys go to another
//!   shard.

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

/// Has a shard wait.
const AWAIT: &[u8] = quorate_data::read_set::AWAIT.name.as_bytes();

/// A command that has found nothing: the arguments to try again, and how it waits.
pub(crate) type Again = (Args, Block);

impl Transaction {
    /// The command has found nothing, which was so at one moment: from now on it waits.
    pub(crate) fn begin_to_wait(&mut self, (args, block): Again) {
        (self.looks, self.patient, self.outcome) = (0, false, None);
        if let Some(whole) = &mut self.what.division.whole {
            whole.commands = vec![args];
        }
        if self.what.in_vain.is_none() {
            let mut reply = Vec::new();
            match block.on_timeout {
                OnTimeout::Null => Reply::new(&mut reply, self.what.proto).null(),
                OnTimeout::NullArray => Reply::new(&mut reply, self.what.proto).null_array(),
            }
            self.what.in_vain = Some(reply);
            let begun = self.what.until - REQUEST_MS;
            let ends = block.timeout_ms > 0;
            self.what.until =
                if ends { begun.saturating_add(block.timeout_ms) } else { Millis::MAX };
        }
    }
}

/// Of which type a key must be to end the wait of a command, and whether only its first key can.
pub(crate) fn awaited(spec: &Spec) -> (&'static str, bool) {
    match spec.wait {
        Some(Wait::ToTake(kind, _)) => (kind.name(), false),
        Some(Wait::ToMove) => (Kind::List.name(), true),
        Some(Wait::ToRead) | None => ("any", false),
    }
}

/// Whether this is asked for a command that takes an element, which others wait for as well.
pub(crate) fn awaits_element(args: &[&[u8]]) -> bool {
    args[0] == AWAIT && args[1] != b"any"
}

impl Worker {
    /// Asks the shards of a command to say when one of its keys changes.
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
        let whole = division.whole.as_ref().expect("only what executes on copies can wait");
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
            // At once: the request that ends it must not overtake it.
            self.run_internal_request(Requested { shard, origin, proto, body });
        }
        Next::Wait
    }

    /// A shard says that a key has changed, or why it cannot say.
    pub(crate) fn on_awaited(&mut self, number: u64, round: u64, shard: ShardId, reply: Vec<u8>) {
        let running = &mut self.cluster.transactions.running;
        let is_awaited = |transaction: &mut Transaction| matches!(transaction.stage, Stage::Awaiting { round: of, .. } if of == round);
        if !running.get_mut(&number).is_some_and(is_awaited) {
            // Another shard was faster. What is offered in this one is for others.
            return self
                .never_mind(shard, InternalRequest::Awaited { transaction: number, round, shard });
        }
        let transaction = running.remove(&number).expect("it was just seen");
        self.end_awaiting(number, &transaction, Some(shard));
        let next = if reply.starts_with(b"-") { Next::Answer(reply) } else { Next::Look };
        self.continue_transaction(number, transaction, next);
    }

    /// No shard needs to say any more that a key has changed; `answered` has done so.
    fn end_awaiting(&mut self, number: u64, transaction: &Transaction, answered: Option<ShardId>) {
        let Stage::Awaiting { round, shards } = &transaction.stage else { return };
        self.metrics.stats.blocked -= 1;
        self.cluster.transactions.due.remove(&(transaction.what.until, number));
        for &shard in shards.iter().filter(|shard| Some(**shard) != answered) {
            self.never_mind(
                shard,
                InternalRequest::Awaited { transaction: number, round: *round, shard },
            );
        }
    }

    /// What was asked of a shard is not needed any more, answered or not.
    fn never_mind(&mut self, shard: ShardId, internal: InternalRequest) {
        let (worker, unneeded) = (home(shard, self.config.workers), Unneeded { shard, internal });
        if worker == self.id {
            self.forget_internal_request(worker, &unneeded);
        } else {
            self.turn.send(worker, Message::NeverMind(unneeded));
        }
    }

    /// A worker does not need the answer any more to what it has asked of a shard.
    pub(crate) fn forget_internal_request(&mut self, worker: WorkerId, unneeded: &Unneeded) {
        let &Unneeded { shard, internal } = unneeded;
        let origin = Origin::InternalRequest { worker, internal };
        self.forget_requests_at(shard, |of| *of == origin);
    }

    /// Ends commands that wait for keys of several shards, with this reply or that of a timeout;
    /// true if there was one. One that was just woken may still find something, or else ends then.
    pub(crate) fn end_transactions(
        &mut self,
        which: impl Fn(&TransactionRequest) -> bool,
        reply: Option<&[u8]>,
    ) -> bool {
        let end = |what: &mut TransactionRequest| {
            what.until = 0;
            what.in_vain = reply.map(<[u8]>::to_vec).or(what.in_vain.take());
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

    /// Ends those whose time is over.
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

    /// Tells the worker of a client that its command may wait for long.
    pub(crate) fn tell_that_it_waits(&mut self, origin: Origin) {
        match origin {
            Origin::Slot { conn, slot } => self.on_waits(self.id, conn, slot),
            Origin::Remote { worker, conn, slot } => {
                self.turn.send(worker, Message::Waits { conn, slot });
            }
            _ => {}
        }
    }

    /// A command of a client of this worker waits at another one, or here.
    pub(crate) fn on_waits(&mut self, from: WorkerId, id: ConnId, slot: u64) {
        match self.clients.connected.get_mut(&id) {
            Some(client) if client.conn.parked == Some(Parked::Soon(slot)) => {
                client.conn.parked = Some(Parked::Slot(slot));
                self.close_if_ended(id);
            }
            Some(_) => {}
            // It left while its command was on its way there.
            None if from == self.id => self.forget_client(from, id),
            None => self.turn.send(from, Message::Gone { conn: id }),
        }
    }
}

impl TransactionRequest {
    /// The reply when its time is over.
    pub(crate) fn in_vain(&self, why: &str) -> Vec<u8> {
        self.in_vain.clone().unwrap_or_else(|| replies::error(why))
    }
}
