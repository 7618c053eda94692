//! A shard's part in cancelling a migration; `cluster/src/undo.rs` has the stages.
//!
//! Each side raises its `floor` to a map that shows its stage, and confirms once that entry is final.
//! Every later leader then knows of the cancellation.
//!
//! The source confirms only while it has no seal, and starts no further attempt. So no attempt can
//! open the keys at the target, and the source has served every write. An existing seal is resolved as
//! usual: the keys open, or the next attempt lifts it.
//!
//! A forced recovery can make the source forget its seal. So a target that has opened the keys never
//! deletes them: it reports the migration as complete, and they migrate back.

use quorate_base::{Index, Millis};

/// The entry with which this leader has done its part of a cancellation.
#[derive(Clone, Copy, Debug)]
pub struct Fence {
    pub(crate) index: Index,
    /// The earliest time of the next confirmation.
    pub(crate) confirms_at: Millis,
}
