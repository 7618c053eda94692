//! Adds latency with a relay in front of a peer port. Unlike `netem`, it needs no kernel support.

use super::network::within;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// The maximum read size, and the maximum number of reads in flight.
const PIECE_BYTES: usize = 64 << 10;
const PIECES_MAX: usize = 1_024;

/// Forwards `outside` to `inside` in a network namespace, adding `delay` in each direction. Runs
/// until the process exits.
pub(crate) fn relay(namespace: &str, outside: SocketAddr, inside: SocketAddr, delay: Duration) {
    within(namespace, || {
        let listener = TcpListener::bind(outside).expect("nobody else listens in the namespace");
        spawn(move || {
            for far in listener.incoming().flatten() {
                // The node may be down.
                let Ok(near) = TcpStream::connect(inside) else { continue };
                pass(&far, &near, delay);
                pass(&near, &far, delay);
            }
        });
    });
}

/// Forwards one direction until either end closes.
fn pass(from: &TcpStream, to: &TcpStream, delay: Duration) {
    let [mut from, mut to] = [from, to].map(|end| end.try_clone().expect("a file is left"));
    let (sender, pieces) = sync_channel::<(Instant, Vec<u8>)>(PIECES_MAX);
    spawn(move || {
        let mut piece = vec![0; PIECE_BYTES];
        while let Ok(len @ 1..) = from.read(&mut piece) {
            if sender.send((Instant::now() + delay, piece[..len].to_vec())).is_err() {
                break;
            }
        }
    });
    spawn(move || {
        let _ = to.set_nodelay(true);
        for (due, piece) in pieces {
            sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&piece).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
