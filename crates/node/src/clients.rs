//! Clients of a worker, and their commands until they execute.
//!
//! ```text
//! registry.rs     all clients of a worker   job.rs      commands that cannot execute at once
//! conn.rs         a connection              output.rs   its replies in order, held until committed
//! acquire.rs      commands over several shards, and shards of other workers
//! blocked.rs      commands that wait for a key
//! departures.rs   clients that left during such a command
//! transaction.rs  MULTI and WATCH
//! databases.rs    SELECT                    wait.rs   WAIT
//! fanout.rs       commands over the whole keyspace; scan.rs: SCAN
//! long_input.rs   very long commands        unread.rs   output buffer limits
//! key_names.rs    reserved names            memory.rs   the budget for client state
//! swap.rs         SWAPDB in a cluster       waiters.rs  which blocked command is woken
//! timed.rs        how long clients wait for their replies
//! ```

pub(crate) mod client_jobs;
pub(crate) mod conn;
pub(crate) mod databases;
pub(crate) mod distributed;
pub(crate) mod fanout_commands;
pub(crate) mod in_flight;
pub(crate) mod interruptions;
pub(crate) mod long_input;
pub(crate) mod memory;
pub(crate) mod pipeline;
pub(crate) mod redirects;
pub(crate) mod registry;
pub(crate) mod routing;
pub(crate) mod script_routing;
pub(crate) mod shared_settings;
pub(crate) mod staleness;
pub(crate) mod swap;
pub(crate) mod timed;
pub(crate) mod tokens;
pub(crate) mod transaction;
pub(crate) mod unread;
pub(crate) mod wait;
