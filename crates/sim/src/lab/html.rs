//! A report as a page: each step beside its slice of a space-time diagram.

use super::{Experiment, Report, Run, Table};
use crate::html::diagram::{Diagram, Drawn, Mark, legend};
use crate::html::document;
use quorate_base::text::escape_html;

/// Renders the report of the experiment that `command` ran, with suggested variations.
pub fn page(
    experiment: &Experiment,
    report: &Report,
    command: &str,
    variations: &[(String, &str)],
) -> String {
    let mut body = format!(
        "<p class=\"soft\"><code>{}</code></p><h1>{}</h1><p>{}</p>\n",
        escape_html(command),
        text(experiment.title),
        text(experiment.watch)
    );
    let steps = report.runs.iter().flat_map(|run| &run.steps);
    body += &legend(&steps.flat_map(|step| &step.marks).collect::<Vec<_>>());
    body += "<p class=\"legend\">The nodes run production code in simulated time. Repeated \
         messages are drawn once, and heartbeats and syncs only where they matter.</p>\n";
    body.extend(report.runs.iter().map(run));
    body += "<h2>Results</h2>";
    body.extend(report.table.iter().map(table));
    body += "<ul>";
    for check in &report.checks {
        body += &match check.kept {
            true => format!("<li><p><b>● Kept.</b> {}</p></li>", text(&check.text)),
            false => format!("<li><p class=\"broken\">✖ Broken. {}</p></li>", text(&check.text)),
        };
    }
    body +=
        &format!("</ul>\n<h2>What it cost</h2><p>{}</p>\n<h2>Try next</h2>", text(&report.cost));
    for (command, why) in variations {
        body += &format!("<p>{}<br/><code>{}</code></p>\n", text(why), escape_html(command));
    }
    document(experiment.title, &body)
}

fn run(run: &Run) -> String {
    let mut diagram = Diagram::new(&run.lanes, 3);
    let mut out = format!(
        "<h2>{}</h2><p>{}</p><section class=\"run\">{}<ol>",
        text(&run.title),
        text(&run.scene),
        diagram.head()
    );
    for (number, step) in (1..).zip(&run.steps) {
        let marks = [&step.marks[..], &[Mark { at: step.at, what: Drawn::Step(number) }]].concat();
        out += &format!(
            "<li class=\"step\"><p><span class=\"when\"><b>{number}</b> · {:.3} s</span>{}</p>{}</li>",
            step.at as f64 / 1e6,
            text(&step.text),
            diagram.slice(&marks)
        );
    }
    out + "</ol></section>\n"
}

fn table(rows: &Table) -> String {
    let row = |cells: &[String], is_head: bool| {
        let cell = |(column, cell): (usize, &String)| {
            let tag = if is_head || column == 0 { "th" } else { "td" };
            format!("<{tag}>{}</{tag}>", text(cell))
        };
        format!("<tr>{}</tr>", cells.iter().enumerate().map(cell).collect::<String>())
    };
    let body: String = rows[1..].iter().map(|cells| row(cells, false)).collect();
    format!(
        "<div class=\"scroll\"><table><thead>{}</thead><tbody>{body}</tbody></table></div>\n",
        row(&rows[0], true)
    )
}

/// Converts text with `code` between backticks to HTML.
fn text(text: &str) -> String {
    let part = |(nth, part): (usize, &str)| match nth % 2 {
        0 => escape_html(part),
        _ => format!("<code>{}</code>", escape_html(part)),
    };
    text.split('`').enumerate().map(part).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn text_stays_text() {
        let html = super::text("<i> & `</code><b>");
        assert_eq!(html, "&lt;i&gt; &amp; <code>&lt;/code&gt;&lt;b&gt;</code>");
    }
}
