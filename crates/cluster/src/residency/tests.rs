use super::*;
use crate::layout::{AlteredSpace, NewSpace};
use crate::{Change, LEVEL, Member, regions};

const STRICT: NewResidency = NewResidency { is_strict: Some(true), releases: false };
const KEEP: NewResidency = NewResidency { is_strict: None, releases: false };
const RELEASE: NewResidency = NewResidency { is_strict: None, releases: true };

fn member(region: &str) -> Member {
    let (name, peer_address) = (region.into(), "host:1".into());
    Member { name, peer_address, region: region.into(), weight: 1, ..Member::default() }
}

/// Nodes 1 to 3 are in eu, us and ap.
fn map() -> ClusterMap {
    let default = Space { name: "default".into(), shards: 1, replicas: 1, ..Space::default() };
    let nodes = (1..).zip(["eu", "us", "ap"].map(member)).collect();
    ClusterMap { meta: 1, level: LEVEL, nodes, spaces: vec![default], ..ClusterMap::default() }
}

/// Applies a change, and checks that both it and the new map survive their encoding.
fn apply(map: &mut ClusterMap, change: &Change) -> Result<(), String> {
    let mut state = Some(map.clone());
    crate::tests::apply(&mut state, change, 7)?;
    *map = state.unwrap();
    assert_eq!(ClusterMap::decode(&map.encode()).as_ref(), Some(&*map));
    Ok(())
}

fn create(prefix: &str, regions: &str, residency: NewResidency) -> Change {
    let (name, prefix, regions) = (prefix.into(), prefix.into(), regions::parse(regions).unwrap());
    Change::CreateSpace(Box::new(NewSpace {
        name,
        prefix,
        regions,
        residency,
        shards: 1,
        ..NewSpace::default()
    }))
}

fn alter(name: &str, regions: &str, residency: NewResidency) -> Change {
    let (name, regions) = (name.into(), regions::parse(regions).ok());
    Change::AlterSpace(Box::new(AlteredSpace {
        name,
        regions,
        residency,
        ..AlteredSpace::default()
    }))
}

fn rule(map: &ClusterMap, at: usize) -> &Rule {
    map.spaces[at].residency.as_ref().unwrap()
}

fn confirmation(rule: &Rule, node: NodeId) -> Change {
    Change::Residency(ResidencyChange::Confirm { node, stage: rule.stage, round: rule.round })
}

/// Applies a change, and completes all migrations and stages.
fn settle(map: &mut ClusterMap, change: &Change) {
    apply(map, change).unwrap();
    let next = |map: &ClusterMap| {
        let migration = map.moving.first().map(|it| Change::MigrationComplete(it.id));
        migration.or_else(|| {
            map.rules().find_map(|(_, it)| Some(confirmation(it, map.awaited_by(it).next()?)))
        })
    };
    while let Some(change) = next(map) {
        apply(map, &change).unwrap();
    }
}

fn with_rule(regions: &str) -> ClusterMap {
    let mut map = map();
    settle(&mut map, &create("a", regions, STRICT));
    map
}

#[test]
fn every_node_confirms_every_stage() {
    let mut map = map();
    apply(&mut map, &create("a", "eu", STRICT)).unwrap();
    let outdated = confirmation(rule(&map, 1), 3);
    for stage in [Stage::Moving, Stage::Purging, Stage::Wiping] {
        for node in [3, 2, 1] {
            apply(&mut map, &outdated).unwrap();
            let rule = rule(&map, 1).clone();
            assert_eq!((rule.stage, rule.fence.is_empty()), (stage, stage == Stage::Moving));
            assert_eq!(rule.confirmed.contains(&3), stage == Stage::Moving || node < 3);
            apply(&mut map, &confirmation(&rule, node)).unwrap();
        }
    }
    assert!(map.spaces[1].is_enforced());
}

#[test]
fn every_way_to_widen_a_rule_needs_a_release() {
    let lift = NewResidency { is_strict: Some(false), releases: false };
    let released = |name: &str| Change::Residency(ResidencyChange::ReleaseAndDrop(name.into()));
    for (without, with) in [
        (alter("a", "eu,us", KEEP), alter("a", "eu,us", RELEASE)),
        (alter("a", "us", STRICT), alter("a", "us", RELEASE)),
        (alter("a", "any", KEEP), alter("a", "any", RELEASE)),
        (alter("a", "", lift), alter("a", "", NewResidency { releases: true, ..lift })),
        (create("ab", "us", KEEP), create("ab", "us", RELEASE)),
        (Change::DropSpace("a".into()), released("a")),
    ] {
        let mut map = with_rule("eu");
        assert!(apply(&mut map, &without).unwrap_err().contains("--release"), "{without:?}");
        apply(&mut map, &with).unwrap();
    }
}

#[test]
fn widening_is_immediate_and_moving_stays_within_both_rules() {
    for (regions, stage) in [("eu,us", Stage::Enforced), ("us", Stage::Moving)] {
        let mut map = with_rule("eu");
        apply(&mut map, &alter("a", regions, RELEASE)).unwrap();
        assert_eq!((rule(&map, 1).stage, rule(&map, 1).fence.join(",")), (stage, "eu,us".into()));
    }
}

#[test]
fn a_nested_space_inherits_the_rule_and_returns_without_a_release() {
    let mut map = with_rule("eu");
    apply(&mut map, &create("ab", "any", KEEP)).unwrap();
    assert!(map.spaces[2].is_enforced() && map.spaces[2].regions == ["eu"]);
    settle(&mut map, &Change::SetRepairAfter(1));
    apply(&mut map, &Change::DropSpace("ab".into())).unwrap();
    assert!(map.spaces[1].is_enforced() && map.spaces[2].is_enforced());
}

#[test]
fn an_exempt_nested_space_is_named_and_its_return_starts_over() {
    let mut map = map();
    for prefix in ["ab", "ac", "acd"] {
        settle(&mut map, &create(prefix, "us", KEEP));
    }
    assert!(apply(&mut map, &create("a", "eu", STRICT)).unwrap_err().contains("to eu: ab, ac;"));
    settle(&mut map, &create("a", "eu", NewResidency { releases: true, ..STRICT }));
    apply(&mut map, &Change::DropSpace("ab".into())).unwrap();
    assert_eq!(rule(&map, 4).stage, Stage::Moving);
}

#[test]
fn databases_follow_the_rule_of_the_default_space() {
    let mut map = map();
    apply(&mut map, &Change::UseDatabase(1)).unwrap();
    settle(&mut map, &alter("default", "eu", STRICT));
    apply(&mut map, &Change::UseDatabase(2)).unwrap();
    assert_eq!(map.rules().filter(|(it, _)| it.is_enforced() && it.regions == ["eu"]).count(), 3);
    apply(&mut map, &alter("default", "any", RELEASE)).unwrap();
    assert_eq!(map.rules().count(), 0);
}

#[test]
fn a_node_that_leaves_before_its_wipe_is_recorded() {
    let mut map = map();
    apply(&mut map, &create("a", "eu", STRICT)).unwrap();
    settle(&mut map, &Change::Forget { node: "us".into() });
    apply(&mut map, &Change::Forget { node: "ap".into() }).unwrap();
    assert_eq!(Vec::from_iter(&rule(&map, 1).not_wiped), ["us"]);
}

#[test]
fn no_change_puts_a_replica_outside() {
    let mut map = with_rule("eu");
    let candidate = Box::new(Member { region: "us".into(), ..member("eu") });
    for change in
        [Change::Introduce { node: 1, candidate }, Change::Split { shard: 2, at: 9, founder: 2 }]
    {
        assert!(apply(&mut map, &change).unwrap_err().starts_with("RESIDENCY"), "{change:?}");
    }
}

#[test]
fn a_space_is_purged_of_its_neighbours_before_it_is_released() {
    let mut map = with_rule("eu");
    settle(&mut map, &create("ab", "any", KEEP));
    let release = alter("a", "eu,us", RELEASE);
    apply(&mut map, &release).unwrap();
    assert_eq!(rule(&map, 1).stage, Stage::Moving);
    settle(&mut map, &release);
    assert!(map.spaces[1].regions == ["eu"] && !map.spaces[1].may_share());
    apply(&mut map, &release).unwrap();
    assert!(map.spaces[1].regions == ["eu", "us"] && map.spaces[1].may_share());
}

#[test]
fn deleting_a_wider_nested_space_wipes_its_prefix() {
    let mut map = with_rule("eu");
    settle(&mut map, &create("ab", "eu,us", RELEASE));
    apply(&mut map, &Change::DiscardSpace("ab".into())).unwrap();
    assert_eq!(rule(&map, 1).stage, Stage::Moving);
}
