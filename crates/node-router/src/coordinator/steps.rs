//! Fetches what a scouting execution waits for; see `node-executor/src/read_set/scouting.rs`.

use crate::coordinator::Step;
use crate::coordinator::batch::{Batch, Stage};
use crate::coordinator::rounds::{ask_to_fetch, widen};
use crate::host::{HasRouter, RouterHost};
use quorate_base::ShardId;
use quorate_base::rare::RarePath;
use quorate_data::prepared::TransactionId;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_executor::participant::answers::replies_of;
use quorate_node_executor::read_set::fetched::fetched_keys;
use quorate_node_executor::read_set::remote_key::ask_to_try;
use quorate_node_executor::read_set::stopwatch::Stopwatch;
use quorate_node_executor::read_set::{Execution, MissingInputs};
use quorate_protocol::plan::Division;
use std::collections::BTreeMap;

/// The scouting executions of a worker's batches. Unlike a shard, they cannot move to another thread.
#[derive(Debug, Default)]
pub(crate) struct Scouts(BTreeMap<TransactionId, Steps>);

#[derive(Debug)]
struct Steps {
    execution: Execution,
    /// What the ordinary execution before it has lacked.
    lacked: MissingInputs,
    /// The requests of the current step, and their answers.
    queries: Division,
    answers: BTreeMap<ShardId, Vec<u8>>,
}

impl Scouts {
    pub(crate) fn begin(&mut self, id: TransactionId, execution: Execution, lacked: MissingInputs) {
        let (queries, answers) = (Division::default(), BTreeMap::new());
        self.0.insert(id, Steps { execution, lacked, queries, answers });
    }

    pub(crate) fn end(&mut self, id: TransactionId) {
        self.0.remove(&id);
    }

    /// Records a shard's answer. With the last, gives the execution what it has waited for.
    pub(crate) fn on_answer(&mut self, id: TransactionId, shard: ShardId, answer: Vec<u8>) {
        let steps = self.0.get_mut(&id).expect("it is scouting");
        steps.answers.insert(shard, answer);
        if steps.answers.len() == steps.queries.parts.len() {
            let fetched =
                fetched_keys(&steps.queries, |shard| replies_of(&steps.answers[&shard], true));
            let keys = steps.queries.parts.values().flat_map(|part| &part.commands);
            let keys = keys.map(|args| args.slices()[1].to_vec());
            if fetched.ok().and_then(|fetched| steps.execution.add(keys, fetched)).is_none() {
                steps.execution.end_steps();
            }
        }
    }
}

/// Continues the execution until it needs another step. At its end, fetches all that it has found.
pub(crate) fn scout(worker: &mut Stack<impl RouterHost>, batch: &mut Batch) -> Step {
    let Steps { execution, mut lacked, .. } =
        worker.router.scouts.0.remove(&batch.id).expect("it is scouting");
    let whole = batch.division.whole.as_ref().expect("it has a read set");
    let mut execution = execution.run(worker, whole, &Stopwatch::new(None));
    let awaited = execution.take_awaited();
    if awaited.is_empty() {
        if let Some(found) = execution.into_missing_inputs(&worker.cx.config.limits) {
            lacked.wanted.extend(found.wanted);
            lacked.bulky.extend(found.bulky);
            lacked.remote = found.remote;
        }
        return widen(worker, batch, lacked);
    }
    let mut queries = Division::default();
    if awaited.iter().all(|(key, _)| may_fetch(worker, batch, key)) {
        for (key, commands) in &awaited {
            queries.add(
                worker.replicas.shards.db.map().place(key).shard,
                ask_to_try(whole, &worker.cx.config.limits, key, commands),
            );
        }
    } else {
        // The next round decides what becomes of the batch.
        execution.end_steps();
    }
    worker.cx.turn.mark(RarePath::ScriptStepped);
    batch.begin_stage(Stage::Stepping, worker.cx.turn.now.mono);
    for (shard, part) in &queries.parts {
        ask_to_fetch(&mut worker.cx, batch, *shard, part.clone());
    }
    let steps = Steps { execution, lacked, queries, answers: BTreeMap::new() };
    worker.router.scouts.0.insert(batch.id, steps);
    if batch.missing.is_empty() { Step::Scout } else { Step::Wait }
}

/// Whether a key is in a strong shard, and under the residency rule of the batch's other keys.
pub(crate) fn may_fetch(worker: &Stack<impl HasRouter>, batch: &Batch, key: &[u8]) -> bool {
    let shard = worker.replicas.shards.db.map().place(key).shard;
    let has_same_rule = |rules: RuleCheck<'_>| {
        let mut parts = batch.division.parts.values();
        let other = parts.find_map(|part| Some(*part.commands.first()?.slices().get(1)?));
        let rule = |key| rules.check_key(key).map(|space| space.map(|it| it.id)).ok();
        other.and_then(rule).is_some_and(|other| Some(other) == rule(key))
    };
    worker.cx.topology.are_strong([shard].into_iter())
        && RuleCheck::local(&worker.cx.topology, &worker.cx.commands).is_none_or(has_same_rule)
}
