//! Chooses the replica for this node's requests: the nearest one that preserves monotonic reads.
//!
//! The *floor* is a version vector that covers everything that replies may have exposed. A switch
//! to another replica waits for in-flight requests, if possible, and until the new replica has the
//! floor. If that takes longer than [`SWITCH_MS`], either the old replica continues, or the
//! connections that used the shard are closed: session guarantees hold per connection, so clients
//! are served again when they reconnect.
//!
//! This module knows neither the replica set nor the contents of requests.

use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_data::eventual::{ReplicaId, VersionVector};

/// How long requests wait for another replica to catch up with what clients have seen.
/// At the bound: the old replica continues if it can; otherwise the connections that used the shard
/// are closed.
const SWITCH_MS: Millis = 1_000;

/// The delay before a failed switch is retried, while the old replica serves.
const REST_MS: Millis = 10_000;

/// How long a replica may refuse requests, as during a repair, before another is preferred.
const REFUSING_MS: Millis = 1_000;

/// A replica and its node.
pub(crate) type Place = (ReplicaId, NodeId);

/// This node's choice of replica for one shard.
#[derive(Debug, Default)]
pub struct Nearest {
    /// The most recently chosen replica.
    pub current: Option<Place>,
    pub floor: VersionVector,
    switch: Option<Switch>,
    rests_until: Millis,
    /// The node that has refused requests last, and the times of its first and last refusal in a row.
    refusals: Option<(NodeId, Millis, Millis)>,
    /// No replica is reachable.
    pub is_lost: bool,
}

#[derive(Debug)]
struct Switch {
    to: Place,
    since: Millis,
    /// When that replica was first asked for the floor.
    requested_at: Option<Millis>,
    /// The floor that it was last asked for. It replies once to each request.
    requested: VersionVector,
    /// What it has reported to have.
    has: VersionVector,
}

/// The state of the replica that has received the requests so far.
#[derive(Clone, Copy, Debug)]
pub struct Old {
    /// It is serving and not leaving.
    pub stays: bool,
    /// It has requests in flight.
    pub is_busy: bool,
}

/// The caller's next step in a switch of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send requests to [`Nearest::current`].
    Go,
    /// Hold requests.
    Wait,
    /// Hold requests, and ask this node to reply when its replica has the floor.
    Ask(NodeId),
    /// Close the sessions, then call [`Nearest::forget_floor`].
    EndSessions,
}

impl Nearest {
    /// Whether requests are held for a switch.
    pub fn is_switching(&self) -> bool {
        self.switch.is_some()
    }

    /// The replica of a node has this on disk, and its next answers may show it.
    pub fn on_seen(&mut self, node: NodeId, seen: &VersionVector) {
        if self.current.is_some_and(|(_, at)| at == node) {
            self.floor.join(seen);
        }
        self.on_durable(node, seen);
    }

    /// The replica of a node has this on disk. The floor stays: the old replica keeps merging during a
    /// switch, and the new one would never catch up with a floor that followed it.
    pub(crate) fn on_durable(&mut self, node: NodeId, seen: &VersionVector) {
        if let Some(switch) = self.switch.as_mut().filter(|switch| switch.to.1 == node) {
            switch.has.join(seen);
        }
    }

    /// Records that the replica of a node is not serving.
    pub fn on_refused(&mut self, node: NodeId, now: Millis) {
        let run =
            self.refusals.filter(|(other, _, last)| *other == node && now < last + REFUSING_MS);
        self.refusals = Some((node, run.map_or(now, |(_, first, _)| first), now));
    }

    /// Whether the replica of a node has lately refused requests for long.
    pub fn avoids(&self, node: NodeId, now: Millis) -> bool {
        self.refusals.is_some_and(|(other, first, last)| {
            other == node && last >= first + REFUSING_MS && now < last + REST_MS
        })
    }

    /// Resets the floor, once all sessions that used the shard are closed.
    pub fn forget_floor(&mut self) {
        self.floor = VersionVector::default();
    }

    /// Advances the switch to `best`, the best reachable replica.
    pub fn steer(&mut self, now: Millis, best: Option<Place>, old: Old) -> Step {
        let rests = old.stays && now < self.rests_until;
        let Some(to) = best.filter(|best| Some(*best) != self.current && !rests) else {
            self.switch = None;
            return Step::Go;
        };
        self.switch.take_if(|switch| switch.to != to);
        let begun = || Switch {
            to,
            since: now,
            requested_at: None,
            requested: VersionVector::default(),
            has: VersionVector::default(),
        };
        let switch = self.switch.get_or_insert_with(begun);
        let is_late = now >= switch.since + SWITCH_MS;
        if old.is_busy && !is_late {
            return Step::Wait;
        } else if switch.has.covers(&self.floor) {
            (self.current, self.switch) = (Some(to), None);
            return Step::Go;
        }
        if now < *switch.requested_at.get_or_insert(now) + SWITCH_MS {
            if switch.requested.covers(&self.floor) {
                return Step::Wait;
            }
            // A late answer of the old replica may have raised the floor since the last request.
            switch.requested.clone_from(&self.floor);
            Step::Ask(to.1)
        } else if old.stays {
            (self.switch, self.rests_until) = (None, now + REST_MS);
            Step::Go
        } else {
            Step::EndSessions
        }
    }
}

/// The node that receives the requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Here,
    Peer { node: NodeId, link: u64 },
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec::Reader;

    const GONE: Old = Old { stays: false, is_busy: false };
    const IDLE: Old = Old { stays: true, is_busy: false };

    /// Returns a version vector that covers replica 1 up to `time`.
    fn upto(time: u8) -> VersionVector {
        VersionVector::decode(&mut Reader::new(&[1, 1, time, 0, 0, 0, 0, 0, 0, 0])).unwrap()
    }

    fn at_first_replica() -> Nearest {
        let mut nearest = Nearest::default();
        assert_eq!(nearest.steer(0, Some((1, 10)), GONE), Step::Go);
        nearest.on_seen(10, &upto(5));
        nearest
    }

    #[test]
    fn another_replica_gets_requests_once_it_has_the_floor() {
        let (mut nearest, other) = (at_first_replica(), Some((2, 20)));
        assert_eq!(nearest.steer(1, other, Old { is_busy: true, ..IDLE }), Step::Wait);
        nearest.on_seen(10, &upto(6));
        assert_eq!(nearest.steer(2, other, IDLE), Step::Ask(20));
        nearest.on_seen(20, &upto(5));
        assert_eq!(nearest.steer(3, other, IDLE), Step::Wait);
        nearest.on_seen(20, &upto(6));
        assert_eq!((nearest.steer(4, other, IDLE), nearest.current), (Step::Go, other));
    }

    #[test]
    fn only_answers_raise_the_floor_and_the_new_replica_is_asked_again() {
        let (mut nearest, other) = (at_first_replica(), Some((2, 20)));
        assert_eq!(nearest.steer(0, other, GONE), Step::Ask(20));
        nearest.on_durable(10, &upto(6));
        assert_eq!(nearest.steer(1, other, GONE), Step::Wait);
        nearest.on_seen(10, &upto(6));
        nearest.on_seen(20, &upto(5));
        assert_eq!(nearest.steer(2, other, GONE), Step::Ask(20));
        assert_eq!(nearest.steer(3, other, GONE), Step::Wait);
        assert_eq!(nearest.steer(SWITCH_MS, other, GONE), Step::EndSessions);
    }

    #[test]
    fn sessions_end_only_if_the_old_replica_cannot_continue() {
        let (mut nearest, other) = (at_first_replica(), Some((2, 20)));
        assert_eq!(nearest.steer(0, other, IDLE), Step::Ask(20));
        assert_eq!(
            (nearest.steer(SWITCH_MS, other, IDLE), nearest.current),
            (Step::Go, Some((1, 10)))
        );
        assert_eq!(nearest.steer(2_000, other, IDLE), Step::Go);
        assert_eq!(nearest.steer(2_000, other, GONE), Step::Ask(20));
        assert_eq!(nearest.steer(2_000 + SWITCH_MS, other, GONE), Step::EndSessions);
        nearest.forget_floor();
        assert_eq!((nearest.steer(3_001, other, GONE), nearest.current), (Step::Go, other));
    }
}
