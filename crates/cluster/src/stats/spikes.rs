//! Times at which commands took longer than `latency-monitor-threshold`: `LATENCY LATEST` and
//! `HISTORY`.

use std::collections::{BTreeMap, VecDeque};

/// Latency spikes remembered per event, as in Redis.
/// At the bound: the oldest are dropped.
const SAMPLES_MAX: usize = 160;

/// What Redis calls commands that take constant or logarithmic time.
const FAST: &str = "fast-command";
const OTHER: &str = "command";

/// Spikes by event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spikes(BTreeMap<&'static str, Event>);

/// The spikes of one event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The longest ever, in milliseconds.
    pub max_ms: u64,
    /// Unix seconds, ascending, each with its longest spike in milliseconds.
    pub samples: VecDeque<(u64, u64)>,
}

impl Spikes {
    /// Records a spike of `ms` at Unix second `at`.
    pub fn note(&mut self, fast: bool, at: u64, ms: u64) {
        self.0.entry(if fast { FAST } else { OTHER }).or_default().note(at, ms);
    }

    /// Merges another worker's spikes.
    pub fn add(&mut self, other: &Self) {
        for (name, theirs) in &other.0 {
            let ours = self.0.entry(name).or_default();
            let mut all: Vec<_> = ours.samples.drain(..).chain(theirs.samples.clone()).collect();
            all.sort_unstable();
            all.into_iter().for_each(|(at, ms)| ours.note(at, ms));
            ours.max_ms = ours.max_ms.max(theirs.max_ms);
        }
    }

    /// All events with their spikes.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&'static str, &Event)> {
        self.0.iter().map(|(name, event)| (*name, event))
    }

    /// Removes and returns the named events, or all if `names` is empty.
    pub fn take(&mut self, names: &[Vec<u8>]) -> Self {
        let is_named = |name: &&'static str, _: &mut Event| {
            names.is_empty() || names.iter().any(|n| n.eq_ignore_ascii_case(name.as_bytes()))
        };
        Self(self.0.extract_if(.., is_named).collect())
    }
}

impl Event {
    fn note(&mut self, at: u64, ms: u64) {
        self.max_ms = self.max_ms.max(ms);
        match self.samples.back_mut() {
            Some((last, longest)) if *last == at => *longest = ms.max(*longest),
            _ => self.samples.push_back((at, ms)),
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spikes_of_workers_become_one_history() {
        let (mut one, mut other) = (Spikes::default(), Spikes::default());
        one.note(false, 1, 50);
        one.note(false, 3, 10);
        other.note(false, 3, 20);
        other.note(false, 2, 30);
        other.note(true, 2, 9);
        one.add(&other);
        let command = &one.0[OTHER];
        assert_eq!((command.max_ms, &command.samples), (50, &[(1, 50), (2, 30), (3, 20)].into()));
        (0..1_000).for_each(|at| one.note(true, at, 1));
        assert_eq!(one.0[FAST].samples.len(), SAMPLES_MAX);
        assert_eq!(one.take(&[b"COMMAND".to_vec()]).iter().len(), 1);
        assert_eq!(one.take(&[]).iter().len(), 1);
    }
}
