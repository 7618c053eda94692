//! The few file operations the journal needs, and their real implementation.

use super::frame::BLOCK_BYTES;
use crate::durable;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Storage for numbered, fixed-length segments.
///
/// Creating, renaming and removing are atomic and durable on return. Written bytes are durable only
/// if the write was synced, or after [`Disk::sync`] of their segment. Until then a crash keeps or
/// loses each sector independently.
///
/// On a full disk a call fails with [`io::ErrorKind::StorageFull`] or `QuotaExceeded`, changes
/// nothing but the blocks it was to write, and may be retried. No other failure uses these kinds.
pub trait Disk {
    /// Returns the number and byte length of every segment, in any order. Removes the leftovers of
    /// an interrupted [`Disk::create`].
    fn list(&mut self) -> io::Result<Vec<(u64, u64)>>;

    /// Creates or replaces a segment of `bytes` zeros. Later writes to it cannot run out of space,
    /// except on a copy-on-write file system.
    fn create(&mut self, number: u64, bytes: u64) -> io::Result<()>;

    /// Renames segment `from` to the unused number `to`.
    fn recycle(&mut self, from: u64, to: u64) -> io::Result<()>;

    /// Removes a segment.
    fn remove(&mut self, number: u64) -> io::Result<()>;

    /// Fills `bytes` from a segment.
    fn read(&self, number: u64, offset: u64, bytes: &mut [u8]) -> io::Result<()>;

    /// Evicts a segment from the page cache, best effort, so that [`Disk::read`] reads the disk.
    /// After a failed sync the two may silently differ.
    fn drop_cached(&self, number: u64) -> io::Result<()>;

    /// Writes whole blocks at a block boundary, from memory that is aligned likewise if
    /// `sync`. With `sync` these blocks (and no others) are durable on return.
    fn write(&mut self, number: u64, offset: u64, bytes: &[u8], sync: bool) -> io::Result<()>;

    /// Makes all writes to a segment durable. Never reports a retryable full disk, because a failed
    /// sync may have lost data.
    fn sync(&mut self, number: u64) -> io::Result<()>;

    /// Returns the free bytes available to this process.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Returns the segment's path, for messages.
    fn path(&self, number: u64) -> PathBuf;
}

/// A disk that outlives the journal on it.
impl<D: Disk> Disk for &mut D {
    fn list(&mut self) -> io::Result<Vec<(u64, u64)>> {
        (**self).list()
    }

    fn create(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        (**self).create(number, bytes)
    }

    fn recycle(&mut self, from: u64, to: u64) -> io::Result<()> {
        (**self).recycle(from, to)
    }

    fn remove(&mut self, number: u64) -> io::Result<()> {
        (**self).remove(number)
    }

    fn read(&self, number: u64, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        (**self).read(number, offset, bytes)
    }

    fn drop_cached(&self, number: u64) -> io::Result<()> {
        (**self).drop_cached(number)
    }

    fn write(&mut self, number: u64, offset: u64, bytes: &[u8], sync: bool) -> io::Result<()> {
        (**self).write(number, offset, bytes, sync)
    }

    fn sync(&mut self, number: u64) -> io::Result<()> {
        (**self).sync(number)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        (**self).free_bytes()
    }

    fn path(&self, number: u64) -> PathBuf {
        (**self).path(number)
    }
}

/// Segments as files `<number, 16 hex digits>.journal` of one directory.
#[derive(Debug)]
pub struct FileDisk {
    directory: PathBuf,
    direct: bool,
    /// The segment being written.
    open: Option<OpenSegment>,
}

#[derive(Debug)]
struct OpenSegment {
    number: u64,
    /// The handle for buffered writes.
    cached: File,
    /// The handle for direct writes, each durable on return.
    direct: Option<File>,
}

const SUFFIX: &str = ".journal";
const UNFINISHED: &str = "unfinished.tmp";
const ZEROS_BYTES: usize = 1024 * 1024;

/// Larger segments hold one large frame and are not zero-filled, which would double the write time.
const ZEROED_BYTES_MAX: u64 = if cfg!(test) { 128 * 1024 } else { 64 * 1024 * 1024 };

impl FileDisk {
    /// Opens `directory`, creating it if missing. With `direct`, synced writes use direct I/O if
    /// the system supports it; otherwise they are a write and a [`File::sync_data`].
    pub fn open(directory: &Path, direct: bool) -> io::Result<Self> {
        durable::create_dir_all(directory)?;
        let mut disk = Self { directory: directory.to_owned(), direct: false, open: None };
        disk.direct = direct && disk.direct_works();
        // Recovery relies on directory entries that a crash may have left unsynced.
        disk.sync_directory()?;
        Ok(disk)
    }

    /// Returns another handle to the directory, for a thread that only reads.
    pub fn reader(&self) -> Self {
        Self { directory: self.directory.clone(), direct: false, open: None }
    }

    /// Whether synced writes use direct I/O.
    pub fn is_direct(&self) -> bool {
        self.direct
    }

    /// Probes with a write, since some file systems accept the flags and then reject writes.
    fn direct_works(&self) -> bool {
        let path = self.directory.join(UNFINISHED);
        let block = aligned_zeros();
        let block = &block[block.as_ptr().align_offset(BLOCK_BYTES)..][..BLOCK_BYTES];
        let file = open_direct(OpenOptions::new().create(true).truncate(true), &path);
        let works = file.and_then(|file| file.write_all_at(block, 0)).is_ok();
        // If this fails, `list` removes the file.
        let _ = fs::remove_file(&path);
        works
    }

    fn opened(&mut self, number: u64) -> io::Result<&OpenSegment> {
        if self.open.as_ref().is_none_or(|open| open.number != number) {
            let path = self.path(number);
            let cached = OpenOptions::new().write(true).open(&path)?;
            let direct =
                self.direct.then(|| open_direct(&mut OpenOptions::new(), &path)).transpose()?;
            self.open = Some(OpenSegment { number, cached, direct });
        }
        Ok(self.open.as_ref().expect("opened above"))
    }

    fn close(&mut self, number: u64) {
        self.open.take_if(|open| open.number == number);
    }

    fn sync_directory(&self) -> io::Result<()> {
        durable::sync_dir(&self.directory).map_err(not_to_retry)
    }
}

/// Hides a sync error's kind, so that it is never mistaken for a retryable full disk.
fn not_to_retry(error: io::Error) -> io::Error {
    io::Error::other(error)
}

impl Disk for FileDisk {
    fn list(&mut self) -> io::Result<Vec<(u64, u64)>> {
        let mut segments = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let name = entry.file_name();
            let Some(name) = name.to_str() else { continue };
            if name == UNFINISHED {
                fs::remove_file(entry.path())?;
            }
            let digits = name.strip_suffix(SUFFIX).filter(|digits| digits.len() == 16);
            if let Some(number) = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()) {
                segments.push((number, entry.metadata()?.len()));
            }
        }
        Ok(segments)
    }

    fn create(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        self.close(number);
        let unfinished = self.directory.join(UNFINISHED);
        let made = write_zeros(&unfinished, bytes)
            .and_then(|()| fs::rename(&unfinished, self.path(number)));
        if let Err(error) = made {
            // Free the space, and report the original error.
            let _ = fs::remove_file(&unfinished);
            return Err(error);
        }
        self.sync_directory()
    }

    fn recycle(&mut self, from: u64, to: u64) -> io::Result<()> {
        self.close(from);
        fs::rename(self.path(from), self.path(to))?;
        self.sync_directory()
    }

    fn remove(&mut self, number: u64) -> io::Result<()> {
        self.close(number);
        fs::remove_file(self.path(number))?;
        self.sync_directory()
    }

    fn read(&self, number: u64, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        File::open(self.path(number))?.read_exact_at(bytes, offset)
    }

    fn drop_cached(&self, number: u64) -> io::Result<()> {
        drop_cached(&File::open(self.path(number))?)
    }

    fn write(&mut self, number: u64, offset: u64, bytes: &[u8], sync: bool) -> io::Result<()> {
        let open = self.opened(number)?;
        match &open.direct {
            // Safe to retry on a full disk: a direct write leaves no dirty pages.
            Some(direct) if sync => direct.write_all_at(bytes, offset),
            _ => {
                open.cached.write_all_at(bytes, offset)?;
                if sync { open.cached.sync_data().map_err(not_to_retry) } else { Ok(()) }
            }
        }
    }

    fn sync(&mut self, number: u64) -> io::Result<()> {
        self.opened(number)?.cached.sync_data().map_err(not_to_retry)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(&self.directory)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{number:016x}{SUFFIX}"))
    }
}

/// Creates a file of zeros. Unless it is very large, the zeros are written, not just allocated:
/// later writes then change no metadata, so a sync is one device write.
fn write_zeros(path: &Path, bytes: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).open(path)?;
    let reserved = reserve(&file, bytes)?;
    if reserved && bytes > ZEROED_BYTES_MAX {
        return file.sync_all();
    }
    let zeros = vec![0; ZEROS_BYTES];
    let mut offset = 0;
    while offset < bytes {
        let len = (bytes - offset).min(ZEROS_BYTES as u64);
        file.write_all_at(&zeros[..len as usize], offset)?;
        offset += len;
    }
    file.sync_all()
}

/// Preallocates a file. Returns false if that is not supported.
#[cfg(target_os = "linux")]
fn reserve(file: &File, bytes: u64) -> io::Result<bool> {
    use rustix::{fs::FallocateFlags, io::Errno};
    let reserve = || rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes);
    match rustix::io::retry_on_intr(reserve) {
        // Writing the zeros allocates the space too, only less contiguously.
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(false),
        done => Ok(done.map(|()| true)?),
    }
}

#[cfg(not(target_os = "linux"))]
fn reserve(_file: &File, _bytes: u64) -> io::Result<bool> {
    Ok(false)
}

/// Evicts clean pages. Dirty ones are synced at the end of recovery, which surfaces any error.
#[cfg(target_os = "linux")]
fn drop_cached(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

#[cfg(not(target_os = "linux"))]
fn drop_cached(_file: &File) -> io::Result<()> {
    Ok(())
}

/// Opens a file whose writes bypass the page cache and are durable on return.
#[cfg(target_os = "linux")]
fn open_direct(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    use rustix::fs::OFlags;
    use std::os::unix::fs::OpenOptionsExt as _;
    let flags = (OFlags::DIRECT | OFlags::DSYNC).bits().cast_signed();
    options.write(true).custom_flags(flags).open(path)
}

/// On macOS `O_DSYNC` leaves a write in the drive's cache. Only `F_FULLFSYNC` flushes that, and
/// [`File::sync_data`] uses it.
#[cfg(not(target_os = "linux"))]
fn open_direct(_options: &mut OpenOptions, _path: &Path) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

fn aligned_zeros() -> Vec<u8> {
    vec![0; 2 * BLOCK_BYTES]
}
