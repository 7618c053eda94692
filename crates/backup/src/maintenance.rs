//! Checks a series and applies `--keep`. This reads and deletes objects, so `follow` runs it on a
//! thread of its own.

use crate::archiving::now;
use crate::repository::{Depth, Repository, RepositoryError, Series};
use quorate_base::{Millis, ShardId};
use quorate_client::terminal::{age, bytes, count};
use std::sync::{Arc, Mutex};

/// What a round of maintenance did.
#[derive(Default)]
pub(crate) struct Maintained {
    /// What was deleted or kept, for the user.
    pub(crate) notes: Vec<String>,
    /// Shards whose old copies keep the log from being deleted.
    pub(crate) stale: Vec<ShardId>,
}

/// Decides when `follow` reads its whole series back: at its start, and after another series has begun,
/// since `backup create` begins one when it finds damage.
#[derive(Clone, Default)]
pub(crate) struct DeepChecks {
    newest_series: Arc<Mutex<Option<String>>>,
}

impl DeepChecks {
    pub(crate) fn check_if_due(
        &self,
        repository: &Repository,
        series: &Series,
    ) -> Result<(), RepositoryError> {
        let newest = repository.series_of(series.cluster())?.pop().map(|series| series.name());
        let mut checked = self.newest_series.lock().expect("a check does not panic");
        if *checked != newest {
            repository.check(series, Depth::All)?;
            *checked = newest;
        }
        Ok(())
    }
}

/// Deletes nothing unless the series passes the check.
pub(crate) fn maintain(
    repository: &Repository,
    series: &Series,
    depth: Depth<'_>,
    keep_ms: Option<Millis>,
) -> Result<Maintained, RepositoryError> {
    repository.check(series, depth)?;
    let Some(keep_ms) = keep_ms else { return Ok(Maintained::default()) };
    let since = now().saturating_sub(keep_ms);
    // The last complete cut may have the only copy of a replica's writes.
    let held = repository.incomplete_since(series.cluster())?.filter(|complete| *complete < since);
    let since = held.unwrap_or(since);
    let stale = repository.stale_shards(series, since)?;
    let retired = repository.retire(series.cluster(), since, now())?;
    let deleted = (retired.objects > 0).then(|| {
        let (objects, size) = (count(retired.objects as usize, "object"), bytes(retired.bytes));
        let text =
            format!("deleted {objects} ({size}) not needed to restore the last {}", age(keep_ms));
        match &retired.series[..] {
            [] => text,
            names => format!("{text}, including the series {}", names.join(", ")),
        }
    });
    let kept = held
        .map(|_| "keeping more than --keep while the latest restore point is incomplete".into());
    Ok(Maintained { notes: deleted.into_iter().chain(kept).collect(), stale })
}
