//! Sends `QUORATE` commands to one particular node of a cluster.
//!
//! A node's client address may be of no use here: by default it is a loopback address, at which another
//! node or none answers. The node of `--at` then passes commands on with `QUORATE RELAY`.

use crate::args::At;
use crate::connection::{RequestError, ask, command};
use quorate_base::ids::NodeId;
use serde_json::Value;
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The way to a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The client address to connect to.
    pub address: String,
    /// The node itself answered there.
    pub is_direct: bool,
    /// The node's id. It is named whenever possible, since the address may be a load balancer's.
    relayed_to: Option<String>,
}

impl Route {
    /// Leads to whichever node answers at `address`.
    pub fn direct(address: &str) -> Self {
        Self { address: address.into(), is_direct: true, relayed_to: None }
    }

    /// Leads to `node` over a connection that the caller has.
    pub fn relayed(node: NodeId) -> Self {
        Self { relayed_to: Some(node.to_string()), ..Self::default() }
    }

    /// Finds a way to `node`. Its own `address` comes last, since another cluster may answer there.
    pub fn find(at: &At, node: NodeId, address: &str) -> Result<Self, RequestError> {
        Self::through(at, node).or_else(|relay| match check_address(at, node, address) {
            Ok(()) => Ok(Self::direct(address)),
            Err(direct) => {
                Err(RequestError::Connection(format!("{direct}; no node relays to it: {relay}")))
            }
        })
    }

    /// Finds a node of `at` that is `node` or relays to it.
    pub fn through(at: &At, node: NodeId) -> Result<Self, RequestError> {
        let (id, mut failure) = (node.to_string(), RequestError::Connection("no address".into()));
        for address in &at.nodes {
            match command(at, address, &["QUORATE", "RELAY", &id], PROBE_TIMEOUT) {
                Ok(links) => {
                    return Ok(Self {
                        address: address.clone(),
                        is_direct: links == 0,
                        relayed_to: Some(id),
                    });
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Returns the words that stand for `QUORATE` on this route.
    pub fn prefix(&self) -> Vec<&str> {
        self.relayed_to.as_ref().map_or(vec!["QUORATE"], |id| vec!["QUORATE", "RELAY", id])
    }

    /// Sends a subcommand of `QUORATE`.
    pub fn ask(&self, at: &At, words: &[&str], timeout: Duration) -> Result<Value, RequestError> {
        command(at, &self.address, &[&self.prefix(), words].concat(), timeout)
    }
}

/// Returns the id of the node that answers at `address`.
pub fn node_at(at: &At, address: &str) -> Result<NodeId, RequestError> {
    let failed = |why| RequestError::Connection(format!("cannot reach {address}: {why}"));
    Ok(ask(at, address).map_err(failed)?["node"].as_u64().unwrap_or(0))
}

/// Fails unless `node` answers at `address`.
pub fn check_address(at: &At, node: NodeId, address: &str) -> Result<(), RequestError> {
    match node_at(at, address)? {
        found if found == node => Ok(()),
        other => Err(RequestError::Connection(format!(
            "node {other} answers at {address}, the client address of node {node}"
        ))),
    }
}
