//! The staleness bound of a connection or a user, and why a bounded read went to the leader.

use crate::locality::STALE_MS_MAX;
use quorate_base::{Millis, units};

/// The argument of `QUORATE STALE` or of the ACL rule `stale=`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    Off,
    Within(Millis),
}

impl Setting {
    /// `default` gives `None`. A bound of 0 allows no staleness, and so means `Off`.
    pub fn parse(text: &[u8]) -> Result<Option<Self>, &'static str> {
        match units::duration_ms(&String::from_utf8_lossy(text), Some(1)) {
            _ if text.eq_ignore_ascii_case(b"default") => Ok(None),
            _ if text.eq_ignore_ascii_case(b"off") => Ok(Some(Self::Off)),
            Ok(0) => Ok(Some(Self::Off)),
            Ok(ms @ ..=STALE_MS_MAX) => Ok(Some(Self::Within(ms))),
            _ => Err("expected OFF, DEFAULT, milliseconds or a duration such as 2s, of at most 1h"),
        }
    }

    /// Returns the value of the ACL rule.
    pub fn text(self) -> String {
        self.bound_ms().map_or("off".into(), |ms| format!("{ms}ms"))
    }

    /// Returns the bound, or `None` if reads must be fresh.
    pub fn bound_ms(self) -> Option<Millis> {
        match self {
            Self::Off => None,
            Self::Within(ms) => Some(ms),
        }
    }
}

macro_rules! fallbacks {
    ($($variant:ident, $name:literal, $about:literal;)*) => {
        /// Why a read with a staleness bound went to the leader.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fallback {
            $(#[doc = $about] $variant,)*
        }

        impl Fallback {
            /// All reasons. Their positions are sent between nodes, so new ones go at the end.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the stable name, for status fields and metric labels.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns a one-sentence explanation.
            pub fn about(self) -> &'static str {
                match self {
                    $(Self::$variant => $about,)*
                }
            }
        }
    };
}

fallbacks! {
    Unconfirmed, "unconfirmed", "The leader had not confirmed its log position within the bound.";
    Behind, "behind", "The replica had not applied the writes that the read must see.";
    NoReplica, "no_replica", "No replica nearer than the leader was available.";
    Pipeline, "pipeline", "Another command of the same pipeline needed the leader.";
    Uncommitted, "uncommitted", "At the leader, a key had a write that was not committed yet.";
    Locked, "locked", "A cross-shard transaction had locked a key.";
    Expired, "expired", "A key's TTL had run out, and the leader might have extended it.";
    Migrating, "migrating", "A key was moving to another shard, or the cluster map had just changed.";
    Loading, "loading", "A large value had to be loaded from disk first.";
    Ineligible, "ineligible", "The read is tracked or watched, or its command needs the leader.";
    Changing, "changing", "A key had changed too recently for a snapshot of several shards.";
}
