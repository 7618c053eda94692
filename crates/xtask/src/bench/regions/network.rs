//! Three regions on one machine: a relay in front of each node's peer port.
//!
//! A node advertises one address to all peers, so its relay finds the dialling process in `/proc`
//! to choose the route.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::Outcome;
use quorate_rig::{Relay, Route};

pub(super) const REGIONS: [&str; 3] = ["eu", "us", "ap"];
pub(super) const EU: usize = 0;
pub(super) const US: usize = 1;
pub(super) const AP: usize = 2;
/// Reads of the socket table, which may skip entries while it changes. At the bound: the
/// connection is closed, and the peer dials again.
const LOOKUP_TRIES: usize = 3;
/// The least pause between reads of the socket table, each of which costs milliseconds of CPU.
const LOOKUP_PAUSE: Duration = Duration::from_millis(60);

/// Round trips in milliseconds, in ascending order: eu–us, eu–ap and us–ap.
pub(super) type RoundTrips = [u64; 3];

pub(super) struct Network {
    routes: [Arc<Route>; 3],
    regions_by_pid: Mutex<BTreeMap<u32, usize>>,
}

impl Network {
    pub(super) fn new(round_trips: RoundTrips) -> Arc<Self> {
        let routes = round_trips.map(|ms| Route::new(Duration::from_millis(ms)));
        Arc::new(Self { routes, regions_by_pid: Mutex::default() })
    }

    /// Starts the relay of a node in `region`.
    pub(super) fn relay(self: &Arc<Self>, region: usize, peer_port: u16) -> Outcome<Relay> {
        let network = Arc::clone(self);
        let [at, to] = [0, peer_port].map(|port| (Ipv4Addr::LOCALHOST, port).into());
        Relay::start_routed(at, to, move |stream| {
            let accepted = Instant::now();
            let origin = (0..LOOKUP_TRIES).find_map(|_| network.origin(stream))?;
            let route = network.route(origin, region);
            // The TCP handshake takes a round trip.
            thread::sleep(route.round_trip.saturating_sub(accepted.elapsed()));
            Some(route)
        })
        .map_err(|error| format!("cannot start a relay: {error}"))
    }

    pub(super) fn register(&self, pid: u32, region: usize) {
        self.regions_by_pid.lock().unwrap_or_else(PoisonError::into_inner).insert(pid, region);
    }

    pub(super) fn longest_round_trip(&self) -> Duration {
        self.route(US, AP).round_trip
    }

    pub(super) fn set_loss(&self, per_mille: u64) {
        self.routes.iter().for_each(|route| route.set_loss(per_mille));
    }

    /// Silently cuts a region off from the others, or reconnects it.
    pub(super) fn set_cut(&self, region: usize, is_cut: bool) {
        for other in (0..REGIONS.len()).filter(|other| *other != region) {
            self.route(region, other).set_cut(is_cut);
        }
    }

    fn route(&self, a: usize, b: usize) -> Arc<Route> {
        if a == b { Route::new(Duration::ZERO) } else { Arc::clone(&self.routes[a + b - 1]) }
    }

    /// Returns the region of the process at the other end of an accepted connection.
    fn origin(&self, stream: &TcpStream) -> Option<usize> {
        let ends = [stream.peer_addr().ok()?, stream.local_addr().ok()?];
        let socket = format!("socket:[{}]", socket_inode(ends.map(|end| end.port()))?);
        let owns = |pid: u32| {
            let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files.any(|file| fs::read_link(file.path()).is_ok_and(|to| *to.as_os_str() == *socket))
        };
        let regions = self.regions_by_pid.lock().unwrap_or_else(PoisonError::into_inner);
        regions.iter().find(|(pid, _)| owns(**pid)).map(|(_, region)| *region)
    }
}

/// A snapshot of the machine's established TCP sockets.
struct SocketTable {
    started: Instant,
    finished: Instant,
    /// By local and remote port.
    inodes: BTreeMap<[u16; 2], u64>,
}

impl SocketTable {
    fn read() -> Option<Self> {
        const ESTABLISHED: &str = "01";
        let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
        let entry = |line: &str| {
            let mut fields = line.split_ascii_whitespace();
            let (local, remote) = (fields.nth(1)?, fields.next()?);
            fields.next().filter(|state| *state == ESTABLISHED)?;
            Some(([port(local)?, port(remote)?], fields.nth(5)?.parse().ok()?))
        };
        let started = Instant::now();
        let inodes = fs::read_to_string("/proc/net/tcp").ok()?.lines().filter_map(entry).collect();
        Some(Self { started, finished: Instant::now(), inodes })
    }
}

/// Looks a socket up by its ports. Concurrent callers share one read of the table: a read per
/// connection would overload the machine, and the resulting timeouts cause more connections.
fn socket_inode(ports: [u16; 2]) -> Option<u64> {
    static TABLE: Mutex<Option<SocketTable>> = Mutex::new(None);
    let asked = Instant::now();
    loop {
        let mut table = TABLE.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = match &*table {
            Some(table) if table.started >= asked => return table.inodes.get(&ports).copied(),
            Some(table) => LOOKUP_PAUSE.saturating_sub(table.finished.elapsed()),
            None => Duration::ZERO,
        };
        if pause.is_zero() {
            *table = Some(SocketTable::read()?);
        }
        drop(table);
        thread::sleep(pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pair_of_regions_has_its_round_trip() {
        let network = Network::new([90, 150, 230]);
        let from = |a| [EU, US, AP].map(|b| network.route(a, b).round_trip.as_millis());
        assert_eq!([EU, US, AP].map(from), [[0, 90, 150], [90, 0, 230], [150, 230, 0]]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_connection_comes_from_the_region_of_its_process() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let _dialled = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let network = Network::new([0; 3]);
        assert_eq!(network.origin(&accepted), None);
        network.register(std::process::id(), AP);
        assert_eq!((0..LOOKUP_TRIES).find_map(|_| network.origin(&accepted)), Some(AP));
    }
}
