//! After a run its nodes start again and are backed up while clients move amounts between shards. One of
//! the cuts is restored.
//!
//! This comes when all else is judged, since an archiver's messages would change what a seed does. The
//! load `backups` has one among the faults.

use super::{What, World};
use crate::load::{self, FinalView};
use crate::machine::End;
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_log::raft::RETAINED_BYTES_MAX;
use quorate_node::config::{LOAD_PAIRS, LONG_BYTES};

/// One of so many cuts is restored.
const CUTS: u64 = 3;

/// They are made within this time when nothing is wrong.
const BACKUP_MAX: Micros = 60 * SECOND;

/// All clients have noticed after so long that their nodes are gone.
const NOTICED: Micros = 100 * MILLISECOND;

impl World {
    /// See the module. If time has no part in what the last reads gave, the backup must give the same.
    pub(crate) fn restore_backup(&mut self, is_timeless: bool) {
        let Some(view) = self.clients.final_view().filter(|_| self.violation.is_none()) else {
            return;
        };
        let mut left = if is_timeless { view.answers.clone() } else { Vec::new() };
        if self.shape.eventual.is_some() && self.mishaps().clocks_differ {
            // A key stays until it has expired by all clocks, and each shows it by its own.
            left.retain(|(request, _)| !load::eventual::reads_lease(request));
        }
        // With a few pairs or bytes at a time, or logs that keep next to nothing, a backup takes minutes.
        self.shape.knobs.retained_bytes = RETAINED_BYTES_MAX;
        self.shape.knobs.load_pairs = LOAD_PAIRS;
        self.shape.knobs.long_bytes = LONG_BYTES;
        // What these processes came by is counted already.
        let reached = std::mem::take(&mut self.reached);
        (0..self.shape.nodes).for_each(|node| self.stop(node, End::Killed, 0));
        self.reached = reached;
        self.run_until(self.now + NOTICED);

        self.clients.load = load::backup_after(self.clients.len(), left);
        (self.clients.stopping, self.clients.are_backing_up) = (false, true);
        for client in 0..self.clients.len() {
            self.queue.push(self.now + 1, What::Look { client, look: 0 });
        }
        let end = self.now + BACKUP_MAX;
        while self.clients.load.tally().keys < CUTS && self.clients.load.violation().is_none() {
            if self.violation.is_some() {
                return;
            } else if self.now >= end {
                return self.violate(format!(
                    "liveness: no backup within {} s though nothing is wrong{}",
                    BACKUP_MAX / SECOND,
                    self.troubles()
                ));
            }
            self.run_until(self.now + 50 * MILLISECOND);
        }
        match self.clients.load.finish(&FinalView::default()) {
            Ok(()) => *self.happened.entry("backups restored after the run").or_default() += 1,
            Err(violation) => self.violate(violation.to_string()),
        }
    }
}
