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
fn a_sole_voter_stops_when_its_learner_has_committed_entries_that_it_lacks() {
    let mut group = Group::of(2);
    group.logs[1] = RaftLog::joining(SHARD, 2, &[1], Restored::default(), 7).unwrap();
    for (entries, is_lost) in [(10, false), (1, true)] {
        group.logs[0] = RaftLog::new(SHARD, 1, &[1], Restored::default(), 7).unwrap();
        group.replicate(0, &[0]);
        let members = Members { voters: vec![1], learners: vec![2], outgoing: Vec::new() };
        group.logs[0].reconfigure(&members).unwrap();
        (0..entries).for_each(|_| _ = group.logs[0].propose(vec![1]).unwrap());
        (0..5).for_each(|_| group.replicate(0, &[0, 1]));
        assert_eq!((group.logs[0].is_lost(), group.logs[0].is_leader()), (is_lost, !is_lost));
        assert!(group.logs[1].commit() > 10);
    }
    let commit = group.logs[0].commit();
    group.logs[0].replay_after(commit);
    group.logs[0].force_sole_voter().unwrap();
    assert!(group.logs[0].leading.is_some());
    group.logs[0].check_sole_voter(1, 100, 0);
    assert!(group.logs[0].is_leader(), "a forced recovery stands");
}

#[test]
fn the_learner_of_a_sole_voter_records_its_commit_index_once() {
    let mut group = Group::of(2);
    group.logs[0] = RaftLog::new(SHARD, 1, &[1], Restored::default(), 7).unwrap();
    group.logs[1] = RaftLog::joining(SHARD, 2, &[1], Restored::default(), 7).unwrap();
    group.replicate(0, &[0]);
    let members = Members { voters: vec![1], learners: vec![2], outgoing: Vec::new() };
    group.logs[0].reconfigure(&members).unwrap();
    for _ in 0..2 {
        let index = group.logs[0].propose(vec![1]).unwrap();
        (0..5).for_each(|_| group.replicate(0, &[0, 1]));
        assert!(group.logs[0].commit() >= index);
        assert_eq!(group.logs[1].saved_commit, group.logs[0].commit());
    }
    let mut outputs = crate::Outputs::default();
    group.logs[1].take(&mut outputs);
    assert!(outputs.persist.is_empty());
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

/// Restarts three replicas of a log of ten entries, each without the entry at its index in `missing`.
/// The first has restarted once more, so its journal no longer counts as damaged.
fn with_gaps(missing: [Index; 3]) -> Group {
    let mut group = Group::of(3);
    group.elect(0, &[0, 1, 2]);
    (2..=10).for_each(|n| _ = group.logs[0].propose(vec![n]).unwrap());
    group.replicate(0, &[0, 1, 2]);
    for (id, (log, missing)) in (1..).zip(group.logs.iter_mut().zip(missing)) {
        let entry = |index: Index| {
            let stored = log.raft.store().get(index).unwrap();
            Entry { index, term: stored.term, payload: Arc::clone(&stored.payload) }
        };
        let end = (log.term(), 10);
        let state = state_with_gap(&log.state(), 0, end);
        let gap =
            crate::Gap { runs: vec![(missing + 1..=10).map(entry).collect()], end: Some(end) };
        let entries = (1..missing).map(entry).collect();
        let mut restored = Restored { state, entries, gap: Some(gap), ..Restored::default() };
        if let Some(gap) = restored.gap.take_if(|_| id == 1) {
            restored.entries.extend(gap.into_entries(missing - 1));
        }
        *log = RaftLog::new(SHARD, id, &[1, 2, 3], restored, 7).unwrap();
    }
    for step in 0..100 {
        group.logs.iter_mut().for_each(|log| log.tick(clocks(NOW + 20 * step)));
        group.talk(&[0, 1, 2], |_| false);
    }
    group
}

#[test]
fn replicas_with_different_gaps_fill_them_from_each_other() {
    let mut group = with_gaps([3, 8, 8]);
    assert!(group.logs.iter().all(|log| !log.is_lost() && log.last_index() >= 10));
    group.elect(1, &[0, 1, 2]);
    group.replicate(1, &[0, 1, 2]);
    assert!(group.logs[1].commit() > 10);
}

#[test]
fn an_entry_that_all_replicas_have_lost_stops_the_group() {
    let group = with_gaps([5, 5, 5]);
    assert!(
        group.logs.iter().all(|log| log.is_lost() && !log.is_leader() && log.last_index() == 4)
    );
}

#[test]
fn a_fill_stops_before_an_entry_that_a_later_term_has_replaced() {
    let mut log = RaftLog::new(SHARD, 1, &[1, 2, 3], Restored::default(), 7).unwrap();
    log.step(clocks(0), 2, &append(2, (0, 0), &[1, 1, 1, 2, 2], 0));
    let entry = |(index, term)| Entry { index, term, payload: Arc::default() };
    let runs = vec![[(3, 1), (4, 2), (5, 2)].map(entry).into()];
    let restored = Restored {
        state: state_with_gap(&log.state(), 0, (2, 5)),
        entries: vec![entry((1, 1))],
        gap: Some(crate::Gap { runs, end: Some((2, 5)) }),
        ..Restored::default()
    };
    let mut log = RaftLog::new(SHARD, 1, &[1, 2, 3], restored, 7).unwrap();
    let entries = vec![(1, Arc::default()); 3];
    log.on_fill(crate::raft::elections::NewerLog { term: 1, after: (1, 1), commit: 0, entries });
    assert_eq!((log.last_index(), log.term_at(4)), (5, Some(2)));
}

#[test]
fn a_replaced_entry_that_fell_into_a_second_gap_is_replaced_again() {
    let entries = |list: &[(Index, Term)]| {
        let entry = |&(index, term): &(Index, Term)| Entry { index, term, payload: Arc::default() };
        list.iter().map(entry).collect::<Vec<_>>()
    };
    // The log was 1 1 1 2 2 2. Replica 2 still has a fourth entry of term 1.
    let replica = |id, kept: &[_], run: &[_], end| {
        let mut log = RaftLog::new(SHARD, id, &[1, 2, 3], Restored::default(), 7).unwrap();
        log.step(clocks(0), id % 3 + 1, &append(2, (0, 0), &[1], 0));
        let gap = Some(crate::Gap { runs: vec![entries(run)], end: Some(end) });
        let state = state_with_gap(&log.state(), 0, end);
        let restored = Restored { state, entries: entries(kept), gap, ..Restored::default() };
        RaftLog::new(SHARD, id, &[1, 2, 3], restored, 7).unwrap()
    };
    let mut group = Group::of(3);
    group.logs[0] = replica(1, &[(1, 1), (2, 1)], &[(5, 2), (6, 2)], (2, 6));
    group.logs[1] = replica(2, &[(1, 1), (2, 1), (3, 1), (4, 1)], &[(6, 2)], (2, 6));
    group.logs[2] = replica(3, &[(1, 1)], &[(3, 1), (4, 2)], (2, 6));
    for step in 0..200 {
        group.logs.iter_mut().for_each(|log| log.tick(clocks(NOW + 20 * step)));
        group.talk(if step < 100 { &[0, 1] } else { &[0, 1, 2] }, |_| false);
        if step == 99 {
            assert_eq!((group.logs[0].last_index(), group.logs[0].term_at(4)), (4, Some(1)));
        }
    }
    assert!(group.logs.iter().all(|log| !log.is_lost() && log.term_at(4) == Some(2)));
}
