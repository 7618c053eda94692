//! The linearizability search of Wing and Gong, "Testing and verifying concurrent objects" (1993),
//! with the memoization of Lowe, "Testing for linearizability" (2017).
//!
//! A configuration is the set of operations linearized so far, and the resulting state. An
//! operation may come next if it was called before any remaining operation returned, and its
//! predecessors in its pipeline are linearized. Every operation that returned must be linearized;
//! those of unknown outcome may be.
//!
//! A read that is valid now and changes nothing is linearized at once, without alternatives: in any
//! linearization it can be moved here, and nothing later depends on it.
//!
//! Operations of unknown outcome remain candidates forever, so a plain search is exponential in
//! their number. Four rules prune it without losing a linearization:
//!
//! - **dominated**: prune a configuration if an earlier one had the same returned operations, the
//!   same state, and a subset of its unknown operations. That one had all the same continuations.
//! - **useless**: prune an unknown operation followed directly by X if X alone leads to the same
//!   state.
//! - **late**: prune an unknown operation followed directly by a returned X if the opposite order
//!   is valid and leads to the same state.
//!
//! - **alike**: take equivalent unknown operations ([`Model::alike`]) in call order, because an
//!   earlier one can replace a later one anywhere.
//!
//! *Useless* and *late* depend on the previous step, but are still sound together with *dominated*:
//! if they prune `… U X rest`, then `… X rest` or `… X U rest` is a linearization with fewer
//! returned operations after X than `X rest` has, so by induction it is found. Sets of returned
//! operations are compared by a 128-bit Zobrist hash, sets of unknown ones exactly.

use super::history::{Fate, Operation};
use quorate_base::prng::Prng;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::hash::Hash;

/// The sequential specification of one key.
pub trait Model {
    /// The state of the key.
    type State: Clone + Eq + Hash + Debug;
    /// A request.
    type Op: Clone + PartialEq + Debug;
    /// The result of a request.
    type Result: Clone + Debug;

    /// Returns the initial state.
    fn initial(&self) -> Self::State;

    /// Returns the state after `operation`, or `None` if its result is impossible in `state`. An
    /// unknown result matches any.
    fn apply(
        &self,
        state: &Self::State,
        operation: &Operation<Self::Op, Self::Result>,
    ) -> Option<Self::State>;

    /// Whether an operation is a pure read: removing it keeps any linearization valid.
    fn is_read(&self, operation: &Operation<Self::Op, Self::Result>) -> bool;

    /// Whether two operations without a result do the same in every state.
    fn alike(
        &self,
        one: &Operation<Self::Op, Self::Result>,
        other: &Operation<Self::Op, Self::Result>,
    ) -> bool {
        one.op == other.op
    }
}

/// The result of the search for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A linearization exists.
    Linearizable,
    /// No linearization exists.
    Violation(Failure),
    /// The search reached its step limit. The caller counts and reports this.
    Undecided,
}

/// Why a history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The returned operations in the longest valid prefix, and in the whole history.
    pub explained: (usize, usize),
    /// The end of that prefix, the operations that cannot follow it, and its state, one per line.
    pub what: String,
}

/// A bounded search for a linearization.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    /// The most candidate operations to try.
    pub steps_max: u64,
}

impl Default for Search {
    /// Takes a few seconds and a few hundred MiB at worst.
    fn default() -> Self {
        Self { steps_max: 2_000_000 }
    }
}

impl Search {
    /// Checks the operations on one key.
    pub fn check<M: Model>(
        &self,
        model: &M,
        operations: &[Operation<M::Op, M::Result>],
    ) -> Verdict {
        Run::new(model, operations).search(self.steps_max)
    }
}

/// The null link at either end of a chain.
const NONE: usize = usize::MAX;

/// A linked list of the calls and returns that are not yet linearized, in history order (Lowe,
/// section 3). Entry `2i` is the call of returned operation `i`, entry `2i + 1` its return.
struct Chain {
    next: Vec<usize>,
    previous: Vec<usize>,
    first: usize,
}

impl Chain {
    fn new(mut events: Vec<(u64, usize)>) -> Self {
        events.sort_unstable();
        let mut chain = Self {
            next: vec![NONE; events.len()],
            previous: vec![NONE; events.len()],
            first: NONE,
        };
        let mut last = NONE;
        for &(_, entry) in &events {
            chain.previous[entry] = last;
            match last {
                NONE => chain.first = entry,
                last => chain.next[last] = entry,
            }
            last = entry;
        }
        chain
    }

    fn take_out(&mut self, operation: usize) {
        for entry in [2 * operation, 2 * operation + 1] {
            let (previous, next) = (self.previous[entry], self.next[entry]);
            match previous {
                NONE => self.first = next,
                previous => self.next[previous] = next,
            }
            if next != NONE {
                self.previous[next] = previous;
            }
        }
    }

    /// Undoes the latest [`Chain::take_out`] that is not undone yet.
    fn put_back(&mut self, operation: usize) {
        for entry in [2 * operation + 1, 2 * operation] {
            let (previous, next) = (self.previous[entry], self.next[entry]);
            match previous {
                NONE => self.first = entry,
                previous => self.next[previous] = entry,
            }
            if next != NONE {
                self.previous[next] = entry;
            }
        }
    }
}

/// A position among the candidates for the next operation.
#[derive(Clone, Copy)]
enum Cursor {
    /// At this entry of the chain, looking for reads that are possible.
    Reads(usize),
    /// At this entry of the chain.
    Returned(usize),
    /// At this operation of unknown outcome.
    Unknown(usize),
    /// No candidates are left.
    End,
}

/// A linearized operation.
struct Step<S> {
    choice: Choice,
    /// Nothing else need be tried in its place.
    sure: bool,
    /// The state before it.
    before: S,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Choice {
    Returned(usize),
    Unknown(usize),
}

/// Sets of unknown operations, one bit each.
type UnknownSets = Vec<Box<[u64]>>;

struct Run<'a, M: Model> {
    model: &'a M,
    returned: Vec<&'a Operation<M::Op, M::Result>>,
    unknown: Vec<&'a Operation<M::Op, M::Result>>,
    /// For each returned operation, its predecessors in its pipeline.
    ahead: Vec<Vec<usize>>,
    /// Which returned operations are linearized.
    is_in: Vec<bool>,
    /// For each unknown operation, the latest one before it that is alike.
    alike: Vec<Option<usize>>,
    chain: Chain,
    marks: Vec<u128>,
    steps: Vec<Step<M::State>>,
    state: M::State,
    /// The Zobrist hash and the number of linearized returned operations.
    returned_in: (u128, usize),
    /// Which unknown operations are linearized, one bit each.
    unknown_in: Vec<u64>,
    /// For returned operations and a state, the sets of unknown operations that were tried.
    seen: HashMap<(u128, M::State), UnknownSets>,
    longest: Option<Failure>,
}

impl<'a, M: Model> Run<'a, M> {
    fn new(model: &'a M, operations: &'a [Operation<M::Op, M::Result>]) -> Self {
        let of = |fate| {
            let mut chosen: Vec<_> = operations.iter().filter(|o| o.fate == fate).collect();
            chosen.sort_by_key(|operation| operation.called);
            chosen
        };
        let (returned, unknown) = (of(Fate::Answered), of(Fate::Unknown));
        let alike = (0..unknown.len())
            .map(|i| (0..i).rev().find(|&j| model.alike(unknown[j], unknown[i])))
            .collect();
        let events = returned
            .iter()
            .enumerate()
            .flat_map(|(i, o)| [(o.called, 2 * i), (o.returned, 2 * i + 1)])
            .collect();
        let mut prng = Prng::new(returned.len() as u64);
        let marks = returned
            .iter()
            .map(|_| u128::from(prng.next_u64()) << 64 | u128::from(prng.next_u64()))
            .collect();
        Self {
            model,
            ahead: pipelined(&returned),
            is_in: vec![false; returned.len()],
            alike,
            chain: Chain::new(events),
            marks,
            steps: Vec::new(),
            state: model.initial(),
            returned_in: (0, 0),
            unknown_in: vec![0; unknown.len().div_ceil(64)],
            seen: HashMap::new(),
            longest: None,
            returned,
            unknown,
        }
    }

    fn search(mut self, steps_max: u64) -> Verdict {
        let mut cursor = Cursor::Reads(self.chain.first);
        let mut tried = 0;
        loop {
            if self.returned_in.1 == self.returned.len() {
                return Verdict::Linearizable;
            }
            if tried >= steps_max {
                return Verdict::Undecided;
            }
            tried += 1;
            if let Some(choice) = self.candidate(&mut cursor) {
                let sure = matches!(cursor, Cursor::Reads(_));
                match self.outcome(choice, sure) {
                    None => cursor = self.following(cursor, choice),
                    Some(next) => {
                        self.advance(choice, sure, next);
                        cursor = match self.is_new() {
                            true => Cursor::Reads(self.chain.first),
                            false => self.retreat().expect("a step was made"),
                        };
                    }
                }
            } else {
                self.note_stuck();
                let Some(back) = self.retreat() else {
                    let failure = self.longest.expect("a search that fails was stuck");
                    return Verdict::Violation(failure);
                };
                cursor = back;
            }
        }
    }

    /// Returns the next candidate from the cursor on: first reads, then other returned operations,
    /// then unknown ones.
    fn candidate(&self, cursor: &mut Cursor) -> Option<Choice> {
        loop {
            match *cursor {
                Cursor::Reads(entry) | Cursor::Returned(entry)
                    if entry != NONE && entry.is_multiple_of(2) =>
                {
                    let choice = Choice::Returned(entry / 2);
                    let is_behind = self.ahead[entry / 2].iter().any(|&ahead| !self.is_in[ahead]);
                    let skip = matches!(cursor, Cursor::Reads(_))
                        && !self.model.is_read(self.operation(choice));
                    if !skip && !is_behind {
                        return Some(choice);
                    }
                    *cursor = self.following(*cursor, choice);
                }
                Cursor::Reads(_) => *cursor = Cursor::Returned(self.chain.first),
                Cursor::Returned(_) => *cursor = Cursor::Unknown(0),
                Cursor::Unknown(from) => {
                    let is_in = |i: usize| self.unknown_in[i / 64] >> (i % 64) & 1 == 1;
                    let next = (from..self.unknown.len())
                        .find(|&i| !is_in(i) && self.alike[i].is_none_or(is_in))?;
                    return (self.unknown[next].called < self.first_return())
                        .then_some(Choice::Unknown(next));
                }
                Cursor::End => return None,
            }
        }
    }

    /// Returns the cursor after a rejected candidate.
    fn following(&self, cursor: Cursor, choice: Choice) -> Cursor {
        match (cursor, choice) {
            (Cursor::Reads(_), Choice::Returned(i)) => Cursor::Reads(self.chain.next[2 * i]),
            (_, Choice::Returned(i)) => Cursor::Returned(self.chain.next[2 * i]),
            (_, Choice::Unknown(i)) => Cursor::Unknown(i + 1),
        }
    }

    /// Returns the position of the earliest return that is not yet linearized.
    fn first_return(&self) -> u64 {
        let mut entry = self.chain.first;
        while entry.is_multiple_of(2) {
            entry = self.chain.next[entry];
        }
        self.returned[entry / 2].returned
    }

    fn operation(&self, choice: Choice) -> &'a Operation<M::Op, M::Result> {
        match choice {
            Choice::Returned(i) => self.returned[i],
            Choice::Unknown(i) => self.unknown[i],
        }
    }

    /// Returns the state after `choice`, unless it is invalid or pruned. A `sure` choice must not
    /// change the state.
    fn outcome(&self, choice: Choice, sure: bool) -> Option<M::State> {
        let operation = self.operation(choice);
        let next = self.model.apply(&self.state, operation)?;
        if sure && next != self.state {
            return None;
        }
        if let Some(Step { choice: last @ Choice::Unknown(_), before, .. }) = self.steps.last()
            && let Some(alone) = self.model.apply(before, operation)
        {
            let useless = alone == next;
            let late = matches!(choice, Choice::Returned(_))
                && self.model.apply(&alone, self.operation(*last)).as_ref() == Some(&next);
            if useless || late {
                return None;
            }
        }
        // An unknown operation that changes nothing is never needed.
        let idle = matches!(choice, Choice::Unknown(_)) && next == self.state;
        (!idle).then_some(next)
    }

    fn advance(&mut self, choice: Choice, sure: bool, next: M::State) {
        match choice {
            Choice::Returned(i) => {
                self.chain.take_out(i);
                self.is_in[i] = true;
                self.returned_in.0 ^= self.marks[i];
                self.returned_in.1 += 1;
            }
            Choice::Unknown(i) => self.unknown_in[i / 64] |= 1 << (i % 64),
        }
        let before = std::mem::replace(&mut self.state, next);
        self.steps.push(Step { choice, sure, before });
    }

    /// Backtracks one step and returns the cursor to resume at.
    fn retreat(&mut self) -> Option<Cursor> {
        let Step { choice, sure, before } = self.steps.pop()?;
        match choice {
            Choice::Returned(i) => {
                self.chain.put_back(i);
                self.is_in[i] = false;
                self.returned_in.0 ^= self.marks[i];
                self.returned_in.1 -= 1;
            }
            Choice::Unknown(i) => self.unknown_in[i / 64] &= !(1 << (i % 64)),
        }
        self.state = before;
        Some(if sure { Cursor::End } else { self.following(Cursor::Returned(NONE), choice) })
    }

    /// Remembers this configuration; false if it is dominated by one that was seen.
    fn is_new(&mut self) -> bool {
        let tried = self.seen.entry((self.returned_in.0, self.state.clone())).or_default();
        let here = &self.unknown_in;
        let within = |set: &[u64], of: &[u64]| set.iter().zip(of).all(|(a, b)| a & !b == 0);
        if tried.iter().any(|set| within(set, here)) {
            return false;
        }
        tried.retain(|set| !within(here, set));
        tried.push(here.clone().into_boxed_slice());
        true
    }

    /// Keeps the longest valid prefix for the report.
    fn note_stuck(&mut self) {
        const SHOWN: usize = 8;
        let explained = (self.returned_in.1, self.returned.len());
        if self.longest.as_ref().is_some_and(|longest| longest.explained >= explained) {
            return;
        }
        let mut what = String::new();
        let mut line = |head: &str, operation: &Operation<M::Op, M::Result>| {
            let Operation { client, op, call_us, return_us, result, .. } = operation;
            let end = if *return_us == u64::MAX { "-".into() } else { return_us.to_string() };
            let result = result.as_ref().map_or("?".into(), |result| format!("{result:?}"));
            what += &format!("{head} client {client} {call_us}..{end} µs: {op:?} -> {result}\n");
        };
        for step in &self.steps[self.steps.len().saturating_sub(SHOWN)..] {
            line("  explained", self.operation(step.choice));
        }
        let mut entry = self.chain.first;
        while entry.is_multiple_of(2) {
            line("  impossible next", self.returned[entry / 2]);
            entry = self.chain.next[entry];
        }
        what += &format!("  in the state {:?}", self.state);
        self.longest = Some(Failure { explained, what });
    }
}

/// Returns, for each operation, the pipeline predecessors still in flight at its call. `operations`
/// must be in call order.
fn pipelined<O, R>(operations: &[&Operation<O, R>]) -> Vec<Vec<usize>> {
    let mut open: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    let ahead = operations.iter().enumerate().map(|(i, operation)| {
        let open = open.entry(operation.client).or_default();
        open.retain(|&j| operations[j].returned > operation.called);
        let ahead = open.iter().copied().filter(|&j| operations[j].is_ahead_of(operation));
        let ahead = ahead.collect();
        open.push(i);
        ahead
    });
    ahead.collect()
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (explained, of) = self.explained;
        write!(
            f,
            "not linearizable: no order explains more than {explained} of {of} replies:\n{}",
            self.what
        )
    }
}
