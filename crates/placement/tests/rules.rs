//! Tests each placement rule in isolation, on small clusters.

use quorate_placement::Usage;
use quorate_placement::model::World;
use quorate_placement::{
    Action, Cause, Division, LeaderPreference, Limits, Move, Next, Obstacle, Refusal, Role,
    SPLIT_LOAD, Stuck, Urgency, Work, explain, plan,
};

const ALL: (u16, u16) = (0, 16_383);
const MINUTE: u64 = 60_000;
const MIB: u64 = 1 << 20;

/// Three zones of a region with `n` nodes each: 1..=n in a, then b, then c.
fn three_zones(n: usize) -> World {
    World::new(&[("eu", "a", n), ("eu", "b", n), ("eu", "c", n)])
}

/// The only move of a plan.
fn only(world: &World) -> Move {
    let plan = plan(&world.state, &world.limits).expect("a valid state");
    assert_eq!(plan.moves.len(), 1, "{:#?}", plan.moves);
    plan.moves[0].clone()
}

fn none(world: &World) {
    let plan = plan(&world.state, &world.limits).expect("a valid state");
    assert_eq!(plan.moves, [], "nothing is to be done");
}

fn obstacles(world: &World, shard: u32) -> Vec<Obstacle> {
    let explanation = explain(&world.state, &world.limits, shard).expect("a valid state");
    let explanation = explanation.expect("the shard exists");
    explanation.problems.into_iter().map(|problem| problem.obstacle).collect()
}

/// A shard of three replicas in three zones of two nodes each.
fn one_shard() -> World {
    let mut world = three_zones(2);
    let space = world.space(3);
    world.shard(space, ALL, &[1, 3, 5]);
    world
}

// --- replicas that are gone -----------------------------------------------------------------------

#[test]
fn a_healthy_shard_rests() {
    none(&one_shard());
}

#[test]
fn a_node_that_is_gone_is_replaced_after_the_set_time_and_not_earlier() {
    let mut world = one_shard();
    world.lose(3);
    world.wait(5 * MINUTE - 1);
    none(&world);
    let waits = Obstacle::MayReturn { node: 3, gone_ms: 5 * MINUTE - 1, after_ms: 5 * MINUTE };
    assert_eq!(obstacles(&world, 0), [waits]);
    world.wait(1);
    let planned = only(&world);
    assert_eq!(planned.action, Action::AddReplica { node: 4, instead_of: Some(3) });
    assert_eq!(planned.urgency, Urgency::QuorumAtRisk);
    assert!(planned.reason.contains("gone for 300 s"), "{}", planned.reason);
    assert!(planned.reason.contains("2 of 3 voters are alive"), "{}", planned.reason);
}

#[test]
fn a_node_that_is_gone_and_to_be_emptied_is_not_waited_for() {
    let mut world = one_shard();
    world.lose(3);
    none(&world);
    world.node_mut(3).draining = true;
    let planned = only(&world);
    assert_eq!(planned.action, Action::AddReplica { node: 4, instead_of: Some(3) });
    assert!(planned.reason.contains("is draining"), "{}", planned.reason);
}

#[test]
fn a_caught_up_learner_replaces_the_voter_in_one_step() {
    let mut world = one_shard();
    world.lose(3);
    world.wait(5 * MINUTE);
    world.begin(&plan(&world.state, &world.limits).unwrap());
    world.end(0, false);
    none(&world);
    assert_eq!(obstacles(&world, 0), [Obstacle::Copying { node: 4 }]);
    world.catch_up();
    assert_eq!(only(&world).action, Action::Replace { old: 3, new: 4 });
}

#[test]
fn a_node_that_comes_back_in_time_keeps_its_replicas() {
    let mut world = one_shard();
    world.lose(3);
    world.wait(MINUTE);
    world.come_back(3);
    none(&world);
}

#[test]
fn a_shard_that_clients_wait_for_gets_its_replicas_before_other_new_shards() {
    let mut world = three_zones(1);
    for _ in 0..20 {
        let space = world.space(3);
        world.shard(space, ALL, &[1]);
    }
    world.state.shards[19].awaited = true;
    assert_eq!(plan(&world.state, &world.limits).unwrap().moves[0].shard, 19);
}

#[test]
fn two_of_five_gone_is_quorum_at_risk_and_one_is_not() {
    let mut world = World::new(&[("eu", "a", 4), ("eu", "b", 4), ("eu", "c", 4)]);
    let space = world.space(5);
    world.shard(space, ALL, &[1, 2, 5, 6, 9]);
    world.lose(2);
    world.wait(5 * MINUTE);
    assert_eq!(only(&world).urgency, Urgency::UnderReplicated);
    world.lose(6);
    assert_eq!(only(&world).urgency, Urgency::QuorumAtRisk);
}

#[test]
fn without_a_quorum_nothing_is_planned_and_it_says_so() {
    let mut world = one_shard();
    world.lose(3);
    world.lose(5);
    world.wait(60 * MINUTE);
    none(&world);
    assert_eq!(obstacles(&world, 0), [Obstacle::QuorumLost { alive: 1, voters: 3 }]);
}

#[test]
fn an_unknown_node_counts_as_permanently_gone() {
    let mut world = one_shard();
    world.state.nodes.retain(|node| node.id != 3);
    let planned = only(&world);
    assert_eq!(planned.action, Action::AddReplica { node: 4, instead_of: Some(3) });
}

#[test]
fn a_learner_whose_node_is_gone_is_given_up_at_once() {
    let mut world = one_shard();
    world.lose(3);
    world.wait(5 * MINUTE);
    world.begin(&plan(&world.state, &world.limits).unwrap());
    world.end(0, false);
    world.lose(4);
    assert_eq!(only(&world).action, Action::Remove { node: 4 });
}

#[test]
fn nothing_is_planned_for_a_shard_with_a_move_under_way() {
    let mut world = one_shard();
    world.lose(3);
    world.wait(5 * MINUTE);
    world.begin(&plan(&world.state, &world.limits).unwrap());
    none(&world);
    let action = Action::AddReplica { node: 4, instead_of: Some(3) };
    assert_eq!(obstacles(&world, 0), [Obstacle::UnderWay(action)]);
}

// --- numbers of voters ------------------------------------------------------------------------------

#[test]
fn from_one_to_three_replicas_two_are_added_before_either_votes() {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.shard(space, ALL, &[1]);
    let (rounds, moves) = world.settle(10);
    let actions: Vec<Action> = moves.iter().map(|planned| planned.action).collect();
    assert_eq!(
        actions,
        [
            Action::AddReplica { node: 2, instead_of: None },
            Action::AddReplica { node: 3, instead_of: None },
            Action::Promote { node: 2 },
            Action::Promote { node: 3 },
        ]
    );
    assert_eq!(rounds, 4);
}

#[test]
fn the_only_learner_of_a_sole_voter_is_kept_while_its_node_may_return() {
    let mut world = World::new(&[("eu", "a", 1), ("eu", "b", 1)]);
    let space = world.space(3);
    world.shard(space, ALL, &[1]);
    world.round();
    world.lose(2);
    none(&world);
    world.wait(5 * MINUTE);
    assert_eq!(only(&world).action, Action::Remove { node: 2 });
}

#[test]
fn a_second_replica_waits_for_a_third_before_it_votes() {
    let mut world = World::new(&[("eu", "a", 1), ("eu", "b", 1)]);
    let space = world.space(3);
    world.shard(space, ALL, &[1]);
    world.round();
    none(&world);
    let [obstacle @ Obstacle::WouldBeEven { voters: 1, wanted: 3, .. }] = &obstacles(&world, 0)[..]
    else {
        panic!("{:?}", obstacles(&world, 0));
    };
    assert!(obstacle.to_string().ends_with("and 3 are configured"), "{obstacle}");
    world.join("eu", "c");
    assert_eq!(only(&world).action, Action::AddReplica { node: 3, instead_of: None });
}

#[test]
fn replicas_that_wait_do_not_keep_other_shards_from_getting_theirs() {
    let mut world = World::new(&[("eu", "a", 1), ("eu", "b", 1)]);
    let space = world.space(3);
    for at in 0..20 {
        world.shard(space, (at, at), &[1]);
    }
    for _ in 0..20 {
        world.round();
    }
    assert!(world.state.shards.iter().all(|shard| shard.replicas.len() == 2));
}

#[test]
fn two_replicas_vote_if_two_are_asked_for() {
    let mut world = World::new(&[("eu", "a", 1), ("eu", "b", 1)]);
    let space = world.space(2);
    world.shard(space, ALL, &[1]);
    world.settle(5);
    assert_eq!(world.state.shards[0].voters().count(), 2);
}

#[test]
fn from_five_to_three_the_crowded_go_one_by_one() {
    let mut world = three_zones(2);
    let space = world.space(3);
    world.shard(space, ALL, &[1, 2, 3, 4, 5]);
    let (_, moves) = world.settle(5);
    let actions: Vec<Action> = moves.iter().map(|planned| planned.action).collect();
    assert_eq!(actions, [Action::Remove { node: 4 }, Action::Remove { node: 2 }]);
}

#[test]
fn of_too_many_the_dead_one_goes_first() {
    let mut world = three_zones(2);
    let space = world.space(3);
    world.shard(space, ALL, &[1, 3, 5, 6]);
    world.lose(3);
    world.wait(5 * MINUTE);
    let planned = only(&world);
    assert_eq!(planned.action, Action::Remove { node: 3 });
    assert_eq!(planned.urgency, Urgency::QuorumAtRisk);
}

#[test]
fn a_healthy_voter_is_not_removed_while_another_may_not_come_back() {
    let mut world = three_zones(2);
    let space = world.space(3);
    let shard = world.shard(space, ALL, &[1, 3, 5, 6]);
    // Three voters would remain, but one of them has not caught up.
    world.shard_mut(shard).replicas[1].caught_up = false;
    let planned = only(&world);
    assert_eq!(planned.action, Action::Remove { node: 3 }, "the lagging voter is removed");
}

#[test]
fn a_voter_is_not_replaced_without_a_healthy_majority() {
    let mut world = one_shard();
    world.node_mut(3).draining = true;
    world.round();
    assert_eq!(only(&world).action, Action::Replace { old: 3, new: 4 });
    // Without node 5, node 1 is the only caught-up voter that stays. With node 4 it is a majority.
    world.lose(5);
    assert_eq!(only(&world).action, Action::Replace { old: 3, new: 4 });
    world.shard_mut(0).replicas[0].caught_up = false;
    none(&world);
    let needed = Obstacle::Needed { node: 3, voters: 3, sound: 0, wanted: 3 };
    assert_eq!(obstacles(&world, 0), [needed]);
}

#[test]
fn the_only_replica_is_replaced_though_it_leads() {
    let mut world = three_zones(1);
    let space = world.space(1);
    world.shard(space, ALL, &[1]);
    world.node_mut(1).draining = true;
    let (_, moves) = world.settle(5);
    let actions: Vec<Action> = moves.iter().map(|planned| planned.action).collect();
    assert_eq!(
        actions,
        [Action::AddReplica { node: 2, instead_of: Some(1) }, Action::Replace { old: 1, new: 2 }]
    );
}

#[test]
fn stuck_replicas_are_reported_until_a_node_has_free_space() {
    let stuck = |world: &World| plan(&world.state, &world.limits).expect("a valid state").stuck;
    let mut world = three_zones(1);
    let space = world.space(3);
    world.shards(space, 4);
    world.settle(100);
    assert_eq!(stuck(&world), []);
    world.node_mut(3).draining = true;
    world.settle(100);
    let reported = Stuck { node: 3, space, replicas: 4, cause: Cause::Drain, lacks_room: false };
    assert_eq!(stuck(&world), std::slice::from_ref(&reported));
    // The replicas of an unreachable node are stuck too.
    world.lose(3);
    assert_eq!(stuck(&world), [Stuck { cause: Cause::Gone, ..reported.clone() }]);
    world.come_back(3);
    let new = world.join("eu", "d");
    let free = std::mem::take(&mut world.node_mut(new).available_bytes);
    assert_eq!(stuck(&world), [Stuck { lacks_room: true, ..reported }]);
    // They are not stuck while an eligible node may return.
    world.node_mut(new).available_bytes = free;
    world.lose(new);
    assert_eq!(stuck(&world), []);
    world.come_back(new);
    world.settle(100);
    assert_eq!(stuck(&world), []);
    assert!(world.state.shards.iter().all(|s| s.replicas.iter().all(|r| r.node != 3)));
}

#[test]
fn a_replica_with_a_pending_replacement_is_not_stuck() {
    let mut world = World::new(&[("eu", "a", 2)]);
    let space = world.space(3);
    world.shard(space, ALL, &[1]);
    world.node_mut(1).draining = true;
    // Two nodes do not make three replicas, but one can take the other's place.
    while let Some(planned) = world.round().first() {
        assert_eq!(plan(&world.state, &world.limits).unwrap().stuck, [], "{planned}");
    }
    assert_eq!(world.state.shards[0].replicas.len(), 1);
}

// --- residency --------------------------------------------------------------------------------------

fn two_regions() -> World {
    let mut world = World::new(&[
        ("eu", "a", 1),
        ("eu", "b", 1),
        ("eu", "c", 1),
        ("us", "a", 3),
        ("us", "b", 3),
        ("us", "c", 3),
    ]);
    let space = world.space(3);
    world.state.spaces[usize::from(space)].regions = vec!["eu".into()];
    world
}

#[test]
fn a_replica_is_never_put_where_the_space_may_not_be_even_if_it_is_lost_otherwise() {
    let mut world = two_regions();
    world.shard(0, ALL, &[1, 2, 3]);
    world.lose(2);
    world.wait(60 * MINUTE);
    none(&world);
    let found = obstacles(&world, 0);
    let Obstacle::NoEligibleNode { zones } = &found[0] else { panic!("{found:?}") };
    let refusals: Vec<(&str, &str, Refusal)> =
        zones.iter().map(|zone| (&*zone.region, &*zone.zone, zone.why)).collect();
    assert_eq!(
        refusals,
        [
            ("eu", "a", Refusal::AllHold),
            ("eu", "b", Refusal::NoUsableNode),
            ("eu", "c", Refusal::AllHold),
            ("us", "a", Refusal::RegionNotAllowed),
            ("us", "b", Refusal::RegionNotAllowed),
            ("us", "c", Refusal::RegionNotAllowed),
        ]
    );
}

#[test]
fn replicas_leave_a_region_that_is_not_allowed_any_more_leader_first() {
    let mut world = two_regions();
    world.shard(0, ALL, &[4, 2, 3]);
    let first = only(&world);
    assert_eq!(first.urgency, Urgency::Residency);
    assert_eq!(first.action, Action::Transfer { from: 4, to: 2 });
    let (_, moves) = world.settle(5);
    let actions: Vec<Action> = moves.iter().map(|planned| planned.action).collect();
    assert_eq!(
        actions,
        [
            Action::Transfer { from: 4, to: 2 },
            Action::AddReplica { node: 1, instead_of: Some(4) },
            Action::Replace { old: 4, new: 1 },
        ]
    );
}

// --- drain ------------------------------------------------------------------------------------------

#[test]
fn a_drain_moves_leaders_first_and_then_replicas_until_nothing_is_left() {
    let mut world = three_zones(2);
    let space = world.space(3);
    world.shards(space, 12);
    world.settle(50);
    world.node_mut(1).draining = true;
    let (_, moves) = world.settle(100);
    let is_of_drain = |planned: &&Move| planned.urgency == Urgency::Drain;
    let drained: Vec<Action> = moves.iter().filter(is_of_drain).map(|m| m.action).collect();
    let last_transfer =
        drained.iter().rposition(|a| matches!(a, Action::Transfer { from: 1, .. })).unwrap();
    let first_replace =
        drained.iter().position(|action| matches!(action, Action::Replace { old: 1, .. })).unwrap();
    assert!(last_transfer < first_replace, "{drained:?}");
    let left = world.state.shards.iter().filter(|s| s.replicas.iter().any(|r| r.node == 1));
    assert_eq!(left.count(), 0);
}

#[test]
fn either_of_two_nodes_can_be_emptied() {
    for (drained, left) in [(1, 2), (2, 1)] {
        let mut world = World::new(&[("eu", "a", 1), ("eu", "b", 1)]);
        let space = world.space(3);
        world.shard(space, ALL, &[1]);
        world.settle(10);
        assert_eq!(world.state.shards[0].replicas.len(), 2, "both nodes have a replica");
        assert!(matches!(obstacles(&world, 0)[..], [Obstacle::WouldBeEven { .. }]));
        world.node_mut(drained).draining = true;
        world.settle(10);
        let replicas = &world.state.shards[0].replicas;
        assert_eq!(replicas.iter().map(|r| r.node).collect::<Vec<_>>(), [left]);
        assert!(replicas[0].votes());
    }
}

#[test]
fn a_drain_without_another_place_is_explained() {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.shard(space, ALL, &[2, 1, 3]);
    world.node_mut(1).draining = true;
    none(&world);
    let text = explain(&world.state, &world.limits, 0).unwrap().unwrap().to_string();
    assert!(text.contains("zone a has no node that is alive and not draining"), "{text}");
    assert!(text.contains("next: nothing until the problems above are resolved"), "{text}");
}

// --- spread -----------------------------------------------------------------------------------------

#[test]
fn replicas_in_one_zone_move_apart() {
    let mut world = three_zones(2);
    let space = world.space(3);
    world.shard(space, ALL, &[1, 2, 3]);
    let planned = only(&world);
    assert_eq!(planned.urgency, Urgency::Spread);
    assert_eq!(planned.action, Action::AddReplica { node: 5, instead_of: Some(2) });
    assert!(planned.reason.contains("2 replicas in zone a"), "{}", planned.reason);
}

#[test]
fn zones_of_the_same_name_in_two_regions_are_two_zones() {
    let mut world = World::new(&[("eu", "a", 1), ("us", "a", 1), ("ap", "a", 1)]);
    let space = world.space(3);
    world.shard(space, ALL, &[1, 2, 3]);
    none(&world);
}

#[test]
fn a_full_zone_leaves_replicas_crowded_and_is_named() {
    let mut world = three_zones(2);
    let space = world.space(3);
    world.shard(space, ALL, &[1, 2, 3]);
    world.fill(space, |_| (1 << 14, 0));
    for node in [5, 6] {
        world.node_mut(node).available_bytes = 100 * MIB;
    }
    none(&world);
    let text = explain(&world.state, &world.limits, 0).unwrap().unwrap().to_string();
    assert!(text.contains("zone c has no node with enough free space (256.0 MiB needed"), "{text}");
}

#[test]
fn two_zones_for_three_replicas_are_as_good_as_can_be() {
    let mut world = World::new(&[("eu", "a", 2), ("eu", "b", 2)]);
    let space = world.space(3);
    world.shard(space, ALL, &[1, 2, 3]);
    none(&world);
}

#[test]
fn a_new_replica_goes_to_the_zone_without_one_and_there_to_the_emptiest_node() {
    let mut world = three_zones(2);
    let space = world.space(3);
    world.shard(space, (0, 9), &[1, 3, 5]);
    world.shard(space, (10, 19), &[2, 4, 5]);
    world.shard(space, (20, 29), &[1, 3]);
    let planned = plan(&world.state, &world.limits).unwrap().moves[0].clone();
    assert_eq!(planned.action, Action::AddReplica { node: 6, instead_of: None });
}

// --- leaders ----------------------------------------------------------------------------------------

#[test]
fn leaders_go_to_the_region_the_space_wants() {
    let mut world = World::new(&[("eu", "a", 1), ("us", "a", 1), ("ap", "a", 1)]);
    let space = world.space(3);
    world.state.spaces[0].leader = LeaderPreference::Region("us".into());
    world.shard(space, ALL, &[1, 2, 3]);
    let planned = only(&world);
    assert_eq!(planned.urgency, Urgency::Leader);
    assert_eq!(planned.action, Action::Transfer { from: 1, to: 2 });
    world.settle(3);
}

#[test]
fn a_replica_goes_to_the_region_that_leaders_should_be_in() {
    let mut world = World::new(&[("eu", "a", 1), ("us", "a", 1), ("ap", "a", 1), ("sa", "a", 1)]);
    let space = world.space(3);
    world.state.spaces[0].leader = LeaderPreference::Region("sa".into());
    world.shard(space, ALL, &[1, 2, 3]);
    world.settle(10);
    assert_eq!(world.state.shards[0].leader, Some(4));
}

#[test]
fn leaders_follow_the_load() {
    let mut world = World::new(&[("eu", "a", 1), ("us", "a", 1), ("ap", "a", 1)]);
    let space = world.space(3);
    world.state.spaces[0].leader = LeaderPreference::FollowLoad;
    let shard = world.shard(space, ALL, &[1, 2, 3]);
    none(&world);
    world.shard_mut(shard).origin = Some("ap".into());
    assert_eq!(only(&world).action, Action::Transfer { from: 1, to: 3 });
}

#[test]
fn leaders_are_balanced_without_moving_replicas() {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.shards(space, 30);
    for shard in &mut world.state.shards {
        shard.leader = Some(1);
    }
    let (_, moves) = world.settle(20);
    assert!(moves.iter().all(|planned| matches!(planned.action, Action::Transfer { .. })));
    let led = |node| world.state.shards.iter().filter(|s| s.leader == Some(node)).count();
    assert_eq!([led(1), led(2), led(3)], [10, 10, 10]);
}

#[test]
fn a_resigned_node_gets_no_leaderships() {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.shards(space, 30);
    for (at, shard) in world.state.shards.iter_mut().enumerate() {
        shard.leader = Some(2 + at as u64 % 2);
    }
    world.node_mut(1).resigned = true;
    none(&world);
    // The resigned node leads if no other can.
    world.node_mut(2).draining = true;
    world.node_mut(3).draining = true;
    let leads = |action: &Action| matches!(action, Action::Transfer { to: 1, .. });
    assert!(plan(&world.state, &world.limits).unwrap().moves.iter().any(|m| leads(&m.action)));
    world.node_mut(2).draining = false;
    world.node_mut(3).draining = false;
    world.node_mut(1).resigned = false;
    world.settle(20);
    let led = world.state.shards.iter().filter(|shard| shard.leader == Some(1)).count();
    assert_eq!(led, 10);
}

// --- balance ----------------------------------------------------------------------------------------

fn held(world: &World, node: u64) -> usize {
    let holds = |shard: &&quorate_placement::Shard| shard.replicas.iter().any(|r| r.node == node);
    world.state.shards.iter().filter(holds).count()
}

#[test]
fn a_new_node_gets_its_share() {
    let mut world = three_zones(2);
    let space = world.space(3);
    world.shards(space, 60);
    world.settle(100);
    let new = world.join("eu", "a");
    world.settle(200);
    // Of the 60 replicas of zone a.
    assert!((19..=21).contains(&held(&world, new)), "{}", held(&world, new));
}

#[test]
fn shares_follow_weights() {
    let mut world = World::new(&[("eu", "a", 2), ("eu", "b", 2)]);
    let space = world.space(1);
    world.node_mut(1).weight = 5;
    world.shards(space, 80);
    world.settle(200);
    let shares = [1, 2, 3, 4].map(|node| held(&world, node));
    assert!((49..=51).contains(&shares[0]), "{shares:?}");
    assert!(shares[1..].iter().all(|share| (9..=11).contains(share)), "{shares:?}");
}

#[test]
fn bytes_are_balanced_and_not_only_numbers() {
    // Only ratios of weights matter.
    for weight in [1, 100] {
        let mut world = World::new(&[("eu", "a", 1), ("eu", "b", 1)]);
        [1, 2].into_iter().for_each(|node| world.node_mut(node).weight = weight);
        let space = world.space(1);
        world.shards(space, 20);
        // The shards of node 1 are large.
        for shard in &mut world.state.shards {
            shard.bytes = if shard.leader == Some(1) { 100 * MIB } else { 10 * MIB };
        }
        world.account();
        world.limits.moving_bytes_share = 1.0;
        world.settle(100);
        let bytes = [1, 2].map(|node| world.state.node(node).unwrap().used_bytes / MIB);
        assert!(bytes[0].abs_diff(bytes[1]) <= 120, "{weight}: {bytes:?}");
    }
}

#[test]
fn load_is_balanced_within_its_band_and_noise_moves_nothing() {
    let mut world = World::new(&[("eu", "a", 2), ("eu", "b", 2)]);
    let space = world.space(1);
    world.shards(space, 40);
    for (at, shard) in world.state.shards.iter_mut().enumerate() {
        shard.load = if shard.leader == Some(1) { 2000 } else { 200 + at as u64 };
    }
    world.settle(100);
    let load = |node| -> u64 {
        let led = world.state.shards.iter().filter(|shard| shard.leader == Some(node));
        led.map(|shard| shard.load).sum()
    };
    let loads = [1, 2, 3, 4].map(load);
    let mean = loads.iter().sum::<u64>() / 4;
    let spread = loads.iter().max().unwrap() - loads.iter().min().unwrap();
    // Shard counts are balanced too, so the loads are not as even as they could be.
    assert!(spread <= mean / 3, "{loads:?}");
    let mut prng = quorate_base::Prng::new(1);
    let calm = world.state.clone();
    let mut moves = 0;
    for _ in 0..100 {
        world.jitter(&mut prng, 1);
        moves += world.round().len();
        for (shard, calm) in world.state.shards.iter_mut().zip(&calm.shards) {
            shard.load = calm.load;
        }
    }
    assert_eq!(moves, 0);
}

#[test]
fn a_leader_that_was_just_moved_is_not_moved_for_its_load() {
    let mut world = World::new(&[("eu", "a", 3)]);
    let space = world.space(3);
    world.shards(space, 10);
    world.settle(100);
    for shard in &mut world.state.shards {
        (shard.load, shard.was_rebalanced) = (if shard.leader == Some(1) { 5000 } else { 1 }, true);
    }
    assert!(world.round().is_empty());
    world.state.shards.iter_mut().for_each(|shard| shard.was_rebalanced = false);
    assert!(!world.round().is_empty());
}

#[test]
fn balancing_never_crowds() {
    // Zone c is small. Its node stays fuller so that no two replicas share a zone.
    let mut world = World::new(&[("eu", "a", 3), ("eu", "b", 3), ("eu", "c", 1)]);
    let space = world.space(3);
    world.shards(space, 30);
    world.settle(100);
    assert_eq!(held(&world, 7), 30);
}

// --- split and merge --------------------------------------------------------------------------------

#[test]
fn a_big_shard_is_split_in_the_middle_and_a_hot_one_where_its_halves_are_alike() {
    let mut world = one_shard();
    world.shard_mut(0).bytes = 513 * MIB;
    let planned = only(&world);
    assert_eq!((planned.action, planned.urgency), (Action::Split { at: 8192 }, Urgency::Split));
    assert!(planned.reason.contains("513.0 MiB of data exceeds 512.0 MiB"));
    let shard = world.shard_mut(0);
    (shard.bytes, shard.load, shard.cut) = (0, 20_001, Some(3));
    assert_eq!(only(&world).action, Action::Split { at: 3 });
    world.shard_mut(0).cut = Some(0);
    assert_eq!(only(&world).action, Action::Split { at: 8192 }, "neither half may be empty");
}

#[test]
fn migrations_delay_splits_but_not_repairs() {
    let mut world = three_zones(1);
    let space = world.space(3);
    for first in [0, 4096, 8192, 12_288] {
        world.shard(space, (first, first + 4095), &[1, 2, 3]);
    }
    world.state.shards.iter_mut().for_each(|shard| shard.bytes = 513 * MIB);
    let moves = |world: &World| plan(&world.state, &world.limits).unwrap().moves;
    assert_eq!(moves(&world).len(), 2);
    for shard in &mut world.state.shards[..2] {
        (shard.bytes, shard.migrating) = (256 * MIB, true);
    }
    none(&world);
    world.shard_mut(0).replicas.pop();
    let moves = moves(&world);
    assert_eq!(moves.len(), 1);
    assert_eq!((moves[0].shard, moves[0].urgency), (0, Urgency::QuorumAtRisk));
}

#[test]
fn a_shard_of_one_slot_cannot_be_split_and_says_so() {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.shard(space, (7, 7), &[1, 2, 3]);
    world.shard_mut(0).load = 1_000_000;
    none(&world);
    assert_eq!(obstacles(&world, 0), [Obstacle::OneSlot]);
}

#[test]
fn a_hot_slot_is_cut_out_and_its_neighbours_are_merged_again() {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.state.spaces[0].shards_min = 1;
    world.shard(space, ALL, &[1, 2, 3]);
    world.fill(space, |slot| (0, if slot == 5000 { 50_000 } else { 0 }));
    world.settle(100);
    let ranges: Vec<(u16, u16)> = world.state.shards.iter().map(|s| (s.first, s.last)).collect();
    let mut sorted = ranges.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, [(0, 4999), (5000, 5000), (5001, 16_383)]);
}

#[test]
fn small_neighbours_come_together_and_are_merged() {
    let mut world = three_zones(2);
    let space = world.space(3);
    world.state.spaces[0].shards_min = 1;
    world.shard(space, (0, 8191), &[1, 3, 5]);
    world.shard(space, (8192, 16_383), &[2, 4, 6]);
    let (_, moves) = world.settle(20);
    assert_eq!(world.state.shards.len(), 1);
    assert_eq!(world.state.shards[0].slots(), 16_384);
    // Replicas move within their zones, so they stay spread.
    let came: Vec<Action> = moves
        .iter()
        .map(|planned| planned.action)
        .filter(|action| matches!(action, Action::AddReplica { .. }))
        .collect();
    assert_eq!(
        came[..2],
        [
            Action::AddReplica { node: 3, instead_of: Some(4) },
            Action::AddReplica { node: 5, instead_of: Some(6) },
        ],
        "the leader last: {came:?}"
    );
}

#[test]
fn a_space_keeps_as_many_shards_as_it_wants() {
    let mut world = three_zones(2);
    let space = world.space(3);
    world.state.spaces[0].shards_min = 4;
    world.shards(space, 16);
    world.settle(200);
    assert_eq!(world.state.shards.len(), 4);
}

#[test]
fn shards_are_merged_to_what_they_were_before_they_were_split() {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.state.spaces[0].shards_min = 4;
    let halves = [(0, 2047), (2048, 4095), (4096, 8191), (8192, 12_287), (12_288, 12_799)];
    for slots in halves.into_iter().chain([(12_800, 13_311), (13_312, 16_383)]) {
        world.shard(space, slots, &[1, 2, 3]);
    }
    // One half is still hot, so it is not merged with its sibling.
    world.shard_mut(1).load = 10_000;
    world.settle(100);
    let ranges = |world: &World| {
        let mut ranges: Vec<u16> = world.state.shards.iter().map(|s| s.first).collect();
        ranges.sort_unstable();
        ranges
    };
    assert_eq!(ranges(&world), [0, 2048, 4096, 8192, 12_288]);
    world.shard_mut(1).load = 0;
    world.settle(100);
    assert_eq!(ranges(&world), [0, 4096, 8192, 12_288]);
}

#[test]
fn a_split_that_would_not_help_is_not_made() {
    let mut world = three_zones(1);
    let space = world.space(3);
    for shard in 0..16 {
        world.shard(space, (shard * 1024, shard * 1024 + 1023), &[1, 2, 3]);
    }
    // This many equally hot shards can be balanced over three nodes.
    world.state.shards.iter_mut().for_each(|shard| shard.load = 30_000);
    assert!(!world.round().iter().any(|m| m.urgency == Urgency::Split));
    world.shard_mut(3).load = 300_000;
    world.shard_mut(3).lumped = true;
    assert!(!world.round().iter().any(|m| m.urgency == Urgency::Split));
    assert!(obstacles(&world, 3).contains(&Obstacle::Lumped));
    world.shard_mut(3).lumped = false;
    world.shard_mut(3).unsettled = true;
    assert!(!world.round().iter().any(|m| m.urgency == Urgency::Split));
    assert!(obstacles(&world, 3).contains(&Obstacle::Unsettled));
    world.shard_mut(3).unsettled = false;
    assert!(world.round().iter().any(|m| m.shard == 3 && m.urgency == Urgency::Split));
}

/// One shard with 50,000 requests per second, which take `shard_percent` of a worker's time.
fn measured(worker_percent: u8, shard_percent: u8, division: Division) -> World {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.shard(space, ALL, &[1, 2, 3]);
    let shard = world.shard_mut(0);
    (shard.load, shard.cut) = (50_000, Some(700));
    shard.work = Some(Work {
        worker_percent,
        cost: u64::from(shard_percent) * 10_000,
        division,
        ..Work::default()
    });
    world
}

#[test]
fn worker_time_decides_on_a_split_unless_the_request_limit_was_changed() {
    for (percents, load, limit, splits) in [
        ((95, 90), 900, SPLIT_LOAD, true),
        ((60, 60), 500_000, SPLIT_LOAD, false),
        ((95, 10), 500_000, SPLIT_LOAD, false),
        ((5, 5), 1_001, 1_000, true),
        ((5, 5), 1_000, 1_000, false),
        ((95, 90), 900, 1_000, true),
        ((95, 90), 50_001, 50_000, true),
        ((95, 90), 50_000, 50_000, false),
        ((60, 60), 50_001, 50_000, false),
    ] {
        let mut world = measured(percents.0, percents.1, Division::Even);
        (world.limits.split_load, world.limits.merge_load) = (limit, 100);
        world.shard_mut(0).load = load;
        let moves = plan(&world.state, &world.limits).unwrap().moves;
        let is_split = moves.iter().any(|it| it.action == Action::Split { at: 700 });
        assert_eq!(is_split, splits, "{percents:?}, {load} of {limit}");
    }
}

#[test]
fn load_that_a_split_would_not_speed_up_stays_in_one_shard_until_it_is_too_big() {
    for (division, has_spare_worker, obstacle) in [
        (Division::Spanning, true, Obstacle::Spanning),
        (Division::Concentrated, true, Obstacle::Concentrated),
        (Division::Unknown, true, Obstacle::FewSamples),
        (Division::Even, false, Obstacle::NoSpareWorker),
    ] {
        let mut world = measured(100, 100, division);
        world.shard_mut(0).has_spare_worker = has_spare_worker;
        none(&world);
        assert_eq!(obstacles(&world, 0), [obstacle]);
        world.shard_mut(0).bytes = 513 * MIB;
        assert_eq!(only(&world).action, Action::Split { at: 700 });
    }
}

#[test]
fn a_cluster_with_too_few_nodes_splits_while_all_are_up() {
    let mut world = three_zones(1);
    let space = world.space(5);
    world.shard(space, ALL, &[1, 2, 3]);
    world.shard_mut(0).bytes = 513 * MIB;
    assert_eq!(only(&world).action, Action::Split { at: 8192 });
    world.state.nodes[2].health = quorate_placement::Health::Gone { since: world.state.now };
    none(&world);
}

#[test]
fn one_big_key_does_not_prevent_a_split_for_load() {
    let mut world = measured(95, 90, Division::Even);
    world.shard_mut(0).lumped = true;
    assert!(only(&world).reason.contains("95 % busy, 90 % with this shard"));
}

#[test]
fn shards_merge_to_a_minimum_that_does_not_divide_their_number() {
    for minimum in [1, 3, 7] {
        let mut world = three_zones(1);
        let space = world.space(3);
        world.state.spaces[0].shards_min = minimum;
        world.shards(space, 16);
        world.settle(200);
        assert_eq!(world.state.shards.len(), minimum as usize);
    }
}

#[test]
fn shards_of_two_spaces_are_not_merged() {
    let mut world = three_zones(1);
    for _ in 0..2 {
        let space = world.space(3);
        world.state.spaces[usize::from(space)].shards_min = 0;
    }
    world.shard(0, (0, 8191), &[1, 2, 3]);
    world.shard(1, (8192, 16_383), &[2, 1, 3]);
    none(&world);
}

// --- bounds and order -------------------------------------------------------------------------------

/// Nine nodes, 300 shards, node 1 gone for long.
fn much_to_repair() -> World {
    let mut world = three_zones(3);
    let space = world.space(3);
    world.shards(space, 300);
    world.settle(10);
    world.lose(1);
    world.wait(5 * MINUTE);
    world
}

#[test]
fn no_more_shards_move_than_their_share() {
    let mut world = much_to_repair();
    world.limits.copies_per_node_max = 100;
    world.limits.moving_shards_share = 0.05;
    let plan = plan(&world.state, &world.limits).unwrap();
    assert_eq!(plan.moves.len(), 15);
    assert_eq!(plan.moving, 15);
    assert_eq!(plan.waiting, 85);
}

#[test]
fn no_node_takes_part_in_more_copies_than_it_may_and_those_that_wait_say_so() {
    let mut world = much_to_repair();
    world.limits.moving_shards_share = 1.0;
    let planned = plan(&world.state, &world.limits).unwrap();
    // Zone a has two nodes left, each of which takes two.
    assert_eq!(planned.moves.len(), 4);
    let moved: Vec<u32> = planned.moves.iter().map(|planned| planned.shard).collect();
    let lost = world.state.shards.iter().filter(|s| s.replicas.iter().any(|r| r.node == 1));
    let waits = lost.map(|shard| shard.id).find(|shard| !moved.contains(shard)).unwrap();
    let text = explain(&world.state, &world.limits, waits).unwrap().unwrap().to_string();
    assert!(text.contains("is busy (moves in flight: 2, limit: 2)"), "{text}");
}

#[test]
fn no_more_bytes_are_copied_than_their_share_but_always_one_copy_and_few_bytes() {
    let mut world = much_to_repair();
    world.limits.copies_per_node_max = 100;
    world.limits.moving_shards_share = 1.0;
    for shard in &mut world.state.shards {
        shard.bytes = MIB;
    }
    let moves = |world: &World| plan(&world.state, &world.limits).unwrap().moves.len();
    world.limits.moving_bytes_min = 0;
    assert_eq!(moves(&world), 6);
    world.limits.moving_bytes_share = 0.0;
    assert_eq!(moves(&world), 1);
    world.limits.moving_bytes_min = 3 * MIB;
    assert_eq!(moves(&world), 3, "the minimum is always allowed");
}

#[test]
fn the_most_urgent_comes_first() {
    let mut world = World::new(&[("eu", "a", 4), ("eu", "b", 4), ("eu", "c", 4), ("us", "a", 1)]);
    let space = world.space(3);
    world.state.spaces[0].regions = vec!["eu".into()];
    let five = world.space(5);
    world.limits.moving_shards_share = 1.0;
    world.limits.copies_per_node_max = 100;
    world.node_mut(2).draining = true;
    world.lose(3);
    world.wait(5 * MINUTE);
    let crowded = world.shard(space, (0, 9), &[1, 4, 5]);
    let drained = world.shard(space, (10, 19), &[5, 2, 9]);
    let misplaced = world.shard(space, (20, 29), &[5, 9, 13]);
    let lacking = world.shard(five, (0, 9), &[1, 3, 5, 6, 9]);
    let at_risk = world.shard(space, (30, 39), &[3, 5, 9]);
    // More shards raise the limit, of which spreading may use only half.
    for at in 100..105 {
        world.shard(space, (at, at), &[1, 5, 9]);
    }
    world.elect();
    let plan = plan(&world.state, &world.limits).unwrap();
    let order: Vec<(u32, Urgency)> = plan.moves.iter().map(|m| (m.shard, m.urgency)).collect();
    assert_eq!(
        order[..5],
        [
            (at_risk, Urgency::QuorumAtRisk),
            (lacking, Urgency::UnderReplicated),
            (misplaced, Urgency::Residency),
            (drained, Urgency::Drain),
            (crowded, Urgency::Spread),
        ]
    );
}

#[test]
fn non_urgent_moves_use_only_half_of_the_limits() {
    let mut world = World::new(&[("eu", "a", 1), ("eu", "b", 1)]);
    let space = world.space(1);
    world.limits.copies_per_node_max = 100;
    for at in 0..20 {
        world.shard(space, (at, at), &[1]);
    }
    assert_eq!(plan(&world.state, &world.limits).unwrap().moves.len(), 2, "half of four");
}

#[test]
fn the_same_state_gives_the_same_plan() {
    let world = much_to_repair();
    let first = plan(&world.state, &world.limits).unwrap();
    assert_eq!(first, plan(&world.state.clone(), &world.limits.clone()).unwrap());
}

// --- explaining -------------------------------------------------------------------------------------

#[test]
fn a_shard_at_rest_says_why_it_is_where_it_is() {
    let mut world = one_shard();
    world.state.spaces[0].regions = vec!["eu".into()];
    let explanation = explain(&world.state, &world.limits, 0).unwrap().unwrap();
    assert_eq!(explanation.next, Next::Nothing);
    let text = explanation.to_string();
    for expected in [
        "shard 0 of space s0: slots 0 to 16383, 0 bytes, 0 requests/s",
        "node 1 (n1), region eu, zone a: leader",
        "3 of 3 replicas, in 3 zones and 1 region; the space could use 6 nodes in 3 zones",
        "its data may only be in eu",
        "next: nothing, the shard is correctly placed",
    ] {
        assert!(text.contains(expected), "{expected:?} is not in:\n{text}");
    }
}

#[test]
fn counts_of_one_are_singular() {
    let mut world = World::new(&[("eu", "a", 1)]);
    let space = world.space(1);
    world.shard(space, ALL, &[1]);
    world.shard_mut(0).bytes = 1;
    let text = explain(&world.state, &world.limits, 0).unwrap().unwrap().to_string();
    for expected in [
        ", 1 byte,",
        "1 of 1 replica, in 1 zone and 1 region;",
        "could use 1 node in 1 zone and 1 region\n",
        "leads 1 shard (",
    ] {
        assert!(text.contains(expected), "{expected:?} is not in:\n{text}");
    }
}

#[test]
fn percentages_of_the_mean_are_exact_for_little_data() {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.shard(space, ALL, &[1, 2, 3]);
    let percentages = |world: &World| -> Vec<[f64; 3]> {
        let explanation = explain(&world.state, &world.limits, 0).unwrap().unwrap();
        explanation.replicas.iter().map(|replica| replica.fullness_percent).collect()
    };
    for bytes in [0, 100 * MIB, 1] {
        world.shard_mut(0).bytes = bytes;
        assert_eq!(percentages(&world), [[100.0; 3]; 3], "equal nodes with {bytes} B");
    }
    for zone in ["a", "b", "c"] {
        world.join("eu", zone);
    }
    assert_eq!(percentages(&world), [[200.0, 200.0, 100.0]; 3]);
}

#[test]
fn a_shard_that_is_to_move_says_what_comes_next() {
    let mut world = one_shard();
    world.node_mut(1).draining = true;
    let explanation = explain(&world.state, &world.limits, 0).unwrap().unwrap();
    let Next::Move(next) = &explanation.next else { panic!("{explanation}") };
    assert_eq!(next, &only(&world));
    assert_eq!(explanation.replicas[0].faults, ["its node is draining"]);
}

#[test]
fn a_shard_that_is_not_there_has_no_explanation() {
    let world = one_shard();
    assert_eq!(explain(&world.state, &world.limits, 9).unwrap(), None);
}

// --- input that is wrong ----------------------------------------------------------------------------

#[test]
fn wrong_input_is_refused_with_what_is_wrong() {
    let refused = |change: &dyn Fn(&mut World)| {
        let mut world = one_shard();
        change(&mut world);
        plan(&world.state, &world.limits).unwrap_err().to_string()
    };
    type Case = (&'static dyn Fn(&mut World), &'static str);
    let cases: [Case; 9] = [
        (&|w| w.state.nodes.reverse(), "node 5 does not come after 6"),
        (&|w| w.state.nodes[0].id = 0, "node id 0 is invalid"),
        (&|w| w.state.spaces[0].replicas = 0, "space s0 has a replication factor of 0"),
        (&|w| w.shard_mut(0).space = 9, "shard 0: its space 9 is not known"),
        (&|w| w.shard_mut(0).last = 16_384, "shard 0: invalid slot range 0 to 16384"),
        (&|w| w.shard_mut(0).replicas[1].node = 1, "shard 0: two replicas on node 1"),
        (&|w| w.shard_mut(0).leader = Some(2), "shard 0: node 2 leads and does not vote"),
        (
            &|w| {
                w.shard(0, (16_383, 16_383), &[1, 3, 5]);
            },
            "shards 0 and 1 share slots",
        ),
        (
            &|w| w.limits = Limits { merge_load: 20_000, ..Limits::default() },
            "merge_load is more than half of split_load",
        ),
    ];
    for (change, expected) in cases {
        assert_eq!(refused(change), expected);
    }
    let no_voter = refused(&|w| {
        w.shard_mut(0).leader = None;
        for replica in &mut w.shard_mut(0).replicas {
            replica.role = Role::Learner { instead_of: None };
        }
    });
    assert_eq!(no_voter, "shard 0: no replica votes");
}

// --- locality ---------------------------------------------------------------------------------------

#[test]
fn regions_count_before_zones() {
    let eu = [("eu", "a", 1), ("eu", "b", 1), ("eu", "c", 1)];
    let mut world = World::new(&[&eu[..], &[("us", "a", 2), ("ap", "a", 2)]].concat());
    let space = world.space(5);
    world.shard(space, ALL, &[1, 2, 3, 4, 6]);
    world.settle(10);
    assert_eq!(world.state.shards[0].voters().filter(|node| *node <= 3).count(), 2);
}

#[test]
fn leaders_are_balanced_within_their_region_although_it_has_one_voter_of_each_shard() {
    let mut world = World::new(&[("eu", "a", 1), ("us", "a", 1), ("ap", "a", 1)]);
    let space = world.space(3);
    world.state.spaces[0].leader = LeaderPreference::Region("eu".into());
    world.shards(space, 12);
    world.settle(20);
    let nodes = [1, world.join("eu", "a"), world.join("eu", "b")];
    world.settle(60);
    let led = |node| world.state.shards.iter().filter(|s| s.leader == Some(node)).count();
    assert_eq!(nodes.map(led), [4, 4, 4]);
}

#[test]
fn the_preferred_region_gets_the_only_voter_of_two_nodes() {
    let mut world = World::new(&[("eu", "a", 1), ("us", "a", 1)]);
    let space = world.space(3);
    world.state.spaces[0].leader = LeaderPreference::Region("us".into());
    world.shard(space, ALL, &[1]);
    world.settle(10);
    assert_eq!((world.state.shards[0].leader, world.state.shards[0].replicas.len()), (Some(2), 2));
}

#[test]
fn a_preferred_leader_waits_for_its_own_node_only() {
    let mut world = World::new(&[("eu", "a", 1), ("us", "a", 1), ("ap", "a", 1)]);
    let space = world.space(3);
    world.state.spaces[0].leader = LeaderPreference::Region("us".into());
    world.shard(space, ALL, &[1, 2, 3]);
    world.lose(3);
    assert_eq!(only(&world).action, Action::Transfer { from: 1, to: 2 });
    world.node_mut(2).resigned = true;
    none(&world);
    let text = explain(&world.state, &world.limits, 0).unwrap().unwrap().to_string();
    assert!(text.contains("the voters in the preferred one recently gave up"), "{text}");
}

#[test]
fn following_leaders_stay_without_an_origin_and_bring_a_voter_to_one() {
    let mut world = World::new(&[("eu", "a", 1), ("us", "a", 1), ("ap", "a", 1)]);
    let space = world.space(3);
    world.state.spaces[0].leader = LeaderPreference::FollowLoad;
    world.shards(space, 6);
    world.state.shards.iter_mut().for_each(|shard| shard.leader = Some(1));
    none(&world);
    let far = world.join("sa", "a");
    world.state.shards.iter_mut().for_each(|shard| shard.origin = Some("sa".into()));
    world.settle(40);
    assert!(world.state.shards.iter().all(|shard| shard.leader == Some(far)));
}

/// Six shards with voters on nodes 1 to 4 in eu, and readers on node 5 in us and node 6 in ap.
fn with_readers() -> World {
    let mut world = World::new(&[("eu", "a", 4), ("us", "a", 1), ("ap", "a", 1)]);
    let space = world.space(3);
    world.shards(space, 6);
    world.state.spaces[0].voters = vec!["eu".into()];
    world.state.spaces[0].readers = vec!["eu".into(), "us".into(), "ap".into()];
    world.settle(60);
    assert!(world.state.shards.iter().all(|shard| shard.voters().all(|node| node <= 4)));
    assert_eq!([1, 5, 6].map(|node| readers_on(&world, node)), [0, 6, 6]);
    assert!(plan(&world.state, &world.limits).expect("a valid state").is_at_rest());
    world
}

fn readers_on(world: &World, node: u64) -> usize {
    world.state.shards.iter().flat_map(|shard| &shard.readers).filter(|it| it.node == node).count()
}

#[test]
fn readers_are_balanced_and_drained_without_a_gap() {
    let mut world = with_readers();
    let new = world.join("us", "b");
    world.settle(20);
    assert_eq!([5, new].map(|node| readers_on(&world, node)), [3, 3]);
    world.node_mut(5).draining = true;
    while !world.round().is_empty() {
        assert!(world.state.shards.iter().all(|shard| shard.readers.len() >= 2));
    }
    assert_eq!([5, new].map(|node| readers_on(&world, node)), [0, 6]);
    world.node_mut(new).draining = true;
    world.settle(20);
    assert_eq!(readers_on(&world, new), 0, "the last node of a reader region can be drained");
    assert_eq!(obstacles(&world, 0), [Obstacle::NoReaderNode { region: "us".into() }]);
}

#[test]
fn unreachable_readers_delay_no_repair_and_no_split() {
    let mut world = with_readers();
    world.lose(5);
    world.lose(6);
    world
        .state
        .shards
        .iter_mut()
        .flat_map(|it| &mut it.readers)
        .for_each(|it| it.caught_up = false);
    world.node_mut(1).draining = true;
    world.fill(0, |_| (MIB / 4, 0));
    world.settle(60);
    assert!(world.state.shards.iter().all(|shard| shard.voters().all(|it| (2..=4).contains(&it))));
    assert_eq!((world.state.shards.len(), readers_on(&world, 5)), (12, 12));
}

#[test]
fn a_lost_voter_is_replaced_on_a_readers_node_only_if_that_region_may_vote() {
    let mut world = with_readers();
    for node in [1, 2] {
        world.lose(node);
        world.wait(5 * MINUTE);
        world.settle(40);
    }
    assert!(world.state.shards.iter().all(|shard| shard.voters().all(|node| node <= 4)));
    world.state.spaces[0].voters.push("us".into());
    world.settle(40);
    assert!(world.state.shards.iter().all(|shard| shard.voters().all(|it| (3..=5).contains(&it))));
    assert_eq!([5, 6].map(|node| readers_on(&world, node)), [0, 6]);
}

#[test]
fn a_new_node_gets_its_share_without_a_move_being_undone() {
    let mut world = World::new(&[("eu", "", 3)]);
    let space = world.space(3);
    world.shards(space, 4);
    world.join("eu", "");
    let (_, moves) = world.settle(30);
    let copies = moves.iter().filter(|it| matches!(it.action, Action::AddReplica { .. }));
    assert_eq!(copies.count(), 3, "{moves:#?}");
}

#[test]
fn with_two_regions_all_majorities_are_where_the_leaders_are() {
    let mut world = World::new(&[("eu", "a", 1), ("eu", "b", 1), ("us", "a", 1), ("us", "b", 1)]);
    let space = world.space(3);
    world.shards(space, 12);
    for (region, nodes) in [("us", [3, 4]), ("eu", [1, 2])] {
        world.state.spaces[0].leader = LeaderPreference::Region(region.into());
        world.settle(100);
        for shard in &world.state.shards {
            assert_eq!(shard.replicas.iter().filter(|it| nodes.contains(&it.node)).count(), 2);
        }
    }
}

#[test]
fn a_worker_that_stays_saturated_splits_small_shards_unless_most_workers_are_busy() {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.shards(space, 3);
    world.settle(100);
    for (saturated_windows, others, splits) in [(5, 0, false), (6, 0, true), (6, 990_000, false)] {
        for (shard, cost) in world.state.shards.iter_mut().zip([200_000, others, others]) {
            shard.usage = Some(Usage { workers: 1, cost });
        }
        let work = measured(95, 20, Division::Even).shard_mut(0).work;
        world.state.shards[0].work = work.map(|it| Work { saturated_windows, ..it });
        let moves = plan(&world.state, &world.limits).unwrap().moves;
        assert_eq!(moves.iter().any(|it| matches!(it.action, Action::Split { .. })), splits);
    }
}

#[test]
fn equally_loaded_nodes_trade_leaders_until_no_worker_is_saturated() {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.shards(space, 6);
    world.settle(100);
    for shard in &mut world.state.shards {
        shard.leader = Some(u64::from(shard.id % 3 + 1));
        shard.usage = Some(Usage { workers: 3, cost: 480_000 });
    }
    world.settle(100);
    let busy = world.state.shards.iter().map(|it| (it.leader, it.id % 3));
    assert_eq!(std::collections::BTreeSet::from_iter(busy).len(), 6);
}

#[test]
fn replicas_follow_cost_only_once_the_caller_allows_it() {
    let mut world = World::new(&[("eu", "a", 4)]);
    let space = world.space(1);
    world.shards(space, 16);
    world.settle(100);
    for shard in &mut world.state.shards {
        shard.usage =
            Some(Usage { workers: 1, cost: if shard.leader == Some(1) { 200_000 } else { 0 } });
    }
    world.limits.copies_for_load = false;
    let waiting = plan(&world.state, &world.limits).unwrap();
    assert!(waiting.has_uneven_load && waiting.moves.is_empty());
    world.limits.copies_for_load = true;
    world.settle(100);
    assert!(!plan(&world.state, &world.limits).unwrap().has_uneven_load);
}

#[test]
fn a_timed_shard_may_still_name_a_removed_leader() {
    let mut world = three_zones(1);
    let space = world.space(3);
    world.shards(space, 3);
    world.settle(100);
    world
        .state
        .shards
        .iter_mut()
        .for_each(|it| it.usage = Some(Usage { workers: 2, cost: 900_000 }));
    world.state.nodes.truncate(1);
    assert!(plan(&world.state, &world.limits).unwrap().moves.is_empty());
}
