//! Round trips of the messages between nodes.

use super::*;
use crate::ids::ConnId;
use crate::peer::comparison::{Comparing, Verdict};
use crate::peer::delivery::{Delivery, Piece};
use crate::peer::feed::order::{FeedId, Position};
use crate::peer::repair::Repairing;
use quorate_cluster::Change;
use quorate_data::table::{KeyRange, Patch};
use quorate_resp::Proto;

use crate::plan::{Part, Plan, Step};
use quorate_data::prepared::TransactionId;
use quorate_data::requests::RequestId;
use quorate_placement::{Action, Division, Work};

/// Messages whose encoding must be complete to decode.
pub(in crate::peer) fn samples() -> Vec<PeerMessage> {
    let id = RequestId { session: 1 << 60, number: 300 };
    let args = Args::new(&[b"SET", b"k", b""]);
    let request = |body| {
        PeerMessage::Request(Request {
            sequence: None,
            on_behalf_of: None,
            has_digests: false,
            later_writes: Vec::new(),
            term: 0,
            unchanged_since: None,
            ticket: 7,
            round: 2,
            name: Some((id, 299)),
            author: Some(ConnId(300)),
            authority: 300,
            swaps_known: 400,
            proto: Proto::Resp3,
            body,
        })
    };
    let transaction = TransactionId { coordinator: 300, request: id };
    let watched = vec![(b"w".to_vec(), false, 900)];
    let part = Part { watched, commands: vec![args.clone()] };
    let members = Members { voters: vec![1, 2], learners: vec![3], outgoing: vec![2, 300] };
    let order = |action| PeerMessage::Order(Order { shard: 9, epoch: 300, action });
    let mark = Checkpoint { applied: 5, term: 2, keys: 1 };
    let pairs = vec![(b"k".to_vec(), b"v".to_vec())];
    vec![
        request(Body::Command(args.clone())),
        request(Body::Part { map: 300, time: None, args: args.clone() }),
        request(Body::Part { map: 300, time: Some(400), args: args.clone() }),
        request(Body::Deliver(Box::new(Delivery {
            id: 300,
            from: 7,
            part: quorate_data::place::Part { prefix: b"a:".to_vec(), first: 300, last: 16_383 },
            attempt: 1 << 60,
            time: 5,
            voters: 3,
            piece: Piece::Open { items: b"items".to_vec(), watches: Vec::new() },
        }))),
        request(Body::Exec {
            watched: vec![(b"w".to_vec(), true, 900)],
            commands: vec![args.clone(), args.clone()],
        }),
        request(Body::Watch(args.clone())),
        request(Body::Open(9)),
        request(Body::Outcome(id)),
        request(Body::Change(Box::new(Change::Drain { node: "n".into(), on: true }))),
        request(Body::Explain(300)),
        request(Body::Look { keys: args.clone(), commands: vec![args.clone()] }),
        request(Body::Prepare {
            id: transaction,
            patient: true,
            exec: false,
            time: None,
            part: part.clone(),
        }),
        request(Body::Decide {
            patient: false,
            part,
            plan: Plan { exec: true, steps: vec![Step::Whole((300, 1))] },
            replies: [(300, vec![b"+OK".to_vec(), Vec::new()])].into(),
        }),
        request(Body::Settle { id: transaction, committed: true }),
        request(Body::RequestState(id)),
        PeerMessage::Answer { ticket: 7, reply: b"+OK\r\n".to_vec() },
        PeerMessage::Refused { round: 1, ticket: 7, why: Refusal::NoSession },
        PeerMessage::Cancel { ticket: 7, how: Cancel::Error },
        PeerMessage::Chunk(Chunk { transfer: 3, number: 1, mark, last: true, pairs }),
        PeerMessage::Received { transfer: 3, number: 1 },
        PeerMessage::Want,
        PeerMessage::Leads { term: 3, index: 300, members: members.clone() },
        PeerMessage::Host { index: 300, members: members.clone() },
        PeerMessage::Member { here: true },
        PeerMessage::Removed { index: 300 },
        PeerMessage::Claim { reaches: vec![1, 300] },
        PeerMessage::Taken { shard: Some(300) },
        PeerMessage::Taken { shard: None },
        PeerMessage::GoesOn,
        PeerMessage::Busy,
        PeerMessage::Working { worker: 1, workers: 3 },
        PeerMessage::Marker(Marker { time: 1 << 41, backed_up: 300, verified: 0 }),
        PeerMessage::Source(Box::new(SourceFacts {
            is_up: true,
            offset: 300,
            id: "a".into(),
            ..SourceFacts::default()
        })),
        PeerMessage::Subscribers {
            ticket: 300,
            worker: 2,
            query: SubscriberQuery { kind: Kind::Sharded, exact: true, names: vec![b"c".to_vec()] },
        },
        PeerMessage::Subscribed { ticket: 300, found: [(b"c".to_vec(), 300)].into() },
        PeerMessage::ShardSizes {
            worker: 300,
            sizes: ShardSizes {
                epoch: MigrationEpoch { last: 300, pending: 2 },
                bytes: vec![(1, 300), (300, 1 << 40)],
            },
        },
        PeerMessage::Track { ticket: 300, worker: 3 },
        PeerMessage::Keepalive { worker: 1, workers: 2, interval_ms: 300 },
        PeerMessage::Delegated(
            GatherId { worker: 1, gather: 300 },
            Box::new(Body::Part { map: 2, time: Some(3), args: Args::new(&[b"dbsize"]) }),
        ),
        PeerMessage::DelegatedReply(GatherId { worker: 1, gather: 300 }, b":1\r\n".into()),
        PeerMessage::FeedClock(9_000),
        PeerMessage::FeedOrder(OrderMessage::one(
            OrderKind::Reached,
            Position { feed: FeedId { process: 1 << 50, node: 3, worker: 1 }, number: u64::MAX },
        )),
        PeerMessage::KnowsTopics { ticket: 300, has_gap: true, by: 1, of: 2 },
        PeerMessage::Topics(crate::peer::topics::Topics {
            worker: 1,
            workers: 2,
            ticket: 300,
            since: 9_000,
            is_complete: true,
            topics: vec![0, 300],
        }),
        PeerMessage::Tracked { ticket: 300, by: 3, of: 300 },
        PeerMessage::Changed { all: true, keys: vec![b"k".to_vec()] },
        PeerMessage::AwaitVersion { worker: 3, version: (1, 300) },
        PeerMessage::EventsEnabled { by: 3, age_ms: 300 },
        PeerMessage::KnowsVersion { version: (1, 300), by: 3, of: 300 },
        PeerMessage::SwapReady(SwapReady {
            through: 300,
            worker: 1,
            workers: 2,
            linked: vec![4, 5],
        }),
        PeerMessage::UnnamedReads(UnnamedReads { keys: vec![b"k".to_vec()], may_be_stale: true }),
        PeerMessage::ChangedOwn(vec![(ConnId(300), b"k".to_vec())]),
        PeerMessage::Report(Box::new(Report {
            shard: 9,
            leader: 2,
            term: 3,
            epoch: 300,
            members,
            near: vec![2, 3],
            bytes: 1 << 40,
            load: 12,
            cut: Some(300),
            work: None,
        })),
        PeerMessage::Report(Box::new(Report {
            members: Members { voters: vec![2], ..Members::default() },
            work: Some(Work {
                worker_percent: 90,
                saturated_windows: 3,
                workers: 4,
                cost: 400_000,
                division: Division::Spanning,
            }),
            ..Report::default()
        })),
        order(Action::AddReplica { node: 4, instead_of: Some(300) }),
        order(Action::AddReplica { node: 4, instead_of: None }),
        order(Action::Promote { node: 4 }),
        order(Action::Replace { old: 2, new: 4 }),
        order(Action::Transfer { from: 2, to: 3 }),
        order(Action::Remove { node: 300 }),
    ]
}

#[test]
fn messages_round_trip_and_a_truncated_one_is_rejected() {
    for message in samples() {
        let bytes = message.encode();
        for len in 0..bytes.len() {
            let cut = PeerMessage::decode(&bytes[..len]);
            // Chunks and lists may end after any element, and a report before its last field.
            let shorter = match &cut {
                Some(PeerMessage::Chunk(chunk)) => chunk.pairs.is_empty(),
                Some(PeerMessage::Report(report)) => report.cut.is_none(),
                Some(PeerMessage::Subscribers { query, .. }) => query.names.is_empty(),
                Some(PeerMessage::Subscribed { found, .. }) => found.is_empty(),
                Some(PeerMessage::Changed { keys, .. }) => keys.is_empty(),
                Some(PeerMessage::ChangedOwn(own)) => own.is_empty(),
                _ => false,
            };
            assert!(cut.is_none() || shorter, "{message:?} truncated at {len}");
        }
        assert_eq!(PeerMessage::decode_long(bytes.clone()).as_ref(), Some(&message));
        assert_eq!(PeerMessage::decode(&bytes), Some(message));
    }
    let piece = PeerMessage::Piece { worker: 300, left: 1 << 20, bytes: b"x".to_vec() };
    for message in [PeerMessage::Log(b"x".to_vec()), piece] {
        assert_eq!(PeerMessage::decode(&message.encode()), Some(message));
    }
}

#[test]
fn the_requests_of_coordinators_round_trip() {
    let id =
        TransactionId { coordinator: 300, request: RequestId { session: 1 << 60, number: 300 } };
    let part = Part {
        watched: vec![(b"w".to_vec(), true, 9)],
        commands: vec![Args::new(&[b"GET", b"k"])],
    };
    let bodies = [
        Body::Transact { exec: true, part: part.clone() },
        Body::Prepare { id, patient: true, exec: true, time: Some(7), part: part.clone() },
        Body::Fetch { id, hold: Hold::Shard, part },
        Body::Release { id, is_timed: true, keeps_hold: false, keys: Args::default() },
    ];
    let requests = bodies.map(|body| {
        let Some(PeerMessage::Request(plain)) =
            samples().into_iter().find(|it| matches!(it, PeerMessage::Request(_)))
        else {
            unreachable!("the samples have requests")
        };
        let sequence = Some(Sequence { client: ConnId(300), place: Place::Recalled });
        PeerMessage::Request(Request {
            sequence,
            on_behalf_of: Some(9),
            has_digests: true,
            later_writes: vec![RequestId { session: 3, number: 4 }],
            term: 7,
            unchanged_since: Some(0),
            body,
            ..plain
        })
    });
    let shown = crate::peer::stale::Shown { shard: 300, index: 400, time: 500 };
    use quorate_data::eventual::{self, Elements, Excerpt, Supply};
    let (range, mark) = (KeyRange::of(b"k"), Checkpoint { applied: 300, term: 4, keys: 5 });
    let (ranges, pairs) = ([range.clone()].into_iter().collect(), vec![(b"k".into(), b"v".into())]);
    let (batches, places) = (vec![vec![3, 1].into()], vec![range.clone()]);
    let excerpt =
        Excerpt { places: Clone::clone(&ranges), pairs: pairs.clone(), tail: batches.clone() };
    let repairs = [
        Repairing::Request(eventual::Request {
            replica: 2,
            seen: Default::default(),
            elements: places.clone(),
            places,
        }),
        Repairing::Supply(Box::default()),
        Repairing::Supply(Box::new(Supply {
            elements: Some(Elements {
                ranges: ranges.clone(),
                pairs: pairs.clone(),
                tail: batches.clone(),
            }),
            lacking: batches,
            excerpt: Some(excerpt),
            bare: ranges.clone(),
            is_intact: true,
        })),
        Repairing::Ask(300),
        Repairing::Offer(Some(300)),
        Repairing::Offer(None),
        Repairing::Fetch(vec![range]),
        Repairing::Patch(Patch { ranges, pairs, mark, is_cut: true }),
    ];
    let repairs = repairs.map(|says| PeerMessage::Repair(RepairMessage { attempt: 7, says }));
    let comparisons = [
        Comparing::Begin(300),
        Comparing::Digest(Some(u64::MAX)),
        Comparing::Digest(None),
        Comparing::Verdict(Verdict::Undecided),
    ];
    let comparisons =
        comparisons.map(|says| PeerMessage::Comparison(ComparisonMessage { id: 7, says }));
    let shown = PeerMessage::Stale(StaleMessage::Shown(vec![shown]));
    for message in requests.into_iter().chain(repairs).chain(comparisons).chain([shown]) {
        let bytes = message.encode();
        assert!((1..bytes.len()).all(|len| PeerMessage::decode(&bytes[..len]).is_none()));
        assert_eq!(PeerMessage::decode(&bytes), Some(message));
    }
}

#[test]
fn damaged_messages_never_panic() {
    for message in samples() {
        quorate_base::testing::damaged_copies(&message.encode())
            .take(1_000)
            .for_each(|it| crate::fuzz::decode(&it));
    }
}
