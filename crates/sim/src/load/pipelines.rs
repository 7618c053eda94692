//! Concurrent clients pipeline commands, transactions and scripts over a few common keys. All replies
//! must be those of one sequential server that executes each connection in the order sent.
//!
//! Every write appends the id of its operation to a string, so that [`serial`] can check this exactly.

use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{FinalView, Options, Tally, Violation};
use crate::check::serial::{self, Operation};
use quorate_base::prng::Prng;
use quorate_resp::{Value as Reply, write_request};
use std::collections::BTreeMap;

/// The keys in use at a time, and the operations after which fresh ones replace them.
const KEYS: usize = 6;
const OPERATIONS_PER_GENERATION: usize = 120;

const ID_BYTES: usize = 6;

/// Takes its steps from `ARGV`, as pairs of a key and a value to append, which is empty for a read.
const SCRIPT: &str = "local out = {} for i = 1, #ARGV, 2 do out[#out + 1] = ARGV[i + 1] == '' \
    and redis.call('STRLEN', ARGV[i]) or redis.call('APPEND', ARGV[i], ARGV[i + 1]) end return out";

/// Comes before [`SCRIPT`]: follows a chain of keys, which each call makes longer up to 12 links.
const CHAIN: &str =
    "for n = 1, 12 do if redis.call('SETNX', 'link:' .. n, n) == 1 then break end end ";

/// Returns the lengths of the keys in `ARGV[3…]` if they are listed, and then appends to its key.
const LISTING_SCRIPT: &str = "local listed, out = {}, {} for _, key in ipairs(redis.call('KEYS', ARGV[1])) do \
    listed[key] = true end for i = 3, #ARGV do out[i - 2] = listed[ARGV[i]] and redis.call('STRLEN', ARGV[i]) \
    or 0 end out[#out + 1] = redis.call('APPEND', KEYS[1], ARGV[2]) return out";

pub(super) enum Tag {
    Operation(usize),
    /// `MULTI`, a queued command or `PUBLISH`.
    Other,
    Watch,
}

/// One access of an operation, which yields the key's length.
#[derive(Clone, Copy)]
struct Step {
    key: usize,
    appends: bool,
}

#[derive(Default)]
struct Sent {
    steps: Vec<Step>,
    operation: Operation,
    is_refused: bool,
    /// For an `EXEC` under `WATCH`, the read of its first key that followed the `WATCH`.
    watched_read: Option<usize>,
}

#[derive(Default)]
struct Client {
    /// The last acknowledged operation of the pipeline in flight.
    last: Option<usize>,
    is_watching: bool,
}

#[derive(Default)]
pub(super) struct Pipelines {
    depth_max: u64,
    sent: Vec<Sent>,
    clients: BTreeMap<usize, Client>,
    /// The longest value that a read has returned for each key.
    values: BTreeMap<usize, Vec<u8>>,
    keys: usize,
    tally: Tally,
}

/// Every third generation lies in one slot.
fn name(key: usize) -> String {
    match key / KEYS {
        generation if generation % 3 == 2 => format!("serial:{generation}:{{{generation}}}{key}"),
        generation => format!("serial:{generation}:{key}"),
    }
}

fn id_text(id: usize) -> String {
    format!("{id:0ID_BYTES$}")
}

impl Step {
    fn command(self, id: usize) -> Command {
        match self.appends {
            true => command!["APPEND", name(self.key), id_text(id)],
            false => command!["GET", name(self.key)],
        }
    }
}

impl Pipelines {
    pub(super) fn new(options: Options) -> Self {
        Self { depth_max: 2 * options.pipeline_max, ..Self::default() }
    }

    /// Draws accesses to distinct keys of the current generation.
    fn draw_steps(&mut self, prng: &mut Prng, count: u64, writes: bool) -> Vec<Step> {
        let first = self.sent.len() / OPERATIONS_PER_GENERATION * KEYS;
        self.keys = first + KEYS;
        let mut keys = Vec::from_iter(first..self.keys);
        let mut step = |_| {
            let key = keys.swap_remove(prng.below(keys.len() as u64) as usize);
            Step { key, appends: writes && prng.below(3) > 0 }
        };
        (0..count).map(&mut step).collect()
    }

    fn send(
        &mut self,
        requests: &mut Requests<'_, Tag>,
        command: &Command,
        steps: Vec<Step>,
        sent_us: u64,
    ) {
        let id = self.sent.len();
        let accesses = steps
            .iter()
            .map(|it| format!("{}{}", ["", "+"][usize::from(it.appends)], name(it.key)));
        let text =
            format!("{id} {} {}", command[0].escape_ascii(), Vec::from_iter(accesses).join(" "));
        requests.send(command, Tag::Operation(id));
        self.sent.push(Sent {
            steps,
            operation: Operation { text, sent_us, ..Operation::default() },
            ..Sent::default()
        });
    }

    fn send_exec(&mut self, requests: &mut Requests<'_, Tag>, steps: Vec<Step>, now_us: u64) {
        requests.send(&command!["MULTI"], Tag::Other);
        steps.iter().for_each(|step| requests.send(&step.command(self.sent.len()), Tag::Other));
        self.send(requests, &command!["EXEC"], steps, now_us);
    }

    fn send_any(&mut self, requests: &mut Requests<'_, Tag>, prng: &mut Prng, now_us: u64) {
        let (id, kind, count) = (self.sent.len(), prng.below(20), 2 + prng.below(3));
        let mut steps =
            self.draw_steps(prng, if kind < 9 { 1 } else { count }, !(9..12).contains(&kind));
        let names =
            |steps: &[Step]| Vec::from_iter(steps.iter().map(|step| name(step.key).into_bytes()));
        let command = match kind {
            0..9 => steps[0].command(id),
            9..12 => [command!["MGET"], names(&steps)].concat(),
            12..15 => return self.send_exec(requests, steps, now_us),
            15..18 => {
                let declared = &steps[..prng.below(count + 1) as usize];
                let value = |step: &Step| if step.appends { id_text(id) } else { String::new() };
                let arguments = steps.iter().flat_map(|step| command![name(step.key), value(step)]);
                let script = format!("{}{SCRIPT}", if id % 16 == 0 { CHAIN } else { "" });
                [command!["EVAL", script, declared.len()], names(declared), arguments.collect()]
                    .concat()
            }
            18 => return requests.send(&command!["PUBLISH", "serial", id], Tag::Other),
            _ => {
                let (own, first) = (steps[0].key, self.keys - KEYS);
                steps = (first..self.keys).map(|key| Step { key, appends: false }).collect();
                let pattern = format!("serial:{}:*", first / KEYS);
                let command = [
                    command!["EVAL", LISTING_SCRIPT, 1, name(own), pattern, id_text(id)],
                    names(&steps),
                ];
                steps.push(Step { key: own, appends: true });
                command.concat()
            }
        };
        self.send(requests, &command, steps, now_us);
    }

    /// Returns how many appends a step's reply shows.
    fn seen(&mut self, key: usize, reply: Reply) -> Result<usize, String> {
        let bytes = match reply {
            Reply::Null => 0,
            Reply::Int(bytes) => bytes as usize,
            Reply::Bulk(value) => {
                let longest = self.values.entry(key).or_default();
                if value.iter().zip(longest.iter()).any(|(one, other)| one != other) {
                    return Err(format!("{} has two histories", name(key)));
                }
                longest.extend(value.get(longest.len()..).unwrap_or_default());
                value.len()
            }
            other => return Err(format!("unexpected reply {other:?}")),
        };
        Ok(bytes / ID_BYTES)
    }

    fn on_executed(
        &mut self,
        client: usize,
        id: usize,
        reply: Reply,
        now_us: u64,
    ) -> Result<(), String> {
        let replies = if let Reply::Array(replies) = reply { replies } else { vec![reply] };
        let steps = self.sent[id].steps.clone();
        if replies.len() != steps.len() {
            return Err(format!("{} got {replies:?}", self.sent[id].operation.text));
        }
        for (step, reply) in steps.into_iter().zip(replies) {
            let seen = self.seen(step.key, reply)?;
            self.sent[id].operation.reads.push((step.key, seen));
        }
        let client = self.clients.entry(client).or_default();
        let (last, is_watching) = (client.last.replace(id), client.is_watching);
        let watched = self.sent[id].watched_read.filter(|_| is_watching);
        let watched = watched.and_then(|read| self.sent[read].operation.reads.first().copied());
        let operation = &mut self.sent[id].operation;
        (operation.answered_us, operation.follows) = (Some(now_us), last);
        match watched {
            Some(before) if operation.reads[0] != before => {
                Err(format!("{} ignored its WATCH", operation.text))
            }
            _ => Ok(()),
        }
    }

    /// Returns the operations that have appended to each key.
    fn writers(&mut self, view: &FinalView) -> Result<Vec<Vec<usize>>, Violation> {
        let mut writers = Vec::new();
        for (key, request) in self.final_requests().iter().enumerate() {
            let value = match view.answer(key, request)? {
                Reply::Bulk(value) => value,
                _ => Vec::new(),
            };
            if !value.starts_with(self.values.entry(key).or_default()) {
                return Err(Violation::new(format!("{} has lost what a read had seen", name(key))));
            }
            let id = |text| {
                std::str::from_utf8(text).ok()?.parse().ok().filter(|id| *id < self.sent.len())
            };
            let ids = value.chunks(ID_BYTES).map(id).collect::<Option<Vec<usize>>>();
            writers.push(
                ids.ok_or_else(|| {
                    Violation::new(format!("{} holds what nobody wrote", name(key)))
                })?,
            );
        }
        Ok(writers)
    }
}

impl Sent {
    /// Returns whether operation `id` has taken effect, which it must do wholly and at most once.
    fn has_executed(&self, id: usize, writers: &[Vec<usize>]) -> Result<bool, String> {
        let appended = || self.steps.iter().filter(|step| step.appends);
        let count = |step: &Step| writers[step.key].iter().filter(|writer| **writer == id).count();
        let counts = Vec::from_iter(appended().map(count));
        let has_executed = self.operation.answered_us.is_some() || counts.contains(&1);
        let mut lengths =
            self.steps.iter().zip(&self.operation.reads).filter(|(step, _)| step.appends);
        let is_misplaced =
            lengths.any(|(_, &(key, seen))| writers[key].get(seen.wrapping_sub(1)) != Some(&id));
        if has_executed && self.is_refused
            || is_misplaced
            || counts.iter().any(|it| *it != usize::from(has_executed))
        {
            let Operation { text, reads, .. } = &self.operation;
            return Err(format!(
                "{text} (refused: {}, lengths {reads:?}) appended {counts:?} times",
                self.is_refused
            ));
        }
        Ok(has_executed)
    }
}

impl Play for Pipelines {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "pipelines"
    }

    fn ask(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        self.clients.insert(client, Client::default());
        if prng.below(8) == 0 {
            let mut steps = self.draw_steps(prng, 3, true);
            steps[0].appends = false;
            requests.send(&command!["WATCH", name(steps[0].key)], Tag::Watch);
            let read = self.sent.len();
            self.send(requests, &steps[0].command(read), vec![steps[0]], now_us);
            self.send_exec(requests, steps, now_us);
            self.sent[read + 1].watched_read = Some(read);
        }
        (0..=prng.below(self.depth_max)).for_each(|_| self.send_any(requests, prng, now_us));
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        match (tag, Answer::from(reply)) {
            (_, Answer::Wrong(text)) => return Err(format!("-{text}")),
            (Tag::Watch, Answer::Executed(_)) => {
                self.clients.entry(client).or_default().is_watching = true;
            }
            (Tag::Watch | Tag::Other, _) => {}
            (Tag::Operation(id), Answer::Executed(Reply::Null))
                if self.sent[id].watched_read.is_some() =>
            {
                self.sent[id].is_refused = true;
            }
            (Tag::Operation(id), Answer::Executed(reply)) => {
                self.tally.acknowledged += 1;
                return self.on_executed(client, id, reply, now_us);
            }
            (Tag::Operation(id), Answer::Refused) => {
                self.tally.refused += 1;
                self.sent[id].is_refused = true;
            }
            (tag @ Tag::Operation(_), Answer::Unknown(_)) => self.lose(client, vec![tag]),
        }
        Ok(())
    }

    fn lose(&mut self, client: usize, lost: Vec<Tag>) {
        for tag in lost {
            let Tag::Operation(id) = tag else { continue };
            self.tally.unknown += 1;
            self.sent[id].operation.follows = self.clients.get(&client).and_then(|it| it.last);
        }
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        let request = |key| {
            let mut bytes = Vec::new();
            let read: Command = command!["GET", name(key)];
            write_request(&mut bytes, &read);
            bytes
        };
        (0..self.keys).map(request).collect()
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        let (writers, mut executed) = (self.writers(view)?, BTreeMap::new());
        for (id, sent) in self.sent.iter().enumerate() {
            if sent.has_executed(id, &writers).map_err(Violation::new)? {
                executed.insert(id, sent.operation.clone());
            }
        }
        self.tally.keys = self.keys as u64;
        serial::check(&executed, &writers).map_err(Violation::new)
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}
