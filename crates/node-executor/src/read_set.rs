//! Indivisible commands over several shards. A node fetches their keys, the *read set*, and executes
//! them locally. A coordinator holds the keys meanwhile (`node-router/src/coordinator/rounds.rs`). Without one,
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
//! - *No starvation*: after the router's `LOOKS_MAX` conflicts all
//!   keys, including the coordinator's, are locked before they are fetched. The driver waits at the
//!   first shard and tries the others in parallel; if that fails, it waits at each in order. Each
//!   shard receives its effects before the decision.
//! - *Scripts may need further keys*: they are retried with a larger read set, keeping any locks.
//!   Until then they see those keys as absent, which reveals most of them in one run.
//! - *At most once*: a command may run several times, but only the committed run is visible.
//!   PUBLISH is deferred until the commit.
//!
//! The client's reply is computed before the decision and recorded with it. For commands that block
//! instead, see `node-router/src/transactions/waiting.rs`.

pub mod execution;
pub mod fetched;
pub mod key_counts;
pub mod listings;
pub mod remote_key;
pub mod scouting;
pub mod stopwatch;
pub mod trials;

pub use execution::Execution;

use crate::executor::Executor;
use crate::host::HasExecutor;
use crate::read_set::key_counts::KeyCounts;
use crate::read_set::remote_key::RemoteKey;
use crate::read_set::scouting::Scouting;
use crate::read_set::trials::Trials;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_cluster::config::Limits;
use quorate_data::command::{Block, Trait};
use quorate_data::db::READ_SET_BYTES_MAX;
use quorate_data::remote_key::{encode, is_on_one_key};
use quorate_data::settings::Settings;
use quorate_data::value::entry::Kind;
use quorate_data::{Db, Error, Spec};
use quorate_node_context::call::keys_of;
use quorate_node_context::command::{Command, Commands};
use quorate_node_context::functions::instances::ExecutionId;
use quorate_node_context::stack::Stack;
use quorate_protocol::plan::{Division, Listings, Part, ReadSetCommands, Step};
use quorate_protocol::request::Args;
use quorate_resp::Proto;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The internal command that applies effects to a shard.
pub const ADOPT: &[u8] = quorate_data::read_set::ADOPT.name.as_bytes();

pub const INVALID: &str = "ERR invalid answer from another node";

/// Commands that a script executes speculatively after using a key outside its read set, unless it has
/// executed more before.
/// At the bound: it restarts with the keys found so far.
pub const GUESSES_MAX: usize = 20_000;

/// A worker's state while commands execute on a read set.
pub struct ActiveReadSet {
    pub(crate) execution: ExecutionId,
    /// The worker's own data, swapped out. Between two steps of an execution, the read set.
    db: Db,
    /// The keys in the read set.
    keys: BTreeSet<Vec<u8>>,
    /// Further keys that scripts or SORT patterns have used.
    wanted: BTreeSet<Vec<u8>>,
    /// See `read_set/listings.rs`.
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

/// The result of one execution on a read set.
pub struct Executed {
    pub id: ExecutionId,
    /// Each command's reply, or the index of its deferred command in `later`.
    pub replies: Vec<Result<Vec<u8>, usize>>,
    pub effects: BTreeMap<ShardId, Vec<u8>>,
    /// See [`ActiveReadSet::dropped`].
    pub dropped: Arc<BTreeSet<Vec<u8>>>,
    pub later: Vec<Args>,
    /// If set, the execution was speculative and must be repeated.
    pub lacks: Option<MissingInputs>,
    /// If set, the commands are aborted.
    pub failure: Option<Error>,
    /// The commands that its scripts have executed.
    pub calls: usize,
    pub again: Option<Again>,
}

/// The inputs that a speculative execution lacked.
#[derive(Debug)]
pub struct MissingInputs {
    /// Further keys.
    pub wanted: BTreeSet<Vec<u8>>,
    /// For each remote key, the commands that its shard must try.
    pub remote: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// Remote keys that must be fetched after all.
    pub bulky: BTreeSet<Vec<u8>>,
    /// The shards of the remote keys that lacked replies, and are too big for that.
    pub large_in: BTreeSet<ShardId>,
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
    pub fn has_untried_commands(&self) -> bool {
        self.lacks.as_ref().is_some_and(|lacks| lacks.remote.values().any(|it| !it.is_empty()))
    }

    /// Distributes the effects over `parts`, which hold the versions to validate. Also returns the
    /// deferred commands.
    pub fn deal_out(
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

// --- scripts -----------------------------------------------------------------------------

/// Whether commands are executing on a read set.
pub(crate) fn has_read_set(executor: &Executor) -> bool {
    executor.read_set.is_some()
}

/// Runs `act` on the worker's own data, swapping out any read set.
pub(crate) fn with_own_data<H: HasExecutor>(
    worker: &mut Stack<H>,
    act: impl FnOnce(&mut Stack<H>),
) {
    let Some(mut read_set) = worker.executor.read_set.take() else {
        return act(worker);
    };
    read_set.end_trials();
    std::mem::swap(&mut worker.replicas.shards.db, &mut read_set.db);
    act(worker);
    std::mem::swap(&mut worker.replicas.shards.db, &mut read_set.db);
    worker.executor.read_set = Some(read_set);
}

pub fn keys_of_whole(commands: &Commands, whole: &ReadSetCommands) -> BTreeSet<Vec<u8>> {
    let mut keys = whole.more.clone();
    for args in &whole.commands {
        if let Some(Command::Data(spec)) = commands.get(args.first()) {
            keys.extend(keys_of(spec, &args.slices()));
        }
    }
    keys
}

// --- scripts -----------------------------------------------------------------------------

/// Adds the keys that SORT patterns referred to to the wanted set.
fn note_referred(worker: &mut Stack<impl HasExecutor>) {
    let referred = worker.replicas.shards.db.take_referred();
    let read_set = worker.executor.read_set.as_mut().expect("a read set is active");
    read_set
        .bulky
        .extend(referred.iter().filter(|key| read_set.remote.contains_key(*key)).cloned());
    read_set.wanted.extend(referred.into_iter().filter(|key| !read_set.keys.contains(key)));
}

/// Records a script command's keys that the read set lacks; they appear absent until the retry.
/// Returns false once the script exceeds [`GUESSES_MAX`].
pub(crate) fn extend_read_set(
    worker: &mut Stack<impl HasExecutor>,
    spec: &Spec,
    args: &[&[u8]],
) -> bool {
    note_referred(worker);
    let read_set = worker.executor.read_set.as_mut().expect("a read set is active");
    for key in keys_of(spec, args) {
        if !read_set.keys.contains(&key) {
            let shard = worker.replicas.shards.db.map().place(&key).shard;
            worker.replicas.shards.db.add_read_set_shard(shard, read_set.now);
            if !read_set.may_drop(spec, &key) {
                read_set.wanted.insert(key);
            }
        }
    }
    read_set.calls += 1;
    read_set.guesses += usize::from(read_set.is_guess());
    read_set.guesses <= GUESSES_MAX.max(read_set.calls - read_set.guesses)
}

/// Sets a script's rollback point if a read set is active.
pub(crate) fn begin_script_on_read_set(executor: &mut Executor) {
    if let Some(read_set) = &mut executor.read_set {
        read_set.begin_script();
    }
}

/// Rolls back an aborted script if a read set is active.
pub(crate) fn roll_back_script_on_read_set(executor: &mut Executor) {
    if let Some(read_set) = &mut executor.read_set {
        read_set.roll_back_deferred();
    }
}

/// Defers a script's PUBLISH and returns true if a read set is active.
pub(crate) fn publish_later(executor: &mut Executor, args: &[&[u8]]) -> bool {
    let Some(read_set) = executor.read_set.as_mut() else { return false };
    read_set.later.push(Args::new(args));
    true
}

/// A command that has found nothing: the arguments to try again, and how it waits.
pub type Again = (Args, Block);
