//! Batch streams between the replicas of an eventual shard.
//!
//! Each replica *subscribes* to every linked replica, stating its version vector and the other
//! replicas that it *hears* directly. It then receives all remaining batches that the sender has on
//! disk, in the sender's log order. So a batch usually travels once, from its author, and a third
//! replica relays between two that have no link.
//!
//! A batch waits here until its causal dependencies arrive on another stream. If that takes too
//! long, the replica resubscribes and asks for everything. Each subscription starts a new *round*:
//! batches in flight from the previous round are dropped and sent again.
//!
//! This module knows neither the contents of batches nor the transport.

use crate::eventual::progress::Progress;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis};
use quorate_data::eventual::{Dot, ReplicaId, VersionVector};
use quorate_protocol::peer::eventual::{Batch, EventualMessage};
use std::collections::{BTreeMap, VecDeque};

/// Bytes of batches sent to a replica and not yet durable there.
/// At the bound: further batches wait in the backlog.
const WINDOW_BYTES: u64 = 1 << 20;

/// Bytes of batches in one message, unless a single one has more.
/// At the bound: another message follows.
pub(crate) const BATCHES_BYTES: usize = 128 << 10;

/// The retry interval for an unconfirmed subscription. The peer may not have known this replica.
const AGAIN_MS: Millis = 200;

/// How long a batch waits for a dependency from another stream.
/// At the bound: its sender is asked for all batches, for ten times as long.
const EARLY_MS_MAX: Millis = 1_000;

/// A replica's streams, by peer.
#[derive(Debug, Default)]
pub(crate) struct Streams(BTreeMap<ReplicaId, Peer>);

/// Another replica of the shard.
#[derive(Debug, Default)]
pub struct Peer {
    pub(crate) node: NodeId,
    /// The session of the link to its node, while that is up.
    link: Option<u64>,
    /// The version vector that it has reported as durable.
    pub(crate) has: VersionVector,
    /// What it had when it first subscribed on this link: the end of its backlog.
    backlog_end: Option<VersionVector>,
    outflow: Option<Outflow>,
    pub inflow: Inflow,
    /// Its clock has been reported as far ahead.
    pub(crate) is_ahead: bool,
    pub(crate) progress: Progress,
}

/// The stream to a peer.
#[derive(Debug)]
struct Outflow {
    round: u64,
    hears: Vec<ReplicaId>,
    /// All wanted batches up to this index have been sent.
    upto: Index,
    /// Bytes sent in this round, of which `done` are acknowledged.
    sent: u64,
    done: u64,
    /// The peer has been notified that it reached the end of the log.
    had_all: bool,
}

/// The stream from a peer.
#[derive(Debug, Default)]
pub struct Inflow {
    round: u64,
    /// The `hears` of the current subscription; `None` before the first one on this link.
    hears: Option<Vec<ReplicaId>>,
    /// When the subscription was sent, until it is confirmed.
    requested_at: Option<Millis>,
    /// A round was confirmed on this link.
    is_heard: bool,
    /// The sender has reached the end of its log at least once.
    had_all: bool,
    waiting: VecDeque<Batch>,
    /// Since when the first batch has waited for its dependencies.
    early_since: Option<Millis>,
    all_until: Millis,
    /// Bytes consumed in this round.
    taken: u64,
    /// Values of `taken` to acknowledge when the log commits their index.
    unsynced: VecDeque<(Index, u64)>,
    /// The value of `taken` when the data of the waiting batches was last requested.
    prefetched_at: Option<u64>,
}

impl Streams {
    /// Replaces the set of peers, and resets the streams whose link has changed.
    pub(crate) fn follow(&mut self, peers: impl Iterator<Item = (ReplicaId, NodeId, Option<u64>)>) {
        let mut known = std::mem::take(&mut self.0);
        for (id, node, link) in peers {
            let mut peer = known.remove(&id).unwrap_or_default();
            if peer.link != link {
                (peer.outflow, peer.backlog_end) = (None, None);
                peer.inflow = Inflow { round: peer.inflow.round, ..Inflow::default() };
            }
            (peer.node, peer.link) = (node, link);
            self.0.insert(id, peer);
        }
    }

    /// Continues after a time in which all messages were dropped. The peers repeat their subscriptions.
    pub(crate) fn resume(&mut self) {
        for peer in self.0.values_mut() {
            peer.inflow = Inflow { round: peer.inflow.round, ..Inflow::default() };
            peer.outflow.iter_mut().for_each(|outflow| outflow.done = outflow.sent);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ReplicaId, &Peer)> {
        self.0.iter().map(|(id, peer)| (*id, peer))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (ReplicaId, &mut Peer)> {
        self.0.iter_mut().map(|(id, peer)| (*id, peer))
    }

    pub(crate) fn get(&self, id: ReplicaId) -> Option<&Peer> {
        self.0.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: ReplicaId) -> Option<&mut Peer> {
        self.0.get_mut(&id)
    }

    /// Returns the subscriptions that are due from replica `me`, which has `seen` on disk.
    pub(crate) fn subscribe(
        &mut self,
        me: ReplicaId,
        now: Millis,
        seen: &VersionVector,
    ) -> Vec<(NodeId, EventualMessage)> {
        let heard = self.iter().filter(|(_, peer)| peer.inflow.is_heard).map(|(id, _)| id);
        let heard: Vec<ReplicaId> = heard.collect();
        let mut messages = Vec::new();
        for (id, peer) in self.iter_mut().filter(|(_, peer)| peer.link.is_some()) {
            let inflow = &mut peer.inflow;
            if inflow.early_since.is_some_and(|since| now >= since + EARLY_MS_MAX) {
                inflow.all_until = now + 10 * EARLY_MS_MAX;
            }
            let others =
                heard.iter().copied().filter(|other| *other != id && now >= inflow.all_until);
            let hears: Vec<ReplicaId> = others.collect();
            if inflow.hears.as_ref() != Some(&hears) {
                inflow.begin_round(hears.clone());
            } else if inflow.requested_at.is_none_or(|at| now < at + AGAIN_MS) {
                continue;
            }
            inflow.requested_at = Some(now);
            let (round, seen) = (inflow.round, seen.clone());
            messages.push((peer.node, EventualMessage::Subscribe { copy: me, round, hears, seen }));
        }
        messages
    }
}

impl Peer {
    /// Whether batches flow in both directions.
    pub(crate) fn is_in_touch(&self) -> bool {
        self.outflow.is_some() && self.inflow.is_heard
    }

    /// Whether a part of its backlog is still to come, for a replica that has merged `seen`. A third
    /// replica may have relayed the backlog faster.
    pub(crate) fn owes_backlog(&self, seen: &VersionVector) -> bool {
        !self.inflow.had_all && !self.backlog_end.as_ref().is_some_and(|end| seen.covers(end))
    }

    pub fn on_subscribe(&mut self, round: u64, hears: Vec<ReplicaId>, seen: &VersionVector) {
        self.has.join(seen);
        self.backlog_end.get_or_insert_with(|| seen.clone());
        if self.outflow.as_ref().is_none_or(|outflow| outflow.round != round) {
            self.outflow =
                Some(Outflow { round, hears, upto: 0, sent: 0, done: 0, had_all: false });
        }
    }

    /// Handles the peer's acknowledgement.
    pub fn on_has(&mut self, round: u64, bytes: u64, seen: &VersionVector) {
        self.has.join(seen);
        if let Some(outflow) = self.outflow.as_mut().filter(|outflow| outflow.round == round) {
            outflow.done = bytes.min(outflow.sent);
        }
    }

    /// Returns the index after which to send batches, if a message is due and the window allows it.
    pub(crate) fn wants_after(&self, commit: Index) -> Option<Index> {
        let outflow = self.outflow.as_ref()?;
        let has_room = outflow.sent - outflow.done < WINDOW_BYTES;
        (has_room && (outflow.upto < commit || !outflow.had_all)).then_some(outflow.upto)
    }

    /// Whether the peer needs this batch from this replica.
    pub(crate) fn wants(&self, dot: Dot) -> bool {
        !self.has.has(dot)
            && self.outflow.as_ref().is_some_and(|it| !it.hears.contains(&dot.replica))
    }

    /// Records `batches` as sent and the log as covered up to `upto`. Returns the message to send,
    /// if one is needed.
    pub(crate) fn send(
        &mut self,
        me: ReplicaId,
        batches: Vec<Batch>,
        (upto, commit): (Index, Index),
    ) -> Option<EventualMessage> {
        let outflow = self.outflow.as_mut()?;
        let (round, is_all) = (outflow.round, upto >= commit);
        let is_news = !batches.is_empty() || !outflow.had_all;
        outflow.sent += batches.iter().map(|batch| batch.len() as u64).sum::<u64>();
        (outflow.upto, outflow.had_all) = (upto, outflow.had_all || is_all);
        is_news.then_some(EventualMessage::Batches { copy: me, round, is_all, batches })
    }
}

impl Inflow {
    fn begin_round(&mut self, hears: Vec<ReplicaId>) {
        let Self { round, is_heard, had_all, all_until, .. } = *self;
        let (round, hears) = (round + 1, Some(hears));
        *self = Self { round, hears, is_heard, had_all, all_until, ..Self::default() };
    }

    pub fn on_batches(&mut self, round: u64, is_all: bool, batches: Vec<Batch>) {
        if round == self.round && self.hears.is_some() {
            (self.requested_at, self.is_heard) = (None, true);
            self.had_all |= is_all;
            self.waiting.extend(batches);
        }
    }

    /// Whether the stream has reached the end of the sender's log at least once.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.had_all
    }

    /// Whether every received batch is merged or waits for another stream. Under steady writes, the
    /// faster of two streams always waits.
    pub(crate) fn is_drained(&self) -> bool {
        self.waiting.is_empty() || self.early_since.is_some()
    }

    /// Returns the next batch to merge.
    pub(crate) fn first(&self) -> Option<Batch> {
        self.waiting.front().cloned()
    }

    /// Returns the batches that follow the next one, as far as they fit in `bytes`. It does so once per
    /// batch, unless `again` is set.
    pub(crate) fn following(&mut self, bytes: usize, again: bool) -> Vec<Batch> {
        if self.prefetched_at.replace(self.taken) == Some(self.taken) && !again {
            return Vec::new();
        }
        let fitting = self.waiting.iter().skip(1).scan(bytes, |left, batch| {
            *left = left.checked_sub(batch.len())?;
            Some(batch.clone())
        });
        fitting.collect()
    }

    /// Records that the next batch is waiting for its dependencies.
    pub(crate) fn note_early(&mut self, now: Millis) {
        self.early_since.get_or_insert(now);
    }

    /// Consumes the next batch, which is now in the log that ends at `last`.
    pub(crate) fn take(&mut self, last: Index) {
        self.taken += self.waiting.pop_front().map_or(0, |batch| batch.len() as u64);
        self.early_since = None;
        self.unsynced.push_back((last, self.taken));
    }

    /// Returns the acknowledgement to send now that `seen` is durable, up to index `commit`.
    pub(crate) fn on_commit(
        &mut self,
        me: ReplicaId,
        commit: Index,
        seen: &VersionVector,
    ) -> Option<EventualMessage> {
        let synced = std::iter::from_fn(|| self.unsynced.pop_front_if(|(at, _)| *at <= commit));
        let (_, bytes) = synced.last()?;
        Some(EventualMessage::Has { copy: me, round: self.round, bytes, seen: seen.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    /// Returns the node and `hears` of each subscription that replica 1 sends.
    fn subscribe(streams: &mut Streams, now: Millis) -> Vec<(NodeId, Vec<ReplicaId>)> {
        let said = |(node, message)| match message {
            EventualMessage::Subscribe { hears, .. } => (node, hears),
            other => panic!("{other:?}"),
        };
        streams.subscribe(1, now, &VersionVector::default()).into_iter().map(said).collect()
    }

    fn confirm(streams: &mut Streams, id: ReplicaId) {
        let inflow = &mut streams.get_mut(id).unwrap().inflow;
        inflow.on_batches(inflow.round, true, Vec::new());
    }

    #[test]
    fn a_third_replica_relays_only_batches_that_do_not_arrive_directly() {
        let mut streams = Streams::default();
        streams.follow([(2, 20, Some(1)), (3, 30, Some(2))].into_iter());
        assert_eq!(subscribe(&mut streams, 0), [(20, vec![]), (30, vec![])]);
        confirm(&mut streams, 2);
        assert_eq!(subscribe(&mut streams, 1), [(30, vec![2])]);
        assert_eq!(subscribe(&mut streams, 1 + AGAIN_MS), [(30, vec![2])], "until it is confirmed");
        confirm(&mut streams, 3);
        assert_eq!(subscribe(&mut streams, 500), [(20, vec![3])]);
        confirm(&mut streams, 2);

        streams.get_mut(2).unwrap().inflow.note_early(600);
        assert_eq!(subscribe(&mut streams, 599 + EARLY_MS_MAX), []);
        assert_eq!(subscribe(&mut streams, 600 + EARLY_MS_MAX), [(20, vec![])]);
        confirm(&mut streams, 2);
        streams.follow([(2, 20, None), (3, 30, Some(2))].into_iter());
        assert_eq!(subscribe(&mut streams, 2_000), [(30, vec![])]);
    }

    /// Found by seed 783605099046 of `--eventual --reshape`.
    #[test]
    fn a_backlog_that_a_third_replica_relayed_is_not_awaited() {
        let upto = |time: u64| {
            // One entry, of replica 2.
            let bytes = [&[1, 2][..], &time.to_le_bytes()].concat();
            VersionVector::decode(&mut quorate_base::codec::Reader::new(&bytes)).unwrap()
        };
        let mut peer = Peer::default();
        assert!(peer.owes_backlog(&upto(5)), "its end is unknown");
        peer.on_subscribe(1, Vec::new(), &upto(5));
        peer.on_subscribe(2, Vec::new(), &upto(9));
        assert!(peer.owes_backlog(&upto(4)) && !peer.owes_backlog(&upto(5)));
    }

    /// Found by seed 783605098324 of `--eventual`.
    #[test]
    fn a_stream_that_waits_for_a_slower_one_is_drained() {
        let mut inflow = Inflow::default();
        inflow.begin_round(Vec::new());
        inflow.on_batches(1, true, vec![Arc::new(vec![0]), Arc::new(vec![0])]);
        inflow.note_early(0);
        assert!(inflow.is_drained());
        inflow.take(1);
        assert!(!inflow.is_drained());
    }

    #[test]
    fn no_more_is_sent_than_the_window_holds() {
        let (mut peer, nothing) = (Peer::default(), VersionVector::default());
        peer.on_subscribe(4, Vec::new(), &nothing);
        assert_eq!(peer.wants_after(0), Some(0), "to confirm it");
        assert!(peer.send(1, Vec::new(), (0, 0)).is_some() && peer.wants_after(0).is_none());
        peer.send(1, vec![Arc::new(vec![0; WINDOW_BYTES as usize])], (1, 9));
        peer.on_has(3, WINDOW_BYTES, &nothing);
        assert_eq!(peer.wants_after(9), None, "that was of another round");
        peer.on_has(4, WINDOW_BYTES, &nothing);
        assert_eq!(peer.wants_after(9), Some(1));
    }
}
