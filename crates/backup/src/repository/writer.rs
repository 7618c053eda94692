//! Writes a series: copies of tables, several at a time, and the log in its order.

use super::coverage::Coverage;
use super::names::{Name, SeriesName};
use super::sealed::random;
use super::series::{Series, copy_for, follows};
use super::{ArchiverState, RepositoryError, Result, Store, head};
use quorate_archive::Cut;
use quorate_archive::{Checkpoint, Record};
use quorate_base::hex::hex;
use quorate_base::{Index, Millis, ShardId, Term};
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Table bytes buffered for one object.
/// At the bound: the caller waits while it is written.
const PIECE_BYTES_MAX: usize = 8 << 20;

/// Bytes of entries in one log object, as after a storage outage.
/// At the bound: the rest goes into the next object.
const LOG_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 64 << 20 };

/// Log objects tracked per shard.
/// At the bound: the oldest is forgotten, and a table copy that starts before it retains more log.
const LOGS_KNOWN_MAX: usize = 64;

/// Writes to a series until another writer takes it over. Clones write to the same one, and may do so
/// at the same time.
#[derive(Clone)]
pub(crate) struct Writer(Arc<Inner>);

struct Inner {
    store: Arc<Store>,
    series: SeriesName,
    /// The content of the `writer` object while this writer owns the series.
    id: String,
    state: Mutex<State>,
    /// Serializes writes of log objects.
    log: Mutex<()>,
    /// What the `state` object contains. Held while it is written.
    saved: Mutex<ArchiverState>,
}

struct State {
    archiver: ArchiverState,
    coverage: Coverage,
    /// The number of the next log object.
    next_log: u64,
    /// The time of the last cut that can be restored.
    last_cut: Option<Millis>,
    newest_cut: Option<Cut>,
    /// This writer has raised the format of the repository.
    is_raised: bool,
    /// The terms of the entries in the last log object of the previous archiver.
    last_terms: BTreeMap<(ShardId, Index), Term>,
    shards: BTreeMap<ShardId, Shard>,
}

/// Where a shard's entries are.
#[derive(Default)]
struct Shard {
    next_copy: u64,
    /// The first log object that the latest copy needs.
    needs: u64,
    /// The log objects with entries of this shard, and the last index in each.
    logs: VecDeque<(u64, Index)>,
    /// Entries up to this index may be in objects older than `logs`.
    older: Index,
}

impl Writer {
    /// Takes ownership of a series, fencing its previous writer.
    pub(super) fn take(store: Arc<Store>, series: SeriesName) -> Result<Self> {
        let id = hex(&random::<16>());
        store.storage.put_first(&series.path(&Name::Writer), id.as_bytes())?;
        store.storage.tidy(&series.to_string());
        let state = State::read(&store, series)?;
        let (saved, state) = (Mutex::new(state.archiver.clone()), Mutex::new(state));
        Ok(Self(Arc::new(Inner { store, series, id, state, log: Mutex::new(()), saved })))
    }

    /// Changes the archiver's state in memory. Changed replicas are stored before the next object.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut ArchiverState) -> T) -> T {
        change(&mut self.0.state().archiver)
    }

    /// Stores the archiver's state, which also shows others that it is running.
    pub(crate) fn heartbeat(&self, now: Millis) -> Result<()> {
        self.update(|state| state.heartbeat = now);
        self.0.check_owner()?;
        self.0.save_state_if(|_, _| true)
    }

    /// Lists the series.
    pub(crate) fn listing(&self) -> Result<Series> {
        // A listing is not atomic: it could show a new cut without the objects before it.
        let _order = self.0.log.lock().unwrap_or_else(PoisonError::into_inner);
        self.0.store.series(self.0.series)
    }

    /// Gives up ownership of the series, ignoring errors.
    pub(crate) fn release(&self) {
        let path = self.0.series.path(&Name::Writer);
        if matches!(self.0.store.storage.get(&path), Ok(Some(id)) if id == self.0.id.as_bytes()) {
            let _ = self.0.save_state_if(|saved, state| saved.last_log != state.last_log);
            let _ = self.0.store.storage.delete(&[path]);
        }
    }

    /// The name of the series.
    pub(crate) fn series(&self) -> String {
        self.0.series.to_string()
    }

    /// Returns the index and term (0 if unknown) up to which each shard is fully archived. Shards
    /// that are absent need a table copy.
    pub(crate) fn positions(&self) -> BTreeMap<ShardId, (Index, Term)> {
        let state = self.0.state();
        let with_term = |(shard, end)| {
            (shard, (end, state.last_terms.get(&(shard, end)).copied().unwrap_or(0)))
        };
        state.coverage.ends().into_iter().map(with_term).collect()
    }

    /// The time of the last cut that can be restored.
    pub(crate) fn last_cut(&self) -> Option<Millis> {
        self.0.state().last_cut
    }

    /// The last cut that can be restored.
    pub(crate) fn newest_cut(&self) -> Option<Cut> {
        self.0.state().newest_cut.clone()
    }

    /// Begins to copy a shard's table. The copy counts once it is finished.
    pub(crate) fn copy(&self, shard: ShardId, mark: Checkpoint) -> TableCopy {
        let (copy, log) = self.0.state().begin_copy(shard, mark.applied);
        let inner = Arc::clone(&self.0);
        TableCopy { inner, shard, copy, log, mark, number: 0, pairs: Vec::new(), bytes: 0 }
    }

    /// Writes the records as one or more log objects, dropping cuts that lack a table copy or an
    /// entry. Returns the time of the last restorable cut.
    ///
    /// A failed call may be retried with the same records.
    pub(crate) fn put_log(&self, records: &[Record]) -> Result<Option<Millis>> {
        let _order = self.0.log.lock().unwrap_or_else(PoisonError::into_inner);
        let mut bytes = 0;
        let mut last_cut = records.first().and_then(Record::cut).map(|cut| cut.time);
        let mut fits = |_: &Record, next: &Record| {
            bytes += payload_bytes(next);
            // Names must show every gap between cuts.
            let is_gap = next.cut().is_some_and(|cut| {
                last_cut.replace(cut.time).is_some_and(|last| !follows(last, cut.time))
            });
            let fits = bytes <= LOG_BYTES_MAX && !is_gap;
            bytes = if fits { bytes } else { payload_bytes(next) };
            fits
        };
        records.chunk_by(&mut fits).try_for_each(|records| self.0.put_log(records))?;
        Ok(self.last_cut())
    }
}

impl Inner {
    fn put_log(&self, records: &[Record]) -> Result<()> {
        let (number, mut coverage, mut complete) = {
            let state = self.state();
            (
                state.next_log,
                state.coverage.clone(),
                state.newest_cut.as_ref().map_or(0, Cut::complete_until),
            )
        };
        let (mut kept, mut cuts) = (Vec::new(), None);
        for record in records {
            coverage.add(record);
            if let Record::Cut(cut) = record {
                if coverage.check(cut).is_err() {
                    continue;
                }
                let (first, last) = cuts.unwrap_or((cut.time, cut.time));
                cuts = Some((cut.time.min(first), cut.time.max(last)));
                self.raise_format_for(cut)?;
                if !cut.about.shortfalls.is_empty() {
                    let mut cut = cut.clone();
                    cut.about.last_complete = complete;
                    kept.push(Cow::Owned(Record::Cut(cut)));
                    continue;
                }
                complete = cut.time;
            }
            kept.push(Cow::Borrowed(record));
        }
        let kept = Vec::from_iter(kept.iter().map(AsRef::as_ref));
        if !kept.is_empty() {
            self.put(&Name::Log { number, cuts }, &kept)?;
            self.state().end_log(&kept, cuts);
            // The next heartbeat tries again.
            let _ = self.save_state_if(|_, _| true);
        }
        Ok(())
    }

    /// Release 0.1.0 would restore field TTLs as fields. It rejects the map of a cluster that has any.
    fn raise_format_for(&self, Cut { about, .. }: &Cut) -> Result<()> {
        if about.meta.is_none() && about.release != "0.1.0" && !self.state().is_raised {
            head::raise(&self.store.storage, &self.store.head)?;
            self.state().is_raised = true;
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Updates cannot fail halfway, so poisoning is harmless.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn put(&self, name: &Name, records: &[&Record]) -> Result<()> {
        self.check_owner()?;
        self.save_state_if(|saved, state| {
            saved.replicas != state.replicas || saved.marker == 0 && state.marker > 0
        })?;
        self.store.put(&self.series.path(name), records)
    }

    fn check_owner(&self) -> Result<()> {
        match self.store.storage.get(&self.series.path(&Name::Writer))? {
            Some(id) if id == self.id.as_bytes() => Ok(()),
            Some(_) => Err(RepositoryError::TakenOver(self.series.to_string())),
            None => Err(RepositoryError::Gone(self.series.to_string())),
        }
    }

    fn save_state_if(&self, is_due: fn(&ArchiverState, &ArchiverState) -> bool) -> Result<()> {
        let mut saved = self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        let state = self.state().archiver.clone();
        if is_due(&saved, &state) {
            let has_generations =
                |state: &ArchiverState| state.replicas.values().any(|it| it.generation > 0);
            if has_generations(&state) && !has_generations(&saved) {
                head::raise(&self.store.storage, &self.store.head)?;
            }
            state.write(&self.store, self.series)?;
            *saved = state;
        }
        Ok(())
    }
}

impl State {
    /// Recovers the state from a stored series.
    fn read(store: &Store, name: SeriesName) -> Result<Self> {
        let series = store.series(name)?;
        let copies = series.copies();
        let mut coverage = Coverage::default();
        let mut shards = BTreeMap::new();
        for (shard, copies) in &copies {
            for copy in copies.iter().filter(|copy| copy.is_complete) {
                coverage.add_copy(*shard, copy.applied);
            }
            let last = copies.last().expect("a shard is there for its copies");
            let known = Shard { next_copy: last.number + 1, needs: last.log, ..Shard::default() };
            shards.insert(*shard, known);
        }
        let (mut last_terms, mut newest_cut) = (BTreeMap::new(), None);
        let since = series.since();
        let last = series.logs().rfind(|log| log.cuts.is_some_and(|(_, last)| last >= since));
        if let Some(last) = last {
            for record in store.records(&name.path(&last.object.name))? {
                let cut = match record {
                    Record::Cut(cut) => cut,
                    Record::Log { shard, entries } => {
                        last_terms.extend(entries.iter().map(|it| ((shard, it.index), it.term)));
                        continue;
                    }
                    Record::Table { .. } | Record::Unshared { .. } => continue,
                };
                for (&shard, &end) in &newest_cut.insert(cut).ends {
                    let copy = copies.get(&shard);
                    let copy = copy.and_then(|copies| copy_for(copies, last.number, end));
                    // Only restorable cuts are stored, so the log from the copy on exists.
                    if let Some(copy) = copy {
                        coverage.add_log(shard, copy.applied, end);
                    }
                }
            }
        }
        for (shard, end) in coverage.ends() {
            shards.entry(shard).or_default().older = end;
        }
        let next_log = series.logs().next_back().map_or(0, |log| log.number + 1);
        Ok(Self {
            archiver: ArchiverState::read(store, name)?,
            coverage,
            // If the last log objects are lost, their numbers stay unused so that the loss shows.
            next_log: shards.values().map(|shard| shard.needs).fold(next_log, u64::max),
            last_cut: series.restorable().map(|(_, last)| last),
            newest_cut,
            is_raised: false,
            last_terms,
            shards,
        })
    }

    /// The number of a new copy, and that of the first log object it needs.
    fn begin_copy(&mut self, shard: ShardId, applied: Index) -> (u64, u64) {
        let shard = self.shards.entry(shard).or_default();
        let behind = shard.logs.iter().find(|(_, last)| *last > applied);
        let first = behind.map_or(self.next_log, |(number, _)| *number);
        // A table is at most a flush behind its log, so this is rare.
        shard.needs = if applied < shard.older { shard.needs } else { first };
        shard.next_copy += 1;
        (shard.next_copy - 1, shard.needs)
    }

    /// A log object has been written.
    fn end_log(&mut self, records: &[&Record], cuts: Option<(Millis, Millis)>) {
        for record in records {
            self.coverage.add(record);
            let Record::Log { shard, entries } = record else { continue };
            let Some(last) = entries.last().map(|entry| entry.index) else { continue };
            let shard = self.shards.entry(*shard).or_default();
            match shard.logs.back_mut() {
                Some((number, end)) if *number == self.next_log => *end = last.max(*end),
                _ => shard.logs.push_back((self.next_log, last)),
            }
            if shard.logs.len() > LOGS_KNOWN_MAX {
                let (_, last) = shard.logs.pop_front().expect("it is longer than the bound");
                shard.older = shard.older.max(last);
            }
        }
        self.newest_cut =
            records.iter().rev().find_map(|it| it.cut()).cloned().or(self.newest_cut.take());
        self.archiver.is_incomplete =
            self.newest_cut.as_ref().is_some_and(|cut| !cut.about.shortfalls.is_empty());
        self.archiver.last_log = Some(self.next_log);
        self.next_log += 1;
        self.last_cut = self.last_cut.max(cuts.map(|(_, last)| last));
    }
}

fn payload_bytes(record: &Record) -> usize {
    match record {
        Record::Log { entries, .. } => entries.iter().map(|entry| entry.payload.len()).sum(),
        Record::Unshared { batches, .. } => batches.iter().map(Vec::len).sum(),
        _ => 0,
    }
}

/// A table copy in progress. Retention eventually deletes an unfinished one.
#[must_use = "it counts once it is finished"]
pub(crate) struct TableCopy {
    inner: Arc<Inner>,
    shard: ShardId,
    copy: u64,
    log: u64,
    mark: Checkpoint,
    /// The number of the next piece.
    number: u64,
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    /// The size of `pairs`.
    bytes: usize,
}

impl TableCopy {
    /// Appends pairs in ascending key order. An error abandons the copy.
    pub(crate) fn put(mut self, pairs: Vec<(Vec<u8>, Vec<u8>)>) -> Result<Self> {
        for pair in pairs {
            // The last piece is written by `finish`.
            if self.bytes >= PIECE_BYTES_MAX {
                self.write(false)?;
            }
            self.bytes += pair.0.len() + pair.1.len();
            self.pairs.push(pair);
        }
        Ok(self)
    }

    /// Writes the last piece, which completes the copy.
    pub(crate) fn finish(mut self) -> Result<()> {
        self.write(true)?;
        self.inner.state().coverage.add_copy(self.shard, self.mark.applied);
        Ok(())
    }

    fn write(&mut self, last: bool) -> Result<()> {
        let Self { shard, copy, log, number, mark, .. } = *self;
        let pairs = std::mem::take(&mut self.pairs);
        let name = Name::Table { shard, copy, number, applied: mark.applied, log, last };
        self.inner.put(&name, &[&Record::Table { shard, copy, number, mark, last, pairs }])?;
        (self.number, self.bytes) = (number + 1, 0);
        Ok(())
    }
}
