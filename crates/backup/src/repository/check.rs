//! Checks that the newest cut of a series can be restored. An incremental backup is only as good as
//! the older objects that it builds on.

use super::coverage::Coverage;
use super::{Place, Repository, RepositoryError, Result, Series};
use std::collections::BTreeSet;

/// How much a check reads.
#[derive(Clone, Copy)]
pub(crate) enum Depth<'a> {
    /// Only the listing and the cut.
    Names,
    /// What a restore reads, except the tables that were written since this earlier listing.
    Reused(&'a Series),
    /// What a restore reads, and the log that it will read once idle shards change.
    All,
}

impl Repository {
    /// Checks that the newest cut is restorable. A series without a cut passes.
    pub(crate) fn check(&self, series: &Series, depth: Depth<'_>) -> Result<()> {
        if let Some(hole) = self.holes(series)?.first() {
            return Err(RepositoryError::LogMissing(series.name(), hole.log));
        } else if series.restorable().is_none() {
            return Ok(());
        }
        let plan = self.plan(series, None)?;
        let (earlier, logs): (_, Vec<Place>) = match depth {
            Depth::Names => return Ok(()),
            Depth::Reused(earlier) => (earlier, plan.logs),
            Depth::All => {
                let first = plan.tables.values().map(|table| table.log).min().unwrap_or(0);
                let first_read = plan.logs.first().map(|log| &log.path);
                let logs = series.logs().skip_while(|log| {
                    log.number < first && Some(&series.place(&log.object).path) != first_read
                });
                (series, logs.map(|log| series.place(&log.object)).collect())
            }
        };
        let reused: BTreeSet<_> = earlier.objects.iter().map(|it| earlier.place(it).path).collect();
        let mut coverage = Coverage::default();
        for (shard, table) in &plan.tables {
            for piece in table.pieces.iter().filter(|piece| reused.contains(&piece.path)) {
                self.records(piece)?;
            }
            coverage.add_copy(*shard, table.applied);
        }
        for log in &logs {
            self.records(log)?.iter().for_each(|record| coverage.add(record));
        }
        coverage.check(&plan.cut).map_err(|gap| RepositoryError::Incomplete(series.name(), gap))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Cluster, url};
    use super::*;

    #[test]
    fn any_needed_object_that_is_lost_or_damaged_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let repository = Repository::create(url(dir.path()), None).unwrap();
        let mut cluster = Cluster::new(&[(0, 5)]);
        let writer = repository.begin(9, cluster.now).unwrap();
        // The first copy is no substitute for the second: the log between them is missing.
        cluster.copy(&writer, 0);
        cluster.ends.insert(0, 50);
        cluster.copy(&writer, 0);
        cluster.step(&writer).unwrap();
        cluster.step(&writer).unwrap();
        let before = writer.listing().unwrap();
        let plan = repository.plan(&before, None).unwrap();
        for depth in [Depth::Reused(&before), Depth::All] {
            let check = || repository.check(&writer.listing().unwrap(), depth);
            for place in [&plan.tables[&0].pieces[0], &plan.logs[0]] {
                let path = dir.path().join(&place.path);
                let bytes = std::fs::read(&path).unwrap();
                std::fs::write(&path, &bytes[1..]).unwrap();
                assert!(check().unwrap_err().is_damage());
                std::fs::remove_file(&path).unwrap();
                assert!(check().unwrap_err().is_damage());
                std::fs::write(&path, bytes).unwrap();
                check().unwrap();
            }
        }
    }
}
