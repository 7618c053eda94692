//! Properties of commands that the node acts on, and for which Redis has no [flag](super::flag).

/// One such property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trait {
    /// Neither sees nor affects what the connection's earlier commands do.
    Independent,
    /// May keep its client waiting, although Redis does not call it blocking.
    Waits,
    /// Leaves a preceding `CLIENT CACHING` in effect for the next command.
    KeepsCaching,
    /// May change which of the client's reads are tracked.
    ChangesTracking,
    /// May change the users, through any of its subcommands.
    ManagesUsers,
    /// Changes users or functions, which commit with the keys of its transaction.
    ChangesDefinitions,
    /// Changes settings, of which the persistent ones commit likewise.
    ChangesSettings,
    /// Adds its last argument to the script cache.
    LoadsScript,
    /// Affects databases other than the selected one, without naming keys.
    SwapsDatabases,
    /// A server command that leaves no trace if its script is rolled back.
    Reversible,
    /// Deletes its keys, and replies with how many existed.
    OnlyDeletes,
    /// Pops from the first of its keys that is not empty.
    PopsFirst,
    /// Chooses the database of the later commands.
    SelectsDatabase,
    /// May choose the protocol of its own reply and the later ones.
    SelectsProtocol,
    /// With a count or a list, this write can reply with any amount of data.
    ReturnsMany,
}

/// A set of them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traits(u16);

impl Traits {
    pub(super) const NONE: Self = Self(0);

    pub(super) const fn with(self, added: Trait) -> Self {
        Self(self.0 | 1 << added as u16)
    }

    #[inline]
    pub(super) const fn has(self, wanted: Trait) -> bool {
        self.0 & 1 << wanted as u16 != 0
    }
}
