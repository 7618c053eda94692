//! Applies a source's commands to this node in batches, and tracks the applied offset.
//!
//! Commands are sent in *rounds*, and a round starts only once every outcome of the previous one is
//! known. A cluster may reject a command temporarily or reply `UNKNOWN`. The applier then queries
//! the outcome and resends unexecuted commands before any later ones. Rounds are short, so commands
//! of one slot are very rarely reordered. If they are, or if an outcome stays unknown, a full sync
//! is needed.

mod cross_shard;
mod lease;
pub(super) mod sort_ties;
mod transactions;

use super::target::{Order, Target, words};
use super::trusted::Trusted;
use crate::serve::spawn;
use quorate_resp::{ErrorCode, ErrorKind};
use quorate_resp::{Token, Value, take_value, write_request};
use std::collections::{BTreeSet, VecDeque};
use std::io::Write as _;
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Commands per round in a cluster (about one client's pipeline limit), and bytes per round.
/// At the bound: the rest waits for the next round.
const ROUND_COMMANDS_MAX: usize = 1_000;
const ROUND_BYTES_MAX: usize = 4 << 20;

/// Queued commands from the source, and their bytes.
/// At the bound: reading from the source pauses.
const WAITING_MAX: usize = 100_000;
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Bytes that fit in a socket's buffer without blocking.
const SOCKET_BYTES: usize = 32 << 10;

/// Time spent retrying without progress.
/// At the bound: a full sync starts.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Pause between retries.
const REPEAT_PAUSE: Duration = Duration::from_millis(100);

/// Skipped items that are logged individually.
const NAMED_MAX: u64 = 50;

/// The bytes of each word that name a command in the log.
const DESCRIBED_BYTES: usize = 100;

/// Queues commands for the thread that applies them.
pub(super) struct Applier {
    socket: TcpStream,
    queue: Arc<Queue>,
    target: Arc<Target>,
    rounds: Option<JoinHandle<()>>,
}

/// A command from the source.
#[derive(Debug, Default)]
pub(super) struct Command {
    /// A description for the log.
    pub(super) about: Vec<u8>,
    /// The encoded command; empty if it only advances the offset.
    pub(super) bytes: Vec<u8>,
    pub(super) database: u64,
    /// The replication offset after this command.
    pub(super) reached: Option<u64>,
    /// It writes a key that no other command writes before [`Applier::drain`].
    pub(super) is_copy: bool,
}

impl Command {
    pub(super) fn new(database: u64, words: &[&[u8]]) -> Self {
        let mut bytes = Vec::new();
        write_request(&mut bytes, words);
        Self { about: Self::describe(words), bytes, database, ..Self::default() }
    }

    /// Returns the command's name and first argument.
    pub(super) fn describe(words: &[&[u8]]) -> Vec<u8> {
        let word =
            |at: usize| words.get(at).map_or(&[][..], |it| &it[..it.len().min(DESCRIBED_BYTES)]);
        [word(0), word(1)].join(&b' ')
    }
}

/// State shared between the reading and the applying thread.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Command>,
    waiting_bytes: usize,
    /// A round is under way.
    is_busy: bool,
    /// Retries are disabled.
    is_hurried: bool,
    ended: bool,
    /// The applied offset.
    applied: u64,
    left_out: u64,
    /// The error that stopped the applier.
    failed: Option<String>,
}

impl Queue {
    /// An empty queue after this offset.
    pub(super) fn at(applied: u64) -> Self {
        Self { state: Mutex::new(State { applied, ..State::default() }), changed: Condvar::new() }
    }
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of this lock panics")
    }

    fn wait<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        self.changed.wait(state).expect("no holder of this lock panics")
    }

    /// Returns the applied offset and the number of skipped items.
    pub(super) fn progress(&self) -> (u64, u64) {
        let state = self.state();
        (state.applied, state.left_out)
    }

    pub(super) fn is_behind(&self) -> bool {
        let state = self.state();
        state.is_busy || !state.waiting.is_empty()
    }

    /// Returns the error that stopped the applier, if any.
    pub(super) fn failure(&self) -> Option<String> {
        self.state().failed.clone()
    }

    /// Disables retries, so that stopping does not wait for them.
    pub(super) fn hurry(&self) {
        self.state().is_hurried = true;
        self.changed.notify_all();
    }

    /// Counts and logs a skipped item.
    pub(super) fn leave_out(&self, about: &[u8], why: &str) {
        let mut state = self.state();
        state.left_out += 1;
        let count = state.left_out;
        drop(state);
        if count <= NAMED_MAX {
            let about = String::from_utf8_lossy(about);
            tracing::warn!("not replicated from the source: {}: {why}", about.escape_debug());
        }
    }

    /// Waits before a retry. Returns false if retries are disabled.
    fn pause(&self) -> bool {
        let state = self.state();
        let waits = |state: &mut State| !state.is_hurried && !state.ended;
        let waited = self.changed.wait_timeout_while(state, REPEAT_PAUSE, waits);
        let (state, _) = waited.expect("no holder of this lock panics");
        !state.is_hurried && !state.ended
    }
}

impl Applier {
    pub(super) fn new(node: Trusted, target: Target, needs_lease: bool) -> Result<Self, String> {
        let target = Arc::new(target);
        let queue = Arc::<Queue>::default();
        let socket = node.connection.stream().try_clone().map_err(|error| error.to_string())?;
        let rounds = Rounds {
            node,
            queue: Arc::clone(&queue),
            target: Arc::clone(&target),
            needs_lease,
            selected: None,
            known: BTreeSet::new(),
        };
        let rounds = spawn("follow: rounds".into(), move || rounds.run());
        Ok(Self { socket, queue, target, rounds: Some(rounds.map_err(|error| error.to_string())?) })
    }

    pub(super) fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    pub(super) fn target(&self) -> &Target {
        &self.target
    }

    /// Sets the applied offset and the number of skipped items.
    pub(super) fn set_progress(&mut self, progress: (u64, u64)) {
        let mut state = self.queue.state();
        (state.applied, state.left_out) = progress;
    }

    /// Queues a command, blocking while the queue is full.
    pub(super) fn push(&mut self, command: Command) -> Result<(), String> {
        let mut state = self.queue.state();
        let is_full = |state: &State| {
            state.waiting.len() >= WAITING_MAX || state.waiting_bytes >= WAITING_BYTES_MAX
        };
        while is_full(&state) && state.failed.is_none() {
            state = self.queue.wait(state);
        }
        if let Some(why) = &state.failed {
            return Err(why.clone());
        }
        state.waiting_bytes += command.bytes.len();
        state.waiting.push_back(command);
        let is_first = state.waiting.len() == 1;
        drop(state);
        if is_first {
            self.queue.changed.notify_all();
        }
        Ok(())
    }

    /// Sets the stream's initial offset.
    pub(super) fn begin_at(&mut self, applied: u64) {
        self.queue.state().applied = applied;
    }

    /// Waits until everything was executed.
    pub(super) fn drain(&mut self) -> Result<(), String> {
        let mut state = self.queue.state();
        while (state.is_busy || !state.waiting.is_empty()) && state.failed.is_none() {
            state = self.queue.wait(state);
        }
        state.failed.clone().map_or(Ok(()), Err)
    }
}

impl Drop for Applier {
    fn drop(&mut self) {
        self.queue.state().ended = true;
        self.queue.changed.notify_all();
        let _ = self.socket.shutdown(Shutdown::Both);
        let _ = self.rounds.take().map(JoinHandle::join);
    }
}

/// The outcome of a command.
enum Outcome {
    /// Executed, possibly with an error.
    Executed(Option<Vec<u8>>),
    /// Not executed, and safe to resend.
    NotExecuted(String),
}

/// The answer of `QUORATE OUTCOME`.
enum Disposition {
    Executed(Vec<u8>),
    NotExecuted,
    Forgotten,
}

/// The thread that applies commands.
struct Rounds {
    node: Trusted,
    queue: Arc<Queue>,
    target: Arc<Target>,
    needs_lease: bool,
    /// The database of the connection, if that is certain.
    selected: Option<u64>,
    /// Databases selected before. A cluster may have to create one on first use.
    known: BTreeSet<u64>,
}

impl Rounds {
    fn run(mut self) {
        while let Some((commands, orders)) = self.next() {
            let reached = commands.iter().rev().find_map(|command| command.reached);
            let done =
                self.check_sort(&commands[0]).and_then(|()| self.execute_round(commands, &orders));
            let mut state = self.queue.state();
            state.is_busy = false;
            match done {
                Ok(()) => {
                    state.applied = reached.unwrap_or(state.applied);
                }
                Err(why) => state.failed = Some(why),
            }
            let has_failed = state.failed.is_some();
            drop(state);
            self.queue.changed.notify_all();
            if has_failed {
                return;
            }
        }
    }

    /// Waits for the next round's commands; `None` once the applier is dropped.
    fn next(&self) -> Option<(Vec<Command>, Vec<Order>)> {
        let mut state = self.queue.state();
        while state.waiting.is_empty() && !state.ended {
            state = self.queue.wait(state);
        }
        if state.ended {
            return None;
        }
        let (mut commands, mut orders, mut bytes) = (Vec::new(), Vec::new(), 0);
        // A standalone node needs no retries, and each round costs a sync.
        let commands_max = if self.target.in_cluster { ROUND_COMMANDS_MAX } else { WAITING_MAX };
        while commands.len() < commands_max && bytes < ROUND_BYTES_MAX {
            let Some(next) = state.waiting.front() else { break };
            let order = if next.is_copy { Order::Free } else { self.target.order_of(&next.bytes) };
            if order == Order::Alone && !commands.is_empty() {
                break;
            }
            let next = state.waiting.pop_front().expect("it was just there");
            bytes += next.bytes.len();
            commands.push(next);
            orders.push(order);
            if order == Order::Alone {
                break;
            }
        }
        state.waiting_bytes -= bytes;
        state.is_busy = true;
        drop(state);
        self.queue.changed.notify_all();
        Some((commands, orders))
    }

    fn check_sort(&mut self, command: &Command) -> Result<(), String> {
        if let Some(query) = sort_ties::query(&words(&command.bytes))
            && self.read(command.database, &query.words)?.is_some_and(|it| query.has_ties(&it))
        {
            self.queue.leave_out(&command.about, "the order of its elements with equal weights");
        }
        Ok(())
    }

    /// Executes commands as a pipeline, each once.
    fn execute(&mut self, commands: &[Command], orders: &[Order]) -> Result<(), String> {
        let mut left: Vec<usize> =
            (0..commands.len()).filter(|&at| !commands[at].bytes.is_empty()).collect();
        let (mut since, mut was_logged) = (Instant::now(), false);
        while !left.is_empty() {
            let fates = self.send(commands, &left)?;
            let mut again = Vec::new();
            let mut reason = None;
            for (&at, outcome) in left.iter().zip(fates) {
                match outcome {
                    Outcome::NotExecuted(why) => {
                        again.push(at);
                        reason.get_or_insert(why);
                    }
                    Outcome::Executed(error) => {
                        let is_late = |&earlier: &usize| {
                            orders[at] != Order::Free && orders[earlier] == orders[at]
                        };
                        if again.iter().any(is_late) {
                            return Err("commands were executed out of order".into());
                        }
                        if let Some(error) = error {
                            self.on_refusal(&commands[at], orders[at], &error)?;
                        }
                    }
                }
            }
            if let Some(why) = reason {
                if again.len() < left.len() {
                    since = Instant::now();
                }
                if !std::mem::replace(&mut was_logged, true) {
                    tracing::info!("retrying commands from the source: {why}");
                }
                if since.elapsed() >= TIMEOUT || !self.queue.pause() {
                    return Err(why);
                }
            }
            left = again;
        }
        Ok(())
    }

    /// Replaces a command that failed permanently, or counts it as left out.
    fn on_refusal(&mut self, command: &Command, order: Order, error: &[u8]) -> Result<(), String> {
        let (args, why) = (words(&command.bytes), String::from_utf8_lossy(error));
        if why == "ERR Library not found" {
            // Every primary of a Redis Cluster sends the same FUNCTION DELETE.
            return Ok(());
        }
        if needs_splitting(error) && self.target.may_span_shards(&args) {
            if order != Order::Alone {
                return Err("an eventual space was created while following".into());
            }
            let (keys, mut failure) = (self.target.keys(&args).unwrap_or_default(), None);
            let writes =
                cross_shard::plan(command.database, &args, &keys, &mut |database, words| {
                    self.read(database, words).map_err(|why| failure = Some(why)).ok()?
                });
            failure.map_or(Ok(()), Err)?;
            if let Some(writes) = writes {
                let orders: Vec<_> =
                    writes.iter().map(|it| self.target.order_of(&it.bytes)).collect();
                return self.execute(&writes, &orders);
            }
        }
        self.queue.leave_out(&command.about, &why);
        Ok(())
    }

    /// Executes a read that sees expired keys, as the source's commands do; `None` if it fails permanently.
    fn read(&mut self, database: u64, words: &[&[u8]]) -> Result<Option<Value>, String> {
        if self.selected != Some(database) {
            self.select(database)?;
        }
        let name = [quorate_data::commands::sync::PREFIX.as_bytes(), words[0]].concat();
        self.ask(&[&[&name[..]], &words[1..]].concat(), |reply| match error_in(reply) {
            Some(error) if is_retryable(&error) || ErrorCode::of(&error) == ErrorCode::Unknown => {
                Err(error)
            }
            Some(_) => Ok(None),
            None => Ok(Value::parse(reply).ok()),
        })
    }

    /// Sends the commands at the indexes `which`, and resolves their outcomes.
    fn send(&mut self, commands: &[Command], which: &[usize]) -> Result<Vec<Outcome>, String> {
        for &at in which {
            self.make_known(commands[at].database)?;
        }
        let (mut out, mut selects) = (Vec::new(), Vec::with_capacity(which.len()));
        for &at in which {
            let Command { bytes, database, .. } = &commands[at];
            let selects_first = self.selected != Some(*database);
            if selects_first {
                write_request(&mut out, &["SELECT", &database.to_string()]);
            }
            selects.push(selects_first);
            out.extend_from_slice(bytes);
            // A `SELECT` inside a transaction applies only if the transaction executes.
            self.selected = Some(*database).filter(|_| !ends_transaction(bytes));
        }
        let replies = self.exchange(&out, |this| this.replies(&selects))?;
        let decide = |(error, &at): (Option<Vec<u8>>, &usize)| match error {
            Some(error) => self.decide(error, commands[at].is_copy),
            None => Ok(Outcome::Executed(None)),
        };
        replies.into_iter().zip(which).map(decide).collect()
    }

    /// Sends writes under the lease, while `receive` reads their replies.
    fn exchange<T>(
        &mut self,
        out: &[u8],
        receive: impl FnOnce(&mut Self) -> Result<T, String>,
    ) -> Result<T, String> {
        let since = Instant::now();
        while self.needs_lease
            && let Err(why) = lease::renew(&mut self.node)
        {
            if since.elapsed() >= TIMEOUT || !self.queue.pause() {
                return Err(why);
            }
        }
        let mut socket =
            self.node.connection.stream().try_clone().map_err(|error| error.to_string())?;
        let (now, later) = out.split_at(out.len().min(SOCKET_BYTES));
        socket.write_all(now).map_err(|error| error.to_string())?;
        std::thread::scope(|scope| {
            if !later.is_empty() {
                // The node may stop reading until its replies are consumed.
                scope.spawn(move || socket.write_all(later));
            }
            receive(self)
                .inspect_err(|_| drop(self.node.connection.stream().shutdown(Shutdown::Both)))
        })
    }

    /// The error in each reply, if there is one.
    fn replies(&mut self, selects: &[bool]) -> Result<Vec<Option<Vec<u8>>>, String> {
        let mut errors = Vec::with_capacity(selects.len());
        for &selects_first in selects {
            if selects_first && let Some(error) = self.reply(error_in)? {
                return Err(String::from_utf8_lossy(&error).into_owned());
            }
            errors.push(self.reply(error_in)?);
        }
        Ok(errors)
    }

    fn reply<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T, String> {
        let reply = self.node.connection.receive_bytes();
        reply.map(read).map_err(|error| format!("the node ended the connection: {error}"))
    }

    /// Selects a new database in a separate round trip, so that no command follows a failed
    /// `SELECT`.
    fn make_known(&mut self, database: u64) -> Result<(), String> {
        if self.known.contains(&database) { Ok(()) } else { self.select(database) }
    }

    fn select(&mut self, database: u64) -> Result<(), String> {
        self.ask(&["SELECT", &database.to_string()], |reply| error_in(reply).map_or(Ok(()), Err))?;
        self.selected = Some(database);
        self.known.insert(database);
        Ok(())
    }

    /// Retries a command until `read` accepts the reply.
    fn ask<T>(
        &mut self,
        words: &[impl AsRef<[u8]>],
        read: impl Fn(&[u8]) -> Result<T, Vec<u8>>,
    ) -> Result<T, String> {
        let since = Instant::now();
        let mut request = Vec::new();
        write_request(&mut request, words);
        loop {
            self.node.connection.send(&request).map_err(|error| error.to_string())?;
            match self.reply(&read)? {
                Ok(answer) => return Ok(answer),
                Err(error) if since.elapsed() >= TIMEOUT || !self.queue.pause() => {
                    return Err(String::from_utf8_lossy(&error).into_owned());
                }
                Err(_) => {}
            }
        }
    }

    /// Resolves a command's outcome from its error reply.
    fn decide(&mut self, error: Vec<u8>, is_copy: bool) -> Result<Outcome, String> {
        let text = String::from_utf8_lossy(&error).into_owned();
        let is_unknown = ErrorCode::of(&error) == ErrorCode::Unknown;
        if is_copy && ErrorKind::of(&error) == Some(ErrorKind::TooLargeForMemory) {
            return Ok(Outcome::Executed(Some(error)));
        } else if is_copy && ErrorKind::of(&error) == Some(ErrorKind::MemoryInUse) {
            return Ok(Outcome::NotExecuted(text));
        } else if is_fatal(&error)
            || !self.target.in_cluster && (is_unknown || is_retryable(&error))
        {
            return Err(text);
        }
        if is_retryable(&error) || is_partial(&error) {
            return Ok(Outcome::NotExecuted(text));
        }
        if !is_unknown {
            return Ok(Outcome::Executed(Some(error)));
        }
        // Query even idempotent commands: this stops the first attempt from executing late.
        match self.disposition(&text)? {
            // A nested UNKNOWN means that the reply was too long to retain.
            Disposition::Executed(reply) => Ok(Outcome::Executed(
                error_in(&reply).filter(|error| ErrorCode::of(error) != ErrorCode::Unknown),
            )),
            Disposition::Forgotten if !is_copy => Err(text),
            Disposition::NotExecuted | Disposition::Forgotten => Ok(Outcome::NotExecuted(text)),
        }
    }

    fn disposition(&mut self, unknown: &str) -> Result<Disposition, String> {
        let id = unknown.split(' ').nth(1).unwrap_or_default();
        self.ask(&["QUORATE", "OUTCOME", id], |reply| {
            match reply.strip_prefix(b"*2\r\n$8\r\nEXECUTED\r\n") {
                Some(reply) => Ok(Disposition::Executed(reply.to_vec())),
                None if reply.starts_with(b"-") => Err(error_in(reply).unwrap_or_default()),
                None if reply == b"*1\r\n$12\r\nNOT-EXECUTED\r\n" => Ok(Disposition::NotExecuted),
                None => Ok(Disposition::Forgotten),
            }
        })
    }
}

/// Whether the command was not executed, and can be retried.
fn is_retryable(error: &[u8]) -> bool {
    let code = ErrorCode::of(error);
    code.is_transient() && code != ErrorCode::Unknown
        || ErrorKind::of(error) == Some(ErrorKind::ReplicaRefusesWrites)
}

/// Whether an `MSET`, `DEL` or flush may have reached only some shards. It has no id to ask about, but
/// these commands are idempotent.
fn is_partial(error: &[u8]) -> bool {
    matches!(ErrorKind::of(error), Some(ErrorKind::PartialWrite | ErrorKind::PartialFlush))
}

/// Whether [`cross_shard`] can replace the command.
fn needs_splitting(error: &[u8]) -> bool {
    ErrorCode::of(error) == ErrorCode::CrossSlot || error.starts_with(b"EVENTUAL This MOVE")
}

/// Whether the error stops the stream and forces a full sync.
fn is_fatal(error: &[u8]) -> bool {
    matches!(ErrorCode::of(error), ErrorCode::Misconf | ErrorCode::Oom | ErrorCode::ReadOnly)
        || matches!(ErrorKind::of(error), Some(ErrorKind::ShuttingDown | ErrorKind::StoreFailed))
}

fn ends_transaction(command: &[u8]) -> bool {
    command.len() == b"*1\r\n$4\r\nEXEC\r\n".len()
        && command.to_ascii_uppercase().ends_with(b"EXEC\r\n")
}

/// Returns the first error in a reply. An `EXEC` reply may have several.
fn error_in(mut reply: &[u8]) -> Option<Vec<u8>> {
    if !matches!(reply.first(), Some(b'-' | b'!' | b'*')) {
        return None;
    }
    match Token::take(&mut reply) {
        Ok(Some(Token::Error(text))) => Some(text.to_vec()),
        Ok(Some(Token::Array(len))) => {
            (0..len).find_map(|_| error_in(take_value(&mut reply).ok().flatten()?))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
