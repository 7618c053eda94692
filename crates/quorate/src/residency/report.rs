//! `quorate residency report`: collects fresh statements, then fetches the ledger.

use super::{html, text};
use quorate_client::args::At;
use quorate_client::connection::{Session, ask_any};
use quorate_client::residency::Rules;
use quorate_client::terminal::warn;
use quorate_ledger::Report;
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
    let mut extent: Extent = ask(at, &["ATTEST"])?;
    let rules = Rules::ask(&mut Session::open(at, REPLY_TIMEOUT)?)?;
    rules.map.rules().for_each(|(space, _)| warn(space.check_prefix()));
    let started = Instant::now();
    while !extent.awaited.is_empty() && started.elapsed().as_secs() < timeout_s {
        std::thread::sleep(POLL_INTERVAL);
        extent = ask(at, &["HEAD"])?;
    }
    let report = fetch(at, &extent)?;
    let content = if as_html { html::page(&report) } else { report.to_json() };
    let mut out = std::io::stdout().lock();
    writeln!(out, "{content}")
        .and_then(|()| out.flush())
        .map_err(|error| format!("cannot write the report: {error}"))?;
    eprintln!("{}\nhead: {}", text::summary(&report.summary), report.head);
    eprintln!("Give the head to the auditor separately; `quorate residency verify` needs it.");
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
