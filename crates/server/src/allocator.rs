//! The allocator, and how a node at rest gives memory back.
//!
//! mimalloc keeps freed memory for a second, in case it is needed again, and returns it to the system
//! afterwards. But it looks for what is due only when a thread frees a whole region of blocks, and on
//! a node that has come to rest nobody does: it would keep what its last flushes and compactions
//! needed. So whoever works last frees one more region when the second is over: the store's thread, the
//! one that reads ahead, and a worker behind a long reply.

use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// After this time freed memory can be given back: mimalloc's `purge_delay` and a little more.
pub(crate) const KEPT: Duration = Duration::from_millis(1_200);

/// So large a block has a region of its own.
pub(crate) const REGION_BYTES: usize = 8 << 20;

/// How often it takes a free: each returns what is due in a quarter of the address space in use.
const QUARTERS: usize = 4;

/// Does without transparent huge pages, as Redis does, unless the operator has told the allocator
/// otherwise. They save some processor time, but the kernel fills again every hole in them that was
/// given back, so a node would stay as large as it ever was.
pub(crate) fn avoid_huge_pages() {
    #[cfg(target_os = "linux")]
    if std::env::var_os("MIMALLOC_ALLOW_THP").is_none()
        && let Err(error) = rustix::thread::disable_transparent_huge_pages(true)
    {
        tracing::debug!(%error, "cannot disable transparent huge pages");
    }
}

/// Returns to the system what has been free for [`KEPT`].
pub(crate) fn give_back() {
    for _ in 0..QUARTERS {
        // Its pages are never touched, so this costs no memory.
        drop(std::hint::black_box(Vec::<u8>::with_capacity(REGION_BYTES)));
    }
}
