//! Sends the parts of a transaction that runs shard by shard, and collects their replies.

use crate::eventual::sessions::note_session_request;
use crate::handlers::driver;
use crate::host::RouterHost;
use crate::transactions::driver::{Driver, Next, Stage, Transaction};
use crate::transactions::one_by_one::{OneByOne, Target};
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_data::command::Split;
use quorate_data::place::HASH_BITS;
use quorate_node_context::call::keys_of;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_executor::space_rules::ACROSS_SHARDS;
use quorate_protocol::message::Requested;
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::{Division, Part, Step};
use quorate_protocol::replies;
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_resp::Proto;

const SEPARATED: &str =
    "TRYAGAIN keys of this command are migrating to another shard; it was not executed";

/// Handles the answer to a request.
pub(crate) fn on_step_answer(
    worker: &mut Stack<impl RouterHost>,
    number: u64,
    transaction: &mut Transaction,
    request: u32,
    reply: Vec<u8>,
) -> Next {
    let Stage::OneByOne(state) = &mut transaction.stage else { return Next::Wait };
    let Some(target) = state.pending.remove(&request) else { return Next::Wait };
    note_session_request(worker, transaction.what.origin, target.shard);
    driver(worker).record_step(number, transaction, target, reply)
}

impl Driver<'_> {
    /// Starts executing the parts independently, if the command and its spaces allow that.
    pub(crate) fn begin_one_by_one(&mut self, number: u64, transaction: &mut Transaction) -> Next {
        let division = &transaction.what.division;
        if !division.writes && transaction.looks > 0 {
            // Its strong keys keep changing, and cannot be locked together with the others.
            return Next::Look;
        }
        if !self.may_split(division) {
            return Next::Answer(replies::error(ACROSS_SHARDS));
        }
        let (deferred, strong) =
            division.parts.keys().partition(|shard| match self.topology.kind(**shard) {
                SpaceKind::Strong => false,
                SpaceKind::Eventual => true,
            });
        let mut state = OneByOne { deferred, ..OneByOne::default() };
        for shard in strong {
            let request = state.request(division, Target { shard, group: None });
            self.send_step(number, transaction.what.proto, shard, request);
        }
        transaction.stage = Stage::OneByOne(state);
        self.advance_one_by_one(number, transaction)
    }

    fn record_step(
        &mut self,
        number: u64,
        transaction: &mut Transaction,
        target: Target,
        reply: Vec<u8>,
    ) -> Next {
        let Stage::OneByOne(state) = &mut transaction.stage else { return Next::Wait };
        let (division, shard) = (&transaction.what.division, target.shard);

        if ShardAnswer::decode(&reply) != ShardAnswer::Moved {
            state.record(&division.plan, target, reply);
        } else if target.group.is_none()
            && let Some(groups) = self.regroup(&division.parts[&shard], division.plan.exec)
        {
            // The old shard redirects each group, even if this node's map is out of date.
            for &group in groups.parts.keys() {
                let request = state.request(&groups, Target { shard, group: Some(group) });
                self.send_step(number, transaction.what.proto, shard, request);
            }
            state.regrouped.entry(shard).or_default().0 = groups.plan;
        } else {
            state.record(&division.plan, target, replies::error(SEPARATED));
        }
        self.advance_one_by_one(number, transaction)
    }

    fn may_split(&self, division: &Division) -> bool {
        if division.all_or_none || division.whole.is_some() {
            return false;
        }
        if !division.plan.exec {
            return matches!(
                division.plan.steps[..],
                [Step::Sum(_) | Step::Same(_) | Step::Whole(_)]
            );
        }
        // EXEC has checked this, unless the keys were in one shard then.
        division.parts.values().all(|part| {
            part.watched.is_empty()
                && self.space_rules().splits_transactions(&self.commands.keys_of_part(part))
        })
    }

    fn advance_one_by_one(&mut self, number: u64, transaction: &mut Transaction) -> Next {
        let Stage::OneByOne(state) = &mut transaction.stage else { return Next::Wait };
        let (division, proto) = (&transaction.what.division, transaction.what.proto);
        if !state.pending.is_empty() {
            return Next::Wait;
        } else if state.deferred.is_empty() {
            return Next::Answer(state.conclude(&division.plan, proto));
        }
        for shard in std::mem::take(&mut state.deferred) {
            let request = state.request(division, Target { shard, group: None });
            self.send_step(number, proto, shard, request);
        }
        Next::Wait
    }

    fn send_step(
        &mut self,
        transaction: u64,
        proto: Proto,
        shard: ShardId,
        (request, body): (u32, Body),
    ) {
        // A shard may get several requests, so answers carry the request's number in place of the shard.
        let internal = InternalRequest::Part { transaction, shard: request, client: None };
        let origin = Origin::InternalRequest { worker: self.id, internal };
        self.internal_requests.push_back(Requested { shard, origin, proto, body });
    }

    /// Divides a part into groups that migrate as a whole: single keys, or in a transaction the slots of each
    /// space, so that keys with the same tag change together. None if a command needs several groups at once.
    fn regroup(&self, part: &Part, is_exec: bool) -> Option<Division> {
        let map = self.shards.db.map();
        let group_of = |key: &[u8]| match map.place(key).hash {
            hash if is_exec => u32::from(map.space_of(key).id) << 16 | (hash >> HASH_BITS) as u32,
            hash => hash as u32,
        };
        let mut groups = Division::default();
        groups.plan.exec = is_exec;
        for command in &part.commands {
            let args = command.slices();
            let (split, keys) = match self.commands.get(args[0])? {
                Command::Data(spec) => (spec.split, keys_of(spec, &args)),
                Command::Server(_) => (Split::Never, Vec::new()),
            };
            let first = keys.first().map_or(0, |key| group_of(key));
            let step = if keys.iter().all(|key| group_of(key) == first) {
                Step::Whole(groups.add(first, command.clone()))
            } else if (args.len() - 1).is_multiple_of(keys.len()) {
                let (sources, order) =
                    groups.spread(&args, (args.len() - 1) / keys.len(), group_of);
                match split {
                    Split::Sum => Step::Sum(sources),
                    Split::Same => Step::Same(sources),
                    Split::PerKey => Step::Merge { sources, order },
                    _ => return None,
                }
            } else {
                return None;
            };
            groups.plan.steps.push(step);
        }
        Some(groups)
    }
}
