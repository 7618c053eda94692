//! At the leader: requests execute immediately, and their replies wait for the commit.
//!
//! A write waits until its entry commits. A read waits until leadership is confirmed, by a lease or
//! a round of messages, and until the entries that it observed commit.

use crate::archive::ARCHIVE;
use crate::clients::conn::Conn;
use crate::clients::job::{Job, Work};
use crate::clients::key_names::RESERVED;
use crate::clients::wait::COPIES;
use crate::eventual::handler::CONFLICTS;
use crate::eventual::tokens::SEEN;
use crate::executor::{Done, Mode, TRANSACTION_TOO_LARGE, keys_of, owned};
use crate::gateway;
use crate::long_work;
use crate::residency::admission::RuleCheck;
use crate::scheduler::{meter, origins};
use crate::script::functions;
use crate::turn::Turn;
use crate::worker::atomic_unit::abort_text;
use crate::worker::command::{Command, Commands};
use crate::worker::definition_commit;
use crate::worker::dispatch::{READ_ONLY, ShardList};
use crate::worker::routing::has_key_patterns;
use crate::worker::{Worker, coordinator, script_digests};
use quorate_base::codec::put_varint;
use quorate_base::ids::NodeId;
use quorate_base::mutation::{Mutation, NodeGuard};
use quorate_base::rare::RarePath;
use quorate_base::{Index, ShardId, mutation};
use quorate_cluster::SpaceKind;
use quorate_data::Error;
use quorate_data::command::{Channels, Split, flag};
use quorate_data::requests::{Outcome, RequestId, RequestState};
use quorate_protocol::calls::Caller;
use quorate_protocol::ids::NO_CONN;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::answer::{NewDefinitions, ShardAnswer};
use quorate_protocol::peer::message::{
    Body, Cancel, Hold, PeerMessage, Place, Refusal, Request, Sequence,
};
use quorate_protocol::plan::Part;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin, PendingRequest, ReplyTo};
use quorate_resp::{ErrorReply, Proto, Reply};
use std::collections::BTreeSet;

/// Nodes of different versions know different commands.
const UNKNOWN_COMMAND: &str = "ERR the leader of this shard does not know this command";

/// The keys that `KEYS` examines in the time that a transaction takes for one.
const LISTED_PER_KEY: usize = 16;

impl Worker {
    /// Handles a request from another node's gateway.
    pub(crate) fn on_request_of(&mut self, node: NodeId, shard: ShardId, mut request: Request) {
        let Some(link) = self.links.session(node) else { return };
        let (ticket, round) = (request.ticket, request.round);
        let replica = self.shards.replica(shard);
        let entry = replica.rounds.entry(node).or_insert((link, round));
        if entry.0 != link {
            *entry = (link, round);
        }
        if round < entry.1 && NodeGuard::DropRefusedRound.is_on() {
            self.turn.mark(RarePath::RoundDropped);
            // Repeat the rejection: the gateway ignores one that arrives before its round begins.
            let message = PeerMessage::Refused { round, ticket, why: Refusal::NotLeader };
            return self.links.post_in_order(node, Address::Shard(shard), message);
        }
        entry.1 = round;
        let pending =
            PendingRequest::new(shard, ReplyTo::Peer { node, link, ticket }, node, &request);
        let served = match script_digests::expand(self, &mut request) {
            true => self.serve_sent(pending, request),
            // The next round brings the text.
            false => Err(Refusal::NotLeader),
        };
        let Err(why) = served else { return };
        self.shards.replica(shard).rounds.insert(node, (link, round + 1));
        let message = PeerMessage::Refused { round, ticket, why };
        self.links.post_in_order(node, Address::Shard(shard), message);
    }

    /// Serves a request from a gateway. A retry is followed by retries of all later requests, so
    /// their queued duplicates are dropped lest they overtake it.
    pub(crate) fn serve_sent(
        &mut self,
        request: PendingRequest,
        Request { proto, body, later_writes, .. }: Request,
    ) -> Result<(), Refusal> {
        origins::note(&mut self.shards, &self.topology, self.turn.now.mono, &request, &body);
        let comes_again = |other: &ReplyTo| other.is_at_or_after(request.reply_to);
        self.cancel_waiters(request.shard, comes_again, Cancel::Gone);
        let replica = self.shards.replica(request.shard);
        if let (Some(sender), Some(Sequence { place: Place::First, .. })) =
            (request.sender(), request.sequence)
        {
            replica.recalled.remove(&sender);
        }
        if replica.coordinator.may_have(request.reply_to) {
            coordinator::cancel(self, request.shard, comes_again, Cancel::Gone);
        }
        if !later_writes.is_empty() && self.may_have_executed(request.shard, &later_writes) {
            self.turn.mark(RarePath::ReadOvertaken);
            self.hold_behind_all(request, gateway::overtaken());
            return Ok(());
        }
        self.serve(request, proto, body)
    }

    /// Returns false at a replica that does not lead, which refuses the request anyway.
    fn may_have_executed(&mut self, shard: ShardId, ids: &[RequestId]) -> bool {
        self.shards.may_execute(shard)
            && ids.iter().any(|id| {
                let state = self.shards.db.shard(shard).request_state(*id);
                !matches!(state, RequestState::New | RequestState::Executed(_, Outcome::Void))
            })
    }

    /// Executes a request, or refuses it.
    pub(crate) fn serve(
        &mut self,
        request: PendingRequest,
        proto: Proto,
        body: Body,
    ) -> Result<(), Refusal> {
        let shard = request.shard;
        if let Some(refusal) = self.refuse_unserved(&[shard]) {
            self.hold_answer(request, 0, 0, refusal);
            return Ok(());
        }
        let kind = self.shards.kind(shard);
        let executes = match kind {
            SpaceKind::Strong => self.shards.may_execute(shard),
            SpaceKind::Eventual => self.shards.is_open(shard),
        };
        if !executes || self.stopping || self.lags_behind(&body) {
            return Err(Refusal::NotLeader);
        }
        self.bound_turn();
        long_work::expect(&self.config, long_work::keys_in(&body));
        if let Some((id, _)) = request.name {
            // An earlier attempt may still be waiting here, and must not execute too.
            self.forget_waiting(shard, id);
            if self.answer_repeated(request, id, &body)? {
                return Ok(());
            }
        }
        if self.is_recalled(&request) {
            self.give_back(request, ShardAnswer::Moved.encode());
            return Ok(());
        }
        if request.authority != self.redis_sync.authority().number
            && self.commands.changes_data(&body)
        {
            if request.authority > self.redis_sync.authority().number {
                // This node is behind the gateway and will catch up.
                return Err(Refusal::NotLeader);
            }
            self.hold_answer(request, 0, 0, replies::error(READ_ONLY));
            return Ok(());
        }
        if let Some(rules) = RuleCheck::local(&self.topology, &self.commands)
            && let ReplyTo::Peer { node, .. } = request.reply_to
            && let Err(text) = rules.of_peer(node).check_request(shard, &body)
        {
            self.hold_answer(request, 0, 0, replies::error(&text));
            return Ok(());
        }
        let number = || self.databases.numbers.number_of(self.shards.db.map().database_of(shard));
        if self.swapping.is_behind(request.swaps_known, number)
            && is_about_keys(&self.commands, &body)
        {
            self.notifier().number_events(None);
        }
        let map = self.shards.db.map();
        let refusal = match map.meta() {
            Some(meta) if meta == shard && !mutation::active(Mutation::SortReadsReserved) => {
                Some(RESERVED)
            }
            _ => self.swapping.fence(map.database_of(shard), request.swaps_known),
        };
        if let Some(text) = refusal.filter(|_| is_about_keys(&self.commands, &body)) {
            self.hold_answer(request, 0, 0, replies::error(text));
            return Ok(());
        }
        let refusal = match kind {
            SpaceKind::Strong => None,
            SpaceKind::Eventual => self.eventual_rejection(shard, &body),
        };
        if let Some(refusal) = refusal {
            self.hold_answer(request, 0, 0, replies::error(refusal));
            return Ok(());
        }
        // The keys of a request that waits behind its connection are checked when its turn comes.
        if !request.sender().is_some_and(|it| self.shards.replica(shard).waiting.has_sender(it)) {
            if self.needs_coordinator(&request, &body) {
                coordinator::enqueue(self, request, proto, body, BTreeSet::new());
                return Ok(());
            } else if !self.serve_or_redirect(request, proto, &body)?
                || self.refuse_discarded(request, &body)
            {
                return Ok(());
            }
        }
        if matches!(&body, Body::Change(change) if definition_commit::may_overtake(self, shard, change))
        {
            self.carry_out_request(request, proto, body);
        } else if let Some(body) = self.pass_locks(request, proto, body) {
            self.carry_out_request(request, proto, body);
        }
        Ok(())
    }

    /// Whether an earlier request of the same connection was returned, so that this one must not execute.
    #[inline]
    pub(crate) fn is_recalled(&mut self, request: &PendingRequest) -> bool {
        let Some(Sequence { client, place, .. }) = request.sequence else { return false };
        let (peer, replica) = (request.reply_to.peer(), self.shards.replica(request.shard));
        place == Place::Recalled
            || replica.recalled.contains_key(&(peer, client))
            || peer.is_none() && replica.gateway.is_recalled(client)
    }

    /// Whether a request needs other shards, or follows one of its connection that does.
    #[inline]
    fn needs_coordinator(&mut self, request: &PendingRequest, body: &Body) -> bool {
        let Some(sender) = request.sender() else { return matches!(body, Body::Transact { .. }) };
        match body {
            Body::Transact { .. } => true,
            _ if self.shards.replica(request.shard).coordinator.has_sender(sender) => true,
            Body::Command(args)
                if !self.commands.get(args.first()).is_some_and(Command::may_use_any_key) =>
            {
                false
            }
            _ => !body.commands().iter().all(|args| self.has_all_keys_for(request.shard, args)),
        }
    }

    /// Whether a shard has every key that a command may use beyond those that it names.
    fn has_all_keys_for(&mut self, shard: ShardId, args: &Args) -> bool {
        let Some(Command::Data(spec)) = self.commands.get(args.first()) else {
            return !definition_commit::is_stage(args);
        };
        if !has_key_patterns(&self.commands, args) {
            return true;
        }
        let mut shards = ShardList::new();
        self.shards_of(spec, &args.slices(), &mut shards);
        shards[..] == [shard] && self.shards.db.shard(shard).ownership().is_settled()
    }

    /// Refuses a write to a space that is being deleted. The caller has checked ownership, because ranges
    /// that have migrated take writes at their new shard.
    fn refuse_discarded(&mut self, request: PendingRequest, body: &Body) -> bool {
        let is_refused = self.topology.cluster_map().is_some_and(|map| map.discards(request.shard))
            && !matches!(body, Body::Part { .. })
            && self.commands.changes_data(body);
        if is_refused {
            self.hold_answer(request, 0, 0, replies::error(replies::BEING_DELETED));
        }
        is_refused
    }

    /// Executes a request that has passed the locks.
    pub(crate) fn carry_out_request(&mut self, request: PendingRequest, proto: Proto, body: Body) {
        if let Some(how) = request.cancelled {
            return self.answer_ended_wait(request, replies::cancelled(how, proto));
        }
        let shard = request.shard;
        if self.needs_coordinator(&request, &body) {
            return coordinator::enqueue(self, request, proto, body, BTreeSet::new());
        }
        match self.serve_or_redirect(request, proto, &body) {
            Ok(true) if request.sequence.is_some() && self.refuse_discarded(request, &body) => {
                return;
            }
            Ok(true) => {}
            // Its keys migrated while it waited for a lock.
            Ok(false) => return,
            Err(_) => return self.redirect_to_shard(request, shard),
        }
        let before = self.shards.db.change_for(request.author);
        let metered = meter::begin(&mut self.shards, &self.config, &request, &body, |visit| {
            self.commands.for_each_key(&body, visit);
        });
        self.serve_body(request, proto, body);
        meter::end(&mut self.shards, &self.config, metered);
        self.shards.db.change_for(before);
        if self.check_damage(shard) {
            // The next leader will execute the request.
            return;
        }
        // Run the jobs that this request unblocked before the next request.
        while let Some(job) = self.jobs.runnable.pop_front() {
            self.advance(job);
        }
    }

    fn serve_body(&mut self, request: PendingRequest, proto: Proto, body: Body) {
        let shard = request.shard;
        self.shards.prepare_tokens(shard, &body);
        match body {
            Body::Command(args) => self.serve_command(request, proto, &args),
            Body::Part { args, time, .. } => {
                let time = time.filter(|_| self.shards.is_held(shard));
                self.at_time(shard, time, |it| it.serve_command(request, proto, &args));
            }
            Body::Stale(read) => self.serve_command(request, proto, &read.args),
            Body::Probe => {
                self.stale_reader().subscribe(shard, request.reply_to);
                self.finish(
                    request,
                    Done { reply: b"+OK\r\n".to_vec(), changed: false, observed: 0 },
                );
            }
            Body::Exec { watched, commands } => {
                self.serve_exec(request, proto, Part { watched, commands });
            }
            Body::Watch(keys) => {
                let done = self.read_tokens(shard, &keys);
                self.finish(request, done);
            }
            Body::Open(session) => {
                self.shards.touch(&mut self.turn, shard);
                self.shards.db.shard(shard).open_session(session);
                let reply = b"+OK\r\n".to_vec();
                self.finish(request, Done { reply, changed: true, observed: 0 });
            }
            Body::Outcome(id) => {
                let done = self.report_outcome(shard, id);
                self.finish(request, done);
            }
            Body::Explain(of) => {
                let done = self.explain(shard, of);
                self.finish(request, done);
            }
            Body::Change(change) => {
                let done = self.membership().change_map(shard, &change);
                self.finish(request, done);
            }
            Body::Deliver(delivery) => {
                let done = self.migrator().take_delivery(shard, &delivery);
                self.finish(request, done);
            }
            Body::Look { keys, commands } => {
                let done = self.look(shard, proto, &keys, &commands);
                self.finish(request, done);
            }
            Body::Prepare { id, exec, time, part, .. } => {
                let done = self.prepare(request, proto, id, (exec, time), &part);
                self.finish(request, done);
            }
            Body::Decide { part, plan, replies, .. } => {
                match self.decide(request, proto, &part, &plan, replies) {
                    Ok(done) => self.finish(request, done),
                    Err(why) => self.refuse_part(request, why),
                }
            }
            Body::Fetch { id, hold, part } => {
                let done = self.fetch(request, proto, (id, hold), &part);
                // The release or the prepare that ends a hold proves that this replica still leads,
                // so a script's many rounds need no barrier each. A broken `WATCH` has no such proof.
                let is_confirmed_later = hold > Hold::Nothing && !part.commands.is_empty();
                if is_confirmed_later
                    && !done.changed
                    && matches!(ShardAnswer::decode(&done.reply), ShardAnswer::Looked(_))
                {
                    let seen = done.observed.min(self.shards.latest_index(shard));
                    self.hold_answer(request, seen, 0, done.reply);
                } else {
                    self.finish(request, done);
                }
            }
            Body::Release { id, is_timed, keeps_hold, keys } => {
                let done = self.validate_hold(shard, id, is_timed, &keys);
                if !keeps_hold {
                    self.release_hold(shard, id);
                }
                self.finish(request, done);
            }
            Body::Transact { .. } => unreachable!("the coordinator has taken it"),
            Body::Settle { id, committed } => self.settle(request, id, committed),
            Body::RequestState(id) => {
                let done = self.participant().report_decision(shard, id);
                self.finish(request, done);
            }
        }
    }

    fn serve_exec(&mut self, request: PendingRequest, proto: Proto, part: Part) {
        let Part { watched, commands } = part;
        if let Err(why) = self.check_commands(&commands) {
            let text = format!("EXECABORT Transaction discarded because of: {why}");
            return self.hold_answer(request, 0, 0, replies::error(&text));
        }
        self.expect_wanted(&request, commands.iter().map(Args::first));
        let done = self.run_transaction(request, proto, &watched, &commands);
        match (self.scripts.take_wanted(), done) {
            (Some(wanted), _) => {
                self.widen_script(request, proto, Body::Exec { watched, commands }, wanted);
            }
            (None, Ok(done)) => self.finish(request, done),
            (None, Err(failure)) => {
                self.refuse_part(request, replies::error(&abort_text(true, &failure)));
            }
        }
    }

    /// Drops blocked jobs and lock waiters with this request id.
    fn forget_waiting(&mut self, shard: ShardId, id: RequestId) {
        let same = |request: &PendingRequest| request.name.is_some_and(|(name, _)| name == id);
        self.jobs.jobs_of_requests(shard, same).into_iter().for_each(|job| self.cancel(job));
        self.participant().drop_waiters(shard, same);
    }

    /// Answers a request that was already executed or voided. Returns false for a new request.
    fn answer_repeated(
        &mut self,
        request: PendingRequest,
        id: RequestId,
        body: &Body,
    ) -> Result<bool, Refusal> {
        let transactions = matches!(body, Body::Decide { .. } | Body::Prepare { .. });
        let (index, reply) = match self.shards.db.shard(request.shard).request_state(id) {
            RequestState::New => return Ok(false),
            RequestState::NoSession => return Err(Refusal::NoSession),
            RequestState::Executed(index, Outcome::Reply(reply)) => (index, reply),
            RequestState::Executed(index, Outcome::NotKept) => {
                (index, lost_reply(&self.turn, request.shard, id))
            }
            // The transaction can retry with a new id.
            RequestState::Executed(index, Outcome::Void) if transactions => {
                (index, ShardAnswer::Busy.encode())
            }
            RequestState::Executed(_, Outcome::Void) => {
                // The request was either abandoned or needs a new id.
                self.turn.mark(RarePath::RequestVoid);
                let reply = match body {
                    Body::Transact { .. } => ShardAnswer::Moved.encode(),
                    _ => self.migrator().elsewhere(request.shard, body),
                };
                self.hold_behind_all(request, reply);
                return Ok(true);
            }
            // The preallocated id has aged out. Only the gateway knows whether it was sent before.
            RequestState::Forgotten if matches!(body, Body::Decide { .. }) => {
                return Err(Refusal::NoSession);
            }
            RequestState::Forgotten => {
                self.turn.mark(RarePath::RequestVoid);
                let id = self.turn.request_ids.format(request.shard, id);
                let text =
                    format!("UNKNOWN {id} the outcome of this command is no longer recorded");
                (0, replies::error(&text))
            }
        };
        self.turn.mark(RarePath::RequestRepeated);
        let read = self.shards.read_barrier(request.shard);
        self.hold_answer(request, index, read, reply);
        Ok(true)
    }

    fn serve_command(&mut self, request: PendingRequest, proto: Proto, kept: &Args) {
        let args = kept.slices();
        if args[0] == COPIES {
            return self.reply_replica_count(request, &args);
        } else if args[0] == SEEN {
            return self.reply_applied(request);
        } else if args[0] == CONFLICTS {
            return self.reply_conflicts(request, proto);
        }
        if args[0] == ARCHIVE {
            drop(args);
            let done = self.answer_archiver(request.shard, kept);
            return self.finish(request, done);
        }
        let Some(Command::Data(spec)) = self.commands.get(args[0]) else {
            return self.hold_answer(request, 0, 0, replies::error(UNKNOWN_COMMAND));
        };
        if spec.flags & flag::WRITE != 0
            && let Err(text) =
                self.check_writable(Command::Data(spec), args.iter().map(|arg| arg.len()).sum())
        {
            return self.hold_answer(request, 0, 0, replies::error(&text));
        }
        if spec.split == Split::Join {
            long_work::expect(
                &self.config,
                self.shards.db.shard(request.shard).keys() as usize / LISTED_PER_KEY,
            );
        }
        let caller = self.caller_of(&request);
        if spec.flags & flag::SCRIPT != 0 {
            self.expect_wanted(&request, std::iter::once(args[0]));
        }
        let mode = Mode { may_miss: true, ..Mode::default() };
        let (mut done, result) = self.try_in(request.shard, proto, spec, &args, mode, caller);
        if let Some(rules) = RuleCheck::local(&self.topology, &self.commands)
            && Command::Data(spec).lists_keys()
            && let Err(text) =
                rules.of_client(request.reply_to.peer()).check_listed(request.shard, &done.reply)
        {
            done.reply = replies::error(&text);
        }
        if let Some(wanted) = self.scripts.take_wanted() {
            return self.widen_script(request, proto, Body::Command(kept.clone()), wanted);
        } else if std::mem::take(&mut self.scripts.wants_data) {
            if let Some(body) = self.pass_locks(request, proto, Body::Command(kept.clone())) {
                self.serve_body(request, proto, body);
            }
            return self.wake_waiters(request.shard);
        } else if spec.is(flag::SCRIPT) && result.as_ref().is_err_and(Error::is_failure) {
            // `QUORATE OUTCOME` must not call an aborted script executed.
            return self.refuse_part(request, done.reply);
        }
        let Ok(Some(block)) = result else { return self.finish(request, done) };
        if done.changed {
            // Earlier waiters on the key see the change first.
            self.wake_waiters(request.shard);
        }
        let keys = keys_of(spec, &args);
        let work = Work::Command { command: Command::Data(spec), args: owned(&args, &block) };
        let job = self.jobs.new_job(Origin::PendingRequest(request), proto, work, &[request.shard]);
        self.block(job, keys, &block);
    }

    /// Returns the requesting client if it is connected to this node.
    fn caller_of(&mut self, request: &PendingRequest) -> Option<Caller> {
        let ReplyTo::Here(ticket) = request.reply_to else { return None };
        super::forwarding::caller(self.id, self.shards.gateway(request.shard).origin(ticket)?)
    }

    /// Retries a blocked request.
    pub(crate) fn run_request(&mut self, job: Job, request: PendingRequest) {
        let Some(mut job) = self.defer(request.shard, job) else { return };
        if let Some(how) = request.cancelled {
            let keys = job.keys.clone();
            self.unregister(&mut job);
            self.release_shards_of(&job.shards, job.id);
            self.answer_ended_wait(request, replies::cancelled(how, job.proto));
            // The element that woke it is for the next waiter.
            return keys.iter().for_each(|key| self.wake_waiters_for(request.shard, key));
        }
        let Work::Command { command: Command::Data(spec), args } = &job.work else {
            unreachable!("only commands wait")
        };
        let (spec, args) = (*spec, args.clone());
        let args = args.slices();
        let mode = Mode { retried: true, ..Mode::default() };
        let caller = self.caller_of(&request);
        let before = self.shards.db.change_for(request.author);
        let (done, block) = self.execute_in(request.shard, job.proto, spec, &args, mode, caller);
        self.shards.db.change_for(before);
        if let Some(block) = block {
            if let Work::Command { args: kept, .. } = &mut job.work {
                *kept = owned(&args, &block);
            }
            let (shards, id) = (job.shards.clone(), job.id);
            self.block(job, keys_of(spec, &args), &block);
            return self.release_shards_of(&shards, id);
        }
        self.participant().offer(request.shard, &job);
        self.unregister(&mut job);
        self.release_shards_of(&job.shards, job.id);
        self.finish(request, done);
        self.check_damage(request.shard);
    }

    /// Refuses a transaction that could not be made durable.
    pub(crate) fn check_commands(&self, commands: &[Args]) -> Result<(), ErrorReply> {
        let known = |args: &Args| Some((self.commands.get(args.first())?, args.len_bytes()));
        self.check_all_writable(commands.iter().filter_map(known))
    }

    fn run_transaction(
        &mut self,
        request: PendingRequest,
        proto: Proto,
        watched: &[(Vec<u8>, bool, u64)],
        commands: &[Args],
    ) -> Result<Done, Error> {
        let shard = request.shard;
        self.shards.touch(&mut self.turn, shard);
        let changed = self.has_watched_changed(shard, watched);
        let observed = self.shards.db.shard(shard).observed();
        let mut reply = Vec::new();
        if changed {
            Reply::new(&mut reply, proto).null_array();
            return Ok(Done { reply, changed: false, observed });
        }
        let (replies, done) = self.run_commands(shard, proto, commands)?;
        Reply::new(&mut reply, proto).array(commands.len());
        replies.iter().for_each(|answer| reply.extend_from_slice(answer));
        self.commit_with_reply(request, &reply)?;
        let read = if NodeGuard::ExecAwaitsCommit.is_on() { done.observed } else { 0 };
        Ok(Done { reply, observed: read.max(observed), ..done })
    }

    /// Commits the open atomic unit, or rolls it back if its reply cannot reach the client.
    pub(crate) fn commit_with_reply(
        &mut self,
        request: PendingRequest,
        reply: &[u8],
    ) -> Result<(), Error> {
        if matches!(request.reply_to, ReplyTo::Peer { .. })
            && reply.len() >= self.config.limits.peer_reply_bytes
        {
            self.unit.roll_back(&mut self.shards.db);
            return Err(Error::failure(replies::TOO_LONG));
        }
        self.commit_unit();
        Ok(())
    }

    /// Whether a key has changed since WATCH. The answer depends on what was read.
    pub(crate) fn has_watched_changed(
        &mut self,
        shard: ShardId,
        watched: &[(Vec<u8>, bool, u64)],
    ) -> bool {
        watched.iter().any(|(key, live, token)| {
            self.shards.db.shard(shard).token(key).unwrap_or_default() != (*live, *token)
        })
    }

    /// Executes commands as an atomic unit, which the caller must close unless this fails. Returns
    /// their replies and the combined result.
    pub(crate) fn run_commands(
        &mut self,
        shard: ShardId,
        proto: Proto,
        commands: &[Args],
    ) -> Result<(Vec<Vec<u8>>, Done), Error> {
        self.unit.begin();
        self.unit.enlist(&mut self.shards.db, shard);
        self.run_in_unit(shard, proto, commands)
            .inspect_err(|_| self.unit.roll_back(&mut self.shards.db))
    }

    fn run_in_unit(
        &mut self,
        shard: ShardId,
        proto: Proto,
        commands: &[Args],
    ) -> Result<(Vec<Vec<u8>>, Done), Error> {
        let mut all = Done { reply: Vec::new(), changed: false, observed: 0 };
        let mut replies = Vec::with_capacity(commands.len());
        let start = self.turn.changed_bytes;
        let mut conn = None;
        for args in commands {
            long_work::note_progress(&self.config, replies.len());
            let args = args.slices();
            match self.commands.get(args[0]).ok_or(Error::failure(UNKNOWN_COMMAND))? {
                Command::Data(spec) => {
                    if spec.flags & flag::WRITES != 0
                        && self.turn.changed_bytes - start >= self.config.limits.transaction_bytes
                    {
                        return Err(TRANSACTION_TOO_LARGE);
                    }
                    let mode = Mode { in_transaction: true, ..Mode::default() };
                    let (done, result) = self.try_in(shard, proto, spec, &args, mode, None);
                    if let Some(failure) = result.err().filter(Error::is_failure) {
                        return Err(failure);
                    }
                    replies.push(done.reply);
                    all.changed |= done.changed;
                    all.observed = all.observed.max(done.observed);
                }
                Command::Server(spec) => {
                    let conn = conn.get_or_insert_with(|| {
                        let mut conn = Box::new(Conn::new(
                            NO_CONN,
                            String::new(),
                            String::new(),
                            self.turn.now.mono,
                        ));
                        (conn.proto, conn.in_exec) = (proto, true);
                        conn
                    });
                    if spec.channels == Channels::Published {
                        conn.reply().int(self.publish_at_commit(spec, &args));
                    } else {
                        self.run_server_command(conn, spec, &args);
                    }
                    replies.push(conn.output.take(|_| Index::MAX));
                }
            }
        }
        Ok((replies, all))
    }

    pub(crate) fn read_tokens(&mut self, shard: ShardId, keys: &Args) -> Done {
        self.shards.touch(&mut self.turn, shard);
        long_work::expect(&self.config, keys.count());
        let mut reply = ShardAnswer::Tokens(&[]).encode();
        for key in keys.slices() {
            match self.shards.db.shard(shard).token(key) {
                Ok((live, token)) => {
                    reply.push(u8::from(live));
                    put_varint(&mut reply, token);
                }
                Err(problem) => {
                    reply = replies::error(&Error::from(problem).to_string());
                    break;
                }
            }
        }
        Done { reply, changed: false, observed: self.shards.db.shard(shard).observed() }
    }

    /// Reports a request's outcome. An unexecuted request is voided so that it cannot execute
    /// later.
    fn report_outcome(&mut self, shard: ShardId, id: RequestId) -> Done {
        self.forget_waiting(shard, id);
        self.shards.touch(&mut self.turn, shard);
        let keyspace = self.shards.db.shard(shard);
        let mut done = Done { reply: Vec::new(), changed: false, observed: 0 };
        done.reply = match keyspace.request_state(id) {
            RequestState::Executed(index, outcome) => {
                done.observed = index;
                self.turn.mark(RarePath::OutcomeExecuted);
                match outcome {
                    Outcome::Reply(answer) if NewDefinitions::is_tagged(&answer) => {
                        functions::outcome_of_change(&self.functions.known, &answer)
                    }
                    Outcome::Reply(answer)
                        if ShardAnswer::decode(&answer) == ShardAnswer::Moved =>
                    {
                        replies::not_executed()
                    }
                    Outcome::Reply(reply) => replies::executed(&reply),
                    Outcome::NotKept => replies::executed(&lost_reply(&self.turn, shard, id)),
                    Outcome::Void => replies::not_executed(),
                }
            }
            RequestState::New => {
                keyspace.void_request(id);
                done.changed = true;
                self.turn.mark(RarePath::OutcomeVoid);
                replies::not_executed()
            }
            RequestState::NoSession | RequestState::Forgotten => replies::forgotten(),
        };
        done
    }

    /// Records a request as executed, and holds its reply until it is safe to send.
    pub(crate) fn finish(&mut self, request: PendingRequest, done: Done) {
        let shard = request.shard;
        let Done { reply, mut changed, observed } = done;
        if let Some((id, floor)) = request.name {
            // Record no-op writes too: a retry after later commands of the connection could have an
            // effect.
            self.shards.db.shard(shard).request_executed(id, floor, &reply);
            changed = true;
        }
        if !changed {
            let read =
                if NodeGuard::ReadBarrier.is_on() { self.shards.read_barrier(shard) } else { 0 };
            let is_hasty = mutation::active(Mutation::AnswerUncommitted);
            let seen = if is_hasty { 0 } else { observed.min(self.shards.latest_index(shard)) };
            return self.hold_answer(request, seen, read, reply);
        }
        self.hold_changed(request, reply);
        self.wake_waiters(shard);
    }

    /// Holds a reply until the current batch commits. If the batch is empty, the reply waits like a
    /// read.
    pub(crate) fn hold_changed(&mut self, request: PendingRequest, reply: Vec<u8>) {
        let shard = request.shard;
        let read = if self.shards.has_changes(shard) { 0 } else { self.shards.read_barrier(shard) };
        self.hold_answer(request, self.shards.latest_index(shard), read, reply);
    }

    /// Sends a reply once `index` is committed and the read barrier `read` has passed.
    pub(crate) fn hold_answer(
        &mut self,
        request: PendingRequest,
        index: Index,
        read: u64,
        reply: Vec<u8>,
    ) {
        let commit = self.shards.commits[request.shard as usize];
        let replica = self.shards.replica(request.shard);
        let index = request.sequence.map_or(index, |it| replica.held.keep_order(it, index));
        let recalled = request.sender().filter(|_| ShardAnswer::decode(&reply).is_returned());
        replica.recalled.extend(recalled.map(|sender| (sender, request.reply_to.ticket())));
        if let Some((to, reply)) =
            replica.held.hold(commit, (read, index), (request.reply_to, reply))
        {
            self.answer_gateway(request.shard, to, reply);
        }
        if let Some(sender) = recalled {
            self.recall_waiters(&request, sender);
        }
    }

    /// Sends the held replies that are ready.
    pub(crate) fn release_answers(&mut self, shard: ShardId) {
        let commit = self.shards.commits[shard as usize];
        for (to, reply) in self.shards.replica(shard).held.release(commit) {
            self.answer_gateway(shard, to, reply);
        }
    }

    pub(crate) fn answer_gateway(&mut self, shard: ShardId, reply_to: ReplyTo, reply: Vec<u8>) {
        match reply_to {
            ReplyTo::Here(ticket) => {
                match self.shards.kind(shard) {
                    SpaceKind::Strong if self.shards.replica(shard).stale.is_active() => {
                        let position = self.stale_reader().position(shard);
                        self.stale_reader().on_answer(shard, (ticket, &reply), Some(position));
                    }
                    SpaceKind::Strong => {}
                    SpaceKind::Eventual => {
                        self.shards.eventual_mut(shard).note_local_answer(self.links.node);
                    }
                }
                self.answered(shard, ticket, reply);
            }
            ReplyTo::Peer { node, link, ticket } => {
                if self.links.session(node) == Some(link) {
                    self.replicator().send_seen(shard, node, link);
                    let fits = reply.len() < self.config.limits.peer_reply_bytes;
                    let reply = if fits { reply } else { replies::error(replies::TOO_LONG) };
                    let message =
                        self.stale_reader().answer_message(shard, (node, link), ticket, reply);
                    self.links.post_in_order(node, Address::Shard(shard), message);
                }
            }
        }
    }

    /// Holds a reply until the shard's latest entry commits.
    pub(crate) fn hold_behind_all(&mut self, request: PendingRequest, reply: Vec<u8>) {
        self.hold_answer(request, self.shards.latest_index(request.shard), 0, reply);
    }

    /// Answers a waiting request that timed out or was cancelled. The reply is committed, so that a
    /// retry at another leader cannot pop an element for it.
    pub(crate) fn answer_ended_wait(&mut self, request: PendingRequest, reply: Vec<u8>) {
        self.shards.touch(&mut self.turn, request.shard);
        self.finish(request, Done { reply, changed: false, observed: 0 });
    }

    /// Drops the waiting requests of a disconnected node.
    pub(crate) fn stop_requests_of(&mut self, shard: ShardId, gone: NodeId) {
        let by = |request: &PendingRequest| matches!(request.reply_to, ReplyTo::Peer { node, .. } if node == gone);
        self.jobs.jobs_of_requests(shard, by).into_iter().for_each(|job| self.cancel(job));
        self.participant().drop_waiters(shard, by);
        coordinator::cancel(self, shard, |it| it.peer() == Some(gone), Cancel::Gone);
        let replica = self.shards.replica(shard);
        replica.recalled.retain(|(peer, _), _| *peer != Some(gone));
        if replica.holds.release_node(gone) {
            replica.waiting.wake();
        }
    }

    /// Cancels a waiting request on behalf of its gateway.
    pub(crate) fn on_cancel(&mut self, shard: ShardId, from: NodeId, of: u64, how: Cancel) {
        let here = from == self.links.node;
        let by = |reply_to: &ReplyTo| match *reply_to {
            ReplyTo::Here(ticket) => here && ticket == of,
            ReplyTo::Peer { node, ticket, .. } => node == from && ticket == of,
        };
        let (peer, replica) = ((!here).then_some(from), self.shards.replica(shard));
        let recalled = replica.recalled.len();
        replica.recalled.retain(|sender, ticket| (sender.0, *ticket) != (peer, of));
        if replica.recalled.len() < recalled {
            return;
        }
        self.shards.mark_ready(shard);
        coordinator::cancel(self, shard, by, how);
        self.cancel_waiters(shard, by, how);
        self.withdraw_offers(shard, by);
        for job in self.jobs.jobs_of_requests(shard, |request| by(&request.reply_to)) {
            if let Some(Job { origin: Origin::PendingRequest(request), .. }) =
                self.jobs.by_id.get_mut(&job)
            {
                request.cancelled = Some(how);
            }
            match how {
                Cancel::Gone => self.cancel(job),
                Cancel::TimeOut => self.give_up(job, None),
                Cancel::Error => self.give_up(job, Some(replies::UNBLOCKED)),
            }
        }
    }

    /// Proposes the turn's changes so far, to bound the size of a frame.
    pub(crate) fn divide_turn(&mut self) {
        let begun = std::mem::take(&mut self.turn.touched);
        for &shard in &begun {
            self.proposer().propose_one(shard);
        }
        for shard in begun {
            self.drain(shard);
        }
        self.turn.changed_bytes = 0;
        self.submit_replicas();
    }
}

/// Whether a request reads or writes keys on behalf of a client.
fn is_about_keys(commands: &Commands, body: &Body) -> bool {
    match body {
        Body::Command(args) | Body::Part { args, .. } => {
            matches!(commands.get(args.first()), Some(Command::Data(_)))
        }
        Body::Prepare { part, .. } => {
            !matches!(&part.commands[..], [only] if definition_commit::is_lock(only))
                || !part.watched.is_empty()
        }
        Body::Exec { .. }
        | Body::Watch(_)
        | Body::Stale(_)
        | Body::Probe
        | Body::Look { .. }
        | Body::Transact { .. }
        | Body::Fetch { .. }
        | Body::Decide { .. } => true,
        Body::Open(_)
        | Body::Outcome(_)
        | Body::Explain(_)
        | Body::Change(_)
        | Body::Deliver(_)
        | Body::Settle { .. }
        | Body::Release { .. }
        | Body::RequestState(_) => false,
    }
}

fn lost_reply(turn: &Turn, shard: ShardId, id: RequestId) -> Vec<u8> {
    let id = turn.request_ids.format(shard, id);
    replies::error(&format!(
        "UNKNOWN {id} the command was executed; its reply was too long to keep, or was purged"
    ))
}
