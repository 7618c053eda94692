//! The state of the router layer.

use crate::clients::fanout::Gathers;
use crate::clients::wait::ReplicaWaits;
use crate::distributed_txn::driver::Transactions;
use crate::distributed_txn::hot_keys::HotKeys;
use crate::distributed_txn::known_commits::KnownCommits;
use crate::eventual::tokens::TokenWaits;
use crate::worker::coordinator::Scouts;
use crate::worker::stale_reads::Relay;
use quorate_base::ShardId;
use quorate_protocol::message::Route;
use std::collections::BTreeMap;

/// The requests of a worker's clients that are on their way to shards.
#[derive(Default)]
pub(crate) struct Router {
    pub(crate) gathers: Gathers,
    pub(crate) waits: ReplicaWaits,
    pub(crate) tokens: TokenWaits,
    pub(crate) transactions: Transactions,
    pub(crate) scouts: Scouts,
    pub(crate) hot_keys: HotKeys,
    pub(crate) known_commits: KnownCommits,
    pub(crate) relay: Relay,
    /// The route of every shard, including those of other workers.
    pub(crate) routes: BTreeMap<ShardId, Route>,
}
