//! A seed chooses the liars, their lies, and some seconds of crashes, partitions and stalls.
//! Afterwards every writer must get replies, although the lies continue.

use super::world::World;
use super::{BUG, charter, knob};
use crate::Lie;
use crate::Notice;
use crate::bug::Bug;
use crate::{Charter, RULES};
use std::panic::catch_unwind;

fn run(seed: u64, rules: u64) -> World {
    let replicas = [4, 4, 4, 4, 4, 4, 5, 7][seed as usize % 8];
    let mut world = World::new(seed, &Charter { rules, ..charter(replicas, 2) });
    world.hop = [(1, 3), (2, 20), (10, 40)][world.below(3) as usize];
    world.sync = [(1, 2), (5, 60)][world.below(2) as usize];
    world.deletes_in_bulk = seed % 5 == 4;
    let first = world.below(replicas.into());
    for liar in 0..u64::from(replicas - 1) / 3 {
        let lies: Vec<_> = (0..=world.below(3))
            .map(|_| Lie::ALL[world.below(Lie::ALL.len() as u64) as usize])
            .collect();
        if knob("SEEDS", 0) == 1 {
            println!("{replicas} replicas; the liars from {first} on: {lies:?}");
        }
        let at = ((first + liar) % u64::from(replicas)) as usize;
        world.lie(at, &lies);
        if world.below(8) == 0 {
            world.add_twin(at);
        }
    }
    let machines = world.nodes.len() as u64;
    (0..replicas as usize).for_each(|at| world.nodes[at].skew += world.below(900));
    // Loss causes many rounds per index, and locks that few replicas know of.
    world.loss = [0, 0, 15, 35][world.below(4) as usize];
    for _ in 0..40 + 6 * world.loss {
        let (at, other) = (world.below(machines) as usize, world.below(machines) as usize);
        match world.below(12) {
            0 | 1 if world.is_up(at) => {
                let frames = world.below(3) as usize;
                world.crash(at, frames);
                world.break_links(at);
            }
            2 if world.below(4) == 0 => (0..machines as usize).for_each(|at| world.crash(at, 0)),
            // Crash a replica that has just entered a round.
            3 => {
                let seen = world.notices.len();
                if world.run_until(600, |world| world.notices.len() > seen) {
                    let (at, wait) = (world.notices[seen].0, world.below(30));
                    world.run(wait);
                    world.crash(at, 0);
                }
            }
            4..=6 if world.loss > 0 => start_all(&mut world),
            4 => world.cut.extend([(at, other), (other, at)]),
            5 => world.cut.extend((0..machines as usize).map(|from| (from, at))),
            6 => {
                let until = world.now + world.below(1500);
                let arrival = world.arrivals.entry((at, other)).or_default();
                *arrival = until.max(*arrival);
            }
            7 | 8 => world.cut.clear(),
            _ => start_all(&mut world),
        }
        let pause = world.below(400);
        world.run(pause);
    }
    world.cut.clear();
    world.loss = 0;
    start_all(&mut world);
    world.expect_progress(30, 60_000);
    // One liar cannot keep replacing honest leaders.
    let (since, rounds) = (world.now, world.rounds());
    world.expect_progress(30, 60_000);
    assert!(world.rounds() - rounds <= 8 + (world.now - since) / 100, "rounds run away");
    world.expect_agreement();
    world
}

fn start_all(world: &mut World) {
    for at in 0..world.nodes.len() {
        if !world.is_up(at) {
            world.start(at);
        }
    }
}

fn failure(seed: u64) -> Option<String> {
    let panic = catch_unwind(|| (1..=RULES).for_each(|rules| drop(run(seed, rules)))).err()?;
    let text = panic.downcast_ref::<String>().map(String::as_str);
    Some(text.or(panic.downcast_ref::<&str>().copied()).unwrap().to_owned())
}

#[test]
#[ignore = "long"]
fn a_block_is_proposed_again_although_its_large_batch_has_a_rival() {
    run(57, 2);
}

#[test]
#[ignore = "long"]
fn liars_and_faults_change_nothing() {
    let (first, mut failed) = (knob("SEED", 0), Vec::new());
    let (mut blocks, mut rounds, mut transfers, mut replies) = (0, 0, 0, 0);
    for (seed, rules) in (first..first + knob("SEEDS", 100)).flat_map(|seed| [(seed, 1), (seed, 2)])
    {
        let Ok(world) = catch_unwind(|| run(seed, rules)) else {
            failed.push((seed, rules));
            continue;
        };
        let is_transfer = |(_, notice): &&(usize, Notice)| matches!(notice, Notice::Transferred(_));
        transfers += world.notices.iter().filter(is_transfer).count();
        (blocks, rounds) = (blocks + world.state_hashes.len(), rounds + world.rounds());
        replies += world.latencies.len();
    }
    println!(
        "{blocks} blocks, {replies} replies, {rounds} further rounds, {transfers} tables transferred"
    );
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
#[ignore = "long"]
fn bulk_deletions_scans_and_restarts_find_stale_tombstones() {
    let seeds = || (4..50).step_by(5);
    assert_eq!(seeds().find_map(failure), None);
    BUG.set(Some(Bug::StaleTombstones));
    assert!(seeds().any(|seed| failure(seed).is_some()));
}

#[test]
#[ignore = "long"]
fn each_bug_is_found() {
    let mut missed = Vec::new();
    for bug in [
        Bug::QuorumOf2f,
        Bug::ProposeBeforeSync,
        Bug::PrevoteBeforeSync,
        Bug::PrecommitBeforeSync,
        Bug::ForgetLock,
        Bug::ForgetRoundVotes,
        Bug::VoteOnce,
        Bug::HideRoundVotes,
        Bug::ProposerUnchecked,
        Bug::RoundUnchecked,
        Bug::VoteUnchecked,
        Bug::CertificateUnchecked,
        Bug::BatchUnchecked,
        Bug::NumberUnchecked,
        Bug::TimeUnchecked,
        Bug::RightsUnchecked,
        Bug::OneApprovalSuffices,
        Bug::OneAnswerSuffices,
        Bug::AnswerToAnyBatch,
    ] {
        BUG.set(Some(bug));
        match (0..knob("SEEDS", 300)).find_map(|seed| Some((seed, failure(seed)?))) {
            Some((seed, what)) => println!("{bug:?}: seed {seed}, {what}"),
            None => missed.push(bug),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
