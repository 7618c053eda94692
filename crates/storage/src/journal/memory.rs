//! A disk in memory that can fail, fill up and crash: for tests, fuzzing and simulation.
//!
//! It keeps the previous contents of every unsynced sector, so that [`MemoryDisk::crash`] can keep,
//! lose or tear each one independently.

use super::bad_blocks::{BadBlocks, FILLER};
use super::disk::Disk;
use super::frame::BLOCK_BYTES;
use super::root::ROOT_COPIES;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

/// The size of a sector.
pub const SECTOR_BYTES: usize = 512;

/// What becomes of an unsynced sector in a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The write survives.
    Kept,
    /// The write is lost.
    Lost,
    /// Only this many bytes are written.
    Torn(usize),
}

/// An in-memory [`Disk`] with fault injection.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    segments: BTreeMap<u64, Segment>,
    roots: [Segment; ROOT_COPIES],
    /// The limit on the total size of the segments; 0 for none.
    pub capacity_bytes: u64,
    /// The number of mutating operations (create, recycle, remove, write, sync) so far.
    pub operations: u64,
    /// The operation with this number, and all after it, fail half done; 0: none.
    pub fail_at: u64,
    /// Writes to existing segments fail partway with a full disk, as on a copy-on-write file
    /// system.
    pub refuses_writes: bool,
}

#[derive(Clone, Debug, Default)]
struct Segment {
    bytes: Vec<u8>,
    /// The last durable contents, by sector number.
    unsynced: BTreeMap<usize, Vec<u8>>,
    /// The offsets of the unreadable blocks.
    bad: Vec<usize>,
}

impl MemoryDisk {
    /// Returns the disk after a power failure. `fate` is called for each unsynced sector.
    pub fn crash(&self, mut fate: impl FnMut() -> Fate) -> Self {
        let (mut segments, mut roots) = (self.segments.clone(), self.roots.clone());
        for segment in segments.values_mut().chain(&mut roots) {
            for (sector, old) in std::mem::take(&mut segment.unsynced) {
                let now = &mut segment.bytes[sector * SECTOR_BYTES..][..old.len()];
                let kept = match fate() {
                    Fate::Kept => old.len(),
                    Fate::Lost => 0,
                    Fate::Torn(bytes) => bytes.min(old.len()),
                };
                now[kept..].copy_from_slice(&old[kept..]);
            }
        }
        Self { segments, roots, operations: 0, fail_at: 0, ..*self }
    }

    /// Returns the segment numbers.
    pub fn numbers(&self) -> Vec<u64> {
        self.segments.keys().copied().collect()
    }

    /// Returns the number and bytes of every segment, including spares.
    pub fn contents(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.segments.iter().map(|(number, segment)| (*number, &segment.bytes[..]))
    }

    /// Returns a segment's bytes for inspection or corruption, if it exists.
    pub fn bytes_mut(&mut self, number: u64) -> Option<&mut Vec<u8>> {
        self.segments.get_mut(&number).map(|segment| &mut segment.bytes)
    }

    /// Makes the block that contains `offset` unreadable, if the segment has such a block.
    pub fn break_block(&mut self, number: u64, offset: usize) {
        let Some(segment) = self.segments.get_mut(&number) else { return };
        if let Some(block) = segment.bytes.chunks_mut(BLOCK_BYTES).nth(offset / BLOCK_BYTES) {
            block.fill(FILLER);
            segment.bad.push(offset - offset % BLOCK_BYTES);
        }
    }

    /// Replaces or removes a segment behind the journal's back.
    pub fn replace(&mut self, number: u64, bytes: Option<Vec<u8>>) {
        match bytes {
            Some(bytes) => {
                self.segments.insert(number, Segment { bytes, ..Segment::default() });
            }
            None => drop(self.segments.remove(&number)),
        }
    }

    /// Returns a copy of the root for corruption; it is empty if it was never written.
    pub fn root_mut(&mut self, copy: usize) -> &mut Vec<u8> {
        self.roots[copy].unsynced.clear();
        &mut self.roots[copy].bytes
    }

    /// Takes the segments of `other`, as when the journal's directory is replaced. The root stays.
    pub fn replace_segments(&mut self, other: Self) {
        self.segments = other.segments;
    }

    /// Counts an operation; true if it is the first that fails.
    fn operate(&mut self) -> io::Result<bool> {
        self.operations += 1;
        if self.fail_at > 0 && self.operations > self.fail_at {
            return Err(io::Error::other("the disk has failed before"));
        }
        Ok(self.operations == self.fail_at)
    }

    fn operate_whole(&mut self) -> io::Result<()> {
        if self.operate()? { Err(io::Error::other("the disk fails")) } else { Ok(()) }
    }

    fn used_bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.bytes.len() as u64).sum()
    }

    fn segment(&mut self, number: u64) -> io::Result<&mut Segment> {
        self.segments.get_mut(&number).ok_or(io::ErrorKind::NotFound.into())
    }
}

impl Disk for MemoryDisk {
    fn list(&mut self) -> io::Result<Vec<(u64, u64)>> {
        Ok(self.segments.iter().map(|(&n, segment)| (n, segment.bytes.len() as u64)).collect())
    }

    fn create(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        self.operate_whole()?;
        if self.capacity_bytes > 0 && self.used_bytes() + bytes > self.capacity_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.replace(number, Some(vec![0; bytes as usize]));
        Ok(())
    }

    fn recycle(&mut self, from: u64, to: u64) -> io::Result<()> {
        self.operate_whole()?;
        assert!(!self.segments.contains_key(&to), "segment {to} is not free");
        let segment = self.segments.remove(&from).ok_or(io::ErrorKind::NotFound)?;
        self.segments.insert(to, segment);
        Ok(())
    }

    fn remove(&mut self, number: u64) -> io::Result<()> {
        self.operate_whole()?;
        self.segments.remove(&number).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }

    fn read(&self, number: u64, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let segment = self.segments.get(&number).ok_or(io::ErrorKind::NotFound)?;
        let from = segment.bytes.get(offset as usize..).and_then(|rest| rest.get(..bytes.len()));
        bytes.copy_from_slice(from.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn bad_blocks(&self) -> BadBlocks {
        let segments = self.segments.iter();
        segments.flat_map(|(number, it)| it.bad.iter().map(|offset| (*number, *offset))).collect()
    }

    fn drop_cached(&self, _number: u64) -> io::Result<()> {
        Ok(())
    }

    fn write(&mut self, number: u64, offset: u64, bytes: &[u8], sync: bool) -> io::Result<()> {
        let fails = self.operate()?;
        let refused = self.refuses_writes;
        // A rejected write leaves a prefix of varying length.
        let sectors = bytes.len() / SECTOR_BYTES;
        let written = if refused { self.operations as usize % (sectors + 1) } else { sectors };
        let segment = self.segment(number)?;
        let offset = offset as usize;
        assert!(
            offset.is_multiple_of(BLOCK_BYTES) && bytes.len().is_multiple_of(BLOCK_BYTES),
            "{} bytes at {offset} are not whole blocks",
            bytes.len()
        );
        assert!(offset + bytes.len() <= segment.bytes.len(), "a write goes beyond its segment");
        for (i, new) in bytes.chunks(SECTOR_BYTES).take(written).enumerate() {
            let at = offset + i * SECTOR_BYTES;
            let now = &mut segment.bytes[at..at + new.len()];
            segment.unsynced.entry(at / SECTOR_BYTES).or_insert_with(|| now.to_vec());
            now.copy_from_slice(new);
            if sync && !fails && !refused {
                segment.unsynced.remove(&(at / SECTOR_BYTES));
            }
        }
        match (fails, refused) {
            (true, _) => Err(io::Error::other("the disk fails")),
            (false, true) => Err(io::ErrorKind::StorageFull.into()),
            (false, false) => Ok(()),
        }
    }

    fn sync(&mut self, number: u64) -> io::Result<()> {
        self.operate_whole()?;
        self.segment(number)?.unsynced.clear();
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        match self.capacity_bytes {
            0 => Ok(u64::MAX),
            capacity => Ok(capacity.saturating_sub(self.used_bytes())),
        }
    }

    fn path(&self, number: u64) -> PathBuf {
        PathBuf::from(format!("memory/{number:016x}.journal"))
    }

    fn read_root(&self, copy: usize) -> io::Result<Vec<u8>> {
        Ok(self.roots[copy].bytes.clone())
    }

    fn write_root(&mut self, copy: usize, bytes: &[u8], sync: bool) -> io::Result<()> {
        let fails = self.operate()?;
        if self.refuses_writes && !fails {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let root = &mut self.roots[copy];
        root.bytes.resize(root.bytes.len().max(bytes.len().next_multiple_of(SECTOR_BYTES)), 0);
        for (sector, (now, new)) in
            root.bytes.chunks_mut(SECTOR_BYTES).zip(bytes.chunks(SECTOR_BYTES)).enumerate()
        {
            root.unsynced.entry(sector).or_insert_with(|| now.to_vec());
            now[..new.len()].copy_from_slice(new);
        }
        if fails {
            return Err(io::Error::other("the disk fails"));
        }
        if sync {
            root.unsynced.clear();
        }
        Ok(())
    }

    fn root_path(&self, copy: usize) -> PathBuf {
        PathBuf::from(format!("memory/journal.{}", copy + 1))
    }
}
