//! The flags of scripts and functions.

/// Flags of a script or function, see [`flag_of`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u8);

impl Flags {
    /// It writes nothing.
    pub const NO_WRITES: Self = Self(1);
    /// It may run when memory is short.
    pub const ALLOW_OOM: Self = Self(2);
    /// It may run on a replica with stale data.
    pub const ALLOW_STALE: Self = Self(4);
    /// It must not run in a cluster.
    pub const NO_CLUSTER: Self = Self(8);
    /// It may use keys of several slots.
    pub const ALLOW_CROSS_SLOT_KEYS: Self = Self(16);
    /// The script has no shebang, so the rules from before Redis 7 apply.
    pub const COMPATIBLE: Self = Self(32);

    /// Whether all flags of `other` are set.
    pub fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the flags in a stable numeric encoding.
    pub fn bits(self) -> u8 {
        self.0
    }

    /// The inverse of [`Flags::bits`].
    pub fn of(bits: u8) -> Self {
        Self(bits)
    }

    /// Returns the names of the flags that are set, in Redis' order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES.iter().filter(move |(flag, _)| self.has(*flag)).map(|(_, name)| *name)
    }

    /// Returns the union with `other`.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

const NAMES: [(Flags, &str); 5] = [
    (Flags::NO_WRITES, "no-writes"),
    (Flags::ALLOW_OOM, "allow-oom"),
    (Flags::ALLOW_STALE, "allow-stale"),
    (Flags::NO_CLUSTER, "no-cluster"),
    (Flags::ALLOW_CROSS_SLOT_KEYS, "allow-cross-slot-keys"),
];

/// Looks up a flag by name.
pub fn flag_of(name: &[u8]) -> Option<Flags> {
    NAMES.iter().find(|(_, known)| known.as_bytes() == name).map(|(flag, _)| *flag)
}
