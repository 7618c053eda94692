//! `quorate serve`: one node.
//!
//! ```text
//! main      binds, opens the data directory, recovers, waits for a signal
//! lobby     answers until the node has started, and receives that signal (lobby.rs)
//! worker N  serves clients and shards (event_loop.rs)
//! journal   appends and syncs the frames of all workers (journal.rs)
//! store     flushes to the LSM trees (store.rs)
//! tidy      compacts them
//! ahead     reads tables ahead for the workers
//! peers     links to the other nodes of the cluster (peers.rs)
//! pulse     tells them that a busy worker is alive (pulse.rs)
//! log       writes to standard error (logging.rs)
//! exchange  follows a Redis server, writes RDB files (redis_sync.rs)
//! member    tracks cluster membership (membership.rs)
//! http      records recent status (watch.rs); serves metrics, health and the dashboard (http.rs)
//! history   stores the backup markers that the node has seen (backup_history.rs)
//! byzantine manages byzantine spaces, which have further threads (byzantine.rs)
//! renewal   reloads certificates and warns of their expiry (renewal.rs)
//! ```

mod banner;
mod storage;

use crate::args::{Reads, ServeArgs};
use crate::client_tls::ClientAcceptor;
use crate::clock::{self, Clock};
use crate::cluster_identity::ClusterMembership;
use crate::config::{Cluster, Config, Memory};
use crate::datadir::DataDir;
use crate::error::{Error, ServeError};
use crate::inbox::{Inboxes, Input};
use crate::known::Known;
use crate::listeners::{self, Listeners};
use crate::lobby::{Lobby, StopSignal};
use crate::membership::MembershipThread;
use crate::observed::Observed;
use crate::open_files;
use crate::pulse::{self, Pulse};
use crate::rdb_file::ExportCluster;
use crate::readers::Readers;
use crate::redis_sync::last_save::StopGate;
use crate::startup::Found;
use crate::tls::Tls;
use crate::watch::Watch;
use crate::{
    admission, backup_history, byzantine, declared_password, event_loop, http, ignored_settings,
    journal, logging, membership, peers, queue, redis_directives, redis_files, redis_sync, renewal,
    store, watch,
};
use quorate_base::text::printable;
use quorate_client::args::Durability;
use quorate_client::os::{random, signal};
use quorate_cluster::config::{
    About, LOAD_PAIRS, LONG_BYTES, PIECE_BYTES, Proof, RETAINED_BYTES_MAX, Space,
};
use quorate_drivers::start::Opened;
use quorate_node::Worker;
use quorate_storage::store::Store;
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use storage::Storage;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedReceiver;

/// Unflushed bytes in a shard.
/// At the bound: the shard is flushed.
const FLUSH_BYTES: usize = 4 << 20;

/// Pause after a failed accept, which usually means that file descriptors ran out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// How often a `--for-parent` node checks that its parent is alive.
const PARENT_PAUSE: Duration = Duration::from_millis(100);

/// Interval between warnings about rejected clients.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// `client-query-buffer-limit`, as in Redis.
/// At the bound: the client is closed.
pub(crate) const QUERY_BUFFER_BYTES_MAX: usize = 1 << 30;

/// Unread reply bytes per client.
/// At the bound: the client is closed if it reads nothing for 2 s.
const UNREAD_BYTES_MAX: usize = 1 << 30;

/// Ends the process after an unrecoverable error.
#[derive(Clone)]
pub(crate) struct Fatal;

impl Fatal {
    /// Logs `reason` and exits immediately, so that nothing more is acknowledged.
    pub(crate) fn stop(&self, reason: &str) {
        tracing::error!("{reason}; the node stops: restart it to recover from disk");
        let reason = printable(reason);
        logging::say(&format!("{reason}; the node stops: restart it to recover from disk"));
        logging::exit(1);
    }
}

/// Aborts on any panic, in every build profile: a node that has lost a thread or task must not keep
/// serving. A panic in a byzantine space stops only that space.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        report(info);
        if !byzantine::is_space_thread() {
            std::process::abort();
        }
    }));
}

/// Serves until a signal asks to stop.
pub fn serve(args: &ServeArgs, export_cluster: ExportCluster) -> Result<(), Error> {
    let result = run(args, export_cluster);
    logging::flush();
    Ok(result?)
}

fn run(args: &ServeArgs, export_cluster: ExportCluster) -> Result<(), ServeError> {
    abort_on_panic();
    let mut config = Config::load(args).map_err(ServeError::Config)?;
    logging::start(config.log_format, &config.log).map_err(ServeError::Config)?;
    config.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    if config.trust_local {
        tracing::warn!("--trust-local: clients on this machine need no password");
    }
    let parent = args.for_parent.then(|| end_with_parent(args.parent)).transpose()?;
    if args.stop_with_parent {
        use rustix::process::{Signal, getpid, kill_process};
        after_parent(args.parent, || _ = kill_process(getpid(), Signal::TERM))?;
    }
    let started = Instant::now();
    let shares = open_files::share(config.listening.clients_max);
    config.listening.clients_max = shares.clients;
    crate::allocator::avoid_huge_pages();
    let listener = Listeners::bind(&config)?;
    let http = config.http.map(listen_http).transpose()?;
    let shown =
        config.client_tls().map_err(ServeError::Config)?.map(ClientAcceptor::new).transpose()?;
    let shown = shown.map(Arc::new);
    let lobby = Lobby::open(&listener, http.as_ref(), shown.clone())?;
    let fixed = config.cluster().map_err(ServeError::Config)?.map(Fixed::listen).transpose()?;
    let files = config.certificates().map_err(ServeError::Config)?;
    let brought = files.map(Tls::brought).transpose()?;
    let mut dir = DataDir::open(&config)?;
    let warnings = [crate::permissions::warning(&dir.path), redis_files::warning(&dir.path)];
    warnings.iter().flatten().for_each(|warning| tracing::warn!("{warning}"));
    let tls = brought.as_ref();
    let (peers, membership) = match fixed {
        Some(fixed) => {
            let peers =
                admission::fixed::admit(&fixed.cluster, &dir, tls, &fixed.listener, &lobby)?;
            (peers, Membership::Fixed(fixed))
        }
        None => match membership::join(&mut config, &mut dir, tls, &lobby)? {
            Some(start) => (start.admitted.peers.clone(), Membership::Joined(start)),
            None => (Vec::new(), Membership::None),
        },
    };
    lobby.end_wait();
    if dir.identity.cluster.is_some() || dir.belongs.is_some() {
        let map = dir.belongs.as_ref().map(|belongs| &belongs.map);
        map.map_or(Ok(()), |map| {
            ignored_settings::check_added_spaces(&config, &dir.identity.spaces, map)
        })
        .map_err(ServeError::Config)?;
        ignored_settings::settings(&config, map).iter().for_each(|text| tracing::warn!("{text}"));
    }
    let config = Arc::new(config);
    let tls = (shown, brought);
    let node = Node::start(&config, &dir, membership, http, tls, shares.tables, export_cluster)?;
    let signal = lobby.close();
    admission::wait_for_links(&peers, &node.observed);
    banner::announce(&config, &dir, &node, started);
    if let Some(parent) = parent {
        // Other local users must not reach the data.
        drop(listener);
        node.inboxes.send(0, Input::Trusted(parent));
        return node.wait(Listeners::default(), signal);
    }
    node.wait(listener, signal)
}

/// Makes this process exit with its parent. Returns the connection to the parent.
fn end_with_parent(parent: Option<u32>) -> Result<std::net::TcpStream, ServeError> {
    use std::os::fd::AsFd as _;
    let socket = std::io::stdin().as_fd().try_clone_to_owned().map_err(ServeError::Thread)?;
    let socket = std::net::TcpStream::from(socket);
    socket.set_nonblocking(true).map_err(ServeError::Thread)?;
    after_parent(parent, || std::process::exit(0))?;
    Ok(socket)
}

fn after_parent(parent: Option<u32>, action: fn()) -> Result<(), ServeError> {
    use std::os::unix::process::parent_id;
    let parent = parent.unwrap_or_else(parent_id);
    let watch = move || {
        while parent_id() == parent {
            std::thread::sleep(PARENT_PAUSE);
        }
        action();
    };
    spawn("parent".into(), watch).map(drop)
}

/// A node's membership at startup.
#[expect(clippy::large_enum_variant, reason = "one instance per process")]
enum Membership {
    None,
    Fixed(Fixed),
    Joined(membership::Start),
}

/// A static cluster and this node's peer listener.
struct Fixed {
    cluster: Cluster,
    listener: TcpListener,
}

impl Fixed {
    fn listen(cluster: Cluster) -> Result<Self, ServeError> {
        if let Some(warning) = cluster.warning() {
            tracing::warn!("{warning}");
        }
        let listener = crate::listeners::bind_host(&cluster.listen).map_err(|source| {
            ServeError::ListenPeers { address: cluster.listen.clone(), source }
        })?;
        Ok(Self { cluster, listener })
    }

    fn links(
        self,
        dir: &DataDir,
        tls: Option<Tls>,
        around: &peers::RuntimeHandles,
    ) -> Result<peers::Links, ServeError> {
        let own = peers::Own {
            node: self.cluster.node,
            cluster_id: dir.identity.cluster_id(),
            incarnation: dir.identity.incarnation(),
            known: Known::open(&dir.path, dir.identity.node)?,
            tls,
            calls: None,
        };
        // The roster never changes.
        let places = self.cluster.peers.into_iter().map(|(node, place)| (node, vec![place]));
        let (_, roster) = tokio::sync::watch::channel(Arc::new(places.collect()));
        peers::Links::new(own, self.listener, roster, around.clone()).map_err(ServeError::Thread)
    }
}

fn listen_http(address: SocketAddr) -> Result<TcpListener, ServeError> {
    crate::listeners::bind_host(address)
        .map_err(|source| ServeError::ListenHttp { address, source })
}

/// The running threads.
struct Node {
    inboxes: Inboxes,
    connected: Arc<AtomicUsize>,
    clients_max: usize,
    observed: Arc<Observed>,
    stop: Arc<Notify>,
    stop_gate: StopGate,
    /// A journal file that was deleted from outside, so that no stop is clean.
    deleted: Arc<std::sync::OnceLock<std::path::PathBuf>>,
    journal: queue::Writer<journal::Request>,
    store: Sender<store::Request>,
    workers: Vec<JoinHandle<()>>,
    /// The journal and store threads, in this order.
    storing: Vec<JoinHandle<()>>,
    redis_sync: Sender<redis_sync::Request>,
    /// The banner's cluster lines; empty for a standalone node.
    cluster: String,
    memory: Memory,
    keys: u64,
    /// Clients need no password.
    is_open: bool,
    replayed: usize,
    cut_bytes: u64,
}

impl Node {
    fn start(
        config: &Arc<Config>,
        dir: &DataDir,
        membership: Membership,
        http: Option<TcpListener>,
        (shown, brought): (Option<Arc<ClientAcceptor>>, Option<Tls>),
        open_tables_max: usize,
        export_cluster: ExportCluster,
    ) -> Result<Self, ServeError> {
        let memory = config.memory();
        let node_config = Arc::new(node_config(config, &memory, dir)?);
        let caches = (memory.cache_bytes(), open_tables_max);
        // Recover in a temporary thread, so that the workers can reuse its memory. A live thread
        // would keep its heap to itself.
        let found = std::thread::scope(|scope| {
            let read = || Found::read(dir, &node_config, caches, brought.as_ref());
            scope.spawn(read).join().expect("a panic ends the process")
        })?;
        declared_password::prepare(config, dir);
        let workers = node_config.workers;
        let clock = Clock::start();
        let (inboxes, receivers) = Inboxes::new(workers);
        let inboxes = inboxes.within(node_config.budget.write_bytes_max() / usize::from(workers));
        let listed = config.description.as_ref().map_or(0, |it| it.members.len());
        let (observed, outboxes) = (
            Arc::new(Observed::new(listed)),
            Arc::new(peers::Outboxes::within(Arc::clone(&node_config.budget))),
        );
        let (membership_sender, membership_requests) = channel();
        let (redis_sync_sender, redis_sync_requests) = channel();
        let (journal_sender, journal_requests) = queue::queue(journal::Request::is_awaited);
        let (store_sender, store_requests) = channel();
        let journal = Arc::new(journal::SharedJournal::new(found.journal));
        let shortcut = (workers == 1).then(|| journal::Shortcut {
            shared: Arc::clone(&journal),
            requests: journal_sender.clone(),
            observed: Arc::clone(&observed),
        });
        spawn(
            "purge".into(),
            crate::allocator::purger(&memory, &node_config.budget, &observed, &inboxes),
        )?;
        let reader = Self::start_readers(&inboxes, &found.store)?;
        let renewed = shown.iter().map(|shown| shown.files());
        let renewed: Vec<_> = renewed.chain(brought.iter().filter_map(Tls::files)).collect();
        if !renewed.is_empty() {
            let observed = Arc::clone(&observed);
            // Never joined.
            spawn("renewal".into(), move || renewal::watch(&renewed, &observed))?;
        }
        let (surveys, survey_requests) = watch::survey_requests();
        let outlets = event_loop::Outlets {
            surveys,
            inboxes: inboxes.clone(),
            journal: journal_sender.clone(),
            store: store_sender.clone(),
            reader,
            peers: Arc::clone(&outboxes),
            membership: membership_sender.clone(),
            redis_sync: redis_sync_sender.clone(),
            byzantine: byzantine::Spaces::open(
                &dir.path,
                config.listen.port(),
                (&inboxes, &observed),
                &[],
            )
            .map_err(ServeError::Config)?,
            observed: Arc::clone(&observed),
            shard_events: Arc::default(),
            backup_history: backup_history::HistoryFile::open(&dir.path)?,
            fatal: Fatal,
            last_conn: Arc::new(AtomicU64::new(node_config.client_ids_from())),
            connected: Arc::default(),
            stop: Arc::default(),
            stop_gate: StopGate::default(),
            shown: shown.clone(),
            stopped: (0..workers).map(|_| AtomicBool::new(false)).collect(),
            pulses: (0..workers).map(|_| Pulse::default()).collect(),
        };
        let (pulses, peers) = (Arc::clone(&outlets.pulses), Arc::clone(&outboxes));
        // Never joined.
        spawn("pulse".into(), move || pulse::watch(&pulses, &peers, clock))?;
        let mut node = Self {
            inboxes: inboxes.clone(),
            connected: Arc::clone(&outlets.connected),
            clients_max: config.listening.clients_max,
            observed: Arc::clone(&observed),
            stop: Arc::clone(&outlets.stop),
            stop_gate: outlets.stop_gate.clone(),
            deleted: Arc::default(),
            journal: journal_sender.clone(),
            store: store_sender.clone(),
            workers: Vec::new(),
            storing: Vec::new(),
            redis_sync: redis_sync_sender.clone(),
            cluster: match &membership {
                Membership::None => String::new(),
                Membership::Fixed(fixed) => banner::introduce(&fixed.cluster),
                Membership::Joined(start) => banner::introduce_member(start),
            },
            memory,
            keys: 0,
            is_open: true,
            replayed: found.replicas.replayed,
            cut_bytes: found.cut_bytes,
        };
        let storage = Storage {
            journal: Arc::clone(&journal),
            durable: found.replicas.durable.clone(),
            journal_requests,
            behind_bytes_max: config.journal,
            memory_bytes: node.memory.data_bytes(),
            store: Arc::clone(&found.store),
            store_requests,
            unpersisted_bytes: node.memory.unpersisted_bytes(),
        };
        node.storing = storage.start(&outlets)?;
        // Never joined.
        spawn("probe".into(), {
            let (dir, outlets) = (dir.path.clone(), outlets.clone());
            let (journal, deleted) = (Arc::clone(&journal), Arc::clone(&node.deleted));
            move || crate::disk_probe::run(&dir, &journal, &outlets, &deleted)
        })?;
        let exchange = redis_sync::RedisSyncThread {
            inboxes: inboxes.clone(),
            observed: Arc::clone(&observed),
            dir: dir.path.clone(),
            shards: node_config.map.user_shards().count(),
            id: node_config.about.run_id.clone(),
            port: config.listen.port(),
            write_bytes_max: node_config.budget.write_bytes_max(),
            sender: redis_sync_sender,
            requests: redis_sync_requests,
            export_cluster,
            state: redis_sync::State::default(),
        };

        let (status_queries, message_batches) = watch::message_batches();
        let around = peers::RuntimeHandles {
            clock,
            inboxes,
            outboxes,
            observed,
            status_queries,
            tunnel_policy: Default::default(),
        };
        let watch = Arc::new(Watch::new(around.clone()));
        let (fixed, joined) = match membership {
            Membership::None => (None, None),
            Membership::Fixed(fixed) => (Some(fixed.links(dir, brought.clone(), &around)?), None),
            Membership::Joined(start) => (None, Some(start)),
        };
        let (thread, links) = MembershipThread::new(
            Arc::clone(config),
            Arc::clone(&node_config),
            (dir.path.clone(), dir.identity.clone(), journal),
            brought,
            around,
            (membership_sender, membership_requests),
            joined,
        )?;
        let links = fixed.or(links);
        // A single worker runs the links itself, which saves a thread wake-up per message batch.
        let (of_worker, of_thread) =
            if node_config.workers == 1 { (links, None) } else { (None, links) };
        node.start_workers(
            &node_config,
            &outlets,
            found.replicas,
            receivers,
            clock,
            (of_worker, shortcut),
        )?;
        of_thread.map_or(Ok(()), peers::Links::start)?;
        // Never joined: its changes are durable before they take effect.
        spawn("member".into(), move || thread.run())?;
        // Set the password before serving the dashboard, which has the same users.
        redis_directives::apply(config, dir, &node.inboxes, &mut node.is_open)
            .map_err(ServeError::Config)?;
        declared_password::apply(config, dir, &node.inboxes)?;
        node.is_open &= config.password.is_none();
        // It may resume following, with the settings above. Never joined: an incomplete file has a temporary name.
        spawn("exchange".into(), move || exchange.run())?;

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(ServeError::Thread)?;
        if let Some(listener) = http {
            runtime.spawn(http::serve(listener, Arc::clone(&watch), shown));
        }
        // Never joined.
        spawn("http".into(), move || {
            runtime.block_on(watch.run(message_batches, survey_requests));
        })?;
        Ok(node)
    }

    fn start_readers(inboxes: &Inboxes, store: &Arc<Store>) -> Result<Arc<Readers>, ServeError> {
        let reader = Arc::<Readers>::default();
        for _ in 0..Readers::threads(inboxes.len()) {
            let (reader, inboxes, store) =
                (Arc::clone(&reader), inboxes.clone(), Arc::clone(store));
            // Never joined: they only read.
            spawn("reader".into(), move || reader.serve(&inboxes, &store))?;
        }
        Ok(reader)
    }

    /// Starts the worker threads and waits until they have replayed their logs. `links` and
    /// `shortcut` are set only for a single worker.
    fn start_workers(
        &mut self,
        config: &Arc<quorate_node::Config>,
        outlets: &event_loop::Outlets,
        Opened { starts, is_intact, .. }: Opened,
        inboxes: Vec<UnboundedReceiver<Input>>,
        clock: Clock,
        (mut links, mut shortcut): (Option<peers::Links>, Option<journal::Shortcut>),
    ) -> Result<(), ServeError> {
        let (ready, replayed) = channel();
        let starting = Arc::new(tokio::sync::Semaphore::new(0));
        for ((id, starts), inbox) in (0..config.workers).zip(starts).zip(inboxes) {
            let seed = random().map_err(ServeError::Thread)?;
            let (config, outlets, ready) = (Arc::clone(config), outlets.clone(), ready.clone());
            let (links, shortcut, starting) =
                (links.take(), shortcut.take(), Arc::clone(&starting));
            let run = move || {
                let start = || {
                    let runtime = tokio::runtime::Builder::new_current_thread()
                        .enable_all()
                        .build_local(Default::default())
                        .map_err(ServeError::Thread)?;
                    Ok::<_, ServeError>((
                        runtime,
                        Worker::new(id, config, starts, seed)?.started_intact(is_intact),
                    ))
                };
                let (runtime, worker) = match start() {
                    Ok(started) => started,
                    // The main thread reports the error and exits.
                    Err(error) => return ready.send(Err(error)).unwrap_or_default(),
                };
                let (keys, is_open) = (worker.keys(), worker.needs_no_password());
                // Sending fails only if the process is exiting.
                let ready = move || drop(ready.send(Ok((keys, is_open))));
                if let Some(links) = links {
                    runtime.spawn_local(links.run());
                }
                crate::read_errors::never_wait();
                // Run as a task, so that the end of a turn is scheduled after all ready clients.
                let run = event_loop::run(
                    id,
                    worker,
                    clock,
                    outlets,
                    (inbox, shortcut),
                    (ready, starting),
                );
                runtime.block_on(runtime.spawn_local(run)).expect("a panic ends the process");
            };
            self.workers.push(spawn(format!("worker {id}"), run)?);
        }
        drop(ready);
        for worker in replayed {
            let (keys, is_open) = worker?;
            self.keys += keys;
            // So far only one worker may know the users.
            self.is_open &= is_open;
        }
        starting.close();
        Ok(())
    }

    /// Accepts clients until asked to stop, then shuts down cleanly.
    fn wait(mut self, listener: Listeners, mut stop: StopSignal) -> Result<(), ServeError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(ServeError::Thread)?;
        let name = runtime.block_on(self.accept_until_stop(listener, &mut stop));
        let name = name.map_err(ServeError::Thread)?;
        tracing::info!("{name}: shutting down (a second signal exits immediately)");
        std::thread::spawn(move || {
            // After `SHUTDOWN`, the first signal asks only for what is already under way.
            if !stop.is_terminated() {
                let _ = runtime.block_on(stop);
            }
            if runtime.block_on(signal(false)).is_ok() {
                logging::say("shutdown interrupted; acknowledged writes are in the journal");
                logging::exit(130);
            }
        });
        redis_sync::prepare_stop(&self.redis_sync);
        self.stop_gate.close();
        self.inboxes.send_all(|| Input::Shutdown);
        for thread in self.workers {
            let _ = thread.join();
        }
        // The store needs the journal to the end.
        let _ = self.store.send(store::Request::Close);
        let _ = self.storing.pop().map(JoinHandle::join);
        let _ = self.journal.send(journal::Request::Close);
        let _ = self.storing.pop().map(JoinHandle::join);
        if let Some(path) = self.deleted.get().cloned() {
            return Err(ServeError::DataDir {
                doing: "find",
                path,
                source: std::io::ErrorKind::NotFound.into(),
            });
        }
        tracing::info!("everything is on disk, goodbye");
        Ok(())
    }

    /// Distributes connections to the workers round-robin, until a signal or `SHUTDOWN`.
    async fn accept_until_stop(
        &self,
        listeners: Listeners,
        signal: &mut StopSignal,
    ) -> std::io::Result<&'static str> {
        let mut acceptors = listeners.acceptors()?;
        let (mut next, mut refused, mut warned_at) = (0, 0, None);
        loop {
            let accepted = tokio::select! {
                accepted = listeners::accept(&mut acceptors) => accepted,
                name = &mut *signal => return name.map_err(std::io::Error::other),
                () = self.stop.notified() => return Ok("SHUTDOWN"),
            };
            match accepted {
                Ok(mut stream) if self.connected.load(Ordering::Relaxed) >= self.clients_max => {
                    // Best effort.
                    let _ = stream.write(b"-ERR max number of clients reached\r\n");
                    refused += 1;
                    self.observed.refused_client();
                    if warned_at
                        .is_none_or(|warned_at: Instant| warned_at.elapsed() >= WARN_INTERVAL)
                    {
                        let max = self.clients_max;
                        tracing::warn!(refused, "clients are refused: maxclients is {max}");
                        (refused, warned_at) = (0, Some(Instant::now()));
                    }
                }
                Ok(stream) => {
                    self.connected.fetch_add(1, Ordering::Relaxed);
                    self.inboxes.send(next, Input::Connection(stream));
                    next = (next + 1) % self.inboxes.len();
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a client connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }
}

pub(crate) fn node_config(
    config: &Config,
    memory: &Memory,
    dir: &DataDir,
) -> Result<quorate_node::Config, ServeError> {
    // A replica that can lose acknowledged writes in a crash must not vote. The log cannot identify
    // such replicas, so a cluster always syncs.
    let in_cluster = dir.identity.cluster.is_some() || dir.belongs.is_some();
    let durability = |d| match d {
        Durability::Relaxed if !in_cluster => quorate_node::Durability::Relaxed,
        Durability::Relaxed | Durability::Sync => quorate_node::Durability::Sync,
    };
    let spaces = dir.identity.spaces.iter().map(|stored| {
        let own = config.spaces.iter().find(|s| s.name == stored.name);
        Space {
            name: stored.name.clone(),
            durability: durability(own.map_or(config.durability, |s| s.durability)),
            size: own.map_or(config.size, |s| s.size),
            kind: stored.kind(),
            allows_unsafe: own.is_some_and(|s| s.allows_unsafe),
            splits_transactions: own.is_some_and(|s| s.splits_transactions),
            ..Space::default()
        }
    });
    let fixed = dir.identity.cluster.as_ref().map(|cluster| quorate_cluster::config::Cluster {
        node: cluster.node,
        nodes: cluster.nodes.clone(),
        map: None,
    });
    let (map, spaces, cluster) = match &dir.belongs {
        None => {
            let map = dir.identity.map();
            let databases = map.databases().iter().map(|database| Space {
                name: format!("database-{}", database.database()),
                durability: durability(config.durability),
                ..Space::default()
            });
            let spaces = spaces.chain(databases).collect();
            (map, spaces, fixed)
        }
        Some(ClusterMembership { node, map, .. }) => {
            let cluster = quorate_cluster::config::Cluster::with_map(*node, map.clone());
            (map.places(), map.space_settings(), Some(cluster))
        }
    };
    Ok(quorate_node::Config {
        workers: config.worker_count(),
        map,
        spaces,
        cluster,
        memory_bytes_max: memory.data_bytes(),
        flush_bytes: FLUSH_BYTES,
        reads: match config.reads {
            Reads::Lease => Proof::Lease,
            Reads::Majority => Proof::Majority,
        },
        query_buffer_bytes_max: QUERY_BUFFER_BYTES_MAX,
        idle_timeout_s: config.listening.idle_timeout_s,
        unread_bytes_max: UNREAD_BYTES_MAX,
        budget: memory.budget(),
        script_watch: Some(clock::elapsed_ms),
        script_clock: Some(clock::computed_ms),
        worker_clock: Some(crate::config::cpu::worker_clock(config.worker_count())),
        trust_local: config.trust_local,
        drives_transactions: false,
        load_window_ms: config.load_window_ms,
        comparison_ms: Some(quorate_cluster::config::COMPARISON_MS),
        piece_bytes: PIECE_BYTES,
        long_bytes: LONG_BYTES,
        retained_bytes: RETAINED_BYTES_MAX,
        load_pairs: LOAD_PAIRS,
        limits: memory.limits(config.worker_count().into()),
        backlog_bytes: config.backlog,
        signing_key: crate::ledger_key::load(&dir.path).map_err(ServeError::Thread)?,
        about: about(config, dir)?,
    })
}

fn about(config: &Config, dir: &DataDir) -> Result<About, ServeError> {
    let mut run_id = String::new();
    while run_id.len() < 40 {
        run_id += &format!("{:016x}", random().map_err(ServeError::Thread)?);
    }
    run_id.truncate(40);
    Ok(About {
        is_protected: config.is_protected,
        disabled_commands: config.redis.disabled_commands.clone(),
        clients_max: config.listening.clients_max,
        version: env!("CARGO_PKG_VERSION").into(),
        pid: std::process::id(),
        port: config.listen.port(),
        run_id,
        origin: dir.identity.origin(),
        ports: config.listening.ports,
        sentinel_password: config.listening.sentinel_password.clone(),
        earlier_starts: crate::known::last_starts(&dir.path, dir.identity.node)?,
        region: config.region.clone(),
        os: std::env::consts::OS.into(),
        data_dir: dir.path.display().to_string(),
        client_address: client_address(config)?,
        bind: config.listening.hosts(config.listen),
        unix_socket: config
            .listening
            .unix_socket
            .as_ref()
            .map_or(String::new(), |it| it.0.display().to_string()),
        config_file: config.file.as_ref().map_or(String::new(), |f| f.display().to_string()),
    })
}

/// Returns the client address to advertise.
fn client_address(config: &Config) -> Result<String, ServeError> {
    let cluster = config.cluster().map_err(ServeError::Config)?;
    let peer = cluster.as_ref().and_then(|cluster| cluster.peers.get(&cluster.node));
    Ok(config.client_address(Some(peer.unwrap_or(&config.advertise))))
}

/// The stack of a thread. A script may nest calls to 200 levels, and nested values in each.
const STACK_BYTES: usize = 8 << 20;

pub(crate) fn spawn(
    name: String,
    run: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, ServeError> {
    let thread = std::thread::Builder::new().name(name).stack_size(STACK_BYTES);
    thread.spawn(run).map_err(ServeError::Thread)
}
