//! Classic problems of distributed systems, as experiments on a [manual cluster](crate::manual).
//!
//! An experiment injects faults and narrates how the nodes respond. Every statement about a run is
//! derived from its replies, messages and replica events. The same [`Settings`] give the same
//! [`Report`].
//!
//! ```text
//! lab/settings.rs  user options        lab/bench.rs    the cluster, its clients and a record
//! lab/report.rs    the result          lab/calls.rs    commands and their outcomes
//! lab/html.rs      the report as HTML  lab/record.rs   recorded events, and which are drawn
//! lab/words.rs     text formatting     lab/leaders.rs  narration of leader changes
//!                                      lab/outage.rs   one node's power failure under load
//! ```
//!
//! Every other file in `lab/` is one experiment. Text may have `code` between backticks.

mod bench;
mod byzantine;
mod calls;
mod cap;
mod crash;
mod election;
mod gray;
mod html;
mod latency;
mod leaders;
mod lossy;
mod lost_reply;
mod merge;
mod one_node;
mod outage;
mod partial;
mod record;
mod recovery;
mod report;
mod residency;
mod settings;
mod sharding;
mod split_brain;
mod stateless;
mod words;

pub use html::page;
pub use report::{Check, Report, Run, Step, Table};
pub use settings::{Settings, Who};

use std::ops::RangeInclusive;

/// All experiments under their headings, in the order of a course.
pub const COURSE: [(&str, &[&Experiment]); 7] = [
    (
        "Why distribute",
        &[
            &one_node::EXPERIMENT,
            &sharding::EXPERIMENT,
            &latency::EXPERIMENT,
            &residency::EXPERIMENT,
        ],
    ),
    ("State and replicas", &[&stateless::EXPERIMENT, &recovery::EXPERIMENT]),
    ("Failures", &[&crash::EXPERIMENT, &gray::EXPERIMENT, &lossy::EXPERIMENT]),
    ("CAP", &[&split_brain::EXPERIMENT, &cap::EXPERIMENT, &merge::EXPERIMENT]),
    ("The Two Generals", &[&lost_reply::EXPERIMENT]),
    ("The Byzantine Generals", &[&byzantine::EXPERIMENT]),
    ("Consensus", &[&election::EXPERIMENT, &partial::EXPERIMENT]),
];

/// Returns all experiments in the order of [`COURSE`].
pub fn experiments() -> impl Iterator<Item = &'static Experiment> {
    COURSE.into_iter().flat_map(|(_, experiments)| experiments).copied()
}

/// A runnable experiment.
#[derive(Debug)]
pub struct Experiment {
    /// The name on the command line.
    pub name: &'static str,
    /// A one-line summary.
    pub title: &'static str,
    /// The problem, and what to watch.
    pub watch: &'static str,
    /// The concepts that it teaches, by which users may ask for it.
    pub topics: &'static [&'static str],
    /// The options it accepts besides `--seed`.
    pub options: &'static [&'static str],
    /// Options worth trying, each with the question that it answers.
    pub variations: &'static [(&'static str, &'static str)],
    /// The supported cluster sizes.
    nodes: RangeInclusive<usize>,
    play: fn(&Settings) -> Result<Report, Error>,
}

/// Why an experiment has no report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The settings are invalid for this experiment.
    Settings(String),
    /// The cluster misbehaved, so the experiment could not continue.
    Stopped(String),
}

impl Experiment {
    /// Validates the settings and runs the experiment.
    pub fn run(&self, settings: &Settings) -> Result<Report, Error> {
        settings.check(self).map_err(Error::Settings)?;
        (self.play)(settings)
    }
}
