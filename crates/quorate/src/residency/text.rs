//! A report's summary in words. Times are in UTC, so that every machine renders a report alike.

use jiff::Timestamp;
use quorate_base::Millis;
use quorate_base::text::printable;
use quorate_client::terminal::count;
use quorate_ledger::{GapKind, Period, RuleState, SpaceSummary, Summary};

/// Describes each space, release, backup target and gap, for a terminal.
pub(super) fn summary(summary: &Summary) -> String {
    let (from, until) = (time(summary.from_ms), time(summary.until_ms));
    let mut lines = vec![format!("cluster '{}', from {from} to {until}", summary.cluster.name)];
    for space in &summary.spaces {
        lines.push(format!("space '{}': {}", space.name, standing(summary, space)));
        if let Some(number) = space.name.strip_prefix("database-")
            && space.prefix.starts_with("(database ")
            && space.prefix != format!("(database {number})")
        {
            lines.push(format!("  SWAPDB has changed its number {}", space.prefix));
        }
        let releases = space.releases.iter();
        lines.extend(releases.map(|it| format!("  released {}: {}", time(it.time_ms), it.what)));
    }
    lines.extend(summary.backups.iter().map(|it| format!("backup target: {}", it.what)));
    lines.extend(
        summary
            .erased
            .iter()
            .map(|it| format!("declared erased {}: {}", time(it.time_ms), it.what)),
    );
    lines.push(gap_count(summary));
    for gap in &summary.gaps {
        lines.push(format!(
            "  {} (from {} to {})",
            gap.what,
            start(gap.from_ms),
            end(gap.until_ms)
        ));
    }
    Vec::from_iter(lines.iter().map(|line| printable(line))).join("\n")
}

/// Says where a space could be at the end of the report.
pub(super) fn standing(summary: &Summary, space: &SpaceSummary) -> String {
    let Some(period) = space.current() else {
        return format!("its rule ended {}", end(space.periods.last().and_then(|it| it.until_ms)));
    };
    let is_violated = summary.gaps.iter().any(|gap| {
        (gap.kind, gap.space) == (GapKind::Violation, Some(space.id))
            && gap.until_ms >= Some(period.from_ms)
    });
    if is_violated {
        return format!("VIOLATED: a node outside {} had its data", period.regions.join(", "));
    }
    let has_copies =
        summary.gaps.iter().any(|gap| gap.copy.is_some() && gap.space == Some(space.id));
    let except = if has_copies { ", except for the copies among the gaps" } else { "" };
    format!(
        "{} since {}{except}; nodes: {}",
        place(period),
        time(period.from_ms),
        nodes(summary, period)
    )
}

pub(super) fn place(period: &Period) -> String {
    let regions = period.regions.join(", ");
    match period.state {
        RuleState::Enforced if period.exempt.is_empty() => format!("only in {regions}"),
        RuleState::Enforced => format!("only in {regions} except {}", period.exempt.join(", ")),
        RuleState::Moving | RuleState::Wiping => format!("not yet confined to {regions}"),
        RuleState::Unknown => "anywhere".into(),
    }
}

pub(super) fn nodes(summary: &Summary, period: &Period) -> String {
    let nodes = summary.nodes.iter().filter(|node| period.nodes.contains(&node.id));
    let names = Vec::from_iter(nodes.map(|node| node.name.as_str()));
    if names.is_empty() { "none".into() } else { names.join(", ") }
}

pub(super) fn gap_count(summary: &Summary) -> String {
    if summary.gaps.is_empty() { "no gaps".into() } else { count(summary.gaps.len(), "gap") }
}

pub(super) fn start(ms: Option<Millis>) -> String {
    ms.map_or("before this report".into(), time)
}

pub(super) fn end(ms: Option<Millis>) -> String {
    ms.map_or("the end of this report".into(), time)
}

pub(crate) fn time(ms: Millis) -> String {
    match i64::try_from(ms).map(Timestamp::from_millisecond) {
        Ok(Ok(time)) => time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
        _ => format!("{ms} ms after 1970"),
    }
}
