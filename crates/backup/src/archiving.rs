//! The archiver loop of `quorate backup create` and `quorate backup follow`.
//!
//! One thread talks to the nodes and never blocks on the storage, because nodes retain log entries
//! for an archiver only briefly. Other threads upload (`uploads.rs`).

use crate::maintenance::{DeepChecks, Maintained, maintain};
use crate::nodes::record_copy;
use crate::nodes::report_spaces;
use crate::nodes::{Caller, Found, REPLY_TIMEOUT, record_target, report_to_nodes, send_marker};
use crate::other_replicas::Collector;
use crate::rate_limit::Pace;
use crate::replicas::Replicas;
use crate::repository::{Depth, Key, Repository, RepositoryError, Series, Writer};
use crate::residency::{self, Contents};
use crate::uploads::{UploadEvent, Uploader};
use quorate_archive::Cut;
use quorate_archive::{About, Archiver, Ask, Progress, Record, STORE_FAILED};
use quorate_base::text::printable;
use quorate_base::{Millis, ShardId};
use quorate_client::connection::Session;
use quorate_client::os::random;
use quorate_client::terminal::{age, bytes, count};
use quorate_cluster::ClusterMap;
use quorate_cluster::ledger::UNKNOWN_REGION;
use quorate_resp::ErrorCode;
use quorate_resp::{Value, write_request};
use std::collections::{BTreeMap, VecDeque};
use std::io::IsTerminal as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

/// Requests in flight to the nodes.
/// At the bound: the next waits for a reply.
const ASKED_MAX: usize = 64;

/// The delay before reconnecting.
const RECONNECT: Duration = Duration::from_secs(1);

/// How long the archiver waits for a node that may know where the series ends, as in a rolling restart.
/// At the bound: it starts a new series.
const RESTART_WAIT: Duration = Duration::from_secs(30);

/// `create` fails if no node is reachable for this long.
const AWAY_MAX: Duration = Duration::from_secs(120);

/// Persistent errors are reported at this interval. `create` fails after `TROUBLE_MAX`.
const TROUBLE: Duration = Duration::from_secs(20);
const TROUBLE_MAX: Duration = Duration::from_secs(300);

/// How long a shard may report damage before `create` fails and `follow` says so. It exceeds the time
/// that a replica needs to resume after its disk has recovered.
const DAMAGE_MAX: Duration = Duration::from_secs(3);

/// How often `follow` checks its series and applies `--keep`: once in that time, within these limits.
const MAINTAIN_MS: (Millis, Millis) = (10_000, 3_600_000);

/// How often a marker is made while there are no cuts.
const MARKER_EVERY: Duration = Duration::from_secs(2);

/// Minimum intervals between reports that shards are copied again, after a log gap and after a
/// storage error.
const SAY_GAPS: Duration = Duration::from_secs(10);
const SAY_LOST: Duration = Duration::from_secs(60);

/// `follow` reports cuts that are this far apart.
const SAY_ABSENCE_MS: Millis = 60_000;

/// How often `follow` reports the age of strict spaces. Each report changes the cluster map.
const REPORT_SPACES_MS: Millis = 60_000;

/// How long to try for a final cut after a stop request.
const STOP_MS: Millis = 20_000;

/// The delay before a failed table copy is retried.
const COPY_AGAIN_MS: Millis = 5_000;

/// Poll intervals while tables are throttled, and while idle.
const NAP: Duration = Duration::from_millis(2);
const IDLE_POLL: Duration = Duration::from_millis(100);

/// Intervals between progress lines, on a terminal and elsewhere.
const SHOW: Duration = Duration::from_millis(500);
const SHOW_IN_LOG: Duration = Duration::from_secs(60);

/// The options of an archiver run.
pub(crate) struct Plan<'a> {
    pub(crate) caller: Caller<'a>,
    pub(crate) url: &'a str,
    pub(crate) key: Option<Key>,
    /// Whether to archive continuously.
    pub(crate) follows: bool,
    /// Whether to start a new series.
    pub(crate) is_full: bool,
    /// The interval between cuts.
    pub(crate) every_ms: Millis,
    /// Table bytes per second; `None` lets [`Pace`] decide.
    pub(crate) rate: Option<u64>,
    /// The retention period.
    pub(crate) keep_ms: Option<Millis>,
    /// The spaces that a complete backup may lack.
    pub(crate) without: &'a [String],
    /// Set to request a stop.
    pub(crate) stop: Arc<AtomicBool>,
}

impl Plan<'_> {
    /// Prints a message in place of the progress line.
    pub(crate) fn say(&self, text: &str) {
        self.clear_line();
        match self.caller {
            Caller::Command(..) => eprintln!("quorate: {text}"),
            Caller::Node(_) => tracing::info!("the RDB export is delayed: {text}"),
        }
    }

    /// Returns how long an outage may last: `usual`, or less if a node's stop waits for this export.
    fn outage_limit(&self, usual: Duration) -> Duration {
        let is_stopping = matches!(self.caller, Caller::Node(host) if host.is_stopping());
        if is_stopping { TROUBLE } else { usual }
    }

    /// Names the spaces that `follow` leaves out. `create` does so in its summary.
    fn warn_of(&self, contents: &Contents) {
        if self.follows {
            contents.warnings().lines().skip(1).for_each(|line| self.say(&printable(line)));
            for why in contents.shortfalls(self.without) {
                self.say(&format!("restore points are incomplete: {}", printable(&why)));
            }
        }
    }

    fn clear_line(&self) {
        if matches!(self.caller, Caller::Command(..)) {
            quorate_client::progress::clear();
        }
    }
}

/// Why a series is not written any further.
pub(crate) enum Ended {
    Failed(String),
    /// Only a new series can continue the backup.
    Unusable(String),
    /// See [`Found::OtherCluster`].
    OtherCluster(u64),
}

impl From<String> for Ended {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

impl From<RepositoryError> for Ended {
    fn from(error: RepositoryError) -> Self {
        let why = error.to_string();
        if error.is_damage() { Self::Unusable(why) } else { Self::Failed(why) }
    }
}

/// A backup that can be restored.
pub(crate) struct Done {
    pub(crate) series: String,
    pub(crate) cut: Millis,
    /// `None` if another archiver has made it.
    pub(crate) progress: Option<Progress>,
    /// Why it may lack writes.
    pub(crate) shortfalls: Vec<String>,
    pub(crate) contents: Contents,
}

/// What a request reads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Log(ShardId),
    Table(ShardId),
}

/// The state of the archiver loop.
struct Archiving<'a> {
    plan: &'a Plan<'a>,
    id: u64,
    archiver: Archiver,
    collector: Collector,
    uploader: Uploader,
    replicas: Replicas,
    repository: &'a Repository,
    writer: &'a Writer,
    /// The series before this archiver wrote to it.
    inherited: Series,
    session: Option<Session>,
    /// Requests in flight and their send times; `None` is a marker without a cut.
    requested: VecDeque<(Option<Ask>, Instant)>,
    /// The last two markers. The older one has had time to reach the disks of all nodes.
    markers: [Millis; 2],
    marked_at: Instant,
    away_since: Option<Instant>,
    pace: Pace,
    begun: Instant,
    shown: Option<Instant>,
    maintained_at: Option<Instant>,
    deep_checks: DeepChecks,
    maintenance: Option<JoinHandle<Result<Maintained, RepositoryError>>>,
    /// The last error of the nodes or the storage.
    last_error: Option<String>,
    /// The number of log gaps reported, and the time of the last report.
    gaps: (u64, Option<Instant>),
    /// When a failed table copy was last reported.
    lost: Option<Instant>,
    /// When error replies began since the last cut, and when they were last reported.
    trouble: Option<(Instant, Instant)>,
    /// When each damaged source's error replies began, and when damage was last reported.
    damaged: (BTreeMap<Source, Instant>, Option<Instant>),
    /// An error that ends the run.
    fatal: Option<Ended>,
    /// What the series holds so far.
    contents: Option<Contents>,
    /// The residency ledger has the backup's location.
    is_recorded: bool,
    /// [`Self::announce`] has made its one attempt.
    is_announced: bool,
    /// When a stop was requested. One more cut follows.
    stopped: Option<Millis>,
    previous_cut: Option<Millis>,
    /// The last cut whose strict spaces were reported.
    reported_cut: Millis,
}

/// Adds to a series: one cut, or all changes until it is stopped.
pub(crate) fn write_series(
    plan: &Plan<'_>,
    repository: &Repository,
    writer: &Writer,
) -> Result<Done, Ended> {
    let (replicas, begun) = (Replicas(writer.clone()), Instant::now());
    let inherited = writer.listing()?;
    let mut archiving = Archiving {
        plan,
        id: random().map_err(|error| error.to_string())?,
        archiver: Archiver::resume(now(), plan.every_ms, &replicas.resume()),
        collector: Collector::default(),
        uploader: Uploader::start(writer.clone(), plan.follows),
        replicas,
        repository,
        writer,
        contents: plan.caller.region().and_then(|_| Contents::latest(repository, &inherited)),
        inherited,
        session: None,
        requested: VecDeque::new(),
        markers: [0; 2],
        marked_at: begun,
        away_since: Some(begun),
        pace: Pace::new(plan.rate, begun),
        begun,
        shown: None,
        maintained_at: None,
        deep_checks: DeepChecks::default(),
        maintenance: None,
        last_error: None,
        gaps: (0, None),
        lost: None,
        trouble: None,
        damaged: Default::default(),
        fatal: None,
        is_recorded: false,
        is_announced: false,
        stopped: None,
        previous_cut: writer.last_cut(),
        reported_cut: 0,
    };
    archiving.contents.iter().for_each(|contents| plan.warn_of(contents));
    let cut = archiving.run();
    plan.clear_line();
    if matches!(cut, Err(Ended::Unusable(_) | Ended::OtherCluster(_))) {
        // These may be the last changes of data that no longer exists anywhere else.
        archiving.uploader.finish();
    }
    let progress = Some(archiving.archiver.progress());
    Ok(Done {
        series: writer.series(),
        cut: cut?,
        progress,
        shortfalls: writer.newest_cut().map(|cut| cut.about.shortfalls).unwrap_or_default(),
        contents: archiving.contents.unwrap_or_default(),
    })
}

impl Archiving<'_> {
    /// Returns the time of the last cut.
    fn run(&mut self) -> Result<Millis, Ended> {
        let inherited_cut = self.writer.last_cut();
        if !self.plan.follows {
            // Delete first, as the backup may need the freed space.
            let maintained =
                maintain(self.repository, &self.inherited, Depth::Names, self.plan.keep_ms);
            self.on_maintained(maintained)?;
        }
        loop {
            if let Some(cut) = self.poll_uploads()?
                && Some(cut) > inherited_cut
                && !self.plan.follows
            {
                return self.end(cut);
            }
            if self.plan.stop.load(Ordering::Relaxed) {
                let requested = *self.stopped.get_or_insert_with(now);
                if self.archiver.progress().cut >= Some(requested) || now() > requested + STOP_MS {
                    return self.stop(requested);
                }
            }
            if self.archiver.progress().is_other {
                return Err(Ended::Unusable("the nodes' logs differ from the backup".into()));
            }
            if self.plan.follows {
                self.tick_maintenance()?;
            }
            match self.plan.caller {
                Caller::Command(..) => self.show(),
                Caller::Node(host) => host.check_free_space()?,
            }
            if self.session.is_none() && !self.reconnect()? {
                std::thread::sleep(RECONNECT);
                continue;
            }
            if let Err(why) = self.converse() {
                if let Some(ended) = self.fatal.take() {
                    return Err(ended);
                }
                self.lose(&why);
            }
        }
    }

    /// Sends the requests that are due, and receives one reply if any is outstanding.
    fn converse(&mut self) -> Result<(), String> {
        let Some(mut session) = self.session.take() else { return Ok(()) };
        let done = self.converse_with(&mut session);
        self.session = done.is_ok().then_some(session);
        done
    }

    fn next_requests(&mut self) -> Vec<u8> {
        let mut requests = Vec::new();
        if self.marked_at.elapsed() > MARKER_EVERY && self.requested.len() < ASKED_MAX {
            self.marked_at = Instant::now();
            write_request(&mut requests, &Ask::Moment { time: now(), backed_up: 0 }.command(0));
            self.requested.push_back((None, self.marked_at));
        }
        while self.requested.len() < ASKED_MAX && !self.uploader.is_full() {
            let copies = Instant::now() >= self.copies_at() && !self.uploader.is_busy();
            let Some(ask) = self.archiver.next(now(), copies) else { break };
            write_request(&mut requests, &self.replicas.command(&ask, self.id));
            self.requested.push_back((Some(ask), Instant::now()));
        }
        requests
    }

    fn converse_with(&mut self, session: &mut Session) -> Result<(), String> {
        let requests = self.next_requests();
        if !requests.is_empty() {
            session.send(&requests)?;
        }
        let Some((ask, requested_at)) = self.requested.front().cloned() else {
            let wait = Duration::from_millis(self.archiver.next_at().saturating_sub(now()));
            // A pause between two pieces may be over sooner.
            let pause = self.copies_at().checked_duration_since(Instant::now());
            std::thread::sleep(wait.clamp(pause.map_or(NAP, |pause| pause.min(NAP)), IDLE_POLL));
            return Ok(());
        };
        let answer = match session.receive_value()? {
            Value::Bulk(bytes) if ask == Some(Ask::About) => {
                let answer = self.examine(ask.as_ref(), bytes)?;
                self.restrict(answer)?
            }
            Value::Error(error)
                if ask == Some(Ask::About) && ErrorCode::of(&error) == ErrorCode::Residency =>
            {
                return Err(error);
            }
            Value::Bulk(bytes) => Some(self.examine(ask.as_ref(), bytes)?),
            Value::Int(marker) => {
                self.markers = [self.markers[1], marker.unsigned_abs()];
                self.marked_at = Instant::now();
                Some(marker.to_string().into_bytes())
            }
            Value::Error(error)
                if matches!(ErrorCode::of(&error), ErrorCode::NoPerm | ErrorCode::NoAuth) =>
            {
                return Err(error);
            }
            Value::Error(ref error)
                if let Some(cause) = error.strip_prefix(STORE_FAILED)
                    && let Some(source) = ask.as_ref().and_then(source_of) =>
            {
                self.note_damage(source, cause)?;
                None
            }
            Value::Error(error) => {
                self.note_trouble(&error)?;
                None
            }
            _ => None,
        };
        self.requested.pop_front();
        let Some(ask) = ask else { return Ok(()) };
        if let Some(source) = source_of(&ask).filter(|_| answer.is_some()) {
            self.damaged.0.remove(&source);
        }
        let mut records = Vec::new();
        self.archiver.on_answer(now(), &ask, answer.as_deref(), &mut records);
        if let (Some(Record::Table { .. }), Some(answer)) = (records.first(), &answer) {
            // An outage after this progress is a new one.
            self.trouble = None;
            self.pace.on_piece(requested_at, answer.len(), self.archiver.progress().is_busy);
        }
        if !records.is_empty() {
            self.keep(records);
        }
        Ok(())
    }

    /// Checks a reply's cluster and replica before the archiver gets it.
    fn examine(&self, ask: Option<&Ask>, answer: Vec<u8>) -> Result<Vec<u8>, String> {
        match ask {
            Some(Ask::Log { shard, .. }) => return Ok(self.replicas.on_log(*shard, answer)),
            Some(Ask::About) => match About::decode(&answer) {
                Some(about) if about.cluster != self.inherited.cluster() => {
                    return Err("the node belongs to another cluster now".into());
                }
                Some(about) => self.replicas.on_about(&about),
                None => {}
            },
            _ => {}
        }
        Ok(answer)
    }

    /// Tells a cluster without rules of the target, so that a later rule counts it as a copy. The backup does not
    /// depend on this: its user may lack the right.
    fn announce(&mut self, about: &About) {
        if let Caller::Command(_, region) = self.plan.caller
            && let Some(map) = ClusterMap::decode(&about.map)
            && map.rules().next().is_none()
        {
            self.is_announced = true;
            self.is_recorded = record_target(
                self.plan.caller,
                region.unwrap_or(UNKNOWN_REGION),
                &self.repository.location(),
            )
            .is_ok();
        }
    }

    /// Leaves the shards that may not be in the backup's region out of the cluster's description.
    fn restrict(&mut self, answer: Vec<u8>) -> Result<Option<Vec<u8>>, String> {
        let Some(mut about) = About::decode(&answer) else { return Ok(Some(answer)) };
        if !self.is_announced {
            self.announce(&about);
        }
        let Some(region) = self.plan.caller.region() else {
            self.set_contents(Contents::of(&about));
            return Ok(Some(answer));
        };
        if let Err(why) = residency::restrict(&mut about, region) {
            return self.note_trouble(&why).map(|()| None);
        }
        let (old, new) = (self.contents.as_ref(), Contents::of(&about));
        if let Some(space) = new.left_out().find(|it| old.is_some_and(|old| old.covers(&it.prefix)))
        {
            // The old series can be deleted only if nothing depends on it.
            let (rule, series) = (space.describe_rule(), self.writer.series());
            let why = format!("{rule} now, but {series} may hold its keys until it is deleted");

            self.fatal = Some(Ended::Unusable(why.clone()));
            return Err(why);
        }

        if !self.is_recorded && new.map.rules().next().is_some() {
            if let Err(error) = record_target(self.plan.caller, region, &self.repository.location())
                .and_then(|()| self.record_older_series(about.seed, &new))
            {
                let why = format!("cannot record the backup in the residency ledger: {error}");
                if !matches!(ErrorCode::of(&error), ErrorCode::NoPerm | ErrorCode::Err) {
                    return self.note_trouble(&why).map(|()| None);
                }
                self.fatal = Some(why.clone().into());
                return Err(why);
            }
            self.is_recorded = true;
        }
        self.set_contents(new);
        Ok(Some(about.encode()))
    }

    /// Tells the ledger of each series of this data that has a space which is now left out.
    fn record_older_series(&self, seed: u64, new: &Contents) -> Result<(), String> {
        if new.left_out().next().is_none() {
            return Ok(());
        }
        let all = self.repository.series().map_err(|error| error.to_string())?;
        let cuts = all.iter().flat_map(|series| self.repository.last_cut(series));
        let older = Vec::from_iter(
            cuts.filter(|cut| cut.about.seed == seed).map(|cut| Contents::of(&cut.about)),
        );
        let place = format!("an older series of the backup {}", self.repository.location());
        new.left_out()
            .filter(|space| older.iter().any(|it| it.covers(&space.prefix)))
            .try_for_each(|space| record_copy(self.plan.caller, &space.name, &place))
    }

    fn set_contents(&mut self, new: Contents) {
        if self.contents.as_ref().is_none_or(|old| old.warnings() != new.warnings()) {
            self.plan.warn_of(&new);
        }
        self.contents = Some(new);
    }

    fn keep(&mut self, mut records: Vec<Record>) {
        self.writer.update(|state| state.marker = self.markers[0]);
        records.iter_mut().for_each(|record| self.replicas.add_generations(record));
        records.iter().for_each(|record| self.collector.note(record));
        if let Some(Record::Cut(cut)) = records.last_mut() {
            self.complete(cut);
        }
        self.uploader.keep(records);
    }

    /// Stores the writes that only other replicas have, and notes in the cut what it lacks.
    fn complete(&mut self, cut: &mut Cut) {
        self.trouble = None;
        let (plan, is_last) = (self.plan, !self.plan.follows || self.stopped.is_some());
        if plan.follows {
            let previous = self.previous_cut.replace(cut.time).unwrap_or(cut.time);
            if let away_ms @ SAY_ABSENCE_MS.. = cut.time.saturating_sub(previous) {
                plan.say(&format!(
                    "caught up; the last {} have no restore points of their own",
                    age(away_ms)
                ));
            }
        }
        self.uploader
            .keep(self.collector.collect(plan.caller, cut, is_last, |text| plan.say(text)));
        cut.about.shortfalls.extend(self.collector.shortfalls());
        let omissions = Contents::of(&cut.about).shortfalls(plan.without);
        cut.about.shortfalls.extend(omissions);
    }

    /// Returns when the next piece of a table may be requested.
    fn copies_at(&self) -> Instant {
        let pieces =
            self.requested.iter().filter(|(ask, _)| matches!(ask, Some(Ask::Table { .. })));
        self.pace.next_at(pieces.count())
    }

    /// Records an error reply. Most are transient, as during a leader election.
    fn note_trouble(&mut self, error: &str) -> Result<(), String> {
        let now = Instant::now();
        self.last_error = Some(error.to_owned());
        let (since, reported) = *self.trouble.get_or_insert((now, now));
        if now.duration_since(since) > self.plan.outage_limit(TROUBLE_MAX) && !self.plan.follows {
            self.fatal = Some(error.to_owned().into());
            return Err(error.to_owned());
        }
        if now.duration_since(reported) > TROUBLE {
            self.trouble = Some((since, now));
            self.plan.say(&format!("recent writes are not backed up yet: {error}"));
        }
        Ok(())
    }

    /// Records that a shard cannot be read. `follow` goes on, since it may still get the logs.
    fn note_damage(&mut self, source: Source, why: &str) -> Result<(), String> {
        let why = format!("the backup cannot be completed: {why}");
        self.last_error = Some(why.clone());
        let (since, reported) = &mut self.damaged;
        if since.entry(source).or_insert_with(Instant::now).elapsed() < DAMAGE_MAX {
            return Ok(());
        } else if !self.plan.follows {
            self.fatal = Some(why.clone().into());
            return Err(why);
        } else if reported.is_none_or(|at| at.elapsed() > SAY_LOST) {
            *reported = Some(Instant::now());
            self.plan.say(&why);
        }
        Ok(())
    }

    /// Handles upload results and returns the time of the last restorable cut.
    fn poll_uploads(&mut self) -> Result<Option<Millis>, String> {
        for kept in self.uploader.news() {
            match kept {
                UploadEvent::Cut(_) if matches!(self.plan.caller, Caller::Node(_)) => {}
                UploadEvent::Cut(cut) => {
                    self.archiver.on_cut_stored(cut.complete_until());
                    if self.plan.follows
                        && self.session.is_some()
                        && cut.time >= self.reported_cut + REPORT_SPACES_MS
                    {
                        self.reported_cut = cut.time;
                        report_spaces(self.plan.caller, &cut);
                    }
                }
                UploadEvent::TableBegun(shard) => self.collector.begin_again(shard),
                UploadEvent::TableLost(shard, why) => {
                    self.archiver.copy_again(shard, now() + COPY_AGAIN_MS);
                    if self.lost.is_none_or(|reported| reported.elapsed() > SAY_LOST) {
                        self.lost = Some(Instant::now());
                        self.plan.say(&format!("copying shard {shard} again: {why}"));
                    }
                    self.last_error = Some(why);
                }
                UploadEvent::Delayed(why) => {
                    self.plan.say(&format!("cannot upload the log, retrying: {why}"));
                    self.last_error = Some(why);
                }
                UploadEvent::Failed(why) => return Err(why),
            }
        }
        let gaps = self.archiver.progress().gaps;
        let (reported, at) = self.gaps;
        if gaps > reported && at.is_none_or(|at| at.elapsed() > SAY_GAPS) {
            self.gaps = (gaps, Some(Instant::now()));
            let shards = count((gaps - reported) as usize, "shard");
            self.plan.say(&format!(
                "copying {shards} again because the log was truncated or the source replica \
                 changed; points in time until then cannot be restored"
            ));
        }
        Ok(self.writer.last_cut())
    }

    /// Ends `follow`. Fails unless everything up to the time `requested` is stored.
    fn stop(&mut self, requested: Millis) -> Result<Millis, Ended> {
        self.uploader.finish();
        let state = match self.poll_uploads()? {
            Some(cut) if cut >= requested => {
                self.check_at_stop().map_err(|error| error.to_string())?;
                return Ok(cut);
            }
            Some(cut) => format!("with the last {} not backed up", age(requested - cut)),
            None => "before there was anything to restore".into(),
        };
        let why = match &self.last_error {
            Some(error) => format!("the last error was: {error}"),
            None => "the nodes or the storage did not finish in time".into(),
        };
        Err(format!("stopped {state}; {why}").into())
    }

    fn check_at_stop(&mut self) -> Result<(), RepositoryError> {
        // Maintenance may be deleting objects. Damage that it has found is found again below.
        drop(self.maintenance.take().map(JoinHandle::join));
        let series = self.writer.listing()?;
        self.deep_checks.check_if_due(self.repository, &series)?;
        self.repository.check(&series, Depth::Names)
    }

    /// Ends `create`, whose cut is stored.
    fn end(&mut self, cut: Millis) -> Result<Millis, Ended> {
        // Discard the outstanding replies.
        self.session = None;
        let Caller::Command(at, _) = self.plan.caller else { return Ok(cut) };
        self.uploader.finish();
        let series = self.writer.listing()?;
        self.repository.check(&series, Depth::Reused(&self.inherited))?;
        if let Some(newest) = self.writer.newest_cut()
            && let Ok(mut session) = Session::open(at, REPLY_TIMEOUT)
        {
            report_to_nodes(&mut session, newest.complete_until(), 0);
            report_spaces(self.plan.caller, &newest);
        }
        let maintained = maintain(self.repository, &series, Depth::Names, self.plan.keep_ms)
            .map_err(|error| format!("the backup is stored, but --keep failed: {error}"))?;
        maintained.notes.iter().for_each(|text| self.plan.say(text));
        Ok(cut)
    }

    fn lose(&mut self, why: &str) {
        self.session = None;
        let now = now();
        let mut records = Vec::new();
        for ask in self.requested.drain(..).filter_map(|(ask, _)| ask) {
            self.archiver.on_answer(now, &ask, None, &mut records);
        }
        self.away_since = Some(Instant::now());
        self.plan.say(&format!("{why}; trying another node"));
    }

    /// Every connection is checked: the nodes may have been replaced or rolled back since the last.
    fn reconnect(&mut self) -> Result<bool, Ended> {
        let marker = self.writer.update(|state| state.marker);
        // Cuts must ascend even if the clock was set back.
        let time = now().max(marker + 1);
        let why = match self.plan.caller.find(self.inherited.cluster(), marker) {
            Ok(Found::Same(mut session)) => match send_marker(&mut session, time) {
                Ok(marker) => {
                    (self.session, self.away_since) = (Some(session), None);
                    (self.markers, self.marked_at) = ([marker; 2], Instant::now());
                    return Ok(true);
                }
                Err(why) => why,
            },
            Ok(Found::OtherCluster(other)) => return Err(Ended::OtherCluster(other)),
            Ok(Found::Forbidden(why)) => {
                self.uploader.finish();
                return Err(why.into());
            }
            Ok(Found::OtherHistory(Some(why)))
                if self.away_since.is_some_and(|since| since.elapsed() < RESTART_WAIT) =>
            {
                why
            }
            Ok(Found::OtherHistory(_)) => {
                return Err(Ended::Unusable(format!(
                    "the nodes have no record of where {} ends, as after an upgrade from 0.1.0 or \
                     a rollback of their data",
                    self.writer.series()
                )));
            }
            Err(why) => why,
        };
        if self.away_since.is_some_and(|since| since.elapsed() > self.plan.outage_limit(AWAY_MAX)) {
            if !self.plan.follows {
                return Err(why.into());
            }
            self.away_since = Some(Instant::now());
            self.plan.say(&why);
        } else if self.last_error.is_none() {
            self.plan.say(&why);
        }
        self.last_error = Some(why);
        Ok(false)
    }

    /// Starts maintenance in the background when it is due, and takes its result.
    fn tick_maintenance(&mut self) -> Result<(), Ended> {
        if let Some(thread) = self.maintenance.take_if(|thread| thread.is_finished()) {
            self.on_maintained(thread.join().expect("maintenance does not panic"))?;
        }
        let keep_ms = self.plan.keep_ms;
        let every_ms = keep_ms.unwrap_or(Millis::MAX).clamp(MAINTAIN_MS.0, MAINTAIN_MS.1);
        let is_due = |last: Instant| last.elapsed() >= Duration::from_millis(every_ms);
        if self.maintenance.is_none() && self.maintained_at.is_none_or(is_due) {
            self.maintained_at = Some(Instant::now());
            let deep_checks = self.deep_checks.clone();
            let (repository, writer) = (self.repository.clone(), self.writer.clone());
            let run = move || {
                let series = writer.listing()?;
                deep_checks.check_if_due(&repository, &series)?;
                maintain(&repository, &series, Depth::Names, keep_ms)
            };
            self.maintenance = Some(std::thread::spawn(run));
        }
        Ok(())
    }

    fn on_maintained(
        &mut self,
        maintained: Result<Maintained, RepositoryError>,
    ) -> Result<(), Ended> {
        match maintained {
            Ok(Maintained { notes, stale }) => {
                notes.iter().for_each(|text| self.plan.say(text));
                stale.into_iter().for_each(|shard| self.archiver.renew(shard, !self.plan.follows));
            }
            Err(error) if error.is_damage() => return Err(error.into()),
            Err(error) => self.plan.say(&format!("cannot check or delete old backups: {error}")),
        }
        Ok(())
    }

    fn show(&mut self) {
        let is_terminal = std::io::stderr().is_terminal();
        let every = if is_terminal { SHOW } else { SHOW_IN_LOG };
        if self.shown.is_some_and(|shown| shown.elapsed() < every) {
            return;
        }
        let is_first = self.shown.replace(Instant::now()).is_none();
        if is_first && !is_terminal {
            return;
        }
        let line = progress_line(&self.archiver.progress(), self.begun.elapsed());
        if is_terminal {
            quorate_client::progress::draw(&line);
        } else {
            eprintln!("{line}");
        }
    }
}

fn source_of(ask: &Ask) -> Option<Source> {
    match *ask {
        Ask::Log { shard, .. } => Some(Source::Log(shard)),
        Ask::Table { shard, .. } => Some(Source::Table(shard)),
        Ask::About | Ask::Moment { .. } => None,
    }
}

fn progress_line(progress: &Progress, elapsed: Duration) -> String {
    let Progress { copied, shards, bytes: read, bytes_left, cut, .. } = *progress;
    let speed = (read as f64 / elapsed.as_secs_f64().max(0.001)) as u64;
    let mut line = if copied < shards {
        format!("copied {copied} of {}, {}", count(shards, "shard"), bytes(read))
    } else {
        format!("following {}, {}", count(shards, "shard"), bytes(read))
    };
    if copied < shards {
        line += &format!(", {}/s", bytes(speed));
    }
    if let Some(left) = bytes_left.filter(|left| *left > 0 && speed > 0) {
        line += &format!(", about {} left", age(left.saturating_mul(1_000) / speed));
    }
    if let Some(cut) = cut {
        line += &format!(", last cut {} ago", age(now().saturating_sub(cut)));
    }
    line
}

pub(crate) fn now() -> Millis {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}
