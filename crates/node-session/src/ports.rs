//! What the optional client ports offer, and how their errors differ.

use crate::conn::Conn;
use quorate_cluster::ports::Port;
use quorate_data::parse::is_word;
use quorate_protocol::replies;
use quorate_resp::ErrorCode;

/// Subscriptions of a client of the Sentinel port, which may need no password.
/// At the bound: further ones get an error.
pub(crate) const SENTINEL_SUBSCRIPTIONS_MAX: usize = 64;

const SENTINEL_COMMANDS: &str = "auth command echo hello info ping psubscribe punsubscribe quit reset role sentinel subscribe unsubscribe";

/// Whether the kind of server that a port imitates knows a command.
#[inline]
pub(crate) fn offers(port: Port, args: &[&[u8]]) -> bool {
    let is_any = |word, names: &str| names.split(' ').any(|name| is_word(word, name));
    match (port, args) {
        (Port::Main, _) => true,
        (Port::Sentinel, [name, sub, ..]) if is_word(name, "client") => {
            is_any(sub, "getname id info setinfo setname")
        }
        (Port::Sentinel, _) => is_any(args[0], SENTINEL_COMMANDS),
        (Port::Standalone | Port::Cluster, _) => !is_word(args[0], "sentinel"),
    }
}

/// Turns a shard's reply into the one that the port's clients act on.
#[inline]
pub(crate) fn translate(conn: &Conn, reply: Vec<u8>) -> Vec<u8> {
    if conn.port != Port::Cluster {
        reply
    } else if ErrorCode::NoQuorum.matches(&reply) {
        [b"-CLUSTERDOWN", &reply[b"-NOQUORUM".len()..]].concat()
    } else if conn.last_sub == Some(("function", "delete"))
        && reply == replies::error(quorate_cluster::libraries::NOT_FOUND)
    {
        // The client sends it to every master, and the first has deleted the library for all.
        b"+OK\r\n".to_vec()
    } else {
        reply
    }
}
