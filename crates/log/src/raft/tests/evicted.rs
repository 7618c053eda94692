//! Followers that catch up with entries from the leader's journal.

use super::*;

/// Three replicas that evict every entry once it is committed.
struct Group {
    logs: Vec<RaftLog>,
    journals: [Vec<Record>; 3],
    absent: Option<usize>,
    now: Millis,
}

impl Group {
    fn new() -> Self {
        let open = |id| RaftLog::new(SHARD, id, &[1, 2, 3], Restored::default(), id).unwrap();
        let logs = (1..=3).map(open).collect();
        let mut group = Self { logs, journals: Default::default(), absent: None, now: 0 };
        group.logs[0].campaign();
        group.run(TICK_MS);
        group.write(0, 1);
        group.logs.iter_mut().for_each(|log| log.retain(0, usize::MAX));
        group
    }

    /// Returns a group whose third replica has missed ten entries.
    fn with_laggard() -> Self {
        let mut group = Self::new();
        group.absent = Some(2);
        group.write(0, 10);
        group.reconnect();
        group
    }

    fn write(&mut self, leader: usize, count: u8) {
        for byte in 0..count {
            self.logs[leader].propose(vec![leader as u8, byte]).unwrap();
        }
        self.run(2 * HEARTBEAT_MS);
    }

    fn reconnect(&mut self) {
        let absent = self.absent.take().unwrap();
        for at in (0..3).filter(|at| *at != absent) {
            self.logs[at].link_reset(absent as u64 + 1);
        }
        self.run(2 * HEARTBEAT_MS);
    }

    fn run(&mut self, ms: Millis) {
        for _ in 0..ms / TICK_MS {
            self.now += TICK_MS;
            self.logs.iter_mut().for_each(|log| log.tick(clocks(self.now)));
            (0..30).for_each(|step| self.drain(step % 3));
        }
    }

    fn drain(&mut self, at: usize) {
        let log = &mut self.logs[at];
        let out = take(log);
        if out.lost_leadership {
            log.replay_after(out.commit);
        }
        log.persisted(out.seq);
        log.applied(out.commit);
        log.compact(out.commit);
        self.journals[at].extend(out.persist);
        for (to, bytes) in out.send_now.into_iter().chain(out.send_durable) {
            let to = to as usize - 1;
            if self.absent.is_none_or(|absent| absent != at && absent != to) {
                self.logs[to].step(clocks(self.now), at as u64 + 1, &bytes);
            }
        }
    }

    fn stored(&self, at: usize, after: Index) -> Vec<Entry> {
        replay(&self.journals[at], 0, 0).entries.split_off(after as usize)
    }

    /// Sends four entries at a time, and returns the number of appends.
    fn catch_up(&mut self, leader: usize, follower: usize) -> usize {
        let (peer, mut appends) = (follower as u64 + 1, 0);
        while let Some(after) = self.logs[leader].lacks_evicted(peer) {
            let mut entries = self.stored(leader, after);
            entries.truncate(4);
            assert!(appends < 100 && self.logs[leader].send_evicted(peer, &entries));
            appends += 1;
            self.run(TICK_MS);
        }
        self.run(2 * HEARTBEAT_MS);
        assert_eq!(self.stored(follower, 0), self.stored(leader, 0));
        appends
    }
}

#[test]
fn all_replicas_keep_entries_until_the_follower_has_them() {
    let mut group = Group::with_laggard();
    assert!(group.logs[..2].iter().all(|log| log.needed_after() == Some(2)));
    assert_eq!(group.catch_up(0, 2), 3);
    assert!(group.logs.iter().all(|log| log.needed_after().is_none()));
}

#[test]
fn a_new_leader_replaces_the_old_leaders_tail_without_probing_each_entry() {
    let mut group = Group::new();
    group.absent = Some(0);
    group.write(0, 8);
    group.logs[1..].iter_mut().for_each(|log| log.peer_gone(clocks(group.now), 1));
    group.run(4 * ELECTION_MS);
    let second = group.logs.iter().position(RaftLog::is_leader).unwrap();
    group.write(second, 10);
    let third = 3 - second;
    group.logs[second].transfer(third as u64 + 1);
    group.run(2 * HEARTBEAT_MS);
    group.reconnect();
    // One rejected probe, then twelve entries.
    assert_eq!(group.catch_up(third, 0), 4);
}

#[test]
fn entries_of_another_branch_or_position_are_not_sent() {
    let mut group = Group::with_laggard();
    let mut entries = group.stored(0, 2);
    assert!(!group.logs[0].send_evicted(3, &[]));
    assert!(!group.logs[0].send_evicted(3, &entries[1..]));
    entries[0].term += 1;
    assert!(!group.logs[0].send_evicted(3, &entries));
}

#[test]
fn discarded_entries_are_not_sent() {
    let mut group = Group::with_laggard();
    let entries = group.stored(0, 2);
    let leader = &mut group.logs[0];
    assert_eq!((leader.journal_from(), leader.lacks_evicted(3)), (2, Some(2)));
    leader.discard(5);
    assert_eq!((leader.journal_from(), leader.lacks_evicted(3)), (5, None));
    assert!(!leader.send_evicted(3, &entries));
}
