//! Unreachable nodes, broken links, and the shards that they leave without a leader.

use super::Health::{Degraded, Down, Healthy};
use super::{Problem, called};
use crate::connection::{Cause, StatusError};
use crate::survey::{Led, Survey, SurveyedNode, numbers};
use crate::terminal::count;
use crate::verdict::DISK_STALL_MS;
use quorate_base::ids::NodeId;
use quorate_base::text::shell_quote;
use quorate_cluster::status::NodeStatus;
use std::collections::{BTreeMap, BTreeSet};

/// After this time without a link to a leader, requests fail instead of waiting.
const UNROUTED_MS: u64 = 5_000;

/// Reports the nodes that sent no status.
pub(super) fn silent_nodes(survey: &Survey, found: &mut Vec<Problem>) {
    for surveyed in &survey.nodes {
        if let Err(silence) = &surveyed.answer {
            found.push(
                replaced(survey, surveyed.node)
                    .unwrap_or_else(|| silent(survey, surveyed, silence)),
            );
        }
    }
}

/// Reports the progress of an automatic replacement.
fn replaced(survey: &Survey, node: NodeId) -> Option<Problem> {
    let member = survey.member(node)?;
    let successor = member.successor()?;
    if survey.awaits_only_volume(node) {
        let what = format!(
            "the former volume of {successor} (node {node}) may have eventual writes that no other \
             node has"
        );
        let advice = format!(
            "restart {successor} with that volume to merge them; only if it is permanently lost, \
             give them up"
        );
        let problem =
            Problem::new(Degraded, &[node], what, advice).lasting(survey.absence_ms(node));
        return Some(problem.run(format!("quorate node remove {}", shell_quote(&member.name))));
    }
    let left = survey.copies_on(node).map_or("its replicas".into(), |it| count(it, "replica"));
    let what = format!(
        "{successor} is replacing node {node}, which lost its data: {left} left to rebuild"
    );
    let advice = if lacks_leaders(survey) {
        "only shards with a majority can be rebuilt"
    } else if !survey.byzantine().is_empty() {
        "if it was a member of a byzantine space, replace it in the charter; stop no other node meanwhile"
    } else {
        "this needs no action; stop no other node until it is done"
    };
    Some(Problem::new(Degraded, &[node], what, advice).lasting(survey.absence_ms(node)))
}

/// Returns whether a strong shard has no leader.
pub(super) fn lacks_leaders(survey: &Survey) -> bool {
    unserved(survey, &away(survey)) > 0
}

/// Returns the nodes that neither the survey nor any peer can reach.
fn away(survey: &Survey) -> Vec<NodeId> {
    let is_away = |surveyed: &&SurveyedNode| {
        matches!(&surveyed.answer, Err(silence) if !silence.refuses())
            && !survey.is_linked(surveyed.node)
    };
    survey.nodes.iter().filter(is_away).map(|surveyed| surveyed.node).collect()
}

/// Counts the strong shards with no leader that can commit.
fn unserved(survey: &Survey, away: &[NodeId]) -> usize {
    let mut shards = survey.shards();
    shards.retain(|led| !led.is_eventual());
    let leaderless = shards.iter().filter(|led: &&Led<'_>| !led.is_served(survey)).count();
    let all = survey.map().map_or(0, |map| map.shards.saturating_sub(map.eventual.len()));
    // A running node that could not be queried may host the unreported shards.
    let runs_unasked =
        survey.nodes.iter().any(|surveyed| surveyed.answer.is_err()) && away.is_empty();
    leaderless + if runs_unasked { 0 } else { all.saturating_sub(shards.len()) }
}

/// Says which nodes cannot serve which spaces. Voters spread over regions, so the side of a partition
/// with more nodes may be the one without a majority.
fn refusals(survey: &Survey) -> Option<String> {
    let mut sides: BTreeMap<Vec<&str>, Vec<NodeId>> = BTreeMap::new();
    for facts in survey.answers() {
        let lost = facts.availability.iter().filter(|space| space.without_quorum > 0);
        sides.entry(lost.map(|space| space.name.as_str()).collect()).or_default().push(facts.node);
    }
    sides.remove(&Vec::new());
    let sides = sides
        .iter()
        .map(|(spaces, nodes)| format!("at {} in {}", called(nodes), spaces.join(", ")));
    let list = Vec::from_iter(sides).join("; ");
    (!list.is_empty())
        .then(|| format!("check the links below; meanwhile clients get NOQUORUM {list}"))
}

/// Reports strong shards that are not served, or not at some nodes.
pub(super) fn leaders(survey: &Survey, found: &mut Vec<Problem>) {
    let away = &away(survey)[..];
    if survey.answers().next().is_none() {
        return;
    }
    let cut_off = survey.answers().filter(|facts| !facts.quorum).map(|facts| facts.node);
    let cut_off: Vec<NodeId> = cut_off.collect();
    let unserved = unserved(survey, away);
    if unserved == 0 {
        if !cut_off.is_empty() {
            let what = format!("{} cannot reach a majority of the nodes", called(&cut_off));
            let refusals = refusals(survey).filter(|_| survey.spans_regions());
            let advice = if let Some(refusals) = &refusals {
                refusals
            } else if survey.eventual_shards().is_empty() {
                "check the links below; meanwhile its clients get NOQUORUM"
            } else {
                "check the links below; meanwhile its clients get NOQUORUM in strong spaces, \
                 and reachable replicas serve eventual spaces"
            };
            found.push(Problem::new(Down, &cut_off, what, advice));
        } else {
            found.extend(without_route(survey));
        }
        return;
    }
    let all = survey.shards().len().max(survey.map().map_or(0, |map| map.shards));
    let what = format!("{unserved} of {} have no leader", count(all, "shard"));
    let again = format!("start {} again, or repair the network", called(away));
    let may_recover = !survey.members().is_empty();
    let lacks_replica = survey.shards().len() < all;
    let is_replaced =
        |node: &NodeId| survey.member(*node).is_some_and(|it| it.successor().is_some());
    let hung = Vec::from_iter(
        survey.answers().filter(|it| it.disk.stalled_ms > DISK_STALL_MS).map(|it| it.node),
    );
    found.push(if !hung.is_empty() {
        let what = format!("{unserved} of {} cannot commit writes", count(all, "shard"));
        Problem::new(Down, &[], what, format!("check the disk of {}", called(&hung)))
    } else if away.iter().any(is_replaced) {
        let advice =
            "a node came back without its data; if this persists with all nodes running, and its old \
             volume cannot return, recover";
        Problem::new(Down, &[], what, advice).run("quorate recover")
    } else if let Some(node) = survey.shards().iter().find_map(|it| survey.leader_without_replica(it)) {
        let advice = format!(
            "{} has lost its only voting replica; if this persists, stop it, and recover without it",
            called(&[node])
        );
        Problem::new(Down, &[], what, advice).run("quorate recover")
    } else if away.is_empty() && survey.shards().iter().any(|led| survey.is_stranded(led)) {
        let cause =
            "most replicas have lost data; if this persists, acknowledged writes may be gone";
        if may_recover {
            Problem::new(Down, &[], what, format!("{cause}: continue from the best replica"))
                .run("quorate recover")
        } else {
            Problem::new(Down, &[], what, format!("{cause}: restore all nodes from a backup"))
        }
    } else if may_recover && away.is_empty() && cut_off.is_empty() && lacks_replica {
        let advice = "no node has a replica of some; if this persists, stop the node that had \
                      them, and recover without it";
        Problem::new(Down, &[], what, advice).run("quorate recover")
    } else if !away.is_empty() && (away.len() > 1 || !cut_off.is_empty() || lacks_replica) {
        if may_recover {
            let advice =
                format!("{again}; only if they are permanently lost, recover without them");
            Problem::new(Down, &[], what, advice).run("quorate recover")
        } else {
            Problem::new(Down, &[], what, again)
        }
    } else if !cut_off.is_empty() {
        Problem::new(
            Down,
            &[],
            what,
            "the nodes are running but cannot reach each other: check the links below",
        )
    } else {
        let last = if away.is_empty() { "check the nodes' logs" } else { &again };
        let time = match survey.failover_delay_ms() {
            ..500 => "less than a second".into(),
            ms => format!("up to {} seconds at these distances", 1 + ms.div_ceil(1_000)),
        };
        let advice = format!("an election takes {time}; if this persists, {last}");
        Problem::new(Down, &[], what, advice)
    });
}

/// Reports nodes in the majority that have long had no link to some leader.
fn without_route(survey: &Survey) -> Option<Problem> {
    let shards = survey.shards();
    let lacks_route = |status: &&NodeStatus| {
        let cut = status
            .peers
            .iter()
            .filter(|it| !it.up && status.time_ms.saturating_sub(it.since_ms) > UNROUTED_MS);
        cut.flat_map(|peer| shards.iter().filter(|led| led.leader == Some(peer.node)))
            .any(|led| !status.is_outside(status.node, led.shard.space))
    };
    let nodes = Vec::from_iter(survey.answers().filter(lacks_route).map(|it| it.node));
    let what = format!("{} cannot reach the leaders of some shards", called(&nodes));
    let advice = "check the links below; meanwhile, use other nodes";
    (!nodes.is_empty()).then(|| Problem::new(Down, &nodes, what, advice))
}

/// Reports a node that returned no status.
fn silent(
    survey: &Survey,
    surveyed: &SurveyedNode,
    StatusError { why, cause }: &StatusError,
) -> Problem {
    let (node, own) = (surveyed.node, &[surveyed.node][..]);
    let address = surveyed.address.as_deref().map_or(String::new(), |a| format!(" at {a}"));
    if *cause == Cause::NotQuorate {
        let advice = "give the client address of a Quorate node with --at HOST:PORT";
        return Problem::new(Degraded, own, why.clone(), advice);
    }
    if *cause == Cause::NotResp {
        let what = format!("cannot get the status{address}: {why}");
        let advice =
            "use the node's client port (--listen, 6379 by default), not its HTTP or peer port";
        return Problem::new(Degraded, own, what, advice);
    }
    if *cause == Cause::Waiting {
        let health = if survey.answers().next().is_none() { Down } else { Degraded };
        let what = format!("{}{address} runs but does not serve: {why}", called(own));
        return Problem::new(
            health,
            own,
            what,
            "resolve that reason; it is also in the node's log",
        );
    }
    if *cause != Cause::Unreachable {
        let name = if node == 0 { "a node".into() } else { called(own) };
        let what = format!("{name} runs{address} but did not report its status: {why}");
        let advice = if *cause == Cause::TooManyClients {
            "it is at its client limit: let some clients use other nodes"
        } else {
            "check the credentials and TLS options of this command"
        };
        return Problem::new(Degraded, own, what, advice);
    }
    if survey.answers().next().is_none() {
        let what = format!("no node answers{address}: {why}");
        return Problem::new(
            Down,
            own,
            what,
            "specify another node with --at, or start one with `quorate serve`",
        );
    }
    // Without an address the node was never asked, so only its peers know what is wrong.
    let mut of_peers = survey.answers().filter_map(|it| survey.link(it.node, node));
    let broken = of_peers.find(|link| !link.up).filter(|_| surveyed.address.is_none());
    let why = broken.and_then(|link| link.reason.as_ref()).unwrap_or(why);
    let what = format!("{}{address} does not answer: {why}", called(own));
    unreachable_member(survey, surveyed, &what)
}

/// Advises on a node that does not answer while others do.
fn unreachable_member(survey: &Survey, surveyed: &SurveyedNode, what: &str) -> Problem {
    let node = surveyed.node;
    let problem = |advice: &str| {
        Problem::new(Degraded, &[node], what.to_owned(), advice).lasting(survey.absence_ms(node))
    };
    if survey.is_linked(node) {
        let is_cut = |from: &NodeId| survey.link(*from, node).is_some_and(|peer| !peer.up);
        return problem(&match survey.by.or_else(|| numbers(survey).into_iter().find(is_cut)) {
            Some(by) if survey.link(by, node).is_some_and(|peer| peer.up) => {
                "it hangs: check its log".into()
            }
            Some(by) => format!(
                "other nodes can reach it: check the network between it and {}",
                called(&[by])
            ),
            None if surveyed.address.is_none() => {
                "it may still be starting: retry in a few seconds".into()
            }
            None => {
                "other nodes can reach it: check the network between you and that address".into()
            }
        });
    }
    let is_majority_lost = survey.answers().any(|facts| !facts.quorum);
    let Some(member) = survey.member(node) else {
        return problem(if survey.members().is_empty() {
            "start it again, or check its log; if its data is lost, start it with --replace"
        } else {
            "start it again, or check its log"
        });
    };
    let remove = format!("quorate node remove {}", shell_quote(&member.name));
    match survey.copies_on(node) {
        // Draining and removing also need a majority.
        _ if is_majority_lost => problem("start it again, or check its log"),
        // A drain would never finish: the node may hold unreplicated writes.
        _ if survey.eventual_copies_on(node) > 0 => problem(
            "start it again, or check its log; if it is permanently lost, remove it and give up \
             its unreplicated writes to eventual spaces",
        )
        .run("quorate recover"),
        Some(0) if !member.draining && !member.gateway => {
            problem("start it again, or remove it: it holds no replicas")
                .run(format!("quorate node drain {} --wait", shell_quote(&member.name)))
                .run(remove)
        }
        Some(0) => problem("start it again, or remove it: it holds no replicas").run(remove),
        _ if member.draining => problem("remove it once it is drained, which needs a spare node")
            .run(format!("quorate node drain {} --wait", shell_quote(&member.name)))
            .run(remove),
        _ if member.gateway => problem("start it again, or remove it").run(remove),
        _ => problem(
            "start it again, or check its log; if it is permanently lost, add a node if none is \
             spare, then drain and remove the lost one",
        )
        .run(format!("quorate node drain {} --wait", shell_quote(&member.name)))
        .run(remove),
    }
}

/// Warns of client ports that other machines cannot reach. That is the safe default without a password.
pub(super) fn addresses(survey: &Survey, found: &mut Vec<Problem>) {
    let hidden = survey.loopback_addresses();
    let Some(address) = hidden.values().next() else { return };
    let nodes = Vec::from_iter(hidden.keys().copied());
    let port = address.rsplit_once(':').map_or("6379", |(_, port)| port);
    let what = format!(
        "the client address {address} of {} is unreachable from other machines",
        called(&nodes)
    );
    let advice = "for clients on other machines, set a password, and change the setting `listen` on each \
         node to an address that they can reach";
    let problem = Problem::new(Healthy, &nodes, what, advice);
    found.push(problem.run(format!("quorate serve --listen 0.0.0.0:{port}")));
}

/// Reports regions that are cut off, and the other broken links between nodes that answered.
pub(super) fn links(survey: &Survey, found: &mut Vec<Problem>) {
    let (answered, mut seen) = (numbers(survey), BTreeSet::new());
    let mut regions: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for member in survey.members().iter().filter(|it| it.successor().is_none()) {
        regions.entry(survey.region(member.node)).or_default().push(member.node);
    }
    let mut regions = Vec::from_iter(regions);
    regions.sort_by_key(|(_, nodes)| {
        nodes.iter().any(|it| survey.status(*it).is_some_and(|it| it.quorum))
    });
    for (region, inside) in regions {
        let outside = answered.iter().filter(|it| !inside.contains(it));
        let pairs = BTreeSet::from_iter(
            outside.flat_map(|a| inside.iter().map(move |b| [*a.min(b), *a.max(b)])),
        );
        // A single silent node or broken link has a problem of its own.
        let is_several = inside.len() > 1 || answered.contains(&inside[0]) && pairs.len() > 1;
        if is_several
            && !pairs.is_subset(&seen)
            && pairs.iter().all(|[a, b]| survey.are_linked(*a, *b) == Some(false))
        {
            let what = format!(
                "region {region} is cut off: no other region has a link to {}",
                called(&inside)
            );
            let problem = Problem::new(
                Degraded,
                &inside,
                what,
                "check the network to that region, and its nodes",
            );
            found.push(problem.lasting(survey.absence_ms(inside[0])));
            seen.extend(pairs);
        }
    }
    for (&from, &to) in answered.iter().flat_map(|a| answered.iter().map(move |b| (a, b))) {
        if let Some(through) = survey.tunnel(from, to)
            && seen.insert([from.min(to), from.max(to)])
        {
            let what = format!(
                "{} have no link of their own: {} carries their traffic",
                called(&[from, to]),
                called(&[through])
            );
            let advice = "check the network between their peer addresses";
            found.push(Problem::new(Degraded, &[from, to], what, advice));
        }
        let Some(peer) = survey.link(from, to).filter(|peer| !peer.up) else { continue };
        let pair = [from.min(to), from.max(to)];
        if !seen.insert(pair) {
            continue;
        }
        let other = survey.link(to, from).and_then(|peer| peer.reason.as_deref());
        let why = peer.reason.as_deref().or(other).unwrap_or("no reason reported");
        let what = format!("{} have no link: {why}", called(&pair));
        let advice = "both are running: check the network between their peer addresses";
        found.push(Problem::new(Degraded, &pair, what, advice).lasting(survey.absence_ms(to)));
    }
}
