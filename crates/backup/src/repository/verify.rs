//! Reads a whole series to find which cuts are restorable.

use super::coverage::Coverage;
use super::names::{Name, time_text};
use super::series::{Copy, Series, follows};
use super::{Repository, RepositoryError, Result};
use quorate_archive::{Cut, Record};
use quorate_base::{Millis, ShardId};
use quorate_client::terminal;

/// The result of verifying a series.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verified {
    /// The time ranges of consecutive restorable cuts.
    pub(crate) restorable: Vec<(Millis, Millis)>,
    /// Messages about corrupt or missing objects, even if no cut needs them.
    pub(crate) problems: Vec<String>,
    /// The time ranges of consecutive cuts with the same shortfalls.
    pub(crate) incomplete: Vec<(Millis, Millis, Vec<String>)>,
    /// The time and shortfalls of the last cut.
    pub(crate) newest: (Millis, Vec<String>),
    /// The number of objects read.
    pub(crate) objects: u64,
    /// Their size.
    pub(crate) bytes: u64,
}

impl Repository {
    /// Reads all objects of a series. Fails only on storage errors; corruption is in the result.
    pub(crate) fn verify(&self, series: &Series) -> Result<Verified> {
        let mut verified = Verified::default();
        let mut coverage = Coverage::default();
        for (shard, copies) in series.copies() {
            for copy in copies {
                if self.verify_copy(series, shard, &copy, &mut verified)? {
                    coverage.add_copy(shard, copy.applied);
                }
            }
        }
        for hole in self.holes(series)? {
            verified
                .problems
                .push(RepositoryError::LogMissing(series.name(), hole.log).to_string());
        }
        self.verify_log(series, coverage, &mut verified)?;
        if verified.restorable.is_empty() {
            verified.problems.push("nothing can be restored".into());
        }
        Ok(verified)
    }

    /// Whether a copy can be used.
    fn verify_copy(
        &self,
        series: &Series,
        shard: ShardId,
        copy: &Copy,
        verified: &mut Verified,
    ) -> Result<bool> {
        let (mut is_good, mut last_key) = (copy.is_complete, None);
        for object in &copy.objects {
            let Name::Table { copy, number, applied, last, .. } = object.name else { continue };
            let path = series.name.path(&object.name);
            let Some(records) = self.verify_object(&path, object.bytes, verified)? else {
                is_good = false;
                continue;
            };
            let is_named = match &records[..] {
                [Record::Table { shard: s, copy: c, number: n, mark, last: l, pairs }] => {
                    let is_ascending = pairs.is_sorted_by(|one, next| one.0 < next.0)
                        && pairs.first().is_none_or(|(key, _)| last_key.as_ref() < Some(key));
                    last_key = pairs.last().map(|(key, _)| key.clone()).or(last_key);
                    is_ascending
                        && (*s, *c, *n, mark.applied, *l) == (shard, copy, number, applied, last)
                }
                _ => false,
            };
            if !is_named {
                verified.problems.push(format!("the content of {path} does not match its name"));
                is_good = false;
            }
        }
        // A copy without a last piece is in progress or abandoned.
        let has_end = copy.objects.last().is_some_and(|object| object.name.is_end());
        if has_end && !copy.is_complete {
            let error = RepositoryError::PiecesMissing(shard, copy.number);
            verified.problems.push(error.to_string());
        }
        Ok(is_good)
    }

    fn verify_log(
        &self,
        series: &Series,
        mut coverage: Coverage,
        verified: &mut Verified,
    ) -> Result<()> {
        let (since, mut last_gap) = (series.since(), None);
        for log in series.logs() {
            let path = series.name.path(&log.object.name);
            let records = self.verify_object(&path, log.object.bytes, verified)?;
            for record in records.into_iter().flatten() {
                coverage.add(&record);
                let Record::Cut(cut @ Cut { time, .. }) = &record else { continue };
                if *time < since {
                    continue;
                }
                verified.note_shortfalls(cut);
                let gap = coverage.check(cut).err();
                match (gap, verified.restorable.last_mut()) {
                    (None, Some((_, last))) if last_gap.is_none() && follows(*last, *time) => {
                        *last = *time;
                    }
                    (None, _) => verified.restorable.push((*time, *time)),
                    // Those after it fail for the same reason.
                    (Some(_), _) if gap == last_gap => {}
                    (Some(gap), _) => {
                        let time = time_text(*time);
                        verified.problems.push(format!("{time} cannot be restored: {gap}"));
                    }
                }
                last_gap = gap;
            }
        }
        Ok(())
    }

    /// The records of an object; `None` if it is damaged.
    fn verify_object(
        &self,
        path: &str,
        bytes: u64,
        verified: &mut Verified,
    ) -> Result<Option<Vec<Record>>> {
        verified.objects += 1;
        verified.bytes += bytes;
        match self.0.records(path) {
            Ok(records) => Ok(Some(records)),
            Err(error @ RepositoryError::Damaged(..)) => {
                verified.problems.push(error.to_string());
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

impl Verified {
    fn note_shortfalls(&mut self, Cut { time, about, .. }: &Cut) {
        match self.incomplete.last_mut() {
            _ if about.shortfalls.is_empty() => {}
            Some((_, last, _)) if self.newest.1 == about.shortfalls => *last = *time,
            _ => self.incomplete.push((*time, *time, about.shortfalls.clone())),
        }
        self.newest = (*time, about.shortfalls.clone());
    }

    /// Formats the restorable ranges and the problems.
    pub(crate) fn report(&self, now: Millis) -> String {
        let mut lines = vec![format!(
            "read {} ({})",
            terminal::count(usize::try_from(self.objects).unwrap_or(usize::MAX), "object"),
            terminal::bytes(self.bytes)
        )];
        for (first, last) in &self.restorable {
            lines.push(format!(
                "can be restored from {} to {}",
                time_text(*first),
                time_text(*last)
            ));
        }
        if let Some((_, last)) = self.restorable.last() {
            lines.push(format!(
                "the latest restore point is {} old",
                terminal::age(now.saturating_sub(*last))
            ));
        }
        for (first, last, why) in &self.incomplete {
            lines.push(format!(
                "INCOMPLETE from {} to {}: {}",
                time_text(*first),
                time_text(*last),
                why.join("; ")
            ));
        }
        lines.extend(self.problems.iter().map(|problem| format!("PROBLEM: {problem}")));
        lines.join("\n") + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Cluster, SECOND, url};
    use super::*;
    use std::path::PathBuf;

    /// A series with cuts at 101 s to 106 s, and the paths of its objects.
    fn series(dir: &tempfile::TempDir) -> (Repository, Vec<PathBuf>) {
        let repository = Repository::create(url(dir.path()), None).unwrap();
        let mut cluster = Cluster::new(&[(0, 5), (7, 50)]);
        let writer = repository.begin(9, cluster.now).unwrap();
        cluster.copy(&writer, 0);
        cluster.copy(&writer, 7);
        for _ in 0..6 {
            cluster.step(&writer).unwrap();
        }
        let dir = dir.path().join(writer.series());
        let mut paths: Vec<_> =
            std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort_unstable();
        (repository, paths)
    }

    fn verify(repository: &Repository) -> Verified {
        repository.verify(&repository.series().unwrap()[0]).unwrap()
    }

    #[test]
    fn a_good_series_says_since_when_and_until_when() {
        let dir = tempfile::tempdir().unwrap();
        let (repository, _) = series(&dir);
        let verified = verify(&repository);
        assert_eq!(verified.restorable, [(101 * SECOND, 106 * SECOND)]);
        assert_eq!(verified.problems, [""; 0]);
        let report = verified.report(136 * SECOND);
        assert!(report.starts_with("read 8 objects ("), "{report}");
        let end = "can be restored from 1970-01-01 00:01:41 UTC to 1970-01-01 00:01:46 UTC\nthe \
             latest restore point is 30 s old\n";
        assert!(report.ends_with(end), "{report}");
    }

    #[test]
    fn damage_ends_what_can_be_restored_and_is_named() {
        for (at, how, restorable, problem) in [
            (3, "flip", vec![(101, 103)], "log-0000000003-104000-104000: the object is damaged"),
            (3, "cut", vec![(101, 103)], "log-0000000003-104000-104000: the object is truncated"),
            (3, "delete", vec![(101, 103)], "is missing log object 3"),
            (7, "delete", vec![], "shard 0 has no table copy before the cut"),
            (8, "flip", vec![], "table-00007-0000-000000-50-0-end: the object is damaged"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (repository, paths) = series(&dir);
            let mut bytes = std::fs::read(&paths[at]).unwrap();
            match how {
                "flip" => bytes[40] ^= 1,
                "cut" => bytes.truncate(40),
                _ => std::fs::remove_file(&paths[at]).unwrap(),
            }
            if how != "delete" {
                std::fs::write(&paths[at], bytes).unwrap();
            }
            let verified = verify(&repository);
            let expected = restorable.iter().map(|(a, b)| (a * SECOND, b * SECOND));
            assert!(expected.eq(verified.restorable.iter().copied()), "{verified:?}");
            let text = verified.problems.join("\n");
            assert!(text.contains(problem), "{how} {at}: {text}");
            assert!(text.contains("cannot be restored"), "{how} {at}: {text}");
        }
    }
}
