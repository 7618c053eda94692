//! Lets a replica that has lost a part of its journal resume when no intact replica can replace it.
//!
//! Its table is still a valid state. Each of its peers reports its [`Holdings`], and the replica merges
//! their batches and its own readable ones. Once it has all that any peer has, it also has everything that
//! it once acknowledged or sent, so it may keep its id.

use super::backlog::each_intact;
use super::batch::Batch;
use super::dot::{Dot, ReplicaId, VersionVector};
use super::{Eventual, IS_EVENTUAL};
use crate::keyspace::Keyspace;
use crate::keyspace::effects::ReplayError;
use crate::keyspace::flush::EVENTUAL_KEY;
use crate::table::{Flush, Table};
use quorate_base::Index;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How far a resumed log starts beyond the old one, whose real end is lost. An archiver then copies the
/// shard again, instead of continuing with different entries.
const SKIPPED_INDEXES: Index = 1 << 32;

/// What a replica tells a peer that has lost data.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Holdings {
    /// It serves, and has just read its whole table.
    pub is_intact: bool,
    /// The batches in its table and its log, unless that is unreadable.
    pub seen: Option<VersionVector>,
    /// Its batches that the peer lacks, in any order. An intact replica sends none.
    pub batches: Vec<Arc<Vec<u8>>>,
}

/// The readable entries of a replica's journal.
#[derive(Clone, Debug, Default)]
pub struct Journalled {
    /// Those that continue its table.
    pub log: Vec<Arc<Vec<u8>>>,
    /// Those after a gap.
    pub later: Vec<Arc<Vec<u8>>>,
}

impl Holdings {
    /// Reads the answer to a peer that has `known`. `may_be_intact` is false if damage is known.
    pub fn read(
        (table, entries): (&dyn Table, &Journalled),
        known: &VersionVector,
        may_be_intact: bool,
        bytes_max: usize,
    ) -> Self {
        let seen = entries.seen(table);
        if may_be_intact && table.scan(&[], None, &mut |_, _| true).is_ok() {
            return Self { is_intact: true, seen, batches: Vec::new() };
        }
        let (mut batches, mut bytes) = (Vec::new(), 0);
        let mut add = |payload: &[u8]| {
            if bytes < bytes_max && Batch::parse(payload).is_ok_and(|it| !known.has(it.dot)) {
                bytes += payload.len();
                batches.push(Arc::new(payload.to_vec()));
            }
            bytes < bytes_max
        };
        // A failed read costs only batches, whose lack the peer notices.
        let _ = each_intact(table, &mut |_, payload, _| add(payload));
        entries.log.iter().chain(&entries.later).all(|payload| add(payload));
        Self { is_intact: false, seen, batches }
    }
}

impl Journalled {
    /// Returns the batches in `table` and in the entries that continue it.
    pub fn seen(&self, table: &dyn Table) -> Option<VersionVector> {
        let record = table.get(EVENTUAL_KEY).ok()?;
        let stored = record.as_deref().map_or_else(|| Some(Eventual::default()), Eventual::decode);
        let mut seen = stored?.seen;
        let batches = self.log.iter().filter_map(|payload| Batch::parse(payload).ok());
        batches.for_each(|batch| seen.join(&batch.seen()));
        Some(seen)
    }
}

/// Batches that a replica may add to its state. The order of dots is a causal one.
#[derive(Debug, Default)]
pub struct Gathered {
    batches: BTreeMap<Dot, Arc<Vec<u8>>>,
    bytes: usize,
}

impl Gathered {
    /// Adds batches until they take `bytes_max`.
    pub fn add(&mut self, batches: impl IntoIterator<Item = Arc<Vec<u8>>>, bytes_max: usize) {
        for payload in batches {
            let Ok(dot) = Batch::parse(&payload).map(|batch| batch.dot) else { continue };
            if self.bytes < bytes_max && !self.batches.contains_key(&dot) {
                self.bytes += payload.len();
                self.batches.insert(dot, payload);
            }
        }
    }

    /// Returns all batches, in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.batches.values().map(|payload| &payload[..])
    }

    /// Returns their size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the batches that can follow `seen`, in order, and adds them to it. Also counts those that
    /// depend on a missing one.
    pub fn after(&self, seen: &mut VersionVector) -> (Vec<&[u8]>, usize) {
        let (mut usable, mut blocked) = (Vec::new(), 0);
        for payload in self.batches.values() {
            let batch = Batch::own(payload);
            let (author, context) = (batch.dot.replica, batch.context());
            if seen.has(batch.dot) {
                continue;
            } else if seen.covers(context) && seen.time_of(author) == context.time_of(author) {
                seen.add(batch.dot);
                usable.push(&payload[..]);
            } else {
                blocked += 1;
            }
        }
        (usable, blocked)
    }
}

impl Keyspace {
    /// Returns the durable flush that makes the table the state of replica `me` after `log` and then
    /// `batches`, or `None` if that state has no such member. The keyspace must be new, and be reopened
    /// afterwards.
    pub fn resume_lost(
        &mut self,
        me: ReplicaId,
        log: &[Arc<Vec<u8>>],
        batches: &[&[u8]],
    ) -> Result<Option<Flush>, ReplayError> {
        self.load_requests().map_err(ReplayError::Table)?;
        self.become_eventual(me);
        let mut index = self.durable.applied;
        for payload in log.iter().map(|it| &it[..]).chain(batches.iter().copied()) {
            index += 1;
            self.replay(index, payload)?;
        }
        if let Some(error) = self.take_damage() {
            return Err(ReplayError::Table(error));
        } else if !self.eventual().expect(IS_EVENTUAL).roster.has(me) {
            return Ok(None);
        }
        // A lost record would make a retry execute twice.
        self.requests.forget_sessions();
        Ok(Some(Flush { durable: true, ..self.flush_now(index + SKIPPED_INDEXES, me.into()) }))
    }
}
