//! The runtime of byzantine spaces. Each has its own threads, links, journal and table, and shares
//! nothing with the cluster.
//!
//! ```text
//! accepted.rs      stores the accepted charter
//! admin.rs         creates keys, accepts charters, exports and forgets spaces
//! charter_file.rs  the text form of a charter
//! directory.rs     a space's files
//! export.rs        writes a replica's data as an RDB file
//! thread.rs        drives a `Participant`
//! disk.rs          the threads that write its journal and table
//! links.rs         connections to the other members (tls.rs)
//! ```

mod accepted;
mod admin;
pub mod charter_file;
pub(crate) mod check;
pub mod directory;
mod disk;
pub mod export;
mod links;
mod thread;
mod tls;

use crate::inbox::{Inboxes, Input};
use crate::membership::Client;
use crate::observed::Observed;
use crate::serve::spawn;
use admin::Admin;
use quorate_byzantine::Lie;
use quorate_protocol::byzantine::{Space, Task, Verb};
use quorate_resp::{Proto, Reply};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Waiting `quorate space` commands for byzantine spaces.
/// At the bound: `TRYAGAIN`.
const ADMIN_TASKS_MAX: usize = 64;

/// The start of the name of each thread that belongs to one space.
const THREAD_PREFIX: &str = "bft ";

/// The byzantine spaces of a node.
pub(crate) struct Spaces {
    /// A space stays here when its thread has stopped, so that its keys go to no other space.
    hosted: Mutex<BTreeMap<String, (Space, thread::Sender)>>,
    admin: SyncSender<(Client, Verb, String)>,
    inboxes: Inboxes,
    observed: Arc<Observed>,
    lies: Vec<Lie>,
}

impl Spaces {
    /// Starts the spaces in a data directory, and announces them to the workers.
    pub(crate) fn open(
        data: &Path,
        client_port: u16,
        (inboxes, observed): (&Inboxes, &Arc<Observed>),
        lies: &[Lie],
    ) -> Result<Arc<Self>, String> {
        let (admin, tasks) = sync_channel(ADMIN_TASKS_MAX);
        let (inboxes, observed, lies) = (inboxes.clone(), Arc::clone(observed), lies.to_vec());
        let spaces = Arc::new(Self { hosted: Mutex::default(), admin, inboxes, observed, lies });
        let admin = Admin::open(Arc::clone(&spaces), data, client_port)?;
        // Never joined: a space acknowledges nothing before it is durable.
        spawn("byzantine".into(), move || admin.run(&tasks)).map_err(|error| error.to_string())?;
        Ok(spaces)
    }

    /// Passes on a client's command, which always gets a reply.
    pub(crate) fn submit(&self, client: Client, task: Task) {
        match task {
            Task::Admin(verb, name) => {
                if self.admin.try_send((client, verb, name)).is_err() {
                    self.fail(client, "TRYAGAIN Too many changes of byzantine spaces are waiting");
                }
            }
            Task::Request(space, proto, request) => {
                if !self.send(&space.name, thread::Input::Request(client, proto, request)) {
                    self.fail(client, &format!("BYZANTINE {}", self.why_stopped(&space.name)));
                }
            }
        }
    }

    /// Returns false if the space is not running.
    fn send(&self, name: &str, input: thread::Input) -> bool {
        self.hosted().get(name).is_some_and(|(_, sender)| sender.send(input).is_ok())
    }

    fn why_stopped(&self, name: &str) -> String {
        let error = self.observed.byzantine().get(name).and_then(|status| status.error.clone());
        let why = error.unwrap_or_else(|| "it has accepted no charter".into());
        format!("space '{name}' is not running on this node: {why}")
    }

    /// Adds, replaces or removes a space, and tells the workers.
    fn announce(&self, name: &str, space: Option<(Space, thread::Sender)>) {
        let mut hosted = self.hosted();
        hosted.remove(name);
        hosted.extend(space.map(|space| (name.to_owned(), space)));
        let all = || hosted.values().map(|(space, _)| space.clone()).collect();
        self.inboxes.send_all(|| Input::ByzantineSpaces(all()));
    }

    fn hosted(&self) -> MutexGuard<'_, BTreeMap<String, (Space, thread::Sender)>> {
        self.hosted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fail(&self, client: Client, error: &str) {
        self.reply(client, |reply| reply.error(error.as_bytes()));
    }

    fn reply(&self, client: Client, write: impl FnOnce(&mut Reply<'_>)) {
        let mut reply = Vec::new();
        write(&mut Reply::new(&mut reply, Proto::Resp2));
        self.inboxes.send(
            client.worker,
            Input::ByzantineReplies(vec![(client.conn, client.reply_id, reply)]),
        );
    }
}

/// Whether the current thread belongs to one byzantine space.
pub(crate) fn is_space_thread() -> bool {
    std::thread::current().name().is_some_and(|name| name.starts_with(THREAD_PREFIX))
}

/// For tests: runs the replicas of a stopped node as liars, until it is dropped. The `quorate` binary
/// does not use it.
pub struct LyingNode(Arc<Spaces>);

impl LyingNode {
    /// Starts the spaces in a data directory.
    pub fn start(data: &Path, lies: &[Lie]) -> Result<Self, String> {
        Spaces::open(data, 0, (&Inboxes::new(0).0, &Arc::default()), lies).map(Self)
    }
}

impl Drop for LyingNode {
    fn drop(&mut self) {
        self.0.hosted().values().for_each(|(_, sender)| drop(sender.send(thread::Input::Stop)));
    }
}
