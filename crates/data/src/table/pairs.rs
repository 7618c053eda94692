//! A read-only table in memory.

use super::{Checkpoint, Pair, Table, TableError, Visit};
use crate::keyspace::flush::{RECORD, split_key};
use quorate_base::Index;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

/// The table of a scratch keyspace.
#[derive(Clone)]
pub struct PairTable {
    pairs: Arc<BTreeMap<Vec<u8>, Vec<u8>>>,
    applied: Index,
}

impl PairTable {
    pub(crate) fn new(pairs: &[Pair]) -> Self {
        Self::at(0, pairs.iter().cloned())
    }

    /// Creates a table whose checkpoint is `applied`.
    pub fn at(applied: Index, pairs: impl Iterator<Item = Pair>) -> Self {
        Self { pairs: Arc::new(pairs.collect()), applied }
    }
}

impl Table for PairTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        Ok(self.pairs.get(key).cloned())
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        let mut pairs = self.pairs.range::<[u8], _>((Included(from), Unbounded));
        pairs.all(|(key, value)| to.is_none_or(|to| &key[..] < to) && visit(key, Some(value)));
        Ok(())
    }

    fn mark(&self) -> Checkpoint {
        let records =
            self.pairs.keys().filter(|key| matches!(split_key(key), Some((_, RECORD, _))));
        Checkpoint { keys: records.count() as u64, applied: self.applied, ..Checkpoint::default() }
    }

    fn snapshot(&self) -> Box<dyn Table> {
        Box::new(self.clone())
    }
}
