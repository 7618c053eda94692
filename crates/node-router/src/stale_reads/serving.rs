//! The replicas' side of bounded reads: whether one may answer, and what the leader must know and say.

use crate::stale_reads::CATCH_UP_MS;
use crate::stale_reads::handler::StaleReader;
use quorate_base::ids::NodeId;
use quorate_base::mutation::StaleBug;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::staleness::Fallback;
use quorate_data::clock;
use quorate_data::keyspace::slot_ownership::KeyOwnership;
use quorate_protocol::ids::ConnId;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::stale::{Needs, Position, ReadBatch, Served, StaleMessage};
use quorate_protocol::request::ReplyTo;

/// How long after a node's probe the leader's answers to it carry a position.
/// At the bound: the node's bounded reads go to the leader until its next probe is answered.
const SUBSCRIPTION_MS: Millis = 10_000;

/// How long a follower of a cache collects the keys that were read before it reports them.
const REPORT_MS: Millis = 200;

/// Another node's reads. Each of its clients has one batch at a time, for up to [`CATCH_UP_MS`].
#[derive(Debug)]
pub(crate) struct PeerBatch {
    node: NodeId,
    link: Option<u64>,
    pub(crate) batch: ReadBatch,
    pub(crate) until: Millis,
}

impl StaleReader<'_> {
    // --- at any replica ----------------------------------------------------------------------

    pub(crate) fn is_usable(&self, shard: ShardId) -> bool {
        self.shards.is_serving(shard) && !self.shards[shard].log.is_lost()
    }

    pub(crate) fn has_applied(&self, shard: ShardId, needs: Needs) -> bool {
        self.is_usable(shard) && self.shards.applied(shard) >= needs.index
    }

    /// Checks that the local replica may answer a read of these keys.
    pub(crate) fn check(
        &mut self,
        shard: ShardId,
        needs: Needs,
        keys: &[Vec<u8>],
    ) -> Result<(), Fallback> {
        if !self.has_applied(shard, needs) {
            return Err(Fallback::Behind);
        }
        if needs.map != self.map_version() || !keys.iter().all(|key| self.owns(shard, key)) {
            return Err(Fallback::Migrating);
        }
        let keyspace = self.shards.db.shard(shard);
        let now = keyspace.now().max(self.turn.now.wall).max(needs.expired_until);
        keyspace.reset_observed();
        for key in keys {
            // The transaction may have been acknowledged already.
            if keyspace.is_locked(key) && !StaleBug::PastLocks.is_active() {
                return Err(Fallback::Locked);
            }
            // The leader may have extended the TTL in time, in which case the key never was missing.
            let is_due = keyspace.expires_by(key, now).map_err(|_| Fallback::Loading)?
                || keyspace.has_field_expiring_by(key, now)
                    && !StaleBug::ExpireFieldsAlone.is_active();
            if is_due && !StaleBug::ExpireAlone.is_active() {
                return Err(Fallback::Expired);
            }
        }
        let observed = keyspace.observed();
        self.check_committed(shard, observed)
    }

    /// A leader's memory runs ahead of the commit index, and keeps only some older values.
    pub(crate) fn check_committed(&self, shard: ShardId, observed: Index) -> Result<(), Fallback> {
        let is_ahead = observed.min(self.shards.latest_index(shard)) > self.shards.applied(shard);
        if is_ahead && !StaleBug::ShowUncommitted.is_active() {
            return Err(Fallback::Uncommitted);
        }
        Ok(())
    }

    /// Whether both the cluster map and the replica's own state place a key in this shard.
    fn owns(&self, shard: ShardId, key: &[u8]) -> bool {
        let ownership = self.shards.db.get(shard).expect("log and data stay together").ownership();
        let map = self.shards.db.map();
        let place = map.place(key);
        let is_open = match ownership.standing(&map.space_of(key).prefix, place.hash, key) {
            KeyOwnership::Usual | KeyOwnership::Opened => true,
            KeyOwnership::Incoming => StaleBug::NewerMap.is_active(),
            KeyOwnership::Sealed | KeyOwnership::Given(_) => false,
        };
        is_open && place.shard == shard && self.map_version() >= ownership.floor
    }

    pub(crate) fn on_peer_batch(&mut self, shard: ShardId, node: NodeId, batch: ReadBatch) {
        let wait_ms = if self.is_usable(shard) { CATCH_UP_MS } else { 0 };
        let (link, until) = (self.links.session(node), self.turn.now.mono + wait_ms);
        self.state(shard).peer_batches.push(PeerBatch { node, link, batch, until });
        self.shards.mark_ready(shard);
    }

    /// Takes the batches of other nodes that can be answered or have waited long enough.
    pub(crate) fn take_peer_batches(&mut self, shard: ShardId) -> Vec<PeerBatch> {
        let (now, applied) = (self.turn.latest.mono, self.shards.applied(shard));
        let is_due = |it: &mut PeerBatch| it.until <= now || it.batch.needs.index <= applied;
        self.state(shard).peer_batches.extract_if(.., is_due).collect()
    }

    /// Puts back a batch that waits for the disk.
    pub(crate) fn defer(&mut self, shard: ShardId, batch: PeerBatch) {
        let batches = &mut self.state(shard).peer_batches;
        batches.insert(batches.partition_point(|it| it.until <= batch.until), batch);
    }

    /// Returns when a client's reads go to the leader instead.
    pub(crate) fn deadline_of(&mut self, shard: ShardId, client: ConnId) -> Option<Millis> {
        self.state(shard).queues.get(&client)?.deadline()
    }

    pub(crate) fn answer_peer(&mut self, shard: ShardId, peer_batch: &PeerBatch, served: Served) {
        // A restarted node uses the same ids again.
        if self.links.session(peer_batch.node) == peer_batch.link {
            let ReadBatch { client, id, .. } = peer_batch.batch;
            self.post(peer_batch.node, shard, StaleMessage::Served { client, id, served });
        }
    }

    /// Starts recording the keys that are read here, if the leader evicts by use.
    pub(crate) fn record_uses(&mut self, shard: ShardId) {
        let Some(mut space) = self.shards.db.map().space_of_shard(shard) else { return };
        if space.database() > 0 {
            space = self.shards.default_space();
        }
        let limit = self.config.spaces[usize::from(space.id)].size;
        if limit.applies()
            && limit.eviction.depends_on_reads()
            && !self.shards[shard].log.is_leader()
            && self.state(shard).report_at.is_none()
        {
            self.shards.db.shard(shard).take_reads(true);
            self.state(shard).report_at = Some(self.turn.now.mono + REPORT_MS);
        }
    }

    /// Sends the recorded keys to the leader, if that is due.
    pub(crate) fn report_uses(&mut self, shard: ShardId) {
        let now = self.turn.latest.mono;
        if self.state(shard).report_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let reads = self.shards.db.shard(shard).take_reads(false);
        if let Some(leader) = self.shards.leader_of(shard)
            && !reads.is_empty()
        {
            self.post(leader, shard, StaleMessage::Used(reads));
        }
    }

    // --- at the leader -----------------------------------------------------------------------

    /// Adds the position to further answers for the sender of a probe.
    pub fn subscribe(&mut self, shard: ShardId, sender: ReplyTo) {
        let ReplyTo::Peer { node, link, .. } = sender else { return };
        let now = self.turn.now.mono;
        let subscribers = &mut self.state(shard).subscribers;
        subscribers.retain(|_, (_, until)| now < *until);
        subscribers.insert(node, (link, now + SUBSCRIPTION_MS));
    }

    /// Builds the message that answers a request of another node.
    #[inline]
    pub(crate) fn answer_message(
        &mut self,
        shard: ShardId,
        (node, link): (NodeId, u64),
        ticket: u64,
        reply: Vec<u8>,
    ) -> PeerMessage {
        match self.state(shard).subscribers.get(&node).copied() {
            Some((on, until)) if on == link && self.turn.now.mono < until => {
                let position = self.position(shard);
                PeerMessage::Stale(StaleMessage::Answer { ticket, reply, position })
            }
            _ => PeerMessage::Answer { ticket, reply },
        }
    }

    pub fn position(&self, shard: ShardId) -> Position {
        let (log, commit) = (&self.shards[shard].log, self.shards.commit_index(shard));
        let logged = self.shards.db.get(shard).map_or(0, quorate_data::Keyspace::now);
        Position {
            commit,
            term: log.term_at(commit).unwrap_or(0),
            last: log.last_index(),
            time: clock::advance(logged, self.turn.now.wall),
        }
    }
}
