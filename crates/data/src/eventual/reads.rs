//! Reads that the replicas of an eventual cache report to each other, so that eviction counts them all.

use crate::keyspace::Keyspace;
use crate::place::place_hash;
use crate::value::gap::Depth;
use std::collections::BTreeMap;

/// Bytes of key names in one report of a replica's reads.
/// At the bound: reads of further keys count only locally until the next report.
const READS_BYTES_MAX: usize = 256 << 10;

/// Keys of one report that are looked up in the table.
/// At the bound: further reads count only for keys in memory.
const READS_LOADS_MAX: usize = 256;

/// Keys, and how often each was read.
pub type Reads = Vec<(Vec<u8>, u8)>;

/// The reads since the last report.
#[derive(Debug, Default)]
pub(crate) struct ReadLog {
    by_place: BTreeMap<u64, (Vec<u8>, u8)>,
    bytes: usize,
}

impl ReadLog {
    #[inline(never)]
    pub(crate) fn record(&mut self, place: u64, key: &[u8]) {
        if let Some((_, count)) = self.by_place.get_mut(&place) {
            *count = count.saturating_add(1);
        } else if self.bytes + key.len() <= READS_BYTES_MAX {
            self.bytes += key.len();
            self.by_place.insert(place, (key.to_vec(), 1));
        }
    }
}

impl Keyspace {
    /// Returns the reads since the last call, and sets whether further ones are recorded.
    pub fn take_reads(&mut self, records: bool) -> Reads {
        let log = std::mem::replace(&mut self.reads, records.then(ReadLog::default));
        log.into_iter().flat_map(|log| log.by_place.into_values()).collect()
    }

    /// Counts the reads of another replica as uses of the keys here, and requests the unloaded ones.
    pub fn apply_reads(&mut self, reads: &Reads) {
        let (now, mut loads) = (self.recorder.now(), 0);
        for (key, count) in reads {
            let place = place_hash(self.index.seed(), key);
            // Keys that only the table has are evicted first.
            if loads < READS_LOADS_MAX
                && let Some(gap) = self.gap(place, key, Depth::Head)
            {
                loads += 1;
                self.request(place, key, gap);
            }
            if let Some(entry) = self.index.get_mut(place, key).filter(|it| !it.is_tomb()) {
                let used = (0..*count).fold(entry.accessed(), |used, _| self.uses.used(now, used));
                entry.set_accessed(used);
            }
        }
    }
}
