//! The thread that reads journal entries for lagging followers.

use crate::inbox::{Inboxes, Input};
use quorate_node::JournalRead;
use quorate_storage::journal::{Extent, FileDisk};
use std::sync::mpsc::Receiver;

/// A worker's request, and where its entries are. Each worker bounds its requests in flight.
pub(crate) type Located = (JournalRead, Option<Extent>);

/// Answers requests until the journal thread ends.
pub(crate) fn run(requests: &Receiver<Located>, disk: &FileDisk, inboxes: &Inboxes) {
    for (read, extent) in requests {
        let entries = extent.and_then(|extent| extent.read(disk));
        if extent.is_some() && entries.is_none() {
            tracing::warn!(
                shard = read.shard,
                node = read.peer,
                "journal entries for a lagging replica were trimmed meanwhile or are unreadable"
            );
        }
        inboxes.send(read.worker, Input::JournalRead(read, entries.unwrap_or_default()));
    }
}
