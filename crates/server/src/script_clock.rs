//! The clock that scripts read as they run. It also tells the peers that their worker is alive.
//!
//! A worker sends no heartbeats during a turn. A script that makes progress keeps reading this clock,
//! and a hung worker does not, so only the latter causes a failover. A worker also announces each step
//! on very many keys.

use crate::clock::Clock;
use crate::peers::{self, Outboxes};
use quorate_base::Millis;
use std::cell::{Cell, OnceCell};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// The interval between a worker's signs of life during scripts, well below the election timeout.
const PULSE_MS: Millis = 50;

/// What a worker's thread needs to send a sign of life.
struct Pulse {
    outboxes: Arc<Outboxes>,
    clock: Clock,
    message_batch: Vec<u8>,
}

thread_local! {
    static PULSE: OnceCell<Pulse> = const { OnceCell::new() };
    /// When the next sign of life is due, if a script has run in this turn.
    static DUE: Cell<Option<Millis>> = const { Cell::new(None) };
    /// This turn has called [`pulse`].
    static HAS_PULSED: Cell<bool> = const { Cell::new(false) };
    static HAS_SENT: Cell<bool> = const { Cell::new(false) };
}

/// Makes this thread send `message_batch` to all peers during long scripts.
pub(crate) fn install(outboxes: Arc<Outboxes>, clock: Clock, message_batch: Vec<u8>) {
    PULSE.with(|pulse| _ = pulse.set(Pulse { outboxes, clock, message_batch }));
}

/// Returns monotonic milliseconds.
pub(crate) fn read() -> u64 {
    static STARTED: OnceLock<Instant> = OnceLock::new();
    let now = STARTED.get_or_init(Instant::now).elapsed().as_millis() as u64;
    match DUE.get() {
        Some(due) if now < due => return now,
        Some(_) => PULSE.with(|pulse| pulse.get().into_iter().for_each(Pulse::send)),
        None => {}
    }
    DUE.set(Some(now + PULSE_MS));
    now
}

/// Sends a sign of life, unless this turn has just sent one.
pub(crate) fn pulse() {
    if !HAS_PULSED.replace(true) {
        DUE.set(Some(0));
    }
    read();
}

/// Returns whether a sign of life was sent since the last call.
pub(crate) fn take_sent() -> bool {
    HAS_SENT.take()
}

pub(crate) fn end_turn() {
    DUE.set(None);
    HAS_PULSED.set(false);
}

impl Pulse {
    fn send(&self) {
        HAS_SENT.set(true);
        self.outboxes.send_to_all(&self.message_batch);
        peers::flush_here(self.clock.now().mono);
    }
}
