//! Empties the block cache, for which `lsm-tree` has no API.
//!
//! The cache weighs a block by the length in its header. So *ballast*, empty blocks with a fake
//! length, evicts all real blocks. The ballast is then replaced with zero-length blocks.

use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, BlockOffset};
use lsm_tree::{Cache, Checksum, Slice};

/// The tree and table ids of ballast. Real ids count up from 0.
const BALLAST_OWNER: (u64, u64) = (u64::MAX, u64::MAX);

/// This many ballast blocks fill the cache. It is sharded by core count, and a block must fit one
/// cache shard.
const FILLING: u64 = 1024;

/// The number of blocks inserted: hot blocks survive a few fillings.
const BALLAST_BLOCKS: u64 = 4 * FILLING;

/// Evicts all blocks from `cache`, which may be in concurrent use.
pub(super) fn empty(cache: &Cache) {
    let block_bytes = u32::try_from(cache.capacity() / FILLING).unwrap_or(u32::MAX);
    let insert = |number, bytes| {
        let header = Header {
            block_type: BlockType::Data,
            checksum: Checksum::from_raw(0),
            data_length: 0,
            uncompressed_length: bytes,
        };
        let block = Block { header, data: Slice::new(&[]) };
        cache.insert_block(BALLAST_OWNER.into(), BlockOffset(number), block);
    };
    let is_cached = |number| cache.get_block(BALLAST_OWNER.into(), BlockOffset(number)).is_some();
    for number in 0..BALLAST_BLOCKS {
        // Only a block that is accessed twice evicts older ones.
        insert(number, block_bytes);
        insert(number, block_bytes);
    }
    (0..BALLAST_BLOCKS).filter(|&number| is_cached(number)).for_each(|number| insert(number, 0));
}
