//! One execution of commands, with a read set in place of the worker's data.

use crate::execute::{note_call, run_call};
use crate::executor::Executor;
use crate::host::{ExecutorHost, HasExecutor};
use crate::participant::definitions;
use crate::read_set::fetched::FetchedKeys;
use crate::read_set::key_counts::KeyCounts;
use crate::read_set::remote_key::{RemoteKey, run_on_read_set};
use crate::read_set::scouting::{Scouting, Step};
use crate::read_set::stopwatch::Stopwatch;
use crate::read_set::trials::Trials;
use crate::read_set::{ActiveReadSet, Executed, MissingInputs, keys_of_whole, note_referred};
use quorate_base::ShardId;
use quorate_base::limits::COMMAND_BYTES_MAX;
use quorate_cluster::config::Limits;
use quorate_data::Db;
use quorate_data::command::flag;
use quorate_data::keyspace::events::Classes;
use quorate_data::value::entry::Entry;
use quorate_node_context::call;
use quorate_node_context::call::{Call, Mode, owned};
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_protocol::plan::{ReadSetCommands, ScriptInputs};
use quorate_protocol::request::Args;
use quorate_resp::Proto;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An execution that has not started, has ended, or waits for a step.
#[derive(Debug)]
pub struct Execution {
    read_set: ActiveReadSet,
    chance: ScriptInputs,
    shards: Vec<ShardId>,
    fetched_bytes: usize,
    proto: Proto,
    mode: Mode,
    replies: Vec<Result<Vec<u8>, usize>>,
    /// See [`ReadSetCommands::ended`].
    ended: BTreeMap<usize, Vec<u8>>,
}

impl Execution {
    /// Returns `None` if the read set is malformed.
    pub fn new(
        worker: &mut Stack<impl HasExecutor>,
        whole: &mut ReadSetCommands,
        (proto, retried): (Proto, bool),
        copied: FetchedKeys,
        scouting: Option<Scouting>,
    ) -> Option<Self> {
        let turn = &mut worker.cx.turn;
        let chance = *whole.chance.get_or_insert_with(|| ScriptInputs {
            time_us: turn.next_time_us(),
            now: Db::time_of_read_set(&copied.items, turn.now.wall),
            seed: turn.prng.next_u64(),
        });
        let mut db = Db::of_read_set(worker.replicas.shards.db.map(), &copied.items, chance.now)?;
        db.want_events(worker.replicas.shards.db.wanted_events());
        db.keep_expired(worker.cx.redis_sync.source().is_some());
        let keys = keys_of_whole(&worker.cx.commands, whole);
        let with_kind = |key: &Vec<u8>| {
            let kind = db.loaded(key).map(Entry::kind);
            (kind.is_some() || copied.remote.contains_key(key)).then(|| (key.clone(), kind))
        };
        let existed = keys.iter().take_while(|_| !whole.listings.is_empty()).filter_map(with_kind);
        let existed = BTreeMap::from_iter(existed).into();
        let counts = match whole.listings.is_empty() {
            true => KeyCounts::default(),
            false => {
                KeyCounts::new(&db, keys.iter().filter(|key| !copied.remote.contains_key(*key)))
            }
        };
        let read_set = ActiveReadSet {
            execution: worker.cx.functions.begin_execution(worker.cx.id),
            trials: None,
            db,
            keys,
            wanted: BTreeSet::new(),
            listings: whole.listings.clone(),
            lacks_listing: false,
            guessed_listings: Vec::new(),
            draws: 0,
            pools: BTreeMap::new(),
            client_node: whole.client_node,
            existed,
            counts,
            listed: None,
            dropped: Arc::default(),
            dropped_before_script: Arc::default(),
            has_deletion_events: worker
                .replicas
                .shards
                .db
                .wanted_events()
                .classes
                .has(Classes::GENERIC),
            calls: 0,
            scouting,
            guesses: 0,
            lacks_reply: copied.remote.values().any(RemoteKey::is_guess),
            remote: copied.remote,
            bulky: BTreeSet::new(),
            now: chance.now,
            later: Vec::new(),
            later_before_script: 0,
            has_ended_script: false,
            again: None,
            failed_piece: None,
            failure: None,
        };
        Some(Self {
            read_set,
            chance,
            shards: copied.items.keys().copied().collect(),
            fetched_bytes: copied.items.values().map(Vec::len).sum(),
            proto,
            mode: Mode { in_transaction: whole.exec, retried, may_miss: false },
            replies: Vec::with_capacity(whole.commands.len()),
            ended: BTreeMap::new(),
        })
    }

    /// Lets it delete listed keys without fetching them, since nobody else can change their shards.
    pub fn with_held_shards(mut self) -> Self {
        self.read_set.listed = Some(BTreeSet::new());
        self
    }

    /// Lets the execution try commands on the remote keys of a shard that this worker leads.
    pub fn with_trials_in(mut self, shard: Option<ShardId>) -> Self {
        self.read_set.trials = shard.map(|shard| Trials::new(shard, self.chance));
        self
    }

    /// Executes the remaining commands, until one fails or waits for a step, or the stopwatch is over.
    pub fn run(
        mut self,
        worker: &mut Stack<impl ExecutorHost>,
        whole: &ReadSetCommands,
        stopwatch: &Stopwatch,
    ) -> Self {
        std::mem::swap(&mut worker.replicas.shards.db, &mut self.read_set.db);
        worker.executor.read_set = Some(self.read_set);
        let real = worker.cx.turn.override_chance(self.chance);
        // A full disk here does not limit effects that the shards' leaders record; they check theirs.
        let local_bytes_max =
            std::mem::replace(&mut worker.cx.settings.command_bytes_max, COMMAND_BYTES_MAX);
        for (at, args) in whole.commands.iter().enumerate() {
            if definitions::is_stage(args) {
                definitions::stage(&mut worker.cx, args);
            }
            if at < self.replies.len() {
                continue;
            } else if stopwatch.is_over() {
                break;
            }
            if let Some(reply) = whole.ended.get(&at) {
                self.replies.push(Ok(reply.clone()));
                continue;
            }
            let proto = whole.members.get(at).map_or(self.proto, |member| member.proto);
            let (caller, proto) =
                whole.senders.get(at).map_or((None, proto), |it| (it.caller, it.proto));
            let outer = std::mem::replace(&mut worker.cx.metrics.calls.caller, caller);
            let reply = execute_or_defer(worker, args, &self.shards, self.mode, proto);
            worker.cx.metrics.calls.caller = outer;
            let read_set = active(&mut worker.executor);
            if read_set.scouting.as_ref().is_some_and(Scouting::is_suspended) {
                break;
            }
            let (has_ended, id) =
                (std::mem::take(&mut read_set.has_ended_script), read_set.execution);
            if has_ended {
                worker.cx.functions.discard_execution(id);
                self.ended.extend(reply.iter().map(|reply| (at, reply.clone())));
            }
            self.replies.push(reply);
            let read_set = active(&mut worker.executor);
            // Each script of a batch is an atomic unit of its own, and has rolled itself back.
            read_set.failure.take_if(|_| !whole.members.is_empty());
            if read_set.failure.is_some() {
                break;
            }
        }
        if worker.cx.functions.is_staging() {
            worker.cx.functions.end_staging();
        }
        worker.cx.settings.command_bytes_max = local_bytes_max;
        worker.cx.turn.restore_chance(real);
        self.read_set = worker.executor.read_set.take().expect("it was put there");
        self.read_set.end_trials();
        if self.read_set.is_guess() {
            worker.cx.functions.discard_execution(self.read_set.execution);
        }
        std::mem::swap(&mut worker.replicas.shards.db, &mut self.read_set.db);
        self
    }

    /// Returns the result, and records in `whole` what the next execution reuses.
    pub fn finish(self, limits: &Limits, whole: &mut ReadSetCommands) -> Executed {
        let Self { mut read_set, replies, ended, fetched_bytes, .. } = self;
        assert!(read_set.scouting.is_none(), "a scouting execution has no result");
        whole.ended.extend(ended);
        let lacks = read_set.lacks(limits, whole.remote_rounds, fetched_bytes);
        whole.remote_rounds += u32::from(read_set.lacks_reply);
        let ActiveReadSet {
            execution: id,
            db,
            remote,
            listings,
            guessed_listings,
            later,
            failure,
            again,
            calls,
            dropped,
            ..
        } = read_set;
        if !guessed_listings.is_empty() {
            // Only the first of the missing listings is certain to be needed.
            let new = listings.keys().filter(|it| !whole.listings.contains_key(*it));
            whole.listings_ahead.extend(new.filter(|it| **it != guessed_listings[0]).cloned());
        }
        whole.listings = listings;
        let remote = remote.into_iter().filter(|(_, remote)| !remote.effects.is_empty());
        let remote = Vec::from_iter(remote.map(|(key, it)| (db.map().place(&key).shard, it)));
        let mut effects = db.into_effects();
        for (shard, remote) in remote {
            effects.entry(shard).or_default().extend(remote.effects);
        }
        Executed { id, replies, effects, dropped, later, lacks, failure, calls, again }
    }

    // --- scouting ----------------------------------------------------------------------------

    /// Returns what the execution waits for, which is nothing if it has ended.
    pub fn take_awaited(&mut self) -> Vec<Step> {
        self.read_set.scouting().map(Scouting::take_awaited).unwrap_or_default()
    }

    pub fn end_steps(&mut self) {
        self.read_set.scouting().into_iter().for_each(Scouting::end_steps);
    }

    /// Adds the result of a step for `keys`. Returns `None` if it is malformed.
    pub fn add(&mut self, keys: impl Iterator<Item = Vec<u8>>, fetched: FetchedKeys) -> Option<()> {
        let read_set = &mut self.read_set;
        read_set.wanted.extend(keys.filter(|key| !read_set.keys.contains(key)));
        read_set.guesses = 0;
        for (shard, items) in &fetched.items {
            read_set.db.add_read_set_shard(*shard, read_set.now);
            read_set.db.take_in(*shard, items.split_first_chunk::<8>()?.1).ok()??;
        }
        for (key, step) in fetched.remote {
            match read_set.remote.get_mut(&key) {
                Some(remote) => {
                    remote.add_step(step)?;
                    read_set.lacks_reply = true;
                }
                None => _ = read_set.remote.insert(key, step),
            }
        }
        Some(())
    }

    pub fn into_missing_inputs(mut self, limits: &Limits) -> Option<MissingInputs> {
        self.read_set.lacks(limits, 0, self.fetched_bytes)
    }
}

fn active(executor: &mut Executor) -> &mut ActiveReadSet {
    executor.read_set.as_mut().expect("a read set is active")
}

/// Executes a data command on the read set. Defers a server command and returns its index.
fn execute_or_defer(
    worker: &mut Stack<impl ExecutorHost>,
    args: &Args,
    shards: &[ShardId],
    mode: Mode,
    proto: Proto,
) -> Result<Vec<u8>, usize> {
    let Some(Command::Data(spec)) = worker.cx.commands.get(args.first()) else {
        let later = &mut active(&mut worker.executor).later;
        later.push(args.clone());
        return Err(later.len() - 1);
    };
    let (args, mut reply, now) = (args.slices(), Vec::new(), active(&mut worker.executor).now);
    let call = Call { spec, args: &args, shards, proto, now, mode };
    let done = match spec.is(flag::SCRIPT) {
        true => run_call(worker, &call, &mut reply),
        false => run_on_read_set(worker, &call, &mut reply),
    };
    note_referred(worker);
    let read_set = active(&mut worker.executor);
    match done {
        Ok(block) => read_set.again = block.map(|block| (owned(&args, &block), block)),
        Err(error) => {
            call::refuse(&mut reply, 0, proto, &error);
            read_set.failure = Some(error).filter(|it| it.is_failure() && !read_set.is_guess());
        }
    }
    if !reply.is_empty() {
        note_call(worker, spec, &args, &reply, None);
    }
    Ok(reply)
}
