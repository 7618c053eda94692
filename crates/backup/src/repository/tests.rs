//! End-to-end tests of a repository with a model cluster.

use super::*;
use quorate_archive::{About, Checkpoint, Cut, Entry};
use quorate_base::prng::Prng;
use quorate_base::{Index, ShardId};
use std::collections::BTreeMap;
use std::path::Path;

pub(super) const SECOND: Millis = 1000;

/// Model shards in which key "k" holds the length of the log.
#[derive(Default)]
pub(super) struct Cluster {
    pub(super) ends: BTreeMap<ShardId, Index>,
    pub(super) now: Millis,
}

impl Cluster {
    pub(super) fn new(ends: &[(ShardId, Index)]) -> Self {
        Self { ends: ends.iter().copied().collect(), now: 100 * SECOND }
    }

    pub(super) fn copy(&self, writer: &Writer, shard: ShardId) {
        self.copy_late(writer, shard, 0);
    }

    /// Copies a table that lags behind its log, and returns its applied index.
    fn copy_late(&self, writer: &Writer, shard: ShardId, behind: u64) -> Index {
        let applied = self.ends[&shard].saturating_sub(behind);
        let copy = writer.copy(shard, Checkpoint { applied, term: 1, keys: 1 });
        let pairs = vec![(b"k".to_vec(), applied.to_string().into_bytes())];
        copy.put(pairs).unwrap().finish().unwrap();
        applied
    }

    /// Entries of a shard's log up to where it is.
    pub(super) fn log(&self, shard: ShardId, after: Index) -> Record {
        let entry = |index| Entry { index, term: 1, payload: index.to_string().into_bytes() };
        Record::Log { shard, entries: (after + 1..=self.ends[&shard]).map(entry).collect() }
    }

    pub(super) fn cut(&self) -> Record {
        let about = About {
            shards: self.ends.keys().copied().collect(),
            release: "0.1.0".into(),
            ..About::default()
        };
        Record::Cut(Cut { time: self.now, about, ends: self.ends.clone() })
    }

    /// Every shard writes an entry, which is archived with a cut.
    pub(super) fn step(&mut self, writer: &Writer) -> Result<Option<Millis>> {
        self.now += SECOND;
        self.ends.values_mut().for_each(|end| *end += 1);
        let mut records: Vec<_> = self.ends.iter().map(|(s, end)| self.log(*s, end - 1)).collect();
        records.push(self.cut());
        writer.put_log(&records)
    }
}

/// Up to where a writer has each shard.
fn ends(writer: &Writer) -> BTreeMap<ShardId, Index> {
    writer.positions().into_iter().map(|(shard, (end, _))| (shard, end)).collect()
}

/// What a restore finds: for each shard the number of entries that it had.
pub(super) fn restore(repository: &Repository, plan: &Plan) -> BTreeMap<ShardId, Index> {
    let mut found = BTreeMap::new();
    for (shard, table) in &plan.tables {
        for piece in &table.pieces {
            for record in repository.records(piece).unwrap() {
                let Record::Table { pairs, .. } = record else { panic!("{record:?}") };
                let value = String::from_utf8(pairs[0].1.clone()).unwrap();
                found.insert(*shard, value.parse().unwrap());
            }
        }
    }
    for record in plan.logs.iter().flat_map(|log| repository.records(log).unwrap()) {
        let Record::Log { shard, entries } = record else { continue };
        for entry in entries {
            let Some(at) = found.get_mut(&shard) else { continue };
            if entry.index == *at + 1 && entry.index <= plan.cut.ends[&shard] {
                *at += 1;
            }
        }
    }
    assert_eq!(found, plan.cut.ends);
    found
}

pub(super) fn url(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Archives several cuts and restores each.
pub(super) fn check_every_cut(storage: &dyn Fn() -> Storage) {
    let key = Key::parse(&"ab".repeat(32), "x").unwrap();
    let repository = Repository::create_at(storage(), Some(&key)).unwrap();
    let mut cluster = Cluster::new(&[(0, 5), (7, 50)]);
    let writer = repository.begin(9, cluster.now).unwrap();
    cluster.copy(&writer, 0);
    assert_eq!(cluster.step(&writer).unwrap(), None, "a shard has no copy yet");
    assert!(repository.plan(&repository.series().unwrap()[0], None).is_err());
    cluster.copy(&writer, 7);
    let mut points = BTreeMap::new();
    for _ in 0..5 {
        assert_eq!(cluster.step(&writer).unwrap(), Some(cluster.now));
        points.insert(cluster.now, cluster.ends.clone());
    }
    let repository = Repository::open_at(storage(), Some(&key)).unwrap();
    let series = &repository.series().unwrap()[0];
    assert_eq!((series.cluster(), series.began()), (9, 100 * SECOND));
    let (first, last) = (*points.keys().next().unwrap(), cluster.now);
    assert_eq!(series.restorable(), Some((first, last)));
    for (time, ends) in &points {
        let plan = repository.plan(series, Some(time + 1)).unwrap();
        assert_eq!(plan.cut.time, *time);
        assert_eq!(restore(&repository, &plan), *ends);
    }
    assert_eq!(repository.plan(series, None).unwrap().cut.time, last);
    let early = repository.plan(series, Some(first - 1)).unwrap_err().to_string();
    assert!(early.ends_with("it begins at 1970-01-01 00:01:42 UTC"), "{early}");
}

#[test]
fn every_cut_restores_from_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    check_every_cut(&|| Storage::parse(url(dir.path())).unwrap());
}

#[test]
fn an_archiver_resumes_its_predecessors_series() {
    let dir = tempfile::tempdir().unwrap();
    let repository = Repository::create(url(dir.path()), None).unwrap();
    let mut cluster = Cluster::new(&[(0, 5), (7, 50)]);
    let old = repository.begin(9, cluster.now).unwrap();
    cluster.copy(&old, 0);
    cluster.copy(&old, 7);
    for _ in 0..3 {
        cluster.step(&old).unwrap();
    }
    let new = repository.resume(&repository.series().unwrap()[0]).unwrap();
    assert_eq!((ends(&new), new.last_cut()), (cluster.ends.clone(), Some(cluster.now)));
    assert!(new.positions().values().all(|(_, term)| *term > 0), "{:?}", new.positions());
    let error = cluster.step(&old).unwrap_err().to_string();
    assert!(error.starts_with("another archiver has taken over"), "{error}");
    // What the old one could not write is missing.
    assert_eq!(cluster.step(&new).unwrap(), Some(cluster.now - 2 * SECOND));
    assert!(ends(&new).into_iter().eq([(0, 8), (7, 53)]));
    let missed: Vec<_> = ends(&new).iter().map(|(s, at)| cluster.log(*s, *at)).collect();
    new.put_log(&missed).unwrap();
    assert_eq!(cluster.step(&new).unwrap(), Some(cluster.now));
    let plan = repository.plan(&repository.series().unwrap()[0], None).unwrap();
    assert_eq!(restore(&repository, &plan), cluster.ends);
}

#[test]
fn a_new_copy_bridges_a_gap_in_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let repository = Repository::create(url(dir.path()), None).unwrap();
    let mut cluster = Cluster::new(&[(0, 5), (7, 50)]);
    let writer = repository.begin(9, cluster.now).unwrap();
    cluster.copy(&writer, 0);
    cluster.copy(&writer, 7);
    let before = cluster.step(&writer).unwrap();
    *cluster.ends.get_mut(&7).unwrap() += 10;
    assert_eq!(cluster.step(&writer).unwrap(), before);
    cluster.copy(&writer, 7);
    assert_eq!(cluster.step(&writer).unwrap(), Some(cluster.now));
    let series = &repository.series().unwrap()[0];
    restore(&repository, &repository.plan(series, before).unwrap());
    let plan = repository.plan(series, None).unwrap();
    assert_eq!(restore(&repository, &plan), cluster.ends);
    assert_eq!(plan.logs.len(), 3, "the other shard needs them all");
}

#[test]
fn big_tables_become_many_pieces() {
    let dir = tempfile::tempdir().unwrap();
    let repository = Repository::create(url(dir.path()), None).unwrap();
    let writer = repository.begin(9, 0).unwrap();
    let mut copy = writer.copy(0, Checkpoint { applied: 5, term: 1, keys: 20 });
    let value = vec![b'v'; 1 << 20];
    for key in 0..20 {
        copy = copy.put(vec![(vec![key], value.clone())]).unwrap();
    }
    assert_eq!(ends(&writer), BTreeMap::new());
    copy.finish().unwrap();
    assert_eq!(ends(&writer), [(0, 5)].into());
    let cluster = Cluster::new(&[(0, 5)]);
    writer.put_log(&[cluster.cut()]).unwrap();
    let plan = repository.plan(&repository.series().unwrap()[0], None).unwrap();
    let pieces = plan.tables[&0].pieces.iter().map(|piece| repository.records(piece).unwrap());
    let mut keys = Vec::new();
    for (at, records) in pieces.enumerate() {
        let [Record::Table { number, last, pairs, .. }] = &records[..] else { panic!() };
        assert_eq!((*number, *last), (at as u64, at == 2));
        keys.extend(pairs.iter().map(|(key, _)| key[0]));
    }
    assert!(keys.into_iter().eq(0..20));
}

#[test]
fn what_has_waited_for_long_becomes_several_objects() {
    let dir = tempfile::tempdir().unwrap();
    let repository = Repository::create(url(dir.path()), None).unwrap();
    let mut cluster = Cluster::new(&[(0, 1000), (7, 1000)]);
    let writer = repository.begin(9, cluster.now).unwrap();
    cluster.copy(&writer, 0);
    cluster.copy(&writer, 7);
    let mut records = Vec::new();
    for _ in 0..10 {
        cluster.ends.values_mut().for_each(|end| *end += 50);
        records.extend(cluster.ends.iter().map(|(shard, end)| cluster.log(*shard, end - 50)));
    }
    records.push(cluster.cut());
    assert_eq!(writer.put_log(&records).unwrap(), Some(cluster.now));
    let plan = repository.plan(&repository.series().unwrap()[0], None).unwrap();
    assert_eq!(restore(&repository, &plan), cluster.ends);
    assert_eq!(plan.logs.len(), 4, "1,000 entries of 4 bytes");
}

/// Runs an archiver with random faults and retention. Every acknowledged cut that has not expired
/// must restore exactly.
fn check_history(seed: u64) {
    println!("seed {seed}");
    let mut random = Prng::new(seed);
    let dir = tempfile::tempdir().unwrap();
    let repository = Repository::create(url(dir.path()), None).unwrap();
    let mut cluster = Cluster::new(&[(0, 5), (1, 50)]);
    let mut writer = repository.begin(9, cluster.now).unwrap();
    let (mut sent, mut points, mut since) = (BTreeMap::new(), BTreeMap::new(), 0);
    let mut gone = BTreeMap::new();
    for _ in 0..70 {
        let shard = random.below(4) as ShardId;
        match random.below(20) {
            // Shards come and go.
            0 => drop(cluster.ends.entry(shard).or_insert(gone.remove(&shard).unwrap_or(1))),
            1 if cluster.ends.len() > 1 => {
                gone.extend(cluster.ends.remove(&shard).map(|end| (shard, end)));
                sent.remove(&shard);
            }
            // The archiver restarts, in the same series or a new one.
            2 => {
                let series = repository.series().unwrap();
                writer = repository.resume(series.last().unwrap()).unwrap();
                sent = ends(&writer);
                sent.retain(|shard, _| cluster.ends.contains_key(shard));
            }
            3 if random.below(4) == 0 => {
                writer = repository.begin(9, cluster.now).unwrap();
                sent.clear();
            }
            // It misses a part of a log.
            4 => drop(sent.remove(&shard)),
            5 => drop(writer.copy(shard, Checkpoint { applied: 1, term: 1, keys: 1 })),
            6 => {
                since = since.max(cluster.now - random.below(30) * SECOND);
                repository.retire(9, since, cluster.now).unwrap();
            }
            7..10 if cluster.ends.contains_key(&shard) => {
                sent.entry(shard).or_insert(cluster.copy_late(&writer, shard, random.below(4)));
            }
            _ => {
                cluster.now += SECOND;
                cluster.ends.values_mut().for_each(|end| *end += random.below(3));
                let mut records = Vec::new();
                for (shard, sent) in &mut sent {
                    records.push(cluster.log(*shard, *sent));
                    *sent = cluster.ends[shard];
                }
                records.push(cluster.cut());
                if writer.put_log(&records).unwrap() == Some(cluster.now) {
                    points.insert(cluster.now, cluster.ends.clone());
                }
            }
        }
    }
    let all = repository.series().unwrap();
    let first = points.range(..=since).next_back().map_or(0, |(time, _)| *time);
    for (time, ends) in points.range(first..) {
        let plans: Vec<_> = all.iter().map(|series| repository.plan(series, Some(*time))).collect();
        let best = plans.iter().flatten().max_by_key(|plan| plan.cut.time);
        let plan = best.unwrap_or_else(|| panic!("seed {seed}, {time}: {plans:?}, {all:?}"));
        assert_eq!(
            (plan.cut.time, restore(&repository, plan)),
            (*time, ends.clone()),
            "seed {seed}"
        );
    }
    for series in all.iter().filter(|series| series.restorable().is_some()) {
        let verified = repository.verify(series).unwrap();
        assert_eq!(verified.problems, [""; 0], "seed {seed}");
        assert_eq!(verified.restorable, series.ranges(), "seed {seed}");
    }
}

#[test]
fn what_was_kept_comes_back_after_any_history() {
    (0..20).for_each(check_history);
}

#[test]
fn a_new_archiver_does_not_know_that_a_part_of_the_log_was_deleted() {
    check_history(75);
}

#[test]
fn a_copy_from_after_a_cut_lacks_the_log_before_it() {
    check_history(324);
}

#[test]
fn a_vanished_repository_is_not_recreated() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("disk");
    let repository = Repository::create(url(&path), None).unwrap();
    let mut cluster = Cluster::new(&[(0, 5)]);
    let writer = repository.begin(9, cluster.now).unwrap();
    cluster.copy(&writer, 0);
    // As if it were not mounted any more.
    std::fs::remove_dir_all(&path).unwrap();
    std::fs::create_dir(&path).unwrap();
    let error = cluster.step(&writer).unwrap_err().to_string();
    assert!(error.contains("is gone: check whether it was deleted or its disk"), "{error}");
    let error = Repository::open(url(&path), None).map(|_| ()).unwrap_err().to_string();
    assert!(error.starts_with("there is no backup at"), "{error}");
}

#[test]
fn the_format_is_raised_before_the_first_new_generation() {
    let dir = tempfile::tempdir().unwrap();
    let key = Key::parse(&"ab".repeat(32), "x").unwrap();
    let repository = Repository::create(url(dir.path()), Some(&key)).unwrap();
    let head = || std::fs::read_to_string(dir.path().join(head::NAME)).unwrap();
    let mut cluster = Cluster::new(&[]);
    let writer = repository.begin(9, cluster.now).unwrap();
    let mut points = Vec::new();
    for (generation, index, format) in [(0, 50, 1), (1, 7, 2)] {
        writer.update(|state| state.replicas = [(0, Replica { generation, id: 1 })].into());
        cluster.ends.insert(0, generation::join(generation, index));
        cluster.copy(&writer, 0);
        points.push((cluster.step(&writer).unwrap(), cluster.ends.clone()));
        assert!(head().contains(&format!("\"format\": {format}")), "{}", head());
    }
    let repository = Repository::open(url(dir.path()), Some(&key)).unwrap();
    for (time, ends) in points {
        assert_eq!(
            restore(&repository, &repository.plan(&writer.listing().unwrap(), time).unwrap()),
            ends
        );
    }
}
