//! A standalone node loses power during a stream of writes, once with each durability.

use super::bench::{Bench, Pace, Spaces};
use super::calls::{Calls, Client};
use super::record::Disks;
use super::report::{Check, Report, Run, row};
use super::settings::{Settings, within};
use super::words::{count, span};
use super::{Error, Experiment};
use crate::chance::{between, part};
use crate::manual::Setup;
use crate::queue::{MILLISECOND, Micros, SECOND};

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "crash",
    title: "Durability: does an acknowledged write survive a crash?",
    watch: "The simplest failure is fail-stop: a node works correctly until it halts. A power \
         failure also erases memory, and only data that was synced to disk is sure to survive. \
         A standalone node counts visits and loses power in two runs: in the first it replies \
         after the sync, in the second before it. Compare the last count that Alice received \
         with the one she reads after the restart.",
    topics: &["fail-stop", "durability", "fsync", "wal", "failure"],
    options: &["--sync", "--for"],
    variations: &[
        ("--sync 30ms", "What does durability cost on a slow disk?"),
        ("--seed 2", "Does a crash at a different time lose more, or less?"),
    ],
    nodes: 1..=1,
    play,
};

/// The window of writes that a `relaxed` space may lose.
const RELAXED_US: Micros = SECOND;

/// With a slower disk, hardly anything is written before the crash.
const SYNC_US_MAX: Micros = 100 * MILLISECOND;

struct Outcome {
    run: Run,
    writes: Calls,
    crashed: Micros,
    down_us: Micros,
    found: usize,
}

impl Outcome {
    fn lost(&self) -> usize {
        self.writes.acknowledged().saturating_sub(self.found)
    }
}

fn play(settings: &Settings) -> Result<Report, Error> {
    within("--sync", settings.sync, MILLISECOND..=SYNC_US_MAX).map_err(Error::Settings)?;
    let (sync, relaxed) = (crash(settings, false)?, crash(settings, true)?);
    let table = vec![
        row!["", "`sync`", "`relaxed`"],
        row!["median write latency", sync.writes.median(), relaxed.writes.median()],
        row!["acknowledged", sync.writes.acknowledged(), relaxed.writes.acknowledged()],
        row!["found after restart", sync.found, relaxed.found],
        row!["acknowledged and lost", sync.lost(), relaxed.lost()],
    ];
    let old = relaxed.writes.only(|call| call.ended + RELAXED_US <= relaxed.crashed).acknowledged();
    let checks = vec![
        sync.writes.check_counter("visits", sync.found),
        Check::new(
            (old..=relaxed.writes.len()).contains(&relaxed.found),
            format!(
                "`relaxed` loses at most the last second: {} older than that, and {} survived.",
                count(old, "write") + if old == 1 { " was" } else { " were" },
                relaxed.found
            ),
        ),
    ];
    let cost = format!(
        "Waiting for the sync made a write take {} instead of {}; not waiting cost {}. With no \
         second node to take over, the database was also unavailable for {}.",
        sync.writes.median(),
        relaxed.writes.median(),
        match relaxed.lost() {
            0 => "nothing this time, by luck".into(),
            lost => count(lost, "acknowledged write"),
        },
        span(sync.down_us)
    );
    Ok(Report { runs: vec![sync.run, relaxed.run], table: Some(table), checks, cost })
}

fn crash(settings: &Settings, relaxed: bool) -> Result<Outcome, Error> {
    let sync_us = settings.sync.unwrap_or(5 * MILLISECOND);
    let setup = Setup { relaxed, sync_us, ..settings.cluster(1, MILLISECOND) };
    let mut bench = Bench::new(setup, Spaces::Strong)?;
    let alice = Client::alice(0);
    bench.record.disks = Disks::Lane;

    let load = bench.load(alice, &["INCR visits"], 5 * MILLISECOND, Pace::OneAtATime);
    let first = bench.wait_for_first(load)?;
    let why = match relaxed {
        false => {
            "The node appended the write to its journal (a write-ahead log) and waited for \
             the sync."
        }
        true => "The node replies from memory and syncs its journal periodically.",
    };
    bench.narrate_at(first.ended, format!("{}. {why} Alice keeps counting.", first.story()));

    bench.run_until(between(&mut part(settings.seed, 1), 1_200, 1_800) * MILLISECOND);
    bench.stop_loads();
    bench.power_off(0);
    let crashed = bench.now();
    bench.end_loads()?;
    let writes = bench.calls(&[load]);
    let told = writes.acknowledged();
    let under_way = match writes.in_doubt() {
        0 => "",
        _ => " One more write is in flight and will never get a reply.",
    };
    let synced = bench.record.syncs.iter().rfind(|sync| sync.done).map_or(0, |sync| sync.at);
    bench.narrate_at(
        crashed,
        format!(
            "The power fails, {} after the last sync. The last count that Alice received is \
             `{told}`.{under_way}",
            span(crashed - synced)
        ),
    );

    bench.run_until(crashed + settings.lasts.unwrap_or(SECOND));
    bench.start(0);
    bench.narrate("Power returns. The node recovers by replaying its journal.");
    let found = bench.counter(0, "visits")?;
    let read = bench.ask(alice, "GET visits")?;
    let verdict = match told.checked_sub(found) {
        Some(0) => "Every acknowledged write survived.".into(),
        Some(lost) => format!("The crash lost {}.", count(lost, "acknowledged write")),
        None => {
            "The unanswered write had reached the disk: a write can take effect without a reply."
                .to_owned()
        }
    };
    bench.narrate(format!("{}. {verdict}", read.story()));

    let title = match relaxed {
        false => "Durability `sync`: sync first, then reply",
        true => "Durability `relaxed`: reply first, sync later",
    };
    let run = bench.finish(title, format!("A disk sync takes about {}.", span(sync_us)))?;
    Ok(Outcome { run, writes, crashed, down_us: read.ended - crashed, found })
}
