//! The bytes of every peer message of release c345f54, which must never change.

use super::delivery::{Delivery, Piece};
use super::eventual::{CacheReport, EventualMessage};
use super::inquiry::InquiryMessage;
use super::message::{Body, Cancel, PeerMessage, Refusal, Request, tests::samples};
use super::proof::CertificateProof;
use super::stale::{Needs, Position, ReadBatch, Served, StaleMessage};
use super::{Address, put_message};
use crate::ids::ConnId;
use crate::peer_session::{Hello, Incarnation, Link};
use crate::plan::{Part, Plan, Step};
use crate::process_identity::{Greeted, Greeting, Process, Starts};
use crate::redis_sync::{PrimaryFacts, SourceFacts};
use crate::request::Args;
use crate::status_query::StatusQuery;
use quorate_base::codec::Reader;
use quorate_base::testing::assert_released_bytes;
use quorate_cluster::staleness::Fallback;
use quorate_cluster::status::PeerAbout;
use quorate_data::eventual::{Digests, VersionVector};
use quorate_resp::Proto;
use std::sync::Arc;

#[test]
fn peer_messages_have_the_bytes_of_release_c345f54() {
    let messages = [samples(), requests(), others(), eventual(), stale()];
    let encodings = messages.into_iter().flatten().map(|message| {
        let bytes = message.encode();
        assert_eq!(PeerMessage::decode(&bytes), Some(message));
        bytes
    });
    let all = encodings.chain(batches()).chain(frames());
    assert_released_bytes(include_str!("released/c345f54.txt"), all);
}

fn delivery(piece: Piece) -> Box<Delivery> {
    let part = quorate_data::place::Part { prefix: b"a:".to_vec(), first: 1, last: 300 };
    Box::new(Delivery { id: 2, from: 3, part, attempt: 4, time: 5, voters: 6, piece })
}

fn requests() -> Vec<PeerMessage> {
    let steps = vec![
        Step::Sum(vec![(1, 2)]),
        Step::Same(vec![(3, 4)]),
        Step::Merge { sources: vec![(5, 6), (7, 8)], order: vec![1, 0] },
        Step::Given(b"+OK\r\n".to_vec()),
    ];
    let (part, plan) = (Part::default(), Plan { exec: false, steps });
    let bodies = [
        Body::Probe,
        Body::Deliver(delivery(Piece::Begin)),
        Body::Deliver(delivery(Piece::Keys(b"items".to_vec()))),
        Body::Decide { patient: true, part, plan, replies: [].into() },
    ];
    let request = |body| Request {
        sequence: None,
        on_behalf_of: None,
        has_digests: false,
        later_writes: Vec::new(),
        ticket: 1,
        round: 2,
        name: None,
        author: None,
        authority: 0,
        swaps_known: 0,
        proto: Proto::Resp2,
        body,
    };
    bodies.map(request).map(PeerMessage::Request).into()
}

fn others() -> Vec<PeerMessage> {
    let about = PeerAbout {
        listed_spaces: Vec::new(),
        client_address: "a:1".into(),
        version: "0.2.0".into(),
        disk_free_bytes: Some(300),
        level: 16,
        ..PeerAbout::default()
    };
    let source = SourceFacts {
        is_syncing: true,
        offset: 1,
        heard_s: 2,
        left_out: 3,
        incomplete: "why".into(),
        primaries: vec![PrimaryFacts {
            address: "b:2".into(),
            is_up: true,
            offset: 4,
            id: String::new(),
        }],
        ..SourceFacts::default()
    };
    let words = Args::new(&[b"CLIENT", b"LIST"]);
    vec![
        PeerMessage::Log(b"x".to_vec()),
        PeerMessage::Refused { round: 1, ticket: 2, why: Refusal::NotLeader },
        PeerMessage::Cancel { ticket: 1, how: Cancel::Gone },
        PeerMessage::Cancel { ticket: 1, how: Cancel::TimeOut },
        PeerMessage::About(about),
        PeerMessage::Ping { stamp: 300 },
        PeerMessage::Pong { stamp: 300 },
        PeerMessage::Map(b"map".to_vec()),
        PeerMessage::Piece { worker: 1, left: 300, bytes: b"x".to_vec() },
        PeerMessage::Source(Box::new(source)),
        PeerMessage::Inquiry(InquiryMessage::Ask { ticket: 1, worker: 2, words }),
        PeerMessage::Inquiry(InquiryMessage::Answer { ticket: 1, of: 2, count: 3, text: vec![4] }),
    ]
}

fn eventual() -> Vec<PeerMessage> {
    // These types have private fields. The vector has one dot.
    let vector = VersionVector::decode(&mut Reader::new(&[1, 5, 6, 0, 0, 0, 0, 0, 0, 0])).unwrap();
    let (seen, batches) = (|| vector.clone(), || vec![Arc::new(b"batch".to_vec())]);
    // No context, round 1, places 2 to 3, and one hash.
    let digests = [&[0, 1, 2, 3][..], &4_u64.to_le_bytes(), &5_u64.to_le_bytes()].concat();
    let digests = Box::new(Digests::decode(&mut Reader::new(&digests)).unwrap());
    let (forward_to, reads) = (vec![2], vec![(b"k".to_vec(), 3)]);
    let report = CacheReport { copy: 1, evicts: true, suspends: false, forward_to, reads };
    let messages = [
        EventualMessage::Subscribe { copy: 1, round: 2, hears: vec![3], seen: seen() },
        EventualMessage::Batches { copy: 2, round: 3, is_all: true, batches: batches() },
        EventualMessage::Has { copy: 1, round: 2, bytes: 3, seen: seen() },
        EventualMessage::Offer { epoch: 1, batches: batches() },
        EventualMessage::Taken { adopts: true, seen: seen() },
        EventualMessage::Await(seen()),
        EventualMessage::Seen(seen()),
        EventualMessage::Deliver { ticket: 1, delivery: delivery(Piece::Begin) },
        EventualMessage::Delivered { ticket: 1, reply: vec![2] },
        EventualMessage::Compare { copy: 1, check: 2, digests },
        EventualMessage::Compared { copy: 2, check: 3, same: true },
        EventualMessage::Cache(Box::new(report)),
    ];
    messages.map(PeerMessage::Eventual).into()
}

fn stale() -> Vec<PeerMessage> {
    let position = Position { commit: 2, term: 3, last: 4, time: 500 };
    let needs = Needs { index: 3, map: 4, expired_until: 500 };
    let reads = vec![(Proto::Resp3, Args::new(&[b"GET", b"k"]))];
    let served = Served { replies: vec![vec![7]], applied: 3, fallback: Some(Fallback::Locked) };
    let messages = [
        StaleMessage::Answer { ticket: 1, reply: vec![6], position },
        StaleMessage::Read(ReadBatch { client: ConnId(1), id: 2, needs, commit: (6, 7), reads }),
        StaleMessage::Served { client: ConnId(1), id: 2, served },
        StaleMessage::Used(vec![(b"k".to_vec(), 2)]),
    ];
    messages.map(PeerMessage::Stale).into()
}

/// The addresses in a batch, and the messages that the runtime exchanges.
fn batches() -> Vec<Vec<u8>> {
    let mut addressed = Vec::new();
    put_message(&mut addressed, Address::Shard(300), &PeerMessage::Want);
    put_message(&mut addressed, Address::Worker(2), &PeerMessage::Busy);
    let process = Process { directory: 3, start: 4 };
    let mut starts = Starts::begin(5, Vec::new(), [(2, process)].into());
    let (mut greeting, introduction) = Greeting::begin(&starts, 1, 2, 3);
    let Ok(Greeted::Answer(answer)) = greeting.take(&mut starts.clone(), &introduction) else {
        panic!("an introduction is answered");
    };
    [2, 6].into_iter().for_each(|node| starts.on_up(node, Some(process)));
    let (_, company) = starts.company().next().unwrap();
    vec![
        addressed,
        introduction,
        answer,
        company,
        StatusQuery::Question(vec![1]).encode(),
        StatusQuery::Answer(vec![1]).encode(),
        CertificateProof { certificate: vec![1], signature: vec![2] }.encode(),
    ]
}

/// A session's hello, its keepalive, a batch, a probe and the answer to that.
fn frames() -> Vec<Vec<u8>> {
    let hello = |node, nonce| Hello { cluster: 7, node, version: 1, nonce };
    let incarnation = Incarnation { id: 8, replaced_at: 9 };
    let mut a = Link::new(hello(1, 3), Some(2), 0).with_incarnation(incarnation);
    let mut b = Link::new(hello(2, 4), None, 0);
    let answer = |link: &mut Link, bytes: &[u8]| {
        let mut out = Vec::new();
        link.received(0, bytes, &mut Vec::new()).unwrap();
        link.tick(0, &mut out).unwrap();
        out
    };
    let (from_a, from_b) = (a.start(0), b.start(0));
    let (keepalive, from_b) = (answer(&mut a, &from_b), answer(&mut b, &from_a));
    answer(&mut a, &from_b);
    answer(&mut b, &keepalive);
    let batch = a.seal(0, b"batch");
    answer(&mut b, &batch);
    a.start_probing(0);
    let probe = answer(&mut a, &[]);
    let ack = answer(&mut b, &probe);
    vec![from_a, keepalive, batch, probe, ack]
}
