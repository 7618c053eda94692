//! Producers store a job and push its id in one pipeline. A consumer that pops the id must find the
//! job, unless storing it failed.

use super::players::{Play, Requests};
use super::wire::{Answer, command};
use super::{FinalView, Options, Tally, Violation};
use quorate_base::prng::Prng;
use quorate_resp::Value as Reply;
use std::collections::{BTreeMap, BTreeSet};

pub(super) enum Tag {
    Store(String),
    Push,
    Pop,
    Lookup(String),
}

/// The load of producers (every third client) and consumers.
#[derive(Default)]
pub(super) struct Jobs {
    options: Options,
    created: u64,
    stored: BTreeSet<String>,
    missed: BTreeSet<String>,
    /// The job that each consumer looks up next.
    popped: BTreeMap<usize, String>,
    tally: Tally,
}

impl Jobs {
    pub(super) fn new(options: Options) -> Self {
        Self { options, ..Self::default() }
    }

    fn produce(&mut self, queue: &str, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        self.created += 1;
        let job = format!("job:{}", self.created);
        let store = match prng.below(6) {
            0 => command!["HSETEX", job, "EX", 1_000_000, "FIELDS", 1, "state", "new"],
            1 => command!["MSET", format!("{job}:owner"), "producer", job, "new"],
            2 => command!["EVAL", "return redis.call('SET', KEYS[1], 'new')", 1, job],
            _ => command!["SET", job, "new"],
        };
        requests.send(&store, Tag::Store(job.clone()));
        // At the head, so that consumers take the newest job even when they fall behind.
        requests.send(&command!["LPUSH", queue, job], Tag::Push);
    }
}

impl Play for Jobs {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "jobs"
    }

    fn ask(&mut self, client: usize, _: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        let queue = format!("jobs:{}", prng.below(self.options.keys.min(2) as u64));
        if client.is_multiple_of(3) {
            for _ in 0..=prng.below(self.options.pipeline_max.min(2)) {
                self.produce(&queue, prng, requests);
            }
        } else if let Some(job) = self.popped.remove(&client) {
            requests.send(&command!["EXISTS", job], Tag::Lookup(job));
        } else {
            requests.send(&command!["BLPOP", queue, 0.2], Tag::Pop);
        }
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, _: u64) -> Result<(), String> {
        let answer = Answer::from(reply);
        self.tally.acknowledged += u64::from(matches!(answer, Answer::Executed(_)));
        match (answer, tag) {
            (Answer::Refused, _) => self.tally.refused += 1,
            (Answer::Unknown(_), _) => self.tally.unknown += 1,
            (Answer::Wrong(text), _) => return Err(format!("-{text}")),
            (Answer::Executed(_), Tag::Store(job)) => _ = self.stored.insert(job),
            (Answer::Executed(Reply::Int(_)), Tag::Push)
            | (Answer::Executed(Reply::Null), Tag::Pop) => {}
            (Answer::Executed(Reply::Array(popped)), Tag::Pop) => {
                let [_, Reply::Bulk(job)] = &popped[..] else {
                    return Err(format!("malformed BLPOP reply {popped:?}"));
                };
                self.popped.insert(client, String::from_utf8_lossy(job).into());
            }
            (Answer::Executed(Reply::Int(found)), Tag::Lookup(job)) => {
                self.tally.keys += 1;
                self.missed.extend((found == 0).then_some(job));
            }
            (Answer::Executed(reply), _) => return Err(format!("unexpected reply {reply:?}")),
        }
        let early = self.missed.intersection(&self.stored).next();
        early.map_or(Ok(()), |job| Err(format!("{job} was popped before it existed")))
    }

    fn hurries(&self, client: usize) -> bool {
        self.popped.contains_key(&client)
    }

    fn lose(&mut self, _: usize, lost: Vec<Tag>) {
        self.tally.unknown += lost.len() as u64;
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    fn finish(&mut self, _: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}
