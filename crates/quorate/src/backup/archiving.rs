//! `quorate backup create` and `quorate backup follow`: an archiver at work.
//!
//! One thread speaks with the nodes and never waits for the storage, since a node keeps entries for an
//! archiver only for a while. Two others write (`keeping.rs`).

use super::beside;
use super::keeping::{Keeping, Kept};
use super::pace::Pace;
use super::unshared::Collector;
use super::vault::{Key, Vault, Writer};
use crate::cli::At;
use crate::look::Session;
use crate::look::text::{age, bytes, count};
use crate::serve::random;
use quorate_archive::{About, Archiver, Ask, Progress, Record};
use quorate_base::Millis;
use quorate_resp::{Value, write_request};
use std::collections::VecDeque;
use std::io::{IsTerminal as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// Questions on their way to the nodes.
/// At the bound: the next waits for an answer.
const ASKED_MAX: usize = 64;

/// How long a node may take for an answer before another one is asked.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);

/// How long to wait before the nodes are called again.
const RECONNECT: Duration = Duration::from_secs(1);

/// Nodes that cannot be reached for so long end a backup that is not to go on for ever.
const AWAY_MAX: Duration = Duration::from_secs(120);

/// Errors are told when they last so long, and then again; one that lasts longer ends a backup that is
/// not to go on for ever.
const TROUBLE: Duration = Duration::from_secs(20);
const TROUBLE_MAX: Duration = Duration::from_secs(300);

/// How often an archiver that goes on deletes what need not be kept.
const RETIRE: Duration = Duration::from_secs(3_600);

/// How often it is said at most that shards are copied again, because their logs went on or because the
/// storage failed.
const SAY_GAPS: Duration = Duration::from_secs(10);
const SAY_LOST: Duration = Duration::from_secs(60);

/// How long to try to make a last cut once somebody has asked to stop.
const STOP_MS: Millis = 10_000;

/// How soon a shard is copied again whose copy could not be written.
const COPY_AGAIN_MS: Millis = 5_000;

/// How often it looks up while tables have to wait, and when nothing happens.
const NAP: Duration = Duration::from_millis(2);
const LOOK_UP: Duration = Duration::from_millis(100);

/// How often a line says how far it is, on a terminal and elsewhere.
const SHOW: Duration = Duration::from_millis(500);
const SHOW_IN_LOG: Duration = Duration::from_secs(60);

/// For whom an archiver works.
#[derive(Clone, Copy)]
pub(super) enum Caller<'a> {
    /// A command, which names nodes.
    Command(&'a At),
    /// A node that wants the data for a moment. That is no backup to rely on, and nobody is told of it.
    Node(&'a dyn Host),
}

/// A node in which an archiver runs.
pub(crate) trait Host {
    /// A connection with it that needs no password.
    fn connect(&self) -> Result<TcpStream, String>;

    /// An error if nothing more may be written to its disk.
    fn check_room(&self) -> Result<(), String>;
}

impl Caller<'_> {
    fn session(self) -> Result<Session, String> {
        match self {
            Self::Command(at) => Session::open(at, PATIENCE),
            Self::Node(host) => Session::over(host.connect()?, PATIENCE),
        }
    }
}

/// What an archiver is to do.
pub(super) struct Plan<'a> {
    pub(super) caller: Caller<'a>,
    pub(super) url: &'a str,
    pub(super) key: Option<Key>,
    /// It goes on for ever.
    pub(super) follows: bool,
    /// How often it makes a cut.
    pub(super) every_ms: Millis,
    /// Bytes of tables a second, if it is not left to [`Pace`].
    pub(super) rate: Option<u64>,
    /// For how long everything is to be restorable.
    pub(super) keep_ms: Option<Millis>,
    /// Somebody has asked to stop.
    pub(super) stop: Arc<AtomicBool>,
}

/// A backup that is complete.
pub(super) struct Done {
    pub(super) series: String,
    pub(super) cut: Millis,
    /// `None` if another archiver has made it.
    pub(super) progress: Option<Progress>,
}

/// See the module.
struct Archiving<'a> {
    plan: Plan<'a>,
    id: u64,
    archiver: Archiver,
    collector: Collector,
    keeping: Keeping,
    vault: Vault,
    writer: Writer,
    session: Option<Session>,
    /// On their way, and since when.
    asked: VecDeque<(Ask, Instant)>,
    away_since: Option<Instant>,
    pace: Pace,
    begun: Instant,
    shown: Option<Instant>,
    retired: Option<Instant>,
    /// Those that were told, and when.
    gaps: (u64, Option<Instant>),
    /// When it was said last that a copy was lost.
    lost: Option<Instant>,
    /// The cluster that is archived, or the node.
    cluster: u64,
    /// What nodes have answered instead of what was asked for, since the last cut: since when, and when
    /// that was told.
    trouble: Option<(Instant, Instant)>,
    /// Why it cannot go on.
    fatal: Option<String>,
    /// When somebody asked to stop: one more cut is made.
    stopped: Option<Millis>,
}

/// Makes a backup, or goes on with one until something fails for good.
pub(super) fn archive(plan: Plan<'_>) -> Result<Done, String> {
    let mut session = plan.caller.session()?;
    let about = about(&mut session)?;
    // Only now: where no node answers there is nothing to keep.
    let vault = Vault::create(plan.url, plan.key.as_ref()).map_err(|error| error.to_string())?;
    if !plan.follows
        && let Some((series, cut)) =
            beside::next_cut(&vault, about.cluster).map_err(|error| error.to_string())?
    {
        return Ok(Done { series, cut, progress: None });
    }
    let series = vault.series().map_err(|error| error.to_string())?;
    let last = series.iter().rfind(|series| series.cluster() == about.cluster);
    let now = now();
    let writer = match last {
        Some(last) => vault.resume(last),
        None => vault.begin(about.cluster, now),
    };
    let writer = writer.map_err(|error| error.to_string())?;
    let archiver = Archiver::resume(now, plan.every_ms, &writer.positions());
    let id = random().map_err(|error| error.to_string())?;
    let keeping = Keeping::start(writer.clone(), plan.follows);
    let begun = Instant::now();
    let pace = Pace::new(plan.rate, begun);
    let archiving = Archiving {
        plan,
        id,
        archiver,
        collector: Collector::default(),
        keeping,
        vault,
        writer,
        session: Some(session),
        asked: VecDeque::new(),
        away_since: None,
        pace,
        begun,
        shown: None,
        retired: None,
        gaps: (0, None),
        lost: None,
        cluster: about.cluster,
        trouble: None,
        fatal: None,
        stopped: None,
    };
    archiving.run(now)
}

/// Has the nodes show up to when there is a backup, and when one was verified; 0 says nothing.
pub(super) fn tell_nodes(session: &mut Session, backed_up: Millis, verified: Millis) {
    let times = [now(), backed_up, verified].map(|time| time.to_string());
    let mut news = Vec::new();
    write_request(&mut news, &["QUORATE", "ARCHIVE", "MOMENT", &times[0], &times[1], &times[2]]);
    // They hear it next time.
    let _ = session.send(&news).and_then(|()| session.receive_value());
}

/// What there is to archive.
pub(super) fn about(session: &mut Session) -> Result<About, String> {
    let mut question = Vec::new();
    write_request(&mut question, &Ask::About.command(0));
    session.send(&question)?;
    match session.receive_value()? {
        Value::Bulk(bytes) => {
            About::decode(&bytes).ok_or_else(|| "the node's answer makes no sense".into())
        }
        Value::Error(error) if error.starts_with("ERR unknown subcommand") => {
            Err("the node is of a release that has no backups: upgrade it first".into())
        }
        Value::Error(error) => Err(error.trim_start_matches("ERR ").to_owned()),
        other => Err(format!("the node's answer makes no sense: {other:?}")),
    }
}

impl Archiving<'_> {
    fn run(mut self, since: Millis) -> Result<Done, String> {
        loop {
            if let Some(cut) = self.hear_keepers()?
                && cut >= since
                && !self.plan.follows
            {
                return self.end(cut);
            }
            if self.plan.stop.load(Ordering::Relaxed) {
                let asked = *self.stopped.get_or_insert_with(now);
                if self.archiver.progress().cut >= Some(asked) || now() > asked + STOP_MS {
                    return self.stop();
                }
            }
            if self.archiver.progress().is_other {
                self.begin_anew()?;
            }
            self.retire();
            match self.plan.caller {
                Caller::Command(_) => self.show(),
                Caller::Node(host) => host.check_room()?,
            }
            if self.session.is_none() && !self.reconnect()? {
                std::thread::sleep(RECONNECT);
                continue;
            }
            if let Err(why) = self.converse() {
                if let Some(why) = self.fatal.take() {
                    return Err(why);
                }
                self.lose(&why);
            }
        }
    }

    /// Asks what there is to ask, and takes an answer if any is to come.
    fn converse(&mut self) -> Result<(), String> {
        let Some(mut session) = self.session.take() else { return Ok(()) };
        let done = self.converse_with(&mut session);
        self.session = done.is_ok().then_some(session);
        done
    }

    fn converse_with(&mut self, session: &mut Session) -> Result<(), String> {
        let mut questions = Vec::new();
        while self.asked.len() < ASKED_MAX && !self.keeping.is_full() {
            let copies = Instant::now() >= self.copies_at() && !self.keeping.is_busy();
            let Some(ask) = self.archiver.next(now(), copies) else { break };
            write_request(&mut questions, &ask.command(self.id));
            self.asked.push_back((ask, Instant::now()));
        }
        if !questions.is_empty() {
            session.send(&questions)?;
        }
        let Some((ask, asked_at)) = self.asked.front().cloned() else {
            let wait = Duration::from_millis(self.archiver.next_at().saturating_sub(now()));
            // A pause between two pieces may be over sooner.
            let pause = self.copies_at().checked_duration_since(Instant::now());
            std::thread::sleep(wait.clamp(pause.map_or(NAP, |pause| pause.min(NAP)), LOOK_UP));
            return Ok(());
        };
        let answer = match session.receive_value()? {
            Value::Bulk(bytes) => Some(bytes),
            Value::Int(number) => Some(number.to_string().into_bytes()),
            Value::Error(error) if error.starts_with("NOPERM") || error.starts_with("NOAUTH") => {
                return Err(error);
            }
            Value::Error(error) => {
                self.note_trouble(&error)?;
                None
            }
            _ => None,
        };
        let mut records = Vec::new();
        self.archiver.on_answer(now(), &ask, answer.as_deref(), &mut records);
        self.asked.pop_front();
        if let (Some(Record::Table { .. }), Some(answer)) = (records.first(), &answer) {
            self.pace.on_piece(asked_at, answer.len(), self.archiver.progress().is_busy);
        }
        records.iter().for_each(|record| self.collector.note(record));
        if let Some(cut) = records.iter().find_map(Record::cut) {
            self.trouble = None;
            if let Caller::Command(at) = self.plan.caller {
                let (mut collector, is_last) =
                    (std::mem::take(&mut self.collector), !self.plan.follows);
                self.keeping.keep(collector.collect(at, cut, is_last, |text| self.say(text)));
                self.collector = collector;
            }
        }
        self.keeping.keep(records);
        Ok(())
    }

    /// When the next piece of a table may be asked for.
    fn copies_at(&self) -> Instant {
        let pieces = self.asked.iter().filter(|(ask, _)| matches!(ask, Ask::Table { .. }));
        self.pace.next_at(pieces.count())
    }

    /// A node has answered with an error. Most pass, as while a shard gets another leader.
    fn note_trouble(&mut self, error: &str) -> Result<(), String> {
        let now = Instant::now();
        let (since, told) = *self.trouble.get_or_insert((now, now));
        if now.duration_since(since) > TROUBLE_MAX && !self.plan.follows {
            self.fatal = Some(error.to_owned());
            return Err(error.to_owned());
        }
        if now.duration_since(told) > TROUBLE {
            self.trouble = Some((since, now));
            self.say(&format!("there is no backup of this moment: {error}"));
        }
        Ok(())
    }

    /// What became of what was to be kept; the time of the last cut that can be restored.
    fn hear_keepers(&mut self) -> Result<Option<Millis>, String> {
        for kept in self.keeping.news() {
            match kept {
                Kept::Cut(_) if matches!(self.plan.caller, Caller::Node(_)) => {}
                Kept::Cut(cut) => self.archiver.has_kept(cut),
                Kept::TableBegun(shard) => self.collector.begin_again(shard),
                Kept::TableLost(shard, why) => {
                    self.archiver.copy_again(shard, now() + COPY_AGAIN_MS);
                    if self.lost.is_none_or(|told| told.elapsed() > SAY_LOST) {
                        self.lost = Some(Instant::now());
                        self.say(&format!("shard {shard} is copied again: {why}"));
                    }
                }
                Kept::Delayed(why) => {
                    self.say(&format!("the storage does not take the log: {why}"));
                }
                Kept::Failed(why) => return Err(why),
            }
        }
        let gaps = self.archiver.progress().gaps;
        let (told, at) = self.gaps;
        if gaps > told && at.is_none_or(|at| at.elapsed() > SAY_GAPS) {
            self.gaps = (gaps, Some(Instant::now()));
            let shards = count((gaps - told) as usize, "shard");
            self.say(&format!(
                "{shards} went on without the archiver and will be copied again; moments from between \
                 cannot be restored"
            ));
        }
        Ok(self.writer.last_cut())
    }

    /// Somebody has put an older copy of the data back, or another copy of an eventual shard answers. What
    /// follows is another history.
    fn begin_anew(&mut self) -> Result<(), String> {
        self.say(
            "the nodes have older data than the backup, or other copies of an eventual space: \
             another one begins",
        );
        let begun = self.vault.begin(self.cluster, now());
        self.writer = begun.map_err(|error| error.to_string())?;
        self.keeping = Keeping::start(self.writer.clone(), self.plan.follows);
        self.archiver = Archiver::new(self.plan.every_ms);
        (self.session, self.gaps) = (None, (0, None));
        self.asked.clear();
        Ok(())
    }

    /// Leaves a backup to which changes followed in order, for whoever goes on with it.
    fn stop(self) -> Result<Done, String> {
        self.end_line();
        self.keeping.finish();
        self.writer.release();
        let cut = self.writer.last_cut().ok_or("stopped before there was anything to restore")?;
        Ok(Done { series: self.writer.series(), cut, progress: Some(self.archiver.progress()) })
    }

    fn end(mut self, cut: Millis) -> Result<Done, String> {
        self.end_line();
        // The answers to its last questions do not matter.
        self.session = None;
        if let Caller::Command(at) = self.plan.caller
            && let Ok(mut session) = Session::open(at, PATIENCE)
        {
            tell_nodes(&mut session, cut, 0);
        }
        self.retired = None;
        self.retire();
        self.writer.release();
        Ok(Done { series: self.writer.series(), cut, progress: Some(self.archiver.progress()) })
    }

    fn lose(&mut self, why: &str) {
        self.session = None;
        let now = now();
        let mut records = Vec::new();
        for (ask, _) in std::mem::take(&mut self.asked) {
            self.archiver.on_answer(now, &ask, None, &mut records);
        }
        self.away_since = Some(Instant::now());
        self.say(&format!("{why}; another node is asked"));
    }

    fn reconnect(&mut self) -> Result<bool, String> {
        match self.plan.caller.session() {
            Ok(session) => {
                (self.session, self.away_since) = (Some(session), None);
                Ok(true)
            }
            Err(why) if self.away_since.is_some_and(|since| since.elapsed() > AWAY_MAX) => {
                if self.plan.follows {
                    self.say(&why);
                    self.away_since = Some(Instant::now());
                    return Ok(false);
                }
                Err(why)
            }
            Err(_) => Ok(false),
        }
    }

    /// Deletes what need not be kept, now and then.
    fn retire(&mut self) {
        let Some(keep_ms) = self.plan.keep_ms else { return };
        if self.retired.is_some_and(|last| last.elapsed() < RETIRE) {
            return;
        }
        self.retired = Some(Instant::now());
        let now = now();
        if let Err(error) = self.vault.retire(now.saturating_sub(keep_ms), now) {
            self.say(&format!("old backups are not deleted: {error}"));
        }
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
            eprint!("\r\x1b[K{line}");
            let _ = std::io::stderr().flush();
        } else {
            eprintln!("{line}");
        }
    }

    fn end_line(&self) {
        if std::io::stderr().is_terminal() && self.shown.is_some() {
            eprint!("\r\x1b[K");
        }
    }

    fn say(&self, text: &str) {
        self.end_line();
        match self.plan.caller {
            Caller::Command(_) => eprintln!("quorate: {text}"),
            Caller::Node(_) => tracing::info!("the RDB file takes longer: {text}"),
        }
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

pub(super) fn now() -> Millis {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}
