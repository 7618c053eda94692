//! Collects the status of every node and merges the reports.

mod addresses;
pub mod byzantine;
pub mod eventual;
pub mod locality;
mod model;
pub mod residency;
pub mod stale_reads;
pub mod testing;
pub mod tolerance;

use crate::args::At;
use crate::connection::{self, StatusError};
use crate::survey::eventual::ReplicaReport;
use quorate_base::{ShardId, SpaceId};
use quorate_cluster::replica_sets::EventualState;
use quorate_cluster::status::{
    Availability, ClusterStatus, MemberStatus, NodeStatus, PeerStatus, PlacementStatus,
    ReplicaState, Role, ShardStatus, SpaceStatus,
};
use serde::Deserialize as _;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Rounds of querying newly discovered nodes.
const ROUNDS_MAX: usize = 3;

const FAILOVER_ROUND_TRIPS: u64 = 12;

/// The time for a node to collect its peers' statuses.
/// At the bound: their client ports are tried.
const RELAY_TIMEOUT: Duration = Duration::from_secs(8);

/// The time allowed for a leadership transfer, and how often to survey again for one.
const SETTLE_PAUSE: Duration = Duration::from_millis(300);
const SETTLE_RETRIES: usize = 3;

/// The result of querying one node.
#[derive(Clone, Debug)]
pub struct SurveyedNode {
    /// The node's number; 0 if it is standalone or the number is unknown.
    pub node: u64,
    /// The node's client address, if known.
    pub address: Option<String>,
    /// The status, or why it is unavailable.
    pub answer: Result<Answer, StatusError>,
}

/// A node's status reply.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The parsed status.
    pub facts: NodeStatus,
    /// The complete reply; null unless a client took the survey.
    pub raw: Value,
}

/// The status of all nodes, in node order.
#[derive(Clone, Debug)]
pub struct Survey {
    /// Every known node, including those that did not answer.
    pub nodes: Vec<SurveyedNode>,
    /// The node that took the survey over its peer links; `None` for a client.
    pub(crate) by: Option<u64>,
}

impl SurveyedNode {
    /// Returns the node's status, if it answered.
    pub fn facts(&self) -> Option<&NodeStatus> {
        self.answer.as_ref().ok().map(|answer| &answer.facts)
    }
}

impl Survey {
    /// Asks the first node of `at` that answers for the statuses of all. The others' client ports are tried
    /// only if they do not answer it, as in a partition .
    pub fn take(at: &At) -> Self {
        let first = at.nodes.iter().map(|address| ask(at, 0, Some(address.clone())));
        let mut failed = Vec::new();
        let Some(first) =
            first.inspect(|surveyed| failed.push(surveyed.clone())).find(has_answered)
        else {
            return Self { nodes: failed, by: None };
        };
        let host = first.address.as_deref().and_then(|a| a.rsplit_once(':')).map(|(host, _)| host);
        let host = host.unwrap_or("").to_owned();
        let mut relayed = relayed_by(at, &first);
        let answer = relayed.remove(&first.node).map_or(first.answer, Ok);
        let mut nodes = BTreeMap::from([(first.node, SurveyedNode { answer, ..first })]);
        let addresses = wanted(&nodes, &host);
        for (node, answer) in relayed {
            let address = addresses.get(&node).cloned().flatten();
            let address = address.or_else(|| Some(answer.facts.client_address.clone()));
            nodes.insert(node, SurveyedNode { node, address, answer: Ok(answer) });
        }
        for _ in 0..ROUNDS_MAX {
            let wanted = wanted(&nodes, &host);
            if wanted.is_empty() {
                break;
            }
            let surveyed: Vec<SurveyedNode> = std::thread::scope(|scope| {
                let ask = |(node, address)| scope.spawn(move || ask(at, node, address));
                let threads: Vec<_> = wanted.into_iter().map(ask).collect();
                let join = |thread: std::thread::ScopedJoinHandle<'_, SurveyedNode>| {
                    thread.join().expect("asking does not panic")
                };
                threads.into_iter().map(join).collect()
            });
            nodes.extend(surveyed.into_iter().map(|surveyed| (surveyed.node, surveyed)));
        }
        let mut survey = Self { nodes: nodes.into_values().collect(), by: None };
        // Such an address leads to this machine, so what happened there says nothing about the node.
        let hidden = survey.loopback_addresses();
        for surveyed in
            survey.nodes.iter_mut().filter(|it| it.answer.is_err() && hidden.contains_key(&it.node))
        {
            surveyed.answer = Err(silence("it sends no status over the peer links".into()));
        }
        survey
    }

    /// Like [`Survey::take`], but allows an election or a leadership transfer a moment to end.
    pub fn take_settled(at: &At) -> Self {
        let mut survey = Self::take(at);
        for _ in 0..SETTLE_RETRIES {
            if !crate::health::may_pass(&survey) {
                break;
            }
            std::thread::sleep(SETTLE_PAUSE + Duration::from_millis(survey.farthest_ms()));
            survey = Self::take(at);
        }
        survey
    }

    /// Builds a survey from a node's own status and those that its peers sent.
    pub fn by_node(own: NodeStatus, others: impl Iterator<Item = NodeStatus>) -> Self {
        let silent = |peer: &PeerStatus| {
            let why = match &peer.reason {
                _ if peer.up => "its link is up, but it sends no status",
                Some(reason) => reason,
                None => "its link is down",
            };
            (
                peer.node,
                SurveyedNode { node: peer.node, address: None, answer: Err(silence(why.into())) },
            )
        };
        let mut nodes: BTreeMap<_, _> = own.peers.iter().map(silent).collect();
        let by = Some(own.node);
        for facts in others.chain([own]) {
            let (node, address) = (facts.node, Some(facts.client_address.clone()));
            let answer = Ok(Answer { facts, raw: Value::Null });
            nodes.insert(node, SurveyedNode { node, address, answer });
        }
        Self { nodes: nodes.into_values().collect(), by }
    }

    /// Returns the statuses of the nodes that answered.
    pub fn answers(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter_map(SurveyedNode::facts)
    }

    /// Returns the status of `node`, if it answered.
    pub fn status(&self, node: u64) -> Option<&NodeStatus> {
        self.nodes[self.nodes.binary_search_by_key(&node, |it| it.node).ok()?].facts()
    }

    /// Returns all spaces of the newest cluster map, including databases of which no node reports a key.
    pub(crate) fn inventory(&self) -> &[Availability] {
        let versions = self.answers().filter_map(|it| Some((it.cluster.as_ref()?.version, it)));
        versions.max_by_key(|(version, _)| *version).map_or(&[], |(_, it)| &it.availability)
    }

    /// Returns whether the nodes belong to a cluster.
    pub fn is_cluster(&self) -> bool {
        self.answers().any(|facts| facts.node != 0)
    }

    /// Returns the newest reported cluster map. A static cluster has none.
    pub fn map(&self) -> Option<&ClusterStatus> {
        let maps = self.answers().filter_map(|facts| facts.cluster.as_ref());
        maps.max_by_key(|map| map.version)
    }

    /// Returns the members in the newest cluster map.
    pub fn members(&self) -> &[MemberStatus] {
        self.map().map_or(&[], |map| &map.nodes)
    }

    /// Returns a node's entry in the cluster map.
    pub fn member(&self, node: u64) -> Option<&MemberStatus> {
        self.members().iter().find(|member| member.node == node)
    }

    /// Returns a space's name, or `?`.
    pub fn space_name(&self, id: SpaceId) -> &str {
        let space = self.answers().find_map(|facts| facts.space(id));
        // `spaces` omits databases without keys.
        let empty = || self.answers().flat_map(|facts| &facts.availability).find(|it| it.id == id);
        space.map(|it| &it.name).or_else(|| Some(&empty()?.name)).map_or("?", String::as_str)
    }

    /// Returns the spaces, each as the node with the newest cluster map reports it.
    pub fn spaces(&self) -> BTreeMap<SpaceId, &SpaceStatus> {
        let mut answers = Vec::from_iter(self.answers());
        answers.sort_by_key(|facts| facts.cluster.as_ref().map(|map| map.version));
        let spaces = answers.into_iter().flat_map(|facts| &facts.spaces);
        spaces.map(|space| (space.id, space)).collect()
    }

    /// Returns whether `node` answered, or is connected to a node that did.
    pub fn runs(&self, node: u64) -> bool {
        self.status(node).is_some() || self.is_linked(node)
    }

    /// Returns the longest round trip between nodes, for scaling timeouts.
    pub fn farthest_ms(&self) -> u64 {
        self.answers().map(NodeStatus::farthest_ms).max().unwrap_or(0)
    }

    /// Returns how much longer a failover may take than among near nodes.
    pub fn failover_delay_ms(&self) -> u64 {
        FAILOVER_ROUND_TRIPS * self.farthest_ms()
    }

    /// Returns the link to `to` as `from` reports it.
    pub fn link(&self, from: u64, to: u64) -> Option<&PeerStatus> {
        self.status(from)?.peers.iter().find(|peer| peer.node == to)
    }

    /// Returns whether two nodes have a link, or `None` if neither reports on it.
    pub fn are_linked(&self, one: u64, other: u64) -> Option<bool> {
        let ends = [self.link(one, other), self.link(other, one)].into_iter().flatten();
        ends.map(|link| link.up).min().or((one == other).then_some(true))
    }

    /// Returns the node that carries the link between two others.
    pub fn tunnel(&self, one: u64, other: u64) -> Option<u64> {
        [self.link(one, other), self.link(other, one)].into_iter().find_map(|link| link?.through)
    }

    /// Returns whether any node reports a live link to `node`, which shows that it is running.
    pub fn is_linked(&self, node: u64) -> bool {
        self.nodes.iter().any(|other| self.link(other.node, node).is_some_and(|peer| peer.up))
    }

    /// Returns how long a node has been unreachable, according to the first peer that reports it.
    pub(crate) fn absence_ms(&self, node: u64) -> Option<u64> {
        self.answers().find_map(|facts| {
            let peer = facts.peers.iter().find(|peer| peer.node == node && !peer.up)?;
            Some(facts.time_ms.saturating_sub(peer.since_ms))
        })
    }

    /// Returns the replica placement, if the meta group's leader reported it.
    pub(crate) fn placement(&self) -> Option<&PlacementStatus> {
        self.answers().find_map(|facts| facts.cluster.as_ref()?.placement.as_ref())
    }

    /// Returns a node's replica count, if known.
    pub fn copies_on(&self, node: u64) -> Option<usize> {
        let copies = &self.placement()?.copies;
        let of_node = copies.iter().find(|copies| copies.node == node);
        Some(of_node.map_or(0, |copies| copies.copies))
    }

    /// Returns one report per shard, in shard order, preferring the leader's or, for an eventual
    /// shard, a serving replica's.
    pub fn shards(&self) -> Vec<Led<'_>> {
        let mut shards: BTreeMap<ShardId, Led<'_>> = BTreeMap::new();
        for facts in self.answers() {
            for shard in &facts.shards {
                let seen = Led { node: facts.node, shard, leader: None };
                let best = shards.entry(shard.shard).or_insert(seen);
                if authority(shard) > authority(best.shard) {
                    *best = seen;
                }
            }
        }
        // A node with an older map may report shards that were merged or dropped since.
        let lists: Option<Vec<_>> =
            self.inventory().iter().map(|it| it.shard_ids.as_ref()).collect();
        if let Some(lists) = lists.filter(|it| !it.is_empty()) {
            let listed = BTreeSet::from_iter(lists.into_iter().flatten());
            shards.retain(|shard, _| listed.contains(shard));
        }
        for led in shards.values_mut() {
            led.leader = self.leader_of(led);
        }
        shards.into_values().collect()
    }

    /// Returns whether a strong shard has no leader, and at least half of its voters are lost or missing.
    pub fn is_stranded(&self, led: &Led<'_>) -> bool {
        let replicas = self.answers().flat_map(|facts| &facts.shards);
        let (lost, others): (Vec<_>, Vec<_>) = replicas
            .filter(|it| it.shard == led.shard.shard)
            .partition(|it| it.state == ReplicaState::Lost);
        let unfit = lost.len().max(led.shard.voters.saturating_sub(others.len()));
        !led.is_eventual() && led.leader.is_none() && 2 * unfit >= led.shard.voters.max(1)
    }

    /// Returns a shard's leader if it answered or the reporting node has a link to it.
    fn leader_of(&self, led: &Led<'_>) -> Option<u64> {
        if is_led(led.shard) {
            return Some(led.node);
        }
        let leader = led.shard.leader.filter(|_| self.leader_without_replica(led).is_none())?;
        self.link(led.node, leader).is_some_and(|peer| peer.up).then_some(leader)
    }

    /// Returns the node that a shard's replicas follow, if it says that it has no replica. That happens to
    /// a sole voter whose volume is rolled back to before the shard existed.
    pub fn leader_without_replica(&self, led: &Led<'_>) -> Option<u64> {
        let leader = led.shard.leader.filter(|_| !led.is_eventual() && led.shard.voters == 1)?;
        let facts = self.answers().find(|facts| facts.node == leader)?;
        facts.shards.iter().all(|it| it.shard != led.shard.shard).then_some(leader)
    }
}

/// The most authoritative report on a shard.
#[derive(Clone, Copy, Debug)]
pub struct Led<'a> {
    /// The node whose report is used.
    pub node: u64,
    /// The shard as that node reports it.
    pub shard: &'a ShardStatus,
    /// The leader; 0 on a standalone node. An eventual shard in a cluster has none.
    pub leader: Option<u64>,
}

impl Led<'_> {
    /// Returns whether the shard is eventual and so needs no leader.
    pub fn is_eventual(&self) -> bool {
        self.shard.role == Role::Copy
    }

    /// Returns whether the shard has a working leader or a serving eventual replica.
    pub fn is_served(&self, survey: &Survey) -> bool {
        let listed = survey.eventual_shard(self.shard.shard);
        self.group(survey).leader.is_some()
            || listed.is_some_and(|listed| survey.has_serving_copy(listed))
    }

    /// Returns the largest replica lag, in log entries or, for an eventual shard, changes.
    pub fn lag(&self, survey: &Survey) -> u64 {
        if !self.is_eventual() {
            return self.shard.lag.iter().map(|lag| lag.entries).max().unwrap_or(0);
        }
        let copies = survey.copies().filter(|reported| reported.shard.shard == self.shard.shard);
        copies.flat_map(ReplicaReport::others).map(|other| other.lag_changes).max().unwrap_or(0)
    }
}

/// Ranks reports on the same shard; the greatest wins.
fn authority(shard: &ShardStatus) -> (bool, u64, bool) {
    match &shard.copy {
        Some(copy) => {
            (copy.state == EventualState::Serving.name(), 0, shard.state == ReplicaState::Serving)
        }
        // A higher term overrides a deposed leader, but only if that term has a leader: a
        // partitioned candidate has a higher term too.
        None => (is_led(shard) || shard.leader.is_some(), shard.term, is_led(shard)),
    }
}

fn is_led(shard: &ShardStatus) -> bool {
    !matches!(shard.role, Role::Follower | Role::Copy)
}

fn has_answered(surveyed: &SurveyedNode) -> bool {
    surveyed.answer.is_ok()
}

/// Returns the nodes still to query: new ones, and those whose address has just become known.
fn wanted(nodes: &BTreeMap<u64, SurveyedNode>, host: &str) -> BTreeMap<u64, Option<String>> {
    let mut wanted: BTreeMap<u64, Option<String>> = BTreeMap::new();
    for facts in nodes.values().filter_map(SurveyedNode::facts) {
        for peer in &facts.peers {
            let address = peer.client_address.clone();
            let known = wanted.entry(peer.node).or_default();
            *known = known.take().or(address);
        }
    }
    let news = |node: &u64, address: &Option<String>| match nodes.get(node) {
        None => true,
        Some(surveyed) => surveyed.address.is_none() && address.is_some(),
    };
    wanted.retain(|node, address| news(node, address));
    for address in wanted.values_mut().flatten() {
        // Replace a wildcard address with the first node's host.
        if let Some(port) = address.strip_prefix("0.0.0.0:").or(address.strip_prefix("[::]:")) {
            *address = format!("{host}:{port}");
        }
    }
    wanted
}

/// Returns the statuses that a node collects over its links, including a new one of its own.
fn relayed_by(at: &At, first: &SurveyedNode) -> BTreeMap<u64, Answer> {
    let has_links = first.facts().is_some_and(|it| it.peers.iter().any(|peer| peer.up));
    let request = |address| {
        connection::command(at, address, &["QUORATE", "STATUS", "CLUSTER"], RELAY_TIMEOUT)
    };
    let Some(Ok(Value::Array(all))) = first.address.as_deref().filter(|_| has_links).map(request)
    else {
        return BTreeMap::new();
    };
    let parse =
        |raw| NodeStatus::deserialize(&raw).ok().map(|facts| (facts.node, Answer { facts, raw }));
    all.into_iter().filter_map(parse).collect()
}

fn ask(at: &At, node: u64, address: Option<String>) -> SurveyedNode {
    let answer = match &address {
        None => Err(silence("no reachable node knows its client address".into())),
        Some(address) => connection::ask(at, address).and_then(|raw| {
            let facts = NodeStatus::deserialize(&raw)
                .map_err(|error| silence(format!("invalid answer: {error}")))?;
            Ok(Answer { facts, raw })
        }),
    };
    let reported = answer.as_ref().map_or(node, |answer| answer.facts.node);
    // The address belongs to a different node.
    if node != 0 && reported != node {
        let answer = Err(silence(format!("node {reported} answers there")));
        return SurveyedNode { node, address, answer };
    }
    SurveyedNode { node: reported, address, answer }
}

fn silence(why: String) -> StatusError {
    StatusError::new(connection::Cause::Unreachable, why)
}

/// Returns the numbers of the nodes that answered.
pub fn numbers(survey: &Survey) -> BTreeSet<u64> {
    survey.answers().map(|facts| facts.node).collect()
}

#[cfg(test)]
mod tests {
    use super::testing::{cluster, survey};
    use super::*;
    use serde_json::json;

    #[test]
    fn other_releases_are_understood() {
        let newer = json!({
            "node": 7, "mood": "good", "reads": "quantum", "spaces": [{"name": "default"}],
            "shards": [{"shard": 3, "space": 0, "role": "witness", "state": "resting", "rank": [1]}],
        });
        let status = NodeStatus::deserialize(&newer).unwrap();
        let shard = &status.shards[0];
        assert_eq!((shard.role, shard.state), (Role::Unknown, ReplicaState::Unknown));
        assert_eq!((status.node, &*status.space(shard.space).unwrap().name), (7, "default"));
        // The status survives a round trip.
        let written = serde_json::to_value(&status).unwrap();
        assert_eq!(NodeStatus::deserialize(&written).unwrap(), status);
    }

    #[test]
    fn nodes_are_asked_once_and_where_they_are() {
        let mut answers = cluster();
        answers[0]["peers"] = json!([
            {"node": 2, "client_address": "0.0.0.0:7002"}, {"node": 3},
            {"node": 4, "client_address": "d:1"}
        ]);
        let seen = survey(&answers[..1]);
        let mut nodes: BTreeMap<u64, SurveyedNode> =
            seen.nodes.into_iter().map(|surveyed| (surveyed.node, surveyed)).collect();
        let address = |text: &str| Some(text.to_owned());
        let expected = [(2, address("h:7002")), (3, None), (4, address("d:1"))];
        assert_eq!(wanted(&nodes, "h"), expected.clone().into());
        // A node is queried once its address is known.
        for (node, address) in expected {
            let answer = Err(silence("no".into()));
            nodes.insert(node, SurveyedNode { node, address, answer });
        }
        assert_eq!(wanted(&nodes, "h"), BTreeMap::new());
        let mut second = answers[1].clone();
        second["peers"] = json!([{"node": 3, "client_address": "c:1"}]);
        let facts = NodeStatus::deserialize(&second).unwrap();
        nodes.get_mut(&2).unwrap().answer = Ok(Answer { facts, raw: second });
        assert_eq!(wanted(&nodes, "h"), [(3, address("c:1"))].into());
    }
}
