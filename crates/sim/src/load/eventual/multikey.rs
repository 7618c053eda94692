//! Commands over several shards, strong and eventual: one that is refused has changed nothing, and
//! one that is acknowledged has changed every key.
//!
//! A *row* is a few keys that one `MSET` or transaction creates, and that `DEL`, `FLUSHDB` or
//! `FLUSHALL` deletes. No key is written twice, so a missing key needs a deletion that may have run.

use super::PREFIX;
use super::common::{classify, draw_recent, exists, final_strings, read_strings};
use crate::chance::{between, one, ppm};
use crate::check::merged::Fate;
use crate::load::players::{Play, Requests};
use crate::load::wire::{Command, command};
use crate::load::{FinalView, Tally, Violation};
use quorate_base::Prng;
use quorate_resp::Value as Reply;
use std::collections::BTreeMap;

const NUMBER: usize = 77;
const VALUE: &str = "77";

/// Flushes are rare, because each one that may have run excuses the loss of all earlier keys.
const FLUSH_PPM: u64 = 4_000;

/// After a refusal a flush is likely to be refused too, which is the case to check.
const FLUSH_AFTER_REFUSAL_PPM: u64 = 150_000;

pub(in crate::load) enum Tag {
    Queued,
    Create(usize),
    Delete { row: usize, nth: usize },
    Flush(usize),
    Read(usize),
}

#[derive(Debug)]
struct Row {
    keys: Vec<String>,
    sent_us: u64,
    created: Fate,
    deletions: Vec<Fate>,
    /// A connection deleted it after seeing all of it.
    is_deleted: bool,
}

/// What a reader must find of a row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Known {
    /// Every key, unless a deletion may have run.
    Created,
    Deleted,
}

#[derive(Clone, Default)]
struct Session {
    rows: BTreeMap<usize, Known>,
    was_refused: bool,
}

/// The rows, and what each connection knows of them.
pub(in crate::load) struct Multikey {
    sends_flushes: bool,
    rows: Vec<Row>,
    flushes: Vec<Fate>,
    sessions: Vec<Session>,
    tally: Tally,
}

impl Multikey {
    pub(in crate::load) fn new(clients: usize, sends_flushes: bool) -> Self {
        let (rows, flushes, tally) = Default::default();
        Self { sends_flushes, rows, flushes, sessions: vec![Session::default(); clients], tally }
    }

    fn create(&mut self, sent_us: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        let row = self.rows.len();
        let mut keys =
            Vec::from_iter((0..between(prng, 2, 3)).map(|n| format!("{PREFIX}{row}:{n}")));
        if ppm(prng, 400_000) {
            keys.insert(between(prng, 0, 2) as usize, format!("strong:{row}"));
        }
        if ppm(prng, 300_000) {
            requests.send(&command!["MULTI"], Tag::Queued);
            // The replies show a part that ran twice, out of order, or is put in the wrong place.
            for (nth, key) in keys.iter().enumerate() {
                requests.send(&command!["INCRBY", key, nth + 1], Tag::Queued);
            }
            for (nth, key) in keys.iter().enumerate() {
                requests.send(&command!["INCRBY", key, NUMBER - nth - 1], Tag::Queued);
            }
            requests.send(&command!["EXEC"], Tag::Create(row));
        } else {
            let mut mset = command!["MSET"];
            mset.extend(keys.iter().flat_map(|key| command![key, VALUE]));
            requests.send(&mset, Tag::Create(row));
        }
        let (created, deletions) = (Fate::Unknown, Vec::new());
        self.rows.push(Row { keys, sent_us, created, deletions, is_deleted: false });
    }

    fn on_row(&self, name: &str, row: usize) -> Command {
        let keys = self.rows[row].keys.iter().map(|key| key.clone().into_bytes());
        command![name].into_iter().chain(keys).collect()
    }

    /// A deletion removes only what its replica had, so it counts for rows that the session has seen.
    fn note_deleted(&mut self, client: usize, covers: impl Fn(usize) -> bool) {
        for (row, known) in self.sessions[client].rows.iter_mut().filter(|(row, _)| covers(**row)) {
            *known = Known::Deleted;
            self.rows[*row].is_deleted = true;
        }
    }

    fn check(&self, row: &Row, known: Option<Known>, values: &[Reply]) -> Result<(), String> {
        let may_follow = |fate: &Fate| match *fate {
            Fate::Refused => false,
            Fate::Unknown => true,
            Fate::Acknowledged { at_us } => at_us >= row.sent_us,
        };
        let may_be_deleted = row.deletions.iter().chain(&self.flushes).any(may_follow);
        for (key, value) in row.keys.iter().zip(values) {
            let why = match (exists(value, VALUE, row.created), known) {
                (Err(why), _) => why,
                (Ok(true), Some(Known::Deleted)) => "it exists after its deletion".into(),
                (Ok(false), Some(Known::Created)) if !may_be_deleted => {
                    "it is gone, but no deletion was executed".into()
                }
                _ => continue,
            };
            return Err(format!("{key}: {why}; {row:?}, flushes {:?}", self.flushes));
        }
        Ok(())
    }
}

impl Play for Multikey {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "multikey"
    }

    fn ask(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        let session = &self.sessions[client];
        let flush_ppm = if session.was_refused { FLUSH_AFTER_REFUSAL_PPM } else { FLUSH_PPM };
        if self.sends_flushes && ppm(prng, flush_ppm) {
            let name = one(prng, &["FLUSHDB", "FLUSHALL"]);
            requests.send(&command![name], Tag::Flush(self.flushes.len()));
            return self.flushes.push(Fate::Unknown);
        } else if self.rows.is_empty() || ppm(prng, 400_000) {
            return self.create(now_us, prng, requests);
        }
        let own = session.rows.keys().rev().nth(prng.below(8) as usize).copied();
        let row = own.filter(|_| ppm(prng, 600_000));
        let row = row.unwrap_or_else(|| draw_recent(prng, self.rows.len()));
        if ppm(prng, 300_000) {
            let (name, nth) = (one(prng, &["DEL", "UNLINK"]), self.rows[row].deletions.len());
            requests.send(&self.on_row(name, row), Tag::Delete { row, nth });
            self.rows[row].deletions.push(Fate::Unknown);
        } else {
            requests.send(&self.on_row("MGET", row), Tag::Read(row));
        }
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        let (fate, result) = match (&tag, reply) {
            (Tag::Queued, _) => return Ok(()),
            (Tag::Create(_) | Tag::Delete { .. }, Reply::Error(text))
                if text.starts_with("CROSSSLOT") =>
            {
                self.tally.refused += 1;
                (Fate::Refused, None)
            }
            (_, reply) => {
                let (fate, result) = classify(reply, now_us, &mut self.tally)?;
                self.sessions[client].was_refused = fate == Fate::Refused;
                (fate, result)
            }
        };
        match tag {
            Tag::Create(row) => self.rows[row].created = fate,
            Tag::Delete { row, nth } => self.rows[row].deletions[nth] = fate,
            Tag::Flush(nth) => self.flushes[nth] = fate,
            Tag::Queued | Tag::Read(_) => {}
        }
        match (tag, result) {
            (_, None) => {}
            (Tag::Create(row), Some(result)) if is_created(&result, self.rows[row].keys.len()) => {
                self.sessions[client].rows.insert(row, Known::Created);
            }
            (Tag::Delete { row, .. }, Some(Reply::Int(_))) => {
                self.note_deleted(client, |it| it == row);
            }
            (Tag::Flush(_), Some(result)) if result.is_simple("OK") => {
                self.note_deleted(client, |_| true);
            }
            (Tag::Read(row), Some(Reply::Array(values)))
                if values.len() == self.rows[row].keys.len() =>
            {
                self.check(
                    &self.rows[row],
                    self.sessions[client].rows.get(&row).copied(),
                    &values,
                )?;
                if !values.contains(&Reply::Null) {
                    self.sessions[client].rows.insert(row, Known::Created);
                }
            }
            (_, Some(result)) => return Err(format!("unexpected reply {result:?}")),
        }
        Ok(())
    }

    fn lose(&mut self, client: usize, _: Vec<Tag>) {
        self.sessions[client] = Session::default();
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        read_strings(self.rows.iter().flat_map(|row| row.keys.clone()))
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        let mut values = final_strings(view, &self.final_requests())?.into_iter();
        self.tally.keys = values.len() as u64;
        for row in &self.rows {
            let known = match row.created {
                _ if row.is_deleted => Some(Known::Deleted),
                Fate::Acknowledged { .. } => Some(Known::Created),
                Fate::Unknown | Fate::Refused => None,
            };
            self.check(row, known, &Vec::from_iter(values.by_ref().take(row.keys.len())))
                .map_err(|why| Violation::new(format!("multikey: final check: {why}")))?;
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}

/// Whether this is the right reply to the `MSET` or the transaction that creates this many keys.
fn is_created(reply: &Reply, keys: usize) -> bool {
    let sums = (1..=keys).chain(std::iter::repeat_n(NUMBER, keys));
    match reply {
        Reply::Array(replies) => *replies == Vec::from_iter(sums.map(|it| Reply::Int(it as i64))),
        reply => reply.is_simple("OK"),
    }
}
