//! The store's implementation of [`Table`].

use super::ReadError;
use super::cursor::Order;
use super::snapshot::{Extent, Published, Snapshot};
use quorate_data::table::{Checkpoint, KeyRange, Table, TableError, Visit, VisitHead};
use std::sync::Arc;

/// A reader of one shard.
pub(super) enum Reader {
    /// Always reads the newest snapshot.
    Newest(Published),
    Pinned(Arc<Snapshot>),
}

impl Table for Reader {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        Ok(self.current().get(key, Extent::Whole)?.map(|(value, _)| value))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        self.scan_whole(from, to, Order::Ascending, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        self.scan_whole(from, to, Order::Descending, visit)
    }

    fn get_head(&self, key: &[u8]) -> Result<Option<(Vec<u8>, usize)>, TableError> {
        Ok(self.current().get(key, Extent::Head)?)
    }

    fn get_part(&self, key: &[u8], bytes: std::ops::Range<usize>) -> Result<Vec<u8>, TableError> {
        Ok(self.current().get(key, Extent::Part(bytes.start, bytes.end))?.unwrap_or_default().0)
    }

    fn scan_heads(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut VisitHead<'_>,
    ) -> Result<(), TableError> {
        Ok(self.current().scan(from, to, Order::Ascending, Extent::Head, visit)?)
    }

    fn surviving_pairs(&self, range: &KeyRange, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.current().surviving_pairs(range, visit);
    }

    fn may_contain(&self, key: &[u8]) -> bool {
        self.current().may_contain(key)
    }

    fn bytes(&self) -> u64 {
        self.current().bytes()
    }

    fn bytes_below(&self, key: &[u8], end: &[u8]) -> u64 {
        self.current().files().map_or(0, |files| files.bytes_below(key, end))
    }

    fn mark(&self) -> Checkpoint {
        self.current().mark
    }

    fn snapshot(&self) -> Box<dyn Table> {
        Box::new(Self::Pinned(self.current()))
    }
}

impl Reader {
    fn scan_whole(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        Ok(self.current().scan(from, to, order, Extent::Whole, &mut |key, value| {
            visit(key, value.map(|(value, _)| value))
        })?)
    }

    fn current(&self) -> Arc<Snapshot> {
        match self {
            Self::Newest(published) => {
                Arc::clone(&published.read().expect("no holder of this lock panics"))
            }
            Self::Pinned(snapshot) => Arc::clone(snapshot),
        }
    }
}

impl From<ReadError> for TableError {
    fn from(error: ReadError) -> Self {
        error.for_table().expect("the error of a snapshot's read names table keys")
    }
}
