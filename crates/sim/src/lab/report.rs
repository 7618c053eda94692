//! What an experiment found.

use crate::html::diagram::{Mark, Party};
use crate::queue::Micros;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// One, or several that are compared.
    pub runs: Vec<Run>,
    /// The results side by side.
    pub table: Option<Table>,
    /// What Quorate promises here.
    pub checks: Vec<Check>,
    /// What keeping that cost.
    pub cost: String,
}

/// What happened on one stage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// A heading.
    pub title: String,
    /// How things stand at the beginning.
    pub scene: String,
    /// In the order of time.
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
    /// What is drawn of the time since the step before.
    pub(super) marks: Vec<Mark>,
}

/// Rows of cells. The first row and the first column are headings.
pub type Table = Vec<Vec<String>>;

/// A promise, and whether the run kept it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// The promise, and what was seen of it.
    pub text: String,
    /// Whether it was kept.
    pub kept: bool,
}

impl Report {
    /// Whether every promise was kept.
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
