//! Has the runtime wipe the node's files, once all workers have purged their replicas.
//!
//! Inside nodes wipe their journals too. A restart would otherwise bring back the log entries and tables
//! from before the purge, which a new outside replica would receive.

use crate::control::Control;
use crate::host::HasControl;
use crate::residency::Round;
use quorate_cluster::residency::Stage;
use quorate_node_context::stack::Stack;
use quorate_protocol::event::{Effect, Wipe};

/// Starts the wipe of a round, unless one is running.
pub(crate) fn request(worker: &mut Stack<impl HasControl>, round: Round) {
    let Some(map) = worker.cx.topology.shared_map() else { return };
    if worker.control.residency.wiping.is_some() {
        return;
    }
    let mut rules = map.confinements().filter(|(_, rule)| (rule.stage, rule.round) == round);
    let is_outside = rules.any(|(space, _)| !map.is_inside(&space.regions, worker.cx.links.node));
    let wipe = if is_outside && round.0 == Stage::Wiping { Wipe::AllFiles } else { Wipe::Journal };
    worker.control.residency.wiping = Some(round);
    worker.cx.turn.effects.push(Effect::Wipe(wipe));
}

/// Lets the next tick confirm the round, unless the rule has changed meanwhile.
pub fn on_wiped(control: &mut Control) {
    let residency = &mut control.residency;
    if let Some(progress) = residency.wiping.take().and_then(|it| residency.rounds.get_mut(&it)) {
        progress.is_wiped = true;
    }
}
