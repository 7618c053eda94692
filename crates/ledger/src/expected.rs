//! Compares an intact report with what an auditor knows and expects.

use crate::{Event, Period, Record, Report, RuleState, Summary};
use quorate_base::Millis;

/// What an auditor requires of a report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expected {
    /// Spaces, each with the regions that it must have stayed within since the auditor's head.
    pub rules: Vec<(String, Vec<String>)>,
    /// The Unix time that the signatures must reach.
    pub signed_since_ms: Option<Millis>,
    /// The public keys that the members may sign with, in lower-case hexadecimal.
    pub keys: Option<Vec<String>>,
}

impl Expected {
    /// Describes each requirement that a report misses. `kept` is the record of the auditor's head.
    pub fn missed(&self, report: &Report, kept: &Record) -> Vec<String> {
        let summary = &report.summary;
        let broken = self
            .rules
            .iter()
            .filter(|(space, regions)| !has_held(summary, space, regions, kept.time_ms));
        let mut missed = Vec::from_iter(broken.map(|(space, regions)| {
            format!(
                "space '{space}' has not been confined to {} ever since your head",
                regions.join(", ")
            )
        }));
        if self.signed_since_ms.is_some_and(|since| summary.until_ms < since) {
            missed.push("the newest signatures are older than the maximum age".into());
        }
        let mut members = summary.nodes.iter().filter(|node| node.until_ms.is_none());
        if let Some(pinned) = &self.keys {
            let others =
                members.filter(|node| node.key.as_ref().is_none_or(|key| !pinned.contains(key)));
            missed.extend(
                others.map(|node| format!("node '{}' has not signed with a pinned key", node.name)),
            );
        } else {
            // Anybody can append nodes and sign for them.
            let covered = report.records.iter().take_while(|it| it.index <= kept.index);
            let known = Vec::from_iter(covered.filter_map(|it| match &it.event {
                Event::Statement(signed) => Some(&signed.key),
                _ => None,
            }));
            if !known.is_empty()
                && !members.any(|node| node.key.as_ref().is_some_and(|key| known.contains(&key)))
            {
                missed.push("no member signs with a key that your head covers".into());
            }
        }
        missed
    }
}

fn has_held(summary: &Summary, name: &str, regions: &[String], since_ms: Millis) -> bool {
    let Some(space) = summary.spaces.iter().find(|it| it.name == name && it.current().is_some())
    else {
        return false;
    };
    let is_within = |it: &Period| {
        it.state != RuleState::Unknown
            && it.exempt.is_empty()
            && it.regions.iter().all(|region| regions.contains(region))
    };
    // While a rule narrows, the previous one holds.
    let mut next = None;
    let mut unbroken = space
        .periods
        .iter()
        .rev()
        .take_while(|it| next.replace(it.from_ms) == it.until_ms && is_within(it));
    unbroken.any(|it| it.state == RuleState::Enforced && it.from_ms <= since_ms)
}
