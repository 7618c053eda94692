//! What memory lacks of a key. Accessors of partly loaded values return this as their error.

use super::range::Range;
use super::sorted::Sub;
use quorate_base::hash::hash64;

/// A range of more elements takes too long for other requests to queue behind it.
pub(crate) const BRIEF_ELEMENTS: usize = if cfg!(test) { 8 } else { 2_000 };

/// This many value bytes cost as much to read as one pair.
pub(crate) const PAIR_BYTES: usize = 1 << 10;

/// The next read towards what a command uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    Record(Depth),
    /// Blocks of a long string, by number.
    Blocks(Vec<usize>),
    Names(Vec<Sub>),
    /// Names of a command, which are read in steps. With the bytes of those that it already has.
    Asked(Vec<Sub>, u64),
    /// With the least number of elements that the command will have in memory.
    Range(Range, usize),
    /// Short ranges far apart.
    Pages(Vec<Range>),
    /// The number of elements in a range, but not the elements.
    Count(Range),
    /// The matching elements of a range.
    Search(Range, Box<Sought>),
    /// That a range is readable, but not its elements.
    Check(Range),
    /// The length of a big collection without a summary.
    Length,
    /// The mean size of the elements, as far as they fit in this many bytes.
    Size(u64),
}

/// How much is read with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Depth {
    /// No string that is longer than a block.
    Head,
    /// No string that takes a further read.
    Inline,
    /// No elements.
    Value,
    /// The first elements too.
    Elements,
}

/// What a search matches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sought {
    /// The length and the hash of a value, which may be long.
    Value(usize, [u64; 2]),
    /// The element at which a scan resumes.
    Cursor { seed: u64, cursor: u64 },
}

impl Sought {
    pub(crate) fn value(value: &[u8]) -> Self {
        Self::Value(value.len(), [0, 1].map(|seed| hash64(seed, value)))
    }
    pub(crate) fn matches(&self, (sub, val): (&[u8], &[u8])) -> bool {
        match self {
            Self::Value(len, _) => *len == val.len() && *self == Self::value(val),
            Self::Cursor { seed, cursor } => cursor_of(*seed, sub) == *cursor,
        }
    }
}

/// Returns the cursor for the position before `sub`: nonzero, and below 2^53 for clients that parse
/// it as a double, as JavaScript does.
pub(crate) fn cursor_of(seed: u64, sub: &[u8]) -> u64 {
    (hash64(seed, sub) >> 11).max(1)
}
