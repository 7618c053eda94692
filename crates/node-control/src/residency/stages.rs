//! Does this node's part of a rule's stage, and confirms it once all workers have.

use crate::host::{ControlHost, HasControl};
use crate::residency::Search;
use crate::residency::{Round, purge, wipe};
use quorate_base::Millis;
use quorate_cluster::Change;
use quorate_cluster::known::KnownMap;
use quorate_cluster::residency::{ResidencyChange, Stage};
use quorate_node_context::stack::Stack;
use quorate_node_executor::migration::precheck;
use quorate_node_replica::replication::replica::Phase;
use quorate_node_router::fanout::{FanOutCommand, How, Scope, send_parts};
use quorate_node_router::forwarding::end_forbidden_requests;
use quorate_node_router::rerouting::submit_change;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::Message;
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_resp::ErrorCode;
use std::collections::BTreeSet;

/// The interval at which a confirmation is repeated until the map shows it.
const RETRY_MS: Millis = 2_000;

/// Advances the rounds that wait for this node. Runs periodically.
pub(crate) fn tick(worker: &mut Stack<impl ControlHost>) {
    let Some(map) = worker.cx.topology.shared_map() else { return };
    let rules = map.confinements().map(|(_, rule)| rule);
    let pending =
        rules.filter(|rule| map.awaited_by(rule).any(|node| node == worker.cx.links.node));
    let rounds: BTreeSet<Round> = pending.map(|rule| (rule.stage, rule.round)).collect();
    worker.control.residency.rounds.retain(|round, _| rounds.contains(round));
    purge::tick(worker, &map);
    for round in rounds {
        let done = &worker.control.residency.rounds.entry(round).or_default().done;
        if done.contains(&worker.cx.id) || work(worker, &map, round) {
            on_done(worker, worker.cx.id, round);
        }
    }
}

/// Records that worker `by` has done its part of a round.
pub fn on_done(worker: &mut Stack<impl ControlHost>, by: WorkerId, (stage, round): Round) {
    let Some(progress) = worker.control.residency.rounds.get_mut(&(stage, round)) else { return };
    progress.done.insert(by);
    let now = worker.cx.turn.now.mono;
    if worker.cx.id != 0 {
        worker.cx.turn.send(0, Message::StageDone { stage, round });
    } else if progress.done.len() == usize::from(worker.cx.config.workers)
        && now >= progress.retry_at
    {
        if stage != Stage::Moving && !progress.is_wiped {
            return wipe::request(worker, (stage, round));
        }
        progress.retry_at = now + RETRY_MS;
        let node = worker.cx.links.node;
        submit_change(worker, Change::Residency(ResidencyChange::Confirm { node, stage, round }));
    }
}

/// Continues this worker's part of a round. Returns whether it is done.
fn work<H: ControlHost>(worker: &mut Stack<H>, map: &KnownMap, round: Round) -> bool {
    let is_done = match round.0 {
        Stage::Moving => end_forbidden_requests(worker, map) && has_moved(worker, map, round),
        Stage::Purging => {
            are_databases_clean(worker, map, round) && worker.control.residency.purge.is_complete
        }
        Stage::Wiping => worker.control.residency.purge.is_complete,
        Stage::Enforced => true,
    };
    // Memory is cleared a second time, because other nodes may have sent data until they confirmed.
    let is_strict = map.rules().any(|(_, rule)| (rule.stage, rule.round) == round);
    if is_done && is_strict && round.0 != Stage::Wiping {
        H::on_space_restricted(worker);
    }
    is_done
}

/// Whether no other database has keys with the round's prefixes. Such a key can be written between the check
/// of a new rule and this stage. One worker of the cluster searches.
fn are_databases_clean(worker: &mut Stack<impl ControlHost>, map: &KnownMap, round: Round) -> bool {
    let (now, id) = (worker.cx.turn.now.mono, worker.cx.id);
    if id != 0
        || map.nodes.keys().next() != Some(&worker.cx.links.node)
        || precheck::searches(map, worker.cx.links.node, None).is_empty()
    {
        return true;
    }
    let search = &mut worker.control.residency.rounds.entry(round).or_default().search;
    match *search {
        Search::Clean => return true,
        Search::Running => return false,
        Search::RetryAt(at) if now < at => return false,
        Search::Due | Search::RetryAt(_) => *search = Search::Running,
    }
    let origin =
        Origin::InternalRequest { worker: id, internal: InternalRequest::SearchDatabases(round.1) };
    send_parts(
        worker,
        FanOutCommand::new(worker, origin, How::Sum, Scope::Precheck, precheck::command()),
    );
    false
}

/// Handles the result of that search.
pub fn on_searched(worker: &mut Stack<impl HasControl>, round: u64, reply: &[u8]) {
    let Some(progress) = worker.control.residency.rounds.get_mut(&(Stage::Purging, round)) else {
        return;
    };
    progress.search = if reply == b":0\r\n" {
        Search::Clean
    } else {
        Search::RetryAt(worker.cx.turn.now.mono + RETRY_MS)
    };
    if ErrorCode::Residency.matches(reply) && !std::mem::replace(&mut progress.has_warned, true) {
        let why = String::from_utf8_lossy(&reply[1..]);
        worker.cx.turn.effects.push(Effect::Notice(format!(
            "a residency rule cannot be enforced: {}. Lift the rule to reach them",
            why.trim_end()
        )));
    }
}

/// Whether all keys are in the shards of the round's spaces, and this worker has no forbidden replica.
fn has_moved(worker: &Stack<impl HasControl>, map: &KnownMap, round: Round) -> bool {
    let node = worker.cx.links.node;
    map.confinements().filter(|(_, rule)| (rule.stage, rule.round) == round).all(|(space, _)| {
        let places = space.places();
        let is_hosted = |shard| {
            let replica =
                worker.replicas.shards.get(shard).and_then(|local| local.replica.as_ref());
            replica.is_some_and(|it| !matches!(it.phase, Phase::Absent) || it.dropping)
        };
        !map.moving.iter().any(|it| places.has(it.to) != places.has(it.from))
            && !map.misplaces(space, node)
            && (map.is_inside(&space.regions, node) || !places.shards().any(is_hosted))
    })
}
