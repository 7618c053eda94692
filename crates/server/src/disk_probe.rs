//! Writes to the data disk at intervals, so that an idle node notices a disk that hangs. Also notices a
//! deleted journal, whose open file goes on syncing without making anything durable.

use crate::event_loop::Outlets;
use crate::journal::{Request, SharedJournal};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

const PROBE_PAUSE: Duration = Duration::from_secs(5);

/// Probes the disk of `dir` forever, with a file that has no name.
pub(crate) fn run(
    dir: &Path,
    journal: &SharedJournal,
    outlets: &Outlets,
    found: &OnceLock<PathBuf>,
) {
    let observed = &outlets.observed;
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
            on_deleted(found.get_or_init(|| path), outlets);
        }
    }
}

fn on_deleted(path: &Path, outlets: &Outlets) {
    let path = path.display();
    if outlets.observed.ever_linked().is_empty() {
        tracing::error!(%path, "a part of the journal was deleted: writes are refused, as on a full disk. Take a backup before this node stops");
        // The journal thread then finds no space, and has the tables flushed. It may have ended.
        let _ = outlets.journal.send(Request::Used);
    } else {
        // Its acknowledgements would count as durable copies.
        tracing::error!(%path, "a part of the journal was deleted: this node stops. Start it again to repair it from its peers");
        outlets.stop.notify_one();
    }
}
