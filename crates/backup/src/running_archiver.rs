//! `quorate backup create` while another archiver is running: that archiver's next cut is the backup.

use crate::archiving::now;
use crate::repository::{Repository, RepositoryError, Series};
use crate::uploads::HEARTBEAT;
use quorate_base::Millis;
use std::time::{Duration, Instant};

/// How long a running archiver may show no sign of life.
/// At the bound: `backup create` takes its series over.
const SILENCE_MAX: Duration = Duration::from_secs(20);
const _: () = assert!(SILENCE_MAX.as_secs() >= 4 * HEARTBEAT.as_secs());

/// How long a running archiver may add nothing to its series.
/// At the bound: `backup create` fails, and leaves that archiver running.
const STALL_MAX: Duration = Duration::from_secs(300);

/// A heartbeat this old is not waited for. The margin is for clocks that differ.
const STALE_MS: Millis = 120_000;

const POLL: Duration = Duration::from_millis(500);

/// Waits until a running archiver of this cluster has stored a cut from after now, and returns its
/// series; `None` if no archiver is running.
pub(crate) fn next_cut(repository: &Repository, cluster: u64) -> Result<Option<Series>, String> {
    let text = |error: RepositoryError| error.to_string();
    let last_cut = |series: &Series| series.restorable().map_or(0, |(_, last)| last);
    let (since, mut seen) = (now(), None);
    let (mut alive_at, mut grown_at) = (Instant::now(), Instant::now());
    loop {
        let all = repository.series_of(cluster).map_err(text)?;
        let Some(series) = all.into_iter().rfind(Series::has_writer) else { return Ok(None) };
        let (cut, bytes) = (last_cut(&series), series.bytes());
        // Archivers of release 8da1496 have no heartbeat: only their objects show that they run.
        let sign = repository.state(&series).map_err(text)?.heartbeat.max(cut);
        match seen.replace((cut, bytes, sign)) {
            None if sign > 0 && sign.saturating_add(STALE_MS) < since => return Ok(None),
            None => eprintln!("quorate: waiting for the archiver that writes {}", series.name()),
            Some((before, ..)) if cut > before && cut >= since => return Ok(Some(series)),
            Some((_, before, _)) if bytes != before => {
                (alive_at, grown_at) = (Instant::now(), Instant::now());
            }
            Some((.., before)) if sign != before => alive_at = Instant::now(),
            Some(_) if alive_at.elapsed() > SILENCE_MAX => return Ok(None),
            Some(_) => {}
        }
        if grown_at.elapsed() > STALL_MAX {
            return Err(format!(
                "the archiver that writes {} makes no progress: see its log, or use --full",
                series.name()
            ));
        }
        std::thread::sleep(POLL);
    }
}
