//! Deletes the objects that no cut in the retention period needs.
//!
//! A `since-…` object is written first to invalidate the expired cuts, so that a partly deleted
//! series never lists a cut that it cannot restore.

use super::names::{Name, SeriesName};
use super::plan::{find_cut, with_other_replicas};
use super::series::{Copy, Series, copy_for, first_log_with_batches};
use super::{Repository, Result, Store};
use quorate_archive::Cut;
use quorate_base::{Millis, ShardId};
use std::collections::BTreeSet;

/// How long an unfinished series is kept, as its archiver may still be copying.
const UNFINISHED_KEPT: Millis = 24 * 60 * 60 * 1000;

/// A time after all cuts, and a number after all log objects.
const NEVER: (Millis, u64) = (Millis::MAX, u64::MAX);

/// What was deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Retired {
    /// Whole series.
    pub(crate) series: Vec<String>,
    /// All objects.
    pub(crate) objects: u64,
    /// Their size.
    pub(crate) bytes: u64,
}

impl Repository {
    /// Deletes a cluster's expired objects. All cuts from `since` on and the last one before it
    /// stay restorable, so the latest backup is kept however old it is.
    pub(crate) fn retire(&self, cluster: u64, since: Millis, now: Millis) -> Result<Retired> {
        let all = self.series_of(cluster)?;
        let mut retired = Retired::default();
        for series in &all {
            if is_needed(series, all.iter(), since, now) {
                match trim(&self.0, series, since, &mut retired) {
                    // It is deleted as a whole once its successor is old enough.
                    Err(error) if error.is_damage() => {}
                    trimmed => trimmed?,
                }
            } else {
                self.delete(series)?;
                retired.series.push(series.name());
                retired.objects += series.objects.len() as u64;
                retired.bytes += series.bytes();
            }
        }
        Ok(retired)
    }

    /// Deletes a whole series.
    pub(crate) fn delete(&self, series: &Series) -> Result<()> {
        remove(&self.0, series, NEVER, &series.objects.iter().map(|o| o.name).collect())?;
        self.0.storage.delete(&[series.name.path(&mark(NEVER))])?;
        self.0.storage.tidy(&series.name());
        Ok(())
    }

    /// The shards to copy again so that the log from before `since` can be deleted. None as long as
    /// that log is smaller than their copies.
    pub(crate) fn stale_shards(&self, series: &Series, since: Millis) -> Result<Vec<ShardId>> {
        let expired = series.logs().rfind(|log| log.cuts.is_some_and(|(_, last)| last < since));
        let Some(expired) = expired.filter(|_| series.restorable().is_some()) else {
            return Ok(Vec::new());
        };
        let mut tables = self.plan(series, None)?.tables;
        tables.retain(|_, table| table.needs_log && table.log < expired.number);
        let first = tables.values().map(|table| table.log).min().unwrap_or(expired.number);
        let pinned = series.logs().filter(|log| (first..expired.number).contains(&log.number));
        let log_bytes: u64 = pinned.map(|log| log.object.bytes).sum();
        let pieces = tables.values().flat_map(|table| &table.pieces);
        let table_bytes: u64 = pieces.map(|piece| piece.bytes).sum();
        Ok(if log_bytes >= table_bytes { tables.into_keys().collect() } else { Vec::new() })
    }
}

/// Whether anything of a series has to stay. `all` are those of its cluster.
fn is_needed<'a>(
    series: &Series,
    mut all: impl Iterator<Item = &'a Series>,
    since: Millis,
    now: Millis,
) -> bool {
    match series.restorable() {
        Some((_, last)) if last >= since => true,
        // It may still have the last cut before that time.
        Some((_, last)) => !all.any(|other| before(other, since) > Some(last)),
        None if series.kept() == NEVER => false,
        None => {
            let is_old = series.began().saturating_add(UNFINISHED_KEPT) < now;
            let is_newer =
                |other: &Series| other.name > series.name && other.restorable().is_some();
            !(is_old && all.any(is_newer))
        }
    }
}

/// Returns the last cut at or before `time` that object names show.
fn before(series: &Series, time: Millis) -> Option<Millis> {
    let (first, _) = series.restorable()?;
    let times = series.logs().filter_map(|log| log.cuts).flat_map(|(first, last)| [first, last]);
    times.chain([first]).filter(|cut| *cut >= first && *cut <= time).max()
}

/// Deletes superseded table copies and the log that only they need.
fn trim(store: &Store, series: &Series, since: Millis, retired: &mut Retired) -> Result<()> {
    let Some((_, last)) = series.restorable().filter(|(first, _)| *first <= since) else {
        return Ok(());
    };
    let (at, oldest) = find_cut(store, series, since.min(last))?;
    let (_, newest) = find_cut(store, series, last)?;
    let (log, names) = needless(series, at, &oldest, &newest);
    if names.is_empty() {
        return Ok(());
    }
    let objects = series.objects.iter().filter(|object| names.contains(&object.name));
    retired.objects += names.len() as u64;
    retired.bytes += objects.map(|object| object.bytes).sum::<u64>();
    remove(store, series, (oldest.time, log), &names)
}

/// Returns the first log object that cuts from `oldest` on need, and the objects that they do not
/// need. `oldest` is in log object `at`.
fn needless(series: &Series, at: u64, oldest: &Cut, newest: &Cut) -> (u64, BTreeSet<Name>) {
    let copies = series.copies();
    let chosen = |shard| {
        let end = oldest.ends.get(shard)?;
        copy_for(copies.get(shard)?, at, *end)
    };
    // A shard that was idle until the cut needs only entries that came later. They may precede the cut
    // in the log, but not the cut before it.
    let previous = series.logs().rfind(|log| log.number < at && log.cuts.is_some());
    let (previous, replicated) =
        (previous.map_or(0, |log| log.number), with_other_replicas(oldest));
    let needed = oldest.ends.iter().filter_map(|(shard, end)| {
        let copy = chosen(shard)?;
        if replicated.contains(shard) {
            return Some(copy.log.min(first_log_with_batches(&copies[shard], at)));
        }
        let is_idle = copy.applied == *end;
        Some(if is_idle { copy.log.max(previous) } else { copy.log })
    });
    let log = needed.fold(at, u64::min);
    let log = log.max(series.kept().1);
    let mut names: BTreeSet<_> =
        series.logs().filter(|found| found.number < log).map(|found| found.object.name).collect();
    for (shard, copies) in &copies {
        let complete = copies.iter().rfind(|copy| copy.is_complete).map(|copy| copy.number);
        let is_needless = |copy: &Copy| match chosen(shard) {
            // An incomplete copy was abandoned if a later one is complete.
            _ if !copy.is_complete => Some(copy.number) < complete,
            Some(chosen) => {
                copy.number != chosen.number
                    && (copy.applied, copy.log) <= (chosen.applied, chosen.log)
            }
            // The shard was removed before the oldest cut.
            None => copy.log < log && !newest.ends.contains_key(shard),
        };
        let needless = copies.iter().filter(|copy| is_needless(copy));
        names.extend(needless.flat_map(|copy| &copy.objects).map(|object| object.name));
    }
    (log, names)
}

/// Advances the retention horizon to `kept`, then deletes the objects.
fn remove(
    store: &Store,
    series: &Series,
    kept: (Millis, u64),
    names: &BTreeSet<Name>,
) -> Result<()> {
    let path = |name: &Name| SeriesName::path(series.name, name);
    let mark = mark(kept);
    if series.kept() < kept {
        store.put(&path(&mark), &[])?;
    }
    let older = series.objects.iter().map(|object| object.name);
    let older = older.filter(|name| matches!(name, Name::Since { .. }) && *name < mark);
    let all = names.iter().copied().chain(older).filter(|name| *name != mark);
    Ok(store.storage.delete(&all.map(|name| path(&name)).collect::<Vec<_>>())?)
}

fn mark((time, log): (Millis, u64)) -> Name {
    Name::Since { time, log }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Cluster, SECOND, restore, url};
    use super::*;
    use std::collections::BTreeMap;

    /// Checks that every cut from `since` on is restorable.
    fn check(
        repository: &Repository,
        points: &BTreeMap<Millis, BTreeMap<u32, u64>>,
        since: Millis,
    ) {
        let all = repository.series().unwrap();
        for (time, ends) in points.range(since..) {
            let has = |series: &&Series| {
                series.restorable().is_some_and(|(first, last)| first <= *time && last >= *time)
            };
            let series = all.iter().find(has).unwrap_or_else(|| panic!("{time} is gone"));
            let plan = repository.plan(series, Some(*time)).unwrap();
            assert_eq!((plan.cut.time, restore(repository, &plan)), (*time, ends.clone()));
        }
    }

    #[test]
    fn a_series_loses_what_newer_copies_replace() {
        let dir = tempfile::tempdir().unwrap();
        let repository = Repository::create(url(dir.path()), None).unwrap();
        let mut cluster = Cluster::new(&[(0, 5), (7, 50)]);
        let writer = repository.begin(9, cluster.now).unwrap();
        let mut points = BTreeMap::new();
        for round in 0..12 {
            // One after the other, as an archiver would do it.
            if round % 4 == 0 {
                cluster.copy(&writer, 0);
            }
            if round == 0 || round % 4 == 2 {
                cluster.copy(&writer, 7);
            }
            cluster.step(&writer).unwrap();
            points.insert(cluster.now, cluster.ends.clone());
            let since = cluster.now.saturating_sub(3 * SECOND);
            repository.retire(9, since, cluster.now).unwrap();
            check(&repository, &points, since);
            assert_eq!(repository.retire(9, since, cluster.now).unwrap(), Retired::default());
        }
        let series = &repository.series().unwrap()[0];
        let (first, _) = series.restorable().unwrap();
        assert!(first > *points.keys().next().unwrap(), "cuts without their copies are listed");
        assert!(series.logs().count() < 10 && series.copies()[&0].len() <= 2);
        // A later archiver can resume the series.
        let writer = repository.resume(series).unwrap();
        assert_eq!(cluster.step(&writer).unwrap(), Some(cluster.now));
    }

    #[test]
    fn the_last_cut_before_the_time_stays() {
        let dir = tempfile::tempdir().unwrap();
        let repository = Repository::create(url(dir.path()), None).unwrap();
        let mut cluster = Cluster::new(&[(0, 5)]);
        let mut points = BTreeMap::new();
        for _ in 0..3 {
            let writer = repository.begin(9, cluster.now).unwrap();
            cluster.copy(&writer, 0);
            for _ in 0..3 {
                cluster.step(&writer).unwrap();
                points.insert(cluster.now, cluster.ends.clone());
            }
        }
        // Of another cluster, and of an archiver that failed early.
        let other = repository.begin(8, 0).unwrap();
        cluster.copy(&other, 0);
        cluster.step(&other).unwrap();
        repository.begin(9, cluster.now - 9 * SECOND).unwrap();
        let names = || repository.series().unwrap().iter().map(Series::name).collect::<Vec<_>>();
        let all = names();
        let times: Vec<_> = points.keys().copied().collect();
        // Between the first and the second series.
        assert_eq!(repository.retire(9, times[3] - 1, cluster.now).unwrap().series, [""; 0]);
        check(&repository, &points, times[2]);
        let retired = repository.retire(9, times[3], cluster.now).unwrap();
        assert_eq!(retired.series.len(), 1);
        check(&repository, &points, times[3]);
        let later = cluster.now + 2 * UNFINISHED_KEPT;
        assert_eq!(repository.retire(9, later, later).unwrap().series.len(), 2);
        let left = names();
        assert_eq!(left.len(), 2, "the last one of each cluster: {left:?} of {all:?}");
        check(&repository, &points, cluster.now);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn a_series_deleted_in_part_is_not_listed_as_good() {
        let dir = tempfile::tempdir().unwrap();
        let repository = Repository::create(url(dir.path()), None).unwrap();
        let mut cluster = Cluster::new(&[(0, 5)]);
        let writer = repository.begin(9, cluster.now).unwrap();
        cluster.copy(&writer, 0);
        cluster.step(&writer).unwrap();
        let series = &repository.series().unwrap()[0];
        // As after a crash.
        remove(&repository.0, series, NEVER, &BTreeSet::new()).unwrap();
        let series = &repository.series().unwrap()[0];
        assert_eq!(series.restorable(), None);
        assert_eq!(repository.retire(9, 0, cluster.now).unwrap().series, [series.name()]);
        assert_eq!(repository.series().unwrap().len(), 0);
    }

    #[test]
    fn idle_shards_do_not_pin_the_log_and_other_clusters_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let repository = Repository::create(url(dir.path()), None).unwrap();
        let mut cluster = Cluster::new(&[(0, 5), (1, 5), (2, 5)]);
        let writer = repository.begin(9, cluster.now).unwrap();
        (0..3).for_each(|shard| cluster.copy(&writer, shard));
        let write = |cluster: &mut Cluster, shard| {
            let after = cluster.ends[&shard];
            cluster.ends.insert(shard, after + 1);
            cluster.now += SECOND;
            writer.put_log(&[cluster.log(shard, after), cluster.cut()]).unwrap();
        };
        // Shard 1 changes once, shard 2 never.
        write(&mut cluster, 1);
        (0..10).for_each(|_| write(&mut cluster, 0));
        assert_eq!(repository.stale_shards(&writer.listing().unwrap(), 0).unwrap(), [0; 0]);
        assert_eq!(
            repository.stale_shards(&writer.listing().unwrap(), cluster.now).unwrap(),
            [0, 1]
        );
        (0..2).for_each(|shard| cluster.copy(&writer, shard));
        write(&mut cluster, 0);
        assert_eq!(repository.plan(&writer.listing().unwrap(), None).unwrap().logs.len(), 1);

        assert_eq!(repository.retire(8, cluster.now, cluster.now).unwrap(), Retired::default());
        repository.retire(9, cluster.now, cluster.now).unwrap();
        assert_eq!(writer.listing().unwrap().logs().count(), 2);
        write(&mut cluster, 2);
        check(&repository, &[(cluster.now, cluster.ends.clone())].into(), 0);
    }
}
