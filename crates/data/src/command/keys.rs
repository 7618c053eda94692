//! The positions of a command's keys, and how it accesses them.

use crate::parse;
use smallvec::SmallVec;

/// Positions in `args` that are keys.
pub type KeyPositions = SmallVec<[usize; 8]>;

/// Where the keys of a command are among its arguments.
#[derive(Clone, Copy, Debug)]
pub enum Keys {
    /// It has no keys and touches no data.
    None,
    /// From argument `first` to argument `last` (negative: from the end), every `step`th.
    Range {
        /// The first key.
        first: usize,
        /// The last key; -1 is the last argument.
        last: isize,
        /// The distance between keys.
        step: usize,
    },
    /// Argument `at` says how many keys follow it; `fixed` is one more key before, or 0.
    Counted {
        /// Where the number of keys is.
        at: usize,
        /// The position of a destination key, or 0.
        fixed: usize,
    },
    /// The positions depend on the options.
    Found {
        /// The position of a key that is always there, or 0.
        first: usize,
        /// Pushes all positions; false if the command needs the whole database. It may leave out what it
        /// cannot parse: executing the command then fails on the same argument.
        find: fn(&[&[u8]], &mut KeyPositions) -> bool,
    },
    /// The command needs the whole database.
    All,
    /// It needs all databases.
    Everywhere,
}

impl Keys {
    /// The first argument.
    pub const FIRST: Self = Self::Range { first: 1, last: 1, step: 1 };
    /// The first two arguments.
    pub const FIRST_TWO: Self = Self::Range { first: 1, last: 2, step: 1 };
    /// All arguments.
    pub const EVERY: Self = Self::Range { first: 1, last: -1, step: 1 };
    /// Every second argument: a value follows each key.
    pub const PAIRS: Self = Self::Range { first: 1, last: -1, step: 2 };
    /// All arguments but the last, which is a timeout.
    pub const ALL_BUT_LAST: Self = Self::Range { first: 1, last: -2, step: 1 };
    /// The argument after the subcommand name.
    pub const SECOND: Self = Self::Range { first: 2, last: 2, step: 1 };

    /// The first argument; the second says how many more follow it.
    pub const FIRST_AND_COUNTED: Self = Self::Counted { at: 2, fixed: 1 };

    /// Argument `at` says how many keys follow it.
    pub const fn counted(at: usize) -> Self {
        Self::Counted { at, fixed: 0 }
    }

    /// See [`Keys::Found`].
    pub const fn found(find: fn(&[&[u8]], &mut KeyPositions) -> bool) -> Self {
        Self::Found { first: 0, find }
    }

    /// Like [`Keys::found`], but the first argument is always a key.
    pub const fn first_and(find: fn(&[&[u8]], &mut KeyPositions) -> bool) -> Self {
        Self::Found { first: 1, find }
    }

    /// Returns whether the positions depend on the arguments.
    pub(super) const fn are_movable(&self) -> bool {
        matches!(self, Self::Counted { .. } | Self::Found { .. })
    }

    /// Returns whether the command needs a whole database, or all databases.
    pub const fn are_all(&self) -> bool {
        matches!(self, Self::All | Self::Everywhere)
    }

    /// Appends their positions among `args`; false if the command needs the whole database.
    #[inline]
    pub(super) fn positions(&self, args: &[&[u8]], out: &mut KeyPositions) -> bool {
        match *self {
            Self::None => {}
            Self::All | Self::Everywhere => return false,
            Self::Found { find, .. } => return find(args, out),
            Self::Range { first, last, step } => {
                let end = if last < 0 {
                    args.len().saturating_sub(last.unsigned_abs())
                } else {
                    last as usize
                };
                out.extend((first..=end.min(args.len().saturating_sub(1))).step_by(step));
            }
            Self::Counted { at, fixed } => {
                if fixed > 0 {
                    out.push(fixed);
                }
                let count = args.get(at).and_then(|a| parse::integer(a)).unwrap_or(0);
                let count = usize::try_from(count).unwrap_or(0);
                out.extend((at + 1..args.len()).take(count));
            }
        }
        true
    }
}

/// How a command accesses a key, as the key flags of Redis' `COMMAND INFO`. ACL checks use this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyUse(&'static [&'static str]);

impl KeyUse {
    /// Inspects the key without returning its value.
    pub const LOOK: Self = Self(&["RO"]);
    /// Reads the value.
    pub const READ: Self = Self(&["RO", "access"]);
    /// Adds to the value.
    pub const INSERT: Self = Self(&["RW", "insert"]);
    /// Updates part of the value, or the TTL.
    pub const UPDATE: Self = Self(&["RW", "update"]);
    /// Removes part of the value.
    pub const DELETE: Self = Self(&["RW", "delete"]);
    /// Removes and returns part of the value.
    pub const TAKE: Self = Self(&["RW", "access", "delete"]);
    /// Updates and returns the value.
    pub const CHANGE: Self = Self(&["RW", "access", "update"]);
    /// Reads the value and merges others into it.
    pub const MERGE: Self = Self(&["RW", "access", "insert"]);
    /// Reads the value and may cache a summary in it.
    pub const SUMMARIZE: Self = Self(&["RW", "access"]);
    /// Creates the key if it does not exist.
    pub const CREATE: Self = Self(&["OW", "insert"]);
    /// Overwrites the key.
    pub const REPLACE: Self = Self(&["OW", "update"]);
    /// Deletes the key.
    pub const REMOVE: Self = Self(&["RM", "delete"]);
    /// Depends on the command's options.
    pub const VARIES: Self = Self(&["RW", "access", "update", "variable_flags"]);
    /// The argument is a channel, not a key.
    pub const NOT_KEY: Self = Self(&["not_key"]);

    /// Returns Redis' flag names.
    pub fn words(self) -> &'static [&'static str] {
        self.0
    }

    /// Returns whether the access needs read permission.
    pub fn reads(self) -> bool {
        self.0.contains(&"access")
    }

    /// Returns whether the access needs write permission.
    pub fn writes(self) -> bool {
        self.0.iter().any(|word| matches!(*word, "insert" | "update" | "delete"))
    }
}

/// What a command does with its keys.
#[derive(Clone, Copy, Debug)]
pub(super) enum KeyUses {
    /// The use of the first key, and of the others.
    Fixed(KeyUse, KeyUse),
    /// Derived from the options.
    ByOptions(fn(&[&[u8]]) -> KeyUse),
}
