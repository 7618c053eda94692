//! What the session layer needs of the server commands.

use crate::conn::Conn;
use crate::sessions::Sessions;
use quorate_base::ids::NodeId;
use quorate_cluster::definitions::{Authority, SharedSettings};
use quorate_node_context::command::ServerEntry;
use quorate_node_context::stack::{Layers, Stack};
use quorate_node_control::host::{ControlHost, HasControl};
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::message::Question;

/// Gives a function the sessions and the layers below them. Such a function never calls upward.
pub trait HasSessions: HasControl + Layers<Sessions = Sessions> {}

impl<L: HasControl + Layers<Sessions = Sessions>> HasSessions for L {}

/// The layer above the sessions. A call may execute commands, and so re-enter this layer.
pub trait SessionHost: HasSessions + ControlHost {
    /// Executes a server command, which writes its reply to `conn` or parks it.
    fn run_command(worker: &mut Stack<Self>, conn: &mut Conn, entry: &ServerEntry, args: &[&[u8]]);

    /// Puts a question to all workers of the node, and replies with their answers.
    fn ask(worker: &mut Stack<Self>, conn: &mut Conn, question: &Question);

    /// Answers the `PUBLISH` that has reserved `reply_id`, with the receivers on all nodes that `conn` sees.
    fn reply_with_receivers(
        worker: &mut Stack<Self>,
        conn: &Conn,
        reply_id: ReplyId,
        args: &[&[u8]],
    );

    /// Ends a client's blocked command for its restart, at whichever worker it waits.
    fn restart_blocked(worker: &mut Stack<Self>, conn: ConnId);

    /// Returns the ranges of slots that a client's slot map assigns to a node.
    fn slots_of(worker: &Stack<Self>, conn: &Conn, node: NodeId) -> Vec<(u16, u16)>;

    /// Whether a `CONFIG SET` names a setting that is stored with the data or in the cluster map.
    fn is_persistent_setting(worker: &Stack<Self>, args: &[&[u8]]) -> bool;

    /// Changes settings at all workers of this node, without waiting for the others.
    fn set_on_node(worker: &mut Stack<Self>, values: Vec<(String, String)>);

    /// The definitions have these cluster-wide settings now.
    fn on_settings_changed(worker: &mut Stack<Self>, settings: &SharedSettings);

    /// The definitions say this of the Redis server that the cluster follows.
    fn on_authority_changed(worker: &mut Stack<Self>, authority: Authority);
}
