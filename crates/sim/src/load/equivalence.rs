//! A cluster must answer like one server.
//!
//! One seeded stream of commands goes to the cluster through several connections, each command after the
//! previous reply. A standalone node (the *reference*) gets the same stream through twins of these
//! connections, and replies and messages are compared.
//!
//! ```text
//! table.rs      the commands, from the node's own table    syntax.rs       their syntax
//! generator.rs  commands with values                       stream.rs       one command on both sides
//! cluster.rs    the connections to the cluster             reference.rs    the standalone node
//! compare.rs    replies, and invariants of random ones     messages.rs     messages and invalidations
//! replay.rs     the server's choices, at the reference     delivery.rs     waits for messages
//! any_command.rs  the generator, for other loads
//! audit.rs      all data; unknown outcomes; eviction       differences.rs  what may differ
//! ```
//!
//! During faults an error may replace a reply, and messages may be lost. A refused command is not sent to
//! the reference, so the next audit shows if it changed anything.

pub(super) mod any_command;
mod audit;
mod cluster;
mod compare;
mod delivery;
mod differences;
mod generator;
mod messages;
mod reference;
mod replay;
mod stream;
mod syntax;
mod table;
#[cfg(test)]
mod tests;

use super::{Conditions, FinalView, Load, Options, Sequential, Tally, Violation};
use crate::chance::ppm;
use cluster::Cluster;
use quorate_base::Prng;
use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use stream::{Checked, Stream};

/// Commands between two audits, and between a refusal and the next audit.
const AUDIT_EVERY: u32 = 200;
const AUDIT_AFTER_REFUSAL: u32 = 5;

/// With a larger clock error, a short TTL could expire at any time.
const EXPIRY_TOLERANCE_US: u64 = 600_000_000;

/// The `equivalence` load.
pub(super) struct Equivalence {
    cluster: Cluster,
    options: Options,
    /// Created at the first request, which supplies a seed; dropped on completion.
    task: Option<Pin<Box<dyn Future<Output = Checked>>>>,
    is_done: bool,
    violation: Option<Violation>,
    tally: Rc<Cell<Tally>>,
}

impl Equivalence {
    pub(super) fn new(options: Options) -> Self {
        // One more client audits.
        let cluster = Cluster::new(options.clients + 1);
        Self { cluster, options, task: None, is_done: false, violation: None, tally: Rc::default() }
    }

    fn poll(&mut self, now_us: u64) {
        self.cluster.state().now = now_us;
        let Some(task) = &mut self.task else { return };
        if let Poll::Ready(result) = task.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            self.end(now_us, result);
        }
    }

    fn end(&mut self, now_us: u64, result: Checked) {
        (self.task, self.is_done) = (None, true);
        let violation = |why| Violation::new(format!("equivalence at {now_us} µs: {why}"));
        self.violation = result.err().map(violation);
    }
}

async fn run(stream: &mut Stream, options: Options) -> Checked {
    stream.prepare().await?;
    let mut until_audit = AUDIT_EVERY;
    while !stream.cluster.state().conditions.is_ending {
        if stream.step().await? {
            until_audit = until_audit.min(AUDIT_AFTER_REFUSAL);
        }
        until_audit -= 1;
        if until_audit == 0 {
            until_audit = if stream.try_audit().await? { AUDIT_EVERY } else { AUDIT_EVERY / 10 };
        } else if ppm(&mut stream.prng, 700) {
            stream.evict().await?;
        } else if ppm(&mut stream.prng, 1_500) && options.tolerance_us < EXPIRY_TOLERANCE_US {
            stream.expire().await?;
        }
    }
    let findings = stream.await_findings().await?;
    stream.compare_all(&findings)
}

impl Load for Equivalence {
    fn clients(&self) -> usize {
        self.cluster.state().sockets.len()
    }

    fn next(&mut self, client: usize, now_us: u64, prng: &mut Prng) -> Option<Vec<u8>> {
        if self.task.is_none() && !self.is_done {
            let (options, tally) = (self.options, Rc::clone(&self.tally));
            let mut stream = Stream::new(self.cluster.clone(), prng.next_u64(), &options, tally);
            self.task = Some(Box::pin(async move {
                let result = run(&mut stream, options).await;
                result.map_err(|why| why + &stream.history())
            }));
        }
        self.cluster.state().sockets[client].open();
        self.poll(now_us);
        let unsent = std::mem::take(&mut self.cluster.state().sockets[client].unsent);
        Some(unsent).filter(|bytes| !bytes.is_empty())
    }

    fn reply(&mut self, client: usize, now_us: u64, bytes: &[u8]) {
        let received = self.cluster.state().sockets[client].receive(bytes);
        match received {
            Ok(()) => self.poll(now_us),
            Err(why) => self.end(now_us, Err(format!("client {client} receives {why}"))),
        }
    }

    fn disconnected(&mut self, client: usize, now_us: u64) {
        self.cluster.state().sockets[client].close();
        self.poll(now_us);
    }

    fn sequential(&mut self) -> Option<&mut dyn Sequential> {
        Some(self)
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    fn finish(&mut self, _: &FinalView) -> Result<(), Violation> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    fn tally(&self) -> Tally {
        self.tally.get()
    }
}

impl Sequential for Equivalence {
    fn observe(&mut self, now_us: u64, conditions: Conditions) {
        let mut state = self.cluster.state();
        state.conditions = conditions;
        state.disturbed_at = state.disturbed_at.max(conditions.last_exit_us);
        if !conditions.is_healthy {
            state.disturbed_at = now_us;
        }
    }

    fn awaits_reply(&self, client: usize) -> bool {
        let state = self.cluster.state();
        state.sockets.get(client).is_some_and(|it| it.awaited > 0 && it.unsent.is_empty())
    }

    fn is_done(&self) -> bool {
        self.is_done
    }
}
