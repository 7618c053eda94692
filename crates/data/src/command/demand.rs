//! What a command declares that it uses of its keys. `commands/demand.rs` loads that from disk.

use crate::db::Db;
use crate::db::cursors::Cursors;
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::keyspace::fetching::Wait;
use crate::settings::Settings;
use crate::value::entry::{Coll, Kind};
use crate::value::gap::{Depth, Gap};
use quorate_base::{Millis, Prng};

/// Returns the first thing that a command lacks of a partly loaded collection.
pub(crate) type Check = fn(&Probe<'_>) -> Result<(), Gap>;

/// Returns the bytes that a call uses of a string of this length; `None` if its arguments are invalid.
pub(crate) type ByteRanges = fn(&[&[u8]], usize) -> Option<Vec<std::ops::Range<usize>>>;

/// A key that a value refers to, and a field if it should be a hash.
pub(crate) type Reference<'a> = (Vec<u8>, Option<&'a [u8]>);

pub(crate) type Referred =
    for<'a> fn(&mut Db, &[&'a [u8]], u64) -> Result<Vec<Reference<'a>>, Error>;

/// What a command uses of the keys that it names.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Demand {
    /// No elements.
    Record(Depth),
    /// For `keys|try`: a small value, or the preview of a big one. Its commands have their own demands.
    Tried,
    /// Part of a collection of this type.
    Part(Kind, Check),
    /// Like `Part`, for a command that draws from [`Probe::prng`].
    Drawn(Kind, Check),
    /// Part of a string, and no elements.
    Bytes(ByteRanges),
    /// Of each operand of an intersection, the members of a small one.
    Intersection,
    /// Of the later operands of a difference, the members of a small first one.
    Difference,
    /// Everything of a small value, and the record of a big one.
    Small,
    /// Like `Small`, with the length and first elements of a big collection.
    Sampled,
    /// Everything, unless that seems not to fit.
    Optional,
    /// Everything, unless the command overwrites the key or rejects its type.
    Whole,
    /// Like `Whole`, unless the second key can be derived from the first (`keyspace/paging.rs`).
    Copied,
    /// Like `Whole`, and also the strings and fields that the function finds in the loaded value.
    Referring(Referred),
    /// The command lists keys. The function queues its reads, unless the arguments are invalid.
    Listing(fn(&mut Db, &[&[u8]]) -> Option<Wait>),
    /// One of the other variants, depending on the arguments.
    ByArguments(fn(&[&[u8]]) -> Demand),
}

/// A partly loaded collection, and the command that names it at `args[at]`.
pub(crate) struct Probe<'a> {
    pub(crate) coll: &'a Coll,
    pub(crate) args: &'a [&'a [u8]],
    pub(crate) at: usize,
    pub(crate) settings: &'a Settings,
    pub(crate) cursors: &'a Cursors,
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) place: u64,
    pub(crate) now: Millis,
    /// The randomness that the command will have, if that is known.
    pub(crate) prng: Option<&'a Prng>,
}

impl Demand {
    /// A change of the expiry.
    pub(crate) const EXPIRY: Self = Self::Bytes(|_, _| None);

    /// Returns the demand on the named keys of a call with these arguments.
    pub(crate) fn of_call(self, args: &[&[u8]]) -> Self {
        match self {
            Self::ByArguments(choose) => choose(args),
            Self::Referring(_) | Self::Listing(_) => Self::Whole,
            fixed => fixed,
        }
    }

    /// Whether the command's own lookups load all of it.
    pub(crate) fn is_reloaded(self) -> bool {
        matches!(self, Self::Record(Depth::Head) | Self::Whole | Self::Copied)
    }
}

/// A command has used what its demand did not load.
impl From<Gap> for Error {
    fn from(gap: Gap) -> Self {
        debug_assert!(false, "a command lacks {gap:?}");
        Self::failure("ERR A part of the value was not loaded. This is a bug: please report it")
    }
}
