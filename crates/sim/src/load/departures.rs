//! Consumers that time out or leave during a blocking pop.
//!
//! Each pop has a queue of its own, and competes with the others for the locks of shared keys. Once
//! it has been answered, or its node has had time to notice the departure, the consumer pushes to
//! the queue through the same node. From then on the queue must keep its length.

use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{Exit, FinalView, Tally, Violation};
use crate::queue::{MILLISECOND, SECOND};
use quorate_base::prng::Prng;
use quorate_resp::{Value as Reply, write_request};
use std::collections::BTreeMap;

/// The time for a node's workers to learn that a connection was reset.
const RESET_MS: u64 = 100;

/// A pop that arrives together with the end of the input may take two seconds.
const HALF_CLOSE_MS: u64 = 2_000 + RESET_MS;

/// The next step of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Fill,
    Pop,
    /// The consumer has left, and lets this many milliseconds pass on its node's clock.
    Wait(u64),
    /// A push, not before `at_us`. The reply to the pop, if any, determines the resulting `len`.
    Probe {
        at_us: u64,
        len: Option<i64>,
    },
}

/// One pop, and the requests around it.
struct Round {
    queue: String,
    /// The length of the queue before the pop.
    len: i64,
    step: Step,
    sent_us: u64,
    exit: Option<Exit>,
}

#[derive(Default)]
pub(super) struct Departures {
    rounds: BTreeMap<usize, Round>,
    queues: u64,
    /// The queues whose pop has ended, with their lengths.
    settled: Vec<(String, i64)>,
    tally: Tally,
}

impl Round {
    fn draw_pop(&mut self, prng: &mut Prng) -> Command {
        let after_us = MILLISECOND << prng.below(11);
        let exit = Exit { after_us: prng.below(after_us), is_reset: prng.below(3) > 0 };
        self.exit = (prng.below(3) > 0).then_some(exit);
        let (queue, timeout) = (&self.queue, [0.001, 0.02, 0.3, 1.0][prng.below(4) as usize]);
        match prng.below(5) {
            0 => command!["BLPOP", queue, timeout],
            1 => command!["BRPOP", queue, "urgent", timeout],
            2 => command!["BLMOVE", queue, "taken", "LEFT", "LEFT", timeout],
            3 => command!["BLMPOP", timeout, 3, "critical", "urgent", queue, "LEFT"],
            _ => command!["BRPOP", "urgent", queue, timeout],
        }
    }
}

fn length_request(queue: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let read: Command = command!["LLEN", queue];
    write_request(&mut out, &read);
    out
}

impl Play for Departures {
    /// `None` for a reply that is ignored.
    type Tag = Option<Step>;

    fn name(&self) -> &'static str {
        "departures"
    }

    fn ask(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        out: &mut Requests<'_, Self::Tag>,
    ) {
        let round = self.rounds.entry(client).or_insert_with(|| {
            self.queues += 1;
            let step = if prng.below(4) == 0 { Step::Pop } else { Step::Fill };
            Round { queue: format!("queue:{}", self.queues), len: 0, step, sent_us: 0, exit: None }
        });
        (round.sent_us, round.exit) = (now_us, None);
        let command = match round.step {
            Step::Fill => command!["RPUSH", round.queue, "job"],
            Step::Pop => round.draw_pop(prng),
            Step::Wait(ms) => {
                round.exit = Some(Exit { after_us: 10 * SECOND, is_reset: true });
                // WAIT returns at once on a connection that has not written.
                out.send(&command!["SET", format!("consumer:{client}"), 1], None);
                command!["WAIT", 99, ms]
            }
            Step::Probe { at_us, .. } if now_us < at_us => return,
            Step::Probe { .. } => command!["RPUSH", round.queue, "probe"],
        };
        out.send(&command, Some(round.step));
    }

    fn hear(&mut self, client: usize, tag: Self::Tag, reply: Reply, _: u64) -> Result<(), String> {
        let answer = Answer::from(reply);
        match &answer {
            Answer::Executed(_) => self.tally.acknowledged += 1,
            Answer::Refused => self.tally.refused += 1,
            Answer::Unknown(_) => self.tally.unknown += 1,
            Answer::Wrong(text) => return Err(format!("-{text}")),
        }
        let Some(step) = tag else { return Ok(()) };
        let mut round = self.rounds.remove(&client).expect("a request belongs to a round");
        let probe = |len| Step::Probe { at_us: 0, len: Some(len) };
        round.step = match (step, answer) {
            (Step::Fill, Answer::Executed(_)) => {
                round.len = 1;
                Step::Pop
            }
            (Step::Pop, Answer::Executed(Reply::Null) | Answer::Refused) => probe(round.len + 1),
            (Step::Pop, Answer::Executed(_)) => probe(round.len),
            (Step::Wait(ms), Answer::Executed(_)) => {
                Step::Probe { at_us: round.sent_us + ms * MILLISECOND, len: None }
            }
            (Step::Probe { len, .. }, Answer::Executed(Reply::Int(found))) => {
                if len.is_some_and(|len| len != found) {
                    return Err(format!("the reply to the pop from {} was wrong", round.queue));
                }
                self.settled.push((round.queue, found));
                return Ok(());
            }
            (_, Answer::Executed(reply)) => return Err(format!("unexpected reply {reply:?}")),
            _ => return Ok(()),
        };
        self.rounds.insert(client, round);
        Ok(())
    }

    fn exit(&self, client: usize) -> Option<Exit> {
        self.rounds.get(&client)?.exit
    }

    fn keeps_node(&self, client: usize) -> bool {
        let step = self.rounds.get(&client).map(|round| round.step);
        matches!(step, Some(Step::Wait(_) | Step::Probe { len: None, .. }))
    }

    fn lose(&mut self, client: usize, lost: Vec<Self::Tag>) {
        self.tally.unknown += lost.len() as u64;
        match (lost.last(), self.rounds.get_mut(&client)) {
            (Some(Some(Step::Pop)), Some(round)) => {
                let is_reset = round.exit.is_none_or(|exit| exit.is_reset);
                round.step = Step::Wait(if is_reset { RESET_MS } else { HALF_CLOSE_MS });
            }
            (Some(_), _) => _ = self.rounds.remove(&client),
            (None, _) => {}
        }
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        self.settled.iter().map(|(queue, _)| length_request(queue)).collect()
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Self::Tag>) -> Result<(), Violation> {
        for (at, (queue, len)) in self.settled.iter().enumerate() {
            if view.answer(at, &length_request(queue))? != Reply::Int(*len) {
                let what = format!("{queue} was popped after its consumer had timed out or left");
                return Err(Violation::new(what));
            }
            self.tally.keys += 1;
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}
