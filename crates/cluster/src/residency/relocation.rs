//! Takes the values of a space with regions off the disks of other nodes, without a strict rule.
//!
//! Keys that come from another space, or were allowed in more regions, leave traces there. So the space
//! passes through the [`Stage`]s of a rule, although no node refuses its keys. Afterwards nothing remains in
//! the map: replicas are placed inside, and other shards do not record its replies.

use super::{Rule, Stage};
use crate::{ClusterMap, Space, SpaceKind, regions};
use quorate_base::Millis;
use quorate_resp::{ErrorReply, error_reply};

/// Starts, advances and ends the relocations after a change of the map.
pub(super) fn advance(
    old: &ClusterMap,
    new: &mut ClusterMap,
    now: Millis,
) -> Result<(), ErrorReply> {
    for at in 0..new.spaces.len() {
        let space = &new.spaces[at];
        let rule = if space.regions.is_empty() || space.residency.is_some() || space.leaving {
            None
        } else if leaves_traces(old, new, space) {
            check_room(old, new, space)?;
            Some(Rule::default())
        } else {
            space.relocation.clone()
        };
        let rule = rule.map(|mut rule| {
            rule.confirmed.retain(|node| new.nodes.contains_key(node));
            rule.advance(old, new, now);
            rule
        });
        new.spaces[at].relocation = rule.filter(|it| it.stage != Stage::Enforced);
    }
    Ok(())
}

/// Whether the change may leave values of `space` in files where they no longer belong.
fn leaves_traces(old: &ClusterMap, new: &ClusterMap, space: &Space) -> bool {
    // The former space may be allowed more regions later, so its own do not matter.
    let arrives = new.moving.iter().filter(|it| it.id > old.last_migration).any(|migration| {
        space.places().has(migration.to)
            && new.spaces.iter().any(|it| it.id != space.id && it.places().has(migration.from))
    });
    let has_left = |(node, member): (_, &crate::Member)| {
        old.is_inside(&space.regions, node) && !space.regions.contains(&member.region)
    };
    let was_wider = |before: &Space| {
        before.regions.is_empty()
            || before.regions.iter().any(|it| !space.regions.contains(it))
            || before.residency.is_some() && !before.is_enforced()
            || before.leaving
    };
    arrives
        || new.nodes.iter().map(|(node, member)| (*node, member)).any(has_left)
        || old.spaces.iter().find(|it| it.id == space.id).is_some_and(was_wider)
}

/// Rejects new regions that cannot take the replicas that the space has, since those would stay outside.
fn check_room(old: &ClusterMap, new: &ClusterMap, space: &Space) -> Result<(), ErrorReply> {
    let is_altered = |it: &&Space| it.id == space.id && it.regions != space.regions;
    let Some(before) = old.spaces.iter().find(is_altered) else { return Ok(()) };
    let holders = Vec::from_iter(old.nodes_in(before.voter_regions()));
    let asked = usize::from(space.replicas);
    let lacks_vote =
        space.kind == SpaceKind::Strong && holders.len() < asked && holders.len().is_multiple_of(2);
    let replicas = holders.len().min(asked).saturating_sub(lacks_vote.into());
    let room = new.nodes_in(&space.regions).count();
    let is_inside = |node| regions::allows(&space.regions, &old.nodes[node].region);
    if room >= replicas || holders.iter().all(is_inside) {
        return Ok(());
    }
    Err(error_reply!(
        "ERR space '{}' has {replicas} replicas, and {} can take only {room}; add nodes there, or \
         also give --replicas {room} (REPLICAS)",
        space.name,
        space.regions.join(", ")
    ))
}
