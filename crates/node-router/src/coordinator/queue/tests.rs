use crate::coordinator::batch::Needs;
use crate::coordinator::queue::*;
use quorate_data::prepared::TransactionId;
use quorate_protocol::ids::ConnId;
use quorate_protocol::plan::Part;
use quorate_protocol::request::{BatchClients, PendingRequest};
use quorate_resp::Proto;

const TIMEOUT_MS: Millis = 5_000;

fn push(coordinator: &mut Coordinator, ticket: u64, client: u64, access: Access, keys: &[u64]) {
    let request = PendingRequest {
        shard: 0,
        reply_to: ReplyTo::Here(ticket),
        name: None,
        author: None,
        authority: 0,
        swaps_known: 0,
        sequence: None,
        on_behalf_of: None,
        unchanged_since: None,
        is_confirmed: false,
        cancelled: None,
    };
    let class = Class {
        access,
        uses_read_set: false,
        cohort: Cohort::Any,
        proto: Proto::Resp2,
        author: None,
    };
    let member = Member {
        request,
        exec: false,
        part: Part::default(),
        class,
        sender: Some(hash_of((None, ConnId(client)))),
        keys: keys.into(),
        shards: [0].into_iter().collect(),
        bytes: 0,
        is_script: false,
        is_separate: false,
        is_plain: false,
        needs: Needs::default(),
        since: 0,
        reported_at: 0,
        retry_at: 0,
        attempts: 0,
    };
    coordinator.push(0, member);
}

fn tickets(members: &[Member]) -> Vec<u64> {
    members.iter().map(|member| member.request.reply_to.ticket()).collect()
}

/// Starts what can start, and returns the tickets of each new batch.
fn start(coordinator: &mut Coordinator) -> Vec<Vec<u64>> {
    let mut started = Vec::new();
    for formed in coordinator.form_batches(0, TIMEOUT_MS).batches {
        started.push(tickets(&formed.1));
        let id = TransactionId { coordinator: 0, request: coordinator.next_id(0, || 1) };
        let claims = coordinator.claim(formed.0, &formed.1);
        let clients = BatchClients { node: 1, author: None, authority: 0, swaps_known: 0 };
        coordinator.put(Batch::new(id, formed, clients, claims, 0));
    }
    started
}

fn end(coordinator: &mut Coordinator, number: u64) {
    let batch = coordinator.take(number).unwrap();
    coordinator.end(&batch);
}

#[test]
fn a_request_waits_only_for_its_keys_and_its_connection() {
    let mut coordinator = Coordinator::default();
    push(&mut coordinator, 1, 1, Access::Write, &[10]);
    assert_eq!(start(&mut coordinator), [[1]]);
    push(&mut coordinator, 2, 2, Access::Write, &[10, 11]);
    push(&mut coordinator, 3, 1, Access::Write, &[12]);
    push(&mut coordinator, 4, 3, Access::Write, &[13]);
    push(&mut coordinator, 5, 4, Access::Optimistic, &[10]);
    assert_eq!(start(&mut coordinator), [[4], [5]]);
    // It would starve the request that has waited for this key.
    push(&mut coordinator, 6, 5, Access::Write, &[11]);
    assert!(start(&mut coordinator).is_empty());
    end(&mut coordinator, 1);
    assert_eq!(start(&mut coordinator), [[2, 3, 6]]);
}

#[test]
fn readers_and_writers_of_a_key_take_turns_as_groups() {
    let mut coordinator = Coordinator::default();
    for ticket in 1..=6 {
        push(
            &mut coordinator,
            ticket,
            ticket,
            [Access::Held, Access::Write][ticket as usize % 2],
            &[10],
        );
    }
    // A read behind a write of its own connection joins that.
    push(&mut coordinator, 7, 1, Access::Optimistic, &[11]);
    // A write cannot join a read.
    push(&mut coordinator, 8, 2, Access::Write, &[12]);
    assert_eq!(start(&mut coordinator), [[1, 3, 5, 7]]);
    end(&mut coordinator, 1);
    assert_eq!(start(&mut coordinator), [[2, 4, 6]]);
    end(&mut coordinator, 2);
    assert_eq!(start(&mut coordinator), [[8]]);
}

#[test]
fn a_batch_is_bounded_and_a_request_does_not_wait_for_ever() {
    let mut coordinator = Coordinator::default();
    (0..=MEMBERS_MAX as u64)
        .for_each(|ticket| push(&mut coordinator, ticket, ticket, Access::Write, &[10]));
    assert_eq!(Vec::from_iter(start(&mut coordinator).iter().map(Vec::len)), [MEMBERS_MAX]);
    assert!(coordinator.tick(TIMEOUT_MS));
    let formed = coordinator.form_batches(TIMEOUT_MS, TIMEOUT_MS);
    assert_eq!(tickets(&formed.ended), [MEMBERS_MAX as u64]);
}

#[test]
fn a_request_waits_as_long_as_the_queue_of_its_key_moves() {
    let mut coordinator = Coordinator::default();
    push(&mut coordinator, 1, 1, Access::Write, &[10]);
    push(&mut coordinator, 2, 2, Access::Write, &[20]);
    assert_eq!(start(&mut coordinator), [[1, 2]]);
    for (ticket, keys) in [(3, &[10, 11][..]), (4, &[11]), (5, &[20])] {
        push(&mut coordinator, ticket, ticket, Access::Write, keys);
    }
    assert!(start(&mut coordinator).is_empty());
    let batch = coordinator.take(1).unwrap();
    coordinator.dismiss(&batch.members[0], Some(TIMEOUT_MS));
    coordinator.mark_stale();
    assert_eq!(tickets(&coordinator.form_batches(TIMEOUT_MS, TIMEOUT_MS).ended), [5]);
    coordinator.mark_stale();
    assert_eq!(tickets(&coordinator.form_batches(2 * TIMEOUT_MS, TIMEOUT_MS).ended), [3, 4]);
}
