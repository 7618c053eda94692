//! Builds a backup from the directories of stopped nodes, in the layout of
//! `backup/src/repository.rs`, without compression or encryption.

use quorate_archive::{About, Checkpoint, Cut, Entry, Record, SpaceAbout};
use quorate_base::codec::Reader;
use quorate_base::hash::checksum;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::ClusterMap;
use quorate_storage::journal::{FileDisk, Journal, Options};
use quorate_storage::store::{Store, StoreOptions};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// Tags of internal log entries: membership, and pieces of long payloads.
const MEMBERS: u8 = 0xC0;
const PIECE: u8 = 0xC1;

/// A temporary backup repository.
pub(crate) struct Archived {
    place: TempDir,
    series: PathBuf,
    logs: u64,
}

/// A shard as a node has it.
struct Shard {
    mark: Checkpoint,
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    entries: Vec<Entry>,
}

impl Shard {
    /// The term and the index of its end.
    fn end(&self) -> (u64, Index) {
        let last = self.entries.last().map(|entry| (entry.term, entry.index));
        last.unwrap_or_default().max((self.mark.term, self.mark.applied))
    }
}

impl Archived {
    /// Copies the nodes' tables, without changing their directories, and records a consistent cut.
    pub(crate) fn new(nodes: &[&Path], time: Millis) -> Self {
        let place = TempDir::new().expect("a temporary directory");
        let head = r#"{ "format": 1, "id": "00000000000000000000000000000000" }"#;
        std::fs::write(place.path().join("quorate-backup.json"), head).expect("our directory");
        let series = place.path().join("20261224T201130Z-0000000000000007");
        std::fs::create_dir(&series).expect("our directory");
        let mut archived = Self { place, series, logs: 0 };
        let (about, shards) = read(nodes);
        for (&shard, own) in &shards {
            let half = own.pairs.len() / 2;
            for (number, pairs) in [&own.pairs[..half], &own.pairs[half..]].into_iter().enumerate()
            {
                let (number, last, mark) = (number as u64, number == 1, own.mark);
                let (copy, pairs, end) = (0, pairs.to_vec(), if last { "-end" } else { "" });
                let name = format!("table-{shard:05}-0000-{number:06}-{}-0{end}", mark.applied);
                let record = Record::Table { shard, copy, number, mark, last, pairs };
                archived.put(&name, &[record]);
            }
        }
        archived.cut(about, shards, time);
        archived
    }

    /// Appends the nodes' new log entries and a consistent cut.
    pub(crate) fn follow(&mut self, nodes: &[&Path], time: Millis) {
        let (about, shards) = read(nodes);
        self.cut(about, shards, time);
    }

    fn cut(&mut self, about: About, shards: BTreeMap<ShardId, Shard>, time: Millis) {
        let ends = shards.iter().map(|(shard, own)| (*shard, own.end().1)).collect();
        let logs =
            shards.into_iter().map(|(shard, own)| Record::Log { shard, entries: own.entries });
        let mut records: Vec<Record> = logs.collect();
        records.push(Record::Cut(Cut { time, about, ends }));
        self.put(&format!("log-{:010}-{time}-{time}", self.logs), &records);
        self.logs += 1;
    }

    fn put(&self, name: &str, records: &[Record]) {
        let mut plain = Vec::new();
        records.iter().for_each(|record| record.encode(&mut plain));
        let len = (plain.len() as u64).to_le_bytes();
        let mut object = [&b"QUORBKUP\x01\0"[..], &len, &len, &[0; 12], &plain].concat();
        let sum = checksum(&object);
        object.extend(sum.to_le_bytes());
        std::fs::write(self.series.join(name), object).expect("our directory");
    }

    /// Returns the repository's path.
    pub(crate) fn url(&self) -> &str {
        self.place.path().to_str().expect("temporary directories have plain names")
    }
}

/// Reads the most up-to-date replica of each shard.
fn read(nodes: &[&Path]) -> (About, BTreeMap<ShardId, Shard>) {
    let (mut about, mut shards) = (About::default(), BTreeMap::<ShardId, Shard>::new());
    for node in nodes {
        let copy = TempDir::new().expect("a temporary directory");
        let copied = Command::new("cp").arg("-a").arg(node).arg(copy.path().join("data")).status();
        assert!(copied.expect("cp runs").success());
        let (known, found) = read_node(&copy.path().join("data"));
        if about.version <= known.version {
            about = known;
        }
        for (shard, own) in found {
            if shards.get(&shard).is_none_or(|other| other.end() < own.end()) {
                shards.insert(shard, own);
            }
        }
    }
    about.shards = shards.keys().copied().collect();
    (about, shards)
}

fn read_node(data: &Path) -> (About, BTreeMap<ShardId, Shard>) {
    let text = std::fs::read(data.join("node.json")).expect("a node has an identity");
    let identity: serde_json::Value = serde_json::from_slice(&text).expect("it is JSON");
    let number = |value: &serde_json::Value| value.as_u64().expect("a number");
    let text = |value: &serde_json::Value| value.as_str().expect("a text").to_owned();
    let space = |space: &serde_json::Value| SpaceAbout {
        id: number(&space["id"]) as u16,
        name: text(&space["name"]),
        prefix: text(&space["prefix"]).into_bytes(),
        first_shard: number(&space["first_shard"]) as u32,
        shards: number(&space["shards"]) as u32,
        eventual: space["eventual"] == true,
    };
    let about = match std::fs::read(data.join("cluster.map")) {
        Ok(bytes) => {
            let mut reader = Reader::new(&bytes);
            reader.take(16).and_then(|_| reader.varint()).expect("a node");
            reader.bytes().and_then(|_| reader.bytes()).expect("a certificate and its key");
            let map = ClusterMap::decode(reader.rest()).expect("a map");
            About {
                cluster: map.id,
                name: map.name.clone(),
                seed: map.seed,
                version: map.version,
                meta: Some(map.meta),
                ..About::default()
            }
        }
        Err(_) => About {
            cluster: number(&identity["node"]),
            seed: number(&identity["seed"]),
            databases: identity["databases"] == true,
            spaces: identity["spaces"].as_array().expect("a list").iter().map(space).collect(),
            ..About::default()
        },
    };
    let disk = FileDisk::open(&data.join("journal"), true).expect("a node has a journal");
    let id = number(&identity["journal"]);
    let options = Options { id, segment_bytes: 16 << 20, prepared_max: 16 };
    let (_, mut recovered) = Journal::open(disk, options).expect("a journal");
    let store = Store::open(data.join("store"), StoreOptions::default()).expect("a store");
    // A standalone node has all shards, but stores nothing for unused ones.
    let unused = about.spaces.iter().flat_map(|s| s.first_shard..s.first_shard + s.shards);
    let known = recovered.shards.iter().filter(|(_, shard)| !shard.state.is_empty());
    let mut ids: Vec<ShardId> = known.map(|(shard, _)| *shard).chain(unused).collect();
    if about.meta.is_none() {
        ids.extend(store.shards());
    }
    ids.sort_unstable();
    ids.dedup();
    let shards = ids.into_iter().map(|shard| {
        let table = store.table(shard);
        let mark = table.mark();
        let mark = Checkpoint { applied: mark.applied, term: mark.term, keys: mark.keys };
        let mut pairs = Vec::new();
        let read = table.scan(&[], None, &mut |key, value| {
            pairs.extend(value.map(|value| (key.to_vec(), value.to_vec())));
            true
        });
        read.expect("a table can be read");
        let entries = recovered.shards.remove(&shard).unwrap_or_default().entries;
        let entries = entries.into_iter().map(|entry| {
            let payload = match entry.payload.first() {
                Some(&MEMBERS) => Vec::new(),
                Some(&PIECE) => panic!("a test wrote something long"),
                _ => entry.payload.to_vec(),
            };
            Entry { index: entry.index, term: entry.term, payload }
        });
        (shard, Shard { mark, pairs, entries: entries.collect() })
    });
    let shards = shards.collect();
    (about, shards)
}
