//! The `backup` family: a backup's impact on clients, and the time to create and restore it.
//!
//! The repository is on the node's own disk, the worst case for contention.

use quorate_rig::Process;
use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use super::client::load_large;
use super::drive::{Action, Driven, Driver};
use super::families::Plan;
use super::report::{Cell, Competitor, Metric, Section, grouped};
use super::servers::{Guarantee, Server, System, launch, log_tail};
use super::session::Protocol;
use super::stats::{Better, summary};
use crate::Outcome;

const CLIENTS: usize = 16;
/// Clients overwrite only this many keys, so the data set stays large.
const WRITTEN_KEYS: u64 = 10_000;
/// The sampling interval. Figures are medians over the samples.
const SLICE: Duration = Duration::from_secs(1);
/// Samples of an open-ended phase. The log is archived every ten seconds.
const SLICES: usize = 12;
/// Time for `backup follow` to start up.
const SETTLE: Duration = Duration::from_secs(3);

const WORKS: [&str; 3] = ["no backup", "during a backup", "during log archiving"];

/// Backs up a node under load, then restores it.
pub(crate) fn backup(plan: &Plan<'_>) -> Outcome<Section> {
    let values = plan.scaled(plan.values);
    let program = &plan.programs.subject;
    let cell = |work: &&str| Cell {
        work: (*work).into(),
        values: vec![Vec::new()],
        threads_us: Vec::new(),
        goals: Vec::new(),
    };
    let mut cells: Vec<Cell> = WORKS.iter().map(cell).collect();
    let (mut made, mut restored) = (Vec::new(), Vec::new());
    for round in 0..plan.runs {
        let at = format!("round {}/{}", round + 1, plan.runs);
        plan.progress("backup", &format!("{at}: loading {values} values"));
        let system = System::steady(program, Guarantee::Synced);
        let server = Server::start(&system, plan.run_directory)?;
        load_large(server.port, values)?;
        let home = plan.run_directory.join(format!("backup-{round}"));
        let port = server.port;
        fs::create_dir(&home).map_err(|e| format!("cannot create {}: {e}", home.display()))?;
        let quorate = |words: &[&str]| run(&program.path, port, words, &home);
        let mut driver = Driver::connect(Protocol::Resp, &[server.port], CLIENTS)?;
        let mut note = |work: usize, slices: &[Driven]| {
            let of =
                |figure: fn(&Driven) -> f64| median(&slices.iter().map(figure).collect::<Vec<_>>());
            let figures =
                vec![of(|d| d.requests as f64 / d.seconds), of(|d| d.p50_ms), of(|d| d.p99_ms)];
            plan.progress("backup", &format!("{at}: {}: p99 {:.2} ms", WORKS[work], figures[2]));
            cells[work].values[0].push(Some(figures));
        };
        note(0, &slices(&mut driver, None)?);

        let begun = Instant::now();
        let mut making = quorate(&["backup", "create"])?;
        note(1, &slices(&mut driver, Some(&mut making))?);
        succeed(making, &home)?;
        made.push(begun.elapsed().as_secs_f64());

        let mut following = quorate(&["backup", "follow"])?;
        thread::sleep(SETTLE);
        let followed = slices(&mut driver, None);
        let _ = following.kill().and_then(|()| following.wait());
        note(2, &followed?);
        drop(server);

        let begun = Instant::now();
        succeed(quorate(&["restore"])?, &home)?;
        restored.push(begun.elapsed().as_secs_f64());
        let _ = fs::remove_dir_all(&home);
    }
    let metric = |name, better, decimals| Metric { name, better, decimals, compared: false };
    let bytes = values as f64 * 1024.0 / 1e9;
    Ok(Section {
        id: "backup",
        title: "Backups",
        method: format!(
            "{CLIENTS} clients SET 64-byte values without pipelining on a node with {} values \
             of 1 KiB, while `quorate backup` writes to the same disk.",
            grouped(values as f64, 0)
        ),
        metrics: vec![
            metric("SET ops/s", Better::Higher, 0),
            metric("p50 ms", Better::Lower, 2),
            metric("p99 ms", Better::Lower, 2),
        ],
        systems: vec![Competitor {
            name: program.name.clone(),
            guarantee: Guarantee::Synced.words(),
            equal: true,
        }],
        pairs: Vec::new(),
        cells,
        notes: vec![format!(
            "Backing up {bytes:.1} GB under this load took {:.1} s; restoring it took {:.1} s.",
            median(&made),
            median(&restored)
        )],
    })
}

fn median(values: &[f64]) -> f64 {
    summary(values).map_or(f64::NAN, |summary| summary.median)
}

/// Samples the load until `background` exits, or [`SLICES`] times if there is no such process.
fn slices(driver: &mut Driver, mut background: Option<&mut Process>) -> Outcome<Vec<Driven>> {
    let mut slices = Vec::new();
    loop {
        let slice = driver.run(Action::Put, WRITTEN_KEYS, SLICE)?;
        match &mut background {
            Some(child) => match child.try_wait() {
                Ok(None) => slices.push(slice),
                // The last sample overlaps the process only partly; use it if there is no other.
                _ if slices.is_empty() => return Ok(vec![slice]),
                _ => return Ok(slices),
            },
            None => slices.push(slice),
        }
        if background.is_none() && slices.len() == SLICES {
            return Ok(slices);
        }
    }
}

/// Starts `quorate backup VERB` or `quorate restore`.
fn run(program: &Path, port: u16, words: &[&str], home: &Path) -> Outcome<Process> {
    let path = |name: &str| home.join(name).display().to_string();
    let mut words: Vec<String> = words.iter().map(|&word| word.to_owned()).collect();
    let more = match &*words[0] {
        "restore" => [path("repository"), "--data".into(), path("restored")],
        _ => [path("repository"), "--at".into(), format!("127.0.0.1:{port}")],
    };
    words.extend(more);
    launch(program, None, &words, home)
}

fn succeed(mut child: Process, home: &Path) -> Outcome<()> {
    match child.wait() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("quorate exited: {status}{}", log_tail(home))),
        Err(error) => Err(format!("cannot wait for quorate: {error}")),
    }
}
