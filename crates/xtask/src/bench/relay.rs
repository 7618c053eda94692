//! A TCP relay that simulates distance, packet loss and network partitions on one machine.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use super::client::mix;
use crate::Outcome;

/// Chunks of up to [`READ_BYTES`] that may be in flight in each direction.
const UNDER_WAY: usize = 4_096;
const READ_BYTES: usize = 64 << 10;
/// The payload of a TCP segment on Ethernet.
const SEGMENT_BYTES: usize = 1_460;
const CUT_POLL: Duration = Duration::from_millis(50);

/// The network between two places, in both directions.
#[derive(Default)]
pub(super) struct Route {
    pub(super) round_trip: Duration,
    loss_per_mille: AtomicU64,
    /// Segments sent, which seed the losses.
    segments: AtomicU64,
    is_cut: AtomicBool,
}

impl Route {
    pub(super) fn new(round_trip: Duration) -> Arc<Self> {
        Arc::new(Self { round_trip, ..Self::default() })
    }

    pub(super) fn set_loss(&self, per_mille: u64) {
        self.loss_per_mille.store(per_mille, Ordering::Relaxed);
    }

    /// Holds back or releases all traffic. Connections stay open, so neither end is notified.
    pub(super) fn set_cut(&self, is_cut: bool) {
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
        let seed = mix(self.round_trip.as_millis() as u64);
        let lost = (first..first + count).filter(|n| mix(seed ^ n) % 1000 < loss).count();
        self.round_trip / 2 + self.round_trip * 5 / 4 * lost as u32
    }
}

/// Listens on a port of its own, as long as the program runs.
pub(super) struct Relay {
    pub(super) port: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    is_partitioned: bool,
    streams: Vec<Weak<TcpStream>>,
}

impl Relay {
    /// Starts a relay to port `to` with a one-way `delay`.
    pub(super) fn start(to: u16, delay: Duration) -> Outcome<Self> {
        let route = Route::new(2 * delay);
        Self::start_routed(to, move |_| Some(Arc::clone(&route)))
    }

    /// Starts a relay to port `to`. `route_of` may block; a connection without a route is closed.
    pub(super) fn start_routed(
        to: u16,
        route_of: impl Fn(&TcpStream) -> Option<Arc<Route>> + Clone + Send + 'static,
    ) -> Outcome<Self> {
        let failed = |error| format!("cannot start a relay: {error}");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed)?;
        let port = listener.local_addr().map_err(failed)?.port();
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let (state, route_of) = (Arc::clone(&shared), route_of.clone());
                thread::spawn(move || {
                    if let Some(route) = route_of(&near) {
                        // The peer retries a dropped connection.
                        let _ = connect(&state, near, to, &route);
                    }
                });
            }
        });
        Ok(Self { port, state })
    }

    /// Starts or heals a partition. Either closes all current connections.
    pub(super) fn set_partitioned(&self, is_partitioned: bool) {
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

fn connect(state: &Mutex<State>, near: TcpStream, to: u16, route: &Arc<Route>) -> io::Result<()> {
    route.wait_until_open();
    let mut state = lock(state);
    if !state.is_partitioned {
        let (near, far) =
            (Arc::new(near), Arc::new(TcpStream::connect((Ipv4Addr::LOCALHOST, to))?));
        state.streams.extend([&near, &far].map(Arc::downgrade));
        pass_on(Arc::clone(&near), Arc::clone(&far), Arc::clone(route))?;
        pass_on(far, near, Arc::clone(route))?;
    }
    Ok(())
}

fn pass_on(from: Arc<TcpStream>, to: Arc<TcpStream>, route: Arc<Route>) -> io::Result<()> {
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
            if (&*to).write_all(&bytes).is_err() {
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
