//! A TCP relay that simulates distance, packet loss and network partitions on one machine.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use quorate_base::hash::hash64;

/// Chunks of up to [`READ_BYTES`] that may be in flight in each direction.
const UNDER_WAY: usize = 4_096;
const READ_BYTES: usize = 64 << 10;
/// The payload of a TCP segment on Ethernet.
const SEGMENT_BYTES: usize = 1_460;
const CUT_POLL: Duration = Duration::from_millis(50);

/// The network between two places, in both directions.
#[derive(Default)]
pub struct Route {
    /// The time that a byte takes there and back.
    pub round_trip: Duration,
    loss_per_mille: AtomicU64,
    /// Segments sent, which seed the losses.
    segments: AtomicU64,
    is_cut: AtomicBool,
}

impl Route {
    /// Returns a route without losses.
    pub fn new(round_trip: Duration) -> Arc<Self> {
        Arc::new(Self { round_trip, ..Self::default() })
    }

    /// Sets the share of lost segments.
    pub fn set_loss(&self, per_mille: u64) {
        self.loss_per_mille.store(per_mille, Ordering::Relaxed);
    }

    /// Holds back or releases all traffic. Connections stay open, so neither end is notified.
    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::SeqCst);
    }

    fn wait_until_open(&self) {
        while self.is_cut.load(Ordering::SeqCst) {
            thread::sleep(CUT_POLL);
        }
    }

    /// Draws a chunk's delay. Each lost segment adds 1.25 round trips for its retransmission.
    fn transit_time(&self, bytes: usize) -> Duration {
        let count = bytes.div_ceil(SEGMENT_BYTES) as u64;
        let first = self.segments.fetch_add(count, Ordering::Relaxed);
        let loss = self.loss_per_mille.load(Ordering::Relaxed);
        let seed = self.round_trip.as_millis() as u64;
        let is_lost = |segment: &u64| hash64(seed, &segment.to_le_bytes()) % 1000 < loss;
        let lost = (first..first + count).filter(is_lost).count();
        self.round_trip / 2 + self.round_trip * 5 / 4 * lost as u32
    }
}

/// Listens as long as the program runs, and forwards until it is dropped.
pub struct Relay {
    /// Where it listens.
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    is_partitioned: bool,
    streams: Vec<Weak<TcpStream>>,
    /// The bytes of the server's output until the next break, if one is planned.
    bytes_until_break: Option<usize>,
}

impl Relay {
    /// Starts a relay from a free loopback port to `to`, with a one-way `delay`.
    pub fn start(to: SocketAddr, delay: Duration) -> io::Result<Self> {
        Self::start_at((Ipv4Addr::LOCALHOST, 0).into(), to, delay)
    }

    /// Like [`Relay::start`], at a given address in the calling thread's network namespace.
    pub fn start_at(at: SocketAddr, to: SocketAddr, delay: Duration) -> io::Result<Self> {
        let route = Route::new(2 * delay);
        Self::start_routed(at, to, move |_| Some(Arc::clone(&route)))
    }

    /// Starts a relay whose connections differ. `route_of` may block; a connection without a route is closed.
    pub fn start_routed(
        at: SocketAddr,
        to: SocketAddr,
        route_of: impl Fn(&TcpStream) -> Option<Arc<Route>> + Clone + Send + 'static,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(at)?;
        let address = listener.local_addr()?;
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let (state, route_of) = (Arc::clone(&shared), route_of.clone());
                thread::spawn(move || {
                    if let Some(route) = route_of(&near) {
                        // The peer retries a dropped connection.
                        let _ = connect(state, near, to, &route);
                    }
                });
            }
        });
        Ok(Self { address, state })
    }

    /// Breaks a connection once the server has sent this many more bytes.
    pub fn break_after(&self, bytes: usize) {
        lock(&self.state).bytes_until_break = Some(bytes);
    }

    /// Starts or heals a partition. Either closes all current connections.
    pub fn set_partitioned(&self, is_partitioned: bool) {
        let mut state = lock(&self.state);
        state.is_partitioned = is_partitioned;
        state
            .streams
            .drain(..)
            .filter_map(|stream| stream.upgrade())
            .for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.set_partitioned(true);
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn connect(
    shared: Arc<Mutex<State>>,
    near: TcpStream,
    to: SocketAddr,
    route: &Arc<Route>,
) -> io::Result<()> {
    route.wait_until_open();
    let mut state = lock(&shared);
    if state.is_partitioned {
        return Ok(());
    }
    let (near, far) = (Arc::new(near), Arc::new(TcpStream::connect(to)?));
    state.streams.extend([&near, &far].map(Arc::downgrade));
    drop(state);
    pass_on(Arc::clone(&near), Arc::clone(&far), Arc::clone(route), |bytes| bytes)?;
    pass_on(far, near, Arc::clone(route), move |bytes| {
        let mut state = lock(&shared);
        let left = state.bytes_until_break;
        state.bytes_until_break = left.and_then(|left| left.checked_sub(bytes));
        left.map_or(bytes, |left| left.min(bytes))
    })
}

/// Forwards one direction. `allowed` returns how much of a chunk passes; less than all breaks the connection.
fn pass_on(
    from: Arc<TcpStream>,
    to: Arc<TcpStream>,
    route: Arc<Route>,
    allowed: impl Fn(usize) -> usize + Send + 'static,
) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, under_way) = sync_channel::<(Instant, Vec<u8>)>(UNDER_WAY);
    let inbound = Arc::clone(&route);
    thread::spawn(move || {
        let mut buffer = vec![0; READ_BYTES];
        loop {
            // The end of the stream travels as an empty chunk, so that it is delayed too.
            let count = (&*from).read(&mut buffer).unwrap_or(0);
            let due = Instant::now() + inbound.transit_time(count);
            if sender.send((due, buffer[..count].to_vec())).is_err() || count == 0 {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, bytes) in under_way {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            route.wait_until_open();
            let passing = allowed(bytes.len());
            if (&*to).write_all(&bytes[..passing]).is_err() || passing < bytes.len() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_breaks_at_the_planned_byte() {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let relay = Relay::start(server.local_addr().unwrap(), Duration::ZERO).unwrap();
        relay.break_after(3);
        for expected in ["abc", "abcdef"] {
            let (mut client, mut received) =
                (TcpStream::connect(relay.address).unwrap(), String::new());
            server.accept().unwrap().0.write_all(b"abcdef").unwrap();
            client.read_to_string(&mut received).unwrap();
            assert_eq!(received, expected);
        }
    }

    #[test]
    fn loss_is_drawn_per_segment() {
        let route = Route::new(Duration::from_millis(80));
        let count = |bytes, ms| {
            (0..20_000).filter(|_| route.transit_time(bytes) == Duration::from_millis(ms)).count()
        };
        assert_eq!(count(1, 40), 20_000);
        route.set_loss(5);
        assert!((70..130).contains(&count(SEGMENT_BYTES, 140)));
        assert!((160..240).contains(&count(SEGMENT_BYTES + 1, 140)));
    }
}
