//! The same clients in three regions, before and after each setting that shortens their requests.
//!
//! Each stage ends with a partition, which moves leaders. So each has its own cluster, formed from
//! the same seed and given the settings of the earlier stages.

mod results;

use super::bench::{Bench, Pace, Spaces};
use super::calls::{Call, Calls, Client};
use super::report::{Report, Run};
use super::settings::Settings;
use super::words::{list, span};
use super::{Error, Experiment, leaders};
use crate::manual::{Distance, Setup, Site};
use crate::queue::{MILLISECOND, Micros, SECOND};
use results::{Measured, READS, WRITES};

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "latency",
    title: "Latency across regions: what each round trip buys",
    watch: "A strong write travels to the leader and from there to a quorum; a strong read travels \
         to the leader. Between continents, these round trips are nearly all of the latency. Three \
         settings each remove one. Alice in `eu` and Bob in `ap` measure each step, and then `eu` \
         is cut off. Watch whose requests get faster, who is still served, and how stale Bob's \
         reads are.",
    topics: &["region", "distance", "staleness"],
    options: &["--stale", "--for", "--consensus"],
    variations: &[
        ("--stale 100ms", "What if the bound is shorter than the round trip to the leader?"),
        ("--stale 10s", "What if the bound outlasts the partition?"),
    ],
    nodes: REGIONS.len()..=REGIONS.len(),
    play,
};

/// The region of each node. The first founds the cluster, so the leader starts far from Alice.
const REGIONS: [&str; 5] = ["us", HOME, HOME, HOME, "ap"];
const HOME: &str = "eu";

const ROUND_TRIPS_MS: [(&str, &str, u64); 3] =
    [(HOME, "us", 90), ("us", "ap", 150), (HOME, "ap", 230)];

/// Indexed by [`WRITES`] and [`READS`].
const COMMANDS: [&str; 2] = ["INCR n", "GET n"];

/// Long enough for the messages of one request to arrive before the next.
const QUIET_US: Micros = 250 * MILLISECOND;

/// The interval between the requests of a load.
const EVERY_US: Micros = 100 * MILLISECOND;

/// One change of the space's settings.
struct Stage {
    title: &'static str,
    /// The options of `quorate space alter`.
    options: String,
    /// What they do.
    effect: &'static str,
    is_placed: fn(&Placement) -> bool,
}

/// The nodes that hold the shard.
struct Placement {
    leader: usize,
    voters: Vec<usize>,
    readers: Vec<usize>,
}

fn stages(bound: Micros) -> [Stage; 4] {
    [
        Stage { title: "The defaults", options: String::new(), effect: "", is_placed: |_| true },
        Stage {
            title: "The leader near Alice",
            options: format!("--leaders {HOME}"),
            effect: "Alice's requests will reach the leader without leaving her region.",
            is_placed: |it| REGIONS[it.leader] == HOME,
        },
        Stage {
            title: "The quorum near the leader",
            options: format!("--voters {HOME} --readers us,ap"),
            effect: "Readers receive the log but do not vote, so no commit waits for them.",
            is_placed: |it| it.voters_at_home() == it.voters.len() && it.readers.len() == 2,
        },
        Stage {
            title: "Reads from the nearest replica",
            options: format!("--stale {}ms --stale-for all", bound / MILLISECOND),
            effect: "A replica may answer a read if the leader has confirmed its log position \
                 within that bound.",
            is_placed: |_| true,
        },
    ]
}

fn play(settings: &Settings) -> Result<Report, Error> {
    let bound = settings.stale.unwrap_or(2 * SECOND) / MILLISECOND * MILLISECOND;
    let stages = stages(bound);
    let played = (0..stages.len()).map(|nth| play_stage(settings, &stages[..nth], &stages[nth]));
    let (runs, measured): (Vec<_>, Vec<_>) = played.collect::<Result<_, _>>()?;
    Ok(results::report(runs, &measured, bound))
}

fn play_stage(
    settings: &Settings,
    earlier: &[Stage],
    stage: &Stage,
) -> Result<(Run, Measured), Error> {
    let mut bench = Bench::new(setup(settings), Spaces::Strong)?;
    let clients = [Client::alice(1), Client::bob(REGIONS.len() - 1)];
    bench.arrange(&sides());
    for stage in earlier {
        stage.apply(&mut bench)?;
    }
    bench.begin();
    let placement = stage.apply(&mut bench)?;
    bench.narrate(placement.describe());

    let healthy = [measure(&mut bench, clients[0])?, measure(&mut bench, clients[1])?];
    let (cut, healed, loads) = partition(&mut bench, clients, settings, &placement)?;
    let measured = Measured {
        name: stage.options.split_whitespace().next().unwrap_or("defaults").into(),
        healthy,
        cut,
        healed,
        apart: loads.map(|of| of.map(|load| bench.calls(&[load]).only(|call| call.sent >= cut))),
        all: COMMANDS.map(|it| Calls(bench.record.calls.clone()).only(|call| call.command == it)),
        minority: usize::from(placement.has_quorum_at_home()),
        // A write, because a read may be stale.
        value: bench.number(clients[0].node, "INCRBY n 0")?,
    };
    measured.narrate(&mut bench);
    let scene = match earlier {
        [] => format!(
            "Node 1 is in `us`, nodes 2 to 4 in `eu` and node 5 in `ap`. A round trip takes {}. \
             Alice uses node 2, and Bob node 5.",
            list(ROUND_TRIPS_MS.map(|(a, b, ms)| format!("{ms} ms from `{a}` to `{b}`")))
        ),
        _ => "A new cluster has the same nodes and clients, and the settings so far.".into(),
    };
    Ok((bench.finish(stage.title, scene)?, measured))
}

fn setup(settings: &Settings) -> Setup {
    let site = |(number, region)| Site::new(format!("node-{number}"), region);
    let distance = |(a, b, ms)| Distance::new(a, b, ms * MILLISECOND / 2);
    Setup {
        nodes: (1..).zip(REGIONS).map(site).collect(),
        distances: ROUND_TRIPS_MS.map(distance).into(),
        replicas: 3,
        ..settings.cluster(REGIONS.len(), Setup::default().local_us)
    }
}

/// Returns the nodes of Alice's region, and the others.
fn sides() -> [Vec<usize>; 2] {
    let sides: (Vec<_>, Vec<_>) = (0..REGIONS.len()).partition(|node| REGIONS[*node] == HOME);
    sides.into()
}

/// Times a client's write, then its read, on an otherwise idle cluster.
fn measure(bench: &mut Bench, client: Client) -> Result<[Call; 2], Error> {
    // A node's first read goes to the leader, whatever the bound.
    bench.peek(client.node, COMMANDS[READS])?;
    let mut time = |command| {
        bench.run_for(QUIET_US);
        let call = bench.ask(client, command)?;
        bench.narrate(format!("{}.", call.story()));
        Ok(call)
    };
    Ok([time(COMMANDS[WRITES])?, time(COMMANDS[READS])?])
}

/// Cuts off Alice's region under load. Returns when it was cut and healed, and each client's loads.
fn partition(
    bench: &mut Bench,
    [alice, bob]: [Client; 2],
    settings: &Settings,
    placement: &Placement,
) -> Result<(Micros, Micros, [[usize; 2]; 2]), Error> {
    let start = |bench: &mut Bench, client, kind: usize| {
        bench.run_for(EVERY_US / 10);
        bench.load(client, &[COMMANDS[kind]], EVERY_US, Pace::Steady)
    };
    // Bob only reads at first: replies to his own writes would keep his replica fresh.
    let (alice_writes, bob_reads) = (start(bench, alice, WRITES), start(bench, bob, READS));
    bench.run_for(SECOND);
    bench.split(&sides());
    let cut = bench.now();
    bench.narrate(format!(
        "`{HOME}` is cut off with {} of {} voters, so the quorum is on {}'s side. Both clients \
         now write and read.",
        placement.voters_at_home(),
        placement.voters.len(),
        if placement.has_quorum_at_home() { alice.name } else { bob.name }
    ));
    let loads =
        [[alice_writes, start(bench, alice, READS)], [start(bench, bob, WRITES), bob_reads]];
    let healed = cut + settings.lasts.unwrap_or(5 * SECOND);
    // Leave time for the last replies.
    bench.run_until(healed - SECOND / 2);
    bench.stop_loads();
    bench.run_until(healed);
    if let Some(won) = leaders::elected_after(bench, cut) {
        let (node, after) = (locate(won.node), span(won.at - cut));
        bench.narrate_at(won.at, format!("After {after}, node {node} is elected leader."));
    }
    bench.heal();
    bench.end_loads()?;
    Ok((cut, healed, loads))
}

/// A node's number and region.
fn locate(node: usize) -> String {
    format!("{} (`{}`)", node + 1, REGIONS[node])
}

impl Stage {
    /// Alters the space, and waits until its replicas have moved.
    fn apply(&self, bench: &mut Bench) -> Result<Placement, Error> {
        let Self { options, effect, is_placed, .. } = self;
        if !options.is_empty() {
            let command = format!("quorate space alter default {options}");
            bench.narrate(format!("The operator runs `{command}`. {effect}"));
            bench.peek(0, &format!("QUORATE SPACE ALTER default {}", options.replace("--", "")))?;
            bench.wait_until(&format!("{options} to take effect"), |bench| {
                Placement::of(bench).is_some_and(|it| is_placed(&it))
            })?;
            bench.settle()?;
        }
        Placement::of(bench).ok_or_else(|| Error::Stopped("the shard has no leader".into()))
    }
}

impl Placement {
    fn of(bench: &Bench) -> Option<Self> {
        let leader = bench.leader()?;
        let ids = bench.view(leader)?.voters;
        let holders = (0..REGIONS.len()).filter(|node| bench.view(*node).is_some());
        let (voters, readers) =
            holders.partition(|node| ids.iter().any(|id| *id as usize == node + 1));
        Some(Self { leader, voters, readers })
    }

    fn voters_at_home(&self) -> usize {
        self.voters.iter().filter(|node| REGIONS[**node] == HOME).count()
    }

    fn has_quorum_at_home(&self) -> bool {
        2 * self.voters_at_home() > self.voters.len()
    }

    fn describe(&self) -> String {
        let all = |nodes: &[usize]| list(nodes.iter().copied().map(locate));
        let mut text =
            format!("Node {} leads. Nodes {} vote.", locate(self.leader), all(&self.voters));
        if !self.readers.is_empty() {
            text += &format!(" Nodes {} are readers.", all(&self.readers));
        }
        text
    }
}
