//! The journal's part of a wipe: begin a zeroed segment, have the shards that pin older ones flushed and
//! persisted, and remove those segments. Appends continue meanwhile.

use super::{JournalDriver, Notice};
use crate::{MILLISECOND, Micros};
use quorate_node::Wipe;
use quorate_storage::journal::{Disk, Journal, JournalError};

/// The interval between a wipe's requests for flushes, which a busy shard may skip.
const RETRY: Micros = 200 * MILLISECOND;

#[derive(Clone, Copy, Debug)]
pub(super) struct Wiping {
    wipe: Wipe,
    has_begun: bool,
    due_at: Micros,
}

impl Wiping {
    pub(super) fn new(wipe: Wipe) -> Self {
        Self { wipe, has_begun: false, due_at: 0 }
    }
}

impl<W> JournalDriver<W> {
    pub(super) fn wipe_due_at(&self) -> Micros {
        self.wiping.map_or(Micros::MAX, |wiping| wiping.due_at)
    }

    pub(super) fn advance_wipe<D: Disk>(
        &mut self,
        now: Micros,
        journal: &mut Journal<D>,
        notices: &mut Vec<Notice<W>>,
    ) -> Result<(), JournalError> {
        let Some(wiping) = self.wiping.as_mut().filter(|it| now >= it.due_at) else {
            return Ok(());
        };
        wiping.due_at = now + RETRY;
        wiping.has_begun = wiping.has_begun || journal.begin_wipe()?;
        if !wiping.has_begun {
            return Ok(());
        }
        self.needs_trim = true;
        self.trim(journal)?;
        match self.wiping.take_if(|_| journal.is_wiped()) {
            Some(done) => notices.push(Notice::Wiped(done.wipe)),
            None => notices.extend(journal.wipe_pins().into_iter().map(Notice::FlushWanted)),
        }
        Ok(())
    }
}
