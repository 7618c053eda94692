//! How commands behave in an eventual space, where replicas change the same keys concurrently.

use super::{KeyPositions, Spec};
use crate::parse::is_word;

/// How a command's changes merge with concurrent ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merging {
    /// The command is read-only.
    Reads,
    /// Both changes take effect: elements merge individually, and increments add up.
    Merges,
    /// The whole value is replaced. Strings are last-writer-wins; collections keep the elements of
    /// both writes.
    Whole,
    /// Requires consensus: on two replicas, two clients could both win a conditional write, pop
    /// the same element, or replace a value with their own edit of it.
    NeedsAgreement,
    /// Rejected: the command needs a total order, or another space.
    Refused,
}

/// A command's declared merge behaviour.
#[derive(Clone, Copy, Debug)]
pub(super) struct Merged {
    usually: Option<Merging>,
    /// Predicates for arguments that need consensus, and for those that are rejected.
    excludes: fn(&[&[u8]]) -> bool,
    refuses: fn(&[&[u8]]) -> bool,
    /// Which key gets a value that is computed from the other keys.
    destination: Option<Destination>,
}

/// The place of a command's destination among its keys.
#[derive(Clone, Copy, Debug)]
pub enum Destination {
    /// Before the sources.
    First,
    /// After the source, if the command stores anything.
    Last,
}

impl Merged {
    pub(super) const fn new(usually: Option<Merging>) -> Self {
        Self { usually, excludes: |_| false, refuses: |_| false, destination: None }
    }
}

/// Whether an option is among the arguments from `from` on.
pub(crate) fn has_option(args: &[&[u8]], from: usize, option: &str) -> bool {
    args.iter().skip(from).any(|word| is_word(word, option))
}

impl<R> Spec<R> {
    /// Returns the merge behaviour for these arguments; `None` if undeclared.
    pub fn merging(&self, args: &[&[u8]]) -> Option<Merging> {
        if (self.merged.refuses)(args) {
            return Some(Merging::Refused);
        } else if (self.merged.excludes)(args) || self.reads_destination(args) {
            return Some(Merging::NeedsAgreement);
        }
        self.merged.usually
    }

    /// Returns the default merge behaviour, ignoring options.
    pub fn usual_merging(&self) -> Option<Merging> {
        self.merged.usually
    }

    /// See [`Merging::Merges`].
    pub const fn merges(self) -> Self {
        self.merged(Merging::Merges)
    }

    /// See [`Merging::Whole`].
    pub const fn merges_whole(self) -> Self {
        self.merged(Merging::Whole)
    }

    /// Declares [`Merging::Whole`] for a command that stores what it computes from other keys. If
    /// the destination is a source too, the command edits it, and needs agreement.
    pub const fn stores_at(mut self, destination: Destination) -> Self {
        self.merged.destination = Some(destination);
        self.merges_whole()
    }

    /// See [`Merging::NeedsAgreement`].
    pub const fn needs_agreement(self) -> Self {
        self.merged(Merging::NeedsAgreement)
    }

    /// Declares [`Merging::NeedsAgreement`] for arguments that match the predicate.
    pub const fn needs_agreement_if(mut self, excludes: fn(&[&[u8]]) -> bool) -> Self {
        self.merged.excludes = excludes;
        self
    }

    /// See [`Merging::Refused`].
    pub const fn cannot_merge(self) -> Self {
        self.merged(Merging::Refused)
    }

    /// Declares [`Merging::Refused`] for arguments that match the predicate.
    pub const fn cannot_merge_if(mut self, refuses: fn(&[&[u8]]) -> bool) -> Self {
        self.merged.refuses = refuses;
        self
    }

    fn reads_destination(&self, args: &[&[u8]]) -> bool {
        let Some(destination) = self.merged.destination else { return false };
        let mut positions = KeyPositions::new();
        self.key_positions(args, &mut positions);
        let split = match destination {
            Destination::First => positions.split_first(),
            Destination::Last => positions.split_last(),
        };
        split.is_some_and(|(to, from)| from.iter().any(|at| args.get(*at) == args.get(*to)))
    }

    const fn merged(mut self, merging: Merging) -> Self {
        self.merged.usually = Some(merging);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merging(line: &str) -> Merging {
        let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
        let spec = crate::commands::all().find(|spec| is_word(args[0], spec.name));
        spec.unwrap().merging(&args).unwrap()
    }

    #[test]
    fn an_edit_that_would_replace_the_whole_value_needs_agreement() {
        for line in [
            "APPEND k v",
            "SETRANGE k 1 v",
            "SETBIT k 1 1",
            "BITFIELD k GET u8 0 SET u8 0 1",
            "BITFIELD k OVERFLOW SAT INCRBY u8 0 1",
            "BITOP OR k a k",
            "SDIFFSTORE k k a",
            "SINTERSTORE k a k",
            "ZUNIONSTORE k 2 a k",
            "ZINTERSTORE k 1 k WEIGHTS 2",
            "ZDIFFSTORE k 2 k a",
            "ZRANGESTORE k k 0 9",
            "GEOSEARCHSTORE k k FROMMEMBER m BYRADIUS 1 km",
            "GEORADIUS k 13 38 1 km STORE k",
            "GEORADIUSBYMEMBER k m 1 km STOREDIST k",
            "SORT k STORE k",
        ] {
            assert_eq!(merging(line), Merging::NeedsAgreement, "{line}");
        }
    }

    #[test]
    fn replacing_a_value_needs_no_agreement() {
        for line in [
            "GETSET k v",
            "BITFIELD k OVERFLOW SAT GET u8 0",
            "BITOP OR k a a",
            "SUNIONSTORE k k a",
            "ZUNIONSTORE 2 2 a b WEIGHTS 2 2",
            "SORT k",
            "SORT a STORE k",
        ] {
            assert_eq!(merging(line), Merging::Whole, "{line}");
        }
    }
}
