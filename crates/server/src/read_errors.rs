//! Decides how long to wait for read errors. A start and a check let them pass before they count as bad
//! sectors, and a worker does not wait at all.

use quorate_storage::journal::{
    BLOCK_BYTES, BadBlocks, Contents, Disk as _, FileDisk, JournalError, UNOPENED_BLOCKS,
};
use quorate_storage::store::Patience;
use std::cell::Cell;
use std::fmt::Display;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// How long a failed read is repeated.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// The unreadable blocks of a journal that a start treats as bad sectors, or one bad inode.
/// At the bound: they count as an outage of the device, and the start fails.
pub(crate) const BAD_BLOCKS_MAX: usize = UNOPENED_BLOCKS;

/// The time between two attempts.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);

thread_local! {
    static MAY_WAIT: Cell<bool> = const { Cell::new(true) };
}

/// Keeps this thread from repeating a read of a table that has failed.
pub(crate) fn never_wait() {
    MAY_WAIT.set(false);
}

pub(crate) fn patience() -> Patience {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Patience { now: || START.elapsed().as_millis() as u64, may_wait: || MAY_WAIT.get() }
}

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

/// Reads the journal in `directory`, and also returns its bad blocks. Up to `bad_blocks_max` blocks that stay
/// unreadable count as corrupt. Anything else may be an outage of the device, which must cost no data.
pub(crate) fn read_journal(
    directory: &Path,
    bad_blocks_max: usize,
    read: impl Fn(&mut FileDisk) -> Result<Contents, JournalError>,
) -> Result<(Contents, BadBlocks), JournalError> {
    retry(JournalError::is_device_error, || match read(&mut FileDisk::reading(directory)) {
        Err(error) if error.is_device_error() => {
            let mut disk = FileDisk::salvaging(directory, bad_blocks_max);
            let (contents, blocks) = (read(&mut disk)?, disk.bad_blocks());
            if stay_unreadable(directory, &blocks) { Ok((contents, blocks)) } else { Err(error) }
        }
        result => Ok((result?, BadBlocks::new())),
    })
}

/// Whether every read of each block fails for a while.
fn stay_unreadable(directory: &Path, blocks: &BadBlocks) -> bool {
    let (disk, deadline) = (FileDisk::reading(directory), Instant::now() + PATIENCE);
    let is_readable = |&(number, offset): &(u64, usize)| {
        disk.read(number, offset as u64, &mut [0; BLOCK_BYTES]).is_ok()
    };
    while !blocks.is_empty() && Instant::now() < deadline {
        std::thread::sleep(PAUSE);
        if blocks.iter().any(is_readable) {
            return false;
        }
    }
    true
}
