//! The shell's connection. After a failure, the next command reconnects with the same login, database
//! and name.

use super::replies::{self, Format};
use quorate_client::args::At;
use quorate_client::connection::Session;
use quorate_client::login::Login;
use quorate_resp::{ErrorCode, Value, write_request};
use std::io::Write as _;
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// Blocking commands and subscriptions wait as long as the user does.
const FOREVER: Duration = Duration::from_secs(1 << 30);

/// Redirects that `quorate cli -c` follows for a command.
/// At the bound: it prints the last.
const REDIRECTS_MAX: u8 = 16;

pub(super) struct Client {
    at: At,
    session: Option<Session>,
    database: u32,
    /// The last name that the connection was given.
    name: Option<Vec<u8>>,
    format: Format,
    transaction: Option<Transaction>,
    /// The connection has broken during `WATCH` or `MULTI`, so the next commands would run unprotected.
    has_lost_transaction: bool,
    is_watching: bool,
    errors: u64,
    /// A change of database or user has failed, or was aborted with its transaction.
    has_failed_switch: bool,
    follows_redirects: bool,
    /// What Ctrl-C shuts down.
    socket: Arc<Mutex<Weak<TcpStream>>>,
    is_interrupted: Arc<AtomicBool>,
}

/// The queued commands.
type Transaction = Vec<Vec<Vec<u8>>>;

impl Client {
    pub(super) fn new(at: At, database: u32, format: Format, follows_redirects: bool) -> Self {
        Self {
            at,
            session: None,
            database,
            name: None,
            format,
            transaction: None,
            has_lost_transaction: false,
            is_watching: false,
            errors: 0,
            has_failed_switch: false,
            follows_redirects,
            socket: Arc::default(),
            is_interrupted: Arc::default(),
        }
    }

    /// Makes Ctrl-C end the connection instead of the process, as long as there is one.
    pub(super) fn catch_interrupts(&self) -> std::io::Result<()> {
        use tokio::signal::unix::{SignalKind, signal};
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut signals = runtime.block_on(async { signal(SignalKind::interrupt()) })?;
        let (socket, is_interrupted) = (Arc::clone(&self.socket), Arc::clone(&self.is_interrupted));
        std::thread::spawn(move || {
            while runtime.block_on(signals.recv()).is_some() {
                is_interrupted.store(true, Ordering::SeqCst);
                match socket.lock().expect("the lock is not poisoned").upgrade() {
                    Some(socket) => drop(socket.shutdown(Shutdown::Both)),
                    None => std::process::exit(130),
                }
            }
        });
        Ok(())
    }

    pub(super) fn in_transaction(&self) -> bool {
        self.transaction.is_some() || self.has_lost_transaction
    }

    pub(super) fn errors(&self) -> u64 {
        self.errors
    }

    pub(super) fn has_failed_switch(&self) -> bool {
        self.has_failed_switch
    }

    pub(super) fn is_connected(&self) -> bool {
        self.session.is_some()
    }

    pub(super) fn prompt(&self) -> String {
        let node = self.session.as_ref().map_or("not connected", Session::address);
        let database =
            if self.database == 0 { String::new() } else { format!("[{}]", self.database) };
        format!("{node}{database}{}> ", if self.in_transaction() { "(TX)" } else { "" })
    }

    /// Runs a command of the shell itself, on a connection whose state the user cannot have changed.
    pub(super) fn ask(&self, words: &[&str]) -> Result<serde_json::Value, String> {
        Ok(quorate_client::connection::ask_any(&self.at, words, Duration::ZERO)?)
    }

    pub(super) fn connect(&mut self) -> Result<&mut Session, String> {
        if self.session.is_none() {
            let mut session = Session::open(&self.at, FOREVER)?;
            if self.database != 0 {
                session.send(format!("SELECT {}\r\n", self.database).as_bytes())?;
                session
                    .receive()?
                    .map_err(|why| format!("cannot select database {}: {why}", self.database))?;
            }
            if let Some(name) = &self.name {
                let mut request = Vec::new();
                write_request(&mut request, &[&b"CLIENT"[..], b"SETNAME", name]);
                session.send(&request)?;
                session.receive()?.map_err(|why| format!("cannot repeat CLIENT SETNAME: {why}"))?;
            }
            *self.socket.lock().expect("the lock is not poisoned") = session.socket();
            self.session = Some(session);
        }
        Ok(self.session.as_mut().expect("it has just connected"))
    }

    /// Runs a command and prints its replies. An error reply is not a failure.
    pub(super) fn execute(&mut self, words: &[Vec<u8>]) -> Result<(), String> {
        if words.is_empty() {
            return Ok(());
        }
        let name = name_of(words);
        if name == "client" && name_of(&words[1..]) == "reply" {
            return Err(
                "CLIENT REPLY is not supported, because this client awaits every reply".into()
            );
        }
        if self.has_lost_transaction {
            self.has_lost_transaction = !["exec", "discard", "reset"].contains(&&*name);
            let advice = if self.has_lost_transaction { "; end it with DISCARD" } else { "" };
            return Err(format!("the transaction was lost with its connection{advice}"));
        }
        if self.session.is_none()
            && let Some(login) = login_of(words)
        {
            self.at.secured.login = Some(login);
        }
        self.connect()?;
        let mut session = self.session.take().expect("it has connected");
        match self.exchange(&mut session, &name, words) {
            Ok(stays_open) => {
                self.session = stays_open.then_some(session);
                Ok(())
            }
            Err(why) => {
                let was_open =
                    self.transaction.take().is_some() | std::mem::take(&mut self.is_watching);
                self.has_lost_transaction = was_open && !["exec", "discard"].contains(&&*name);
                if !self.is_interrupted.swap(false, Ordering::SeqCst) {
                    Err(why)
                } else if is_endless(&name) {
                    Ok(())
                } else {
                    Err("interrupted; the command may have executed".into())
                }
            }
        }
    }

    /// Returns whether the connection stays open.
    fn exchange(
        &mut self,
        session: &mut Session,
        name: &str,
        words: &[Vec<u8>],
    ) -> Result<bool, String> {
        let address = session.address().to_owned();
        let lost = |why| format!("lost {address}: {why}; the command may have executed");
        let mut request = Vec::new();
        write_request(&mut request, words);
        session.send(&request).map_err(lost)?;
        let is_queued = self.transaction.is_some();
        let mut expected = match name {
            _ if is_endless(name) && !is_queued => usize::MAX,
            "unsubscribe" | "punsubscribe" | "sunsubscribe" if !is_queued => words.len().max(2) - 1,
            _ => 1,
        };
        let mut redirects_left = if self.follows_redirects && !is_queued && !self.is_watching {
            REDIRECTS_MAX
        } else {
            0
        };
        while expected > 0 {
            let reply = match session.receive_value() {
                Err(_) if name == "shutdown" => return Ok(false),
                reply => reply.map_err(lost)?,
            };
            if let Some(node) = redirect_of(&reply).filter(|_| redirects_left > 0) {
                (self.at.nodes, redirects_left) = (vec![node], redirects_left - 1);
                self.connect()?;
                *session = self.session.take().expect("it has connected");
                session.send(&request).map_err(lost)?;
                continue;
            }
            let text = replies::format(self.format.of_command(words), &reply);
            std::io::stdout()
                .write_all(&text)
                .map_err(|error| format!("cannot print the reply: {error}"))?;
            if matches!(reply, Value::Push(_)) && !name.ends_with("subscribe") {
                continue;
            }
            self.track(words, &reply);
            expected = if matches!(reply, Value::Error(_)) { 0 } else { expected - 1 };
        }
        Ok(true)
    }

    /// Follows the state of the connection.
    fn track(&mut self, words: &[Vec<u8>], reply: &Value) {
        let is_error = matches!(reply, Value::Error(_));
        self.errors += u64::from(is_error);
        self.has_failed_switch |= is_error && switches(words);
        match (&*name_of(words), &mut self.transaction) {
            ("exec" | "discard", Some(queued)) => {
                let queued = std::mem::take(queued);
                self.errors += u64::from(*reply == Value::Null);
                (self.transaction, self.is_watching) = (None, false);
                if let Value::Array(replies) = reply {
                    queued.iter().zip(replies).for_each(|(words, reply)| self.track(words, reply));
                } else if is_error || *reply == Value::Null {
                    self.has_failed_switch |= queued.iter().any(|words| switches(words));
                }
            }
            _ if is_error => {}
            ("reset", _) => {
                (self.transaction, self.is_watching, self.database) = (None, false, 0);
                self.at.secured.login = None;
                self.name = None;
            }
            (_, Some(queued)) => queued.push(words.to_vec()),
            ("multi", _) => self.transaction = Some(Vec::new()),
            (name @ ("watch" | "unwatch"), _) => self.is_watching = name == "watch",
            ("select", _) => self.database = name_of(&words[1..]).parse().unwrap_or(self.database),
            ("client", _) if words.len() == 3 && name_of(&words[1..]) == "setname" => {
                self.name = Some(words[2].clone());
            }
            (name, _) => {
                self.at.secured.login = login_of(words).or(self.at.secured.login.take());
                let is_name = |pair: &&[Vec<u8>]| name == "hello" && name_of(pair) == "setname";
                if let Some(pair) = words.windows(2).rfind(is_name) {
                    self.name = Some(pair[1].clone());
                }
            }
        }
    }
}

/// Returns the first word in lower case.
pub(super) fn name_of(words: &[Vec<u8>]) -> String {
    words.first().map_or(String::new(), |word| String::from_utf8_lossy(word).to_lowercase())
}

/// Whether a command's replies continue until the connection ends.
fn is_endless(name: &str) -> bool {
    ["subscribe", "psubscribe", "ssubscribe", "monitor"].contains(&name)
}

/// Whether a command can change the database or the user.
fn switches(words: &[Vec<u8>]) -> bool {
    ["select", "auth", "hello"].contains(&&*name_of(words))
}

fn redirect_of(reply: &Value) -> Option<String> {
    let Value::Error(text) = reply else { return None };
    let text = String::from_utf8_lossy(text.as_ref());
    text.rsplit(' ').next().filter(|_| ErrorCode::of(&*text) == ErrorCode::Moved).map(String::from)
}

fn login_of(words: &[Vec<u8>]) -> Option<Login> {
    let text = |word| String::from_utf8_lossy(word).into_owned();
    match (&*name_of(words), words) {
        ("auth", [_, password]) => Some(Login::new(None, text(password))),
        ("auth", [_, user, password]) => Some(Login::new(Some(text(user)), text(password))),
        ("hello", _) => words[1..].windows(3).find_map(login_of),
        _ => None,
    }
}
