//! The recording host of this layer, for its tests and those of the layers above.

use crate::conn::Conn;
use crate::host::SessionHost;
use crate::sessions::Sessions;
use quorate_cluster::definitions::{Authority, SharedSettings};
use quorate_node_context::command::ServerEntry;
use quorate_node_context::record_calls;
use quorate_node_context::testing::Recorder;
use quorate_node_control::control::Control;
use quorate_node_executor::executor::Executor;
use quorate_node_replica::replicas::Replicas;
use quorate_node_router::router::Router;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::message::Question;

impl SessionHost for Recorder<Replicas, Executor, Router, Control, Sessions> {
    record_calls! {
        questions {
            slots_of(&Conn, quorate_base::ids::NodeId) -> Vec<(u16, u16)> = Vec::new();
            is_persistent_setting(&[&[u8]]) -> bool = false;
        }
        events {
            run_command(&mut Conn, &ServerEntry, &[&[u8]]);
            ask(&mut Conn, &Question);
            reply_with_receivers(&Conn, ReplyId, &[&[u8]]);
            restart_blocked(ConnId);
            set_on_node(Vec<(String, String)>);
            on_settings_changed(&SharedSettings);
            on_authority_changed(Authority);
        }
    }
}
