//! The kinds of spaces.

/// A space's consistency model, which decides how it behaves during a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SpaceKind {
    /// Each shard has one order of writes, which a majority of its replicas has committed; a
    /// minority serves neither writes nor reads.
    #[default]
    Strong,
    /// Each replica serves requests independently and merges the writes of the others.
    Eventual,
}

impl SpaceKind {
    const ALL: [Self; 2] = [Self::Strong, Self::Eventual];

    /// Returns the kind's value for the `consistency` setting.
    pub fn name(self) -> &'static str {
        match self {
            Self::Strong => "strong",
            Self::Eventual => "eventual",
        }
    }

    /// Parses a kind's name, ignoring case.
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| name.eq_ignore_ascii_case(kind.name().as_bytes()))
    }

    /// Returns the kind's number in the cluster map.
    pub(super) fn number(self) -> u8 {
        self as u8
    }

    /// Returns `None` for a kind of a later release.
    pub(super) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }
}
