//! The cluster map's part of the residency ledger, and requests to the ledger.
//!
//! ```text
//! mark     length │ head │ request │ request at │ count │ count × node
//! request  1 HEAD │ 2 READ index │ 3 ATTEST │ 4 DAILY │ 5 STATEMENT json │ 6 BACKUP region, location
//!          │ 7 COPY space, place │ 8 ERASED copy, note
//! ```

use super::layout::text;
use super::residency::Stage;
use super::{ClusterMap, Space};
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::wire_tags;
use quorate_ledger::{
    Backup, Cluster, Erasure, KnownCopy, Node, Rule, RuleState, STATEMENT_INTERVAL_MS, Signed, View,
};

pub use quorate_ledger::UNKNOWN_REGION;

/// The end of the ledger. Every node stores it, so the meta group notices if it loses records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerMark {
    /// The number of records.
    pub length: u64,
    /// The hash of the last.
    pub head: String,
    /// The hash of the latest request for statements.
    pub request: String,
    /// The Unix time at which the next is due.
    pub request_at_ms: Millis,
    /// The nodes that have not answered the latest.
    pub awaited: Vec<NodeId>,
}

/// A request to the ledger. Even a read can append, because it first records any loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LedgerRequest {
    /// Returns the ledger's extent, its head, and the nodes that owe a statement.
    Head,
    /// Returns a page of records from this index.
    Read(u64),
    /// Asks every node for a statement.
    Attest,
    /// Does so only if a day has passed.
    Daily,
    /// Records a node's statement.
    Statement(Box<Signed>),
    /// Records a backup target.
    Backup(Backup),
    /// Records a copy outside a rule.
    Copy(KnownCopy),
    /// Records that a copy no longer exists.
    Erased(Erasure),
}

impl LedgerMark {
    /// Whether a day has passed, or the last request was timed by a clock that was far ahead.
    pub fn is_request_due(&self, now: Millis) -> bool {
        !(now + 1..now + 2 * STATEMENT_INTERVAL_MS).contains(&self.request_at_ms)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.length);
        put_bytes(&mut out, self.head.as_bytes());
        put_bytes(&mut out, self.request.as_bytes());
        put_varint(&mut out, self.request_at_ms);
        put_varint(&mut out, self.awaited.len() as u64);
        self.awaited.iter().for_each(|node| put_varint(&mut out, *node));
        out
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            length: reader.varint()?,
            head: text(reader)?,
            request: text(reader)?,
            request_at_ms: reader.varint()?,
            awaited: (0..reader.varint()?).map(|_| reader.varint()).collect::<Option<_>>()?,
        })
    }
}

wire_tags! {
    /// The kind of an encoded [`LedgerRequest`].
    enum Tag {
        Head = 1,
        Read = 2,
        Attest = 3,
        Daily = 4,
        Statement = 5,
        Backup = 6, Copy = 7, Erased = 8,
    }
}

impl LedgerRequest {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Head => Tag::Head.put(out),
            Self::Read(index) => {
                Tag::Read.put(out);
                put_varint(out, *index);
            }
            Self::Attest => Tag::Attest.put(out),
            Self::Daily => Tag::Daily.put(out),
            Self::Statement(signed) => {
                Tag::Statement.put(out);
                put_bytes(out, &signed.encode());
            }
            Self::Backup(backup) => {
                Tag::Backup.put(out);
                put_bytes(out, backup.region.as_bytes());
                put_bytes(out, backup.location.as_bytes());
            }
            Self::Copy(copy) => {
                Tag::Copy.put(out);
                put_bytes(out, copy.space.as_bytes());
                put_bytes(out, copy.place.as_bytes());
            }
            Self::Erased(erasure) => {
                Tag::Erased.put(out);
                put_varint(out, erasure.copy);
                put_bytes(out, erasure.note.as_bytes());
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match Tag::read(reader)? {
            Tag::Head => Self::Head,
            Tag::Read => Self::Read(reader.varint()?),
            Tag::Attest => Self::Attest,
            Tag::Daily => Self::Daily,
            Tag::Statement => Self::Statement(Box::new(Signed::decode(reader.bytes()?)?)),
            Tag::Backup => Self::Backup(Backup { region: text(reader)?, location: text(reader)? }),
            Tag::Copy => Self::Copy(KnownCopy { space: text(reader)?, place: text(reader)? }),
            Tag::Erased => Self::Erased(Erasure { copy: reader.varint()?, note: text(reader)? }),
        })
    }
}

impl ClusterMap {
    /// Returns what the ledger records of this map.
    pub fn ledger_view(&self) -> View {
        let nodes = self.nodes.iter();
        let nodes =
            nodes.map(|(&id, it)| Node { id, name: it.name.clone(), region: it.region.clone() });
        let rules = self.rules().map(|(space, rule)| Rule {
            space: space.id,
            name: space.name.clone(),
            prefix: shown_prefix(self, space),
            regions: space.regions.clone(),
            state: match rule.stage {
                Stage::Moving => RuleState::Moving,
                Stage::Purging | Stage::Wiping => RuleState::Wiping,
                Stage::Enforced => RuleState::Enforced,
            },
            exempt: self.exempt_from(space),
            not_wiped: rule.not_wiped.iter().cloned().collect(),
            dropping: space.leaving,
        });
        View {
            cluster: Cluster { id: format!("{:016x}", self.id), name: self.name.clone() },
            nodes: nodes.collect(),
            rules: rules.collect(),
            forgotten: self.forgotten,
        }
    }

    /// Describes the spaces that take keys with the prefix of `space` out of its rule.
    pub(crate) fn exempt_from(&self, space: &Space) -> Vec<String> {
        let exempt = self.uncovered_by(space).into_iter();
        exempt.map(|it| format!("'{}' (prefix {})", it.name, shown_prefix(self, it))).collect()
    }
}

fn shown_prefix(map: &ClusterMap, space: &Space) -> String {
    match (space.database(), std::str::from_utf8(&space.prefix)) {
        (0, Ok(text)) => text.into(),
        (0, Err(_)) => space.prefix.escape_ascii().to_string(),
        (inside, _) => format!("(database {})", map.database_numbers().number_of(inside)),
    }
}
