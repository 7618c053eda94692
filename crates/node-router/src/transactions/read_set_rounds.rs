//! Fetches a read set, has it executed, and plans its commit, at a client's node without a coordinator.

use crate::handlers::driver;
use crate::host::RouterHost;
use crate::transactions::driver::{
    AbortReason, Driver, LOOKS_MAX, Next, Stage, Transaction, Versions,
};
use crate::transactions::multi_pop::pick;
use quorate_base::ShardId;
use quorate_base::codec::Reader;
use quorate_base::rare::RarePath;
use quorate_data::command::flag;
use quorate_data::db::READ_SET_TOO_LARGE;
use quorate_data::place::SpaceMap;
use quorate_data::prepared::PREPARED_BYTES_MAX;
use quorate_data::read_set::PROBE;
use quorate_node_context::call::keys_of;
use quorate_node_context::command::{Command, Commands};
use quorate_node_context::functions::instances::ExecutionId;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_executor::atomic_unit::abort_text;
use quorate_node_executor::participant::answers::{replies_of, tokens_of};
use quorate_node_executor::read_set::execution::Execution;
use quorate_node_executor::read_set::fetched::{FetchedKeys, fetched_keys};
use quorate_node_executor::read_set::stopwatch::Stopwatch;
use quorate_node_executor::read_set::{
    ADOPT, Again, Executed, INVALID, MissingInputs, fetched, keys_of_whole,
};
use quorate_node_executor::script::calls::lacks_functions;
use quorate_node_executor::shard_list::has_key_patterns;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_protocol::plan::{Division, Part, ReadSetCommands};
use quorate_protocol::replies;
use quorate_protocol::request::Args;
use quorate_resp::ErrorReply;
use std::collections::BTreeMap;

/// The reply when a script has taken too many rounds.
pub(crate) const TOO_MANY_STEPS: &str = "ERR The script takes too many dependent steps across \
     shards; nothing was changed. Use a common {tag} to keep its keys in one shard";

pub(crate) const TOO_MANY_PAGES: &str = "ERR The script calls SCAN or KEYS too often for a cluster; nothing was \
    changed. Use a larger COUNT";

/// The parts to commit after execution on a read set, or the reply if there are none.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) reply: Vec<u8>,
    pub(crate) division: Division,
    /// There is no reply yet: the command waits.
    pub(crate) again: Option<Again>,
    pub(crate) execution: ExecutionId,
}

/// Executes the commands on the fetched read set and returns the next step.
pub(crate) fn execute_together(
    worker: &mut Stack<impl RouterHost>,
    number: u64,
    transaction: &mut Transaction,
) -> Next {
    let locked = matches!(transaction.stage, Stage::Preparing(_));
    let or_abort = |next, reason| if locked { Next::Abort(reason) } else { next };
    let end = |reply: Vec<u8>| or_abort(Next::Answer(reply.clone()), AbortReason::Answer(reply));
    let division = &transaction.what.division;
    let whole = division.whole.as_ref().expect("only indivisible commands have a read set");
    if whole.commands.iter().any(|args| lacks_functions(&worker.cx, args)) {
        return or_abort(Next::Look, AbortReason::Busy);
    }
    if !is_still_placed(&worker.cx.commands, worker.replicas.shards.db.map(), division) {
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
        Ok(fetched::empty_read_set(&transaction.what.division))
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

impl Driver<'_> {
    /// Plans the requests that fetch the read set, or only the keys' types for a multi-key pop.
    pub fn plan_read_set(&mut self, whole: ReadSetCommands) -> Result<Division, ErrorReply> {
        let (mut division, mut whole) = (Division::default(), whole);
        for (key, live, token) in &whole.watched {
            let part = division.parts.entry(self.shards.db.map().place(key).shard).or_default();
            part.watched.push((key.clone(), *live, *token));
        }
        if whole.more.is_empty()
            && whole.commands.iter().any(|args| has_key_patterns(self.commands, args))
            && keys_of_whole(self.commands, &whole).is_empty()
        {
            // A transaction needs a shard to coordinate it.
            whole.more.insert(Vec::new());
        }
        let keys = keys_of_whole(self.commands, &whole);
        whole.key_count = keys.len();
        let picks = self.picks(&whole);
        for key in &keys {
            let request = if picks {
                Args::new(&[PROBE.name.as_bytes(), key])
            } else {
                quorate_node_executor::read_set::remote_key::ask_for(
                    &whole,
                    &self.config.limits,
                    key,
                )
            };
            division.add(self.shards.db.map().place(key).shard, request);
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
}

impl Transaction {
    /// Returns the read set, or an error reply.
    pub(crate) fn copied(&self) -> Result<FetchedKeys, Vec<u8>> {
        fetched_keys(&self.what.division, |shard| match &self.stage {
            Stage::Looking { seen, .. } => replies_of(&seen[&shard], true),
            Stage::Preparing(preparing) => preparing.replies[&shard].clone(),
            _ => unreachable!("a read set arrives only while reading or preparing"),
        })
    }
}

/// Whether the keys of each part are still in its shard.
fn is_still_placed(commands: &Commands, map: &SpaceMap, division: &Division) -> bool {
    division.parts.iter().all(|(shard, part)| {
        commands.keys_of_part(part).iter().all(|key| map.place(key).shard == *shard)
    })
}
