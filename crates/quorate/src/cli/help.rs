//! Lays out `--help` for the terminal's width.
//!
//! In `after_help`, an unindented line is a paragraph and is wrapped. An indented line is an
//! example and is printed verbatim, so that it can be pasted. clap would wrap both, so the text
//! goes into the help template, which clap does not wrap. Braces in it must be paired and unnested.

use crate::tty::terminal_width;
use clap::Command;
use quorate_client::environment;
use quorate_client::terminal::wrap;

/// The width of help in a pipe or a wide terminal.
const FULL_WIDTH: usize = 100;
const TEMPLATE: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n{all-args}";

/// Returns the width at which help wraps.
pub(super) fn width() -> usize {
    let columns = terminal_width().or_else(|| environment::variable("COLUMNS")?.parse().ok());
    columns.filter(|columns| (1..FULL_WIDTH).contains(columns)).unwrap_or(FULL_WIDTH)
}

/// Lays out the help of a command and its subcommands for `width` columns.
pub(super) fn with_layout(mut command: Command, width: usize) -> Command {
    let text = after_help(&command);
    if !text.is_empty() {
        let lay_out = |line: &str| {
            if line.starts_with(' ') { line.to_owned() } else { wrap(line, width).join("\n") }
        };
        let lines: Vec<String> = text.lines().map(lay_out).collect();
        command = command.help_template(format!("{TEMPLATE}\n\n{}", lines.join("\n")));
    }
    command.term_width(width).mut_subcommands(|command| with_layout(command, width))
}

/// Returns the text that follows a command's options.
pub(super) fn after_help(command: &Command) -> String {
    let text = command.get_after_long_help().or(command.get_after_help());
    text.map(ToString::to_string).unwrap_or_default()
}

#[cfg(test)]
pub(super) mod tests {
    use super::{FULL_WIDTH, after_help, with_layout};
    use crate::cli::Cli;
    use clap::{Command, CommandFactory as _};
    use std::path::Path;

    /// Returns every visible command with its full name, parents first.
    pub(crate) fn commands() -> Vec<(String, Command)> {
        let mut pending = vec![("quorate".to_owned(), Cli::command())];
        let mut all = Vec::new();
        while let Some((name, command)) = pending.pop() {
            let children = Vec::from_iter(command.get_subcommands().filter(|it| !it.is_hide_set()));
            for child in children.into_iter().rev() {
                pending.push((format!("{name} {}", child.get_name()), child.clone()));
            }
            all.push((name, command));
        }
        all
    }

    /// Compares a file, relative to this crate, with `actual`. `QUORATE_BLESS` rewrites it.
    pub(crate) fn check_file(path: &str, actual: &str) {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
        if std::env::var_os("QUORATE_BLESS").is_some() {
            std::fs::write(&file, actual).unwrap();
        }
        let stored = std::fs::read_to_string(&file).unwrap_or_default();
        let difference = stored.lines().zip(actual.lines()).find(|(old, new)| old != new);
        assert!(stored == actual, "{path} is out of date; set QUORATE_BLESS=1: {difference:#?}");
    }

    fn without_variables(command: Command) -> Command {
        command.mut_args(|arg| arg.env(None)).mut_subcommands(without_variables)
    }

    /// Returns the output of `NAME --help` in an empty environment.
    fn help(name: &str, width: usize) -> String {
        let command = with_layout(without_variables(Cli::command()), width);
        let help = command.try_get_matches_from(name.split(' ').chain(["--help"])).unwrap_err();
        assert_eq!(help.exit_code(), 0, "{help}");
        help.to_string()
    }

    #[test]
    fn help_matches_the_snapshot() {
        let mut lines = Vec::new();
        for (name, _) in commands() {
            lines.push(format!("$ {name} --help"));
            lines.extend(help(&name, FULL_WIDTH).lines().map(|line| line.trim_end().to_owned()));
            lines.push(String::new());
        }
        check_file("src/cli/help.txt", &lines.join("\n"));
    }

    #[test]
    fn paragraphs_wrap_and_examples_stay_intact_at_any_width() {
        for (name, command) in commands() {
            let source = after_help(&command);
            let examples = Vec::from_iter(source.lines().filter(|line| line.starts_with(' ')));
            for width in [40, 60, 80, 100] {
                let help = help(&name, width);
                for example in &examples {
                    assert!(help.lines().any(|line| line == *example), "{name}: {example}");
                }
                // clap never wraps the usage line, and lays out the indented options itself.
                for line in help.lines().filter(|it| !it.starts_with(' ') && it.contains(' ')) {
                    let fits = line.trim_end().chars().count() <= width;
                    assert!(fits || line.starts_with("Usage:"), "{name} at {width}: {line}");
                }
            }
        }
    }

    #[test]
    fn paragraphs_have_no_hard_line_breaks() {
        let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');
        for (name, command) in commands() {
            let about = command.get_long_about().map(ToString::to_string).unwrap_or_default();
            let text = format!("{about}\n\n{}", after_help(&command));
            for (line, next) in text.lines().zip(text.lines().skip(1)) {
                assert!(!(is_prose(line) && is_prose(next)), "{name}: {line}");
            }
        }
    }
}
