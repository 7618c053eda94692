//! One node's part in a byzantine space: a gateway, and a replica if the charter says so.
//!
//! A turn is any number of inputs followed by [`Participant::end_turn`].

use crate::bulk::Bulk;
use crate::charter::{Charter, Member, MemberId};
use crate::crypto::SecretKey;
use crate::export::Export;
use crate::gateway::Gateway;
use crate::history::succession;
use crate::liar::{Liar, Lie};
use crate::monitor::{Monitor, Report};
use crate::outbox::{Effect, Notice};
use crate::replica::{Event, Replica};
use crate::request::Request;
use crate::restored::Restored;
use crate::state_machine::StateMachine;
use crate::wire::{ACK, ANSWER, CHUNK, HEARTBEAT, Message, WANT};
use quorate_base::{Millis, Time};
use quorate_resp::Proto;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The ticket of this member's own approvals.
const APPROVAL_TICKET: u64 = u64::MAX;

/// The ticket and the length of the requests that only bring the next checkpoint nearer.
const PADDING_TICKET: u64 = u64::MAX - 1;
const PADDING_BYTES: usize = 64 << 10;

/// The charter timeouts for which a damaged replica first tries to fetch its table.
const FETCH_TIMEOUTS: u64 = 20;

/// A running member of a space.
pub struct Participant {
    me: MemberId,
    key_seed: [u8; 32],
    accepted: Arc<Charter>,
    gateway: Gateway,
    replica: Option<Replica>,
    monitor: Monitor,
    bulk: Bulk,
    /// Those of this turn that come from neither the replica nor the gateway.
    notices: Vec<Effect>,
    /// When to check whether the accepted charter needs an approval; `None` while one is pending.
    approves_at: Option<Millis>,
    /// When a damaged replica submits padding; `None` while that is pending.
    pads_at: Option<Millis>,
    liar: Option<Box<Liar>>,
}

impl Participant {
    /// The longest allowed interval between two turns.
    pub const TICK_MS: Millis = 50;

    /// Starts with the charter that the operator has accepted. `nonce` must be random.
    pub fn start(
        now: Time,
        accepted: Charter,
        key_seed: [u8; 32],
        nonce: u64,
        restored: Restored,
    ) -> Result<Self, &'static str> {
        const NO_MEMBER: &str = "the charter does not list this node's key";
        let (key, shared) = (|| SecretKey::new(&key_seed), Arc::new(accepted.clone()));
        let me = accepted.member_with(&key().public()).ok_or(NO_MEMBER)?;
        let start = || {
            Replica::start(now, accepted, (key(), nonce), restored).ok_or("the votes are corrupt")
        };
        Ok(Self {
            me,
            key_seed,
            gateway: Gateway::new(Arc::clone(&shared), key(), nonce).ok_or(NO_MEMBER)?,
            replica: shared.members[&me].is_replica().then(start).transpose()?,
            accepted: shared,
            monitor: Monitor::default(),
            bulk: Bulk::new(nonce),
            notices: Vec::new(),
            approves_at: Some(0),
            pads_at: Some(0),
            liar: None,
        })
    }

    /// Handles one event.
    pub fn step(&mut self, now: Time, event: Event<'_>) {
        if let Event::Message(_, [ACK | CHUNK, ..]) = event {
            self.gateway.on_chunk(now.mono);
        }
        match event {
            Event::Message(from, bytes @ [ANSWER, ..]) => {
                return self.gateway.on_answer(from, bytes);
            }
            Event::Message(from, bytes @ [HEARTBEAT, ..]) => {
                if let Some(Message::Heartbeat(heartbeat)) = Message::decode(bytes, |_| None) {
                    let fault = self.monitor.on_heartbeat(now, from, heartbeat);
                    self.notices.extend(fault.map(|what| Effect::Notice(Notice::Lied(from, what))));
                }
            }
            Event::Message(from, [ACK, ack @ ..]) => return self.bulk.on_ack(now.mono, from, ack),
            Event::Message(from, [CHUNK, chunk @ ..]) => {
                if let Some(message) = self.bulk.on_chunk(from, chunk).filter(|it| it[0] != CHUNK) {
                    self.step(now, Event::Message(from, &message));
                }
            }
            Event::Message(from, bytes @ [WANT, ..]) => {
                if let Some(Message::Want(id)) = Message::decode(bytes, |_| None) {
                    self.gateway.on_want(from, id);
                }
            }
            Event::LinkUp(peer) => self.gateway.on_link_up(peer),
            Event::LinkDown(peer) => {
                self.monitor.on_link_down(peer);
                self.bulk.on_link_down(peer);
            }
            _ => {}
        }
        if let Some(replica) = &mut self.replica
            && self.liar.as_mut().is_none_or(|liar| liar.admits(event))
        {
            replica.step(now, event, &self.bulk);
        }
    }

    /// Queues an encoded [`Request`], which gets exactly one [`Effect::Reply`]. With a receipt, that
    /// is an array of the reply and the receipt.
    pub fn submit(&mut self, now: Time, ticket: u64, request: Vec<u8>, wants_receipt: bool) {
        self.gateway.submit(now.mono, ticket, request, wants_receipt);
    }

    /// Makes all possible progress, and appends the resulting effects.
    pub fn end_turn(&mut self, now: Time, effects: &mut Vec<Effect>) {
        self.monitor.tick(now.mono, &self.charter());
        self.approve(now.mono);
        self.hasten_checkpoint(now.mono);
        let mut has_input = true;
        while std::mem::take(&mut has_input) {
            let mut own = std::mem::take(&mut self.notices);
            if let Some(replica) = &mut self.replica {
                replica.end_turn(now, &mut own);
                self.liar.iter_mut().for_each(|liar| liar.rewrite(now.mono, &mut own));
            }
            self.gateway.set_charter(self.charter());
            self.gateway.end_turn(now.mono, &mut own);
            for effect in own {
                match effect {
                    Effect::Send { to, bytes } if to == self.me => {
                        self.step(now, Event::Message(to, &bytes));
                        has_input = true;
                    }
                    Effect::Send { to, bytes } if Bulk::carries(&self.charter(), &bytes) => {
                        self.bulk.send(now.mono, to, bytes);
                    }
                    Effect::Reply { ticket: APPROVAL_TICKET, .. } => {
                        self.approves_at = Some(now.mono + self.accepted.timeout_ms);
                    }
                    Effect::Reply { ticket: PADDING_TICKET, .. } => self.pads_at = Some(now.mono),
                    Effect::Notice(Notice::Lied(id, what)) => {
                        effects.extend(self.monitor.on_fault(now.mono, id, what).then_some(effect));
                    }
                    _ => effects.push(effect),
                }
            }
        }
        self.bulk.end_turn(now.mono, &self.charter(), effects);
    }

    /// Submits this replica's approval of the accepted charter until a block has recorded it.
    fn approve(&mut self, now: Millis) {
        if self.approves_at.is_none_or(|at| now < at) {
            return;
        }
        self.approves_at = Some(now + self.accepted.timeout_ms);
        let may_approve = self.machine().map(StateMachine::charter).is_some_and(|current| {
            current.replica_key(self.me).is_some()
                && current.check_successor(&self.accepted).is_ok()
        });
        let (current, next) = (self.charter(), &*self.accepted);
        let signed = (may_approve && next.has_rules_2()).then(|| succession(&current, next));
        self.replica.iter_mut().for_each(|replica| replica.approve(signed));
        let request = match signed {
            Some(digest) => {
                let mut all = self.monitor.approvals(&current, digest);
                all.retain(|it| current.verifies_all(&digest, &[*it]));
                (all.len() >= current.approvals_for(next))
                    .then(|| Request::Enact(next.clone(), all))
            }
            None => (may_approve && !self.approvals().contains(&self.me))
                .then(|| Request::Approve(next.clone())),
        };
        if let Some(request) = request {
            self.gateway.submit(now, APPROVAL_TICKET, request.encode(Proto::Resp2), false);
            self.approves_at = None;
        }
    }

    /// Fills blocks while only the memory has the replica's data, since an idle space takes no checkpoint.
    fn hasten_checkpoint(&mut self, now: Millis) {
        let Some(at) = &mut self.pads_at else { return };
        if !self.replica.as_ref().is_some_and(Replica::needs_checkpoint) {
            *at = now + FETCH_TIMEOUTS * self.accepted.timeout_ms;
        } else if now >= *at {
            let mut request = Request::Watch(Vec::new()).encode(Proto::Resp2);
            request.resize(PADDING_BYTES, 0);
            self.gateway.submit(now, PADDING_TICKET, request, false);
            self.pads_at = None;
        }
    }

    /// Checks that the operator may accept `next`.
    pub fn check_charter(&self, next: &Charter) -> Result<(), String> {
        self.accepted.check_same_space(next)?;
        let reported = self.monitor.charter_version(&self.charter());
        let Some(current) = self.machine().map(StateMachine::charter) else {
            // An older charter would make retired keys trusted again.
            let least = if reported == 0 {
                self.accepted.version
            } else {
                reported.min(self.accepted.version)
            };
            if next.version < least {
                return Err(format!("this node has accepted version {least}, and cannot go back"));
            }
            return Ok(());
        };
        if next == &**current {
            if self.accepted.version > next.version {
                return Err(format!(
                    "this node has accepted version {}; it can accept another such version, but \
                     cannot go back",
                    self.accepted.version
                ));
            }
            return Ok(());
        }
        // A replica that was away may have missed versions, and needs the new members to catch up.
        let may_lag = reported == 0 || next.version <= reported + 1;
        if may_lag && next.version > current.version + 1 {
            return Ok(());
        }
        current.check_successor(next)
    }

    /// Installs a charter that lists this member and has passed [`Self::check_charter`]. A replica
    /// approves it, and a gateway uses it at once.
    pub fn accept(&mut self, next: Charter) {
        self.accepted = Arc::new(next);
        self.approves_at = self.approves_at.map(|_| 0);
        self.replica.iter_mut().for_each(|it| it.on_accepted(Arc::clone(&self.accepted)));
    }

    /// Returns this member's id.
    pub fn id(&self) -> MemberId {
        self.me
    }

    /// Returns the charter in effect at this replica, or else the accepted one.
    pub fn charter(&self) -> Arc<Charter> {
        Arc::clone(self.machine().map_or(&self.accepted, StateMachine::charter))
    }

    /// Returns the last charter that the operator has accepted.
    pub fn accepted(&self) -> &Charter {
        &self.accepted
    }

    /// Returns the members to link with, including this one and those of a pending charter.
    pub fn members(&self) -> BTreeMap<MemberId, Member> {
        let current = self.charter();
        // A removed replica keeps its links: it may hold the only certificate of its last block.
        let pending = self.accepted.members.iter().filter(|(id, _)| {
            self.accepted.version > current.version
                || **id == self.me && !current.members.contains_key(id)
        });
        current.members.iter().chain(pending).map(|(id, member)| (*id, member.clone())).collect()
    }

    /// Returns the replicas that have approved the accepted charter, while that is pending.
    pub fn approvals(&self) -> Vec<MemberId> {
        if self.accepted.has_rules_2() {
            let current = self.charter();
            return self
                .monitor
                .approvals(&current, succession(&current, &self.accepted))
                .iter()
                .map(|it| it.0)
                .collect();
        }
        let all = self.machine().into_iter().flat_map(StateMachine::approvals);
        all.filter(|(_, it)| **it == self.accepted.fingerprint()).map(|(id, _)| *id).collect()
    }

    /// Returns the other replicas that have approved each draft which this member has not accepted.
    pub fn other_approvals(&self) -> Vec<Vec<MemberId>> {
        let (current, same) = (self.charter(), self.approvals());
        let mut drafts = BTreeMap::<_, Vec<_>>::new();
        for id in current.replicas().filter(|id| *id != self.me && !same.contains(id)) {
            let executed = || self.machine()?.approvals().get(&id).copied();
            if let Some(draft) = self.monitor.approved(&current, id).or_else(executed) {
                drafts.entry(draft).or_default().push(id);
            }
        }
        drafts.into_values().collect()
    }

    /// Returns the signed chain of charters, if this is a replica with a state.
    pub fn history(&self) -> Option<String> {
        self.machine().map(StateMachine::history)
    }

    /// Takes new [evidence](crate::evidence) against a replica.
    pub fn take_evidence(&mut self) -> Option<(MemberId, String)> {
        self.replica.as_mut()?.take_evidence()
    }

    /// Returns this member's view of the space.
    pub fn report(&self, now: Time) -> Report {
        let mut report = self.monitor.report(now.mono, &self.charter());
        if self.replica.as_ref().is_some_and(Replica::is_damaged) {
            report.note_damage(self.me);
        }
        if let Some(last) = self.replica.as_ref().and_then(Replica::lost_after) {
            report.note_loss(self.me, last, self.charter().weak_quorum());
        }
        report
    }

    /// Returns how long the gateway has waited for its current answer.
    pub fn waited_ms(&self, now: Time) -> Millis {
        self.gateway.waited_ms(now.mono)
    }

    /// Returns the data, unless this is only a gateway or is fetching a snapshot.
    pub fn export(&self) -> Option<Export> {
        self.replica.as_ref()?.export()
    }

    /// For tests and simulations: makes the replica lie, or stop if `lies` is empty.
    pub fn set_lies(&mut self, lies: &[Lie], seed: u64) {
        let liar =
            || Liar::new(self.me, SecretKey::new(&self.key_seed), &self.accepted, lies, seed);
        self.liar = (!lies.is_empty()).then(|| Box::new(liar()));
    }

    /// For tests and simulations: changes a string in the replica's memory.
    pub fn corrupt(&mut self, key: &[u8], value: &[u8]) {
        self.replica.iter_mut().for_each(|replica| replica.corrupt(key, value));
    }

    #[cfg(test)]
    pub(crate) fn replica(&self) -> Option<&Replica> {
        self.replica.as_ref()
    }

    fn machine(&self) -> Option<&StateMachine> {
        self.replica.as_ref()?.machine()
    }
}
