//! A generic load: many clients operate on a few keys, and each key's history is checked
//! separately.
//!
//! An operation is sent alone, inside MULTI and EXEC, or as a *swap*: WATCH and a read first, and
//! when that was answered, a transaction that writes only if nothing changed.

use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{FinalView, Options, Tally, Violation};
use crate::check::{Fate, History, Model, Operation, OperationId, Verdict};
use quorate_base::prng::Prng;
use quorate_resp::{Value as Reply, write_request};
use std::collections::VecDeque;

/// An operation of a kind, as its model sees it.
pub(super) type OpOf<K> = <<K as Kind>::Model as Model>::Op;
/// A result of a kind, as its model sees it.
pub(super) type ResultOf<K> = <<K as Kind>::Model as Model>::Result;

/// Generates operations of one data type and interprets their replies.
pub(super) trait Kind {
    /// The sequential specification.
    type Model: Model;

    /// Returns the load's name, which also prefixes its keys.
    fn name(&self) -> &'static str;

    /// Draws a client's next operation.
    fn draw(&mut self, prng: &mut Prng) -> Draw<OpOf<Self>>;

    /// The commands of an operation; more than one only if it is always in a transaction.
    fn commands(&self, key: &str, op: &OpOf<Self>) -> Vec<Command>;

    /// Parses the replies to an operation's commands. Fails if no state could produce them.
    fn result(&self, op: &OpOf<Self>, replies: &[Reply]) -> Result<ResultOf<Self>, String>;

    /// Converts an error reply into a result, if it is valid in some state.
    fn failed(&self, _op: &OpOf<Self>, _error: &str) -> Option<ResultOf<Self>> {
        None
    }

    /// The operation that reads all of a key.
    fn read(&self) -> OpOf<Self>;

    /// Returns the keys that a swap watches.
    fn watched(&self, key: &str) -> Vec<String> {
        vec![key.to_owned()]
    }

    /// Returns the write of a swap that has read `seen`, or `None` to abandon it.
    fn swap(&mut self, _seen: &ResultOf<Self>) -> Option<OpOf<Self>> {
        None
    }

    /// The result of an operation whose EXEC was aborted.
    fn aborted(&self) -> Option<ResultOf<Self>> {
        None
    }

    /// Builds the model of a key from its history and final read.
    fn model(
        &self,
        operations: &[Operation<OpOf<Self>, ResultOf<Self>>],
        last: &Reply,
    ) -> Self::Model;

    /// Runs the linear-time check. `operations` excludes the final read.
    fn judge(
        &self,
        operations: &[Operation<OpOf<Self>, ResultOf<Self>>],
        last: &Reply,
    ) -> Result<(), String>;
}

/// How a client's next operation is sent.
pub(super) enum Draw<O> {
    /// By itself.
    Alone(O),
    /// Inside MULTI and EXEC.
    Transaction(O),
    /// As a swap.
    Swap,
}

/// An index into the load's keys.
type KeyAt = usize;

/// What a reply is for.
pub(super) enum Tag {
    /// WATCH
    Watch,
    /// MULTI or UNWATCH
    Ok,
    /// A command inside MULTI
    Queued,
    /// An operation's only command
    Alone(OperationId),
    /// The read of a swap
    SwapRead(OperationId, KeyAt),
    /// The EXEC of an operation, and whether something is watched
    Exec(OperationId, Sent),
    /// QUORATE OUTCOME
    Outcome(Question),
}

/// A pending outcome query.
pub(super) struct Question {
    operation: OperationId,
    id: String,
    sent: Sent,
    asked: u32,
}

/// How an operation was sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    Alone,
    Transaction,
    /// As a transaction after a WATCH.
    Watching,
}

/// Outcome queries per operation before it is left unknown.
const ASKED_MAX: u32 = 20;

struct Client<R> {
    /// Whether the latest WATCH of this connection was accepted.
    watching: bool,
    /// The key and read result of a swap in progress.
    pending_swap: Option<(KeyAt, Option<R>)>,
    questions: VecDeque<Question>,
}

/// A load of one kind.
pub(super) struct Keyed<K: Kind> {
    kind: K,
    options: Options,
    clients: Vec<Client<ResultOf<K>>>,
    /// All keys so far.
    keys: Vec<String>,
    /// The active keys, each with its operation count.
    current: Vec<(KeyAt, u64)>,
    history: History<KeyAt, OpOf<K>, ResultOf<K>>,
    tally: Tally,
}

impl<K: Kind> Keyed<K> {
    pub(super) fn new(kind: K, options: Options) -> Self {
        let client = || Client { watching: false, pending_swap: None, questions: VecDeque::new() };
        let mut load = Self {
            clients: (0..options.clients).map(|_| client()).collect(),
            keys: Vec::new(),
            current: Vec::new(),
            history: History::default(),
            tally: Tally::default(),
            kind,
            options,
        };
        load.current = (0..options.keys).map(|_| (load.fresh_key(), 0)).collect();
        load
    }

    fn fresh_key(&mut self) -> KeyAt {
        self.keys.push(format!("{}:{}", self.kind.name(), self.keys.len()));
        self.keys.len() - 1
    }

    fn draw_key(&mut self, prng: &mut Prng) -> KeyAt {
        let at = prng.below(self.current.len() as u64) as usize;
        if self.current[at].1 >= self.options.operations_per_key {
            self.current[at] = (self.fresh_key(), 0);
        }
        self.current[at].1 += 1;
        self.current[at].0
    }

    /// Appends the requests of a client's next operation. Returns false if the pipeline must end
    /// here.
    fn issue(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) -> bool {
        let key = self.draw_key(prng);
        match self.kind.draw(prng) {
            Draw::Alone(op) => {
                let commands = self.kind.commands(&self.keys[key], &op);
                let operation = self.history.call(client, key, op, now_us);
                let [command] = &commands[..] else {
                    panic!("{} commands outside a transaction", commands.len())
                };
                requests.send(command, Tag::Alone(operation));
                true
            }
            Draw::Transaction(op) => {
                self.send_transaction(client, key, op, now_us, requests);
                true
            }
            Draw::Swap => {
                let read = self.kind.read();
                let mut watch = command!["WATCH"];
                let watched = self.kind.watched(&self.keys[key]);
                watch.extend(watched.into_iter().map(String::into_bytes));
                let commands = self.kind.commands(&self.keys[key], &read);
                let operation = self.history.call(client, key, read, now_us);
                requests.send(&watch, Tag::Watch);
                requests.send(&commands[0], Tag::SwapRead(operation, key));
                false
            }
        }
    }

    fn send_transaction(
        &mut self,
        client: usize,
        key: KeyAt,
        op: OpOf<K>,
        now_us: u64,
        requests: &mut Requests<'_, Tag>,
    ) {
        let commands = self.kind.commands(&self.keys[key], &op);
        let operation = self.history.call(client, key, op, now_us);
        requests.send(&command!["MULTI"], Tag::Ok);
        for command in &commands {
            requests.send(command, Tag::Queued);
        }
        let watching = std::mem::take(&mut self.clients[client].watching);
        let sent = if watching { Sent::Watching } else { Sent::Transaction };
        requests.send(&command!["EXEC"], Tag::Exec(operation, sent));
    }

    /// Completes or abandons a swap. Returns false if none is in progress.
    fn resume_swap(
        &mut self,
        client: usize,
        now_us: u64,
        requests: &mut Requests<'_, Tag>,
    ) -> bool {
        let Some((key, seen)) = self.clients[client].pending_swap.take() else { return false };
        match seen.and_then(|seen| self.kind.swap(&seen)) {
            Some(op) if self.clients[client].watching => {
                self.send_transaction(client, key, op, now_us, requests);
            }
            _ => {
                self.clients[client].watching = false;
                requests.send(&command!["UNWATCH"], Tag::Ok);
            }
        }
        true
    }

    /// Handles the reply to an operation's only command, or to its EXEC.
    fn on_answer(
        &mut self,
        client: usize,
        operation: OperationId,
        sent: Sent,
        reply: Reply,
        now_us: u64,
    ) -> Result<(), String> {
        match Answer::from(first_error(&reply).cloned().unwrap_or_else(|| reply.clone())) {
            Answer::Executed(_) => {
                let result = self.result(operation, sent, reply)?;
                self.history.answered(operation, Some(result), now_us);
            }
            Answer::Refused => self.history.refused(operation),
            Answer::Unknown(Some(id)) if self.options.ask_outcomes => {
                let question = Question { operation, id, sent, asked: 0 };
                self.clients[client].questions.push_back(question);
            }
            Answer::Unknown(_) => {}
            Answer::Wrong(text) => {
                let op = &self.history.operation(operation).op;
                let result = self.kind.failed(op, &text);
                let result = result.ok_or_else(|| format!("{op:?} failed: -{text}"))?;
                self.history.answered(operation, Some(result), now_us);
            }
        }
        Ok(())
    }

    /// Parses a successful reply.
    fn result(
        &self,
        operation: OperationId,
        sent: Sent,
        reply: Reply,
    ) -> Result<ResultOf<K>, String> {
        let op = &self.history.operation(operation).op;
        match (sent, reply) {
            (Sent::Alone, reply) => self.kind.result(op, &[reply]),
            (_, Reply::Array(replies)) => self.kind.result(op, &replies),
            (Sent::Watching, Reply::Null) => self.kind.aborted().ok_or("EXEC is aborted".into()),
            (_, reply) => Err(format!("unexpected reply to EXEC: {reply:?}")),
        }
    }

    fn on_outcome(
        &mut self,
        client: usize,
        mut question: Question,
        reply: Reply,
        now_us: u64,
    ) -> Result<(), String> {
        let operation = question.operation;
        match outcome(reply)? {
            Outcome::Executed(Some(reply)) if first_error(&reply).is_none() => {
                let result = self.result(operation, question.sent, reply)?;
                self.history.answered(operation, Some(result), now_us);
            }
            // A script has run, and its first write was refused.
            Outcome::Executed(Some(reply))
                if first_error(&reply)
                    .is_some_and(|it| matches!(Answer::from(it.clone()), Answer::Refused)) =>
            {
                self.history.refused(operation);
            }
            // Without the reply, it is unknown whether WATCH aborted the transaction.
            Outcome::Executed(_) if question.sent == Sent::Watching => return Ok(()),
            Outcome::Executed(_) => self.history.answered(operation, None, now_us),
            Outcome::NotExecuted => self.history.refused(operation),
            Outcome::Forgotten => return Ok(()),
            Outcome::Open => {
                question.asked += 1;
                if question.asked < ASKED_MAX {
                    self.clients[client].questions.push_back(question);
                }
                return Ok(());
            }
        }
        self.tally.outcomes += 1;
        Ok(())
    }

    fn read_request(&self, key: &str) -> Vec<u8> {
        let mut out = Vec::new();
        let read = self.kind.read();
        self.kind.commands(key, &read).iter().for_each(|command| write_request(&mut out, command));
        out
    }

    /// Runs the linear-time check on one key, then the linearizability search.
    fn judge_key(
        &mut self,
        operations: &mut Vec<Operation<OpOf<K>, ResultOf<K>>>,
        last: &Reply,
        view: &FinalView,
    ) -> Result<(), String> {
        let read = self.kind.read();
        let result = self.kind.result(&read, std::slice::from_ref(last))?;
        self.kind.judge(operations, last)?;
        let mut last_read = Operation::open(usize::MAX, read, u64::MAX - 2, view.began_us);
        last_read.returned = u64::MAX - 1;
        last_read.return_us = view.ended_us;
        last_read.result = Some(result);
        last_read.fate = Fate::Answered;
        operations.push(last_read);
        match self.options.search.check(&self.kind.model(operations, last), operations) {
            Verdict::Linearizable => {}
            Verdict::Undecided => self.tally.undecided += 1,
            Verdict::Violation(failure) => return Err(failure.to_string()),
        }
        Ok(())
    }
}

fn accepted(reply: &Reply, expected: &str) -> Result<(), String> {
    match reply {
        // The reply to EXEC decides the outcome.
        Reply::Error(_) => Ok(()),
        reply if reply.is_simple(expected) => Ok(()),
        reply => Err(format!("{reply:?} instead of +{expected}: executed outside its transaction")),
    }
}

/// A reply to `QUORATE OUTCOME`.
enum Outcome {
    /// `EXECUTED`, with its reply if that is known.
    Executed(Option<Reply>),
    /// `NOT-EXECUTED`, which is final.
    NotExecuted,
    /// `FORGOTTEN`: the outcome is no longer recorded.
    Forgotten,
    /// The query failed and may be retried.
    Open,
}

fn outcome(reply: Reply) -> Result<Outcome, String> {
    let shown = format!("unexpected reply to QUORATE OUTCOME: {reply:?}");
    let mut words = match reply {
        Reply::Array(words) => words,
        Reply::Error(_) => return Ok(Outcome::Open),
        word => vec![word],
    };
    let stored_reply = if words.len() > 1 { words.pop() } else { None };
    match words.pop() {
        Some(Reply::Bulk(word)) => match &word[..] {
            b"EXECUTED" => Ok(Outcome::Executed(stored_reply)),
            b"NOT-EXECUTED" => Ok(Outcome::NotExecuted),
            b"FORGOTTEN" => Ok(Outcome::Forgotten),
            _ => Err(shown),
        },
        _ => Err(shown),
    }
}

/// The first error in a reply or directly inside it.
fn first_error(reply: &Reply) -> Option<&Reply> {
    let is_error = |reply: &&Reply| matches!(reply, Reply::Error(_));
    match reply {
        Reply::Array(replies) => replies.iter().find(is_error),
        reply => Some(reply).filter(is_error),
    }
}

impl<K: Kind> Play for Keyed<K> {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        self.kind.name()
    }

    fn ask(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        if self.resume_swap(client, now_us, requests) {
            return;
        }
        if let Some(question) = self.clients[client].questions.pop_front() {
            requests.pause_us = self.options.pause_max_us;
            let ask = command!["QUORATE", "OUTCOME", question.id];
            return requests.send(&ask, Tag::Outcome(question));
        }
        for _ in 0..1 + prng.below(self.options.pipeline_max) {
            if !self.issue(client, now_us, prng, requests) {
                break;
            }
        }
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        match tag {
            Tag::Watch => {
                self.clients[client].watching = reply.is_simple("OK");
                Ok(())
            }
            Tag::Ok => accepted(&reply, "OK"),
            Tag::Queued => accepted(&reply, "QUEUED"),
            Tag::Alone(operation) => self.on_answer(client, operation, Sent::Alone, reply, now_us),
            Tag::SwapRead(operation, key) => {
                self.on_answer(client, operation, Sent::Alone, reply, now_us)?;
                let seen = self.history.operation(operation).result.clone();
                self.clients[client].pending_swap = Some((key, seen));
                Ok(())
            }
            Tag::Exec(operation, sent) => self.on_answer(client, operation, sent, reply, now_us),
            Tag::Outcome(question) => self.on_outcome(client, question, reply, now_us),
        }
    }

    /// The second half of a swap follows at once.
    fn hurries(&self, client: usize) -> bool {
        self.clients[client].pending_swap.is_some()
    }

    fn lose(&mut self, client: usize, lost: Vec<Tag>) {
        let state = &mut self.clients[client];
        state.questions.extend(lost.into_iter().filter_map(|tag| match tag {
            Tag::Outcome(question) => Some(question),
            _ => None,
        }));
        state.watching = false;
        state.pending_swap = None;
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        self.keys.iter().map(|key| self.read_request(key)).collect()
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        let mut by_key = self.history.by_key();
        for at in 0..self.keys.len() {
            let key = self.keys[at].clone();
            let last = view.answer(at, &self.read_request(&key))?;
            let mut operations = by_key.remove(&at).unwrap_or_default();
            self.tally.keys += 1;
            self.judge_key(&mut operations, &last, view)
                .map_err(|why| Violation::new(format!("key {key}: {why}")))?;
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        Tally {
            acknowledged: self.history.count(Fate::Answered),
            refused: self.history.count(Fate::Refused),
            unknown: self.history.count(Fate::Unknown),
            ..self.tally
        }
    }
}
