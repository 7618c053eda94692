//! After a run, restarts the nodes and backs them up during cross-shard transfers, then restores
//! one consistent cut.
//!
//! This follows all other checks, because an archiver's messages would change the run. The
//! `backups` load covers archiving during faults.

use super::{What, World};
use crate::load::{self, FinalView};
use crate::machine::End;
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_cluster::config::{LOAD_PAIRS, LONG_BYTES};
use quorate_log::raft::RETAINED_BYTES_MAX;

/// The number of cuts to choose from.
const CUTS: u64 = 3;

/// The deadline for those cuts in a healthy cluster.
const BACKUP_MAX: Micros = 60 * SECOND;

/// The time for all clients to notice the restart.
const NOTICED: Micros = 100 * MILLISECOND;

impl World {
    /// Makes, restores and checks a backup. If `is_timeless`, the final reads do not depend on the
    /// time, and the backup must reproduce them.
    pub(crate) fn restore_backup(&mut self, is_timeless: bool) {
        let Some(view) = self.clients.final_view().filter(|_| self.violation.is_none()) else {
            return;
        };
        let mut left = if is_timeless { view.answers.clone() } else { Vec::new() };
        if self.shape.eventual.is_some() && self.mishaps().clocks_differ {
            // A key is kept until it has expired by all clocks, but each node hides it by its own.
            left.retain(|(request, _)| !load::eventual::reads_lease(request));
        }
        // With tiny pieces or log retention, a backup would take minutes.
        self.shape.knobs.retained_bytes = RETAINED_BYTES_MAX;
        self.shape.knobs.load_pairs = LOAD_PAIRS;
        self.shape.knobs.long_bytes = LONG_BYTES;
        // The rare paths of these processes are already counted.
        let reached = std::mem::take(&mut self.reached);
        (0..self.shape.nodes).for_each(|node| self.stop(node, End::Killed, 0));
        self.reached = reached;
        self.run_until(self.now + NOTICED);

        self.clients.load = load::backup_after(self.clients.len(), left);
        (self.clients.stopping, self.clients.are_backing_up) = (false, true);
        for client in 0..self.clients.len() {
            self.queue.push(self.now + 1, What::Wake { client, wake: 0 });
        }
        let end = self.now + BACKUP_MAX;
        while self.clients.load.tally().keys < CUTS && self.clients.load.violation().is_none() {
            if self.violation.is_some() {
                return;
            } else if self.now >= end {
                return self.violate(format!(
                    "liveness: no backup completed within {} s after the faults ended{}",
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
