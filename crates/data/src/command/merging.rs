//! What becomes of a command in an eventual space, where other copies change the same keys at the same
//! time.

use super::Spec;
use crate::parse::is_word;

/// How what a command changes is merged with what others change without knowing of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merging {
    /// It changes nothing.
    Reads,
    /// Both count: elements are added, removed and replaced one by one, and sums add up.
    Merges,
    /// It gives a key another value as a whole. Of two strings the later one wins; a collection has the
    /// elements of both.
    Whole,
    /// Clients at two copies could each be told that only they had succeeded, or get the same element: it
    /// is for copies that agree first.
    NeedsAgreement,
    /// It needs an order that copies do not have among them, or another space.
    Refused,
}

/// What is said of a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Merged {
    usually: Option<Merging>,
    /// Whether these arguments need agreement, and whether they are refused.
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
    /// What copies do with it; `None` if that is not said.
    pub fn merging(&self, args: &[&[u8]]) -> Option<Merging> {
        if (self.merged.refuses)(args) {
            return Some(Merging::Refused);
        } else if (self.merged.excludes)(args) {
            return Some(Merging::NeedsAgreement);
        }
        self.merged.usually
    }

    /// The same whatever its options are.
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

    /// The same, but only with these arguments.
    pub const fn needs_agreement_if(mut self, excludes: fn(&[&[u8]]) -> bool) -> Self {
        self.merged.excludes = excludes;
        self
    }

    /// See [`Merging::Refused`].
    pub const fn cannot_merge(self) -> Self {
        self.merged(Merging::Refused)
    }

    /// The same, but only with these arguments.
    pub const fn cannot_merge_if(mut self, refuses: fn(&[&[u8]]) -> bool) -> Self {
        self.merged.refuses = refuses;
        self
    }

    const fn merged(mut self, merging: Merging) -> Self {
        self.merged.usually = Some(merging);
        self
    }
}
