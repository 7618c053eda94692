//! Batches concurrent multi-shard scripts at the client's node, where no coordinator does,
//! as in eventual spaces.
//!
//! The scripts of a job queue or rate limiter reuse a few keys and would conflict as separate
//! transactions. Scripts whose first keys share a shard therefore join one *script queue* (`line`
//! in the code). While one transaction runs, the others wait. Consecutive scripts of the same user
//! then execute on one read set and commit together, and each client gets its own reply.
//!
//! Pipelined scripts execute in order. If a batch cannot commit, its scripts are retried
//! individually, so that one cannot fail the others. Batches of different nodes conflict like any
//! transactions.

use crate::handlers::driver;
use crate::host::RouterHost;
use crate::transactions::driver::{
    Driver, Transaction, begin_transaction, hand_to_pipeline, is_for_coordinator,
};
use quorate_base::ShardId;
use quorate_base::rare::RarePath;
use quorate_data::command::flag;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_executor::read_set::stopwatch::Stopwatch;
use quorate_node_executor::script::calls::user_of_call;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_protocol::message::TransactionRequest;
use quorate_protocol::parts::members_of;
use quorate_protocol::plan::{BatchMember, ReadSetCommands};
use quorate_protocol::replies;
use quorate_protocol::request::{Args, InternalRequest, Origin};
use quorate_resp::{ErrorCode, Proto, take_value};
use std::collections::{BTreeMap, VecDeque};

/// Scripts in one batch.
/// At the bound: the rest go into the next batch.
const TOGETHER_MAX: usize = 64;

/// The initial batch size.
const TOGETHER_FIRST: usize = 8;

/// The script queues, by shard of the first key. A queue exists while one of its transactions runs.
#[derive(Debug)]
pub struct ScriptQueues {
    /// The current batch size.
    count: usize,
    waiting: BTreeMap<ShardId, VecDeque<TransactionRequest>>,
    /// Queues whose next batch may begin.
    pub(crate) free: Vec<ShardId>,
}

impl Default for ScriptQueues {
    fn default() -> Self {
        Self { count: TOGETHER_FIRST, waiting: BTreeMap::new(), free: Vec::new() }
    }
}

impl ScriptQueues {
    /// Adapts the batch size to the last batch's duration.
    pub(crate) fn learn(&mut self, taken: &Stopwatch) {
        self.count =
            if taken.is_quick() { 2 * self.count } else { self.count / 2 }.clamp(1, TOGETHER_MAX);
    }

    pub(crate) fn waiting(&self) -> impl Iterator<Item = &TransactionRequest> {
        self.waiting.values().flatten()
    }
}

/// The restricted user on whose behalf a script executes; none for a user who may do everything.
fn user_of(what: &TransactionRequest) -> Option<Vec<u8>> {
    user_of_call(what.division.whole.as_ref()?.commands.first()?)
}

/// Begins a transaction, or appends it to its script queue if that is busy.
pub(crate) fn enter_line(worker: &mut Stack<impl RouterHost>, what: TransactionRequest) {
    if is_for_coordinator(&worker.cx, &what) {
        return hand_to_pipeline(worker, what);
    } else if let Some(line) = driver(worker).line_of(&what) {
        let lines = &mut worker.router.transactions.lines.waiting;
        if let Some(waiting) = lines.get_mut(&line) {
            return waiting.push_back(what);
        }
        lines.insert(line, VecDeque::new());
    }
    begin_transaction(worker, what);
}

/// Begins the next batch of a script queue.
pub(crate) fn begin_next_in(worker: &mut Stack<impl RouterHost>, line: ShardId) {
    let ScriptQueues { count: most, waiting: lines, .. } = &mut worker.router.transactions.lines;
    let (most, Some(waiting)) = (*most, lines.get_mut(&line)) else { return };
    let is_alone =
        |what: &TransactionRequest| what.division.whole.as_ref().is_none_or(|whole| whole.is_alone);
    // Each client can ask for the replies of the whole batch.
    let user = waiting.front().and_then(user_of);
    let may_join = |what: &&TransactionRequest| !is_alone(what) && user_of(what) == user;
    let count = waiting.iter().take(most).take_while(may_join).count();
    let mut next: Vec<TransactionRequest> =
        waiting.drain(..count.max(1).min(waiting.len())).collect();
    // Extend the deadlines while the queue progresses.
    let until = worker.cx.turn.now.mono + REQUEST_MS;
    next.iter_mut().for_each(|what| what.until = what.until.max(until));
    match next.len() {
        0 => _ = lines.remove(&line),
        1 => begin_transaction(worker, next.remove(0)),
        _ => begin_shared(worker, line, next),
    }
}

fn begin_shared(worker: &mut Stack<impl RouterHost>, line: ShardId, all: Vec<TransactionRequest>) {
    worker.cx.turn.mark(RarePath::ScriptsTogether);
    let until = all.iter().map(|what| what.until).max().expect("there are several");
    let mut shared = ReadSetCommands { coordinator: Some(line), ..ReadSetCommands::default() };
    for &TransactionRequest { origin, proto, ref division, until, .. } in &all {
        let whole = division.whole.as_ref().expect("a script has a read set");
        shared.commands.extend_from_slice(&whole.commands);
        shared.more.extend(whole.more.iter().cloned());
        shared.members.push(BatchMember { origin, proto, until, more: whole.more.clone() });
    }
    let internal = InternalRequest::Nothing;
    let origin = Origin::InternalRequest { worker: worker.cx.id, internal };
    match driver(worker).plan_read_set(shared) {
        Ok(division) => begin_transaction(
            worker,
            TransactionRequest::new(origin, Proto::Resp2, division, until),
        ),
        // A rule that rejects the batch may admit some or all of its scripts.
        Err(_) => {
            driver(worker).retry_alone(line, all);
            worker.router.transactions.lines.free.push(line);
        }
    }
}

impl Driver<'_> {
    /// Whether this is a single script, which may share a transaction with others.
    pub(crate) fn is_lone_script(&self, whole: &ReadSetCommands) -> bool {
        let is_script = |name| matches!(self.commands.get(name), Some(Command::Data(spec)) if spec.flags & flag::SCRIPT != 0);
        !whole.exec && matches!(&whole.commands[..], [args] if is_script(args.first()))
    }

    /// Returns the request's script queue, if any.
    pub(crate) fn line_of(&self, what: &TransactionRequest) -> Option<ShardId> {
        let whole = what.division.whole.as_ref()?;
        let stands = what.is_shared() || self.is_lone_script(whole);
        stands.then(|| what.division.coordinator())
    }

    /// Distributes a batch's replies, or requeues its scripts individually.
    pub(crate) fn answer_members(&mut self, transaction: Transaction, reply: &[u8]) {
        let batch = transaction.what.division.whole.expect("a script has a read set");
        let all = members_of(reply);
        let mut rest = all.map_or(&[][..], |(_, members)| members);
        let is_known = all.is_some() || ErrorCode::Unknown.matches(reply);
        let mut retries = Vec::new();
        for (args, member) in batch.commands.into_iter().zip(batch.members) {
            self.transactions.note_end(member.origin);
            // Planning may fail, so it is only for scripts that have not executed.
            if is_known || self.turn.now.mono >= member.until {
                let own = take_value(&mut rest).ok().flatten().unwrap_or(reply);
                self.turn.replies.push((member.origin, own.to_vec()));
            } else {
                retries.extend(self.plan_alone(args, member, batch.coordinator));
            }
        }
        self.retry_alone(transaction.line.expect("a batch heads its queue"), retries);
    }

    /// Requeues scripts to run individually; at the front, to preserve pipeline order.
    fn retry_alone(&mut self, line: ShardId, scripts: Vec<TransactionRequest>) {
        let Some(waiting) = self.transactions.lines.waiting.get_mut(&line) else { return };
        for mut what in scripts.into_iter().rev() {
            what.division.whole.as_mut().expect("a script has a read set").is_alone = true;
            waiting.push_front(what);
        }
    }

    /// Replans a transaction whose keys have migrated, and everything queued behind it.
    pub(crate) fn move_line(&mut self, line: ShardId, what: TransactionRequest) {
        let first = if what.is_shared() { self.split_batch(what) } else { vec![what] };
        let waiting = self.transactions.lines.waiting.remove(&line);
        let all = first.into_iter().chain(waiting.into_iter().flatten());
        self.transactions.moved.extend(all);
    }

    /// Splits a batch that has not executed into one transaction per script.
    fn split_batch(&mut self, what: TransactionRequest) -> Vec<TransactionRequest> {
        let batch = what.division.whole.expect("a script has a read set");
        let scripts = batch.commands.into_iter().zip(batch.members);
        scripts
            .filter_map(|(args, member)| self.plan_alone(args, member, batch.coordinator))
            .collect()
    }

    /// Plans one script of a batch without the others' keys, or rejects it.
    fn plan_alone(
        &mut self,
        args: Args,
        BatchMember { origin, proto, until, more }: BatchMember,
        coordinator: Option<ShardId>,
    ) -> Option<TransactionRequest> {
        let commands = vec![args];
        let one = ReadSetCommands {
            commands,
            more,
            coordinator,
            is_alone: true,
            ..ReadSetCommands::default()
        };
        match self.plan_read_set(one) {
            Ok(division) => Some(TransactionRequest::new(origin, proto, division, until)),
            Err(text) => {
                self.turn.replies.push((origin, replies::error(&text)));
                None
            }
        }
    }
}
