//! Corrects the number of keys after a repair that had to skip changes (`repair.rs`).
//!
//! Such a repair leaves a number that may be too high, but is never too low: a shard without keys
//! clears its table. The excess stays constant, so counting a snapshot in the background yields it.

use crate::keyspace::Keyspace;
use crate::keyspace::flush::{RECORD, RECOUNT_KEY, REQUESTS_KEY, split_key};
use crate::keyspace::loading::STEP_PAIRS;
use crate::table::{Table, TableError, TableOp};

/// How far a shard's number of keys can be trusted.
#[derive(Debug, Default)]
pub(super) enum KeyCount {
    #[default]
    Exact,
    TooHigh(Option<Recount>),
    /// It is exact, but the table does not say so yet.
    Corrected,
}

/// A count in progress.
pub(super) struct Recount {
    table: Box<dyn Table>,
    /// The keys before this one are counted.
    from: Vec<u8>,
    keys: u64,
}

impl std::fmt::Debug for Recount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recount").field("keys", &self.keys).finish_non_exhaustive()
    }
}

impl KeyCount {
    /// A clear leaves only keys that are counted.
    pub(super) fn on_clear(&mut self) {
        if matches!(self, Self::TooHigh(_)) {
            *self = Self::Corrected;
        }
    }

    pub(super) fn flush(&mut self, ops: &mut Vec<TableOp>) {
        match self {
            Self::Exact => {}
            Self::TooHigh(_) => ops.push(TableOp::Put(RECOUNT_KEY.to_vec(), vec![1])),
            Self::Corrected => {
                ops.push(TableOp::Delete(RECOUNT_KEY.to_vec()));
                *self = Self::Exact;
            }
        }
    }
}

impl Keyspace {
    /// Returns the table key at which [`Keyspace::recount_some`] resumes, if the keys must be counted.
    pub fn recounts_from(&self) -> Option<Vec<u8>> {
        let KeyCount::TooHigh(recount) = &self.eventual()?.count else { return None };
        Some(recount.as_ref().map_or(Vec::new(), |it| it.from.clone()))
    }

    /// Counts some more keys, none from the table key `until` on. After an error it starts again.
    pub fn recount_some(&mut self, until: Option<&[u8]>) -> Result<(), TableError> {
        let Some(eventual) = &mut self.eventual else { return Ok(()) };
        let KeyCount::TooHigh(running) = &mut eventual.count else { return Ok(()) };
        let begin = || Recount { table: self.table.snapshot(), from: Vec::new(), keys: 0 };
        let Recount { table, from, mut keys } = running.take().unwrap_or_else(begin);
        let (mut next, mut pairs) = (None, 0);
        table.scan_heads(&from, Some(REQUESTS_KEY), &mut |key, value| {
            if pairs == STEP_PAIRS || until.is_some_and(|until| key >= until) {
                next = Some(key.to_vec());
                return false;
            }
            pairs += 1;
            keys += u64::from(value.is_some() && matches!(split_key(key), Some((_, RECORD, _))));
            true
        })?;
        if let Some(from) = next {
            *running = Some(Recount { table, from, keys });
            return Ok(());
        }
        let exact = (self.keys + keys).checked_sub(table.mark().keys);
        eventual.count = KeyCount::Corrected;
        self.keys = exact.ok_or_else(|| self.fail("the key count"))?;
        Ok(())
    }

    pub(super) fn load_count(&self) -> Result<KeyCount, TableError> {
        Ok(self.table.get(RECOUNT_KEY)?.map_or(KeyCount::Exact, |_| KeyCount::TooHigh(None)))
    }
}
