//! The spaces that a backup holds and leaves out. A cut has the whole cluster map, but lists only
//! the shards that are allowed in the backup's region, and has no byzantine space.

use crate::repository::{Repository, Series};
use quorate_archive::About;
use quorate_base::ShardId;
use quorate_base::text::shell_quote;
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

    /// Describes the omissions that make a backup incomplete: all that are not named in `without`.
    pub(crate) fn shortfalls(&self, without: &[String]) -> Vec<String> {
        let strict =
            self.left_out().map(|space| (&space.name, "strict, and may not be in this region"));
        let byzantine = self.byzantine.iter().map(|name| (name, "byzantine"));
        let describe = |(name, why): (&String, &str)| {
            let word = shell_quote(name);
            format!(
                "it lacks space '{name}', which is {why} (a backup with --without {word} leaves it out on purpose)"
            )
        };
        strict.chain(byzantine).filter(|(name, _)| !without.contains(name)).map(describe).collect()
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

/// Refuses to leave out a space that the backup would hold. A name that no space has is allowed,
/// since spaces come and go while a job repeats its command.
pub(crate) fn check_without(
    about: &About,
    region: Option<&str>,
    without: &[String],
) -> Result<(), String> {
    let map = ClusterMap::decode(&about.map).unwrap_or_default();
    let is_allowed =
        |space: &&Space| region.is_some_and(|it| !space.forbids(it)) || space.residency.is_none();
    let listed = map.spaces.iter().filter(is_allowed).map(|space| &space.name);
    match listed.chain(about.spaces.iter().map(|space| &space.name)).find(|it| without.contains(it))
    {
        Some(name) => Err(format!(
            "--without cannot leave out space '{name}': it is for byzantine spaces, and for strict \
             ones that may not be in --region"
        )),
        None => Ok(()),
    }
}
