//! Each residency rule, and whether it holds.

use quorate_client::survey::Survey;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(crate) struct Rule {
    name: String,
    holds: bool,
    text: String,
    notes: Vec<String>,
}

pub(crate) fn rules(survey: &Survey) -> Vec<Rule> {
    let rules = survey.residency().rules.into_iter();
    rules
        .map(|it| Rule { holds: it.holds, text: it.verdict(), notes: it.notes(), name: it.space })
        .collect()
}
