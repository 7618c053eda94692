//! Experiments as text for a terminal.

use quorate_sim::lab::{COURSE, Experiment, Report, Run, Table};
use std::ops::RangeInclusive;

/// The words of the product that a report explains if it uses them.
const TERMS: [(&str, &str); 3] = [
    (
        "space",
        "A space is the keys with one prefix, which share a choice of consistency and placement.",
    ),
    ("NOQUORUM", "`NOQUORUM`: the node reached no majority, and the command did not execute."),
    ("UNKNOWN", "`UNKNOWN`: the node cannot tell whether the command has executed."),
];

/// The range of line widths. Output to a pipe uses the widest.
const COLUMNS: RangeInclusive<usize> = 40..=100;

const BOLD: &str = "1";
const FAINT: &str = "2";
const CODE: &str = "36";
const BAD: &str = "1;31";

/// How text is laid out.
pub(super) struct Text {
    columns: usize,
    has_colours: bool,
}

impl Text {
    pub(super) fn for_stdout() -> Self {
        let columns = crate::tty::terminal_width().unwrap_or(usize::MAX);
        Self {
            columns: columns.clamp(*COLUMNS.start(), *COLUMNS.end()),
            has_colours: crate::tty::has_colours(),
        }
    }

    pub(super) fn list(&self) -> String {
        let mut out = self.paragraph(
            "",
            "The classic problems of distributed systems, as experiments on Quorate's real nodes in \
             a simulated world, in the order of a course.",
        );
        for (heading, experiments) in COURSE {
            out += &self.heading(heading);
            for Experiment { name, title, options, .. } in experiments {
                out += &self.hanging(&format!("  {name:<13}"), BOLD, title);
                out += &self.paint(FAINT, &self.paragraph(&" ".repeat(15), &options.join(" ")));
            }
        }
        let (_, experiments) = COURSE[0];
        let first = experiments[0].name;
        out + &format!("\nBegin with: quorate lab {first}\nAll take --seed N and --html FILE.\n")
    }

    pub(super) fn report(
        &self,
        experiment: &Experiment,
        report: &Report,
        variations: &[(String, &str)],
    ) -> String {
        let mut out = self.heading(experiment.title) + &self.paragraph("", experiment.watch);
        out.extend(report.runs.iter().map(|run| self.run(run)));
        out += &self.heading("Results");
        out.extend(report.table.iter().map(|table| self.table(table) + "\n"));
        for check in &report.checks {
            out += &match check.kept {
                true => self.hanging("  ● kept    ", BOLD, &check.text),
                false => self.hanging("  ✖ BROKEN  ", BAD, &check.text),
            };
        }
        out += &self.heading("What it cost");
        out += &self.paragraph("  ", &report.cost);
        let terms = Vec::from_iter(TERMS.iter().filter(|(word, _)| out.contains(word)));
        if !terms.is_empty() {
            out += &self.heading("Terms");
        }
        out.extend(terms.into_iter().map(|(_, meaning)| self.paragraph("  ", meaning)));
        out += &self.heading("Try next");
        for (command, why) in variations {
            out += &format!("{}    {}\n", self.paragraph("  ", why), self.paint(CODE, command));
        }
        out
    }

    fn run(&self, run: &Run) -> String {
        let mut out = self.heading(&run.title) + &self.paragraph("  ", &run.scene) + "\n";
        for (number, step) in (1..).zip(&run.steps) {
            let when = format!("{number:>4} {:>7.3} s  ", step.at as f64 / 1e6);
            out += &self.hanging(&when, FAINT, &step.text);
        }
        out
    }

    fn table(&self, rows: &Table) -> String {
        let plain = |cell: &str| cell.replace('`', "");
        let width =
            |column: usize| rows.iter().map(|row| plain(&row[column]).chars().count()).max();
        let line = |row: &Vec<String>| {
            let cell = |(column, cell): (usize, &String)| {
                format!("  {:<1$} ", plain(cell), width(column).unwrap_or(0))
            };
            row.iter().enumerate().map(cell).collect::<String>().trim_end().to_owned() + "\n"
        };
        self.paint(FAINT, &line(&rows[0])) + &rows[1..].iter().map(line).collect::<String>()
    }

    fn heading(&self, text: &str) -> String {
        format!("\n{}\n\n", self.paint(BOLD, &text.replace('`', "")))
    }

    fn paragraph(&self, indent: &str, text: &str) -> String {
        let lines = self.wrap(text, self.columns - indent.len());
        lines.iter().map(|line| format!("{indent}{line}\n")).collect()
    }

    /// A paragraph with a label in its indentation.
    fn hanging(&self, label: &str, style: &str, text: &str) -> String {
        let indent = " ".repeat(label.chars().count());
        self.paint(style, label) + &self.paragraph(&indent, text)[indent.len()..]
    }

    /// Breaks lines between words, but not within `code`, nor between a number and its unit.
    fn wrap(&self, text: &str, columns: usize) -> Vec<String> {
        let mut words: Vec<String> = Vec::new();
        for word in text.split(' ') {
            let is_unit = matches!(word.trim_end_matches(['.', ',', ':', ';']), "s" | "ms");
            match words.last_mut() {
                Some(last) if is_unit || last.matches('`').count() % 2 == 1 => {
                    *last += &format!(" {word}");
                }
                _ => words.push(word.into()),
            }
        }
        let mut lines: Vec<String> = Vec::new();
        for word in words {
            match lines.last_mut() {
                Some(line) if line.chars().count() + word.chars().count() < columns => {
                    *line += &format!(" {word}");
                }
                _ => lines.push(word),
            }
        }
        lines.iter().map(|line| self.code(line)).collect()
    }

    /// Where there are colours, they take the place of backticks.
    fn code(&self, line: &str) -> String {
        if !self.has_colours {
            return line.into();
        }
        let part = |(nth, part): (usize, &str)| match nth % 2 {
            0 => part.to_owned(),
            _ => self.paint(CODE, part),
        };
        line.split('`').enumerate().map(part).collect()
    }

    fn paint(&self, style: &str, text: &str) -> String {
        if self.has_colours { format!("\x1b[{style}m{text}\x1b[0m") } else { text.into() }
    }
}
