//! Turns the calls of each stage into the table, the checks and the cost.

use super::HOME;
use crate::lab::bench::Bench;
use crate::lab::calls::{Call, Calls};
use crate::lab::report::{Check, Report, Run, Table};
use crate::lab::words::{list, span};
use crate::queue::Micros;

pub(super) const WRITES: usize = 0;
pub(super) const READS: usize = 1;
const ALICE: usize = 0;
const BOB: usize = 1;

/// The calls of one stage. Arrays are indexed by client, then by [`WRITES`] and [`READS`].
pub(super) struct Measured {
    /// The heading of its column.
    pub(super) name: String,
    pub(super) healthy: [[Call; 2]; 2],
    pub(super) cut: Micros,
    pub(super) healed: Micros,
    /// The calls sent during the partition.
    pub(super) apart: [[Calls; 2]; 2],
    /// The calls of both clients.
    pub(super) all: [Calls; 2],
    /// The client whose side has no quorum.
    pub(super) minority: usize,
    /// The counter's final value.
    pub(super) value: usize,
}

impl Measured {
    pub(super) fn narrate(&self, bench: &mut Bench) {
        let staleness = |until| match self.staleness(until) {
            0 => "No read has missed an acknowledged write.".into(),
            us => format!("The stalest read missed a write acknowledged {} before it.", span(us)),
        };
        let text = "Alice writes while Bob reads, ten times a second.";
        bench.narrate_at(self.cut - 1, format!("{text} {}", staleness(self.cut)));
        let tally = |client: usize, name| {
            let [writes, reads] = self.apart[client].each_ref().map(|it| it.tally(self.healed));
            format!("{name}'s writes: {writes}; reads: {reads}.")
        };
        let (alice, bob) = (tally(ALICE, "Alice"), tally(BOB, "Bob"));
        let text = format!("The partition ends. {alice} {bob} {}", staleness(self.healed));
        bench.narrate_at(self.healed, text);
    }

    /// Pairs each read with every write that it misses although it was acknowledged earlier.
    fn misses(&self) -> impl Iterator<Item = (&Call, &Call)> {
        let value = |call: &Call| call.said().parse::<usize>().unwrap_or(0);
        let answered = |kind: usize| self.all[kind].0.iter().filter(|call| call.is_acknowledged());
        let pairs =
            answered(READS).flat_map(move |read| answered(WRITES).map(move |it| (read, it)));
        pairs.filter(move |(read, write)| write.ended < read.sent && value(write) > value(read))
    }

    /// Returns the age of the oldest write that a read sent before `until` missed.
    fn staleness(&self, until: Micros) -> Micros {
        let misses = self.misses().filter(|(read, _)| read.sent < until);
        misses.map(|(read, write)| read.sent - write.ended).max().unwrap_or(0)
    }

    fn latency(&self, client: usize, kind: usize) -> String {
        span(self.healthy[client][kind].took())
    }

    fn served(&self, client: usize, kind: usize) -> usize {
        self.apart[client][kind].only(|call| call.ended <= self.healed).acknowledged()
    }

    fn share(&self, client: usize, kind: usize) -> String {
        format!("{} of {}", self.served(client, kind), self.apart[client][kind].len())
    }

    /// Returns how long after the cut Bob's first write was acknowledged.
    fn bob_waits(&self) -> String {
        let served = self.apart[BOB][WRITES].0.iter().filter(|call| call.is_acknowledged());
        let first = served.map(|call| call.ended).min().filter(|at| *at <= self.healed);
        first.map_or_else(|| "until healed".into(), |at| span(at - self.cut))
    }
}

pub(super) fn report(runs: Vec<Run>, stages: &[Measured], bound: Micros) -> Report {
    Report {
        runs,
        table: Some(table(stages)),
        checks: checks(stages, bound),
        cost: cost(stages, bound),
    }
}

fn table(stages: &[Measured]) -> Table {
    let row = |name: &str, cell: fn(&Measured) -> String| {
        std::iter::once(name.to_owned()).chain(stages.iter().map(cell)).collect()
    };
    vec![
        row("", |it| it.name.clone()),
        row("Alice writes", |it| it.latency(ALICE, WRITES)),
        row("Alice reads", |it| it.latency(ALICE, READS)),
        row("Bob writes", |it| it.latency(BOB, WRITES)),
        row("Bob reads", |it| it.latency(BOB, READS)),
        row("stalest read", |it| span(it.staleness(it.cut))),
        row("partition: Alice's writes served", |it| it.share(ALICE, WRITES)),
        row("partition: Bob's writes served", |it| it.share(BOB, WRITES)),
        row("partition: Bob's reads served", |it| it.share(BOB, READS)),
        row("partition: Bob waits to write", Measured::bob_waits),
        row("partition: stalest read", |it| span(it.staleness(it.healed))),
    ]
}

fn checks(stages: &[Measured], bound: Micros) -> Vec<Check> {
    let (bounded, exact) = stages.split_last().expect("there are stages");
    let reads: usize = exact.iter().map(|it| it.all[READS].acknowledged()).sum();
    let missed = exact.iter().flat_map(Measured::misses).count();
    let stalest = bounded.staleness(Micros::MAX);
    let own = bounded.misses().filter(|(read, write)| read.client == write.client).count();
    let wrongly: usize = stages.iter().map(|it| it.served(it.minority, WRITES)).sum();
    let each = |number: fn(&Measured) -> usize| list(stages.iter().map(number));
    vec![
        Check::new(
            missed == 0,
            format!(
                "Without a bound, reads miss no acknowledged write: {reads} reads missed {missed}."
            ),
        ),
        Check::new(
            stalest <= bound,
            format!(
                "No read is staler than the bound of {}: the stalest was {}.",
                span(bound),
                span(stalest)
            ),
        ),
        Check::new(
            own == 0,
            format!("With a bound, clients still read their own writes: they missed {own}."),
        ),
        Check::new(
            wrongly == 0,
            format!("A side without a quorum acknowledges no write: it acknowledged {wrongly}."),
        ),
        Check::new(
            stages.iter().all(|it| it.all[WRITES].add_up_to(it.value)),
            format!(
                "No write is lost or duplicated: with {} increments acknowledged ({} in doubt), \
                 `n` is {}.",
                each(|it| it.all[WRITES].acknowledged()),
                each(|it| it.all[WRITES].in_doubt()),
                each(|it| it.value)
            ),
        ),
    ]
}

fn cost(stages: &[Measured], bound: Micros) -> String {
    let [defaults, leaders, voters, stale] = stages else { unreachable!("there are four stages") };
    let change = |before: &Measured, after: &Measured, client, kind| {
        format!("from {} to {}", before.latency(client, kind), after.latency(client, kind))
    };
    let of_leaders = format!(
        "`--leaders` took Alice's writes {}, and Bob's {}. Without `{HOME}`, Bob waited {} to \
         write; with the defaults, {}.",
        change(defaults, leaders, ALICE, WRITES),
        change(defaults, leaders, BOB, WRITES),
        leaders.bob_waits(),
        defaults.bob_waits()
    );
    let of_voters = format!(
        "`--voters` took Alice's writes {}, and her reads, which a majority confirms too, {}. But \
         the space now depends on one region: without it, Bob was served {} writes, and if it is \
         destroyed, the readers may lack the last writes.",
        change(leaders, voters, ALICE, WRITES),
        change(leaders, voters, ALICE, READS),
        voters.share(BOB, WRITES)
    );
    let reads = change(voters, stale, BOB, READS);
    let of_stale = match stale.staleness(stale.healed) {
        0 => format!(
            "`--stale` took Bob's reads {reads}, and none was stale: a replica cannot use a \
             confirmation that is older than {} when it arrives.",
            span(bound)
        ),
        us => format!(
            "`--stale` took Bob's reads {reads}, but they were up to {} stale on a healthy \
             network and {} in the partition, against a bound of {}.",
            span(stale.staleness(stale.cut)),
            span(us),
            span(bound)
        ),
    };
    format!("{of_leaders} {of_voters} {of_stale}")
}
