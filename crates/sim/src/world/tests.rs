//! Situations in which the checks must not raise an alarm.

use super::World;
use crate::machine::Input;
use crate::trace::Trace;
use crate::{EventualLoad, Fault, MILLISECOND, Options, Planned, SECOND, Shape, load};
use quorate_cluster::Change;

/// Two nodes with a replica each of one eventual shard. The operator changes nothing after that.
fn two_replicas(clients: usize) -> World {
    let options = Options {
        eventual: true,
        load: Some("merges"),
        nodes: Some(2),
        workers: Some(1),
        shards: Some(1),
        clients: Some(clients),
        kinds: Vec::new(),
        ..Options::default()
    };
    let mut shape = Shape::draw(0, &options);
    (shape.reshapes, shape.relaxed) = (false, false);
    (shape.knobs.shard_bytes_max, shape.knobs.shard_load_max) = (0, 0);
    shape.knobs.sync_us = 8 * MILLISECOND;
    let clients =
        load::Options { clients: shape.clients, pause_max_us: 4 * SECOND, ..Default::default() };
    let load = load::of_eventual_space(EventualLoad::Merges, clients);
    let mut world = World::new(0, shape, Vec::new(), load, Trace::default());
    world.healed = true;
    world.place_all();
    world
}

#[test]
fn a_node_owes_no_prompt_reply_while_a_slow_sync_outlasts_its_fault() {
    let mut world = two_replicas(8);
    world.healed = false;
    for node in 0..2 {
        let fault = Fault::DiskSlow { node, factor: 2_000, for_us: SECOND };
        world.faults.push(Planned { at: world.now, fault });
        world.begin_fault(node);
    }
    world.healed = true;
    world.run_until(world.now + 8 * SECOND);
    assert!(world.clients.waiting().next().is_some(), "the sync holds up clients");
    assert_eq!(world.violation, None);
}

#[test]
fn the_final_checks_wait_for_a_slow_sync_that_outlasts_its_fault() {
    let options = Options {
        nodes: Some(1),
        workers: Some(1),
        shards: Some(1),
        clients: Some(1),
        kinds: Vec::new(),
        ..Options::default()
    };
    let mut shape = Shape::draw(0, &options);
    (shape.relaxed, shape.knobs.sync_us) = (false, 8 * MILLISECOND);
    let clients = load::Options { clients: shape.clients, ..Default::default() };
    let load = load::by_name("counters", clients).unwrap();
    let fault = Fault::DiskSlow { node: 0, factor: 10_000, for_us: SECOND };
    let faults = vec![Planned { at: SECOND, fault }];
    let mut world = World::new(0, shape, faults, load, Trace::default());
    world.run(2 * SECOND);
    assert!(world.machines[0].disk_fault.busy_until > 40 * SECOND);
    assert_eq!(world.violation, None);
}

#[test]
fn a_run_ends_only_after_migrated_keys_are_deleted() {
    let mut world = two_replicas(8);
    world.clients.stopping = true;
    let shard = *world.newest_map().unwrap().copies.keys().next().unwrap();
    let split = Change::Split { shard, at: 1, founder: 1 };
    world.deliver(0, 0, Input::Change(u64::MAX, Box::new(split)));
    let has_split = |world: &World| {
        world.newest_map().is_some_and(|map| map.copies.len() == 2 && map.moving.is_empty())
    };
    assert!((0..300_000).any(|_| {
        world.run_until(world.now + 100);
        has_split(&world)
    }));
    world.await_convergence();
    assert_eq!((0..2).flat_map(|node| world.migrating_at(node)).count(), 0);
    assert_eq!(world.violation, None);
}

#[test]
#[ignore = "long"]
fn a_node_that_restarts_alone_owes_prompt_replies_only_after_its_wait_for_the_users() {
    let mut world = two_replicas(120);
    world.healed = false;
    let cut = Fault::Cut { pairs: vec![(0, 1), (1, 0)], for_us: 20 * SECOND };
    let kills = [0, 1].map(|node| Fault::Kill { node, down_us: MILLISECOND });
    for (nth, fault) in [cut].into_iter().chain(kills).enumerate() {
        world.faults.push(Planned { at: world.now, fault });
        world.begin_fault(nth);
    }
    world.healed = true;
    let start = world.now;
    world.run_until(start + 2_400 * MILLISECOND);
    let is_overdue = |(_, sent_at)| (SECOND..1_300 * MILLISECOND).contains(&(sent_at - start));
    assert!(world.clients.waiting().any(is_overdue), "the wait holds up clients");
    world.run_until(start + 6 * SECOND);
    assert_eq!(world.violation, None);
}
