//! Chooses the series that an archiver writes: the last one if that can safely continue, else a new one.

use crate::archiving::{Done, Ended, Plan, now, write_series};
use crate::maintenance::maintain;
use crate::other_replicas::current_shortfalls;
use crate::repository::{Depth, Repository, RepositoryError, Writer};
use crate::residency::{self, Contents};
use crate::running_archiver;

/// New series that one `backup create` may need.
/// At the bound: it fails with the last reason.
const RESTARTS_MAX: u32 = 3;

/// Makes a backup, or continues one until it is stopped or fails permanently.
pub(crate) fn archive(plan: &Plan<'_>) -> Result<Done, String> {
    let about = plan.caller.about()?;
    residency::check_without(&about, plan.caller.region(), plan.without)?;
    let mut cluster = about.cluster;
    // Create the repository only after a node has responded.
    let repository =
        Repository::create(plan.url, plan.key.as_ref()).map_err(|error| error.to_string())?;
    if let Some(region) = plan.caller.region() {
        repository.claim_region(region).map_err(|error| error.to_string())?;
    }
    let (mut is_full, mut restarts) = (plan.is_full, 0);
    loop {
        let why = match attempt(plan, &repository, cluster, is_full) {
            Ok(done) => return Ok(done),
            Err(Ended::Failed(why)) => return Err(why),
            Err(Ended::Unusable(why)) => why,
            Err(Ended::OtherCluster(other)) => {
                let why = format!(
                    "another cluster or node answers now ({other:016x} instead of {cluster:016x})"
                );
                if !plan.follows {
                    return Err(why);
                }
                cluster = other;
                why
            }
        };
        restarts += u32::from(!plan.follows);
        if restarts > RESTARTS_MAX {
            return Err(why);
        }
        plan.say(&format!("{why}; starting a new series with a full backup"));
        is_full = true;
    }
}

fn attempt(
    plan: &Plan<'_>,
    repository: &Repository,
    cluster: u64,
    is_full: bool,
) -> Result<Done, Ended> {
    if !is_full
        && !plan.follows
        && let Some(series) = running_archiver::next_cut(repository, cluster)?
    {
        let maintained = maintain(repository, &series, Depth::Reused(&series), plan.keep_ms)?;
        maintained.notes.iter().for_each(|text| plan.say(text));
        let cut = series.restorable().map_or(0, |(_, last)| last);
        let about = repository.last_cut(&series)?.about;
        let contents = Contents::of(&about);
        // That archiver may leave out more than this command, and one of an older release records nothing.
        let shortfalls = if about.shortfalls.is_empty() {
            [current_shortfalls(plan.caller, &about), contents.shortfalls(plan.without)].concat()
        } else {
            about.shortfalls.clone()
        };
        return Ok(Done { series: series.name(), cut, progress: None, shortfalls, contents });
    }
    let resumed = if is_full { None } else { resume(repository, cluster)? };
    let is_new = resumed.is_none();
    let writer = resumed.map_or_else(|| repository.begin(cluster, now()), Ok)?;
    let done = write_series(plan, repository, &writer);
    // After a failure of `follow` the storage may be unreachable, and exiting matters more.
    if !(plan.follows && matches!(done, Err(Ended::Failed(_)))) {
        writer.release();
    }
    if is_new && writer.last_cut().is_none() && matches!(done, Err(Ended::Unusable(_))) {
        // Nothing can continue or restore it, and it would fail `backup verify`.
        let series = writer.listing()?;
        if series.restorable().is_none() {
            repository.delete(&series)?;
            plan.say(&format!("deleted {}, which had no restore point yet", series.name()));
        }
    }
    done
}

/// Takes over the newest series, unless nothing identifies its history.
fn resume(repository: &Repository, cluster: u64) -> Result<Option<Writer>, RepositoryError> {
    let Some(series) = repository.series_of(cluster)?.pop() else { return Ok(None) };
    let last_cut = series.restorable().map_or(0, |(_, last)| last);
    let marker = repository.state(&series)?.marker.max(last_cut);
    if marker == 0 {
        return Ok(None);
    }
    repository.check(&series, Depth::Names)?;
    let writer = repository.resume(&series)?;
    writer.update(|state| state.marker = marker);
    Ok(Some(writer))
}
