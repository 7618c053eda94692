//! The host side of `redis.call`: executes a script's commands on the shards that it holds.

use crate::atomic_unit::{commit_unit, publish_at_commit};
use crate::databases::{key_names, unready_database, within_script};
use crate::execute::{note_call, run_data_call};
use crate::executor::Executor;
use crate::handlers::migrator;
use crate::host::ExecutorHost;
use crate::jobs::acquire::is_on_loan;
use crate::read_set::listings::needs_whole_keyspace;
use crate::read_set::remote_key::run_on_read_set;
use crate::read_set::scouting::{Scouting, SuspendedScript};
use crate::read_set::{
    begin_script_on_read_set, extend_read_set, has_read_set, listings,
    roll_back_script_on_read_set, with_own_data,
};
use crate::script::reads::ScriptReads;
use crate::script::script_limits;
use crate::script::sources::{Sources, literals};
use crate::shard_list::{ShardList, shards_of};
use crate::writable::check_writable;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_data::command::{Channels, KeyPositions, Trait, flag};
use quorate_data::commands::demand::{Execution, key_positions};
use quorate_data::commands::scratch::Scratch;
use quorate_data::keyspace::fetching::Wait;
use quorate_data::{Error, Spec, database, timeout};
use quorate_node_context::call;
use quorate_node_context::call::{Call, Mode, TRANSACTION_TOO_LARGE, keys_of};
use quorate_node_context::command::{Command, ServerEntry};
use quorate_node_context::databases::Selected;
use quorate_node_context::rights::{Access, Rights, check_access};
use quorate_node_context::stack::Stack;
use quorate_node_replica::handlers::loader;
use quorate_protocol::event::Effect;
use quorate_resp::{ErrorReply, Proto, Reply};
use quorate_script::{CallError, Code, Host, Run, RunError, Scout};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The error for an undeclared key in a shard that the script does not hold.
const UNDECLARED: &str = "ERR Script attempted to access a key that it did not declare, outside \
     the shards of its declared keys: list every key in KEYS";

const OTHER_DATABASE: &str = "ERR Script attempted to access a key of another database inside a \
     transaction: run the script outside MULTI";

/// Log lines per script run.
/// At the bound: further lines are dropped.
const LOG_LINES_MAX: usize = 100;

/// Bytes of a script's log line, as in Redis.
/// At the bound: the line is truncated.
const LOG_BYTES_MAX: usize = 1024;

/// A script may scout this many commands, and more for each that it has executed. So a loop takes a
/// logarithmic number of attempts, and the reads of wrong guesses stay in proportion.
const SCOUTED_CALLS: usize = 16;
const SCOUTED_PER_CALL: usize = 4;

const UNKNOWN: &str = "ERR Unknown Redis command called from script";
const WRONG_NUMBER: &str = "ERR Wrong number of args calling Redis command from script";

pub(crate) struct ScriptHost<'a, H: ExecutorHost> {
    call: &'a Call<'a>,
    worker: &'a mut Stack<H>,
    /// The shards held, each with its batch size when it was acquired.
    shards: Vec<(ShardId, usize)>,
    declared: usize,
    now: Millis,
    read_only: bool,
    /// The script may be rolled back and retried holding all shards.
    may_want_all: bool,
    access: Access,
    /// Lines that it has logged.
    logged: usize,
    /// The script is an atomic unit of its own, not part of a transaction's.
    owns_unit: bool,
    /// The failure of the server that has aborted the script.
    failure: Option<Error>,
    has_written: bool,
    /// Why the script's first write was refused. It may catch that and read on, but not write.
    refusal: Option<ErrorReply>,
    /// For client-side caching; none while no client tracks keys.
    reads: Option<ScriptReads>,
    /// The caller's database.
    database: u8,
    /// The database that it has selected since.
    selected: Selected,
    /// After a cache miss: the empty database on which it scouts (`node-replica/src/maintenance/script_misses.rs`).
    scratch: Option<Box<Scratch>>,
    scouting_left: usize,
    sources: Sources,
    literals: OnceCell<BTreeMap<Vec<u8>, bool>>,
}

impl<'a, H: ExecutorHost> ScriptHost<'a, H> {
    pub(crate) fn new(
        worker: &'a mut Stack<H>,
        call: &'a Call<'a>,
        read_only: bool,
        rights: Option<Arc<Rights>>,
    ) -> Self {
        let database = database::of_command(call.args);
        let selected = worker.cx.databases.database_inside(database);
        let is_tracked = H::tracks_reads(worker);
        let reads = is_tracked.then(|| ScriptReads::new(keys_of(call.spec, call.args)));
        let owns_unit = !worker.executor.unit.is_open();
        if owns_unit {
            worker.executor.unit.begin();
        }
        let sources = Sources::of_call(&worker.cx.topology, call);
        let mut host = Self {
            call,
            worker,
            shards: Vec::new(),
            declared: call.shards.len(),
            now: call.now,
            read_only,
            may_want_all: !call.mode.in_transaction,
            access: rights.map_or(Access::Free, Access::Bound),
            logged: 0,
            owns_unit,
            failure: None,
            has_written: false,
            refusal: None,
            reads,
            database,
            selected,
            scratch: None,
            scouting_left: SCOUTED_CALLS,
            sources,
            literals: OnceCell::new(),
        };
        call.shards.iter().for_each(|&shard| host.take(shard));
        begin_script_on_read_set(&mut host.worker.executor);
        host
    }

    pub(crate) fn take_sources(&mut self) -> Sources {
        std::mem::take(&mut self.sources)
    }

    fn is_free(&self, shard: ShardId) -> bool {
        self.worker.replicas.shards.is_free(shard) || is_on_loan(self.worker, shard)
    }

    fn take(&mut self, shard: ShardId) {
        self.worker.executor.unit.enlist(&mut self.worker.replicas.shards.db, shard);
        self.shards.push((shard, self.worker.replicas.shards.batch_bytes(shard)));
    }

    /// Keeps the script's effects, or rolls them back if it was aborted. Within a transaction, the
    /// caller does that.
    pub(crate) fn finish(mut self, result: Result<(), RunError>) -> Result<(), Error> {
        if self.scratch.is_some() {
            let (changed_bytes, scripts) =
                (self.changed_bytes(), &mut self.worker.executor.scripts);
            scripts.misses.iter_mut().for_each(|it| it.end_attempt(changed_bytes));
            scripts.wants_data = true;
            self.worker.cx.turn.mark(RarePath::ScriptMissed);
        }
        if self.scratch.is_some() || matches!(result, Err(RunError::Stopped(_))) {
            roll_back_script_on_read_set(&mut self.worker.executor);
            if self.owns_unit {
                self.worker.executor.unit.roll_back(&mut self.worker.replicas.shards.db);
            }
        } else {
            if self.owns_unit {
                commit_unit(self.worker);
            }
            if let Some(reads) = self.reads.take() {
                let reads = reads.finish(has_read_set(&self.worker.executor));
                H::on_unnamed_reads(self.worker, &reads);
            }
        }
        self.worker.executor.scripts.widened = self.shards.split_off(self.declared);
        self.failure
            .map_or_else(|| crate::script::outcome(result, &script_limits(&self.worker.cx)), Err)
    }

    /// Starts or continues the script of a scouting execution. `code` is asked for only at the start.
    pub(crate) fn scout(mut self, run: &Run<'_>, code: impl FnOnce(&Stack<H>) -> Option<Code>) {
        let scout = match scouting(&mut self.worker.executor).and_then(Scouting::resume) {
            Some(SuspendedScript { scout, selected, chance }) => {
                self.selected = selected;
                self.worker.cx.turn.restore_chance(chance);
                Some(scout)
            }
            None => code(self.worker).and_then(|code| Scout::new(code, run)),
        };
        if let Some(mut scout) = scout
            && !scout.resume(&mut self)
        {
            let (selected, chance) = (self.selected, self.worker.cx.turn.save_chance());
            let scouting =
                scouting(&mut self.worker.executor).expect("only scouting makes a command wait");
            scouting.suspend(SuspendedScript { scout, selected, chance });
        }
        self.reads = None;
        _ = self.finish(Ok(()));
    }

    /// Aborts the script for a failure of the server, which `pcall` must not catch.
    fn abort(&mut self, failure: impl std::fmt::Display) -> CallError {
        let text = format!("{failure}; the script was aborted and its writes were rolled back");
        self.failure = Some(Error::Failure(text.into()));
        CallError::Stop
    }

    fn changed_bytes(&self) -> usize {
        self.shards
            .iter()
            .map(|&(s, before)| self.worker.replicas.shards.batch_bytes(s) - before)
            .sum()
    }

    fn call_data(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        proto: Proto,
        out: &mut Vec<u8>,
    ) -> Result<(), CallError> {
        if timeout::has_block_option(spec, args) {
            let name = String::from_utf8_lossy(args[0]);
            let text = format!("ERR {name} command is not allowed with BLOCK option from scripts");
            return Err(CallError::Refused(text));
        }
        if let Some(read_set) = &mut self.worker.executor.read_set
            && read_set.waits_for(spec, args, proto)
        {
            return Err(CallError::Wait);
        }
        if spec.is(flag::WRITE) {
            self.check_write(spec, args)?;
        }
        let mut shards = ShardList::new();
        shards_of(self.worker, spec, args, &mut shards);
        migrator(self.worker).note_own_shard(spec, args, &mut shards);
        if self.scratch.is_none()
            && let Some(refused) = self.undeclared(spec, args, &shards)
        {
            return Err(refused);
        }
        if self.misses(spec, args, &shards) || self.scratch.is_some() {
            self.scratch.get_or_insert_default().run(spec, args, proto, out);
            return Ok(());
        }
        if let Some(reads) = self.reads.as_mut().filter(|_| spec.is(flag::READONLY)) {
            reads.note(keys_of(spec, args));
        }
        let mode = Mode { in_transaction: true, ..Mode::default() };
        let call = Call { spec, args, shards: &shards, proto, now: self.now, mode };
        let (start, charges) = (out.len(), self.worker.cx.settings.memory.reply_mark());
        let done = match has_read_set(&self.worker.executor) {
            true => run_on_read_set(self.worker, &call, out),
            false => run_data_call(self.worker, &call, out),
        };
        // Lua takes the reply over, within the script's own limit.
        self.worker.cx.settings.memory.refund_replies(charges);
        if self.worker.executor.read_set.as_ref().is_some_and(|it| it.lacks_listing) {
            return Err(CallError::Stop);
        }
        if let Err(error) = &done {
            call::refuse(out, start, proto, error);
        }
        note_call(self.worker, spec, args, &out[start..], None);
        if let Some(map) =
            self.worker.cx.topology.cluster_map().filter(|map| map.rule_index.has_rules)
        {
            self.sources.add(map, Command::Data(spec), &call, &out[start..]);
        }
        match done {
            Err(error) if error.is_failure() => Err(self.abort(error)),
            _ => Ok(()),
        }
    }

    /// Whether a command lacks data that the script can wait for. Requests that data.
    fn misses(&mut self, spec: &'static Spec, args: &[&[u8]], shards: &[ShardId]) -> bool {
        let is_here = |shard: &ShardId| {
            self.shards.iter().any(|(held, _)| held == shard)
                || !self.worker.cx.topology.in_cluster() && self.is_free(*shard)
        };
        // A migrating key has no shard, so the first test must precede the others.
        let is_miss = shards.iter().all(is_here)
            && !self.worker.replicas.shards.are_resident(shards)
            && self
                .worker
                .executor
                .scripts
                .misses
                .as_ref()
                .is_some_and(|it| it.may_retry(self.changed_bytes()))
            && loader(self.worker).request(Execution::InScript, shards, &[(spec, args)], &[])
                != Wait::No;
        if let Some(misses) = self.worker.executor.scripts.misses.as_mut().filter(|_| is_miss) {
            let (mut keys, declared) =
                (KeyPositions::new(), key_positions(self.call.spec, self.call.args));
            let is_declared =
                |at: &usize| declared.iter().any(|it| self.call.args.get(*it) == args.get(*at));
            let names_all = spec.key_positions(args, &mut keys) && !keys.is_empty();
            misses.add(spec, args, names_all && keys.iter().all(is_declared));
        }
        is_miss
    }

    fn check_write(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Result<(), CallError> {
        // On a read set, the shards' leaders check the effects when they record them.
        if !has_read_set(&self.worker.executor) {
            let bytes = args.iter().map(|arg| arg.len()).sum();
            if let Err(text) = check_writable(self.worker, Command::Data(spec), bytes) {
                if self.has_written || self.call.mode.in_transaction {
                    return Err(self.abort(text));
                }
                self.refusal = Some(text.clone());
                return Err(CallError::Refused(text.into()));
            }
        }
        if let Some(text) = self.refusal.take() {
            return Err(self.abort(text));
        }
        self.has_written = true;
        if self.changed_bytes() >= self.worker.cx.config.limits.transaction_bytes {
            return Err(self.abort(TRANSACTION_TOO_LARGE));
        }
        Ok(())
    }

    /// Acquires undeclared shards if they are free; otherwise returns the error.
    fn undeclared(&mut self, spec: &Spec, args: &[&[u8]], shards: &[ShardId]) -> Option<CallError> {
        if has_read_set(&self.worker.executor) {
            return (!extend_read_set(self.worker, spec, args)).then_some(CallError::Stop);
        }
        let held = |host: &Self, shard| host.shards.iter().any(|&(held, _)| held == shard);
        let new: ShardList = shards.iter().copied().filter(|&s| !held(self, s)).collect();
        if self.worker.cx.topology.in_cluster() {
            let is_free =
                new.is_empty() && shards.iter().all(|it| self.is_unlocked(*it, spec, args));
            return (!is_free).then(|| self.request_read_set(spec, args));
        } else if new.is_empty() {
            return None;
        }
        if new.iter().all(|&shard| self.is_free(shard)) {
            // As if the script were many commands: nothing else executes here in between.
            for shard in new {
                self.worker.replicas.shards.touch(&mut self.worker.cx.turn, shard);
                self.take(shard);
            }
            return None;
        }
        let map = self.worker.replicas.shards.db.map();
        let has_other = new.iter().any(|shard| map.database_of(*shard) != self.database);
        if self.may_want_all {
            self.worker.executor.scripts.wants_databases = has_other;
            self.worker.executor.scripts.wants_all = true;
            return Some(CallError::Stop);
        }
        Some(self.abort(if has_other { OTHER_DATABASE } else { UNDECLARED }))
    }

    /// Whether a command may use its keys in the script's shard. The script has waited only for those
    /// that it declares.
    fn is_unlocked(&self, shard: ShardId, spec: &Spec, args: &[&[u8]]) -> bool {
        let shards = &self.worker.replicas.shards;
        let (Some(keyspace), Some(replica)) = (shards.db.get(shard), &shards[shard].replica) else {
            return true;
        };
        let holds = Some(&replica.holds).filter(|holds| spec.is(flag::WRITE) && !holds.is_empty());
        let is_open = !keyspace.has_locks() && holds.is_none();
        if is_open && keyspace.ownership().is_plain() {
            return true;
        } else if !spec.key_positions(args, &mut KeyPositions::new()) {
            return is_open && keyspace.ownership().is_settled();
        }
        let is_held = |key: &[u8]| holds.is_some_and(|holds| holds.holder(key).is_some());
        !keys_of(spec, args).iter().any(|key| keyspace.is_locked(key) || is_held(key))
    }

    /// Handles a command that needs other shards of a cluster: stops the script for a retry on a
    /// read set, if the caller supports that.
    fn request_read_set(&mut self, spec: &Spec, args: &[&[u8]]) -> CallError {
        if needs_whole_keyspace(spec, args) {
            if self.return_to_gateway(self.strict_prefix(spec, args)) {
                return CallError::Stop;
            }
        } else if let Some(wanted) = &mut self.worker.executor.scripts.wanted {
            wanted.extend(keys_of(spec, args));
            return CallError::Stop;
        }
        self.abort(UNDECLARED)
    }

    /// Asks for a retry on a read set, which must have some key. Returns false if that is impossible.
    fn return_to_gateway(&mut self, key: Option<Vec<u8>>) -> bool {
        let Some(wanted) = &mut self.worker.executor.scripts.wanted else { return false };
        let declared = keys_of(self.call.spec, self.call.args).pop();
        wanted.insert(declared.or(key).unwrap_or_else(|| database::key(self.database, b"")));
        true
    }

    /// Returns the prefix that a command lists, if it lies in a strict space.
    fn strict_prefix(&self, spec: &Spec, args: &[&[u8]]) -> Option<Vec<u8>> {
        let key =
            database::key(database::of_command(args), &listings::listed_prefix(spec.split, args));
        self.worker.cx.topology.cluster_map()?.strict_space_of_key(&key).map(|_| key)
    }

    fn call_server_command(
        &mut self,
        spec: &'static ServerEntry,
        args: &[&[u8]],
        proto: Proto,
        out: &mut Vec<u8>,
    ) {
        if spec.channels == Channels::Published {
            let mut args = args.to_vec();
            if self.worker.cx.topology.cluster_map().is_some_and(|map| map.rule_index.has_rules) {
                let read =
                    || literals(&super::source_of(self.worker, self.call).unwrap_or_default());
                let literal = |word: &[u8]| self.literals.get_or_init(read).get(word).copied();
                args.extend(self.sources.of_message(self.call, &literal, &[args[1], args[2]]));
                args.extend(
                    [self.database, self.selected.inside]
                        .into_iter()
                        .filter(|it| *it > 0)
                        .map(|it| -> &[u8] { database::marker(it) }),
                );
            }
            return Reply::new(out, proto).int(publish_at_commit(self.worker, spec, &args));
        }
        let selected = &mut self.selected;
        with_own_data(self.worker, |worker| {
            out.extend(H::run_server_command(worker, spec, args, proto, selected));
        });
    }
}

impl<H: ExecutorHost> Host for ScriptHost<'_, H> {
    fn call(&mut self, args: &[&[u8]], proto: Proto, out: &mut Vec<u8>) -> Result<(), CallError> {
        let refused = |text: &str| Err(CallError::Refused(text.into()));
        let Some(command) = self.worker.cx.commands.of_client(args[0]) else {
            return refused(UNKNOWN);
        };
        let flags = match flags_of(command, args) {
            Ok(flags) => flags,
            Err(why) => return refused(why),
        };
        if flags & flag::NOSCRIPT != 0 {
            return refused("ERR This Redis command is not allowed from script");
        }
        if flags & flag::WRITE != 0 && self.worker.cx.redis_sync.source().is_some() {
            return refused(crate::writable::READ_ONLY);
        }
        if self.read_only && command.may_replicate() {
            return refused("ERR Write commands are not allowed from read-only scripts.");
        }
        if self.scratch.is_none() {
            self.scouting_left += SCOUTED_PER_CALL;
        } else {
            self.scouting_left = self.scouting_left.saturating_sub(1);
            // Its arguments may come from made-up replies, so the call must leave no trace.
            if self.scouting_left == 0
                || matches!(command, Command::Server(spec) if !spec.has(Trait::Reversible))
                || check_access(&self.access, command, args).is_err()
            {
                return Err(CallError::Stop);
            }
        }
        if let Err(denied) = check_access(&self.access, command, args)
            && let Access::Bound(rights) = &self.access
        {
            let why = denied.text(&rights.user.name, false);
            H::on_script_denied(self.worker, &rights.user.name, self.selected, &denied);
            return Err(CallError::Refused(format!("ERR ACL failure in script: {why}")));
        }
        let checked = H::check_script_call(self.worker, self.selected.number, command, args);
        checked.map_err(|text| self.abort(text))?;
        if self.scratch.is_none() {
            H::on_script_call(self.worker, self.selected.number, command, args);
        }
        match command {
            Command::Data(spec) => {
                let is_of_0 = self.selected.inside == 0 && !spec.names_database;
                if is_of_0 && !key_names::may_be_special(args) {
                    return self.call_data(spec, args, proto, out);
                }
                if self.worker.cx.topology.is_dynamic()
                    && let Some(unused) = unready_database(self.worker, self.selected, spec, args)
                    && if has_read_set(&self.worker.executor) {
                        listings::await_database(&mut self.worker.executor, unused)
                    } else {
                        self.scratch.is_some() || self.return_to_gateway(None)
                    }
                {
                    return Err(CallError::Stop);
                }
                let mut names = Vec::new();
                return match within_script(self.worker, self.selected, spec, args, &mut names) {
                    Ok((spec, args)) => self.call_data(spec, &args, proto, out),
                    Err(error) if error.is_failure() => Err(self.abort(error)),
                    Err(error) => refused(&error.to_string()),
                };
            }
            Command::Server(spec) => self.call_server_command(spec, args, proto, out),
        }
        Ok(())
    }

    fn allows(&self, args: &[&[u8]]) -> Option<bool> {
        let command = self.worker.cx.commands.of_client(args[0])?;
        if flags_of(command, args) == Err(UNKNOWN) {
            return None;
        }
        Some(check_access(&self.access, command, args).is_ok())
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        if self.logged < LOG_LINES_MAX && self.scratch.is_none() {
            self.logged += 1;
            let text = String::from_utf8_lossy(&text[..text.len().min(LOG_BYTES_MAX)]).into_owned();
            self.worker.cx.turn.effects.push(Effect::Log { level, text });
        }
    }
}

/// Returns the state of the scouting execution that is running, if any.
pub(crate) fn scouting(executor: &mut Executor) -> Option<&mut Scouting> {
    executor.read_set.as_mut()?.scouting()
}

/// Checks the arity and returns the flags of a command or its subcommand.
fn flags_of(command: Command, args: &[&[u8]]) -> Result<u32, &'static str> {
    let named = match args.get(1) {
        Some(name) if command.is(flag::CONTAINER) => command.sub_named(name).ok_or(UNKNOWN)?,
        _ => command,
    };
    named.accepts(args.len()).then_some(named.flags()).ok_or(WRONG_NUMBER)
}
