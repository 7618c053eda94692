//! Searches for keys that would block a migration into an eventual space, or escape a residency rule.
//!
//! The search is a fan-out (`node-router/src/fanout.rs`) in which each shard is asked for one page of keys after
//! another. Its commands are in `data/src/commands/unmergeable.rs`. A key that is written behind the
//! search still blocks the migration; `cluster/src/undo.rs` deals with that.

use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::ClusterMap;
use quorate_cluster::known::KnownMap;
use quorate_cluster::residency::ResidencyChange;
use quorate_cluster::residency::Stage;
use quorate_cluster::{Change, SpaceKind};
use quorate_data::commands::unmergeable::{DETECT, FIND, HAS_PREFIX};
use quorate_protocol::parts::number_of;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::Args;
use std::collections::BTreeMap;

/// The reply at a node to which a residency rule denies the key's name.
pub const FOUND_UNNAMED: &str = "ERR an eventual space cannot hold streams or hashes with field \
     TTLs, and there is such a key; to learn its name, repeat the command at a node in its regions";

/// Stands for the whole search in its fan-out.
pub fn command() -> Args {
    Args::new(&[DETECT.name.as_bytes()])
}

/// Returns the command with which `node` starts the search of each shard that needs one.
pub fn searches(map: &KnownMap, node: NodeId, change: Option<&Change>) -> BTreeMap<ShardId, Args> {
    let eventual = change.and_then(|it| eventual_searches(map, node, it));
    eventual.into_iter().chain(database_searches(map, change)).flatten().collect()
}

fn eventual_searches(
    map: &KnownMap,
    node: NodeId,
    change: &Change,
) -> Option<BTreeMap<ShardId, Args>> {
    let prefix = entering_prefix(map, change)?;
    let sources = sources(map, prefix);
    let is_outside = sources.iter().any(|shard| map.excludes(*shard, node).is_some());
    let name = if is_outside { DETECT.name } else { FIND.name };
    let nested = map.spaces.iter().map(|space| &space.prefix[..]);
    let nested = nested.filter(|other| other.len() > prefix.len() && other.starts_with(prefix));
    let args = Vec::from_iter([name.as_bytes(), b"0", prefix].into_iter().chain(nested));
    Some(sources.into_iter().map(|shard| (shard, Args::new(&args))).collect())
}

/// Searches other databases for the strict prefixes that `change` would forbid there, or without one, for
/// those of the rules that are being purged. A request to the ledger has all of them searched.
fn database_searches(map: &KnownMap, change: Option<&Change>) -> Option<BTreeMap<ShardId, Args>> {
    let mut after = Some(ClusterMap::clone(map));
    // A release may first be postponed, but what counts is its result.
    let spaces = after.iter_mut().flat_map(|it| &mut it.spaces);
    spaces.filter_map(|it| it.residency.as_mut()).for_each(|rule| rule.is_isolated = true);
    change.map_or(Ok(0), |it| it.apply(&mut after, 0)).ok()?;
    let (after, before) = (after?, map.forbidden_prefixes());
    let mut forbidden = after.forbidden_prefixes();
    forbidden.retain(|pair| match change {
        Some(Change::Ledger(_)) => true,
        // The keys of a new nested space may have been forbidden there already.
        Some(_) => map
            .space_covering(&pair.1)
            .is_none_or(|it| !before.contains(&(pair.0, it.prefix.clone()))),
        None => {
            map.rules().any(|(space, rule)| space.prefix == pair.1 && rule.stage == Stage::Purging)
        }
    });
    let mut searches = BTreeMap::new();
    for database in
        map.spaces.iter().filter(|it| forbidden.iter().any(|pair| pair.0 == it.database()))
    {
        let error = format!(
            "RESIDENCY database {} has keys with a strict prefix, which the rule would not cover; \
             rename or delete them, or confine space '{}' to the same regions",
            map.database_numbers().number_of(database.database()),
            database.name
        );
        let prefixes = after.spaces.iter().filter(|it| it.database() == 0).map(|it| {
            let counts = forbidden.contains(&(database.database(), it.prefix.clone()));
            [if counts { b"+" } else { b"-" }, &it.prefix[..]].concat()
        });
        let words = Vec::from_iter(
            [HAS_PREFIX.name, "0", &error].map(Vec::from).into_iter().chain(prefixes),
        );
        let args = Args::new(&Vec::from_iter(words.iter().map(Vec::as_slice)));
        searches.extend(database.places().shards().map(|shard| (shard, args.clone())));
    }
    Some(searches)
}

/// Returns the request for a shard's next page, if its reply to `request` is a cursor.
pub fn next_request(request: &Body, reply: &[u8]) -> Option<Body> {
    let Body::Part { map, args, .. } = request else { return None };
    let cursor = number_of(reply).filter(|cursor| *cursor > 0)?.to_string();
    let mut args = args.slices();
    args[1] = cursor.as_bytes();
    Some(Body::Part { map: *map, time: None, args: Args::new(&args) })
}

/// Returns the prefix of the keys that `change` gives to an eventual space.
fn entering_prefix<'a>(map: &'a KnownMap, change: &'a Change) -> Option<&'a [u8]> {
    let (prefix, kind) = match change {
        // The meta group refuses a prefix that is taken.
        Change::CreateSpace(new) if map.spaces.iter().all(|it| it.prefix != new.prefix) => {
            (&new.prefix, new.consistency.kind?)
        }
        Change::DropSpace(name) | Change::Residency(ResidencyChange::ReleaseAndDrop(name)) => {
            let space = map.spaces.iter().find(|it| it.name == *name && !it.leaving)?;
            (&space.prefix, map.kinds_at_drop(name)?.1)
        }
        _ => return None,
    };
    match kind {
        SpaceKind::Strong => None,
        SpaceKind::Eventual => Some(prefix),
    }
}

/// Returns the strong shards that hold keys with `prefix`, except those of nested spaces.
fn sources(map: &KnownMap, prefix: &[u8]) -> Vec<ShardId> {
    let mut shards = map.places().shards_with_prefix(0, prefix);
    shards.retain(|shard| {
        map.shard_kind(*shard) == SpaceKind::Strong
            && map.space_of(*shard).is_none_or(|space| space.prefix.len() <= prefix.len())
    });
    shards
}
