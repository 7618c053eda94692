//! Client-visible latency.
//!
//! Commands are timed in batches with the turn's timestamp, so there is no clock read or state per
//! command. Only the arrival of the oldest unanswered command is stored. If a client sends more
//! before it has its replies, one *mark* at a time in the output delimits the batch.

use quorate_cluster::histogram::Histogram;
use quorate_data::command::flag;
use quorate_node_context::command::Command;
use quorate_node_executor::output::Output;

/// The timing state of one client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timed {
    /// When the oldest command that is not answered came, in microseconds.
    since_us: Option<u64>,
    /// Commands already recorded or skipped.
    counted: u64,
    /// The command count at the mark, and the arrival time of the next command.
    mark: Option<(u64, u64)>,
}

impl Timed {
    /// Records new input from a client that has sent `commands` commands so far.
    #[inline]
    pub(crate) fn on_input(&mut self, output: &mut Output, commands: u64, now_us: u64) {
        if self.since_us.is_none() {
            self.since_us = Some(now_us);
        } else if !output.is_marked() && !output.is_muted() && !output.is_empty() {
            output.set_mark();
            self.mark = Some((commands, now_us));
        }
    }

    /// Called after the input is processed. Stops timing a client that is idle or blocked on a key.
    #[inline]
    pub(crate) fn on_handled(
        &mut self,
        output: &Output,
        parked: bool,
        last: Option<Command>,
        commands: u64,
    ) {
        let waits = parked && last.is_some_and(|command| command.is(flag::BLOCKING));
        if waits || !parked && output.is_empty() {
            *self = Self { counted: commands, ..Self::default() };
        }
    }

    /// Records the latency of the replies just taken from `output`.
    #[inline]
    pub(crate) fn on_taken(
        &mut self,
        output: &Output,
        commands: u64,
        now_us: u64,
        latency: &mut Histogram,
    ) {
        let Some(mut since_us) = self.since_us.filter(|_| !output.is_marked()) else { return };
        let mut count = |since_us: u64, upto: u64| {
            latency.record(now_us.saturating_sub(since_us), upto.saturating_sub(self.counted));
            self.counted = upto;
        };
        if let Some((upto, then_us)) = self.mark.take() {
            count(since_us, upto);
            since_us = then_us;
            self.since_us = Some(then_us);
        }
        if output.is_empty() {
            count(since_us, commands);
            self.since_us = None;
        }
    }
}
