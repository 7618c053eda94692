//! Narrates leader changes in experiments with one strong shard.

use super::bench::Bench;
use super::calls::Client;
use super::record::{Event, Message, Record};
use super::report::Check;
use super::settings::Roles;
use super::words::{capital, list, nodes};
use crate::queue::Micros;
use quorate_node::ShardEventKind as Kind;
use quorate_node::peer::MessageKind;
use std::collections::BTreeSet;

/// Adds a step for each change of leader so far.
pub(super) fn narrate(bench: &mut Bench, roles: &Roles) {
    let record = &bench.record;
    let step = |event: &Event| Some((event.at, text(record, roles, event)?));
    let steps: Vec<_> = record.events.iter().filter_map(step).collect();
    bench.record.steps.extend(steps);
}

/// Returns the first election won at or after `at`.
pub(super) fn elected_after(bench: &Bench, at: Micros) -> Option<Event> {
    let is_it = |event: &&Event| event.kind == Kind::LeadershipGained && event.at >= at;
    bench.record.events.iter().find(is_it).copied()
}

/// Checks election safety: at most one leader per term.
pub(super) fn check(bench: &Bench) -> Check {
    let elected = bench.record.events.iter().filter(|event| event.kind == Kind::LeadershipGained);
    let leaders: BTreeSet<_> =
        elected.map(|it| (it.node, it.term)).chain(bench.first_leader).collect();
    let mut leaders = Vec::from_iter(leaders);
    leaders.sort_by_key(|(_, term)| *term);
    let told =
        list(leaders.iter().map(|(node, term)| format!("node {} led term {term}", node + 1)));
    let kept = leaders.windows(2).all(|pair| pair[0].1 != pair[1].1);
    Check::new(kept, format!("No term has two leaders: {told}."))
}

/// Describes the path of a write in a healthy cluster.
pub(super) fn describe_write_path(roles: &Roles, client: Client) -> String {
    let (node, majority) = (client.node + 1, roles.majority());
    let who = match roles.leader == Some(client.node) {
        true => format!("Node {node}, the leader,"),
        false => format!("Node {node} forwards it to the leader, which"),
    };
    format!(
        "{who} appends it to the log and replies once a quorum of {majority} replicas, \
         always including itself, has it on disk."
    )
}

/// Describes a partition, and which side has a quorum.
pub(super) fn sides(roles: &Roles, sides: &[Vec<usize>]) -> String {
    let parts: Vec<String> = sides.iter().map(|side| nodes(side)).collect();
    let majority = match sides.iter().find(|side| roles.has_majority(side)) {
        None => "No side has a quorum.".into(),
        Some(side) => format!(
            "{} form a quorum, {} the leader.",
            capital(&nodes(side)),
            if roles.has_leader(side) { "with" } else { "without" }
        ),
    };
    format!("The network splits: {}. {majority}", parts.join(" | "))
}

fn text(record: &Record, roles: &Roles, event: &Event) -> Option<String> {
    let node = event.node + 1;
    // This replica's latest event among `kinds`.
    let last = |kinds: &[Kind]| {
        let is_before = |it: &&Event| it.node == event.node && it.at <= event.at;
        record.events.iter().filter(is_before).map(|it| it.kind).rfind(|it| kinds.contains(it))
    };
    Some(match event.kind {
        Kind::LeadershipGained => {
            let mut voters = voters(record, event);
            voters.insert(event.node);
            let rival = event.rival.map_or(String::new(), |rival| {
                format!(" Node {} still considers itself the leader, in an older term.", rival + 1)
            });
            format!(
                "Node {node} wins the election for term {} with {} of {} votes, from {}.{rival}",
                event.term,
                voters.len(),
                roles.nodes,
                nodes(&Vec::from_iter(voters))
            )
        }
        Kind::LeadershipTransferred => {
            format!("Node {node} asks node {} to take over as leader.", event.peer? + 1)
        }
        Kind::LeadershipLost => {
            let why = match last(&[Kind::MajorityLost, Kind::MajorityReached]) {
                Some(Kind::MajorityLost) => "can no longer reach a quorum and ",
                _ => "",
            };
            let rollback =
                match last(&[Kind::LeadershipGained, Kind::Rebuilt, Kind::LeadershipLost]) {
                    Some(Kind::Rebuilt) => {
                        " It rolls back the writes that it executed but did not see committed. It \
                     has not exposed them to any client."
                    }
                    _ => "",
                };
            format!("Node {node} {why}steps down.{rollback}")
        }
        _ => return None,
    })
}

/// The nodes whose votes had reached the winner of an election.
fn voters(record: &Record, won: &Event) -> BTreeSet<usize> {
    let is_call = |it: &&Message| it.from == won.node && it.says == MessageKind::Vote(won.term);
    let since = record.messages.iter().find(is_call).map_or(0, |call| call.at);
    let is_vote = |it: &&Message| {
        let in_time = it.at >= since && it.arrives.is_some_and(|at| at <= won.at);
        it.to == won.node && it.says == MessageKind::Voted(true) && in_time
    };
    record.messages.iter().filter(is_vote).map(|vote| vote.from).collect()
}
