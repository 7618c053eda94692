//! Tables that are unreadable in places, on all replicas at once.

use super::world::World;
use super::{WRITER, charter, command, knob, repeated};
use crate::{Lie, Notice, ReplicaState, stored_charter};
use quorate_data::table::{Flush, KeyRange, Table as _, TableOp};

/// Returns an idle space with a checkpoint of many keys, and with later blocks.
fn filled() -> World {
    let mut world = World::quiet();
    world.call(WRITER, command(&repeated("MSET", "l:# v", 0..100)), false);
    for _ in 0..20 {
        world.call(WRITER, command("INCR l:count"), false);
    }
    world.run(50);
    assert!(world.nodes[0].disk.table.mark().keys > 100);
    world
}

/// Makes the `nth` pair of a table unreadable.
fn damage(world: &mut World, at: usize, nth: usize) {
    let pairs = world.nodes[at].disk.table.pairs();
    world.damage(at, KeyRange::of(&pairs[nth % pairs.len()].0));
}

fn is_repaired(world: &World) -> bool {
    world.nodes.iter().all(|node| !node.disk.table.is_damaged())
}

fn own_state(world: &mut World, at: usize) -> ReplicaState {
    let now = world.time(at);
    world.process(at).report(now).replicas[at].state
}

#[test]
fn idle_replicas_repair_each_other_while_running_and_after_a_restart() {
    for restarts in [false, true] {
        let mut world = filled();
        let intact = world.nodes[0].disk.table.pairs();
        for at in 0..4 {
            if restarts {
                world.crash(at, usize::MAX);
            }
            // These pairs are in one piece.
            damage(&mut world, at, at);
            if restarts {
                world.start(at);
            }
        }
        assert!(world.run_until(60_000, is_repaired));
        assert!((0..4).all(|at| world.nodes[at].disk.table.pairs() == intact));
        assert_eq!(world.call(WRITER, command("INCR l:count"), false), ":21|");
        world.expect_agreement();
    }
}

#[test]
#[ignore = "long"]
fn a_replica_needs_peers_only_for_the_ranges_that_it_cannot_read() {
    for places in [&[0, 0, 60, 60][..], &[0, 1, 70], &[3, 40]] {
        let mut world = filled();
        let intact = world.nodes[0].disk.table.pairs();
        (0..4).for_each(|at| world.crash(at, usize::MAX));
        places.iter().enumerate().for_each(|(at, nth)| damage(&mut world, at, *nth));
        (0..places.len().max(3)).for_each(|at| world.start(at));
        assert!(world.run_until(120_000, is_repaired), "{places:?}");
        assert!((0..4).all(|at| world.nodes[at].disk.table.pairs() == intact));
        assert_eq!(world.call(WRITER, command("INCR l:count"), false), ":21|");
    }
}

#[test]
fn a_table_names_its_space() {
    let stored = stored_charter(&filled().nodes[0].disk.table);
    assert_eq!(stored.unwrap().space, charter(4, 2).space);
}

#[test]
fn a_damaged_replica_that_was_away_takes_a_later_checkpoint() {
    let mut world = filled();
    world.crash(0, usize::MAX);
    damage(&mut world, 0, 50);
    (0..40).for_each(|_| drop(world.call(WRITER, command("INCR l:count"), false)));
    world.start(0);
    assert!(world.run_until(60_000, is_repaired));
    world.expect_agreement();
}

fn checkpoint(world: &World, at: usize) -> u64 {
    world.nodes[at].disk.table.mark().applied
}

/// The case of the simulator's seed 885890920042.
#[test]
#[ignore = "long"]
fn one_honest_copy_repairs_a_table_beside_a_liar() {
    for lie in [Lie::WrongPieces, Lie::Mute] {
        let mut world = filled();
        world.crash(0, usize::MAX);
        (0..40).for_each(|_| drop(world.call(WRITER, command("INCR l:count"), false)));
        world.crash(1, usize::MAX);
        world.lie(3, &[lie]);
        for at in [0, 1] {
            world.damage(at, KeyRange::all());
            world.start(at);
        }
        assert!(world.run_until(120_000, is_repaired), "{lie:?}");
        assert_eq!(world.call(WRITER, command("INCR l:count"), false), ":61|");
        world.expect_agreement();
    }
}

/// No table has the newest value of the keys that the replica with the newest table has lost.
#[test]
#[ignore = "long"]
fn honest_replicas_at_three_checkpoints_repair_each_other() {
    let mut world = filled();
    world.crash(0, usize::MAX);
    let write = |world: &mut World, round: u64| {
        let fields = repeated(&format!("HSET l:hash{round}"), "# v", 0..200);
        let old = format!("DEL l:hash{} l:{round}", round.saturating_sub(20));
        let strings = repeated("MSET", &format!("l:# {round}"), round + 1..100);
        let request = [fields, old, strings][round as usize % 3].clone();
        world.call(WRITER, command(&request), false);
    };
    (0..40).for_each(|round| write(&mut world, round));
    world.nodes[1].disk.loses_flushes = true;
    let last = (40..).find(|round| {
        write(&mut world, *round);
        world.run(50);
        checkpoint(&world, 2) > checkpoint(&world, 1)
    });
    let before = world.call(WRITER, command(&repeated("MGET", "l:#", 0..100)), false);
    assert!(checkpoint(&world, 0) < checkpoint(&world, 1) && last < Some(60));
    world.nodes[1].disk.loses_flushes = false;
    world.lie(3, &[Lie::WrongPieces]);
    for at in 0..3 {
        world.crash(at, usize::MAX);
        let pairs = world.nodes[at].disk.table.pairs();
        let hit = pairs.iter().filter(|(key, _)| usize::from(key[0]) % 8 == at);
        hit.for_each(|(key, _)| world.damage(at, KeyRange::of(key)));
        world.start(at);
    }
    assert!(world.run_until(600_000, is_repaired));
    assert_eq!(world.call(WRITER, command(&repeated("MGET", "l:#", 0..100)), false), before);
    world.expect_agreement();
}

#[test]
#[ignore = "long"]
fn a_liar_with_the_only_readable_copy_cannot_change_it() {
    let mut world = filled();
    let intact = world.nodes[0].disk.table.pairs();
    world.lie(3, &[Lie::WrongPieces]);
    for at in 0..3 {
        world.crash(at, usize::MAX);
        world.damage(at, KeyRange { from: intact[50].0.clone(), to: intact[70].0.clone() });
        world.start(at);
    }
    world.run(120_000);
    assert!((0..3).all(|at| own_state(&mut world, at) == ReplicaState::Damaged));
    world.lie(3, &[]);
    assert!(world.run_until(120_000, is_repaired));
    assert!((0..4).all(|at| world.nodes[at].disk.table.pairs() == intact));
}

#[test]
#[ignore = "long"]
fn idle_replicas_serve_from_memory_and_rewrite_a_range_that_no_table_has() {
    let mut world = filled();
    (0..4).for_each(|at| damage(&mut world, at, 50));
    world.run(100);
    assert!((0..4).all(|at| own_state(&mut world, at) == ReplicaState::Damaged));
    assert_eq!(world.call(WRITER, command("INCR l:count"), false), ":21|");
    assert!(world.run_until(60_000, is_repaired));
    world.run(5_000);
    let idle = world.executed(0);
    world.run(60_000);
    assert_eq!(world.executed(0), idle, "the padding ends");
    assert!((0..4).all(|at| own_state(&mut world, at) == ReplicaState::Ok));
    for at in 0..4 {
        world.crash(at, usize::MAX);
        world.start(at);
    }
    let exists = command(&repeated("EXISTS", "l:#", 0..100));
    assert_eq!(world.call(WRITER, exists, false), ":100|");
}

#[test]
#[ignore = "long"]
fn repairs_under_load_and_beside_a_liar_give_equal_tables() {
    let mut repairs = 0;
    for seed in 0..knob("SEEDS", 20) {
        let mut world = World::new(seed, &charter(4, 2));
        world.deletes_in_bulk = seed % 5 == 4;
        world.lie(3, &[Lie::ALL[seed as usize % Lie::ALL.len()]]);
        world.expect_progress(30, 60_000);
        for _ in 0..10 {
            let (at, nth, pause) = (world.below(3), world.below(1000), world.below(400));
            damage(&mut world, at as usize, nth as usize);
            world.run(pause);
        }
        world.expect_progress(100, 60_000);
        assert!(world.run_until(60_000, is_repaired), "seed {seed}");
        world.expect_agreement();
        repairs += world.count(0, |it| matches!(it, Notice::Repaired(_)));
    }
    assert!(repairs > 0);
}

#[test]
#[ignore = "long"]
fn one_intact_copy_replaces_deleted_and_older_tables() {
    for is_deleted in [true, false] {
        let mut world = filled();
        let table = &world.nodes[0].disk.table;
        let ops = table.pairs().into_iter().map(|(key, value)| TableOp::Put(key, value)).collect();
        let old = Flush { shard: 0, mark: table.mark(), clear: true, durable: true, ops };
        (0..40).for_each(|_| drop(world.call(WRITER, command("INCR l:count"), false)));
        world.run(50);
        (0..4).for_each(|at| world.crash(at, usize::MAX));
        for at in 0..3 {
            world.nodes[at].disk.lose_table();
            if !is_deleted {
                world.nodes[at].disk.table.apply(&old);
            }
        }
        (0..4).for_each(|at| world.start(at));
        let is_done =
            |world: &World| (0..3).all(|at| checkpoint(world, at) == checkpoint(world, 3));
        assert!(world.run_until(120_000, is_done));
        assert_eq!(world.call(WRITER, command("INCR l:count"), false), ":61|");
    }
}

#[test]
fn each_range_may_be_intact_on_another_single_replica() {
    let mut world = filled();
    let intact = world.nodes[0].disk.table.pairs();
    for at in 0..4 {
        world.crash(at, usize::MAX);
        (0..4).filter(|it| *it != at).for_each(|it| damage(&mut world, at, 10 + 20 * it));
        world.start(at);
    }
    assert!(world.run_until(120_000, is_repaired));
    assert!((0..4).all(|at| world.nodes[at].disk.table.pairs() == intact));
}

#[test]
fn a_replica_that_is_behind_supplies_keys_that_have_not_changed() {
    let mut world = filled();
    world.crash(3, usize::MAX);
    (0..40).for_each(|_| drop(world.call(WRITER, command("INCR l:count"), false)));
    world.run(50);
    for at in 0..3 {
        world.crash(at, usize::MAX);
        damage(&mut world, at, 50);
    }
    (0..4).for_each(|at| world.start(at));
    assert!(world.run_until(120_000, is_repaired));
    assert_eq!(world.call(WRITER, command(&repeated("EXISTS", "l:#", 0..100)), false), ":100|");
    assert_eq!(world.call(WRITER, command("INCR l:count"), false), ":61|");
}

#[test]
#[ignore = "long"]
fn a_replica_that_is_behind_supplies_a_range_whose_changes_are_in_intact_files() {
    let mut world = filled();
    let old = world.nodes[3].disk.table.pairs();
    world.crash(3, usize::MAX);
    world.call(WRITER, command(&repeated("MSET", "l:# w", 50..150)), false);
    (0..40).for_each(|_| drop(world.call(WRITER, command("INCR l:count"), false)));
    world.run(50);
    for at in 0..3 {
        world.crash(at, usize::MAX);
        let range = KeyRange { from: old[10].0.clone(), to: old[90].0.clone() };
        world.nodes[at].disk.table.damage_old_file(&old, range);
    }
    (0..4).for_each(|at| world.start(at));
    assert!(world.run_until(120_000, is_repaired));
    assert_eq!(world.call(WRITER, command(&repeated("EXISTS", "l:#", 0..150)), false), ":150|");
    assert_eq!(world.call(WRITER, command("INCR l:count"), false), ":61|");
}
