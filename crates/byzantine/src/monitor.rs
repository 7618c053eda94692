//! One member's view of the replicas, from their heartbeats and from the faults that it has seen
//! itself. Consensus does not depend on it.

use crate::agreement::CLOCK_SKEW_MS_MAX;
use crate::charter::{Charter, MemberId};
use crate::crypto::{Digest, Signature};
use crate::wire::Heartbeat;
use quorate_base::{Index, Millis, Time};
use std::collections::BTreeMap;

/// A replica is down after this long without a heartbeat, and behind if it lags by this long.
const LATE_MS: Millis = 2_000;

/// A replica counts as wrong for this long after its last fault.
const WRONG_MS: Millis = 60_000;

/// The state of a space. Each figure is the highest that f+1 replicas vouch for.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The version of the charter in effect; 0 if unknown.
    pub charter_version: u64,
    /// The last executed block.
    pub index: Index,
    /// The number of keys.
    pub keys: u64,
    /// The size that the charter limits.
    pub bytes: u64,
    /// The time of the last block.
    pub time: Millis,
    /// The leader that f+1 replicas name.
    pub leader: Option<MemberId>,
    /// The charter's replicas.
    pub replicas: Vec<ReplicaReport>,
}

/// The state of one replica.
#[derive(Clone, Debug)]
pub struct ReplicaReport {
    /// The replica.
    pub id: MemberId,
    /// Its condition.
    pub state: ReplicaState,
    /// The last block that it claims to have executed.
    pub index: Index,
    /// How far its clock is ahead of the local one.
    pub clock_offset_ms: i64,
    /// Its faults since this process started.
    pub faults: u64,
    /// What it last did wrong; empty if nothing.
    pub last_fault: &'static str,
}

/// The condition of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// It is up to date.
    Ok,
    /// Its heartbeats do not arrive.
    Down,
    /// It has recently sent something wrong, or found its state corrupt.
    Wrong,
    /// It is fetching a snapshot.
    Fetching,
    /// Its charter has the local version, but different content.
    OtherCharter,
    /// Its clock is too far from the local one to accept each other's blocks.
    ClockSkew,
    /// It lags.
    Behind,
    /// It has lost blocks that too few reachable replicas have. Only the replica itself knows this.
    Lost,
    /// Part of its table is unreadable. Only the replica itself knows this.
    Damaged,
}

impl Report {
    /// Notes that the table of replica `id` is damaged.
    pub(crate) fn note_damage(&mut self, id: MemberId) {
        if let Some(replica) = self.replicas.iter_mut().find(|it| it.id == id) {
            replica.state = ReplicaState::Damaged;
        }
    }

    /// Notes that replica `id` has lost the blocks after `last`. A snapshot needs `sources` others.
    pub(crate) fn note_loss(&mut self, id: MemberId, last: Index, sources: usize) {
        let has_them = |it: &ReplicaReport| it.state != ReplicaState::Down && it.index > last;
        if self.replicas.iter().filter(|it| it.id != id && has_them(it)).count() < sources
            && let Some(replica) = self.replicas.iter_mut().find(|it| it.id == id)
        {
            (replica.state, replica.index) = (ReplicaState::Lost, last);
        }
    }
}

impl ReplicaState {
    /// Returns the name that `status` shows.
    pub fn name(self) -> &'static str {
        [
            "ok",
            "down",
            "wrong",
            "fetching",
            "other-charter",
            "clock-skew",
            "behind",
            "lost",
            "damaged",
        ][self as usize]
    }
}

#[derive(Default)]
pub(crate) struct Monitor {
    peers: BTreeMap<MemberId, Peer>,
    /// Two earlier values of the space's index, and when the newer one is replaced.
    samples: [Index; 2],
    samples_at: Millis,
}

#[derive(Clone, Copy, Default)]
struct Peer {
    heartbeat: Heartbeat,
    heard_at: Option<Time>,
    faults: u64,
    last_fault: &'static str,
    wrong_until: Millis,
    /// The highest index at which any of its processes has voted.
    voted: Index,
    /// The process that was heard last, and the newest other one.
    processes: [Process; 2],
}

/// A replica's process, and the times of its earliest and latest heartbeats by its own clock.
#[derive(Clone, Copy, Default)]
struct Process {
    id: u64,
    first: Millis,
    last: Millis,
}

impl Peer {
    /// The heartbeats of successive processes may arrive in any order.
    fn follow_process(&mut self, new: &Heartbeat) -> Option<&'static str> {
        let voted = self.voted;
        self.voted = voted.max(new.voted[1]);
        if new.process == 0 {
            return None;
        }
        let Some(at) = self.processes.iter().position(|it| it.id == new.process) else {
            let newest = std::cmp::max_by_key(self.processes[1], self.processes[0], |it| it.last);
            self.processes = [Process { id: new.process, first: new.wall, last: new.wall }, newest];
            return (new.voted[0] < voted && new.wall > newest.last)
                .then_some("has forgotten votes: it runs from an old copy");
        };
        self.processes.swap(0, at);
        let [this, other] = &mut self.processes;
        this.last = this.last.max(new.wall);
        let overlap = this.last.min(other.last).saturating_sub(this.first.max(other.first));
        (at == 1 && overlap > CLOCK_SKEW_MS_MAX).then_some("runs twice with one key")
    }
}

impl Monitor {
    /// Returns the unverified signatures of a change of the charter.
    pub(crate) fn approvals(
        &self,
        charter: &Charter,
        succession: Digest,
    ) -> Vec<(MemberId, Signature)> {
        charter
            .replicas()
            .filter_map(|id| {
                Some((id, self.peer(id).heartbeat.approval.filter(|it| it.0 == succession)?.1))
            })
            .collect()
    }

    /// Returns the succession of `charter` that a replica has signed.
    pub(crate) fn approved(&self, charter: &Charter, id: MemberId) -> Option<Digest> {
        let heartbeat = self.peer(id).heartbeat;
        heartbeat.approval.filter(|_| heartbeat.charter_version == charter.version).map(|it| it.0)
    }

    /// Returns a fault that shows in the replica's sequence of processes.
    pub(crate) fn on_heartbeat(
        &mut self,
        now: Time,
        from: MemberId,
        heartbeat: Heartbeat,
    ) -> Option<&'static str> {
        let peer = self.peers.entry(from).or_default();
        let fault = peer.follow_process(&heartbeat);
        let is_repairing = peer.heard_at.is_some() && heartbeat.repairs > peer.heartbeat.repairs;
        (peer.heartbeat, peer.heard_at) = (heartbeat, Some(now));
        if is_repairing {
            self.on_fault(now.mono, from, "found its data corrupt");
        }
        fault
    }

    pub(crate) fn on_link_down(&mut self, peer: MemberId) {
        self.peers.entry(peer).or_default().heard_at = None;
    }

    /// Records a fault. Returns true unless the member already counts as wrong.
    pub(crate) fn on_fault(&mut self, now: Millis, id: MemberId, what: &'static str) -> bool {
        let peer = self.peers.entry(id).or_default();
        (peer.faults, peer.last_fault) = (peer.faults + 1, what);
        std::mem::replace(&mut peer.wrong_until, now + WRONG_MS) <= now
    }

    pub(crate) fn tick(&mut self, now: Millis, charter: &Charter) {
        if now >= self.samples_at {
            self.samples = [self.samples[1], self.vouched(charter, |it| it.executed)];
            self.samples_at = now + LATE_MS;
        }
    }

    pub(crate) fn report(&self, now: Millis, charter: &Charter) -> Report {
        let fingerprint = charter.fingerprint();
        let replicas = charter.replicas().map(|id| {
            let Peer { heartbeat, heard_at, faults, last_fault, wrong_until, .. } = self.peer(id);
            let offset = |at: Time| (heartbeat.wall as i64).wrapping_sub(at.wall as i64);
            let clock_offset_ms = heard_at.map_or(0, offset);
            let state = if heard_at.is_none_or(|at| now >= at.mono + LATE_MS) {
                ReplicaState::Down
            } else if heartbeat.charter_version == charter.version
                && heartbeat.fingerprint != fingerprint
            {
                ReplicaState::OtherCharter
            } else if now < wrong_until {
                ReplicaState::Wrong
            } else if heartbeat.charter_version == 0 {
                ReplicaState::Fetching
            } else if clock_offset_ms.unsigned_abs() > CLOCK_SKEW_MS_MAX {
                ReplicaState::ClockSkew
            } else if heartbeat.executed < self.samples[0] {
                ReplicaState::Behind
            } else {
                ReplicaState::Ok
            };
            ReplicaReport {
                id,
                state,
                index: heartbeat.executed,
                clock_offset_ms,
                faults,
                last_fault,
            }
        });
        let leads = |id: &MemberId| {
            self.vouched(charter, |it| u64::from(it.charter_version > 0 && it.leader == *id)) == 1
        };
        Report {
            charter_version: self.charter_version(charter),
            index: self.vouched(charter, |it| it.executed),
            keys: self.vouched(charter, |it| it.keys),
            time: self.vouched(charter, |it| it.time),
            bytes: self.vouched(charter, |it| it.bytes),
            leader: charter.replicas().find(leads),
            replicas: replicas.collect(),
        }
    }

    pub(crate) fn charter_version(&self, charter: &Charter) -> u64 {
        self.vouched(charter, |it| it.charter_version)
    }

    /// Returns the highest value that f+1 replicas have reached, which liars cannot inflate.
    fn vouched(&self, charter: &Charter, value: impl Fn(&Heartbeat) -> u64) -> u64 {
        let mut values =
            Vec::from_iter(charter.replicas().map(|id| value(&self.peer(id).heartbeat)));
        values.sort_unstable();
        values[values.len() - charter.weak_quorum()]
    }

    fn peer(&self, id: MemberId) -> Peer {
        self.peers.get(&id).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_heartbeats_of_ended_processes_are_no_fault() {
        let mut peer = Peer::default();
        for (process, wall) in
            [(3, 30_000), (1, 10_000), (3, 40_000), (2, 20_000), (1, 11_000), (3, 41_000)]
        {
            let heartbeat =
                Heartbeat { process, wall, voted: [process, process + 1], ..Heartbeat::default() };
            assert_eq!(peer.follow_process(&heartbeat), None, "at {wall}");
        }
    }
}
