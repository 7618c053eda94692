//! What the router tells the layers above it, and what it asks them.

use crate::router::Router;
use quorate_base::ShardId;
use quorate_cluster::definitions::Known;
use quorate_data::prepared::TransactionId;
use quorate_node_context::stack::{Layers, Stack};
use quorate_node_executor::host::{ExecutorHost, HasExecutor};
use quorate_protocol::ids::{ConnId, ReplyId};

/// Gives a function the router and the layers below it. Such a function never calls upward.
pub trait HasRouter: HasExecutor + Layers<Router = Router> {}

impl<L: HasExecutor + Layers<Router = Router>> HasRouter for L {}

/// The layers above the router. A call may execute commands, and so re-enter this layer.
pub trait RouterHost: HasRouter + ExecutorHost {
    /// Whether a client is connected and still lacks this reply.
    fn is_reply_owed(worker: &Stack<Self>, conn: ConnId, reply_id: ReplyId) -> bool;

    /// Returns the latest of a client's replies that has arrived.
    fn last_answered(worker: &Stack<Self>, conn: ConnId) -> Option<ReplyId>;

    /// Makes a client's next command wait for all its replies. Returns how many of those are in flight, apart from the commands that are held behind `first`.
    fn hold_next_command(
        worker: &mut Stack<Self>,
        conn: ConnId,
        first: Option<ReplyId>,
    ) -> Option<usize>;

    /// A client's command over several shards has blocked.
    fn on_blocked(worker: &mut Stack<Self>, conn: ConnId, reply_id: ReplyId);

    /// A client's command over the whole keyspace has its reply.
    fn on_gathered(worker: &mut Stack<Self>, conn: ConnId, reply_id: ReplyId, reply: Vec<u8>);

    /// A client's request goes to an eventual shard.
    fn on_shard_used(worker: &mut Stack<Self>, conn: ConnId, shard: ShardId);

    /// The reachable replica of an eventual shard lacks writes that its clients may have seen.
    fn on_sessions_lost(worker: &mut Stack<Self>, shard: ShardId);

    /// The meta group has applied a transaction's changes of definitions. Its other participants wait until all nodes know them.
    fn on_definitions_settled(worker: &mut Stack<Self>, id: TransactionId, known: &Known);
}
