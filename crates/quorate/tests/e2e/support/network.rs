//! Emulates hosts and partitions with network namespaces.
//!
//! ```text
//!  tests ── veth ── namespace 1 ── veth ─┐
//!  tests ── veth ── namespace 2 ── veth ─┼ bridge      nodes talk over the bridge,
//!  tests ── veth ── namespace 3 ── veth ─┘             clients over links of their own
//! ```
//!
//! Needs root and `ip`. Addresses are of 198.18.0.0/15, which is meant for tests.

use super::nodes::{NODES, Place};
use std::fs::File;
use std::net::IpAddr;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The network; it is removed when this is dropped.
pub(crate) struct Network {
    /// Distinguishes this network from those of other processes.
    tag: u32,
    nodes: usize,
    /// Names and addresses derive from the process id, so a process has one network at a time.
    _exclusive: MutexGuard<'static, ()>,
}

impl Network {
    /// Builds a network for [`NODES`] nodes.
    pub(crate) fn new() -> Self {
        Self::of(NODES)
    }

    /// Builds a network for this many nodes.
    pub(crate) fn of(nodes: usize) -> Self {
        static EXCLUSIVE: Mutex<()> = Mutex::new(());
        let _exclusive = EXCLUSIVE.lock().unwrap_or_else(PoisonError::into_inner);
        let network = Self { tag: std::process::id(), nodes, _exclusive };
        network.build().expect("this test needs root and iproute2, for network namespaces");
        network
    }

    /// A place for each node.
    pub(crate) fn places(&self) -> Vec<Place> {
        let place = |at| Place {
            client: format!("{}:6379", self.client_address(at, 2)).parse().expect("an address"),
            peer: format!("198.19.0.{}:7379", at + 1).parse().expect("an address"),
            namespace: Some(self.namespace(at)),
        };
        (0..self.nodes).map(place).collect()
    }

    /// Gives each node a default route, from which it infers its address. It leads only to the bridge.
    pub(crate) fn with_default_routes(self) -> Self {
        for at in 0..self.nodes {
            ip(&format!("-n {} route add default dev peers", self.namespace(at)))
                .expect("the link is there");
        }
        self
    }

    /// Replaces a node's address on the bridge.
    pub(crate) fn readdress(&self, at: usize, address: IpAddr) {
        let (namespace, mask) =
            (self.namespace(at), if address.is_ipv4() { "24" } else { "64 nodad" });
        ip(&format!("-n {namespace} addr flush dev peers scope global"))
            .and_then(|()| ip(&format!("-n {namespace} addr add {address}/{mask} dev peers")))
            .expect("the link is there");
    }

    /// Cuts a node off from the others; its clients still reach it.
    pub(crate) fn cut(&self, at: usize) {
        ip(&format!("link set {} down", self.peer_link(at))).expect("the link is there");
    }

    /// Undoes [`Network::cut`].
    pub(crate) fn heal(&self, at: usize) {
        ip(&format!("link set {} up", self.peer_link(at))).expect("the link is there");
    }

    /// Cuts two nodes off from each other.
    pub(crate) fn part(&self, a: usize, b: usize) {
        self.both_ways(a, b, "add");
    }

    /// Undoes [`Network::part`].
    pub(crate) fn rejoin(&self, a: usize, b: usize) {
        self.both_ways(a, b, "del");
    }

    fn both_ways(&self, a: usize, b: usize, verb: &str) {
        for (from, to) in [(a, b), (b, a)] {
            let namespace = self.namespace(from);
            ip(&format!("-n {namespace} route {verb} blackhole 198.19.0.{}/32", to + 1))
                .expect("the namespace is there");
        }
    }

    fn build(&self) -> Result<(), String> {
        let bridge = self.bridge();
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("link set {bridge} up"))?;
        for at in 0..self.nodes {
            let (namespace, peer, client) =
                (self.namespace(at), self.peer_link(at), self.client_link(at));
            ip(&format!("netns add {namespace}"))?;
            ip(&format!("-n {namespace} link set lo up"))?;

            ip(&format!("link add {peer} type veth peer name peers netns {namespace}"))?;
            ip(&format!("link set {peer} master {bridge} up"))?;
            ip(&format!("-n {namespace} addr add 198.19.0.{}/24 dev peers", at + 1))?;
            ip(&format!("-n {namespace} link set peers up"))?;

            ip(&format!("link add {client} type veth peer name clients netns {namespace}"))?;
            ip(&format!("addr add {}/30 dev {client}", self.client_address(at, 1)))?;
            ip(&format!("link set {client} up"))?;
            let inside = self.client_address(at, 2);
            ip(&format!("-n {namespace} addr add {inside}/30 dev clients"))?;
            ip(&format!("-n {namespace} link set clients up"))?;
        }
        Ok(())
    }

    fn namespace(&self, at: usize) -> String {
        format!("quorate-{}-{}", self.tag, at + 1)
    }

    // Names of links have 15 bytes at most.

    fn bridge(&self) -> String {
        format!("qb{:x}", self.tag)
    }

    fn peer_link(&self, at: usize) -> String {
        format!("qp{:x}n{}", self.tag, at + 1)
    }

    fn client_link(&self, at: usize) -> String {
        format!("qc{:x}n{}", self.tag, at + 1)
    }

    /// The tests' end of a node's client link is 1, the node's is 2.
    fn client_address(&self, at: usize, end: usize) -> String {
        format!("198.18.{}.{}", self.tag % 256, 4 * at + end)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Errors are ignored, since a link may not exist. Deleting a namespace deletes its links.
        for at in 0..self.nodes {
            let _ = ip(&format!("link del {}", self.peer_link(at)));
            let _ = ip(&format!("link del {}", self.client_link(at)));
            let _ = ip(&format!("netns del {}", self.namespace(at)));
        }
        let _ = ip(&format!("link del {}", self.bridge()));
    }
}

/// Runs `function` in a namespace. The threads that it starts stay there.
pub(crate) fn within<T: Send>(namespace: &str, function: impl FnOnce() -> T + Send) -> T {
    let namespace = File::open(format!("/run/netns/{namespace}")).expect("the namespace is there");
    let run = || {
        enter(&namespace).expect("its creator can enter a namespace");
        function()
    };
    std::thread::scope(|scope| scope.spawn(run).join().expect("the function does not panic"))
}

#[cfg(target_os = "linux")]
fn enter(namespace: &File) -> std::io::Result<()> {
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    use std::os::fd::AsFd as _;
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

#[cfg(not(target_os = "linux"))]
fn enter(_namespace: &File) -> std::io::Result<()> {
    Err(std::io::Error::other("network namespaces exist only on Linux"))
}

fn ip(line: &str) -> Result<(), String> {
    let output = Command::new("ip").args(line.split(' ')).output().map_err(|e| e.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("'ip {line}': {}", String::from_utf8_lossy(&output.stderr).trim()))
}
