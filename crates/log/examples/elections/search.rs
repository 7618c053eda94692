//! Breadth-first search of all reachable states.

use crate::protocol::{Rules, State, Step, Violation};
use std::collections::{HashMap, VecDeque, hash_map::Entry};
use std::hash::{BuildHasherDefault, Hasher};

/// How a search ended.
pub(crate) enum Outcome<const N: usize> {
    /// All states were visited.
    Complete,
    /// The state limit was reached. There is no violation in fewer steps than this.
    Stopped(u32),
    /// A violation and the trace that leads to it.
    Found(Violation, Vec<(Step, State<N>)>),
}

/// Fingerprints are hashes already.
#[derive(Default)]
pub(crate) struct AsIs(u64);

impl Hasher for AsIs {
    fn write(&mut self, _: &[u8]) {
        unreachable!("only numbers are hashed");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Maps each visited state to its predecessor.
type Seen = HashMap<u64, u64, BuildHasherDefault<AsIs>>;

/// Visits about `states_max` states at most. Returns the outcome and the number visited.
pub(crate) fn search<const N: usize>(rules: &Rules, states_max: usize) -> (Outcome<N>, usize) {
    let first = rules.start::<N>();
    let mut seen = Seen::default();
    seen.insert(rules.fingerprint(&first), 0);
    let mut waiting = VecDeque::from([(first, 0)]);
    let mut next = Vec::new();
    while let Some((state, steps)) = waiting.pop_front() {
        let from = rules.fingerprint(&state);
        rules.next(&state, &mut next);
        for (step, mut after) in next.drain(..) {
            if let Err(wrong) = rules.settle(&state, step, &mut after) {
                let mut path = trace(rules, &seen, from);
                let last = path.last().map_or(first, |(_, state)| *state);
                path.push(wrong_step(rules, &last));
                return (Outcome::Found(wrong, path), seen.len());
            }
            if let Entry::Vacant(place) = seen.entry(rules.fingerprint(&after)) {
                place.insert(from);
                waiting.push_back((after, steps + 1));
            }
        }
        if seen.len() > states_max {
            return (Outcome::Stopped(steps), seen.len());
        }
    }
    (Outcome::Complete, seen.len())
}

/// Returns the steps to the state with fingerprint `to`. Symmetric states share a fingerprint, so
/// the path is replayed from the start with one numbering.
fn trace<const N: usize>(rules: &Rules, seen: &Seen, to: u64) -> Vec<(Step, State<N>)> {
    let mut way = vec![to];
    while let Some(before) = seen.get(&way[way.len() - 1]).filter(|before| **before != 0) {
        way.push(*before);
    }
    let (mut path, mut state) = (Vec::new(), rules.start::<N>());
    for wanted in way.iter().rev().skip(1) {
        let mut next = Vec::new();
        rules.next(&state, &mut next);
        let step = next.into_iter().find_map(|(step, mut after)| {
            let is_sound = rules.settle(&state, step, &mut after).is_ok();
            (is_sound && rules.fingerprint(&after) == *wanted).then_some((step, after))
        });
        let step = step.expect("the same steps are possible whatever the replicas' names");
        state = step.1;
        path.push(step);
    }
    path
}

/// Returns the step from `state` that violates an invariant.
fn wrong_step<const N: usize>(rules: &Rules, state: &State<N>) -> (Step, State<N>) {
    let mut next = Vec::new();
    rules.next(state, &mut next);
    let wrong = next
        .into_iter()
        .find(|(step, after)| rules.settle(state, *step, &mut after.clone()).is_err());
    wrong.expect("the search found it")
}
