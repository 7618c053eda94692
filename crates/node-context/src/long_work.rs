//! Keeps work on very many keys from causing a failover.
//!
//! A worker sends no heartbeats during a turn, and a key of a cross-shard transaction takes it some
//! microseconds in each phase. So it announces such phases, and its peers then wait for
//! [`BUSY_MS`](quorate_protocol::peer::BUSY_MS). A worker that hangs announces nothing more.

use quorate_cluster::config::Config;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::Args;

/// The keys from which on a step may take a busy machine as long as an election timeout.
const MANY_KEYS: usize = 8_192;

/// The keys from which on several steps of a turn may take that long together.
const SOME_KEYS: usize = 256;

/// The assumed size of a key in a list.
pub const KEY_BYTES: usize = 16;

/// The assumed size of a write in the log.
const LOGGED_KEY_BYTES: usize = 128;

/// The bytes of values that take as long as a key.
pub const VALUE_BYTES: usize = 4 << 10;

/// Announces a step on this many keys, if it may make the turn long.
#[inline]
pub fn expect(config: &Config, keys: usize) {
    match keys {
        ..SOME_KEYS => {}
        // The clock sends a sign of life once the turn has become long.
        SOME_KEYS..MANY_KEYS => config.script_watch.iter().for_each(|read| _ = read()),
        _ => config.sign_of_life.iter().for_each(|send| send()),
    }
}

/// Notes that a loop has done this many keys or commands.
#[inline]
pub fn note_progress(config: &Config, done: usize) {
    if done.is_multiple_of(SOME_KEYS) {
        expect(config, done.min(SOME_KEYS));
    }
}

/// Notes that log entries of this size are being sent or replayed. A replica that catches up gets many
/// megabytes at once.
#[inline]
pub fn note_entries(config: &Config, bytes: usize) {
    expect(config, (bytes / LOGGED_KEY_BYTES).min(SOME_KEYS));
}

/// Estimates the keys of a request.
#[inline]
pub fn keys_in(body: &Body) -> usize {
    let keys_of = |commands: &[Args]| commands.iter().map(Args::count).sum::<usize>() / 2;
    match body {
        Body::Prepare { part, .. } | Body::Decide { part, .. } => {
            part.watched.len() + keys_of(&part.commands)
        }
        Body::Release { keys, .. } | Body::Watch(keys) => keys.count(),
        _ => keys_of(body.commands()),
    }
}
