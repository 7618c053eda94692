//! Standard output of a subcommand: its text, or with `--json` one object at its end.

use quorate_base::text::printable_lines;
use serde_json::{Map, Value, json};
use std::fmt;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

#[derive(Default)]
struct Captured {
    text: String,
    fields: Map<String, Value>,
}

/// Like standard output itself, this belongs to the whole process.
fn captured() -> MutexGuard<'static, Option<Captured>> {
    static CAPTURED: Mutex<Option<Captured>> = Mutex::new(None);
    CAPTURED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The first error in writing to standard output.
static WRITE_ERROR: OnceLock<io::Error> = OnceLock::new();

/// Runs a subcommand, and prints its result as JSON.
pub fn as_json(run: impl FnOnce() -> ExitCode) -> ExitCode {
    *captured() = Some(Captured::default());
    let code = run();
    let Captured { text, mut fields } = captured().take().unwrap_or_default();
    fields.insert("ok".into(), (code == ExitCode::SUCCESS).into());
    fields.insert("text".into(), text.trim().into());
    println!("{}", pretty(&Value::Object(fields)));
    code
}

/// Turns a subcommand's success into a failure if some of its output was lost.
pub fn check_written(code: ExitCode) -> ExitCode {
    note_write(io::stdout().flush());
    let Some(error) = WRITE_ERROR.get() else { return code };
    let failure = fail(&format!("the command has run, but cannot write its output: {error}"));
    if code == ExitCode::SUCCESS { failure } else { code }
}

fn note_write(result: io::Result<()>) {
    // A reader such as `head` closes its pipe when it has enough.
    if let Some(error) = result.err().filter(|it| it.kind() != io::ErrorKind::BrokenPipe) {
        WRITE_ERROR.get_or_init(|| error);
    }
}

/// Formats JSON for a terminal, which may act on the control characters that JSON need not escape.
pub fn pretty(json: &Value) -> String {
    let escape = |it: char| match it {
        '\u{7f}'..='\u{9f}' => format!("\\u{:04x}", u32::from(it)),
        _ => it.into(),
    };
    format!("{json:#}").chars().map(escape).collect()
}

/// Whether the text is held back for the JSON result.
pub fn is_json() -> bool {
    captured().is_some()
}

/// Prints text, leaving errors to [`check_written`].
pub fn print(text: fmt::Arguments<'_>) {
    let text = text.to_string();
    match &mut *captured() {
        Some(captured) => captured.text += &text,
        None => note_write(io::stdout().write_all(text.as_bytes())),
    }
}

/// Adds the fields of an object to the JSON result.
pub fn fields(object: Value) {
    let Value::Object(object) = object else { panic!("fields come as an object") };
    if let Some(captured) = &mut *captured() {
        captured.fields.extend(object);
    }
}

/// Reports why the subcommand has failed.
pub fn fail(why: &str) -> ExitCode {
    eprintln!("quorate: {}", printable_lines(why));
    fields(json!({ "error": why }));
    ExitCode::FAILURE
}

/// Like [`fail`], for a subcommand with a JSON format of its own that has no result to print.
pub fn fail_without_result(why: &str, wants_json: bool) -> ExitCode {
    if wants_json { as_json(|| fail(why)) } else { fail(why) }
}

/// Prints a subcommand's result, and returns its exit code.
pub fn end(result: Result<String, String>) -> ExitCode {
    match result {
        Ok(text) => {
            println!("{}", printable_lines(&text));
            ExitCode::SUCCESS
        }
        Err(why) => fail(&why),
    }
}
