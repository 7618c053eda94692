//! The main thread of a byzantine space: feeds a `Participant` and performs its effects. A failure
//! or panic here stops the space, but not the node.

use super::directory;
use super::directory::LocalMember;
use super::disk::{Disk, DiskError};
use super::links::Links;
use super::{Spaces, THREAD_PREFIX, charter_file};
use crate::clock::Clock;
use crate::datadir::write_file;
use crate::inbox;
use crate::membership::Client;
use crate::read_errors::PAUSE;
use crate::serve::spawn;
use quorate_base::{Millis, Time};
use quorate_byzantine::{Charter, Effect, Event, MemberId, Notice, Participant};
use quorate_client::os::random;
use quorate_cluster::status::ByzantineStatus;
use quorate_drivers::byzantine::{hosted, status, submit};
use quorate_protocol::byzantine::Request;
use quorate_resp::Proto;
use rustc_hash::FxHashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::MissedTickBehavior;

/// Inputs in one turn of a byzantine space.
/// At the bound: the rest waits.
const INPUTS_MAX: usize = 4096;

/// The interval between updates of the status.
const STATUS_MS: Millis = 200;

pub(super) type Sender = UnboundedSender<Input>;

/// An input of the thread. Workers bound each client's requests, and links their messages.
pub(super) enum Input {
    Request(Client, Proto, Request),
    Message(MemberId, Vec<u8>, OwnedSemaphorePermit),
    Event(Event<'static>),
    Call(Box<dyn FnOnce(&mut Participant) + Send>),
    /// A problem that may pass, such as a full disk. It is sent again every second while it lasts.
    Impaired(String),
    Failed(String),
    Stop,
}

/// The part of the thread's state that outlives a failure.
struct Thread {
    spaces: Arc<Spaces>,
    name: String,
    sender: Sender,
    inputs: UnboundedReceiver<Input>,
    /// The clients that wait for a reply, by ticket.
    waiting: FxHashMap<u64, Client>,
    last_ticket: u64,
}

struct Running {
    directory: PathBuf,
    participant: Participant,
    links: Links,
    disk: Disk,
    /// The charter that the links and workers know.
    announced: Option<Arc<Charter>>,
    reports_at: Millis,
    /// The latest passing problem, and until when it is shown.
    impaired: Option<(String, Millis)>,
}

/// Announces a space to the workers, and starts its thread. Requests wait until it has recovered.
pub(super) fn start(
    spaces: &Arc<Spaces>,
    directory: PathBuf,
    charter: Charter,
) -> Result<JoinHandle<()>, String> {
    let ((sender, inputs), name) = (unbounded_channel(), charter.name.clone());
    let key =
        LocalMember::read(&directory).ok().and_then(|it| charter_file::parse_key(&it.key).ok());
    let me = key.and_then(|key| charter.member_with(&key));
    let starting = ByzantineStatus {
        name: name.clone(),
        prefix: String::from_utf8_lossy(&charter.prefix).into_owned(),
        member: me.map_or("?", |me| &charter.members[&me].name).into(),
        error: Some("it is starting".into()),
        ..ByzantineStatus::default()
    };
    spaces.observed.byzantine().insert(name.clone(), starting.clone());
    spaces.announce(&name, Some((hosted(&charter, me), sender.clone())));
    let (spaces, waiting) = (Arc::clone(spaces), FxHashMap::default());
    let mut thread = Thread { spaces, name, sender, inputs, waiting, last_ticket: 0 };
    let run = move || {
        let result = catch_unwind(AssertUnwindSafe(|| thread.run(&directory, charter)));
        let error =
            result.unwrap_or_else(|_| Err("an internal error; the log has details".into())).err();
        error
            .iter()
            .for_each(|why| tracing::error!(space = thread.name, "a byzantine space stops: {why}"));
        thread.finish(ByzantineStatus { error, ..starting });
    };
    spawn(format!("{THREAD_PREFIX}space"), run).map_err(|error| error.to_string())
}

impl Thread {
    fn run(&mut self, directory: &Path, charter: Charter) -> Result<(), String> {
        let (disk, key, restored) = loop {
            let (observed, name) = (Arc::clone(&self.spaces.observed), self.name.clone());
            let on_scrubbed = move |pass| observed.scrubbed_byzantine(&name, pass);
            match Disk::open(directory, &self.sender, on_scrubbed) {
                Err(error) if error.is_device_error() => {
                    if !self.wait_for_disk(&error) {
                        return Ok(());
                    }
                }
                opened => break opened.map_err(|error| error.to_string())?,
            }
        };
        let links = Links::new(&charter, &key, self.sender.clone())?;
        let (clock, nonce) = (Clock::start(), random().map_err(|error| error.to_string())?);
        let mut participant = Participant::start(clock.now(), charter, key, nonce, restored)?;
        participant.set_lies(&self.spaces.lies, nonce);
        let mut running = Running {
            directory: directory.into(),
            participant,
            links,
            disk,
            announced: None,
            reports_at: 0,
            impaired: None,
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build_local(Default::default());
        runtime.map_err(|error| error.to_string())?.block_on(async {
            let mut ticks = tokio::time::interval(Duration::from_millis(Participant::TICK_MS));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                self.end_turn(&mut running, clock.now());
                let mut next = tokio::select! {
                    input = self.inputs.recv() => input,
                    _ = ticks.tick() => None,
                };
                let (now, mut count) = (clock.now(), 0);
                while let Some(input) = next.take() {
                    if !self.step(&mut running, now, input)? {
                        return Ok(());
                    }
                    count += 1;
                    if count < INPUTS_MAX {
                        next = self.inputs.try_recv().ok();
                    }
                }
            }
        })
    }

    /// Reports `error`, and rejects requests until the next attempt. Returns false if the space is to stop.
    fn wait_for_disk(&mut self, error: &DiskError) -> bool {
        let why = Some(format!("it retries until its disk works: {error}"));
        if let Some(status) = self.spaces.observed.byzantine().get_mut(&self.name)
            && status.error != why
        {
            tracing::error!(space = self.name, "a byzantine space waits for its disk: {error}");
            status.error = why;
        }
        let (why, until) = (self.spaces.why_stopped(&self.name), Instant::now() + PAUSE);
        while Instant::now() < until {
            match self.inputs.try_recv() {
                Ok(Input::Stop) => return false,
                Ok(Input::Request(client, ..)) => {
                    self.spaces.fail(client, &format!("BYZANTINE {why}"));
                }
                Ok(_) => {}
                Err(_) => std::thread::sleep(Duration::from_millis(Participant::TICK_MS)),
            }
        }
        true
    }

    /// Returns false if the space is to stop.
    fn step(&mut self, running: &mut Running, now: Time, input: Input) -> Result<bool, String> {
        let participant = &mut running.participant;
        match input {
            Input::Request(client, proto, request) => {
                self.last_ticket += 1;
                self.waiting.insert(self.last_ticket, client);
                submit(participant, now, self.last_ticket, proto, &request);
            }
            // A short message can ask for megabytes, which this member does not read.
            Input::Message(from, ..) if running.links.is_congested(from) => {}
            Input::Message(from, bytes, _permit) => {
                participant.step(now, Event::Message(from, &bytes));
            }
            Input::Event(event) => participant.step(now, event),
            Input::Call(function) => {
                function(participant);
                running.announced = None;
                self.publish(running, now);
            }
            Input::Impaired(why) => {
                if running.impaired.replace((why.clone(), now.mono + 3_000)).is_none() {
                    tracing::warn!(space = self.name, "{why}");
                }
            }
            Input::Failed(why) => return Err(why),
            Input::Stop => return Ok(false),
        }
        Ok(true)
    }

    fn end_turn(&mut self, running: &mut Running, now: Time) {
        let (mut effects, mut replies) = (Vec::new(), FxHashMap::<_, Vec<_>>::default());
        running.participant.end_turn(now, &mut effects);
        for effect in effects {
            match effect {
                Effect::Send { to, bytes } => running.links.send(to, bytes),
                Effect::Persist(frame) => running.disk.persist(frame),
                Effect::Flush(flush) => running.disk.flush(flush),
                Effect::Reply { ticket, reply } => {
                    let client = self.waiting.remove(&ticket).expect("a request gets one reply");
                    replies.entry(client.worker).or_default().push((
                        client.conn,
                        client.reply_id,
                        reply,
                    ));
                }
                Effect::Notice(notice) => log(&running.participant.charter(), notice),
            }
        }
        for (worker, replies) in replies {
            self.spaces.inboxes.send(worker, inbox::Input::ByzantineReplies(replies));
        }
        if now.mono >= running.reports_at {
            self.publish(running, now);
        }
    }

    /// Updates the status and, if the charter has changed, the links and the workers.
    fn publish(&self, running: &mut Running, now: Time) {
        let (charter, me) = (running.participant.charter(), running.participant.id());
        if running
            .announced
            .replace(Arc::clone(&charter))
            .is_none_or(|old| !Arc::ptr_eq(&old, &charter))
        {
            running.links.set_members(me, running.participant.members());
            self.spaces
                .announce(&self.name, Some((hosted(&charter, Some(me)), self.sender.clone())));
        }
        running.reports_at = now.mono + STATUS_MS;
        running.impaired.take_if(|(_, until)| *until <= now.mono);
        let error = running.impaired.as_ref().map(|(why, _)| why.clone());
        let mut status = ByzantineStatus { error, ..status(&running.participant, now) };
        running.report_evidence(&mut status);
        self.spaces.observed.byzantine().insert(self.name.clone(), status);
    }

    /// Replies to all remaining clients.
    fn finish(mut self, status: ByzantineStatus) {
        self.spaces.observed.byzantine().insert(self.name.clone(), status);
        let why = self.spaces.why_stopped(&self.name);
        self.waiting
            .values()
            .for_each(|client| self.spaces.fail(*client, &format!("UNKNOWN {why}")));
        self.inputs.close();
        while let Some(input) = self.inputs.blocking_recv() {
            if let Input::Request(client, ..) = input {
                self.spaces.fail(client, &format!("BYZANTINE {why}"));
            }
        }
    }
}

impl Running {
    /// Stores new evidence. A replica counts as wrong for as long as its file exists.
    fn report_evidence(&mut self, status: &mut ByzantineStatus) {
        while let Some((id, text)) = self.participant.take_evidence() {
            if let Err(error) = write_file(
                &directory::evidence(&self.directory, id),
                format!("{text}\n").as_bytes(),
            ) {
                tracing::error!(
                    space = status.name,
                    evidence = text,
                    "cannot store evidence: {error}"
                );
            }
        }
        for (id, member) in &self.participant.charter().members {
            let path = directory::evidence(&self.directory, *id);
            if let Some(replica) =
                status.replicas.iter_mut().find(|it| it.name == member.name && it.state != "down")
                && path.exists()
            {
                replica.state = "wrong".into();
                replica.last_fault = format!("signed conflicting votes ({})", path.display());
            }
        }
    }
}

fn log(charter: &Charter, notice: Notice) {
    let space = &charter.name;
    let name = |id| charter.members.get(&id).map_or("?", |member| &member.name);
    match notice {
        Notice::Lied(id, what) => tracing::warn!(space, "member '{}' {what}", name(id)),
        Notice::Diverged(index) => tracing::error!(
            space,
            index,
            "this replica's data differs from the quorum's; it keeps its files until it has theirs"
        ),
        Notice::Adopted(index) => tracing::warn!(
            space,
            index,
            "adopted the quorum's state hash after a SCAN; the data is compared at the next checkpoint"
        ),
        Notice::Audited(index) => {
            tracing::info!(space, index, "the data equals that of other replicas");
        }
        Notice::Transferred(index) => tracing::info!(space, index, "installed a snapshot"),
        Notice::Damaged => {
            tracing::error!(space, "a part of the table is unreadable; repairing it");
        }
        Notice::Repaired(index) => tracing::info!(space, index, "replaced the damaged table"),
        Notice::Charter(version) => tracing::info!(space, version, "a new charter is in effect"),
        Notice::Leader(id) => tracing::debug!(space, "'{}' leads", name(id)),
        Notice::Round(index, round) => {
            tracing::debug!(space, index, round, "a further round begins");
        }
        Notice::Executed(..) => {}
    }
}
