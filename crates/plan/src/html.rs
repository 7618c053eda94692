//! A report as one page without scripts or external resources.

use crate::document::{Block, Cell};
use crate::report::{Level, Prediction, Report};
use crate::words::time;
use quorate_base::text::escape_html;

const STYLE: &str = include_str!("page.css");

/// Renders the report.
pub fn page(report: &Report) -> String {
    let mut sections = Vec::from_iter(
        report
            .sections()
            .iter()
            .map(|it| section(it.title, &String::from_iter(it.blocks.iter().map(block)))),
    );
    let drawn = report.cluster.iter().map(|it| crate::diagram::draw(it, &report.assumptions));
    sections.splice(0..0, drawn.map(|it| section("Topology", &it)));
    // The assumptions stay last.
    let end = sections.len() - 1;
    sections.splice(end..end, report.predictions.iter().map(causes));
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{}</title>\n<style>\n{STYLE}</style>\n<p class=\"soft\"><code>quorate plan</code></p>\n\
         {}\n<main>\n{}</main>\n</html>\n",
        escape_html(&report.verdict),
        element("h1", &report.headline()),
        sections.concat()
    )
}

fn section(title: &str, content: &str) -> String {
    format!("<section><h2>{}</h2>{content}</section>\n", escape_html(title))
}

fn block(block: &Block) -> String {
    match block {
        Block::Text(text) => format!("<p>{}</p>", escape_html(text)),
        Block::Code(lines) => format!("<pre>{}</pre>", escape_html(lines.join("\n").trim())),
        Block::Table(titles, rows) => {
            let head =
                String::from_iter(titles.iter().map(|it| format!("<th>{}</th>", escape_html(it))));
            let row = |row: &Vec<Cell>| {
                format!("<tr>{}</tr>", String::from_iter(row.iter().map(|it| element("td", it))))
            };
            format!(
                "<div class=\"scroll\"><table><tr>{head}</tr>{}</table></div>",
                String::from_iter(rows.iter().map(row))
            )
        }
    }
}

fn element(tag: &str, Cell(level, text): &Cell) -> String {
    let class = match level {
        None | Some(Level::Good) => "",
        Some(Level::Warning) => " class=\"warning\"",
        Some(Level::Bad) => " class=\"bad\"",
    };
    format!("<{tag}{class}>{}</{tag}>", escape_html(text))
}

fn causes(prediction: &Prediction) -> String {
    let by = &prediction.downtime_by_cause_s;
    let mut causes = [
        (by.node, "the loss of a node"),
        (by.zone, "the loss of a zone"),
        (by.region, "the loss of a region"),
        (by.global, "bad releases and mistakes, against which no topology helps"),
        (by.several, "several failures at once"),
        (by.failovers, "failovers"),
    ];
    causes.sort_by(|a, b| b.0.total_cmp(&a.0));
    let bars = causes.iter().filter(|(seconds, _)| *seconds >= 0.01).map(|(seconds, cause)| {
        format!(
            "<p>{} <span class=\"soft\">{cause}</span></p><div class=\"bar\" style=\"width:{:.1}%\"></div>",
            time(*seconds),
            100.0 * seconds / prediction.downtime_s
        )
    });
    section(
        &format!("A year's downtime of {}, by cause", prediction.space),
        &String::from_iter(bars),
    )
}
