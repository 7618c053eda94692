//! The bytes of every map change of release c345f54, which must never change.

use super::ca::{CaChange, CaState, Phase, Rotation, Step};
use super::definitions::{self, Server};
use super::layout::{AlteredSpace, NewConsistency, NewSize, NewSpace};
use super::ledger::{LedgerMark, LedgerRequest};
use super::locality::{Leaders, NewLocality};
use super::replica_sets::{EventualState, Listed, ReplicaSetChange};
use super::residency::{NewResidency, ResidencyChange, Rule, Stage};
use super::*;
use crate::libraries::{self, Policy};
use crate::users;
use quorate_base::codec::Reader;
use quorate_base::testing::assert_released_bytes;
use quorate_data::eviction::Eviction;
use quorate_data::place::Part;
use quorate_ledger::{Backup, Signed, Statement};
use quorate_log::ReplicaName;

#[test]
fn map_changes_have_the_bytes_of_release_c345f54() {
    let changes = [of_nodes(), of_spaces(), of_shards(), of_residency(), of_definitions()];
    let encodings = changes.into_iter().flatten().map(|change| {
        let mut bytes = Vec::new();
        change.encode(&mut bytes);
        assert_eq!(Change::decode(&mut Reader::new(&bytes)), Some(change));
        bytes
    });
    assert_released_bytes(include_str!("released/c345f54.txt"), encodings);
}

fn member() -> Member {
    Member {
        name: "a".into(),
        peer_address: "a:1".into(),
        client_address: "a:2".into(),
        region: "eu".into(),
        zone: "z".into(),
        version: "0.2.0".into(),
        level: 16,
        directory: 3,
        weight: 100,
        draining: true,
        ..Member::default()
    }
}

/// A map with every field.
fn map() -> ClusterMap {
    let rule = Rule {
        stage: Stage::Wiping,
        round: 2,
        since_ms: 3,
        confirmed: [4].into(),
        fence: vec!["eu".into()],
        not_wiped: ["b".into()].into(),
        is_isolated: true,
    };
    let locality = Locality {
        leaders: Leaders::Follow,
        voters: vec!["eu".into()],
        readers: vec!["us".into()],
        stale_ms: Some(300),
        stale_for_all: true,
    };
    let default = Space { name: "default".into(), shards: 2, replicas: 3, ..Space::default() };
    let strong = Space {
        id: 1,
        name: "strong".into(),
        prefix: b"s:".to_vec(),
        first: 3,
        ranges: vec![(0, 3), (300, 4)],
        elections: ElectionRule::Paxos,
        durability: Durability::Relaxed,
        size: SizeLimit { bytes: 300, eviction: Eviction::AllkeysLru },
        regions: vec!["eu".into(), "us".into()],
        residency: Some(rule),
        locality,
        origins: [(3, "eu".into())].into(),
        preparing: true,
        ..default.clone()
    };
    let eventual = Space {
        id: 2,
        name: "eventual".into(),
        prefix: b"e:".to_vec(),
        first: 5,
        kind: SpaceKind::Eventual,
        allows_unsafe: true,
        splits_transactions: true,
        leaving: true,
        discards: true,
        ..default.clone()
    };
    let part = Part { prefix: b"e:".to_vec(), first: 1, last: 300 };
    let listed = Listed { name: replica(), node: 1, state: EventualState::Serving };
    let rotation = Rotation { phase: Phase::Reissue, other: vec![7], confirmed: [1].into() };
    let (head, request) = ("ab".into(), "cd".into());
    ClusterMap {
        version: 7,
        id: 99,
        name: "here".into(),
        seed: 5,
        meta: 2,
        level: 16,
        last_node: 4,
        forgotten: 1,
        nodes: [(1, member())].into(),
        spaces: vec![default, strong, eventual],
        last_space: 3,
        last_shard: 6,
        moving: vec![Migration { id: 8, from: 5, to: 1, part, done: true }],
        last_migration: 9,
        founders: [(4, 1)].into(),
        copies: [(5, ReplicaSet { epoch: 2, last_id: 3, all: vec![listed] })].into(),
        shard_bytes_max: 10,
        shard_load_max: 11,
        repair_after_ms: 12,
        tokens: vec![Token { hash: vec![1], expires: 13, region: "eu".into() }],
        secrets: vec![2],
        ca: CaState { generation: 1, rotation: Some(rotation) },
        functions: (6, vec![3]),
        ledger: Some(LedgerMark { length: 2, head, request, request_at_ms: 3, awaited: vec![4] }),
        reserved: [("b".into(), b"b:".to_vec())].into(),
        byzantine_members: [1].into(),
        ..ClusterMap::default()
    }
}

fn replica() -> ReplicaName {
    ReplicaName { id: 2, life: 300 }
}

fn of_nodes() -> Vec<Change> {
    let candidate = || Box::new(member());
    let step = Step { generation: 2, phase: Phase::Retire };
    vec![
        Change::Found(Box::new(map())),
        Change::Admit { hash: vec![1], candidate: candidate(), newer_than: None },
        Change::Admit { hash: vec![1], candidate: candidate(), newer_than: Some(2) },
        Change::Introduce { node: 2, candidate: candidate() },
        Change::AddToken { hash: vec![1], lasts: 300, region: String::new() },
        Change::AddToken { hash: vec![1], lasts: 300, region: "eu".into() },
        Change::Drain { node: "a".into(), on: true },
        Change::Remove { node: "a".into() },
        Change::Forget { node: "a".into() },
        Change::KeepSecrets(vec![1]),
        Change::SetRepairAfter(300),
        Change::BecomeDrill { id: 1, name: "drill".into() },
        Change::Ca(CaChange::Start { generation: 1, authority: vec![2] }),
        Change::Ca(CaChange::Confirm { node: 1, step }),
        Change::SetByzantineMember(2, true),
    ]
}

fn of_spaces() -> Vec<Change> {
    let size = NewSize { bytes: Some(300), eviction: Some(Eviction::AllkeysLfu) };
    let plain =
        NewSpace { name: "s".into(), prefix: b"s:".to_vec(), shards: 4, ..NewSpace::default() };
    let full = NewSpace {
        replicas: Some(5),
        durability: Some(Durability::Relaxed),
        elections: Some(ElectionRule::Paxos),
        size,
        regions: vec!["eu".into()],
        consistency: NewConsistency {
            kind: Some(SpaceKind::Eventual),
            allows_unsafe: Some(false),
            splits_transactions: Some(true),
        },
        locality: NewLocality {
            leaders: Some(Leaders::Region("eu".into())),
            voters: Some(vec!["eu".into()]),
            readers: Some(vec!["us".into()]),
            stale_ms: Some(300),
            stale_for_all: Some(true),
        },
        residency: NewResidency { is_strict: Some(true), releases: false },
        ..plain.clone()
    };
    let altered = AlteredSpace {
        name: "s".into(),
        replicas: full.replicas,
        durability: full.durability,
        elections: full.elections,
        size,
        regions: Some(full.regions.clone()),
        locality: full.locality.clone(),
        residency: NewResidency { is_strict: Some(false), releases: true },
        ..AlteredSpace::default()
    };
    vec![
        Change::CreateSpace(Box::new(plain)),
        Change::CreateSpace(Box::new(full)),
        Change::AlterSpace(Box::new(AlteredSpace { name: "s".into(), ..AlteredSpace::default() })),
        Change::AlterSpace(Box::new(altered)),
        Change::SizeDefault(size),
        Change::UseDatabase(2),
        Change::DatabaseReady(2),
        Change::DropSpace("s".into()),
        Change::DiscardSpace("s".into()),
        Change::Reserve("b".into(), b"b:".to_vec()),
        Change::Unreserve("b".into()),
    ]
}

fn of_shards() -> Vec<Change> {
    let replica_set = |change| Change::ReplicaSet { shard: 7, epoch: 8, change };
    vec![
        Change::Split { shard: 1, at: 300, founder: 2 },
        Change::Merge { left: 1, right: 2 },
        Change::MigrationComplete(300),
        Change::MayFound(1, 2),
        Change::Founded(1, 2),
        Change::FoundElsewhere(1, 2),
        Change::SetShardBytes(300),
        Change::SetShardLoad(300),
        Change::SetOrigin { shard: 1, region: "eu".into() },
        replica_set(ReplicaSetChange::Found(1)),
        replica_set(ReplicaSetChange::Add(1)),
        replica_set(ReplicaSetChange::Ready(replica())),
        replica_set(ReplicaSetChange::Leave(1)),
        replica_set(ReplicaSetChange::Retire(1, 2)),
        replica_set(ReplicaSetChange::Gone(1)),
    ]
}

fn of_residency() -> Vec<Change> {
    let (head, region) = ("ab".into(), "eu".into());
    let content = Statement { node: 1, head, time_ms: 2, region, hosts: vec![3], blocked: 4 };
    let signed = Signed { content, key: "cd".into(), signature: "ef".into() };
    let backup = Backup { region: "eu".into(), location: "/backup".into() };
    vec![
        Change::Residency(ResidencyChange::Confirm { node: 2, stage: Stage::Purging, round: 3 }),
        Change::Residency(ResidencyChange::ReleaseAndDrop("s".into())),
        Change::Ledger(LedgerRequest::Head),
        Change::Ledger(LedgerRequest::Read(300)),
        Change::Ledger(LedgerRequest::Attest),
        Change::Ledger(LedgerRequest::Daily),
        Change::Ledger(LedgerRequest::Statement(Box::new(signed))),
        Change::Ledger(LedgerRequest::Backup(backup)),
    ]
}

fn of_definitions() -> Vec<Change> {
    use definitions::Change::*;
    // The fields are private: library `l` with the code `c` and the function `f`.
    let library = libraries::Libraries::decode(b"\x01\x01l\x01c\x01\x01f\x01\x01d\x01").unwrap();
    let changes = [
        Libraries(libraries::Change::Load(Policy::LoadReplace, library)),
        Libraries(libraries::Change::Delete(b"l".to_vec())),
        Libraries(libraries::Change::Flush),
        Users(users::Change::Set(b"u".to_vec(), vec![b"on".to_vec(), b"+get".to_vec()])),
        Users(users::Change::Remove(vec![b"u".to_vec()])),
        Setting(b"name".to_vec(), b"value".to_vec()),
        SwapDatabases(1, 2),
        BeginSwap(1, 2),
        EndSwaps { through: 300, commit: true },
        Follow(Some(Server { node: 1, host: "old".into(), port: 6379 })),
        Follow(None),
    ];
    let wrap = |change: definitions::Change| {
        let bytes = change.encode();
        assert_eq!(definitions::Change::decode(&bytes), Some(change));
        Change::Functions(bytes)
    };
    changes.map(wrap).into()
}
