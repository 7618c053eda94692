//! What a worker and the runtime exchange about byzantine spaces.

use crate::request::Args;
use quorate_resp::Proto;
use std::sync::Arc;

/// A byzantine space, as far as a worker knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Its name.
    pub name: String,
    /// The prefix of its keys.
    pub prefix: Vec<u8>,
    /// Whether this node has accepted its charter. If not, the following fields are unknown.
    pub is_hosted: bool,
    /// Whether this node may read all its keys.
    pub may_scan: bool,
    /// This node's highest right on any of its keys: 0 for none, 3 for writing.
    pub access: u64,
    /// The number of replicas.
    pub replicas: usize,
    /// The size limit.
    pub bytes_max: u64,
}

/// A client's command that the runtime executes.
#[derive(Debug)]
pub enum Task {
    /// A request for the space's gateway.
    Request(Arc<Space>, Proto, Request),
    /// `QUORATE BYZANTINE verb name`.
    Admin(Verb, String),
}

/// A request for a byzantine space.
#[derive(Debug, PartialEq, Eq)]
pub enum Request {
    /// One command.
    Command(Args),
    /// One command whose reply comes with a receipt.
    Receipt(Args),
    /// `WATCH` of these keys; the reply is an array of tokens.
    Watch(Args),
    /// A transaction.
    Exec {
        /// Watched keys and their tokens, alternating.
        watched: Vec<Vec<u8>>,
        /// The queued commands.
        commands: Vec<Args>,
    },
}

/// An operation of `quorate space`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Create this node's key unless it exists, and describe it.
    Key,
    /// Describe the key, which must exist.
    Member,
    /// Accept the charter that the operator has put into the space's directory.
    Accept,
    /// Delete the key and data, if the operator has marked the space's directory.
    Forget,
    /// Return the charter.
    Charter,
    /// Return the signed chain of charters.
    History,
    /// Write the data to an RDB file in the space's directory.
    Export,
}
