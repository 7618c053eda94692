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
        "cannot listen for peers on {address}: {source}; choose a free local address with \
         --peer-listen ADDR:PORT"
    )]
    ListenPeers { address: String, source: std::io::Error },
    #[error(
        "cannot serve HTTP on {address}: {source}; choose a free local address with --http \
         ADDR:PORT, or omit the flag"
    )]
    ListenHttp { address: SocketAddr, source: std::io::Error },
    #[error("cannot {doing} {}: {source}; check its permissions and the disk, or choose another \
             directory with --data", path.display())]
    DataDir { doing: &'static str, path: PathBuf, source: std::io::Error },
    #[error("another process uses the data directory {}; stop it first, or choose another \
             directory with --data", .0.display())]
    Locked(PathBuf),
    #[error("a restore into {} is running or was interrupted; to start it over, repeat `quorate \
         restore` with the same --data", .0.display())]
    Restoring(PathBuf),
    #[error("the directory is not empty (found {}): a restore needs an empty or new one. \
             Choose another with --data, or with --salvage for a salvage", .0.display())]
    NotEmpty(PathBuf),
    #[error("the backup cannot be restored: {0}")]
    Backup(String),
    #[error("{} is missing, but the directory contains data; restore that file, or choose an \
         empty directory with --data", .0.display())]
    NoIdentity(PathBuf),
    #[error("invalid {}: {reason}; restore the directory from a backup or, in a cluster, replace \
         the node", path.display())]
    Identity { path: PathBuf, reason: String },
    #[error("{} was written in format {found}, but this version supports format {known}; use \
         the version that wrote it", path.display())]
    Format { path: PathBuf, found: u32, known: u32 },
    #[error("{} is not empty, but --replace rebuilds a node from an empty directory; move it \
         away first, or start without --replace if no data was lost", .0.display())]
    NotLost(PathBuf),
    #[error("cannot use the data directory {}: {reason}", path.display())]
    Cluster { path: PathBuf, reason: String },
    #[error("cannot join the cluster of the node at {address}: {reason}")]
    Join { address: String, reason: String },
    #[error("{} is missing, and no other node has its data; restore the data directory from a backup, \
         or keep its tables with `quorate check DIR --salvage NEW_DIR`", .0.display())]
    NoJournal(PathBuf),
    #[error("{damage}: {why}. Nothing was changed. `quorate check {}` lists what is lost, and \
         with --salvage keeps the rest. Or keep a copy of the directory, and restore a backup", dir.display())]
    Damaged { damage: String, why: StartError, dir: PathBuf },
    #[error("the space {space} is {} the data directory ({}) and {} the configuration, so keys \
         would become inaccessible. Start with the spaces that the data was written with, or \
         with another directory", if *stored { "in" } else { "not in" }, path.display(),
            if *stored { "not in" } else { "in" })]
    Spaces { path: PathBuf, space: String, stored: bool },
    #[error("the space '{space}' is {stored} in the data directory ({}), and {wanted} in the \
         configuration; a space's consistency cannot change. Set consistency = \"{stored}\" for \
         it, or start another directory with the new setting and copy the keys there with \
         `quorate backup` and `quorate restore --into`",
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
