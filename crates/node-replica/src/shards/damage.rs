//! Damaged shards: their table is unreadable in part, or does not match the log.
//!
//! - *Unreadable* key ranges are repaired in place (`shards/repair.rs`), and the rest is served meanwhile.
//! - A replica whose content is *wrong* is given up and restored from a snapshot
//!   (`replication/snapshot.rs`), if other nodes have the shard.
//! - A sole replica whose replay failed is *unserved*: its data is left untouched and commands on it get
//!   an error, while the node's other shards keep working.
//!
//! Individual reads need not handle this. The keyspace records the failure
//! ([`Keyspace::take_damage`](quorate_data::Keyspace::take_damage)), and the worker checks after
//! each use of the shard.

use crate::shards::Shards;
use crate::shards::repair::Repair;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_data::Keyspace;
use quorate_data::keyspace::effects::ReplayError;
use quorate_data::table::{KeyRange, KeyRanges, Table, TableError};
use quorate_protocol::event::Effect;
use std::collections::BTreeMap;

/// What an operator can do about damage that no replica repairs.
pub const REMEDY: &str = "Restore a backup or, if the shard has no other replica, stop the node and run `quorate check DIR --salvage NEW_DIR`";

/// The least interval between two log messages about a shard whose damage comes and goes.
const TELL_MS: Millis = 60_000;

/// How long after a failed read more damage is likely to be found.
const RECENT_MS: Millis = 60_000;

/// How long a table is kept for a peer that has not fetched from it.
const OFFER_MS: Millis = 10_000;

/// The interval at which a leader that cannot replay its log tries to transfer its leadership.
const TRANSFER_MS: Millis = 500;

/// How long corrupt data must stay unreadable to count as lasting damage.
const CORRUPTION_MS: Millis = 1_000;

/// Likewise for errors of the disk, which an outage of shared storage also causes.
const OUTAGE_MS: Millis = 30_000;

/// What is known of a shard's damage, and what it keeps for damaged peers.
#[derive(Default)]
pub struct Damage {
    /// Why its keys are not served.
    unserved: Option<String>,
    repair: Option<Box<Repair>>,
    /// When the damage of that repair begins to count as lasting.
    lasting_at: Millis,
    /// A record is malformed, and there is no other replica.
    is_corrupt: bool,
    /// When a read last failed.
    recorded_at: Option<Millis>,
    /// When damage was last logged, and whether its end has yet to be.
    logged: Option<(Millis, bool)>,
    /// The last repair only read the table again.
    was_reread: bool,
    transfer_at: Millis,
    offers: BTreeMap<NodeId, Offer>,
}

pub struct Offer {
    attempt: u64,
    table: Box<dyn Table>,
    pub(crate) until: Millis,
}

impl Damage {
    /// Marks a shard as unserved, for a reason that has been logged.
    pub(crate) fn unserved(why: String) -> Self {
        Self { unserved: Some(why), ..Self::default() }
    }

    #[inline]
    pub fn is_unserved(&self) -> bool {
        self.unserved.is_some()
    }

    pub(crate) fn why_unserved(&self) -> Option<&str> {
        self.unserved.as_deref()
    }

    /// Whether any part of the table is known to be damaged.
    #[inline]
    pub fn is_known(&self) -> bool {
        self.repair.is_some() || self.is_corrupt
    }

    /// Whether rereads of the table have failed for so long that the damage counts as permanent.
    pub(crate) fn is_lasting(&self, now: Millis) -> bool {
        self.repair.is_some() && self.lasting_at <= now
    }

    pub fn repair(&self) -> Option<&Repair> {
        self.repair.as_deref()
    }

    pub(crate) fn repair_mut(&mut self) -> Option<&mut Repair> {
        self.repair.as_deref_mut()
    }

    pub(crate) fn is_attempt(&self, attempt: u64) -> bool {
        self.repair().is_some_and(|repair| repair.attempt() == attempt)
    }

    /// Returns the index up to which an attempt replays, skipping what is unreadable.
    #[inline]
    pub(crate) fn replay_target(&self) -> Option<Index> {
        self.repair()?.target()
    }

    /// Returns the last entry that may be replayed, if there is a limit.
    #[inline]
    pub(crate) fn replay_limit(&self) -> Option<Index> {
        self.replay_target().or(self.repair()?.blocked_after())
    }

    /// Records a failed read. Returns whether to log it.
    pub(crate) fn record(&mut self, error: &TableError, now: Millis) -> bool {
        let is_news = self.logged.is_none_or(|(at, is_open)| !is_open && now >= at + TELL_MS);
        if error.is_unreadable() {
            let at = now + if error.is_corruption() { CORRUPTION_MS } else { OUTAGE_MS };
            self.recorded_at = Some(now);
            self.lasting_at = if self.repair.is_some() { self.lasting_at.min(at) } else { at };
            self.repair.get_or_insert_with(|| Box::new(Repair::new(now))).add(error.range(), now);
        } else {
            self.is_corrupt = true;
        }
        if is_news {
            self.logged = Some((now, true));
        }
        is_news
    }

    /// Whether the table is unreadable in part, or was so a moment ago.
    pub(crate) fn is_recent(&self, now: Millis) -> bool {
        self.repair.is_some() || self.recorded_at.is_some_and(|at| now < at + RECENT_MS)
    }

    /// Treats the whole table as unreadable.
    pub(crate) fn suspect_all(&mut self, now: Millis) {
        self.repair.get_or_insert_with(|| Box::new(Repair::new(now))).add(&KeyRange::all(), now);
    }

    /// Records that the entry after `index` needs data that is unreadable.
    pub(crate) fn block_after(&mut self, index: Index, error: &TableError) {
        self.repair_mut().expect("the error was recorded").block_after(Some(index));
        self.unserved = Some(error.to_string());
    }

    /// Lets replay try the blocked entry again.
    pub(crate) fn unblock(&mut self) {
        self.repair_mut().into_iter().for_each(|repair| repair.block_after(None));
        self.unserved = None;
    }

    /// Ends an attempt, which has made `repaired` readable. Returns whether to log that all is.
    pub(crate) fn end_attempt(&mut self, repaired: &KeyRanges, now: Millis) -> bool {
        let Some(repair) = self.repair_mut() else { return false };
        repair.end(repaired, now);
        if !repaired.is_empty() {
            self.unblock();
        }
        self.repair.take_if(|repair| repair.unreadable().is_empty());
        !self.is_known() && self.logged.as_mut().is_some_and(|logged| std::mem::take(&mut logged.1))
    }

    pub(crate) fn was_reread(&self) -> bool {
        self.was_reread
    }

    pub(crate) fn note_reread(&mut self, was_reread: bool) {
        self.was_reread = was_reread;
    }

    /// Whether a leader is blocked, and should try another transfer now.
    pub(crate) fn must_transfer(&mut self, now: Millis) -> bool {
        let is_blocked = self.repair().is_some_and(|repair| repair.blocked_after().is_some());
        let is_due = is_blocked && self.transfer_at <= now;
        if is_due {
            self.transfer_at = now + TRANSFER_MS;
        }
        is_due
    }

    /// Keeps `table` for a peer, unless this attempt has one already. Returns its checkpoint.
    pub(crate) fn offer(
        &mut self,
        peer: NodeId,
        attempt: u64,
        table: Box<dyn Table>,
        now: Millis,
    ) -> Index {
        let table = self.take_offer(peer, attempt).unwrap_or(table);
        let applied = table.mark().applied;
        self.offers.insert(peer, Offer { attempt, table, until: now + OFFER_MS });
        applied
    }

    pub(crate) fn take_offer(&mut self, peer: NodeId, attempt: u64) -> Option<Box<dyn Table>> {
        self.offers.remove(&peer).filter(|offer| offer.attempt == attempt).map(|offer| offer.table)
    }

    /// Drops the offers that have expired. Returns whether any timer still runs.
    pub(crate) fn tick(&mut self, now: Millis) -> bool {
        self.offers.retain(|_, offer| now < offer.until);
        self.repair.is_some() || !self.offers.is_empty()
    }
}

impl Shards {
    /// Returns the unreadable keys of a shard that memory has.
    pub(crate) fn rewritable(&self, shard: ShardId) -> KeyRanges {
        let repair = self.get(shard).and_then(|local| local.damage.repair());
        let both = repair.filter(|_| self.is_serving(shard)).zip(self.db.get(shard));
        both.map(|(repair, keyspace)| keyspace.rewritable(repair.unreadable())).unwrap_or_default()
    }

    /// Whether there are any.
    pub(crate) fn can_rewrite(&self, shard: ShardId) -> bool {
        !self.rewritable(shard).is_empty()
    }

    /// Whether a damaged eventual replica has all its keys in memory, and must write them again before it
    /// pauses for a peer. More of its table may be damaged, and no peer has its unsent writes.
    pub(crate) fn must_save_memory(&self, shard: ShardId) -> bool {
        let is_due = |repair: &Repair| !repair.has_saved_memory() || self.can_rewrite(shard);
        let has_unsent_writes = match self.kind(shard) {
            SpaceKind::Strong => false,
            SpaceKind::Eventual => true,
        };
        has_unsent_writes
            && self.is_serving(shard)
            && self.db.get(shard).is_some_and(Keyspace::resident)
            && self[shard].damage.repair().is_some_and(is_due)
    }
}

/// Builds the log message for a shard that fails to replay at startup.
pub(crate) fn at_start(shard: ShardId, error: &ReplayError, has_peers: bool) -> Effect {
    let then = if has_peers {
        "This node lost its replica and will rebuild it from the other nodes"
    } else {
        "There is no other replica: the shard is left untouched and commands on its keys are \
         rejected, while other keys are served. Stop the node and run `quorate check DIR \
         --salvage NEW_DIR`, or restore a backup"
    };
    Effect::Damage(format!("shard {shard} is damaged: {error}. {then}. Check the disk"))
}
