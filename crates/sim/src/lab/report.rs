//! The results of experiments.

use crate::html::diagram::{Mark, Party};
use crate::queue::Micros;

/// The result of one experiment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// One run, or several to compare.
    pub runs: Vec<Run>,
    /// The results side by side.
    pub table: Option<Table>,
    /// The guarantees that were checked.
    pub checks: Vec<Check>,
    /// The cost of those guarantees.
    pub cost: String,
}

/// The story of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// A heading.
    pub title: String,
    /// The initial situation.
    pub scene: String,
    /// The steps in chronological order.
    pub steps: Vec<Step>,
    pub(super) lanes: Vec<Party>,
}

/// One step of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Simulated time since the run began.
    pub at: Micros,
    /// What has happened by then.
    pub text: String,
    /// The diagram since the previous step.
    pub(super) marks: Vec<Mark>,
}

/// Rows of cells. The first row and the first column are headings.
pub type Table = Vec<Vec<String>>;

/// A guarantee, and whether it held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// The guarantee and the evidence.
    pub text: String,
    /// Whether it held.
    pub kept: bool,
}

impl Report {
    /// Whether every guarantee held.
    pub fn is_sound(&self) -> bool {
        self.checks.iter().all(|check| check.kept)
    }
}

impl Check {
    pub(super) fn new(kept: bool, text: impl Into<String>) -> Self {
        Self { text: text.into(), kept }
    }
}

/// A row of a table, of anything that can be displayed.
macro_rules! row {
    ($($cell:expr),+ $(,)?) => { vec![$($cell.to_string()),+] };
}
pub(super) use row;
