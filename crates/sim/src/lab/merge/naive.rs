//! A model of a naive replicated store with perfect clocks. Replicas execute commands locally and
//! merge whole values by last-writer-wins.

use crate::queue::Micros;
use std::collections::{BTreeMap, BTreeSet};

/// How a key without a value is shown.
pub(super) const EMPTY: &str = "(empty)";

/// One replica. A value is a set of words; a string or a counter has one.
#[derive(Clone, Debug, Default)]
pub(super) struct Naive(BTreeMap<&'static str, (Micros, BTreeSet<String>)>);

impl Naive {
    /// Executes a command that is written without its key, such as `SADD milk`.
    pub(super) fn execute(&mut self, at: Micros, key: &'static str, command: &str) {
        let (written, value) = self.0.entry(key).or_default();
        let number = |word: &str| word.parse::<i64>().expect("counters hold numbers");
        *written = at;
        match command.split_once(' ').expect("each command has an argument") {
            ("SADD", member) => drop(value.insert(member.into())),
            ("SREM", member) => drop(value.remove(member)),
            ("SET", text) => *value = [text.into()].into(),
            ("INCRBY", by) => {
                let sum = value.first().map_or(0, |old| number(old)) + number(by);
                *value = [sum.to_string()].into();
            }
            (other, _) => unreachable!("the model has no {other}"),
        }
    }

    /// Returns the state on which both replicas converge.
    pub(super) fn merge(mut self, other: Self) -> Self {
        for (key, theirs) in other.0 {
            let ours = self.0.entry(key).or_default();
            if theirs > *ours {
                *ours = theirs;
            }
        }
        self
    }

    pub(super) fn read(&self, key: &str) -> String {
        match self.0.get(key).map(|(_, value)| Vec::from_iter(value.iter().cloned())) {
            Some(words) if !words.is_empty() => words.join(" "),
            _ => EMPTY.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_concurrent_updates_are_lost() {
        let mut first = Naive::default();
        first.execute(1, "n", "INCRBY 10");
        let mut second = first.clone();
        second.execute(2, "n", "INCRBY 5");
        assert_eq!(first.clone().merge(second.clone()).read("n"), "15");
        first.execute(3, "n", "INCRBY 1");
        assert_eq!(first.clone().merge(second.clone()).read("n"), "11");
        assert_eq!(second.merge(first).read("n"), "11");
    }
}
