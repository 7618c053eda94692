//! The same power failure hits a gateway, the only replica, and the leader of three replicas.

use super::bench::{Bench, Pace, Spaces};
use super::calls::Client;
use super::outage::{EVERY_US, Outage, WRITE};
use super::report::{Check, Report, Run, row};
use super::settings::{Roles, Settings};
use super::words::{count, nodes, span};
use super::{Error, Experiment, leaders};
use crate::manual::Setup;
use crate::queue::{MILLISECOND, SECOND};

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "stateless",
    title: "Stateless and stateful: which node is easy to lose?",
    watch: "A stateless node keeps no data between requests, so any other node can take its \
         place. A stateful node can be replaced only by one that has the same data. Alice writes \
         through a gateway, a stateless node that forwards her commands. In three runs, the power \
         fails at the gateway, at the only replica, and at the leader of three replicas. Watch \
         what has to happen before she is served again.",
    topics: &["state", "stateful", "gateway", "replica"],
    options: &["--for", "--latency", "--consensus"],
    variations: &[
        ("--for 10s", "Which of the three outages grows with the repair time?"),
        ("--latency 20ms", "What does the hop through a distant gateway cost?"),
    ],
    nodes: 4..=4,
    play,
};

/// The last node; the others may hold data.
const GATEWAY: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Victim {
    Gateway,
    OnlyReplica,
    Leader,
}

struct Outcome {
    run: Run,
    /// Whether the counter was on the failed node's disk.
    had_data: bool,
    /// Whether another node became leader.
    failed_over: bool,
    outage: Outage,
}

fn play(settings: &Settings) -> Result<Report, Error> {
    let gateway = fail(settings, Victim::Gateway)?;
    let (only, leader) = (fail(settings, Victim::OnlyReplica)?, fail(settings, Victim::Leader)?);
    let all = |name: &str, cell: &dyn Fn(&Outcome) -> String| {
        row![name, cell(&gateway), cell(&only), cell(&leader)]
    };
    let yes = |is_true| if is_true { "yes" } else { "no" }.to_owned();
    let table = vec![
        row!["the failed node", "gateway", "only replica", "leader of three"],
        all("had the data on disk", &|it| yes(it.had_data)),
        all("another leader was elected", &|it| yes(it.failed_over)),
        all("writes stalled for", &|it| span(it.outage.stalled_us)),
        all("served while it was down", &|it| it.outage.served_of_sent()),
    ];
    let checks = vec![
        Check::new(
            !gateway.had_data,
            "A gateway stores no data: its disk does not contain `orders`.",
        ),
        gateway.outage.check("Gateway"),
        only.outage.check("Only replica"),
        leader.outage.check("Leader of three"),
    ];
    let cost = format!(
        "Losing the gateway stalled writes for {}, plus the time that a real client needs to \
         notice. But the state still has to be stored on some node. Losing the only replica \
         stalled writes for {}, and nothing but its own disk could bring the data back. With three \
         replicas the stall was {}, at the price of three disks and an election.",
        span(gateway.outage.stalled_us),
        span(only.outage.stalled_us),
        span(leader.outage.stalled_us)
    );
    Ok(Report { runs: vec![gateway.run, only.run, leader.run], table: Some(table), checks, cost })
}

fn fail(settings: &Settings, victim: Victim) -> Result<Outcome, Error> {
    let (title, replicas) = match victim {
        Victim::Gateway => ("Stateless: the gateway fails", 1),
        Victim::OnlyReplica => ("Stateful: the only replica fails", 1),
        Victim::Leader => ("Stateful and replicated: the leader fails", 3),
    };
    let setup =
        Setup { replicas, gateway: Some(GATEWAY), ..settings.cluster(GATEWAY + 1, MILLISECOND) };
    let mut bench = Bench::new(setup, Spaces::Strong)?;
    let leader = bench.leader().ok_or_else(|| Error::Stopped("the shard has no leader".into()))?;
    bench.arrange(&[vec![GATEWAY], (0..GATEWAY).collect()]);

    let load = bench.load(Client::alice(GATEWAY), &[WRITE], EVERY_US, Pace::Steady);
    bench.run_for(SECOND / 2);
    bench.end_loads()?;
    let holders: Vec<_> =
        (0..=GATEWAY).filter(|node| bench.cluster.stores(*node, "orders")).collect();
    let writes = bench.calls(&[load]);
    bench.narrate(format!(
        "The gateway has forwarded {} to node {}, with a median latency of {}. A search of all \
         disks finds `orders` on {}.",
        count(writes.acknowledged(), "write"),
        leader + 1,
        writes.median(),
        nodes(&holders)
    ));

    bench.run_for(EVERY_US);
    let (down, next) = match victim {
        // Every node forwards commands, whether or not it has a replica.
        Victim::Gateway => (GATEWAY, (leader + 1) % GATEWAY),
        Victim::OnlyReplica | Victim::Leader => (leader, GATEWAY),
    };
    let outage =
        Outage::run(&mut bench, down, Client::alice(next), settings.lasts.unwrap_or(3 * SECOND))?;
    let failed_over = leaders::elected_after(&bench, 0).is_some_and(|won| won.node != leader);
    if replicas > 1 {
        leaders::narrate(&mut bench, &Roles { nodes: replicas.into(), leader: Some(leader) });
    }
    let scene = format!(
        "Alice uses node {}, a gateway (`--stateless`). The data has {}.",
        GATEWAY + 1,
        count(replicas.into(), "replica")
    );
    Ok(Outcome {
        run: bench.finish(title, scene)?,
        had_data: holders.contains(&down),
        failed_over,
        outage,
    })
}
