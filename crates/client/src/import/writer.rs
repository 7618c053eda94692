//! Writes keys to a node in pipelined batches.

use super::error::{ImportError, WriteError};
use super::report::Report;
use super::{Key, NO_DATABASE, Sink, parts};
use crate::args::At;
use crate::connection::Session;
use crate::rdb::put_restore;
use crate::residency::Rules;
use quorate_base::Millis;
use quorate_resp::{ErrorCode, ErrorKind, write_request};
use serde_json::Value;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// A batch is sent when it reaches either size.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_REQUESTS: usize = 1_000;

/// Request bytes in flight.
/// At the bound: the import waits for replies.
const UNANSWERED_BYTES_MAX: usize = 32 << 20;

/// Wait for a reply.
/// At the bound: the import fails.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Time spent retrying transient errors.
/// At the bound: the import fails.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(60);
const REPEAT_PAUSE: Duration = Duration::from_millis(200);

/// Restores keys into a node, and reports those that it refuses.
pub struct Writer<'a> {
    session: Session,
    /// The target is Redis or the like.
    is_foreign: bool,
    report: &'a mut Report,
    replace: bool,
    /// Do not report existing keys as skipped.
    keep: bool,
    database: u64,
    /// Whether the node has that database.
    has_database: bool,
    next: Batch,
    /// Batches awaiting replies, oldest first.
    sent: VecDeque<Batch>,
    /// Keys to write in parts once the pipeline is empty, each with its commands and the reason.
    oversized: Vec<(Vec<u8>, parts::Commands, ErrorCode)>,
    /// Large values are written in parts without a try in one piece.
    splits: bool,
    /// When the current run of retries began.
    repeating: Option<Instant>,
    /// The node's function libraries before the import.
    libraries: Option<Vec<String>>,
}

#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    requests: Vec<Request>,
}

struct Request {
    /// The end offset in the batch's bytes.
    end: usize,
    /// `None` for a function library.
    key: Option<Vec<u8>>,
    /// An earlier try may have been executed.
    is_repeated: bool,
}

impl<'a> Writer<'a> {
    /// Connects to the first server of `at` that answers, and names it on standard error. One that
    /// is not Quorate is refused unless the command line named the address: during a migration,
    /// the default address is the Redis in production.
    ///
    /// Without `replace`, existing keys are kept, and reported unless `is_silent`.
    pub fn open(
        at: &At,
        is_address_named: bool,
        (replace, is_silent): (bool, bool),
        report: &'a mut Report,
    ) -> Result<Self, WriteError> {
        let mut session = Session::open(at, TIMEOUT).map_err(WriteError::Unreachable)?;
        let server = session.identify()?;
        let is_foreign = server.is_foreign();
        if is_foreign && !is_address_named {
            return Err(WriteError::NotQuorate(server.to_string()));
        }
        eprintln!("target: {server}");
        Ok(Self {
            session,
            is_foreign,
            report,
            replace,
            keep: is_silent,
            database: 0,
            has_database: true,
            next: Batch::default(),
            sent: VecDeque::new(),
            oversized: Vec::new(),
            splits: false,
            repeating: None,
            libraries: None,
        })
    }

    /// Makes it write large values in parts, so that the node need not hold them whole.
    pub fn split_large_values(&mut self, splits: bool) {
        self.splits = splits;
    }

    /// Asks for the node's residency rules. Nothing may have been written yet.
    pub fn rules(&mut self) -> Result<Rules, WriteError> {
        Ok(if self.is_foreign { Rules::default() } else { Rules::ask(&mut self.session)? })
    }

    /// Whether the target is not Quorate.
    pub fn is_foreign(&self) -> bool {
        self.is_foreign
    }

    /// Waits for all answers.
    pub fn finish(&mut self) -> Result<(), WriteError> {
        while !self.next.requests.is_empty() || !self.sent.is_empty() {
            self.send()?;
            while let Some(batch) = self.sent.pop_front() {
                self.settle(&batch)?;
            }
        }
        for (key, commands, code) in std::mem::take(&mut self.oversized) {
            // A byzantine space's charter may forbid a rename.
            let write =
                if code == ErrorCode::Oom { parts::restore_atomically } else { parts::restore };
            match write(&mut self.session, &key, &commands, self.replace)? {
                None => self.report.take_parts(&commands),
                Some(error) if is_there(&error) && self.keep => {}
                Some(error) => self.report.leave(reason(&error), &key, self.database),
            }
        }
        Ok(())
    }

    /// Writes a key from its `DUMP` payload.
    pub fn restore(
        &mut self,
        database: u64,
        name: &[u8],
        expiry: Millis,
        payload: &[u8],
    ) -> Result<(), WriteError> {
        self.select(database)?;
        if !self.has_database {
            self.report.leave(NO_DATABASE, name, database);
            return Ok(());
        }
        let expiry = expiry.to_string();
        let mut words = vec![b"RESTORE", name, expiry.as_bytes(), payload, b"ABSTTL"];
        words.extend(self.replace.then_some(&b"REPLACE"[..]));
        write_request(&mut self.next.bytes, &words);
        self.push(Some(name.to_vec()), false)
    }

    fn select(&mut self, database: u64) -> Result<(), WriteError> {
        if self.database == database {
            return Ok(());
        }
        self.finish()?;
        let mut request = Vec::new();
        write_request(&mut request, &["SELECT", &database.to_string()]);
        self.session.send(&request)?;
        self.has_database = self.session.receive()?.is_ok();
        self.database = database;
        Ok(())
    }

    /// Returns the code of the libraries that the node had before the import.
    fn libraries(&mut self) -> Result<&[String], WriteError> {
        if self.libraries.is_none() {
            self.finish()?;
            let mut request = Vec::new();
            write_request(&mut request, &["FUNCTION", "LIST", "WITHCODE"]);
            self.session.send(&request)?;
            // Without permission to list them, rely on FUNCTION LOAD to report duplicates.
            let Ok(Value::Array(found)) = self.session.receive()? else { return Ok(&[]) };
            let code = |library: &Value| Some(library["library_code"].as_str()?.to_owned());
            self.libraries = Some(found.iter().filter_map(code).collect());
        }
        Ok(self.libraries.as_deref().unwrap_or_default())
    }

    /// Records the request just appended to the batch, and sends the batch if it is full.
    fn push(&mut self, key: Option<Vec<u8>>, is_repeated: bool) -> Result<(), WriteError> {
        let start = self.next.requests.last().map_or(0, |it| it.end);
        if let Some(key) = key.as_ref().filter(|_| self.splits)
            && let Some(commands) = parts::split_large(&self.next.bytes[start..])
        {
            let request = self.next.bytes.split_off(start);
            self.finish()?;
            if parts::try_replace(&mut self.session, key, &commands)? {
                self.report.take_parts(&commands);
                return Ok(());
            }
            self.next.bytes = request;
        }
        let end = self.next.bytes.len();
        self.next.requests.push(Request { end, key, is_repeated });
        if end < BATCH_BYTES && self.next.requests.len() < BATCH_REQUESTS {
            return Ok(());
        }
        self.send()?;
        // Keep one batch in flight while reading earlier replies.
        while self.sent.len() > 1 || self.unanswered_bytes() > UNANSWERED_BYTES_MAX {
            let Some(batch) = self.sent.pop_front() else { break };
            self.settle(&batch)?;
        }
        if self.oversized.is_empty() { Ok(()) } else { self.finish() }
    }

    fn unanswered_bytes(&self) -> usize {
        self.sent.iter().map(|batch| batch.bytes.len()).sum()
    }

    fn send(&mut self) -> Result<(), WriteError> {
        if !self.next.requests.is_empty() {
            self.session.send(&self.next.bytes)?;
            self.sent.push_back(std::mem::take(&mut self.next));
        }
        Ok(())
    }

    /// Reads a batch's replies and queues retries in the next batch.
    fn settle(&mut self, batch: &Batch) -> Result<(), WriteError> {
        let (mut from, mut repeats) = (0, false);
        for request in &batch.requests {
            let bytes = &batch.bytes[from..request.end];
            from = request.end;
            let Err(error) = self.session.receive()? else {
                self.took(request);
                continue;
            };
            let code = error.code();
            if code.is_transient() || ErrorKind::of(&*error) == Some(ErrorKind::MemoryInUse) {
                let since = *self.repeating.get_or_insert_with(Instant::now);
                if since.elapsed() > REPEAT_TIMEOUT {
                    return Err(WriteError::StillFailing(error));
                }
                repeats = true;
                let is_repeated = request.is_repeated || code == ErrorCode::Unknown;
                self.next.bytes.extend_from_slice(bytes);
                let end = self.next.bytes.len();
                let key = request.key.clone();
                self.next.requests.push(Request { end, key, is_repeated });
            } else if is_fatal(&error) && !parts::may_help(&error) {
                return Err(WriteError::Rejected(error));
            } else if let Some(key) = request.key.as_ref().filter(|_| parts::may_help(&error))
                && let Some(commands) = parts::split(bytes)
            {
                self.oversized.push((key.clone(), commands, code));
            } else if is_there(&error) && request.is_repeated {
                self.took(request);
            } else if !(is_there(&error) && self.keep) {
                let name = request.key.as_deref().unwrap_or(b"a function library");
                self.report.leave(reason(&error), name, self.database);
            }
        }
        if repeats {
            std::thread::sleep(REPEAT_PAUSE);
        } else {
            self.repeating = None;
        }
        Ok(())
    }

    fn took(&mut self, request: &Request) {
        let counter =
            if request.key.is_some() { &mut self.report.taken } else { &mut self.report.libraries };
        *counter += 1;
    }

    fn write_key(&mut self, database: u64, key: &Key<'_>) -> Result<(), WriteError> {
        self.select(database)?;
        if !self.has_database {
            self.report.leave(NO_DATABASE, key.name, database);
            return Ok(());
        }
        let Key { name, expiry, idle_seconds, value } = key;
        put_restore(&mut self.next.bytes, name, *expiry, *idle_seconds, value, self.replace);
        self.push(Some(key.name.to_vec()), false)
    }

    fn write_library(&mut self, code: &[u8]) -> Result<(), WriteError> {
        if !self.replace && self.libraries()?.iter().any(|there| there.as_bytes() == code) {
            self.report.libraries += 1;
            return Ok(());
        }
        let replace: &[&[u8]] = if self.replace { &[b"REPLACE"] } else { &[] };
        let words = [&[b"FUNCTION" as &[u8], b"LOAD"], replace, &[code]].concat();
        write_request(&mut self.next.bytes, &words);
        self.push(None, false)
    }
}

impl Sink for Writer<'_> {
    fn key(&mut self, database: u64, key: &Key<'_>) -> Result<(), ImportError> {
        Ok(self.write_key(database, key)?)
    }

    fn library(&mut self, code: &[u8]) -> Result<(), ImportError> {
        Ok(self.write_library(code)?)
    }

    fn report(&mut self) -> &mut Report {
        self.report
    }
}

/// Whether the next key would get the same error.
fn is_fatal(error: &str) -> bool {
    use ErrorCode::{Misconf, NoAuth, NoPerm, Oom, ReadOnly, Residency};
    matches!(ErrorCode::of(error), Misconf | NoPerm | NoAuth | Oom | ReadOnly | Residency)
        || ErrorKind::of(error) == Some(ErrorKind::ReplicaRefusesWrites)
}

/// Whether an error says that the key or the library exists.
fn is_there(error: &str) -> bool {
    ErrorCode::of(error) == ErrorCode::BusyKey
        || ErrorKind::of(error) == Some(ErrorKind::AlreadyExists)
}

/// Converts an error reply to a reason for the report.
pub(super) fn reason(error: &str) -> &str {
    if is_there(error) {
        return "already exists (--replace overwrites)";
    } else if ErrorKind::of(error) == Some(ErrorKind::NeedsAgreement) {
        return "in an eventual space, where another replica may have it (--replace writes it)";
    } else if ErrorKind::of(error) == Some(ErrorKind::TooLargeForMemory) {
        return "too large for the node's memory limit";
    } else if ErrorKind::of(error) == Some(ErrorKind::NeedsOrder) {
        return "a stream, which eventual spaces do not support";
    }
    let what = error.strip_prefix("ERR Bad data format: ").unwrap_or(error);
    what.split_once(" (RDB type").map_or(what, |(what, _)| what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_those_that_the_file_would_give() {
        let error =
            "ERR Bad data format: an array (RDB type 28, version 14) cannot be restored here";
        assert_eq!(reason(error), "an array");
        assert_eq!(reason("ERR something else"), "ERR something else");
        assert!(reason("BUSYKEY Target key name already exists.").contains("--replace"));
        assert!(reason("EVENTUAL This RESTORE needs copies that agree, and").contains("--replace"));
        assert!(is_there("ERR Library 'lib' already exists"));
    }
}
