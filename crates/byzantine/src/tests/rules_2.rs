use super::world::World;
use super::{WRITER, charter, command, key_of};
use crate::proof::ProofError;
use crate::wire::{Message, Phase, VoteData};
use crate::{Charter, Request, evidence, history, receipt};
use quorate_resp::Proto;
use std::sync::Arc;

fn version(version: u64, rules: u64) -> Charter {
    Charter { version, rules, ..charter(4, 4) }
}

fn idle(rules: u64) -> World {
    let mut world = World::new(1, &version(1, rules));
    world.clients = 0;
    world.run(500);
    world
}

fn last_fault(world: &mut World) -> &'static str {
    let now = world.time(1);
    world.process(1).report(now).replicas[0].last_fault
}

#[test]
fn large_values_cross_narrow_links_once_and_small_writes_overtake_them() {
    const BYTES: u64 = 500_000;
    let mut world = idle(2);
    (world.uplink_bytes_ms, world.hop, world.traffic) = (Some(1_000), (10, 20), 0);
    let set = command(&format!("SET l:k {}", "x".repeat(BYTES as usize)));
    let tickets = [1, 2, 3].map(|n| world.submit(world.at(WRITER + n), set.clone(), false));
    assert_eq!(world.call(WRITER, command("INCR l:n"), false), ":1|");
    assert_eq!(world.replies.len(), 1);
    world.run(4_000);
    assert_eq!(tickets.map(|it| &world.replies[&it][..]), [b"+OK\r\n"; 3]);
    assert!(world.call(WRITER, command("GET l:k"), false).starts_with("$500000|"));
    world.run(1_000);
    assert!(world.traffic < 20 * BYTES, "{} bytes for 16 copies", world.traffic);
}

#[test]
fn replicas_fetch_a_batch_that_its_gateway_cannot_bring_them() {
    for cut in [[0, 1], [2, 3]] {
        let mut world = idle(2);
        world.cut.extend(cut.map(|at| (world.at(WRITER), at)));
        world.loss = 5;
        assert_eq!(
            world.call(WRITER, command(&format!("APPEND l:k {:x>50001}", "")), false),
            ":50001|"
        );
    }
}

#[test]
fn charters_form_a_chain_that_survives_a_restart_and_binds_receipts() {
    let (mut world, all) = (idle(1), [version(1, 1), version(2, 2), version(3, 2)]);
    for next in &all[1..] {
        (0..2).for_each(|at| world.accept(at, next));
        world.run(1_500);
        assert_eq!(
            (world.process(0).approvals(), world.process(0).charter().version),
            (vec![0, 1], next.version - 1)
        );
        assert_eq!(world.process(2).other_approvals(), [[0, 1]]);
        world.accept(2, next);
        world.run(1_500);
    }
    assert!(world.process(0).check_charter(&version(4, 1)).unwrap_err().contains("cannot go back"));
    (0..40).for_each(|_| drop(world.call(WRITER, command("INCR l:n"), false)));
    world.crash(3, 0);
    world.start(3);
    let text = world.process(3).history().unwrap();
    for trusted in &all {
        assert_eq!(history::verify(trusted, &text).unwrap(), all);
    }
    assert_eq!(history::verify(&version(4, 2), &text), Err(ProofError::Unrelated));
    for at in (0..text.len()).step_by(38) {
        let other = if &text[at..=at] == "0" { "1" } else { "0" };
        assert!(history::verify(&all[1], &[&text[..at], other, &text[at + 1..]].concat()).is_err());
    }
    let reply = world.call(WRITER, command("INCR l:n"), true);
    let text = reply.split('|').nth(3).unwrap();
    assert!(receipt::verify(&all[2], text).unwrap().binds_charter);
    assert!(receipt::verify(&Charter { name: "payroll".into(), ..version(3, 2) }, text).is_err());
    assert!(receipt::verify(&all[0], &format!("01{}", &text[66..])).is_err());
}

#[test]
fn without_a_quorum_the_new_rules_are_malformed_as_in_release_c345f54() {
    let (mut world, next) = (idle(1), version(2, 2));
    let sign = |id| (id, next.sign(&key_of(id), &history::succession(&version(1, 1), &next)));
    for request in [
        Request::Approve(next.clone()),
        Request::Enact(next.clone(), [0, 1].map(sign).into()),
        Request::Enact(next.clone(), [0, 1, 1].map(sign).into()),
    ] {
        assert_eq!(world.call(0, request.encode(Proto::Resp2), false), "-ERR malformed request|");
    }
}

#[test]
fn conflicting_votes_become_evidence() {
    let (mut world, charter) = (idle(2), version(1, 2));
    world.nodes[0].liar = Some(Vec::new());
    for block in [[1; 32], [2; 32]] {
        assert_eq!(world.process(1).take_evidence(), None);
        let data = VoteData { index: 99, round: 3, phase: Phase::Prevote, block };
        world.transmit(
            0,
            1,
            &Arc::new(
                Message::Vote(data, charter.sign(&key_of(0), &data.digest(&charter))).encode(),
            ),
        );
        world.run(50);
    }
    let (_, text) = world.process(1).take_evidence().unwrap();
    assert_eq!(
        evidence::verify(&charter, &text),
        Ok(evidence::DoubleVote { replica: 0, index: 99, round: 3 })
    );
    let first = &text[2..=text.len() / 2];
    assert_eq!(
        evidence::verify(&charter, &format!("04{first}{first}")),
        Err(ProofError::Signatures)
    );
    assert_eq!(last_fault(&mut world), "signed conflicting votes");
}

#[test]
fn an_old_copy_and_a_second_process_are_reported_but_a_restart_is_not() {
    let mut world = idle(1);
    // Otherwise the copy would also contradict votes that the others still remember.
    (0..20).for_each(|_| drop(world.call(WRITER, command("INCR l:n"), false)));
    world.crash(0, 0);
    world.start(0);
    world.run(6_000);
    assert_eq!(last_fault(&mut world), "");
    world.nodes[0].liar = Some(Vec::new());
    world.add_twin(0);
    world.run(20);
    assert!(last_fault(&mut world).contains("old copy"));
    world.run(6_000);
    assert!(last_fault(&mut world).contains("twice"));
}

#[test]
fn an_answer_and_a_snapshot_may_take_longer_than_their_timeouts() {
    let mut world = idle(2);
    world.crash(3, 0);
    world.call(WRITER, command(&format!("SET l:k {}", "x".repeat(400_000))), false);
    (0..40).for_each(|_| drop(world.call(WRITER, command("INCR l:n"), false)));
    world.uplink_bytes_ms = Some(50);
    let ticket = world.submit(world.at(WRITER), command("GET l:k"), false);
    world.run(20_000);
    assert!(world.replies[&ticket].starts_with(b"$400000"));
    world.start(3);
    assert!(world.run_until(90_000, |it| it.executed(3) > 40));
}
