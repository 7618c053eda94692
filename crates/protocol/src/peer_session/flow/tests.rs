use crate::peer::message::PeerMessage;
use crate::peer::{Address, put_message};
use crate::peer_session::{Hello, LINK_VERSION, Link, LinkError, LinkEvent, QUEUED_BYTES_MAX};
use quorate_base::Millis;
use std::collections::VecDeque;

/// Two ends, joined by a network with unlimited buffers.
struct Path {
    ends: [Link; 2],
    one_way_ms: Millis,
    bytes_ms: u64,
    now: Millis,
    /// By sender: when its line is free, in microseconds, and its packets with their arrival times.
    free_us: [u64; 2],
    in_flight: [VecDeque<(Millis, Vec<u8>)>; 2],
    /// By receiver.
    batches: [Vec<Vec<u8>>; 2],
    round_trips: [Vec<Millis>; 2],
}

impl Path {
    fn new(round_trip_ms: Millis, bytes_ms: u64) -> Self {
        let hello = |node| Hello { cluster: 7, node, version: LINK_VERSION, nonce: node };
        let mut path = Self {
            ends: [1, 2].map(|node| Link::new(hello(node), None, 0)),
            one_way_ms: round_trip_ms / 2,
            bytes_ms,
            now: 0,
            free_us: [0; 2],
            in_flight: Default::default(),
            batches: Default::default(),
            round_trips: Default::default(),
        };
        for from in 0..2 {
            let hello = path.ends[from].start(0);
            path.transmit(from, &hello);
        }
        path.run(2_000).unwrap();
        path
    }

    fn send(&mut self, from: usize, batch: &[u8]) {
        let frames = self.ends[from].seal(self.now, batch);
        self.transmit(from, &frames);
    }

    fn transmit(&mut self, from: usize, bytes: &[u8]) {
        for packet in bytes.chunks(16 << 10) {
            let start_us = self.free_us[from].max(self.now * 1_000);
            self.free_us[from] = start_us + packet.len() as u64 * 1_000 / self.bytes_ms;
            let at = self.free_us[from] / 1_000 + self.one_way_ms;
            self.in_flight[from].push_back((at, packet.to_vec()));
        }
    }

    fn run(&mut self, ms: Millis) -> Result<(), LinkError> {
        for _ in 0..ms {
            self.now += 1;
            (0..2).try_for_each(|at| self.step(at))?;
        }
        Ok(())
    }

    fn step(&mut self, at: usize) -> Result<(), LinkError> {
        let (now, mut events, mut out) = (self.now, Vec::new(), Vec::new());
        while let Some((_, packet)) = self.in_flight[1 - at].pop_front_if(|(due, _)| *due <= now) {
            self.ends[at].received(now, &packet, &mut events)?;
        }
        for event in events {
            match event {
                LinkEvent::Up(_) => self.ends[at].start_probing(now),
                LinkEvent::MessageBatch(batch) => self.batches[at].push(batch),
                LinkEvent::Clock(_) => {}
                LinkEvent::RoundTrip(ms) => self.round_trips[at].push(ms),
            }
        }
        if self.ends[at].next_deadline() <= now {
            self.ends[at].tick(now, &mut out)?;
        }
        self.transmit(at, &out);
        Ok(())
    }
}

/// Returns a batch with one Raft message: an append (1) or a heartbeat (7).
fn raft(kind: u8, bytes: usize) -> Vec<u8> {
    let mut batch = Vec::new();
    put_message(&mut batch, Address::Shard(0), &PeerMessage::Log(vec![kind; bytes]));
    batch
}

#[test]
fn a_far_link_comes_up_and_follows_a_change_of_route() {
    let mut path = Path::new(400, 5_000);
    for one_way_ms in [50, 150] {
        path.one_way_ms = one_way_ms;
        path.run(12_000).unwrap();
    }
    assert_eq!((path.round_trips[0][0], path.round_trips[0].last()), (400, Some(&300)));
    assert!(path.round_trips[0].contains(&100));
}

#[test]
fn a_far_link_outlasts_a_retransmission_and_a_near_one_times_out_early() {
    for (round_trip_ms, stall_ms, lasts) in [(230, 700, true), (230, 1_100, false), (2, 340, false)]
    {
        let mut path = Path::new(round_trip_ms, 5_000);
        path.free_us[0] = (path.now + stall_ms) * 1_000;
        assert_eq!(path.run(3_000).is_ok(), lasts, "{round_trip_ms} ms, stalled for {stall_ms}");
    }
}

#[test]
fn heartbeats_overtake_bulk_data_which_fills_the_link_and_stays_in_order() {
    for senders in [1, 2] {
        // Five seconds of data.
        let mut path = Path::new(200, 1_000);
        let appends = Vec::from_iter((0..5).map(|n| raft(1, 1_000_000 + n)));
        (0..senders).for_each(|from| appends.iter().for_each(|batch| path.send(from, batch)));
        let (heartbeat, short) = (raft(7, 11), raft(1, 20));
        for _ in 0..15 {
            path.send(0, &[&short[..], &heartbeat].concat());
            path.run(450).unwrap();
            let arrived = path.batches[1].iter_mut().find(|batch| batch.ends_with(&heartbeat));
            let batch = arrived.expect("the heartbeat has arrived");
            batch.truncate(batch.len() - heartbeat.len());
        }
        assert!(path.batches[1].concat() == [appends.concat(), short.repeat(15)].concat());
        assert_eq!(path.round_trips[0], [200], "queueing is not distance");
    }
}

#[test]
fn the_window_grows_to_fill_a_wide_link() {
    let mut path = Path::new(200, 100_000);
    path.send(0, &raft(1, 16 << 20));
    path.run(8 * 200).unwrap();
    assert_eq!(path.batches[1].len(), 1);
}

#[test]
fn a_full_queue_breaks_the_link() {
    let mut path = Path::new(200, 1_000);
    let batch = raft(1, QUEUED_BYTES_MAX / 2);
    (0..3).for_each(|_| path.send(0, &batch));
    assert_eq!(path.run(1), Ok(()));
    path.send(0, &batch);
    assert_eq!(path.run(1), Err(LinkError::Overflow));
}
