//! How many shards a space starts with, and how many it keeps.
//!
//! Requests within one shard share its commits, so a strong space starts with one wherever the
//! cluster can split it later.

use super::{ClusterMap, SpaceKind};
use quorate_resp::{ErrorReply, error_reply};

/// The initial shards of a space that load will not split: an eventual one, or any in a cluster whose
/// splits are off.
const FIXED_SHARDS: u32 = 4;

impl ClusterMap {
    /// Lets the default space of a new cluster shrink to one shard. That happens at once unless
    /// `is_spread`, which says that a shard other than its first is in use.
    pub fn minimize_default_space(&mut self, is_spread: bool) {
        if !self.can_split() {
            return;
        }
        let default = self.spaces.iter().position(|space| space.prefix.is_empty());
        let default = default.expect("the default space always exists");
        if is_spread {
            self.set_shards_min(default, 1).expect("a space has a shard");
        } else {
            self.spaces[default].shards = 1;
        }
    }

    /// Returns the default number of shards for a new space. Without a `kind`, it has its parent's.
    pub fn initial_shards(&self, prefix: &[u8], kind: Option<SpaceKind>) -> u32 {
        let parent = self.space_covering(prefix).map(|parent| parent.kind);
        match kind.or(parent).unwrap_or_default() {
            SpaceKind::Strong if self.can_split() => 1,
            SpaceKind::Strong | SpaceKind::Eventual => FIXED_SHARDS,
        }
    }

    /// Sets the number of shards below which the space at index `at` is not merged.
    pub(super) fn set_shards_min(&mut self, at: usize, shards: u32) -> Result<(), ErrorReply> {
        let (places, next_shard) = (self.spaces[at].places(), self.next_shard());
        let space = &mut self.spaces[at];
        if !(1..=places.count()).contains(&shards) {
            return Err(error_reply!(
                "ERR SHARDS must be from 1 to {}, the current number in space '{}': it sets the \
                 minimum, and shards split automatically",
                places.count(),
                space.name
            ));
        }
        if shards != space.shards {
            // Until now, both the layout and the used ids may have followed from the minimum.
            (space.ranges, space.shards) = (places.ranges().collect(), shards);
            self.last_shard = next_shard - 1;
        }
        Ok(())
    }

    fn can_split(&self) -> bool {
        self.shard_bytes_max > 0 || self.shard_load_max > 0
    }
}
