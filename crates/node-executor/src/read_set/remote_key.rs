//! Remote keys are too big to fetch into a read set, so their shards execute the commands on them.
//!
//! ```text
//!  gateway                                          the shard of a big key
//!     ├── read ─────────────────────────────────────▶│ a preview: it is too big
//!     │ commands on it are executed on the preview,  │
//!     │ so their replies are speculative             │
//!     ├── read, with all of these commands ─────────▶│ executes them and rolls back
//!     │◀── their replies and effects ────────────────┤ (`data/src/commands/internal/remote_key.rs`)
//!     │ executes everything again, with these replies
//!     │ the same commands: done. Others: once more
//! ```
//!
//! - *Termination*: without concurrent writes, each round gives at least one more command its real
//!   reply. After repeated conflicts the keys are locked, as for any read set.
//! - *Few rounds*: a speculative command gets the reply that it got in the last round, if it was in
//!   that. A key whose commands still change after several rounds is fetched, sooner if it is smaller.
//!   Its shard first loads it if it is on disk. For the largest keys, see `scouting.rs` and
//!   `read_set/trials.rs`.
//! - *Correctness*: the final run uses no speculative reply. Its effects commit only if the key's
//!   version is unchanged.
//!
//! An aborted script has no effects: its commands are removed from the shard's list, and later
//! rounds reuse its reply without running it.
//!
//! A multi-key command on a remote key is decomposed into single-key commands if possible.
//! Otherwise the key is fetched after all, up to the size limit of a read set.

use crate::execute::run_data_call;
use crate::host::HasExecutor;
use crate::read_set::listings;
use crate::read_set::listings::needs_whole_keyspace;
use crate::read_set::scouting::FIRST_ROUND;
use quorate_cluster::config::Limits;
use quorate_data::command::{Block, Halves, Keys, Split, Trait, Wait, flag};
use quorate_data::commands::ByStream;
use quorate_data::commands::demand::key_positions;
use quorate_data::db::READ_SET_BYTES_MAX;
use quorate_data::db::WHOLE_VALUES_BYTES_MAX;
use quorate_data::remote_key::{TRY, encode, is_on_one_key};
use quorate_data::{Error, Spec};
use quorate_node_context::call;
use quorate_node_context::call::{Call, Mode, keys_of};
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_protocol::parts::{bulks, members_of, number_of};
use quorate_protocol::plan::ReadSetCommands;
use quorate_protocol::request::Args;
use quorate_resp::{ErrorCode, Reply};
use std::collections::{BTreeMap, VecDeque};

/// The rounds on remote keys after which keys of twice the size are worth fetching.
const ROUNDS_PER_DOUBLING: u32 = 2;

/// The rounds after which keys are worth fetching although no command has been tried on them.
const EAGER_ROUND: u32 = 3;

/// The writes to a remote key that a step of a scouting execution repeats.
/// At the bound: further commands on the key are speculative.
const REPEATED_WRITES_MAX: usize = 64;

/// The small keys that are fetched before it is known whether they fit in a read set.
/// At the bound: the keys above an equal share stay remote.
const UNRATIONED_BYTES_MAX: usize = 8 * READ_SET_BYTES_MAX;

/// Returns the size of the keys that are worth fetching after this many rounds.
fn fetched_bytes_max(limits: &Limits, rounds: u32) -> usize {
    let doublings = (rounds / ROUNDS_PER_DOUBLING).min(READ_SET_BYTES_MAX.ilog2());
    (limits.fetched_key_bytes << doublings).min(READ_SET_BYTES_MAX / 2)
}

/// A key that is too big to fetch.
#[derive(Debug, Default)]
pub(crate) struct RemoteKey {
    /// The commands that the shard has tried, with their replies and effects.
    tried: Vec<Vec<u8>>,
    /// An error stands for a failure of the server.
    replies: Vec<Result<Vec<u8>, Error>>,
    pub(crate) effects: Vec<u8>,
    /// The size of its value, or 0 if that is unknown.
    bytes: usize,
    /// The commands of the current run.
    pub(crate) done: Vec<Vec<u8>>,
    /// The positions of the writes among those.
    writes: Vec<usize>,
    /// The length of `done` when the current script began.
    pub(crate) before_script: usize,
    /// Once `done` has diverged from `tried`: the positions of the remaining commands of `tried`.
    unmatched: Option<BTreeMap<Vec<u8>, VecDeque<usize>>>,
}

impl RemoteKey {
    pub(crate) fn new(
        tried: Vec<Vec<u8>>,
        replies: Vec<Result<Vec<u8>, Error>>,
        effects: Vec<u8>,
        bytes: usize,
    ) -> Self {
        Self { tried, replies, effects, bytes, ..Self::default() }
    }

    /// Whether the current run has executed a command that the shard has not tried in that place.
    pub(crate) fn is_guess(&self) -> bool {
        self.unmatched.is_some()
    }

    /// Makes its replies mere guesses, because they were given at another time.
    pub(crate) fn outdate(&mut self) {
        self.diverge();
    }

    /// Returns the tried commands that remain, once the run has diverged from them.
    fn diverge(&mut self) -> &mut BTreeMap<Vec<u8>, VecDeque<usize>> {
        self.unmatched.get_or_insert_with(|| {
            let mut unmatched: BTreeMap<_, VecDeque<_>> = BTreeMap::new();
            for (position, tried) in self.tried.iter().enumerate().skip(self.done.len()) {
                unmatched.entry(tried.clone()).or_default().push_back(position);
            }
            unmatched
        })
    }

    /// Returns what the shard must try to give the next command a reply, unless it has one.
    pub(crate) fn step_to(&self, command: Vec<u8>) -> Option<Vec<Vec<u8>>> {
        let has_reply = match &self.unmatched {
            None => self.tried.get(self.done.len()) == Some(&command),
            Some(unmatched) => unmatched.get(&command).is_some_and(|it| !it.is_empty()),
        };
        let writes = self.writes.iter().filter_map(|at| self.done.get(*at).cloned());
        (!has_reply && self.writes.len() <= REPEATED_WRITES_MAX)
            .then(|| writes.chain([command]).collect())
    }

    /// Takes the reply to the next command from the answer to [`Self::step_to`].
    pub(crate) fn add_step(&mut self, mut step: Self) -> Option<()> {
        let position = self.replies.len();
        self.replies.push(step.replies.pop()?);
        self.diverge().entry(step.tried.pop()?).or_default().push_front(position);
        Some(())
    }

    /// Records the next command, and returns its reply if the shard has tried it.
    fn reply_to(&mut self, command: Vec<u8>, is_write: bool) -> Option<&Result<Vec<u8>, Error>> {
        let at = self.done.len();
        if self.tried.get(at) != Some(&command) {
            self.diverge();
        }
        self.writes.extend(is_write.then_some(at));
        let reply = match &mut self.unmatched {
            None => self.replies.get(at),
            Some(unmatched) => {
                let position = unmatched.get_mut(&command).and_then(VecDeque::pop_front);
                position.and_then(|at| self.replies.get(at)).filter(|reply| reply.is_ok())
            }
        };
        self.done.push(command);
        reply
    }

    /// Returns its size if fetching it is cheaper than going on after this many rounds.
    pub(crate) fn worth_fetching(&self, limits: &Limits, rounds: u32) -> Option<usize> {
        // A script that fails on a guessed reply would otherwise reach one more key in each round.
        let is_unreached = rounds >= EAGER_ROUND && self.done.is_empty();
        let is_guess = self.is_guess() && (!self.tried.is_empty() || rounds >= EAGER_ROUND);
        Some(self.bytes).filter(|it| {
            (is_guess || is_unreached) && (1..=fetched_bytes_max(limits, rounds)).contains(it)
        })
    }

    /// Whether its commands still change, and no round will fetch it.
    pub(crate) fn stays_remote(&self) -> bool {
        self.is_guess()
            && self.done.len() > FIRST_ROUND as usize
            && !(1..=READ_SET_BYTES_MAX / 2).contains(&self.bytes)
    }

    /// Whether exactly what the shard has tried was executed.
    pub(crate) fn is_settled(&self) -> bool {
        !self.is_guess() && self.done.len() == self.tried.len()
    }
}

/// Builds the command that fetches `key` or tries commands on it.
pub fn ask_for(whole: &ReadSetCommands, limits: &Limits, key: &[u8]) -> Args {
    if whole.bulky.contains(key) {
        return Args::new(&[
            TRY.name.as_bytes(),
            key,
            WHOLE_VALUES_BYTES_MAX.to_string().as_bytes(),
        ]);
    }
    ask_to_try(whole, limits, key, whole.remote.get(key).map_or(&[], Vec::as_slice))
}

/// Builds the command that tries `commands` on `key`. Without any, it fetches the key if that is small.
pub fn ask_to_try(
    whole: &ReadSetCommands,
    limits: &Limits,
    key: &[u8],
    commands: &[Vec<u8>],
) -> Args {
    let Some(chance) = whole.chance.filter(|_| !commands.is_empty()) else {
        let all = if whole.is_rationed { READ_SET_BYTES_MAX / 2 } else { UNRATIONED_BYTES_MAX };
        // The share is rounded because every shard is asked again when it changes.
        let max = limits.fetched_key_bytes.min(all / whole.key_count.next_power_of_two());
        return Args::new(&[TRY.name.as_bytes(), key, max.to_string().as_bytes()]);
    };
    // Most scripts end sooner, and load only what they use.
    let is_long = whole.remote_rounds >= FIRST_ROUND;
    let max = if is_long { fetched_bytes_max(limits, whole.remote_rounds) as u64 } else { 0 };
    let numbers = [max, chance.now, chance.seed].map(|n| n.to_string());
    let mut args = vec![TRY.name.as_bytes(), key];
    args.extend(numbers.iter().map(String::as_bytes));
    args.extend(commands.iter().map(Vec::as_slice));
    Args::new(&args)
}

/// Executes a command on the read set, using the shard's replies for remote keys.
pub(crate) fn run_on_read_set(
    worker: &mut Stack<impl HasExecutor>,
    call: &Call<'_>,
    out: &mut Vec<u8>,
) -> Result<Option<Block>, Error> {
    let result = run_whole_or_in_pieces(worker, call, out);
    let read_set = worker.executor.read_set.as_mut().expect("a read set is active");
    read_set.failed_piece.take().map_or(result, Err)
}

fn run_whole_or_in_pieces(
    worker: &mut Stack<impl HasExecutor>,
    call: &Call<'_>,
    out: &mut Vec<u8>,
) -> Result<Option<Block>, Error> {
    if needs_whole_keyspace(call.spec, call.args) {
        return listings::run(worker, call, out).map(|()| None);
    }
    let read_set = worker.executor.read_set.as_mut().expect("a read set is active");
    if call.args[1..].iter().any(|key| read_set.may_drop(call.spec, key)) {
        listings::delete(worker, call, out);
        return Ok(None);
    } else if read_set.remote.is_empty() {
        return run_data_call(worker, call, out);
    }
    let (spec, args) = (call.spec, call.args);
    let mut big = keys_of(spec, args);
    big.retain(|key| read_set.remote.contains_key(key));
    let Some(key) = big.first() else { return run_data_call(worker, call, out) };
    if is_on_one_key(spec, args) {
        let remote = read_set.remote.get_mut(key).expect("it was just seen");
        let known = remote.reply_to(encode(args, call.proto), spec.is(flag::WRITE)).cloned();
        read_set.lacks_reply |= remote.is_guess();
        if spec.flags & flag::WRITES != 0 {
            read_set.counts.on_remote_write(key);
        }
        match read_set.predict(key, &worker.cx.settings).map(Ok).or(known) {
            Some(reply) => out.extend(reply?),
            None => return run_data_call(worker, call, out),
        }
    } else if let Some(halves) = spec.halve.and_then(|halve| halve(args)) {
        if spec.wait.is_some() && !call.mode.in_transaction {
            let count = run_piece(worker, call, &[halves.count, args[1]]);
            if count == b":0\r\n" || call.mode.retried && ErrorCode::WrongType.matches(&count) {
                // The command blocks.
                return run_data_call(worker, call, out);
            }
        }
        let reply = run_halves(worker, call, &halves);
        out.extend(reply);
    } else if let Some(step) = step_of(call) {
        run_pieces(worker, call, step, out);
    } else if spec.wait == Some(Wait::ToRead) {
        let piece = Call { mode: Mode { in_transaction: true, ..call.mode }, ..*call };
        let run = &mut |args: &[&[u8]]| run_piece(worker, &piece, args);
        let (may_block, retried) = (!call.mode.in_transaction, call.mode.retried);
        return ByStream { run, proto: call.proto, may_block, retried }.read(spec, args, out);
    } else if pops_first(call) {
        let keys = key_positions(spec, args);
        let mut replies = keys
            .iter()
            .map(|at| run_piece(worker, call, &with_key(spec, args, &keys, *at).slices()));
        match replies.find(|reply| !matches!(&reply[..], b"*-1\r\n" | b"_\r\n")) {
            Some(reply) => out.extend(reply),
            None => Reply::new(out, call.proto).null_array(),
        }
    } else {
        read_set.bulky.extend(big);
        return run_data_call(worker, call, out);
    }
    Ok(None)
}

/// Executes one piece of a decomposed command and returns its reply. A failure of the server
/// fails the whole command.
pub(crate) fn run_piece(
    worker: &mut Stack<impl HasExecutor>,
    call: &Call<'_>,
    args: &[&[u8]],
) -> Vec<u8> {
    let Some(Command::Data(spec)) = worker.cx.commands.get(args[0]) else {
        unreachable!("commands decompose into known data commands")
    };
    let mut reply = Vec::new();
    if let Err(error) = run_whole_or_in_pieces(worker, &Call { spec, args, ..*call }, &mut reply) {
        call::refuse(&mut reply, 0, call.proto, &error);
        if error.is_failure() {
            let read_set = worker.executor.read_set.as_mut();
            read_set.expect("a read set is active").failed_piece.get_or_insert(error);
        }
    }
    reply
}

/// Moves an element from the first key to the second.
fn run_halves(
    worker: &mut Stack<impl HasExecutor>,
    call: &Call<'_>,
    halves: &Halves<'_>,
) -> Vec<u8> {
    let [from, to] = [call.args[1], call.args[2]];
    let wrong = run_piece(worker, call, &[halves.count, to]);
    if wrong.starts_with(b"-") {
        // The destination's type does not matter if the source is empty.
        let count = run_piece(worker, call, &[halves.count, from]);
        if count != b":0\r\n" {
            return if count.starts_with(b"-") { count } else { wrong };
        }
    }
    let taken = run_piece(worker, call, &halves.take);
    if matches!(&taken[..], b"$-1\r\n" | b"_\r\n" | b":0\r\n") || taken.starts_with(b"-") {
        return taken;
    }
    let mut put = halves.put.clone();
    put.extend(bulks(&taken));
    let done = run_piece(worker, call, &put);
    if done.starts_with(b"-") { done } else { taken }
}

/// Executes a command key by key.
fn run_pieces(
    worker: &mut Stack<impl HasExecutor>,
    call: &Call<'_>,
    step: usize,
    out: &mut Vec<u8>,
) {
    let pieces = call.args[1..].chunks(step);
    let replies: Vec<Vec<u8>> =
        pieces.map(|piece| run_piece(worker, call, &[&call.args[..1], piece].concat())).collect();
    if let Some(error) = replies.iter().find(|reply| reply.starts_with(b"-")) {
        return out.extend_from_slice(error);
    }
    match call.spec.split {
        Split::Sum => {
            let numbers = replies.iter().filter_map(|reply| number_of(reply));
            Reply::new(out, call.proto).int(numbers.sum());
        }
        Split::PerKey => {
            Reply::new(out, call.proto).array(replies.len());
            let members = replies.iter().filter_map(|reply| members_of(reply));
            members.for_each(|(_, member)| out.extend_from_slice(member));
        }
        _ => out.extend_from_slice(&replies[0]),
    }
}

/// Whether a command pops from the first non-empty one of several keys, and cannot block.
fn pops_first(call: &Call<'_>) -> bool {
    let pops = call.spec.has(Trait::PopsFirst)
        || matches!(call.spec.wait, Some(Wait::ToTake(..))) && call.mode.in_transaction;
    pops && key_positions(call.spec, call.args).len() > 1
}

/// How many arguments belong to each key of a command that can be executed key by key.
fn step_of(call: &Call<'_>) -> Option<usize> {
    let Keys::Range { first: 1, last: -1, step } = call.spec.keys else { return None };
    let is_divisible = matches!(call.spec.split, Split::Sum | Split::Same | Split::PerKey);
    (is_divisible && (call.args.len() - 1).is_multiple_of(step)).then_some(step)
}

/// Rewrites a command to use only the key at `chosen`.
pub fn with_key(spec: &Spec, args: &[&[u8]], keys: &[usize], chosen: usize) -> Args {
    let count = match spec.keys {
        Keys::Counted { at, .. } => Some(at),
        _ => None,
    };
    let stays = |at: &usize| *at == chosen || !keys.contains(at);
    let one = |at| if Some(at) == count { &b"1"[..] } else { args[at] };
    Args::new(&(0..args.len()).filter(stays).map(one).collect::<Vec<_>>())
}
