//! The time by which keys expire: the median of the nodes' wall clocks.
//!
//! Every clock is kept as an *offset* from this node's monotonic clock. A peer's offset is a range, as
//! wide as the round trip that read it. This node's own clock is used as it is while it lies within the
//! median of those ranges, so synchronised clocks keep their precision.
//!
//! | what is known | the time |
//! |---|---|
//! | a majority of all clocks agree | their median |
//! | no majority agrees any more | the last agreed offset |
//! | none has agreed since this process started | a peer's agreed time, or else the lower median of the known clocks |
//!
//! That last guess must not cost data. It is *trusted* only if it rests on several clocks, among them most
//! voters of the cluster map, and none *disputes* it. Otherwise nothing is removed for having expired, eventual
//! shards refuse writes that involve a TTL and reads of expired keys, and strong shards serve nothing: a clock
//! behind would shorten new TTLs, and one ahead old ones.
//!
//! When a clock is seen to step, older readings of the others stop counting. Otherwise a clock that was
//! wrong a moment ago and one that is wrong now would pass for a majority.

use quorate_base::ids::NodeId;
use quorate_base::mutation::{EventualBug, Mutation, active};
use quorate_base::{Millis, Time};
use quorate_protocol::peer_session::ClockReading;
use std::collections::BTreeMap;

/// Clocks agree if they differ by no more than this.
/// At the bound: they do not count as a majority.
pub const AGREEMENT_MS: i64 = 500;

/// The error of an offset that comes from rounding to milliseconds.
const ROUNDING_MS: i64 = 2;

/// What a worker knows of the nodes' clocks.
#[derive(Debug, Default)]
pub struct AgreedClock {
    /// How many clocks count, this node's included.
    nodes: usize,
    /// This node, and the voters of the cluster map.
    node: NodeId,
    voters: Vec<NodeId>,
    /// The offset of this node's wall clock.
    own: i64,
    peers: BTreeMap<NodeId, Peer>,
    /// When a clock was last seen to step.
    stepped_at: Millis,
    /// The offset that a majority last agreed on.
    agreed: Option<i64>,
    /// Where the offset of the time must lie; `None` if only the own clock is known.
    bounds: Option<Offsets>,
    is_disputed: bool,
    /// The trust that was last taken.
    taken: Option<Trust>,
}

/// Whether the time may decide about TTLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    Trusted,
    /// Too few voters' clocks are known.
    Unconfirmed,
    /// The known clocks are far apart.
    Disputed,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    offsets: Offsets,
    /// No clock has stepped since it was read.
    is_current: bool,
}

/// A range of offsets, both ends included.
#[derive(Clone, Copy, Debug)]
struct Offsets {
    low: i64,
    high: i64,
}

impl AgreedClock {
    /// Takes a reading of this node's clocks, and returns it with the agreed wall time.
    #[inline]
    pub fn read(&mut self, now: Time, nodes: usize) -> Time {
        let own = offset(now.wall, now.mono);
        if nodes != self.nodes || (own - self.own).abs() >= ROUNDING_MS {
            if (own - self.own).abs() > AGREEMENT_MS {
                self.on_step(now.mono);
                self.agreed.take_if(|_| nodes <= 1);
            }
            (self.own, self.nodes) = (own, nodes);
            self.update();
        }
        self.correct(now)
    }

    /// Returns a reading of this node's clocks with the agreed wall time.
    #[inline]
    pub fn correct(&self, now: Time) -> Time {
        let Some(Offsets { low, high }) = self.bounds else { return now };
        let own = offset(now.wall, now.mono);
        let by_us = (own.clamp(low, high) - own).saturating_mul(1_000);
        Time::from_us(now.wall_us.saturating_add_signed(by_us), now.mono_us)
    }

    /// Takes a reading of a peer's wall clock.
    pub fn on_reading(&mut self, node: NodeId, reading: ClockReading) {
        let new = Offsets {
            low: offset(reading.wall, reading.answered_at) - ROUNDING_MS,
            high: offset(reading.wall, reading.asked_at) + ROUNDING_MS,
        };
        let is_current = reading.asked_at >= self.stepped_at;
        let old = self.peers.get(&node).map(|peer| peer.offsets);
        if old.or(self.agreed.map(Offsets::around)).is_some_and(|known| !known.agrees_with(new)) {
            self.on_step(reading.answered_at);
        }
        // A probe that waited in a queue tells less than the earlier ones did.
        let offsets = old.and_then(|old| old.intersection(new)).unwrap_or(new);
        self.peers.insert(node, Peer { offsets, is_current });
        self.update();
    }

    /// Sets the voters of the cluster map, which matter until the time is agreed.
    pub fn set_voters(&mut self, own: NodeId, voters: Vec<NodeId>) {
        (self.node, self.voters) = (own, voters);
    }

    /// Takes the time that a peer has just reported as agreed. Of two such times the later is right, since a
    /// monotonic clock can stop with its machine, but cannot leap.
    pub fn on_agreed_time(&mut self, wall: Millis, now_mono: Millis) {
        let theirs = offset(wall, now_mono);
        if self.agreed.is_none_or(|own| self.nodes > 1 && theirs - own > AGREEMENT_MS) {
            let is_own_right = (theirs - self.own).abs() <= AGREEMENT_MS;
            self.agreed = Some(if is_own_right { self.own } else { theirs });
            self.update();
        }
    }

    pub fn on_peer_down(&mut self, node: NodeId) {
        self.peers.remove(&node);
        self.update();
    }

    /// Whether a majority has agreed on the time since this process started.
    pub fn is_agreed(&self) -> bool {
        self.agreed.is_some()
    }

    /// Whether keys may expire by the time, and get TTLs from it.
    #[inline]
    pub fn is_trusted(&self) -> bool {
        self.agreed.is_some()
            || self.nodes <= 1
            || self.knows_voters() && !self.peers.is_empty() && !self.is_disputed
            || active(Mutation::Eventual(EventualBug::TrustUncheckedClock))
    }

    /// Whether the known clocks are far apart, and nothing tells which of them is right.
    #[inline]
    pub fn is_disputed(&self) -> bool {
        self.is_disputed
    }

    /// Returns the trust in the time, once after each change.
    #[inline]
    pub fn take_trust_change(&mut self) -> Option<Trust> {
        let trust = if self.is_trusted() {
            Trust::Trusted
        } else if self.is_disputed {
            Trust::Disputed
        } else {
            Trust::Unconfirmed
        };
        (self.taken.replace(trust) != Some(trust)).then_some(trust)
    }

    /// Returns how far this node's wall clock is ahead of the time; 0 if they agree.
    pub fn ahead_ms(&self) -> i64 {
        let ahead_ms = self.own - self.bounded_own();
        if ahead_ms.abs() > AGREEMENT_MS { ahead_ms } else { 0 }
    }

    fn knows_voters(&self) -> bool {
        let is_known = |it: &&NodeId| **it == self.node || self.peers.contains_key(it);
        2 * self.voters.iter().filter(is_known).count() > self.voters.len()
    }

    fn bounded_own(&self) -> i64 {
        self.bounds.map_or(self.own, |it| self.own.clamp(it.low, it.high))
    }

    fn on_step(&mut self, now: Millis) {
        self.stepped_at = self.stepped_at.max(now);
        self.peers.values_mut().for_each(|peer| peer.is_current = false);
    }

    fn update(&mut self) {
        self.is_disputed = false;
        if self.nodes <= 1 {
            // The last node of a cluster keeps a time that its clock contradicts, until that is set.
            let kept = self.agreed.filter(|it| (it - self.own).abs() > AGREEMENT_MS);
            (self.agreed, self.bounds) = (kept.or(Some(self.own)), kept.map(Offsets::around));
            return;
        }
        let current = self.clocks(|peer| peer.is_current);
        let is_supported = |it: &Offsets| {
            let from_it = |other: &&Offsets| other.low <= it.low && other.agrees_with(*it);
            2 * current.iter().filter(from_it).count() > self.nodes
        };
        if current.iter().any(is_supported) {
            self.bounds = Some(median(&current, current.len() / 2));
            self.agreed = Some(self.bounded_own());
        } else if let Some(agreed) = self.agreed {
            self.bounds = Some(Offsets::around(agreed));
        } else if !self.peers.is_empty() {
            let known = self.clocks(|_| true);
            let time = median(&known, (known.len() - 1) / 2);
            // An odd number of clocks has a middle one, and with all of them known, nothing can overrule that.
            let has_middle = known.len() >= self.nodes && known.len() % 2 == 1;
            self.is_disputed = !has_middle
                && known.iter().any(|it| !time.agrees_with(*it))
                && !active(Mutation::IgnoreDispute);
            self.bounds = Some(time);
        }
    }

    /// Returns the own clock and those of some peers.
    fn clocks(&self, which: impl Fn(&Peer) -> bool) -> Vec<Offsets> {
        let peers = self.peers.values().filter(|peer| which(peer)).map(|peer| peer.offsets);
        peers.chain([Offsets::around(self.own)]).collect()
    }
}

impl Offsets {
    fn around(offset: i64) -> Self {
        Self { low: offset - ROUNDING_MS, high: offset + ROUNDING_MS }
    }

    fn agrees_with(self, other: Self) -> bool {
        self.distance_ms(other) <= AGREEMENT_MS
    }

    /// Returns the gap between two ranges; not positive if they overlap.
    fn distance_ms(self, other: Self) -> i64 {
        self.low.max(other.low) - self.high.min(other.high)
    }

    fn intersection(self, other: Self) -> Option<Self> {
        let (low, high) = (self.low.max(other.low), self.high.min(other.high));
        (low <= high).then_some(Self { low, high })
    }
}

/// Returns the range from the lower median of the low ends to the high end of this rank.
fn median(clocks: &[Offsets], high_rank: usize) -> Offsets {
    let ranked = |end: fn(&Offsets) -> i64, rank| {
        *Vec::from_iter(clocks.iter().map(end)).select_nth_unstable(rank).1
    };
    Offsets {
        low: ranked(|it| it.low, (clocks.len() - 1) / 2),
        high: ranked(|it| it.high, high_rank),
    }
}

fn offset(wall: Millis, mono: Millis) -> i64 {
    // A peer can send any number, and sums of offsets must not overflow.
    let bounded = |ms: Millis| ms.min(1 << 52) as i64;
    bounded(wall) - bounded(mono)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: Millis = 1_700_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// Node 1 of a cluster. Errors are relative to the true time.
    struct Bench {
        clock: AgreedClock,
        nodes: usize,
        mono: Millis,
    }

    impl Bench {
        fn new(nodes: usize, own_error: i64, peer_errors: &[i64]) -> Self {
            let mut bench = Self { clock: AgreedClock::default(), nodes, mono: 0 };
            bench.error(own_error);
            bench.clock.set_voters(1, (1..).take(nodes).collect());
            (2..).zip(peer_errors).for_each(|(node, error)| bench.probe(node, *error));
            bench
        }

        fn wall(&self, error: i64) -> Millis {
            (EPOCH + self.mono).saturating_add_signed(error)
        }

        /// Returns the error of the agreed time, given that of the own clock.
        fn error(&mut self, own_error: i64) -> i64 {
            self.mono += 100;
            let now = Time::from_us(self.wall(own_error) * 1_000, self.mono * 1_000);
            self.clock.read(now, self.nodes).wall as i64 - self.wall(0) as i64
        }

        fn probe(&mut self, node: NodeId, error: i64) {
            self.mono += 10;
            let (asked_at, answered_at) = (self.mono - 4, self.mono + 4);
            self.clock
                .on_reading(node, ClockReading { wall: self.wall(error), asked_at, answered_at });
        }
    }

    #[test]
    fn a_standalone_node_has_only_its_own_clock() {
        let mut bench = Bench::new(1, 0, &[]);
        assert_eq!((bench.error(HOUR), bench.clock.ahead_ms()), (HOUR, 0));
    }

    #[test]
    fn a_clock_within_the_median_is_used_as_it_is() {
        assert_eq!(Bench::new(3, 3, &[0, 0]).error(3), 3);
        assert!((194..=206).contains(&Bench::new(3, 0, &[200, 300]).error(0)));
    }

    #[test]
    fn a_minority_is_outvoted() {
        for wrong in [HOUR, -HOUR] {
            for (own, peers) in [(wrong, [wrong, 0, 0, 0]), (0, [wrong, wrong, 0, 0])] {
                let mut bench = Bench::new(5, own, &peers);
                assert!(bench.error(own).abs() < 10);
                assert!((bench.clock.ahead_ms() - own).abs() < 10);
            }
        }
    }

    #[test]
    fn without_a_majority_the_last_offset_stays() {
        let mut bench = Bench::new(3, 0, &[0, 0]);
        bench.clock.on_peer_down(3);
        assert!(bench.error(HOUR).abs() < 10);
        bench.probe(2, 0);
        assert!(bench.error(HOUR).abs() < 10);
        bench.clock.on_peer_down(2);
        assert!(bench.error(-HOUR).abs() < 10);
    }

    #[test]
    fn the_last_node_keeps_the_time_until_its_clock_is_set() {
        let mut bench = Bench::new(3, HOUR, &[0, 0]);
        bench.nodes = 1;
        assert!(bench.error(HOUR).abs() < 10 && bench.clock.ahead_ms() > 0);
        assert_eq!((bench.error(0), bench.error(-HOUR)), (0, -HOUR));
    }

    #[test]
    fn a_paused_node_takes_the_later_time_of_its_only_peer() {
        let mut bench = Bench::new(2, 0, &[0]);
        bench.clock.on_peer_down(2);
        for theirs in [HOUR, 0] {
            bench.clock.on_agreed_time(bench.wall(theirs), bench.mono);
            assert!((bench.error(0) - HOUR).abs() < 10);
        }
    }

    #[test]
    fn clocks_that_are_wrong_in_turn_are_no_majority() {
        let mut bench = Bench::new(3, 0, &[HOUR, 0]);
        bench.probe(3, HOUR);
        assert_eq!(bench.error(0), 0, "node 2 may have been corrected");
        assert!(bench.error(HOUR).abs() < 10, "and node 3 too");
    }

    #[test]
    fn absent_nodes_without_a_vote_hold_up_nothing() {
        let mut bench = Bench::new(7, 0, &[]);
        bench.clock.set_voters(1, vec![1, 2, 3]);
        bench.probe(4, 0);
        assert!(!bench.clock.is_trusted());
        bench.probe(2, 0);
        assert!(bench.clock.is_trusted() && !bench.clock.is_agreed());
        let mut sole_voter = Bench::new(2, HOUR, &[]);
        sole_voter.clock.set_voters(1, vec![1]);
        assert!(!sole_voter.clock.is_trusted(), "no single clock decides");
    }

    #[test]
    fn a_majority_moves_the_time() {
        let mut bench = Bench::new(3, 0, &[0, 0]);
        [2, 3, 2].into_iter().for_each(|node| bench.probe(node, HOUR));
        assert!((bench.error(0) - HOUR).abs() < 10);
    }

    #[test]
    fn restarted_nodes_whose_clocks_are_far_apart_dispute_the_time_until_they_hear_it() {
        assert!(!Bench::new(3, HOUR, &[]).clock.is_trusted());
        assert!(!Bench::new(5, HOUR, &[HOUR]).clock.is_trusted());
        assert!(Bench::new(5, HOUR, &[0]).clock.is_disputed());
        assert!(Bench::new(3, 5_000, &[0]).clock.is_disputed());
        assert!(Bench::new(2, 0, &[-HOUR]).clock.is_disputed());
        assert!(Bench::new(4, 0, &[0, -HOUR, -HOUR]).clock.is_disputed());
        assert!(Bench::new(3, HOUR, &[0]).clock.is_disputed());
        assert!(Bench::new(3, HOUR, &[0, -HOUR]).error(HOUR).abs() < 10);
        assert!(!Bench::new(3, HOUR, &[0, -HOUR]).clock.is_disputed());
        let mut bench = Bench::new(3, -HOUR, &[0]);
        assert_eq!(bench.clock.take_trust_change(), Some(Trust::Disputed));
        bench.clock.on_agreed_time(bench.wall(0), bench.mono);
        assert!(bench.error(-HOUR).abs() < 10);
        assert_eq!(bench.clock.take_trust_change(), Some(Trust::Trusted));
    }
}
