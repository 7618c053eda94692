//! A replica's timeouts. They affect only liveness: Tendermint is safe with any values.

use crate::bug::{self, Bug};
use crate::charter::{Charter, MemberId};
use crate::engine::Engine;
use crate::wire::{Heartbeat, Phase, Round};
use quorate_base::Millis;
use std::collections::BTreeMap;

/// How often the timeout doubles, once per round after the first f+1.
const DOUBLINGS_MAX: u32 = 4;

pub(crate) struct Timers {
    me: MemberId,
    /// Each peer's last heartbeat, and its arrival time unless the link has broken since.
    peers: BTreeMap<MemberId, (Heartbeat, Option<Millis>)>,
    started: Millis,
    /// The proposer of round 0, and since when it leads.
    leader: Option<(MemberId, Millis)>,
    /// The start times of the previous index and the current one.
    began: [Millis; 2],
    /// The start times of this round's timers: for a phase, or (`None`) for the proposal.
    waits: BTreeMap<Option<Phase>, Millis>,
}

impl Timers {
    pub(crate) fn new(me: MemberId, now: Millis) -> Self {
        let (peers, waits) = Default::default();
        Self { me, peers, started: now, leader: None, began: [now; 2], waits }
    }

    pub(crate) fn on_heartbeat(&mut self, now: Millis, from: MemberId, heartbeat: Heartbeat) {
        self.peers.insert(from, (heartbeat, Some(now)));
    }

    pub(crate) fn on_link_down(&mut self, peer: MemberId) {
        self.peers.entry(peer).or_default().1 = None;
    }

    pub(crate) fn heartbeat_of(&self, peer: MemberId) -> Heartbeat {
        self.peers.get(&peer).map(|(heartbeat, _)| *heartbeat).unwrap_or_default()
    }

    /// Starts an index. Returns whether the leader has changed.
    pub(crate) fn on_index(&mut self, now: Millis, leader: MemberId) -> bool {
        self.on_round();
        self.began = [self.began[1], now];
        let is_new = self.leader.is_none_or(|(last, _)| last != leader);
        if is_new {
            self.leader = Some((leader, now));
        }
        is_new
    }

    pub(crate) fn on_round(&mut self) {
        self.waits.clear();
    }

    pub(crate) fn wait(&mut self, now: Millis, phase: Option<Phase>) {
        self.waits.entry(phase).or_insert(now);
    }

    /// Whether a quorum has precommitted without deciding.
    pub(crate) fn is_round_ending(&self) -> bool {
        self.waits.contains_key(&Some(Phase::Precommit))
    }

    /// Whether the leader has omitted the batch that arrived at `oldest` for a whole timeout.
    pub(crate) fn is_starved(
        &self,
        now: Millis,
        charter: &Charter,
        oldest: Option<Millis>,
    ) -> bool {
        let Some(((leader, since), oldest)) = self.leader.zip(oldest) else { return false };
        let since = since.max(oldest);
        leader != self.me
            && since < self.began[0]
            && now >= since + charter.timeout_ms
            && !bug::active(Bug::NeverStarved)
    }

    /// Takes an expired timer, for [`Engine::on_timeout`].
    pub(crate) fn take_due(
        &mut self,
        now: Millis,
        charter: &Charter,
        engine: &Engine,
    ) -> Option<Option<Phase>> {
        let round = engine.round();
        let timeout_ms = round_timeout_ms(charter, round);
        // Once every replica has had its turn, rounds that cannot succeed must not spin.
        let may_hurry = round < charter.replicas().count() as Round;
        let length = |phase: Option<Phase>| match phase {
            None if may_hurry && !self.hears(now, charter, engine.proposer(round)) => 0,
            None => timeout_ms,
            Some(Phase::Prevote) => timeout_ms / 8,
            Some(Phase::Precommit) if may_hurry && engine.is_round_void() => 0,
            // Longer than for prevotes: the last lock of a round must arrive within it (lemma 6).
            Some(Phase::Precommit) => timeout_ms / 4,
        };
        let (&phase, _) =
            self.waits.iter().find(|(phase, since)| now >= **since + length(**phase))?;
        self.waits.remove(&phase);
        Some(phase)
    }

    /// Whether this index has taken long enough to resend votes.
    pub(crate) fn is_slow(&self, now: Millis, charter: &Charter) -> bool {
        now >= self.began[1] + charter.timeout_ms / 8
    }

    fn hears(&self, now: Millis, charter: &Charter, peer: MemberId) -> bool {
        let heard = self.peers.get(&peer).map_or(Some(self.started), |(_, heard)| *heard);
        peer == self.me || heard.is_some_and(|at| now < at + charter.timeout_ms)
    }
}

pub(crate) fn round_timeout_ms(charter: &Charter, round: Round) -> Millis {
    // The first f proposers may all be faulty, so their rounds say nothing about the network.
    let steps = round.saturating_sub(charter.weak_quorum() as Round - 1);
    let further = if charter.has_rules_2() { steps.saturating_sub(DOUBLINGS_MAX) } else { 0 };
    charter.timeout_ms * ((1 << steps.min(DOUBLINGS_MAX)) + u64::from(further))
}
