//! Decides whether a block's state hash may differ from that of a replica of release c345f54.
//!
//! That release keeps some tombstones beyond a checkpoint, and `SCAN` counts them. Its page may
//! therefore end earlier, at another cursor, and no other replica can reproduce it. The data is still
//! the same, unless the length of the page decides which commands execute.

use super::REPLIES_BYTES_MAX;
use super::executor::Usage;

/// How much longer that release's reply can be. It has no more keys, but may have a longer cursor.
const SLACK_BYTES: usize = 32;

/// Follows the execution of one block.
#[derive(Default)]
pub(super) struct ScanTracker {
    has_scan: bool,
    batch_scans: usize,
    /// A page of another length may have crossed a limit that ends a batch or rolls a transaction back.
    is_near_limit: bool,
}

impl ScanTracker {
    pub(super) fn begin_batch(&mut self) {
        self.batch_scans = 0;
    }

    /// Notes a request, the length of the batch's replies before it, and whether it is the last.
    pub(super) fn on_request(&mut self, usage: &Usage, earlier_bytes: usize, is_last: bool) {
        self.has_scan |= usage.scans > 0;
        self.batch_scans += usage.scans;
        let longest = earlier_bytes + usage.reply_bytes + (1 + self.batch_scans) * SLACK_BYTES;
        let affects_data = !is_last || usage.is_transaction && usage.scans > 0;
        self.is_near_limit |= self.batch_scans > 0 && longest >= REPLIES_BYTES_MAX && affects_data;
    }

    pub(super) fn may_differ_only_in_replies(&self) -> bool {
        self.has_scan && !self.is_near_limit
    }
}
