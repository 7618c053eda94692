//! Timeouts and leases between far voters.

use super::guards::needs;
use super::scenarios::{reads_at_once, settle};
use super::world::World;
use super::*;
use quorate_base::mutation::PaceBug;

/// A heartbeat of term 1 from a leader whose tick is 40 ms, and a vote request of term 2.
const SLOW_HEARTBEAT: [u8; 11] = [7, 40, 1, 0, 0, 0, 0, 0, 0, 0, 0];
const VOTE: [u8; 11] = [3, 0, 2, 1, 1, 0, 0, 0, 0, 0, 0];
const PROMISE_MS: Millis = 4 * ELECTION_MS;

pub(super) fn set_round_trip(log: &mut RaftLog, round_trip_ms: Millis) {
    log.set_proximity(&|_| Proximity { round_trip_ms, ..Proximity::default() });
}

fn voter(id: NodeId, restored: Restored) -> RaftLog {
    RaftLog::new(SHARD, id, &[1, 2, 3], restored, id).unwrap()
}

/// Returns a follower of node 3 in term 1, at the default pace.
fn follower() -> RaftLog {
    let mut log = voter(1, Restored::default());
    log.step(clocks(0), 3, &fast_heartbeat());
    let out = take(&mut log);
    log.persisted(out.seq);
    log
}

fn fast_heartbeat() -> [u8; 11] {
    let mut heartbeat = SLOW_HEARTBEAT;
    heartbeat[1] = 0;
    heartbeat
}

/// Asserts that the replica neither votes nor campaigns from `from` until `until`, and votes soon after.
fn check_promise(log: &mut RaftLog, from: Millis, until: Millis) {
    for now in from..until {
        log.step(clocks(now), 2, &VOTE);
        assert_eq!((log.term(), log.raft.state), (1, StateRole::Follower), "at {now}");
    }
    log.step(clocks(until + 100), 2, &VOTE);
    assert_eq!(log.term(), 2);
}

#[test]
fn a_follower_promises_what_its_leader_asks_for() {
    needs(Mutation::Pace(PaceBug::PromiseAtOwnPace), || {
        let mut log = follower();
        log.step(clocks(0), 3, &SLOW_HEARTBEAT);
        // A delayed heartbeat from before the leader slowed down.
        log.step(clocks(0), 3, &fast_heartbeat());
        check_promise(&mut log, 0, PROMISE_MS);
    });
}

#[test]
fn a_long_promise_survives_a_restart() {
    needs(Mutation::Pace(PaceBug::ForgetPromise), || {
        let mut log = follower();
        log.step(clocks(0), 3, &SLOW_HEARTBEAT);
        let mut log = voter(1, replay(&take(&mut log).persist, 0, 0));
        check_promise(&mut log, 10, 10 + PROMISE_MS);
    });
}

#[test]
fn a_longer_promise_is_durable_before_it_is_given() {
    needs(Mutation::Pace(PaceBug::PromiseBeforeSync), || {
        let mut log = follower();
        for is_durable in [false, false, true] {
            if is_durable {
                log.persisted(log.last_seq);
            }
            log.step(clocks(0), 3, &SLOW_HEARTBEAT);
            assert_eq!(take(&mut log).send_now.len(), usize::from(is_durable));
        }
    });
}

#[test]
fn the_state_record_has_the_older_format_at_the_default_pace() {
    let mut log = follower();
    for (now, heartbeat, format) in [
        (0, SLOW_HEARTBEAT, Some(3)),
        (100, fast_heartbeat(), None),
        (PROMISE_MS - ELECTION_MS, fast_heartbeat(), Some(2)),
    ] {
        log.step(clocks(now), 3, &heartbeat);
        assert_eq!(replay(&take(&mut log).persist, 0, 0).state.map(|state| state[0]), format);
    }
}

#[test]
fn a_far_leader_keeps_its_lease_for_a_minute_after_a_read() {
    let mut logs = [1, 2, 3].map(|id| voter(id, Restored::default()));
    logs.iter_mut().for_each(|log| set_round_trip(log, 300));
    let run = |logs: &mut [RaftLog], ms: std::ops::Range<Millis>| {
        ms.step_by(20).for_each(|now| settle(now, logs));
    };
    run(&mut logs, 0..5_000);
    let leader = logs.iter().position(RaftLog::is_leader).unwrap();
    assert!(!reads_at_once(&mut logs[leader], clocks(5_000), Proof::Lease));
    run(&mut logs, 5_000..60_000);
    assert!(reads_at_once(&mut logs[leader], clocks(60_000), Proof::Lease));
    set_round_trip(&mut logs[leader], 400);
    assert!(!reads_at_once(&mut logs[leader], clocks(60_000), Proof::Lease), "a new pace ends it");
    run(&mut logs, 60_000..125_000);
    assert!(logs.iter().all(|log| log.next_deadline().is_none()));
}

#[test]
fn two_far_candidates_never_split_the_vote() {
    const ONE_WAY_MS: Millis = 150;
    for seed in 0..50 {
        let log = |id| RaftLog::new(SHARD, id, &[1, 2, 3], Restored::default(), 2 * seed + id);
        let mut logs = [1, 2].map(|id| log(id).unwrap());
        logs.iter_mut().for_each(|log| set_round_trip(log, 2 * ONE_WAY_MS));
        let mut in_flight: VecDeque<(Millis, usize, Vec<u8>)> = VecDeque::new();
        for now in (1_000..2_600).step_by(10) {
            while let Some((_, from, bytes)) = in_flight.pop_front_if(|(at, ..)| *at <= now) {
                logs[1 - from].step(clocks(now), from as NodeId + 1, &bytes);
            }
            for (at, log) in logs.iter_mut().enumerate() {
                log.tick(clocks(now));
                let out = take(log);
                log.persisted(out.seq);
                let sent = out.send_now.into_iter().chain(out.send_durable).filter(|it| it.0 != 3);
                in_flight.extend(sent.map(|(_, bytes)| (now + ONE_WAY_MS, at, bytes)));
            }
        }
        assert!(logs.iter().any(|log| log.is_leader() && log.term() == 1), "seed {seed}");
    }
}

#[test]
fn a_far_follower_is_sent_a_bounded_number_of_bytes_ahead() {
    let mut logs = [1, 2, 3].map(|id| voter(id, Restored::default()));
    (0..1_000).step_by(10).for_each(|now| settle(now, &mut logs));
    let leader = logs.iter_mut().find(|log| log.is_leader()).unwrap();
    set_round_trip(leader, 200);
    let mut sent_bytes = 0;
    for _ in 0..100 {
        leader.propose(vec![1; 100_000]).unwrap();
        sent_bytes += take(leader).send_now.iter().map(|(_, bytes)| bytes.len()).sum::<usize>();
    }
    assert!((3_000_000..4_000_000).contains(&(sent_bytes / 2)), "{sent_bytes}");
}

#[test]
fn a_long_probe_is_repeated_once_the_follower_has_answered_what_came_after_it() {
    let mut logs = [1, 2, 3].map(|id| voter(id, Restored::default()));
    (0..1_000).step_by(10).for_each(|now| settle(now, &mut logs));
    let leader = logs.iter().position(RaftLog::is_leader).unwrap();
    let far = (leader + 1) % 3;
    set_round_trip(&mut logs[leader], 20);
    logs[leader].link_reset(far as u64 + 1);
    let index = logs[leader].propose(vec![1; 100_000]).unwrap();
    let mut long_probes = 0;
    for now in (1_000..1_500).step_by(10) {
        for from in 0..3 {
            logs[from].tick(clocks(now));
            let out = take(&mut logs[from]);
            logs[from].persisted(out.seq);
            for (to, bytes) in out.send_now.into_iter().chain(out.send_durable) {
                let (from, at) = (from as u64 + 1, to as usize - 1);
                let kind = wire::decode(from, to, &bytes).map(|it| it.message.get_msg_type());
                if at == far && kind == Some(raft::eraftpb::MessageType::MsgAppend) {
                    long_probes += usize::from(bytes.len() > 100_000);
                } else {
                    logs[at].step(clocks(now), from, &bytes);
                }
            }
        }
    }
    assert_eq!(long_probes, 1);
    (1_500..1_800).step_by(10).for_each(|now| settle(now, &mut logs));
    assert_eq!(logs[far].last_index(), index);
}

#[test]
fn preferred_voters_are_first_in_line() {
    let conf = Conf::of_voters(&[1, 2, 3, 4, 5]);
    for shard in 0..4 {
        assert_eq!(conf.place_in_line(4, 1, shard, &[1, 4]), Some((0, 3)));
    }
}

#[test]
fn reads_are_linearizable_while_replicas_disagree_on_the_pace() {
    let mut reads = 0;
    for seed in 0..20 {
        let mut world = World::new(seed).with(|faults| faults.repace = 5);
        world.run_faults();
        reads += world.seen.reads;
    }
    assert!(reads > 1_000, "{reads}");
}

#[test]
fn a_broken_link_does_not_shorten_the_timeout_of_an_awake_follower() {
    let campaigns_at = |link_breaks: bool| {
        let mut log = follower();
        log.step(clocks(0), 3, &SLOW_HEARTBEAT);
        if link_breaks {
            log.peer_gone(clocks(PROMISE_MS - 100), 3);
        }
        (PROMISE_MS..2 * PROMISE_MS).find(|now| {
            log.tick(clocks(*now));
            log.raft.state == StateRole::PreCandidate
        })
    };
    assert_eq!(campaigns_at(true).unwrap(), campaigns_at(false).unwrap());
}

/// Its leader has promoted it, and needs its vote before it can say so.
#[test]
fn a_learner_that_grants_a_pre_vote_also_grants_the_vote() {
    for seed in 0..64 {
        let mut log = RaftLog::joining(SHARD, 1, &[3], Restored::default(), seed).unwrap();
        set_round_trip(&mut log, 50);
        log.step(clocks(0), 3, &fast_heartbeat());
        let mut pre_vote = VOTE;
        pre_vote[0] = 5;
        log.step(clocks(1_000), 3, &pre_vote);
        log.step(clocks(1_050), 3, &VOTE);
        assert_eq!(log.term(), 2, "seed {seed}");
    }
}
