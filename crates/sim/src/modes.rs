//! The modes of a run, and which of them combine with each other and with which loads.
//!
//! `quorate sim` accepts what [`Options::conflict`] accepts, and `cargo xtask hunt` runs
//! [`combinations`], so a mode or load that can be selected is also hunted.

use crate::byzantine::BYZANTINE_LOADS;
use crate::{EventualLoad, Options, load};
use std::fmt;

/// Databases, users, spaces and residency rules need a cluster that nodes can join.
const GROWING_LOADS: [&str; 3] = ["equivalence", "residency", "undos"];

type Switch = fn(&mut Options) -> &mut bool;

/// The flag of `quorate sim` for each mode, and the option that it sets.
const MODES: [(&str, Switch); 6] = [
    ("eventual", |options| &mut options.eventual),
    ("byzantine", |options| &mut options.byzantine),
    ("far", |options| &mut options.far),
    ("copies", |options| &mut options.copies),
    ("grow", |options| &mut options.grows),
    ("reshape", |options| &mut options.reshapes),
];

/// Why the modes and the load of a run do not combine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The mode with this flag needs a static cluster, and another mode or the load adds nodes.
    NeedsStaticCluster(&'static str),
    /// Byzantine replicas are not cloned.
    ByzantineCopies,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NeedsStaticCluster(flag) => {
                write!(f, "--{flag} needs a static cluster, but this mode or load adds nodes")
            }
            Self::ByzantineCopies => write!(f, "--byzantine cannot be used with --copies"),
        }
    }
}

/// Returns each valid combination of modes once, with the seed's choice of load and with each load.
pub fn combinations() -> Vec<Options> {
    let mut all = Vec::new();
    for subset in 0..1_u32 << MODES.len() {
        let mut modes = Options::default();
        for (bit, (_, switch)) in MODES.iter().enumerate() {
            *switch(&mut modes) = subset >> bit & 1 == 1;
        }
        let loads = std::iter::once(None).chain(modes.loads().into_iter().map(Some));
        all.extend(loads.map(|load| Options { load, ..modes.clone() }));
    }
    all.retain(|options| options.conflict().is_none() && options.grows == options.needs_growth());
    all
}

impl Options {
    /// Returns the names of the loads that run in these modes.
    pub fn loads(&self) -> Vec<&'static str> {
        if self.eventual {
            EventualLoad::NAMES.to_vec()
        } else if self.byzantine {
            BYZANTINE_LOADS.map(|(name, _)| name).to_vec()
        } else {
            load::NAMES.to_vec()
        }
    }

    /// Whether a mode or the load needs a cluster that starts as one node.
    pub fn needs_growth(&self) -> bool {
        self.grows || self.reshapes || self.eventual || self.has_growing_load()
    }

    pub(crate) fn has_growing_load(&self) -> bool {
        self.load.is_some_and(|name| GROWING_LOADS.contains(&name))
    }

    /// Returns why these modes and this load do not combine, if they do not.
    pub fn conflict(&self) -> Option<Conflict> {
        match (self.byzantine, self.copies, self.needs_growth()) {
            (true, _, true) => Some(Conflict::NeedsStaticCluster("byzantine")),
            (_, true, true) => Some(Conflict::NeedsStaticCluster("copies")),
            (true, true, _) => Some(Conflict::ByzantineCopies),
            _ => None,
        }
    }

    /// Returns the flags of `quorate sim` that select these modes and this load, each after a space.
    pub fn mode_flags(&self) -> String {
        let grows = self.grows && !self.reshapes && !self.eventual;
        let mut shown = Self { grows, ..self.clone() };
        let modes = MODES.iter().filter(|(_, switch)| *switch(&mut shown));
        let modes = modes.map(|(flag, _)| format!(" --{flag}"));
        modes.chain(self.load.map(|name| format!(" --load {name}"))).collect()
    }
}
