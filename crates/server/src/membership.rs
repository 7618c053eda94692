//! The membership thread, which founds a cluster and tracks this node's place in it.
//!
//! ```text
//! standalone ── a client requests a token or a cluster ──▶ founding ──▶ member
//! founding   listens for peers; quiesces every worker twice
//!            persists the first map; converts the workers; starts the links
//!
//! member     persists each new map and updates the links' roster
//!            proposes joining nodes to the meta group (call.rs)
//!            announces its address if that has changed
//!            follows a rotation of the certificate authority (rotation.rs)
//! ```
//!
//! `quorate_drivers::membership` decides what a member proposes and replies.
//!
//! Invariant: cluster state is on disk before this thread sends it to a worker, so the node resumes
//! from it after a crash.

mod discovery;
mod here;
mod join;
mod listed;
pub(crate) mod probe;
mod region;
mod removal;
mod rotation;
mod unused;

use crate::config::described::Description;
use crate::peers::tunnel::Policy;
use here::Here;
pub(crate) use join::join;
use probe::ProbeState;
use quorate_base::ShardId;
use quorate_base::hex::{hex, unhex};
use quorate_client::os::random;
use quorate_node::ReplyId;
use quorate_resp::ErrorCode;
pub(crate) use removal::UNREPORTED;

use crate::admission::Admitted;
use crate::admission::former::FormerAddresses;
use crate::admission::inquiry::Inquirer;
use crate::call::{Answer, Call};
use crate::cluster_identity::ClusterMembership;
use crate::config::Config;
use crate::datadir::{Drill, Identity};
use crate::error::ServeError;
use crate::inbox::Input;
use crate::journal::SharedJournal;
use crate::known::Known;
use crate::peers::{Links, Own, Places, RuntimeHandles};
use crate::serve::{Fatal, spawn};
use crate::tls::{self, Authority, NodeCredentials, Tls};
use quorate_cluster::config;
use quorate_cluster::{ClusterMap, Member};
use quorate_drivers::Micros;
use quorate_drivers::membership::{self, Copy, FOUNDER, MembershipDriver, Notice, first_map};
use quorate_node::{ConnId, Control, WorkerId, home};
use quorate_storage::journal::RootDetail;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};

/// The lifetime of the token for a shared secret, after which a replaced secret is worthless.
const SHARED_TOKEN_MS: u64 = 600_000;

/// The default cluster name.
const CLUSTER_NAME: &str = "quorate";

/// Retry interval for writing the map to a full disk.
const MAP_RETRY: Duration = Duration::from_secs(1);

/// Bytes of a token's secret; the fingerprint of the cluster's authority follows.
const SECRET_BYTES: usize = 16;

/// A request to the membership thread.
pub(crate) enum Request {
    /// A client command that needs the runtime.
    Control { client: Client, control: Control },
    /// A worker has quiesced. See [`quorate_node::Effect::Quiet`].
    Quiet { databases: BTreeSet<u8>, is_spread: bool },
    /// A majority of the voters run this release.
    MajorityMet,
    /// The byzantine spaces that the node is now a member of.
    HostsByzantine(Vec<String>),
    /// There is a newer cluster map.
    Map(Arc<ClusterMap>),
    /// Has the store open a new replica's table, once the stored map has its shard.
    OpenTable(ShardId, StoreSender),
    /// The meta group has answered.
    Changed { ticket: u64, reply: Vec<u8> },
    /// An incoming call (`call.rs`).
    Call { call: Call, answer: oneshot::Sender<Answer> },
    /// An empty node looks for its cluster.
    Probe { probe: probe::Probe, answer: oneshot::Sender<Vec<u8>> },
    /// The node at this address says that this one was removed.
    Removed { by: String },
    /// A worker has stopped. See [`quorate_node::Worker::has_delivered_messages`].
    Stopped { has_delivered: bool },
    /// Requests the current cluster map.
    GetMap(Sender<ClusterMap>),
}

/// The destination of a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    pub(crate) worker: WorkerId,
    pub(crate) conn: ConnId,
    pub(crate) reply_id: ReplyId,
}

pub(crate) struct MembershipThread {
    config: Arc<Config>,
    /// The node's configuration at startup.
    started_as: Arc<quorate_node::Config>,
    dir: PathBuf,
    identity: Identity,
    journal: Arc<SharedJournal>,
    /// Peer TLS with the operator's certificates, if any.
    brought: Option<Tls>,
    around: RuntimeHandles,
    requests: Receiver<Request>,
    /// The tables that wait for a newer stored map, at most one for each shard.
    unopened: Vec<(ShardId, StoreSender)>,
    sender: Sender<Request>,
    /// The upgrade can no longer be undone, so the directory may take this release's format.
    may_convert: bool,
    fatal: Fatal,
    state: State,
    /// The origin of the driver's time.
    started: Instant,
}

/// The recipient of a pending response.
enum Waiting {
    /// A client, for a token with this secret.
    Client(Client, Vec<u8>),
    /// A client, for the start of a CA rotation.
    Rotation(Client),
    Caller(oneshot::Sender<Answer>),
    /// Nobody: an empty node probes again.
    Prober,
    /// A joining node, for a certificate for this key.
    Newcomer(oneshot::Sender<Answer>, Vec<u8>),
}

#[expect(clippy::large_enum_variant, reason = "one instance per process")]
enum State {
    /// The node is standalone or in a static cluster.
    Alone,
    Founding(Founding),
    Member(Membership),
}

/// The state of a standalone node that is founding a cluster.
struct Founding {
    name: String,
    listener: TcpListener,
    own: Member,
    /// Workers that have quiesced in the current round.
    quiet: u16,
    is_second: bool,
    /// The databases that have keys, and 0 if any key was served.
    databases: BTreeSet<u8>,
    /// The default space uses more than its first shard.
    is_spread: bool,
    /// Commands to run once the cluster exists.
    waiting: Vec<(Client, Control)>,
}

type StoreSender = std::sync::mpsc::Sender<crate::store::Request>;

/// The state of a cluster member.
struct Membership {
    driver: MembershipDriver<Waiting>,
    /// This node's certificate and key.
    pass: NodeCredentials,
    tls: Tls,
    /// This node's peer address.
    address: String,
    roster: watch::Sender<Arc<Places>>,
    former: FormerAddresses,
}

/// A member's state at startup.
pub(crate) struct Start {
    pub(crate) belongs: ClusterMembership,
    pub(crate) listener: TcpListener,
    pub(crate) own: Member,
    pub(crate) admitted: Admitted,
}

impl MembershipThread {
    /// Creates the thread's state, and the links if the node is already a member.
    pub(crate) fn new(
        config: Arc<Config>,
        started_as: Arc<quorate_node::Config>,
        (dir, identity, journal): (PathBuf, Identity, Arc<SharedJournal>),
        brought: Option<Tls>,
        around: RuntimeHandles,
        (sender, requests): (Sender<Request>, Receiver<Request>),
        start: Option<Start>,
    ) -> Result<(Self, Option<Links>), ServeError> {
        let mut thread = Self {
            config,
            started_as,
            dir,
            identity,
            journal,
            brought,
            around,
            requests,
            unopened: Vec::new(),
            sender,
            may_convert: false,
            fatal: Fatal,
            state: State::Alone,
            started: Instant::now(),
        };
        let has_peers = thread.identity.cluster.as_ref().is_some_and(|it| it.nodes.len() > 1)
            || start.as_ref().is_some_and(|it| it.belongs.map.nodes.len() > 1);
        thread.may_convert = !has_peers || !thread.identity.allows_undo();
        thread.convert_directory();
        let links = start.map(|start| thread.belong(start)).transpose()?;
        thread.allow_tunnels();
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
            Request::Quiet { databases, is_spread } => self.on_quiet(databases, is_spread),
            Request::MajorityMet => {
                self.may_convert = true;
                self.convert_directory();
            }
            Request::HostsByzantine(names) => self.note_byzantine(names),
            Request::Map(map) => {
                self.on_map(&map);
                self.open_tables();
            }
            Request::OpenTable(shard, store) => {
                self.unopened.push((shard, store));
                self.open_tables();
            }
            Request::Changed { ticket, reply } => {
                self.drive(|driver, now, notices| driver.on_changed(now, ticket, &reply, notices));
            }
            Request::Call { call, answer } => self.on_call(call, answer),
            Request::Probe { probe, answer } => {
                let (config, directory) = (Arc::clone(&self.config), self.identity.node);
                let standing = |description: &_| self.standing(description, &probe);
                // A caller that timed out will retry.
                let _ = answer.send(probe::answer(
                    config.description.as_ref(),
                    &probe,
                    directory,
                    standing,
                ));
            }
            Request::Removed { by } => {
                if let State::Member(member) = &self.state {
                    self.leave(member, member.driver.map(), Some(&by));
                }
            }
            // Only a removed node waits for its workers.
            Request::Stopped { .. } => {}
            Request::GetMap(sender) => {
                if let State::Member(member) = &self.state {
                    // The caller is blocked on the receiver.
                    let _ = sender.send(member.driver.map().clone());
                }
            }
        }
    }

    /// Gives the directory this release's format, if it may have it. A full disk postpones that.
    fn convert_directory(&mut self) {
        if self.may_convert
            && !self.identity.is_converted()
            && self.keep_root()
            && let Err(error) = self.identity.establish(&self.dir)
        {
            tracing::warn!(%error, "cannot raise the format of the data directory");
        }
    }

    fn allow_tunnels(&self) {
        self.around.tunnel_policy.send_replace(match &self.state {
            _ if self.config.listening.has_only_direct_links => Policy::None,
            State::Member(member) => Policy::Of(Box::new(member.driver.map().clone())),
            _ if self.identity.cluster.is_some() => Policy::Any,
            _ => Policy::None,
        });
    }

    /// Makes the journal keep a root. Returns false if the disk is full.
    fn keep_root(&self) -> bool {
        let kept = self.journal.lock().keep_root(RootDetail::Summary);
        kept.inspect_err(|error| self.fatal.stop(&format!("the journal failed: {error}")))
            .unwrap_or(false)
    }

    fn note_byzantine(&mut self, names: Vec<String>) {
        let (identity, hosts) = (&mut self.identity, !names.is_empty());
        if (identity.byzantine, &identity.byzantine_spaces) == (hosts, &names) {
            return;
        }
        (identity.byzantine, identity.byzantine_spaces) = (hosts, names);
        if let Err(error) = identity.save(&self.dir) {
            tracing::warn!(%error, "cannot record byzantine spaces in node.json");
        }
    }

    fn reply(&self, client: Client, reply: Vec<u8>) {
        let Client { worker, conn, reply_id } = client;
        self.around.inboxes.send(worker, Input::Controlled { conn, reply_id, reply });
    }

    fn refuse(&self, client: Client, why: &str) {
        self.reply(client, format!("-ERR {why}\r\n").into_bytes());
    }

    // --- standalone node ---------------------------------------------------------------------

    fn on_control(&mut self, client: Client, control: Control) {
        match &mut self.state {
            State::Member(_) => self.control(client, &control),
            // Generating a password needs no cluster.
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

    /// Starts founding a cluster.
    fn found(&mut self, client: Client, control: Control) -> Result<(), String> {
        let listen = self.config.peer_listen()?;
        let listener = crate::listeners::bind_host(listen).map_err(|error| {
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
        let (quiet, is_second, is_spread) = (0, false, false);
        let databases = BTreeSet::new();
        self.state = State::Founding(Founding {
            name,
            listener,
            own,
            quiet,
            is_second,
            databases,
            is_spread,
            waiting,
        });
        self.quiesce();
        Ok(())
    }

    fn quiesce(&self) {
        for worker in 0..self.around.inboxes.len() {
            self.around.inboxes.send(worker, Input::Quiesce);
        }
    }

    fn on_quiet(&mut self, databases: BTreeSet<u8>, is_spread: bool) {
        let workers = self.around.inboxes.len();
        let State::Founding(founding) = &mut self.state else { return };
        founding.databases.extend(databases);
        founding.is_spread |= is_spread;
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
        // The workers are quiesced and cannot resume as standalone.
        if let Err(error) = self.convert(founding) {
            self.fatal.stop(&format!("this node cannot form a cluster: {error}"));
        }
    }

    fn convert(&mut self, founding: Founding) -> Result<(), ServeError> {
        let Founding { name, listener, own, mut databases, is_spread, waiting, .. } = founding;
        let has_served_keys = databases.remove(&0);
        let mut belongs = first_membership(&self.started_as, name, own.clone(), &databases)?;
        if self.config.shards.is_none() && self.identity.has_usual_shards() {
            belongs.map.minimize_default_space(is_spread);
        }
        if has_served_keys {
            tracing::info!(
                "the main port keeps presenting a standalone Redis, unless CONFIG SET \
                 main-port-mode says otherwise; Redis Cluster clients can use --cluster-port"
            );
            belongs.map.keep_standalone_mode();
        }
        let map = belongs.map.clone();
        write_map(&belongs, &self.dir).map_err(|source| ServeError::DataDir {
            doing: "write the cluster map to",
            path: self.dir.clone(),
            source,
        })?;
        let links = self.belong(Start { belongs, listener, own, admitted: Admitted::default() })?;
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

    // --- cluster member ----------------------------------------------------------------------

    /// Enters the member state and returns the links to run.
    fn belong(&mut self, start: Start) -> Result<Links, ServeError> {
        let Start { belongs: ClusterMembership { node, pass, map }, listener, own, admitted } =
            start;
        let tls = match &self.brought {
            Some(brought) => brought.clone(),
            None => Tls::issued(&map, &pass)?,
        };
        let copy = self.identity.drill.clone().map(|Drill { name, id }| Copy { id, name });
        let (address, directory) = (own.peer_address.clone(), own.directory);
        let driver = MembershipDriver::new(node, map, own, copy);
        let cluster = driver.link_id();
        let former = FormerAddresses::read(&self.dir, &self.config);
        let (roster, places) = watch::channel(usable_places(&driver, &former));
        let links = Own {
            node,
            cluster_id: cluster,
            incarnation: self.identity.incarnation(),
            known: Known::open(&self.dir, self.identity.node)?,
            tls: Some(tls.clone()),
            calls: Some(self.sender.clone()),
        };
        // Calls the peers that this node has no link with.
        let here = Here {
            node,
            cluster,
            directory,
            address: address.clone(),
            moved_from: admitted.moved_from,
            config: Arc::clone(&self.config),
            tls: tls.clone(),
            roster: roster.subscribe(),
            observed: Arc::clone(&self.around.observed),
            membership: self.sender.clone(),
        };
        spawn("here".into(), move || here.run())?;
        if let Some(description) = self.config.description.clone() {
            let inquirer = Inquirer::new((cluster, node, directory), Some(tls.clone()))?;
            let (observed, roster) = (Arc::clone(&self.around.observed), roster.subscribe());
            spawn("listed".into(), move || {
                listed::watch(&description, &inquirer, &observed, &roster);
            })?;
        }
        self.state = State::Member(Membership { driver, pass, tls, address, roster, former });
        Links::new(links, listener, places, self.around.clone()).map_err(ServeError::Thread)
    }

    /// Runs `go` on the driver and dispatches its notices. Does nothing unless the node is a
    /// member.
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
            Notice::MessagesLost => inboxes.send(0, Input::MessagesLost),
            Notice::Token(Waiting::Prober, _) => {}
            Notice::Places => {
                drop(member.roster.send_replace(usable_places(&member.driver, &member.former)));
            }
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
                // A caller that timed out will retry.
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
            Notice::Answer(Waiting::Client(..) | Waiting::Rotation(_) | Waiting::Prober, _)
            | Notice::Token(..)
            | Notice::Rotation(..) => {
                unreachable!("only clients ask for tokens and rotations")
            }
            Notice::NotIntroduced(why) if ErrorCode::of(&why) == ErrorCode::Residency => {
                region::stop(&why)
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
            Control::FindMark { ref digest } => self.find_mark(client, digest.clone()),
            Control::Token { lasts, ref region } => match secret() {
                Ok(secret) => {
                    let token = (tls::hash(&secret), lasts);
                    let who = Waiting::Client(client, secret);
                    self.drive(|driver, now, notices| {
                        driver.add_regional_token(now, who, token, region.clone(), notices);
                    });
                }
                Err(error) => self.refuse(client, &format!("cannot generate a token: {error}")),
            },
        }
    }

    /// Answers a probe. For an empty node it requests a join token, unless the cluster has one.
    fn standing(&mut self, description: &Description, probe: &probe::Probe) -> ProbeState {
        if let State::Member(Membership { driver, .. }) = &self.state
            && let Some(asker) = probe::asker(probe)
        {
            let map = driver.map();
            let has_removed_asker = asker <= map.last_node && !map.nodes.contains_key(&asker);
            return ProbeState::Of {
                cluster: driver.link_id(),
                is_running: true,
                has_removed_asker,
            };
        }
        let hash = tls::hash(&description.token_secret());
        let until = self.around.clock.now().wall + SHARED_TOKEN_MS / 2;
        if let State::Member(member) = &self.state
            && let map = member.driver.map()
            && map.tokens.iter().any(|token| token.hash == hash && token.expires > until)
            && let Ok(authority) = Authority::from_secrets(&map.secrets)
        {
            return ProbeState::Admitting(authority.fingerprint());
        }
        self.drive(|driver, now, notices| {
            driver.add_regional_token(
                now,
                Waiting::Prober,
                (hash, SHARED_TOKEN_MS),
                String::new(),
                notices,
            );
        });
        ProbeState::Member
    }

    fn find_mark(&self, client: Client, digest: String) {
        let (dir, inboxes) = (self.dir.clone(), self.around.inboxes.clone());
        let Client { worker, conn, reply_id } = client;
        let search = move || {
            let reply = crate::marks::answer(&dir, &digest);
            inboxes.send(worker, Input::Controlled { conn, reply_id, reply });
        };
        if let Err(error) = spawn("marks".into(), search) {
            self.refuse(client, &error.to_string());
        }
    }

    /// A start drops the replicas of shards that the stored map lacks, so those must not take writes yet.
    fn open_tables(&mut self) {
        let stored = match &self.state {
            State::Member(member) => member.driver.map().next_shard(),
            _ => ShardId::MAX,
        };
        for (shard, store) in self.unopened.extract_if(.., |(shard, _)| *shard < stored) {
            // Sending fails only during shutdown.
            let _ = store.send(crate::store::Request::Open(shard));
        }
    }

    fn on_map(&mut self, map: &ClusterMap) {
        if let State::Member(member) = &self.state
            && member.driver.is_news(map)
            && member.driver.is_removed_by(map)
        {
            self.leave(member, map, None);
        }
        let State::Member(member) = &mut self.state else { return };
        if !member.driver.is_news(map) {
            return;
        }
        if let Err(error) = member.store(map, &self.dir) {
            self.fatal.stop(&error);
        }
        if let Err(why) = region::check(map, member.driver.node(), &self.config.region) {
            region::stop(&why);
        }
        self.drive(|driver, now, notices| driver.on_map(now, map.clone(), notices));
        self.convert_directory();
        self.allow_tunnels();
    }

    fn on_call(&mut self, call: Call, answer: oneshot::Sender<Answer>) {
        let (call, who) = match call {
            Call::Join { secret, candidate, any_name, public_key } => {
                let hash = tls::hash(&secret);
                let call = membership::Call::Join { hash, candidate, any_name };
                (call, Waiting::Newcomer(answer, public_key))
            }
            Call::Here { node, address, cluster, directory } => {
                if let State::Member(member) = &mut self.state {
                    member.former.remove(&address);
                }
                let is_linked = self.around.observed.is_linked(node);
                let here = membership::Here { node, address, cluster, directory, is_linked };
                (membership::Call::Here(here), Waiting::Caller(answer))
            }
            Call::Map { node, map } => {
                (membership::Call::Map { node, map }, Waiting::Caller(answer))
            }
            Call::Left { cluster, .. } => {
                (membership::Call::Left { cluster }, Waiting::Caller(answer))
            }
            Call::GetMap { node } => {
                if let State::Member(member) = &self.state
                    && member.driver.map().nodes.contains_key(&node)
                {
                    // The caller may have left.
                    let _ = answer.send(Answer::Map(Box::new(member.driver.map().clone())));
                }
                return;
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

    /// Returns the state to persist for `map`.
    fn belongs(&self, map: &ClusterMap) -> ClusterMembership {
        ClusterMembership { node: self.driver.node(), pass: self.pass.clone(), map: map.clone() }
    }
}

/// Returns the nodes' addresses, without those that this node must keep away from.
fn usable_places(driver: &MembershipDriver<Waiting>, former: &FormerAddresses) -> Arc<Places> {
    let mut places = driver.places();
    for (_, addresses) in places.iter_mut().filter(|it| *it.0 != driver.node()) {
        addresses.retain(|address| !former.contains(address));
    }
    Arc::new(places)
}

/// Creates a cluster of one node, with a new certificate authority.
fn first_membership(
    config: &quorate_node::Config,
    name: String,
    own: Member,
    databases: &BTreeSet<u8>,
) -> Result<ClusterMembership, ServeError> {
    let authority = Authority::new()?;
    let (key, public_key) = tls::new_key()?;
    let pass = NodeCredentials { certificate: authority.issue(FOUNDER, &public_key)?, key };
    let mut map = first_map(config, random().map_err(ServeError::Thread)?, name, own, databases);
    map.secrets = authority.to_secrets();
    Ok(ClusterMembership { node: FOUNDER, pass, map })
}

/// Persists the cluster map, retrying while the disk is full.
fn write_map(belongs: &ClusterMembership, dir: &Path) -> std::io::Result<()> {
    let mut is_full = false;
    loop {
        match belongs.write(dir) {
            Err(error)
                if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {}
            done => return done,
        }
        if !std::mem::replace(&mut is_full, true) {
            tracing::error!(
                "no disk space for the cluster map: nodes cannot join through this \
                 one until space is freed"
            );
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
