//! `quorate residency report`, `copied` and `erased`: reads and extends the ledger.

use super::{html, text};
use quorate_base::text::printable;
use quorate_client::args::At;
use quorate_client::connection::{Session, ask_any};
use quorate_client::residency::{Rules, stranded_keys};
use quorate_client::terminal::warn;
use quorate_ledger::{Event, Report};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::io::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a node may take to reply: the meta group may have to elect a leader first.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The reply to `QUORATE RESIDENCY HEAD`.
#[derive(Deserialize)]
struct Extent {
    first: usize,
    length: usize,
    head: String,
    awaited: Vec<u64>,
}

pub(super) fn report(at: &At, as_html: bool, timeout_s: u64) -> Result<ExitCode, String> {
    let rules = Rules::ask(&mut Session::open(at, REPLY_TIMEOUT)?)?;
    if let Ok(Some(found)) = stranded_keys(at).inspect_err(|why| warn(Err(why))) {
        let forbidden = rules.map.forbidden_prefixes();
        let spaces =
            rules.map.rules().filter(|(it, _)| forbidden.iter().any(|pair| pair.1 == it.prefix));
        // The search does not say which prefix it has found.
        for (space, _) in spaces {
            ask::<String>(
                at,
                &["COPIED", &space.name, &format!("another database, possibly: {found}")],
            )?;
        }
    }
    let report = attest(at, timeout_s)?;
    let content = if as_html { html::page(&report) } else { report.to_json() };
    let mut out = std::io::stdout().lock();
    writeln!(out, "{content}")
        .and_then(|()| out.flush())
        .map_err(|error| format!("cannot write the report: {error}"))?;
    eprintln!("{}\nhead: {}", text::summary(&report.summary), report.head);
    eprintln!("Give the head to the auditor separately; `quorate residency verify` needs it.");
    if report.summary.gaps.iter().any(|gap| gap.copy.is_some()) {
        eprintln!("Once a copy is deleted, run: quorate residency erased COPY --note TEXT");
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the ledger once signatures cover all of it, or when the time is up.
fn attest(at: &At, timeout_s: u64) -> Result<Report, String> {
    let started = Instant::now();
    let has_time = || started.elapsed().as_secs() < timeout_s;
    loop {
        let mut extent: Extent = ask(at, &["ATTEST"])?;
        while !extent.awaited.is_empty() && has_time() {
            std::thread::sleep(POLL_INTERVAL);
            extent = ask(at, &["HEAD"])?;
        }
        let report = fetch(at, &extent)?;
        let last = report
            .records
            .iter()
            .map(|it| &it.event)
            .rfind(|it| !matches!(it, Event::Statement(_) | Event::Snapshot(_)));
        if matches!(last, Some(Event::Request(_))) || !has_time() {
            return Ok(report);
        }
    }
}

pub(super) fn add_copy(at: &At, space: &str, place: &str) -> Result<ExitCode, String> {
    if fetch(at, &ask(at, &["HEAD"])?)?.summary.spaces.iter().all(|it| it.name != space) {
        return Err(format!(
            "no space named '{space}' has been strict; `quorate residency show` lists the rules"
        ));
    }
    ask::<String>(at, &["COPIED", space, place])?;
    println!("recorded; reports show the copy as a gap until `quorate residency erased`");
    Ok(ExitCode::SUCCESS)
}

pub(super) fn add_erasure(at: &At, copy: u64, note: &str) -> Result<ExitCode, String> {
    let mut gaps = fetch(at, &ask(at, &["HEAD"])?)?.summary.gaps;
    gaps.retain(|gap| gap.copy == Some(copy));
    if gaps.is_empty() {
        return Err(format!("no gap has copy {copy}; `quorate residency report` lists them"));
    }
    ask::<String>(at, &["ERASED", &copy.to_string(), note])?;
    gaps.iter().for_each(|gap| println!("declared erased: {}", printable(&gap.what)));
    Ok(ExitCode::SUCCESS)
}

fn fetch(at: &At, extent: &Extent) -> Result<Report, String> {
    let (mut records, wanted) = (Vec::new(), extent.length.saturating_sub(extent.first));
    while records.len() < wanted {
        let page: Vec<String> = ask(at, &["READ", &(extent.first + records.len()).to_string()])?;
        if page.is_empty() {
            break;
        }
        records.extend(page);
    }
    records.truncate(wanted);
    let report =
        Report::from_records(records).map_err(|why| format!("the ledger is damaged: {why}"))?;
    if report.head != extent.head {
        return Err("the ledger lost records while it was being read; try again".into());
    }
    Ok(report)
}

fn ask<T: DeserializeOwned>(at: &At, words: &[&str]) -> Result<T, String> {
    let reply = ask_any(at, &[&["QUORATE", "RESIDENCY"], words].concat(), REPLY_TIMEOUT)?;
    serde_json::from_value(reply).map_err(|error| format!("invalid reply from the node: {error}"))
}
