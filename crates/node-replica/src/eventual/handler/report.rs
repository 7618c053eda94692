//! Reports a replica's status, the lag of its peers, and its last-writer-wins conflicts.

use crate::eventual::handler::{EventualView, Replicator};
use crate::eventual::streams::Peer;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::replica_sets::{EventualState, Listed};
use quorate_cluster::status::{EventualStatus, PeerReplicaStatus};
use quorate_data::eventual::{CLOCK_AHEAD_MS_MAX, Dot, ReplicaId, VersionVector};

/// The internal command that asks a replica for its conflicts.
pub const CONFLICTS: &[u8] = b"copies|conflicts";

/// The low bits of a WAIT position, which hold the log index. The high bits hold the replica id.
const INDEX_BITS: u32 = 44;

impl EventualView<'_> {
    /// Returns the version vector that another replica is known to have on disk.
    pub(crate) fn known_to_have(&self, shard: ShardId, id: ReplicaId) -> VersionVector {
        let mut has = self.shards.merged(shard).roster().stated(id).cloned().unwrap_or_default();
        if let Some(peer) = self.shards.local_replica(shard).and_then(|own| own.streams.get(id)) {
            has.join(&peer.has);
        }
        has
    }

    /// Returns the linked peers that lack batches which the local backlog has dropped, each with what it
    /// has of those.
    pub(crate) fn stranded_peers(&self, shard: ShardId) -> Vec<(ReplicaId, VersionVector)> {
        let peers = self.shards.local_replica(shard).into_iter().flat_map(|own| own.streams.iter());
        let lacks = |(id, _)| {
            let backlog = self.shards.merged(shard).backlog();
            Some((id, backlog.dropped_part(&self.known_to_have(shard, id))?))
        };
        peers.filter(|(_, peer)| peer.is_in_touch()).filter_map(lacks).collect()
    }

    /// Whether any replica, linked or not, may lack batches that the local backlog has dropped.
    pub fn has_unshared_gap(&self, shard: ShardId) -> bool {
        let Some(own) = self.shards.local_replica(shard) else { return false };
        let merged = self.shards.merged(shard);
        let known = merged
            .roster()
            .replicas()
            .filter(|id| *id != own.id)
            .map(|id| self.known_to_have(shard, id));
        // Nothing is known of a replica that has just joined.
        known
            .filter(|has| *has != VersionVector::default())
            .any(|has| merged.backlog().dropped_part(&has).is_some())
    }

    /// Whether another replica has all changes that were logged here up to `index`.
    pub(crate) fn has_changes_upto(&self, shard: ShardId, id: ReplicaId, index: Index) -> bool {
        let Some(own) =
            self.shards.local_replica(shard).filter(|own| own.streams.get(id).is_some())
        else {
            return false;
        };
        self.shards.merged(shard).backlog().is_covered(
            own.id,
            index,
            &self.known_to_have(shard, id),
        )
    }

    /// Returns how far a replica's last batch is ahead of the local clock, or 0 if within
    /// tolerance.
    pub(crate) fn clock_ahead_ms(&self, shard: ShardId, copy: ReplicaId) -> Millis {
        let last = Dot { time: self.shards.merged(shard).seen().time_of(copy), replica: copy };
        let ahead = last.ms().saturating_sub(self.turn.now.wall);
        if ahead > CLOCK_AHEAD_MS_MAX { ahead } else { 0 }
    }

    /// Whether a local replica has writes that it can deliver, but that no linked replica has confirmed.
    pub fn has_undelivered_writes(&self) -> bool {
        let replicas =
            self.shards.ids().filter(|shard| self.shards.local_replica(*shard).is_some());
        replicas.filter_map(|shard| self.eventual_status(shard, self.turn.now.mono)).any(|own| {
            let linked = own.others.iter().filter(|other| other.linked && other.serves());
            linked.map(|other| other.lag_changes).min().is_some_and(|changes| changes > 0)
        })
    }

    /// Returns the local replica's status, if the shard is eventual.
    pub fn eventual_status(&self, shard: ShardId, now: Millis) -> Option<EventualStatus> {
        let (copies, id) =
            (&self.shards.eventual(shard)?.copies, self.shards[shard].log.copy()?.id);
        let state = copies.get(id).map_or(EventualState::Retired, |listed| listed.state);
        let state = if id > copies.last_id { EventualState::Joining } else { state };
        let (state, backlog_bytes_max) = (state.name().into(), self.config.backlog_bytes);
        let status = EventualStatus { id, state, backlog_bytes_max, ..EventualStatus::default() };
        let Some(own) = self.shards.local_replica(shard) else { return Some(status) };
        let merged = self.shards.merged(shard);
        let other = |copy: &Listed| {
            let id = copy.name.id;
            let peer = own.streams.get(id);
            let lack = peer.map(|_| merged.backlog().lack(&self.known_to_have(shard, id)));
            let lack = lack.unwrap_or_default();
            PeerReplicaStatus {
                id,
                node: copy.node,
                state: copy.state.name().into(),
                linked: peer.is_some_and(Peer::is_in_touch),
                lag_changes: lack.changes,
                lag_bytes: lack.bytes,
                lag_ms: lack.since.map_or(0, |since| now.saturating_sub(since)),
                clock_ahead_ms: self.clock_ahead_ms(shard, id),
            }
        };
        Some(EventualStatus {
            unsettled_keys: merged.uncompacted_keys() as u64,
            backlog_changes: merged.backlog().changes(),
            backlog_bytes: merged.backlog().bytes(),
            backlog_bytes_max: self.backlog_bytes_max(shard),
            conflicts: merged.conflicts().count(),
            comparisons: own.scrub.compared,
            differences: own.scrub.differed,
            others: copies.all.iter().filter(|copy| copy.name.id != id).map(other).collect(),
            ..status
        })
    }

    /// Returns the name of the node that created a batch, if known.
    pub fn author_of(&self, shard: ShardId, dot: Dot) -> String {
        let listed =
            self.shards.eventual(shard).and_then(|eventual| eventual.copies.get(dot.replica));
        match listed.and_then(|listed| self.topology.cluster_map()?.nodes.get(&listed.node)) {
            Some(member) => member.name.clone(),
            None if dot.time == 0 => String::new(),
            None => format!("(former copy {})", dot.replica),
        }
    }
}

impl Replicator<'_> {
    /// Counts, for WAIT, the other replicas that have this replica's writes up to position `place`,
    /// or all its writes if `place` is not in its log. Returns the position used and the count, or
    /// `None` without a local eventual replica.
    pub fn count_caught_up_replicas(&mut self, shard: ShardId, place: u64) -> Option<(u64, usize)> {
        let me = u64::from(self.shards.local_replica(shard)?.id);
        self.proposer().propose_one(shard);
        let last = self.shards[shard].log.last_index();
        let index = if place >> INDEX_BITS == me { place & ((1 << INDEX_BITS) - 1) } else { last };
        let others = self.shards.eventual(shard)?.copies.members().filter(|it| it.state.writes());
        let count = others
            .filter(|other| self.eventual_view().has_changes_upto(shard, other.name.id, index))
            .count();
        Some((me << INDEX_BITS | index, count))
    }
}
