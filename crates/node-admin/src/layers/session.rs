//! Gives the session layer the server commands.

use crate::commands::answers::answer;
use crate::commands::{ask, cluster, config, pubsub, table};
use crate::layers::{AllLayers, WorkerState};
use crate::redis_sync::follow_authority;
use quorate_base::ids::NodeId;
use quorate_cluster::definitions::{Authority, SharedSettings};
use quorate_node_context::command::ServerEntry;
use quorate_node_session::conn::Conn;
use quorate_node_session::host::SessionHost;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::message::Question;

impl SessionHost for AllLayers {
    fn run_command(worker: &mut WorkerState, conn: &mut Conn, entry: &ServerEntry, args: &[&[u8]]) {
        table::run(worker, conn, entry, args);
    }

    fn ask(worker: &mut WorkerState, conn: &mut Conn, question: &Question) {
        ask::ask(worker, conn, question);
    }

    fn reply_with_receivers(
        worker: &mut WorkerState,
        conn: &Conn,
        reply_id: ReplyId,
        args: &[&[u8]],
    ) {
        pubsub::reply_with_receivers(worker, conn, reply_id, args);
    }

    fn restart_blocked(worker: &mut WorkerState, conn: ConnId) {
        let question = Question::Restart(conn);
        worker.cx.turn.broadcast_question(&worker.cx.topology, &question);
        answer(worker, &question, None);
    }

    fn slots_of(worker: &WorkerState, conn: &Conn, node: NodeId) -> Vec<(u16, u16)> {
        cluster::slots_of(worker, conn, node)
    }

    fn is_persistent_setting(worker: &WorkerState, args: &[&[u8]]) -> bool {
        config::is_persistent(&worker.cx.topology, args)
    }

    fn set_on_node(worker: &mut WorkerState, values: Vec<(String, String)>) {
        config::set_on_node(worker, values);
    }

    fn on_settings_changed(worker: &mut WorkerState, settings: &SharedSettings) {
        config::follow_settings(worker, settings);
    }

    fn on_authority_changed(worker: &mut WorkerState, authority: Authority) {
        follow_authority(worker, authority);
    }
}
