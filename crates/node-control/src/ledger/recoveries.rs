//! Records the forced recoveries of strict shards. The replicas that they give up still have the data.
//!
//! The meta group may itself be awaiting its recovery, so a record is repeated until it is committed.

use crate::control::Control;
use crate::host::ControlHost;
use quorate_base::ShardId;
use quorate_cluster::ledger::LedgerRequest;
use quorate_cluster::{Change, known::KnownMap};
use quorate_ledger::KnownCopy;
use quorate_node_context::stack::Stack;
use quorate_node_router::rerouting::send_internal_request;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::InternalRequest;
use std::collections::VecDeque;

/// A worker's unrecorded recoveries, at most one per space.
#[derive(Debug, Default)]
pub(crate) struct Recoveries {
    unrecorded: VecDeque<KnownCopy>,
    is_sending: bool,
}

impl Recoveries {
    pub(crate) fn add(&mut self, map: &KnownMap, shard: ShardId) {
        let Some(space) = map.strict_space_of_shard(shard) else { return };
        let copy = KnownCopy {
            space: space.name.clone(),
            place: "the replicas that a forced recovery gave up".into(),
        };
        if !self.unrecorded.contains(&copy) {
            self.unrecorded.push_back(copy);
        }
    }

    pub(crate) fn are_recorded(&self) -> bool {
        self.unrecorded.is_empty()
    }
}

pub(crate) fn tick(worker: &mut Stack<impl ControlHost>) {
    let (recoveries, map) = (&mut worker.control.recoveries, worker.cx.topology.dynamic_map());
    if let Some(copy) = recoveries.unrecorded.front()
        && !std::mem::replace(&mut recoveries.is_sending, true)
    {
        let (meta, change) = (map.meta, Change::Ledger(LedgerRequest::Copy(copy.clone())));
        send_internal_request(
            worker,
            meta,
            InternalRequest::RecordRecovery,
            Body::Change(Box::new(change)),
        );
    }
}

pub fn on_answer(control: &mut Control, reply: &[u8]) {
    control.recoveries.is_sending = false;
    control.recoveries.unrecorded.pop_front_if(|_| reply.starts_with(b"+"));
}
