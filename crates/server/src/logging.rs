//! Logging to standard error, as text or JSON.

mod output;

pub(crate) use output::{exit, flush, say};

use crate::args::LogFormat;
use quorate_base::text::printable;
use std::io::IsTerminal;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{FormatFields, debug_fn};
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// Starts logging. `filter` lists levels, by module where it names one: `info,quorate_server=debug`.
pub(crate) fn start(format: LogFormat, filter: &str) -> Result<(), String> {
    let lines = tracing_subscriber::fmt::layer().with_writer(|| output::Writer).with_target(false);
    let lines = match format {
        LogFormat::Human => {
            lines.with_ansi(std::io::stderr().is_terminal()).fmt_fields(escaped_fields()).boxed()
        }
        LogFormat::Json => lines.json().boxed(),
    };
    tracing_subscriber::registry().with(lines.with_filter(levels(filter)?)).init();
    Ok(())
}

/// Escapes every message and field, so that user input cannot forge log lines or control a
/// terminal. JSON has its own escaping.
fn escaped_fields() -> impl for<'a> FormatFields<'a> + Send + Sync {
    let fields = debug_fn(|out, field, value| {
        let text = printable(&format!("{value:?}"));
        match field.name() {
            "message" => out.write_str(&text),
            name => write!(out, "{name}={text}"),
        }
    });
    fields.delimited(" ")
}

fn levels(filter: &str) -> Result<Targets, String> {
    let parts = filter.split(',').map(str::trim).filter(|part| !part.is_empty());
    parts.into_iter().try_fold(Targets::new(), |all, part| {
        let (module, level) = part.rsplit_once('=').map_or((None, part), |(m, l)| (Some(m), l));
        // Redis' names.
        let level = match level {
            "warning" => "warn",
            "notice" => "info",
            "verbose" => "debug",
            "nothing" => "off",
            other => other,
        };
        // `LevelFilter` would accept the empty string.
        let known = level.parse::<LevelFilter>().ok().filter(|_| !level.is_empty());
        let level = known.ok_or_else(|| {
            format!(
                "invalid log filter '{filter}': '{level}' is not a level; expected off, error, \
                 warn, info, debug or trace"
            )
        })?;
        Ok(match module {
            Some(module) => all.with_target(module, level),
            None => all.with_default(level),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;

    #[test]
    fn levels_are_by_module_and_errors_name_the_filter() {
        let some = levels("warn, quorate_server=debug").unwrap();
        assert!(some.would_enable("quorate_server::journal", &Level::DEBUG));
        assert!(!some.would_enable("quorate_backup", &Level::INFO));
        assert!(some.would_enable("quorate_backup", &Level::WARN));
        for text in ["inof", "[[", "quorate=", "warn,quorate=loud"] {
            assert!(levels(text).unwrap_err().contains(text), "{text}");
        }
    }
}
