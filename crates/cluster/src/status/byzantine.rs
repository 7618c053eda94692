//! The part of a status report on byzantine spaces.

use quorate_base::Index;
use serde::{Deserialize, Serialize};

/// A byzantine space as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ByzantineStatus {
    /// The space's name.
    pub name: String,
    /// The prefix of its keys.
    pub prefix: String,
    /// This node's name in the charter. If empty, the node only knows that the prefix is reserved.
    pub member: String,
    /// Why this node's part has stopped or is impaired.
    pub error: Option<String>,
    /// The version of the charter that this node uses.
    pub version: u64,
    /// That charter's fingerprint.
    pub fingerprint: String,
    /// The version that this node's operator has accepted.
    pub accepted_version: u64,
    /// The version that f+1 replicas report as in effect; 0 if unknown.
    pub effective_version: u64,
    /// The replicas that have approved the accepted version, while it is pending.
    pub approvals: Vec<String>,
    /// The number of approvals that this version needs.
    pub approvals_needed: usize,
    /// The number of replicas that a decision needs.
    pub quorum: usize,
    /// Whether this node reaches enough replicas, and its requests are answered.
    pub available: bool,
    /// The replica that proposes first.
    pub leader: Option<String>,
    /// The last executed block.
    pub index: Index,
    /// The number of keys.
    pub keys: u64,
    /// The size of the data.
    pub bytes: u64,
    /// Its limit.
    pub bytes_max: u64,
    /// The replicas, by name.
    pub replicas: Vec<ByzantineReplica>,
    /// The members' rights.
    pub rights: Vec<ByzantineRight>,
    /// The charter's `rules`; 0 from release 0.2.0.
    pub rules: u64,
    /// How far the time of the last block is ahead of this node's clock.
    pub time_ahead_ms: u64,
    /// The replicas that have approved a draft which this node has not accepted.
    pub other_approvals: Vec<String>,
    /// The number of such drafts.
    pub other_drafts: usize,
}

/// A replica of a byzantine space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ByzantineReplica {
    /// Its name in the charter.
    pub name: String,
    /// Where members reach it.
    pub address: String,
    /// One of [`Self::STATES`].
    pub state: String,
    /// The last block that it claims to have executed.
    pub index: Index,
    /// How far its clock is ahead of this node's.
    pub clock_offset_ms: i64,
    /// Its faults that this node has seen since it started.
    pub faults: u64,
    /// What it last did wrong; empty if nothing.
    pub last_fault: String,
}

/// A right in a charter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ByzantineRight {
    /// The member whose clients have it.
    pub gateway: String,
    /// `read`, `append` or `write`.
    pub access: String,
    /// The keys that it covers.
    pub prefix: String,
}

impl ByzantineReplica {
    /// All states. Among equally many reports, the later state wins.
    pub const STATES: [&str; 9] = [
        "ok",
        "behind",
        "fetching",
        "clock-skew",
        "other-charter",
        "down",
        "wrong",
        "lost",
        "damaged",
    ];
}

/// Appends the spaces that are reserved and that this node does not host.
pub(super) fn with_reserved(
    mut spaces: Vec<ByzantineStatus>,
    reserved: &[(String, Vec<u8>)],
) -> Vec<ByzantineStatus> {
    for (name, prefix) in reserved {
        if spaces.iter().all(|space| space.name != *name) {
            let (name, prefix) = (name.clone(), String::from_utf8_lossy(prefix).into_owned());
            spaces.push(ByzantineStatus { name, prefix, ..ByzantineStatus::default() });
        }
    }
    spaces
}
