//! Orders `SHUTDOWN SAVE` and the node's stop: no stop begins during its save, and one follows it.

use std::sync::Arc;
use tokio::sync::{Notify, OwnedRwLockReadGuard, RwLock};

/// Shared by the workers and the thread that stops the node.
#[derive(Clone, Default)]
pub(crate) struct StopGate(Arc<RwLock<()>>);

/// Delays the stop, and requests it when dropped, even if the client has left.
pub(crate) struct LastSave {
    _delay: OwnedRwLockReadGuard<()>,
    stop: Arc<Notify>,
}

impl StopGate {
    /// Returns `None` if the node is already stopping.
    pub(crate) fn begin_save(&self, stop: &Arc<Notify>) -> Option<LastSave> {
        let delay = Arc::clone(&self.0).try_read_owned().ok()?;
        Some(LastSave { _delay: delay, stop: Arc::clone(stop) })
    }

    /// Waits for the saves that have begun, and refuses all later ones.
    pub(crate) fn close(&self) {
        if self.0.try_write().is_err() {
            tracing::info!("the stop waits for the file of SHUTDOWN SAVE");
        }
        std::mem::forget(self.0.blocking_write());
    }
}

impl Drop for LastSave {
    fn drop(&mut self) {
        self.stop.notify_one();
    }
}
