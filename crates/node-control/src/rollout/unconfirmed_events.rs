//! Keyspace events that this worker may have omitted, because it learnt of a change late.
//!
//! The node that answered the change finds that out (`late_nodes.rs`), but forgets it in a restart. So
//! this worker reports a gap itself if
//!
//! - it enables events, and nobody asks it to confirm that; or
//! - it has executed commands without a majority, and then learns of any change. It skips to the latest
//!   version, so events may have been enabled and disabled again meanwhile.

use crate::rollout::CONFIRM_MS;
use quorate_base::Millis;
use quorate_cluster::Feature;
use quorate_cluster::definitions::Version;
use quorate_node_context::context::Context;
use quorate_protocol::peer::feed::Gap;

/// How long a worker that has enabled keyspace events waits for a request to confirm that.
/// At the bound: subscribers of events are disconnected.
const REQUEST_MS: Millis = 3 * CONFIRM_MS;

/// How long a node that has regained a majority may take to learn of the changes that it has missed.
/// At the bound: a change counts as new, and disconnects nobody if it is confirmed in time.
const CATCH_UP_MS: Millis = 30_000;

#[derive(Debug, Default)]
pub(super) struct UnconfirmedEvents {
    /// The latest version whose confirmation was requested.
    requested: Version,
    /// The last value of `Events::omitted_until` that was handled.
    omitted_until: Option<Millis>,
    /// The version that enabled the events, and when the wait for a request ends.
    waiting: Option<(Version, Millis)>,
    known: Version,
    /// Until when a change may be older than commands that have executed without a majority.
    behind_until: Option<Millis>,
}

impl UnconfirmedEvents {
    pub(super) fn deadline(&self) -> Option<Millis> {
        self.waiting.map(|(_, until)| until)
    }

    pub(super) fn on_request(&mut self, version: Version) {
        self.requested = self.requested.max(version);
        self.waiting.take_if(|(enabled_by, _)| version <= *enabled_by);
    }

    /// Reports a gap if one is due. Runs after each change of the definitions, and at each tick.
    pub(super) fn update(&mut self, cx: &mut Context) {
        let causes = [self.has_missed_change(cx), self.lacks_request(cx)];
        if causes.contains(&true) && !cx.topology.has_older(&cx.links, Feature::NumberedMessages) {
            self.waiting = None;
            cx.events.note_gap(Gap::Events);
        }
    }

    fn has_missed_change(&mut self, cx: &mut Context) -> bool {
        let (now, known) = (cx.turn.now.mono, cx.functions.known.version);
        let is_cut_off = self.behind_until.is_some() && !cx.links.has_quorum();
        if cx.events.take_use_without_majority() || is_cut_off {
            self.behind_until = Some(now + CATCH_UP_MS);
        }
        self.behind_until.take_if(|until| *until <= now);
        std::mem::replace(&mut self.known, known) < known && self.behind_until.take().is_some()
    }

    fn lacks_request(&mut self, cx: &Context) -> bool {
        let (now, known) = (cx.turn.now.mono, cx.functions.known.version);
        if cx.events.omitted_until() > self.omitted_until {
            self.omitted_until = cx.events.omitted_until();
            if self.requested < known && cx.links.nodes.len() > 1 {
                self.waiting.get_or_insert((known, now + REQUEST_MS));
            }
        }
        self.waiting.take_if(|(_, until)| *until <= now || cx.stopping).is_some()
    }
}
