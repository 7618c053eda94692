//! Makes requests wait while other threads read their data.
//!
//! A request asks for what it lacks, and waits in its usual queue: as a job, behind a leader's locks,
//! or as a log entry. At the end of the turn, each shard's home hands all queued reads to the runtime.
//! Results wake the shard's waiters, which ask again. They also retry at every maintenance interval,
//! which renews the pins on their keys.

use super::memory_waits::{Identity, MemoryWaits};
use crate::maintenance::script_misses::ScriptMisses;
use crate::shards::Shards;
use quorate_base::Millis;
use quorate_base::ShardId;
use quorate_base::budget::Shortage;
use quorate_cluster::config::Config;
use quorate_data::Keyspace;
use quorate_data::command::{Spec, Split, flag};
use quorate_data::commands::demand;
use quorate_data::commands::demand::Execution;
use quorate_data::keyspace::fetching::{Fetched, Wait};
use quorate_data::settings::Settings;
use quorate_node_context::turn::Turn;
use quorate_protocol::event::{Effect, ReadAhead, ReadTask};
use quorate_protocol::ids::{JobId, WorkerId, home};
use std::collections::{BTreeMap, BTreeSet};

/// A turn's reads are divided into this many tasks, which the runtime runs in parallel.
const TASKS: usize = 8;

/// Waking a thread costs about as much as a read, so a task gets at least this many.
const TASK_READS_MIN: usize = 4;

/// The reads of a task, whose results arrive together.
/// At the bound: there are more tasks.
const TASK_READS_MAX: usize = 32;

/// How long one long load may hold up the others.
/// At the bound: the next one takes its turn.
const TURN_MS: Millis = 30_000;

/// A shard and the place hash of a key.
pub type Awaited = (ShardId, u64);

/// A worker's reads and those who wait for them.
#[derive(Debug, Default)]
pub struct Loading {
    last_ticket: u64,
    /// When a read last ended.
    pub last_result_at: Millis,
    /// Memory is full of what requests wait for, so long loads take turns.
    pub(crate) is_rationed: bool,
    /// Whose turn it is, and since when.
    admitted: Option<(Awaited, Millis)>,
    /// What results have added to memory since the budget was checked.
    pub(crate) added_bytes: u64,
    /// Shards that may have queued reads.
    queued: BTreeSet<ShardId>,
    /// Shards that may have pins or waiters.
    pub active: BTreeSet<ShardId>,
    /// Shards with results that their waiters have not seen.
    pub arrived: BTreeSet<ShardId>,
    /// Results for shards that are lent.
    late: Vec<Fetched>,
    /// Other workers whose jobs wait for a shard of this home.
    pub borrowers: BTreeSet<(ShardId, WorkerId)>,
    /// Waiting jobs in arrival order, each with a key that it lacks if that is known.
    pub jobs: BTreeMap<JobId, Option<Awaited>>,
    /// What the latest request lacked.
    pub last_awaited: Option<Awaited>,
    pub scripts: ScriptMisses,
    memory: MemoryWaits,
    /// The room in the budget when those were last woken.
    room: usize,
}

/// Requests stored data.
pub struct Loader<'a> {
    pub(crate) id: WorkerId,
    pub(crate) config: &'a Config,
    pub(crate) settings: &'a Settings,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) loading: &'a mut Loading,
}

impl Loading {
    /// Parks the job whose data was requested last.
    pub fn park(&mut self, job: JobId) {
        self.jobs.insert(job, self.last_awaited.take());
    }

    pub fn is_parked(&self, job: JobId) -> bool {
        self.jobs.contains_key(&job)
    }

    /// Notes that a shard has queued reads or waiters.
    pub fn expect(&mut self, shard: ShardId) {
        self.queued.insert(shard);
        self.active.insert(shard);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty()
            && self.active.is_empty()
            && self.scripts.is_empty()
            && self.memory.is_empty()
    }

    /// Whether requests may have to wait although their data is in memory.
    #[inline]
    pub fn awaits_memory(&self) -> bool {
        !self.memory.is_empty()
    }

    /// Forgets the requests that have stopped waiting.
    pub fn age(&mut self, now: Millis) {
        self.scripts.age();
        self.memory.age(now);
    }

    /// Wakes the waiters if the budget has more room than at the last call, and enough for one.
    pub fn offer_memory(&mut self, room: usize) {
        if std::mem::replace(&mut self.room, room) < room && self.memory.has_fitting(room) {
            self.arrived.extend(&self.active);
        }
    }
}

impl Loader<'_> {
    /// Returns whether a command has its data in memory, and otherwise requests it.
    #[inline]
    pub fn is_loaded(&mut self, shards: &[ShardId], spec: &Spec, args: &[&[u8]]) -> bool {
        self.shards.are_resident(shards)
            && self.loading.scripts.is_empty()
            && self.loading.memory.is_empty()
            || self.request(Execution::Alone, shards, &[(spec, args)], &[]) == Wait::No
    }

    /// Returns whether a request that has just failed should wait, because others use the memory that it needs.
    #[cold]
    pub fn await_memory<'k>(
        &mut self,
        shards: &[ShardId],
        calls: &[(&Spec, impl AsRef<[&'k [u8]]>)],
    ) -> bool {
        let Some(Shortage::Now(bytes)) = self.settings.memory.shortage() else { return false };
        self.settings.memory.cancel_request();
        self.loading.active.extend(shards);
        self.loading.memory.add(self.turn.now.mono, &self.config.budget, Identity::of(calls), bytes)
    }

    /// Like [`Self::is_loaded`], for `WATCH`.
    pub fn are_heads_loaded(&mut self, shards: &[ShardId], keys: &[&[u8]]) -> bool {
        self.request(Execution::Final, shards, &[] as &[(_, [_; 0])], keys) == Wait::No
    }

    /// Requests the data of commands that execute together, and the heads of `watched` keys.
    pub fn request<'k>(
        &mut self,
        execution: Execution,
        shards: &[ShardId],
        calls: &[(&Spec, impl AsRef<[&'k [u8]]>)],
        watched: &[&[u8]],
    ) -> Wait {
        if execution != Execution::InScript
            && self.loading.awaits_memory()
            && self.loading.memory.holds(
                self.turn.now.mono,
                &self.config.budget,
                Identity::of(calls),
            )
        {
            self.loading.active.extend(shards);
            return Wait::Long;
        }
        if execution != Execution::InScript
            && calls.iter().any(|(spec, _)| spec.split == Split::Any)
        {
            // It reads on until it finds a live key, so the shards must know the time.
            for &shard in shards {
                if self.config.cluster.is_none() || self.shards.may_execute(shard) {
                    self.shards.touch(self.turn, shard);
                }
            }
        }
        match calls {
            [(spec, args)]
                if execution == Execution::Alone
                    && spec.is(flag::SCRIPT)
                    && let Some(misses) = self.loading.scripts.take(args.as_ref()) =>
            {
                let missed = misses.calls.iter().map(|(spec, args)| (*spec, args.slices()));
                let calls = Vec::from_iter(missed.chain([(*spec, args.as_ref().into())]));
                let wait = self.request_calls(misses.execution(), shards, &calls, watched);
                drop(calls);
                // Later commands of its pipeline may use the undeclared keys, so they must queue.
                let wait = if misses.has_undeclared { wait.min(Wait::Brief) } else { wait };
                self.loading.scripts.put(args.as_ref(), misses);
                self.expect_anywhere();
                wait
            }
            _ => self.request_calls(execution, shards, calls, watched),
        }
    }

    /// Notes the reads for a script of a standalone node, whose undeclared keys may be in any shard.
    fn expect_anywhere(&mut self) {
        if self.config.cluster.is_none() {
            let fetching = self.shards.db.iter().filter(|it| it.is_fetching());
            fetching.for_each(|it| self.loading.expect(it.shard()));
        }
    }

    fn request_calls<'k>(
        &mut self,
        execution: Execution,
        shards: &[ShardId],
        calls: &[(&Spec, impl AsRef<[&'k [u8]]>)],
        watched: &[&[u8]],
    ) -> Wait {
        let db = &mut self.shards.db;
        let mut wait = watched
            .iter()
            .map(|key| demand::request_head(db, key, false))
            .max()
            .unwrap_or_default();
        self.loading.last_awaited = None;
        for (spec, args) in calls {
            let (own, place) = demand::request(db, spec, args.as_ref(), self.settings, execution);
            wait = wait.max(own);
            if let Some(place) = place {
                self.loading.last_awaited = Some((place.shard, place.hash));
            }
        }
        let keys = calls.iter().flat_map(|(spec, args)| {
            demand::key_positions(spec, args.as_ref()).into_iter().map(|at| args.as_ref()[at])
        });
        keys.for_each(|key| demand::set_pinned(db, key, wait != Wait::No));
        watched.iter().for_each(|key| demand::set_pinned(db, key, wait != Wait::No));
        if wait != Wait::No {
            shards.iter().for_each(|shard| self.loading.expect(*shard));
        }
        wait
    }

    /// Like [`Self::request`], for keys that are all in `shard`, whatever the map says.
    pub fn request_in<'k>(
        &mut self,
        execution: Execution,
        shard: ShardId,
        calls: &[(&Spec, impl AsRef<[&'k [u8]]>)],
        watched: &[&[u8]],
    ) -> Wait {
        let pinned = self.shards.db.pin(Some(shard));
        let wait = self.request(execution, &[shard], calls, watched);
        self.shards.db.pin(pinned);
        wait
    }

    /// Returns whether a log entry or batch has its data in memory, and otherwise requests it.
    #[inline]
    pub(crate) fn is_replayable(&mut self, shard: ShardId, payload: &[u8]) -> bool {
        let is_ready = self.shards.db.shard(shard).request_for_replay(payload) == Wait::No;
        if !is_ready {
            self.loading.expect(shard);
        }
        is_ready
    }

    /// Picks up any reads that background work has queued.
    pub fn note_reads(&mut self, shard: ShardId) {
        if self.shards.db.shard(shard).queued_reads() > 0 {
            self.loading.expect(shard);
        }
    }

    /// Requests a key that a later command of a pipeline names.
    pub fn prefetch(&mut self, key: &[u8]) {
        if demand::request_head(&mut self.shards.db, key, true) != Wait::No {
            self.loading.expect(self.shards.db.route(key).shard);
        }
    }

    /// Hands the queued reads to the runtime. A borrowed shard takes its own back to its home.
    pub fn submit(&mut self) {
        if self.loading.queued.is_empty() {
            return;
        }
        let mut shards = std::mem::take(&mut self.loading.queued);
        shards.retain(|it| {
            home(*it, self.config.workers) == self.id && self.shards.db.get(*it).is_some()
        });
        self.ration(&shards);
        let total: usize = shards.iter().map(|it| self.shards.db.shard(*it).queued_reads()).sum();
        let per_task = total.div_ceil((total / TASK_READS_MIN).clamp(1, TASKS)).min(TASK_READS_MAX);
        let (mut tasks, mut room) = (Vec::<Vec<_>>::new(), 0);
        for shard in shards {
            let keyspace = self.shards.db.shard(shard);
            while keyspace.queued_reads() > 0 {
                if room == 0 {
                    tasks.push(Vec::new());
                    room = per_task;
                }
                // Results can outlive their worker, when a standalone node becomes a cluster.
                self.loading.last_ticket =
                    (self.loading.last_ticket + 1).max(self.turn.now.mono_us);
                let fetch =
                    keyspace.take_fetch(self.loading.last_ticket, room, self.config.load_pairs);
                room -= fetch.reads();
                tasks.last_mut().expect("one was just added").push(fetch);
            }
        }
        let effect =
            |fetches| Effect::ReadAhead(ReadAhead { ticket: 0, task: ReadTask::Fetches(fetches) });
        self.turn.effects.extend(tasks.into_iter().map(effect));
    }

    fn ration(&mut self, shards: &BTreeSet<ShardId>) {
        let (now, db, loading) = (self.turn.now.mono, &mut self.shards.db, &mut *self.loading);
        let previous = loading.admitted.take_if(|((shard, place), since)| {
            now >= *since + TURN_MS || db.get(*shard).is_none_or(|it| !it.has_turn(*place))
        });
        let next = previous.map_or(0, |((shard, _), _)| shard + 1);
        for &shard in shards.range(next..).chain(shards.range(..next)) {
            let admits = |place| {
                !loading.is_rationed
                    || loading.admitted.get_or_insert(((shard, place), now)).0 == (shard, place)
            };
            if db.shard(shard).ration_loads(admits) {
                loading.queued.insert(shard);
            }
        }
    }

    pub(crate) fn on_fetched(&mut self, fetched: Fetched) {
        self.loading.last_result_at = self.turn.now.mono;
        let shard = fetched.shard;
        if self.shards.db.get(shard).is_some() {
            let keyspace = self.shards.db.shard(shard);
            let before = keyspace.held_bytes();
            keyspace.apply_fetched(fetched);
            self.loading.added_bytes += keyspace.held_bytes().saturating_sub(before);
            self.loading.expect(shard);
            self.loading.arrived.insert(shard);
        } else if self.config.cluster.is_none() {
            self.loading.late.push(fetched);
        }
    }

    /// Takes over the reads that a borrower has queued, and applies those that have ended meanwhile.
    pub fn on_returned(&mut self, shard: ShardId, borrower: WorkerId) {
        if self.shards.db.get(shard).is_some_and(Keyspace::is_fetching) {
            self.loading.expect(shard);
            self.loading.borrowers.insert((shard, borrower));
        }
        for fetched in std::mem::take(&mut self.loading.late) {
            self.on_fetched(fetched);
        }
    }
}
