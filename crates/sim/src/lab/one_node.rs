//! The same load and the same power failure, on a standalone node and on a cluster.

use super::bench::{Bench, Pace, Spaces};
use super::calls::{Calls, Client};
use super::outage::{EVERY_US, Outage, WRITE};
use super::record::Disks;
use super::report::{Report, Run, row};
use super::settings::Settings;
use super::words::{count, span};
use super::{Error, Experiment, leaders};
use crate::queue::{MILLISECOND, SECOND};

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "one-node",
    title: "One node or three: what a cluster costs and what it buys",
    watch: "A cluster is worth its price only if one machine cannot meet a need: uptime, \
         capacity, distance to users, or rules on where data may be. Keeping a replica (a copy of \
         the data) on several nodes does not make writes faster. Alice runs the same load on one \
         node and on a cluster, and then her node loses power. Watch the work behind each write, \
         and how long she goes unserved.",
    topics: &["why-distribute", "single-node", "standalone", "trade-offs", "replication"],
    options: &["--nodes", "--for", "--latency", "--consensus"],
    variations: &[
        ("--nodes 7", "Do more replicas make writes faster?"),
        ("--latency 40ms", "What if the replicas are in different regions?"),
        ("--for 1s", "How much does a cluster buy if a node restarts quickly?"),
    ],
    nodes: 3..=7,
    play,
};

struct Outcome {
    run: Run,
    nodes: usize,
    /// The writes before the failure, and the syncs and frames of all nodes meanwhile.
    writes: Calls,
    syncs: usize,
    frames: usize,
    reads: Calls,
    outage: Outage,
}

impl Outcome {
    fn per_write(&self, total: usize) -> String {
        format!("{:.1}", total as f64 / self.writes.len() as f64)
    }
}

fn play(settings: &Settings) -> Result<Report, Error> {
    let one = serve(&Settings { nodes: Some(1), ..settings.clone() })?;
    let many = serve(settings)?;
    let both = |name: &str, cell: fn(&Outcome) -> String| row![name, cell(&one), cell(&many)];
    let table = vec![
        both("", |it| count(it.nodes, "node")),
        both("median write latency", |it| it.writes.median()),
        both("median read latency", |it| it.reads.median()),
        both("disk syncs per write", |it| it.per_write(it.syncs)),
        both("packets between nodes per write", |it| it.per_write(it.frames)),
        both("writes stalled for", |it| span(it.outage.stalled_us)),
        both("served while the node was down", |it| it.outage.served_of_sent()),
    ];
    let checks = vec![one.outage.check("One node"), many.outage.check("The cluster")];
    let cost = format!(
        "The cluster needed {} machines, and a write took {} instead of {}. After the failure, \
         its writes stalled for {}, compared with {} on one node. The single node also depended \
         on its only disk surviving. If you can wait for a restart, or for a restore from a \
         backup, one node is enough; `quorate plan` works that out for your needs.",
        many.nodes,
        many.writes.median(),
        one.writes.median(),
        span(many.outage.stalled_us),
        span(one.outage.stalled_us)
    );
    Ok(Report { runs: vec![one.run, many.run], table: Some(table), checks, cost })
}

fn serve(settings: &Settings) -> Result<Outcome, Error> {
    let mut bench = Bench::new(settings.cluster(3, MILLISECOND), Spaces::Strong)?;
    bench.record.disks = Disks::Notes;
    let roles = bench.roles();
    // A client at the leader is the cluster's best case.
    let (nodes, alice) = (roles.nodes, Client::alice(roles.leader.unwrap_or(0)));
    let (title, scene, way) = match nodes {
        1 => (
            "One node".into(),
            "A standalone node holds the only replica.".into(),
            "The node replies once the write is synced to its disk.".into(),
        ),
        _ => (bench.title(), bench.scene(), leaders::describe_write_path(&roles, alice)),
    };

    let load = bench.load(alice, &[WRITE], EVERY_US, Pace::Steady);
    let first = bench.wait_for_first(load)?;
    bench.narrate_at(first.ended, format!("{}. {way}", first.story()));
    bench.run_until(SECOND);
    bench.end_loads()?;
    let (writes, frames) = (bench.calls(&[load]), bench.record.frames.len());
    let syncs = bench.record.syncs.iter().filter(|sync| sync.done).count();
    bench.narrate(format!(
        "Alice's {} took {}{}.",
        count(writes.len(), "write"),
        count(syncs, "disk sync"),
        match frames {
            0 => String::new(),
            _ => format!(" and {} between nodes, including heartbeats", count(frames, "packet")),
        }
    ));

    bench.run_for(EVERY_US);
    let load = bench.load(alice, &["GET orders"], EVERY_US, Pace::OneAtATime);
    bench.run_for(SECOND);
    bench.end_loads()?;
    let reads = bench.calls(&[load]);
    bench.narrate(format!(
        "Her {} take a median of {}, and at most {}.{}",
        count(reads.len(), "read"),
        reads.median(),
        reads.slowest(),
        match nodes {
            1 => "",
            _ => " A majority confirms each read, but nothing waits for a disk.",
        }
    ));

    bench.run_for(EVERY_US);
    let next = Client::alice((alice.node + 1) % nodes);
    let outage = Outage::run(&mut bench, alice.node, next, settings.lasts.unwrap_or(5 * SECOND))?;
    leaders::narrate(&mut bench, &roles);
    let run = bench.finish(&title, scene)?;
    Ok(Outcome { run, nodes, writes, syncs, frames, reads, outage })
}
