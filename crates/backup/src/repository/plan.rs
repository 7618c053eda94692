//! What to read to restore a cut.

use super::series::{Log, Series, copy_for, first_log_with_batches};
use super::{Place, RepositoryError, Result, Store};
use quorate_archive::{Cut, Record};
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::ClusterMap;
use std::collections::{BTreeMap, BTreeSet};

/// A cut and the objects needed to restore it.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The cut. Log entries past its `ends` are not restored.
    pub(crate) cut: Cut,
    /// The table of each of its shards.
    pub(crate) tables: BTreeMap<ShardId, TablePlan>,
    /// The log, to be read in this order.
    pub(crate) logs: Vec<Place>,
}

/// The copy of a shard's table.
#[derive(Clone, Debug)]
pub(crate) struct TablePlan {
    /// Its pieces in their order.
    pub(crate) pieces: Vec<Place>,
    /// The first log object that may have later entries.
    pub(super) log: u64,
    /// The last index that the copy contains.
    pub(super) applied: Index,
    /// False if the copy alone is the shard as of the cut.
    pub(super) needs_log: bool,
}

/// Plans the restore of the last cut at or before `time`, by default the latest.
pub(super) fn plan(store: &Store, series: &Series, time: Option<Millis>) -> Result<Plan> {
    let Some((since, until)) = series.restorable() else {
        return Err(RepositoryError::Unfinished(series.name()));
    };
    let time = time.unwrap_or(until);
    if time < since {
        return Err(RepositoryError::TooEarly(series.name(), since));
    }
    let (log, cut) = find_cut(store, series, time)?;
    let (copies, replicated) = (series.copies(), with_other_replicas(&cut));
    let table = |(shard, end): (&ShardId, &Index)| {
        let copy = copies.get(shard).and_then(|copies| copy_for(copies, log, *end));
        let copy = copy.ok_or_else(|| RepositoryError::CopyMissing(series.name(), *shard))?;
        let pieces = copy.objects.iter().map(|object| series.place(object)).collect();
        let needs_log = copy.applied < *end || replicated.contains(shard);
        Ok((*shard, TablePlan { pieces, log: copy.log, applied: copy.applied, needs_log }))
    };
    let tables = cut.ends.iter().map(table).collect::<Result<BTreeMap<_, _>>>()?;
    // A restarted archiver may have named a log object before the retention horizon.
    let changed = tables.values().filter(|table| table.needs_log);
    let of_replicated = tables.keys().filter(|shard| replicated.contains(shard));
    let with_batches = of_replicated.map(|shard| first_log_with_batches(&copies[shard], log));
    let first = changed
        .map(|table| table.log)
        .chain(with_batches)
        .min()
        .unwrap_or(log)
        .max(series.kept().1);
    let mut next = first;
    let mut logs = Vec::new();
    for found in series.logs().filter(|found| (first..=log).contains(&found.number)) {
        // A number occurs twice if a series was taken over during a write.
        if found.number > next {
            return Err(RepositoryError::LogMissing(series.name(), next));
        }
        next = found.number + 1;
        logs.push(series.place(&found.object));
    }
    if next <= log {
        return Err(RepositoryError::LogMissing(series.name(), next));
    }
    Ok(Plan { cut, tables, logs })
}

/// The eventual shards for which the log may have batches of other replicas, even if the archived
/// replica is idle.
pub(super) fn with_other_replicas(cut: &Cut) -> BTreeSet<ShardId> {
    let shards = ClusterMap::decode(&cut.about.map).into_iter().flat_map(|map| map.copies);
    shards.filter(|(_, replicas)| replicas.last_id > 1).map(|(shard, _)| shard).collect()
}

/// The last cut that is not after `time`, and the number of its log object.
pub(super) fn find_cut(store: &Store, series: &Series, time: Millis) -> Result<(u64, Cut)> {
    let since = series.since();
    let is_early = |log: &Log| log.cuts.is_some_and(|(first, last)| first <= time && last >= since);
    for log in series.logs().rev().filter(is_early) {
        let records = store.records(&series.name.path(&log.object.name))?;
        let cuts = records.into_iter().filter_map(|record| match record {
            Record::Cut(cut) if (since..=time).contains(&cut.time) => Some(cut),
            _ => None,
        });
        if let Some(cut) = cuts.max_by_key(|cut| cut.time) {
            return Ok((log.number, cut));
        }
    }
    Err(RepositoryError::Unfinished(series.name()))
}
