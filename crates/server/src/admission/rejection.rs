//! Records that a directory is a copy. The node does not run while the file `REJECTED` exists.

use super::ROUND_PAUSE;
use super::rules::Proof;
use crate::datadir::{REJECTED, write_file};
use crate::error::ServeError;
use crate::lobby::Lobby;
use crate::restart::restart;
use crate::serve::Fatal;
use quorate_base::ids::NodeId;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a peer may report a link with another process of a node; a dead one's breaks sooner.
/// At the bound: the report counts as proof of a copy.
const RIVAL_WAIT: Duration = Duration::from_secs(5);

/// Since when peers have been linked with another process of this node.
#[derive(Default)]
pub(crate) struct Rivals(BTreeMap<NodeId, Instant>);

impl Rivals {
    /// Takes the peers that say so now. Returns how many have said so for [`RIVAL_WAIT`].
    pub(crate) fn note(&mut self, peers: Vec<NodeId>) -> usize {
        let since = |peer| (peer, self.0.get(&peer).copied().unwrap_or_else(Instant::now));
        self.0 = peers.into_iter().map(since).collect();
        self.0.values().filter(|since| since.elapsed() >= RIVAL_WAIT).count()
    }
}

pub(super) fn record(dir: &Path, proof: Proof) -> Result<(), ServeError> {
    let path = dir.join(REJECTED);
    write_file(&path, format!("{proof}\n").as_bytes()).map_err(|source| ServeError::DataDir {
        doing: "write",
        path,
        source,
    })
}

/// Rejects a process that already runs, because it could not reach the cluster when it started.
pub(crate) fn reject_running(dir: &Path) {
    match record(dir, Proof::Links) {
        Ok(()) => restart(&format!("{}, so this one stops serving", Proof::Links)),
        Err(error) => Fatal.stop(&error.to_string()),
    }
}

/// Waits while the directory is rejected. Returns whether it was.
pub(super) fn wait_for_override(dir: &Path, lobby: &Lobby) -> bool {
    let path = dir.join(REJECTED);
    let was_rejected = path.exists();
    while path.exists() {
        lobby.wait(&format!(
            "this process is turned away, because its data directory is a copy: {}. To run it as a \
             separate cluster, stop it and run `quorate drill` on the directory. To let it replace \
             the original, stop that permanently and delete {}",
            std::fs::read_to_string(&path).unwrap_or_default().trim(),
            path.display()
        ));
        std::thread::sleep(ROUND_PAUSE);
    }
    was_rejected
}
