//! The strict spaces that a backup holds and leaves out. A cut has the whole cluster map, but lists only
//! the shards that are allowed in the backup's region.

use crate::repository::{Repository, Series};
use quorate_archive::About;
use quorate_base::ShardId;
use quorate_cluster::{ClusterMap, Space};

/// The spaces and shards of a cut.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// The cluster map; empty for a standalone node.
    pub map: ClusterMap,
    shards: Vec<ShardId>,
    byzantine: Vec<String>,
}

impl Contents {
    /// Reads the description in a cut.
    pub fn of(about: &About) -> Self {
        Self {
            map: ClusterMap::decode(&about.map).unwrap_or_default(),
            shards: about.shards.clone(),
            byzantine: about.byzantine.clone(),
        }
    }

    /// Reads the last cut of a series, if it has a readable one.
    pub(crate) fn latest(repository: &Repository, series: &Series) -> Option<Self> {
        repository.last_cut(series).ok().map(|cut| Self::of(&cut.about))
    }

    /// Returns the strict spaces whose data is in the backup.
    pub fn held(&self) -> impl Iterator<Item = &Space> {
        self.map.rules().map(|(space, _)| space).filter(|space| !self.lacks(space))
    }

    /// Returns the strict spaces whose data is not.
    pub fn left_out(&self) -> impl Iterator<Item = &Space> {
        self.map.spaces.iter().filter(|space| self.lacks(space))
    }

    /// Whether the backup holds the space that a prefix falls in.
    pub fn covers(&self, prefix: &[u8]) -> bool {
        self.map.space_covering(prefix).is_none_or(|space| !self.lacks(space))
    }

    /// Returns the names of the strict and byzantine spaces that are left out.
    pub fn omitted(&self) -> Vec<&String> {
        self.left_out().map(|space| &space.name).chain(&self.byzantine).collect()
    }

    /// Returns a line for each space that is left out. Each begins with a line break.
    pub fn warnings(&self) -> String {
        let line = |space: &Space| {
            format!("\nNOT IN THIS BACKUP: {}, and needs a backup there", space.describe_rule())
        };
        let byzantine = self.byzantine.iter().map(|name| {
            format!("\nNOT IN THIS BACKUP: space '{name}' is byzantine; use `quorate space export`. A restored \
                 node must join the space again, or drop it")
        });
        self.left_out().map(line).chain(byzantine).collect()
    }

    fn lacks(&self, space: &Space) -> bool {
        space.residency.is_some() && !space.places().shards().any(|it| self.shards.contains(&it))
    }
}

/// Removes the shards that may not be in `region`. Fails while the backup has to wait for a rule.
pub(crate) fn restrict(about: &mut About, region: &str) -> Result<(), String> {
    if let Some(map) = ClusterMap::decode(&about.map) {
        about.shards = map.shards_for_backup(region)?;
    }
    Ok(())
}
