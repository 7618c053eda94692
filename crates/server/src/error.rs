//! Errors of starting a node and of preparing its data directory.

use quorate_client::certificates::TlsError;
use quorate_drivers::start::StartError;
use quorate_storage::journal::JournalError;
use quorate_storage::store::StoreError;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The error of this crate's public functions. Its message says what failed and what to do.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct Error(#[from] ServeError);

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error("{0}")]
    Config(String),
    #[error("cannot listen on {address}: {source}; {}", listen_hint(source))]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error(
        "cannot wait for other nodes on {address}: {source}; give an address of this machine \
             that no other process listens on with --peer-listen ADDR:PORT"
    )]
    ListenPeers { address: String, source: std::io::Error },
    #[error(
        "cannot serve HTTP on {address}: {source}; give an address of this machine that no other \
             process listens on with --http ADDR:PORT, or leave it out"
    )]
    ListenHttp { address: SocketAddr, source: std::io::Error },
    #[error("cannot {doing} {}: {source}; check its permissions and the disk, or choose another \
             directory with --data", path.display())]
    DataDir { doing: &'static str, path: PathBuf, source: std::io::Error },
    #[error("another process uses the data directory {}; stop it first, or choose another \
             directory with --data", .0.display())]
    Locked(PathBuf),
    #[error("a backup is being restored into {}, or that was interrupted: repeat `quorate restore` with \
             the same --data, which begins anew", .0.display())]
    Restoring(PathBuf),
    #[error("{} is in the way: a backup is restored into an empty directory, or one that is created. \
             Choose another with --data", .0.display())]
    NotEmpty(PathBuf),
    #[error("the backup cannot be restored: {0}")]
    Backup(String),
    #[error("{} is missing, but there is data beside it; restore that file, or choose an empty \
             directory with --data", .0.display())]
    NoIdentity(PathBuf),
    #[error("invalid {}: {reason}; restore it from a backup", path.display())]
    Identity { path: PathBuf, reason: String },
    #[error("{} was written in format {found}, and this version knows format {known}; use the \
             version that wrote it", path.display())]
    Format { path: PathBuf, found: u32, known: u32 },
    #[error("{} is not empty; start without --replace if nothing is lost, or move it away first: \
             with --replace a node begins anew, and gets everything from the other nodes", .0.display())]
    NotLost(PathBuf),
    #[error("the data directory {} is another's: {reason}", path.display())]
    Cluster { path: PathBuf, reason: String },
    #[error("cannot join the cluster of the node at {address}: {reason}")]
    Join { address: String, reason: String },
    #[error("{} is missing, and no other node has what it held; restore the data directory from a \
             backup", .0.display())]
    NoJournal(PathBuf),
    #[error("the space {space} is {} the data directory ({}) and {} the configuration; keys would \
             be lost from sight. Start with the spaces that the data was written with, or with \
             another directory", if *stored { "in" } else { "not in" }, path.display(),
            if *stored { "not in" } else { "in" })]
    Spaces { path: PathBuf, space: String, stored: bool },
    #[error("the space '{space}' is {stored} in the data directory ({}), and {wanted} in the \
             configuration; a space keeps its consistency, because its clients count on it. Set \
             consistency = \"{stored}\" for it. To change it, start another directory with the new \
             setting, and copy the keys there with `quorate backup` and `quorate restore --into`",
            path.display())]
    Consistency { path: PathBuf, space: String, stored: &'static str, wanted: &'static str },
    #[error("{0}")]
    Store(#[from] StoreError),
    #[error("{0}")]
    Journal(#[from] JournalError),
    #[error("{0}")]
    Start(#[from] StartError),
    #[error("a shard cannot be recovered: {0}")]
    Replay(#[from] quorate_data::keyspace::effects::ReplayError),
    #[error("{0}")]
    Tls(#[from] TlsError),
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

fn listen_hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            "another server uses that port: stop it, or choose another with --listen ADDR:PORT"
        }
        std::io::ErrorKind::PermissionDenied => "choose a port above 1023 with --listen ADDR:PORT",
        _ => "give an address of this machine with --listen ADDR:PORT",
    }
}
