//! `quorate check`: verifies the directory of a stopped node, which it does not change.
//!
//! `inspect` checks the identity files and the journal. This module scrubs the tables, works out which
//! keys they have lost, and checks that each table and the journal fit together.

mod member;
mod report;
mod salvage;
mod scrubber;

use crate::byzantine;
use crate::datadir::{Identity, RESTORING, read_identity};
use crate::error::ServeError;
use crate::inspect::{Finding, Inspection, inspect, read_journal};
use quorate_base::ShardId;
use quorate_base::text::printable_lines;
use quorate_data::keyspace::salvage::{Loss, copy_intact};
use quorate_drivers::salvage::Continuation;
use quorate_storage::journal::Contents;
use quorate_storage::store::{Store, StoreOptions};
use report::{Report, ShardReport};
use scrubber::Scrubber;
use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The exit code for a directory with damage.
const DAMAGED: u8 = 3;

const NO_IDENTITY: &str = "--salvage needs the node's identity, which is lost. Restore a backup or, \
    in a cluster, replace the node";

const ROLLED_BACK: &str = "the directory was rolled back: other nodes have seen a later state";

const HELP: &str = "\
Reads every file of the directory and changes none. For each damaged shard it lists the unreadable \
ranges, the intact keys next to them, and the lost keys whose names are known.

--salvage copies everything else to a new directory for `quorate serve`. A key with any unreadable \
part is left out. A cluster member keeps its identity, and only the shards without another replica \
are salvaged: it repairs the others from its peers.

Examples:
  quorate check ./quorate-data
  quorate check ./quorate-data --json | jq '.shards[].keys'
  quorate check ./quorate-data --salvage ./salvaged

Exit code: 0 no damage, 1 the check or the salvage failed, 2 invalid options, 3 damage was found.";

/// The options of `quorate check`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct CheckArgs {
    /// Data directory of a stopped node
    dir: PathBuf,
    /// Copy everything that is intact to this new or empty directory
    #[arg(long, value_name = "NEW_DIR")]
    salvage: Option<PathBuf>,
    /// Salvage a shard's only voter although that overwrites its non-voting replicas, or an eventual
    /// replica whose joining peer is gone for good
    #[arg(long, requires = "salvage")]
    replace_replicas: bool,
    /// Print JSON, with all known names of lost keys
    #[arg(long)]
    json: bool,
}

/// Runs `quorate check`.
pub fn check(args: &CheckArgs) -> ExitCode {
    match run(args) {
        Ok(report) => {
            let text = if args.json {
                quorate_client::output::pretty(&report.json())
            } else {
                report.text(&args.dir)
            };
            println!("{}", printable_lines(&text));
            if report.is_intact() { ExitCode::SUCCESS } else { ExitCode::from(DAMAGED) }
        }
        Err(why) => quorate_client::output::fail_without_result(&why.to_string(), args.json),
    }
}

const UNSTEADY: &str = "the device fails different reads each time, so a salvage would leave out \
    keys that are intact. Copy the directory to another disk, repeating failed reads, and check that copy";

type Failure = Box<dyn std::error::Error>;

/// A shard's table, and the journal's entries that continue it.
struct Source<'a> {
    shard: ShardId,
    store: &'a Store,
    entries: Continuation,
}

fn run(args: &CheckArgs) -> Result<Report, Failure> {
    let dir = &args.dir;
    let _lock = lock(dir)?;
    if dir.join(RESTORING).exists() {
        return Err(ServeError::Restoring(dir.clone()).into());
    }
    let inspection = inspect(dir)?;
    let mut report = check_files(dir, &inspection);
    let (is_member, mut journal) = (inspection.is_member, inspection.journal);
    let (identity, cluster) = read_identity(dir).ok().flatten().unzip();
    // A node that has joined uses its cluster's seed.
    let seed = cluster.flatten().map(|it| it.map.seed).or(identity.as_ref().map(|it| it.seed));
    let is_standalone = is_member == Some(false);
    if args.salvage.is_some() && identity.is_none() {
        return Err(NO_IDENTITY.into());
    }
    check_rollback(args, &mut report)?;
    let owner = identity.as_ref().map_or(0, |identity| identity.journal);
    let lost_spaces = identity.as_ref().map(|it| lost_byzantine_spaces(dir, it)).transpose()?;
    let identity = identity.filter(|_| is_standalone);
    // The definitions are stored in the shard of the empty key.
    let definitions = identity.as_ref().map(|identity| identity.map().place(b"").shard);
    report.lacks_journal = is_standalone && crate::damage::is_empty(&dir.join("journal"))?;
    let target = args.salvage.as_ref().zip(identity.clone());
    let mut target =
        target.map(|(new, identity)| salvage::Target::begin(dir, new, identity)).transpose()?;

    // A member has no use for the table of a replica that it has removed.
    let is_hosted =
        |journal: &Contents, shard| is_standalone || journal.has_state(shard) != Some(false);
    let is_needed = |shard| journal.needs_table(shard) && is_hosted(&journal, shard);
    let mut scrubber = Scrubber::default();
    let options = StoreOptions { owner, seed, ..StoreOptions::default() };
    let (store, unopened) = scrubber.open(&dir.join("store"), options, &is_needed)?;
    match identity.as_ref().map(|it| it.verify_key_layout(dir, &store)) {
        Some(Err(error)) if target.is_some() => return Err(error.into()),
        Some(Err(error)) => report.files.push(error.to_string()),
        Some(Ok(())) | None => {}
    }
    let mut shards = BTreeSet::from_iter(store.shards().into_iter().chain(journal.shards()));
    shards.extend(unopened.keys().copied().chain(0..identity.map_or(0, |it| it.map().shards())));
    for shard in shards {
        let mut found = ShardReport { shard, ..ShardReport::default() };
        found.faults = scrubber.faults(&store, shard, &unopened, &mut report.bytes);
        let applied = store.table(shard).mark().applied;
        if is_standalone && journal.is_behind_table(shard, applied) {
            found.faults.insert("the journal is older than its table".into());
        }
        let is_hosted = is_hosted(&journal, shard);
        let (records, shortfall) = journal.take(shard, applied);
        let entries = Continuation::new(records.entries, applied);
        let gap = entries
            .gap()
            .map(|index| format!("neither its table nor the journal has entry {index}"));
        found.shortfall = shortfall.map(|it| it.to_string()).or(gap).filter(|_| is_hosted);
        found.is_table_lost = unopened.contains_key(&shard);
        let source = Source { shard, store: &store, entries };
        match &mut target {
            Some(target) => found.loss = target.add(source)?,
            None if !found.faults.is_empty() => found.loss = source.copy(&mut |_, _| {})?,
            None => {}
        }
        let has_unexplained_loss = found.faults.is_empty() && !found.loss.ranges.is_empty();
        if target.is_some() && (scrubber.is_unsteady() || has_unexplained_loss) {
            return Err(UNSTEADY.into());
        }
        // An older table may lack the newest definitions.
        found.loss.has_metadata |=
            Some(shard) == definitions && (found.is_table_lost || found.shortfall.is_some());
        report.shards.extend(Some(found).filter(|found| !found.is_intact()));
    }
    let has_byzantine = check_byzantine(dir, &mut scrubber, &mut report)?;
    for fault in lost_spaces.into_iter().flatten() {
        report.has_byzantine_damage = true;
        report.files.push(fault);
    }
    check_openable(dir, &mut scrubber, &mut report);
    report.salvaged = match (target, &args.salvage) {
        (Some(target), _) => Some(target.finish(has_byzantine)?),
        (None, Some(new)) => {
            let unopened = unopened.into_keys().collect();
            Some(member::salvage(
                (dir, new),
                &store,
                (&unopened, args.replace_replicas),
                &mut report,
            )?)
        }
        (None, None) => None,
    };
    Ok(report)
}

/// Begins a report with the faults outside the tables.
fn check_files(dir: &Path, inspection: &Inspection) -> Report {
    let files = inspection
        .findings
        .iter()
        .map(Finding::to_string)
        .chain(crate::ledger_key::fault(dir))
        .chain(crate::redis_directives::record::fault(dir))
        .collect();
    let has_outage = inspection.findings.iter().any(|it| matches!(it, Finding::Unreadable(_)));
    Report { is_member: inspection.is_member, files, has_outage, ..Report::default() }
}

/// Other damage explains a file that cannot be opened, and has its own advice.
fn check_openable(dir: &Path, scrubber: &mut Scrubber, report: &mut Report) {
    if report.is_intact() {
        report
            .files
            .extend(["root", "store"].iter().flat_map(|it| scrubber.unopenable(&dir.join(it))));
        report.has_outage = !report.is_intact();
    }
}

fn check_rollback(args: &CheckArgs, report: &mut Report) -> Result<(), Failure> {
    if crate::known::is_rolled_back(&args.dir).unwrap_or(false) {
        if args.salvage.is_some() {
            return Err(format!("{ROLLED_BACK}. A salvage could contradict its cluster").into());
        }
        report.is_rolled_back = true;
        report.files.push(ROLLED_BACK.into());
    }
    Ok(())
}

impl Source<'_> {
    /// Passes the pairs of the table's intact keys to `keep`.
    fn copy(&self, keep: &mut dyn FnMut(&[u8], &[u8])) -> Result<Loss, Failure> {
        let Self { shard, store, .. } = self;
        let copied = copy_intact(
            &*store.table(*shard),
            &|range, visit| store.known_keys(*shard, range, visit),
            keep,
        );
        Ok(copied.map_err(|error| {
            format!("reads of shard {shard} fail at random: {error}; try again")
        })?)
    }
}

/// Takes the directory's lock without creating it. No node has used a directory that has none.
fn lock(dir: &Path) -> Result<Option<File>, ServeError> {
    let failed = |source| ServeError::DataDir { doing: "lock", path: dir.to_owned(), source };
    let lock = match File::open(dir.join("LOCK")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    match lock.try_lock() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => Err(ServeError::Locked(dir.to_owned())),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// Describes the byzantine spaces that the node is a member of, but has no files of.
fn lost_byzantine_spaces(dir: &Path, identity: &Identity) -> Result<Vec<String>, Failure> {
    let found = byzantine::directory::list(&dir.join(byzantine::directory::ROOT))?;
    if identity.byzantine && found.is_empty() {
        return Ok(vec![
            "the node is a member of a byzantine space, but has no files of one".into(),
        ]);
    }
    let is_lost = |name: &&String| !found.iter().any(|it| it.ends_with(name));
    let describe = |name| format!("the directory of the byzantine space '{name}' is missing");
    Ok(identity.byzantine_spaces.iter().filter(is_lost).map(describe).collect())
}

/// Checks the files of the byzantine spaces. Returns whether there are any.
fn check_byzantine(
    dir: &Path,
    scrubber: &mut Scrubber,
    report: &mut Report,
) -> Result<bool, Failure> {
    let spaces =
        BTreeSet::from_iter(byzantine::directory::list(&dir.join(byzantine::directory::ROOT))?);
    for space in spaces.iter().filter(|space| space.is_dir()) {
        let directory = space.join(byzantine::directory::JOURNAL);
        let (journal, outage) = read_journal(directory, quorate_drivers::byzantine::read_journal)?;
        let path = space.join(byzantine::directory::STORE);
        let (store, unopened) = scrubber.open(&path, StoreOptions::default(), &|_| true)?;
        let mut faults = byzantine::check::faults(space, journal, store.table(0).mark().applied);
        faults.extend(byzantine::check::check_owner(space, &store).err().map(|it| it.to_string()));
        faults.extend(outage.map(|finding| finding.to_string()));
        faults.extend(scrubber.faults(&store, 0, &unopened, &mut report.bytes));
        report.has_byzantine_damage |= !faults.is_empty();
        report.files.extend(faults);
    }
    Ok(!spaces.is_empty())
}
