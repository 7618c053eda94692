//! Parsing and enforcement of a space's region restrictions.

use super::known::KnownMap;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;

/// Parses names separated by commas. `any` gives the empty list, which allows all regions; nothing
/// else does, so that an unset shell variable cannot lift a restriction.
pub fn parse(text: &str) -> Result<Vec<String>, &'static str> {
    let mut names: Vec<String> = Vec::new();
    for name in text.split(',').map(str::trim).filter(|name| !name.is_empty()) {
        if !names.iter().any(|known| known == name) {
            names.push(name.to_owned());
        }
    }
    let has_any = names.iter().any(|name| name.eq_ignore_ascii_case("any"));
    match (names.len(), has_any) {
        (0, _) => Err("the list of regions is empty: name at least one, or use 'any' to allow all"),
        (1, true) => Ok(Vec::new()),
        (_, true) => Err("'any' allows all regions and cannot be combined with names"),
        (_, false) => Ok(names),
    }
}

/// Whether a restriction to `regions` allows `region`. The empty list allows all.
pub fn allows(regions: &[String], region: &str) -> bool {
    regions.is_empty() || regions.iter().any(|allowed| allowed == region)
}

impl KnownMap {
    /// The regions that a shard's data must stay in; empty if it may be anywhere. A shard that is
    /// being merged away belongs to no space, and has the regions of the one that gets its keys.
    pub(crate) fn regions_of(&self, shard: ShardId) -> &[String] {
        let target = || self.moving.iter().find(|migration| migration.from == shard);
        let space = self.space_of(shard).or_else(|| self.space_of(target()?.to));
        space.map_or(&[], |space| &space.regions)
    }

    /// Whether `node` is in a region that may hold the shard.
    pub(crate) fn region_allows(&self, shard: ShardId, node: NodeId) -> bool {
        let regions = self.regions_of(shard);
        regions.is_empty() || self.nodes.get(&node).is_some_and(|own| regions.contains(&own.region))
    }

    /// Whether a shard's regions have too few nodes for the replicas that its space asks for, so that
    /// keys from shard `source` must not wait for them.
    pub(crate) fn regions_limit_replicas(&self, shard: ShardId, source: ShardId) -> bool {
        let Some(space) = self.space_of(shard).filter(|space| !space.regions.is_empty()) else {
            return false;
        };
        // Splits and merges are automatic, so a draining node must not make them lose replicas.
        let counts_draining = self.regions_of(source) == space.regions;
        let nodes = self.nodes.values().filter(|member| {
            let is_usable = member.weight > 0 && (counts_draining || !member.draining);
            is_usable && space.regions.contains(&member.region)
        });
        nodes.count() < usize::from(space.replicas)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_any_lifts_the_restriction() {
        assert_eq!(parse("eu, us east,eu,\r").unwrap(), ["eu", "us east"]);
        assert_eq!(parse(" ANY "), Ok(Vec::new()));
        for text in ["", " ", ",", "eu,any"] {
            assert!(parse(text).is_err(), "{text:?}");
        }
    }
}
