//! The history of client operations.
//!
//! Calls and returns are numbered as they are recorded, so that events in the same microsecond keep
//! their order. Timestamps are kept too, for the model of expiry.

use std::collections::BTreeMap;

/// Identifies an operation of a [`History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId(usize);

/// How an operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It took effect, according to its reply or a later outcome query.
    Answered,
    /// It may take effect at any moment after its call, or never.
    Unknown,
    /// It never takes effect.
    Refused,
}

/// One operation of one client on one key.
#[derive(Clone, Debug)]
pub struct Operation<O, R> {
    /// The calling client.
    pub client: usize,
    /// The request.
    pub op: O,
    /// The position of the call among all events of the history.
    pub called: u64,
    /// The time of the call in µs.
    pub call_us: u64,
    /// The position of the return; `u64::MAX` if the operation never returned.
    pub returned: u64,
    /// The time of the return in µs; `u64::MAX` if the operation never returned.
    pub return_us: u64,
    /// The result, if known.
    pub result: Option<R>,
    /// How it ended.
    pub fate: Fate,
}

impl<O, R> Operation<O, R> {
    /// An operation that has not returned.
    pub fn open(client: usize, op: O, called: u64, call_us: u64) -> Self {
        Self {
            client,
            op,
            called,
            call_us,
            returned: u64::MAX,
            return_us: u64::MAX,
            result: None,
            fate: Fate::Unknown,
        }
    }

    /// Whether this operation must take effect before `other`, by real time or pipeline order.
    pub fn precedes(&self, other: &Self) -> bool {
        self.returned < other.called || self.is_ahead_of(other)
    }

    /// Whether one client sent this operation before `other` and also got its result first. A
    /// result from an outcome query arrives after the rest of its pipeline.
    pub fn is_ahead_of(&self, other: &Self) -> bool {
        self.client == other.client
            && self.called < other.called
            && self.returned < other.returned
            && other.returned != u64::MAX
    }
}

/// All operations of a run, by key.
#[derive(Clone, Debug)]
pub struct History<K, O, R> {
    operations: Vec<(K, Operation<O, R>)>,
    events: u64,
}

impl<K, O, R> Default for History<K, O, R> {
    fn default() -> Self {
        Self { operations: Vec::new(), events: 0 }
    }
}

impl<K: Ord + Clone, O, R> History<K, O, R> {
    /// Records that `client` calls `op` on `key`. The outcome is initially unknown.
    pub fn call(&mut self, client: usize, key: K, op: O, now_us: u64) -> OperationId {
        let called = self.next_event();
        self.operations.push((key, Operation::open(client, op, called, now_us)));
        OperationId(self.operations.len() - 1)
    }

    /// Records that an operation has taken effect, with its result if known.
    pub fn answered(&mut self, id: OperationId, result: Option<R>, now_us: u64) {
        let returned = self.next_event();
        let operation = self.operation_mut(id);
        assert_eq!(operation.fate, Fate::Unknown, "an operation ends once");
        operation.fate = Fate::Answered;
        operation.result = result;
        operation.returned = returned;
        operation.return_us = now_us;
    }

    /// Records that an operation was not executed and never will be.
    pub fn refused(&mut self, id: OperationId) {
        let operation = self.operation_mut(id);
        assert_eq!(operation.fate, Fate::Unknown, "an operation ends once");
        operation.fate = Fate::Refused;
    }

    /// Returns the operation with this id.
    pub fn operation(&self, id: OperationId) -> &Operation<O, R> {
        &self.operations[id.0].1
    }

    /// Counts the operations with this fate.
    pub fn count(&self, fate: Fate) -> u64 {
        self.operations.iter().filter(|(_, operation)| operation.fate == fate).count() as u64
    }

    /// Returns the operations of each key, in call order.
    pub fn by_key(&self) -> BTreeMap<K, Vec<Operation<O, R>>>
    where
        O: Clone,
        R: Clone,
    {
        let mut keys: BTreeMap<K, Vec<_>> = BTreeMap::new();
        for (key, operation) in &self.operations {
            keys.entry(key.clone()).or_default().push(operation.clone());
        }
        keys
    }

    fn operation_mut(&mut self, id: OperationId) -> &mut Operation<O, R> {
        &mut self.operations[id.0].1
    }

    fn next_event(&mut self) -> u64 {
        self.events += 1;
        self.events
    }
}
