//! The state of the executor layer.

use crate::clients::job::Jobs;
use crate::script::Scripts;
use crate::worker::atomic_unit::AtomicUnit;

/// The commands that a worker is executing, or that wait for shards, keys or data.
#[derive(Default)]
pub(crate) struct Executor {
    pub(crate) jobs: Jobs,
    pub(crate) scripts: Scripts,
    pub(crate) unit: AtomicUnit,
}
