//! Tracks this node's requests for one shard until they are answered.
//!
//! Requests go to the shard's leader, local or remote, in arrival order. After a rejection, a
//! broken link or a leader change, all unanswered requests are resent in order as a new *round*. A
//! leader that rejects one request rejects the rest of its round, so pipelines execute in order.
//!
//! A read whose reply was lost gets `TRYAGAIN` if a later write of its connection has executed,
//! because a retry would observe that write. The leader checks that for an ordered read. For any
//! other, it is enough that the write was sent.
//!
//! A transient error such as `MISCONF` is not recorded and covers only one attempt. A write with
//! another attempt outstanding gets `UNKNOWN` instead.
//!
//! Each write has a request id (`quorate_data::requests`), so it executes at most once. Ids belong
//! to a session, which a log entry opens before the first write. Every request waits for a leader
//! until its timeout, also without a majority. Then a request that was
//! never sent gets `NOQUORUM` and will never execute. A write that was sent gets `UNKNOWN`, and its
//! session is abandoned so that the shard retains the outcome.
//!
//! ```text
//!              ┌── unsent ──▶ in flight ──▶ answered
//!  request ────┤     ▲            │
//!              │     └─ new round ┘
//!              └── timeout: NOQUORUM, UNKNOWN
//! ```
//!
//! # Interface
//!
//! The gateway knows nothing of leadership, transport or execution. The worker
//! (`forwarding.rs`) sets the target ([`Gateway::aim`]), pulls requests to send
//! ([`Gateway::next`]) and reports the results. Replies to clients are left in the [`Turn`].

pub mod cancellation;
pub mod client_counts;
pub mod progress;
pub mod returns;
pub mod sent_scripts;
pub mod sessions;
#[cfg(test)]
mod tests;

use crate::gateway::client_counts::ClientCounts;
use crate::gateway::progress::Progress;
use crate::gateway::sessions::Sessions;
use quorate_base::ids::NodeId;
use quorate_base::mutation::{Mutation, active};
use quorate_base::rare::RarePath;
use quorate_base::{Index, Millis, ShardId, SpaceId};
use quorate_data::requests::RequestId;
use quorate_data::{Spec, timeout};
use quorate_node_context::turn::Turn;
use quorate_node_executor::timeouts::{REQUEST_MS, extra_timeout_ms};
use quorate_node_replica::eventual::nearest::Target;
use quorate_protocol::blocking::with_position;
use quorate_protocol::blocking::{Cancellation, shorten_timeout};
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::{Ordering, Returned};
use quorate_protocol::peer::answer::{OFFER_MS, ShardAnswer};
use quorate_protocol::peer::message::{Body, Place, Refusal, Request, STEPPED_DOWN, Sequence};
use quorate_protocol::replies::{error, is_transient_rejection, no_quorum, unknown};
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_resp::Proto;
use std::collections::{BTreeMap, VecDeque};

/// Timeout for delivering migrated keys; long, because no client waits and a restart is costly.
/// At the bound: the migration restarts.
const DELIVERY_MS: Millis = 30_000;

/// The minimum interval between deadline extensions for a long transfer.
pub(crate) const GOES_ON_MS: Millis = 200;

/// Rounds in which progress extends a request's deadline, since a long transfer starts over in each.
/// At the bound: the request times out.
const EXTENDED_ROUNDS_MAX: u8 = 3;

/// Backoff after a rejected round, unless the leader changes.
const RETRY_MS: Millis = 20;

/// Later writes whose ids a resent read carries. They execute in order, so the first would do, were it
/// not for those that a full disk refuses without a record.
/// At the bound: the later ones are not checked.
const LATER_WRITES_MAX: usize = 16;

/// Pending requests for one shard at one node; a client has up to about a thousand.
/// At the bound: `NOQUORUM`.
const REQUESTS_MAX: usize = 1 << 18;

/// The requests of one shard at this node.
#[derive(Default)]
pub struct Gateway {
    requests: BTreeMap<u64, Pending>,
    /// Those that must not wait at their leader.
    cancelled: BTreeMap<u64, Cancellation>,
    /// How many of them are reads.
    reads: usize,
    /// How many each client has; kept only while bounded reads need it.
    by_client: Option<ClientCounts>,
    /// The clients whose ordered requests are being returned, each with the first such origin and ticket.
    recalled: BTreeMap<ConnId, (Origin, u64)>,
    last_ticket: u64,
    /// The first ticket that has not gone out in this round.
    unsent: u64,
    target: Option<Target>,
    round: u64,
    sessions: Sessions,
    progress: Progress,
    /// Recent wake-ups of multi-shard waiters: the offer's expiry, the origin and the ticket.
    woken: VecDeque<(Millis, Origin, u64)>,
    /// The earliest delivery deadline, kept separately because it is not in ticket order.
    delivery_deadline: Option<Millis>,
    /// The end of the backoff after a rejection.
    refused_until: Option<Millis>,
    went_on_at: Millis,
    /// What distance adds to [`REQUEST_MS`].
    extra_ms: Millis,
}

/// How long after its arrival an `XREAD … $` without a reported position is sent as it is.
/// At the bound: it gets `UNBLOCKED` if its streams have changed, since it would skip those entries.
const POSITION_MS: Millis = 250;

/// A request that has come in.
pub(crate) struct NewRequest {
    pub(crate) origin: Origin,
    pub(crate) proto: Proto,
    pub(crate) body: Body,
    /// A preallocated request id.
    pub(crate) id: Option<RequestId>,
    /// The number of the write authority known to this node (`node-admin/src/redis_sync.rs`).
    pub(crate) authority: u64,
    /// See [`PendingRequest`](quorate_protocol::request::PendingRequest).
    pub(crate) swaps_known: u64,
    pub(crate) writes: bool,
    pub(crate) blocks: bool,
    /// It publishes messages without having a request id, so it must not be sent twice.
    pub(crate) publishes: bool,
    /// The command, if it is a single one.
    pub(crate) spec: Option<&'static Spec>,
    /// The space in whose traffic it counts, if it is a client's.
    pub(crate) space: Option<SpaceId>,
    pub(crate) ordering: Option<Ordering>,
    /// The shard's commit index, as far as this node knows it.
    pub(crate) committed: Index,
}

/// The ticket and target of a blocked request to cancel at its leader.
pub(crate) type Unwanted = (u64, Option<Target>);

struct Pending {
    origin: Origin,
    proto: Proto,
    body: Body,
    writes: bool,
    blocks: bool,
    publishes: bool,
    spec: Option<&'static Spec>,
    space: Option<SpaceId>,
    /// Set for an ordered request.
    place: Option<Place>,
    is_guest: bool,
    came_us: u64,
    committed_at_arrival: Index,
    id: Option<RequestId>,
    authority: u64,
    swaps_known: u64,
    /// The number of attempts, and the target of the last.
    sent: u32,
    at: Option<Target>,
    /// Attempts that were not rejected and so may execute.
    under_way: u32,
    /// A later write of the same connection was answered before this read.
    overtaken: bool,
    /// When a node first refused it for not being the leader.
    refused_at: Option<Millis>,
    /// `None` while the request is blocked at the leader.
    deadline: Option<Millis>,
    /// In how many earlier rounds progress has extended the deadline, and whether in this one.
    extended_rounds: u8,
    is_extended: bool,
    /// The start of the command's own timeout.
    since: Millis,
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gateway").field("requests", &self.requests.len()).finish_non_exhaustive()
    }
}

impl Gateway {
    // --- requests come in --------------------------------------------------------------------

    /// Fits the timeout of all requests to the longest round trip in the cluster.
    pub(crate) fn set_distance(&mut self, round_trip_ms: Millis) {
        self.extra_ms = extra_timeout_ms(round_trip_ms);
    }

    /// Queues a request. If the queue is full, replies with an error and returns false.
    pub(crate) fn admit(&mut self, turn: &mut Turn, new: NewRequest) -> bool {
        let NewRequest {
            origin,
            proto,
            body,
            id,
            authority,
            swaps_known,
            writes,
            blocks,
            publishes,
            spec,
            space,
            ordering,
            committed,
        } = new;
        let place = ordering.map(|ordering| self.place_of(origin, ordering));
        if place == Some(Place::Recalled) {
            turn.returned.push(Returned {
                origin,
                proto,
                body,
                answer: ShardAnswer::Moved.encode(),
            });
            return false;
        }
        // A probe must get the ticket that was noted for it, and there is only one at a time.
        if self.requests.len() >= REQUESTS_MAX && body != Body::Probe {
            let reply = no_quorum("too many requests are pending for this shard at this node");
            turn.replies.push((origin, reply));
            return false;
        }
        let now = turn.now.mono;
        let is_delivery = matches!(body, Body::Deliver(_));
        let deadline = now + if is_delivery { DELIVERY_MS } else { REQUEST_MS };
        if is_delivery {
            self.delivery_deadline.get_or_insert(deadline);
        }
        self.reads += usize::from(!writes);
        if let Some(counts) = &mut self.by_client {
            counts.add(origin);
        }
        let ticket = self.ticket();
        let pending = Pending {
            origin,
            proto,
            body,
            writes,
            blocks,
            publishes,
            spec,
            space,
            place,
            is_guest: ordering.is_some_and(|ordering| ordering.is_guest),
            came_us: turn.now.mono_us,
            committed_at_arrival: committed,
            id,
            authority,
            swaps_known,
            sent: 0,
            at: None,
            under_way: 0,
            overtaken: false,
            refused_at: None,
            deadline: Some(deadline),
            extended_rounds: 0,
            is_extended: false,
            since: now,
        };
        self.requests.insert(ticket, pending);
        true
    }

    fn ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    // --- requests go out ---------------------------------------------------------------------

    /// Sets the target to the reachable `leader`, starting a new round if it changed. Returns the
    /// target, or `None` during a backoff.
    pub(crate) fn aim(&mut self, turn: &mut Turn, leader: Option<Target>) -> Option<Target> {
        let now = turn.now.mono;
        self.refused_until = self.refused_until.filter(|at| now < *at);
        let target = leader.filter(|_| self.refused_until.is_none());
        if target != self.target {
            if self.target.is_some() {
                turn.mark(RarePath::RequestsMoved);
            }
            self.rewind(now);
            self.target = target;
        }
        target
    }

    /// Clears the backoff, for example after a leader change.
    pub(crate) fn clear_backoff(&mut self) {
        self.refused_until = None;
    }

    /// Starts a new round that resends all unanswered requests, each with a deadline.
    pub fn rewind(&mut self, now: Millis) {
        for request in self.requests.values_mut() {
            let rounds =
                request.extended_rounds + u8::from(std::mem::take(&mut request.is_extended));
            request.extended_rounds = if request.deadline.is_some() { rounds } else { 0 };
            request.deadline.get_or_insert(now + REQUEST_MS);
        }
        self.unsent = 0;
        self.round += 1;
        self.target = None;
        self.sessions.leave_unopened();
    }

    /// Returns the next request for `target`, or `None` if all are in flight or the target has
    /// changed. Sending pauses while a session is being opened.
    pub(crate) fn next(&mut self, turn: &mut Turn, target: Target) -> Option<Request> {
        loop {
            let (&ticket, request) = self.requests.range(self.unsent..).next()?;
            if self.target != Some(target) {
                // The previous request was rejected synchronously.
                return None;
            }
            if request.writes && request.id.is_none() {
                let (fresh, now) = (turn.prng.next_u64(), turn.now.mono);
                let waits = request.blocks;
                let Some(id) = self.sessions.name(waits, now) else {
                    return self.open_session(waits, fresh, now);
                };
                self.requests.get_mut(&ticket).expect("it was just seen").id = Some(id);
            }
            self.unsent = ticket + 1;
            let later_writes = self.writes_sent_after_read(ticket);
            let request = self.requests.get_mut(&ticket).expect("it was just seen");
            if request.may_have_published() {
                self.conclude(turn, ticket, publication_unknown());
                continue;
            }
            let is_in_doubt = request.place.is_none() && !later_writes.is_empty();
            if request.overtaken && request.sent > 0 || is_in_doubt {
                turn.mark(RarePath::ReadOvertaken);
                self.conclude(turn, ticket, overtaken());
                continue;
            }
            let is_late = turn.now.mono > request.came_us / 1_000 + POSITION_MS;
            let unchanged_since =
                (is_late && request.is_from_now()).then_some(request.committed_at_arrival);
            (request.sent, request.at) = (request.sent + 1, Some(target));
            request.under_way += 1;
            if request.blocks {
                request.deadline.take_if(|_| !self.cancelled.contains_key(&ticket));
                request.count_wait(turn.now.mono);
            }
            let (proto, body) = (request.proto, request.body.clone());
            let (authority, swaps_known) = (request.authority, request.swaps_known);
            let name = request.id.map(|id| (id, self.sessions.floor(id)));
            let client = request.origin.client();
            let sequence =
                client.zip(request.place).map(|(client, place)| Sequence { client, place });
            let (author, on_behalf_of) = match request.origin {
                Origin::InternalRequest {
                    internal: InternalRequest::Batch { clients, .. },
                    ..
                } => (clients.author, Some(clients.node)),
                _ => (client, None),
            };
            let round = self.round;
            return Some(Request {
                ticket,
                round,
                name,
                author,
                authority,
                swaps_known,
                sequence,
                on_behalf_of,
                has_digests: false,
                later_writes,
                term: 0,
                unchanged_since,
                proto,
                body,
            });
        }
    }

    /// Returns a request that opens session `fresh`, unless one is in flight.
    fn open_session(&mut self, waits: bool, fresh: u64, now: Millis) -> Option<Request> {
        let ticket = self.ticket();
        let session = self.sessions.begin(waits, fresh, ticket, now)?;
        Some(self.open(session, ticket))
    }

    fn open(&self, session: u64, ticket: u64) -> Request {
        let (proto, body) = (Proto::Resp2, Body::Open(session));
        let round = self.round;
        Request {
            ticket,
            round,
            name: None,
            author: None,
            authority: 0,
            swaps_known: 0,
            sequence: None,
            on_behalf_of: None,
            has_digests: false,
            later_writes: Vec::new(),
            term: 0,
            unchanged_since: None,
            proto,
            body,
        }
    }

    /// Returns a keepalive for the session of blocking commands, if one is due.
    pub(crate) fn refresh(&mut self, now: Millis) -> Option<(Target, Request)> {
        let (session, target) = (self.sessions.refresh(now)?, self.target?);
        let ticket = self.ticket();
        Some((target, self.open(session, ticket)))
    }

    /// Preallocates a request id. Returns `None` until a session is open.
    pub(crate) fn name_ahead(&mut self, now: Millis) -> Option<RequestId> {
        self.sessions.name(false, now)
    }

    /// Releases a request id that will not be sent again.
    pub(crate) fn drop_name(&mut self, id: RequestId) {
        self.sessions.conclude(id);
    }

    // --- answers come back -------------------------------------------------------------------

    /// Marks a session as open and returns true if `ticket` was its opening request.
    pub(crate) fn on_opened(&mut self, ticket: u64) -> bool {
        self.sessions.opened(ticket)
    }

    /// Handles a leader's reply.
    pub(crate) fn on_answer(
        &mut self,
        turn: &mut Turn,
        shard: ShardId,
        ticket: u64,
        mut reply: Vec<u8>,
    ) {
        self.progress.note(ticket, turn.now.mono, REQUEST_MS + self.extra_ms);
        if is_transient_rejection(&reply)
            && let Some(Pending { id: Some(id), under_way: 2.., .. }) = self.requests.get(&ticket)
        {
            turn.mark(RarePath::OutcomeUnknown);
            self.sessions.leave(id.session);
            reply = unknown(&turn.request_ids, shard, *id);
        }
        self.conclude(turn, ticket, reply);
    }

    /// Makes a blocked `XREAD` continue from these ids at any later leader, and tells its client's worker.
    pub(crate) fn on_position(&mut self, turn: &mut Turn, ticket: u64, ids: &[u8]) {
        if let Some(request) = self.requests.get_mut(&ticket).filter(|it| it.awaits_position())
            && let Body::Command(command) = &mut request.body
        {
            *command = with_position(command, ids);
            turn.mark(RarePath::PlaceKept);
            let client = request.origin.reply_id().map(|_| request.origin);
            turn.replies.extend(client.map(|it| (it, ShardAnswer::Position(ids).encode())));
        }
    }

    /// Removes a request and queues its final reply.
    pub(crate) fn conclude(&mut self, turn: &mut Turn, ticket: u64, reply: Vec<u8>) {
        let Some(request) = self.remove(ticket) else { return };
        if let Some(space) = request.space {
            let took_us = turn.latest.mono_us.saturating_sub(request.came_us);
            let is_timed = request.writes && !request.blocks;
            turn.traffic.count(space, &reply, is_timed.then_some(took_us));
        }
        let (now, origin) = (turn.now.mono, request.origin);
        if matches!(
            origin,
            Origin::InternalRequest { internal: InternalRequest::Awaited { .. }, .. }
        ) {
            while self.woken.pop_front_if(|(until, ..)| *until <= now).is_some() {}
            self.woken.push_back((now + OFFER_MS, origin, ticket));
        }
        turn.replies.push((origin, reply));
    }

    /// Handles a rejection by node `from`, or by this node (`None`). Returns false if it is stale.
    pub(crate) fn on_refused(
        &mut self,
        turn: &mut Turn,
        from: Option<NodeId>,
        shard: ShardId,
        (round, ticket): (u64, u64),
        why: Refusal,
    ) -> bool {
        let current = match self.target {
            Some(Target::Here) => from.is_none(),
            Some(Target::Peer { node, .. }) => from == Some(node),
            None => false,
        };
        if !current || round != self.round {
            return false;
        }
        if ticket != STEPPED_DOWN {
            for (_, request) in self.requests.range_mut(ticket..self.unsent.max(ticket)) {
                request.under_way = request.under_way.saturating_sub(1);
            }
        }
        match why {
            Refusal::NotLeader => {
                if let Some(request) = self.requests.get_mut(&ticket) {
                    request.note_refusal(turn.now.mono, self.extra_ms);
                }
                self.rewind(turn.now.mono);
                self.refused_until = Some(turn.now.mono + RETRY_MS);
                turn.mark(RarePath::RequestRefused);
            }
            Refusal::NoSession => self.lose_session(turn, shard, ticket),
        }
        true
    }

    /// Handles an expired session; the leader has skipped this request and the rest of the round.
    /// Requests sent only once are retried with new ids, and the others get `UNKNOWN`. Earlier
    /// requests remain in flight.
    fn lose_session(&mut self, turn: &mut Turn, shard: ShardId, ticket: u64) {
        turn.mark(RarePath::SessionDropped);
        let lost = self.requests.get(&ticket).and_then(|request| request.id);
        let lost = lost.map(|id| id.session);
        lost.into_iter().for_each(|session| self.sessions.leave(session));
        // A request to open a session may have been skipped too.
        self.sessions.leave_unopened();
        let mut ended = Vec::new();
        for (&ticket, request) in self.requests.range_mut(ticket..self.unsent.max(ticket)) {
            request.sent = request.sent.saturating_sub(1);
            let Some(id) = request.id.filter(|id| Some(id.session) == lost) else { continue };
            if request.sent > 0 {
                ended.push((ticket, unknown(&turn.request_ids, shard, id)));
            } else if matches!(request.body, Body::Decide { .. }) {
                // The id cannot change: the participants know the transaction by it.
                ended.push((ticket, ShardAnswer::Busy.encode()));
            } else {
                request.id = None;
            }
        }
        self.unsent = self.unsent.min(ticket);
        self.round += 1;
        ended.into_iter().for_each(|(ticket, reply)| self.conclude(turn, ticket, reply));
    }

    // --- requests end without an answer ------------------------------------------------------

    /// Returns the time of the next timeout or retry.
    pub fn deadline(&self) -> Option<Millis> {
        let mut clients = self.requests.iter().filter(|(_, request)| !request.is_delivery());
        let due = clients.find_map(|(&ticket, request)| self.due(ticket, request));
        let retry = self.refused_until.filter(|_| !self.requests.is_empty());
        [due, retry, self.delivery_deadline, self.sessions.refresh_at()].into_iter().flatten().min()
    }

    /// Extends all deadlines because a long transfer for this shard is progressing.
    pub fn goes_on(&mut self, now: Millis) {
        if now < self.went_on_at + GOES_ON_MS {
            return;
        }
        self.went_on_at = now;
        for request in
            self.requests.values_mut().filter(|it| it.extended_rounds < EXTENDED_ROUNDS_MAX)
        {
            request.deadline = request.deadline.map(|at| at.max(now + REQUEST_MS));
            request.is_extended = self.target.is_some();
        }
    }

    /// Returns when a request times out, unless an earlier one is answered first.
    fn due(&self, ticket: u64, request: &Pending) -> Option<Millis> {
        let deadline = request.deadline?;
        if request.is_delivery() {
            return Some(deadline);
        }
        let answered = self.progress.before(ticket);
        Some(answered.map_or(deadline, |at| deadline.max(at + REQUEST_MS)) + self.extra_ms)
    }

    /// Fails expired requests. Returns those to cancel at the leader.
    pub(crate) fn give_up_late(&mut self, turn: &mut Turn, shard: ShardId) -> Vec<Unwanted> {
        let now = turn.now.mono;
        let is_late = |(ticket, request): &(&u64, &Pending)| {
            self.due(**ticket, request).is_some_and(|at| at <= now)
        };
        let late: Vec<u64> =
            self.requests.iter().filter(is_late).map(|(ticket, _)| *ticket).collect();
        let mut unwanted = Vec::new();
        for ticket in late {
            let request = &self.requests[&ticket];
            // An ordered request would hold up its client's next ones there.
            if request.waits_at_leader() || request.place.is_some() && request.sent > 0 {
                unwanted.push((ticket, request.at));
            }
            self.give_up(turn, shard, ticket);
        }
        if self.delivery_deadline.is_some_and(|at| at <= now) {
            let deliveries = self.requests.values().filter(|request| request.is_delivery());
            self.delivery_deadline = deliveries.filter_map(|request| request.deadline).min();
        }
        unwanted
    }

    /// Fails a request that no leader has answered.
    fn give_up(&mut self, turn: &mut Turn, shard: ShardId, ticket: u64) {
        let request = &self.requests[&ticket];
        match request.id {
            Some(id) if request.was_sent() => {
                turn.mark(RarePath::OutcomeUnknown);
                // In an active session, the shard would drop the outcome once later requests are
                // answered.
                self.sessions.leave(id.session);
                let reply = unknown(&turn.request_ids, shard, id);
                self.conclude(turn, ticket, reply);
            }
            _ => {
                turn.mark(RarePath::NoLeader);
                self.refuse(turn, ticket, "no leader of this shard answered in time");
            }
        }
    }

    /// Fails reads and unsent requests, because the node stops and the shard is unreachable.
    pub(crate) fn refuse_unsent(&mut self, turn: &mut Turn) {
        let hopeless =
            |request: &Pending| !request.was_sent() || !(request.writes || request.blocks);
        for ticket in self.tickets(hopeless) {
            turn.mark(RarePath::NoQuorum);
            self.refuse(turn, ticket, "this node is stopping, and cannot reach this shard");
        }
    }

    /// Fails the unsent requests of half-closed clients while there is no leader.
    pub(crate) fn refuse_ended(&mut self, turn: &mut Turn, ended: impl Fn(&Origin) -> bool) {
        for ticket in self.tickets(|request| !request.was_sent() && ended(&request.origin)) {
            self.refuse(turn, ticket, "this shard has no reachable leader");
        }
    }

    /// Drops the requests of disconnected clients. Returns those to cancel at the leader.
    pub(crate) fn forget(&mut self, gone: impl Fn(&Origin) -> bool) -> Vec<Unwanted> {
        let mut unwanted = Vec::new();
        for ticket in self.tickets(|request| gone(&request.origin)) {
            let request = self.remove(ticket).expect("it was just found");
            if request.waits_at_leader() {
                unwanted.push((ticket, request.at));
            }
        }
        self.recalled.retain(|_, (origin, _)| !gone(origin));
        if let Some(at) = self.woken.iter().position(|(_, origin, _)| gone(origin)) {
            let (_, _, ticket) = self.woken.remove(at).expect("it was just found");
            unwanted.push((ticket, self.target));
        }
        unwanted
    }

    /// Withdraws a request that has not executed and never will under its id.
    pub(crate) fn take_back(&mut self, now: Millis, ticket: u64) -> Option<(Origin, Proto, Body)> {
        let mut request = self.take(ticket)?;
        self.reads -= usize::from(!request.writes);
        if let Some(id) = request.id {
            self.drop_name(id);
        }
        if request.blocks {
            request.count_wait(now);
        }
        Some((request.origin, request.proto, request.body))
    }

    #[inline]
    fn take(&mut self, ticket: u64) -> Option<Pending> {
        let request = self.requests.remove(&ticket)?;
        self.cancelled.remove(&ticket);
        if let Some(counts) = &mut self.by_client {
            counts.remove(request.origin);
        }
        Some(request)
    }

    fn remove(&mut self, ticket: u64) -> Option<Pending> {
        let request = self.take(ticket)?;
        if request.writes {
            self.overtake(ticket, request.origin);
        } else {
            self.reads -= 1;
        }
        if let Some(id) = request.id {
            self.drop_name(id);
        }
        Some(request)
    }

    // --- queries -----------------------------------------------------------------------------

    pub(crate) fn target(&self) -> Option<Target> {
        self.target
    }

    pub(crate) fn is_aimed_at(&self, peer: NodeId) -> bool {
        matches!(self.target, Some(Target::Peer { node, .. }) if node == peer)
    }

    pub fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Starts or stops the bookkeeping for [`Self::has_requests_of`].
    pub(crate) fn count_by_client(&mut self, is_on: bool) {
        if is_on != self.by_client.is_some() {
            let mut counts = ClientCounts::default();
            self.requests.values().for_each(|request| counts.add(request.origin));
            self.by_client = is_on.then_some(counts);
        }
    }

    /// Whether a client may have unanswered requests here.
    pub(crate) fn has_requests_of(&self, client: ConnId) -> bool {
        self.by_client.as_ref().is_none_or(|counts| counts.contains(client))
    }

    /// Returns the ticket of the next request.
    pub(crate) fn next_ticket(&self) -> u64 {
        self.last_ticket + 1
    }

    /// Whether a non-blocking request of this round is in flight.
    pub(crate) fn awaits_answers(&self) -> bool {
        self.requests.range(..self.unsent).any(|(_, request)| !request.blocks)
    }

    pub(crate) fn origin(&self, ticket: u64) -> Option<Origin> {
        self.requests.get(&ticket).map(|pending| pending.origin)
    }

    /// Whether the same client has a later request here.
    pub(crate) fn is_followed(&self, ticket: u64) -> bool {
        let origin = self.origin(ticket);
        let mut later = self.requests.range(ticket + 1..);
        later.any(|(_, other)| origin.is_some_and(|origin| is_same_client(origin, other.origin)))
    }

    /// Whether this is a blocking command, after which its client sends nothing until it is answered.
    pub(crate) fn ends_pipeline(&self, ticket: u64) -> bool {
        self.requests.get(&ticket).is_some_and(Pending::is_blocking_command)
    }

    pub(crate) fn predates_swap(&self, ticket: u64, swap: u64) -> bool {
        self.requests.get(&ticket).is_some_and(|request| request.swaps_known < swap)
    }

    /// Returns a request's body if it comes directly from a client.
    pub(crate) fn client_body(&self, ticket: u64) -> Option<&Body> {
        let request = self.requests.get(&ticket)?;
        matches!(request.origin, Origin::Reply { .. } | Origin::Remote { .. })
            .then_some(&request.body)
    }

    /// Returns the ticket and body of each request.
    pub(crate) fn bodies(&self) -> impl Iterator<Item = (u64, &Body)> {
        self.requests.iter().map(|(ticket, request)| (*ticket, &request.body))
    }

    /// Returns the ticket, origin and body of each request on behalf of `client`.
    pub(crate) fn requests_of(&self, client: ConnId) -> impl Iterator<Item = (u64, Origin, &Body)> {
        let all = self.requests.iter().map(|(ticket, it)| (*ticket, it.origin, &it.body));
        all.filter(move |(_, origin, _)| origin.client() == Some(client))
    }

    pub(crate) fn ticket_of(&self, origin: Origin) -> Option<u64> {
        self.requests.iter().find(|(_, it)| it.origin == origin).map(|(ticket, _)| *ticket)
    }

    /// The blocked requests of these clients.
    pub(crate) fn blocked(&self, of: impl Fn(&Origin) -> bool) -> Vec<u64> {
        self.tickets(|request| request.blocks && of(&request.origin))
    }

    /// Counts the clients that wait at the leader.
    pub(crate) fn blocked_clients(&self) -> usize {
        let is_blocked = |it: &&Pending| {
            it.waits_at_leader() && it.is_blocking_command() && !it.awaits_position()
        };
        self.requests.values().filter(is_blocked).count()
    }

    fn tickets(&self, which: impl Fn(&Pending) -> bool) -> Vec<u64> {
        let found = self.requests.iter().filter(|(_, request)| which(request));
        found.map(|(&ticket, _)| ticket).collect()
    }

    /// If this is a read that went out before, returns the later writes of its connection that did too.
    fn writes_sent_after_read(&self, ticket: u64) -> Vec<RequestId> {
        let request = &self.requests[&ticket];
        if request.writes || request.sent == 0 {
            return Vec::new();
        }
        let later = self.requests.range(ticket + 1..).map(|(_, other)| other);
        let sent = later.filter(|it| it.sent > 0 && is_same_client(request.origin, it.origin));
        sent.filter_map(|write| write.id).take(LATER_WRITES_MAX).collect()
    }

    /// Marks the unanswered reads that a client sent before the completed write `ticket`.
    fn overtake(&mut self, ticket: u64, origin: Origin) {
        if self.reads == 0 {
            return;
        }
        for (_, request) in self.requests.range_mut(..ticket) {
            if !request.writes && request.sent > 0 && is_same_client(request.origin, origin) {
                request.overtaken = true;
            }
        }
    }

    pub(crate) fn check_invariants(&self) {
        let reads = self.requests.values().filter(|request| !request.writes).count();
        assert_eq!(self.reads, reads, "the gateway has miscounted its reads");
        let is_pending = |ticket| self.requests.contains_key(ticket);
        assert!(self.cancelled.keys().all(is_pending), "a cancellation has outlived its request");
        assert!(
            self.requests.keys().all(|&ticket| ticket <= self.last_ticket),
            "a ticket will be used twice"
        );
    }
}

impl Pending {
    fn note_refusal(&mut self, now: Millis, extra_ms: Millis) {
        if !self.writes {
            self.sent = self.sent.saturating_sub(1);
        }
        // Each time a long request is sent again, its own pieces extend its deadline.
        let is_hopeless = now >= *self.refused_at.get_or_insert(now) + REQUEST_MS + extra_ms;
        if is_hopeless && !self.blocks && !self.is_delivery() {
            self.deadline = Some(now - extra_ms);
        }
    }

    fn is_delivery(&self) -> bool {
        matches!(self.body, Body::Deliver(_))
    }

    /// Whether it may have been executed.
    fn was_sent(&self) -> bool {
        self.sent > 0 && !active(Mutation::DenySent)
    }

    fn may_have_published(&self) -> bool {
        self.publishes && self.under_way > 0
    }

    fn is_blocking_command(&self) -> bool {
        let (Body::Command(command), Some(spec)) = (&self.body, self.spec) else { return false };
        self.origin.reply_id().is_some() && timeout::of(spec, &command.slices()).is_some()
    }

    /// Whether this is a stream read from `$`, or a part of one.
    fn is_from_now(&self) -> bool {
        match (self.origin, &self.body, self.spec) {
            (Origin::InternalRequest { internal, .. }, ..) => {
                matches!(internal, InternalRequest::ReadFromNow { .. })
            }
            (_, Body::Command(command), Some(spec)) => {
                timeout::is_from_now(spec, &command.slices())
            }
            _ => false,
        }
    }

    fn waits_at_leader(&self) -> bool {
        self.blocks && self.sent > 0
    }

    /// Whether this is a blocked stream read from `$`, whose position only its leader knows.
    fn awaits_position(&self) -> bool {
        self.waits_at_leader() && self.is_from_now()
    }

    /// Subtracts the time already waited from a blocking command's timeout before it is resent.
    fn count_wait(&mut self, now: Millis) {
        let waited = now - std::mem::replace(&mut self.since, now);
        let (Body::Command(command), Some(spec)) = (&mut self.body, self.spec) else { return };
        let shortened = shorten_timeout(spec, &command.slices(), waited);
        if let Some(shortened) = shortened {
            *command = shortened;
        }
    }
}

/// Whether two requests are of one client.
pub(crate) fn is_same_client(a: Origin, b: Origin) -> bool {
    match (a, b) {
        (Origin::Reply { conn: a, .. }, Origin::Reply { conn: b, .. }) => a == b,
        (
            Origin::Remote { worker: a_worker, conn: a, .. },
            Origin::Remote { worker: b_worker, conn: b, .. },
        ) => (a_worker, a) == (b_worker, b),
        _ => false,
    }
}

fn publication_unknown() -> Vec<u8> {
    error(
        "UNKNOWN PUBLISH the reply to this transaction was lost, and its messages may have been \
         sent; this node's disk is full, so the outcome was not recorded",
    )
}

pub(crate) fn overtaken() -> Vec<u8> {
    error(
        "TRYAGAIN the reply to this read was lost, and a later command of its pipeline may have \
         been executed since",
    )
}
