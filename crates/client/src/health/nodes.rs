//! Problems that a node reports about itself.

use super::Health::{Degraded, Down};
use super::{Problem, called};
use crate::survey::Survey;
use crate::terminal::{age, count};
use crate::verdict::{has_stalled_disk, is_read_only};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::replica_sets::EventualState;
use quorate_cluster::status::{
    CertificateStatus, NodeStatus, PauseStatus, ReplicaState, Role, ShardStatus,
};
use std::collections::{BTreeMap, BTreeSet};

/// The journal sync latency above which a disk is reported as slow.
const SYNC_US_MAX: u64 = 500_000;

const DIFFERS: &str = "it has differed from the other replicas, and is repaired only if most of \
     them agree; start any that are down, or restore a backup. Its log names the shard";

const REPAIRS: &str = "it repairs itself if another replica has the right data, which may need \
     an upgrade to be finished on all nodes; if none has, restore a \
     backup, or salvage an only replica with `quorate check DIR --salvage NEW_DIR`. Check its disk and \
     its log";

const CATCHES_UP: &str = "it catches up automatically; if this persists, check its log";

/// Reports nodes that are paused, rejected or stopping.
pub(super) fn processes(survey: &Survey, found: &mut Vec<Problem>) {
    for surveyed in &survey.nodes {
        let Some(facts) = surveyed.facts() else { continue };
        if let Some(pause) = &facts.pause {
            found.push(paused(facts, pause, surveyed.address.as_deref()));
        }
        if facts.turned_away {
            let what = format!("{} is turned away by the cluster", called(&[facts.node]));
            let advice = "do not recover from this node: stop it and follow the advice in its log";
            found.push(Problem::new(Degraded, &[facts.node], what, advice));
        }
        if facts.stopping {
            let what = format!("{} is about to stop", called(&[facts.node]));
            let advice = "wait for it to exit, then start it again";
            found.push(Problem::new(Degraded, &[facts.node], what, advice));
        }
    }
}

/// Reports a cluster with fewer nodes than one of them lists in `--members`.
pub(super) fn missing_members(survey: &Survey, found: &mut Vec<Problem>) {
    let listed = survey.answers().map(|facts| facts.listed_members).max().unwrap_or(0);
    let nodes = survey.members().len();
    if let Some(map) = survey.map().filter(|map| map.founding_nodes > 0) {
        let joined = map.nodes.iter().filter(|it| !it.gateway).count();
        let what = format!(
            "the new cluster holds writes until it has its voters: {joined} of {} data nodes have \
             joined",
            map.founding_nodes
        );
        let advice =
            "this takes seconds; if it lasts, start the nodes in --members and check their logs";
        found.push(Problem::new(Down, &[], what, advice));
    } else if nodes < listed {
        let what = format!("the cluster has only {nodes} of the {listed} nodes in --members");
        let advice = "start the others and check their logs, or shorten the list on every node";
        found.push(Problem::new(Degraded, &[], what, advice));
    }
}

/// Reports the nodes whose wall clock is further off than a pause or a slow NTP step explains.
pub(super) fn clocks(survey: &Survey, found: &mut Vec<Problem>) {
    const TOLERATED_MS: u64 = 10_000;
    for facts in survey.answers().filter(|it| it.clock_ahead_ms.unsigned_abs() > TOLERATED_MS) {
        let what = format!(
            "the clock of {} is {} {} the cluster's time",
            called(&[facts.node]),
            age(facts.clock_ahead_ms.unsigned_abs()),
            if facts.clock_ahead_ms > 0 { "ahead of" } else { "behind" }
        );
        let advice = "synchronise the clocks with NTP; TTLs stay right while most clocks are";
        found.push(Problem::new(Degraded, &[facts.node], what, advice));
    }
    super::eventual::clocks(survey, found);
}

pub(super) fn disks(survey: &Survey, found: &mut Vec<Problem>) {
    survey.answers().for_each(|facts| of_disk(facts, found));
}

pub(super) fn certificates(survey: &Survey, found: &mut Vec<Problem>) {
    for facts in survey.answers() {
        found.extend(
            facts.certificates.iter().filter(|it| it.runs_out).map(|it| expiring(facts, it)),
        );
    }
}

pub(super) fn replica_states(survey: &Survey, found: &mut Vec<Problem>) {
    let new = being_made(survey);
    for facts in survey.answers() {
        of_replicas(facts, &new, found);
        found.extend(of_map_replica(facts));
    }
}

/// Reports an active `CLIENT PAUSE`.
fn paused(facts: &NodeStatus, pause: &PauseStatus, address: Option<&str>) -> Problem {
    let held = if pause.all { "all commands" } else { "all writes" };
    let name = called(&[facts.node]);
    let waiting = match pause.clients {
        0 => String::new(),
        clients => format!("; {} waiting", count(clients as usize, "client")),
    };
    let what = format!("{name} is blocking {held} because of CLIENT PAUSE{waiting}");
    let left = age(pause.until_ms.saturating_sub(facts.time_ms));
    let at = address.and_then(|address| address.rsplit_once(':'));
    let at = at.map_or(String::new(), |(host, port)| {
        format!(" -h {} -p {port}", host.trim_matches(['[', ']']))
    });
    Problem::new(Down, &[facts.node], what, format!("the pause ends in {left}; to end it now"))
        .lasting(Some(facts.time_ms.saturating_sub(pause.since_ms)))
        .run(format!("redis-cli{at} client unpause"))
}

fn of_disk(facts: &NodeStatus, found: &mut Vec<Problem>) {
    let name = called(&[facts.node]);
    if has_stalled_disk(facts) {
        let is_used = facts.shards.iter().any(|it| it.role != Role::Follower);
        let what = format!("the disk of {name} does not complete writes");
        let advice = "check its disk or volume; if it does not recover, stop the node";
        let problem =
            Problem::new(if is_used { Down } else { Degraded }, &[facts.node], what, advice);
        found.push(problem.lasting(Some(facts.disk.stalled_ms)));
    }
    let mut say = |health, what, advice: &str| {
        found.push(Problem::new(health, &[facts.node], what, advice));
    };
    if is_read_only(facts, None) {
        let what = format!("the disk of {name} is full: writes are refused, reads still work");
        say(Down, what, "free up space on its data disk; writes resume automatically");
    } else if facts.disk.full {
        let what = format!("the disk of {name} is full: other nodes execute its clients' writes");
        say(Degraded, what, "free up space on its data disk");
    }
    if facts.disk.throttled {
        let what =
            format!("{name}: writes are throttled because the disk cannot keep up with flushes");
        say(Degraded, what, "send fewer writes, or give it a faster disk");
    }
    if has_slow_disk(facts) {
        let what = format!("{name}: journal syncs take more than half a second");
        say(Degraded, what, "check its disk for faults and for other heavy writers");
    }
}

/// Returns whether the 99th percentile of a node's recent journal syncs is too slow.
pub fn has_slow_disk(facts: &NodeStatus) -> bool {
    let sync = facts.journal.recent_sync_latency.as_ref().and_then(|latency| latency.p99_us);
    sync.is_some_and(|us| us > SYNC_US_MAX)
}

fn expiring(facts: &NodeStatus, certificate: &CertificateStatus) -> Problem {
    let left_ms = certificate.valid_until_ms.saturating_sub(facts.time_ms);
    let left = match left_ms / 86_400_000 {
        0 if left_ms == 0 => "has expired".to_owned(),
        0 | 1 => "is valid for less than two days".to_owned(),
        days => format!("is valid for {days} more days"),
    };
    let (name, shown_to) = (called(&[facts.node]), &certificate.shown_to);
    let what = format!("{name}: the certificate presented to {shown_to} {left}");
    let advice = "replace the certificate file; no restart is needed";
    Problem::new(Degraded, &[facts.node], what, advice)
}

/// Returns the replicas that are being added, according to their leaders or the cluster map.
fn being_made(survey: &Survey) -> BTreeSet<(ShardId, NodeId)> {
    let mut new = BTreeSet::new();
    for led in survey.shards() {
        let learners = led.shard.lag.iter().filter(|lag| lag.learns);
        new.extend(learners.map(|lag| (led.shard.shard, lag.node)));
    }
    for listed in survey.eventual_shards() {
        new.extend(listed.nodes(EventualState::Joining).map(|node| (listed.shard, node)));
    }
    new
}

/// Reports replicas that are not serving, except those being added.
fn of_replicas(facts: &NodeStatus, new: &BTreeSet<(ShardId, NodeId)>, found: &mut Vec<Problem>) {
    let is_new = |shard: &ShardStatus| {
        matches!(shard.state, ReplicaState::Lost | ReplicaState::Installing)
            && new.contains(&(shard.shard, facts.node))
    };
    let mut states: BTreeMap<&str, usize> = BTreeMap::new();
    let unwell = facts.shards.iter().filter(|shard| shard.state != ReplicaState::Serving);
    let unwell = unwell.filter(|shard| !is_new(shard));
    unwell.for_each(|shard| *states.entry(shard.state.name()).or_default() += 1);
    for (state, number) in states {
        let is_damage = [ReplicaState::Damaged, ReplicaState::Degraded]
            .map(ReplicaState::name)
            .contains(&state);
        let differs = |it: &ShardStatus| {
            it.state == ReplicaState::Degraded && it.state.name() == state && it.differences > 0
        };
        let advice = if facts.shards.iter().any(differs) {
            DIFFERS
        } else if is_damage {
            REPAIRS
        } else {
            CATCHES_UP
        };
        let what = format!("{}: {} {state}", called(&[facts.node]), count(number, "replica"));
        found.push(Problem::new(Degraded, &[facts.node], what, advice));
    }
}

/// Reports a replica of the meta group that is damaged, or a voter that has lost data.
fn of_map_replica(facts: &NodeStatus) -> Option<Problem> {
    let map = facts.cluster.as_ref()?;
    let state = map.replica?;
    let advice = match state {
        ReplicaState::Damaged | ReplicaState::Degraded => REPAIRS,
        ReplicaState::Lost if map.voter_nodes.contains(&facts.node) => CATCHES_UP,
        _ => return None,
    };
    let what =
        format!("{}: its replica of the cluster map is {}", called(&[facts.node]), state.name());
    Some(Problem::new(Degraded, &[facts.node], what, advice))
}
