//! A backup, started as a separate node.

use super::Node;
use quorate_archive::{Cut, Record as Kept, shards_at};
use quorate_cluster::config::{Cluster, Durability, Space};
use quorate_cluster::{ClusterMap, Member};
use quorate_data::place::{SpaceMap, SpaceShards};
use quorate_data::table::{Checkpoint, Flush, TableOp};
use quorate_log::{Body, Entry, LocalLog, Outputs, Record, Restored};

/// Resolving in-doubt transactions takes at most this many steps of 50 ms.
const TIMEOUT: usize = 400;

/// A cluster of one node that begins with what a cut has.
pub fn restored(records: &[Kept], cut: &Cut) -> Result<Node, String> {
    let about = &cut.about;
    let mut config = Node::config(1, 1, Durability::Sync);
    config.cluster = Some(if about.map.is_empty() {
        let space = |space: &quorate_archive::SpaceAbout| {
            SpaceShards::equal(space.id, space.prefix.as_slice(), space.first_shard, space.shards)
        };
        config.map = SpaceMap::new(about.spaces.iter().map(space).collect(), about.seed);
        if about.databases {
            config.map = config.map.with_databases(1);
        }
        let count = about.spaces.len() + config.map.databases().len();
        config.spaces = vec![Space::default(); count];
        Cluster { node: 1, nodes: vec![1], map: None }
    } else {
        let map = ClusterMap::decode(&about.map).ok_or("the cluster map makes no sense")?;
        let node = map.last_node + 1;
        let own = Member { name: "restored".into(), weight: 100, ..Member::default() };
        let map = map.restored(about.cluster + 1, node, own);
        (config.map, config.spaces) = (map.places(), map.space_settings());
        Cluster::with_map(node, map)
    });
    let mut node = Node::with_config(config);
    for (shard, at) in shards_at(records, cut)? {
        let mark = Checkpoint { applied: at.mark.applied, term: at.mark.term, keys: at.mark.keys };
        let ops = at.pairs.into_iter().map(|(key, value)| TableOp::Put(key, value)).collect();
        node.tables[shard as usize].apply(&Flush { shard, mark, clear: true, durable: true, ops });
        let entry = |entry: quorate_archive::Entry| {
            let quorate_archive::Entry { index, term, payload } = entry;
            Entry { term, index, payload: payload.into() }
        };
        let entries: Vec<Entry> = at.entries.into_iter().map(entry).collect();
        node.begin_alone(shard, mark, entries)?;
    }
    node.restart();
    Ok(node)
}

impl Node {
    /// Records a shard's only replica, with the given log, in the journal.
    fn begin_alone(
        &mut self,
        shard: u32,
        mark: Checkpoint,
        entries: Vec<Entry>,
    ) -> Result<(), String> {
        self.disk[shard as usize] = super::Disk::default();
        let records =
            entries.iter().cloned().map(|entry| Record { shard, body: Body::Entry(entry) });
        records.for_each(|record| self.keep(record));
        let (applied, applied_term) = (mark.applied, mark.term);
        let restored = Restored { entries, applied, applied_term, ..Restored::default() };
        let cluster = self.config.cluster.as_ref().expect("a restored node is a cluster");
        let copies = cluster.map.as_ref().and_then(|map| map.copies.get(&shard));
        let log = match copies.and_then(|copies| copies.at(cluster.node)) {
            Some(copy) => LocalLog::open(shard, copy.name, restored).map(|log| Box::new(log) as _),
            None => self.config.open_log(shard, restored, 1),
        };
        let mut outputs = Outputs::default();
        log.map_err(|error| format!("shard {shard}: {error}"))?.take(&mut outputs);
        outputs.persist.into_iter().for_each(|record| self.keep(record));
        Ok(())
    }

    /// The answer to an inline command, as text in which `|` stands for CR LF; an error if there is
    /// none after long.
    pub fn patiently(&mut self, line: &str) -> Result<String, String> {
        let client = self.client();
        self.feed(client, format!("{line}\r\n").as_bytes());
        for _ in 0..TIMEOUT {
            self.settle();
            let text = self.text(client);
            if !text.is_empty() && !text.starts_with("-NOQUORUM") && !text.starts_with("-TRYAGAIN")
            {
                return Ok(text);
            }
            if !text.is_empty() {
                self.feed(client, format!("{line}\r\n").as_bytes());
            }
            self.advance(50);
        }
        Err(format!("{line} is not answered"))
    }
}
