//! The messages that compare strong replicas (`node-replica/src/shards/comparison.rs`).
//!
//! ```text
//! 1 BEGIN    id u64 │ index
//! 2 DIGEST   id u64 │ 1 u8 │ digest u64, or 0 u8 for none
//! 3 VERDICT  id u64 │ 0 equal, 1 outvoted, 2 undecided u8
//! ```

use quorate_base::Index;
use quorate_base::codec::{Reader, put_varint};

#[derive(Debug, PartialEq)]
pub struct ComparisonMessage {
    /// Chosen by the leader.
    pub id: u64,
    pub says: Comparing,
}

#[derive(Debug, PartialEq)]
pub enum Comparing {
    /// Asks for the digest of the table at this index.
    Begin(Index),
    Digest(Option<u64>),
    Verdict(Verdict),
}

/// What a comparison says about one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Most replicas have its content.
    Equal = 0,
    /// Most replicas agree on another content.
    Outvoted = 1,
    /// The replicas differ, and no content has a majority.
    Undecided = 2,
}

impl ComparisonMessage {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(match self.says {
            Comparing::Begin(_) => 1,
            Comparing::Digest(_) => 2,
            Comparing::Verdict(_) => 3,
        });
        out.extend_from_slice(&self.id.to_le_bytes());
        match self.says {
            Comparing::Begin(index) => put_varint(out, index),
            Comparing::Digest(digest) => {
                out.push(digest.is_some().into());
                out.extend(digest.into_iter().flat_map(u64::to_le_bytes));
            }
            Comparing::Verdict(verdict) => out.push(verdict as u8),
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (kind, id) = (reader.u8()?, reader.u64()?);
        let says = match kind {
            1 => Comparing::Begin(reader.varint()?),
            2 if reader.u8()? == 0 => Comparing::Digest(None),
            2 => Comparing::Digest(Some(reader.u64()?)),
            3 => {
                let all = [Verdict::Equal, Verdict::Outvoted, Verdict::Undecided];
                Comparing::Verdict(*all.get(usize::from(reader.u8()?))?)
            }
            _ => return None,
        };
        Some(Self { id, says })
    }
}
