//! Loopback ports for the servers that tests and benchmarks start.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Below the ephemeral range, from which an outgoing connection could take the port of a node that
/// is down.
const PORTS: Range<u64> = 20_000..32_000;

/// Ports are handed out in order, so two tests of one process never share one. The start is random
/// to keep concurrent test processes apart.
static NEXT: LazyLock<AtomicU64> =
    LazyLock::new(|| AtomicU64::new(RandomState::new().hash_one(0) % (PORTS.end - PORTS.start)));

/// A loopback address that nothing listened on a moment ago.
pub fn free_address() -> SocketAddr {
    let bind = |_| {
        let offset = NEXT.fetch_add(1, Ordering::Relaxed) % (PORTS.end - PORTS.start);
        TcpListener::bind(("127.0.0.1", (PORTS.start + offset) as u16)).ok()
    };
    let listener = PORTS.clone().find_map(bind).expect("a port is free");
    listener.local_addr().expect("a bound socket has an address")
}

/// `count` different addresses from [`free_address`].
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    (0..count).map(|_| free_address()).collect()
}
