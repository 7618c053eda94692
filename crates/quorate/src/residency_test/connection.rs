//! The nodes of a residency test, and commands to them.

use quorate_backup::call;
use quorate_client::args::At;
use quorate_client::connection::{Session, ask_any, command};
use quorate_client::residency::Rules;
use quorate_client::route::check_address;
use quorate_client::survey::Survey;
use quorate_cluster::status::MemberStatus;
use quorate_resp::{ErrorCode, ErrorKind, Value};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a residency test waits for its space to be created or dropped.
/// At the bound: the test fails.
const TIMEOUT: Duration = Duration::from_secs(300);

const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Node {
    pub(super) name: String,
    pub(super) region: String,
    /// Its client address, or why it does not answer.
    pub(super) address: Result<String, String>,
    at: At,
    /// The number of the tested database, which `SWAPDB` changes.
    database: usize,
}

pub(super) struct Connection {
    session: Session,
    /// The messages and invalidations received so far.
    pub(super) pushed: Vec<Value>,
}

/// Fetches the cluster's spaces.
pub(super) fn rules(at: &At) -> Result<Rules, String> {
    // This names a missing permission, which would otherwise look like a cluster without rules.
    ask_any(at, &["QUORATE", "ARCHIVE", "DATABASES"], REPLY_TIMEOUT)?;
    Ok(Rules::ask(&mut Session::open(at, REPLY_TIMEOUT)?)?)
}

/// Repeats `attempt` while it fails with a transient error.
pub(super) fn retry<T>(
    stop: &AtomicBool,
    mut attempt: impl FnMut() -> Result<T, String>,
) -> Result<T, String> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Err(why) if ErrorCode::of(&why) == ErrorCode::TryAgain && Instant::now() < deadline => {
                check_stop(stop)?;
            }
            done => return done,
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

pub(super) fn check_stop(stop: &AtomicBool) -> Result<(), String> {
    if stop.load(Ordering::Relaxed) { Err("interrupted".into()) } else { Ok(()) }
}

impl Node {
    pub(super) fn all(at: &At, survey: &Survey, rules: &Rules, inside: u8) -> Vec<Self> {
        let node = |member: &MemberStatus| {
            let surveyed = survey.nodes.iter().find(|surveyed| surveyed.node == member.node);
            let address = match surveyed.map(|surveyed| (&surveyed.answer, &surveyed.address)) {
                Some((Ok(_), Some(address))) => check_address(at, member.node, address)
                    .map(|()| address.clone())
                    .map_err(String::from),
                Some((Err(silence), _)) => Err(silence.to_string()),
                _ => Err("its client address is unknown".into()),
            };
            let (name, region) = (member.name.clone(), member.region.clone());
            Self {
                name,
                region,
                address,
                at: at.clone(),
                database: rules.number_of(inside).unwrap_or(0),
            }
        };
        survey.members().iter().map(node).collect()
    }

    pub(super) fn connect(&self) -> Result<Connection, String> {
        self.connect_with(REPLY_TIMEOUT)
    }

    pub(super) fn connect_with(&self, timeout: Duration) -> Result<Connection, String> {
        let session = Session::connect(&self.at, self.address.as_ref()?, timeout)?;
        let mut connection = Connection { session, pushed: Vec::new() };
        connection.expect(&["SELECT", &self.database.to_string()])?;
        Ok(connection)
    }

    /// Describes a space, if the node knows it.
    pub(super) fn space(&self, name: &str) -> Result<Option<serde_json::Value>, String> {
        let words = ["QUORATE", "SPACE", "SHOW", name];
        match command(&self.at, self.address.as_ref()?, &words, REPLY_TIMEOUT) {
            Err(error) if error.kind() == Some(ErrorKind::NoSuchSpace) => Ok(None),
            reply => Ok(Some(reply?)),
        }
    }
}

impl Connection {
    /// Returns the reply to a command.
    pub(super) fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Value, String> {
        let mut reply = call(&mut self.session, words)?;
        while matches!(reply, Value::Push(_)) && !words[0].as_ref().ends_with(b"SUBSCRIBE") {
            self.pushed.push(std::mem::replace(&mut reply, self.session.receive_value()?));
        }
        Ok(reply)
    }

    /// Like [`Self::call`], but an error reply fails.
    pub(super) fn expect(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Value, String> {
        match self.call(words)? {
            Value::Error(error) => Err(error),
            reply => Ok(reply),
        }
    }
}
