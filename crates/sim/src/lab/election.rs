//! Nodes lose power while a client writes, and the others elect a leader if they need one and can.

use super::bench::{Bench, Pace, Spaces};
use super::calls::Client;
use super::record::{LinkChange, Message};
use super::report::{Check, Report};
use super::settings::{Settings, Who};
use super::words::{capital, count, form, nodes, span};
use super::{Error, Experiment, leaders};
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_node::peer::MessageKind;
use std::collections::BTreeSet;
use std::ops::Range;

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "election",
    title: "Leader election in Raft: who takes over when the leader fails?",
    watch: "Consensus is the problem of making nodes agree on one order of writes although some \
         of them fail. Raft and Paxos solve it for fail-stop nodes, which may halt but never \
         lie. A leader orders all writes, and a write is committed once a quorum has it on \
         disk. When the leader crashes, its followers notice only that its heartbeats have \
         stopped. They then elect a leader for a new term. Watch how long they wait, who asks \
         for votes, and how long Alice's writes stall.",
    topics: &["raft", "consensus", "leader", "term", "heartbeat", "failover"],
    options: &["--nodes", "--cut", "--for", "--latency", "--consensus"],
    variations: &[
        ("--cut leader,follower", "What if a majority loses power?"),
        ("--nodes 5 --cut leader,follower", "Do five nodes survive the loss of two?"),
        ("--cut follower", "Do clients notice the loss of a follower?"),
    ],
    nodes: 3..=7,
    play,
};

/// Heartbeats are drawn for this long before the failure.
const HEARTBEATS_US: Micros = 150 * MILLISECOND;

fn play(settings: &Settings) -> Result<Report, Error> {
    let mut bench = Bench::new(settings.cluster(3, MILLISECOND), Spaces::Strong)?;
    let roles = bench.roles();
    let sides = roles.sides("--cut", &[settings.cut_or(&[Who::Leader]).concat()])?;
    let (down, left) = (&sides[0], &sides[1]);
    let alice = Client::alice(roles.client_node(left));
    bench.arrange(&[left.clone(), down.clone()]);

    let load = bench.load(alice, &["INCR orders"], 20 * MILLISECOND, Pace::Steady);
    let first = bench.wait_for_first(load)?;
    let way = leaders::describe_write_path(&roles, alice);
    bench.narrate_at(
        first.ended,
        format!("{}. {way} Alice keeps writing, 50 times a second.", first.story()),
    );

    bench.run_until(315 * MILLISECOND);
    narrate_heartbeats(&mut bench);
    down.iter().for_each(|node| bench.power_off(*node));
    let (failed, has_majority) = (bench.now(), roles.has_majority(left));
    let hits_leader = roles.has_leader(down);
    bench.narrate(format!(
        "{} {} power. That leaves {} of {} replicas, {}.",
        capital(&nodes(down)),
        form(down, "loses", "lose"),
        left.len(),
        roles.nodes,
        match (has_majority, hits_leader) {
            (true, true) => "a quorum without a leader",
            (true, false) => "a quorum that includes the leader",
            (false, _) => "so there is no quorum",
        }
    ));

    bench.run_for(settings.lasts.unwrap_or(2 * SECOND));
    if has_majority {
        // `--for` does not cut an election short.
        let is_served = |bench: &Bench| served_after(bench, load, failed).is_some();
        bench.wait_until("a quorum to commit a write", is_served)?;
    }
    let back = bench.now();
    let meanwhile = bench.calls(&[load]).only(|call| call.sent > failed);
    down.iter().for_each(|node| bench.start(*node));
    bench.narrate(format!(
        "{} {} again. Alice's writes since the failure: {}.",
        capital(&nodes(down)),
        form(down, "starts", "start"),
        meanwhile.tally(back)
    ));
    bench.wait_until("a write to be served", |bench| served_after(bench, load, back).is_some())?;
    narrate_catch_up(&mut bench, down)?;
    bench.end_loads()?;

    let writes = bench.calls(&[load]);
    let resumed = served_after(&bench, load, failed).expect("it was waited for");
    let pause_us = writes.longest_pause();
    if !has_majority {
        narrate_refusal(&mut bench, alice, failed..back);
    }
    narrate_campaigns(&mut bench, failed..back);
    leaders::narrate(&mut bench, &roles);
    bench.narrate_at(
        resumed,
        format!(
            "{} after the failure, Alice gets her first acknowledgement of a new write.",
            span(resumed - failed)
        ),
    );

    let mut checks =
        vec![leaders::check(&bench), writes.check_counter("orders", bench.counter(0, "orders")?)];
    let cost = if !has_majority {
        let acknowledged = meanwhile.only(|call| call.ended <= back).acknowledged();
        let text = format!("A minority acknowledges no write: it acknowledged {acknowledged}.");
        checks.push(Check::new(acknowledged == 0, text));
        format!(
            "Without a quorum, no write was acknowledged for {}. The surviving nodes cannot \
             distinguish a crash from a partition, in which the other side might still be \
             committing writes.",
            span(pause_us)
        )
    } else if let Some(won) = leaders::elected_after(&bench, failed).filter(|won| won.at <= resumed)
    {
        let noticed = first_campaign(&bench, failed).map_or(won.at, |(at, _)| at);
        format!(
            "Writes stalled for {}. It took {} to detect the failure and {} to elect a leader. \
             A shorter election timeout would detect it sooner, but would also depose more \
             leaders that are merely slow.",
            span(pause_us),
            span(noticed - failed),
            span(won.at - noticed)
        )
    } else {
        format!(
            "No election was needed, and the longest gap between replies to Alice was {}. The \
             price is paid in advance: every write goes to {} disks.",
            span(pause_us),
            roles.nodes
        )
    };
    let (title, scene) = (bench.title(), bench.scene());
    Ok(Report { runs: vec![bench.finish(&title, scene)?], table: None, checks, cost })
}

/// Returns the time of the first acknowledgement of a write sent after `at`.
fn served_after(bench: &Bench, load: usize, at: Micros) -> Option<Micros> {
    let calls = bench.record.calls.iter().filter(|call| call.load == Some(load));
    calls.filter(|call| call.sent > at && call.is_acknowledged()).map(|call| call.ended).min()
}

/// Returns the time and sender of the first pre-vote request after `since`.
fn first_campaign(bench: &Bench, since: Micros) -> Option<(Micros, usize)> {
    let mut messages = bench.record.messages.iter().filter(|it| it.at >= since);
    messages.find(|it| it.says == MessageKind::PreVote).map(|it| (it.at, it.from))
}

/// Draws and narrates the leader's latest heartbeats.
fn narrate_heartbeats(bench: &mut Bench) {
    let period = bench.now() - HEARTBEATS_US..bench.now();
    let is_beat = |it: &&Message| it.says == MessageKind::Heartbeat && period.contains(&it.at);
    let beats: Vec<_> = bench.record.messages.iter().filter(is_beat).copied().collect();
    bench.record.heartbeats = period;
    let Some(last) = beats.last() else { return };
    let text = format!(
        "Node {} has sent its followers {} in the last {}. A heartbeat or an append restarts \
         the follower's election timer.",
        last.from + 1,
        count(beats.len(), "heartbeat"),
        span(HEARTBEATS_US)
    );
    bench.narrate_at(bench.now() - 1, text);
}

/// Narrates how the client's node finds itself in a minority.
fn narrate_refusal(bench: &mut Bench, client: Client, outage: Range<Micros>) {
    let refused = bench.record.calls.iter().filter(|call| call.said() == "NOQUORUM");
    let Some(at) = refused.map(|call| call.ended).filter(|at| outage.contains(at)).min() else {
        return;
    };
    let links = bench.record.links.iter().filter(|it| it.node == client.node && it.at <= at);
    let silent: BTreeSet<_> =
        links.filter(|it| it.change == LinkChange::Down).map(|it| it.peer).collect();
    let text = format!(
        "{} after the failure, Alice gets her first `NOQUORUM`. Node {} has closed its silent \
         links to {}, and reaches too few replicas to commit a write or win an election.",
        span(at - outage.start),
        client.node + 1,
        nodes(&Vec::from_iter(silent))
    );
    bench.narrate_at(at, text);
}

fn narrate_campaigns(bench: &mut Bench, outage: Range<Micros>) {
    if let Some((at, node)) = first_campaign(bench, outage.start) {
        let (since, event, state) = match outage.contains(&at) {
            true => (outage.start, "failure", "times out waiting for a leader"),
            false => (outage.end, "restart", "can reach a peer again. It knows no leader,"),
        };
        let text = format!(
            "{} after the {event}, node {} {state} and asks whether the others would vote for \
             it. This pre-vote does not start a new term, so a node that is merely partitioned \
             cannot disrupt a working leader.",
            span(at - since),
            node + 1
        );
        bench.narrate_at(at, text);
    }
    let mut told = BTreeSet::new();
    for message in bench.record.messages.clone() {
        if let MessageKind::Vote(term) = message.says
            && told.insert((message.from, term))
        {
            let rule = match told.len() {
                1 => {
                    " Each node votes once per term, and rejects a candidate whose log is less \
                     up to date than its own."
                }
                _ => "",
            };
            let node = message.from + 1;
            bench.narrate_at(
                message.at,
                format!("Node {node} asks for votes in term {term}.{rule}"),
            );
        }
    }
}

/// Waits until the restarted replicas reach the current commit index, and narrates that.
fn narrate_catch_up(bench: &mut Bench, down: &[usize]) -> Result<(), Error> {
    let commit = |bench: &Bench, node| bench.view(node).map(|view| view.commit);
    let goal = bench.leader().and_then(|leader| commit(bench, leader)).unwrap_or(0);
    bench.wait_until("the restarted nodes to catch up", |bench| {
        down.iter().all(|node| commit(bench, *node) >= Some(goal))
    })?;
    if let Some(leader) = bench.leader() {
        bench.narrate(format!(
            "{} {} caught up to log index {goal}. Node {} is the leader.",
            capital(&nodes(down)),
            form(down, "has", "have"),
            leader + 1
        ));
    }
    Ok(())
}
