//! One node loses power while a client increments a counter, and later restarts.

use super::Error;
use super::bench::{Bench, Pace};
use super::calls::{Call, Calls, Client};
use super::report::Check;
use super::words::span;
use crate::queue::{MILLISECOND, Micros};

/// The client's command.
pub(super) const WRITE: &str = "INCR orders";

/// The interval between writes.
pub(super) const EVERY_US: Micros = 20 * MILLISECOND;

/// A power failure as the client saw it.
pub(super) struct Outage {
    /// From the failure to the first acknowledgement of a later write.
    pub(super) stalled_us: Micros,
    /// The writes sent while the node was down.
    sent: usize,
    /// Those of them that did not have to wait for its return.
    served: usize,
    /// All writes that reached a running node.
    writes: Calls,
    /// The counter's final value.
    value: usize,
}

impl Outage {
    /// Powers `victim` off for `lasts`, while `client` keeps writing. No load may be running.
    pub(super) fn run(
        bench: &mut Bench,
        victim: usize,
        client: Client,
        lasts: Micros,
    ) -> Result<Self, Error> {
        let has_moved = bench.record.calls.last().is_some_and(|call| call.client != client);
        bench.power_off(victim);
        let failed = bench.now();
        bench.narrate(format!(
            "Node {} loses power. {} {} node {}.",
            victim + 1,
            client.name,
            if has_moved { "reconnects at once, to" } else { "keeps sending writes to" },
            client.node + 1
        ));
        bench.run_for(MILLISECOND);
        let load = bench.load(client, &[WRITE], EVERY_US, Pace::Steady);
        // Stop early, so that a write that is merely in flight does not count as unserved.
        bench.run_until(failed + lasts - 5 * bench.latency());
        bench.stop_loads();
        bench.run_until(failed + lasts);
        let (back, meanwhile) = (bench.now(), bench.calls(&[load]));
        bench.start(victim);
        let tally = meanwhile.tally(back);
        bench
            .narrate(format!("Node {} starts again. Writes in the meantime: {tally}.", victim + 1));

        bench.run_for(MILLISECOND);
        let late = bench.load(client, &[WRITE], EVERY_US, Pace::OneAtATime);
        let last = bench.wait_for_first(late)?;
        bench.end_loads()?;
        let acknowledged = bench.calls(&[load]).only(Call::is_acknowledged);
        let resumed = acknowledged.0.iter().map(|call| call.ended).fold(last.ended, Micros::min);
        let stalled_us = resumed - failed;
        let text =
            format!("{} after the failure, a write is acknowledged again.", span(stalled_us));
        bench.narrate_at(resumed, text);

        let was_refused = |call: &Call| call.load == Some(load) && client.node == victim;
        Ok(Self {
            stalled_us,
            sent: meanwhile.len(),
            served: meanwhile.acknowledged(),
            writes: Calls(bench.record.calls.clone())
                .only(|call| call.command == WRITE && !was_refused(call)),
            value: bench.counter(client.node, "orders")?,
        })
    }

    pub(super) fn served_of_sent(&self) -> String {
        format!("{} of {}", self.served, self.sent)
    }

    /// Checks the counter of the run with this name.
    pub(super) fn check(&self, run: &str) -> Check {
        let Check { text, kept } = self.writes.check_counter("orders", self.value);
        Check::new(kept, format!("{run}: {text}"))
    }
}
