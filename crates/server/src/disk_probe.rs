//! Writes to the data disk at intervals, so that an idle node notices a disk that hangs. Also notices a
//! deleted journal, whose open file goes on syncing without making anything durable.

use crate::inbox::{Inboxes, Input};
use crate::journal::SharedJournal;
use crate::observed::Observed;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

const PROBE_PAUSE: Duration = Duration::from_secs(5);

/// Probes the disk of `dir` forever, with a file that has no name.
pub(crate) fn run(dir: &Path, journal: &SharedJournal, observed: &Observed, inboxes: &Inboxes) {
    let mut file = None;
    loop {
        std::thread::sleep(PROBE_PAUSE);
        observed.probing_disk(Some(Instant::now()));
        // Only the delay matters. The journal reports a disk that is full or fails.
        file = file.or_else(|| tempfile::tempfile_in(dir).ok());
        file = file.filter(|it| it.write_all_at(&[1], 0).and_then(|()| it.sync_data()).is_ok());
        let deleted = journal.lock().find_deleted();
        observed.probing_disk(None);
        if let Some(path) = deleted {
            tracing::error!(path = %path.display(), "a part of the journal was deleted: writes are refused, as on a full disk. Take a backup before this node stops");
            inboxes.send_all(|| Input::DiskFull(true));
        }
    }
}
