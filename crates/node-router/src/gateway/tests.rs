use crate::gateway::*;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::request::Args;

const PEER: Target = Target::Peer { node: 2, link: 1 };
const OTHER: Target = Target::Peer { node: 3, link: 1 };

fn request(reply_id: u64, writes: bool, blocks: bool) -> NewRequest {
    let body = Body::Command(Args::new(&[b"any", b"key"]));
    let origin = Origin::Reply { conn: ConnId(1), reply_id: ReplyId(reply_id) };
    NewRequest {
        origin,
        proto: Proto::Resp2,
        body,
        id: None,
        authority: 0,
        swaps_known: 0,
        writes,
        blocks,
        publishes: false,
        spec: None,
        space: None,
        ordering: None,
        committed: 0,
    }
}

fn read(reply_id: u64) -> NewRequest {
    request(reply_id, false, false)
}

fn write(reply_id: u64) -> NewRequest {
    request(reply_id, true, false)
}

/// Sends all pending requests and returns their tickets.
fn sent(gateway: &mut Gateway, turn: &mut Turn, leader: Target) -> Vec<u64> {
    let Some(target) = gateway.aim(turn, Some(leader)) else { return Vec::new() };
    std::iter::from_fn(|| gateway.next(turn, target)).map(|request| request.ticket).collect()
}

/// Opens a session, so that writes can get ids.
fn open(gateway: &mut Gateway, turn: &mut Turn, leader: Target) {
    let target = gateway.aim(turn, Some(leader)).unwrap();
    let opening = gateway.next(turn, target).unwrap();
    assert!(matches!(opening.body, Body::Open(_)));
    assert!(gateway.on_opened(opening.ticket));
}

fn replies(turn: &mut Turn) -> Vec<(u64, String)> {
    let reported_index = std::mem::take(&mut turn.replies).into_iter().map(|(origin, reply)| {
        let Origin::Reply { reply_id, .. } = origin else { panic!("{origin:?} did not ask") };
        let text = String::from_utf8(reply).unwrap();
        (reply_id, text.split(' ').next().unwrap().to_owned())
    });
    reported_index.map(|(id, reply)| (id.0, reply)).collect()
}

#[test]
fn what_is_not_answered_goes_to_the_next_leader_in_the_same_order() {
    let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
    (1..=3).for_each(|reply_id| assert!(gateway.admit(&mut turn, read(reply_id))));
    assert_eq!(sent(&mut gateway, &mut turn, PEER), [1, 2, 3]);
    assert_eq!(sent(&mut gateway, &mut turn, PEER), [0_u64; 0], "they are under way");
    gateway.conclude(&mut turn, 2, b"+OK".to_vec());
    assert_eq!(sent(&mut gateway, &mut turn, OTHER), [1, 3]);
    assert_eq!(replies(&mut turn), [(2, "+OK".into())]);
}

#[test]
fn a_write_waits_for_a_session_and_what_follows_waits_with_it() {
    let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
    gateway.admit(&mut turn, write(1));
    gateway.admit(&mut turn, read(2));
    let target = gateway.aim(&mut turn, Some(PEER)).unwrap();
    let opening = gateway.next(&mut turn, target).unwrap();
    assert!(matches!(opening.body, Body::Open(_)));
    assert!(gateway.next(&mut turn, target).is_none());
    assert!(gateway.on_opened(opening.ticket));
    let named = gateway.next(&mut turn, target).unwrap();
    assert_eq!((named.ticket, named.name.is_some()), (1, true));
    assert_eq!(gateway.next(&mut turn, target).unwrap().ticket, 2);
}

#[test]
fn a_refusal_is_believed_only_of_a_write_that_is_under_way_once() {
    for (rejected, reported_index) in
        [(Some(1), "-MISCONF"), (Some(STEPPED_DOWN), "-UNKNOWN"), (None, "-UNKNOWN")]
    {
        let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
        gateway.admit(&mut turn, write(1));
        open(&mut gateway, &mut turn, PEER);
        assert_eq!(sent(&mut gateway, &mut turn, PEER), [1]);
        if let Some(ticket) = rejected {
            let round = gateway.round;
            assert!(gateway.on_refused(&mut turn, Some(2), 0, (round, ticket), Refusal::NotLeader));
            gateway.clear_backoff();
        }
        assert_eq!(sent(&mut gateway, &mut turn, OTHER), [1]);
        gateway.on_answer(&mut turn, 0, 1, error("MISCONF The disk is full"));
        assert_eq!(replies(&mut turn), [(1, reported_index.into())]);
    }
}

#[test]
fn a_refused_round_goes_out_again_after_a_while_or_to_another_leader() {
    let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
    (1..=2).for_each(|reply_id| assert!(gateway.admit(&mut turn, read(reply_id))));
    sent(&mut gateway, &mut turn, PEER);
    let round = gateway.round;
    assert!(!gateway.on_refused(&mut turn, Some(3), 0, (round, 1), Refusal::NotLeader), "who?");
    assert!(gateway.on_refused(&mut turn, Some(2), 0, (round, 1), Refusal::NotLeader));
    assert!(!gateway.on_refused(&mut turn, Some(2), 0, (round, 2), Refusal::NotLeader), "old news");
    assert_eq!(sent(&mut gateway, &mut turn, PEER), [0_u64; 0]);
    gateway.clear_backoff();
    assert_eq!(sent(&mut gateway, &mut turn, OTHER), [1, 2]);
    assert!(gateway.on_refused(&mut turn, Some(3), 0, (gateway.round, 1), Refusal::NotLeader));
    turn.now.mono += RETRY_MS;
    assert_eq!(sent(&mut gateway, &mut turn, OTHER), [1, 2]);
}

#[test]
fn a_read_does_not_see_what_came_after_it() {
    let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
    gateway.admit(&mut turn, write(1));
    open(&mut gateway, &mut turn, PEER);
    gateway.admit(&mut turn, read(2));
    gateway.admit(&mut turn, write(3));
    assert_eq!(sent(&mut gateway, &mut turn, PEER).len(), 3);
    // The answer of the read is lost with the link.
    sent(&mut gateway, &mut turn, OTHER);
    assert_eq!(replies(&mut turn), [(2, "-TRYAGAIN".into())]);
}

#[test]
fn when_time_is_over_only_what_was_never_sent_is_known_not_to_have_executed() {
    let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
    gateway.admit(&mut turn, write(1));
    open(&mut gateway, &mut turn, PEER);
    sent(&mut gateway, &mut turn, PEER);
    gateway.admit(&mut turn, write(2));
    gateway.aim(&mut turn, None);
    turn.now.mono = gateway.deadline().unwrap();
    assert!(gateway.give_up_late(&mut turn, 0).is_empty());
    assert_eq!(replies(&mut turn), [(1, "-UNKNOWN".into()), (2, "-NOQUORUM".into())]);
    assert!(!gateway.has_requests());
}

#[test]
fn a_disconnect_cancels_blocked_requests_at_the_leader() {
    let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
    gateway.admit(&mut turn, request(1, false, true));
    assert!(gateway.forget(|_| true).is_empty(), "nobody has heard of it");
    gateway.admit(&mut turn, request(2, false, true));
    gateway.admit(&mut turn, read(3));
    sent(&mut gateway, &mut turn, PEER);
    assert_eq!(gateway.deadline(), Some(REQUEST_MS), "the blocked one may wait for ever");
    assert_eq!(gateway.forget(|_| true), [(2, Some(PEER))]);
    assert!(replies(&mut turn).is_empty());
}

#[test]
fn a_long_pipeline_is_not_late_while_it_is_answered() {
    let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
    (1..=10).for_each(|reply_id| assert!(gateway.admit(&mut turn, read(reply_id))));
    sent(&mut gateway, &mut turn, PEER);
    for ticket in 2..=4 {
        turn.now.mono += REQUEST_MS - 1;
        gateway.give_up_late(&mut turn, 0);
        gateway.on_answer(&mut turn, 0, ticket, b"+OK".to_vec());
    }
    // The first request was skipped and has timed out.
    let (lost, answered) = ((1, "-NOQUORUM".into()), |reply_id| (reply_id, "+OK".into()));
    assert_eq!(replies(&mut turn), [answered(2), lost, answered(3), answered(4)]);
    turn.now.mono = gateway.deadline().unwrap();
    gateway.give_up_late(&mut turn, 0);
    assert_eq!(replies(&mut turn).len(), 6, "nothing is answered any more");
}

#[test]
fn a_half_closed_client_does_not_wait_for_a_leader() {
    let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
    gateway.admit(&mut turn, read(1));
    sent(&mut gateway, &mut turn, PEER);
    gateway.aim(&mut turn, None);
    gateway.admit(&mut turn, read(2));
    gateway.refuse_ended(&mut turn, |_| true);
    assert_eq!(replies(&mut turn), [(2, "-NOQUORUM".into())], "the first may have been executed");
}

#[test]
fn a_progressing_long_transfer_extends_deadlines() {
    let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
    gateway.admit(&mut turn, write(1));
    open(&mut gateway, &mut turn, PEER);
    sent(&mut gateway, &mut turn, PEER);
    for _ in 0..10 {
        turn.now.mono += REQUEST_MS - 1;
        gateway.goes_on(turn.now.mono);
        gateway.give_up_late(&mut turn, 0);
        assert!(gateway.has_requests());
    }
    turn.now.mono += REQUEST_MS;
    gateway.give_up_late(&mut turn, 0);
    assert_eq!(replies(&mut turn), [(1, "-UNKNOWN".into())]);
}

#[test]
fn a_long_request_that_is_always_refused_is_given_up() {
    let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
    gateway.admit(&mut turn, read(1));
    while turn.now.mono < 2 * REQUEST_MS && turn.replies.is_empty() {
        assert_eq!(sent(&mut gateway, &mut turn, PEER), [1]);
        gateway.goes_on(turn.now.mono);
        gateway.on_refused(&mut turn, Some(2), 0, (gateway.round, 1), Refusal::NotLeader);
        gateway.give_up_late(&mut turn, 0);
        turn.now.mono += GOES_ON_MS;
    }
    assert_eq!(replies(&mut turn), [(1, "-NOQUORUM".into())]);
}

#[test]
fn a_long_transfer_times_out_only_if_it_keeps_starting_over() {
    for (leaders, expected) in
        [([PEER, PEER], vec![]), ([PEER, OTHER], vec![(1, "-UNKNOWN".into())])]
    {
        let (mut gateway, mut turn) = (Gateway::default(), Turn::new(1));
        gateway.admit(&mut turn, write(1));
        open(&mut gateway, &mut turn, PEER);
        for leader in leaders.repeat(10) {
            sent(&mut gateway, &mut turn, leader);
            turn.now.mono += REQUEST_MS / 2;
            gateway.goes_on(turn.now.mono);
            gateway.give_up_late(&mut turn, 0);
        }
        assert_eq!(replies(&mut turn), expected);
    }
}
