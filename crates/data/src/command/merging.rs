//! How commands behave in an eventual space, where replicas change the same keys concurrently.

use super::Spec;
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
    /// Requires consensus: on two replicas, two clients could both win a conditional write or pop
    /// the same element.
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
}

impl Merged {
    pub(super) const fn new(usually: Option<Merging>) -> Self {
        Self { usually, excludes: |_| false, refuses: |_| false }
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
        } else if (self.merged.excludes)(args) {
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

    const fn merged(mut self, merging: Merging) -> Self {
        self.merged.usually = Some(merging);
        self
    }
}
