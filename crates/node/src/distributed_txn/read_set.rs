//! Commands that need keys of several shards together: they execute on copies of these keys, at the
//! client's node.
//!
//! ```text
//!  gateway                                  shards
//!     ├── look: tokens and copies of keys ────▶│ read
//!     │◀───────────────────────────────────────┤
//!     │ execute on the copies
//!     │
//!     ├── nothing changed: the tokens again ──▶│ the same: all of it was true in between
//!     └── else: prepare, decide ──────────────▶│ each adopts its effects, if its tokens are the same
//! ```
//!
//! - *One order of events*: a shard adopts effects only where all keys are what they were when they
//!   were copied, those that were only read included. That is checked when the keys are locked, and
//!   at the coordinator when it decides. So the command might as well have executed at that moment.
//! - *Nobody starves*: after [`LOOKS_MAX`](crate::distributed_txn::driver::LOOKS_MAX) changes by
//!   others the keys are locked first, those of the coordinator too, and copied then. Whoever does
//!   so waits for the first shard, and asks the others at once without waiting; if that fails, it
//!   waits for one after the other. What they become is told to each shard before the coordinator decides.
//! - *Scripts may need further keys*: they execute again, on copies of these as well. Until then they
//!   take them for absent, which shows most of them at once. Keys that are locked stay so meanwhile.
//! - *Once*: a command may execute on copies several times, and only what the coordinator commits
//!   is seen by anybody. What it tells others (PUBLISH) is put off until then.
//!
//! The client's reply is known before the coordinator decides, and recorded with the decision. A
//! command that finds nothing and waits has no reply yet: `waiting.rs`.

pub(crate) mod answered;

use crate::cluster::{PROBE_LEVEL, SCRIPT_KEYS_LEVEL, TOGETHER_LEVEL, WAITING_LEVEL};
use crate::distributed_txn::driver::{
    AbortReason, Driver, LOOKS_MAX, Next, Stage, Transaction, Versions, tokens_of,
};
use crate::distributed_txn::read_set::answered::Copied;
use crate::distributed_txn::remote_key::Apart;
use crate::distributed_txn::script_batches::Stopwatch;
use crate::distributed_txn::waiting::Again;
use crate::executor;
use crate::executor::{Call, Mode, keys_of, owned};
use crate::gateway::REQUEST_MS;
use crate::protocol::message::TransactionRequest;
use crate::protocol::peer::message::Body;
use crate::protocol::plan::{Chance, Division, Part, Step, Whole};
use crate::protocol::replies;
use crate::protocol::request::Args;
use crate::worker::Worker;
use crate::worker::command::Command;
use crate::worker::routing::CROSS_SLOT;
use quorate_base::codec::Reader;
use quorate_base::limits::COMMAND_BYTES_MAX;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_data::command::flag;
use quorate_data::db::TOO_MUCH;
use quorate_data::prepared::PREPARED_BYTES_MAX;
use quorate_data::read_set::PROBE;
use quorate_data::{Db, Spec};
use quorate_resp::Proto;
use std::collections::{BTreeMap, BTreeSet};

/// Has a shard make effects true.
pub(crate) const ADOPT: &[u8] = quorate_data::read_set::ADOPT.name.as_bytes();

/// The reply to a script that is never content.
const TOO_MANY_STEPS: &str = "ERR Too many keys of this script show only one after the other which is \
                              the next, and they lie in several shards; nothing was changed. Keys \
                              with a common {tag} lie in one shard, where that does not matter";

pub(crate) const INVALID: &str = "ERR invalid answer from another node";

/// Asks a shard for copies.
pub(crate) const COPY: &[u8] = quorate_data::read_set::COPY.name.as_bytes();

/// How often the scripts of one command or transaction may show that they need further keys. They execute
/// anew each time, with all of them.
/// At the bound: an error that says so, and names `{tags}`.
const WIDENED_MAX: u32 = if cfg!(test) { 600 } else { 2_000 };

/// Commands that a script may execute after one whose keys were not copied: what they say is a guess.
/// At the bound: the script is begun anew, with these keys.
const GUESSES_MAX: usize = 20_000;

/// What a worker keeps while commands execute on copies.
pub(crate) struct Beside {
    /// Its own data.
    db: Db,
    /// Which keys were copied.
    keys: BTreeSet<Vec<u8>>,
    /// Those that commands have asked for beside them: scripts, and SORT with its patterns.
    wanted: BTreeSet<Vec<u8>>,
    /// Commands that were executed since.
    guesses: usize,
    /// Keys that are too big to copy, and those of them that are needed all the same.
    pub(crate) apart: BTreeMap<Vec<u8>, Apart>,
    pub(crate) bulky: BTreeSet<Vec<u8>>,
    /// The time as commands see it.
    now: Millis,
    /// What others are to be told.
    later: Vec<Args>,
    /// How much of that was before the script at hand.
    later_before_script: usize,
    /// The script that ran last was ended, and would be again.
    has_ended_script: bool,
    /// The command has found nothing, and waits.
    again: Option<Again>,
}

impl std::fmt::Debug for Beside {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Beside").field("keys", &self.keys).finish_non_exhaustive()
    }
}

/// What the shards are to do after commands have executed on copies, and the client's reply if they
/// have nothing to do.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) reply: Vec<u8>,
    pub(crate) division: Division,
    /// There is no reply yet: the command waits.
    pub(crate) again: Option<Again>,
}

/// What commands have done on copies.
struct Executed {
    /// Their replies; or which of `later` answers.
    replies: Vec<Result<Vec<u8>, usize>>,
    effects: BTreeMap<ShardId, Vec<u8>>,
    later: Vec<Args>,
    /// Nothing of it counts: they need this, too.
    lacks: Option<Lacks>,
    again: Option<Again>,
}

/// What commands have shown that they need.
struct Lacks {
    /// Further keys.
    wanted: BTreeSet<Vec<u8>>,
    /// That the shards of big keys try these commands.
    apart: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// That these of them are copied.
    bulky: BTreeSet<Vec<u8>>,
}

impl Beside {
    /// Whether something was executed without all that it needs.
    fn is_guess(&self) -> bool {
        !self.wanted.is_empty()
            || !self.bulky.is_empty()
            || self.apart.values().any(|apart| apart.is_guess)
    }

    /// Remembers what a script that begins may have to take back.
    fn begin_script(&mut self) {
        self.later_before_script = self.later.len();
        self.apart.values_mut().for_each(|apart| apart.before_script = apart.done.len());
    }

    /// Takes back what a script did to others than the copies. If something was a guess it executes
    /// again, and may come to its end then: what it did shows what it needs.
    fn take_script_back(&mut self) {
        if self.is_guess() {
            return;
        }
        self.later.truncate(self.later_before_script);
        self.apart.values_mut().for_each(|apart| apart.done.truncate(apart.before_script));
        self.has_ended_script = true;
    }

    /// What it took.
    fn lacks(&mut self) -> Option<Lacks> {
        if !self.is_guess() && self.apart.values().all(Apart::is_settled) {
            return None;
        }
        let apart = self.apart.iter_mut();
        let apart = apart.map(|(key, apart)| (key.clone(), std::mem::take(&mut apart.done)));
        let (wanted, bulky) = (std::mem::take(&mut self.wanted), std::mem::take(&mut self.bulky));
        Some(Lacks { wanted, apart: apart.collect(), bulky })
    }
}

impl Whole {
    /// The request that it is if all of its keys are in one shard.
    pub(crate) fn into_request(mut self) -> Body {
        if self.exec {
            Body::Exec { watched: self.watched, commands: self.commands }
        } else {
            Body::Command(self.commands.pop().expect("it is one command"))
        }
    }
}

impl Executed {
    /// Who has to do what now. `parts` say which keys have to be what they were.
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

impl Worker {
    /// Executes commands on the copies that have come, and says what comes next.
    pub(crate) fn execute_together(&mut self, number: u64, transaction: &mut Transaction) -> Next {
        let locked = matches!(transaction.stage, Stage::Preparing(_));
        let or_abort = |next, reason| if locked { Next::Abort(reason) } else { next };
        let end =
            |reply: Vec<u8>| or_abort(Next::Answer(reply.clone()), AbortReason::Answer(reply));
        let division = &transaction.what.division;
        let whole = division.whole.as_ref().expect("only what needs its keys together has copies");
        if whole.commands.iter().any(|args| self.lacks_functions(args)) {
            return or_abort(Next::Look, AbortReason::Busy);
        }
        let is_at = |shard: ShardId, key: &Vec<u8>| self.shards.db.map().place(key).shard == shard;
        let mut parts = division.parts.iter();
        if !parts
            .all(|(at, part)| self.commands.keys_of_part(part).iter().all(|key| is_at(*at, key)))
        {
            // There is a new map.
            return or_abort(Next::Anew, AbortReason::Moved);
        }
        let command = whole.commands.first().and_then(|args| self.commands.get(args.first()));
        let is_read = command.is_some_and(|command| command.is(flag::READONLY));
        let picks = self.driver().picks(whole);
        if picks && let Some(next) = self.pick(number, transaction) {
            return next;
        }
        let copied =
            if picks { Ok(transaction.what.division.no_copies()) } else { transaction.copied() };
        let copied = match copied {
            Ok(copied) => copied,
            Err(refusal) => return end(refusal),
        };
        let Some(mut executed) = self.execute_on_read_set(&mut transaction.what, copied) else {
            return end(replies::error(INVALID));
        };
        let division = &mut transaction.what.division;
        if division.whole.as_ref().is_some_and(|all| executed.replies.len() < all.commands.len()) {
            return end(replies::error("TRYAGAIN these scripts take too long together"));
        }
        if let Some(Lacks { wanted, apart, bulky }) = executed.lacks {
            let mut whole = division.whole.take().expect("it was just seen");
            whole.more.extend(wanted);
            whole.bulky.extend(bulky);
            whole.apart = apart;
            transaction.widened += 1;
            let has_changed = self.driver().note_versions(transaction);
            transaction.looks += u32::from(has_changed);
            if transaction.what.in_vain.is_none() {
                // It comes along.
                transaction.what.until = self.turn.now.mono + REQUEST_MS;
            }
            let is_tried = whole.apart.values().any(|commands| !commands.is_empty());
            self.turn.mark(if is_tried { RarePath::KeyTried } else { RarePath::ScriptWidened });
            return match self.driver().bring_together(whole) {
                Ok(_) if transaction.widened > WIDENED_MAX => end(replies::error(TOO_MANY_STEPS)),
                Ok(more) => self.driver().widen(number, transaction, more),
                Err(text) => end(replies::error(&text)),
            };
        }
        if executed.effects.values().map(Vec::len).sum::<usize>() > PREPARED_BYTES_MAX {
            return end(replies::error(TOO_MUCH));
        }
        if let (true, None, Some(Ok(reply))) = (picks, &executed.again, executed.replies.first()) {
            // Its arguments are wrong.
            return Next::Answer(reply.clone());
        }
        if executed.again.is_some() && !self.topology.has_level(WAITING_LEVEL) {
            let text = format!("{CROSS_SLOT}: nobody waits for them before all nodes are upgraded");
            return end(replies::error(&text));
        }
        if executed.again.is_some() && transaction.what.in_vain.is_some() {
            self.turn.mark(RarePath::SpuriousWakeup);
            if is_read {
                // These are `keymiss` events. Committing them would lead to another look, for ever.
                executed.effects.clear();
            }
        }
        // What XREAD takes for the end of each stream must have been so at one moment.
        let at_once = |(_, block): &mut Again| locked || block.rewritten.is_none();
        if executed.effects.is_empty()
            && let Some(again) = executed.again.take_if(at_once)
        {
            transaction.begin_to_wait(again);
            return or_abort(Next::Await, AbortReason::Nothing);
        }
        if locked {
            return self.driver().amend_all(number, transaction, executed);
        }
        self.driver().commit_or_check(transaction, executed)
    }

    /// Executes commands as if the worker had nothing but these copies. `None` if they make no
    /// sense.
    fn execute_on_read_set(
        &mut self,
        what: &mut TransactionRequest,
        copied: Copied,
    ) -> Option<Executed> {
        let turn = &mut self.turn;
        let chance = || Chance {
            time_us: turn.tell_time_us(),
            now: Db::time_of_read_set(&copied.items, turn.now.wall),
            seed: turn.prng.next_u64(),
        };
        let chance = *what.division.whole.as_mut()?.chance.get_or_insert_with(chance);
        let (now, whole) = (chance.now, what.division.whole.as_ref()?);
        let mut copies = Db::of_read_set(self.shards.db.map(), &copied.items, now)?;
        copies.want_events(self.shards.db.wanted_events());
        copies.keep_expired(self.redis_sync.source().is_some());
        let keys = self.driver().keys_of_whole(whole);
        let db = std::mem::replace(&mut self.shards.db, copies);
        self.cluster.transactions.beside = Some(Beside {
            db,
            keys,
            wanted: BTreeSet::new(),
            guesses: 0,
            apart: copied.apart,
            bulky: BTreeSet::new(),
            now,
            later: Vec::new(),
            later_before_script: 0,
            has_ended_script: false,
            again: None,
        });
        let real = self.turn.pretend(chance);
        // A full disk here does not limit effects that the shards' leaders record; they check theirs.
        let local_bytes_max =
            std::mem::replace(&mut self.settings.command_bytes_max, COMMAND_BYTES_MAX);
        let shards: Vec<ShardId> = copied.items.keys().copied().collect();
        let mode = Mode { in_transaction: whole.exec, retried: what.in_vain.is_some() };
        let protos = whole.riders.iter().map(|rider| rider.proto);
        let protos = protos.chain(std::iter::repeat(what.proto));
        let stopwatch =
            Stopwatch::new(self.config.script_watch.filter(|_| !whole.riders.is_empty()));
        let mut replies = Vec::with_capacity(whole.commands.len());
        let mut ended = BTreeMap::new();
        for (at, (args, proto)) in whole.commands.iter().zip(protos).enumerate() {
            if stopwatch.is_over() {
                break;
            }
            if let Some(reply) = whole.ended.get(&at) {
                replies.push(Ok(reply.clone()));
                continue;
            }
            let reply = self.execute_copied(args, (&shards, now), mode, proto);
            let beside = self.cluster.transactions.beside.as_mut().expect("copies are at hand");
            if std::mem::take(&mut beside.has_ended_script)
                && let Ok(reply) = &reply
            {
                ended.insert(at, reply.clone());
            }
            replies.push(reply);
        }
        if !whole.riders.is_empty() {
            self.cluster.transactions.lines.learn(&stopwatch);
        }
        self.settings.command_bytes_max = local_bytes_max;
        what.division.whole.as_mut()?.ended.extend(ended);
        self.turn.end_pretence(real);
        let mut beside = self.cluster.transactions.beside.take().expect("it was just put there");
        let lacks = beside.lacks();
        let copies = std::mem::replace(&mut self.shards.db, beside.db);
        let mut effects = copies.into_effects();
        for (key, apart) in beside.apart.into_iter().filter(|(_, apart)| !apart.effects.is_empty())
        {
            let shard = self.shards.db.map().place(&key).shard;
            effects.entry(shard).or_default().extend(apart.effects);
        }
        Some(Executed { replies, effects, later: beside.later, lacks, again: beside.again })
    }

    /// Executes a command on the copies at hand, or puts it off if it is not about keys.
    fn execute_copied(
        &mut self,
        args: &Args,
        (shards, now): (&[ShardId], Millis),
        mode: Mode,
        proto: Proto,
    ) -> Result<Vec<u8>, usize> {
        let Some(Command::Data(spec)) = self.commands.get(args.first()) else {
            let later =
                &mut self.cluster.transactions.beside.as_mut().expect("copies are at hand").later;
            later.push(args.clone());
            return Err(later.len() - 1);
        };
        let (args, mut reply) = (args.slices(), Vec::new());
        let call = Call { spec, args: &args, shards, proto, now, mode };
        let done = match spec.is(flag::SCRIPT) {
            true => self.run_call(&call, &mut reply),
            false => self.run_copied(&call, &mut reply),
        };
        match done {
            Ok(block) => {
                let again = block.map(|block| (owned(&args, &block), block));
                self.cluster.transactions.beside.as_mut().expect("copies are at hand").again =
                    again;
            }
            Err(error) => executor::refuse(&mut reply, 0, proto, &error),
        }
        if !reply.is_empty() {
            self.note_call(spec, &args, &reply, None);
        }
        self.driver().note_referred();
        Ok(reply)
    }

    // --- scripts -----------------------------------------------------------------------------

    /// Whether commands execute on copies of keys.
    pub(crate) fn has_read_set(&self) -> bool {
        self.cluster.transactions.beside.is_some()
    }

    /// Does something with the worker's own data, though copies may be at hand.
    pub(crate) fn with_own_data(&mut self, act: impl FnOnce(&mut Self)) {
        let Some(mut beside) = self.cluster.transactions.beside.take() else { return act(self) };
        std::mem::swap(&mut self.shards.db, &mut beside.db);
        act(self);
        std::mem::swap(&mut self.shards.db, &mut beside.db);
        self.cluster.transactions.beside = Some(beside);
    }
}

impl Driver<'_> {
    /// Asks the shards for copies of all keys, or only for their types.
    pub(crate) fn bring_together(&mut self, whole: Whole) -> Result<Division, String> {
        if !self.topology.has_level(TOGETHER_LEVEL) {
            return Err(format!("{CROSS_SLOT}: not before all nodes are upgraded"));
        }
        let (mut division, mut whole) = (Division::default(), whole);
        for (key, live, token) in &whole.watched {
            let part = division.parts.entry(self.shards.db.map().place(key).shard).or_default();
            part.watched.push((key.clone(), *live, *token));
        }
        let keys = self.keys_of_whole(&whole);
        let mut copies: BTreeMap<ShardId, Vec<&[u8]>> = BTreeMap::new();
        let (picks, may_try) =
            (self.picks(&whole), self.topology.all_know(self.links, SCRIPT_KEYS_LEVEL));
        for key in &keys {
            let shard = self.shards.db.map().place(key).shard;
            if picks {
                let probe = if self.topology.all_know(self.links, PROBE_LEVEL) {
                    PROBE.name
                } else {
                    "type"
                };
                division.add(shard, Args::new(&[probe.as_bytes(), key]));
            } else if may_try {
                division.add(shard, whole.ask_for(key));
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
        Ok(division)
    }

    /// Where the first key of a script is. Its scripts meet there.
    fn first_shard_of(&self, whole: &Whole) -> Option<ShardId> {
        let args = whole.commands.first()?;
        let Command::Data(spec) = self.commands.get(args.first())? else { return None };
        let key = keys_of(spec, &args.slices()).into_iter().next();
        let key = key.or_else(|| whole.more.first().cloned())?;
        Some(self.shards.db.map().place(&key).shard)
    }

    fn keys_of_whole(&self, whole: &Whole) -> BTreeSet<Vec<u8>> {
        let mut keys = whole.more.clone();
        for args in &whole.commands {
            if let Some(Command::Data(spec)) = self.commands.get(args.first()) {
                keys.extend(keys_of(spec, &args.slices()));
            }
        }
        keys
    }

    /// Notes what the keys were that nobody has locked. True if others have changed some since the last
    /// look: then scripts may need other keys each time, and never have all.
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

    /// Has further keys copied. If those at hand are locked, these are as well.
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
            // Whether what the others have said still holds is checked in the end.
            if !grown.is_empty() {
                transaction.still_seen = std::mem::take(seen);
                transaction.still_seen.retain(|shard, _| !grown.contains(shard));
            }
            return Next::Look;
        }
        // Without waiting: whoever holds these may wait for those at hand.
        grown.iter().for_each(|shard| self.ask_to_prepare(number, transaction, *shard, false));
        Next::Wait
    }

    /// What was executed on copies of keys that nobody has locked holds if they are still the same.
    fn commit_or_check(&self, transaction: &mut Transaction, mut executed: Executed) -> Next {
        let again = executed.again.take();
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
            transaction.outcome = Some(Outcome { reply: Vec::new(), division, again });
            return Next::Name;
        }
        let reply = division.plan.compose(&BTreeMap::new(), transaction.what.proto);
        transaction.outcome = Some(Outcome { reply, division, again });
        Next::Check
    }

    /// Tells the shards what is to become of the keys that they have locked.
    fn amend_all(
        &mut self,
        number: u64,
        transaction: &mut Transaction,
        mut executed: Executed,
    ) -> Next {
        self.turn.mark(RarePath::TogetherLocked);
        let old = &transaction.what.division;
        let (exec, coordinator) = (old.has_many_replies(), old.coordinator());
        let (mut parts, again) = (BTreeMap::new(), executed.again.take());
        for (shard, effects) in std::mem::take(&mut executed.effects) {
            let commands = vec![Args::new(&[ADOPT, &effects])];
            parts.insert(shard, Part { watched: Vec::new(), commands });
        }
        let (mut division, later) = executed.deal_out(exec, BTreeMap::new(), coordinator);
        let amended: Vec<ShardId> = parts.keys().copied().collect();
        division.parts = parts;
        transaction.outcome = Some(Outcome { reply: Vec::new(), division, again });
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

    /// Keys that values have referred to (SORT with its patterns) are needed as well.
    fn note_referred(&mut self) {
        let referred = self.shards.db.take_referred();
        let beside = self.transactions.beside.as_mut().expect("copies are at hand");
        beside.wanted.extend(referred.into_iter().filter(|key| !beside.keys.contains(key)));
    }

    /// Whether a script may go on with this command. Keys that were not copied are noted, to be
    /// copied as well, and absent until then: what the script does counts only when it has all.
    pub(crate) fn extend_read_set(&mut self, spec: &Spec, args: &[&[u8]]) -> bool {
        self.note_referred();
        let beside = self.transactions.beside.as_mut().expect("copies are at hand");
        for key in keys_of(spec, args) {
            if !beside.keys.contains(&key) {
                let shard = self.shards.db.map().place(&key).shard;
                self.shards.db.add_read_set_shard(shard, beside.now);
                beside.wanted.insert(key);
            }
        }
        beside.guesses += usize::from(beside.is_guess());
        beside.guesses <= GUESSES_MAX
    }

    /// A script begins, perhaps on copies.
    pub(crate) fn begin_script_on_read_set(&mut self) {
        if let Some(beside) = &mut self.transactions.beside {
            beside.begin_script();
        }
    }

    /// A script was ended that executed on copies, if there are any: nothing that it did is kept.
    pub(crate) fn roll_back_script_on_read_set(&mut self) {
        if let Some(beside) = &mut self.transactions.beside {
            beside.take_script_back();
        }
    }

    /// Puts a message off that a script publishes, if it executes on copies.
    pub(crate) fn publish_later(&mut self, args: &[&[u8]]) -> bool {
        let Some(beside) = self.transactions.beside.as_mut() else { return false };
        beside.later.push(Args::new(args));
        true
    }
}
