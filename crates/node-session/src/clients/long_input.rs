//! A shared memory budget for very long commands in a cluster.
//!
//! A long command exists several times in memory until it is answered. Once those in flight total
//! [`BYTES_MAX`], only the first of their clients is read. A client that is idle for [`SILENCE_MS`]
//! yields to the next. Shorter commands are unaffected.

use quorate_base::Millis;
use quorate_protocol::ids::ConnId;
use std::collections::BTreeMap;

/// Shorter commands do not count.
const COMMAND_BYTES_MIN: usize = 8 << 20;

/// Bytes of very long commands in flight at one worker.
/// At the bound: only one of their clients is read.
const BYTES_MAX: usize = 256 << 20;

/// How long a client that sends nothing holds up others.
const SILENCE_MS: Millis = 10_000;

pub fn is_long(bytes: usize) -> bool {
    bytes > COMMAND_BYTES_MIN
}

/// The clients, with the bytes that each has sent of its command, and when it last sent some.
#[derive(Debug, Default)]
pub struct LongInput(BTreeMap<ConnId, (usize, Millis)>);

impl LongInput {
    /// Records that a client has sent `bytes` of an incomplete command.
    pub(crate) fn on_input(&mut self, conn: ConnId, bytes: usize, now: Millis) {
        if is_long(bytes) {
            self.0.insert(conn, (bytes, now));
        }
    }

    /// Records that a client has disconnected, or has all its replies and has sent `bytes` since.
    pub(crate) fn on_answered(&mut self, conn: ConnId, bytes: usize) {
        if !is_long(bytes) {
            self.0.remove(&conn);
        }
    }

    /// Whether this client must wait before it sends more.
    pub(crate) fn must_wait(&self, conn: ConnId, now: Millis) -> bool {
        self.0.contains_key(&conn)
            && self.0.range(..conn).any(|(_, (_, heard_at))| now < heard_at + SILENCE_MS)
            && self.0.values().map(|(bytes, _)| bytes).sum::<usize>() > BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_goes_on_when_all_have_sent_too_much() {
        let mut input = LongInput::default();
        input.on_input(ConnId(3), 1_000, 0);
        (1..=3).for_each(|conn| input.on_input(ConnId(conn), BYTES_MAX / 3, 0));
        assert!((1..=4).all(|conn| !input.must_wait(ConnId(conn), 0)));
        input.on_input(ConnId(2), BYTES_MAX / 2, 0);
        assert_eq!(
            [1, 2, 3, 4].map(|conn| input.must_wait(ConnId(conn), 0)),
            [false, true, true, false]
        );
        input.on_answered(ConnId(1), COMMAND_BYTES_MIN + 1);
        assert!(input.must_wait(ConnId(2), 0), "the next long command of the first is coming");
        input.on_answered(ConnId(1), 0);
        assert!(!input.must_wait(ConnId(2), 0) && !input.must_wait(ConnId(3), 0));
    }

    #[test]
    fn a_client_that_falls_silent_gives_way() {
        let mut input = LongInput::default();
        (1..=3).for_each(|conn| input.on_input(ConnId(conn), BYTES_MAX / 2, 0));
        input.on_input(ConnId(2), BYTES_MAX / 2, 1);
        assert_eq!(
            [1, 2, 3].map(|conn| input.must_wait(ConnId(conn), SILENCE_MS)),
            [false, false, true]
        );
        assert!(!input.must_wait(ConnId(3), SILENCE_MS + 1));
    }
}
