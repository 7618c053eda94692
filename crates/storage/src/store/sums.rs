//! The checksums of a table file's blocks by offset, kept in a file beside it.
//!
//! A block's own checksum covers neither its file nor its offset, so a stale or misplaced block
//! passes it. The manifest's checksum covers the whole file, but is too slow to verify on a read.
//! These sums are derived from a file that matches the manifest's checksum, and name that checksum.
//! They can be derived again, so they are never synced.
//!
//! ```text
//! sums/<n>   magic u64 │ xxh3-128 of tables/<n> │ (offset / 32 u32 │ sum u32) … │ checksum u64
//! ```

use crate::descriptors;
use lsm_tree::coding::Decode as _;
use lsm_tree::table::block::Header;
use quorate_base::hash::checksum;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use xxhash_rust::xxh3::Xxh3Default;

const MAGIC: &[u8; 8] = b"QRsums01";
/// Shorter than a block's header, so each block starts in a unit of its own.
const OFFSET_UNIT: u64 = 32;
/// The entries on each side of an estimated position that are compared first.
const NEAR_ENTRIES: usize = 4;
/// The size of one read of a whole file.
const READ_BYTES: usize = 256 << 10;
/// The alignment that direct I/O needs.
const PAGE_BYTES: usize = 4096;

/// Is told the size of each read, and may sleep. Returning false abandons the file.
pub(super) type Pace<'a> = dyn FnMut(u64) -> bool + 'a;

/// Where a whole file is read from.
#[derive(Clone, Copy)]
pub(super) enum Medium {
    PageCache,
    /// Past the page cache, where the file system allows that.
    Disk,
}

/// In order of offset.
pub(super) struct Sums(Box<[(u32, u32)]>);

impl Sums {
    /// Reads a whole table file, whose data and index partitions end at `blocks_end`. Returns
    /// `None` if it does not match `expected`.
    pub(super) fn derive(
        table: &Path,
        (blocks_end, expected): (u64, u128),
        medium: Medium,
        pace: &mut Pace<'_>,
    ) -> io::Result<Option<Self>> {
        let mut reader = HashingReader::open(table, medium, pace)?;
        let (mut sums, mut offset) = (Vec::new(), 0);
        while offset < blocks_end {
            let header = match Header::decode_from(&mut reader) {
                Ok(header) => header,
                Err(lsm_tree::Error::Io(e)) if e.kind() != ErrorKind::UnexpectedEof => {
                    return Err(e);
                }
                Err(_) => return Ok(None),
            };
            sums.push(entry(offset, &header));
            reader.skip(header.data_length as usize)?;
            offset += Header::serialized_len() as u64 + u64::from(header.data_length);
        }
        reader.skip(usize::MAX)?;
        Ok((reader.hasher.digest128() == expected).then(|| Self(sums.into())))
    }

    /// Returns `None` if the file is unreadable, or belongs to a table with another checksum.
    pub(super) fn load(path: &Path, table_checksum: u128) -> Option<Self> {
        let bytes = descriptors::retry(|| std::fs::read(path)).ok()?;
        let (body, sum) = bytes.split_last_chunk()?;
        let entries = body.strip_prefix(MAGIC)?.strip_prefix(&table_checksum.to_le_bytes())?;
        let words = entries.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
        (checksum(body) == u64::from_le_bytes(*sum))
            .then(|| Self(words.map(|word| (word as u32, (word >> 32) as u32)).collect()))
    }

    pub(super) fn save(&self, path: &Path, table_checksum: u128) -> io::Result<()> {
        let mut bytes = [&MAGIC[..], &table_checksum.to_le_bytes()].concat();
        for (offset, sum) in &self.0 {
            bytes.extend(offset.to_le_bytes().into_iter().chain(sum.to_le_bytes()));
        }
        bytes.extend(checksum(&bytes).to_le_bytes());
        descriptors::retry(|| std::fs::write(path, &bytes))
    }

    /// Whether the block with this header was written at `offset`.
    pub(super) fn has(&self, offset: u64, header: &Header) -> bool {
        let entry = entry(offset, header);
        self.near(entry.0).contains(&entry) || self.0.binary_search(&entry).is_ok()
    }

    /// Returns a few entries that probably include the one for `unit`. Blocks have similar sizes, so
    /// interpolation spares the cache misses of a binary search.
    fn near(&self, unit: u32) -> &[(u32, u32)] {
        let Some(&(last_unit, _)) = self.0.last() else { return &[] };
        let last = self.0.len() - 1;
        let blocks_per_unit = last as f32 / last_unit.max(1) as f32;
        let closer = |at: usize| {
            let distance = (unit as f32 - self.0[at].0 as f32) * blocks_per_unit;
            at.saturating_add_signed(distance as isize).min(last)
        };
        let at = closer(closer(0));
        &self.0[at.saturating_sub(NEAR_ENTRIES)..=(at + NEAR_ENTRIES).min(last)]
    }
}

fn entry(offset: u64, header: &Header) -> (u32, u32) {
    let unit = u32::try_from(offset / OFFSET_UNIT).expect("a table file is shorter than 128 GiB");
    (unit, header.checksum.into_u128() as u32)
}

/// Reads a file from its start in aligned pieces, and hashes them.
struct HashingReader<'a, 'p> {
    file: File,
    pace: &'a mut Pace<'p>,
    hasher: Xxh3Default,
    offset: u64,
    buffer: Vec<u8>,
    unread: std::ops::Range<usize>,
    is_at_end: bool,
}

impl<'a, 'p> HashingReader<'a, 'p> {
    fn open(path: &Path, medium: Medium, pace: &'a mut Pace<'p>) -> io::Result<Self> {
        let file = match medium {
            Medium::Disk => open_direct(path).or_else(|_| descriptors::open(path))?,
            Medium::PageCache => descriptors::open(path)?,
        };
        let (hasher, buffer) = (Xxh3Default::new(), vec![0; READ_BYTES + PAGE_BYTES]);
        Ok(Self { file, pace, hasher, offset: 0, buffer, unread: 0..0, is_at_end: false })
    }

    /// Consumes up to `len` bytes; none only at the end of the file.
    fn take_some(&mut self, len: usize) -> io::Result<&[u8]> {
        if self.unread.is_empty() && !self.is_at_end {
            let start = self.buffer.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
            let read = self.file.read_at(&mut self.buffer[start..][..READ_BYTES], self.offset)?;
            self.offset += read as u64;
            // Direct I/O cannot continue from an unaligned offset, not even to find the end.
            self.is_at_end =
                read == 0 || read < READ_BYTES && self.offset >= self.file.metadata()?.len();
            self.unread = start..start + read;
            self.hasher.update(&self.buffer[self.unread.clone()]);
            if !(self.pace)(read as u64) {
                return Err(io::Error::other("the file is no longer in use"));
            }
        }
        let (start, len) = (self.unread.start, len.min(self.unread.len()));
        self.unread.start += len;
        Ok(&self.buffer[start..][..len])
    }

    fn skip(&mut self, mut len: usize) -> io::Result<()> {
        while let taken @ 1.. = self.take_some(len)?.len() {
            len -= taken;
        }
        Ok(())
    }
}

impl Read for HashingReader<'_, '_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.take_some(into.len())?;
        into[..bytes.len()].copy_from_slice(bytes);
        Ok(bytes.len())
    }
}

#[cfg(target_os = "linux")]
fn open_direct(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let flags = rustix::fs::OFlags::DIRECT.bits().cast_signed();
    descriptors::retry(|| File::options().read(true).custom_flags(flags).open(path))
}

#[cfg(not(target_os = "linux"))]
fn open_direct(_path: &Path) -> io::Result<File> {
    Err(ErrorKind::Unsupported.into())
}
