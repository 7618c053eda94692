//! The subcommands of `quorate backup`: create, follow and verify.

use crate::archiving::{Done, Plan, now};
use crate::nodes::{Caller, REPLY_TIMEOUT, about, declare_region, report_to_nodes};
use crate::repository::{Key, Repository};
use crate::residency::Contents;
use crate::series::archive;
use crate::{How, Place};
use quorate_base::Millis;
use quorate_base::text::shell_quote;
use quorate_client::args::At;
use quorate_client::connection::Session;
use quorate_client::host::Host;
use quorate_client::os::stop_on_signal;
use quorate_client::output;
use quorate_client::residency::Destination;
use quorate_client::terminal::{age, bytes, count};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The intervals between cuts for `create`, which needs only one, and for `follow`.
const CREATE_CUT_MS: Millis = 500;
const FOLLOW_CUT_MS: Millis = 1_000;

/// Writes a temporary backup of a node's cluster to a directory, for that node's own use.
pub fn create_for(host: &dyn Host, url: &str) -> Result<(), String> {
    let (caller, every_ms, stop) = (Caller::Node(host), CREATE_CUT_MS, Arc::default());
    let plan = Plan {
        caller,
        url,
        key: None,
        follows: false,
        is_full: true,
        every_ms,
        rate: None,
        keep_ms: None,
        without: &[],
        stop,
    };
    archive(&plan).map(drop)
}

fn plan<'a>(at: &'a At, place: &'a Place, how: &'a How, follows: bool) -> Result<Plan<'a>, String> {
    let key = Key::find(place.key_file.as_deref()).map_err(|error| error.to_string())?;
    let every_ms = if follows { FOLLOW_CUT_MS } else { CREATE_CUT_MS };
    let stop = Arc::<AtomicBool>::default();
    let (url, rate, keep_ms) = (&place.url, how.rate, how.keep);
    Ok(Plan {
        caller: Caller::Command(at, how.region.as_deref()),
        url,
        key,
        follows,
        is_full: false,
        every_ms,
        rate,
        keep_ms,
        without: &how.without,
        stop,
    })
}

/// Takes one backup, incremental unless `is_full`, and returns a summary for the user.
pub fn create(at: &At, place: &Place, how: &How, is_full: bool) -> Result<String, String> {
    let begun = now();
    let done = archive(&Plan { is_full, ..plan(at, place, how, false)? })?;
    let ended = now();
    let region =
        how.region.as_ref().map(|it| format!(" --region {}", shell_quote(it))).unwrap_or_default();
    let key = place
        .key_file
        .as_ref()
        .map(|it| format!(" --key-file {}", shell_quote(&it.to_string_lossy())))
        .unwrap_or_default();
    let how = match &done.progress {
        Some(progress) => format!(
            "{} copied from {} in {}",
            bytes(progress.bytes),
            count(progress.shards, "shard"),
            age(ended.saturating_sub(begun))
        ),
        None => "archived by the running archiver".into(),
    };
    Ok(format!(
        "{}: {how}\nrestore it with: quorate restore {} --data DIR{region}{key}{}",
        summary(place, &done)?,
        shell_quote(&place.url),
        done.contents.warnings(),
    ))
}

/// Takes a backup and archives the log until a signal arrives. Returns a summary for the user.
pub fn follow(at: &At, place: &Place, how: &How) -> Result<String, String> {
    let plan = plan(at, place, how, true)?;
    eprintln!("quorate: archiving changes to {} every ten seconds until stopped", place.url);
    stop_on_signal(Arc::clone(&plan.stop)).map_err(|error| error.to_string())?;
    let done = archive(&plan)?;
    Ok(format!("{}{}", summary(place, &done)?, done.contents.warnings()))
}

fn summary(place: &Place, done: &Done) -> Result<String, String> {
    output::fields(json!({
        "name": done.series,
        "time_ms": done.cut,
        "bytes": done.progress.as_ref().map(|it| it.bytes),
        "shortfalls": done.shortfalls,
        "omitted_spaces": done.contents.omitted(),
    }));
    place.admit(&format!("{} is stored, but", done.series), &done.shortfalls)?;
    let state = if done.shortfalls.is_empty() { "complete" } else { "stored" };
    Ok(format!("{} is {state} as of {} ago", done.series, age(now().saturating_sub(done.cut))))
}

/// Reads a whole repository and reports what is restorable. Fails if it finds any problem.
/// `trial_restore` is the additional check of `--deep`, and returns its part of the report.
pub fn verify(
    at: &At,
    place: &Place,
    destination: &Destination,
    trial_restore: Option<impl FnOnce(&Place) -> Result<String, String>>,
) -> Result<String, String> {
    let key = Key::find(place.key_file.as_deref()).map_err(|error| error.to_string())?;
    let repository =
        Repository::open(&place.url, key.as_ref()).map_err(|error| error.to_string())?;
    let (mut said, mut is_sound, mut clusters) = (String::new(), true, BTreeMap::new());
    let mut all = Vec::new();
    for series in repository.series().map_err(|error| error.to_string())? {
        let contents = Contents::latest(&repository, &series).unwrap_or_default();
        destination.check(contents.held())?;
        let verified = repository.verify(&series).map_err(|error| error.to_string())?;
        said += &format!("{}{}\n{}", series.name(), contents.warnings(), verified.report(now()));
        all.push(json!({
            "name": series.name(),
            "bytes": verified.bytes,
            "restorable_ms": verified.restorable,
            "incomplete": !verified.newest.1.is_empty(),
            "problems": verified.problems,
            "omitted_spaces": contents.omitted(),
        }));
        is_sound &= verified.problems.is_empty();
        let newest: &mut (Millis, Vec<String>) = clusters.entry(series.cluster()).or_default();
        *newest = std::mem::take(newest).max(verified.newest);
    }
    output::fields(json!({ "series": all }));
    if clusters.is_empty() {
        return Err(format!("{} has no backups yet", place.url));
    }
    if let Some(trial_restore) = trial_restore {
        match trial_restore(place) {
            Ok(tried) => said += &tried,
            Err(why) => {
                said += &format!("PROBLEM: the trial restore of the latest backup failed: {why}");
                is_sound = false;
            }
        }
    }
    if !is_sound {
        return Err(format!("verification of {} failed:\n{said}", place.url));
    }
    for (_, shortfalls) in clusters.values() {
        place.admit("the latest restore point", shortfalls).map_err(|why| {
            format!("verification of {} failed:\n{}\n{why}", place.url, said.trim_end())
        })?;
    }
    // Best effort: verifying does not need a running node.
    if let Ok(mut session) = Session::open(at, REPLY_TIMEOUT)
        && declare_region(&mut session, repository.region().ok().flatten().as_deref()).is_ok()
        && about(&mut session).is_ok_and(|about| {
            clusters.get(&about.cluster).is_some_and(|(_, shortfalls)| shortfalls.is_empty())
        })
    {
        report_to_nodes(&mut session, 0, now());
    }
    Ok(said.trim_end().to_owned())
}
