//! Keyspace events that this worker has enabled without being asked to confirm that.
//!
//! The node that answered the change finds out whether this one was late (`late_nodes.rs`). If it
//! does not ask, it has restarted or is unreachable, so this worker must assume that it was late.

use crate::rollout::CONFIRM_MS;
use quorate_base::Millis;
use quorate_cluster::definitions::Version;
use quorate_node_context::context::Context;
use quorate_protocol::peer::feed::Gap;

/// How long a worker that has enabled keyspace events waits for a request to confirm that.
/// At the bound: subscribers of events are disconnected.
const REQUEST_MS: Millis = 3 * CONFIRM_MS;

#[derive(Debug, Default)]
pub(super) struct UnconfirmedEvents {
    /// The latest version whose confirmation was requested.
    requested: Version,
    /// The last value of `Events::omitted_until` that was handled.
    omitted_until: Option<Millis>,
    /// The version that enabled the events, and when the wait for a request ends.
    waiting: Option<(Version, Millis)>,
}

impl UnconfirmedEvents {
    pub(super) fn deadline(&self) -> Option<Millis> {
        self.waiting.map(|(_, until)| until)
    }

    pub(super) fn on_request(&mut self, version: Version) {
        self.requested = self.requested.max(version);
        self.waiting.take_if(|(enabled_by, _)| version <= *enabled_by);
    }

    /// Starts the wait if events have just been enabled, and reports a gap when it ends.
    pub(super) fn update(&mut self, cx: &mut Context) {
        let (now, known) = (cx.turn.now.mono, cx.functions.known.version);
        if cx.events.omitted_until() > self.omitted_until {
            self.omitted_until = cx.events.omitted_until();
            if self.requested < known && cx.links.nodes.len() > 1 {
                self.waiting.get_or_insert((known, now + REQUEST_MS));
            }
        }
        if self.waiting.take_if(|(_, until)| *until <= now || cx.stopping).is_some() {
            cx.events.note_gap(Gap::Events);
        }
    }
}
