//! One replication link: the handshake, the full sync, the command stream, and reconnecting.

use super::commands::{Interpreter, NO_DATABASE, Position, Step, database_number};
use super::libraries::Libraries;
use super::progress::{Activity, Data, Link, Shared};
use super::server::{Server, refusal};
use super::topology::Topology;
use crate::redis_sync::apply::{Applier, Command};
use crate::redis_sync::now_ms;
use crate::redis_sync::now_s;
use crate::redis_sync::target::{Target, databases, items, words};
use crate::redis_sync::trusted::Trusted;
use quorate_client::import::split_restore;
use quorate_client::rdb::{
    EOF_MARK_BYTES, MEMBER_EXPIRY_FIELD, MODULE_DATA, STORED_BYTES_MAX, put_restore,
};
use quorate_data::database::DATABASES;
use quorate_data::rdb::{Item, RdbReader};
use quorate_resp::{ReplyDecoder, Value};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the source may be silent. It sends a heartbeat every ten seconds.
/// At the bound: the follower reconnects.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The pause after a failed attempt to connect, and after a working link broke.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// A full sync makes the source fork and dump its data. So the pause after each one doubles up to this
/// bound, until a link has stayed up for `STABLE`.
const FULL_SYNC_PAUSE_MAX: Duration = Duration::from_secs(300);
const STABLE: Duration = Duration::from_secs(60);

pub(super) struct Stream {
    shared: Arc<Shared>,
    /// Its place among the links and the primaries.
    index: usize,
    address: String,
    /// The Redis Cluster that its source is a primary of.
    cluster: Option<Arc<Topology>>,
    node: Applier,
    /// `None` if a full sync is needed.
    position: Option<Position>,
    /// The libraries that a full sync has yet to delete.
    lost_libraries: BTreeSet<Vec<u8>>,
    /// The stored record may have a position.
    may_be_settled: bool,
    /// The full syncs since the link was last stable.
    full_syncs: u32,
    up_since: Option<Instant>,
}

impl Stream {
    pub(super) fn new(shared: Arc<Shared>, index: usize, address: String) -> Result<Self, String> {
        let node = applier(&shared, index)?;
        let cluster = shared.state().topology.clone();
        let position = shared.state().links[index].position;
        Ok(Self {
            shared,
            index,
            address,
            cluster,
            node,
            position,
            lost_libraries: BTreeSet::new(),
            may_be_settled: true,
            full_syncs: 0,
            up_since: None,
        })
    }

    /// Follows until it is stopped, or until it discovers that the source is a Redis Cluster.
    pub(super) fn run(mut self) -> Option<Topology> {
        let mut logged = String::new();
        loop {
            let (full_syncs, outcome) = (self.full_syncs, self.attempt());
            let up_for = self.up_since.take().map(|it| it.elapsed());
            self.end_attempt();
            if self.shared.state().is_stopped {
                return None;
            }
            let why = match outcome {
                Ok(topology) => return Some(topology),
                Err(why) => why,
            };
            if why != logged {
                let name = &self.address;
                tracing::warn!("the connection with {name} failed, reconnecting: {why}");
                logged = why;
            }
            if up_for >= Some(STABLE) {
                self.full_syncs = 0;
            }
            let pause = if self.full_syncs > full_syncs.max(1) {
                FULL_SYNC_PAUSE_MAX.min(RETRY_PAUSE * 2_u32.saturating_pow(self.full_syncs - 1))
            } else if up_for.is_some() {
                RECONNECT_PAUSE
            } else {
                RETRY_PAUSE
            };
            if !self.shared.pause(pause) {
                return None;
            }
        }
    }

    fn link<T>(&self, access: impl FnOnce(&mut Link) -> T) -> T {
        access(&mut self.shared.state().links[self.index])
    }

    fn attempt(&mut self) -> Result<Topology, String> {
        let login = self.shared.login()?;
        self.cluster.clone_from(&self.shared.state().topology);
        if let Some(cluster) = &self.cluster {
            self.address.clone_from(&cluster.primaries[self.index].address);
        }
        let mut server = Server::connect(&self.address, &login, SILENCE_MAX)?;
        let mut state = self.shared.state();
        if state.is_stopped {
            return Err("it was stopped".into());
        }
        (state.has_connected, state.uses_tls) = (true, server.channel.uses_tls());
        state.links[self.index].socket = Some(Arc::clone(&server.channel));
        drop(state);
        server.log_in(&login)?;
        match (&self.cluster, Topology::query(&mut server)?) {
            (None, None) => super::watch::begin(&self.shared, &mut server)?,
            (None, Some(found)) => return found.confirm(&login).map(|()| found),
            (Some(cluster), view) => {
                if let Err(change) = Topology::clone(cluster).merge(view.as_ref()) {
                    return Err(self.fail(&change));
                } else if !view
                    .is_some_and(|view| cluster.primaries[self.index].is_author_of(&view))
                {
                    return Err("it is no longer the primary of its slots".into());
                }
            }
        }
        let (position, rest) = self.synchronize(&mut server)?;
        (self.position, self.up_since) = (Some(position), Some(Instant::now()));
        self.link(|link| {
            (link.is_up, link.is_syncing, link.data) = (true, false, Data::Complete);
            // After a diskless sync the source streams only once it has an acknowledgement.
            (link.heard_s, link.wants_ack) = (now_s(), true);
        });
        tracing::info!(
            offset = position.offset,
            "in sync with {}; streaming changes",
            self.address
        );
        match self.stream(&mut server, position, &rest)? {}
    }

    /// Applies all that was received, except for half a transaction.
    fn end_attempt(&mut self) {
        if let Err(why) = self.node.drain() {
            self.invalidate();
            tracing::warn!("cannot apply commands from the source: {why}; a full sync is needed");
            if let Ok(node) = applier(&self.shared, self.index) {
                self.node = node;
            }
        }
        self.end_writes();
        self.shared.disconnected(self.index);
    }

    /// Removes the position from the stored record, since a write is about to outdate it.
    fn begin_writes(&mut self) -> Result<(), String> {
        let was = self.link(|link| std::mem::replace(&mut link.activity, Activity::Writing));
        self.may_be_settled |= matches!(was, Activity::Settled(_));
        if self.may_be_settled {
            self.shared.persist()?;
            self.may_be_settled = false;
        }
        Ok(())
    }

    /// Notes that all commands up to the position are queued.
    fn end_writes(&self) {
        self.link(|link| {
            link.position = self.position;
            if link.activity == Activity::Writing {
                link.activity = Activity::Quiet(Instant::now());
            }
        });
    }

    /// The data here no longer corresponds to an offset.
    fn invalidate(&mut self) {
        self.position = None;
        self.link(|link| (link.data, link.activity) = (Data::Partial, Activity::Writing));
    }

    fn fail(&self, why: &str) -> String {
        self.shared.fail(why);
        why.to_owned()
    }

    /// Returns where the stream begins, and its bytes that were already read.
    fn synchronize(&mut self, server: &mut Server) -> Result<(Position, Vec<u8>), String> {
        // Servers that do not know these options reply with an error and continue.
        server.ask(&["REPLCONF", "listening-port", &self.shared.own.1.to_string()])?;
        server.ask(&["REPLCONF", "capa", "eof", "capa", "psync2"])?;
        // Valkey sends nothing to a replica that it considers too old for some value.
        server.ask(&["REPLCONF", "version", "9.0.0"])?;
        let (id, next) = match self.position {
            Some(at) => {
                (self.link(|link| link.id.clone()), at.offset.saturating_add(1).to_string())
            }
            None => ("?".into(), "-1".into()),
        };
        let answer = server.ask(&["PSYNC", &id, &next])?;
        let words: Vec<&str> = answer.split_ascii_whitespace().collect();
        let (id, start) = match (&words[..], self.position) {
            (["+CONTINUE", new @ ..], Some(position)) => {
                (new.first().copied().unwrap_or(&id), (position, server.rest()))
            }
            (words, _) if words.contains(&&*self.shared.own.0) => {
                return Err("the source is this node itself".into());
            }
            (&["+FULLRESYNC", id, offset], _) => {
                let offset = offset.parse().map_err(|_| refusal(&answer))?;
                (id, self.full_sync(server, offset)?)
            }
            _ => return Err(refusal(&answer)),
        };
        self.link(|link| link.id = id.to_owned());
        Ok(start)
    }

    fn full_sync(
        &mut self,
        server: &mut Server,
        offset: u64,
    ) -> Result<(Position, Vec<u8>), String> {
        self.full_syncs += 1;
        self.link(|link| link.is_syncing = true);
        let head = server.line()?;
        let has_mark = head.starts_with("$EOF:");
        if !has_mark && head.strip_prefix('$').is_none_or(|len| len.parse::<u64>().is_err()) {
            return Err(format!("{} instead of sending its data", refusal(&head)));
        }
        // The old data goes only now that the source has a snapshot ready.
        self.clear()?;
        // A value is in memory several times on its way to the node.
        let bytes_max = self.shared.write_bytes_max.min(STORED_BYTES_MAX);
        let mut reader = RdbReader::new(bytes_max).dividing(bytes_max / 8);
        reader.feed(&server.rest());
        let (mut position, mut libraries) = (Position { offset, database: 0 }, Vec::new());
        loop {
            // The next file would be as unreadable as this one.
            let unreadable =
                |error| self.fail(&format!("the source's data is unreadable: {error}"));
            match reader.next_item().map_err(unreadable)? {
                None => reader.feed(server.read()?),
                Some(Item::End) => break,
                // A replica forwards its primary's stream without a leading SELECT.
                Some(Item::About(name, value)) if *name == *b"repl-stream-db" => {
                    position.database = database_number(&value).unwrap_or(0);
                }
                Some(Item::Library(code)) if self.cluster.is_some() => {
                    libraries.push(code.to_vec());
                }
                Some(item) => self.load(item)?,
            }
        }
        let mut rest = reader.rest().to_vec();
        if has_mark {
            while rest.len() < EOF_MARK_BYTES {
                rest.extend_from_slice(server.read()?);
            }
            rest.drain(..EOF_MARK_BYTES);
        }
        if self.cluster.is_some() {
            self.replace_libraries(&libraries)?;
        }
        self.node.drain()?;
        self.lost_libraries.clear();
        self.node.begin_at(offset);
        Ok((position, rest))
    }

    /// Applies the libraries of one primary of a Redis Cluster. Deletions go first, since a new library may
    /// have taken over the functions of a lost one.
    fn replace_libraries(&mut self, codes: &[Vec<u8>]) -> Result<(), String> {
        let mut state = self.shared.state();
        let previous =
            std::mem::replace(&mut state.links[self.index].libraries, Libraries::of(codes));
        self.lost_libraries.extend(previous.into_names());
        self.lost_libraries
            .retain(|name| !state.links.iter().any(|it| it.libraries.contains(name)));
        self.lost_libraries.iter().for_each(|name| state.libraries.remove(name));
        codes.iter().for_each(|code| state.libraries.add(code));
        drop(state);
        for name in &self.lost_libraries {
            self.node.push(Command::new(0, &[b"FUNCTION", b"DELETE", name]))?;
        }
        codes.iter().try_for_each(|code| self.load_library(code))
    }

    fn load_library(&mut self, code: &[u8]) -> Result<(), String> {
        self.node.push(Command::new(0, &[b"FUNCTION", b"LOAD", b"REPLACE", code]))
    }

    fn load(&mut self, item: Item<'_>) -> Result<(), String> {
        let queue = self.node.queue();
        match item {
            Item::About(name, member) if *name == *MEMBER_EXPIRY_FIELD => {
                queue.leave_out(&member, "the expiry of a member (KeyDB's EXPIREMEMBER)");
            }
            Item::About(..) | Item::End => {}
            Item::ModuleData(name) => queue.leave_out(name.as_bytes(), MODULE_DATA),
            Item::Library(code) => {
                self.link(|link| link.libraries.add(&code));
                self.load_library(&code)?;
            }
            Item::Key { database, name, expiry, idle_seconds, value } => {
                if database >= DATABASES.into() {
                    queue.leave_out(name, NO_DATABASE);
                } else if !self.owns(name) {
                    queue.leave_out(name, "a stray key in a slot of another primary");
                } else if let Some(what) = value.foreign() {
                    queue.leave_out(name, &what);
                } else if !value.is_whole() {
                    queue.leave_out(name, "longer than 512 MiB, or than the node's write limit");
                } else {
                    let (about, mut bytes) = (name.to_vec(), Vec::new());
                    put_restore(&mut bytes, name, expiry, idle_seconds, &value, true);
                    let restore = Command {
                        about,
                        bytes,
                        database,
                        reached: None,
                        is_copy: value.piece().is_none(),
                    };
                    if value.piece().is_none_or(|it| it.is_first) {
                        return self.node.push(restore);
                    }
                    let Some(additions) = split_restore(&restore.bytes) else {
                        queue.leave_out(name, "some of its elements are malformed");
                        return Ok(());
                    };
                    for words in additions {
                        self.node.push(Command::new(
                            database,
                            &Vec::from_iter(words.iter().map(Vec::as_slice)),
                        ))?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Deletes what a full sync replaces.
    fn clear(&mut self) -> Result<(), String> {
        let has_written = self.link(|link| link.data != Data::Untouched);
        self.invalidate();
        self.node.set_progress((0, 0));
        self.shared.state().sync_began = now_ms();
        self.shared.persist()?;
        let shared = Arc::clone(&self.shared);
        let mut is_flushed = shared.is_flushed.lock().expect("no holder of this lock panics");
        if *is_flushed {
            drop(is_flushed);
            return if has_written { self.clear_slots(None) } else { Ok(()) };
        }
        self.node.push(Command::new(0, &[b"FLUSHALL"]))?;
        self.node.push(Command::new(0, &[b"FUNCTION", b"FLUSH"]))?;
        self.link(|link| link.libraries = Libraries::default());
        self.node.drain()?;
        *is_flushed = self.cluster.is_some();
        Ok(())
    }

    /// Deletes this primary's keys while the other links continue.
    fn clear_slots(&mut self, only: Option<u64>) -> Result<(), String> {
        self.node.drain()?;
        let mut node = Trusted::connect(&self.shared.inboxes)?;
        for database in only.map_or_else(|| databases(&mut node), |it| Ok(vec![it]))? {
            node.ask(&["SELECT", &database.to_string()])?;
            let mut cursor = "0".to_owned();
            loop {
                let page = node.ask(&["SYNC|SCAN", &cursor, "COUNT", "1000"])?;
                let [Value::Bulk(next), keys] = items(&page) else {
                    return Err("SCAN returned no cursor".into());
                };
                for key in items(keys) {
                    if let Value::Bulk(key) = key
                        && self.owns(key)
                    {
                        self.node.push(Command::new(database, &[b"DEL", key]))?;
                    }
                }
                cursor = String::from_utf8_lossy(next).into_owned();
                if cursor == "0" {
                    break;
                }
            }
        }
        self.node.drain()
    }

    fn owns(&self, key: &[u8]) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.primaries[self.index].owns(key))
    }

    fn stream(
        &mut self,
        server: &mut Server,
        from: Position,
        rest: &[u8],
    ) -> Result<Infallible, String> {
        let mut interpreter = Interpreter::new(from, self.cluster.is_some());
        let mut commands = ReplyDecoder::default();
        commands.feed(rest);
        loop {
            let (mut is_writing, mut wants_ack) = (false, false);
            while let Some(command) = commands.next_bytes().map_err(|error| error.to_string())? {
                let Some(steps) = interpreter.read(command, self.node.target())? else { continue };
                if !is_writing && steps.iter().any(Step::writes) {
                    self.begin_writes()?;
                    is_writing = true;
                }
                wants_ack |= steps.iter().any(|step| matches!(step, Step::Acknowledge));
                let done = steps.into_iter().try_for_each(|step| self.step(step));
                done.inspect_err(|_| self.invalidate())?;
                self.position = Some(interpreter.position);
            }
            self.end_writes();
            // A client's `WAIT`, a `FAILOVER` or a `SHUTDOWN` of the source waits for this.
            if wants_ack {
                self.node.drain()?;
                self.link(Link::acknowledge);
            }
            commands.feed(server.read()?);
            self.link(|link| link.heard_s = now_s());
        }
    }

    fn step(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Apply(command) => self.node.push(command)?,
            Step::LeaveOut(about, why) => self.node.queue().leave_out(&about, why),
            Step::ClearSlots(database) => self.clear_slots(database)?,
            Step::NoteLibraries(command) => {
                let (args, mut state) = (words(&command), self.shared.state());
                state.links[self.index].libraries.note_command(&args);
                state.libraries.note_command(&args);
            }
            Step::Acknowledge => {}
            Step::Stop(why) => return Err(self.fail(why)),
        }
        Ok(())
    }
}

/// Connects a link to this node.
fn applier(shared: &Shared, index: usize) -> Result<Applier, String> {
    let mut node = Trusted::connect(&shared.inboxes)?;
    let target = Target::query(&mut node)?;
    let needs_lease = target.in_cluster;
    let mut applier = Applier::new(node, target, needs_lease)?;
    applier.set_progress(shared.state().links[index].queue.progress());
    shared.state().links[index].queue = Arc::clone(applier.queue());
    Ok(applier)
}
