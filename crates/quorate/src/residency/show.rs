//! `quorate residency show`, and the same facts for `quorate status`.

use super::text::time;
use quorate_base::text::printable;
use quorate_client::args::At;
use quorate_client::health::{problems, rule_problem};
use quorate_client::residency::stranded_keys;
use quorate_client::survey::Survey;
use quorate_client::survey::residency::Residency;
use quorate_client::terminal::{Line, Style, count};
use serde_json::json;
use std::process::ExitCode;

const NO_RULES: &str = "No space is strict. In a cluster, create one with: quorate space create NAME \
                        --prefix PREFIX --regions REGION --strict";

/// After this time in one stage, a rule may be waiting for keys in another database.
const STUCK_MS: u64 = 20_000;

pub(super) fn show(at: &At, json: bool) -> Result<ExitCode, String> {
    let survey = Survey::take(at);
    if survey.answers().next().is_none() {
        let problems = problems(&survey).into_iter();
        let reasons = problems.map(|it| format!("{}; {}", it.what, it.whole_advice()));
        return Err(Vec::from_iter(reasons).join("\n"));
    }
    let residency = survey.residency();
    if residency.rules.iter().any(|it| it.state == "wiping" && it.for_ms > STUCK_MS)
        && let Ok(Some(found)) = stranded_keys(at)
    {
        eprintln!("warning: {}. Lift the rule to reach them", printable(&found));
    }
    if json {
        println!("{}", quorate_client::output::pretty(&json!(residency)));
    } else {
        page(&residency, at).iter().for_each(|line| println!("{}", printable(line)));
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the section of `quorate status`.
pub(crate) fn status_lines(residency: &Residency, width: usize) -> Vec<Line> {
    let mut lines = Vec::new();
    for rule in &residency.rules {
        let style = if rule.holds { Style::Good } else { Style::Warn };
        lines.push(Line::new(style, format!("  {}  {}", rule.space, rule.verdict())));
        lines.extend(rule.notes().iter().map(|note| Line::new(Style::Dim, format!("    {note}"))));
    }
    lines.extend(ledger(residency).iter().map(|line| Line::new(Style::Dim, format!("  {line}"))));
    lines.into_iter().flat_map(|line| line.wrapped(width)).collect()
}

fn page(residency: &Residency, at: &At) -> Vec<String> {
    let mut lines = Vec::from_iter(residency.rules.is_empty().then(|| NO_RULES.to_owned()));
    for rule in &residency.rules {
        lines.push(format!("{}  {} (since {})", rule.space, rule.verdict(), time(rule.since_ms)));
        lines.extend(rule.notes().iter().map(|note| format!("  {note}")));
        let is_new = |commands: &[String]| commands != ["quorate residency show"];
        if let Some(mut problem) = rule_problem(rule).filter(|it| is_new(&it.commands)) {
            problem.ask_as(at);
            lines.push(format!("  → {}", problem.advice));
            lines.extend(problem.commands.iter().map(|command| format!("      {command}")));
        }
    }
    lines.extend(ledger(residency));
    lines
}

fn ledger(residency: &Residency) -> Vec<String> {
    let Some(head) = &residency.head else { return Vec::new() };
    let mut lines = vec![format!("ledger: {} records, head {head}", residency.records)];
    if !residency.unsigned.is_empty() {
        lines.push(format!("statements are due from: {}", residency.unsigned.join(", ")));
    }
    if residency.blocked > 0 {
        lines.push(format!("links have blocked {}", count(residency.blocked as usize, "message")));
    }
    lines
}
