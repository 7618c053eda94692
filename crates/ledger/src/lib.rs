//! The residency ledger: a hash chain of a cluster's nodes, rules and signed statements.
//!
//! ```text
//! record.rs     records, their hashes, and which of them are retained
//! statement.rs  what a node signs
//! state.rs      the nodes and rules as of a record
//! writer.rs     turns changes of the cluster into records
//! replay.rs     derives the summary from records
//! copies.rs     follows backups and disks that a rule does not reach
//! expected.rs   compares a report with what an auditor expects
//! summary.rs    where each space could be, and the gaps in the evidence
//! report.rs     records with their summary, and their verification
//! ```
//!
//! This crate knows neither the cluster map nor where records are stored.

mod copies;
mod expected;
mod record;
mod replay;
mod report;
mod state;
mod statement;
mod summary;
#[cfg(test)]
mod tests;
mod writer;

pub use copies::{Erasure, KnownCopy, UNKNOWN_REGION};
pub use expected::Expected;
pub use record::{Event, RECORDS_MAX, Reason, Record, first_retained};
pub use report::{FORMAT, Report};
pub use state::{Backup, Cluster, Node, Rule, RuleState, State};
pub use statement::{STATEMENT_INTERVAL_MS, Signed, SigningKey, Statement};
pub use summary::{Gap, GapKind, NodeSummary, Note, Period, SpaceSummary, Summary};
pub use writer::{View, Writer};
