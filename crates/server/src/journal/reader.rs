//! The thread that reads journal entries for lagging followers.

use crate::inbox::{Inboxes, Input};
use quorate_node::JournalRead;
use quorate_storage::journal::{FileDisk, ReadPlan};
use std::sync::mpsc::Receiver;

/// A worker's request, and where its entries are. Each worker bounds its requests in flight.
pub(crate) type Located = (JournalRead, Option<ReadPlan>);

/// Answers requests until the journal thread ends.
pub(crate) fn run(requests: &Receiver<Located>, disk: &FileDisk, inboxes: &Inboxes) {
    for (read, plan) in requests {
        let entries = plan.as_ref().and_then(|plan| plan.read(disk));
        if plan.is_some() && entries.is_none() {
            tracing::warn!(
                shard = read.shard,
                node = read.peer,
                "journal entries for a lagging replica were trimmed meanwhile or are unreadable"
            );
        }
        inboxes.send(read.worker, Input::JournalRead(read, entries.unwrap_or_default()));
    }
}
