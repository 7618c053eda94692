//! Detects peers that return with a lost or copied data directory.
//!
//! A node that lost its directory starts like a new one, so it could vote twice and contradict
//! committed entries. Only its peers can detect that. Each directory has an *incarnation*, sent in
//! every hello, and each node records those of its peers. A peer with a different incarnation is
//! rejected unless it was started with `--replace`. In that case its replicas start as *lost*
//! (`damage.rs`), and its incarnation carries the time of the replacement.
//!
//! A copied directory gives two processes the same incarnation. `quorate_protocol::process_identity`
//! uses the state kept here to decide which one is the node.
//!
//! ```text
//! peers.json    the incarnation of each other node, as of the last link with it
//! starts.json   the starts of this directory, and the last known process of each peer
//! ```
//!
//! Invariant: a peer's identity and this node's start are durable before any message from that peer
//! is handled.

use crate::datadir::milliseconds_since_1970;
use crate::error::ServeError;
use crate::identity_files::{self, PEERS, STARTS};
use parking_lot::{Mutex, MutexGuard};
use quorate_base::ids::NodeId;
use quorate_client::os::random;
use quorate_protocol::peer_session::Incarnation;
use quorate_protocol::process_identity::{
    Greeted, Greeting, Process, Rollback, Starts, TurnedAway, new_start,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The peers' incarnations and processes.
pub(crate) struct Known {
    dir: PathBuf,
    nodes: Mutex<BTreeMap<NodeId, Incarnation>>,
    starts: Mutex<Starts>,
    /// The directory was rolled back, and this start could not make up for it.
    is_stuck: bool,
    /// That rollback, until the directory has worked in a majority.
    rollback: Mutex<Option<Rollback>>,
}

/// The contents of `starts.json`.
#[derive(Default, Deserialize, Serialize)]
struct StartsFile {
    /// This directory's starts, oldest first.
    own: Vec<u64>,
    met: Vec<KnownPeer>,
    /// The directory was rolled back, and its replicas are not yet recorded as lost.
    #[serde(default)]
    rolled_back: bool,
    /// The peers that it has not met since.
    #[serde(default)]
    unmet: Vec<NodeId>,
    /// The latest start that those peers may name.
    #[serde(default)]
    last_forgotten: u64,
    /// The peers that it has not met since it worked in a majority without them.
    #[serde(default)]
    missed: Vec<(NodeId, u64)>,
    /// The peers that it has found rolled back.
    #[serde(default)]
    forked: Vec<NodeId>,
}

/// A peer in `starts.json`.
#[derive(Deserialize, Serialize)]
struct KnownPeer {
    node: NodeId,
    directory: u64,
    start: u64,
}

/// A peer in `peers.json`.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    node: NodeId,
    incarnation: u64,
    replaced_at: u64,
}

impl Known {
    /// Checks that both files can be read.
    pub(crate) fn check(dir: &Path) -> Result<(), ServeError> {
        read::<Vec<Entry>>(dir, PEERS)?;
        read::<StartsFile>(dir, STARTS).map(drop)
    }

    /// Loads both files and records a new start. `directory` is the directory's id.
    pub(crate) fn open(dir: &Path, directory: u64) -> Result<Self, ServeError> {
        let entries: Vec<Entry> = read(dir, PEERS)?;
        let nodes = entries.into_iter().map(|entry| {
            let Entry { node, incarnation: id, replaced_at } = entry;
            (node, Incarnation { id, replaced_at })
        });
        let mut file: StartsFile = read(dir, STARTS)?;
        if file.own.is_empty() {
            file.own.push(directory);
        }
        let met =
            |met: KnownPeer| (met.node, Process { directory: met.directory, start: met.start });
        let met = file.met.into_iter().map(met).collect();
        let start = new_start(milliseconds_since_1970(), random().map_err(ServeError::Thread)?);
        let mut made_up = Rollback { unmet: file.unmet, last_start: file.last_forgotten };
        let start = made_up.raise(start, file.own[file.own.len() - 1]);
        let rollback = file.rolled_back.then(|| std::mem::take(&mut made_up));
        let with_peers = |it: Starts| {
            it.with_made_up(made_up.clone())
                .with_missed(file.missed.clone())
                .with_forked(file.forked.clone())
        };
        let mut starts = with_peers(Starts::begin(start, file.own, met));
        if let Err(source) = StartsFile::of(&starts, rollback.clone()).write(dir) {
            if !is_full(&source) {
                let path = dir.to_owned();
                return Err(ServeError::DataDir { doing: "write to", path, source });
            }
            // Reuse the previous start id: peers must not see one that is not on disk.
            let mut own = starts.own().to_vec();
            own.pop();
            let last = own.pop().expect("a directory has a first start");
            starts = with_peers(Starts::begin(last, own, starts.met().clone()));
        }
        let (nodes, starts) = (Mutex::new(nodes.collect()), Mutex::new(starts));
        Ok(Self {
            dir: dir.to_owned(),
            nodes,
            starts,
            is_stuck: file.rolled_back,
            rollback: rollback.into(),
        })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn starts(&self) -> MutexGuard<'_, Starts> {
        self.starts.lock()
    }

    /// Whether this start could not make up for a rollback, because the node has a shard's only replica.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    /// Passes a message batch to a handshake, and stores what that finds out about a rejected peer.
    pub(crate) fn greet(
        &self,
        greeting: &mut Greeting,
        message_batch: &[u8],
    ) -> Result<Greeted, TurnedAway> {
        let mut starts = self.starts.lock();
        let before = starts.forked().count();
        let greeted = greeting.take(&mut starts, message_batch);
        if starts.forked().count() > before
            && let Err(error) =
                StartsFile::of(&starts, self.rollback.lock().clone()).write(&self.dir)
        {
            tracing::warn!(%error, "cannot record that a node was rolled back");
        }
        greeted
    }

    /// Records that this process has worked in a majority.
    pub(crate) fn settle(&self, peers: Vec<NodeId>) -> std::io::Result<()> {
        let mut starts = self.starts.lock();
        if starts.settle(peers.into_iter()) | self.rollback.lock().take().is_some() {
            StartsFile::of(&starts, None).write(&self.dir)
        } else {
            Ok(())
        }
    }

    /// Durably records a rollback for the next start, which must follow at once.
    pub(crate) fn begin_rollback(&self, peers: Vec<NodeId>) -> std::io::Result<()> {
        let starts = self.starts.lock();
        let rollback = starts.rollback(milliseconds_since_1970(), peers);
        StartsFile::of(&starts, Some(rollback)).write(&self.dir)
    }

    /// Durably records a peer's process before its link comes up.
    pub(crate) fn meet(&self, node: NodeId, process: Process) -> std::io::Result<()> {
        let mut current = self.starts.lock();
        let mut starts = current.clone();
        if starts.meet(node, process) {
            match StartsFile::of(&starts, self.rollback.lock().clone()).write(&self.dir) {
                // A full disk is tolerable: the stored start is an earlier one of the same
                // directory.
                Err(error) if !is_full(&error) => return Err(error),
                _ => *current = starts,
            }
        }
        Ok(())
    }

    /// Records that a link is up.
    pub(crate) fn on_up(&self, node: NodeId, process: Process) {
        self.starts.lock().on_up(node, Some(process));
    }

    pub(crate) fn on_down(&self, node: NodeId) {
        self.starts.lock().on_down(node);
    }

    /// Handles a batch that lists a peer's links. Returns false for any other batch.
    pub(crate) fn take_company(&self, from: NodeId, message_batch: &[u8]) -> bool {
        self.starts.lock().take_company(from, message_batch)
    }

    /// Whether `node` may connect with this incarnation.
    pub(crate) fn accepts(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let nodes = self.nodes.lock();
        nodes.get(&node).is_none_or(|known| incarnation.may_follow(*known))
    }

    /// Durably records an accepted incarnation.
    pub(crate) fn note(&self, node: NodeId, incarnation: Incarnation) -> std::io::Result<()> {
        let before = self.nodes.lock().get(&node).copied();
        if before == Some(incarnation) {
            return Ok(());
        }
        let mut nodes = self.nodes.lock().clone();
        nodes.insert(node, incarnation);
        let entry = |(&node, of): (&NodeId, &Incarnation)| Entry {
            node,
            incarnation: of.id,
            replaced_at: of.replaced_at,
        };
        let entries: Vec<Entry> = nodes.iter().map(entry).collect();
        let text = serde_json::to_vec_pretty(&entries).expect("plain values become JSON");
        identity_files::write(&self.dir, PEERS, &text)?;
        *self.nodes.lock() = nodes;
        if before.is_some() {
            tracing::warn!("node {node} lost its data and was replaced");
        }
        Ok(())
    }
}

/// Whether the directory's replicas must start as lost ([`Known::begin_rollback`]).
pub(crate) fn is_rolled_back(dir: &Path) -> Result<bool, ServeError> {
    Ok(read::<StartsFile>(dir, STARTS)?.rolled_back)
}

/// Records that the loss of a rolled-back directory's replicas is durable.
pub(crate) fn end_rollback(dir: &Path) -> Result<(), ServeError> {
    let file = StartsFile { rolled_back: false, ..read(dir, STARTS)? };
    let failed = |source| ServeError::DataDir { doing: "write to", path: dir.to_owned(), source };
    file.write(dir).map_err(failed)
}

/// Reads a JSON file, or returns the default if it is missing.
fn read<T: Default + DeserializeOwned>(dir: &Path, name: &str) -> Result<T, ServeError> {
    let Some(bytes) = identity_files::read(dir, name)? else { return Ok(T::default()) };
    serde_json::from_slice(&bytes)
        .map_err(|error| ServeError::Identity { path: dir.join(name), reason: error.to_string() })
}

/// Returns the last two recorded starts; 0 where there was none.
pub(crate) fn last_starts(dir: &Path, directory: u64) -> Result<[u64; 2], ServeError> {
    let file: StartsFile = read(dir, STARTS)?;
    // The list begins with the directory's id.
    Ok(file.own.into_iter().filter(|it| *it != directory).fold([0; 2], |last, it| [last[1], it]))
}

fn is_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

impl StartsFile {
    fn of(starts: &Starts, rollback: Option<Rollback>) -> Self {
        let met = |(&node, process): (&NodeId, &Process)| KnownPeer {
            node,
            directory: process.directory,
            start: process.start,
        };
        let (met, rolled_back) = (starts.met().iter().map(met).collect(), rollback.is_some());
        let Rollback { unmet, last_start } = rollback.unwrap_or_else(|| starts.made_up());
        Self {
            own: starts.own().to_vec(),
            met,
            rolled_back,
            unmet,
            last_forgotten: last_start,
            missed: starts.missed().collect(),
            forked: starts.forked().collect(),
        }
    }

    fn write(&self, dir: &Path) -> std::io::Result<()> {
        let text = serde_json::to_vec(self).expect("plain values become JSON");
        identity_files::write(dir, STARTS, &text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_noted_outlives_the_process() {
        let dir = tempfile::TempDir::new().unwrap();
        let known = Known::open(dir.path(), 1).unwrap();
        let (first, wiped) =
            (Incarnation { id: 1, replaced_at: 0 }, Incarnation { id: 2, replaced_at: 0 });
        assert!(known.accepts(3, first) && known.accepts(3, wiped));
        known.note(3, first).unwrap();
        let known = Known::open(dir.path(), 1).unwrap();
        assert!(known.accepts(3, first) && !known.accepts(3, wiped) && known.accepts(2, wiped));
        let replaced = Incarnation { id: 2, replaced_at: 9 };
        assert!(known.accepts(3, replaced));
        known.note(3, replaced).unwrap();
        let known = Known::open(dir.path(), 1).unwrap();
        assert!(known.accepts(3, replaced) && !known.accepts(3, first));
        std::fs::write(dir.path().join(PEERS), "[").unwrap();
        assert!(Known::open(dir.path(), 1).is_err());
    }

    #[test]
    fn a_rollback_that_a_start_cannot_make_up_for_stays_on_record() {
        let dir = tempfile::TempDir::new().unwrap();
        Known::open(dir.path(), 1).unwrap().begin_rollback(vec![2]).unwrap();
        let known = Known::open(dir.path(), 1).unwrap();
        known.meet(3, Process { directory: 5, start: 6 }).unwrap();
        assert!(known.is_stuck() && is_rolled_back(dir.path()).unwrap());
        assert_eq!(read::<StartsFile>(dir.path(), STARTS).unwrap().unmet, [2]);
        known.settle(vec![3]).unwrap();
        assert!(!is_rolled_back(dir.path()).unwrap());
    }

    #[test]
    fn a_directory_remembers_its_starts_and_whom_it_met() {
        let dir = tempfile::TempDir::new().unwrap();
        let known = Known::open(dir.path(), 1).unwrap();
        let first = known.starts().own().to_vec();
        let other = Process { directory: 2, start: 22 };
        known.meet(2, other).unwrap();
        let known = Known::open(dir.path(), 1).unwrap();
        let starts = known.starts();
        assert_eq!((first[0], first.len(), starts.own().len()), (1, 2, 3));
        assert_eq!(starts.own()[..2], first);
        assert_eq!(starts.met().iter().collect::<Vec<_>>(), [(&2, &other)]);
    }
}
