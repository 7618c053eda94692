//! The kind of a space: what it promises while nodes cannot reach each other.

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SpaceKind {
    /// Each shard has one order of writes, which a majority of its replicas has committed; a
    /// minority serves neither writes nor reads.
    #[default]
    Strong,
    /// Each copy of a shard serves by itself, and they merge what they did.
    Eventual,
}

impl SpaceKind {
    const ALL: [Self; 2] = [Self::Strong, Self::Eventual];

    /// As the setting `consistency` calls it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Strong => "strong",
            Self::Eventual => "eventual",
        }
    }

    /// The kind of this name, in any case.
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| name.eq_ignore_ascii_case(kind.name().as_bytes()))
    }

    /// Its number in the cluster map.
    pub(super) fn number(self) -> u8 {
        self as u8
    }

    /// `None` for one of a later release.
    pub(super) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }
}
