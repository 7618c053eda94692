//! This node follows a Redis server (`REPLICAOF`): it takes over all keys, then executes the commands that
//! the server sends, in their order and transactions as a whole.
//!
//! In a cluster the commands of a transaction execute one by one, once all have come: to commit each
//! transaction in several shards takes longer than a busy server needs for many. In the end all is the same.
//!
//! After a broken connection it goes on from where it was, if the server still has what came since, and
//! otherwise begins anew. What the server hears is what is on disk here, as far as the spaces promise it.

use super::apply::{Applier, Command, Queue};
use super::now_s;
use super::trusted::Trusted;
use crate::dial::connect_now;
use crate::import::put_restore;
use crate::serve::inbox::{Inboxes, Input};
use crate::serve::spawn;
use quorate_base::limits::VALUE_BYTES_MAX;
use quorate_data::database::DATABASES;
use quorate_data::rdb::{Item, RdbReader};
use quorate_node::{Source, SourceFacts};
use quorate_resp::{ReplyDecoder, Token, Value, write_request};
use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How long connecting may take.
const CONNECT_PATIENCE: Duration = Duration::from_secs(5);

/// How long the server may say nothing: it gives signs of life every ten seconds.
/// At the bound: the connection is made anew.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// How long to wait after a connection broke.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often the workers are told how far it is, and how often the server.
const TELL_PAUSE: Duration = Duration::from_millis(100);
const ACK_PAUSE: Duration = Duration::from_secs(1);

/// How much is read at once.
const READ_BYTES: usize = 256 << 10;

/// The longest value that fits a command.
const STORED_BYTES_MAX: usize = VALUE_BYTES_MAX - 16;

/// Behind a file whose length nobody knew beforehand.
const MARK_BYTES: usize = 40;

/// Why something is left out.
const NO_DATABASE: &str = "this server has no such database";

/// Commands that are about no database in particular.
const ANYWHERE: [&[u8]; 6] =
    [b"flushall", b"function", b"publish", b"spublish", b"script", b"swapdb"];

/// Following one server, until it is stopped.
pub(super) struct Follower {
    source: Source,
    shared: Arc<Shared>,
    stream: JoinHandle<()>,
    signs: JoinHandle<()>,
}

/// What its threads share.
struct Shared {
    stopped: AtomicBool,
    /// The server wants to know at once how far it is.
    asked: AtomicBool,
    link: Mutex<Link>,
    /// Rung when it is to stop.
    bell: Condvar,
}

struct Link {
    /// The connection under way.
    socket: Option<TcpStream>,
    facts: SourceFacts,
    queue: Arc<Queue>,
}

impl Shared {
    fn link(&self) -> MutexGuard<'_, Link> {
        self.link.lock().expect("no holder of this lock panics")
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Waits, but not if it is to stop.
    fn pause(&self, time: Duration) {
        let link = self.link();
        if !self.is_stopped() {
            let _ = self.bell.wait_timeout(link, time).expect("no holder of this lock panics");
        }
    }
}

impl Follower {
    pub(super) fn start(
        source: Source,
        facts: SourceFacts,
        mut node: Trusted,
        inboxes: &Inboxes,
        id: &str,
        port: u16,
    ) -> Result<Self, String> {
        let known = names(&node.ask(&["COMMAND", "LIST"])?);
        let in_cluster = match node.ask(&["CONFIG", "GET", "cluster-enabled"])? {
            Value::Array(words) => words.last() == Some(&Value::Bulk(b"yes".to_vec())),
            _ => false,
        };
        let node = Applier::new(node, in_cluster)?;
        let link = Link { socket: None, facts, queue: Arc::clone(node.queue()) };
        let shared = Arc::new(Shared {
            stopped: AtomicBool::new(false),
            asked: AtomicBool::new(false),
            link: Mutex::new(link),
            bell: Condvar::new(),
        });
        let stream = Stream {
            source: source.clone(),
            shared: Arc::clone(&shared),
            inboxes: inboxes.clone(),
            own: (id.to_owned(), port),
            node,
            known,
            in_cluster,
            database: 0,
            transaction: None,
            read: Vec::new(),
            position: None,
        };
        let (told, workers) = (Arc::clone(&shared), inboxes.clone());
        let failed = |error: crate::serve::ServeError| error.to_string();
        let stream = spawn("follow".into(), move || stream.run()).map_err(failed)?;
        let signs = spawn("follow: signs".into(), move || give_signs(&told, &workers));
        Ok(Self { source, shared, stream, signs: signs.map_err(failed)? })
    }

    pub(super) fn follows(&self, source: &Source) -> bool {
        (&self.source.host, self.source.port) == (&source.host, source.port)
    }

    /// Ends it once everything that has come is executed.
    pub(super) fn stop(self) {
        let link = self.shared.link();
        self.shared.stopped.store(true, Ordering::SeqCst);
        let is_connected = link.socket.is_some();
        if let Some(socket) = &link.socket {
            let _ = socket.shutdown(Shutdown::Both);
        }
        link.queue.hurry();
        drop(link);
        self.shared.bell.notify_all();
        let _ = self.signs.join();
        // One that is still connecting has nothing to execute, and may take long to notice.
        if is_connected {
            let _ = self.stream.join();
        }
    }
}

/// The texts in a reply.
fn names(reply: &Value) -> BTreeSet<Vec<u8>> {
    let Value::Array(names) = reply else { return BTreeSet::new() };
    let text = |name: &Value| match name {
        Value::Bulk(name) => Some(name.clone()),
        Value::Simple(name) => Some(name.clone().into_bytes()),
        _ => None,
    };
    names.iter().filter_map(text).collect()
}

/// Tells the workers and the server how far it is.
fn give_signs(shared: &Shared, inboxes: &Inboxes) {
    let (mut told, mut acked) = (SourceFacts::default(), Instant::now());
    while !shared.is_stopped() {
        shared.pause(TELL_PAUSE);
        let mut link = shared.link();
        let (applied, left_out) = link.queue.progress();
        link.facts.left_out = left_out;
        if link.facts.is_up {
            link.facts.offset = applied;
        }
        let facts = link.facts.clone();
        if shared.asked.swap(false, Ordering::SeqCst) || acked.elapsed() >= ACK_PAUSE {
            acked = Instant::now();
            let mut sign = Vec::new();
            if facts.is_up {
                write_request(&mut sign, &["REPLCONF", "ACK", &applied.to_string()]);
            } else if facts.is_syncing {
                sign.push(b'\n');
            }
            if let Some(socket) = &mut link.socket {
                // Whoever reads from it notices that it is broken.
                let _ = socket.write_all(&sign);
            }
        }
        drop(link);
        if facts != told && !shared.is_stopped() {
            told = facts.clone();
            inboxes.send_all(|| Input::Following(Some(Box::new(facts.clone()))));
        }
    }
}

/// The thread that reads from the server.
struct Stream {
    source: Source,
    shared: Arc<Shared>,
    inboxes: Inboxes,
    /// What this node calls its own data, and where it listens.
    own: (String, u16),
    node: Applier,
    /// Commands that the node has.
    known: BTreeSet<Vec<u8>>,
    in_cluster: bool,
    /// Which one the server's commands are about.
    database: u64,
    /// In a transaction: which one that was before it.
    transaction: Option<u64>,
    /// What has come of a transaction, or a single command.
    read: Vec<Command>,
    /// The server's data, and up to where its commands were read.
    position: Option<(String, u64)>,
}

impl Stream {
    fn run(mut self) {
        let mut said = String::new();
        let name = format!("{}:{}", self.source.host, self.source.port);
        tracing::info!("following {name}: after a restart of this node it does not any more");
        loop {
            let why = self.attempt().expect_err("it ends only when something breaks");
            self.end_attempt();
            if self.shared.is_stopped() {
                return tracing::info!("following {name} has ended");
            }
            if why != said {
                tracing::warn!("the connection with {name} broke, and is made again: {why}");
                said = why;
            }
            self.shared.pause(RETRY_PAUSE);
        }
    }

    /// Everything that has come is executed, but for half of a transaction.
    fn end_attempt(&mut self) {
        if let Some(database) = self.transaction.take() {
            self.database = database;
            self.read.clear();
        }
        let drained = self.node.drain();
        let mut link = self.shared.link();
        (link.facts.is_up, link.facts.is_syncing, link.socket) = (false, false, None);
        drop(link);
        if let Some((_, offset)) = &mut self.position {
            *offset = self.node.queue().progress().0;
        }
        if let Err(why) = drained {
            if self.shared.is_stopped() {
                return tracing::warn!(
                    "not all that has come from the other server is here: {why}"
                );
            }
            tracing::warn!(
                "what comes from the other server cannot be executed: {why}; all of it is \
                            taken over again"
            );
            self.position = None;
            let node = Trusted::connect(&self.inboxes);
            if let Ok(node) = node.and_then(|node| Applier::new(node, self.in_cluster)) {
                self.shared.link().queue = Arc::clone(node.queue());
                self.node = node;
            }
        }
    }

    /// Connects and follows until something breaks.
    fn attempt(&mut self) -> Result<(), String> {
        let login = self.login()?;
        let Source { host, port, .. } = &self.source;
        let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
        let failed = |error: std::io::Error| error.to_string();
        let socket = connect_now(&format!("{host}:{port}"), CONNECT_PATIENCE).map_err(failed)?;
        socket.set_nodelay(true).map_err(failed)?;
        socket.set_read_timeout(Some(SILENCE_MAX)).map_err(failed)?;
        socket.set_write_timeout(Some(SILENCE_MAX)).map_err(failed)?;
        let mut link = self.shared.link();
        if self.shared.is_stopped() {
            return Err("it was stopped".into());
        }
        link.socket = Some(socket.try_clone().map_err(failed)?);
        drop(link);
        let mut server = Server { socket, buffer: Vec::new(), at: 0 };
        self.introduce(&mut server, &login)?;
        let from = self.position.clone();
        let (id, offset) = from.map_or(("?".into(), -1), |(id, at)| (id, at as i64 + 1));
        let answer = server.ask(&["PSYNC", &id, &offset.to_string()])?;
        let words: Vec<&str> = answer.split_ascii_whitespace().collect();
        let rest = match words[..] {
            ["+CONTINUE", ref new @ ..] => {
                if let (Some((id, _)), Some(new)) = (&mut self.position, new.first()) {
                    *id = (*new).to_owned();
                }
                server.rest()
            }
            ["+FULLRESYNC", id, offset] => {
                let offset = offset.parse::<u64>().map_err(|_| format!("it says '{answer}'"))?;
                self.take_over(&mut server, id.to_owned(), offset)?
            }
            ["-NOAUTH", ..] => {
                return Err("it wants a password: see CONFIG SET masterauth and masteruser".into());
            }
            _ => return Err(format!("it says '{}'", answer.trim_start_matches('-'))),
        };
        let (id, offset) = self.position.clone().expect("it was just set");
        let mut link = self.shared.link();
        (link.facts.is_up, link.facts.is_syncing) = (true, false);
        (link.facts.id, link.facts.offset, link.facts.heard_s) = (id, offset, now_s());
        drop(link);
        tracing::info!(offset, "what is there has come, and what changes follows");
        self.execute(&mut server, &rest)
    }

    /// What the server is told to let this node in, as it is set now; nothing without a password.
    fn login(&self) -> Result<Vec<String>, String> {
        let mut node = Trusted::connect(&self.inboxes)?;
        let mut setting = |name| match node.ask(&["CONFIG", "GET", name])? {
            Value::Array(found) => match found.into_iter().nth(1) {
                Some(Value::Bulk(value)) => Ok(String::from_utf8_lossy(&value).into_owned()),
                _ => Ok(String::new()),
            },
            _ => Err(format!("the node does not tell {name}")),
        };
        let (user, password) = (setting("masteruser")?, setting("masterauth")?);
        if password.is_empty() {
            return Ok(Vec::new());
        }
        let user = Some(user).filter(|user| !user.is_empty());
        Ok(std::iter::once("AUTH".into()).chain(user).chain([password]).collect())
    }

    /// Logs in, and says what this end can do.
    fn introduce(&self, server: &mut Server, login: &[String]) -> Result<(), String> {
        if !login.is_empty() {
            let answer = server.ask(&login.iter().map(String::as_str).collect::<Vec<_>>())?;
            if let Some(why) = answer.strip_prefix('-') {
                return Err(format!(
                    "it does not let this node in: {why}; see CONFIG SET masterauth and masteruser"
                ));
            }
        }
        // Servers that do not know these words say so, and go on.
        server.ask(&["REPLCONF", "listening-port", &self.own.1.to_string()])?;
        server.ask(&["REPLCONF", "capa", "eof", "capa", "psync2"])?;
        // Valkey sends nothing at all to a replica that it takes for too old for some value.
        server.ask(&["REPLCONF", "version", "9.0.0"])?;
        Ok(())
    }

    /// Replaces all that is here by what the server sends. Returns what came behind it.
    fn take_over(
        &mut self,
        server: &mut Server,
        id: String,
        offset: u64,
    ) -> Result<Vec<u8>, String> {
        if id == self.own.0 {
            return Err("that is this node itself".into());
        }
        self.shared.link().facts.is_syncing = true;
        let head = server.line()?;
        let has_mark = head.starts_with("$EOF:");
        if !has_mark && head.strip_prefix('$').is_none_or(|len| len.parse::<u64>().is_err()) {
            return Err(format!(
                "it says '{}' instead of sending its data",
                head.trim_start_matches('-')
            ));
        }
        // Only now: it has all of it ready.
        self.position = None;
        for words in [&["FLUSHALL"][..], &["FUNCTION", "FLUSH"]] {
            self.push_words(words[0], words)?;
        }
        let mut reader = RdbReader::new(STORED_BYTES_MAX);
        reader.feed(&server.rest());
        loop {
            let Some(item) = reader.next_item().map_err(|error| error.to_string())? else {
                reader.feed(server.read()?);
                continue;
            };
            match item {
                Item::About(..) => {}
                Item::ModuleData(name) => {
                    self.node.queue().leave_out(name.as_bytes(), crate::import::MODULE_DATA);
                }
                Item::Library(code) => {
                    let words = [&b"FUNCTION"[..], b"LOAD", b"REPLACE", &code];
                    self.push_words("a library", &words)?;
                }
                Item::Key { database, name, expiry, idle_seconds, value } => {
                    let queue = self.node.queue();
                    if database >= DATABASES.into() {
                        queue.leave_out(name, NO_DATABASE);
                        continue;
                    } else if let Some(what) = value.foreign() {
                        queue.leave_out(name, &what);
                        continue;
                    } else if !value.is_whole() {
                        queue.leave_out(name, "longer than 512 MiB");
                        continue;
                    }
                    let mut bytes = Vec::new();
                    put_restore(&mut bytes, name, expiry, idle_seconds, &value, true);
                    let about = name.to_vec();
                    self.node.push(Command {
                        about,
                        bytes,
                        database,
                        reached: None,
                        is_copy: true,
                    })?;
                }
                Item::End => break,
            }
        }
        let mut rest = reader.rest().to_vec();
        if has_mark {
            while rest.len() < MARK_BYTES {
                rest.extend_from_slice(server.read()?);
            }
            rest.drain(..MARK_BYTES);
        }
        self.node.drain()?;
        self.node.begin_at(offset);
        (self.database, self.position) = (0, Some((id, offset)));
        Ok(rest)
    }

    fn push_words(&mut self, about: &str, words: &[impl AsRef<[u8]>]) -> Result<(), String> {
        let mut bytes = Vec::new();
        write_request(&mut bytes, words);
        self.node.push(Command { about: about.into(), bytes, ..Command::default() })
    }

    /// Executes what the server sends from now on.
    fn execute(&mut self, server: &mut Server, rest: &[u8]) -> Result<(), String> {
        let mut commands = ReplyDecoder::default();
        commands.feed(rest);
        loop {
            while let Some(command) = commands.next_bytes().map_err(|error| error.to_string())? {
                self.on_command(command)?;
            }
            let piece = server.read()?;
            commands.feed(piece);
            self.shared.link().facts.heard_s = now_s();
        }
    }

    fn on_command(&mut self, command: &[u8]) -> Result<(), String> {
        let (_, offset) = self.position.as_mut().expect("commands follow the data");
        *offset += command.len() as u64;
        let reached = *offset;
        let mut tokens = command;
        let mut next = || match Token::take(&mut tokens) {
            Ok(Some(Token::Bulk(word))) => Some(word),
            _ => None,
        };
        // The number of words.
        next();
        let (name, first) = (next().unwrap_or_default().to_ascii_lowercase(), next());
        let first = first.unwrap_or_default();
        let is_elsewhere = self.database >= DATABASES.into();
        match &name[..] {
            b"ping" => {}
            b"replconf" => self.shared.asked.store(true, Ordering::SeqCst),
            b"select" => {
                let number = std::str::from_utf8(first).ok().and_then(|text| text.parse().ok());
                self.database = number.ok_or("it selects no database")?;
            }
            b"multi" => {
                self.transaction = Some(self.database);
                self.keep(command, &name, first);
            }
            b"exec" => {
                self.keep(command, &name, first);
                self.transaction = None;
            }
            _ if is_elsewhere && !ANYWHERE.contains(&&name[..]) => {
                self.node.queue().leave_out(first, NO_DATABASE);
            }
            _ if !self.known.contains(&name) => {
                self.node.queue().leave_out(&name, "this server does not have the command");
            }
            _ => self.keep(command, &name, first),
        }
        if self.transaction.is_some() {
            return Ok(());
        }
        // A transaction counts as a whole.
        if self.read.is_empty() {
            self.read.push(Command::default());
        }
        self.read.last_mut().expect("there is one").reached = Some(reached);
        std::mem::take(&mut self.read).into_iter().try_for_each(|command| self.node.push(command))
    }

    /// Keeps a command until its transaction is complete.
    fn keep(&mut self, command: &[u8], name: &[u8], first: &[u8]) {
        if self.in_cluster && matches!(name, b"multi" | b"exec") {
            return;
        }
        let about = [name, b" ", &first[..first.len().min(100)]].concat();
        // Those that are about no database come from any.
        let database = if self.database < DATABASES.into() { self.database } else { 0 };
        let bytes = command.to_vec();
        self.read.push(Command { about, bytes, database, ..Command::default() });
    }
}

/// The connection with the server.
struct Server {
    socket: TcpStream,
    buffer: Vec<u8>,
    /// What of the buffer was read already.
    at: usize,
}

impl Server {
    fn ask(&mut self, words: &[&str]) -> Result<String, String> {
        let mut request = Vec::new();
        write_request(&mut request, words);
        self.socket.write_all(&request).map_err(|error| error.to_string())?;
        self.line()
    }

    /// The next line that is not empty: those are signs of life.
    fn line(&mut self) -> Result<String, String> {
        loop {
            let rest = &self.buffer[self.at..];
            if let Some(end) = rest.iter().position(|&byte| byte == b'\n') {
                let line = String::from_utf8_lossy(&rest[..end]).trim().to_owned();
                self.at += end + 1;
                if !line.is_empty() {
                    return Ok(line);
                }
                continue;
            }
            if rest.len() > READ_BYTES {
                return Err("it does not speak as a Redis server does".into());
            }
            let before = self.rest();
            let mut piece = self.read()?.to_vec();
            piece.splice(..0, before);
            (self.buffer, self.at) = (piece, 0);
        }
    }

    /// Takes what was read and not used.
    fn rest(&mut self) -> Vec<u8> {
        let rest = self.buffer.split_off(self.at);
        (self.buffer, self.at) = (Vec::new(), 0);
        rest
    }

    /// What comes next; [`Server::rest`] was taken before.
    fn read(&mut self) -> Result<&[u8], String> {
        self.buffer.resize(READ_BYTES, 0);
        let read = self.socket.read(&mut self.buffer);
        self.at = *read.as_ref().unwrap_or(&0);
        self.buffer.truncate(self.at);
        match read {
            Ok(0) => Err("it closed the connection".into()),
            Ok(_) => Ok(&self.buffer),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                Err(format!("it has said nothing for {} s", SILENCE_MAX.as_secs()))
            }
            Err(error) => Err(error.to_string()),
        }
    }
}
