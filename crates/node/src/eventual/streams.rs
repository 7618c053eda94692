//! Batches on their way between the copies of a shard.
//!
//! Each copy *subscribes* to each other one that it has a link with. It says what it has, and which further
//! copies it *hears* itself. It then gets all other batches that the sender has on disk, in the order of the
//! sender's log. So a batch usually travels once, from its author; and where two copies have no link, a third
//! passes on what they write.
//!
//! A batch waits here until what its author had seen has come, which another stream brings. If that takes
//! long, the copy subscribes anew and asks for everything. A new subscription is another *round*: what is still
//! on its way of the last one is dropped, and comes again.
//!
//! It does not know what batches say, or how messages travel.

use super::progress::Progress;
use crate::protocol::peer::eventual::{Batch, EventualMessage};
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis};
use quorate_data::eventual::{Dot, ReplicaId, VersionVector};
use std::collections::{BTreeMap, VecDeque};

/// Bytes of batches that a copy has sent to another one, and that this one does not have on disk yet.
/// At the bound: the next wait in the backlog.
const WINDOW_BYTES: u64 = 1 << 20;

/// Bytes of batches in one message, unless a single one has more.
/// At the bound: another message follows.
pub(crate) const BATCHES_BYTES: usize = 128 << 10;

/// A subscription that is not confirmed is sent again after so long: the other copy may not have known this
/// one.
const AGAIN_MS: Millis = 200;

/// How long a batch waits for one that another stream is to bring.
/// At the bound: its sender is asked for everything, for ten times as long.
const EARLY_MS_MAX: Millis = 1_000;

/// The streams of one copy, by the other copies.
#[derive(Debug, Default)]
pub(crate) struct Streams(BTreeMap<ReplicaId, Peer>);

/// Another copy.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    /// The session of the link there, while it is up.
    link: Option<u64>,
    /// What it has said to have on disk.
    pub(crate) has: VersionVector,
    outflow: Option<Outflow>,
    pub(crate) inflow: Inflow,
    /// Its clock is far ahead, and that was told.
    pub(crate) is_ahead: bool,
    pub(crate) progress: Progress,
}

/// What goes to another copy.
#[derive(Debug)]
struct Outflow {
    round: u64,
    hears: Vec<ReplicaId>,
    /// It was sent all that it wants up to this index.
    upto: Index,
    /// Bytes that were sent in this round, and that it is done with.
    sent: u64,
    done: u64,
    /// It was told that it has got all there was.
    had_all: bool,
}

/// What comes from another copy.
#[derive(Debug, Default)]
pub(crate) struct Inflow {
    round: u64,
    /// What was said in it; none before the first one on this link.
    hears: Option<Vec<ReplicaId>>,
    /// When it was asked for, until it is confirmed.
    asked_at: Option<Millis>,
    /// A round was confirmed on this link.
    is_heard: bool,
    /// The sender had no more at some time.
    had_all: bool,
    waiting: VecDeque<Batch>,
    /// Since when the first one waits for others, and until when everything is asked for.
    early_since: Option<Millis>,
    all_until: Millis,
    /// Bytes that were taken in this round.
    taken: u64,
    /// How many of them are on disk once the log is committed so far.
    unsynced: VecDeque<(Index, u64)>,
}

impl Streams {
    /// Goes on with these other copies, at these nodes, with these links.
    pub(crate) fn follow(&mut self, peers: impl Iterator<Item = (ReplicaId, NodeId, Option<u64>)>) {
        let mut known = std::mem::take(&mut self.0);
        for (id, node, link) in peers {
            let mut peer = known.remove(&id).unwrap_or_default();
            if peer.link != link {
                peer.outflow = None;
                peer.inflow = Inflow { round: peer.inflow.round, ..Inflow::default() };
            }
            (peer.node, peer.link) = (node, link);
            self.0.insert(id, peer);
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

    /// The subscriptions that copy `me` is to send now, which has `seen` on disk.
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
            } else if inflow.asked_at.is_none_or(|at| now < at + AGAIN_MS) {
                continue;
            }
            inflow.asked_at = Some(now);
            let (round, seen) = (inflow.round, seen.clone());
            messages.push((peer.node, EventualMessage::Subscribe { copy: me, round, hears, seen }));
        }
        messages
    }
}

impl Peer {
    /// Whether batches go both ways.
    pub(crate) fn is_in_touch(&self) -> bool {
        self.outflow.is_some() && self.inflow.is_heard
    }

    /// It subscribes.
    pub(crate) fn on_subscribe(&mut self, round: u64, hears: Vec<ReplicaId>, seen: &VersionVector) {
        self.has.join(seen);
        if self.outflow.as_ref().is_none_or(|outflow| outflow.round != round) {
            self.outflow =
                Some(Outflow { round, hears, upto: 0, sent: 0, done: 0, had_all: false });
        }
    }

    /// It has more on disk.
    pub(crate) fn on_has(&mut self, round: u64, bytes: u64, seen: &VersionVector) {
        self.has.join(seen);
        if let Some(outflow) = self.outflow.as_mut().filter(|outflow| outflow.round == round) {
            outflow.done = bytes.min(outflow.sent);
        }
    }

    /// Behind which index it is to get batches now, where the log is committed up to `commit`.
    pub(crate) fn wants_after(&self, commit: Index) -> Option<Index> {
        let outflow = self.outflow.as_ref()?;
        let has_room = outflow.sent - outflow.done < WINDOW_BYTES;
        (has_room && (outflow.upto < commit || !outflow.had_all)).then_some(outflow.upto)
    }

    /// Whether it is to get this batch from here.
    pub(crate) fn wants(&self, dot: Dot) -> bool {
        !self.has.has(dot) && self.outflow.as_ref().is_some_and(|it| !it.hears.contains(&dot.copy))
    }

    /// These batches of copy `me` go to it, and no others are wanted up to `upto`. The message, if there is
    /// anything to say.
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

    /// Batches have come.
    pub(crate) fn on_batches(&mut self, round: u64, is_all: bool, batches: Vec<Batch>) {
        if round == self.round && self.hears.is_some() {
            (self.asked_at, self.is_heard) = (None, true);
            self.had_all |= is_all;
            self.waiting.extend(batches);
        }
    }

    /// Whether it has brought all that the other copy had at some time.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.had_all
    }

    /// The batch whose turn it is.
    pub(crate) fn first(&self) -> Option<Batch> {
        self.waiting.front().cloned()
    }

    /// That one has to wait for others.
    pub(crate) fn note_early(&mut self, now: Millis) {
        self.early_since.get_or_insert(now);
    }

    /// That one is in the log, which ends at `last`.
    pub(crate) fn take(&mut self, last: Index) {
        self.taken += self.waiting.pop_front().map_or(0, |batch| batch.len() as u64);
        self.early_since = None;
        self.unsynced.push_back((last, self.taken));
    }

    /// What copy `me` tells the sender now that it has `seen` on disk, up to the index `commit`.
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

    /// Node and `hears` of the subscriptions of copy 1.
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
    fn a_third_copy_passes_on_only_what_does_not_come_from_its_author() {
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
