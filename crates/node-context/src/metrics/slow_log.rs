//! The slow commands of one worker's clients.

use quorate_protocol::calls::SlowCommand;
use quorate_protocol::ids::WorkerId;
use std::collections::VecDeque;

/// The slow commands of one worker's clients, the newest last.
#[derive(Debug, Default)]
pub struct SlowLog {
    kept: VecDeque<SlowCommand>,
    count: u64,
}

impl SlowLog {
    /// Adds a command under an id that no other worker uses, and keeps at most `len_max`.
    pub fn push(
        &mut self,
        mut slow: SlowCommand,
        (worker, workers): (WorkerId, WorkerId),
        len_max: usize,
    ) {
        slow.id = self.count * u64::from(workers) + u64::from(worker);
        self.count += 1;
        self.kept.push_back(slow);
        self.kept.drain(..self.kept.len().saturating_sub(len_max));
    }

    /// The newest entries, at most `count`.
    pub fn newest(&self, count: usize) -> Vec<SlowCommand> {
        self.kept.iter().rev().take(count).cloned().collect()
    }

    pub fn entry_count(&self) -> usize {
        self.kept.len()
    }

    pub fn clear(&mut self) {
        self.kept.clear();
    }
}
