//! Parsing and enforcement of a space's region restrictions.

use super::Space;
use super::known::KnownMap;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_log::Members;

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

/// Parses the name of the one region in which something is.
pub fn parse_one(text: &str) -> Result<String, &'static str> {
    match parse(text).as_deref() {
        Ok([name]) if name.len() <= 255 && !name.contains(char::is_control) => Ok(name.clone()),
        _ => Err("expected the name of one region"),
    }
}

/// Whether a restriction to `regions` allows `region`. The empty list allows all.
pub fn allows(regions: &[String], region: &str) -> bool {
    regions.is_empty() || regions.iter().any(|allowed| allowed == region)
}

impl KnownMap {
    /// The regions that a shard's data must stay in; empty if it may be anywhere.
    pub fn regions_of(&self, shard: ShardId) -> &[String] {
        self.settings_of(shard).map_or(&[], |space| &space.regions)
    }

    /// Whether the log of `shard` may hold a reply with values of `source`. Equal regions do not suffice,
    /// because those of `shard` can be widened later.
    pub fn may_record(&self, shard: ShardId, source: ShardId) -> bool {
        let space_of = |shard| self.settings_of(shard).map(|space| space.id);
        // A strict space shares transactions only under its own rule, and is wiped before a release.
        self.settings_of(source).is_none_or(|it| it.regions.is_empty() || it.residency.is_some())
            || space_of(source) == space_of(shard)
    }

    /// The regions that a shard's voters must be in; empty if they may be anywhere.
    pub fn voter_regions_of(&self, shard: ShardId) -> &[String] {
        self.settings_of(shard).map_or(&[], Space::voter_regions)
    }

    /// The region that a shard should be led in: its space's choice, or its requests' origin.
    pub fn leader_region(&self, shard: ShardId) -> Option<&str> {
        let space = self.space_of(shard)?;
        space.locality.leaders.region().or_else(|| Some(space.origins.get(&shard)?))
    }

    /// Returns the learners that are in the shard's reader regions.
    pub fn readers_among(&self, shard: ShardId, members: &Members) -> Vec<NodeId> {
        members.learners.iter().copied().filter(|it| self.is_in_reader_region(shard, *it)).collect()
    }

    pub fn is_in_reader_region(&self, shard: ShardId, node: NodeId) -> bool {
        let known = self.settings_of(shard).zip(self.nodes.get(&node));
        known.is_some_and(|(space, member)| space.locality.readers.contains(&member.region))
    }

    /// Whether `node` may have a reader of the shard, but no voter.
    pub fn only_reads(&self, shard: ShardId, node: NodeId) -> bool {
        self.is_in_reader_region(shard, node)
            && !allows(self.voter_regions_of(shard), &self.nodes[&node].region)
    }

    /// A shard that is being merged away belongs to no space, and has the settings of the one that
    /// gets its keys.
    pub fn settings_of(&self, shard: ShardId) -> Option<&Space> {
        let target = || self.moving.iter().find(|migration| migration.from == shard);
        self.space_of(shard).or_else(|| self.space_of(target()?.to))
    }

    /// Whether `node` is in a region that may hold the shard.
    pub fn region_allows(&self, shard: ShardId, node: NodeId) -> bool {
        let regions = self.regions_of(shard);
        regions.is_empty() || self.nodes.get(&node).is_some_and(|own| regions.contains(&own.region))
    }

    /// Whether a shard's regions have too few nodes for the replicas that its space asks for, so that
    /// keys from shard `source` must not wait for them.
    pub fn regions_limit_replicas(&self, shard: ShardId, source: ShardId) -> bool {
        let Some(space) = self.space_of(shard).filter(|space| !space.voter_regions().is_empty())
        else {
            return false;
        };
        // Splits and merges are automatic, so a draining node must not make them lose replicas.
        let counts_draining = self.voter_regions_of(source) == space.voter_regions();
        let nodes = self.nodes.values().filter(|member| {
            let is_usable = member.weight > 0 && (counts_draining || !member.draining);
            is_usable && space.voter_regions().contains(&member.region)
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
