//! Redis sync: follows a source server, writes RDB files, and serves them for `SYNC` and `PSYNC`.
//! The threads are:
//!
//! ```text
//! exchange          handles client requests; one file is written at a time
//! save              writes a file from a cut of the tables, or from a backup of the cluster
//! send              sends a file, then heartbeats until the data changes
//! follow            reads commands from the source
//! follow: rounds    applies them in order, as a trusted client of this node
//! follow: reports   reports progress to the source and the workers
//! follow: watch     asks the source for its other replicas
//! ```

mod apply;
mod follow;
mod following;
pub(crate) mod last_save;
mod recorded;
mod save;
mod send;
mod target;
pub(crate) mod trusted;
mod wipe;

use crate::inbox::{Inboxes, Input};
use crate::membership::Client;
use crate::observed::Observed;
use crate::rdb_file::ExportCluster;
use crate::serve::spawn;
use follow::Follower;
use last_save::LastSave;

use quorate_cluster::source_record::SourceRecord;
use quorate_node::{CutTable, SaveFacts, Source, SyncTask};
use send::Changes;
pub(crate) use send::Receiver;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use trusted::Trusted;

/// Clients awaiting or receiving an RDB file.
/// At the bound: further ones are rejected.
const RECEIVERS_MAX: usize = 16;

/// Heartbeat interval for clients that await a file.
const SIGN: Duration = Duration::from_secs(5);

/// How long a stop waits for the position in the source's stream to be stored.
/// At the bound: the next start needs a full sync.
const STOP_WAIT: Duration = Duration::from_secs(3);

/// A request to the Redis sync thread.
pub(crate) enum Request {
    /// A client command.
    SyncTask { client: Client, task: SyncTask },
    /// `SHUTDOWN SAVE`: like `SAVE`, but queued behind a running one.
    LastSave(Client, LastSave),
    /// One table of the requested cut.
    Table(CutTable),
    /// The cut with this number failed for this reason.
    NoCut(u64, String),
    /// This node lacks some shards, so the file must come from a backup.
    CutByBackup,
    /// The stored setting has changed, or was read at the start.
    SourceChanged,
    /// Sentinel has named another primary.
    MoveSource(Source),
    /// The node is about to stop, and waits until this is dropped.
    Stop(Sender<()>),
    /// `SYNC` and `PSYNC`.
    Replicate(Receiver),
    /// A file is complete, or cannot be written.
    Written(Result<save::Written, String>),
    /// A receiver has disconnected.
    Sent { is_replica: bool },
    /// End a wipe by deleting the node's copies of data, once no file is being written.
    Wipe,
}

/// The destination of the file being written.
enum Purpose {
    /// Keep it as `dump.rdb`, then reply to these clients.
    Keep(Vec<Waiter>),
    /// Send it without keeping it.
    Send(Vec<Receiver>),
}

/// A client that waits for `dump.rdb`, and may stop the node afterwards.
type Waiter = (Client, Option<LastSave>);

/// A file being written.
struct Writing {
    purpose: Purpose,
    begun: Instant,
    /// The tables that have arrived, until the cut is complete.
    tables: Option<Vec<CutTable>>,
    earlier_source: Option<SourceRecord>,
    /// What tells a receiver of later changes; read before the cut.
    changes: Changes,
}

pub(crate) struct RedisSyncThread {
    pub(crate) inboxes: Inboxes,
    pub(crate) observed: Arc<Observed>,
    pub(crate) dir: PathBuf,
    pub(crate) export_cluster: ExportCluster,
    /// The number of shards with user keys.
    pub(crate) shards: usize,
    /// This node's replication id.
    pub(crate) id: String,
    /// The client port, which is reported to the source.
    pub(crate) port: u16,
    /// The most that one command may write.
    pub(crate) write_bytes_max: usize,
    pub(crate) sender: Sender<Request>,
    pub(crate) requests: mpsc::Receiver<Request>,
    pub(crate) state: State,
}

/// Work in progress.
#[derive(Default)]
pub(crate) struct State {
    save: SaveFacts,
    writing: Option<Writing>,
    /// The number of the last cut.
    cut: u64,
    /// A queued save and the clients that wait for it.
    next: Option<Vec<Waiter>>,
    waiting: Vec<Receiver>,
    /// Transfers in progress.
    sending: usize,
    follower: Option<Follower>,
    /// The follower may differ from what the stored setting asks for.
    must_reconcile: bool,
    /// The node is stopping, and must not resume following.
    is_suspended: bool,
    must_wipe: bool,
    /// Set by `SHUTDOWN SAVE`, also for a save that is already running.
    is_stopping: Arc<AtomicBool>,
}

impl RedisSyncThread {
    /// Serves until the process ends.
    pub(crate) fn run(mut self) {
        save::remove_scratch(&self.dir);
        loop {
            match self.requests.recv_timeout(SIGN) {
                Ok(request) => self.take(request),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            let writing = self.state.writing.as_mut();
            let served = writing.and_then(|writing| match &mut writing.purpose {
                Purpose::Send(receivers) => Some(receivers),
                Purpose::Keep(_) => None,
            });
            for receivers in served.into_iter().chain([&mut self.state.waiting]) {
                receivers.retain_mut(Receiver::send_heartbeat);
            }
            if self.state.must_reconcile && !self.state.is_suspended {
                self.state.must_reconcile = self.reconcile().is_err();
            }
            self.wipe();
            self.begin();
            self.fail_cut_on_full_disk();
        }
    }

    fn take(&mut self, request: Request) {
        match request {
            // Ending a link would wait for its writes, which the last save holds.
            Request::SyncTask { client, task: SyncTask::Follow(_) | SyncTask::Unfollow { .. } }
                if self.state.is_stopping.load(Ordering::Relaxed) =>
            {
                self.reply(client, Err("The node is stopping after SHUTDOWN SAVE".into()));
            }
            Request::SyncTask { client, task: SyncTask::Follow(source) } => {
                let reply = self.follow(source, false);
                self.reply(client, reply);
            }
            Request::SyncTask { client, task: SyncTask::Unfollow { force } } => {
                let reply = self.stop_following(force);
                self.reply(client, reply);
            }
            Request::SyncTask { client, task: SyncTask::Save { waits } } => {
                self.save(client, waits);
            }
            Request::LastSave(client, last) => {
                self.state.is_stopping.store(true, Ordering::Relaxed);
                self.state.next.get_or_insert_default().push((client, Some(last)));
            }
            // A failed cut's flushes go on.
            Request::Table(table) if table.cut.number != self.state.cut => {}
            Request::NoCut(cut, _) if cut != self.state.cut => {}
            Request::NoCut(..) | Request::CutByBackup if !self.is_cutting() => {}
            Request::Table(table) => self.on_table(table),
            Request::NoCut(_, why) => {
                self.end_cut();
                self.on_written(Err(why));
            }
            Request::CutByBackup => self.write(save::Content::Cluster),
            Request::SourceChanged => self.state.must_reconcile = true,
            // Ending a link would wait for its writes, which the last save holds.
            Request::MoveSource(_) | Request::Stop(_)
                if self.state.is_stopping.load(Ordering::Relaxed) => {}
            Request::MoveSource(source) => self.move_source(source),
            Request::Stop(_waiter) => {
                self.state.is_suspended = true;
                self.state.follower.take().into_iter().for_each(Follower::suspend);
            }
            Request::Replicate(receiver) => {
                let of_file =
                    self.state.writing.as_ref().map_or(0, |writing| match &writing.purpose {
                        Purpose::Send(receivers) => receivers.len(),
                        Purpose::Keep(_) => 0,
                    });
                if self.state.waiting.len() + of_file + self.state.sending < RECEIVERS_MAX {
                    self.state.waiting.extend(receiver.greet(&self.id));
                } else {
                    receiver.refuse("too many concurrent RDB transfers; retry later");
                }
            }
            Request::Written(written) => self.on_written(written),
            Request::Sent { is_replica } => {
                self.state.sending -= 1;
                self.state.save.replicas -= usize::from(is_replica);
                self.report_save();
            }
            Request::Wipe => self.state.must_wipe = true,
        }
    }

    fn reply(&self, client: Client, reply: Result<&str, String>) {
        let reply = match reply {
            Ok(text) => format!("+{text}\r\n"),
            Err(why) => {
                let code =
                    if quorate_resp::ErrorCode::of(&why).is_transient() { "" } else { "ERR " };
                format!("-{code}{}\r\n", why.trim_start_matches("ERR ").replace(['\r', '\n'], " "))
            }
        };
        let Client { worker, conn, reply_id } = client;
        let reply = reply.into_bytes();
        self.inboxes.send(worker, Input::Controlled { conn, reply_id, reply });
    }

    // --- files -------------------------------------------------------------------------------

    fn save(&mut self, client: Client, waits: bool) {
        let is_saving =
            matches!(&self.state.writing, Some(Writing { purpose: Purpose::Keep(_), .. }));
        if is_saving || self.state.next.is_some() {
            return self.reply(client, Err("Background save already in progress".into()));
        }
        let waiting = if waits { vec![(client, None)] } else { Vec::new() };
        self.state.next = Some(waiting);
        self.state.save.begun_s = Some(now_s());
        self.report_save();
        if !waits {
            self.reply(client, Ok("Background saving started"));
        }
    }

    fn wipe(&mut self) {
        if !self.state.must_wipe || self.state.writing.is_some() {
            return;
        }
        match wipe::remove_copies(&self.dir) {
            Ok(()) => {
                self.state.must_wipe = false;
                self.inboxes.send(0, Input::Wiped);
            }
            Err(why) => tracing::error!("a residency rule waits for this node: {why}"),
        }
    }

    /// Starts the next file unless one is being written.
    fn begin(&mut self) {
        if self.state.writing.is_some() {
            return;
        }
        let purpose = match self.state.next.take() {
            Some(clients) => Purpose::Keep(clients),
            None if self.state.waiting.is_empty() => return,
            None => Purpose::Send(std::mem::take(&mut self.state.waiting)),
        };
        let is_last = matches!(&purpose, Purpose::Keep(all) if all.iter().any(|it| it.1.is_some()));
        let (begun, tables) = (Instant::now(), Some(Vec::new()));
        self.state.writing = Some(Writing {
            purpose,
            begun,
            tables,
            earlier_source: None,
            changes: Changes::default(),
        });
        self.state.cut += 1;
        match self.prepare_cut(is_last) {
            Ok(()) => self.inboxes.send_all(|| Input::Cut(Some(self.state.cut))),
            Err(why) => self.on_written(Err(why)),
        }
    }

    fn prepare_cut(&mut self, is_last: bool) -> Result<(), String> {
        save::check_free_space(&self.observed)?;
        if is_last {
            self.begin_last_save()?;
        }
        if let Some(Writing { purpose: Purpose::Send(_), changes, .. }) = &mut self.state.writing {
            *changes = Changes::read(&mut Trusted::connect(&self.inboxes)?)?;
        }
        if let (Some(_), Some(writing)) = (&self.state.follower, &mut self.state.writing) {
            let source = target::source(&mut Trusted::connect(&self.inboxes)?)?;
            writing.earlier_source = Some(source.record);
        }
        Ok(())
    }

    /// Returns once a standalone node has ended the writes that are under way, and holds all others.
    fn begin_last_save(&mut self) -> Result<(), String> {
        tracing::info!("SHUTDOWN SAVE: writing dump.rdb before the stop");
        self.state.save.begun_s = Some(now_s());
        self.report_save();
        Trusted::connect(&self.inboxes)?.ask(&["REPLCONF", "HOLD-WRITES"]).map(drop)
    }

    fn is_cutting(&self) -> bool {
        matches!(self.state.writing, Some(Writing { tables: Some(_), .. }))
    }

    /// A cut needs flushes, which wait for free space however long that takes.
    fn fail_cut_on_full_disk(&mut self) {
        if self.is_cutting()
            && let Err(why) = save::check_free_space(&self.observed)
        {
            self.end_cut();
            self.on_written(Err(why));
        }
    }

    fn on_table(&mut self, table: CutTable) {
        let Some(Writing { tables: Some(tables), .. }) = &mut self.state.writing else { return };
        tables.push(table);
        if tables.len() < self.shards {
            return;
        }
        let mut tables = std::mem::take(tables);
        tables.sort_by_key(|table| (table.database, table.shard));
        self.write(save::Content::Tables(tables));
    }

    fn write(&mut self, content: save::Content) {
        let Some(writing) = &mut self.state.writing else { return };
        writing.tables = None;
        let keeps = matches!(writing.purpose, Purpose::Keep(_));
        let earlier_source = writing.earlier_source.take();
        self.end_cut();
        let file = save::File { dir: self.dir.clone(), keeps, content, earlier_source };
        let saver = save::Saver {
            inboxes: self.inboxes.clone(),
            observed: Arc::clone(&self.observed),
            export_cluster: self.export_cluster,
            is_stopping: Arc::clone(&self.state.is_stopping),
        };
        let sender = self.sender.clone();
        let spawned = spawn("save".into(), move || {
            let written = file.write(&saver);
            let _ = sender.send(Request::Written(written));
        });
        if let Err(error) = spawned {
            self.on_written(Err(error.to_string()));
        }
    }

    fn end_cut(&self) {
        self.inboxes.send_all(|| Input::Cut(None));
    }

    fn on_written(&mut self, written: Result<save::Written, String>) {
        let Some(Writing { purpose, begun, changes, .. }) = self.state.writing.take() else {
            return;
        };
        if let Err(why) = &written {
            tracing::error!("no RDB file was written: {why}");
        }
        match purpose {
            Purpose::Keep(clients) => {
                let took = begun.elapsed();
                self.state.save.begun_s = None;
                self.state.save.has_failed = written.is_err();
                if let Ok(written) = &written {
                    (self.state.save.last_s, self.state.save.took_s) =
                        (Some(now_s()), Some(took.as_secs()));
                    let (keys, bytes) = (written.keys, written.bytes);
                    tracing::info!(keys, bytes, took_ms = took.as_millis(), "dump.rdb is complete");
                }
                self.report_save();
                let done = written.map(|_| "OK");
                for (client, last) in clients {
                    let explain = |why: String| match last {
                        Some(_) => {
                            let why = why.trim_start_matches("ERR ");
                            format!("The node stops without a new dump.rdb: {why}")
                        }
                        None => why,
                    };
                    // The worker must get the reply before the stop.
                    self.reply(client, done.clone().map_err(explain));
                    drop(last);
                }
            }
            Purpose::Send(receivers) => {
                for receiver in receivers {
                    match &written {
                        Ok(written) => self.send(receiver, written, changes.clone()),
                        Err(why) => receiver.refuse(why),
                    }
                }
            }
        }
    }

    fn send(&mut self, receiver: Receiver, written: &save::Written, changes: Changes) {
        let (file, bytes) = (Arc::clone(&written.file), written.bytes);
        let (sender, inboxes) = (self.sender.clone(), self.inboxes.clone());
        let is_replica = receiver.names;
        let spawned = spawn("send".into(), move || {
            receiver.serve(file, bytes, &changes, &inboxes);
            let _ = sender.send(Request::Sent { is_replica });
        });
        self.state.sending += usize::from(spawned.is_ok());
        if is_replica && spawned.is_ok() {
            tracing::warn!(
                "a Redis replica gets a snapshot, and its link will end at the next write"
            );
            self.state.save.replicas += 1;
            self.report_save();
        }
    }

    fn report_save(&self) {
        let facts = self.state.save;
        self.inboxes.send_all(|| Input::Saving(facts));
    }
}

/// Lets a node that follows a server store its position, so that it needs no full sync after this stop.
pub(crate) fn prepare_stop(requests: &Sender<Request>) {
    let (waiter, done) = mpsc::channel();
    let _ = requests.send(Request::Stop(waiter));
    let _ = done.recv_timeout(STOP_WAIT);
}

/// The wall clock in seconds.
fn now_s() -> u64 {
    now_ms() / 1_000
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis() as u64)
}
