//! Local settings that the cluster overrides.
//!
//! The cluster's spaces change online, so a setting that once held must not keep a member from restarting.

use crate::config::Config;
use crate::datadir::SpaceIdentity;
use quorate_client::args::Durability;
use quorate_cluster::ClusterMap;

/// Refuses a `[[space]]` that has never held: the data directory was not created with it, and the
/// cluster lacks it.
pub(crate) fn check_added_spaces(
    config: &Config,
    original: &[SpaceIdentity],
    map: &ClusterMap,
) -> Result<(), String> {
    for space in &config.spaces {
        let wanted = (&space.name, space.prefix.as_bytes(), space.kind);
        let original = original.iter().map(|it| (&it.name, it.prefix.as_bytes(), it.kind()));
        let current = map.spaces.iter().map(|it| (&it.name, &it.prefix[..], it.kind));
        if original.chain(current).all(|it| it != wanted) {
            return Err(format!(
                "[[space]] '{}': the cluster has no such space with this prefix and consistency, and a \
                 member's file cannot add one. Remove it from the file, and use `quorate space`",
                space.name
            ));
        }
    }
    Ok(())
}

/// Describes the size limit of the cluster's default space, unless it is the configured one.
pub(crate) fn other_size(config: &Config, map: &ClusterMap) -> Option<String> {
    let size = map
        .spaces
        .iter()
        .find(|it| it.name == "default")
        .map(|it| it.size)
        .filter(|it| *it != config.size)?;
    Some(format!(
        "the cluster has maxmemory {} and {}, which CONFIG SET changes",
        size.bytes,
        size.eviction.name()
    ))
}

/// Returns the warnings for a cluster node. `map` is `None` in a static cluster.
pub(crate) fn settings(config: &Config, map: Option<&ClusterMap>) -> Vec<String> {
    let mut warnings = Vec::new();
    let is_relaxed = |durability| durability == Durability::Relaxed;
    let spaces = config.spaces.iter().map(|space| space.durability);
    if map.is_none() && spaces.chain([config.durability]).any(is_relaxed)
        || map.is_some() && is_relaxed(config.durability)
    {
        warnings.push(
            "durability = relaxed is not available in a cluster: every write is on disk before its \
             reply (sync)"
                .into(),
        );
    }
    let Some(map) = map else { return warnings };
    if let Some(why) = other_size(config, map).filter(|_| config.size.bytes > 0) {
        warnings.push(format!("max_size and eviction are ignored: {why}"));
    }
    for space in &config.spaces {
        let name = &space.name;
        let known = map.spaces.iter().find(|known| known.name == *name);
        let what = match known {
            None => "has no such space",
            Some(known) if known.prefix != space.prefix.as_bytes() => "gives it another prefix",
            Some(known) if known.kind != space.kind => "gives it another consistency",
            Some(known) if known.size != space.size => "gives it another size limit",
            Some(_) => continue,
        };
        warnings.push(format!(
            "[[space]] '{name}' of the configuration is ignored: the cluster {what}; `quorate space` \
             shows and changes its spaces"
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Space;
    use quorate_cluster::config::SizeLimit;
    use quorate_cluster::{Space as Known, SpaceKind};

    #[test]
    fn overridden_settings_cause_warnings() {
        let space = |name: &str, prefix: &str| Space {
            name: name.into(),
            prefix: prefix.into(),
            durability: Durability::Relaxed,
            shards: 4,
            size: SizeLimit::default(),
            kind: SpaceKind::Strong,
            has_literal_prefix: false,
            allows_unsafe: false,
            splits_transactions: false,
        };
        let mut config = Config::default();
        config.spaces.extend([space("a", "a:"), space("b", "b:"), space("c", "c:")]);
        assert!(settings(&config, None)[0].contains("relaxed"));
        let known = |name: &str, prefix: &str| Known {
            name: name.into(),
            prefix: prefix.into(),
            ..Known::default()
        };
        let spaces = vec![known("a", "a:"), known("b", "x:")];
        let map = ClusterMap { spaces, ..ClusterMap::default() };
        let warnings = settings(&config, Some(&map));
        assert!(
            warnings[0].contains("'b'") && warnings[0].contains("another prefix"),
            "{warnings:?}"
        );
        assert!(
            warnings[1].contains("'c'") && warnings[1].contains("no such space"),
            "{warnings:?}"
        );
        let original = |name: &str| SpaceIdentity {
            id: 1,
            name: name.into(),
            prefix: format!("{name}:"),
            first_shard: 0,
            shards: 4,
            eventual: false,
        };
        assert!(check_added_spaces(&config, &[original("b")], &map).unwrap_err().contains("'c'"));
        assert!(check_added_spaces(&config, &[original("c")], &map).unwrap_err().contains("'b'"));
        assert_eq!(check_added_spaces(&config, &["b", "c"].map(original), &map), Ok(()));
        config.spaces[0].kind = SpaceKind::Eventual;
        assert!(settings(&config, Some(&map))[0].contains("another consistency"));
        config.spaces.clear();
        assert!(settings(&config, Some(&map)).is_empty());
    }
}
