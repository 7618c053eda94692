//! The classic problems of distributed systems as experiments on a [stage](crate::manual).
//!
//! An experiment breaks something and tells what the nodes did about it. Whatever it says of a run
//! comes from that run: from the replies of its clients, the messages between its nodes, and the
//! events of their replicas. The same [`Settings`] give the same [`Report`].
//!
//! ```text
//! lab/settings.rs  what can be changed     lab/bench.rs    a stage with clients and a record
//! lab/report.rs    what comes out          lab/calls.rs    commands and how they ended
//! lab/html.rs      … as a page             lab/record.rs   what happened, and what of it is drawn
//! lab/words.rs     numbers in sentences    lab/leaders.rs  changes of leader, in words
//! ```
//!
//! Each other file there is one experiment. Text may have `code` between backticks.

mod bench;
mod calls;
mod cap;
mod crash;
mod election;
mod gray;
mod html;
mod leaders;
mod lost_reply;
mod merge;
mod partial;
mod record;
mod report;
mod settings;
mod sharding;
mod split_brain;
mod words;

pub use html::page;
pub use report::{Check, Report, Run, Step, Table};
pub use settings::{Settings, Who};

use std::ops::RangeInclusive;

/// All experiments, in an order in which each builds on those before.
pub const EXPERIMENTS: [&Experiment; 9] = [
    &crash::EXPERIMENT,
    &election::EXPERIMENT,
    &lost_reply::EXPERIMENT,
    &split_brain::EXPERIMENT,
    &cap::EXPERIMENT,
    &merge::EXPERIMENT,
    &partial::EXPERIMENT,
    &gray::EXPERIMENT,
    &sharding::EXPERIMENT,
];

/// One problem, ready to be run.
#[derive(Debug)]
pub struct Experiment {
    /// What it is called on the command line.
    pub name: &'static str,
    /// What it is about, in a line.
    pub title: &'static str,
    /// The problem, and what to watch.
    pub watch: &'static str,
    /// The options that change it, beside `--seed`.
    pub options: &'static [&'static str],
    /// Options worth trying, each with the question that it answers.
    pub variations: &'static [(&'static str, &'static str)],
    /// With how many nodes it makes sense.
    nodes: RangeInclusive<usize>,
    play: fn(&Settings) -> Result<Report, Error>,
}

/// Why an experiment has no report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The settings make no sense for it.
    Settings(String),
    /// The nodes did what they must not, so that it could not go on.
    Stopped(String),
}

impl Experiment {
    /// Runs it.
    pub fn run(&self, settings: &Settings) -> Result<Report, Error> {
        settings.check(self).map_err(Error::Settings)?;
        (self.play)(settings)
    }
}
