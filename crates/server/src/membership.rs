//! The thread that sees to what this node belongs to while it runs.
//!
//! ```text
//!            alone ── a client asks for a token, or for a cluster ──▶ founding ──▶ member
//!  membership    listens for other nodes; has every worker stand still, twice
//!  (this)        writes the first map to disk; tells the workers; runs the links
//!
//!  member        keeps the newest map on disk, and the links' roster with it
//!                has the meta group admit newcomers that call (call.rs)
//!                tells the others where it is, if it has moved
//!                follows a rotation of the certificate authority (rotation.rs)
//! ```
//!
//! What a member asks the meta group for, and answers whom, is decided in `quorate_drivers::membership`.
//!
//! Invariant: what a worker is told about the cluster is on disk before, so that a crash in between
//! finds a node that goes on with it.

mod here;
mod join;
mod rotation;

use here::Here;
pub(crate) use join::join;
use quorate_client::os::random;

use crate::call::{Answer, Call};
use crate::cluster_identity::Belongs;
use crate::config::Config;
use crate::datadir::{Drill, Identity};
use crate::error::ServeError;
use crate::inbox::Input;
use crate::known::Known;
use crate::peers::{Around, Links, Own, Places};
use crate::serve::{Fatal, spawn};
use crate::tls::{self, Authority, Pass, Tls};
use quorate_drivers::Micros;
use quorate_drivers::membership::{self, Copy, FOUNDER, MembershipDriver, Notice, first_map};
use quorate_node::cluster::{ClusterMap, Member};
use quorate_node::{ConnId, Control, WorkerId, config, home};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};

/// The name of a cluster that was given none.
const CLUSTER_NAME: &str = "quorate";

/// A map for which the disk has no room is written again after this time.
const MAP_RETRY: Duration = Duration::from_secs(1);

/// Bytes of a token's secret; the fingerprint of the cluster's authority follows.
const SECRET_BYTES: usize = 16;

/// What the thread is asked.
pub(crate) enum Request {
    /// A client asks for something.
    Control { client: Client, control: Control },
    /// A worker stands still, and has keys in these databases beside 0.
    Quiet { databases: BTreeSet<u8> },
    /// Databases beside 0 are used from now on.
    UsesDatabases,
    /// There is a newer cluster map.
    Map(Arc<ClusterMap>),
    /// The meta group has answered.
    Changed { ticket: u64, reply: Vec<u8> },
    /// Somebody calls.
    Call { call: Call, answer: oneshot::Sender<Answer> },
    /// Another node says that this one was removed.
    Removed,
    /// Tell the cluster map.
    Tell(Sender<ClusterMap>),
}

/// Whom to answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    pub(crate) worker: WorkerId,
    pub(crate) conn: ConnId,
    pub(crate) slot: u64,
}

/// See the module.
pub(crate) struct MembershipThread {
    config: Arc<Config>,
    /// What the node was when it started.
    started_as: Arc<quorate_node::Config>,
    dir: PathBuf,
    identity: Identity,
    /// With certificates of the operator.
    brought: Option<Tls>,
    around: Around,
    requests: Receiver<Request>,
    sender: Sender<Request>,
    fatal: Fatal,
    state: State,
    /// When the driver's time begins.
    started: Instant,
}

/// Who waits for an answer.
enum Waiting {
    /// A client, for a token with this secret.
    Client(Client, Vec<u8>),
    /// A client, for the start of a CA rotation.
    Rotation(Client),
    Caller(oneshot::Sender<Answer>),
    /// A caller who wants a certificate for this key.
    Newcomer(oneshot::Sender<Answer>, Vec<u8>),
}

#[expect(clippy::large_enum_variant, reason = "one instance per process")]
enum State {
    /// The node stands alone, or is one of fixed nodes.
    Alone,
    Founding(Founding),
    Member(Membership),
}

/// A node that stands alone becomes the first of a cluster.
struct Founding {
    name: String,
    listener: TcpListener,
    own: Member,
    /// Workers that stand still, the first or the second time.
    quiet: u16,
    is_second: bool,
    /// The databases beside 0 in which they have keys.
    databases: BTreeSet<u8>,
    /// Who asked.
    waiting: Vec<(Client, Control)>,
}

/// The node is one of a cluster.
struct Membership {
    driver: MembershipDriver<Waiting>,
    /// What this node shows the others.
    pass: Pass,
    tls: Tls,
    /// Where it waits for others.
    address: String,
    roster: watch::Sender<Arc<Places>>,
}

/// A node of a cluster that starts: where it waits for others.
pub(crate) struct Start {
    pub(crate) belongs: Belongs,
    pub(crate) listener: TcpListener,
    pub(crate) own: Member,
}

impl MembershipThread {
    /// The thread of a node, and the links that it needs at once, if it is one of a cluster.
    pub(crate) fn new(
        config: Arc<Config>,
        started_as: Arc<quorate_node::Config>,
        (dir, identity): (PathBuf, Identity),
        brought: Option<Tls>,
        around: Around,
        (sender, requests): (Sender<Request>, Receiver<Request>),
        start: Option<Start>,
    ) -> Result<(Self, Option<Links>), ServeError> {
        let mut thread = Self {
            config,
            started_as,
            dir,
            identity,
            brought,
            around,
            requests,
            sender,
            fatal: Fatal,
            state: State::Alone,
            started: Instant::now(),
        };
        let links = start.map(|start| thread.belong(start)).transpose()?;
        Ok((thread, links))
    }

    /// Serves requests until the process ends.
    pub(crate) fn run(mut self) {
        self.drive(MembershipDriver::introduce);
        loop {
            self.confirm_rotation();
            match self.requests.recv_timeout(self.idle_time()) {
                Ok(request) => self.take(request),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            self.drive(MembershipDriver::next);
        }
    }

    /// How long the thread may wait for a request.
    fn idle_time(&self) -> Duration {
        let State::Member(member) = &self.state else { return Duration::MAX };
        let wait = member
            .driver
            .next_at()
            .map_or(Duration::MAX, |until| Duration::from_micros(until.saturating_sub(self.now())));
        if member.driver.owes_confirmation() { wait.min(rotation::CONFIRM_POLL) } else { wait }
    }

    fn now(&self) -> Micros {
        self.started.elapsed().as_micros() as Micros
    }

    fn take(&mut self, request: Request) {
        match request {
            Request::Control { client, control } => self.on_control(client, control),
            Request::Quiet { databases } => self.on_quiet(databases),
            Request::UsesDatabases => self.note_databases(),
            Request::Map(map) => self.on_map(&map),
            Request::Changed { ticket, reply } => {
                self.drive(|driver, now, notices| driver.on_changed(now, ticket, &reply, notices));
            }
            Request::Call { call, answer } => self.on_call(call, answer),
            Request::Removed => self.leave(),
            Request::Tell(sender) => {
                if let State::Member(member) = &self.state {
                    // Who asked waits.
                    let _ = sender.send(member.driver.map().clone());
                }
            }
        }
    }

    /// Has older releases refuse the directory, which would drop what they do not know.
    fn note_databases(&mut self) {
        if std::mem::replace(&mut self.identity.databases, true) {
            return;
        }
        if let Err(error) = self.identity.save(&self.dir.join("node.json")) {
            self.identity.databases = false;
            tracing::warn!(
                %error,
                "cannot record in node.json that databases other than 0 are in use: do not roll \
                 back to a release without databases"
            );
        }
    }

    fn reply(&self, client: Client, reply: Vec<u8>) {
        let Client { worker, conn, slot } = client;
        self.around.inboxes.send(worker, Input::Controlled { conn, slot, reply });
    }

    fn refuse(&self, client: Client, why: &str) {
        self.reply(client, format!("-ERR {why}\r\n").into_bytes());
    }

    // --- a node that stands alone ------------------------------------------------------------

    fn on_control(&mut self, client: Client, control: Control) {
        match &mut self.state {
            State::Member(_) => self.control(client, &control),
            // That needs no cluster.
            State::Alone if matches!(control, Control::Password { .. }) => {
                self.control(client, &control);
            }
            State::Founding(founding) => founding.waiting.push((client, control)),
            State::Alone => {
                if let Err(why) = self.found(client, control) {
                    self.refuse(client, &why);
                }
            }
        }
    }

    /// Begins to make this node the first of a cluster.
    fn found(&mut self, client: Client, control: Control) -> Result<(), String> {
        let listen = self.config.peer_listen()?;
        let listener = TcpListener::bind(listen).map_err(|error| {
            format!(
                "This node cannot listen for peers on {listen}: {error}. Restart it with a free \
                 local address: --peer-listen ADDR:PORT"
            )
        })?;
        let own = self.config.member(self.identity.node, None, None)?;
        let name = match &control {
            Control::Init { name } if !name.is_empty() => name.clone(),
            _ => CLUSTER_NAME.to_owned(),
        };
        tracing::info!("becoming the first node of the cluster '{name}'");
        let waiting = vec![(client, control)];
        let (quiet, is_second) = (0, false);
        let databases = BTreeSet::new();
        self.state =
            State::Founding(Founding { name, listener, own, quiet, is_second, databases, waiting });
        self.quiesce();
        Ok(())
    }

    fn quiesce(&self) {
        for worker in 0..self.around.inboxes.len() {
            self.around.inboxes.send(worker, Input::Quiesce);
        }
    }

    fn on_quiet(&mut self, databases: BTreeSet<u8>) {
        let workers = self.around.inboxes.len();
        let State::Founding(founding) = &mut self.state else { return };
        founding.databases.extend(databases);
        founding.quiet += 1;
        if founding.quiet < workers {
            return;
        }
        if !std::mem::replace(&mut founding.is_second, true) {
            founding.quiet = 0;
            return self.quiesce();
        }
        let State::Founding(founding) = std::mem::replace(&mut self.state, State::Alone) else {
            return;
        };
        // Clients wait, and nothing is under way: there is no way back.
        if let Err(error) = self.convert(founding) {
            self.fatal.stop(&format!("this node cannot form a cluster: {error}"));
        }
    }

    fn convert(&mut self, founding: Founding) -> Result<(), ServeError> {
        let Founding { name, listener, own, databases, waiting, .. } = founding;
        let authority = Authority::new()?;
        let (key, public_key) = tls::new_key()?;
        let pass = Pass { certificate: authority.issue(FOUNDER, &public_key)?, key };
        let id = random().map_err(ServeError::Thread)?;
        let mut map = first_map(&self.started_as, id, name, own.clone(), &databases);
        map.secrets = authority.to_secrets();
        let belongs = Belongs { node: FOUNDER, pass, map: map.clone() };
        write_map(&belongs, &self.dir).map_err(|source| ServeError::DataDir {
            doing: "write the cluster map to",
            path: self.dir.clone(),
            source,
        })?;
        let links = self.belong(Start { belongs, listener, own })?;
        let cluster = config::Cluster::with_map(FOUNDER, map);
        for worker in 0..self.around.inboxes.len() {
            self.around.inboxes.send(worker, Input::Convert(Box::new(cluster.clone())));
        }
        if self.around.inboxes.len() == 1 {
            self.around.inboxes.send(0, Input::Links(Box::new(links)));
        } else {
            links.start()?;
        }
        for (client, control) in waiting {
            self.control(client, &control);
        }
        Ok(())
    }

    // --- a node of a cluster -----------------------------------------------------------------

    /// Notes that this node is one of a cluster; the links that it needs.
    fn belong(&mut self, start: Start) -> Result<Links, ServeError> {
        let Start { belongs: Belongs { node, pass, map }, listener, own } = start;
        let tls = match &self.brought {
            Some(brought) => brought.clone(),
            None => Tls::issued(&map, &pass)?,
        };
        let copy = self.identity.drill.clone().map(|Drill { name, id }| Copy { id, name });
        let (address, directory) = (own.peer_address.clone(), own.directory);
        let driver = MembershipDriver::new(node, map, own, copy);
        let cluster = driver.link_id();
        let (roster, places) = watch::channel(Arc::new(driver.places()));
        let links = Own {
            node,
            cluster_id: cluster,
            incarnation: self.identity.incarnation(),
            known: Known::open(&self.dir, self.identity.node)?,
            tls: Some(tls.clone()),
            calls: Some(self.sender.clone()),
        };
        // It calls those that this node has no link with.
        let here = Here {
            node,
            cluster,
            directory,
            address: address.clone(),
            config: Arc::clone(&self.config),
            tls: tls.clone(),
            roster: roster.subscribe(),
            observed: Arc::clone(&self.around.observed),
            membership: self.sender.clone(),
        };
        spawn("here".into(), move || here.run())?;
        self.state = State::Member(Membership { driver, pass, tls, address, roster });
        Links::new(links, listener, places, self.around.clone()).map_err(ServeError::Thread)
    }

    /// Has the driver of a member decide something, and passes on what comes of it.
    fn drive<T: Default>(
        &mut self,
        go: impl FnOnce(&mut MembershipDriver<Waiting>, Micros, &mut Vec<Notice<Waiting>>) -> T,
    ) -> T {
        let now = self.now();
        let State::Member(member) = &mut self.state else { return T::default() };
        let mut notices = Vec::new();
        let done = go(&mut member.driver, now, &mut notices);
        notices.into_iter().for_each(|notice| self.pass_on(notice));
        done
    }

    fn pass_on(&self, notice: Notice<Waiting>) {
        let State::Member(member) = &self.state else { return };
        let (map, inboxes) = (member.driver.map(), &self.around.inboxes);
        match notice {
            Notice::Change { ticket, change } => {
                inboxes.send(home(map.meta, inboxes.len()), Input::Change { ticket, change });
            }
            Notice::Map(map) => inboxes.send(home(map.meta, inboxes.len()), Input::Map(map)),
            Notice::Places => drop(member.roster.send_replace(Arc::new(member.driver.places()))),
            Notice::Token(Waiting::Client(client, secret), Ok(())) => {
                let authority = Authority::from_secrets(&map.secrets);
                let fingerprint = authority.map_or(Vec::new(), |known| known.fingerprint());
                let token = hex(&[secret, fingerprint].concat());
                let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
                let reply = format!("*2\r\n{}{}", bulk(&member.address), bulk(&token));
                self.reply(client, reply.into_bytes());
            }
            Notice::Rotation(Waiting::Rotation(client), Ok(generation)) => {
                self.reply(client, format!(":{generation}\r\n").into_bytes());
            }
            Notice::Token(Waiting::Client(client, _), Err(why))
            | Notice::Rotation(Waiting::Rotation(client), Err(why)) => {
                self.reply(client, format!("-{why}\r\n").into_bytes());
            }
            Notice::Answer(Waiting::Newcomer(caller, key), membership::Answer::Welcome(node)) => {
                let issue = |authority: Authority| authority.issue(node, &key);
                let answer = match Authority::from_secrets(&map.secrets).and_then(issue) {
                    Ok(certificate) => {
                        Answer::Welcome { node, map: Box::new(map.clone()), certificate }
                    }
                    Err(error) => Answer::Refused(error.to_string()),
                };
                // It asks again if it has not waited.
                let _ = caller.send(answer);
            }
            Notice::Answer(Waiting::Newcomer(caller, _) | Waiting::Caller(caller), answer) => {
                let _ = caller.send(match answer {
                    membership::Answer::Noted => Answer::Noted,
                    membership::Answer::Removed => Answer::Removed,
                    membership::Answer::Elsewhere => Answer::Elsewhere,
                    membership::Answer::Refused(why) => Answer::Refused(why),
                    membership::Answer::Welcome(_) => unreachable!("only newcomers ask for that"),
                });
            }
            Notice::Answer(Waiting::Client(..) | Waiting::Rotation(_), _)
            | Notice::Token(..)
            | Notice::Rotation(..) => {
                unreachable!("only clients ask for tokens and rotations")
            }
            Notice::NotIntroduced(why) => {
                tracing::warn!("cannot update this node's entry in the cluster map: {why}");
            }
        }
    }

    fn control(&mut self, client: Client, control: &Control) {
        match *control {
            Control::Init { .. } => self.reply(client, b"+OK\r\n".to_vec()),
            Control::RotateCa => self.start_rotation(client),
            Control::RotationStatus { proto } => self.report_rotation(client, proto),
            Control::Password { digits } => match password(digits) {
                Ok(password) => self.reply(client, format!("${digits}\r\n{password}\r\n").into()),
                Err(error) => self.refuse(client, &format!("cannot generate a password: {error}")),
            },
            Control::Token { lasts } => match secret() {
                Ok(secret) => {
                    let token = (tls::hash(&secret), lasts);
                    let who = Waiting::Client(client, secret);
                    self.drive(|driver, now, notices| driver.add_token(now, who, token, notices));
                }
                Err(error) => self.refuse(client, &format!("cannot generate a token: {error}")),
            },
        }
    }

    fn on_map(&mut self, map: &ClusterMap) {
        let State::Member(member) = &mut self.state else { return };
        if !member.driver.is_news(map) {
            return;
        }
        if let Err(error) = member.store(map, &self.dir) {
            self.fatal.stop(&error);
        }
        if !self.drive(|driver, now, notices| driver.on_map(now, map.clone(), notices)) {
            self.leave();
        }
    }

    /// Ends a node that was removed: whatever it held is elsewhere.
    fn leave(&mut self) {
        let State::Member(member) = &mut self.state else { return };
        let mut belongs = member.belongs(member.driver.map());
        belongs.map.nodes.remove(&belongs.node);
        // A start without it asks the others again.
        let _ = belongs.write(&self.dir);
        let said = format!(
            "this node was removed from the cluster '{}' and is exiting; you can delete its \
             data directory {}",
            belongs.map.name,
            self.dir.display()
        );
        tracing::info!("{said}");
        eprintln!("quorate: {said}");
        std::process::exit(0);
    }

    fn on_call(&mut self, call: Call, answer: oneshot::Sender<Answer>) {
        let (call, who) = match call {
            Call::Join { secret, candidate, any_name, public_key } => {
                let hash = tls::hash(&secret);
                let call = membership::Call::Join { hash, candidate, any_name };
                (call, Waiting::Newcomer(answer, public_key))
            }
            Call::Here { node, address, cluster, directory, is_told } => {
                let is_linked = is_told && self.around.observed.is_linked(node);
                let here = membership::Here { node, address, cluster, directory, is_linked };
                (membership::Call::Here(here), Waiting::Caller(answer))
            }
            Call::Map { node, map } => {
                (membership::Call::Map { node, map }, Waiting::Caller(answer))
            }
        };
        self.drive(|driver, now, notices| driver.on_call(now, call, who, notices));
    }
}

impl Membership {
    /// Writes a newer map together with the certificate that it calls for, then uses both.
    fn store(&mut self, map: &ClusterMap, dir: &Path) -> Result<(), String> {
        let failed = |error| format!("this node cannot follow the CA rotation: {error}");
        let is_rotating = rotation::changes_credentials(self.driver.map(), map);
        if is_rotating {
            self.pass = self.pass.renewed(map, self.driver.node()).map_err(failed)?;
        }
        write_map(&self.belongs(map), dir)
            .map_err(|error| format!("the cluster map cannot be written: {error}"))?;
        if is_rotating && let Tls::Issued(issued) = &self.tls {
            issued.update(map, &self.pass).map_err(failed)?;
            rotation::log_phase(map);
        }
        Ok(())
    }

    /// What is to be on disk when the cluster is like this.
    fn belongs(&self, map: &ClusterMap) -> Belongs {
        Belongs { node: self.driver.node(), pass: self.pass.clone(), map: map.clone() }
    }
}

/// Writes what nothing goes on without; on a full disk it waits for room.
fn write_map(belongs: &Belongs, dir: &Path) -> std::io::Result<()> {
    let mut is_full = false;
    loop {
        match belongs.write(dir) {
            Err(error)
                if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {}
            done => return done,
        }
        if !std::mem::replace(&mut is_full, true) {
            tracing::error!("no disk space for the cluster map: nodes cannot join through this \
                 one until space is freed");
        }
        std::thread::sleep(MAP_RETRY);
    }
}

fn secret() -> std::io::Result<Vec<u8>> {
    let mut secret = Vec::new();
    while secret.len() < SECRET_BYTES {
        secret.extend(random()?.to_le_bytes());
    }
    Ok(secret)
}

fn password(digits: usize) -> std::io::Result<String> {
    let mut password = String::new();
    while password.len() < digits {
        password += &hex(&random()?.to_le_bytes());
    }
    password.truncate(digits);
    Ok(password)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Reads what [`hex`] wrote.
fn unhex(text: &str) -> Option<Vec<u8>> {
    let digits = text.as_bytes();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    (digits.len().is_multiple_of(2)).then(|| digits.chunks(2).map(byte).collect()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_read_as_they_were_written() {
        let bytes = vec![0, 1, 0xfe, 0x10];
        assert_eq!(unhex(&hex(&bytes)), Some(bytes));
        assert_eq!((unhex("0"), unhex("zz"), unhex("é")), (None, None, None));
    }
}
