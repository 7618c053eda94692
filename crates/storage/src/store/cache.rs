//! Emptying the block cache, which `lsm-tree` has no call for.
//!
//! Its cache counts a block by the length in its header. So *ballast*, blocks that claim a length and
//! hold nothing, pushes out all others; then the ballast claims no length any more.

use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, BlockOffset};
use lsm_tree::{Cache, Checksum, Slice};

/// The tree and the table that ballast belongs to. Those of real blocks are counted up from 0.
const BALLAST_OWNER: (u64, u64) = (u64::MAX, u64::MAX);

/// So many blocks of ballast fill the cache. It has a part for each few cores, and a block must fit one.
const FILLING: u64 = 1024;

/// How many are pushed through it: blocks that were used often outlast a few fillings.
const BALLAST_BLOCKS: u64 = 4 * FILLING;

/// Drops the blocks that `cache` holds. Others may use it meanwhile.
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
        // Only what is used a second time displaces what came first.
        insert(number, block_bytes);
        insert(number, block_bytes);
    }
    (0..BALLAST_BLOCKS).filter(|&number| is_cached(number)).for_each(|number| insert(number, 0));
}
