//! The session layer of a node: client connections, from their input to their replies. It calls the
//! server commands above it through [`SessionHost`](host::SessionHost).
//!
//! ```text
//! sessions.rs     the layer's state
//! conn.rs         one connection; clients/ has all of them, their input, replies and limits
//! hello.rs        the arguments of HELLO
//! dispatch.rs     looks a command up, checks it, and decides where it executes
//! routing/        hands a command to the router, in a cluster
//! pipeline/       keeps a connection's commands in order
//! transaction/    MULTI and WATCH
//! databases/      SELECT and SWAPDB
//! users/          logins and rights; definitions.rs changes users, functions and settings
//! notify/         pub/sub, keyspace events, client-side caching
//! wait/, tokens/  WAIT, and the session tokens of eventual spaces
//! byzantine/      hands the requests for byzantine spaces to the runtime
//! ```

#![expect(missing_docs, reason = "only the node's crates use it")]

pub mod byzantine;
pub mod clients;
pub mod conn;
pub mod databases;
pub mod definitions;
pub mod dispatch;
pub mod draining;
pub mod handlers;
pub mod hello;
pub mod host;
pub mod introduction;
pub mod notify;
pub mod pipeline;
mod ports;
pub mod routing;
pub mod sessions;
mod testing;
#[cfg(test)]
mod tests;
pub mod tokens;
pub mod transaction;
pub mod users;
pub mod wait;
pub mod watched_links;
