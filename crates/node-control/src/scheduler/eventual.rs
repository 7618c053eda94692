//! Scheduling for eventual shards. No orders are sent: the meta group's leader changes the cluster
//! map, and the nodes follow it.

use crate::scheduler::Moving;
use quorate_base::{Millis, ShardId};
use quorate_cluster::Change;
use quorate_cluster::known::KnownMap;
use quorate_cluster::replica_sets::{EventualState, ReplicaSet, ReplicaSetChange};
use quorate_placement::{Action, EventualShard, EventualStep, Limits, State, plan_eventual};
use quorate_protocol::peer::placement::Order;

impl Moving {
    /// Returns the replica set changes that are due, and records the replicas that are stuck.
    pub(crate) fn plan_eventual(
        &mut self,
        map: &KnownMap,
        state: &State,
        limits: &Limits,
    ) -> Vec<Change> {
        let set = |(&shard, copies): (&ShardId, &ReplicaSet)| {
            let space = map.space_of(shard).filter(|_| map.is_founded(shard))?;
            let nodes = |state| copies.nodes(state);
            Some(EventualShard {
                shard,
                space: map.spaces.iter().position(|other| other.id == space.id)?,
                bytes: self.reports.get(&shard).map_or(0, |report| report.bytes),
                serving: nodes(EventualState::Serving).collect(),
                joining: nodes(EventualState::Joining).collect(),
                leaving: nodes(EventualState::Leaving)
                    .chain(nodes(EventualState::Retired))
                    .collect(),
                is_busy: map.is_moving(shard),
            })
        };
        let plan = plan_eventual(state, &Vec::from_iter(map.copies.iter().filter_map(set)), limits);
        self.stuck.extend(plan.stuck);
        let change = |(shard, step)| {
            let copies = map.copies.get(&shard)?;
            let change = match step {
                EventualStep::Found(node) => ReplicaSetChange::Found(node),
                EventualStep::Add(node) => ReplicaSetChange::Add(node),
                EventualStep::Remove(node) => ReplicaSetChange::Leave(copies.at(node)?.name.id),
            };
            Some(Change::ReplicaSet { shard, epoch: copies.epoch, change })
        };
        plan.steps.into_iter().filter_map(change).collect()
    }

    /// Returns an order to split an oversized eventual shard or to merge two small ones. Load never
    /// causes a split, because every replica applies every write anyway.
    pub(crate) fn resize_eventual(
        &self,
        map: &KnownMap,
        limits: &Limits,
        (now, window): (Millis, Millis),
    ) -> Option<Order> {
        let at_rest = |shard: ShardId| {
            let (copies, report) = (map.copies.get(&shard)?, self.reports.get(&shard)?);
            let is_well = copies
                .all
                .iter()
                .all(|it| it.state == EventualState::Serving && !self.gone.contains_key(&it.node));
            let is_calm =
                !map.is_moving(shard) && !self.steps.contains_key(&shard) && map.stays(shard);
            (is_well && is_calm && self.calm.is_known(shard, now, window)).then_some(report)
        };
        let has_room = self.reports.len() < limits.shards_max;
        map.copies.keys().find_map(|&shard| {
            let (report, (first, last)) = (at_rest(shard)?, map.slots(shard)?);
            let order = |action| Some(Order { shard, epoch: report.epoch, action });
            if report.bytes > limits.split_bytes {
                let helps =
                    has_room && first < last && !self.calm.is_lumped(map, shard, (report.bytes, 0));
                let at = report.cut.filter(|at| (first + 1..=last).contains(at));
                return order(Action::Split {
                    at: at.unwrap_or(first + (last - first).div_ceil(2)),
                })
                .filter(|_| helps);
            }
            let space = map.space_of(shard)?;
            let places = space.places();
            let with = places.ranges().find(|(slot, _)| *slot == last + 1)?.1;
            let are_small = report.bytes + at_rest(with)?.bytes <= limits.merge_bytes
                && [shard, with].iter().all(|it| self.calm.may_merge(*it, now, window));
            order(Action::Merge { with }).filter(|_| are_small && places.count() > space.shards)
        })
    }
}
