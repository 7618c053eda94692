//! A replica that may have forgotten votes must not count towards a commit quorum.

use super::guards::{Group, NOW};
use super::*;

/// The others may have removed the replica and gone on in a later term, unknown to this leader.
#[test]
fn a_snapshot_does_not_make_a_lost_replica_count_towards_a_quorum() {
    let mut group = Group::of(3);
    group.elect(0, &[0, 1, 2]);
    group.replicate(0, &[0, 1, 2]);
    let (commit, term) = (group.logs[0].commit(), group.logs[0].term());
    let lost = Restored { lost: true, ..Restored::default() };
    group.logs[1] = RaftLog::new(SHARD, 2, &[1, 2, 3], lost, 7).unwrap();
    group.replicate(0, &[0, 1]);

    group.logs[1].begin_install();
    group.logs[1].install(commit, term);
    group.talk(&[0, 1], |_| false);
    group.logs[0].propose(vec![1]).unwrap();
    (0..5).for_each(|_| group.replicate(0, &[0, 1]));
    assert_eq!(group.logs[0].commit(), commit);

    (0..5).for_each(|_| group.replicate(0, &[0, 1, 2]));
    assert!(group.logs[0].commit() > commit && !group.logs[1].is_lost());
}

#[test]
fn a_replica_whose_disk_was_rolled_back_does_not_vote_until_it_has_caught_up() {
    let mut group = Group::of(3);
    group.elect(0, &[0, 1, 2]);
    group.logs[0].propose(vec![1]).unwrap();
    group.replicate(0, &[0, 1, 2]);
    group.logs[1] = RaftLog::new(SHARD, 2, &[1, 2, 3], Restored::default(), 7).unwrap();
    (0..5).for_each(|_| group.replicate(0, &[0, 1]));
    assert!(group.logs[1].is_lost());

    (0..5).for_each(|_| group.replicate(0, &[0, 1, 2]));
    assert!(!group.logs[1].is_lost());
    assert_eq!(group.logs[1].commit(), group.logs[0].commit());
}

#[test]
fn a_leader_steps_down_if_most_voters_have_forgotten_their_votes() {
    for (lost, leads) in [(1..2, true), (1..3, false)] {
        let mut group = Group::of(3);
        group.elect(0, &[0, 1, 2]);
        group.replicate(0, &[0, 1, 2]);
        for at in lost {
            let restored = Restored { lost: true, ..Restored::default() };
            group.logs[at] = RaftLog::new(SHARD, at as u64 + 1, &[1, 2, 3], restored, 7).unwrap();
        }
        for step in 0..200 {
            group.logs[0].tick(clocks(NOW + 20 * step));
            group.replicate(0, &[0, 1, 2]);
        }
        assert_eq!(group.logs[0].is_leader(), leads);
    }
}
