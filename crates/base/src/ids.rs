//! Ids, log positions and times.

/// Declares an id that cannot be mixed up with other numbers. It prints as its number.
#[macro_export]
macro_rules! id_type {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            /// Advances a counter of ids, and returns the new one.
            pub fn advance(&mut self) -> Self {
                self.0 += 1;
                *self
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(&self.0, f)
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }
    };
}

/// A space: a named policy and a key prefix. 0 is `default`.
pub type SpaceId = u16;

/// A shard, dense from 0 over all spaces of a node.
pub type ShardId = u32;

/// A log position of one shard; the first entry has index 1, 0 means "none".
pub type Index = u64;

/// A Raft term; 0 means "none yet".
pub type Term = u64;

/// Milliseconds: a duration, or a time on the wall clock or the monotonic one (see `Time`).
pub type Millis = u64;

/// A node of the cluster; 0 means "none".
pub type NodeId = u64;

/// A worker of a node, dense from 0.
pub type WorkerId = u16;

id_type! {
    /// A client connection, unique over all workers and the whole life of the process; what
    /// `CLIENT ID` answers.
    ConnId
}
