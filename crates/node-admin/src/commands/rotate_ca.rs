//! `QUORATE CLUSTER ROTATE-CA [STATUS]`. The runtime answers, because it owns keys and links.

use crate::commands::membership::log_request;
use crate::layers::WorkerState;
use quorate_data::parse::is_word;
use quorate_node_session::conn::{Conn, Parked};
use quorate_protocol::event::{Control, Effect};

const STANDALONE: &str = "ERR A standalone node has no certificate authority: there is nothing to \
                          rotate";

const STATIC_CLUSTER: &str = "ERR A cluster started with --peers has no certificate authority of \
                              its own. If its nodes use --peer-cert, replace those files and \
                              restart the nodes one at a time";

pub(crate) fn rotate_ca(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let control = match &args[3..] {
        [] => Control::RotateCa,
        [word] if is_word(word, "status") => Control::RotationStatus { proto: conn.proto },
        _ => return conn.error("ERR Expected QUORATE CLUSTER ROTATE-CA [STATUS]"),
    };
    if !worker.cx.topology.is_dynamic() {
        return conn.error(if worker.cx.topology.in_cluster() {
            STATIC_CLUSTER
        } else {
            STANDALONE
        });
    }
    if control == Control::RotateCa {
        log_request(&mut worker.cx, conn, args);
    }
    let reply_id = conn.output.reserve(0);
    conn.parked = Some(Parked::Reply(reply_id));
    worker.cx.turn.effects.push(Effect::Control { conn: conn.id, reply_id, control });
}
