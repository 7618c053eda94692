//! `quorate import`: loads an RDB file into a node with `RESTORE`.
//!
//! A regular file is read twice, so that nothing is written if it is corrupt. Standard input and
//! pipes can be read only once.
//!
//! ```text
//! args.rs     the options
//! source.rs   reads the input and diagnoses other formats
//! check.rs    reading without writing
//! writer.rs   a pipeline of RESTORE to one node
//! parts.rs    values that are too large for one command
//! report.rs   the summary and the progress text
//! ```

mod args;
mod check;
mod error;
mod parts;
mod report;
mod source;
mod writer;

use crate::output;
use crate::progress::ProgressLine;
use crate::rdb::{MEMBER_EXPIRY_FIELD, MODULE_DATA, STORED_BYTES_MAX};
use crate::residency::Rules;
pub use args::ImportArgs;
use check::{Discard, DryRun};
use error::ImportError;
pub use error::WriteError;
pub use parts::split as split_restore;

use quorate_data::parse::glob;
use quorate_data::rdb::{Item, RdbError, RdbReader};
pub use report::Report;
use source::{Source, is_stdin};
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};
pub use writer::Writer;

/// The exit code if something was left out.
const LEFT_OUT: u8 = 3;

/// The reason for skipping keys whose database cannot be selected.
const NO_DATABASE: &str = "the database does not exist, or this user may not SELECT it (import \
     --into 0 merges all databases)";

/// Whether `path` is the input, or any file that is not text, as no dump is, compressed or not.
fn may_be_dump(path: &Path, input: &Path) -> bool {
    let is_binary = |file: File| {
        let mut start = Vec::new();
        // A character that is cut off at the end has no `error_len`.
        file.take(4_096).read_to_end(&mut start).is_ok()
            && (start.contains(&0)
                || str::from_utf8(&start).is_err_and(|it| it.error_len().is_some()))
    };
    // Reading a pipe would block.
    path.is_file()
        && (path.canonicalize().ok() == input.canonicalize().ok()
            || File::open(path).is_ok_and(is_binary))
}

/// `quorate import`.
pub fn import(args: &ImportArgs) -> ExitCode {
    if let Some(list) = args.list.as_deref().filter(|list| may_be_dump(list, &args.file)) {
        return output::fail(&format!(
            "--list would overwrite {}, which may be a dump",
            list.display()
        ));
    }
    // Without an input the import fails, and an earlier list stays.
    let list = args.list.as_deref().filter(|_| is_stdin(&args.file) || args.file.exists());
    let mut report = match Report::new(list) {
        Ok(report) => report,
        Err(why) => return output::fail(&why),
    };
    let done = run(args, &mut report);
    let reported = report.finish();
    print!("{}", report.text(args.check));
    output::fields(report.json());
    match done.and(reported) {
        Err(why) => output::fail(&why),
        Ok(()) if report.has_left() => ExitCode::from(LEFT_OUT),
        Ok(()) => ExitCode::SUCCESS,
    }
}

fn run(args: &ImportArgs, report: &mut Report) -> Result<(), String> {
    if args.check {
        let (mut source, mut sink) = (Source::open(&args.file)?, DryRun::new(args, report));
        let done = read(args, &Rules::default(), &mut source, "checking", &mut sink);
        return done.map_err(|why| why.to_string());
    }
    // Connect first, so that a wrong address fails before a long file is read.
    let mut writer =
        Writer::open(&args.at, args.is_address_named, (args.replace, args.keep), report)?;
    writer.split_large_values(args.split);
    let rules = writer.rules()?;
    let mut source = Source::open(&args.file)?;
    if source.bytes().is_some() {
        read(args, &rules, &mut source, "checking", &mut Discard::default())
            .map_err(|why| format!("{why}; nothing was written"))?;
        source = Source::open(&args.file)?;
    }
    let done = read(args, &rules, &mut source, "writing", &mut writer);
    // After bad input too, so that the report counts every key that was written.
    let finished = match done {
        Err(ImportError::Write(_)) => Ok(()),
        _ => writer.finish().map_err(ImportError::Write),
    };
    // Values from a pipe are written before its checksum is known.
    let advice = match args.replace || source.bytes().is_none() {
        true => "run it again with --replace",
        false => "run it again with --keep to continue",
    };
    done.and(finished).map_err(|why| format!("{why}. Keys already written remain; {advice}"))
}

/// Receives the keys and function libraries of a file.
trait Sink {
    fn key(&mut self, database: u64, item: &Key<'_>) -> Result<(), ImportError>;
    fn library(&mut self, code: &[u8]) -> Result<(), ImportError>;
    fn report(&mut self) -> &mut Report;
}

/// A key selected for import.
struct Key<'a> {
    name: &'a [u8],
    expiry: Option<u64>,
    idle_seconds: Option<u64>,
    value: quorate_data::rdb::StoredValue<'a>,
}

/// Reads the whole file and passes the selected items to `sink`.
fn read(
    args: &ImportArgs,
    rules: &Rules,
    source: &mut Source,
    doing: &'static str,
    sink: &mut dyn Sink,
) -> Result<(), ImportError> {
    use ImportError::Input;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis() as u64);
    let mut reader = RdbReader::new(STORED_BYTES_MAX);
    let mut progress = ProgressLine::start();
    let total = source.bytes();
    let mut last_key = Vec::new();
    loop {
        let position = reader.position();
        let item = match reader.next_item() {
            Ok(Some(item)) => item,
            Ok(None) => {
                let piece = source.read().map_err(Input)?;
                if piece.is_empty() {
                    return Err(Input(source.cut_off(&reader)));
                }
                reader.feed(piece);
                continue;
            }
            Err(RdbError::NotRdb) => return Err(Input(source.guess())),
            Err(error) => return Err(Input(source.explain(&error))),
        };
        match item {
            Item::About(name, _) if *name == *MEMBER_EXPIRY_FIELD => {
                sink.report().member_expires(&last_key);
            }
            Item::About(name, value)
                if *name == *b"aof-base" && *value == *b"1" && !args.allow_aof_base =>
            {
                return Err(Input(source::AOF_BASE.into()));
            }
            Item::ModuleData(name) => sink.report().leave(MODULE_DATA, name.as_bytes(), 0),
            Item::About(..) => {}
            Item::Library(code) => sink.library(&code)?,
            Item::Key { database, name, expiry, idle_seconds, value } => {
                last_key.clear();
                let into = args.into.unwrap_or(database);
                let key = Key { name, expiry, idle_seconds, value };
                if is_wanted(args, database, name) {
                    last_key.extend_from_slice(name);
                    if expiry.is_some_and(|at| at <= now) {
                        sink.report().expired += 1;
                    } else if let Some(what) = value.foreign() {
                        sink.report().leave(&what, name, database);
                    } else if !value.is_whole() {
                        sink.report().leave("longer than 512 MiB", name, database);
                    } else {
                        rules.check_key(into, name).map_err(Input)?;
                        sink.key(into, &key)?;
                    }
                }
                let keys = sink.report().seen();
                // Reading the clock costs more than processing a key.
                if keys.is_multiple_of(64) {
                    progress
                        .update(|took| report::progress_text(doing, position, total, keys, took));
                }
            }
            Item::End => break,
        }
    }
    drop(progress);
    source.check_tail(reader.rest()).map_err(Input)
}

fn is_wanted(args: &ImportArgs, database: u64, name: &[u8]) -> bool {
    (args.db.is_empty() || args.db.contains(&database))
        && args.matching.as_ref().is_none_or(|pattern| glob(pattern.as_bytes(), name))
}
