//! A node's persistent cluster membership. Static clusters do not use it.
//!
//! ```text
//! cluster.map   magic u64 │ check u64 of what follows │ node varint │ certificate │ key
//!               │ the cluster map
//! ```
//!
//! While this file exists, the node belongs to that cluster regardless of its settings, though its
//! name and address may change. The file is private, since it holds the node's key and the
//! cluster's secrets.

use crate::error::ServeError;
use crate::identity_files::{self, CLUSTER_MAP};
use crate::tls::NodeCredentials;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::hash::hash64;
use quorate_base::ids::NodeId;
use quorate_cluster::ClusterMap;
use std::path::Path;

const MAGIC: u64 = u64::from_le_bytes(*b"QCLUSTER");

/// The contents of `cluster.map`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterMembership {
    /// This node.
    pub(crate) node: NodeId,
    /// This node's certificate and key.
    pub(crate) pass: NodeCredentials,
    /// The newest known cluster map.
    pub(crate) map: ClusterMap,
}

impl ClusterMembership {
    /// Reads the file; `None` if it does not exist.
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>, ServeError> {
        let Some(bytes) = identity_files::read(dir, CLUSTER_MAP)? else { return Ok(None) };
        let path = dir.join(CLUSTER_MAP);
        let reason = "the file is corrupt or was written by a newer release".to_owned();
        Self::decode(&bytes).map(Some).ok_or(ServeError::Identity { path, reason })
    }

    /// Writes the file atomically and durably.
    pub(crate) fn write(&self, dir: &Path) -> std::io::Result<()> {
        identity_files::write(dir, CLUSTER_MAP, &self.encode())
    }

    /// False if the node was removed.
    pub(crate) fn is_member(&self) -> bool {
        self.map.nodes.contains_key(&self.node)
    }

    fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        put_varint(&mut body, self.node);
        put_bytes(&mut body, &self.pass.certificate);
        put_bytes(&mut body, &self.pass.key);
        body.extend(self.map.encode());
        [&MAGIC.to_le_bytes()[..], &hash64(MAGIC, &body).to_le_bytes(), &body].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let is_sound = reader.u64()? == MAGIC && reader.u64()? == hash64(MAGIC, reader.rest());
        let node = reader.varint().filter(|_| is_sound)?;
        let (certificate, key) = (reader.bytes()?.to_vec(), reader.bytes()?.to_vec());
        let pass = NodeCredentials { certificate, key };
        Some(Self { node, pass, map: ClusterMap::decode(reader.rest())? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_cluster::Space;

    #[test]
    fn it_outlives_the_process_and_damage_is_seen() {
        let dir = tempfile::TempDir::new().unwrap();
        assert!(ClusterMembership::read(dir.path()).unwrap().is_none());
        let space = Space { shards: 1, replicas: 3, ..Space::default() };
        let map = ClusterMap { version: 3, spaces: vec![space], ..ClusterMap::default() };
        let pass = NodeCredentials { certificate: vec![1], key: vec![2, 3] };
        let belongs = ClusterMembership { node: 2, pass, map };
        belongs.write(dir.path()).unwrap();
        assert_eq!(ClusterMembership::read(dir.path()).unwrap(), Some(belongs));
        let path = dir.path().join(CLUSTER_MAP);
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(ClusterMembership::read(dir.path()).is_err());
    }
}
