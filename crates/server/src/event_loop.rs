//! A worker's thread: socket I/O and turns.
//!
//! One task per client reads its socket, and batches the input (`input_batch.rs`) or steps the
//! worker. The *tail* task, `end_turns`, runs after all ready tasks: it passes the batch to the
//! worker, ends the turn and executes the effects. The tasks share one thread, so a `RefCell`
//! suffices; none is borrowed across an await.

use crate::backup_history::HistoryFile;
use crate::client_tls::{ClientAcceptor, HANDSHAKE_TIMEOUT, Next, Transport};
use crate::clock::Clock;
use crate::inbox::{Inboxes, Input};
use crate::input_batch::InputBatch;
use crate::observed::Observed;
use crate::peers::Outboxes;
use crate::pulse::Pulse;
use crate::readers::Readers;
use crate::redis_sync::last_save::StopGate;
use crate::redis_sync::{self, Receiver};
use crate::serve::Fatal;
use crate::shard_events::{self, ShardEvents};
use crate::unsent::{Part, Unsent};
use crate::{journal, membership, queue, store};
use quorate_base::ids::NodeId;
use quorate_node::{ConnId, Effect, Event, Frame, ReplyId, Worker, WorkerId};
use quorate_protocol::shard_event::ShardEvent;
use rustc_hash::FxHashMap;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::ErrorKind;
use std::os::fd::AsFd as _;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{Notify, oneshot};

/// Bytes per socket read.
/// At the bound: the rest stays in the socket.
const READ_BYTES: usize = 64 << 10;

/// Consecutive reads of one client's socket.
/// At the bound: other clients and the links have their turn.
const READS_MAX: usize = 16;

/// How long a closing client may stall its remaining replies before it is disconnected.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the input of a closed connection is still read and discarded.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Longest sleep before the clock is checked again, since tokio's timers stop during suspend.
const CHECK_CLOCK: Duration = Duration::from_secs(1);

/// Bytes written to a client's socket in one burst.
const WRITE_BYTES: usize = 1 << 20;

/// Bytes that are encrypted for a client before its socket takes them.
const SEALED_BYTES: usize = 32 << 10;

/// Inputs taken from the inbox before the turn ends.
/// At the bound: the rest waits.
const INPUTS_MAX: usize = 1024;

/// Channels and state shared with the other threads.
#[derive(Clone)]
pub(crate) struct Outlets {
    pub(crate) inboxes: Inboxes,
    pub(crate) journal: queue::Writer<journal::Request>,
    pub(crate) store: Sender<store::Request>,
    pub(crate) reader: Arc<Readers>,
    pub(crate) peers: Arc<Outboxes>,
    pub(crate) membership: Sender<membership::Request>,
    pub(crate) redis_sync: Sender<redis_sync::Request>,
    pub(crate) byzantine: Arc<crate::byzantine::Spaces>,
    pub(crate) observed: Arc<Observed>,
    pub(crate) surveys: crate::watch::SurveyRequests,
    pub(crate) shard_events: Arc<ShardEvents>,
    pub(crate) backup_history: Arc<HistoryFile>,
    pub(crate) fatal: Fatal,
    /// The last client id given out, over all workers.
    pub(crate) last_conn: Arc<AtomicU64>,
    /// Clients connected, over all workers.
    pub(crate) connected: Arc<AtomicUsize>,
    /// Asks the node to stop, as a signal does.
    pub(crate) stop: Arc<Notify>,
    pub(crate) stop_gate: StopGate,
    /// The client TLS configuration, if enabled.
    pub(crate) shown: Option<Arc<ClientAcceptor>>,
    /// Which workers have stopped. All keep running until the last one stops, since it may depend
    /// on the others.
    pub(crate) stopped: Arc<[AtomicBool]>,
    pub(crate) pulses: Arc<[Pulse]>,
}

/// State shared by this thread's tasks.
struct Shared {
    id: WorkerId,
    worker: RefCell<Worker>,
    clock: Clock,
    outlets: Outlets,
    /// Direct journal access, if this is the only worker.
    shortcut: Option<journal::Shortcut>,
    /// Frames sent to the journal thread and not yet persisted.
    frames_in_flight: Cell<usize>,
    clients: RefCell<FxHashMap<ConnId, Rc<Client>>>,
    /// The session of each link, as last reported to the worker. Outgoing batches are tagged with
    /// it.
    sessions: RefCell<FxHashMap<NodeId, u64>>,
    effects: RefCell<Vec<Effect>>,
    inbox: RefCell<UnboundedReceiver<Input>>,
    buffer: RefCell<Box<[u8]>>,
    gathered: RefCell<InputBatch>,
    /// Wakes the tail.
    turn: Notify,
    /// Wakes client tasks paused by backpressure.
    unsaturated: Notify,
    /// Wakes the timer when the deadline moves earlier.
    deadline: Notify,
    wanted: Cell<Option<u64>>,
    ended: Cell<bool>,
}

/// A client's socket and unsent output.
struct Client {
    writer: OwnedWriteHalf,
    transport: RefCell<Transport>,
    unsent: RefCell<Unsent>,
    /// Output that follows `unsent`, and is encrypted piece by piece, so that it is never copied whole.
    unsealed: RefCell<Unsent>,
    closing: Cell<bool>,
    /// It has sent `SHUTDOWN`, so only the exit of the process closes its connection.
    awaits_exit: Cell<bool>,
    /// The client's input has ended, but it may still read.
    ended: Cell<bool>,
    /// The Redis sync thread owns the connection until this resolves.
    lent: Cell<Option<oneshot::Receiver<()>>>,
    /// Wakes its task: to write, to read again, or to end.
    wake: Notify,
}

/// Runs a worker until shutdown. Calls `ready` once the worker has sent its initial state, such as
/// the users, to the other workers. No timer fires before `starting` is closed: until all have sent
/// theirs, this worker might expire keys that belong to a followed server.
pub(crate) async fn run(
    id: WorkerId,
    mut worker: Worker,
    clock: Clock,
    outlets: Outlets,
    (inbox, shortcut): (UnboundedReceiver<Input>, Option<journal::Shortcut>),
    (ready, starting): (impl FnOnce(), Arc<tokio::sync::Semaphore>),
) {
    worker.backup_history().clone_from(&outlets.backup_history.loaded);
    outlets.pulses[usize::from(id)].attach();
    let shared = Rc::new(Shared {
        id,
        worker: RefCell::new(worker),
        clock,
        outlets,
        shortcut,
        frames_in_flight: Cell::new(0),
        clients: RefCell::default(),
        sessions: RefCell::default(),
        effects: RefCell::default(),
        inbox: RefCell::new(inbox),
        buffer: RefCell::new(vec![0; READ_BYTES].into_boxed_slice()),
        gathered: RefCell::default(),
        turn: Notify::new(),
        unsaturated: Notify::new(),
        deadline: Notify::new(),
        wanted: Cell::new(None),
        ended: Cell::new(false),
    });
    shared.turn.notify_one();
    let timers = Rc::clone(&shared).keep_time();
    tokio::task::spawn_local(async move {
        let _ = starting.acquire().await;
        timers.await;
    });
    tokio::task::spawn_local(Rc::clone(&shared).read_inbox());
    shared.end_turns(ready).await;
    shared.outlets.backup_history.flush();
}

impl Shared {
    /// Steps the worker; the turn ends later, in the tail.
    fn step(&self, event: Event<'_>) {
        self.step_gathered();
        self.step_now(event);
        self.turn.notify_one();
    }

    /// Passes the batched input to the worker. Runs before any other event, to preserve order.
    fn step_gathered(&self) {
        let mut gathered = self.gathered.borrow_mut();
        if gathered.len() > 1 {
            self.worker.borrow().expect_inputs(gathered.iter());
        }
        for (conn, bytes) in gathered.iter() {
            self.step_now(Event::Received { conn, bytes });
        }
        gathered.clear();
    }

    fn step_now(&self, event: Event<'_>) {
        // An idle node has these events too. Elections and writes show as journal events.
        if !matches!(event, Event::Tick | Event::Peer { .. } | Event::Message { .. }) {
            self.outlets.observed.note_activity();
        }
        // The first reading sets the turn's time. Later ones measure each step.
        let now = self.clock.now();
        self.pulse().begin_turn();
        let mut worker = self.worker.borrow_mut();
        worker.step(now, event, &mut self.effects.borrow_mut());
        self.note_long_turn(&mut worker);
    }

    fn pulse(&self) -> &Pulse {
        &self.outlets.pulses[usize::from(self.id)]
    }

    fn note_long_turn(&self, worker: &mut Worker) {
        if self.pulse().take_sent() {
            worker.note_long_turn(self.clock.now());
        }
    }

    /// The tail: ends turns until the worker has shut down.
    async fn end_turns(self: &Rc<Self>, ready: impl FnOnce()) {
        let mut ready = Some(ready);
        loop {
            self.turn.notified().await;
            self.pulse().begin_turn();
            self.step_gathered();
            // Inputs that arrived meanwhile share this turn's frame and message batches.
            self.catch_up(INPUTS_MAX);
            // Consume their wake-up, since they need no further turn.
            pin!(self.turn.notified()).enable();
            let mut effects = self.effects.take();
            let (saturated, deadline, stopped) = {
                let mut worker = self.worker.borrow_mut();
                worker.end_turn(self.clock.now(), &mut effects);
                self.note_long_turn(&mut worker);
                // All workers see the same markers.
                if self.id == 0
                    && let Some(bytes) = worker.backup_history().take_change()
                {
                    self.outlets.backup_history.store(bytes);
                }
                (worker.is_saturated(), worker.next_deadline(), worker.is_stopped())
            };
            let frame = self.take_lone_frame(&mut effects);
            for effect in effects.drain(..) {
                self.carry_out(effect);
            }
            if let Some(ready) = ready.take() {
                ready();
            }
            if let Some(frame) = frame {
                self.append(frame).await;
            }
            self.pulse().end_turn();
            // Executing the effects may have stepped the worker again.
            let mut later = self.effects.borrow_mut();
            if later.is_empty() {
                *later = effects;
            }
            drop(later);
            if !saturated {
                self.unsaturated.notify_waiters();
            }
            // The timer picks up a later deadline when it wakes for the earlier one.
            let before = self.wanted.replace(deadline);
            if deadline.is_some_and(|at| before.is_none_or(|before| at < before)) {
                self.deadline.notify_one();
            }
            if self.ended.get() {
                let has_delivered = self.worker.borrow().has_delivered_messages();
                return self.ask_membership(membership::Request::Stopped { has_delivered });
            }
            self.outlets.stopped[usize::from(self.id)].store(stopped, Ordering::SeqCst);
            if stopped && self.outlets.stopped.iter().all(|s| s.load(Ordering::SeqCst)) {
                for worker in 0..self.outlets.inboxes.len() {
                    self.outlets.inboxes.send(worker, Input::End);
                }
            }
        }
    }

    /// Removes the turn's frame from `effects` if this worker may append it directly.
    fn take_lone_frame(&self, effects: &mut Vec<Effect>) -> Option<Frame> {
        if self.shortcut.is_none() || self.frames_in_flight.get() > 0 {
            return None;
        }
        let is_frame = |effect: &Effect| matches!(effect, Effect::Persist(_));
        let at = effects.iter().position(is_frame)?;
        let is_message = |effect: &Effect| matches!(effect, Effect::Peer { .. });
        let alone = effects.iter().enumerate().all(|(i, effect)| i == at || is_message(effect));
        match alone.then(|| effects.remove(at)) {
            Some(Effect::Persist(frame)) => Some(frame),
            _ => None,
        }
    }

    /// Appends a frame directly, falling back to the journal thread.
    async fn append(&self, frame: Frame) {
        let shortcut = self.shortcut.as_ref().expect("a lone frame implies a shortcut");
        if !self.sessions.borrow().is_empty() {
            // Send the messages first, so that the peers write in parallel.
            tokio::task::yield_now().await;
        }
        match shortcut.append(&frame) {
            Ok(true) => self.step(Event::Persisted { ticket: frame.ticket }),
            Ok(false) => self.carry_out(Effect::Persist(frame)),
            Err(error) => self.outlets.fatal.stop(&format!("the journal failed: {error}")),
        }
    }

    fn carry_out(&self, effect: Effect) {
        match effect {
            Effect::Send { conn, bytes } => self.send(conn, Part::Own(bytes)),
            Effect::SendShared { conn, bytes } => self.send(conn, Part::Shared(bytes)),
            Effect::Close { conn } => {
                let Some(client) = self.clients.borrow().get(&conn).map(Rc::clone) else { return };
                client.closing.set(true);
                if client.unsealed.borrow().is_empty() {
                    self.transmit(conn, &client, Part::Own(client.farewell()));
                }
                client.wake.notify_one();
            }
            Effect::CutOff { conn } => {
                let Some(client) = self.clients.borrow().get(&conn).map(Rc::clone) else { return };
                client.unsent.take();
                client.unsealed.take();
                client.closing.set(true);
                client.wake.notify_one();
            }
            Effect::Persist(frame) => {
                self.frames_in_flight.set(self.frames_in_flight.get() + 1);
                let request = journal::Request::Append { worker: self.id, frame };
                if self.outlets.journal.send(request).is_err() {
                    self.outlets.fatal.stop("the journal thread has exited");
                }
            }
            Effect::Flush(flush) => self.ask_store(store::Request::Write(flush)),
            Effect::Shutdown { conn } => {
                if let Some(client) = self.clients.borrow().get(&conn) {
                    client.awaits_exit.set(true);
                    // Dropping the last reference would end the connection.
                    std::mem::forget(Rc::clone(client));
                }
                self.outlets.stop.notify_one();
            }
            Effect::Peer { to, bytes } => {
                if let Some(&session) = self.sessions.borrow().get(&to) {
                    self.outlets.peers.send(to, session, bytes);
                }
            }
            Effect::Log { level, text } => match level {
                0 | 1 => tracing::debug!(target: "script", "{text}"),
                2 => tracing::info!(target: "script", "{text}"),
                _ => tracing::warn!(target: "script", "{text}"),
            },
            Effect::Notice(text) => tracing::info!("{text}"),
            Effect::Warning(text) => tracing::warn!("{text}"),
            Effect::Shard(event) => self.log_shard_event(event),
            Effect::Damage(text) => tracing::error!("{text}"),
            Effect::OpenTable { shard } => {
                self.ask_membership(membership::Request::OpenTable(
                    shard,
                    self.outlets.store.clone(),
                ));
            }
            // Sending fails only during shutdown.
            Effect::CatchUp(it) => drop(self.outlets.journal.send(journal::Request::CatchUp(it))),
            Effect::Wipe(wipe) => drop(self.outlets.journal.send(journal::Request::Wipe(wipe))),
            Effect::DropTable { shard } => self.ask_store(store::Request::Drop(shard)),
            // The read-ahead thread runs until the process exits.
            Effect::ReadAhead(ahead) => self.outlets.reader.submit(self.id, ahead),
            Effect::MajorityMet => self.ask_membership(membership::Request::MajorityMet),
            Effect::Quiet { databases, is_spread } => {
                self.ask_membership(membership::Request::Quiet { databases, is_spread });
            }
            Effect::Map(map) => self.ask_membership(membership::Request::Map(map)),
            Effect::Changed { ticket, reply } => {
                self.ask_membership(membership::Request::Changed { ticket, reply });
            }
            Effect::Control { conn, reply_id, control } => {
                let client = membership::Client { worker: self.id, conn, reply_id };
                self.ask_membership(membership::Request::Control { client, control });
            }
            Effect::Byzantine { conn, reply_id, task } => {
                let client = membership::Client { worker: self.id, conn, reply_id };
                self.outlets.byzantine.submit(client, *task);
            }
            Effect::RedisSync { conn, reply_id, task } => {
                let client = membership::Client { worker: self.id, conn, reply_id };
                self.ask_redis_sync(redis_sync::Request::SyncTask { client, task });
            }
            Effect::SaveAndStop { conn, reply_id } => self.save_and_stop(conn, reply_id),
            Effect::Cut(table) => self.ask_redis_sync(redis_sync::Request::Table(table)),
            Effect::MoveSource(source) => {
                self.ask_redis_sync(redis_sync::Request::MoveSource(source));
            }
            Effect::SourceChanged => self.ask_redis_sync(redis_sync::Request::SourceChanged),
            Effect::NoCut(cut, why) => self.ask_redis_sync(redis_sync::Request::NoCut(cut, why)),
            Effect::CutByBackup => self.ask_redis_sync(redis_sync::Request::CutByBackup),
            Effect::Replicate { conn, names } => self.lend(conn, names),
            Effect::Observe { job } => {
                let runtime = Box::new(self.outlets.observed.facts());
                self.step(Event::Observed { job, runtime });
            }
            Effect::Survey { conn, reply_id, proto } => {
                let client = membership::Client { worker: self.id, conn, reply_id };
                if self.outlets.surveys.try_send((client, proto)).is_err() {
                    let reply =
                        b"-TRYAGAIN Too many clients wait for the cluster's status\r\n".to_vec();
                    self.outlets.inboxes.send(self.id, Input::Controlled { conn, reply_id, reply });
                }
            }
            Effect::RoundTrip { node, stamp } => {
                let us = self.clock.now().mono_us.saturating_sub(stamp);
                self.outlets.observed.round_trip(node, us);
            }
            Effect::Message { to, message } => {
                self.outlets.inboxes.send(to, Input::Message { from: self.id, message });
            }
        }
    }

    fn log_shard_event(&self, event: ShardEvent) {
        if self.outlets.shard_events.note(event) {
            let events = Arc::clone(&self.outlets.shard_events);
            tokio::task::spawn_local(async move {
                tokio::time::sleep(shard_events::GATHER).await;
                events.log_pending();
            });
        }
    }

    fn ask_store(&self, request: store::Request) {
        if self.outlets.store.send(request).is_err() {
            self.outlets.fatal.stop("the store thread has exited");
        }
    }

    fn save_and_stop(&self, conn: ConnId, reply_id: ReplyId) {
        if let Some(last) = self.outlets.stop_gate.begin_save(&self.outlets.stop) {
            let client = membership::Client { worker: self.id, conn, reply_id };
            self.ask_redis_sync(redis_sync::Request::LastSave(client, last));
        } else {
            let reply =
                b"-ERR This save was not begun, since the node is already stopping\r\n".into();
            self.outlets.inboxes.send(self.id, Input::Controlled { conn, reply_id, reply });
        }
    }

    fn ask_redis_sync(&self, request: redis_sync::Request) {
        if self.outlets.redis_sync.send(request).is_err() {
            self.outlets.fatal.stop("the Redis sync thread has exited");
        }
    }

    /// Lends a client's connection to the Redis sync thread for an RDB transfer.
    fn lend(&self, conn: ConnId, names: bool) {
        let Some(client) = self.clients.borrow().get(&conn).map(Rc::clone) else { return };
        let socket = match client.writer.as_ref().as_fd().try_clone_to_owned() {
            Ok(socket) => std::net::TcpStream::from(socket),
            Err(error) => return tracing::warn!(%error, "cannot send the RDB file to a client"),
        };
        let transport = client.transport.replace(Transport::Plain);
        let (over, ends) = oneshot::channel();
        client.lent.set(Some(ends));
        client.wake.notify_one();
        let receiver = Receiver { socket, transport, names, over };
        self.ask_redis_sync(redis_sync::Request::Replicate(receiver));
    }

    fn ask_membership(&self, request: membership::Request) {
        if self.outlets.membership.send(request).is_err() {
            self.outlets.fatal.stop("the membership thread has exited");
        }
    }

    fn send(&self, conn: ConnId, bytes: Part) {
        let Some(client) = self.clients.borrow().get(&conn).map(Rc::clone) else { return };
        if !client.transport.borrow().is_encrypted() {
            return self.transmit(conn, &client, bytes);
        }
        let is_first = !client.has_output();
        client.unsealed.borrow_mut().push(bytes);
        if is_first {
            self.transmit(conn, &client, Part::Own(client.seal_next()));
        }
        if !client.unsealed.borrow().is_empty() {
            client.wake.notify_one();
            self.report_backlog(conn, &client);
        }
    }

    fn report_backlog(&self, conn: ConnId, client: &Client) {
        let sum = |len: fn(&Unsent) -> usize| {
            len(&client.unsent.borrow()) + len(&client.unsealed.borrow())
        };
        self.step(Event::Backlog {
            conn,
            bytes: sum(Unsent::len),
            shared: sum(Unsent::shared_len),
        });
    }

    /// Writes to a client's socket without blocking, and queues the rest for its task.
    fn transmit(&self, conn: ConnId, client: &Client, bytes: Part) {
        if bytes.is_empty() {
            return;
        }
        let mut unsent = client.unsent.borrow_mut();
        let mut sent = 0;
        if unsent.is_empty() {
            sent = match client.writer.try_write(&bytes) {
                Ok(sent) => sent,
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                // The client is gone. The next read ends its input.
                Err(_) => return,
            };
            if sent == bytes.len() {
                return;
            }
            client.wake.notify_one();
        }
        unsent.push(bytes);
        unsent.take(sent);
        drop(unsent);
        self.report_backlog(conn, client);
    }

    // --- tasks -------------------------------------------------------------------------------

    async fn read_inbox(self: Rc<Self>) {
        let mut inputs = Vec::new();
        loop {
            let receive = |context: &mut Context<'_>| {
                self.inbox.borrow_mut().poll_recv_many(context, &mut inputs, INPUTS_MAX)
            };
            if poll_fn(receive).await == 0 {
                return;
            }
            for input in inputs.drain(..) {
                self.take(input);
            }
        }
    }

    /// Handles up to `max` inputs that are already in the inbox.
    fn catch_up(self: &Rc<Self>, max: usize) {
        let waiting = self.inbox.borrow().len().min(max);
        for _ in 0..waiting {
            let Ok(input) = self.inbox.borrow_mut().try_recv() else { return };
            self.take(input);
        }
    }

    fn take(self: &Rc<Self>, input: Input) {
        match input {
            Input::Connection(stream) => self.accept(stream, false),
            Input::Trusted(stream) => {
                self.outlets.connected.fetch_add(1, Ordering::Relaxed);
                self.accept(stream, true);
            }
            Input::Following(source) => self.step(Event::Following(source)),
            Input::Saving(facts) => self.step(Event::Saving(facts)),
            Input::Cut(number) => self.step(Event::Cut { number }),
            Input::Message { from, message } => self.step(Event::Message { from, message }),
            Input::Persisted(ticket) => {
                self.frames_in_flight.set(self.frames_in_flight.get() - 1);
                self.step(Event::Persisted { ticket });
            }
            Input::Flushed(shard, mark) => self.step(Event::Flushed { shard, mark }),
            Input::FlushWanted(shard) => self.step(Event::FlushWanted { shard }),
            Input::JournalRead(read, entries) => self.step(Event::JournalRead(read, entries)),
            Input::Wiped => self.step(Event::Wiped),
            Input::TableDamaged(shard, error) => self.step(Event::TableDamaged { shard, error }),
            Input::DiskFull(full) => self.step(Event::DiskFull { full }),
            Input::PeerUp { node, session } => {
                self.sessions.borrow_mut().insert(node, session);
                self.step(Event::PeerUp { node });
            }
            Input::PeerClock { node, reading } => self.step(Event::PeerClock { node, reading }),
            Input::PeerDistance { node, round_trip_ms } => {
                self.step(Event::PeerDistance { node, round_trip_ms });
            }
            Input::PeerDown(node) => {
                self.sessions.borrow_mut().remove(&node);
                self.step(Event::PeerDown { node });
            }
            Input::Peer { from, bytes } => {
                self.step(Event::Peer { from, bytes: &bytes });
                self.outlets.inboxes.took_peer_bytes(self.id, bytes.len());
            }
            Input::DiskFree(bytes) => self.step(Event::DiskFree { bytes }),
            Input::MemoryExcess(bytes) => self.step(Event::MemoryExcess { bytes }),
            Input::MessagesLost => self.step(Event::MessagesLost),
            Input::Unfit => self.step(Event::Unfit),
            Input::TurnedAway(by) => self.step(Event::TurnedAway { by }),
            Input::ReserveUsed(used) => self.step(Event::ReserveUsed { used }),
            Input::Throttled(on) => self.step(Event::Throttled { on }),
            Input::Status(reply_to) => {
                let worker = self.worker.borrow();
                // The caller may have timed out.
                let _ = reply_to.send((worker.config(), worker.status(self.clock.now())));
            }
            Input::Admission(who, reply_to) => {
                let _ = reply_to.send(self.worker.borrow_mut().admission(who.as_ref()));
            }
            Input::AdmitsOnlyLocal(reply_to) => {
                let _ = reply_to.send(self.worker.borrow().admits_only_local());
            }
            Input::TableOpened { shard, table } => self.step(Event::TableOpened { shard, table }),
            Input::ReadAheadResult(stretch) => self.step(Event::ReadAheadResult(stretch)),
            Input::Quiesce => self.step(Event::Quiesce),
            Input::Convert(cluster) => self.step(Event::Convert { cluster }),
            Input::Links(links) => drop(tokio::task::spawn_local(links.run())),
            Input::Change { ticket, change } => self.step(Event::Change { ticket, change }),
            Input::Map(map) => self.step(Event::Map(map)),
            Input::Controlled { conn, reply_id, reply } => {
                self.step(Event::Controlled { conn, reply_id, reply });
            }
            Input::ByzantineSpaces(hosted) => {
                if self.id == 0 {
                    let names = hosted.iter().map(|space| space.name.clone()).collect();
                    self.ask_membership(membership::Request::HostsByzantine(names));
                }
                self.step(Event::ByzantineSpaces(hosted));
            }
            Input::ByzantineReplies(replies) => {
                for (conn, reply_id, reply) in replies {
                    self.step(Event::ByzantineReply { conn, reply_id, reply });
                }
            }
            Input::Shutdown => self.step(Event::Shutdown),
            Input::End => {
                self.ended.set(true);
                self.turn.notify_one();
            }
        }
    }

    /// Ticks the worker at its deadlines.
    async fn keep_time(self: Rc<Self>) {
        loop {
            let Some(at) = self.wanted.get() else {
                self.deadline.notified().await;
                continue;
            };
            let wait = Duration::from_millis(at.saturating_sub(self.clock.now().mono));
            if !wait.is_zero() {
                tokio::select! {
                    () = tokio::time::sleep(wait.min(CHECK_CLOCK)) => {}
                    () = self.deadline.notified() => {}
                }
                continue;
            }
            // The tail sets the next deadline, which may be the same moment again.
            self.wanted.set(None);
            self.step(Event::Tick);
            // Background work comes in steps, so that the sockets are polled in between.
            tokio::task::yield_now().await;
        }
    }

    fn accept(self: &Rc<Self>, stream: std::net::TcpStream, is_trusted: bool) {
        let stream = match TcpStream::from_std(stream) {
            Ok(stream) => stream,
            Err(error) => {
                self.outlets.connected.fetch_sub(1, Ordering::Relaxed);
                return tracing::warn!(%error, "cannot serve a client connection");
            }
        };
        let unix = stream.local_addr().err().and_then(|_| crate::listeners::unix_address(&stream));
        let address = |a: std::io::Result<std::net::SocketAddr>| {
            // A listener on `[::]` sees IPv4 clients under mapped addresses.
            let a = a.map(|mut a| {
                a.set_ip(a.ip().to_canonical());
                a
            });
            a.map_or_else(|_| unix.clone().unwrap_or("?:0".into()), |a| a.to_string())
        };
        let conn = ConnId(self.outlets.last_conn.fetch_add(1, Ordering::Relaxed) + 1);
        let (peer, local) = (address(stream.peer_addr()), address(stream.local_addr()));
        let needs_tls = !is_trusted
            && unix.is_none()
            && self.outlets.shown.as_ref().is_some_and(|shown| {
                stream.peer_addr().map_or(true, |from| shown.is_required_of(from.ip()))
            });
        let (reader, writer) = stream.into_split();
        let client = Rc::new(Client {
            writer,
            transport: RefCell::new(if is_trusted || unix.is_some() {
                Transport::Plain
            } else {
                Transport::Undetected { needs_tls }
            }),
            unsent: RefCell::default(),
            unsealed: RefCell::default(),
            closing: Cell::new(false),
            awaits_exit: Cell::new(false),
            ended: Cell::new(false),
            lent: Cell::new(None),
            wake: Notify::new(),
        });
        self.clients.borrow_mut().insert(conn, Rc::clone(&client));
        self.step(Event::Connected { conn, peer, local });
        if is_trusted {
            self.step(Event::Trusted { conn });
        } else if needs_tls {
            tokio::task::spawn_local(cut_off_unless_open(Rc::clone(&client)));
        }
        tokio::task::spawn_local(Rc::clone(self).serve_client(conn, client, reader));
    }

    /// Runs a client's task: reads while the worker wants input, and writes queued output.
    async fn serve_client(
        self: Rc<Self>,
        conn: ConnId,
        client: Rc<Client>,
        mut reader: OwnedReadHalf,
    ) {
        let has_sent_all = loop {
            if let Some(ends) = client.lent.take() {
                // The sender is dropped when the transfer ends.
                let _ = ends.await;
                break false;
            }
            let unsent = client.has_output();
            if client.closing.get() && !unsent {
                break true;
            }
            let wants_input = self.wants_input(conn, &client);
            let reading = poll_fn(|context| self.poll_reads(context, &mut reader, conn, &client));
            let alive = if client.closing.get() {
                tokio::select! {
                    ready = client.writer.writable() => ready.is_ok() && self.write(conn, &client),
                    () = tokio::time::sleep(CLOSE_TIMEOUT) => false,
                }
            } else {
                tokio::select! {
                    biased;
                    alive = reading, if wants_input => alive,
                    ready = client.writer.writable(), if unsent => {
                        ready.is_ok() && self.write(conn, &client)
                    }
                    () = client.wake.notified() => true,
                    () = self.unsaturated.notified(), if !wants_input => true,
                }
            };
            if !alive {
                break false;
            }
        };
        self.clients.borrow_mut().remove(&conn);
        self.step(Event::Disconnected { conn });
        if has_sent_all && !client.ended.get() {
            // Dropping the writer ends the output.
            drop(client);
            linger(reader).await;
        }
        // Only now is its file descriptor free.
        self.outlets.connected.fetch_sub(1, Ordering::Relaxed);
    }

    /// Keeps reading until the client's state changes, which avoids rebuilding the task's other
    /// futures. Returns false on disconnect.
    fn poll_reads(
        self: &Rc<Self>,
        context: &mut Context<'_>,
        reader: &mut OwnedReadHalf,
        conn: ConnId,
        client: &Client,
    ) -> Poll<bool> {
        for _ in 0..READS_MAX {
            let is_alive = std::task::ready!(self.poll_read(context, reader, conn, client));
            if !is_alive || !self.wants_input(conn, client) || client.has_output() {
                return Poll::Ready(is_alive);
            }
        }
        // Unlike a plain wake-up, this lets the runtime poll its sockets and timers first.
        std::pin::pin!(tokio::task::yield_now()).poll(context).map(|()| true)
    }

    fn wants_input(&self, conn: ConnId, client: &Client) -> bool {
        !client.closing.get() && !client.ended.get() && self.worker.borrow().wants_input(conn)
    }

    /// Reads once. Returns false on disconnect.
    fn poll_read(
        self: &Rc<Self>,
        context: &mut Context<'_>,
        reader: &mut OwnedReadHalf,
        conn: ConnId,
        client: &Client,
    ) -> Poll<bool> {
        let mut buffer = self.buffer.borrow_mut();
        let len = self.worker.borrow().read_bytes_max(conn).unwrap_or(READ_BYTES);
        let mut read = ReadBuf::new(&mut buffer[..len]);
        // A reset ends the input like any close, which is often its cause: an early reply has reached
        // the closed socket. The commands that were received still execute.
        let _ = std::task::ready!(Pin::new(reader).poll_read(context, &mut read));
        if self.outlets.inboxes.len() > 1 {
            // The command may depend on state that another worker has already sent to this one.
            self.catch_up(usize::MAX);
        }
        if read.filled().is_empty() {
            self.end(conn, client);
            return Poll::Ready(true);
        }
        let heard =
            client.transport.borrow_mut().decode(self.outlets.shown.as_deref(), read.filled());
        self.transmit(conn, client, Part::Own(heard.answer.into_owned()));
        if !heard.commands.is_empty() {
            self.receive(conn, &heard.commands);
        }
        if heard.next == Next::Ended {
            self.end(conn, client);
        }
        Poll::Ready(heard.next != Next::Refused)
    }

    fn receive(&self, conn: ConnId, bytes: &[u8]) {
        let is_gathered = self.gathered.borrow_mut().push(conn, bytes);
        if is_gathered {
            self.turn.notify_one();
        } else {
            self.step(Event::Received { conn, bytes });
        }
    }

    /// Records the end of a client's input.
    fn end(&self, conn: ConnId, client: &Client) {
        client.ended.set(true);
        self.step(Event::Ended { conn });
    }

    /// Writes queued output without blocking. Returns false on disconnect.
    fn write(&self, conn: ConnId, client: &Client) -> bool {
        let mut unsent = client.unsent.borrow_mut();
        let mut written = 0;
        while written < WRITE_BYTES {
            if unsent.is_empty() && !client.unsealed.borrow().is_empty() {
                unsent.push(Part::Own(client.seal_next()));
            }
            if unsent.is_empty() {
                break;
            }
            match client.writer.try_write(unsent.first()) {
                Ok(len) => {
                    unsent.take(len);
                    written += len;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => return false,
            }
        }
        drop(unsent);
        self.report_backlog(conn, client);
        true
    }
}

impl Client {
    fn has_output(&self) -> bool {
        !self.unsent.borrow().is_empty() || !self.unsealed.borrow().is_empty()
    }

    /// Encrypts the next piece of output. An error ends the connection.
    fn seal_next(&self) -> Vec<u8> {
        let mut unsealed = self.unsealed.borrow_mut();
        let len = unsealed.first().len().min(SEALED_BYTES);
        let sealed = self.transport.borrow_mut().seal(unsealed.first()[..len].to_vec());
        unsealed.take(len);
        match sealed {
            Ok(sealed) if unsealed.is_empty() && self.closing.get() => {
                [sealed, self.farewell()].concat()
            }
            Ok(sealed) => sealed,
            Err(error) => {
                tracing::debug!(%error, "client TLS error");
                *unsealed = Unsent::default();
                self.closing.set(true);
                self.wake.notify_one();
                Vec::new()
            }
        }
    }

    /// Returns the bytes that end the transport.
    fn farewell(&self) -> Vec<u8> {
        if self.awaits_exit.get() { Vec::new() } else { self.transport.borrow_mut().end() }
    }
}

/// Waits for the client to close its side. Closing a socket with unread input resets the connection, which
/// drops the replies that the kernel has yet to send.
async fn linger(mut reader: OwnedReadHalf) {
    let mut sink = tokio::io::sink();
    let _ = tokio::time::timeout(LINGER_TIMEOUT, tokio::io::copy(&mut reader, &mut sink)).await;
}

/// Disconnects a client that does not complete its TLS handshake in time.
async fn cut_off_unless_open(client: Rc<Client>) {
    tokio::time::sleep(HANDSHAKE_TIMEOUT).await;
    if !client.transport.borrow().is_open() {
        client.closing.set(true);
        client.wake.notify_one();
    }
}
