//! Diverts commands on the keys of byzantine spaces to the runtime, which runs those spaces beside
//! the cluster (`quorate_byzantine`).
//!
//! They belong to the database that clients call 0, whatever `SWAPDB` has done, because no other
//! node may redirect a client away from them.
//!
//! ```text
//! spaces.rs    the known spaces, and which one a command uses
//! requests.rs  commands, transactions and receipts
//! keyspace.rs  commands without keys: SCAN, KEYS, FLUSHALL, subscriptions
//! ```

pub mod keyspace;
pub mod requests;
pub mod search;
pub mod spaces;
