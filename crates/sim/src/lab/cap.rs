//! One partition, and the same load on a strong and on an eventual space.

use super::bench::{Bench, EVENTUAL, Pace, Spaces};
use super::calls::{Call, Calls, Client};
use super::report::{Check, Report, row};
use super::settings::{Settings, Who};
use super::words::{count, span};
use super::{Error, Experiment, leaders};
use crate::queue::{MILLISECOND, Micros, SECOND};

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "cap",
    title: "The CAP theorem: consistency or availability in a partition",
    watch: "CAP stands for consistency (a read sees every acknowledged write), availability \
         (every running node serves requests) and partition tolerance (the network may split). \
         The theorem says that during a partition, a system must give up one of the first two. \
         Alice and Bob each increment two counters: `n` in a strong space, which uses \
         consensus, and `ev:n` in an eventual space, which uses CRDTs. Watch who is served \
         during the partition, what they read, and how long a write takes on a healthy \
         network.",
    topics: &[
        "cap-theorem",
        "consistency",
        "availability",
        "strong",
        "eventual",
        "linearizability",
    ],
    options: &["--nodes", "--cut", "--for", "--latency", "--consensus"],
    variations: &[
        ("--cut leader", "What if the partition isolates the strong space's leader?"),
        ("--cut 1 --cut 2", "What if every node is isolated?"),
        ("--latency 50ms", "What does each choice cost across an ocean?"),
    ],
    nodes: 3..=7,
    play,
};

/// The intervals between Alice's writes to a counter, and between Bob's.
const EVERY_US: [Micros; 2] = [100 * MILLISECOND, 200 * MILLISECOND];

/// One counter. Each array holds Alice's element, then Bob's.
struct Counter {
    key: String,
    loads: [usize; 2],
    /// The writes sent during the partition.
    writes: [Calls; 2],
    reads: [Call; 2],
    /// The increments that had been acknowledged when the reads were sent.
    acknowledged: usize,
    /// The final values.
    values: [usize; 2],
}

fn play(settings: &Settings) -> Result<Report, Error> {
    let mut bench = Bench::new(settings.cluster(3, 20 * MILLISECOND), Spaces::Both)?;
    let roles = bench.roles();
    let sides = roles.sides("--cut", &settings.cut_or(&[Who::Follower]))?;
    let client_sides = [&sides[0], &sides[sides.len() - 1]];
    let clients = [
        Client::alice(roles.client_node(client_sides[0])),
        Client::bob(roles.client_node(client_sides[1])),
    ];
    bench.arrange(&sides);

    let keys = ["n".to_owned(), format!("{EVENTUAL}n")];
    let whys = [
        leaders::describe_write_path(&roles, clients[0]),
        "Her node replies once the write is on its own disk, and replicates it asynchronously. \
         From now on Alice increments both counters ten times a second, and Bob five times."
            .into(),
    ];
    let mut firsts = Vec::new();
    for (key, why) in keys.iter().zip(whys) {
        let first = bench.ask(clients[0], &format!("INCR {key}"))?;
        // A replica forwards a write once it is journaled, at the same time as the reply.
        bench.run_for(MILLISECOND);
        bench.narrate(format!("{}. {why}", first.story()));
        bench.run_for(3 * bench.latency());
        firsts.push(first);
    }
    bench.run_for(MILLISECOND);
    let loads = keys.each_ref().map(|key| {
        [0, 1].map(|nth| {
            bench.load(clients[nth], &[format!("INCR {key}")], EVERY_US[nth], Pace::Steady)
        })
    });
    bench.run_for(595 * MILLISECOND);

    bench.split(&sides);
    bench.narrate(leaders::sides(&roles, &sides));
    let cut = bench.now();
    let healed = cut + settings.lasts.unwrap_or(3 * SECOND);
    let read_at = healed - 250 * MILLISECOND;
    bench.run_until(read_at);
    bench.stop_loads();
    bench.run_for(50 * MILLISECOND);
    let reads = keys.each_ref().map(|key| clients.map(|it| bench.send(it, &format!("GET {key}"))));
    bench.run_until(healed);
    bench.heal();
    let merged = wait_for_merge(&mut bench, clients, &keys[1])?;
    bench.end_loads()?;

    let mut counter = |nth: usize| -> Result<Counter, Error> {
        let key = keys[nth].clone();
        let (command, read_sent) = (format!("INCR {key}"), bench.record.calls[reads[nth][0]].sent);
        let is_earlier = |call: &Call| call.command == command && call.ended <= read_sent;
        Ok(Counter {
            acknowledged: Calls(bench.record.calls.clone()).only(is_earlier).acknowledged(),
            values: [bench.counter(clients[0].node, &key)?, bench.counter(clients[1].node, &key)?],
            writes: loads[nth].map(|load| bench.calls(&[load]).only(|call| call.sent >= cut)),
            reads: reads[nth].map(|call| bench.record.calls[call].clone()),
            loads: loads[nth],
            key,
        })
    };
    let (strong, eventual) = (counter(0)?, counter(1)?);
    let all = |counter: &Counter, first: &Call| {
        Calls([std::slice::from_ref(first), &bench.calls(&counter.loads).0].concat())
    };
    let (all_strong, all_eventual) = (all(&strong, &firsts[0]), all(&eventual, &firsts[1]));

    let (of_strong, of_eventual) =
        (strong.describe_writes(read_at), eventual.describe_writes(read_at));
    bench.narrate_at(
        read_at,
        format!("Both have kept writing during the partition. {of_strong} {of_eventual}"),
    );
    let (of_strong, of_eventual) = (strong.describe_reads(healed), eventual.describe_reads(healed));
    bench.narrate_at(
        healed - 1,
        format!("Both stop writing and read the counters. {of_strong} {of_eventual}"),
    );
    bench.narrate_at(healed, "The network heals.");
    let [alice, bob] = eventual.values;
    let text = format!(
        "The replicas have exchanged their missing increments: `{}` is {alice} for Alice and \
         {bob} for Bob.",
        eventual.key
    );
    bench.narrate_at(merged, text);
    let waited = bench.calls(&strong.loads).only(|call| call.ended > healed);
    bench.narrate(match waited.len() {
        0 => format!("`n` is {}.", strong.values[0]),
        _ => format!(
            "`n` is {}. Writes to it that were still pending when the network healed: {}.",
            strong.values[0],
            waited.tally(bench.now())
        ),
    });
    leaders::narrate(&mut bench, &roles);

    let both =
        |name: &str, cell: &dyn Fn(&Counter) -> String| row![name, cell(&strong), cell(&eventual)];
    let table = vec![
        row!["", "strong", "eventual"],
        row![
            "Alice's latency before the partition",
            span(firsts[0].took()),
            span(firsts[1].took())
        ],
        both("Alice's writes served in the partition", &|it| it.served(0, healed)),
        both("Bob's writes served in the partition", &|it| it.served(1, healed)),
        both("acknowledged before the reads", &|it| it.acknowledged.to_string()),
        both("Alice reads", &|it| it.read(0, healed)),
        both("Bob reads", &|it| it.read(1, healed)),
        both("final value", &|it| it.values[0].to_string()),
    ];
    let served = |counter: &Counter, nth: usize| counter.served_by(nth, healed);
    let in_minority = |nth: &usize| !roles.has_majority(client_sides[*nth]);
    let wrongly: usize = (0..2).filter(in_minority).map(|nth| served(&strong, nth)).sum();
    let sent = eventual.writes[0].len() + eventual.writes[1].len();
    let available = served(&eventual, 0) + served(&eventual, 1);
    let checks = vec![
        Check::new(
            wrongly == 0,
            format!(
                "A side without a quorum acknowledges no strong write: it acknowledged {wrongly}."
            ),
        ),
        Check::new(
            available == sent,
            format!("Each side acknowledges every eventual write: {available} of {sent}."),
        ),
        all_strong.check_counter(&strong.key, strong.values[0]),
        all_eventual.check_counter(&eventual.key, eventual.values[0]),
        Check::new(
            [&strong, &eventual].iter().all(|it| it.values[0] == it.values[1]),
            "After the partition Alice and Bob read the same values in both spaces.",
        ),
        Check::new(
            (0..2).all(|nth| strong.missed(nth).unwrap_or(0) == 0),
            "A strong read fails or waits, but is never stale.",
        ),
    ];
    let unserved: usize = (0..2).map(|nth| strong.writes[nth].len() - served(&strong, nth)).sum();
    let seen = eventual.reads[0].said().parse().unwrap_or(0);
    let cost = format!(
        "Choosing consistency left {} unserved during the partition, and even on a healthy \
         network a write took {} instead of {}. Choosing availability allowed stale reads: Alice \
         read {seen} when {} increments had been acknowledged.",
        count(unserved, "write"),
        span(firsts[0].took()),
        span(firsts[1].took()),
        eventual.acknowledged
    );
    let scene = format!(
        "{} Every node also holds a replica of the eventual space. Alice uses node {}, and Bob \
         node {}.",
        bench.scene(),
        clients[0].node + 1,
        clients[1].node + 1
    );
    let title = bench.title();
    Ok(Report { runs: vec![bench.finish(&title, scene)?], table: Some(table), checks, cost })
}

/// Waits until both clients' nodes have every increment, or a timeout. Returns the time.
fn wait_for_merge(bench: &mut Bench, clients: [Client; 2], key: &str) -> Result<Micros, Error> {
    let command = format!("INCR {key}");
    let written = bench.record.calls.iter().filter(|call| call.command == command).count();
    bench.peek_until(|bench| {
        Ok(bench.counter(clients[0].node, key)? == written
            && bench.counter(clients[1].node, key)? == written)
    })?;
    Ok(bench.now())
}

impl Counter {
    fn served_by(&self, nth: usize, at: Micros) -> usize {
        self.writes[nth].only(|call| call.ended <= at).acknowledged()
    }

    fn served(&self, nth: usize, at: Micros) -> String {
        format!("{} of {}", self.served_by(nth, at), self.writes[nth].len())
    }

    fn read(&self, nth: usize, at: Micros) -> String {
        let read = &self.reads[nth];
        match self.missed(nth) {
            _ if read.ended > at => "no reply yet".into(),
            None => format!("`{}`", read.said()),
            Some(0) => format!("`{}` (current)", read.said()),
            Some(missed) => format!("`{}` (stale by {missed})", read.said()),
        }
    }

    /// Counts the acknowledged increments that a read lacks; `None` if it failed.
    fn missed(&self, nth: usize) -> Option<usize> {
        Some(self.acknowledged.saturating_sub(self.reads[nth].said().parse().ok()?))
    }

    fn describe_writes(&self, at: Micros) -> String {
        let [alice, bob] = self.writes.each_ref().map(|writes| writes.tally(at));
        format!("Writes to `{}`: Alice has {alice}; Bob has {bob}.", self.key)
    }

    fn describe_reads(&self, at: Micros) -> String {
        format!("For `{}`, Alice gets {} and Bob {}.", self.key, self.read(0, at), self.read(1, at))
    }
}
