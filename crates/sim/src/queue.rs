//! The event queue. Events are ordered by simulated time, then by insertion.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Simulated time in microseconds since the world began.
pub type Micros = u64;

/// A second.
pub const SECOND: Micros = 1_000_000;

/// A millisecond.
pub const MILLISECOND: Micros = 1_000;

/// Pending events.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    /// Time, sequence number and index into `things`. Kept small, because the heap moves its
    /// elements often.
    heap: BinaryHeap<Reverse<(Micros, u64, usize)>>,
    planned: u64,
    things: Vec<Option<T>>,
    free: Vec<usize>,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        Self { heap: BinaryHeap::new(), planned: 0, things: Vec::new(), free: Vec::new() }
    }

    /// Schedules `what` for the time `at`.
    pub(crate) fn push(&mut self, at: Micros, what: T) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.things.push(None);
            self.things.len() - 1
        });
        self.things[place] = Some(what);
        self.planned += 1;
        self.heap.push(Reverse((at, self.planned, place)));
    }

    /// Removes the next event and returns it with its time.
    pub(crate) fn pop(&mut self) -> Option<(Micros, T)> {
        let Reverse((at, _, place)) = self.heap.pop()?;
        self.free.push(place);
        Some((at, self.things[place].take().expect("every heap entry has an event")))
    }

    /// Returns the time of the next event.
    pub(crate) fn next_at(&self) -> Option<Micros> {
        self.heap.peek().map(|Reverse((at, ..))| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_then_insertion() {
        let mut queue = Queue::new();
        for (at, what) in [(5, 'c'), (3, 'a'), (5, 'd'), (4, 'b')] {
            queue.push(at, what);
        }
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, [(3, 'a'), (4, 'b'), (5, 'c'), (5, 'd')]);
    }
}
