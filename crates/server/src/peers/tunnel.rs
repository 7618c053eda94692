//! Carries a link through a third node while its ends cannot reach each other.
//!
//! ```text
//! dialler ── OPEN dialler │ peer ──▶ carrier ── THROUGH carrier │ peer ──▶ peer
//!         ◀════════════ the usual TLS handshake and session ════════════▶
//!
//! preface   "Y" │ kind u8 │ cluster u64 │ node u64 │ peer u64
//! ```
//!
//! The carrier only copies bytes, so the ends authenticate each other and it cannot read TLS traffic. To
//! the workers a change of route is a new session, after which they resend in order and under the same
//! request ids. The dialler keeps trying the direct route, whose session replaces the tunnel's.

use super::session::{Broken, Session};
use super::{CONNECT_TIMEOUT, Counted, HANDSHAKE_TIMEOUT, Name, Shared, Wire, dial};
use quorate_base::codec::Reader;
use quorate_base::ids::NodeId;
use quorate_cluster::ClusterMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// No TLS record, link, probe or knock begins like this.
const MAGIC: u8 = b'Y';
const OPEN: u8 = 1;
const THROUGH: u8 = 2;
const PREFACE_BYTES: usize = 26;

/// Tunnels that one node carries.
/// At the bound: it refuses more, and the dialler tries another node.
const CARRIED_MAX: usize = 256;

const BUFFER_BYTES: usize = 64 << 10;

/// How often a carrier checks that it may still carry a tunnel.
const CHECK_PAUSE: Duration = Duration::from_millis(100);

/// Which tunnels this node takes part in.
#[derive(Default)]
pub(crate) enum Policy {
    #[default]
    None,
    /// A static cluster has no residency rules.
    Any,
    Of(Box<ClusterMap>),
}

impl Shared {
    pub(super) fn admits_tunnel(&self, ends: [NodeId; 2], carrier: NodeId) -> bool {
        match &*self.tunnel_policy.borrow() {
            Policy::None => false,
            Policy::Any => true,
            Policy::Of(map) => map.admits_tunnel(ends, carrier),
        }
    }

    pub(super) fn is_direct(&self, node: NodeId) -> bool {
        self.up.read().contains_key(&node) && self.observed.link(node).through.is_none()
    }

    /// Returns the nodes that could carry a link to `peer`, the nearest first.
    pub(super) fn carriers(&self, peer: NodeId) -> Vec<NodeId> {
        let mut nodes = Vec::from_iter(self.own.known.starts().linked_with(peer));
        nodes.retain(|it| self.is_direct(*it) && self.admits_tunnel([self.own.node, peer], *it));
        nodes.sort_by_cached_key(|it| self.observed.link(*it).round_trip_us);
        nodes
    }

    /// Runs one session with `peer`, through the first of `carriers` that works.
    pub(super) async fn tunnel(self: Arc<Self>, peer: NodeId, carriers: Vec<NodeId>) {
        for carrier in carriers {
            if self.is_direct(peer) || !self.carriers(peer).contains(&carrier) {
                continue;
            }
            let connecting = async {
                let stream = self.send_preface(carrier, OPEN, peer).await?;
                Ok::<_, Broken>(Wire::dial(stream, self.own.tls.as_ref(), peer).await?)
            };
            if let Ok(Ok(wire)) = timeout(HANDSHAKE_TIMEOUT, connecting).await {
                let mut session = Session::new(&self, wire, Ok(peer), Some(carrier));
                let broken = session.run().await;
                if session.end(&broken) {
                    return;
                }
            }
        }
    }

    /// Reads the preface of an accepted connection, if it has one. Returns the connection and its carrier,
    /// unless it is for another node.
    pub(super) async fn read_preface(
        self: &Arc<Self>,
        mut stream: TcpStream,
    ) -> Option<(TcpStream, Option<NodeId>)> {
        let mut preface = [0; PREFACE_BYTES];
        if stream.peek(&mut preface[..1]).await.is_err() || preface[0] != MAGIC {
            return Some((stream, None));
        }
        stream.read_exact(&mut preface).await.ok()?;
        let mut reader = Reader::new(&preface[2..]);
        reader.u64().filter(|cluster| *cluster == self.own.cluster_id)?;
        let (node, peer) = (reader.u64()?, reader.u64()?);
        if preface[1] == THROUGH {
            return Some((stream, Some(node)));
        }
        tokio::task::spawn_local(Arc::clone(self).carry(stream, [node, peer]));
        None
    }

    async fn carry(self: Arc<Self>, mut dialler: TcpStream, ends: [NodeId; 2]) {
        let may_carry =
            || ends.iter().all(|it| self.is_direct(*it)) && self.admits_tunnel(ends, self.own.node);
        if !may_carry()
            || self.carried.load(Relaxed) >= CARRIED_MAX
            || dialler.set_nodelay(true).is_err()
        {
            return;
        }
        let _counted = Counted::new(&self.carried);
        let Ok(mut peer) = self.send_preface(ends[1], THROUGH, ends[1]).await else { return };
        let withdrawn = async {
            while may_carry() {
                sleep(CHECK_PAUSE).await;
            }
        };
        let ((from_dialler, mut to_dialler), (from_peer, mut to_peer)) =
            (dialler.split(), peer.split());
        let [mut from_dialler, mut from_peer] = [from_dialler, from_peer]
            .map(|it| tokio::io::BufReader::with_capacity(BUFFER_BYTES, it));
        // The ends notice a failure, and report it.
        tokio::select! {
            _ = tokio::io::copy_buf(&mut from_dialler, &mut to_peer) => {}
            _ = tokio::io::copy_buf(&mut from_peer, &mut to_dialler) => {}
            () = withdrawn => {}
        }
    }

    async fn send_preface(&self, to: NodeId, kind: u8, peer: NodeId) -> Result<TcpStream, Broken> {
        let place = self.roster.borrow().get(&to).and_then(|it| it.last().cloned());
        let mut name = Name::new(place.ok_or(Broken::Nowhere)?);
        let mut stream = dial::connect(name.addresses().await?, CONNECT_TIMEOUT).await?;
        stream.set_nodelay(true)?;
        let numbers = [self.own.cluster_id, self.own.node, peer].map(u64::to_le_bytes);
        stream.write_all(&[&[MAGIC, kind], numbers.as_flattened()].concat()).await?;
        Ok(stream)
    }
}
