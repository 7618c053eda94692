//! A TCP relay that simulates distance and network partitions on one machine.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::Outcome;

/// Chunks of up to [`READ_BYTES`] that may be in flight in each direction.
const UNDER_WAY: usize = 4_096;
const READ_BYTES: usize = 64 << 10;

/// Listens on a port of its own, as long as the program runs.
pub(super) struct Relay {
    pub(super) port: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    is_partitioned: bool,
    streams: Vec<TcpStream>,
}

impl Relay {
    /// Starts a relay to port `to` with a one-way `delay`.
    pub(super) fn start(to: u16, delay: Duration) -> Outcome<Self> {
        let failed = |error| format!("cannot start a relay: {error}");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed)?;
        let port = listener.local_addr().map_err(failed)?.port();
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                // The peer retries a dropped connection.
                let _ = connect(&mut lock(&shared), near, to, delay);
            }
        });
        Ok(Self { port, state })
    }

    /// Starts or heals a partition. Either closes all current connections.
    pub(super) fn set_partitioned(&self, is_partitioned: bool) {
        let mut state = lock(&self.state);
        state.is_partitioned = is_partitioned;
        state.streams.drain(..).for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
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

fn connect(state: &mut State, near: TcpStream, to: u16, delay: Duration) -> io::Result<()> {
    if !state.is_partitioned {
        let far = TcpStream::connect((Ipv4Addr::LOCALHOST, to))?;
        pass_on(near.try_clone()?, far.try_clone()?, delay)?;
        pass_on(far.try_clone()?, near.try_clone()?, delay)?;
        state.streams.extend([near, far]);
    }
    Ok(())
}

fn pass_on(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, under_way) = sync_channel::<(Instant, Vec<u8>)>(UNDER_WAY);
    thread::spawn(move || {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(count @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, bytes) in under_way {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
    Ok(())
}
