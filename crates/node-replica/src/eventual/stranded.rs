//! Finds the replicas that lack batches which no backlog has any more.
//!
//! A replica drops the batches of its backlog that stay unreadable, since its table has their results
//! (`repair/merging.rs`). A peer that lacks one is *stranded* unless a third replica relays it.
//! It is retired, so its own writes are adopted and its successor starts from this replica's table.
//! That table is read once before, and the last retired peer keeps its own until a successor is complete.
//!
//! The only other replica waits for the same reading if it is an *obstacle* to a migration or fills the backlog.

use quorate_base::Millis;
use quorate_data::eventual::{ReplicaId, VersionVector};
use std::collections::BTreeMap;

/// How long a linked replica may get none of the batches that it lacks and this backlog has dropped.
/// At the bound: it is replaced by a copy of this replica.
const STRANDED_MS_MAX: Millis = 5_000;

/// How long a replica counts as an obstacle after the last report of that.
const OBSTACLE_MS: Millis = 1_000;

/// How long the result of reading the table counts.
const CHECK_AGAIN_MS: Millis = 10_000;

/// The interval between reports that the table cannot be copied.
const REPORT_AGAIN_MS: Millis = 60_000;

#[derive(Debug, Default)]
pub(crate) struct Stranded {
    /// What each such replica has of the dropped batches, and since when.
    peers: BTreeMap<ReplicaId, (VersionVector, Millis)>,
    /// The obstacle, its cause, and when it was last reported.
    obstacle: Option<(ReplicaId, Cause, Millis)>,
    table: TableCheck,
    reported_at: Option<Millis>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TableCheck {
    #[default]
    Due,
    Running,
    FailedAt(Millis),
    PassedAt(Millis),
}

/// Why a replica is retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The backlog cannot bring it up to date.
    Backlog,
    /// A sealed range waits for it.
    Migration,
}

/// What the replica does about its stranded peers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    Wait,
    ReadTable,
    /// The table cannot be copied.
    AskOperator,
    Retire(ReplicaId, Cause),
}

impl Stranded {
    pub(crate) fn add_obstacle(&mut self, now: Millis, id: ReplicaId, cause: Cause) {
        self.obstacle = Some((id, cause, now));
    }

    /// Takes the peers that lack dropped batches, each with what it has of those.
    pub(crate) fn observe(
        &mut self,
        now: Millis,
        peers: Vec<(ReplicaId, VersionVector)>,
        is_damaged: bool,
    ) -> Remedy {
        let mut before = std::mem::take(&mut self.peers);
        for (id, has) in peers {
            let known = before.remove(&id).filter(|(had, _)| had.covers(&has));
            self.peers.insert(id, known.unwrap_or((has, now)));
        }
        let is_overdue = self.peers.values().any(|(_, since)| now >= since + STRANDED_MS_MAX);
        if is_damaged {
            let is_due =
                is_overdue && self.reported_at.is_none_or(|at| now >= at + REPORT_AGAIN_MS);
            self.reported_at = if is_due { Some(now) } else { self.reported_at };
            return if is_due { Remedy::AskOperator } else { Remedy::Wait };
        }
        let obstacle =
            self.obstacle.filter(|(.., at)| now < at + OBSTACLE_MS).map(|it| (it.0, it.1));
        match self.table {
            // A successor may have copied another stranded replica, and must not pass that on.
            TableCheck::PassedAt(at) if now < at + CHECK_AGAIN_MS => {
                let stranded = self.peers.keys().next().map(|id| (*id, Cause::Backlog));
                stranded.or(obstacle).map_or(Remedy::Wait, |(id, cause)| Remedy::Retire(id, cause))
            }
            TableCheck::FailedAt(at) if now < at + CHECK_AGAIN_MS => Remedy::Wait,
            TableCheck::Running => Remedy::Wait,
            _ if !is_overdue && obstacle.is_none() => Remedy::Wait,
            _ => {
                self.table = TableCheck::Running;
                Remedy::ReadTable
            }
        }
    }

    pub(crate) fn on_table_read(&mut self, now: Millis, is_intact: bool) {
        if self.table == TableCheck::Running {
            self.table =
                if is_intact { TableCheck::PassedAt(now) } else { TableCheck::FailedAt(now) };
        }
    }
}
