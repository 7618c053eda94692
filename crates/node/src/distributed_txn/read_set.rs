//! Indivisible commands over several shards. A node fetches their keys, the *read set*, and executes
//! them locally. A coordinator holds the keys meanwhile (`worker/coordinator/rounds.rs`). Without one,
//! the client's node does this:
//!
//! ```text
//!  gateway                                  shards
//!     ├── fetch tokens and values ────────────▶│ read
//!     │◀───────────────────────────────────────┤
//!     │ execute on the read set
//!     │
//!     ├── read-only: fetch the tokens again ──▶│ unchanged: the read set was consistent
//!     └── else: prepare, decide ──────────────▶│ each adopts its effects, if its tokens are the same
//! ```
//!
//! - *Serializable*: a shard adopts effects only if none of its keys in the read set has changed.
//!   Participants validate when they lock, the coordinator when it decides, so the command could
//!   have executed at the decision.
//! - *No starvation*: after [`LOOKS_MAX`](crate::distributed_txn::driver::LOOKS_MAX) conflicts all
//!   keys, including the coordinator's, are locked before they are fetched. The driver waits at the
//!   first shard and tries the others in parallel; if that fails, it waits at each in order. Each
//!   shard receives its effects before the decision.
//! - *Scripts may need further keys*: they are retried with a larger read set, keeping any locks.
//!   Until then they see those keys as absent, which reveals most of them in one run.
//! - *At most once*: a command may run several times, but only the committed run is visible.
//!   PUBLISH is deferred until the commit.
//!
//! The client's reply is computed before the decision and recorded with it. For commands that block
//! instead, see `waiting.rs`.

pub(crate) mod answered;
pub(crate) mod execution;
pub(crate) mod key_counts;
pub(crate) mod trials;

pub(crate) use execution::Execution;

use crate::distributed_txn::driver::{
    AbortReason, Driver, LOOKS_MAX, Next, Stage, Transaction, Versions, tokens_of,
};
use crate::distributed_txn::multi_pop::pick;
use crate::distributed_txn::read_set::key_counts::KeyCounts;
use crate::distributed_txn::read_set::trials::Trials;
use crate::distributed_txn::remote_key::RemoteKey;
use crate::distributed_txn::scouting::Scouting;
use crate::distributed_txn::script_batches::Stopwatch;
use crate::distributed_txn::waiting::Again;
use crate::gateway::REQUEST_MS;
use crate::script::functions::lacks_functions;
use crate::worker::WorkerState;
use crate::worker::atomic_unit::abort_text;
use crate::worker::handlers::driver;
use crate::worker::routing::{CROSS_SLOT, has_key_patterns};
use quorate_base::codec::Reader;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::Feature;
use quorate_cluster::config::Limits;
use quorate_data::command::{Trait, flag};
use quorate_data::db::{READ_SET_BYTES_MAX, READ_SET_TOO_LARGE};
use quorate_data::prepared::PREPARED_BYTES_MAX;
use quorate_data::read_set::PROBE;
use quorate_data::remote_key::{encode, is_on_one_key};
use quorate_data::settings::Settings;
use quorate_data::value::entry::Kind;
use quorate_data::{Db, Error, Spec};
use quorate_node_context::call::keys_of;
use quorate_node_context::command::Command;
use quorate_node_context::functions::instances::ExecutionId;
use quorate_node_context::long_work;
use quorate_node_context::residency::RuleCheck;
use quorate_protocol::plan::{Division, Listings, Part, ReadSetCommands, Step};
use quorate_protocol::replies;
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, Proto, error_reply};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The internal command that applies effects to a shard.
pub(crate) const ADOPT: &[u8] = quorate_data::read_set::ADOPT.name.as_bytes();

/// The reply when a script has taken too many rounds.
pub(crate) const TOO_MANY_STEPS: &str = "ERR The script takes too many dependent steps across \
     shards; nothing was changed. Use a common {tag} to keep its keys in one shard";

pub(crate) const TOO_MANY_PAGES: &str = "ERR The script calls SCAN or KEYS too often for a cluster; nothing was \
    changed. Use a larger COUNT";

pub(crate) const INVALID: &str = "ERR invalid answer from another node";

/// The internal command that fetches keys.
pub(crate) const COPY: &[u8] = quorate_data::read_set::COPY.name.as_bytes();

/// Commands that a script executes speculatively after using a key outside its read set, unless it has
/// executed more before.
/// At the bound: it restarts with the keys found so far.
pub(crate) const GUESSES_MAX: usize = 20_000;

/// A worker's state while commands execute on a read set.
pub(crate) struct ActiveReadSet {
    pub(crate) execution: ExecutionId,
    /// The worker's own data, swapped out. Between two steps of an execution, the read set.
    db: Db,
    /// The keys in the read set.
    keys: BTreeSet<Vec<u8>>,
    /// Further keys that scripts or SORT patterns have used.
    wanted: BTreeSet<Vec<u8>>,
    /// See `worker/listings.rs`.
    pub(crate) listings: Listings,
    pub(crate) lacks_listing: bool,
    /// The missing listings that it has taken for empty, in order.
    pub(crate) guessed_listings: Vec<Vec<Vec<u8>>>,
    /// The random keys that it has drawn.
    pub(crate) draws: usize,
    /// For each database, the keys from which further ones are drawn.
    pub(crate) pools: BTreeMap<u8, Vec<Vec<u8>>>,
    /// See [`ReadSetCommands::client_node`].
    pub(crate) client_node: Option<NodeId>,
    /// The keys that existed at the start, if there are listings, with the types of those that are here.
    pub(crate) existed: Arc<BTreeMap<Vec<u8>, Option<Kind>>>,
    pub(crate) counts: KeyCounts,
    /// The keys that its listings have shown in held shards; `None` unless it holds those.
    listed: Option<BTreeSet<Vec<u8>>>,
    /// Those among them that it has deleted without fetching them.
    dropped: Arc<BTreeSet<Vec<u8>>>,
    dropped_before_script: Arc<BTreeSet<Vec<u8>>>,
    has_deletion_events: bool,
    /// Commands that scripts have executed.
    calls: usize,
    scouting: Option<Scouting>,
    trials: Option<Trials>,
    /// Commands executed speculatively.
    guesses: usize,
    /// The remote keys, and those among them that must be fetched despite their size.
    pub(crate) remote: BTreeMap<Vec<u8>, RemoteKey>,
    pub(crate) bulky: BTreeSet<Vec<u8>>,
    /// Some remote key [`is_guess`](RemoteKey::is_guess).
    pub(crate) lacks_reply: bool,
    /// The time as commands see it.
    now: Millis,
    /// Commands deferred until the commit, such as PUBLISH.
    later: Vec<Args>,
    /// The length of `later` when the current script began.
    later_before_script: usize,
    /// The last script was aborted, and would be again on a retry.
    has_ended_script: bool,
    /// Set if the command blocks.
    again: Option<Again>,
    /// The failure of a piece of the running command (`remote_key.rs`).
    pub(crate) failed_piece: Option<Error>,
    /// The first failure of the server in an execution that is not speculative.
    failure: Option<Error>,
}

impl std::fmt::Debug for ActiveReadSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ActiveReadSet").field("keys", &self.keys).finish_non_exhaustive()
    }
}

/// The parts to commit after execution on a read set, or the reply if there are none.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) reply: Vec<u8>,
    pub(crate) division: Division,
    /// There is no reply yet: the command waits.
    pub(crate) again: Option<Again>,
    pub(crate) execution: ExecutionId,
}

/// The result of one execution on a read set.
pub(crate) struct Executed {
    pub(crate) id: ExecutionId,
    /// Each command's reply, or the index of its deferred command in `later`.
    pub(crate) replies: Vec<Result<Vec<u8>, usize>>,
    pub(crate) effects: BTreeMap<ShardId, Vec<u8>>,
    /// See [`ActiveReadSet::dropped`].
    pub(crate) dropped: Arc<BTreeSet<Vec<u8>>>,
    pub(crate) later: Vec<Args>,
    /// If set, the execution was speculative and must be repeated.
    pub(crate) lacks: Option<MissingInputs>,
    /// If set, the commands are aborted.
    pub(crate) failure: Option<Error>,
    /// The commands that its scripts have executed.
    pub(crate) calls: usize,
    again: Option<Again>,
}

/// The inputs that a speculative execution lacked.
#[derive(Debug)]
pub(crate) struct MissingInputs {
    /// Further keys.
    pub(crate) wanted: BTreeSet<Vec<u8>>,
    /// For each remote key, the commands that its shard must try.
    pub(crate) remote: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// Remote keys that must be fetched after all.
    pub(crate) bulky: BTreeSet<Vec<u8>>,
    /// The shards of the remote keys that lacked replies, and are too big for that.
    pub(crate) large_in: BTreeSet<ShardId>,
}

impl ActiveReadSet {
    pub(crate) fn uses(&self, key: &[u8]) -> bool {
        self.keys.contains(key) || self.wanted.contains(key)
    }

    pub(crate) fn has_dropped(&self, key: &[u8]) -> bool {
        self.dropped.contains(key)
    }

    pub(crate) fn note_listed<'a>(&mut self, keys: impl Iterator<Item = &'a Vec<u8>>) {
        if let Some(listed) = &mut self.listed {
            listed.extend(keys.cloned());
        }
    }

    /// Whether a key outside the read set is known to have existed at the start.
    pub(crate) fn is_unfetched(&self, key: &[u8]) -> bool {
        self.listed.as_ref().is_some_and(|listed| listed.contains(key)) && !self.uses(key)
    }

    /// Whether a command only deletes such a key. Dropping it causes no keyspace event.
    pub(crate) fn may_drop(&self, spec: &Spec, key: &[u8]) -> bool {
        spec.has(Trait::OnlyDeletes) && self.is_unfetched(key) && !self.has_deletion_events
    }

    /// Deletes an [unfetched](Self::is_unfetched) key, and returns whether it still existed.
    pub(crate) fn drop_key(&mut self, key: &[u8]) -> bool {
        let is_new = Arc::make_mut(&mut self.dropped).insert(key.to_vec());
        if is_new {
            self.counts.on_dropped(key);
        }
        is_new
    }

    pub(crate) fn scouting(&mut self) -> Option<&mut Scouting> {
        self.scouting.as_mut()
    }

    /// Returns whether a script's command waits for a step of a scouting execution.
    pub(crate) fn waits_for(&mut self, spec: &Spec, args: &[&[u8]], proto: Proto) -> bool {
        let Some(mut scouting) = self.scouting.take() else { return false };
        let waits = scouting.wait_for(|| {
            let used = keys_of(spec, args);
            if let Some(key) = used.first().filter(|_| is_on_one_key(spec, args))
                && let Some(remote) = self.remote.get(key)
            {
                let is_here = self.trials.as_ref().is_some_and(|it| it.covers(&self.db, key));
                let step = (!is_here).then(|| remote.step_to(encode(args, proto))).flatten();
                return Vec::from_iter(step.map(|it| (key.clone(), it)));
            }
            let lacking = used.into_iter().filter(|it| !self.uses(it) && !self.may_drop(spec, it));
            BTreeSet::from_iter(lacking).into_iter().map(|key| (key, Vec::new())).collect()
        });
        self.scouting = Some(scouting);
        waits
    }

    /// Predicts the reply to the last command on a remote key, if its shard has not tried that yet.
    pub(crate) fn predict(&mut self, key: &[u8], settings: &Settings) -> Option<Vec<u8>> {
        let remote = self.remote.get(key).filter(|remote| remote.is_guess())?;
        self.trials.as_mut()?.reply(&mut self.db, settings, key, &remote.done)
    }

    /// Makes the worker's own data whole again.
    fn end_trials(&mut self) {
        self.trials.iter_mut().for_each(|trials| trials.end(&mut self.db));
    }

    /// Whether execution has become speculative.
    pub(crate) fn is_guess(&self) -> bool {
        self.lacks_listing
            || !self.guessed_listings.is_empty()
            || self.lacks_reply
            || !self.wanted.is_empty()
            || !self.bulky.is_empty()
    }

    /// Sets the rollback point for a script.
    fn begin_script(&mut self) {
        self.later_before_script = self.later.len();
        self.counts.begin_script();
        self.dropped_before_script.clone_from(&self.dropped);
        self.remote.values_mut().for_each(|remote| remote.before_script = remote.done.len());
    }

    /// Rolls back a script's deferred commands and remote-key commands. A speculative run keeps
    /// them: they show what the retry needs, and the retry may complete.
    fn roll_back_deferred(&mut self) {
        self.counts.roll_back_script();
        self.dropped.clone_from(&self.dropped_before_script);
        if self.is_guess() {
            return;
        }
        self.later.truncate(self.later_before_script);
        self.remote.values_mut().for_each(|remote| remote.done.truncate(remote.before_script));
        self.has_ended_script = true;
    }

    /// Takes the missing inputs, or returns `None` if the execution is valid. It was made on
    /// `fetched_bytes`, after `rounds` rounds on remote keys.
    fn lacks(
        &mut self,
        limits: &Limits,
        rounds: u32,
        mut fetched_bytes: usize,
    ) -> Option<MissingInputs> {
        if !self.is_guess() && self.remote.values().all(RemoteKey::is_settled) {
            return None;
        }
        for (key, remote) in &self.remote {
            // The other half is for the keys and effects that are still to come.
            let fits = |bytes: &usize| fetched_bytes + bytes <= READ_SET_BYTES_MAX / 2;
            if let Some(bytes) = remote.worth_fetching(limits, rounds).filter(fits) {
                fetched_bytes += bytes;
                self.bulky.insert(key.clone());
            }
        }
        let large = self.remote.iter().filter(|(_, remote)| remote.stays_remote());
        let large_in = large.map(|(key, _)| self.db.map().place(key).shard).collect();
        let remote = self.remote.iter_mut();
        let remote = remote.map(|(key, remote)| (key.clone(), std::mem::take(&mut remote.done)));
        let (wanted, bulky) = (std::mem::take(&mut self.wanted), std::mem::take(&mut self.bulky));
        Some(MissingInputs { wanted, remote: remote.collect(), bulky, large_in })
    }
}

impl Executed {
    /// Whether shards must try its commands on remote keys.
    pub(crate) fn has_untried_commands(&self) -> bool {
        self.lacks.as_ref().is_some_and(|lacks| lacks.remote.values().any(|it| !it.is_empty()))
    }

    /// Distributes the effects over `parts`, which hold the versions to validate. Also returns the
    /// deferred commands.
    fn deal_out(
        self,
        exec: bool,
        parts: BTreeMap<ShardId, Part>,
        coordinator: ShardId,
    ) -> (Division, Vec<Args>) {
        let mut division = Division { parts, ..Division::default() };
        division.plan.exec = exec;
        for (shard, effects) in self.effects {
            division.add(shard, Args::new(&[ADOPT, &effects]));
        }
        let first = division.parts.get(&coordinator).map_or(0, |part| part.commands.len());
        let step = |reply| match reply {
            Ok(reply) => Step::Given(reply),
            Err(at) => Step::Whole((coordinator, (first + at) as u32)),
        };
        division.plan.steps = self.replies.into_iter().map(step).collect();
        (division, self.later)
    }
}

/// Executes the commands on the fetched read set and returns the next step.
pub(crate) fn execute_together(
    worker: &mut WorkerState,
    number: u64,
    transaction: &mut Transaction,
) -> Next {
    let locked = matches!(transaction.stage, Stage::Preparing(_));
    let or_abort = |next, reason| if locked { Next::Abort(reason) } else { next };
    let end = |reply: Vec<u8>| or_abort(Next::Answer(reply.clone()), AbortReason::Answer(reply));
    let division = &transaction.what.division;
    let whole = division.whole.as_ref().expect("only indivisible commands have a read set");
    if whole.commands.iter().any(|args| lacks_functions(worker, args)) {
        return or_abort(Next::Look, AbortReason::Busy);
    }
    let is_at =
        |shard: ShardId, key: &Vec<u8>| worker.replicas.shards.db.map().place(key).shard == shard;
    let mut parts = division.parts.iter();
    if !parts
        .all(|(at, part)| worker.cx.commands.keys_of_part(part).iter().all(|key| is_at(*at, key)))
    {
        // The cluster map has changed.
        return or_abort(Next::Replan, AbortReason::Moved);
    }
    let command = whole.commands.first().and_then(|args| worker.cx.commands.get(args.first()));
    let is_read = command.is_some_and(|command| command.is(flag::READONLY));
    let picks = driver(worker).picks(whole);
    if picks && let Some(next) = pick(worker, number, transaction) {
        return next;
    }
    let copied = if picks {
        Ok(answered::empty_read_set(&transaction.what.division))
    } else {
        transaction.copied()
    };
    let copied = match copied {
        Ok(copied) => copied,
        Err(refusal) => return end(refusal),
    };
    let (mode, is_shared) =
        ((transaction.what.proto, transaction.what.has_blocked()), transaction.what.is_shared());
    let whole = transaction.what.division.whole.as_mut().expect("it was just seen");
    let stopwatch = Stopwatch::new(worker.cx.config.script_watch.filter(|_| is_shared));
    let Some(execution) = Execution::new(worker, whole, mode, copied, None) else {
        return end(replies::error(INVALID));
    };
    let mut executed =
        execution.run(worker, whole, &stopwatch).finish(&worker.cx.config.limits, whole);
    if is_shared {
        worker.router.transactions.lines.learn(&stopwatch);
    }
    let division = &mut transaction.what.division;
    if let Some(failure) = &executed.failure {
        return end(replies::error(&abort_text(division.is_exec(), failure)));
    }
    if division.whole.as_ref().is_some_and(|all| executed.replies.len() < all.commands.len()) {
        return end(replies::error("TRYAGAIN the batch of concurrent scripts took too long"));
    }
    if division.missing_listing().is_some() {
        // The keys come after the last listing, which locks would delay.
        transaction.widened += 1;
        transaction.what.until = worker.cx.turn.now.mono + REQUEST_MS;
        let is_endless = transaction.widened > worker.cx.config.limits.script_rounds;
        return if is_endless {
            end(replies::error(TOO_MANY_PAGES))
        } else {
            or_abort(Next::Look, AbortReason::Busy)
        };
    }
    if let Some(lacked) = executed.lacks {
        return driver(worker).fetch_missing(number, transaction, lacked).unwrap_or_else(end);
    }
    if executed.effects.values().map(Vec::len).sum::<usize>() > PREPARED_BYTES_MAX {
        return end(replies::error(READ_SET_TOO_LARGE));
    }
    if let (true, None, Some(Ok(reply))) = (picks, &executed.again, executed.replies.first()) {
        // Its arguments are wrong.
        return Next::Answer(reply.clone());
    }
    if executed.again.is_some() && !worker.cx.topology.has(Feature::CrossShardBlocking) {
        let text = format!("{CROSS_SLOT}: cannot block on them before all nodes are upgraded");
        return end(replies::error(&text));
    }
    if executed.again.is_some() && transaction.what.has_blocked() {
        worker.cx.turn.mark(RarePath::SpuriousWakeup);
        if is_read {
            // These are `keymiss` events. Committing them would trigger another read,
            // endlessly.
            executed.effects.clear();
        }
    }
    // The stream ends that XREAD resolves `$` to must be validated as one snapshot.
    let at_once = |(_, block): &mut Again| locked || block.rewritten.is_none();
    if executed.effects.is_empty()
        && let Some(again) = executed.again.take_if(at_once)
    {
        transaction.begin_to_wait(again);
        return or_abort(Next::Await, AbortReason::Nothing);
    }
    if locked {
        return driver(worker).amend_all(number, transaction, executed);
    }
    driver(worker).commit_or_check(transaction, executed)
}

// --- scripts -----------------------------------------------------------------------------

/// Whether commands are executing on a read set.
pub(crate) fn has_read_set(worker: &WorkerState) -> bool {
    worker.router.transactions.read_set.is_some()
}

/// Runs `act` on the worker's own data, swapping out any read set.
pub(crate) fn with_own_data(worker: &mut WorkerState, act: impl FnOnce(&mut WorkerState)) {
    let Some(mut read_set) = worker.router.transactions.read_set.take() else {
        return act(worker);
    };
    read_set.end_trials();
    std::mem::swap(&mut worker.replicas.shards.db, &mut read_set.db);
    act(worker);
    std::mem::swap(&mut worker.replicas.shards.db, &mut read_set.db);
    worker.router.transactions.read_set = Some(read_set);
}

impl Driver<'_> {
    /// Plans the requests that fetch the read set, or only the keys' types for a multi-key pop.
    pub(crate) fn plan_read_set(&mut self, whole: ReadSetCommands) -> Result<Division, ErrorReply> {
        if !self.topology.has(Feature::ReadSets) {
            return Err(error_reply!("{CROSS_SLOT}: not before all nodes are upgraded"));
        }
        let (mut division, mut whole) = (Division::default(), whole);
        for (key, live, token) in &whole.watched {
            let part = division.parts.entry(self.shards.db.map().place(key).shard).or_default();
            part.watched.push((key.clone(), *live, *token));
        }
        if whole.more.is_empty()
            && whole.commands.iter().any(|args| has_key_patterns(self.commands, args))
            && self.keys_of_whole(&whole).is_empty()
        {
            // A transaction needs a shard to coordinate it.
            whole.more.insert(Vec::new());
        }
        let keys = self.keys_of_whole(&whole);
        whole.key_count = keys.len();
        long_work::expect(self.config, keys.len());
        let mut copies: BTreeMap<ShardId, Vec<&[u8]>> = BTreeMap::new();
        let (picks, may_try) =
            (self.picks(&whole), self.topology.all_know(self.links, Feature::UndeclaredScriptKeys));
        for key in &keys {
            let shard = self.shards.db.map().place(key).shard;
            if picks {
                let probe = if self.topology.all_know(self.links, Feature::TypeProbes) {
                    PROBE.name
                } else {
                    "type"
                };
                division.add(shard, Args::new(&[probe.as_bytes(), key]));
            } else if may_try {
                division.add(shard, super::remote_key::ask_for(&whole, &self.config.limits, key));
            } else {
                copies.entry(shard).or_insert_with(|| vec![COPY]).push(key);
            }
        }
        for (shard, args) in copies {
            division.add(shard, Args::new(&args));
        }
        if whole.coordinator.is_none() && self.is_lone_script(&whole) {
            whole.coordinator = self.first_shard_of(&whole);
        }
        whole.coordinator = whole.coordinator.or(division.parts.keys().last().copied());
        division.whole = Some(whole);
        if let Some(rules) = RuleCheck::local(self.topology, self.commands) {
            rules.check_transaction(&division)?;
        }
        Ok(division)
    }

    /// Returns the shard of a script's first key, which selects its script queue.
    fn first_shard_of(&self, whole: &ReadSetCommands) -> Option<ShardId> {
        let args = whole.commands.first()?;
        let Command::Data(spec) = self.commands.get(args.first())? else { return None };
        let key = keys_of(spec, &args.slices()).into_iter().next();
        let key = key.or_else(|| whole.more.first().cloned())?;
        Some(self.shards.db.map().place(&key).shard)
    }

    pub(crate) fn keys_of_whole(&self, whole: &ReadSetCommands) -> BTreeSet<Vec<u8>> {
        let mut keys = whole.more.clone();
        for args in &whole.commands {
            if let Some(Command::Data(spec)) = self.commands.get(args.first()) {
                keys.extend(keys_of(spec, &args.slices()));
            }
        }
        keys
    }

    /// Records the versions of an optimistic read and returns whether any has changed since the
    /// last. Under concurrent writes a script could need different keys on every attempt.
    fn note_versions(&self, transaction: &mut Transaction) -> bool {
        let Stage::Looking { seen, .. } = &transaction.stage else { return false };
        let mut versions = Versions::new();
        for (shard, part) in &transaction.what.division.parts {
            let mut tokens = Reader::new(tokens_of(&seen[shard]));
            for key in self.commands.keys_of_part(part) {
                if let (Some(live), Some(token)) = (tokens.u8(), tokens.varint()) {
                    versions.insert(key, (live == 1, token));
                }
            }
        }
        let has_changed = |(key, before)| versions.get(key).is_some_and(|now| now != before);
        let changed = transaction.versions.iter().any(has_changed);
        transaction.versions = versions;
        changed
    }

    /// Fetches what an execution has lacked, or returns the error that ends the transaction.
    fn fetch_missing(
        &mut self,
        number: u64,
        transaction: &mut Transaction,
        lacked: MissingInputs,
    ) -> Result<Next, Vec<u8>> {
        // If the wider plan fails, a batch needs the old one to retry its scripts singly.
        let mut whole = transaction.what.division.whole.clone().expect("it has a read set");
        whole.more.extend(lacked.wanted);
        whole.bulky.extend(lacked.bulky);
        whole.remote = lacked.remote;
        transaction.widened += 1;
        transaction.looks += u32::from(self.note_versions(transaction));
        // Progress extends the deadline.
        transaction.what.until = self.turn.now.mono + REQUEST_MS;
        let is_tried = whole.remote.values().any(|commands| !commands.is_empty());
        self.turn.mark(if is_tried { RarePath::KeyTried } else { RarePath::ScriptWidened });
        let more = self.plan_read_set(whole).map_err(|text| replies::error(&text))?;
        if transaction.widened > self.config.limits.script_rounds {
            return Err(replies::error(TOO_MANY_STEPS));
        }
        Ok(self.widen(number, transaction, more))
    }

    /// Fetches further keys, locking them if the read set is locked.
    fn widen(&mut self, number: u64, transaction: &mut Transaction, more: Division) -> Next {
        let old = std::mem::replace(&mut transaction.what.division, more);
        let parts = transaction.what.division.parts.iter();
        let grown = parts.filter(|(shard, part)| old.parts.get(shard) != Some(part));
        let grown: Vec<ShardId> = grown.map(|(shard, _)| *shard).collect();
        if let Stage::Looking { seen, .. } = &mut transaction.stage {
            transaction.patient |= transaction.looks >= LOOKS_MAX;
            if transaction.patient {
                return Next::Name;
            }
            // Reuse the other shards' replies; they are validated at the end.
            if !grown.is_empty() {
                transaction.still_seen = std::mem::take(seen);
                transaction.still_seen.retain(|shard, _| !grown.contains(shard));
            }
            return Next::Look;
        }
        // Waiting for these locks out of order could deadlock.
        grown.iter().for_each(|shard| self.ask_to_prepare(number, transaction, *shard, false));
        Next::Wait
    }

    /// After an optimistic execution, plans the commit, or only validation if nothing changed.
    fn commit_or_check(&self, transaction: &mut Transaction, mut executed: Executed) -> Next {
        let (again, execution) = (executed.again.take(), executed.id);
        let old = &transaction.what.division;
        let (exec, coordinator) = (old.has_many_replies(), old.coordinator());
        let changes = !executed.effects.is_empty() || !executed.later.is_empty();
        let Stage::Looking { seen, .. } = &transaction.stage else { return Next::Wait };
        let mut parts = BTreeMap::new();
        for (shard, part) in old.parts.iter().filter(|_| changes) {
            let mut tokens = Reader::new(tokens_of(&seen[shard]));
            let mut token = || Some((tokens.u8()? == 1, tokens.varint()?));
            let keys = self.commands.keys_of_part(part).into_iter();
            let watched = keys.filter_map(|key| token().map(|(live, token)| (key, live, token)));
            parts.insert(*shard, Part { watched: watched.collect(), commands: Vec::new() });
        }
        let (mut division, later) = executed.deal_out(exec, parts, coordinator);
        if changes {
            division.parts.entry(coordinator).or_default().commands.extend(later);
            transaction.outcome = Some(Outcome { reply: Vec::new(), division, again, execution });
            return Next::Name;
        }
        let reply = division.plan.compose(&BTreeMap::new(), transaction.what.proto);
        transaction.outcome = Some(Outcome { reply, division, again, execution });
        Next::Check
    }

    /// Sends the effects to the shards that have already locked the keys.
    fn amend_all(
        &mut self,
        number: u64,
        transaction: &mut Transaction,
        mut executed: Executed,
    ) -> Next {
        self.turn.mark(RarePath::TogetherLocked);
        let old = &transaction.what.division;
        let (exec, coordinator) = (old.has_many_replies(), old.coordinator());
        let (mut parts, again, execution) = (BTreeMap::new(), executed.again.take(), executed.id);
        for (shard, effects) in std::mem::take(&mut executed.effects) {
            let commands = vec![Args::new(&[ADOPT, &effects])];
            parts.insert(shard, Part { watched: Vec::new(), commands });
        }
        let (mut division, later) = executed.deal_out(exec, BTreeMap::new(), coordinator);
        let amended: Vec<ShardId> = parts.keys().copied().collect();
        division.parts = parts;
        transaction.outcome = Some(Outcome { reply: Vec::new(), division, again, execution });
        let patient = transaction.patient;
        for shard in &amended {
            self.ask_to_prepare(number, transaction, *shard, patient);
        }
        if let Some(outcome) = &mut transaction.outcome {
            let part = Part { watched: Vec::new(), commands: later };
            outcome.division.parts = BTreeMap::from([(coordinator, part)]);
        }
        if amended.is_empty() { Next::Decide } else { Next::Wait }
    }

    // --- scripts -----------------------------------------------------------------------------

    /// Adds the keys that SORT patterns referred to to the wanted set.
    fn note_referred(&mut self) {
        let referred = self.shards.db.take_referred();
        let read_set = self.transactions.read_set.as_mut().expect("a read set is active");
        read_set
            .bulky
            .extend(referred.iter().filter(|key| read_set.remote.contains_key(*key)).cloned());
        read_set.wanted.extend(referred.into_iter().filter(|key| !read_set.keys.contains(key)));
    }

    /// Records a script command's keys that the read set lacks; they appear absent until the retry.
    /// Returns false once the script exceeds [`GUESSES_MAX`].
    pub(crate) fn extend_read_set(&mut self, spec: &Spec, args: &[&[u8]]) -> bool {
        self.note_referred();
        let read_set = self.transactions.read_set.as_mut().expect("a read set is active");
        for key in keys_of(spec, args) {
            if !read_set.keys.contains(&key) {
                let shard = self.shards.db.map().place(&key).shard;
                self.shards.db.add_read_set_shard(shard, read_set.now);
                if !read_set.may_drop(spec, &key) {
                    read_set.wanted.insert(key);
                }
            }
        }
        read_set.calls += 1;
        long_work::note_progress(self.config, read_set.calls);
        read_set.guesses += usize::from(read_set.is_guess());
        read_set.guesses <= GUESSES_MAX.max(read_set.calls - read_set.guesses)
    }

    /// Sets a script's rollback point if a read set is active.
    pub(crate) fn begin_script_on_read_set(&mut self) {
        if let Some(read_set) = &mut self.transactions.read_set {
            read_set.begin_script();
        }
    }

    /// Rolls back an aborted script if a read set is active.
    pub(crate) fn roll_back_script_on_read_set(&mut self) {
        if let Some(read_set) = &mut self.transactions.read_set {
            read_set.roll_back_deferred();
        }
    }

    /// Defers a script's PUBLISH and returns true if a read set is active.
    pub(crate) fn publish_later(&mut self, args: &[&[u8]]) -> bool {
        let Some(read_set) = self.transactions.read_set.as_mut() else { return false };
        read_set.later.push(Args::new(args));
        true
    }
}
