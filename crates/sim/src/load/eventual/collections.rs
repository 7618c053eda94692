//! Collections that outgrow memory while all replicas add and remove runs of elements. In the end each
//! length must match its elements, and each run must be present or absent as its commands demand.

use super::common::{classify, draw_recent};
use super::{PREFIX, request};
use crate::chance::ppm;
use crate::check::merged::Fate;
use crate::load::players::{Play, Requests};
use crate::load::wire::{Command, command};
use crate::load::{FinalView, Tally, Violation};
use quorate_base::Prng;
use quorate_resp::Value as Reply;
use std::collections::BTreeSet;

const RUN_ELEMENTS: usize = 6;

/// By collection: the commands that add, remove, count and list. Runs take turns among them.
const COMMANDS: [[&str; 4]; 4] = [
    ["HSET", "HDEL", "HLEN", "HKEYS"],
    ["SADD", "SREM", "SCARD", "SMEMBERS"],
    ["ZADD", "ZREM", "ZCARD", "ZRANGE"],
    // A pop needs agreement.
    ["LPUSH", "", "LLEN", "LRANGE"],
];

pub(in crate::load) enum Tag {
    Add(usize),
    Remove(usize),
}

#[derive(Debug)]
struct Run {
    added: Fate,
    /// Removals that are not known to have had no effect.
    removals: usize,
    is_removed: bool,
}

/// The runs, each added once.
#[derive(Default)]
pub(in crate::load) struct Collections {
    runs: Vec<Run>,
    tally: Tally,
}

impl Run {
    fn allows(&self, present: usize) -> bool {
        match present {
            0 => self.removals > 0 || !matches!(self.added, Fate::Acknowledged { .. }),
            RUN_ELEMENTS => !self.is_removed && self.added != Fate::Refused,
            _ => false,
        }
    }
}

impl Play for Collections {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "collections"
    }

    fn ask(&mut self, _: usize, _: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        let new = self.runs.len();
        let old = (new > 0 && ppm(prng, 450_000)).then(|| draw_recent(prng, new));
        if let Some(old) = old.filter(|old| !COMMANDS[old % COMMANDS.len()][1].is_empty()) {
            self.runs[old].removals += 1;
            requests.send(&change(old, 1), Tag::Remove(old));
        } else {
            self.runs.push(Run { added: Fate::Unknown, removals: 0, is_removed: false });
            requests.send(&change(new, 0), Tag::Add(new));
        }
    }

    fn hear(&mut self, _: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        match (tag, classify(reply, now_us, &mut self.tally)?) {
            (Tag::Add(run), (fate, _)) => self.runs[run].added = fate,
            (Tag::Remove(run), (Fate::Refused, _) | (_, Some(Reply::Int(0)))) => {
                self.runs[run].removals -= 1;
            }
            (Tag::Remove(run), (_, Some(reply))) if reply == Reply::Int(RUN_ELEMENTS as i64) => {
                self.runs[run].is_removed = true;
            }
            (_, (_, None)) => {}
            (_, (_, Some(reply))) => return Err(format!("a removal returned {reply:?}")),
        }
        Ok(())
    }

    fn lose(&mut self, _: usize, lost: Vec<Tag>) {
        self.tally.unknown += lost.len() as u64;
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        let reads = COMMANDS.iter().enumerate().flat_map(|(at, [.., count, list])| {
            let all = if list.ends_with("RANGE") {
                command![list, key(at), 0, -1]
            } else {
                command![list, key(at)]
            };
            [command![count, key(at)], all]
        });
        reads.map(|read| request(&read)).collect()
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        let fail = |why| Err(Violation::new(format!("collections: {why}")));
        let (requests, mut present) = (self.final_requests(), BTreeSet::new());
        for at in 0..COMMANDS.len() {
            let [count, all] = [2 * at, 2 * at + 1].map(|nth| view.answer(nth, &requests[nth]));
            let (count, before) = (count?, present.len());
            let Reply::Array(all) = all? else {
                return fail(format!("{} cannot be read", key(at)));
            };
            present.extend(
                all.into_iter()
                    .filter_map(|it| if let Reply::Bulk(name) = it { Some(name) } else { None }),
            );
            let found = present.len() - before;
            if count != Reply::Int(found as i64) {
                return fail(format!("{} has {found} elements, but the length {count:?}", key(at)));
            }
        }
        self.tally.keys = self.runs.len() as u64;
        for (number, run) in self.runs.iter().enumerate() {
            let found = elements(number).filter(|it| present.contains(it.as_bytes())).count();
            if !run.allows(found) {
                return fail(format!("run {number} has {found} elements; {run:?}"));
            }
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}

fn key(run: usize) -> String {
    format!("{PREFIX}{}", run % COMMANDS.len())
}

fn elements(run: usize) -> impl Iterator<Item = String> {
    (0..RUN_ELEMENTS).map(move |nth| format!("{nth}:{run}"))
}

/// Applies a column of [`COMMANDS`] to the elements of a run.
fn change(run: usize, column: usize) -> Command {
    let name = COMMANDS[run % COMMANDS.len()][column];
    let args = elements(run).flat_map(|element| match name {
        "HSET" => command![element, run],
        // Falling scores keep moving the first position.
        "ZADD" => command![format!("-{run}"), element],
        _ => command![element],
    });
    command![name, key(run)].into_iter().chain(args).collect()
}
