//! The state machine that drives a transaction from the client's node. [`crate::transactions`]
//! describes the protocol.

use crate::coordinator::choice;
use crate::division::replan_division;
use crate::eventual::sessions::note_session_request;
use crate::forwarding::{on_client_request, on_named_request};
use crate::gateway::is_same_client;
use crate::handlers::driver;
use crate::host::RouterHost;
use crate::rerouting::{keep_early, request_elsewhere};
use crate::router::ShardRoute;
use crate::transactions::listings;
use crate::transactions::multi_pop::{take_whole, takes_at_coordinator};
use crate::transactions::one_by_one::OneByOne;
use crate::transactions::one_by_one::handler::on_step_answer;
use crate::transactions::order::handler::{begin_next_of, note_departure};
use crate::transactions::order::{Departed, take_in_order};
use crate::transactions::read_set_rounds::{Outcome, execute_together};
use crate::transactions::resharded::Parted;
use crate::transactions::resharded::handler::resume_resharded;
use crate::transactions::script_batches::{ScriptQueues, begin_next_in, enter_line};
use crate::transactions::waiting::{await_change, fence, report_blocked, withdraw_requests};
use quorate_base::codec::{Reader, put_varint};
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_cluster::config::Config;
use quorate_data::command::Wait;
use quorate_data::events::Classes;
use quorate_data::prepared::TransactionId;
use quorate_data::requests::RequestId;
use quorate_log::raft::FAR_MS;
use quorate_node_context::command::{Command, Commands};
use quorate_node_context::context::Context;
use quorate_node_context::functions::instances::ExecutionId;
use quorate_node_context::links::Links;
use quorate_node_context::per_shard::PerShard;
use quorate_node_context::redis_sync::RedisSync;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_node_executor::participant::answers::{replies_of, tokens_of};
use quorate_node_executor::shard_list::has_key_patterns;
use quorate_node_executor::timeouts::{REQUEST_MS, extra_timeout_ms};
use quorate_node_replica::shards::Shards;
use quorate_protocol::blocking::WaitLimits;
use quorate_protocol::ids::{ConnId, WorkerId, home};
use quorate_protocol::message::{Message, Requested, Returned, TransactionRequest};
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::{Division, Part, ReadSetCommands, Replies, args_of};
use quorate_protocol::replies;
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_resp::{ErrorCode, Proto, Reply};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Optimistic attempts of a distributed transaction.
/// At the bound: the keys are locked.
pub(crate) const LOOKS_MAX: u32 = 3;

/// The interval between attempts to replan held transactions.
const REPLAN_MS: Millis = 250;

/// Whether keys exist, and their tokens.
pub(crate) type Versions = BTreeMap<Vec<u8>, (bool, u64)>;

/// The transactions that this worker drives.
#[derive(Debug, Default)]
pub struct Transactions {
    pub(crate) running: BTreeMap<u64, Transaction>,
    last: u64,
    /// Scripts on the same keys.
    pub(crate) lines: ScriptQueues,
    /// Transactions to replan after a migration.
    pub(crate) moved: Vec<TransactionRequest>,
    /// Transactions queued behind another of the same client. A client normally has only one, but a
    /// split can spread its pipelined scripts over several queues.
    pub(crate) behind: Vec<TransactionRequest>,
    pub(crate) departed: Departed,
    pub(crate) resharded: Parted,
    /// When `moved` and `resharded` were last replanned.
    replanned_at: Millis,
    /// Clients whose next transaction may begin.
    pub(crate) ended: Vec<Origin>,
    /// When blocking commands reach their next limit.
    pub(crate) due: BTreeSet<(Millis, u64)>,
    /// The number of the latest round of change notifications.
    pub(crate) rounds: u64,
}

impl Transactions {
    /// Returns when to replan the held transactions, if there are any. A static cluster has them
    /// too: a shard returns a resent request whose id it has voided.
    pub(crate) fn replan_deadline(&self) -> Option<Millis> {
        let is_holding = !self.moved.is_empty() || !self.resharded.is_empty();
        is_holding.then_some(self.replanned_at + REPLAN_MS)
    }

    /// Sets when a transaction is next checked against its limits.
    pub(crate) fn set_due(
        &mut self,
        number: u64,
        transaction: &mut Transaction,
        at: Option<Millis>,
    ) {
        if let Some(before) = std::mem::replace(&mut transaction.due, at) {
            self.due.remove(&(before, number));
        }
        self.due.extend(at.map(|at| (at, number)));
    }

    /// Records that a transaction has ended, so that the client's next one can begin.
    pub(crate) fn note_end(&mut self, origin: Origin) {
        if !self.behind.is_empty() || !self.moved.is_empty() {
            self.ended.push(origin);
        }
    }

    pub(crate) fn check_invariants(&self) {
        let timers = self.running.iter().filter_map(|(&number, it)| Some((it.due?, number)));
        assert_eq!(self.due, BTreeSet::from_iter(timers), "the timers of transactions are stale");
    }
}

#[derive(Debug)]
pub struct Transaction {
    pub(crate) what: TransactionRequest,
    /// The script queue that this transaction heads.
    pub(crate) line: Option<ShardId>,
    pub(crate) looks: u32,
    /// How often its scripts have shown that they need further keys.
    pub(crate) widened: u32,
    /// Wait for locks instead of aborting. A read set is then locked before it is fetched.
    pub(crate) patient: bool,
    /// Lock strictly one shard at a time. Set after a conflict despite holding the first shard.
    orderly: bool,
    /// Key versions at the last read.
    pub(crate) versions: Versions,
    /// Shard replies that the next read can reuse.
    pub(crate) still_seen: BTreeMap<ShardId, Vec<u8>>,
    pub(crate) stage: Stage,
    /// The result of executing on the read set.
    pub(crate) outcome: Option<Outcome>,
    /// The execution that has taken effect.
    committed: Option<ExecutionId>,
    /// Its entry in [`Transactions::due`].
    pub(crate) due: Option<Millis>,
}

#[derive(Debug)]
pub(crate) enum Stage {
    /// Reading values and versions.
    Looking {
        seen: BTreeMap<ShardId, Vec<u8>>,
        missing: usize,
    },
    /// Validating the versions.
    Checking {
        seen: BTreeMap<ShardId, Vec<u8>>,
        missing: usize,
        same: bool,
    },
    /// Blocked until a shard reports a key change for this round.
    Awaiting {
        round: u64,
        shards: Vec<ShardId>,
    },
    /// A request to `shard`, or else a nested transaction, is popping an element.
    Taking {
        shard: Option<ShardId>,
        /// The shard coordinates the request.
        is_coordinated: bool,
    },
    /// Waits for a command over all keys.
    Listing,
    /// Executing without atomicity, because a shard is eventual.
    OneByOne(OneByOne),
    /// Opening a session with the coordinator to obtain a request id.
    Naming,
    Preparing(Preparing),
    /// The coordinator decides.
    Deciding {
        id: RequestId,
        held: Vec<ShardId>,
    },
}

#[derive(Debug)]
pub(crate) struct Preparing {
    id: RequestId,
    /// Shards not yet asked.
    left: VecDeque<ShardId>,
    missing: usize,
    /// Shards that may hold locks.
    pub(crate) held: Vec<ShardId>,
    pub(crate) replies: Replies,
    reason: Option<AbortReason>,
}

/// Why a transaction does not commit.
#[derive(Debug)]
pub(crate) enum AbortReason {
    /// A conflict: retry.
    Busy,
    /// Keys are migrating: replan.
    Moved,
    /// The command must block until its keys change.
    Nothing,
    /// Send this reply to the client.
    Answer(Vec<u8>),
}

/// The driver's next step.
pub(crate) enum Next {
    Wait,
    /// Wait for its keys to change.
    Await,
    /// Execute on the fetched read set.
    Execute,
    Look,
    Check,
    Name,
    Ask(ShardId),
    Decide,
    Abort(AbortReason),
    Replan,
    Answer(Vec<u8>),
}

/// Returns the reply when no further attempt may begin. Nil tells a stream's reader that it has
/// caught up, so a read that has never found its streams empty fails with `why` instead.
pub(crate) fn give_up(
    request: &TransactionRequest,
    commands: &Commands,
    now: Millis,
    why: &str,
) -> Vec<u8> {
    let first = request.division.whole.as_ref().and_then(|whole| whole.commands.first());
    let command = first.and_then(|args| commands.get(args.first()));
    let reads = matches!(command, Some(Command::Data(spec)) if spec.wait == Some(Wait::ToRead));
    if reads
        && !request.has_blocked()
        && request.interruption.is_none()
        && !request.is_cancelled(now)
    {
        replies::error(why)
    } else {
        request.late_reply(now, why)
    }
}

impl Transaction {
    /// Handles a shard's reply and returns the next step.
    fn on_answer(&mut self, shard: ShardId, mut reply: Vec<u8>) -> Next {
        if self.what.limits.is_some() && replies::is_unblocked(&reply) {
            // The part was withdrawn before it executed.
            self.what.limit(WaitLimits::end_attempts);
            reply = ShardAnswer::Busy.encode();
        }
        let (division, answer) = (&self.what.division, ShardAnswer::decode(&reply));
        match &mut self.stage {
            Stage::Looking { .. } | Stage::Checking { .. } if answer == ShardAnswer::Moved => {
                Next::Replan
            }
            // This request only opens the session, so retrying is safe.
            Stage::Naming if ErrorCode::Unknown.matches(&reply) => Next::Name,
            Stage::Looking { .. } | Stage::Checking { .. } | Stage::Naming
                if matches!(answer, ShardAnswer::Error(..)) =>
            {
                Next::Answer(reply)
            }
            Stage::Looking { seen, missing } => {
                seen.insert(shard, reply);
                *missing -= 1;
                if *missing > 0 {
                    return Next::Wait;
                }
                if !division.watching.is_empty() {
                    return Next::Answer(tokens_in_order(&division.watching, seen));
                }
                let changed = seen.iter().any(|(shard, seen)| {
                    !begins_with(tokens_of(seen), &division.parts[shard].watched)
                });
                match (changed, &division.whole) {
                    (true, _) => Next::Answer(self.aborted()),
                    (false, Some(_)) => Next::Execute,
                    (false, None) => Next::Check,
                }
            }
            Stage::Checking { seen, missing, same } => {
                *same &= seen.get(&shard).is_some_and(|seen| tokens_of(seen) == &reply[1..]);
                *missing -= 1;
                if *missing > 0 {
                    return Next::Wait;
                }
                if !*same {
                    self.what.limit(WaitLimits::on_conflict);
                    return self.retry_after_conflict();
                }
                self.resume_seen()
            }
            Stage::OneByOne(_) | Stage::Awaiting { .. } | Stage::Taking { .. } | Stage::Listing => {
                Next::Wait
            }
            Stage::Naming => Next::Name,
            Stage::Preparing(preparing) => {
                let reason = preparing.take(shard, reply, division);
                if let Some(reason) = reason {
                    preparing.reason.get_or_insert(reason);
                }
                preparing.missing -= 1;
                if preparing.missing > 0 {
                    return Next::Wait;
                }
                let executed = division.whole.is_none() || self.outcome.is_some();
                match (preparing.reason.take(), preparing.left.pop_front()) {
                    (Some(AbortReason::Answer(reply)), _)
                        if ShardAnswer::decode(&reply) == ShardAnswer::Changed =>
                    {
                        Next::Abort(match self.outcome {
                            Some(_) => AbortReason::Busy,
                            None => AbortReason::Answer(self.aborted()),
                        })
                    }
                    (Some(reason), _) => Next::Abort(reason),
                    (None, Some(shard)) => Next::Ask(shard),
                    (None, None) if executed => Next::Decide,
                    (None, None) => Next::Execute,
                }
            }
            Stage::Deciding { .. } => self.on_decided(reply),
        }
    }

    /// Handles the coordinator's reply to the decision.
    fn on_decided(&mut self, reply: Vec<u8>) -> Next {
        match ShardAnswer::decode(&reply) {
            ShardAnswer::Busy => Next::Abort(AbortReason::Busy),
            ShardAnswer::Moved => Next::Abort(AbortReason::Moved),
            _ if self.outcome.is_none() && is_refusal(&reply, &self.what.division) => {
                Next::Abort(AbortReason::Answer(reply))
            }
            // If the outcome is unknown, the participants learn it from the coordinator.
            _ if self.outcome.is_none() => Next::Answer(reply),
            ShardAnswer::Changed => Next::Abort(AbortReason::Busy),
            ShardAnswer::Refused(reply) => Next::Abort(AbortReason::Answer(reply.to_vec())),
            ShardAnswer::Error(..) => Next::Answer(reply),
            _ => match self.take_committed().and_then(|outcome| outcome.again) {
                Some(again) => {
                    self.begin_to_wait(again);
                    Next::Look
                }
                None => Next::Answer(reply),
            },
        }
    }

    fn take_committed(&mut self) -> Option<Outcome> {
        self.outcome.take().inspect(|outcome| self.committed = Some(outcome.execution))
    }

    /// Continues after successful validation.
    fn resume_seen(&mut self) -> Next {
        if let Some(outcome) = self.take_committed() {
            let Some(again) = outcome.again else { return Next::Answer(outcome.reply) };
            self.begin_to_wait(again);
            return Next::Await;
        }
        let Stage::Checking { seen, .. } = &self.stage else { return Next::Wait };
        let replies = seen.iter().map(|(shard, seen)| (*shard, replies_of(seen, true)));
        Next::Answer(self.what.division.plan.compose(&replies.collect(), self.what.proto))
    }

    /// Retries after a conflict.
    fn retry_after_conflict(&mut self) -> Next {
        self.looks += 1;
        self.orderly |= self.patient;
        self.outcome = None;
        self.still_seen.clear();
        if let Some(whole) = &mut self.what.division.whole {
            whole.chance = None;
        }
        if self.looks < LOOKS_MAX {
            return Next::Look;
        }
        self.patient |= self.what.division.whole.is_some();
        Next::Name
    }

    /// Returns the shards to prepare next, and whether to wait for locks there. Competing
    /// transactions queue at the first shard, so the others are usually free, and preparing them in
    /// parallel saves a commit each. After a conflict the retry prepares them in order.
    fn next_to_prepare(&mut self, shard: ShardId) -> Vec<(ShardId, bool)> {
        let Stage::Preparing(preparing) = &mut self.stage else { return Vec::new() };
        if self.orderly {
            return vec![(shard, true)];
        }
        std::iter::once(shard).chain(preparing.left.drain(..)).map(|shard| (shard, false)).collect()
    }

    /// Returns the client, unless this is a batch from several clients.
    pub(crate) fn client(&self) -> Option<ConnId> {
        self.what.origin.client().filter(|_| !self.what.is_shared())
    }

    /// Returns the parts to commit.
    fn deal(&self) -> &Division {
        self.outcome.as_ref().map_or(&self.what.division, |outcome| &outcome.division)
    }

    /// The reply to EXEC when a watched key has changed.
    fn aborted(&self) -> Vec<u8> {
        let mut reply = Vec::new();
        Reply::new(&mut reply, self.what.proto).null_array();
        reply
    }
}

impl Preparing {
    /// Records a shard's vote. Returns the reason to abort, if any.
    fn take(&mut self, shard: ShardId, reply: Vec<u8>, division: &Division) -> Option<AbortReason> {
        match ShardAnswer::decode(&reply) {
            ShardAnswer::Held(_) => {
                let replies = replies_of(&reply, false);
                let refusal = replies.iter().find(|reply| is_refusal(reply, division)).cloned();
                self.replies.insert(shard, replies);
                // Inside MULTI, a failing command does not abort the others.
                return refusal.filter(|_| !division.plan.exec).map(AbortReason::Answer);
            }
            answer @ (ShardAnswer::Busy | ShardAnswer::Moved | ShardAnswer::Changed) => {
                if !self.replies.contains_key(&shard) {
                    self.held.retain(|held| *held != shard);
                }
                match answer {
                    ShardAnswer::Moved => return Some(AbortReason::Moved),
                    ShardAnswer::Changed => return Some(AbortReason::Answer(reply)),
                    _ => {}
                }
            }
            // The shard may have prepared, but this attempt will not commit.
            ShardAnswer::Error(ErrorCode::Unknown, _) => {}
            _ => return Some(AbortReason::Answer(reply)),
        }
        Some(AbortReason::Busy)
    }
}

/// Whether a coordinator's or participant's reply aborts the transaction.
fn is_refusal(reply: &[u8], division: &Division) -> bool {
    match reply.first() {
        Some(b'-') => !ErrorCode::Unknown.matches(reply),
        Some(b'*' | b'_') => {
            division.plan.exec && (reply.starts_with(b"*-1") || reply.starts_with(b"_"))
        }
        _ => division.all_or_none && reply == b":0\r\n",
    }
}

/// Whether these tokens begin with those that WATCH remembered.
pub(crate) fn begins_with(tokens: &[u8], watched: &[(Vec<u8>, bool, u64)]) -> bool {
    let mut reader = Reader::new(tokens);
    watched.iter().all(|(_, live, token)| {
        (reader.u8(), reader.varint()) == (Some(u8::from(*live)), Some(*token))
    })
}

/// The answer to WATCH: for each key, in order, the next token of its shard.
fn tokens_in_order(order: &[ShardId], seen: &BTreeMap<ShardId, Vec<u8>>) -> Vec<u8> {
    let mut readers: BTreeMap<ShardId, Reader<'_>> =
        seen.iter().map(|(shard, seen)| (*shard, Reader::new(tokens_of(seen)))).collect();
    let mut reply = ShardAnswer::Tokens(&[]).encode();
    for shard in order {
        let Some(reader) = readers.get_mut(shard) else { continue };
        if let (Some(live), Some(token)) = (reader.u8(), reader.varint()) {
            reply.push(live);
            put_varint(&mut reply, token);
        }
    }
    reply
}

/// Starts a distributed transaction for a request. `origin` is relative to this worker.
pub fn transaction_request(
    worker: &mut Stack<impl RouterHost>,
    origin: Origin,
    proto: Proto,
    division: Division,
) {
    let what = driver(worker).new_request(origin, proto, division);
    submit_transaction(worker, what);
}

/// Hands a transaction to the home of its coordinator. Its origin is relative to this worker.
pub fn submit_transaction(worker: &mut Stack<impl RouterHost>, mut what: TransactionRequest) {
    let worker_id = home(what.division.coordinator(), worker.cx.config.workers);
    what.origin = what.origin.seen_from(worker.cx.id, worker_id);
    if worker_id == worker.cx.id {
        on_transaction(worker, what);
    } else {
        worker.cx.turn.send(worker_id, Message::Transaction(Box::new(what)));
    }
}

/// Accepts a transaction whose coordinator's home is this worker.
pub fn on_transaction(worker: &mut Stack<impl RouterHost>, mut what: TransactionRequest) {
    let sync = &worker.cx.redis_sync;
    if sync.source().is_some()
        && sync.authority_of(what.origin, worker.cx.id) < sync.authority().number
    {
        // Its steps would carry this worker's newer authority.
        fence(&mut what);
    }
    if what.division.coordinator() as usize >= worker.replicas.shards.id_count() {
        return keep_early(worker, Message::Transaction(Box::new(what)));
    }
    if driver(worker).is_second(&what) {
        return worker.router.transactions.behind.push(what);
    }
    enter_line(worker, what);
}

/// Whether a client's request that took the unordered path can go to a coordinator after all.
pub(crate) fn is_for_coordinator(cx: &Context, what: &TransactionRequest) -> bool {
    let division = &what.division;
    what.origin.reply_id().is_some()
        && what.limits.is_none()
        && what.interruption.is_none()
        && division.watching.is_empty()
        && division.whole.as_ref().is_none_or(|whole| !whole.is_alone)
        && choice::may_coordinate(cx, &Vec::from_iter(division.parts.keys().copied()))
}

pub(crate) fn hand_to_pipeline(worker: &mut Stack<impl RouterHost>, what: TransactionRequest) {
    let TransactionRequest { origin, proto, division, .. } = what;
    let part = Part { watched: division.watched(), commands: division.commands() };
    let body = Body::Transact { exec: division.is_exec(), part };
    note_departure(worker, origin);
    worker.cx.turn.returned.push(Returned { origin, proto, body, answer: Vec::new() });
}

pub(crate) fn begin_transaction(worker: &mut Stack<impl RouterHost>, mut what: TransactionRequest) {
    if let Some(cutoff) = what.origin.client().and_then(|it| worker.router.departures.cutoff(it)) {
        what.limit(|limits| limits.on_departure(cutoff));
    }
    worker.router.transactions.last += 1;
    let number = worker.router.transactions.last;
    // An optimistic read would send `keymiss` events even if a watched key then aborts it.
    let parts = &what.division.parts;
    let locks = worker.replicas.shards.db.wanted_events().classes.has(Classes::MISS)
        && what.division.plan.exec
        && what.division.whole.is_none()
        && parts.values().any(|part| !part.watched.is_empty())
        && parts.keys().all(|shard| match worker.cx.topology.kind(*shard) {
            SpaceKind::Strong => true,
            SpaceKind::Eventual => false,
        });
    let rules = RuleCheck::local(&worker.cx.topology, &worker.cx.commands);
    let next = match rules.and_then(|rules| rules.check_transaction(&what.division).err()) {
        Some(text) => Next::Answer(replies::error(&text)),
        None if what.division.writes || locks => Next::Name,
        None => Next::Look,
    };
    let stage = Stage::Naming;
    let (looks, widened, patient, outcome) = (0, 0, false, None);
    let line = driver(worker).line_of(&what);
    let due = what.limits.and_then(|limits| limits.next_limit(worker.cx.turn.now.mono));
    let mut transaction = Transaction {
        what,
        line,
        looks,
        widened,
        patient,
        orderly: false,
        versions: Versions::new(),
        still_seen: BTreeMap::new(),
        stage,
        outcome,
        committed: None,
        due: None,
    };
    worker.router.transactions.set_due(number, &mut transaction, due);
    continue_transaction(worker, number, transaction, next);
}

pub fn on_participant_answer(
    worker: &mut Stack<impl RouterHost>,
    number: u64,
    shard: ShardId,
    reply: Vec<u8>,
) {
    if let Some(mut transaction) = worker.router.transactions.running.remove(&number) {
        let next = match transaction.stage {
            Stage::OneByOne(_) => on_step_answer(worker, number, &mut transaction, shard, reply),
            _ => {
                note_session_request(worker, transaction.what.origin, shard);
                transaction.on_answer(shard, reply)
            }
        };
        continue_transaction(worker, number, transaction, next);
    }
}

pub(crate) fn continue_transaction(
    worker: &mut Stack<impl RouterHost>,
    number: u64,
    mut transaction: Transaction,
    mut next: Next,
) {
    let now = worker.cx.turn.now.mono;
    if let Some(execution) = transaction.committed.take() {
        worker.cx.functions.commit_execution(execution);
    }
    loop {
        if matches!(next, Next::Answer(_) | Next::Replan) {
            worker.router.transactions.set_due(number, &mut transaction, None);
        }
        next = match next {
            Next::Wait => break,
            Next::Answer(reply) if transaction.what.is_shared() => {
                worker.router.transactions.lines.free.extend(transaction.line);
                return driver(worker).answer_members(transaction, &reply);
            }
            Next::Answer(reply) => {
                worker.router.transactions.lines.free.extend(transaction.line);
                let origin = transaction.what.origin;
                // A leader's request for a restart must not undo another interruption.
                let interruption =
                    transaction.what.interruption.filter(|_| replies::is_restart(&reply));
                worker.cx.turn.replies.push((origin, interruption.unwrap_or(reply)));
                // Starting the next one here could recurse through a long pipeline of expired
                // requests.
                return worker.router.transactions.note_end(origin);
            }
            Next::Replan => {
                worker.cx.turn.mark(RarePath::TransactionMoved);
                if let Some(line) = transaction.line {
                    return driver(worker).move_line(line, transaction.what);
                }
                let (origin, transactions) =
                    (transaction.what.origin, &mut worker.router.transactions);
                transactions.moved.push(transaction.what);
                let of_it = |what: &mut TransactionRequest| is_same_client(what.origin, origin);
                let follow = transactions.behind.extract_if(.., of_it);
                return transactions.moved.extend(follow);
            }
            Next::Look | Next::Name if driver(worker).is_late(&transaction.what) => {
                let text = "TRYAGAIN timed out on conflicting commands or unreachable \
                         nodes; the command was not executed";
                Next::Answer(give_up(&transaction.what, &worker.cx.commands, now, text))
            }
            Next::Execute | Next::Ask(_) | Next::Decide if transaction.what.is_cancelled(now) => {
                let reply = transaction.what.unexecuted_reply();
                match transaction.stage {
                    Stage::Preparing(_) => Next::Abort(AbortReason::Answer(reply)),
                    _ => Next::Answer(reply),
                }
            }
            Next::Look | Next::Name if transaction.what.division.missing_listing().is_some() => {
                listings::fetch(worker, number, &mut transaction)
            }
            Next::Name | Next::Await if driver(worker).runs_one_by_one(&transaction) => {
                driver(worker).begin_one_by_one(number, &mut transaction)
            }
            Next::Name if takes_at_coordinator(&worker.cx, &transaction) => {
                take_whole(worker, number, &mut transaction)
            }
            Next::Look => driver(worker).read_all(number, &mut transaction),
            Next::Await => await_change(worker, number, &mut transaction),
            Next::Execute => execute_together(worker, number, &mut transaction),
            Next::Check => driver(worker).check_all(number, &mut transaction),
            Next::Name => driver(worker).name_transaction(number, &mut transaction),
            Next::Ask(shard) => {
                for (shard, patient) in transaction.next_to_prepare(shard) {
                    driver(worker).ask_to_prepare(number, &mut transaction, shard, patient);
                }
                Next::Wait
            }
            Next::Decide => ask_to_decide(worker, number, &mut transaction),
            Next::Abort(reason) => driver(worker).abort_transaction(&mut transaction, reason),
        };
    }
    let origin = transaction.what.origin;
    let awaits = matches!(transaction.stage, Stage::Awaiting { .. });
    worker.router.transactions.running.insert(number, transaction);
    if awaits {
        report_blocked(worker, origin);
    }
}

fn ask_to_decide(
    worker: &mut Stack<impl RouterHost>,
    number: u64,
    transaction: &mut Transaction,
) -> Next {
    let Stage::Preparing(preparing) = &mut transaction.stage else { return Next::Wait };
    let (id, held) = (preparing.id, std::mem::take(&mut preparing.held));
    let mut replies = std::mem::take(&mut preparing.replies);
    if transaction.outcome.is_some() {
        // The reply is already computed; the coordinator needs only the participants.
        replies = held.iter().map(|shard| (*shard, Vec::new())).collect();
    }
    let coordinator = transaction.what.division.coordinator();
    let division = transaction.deal();
    let part = division.parts.get(&coordinator).cloned().unwrap_or_default();
    let (plan, patient) = (division.plan.clone(), transaction.patient);
    let patient = patient && transaction.what.may_wait(worker.cx.turn.now.mono);
    let body = Body::Decide { patient, part, plan, replies };
    transaction.stage = Stage::Deciding { id, held };
    let (shard, client) = (coordinator, transaction.client());
    let origin =
        driver(worker).internal(InternalRequest::Part { transaction: number, shard, client });
    on_named_request(worker, coordinator, origin, transaction.what.proto, body, Some(id), None);
    if transaction.what.limits.is_some_and(|limits| limits.is_over(worker.cx.turn.now.mono)) {
        // The decision must not wait for a leader.
        withdraw_requests(worker, number, transaction);
    }
    Next::Wait
}

// --- keys that move ----------------------------------------------------------------------

/// Replans transactions that a migration interrupted. Runs periodically and after a map change.
pub fn replan_transactions(worker: &mut Stack<impl RouterHost>) {
    worker.router.transactions.replanned_at = worker.cx.turn.now.mono;
    resume_resharded(worker);
    for what in take_in_order(&mut worker.router.transactions.behind) {
        on_transaction(worker, what);
    }
    for mut what in take_in_order(&mut worker.router.transactions.moved) {
        let origin = what.origin;
        if driver(worker).is_late(&what) {
            let text = "TRYAGAIN keys of this command are migrating to another shard; it \
                     was not executed";
            let reply = give_up(&what, &worker.cx.commands, worker.cx.turn.now.mono, text);
            worker.cx.turn.replies.push((origin, reply));
            continue;
        }
        if worker.router.transactions.departed.precedes(origin) {
            worker.router.transactions.moved.push(what);
            continue;
        }
        let division = match what.division.whole.take() {
            // Keep the original deadline, even if all keys are now in one shard.
            Some(whole) if what.limits.is_some() || !whole.more.is_empty() => {
                driver(worker).plan_read_set(ReadSetCommands { coordinator: None, ..whole })
            }
            whole => {
                what.division.whole = whole;
                replan_division(worker, &what.division)
            }
        };
        match division {
            Ok(division) => send_replanned(worker, TransactionRequest { division, ..what }),
            Err(text) => worker.cx.turn.replies.push((origin, replies::error(&text))),
        }
    }
}

/// Dispatches a replanned transaction. Only a client's oldest may leave this worker.
fn send_replanned(worker: &mut Stack<impl RouterHost>, what: TransactionRequest) {
    let mut commands = what.division.whole.iter().flat_map(|whole| &whole.commands);
    let is_transaction = what.division.parts.len() > 1
        || what.limits.is_some() && what.division.whole.is_some()
        || commands.any(|args| has_key_patterns(&worker.cx.commands, args));
    let worker_id = home(what.division.coordinator(), worker.cx.config.workers);
    if is_transaction && worker_id == worker.cx.id {
        return on_transaction(worker, what);
    } else if driver(worker).has_earlier(what.origin) {
        return worker.router.transactions.moved.push(what);
    }
    note_departure(worker, what.origin);
    if is_transaction {
        submit_transaction(worker, what);
    } else {
        let (shard, body) = what.division.into_request();
        request_elsewhere(worker, shard, (what.origin, what.proto, body));
    }
}

/// Hands a request of this node to the home of its shard.
pub(crate) fn run_internal_request(worker: &mut Stack<impl RouterHost>, requested: Requested) {
    let worker_id: WorkerId = home(requested.shard, worker.cx.config.workers);
    if worker_id == worker.cx.id {
        let Requested { shard, origin, proto, body } = requested;
        on_client_request(worker, shard, origin, proto, body);
    } else {
        worker.cx.turn.send(worker_id, Message::Request(Box::new(requested)));
    }
}

/// Orders this worker's distributed transactions and queues their requests to the shards.
pub struct Driver<'a> {
    pub(crate) id: WorkerId,
    pub(crate) config: &'a Config,
    pub(crate) commands: &'a Commands,
    pub(crate) topology: &'a Topology,
    pub(crate) redis_sync: &'a RedisSync,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) routes: &'a mut PerShard<ShardRoute>,
    pub(crate) links: &'a Links,
    pub(crate) transactions: &'a mut Transactions,
    pub(crate) internal_requests: &'a mut VecDeque<Requested>,
}

impl Driver<'_> {
    /// Builds the request for a transaction that arrives now.
    pub fn new_request(
        &self,
        origin: Origin,
        proto: Proto,
        division: Division,
    ) -> TransactionRequest {
        let now = self.turn.now.mono;
        let command = division.whole.as_ref().filter(|whole| !whole.exec);
        let timeout_ms =
            command.and_then(|whole| self.commands.timeout_of(whole.commands.first()?));
        let mut what = TransactionRequest::new(origin, proto, division, now + REQUEST_MS);
        what.limits = timeout_ms.map(|timeout_ms| WaitLimits::new(now, timeout_ms));
        what
    }

    /// Whether a transaction must not begin another attempt. After its first attempts, only its own
    /// limits apply to a blocking command.
    pub(crate) fn is_late(&self, what: &TransactionRequest) -> bool {
        let now = self.turn.now.mono;
        let until = what.until.saturating_add(extra_timeout_ms(self.links.farthest_ms()));
        what.interruption.is_some()
            || what.limits.is_some_and(|limits| limits.is_over(now))
            || now >= until && what.limits.is_none_or(|limits| limits.has_attempts())
    }

    fn read_all(&mut self, number: u64, transaction: &mut Transaction) -> Next {
        if transaction.looks > 0 {
            self.turn.mark(RarePath::MultiShardReadRetried);
        }
        let parts = &transaction.what.division.parts;
        let seen = std::mem::take(&mut transaction.still_seen);
        let targets: Vec<_> = parts.iter().filter(|(shard, _)| !seen.contains_key(shard)).collect();
        transaction.stage = Stage::Looking { seen, missing: targets.len() };
        for (&shard, part) in targets {
            let keys = self.commands.keys_of_part(part);
            let body = Body::Look { keys: args_of(&keys), commands: part.commands.clone() };
            self.ask_participant(number, &transaction.what, shard, body);
        }
        Next::Wait
    }

    fn check_all(&mut self, number: u64, transaction: &mut Transaction) -> Next {
        let Stage::Looking { seen, .. } = &mut transaction.stage else { return Next::Wait };
        let seen = std::mem::take(seen);
        // Eventual shards offer no cross-shard snapshot to validate.
        let parts = transaction.what.division.parts.iter();
        let targets = parts.filter(|(shard, _)| match self.topology.kind(**shard) {
            SpaceKind::Strong => true,
            SpaceKind::Eventual => false,
        });
        let targets: Vec<_> = targets.collect();
        let missing = targets.len();
        for (&shard, part) in targets {
            let body = Body::Watch(args_of(&self.commands.keys_of_part(part)));
            self.ask_participant(number, &transaction.what, shard, body);
        }
        transaction.stage = Stage::Checking { missing, seen, same: true };
        if missing == 0 { transaction.resume_seen() } else { Next::Wait }
    }

    fn runs_one_by_one(&self, transaction: &Transaction) -> bool {
        let mut shards = transaction.what.division.parts.keys();
        shards.any(|shard| match self.topology.kind(*shard) {
            SpaceKind::Strong => false,
            SpaceKind::Eventual => true,
        })
    }

    /// Allocates a request id and starts the prepare phase.
    fn name_transaction(&mut self, number: u64, transaction: &mut Transaction) -> Next {
        let coordinator = transaction.what.division.coordinator();
        let now = self.turn.now.mono;
        let Some(id) = self.routes[coordinator].gateway.name_ahead(now) else {
            // The answer to any write means that a session is open.
            transaction.stage = Stage::Naming;
            let request = RequestId { session: 0, number: 0 };
            let id = TransactionId { coordinator, request };
            self.ask_participant(
                number,
                &transaction.what,
                coordinator,
                Body::Settle { id, committed: false },
            );
            return Next::Wait;
        };
        // A pessimistic read set locks the coordinator's keys too.
        let copies = transaction.patient && transaction.what.division.whole.is_some();
        let others = transaction.what.division.parts.keys().copied();
        let others = others.filter(|shard| copies || *shard != coordinator);
        let mut left: VecDeque<ShardId> = others.collect();
        let first = if transaction.patient { left.len().min(1) } else { left.len() };
        let targets: Vec<ShardId> = left.drain(..first).collect();
        transaction.stage = Stage::Preparing(Preparing {
            id,
            left,
            missing: 0,
            held: Vec::new(),
            replies: Replies::new(),
            reason: None,
        });
        if targets.is_empty() {
            return Next::Decide;
        }
        let patient = transaction.patient;
        for shard in targets {
            self.ask_to_prepare(number, transaction, shard, patient);
        }
        Next::Wait
    }

    pub(crate) fn ask_to_prepare(
        &mut self,
        number: u64,
        transaction: &mut Transaction,
        shard: ShardId,
        patient: bool,
    ) {
        let Stage::Preparing(preparing) = &mut transaction.stage else { return };
        preparing.missing += 1;
        if !preparing.held.contains(&shard) {
            preparing.held.push(shard);
        }
        let request = preparing.id;
        let division = transaction.deal();
        let id = TransactionId { coordinator: transaction.what.division.coordinator(), request };
        let exec = division.plan.exec && !division.plan.is_given();
        let part = division.parts[&shard].clone();
        let patient = patient && transaction.what.may_wait(self.turn.now.mono);
        let body = Body::Prepare { id, patient, exec, time: None, part };
        let client = transaction.client();
        let origin = self.internal(InternalRequest::Part { transaction: number, shard, client });
        let proto = transaction.what.proto;
        self.internal_requests.push_back(Requested { shard, origin, proto, body });
    }

    /// Rolls back all participants. The coordinator was not asked to decide, or has refused.
    fn abort_transaction(&mut self, transaction: &mut Transaction, reason: AbortReason) -> Next {
        let coordinator = transaction.what.division.coordinator();
        let (request, held) = match &mut transaction.stage {
            Stage::Preparing(preparing) => (preparing.id, std::mem::take(&mut preparing.held)),
            Stage::Deciding { id, held } => (*id, std::mem::take(held)),
            _ => return Next::Wait,
        };
        self.routes[coordinator].gateway.drop_name(request);
        for shard in held {
            let id = TransactionId { coordinator, request };
            self.ask_shard_for(
                InternalRequest::Nothing,
                shard,
                Body::Settle { id, committed: false },
            );
        }
        match reason {
            AbortReason::Busy => {
                self.turn.mark(RarePath::TransactionBusy);
                transaction.what.limit(WaitLimits::on_conflict);
                if transaction.what.division.whole.is_some() {
                    return transaction.retry_after_conflict();
                }
                // Among near nodes, locking in turn is cheaper than risking another conflict.
                transaction.orderly = transaction.patient || self.links.farthest_ms() < FAR_MS;
                transaction.patient = true;
                Next::Name
            }
            AbortReason::Moved => Next::Replan,
            AbortReason::Nothing => Next::Look,
            AbortReason::Answer(reply) => Next::Answer(reply),
        }
    }

    fn ask_participant(
        &mut self,
        number: u64,
        what: &TransactionRequest,
        shard: ShardId,
        body: Body,
    ) {
        let whole = what.limits.and(what.division.whole.as_ref());
        let is_from_now = whole.and_then(|whole| whole.commands.first()).is_some_and(|args| {
            matches!(self.commands.get(args.first()), Some(Command::Data(spec)) if quorate_data::timeout::is_from_now(spec, &args.slices()))
        });
        let origin = self.internal(match is_from_now {
            true => InternalRequest::ReadFromNow { transaction: number, shard },
            false => InternalRequest::Part { transaction: number, shard, client: None },
        });
        self.internal_requests.push_back(Requested { shard, origin, proto: what.proto, body });
    }

    /// Queues an internal request to a shard.
    pub(crate) fn ask_shard_for(&mut self, internal: InternalRequest, shard: ShardId, body: Body) {
        let origin = self.internal(internal);
        self.internal_requests.push_back(Requested { shard, origin, proto: Proto::Resp2, body });
    }

    fn internal(&self, internal: InternalRequest) -> Origin {
        Origin::InternalRequest { worker: self.id, internal }
    }
}

/// Sends one of the requests that the worker has made itself. Returns false if there is none.
#[inline]
pub fn send_next_internal(worker: &mut Stack<impl RouterHost>) -> bool {
    worker.cx.internal_requests.pop_front().map(|it| run_internal_request(worker, it)).is_some()
}

/// Begins one transaction whose predecessor has ended. Returns false if there is none.
#[inline]
pub fn begin_next_transaction(worker: &mut Stack<impl RouterHost>) -> bool {
    if let Some(line) = worker.router.transactions.lines.free.pop() {
        begin_next_in(worker, line);
    } else if let Some(origin) = worker.router.transactions.ended.pop() {
        begin_next_of(worker, origin);
    } else {
        return false;
    }
    true
}

/// Plans the transactions again that have waited long enough for a new cluster map.
pub fn replan_if_due(worker: &mut Stack<impl RouterHost>) {
    if worker.router.transactions.replan_deadline().is_some_and(|at| at <= worker.cx.turn.now.mono)
    {
        replan_transactions(worker);
    }
}
