//! The sections of `quorate status` on regions, bounded reads and fault tolerance.

use quorate_client::survey::Survey;
use quorate_client::survey::locality::Placement;
use quorate_client::survey::stale_reads::StaleReads;
use quorate_client::terminal::{Line, Style, cell, folded, short};
use quorate_plan::Domain;

/// Returns the sections that apply to this cluster, with their titles.
pub(super) fn sections(survey: &Survey, width: usize) -> Vec<(&'static str, Vec<Line>)> {
    let mut sections = Vec::new();
    let (placements, reads, tolerance) =
        (survey.placements(), survey.stale_reads(), survey.tolerance());
    if !placements.is_empty() {
        let row =
            |it: &Placement| [cell(&it.space)].into_iter().chain(it.texts().map(cell)).collect();
        let rows = placements.iter().map(row).collect();
        sections.push((
            "Placement by region",
            folded(&["SPACE", "LEADERS", "VOTERS", "READERS"], rows, width),
        ));
    }
    if !reads.is_empty() {
        sections.push(("Bounded reads, since startup", stale_reads(&reads, width)));
    }
    if tolerance.spans != Domain::Node {
        let sentences = [tolerance.summary()].into_iter().chain(tolerance.warnings());
        let lines = sentences.flat_map(|text| Line::new(Style::Plain, text).wrapped(width));
        sections.push(("Fault tolerance", lines.collect()));
    }
    sections
}

fn stale_reads(reads: &[StaleReads], width: usize) -> Vec<Line> {
    let row = |it: &StaleReads| {
        vec![
            cell(&it.space),
            cell(it.region.as_deref().unwrap_or("-")),
            cell(short(it.counts.total() as f64)),
            cell(it.share(it.counts.local)),
            cell(it.share(it.counts.nearer)),
            cell(it.share(it.counts.leader)),
            cell(it.reasons()),
        ]
    };
    let titles = ["SPACE", "REGION", ">READS", ">LOCAL", ">NEARER", ">LEADER", "REASONS"];
    let mut lines = folded(&titles, reads.iter().map(row).collect(), width);
    for it in reads {
        let Some(advice) = &it.advice else { continue };
        let region = it.region.as_ref().map_or(String::new(), |region| format!(" in {region}"));
        // Not wrapped, as it may end in a command.
        lines.push(Line::new(Style::Dim, format!("  → {}{region}: {advice}", it.space)));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::survey::testing::{cluster, survey, with_eventual, with_reader};
    use serde_json::{Value, json};

    fn text(nodes: &[Value]) -> String {
        let lines = sections(&survey(nodes), usize::MAX).into_iter().flat_map(|(_, lines)| lines);
        let text = Vec::from_iter(lines.map(|line| line.show(false, usize::MAX))).join(" ");
        Vec::from_iter(text.split_whitespace()).join(" ")
    }

    #[test]
    fn a_cluster_in_one_place_has_no_sections() {
        assert_eq!([text(&cluster()), text(&with_eventual())], ["", ""]);
    }

    #[test]
    fn advice_follows_the_frequent_reason() {
        let page = |reason: &str, count: u64, readers: &[&str]| {
            let mut nodes = with_reader();
            let space = &mut nodes[3]["spaces"][0];
            space["locality"]["readers"] = json!(readers);
            let fallbacks = json!([{"reason": reason, "count": count}]);
            space["stale_reads"] = json!({"local": 600, "leader": count, "fallbacks": fallbacks});
            text(&nodes)
        };
        let rare = page("unconfirmed", 2, &["us"]);
        assert!(
            rare.contains("us 602 99% 0% <1% unconfirmed <1%") && !rare.contains('→'),
            "{rare}"
        );
        assert!(page("unconfirmed", 400, &["us"]).contains("→ default in us: raise the bound"));
        assert!(page("no_replica", 400, &["ap"]).contains("ap,us"));
        assert!(!page("no_replica", 400, &["us"]).contains('→'));
    }
}
