//! Terminal output: colours, tables, wrapping and number formats.

use std::fmt::Write as _;
use unicode_width::UnicodeWidthStr as _;

/// The style of a span of text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Style {
    /// The terminal's default.
    #[default]
    Plain,
    /// A heading.
    Title,
    /// Secondary text, such as advice.
    Dim,
    /// A healthy state.
    Good,
    /// A state that needs attention.
    Warn,
    /// A failure.
    Bad,
}

impl Style {
    fn code(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Title => "\x1b[1m",
            Self::Dim => "\x1b[2m",
            Self::Good => "\x1b[32m",
            Self::Warn => "\x1b[33m",
            Self::Bad => "\x1b[31m",
        }
    }
}

/// A line of styled spans.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Line(Vec<(Style, String)>);

impl Line {
    /// Starts a line with one span of text.
    pub fn new(style: Style, text: impl Into<String>) -> Self {
        Self(vec![(style, text.into())])
    }

    /// Appends a span of text.
    #[must_use]
    pub fn with(mut self, style: Style, text: impl Into<String>) -> Self {
        self.0.push((style, text.into()));
        self
    }

    /// Wraps the line at `width` with a hanging indent. A wrapped line has its first span's style.
    pub fn wrapped(self, width: usize) -> Vec<Self> {
        let text = self.show(false, usize::MAX);
        if width_of(&text) <= width {
            return vec![self];
        }
        let style = self.0[0].0;
        let margin = &text[..text.len() - text.trim_start().len()];
        let lines = wrap(&text, width.saturating_sub(margin.len() + 2));
        let indented = |(row, line): (usize, String)| {
            let hang = if row == 0 { "" } else { "  " };
            Self::new(style, format!("{margin}{hang}{line}"))
        };
        lines.into_iter().enumerate().map(indented).collect()
    }

    fn width(&self) -> usize {
        self.0.iter().map(|(_, text)| width_of(text)).sum()
    }

    /// Renders the line, truncated to `width`.
    pub fn show(&self, colours: bool, width: usize) -> String {
        let (mut out, mut left) = (String::new(), width);
        for (style, text) in &self.0 {
            let mut text: String = text.chars().map(plain).collect();
            let wanted = width_of(&text);
            if wanted > left {
                let ends = text.char_indices().map(|(at, _)| at);
                let end = ends.take_while(|at| width_of(&text[..*at]) <= left).last();
                text.truncate(end.unwrap_or(0));
            }
            left = left.saturating_sub(wanted);
            match style.code() {
                code if colours && !code.is_empty() && !text.is_empty() => {
                    let _ = write!(out, "{code}{text}\x1b[0m");
                }
                _ => out.push_str(&text),
            }
        }
        out.truncate(out.trim_end().len());
        out
    }
}

/// Blanks control characters, since text from nodes is untrusted.
fn plain(c: char) -> char {
    if c.is_control() { ' ' } else { c }
}

/// A cell of a table.
pub type Cell = (Style, String);

/// A cell without a style.
#[allow(clippy::needless_pass_by_value)] // Accepts numbers and strings alike.
pub fn cell(text: impl ToString) -> Cell {
    (Style::Plain, text.to_string())
}

/// Lays out a table. A title that starts with `>` right-aligns its column.
pub fn table(titles: &[&str], rows: Vec<Vec<Cell>>) -> Vec<Line> {
    let bare = |title: &str| title.trim_start_matches('>').to_owned();
    let width = |at: usize| {
        let cells = rows.iter().filter_map(|row| row.get(at)).map(|(_, text)| width_of(text));
        cells.chain([width_of(&bare(titles[at]))]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..titles.len()).map(width).collect();
    let head = titles.iter().map(|title| (Style::Dim, bare(title))).collect();
    let line = |row: Vec<Cell>| {
        let mut line = Line::default();
        for (at, (style, text)) in row.into_iter().enumerate() {
            let space = " ".repeat(widths[at].saturating_sub(width_of(&text)));
            let (before, after) =
                if titles[at].starts_with('>') { (space.as_str(), "") } else { ("", &*space) };
            let gap = if at == 0 { "" } else { "  " };
            line = line.with(Style::Plain, format!("{gap}{before}")).with(style, text);
            line = line.with(Style::Plain, after);
        }
        line
    };
    std::iter::once(head).chain(rows).map(line).collect()
}

/// Lays out a table within `width` by dropping columns, highest rank first. Rank 0 always stays.
pub fn fitted(titles: &[(&str, u8)], rows: Vec<Vec<Cell>>, width: usize) -> Vec<Line> {
    let lines = table(&titles.iter().map(|(title, _)| *title).collect::<Vec<_>>(), rows.clone());
    let widest = lines.iter().map(Line::width).max().unwrap_or(0);
    let last = titles.iter().map(|(_, rank)| *rank).max().unwrap_or(0);
    if widest <= width || last == 0 {
        return lines;
    }
    let keep = |at: &usize| titles[*at].1 < last;
    let row = |row: Vec<Cell>| {
        row.into_iter().enumerate().filter(|(at, _)| keep(at)).map(|(_, cell)| cell).collect()
    };
    let titles: Vec<_> = (0..titles.len()).filter(keep).map(|at| titles[at]).collect();
    fitted(&titles, rows.into_iter().map(row).collect(), width)
}

/// Lays out a [`table`] within `width`. Columns that do not fit continue in another table below,
/// which repeats the first column.
pub fn folded(titles: &[&str], rows: Vec<Vec<Cell>>, width: usize) -> Vec<Line> {
    let leading = |columns: usize| {
        let rows = rows.iter().map(|row| row.iter().take(columns).cloned().collect());
        table(&titles[..columns], rows.collect())
    };
    let fits = |columns: &usize| leading(*columns).iter().all(|line| line.width() <= width);
    let columns = (2..=titles.len()).rev().find(fits).unwrap_or(titles.len().min(2));
    let mut lines = leading(columns);
    if columns < titles.len() {
        let titles = [&titles[..1], &titles[columns..]].concat();
        let rest = |row: Vec<Cell>| -> Vec<Cell> {
            row.iter().take(1).chain(row.iter().skip(columns)).cloned().collect()
        };
        lines.push(Line::default());
        lines.extend(folded(&titles, rows.into_iter().map(rest).collect(), width));
    }
    lines
}

/// Breaks a paragraph between words. Only a word longer than `width` overflows its line.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if width_of(line.as_str()) + width_of(word) < width => {
                line.extend([" ", word]);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// The width of a text in a terminal.
fn width_of(text: &str) -> usize {
    text.width()
}

/// `1 shard`, `2 shards`, `2 copies`, `2 keys`.
pub fn count(number: usize, noun: &str) -> String {
    match (number, noun.strip_suffix('y').filter(|stem| !stem.ends_with('e'))) {
        (1, _) => format!("1 {noun}"),
        (_, Some(stem)) => format!("{number} {stem}ies"),
        _ => format!("{number} {noun}s"),
    }
}

/// Prints the error of a failed check as a warning.
pub fn warn(checked: Result<(), impl std::fmt::Display>) {
    if let Err(why) = checked {
        eprintln!("warning: {why}");
    }
}

/// A number in at most five characters: `999`, `12.3k`, `4.5M`.
pub fn short(number: f64) -> String {
    scaled(number, 1_000.0, &["", "k", "M", "G", "T", "P"])
}

/// Bytes in their largest unit: `999 B`, `1.5 MiB`.
pub fn bytes(bytes: u64) -> String {
    scaled(bytes as f64, 1_024.0, &[" B", " KiB", " MiB", " GiB", " TiB", " PiB"])
}

/// Formats bytes compactly: `1.5M`.
pub fn short_bytes(bytes: u64) -> String {
    scaled(bytes as f64, 1_024.0, &["", "K", "M", "G", "T", "P"])
}

fn scaled(number: f64, step: f64, units: &[&str]) -> String {
    let (mut value, mut at) = (number, 0);
    // Use the next unit if rounding would reach it.
    while value >= step - 0.5 && at + 1 < units.len() {
        (value, at) = (value / step, at + 1);
    }
    let digits = usize::from(at > 0 && value < 99.95);
    format!("{value:.digits$}{}", units[at])
}

/// Microseconds: `85 µs`, `1.2 ms`, `3.4 s`; `-` if there are none.
pub fn duration(us: Option<u64>) -> String {
    match us {
        None => "-".into(),
        Some(us @ 0..=999) => format!("{us} µs"),
        Some(us @ 1_000..=99_949) => format!("{:.1} ms", us as f64 / 1e3),
        Some(us @ 99_950..=999_499) => format!("{:.0} ms", us as f64 / 1e3),
        Some(us) => format!("{:.1} s", us as f64 / 1e6),
    }
}

/// A long time: `45 s`, `12 min`, `3 h`, `5 d`.
pub fn age(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7_199 => format!("{} min", seconds / 60),
        7_200..=172_799 => format!("{} h", seconds / 3_600),
        _ => format!("{} d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short() {
        let shown: Vec<String> =
            [0.0, 999.0, 999.6, 12_345.0, 4_500_000.0, 123_456_789.0].map(short).into();
        assert_eq!(shown, ["0", "999", "1.0k", "12.3k", "4.5M", "123M"]);
        assert_eq!([0, 1_023, 1_536, 5 << 30].map(bytes), ["0 B", "1023 B", "1.5 KiB", "5.0 GiB"]);
        let durations = [None, Some(999), Some(1_250), Some(250_000), Some(3_400_000)];
        assert_eq!(durations.map(duration), ["-", "999 µs", "1.2 ms", "250 ms", "3.4 s"]);
        assert_eq!([45_000, 600_000, 90_000_000].map(age), ["45 s", "10 min", "25 h"]);
        assert_eq!(
            ["shard", "copy", "key"].map(|noun| count(2, noun)),
            ["2 shards", "2 copies", "2 keys"]
        );
    }

    #[test]
    fn tables_align_and_lines_are_cut() {
        let rows = vec![vec![cell("a"), (Style::Bad, "7".into())], vec![cell("bcd"), cell(10)]];
        let lines = table(&["NAME", ">N"], rows);
        let shown: Vec<String> = lines.iter().map(|line| line.show(false, 80)).collect();
        assert_eq!(shown, ["NAME   N", "a      7", "bcd   10"]);
        assert_eq!(lines[1].show(true, 80), "a      \x1b[31m7\x1b[0m");
        assert_eq!(lines[2].show(true, 3), "bcd");
    }

    #[test]
    fn wide_characters_take_two_columns() {
        let rows = vec![vec![cell("東京"), cell(1)], vec![cell("e\u{301}"), cell(2)]];
        let lines = table(&["A", "B"], rows);
        let shown: Vec<String> = lines.iter().map(|line| line.show(false, 80)).collect();
        assert_eq!(shown, ["A     B", "東京  1", "e\u{301}     2"]);
        assert_eq!(lines[1].show(false, 3), "東");
    }

    #[test]
    fn narrow_output_loses_nothing() {
        let shown = |lines: Vec<Line>| Vec::from_iter(lines.iter().map(|it| it.show(false, 80)));
        let fold = |width| shown(folded(&["A", "B", "C"], vec![[1, 2, 3].map(cell).into()], width));
        assert_eq!(fold(7), ["A  B  C", "1  2  3"]);
        for width in [0, 6] {
            assert_eq!(fold(width), ["A  B", "1  2", "", "A  C", "1  3"]);
        }
        let line = Line::new(Style::Dim, "  → one two three");
        assert_eq!(shown(line.wrapped(13)), ["  → one two", "    three"]);
    }

    #[test]
    fn control_characters_do_not_reach_the_terminal() {
        assert_eq!(Line::new(Style::Plain, "a\x1b[2Jb").show(true, 80), "a [2Jb");
    }
}
