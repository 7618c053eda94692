//! A partial partition in which only a node with a stale log reaches a quorum, once with Raft and
//! once with Paxos elections. `crate::partial` draws the same faults at random.

use super::bench::{Bench, Pace, Spaces};
use super::calls::{Calls, Client};
use super::record::Message;
use super::report::{Check, Report, Run, row};
use super::settings::{Settings, Who};
use super::words::{count, nodes, span};
use super::{Error, Experiment, leaders};
use crate::manual::Setup;
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_log::ElectionRule;
use quorate_node::peer::MessageKind;
use std::collections::BTreeSet;

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "partial",
    title: "Partial partitions: Raft and Paxos compared",
    watch: "Raft and Paxos are consensus protocols that differ in who may become leader. In Raft, \
         nodes do not vote for a candidate with a stale log; in Paxos, a candidate fetches the \
         missing entries from its voters. That matters when a network fails partially. Here \
         all links break except those of one node, the hub, which has missed some writes. Only \
         the hub can reach a quorum. Watch the responses to the hub's vote requests in two \
         runs with the same faults. The nodes have --links direct; by default the hub would carry \
         the broken links.",
    topics: &["paxos", "partial-partition"],
    options: &["--nodes", "--cut", "--for", "--latency"],
    variations: &[
        ("--nodes 3", "Why does Raft cope when there are only three nodes?"),
        ("--for 10s", "Does Raft elect a leader if it has more time?"),
    ],
    nodes: 3..=7,
    play,
};

/// Long enough for every leader to step down.
const ALONE_US: Micros = 1_500 * MILLISECOND;

/// Paxos must elect a leader within this time: links have to come up, and it takes two terms.
const ELECTED_US: Micros = 3 * SECOND;

struct Outcome {
    run: Run,
    checks: Vec<Check>,
    /// Alice's writes during the partial partition.
    writes: Calls,
    began: Micros,
    healed: Micros,
    /// The node elected during the partition, and how long that took.
    elected: Option<(usize, Micros)>,
}

impl Outcome {
    fn served(&self) -> usize {
        self.writes.only(|call| call.ended <= self.healed).acknowledged()
    }

    fn leader(&self) -> String {
        let elected = |(node, us): (usize, _)| format!("node {}, after {}", node + 1, span(us));
        self.elected.map_or_else(|| "none".into(), elected)
    }

    fn leaderless_us(&self) -> Micros {
        self.elected.map_or(self.healed - self.began, |(_, us)| us)
    }
}

fn play(settings: &Settings) -> Result<Report, Error> {
    if settings.cut.concat().len() > 1 {
        return Err(Error::Settings("--cut takes one node in this experiment: the hub".into()));
    }
    let (raft, paxos) = (star(settings, ElectionRule::Raft)?, star(settings, ElectionRule::Paxos)?);
    let served = |it: &Outcome| format!("{} of {}", it.served(), it.writes.len());
    let table = vec![
        row!["in the partial partition", "Raft", "Paxos"],
        row!["leader", raft.leader(), paxos.leader()],
        row!["Alice's writes served", served(&raft), served(&paxos)],
    ];
    let lasted = paxos.healed - paxos.began;
    let cost = format!(
        "The hub could reach a quorum for {}. Raft had no leader for {} of that time, and Paxos \
         for {}. {}",
        span(lasted),
        span(raft.leaderless_us()),
        span(paxos.leaderless_us()),
        match (raft.elected, paxos.elected) {
            (Some(_), _) if settings.nodes == Some(3) => {
                "With three nodes, the hub and any other node form a quorum, so a node with an \
                 up-to-date log can win."
            }
            (Some(_), _) => "Raft's simpler rule was enough this time.",
            (None, Some(_)) =>
                "The price of Paxos is an election that transfers log entries and is harder to \
                 implement correctly.",
            (None, None) => "The partition healed before either protocol finished an election.",
        }
    );
    let mut checks = Vec::new();
    for (rule, outcome) in [("Raft", &raft), ("Paxos", &paxos)] {
        let named = |check: &Check| Check::new(check.kept, format!("{rule}: {}", check.text));
        checks.extend(outcome.checks.iter().map(named));
    }
    if lasted >= ELECTED_US {
        let text =
            format!("Paxos elects a leader if any node can reach a quorum: {}.", paxos.leader());
        checks.push(Check::new(paxos.elected.is_some(), text));
    }
    Ok(Report { runs: vec![raft.run, paxos.run], table: Some(table), checks, cost })
}

fn star(settings: &Settings, elections: ElectionRule) -> Result<Outcome, Error> {
    let setup = Setup { elections, ..settings.cluster(5, MILLISECOND) };
    let mut bench = Bench::new(setup, Spaces::Strong)?;
    let roles = bench.roles();
    let sides = roles.sides("--cut", &settings.cut_or(&[Who::Follower]))?;
    let hub = sides[0][0];
    let (alice, bob) = (Client::alice(hub), Client::bob(roles.client_node(&sides[1])));
    bench.arrange(&sides);

    bench.split(&sides);
    bench.narrate(format!(
        "A partition isolates node {}. Bob writes through node {}.",
        hub + 1,
        bob.node + 1
    ));
    bench.run_for(MILLISECOND);
    let early = bench.load(bob, &["INCR n"], 100 * MILLISECOND, Pace::OneAtATime);
    bench.run_for(SECOND);
    bench.wait_for_first(early)?;
    bench.end_loads()?;
    bench.run_for(100 * MILLISECOND);
    bench.cut_links("all links fail", |_, _| true);
    bench.narrate(format!(
        "Node {} has missed {}. Now all other links fail too.",
        hub + 1,
        count(bench.calls(&[early]).acknowledged(), "write")
    ));
    bench.run_for(ALONE_US);
    bench.cut_links(&format!("only links to node {} work", hub + 1), |a, b| a != hub && b != hub);
    let began = bench.now();
    bench.narrate(format!(
        "The links of node {} recover, making it the hub. It can reach all {} replicas; every \
         other node can reach only the hub. Alice writes through the hub, ten times a second.",
        hub + 1,
        roles.nodes
    ));

    bench.run_for(MILLISECOND);
    let late = bench.load(alice, &["INCR n"], 100 * MILLISECOND, Pace::Steady);
    bench.run_until(began + settings.lasts.unwrap_or(ELECTED_US));
    bench.stop_loads();
    let healed = bench.now();
    narrate_campaign(&mut bench, hub, began);
    bench.heal();
    bench.narrate(format!(
        "The network heals. Alice's writes: {}.",
        bench.calls(&[late]).tally(healed)
    ));
    bench.end_loads()?;
    let value = bench.counter(hub, "n")?;
    leaders::narrate(&mut bench, &roles);

    let checks =
        vec![bench.calls(&[early, late]).check_counter("n", value), leaders::check(&bench)];
    let elected = leaders::elected_after(&bench, began).filter(|won| won.at <= healed);
    let elected = elected.map(|won| (won.node, won.at - began));
    let rule = if elections == ElectionRule::Raft { "Raft" } else { "Paxos" };
    let (title, scene) = (format!("{rule}: {}", bench.title()), bench.scene());
    let writes = bench.calls(&[late]);
    Ok(Outcome { run: bench.finish(&title, scene)?, checks, writes, began, healed, elected })
}

/// Narrates the responses to the hub's campaign.
fn narrate_campaign(bench: &mut Bench, hub: usize, began: Micros) {
    let heard = |says: MessageKind| {
        let messages = bench.record.messages.iter().filter(|it| it.at >= began && it.to == hub);
        let mut heard =
            messages.filter(|it| it.says == says).filter_map(|it| Some((it.arrives?, it.from)));
        let (first, from) = heard.next()?;
        // The answers to one call come within a round trip of each other.
        let round: Vec<_> =
            heard.take_while(|(at, _)| *at <= first + 2 * bench.latency()).collect();
        let senders: BTreeSet<usize> = round.iter().map(|(_, from)| *from).chain([from]).collect();
        Some((round.last().map_or(first, |(at, _)| *at), nodes(&Vec::from_iter(senders))))
    };
    let (refused, helped) = (heard(MessageKind::PreVoted(false)), heard(MessageKind::NewerLog));
    let won = leaders::elected_after(bench, began).map_or(Micros::MAX, |won| won.at);
    if let Some((at, voters)) = refused.filter(|(at, _)| *at < won && helped.is_none()) {
        let text = format!(
            "The hub requests pre-votes and is rejected by {voters}, because its log is stale."
        );
        bench.narrate_at(at, text);
    }
    let is_stuck = won == Micros::MAX && bench.roles().majority() > 2;
    let is_yes =
        |it: &&Message| it.at >= began && it.from == hub && it.says == MessageKind::PreVoted(true);
    if let Some(yes) = bench.record.messages.iter().find(is_yes).filter(|_| is_stuck) {
        let text = format!(
            "Node {} campaigns, and the hub would vote for it. But it can reach no other \
             node: that is 2 votes, and it needs {}.",
            yes.to + 1,
            bench.roles().majority()
        );
        bench.narrate_at(yes.at, text);
    }
    if let Some((at, voters)) = helped {
        let text = format!(
            "The hub asks for votes. It is too far behind to win yet, but it receives the \
             missing entries from {voters}."
        );
        bench.narrate_at(at, text);
    }
}
