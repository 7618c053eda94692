//! Clients on two sides of a partition both try to take a lock.

use super::bench::{Bench, Spaces};
use super::calls::{Call, Client};
use super::report::{Check, Report};
use super::settings::{Roles, Settings, Who};
use super::words::{self, list, span};
use super::{Error, Experiment, leaders};
use crate::queue::{MILLISECOND, Micros, SECOND};
use std::collections::BTreeSet;

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "split-brain",
    title: "Split brain, and how quorums prevent it",
    watch: "A partitioned leader does not notice at first, and the other side may elect a new \
         one. If both acknowledged writes, their histories would diverge: a split brain. Alice \
         and Bob, on different sides, try to take the same lock just as the network splits. \
         Watch what the old leader does with the request, and why it does not reply.",
    topics: &["partition", "network-partition", "quorum", "majority"],
    options: &["--nodes", "--cut", "--for", "--latency", "--consensus"],
    variations: &[
        ("--cut follower,follower", "What if the leader is on the larger side?"),
        ("--nodes 4 --cut leader,follower", "What if no side has a quorum?"),
        ("--for 8s", "What reply does Alice get if the partition outlasts the request timeout?"),
    ],
    nodes: 3..=7,
    play,
};

fn play(settings: &Settings) -> Result<Report, Error> {
    let mut bench = Bench::new(settings.cluster(5, MILLISECOND), Spaces::Strong)?;
    let roles = bench.roles();
    let mut minority = vec![Who::Follower; (roles.nodes - 1) / 2];
    minority[0] = Who::Leader;
    let sides = roles.sides("--cut", &settings.cut_or(&minority))?;
    let client_sides = [&sides[0], &sides[sides.len() - 1]];
    let clients = [
        Client::alice(roles.client_node(client_sides[0])),
        Client::bob(roles.client_node(client_sides[1])),
    ];
    bench.arrange(&sides);

    bench.split(&sides);
    bench.narrate(leaders::sides(&roles, &sides));
    bench.run_for(MILLISECOND);
    let tries = clients.map(|client| bench.send(client, &format!("SET lock {} NX", client.name)));
    bench.run_for(2 * MILLISECOND);
    bench.narrate(clients.map(|client| ask_for_lock(&roles, &sides, client)).join(" "));

    let healed = settings.lasts.unwrap_or(2 * SECOND);
    bench.run_until(healed - 300 * MILLISECOND);
    let reads = clients.map(|client| bench.send(client, "GET lock"));
    bench.run_until(healed);
    bench.heal();
    bench.narrate("The network heals.");

    let tries = [bench.wait_for(tries[0])?, bench.wait_for(tries[1])?];
    let reads = [bench.wait_for(reads[0])?, bench.wait_for(reads[1])?];
    let mut holders = Vec::new();
    for call in &tries {
        if has_lock(&mut bench, call)? {
            holders.push(call.client.name);
        }
    }
    for read in &reads {
        let why = match read.is_acknowledged() {
            true => "",
            false => " The node does not read from its own replica, which might be stale.",
        };
        bench.narrate_at(read.ended, format!("{}.{why}", read.story()));
    }
    let read_at = |node| bench.peek(node, "GET lock").map(|value| words::reply(&value));
    let values = (0..roles.nodes).map(read_at).collect::<Result<BTreeSet<_>, _>>()?;
    let values = list(values.iter().map(|value| format!("`{value}`")));
    bench.narrate(format!("`GET lock` returns {values} on each of the {} nodes.", roles.nodes));
    leaders::narrate(&mut bench, &roles);

    let is_minority = |call: &&Call| {
        sides.iter().any(|side| side.contains(&call.client.node) && !roles.has_majority(side))
    };
    let early = |call: &&Call| call.is_acknowledged() && call.ended <= healed;
    let answered = tries.iter().chain(&reads).filter(is_minority).filter(early).count();
    let checks = vec![
        Check::new(
            holders.len() <= 1 && values == format!("`{}`", holders.first().unwrap_or(&"nil")),
            format!(
                "At most one client gets the lock, and all nodes agree: it went to {}, and they \
                 return {values}.",
                if holders.is_empty() { "nobody".into() } else { list(&holders) }
            ),
        ),
        Check::new(
            answered == 0,
            format!(
                "A side without a quorum serves neither reads nor writes: it served {answered}."
            ),
        ),
        leaders::check(&bench),
    ];
    let cost = cost(&tries, healed);
    let (title, scene) = (bench.title(), bench.scene());
    Ok(Report { runs: vec![bench.finish(&title, scene)?], table: None, checks, cost })
}

fn ask_for_lock(roles: &Roles, sides: &[Vec<usize>], client: Client) -> String {
    let side = sides.iter().find(|side| side.contains(&client.node)).expect("each node has a side");
    let then = match (roles.leader == Some(client.node), roles.has_majority(side)) {
        (true, true) => "which is the leader and replicates the write to its followers".into(),
        (true, false) => format!(
            "which still considers itself the leader. It executes the write, but needs a quorum \
             of {} replicas to commit it and can reach only {}",
            roles.majority(),
            side.len()
        ),
        (false, _) => "which cannot reach the leader".to_owned(),
    };
    format!("{} asks for the lock at node {}, {then}.", client.name, client.node + 1)
}

/// Narrates an attempt to take the lock and returns whether it succeeded. Queries the outcome after
/// `UNKNOWN`.
fn has_lock(bench: &mut Bench, call: &Call) -> Result<bool, Error> {
    let name = call.client.name;
    let meaning = match call.said().as_str() {
        "OK" => format!("{name} has the lock"),
        "nil" => "the lock is taken".into(),
        "UNKNOWN" => "the node does not know whether the write will commit".into(),
        _ => "it was not executed".into(),
    };
    bench.narrate_at(call.ended, format!("{}: {meaning}.", call.story()));
    let Some(id) = call.unknown_id() else { return Ok(call.said() == "OK") };
    bench.peek(call.client.node, "GET lock")?;
    let asked = bench.send_as(call.client, &["QUORATE", "OUTCOME", id], "QUORATE OUTCOME id");
    let outcome = bench.wait_for(asked)?;
    bench.narrate(format!("{}.", outcome.story()));
    Ok(outcome.said() == "EXECUTED OK")
}

fn cost(tries: &[Call; 2], healed: Micros) -> String {
    let waits = tries.iter().map(|call| {
        let how = match call.is_acknowledged() {
            true if call.ended > healed => "for a reply, which came after the partition healed",
            true => "for a reply",
            false => "for an error",
        };
        format!("{} waited {} {how}", call.client.name, span(call.took()))
    });
    format!(
        "{}. Any two quorums share a node, so at most one side can commit. The price is that a \
         side without a quorum is unavailable, even though all its machines are healthy.",
        waits.collect::<Vec<_>>().join("; ")
    )
}
