//! `quorate restore`: restores a backup to a data directory, a running node or an RDB file.
//!
//! The restored state is what a simultaneous power failure of all nodes would have left. One node
//! receives all of it and resolves in-doubt transactions during normal startup.
//!
//! ```text
//! trial.rs     a temporary node that serves restored data
//! walk.rs      iterates over its keys
//! into.rs      copies selected keys to a running node
//! rdb.rs       writes all of them to a file for Redis
//! residency.rs keeps strict spaces in their regions
//! ```
//!
//! [`quorate_backup::restore`] rebuilds the tables, and [`Restoring`] the rest of the data directory.

mod into;
pub(crate) mod rdb;
mod residency;
mod trial;
mod walk;

use crate::cli::RestoreArgs;
use quorate_archive::About;
use quorate_backup::restore::{RestorePoint, Source, Tables, time};
use quorate_backup::{Contents, Place};
use quorate_base::Millis;
use quorate_base::text::{printable, printable_lines, shell_quote};
use quorate_client::output;
use quorate_client::progress::ProgressLine;
use quorate_client::terminal::{age, bytes, count};
use quorate_server::{Restored, Restoring};
use serde_json::json;
use std::fmt::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

/// A restore warns if its point in time is this much earlier than `--to`.
const EARLY_MS: Millis = 5_000;

/// `quorate restore`.
pub(crate) fn restore(args: &RestoreArgs) -> ExitCode {
    end(run(args))
}

/// `quorate backup list`.
pub(crate) fn list(place: &Place) -> ExitCode {
    end(Source::open(place, None).map(|source| listing(&source)))
}

fn listing(source: &Source) -> (String, ExitCode) {
    let problems = source.problems();
    output::fields(json!({ "series": source.list_json(), "problems": problems }));
    let code = if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    ([vec![source.list(now())], problems].concat().join("\n"), code)
}

fn end(result: Result<(String, ExitCode), String>) -> ExitCode {
    match result {
        Ok((text, code)) => {
            println!("{}", printable_lines(&text));
            code
        }
        Err(why) => output::fail(&why),
    }
}

fn run(args: &RestoreArgs) -> Result<(String, ExitCode), String> {
    let now = now();
    let time = args.to.as_deref().map(|text| time::parse(text, now)).transpose()?;
    let source = Source::open(&args.place, args.series.as_deref())?;
    if args.list {
        return Ok(listing(&source));
    }
    let time = time.map(|time| source.resolve(time, now)).transpose()?;
    let point = source.at(time)?;
    args.place.admit(
        &format!("the restore point of {}", time::show(point.cut().time)),
        point.shortfalls(),
    )?;
    output::fields(json!({
        "time_ms": point.cut().time,
        "shortfalls": point.shortfalls(),
        "omitted_spaces": Contents::of(&point.cut().about).omitted(),
    }));
    let early_ms = time.map_or(0, |time| time.saturating_sub(point.cut().time));
    if early_ms > EARLY_MS {
        eprintln!("quorate: the closest backup is {} before the requested time", age(early_ms));
    }
    let limits = residency::Limits::of(&point)?;
    let notes = limits.check(args)?;
    // clap waives a flag's need for `--into` if that conflicts with another given flag.
    if args.into.is_none()
        && [&args.prefix, &args.space, &args.rename].iter().any(|it| it.is_some())
    {
        if args.check {
            eprintln!("quorate: --check counts all keys; --prefix, --space and --as need --into");
        } else {
            into::check_selects_all(&point, args)?;
        }
    }
    let what = describe(&point, now) + &notes;
    if let Some(path) = &args.rdb {
        let text = format!("{}: {what}", rdb::write(&point, path, args.drop_field_ttls)?);
        return Ok((text, ExitCode::SUCCESS));
    }
    match (&args.data, &args.into) {
        (Some(dir), _) => {
            let mut progress = show_progress(point.bytes());
            let restoring = Restoring::begin(dir).map_err(|error| error.to_string())?;
            let restoring = restoring.with_rules(limits.later_rules().cloned().collect());
            let (restored, keys) =
                restore_to(&point, restoring.at(args.destination.clone()), &mut progress)?;
            output::fields(json!({ "keys": keys }));
            let next = what_next(dir, &point.cut().about, &restored);
            Ok((
                format!("restored {}: {what}\n\n{next}", count(keys as usize, "key")),
                ExitCode::SUCCESS,
            ))
        }
        (None, Some(address)) => {
            eprintln!("{what}");
            into::copy_keys(&point, &limits, address, args)
        }
        // clap's required group leaves only `--check`.
        (None, None) => Ok((try_out(&[point])? + &notes, ExitCode::SUCCESS)),
    }
}

/// Test-restores the latest backup of each cluster in a repository, and returns a summary.
pub(crate) fn try_last(place: &Place) -> Result<String, String> {
    try_out(&Source::open(place, None)?.last()?)
}

fn try_out(points: &[RestorePoint]) -> Result<String, String> {
    let (mut lines, mut total) = (Vec::new(), 0);
    for point in points {
        let keys = trial::try_out(point)?;
        total += keys;
        let (keys, what) = (count(keys as usize, "key"), describe(point, now()));
        lines.push(format!("a node restored from the backup serves {keys}: {what}"));
    }
    output::fields(json!({ "keys": total }));
    Ok(lines.join("\n"))
}

/// Describes a restore point's origin, time and age.
fn describe(point: &RestorePoint, now: Millis) -> String {
    let cut = point.cut();
    let name = match &*cut.about.name {
        "" => "the node".to_owned(),
        name => format!("the cluster '{}'", printable(name)),
    };
    format!("{name} as of {}, {} ago", time::show(cut.time), age(now.saturating_sub(cut.time)))
}

/// Receives each increment of restored bytes. An error aborts the restore.
type Watch<'a> = dyn FnMut(u64) -> Result<(), String> + 'a;

/// Builds a data directory, and returns its description and key count.
fn restore_to(
    point: &RestorePoint,
    restoring: Restoring,
    watch: &mut Watch<'_>,
) -> Result<(Restored, u64), String> {
    let about = &point.cut().about;
    let store = restoring.store().map_err(|error| error.to_string())?;
    let mut tables = Tables::new(&store, point.cut()).within(Restoring::memory_limit());
    for records in point.records() {
        let (records, bytes) = records?;
        records.into_iter().try_for_each(|record| tables.add(record))?;
        watch(bytes)?;
    }
    let marks = tables.finish()?;
    let of_users = marks.iter().filter(|(shard, _)| Some(**shard) != about.meta);
    let keys = of_users.map(|(_, mark)| mark.keys).sum();
    let restored = restoring.finish(&store, about, &marks).map_err(|error| error.to_string())?;
    Ok((restored, keys))
}

/// Returns instructions for starting the restored node.
fn what_next(dir: &Path, about: &About, restored: &Restored) -> String {
    let (dir, mut text) = (shell_quote(&dir.to_string_lossy()), String::new());
    let spaces = spaces_file(about);
    if restored.cluster.is_some() {
        let _ = write!(
            text,
            "The directory holds a new one-node cluster. Start it:\n\n  quorate serve --data \
             {dir}\n\nThen add nodes:\n\n  quorate cluster token"
        );
    } else if spaces.is_empty() {
        let _ = write!(text, "Start it:\n\n  quorate serve --data {dir}");
    } else {
        let _ = write!(
            text,
            "Start it with the original configuration, or one with these spaces:\n\n{spaces}\n  \
             quorate serve --data {dir} --config FILE"
        );
    }
    for space in &restored.elsewhere {
        let _ = write!(
            text,
            "\n\nSpace '{space}' is restricted to certain regions, but was restored here. \
             `quorate space show {}` lists them. Serve with one of them as --region, or change \
             them with `quorate space alter`.",
            shell_quote(space)
        );
    }
    text
}

/// Returns the TOML configuration of a standalone node's spaces.
fn spaces_file(about: &About) -> String {
    let mut text = String::new();
    // The default space is implicit.
    for space in about.spaces.iter().filter(|space| !space.prefix.is_empty()) {
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        let prefix = String::from_utf8_lossy(&space.prefix);
        let (name, prefix) = (quoted(&space.name), quoted(&prefix));
        let shards = space.shards;
        let _ = writeln!(text, "[[space]]\nname = {name}\nprefix = {prefix}\nshards = {shards}");
        if space.eventual {
            text += "consistency = \"eventual\"\n";
        }
    }
    text
}

fn now() -> Millis {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis() as u64)
}

/// Returns a [`Watch`] that shows the progress towards `total` bytes until it is dropped.
fn show_progress(total: u64) -> impl FnMut(u64) -> Result<(), String> {
    let (mut line, mut done) = (ProgressLine::start(), 0_u64);
    move |added: u64| {
        done += added;
        line.update(|took| {
            let part = done as f64 / total.max(1) as f64;
            let left = took.as_secs_f64() * (1.0 - part) / part.max(1e-6);
            let (done, total) = (bytes(done), bytes(total));
            format!("{done} of {total} restored, {} left", age((left * 1e3) as u64))
        });
        Ok(())
    }
}
