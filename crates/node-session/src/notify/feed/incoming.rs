//! The receiving end of the other nodes' feeds.

use super::outgoing::WINDOW_BYTES;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_cluster::status::ProcessAbout;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::peer::feed::order::FeedId;
use quorate_protocol::peer::feed::{Item, Numbered};
use std::collections::{BTreeMap, BTreeSet};

/// How long subscribers wait for the messages of an unreachable node.
/// At the bound: they are disconnected.
const ABSENCE_MS: Millis = 5_000;

/// Items are acknowledged together, after this time or these bytes.
const RECEIPT_MS: Millis = 100;
const RECEIPT_BYTES: u64 = WINDOW_BYTES / 32;

/// The last number of each sending worker.
type Receipts = BTreeMap<(NodeId, WorkerId), u64>;

#[derive(Default)]
pub(crate) struct Incoming {
    senders: BTreeMap<NodeId, Sender>,
    receipts: Receipts,
    receipts_at: Option<Millis>,
}

#[derive(Default)]
struct Sender {
    process: Option<ProcessAbout>,
    /// The id and the last number of each worker's feed.
    feeds: BTreeMap<WorkerId, (u64, u64)>,
    /// The workers whose last item on this link was the end, and how many there are in all.
    ended: BTreeSet<WorkerId>,
    workers: Option<usize>,
    state: State,
    was_down: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    Linked,
    /// It has delivered everything, and closed its link at this time.
    Stopped(Millis),
    AbsentSince(Millis),
    #[default]
    GivenUp,
}

impl Incoming {
    /// Records an item. Returns false for a duplicate.
    pub(super) fn accept(&mut self, now: Millis, node: NodeId, numbered: &Numbered) -> bool {
        let (sender, &Numbered { worker, feed, number, .. }) =
            (self.senders.entry(node).or_default(), numbered);
        let last = sender.feeds.get(&worker).filter(|it| it.0 == feed).map_or(0, |it| it.1);
        sender.feeds.insert(worker, (feed, last.max(number)));
        let mut is_urgent = number / RECEIPT_BYTES != last / RECEIPT_BYTES;
        if let Item::End(workers) = *numbered.item {
            sender.ended.insert(worker);
            (sender.workers, is_urgent) = (Some(workers.into()), true);
        } else {
            sender.ended.remove(&worker);
        }
        self.receipts.insert((node, worker), number);
        self.receipts_at =
            if is_urgent { Some(0) } else { self.receipts_at.or(Some(now + RECEIPT_MS)) };
        number > last
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        self.receipts_at
    }

    #[inline]
    pub(super) fn take_receipts(&mut self, now: Millis) -> Receipts {
        let due = self.receipts_at.take_if(|at| *at <= now);
        due.map(|_| std::mem::take(&mut self.receipts)).unwrap_or_default()
    }

    /// Records a member, which may publish although it has never been linked with this process.
    pub(super) fn expect(&mut self, node: NodeId) {
        self.senders.entry(node).or_default();
    }

    /// Records a linked process. Returns whether an earlier one may have left messages undelivered.
    pub(super) fn on_process(&mut self, node: NodeId, new: &ProcessAbout) -> bool {
        let sender = self.senders.entry(node).or_default();
        let before = std::mem::replace(&mut sender.state, State::Linked);
        let has_stopped = matches!(before, State::Stopped(_));
        match sender.process.replace(*new) {
            Some(old)
                if (old.started_us, old.earlier_starts) == (new.started_us, new.earlier_starts) =>
            {
                false
            }
            Some(old) => !has_stopped || old.earlier_starts[1] != new.earlier_starts[0],
            None => new.earlier_starts[1] != 0,
        }
    }

    /// Returns the number of a feed's last item that has arrived.
    pub(super) fn last_of(&self, feed: FeedId) -> u64 {
        let known = self.senders.get(&feed.node).and_then(|it| it.feeds.get(&feed.worker));
        known.filter(|it| it.0 == feed.process).map_or(0, |it| it.1)
    }

    /// Whether subscribers still wait for a node's messages.
    pub(super) fn is_awaited(&self, node: NodeId) -> bool {
        self.senders
            .get(&node)
            .is_some_and(|it| matches!(it.state, State::Linked | State::AbsentSince(_)))
    }

    pub(super) fn was_down(&self, node: NodeId) -> bool {
        self.senders.get(&node).is_some_and(|it| it.was_down)
    }

    pub(super) fn on_down(&mut self, now: Millis, node: NodeId) {
        self.receipts.retain(|(from, _), _| *from != node);
        let Some(sender) = self.senders.get_mut(&node) else { return };
        sender.was_down = true;
        let has_stopped = Some(std::mem::take(&mut sender.ended).len()) == sender.workers;
        if sender.state == State::Linked {
            sender.state = if has_stopped { State::Stopped(now) } else { State::AbsentSince(now) };
        }
    }

    /// Stops waiting for absent and removed nodes. Returns by when the affected clients have subscribed.
    pub(super) fn give_up(&mut self, now: Millis, members: &[NodeId]) -> Option<Millis> {
        let mut subscribed_by = None;
        self.senders.retain(|node, sender| {
            let stays = sender.state == State::Linked || members.contains(node);
            // A node that stopped earlier may have restarted since, without a link.
            let has_just_stopped =
                matches!(sender.state, State::Stopped(at) if now < at + ABSENCE_MS);
            if !stays && !has_just_stopped {
                subscribed_by = Some(now);
            } else if let State::AbsentSince(since) = sender.state
                && now >= since + ABSENCE_MS
            {
                (sender.state, subscribed_by) = (State::GivenUp, subscribed_by.max(Some(since)));
            }
            stays
        });
        subscribed_by
    }
}
