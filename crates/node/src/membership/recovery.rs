//! What an operator can do when a majority of a shard's replicas is gone for good.
//!
//! Nothing here happens by itself: nobody can know that a node which does not answer never will.
//! `quorate recover` asks all nodes that are left what they hold, tells its user what will be lost,
//! and then does this:
//!
//! 0. if no replica of the meta group is left, a node begins it anew with the cluster map that it
//!    knows: every node has one;
//! 1. of each shard without a majority, the replica whose log is the newest goes on alone
//!    (`Log::force_sole_voter`); the planner gives it company again;
//! 2. the nodes that are gone are forgotten, so that none of them can come back with what it had;
//! 3. a shard of which no replica is left begins anew, empty.
//!
//! Steps 1 and 3 are refused at a node outside the shard's regions, unless the operator forces them.
//!
//! The newest log, by the term of its last entry and then its length, holds everything that any of
//! those left knows to be committed: what was committed in a term, all leaders of later terms had.

use crate::cluster::SpaceKind;
use crate::membership::Membership;
use crate::membership::hosting::Locations;
use crate::replication::replica::Phase;
use crate::worker::Worker;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;

impl Worker {
    /// One line for each shard at home with this worker: what there is to recover from.
    pub(crate) fn recovery_lines(&self) -> Vec<(u64, String)> {
        let Some(map) = self.topology.cluster_map() else { return Vec::new() };
        let line = |slot: &crate::shards::shard::Shard| {
            let replica = slot.replica.as_ref()?;
            let shard = slot.id;
            let whole = matches!(replica.phase, Phase::Serving) && !slot.log.is_lost();
            let last = slot.log.last_index();
            let members: Vec<String> =
                replica.locations.all().map(|node| node.to_string()).collect();
            let text = format!(
                "shard={shard} meta={} holds={} whole={} quorum={} term={} last={last} members={} \
                 restricted={} allowed={} founded={}",
                u8::from(self.shards.db.map().meta() == Some(shard)),
                u8::from(replica.is_here()),
                u8::from(whole),
                u8::from(self.reaches_quorum(shard)),
                slot.log.term_at(last).unwrap_or(0),
                members.join(","),
                u8::from(!map.regions_of(shard).is_empty()),
                u8::from(map.region_allows(shard, self.links.node)),
                u8::from(map.is_founded(shard)),
            );
            Some((u64::from(shard), text))
        };
        let in_use = self.shards.iter().filter(|slot| match self.topology.kind(slot.id) {
            SpaceKind::Strong => !map.is_over(slot.id),
            SpaceKind::Eventual => false,
        });
        in_use.filter_map(line).collect()
    }

    /// Has a shard go on with what this node has of it; with nothing if it is to begin `anew`.
    /// `None` if the shard is not at home with this worker, or what stands against it.
    pub(crate) fn recover_shard(
        &mut self,
        shard: ShardId,
        anew: bool,
    ) -> Option<Result<(), String>> {
        let slot = self.shards.get(shard)?;
        slot.replica.as_ref()?;
        Some(self.recover(shard, anew))
    }

    fn recover(&mut self, shard: ShardId, anew: bool) -> Result<(), String> {
        let Some(map) = self.topology.shared_map() else {
            return Err("the nodes of this cluster are fixed by --peers".into());
        };
        match self.topology.kind(shard) {
            SpaceKind::Strong => {}
            SpaceKind::Eventual => {
                return Err("it is of an eventual space, and goes on with any copy; if none is left, forget their nodes".into());
            }
        }
        let members: Vec<NodeId> = self.shards.replica(shard).locations.all().collect();
        if !members.is_empty() && self.reaches_quorum(shard) {
            return Err(format!("a majority of the replicas of shard {shard} is in reach"));
        }
        if self.shards.hosts(shard) {
            if anew {
                return Err("this node has a copy of it: it need not begin anew".into());
            }
            if !matches!(self.shards.replica(shard).phase, Phase::Serving) {
                return Err("the copy here is not whole".into());
            }
            let slot = &mut self.shards[shard];
            if slot.log.is_leader() {
                return Err("it is led here until it is seen that nobody follows; try again".into());
            }
            if slot.log.force_sole_voter().is_none() {
                return Err("the copy here is not whole, or not on disk yet; try again".into());
            }
            self.shards.mark_ready(shard);
            return Ok(());
        }
        if !anew {
            return Err("this node has no copy of it".into());
        }
        if map.nodes.get(&self.links.node).is_none_or(|own| own.weight == 0) {
            return Err("this node is a gateway, which holds no data".into());
        }
        // To forget nodes takes the meta group, so it begins anew before they are forgotten.
        let is_meta = shard == map.meta;
        let may_have_it = |node: &&NodeId| match is_meta {
            true => self.links.is_up(**node),
            false => map.nodes.contains_key(node),
        };
        if let Some(node) = members.iter().find(may_have_it) {
            return Err(format!("node {node} may have a copy; forget it first if it is gone"));
        }
        let replica = self.shards.replica(shard);
        if !matches!(replica.phase, Phase::Absent) || replica.dropping {
            return Err("a replica is about to begin or to go here; try again".into());
        }
        replica.locations = Locations::default();
        self.membership().found_shard(shard, None);
        Ok(())
    }
}

impl Membership<'_> {
    /// Nodes were forgotten: what they said last of shards that only they had counts no more.
    pub(crate) fn forget_locations(&mut self) {
        for slot in self.shards.iter_mut() {
            let Some(replica) = slot.replica.as_mut() else { continue };
            let gone = |node: NodeId| !self.links.nodes.contains(&node);
            if matches!(replica.phase, Phase::Absent)
                && replica.locations.leader.is_some_and(gone)
                && replica.locations.all().all(gone)
            {
                replica.locations = Locations::default();
            }
        }
    }
}
