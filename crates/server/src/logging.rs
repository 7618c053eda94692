//! Logging to standard error, as text or JSON.

use crate::args::LogFormat;
use quorate_base::text::printable;
use std::io::IsTerminal;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{FormatFields, debug_fn};
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// Module paths that log filters of release 0.1 name, and their current paths. The first match applies.
/// `quorate` alone needs no alias: a filter matches by prefix, so it covers every `quorate_*` crate.
const MODULE_ALIASES: &[(&str, &str)] = &[
    ("quorate::allocator", "quorate_server::allocator"),
    ("quorate::backup", "quorate_backup"),
    ("quorate::page", "quorate_dashboard"),
    ("quorate::serve::exchange", "quorate_server::redis_sync"),
    ("quorate::serve::found", "quorate_server::startup"),
    ("quorate::serve::http::page", "quorate_server::http::dashboard"),
    ("quorate::serve::worker", "quorate_server::event_loop"),
    ("quorate::serve", "quorate_server"),
];

/// Starts logging. `filter` lists levels, by module where it names one: `info,quorate_server=debug`.
pub(crate) fn start(format: LogFormat, filter: &str) -> Result<(), String> {
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_target(false);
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
            Some(module) => all.with_target(resolve_alias(module), level),
            None => all.with_default(level),
        })
    })
}

fn resolve_alias(module: &str) -> String {
    MODULE_ALIASES
        .iter()
        .find_map(|(alias, path)| Some(format!("{path}{}", module.strip_prefix(alias)?)))
        .unwrap_or_else(|| module.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;

    #[test]
    fn released_module_paths_select_the_current_modules() {
        for (filter, target) in [
            ("quorate", module_path!()),
            ("quorate", "quorate_backup::archiving"),
            ("quorate::serve", module_path!()),
            ("quorate::serve::peers", "quorate_server::peers::session"),
            ("quorate::serve::worker", "quorate_server::event_loop"),
            ("quorate::serve::exchange::follow", "quorate_server::redis_sync::follow::stream"),
            ("quorate::page::server", "quorate_dashboard::server"),
            ("quorate_server::store", "quorate_server::store"),
        ] {
            let levels = levels(&format!("warn,{filter}=debug")).unwrap();
            assert!(levels.would_enable(target, &Level::DEBUG), "{filter}");
            assert!(!levels.would_enable("script", &Level::INFO), "{filter}");
        }
        let nested = levels("quorate::serve::found=off,quorate::serve=debug").unwrap();
        assert!(!nested.would_enable("quorate_server::startup", &Level::ERROR));
    }

    #[test]
    fn every_alias_names_an_existing_module() {
        for (_, path) in MODULE_ALIASES {
            let (name, module) = path.split_once("::").unwrap_or((path, "lib"));
            let (name, module) = (name.trim_start_matches("quorate_"), module.replace("::", "/"));
            let file = format!("{}/../{name}/src/{module}.rs", env!("CARGO_MANIFEST_DIR"));
            assert!(std::path::Path::new(&file).is_file(), "{file} is missing");
        }
    }

    #[test]
    fn levels_are_by_module_and_errors_name_the_filter() {
        let some = levels("warn, quorate::serve=debug").unwrap();
        assert!(some.would_enable("quorate_server::journal", &Level::DEBUG));
        assert!(!some.would_enable("quorate_backup", &Level::INFO));
        assert!(some.would_enable("quorate_backup", &Level::WARN));
        for text in ["inof", "[[", "quorate=", "warn,quorate=loud"] {
            assert!(levels(text).unwrap_err().contains(text), "{text}");
        }
    }
}
