//! The keepalive interval of a link: the shortest that any worker at either end has asked for.

use super::KEEPALIVE_MS;
use crate::ids::WorkerId;
use crate::peer::message::PeerMessage;
use crate::peer::{self, Tag};
use quorate_base::Millis;
use quorate_base::codec::Reader;

/// The keepalive interval that a peer may ask for, which exceeds that of the largest cluster.
/// At the bound: the link uses this one.
const INTERVAL_MS_MAX: Millis = 60_000;

#[derive(Clone, Copy)]
pub(super) enum End {
    Own,
    Peer,
}

#[derive(Debug)]
pub(super) struct Keepalive {
    /// By end and worker.
    requested: [Vec<Millis>; 2],
    interval_ms: Millis,
}

impl Keepalive {
    pub(super) fn new() -> Self {
        Self { requested: [vec![KEEPALIVE_MS], vec![KEEPALIVE_MS]], interval_ms: KEEPALIVE_MS }
    }

    pub(super) fn interval_ms(&self) -> Millis {
        self.interval_ms
    }

    /// Records a message batch that is a [`PeerMessage::Keepalive`]. Returns false for any other.
    pub(super) fn take(&mut self, end: End, message_batch: &[u8]) -> bool {
        let mut reader = Reader::new(message_batch);
        let body = peer::next(&mut reader)
            .map(|it| it.1)
            .filter(|it| it.starts_with(&[Tag::Keepalive as u8]) && reader.is_empty());
        let Some(PeerMessage::Keepalive { worker, workers, interval_ms }) =
            body.and_then(PeerMessage::decode)
        else {
            return false;
        };
        let requested = &mut self.requested[end as usize];
        requested.resize(usize::from(workers).max(usize::from(worker) + 1), KEEPALIVE_MS);
        requested[usize::from(worker)] = interval_ms.max(KEEPALIVE_MS);
        self.interval_ms =
            self.requested.iter().flatten().copied().fold(INTERVAL_MS_MAX, Millis::min);
        true
    }
}

/// Returns the message batch with which a worker asks for an interval.
pub fn keepalive_request(worker: WorkerId, workers: WorkerId, interval_ms: Millis) -> Vec<u8> {
    let mut message_batch = Vec::new();
    peer::put_message(
        &mut message_batch,
        peer::Address::Worker(0),
        &PeerMessage::Keepalive { worker, workers, interval_ms },
    );
    message_batch
}
