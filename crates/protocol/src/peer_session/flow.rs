//! Measures a link's round trip, and keeps bulk data from delaying heartbeats on far links.
//!
//! Data that has entered the network cannot be overtaken, and routers buffer seconds of it. So a far
//! link keeps only a *window* of bytes in flight and queues the rest here, where urgent messages pass
//! it. The window follows the delay, as in FAST TCP (Wei et al., 2006): it settles where queueing
//! doubles the round trip. All other messages keep their order.
//!
//! Probes also read the peer's wall clock. Control frames look like a message for worker 0.
//!
//! ```text
//! 61 PROBE      answered at once, in order
//! 62 ACK        wall clock u64; everything before the oldest unanswered probe has arrived
//! 63 FRAGMENT   last u8 │ bytes of a message batch
//! ```

use super::{ClockReading, LinkError, LinkEvent, MESSAGE_BATCH_BYTES_MAX};
use crate::peer::Tag;
use crate::peer::{self, Address};
use quorate_base::codec::Reader;
use quorate_base::{Millis, Time};
use quorate_log::raft::{FAR_MS, ROUND_TRIP_MS_MAX};
use std::collections::VecDeque;

/// Bytes that may wait for a peer besides the next message batch.
/// At the bound: the link breaks, and requests are retried on the next one.
pub const QUEUED_BYTES_MAX: usize = 64 << 20;

/// The probe interval of an idle or near link.
const PROBE_MS: Millis = 1_000;

/// A quiet link is probed once in this many keepalive intervals.
const KEEPALIVES_PER_PROBE: u64 = 10;

/// The round trip is the minimum over this many probe intervals, so that load does not count as distance.
const INTERVALS: usize = 8;

/// The size of a fragment, the bytes between two probes, and the smallest window.
const STEP_BYTES: u64 = 32 << 10;

const FIRST_WINDOW_BYTES: u64 = 8 * STEP_BYTES;

/// The window does not shrink while probes are answered within this time.
const TARGET_MS_MIN: Millis = 100;

/// A wall clock that moves this far against the monotonic one is compared with the peer's at once.
const CLOCK_STEP_MS: Millis = 20;

const PROBE: u8 = Tag::Probe as u8;
const ACK: u8 = Tag::Ack as u8;
const FRAGMENT: u8 = Tag::Fragment as u8;

/// The flow control of one session.
#[derive(Debug, Default)]
pub(super) struct Flow {
    /// When the next periodic probe is due; `None` until [`Flow::start`].
    probe_at: Option<Millis>,
    keepalive_ms: Millis,
    probes: VecDeque<Probe>,
    /// The wall clock at the arrival of each unanswered probe.
    acks_due: VecDeque<Millis>,
    /// The last reading of this node's clocks.
    clocks: Time,
    /// When a reading of the peer's clock is next reported.
    reading_at: Millis,
    /// The start and the shortest round trip of each recent interval.
    samples: VecDeque<(Millis, Millis)>,
    /// The round trip that was last reported.
    round_trip_ms: Option<Millis>,

    /// Bytes sent under the window: in total, before the last probe, and acknowledged.
    sent: u64,
    probed: u64,
    acked: u64,
    window: u64,
    queue: VecDeque<Vec<u8>>,
    queued_bytes: usize,
    /// How much of the first queued batch has been sent.
    offset: usize,
    has_overflowed: bool,

    /// The received fragments of an incomplete batch.
    partial: Vec<u8>,
}

/// The state of the link when a probe was sent.
#[derive(Debug)]
struct Probe {
    at: Millis,
    sent: u64,
    in_flight: u64,
    window: u64,
}

impl Flow {
    /// Starts probing. The handshake is the first sample.
    pub(super) fn start(&mut self, now: Millis, handshake_ms: Millis) {
        (self.probe_at, self.window) = (Some(now), FIRST_WINDOW_BYTES);
        self.samples.push_back((now, handshake_ms));
    }

    pub(super) fn round_trip_ms(&self) -> Option<Millis> {
        self.round_trip_ms
    }

    pub(super) fn probe_interval_ms(&self) -> Millis {
        PROBE_MS.max(KEEPALIVES_PER_PROBE * self.keepalive_ms)
    }

    pub(super) fn set_keepalive(&mut self, now: Millis, interval_ms: Millis) {
        self.keepalive_ms = interval_ms;
        self.probe_at = self.probe_at.min(Some(now + self.probe_interval_ms()));
    }

    pub(super) fn note_clocks(&mut self, now: Time) {
        let before = std::mem::replace(&mut self.clocks, now);
        if (now.wall + before.mono).abs_diff(before.wall + now.mono) > CLOCK_STEP_MS {
            (self.probe_at, self.reading_at) = (self.probe_at.min(Some(now.mono)), now.mono);
        }
    }

    pub(super) fn has_overflowed(&self) -> bool {
        self.has_overflowed
    }

    /// Returns when [`Flow::next_frame`] has something to send.
    pub(super) fn deadline(&self) -> Option<Millis> {
        if !self.acks_due.is_empty()
            || self.has_overflowed
            || !self.queue.is_empty() && self.fits(0)
        {
            return Some(0);
        }
        self.probe_at.filter(|_| self.probes.is_empty())
    }

    // --- sending -----------------------------------------------------------------------------

    /// Counts a message batch as sent if it may leave at once.
    pub(super) fn admit(&mut self, message_batch: &[u8]) -> bool {
        let may_leave = self.queue.is_empty() && self.fits(message_batch.len());
        if may_leave {
            self.count(message_batch.len());
        }
        may_leave
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Queues a message batch, except for its urgent messages, which it returns.
    pub(super) fn enqueue(&mut self, message_batch: &[u8]) -> Vec<u8> {
        let (urgent, bulk) = peer::split_urgent(message_batch);
        let first_bytes = self.queue.front().map_or(0, Vec::len);
        self.has_overflowed |= self.queued_bytes - first_bytes > QUEUED_BYTES_MAX;
        if !bulk.is_empty() && !self.has_overflowed {
            self.queued_bytes += bulk.len();
            self.queue.push_back(bulk);
        }
        urgent
    }

    /// Returns the body of the next frame that is due.
    pub(super) fn next_frame(&mut self, now: Millis) -> Option<Vec<u8>> {
        if let Some(wall) = self.acks_due.pop_front() {
            return Some(control(&[&[ACK][..], &wall.to_le_bytes()].concat()));
        }
        let is_time = self.probes.is_empty() && self.probe_at.is_some_and(|at| now >= at);
        if is_time || self.sent >= self.probed + STEP_BYTES {
            let Self { sent, acked, window, .. } = *self;
            self.probes.push_back(Probe { at: now, sent, in_flight: sent - acked, window });
            (self.probe_at, self.probed) = (Some(now + self.probe_interval_ms()), sent);
            return Some(control(&[PROBE]));
        }
        let first = self.queue.front().filter(|_| self.fits(0))?;
        let end = first.len().min(self.offset + STEP_BYTES as usize);
        let is_last = end == first.len();
        let body = control(&[&[FRAGMENT, u8::from(is_last)], &first[self.offset..end]].concat());
        self.count(body.len());
        self.offset = end;
        if is_last {
            self.queue.pop_front();
            (self.queued_bytes, self.offset) = (self.queued_bytes - end, 0);
        }
        Some(body)
    }

    fn is_far(&self) -> bool {
        self.round_trip_ms >= Some(FAR_MS)
    }

    fn fits(&self, bytes: usize) -> bool {
        !self.is_far() || self.sent - self.acked + bytes as u64 <= self.window
    }

    fn count(&mut self, bytes: usize) {
        if self.is_far() {
            self.sent += bytes as u64;
        }
    }

    // --- receiving ---------------------------------------------------------------------------

    /// Handles the body of a frame.
    pub(super) fn receive(
        &mut self,
        now: Millis,
        body: Vec<u8>,
        out: &mut Vec<LinkEvent>,
    ) -> Result<(), LinkError> {
        let first = peer::next(&mut Reader::new(&body));
        match first.filter(|(to, _)| *to == Address::Worker(0)).map(|(_, message)| message) {
            Some([PROBE]) => self.acks_due.push_back(self.clocks.wall),
            Some([ACK, wall @ ..]) => {
                let (Some(probe), Ok(wall)) = (self.probes.pop_front(), wall.try_into()) else {
                    return Err(LinkError::Malformed);
                };
                // A busy far link has many probes.
                if probe.at >= self.reading_at {
                    self.reading_at = probe.at + PROBE_MS;
                    let wall = Millis::from_le_bytes(wall);
                    let reading = ClockReading { wall, asked_at: probe.at, answered_at: now };
                    out.push(LinkEvent::Clock(reading));
                }
                out.extend(self.on_ack(now, &probe).map(LinkEvent::RoundTrip));
            }
            Some([FRAGMENT, is_last, bytes @ ..]) => {
                let total = self.partial.len() + bytes.len();
                if total > MESSAGE_BATCH_BYTES_MAX {
                    return Err(LinkError::TooLong { bytes: total as u64 });
                }
                self.partial.extend_from_slice(bytes);
                if *is_last != 0 {
                    out.push(LinkEvent::MessageBatch(std::mem::take(&mut self.partial)));
                }
            }
            _ => out.push(LinkEvent::MessageBatch(body)),
        }
        Ok(())
    }

    /// Adjusts the window. Returns the round trip if it has changed noticeably.
    fn on_ack(&mut self, now: Millis, probe: &Probe) -> Option<Millis> {
        let took_ms = now.saturating_sub(probe.at);
        let round_trip_ms = self.add_sample(now, took_ms);
        let target_ms = (2 * round_trip_ms).max(TARGET_MS_MIN);
        // The added step keeps one direction from starving while the other fills the queues.
        let scaled = |bytes: u64| bytes * target_ms / took_ms.max(1) + STEP_BYTES;
        let window = if took_ms > target_ms {
            scaled(probe.window)
        } else {
            scaled(probe.in_flight).max(self.window)
        };
        (self.acked, self.window) = (probe.sent, window.min(QUEUED_BYTES_MAX as u64));
        let is_known = |known: Millis| known.abs_diff(round_trip_ms) <= 1 + known / 16;
        if self.round_trip_ms.is_some_and(is_known) {
            return None;
        }
        self.round_trip_ms = Some(round_trip_ms);
        self.round_trip_ms
    }

    /// Records a sample, and returns the recent minimum.
    fn add_sample(&mut self, now: Millis, took_ms: Millis) -> Millis {
        match self.samples.back_mut() {
            Some((start, least)) if now / PROBE_MS == *start / PROBE_MS => {
                *least = took_ms.min(*least);
            }
            _ => self.samples.push_back((now, took_ms)),
        }
        if self.samples.len() > INTERVALS {
            self.samples.pop_front();
        }
        self.samples.iter().map(|(_, ms)| *ms).fold(ROUND_TRIP_MS_MAX, Millis::min)
    }
}

fn control(message: &[u8]) -> Vec<u8> {
    let mut body = Vec::with_capacity(message.len() + 8);
    peer::put(&mut body, Address::Worker(0), message);
    body
}

#[cfg(test)]
mod tests;
