//! The nodes that had not confirmed a change when its client was answered.
//!
//! If the change enabled keyspace events, such a node may have executed later writes without them.
//! Its confirmation says when it enabled more events, so it is requested until it arrives. Subscribers
//! of events are disconnected if that was after the reply, or if it can no longer be found out.

use crate::rollout::CONFIRM_MS;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_cluster::definitions::Version;
use quorate_node_context::context::Context;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::feed::{Gap, no_earlier_than};
use quorate_protocol::peer::message::PeerMessage;
use std::collections::{BTreeMap, BTreeSet};

/// For how long after events were enabled a change may be that `CONFIG SET`, or a client's retry of it.
/// At the bound: a node that never confirms the change causes no disconnects.
const RECENT_MS: Millis = 30_000;

#[derive(Debug, Default)]
pub(super) struct LateNodes {
    nodes: BTreeMap<NodeId, LateNode>,
    /// When the confirmations are requested again.
    request_at: Option<Millis>,
    has_stopped: bool,
}

#[derive(Debug)]
struct LateNode {
    /// The latest change that it has not confirmed.
    version: Version,
    /// Its workers that have.
    confirmed: BTreeSet<WorkerId>,
    /// When the client of the first such change was answered.
    since: Millis,
    /// The link on which the confirmation is expected.
    session: Option<u64>,
}

impl LateNodes {
    pub(super) fn deadline(&self) -> Option<Millis> {
        self.request_at
    }

    /// Records that a client is answered although only these workers of `node` have confirmed.
    pub(super) fn add(
        &mut self,
        cx: &Context,
        node: NodeId,
        version: Version,
        confirmed: BTreeSet<WorkerId>,
    ) {
        let (since, session) = (cx.turn.latest.mono, cx.links.session(node));
        self.request_at.get_or_insert(since + CONFIRM_MS);
        match self.nodes.get_mut(&node) {
            Some(late) if late.version >= version => {}
            Some(late) => (late.version, late.confirmed) = (version, confirmed),
            None => _ = self.nodes.insert(node, LateNode { version, confirmed, since, session }),
        }
    }

    pub(super) fn on_peer_up(&mut self, cx: &Context, node: NodeId) {
        if let Some(late) = self.nodes.get_mut(&node) {
            late.session = late.session.or(cx.links.session(node));
        }
    }

    pub(super) fn on_events_enabled(
        &self,
        cx: &mut Context,
        (node, by): (NodeId, WorkerId),
        age_ms: Millis,
    ) {
        let enabled_at = no_earlier_than(cx.turn.latest.mono, age_ms);
        let is_news = |late: &LateNode| enabled_at >= late.since && !late.confirmed.contains(&by);
        if self.nodes.get(&node).is_some_and(is_news) {
            cx.events.note_gap(Gap::Events);
        }
    }

    /// Worker `by` of the `of` workers of `node` knows `version`.
    pub(super) fn on_confirmed(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        version: Version,
        (by, of): (WorkerId, WorkerId),
    ) {
        let Some(late) = self.nodes.get_mut(&node).filter(|it| it.version <= version) else {
            return;
        };
        late.confirmed.insert(by);
        if late.confirmed.len() < usize::from(of) || version > cx.functions.known.version {
            return;
        }
        if cx.events.has_disabled_unnumbered_since(late.since) || late.has_lost_link(cx, node) {
            late.assume_gap(cx);
        }
        self.nodes.remove(&node);
    }

    /// Requests the missing confirmations again, if that is due.
    pub(super) fn tick(&mut self, cx: &mut Context) {
        let now = cx.turn.now.mono;
        if self.request_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        self.nodes.retain(|&node, late| {
            if late.has_lost_link(cx, node) {
                late.assume_gap(cx);
            }
            late.session = cx.links.session(node);
            let is_needed = (cx.events.were_wanted || cx.functions.known.version < late.version)
                && cx.links.nodes.contains(&node);
            if is_needed {
                let request = PeerMessage::AwaitVersion { worker: cx.id, version: late.version };
                cx.links.post_in_order(node, Address::Worker(0), request);
            }
            is_needed
        });
        self.request_at = (!self.nodes.is_empty()).then_some(now + CONFIRM_MS);
    }

    /// Reports the gaps that nobody could find out about once this worker has stopped.
    pub(super) fn on_stopping(&mut self, cx: &mut Context) {
        std::mem::take(&mut self.nodes).values().for_each(|late| late.assume_gap(cx));
        if !std::mem::replace(&mut self.has_stopped, true) && may_owe_confirmation(cx) {
            cx.events.note_gap(Gap::Events);
        }
    }
}

impl LateNode {
    /// Whether the node may have restarted, and forgotten what it has missed.
    fn has_lost_link(&self, cx: &Context, node: NodeId) -> bool {
        self.session.is_some() && self.session != cx.links.session(node)
    }

    /// Reports a gap without the node's answer, unless its changes cannot have enabled events.
    fn assume_gap(&self, cx: &mut Context) {
        if cx.events.has_enabled_since(self.since.saturating_sub(RECENT_MS)) {
            cx.events.note_gap(Gap::Events);
        }
    }
}

/// Whether some node has been unreachable since this worker last omitted events.
fn may_owe_confirmation(cx: &Context) -> bool {
    let Some(omitted_until) = cx.events.omitted_until() else { return false };
    let now = cx.clock.correct(cx.turn.latest);
    let wall = now.wall.saturating_sub(now.mono - omitted_until);
    cx.links.status(0).iter().any(|peer| !peer.up && peer.since <= wall)
}
