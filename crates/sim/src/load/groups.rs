//! Producers that add to streams, and consumers of a group that share the entries.
//!
//! Each stream has one group. Consumers read new entries, with or without blocking, claim pending
//! ones, and acknowledge their own. Each entry holds a unique number.

use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{FinalView, Options, Tally, Violation};
use crate::check::exact::appends;
use crate::check::{Fate, History, Operation, OperationId};
use quorate_base::prng::Prng;
use quorate_resp::{Value as Reply, write_request};
use std::collections::{BTreeMap, BTreeSet};

const GROUP: &str = "g";

/// The most entries that one command asks for.
const COUNT_MAX: u64 = 5;

/// More than a stream ever has.
const ALL: usize = 1_000_000;

/// The id of an entry.
type Id = (u64, u64);

/// What a client did to a stream.
#[derive(Clone, Debug, PartialEq)]
enum Act {
    Add(u64),
    Read,
    Claim,
    Acknowledge(Id),
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq)]
enum Response {
    Added,
    Got(Vec<Id>),
    /// Whether the entry was pending.
    Acknowledged(bool),
}

pub(super) enum Tag {
    /// Creates the stream's group unless it exists.
    Create(usize),
    /// An operation on a stream. `has_group`: the group was known to exist.
    Act { operation: OperationId, stream: usize, has_group: bool },
}

/// The load of producers (even clients) and consumers (odd ones).
pub(super) struct Groups {
    options: Options,
    /// The entries that each client got and has not acknowledged.
    holds: Vec<Vec<(usize, Id)>>,
    /// The streams in use, and how many operations each had.
    current: Vec<(usize, u64)>,
    streams: usize,
    /// The streams whose group is known to exist.
    grouped: BTreeSet<usize>,
    added: u64,
    history: History<usize, Act, Response>,
}

impl Groups {
    /// A load over [`Options::keys`] streams at a time.
    pub(super) fn new(options: Options) -> Self {
        Self {
            holds: vec![Vec::new(); options.clients],
            current: (0..options.keys).map(|stream| (stream, 0)).collect(),
            streams: options.keys,
            grouped: BTreeSet::new(),
            added: 0,
            history: History::default(),
            options,
        }
    }

    fn draw_stream(&mut self, prng: &mut Prng) -> usize {
        let at = prng.below(self.current.len() as u64) as usize;
        if self.current[at].1 >= self.options.operations_per_key {
            self.current[at] = (self.streams, 0);
            self.streams += 1;
        }
        self.current[at].1 += 1;
        self.current[at].0
    }

    fn send(
        &mut self,
        client: usize,
        now_us: u64,
        (stream, act): (usize, Act),
        command: &Command,
        requests: &mut Requests<'_, Tag>,
    ) {
        let has_group = self.grouped.contains(&stream);
        if !has_group {
            let create = command!["XGROUP", "CREATE", key(stream), GROUP, "0", "MKSTREAM"];
            requests.send(&create, Tag::Create(stream));
        }
        let operation = self.history.call(client, stream, act, now_us);
        requests.send(command, Tag::Act { operation, stream, has_group });
    }

    fn produce(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        let stream = self.draw_stream(prng);
        self.added += 1;
        let command = command!["XADD", key(stream), "*", "n", self.added];
        self.send(client, now_us, (stream, Act::Add(self.added)), &command, requests);
    }

    fn consume(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        let holds = self.holds[client].len() as u64;
        if holds > 0 && prng.below(3) > 0 {
            for _ in 0..1 + prng.below(self.options.pipeline_max.min(holds)) {
                let holds = &mut self.holds[client];
                let (stream, id) = holds.swap_remove(prng.below(holds.len() as u64) as usize);
                let command = command!["XACK", key(stream), GROUP, format_id(id)];
                self.send(client, now_us, (stream, Act::Acknowledge(id)), &command, requests);
            }
            return;
        }
        let stream = self.draw_stream(prng);
        let (name, count) = (format!("c{client}"), 1 + prng.below(COUNT_MAX));
        if prng.below(6) == 0 {
            let command =
                command!["XAUTOCLAIM", key(stream), GROUP, name, 0, "0-0", "COUNT", count];
            return self.send(client, now_us, (stream, Act::Claim), &command, requests);
        }
        let mut command = command!["XREADGROUP", "GROUP", GROUP, name, "COUNT", count];
        if prng.below(3) > 0 {
            command.extend(command!["BLOCK", 10 + prng.below(500)]);
        }
        command.extend(command!["STREAMS", key(stream), ">"]);
        self.send(client, now_us, (stream, Act::Read), &command, requests);
    }

    /// Returns the final reads of a stream's entries and group.
    fn last_reads(&self, stream: usize) -> Vec<Vec<u8>> {
        let mut commands = vec![command!["XRANGE", key(stream), "-", "+"]];
        if self.grouped.contains(&stream) {
            commands.push(command!["XPENDING", key(stream), GROUP, "-", "+", ALL]);
            commands.push(command!["XINFO", "GROUPS", key(stream)]);
        }
        let encoded = commands.iter().map(|command| {
            let mut out = Vec::new();
            write_request(&mut out, command);
            out
        });
        encoded.collect()
    }
}

/// Checks a stream's history against the replies to [`Groups::last_reads`].
fn judge(operations: &[Operation<Act, Response>], replies: &[Reply]) -> Result<(), String> {
    let entries = entries(&replies[0]).ok_or("malformed XRANGE reply")?;
    let adds: Vec<_> = operations.iter().filter_map(added).collect();
    appends(&adds, &entries.iter().map(|(_, number)| *number).collect::<Vec<_>>())?;
    let [_, pending, about] = replies else { return Ok(()) };
    let pending = pending_entries(pending).ok_or("malformed XPENDING reply")?;
    let (count, last) = about_group(about).ok_or("malformed XINFO GROUPS reply")?;
    if count != pending.len() {
        return Err(format!("{count} entries are pending, but {} are listed", pending.len()));
    }
    let group = Group { operations, pending, last };
    let ids: BTreeSet<Id> = entries.iter().map(|(id, _)| *id).collect();
    if let Some(id) = group.pending.keys().find(|id| !ids.contains(*id)) {
        return Err(format!("{} is pending but not in the stream", format_id(*id)));
    }
    let mut all = ids.into_iter();
    all.try_for_each(|id| group.judge(id).map_err(|why| format!("entry {} {why}", format_id(id))))
}

/// The history and final state of a consumer group.
struct Group<'a> {
    operations: &'a [Operation<Act, Response>],
    /// The owner of each pending entry.
    pending: BTreeMap<Id, usize>,
    /// The last delivered id.
    last: Id,
}

impl Group<'_> {
    /// Checks that a delivered entry is pending or acknowledged, and was delivered as new only
    /// once.
    fn judge(&self, id: Id) -> Result<(), String> {
        let got = |o: &Operation<Act, Response>| matches!(&o.result, Some(Response::Got(ids)) if ids.contains(&id));
        let of = |act: Act| self.operations.iter().filter(move |o| o.op == act);
        let reads = of(Act::Read).filter(|o| got(o)).count();
        let is_acknowledged =
            |o: &&Operation<Act, Response>| o.result == Some(Response::Acknowledged(true));
        let acknowledged: Vec<_> = of(Act::Acknowledge(id)).filter(is_acknowledged).collect();
        let may_be = of(Act::Acknowledge(id)).any(|o| o.fate == Fate::Unknown);
        if reads > 1 || acknowledged.len() > 1 {
            return Err(format!(
                "was delivered as new {reads} times and acknowledged {} times",
                acknowledged.len()
            ));
        }
        if id > self.last {
            let is_known = reads > 0 || self.pending.contains_key(&id);
            return if is_known {
                Err("was delivered, but is after the last delivered id".into())
            } else {
                Ok(())
            };
        }
        if let Some(owner) = self.pending.get(&id) {
            let may_have = |o: &Operation<Act, Response>| {
                o.client == *owner
                    && matches!(o.op, Act::Read | Act::Claim)
                    && (got(o) || o.fate == Fate::Unknown)
            };
            return if of(Act::Acknowledge(id)).any(|o| o.fate == Fate::Answered) {
                Err("was acknowledged but is still pending".into())
            } else if !self.operations.iter().any(may_have) {
                Err(format!("is pending for c{owner}, which never read or claimed it"))
            } else {
                Ok(())
            };
        }
        let Some(acknowledged) = acknowledged.first() else {
            return if may_be {
                Ok(())
            } else {
                Err("was delivered, but is neither pending nor acknowledged".into())
            };
        };
        match of(Act::Claim).find(|o| got(o) && acknowledged.precedes(o)) {
            Some(claim) => Err(format!("was acknowledged before c{} claimed it", claim.client)),
            None => Ok(()),
        }
    }
}

/// An operation that added an entry, with its number.
fn added(operation: &Operation<Act, Response>) -> Option<Operation<u64, ()>> {
    let Act::Add(number) = operation.op else { return None };
    let Operation { client, called, call_us, returned, return_us, fate, .. } = *operation;
    Some(Operation { client, op: number, called, call_us, returned, return_us, result: None, fate })
}

fn key(stream: usize) -> String {
    format!("stream:{stream}")
}

fn format_id((ms, seq): Id) -> String {
    format!("{ms}-{seq}")
}

fn text(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::Bulk(bytes) => std::str::from_utf8(bytes).ok(),
        _ => None,
    }
}

fn id(reply: &Reply) -> Option<Id> {
    let (ms, seq) = text(reply)?.split_once('-')?;
    Some((ms.parse().ok()?, seq.parse().ok()?))
}

fn array(reply: &Reply) -> Option<&[Reply]> {
    match reply {
        Reply::Array(replies) => Some(replies),
        _ => None,
    }
}

/// Entries with their numbers.
fn entries(reply: &Reply) -> Option<Vec<(Id, u64)>> {
    let entry = |reply: &Reply| match array(reply)? {
        [id_of, fields] => match array(fields)? {
            [_, number] => Some((id(id_of)?, text(number)?.parse().ok()?)),
            _ => None,
        },
        _ => None,
    };
    array(reply)?.iter().map(entry).collect()
}

fn ids(reply: &Reply) -> Option<Vec<Id>> {
    Some(entries(reply)?.into_iter().map(|(id, _)| id).collect())
}

fn read_entries(reply: &Reply) -> Option<Vec<Id>> {
    if *reply == Reply::Null {
        return Some(Vec::new());
    }
    match array(reply)? {
        [stream] => ids(array(stream)?.get(1)?),
        _ => None,
    }
}

fn claimed_entries(reply: &Reply) -> Option<Vec<Id>> {
    ids(array(reply)?.get(1)?)
}

/// Parses the pending entries and their owners.
fn pending_entries(reply: &Reply) -> Option<BTreeMap<Id, usize>> {
    let entry = |reply: &Reply| {
        let parts = array(reply)?;
        Some((id(parts.first()?)?, text(parts.get(1)?)?.strip_prefix('c')?.parse().ok()?))
    };
    array(reply)?.iter().map(entry).collect()
}

/// Parses the pending count and the last delivered id.
fn about_group(reply: &Reply) -> Option<(usize, Id)> {
    let [group] = array(reply)? else { return None };
    let fields = array(group)?.chunks_exact(2);
    let field =
        |name| fields.clone().find(|pair| text(&pair[0]) == Some(name)).map(|pair| &pair[1]);
    let Reply::Int(pending) = field("pending")? else { return None };
    Some((usize::try_from(*pending).ok()?, id(field("last-delivered-id")?)?))
}

impl Play for Groups {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "groups"
    }

    fn ask(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        if client.is_multiple_of(2) {
            (0..1 + prng.below(self.options.pipeline_max))
                .for_each(|_| self.produce(client, now_us, prng, requests));
        } else {
            self.consume(client, now_us, prng, requests);
        }
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        let answer = Answer::from(reply);
        let (operation, stream, has_group) = match tag {
            Tag::Act { operation, stream, has_group } => (operation, stream, has_group),
            Tag::Create(stream) => {
                match answer {
                    Answer::Executed(_) => _ = self.grouped.insert(stream),
                    Answer::Wrong(why) if why.starts_with("BUSYGROUP") => {
                        self.grouped.insert(stream);
                    }
                    Answer::Wrong(text) => return Err(format!("-{text}")),
                    Answer::Refused | Answer::Unknown(_) => {}
                }
                return Ok(());
            }
        };
        let reply = match answer {
            Answer::Executed(reply) => reply,
            Answer::Refused => {
                self.history.refused(operation);
                return Ok(());
            }
            Answer::Unknown(_) => return Ok(()),
            Answer::Wrong(why) if why.starts_with("NOGROUP") && !has_group => {
                self.history.refused(operation);
                return Ok(());
            }
            Answer::Wrong(text) => return Err(format!("-{text}")),
        };
        let response = match &self.history.operation(operation).op {
            Act::Add(_) => id(&reply).map(|_| Response::Added),
            Act::Read => read_entries(&reply).map(Response::Got),
            Act::Claim => claimed_entries(&reply).map(Response::Got),
            Act::Acknowledge(_) => match reply {
                Reply::Int(count @ 0..=1) => Some(Response::Acknowledged(count == 1)),
                _ => None,
            },
        };
        let response = response.ok_or_else(|| format!("unexpected reply {reply:?}"))?;
        if let Response::Got(ids) = &response {
            self.holds[client].extend(ids.iter().map(|id| (stream, *id)));
        }
        self.history.answered(operation, Some(response), now_us);
        Ok(())
    }

    fn lose(&mut self, _: usize, _: Vec<Tag>) {}

    fn final_requests(&self) -> Vec<Vec<u8>> {
        (0..self.streams).flat_map(|stream| self.last_reads(stream)).collect()
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        let (history, mut at) = (self.history.by_key(), 0);
        for stream in 0..self.streams {
            let requests = self.last_reads(stream);
            let replies = requests.iter().zip(at..).map(|(request, at)| view.answer(at, request));
            let replies = replies.collect::<Result<Vec<_>, _>>()?;
            at += requests.len();
            let operations = history.get(&stream).map_or(&[][..], Vec::as_slice);
            judge(operations, &replies)
                .map_err(|why| Violation::new(format!("key {}: {why}", key(stream))))?;
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        Tally {
            acknowledged: self.history.count(Fate::Answered),
            refused: self.history.count(Fate::Refused),
            unknown: self.history.count(Fate::Unknown),
            keys: self.streams as u64,
            ..Tally::default()
        }
    }
}
