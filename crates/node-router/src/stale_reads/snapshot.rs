//! One shard's part of a bounded read over several (`node-session/src/pipeline/snapshot_reads.rs`).
//!
//! Each part comes with a period, on this node's clock, during which its reply was the leader's. The period
//! begins when this node has applied the newest change that the reply shows. It ends at the sending of the last
//! probe whose commit index the replica has applied. If all periods overlap, the parts are the cluster's state
//! at one moment. A transaction that was decided by then has locked or changed its keys in every such replica.

use super::CATCH_UP_MS;
use super::execution::{awaits_disk, execute};
use super::handler::StaleReader;
use crate::handlers::stale_reader;
use crate::host::RouterHost;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::staleness::Fallback;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::stale::StaleRead;
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_resp::Proto;
use std::collections::VecDeque;
use std::ops::Range;

/// Probes are as frequent as for this bound, because a changed key is read locally only after the next.
const PROBED_BOUND_MS: Millis = 300;

/// The commits of a shard whose times a node remembers.
/// At the bound: every other one is forgotten, and counts as late as the next.
const COMMIT_TIMES_MAX: usize = 256;

/// The first bytes of a part's answer. No RESP reply begins with them.
const SERVED: u8 = 0;
const FELL_BACK: u8 = 1;

/// When the local replica had applied each index, in microseconds; oldest first.
#[derive(Debug, Default)]
pub(super) struct CommitTimes(VecDeque<(Index, u64)>);

impl CommitTimes {
    pub(super) fn note(&mut self, applied: Index, now_us: u64) {
        match self.0.back() {
            Some(&(last, _)) if last == applied => return,
            Some(&(last, _)) if last > applied => self.0.clear(),
            _ => {}
        }
        if self.0.len() == COMMIT_TIMES_MAX {
            self.0 = self.0.iter().copied().skip(1).step_by(2).collect();
        }
        self.0.push_back((applied, now_us));
    }

    fn time_us(&self, index: Index) -> u64 {
        self.0.get(self.0.partition_point(|it| it.0 < index)).map_or(u64::MAX, |it| it.1)
    }
}

/// A part that waits for the end of the turn, or for its replica. A client has one per shard.
#[derive(Debug)]
pub(super) struct Part {
    origin: Origin,
    proto: Proto,
    read: StaleRead,
    since_us: u64,
}

impl Part {
    pub(super) fn deadline(&self) -> Millis {
        self.since_us / 1_000 + CATCH_UP_MS
    }

    fn is_retry(&self) -> bool {
        matches!(
            self.origin,
            Origin::InternalRequest {
                internal: InternalRequest::SnapshotPart { is_retry: true, .. },
                ..
            }
        )
    }
}

/// A replica's answer to a part.
#[derive(Debug)]
pub struct ServedPart {
    pub reply: Vec<u8>,
    /// When that was the leader's reply too.
    pub valid_us: Range<u64>,
    /// A probe takes so little time that a retry can wait for one.
    pub is_leader_near: bool,
}

impl ServedPart {
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![SERVED, self.is_leader_near.into()];
        put_varint(&mut out, self.valid_us.start);
        put_varint(&mut out, self.valid_us.end);
        out.extend(&self.reply);
        out
    }

    pub fn decode(answer: &[u8]) -> Result<Self, Fallback> {
        match *answer {
            [SERVED, near, ref rest @ ..] => {
                let mut reader = Reader::new(rest);
                let [from, until] =
                    [(); 2].map(|()| reader.varint().expect("this node has encoded it"));
                Ok(Self {
                    reply: reader.rest().to_vec(),
                    valid_us: from..until,
                    is_leader_near: near == 1,
                })
            }
            [FELL_BACK, reason] => Err(Fallback::ALL[usize::from(reason)]),
            // The gateway's error, which the leaders' path will repeat if it lasts.
            _ => Err(Fallback::Ineligible),
        }
    }
}

impl StaleReader<'_> {
    pub(super) fn admit_part(
        &mut self,
        shard: ShardId,
        origin: Origin,
        proto: Proto,
        read: StaleRead,
    ) {
        let (now, is_usable) = (self.turn.latest, self.is_usable(shard));
        let state = self.state(shard);
        if is_usable {
            state.freshness.want(now.mono, read.bound_ms.min(PROBED_BOUND_MS));
        }
        state.parts.push(Part { origin, proto, read, since_us: now.mono_us });
        self.shards.mark_ready(shard);
    }

    fn is_leader_near(&self, shard: ShardId) -> bool {
        let is_near = |node| {
            self.links.is_up(node)
                && self.links.round_trip_ms(node).is_some_and(|ms| 3 * ms < CATCH_UP_MS)
        };
        self.shards.leader_of(shard).is_some_and(|node| node == self.links.node || is_near(node))
    }
}

/// Answers the parts that need not wait any longer.
pub(super) fn serve_parts(worker: &mut Stack<impl RouterHost>, shard: ShardId) {
    for part in std::mem::take(&mut worker.router.shards[shard].stale.parts) {
        match serve(worker, shard, &part) {
            Ok(None) => worker.router.shards[shard].stale.parts.push(part),
            Ok(Some(served)) => worker.cx.turn.replies.push((part.origin, served.encode())),
            Err(reason) => {
                worker.cx.turn.replies.push((part.origin, vec![FELL_BACK, reason as u8]));
            }
        }
    }
}

fn serve(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    part: &Part,
) -> Result<Option<ServedPart>, Fallback> {
    let (now, applied) = (worker.cx.turn.latest, worker.replicas.shards.applied(shard));
    if !stale_reader(worker).is_usable(shard) {
        return Err(Fallback::NoReplica);
    }
    let freshness = &mut worker.router.shards[shard].stale.freshness;
    let needs = freshness.needs(now, part.read.bound_ms).ok_or(Fallback::Unconfirmed)?;
    if part.read.map != needs.map {
        return Err(Fallback::Migrating);
    }
    let until_us = freshness.complete_until_us(applied);
    let awaits_probe = part.is_retry() && until_us < part.since_us;
    if awaits_probe && freshness.probe_after(part.since_us) {
        worker.replicas.shards.mark_ready(shard);
    }
    let reads = [(part.proto, part.read.args.clone())];
    if now.mono < part.deadline()
        && (awaits_probe || applied < needs.index || awaits_disk(worker, shard, &reads, None))
    {
        return Ok(None);
    }
    let mut served = execute(worker, shard, needs, &reads, None);
    let reply = served.replies.pop().ok_or(served.fallback.unwrap_or(Fallback::Behind))?;
    let observed = worker.replicas.shards.db.shard(shard).observed().min(applied);
    let state = &mut worker.router.shards[shard].stale;
    state.freshness.raise_floor(applied);
    let valid_us = state.commits.time_us(observed)..until_us;
    Ok(Some(ServedPart {
        reply,
        valid_us,
        is_leader_near: stale_reader(worker).is_leader_near(shard),
    }))
}
