//! Tells gateways and peers that a long entry is making progress, so that their timeouts wait.

use crate::host::HasRouter;
use crate::router::LongEntry;
use quorate_base::{Millis, ShardId};
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;

/// Reports the progress of a long entry to the shard's gateways.
pub fn report_long_entry(worker: &mut Stack<impl HasRouter>, shard: ShardId) {
    let log = &worker.replicas.shards[shard].log;
    let Some((index, bytes)) = log.long_entry() else { return };
    let (now, leads) = (worker.cx.turn.now.mono, log.is_leader());
    let progress = &mut worker.router.shards[shard].long_entry;
    if index == progress.index {
        // No progress, perhaps because of a hung disk: let the timeouts run.
        return;
    }
    let is_due = now >= progress.at + REPORT_INTERVAL_MS;
    if is_due {
        *progress = LongEntry { index, at: now };
    }
    if bytes > VERY_LONG_BYTES {
        worker.cx.links.note_long_work(now);
    }
    // On a narrow link, the entry delays heartbeats.
    warn_of_silence(worker);
    if !is_due || !leads {
        return;
    }
    worker.router.shards[shard].gateway.goes_on(now);
    for node in worker.executor.gateways(shard).nodes() {
        worker.cx.links.post(node, Address::Shard(shard), &PeerMessage::GoesOn);
    }
}

/// Whether a shard is making progress with a long entry, which another leader would have to restart.
pub fn is_within_long_entry(worker: &Stack<impl HasRouter>, shard: ShardId) -> bool {
    worker.replicas.shards[shard].log.long_entry().is_some()
        && worker.cx.turn.now.mono
            < worker.router.shards[shard].long_entry.at + 4 * REPORT_INTERVAL_MS
}

fn warn_of_silence(worker: &mut Stack<impl HasRouter>) {
    let led = worker.replicas.shards.iter().filter(|local| local.log.is_leader());
    let led = led.map(|local| Address::Shard(local.id));
    worker.cx.links.warn_of_silence(worker.cx.turn.now.mono, led);
}

/// How often gateways are notified of a long entry's progress.
const REPORT_INTERVAL_MS: Millis = 500;

/// Storing a longer entry may take as long as a slow disk takes for a short one.
const VERY_LONG_BYTES: usize = 8 << 20;
