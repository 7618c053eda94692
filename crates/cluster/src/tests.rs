use super::known::KnownMap;
use super::layout::{AlteredSpace, NewConsistency, NewSize, NewSpace};
use super::*;
use quorate_base::limits::SLOTS;
use quorate_log::ElectionRule;
use quorate_resp::ErrorReply;
use std::sync::Arc;

fn map() -> ClusterMap {
    let space = |id, name: &str, prefix: &str, first| Space {
        id,
        name: name.into(),
        prefix: prefix.into(),
        first,
        shards: 4,
        replicas: 3,
        ..Space::default()
    };
    let mut map = ClusterMap {
        version: 7,
        id: 99,
        name: "here".into(),
        seed: 5,
        meta: 8,
        level: LEVEL,
        last_node: 1,
        spaces: vec![space(0, "default", "", 0), space(1, "carts", "cart:", 4)],
        tokens: vec![Token { hash: vec![1; 32], expires: 1_000, ..Token::default() }],
        secrets: b"key".to_vec(),
        other: vec![(200, b"later".to_vec())],
        ..ClusterMap::default()
    };
    map.spaces[1].durability = Durability::Relaxed;
    map.spaces[1].regions = vec!["eu".into(), "us".into()];
    map.nodes.insert(1, Member { region: "eu".into(), ..candidate("a", 11) });
    map
}

fn new_space(name: &str, prefix: &str, shards: u32) -> Change {
    let (name, prefix) = (name.to_owned(), prefix.as_bytes().to_vec());
    Change::CreateSpace(Box::new(NewSpace { name, prefix, shards, ..NewSpace::default() }))
}

fn candidate(name: &str, directory: u64) -> Member {
    Member {
        name: name.into(),
        peer_address: format!("{name}.example:7000"),
        directory,
        weight: 100,
        version: "1".into(),
        other: vec![(77, b"x".to_vec())],
        ..Member::default()
    }
}

pub(super) fn apply(
    map: &mut Option<ClusterMap>,
    change: &Change,
    now: Millis,
) -> Result<i64, ErrorReply> {
    let mut bytes = Vec::new();
    change.encode(&mut bytes);
    let mut reader = quorate_base::codec::Reader::new(&bytes);
    assert_eq!(Change::decode(&mut reader).as_ref(), Some(change));
    assert!(reader.is_empty());
    change.apply(map, now)
}

fn admit(name: &str, directory: u64) -> Change {
    Change::Admit {
        hash: vec![1; 32],
        candidate: Box::new(candidate(name, directory)),
        newer_than: u64::MAX,
    }
}

#[test]
fn a_space_of_a_kind_that_only_later_releases_know_is_refused() {
    let mut map = map();
    let (field, later) = (11, vec![9]);
    map.spaces[1].other = vec![(field, later)];
    assert_eq!(ClusterMap::decode(&map.encode()), None);
}

#[test]
fn a_map_round_trips_and_a_truncated_one_is_rejected() {
    let map = map();
    let bytes = map.encode();
    assert_eq!(ClusterMap::decode(&bytes).as_ref(), Some(&map));
    for len in 0..bytes.len() {
        // A map truncated between two fields decodes, but lacks the later fields.
        assert_ne!(ClusterMap::decode(&bytes[..len]).as_ref(), Some(&map), "truncated at {len}");
    }
    let mut without_default = map.clone();
    without_default.spaces.remove(0);
    assert_eq!(ClusterMap::decode(&without_default.encode()), None);
}

#[test]
fn a_token_admits_nodes_until_it_expires_and_one_node_once() {
    let mut state = Some(map());
    assert_eq!(apply(&mut state, &admit("b", 12), 999), Ok(2));
    assert_eq!(apply(&mut state, &admit("b", 12), 999), Ok(2), "the same directory asks again");
    let candidate_b = Box::new(Member { peer_address: "other:1".into(), ..candidate("b", 13) });
    let namesake =
        Change::Admit { hash: vec![1; 32], candidate: candidate_b, newer_than: u64::MAX };
    assert!(apply(&mut state, &namesake, 999).unwrap_err().contains("has the name 'b'"));
    assert_eq!(apply(&mut state, &admit("c", 13), 999), Ok(3));
    assert_eq!(state.as_ref().unwrap().version, 9, "two changes");
    let late = apply(&mut state, &admit("d", 14), 1_000).unwrap_err();
    assert!(late.contains("the token is not valid"), "{late}");
    let wrong = Change::Admit {
        hash: vec![2; 32],
        candidate: Box::new(candidate("d", 14)),
        newer_than: u64::MAX,
    };
    assert!(apply(&mut state, &wrong, 5).is_err());
}

#[test]
fn invalid_node_names_are_rejected() {
    for name in ["", "3", "a\nb", &"x".repeat(300)] {
        let mut state = Some(map());
        assert!(apply(&mut state, &admit(name, 12), 5).is_err(), "{name}");
        assert_eq!(state, Some(map()), "nothing has changed");
    }
}

#[test]
fn a_node_is_drained_before_it_is_removed_and_the_last_one_stays() {
    let mut state = Some(map());
    let drain = |node: &str, on| Change::Drain { node: node.into(), on };
    let remove = |node: &str| Change::Remove { node: node.into() };
    assert!(apply(&mut state, &drain("a", true), 5).unwrap_err().contains("no other node"));
    apply(&mut state, &admit("b", 12), 5).unwrap();
    assert!(apply(&mut state, &remove("b"), 5).unwrap_err().contains("drain it first"));
    apply(&mut state, &drain("2", true), 5).unwrap();
    assert!(state.as_ref().unwrap().nodes[&2].draining);
    apply(&mut state, &remove("b"), 5).unwrap();
    assert!(!state.as_ref().unwrap().nodes.contains_key(&2));
    assert_eq!(apply(&mut state, &admit("b", 15), 5), Ok(3), "ids are never reused");
    let gone = Change::Introduce { node: 2, candidate: Box::new(candidate("z", 12)) };
    assert!(apply(&mut state, &gone, 5).unwrap_err().contains("removed"));
}

#[test]
fn a_map_of_a_lower_level_takes_any_change_and_then_has_the_current_one() {
    let mut state = Some(ClusterMap { level: 7, ..map() });
    assert_eq!(apply(&mut state, &Change::UseDatabase(1), 5).map(drop), Ok(()));
    assert_eq!(state.unwrap().level, LEVEL);
}

#[test]
fn an_introduction_updates_the_address() {
    let mut state = Some(map());
    let candidate = Box::new(Member { peer_address: "new:1".into(), ..candidate("a", 11) });
    apply(&mut state, &Change::Introduce { node: 1, candidate }, 5).unwrap();
    assert_eq!(state.as_ref().unwrap().nodes[&1].peer_address, "new:1");
}

#[test]
fn a_cluster_is_founded_once() {
    let mut state = None;
    // The sender retries on this error.
    assert_eq!(apply(&mut state, &admit("b", 12), 5), Err(change::BEING_FOUNDED.into()));
    apply(&mut state, &Change::Found(Box::new(map())), 5).unwrap();
    assert_eq!(apply(&mut state, &Change::Found(Box::new(map())), 5), Ok(0));
    let other = ClusterMap { id: 1, ..map() };
    assert!(apply(&mut state, &Change::Found(Box::new(other)), 5).is_err());
}

/// Completes all migrations and foundings, and returns the map.
fn at_rest(state: &mut Option<ClusterMap>) -> ClusterMap {
    for id in state.as_ref().unwrap().moving.iter().map(|h| h.id).collect::<Vec<_>>() {
        apply(state, &Change::MigrationComplete(id), 5).unwrap();
    }
    for (shard, node) in state.as_ref().unwrap().founders.clone() {
        apply(state, &Change::Founded(shard, node), 5).unwrap();
    }
    state.clone().unwrap()
}

#[test]
fn a_space_gets_the_keys_with_its_prefix_and_gives_them_back() {
    let mut state = Some(map());
    for (change, error) in [
        (new_space("carts", "x", 4), "already exists"),
        (new_space("x", "cart:", 4), "has this prefix"),
        (new_space("x y", "x", 4), "a space's name must be"),
        (new_space("x", "", 4), "prefix must be 1 to"),
        (new_space("x", "\0quorate:", 4), "the cluster's own"),
        (new_space("x", "x", 0), "must start with 1 to"),
        (Change::DropSpace("default".into()), "cannot be dropped"),
        (Change::DropSpace("none".into()), "no space"),
    ] {
        assert!(apply(&mut state, &change, 5).unwrap_err().contains(error), "{change:?}");
    }
    let key = b"cart:old:1";
    let before = map().places().place(key).shard;
    assert_eq!(apply(&mut state, &new_space("old", "cart:old:", 3), 5), Ok(2));
    let new = state.clone().unwrap();
    assert_eq!(ClusterMap::decode(&new.encode()), Some(new.clone()));
    assert_eq!((new.spaces[2].first, new.next_shard()), (9, 12), "the meta group has shard 8");
    assert_eq!(new.spaces[2].durability, Durability::Relaxed, "inherited from the parent");
    assert_eq!(new.places().place(key).shard, before, "until it has migrated");
    assert_eq!(new.founders.len(), 3);
    let again = apply(&mut state, &Change::DropSpace("carts".into()), 5).unwrap_err();
    assert!(again.starts_with("TRYAGAIN"), "{again}");
    let new = at_rest(&mut state);
    assert!((9..12).contains(&new.places().place(key).shard));
    assert_eq!(apply(&mut state, &Change::DropSpace("old".into()), 5), Ok(0));
    let leaving = state.clone().unwrap();
    assert!((9..12).contains(&leaving.places().place(key).shard));
    for (name, prefix) in [("old", "x:"), ("x", "cart:old:")] {
        let ending = apply(&mut state, &new_space(name, prefix, 1), 5).unwrap_err();
        assert!(ending.starts_with("TRYAGAIN space 'old' is being dropped"), "{ending}");
    }
    let gone = at_rest(&mut state);
    assert_eq!((gone.places().place(key).shard, gone.spaces.len()), (before, 2));
    assert!(!gone.shards_in_use().contains(&9) && gone.shards_in_use().contains(&8));
    assert_eq!(
        apply(&mut state, &new_space("old", "cart:old:", 1), 5),
        Ok(3),
        "ids are never reused"
    );
    assert_eq!(state.unwrap().next_shard(), 13);
}

#[test]
fn the_settings_of_a_space_can_be_altered() {
    let mut state = Some(map());
    let alter = |replicas, regions: Option<&[&str]>| {
        let regions = regions.map(|names| names.iter().map(|name| (*name).to_owned()).collect());
        let (name, durability) = ("carts".into(), Some(Durability::Sync));
        Change::AlterSpace(Box::new(AlteredSpace {
            residency: residency::NewResidency::default(),
            locality: Default::default(),
            consistency: NewConsistency::default(),
            size: NewSize::default(),
            name,
            replicas,
            durability,
            elections: None,
            shards: None,
            regions,
            has_literal_prefix: false,
        }))
    };
    assert!(apply(&mut state, &alter(Some(10), None), 5).is_err());
    assert!(apply(&mut state, &alter(None, Some(&["moon"])), 5).unwrap_err().contains("moon"));
    assert_eq!(apply(&mut state, &alter(Some(5), Some(&[])), 5), Ok(0));
    let space = state.unwrap().spaces.remove(1);
    assert_eq!((space.replicas, space.regions.len(), space.durability), (5, 0, Durability::Sync));
}

#[test]
fn a_space_elects_by_the_rule_of_paxos_if_it_asks_for_it() {
    let rule = |elections| {
        let name = "carts".into();
        Change::AlterSpace(Box::new(AlteredSpace { name, elections, ..AlteredSpace::default() }))
    };
    let known = |map: &Option<ClusterMap>| KnownMap::new(Arc::new(map.clone().unwrap()));
    let (carts, meta) = (map().spaces[1].first, map().meta);

    let mut state = Some(map());
    assert_eq!(known(&state).elections_of(meta), ElectionRule::Paxos);
    assert_eq!(known(&state).elections_of(carts), ElectionRule::Raft);
    apply(&mut state, &rule(Some(ElectionRule::Paxos)), 5).unwrap();
    assert_eq!(known(&state).elections_of(carts), ElectionRule::Paxos);
    assert_eq!(known(&state).elections_of(0), ElectionRule::Raft, "of another space");
    assert_eq!(ClusterMap::decode(&state.as_ref().unwrap().encode()), state);
    apply(&mut state, &new_space("old", "cart:old:", 1), 5).unwrap();
    let inner = state.clone().unwrap().spaces[2].elections;
    assert_eq!(inner, ElectionRule::Paxos, "inherited from the enclosing space");
    apply(&mut state, &rule(Some(ElectionRule::Raft)), 5).unwrap();
    assert_eq!(known(&state).elections_of(carts), ElectionRule::Raft);
}

#[test]
fn a_shard_that_is_split_before_it_is_founded_can_be_founded_elsewhere() {
    let mut state = Some(map());
    apply(&mut state, &Change::UseDatabase(1), 5).unwrap();
    let shard = *state.as_ref().unwrap().founders.keys().next().unwrap();
    apply(&mut state, &Change::Split { shard, at: 5_000, founder: 1 }, 5).unwrap();
    let new = apply(&mut state, &Change::FoundElsewhere(shard, 1), 5).unwrap();
    let sources: Vec<i64> = state.unwrap().moving.iter().map(|it| it.from.into()).collect();
    assert_eq!(sources, [new]);
}

#[test]
fn a_shard_is_in_one_split_or_merge_at_a_time() {
    let mut state = Some(map());
    let split = |shard, at| Change::Split { shard, at, founder: 1 };
    assert!(apply(&mut state, &split(1, 4_096), 5).is_err(), "nothing would be left");
    assert!(apply(&mut state, &split(8, 4_096), 5).is_err(), "the meta group's");
    assert_eq!(apply(&mut state, &split(1, 5_000), 5), Ok(9));
    assert!(apply(&mut state, &split(1, 4_500), 5).unwrap_err().starts_with("TRYAGAIN"));
    let elsewhere = Change::FoundElsewhere(9, 1);
    assert_eq!(apply(&mut state, &elsewhere, 5), Ok(10), "the founder was gone");
    let old = Change::Founded(9, 1);
    assert!(apply(&mut state, &old, 5).is_err(), "it comes too late");
    let cut = at_rest(&mut state);
    let ranges = [(0, 0), (4_096, 1), (5_000, 10), (8_192, 2), (12_288, 3)];
    assert_eq!(cut.spaces[0].ranges, ranges);
    let merge = |left, right| Change::Merge { left, right };
    assert!(apply(&mut state, &merge(1, 2), 5).unwrap_err().contains("does not follow"));
    assert!(apply(&mut state, &merge(3, 4), 5).unwrap_err().contains("one space"));
    apply(&mut state, &merge(10, 2), 5).unwrap();
    assert!(state.as_ref().unwrap().shards_in_use().contains(&2));
    let joined = at_rest(&mut state);
    assert!(!joined.shards_in_use().contains(&2));
    assert_eq!(joined.spaces[0].places().slots(10), (5_000, 12_287));
}

#[test]
fn what_is_known_of_each_shard_is_what_the_map_says() {
    let mut state = Some(map());
    let check = |state: &Option<ClusterMap>| {
        let map = state.clone().unwrap();
        let known = KnownMap::new(Arc::new(map.clone()));
        for shard in 0..map.next_shard() + 2 {
            let space = map.spaces.iter().find(|space| space.places().has(shard));
            let theirs = |h: &&Migration| h.from == shard || h.to == shard;
            let gives = |h: &Migration| h.from == shard && !h.done;
            assert_eq!(known.space_of(shard), space);
            assert_eq!(known.slots(shard), space.map(|space| space.places().slots(shard)));
            assert_eq!(known.is_in_use(shard), map.shards_in_use().contains(&shard));
            assert_eq!(known.is_moving(shard), map.moving.iter().any(|h| theirs(&h)));
            assert_eq!(known.is_migration_source(shard), map.moving.iter().any(gives));
        }
        let ended = |id: &u64| map.moving.iter().all(|h| h.id != *id || h.done);
        for id in 1..=map.last_migration {
            assert_eq!(known.is_migration_complete(id), ended(&id));
        }
        assert!(!known.is_migration_complete(map.last_migration + 1));
    };
    check(&state);
    apply(&mut state, &Change::Split { shard: 1, at: 5_000, founder: 1 }, 5).unwrap();
    check(&state);
    let cut = at_rest(&mut state);
    apply(&mut state, &new_space("new", "new:", 3), 5).unwrap();
    check(&state);
    // Each slot migrates from its old shard to its new one.
    let made = state.clone().unwrap();
    for slot in 0..SLOTS {
        let theirs = |h: &&Migration| (h.part.first..=h.part.last).contains(&slot);
        let [migration] = made.moving.iter().filter(theirs).collect::<Vec<_>>()[..] else {
            panic!("slot {slot} must migrate exactly once: {:?}", made.moving);
        };
        let (from, to) = (cut.spaces[0].places(), made.spaces[2].places());
        assert_eq!((migration.from, migration.to), (from.shard_at(slot), to.shard_at(slot)));
    }
    at_rest(&mut state);
    apply(&mut state, &Change::DropSpace("new".into()), 5).unwrap();
    let first = state.as_ref().unwrap().moving[0].id;
    apply(&mut state, &Change::MigrationComplete(first), 5).unwrap();
    check(&state);
}

/// Found by seed 205174509103 of `--grow`, and for older levels by 197439123709 of `--far --grow`.
#[test]
fn a_delayed_request_to_join_does_not_bring_a_removed_node_back() {
    let request = |newer_than| {
        let (candidate, mut bytes) = (Box::new(candidate("c", 13)), Vec::new());
        Change::Admit { hash: vec![1; 32], candidate, newer_than }.encode(&mut bytes);
        Change::decode(&mut quorate_base::codec::Reader::new(&bytes)).unwrap()
    };
    let (mut state, last) = (Some(map()), map().last_node);
    for _ in 0..2 {
        assert_eq!(apply(&mut state, &request(last), 5), Ok(last as i64 + 1));
    }
    assert_eq!(state.as_mut().unwrap().nodes.remove(&(last + 1)), Some(candidate("c", 13)));
    assert!(apply(&mut state, &request(last), 5).unwrap_err().contains("was removed"));
    assert_eq!(apply(&mut state, &request(last + 1), 5), Ok(last as i64 + 2));
}
