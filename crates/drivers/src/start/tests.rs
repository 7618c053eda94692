use super::*;
use quorate_data::table::{NoTable, Table};
use quorate_node::cluster::ClusterMap;
use quorate_node::config::Cluster;
use quorate_node::{Durability, testing::Node};
use quorate_storage::journal::{MemoryDisk, Options};
use std::cell::RefCell;

/// Empty tables, and which of them were dropped.
#[derive(Default)]
struct Empty(RefCell<Vec<ShardId>>);

impl Tables for Empty {
    fn free_bytes(&self) -> Result<u64, StoreError> {
        Ok(u64::MAX)
    }

    fn make_ready(&self, _: ShardId, _: bool) -> Result<(), StoreError> {
        Ok(())
    }

    fn table(&self, _: ShardId) -> Box<dyn Table> {
        Box::new(NoTable)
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

fn open(disk: MemoryDisk) -> (Journal<MemoryDisk>, Recovered) {
    let options = Options { segment_bytes: 64 << 10, prepared_max: 1, id: 1 };
    Journal::open(disk, options).unwrap()
}

/// Returns a journal in which the state of shard 1 is malformed.
fn damaged() -> MemoryDisk {
    let (mut journal, _) = open(MemoryDisk::default());
    journal.append(&[Record { shard: 1, body: Body::State(vec![0xff; 3]) }], true).unwrap();
    journal.into_disk()
}

#[test]
fn a_standalone_node_rejects_a_corrupt_log() {
    let (config, tables) = (config(None), Empty::default());
    let (mut journal, recovered) = open(damaged());
    let error = Start::new(&config, 1).open(&mut journal, recovered, &tables).err();
    assert!(matches!(error, Some(StartError::Restore { shard: 1, .. })), "{error:?}");
    assert!(tables.0.borrow().is_empty());
}

#[test]
fn a_corrupt_log_in_a_cluster_durably_marks_its_replica_lost() {
    let (config, tables) = (config(Some(of_three())), Empty::default());
    let (mut journal, recovered) = open(damaged());
    let opened = Start::new(&config, 1).open(&mut journal, recovered, &tables).unwrap();
    assert_eq!(opened.lost, [(1, RestoreError::State)]);
    assert_eq!((opened.starts[0].len(), &*tables.0.borrow()), (2, &vec![1]));
    // The loss is durable, so the next start finds nothing wrong.
    let (mut journal, recovered) = open(journal.into_disk());
    let opened = Start::new(&config, 1).open(&mut journal, recovered, &tables).unwrap();
    assert!(opened.lost.is_empty());
}

#[test]
fn a_damaged_table_makes_no_replica_where_there_was_none() {
    let map = ClusterMap { version: 7, ..ClusterMap::default() };
    let cluster = Cluster { map: Some(Box::new(map)), ..of_three() };
    let (config, tables) = (config(Some(cluster)), Empty::default());
    let (mut journal, mut recovered) = open(MemoryDisk::default());
    let mut start = Start::new(&config, 1);
    start.lose(&mut journal, &mut recovered, 0).unwrap();
    let opened = start.open(&mut journal, recovered, &tables).unwrap();
    assert!(opened.starts[0].is_empty() && open(journal.into_disk()).1.shards.is_empty());
    assert_eq!(*tables.0.borrow(), [0, 1], "leftover tables are dropped");
}
