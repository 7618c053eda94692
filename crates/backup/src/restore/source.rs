//! Selects the backup to restore and reads its records.

use super::time;
use crate::repository::{Key, Place, Plan, Repository, RepositoryError, Series};
use crate::residency::Contents;
use quorate_archive::{Cut, Record};
use quorate_base::Millis;
use quorate_client::terminal::{age, bytes};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::sync::mpsc::{Receiver, channel};

/// Objects fetched concurrently, one thread each.
/// At the bound: the next waits until the oldest is restored.
const FETCHED_MAX: usize = 4;

/// Restorable ranges listed per series.
/// At the bound: only the first and the latest are shown.
const RANGES_SHOWN_MAX: usize = 20;

/// Times are shown in whole seconds.
const SECOND: Millis = 1_000;

/// A repository opened for a restore.
pub struct Source {
    repository: Repository,
    url: String,
    series: Vec<Series>,
}

/// A restorable point in time.
pub struct RestorePoint {
    repository: Repository,
    plan: Plan,
    shortfalls: Vec<String>,
}

impl Source {
    /// Opens a repository, restricted to the series `only` if given.
    pub fn open(place: &crate::Place, only: Option<&str>) -> Result<Self, String> {
        let key = Key::find(place.key_file.as_deref()).map_err(|error| error.to_string())?;
        Self::with_key(&place.url, key.as_ref(), only)
    }

    /// Like [`Self::open`], but with an explicit key instead of a file or the environment.
    pub fn with_key(url: &str, key: Option<&Key>, only: Option<&str>) -> Result<Self, String> {
        let text = |error: RepositoryError| error.to_string();
        let repository = Repository::open(url, key).map_err(text)?;
        let mut series = repository.series().map_err(text)?;
        if let Some(name) = only {
            series.retain(|series| series.name() == name);
            if series.is_empty() {
                return Err(format!("{url} has no series '{name}': --list shows all"));
            }
        }
        Ok(Self { repository, url: url.to_owned(), series })
    }

    /// Returns [`Self::list`] as data.
    pub fn list_json(&self) -> serde_json::Value {
        self.series
            .iter()
            .map(|series| {
                serde_json::json!({
                    "name": series.name(),
                    "bytes": series.bytes(),
                    "restorable_ms": series.ranges(),
                    "incomplete": self.repository.state(series).is_ok_and(|it| it.is_incomplete),
                })
            })
            .collect()
    }

    /// Formats the restorable ranges of each series.
    pub fn list(&self, now: Millis) -> String {
        let mut text = String::new();
        for series in &self.series {
            let (name, bytes) = (series.name(), bytes(series.bytes()));
            let mut ranges: Vec<String> = series.ranges().into_iter().map(show_range).collect();
            if ranges.len() > RANGES_SHOWN_MAX {
                let more = ranges.len() + 1 - RANGES_SHOWN_MAX;
                ranges.splice(1..=more, [format!("and {more} more")]);
            }
            let age = series.restorable().map(|(_, last)| age(now.saturating_sub(last)));
            let what = age.map_or_else(
                || "nothing yet".into(),
                // The others stand below the first.
                |age| {
                    ranges.join(&format!("\n{:1$}", "", name.len() + 2)) + &format!("  ({age} ago)")
                },
            );
            let is_incomplete = self.repository.state(series).is_ok_and(|it| it.is_incomplete);
            let note = if is_incomplete { "  INCOMPLETE at its end" } else { "" };
            let _ = writeln!(text, "{name}  {what}  {bytes}{note}");
        }
        if text.is_empty() {
            format!("{} has no backups yet", self.url)
        } else {
            text.trim_end().into()
        }
    }

    /// Returns a message for each series that has lost log objects.
    pub fn problems(&self) -> Vec<String> {
        let problem = |series: &Series| {
            let lost = match self.repository.holes(series) {
                Ok(holes) => RepositoryError::LogMissing(series.name(), holes.first()?.log),
                Err(error) => error,
            };
            Some(format!("PROBLEM: {lost}; `quorate backup verify` shows what can be restored"))
        };
        self.series.iter().filter_map(problem).collect()
    }

    /// The time that `--to` means.
    pub fn resolve(&self, time: Millis, now: Millis) -> Result<Millis, String> {
        let ranges = self.series.iter().flat_map(Series::ranges);
        resolve(&ranges.flat_map(<[Millis; 2]>::from).collect::<Vec<_>>(), time, now)
    }

    /// Selects the last cut at or before `time`, by default the latest.
    pub fn at(self, time: Option<Millis>) -> Result<RestorePoint, String> {
        let Self { repository, url, series } = self;
        let usable = || series.iter().filter_map(|series| Some((series.restorable()?, series)));
        let clusters: BTreeSet<u64> = usable().map(|(_, series)| series.cluster()).collect();
        if clusters.len() > 1 {
            return Err(format!(
                "{url} has backups of several clusters or nodes: say which with --series; --list shows \
                 them"
            ));
        }
        // Series overlap after `create --full` during `follow`; the closest cut wins.
        let until = |series: &Series| {
            let time = time.unwrap_or(Millis::MAX);
            let range = series.ranges().into_iter().rfind(|(first, _)| *first <= time);
            range.map(|(_, last)| last.min(time))
        };
        let fitting = series.iter().filter_map(|series| Some((until(series)?, series)));
        let Some((_, chosen)) = fitting.max_by_key(|(until, _)| *until) else {
            let first = usable().map(|((since, _), _)| since).min();
            return Err(match first {
                Some(since) => {
                    format!("{url}: the earliest restore point is {}", time::show(since))
                }
                None => format!("{url} has nothing that can be restored yet"),
            });
        };
        let point = RestorePoint::of(&repository, chosen, time);
        point.and_then(|it| it.noting_holes(&series, time)).map_err(|error| {
            if error.is_damage() && usable().count() > 1 {
                format!("{error}; choose another series with --series: --list shows them")
            } else {
                error.to_string()
            }
        })
    }

    /// Selects the latest cut of each cluster.
    pub fn last(&self) -> Result<Vec<RestorePoint>, String> {
        let usable = self.series.iter().filter(|series| series.restorable().is_some());
        // Series are sorted, so the map keeps the newest of each cluster.
        let series: BTreeMap<u64, &Series> =
            usable.map(|series| (series.cluster(), series)).collect();
        let point_of = |series| RestorePoint::of(&self.repository, series, None);
        series
            .into_values()
            .map(point_of)
            .collect::<Result<_, _>>()
            .map_err(|error| error.to_string())
    }
}

impl RestorePoint {
    /// Selects the last cut of `series` at or before `time`, by default the latest.
    fn of(
        repository: &Repository,
        series: &Series,
        time: Option<Millis>,
    ) -> Result<Self, RepositoryError> {
        let plan = repository.plan(series, time)?;
        let (mut shortfalls, mut complete) =
            (plan.cut.about.shortfalls.clone(), plan.cut.about.last_complete);
        if plan.cut.complete_until() == 0 {
            complete = repository
                .incomplete_since(series.cluster())?
                .filter(|it| *it < plan.cut.time)
                .unwrap_or(0);
        }
        shortfalls.extend((complete > 0).then(|| {
            format!("the last complete one before it is --to {complete} ({})", time::show(complete))
        }));
        Ok(Self { repository: repository.clone(), plan, shortfalls })
    }

    /// Adds the lost log objects that may have held a cut closer to `time`.
    fn noting_holes(
        mut self,
        all: &[Series],
        time: Option<Millis>,
    ) -> Result<Self, RepositoryError> {
        let cut = &self.plan.cut;
        for series in all.iter().filter(|it| it.cluster() == cut.about.cluster) {
            let holes = self.repository.holes(series)?.into_iter();
            let closer =
                holes.filter(|it| cut.time < it.before && time.is_none_or(|time| it.after < time));
            self.shortfalls.extend(
                closer.map(|it| RepositoryError::LogMissing(series.name(), it.log).to_string()),
            );
        }
        Ok(self)
    }

    /// Returns why the restore may lack writes from before the requested time.
    pub fn shortfalls(&self) -> &[String] {
        &self.shortfalls
    }

    /// Returns the consistent cut that is restored.
    pub fn cut(&self) -> &Cut {
        &self.plan.cut
    }

    /// Reads the newest cut of the same cluster, which may have further residency rules.
    pub fn latest_contents(&self) -> Result<Contents, String> {
        let all = self.repository.series_of(self.cut().about.cluster);
        let mut all = all.map_err(|error| error.to_string())?;
        all.sort_by_key(|series| series.restorable().map(|(_, last)| last));
        let latest = all.iter().rev().find_map(|series| Contents::latest(&self.repository, series));
        Ok(latest.unwrap_or_default())
    }

    /// Returns the total size of the objects to read.
    pub fn bytes(&self) -> u64 {
        self.places().map(|place| place.bytes).sum()
    }

    /// First the tables, each in its order, then the log.
    fn places(&self) -> impl Iterator<Item = &Place> {
        self.plan.tables.values().flat_map(|table| &table.pieces).chain(&self.plan.logs)
    }

    /// Iterates over the objects in restore order, yielding the records and stored size of each.
    pub fn records(&self) -> Records<'_> {
        Records {
            repository: &self.repository,
            places: Box::new(self.places()),
            fetched: VecDeque::new(),
        }
    }
}

/// `listed` are the times that `--list` shows without their milliseconds: a whole second stands for the
/// one that is shown so. Other times are never rounded up, as that could include the mistake to undo.
fn resolve(listed: &[Millis], time: Millis, now: Millis) -> Result<Millis, String> {
    // The archiver's clock may have been ahead of this one.
    if time > listed.iter().copied().fold(now, Millis::max).saturating_add(SECOND) {
        return Err(format!(
            "{} is in the future (it is now {}): check the time zone, or omit --to for the latest backup",
            time::show(time),
            time::show(now)
        ));
    }
    Ok(listed.iter().copied().filter(|cut| cut - cut % SECOND == time).max().unwrap_or(time))
}

fn show_range((first, last): (Millis, Millis)) -> String {
    let (first, last) = (time::show(first), time::show(last));
    if first == last { last } else { format!("{first}  to  {last}") }
}

/// The result of fetching one object.
type Part = Result<Vec<Record>, String>;

/// See [`RestorePoint::records`].
pub struct Records<'a> {
    repository: &'a Repository,
    places: Box<dyn Iterator<Item = &'a Place> + 'a>,
    /// Fetches in flight, oldest first.
    fetched: VecDeque<(u64, Receiver<Part>)>,
}

impl Iterator for Records<'_> {
    type Item = Result<(Vec<Record>, u64), String>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.fetched.len() < FETCHED_MAX
            && let Some(place) = self.places.next()
        {
            let (sender, receiver) = channel();
            let (repository, wanted) = (self.repository.clone(), place.clone());
            // The send fails if the restore was abandoned.
            std::thread::spawn(move || {
                let _ = sender.send(repository.records(&wanted).map_err(|error| error.to_string()));
            });
            self.fetched.push_back((place.bytes, receiver));
        }
        let (bytes, receiver) = self.fetched.pop_front()?;
        let records = receiver.recv().unwrap_or_else(|_| Err("a part could not be read".into()));
        Some(records.map(|records| (records, bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_times_reach_their_backups_and_future_times_are_refused() {
        let resolve = |time, now| resolve(&[10_700, 50_700], time, now);
        for (time, meant) in
            [(10_000, 10_700), (50_000, 50_700), (50_200, 50_200), (30_000, 30_000)]
        {
            assert_eq!(resolve(time, 90_000), Ok(meant));
        }
        assert_eq!(resolve(50_000, 0), Ok(50_700));
        assert!(resolve(95_000, 90_000).unwrap_err().contains("is in the future"));
    }
}
