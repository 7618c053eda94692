//! `backup.history` in the data directory: see [`quorate_archive::History`].
//!
//! A file that is missing or out of date costs a full backup and nothing else, so no failure here
//! stops the node, and no worker waits for the write.

use crate::datadir::write_file;
use crate::error::ServeError;
use crate::serve::spawn;
use quorate_archive::History;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

const NAME: &str = "backup.history";

/// The history file and the state of its writer thread.
pub(crate) struct HistoryFile {
    /// The file's contents at startup.
    pub(crate) loaded: History,
    path: PathBuf,
    /// The newest version that is not written yet.
    pending: Mutex<Option<Vec<u8>>>,
    changed: Condvar,
    writing: Mutex<()>,
}

impl HistoryFile {
    /// Reads the file and starts the thread that writes it, which ends with the process.
    pub(crate) fn open(dir: &Path) -> Result<Arc<Self>, ServeError> {
        let path = dir.join(NAME);
        let loaded = std::fs::read(&path).ok().and_then(|bytes| History::decode(&bytes));
        let (pending, changed, writing) = Default::default();
        let loaded = loaded.unwrap_or_default();
        let file = Arc::new(Self { loaded, path, pending, changed, writing });
        let shared = Arc::clone(&file);
        spawn("history".into(), move || shared.write_changes())?;
        Ok(file)
    }

    /// Writes a new version in the background.
    pub(crate) fn store(&self, bytes: Vec<u8>) {
        *self.pending.lock().unwrap_or_else(PoisonError::into_inner) = Some(bytes);
        self.changed.notify_one();
    }

    /// Returns once the newest version is written.
    pub(crate) fn flush(&self) {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = self.pending.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(Err(error)) = bytes.map(|bytes| write_file(&self.path, &bytes)) {
            tracing::debug!(%error, "cannot write {NAME}");
        }
    }

    fn write_changes(&self) {
        loop {
            let pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
            drop(self.changed.wait_while(pending, |pending| pending.is_none()));
            self.flush();
        }
    }
}
