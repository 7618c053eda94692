//! What a worker does when its disk is full or behind.

use quorate_base::limits::COMMAND_BYTES_MAX;
use quorate_node_admin::layers::WorkerState;
use quorate_node_control::handlers::scheduler;
use quorate_node_executor::writable::RESERVE_COMMAND_BYTES_MAX;
use quorate_node_replica::handlers::maintainer;

/// Enters or leaves disk-full mode, in which commands that free space may log only a little,
/// and reads log nothing.
pub(crate) fn on_disk_full(worker: &mut WorkerState, full: bool) {
    worker.cx.disk.is_full = full;
    // Only on the transition: if all disks are full, leadership would otherwise circulate
    // forever.
    if full && worker.cx.topology.in_cluster() {
        scheduler(worker).lead_nothing();
    }
    worker.cx.settings.records_counts = !full;
    worker.cx.settings.command_bytes_max =
        if full { RESERVE_COMMAND_BYTES_MAX } else { COMMAND_BYTES_MAX };
    // Throttled writes are now rejected.
    worker.sessions.clients.release_held();
    maintainer(worker).flush_more();
}

/// Holds or releases writes while the tables catch up with the journal. Nothing that a flush
/// needs is held.
pub(crate) fn on_throttled(worker: &mut WorkerState, on: bool) {
    worker.cx.disk.throttled = on && !worker.cx.stopping;
    worker.sessions.clients.release_held();
}
