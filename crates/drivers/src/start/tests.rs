use super::*;
use quorate_cluster::Space;
use quorate_cluster::config::Cluster;
use quorate_cluster::replica_sets::{Listed, ReplicaSet};
use quorate_data::table::{Flush, Table, TableOp};
use quorate_data::testing::MemoryTable;
use quorate_log::{Entry, ReplicaName};
use quorate_node::{Durability, testing::Node};
use quorate_storage::journal::{BLOCK_BYTES, Expected, MemoryDisk, Options, RootDetail};
use std::cell::RefCell;

type Defects = Vec<(ShardId, Defect)>;

/// Tables without a checkpoint: which of them were dropped, and the content of each.
#[derive(Default)]
struct Empty(RefCell<Vec<ShardId>>, MemoryTable);

impl Tables for Empty {
    fn free_bytes(&self) -> Result<u64, StoreError> {
        Ok(u64::MAX)
    }

    fn make_ready(&self, _: ShardId, _: bool) -> Result<(), StoreError> {
        Ok(())
    }

    fn table(&self, _: ShardId) -> Box<dyn Table> {
        Box::new(self.1.clone())
    }

    fn unpersisted_bytes(&self, _: ShardId) -> u64 {
        0
    }

    fn shards(&self) -> Vec<ShardId> {
        vec![0, 1]
    }

    fn drop_shard(&self, shard: ShardId) -> Result<(), StoreError> {
        self.0.borrow_mut().push(shard);
        Ok(())
    }
}

fn config(cluster: Option<Cluster>) -> Config {
    Config { cluster, ..Node::config(1, 2, Durability::Sync) }
}

fn of_three() -> Cluster {
    Cluster { node: 1, nodes: vec![1, 2, 3], map: None }
}

const OPTIONS: Options = Options { segment_bytes: 64 << 10, prepared_max: 1, id: 1 };

/// Returns a journal with a root, to which `write` has appended.
fn written(write: impl FnOnce(&mut Journal<MemoryDisk>)) -> MemoryDisk {
    let (mut journal, _) = Journal::open(MemoryDisk::default(), OPTIONS).unwrap();
    journal.keep_root(RootDetail::Summary).unwrap();
    write(&mut journal);
    journal.into_disk()
}

fn append(journal: &mut Journal<MemoryDisk>, shard: ShardId, body: Body) {
    journal.append(&[Record { shard, body }], true).unwrap();
}

fn entry(index: Index) -> Body {
    Body::Entry(Entry { term: 1, index, payload: vec![].into() })
}

/// Starts a node as a runtime does. Returns the lost replicas and each replica's last index.
fn start(
    config: &Config,
    disk: &mut MemoryDisk,
    tables: &Empty,
    unreadable: &[ShardId],
) -> Result<(Defects, Vec<Index>), StartError> {
    let mut start = Start::new(config, 1);
    let mut contents = Contents::read(disk, Expected::Root)?;
    let plan = start.plan(&mut contents, tables, &unreadable.iter().copied().collect())?;
    let mut journal = if contents.damage().is_some() {
        let mut successor = contents.successor(MemoryDisk::default(), OPTIONS)?;
        plan.write(&mut successor)?;
        disk.replace_segments(successor.into_disk());
        Journal::open(disk, OPTIONS)?.0
    } else {
        let (mut journal, _) = contents.open(disk, OPTIONS)?;
        plan.write(&mut journal)?;
        journal
    };
    let lost = plan.lost.clone();
    let opened = start.open(plan, &mut journal, tables)?;
    Ok((lost, opened.starts[0].iter().map(|start| start.log.last_index()).collect()))
}

fn refusal(config: &Config, mut disk: MemoryDisk) -> (ShardId, Defect) {
    let (tables, operations) = (Empty::default(), disk.operations);
    let Err(StartError::Incomplete { shard, defect }) = start(config, &mut disk, &tables, &[])
    else {
        panic!("the node starts")
    };
    assert!(tables.0.borrow().is_empty() && disk.operations == operations, "something changed");
    (shard, defect)
}

fn malformed_state() -> MemoryDisk {
    written(|journal| append(journal, 1, Body::State(vec![0xff; 3])))
}

#[test]
fn a_standalone_node_rejects_a_corrupt_log() {
    assert_eq!(refusal(&config(None), malformed_state()), (1, Defect::Log(RestoreError::State)));
}

#[test]
fn a_corrupt_log_in_a_cluster_durably_marks_its_replica_lost() {
    let (config, tables, mut disk) =
        (config(Some(of_three())), Empty::default(), malformed_state());
    let (lost, replicas) = start(&config, &mut disk, &tables, &[]).unwrap();
    assert_eq!(lost, [(1, Defect::Log(RestoreError::State))]);
    assert_eq!((replicas.len(), &*tables.0.borrow()), (2, &vec![1]));
    // The loss is durable, so the next start finds nothing wrong.
    assert_eq!(start(&config, &mut disk, &tables, &[]).unwrap().0, []);
}

#[test]
fn a_damaged_table_makes_no_replica_where_there_was_none() {
    let map = ClusterMap { version: 7, ..ClusterMap::default() };
    let cluster = Cluster { map: Some(Box::new(map)), ..of_three() };
    let (config, tables, mut disk) = (config(Some(cluster)), Empty::default(), written(|_| {}));
    assert_eq!(start(&config, &mut disk, &tables, &[0]).unwrap(), (vec![], vec![]));
    assert!(Journal::open(disk, OPTIONS).unwrap().1.shards.is_empty());
    assert_eq!(*tables.0.borrow(), [0, 1], "leftover tables are dropped");
}

#[test]
fn a_missing_table_is_not_taken_for_an_empty_one() {
    let mut disk = written(|journal| journal.require_tables([(1, 9)]).unwrap());
    let missing = (1, Defect::Shortfall(Shortfall::Table(9)));
    assert_eq!(refusal(&config(None), disk.clone()), missing);
    let (config, tables) = (config(Some(of_three())), Empty::default());
    assert_eq!(start(&config, &mut disk, &tables, &[]).unwrap().0, [missing]);
    assert_eq!(start(&config, &mut disk, &tables, &[]).unwrap().0, []);
}

#[test]
fn a_lost_replica_does_not_start_on_a_part_of_a_snapshot() {
    let mut disk = written(|journal| journal.require_tables([(1, 9)]).unwrap());
    let (config, tables) = (config(Some(of_three())), Empty::default());
    start(&config, &mut disk, &tables, &[]).unwrap();
    assert!(tables.0.borrow().is_empty());
    let (mark, ops) = (Checkpoint::default(), vec![TableOp::Put(b"key".into(), Vec::new())]);
    tables.1.apply(&Flush { shard: 1, mark, clear: true, durable: false, ops });
    start(&config, &mut disk, &tables, &[]).unwrap();
    assert_eq!(*tables.0.borrow(), [1]);
}

#[test]
fn a_corrupt_frame_costs_only_the_replica_that_needs_it() {
    let mut disk = written(|journal| {
        (1..=3).for_each(|index| append(journal, 1, entry(index)));
        journal.mark().unwrap();
    });
    disk.bytes_mut(1).unwrap()[2 * BLOCK_BYTES + 81] ^= 1;
    let gap = (1, Defect::Shortfall(Shortfall::Entries(2)));
    assert_eq!(refusal(&config(None), disk.clone()), gap);
    let (config, tables) = (config(Some(of_three())), Empty::default());
    assert_eq!(start(&config, &mut disk, &tables, &[]).unwrap(), (vec![gap], vec![0, 1]));
    assert_eq!(start(&config, &mut disk, &tables, &[]).unwrap(), (vec![], vec![0, 1]));
    assert!(tables.0.borrow().is_empty());
}

#[test]
fn a_member_does_not_give_up_the_only_replica_of_a_shard() {
    let mut disk = written(|journal| append(journal, 0, entry(1)));
    disk.replace(1, None);
    let member = |replicas, copies: &[(ShardId, ReplicaSet)]| {
        let spaces = vec![Space { shards: 2, replicas, ..Space::default() }];
        let copies = copies.iter().cloned().collect();
        let map = ClusterMap { version: 7, meta: 2, spaces, copies, ..ClusterMap::default() };
        config(Some(Cluster { map: Some(Box::new(map)), ..of_three() }))
    };
    assert_eq!(refusal(&member(1, &[]), disk.clone()).0, 0);
    assert_eq!(refusal(&member(3, &[(1, ReplicaSet::of_first(1))]), disk.clone()).0, 1);
    assert_eq!(start(&member(3, &[]), &mut disk, &Empty::default(), &[]).unwrap().0.len(), 2);
}

#[test]
fn a_joining_replica_counts_once_a_newer_map_shows_that_it_serves() {
    let mut disk = written(|journal| append(journal, 0, entry(1)));
    disk.replace(1, None);
    let map = |version, state| {
        let mut copies = ReplicaSet::of_first(1);
        copies.all.push(Listed { name: ReplicaName { id: 2, life: 0 }, node: 2, state });
        let spaces = vec![Space { shards: 2, replicas: 3, ..Space::default() }];
        ClusterMap {
            version,
            meta: 2,
            spaces,
            copies: [(1, copies)].into(),
            ..ClusterMap::default()
        }
    };
    let stored = Some(Box::new(map(7, EventualState::Joining)));
    let config = config(Some(Cluster { map: stored, ..of_three() }));
    let mut plan = |mut start: Start<'_>| {
        let mut contents = Contents::read(&mut disk, Expected::Root).unwrap();
        start.plan(&mut contents, &Empty::default(), &BTreeSet::new())
    };
    for (peer_map, starts) in [
        (None, false),
        (Some(map(8, EventualState::Joining)), false),
        (Some(map(6, EventualState::Serving)), false),
        (Some(ClusterMap { id: 9, ..map(8, EventualState::Serving) }), false),
        (Some(map(8, EventualState::Serving)), true),
    ] {
        let start = Start::new(&config, 1).with_peer_map(peer_map.as_ref());
        assert_eq!(plan(start).is_ok(), starts, "{peer_map:?}");
    }
    let mut replaced = map(8, EventualState::Joining);
    replaced.copies.get_mut(&1).unwrap().all[1].name.id = 3;
    for (peer_map, joiners) in [
        (None, &[Some(2)][..]),
        (Some(map(8, EventualState::Joining)), &[Some(2)]),
        (Some(replaced), &[None]),
        (Some(map(8, EventualState::Serving)), &[]),
    ] {
        let start = Start::salvaging(&config, 1, BTreeSet::new()).with_peer_map(peer_map.as_ref());
        let sole = plan(start).unwrap().sole;
        assert_eq!(Vec::from_iter(sole.iter().map(|it| it.joiner)), joiners, "{peer_map:?}");
    }
}

#[test]
fn an_unused_shard_does_not_keep_its_only_voter_from_starting() {
    let records = only_replica(None, 1, 1, Checkpoint::default(), 0).unwrap();
    let mut disk = written(|journal| journal.append(&records, true).unwrap());
    let member = |shards| {
        let spaces = vec![Space { shards, replicas: 3, ..Space::default() }];
        let map = ClusterMap { version: 7, meta: 2, spaces, ..ClusterMap::default() };
        config(Some(Cluster { map: Some(Box::new(map)), ..of_three() }))
    };
    assert!(start(&member(2), &mut disk, &Empty::default(), &[1]).is_err());
    for unreadable in [&[1][..], &[]] {
        assert_eq!(
            start(&member(1), &mut disk, &Empty::default(), unreadable).unwrap(),
            (vec![], vec![])
        );
    }
}
