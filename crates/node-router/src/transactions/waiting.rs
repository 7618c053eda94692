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
//! - *A client that has left gets nothing*: its command aborts at any point before the decision.
//! - *The timeout ends every wait*, also that for a lock. An attempt that has its locks completes:
//!   in a long queue every lock goes to a command near its timeout, so none would ever commit.
//! - *Nil is final*: it is sent only when no request of the command can commit.

use crate::forwarding::{forget_requests_at, on_withdrawal};
use crate::host::RouterHost;
use crate::transactions::driver::{
    Next, Stage, Transaction, continue_transaction, run_internal_request,
};
use quorate_base::codec::Reader;
use quorate_base::{Millis, ShardId};
use quorate_data::Spec;
use quorate_data::command::Wait;
use quorate_data::timeout;
use quorate_data::value::entry::Kind;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_executor::locks::admission::AWAIT;
use quorate_node_executor::participant::answers::tokens_of;
use quorate_node_executor::read_set::Again;
use quorate_node_executor::writable::READ_ONLY;
use quorate_node_executor::writable::STOPPING;
use quorate_protocol::blocking::WaitLimits;
use quorate_protocol::ids::{ConnId, WorkerId, home};
use quorate_protocol::message::{
    CancelledRequest, Message, Requested, TransactionRequest, Withdrawal,
};
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::message::{Body, Cancel};
use quorate_protocol::replies;
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_resp::Proto;

impl Transaction {
    /// Switches to blocking after a consistent read has found nothing.
    pub(crate) fn begin_to_wait(&mut self, (args, _): Again) {
        self.reset_attempt();
        if let Some(whole) = &mut self.what.division.whole {
            whole.commands = vec![args];
        }
        let limits = self.what.limits.as_mut().expect("a command that blocks has a timeout");
        limits.on_blocked();
    }

    /// Makes the next attempt optimistic, and lets it run at its own time, which XREADGROUP stores.
    pub(crate) fn reset_attempt(&mut self) {
        (self.looks, self.widened, self.patient, self.outcome) = (0, 0, false, None);
        if let Some(whole) = &mut self.what.division.whole {
            whole.chance = None;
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

/// Asks the command's shards to reply when one of its keys changes.
pub(crate) fn await_change(
    worker: &mut Stack<impl RouterHost>,
    number: u64,
    transaction: &mut Transaction,
) -> Next {
    let (Stage::Looking { seen, .. } | Stage::Checking { seen, .. }) = &transaction.stage else {
        return Next::Look;
    };
    if !transaction.what.may_wait(worker.cx.turn.now.mono) {
        return Next::Look;
    }
    if worker.cx.stopping {
        return Next::Answer(replies::error(STOPPING));
    }
    let division = &transaction.what.division;
    let whole = division.whole.as_ref().expect("only commands on a read set can block");
    let command = whole.commands[0].slices();
    let Some(Command::Data(spec)) = worker.cx.commands.get(command[0]) else { return Next::Look };
    if let Some(ids) = timeout::position(spec, &command)
        && transaction.what.origin.reply_id().is_some()
    {
        worker
            .cx
            .turn
            .replies
            .push((transaction.what.origin, ShardAnswer::Position(&ids).encode()));
    }
    let (kind, only_first) = awaited(spec);
    let mut queries = Vec::new();
    for (&shard, part) in &division.parts {
        let mut tokens = Reader::new(tokens_of(&seen[&shard]));
        let mut args = vec![AWAIT.to_vec(), kind.into()];
        for key in worker.cx.commands.keys_of_part(part) {
            let (Some(live), Some(token)) = (tokens.u8(), tokens.varint()) else { break };
            if !only_first || key == command[1] {
                let numbers = [u64::from(live), token].map(|n| n.to_string().into_bytes());
                args.push(key);
                args.extend(numbers);
            }
        }
        if args.len() > 2 {
            queries.push((shard, quorate_protocol::plan::args_of(&args)));
        }
    }
    drop(command);
    // Blocking may have brought the deadline forward.
    let due = transaction.what.limits.and_then(|limits| limits.next_limit(worker.cx.turn.now.mono));
    worker.router.transactions.set_due(number, transaction, due);
    worker.router.transactions.rounds += 1;
    let round = worker.router.transactions.rounds;
    let shards = queries.iter().map(|(shard, _)| *shard).collect();
    transaction.stage = Stage::Awaiting { round, shards };
    worker.cx.metrics.stats.blocked += 1;
    for (shard, args) in queries {
        let internal = InternalRequest::Awaited { transaction: number, round, shard };
        let origin = Origin::InternalRequest { worker: worker.cx.id, internal };
        let (proto, body) = (Proto::Resp2, Body::Command(args));
        // Send immediately, so that a cancellation cannot overtake it.
        run_internal_request(worker, Requested { shard, origin, proto, body });
    }
    Next::Wait
}

/// Handles a shard's change notification or error.
pub fn on_awaited(
    worker: &mut Stack<impl RouterHost>,
    number: u64,
    round: u64,
    shard: ShardId,
    reply: Vec<u8>,
) {
    let running = &mut worker.router.transactions.running;
    let is_awaited = |transaction: &mut Transaction| matches!(transaction.stage, Stage::Awaiting { round: of, .. } if of == round);
    if !running.get_mut(&number).is_some_and(is_awaited) {
        // Another shard was faster, so release this shard's offer.
        return cancel_internal_request(
            worker,
            shard,
            InternalRequest::Awaited { transaction: number, round, shard },
        );
    }
    let transaction = running.remove(&number).expect("it was just seen");
    end_awaiting(worker, number, &transaction, Some(shard));
    let next = if reply.starts_with(b"-") { Next::Answer(reply) } else { Next::Look };
    continue_transaction(worker, number, transaction, next);
}

/// Cancels the await requests at all shards but `answered`.
fn end_awaiting(
    worker: &mut Stack<impl RouterHost>,
    number: u64,
    transaction: &Transaction,
    answered: Option<ShardId>,
) {
    let Stage::Awaiting { round, shards } = &transaction.stage else { return };
    worker.cx.metrics.stats.blocked -= 1;
    for &shard in shards.iter().filter(|shard| Some(**shard) != answered) {
        cancel_internal_request(
            worker,
            shard,
            InternalRequest::Awaited { transaction: number, round: *round, shard },
        );
    }
}

/// Cancels an internal request, or its offer if it was answered.
fn cancel_internal_request(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    internal: InternalRequest,
) {
    let (worker_id, unneeded) =
        (home(shard, worker.cx.config.workers), CancelledRequest { shard, internal });
    if worker_id == worker.cx.id {
        forget_internal_request(worker, worker_id, &unneeded);
    } else {
        worker.cx.turn.send(worker_id, Message::CancelInternal(unneeded));
    }
}

/// Drops a worker's internal request from the shard's gateway.
pub fn forget_internal_request(
    worker: &mut Stack<impl RouterHost>,
    worker_id: WorkerId,
    unneeded: &CancelledRequest,
) {
    let &CancelledRequest { shard, internal } = unneeded;
    let origin = Origin::InternalRequest { worker: worker_id, internal };
    forget_requests_at(worker, shard, |of| *of == origin);
}

/// Ends the matching transactions with `reply`. One whose decision is under way may still commit.
pub fn end_transactions(
    worker: &mut Stack<impl RouterHost>,
    which: impl Fn(&TransactionRequest) -> bool,
    reply: &[u8],
) {
    restrict_transactions(worker, which, |what| interrupt(what, reply));
}

/// Ends a transaction that was accepted before the cluster followed Redis, if it may write or block.
pub fn fence(what: &mut TransactionRequest) {
    if what.limits.is_some() {
        interrupt(what, &replies::error(replies::UNBLOCKED));
    } else if what.division.writes {
        interrupt(what, &replies::error(READ_ONLY));
    }
}

/// Applies [`fence`] to the transactions of this worker.
pub fn fence_transactions(worker: &mut Stack<impl RouterHost>) {
    restrict_transactions(worker, |what| what.origin.client().is_some(), fence);
}

/// Makes a transaction end with `reply` instead of starting another attempt.
fn interrupt(what: &mut TransactionRequest, reply: &[u8]) {
    what.until = 0;
    what.limit(WaitLimits::expire);
    if what.interruption.is_none() || !replies::is_restart(reply) {
        what.interruption = Some(reply.to_vec());
    }
}

/// Cancels the blocking command of a client that has left.
pub(crate) fn cut_off_transactions(
    worker: &mut Stack<impl RouterHost>,
    client: ConnId,
    cutoff: Millis,
) {
    restrict_transactions(
        worker,
        |what| what.limits.is_some() && what.origin.client() == Some(client),
        |what| what.limit(|limits| limits.on_departure(cutoff)),
    );
}

/// Tightens the limits of the matching transactions, wherever they wait.
fn restrict_transactions(
    worker: &mut Stack<impl RouterHost>,
    which: impl Fn(&TransactionRequest) -> bool,
    mut restrict: impl FnMut(&mut TransactionRequest),
) {
    let transactions = &mut worker.router.transactions;
    let waiting = transactions.moved.iter_mut().chain(&mut transactions.behind);
    let resharded = transactions.resharded.values_mut().flat_map(|kept| kept.values_mut());
    waiting.chain(resharded).filter(|what| which(what)).for_each(&mut restrict);
    let running = transactions.running.extract_if(.., |_, it| which(&it.what));
    for (number, mut transaction) in running.collect::<Vec<_>>() {
        restrict(&mut transaction.what);
        if matches!(transaction.stage, Stage::Awaiting { .. }) {
            enforce_limits(worker, number, transaction);
            continue;
        }
        // Its requests may still be in this worker's queue, where a withdrawal would miss them.
        let due = transaction.what.limits.map(|_| worker.cx.turn.now.mono);
        worker.router.transactions.set_due(number, &mut transaction, due);
        worker.router.transactions.running.insert(number, transaction);
    }
}

/// Handles the blocking commands that have reached a limit.
pub fn time_out_transactions(worker: &mut Stack<impl RouterHost>) {
    while let Some(&(at, number)) = worker.router.transactions.due.first()
        && at <= worker.cx.turn.now.mono
    {
        let transaction = worker.router.transactions.running.remove(&number);
        enforce_limits(worker, number, transaction.expect("an ended transaction is not due"));
    }
}

/// Ends whatever a blocking command waits for, after its timeout or its client's departure.
fn enforce_limits(worker: &mut Stack<impl RouterHost>, number: u64, mut transaction: Transaction) {
    let now = worker.cx.turn.now.mono;
    let limits = transaction.what.limits.expect("only blocking commands have limits");
    worker.router.transactions.set_due(number, &mut transaction, limits.next_limit(now));
    let is_over = limits.is_over(now);
    let next = match transaction.stage {
        Stage::Awaiting { .. } => {
            end_awaiting(worker, number, &transaction, None);
            Next::Look
        }
        // Reads consume nothing, so their replies are not awaited.
        Stage::Looking { .. } | Stage::Checking { .. } | Stage::Naming if is_over => Next::Look,
        _ => {
            if is_over || transaction.patient {
                withdraw_requests(worker, number, &transaction);
            }
            Next::Wait
        }
    };
    continue_transaction(worker, number, transaction, next);
}

/// Takes the requests of a blocking command out of the queues for locks and leaders. The attempt
/// aborts if any was still queued.
pub(crate) fn withdraw_requests(
    worker: &mut Stack<impl RouterHost>,
    number: u64,
    transaction: &Transaction,
) {
    let Some(limits) = transaction.what.limits else { return };
    let client = transaction.client();
    let part = |shard| (shard, InternalRequest::Part { transaction: number, shard, client });
    let requests = match &transaction.stage {
        Stage::Preparing(preparing) => preparing.held.iter().copied().map(part).collect(),
        Stage::Deciding { .. } => vec![part(transaction.what.division.coordinator())],
        Stage::Taking { shard: Some(shard), .. } => {
            vec![(*shard, InternalRequest::Taken { transaction: number, client })]
        }
        _ => Vec::new(),
    };
    let mut cancellation = limits.cancellation(worker.cx.turn.now.mono);
    if matches!(transaction.stage, Stage::Taking { is_coordinated: true, .. })
        && transaction.what.is_cancelled(worker.cx.turn.now.mono)
    {
        // This also stops a batch that has started.
        cancellation.how = Cancel::TimeOut;
    }
    for (shard, internal) in requests {
        let origin = Origin::InternalRequest { worker: worker.cx.id, internal };
        let withdrawal = Withdrawal { shard, origin, cancellation };
        match home(shard, worker.cx.config.workers) {
            worker_id if worker_id == worker.cx.id => on_withdrawal(worker, &withdrawal),
            worker_id => worker.cx.turn.send(worker_id, Message::Withdraw(Box::new(withdrawal))),
        }
    }
}

/// Notifies the client's worker that the command has blocked.
pub(crate) fn report_blocked<H: RouterHost>(worker: &mut Stack<H>, origin: Origin) {
    match origin {
        Origin::Reply { conn, reply_id } => H::on_blocked(worker, conn, reply_id),
        Origin::Remote { worker: worker_id, conn, reply_id } => {
            worker.cx.turn.send(worker_id, Message::Waits { conn, reply_id });
        }
        _ => {}
    }
}
