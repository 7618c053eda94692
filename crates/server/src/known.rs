//! What a node knows of the others' memories, so that none comes back without and is believed.
//!
//! A node whose data directory was lost starts like one that never ran: it would vote again where
//! it has voted, and take part in agreeing on what contradicts what it helped to agree on. It
//! cannot know; the others can. Each directory has an *incarnation*, said in each hello, and each
//! node notes the one of every node that it was ever linked with. A node with another incarnation
//! is turned away, unless it was started with `--replace`: then all its replicas begin as *lost*
//! (`damage.rs`), and its incarnation says so and since when.
//!
//! A directory may also be copied, so that two processes run with the same incarnation. Which of them
//! is the node `quorate_node::process_identity` tells from what is kept here.
//!
//! ```text
//! peers.json    the incarnation of each other node, as of the last link with it
//! starts.json   the starts of this directory, and as which process each other node was last met
//! ```
//!
//! Invariant: what is told of a node, and of this one's start, is noted durably before anything from
//! that node is listened to.

use crate::datadir::write_file;
use crate::error::ServeError;
use quorate_base::ids::NodeId;
use quorate_client::os::random;
use quorate_node::peer_session::Incarnation;
use quorate_node::process_identity::{Process, Starts};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const PEERS: &str = "peers.json";
const STARTS: &str = "starts.json";

/// The other nodes' incarnations, and whose processes are which.
pub(crate) struct Known {
    dir: PathBuf,
    nodes: RefCell<BTreeMap<NodeId, Incarnation>>,
    starts: RefCell<Starts>,
}

/// What `starts.json` says.
#[derive(Default, Deserialize, Serialize)]
struct StartsFile {
    /// Of this directory, the oldest first.
    own: Vec<u64>,
    met: Vec<Met>,
}

/// A node as `starts.json` has it.
#[derive(Deserialize, Serialize)]
struct Met {
    node: NodeId,
    directory: u64,
    start: u64,
}

/// A node as `peers.json` has it.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    node: NodeId,
    incarnation: u64,
    replaced_at: u64,
}

impl Known {
    /// Reads what is noted, and begins another start of this directory, which is called so.
    pub(crate) fn open(dir: &Path, directory: u64) -> Result<Self, ServeError> {
        let entries: Vec<Entry> = read(&dir.join(PEERS))?;
        let nodes = entries.into_iter().map(|entry| {
            let Entry { node, incarnation: id, replaced_at } = entry;
            (node, Incarnation { id, replaced_at })
        });
        let mut file: StartsFile = read(&dir.join(STARTS))?;
        if file.own.is_empty() {
            file.own.push(directory);
        }
        let met = |met: Met| (met.node, Process { directory: met.directory, start: met.start });
        let met = file.met.into_iter().map(met).collect();
        let start = random().map_err(ServeError::Thread)?;
        let mut starts = Starts::begin(start, file.own, met);
        if let Err(source) = write_starts(dir, &starts) {
            if !is_full(&source) {
                let path = dir.to_owned();
                return Err(ServeError::DataDir { doing: "write to", path, source });
            }
            // Others must not meet a process that a later one does not remember: it is the last again.
            let mut own = starts.own().to_vec();
            own.pop();
            let last = own.pop().expect("a directory has a first start");
            starts = Starts::begin(last, own, starts.met().clone());
        }
        let (nodes, starts) = (RefCell::new(nodes.collect()), RefCell::new(starts));
        Ok(Self { dir: dir.to_owned(), nodes, starts })
    }

    /// Which processes the nodes are.
    pub(crate) fn starts(&self) -> Ref<'_, Starts> {
        self.starts.borrow()
    }

    /// Notes as which process a node is about to be linked, durably.
    pub(crate) fn meet(&self, node: NodeId, process: Process) -> std::io::Result<()> {
        let mut starts = self.starts.borrow().clone();
        if starts.meet(node, process) {
            match write_starts(&self.dir, &starts) {
                // The one from before is an earlier one of that directory, so it will do.
                Err(error) if !is_full(&error) => return Err(error),
                _ => *self.starts.borrow_mut() = starts,
            }
        }
        Ok(())
    }

    /// A node is linked from now on; `None` for one that does not say as which process.
    pub(crate) fn on_up(&self, node: NodeId, process: Option<Process>) {
        self.starts.borrow_mut().on_up(node, process);
    }

    /// It is not any more.
    pub(crate) fn on_down(&self, node: NodeId) {
        self.starts.borrow_mut().on_down(node);
    }

    /// Takes a message batch that tells with whom a node is linked; false if it is something else.
    pub(crate) fn take_company(&self, from: NodeId, message_batch: &[u8]) -> bool {
        self.starts.borrow_mut().take_company(from, message_batch)
    }

    /// Whether a node may come as this incarnation.
    pub(crate) fn accepts(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let nodes = self.nodes.borrow();
        nodes.get(&node).is_none_or(|known| incarnation.may_follow(*known))
    }

    /// Notes an incarnation that is accepted, durably.
    pub(crate) fn note(&self, node: NodeId, incarnation: Incarnation) -> std::io::Result<()> {
        let before = self.nodes.borrow().get(&node).copied();
        if before == Some(incarnation) {
            return Ok(());
        }
        let mut nodes = self.nodes.borrow().clone();
        nodes.insert(node, incarnation);
        let entry = |(&node, of): (&NodeId, &Incarnation)| Entry {
            node,
            incarnation: of.id,
            replaced_at: of.replaced_at,
        };
        let entries: Vec<Entry> = nodes.iter().map(entry).collect();
        let text = serde_json::to_vec_pretty(&entries).expect("plain values become JSON");
        write_file(&self.dir.join(PEERS), &text)?;
        *self.nodes.borrow_mut() = nodes;
        if before.is_some() {
            tracing::warn!("node {node} lost its data and was replaced");
        }
        Ok(())
    }
}

/// What a file says; what is empty, if there is none.
fn read<T: Default + DeserializeOwned>(path: &Path) -> Result<T, ServeError> {
    match std::fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| ServeError::Identity {
            path: path.to_owned(),
            reason: error.to_string(),
        }),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        Err(source) => Err(ServeError::DataDir { doing: "read", path: path.to_owned(), source }),
    }
}

fn is_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

fn write_starts(dir: &Path, starts: &Starts) -> std::io::Result<()> {
    let met = |(&node, process): (&NodeId, &Process)| Met {
        node,
        directory: process.directory,
        start: process.start,
    };
    let met = starts.met().iter().map(met).collect();
    let file = StartsFile { own: starts.own().to_vec(), met };
    write_file(&dir.join(STARTS), &serde_json::to_vec(&file).expect("plain values become JSON"))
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
