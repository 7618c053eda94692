//! Executes `QUORATE BYZANTINE`, one command at a time, and starts and stops the spaces' threads.

use super::directory::{self, ACCEPT, CHARTER, EXPORT, FORGET, LocalMember};
use super::thread::{self, Input};
use super::{Spaces, accepted, charter_file, export, links};
use crate::clock::Clock;
use crate::membership::Client;
use crate::redis_sync::trusted::Trusted;
use quorate_base::hex::hex;
use quorate_byzantine::{Charter, Participant};
use quorate_cluster::reserved::BYZANTINE_SPACES_MAX;
use quorate_protocol::byzantine::Verb;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;

/// Suggested ports start here and end in the client port's last three digits, so that the nodes of
/// one machine get different ones.
const FIRST_PORT: u16 = 19_000;

pub(super) struct Admin {
    spaces: Arc<Spaces>,
    root: PathBuf,
    client_port: u16,
    threads: BTreeMap<String, JoinHandle<()>>,
}

impl Admin {
    /// Starts the accepted spaces. An unreadable charter is an error, because the node would not
    /// know which keys it must not store elsewhere.
    pub(super) fn open(spaces: Arc<Spaces>, data: &Path, client_port: u16) -> Result<Self, String> {
        let root = data.join(directory::ROOT);
        let mut admin = Self { spaces, root, client_port, threads: BTreeMap::new() };
        for directory in directory::list(&admin.root).map_err(|it| admin.failed(&it))? {
            if accepted::exists(&directory) {
                let charter = accepted::repair(&directory).map_err(|why| why.to_string())?;
                if directory.ends_with(&charter.name) {
                    admin.start(charter)?;
                }
            }
        }
        Ok(admin)
    }

    pub(super) fn run(mut self, tasks: &Receiver<(Client, Verb, String)>) {
        // Release 0.2.0 has retained no prefix.
        self.threads.keys().for_each(|name| self.try_retain(name));
        for (client, verb, name) in tasks {
            let json = |member| serde_json::to_string(&member).map_err(|error| error.to_string());
            let result = match verb {
                Verb::Key => self.member(&name).or_else(|_| self.create_key(&name)).and_then(json),
                Verb::Member => self.member(&name).and_then(json),
                Verb::Accept => self.accept(&name),
                Verb::Forget => self.forget(&name),
                Verb::Charter => self.call(&name, |it| charter_file::format(&it.charter())),
                Verb::History => self
                    .call(&name, |it| it.history())
                    .and_then(|it| it.ok_or("only a replica with data has the history".into())),
                Verb::Export => self.export(&name),
            };
            match result {
                Ok(text) => self.spaces.reply(client, |reply| reply.bulk(text.as_bytes())),
                Err(why) => self.spaces.fail(client, &format!("ERR {why}")),
            }
        }
    }

    fn member(&self, name: &str) -> Result<LocalMember, String> {
        let directory = self.root.join(name);
        // A running member rebuilds the file.
        let read = LocalMember::read(&directory).or_else(|error| {
            let me =
                self.call(name, |it| it.accepted().members[&it.id()].clone()).map_err(|_| error)?;
            LocalMember::write(
                &directory,
                me.key,
                me.address.and_then(|it| links::port_of(&it)).unwrap_or(FIRST_PORT),
            )
        });
        read.map_err(|error| match error.kind() {
            ErrorKind::NotFound => format!(
                "this node has no key for a byzantine space '{name}', so it is not a member; check \
                 --at, or create a key with `quorate space key {name}`"
            ),
            _ => self.failed(&error),
        })
    }

    fn create_key(&self, name: &str) -> Result<LocalMember, String> {
        let (directory, all) = (self.root.join(name), directory::list(&self.root));
        let all = all.map_err(|error| self.failed(&error))?;
        if directory.join(CHARTER).exists() {
            return Err(format!("{} is corrupt; stop the node and delete it", directory.display()));
        } else if all.len() >= BYZANTINE_SPACES_MAX {
            return Err(format!(
                "{} has the keys of {BYZANTINE_SPACES_MAX} spaces, which is the limit; remove one \
                 with `quorate space forget`",
                self.root.display()
            ));
        }
        let taken =
            Vec::from_iter(all.iter().flat_map(|it| LocalMember::read(it)).map(|it| it.port));
        let mut ports = (FIRST_PORT + self.client_port % 1000..=u16::MAX).step_by(1000);
        let port =
            ports.find(|it| !taken.contains(it) && TcpListener::bind(("127.0.0.1", *it)).is_ok());
        LocalMember::create(&directory, port.unwrap_or(FIRST_PORT)).map_err(|it| self.failed(&it))
    }

    /// Returns the charter's fingerprint.
    fn accept(&mut self, name: &str) -> Result<String, String> {
        let member = self.member(name)?;
        let offered = member.directory.join(ACCEPT);
        let charter = charter_file::read(&offered);
        take_permit(&offered, "accept")?;
        let (charter, key) = (charter?, charter_file::parse_key(&member.key)?);
        let me = charter.member_with(&key).filter(|_| charter.name == name);
        let address = charter.members[&me.ok_or("the charter does not list this node's key")?]
            .address
            .clone();
        let mut present_port = None;
        if member.has_charter() {
            if self.call(name, |_| ()).is_err() {
                self.start(accepted::repair(&member.directory).map_err(|why| why.to_string())?)?;
            }
            let next = charter.clone();
            self.call(name, move |it| it.check_charter(&next))??;
            present_port = self
                .call(name, |it| links::port_of(it.members().get(&it.id())?.address.as_ref()?))?;
        }
        if let Some(address) = address.filter(|it| links::port_of(it) != present_port) {
            links::bind(&address)?;
        }
        let is_running = member.has_charter();
        accepted::write(&member.directory, &charter).map_err(|error| self.failed(&error))?;
        if !is_running {
            self.start(charter.clone())?;
        }
        let fingerprint = hex(&charter.fingerprint());
        tracing::info!(space = name, version = charter.version, fingerprint, "accepted a charter");
        self.call(name, |it| it.accept(charter))?;
        self.try_retain(name);
        // The first call returns before the status shows its result.
        self.call(name, |_| fingerprint)
    }

    fn forget(&mut self, name: &str) -> Result<String, String> {
        let directory = self.root.join(name);
        take_permit(&directory.join(FORGET), "forget")?;
        self.retain(name)?;
        self.stop(name);
        directory::remove(&directory).map_err(|error| self.failed(&error))?;
        self.spaces.announce(name, None);
        self.spaces.observed.byzantine().remove(name);
        tracing::info!(space = name, "deleted this node's key and data of a byzantine space");
        Ok("OK".into())
    }

    /// Makes the prefix outlast the space's files.
    fn retain(&self, name: &str) -> Result<(), String> {
        let reply =
            Trusted::connect(&self.spaces.inboxes)?.ask(&["QUORATE", "BYZANTINE", "RETAIN", name]);
        reply.map(drop).map_err(|why| format!("cannot keep the prefix reserved: {why}"))
    }

    /// The next start tries again.
    fn try_retain(&self, name: &str) {
        // A `LyingNode` has no workers.
        if self.spaces.lies.is_empty()
            && let Err(why) = self.retain(name)
        {
            tracing::warn!(space = name, "{why}");
        }
    }

    /// Returns a summary of the file.
    fn export(&self, name: &str) -> Result<String, String> {
        let export = self.call(name, |it| it.export())?;
        let export = export.ok_or(
            "this node is only a gateway, or is still fetching the data; to export what its files \
             hold, stop it and use --data",
        )?;
        let state = export.rebuild().map_err(export::explain)?;
        let now =
            if state.charter().has_rules_2() { state.time() } else { Clock::start().now().wall };
        Ok(export::write(&state, now, &self.root.join(name).join(EXPORT))?.0)
    }

    fn start(&mut self, charter: Charter) -> Result<(), String> {
        let name = charter.name.clone();
        self.stop(&name);
        let thread = thread::start(&self.spaces, self.root.join(&name), charter)?;
        self.threads.insert(name, thread);
        Ok(())
    }

    fn stop(&mut self, name: &str) {
        self.spaces.send(name, Input::Stop);
        // The thread has reported its own failure.
        let _ = self.threads.remove(name).map(JoinHandle::join);
    }

    /// Runs a function on the space's thread.
    fn call<T: Send + 'static>(
        &self,
        name: &str,
        function: impl FnOnce(&mut Participant) -> T + Send + 'static,
    ) -> Result<T, String> {
        let (sender, result) = channel();
        self.spaces.send(name, Input::Call(Box::new(move |it| drop(sender.send(function(it))))));
        result.recv().map_err(|_| self.spaces.why_stopped(name))
    }

    fn failed(&self, error: &io::Error) -> String {
        format!("cannot use {}: {error}", self.root.display())
    }
}

/// Consumes the file with which the local operator permits an operation.
fn take_permit(path: &Path, verb: &str) -> Result<(), String> {
    std::fs::remove_file(path).map_err(|_| {
        format!("this needs access to the node's files: run `quorate space {verb}` on its machine")
    })
}
