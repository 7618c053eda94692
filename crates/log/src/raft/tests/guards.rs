//! A scenario for each guard of Paxos-style elections (see `elections`) that fails without the
//! guard. Where one replica is enough, the test plays its peers.

use super::elections::{campaign, newer_log, sent, vote, voter};
use super::*;
use crate::raft::lease::Promise;
use crate::raft::wire::{Own, encode_own};
use ElectionRule::Paxos;
use quorate_base::mutation::{ElectionGuard, set};

pub(super) const NOW: Millis = ELECTION_MS;

/// Asserts that `scenario` passes normally and fails with `bug`.
pub(super) fn needs(bug: Mutation, scenario: fn()) {
    scenario();
    set(Some(bug));
    let ended_well = std::panic::catch_unwind(scenario).is_ok();
    set(None);
    assert!(!ended_well, "the scenario does not detect {bug:?}");
}

/// Voters whose messages are delivered under the test's control.
pub(super) struct Group {
    pub(super) logs: Vec<RaftLog>,
    /// Index → the term of the entry that was committed there.
    agreed: BTreeMap<Index, Term>,
}

impl Group {
    pub(super) fn of(count: u64) -> Self {
        let voters: Vec<_> = (1..=count).collect();
        let log = |id| {
            let mut log = RaftLog::new(SHARD, id, &voters, Restored::default(), id).unwrap();
            log.set_election_rule(Paxos);
            log
        };
        Self { logs: voters.iter().map(|id| log(*id)).collect(), agreed: BTreeMap::new() }
    }

    /// Delivers messages within `among` until none is left or `done` holds. Messages to other
    /// replicas are dropped.
    pub(super) fn talk(&mut self, among: &[usize], done: impl Fn(&Self) -> bool) {
        loop {
            let mut messages = Vec::new();
            for at in among {
                let log = &mut self.logs[*at];
                messages.extend(sent(log).into_iter().map(|(to, bytes)| (*at, to, bytes)));
                for index in 1..=log.commit() {
                    let term = log.term_at(index).unwrap();
                    let first = *self.agreed.entry(index).or_insert(term);
                    assert_eq!(first, term, "two entries are committed at {index}");
                }
            }
            messages.retain(|(_, to, _)| among.contains(&(*to as usize - 1)));
            if messages.is_empty() || done(self) {
                return;
            }
            for (from, to, bytes) in messages {
                self.logs[to as usize - 1].step(clocks(NOW), from as u64 + 1, &bytes);
            }
        }
    }

    /// Elects `at` with the votes of `among`, without replicating its opening entry.
    pub(super) fn elect(&mut self, at: usize, among: &[usize]) {
        let term = self.logs[at].raft.term;
        self.logs[at].raft.become_follower(term, 0);
        self.logs[at].settle();
        for _ in 0..10 {
            for log in &mut self.logs {
                // Time passes.
                log.promise = Promise::new(true, None);
                log.raft.election_elapsed = ELECTION_TICKS as usize;
            }
            self.logs[at].campaign();
            self.talk(among, |group| group.logs[at].is_leader());
            if self.logs[at].is_leader() {
                return;
            }
        }
        panic!("replica {at} cannot win");
    }

    /// A leader brings `among` up to date.
    pub(super) fn replicate(&mut self, leader: usize, among: &[usize]) {
        self.logs[leader].raft.ping();
        self.talk(among, |_| false);
    }
}

#[test]
fn a_leader_has_all_that_was_committed() {
    needs(Mutation::Unguarded(ElectionGuard::VoteForNewLog), || {
        let mut group = Group::of(3);
        group.elect(0, &[0, 1]);
        group.replicate(0, &[0, 1]);
        assert_eq!(group.agreed.len(), 1);
        group.elect(2, &[1, 2]);
        group.replicate(2, &[1, 2]);
        assert_eq!(group.agreed.len(), 2);
    });
}

/// A newer log may lack committed entries: its leader was elected earlier, by other voters.
#[test]
fn five_voters_keep_what_a_candidate_knows_to_be_committed() {
    needs(Mutation::Unguarded(ElectionGuard::KeepCommitted), || {
        let mut group = Group::of(5);
        group.elect(0, &[0, 1, 2]);
        // This entry is so large that a voter sends only the one before it.
        group.logs[0].append(vec![1; 5 << 20]);
        group.elect(4, &[2, 3, 4]);
        group.elect(0, &[0, 2, 3]);
        group.replicate(0, &[0, 2, 3]);
        assert_eq!(group.agreed.values().copied().collect::<Vec<_>>(), [1, 1, 3]);
        // The candidate learns from one voter that the first entry is committed, and gets a newer
        // log with a different first entry from the other.
        group.elect(1, &[1, 2, 4]);
        group.replicate(1, &[1, 2, 4]);
        assert_eq!(group.agreed.len(), 4);
    });
}

/// A candidate receives a newer log after another replica has won the same term and relies on the
/// candidate's acknowledgements.
#[test]
fn a_follower_keeps_the_entries_it_acknowledged() {
    needs(Mutation::Unguarded(ElectionGuard::TakeAsCandidate), || {
        let mut log = voter(1, Paxos, &[]);
        campaign(&mut log);
        // A prefix of the leader's log.
        log.step(clocks(NOW), 5, &append(3, (0, 0), &[1, 1], 0));
        log.step(clocks(NOW), 2, &encode_own(&Own::NewerLog(newer_log(3, (0, 0), &[2, 2]))));
        let mut heartbeat = Message::default();
        heartbeat.set_msg_type(MessageType::MsgHeartbeat);
        (heartbeat.term, heartbeat.commit) = (3, 2);
        log.step(clocks(NOW), 5, &wire::encode(&heartbeat, 0, log.raft.store()).unwrap());
        sent(&mut log);
        assert_eq!((log.commit(), log.term_at(2)), (2, Some(1)));
    });
}

#[test]
fn a_leader_takes_no_log() {
    needs(Mutation::Unguarded(ElectionGuard::TakeAsCandidate), || {
        let mut log = voter(1, Paxos, &[]);
        campaign(&mut log);
        for id in [3, 4] {
            log.step(clocks(NOW), id, &vote(MessageType::MsgRequestVoteResponse, 3));
        }
        assert!(log.is_leader());
        log.step(clocks(NOW), 2, &encode_own(&Own::NewerLog(newer_log(3, (0, 0), &[2, 3]))));
        assert!(log.is_leader());
    });
}

/// By then the candidate may have acknowledged entries that the others have since compacted.
#[test]
fn a_log_sent_in_an_earlier_term_is_ignored() {
    needs(Mutation::Unguarded(ElectionGuard::TakeAsCandidate), || {
        let mut log = voter(1, Paxos, &[]);
        campaign(&mut log);
        log.step(clocks(NOW), 5, &append(4, (0, 0), &[1], 0));
        sent(&mut log);
        log.step(clocks(NOW), 2, &encode_own(&Own::NewerLog(newer_log(3, (0, 0), &[2]))));
        assert_eq!(log.term_at(1), Some(1));
    });
}

#[test]
fn of_two_logs_the_newer_one_stays() {
    needs(Mutation::Unguarded(ElectionGuard::TakeNewer), || {
        let mut log = voter(1, Paxos, &[]);
        campaign(&mut log);
        for terms in [[2, 2], [1, 1]] {
            log.step(clocks(NOW), 2, &encode_own(&Own::NewerLog(newer_log(3, (0, 0), &terms))));
        }
        assert_eq!(log.term_at(2), Some(2));
    });
}

/// Two voters have different first entries, and one sends only the entries after its own.
#[test]
fn two_logs_are_never_spliced() {
    needs(Mutation::Unguarded(ElectionGuard::TakeBehindShared), || {
        let mut log = voter(1, Paxos, &[1]);
        campaign(&mut log);
        for newer in [newer_log(3, (0, 0), &[2]), newer_log(3, (1, 1), &[2, 2])] {
            log.step(clocks(NOW), 2, &encode_own(&Own::NewerLog(newer)));
        }
        assert_eq!(log.last_index(), 1);
    });
}

/// Otherwise a candidate could lead with entries of later terms than its own, and its log could
/// look newer than those that hold the committed entries.
#[test]
fn a_voter_in_a_later_term_sends_no_log() {
    needs(Mutation::Unguarded(ElectionGuard::HandInTerm), || {
        let [_, request] = campaign(&mut voter(1, Paxos, &[1]));
        let mut log = voter(2, Paxos, &[1]);
        log.step(clocks(0), 5, &append(4, (1, 1), &[4], 0));
        sent(&mut log);
        log.tick(clocks(3 * NOW));
        log.campaign();
        sent(&mut log);
        log.step(clocks(3 * NOW), 1, &request);
        assert_eq!(sent(&mut log), []);
    });
}

#[test]
fn a_received_log_is_acknowledged_only_when_durable() {
    needs(Mutation::AckUnsynced, || {
        let mut log = voter(1, Paxos, &[]);
        campaign(&mut log);
        log.step(clocks(NOW), 2, &encode_own(&Own::NewerLog(newer_log(3, (0, 0), &[2, 2]))));
        // Until the entries are durable, the replica neither leads nor acknowledges them.
        log.step(clocks(NOW), 5, &append(3, (2, 2), &[], 0));
        let out = take(&mut log);
        assert_eq!((entries(&out.persist).len(), log.raft.raft_log.persisted), (2, 0));
        assert!(out.send_now.iter().all(|(_, bytes)| bytes[0] != 2));
        assert!(out.send_durable.iter().any(|(_, bytes)| bytes[0] == 2));
    });
}
