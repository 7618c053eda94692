//! Lets the links that nothing depends on share a fixed budget of keepalives.
//!
//! A link is *watched*, with frequent keepalives, for a moment after each reason to do so. Posting a request
//! is one, and `node-session/src/watched_links.rs` renews the lasting ones.

use super::Links;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_protocol::peer_session::KEEPALIVE_MS;

/// Keepalives per second that a node sends on all its quiet links together.
/// At the bound: their interval grows with the cluster.
const QUIET_KEEPALIVES: u64 = 40;

/// The periodic reviews for which a link stays watched.
const WATCHED_REVIEWS: u8 = 5;

/// A worker's interest in one session.
#[derive(Debug)]
pub(super) struct Watch {
    reviews_left: u8,
    /// The interval that the worker wants, and the one that it last asked for.
    wanted_ms: Millis,
    requested_ms: Millis,
}

impl Default for Watch {
    fn default() -> Self {
        Self { reviews_left: WATCHED_REVIEWS, wanted_ms: KEEPALIVE_MS, requested_ms: KEEPALIVE_MS }
    }
}

impl Watch {
    #[inline]
    pub(super) fn renew(&mut self) {
        (self.reviews_left, self.wanted_ms) = (WATCHED_REVIEWS, KEEPALIVE_MS);
    }

    /// Returns the interval to ask for, if it has changed.
    #[inline]
    pub(super) fn take_change(&mut self) -> Option<Millis> {
        (std::mem::replace(&mut self.requested_ms, self.wanted_ms) != self.wanted_ms)
            .then_some(self.wanted_ms)
    }
}

impl Links {
    /// Makes a failure of `node` be noticed quickly, for about a second.
    pub fn watch(&mut self, node: NodeId) {
        if let Some(link) = self.links.get_mut(&node) {
            link.watch.renew();
        }
    }

    pub fn watch_all(&mut self) {
        self.links.values_mut().for_each(|link| link.watch.renew());
    }

    /// Makes the links quiet that have not been watched lately.
    pub fn review(&mut self) {
        let quiet_ms = KEEPALIVE_MS.max(self.links.len() as u64 * 1_000 / QUIET_KEEPALIVES);
        for link in self.links.values_mut().filter(|link| link.session != 0) {
            link.watch.reviews_left = link.watch.reviews_left.saturating_sub(1);
            if link.watch.reviews_left == 0 {
                link.watch.wanted_ms = quiet_ms;
            }
        }
    }
}
