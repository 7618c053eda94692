//! SCAN with the cursor format of earlier releases, one space at a time.
//!
//! ```text
//! cursor u64 = 0 (1 bit) │ rank of the space by id (8) │ slot (14) │ high bits of the hash (41)
//! ```
//!
//! Creating or dropping a space shifts the ranks, and keys that change space are skipped. So these
//! cursors are issued only where an older node may have to resume them: during a rolling upgrade,
//! and in static clusters, whose spaces never change.

use crate::db::Db;
use crate::db::scan::VisitKey;
use crate::error::Error;
use crate::place::GROUP_BITS;
use crate::place::{PLACES, SpaceShards};
use quorate_base::ShardId;

/// Bits of a place that a cursor leaves out.
const LEFT_OUT_BITS: u32 = 8;
/// Bits of a cursor below the rank.
const PLACE_BITS: u32 = 63 - LEFT_OUT_BITS;
const _: () = assert!(GROUP_BITS >= LEFT_OUT_BITS, "a cursor can name each group");

impl Db {
    /// Returns the shard in which a scan resumes at `cursor`.
    pub fn shard_at(&self, cursor: u64) -> ShardId {
        let (spaces, rank, place) = self.ranked(cursor);
        self.map().stretch(spaces[rank.min(spaces.len() - 1)], place).0
    }

    /// The spaces by rank, and the rank and the place at which `cursor` is.
    fn ranked(&self, cursor: u64) -> (Vec<&SpaceShards>, usize, u64) {
        let mut spaces: Vec<&SpaceShards> = self.map().spaces().iter().collect();
        spaces.sort_unstable_by_key(|space| space.id);
        let rank = usize::try_from(cursor >> PLACE_BITS).unwrap_or(usize::MAX);
        (spaces, rank, (cursor & ((1 << PLACE_BITS) - 1)) << LEFT_OUT_BITS)
    }

    /// Like [`Db::scan`], with a legacy cursor and in the pinned shard.
    pub(crate) fn scan_ranked(
        &self,
        shard: ShardId,
        cursor: u64,
        count: usize,
        visit: &mut VisitKey<'_>,
    ) -> Result<u64, Error> {
        let (spaces, rank, from) = self.ranked(cursor);
        let Some(space) = spaces.get(rank) else { return Ok(0) };
        let (holder, end) = self.map().stretch(space, from);
        if holder != shard {
            // The caller has a different map and will retry.
            return Ok(cursor);
        }
        let keyspace = self.get(shard).expect("the pinned shard is present");
        keyspace.observe_all();
        // During a migration a shard also holds keys of other spaces.
        let is_own = space.has(shard);
        let (_, next) = keyspace.walk(from, count, &mut |name, kind| {
            if is_own || name.starts_with(&space.prefix) {
                visit(name, kind);
            }
        })?;
        let next = next.map_or(end, |next| next.min(end));
        Ok(match (next < PLACES, rank + 1 < spaces.len()) {
            (true, _) => (rank as u64) << PLACE_BITS | next >> LEFT_OUT_BITS,
            (false, true) => (rank as u64 + 1) << PLACE_BITS,
            (false, false) => 0,
        })
    }
}
