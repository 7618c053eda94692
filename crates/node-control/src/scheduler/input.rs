//! Builds the planner's input from the cluster map and the reports of shards and nodes.

use crate::scheduler::{Moving, all};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, SpaceId};
use quorate_cluster::SpaceKind;
use quorate_cluster::known::KnownMap;
use quorate_cluster::locality::Leaders;
use quorate_log::Members;
use quorate_placement::BUSY_COST;
use quorate_placement::{Health, LeaderPreference, Node, Reader, Role, Space, State};
use quorate_protocol::peer::placement::Report;
use std::collections::{BTreeMap, BTreeSet};

/// The free space assumed for a node that has not reported any. A full disk rejects writes itself.
const UNREPORTED_BYTES: u64 = u64::MAX >> 8;

/// What the leader of the meta group has observed.
pub(crate) struct Reports<'a> {
    /// The newest report of each shard, the steps under way and the unreachable nodes.
    pub(crate) moving: &'a Moving,
    /// Free bytes by node.
    pub(crate) disks_free: &'a BTreeMap<NodeId, u64>,
    /// The period over which leaders measure load.
    pub(crate) load_window: Millis,
}

/// Returns the cluster as the planner sees it at `now`.
pub(crate) fn state(map: &KnownMap, reports: &Reports<'_>, now: Millis) -> State {
    let &Reports { moving, disks_free, .. } = reports;
    let mut used: BTreeMap<NodeId, u64> = BTreeMap::new();
    for report in moving.reports.values() {
        for node in all(&report.members) {
            *used.entry(node).or_default() += report.bytes;
        }
    }
    let nodes = map.nodes.iter().filter(|(_, member)| member.weight > 0);
    let nodes = nodes.map(|(&id, member)| Node {
        id,
        name: member.name.as_str().into(),
        region: member.region.as_str().into(),
        zone: member.zone.as_str().into(),
        health: moving.gone.get(&id).map_or(Health::Alive, |&since| Health::Gone { since }),
        draining: member.draining,
        resigned: moving.resigned.get(&id).is_some_and(|wary| !wary.is_over(now)),
        weight: member.weight,
        used_bytes: used.get(&id).copied().unwrap_or(0),
        available_bytes: disks_free.get(&id).copied().unwrap_or(UNREPORTED_BYTES),
    });
    let names = |regions: &[String]| regions.iter().map(|region| region.as_str().into()).collect();
    let spaces = map.spaces.iter().map(|space| Space {
        id: space.id,
        name: space.name.as_str().into(),
        replicas: space.replicas,
        regions: names(&space.regions),
        voters: names(&space.locality.voters),
        readers: names(&space.locality.readers),
        leader: match &space.locality.leaders {
            Leaders::Any => LeaderPreference::Anywhere,
            Leaders::Follow => LeaderPreference::FollowLoad,
            Leaders::Region(region) => LeaderPreference::Region(region.as_str().into()),
        },
        shards_min: space.shards,
    });
    let spare = spaces_with_spare_workers(map, moving, now);
    let shards = moving.reports.values();
    let shards = shards.filter_map(|report| shard(reports, map, report, &spare, now));
    State { now, nodes: nodes.collect(), spaces: spaces.collect(), shards: shards.collect() }
}

/// Returns the spaces whose shards may be led by some worker that is not busy.
fn spaces_with_spare_workers(map: &KnownMap, moving: &Moving, now: Millis) -> BTreeSet<SpaceId> {
    let costs = moving.costs.by_worker(&moving.reports);
    // A node that has shed its leaders looks idle, but takes none.
    let may_lead = |node| moving.resigned.get(&node).is_none_or(|it| it.is_over(now));
    let has_time = |node| {
        may_lead(node) && costs.get(&node).is_none_or(|all| all.iter().any(|it| *it < BUSY_COST))
    };
    let has_spare = |space: &&quorate_cluster::Space| {
        let mut nodes = map.founders_for(space, |node| !moving.gone.contains_key(node)).into_iter();
        // Leaders are not balanced while replicas are missing.
        match map.nodes_in(space.voter_regions()).count() < usize::from(space.replicas) {
            true => nodes.all(has_time),
            false => nodes.any(has_time),
        }
    };
    map.spaces.iter().filter(has_spare).map(|space| space.id).collect()
}

fn shard(
    &Reports { moving, load_window, .. }: &Reports<'_>,
    map: &KnownMap,
    report: &Report,
    spare: &BTreeSet<SpaceId>,
    now: Millis,
) -> Option<quorate_placement::Shard> {
    let shard = report.shard;
    let space = map.space_of(shard)?;
    let replica = |node: NodeId, role| quorate_placement::Replica {
        node,
        role,
        caught_up: report.near.contains(&node),
    };
    let Members { voters, learners, .. } = &report.members;
    let voters = voters.iter().map(|node| replica(*node, Role::Voter));
    // The log knows only learners. Where both readers and voters may be, the seats tell them apart.
    let (readers, learners): (Vec<NodeId>, Vec<NodeId>) = learners.iter().partition(|&&node| {
        let has_seat = moving.seats.contains_key(&(shard, node));
        map.only_reads(shard, node) || map.is_in_reader_region(shard, node) && !has_seat
    });
    let reader = |node| Reader { node, caught_up: report.near.contains(&node) };
    let learners = learners.iter().map(|node| {
        let instead_of = moving.seats.get(&(shard, *node)).copied().flatten();
        let instead_of = instead_of.filter(|old| report.members.voters.contains(old));
        replica(*node, Role::Learner { instead_of })
    });
    match map.shard_kind(shard) {
        SpaceKind::Strong => {}
        // `plan_eventual` places these replicas.
        SpaceKind::Eventual => return None,
    }
    if map.founders.contains_key(&shard) {
        // The membership must not change until the map records the shard as founded.
        return None;
    }
    let slots = map.slots(shard)?;
    let leads = report.members.voters.contains(&report.leader);
    Some(quorate_placement::Shard {
        id: shard,
        space: space.id as SpaceId,
        first: slots.0,
        last: slots.1,
        epoch: report.epoch,
        replicas: voters.chain(learners).collect(),
        readers: readers.into_iter().map(reader).collect(),
        leader: (leads && !moving.gone.contains_key(&report.leader)).then_some(report.leader),
        bytes: report.bytes,
        load: report.load,
        work: report.work,
        usage: Some(moving.costs.usage(report)),
        has_spare_worker: spare.contains(&space.id),
        origin: space.origins.get(&shard).map(|region| region.as_str().into()),
        cut: report.cut,
        unsettled: map.is_moving(shard) || !moving.calm.is_known(shard, now, load_window),
        lumped: moving.calm.is_lumped(map, shard, (report.bytes, report.load)),
        may_merge: moving.calm.may_merge(shard, now, load_window),
        under_way: moving.steps.get(&shard).map(|(order, _)| order.action),
        migrating: map.is_migration_source(shard),
        awaited: space.preparing || map.is_founding(),
        was_rebalanced: moving.rebalanced.get(&shard).is_some_and(|wary| !wary.is_over(now)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::sizing::limits;
    use quorate_cluster::{ClusterMap, Member};
    use quorate_placement::Work;
    use quorate_placement::{Action, plan};
    use std::sync::Arc;

    #[test]
    fn a_missing_replica_is_planned_from_a_map_and_reports() {
        let spaces = vec![quorate_cluster::Space { shards: 1, replicas: 3, ..Default::default() }];
        let mut map = ClusterMap { meta: 1, spaces, ..ClusterMap::default() };
        for node in 1..=3 {
            let member = Member { name: format!("n{node}"), weight: 100, ..Member::default() };
            map.nodes.insert(node, member);
        }
        let map = KnownMap::new(Arc::new(map));
        let actions = |voters: &[NodeId]| {
            let members = Members { voters: voters.to_vec(), ..Members::default() };
            let report = Report {
                shard: 0,
                leader: 1,
                term: 1,
                epoch: 1,
                members,
                near: voters.to_vec(),
                bytes: 1,
                load: 1,
                cut: None,
                work: None,
            };
            let mut moving = Moving::default();
            moving.on_report(report, true, 0);
            let reports =
                Reports { moving: &moving, disks_free: &BTreeMap::new(), load_window: 1_000 };
            let plan = plan(&state(&map, &reports, 0), &limits(&map)).unwrap();
            Vec::from_iter(plan.moves.iter().map(|step| step.action))
        };
        assert_eq!(actions(&[1, 2]), [Action::AddReplica { node: 3, instead_of: None }]);
        assert_eq!(actions(&[1, 2, 3]), []);
    }

    #[test]
    fn a_space_has_spare_workers_until_all_reachable_ones_are_saturated() {
        let spaces = vec![quorate_cluster::Space { shards: 4, ..Default::default() }];
        let nodes = [1, 2].map(|node| (node, Member { weight: 100, ..Member::default() })).into();
        let map = ClusterMap { meta: 4, spaces, nodes, ..ClusterMap::default() };
        let (map, mut moving) = (KnownMap::new(Arc::new(map)), Moving::default());
        for (shard, leader, worker_percent) in [(0, 1, 95), (2, 1, 95), (1, 2, 20)] {
            let work = Some(Work { worker_percent, ..Work::default() });
            moving.on_report(Report { shard, leader, work, ..Report::default() }, true, 0);
        }
        assert_eq!(spaces_with_spare_workers(&map, &moving, 0).len(), 1);
        let backoff_ms = moving.resigned.entry(2).or_default().begin(0).unwrap();
        assert_eq!(
            [0, backoff_ms].map(|now| spaces_with_spare_workers(&map, &moving, now).len()),
            [0, 1]
        );
        moving.resigned.clear();
        moving.gone.insert(2, 0);
        assert_eq!(spaces_with_spare_workers(&map, &moving, 0).len(), 0);
        moving.reports.values_mut().for_each(|it| it.work.as_mut().unwrap().workers = 2);
        assert_eq!(spaces_with_spare_workers(&map, &moving, 0).len(), 1);
    }
}
