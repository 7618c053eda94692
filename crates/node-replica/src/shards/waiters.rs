//! The blocked commands of one key, and which of them a change wakes.
//!
//! Commands that take the same kind of element form a queue: if the first finds nothing, neither do the
//! others. So a change wakes only the first of each queue, and each that leaves wakes the next. The cost
//! of a change then depends on how many commands it serves, not on how many wait.

use quorate_data::command::Wanted;
use quorate_protocol::ids::{JobId, WorkerId};
use std::collections::{BTreeMap, VecDeque};

/// A blocked command.
pub type Waiter = (WorkerId, JobId);

#[derive(Debug, Default)]
pub struct Waiters {
    queues: BTreeMap<Wanted, Queue>,
    arrivals: u64,
}

#[derive(Debug, Default)]
struct Queue {
    /// With the numbers of their arrivals, oldest first.
    waiters: VecDeque<(u64, Waiter)>,
    /// The key has changed since the first waiter last found nothing.
    may_be_served: bool,
}

impl Waiters {
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Whether a command waits for an element of a list or sorted set.
    pub fn has_pops(&self) -> bool {
        self.queues.keys().any(|it| matches!(it, Wanted::ListElement | Wanted::SortedSetMember))
    }

    pub fn add(&mut self, wanted: &Wanted, waiter: Waiter) {
        self.arrivals += 1;
        self.queues.entry(wanted.clone()).or_default().waiters.push_back((self.arrivals, waiter));
    }

    /// The key has changed: the waiters to wake, oldest first.
    pub fn on_change(&mut self) -> Vec<Waiter> {
        // Commands over several shards reserve elements in the order in which they are woken.
        let wakes_all = self.queues.contains_key(&Wanted::Change);
        let mut woken = Vec::new();
        for (wanted, queue) in &mut self.queues {
            let is_whole = wakes_all || *wanted == Wanted::StreamEntry;
            queue.may_be_served = !is_whole;
            woken.extend(queue.waiters.iter().take(if is_whole { usize::MAX } else { 1 }));
        }
        woken.sort_unstable();
        woken.into_iter().map(|(_, waiter)| waiter).collect()
    }

    /// A waiter was woken and has found nothing.
    pub fn on_nothing_found(&mut self, wanted: &Wanted) {
        if let Some(queue) = self.queues.get_mut(wanted) {
            queue.may_be_served = false;
        }
    }

    /// Removes a waiter; returns the one to wake in its place.
    pub fn remove(&mut self, waiter: Waiter) -> Option<Waiter> {
        let (queue, at) = self.queues.values_mut().find_map(|queue| {
            let at = queue.waiters.iter().position(|(_, other)| *other == waiter)?;
            Some((queue, at))
        })?;
        queue.waiters.remove(at);
        let next = queue.waiters.front().filter(|_| at == 0 && queue.may_be_served);
        let next = next.map(|(_, waiter)| *waiter);
        self.queues.retain(|_, queue| !queue.waiters.is_empty());
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiters(all: &[Wanted]) -> Waiters {
        let mut waiters = Waiters::default();
        all.iter().zip(0..).for_each(|(wanted, job)| waiters.add(wanted, (0, JobId(job))));
        waiters
    }

    fn jobs(woken: &[Waiter]) -> Vec<JobId> {
        woken.iter().map(|(_, job)| *job).collect()
    }

    #[test]
    fn a_change_wakes_one_consumer_of_each_group_and_every_reader() {
        let [a, b] = [b"a", b"b"].map(|name| Wanted::GroupEntry(name.to_vec(), None));
        let reader = Wanted::StreamEntry;
        let mut waiters =
            waiters(&[b.clone(), a.clone(), reader.clone(), a.clone(), b, reader, a.clone()]);
        assert_eq!(jobs(&waiters.on_change()), [0, 1, 2, 5].map(JobId));
        assert_eq!(waiters.remove((0, JobId(1))), Some((0, JobId(3))));
        waiters.on_nothing_found(&a);
        assert_eq!(waiters.remove((0, JobId(3))), None, "one that times out wakes nobody");
        assert_eq!(waiters.remove((0, JobId(2))), None);
    }

    #[test]
    fn a_command_over_several_shards_keeps_its_turn() {
        let mut waiters = waiters(&[Wanted::ListElement, Wanted::ListElement, Wanted::Change]);
        assert_eq!(jobs(&waiters.on_change()), [0, 1, 2].map(JobId));
    }
}
