//! Records and their hashes.
//!
//! A record is stored as JSON. Its hash is the SHA-256 of the compact JSON array
//! `[index, time_ms, previous, event]`, with fields in the order of their declaration. Stored hashes
//! therefore depend on the names and order of all fields: a new field must be omitted when unset.

use crate::{Backup, Cluster, Erasure, KnownCopy, Node, Rule, Signed, State};
use quorate_base::hex::hex;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, SpaceId};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// Records in the residency ledger.
/// At the bound: the oldest tenth expires, which reports show as a gap.
pub const RECORDS_MAX: u64 = 100_000;

/// Each record whose index is a multiple of this is a snapshot, from which a replay can start.
pub(crate) const SNAPSHOT_INTERVAL: u64 = RECORDS_MAX / 10;

/// One link of the chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    /// Its position, from 0.
    pub index: u64,
    /// The Unix time at the node that appended it. It can go backwards.
    pub time_ms: Millis,
    /// The hash of the previous record; empty in record 0.
    pub previous: String,
    /// What happened.
    pub event: Event,
    /// The hash of the other fields, in lower-case hexadecimal.
    pub hash: String,
}

/// The content of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum Event {
    /// The state after all earlier records.
    Snapshot(State),
    /// A node was first seen, or changed its name or region.
    Node(Node),
    /// A node was drained and removed.
    Removed(NodeId),
    /// A node was given up with its data, as in a recovery.
    Forgotten(NodeId),
    /// A rule is new, or has changed.
    Rule(Rule),
    /// A space was dropped, or is no longer strict.
    RuleEnded(SpaceId),
    /// An operator allowed data to leave a rule's regions.
    Release {
        /// The strict space.
        space: SpaceId,
        /// What was allowed.
        what: String,
    },
    /// Every node is to sign this record's hash.
    Request(Reason),
    /// A node's answer to the latest request.
    Statement(Signed),
    /// A backup target was announced.
    Backup(Backup),
    /// The ledger continues in another cluster: a restored backup or a drill.
    Copied(Cluster),
    /// The cluster lost records. The chain continues from the last that survived.
    Lost {
        /// The length of the ledger before the loss.
        length: u64,
        /// Its head at that time.
        head: String,
    },
    /// Data was copied out of its rule, or left on replicas that a recovery gave up.
    Copy(KnownCopy),
    /// An operator declared that a copy no longer exists.
    Erased(Erasure),
}

/// Why statements are requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// A rule became enforced, or an enforced rule changed.
    Enforced,
    /// A day has passed since the last request.
    Daily,
    /// An operator is making a report.
    Report,
}

impl Record {
    /// Returns the stored form.
    pub fn encode(&self) -> Vec<u8> {
        json(self)
    }

    pub(crate) fn computed_hash(&self) -> String {
        let content = json(&(self.index, self.time_ms, &self.previous, &self.event));
        hex(digest(&SHA256, &content).as_ref())
    }
}

/// Returns the index at which a ledger of `length` records begins. It depends on nothing else, so
/// removed records cannot be passed off as expired.
pub fn first_retained(length: u64) -> u64 {
    length.saturating_sub(RECORDS_MAX).next_multiple_of(SNAPSHOT_INTERVAL)
}

pub(crate) fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the ledger's types have no maps and no custom serializers")
}
