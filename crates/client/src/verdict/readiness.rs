//! The verdict on one node, for its probes. Each function returns the reasons for failing.
//!
//! No probe fails because of another node's fault, as long as this one is in the majority. Otherwise the
//! loss of one node would take all of them out of a load balancer.

use super::{LAG_ENTRIES_MAX, LAG_MS_MAX, has_stalled_disk, is_read_only, progress};
use crate::health::map_lacks_voters;
use crate::survey::byzantine::ByzantineSpace;
use crate::survey::{Led, Survey};
use crate::terminal::{age, count};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, SpaceId};
use quorate_cluster::status::{EventualStatus, NodeStatus, ReplicaState, Wait, Work};
use quorate_data::database::DATABASES;
use std::collections::BTreeSet;

/// The age of an unfinished disk write.
/// At the bound: the liveness probe fails, so that the node is restarted or moved.
const DISK_DEAD_MS: Millis = 60_000;

/// The lag of a replica that is catching up.
/// At the bound: its node is not ready yet.
const CAUGHT_UP_MS: Millis = 2_000;

/// The time for a starting byzantine replica to reach the others.
/// At the bound: their absence no longer keeps its node unready.
const LINKING_MS: Millis = 10_000;

/// Whether the process should keep running.
pub fn live(status: &NodeStatus) -> Vec<String> {
    Vec::from_iter(stalled_disk(status).filter(|_| status.disk.stalled_ms > DISK_DEAD_MS))
}

/// Whether the node should get clients.
pub fn serving(status: &NodeStatus) -> Vec<String> {
    let cut_off = (!status.quorum).then(|| "the node cannot reach a majority of the nodes".into());
    of_process(status).chain(cut_off).collect()
}

/// Like [`serving`], for clients that use only eventual spaces and need no majority.
pub fn serving_eventual(status: &NodeStatus) -> Vec<String> {
    of_process(status).chain(without_copy(status)).collect()
}

/// Like [`serving`], for the named spaces. Fails with a name that no space has.
pub fn serving_spaces<'a>(status: &NodeStatus, names: &[&'a str]) -> Result<Vec<String>, &'a str> {
    let mut reasons = Vec::from_iter(of_process(status));
    for &name in names {
        if let Some(space) = status.byzantine.iter().find(|space| space.name == name) {
            if !space.rights.iter().any(|right| right.gateway == space.member) {
                reasons.push(format!("this node is not a running gateway of space {name}"));
            } else if !space.available {
                reasons.push(format!("too few replicas of space {name} answer"));
            }
            continue;
        }
        let find = |name: &str| status.availability.iter().find(|space| space.name == name);
        // A database gets shards on first use, placed like those of the default space.
        let is_database = (1..DATABASES).any(|number| name == format!("database-{number}"));
        let space = find(name).or_else(|| find("default").filter(|_| is_database)).ok_or(name)?;
        if status.is_outside(status.node, space.id) {
            reasons.push(format!("this node is outside the regions of the strict space {name}"));
        }
        if cannot_commit(status, space.id) {
            reasons.push(format!("writes to space {name} are not being committed"));
        }
        let lacks = [
            (space.without_quorum, "majority"),
            (space.without_leader, "leader"),
            (status.without_copy_in(space.id), "replica"),
        ];
        for (count, what) in lacks.into_iter().filter(|(count, _)| *count > 0) {
            let all = space.shards;
            reasons
                .push(format!("{count} of {all} shards of space {name} have no reachable {what}"));
        }
    }
    Ok(reasons)
}

/// Whether a node that was ready at the wall-clock time `ready_ms` still is, as far as its own status shows. If not, ask [`ready`].
pub fn stays_ready(status: &NodeStatus, ready_ms: Millis) -> bool {
    // If all its links are newer, it was paused or cut off between two probes.
    let linked_ms = status.peers.iter().filter(|it| it.up).map(|it| it.since_ms).min();
    let is_intact = |state| matches!(state, ReplicaState::Serving | ReplicaState::Degraded);
    let mut votes = status.shards.iter().filter(|it| it.voter_nodes.contains(&status.node));
    let map = status.cluster.as_ref().filter(|map| map.voter_nodes.contains(&status.node));
    let mut members = status.cluster.iter().flat_map(|map| &map.nodes);
    serving(status).is_empty()
        && linked_ms.is_none_or(|it| it <= ready_ms)
        && !members.any(|it| it.node == status.node && it.successor().is_some())
        && votes.all(|it| is_intact(it.state))
        && map.and_then(|map| map.replica).is_none_or(is_intact)
}

/// Whether a node's full disk or lasting lag leaves a shard to its other voters.
pub fn has_fallen_behind(status: &NodeStatus, survey: &Survey) -> bool {
    survey.shards().iter().any(|led| {
        let (own, group) = (status.node, led.group(survey));
        let lags = |it: &Wait| it.node == own && matches!(it.work, Work::Replication | Work::Apply);
        // With a broken link, either end may be at fault.
        let is_slow = group.leader.is_some_and(|it| survey.are_linked(own, it) == Some(true))
            && survey.overdue(led).iter().any(lags);
        (status.disk.full || is_slow) && group.voters.contains(&own) && !group.live.is_empty()
    })
}

/// Whether the node serves and has its share of the data, so that another node may stop.
pub fn ready(status: &NodeStatus, survey: &Survey) -> Vec<String> {
    let (mut reasons, member) = (serving(status), survey.member(status.node));
    // The survey may be older than a link. The oldest releases send their peers no status.
    let linked = status
        .peers
        .iter()
        .filter(|it| it.up && it.version.as_ref().is_none_or(|it| !it.starts_with("0.1.")));
    let holds_data = |node| survey.member(node).is_none_or(|it| !it.gateway);
    for peer in linked.filter(|it| holds_data(it.node) && survey.status(it.node).is_none()) {
        reasons.push(format!("node {} has not reported its replicas yet", peer.node));
    }
    let name = member.map(|it| it.name.as_str());
    let replaced = survey.members().iter().filter(|it| name.is_some() && it.successor() == name);
    for lost in replaced.filter(|it| !survey.awaits_only_volume(it.node)) {
        reasons.push(format!(
            "the replicas of {}, which this node replaces, are not rebuilt yet",
            lost.name
        ));
    }
    if member.is_some_and(|it| it.successor().is_some()) {
        reasons.push("this node was replaced, and only hands over its replicas".into());
    }
    let shards = survey.shards();
    let map = status.cluster.as_ref().filter(|map| map.voter_nodes.contains(&status.node));
    let lacks_map = map.is_some_and(|it| {
        matches!(it.replica, Some(ReplicaState::Lost | ReplicaState::Installing))
    }) && survey.meta_group().is_some_and(|it| !it.live.is_empty());
    let behind =
        shards.iter().filter(|led| is_behind(status, led, survey)).count() + usize::from(lacks_map);
    if behind > 0 {
        reasons.push(format!("the node has not caught up in {}", count(behind, "shard")));
    } else if has_fallen_behind(status, survey) {
        reasons.push("the node does not keep up with its shards".into());
    }
    for space in survey.byzantine().iter().filter(|it| is_catching_up(status, it)) {
        reasons
            .push(format!("the node's replica of space {} has not caught up", space.status.name));
    }
    // While a data node is away, shards may be unable to gain their voters.
    let can_grow = member.is_some_and(|it| !it.gateway)
        && survey.members().iter().all(|it| it.gateway || it.draining || survey.runs(it.node));
    // The oldest voter stays in service meanwhile. A second one does not make it dispensable.
    let awaits_node = |voters: &[NodeId]| voters.len() < 3 && voters.first() != Some(&status.node);
    let is_short = |led: &Led<'_>| {
        led.is_under_replicated()
            && !led.is_growing_target(survey)
            && awaits_node(&led.shard.voter_nodes)
    };
    let is_map_short =
        map_lacks_voters(survey) && survey.meta_group().is_some_and(|it| awaits_node(&it.voters));
    if can_grow && (shards.iter().any(is_short) || is_map_short) {
        reasons.push("the cluster is still adding replicas".into());
    }
    reasons
}

/// Whether a node has applied all that the leaders in an earlier survey had committed. [`ready`] must
/// allow for entries in flight, and an older leader does not tell how old those are.
pub fn has_reached(later: &NodeStatus, survey: &Survey) -> bool {
    survey.shards().iter().filter(|led| !led.is_eventual()).all(|led| {
        let (shard, group) = (led.shard.shard, led.group(survey));
        let leader = group.leader.filter(|_| group.voters.contains(&later.node));
        let committed =
            leader.and_then(|it| survey.status(it)?.replica(shard)).map(|it| it.committed);
        later.replica(shard).map(|it| it.applied) >= committed
    })
}

/// Whether the node's replica of a byzantine space lacks blocks that a working one has, or cannot know yet.
fn is_catching_up(status: &NodeStatus, space: &ByzantineSpace) -> bool {
    let Some(view) = status.byzantine.iter().find(|it| it.name == space.status.name) else {
        return false;
    };
    let Some(own) = space.replicas.iter().find(|it| it.status.name == view.member) else {
        return false;
    };
    let is_unlinked = !view.available || own.status.state == "down";
    // The state follows only after seconds. Faulty replicas may claim any block.
    let ahead = view.replicas.iter().filter(|it| it.index > view.index).count();
    ahead > view.replicas.len().saturating_sub(view.quorum)
        || is_unlinked && status.uptime_ms < LINKING_MS
        || ["behind", "fetching"].contains(&own.status.state.as_str())
            && space.live().next().is_some()
}

/// Whether the node votes in a shard, and lacks data that another voter may have.
fn is_behind(status: &NodeStatus, led: &Led<'_>, survey: &Survey) -> bool {
    let (shard, own, group) = (led.shard.shard, status.node, led.group(survey));
    if !group.voters.contains(&own) {
        return false;
    } else if !status.has_whole(shard) {
        return group
            .voters
            .iter()
            .any(|it| survey.status(*it).is_none_or(|it| it.has_whole(shard)));
    }
    if led.is_eventual() {
        let reports = survey.answers().filter_map(|it| it.replica(shard)?.copy.as_ref());
        return reports
            .flat_map(|it| &it.others)
            .any(|it| it.node == own && it.lag_changes > 0 && it.lag_ms > CAUGHT_UP_MS);
    }
    // A new leader does not know how old the lag is, and during an election there is none to ask.
    let applied = survey.status(own).and_then(|it| it.replica(shard)).map_or(0, |it| it.applied);
    let margin = group.leader.map_or(0, |_| LAG_ENTRIES_MAX + led.entries_in_flight(survey, own));
    let others = survey.answers().filter_map(|it| it.replica(shard));
    let required = others.map(|it| it.flushed.max(it.committed.saturating_sub(margin))).max();
    let reporters = [led.node, own].into_iter().filter_map(|it| survey.status(it));
    // Without a majority it cannot catch up, and nothing depends on it.
    Some(applied) < required && group.live.len() >= group.needed
        || reporters.flat_map(|it| progress::waits_of(it, shard)).any(|it| {
            it.node == own
                && matches!(it.work, Work::Replication | Work::Apply)
                && it.for_ms > CAUGHT_UP_MS
        })
}

/// Whether the node leads a shard of `space` whose followers have long stored nothing.
fn cannot_commit(status: &NodeStatus, space: SpaceId) -> bool {
    let overdue =
        status.waits.iter().filter(|it| it.work == Work::Commit && it.for_ms > LAG_MS_MAX);
    overdue.filter_map(|it| status.replica(it.shard)).any(|it| it.space == space)
}

fn of_process(status: &NodeStatus) -> impl Iterator<Item = String> {
    let stopping = status.stopping.then(|| "the node is shutting down".into());
    let rejected =
        status.turned_away.then(|| "the cluster has rejected this process: see its log".into());
    let founding = status.cluster.as_ref().filter(|map| map.founding_nodes > 0);
    let founding = founding.map(|_| "the new cluster holds writes until it has its voters".into());
    [stopping, rejected, founding, stalled_disk(status)].into_iter().flatten()
}

fn stalled_disk(status: &NodeStatus) -> Option<String> {
    has_stalled_disk(status)
        .then(|| format!("the disk has not completed a write for {}", age(status.disk.stalled_ms)))
}

fn without_copy(status: &NodeStatus) -> Option<String> {
    let (count, all) = (status.without_copy(), status.eventual_shards().len());
    (count > 0).then(|| format!("{count} of {all} eventual shards have no reachable replica"))
}

/// Returns the problems that do not make this node unavailable.
pub fn warnings(status: &NodeStatus) -> Vec<String> {
    let mut warnings = Vec::new();
    let shards = status.shards.len();
    match status.leaderless() {
        0 => {}
        // Only a warning, since no other node can serve these shards either.
        count => warnings.push(format!("{count} of {shards} shards have no leader")),
    }
    warnings.extend(without_copy(status));
    let is_in_use = |id| status.cluster.is_some() || status.space(id).is_some();
    for space in status.availability.iter().filter(|it| status.quorum && is_in_use(it.id)) {
        if space.without_quorum + space.without_leader > 0 || cannot_commit(status, space.id) {
            warnings.push(format!("space {} is unavailable", space.name));
        }
    }
    if status.shards.iter().any(|shard| shard.blocked_move.is_some()) {
        warnings.push("a key blocks a migration into an eventual space".into());
    }
    for space in status.byzantine.iter().filter(|it| !it.member.is_empty() && !it.available) {
        warnings.push(format!("the byzantine space {} is unavailable", space.name));
    }
    let copies = || status.shards.iter().filter_map(|shard| shard.copy.as_ref());
    if copies().any(EventualStatus::refuses_writes) {
        warnings.push(
            "the replication backlog of an eventual shard is full: writes are refused".into(),
        );
    }
    let ahead = copies().flat_map(|copy| &copy.others).filter(|other| other.clock_ahead_ms > 0);
    for node in ahead.map(|other| other.node).collect::<BTreeSet<_>>() {
        warnings.push(format!("the clock of node {node} is far ahead"));
    }
    if let Some(pause) = &status.pause {
        let held = if pause.all { "all commands" } else { "all writes" };
        warnings.push(format!("{held} are paused by CLIENT PAUSE"));
    }
    if status.following.as_ref().is_some_and(|it| !it.up || it.incomplete) {
        warnings.push("the copy of the replicated server is not up to date".into());
    }
    if is_read_only(status, None) {
        warnings.push("the disk is full: writes are refused".into());
    } else if status.disk.full {
        warnings.push("the disk is full".into());
    }
    if status.disk.throttled {
        warnings.push("the tables are far behind the journal: writes wait".into());
    }
    for certificate in status.certificates.iter().filter(|certificate| certificate.runs_out) {
        warnings.push(format!(
            "the certificate for {} expires soon or has expired",
            certificate.shown_to
        ));
    }
    for peer in status.peers.iter().filter(|peer| !peer.up) {
        warnings.push(format!("no link with node {}", peer.node));
    }
    warnings
}
