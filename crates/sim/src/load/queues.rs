//! Producers that append to queues, and consumers that wait at their heads.
//!
//! Queues come in pairs, and a consumer can block on both. A pair shares a slot, except in `waits`,
//! where it usually spans two shards. Every element is unique.

use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{FinalView, Options, Tally, Violation};
use crate::check::exact::Queue;
use crate::check::{Fate, History, Operation, OperationId};
use quorate_base::prng::Prng;
use quorate_resp::{Value as Reply, write_request};

/// A pair of queues, and which of the two.
type QueueAt = (usize, usize);

pub(super) enum Tag {
    Push(OperationId),
    Pop(OperationId),
}

/// The load of producers (even clients) and consumers (odd ones).
pub(super) struct Queues {
    options: Options,
    /// The queues of a pair lie in different slots.
    cross_shard: bool,
    /// The pairs in use, and how many operations each had.
    current: Vec<(usize, u64)>,
    pairs: usize,
    elements: u64,
    pushes: History<QueueAt, u64, i64>,
    /// Pops by pair. A result names the queue and the element.
    pops: History<usize, (), Option<(usize, u64)>>,
}

impl Queues {
    /// Creates a load over [`Options::keys`] pairs at a time.
    pub(super) fn new(options: Options, cross_shard: bool) -> Self {
        Self {
            current: (0..options.keys).map(|pair| (pair, 0)).collect(),
            pairs: options.keys,
            elements: 0,
            pushes: History::default(),
            pops: History::default(),
            cross_shard,
            options,
        }
    }

    fn key(&self, (pair, side): QueueAt) -> String {
        if self.cross_shard {
            format!("queue:{pair}:{side}")
        } else {
            format!("{{queue:{pair}}}{side}")
        }
    }

    fn read_request(&self, queue: QueueAt) -> Vec<u8> {
        let mut out = Vec::new();
        let read: Command = command!["LRANGE", self.key(queue), 0, -1];
        write_request(&mut out, &read);
        out
    }

    fn draw_pair(&mut self, prng: &mut Prng) -> usize {
        let at = prng.below(self.current.len() as u64) as usize;
        if self.current[at].1 >= self.options.operations_per_key {
            self.current[at] = (self.pairs, 0);
            self.pairs += 1;
        }
        self.current[at].1 += 1;
        self.current[at].0
    }

    fn push(&mut self, client: usize, now_us: u64, prng: &mut Prng, out: &mut Requests<'_, Tag>) {
        let queue = (self.draw_pair(prng), prng.below(2) as usize);
        self.elements += 1;
        let command = command!["RPUSH", self.key(queue), self.elements];
        let operation = self.pushes.call(client, queue, self.elements, now_us);
        out.send(&command, Tag::Push(operation));
    }

    fn pop(&mut self, client: usize, now_us: u64, prng: &mut Prng, out: &mut Requests<'_, Tag>) {
        let pair = self.draw_pair(prng);
        let mut command: Command = command!["BLPOP"];
        let first = prng.below(2) as usize;
        command.push(self.key((pair, first)).into_bytes());
        if prng.below(2) == 0 {
            command.push(self.key((pair, 1 - first)).into_bytes());
        }
        let timeout_ms = 10 + prng.below(500);
        command.push(format!("0.{timeout_ms:03}").into_bytes());
        let operation = self.pops.call(client, pair, (), now_us);
        out.send(&command, Tag::Pop(operation));
    }

    fn judge_pair(&self, pair: usize, view: &FinalView, checks: &Checks) -> Result<(), Violation> {
        for side in 0..2 {
            let queue = (pair, side);
            let left = elements(&view.answer(2 * pair + side, &self.read_request(queue))?);
            let pops: Vec<Operation<u64, ()>> = checks
                .popped
                .iter()
                .filter(|(at, _)| *at == queue)
                .map(|(_, pop)| pop.clone())
                .collect();
            let pushes = checks.pushes.get(&queue).map_or(&[][..], Vec::as_slice);
            left.and_then(|left| {
                Queue { pushes, pops: &pops, unknown_pops: checks.unknown_pops[pair], left: &left }
                    .check()
            })
            .map_err(|why| Violation::new(format!("key {}: {why}", self.key(queue))))?;
        }
        Ok(())
    }
}

/// The history, arranged by queue.
struct Checks {
    pushes: std::collections::BTreeMap<QueueAt, Vec<Operation<u64, i64>>>,
    popped: Vec<(QueueAt, Operation<u64, ()>)>,
    unknown_pops: Vec<usize>,
}

impl Checks {
    fn new(load: &Queues) -> Self {
        let mut popped = Vec::new();
        let mut unknown_pops = vec![0; load.pairs];
        for (pair, pops) in load.pops.by_key() {
            for pop in pops {
                match pop.result {
                    Some(Some((side, element))) => {
                        let mut of = Operation::open(pop.client, element, pop.called, pop.call_us);
                        (of.returned, of.return_us) = (pop.returned, pop.return_us);
                        of.fate = Fate::Answered;
                        popped.push(((pair, side), of));
                    }
                    Some(None) => {}
                    None if pop.fate == Fate::Unknown => unknown_pops[pair] += 1,
                    None => {}
                }
            }
        }
        Self { pushes: load.pushes.by_key(), popped, unknown_pops }
    }
}

fn element(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Bulk(bytes) => std::str::from_utf8(bytes).ok()?.parse().ok(),
        _ => None,
    }
}

fn elements(reply: &Reply) -> Result<Vec<u64>, String> {
    let Reply::Array(replies) = reply else {
        return Err(format!("expected an array, got {reply:?}"));
    };
    replies
        .iter()
        .map(element)
        .collect::<Option<_>>()
        .ok_or(format!("malformed queue element in {reply:?}"))
}

/// Which queue of a pair gave which element.
fn popped_element(reply: &[Reply]) -> Result<(usize, u64), String> {
    let [Reply::Bulk(key), popped] = reply else {
        return Err(format!("malformed BLPOP reply {reply:?}"));
    };
    let side = match key.last() {
        Some(b'0') => 0,
        Some(b'1') => 1,
        _ => return Err(format!("unknown queue in {reply:?}")),
    };
    element(popped).map(|element| (side, element)).ok_or(format!("malformed BLPOP reply {reply:?}"))
}

impl Play for Queues {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "queues"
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
                .for_each(|_| self.push(client, now_us, prng, requests));
        } else {
            self.pop(client, now_us, prng, requests);
        }
    }

    fn hear(&mut self, _: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        match (Answer::from(reply), tag) {
            (Answer::Executed(Reply::Int(len)), Tag::Push(operation)) => {
                self.pushes.answered(operation, Some(len), now_us);
            }
            (Answer::Executed(Reply::Null), Tag::Pop(operation)) => {
                self.pops.answered(operation, Some(None), now_us);
            }
            (Answer::Executed(Reply::Array(popped)), Tag::Pop(operation)) => {
                let popped = popped_element(&popped)?;
                self.pops.answered(operation, Some(Some(popped)), now_us);
            }
            (Answer::Executed(reply), _) => return Err(format!("unexpected reply {reply:?}")),
            (Answer::Refused, Tag::Push(operation)) => self.pushes.refused(operation),
            (Answer::Refused, Tag::Pop(operation)) => self.pops.refused(operation),
            (Answer::Unknown(_), _) => {}
            (Answer::Wrong(text), _) => return Err(format!("-{text}")),
        }
        Ok(())
    }

    fn lose(&mut self, _: usize, _: Vec<Tag>) {}

    fn final_requests(&self) -> Vec<Vec<u8>> {
        (0..self.pairs)
            .flat_map(|pair| [self.read_request((pair, 0)), self.read_request((pair, 1))])
            .collect()
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        let checks = Checks::new(self);
        (0..self.pairs).try_for_each(|pair| self.judge_pair(pair, view, &checks))
    }

    fn tally(&self) -> Tally {
        Tally {
            acknowledged: self.pushes.count(Fate::Answered) + self.pops.count(Fate::Answered),
            refused: self.pushes.count(Fate::Refused) + self.pops.count(Fate::Refused),
            unknown: self.pushes.count(Fate::Unknown) + self.pops.count(Fate::Unknown),
            keys: 2 * self.pairs as u64,
            ..Tally::default()
        }
    }
}
