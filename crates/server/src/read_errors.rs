//! Waits for read errors at startup to pass, before they count as bad sectors.

use quorate_storage::journal::{Contents, FileDisk, JournalError};
use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a failed read is repeated.
const PATIENCE: Duration = Duration::from_secs(10);

/// The time between two attempts.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);

/// Repeats `read` for a while, as long as its error `may_pass`.
pub(crate) fn retry<T, E: Display>(
    may_pass: impl Fn(&E) -> bool,
    mut read: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let mut deadline = None;
    loop {
        let error = match read() {
            Err(error) if may_pass(&error) => error,
            result => return result,
        };
        let deadline = deadline.get_or_insert_with(|| {
            tracing::warn!("retrying a read for {} s: {error}", PATIENCE.as_secs());
            Instant::now() + PATIENCE
        });
        if Instant::now() >= *deadline {
            return Err(error);
        }
        std::thread::sleep(PAUSE);
    }
}

/// Reads the journal in `directory`. Blocks that stay unreadable count as corrupt, unless they are a
/// whole segment: replicas must not give up their journals in an outage of the device.
pub(crate) fn read_journal(
    directory: &Path,
    read: impl Fn(&mut FileDisk) -> Result<Contents, JournalError>,
) -> Result<Contents, JournalError> {
    match retry(JournalError::is_device_error, || read(&mut FileDisk::reading(directory))) {
        Err(error) if error.is_device_error() => {
            let contents = read(&mut FileDisk::salvaging(directory))?;
            if contents.unreadable().is_empty() { Ok(contents) } else { Err(error) }
        }
        result => result,
    }
}
