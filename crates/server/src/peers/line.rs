//! The framing and the output of a session. A session shares them with its outbox, so that signs of life
//! leave while a busy worker keeps the session from running.

use super::Outbox;
use super::session::Broken;
use super::socket::Output;
use parking_lot::Mutex;
use quorate_base::Millis;
use quorate_protocol::peer_session::{Link, LinkError};
use std::sync::Arc;
use std::task::{Context, Poll};

/// Frames are gathered up to this many bytes for one write.
const GATHER_BYTES: usize = 256 << 10;
/// A larger buffer is freed after use.
const KEPT_BYTES: usize = 4 << 20;

pub(super) struct Line {
    pub(super) output: Output,
    pub(super) link: Link,
    /// Frames to write.
    out: Vec<u8>,
    /// Gathering has stopped at [`GATHER_BYTES`].
    has_more: bool,
    /// The outbox and the number of the session, once the workers know of it.
    source: Option<(Arc<Outbox>, u64)>,
}

impl Line {
    pub(super) fn new(output: Output, mut link: Link, now: Millis) -> Arc<Mutex<Self>> {
        let out = link.start(now);
        Arc::new(Mutex::new(Self { output, link, out, has_more: false, source: None }))
    }

    /// Makes the line carry the message batches of this session.
    pub(super) fn attach(line: &Arc<Mutex<Self>>, outbox: Arc<Outbox>, session: u64) {
        *outbox.line.lock() = Arc::downgrade(line);
        line.lock().source = Some((outbox, session));
    }

    /// Writes what waits in the outbox, without the session's task.
    pub(super) fn flush(&mut self, now: Millis) {
        // The outbox has woken that task, which meets the same error.
        while self.link.is_up() && self.gather(now).is_ok() && self.write().is_ok() {
            if !self.has_more || !self.out.is_empty() {
                break;
            }
        }
    }

    pub(super) fn tick(&mut self, now: Millis) -> Result<(), LinkError> {
        self.link.tick(now, &mut self.out)
    }

    pub(super) fn send(&mut self, now: Millis, message_batch: &[u8]) {
        self.link.seal_into(now, message_batch, &mut self.out);
    }

    /// Waits until more can be gathered or written.
    pub(super) fn poll_progress(&mut self, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        match self.output.poll_progress(context) {
            Poll::Pending if self.has_more && self.out.is_empty() => Poll::Ready(Ok(())),
            progress => progress,
        }
    }

    /// Takes waiting message batches for the next write.
    pub(super) fn gather(&mut self, now: Millis) -> Result<(), Broken> {
        let Some((outbox, session)) = &self.source else { return Ok(()) };
        while self.out.len() < GATHER_BYTES {
            let mut outgoing = outbox.outgoing();
            if outgoing.session != Some(*session) {
                return Err(if outgoing.overflowed {
                    LinkError::Overflow.into()
                } else {
                    Broken::Replaced
                });
            }
            let Some(message_batch) = outgoing.message_batches.pop_front() else { break };
            outgoing.bytes -= message_batch.len();
            drop(outgoing);
            self.link.seal_into(now, &message_batch, &mut self.out);
        }
        self.has_more = self.out.len() >= GATHER_BYTES;
        Ok(())
    }

    /// Writes until the socket would block.
    pub(super) fn write(&mut self) -> Result<(), Broken> {
        self.output.write(&mut self.out)?;
        if self.out.is_empty() && self.out.capacity() > KEPT_BYTES {
            self.out = Vec::new();
        }
        Ok(())
    }
}
