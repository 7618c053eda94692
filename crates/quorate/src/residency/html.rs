//! A report as one self-contained ASCII page, which embeds its JSON.
//!
//! Verification renders that JSON again and compares the pages. Any change of the output, including
//! that of `text.rs` and `report.css`, therefore needs a new [`quorate_ledger::FORMAT`].

use super::text::{self, end, start, time};
use quorate_base::text::printable;
use quorate_ledger::{Note, Report, SpaceSummary, Summary};
use std::fmt::Write as _;

const STYLE: &str = include_str!("report.css");
const DATA_START: &str = "<script type=\"application/json\" id=\"report\">";
const DATA_END: &str = "</script>";

const LIMITS: &str = "Verification shows that nothing up to that head was changed, removed or \
    reordered since you received it. It cannot show that nodes and backups are in the regions that \
    the operator declared, that nodes run unmodified software, where clients are, or what the \
    operating system copied.";

pub(super) fn page(report: &Report) -> String {
    let summary = &report.summary;
    let title = format!("Data residency report: {}", summary.cluster.name);
    let (from, until) = (time(summary.from_ms), time(summary.until_ms));
    let tone = if summary.gaps.is_empty() { "good" } else { "bad" };
    let gaps = summary.gaps.iter().map(|it| [it.what.clone(), start(it.from_ms), end(it.until_ms)]);
    let mut parts = vec![
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">".into(),
        "<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">".into(),
        element("title", &title),
        format!("<style>\n{STYLE}</style>"),
        element("h1", &title),
        element("p", &format!("From {from} to {until}. Cluster id {}.", summary.cluster.id)),
        format!("<p class=\"{tone}\">The evidence has {}.</p>", text::gap_count(summary)),
        table(["Gap", "From", "Until"], gaps),
    ];
    parts.extend(summary.spaces.iter().flat_map(|it| space(summary, it)));
    parts.extend([element("h2", "Nodes"), nodes(summary)]);
    if !summary.backups.is_empty() {
        parts.extend([element("h2", "Backups"), notes(["First used", "Target"], &summary.backups)]);
    }
    if !summary.erased.is_empty() {
        parts.extend([
            element("h2", "Erased copies"),
            notes(["Declared by an operator", "Copy"], &summary.erased),
        ]);
    }
    parts.extend([
        element("h2", "Verifying this report"),
        format!(
            "<p>This file contains {} ledger records, with head {}. Check it against a head that \
             you received separately:</p>",
            report.records.len(),
            element("code", &report.head)
        ),
        "<p><code>quorate residency verify FILE --head HASH</code></p>".into(),
        element("p", LIMITS),
        format!("{DATA_START}\n{}\n{DATA_END}\n</html>", report.to_json()),
    ]);
    parts.join("\n")
}

pub(super) fn embedded_json(page: &str) -> Option<&str> {
    Some(page.split_once(DATA_START)?.1.split_once(DATA_END)?.0)
}

fn space(summary: &Summary, space: &SpaceSummary) -> [String; 4] {
    let periods = space.periods.iter().rev().map(|it| {
        let (state, nodes) = (it.state.name().into(), text::nodes(summary, it));
        [time(it.from_ms), end(it.until_ms), state, text::place(it), nodes]
    });
    let keys = match space.prefix.as_str() {
        "" => "Keys of no other space".into(),
        prefix => format!("Keys with the prefix “{prefix}”"),
    };
    [
        element("h2", &format!("Space {}", space.name)),
        element("p", &format!("{keys}: {}.", text::standing(summary, space))),
        table(["From", "Until", "Rule", "Where the data could be", "On nodes"], periods),
        notes(["Released by an operator", "Effect"], &space.releases),
    ]
}

fn nodes(summary: &Summary) -> String {
    let rows = summary.nodes.iter().map(|node| {
        [
            node.name.clone(),
            node.region.clone(),
            time(node.from_ms),
            node.until_ms.map_or("–".into(), time),
            node.signed_ms.map_or("none".into(), time),
            if node.hosts.is_empty() { "–".into() } else { node.hosts.join(", ") },
            node.blocked.to_string(),
        ]
    });
    table(
        ["Node", "Region", "Recorded", "Left", "Last statement", "Hosted", "Messages blocked"],
        rows,
    )
}

fn notes(titles: [&str; 2], notes: &[Note]) -> String {
    table(titles, notes.iter().map(|it| [time(it.time_ms), it.what.clone()]))
}

/// Returns nothing if there are no rows.
fn table<const N: usize>(titles: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = Vec::from_iter(rows.map(|row| row.map(|cell| element("td", &cell)).concat()));
    if rows.is_empty() {
        return String::new();
    }
    let (titles, rows) = (titles.map(|it| element("th", it)).concat(), rows.join("</tr>\n<tr>"));
    format!("<div class=\"table\"><table>\n<tr>{titles}</tr>\n<tr>{rows}</tr>\n</table></div>")
}

fn element(tag: &str, text: &str) -> String {
    let mut escaped = String::new();
    for character in printable(text).chars() {
        if character.is_ascii() && !"<>&".contains(character) {
            escaped.push(character);
        } else {
            let _ = write!(escaped, "&#{};", u32::from(character));
        }
    }
    format!("<{tag}>{escaped}</{tag}>")
}
