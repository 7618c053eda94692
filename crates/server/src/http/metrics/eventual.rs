//! The metrics of eventual spaces.
//!
//! All are gauges. Conflicts and comparisons are counted per replica, so their sums drop when a
//! replica leaves, which Prometheus would read as a counter reset.

use super::Metrics;
use quorate_base::ids::NodeId;
use quorate_cluster::replica_sets::EventualState;
use quorate_cluster::status::{EventualStatus, NodeStatus, PeerReplicaStatus};
use std::collections::BTreeMap;
use std::ops::Add;

/// This node's replicas by space name, including eventual spaces with no local replica.
type Spaces<'a> = BTreeMap<&'a str, Vec<&'a EventualStatus>>;

/// Aggregates the values of two shards.
type Join = fn(f64, f64) -> f64;

pub(super) fn all(status: &NodeStatus, out: &mut Metrics) {
    let eventual = status.spaces.iter().filter(|space| space.is_eventual());
    let mut spaces: Spaces<'_> = eventual.map(|space| (&*space.name, Vec::new())).collect();
    for shard in &status.shards {
        if let (Some(copy), Some(space)) = (&shard.copy, status.space(shard.space)) {
            spaces.entry(&space.name).or_default().push(copy);
        }
    }
    let help = "Eventual shards with no reachable replica.";
    out.gauge("eventual_shards_without_copy", help, status.without_copy());
    let listed = status.eventual_shards().iter();
    let retired = listed.flat_map(|shard| shard.nodes(EventualState::Retired)).count();
    out.gauge("eventual_retired_copies", "Retired replicas in the cluster.", retired);
    of_spaces(&spaces, out);
    of_peers(&spaces, out);
}

fn of_spaces(spaces: &Spaces<'_>, out: &mut Metrics) {
    let mut family = |name, help, join: Join, of: fn(&EventualStatus) -> f64| {
        out.family(name, "gauge", help);
        for (space, copies) in spaces {
            out.sample(name, &[("space", space)], copies.iter().map(|it| of(it)).fold(0.0, join));
        }
    };
    let help = "Keys with changes that some replica may lack.";
    family("eventual_unsettled_keys", help, f64::add, |copy| copy.unsettled_keys as f64);
    let help = "Bytes of changes retained for other replicas.";
    family("eventual_backlog_bytes", help, f64::add, |copy| copy.backlog_bytes as f64);
    let help = "Largest ratio of a backlog to its limit. Above 1, lagging replicas are retired; above \
         2, writes are refused.";
    family("eventual_backlog_ratio", help, f64::max, |copy| {
        copy.backlog_bytes as f64 / copy.backlog_bytes_max.max(1) as f64
    });
    let help = "Values that lost a last-writer-wins conflict, as seen by this node's replicas.";
    family("eventual_conflicts", help, f64::add, |copy| copy.conflicts as f64);
    let help = "Comparisons of this node's replicas with others since startup.";
    family("eventual_comparisons", help, f64::add, |copy| copy.comparisons as f64);
    let help = "Comparisons that found a difference.";
    family("eventual_differences", help, f64::add, |copy| copy.differences as f64);
}

fn of_peers(spaces: &Spaces<'_>, out: &mut Metrics) {
    let mut peers: BTreeMap<(&str, NodeId), Vec<&PeerReplicaStatus>> = BTreeMap::new();
    for (space, copies) in spaces {
        for other in copies.iter().flat_map(|copy| &copy.others).filter(|other| other.serves()) {
            peers.entry((space, other.node)).or_default().push(other);
        }
    }
    let mut family = |name, help, join: Join, of: fn(&PeerReplicaStatus) -> f64| {
        out.family(name, "gauge", help);
        for ((space, peer), others) in &peers {
            let value = others.iter().map(|other| of(other)).fold(0.0, join);
            out.sample(name, &[("space", space), ("peer", &peer.to_string())], value);
        }
    };
    let help = "Changes that the peer has not acknowledged.";
    family("eventual_lag_changes", help, f64::add, |other| other.lag_changes as f64);
    family("eventual_lag_bytes", "Bytes of unacknowledged changes.", f64::add, |it| {
        it.lag_bytes as f64
    });
    let help = "Age of the oldest unacknowledged change.";
    family("eventual_lag_seconds", help, f64::max, |other| other.lag_ms as f64 / 1e3);
    let help = "Lead of the peer's timestamps over the local clock; 0 unless it is large.";
    family("eventual_clock_ahead_seconds", help, f64::max, |it| it.clock_ahead_ms as f64 / 1e3);
}
