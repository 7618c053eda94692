//! A coordinator asks a client's node for an eventual shard's part of a listing.
//!
//! ```text
//! 54 DELEGATED   worker │ gather │ body        59 DELEGATED REPLY   worker │ gather │ reply
//! ```

use crate::ids::WorkerId;
use quorate_base::codec::{Reader, put_varint};

/// Identifies a listing at the coordinator's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GatherId {
    pub worker: WorkerId,
    pub gather: u64,
}

impl GatherId {
    pub(super) fn put(self, out: &mut Vec<u8>) {
        put_varint(out, self.worker.into());
        put_varint(out, self.gather);
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self { worker: reader.varint()?.try_into().ok()?, gather: reader.varint()? })
    }
}
