//! Decides when the state of replication is stored.

use crate::inbox::Inboxes;
use crate::redis_sync::trusted::Trusted;
use quorate_cluster::source_record::SourceRecord;
use std::time::{Duration, Instant};

/// The interval at which offsets alone are stored. In a cluster, that changes the map.
const OFFSETS_PAUSE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Recorder {
    stored: Option<(SourceRecord, Instant)>,
}

impl Recorder {
    pub(super) fn update(&mut self, inboxes: &Inboxes, record: SourceRecord) -> Result<(), String> {
        let essence = |it: &SourceRecord| {
            (
                it.missing.is_empty(),
                it.is_partial,
                it.sync_began,
                it.links.iter().all(|link| link.is_up),
            )
        };
        let is_due = |(stored, at): &(SourceRecord, Instant)| {
            essence(stored) != essence(&record)
                || *stored != record && at.elapsed() >= OFFSETS_PAUSE
        };
        if self.stored.as_ref().is_none_or(is_due) {
            // A failed write may still take effect.
            self.stored = None;
            Trusted::connect(inboxes)?.ask(&[&b"REPLCONF"[..], b"RECORD", &record.encode()])?;
            self.stored = Some((record, Instant::now()));
        }
        Ok(())
    }
}
