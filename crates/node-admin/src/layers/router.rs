//! Passes the router's events and questions to the layers above it.

use crate::layers::{AllLayers, WorkerState};
use quorate_base::ShardId;
use quorate_cluster::definitions::Known;
use quorate_data::prepared::TransactionId;
use quorate_node_control::rollout::{Sequel, handler as rollout};
use quorate_node_router::host::RouterHost;
use quorate_node_session::clients::replies::on_reply;
use quorate_node_session::definitions::broadcast_definitions;
use quorate_node_session::routing::distributed;
use quorate_node_session::tokens::handler;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::request::Origin;

impl RouterHost for AllLayers {
    fn is_reply_owed(worker: &WorkerState, conn: ConnId, reply_id: ReplyId) -> bool {
        worker.sessions.clients.conn(conn).is_some_and(|conn| conn.output.is_owed(reply_id))
    }

    fn last_answered(worker: &WorkerState, conn: ConnId) -> Option<ReplyId> {
        worker.sessions.clients.conn(conn)?.output.last_filled()
    }

    fn hold_next_command(
        worker: &mut WorkerState,
        conn: ConnId,
        first: Option<ReplyId>,
    ) -> Option<usize> {
        distributed::hold_next_command(&mut worker.sessions, conn, first)
    }

    fn on_blocked(worker: &mut WorkerState, conn: ConnId, reply_id: ReplyId) {
        distributed::on_waits(worker, worker.cx.id, conn, reply_id);
    }

    fn on_gathered(worker: &mut WorkerState, conn: ConnId, reply_id: ReplyId, reply: Vec<u8>) {
        // A client that is executing is not in the registry.
        if worker.sessions.clients.conn(conn).is_some() {
            on_reply(worker, conn, reply_id, reply);
        } else {
            worker.cx.turn.replies.push((Origin::Reply { conn, reply_id }, reply));
        }
    }

    fn on_shard_used(worker: &mut WorkerState, conn: ConnId, shard: ShardId) {
        handler::on_shard_used(&mut worker.sessions, conn, shard);
    }

    fn on_sessions_lost(worker: &mut WorkerState, shard: ShardId) {
        handler::end_sessions(worker, shard);
    }

    fn on_definitions_settled(worker: &mut WorkerState, id: TransactionId, known: &Known) {
        broadcast_definitions(worker, known);
        rollout::begin(worker, Sequel::Settle(id), known.version);
    }
}
