//! An opaque byte string that the node stores with a shard, inaccessible to data commands. Like
//! other shard state it is logged, replayed, flushed and included in snapshots.
//!
//! ```text
//! table record   index u64 of the entry that changed it last │ bytes
//! ```

use crate::keyspace::Keyspace;
use crate::keyspace::flush::METADATA_KEY;
use crate::table::{TableError, TableOp};
use quorate_base::Index;

#[derive(Debug, Default)]
pub(crate) struct Metadata {
    index: Index,
    bytes: Vec<u8>,
    /// Changed since the last flush.
    changed: bool,
}

impl Keyspace {
    /// Returns the log index of the last change (0 if none) and the metadata.
    pub fn metadata(&self) -> (Index, &[u8]) {
        (self.metadata.index, &self.metadata.bytes)
    }

    /// Replaces and logs the metadata.
    pub fn set_metadata(&mut self, bytes: &[u8]) {
        self.recorder.keep(bytes);
        self.place_metadata(bytes);
    }

    pub(crate) fn place_metadata(&mut self, bytes: &[u8]) {
        self.metadata =
            Metadata { index: self.recorder.index(), bytes: bytes.to_vec(), changed: true };
    }

    /// Loads the metadata from the table. Call it once, before any replay.
    pub fn load_metadata(&mut self) -> Result<(), TableError> {
        let Some(record) = self.table.get(METADATA_KEY)? else { return Ok(()) };
        let Some((index, bytes)) = record.split_first_chunk::<8>() else {
            return Err(self.fail("the shard metadata"));
        };
        let (index, bytes) = (Index::from_le_bytes(*index), bytes.to_vec());
        self.metadata = Metadata { index, bytes, changed: false };
        Ok(())
    }

    /// Returns the table write, if the metadata has changed or the table is being cleared.
    pub(crate) fn flush_metadata(&mut self, cleared: bool) -> Option<TableOp> {
        let metadata = &mut self.metadata;
        let wanted = std::mem::take(&mut metadata.changed) || cleared && metadata.index > 0;
        let record = || [&metadata.index.to_le_bytes()[..], &metadata.bytes].concat();
        wanted.then(|| TableOp::Put(METADATA_KEY.to_vec(), record()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MemoryTable;

    #[test]
    fn it_survives_replay_flush_and_clear() {
        let table = MemoryTable::default();
        let fresh = || Keyspace::new(0, 1, Box::new(table.clone()));
        let mut keyspace = fresh();
        assert_eq!(keyspace.metadata(), (0, &b""[..]));
        keyspace.begin_batch(3, 1_000);
        keyspace.set_metadata(b"this");
        assert_eq!(keyspace.metadata(), (3, &b"this"[..]));
        let batch = keyspace.take_batch();
        let mut follower = fresh();
        follower.replay(3, &batch).unwrap();
        assert_eq!(follower.metadata(), keyspace.metadata());
        assert_eq!(follower.keys(), 0);
        for index in 3..6 {
            // Once with a change, once without, once after everything was dropped.
            if index == 5 {
                keyspace.begin_batch(index, 1_000);
                keyspace.clear();
                drop(keyspace.take_batch());
            }
            let flush = keyspace.flush_now(index, 1);
            table.apply(&flush);
            keyspace.flushed(flush.mark);
            let mut restarted = fresh();
            restarted.load_metadata().unwrap();
            assert_eq!(restarted.metadata(), (3, &b"this"[..]), "after the flush at {index}");
        }
    }
}
