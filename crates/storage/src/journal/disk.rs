//! The few file operations the journal needs, and their real implementation.

use super::bad_blocks::{BadBlocks, is_device_error, read_around};
use super::frame::BLOCK_BYTES;
use crate::descriptors;
use crate::durable;
use std::cell::RefCell;
use std::collections::BTreeMap;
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
    /// Returns the number and byte length of every segment, in any order.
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

    /// Returns the blocks that the device cannot read, for which [`Disk::read`] has supplied filler.
    fn bad_blocks(&self) -> BadBlocks;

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

    /// Returns a copy of the root.
    fn read_root(&self, copy: usize) -> io::Result<Vec<u8>>;

    /// Overwrites the start of a copy of the root, which is created if missing. This is not atomic.
    fn write_root(&mut self, copy: usize, bytes: &[u8], sync: bool) -> io::Result<()>;

    /// Returns the path of a copy of the root, for messages.
    fn root_path(&self, copy: usize) -> PathBuf;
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

    fn bad_blocks(&self) -> BadBlocks {
        (**self).bad_blocks()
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

    fn read_root(&self, copy: usize) -> io::Result<Vec<u8>> {
        (**self).read_root(copy)
    }

    fn write_root(&mut self, copy: usize, bytes: &[u8], sync: bool) -> io::Result<()> {
        (**self).write_root(copy, bytes, sync)
    }

    fn root_path(&self, copy: usize) -> PathBuf {
        (**self).root_path(copy)
    }
}

/// Segments as files `<number, 16 hex digits>.journal` of one directory. The root is kept beside it,
/// as `root/journal.1` and `root/journal.2`, so that it outlasts the directory's replacement.
#[derive(Debug)]
pub struct FileDisk {
    directory: PathBuf,
    direct: bool,
    /// The segment being written.
    open: Option<OpenSegment>,
    /// The length of each segment, to replace a spare one that was deleted from outside.
    lengths: BTreeMap<u64, u64>,
    bad_blocks: RefCell<BadBlocks>,
    /// With more of them, a read fails.
    bad_blocks_max: usize,
}

#[derive(Debug)]
struct OpenSegment {
    number: u64,
    /// The handle for buffered writes.
    cached: File,
    /// The handle for direct writes, each durable on return.
    direct: Option<File>,
}

/// The directory of the root's copies, a sibling of the journal's.
pub const ROOT_DIRECTORY: &str = "root";

const SUFFIX: &str = ".journal";
const UNFINISHED: &str = "unfinished.tmp";
const ZEROS_BYTES: usize = 1024 * 1024;

/// The bad blocks that a segment counts for if the device cannot open it. It is then not listed.
pub const UNOPENED_BLOCKS: usize = 256;

/// Larger segments hold one large frame and are not zero-filled, which would double the write time.
const ZEROED_BYTES_MAX: u64 = if cfg!(test) { 128 * 1024 } else { 64 * 1024 * 1024 };

impl FileDisk {
    /// Opens `directory`, creating it if missing. With `direct`, synced writes use direct I/O if
    /// the system supports it; otherwise they are a write and a [`File::sync_data`].
    pub fn open(directory: &Path, direct: bool) -> io::Result<Self> {
        durable::create_dir_all(directory)?;
        let mut disk = Self::reading(directory);
        // An interrupted `create` may have left this file; the next one overwrites it.
        let _ = fs::remove_file(directory.join(UNFINISHED));
        disk.direct = direct && disk.direct_works();
        // Recovery reports what cannot be listed.
        disk.lengths.extend(disk.reader().list().unwrap_or_default());
        // Recovery relies on directory entries that a crash may have left unsynced.
        disk.sync_directory()?;
        Ok(disk)
    }

    /// Returns a handle for reading `directory`, which need not exist.
    pub fn reading(directory: &Path) -> Self {
        Self::salvaging(directory, 0)
    }

    /// Like [`FileDisk::reading`], but up to this many blocks that the device cannot read appear corrupt.
    pub fn salvaging(directory: &Path, bad_blocks_max: usize) -> Self {
        let (directory, bad_blocks) = (directory.to_owned(), RefCell::default());
        Self {
            directory,
            direct: false,
            open: None,
            lengths: BTreeMap::new(),
            bad_blocks,
            bad_blocks_max,
        }
    }

    /// Returns another handle to the directory, for a thread that only reads.
    pub fn reader(&self) -> Self {
        Self::reading(&self.directory)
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
        // If this fails, the next `create` overwrites the file.
        let _ = fs::remove_file(&path);
        works
    }

    fn opened(&mut self, number: u64) -> io::Result<&OpenSegment> {
        if self.open.as_ref().is_none_or(|open| open.number != number) {
            let path = self.path(number);
            let cached = descriptors::retry(|| OpenOptions::new().write(true).open(&path))?;
            let direct =
                self.direct.then(|| open_direct(&mut OpenOptions::new(), &path)).transpose()?;
            self.open = Some(OpenSegment { number, cached, direct });
        }
        Ok(self.open.as_ref().expect("opened above"))
    }

    /// Records unreadable blocks of a segment, and fails if they are too many.
    fn note_bad(&self, number: u64, offsets: impl Iterator<Item = usize>) -> io::Result<()> {
        let mut bad_blocks = self.bad_blocks.borrow_mut();
        bad_blocks.extend(offsets.map(|at| (number, at)));
        if bad_blocks.len() > self.bad_blocks_max {
            return Err(rustix::io::Errno::IO.into());
        }
        Ok(())
    }

    /// For a segment whose content is not needed. An error would end the process, which may have the only
    /// copy of other deleted segments' writes.
    fn replace_if_deleted(&mut self, number: u64) -> io::Result<()> {
        match self.lengths.get(&number) {
            Some(&bytes) if !self.path(number).try_exists()? => self.create(number, bytes),
            _ => Ok(()),
        }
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
        let entries = match descriptors::retry(|| fs::read_dir(&self.directory)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(segments),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name();
            let Some(name) = name.to_str() else { continue };
            let digits = name.strip_suffix(SUFFIX).filter(|digits| digits.len() == 16);
            if let Some(number) = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()) {
                match descriptors::open(entry.path()).and_then(|file| file.metadata()) {
                    Err(error) if is_device_error(&error) => {
                        self.note_bad(number, (0..UNOPENED_BLOCKS).map(|at| at * BLOCK_BYTES))?;
                    }
                    metadata => segments.push((number, metadata?.len())),
                }
            }
        }
        Ok(segments)
    }

    fn create(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        self.close(number);
        self.lengths.insert(number, bytes);
        if !self.directory.exists() {
            durable::create_dir_all(&self.directory)?;
        }
        let unfinished = self.directory.join(UNFINISHED);
        let made = write_zeros(&unfinished, bytes, self.direct)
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
        self.replace_if_deleted(from)?;
        fs::rename(self.path(from), self.path(to))?;
        if let Some(bytes) = self.lengths.remove(&from) {
            self.lengths.insert(to, bytes);
        }
        self.sync_directory()
    }

    fn remove(&mut self, number: u64) -> io::Result<()> {
        self.close(number);
        self.replace_if_deleted(number)?;
        fs::remove_file(self.path(number))?;
        self.lengths.remove(&number);
        self.sync_directory()
    }

    fn read(&self, number: u64, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let file = descriptors::open(self.path(number))?;
        let read = |offset, bytes: &mut [u8]| file.read_exact_at(bytes, offset);
        if self.bad_blocks_max == 0 {
            return read(offset, bytes);
        }
        self.note_bad(number, read_around(read, offset, bytes)?.into_iter())
    }

    fn bad_blocks(&self) -> BadBlocks {
        self.bad_blocks.borrow().clone()
    }

    fn drop_cached(&self, number: u64) -> io::Result<()> {
        drop_cached(&descriptors::open(self.path(number))?)
    }

    fn write(&mut self, number: u64, offset: u64, bytes: &[u8], sync: bool) -> io::Result<()> {
        if offset == 0 {
            self.replace_if_deleted(number)?;
        }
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

    fn read_root(&self, copy: usize) -> io::Result<Vec<u8>> {
        descriptors::retry(|| fs::read(self.root_path(copy)))
    }

    fn write_root(&mut self, copy: usize, bytes: &[u8], sync: bool) -> io::Result<()> {
        let path = self.root_path(copy);
        let file = match descriptors::retry(|| OpenOptions::new().write(true).open(&path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let directory = path.parent().expect("a file has a directory");
                durable::create_dir_all(directory)?;
                let file = descriptors::retry(|| File::create(&path))?;
                durable::sync_dir(directory).map_err(not_to_retry)?;
                file
            }
            file => file?,
        };
        file.write_all_at(bytes, 0)?;
        // Every write replaces the whole root, so a sync that found the disk full may be retried.
        if sync { file.sync_data() } else { Ok(()) }
    }

    fn root_path(&self, copy: usize) -> PathBuf {
        self.directory.with_file_name(ROOT_DIRECTORY).join(format!("journal.{}", copy + 1))
    }
}

/// Creates a file of zeros. Unless it is very large, the zeros are written, not just allocated:
/// later writes then change no metadata, so a sync is one device write.
fn write_zeros(path: &Path, bytes: u64, direct: bool) -> io::Result<()> {
    let file = descriptors::retry(|| {
        OpenOptions::new().write(true).create(true).truncate(true).open(path)
    })?;
    let reserved = reserve(&file, bytes)?;
    if reserved && bytes > ZEROED_BYTES_MAX {
        return file.sync_all();
    }
    // Filling the page cache would take as much processor time as all appends to the segment.
    let is_direct = direct && bytes.is_multiple_of(BLOCK_BYTES as u64);
    let mut file = if is_direct { open_direct(&mut OpenOptions::new(), path)? } else { file };
    let zeros = vec![0; ZEROS_BYTES + BLOCK_BYTES];
    let zeros = &zeros[zeros.as_ptr().align_offset(BLOCK_BYTES)..];
    let mut left = bytes as usize;
    while left > 0 {
        // Each direct write is a sync, so one takes all parts.
        let parts = (0..left)
            .step_by(ZEROS_BYTES)
            .map(|at| io::IoSlice::new(&zeros[..ZEROS_BYTES.min(left - at)]));
        match io::Write::write_vectored(&mut file, &Vec::from_iter(parts)) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            written => left -= written?,
        }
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
    descriptors::retry(|| options.write(true).custom_flags(flags).open(path))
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
