//! The rounds of requests in which a batch reads, locks and validates.
//!
//! ```text
//!           ┌─ divisible writes ──────────────────┐
//!  [watch] ─┼─ read set: fetch ⇄ execute ⇄ list ──┴─▶ prepare ─┬─▶ [validate] ─▶ decide
//!           └─ divisible reads: fetch ─────────────────────────┘
//! ```

use crate::admission::caller_of;
use crate::coordinator::batch::{AT_DECISION, Access, Batch, Member, Stage};
use crate::coordinator::failure::{Disposition, Failure};
use crate::coordinator::queue::SHARED_ROUNDS_MAX;
use crate::coordinator::steps::may_fetch;
use crate::coordinator::{Step, failure, state};
use crate::handlers::driver;
use crate::host::{HasRouter, RouterHost};
use crate::routes::route_to;
use crate::transactions::driver::begins_with;
use crate::transactions::listings::request_listing;
use crate::transactions::read_set_rounds::{TOO_MANY_PAGES, TOO_MANY_STEPS};
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_data::command::flag;
use quorate_data::db::WHOLE_VALUES_BYTES_MAX;
use quorate_data::db::{READ_SET_BYTES_MAX, READ_SET_TOO_LARGE};
use quorate_data::read_set::DROP;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_executor::atomic_unit::abort_text;
use quorate_node_executor::participant::answers::{
    replies_of, split_commit, split_expiry, tokens_of, versions,
};
use quorate_node_executor::participant::definitions;
use quorate_node_executor::proto_switch;
use quorate_node_executor::read_set::fetched::{FetchedKeys, fetched_keys};
use quorate_node_executor::read_set::scouting::{FIRST_ROUND, Scouting};
use quorate_node_executor::read_set::stopwatch::Stopwatch;
use quorate_node_executor::read_set::{
    ADOPT, Executed, Execution, GUESSES_MAX, INVALID, MissingInputs, listings,
};
use quorate_node_executor::shard_list::has_key_patterns;
use quorate_node_replica::shards::Shards;
use quorate_protocol::blocking::CONTENTION_MS;
use quorate_protocol::message::Requested;
use quorate_protocol::peer::answer::{HOLDS, ShardAnswer, contended_places};
use quorate_protocol::peer::message::{Body, Hold};
use quorate_protocol::peer::stale::Shown;
use quorate_protocol::plan::CommandSender;
use quorate_protocol::plan::{Division, Part, ReadSetCommands, ScriptInputs, args_of};
use quorate_protocol::request::{Args, InternalRequest, Origin};
use quorate_protocol::{plan, replies};
use quorate_resp::ErrorCode;
use std::collections::{BTreeMap, BTreeSet};

/// Rounds on remote keys of a batch with a script whose keys are all in one shard.
/// At the bound: the script goes to that shard, where it needs none.
const PLAIN_ROUNDS_MAX: u32 = 8;

/// Rounds of a script whose keys do not fit in a read set, and whose commands depend on each other.
/// At the bound: it fails without effect, rather than take a round for each key.
const RATIONED_ROUNDS_MAX: u32 = 64;

fn refuse(text: &str) -> Step {
    Step::Abort(Failure::Error(None, replies::error(text)))
}

fn ask(cx: &mut Context, batch: &mut Batch, shard: ShardId, body: Body) {
    batch.missing.insert(shard);
    let internal = InternalRequest::Batch { batch: batch.name(), shard, clients: batch.clients };
    let (origin, proto) = (Origin::InternalRequest { worker: cx.id, internal }, batch.class.proto);
    cx.internal_requests.push_back(Requested { shard, origin, proto, body });
}

fn fetch(cx: &mut Context, batch: &mut Batch, shard: ShardId) {
    let part = batch.division.parts.get(&shard).cloned().unwrap_or_default();
    ask_to_fetch(cx, batch, shard, part);
}

pub(crate) fn ask_to_fetch(cx: &mut Context, batch: &mut Batch, shard: ShardId, part: Part) {
    let hold = batch.hold_in(shard);
    if hold > Hold::Nothing {
        batch.held.insert(shard, hold);
    }
    ask(cx, batch, shard, Body::Fetch { id: batch.id, hold, part });
}

/// Returns `next` if no shard was asked.
fn await_answers(batch: &Batch, next: Step) -> Step {
    if batch.missing.is_empty() { next } else { Step::Wait }
}

/// Returns a division that has only the watched keys.
fn divide_watched(shards: &Shards, batch: &Batch) -> Division {
    let mut division = Division::default();
    for watched in batch.watched() {
        let shard = shards.db.map().place(&watched.0).shard;
        division.parts.entry(shard).or_default().watched.push(watched.clone());
    }
    division
}

/// Starts a batch by holding its watched keys, so that a broken `WATCH` fails only its own member.
pub(crate) fn begin(worker: &mut Stack<impl HasRouter>, batch: &mut Batch) -> Step {
    batch.division = divide_watched(&worker.replicas.shards, batch);
    if !worker.cx.topology.are_strong(batch.division.parts.keys().copied()) {
        return Step::Abort(Failure::Unsupported);
    }
    Vec::from_iter(batch.division.parts.keys().copied())
        .into_iter()
        .for_each(|it| fetch(&mut worker.cx, batch, it));
    await_answers(batch, Step::Plan)
}

pub(crate) fn on_answer(
    worker: &mut Stack<impl RouterHost>,
    batch: &mut Batch,
    shard: ShardId,
    mut answer: Vec<u8>,
) -> Step {
    match (batch.stage, ShardAnswer::decode(&answer)) {
        (Stage::Watching | Stage::Fetching, ShardAnswer::Looked(_))
        | (Stage::Preparing, ShardAnswer::Held(_)) => {
            let Some(shown) = Shown::split_from(shard, &mut answer) else { return refuse(INVALID) };
            let known = batch.shown.entry(shard).or_insert(shown);
            (known.index, known.time) = (known.index.max(shown.index), known.time.max(shown.time));
            match batch.stage {
                Stage::Preparing => {
                    if answer.pop() == Some(1) && separate_pipelines(batch, shard) {
                        return Step::Abort(Failure::Awaited);
                    }
                    let Some(expiry) = split_expiry(&mut answer) else { return refuse(INVALID) };
                    batch.time.note_expiry(expiry);
                    batch.replies.insert(shard, replies_of(&answer, false));
                }
                stage => {
                    let Some(expiry) = split_expiry(&mut answer) else { return refuse(INVALID) };
                    if stage == Stage::Fetching && batch.has_divided_exec() {
                        batch.time.note_expiry(expiry);
                    }
                    let Some(commit) = split_commit(&mut answer) else { return refuse(INVALID) };
                    batch.snapshot.take_if(|known| !known.covers(shard, shown.index, commit));
                    worker.router.known_commits.note(shard, commit);
                    if batch.rounds > 0
                        && batch
                            .fetched
                            .get(&shard)
                            .is_none_or(|old| tokens_of(old) != tokens_of(&answer))
                    {
                        // A shard that is held as a whole has not changed since the time was set.
                        let is_held = batch.held.get(&shard) == Some(&Hold::Shard);
                        batch.time.on_news(shard, if is_held { 0 } else { shown.index }, commit);
                    }
                    batch.fetched.insert(shard, answer);
                }
            }
        }
        (Stage::Fetching, ShardAnswer::Reply(HOLDS)) => {}
        (Stage::Stepping, ShardAnswer::Looked(_)) => {
            let shown = Shown::split_from(shard, &mut answer);
            if shown.and(split_expiry(&mut answer)).and(split_commit(&mut answer)).is_none() {
                return refuse(INVALID);
            }
            worker.router.scouts.on_answer(batch.id, shard, answer);
        }
        (Stage::Validating, ShardAnswer::Tokens(tokens)) if is_unchanged(batch, shard, tokens) => {
            batch.held.remove(&shard);
        }
        (Stage::Validating, ShardAnswer::Tokens(tokens))
            if batch.class.access == Access::Optimistic =>
        {
            note_changes(worker, batch, shard, tokens);
        }
        // Its holds have kept writers away.
        (_, ShardAnswer::Tokens(_)) => return Step::Abort(Failure::Expired),
        (_, ShardAnswer::Moved) => return Step::Abort(Failure::Moved(Some(shard))),
        (
            _,
            ShardAnswer::Busy | ShardAnswer::Changed | ShardAnswer::Error(ErrorCode::Unknown, _),
        ) => return Step::Abort(Failure::Conflict),
        (_, ShardAnswer::Error(..)) => return Step::Abort(Failure::Error(Some(shard), answer)),
        (_, ShardAnswer::Contended(other, places)) => {
            return Step::Abort(Failure::Contended((other, contended_places(places))));
        }
        _ => return refuse(INVALID),
    }
    batch.missing.remove(&shard);
    match batch.stage {
        _ if !batch.missing.is_empty() => Step::Wait,
        Stage::Watching => check_watches(worker, batch),
        Stage::Fetching if batch.division.whole.is_some() => Step::Execute,
        Stage::Fetching | Stage::Preparing
            if batch.has_divided_exec()
                && batch.time.has_expiry_by(batch.shown.values().copied()) =>
        {
            Step::Abort(Failure::Expired)
        }
        Stage::Fetching => {
            let replies =
                batch.fetched.iter().map(|(shard, seen)| (*shard, replies_of(seen, true)));
            batch.replies = replies.collect();
            Step::Validate
        }
        Stage::Stepping => Step::Scout,
        Stage::Preparing => Step::Validate,
        _ => Step::Decide,
    }
}

/// Answers the members whose watched keys have changed, and defers those whose keys an earlier member
/// may change.
fn check_watches(worker: &mut Stack<impl RouterHost>, batch: &mut Batch) -> Step {
    let mut current = BTreeMap::new();
    for (shard, part) in std::mem::take(&mut batch.division.parts) {
        let keys = part.watched.into_iter().map(|(key, ..)| key);
        current.extend(keys.zip(versions(tokens_of(&batch.fetched[&shard]))));
    }
    batch.fetched.clear();
    let (commands, can_answer) =
        (worker.cx.commands.clone(), worker.replicas.shards.may_execute(batch.id.coordinator));
    let (mut written, mut writes_any, mut senders) = (BTreeSet::new(), false, BTreeSet::new());
    // A missing key can have several valid tokens, of which its shard repeats the first.
    let mut accepted = BTreeSet::new();
    failure::sort_out(worker, batch, |member: &mut Member| {
        let (mut is_broken, mut is_undecided) = (false, false);
        for (key, live, token) in &member.part.watched {
            if current.get(key) == Some(&(*live, *token)) {
                accepted.extend((!live).then(|| key.clone()));
            } else if !live && accepted.contains(key) {
                is_undecided = true;
            } else {
                is_broken = true;
            }
        }
        if is_broken {
            // An answer would overtake the connection's earlier requests.
            let is_first = member.sender.is_none_or(|sender| !senders.contains(&sender));
            return if is_first && can_answer {
                Disposition::BrokenWatch
            } else {
                Disposition::Retry
            };
        } else if is_undecided
            || member.part.watched.iter().any(|(key, ..)| writes_any || written.contains(key))
        {
            return Disposition::Retry;
        }
        senders.extend(member.sender);
        for args in &member.part.commands {
            let Some(command @ Command::Data(_)) = commands.get(args.first()) else { continue };
            if command.flags() & flag::WRITES != 0 {
                writes_any |= command.is(flag::SCRIPT) || has_key_patterns(&commands, args);
                commands.for_each_key_of(args, |key| _ = written.insert(key.to_vec()));
            }
        }
        Disposition::Stay
    });
    if batch.members.is_empty() { Step::End } else { Step::Plan }
}

/// Divides the commands among their shards, or plans a read set if one of them is indivisible.
pub(crate) fn plan(worker: &mut Stack<impl HasRouter>, batch: &mut Batch) -> Step {
    let Some(mut division) = divide(worker, batch).filter(|_| !batch.class.uses_read_set) else {
        let (watched, commands) =
            (batch.watched().cloned().collect(), batch.commands().cloned().collect());
        let more =
            batch.members.iter().flat_map(|member| member.needs.keys.iter().cloned()).collect();
        let listed = batch.members.iter().flat_map(|member| &member.needs.shards);
        let listed = Vec::from_iter(listed.copied().filter(|it| is_listable(worker, *it)));
        batch.division = Division::default();
        let client_node = batch.members[0].request.reply_to.peer();
        let mut senders = Vec::new();
        for member in &batch.members {
            let (caller, mut proto) = (caller_of(worker, &member.request), member.class.proto);
            for args in &member.part.commands {
                proto = proto_switch::of(args).unwrap_or(proto);
                senders.push(CommandSender { caller, proto });
            }
        }
        return fetch_read_set(
            worker,
            batch,
            ReadSetCommands {
                exec: true,
                watched,
                commands,
                more,
                client_node,
                senders,
                ..ReadSetCommands::default()
            },
            &listed,
        );
    };
    batch.at_decision = division.parts.remove(&AT_DECISION).unwrap_or_default().commands;
    batch.division = division;
    if let Err(failure) = check_placement(worker, batch) {
        return Step::Abort(failure);
    }
    if batch.division.writes {
        let parts = batch.division.parts.extract_if(.., |_, part| !part.commands.is_empty());
        let parts = parts.collect();
        return prepare(worker, batch, parts);
    }
    batch.begin_stage(Stage::Fetching, worker.cx.turn.now.mono);
    if batch.class.access == Access::Optimistic {
        batch.snapshot =
            Some(worker.router.known_commits.select(batch.division.parts.keys().copied()));
    }
    Vec::from_iter(batch.division.parts.keys().copied())
        .into_iter()
        .for_each(|it| fetch(&mut worker.cx, batch, it));
    await_answers(batch, Step::Decide)
}

fn divide(worker: &mut Stack<impl HasRouter>, batch: &Batch) -> Option<Division> {
    let mut division = divide_watched(&worker.replicas.shards, batch);
    division.plan.exec = true;
    for args in batch.commands() {
        let step = match worker.cx.commands.get(args.first()) {
            Some(Command::Data(spec)) => {
                crate::division::divide(worker, &mut division, spec, &args.slices()).ok()?
            }
            other => {
                division.writes |=
                    batch.class.access == Access::Write && other.is_some_and(Command::publishes);
                plan::Step::Whole(division.add(AT_DECISION, args.clone()))
            }
        };
        division.writes |= definitions::is_stage(args);
        division.plan.steps.push(step);
    }
    Some(division)
}

/// Checks that all shards are strong, and that residency rules allow the batch for each client's node
/// and for this coordinator.
fn check_placement(worker: &Stack<impl HasRouter>, batch: &Batch) -> Result<(), Failure> {
    let division = &batch.division;
    if !worker.cx.topology.are_strong(division.parts.keys().copied()) {
        return Err(Failure::Unsupported);
    }
    let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands) else {
        return Ok(());
    };
    // Server commands name channels.
    let mut all = Division {
        parts: division.parts.clone(),
        whole: division.whole.clone(),
        ..Division::default()
    };
    all.parts
        .insert(AT_DECISION, Part { watched: Vec::new(), commands: batch.at_decision.clone() });
    check_rules(worker, rules, batch, &all)
}

/// Checks that the clients may use the names in `division`. If this coordinator may not see or record
/// them, names one that may.
fn check_rules(
    worker: &Stack<impl HasRouter>,
    rules: RuleCheck<'_>,
    batch: &Batch,
    division: &Division,
) -> Result<(), Failure> {
    for peer in BTreeSet::from_iter(batch.members.iter().map(|it| it.request.reply_to.peer())) {
        let checked = rules.of_client(peer).check_transaction(division);
        checked.map_err(|text| Failure::Error(None, replies::error(&text)))?;
    }
    let own = batch.id.coordinator;
    if rules.check_transaction(division).is_ok()
        && (division.parts.contains_key(&own) || rules.may_coordinate(own, division))
    {
        return Ok(());
    }
    // Each member may need another.
    let [only] = &batch.members[..] else { return Err(Failure::Unsupported) };
    let shards = rules.of_client(only.request.reply_to.peer()).strict_shards_of(division);
    let is_led_inside = |shard: &ShardId| {
        route_to(worker, *shard).is_some_and(|leader| rules.of_peer(leader).may_read(*shard))
    };
    let other =
        shards.into_iter().find(|it| *it != own && is_listable(worker, *it) && is_led_inside(it));
    Err(other.map_or(Failure::Unsupported, |shard| Failure::Contended((shard, Vec::new()))))
}

// --- read sets -------------------------------------------------------------------------------

fn is_listable(worker: &Stack<impl HasRouter>, shard: ShardId) -> bool {
    worker.replicas.shards.db.map().user_shards().any(|it| it == shard)
        && worker.cx.topology.are_strong([shard].into_iter())
}

/// Fetches what the batch lacks of a read set, and holds the shards `listed` as a whole.
fn fetch_read_set(
    worker: &mut Stack<impl HasRouter>,
    batch: &mut Batch,
    whole: ReadSetCommands,
    listed: &[ShardId],
) -> Step {
    let mut names = Division { whole: Some(whole), ..Division::default() };
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands)
        && rules.check_transaction(&names).is_err()
        && let Err(failure) = check_rules(worker, rules, batch, &names)
    {
        return Step::Abort(failure);
    }
    let division = match driver(worker).plan_read_set(names.whole.take().expect("it has one")) {
        Ok(division) => division,
        Err(text) => return refuse(&text),
    };
    let old = std::mem::replace(&mut batch.division, division);
    if let Err(failure) = check_placement(worker, batch) {
        return Step::Abort(failure);
    }
    batch.begin_stage(Stage::Fetching, worker.cx.turn.now.mono);
    batch.held.extend(listed.iter().map(|shard| (*shard, Hold::Shard)));
    let leader_of = |shard| worker.router.routes.get(shard).and_then(|route| route.leader);
    batch.holding_leaders.extend(listed.iter().map(|shard| (*shard, leader_of(shard))));
    let grown =
        batch.division.parts.iter().filter(|(shard, part)| old.parts.get(shard) != Some(part));
    let shards = BTreeSet::from_iter(grown.map(|(shard, _)| shard).chain(listed).copied());
    shards.into_iter().for_each(|shard| fetch(&mut worker.cx, batch, shard));
    await_answers(batch, Step::Execute)
}

/// Executes all commands on the read set.
pub(crate) fn execute(worker: &mut Stack<impl RouterHost>, batch: &mut Batch) -> Step {
    let (map, parts) = (worker.replicas.shards.db.map(), &batch.division.parts);
    for (shard, part) in parts {
        if worker.cx.commands.keys_of_part(part).iter().any(|key| map.place(key).shard != *shard) {
            return Step::Abort(Failure::Moved(None));
        } else if !begins_with(tokens_of(&batch.fetched[shard]), &part.watched) {
            return Step::Abort(Failure::Conflict);
        }
    }
    if let Some(step) = hold_listed(worker, batch) {
        return step;
    }
    let whole = batch.division.whole.as_ref().expect("it has a read set");
    if !whole.is_rationed && batch.fetched_bytes() > READ_SET_BYTES_MAX {
        let whole = ReadSetCommands { is_rationed: true, ..whole.clone() };
        return fetch_read_set(worker, batch, whole, &[]);
    }
    let has_new_time = set_time(&mut worker.cx, batch);
    if batch.division.missing_listing().is_some() {
        return list(worker, batch, has_new_time);
    }
    let copied = match read_set_of(batch) {
        Ok(copied) => copied,
        Err(reply) => return Step::Abort(Failure::Error(None, reply)),
    };
    let (is_shared, mode) = (batch.members.len() > 1, (batch.class.proto, false));
    let whole = batch.division.whole.as_mut().expect("it has a read set");
    let stopwatch = Stopwatch::new(worker.cx.config.script_watch.filter(|_| is_shared));
    let own = batch.id.coordinator;
    let tried_in = (whole.remote_rounds >= FIRST_ROUND && worker.replicas.shards.may_execute(own))
        .then_some(own);
    let Some(execution) = Execution::new(worker, whole, mode, copied, None) else {
        return refuse(INVALID);
    };
    let executed = execution
        .with_held_shards()
        .with_trials_in(tried_in)
        .run(worker, whole, &stopwatch)
        .finish(&worker.cx.config.limits, whole);
    // Each command on a remote key may take a round, so sharing saves little and delays the first.
    let is_tried = executed.has_untried_commands();
    let is_late = is_shared && worker.cx.turn.now.mono >= batch.started_at + CONTENTION_MS;
    let is_long = whole.remote_rounds > PLAIN_ROUNDS_MAX;
    let is_chain = is_shared && executed.lacks.is_some() && batch.rounds >= SHARED_ROUNDS_MAX;
    if is_tried && (is_late || is_long) || is_chain {
        // A script with undeclared keys in other shards would only come back from its own.
        let map = worker.replicas.shards.db.map();
        let undeclared = BTreeSet::from_iter(whole.more.iter().map(|key| map.place(key).shard));
        for member in batch.members.iter_mut().filter(|it| it.is_script) {
            member.is_plain &= undeclared.iter().all(|shard| member.shards.contains(shard));
        }
    }
    let has_shortcut = is_long && batch.members.iter().any(|it| it.is_plain && it.is_script);
    let is_dragging = is_tried && (is_late || has_shortcut) || is_chain;
    if is_shared {
        worker.cx.turn.mark(RarePath::ScriptsTogether);
        state(&mut worker.router, batch.id.coordinator).resize(stopwatch.is_quick());
    }
    if let Some(failure) = &executed.failure {
        return refuse(&abort_text(batch.members[0].exec, failure));
    } else if executed.replies.len() < whole.commands.len() {
        return Step::Abort(Failure::TooSlow);
    } else if is_dragging {
        return Step::Abort(Failure::Dragging);
    }
    if batch.division.missing_listing().is_none() && executed.lacks.is_none() {
        return commit(worker, batch, executed);
    }
    if has_new_time {
        batch.time.set_known(&worker.router.known_commits, batch.shown.values().copied());
    }
    next_round(worker, batch, executed, tried_in)
}

/// Fetches what a speculative execution has lacked. `tried_in` is the shard whose keys it could use.
fn next_round(
    worker: &mut Stack<impl RouterHost>,
    batch: &mut Batch,
    mut executed: Executed,
    tried_in: Option<ShardId>,
) -> Step {
    let (is_shared, mode) = (batch.members.len() > 1, (batch.class.proto, false));
    let (lacks_listing, is_tried) =
        (batch.division.missing_listing().is_some(), executed.has_untried_commands());
    batch.rounds += 1;
    batch.listing_rounds += u32::from(lacks_listing);
    if batch.rounds > worker.cx.config.limits.script_rounds {
        return refuse(if lacks_listing { TOO_MANY_PAGES } else { TOO_MANY_STEPS });
    }
    let whole = batch.division.whole.as_mut().expect("it has a read set");
    let Some(lacked) = executed.lacks.take().filter(|_| !lacks_listing) else {
        // A loop over pages thus takes a logarithmic number of executions.
        whole.pages_ahead = whole.listings.len() - 1;
        return Step::Execute;
    };
    batch.short_rounds += u32::from(whole.is_rationed && executed.calls < GUESSES_MAX);
    if batch.short_rounds > RATIONED_ROUNDS_MAX {
        return refuse(READ_SET_TOO_LARGE);
    }
    let scouts = !whole.is_rationed;
    worker.cx.turn.mark(if is_tried { RarePath::KeyTried } else { RarePath::ScriptWidened });
    if tried_in.is_some()
        && !is_shared
        && let Some(other) = better_coordinator(worker, batch, &lacked)
    {
        return Step::Abort(Failure::Contended((other, Vec::new())));
    }
    // Only rounds for keys show a chain.
    let rounds = (batch.rounds - batch.listing_rounds, worker.cx.config.limits.script_rounds);
    let scouting = Scouting::after(rounds, executed.calls, worker.cx.links.farthest_ms());
    if scouting.is_some()
        && scouts
        && !is_shared
        && let Ok(copied) = read_set_of(batch)
        && let Some(whole) = &mut batch.division.whole
        && let Some(execution) = Execution::new(worker, whole, mode, copied, scouting)
    {
        worker.router.scouts.begin(
            batch.id,
            execution.with_held_shards().with_trials_in(tried_in),
            lacked,
        );
        return Step::Scout;
    }
    widen(worker, batch, lacked)
}

/// Gives a read set its time, or a later one if it needs that. Returns whether it did.
fn set_time(cx: &mut Context, batch: &mut Batch) -> bool {
    let whole = batch.division.whole.as_mut().expect("it has a read set");
    let is_due = whole.chance.is_none() || batch.time.advance();
    if is_due {
        let now = batch.shown.values().map(|it| it.time).fold(cx.turn.now.wall, Millis::max);
        let seed = whole.chance.map_or_else(|| cx.turn.prng.next_u64(), |it| it.seed);
        whole.chance = Some(ScriptInputs { time_us: cx.turn.next_time_us(), now, seed });
        whole.listings.values_mut().for_each(|reply| *reply = None);
    }
    is_due
}

/// Returns the shard of a key that keeps lacking replies, unless this one has a remote key itself.
fn better_coordinator(
    worker: &Stack<impl HasRouter>,
    batch: &Batch,
    lacked: &MissingInputs,
) -> Option<ShardId> {
    let own = batch.id.coordinator;
    let rules = RuleCheck::local(&worker.cx.topology, &worker.cx.commands);
    let is_allowed = |shard: &ShardId| {
        is_listable(worker, *shard)
            && rules.is_none_or(|rules| rules.may_coordinate(*shard, &batch.division))
    };
    let mut used =
        lacked.remote.iter().filter(|(_, commands)| commands.len() > FIRST_ROUND as usize);
    let has_own = used.any(|(key, _)| worker.replicas.shards.db.map().place(key).shard == own);
    lacked.large_in.iter().copied().find(is_allowed).filter(|it| *it != own && !has_own)
}

fn read_set_of(batch: &Batch) -> Result<FetchedKeys, Vec<u8>> {
    fetched_keys(&batch.division, |shard| replies_of(&batch.fetched[&shard], true))
}

/// Fetches what an execution has lacked.
pub(crate) fn widen(
    worker: &mut Stack<impl HasRouter>,
    batch: &mut Batch,
    mut lacked: MissingInputs,
) -> Step {
    // A key that would end the batch may lie in a branch that only the lack of the others has led to.
    let mut whole = batch.division.whole.clone().expect("it has a read set");
    let is_untried = |(key, commands): (&Vec<u8>, &Vec<Vec<u8>>)| {
        !commands.is_empty() && whole.remote.get(key) != Some(commands)
    };
    if lacked.remote.iter().any(is_untried)
        || lacked.wanted.iter().any(|key| may_fetch(worker, batch, key))
    {
        lacked.wanted.retain(|key| may_fetch(worker, batch, key));
    }
    whole.more.extend(lacked.wanted);
    whole.bulky.extend(lacked.bulky);
    whole.remote = lacked.remote;
    fetch_read_set(worker, batch, whole, &[])
}

/// Holds the shards that the commands list. Returns `None` if it has them all.
fn hold_listed(worker: &mut Stack<impl HasRouter>, batch: &mut Batch) -> Option<Step> {
    let whole = batch.division.whole.as_mut().filter(|whole| !whole.listings.is_empty())?;
    if batch.class.access == Access::Optimistic {
        return Some(Step::Abort(Failure::Conflict));
    }
    let mut shards = Vec::from_iter(listings::shards_of(worker, &whole.listings));
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands) {
        // A listing omits the shards that the client's node may not read.
        let view = |node| {
            Vec::from_iter(shards.iter().copied().filter(|it| rules.of_client(node).may_read(*it)))
        };
        let visible = view(whole.client_node);
        if batch.members.iter().any(|member| view(member.request.reply_to.peer()) != visible) {
            return Some(Step::Abort(Failure::Unsupported));
        }
        shards = visible;
    }
    whole.delegates_listings = !worker.cx.topology.are_strong(shards.iter().copied());
    if whole.delegates_listings
        && batch.members.iter().any(|it| it.request.reply_to.peer() != whole.client_node)
    {
        return Some(Step::Abort(Failure::MixedNodes));
    }
    shards
        .retain(|shard| batch.held.get(shard) != Some(&Hold::Shard) && is_listable(worker, *shard));
    if shards.is_empty() {
        return None;
    }
    whole.listings.values_mut().for_each(|reply| *reply = None);
    let whole = whole.clone();
    batch.time.on_hold();
    Some(fetch_read_set(worker, batch, whole, &shards))
}

/// Fetches the missing listings.
fn list(worker: &mut Stack<impl RouterHost>, batch: &mut Batch, has_new_time: bool) -> Step {
    if has_new_time {
        batch.time.set_known(&worker.router.known_commits, batch.shown.values().copied());
    }
    request_listing(worker, InternalRequest::BatchListing(batch.name()), &batch.division);
    batch.listing_map = worker.cx.topology.cluster_map().map_or(0, |map| map.version);
    batch.begin_stage(Stage::Listing, worker.cx.turn.now.mono);
    Step::Wait
}

pub(crate) fn on_listed(
    worker: &mut Stack<impl RouterHost>,
    batch: &mut Batch,
    reply: Vec<u8>,
) -> Step {
    let recorded =
        listings::record(&mut batch.division, reply, worker.cx.config.limits.listed_keys)
            .map_err(|it| Failure::Error(None, it));
    if let Err(failure) = recorded.and_then(|()| check_placement(worker, batch)) {
        return Step::Abort(failure);
    }
    if batch.division.missing_listing().is_none() {
        return Step::Execute;
    }
    request_listing(worker, InternalRequest::BatchListing(batch.name()), &batch.division);
    Step::Wait
}

/// Sends the effects of a complete execution to their shards, with the versions that it has read there.
fn commit(worker: &mut Stack<impl HasRouter>, batch: &mut Batch, executed: Executed) -> Step {
    if executed.effects.values().map(Vec::len).sum::<usize>() > WHOLE_VALUES_BYTES_MAX {
        return refuse(READ_SET_TOO_LARGE);
    } else if batch.class.access == Access::Optimistic && !executed.effects.is_empty() {
        // Its validation would wait for locks without a rank, while it has some.
        return Step::Abort(Failure::Conflict);
    }
    let step = |reply: Result<Vec<u8>, usize>| {
        reply.map_or_else(|at| plan::Step::Whole((AT_DECISION, at as u32)), plan::Step::Given)
    };
    batch.division.plan.steps = executed.replies.into_iter().map(step).collect();
    (batch.at_decision, batch.execution) = (executed.later, Some(executed.id));
    let mut parts = BTreeMap::new();
    for (shard, effects) in executed.effects {
        let Some(part) = batch.division.parts.remove(&shard) else { return refuse(INVALID) };
        let keys = worker.cx.commands.keys_of_part(&part).into_iter();
        let watched = keys.zip(versions(tokens_of(&batch.fetched[&shard])));
        let watched = watched.map(|(key, (live, token))| (key, live, token)).collect();
        parts.insert(shard, Part { watched, commands: vec![Args::new(&[ADOPT, &effects])] });
    }
    let mut dropped = BTreeMap::<ShardId, Vec<&[u8]>>::new();
    for key in executed.dropped.iter() {
        let shard = worker.replicas.shards.db.map().place(key).shard;
        dropped.entry(shard).or_default().push(key);
    }
    for (shard, keys) in dropped {
        // Validation shows that the hold has lasted since the listing.
        if batch.held.get(&shard) != Some(&Hold::Shard) {
            return Step::Abort(Failure::Moved(None));
        }
        // Effects can be prepared only by a part's sole command.
        let part = parts.entry(shard).or_default();
        let effects = part.commands.first().map_or(&[][..], |adopt| adopt.slices()[1]);
        part.commands = vec![Args::new(&[&[DROP.name.as_bytes(), effects], &keys[..]].concat())];
    }
    prepare(worker, batch, parts)
}

// --- locks and validation --------------------------------------------------------------------

/// Locks the keys of `parts` in their logs. The division keeps the parts that are only read.
fn prepare(
    worker: &mut Stack<impl HasRouter>,
    batch: &mut Batch,
    mut parts: BTreeMap<ShardId, Part>,
) -> Step {
    if let Some(meta) = worker.replicas.shards.db.map().meta()
        && let Some(lock) = definitions::extract(&mut batch.at_decision)
    {
        parts.insert(meta, Part { watched: Vec::new(), commands: vec![lock] });
    }
    batch.begin_stage(Stage::Preparing, worker.cx.turn.now.mono);
    // A single valid command has a shortcut, and its failure aborts no `EXEC`.
    let is_one_command = matches!(&batch.members[..], [only] if !only.exec && !only.is_plain);
    let exec = !is_one_command && batch.division.whole.is_none();
    let time = if batch.has_divided_exec() {
        Some(batch.time.plan(worker.cx.turn.now.wall))
    } else {
        batch.time_of_read_set()
    };
    for (shard, part) in parts {
        batch.prepared.insert(shard);
        ask(
            &mut worker.cx,
            batch,
            shard,
            Body::Prepare { id: batch.id, patient: true, exec, time, part },
        );
    }
    await_answers(batch, Step::Validate)
}

/// Gives each member that may use `shard` a later batch than the earlier ones of its connection, so that
/// blocked clients get their turn in between. Returns whether there is such a member.
fn separate_pipelines(batch: &mut Batch, shard: ShardId) -> bool {
    let (mut senders, mut is_found) = (BTreeSet::new(), false);
    for member in batch.members.iter_mut().filter(|it| it.is_script || it.shards.contains(&shard)) {
        if member.sender.is_some_and(|sender| !senders.insert(sender)) {
            (member.is_separate, is_found) = (true, true);
        }
    }
    is_found
}

/// Checks that what the batch has only read is unchanged, now that it has all its locks.
pub(crate) fn validate(worker: &mut Stack<impl HasRouter>, batch: &mut Batch) -> Step {
    batch.begin_stage(Stage::Validating, worker.cx.turn.now.mono);
    let is_optimistic = batch.class.access == Access::Optimistic;
    if batch.snapshot.is_some()
        || is_optimistic && batch.division.parts.len() == 1 && batch.rounds == 0
    {
        return Step::Decide;
    }
    let is_timed = batch.time_of_read_set().is_some();
    let keeps_hold = batch.changes_definitions(worker.replicas.shards.db.map());
    let listed =
        batch.held.iter().filter(|(_, hold)| **hold == Hold::Shard).map(|(shard, _)| shard);
    for shard in BTreeSet::from_iter(batch.division.parts.keys().chain(listed).copied()) {
        let keys =
            batch.division.parts.get(&shard).map(|part| worker.cx.commands.keys_of_part(part));
        let keys = args_of(&keys.unwrap_or_default());
        let body = if is_optimistic {
            Body::Watch(keys)
        } else {
            Body::Release { id: batch.id, is_timed, keeps_hold, keys }
        };
        if keeps_hold {
            batch.prepared.insert(shard);
        }
        ask(&mut worker.cx, batch, shard, body);
    }
    await_answers(batch, Step::Decide)
}

fn is_unchanged(batch: &Batch, shard: ShardId, tokens: &[u8]) -> bool {
    match (batch.division.parts.get(&shard), batch.fetched.get(&shard)) {
        (None, _) => true,
        (Some(_), Some(seen)) => tokens_of(seen) == tokens,
        (Some(part), None) => begins_with(tokens, &part.watched),
    }
}

/// Records which keys of an optimistic read have changed. For a while, their readers take holds at once.
fn note_changes(
    worker: &mut Stack<impl HasRouter>,
    batch: &mut Batch,
    shard: ShardId,
    tokens: &[u8],
) {
    let (now, hot) = (worker.cx.turn.now.mono, &mut worker.router.hot_keys);
    let keys = worker.cx.commands.keys_of_part(&batch.division.parts[&shard]);
    let mut current = versions(tokens);
    for (key, before) in keys.iter().zip(versions(tokens_of(&batch.fetched[&shard]))) {
        if current.next() != Some(before) {
            let hash = worker.replicas.shards.db.map().place(key).hash;
            batch.changed.insert(hash);
            hot.note(now, hash, hot.coordinator(now, hash).unwrap_or(batch.id.coordinator));
        }
    }
}
