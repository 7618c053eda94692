//! What a table file's trailer and meta block say about it. The manifest keeps a copy, so reads need
//! neither, and the keys of a missing file are known.

use super::Shared;
use super::table_file::materialize;
use crate::descriptors;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, BlockHandle, BlockOffset, DataBlock};
use lsm_tree::{Checksum, CompressionType, Error, SeqNo, Slice, Table};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use std::io::{BufReader, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

#[derive(Clone)]
pub(super) struct Layout {
    /// The least and the greatest tree key.
    pub(super) min: Vec<u8>,
    pub(super) max: Vec<u8>,
    /// The size of the data blocks.
    pub(super) bytes: u64,
    /// Pairs, including tombstones.
    pub(super) pairs: u64,
    pub(super) tombstones: u64,
    pub(super) highest_seqno: SeqNo,
    /// The index lists index partitions instead of data blocks.
    pub(super) is_partitioned: bool,
    pub(super) index: PinnedBlock,
    /// Absent in files of older releases with a partitioned filter, which cannot be pinned.
    pub(super) filter: Option<PinnedBlock>,
}

/// A block that stays in memory.
#[derive(Clone, Copy)]
pub(super) struct PinnedBlock {
    pub(super) handle: BlockHandle,
    sum: u64,
}

impl Layout {
    /// Reads the layout from the file of table `id`.
    pub(super) fn read(path: &Path, id: u64, shared: &Shared) -> lsm_tree::Result<Self> {
        let table = open(path, shared)?;
        if table.id() != id {
            return Err(Error::Unrecoverable);
        }
        let (file, meta, regions) = (descriptors::open(path)?, &table.metadata, &table.regions);
        let pin = |handle| {
            let block = Block::from_file(&file, handle, CompressionType::None)?;
            Ok::<_, Error>(PinnedBlock { handle, sum: block.header.checksum.into_u128() as u64 })
        };
        let filter = regions.filter.filter(|_| regions.filter_tli.is_none());
        Ok(Self {
            min: meta.key_range.min().to_vec(),
            max: meta.key_range.max().to_vec(),
            bytes: meta.file_size,
            pairs: meta.item_count,
            tombstones: meta.tombstone_count,
            highest_seqno: table.get_highest_seqno(),
            is_partitioned: regions.index.is_some(),
            index: pin(regions.tli)?,
            filter: filter.and_then(|handle| pin(handle).ok()),
        })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.min);
        put_bytes(out, &self.max);
        for number in [self.bytes, self.pairs, self.tombstones, self.highest_seqno] {
            put_varint(out, number);
        }
        out.extend([u8::from(self.is_partitioned), u8::from(self.filter.is_some())]);
        for block in [self.index].iter().chain(&self.filter) {
            put_varint(out, *block.handle.offset());
            out.extend(block.handle.size().to_le_bytes());
            out.extend(block.sum.to_le_bytes());
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (min, max) = (reader.bytes()?.to_vec(), reader.bytes()?.to_vec());
        let (bytes, pairs) = (reader.varint()?, reader.varint()?);
        let (tombstones, highest_seqno) = (reader.varint()?, reader.varint()?);
        let (is_partitioned, has_filter) = (reader.u8()? != 0, reader.u8()? != 0);
        let mut block = || {
            let handle = BlockHandle::new(BlockOffset(reader.varint()?), reader.u32()?);
            Some(PinnedBlock { handle, sum: reader.u64()? })
        };
        let index = block()?;
        let filter = if has_filter { Some(block()?) } else { None };
        Some(Self {
            min,
            max,
            bytes,
            pairs,
            tombstones,
            highest_seqno,
            is_partitioned,
            index,
            filter,
        })
    }
}

impl PinnedBlock {
    pub(super) fn is(&self, block: &Block) -> bool {
        block.header.checksum.into_u128() as u64 == self.sum
    }
}

/// Whether each part of a table file passes its own checksum.
pub(super) fn is_well_formed(path: &Path, shared: &Shared) -> bool {
    let read = || {
        let regions = open(path, shared)?.regions;
        let last = regions.filter_tli.or(regions.filter).unwrap_or(regions.tli);
        let (mut reader, mut offset) = (BufReader::new(descriptors::open(path)?), 0);
        while offset <= *last.offset() {
            let block = Block::from_reader(&mut reader, CompressionType::None)?;
            offset += (Header::serialized_len() + block.size()) as u64;
        }
        Ok::<_, Error>(())
    };
    read().is_ok()
}

/// Returns when a table file was written, in nanoseconds.
pub(super) fn created_at(path: &Path, shared: &Shared) -> Option<u128> {
    Some(*open(path, shared).ok()?.metadata.created_at)
}

/// Returns the first key of a table file, if its first block is intact.
pub(super) fn first_key(path: &Path) -> Option<Slice> {
    let mut reader = BufReader::new(descriptors::open(path).ok()?);
    let block = Block::from_reader(&mut reader, CompressionType::None).ok()?;
    let data = (block.header.block_type == BlockType::Data).then(|| DataBlock::new(block))?;
    let first = data.iter().next()?;
    Some(materialize(&data.as_slice().clone().into(), &first).key.user_key)
}

fn open(path: &Path, shared: &Shared) -> lsm_tree::Result<Table> {
    if !contents_are_intact(path)? {
        return Err(Error::InvalidTrailer);
    }
    let cache = Arc::clone(&shared.cache);
    Table::recover(path.to_owned(), Checksum::from_raw(0), 0, 0, cache, None, false, false)
}

/// Verifies a file's table of contents. `lsm-tree` trusts it, so a flipped bit could cause an
/// unbounded allocation.
///
/// ```text
/// … │ contents │ "SFA!" 1 0 │ xxh3-128 of the contents │ their start u64, length u64
/// ```
fn contents_are_intact(path: &Path) -> std::io::Result<bool> {
    const TRAILER: usize = 38;
    const CONTENTS_MAX: u64 = 64 << 10;
    let mut file = descriptors::open(path)?;
    let len = file.metadata()?.len();
    let mut trailer = [0; TRAILER];
    let Some(end) = len.checked_sub(TRAILER as u64) else { return Ok(false) };
    file.seek(SeekFrom::Start(end))?;
    file.read_exact(&mut trailer)?;
    let word = |at: usize| {
        u64::from_le_bytes(trailer[at..][..8].try_into().expect("eight bytes were taken"))
    };
    let (start, contents_len) = (word(22), word(30));
    if start.checked_add(contents_len) != Some(end) || contents_len > CONTENTS_MAX {
        return Ok(false);
    }
    let mut contents = vec![0; contents_len as usize];
    file.seek(SeekFrom::Start(start))?;
    file.read_exact(&mut contents)?;
    Ok(trailer[..6] == *b"SFA!\x01\x00" && xxh3_128(&contents).to_le_bytes() == trailer[6..22])
}
