//! The state of the control layer.

use crate::ledger::statements::Statements;
use crate::membership::members::{MembershipState, Quiescing};
use crate::residency::Residency;
use crate::rollout::Rollouts;
use crate::scheduler::leader_balance::Balance;
use crate::scheduler::slow_node::Slowness;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_node_context::context::Context;
use quorate_node_context::per_shard::PerShard;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::Message;
use quorate_protocol::peer::placement::Report;

/// A worker's part in the membership of the cluster and in the placement of its shards.
#[derive(Default)]
pub struct Control {
    /// `None` in a static cluster.
    pub dynamic: Option<Box<MembershipState>>,
    /// The last report of each shard to the meta group's leader, with its receiver and time.
    pub(crate) reported: PerShard<Option<(NodeId, Millis, Report)>>,
    pub slowness: Slowness,
    pub balance: Balance,
    pub(crate) residency: Residency,
    pub statements: Statements,
    pub rollouts: Rollouts,
    /// Set while a standalone node prepares its conversion to a cluster.
    pub quiescing: Option<Quiescing>,
    /// Messages from workers that completed the conversion before this one.
    pub early: Vec<(WorkerId, Message)>,
}

impl Control {
    pub fn new(cx: &Context) -> Self {
        let map = cx.config.cluster.as_ref().and_then(|cluster| cluster.map.as_ref());
        Self { dynamic: map.map(|_| Box::new(MembershipState::new())), ..Self::default() }
    }
}
