//! Opens files although descriptors are scarce. An `open` that finds none has changed nothing, and says
//! nothing about the disk.

use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(20);

/// The attempts of one minute.
/// At the bound: the error is returned.
const ATTEMPTS_MAX: usize = 3_000;

/// Repeats `open` while the process or the system has no descriptor for it.
pub fn retry<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 1..ATTEMPTS_MAX {
        match open() {
            Err(error) if is_shortage(&error) => std::thread::sleep(PAUSE),
            result => return result,
        }
    }
    open()
}

/// Opens a file or directory for reading.
pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
    retry(|| File::open(&path))
}

pub(crate) fn is_shortage(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shortage_is_retried() {
        let mut errors = [Errno::MFILE, Errno::NFILE, Errno::IO, Errno::MFILE].into_iter();
        let error = retry(|| Err::<(), _>(errors.next().unwrap().into())).unwrap_err();
        assert_eq!((Errno::from_io_error(&error), errors.len()), (Some(Errno::IO), 1));
    }
}
