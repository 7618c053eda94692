//! The recording host of this layer, for its tests and those of the layers above.

use crate::host::RouterHost;
use crate::router::Router;
use quorate_base::ShardId;
use quorate_cluster::definitions::Known;
use quorate_data::prepared::TransactionId;
use quorate_node_context::record_calls;
use quorate_node_context::testing::Recorder;
use quorate_node_executor::executor::Executor;
use quorate_node_replica::replicas::Replicas;
use quorate_protocol::ids::{ConnId, ReplyId};

impl<C, S> RouterHost for Recorder<Replicas, Executor, Router, C, S> {
    record_calls! {
        questions {
            is_reply_owed(ConnId, ReplyId) -> bool = true;
            last_answered(ConnId) -> Option<ReplyId> = None;
        }
        events {
            hold_next_command(ConnId, Option<ReplyId>) -> Option<usize> = None;
            on_blocked(ConnId, ReplyId);
            on_gathered(ConnId, ReplyId, Vec<u8>);
            on_shard_used(ConnId, ShardId);
            on_sessions_lost(ShardId);
            on_definitions_settled(TransactionId, &Known);
        }
    }
}
