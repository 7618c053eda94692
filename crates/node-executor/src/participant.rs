//! The participant and coordinator roles of two-phase commit, at the shards' leaders.

pub mod answers;
pub mod definitions;
pub mod records;
pub mod recovery;

use crate::atomic_unit::{abort_text, commit_unit};
use crate::executor::ShardWork;
use crate::handlers::participant;
use crate::host::{ExecutorHost, HasExecutor};
use crate::leader::{
    check_commands, commit_with_reply, finish, has_watched_changed, read_tokens, run_commands,
};
use crate::locks::admission::{admit_waiters, end_waiting_parts};
use crate::participant::answers::{UNVOUCHED, append_commit, append_expiry, tokens_of, versions};
use crate::participant::definitions as definition_commit;
use crate::read_set::ADOPT;
use quorate_base::codec::put_bytes;
use quorate_base::mutation::NodeGuard;
use quorate_base::{Millis, ShardId};
use quorate_data::command::Split;
use quorate_data::prepared::{Foreseen, Foresight, TransactionId};
use quorate_data::read_set::DROP;
use quorate_data::requests::RequestState;
use quorate_data::table::TableError;
use quorate_data::{Error, Keyspace};
use quorate_node_context::call::Done;
use quorate_node_context::command::{Command, Commands};
use quorate_node_context::per_shard::PerShard;
use quorate_node_context::stack::Stack;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_node_replica::shards::Shards;
use quorate_protocol::peer::answer::{HOLDS, ShardAnswer};
use quorate_protocol::peer::message::Hold;
use quorate_protocol::peer::stale::Shown;
use quorate_protocol::plan::{Part, Plan, Replies, args_of};
use quorate_protocol::replies;
use quorate_protocol::request::{Args, PendingRequest};
use quorate_resp::{ErrorReply, Proto, Reply};

/// The reply when the shard's prepared transactions exceed their size limit.
const FULL: &str = "TRYAGAIN this shard has too much data in pending multi-shard transactions; \
     the command was not executed";

/// How far the time of a divisible transaction may be from a shard's clock, besides a round trip.
/// At the bound: the shard uses its own clock, so that skew and waiting do not shorten TTLs.
const LAG_MS_MAX: Millis = 50;

/// What a participant has learned by executing a part.
struct Tried {
    replies: Vec<Vec<u8>>,
    /// Blocked clients would miss a key that the part creates and removes.
    hides_push: bool,
    /// The first expiry of the keys that it found live.
    first_expiry: Option<Millis>,
}

/// Executes reads and returns their replies with the keys' versions.
pub(crate) fn look(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    proto: Proto,
    keys: &Args,
    commands: &[Args],
) -> Done {
    let done = read_tokens(worker, shard, keys);
    if done.reply.starts_with(b"-") {
        return done;
    }
    let (replies, read) = match run_commands(worker, shard, proto, commands) {
        Ok(executed) => executed,
        Err(failure) => return Done { reply: replies::error(&failure.to_string()), ..done },
    };
    commit_unit(worker);
    let mut reply = ShardAnswer::Looked(&[]).encode();
    put_bytes(&mut reply, &done.reply[1..]);
    replies.iter().for_each(|answer| put_bytes(&mut reply, answer));
    // PFCOUNT may cache its result in the key.
    let changed = done.changed || read.changed;
    let observed = done.observed.max(read.observed);
    let observed = if NodeGuard::ReadAwaitsCommit.is_on() { observed } else { 0 };
    Done { reply, changed, observed }
}

/// Runs `act` with the shard's commands seeing `time`, if there is one.
pub(crate) fn at_time<T, H: HasExecutor>(
    worker: &mut Stack<H>,
    shard: ShardId,
    time: Option<Millis>,
    act: impl FnOnce(&mut Stack<H>) -> T,
) -> T {
    worker.replicas.shards.db.shard(shard).assume_time(time);
    let result = act(worker);
    worker.replicas.shards.db.shard(shard).assume_time(None);
    result
}

/// Reads for a coordinator, and takes the hold that it asks for.
pub(crate) fn fetch(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    proto: Proto,
    (id, hold): (TransactionId, Hold),
    part: &Part,
) -> Done {
    let (shard, keys) = (request.shard, worker.cx.commands.keys_of_part(part));
    let time = participant(worker).time_of_hold(shard, id, keys.iter().map(Vec::as_slice));
    let (mut done, first_expiry) = at_time(worker, shard, time, |worker| {
        let done = look(worker, shard, proto, &args_of(&keys), &part.commands);
        let keyspace = worker.replicas.shards.db.shard(shard);
        (done, keys.iter().filter_map(|key| keyspace.first_expiry_of(key)).min())
    });
    if !matches!(ShardAnswer::decode(&done.reply), ShardAnswer::Looked(_)) {
        return done;
    }
    let index = done.observed.min(worker.replicas.shards.latest_index(shard));
    let vouches = versions_show_all(worker.replicas.shards.db.shard(shard), &keys, &done.reply);
    let commit = if vouches { worker.replicas.shards.commit_index(shard) } else { UNVOUCHED };
    append_commit(&mut done.reply, commit);
    append_expiry(&mut done.reply, first_expiry);
    Shown { shard, index, time: worker.replicas.shards.db.shard(shard).now() }
        .append_to(&mut done.reply);
    if part.is_empty() {
        done.reply = HOLDS.to_vec();
    }
    if hold > Hold::Nothing {
        let (peer, now) = (request.reply_to.peer(), worker.cx.turn.now.mono);
        let read_at = time.unwrap_or_else(|| worker.replicas.shards.db.shard(shard).now());
        let replica = worker.replicas.shards.replica(shard);
        if !replica.holds.has(id) {
            replica.duties.expect_release(now, id);
        }
        replica.holds.take(id, peer, (hold == Hold::Keys).then_some(keys), (now, read_at));
        worker.replicas.shards.mark_ready(shard);
    }
    done
}

pub(crate) fn release_hold(
    worker: &mut Stack<impl HasExecutor>,
    shard: ShardId,
    id: TransactionId,
) {
    let replica = worker.replicas.shards.replica(shard);
    replica.holds.release(id);
    worker.executor.shards[shard].waiting.wake();
    worker.replicas.shards.mark_ready(shard);
}

/// Returns the versions of `keys` if a hold has lasted until now.
pub(crate) fn validate_hold(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    id: TransactionId,
    is_timed: bool,
    keys: &Args,
) -> Done {
    end_waiting_parts(worker, shard, id);
    let time = participant(worker).time_of_hold(shard, id, keys.slices().into_iter());
    let is_settled = worker.replicas.shards.db.shard(shard).ownership().is_settled();
    let replica = worker.replicas.shards.replica(shard);
    // Keys that have left the shard are beyond its hold.
    let has_lost_keys = replica.holds.holds_shard(id) && !is_settled;
    if replica.holds.has(id) && !has_lost_keys {
        at_time(worker, shard, time.filter(|_| is_timed), |worker| read_tokens(worker, shard, keys))
    } else {
        Done { reply: ShardAnswer::Changed.encode(), changed: false, observed: 0 }
    }
}

/// Executes a part and rolls it back, keeping its effects and locks until the decision.
pub(crate) fn prepare(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    proto: Proto,
    id: TransactionId,
    (exec, time): (bool, Option<Millis>),
    part: &Part,
) -> Done {
    let shard = request.shard;
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    let refused = |reply| Done { reply, changed: true, observed: 0 };
    let read = part.watched.iter().map(|(key, ..)| &key[..]);
    // The keys of an `EXEC` are those of `WATCH`, which any expiry breaks.
    let read_at =
        time.filter(|_| !exec).and_then(|_| participant(worker).time_of_hold(shard, id, read));
    if at_time(worker, shard, read_at, |worker| {
        has_watched_changed(&mut worker.replicas.shards, shard, &part.watched)
    }) {
        return refused(ShardAnswer::Changed.encode());
    }
    if let Err(text) = check_part(worker, shard, part) {
        return refused(replies::error(&text));
    } else if let Err(text) = definition_commit::check(worker, part) {
        return refused(replies::error(&abort_text(true, &Error::Failure(text.into()))));
    }
    if let Err(problem) =
        at_time(worker, shard, read_at, |worker| participant(worker).drop_expired(shard, part))
    {
        return refused(replies::error(&Error::from(problem).to_string()));
    }
    let keys = worker.cx.commands.keys_of_part(part);
    if keys.is_empty() {
        return refused(participant(worker).amend(shard, id, part));
    }
    let (now, lag_ms) =
        (worker.replicas.shards.db.shard(shard).now(), LAG_MS_MAX + worker.cx.links.farthest_ms());
    // A read set has already executed at its time.
    let time = time.filter(|time| !exec || time.abs_diff(now) <= lag_ms).or(Some(now));
    let tried =
        at_time(worker, shard, time, |worker| try_part(worker, shard, proto, id, exec, part, keys));
    let Tried { replies, hides_push, first_expiry } = match tried {
        Ok(tried) => tried,
        Err(failure) => return refused(replies::error(&abort_text(exec, &failure))),
    };
    let round_trip_ms = worker.cx.links.farthest_ms();
    participant(worker).expect_settling(request, id, round_trip_ms);
    let mut reply = ShardAnswer::Held(&[]).encode();
    replies.iter().for_each(|answer| put_bytes(&mut reply, answer));
    if request.on_behalf_of.is_some() {
        append_expiry(&mut reply, first_expiry);
        reply.push(u8::from(hides_push));
        let (index, time) = (
            worker.replicas.shards.latest_index(shard),
            worker.replicas.shards.db.shard(shard).now(),
        );
        Shown { shard, index, time }.append_to(&mut reply);
    }
    Done { reply, changed: true, observed: 0 }
}

fn try_part(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    proto: Proto,
    id: TransactionId,
    exec: bool,
    part: &Part,
    keys: Vec<Vec<u8>>,
) -> Result<Tried, Error> {
    let awaited = participant(worker).awaited_absences(shard, &keys);
    if let ([only], false) = (&part.commands[..], exec)
        && let Some((foreseen, effects)) = participant(worker).foresee(shard, only)?
    {
        let mut reply = Vec::new();
        match foreseen {
            Foreseen::Done => Reply::new(&mut reply, proto).ok(),
            Foreseen::Count(count) => Reply::new(&mut reply, proto).int(count),
        }
        let mut hides_push = false;
        if !awaited.is_empty() && [ADOPT, DROP.name.as_bytes()].contains(&only.first()) {
            run_commands(worker, shard, proto, &part.commands)?;
            hides_push = participant(worker).has_come_and_gone(shard, &awaited);
            worker.executor.unit.roll_back(&mut worker.replicas.shards.db);
        }
        worker.replicas.shards.db.shard(shard).hold(id, keys, effects);
        return Ok(Tried { replies: vec![reply], hides_push, first_expiry: None });
    }
    let (replies, _) = run_commands(worker, shard, proto, &part.commands)?;
    let hides_push = participant(worker).has_come_and_gone(shard, &awaited);
    let effects = worker.replicas.shards.db.shard(shard).tentative_effects();
    worker.executor.unit.roll_back(&mut worker.replicas.shards.db);
    let keyspace = worker.replicas.shards.db.shard(shard);
    let first_expiry = keys.iter().filter_map(|key| keyspace.first_expiry_of(key)).min();
    keyspace.hold(id, keys, effects);
    Ok(Tried { replies, hides_push, first_expiry })
}

/// Checks that the disk and the prepare budget can take a part.
fn check_part(
    worker: &Stack<impl HasExecutor>,
    shard: ShardId,
    part: &Part,
) -> Result<(), ErrorReply> {
    check_commands(worker, &part.commands)?;
    let bytes = part.commands.iter().map(Args::len_bytes).sum();
    let fits =
        worker.replicas.shards.db.get(shard).is_some_and(|keyspace| keyspace.may_prepare(bytes));
    if fits { Ok(()) } else { Err(FULL.into()) }
}

/// Executes the coordinator's part and commits the transaction, or returns why it aborts.
pub(crate) fn decide(
    worker: &mut Stack<impl ExecutorHost>,
    request: &mut PendingRequest,
    proto: Proto,
    part: &Part,
    plan: &Plan,
    mut replies: Replies,
) -> Result<Done, Vec<u8>> {
    let shard = request.shard;
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    let (id, _) = request.name.expect("a decision has its transaction's request id");
    let is_void = worker.replicas.shards.db.shard(shard).request_state(id) != RequestState::New;
    if is_void && NodeGuard::RefuseVoidDecision.is_on() {
        // Recovery voided the transaction while this request waited for a lock.
        return Err(ShardAnswer::Busy.encode());
    }
    // A precomputed reply can look like any error, so rejections need a tag.
    let given = plan.is_given();
    let refused = |reply: Vec<u8>| match given {
        true => Err(ShardAnswer::Refused(&reply).encode()),
        false => Ok(Done { reply, changed: true, observed: 0 }),
    };
    if has_watched_changed(&mut worker.replicas.shards, shard, &part.watched) {
        if given {
            return Err(ShardAnswer::Changed.encode());
        }
        let mut reply = Vec::new();
        Reply::new(&mut reply, proto).null_array();
        return refused(reply);
    }
    // Never recorded as a reply, or `QUORATE OUTCOME` would call it executed.
    let rejection = |text: &str| {
        let reply = replies::error(text);
        if given { ShardAnswer::Refused(&reply).encode() } else { reply }
    };
    let aborted = |failure: Error| rejection(&abort_text(plan.exec && !given, &failure));
    check_part(worker, shard, part).map_err(|text| rejection(&text))?;
    participant(worker).drop_expired(shard, part).map_err(|problem| aborted(problem.into()))?;
    let (own, done) = run_commands(worker, shard, proto, &part.commands).map_err(aborted)?;
    if let (Some(reply), Some(args)) = (own.first(), part.commands.first())
        && (!plan.exec || args.first() == ADOPT)
    {
        let is_all_or_none =
            worker.cx.commands.get(args.first()).is_some_and(|c| c.split() == Split::AllOrNone);
        let none = is_all_or_none && reply == b":0\r\n";
        if none || reply.starts_with(b"-") {
            worker.executor.unit.roll_back(&mut worker.replicas.shards.db);
            return refused(reply.clone());
        }
    }
    let others: Vec<ShardId> = replies.keys().copied().collect();
    replies.insert(shard, own);
    let reply = plan.compose(&replies, proto);
    commit_with_reply(worker, *request, &reply).map_err(aborted)?;
    let may_record = records::may_record(&worker.cx.topology, shard, others.iter().copied());
    worker.replicas.shards.db.shard(shard).decide(id, others);
    if !may_record {
        records::record_without(worker, request, &reply);
    }
    participant(worker).expect_settled(shard, id);
    Ok(Done { reply, changed: true, observed: done.observed })
}

/// Applies or discards a prepared transaction and releases its locks.
pub(crate) fn settle(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    id: TransactionId,
    committed: bool,
) {
    let shard = request.shard;
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    end_waiting_parts(worker, shard, id);
    let was_held = worker.replicas.shards.replica(shard).holds.release(id);
    let author = worker.replicas.shards.replica(shard).duties.authors.remove(&id);
    let is_meta = worker.replicas.shards.db.map().meta() == Some(shard);
    let reply = if committed && is_meta {
        definition_commit::commit(worker, shard, id)
    } else {
        b"+OK\r\n".to_vec()
    };
    let before = worker.replicas.shards.db.change_for(author);
    let settled = worker.replicas.shards.db.shard(shard).settle_transaction(id, committed);
    worker.replicas.shards.db.change_for(before);
    // If applying fails, another replica takes over.
    let Ok(settled) = settled else { return };
    let done = Done { reply, changed: true, observed: 0 };
    finish(worker, request, done);
    if settled || was_held {
        admit_waiters(worker, shard);
    }
}

/// Returns false if expiry or a migration, which change no version, may have affected a fetch's answer.
fn versions_show_all(keyspace: &mut Keyspace, keys: &[Vec<u8>], answer: &[u8]) -> bool {
    let now = keyspace.now();
    let has_hidden_fields = keys.iter().any(|key| keyspace.expired_fields(key) > 0);
    let mut absent = keys.iter().zip(versions(tokens_of(answer))).filter(|(_, (live, _))| !live);
    keyspace.ownership().is_settled()
        && !has_hidden_fields
        && absent.all(|(key, _)| matches!(keyspace.expires_by(key, now), Ok(false)))
}

/// Keeps a shard's locks, prepared writes and decisions for distributed transactions.
pub struct Participant<'a> {
    pub(crate) commands: &'a Commands,
    pub(crate) topology: &'a Topology,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) work: &'a mut PerShard<ShardWork>,
}

impl Participant<'_> {
    /// Returns the earliest time at which a transaction may still see `keys`, if it holds them all.
    fn time_of_hold<'k>(
        &mut self,
        shard: ShardId,
        id: TransactionId,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Option<Millis> {
        let read_at = self.shards.replica(shard).holds.read_at(id, keys)?;
        Some(self.shards.db.shard(shard).earliest_time_from(read_at))
    }

    /// Returns the missing keys that clients are blocked on, with their versions.
    fn awaited_absences(&mut self, shard: ShardId, keys: &[Vec<u8>]) -> Vec<(Vec<u8>, u64)> {
        let (blocked, keyspace) = (&self.shards.logs[shard].blocked, self.shards.db.shard(shard));
        let absence = |key: &Vec<u8>| match keyspace.watch_token(key) {
            Ok((false, version)) => Some((key.clone(), version)),
            _ => None,
        };
        keys.iter().filter(|key| blocked.contains_key(*key)).filter_map(absence).collect()
    }

    /// Whether one of those keys has been written, and is no collection now.
    fn has_come_and_gone(&mut self, shard: ShardId, absences: &[(Vec<u8>, u64)]) -> bool {
        absences.iter().any(|(key, before)| {
            self.shards.db.loaded(key).is_none_or(|entry| entry.coll().is_none())
                && self.shards.db.shard(shard).watch_token(key).is_ok_and(|(_, now)| now != *before)
        })
    }

    /// Deletes expired keys, which the read set treated as absent.
    fn drop_expired(&mut self, shard: ShardId, part: &Part) -> Result<(), TableError> {
        let keyspace = self.shards.db.shard(shard);
        part.watched.iter().try_for_each(|(key, ..)| keyspace.drop_expired(key))
    }

    /// Sets the effects of a transaction that has already locked its keys here.
    fn amend(&mut self, shard: ShardId, id: TransactionId, part: &Part) -> Vec<u8> {
        let foresight = part.commands.first().map(|args| self.foresee(shard, args));
        let keyspace = self.shards.db.shard(shard);
        match foresight {
            Some(Ok(Some((_, effects)))) if keyspace.is_prepared(id) => {
                keyspace.amend(id, effects);
                ShardAnswer::Held(&[]).encode()
            }
            // The transaction was aborted.
            _ => ShardAnswer::Busy.encode(),
        }
    }

    /// Predicts a command's effects without executing it, if its `Spec` supports that.
    fn foresee(&mut self, shard: ShardId, args: &Args) -> Foresight {
        let Some(Command::Data(spec)) = self.commands.get(args.first()) else { return Ok(None) };
        spec.foresee
            .map_or(Ok(None), |foresee| foresee(self.shards.db.shard(shard), &args.slices()))
    }
}
