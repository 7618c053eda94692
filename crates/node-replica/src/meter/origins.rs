//! Finds the region that a shard's requests come from, for spaces whose leaders follow them.
//!
//! The leader counts the slices of each load window in which a region sent a request. It does not
//! count requests: near clients get their replies sooner and so send more, and the leader would
//! never leave them. A region becomes the shard's *origin* after [`WINS_MIN`] windows in a row with
//! twice the count of the current one. The cluster map records it, so it outlasts leaders and splits.

use crate::archive::ARCHIVE;
use crate::shards::Shards;
use quorate_base::ids::NodeId;
use quorate_base::mutation::NodeGuard;
use quorate_base::{Millis, ShardId};
use quorate_cluster::Change;
use quorate_cluster::known::KnownMap;
use quorate_cluster::locality::Leaders;
use quorate_node_context::topology::Topology;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::PendingRequest;
use std::collections::BTreeMap;

/// Slices of a window: tenths of a second by default.
const SLICES: u64 = 100;

/// Windows that a region must win in a row.
const WINS_MIN: u32 = 3;

/// The winner must lead by this many standard deviations, or sparse requests would move leaders by
/// chance. Without a rival, that takes nine slices.
const DEVIATIONS: u64 = 3;

/// A streak ends after this many windows in a row without a request.
const IDLE_WINDOWS: u32 = 6;

/// A leader's record of who sends requests.
#[derive(Debug, Default)]
pub(crate) struct Origins {
    /// The start of the current window.
    since: Millis,
    slice_ms: Millis,
    gateways: BTreeMap<NodeId, Activity>,
    streak: Streak,
}

#[derive(Clone, Copy, Debug, Default)]
struct Activity {
    /// A bit for each slice with a request.
    slices: u128,
    requests: u64,
}

/// The windows that one region has won in a row.
#[derive(Debug, Default)]
struct Streak {
    region: String,
    wins: u32,
    /// Its total count in those windows, and that of the region it would replace.
    count: u64,
    rival: u64,
    idle: u32,
}

/// Records a request that a gateway has sent to this replica.
#[inline]
pub fn note(
    shards: &mut Shards,
    topology: &Topology,
    now: Millis,
    request: &PendingRequest,
    body: &Body,
) {
    let replica = shards.get_mut(request.shard).and_then(|local| local.replica.as_mut());
    let origins = replica.and_then(|replica| replica.meter.origins.as_mut());
    let Some(origins) = origins.filter(|_| is_from_client(body)) else { return };
    let gateway = request.on_behalf_of.or(request.reply_to.peer()).unwrap_or(topology.node());
    let slice = now.saturating_sub(origins.since) / origins.slice_ms;
    let activity = origins.gateways.entry(gateway).or_default();
    activity.slices |= 1 << slice.min(u64::from(u128::BITS) - 1);
    activity.requests += 1;
}

/// Ends the shard's window if it is due. Returns the change that records a new origin.
pub fn tick(
    shards: &mut Shards,
    topology: &Topology,
    shard: ShardId,
    now: Millis,
    window: Millis,
) -> Option<Change> {
    let (map, local) = (topology.cluster_map()?, shards.get_mut(shard)?);
    let follows = local.log.is_leader()
        && map.space_of(shard).is_some_and(|space| space.locality.leaders == Leaders::Follow);
    let origins = &mut local.replica.as_mut()?.meter.origins;
    if !follows {
        *origins = None;
        return None;
    }
    let slice_ms = (window / SLICES).max(1);
    let origins = origins
        .get_or_insert_with(|| Box::new(Origins { since: now, slice_ms, ..Origins::default() }));
    if now < origins.since + window {
        return None;
    }
    origins.since = now;
    let counts = by_region(map, shard, &std::mem::take(&mut origins.gateways));
    let known = map.leader_region(shard);
    let home = known.unwrap_or(&map.nodes.get(&topology.node())?.region);
    let region = origins.streak.add(&counts, home).filter(|region| Some(*region) != known)?;
    Some(Change::SetOrigin { shard, region: region.to_owned() })
}

/// Whether a client waits for this request to access keys. Commands over the whole keyspace are
/// mostly monitoring, and go to all shards alike.
fn is_from_client(body: &Body) -> bool {
    match body {
        Body::Command(args) => ![ARCHIVE, COPIES].contains(&args.first()),
        _ => matches!(
            body,
            Body::Exec { .. }
                | Body::Watch(_)
                | Body::Look { .. }
                | Body::Prepare { .. }
                | Body::Decide { .. }
                | Body::Transact { .. }
                | Body::Fetch { .. }
        ),
    }
}

/// Returns the count of each active region in which the shard could be led.
fn by_region<'a>(
    map: &'a KnownMap,
    shard: ShardId,
    gateways: &BTreeMap<NodeId, Activity>,
) -> BTreeMap<&'a str, u64> {
    let mut regions: BTreeMap<&str, Activity> = BTreeMap::new();
    for (node, activity) in gateways {
        let Some(member) = map.nodes.get(node) else { continue };
        let sum = regions.entry(&member.region).or_default();
        sum.slices |= activity.slices;
        sum.requests += activity.requests;
    }
    let voters = || map.nodes_in(map.voter_regions_of(shard));
    regions.retain(|region, _| voters().any(|node| map.nodes[&node].region == *region));
    let count = |sum: Activity| match NodeGuard::OriginByTime.is_on() {
        true => u64::from(sum.slices.count_ones()),
        false => sum.requests,
    };
    regions.into_iter().map(|(region, sum)| (region, count(sum))).collect()
}

impl Streak {
    /// Adds a window, which `home` wins unless another region has twice its count. Returns the
    /// winner if its streak is long and clear enough.
    fn add<'a>(&mut self, counts: &BTreeMap<&'a str, u64>, home: &'a str) -> Option<&'a str> {
        let Some((&busiest, &most)) = counts.iter().max_by_key(|(_, count)| **count) else {
            self.idle = self.idle.saturating_add(1);
            return None;
        };
        let count = |region: &str| counts.get(region).copied().unwrap_or(0);
        // Two similar regions must not keep ending each other's streaks.
        let last = counts.keys().copied().find(|it| *it == self.region && 2 * count(it) > most);
        let mut challengers = last.into_iter().chain([busiest]);
        let winner = challengers.find(|it| count(it) >= 2 * count(home)).unwrap_or(home);
        if winner != self.region || self.idle >= IDLE_WINDOWS {
            *self = Self { region: winner.to_owned(), ..Self::default() };
        }
        (self.wins, self.idle) = (self.wins.saturating_add(1), 0);
        self.count += count(winner);
        self.rival += if winner == home { 0 } else { count(home) };
        let lead = (self.count - self.rival).saturating_pow(2);
        let is_clear = lead >= DEVIATIONS.pow(2) * (self.count + self.rival);
        (self.wins >= WINS_MIN && is_clear).then_some(winner)
    }
}

/// The internal command that polls a leader.
pub const COPIES: &[u8] = b"wait|copies";

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first region to take the shard from eu, given each window's counts.
    fn winner(windows: &[[u64; 3]]) -> Option<&'static str> {
        let mut streak = Streak::default();
        windows.iter().find_map(|counts| {
            let counts = ["eu", "us", "ap"].into_iter().zip(*counts).filter(|(_, it)| *it > 0);
            streak.add(&counts.collect(), "eu").filter(|region| *region != "eu")
        })
    }

    #[test]
    fn a_region_needs_twice_the_count_in_three_windows_in_a_row() {
        let (wins, loses) = ([40, 80, 0], [40, 79, 0]);
        assert_eq!(winner(&[wins; 3]), Some("us"));
        assert_eq!(winner(&[wins, wins, loses, wins, wins]), None);
        assert_eq!(winner(&[[0, 51, 50], [0, 50, 51], [0, 51, 50]]), Some("us"));
    }

    #[test]
    fn sparse_requests_need_more_windows() {
        assert_eq!(winner(&[[1, 3, 0]; 4]), None);
        assert_eq!(winner(&[[0, 1, 0], [0; 3]].repeat(9)), Some("us"));
        assert_eq!(winner(&[&[[0, 50, 0]][..], &[[0; 3]; 6]].concat().repeat(9)), None);
    }
}
