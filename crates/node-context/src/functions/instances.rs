//! The instances of a library: its functions, with the top-level variables that calls have left behind.
//!
//! Variables cannot be rolled back, and an execution on a read set may be discarded long after its run.
//! So each such execution borrows an instance, which is used again only if the execution has committed.

use quorate_protocol::ids::WorkerId;
use quorate_script::Registered;
use std::collections::VecDeque;

/// A library's instances for executions on read sets, per worker.
/// At the bound: the one that has been borrowed longest is dropped.
const BORROWED_MAX: usize = 8;

/// Identifies an execution on a read set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExecutionId {
    pub(crate) worker: WorkerId,
    pub(crate) number: u64,
}

type Instance = Vec<Registered>;

#[derive(Debug, Default)]
pub struct Instances {
    /// The one for calls on the worker's own data.
    local: Option<Instance>,
    idle: Vec<Instance>,
    borrowed: VecDeque<(ExecutionId, Instance)>,
}

impl Instances {
    /// Returns the instance for a call within `execution`, or on the worker's own data.
    pub fn get<E>(
        &mut self,
        execution: Option<ExecutionId>,
        create: impl FnOnce() -> Result<Instance, E>,
    ) -> Result<&Instance, E> {
        let Some(id) = execution else {
            let instance = self.local.take().map_or_else(create, Ok)?;
            return Ok(self.local.insert(instance));
        };
        let instance = self.take(id).or_else(|| self.idle.pop()).map_or_else(create, Ok)?;
        self.borrowed.truncate(BORROWED_MAX - 1);
        self.borrowed.push_front((id, instance));
        Ok(&self.borrowed[0].1)
    }

    pub fn commit(&mut self, id: ExecutionId) {
        let instance = self.take(id);
        self.idle.extend(instance);
    }

    pub fn discard(&mut self, id: ExecutionId) {
        self.take(id);
    }

    fn take(&mut self, id: ExecutionId) -> Option<Instance> {
        let at = self.borrowed.iter().position(|(borrower, _)| *borrower == id)?;
        self.borrowed.remove(at).map(|(_, instance)| instance)
    }
}
