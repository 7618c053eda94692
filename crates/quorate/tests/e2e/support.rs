//! What the end-to-end tests share: a RESP client that keeps every byte it received, clusters and
//! loads, and guards that end the processes they started, also when a test panics.

pub(crate) mod archived;
#[cfg(target_os = "linux")]
pub(crate) mod bad_sectors;
pub(crate) mod browser;
pub(crate) mod byzantine;
pub(crate) mod capped;
pub(crate) mod certificates;
pub(crate) mod client;
pub(crate) mod disk;

pub(crate) mod filled;
pub(crate) mod http;
pub(crate) mod journal;
pub(crate) mod load;
pub(crate) mod members;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod nodes;
pub(crate) mod old_node;
#[cfg(target_os = "linux")]
pub(crate) mod preload;

pub(crate) mod redis;
pub(crate) mod stored;

pub(crate) use certificates::certificates;
pub(crate) use client::{Client, Value};
pub(crate) use node::{Exit, Node};
pub(crate) use quorate_rig::{free_address, free_addresses};
pub(crate) use redis::Redis;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The timeout for expected events, generous enough for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The seed of a run in which `QUORATE_SEED` is not set.
const DEFAULT_SEED: u64 = 1;

/// Lets one busy cluster run at a time, because each can use the whole machine.
pub(crate) fn alone() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Polls until `done` returns `Some`. Panics after [`TIMEOUT`].
pub(crate) fn eventually<T>(what: &str, mut done: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = done() {
            return value;
        }
        assert!(start.elapsed() < TIMEOUT, "gave up waiting: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A number from the environment.
pub(crate) fn number_from_env(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.trim().parse().unwrap_or_else(|_| panic!("{name}='{text}' is no number")))
}

/// The seed of a test's random choices. It is printed, so a failed test shows it.
pub(crate) fn seed() -> u64 {
    let seed = number_from_env("QUORATE_SEED").unwrap_or(DEFAULT_SEED);
    println!("QUORATE_SEED={seed}");
    seed
}
