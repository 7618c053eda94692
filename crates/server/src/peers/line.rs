//! The framing and the output of a session. A session shares them with its thread, so that a worker that
//! is inside a long script can still write to its peers.

use super::Outbox;
use super::session::Broken;
use super::socket::Output;
use quorate_base::Millis;
use quorate_protocol::peer_session::{Link, LinkError};
use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll};

/// Frames are gathered up to this many bytes for one write.
const GATHER_BYTES: usize = 256 << 10;
/// A larger buffer is freed after use.
const KEPT_BYTES: usize = 4 << 20;

thread_local! {
    /// The lines of this thread's sessions that have come up.
    static LINES: RefCell<Vec<Weak<RefCell<Line>>>> = RefCell::default();
}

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

/// Writes what waits in the outboxes of this thread's sessions, without running their tasks.
pub(crate) fn flush_here(now: Millis) {
    LINES.with_borrow(|lines| {
        for line in lines.iter().filter_map(Weak::upgrade) {
            let mut line = line.borrow_mut();
            // The outbox has woken the session's task, which meets the same error.
            while line.link.is_up() && line.gather(now).is_ok() && line.write().is_ok() {
                if !line.has_more || !line.out.is_empty() {
                    break;
                }
            }
        }
    });
}

impl Line {
    pub(super) fn new(output: Output, mut link: Link, now: Millis) -> Rc<RefCell<Self>> {
        let out = link.start(now);
        Rc::new(RefCell::new(Self { output, link, out, has_more: false, source: None }))
    }

    /// Makes the line carry the message batches of this session.
    pub(super) fn attach(line: &Rc<RefCell<Self>>, outbox: Arc<Outbox>, session: u64) {
        line.borrow_mut().source = Some((outbox, session));
        LINES.with_borrow_mut(|lines| {
            lines.retain(|line| line.strong_count() > 0);
            lines.push(Rc::downgrade(line));
        });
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
