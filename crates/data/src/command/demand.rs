//! What a command declares that it uses of its keys. `commands/demand.rs` loads that from disk.

use crate::db::Db;
use crate::db::cursors::Cursors;
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::keyspace::fetching::Wait;
use crate::keyspace::lookup::{Depth, Gap};
use crate::settings::Settings;
use crate::value::entry::{Coll, Kind};
use quorate_base::Millis;

/// Returns the first thing that a command lacks of a partly loaded collection.
pub(crate) type Check = fn(&Probe<'_>) -> Result<(), Gap>;

pub(crate) type Referred = fn(&mut Db, &[&[u8]]) -> Result<Vec<Vec<u8>>, Error>;

/// What a command uses of the keys that it names.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Demand {
    /// No elements.
    Record(Depth),
    /// For `keys|try`: a small value, or the preview of a big one. Its commands have their own demands.
    Tried,
    /// Part of a collection of this type.
    Part(Kind, Check),
    /// Everything if it fits in memory, and otherwise a part.
    Most(Kind, Check),
    /// Everything of a string or small collection, and the record of a big one.
    Small,
    /// Like `Small`, with the length and first elements of a big collection.
    Sampled,
    /// Everything, unless that seems not to fit.
    Optional,
    /// Everything. It is refused if that does not fit.
    Whole,
    /// Like `Whole`, and also all of the keys that the function finds in the loaded value.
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
}

impl Demand {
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
        matches!(self, Self::Record(Depth::Head) | Self::Whole)
    }
}
