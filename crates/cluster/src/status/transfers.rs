//! The part of a status report on data that enters or leaves: migrations and backups of strict spaces.

use quorate_base::Millis;
use serde::{Deserialize, Serialize};

/// What a node knows of such transfers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TransferStatus {
    /// Data has come from Redis, and no cutover has followed.
    pub awaits_cutover: bool,
    /// What replication from Redis has left missing, until a cutover accepts that; otherwise empty.
    pub missing: String,
    /// The Redis replicas that have a snapshot of this node, and receive no later writes.
    pub redis_replicas: usize,
    /// One for each strict space.
    pub backups: Vec<SpaceBackup>,
}

/// The last complete backup of a strict space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SpaceBackup {
    /// The space's name.
    pub space: String,
    /// The backup's time; 0 if none was reported.
    pub until_ms: Millis,
}
