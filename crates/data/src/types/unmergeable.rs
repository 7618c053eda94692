//! The values that no eventual space can hold.

use crate::types::hash;
use crate::value::entry::Kind;

/// Bytes of a key's name in a message.
const NAME_BYTES_MAX: usize = 200;

/// A value that has no merge rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unmergeable {
    /// A stream.
    Stream,
    /// A hash with field TTLs.
    FieldTtls,
}

impl Unmergeable {
    /// Classifies a collection by its type and auxiliary bytes.
    pub(crate) fn of(kind: Kind, aux: &[u8]) -> Option<Self> {
        match kind {
            Kind::Stream => Some(Self::Stream),
            _ => hash::has_ttls(kind, aux).then_some(Self::FieldTtls),
        }
    }

    /// Says what the value is.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stream => "a stream",
            Self::FieldTtls => "a hash with field TTLs",
        }
    }

    /// Names the key, and says how to resolve the conflict.
    pub fn describe(self, key: &[u8]) -> String {
        let advice = match self {
            Self::Stream => "Delete it, or rename it out of the prefix, keeping its hash slot",
            Self::FieldTtls => "HSET or HDEL those fields",
        };
        let key = key[..key.len().min(NAME_BYTES_MAX)].escape_ascii();
        format!("the key \"{key}\" is {}. {advice}", self.name())
    }
}
