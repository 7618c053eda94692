//! The topology planner: whether the stated needs justify a cluster, and which.
//!
//! ```text
//! input.rs ─▶ needs.rs, assumptions.rs ─▶ search.rs ─▶ cluster.rs ─▶ report.rs ─▶ document.rs
//! flags, TOML                             layouts.rs       ▲         JSON         terminal, html.rs
//!                                         place.rs         └─ or a running cluster
//! ```
//!
//! | module | answers, for a [`Cluster`] |
//! |---|---|
//! | `failures` | what the loss of one node, zone or region stops |
//! | `availability` | the downtime per year |
//! | `latency` | how long requests and failovers take |
//! | `capacity` | machine sizes and cost |
//! | `checks` | which needs are met |
//! | `review` | what to change |
//! | `commands` | how to build it |
//!
//! Replicas are where `quorate_placement` puts them. The formulas for latency describe the node's
//! protocols, and `sim/src/proof.rs` compares them with its code.

mod assumptions;
mod availability;
mod calibration;
mod capacity;
mod checks;
mod cluster;
mod commands;
mod concessions;
mod diagram;
pub mod document;
mod failures;
mod geography;
mod html;
mod input;
mod latency;
mod layouts;
mod needs;
mod place;
mod proof;
mod report;
mod review;
mod search;
#[cfg(test)]
mod tests;
mod units;
mod words;

pub use assumptions::Assumptions;
pub use calibration::CpuSample;
pub use cluster::{Cluster, Consistency, Group, Node, Settings, Space};
pub use commands::space_commands;
pub use failures::{Domain, Failure};
pub use html::page;
pub use input::{Input, Sources};
pub use latency::{Latency, Timing};
pub use proof::{FailureProof, LatencyProof, PlacementProof, Proof};
pub use report::{Level, Report, judge, plan};
pub use review::{Advice, Review};
