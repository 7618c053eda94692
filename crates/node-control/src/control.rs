//! The state of the control layer.

use crate::conversion::Quiescing;
use crate::host::HasControl;
use crate::ledger::recoveries::Recoveries;
use crate::ledger::statements::Statements;
use crate::membership::members::{MembershipState, dynamic_deadline};
use crate::residency::Residency;
use crate::rollout::Rollouts;
use crate::scheduler::leader_balance::Balance;
use crate::scheduler::slow_node::{Slowness, slowness_deadline};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_node_context::context::Context;
use quorate_node_context::per_shard::PerShard;
use quorate_node_context::stack::Stack;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{Message, StatementPart};
use quorate_protocol::peer::placement::Report;

/// A worker's part in the membership of the cluster and in the placement of its shards.
#[derive(Default)]
pub struct Control {
    /// `None` in a static cluster.
    pub dynamic: Option<Box<MembershipState>>,
    /// The last report of each shard to the meta group's leader, with its receiver and time.
    pub(crate) reported: PerShard<Option<(NodeId, Millis, Report)>>,
    pub(crate) shards: PerShard<ShardLife>,
    pub(crate) slowness: Slowness,
    pub(crate) balance: Balance,
    pub(crate) residency: Residency,
    pub(crate) statements: Statements,
    pub(crate) recoveries: Recoveries,
    pub(crate) rollouts: Rollouts,
    /// Set while a standalone node prepares its conversion to a cluster.
    pub(crate) quiescing: Option<Quiescing>,
    /// Messages from workers that completed the conversion before this one.
    pub(crate) early: Vec<(WorkerId, Message)>,
}

/// The beginning and the end of a shard, as this worker sees them.
#[derive(Debug, Default)]
pub(crate) struct ShardLife {
    /// It has asked the meta group whether it may found the shard.
    pub(crate) asks_to_found: bool,
    /// When the shard was merged away or its space dropped.
    pub(crate) over_since: Option<Millis>,
}

impl Control {
    pub fn new(cx: &Context) -> Self {
        let map = cx.config.cluster.as_ref().and_then(|cluster| cluster.map.as_ref());
        Self { dynamic: map.map(|_| Box::new(MembershipState::new())), ..Self::default() }
    }

    /// Keeps the message of a worker that has completed the conversion to a cluster before this one.
    pub fn keep_early(&mut self, from: WorkerId, message: Message) {
        self.early.push((from, message));
    }

    /// Completes the conversion, and returns those messages.
    pub fn on_converted(&mut self) -> Vec<(WorkerId, Message)> {
        (self.dynamic, self.quiescing) = (Some(Box::new(MembershipState::new())), None);
        std::mem::take(&mut self.early)
    }

    pub fn on_statement_part(&mut self, from: WorkerId, part: StatementPart) {
        self.statements.parts.insert(from, part);
    }

    /// Panics unless the state is consistent. Call it between turns.
    pub fn check_invariants(&self, cx: &Context) {
        assert_eq!(
            self.dynamic.is_some(),
            cx.topology.is_dynamic(),
            "only a cluster with a map has membership state"
        );
        assert!(
            self.early.is_empty() || !cx.topology.in_cluster(),
            "messages still wait for a completed conversion"
        );
        assert!(
            self.quiescing.is_none() || !cx.topology.in_cluster(),
            "a cluster prepares its conversion"
        );
    }
}

/// Returns when the layer next needs a tick.
#[inline]
pub fn control_deadline(worker: &Stack<impl HasControl>) -> Option<Millis> {
    let Control { rollouts, balance, .. } = &worker.control;
    let all =
        [slowness_deadline(worker), dynamic_deadline(worker), rollouts.deadline(), balance.next];
    all.into_iter().flatten().min()
}
