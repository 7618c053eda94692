use super::*;
use crate::{Change, Member, Space};
use quorate_resp::ErrorReply;

const PHASES: [Phase; 3] = [Phase::Trust, Phase::Reissue, Phase::Retire];

/// A map of level 12 with one node and one token, as a node stored it. `key` replaces the authority.
const LEVEL_12_MAP: &str = "\
    01010102020ac6b8f3e4acb39aa6e3010309b880f48385b4e0bb7c04011f050771756f7261746506010c07010108\
    036b6579094501010161020f3132372e302e302e313a3432303031030f3132372e302e302e313a34323030300400\
    05000605302e312e3007010c0809e4909af9be9eb3b1460901640a01000a1a010100020764656661756c74030004\
    01000501100601000701030b27bef09e9fab3420998a1597a0951e9873b57721a10d7cf52c41c13c66e316cc55a8\
    6f0010e9f1300c03e0a7120d01000e01000f0100120580808080021303a09c01";

fn level_12_bytes() -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&LEVEL_12_MAP[at..at + 2], 16).expect("hex digits");
    (0..LEVEL_12_MAP.len()).step_by(2).map(byte).collect()
}

fn gateway(node: NodeId) -> Member {
    Member {
        name: format!("n{node}"),
        peer_address: format!("host{node}:1"),
        directory: node,
        ..Member::default()
    }
}

fn two_nodes() -> ClusterMap {
    ClusterMap {
        level: crate::LEVEL,
        last_node: 2,
        nodes: [1, 2].map(|node| (node, gateway(node))).into(),
        spaces: vec![Space { shards: 1, replicas: 3, ..Space::default() }],
        secrets: b"old".to_vec(),
        ..ClusterMap::default()
    }
}

/// Applies a change, and checks that the change and the new map survive their encoding.
fn apply(map: &mut ClusterMap, change: &Change) -> Result<i64, ErrorReply> {
    let mut bytes = Vec::new();
    change.encode(&mut bytes);
    assert_eq!(Change::decode(&mut Reader::new(&bytes)).as_ref(), Some(change));
    let mut state = Some(map.clone());
    let result = change.apply(&mut state, 0);
    *map = state.expect("a change leaves a map");
    assert_eq!(ClusterMap::decode(&map.encode()).as_ref(), Some(&*map));
    result
}

fn start(generation: u64, authority: &str) -> Change {
    Change::Ca(CaChange::Start { generation, authority: authority.into() })
}

fn confirm(map: &mut ClusterMap, node: NodeId, phase: Phase) {
    let step = Step { generation: 1, phase };
    apply(map, &Change::Ca(CaChange::Confirm { node, step })).expect("it is never refused");
}

fn add_token(map: &mut ClusterMap) {
    assert_eq!(
        apply(map, &Change::AddToken { hash: vec![1], lasts: 1_000, region: String::new() }),
        Ok(0)
    );
}

fn admit(map: &mut ClusterMap) -> Result<i64, ErrorReply> {
    apply(
        map,
        &Change::Admit { hash: vec![1], candidate: Box::new(gateway(3)), newer_than: u64::MAX },
    )
}

fn phase(map: &ClusterMap) -> Option<Phase> {
    map.ca.step().map(|step| step.phase)
}

#[test]
fn each_phase_waits_for_every_node() {
    let mut map = two_nodes();
    assert_eq!(apply(&mut map, &start(0, "new")), Ok(1));
    for (current, (signs, other)) in
        PHASES.into_iter().zip([("old", "new"), ("new", "old"), ("new", "")])
    {
        // Neither a repetition nor a stranger stands in for node 2.
        [1, 1, 9].into_iter().for_each(|node| confirm(&mut map, node, current));
        let rotation = map.ca.rotation.as_ref().unwrap();
        assert_eq!((rotation.phase, &rotation.confirmed), (current, &[1].into()));
        assert_eq!((&map.secrets[..], &rotation.other[..]), (signs.as_bytes(), other.as_bytes()));
        confirm(&mut map, 2, current);
    }
    assert_eq!(map.ca, CaState { generation: 1, rotation: None });
    assert_eq!(map.secrets, b"new");
}

#[test]
fn repeated_and_late_changes_do_nothing() {
    let mut map = two_nodes();
    apply(&mut map, &start(0, "new")).unwrap();
    for current in PHASES {
        let before = map.clone();
        assert_eq!(apply(&mut map, &start(0, "another")), Ok(1));
        assert_eq!(apply(&mut map, &start(1, "another")), Ok(1));
        PHASES.into_iter().filter(|p| *p != current).for_each(|p| confirm(&mut map, 1, p));
        assert_eq!(map, before);
        [1, 2].into_iter().for_each(|node| confirm(&mut map, node, current));
    }
    assert_eq!((apply(&mut map, &start(0, "new")), phase(&map)), (Ok(1), None));
    assert_eq!(apply(&mut map, &start(1, "newer")), Ok(2));
    confirm(&mut map, 1, Phase::Trust);
    assert!(map.ca.waits_for(1), "that confirmed the first rotation");
}

#[test]
fn no_token_outlives_the_start_or_a_phase() {
    let mut map = two_nodes();
    add_token(&mut map);
    apply(&mut map, &start(0, "new")).unwrap();
    assert!(admit(&mut map).unwrap_err().contains("the token is not valid"));
    for current in PHASES {
        add_token(&mut map);
        [1, 2].into_iter().for_each(|node| confirm(&mut map, node, current));
        assert!(admit(&mut map).unwrap_err().contains("the token is not valid"));
    }
    add_token(&mut map);
    assert_eq!(admit(&mut map), Ok(3));
}

#[test]
fn a_node_that_joins_is_waited_for_until_it_is_removed() {
    let mut map = two_nodes();
    apply(&mut map, &start(0, "new")).unwrap();
    add_token(&mut map);
    assert_eq!(admit(&mut map), Ok(3));
    [1, 2].into_iter().for_each(|node| confirm(&mut map, node, Phase::Trust));
    assert_eq!(phase(&map), Some(Phase::Trust));
    apply(&mut map, &Change::Remove { node: "n3".into() }).unwrap();
    assert_eq!(phase(&map), Some(Phase::Reissue));
}

#[test]
fn a_map_of_level_12_has_no_rotation() {
    let map = ClusterMap::decode(&level_12_bytes()).unwrap();
    assert_eq!((map.level, &map.ca, &map.secrets[..]), (12, &CaState::default(), &b"key"[..]));
}

#[test]
fn a_restored_cluster_inherits_no_authority_and_a_drill_continues_the_rotation() {
    let mut map = two_nodes();
    apply(&mut map, &start(0, "new")).unwrap();
    let mut drill = map.clone();
    drill.become_drill(7, "drill");
    assert_eq!(drill.ca, map.ca);
    map.become_restored(8, gateway(1));
    assert_eq!((map.ca, map.secrets), (CaState::default(), Vec::new()));
}
