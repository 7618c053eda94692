//! Signs a statement whenever the cluster map says that the ledger awaits one from this node.
//!
//! Each worker reports its part to the first, which signs once all have seen the same request.

use quorate_base::Millis;
use quorate_cluster::ClusterMap;
use quorate_cluster::ledger::{LedgerMark, LedgerRequest};
use quorate_ledger::{SigningKey, Statement};
use quorate_node_context::links::Links;
use quorate_node_context::turn::Turn;
use quorate_node_replica::shards::Shards;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{Message, StatementPart};
use std::collections::{BTreeMap, BTreeSet};

/// The interval at which a statement is repeated until the map shows it.
const RETRY_MS: Millis = 2_000;

/// A worker's progress with the node's next statement.
#[derive(Debug, Default)]
pub struct Statements {
    /// Each worker's latest part. Only the first worker has them.
    pub(crate) parts: BTreeMap<WorkerId, StatementPart>,
    /// The request that was last answered, and when the answer may be repeated.
    sent: (String, Millis),
    /// When the daily request may be repeated.
    daily_retry_at: Millis,
}

/// The parts of a worker that statements need.
pub struct Signer<'a> {
    pub(crate) id: WorkerId,
    pub(crate) workers: WorkerId,
    pub(crate) key: &'a SigningKey,
    pub(crate) map: &'a ClusterMap,
    pub(crate) shards: &'a Shards,
    pub(crate) links: &'a Links,
    pub(crate) turn: &'a mut Turn,
    pub(crate) statements: &'a mut Statements,
}

impl Signer<'_> {
    /// Returns what to submit to the meta group. Runs periodically.
    pub(crate) fn tick(&mut self) -> Option<LedgerRequest> {
        let mark = self.map.ledger.as_ref()?;
        self.answer(mark).or_else(|| self.request_daily(mark))
    }

    fn answer(&mut self, mark: &LedgerMark) -> Option<LedgerRequest> {
        let (node, now) = (self.links.node, self.turn.now);
        if !mark.awaited.contains(&node) {
            return None;
        }
        let own = self.own_part(mark);
        if self.id != 0 {
            self.turn.send(0, Message::StatementPart(Box::new(own)));
            return None;
        }
        let Statements { parts, sent, .. } = &mut *self.statements;
        parts.insert(0, own);
        parts.retain(|_, part| part.request == mark.request);
        if parts.len() < usize::from(self.workers) || sent.0 == mark.request && now.mono < sent.1 {
            return None;
        }
        *sent = (mark.request.clone(), now.mono + RETRY_MS);
        let hosts: BTreeSet<_> = parts.values().flat_map(|part| &part.hosts).copied().collect();
        Some(LedgerRequest::Statement(Box::new(self.key.sign(Statement {
            node,
            head: mark.request.clone(),
            time_ms: now.wall,
            region: self.map.nodes.get(&node)?.region.clone(),
            hosts: hosts.into_iter().collect(),
            blocked: parts.values().map(|part| part.blocked).sum(),
        }))))
    }

    fn own_part(&self, mark: &LedgerMark) -> StatementPart {
        let spaces = self.map.rules().map(|(space, _)| space);
        let hosted = spaces.filter(|it| it.places().shards().any(|shard| self.shards.hosts(shard)));
        StatementPart {
            request: mark.request.clone(),
            hosts: hosted.map(|space| space.id).collect(),
            blocked: self.links.fence.blocked,
        }
    }

    fn request_daily(&mut self, mark: &LedgerMark) -> Option<LedgerRequest> {
        let now = self.turn.now;
        let leads = self.shards.meta_here().is_some_and(|meta| self.shards.is_primary(meta));
        if !leads || !mark.is_request_due(now.wall) || now.mono < self.statements.daily_retry_at {
            return None;
        }
        self.statements.daily_retry_at = now.mono + RETRY_MS;
        Some(LedgerRequest::Daily)
    }
}
