//! Restarts a node whose volume was rolled back, so that it catches up (`quorate_protocol::process_identity`).
//!
//! The peers cannot tell such a node from a clone that runs while the original is down. So the process
//! sends a random token to the address that the cluster has for the node. A clone never receives it.
//!
//! A node must not catch up while it has a shard's only replica: its peers would then reject its newest
//! directory, the only one with that shard's later writes. Its own cluster map is outdated, so it fetches
//! the current one first. If that keeps it from catching up, it tries again with each newer map.

use super::{CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT, Shared};
use crate::call::{self, Call};
use crate::membership::Request;
use crate::restart::restart;
use crate::serve::Fatal;
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_client::dial::{self, Name};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::{Notify, oneshot};

/// The pause after a token that did not arrive. A name may not resolve to a new pod yet.
const RETRY: Duration = Duration::from_secs(2);

/// How long a process is linked with a majority before a single peer can no longer stop it. Running peers
/// make contact much sooner.
const SETTLING_SECONDS: u32 = 10;

/// How often the directory's cluster map is polled while a newer one is being stored, and how many times.
const STORING: (Duration, u32) = (Duration::from_millis(20), 250);

/// Recognises a connection from this process to itself.
#[derive(Default)]
pub(super) struct Echo {
    awaited: Mutex<Option<[u8; 8]>>,
    arrived: Notify,
}

impl Echo {
    /// Returns an accepted connection, unless it brings the awaited token.
    pub(super) async fn intercept(&self, stream: TcpStream) -> Option<TcpStream> {
        let (Some(token), mut first) = (*self.awaited.lock(), [0; 8]) else { return Some(stream) };
        if stream.peek(&mut first).await.is_err() || first != token {
            return Some(stream);
        }
        self.arrived.notify_waiters();
        None
    }

    /// Succeeds if `address` leads to this process.
    async fn check(&self, address: String, token: [u8; 8]) -> io::Result<()> {
        let (mut name, arrived) = (Name::new(address), self.arrived.notified());
        *self.awaited.lock() = Some(token);
        let mut stream = dial::connect(name.addresses().await?, CONNECT_TIMEOUT).await?;
        stream.write_all(&token).await?;
        Ok(tokio::time::timeout(HANDSHAKE_TIMEOUT, arrived).await?)
    }
}

/// Returns the other nodes.
fn peers(shared: &Shared) -> Vec<NodeId> {
    shared.roster.borrow().keys().copied().filter(|node| *node != shared.own.node).collect()
}

/// Records when this process has worked in a majority.
pub(super) async fn settle(shared: Arc<Shared>) {
    let mut seconds = 0;
    while seconds < SETTLING_SECONDS {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let linked = shared.up.read().len();
        let has_majority = 2 * (linked + 1) > shared.roster.borrow().len();
        seconds = if has_majority { seconds + 1 } else { 0 };
    }
    if let Err(error) = shared.own.known.settle(peers(&shared)) {
        tracing::warn!(%error, "cannot record which nodes are away");
    }
}

/// Hands the cluster maps of `peers` to the membership thread, which stores a newer one. Returns the
/// version that the directory has afterwards, or `None` in a static cluster.
async fn update_map(shared: &Shared, peers: &[NodeId]) -> Option<u64> {
    let (membership, tls) = (shared.own.calls.clone()?, shared.own.tls.clone()?);
    let (me, mut places) = (shared.own.node, Vec::new());
    for peer in peers {
        places.push((*peer, shared.roster.borrow().get(peer).cloned().unwrap_or_default()));
    }
    let update = move || {
        let mut newest = 0;
        for (node, addresses) in places {
            if let Some(map) = addresses.iter().find_map(|it| call::get_map(it, &tls, me)) {
                newest = map.version.max(newest);
                let (call, answer) = (Call::Map { node, map }, oneshot::channel().0);
                membership.send(Request::Call { call, answer }).ok()?;
            }
        }
        let stored = || {
            let (sender, map) = channel();
            membership.send(Request::GetMap(sender)).ok()?;
            Some(map.recv().ok()?.version)
        };
        for _ in (0..STORING.1).take_while(|_| stored() < Some(newest)) {
            std::thread::sleep(STORING.0);
        }
        stored()
    };
    tokio::task::spawn_blocking(update).await.ok()?
}

/// Runs until the process ends, or replaces it.
pub(super) async fn watch(shared: Arc<Shared>) {
    let (me, known) = (shared.own.node, &shared.own.known);
    let is_due = || {
        let nodes = shared.roster.borrow().len();
        known.starts().seems_rolled_back(nodes)
    };
    let refusing_map = if known.is_stuck() { Some(update_map(&shared, &[]).await) } else { None };
    loop {
        shared.rejected.notified().await;
        let address = shared.roster.borrow().get(&me).and_then(|it| it.first().cloned());
        let Some(address) = address.filter(|_| is_due()) else { continue };
        let token = shared.prng.lock().next_u64().to_le_bytes();
        let witnesses = Vec::from_iter(known.starts().witnesses());
        if shared.echo.check(address, token).await.is_ok()
            && Some(update_map(&shared, &witnesses).await) != refusing_map
            && let _handshake = shared.handshake.lock()
            && is_due()
        {
            match known.begin_rollback(peers(&shared)) {
                Ok(()) => restart(
                    "the data directory was rolled back. This node restarts, and its replicas do \
                     not vote until they have caught up",
                ),
                Err(error) => Fatal.stop(&format!(
                    "the data directory was rolled back, which cannot be recorded: {error}"
                )),
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}
