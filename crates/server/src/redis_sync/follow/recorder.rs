//! Decides when the state of replication is stored.

use crate::inbox::Inboxes;
use crate::redis_sync::target::setting;
use crate::redis_sync::trusted::Trusted;
use quorate_cluster::source_record::SourceRecord;
use std::time::{Duration, Instant};

/// The interval at which a cluster stores offsets alone. That changes its map, and all nodes have the reports.
const CLUSTER_PAUSE: Duration = Duration::from_secs(10);

/// A standalone node pauses for this many times the duration of a write.
const STANDALONE_PAUSE: u32 = 10;

/// Forgets everything after a failure, since that write may still take effect.
#[derive(Default)]
pub(super) struct Recorder(Option<Stored>);

struct Stored {
    node: Trusted,
    record: SourceRecord,
    offsets_due: Instant,
}

impl Recorder {
    pub(super) fn update(&mut self, inboxes: &Inboxes, record: SourceRecord) -> Result<(), String> {
        let essence = |it: &SourceRecord| {
            (
                it.missing.is_empty(),
                it.is_partial,
                it.sync_began,
                it.position.clone(),
                it.replicas.clone(),
                it.links.iter().all(|link| link.is_up),
                Vec::from_iter(it.links.iter().map(|link| link.id.clone())),
            )
        };
        let begun = Instant::now();
        if self.0.as_ref().is_some_and(|it| {
            it.record == record || essence(&it.record) == essence(&record) && begun < it.offsets_due
        }) {
            return Ok(());
        }
        let mut node = self.0.take().map_or_else(|| Trusted::connect(inboxes), |it| Ok(it.node))?;
        node.ask(&[&b"REPLCONF"[..], b"RECORD", &record.encode()])?;
        let took = begun.elapsed();
        let pause = if setting(&mut node, "cluster-enabled")? == "yes" {
            CLUSTER_PAUSE
        } else {
            CLUSTER_PAUSE.min(STANDALONE_PAUSE * took)
        };
        self.0 = Some(Stored { node, record, offsets_due: begun + pause });
        Ok(())
    }
}
