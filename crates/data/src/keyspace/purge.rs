//! The log entry with which a strong shard drops its recorded replies, because they may quote the data
//! of a strict space. Its id and index are flushed and included in snapshots, so that every replica
//! knows which part of the log precedes it.

use crate::keyspace::Keyspace;
use quorate_base::Index;

impl Keyspace {
    /// Drops the recorded replies, and logs that as the purge `id`.
    pub fn log_purge(&mut self, id: u64) {
        self.recorder.purge(id);
        self.requests.drop_replies();
        self.requests.purged = Some((id, self.recorder.index()));
    }

    /// Returns the log index of the last purge, if it has this id.
    pub fn purge_index(&self, id: u64) -> Option<Index> {
        self.requests.purged.filter(|(last, _)| *last == id).map(|(_, index)| index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::requests::{Outcome, RequestId, RequestState};
    use crate::testing::MemoryTable;

    #[test]
    fn a_purge_drops_replies_on_every_replica_and_survives_a_flush() {
        let table = MemoryTable::default();
        let open = || Keyspace::new(0, 1, Box::new(table.clone()));
        let id = |number| RequestId { session: 7, number };
        let (mut leader, mut follower) = (open(), open());
        leader.begin_batch(3, 1_000);
        leader.open_session(7);
        leader.request_executed(id(1), 0, b"+secret\r\n");
        leader.request_executed(id(2), 0, b"+OK\r\n");
        leader.log_purge(9);
        follower.replay(3, &leader.take_batch()).unwrap();
        table.apply(&follower.flush_now(3, 1));
        let mut restarted = open();
        restarted.load_requests().unwrap();
        assert_eq!(restarted.requests, follower.requests);
        for replica in [leader, follower, restarted] {
            assert_eq!([9, 8].map(|id| replica.purge_index(id)), [Some(3), None]);
            assert_eq!(replica.request_state(id(1)), RequestState::Executed(3, Outcome::NotKept));
            let kept = Outcome::Reply(b"+OK\r\n".to_vec());
            assert_eq!(replica.request_state(id(2)), RequestState::Executed(3, kept));
        }
    }
}
