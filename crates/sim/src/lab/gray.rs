//! Disks become slow while their nodes stay alive.

use super::bench::{Bench, Pace, Spaces};
use super::calls::{Calls, Client};
use super::record::{Disks, Message};
use super::report::{Check, Report, row};
use super::settings::{Settings, Who};
use super::words::{capital, count, form, nodes, span};
use super::{Error, Experiment, leaders};
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_node::ShardEventKind;
use quorate_node::peer::MessageKind;

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "gray",
    title: "Gray failure: a node that is alive but too slow to be useful",
    watch: "A node with a failing disk is worse than a dead one: it keeps sending heartbeats, \
         so no election timeout fires. Some sources call this a Byzantine failure, although the \
         node never lies. Quorate's nodes monitor their own disks, and a leader \
         whose sync takes half a second transfers its leadership. Watch the latency of Alice's \
         writes, and which node detects the problem.",
    topics: &["gray-failure", "grey", "slow-disk"],
    options: &["--nodes", "--slow", "--sync", "--for", "--latency", "--consensus"],
    variations: &[
        ("--sync 200ms", "What if the disk is slow, but below the detection threshold?"),
        ("--slow follower", "Does a slow follower hurt?"),
        ("--slow leader,follower", "What if every quorum includes a slow disk?"),
    ],
    nodes: 3..=7,
    play,
};

/// A sync takes at least half its mean, so with this mean every sync is detected as slow.
const NOTICED_US: Micros = SECOND;

/// Heartbeats are drawn for this long after the disks slow down.
const HEARTBEATS_US: Micros = 150 * MILLISECOND;

fn play(settings: &Settings) -> Result<Report, Error> {
    let mut bench = Bench::new(settings.cluster(3, MILLISECOND), Spaces::Strong)?;
    let roles = bench.roles();
    let slow = if settings.slow.is_empty() { vec![Who::Leader] } else { settings.slow.clone() };
    let sides = roles.sides("--slow", &[slow])?;
    let (slow, well) = (&sides[0], &sides[1]);
    let alice = Client::alice(roles.client_node(well));
    bench.arrange(&[well.clone(), slow.clone()]);
    bench.record.disks = Disks::Notes;

    let load = bench.load(alice, &["INCR n"], 20 * MILLISECOND, Pace::OneAtATime);
    let first = bench.wait_for_first(load)?;
    let way = leaders::describe_write_path(&roles, alice);
    bench.narrate_at(first.ended, format!("{}. {way} Alice keeps writing.", first.story()));
    bench.run_until(495 * MILLISECOND);

    let sync_us = settings.sync.unwrap_or(NOTICED_US);
    slow.iter().for_each(|node| bench.slow_disk(*node, sync_us));
    let began = bench.now();
    bench.narrate(format!(
        "{} now {} about {} for a sync. Nothing has crashed, and no link is cut.",
        capital(&nodes(slow)),
        form(slow, "needs", "need"),
        span(sync_us)
    ));
    bench.run_for(settings.lasts.unwrap_or(4 * SECOND));
    bench.stop_loads();
    let (ended, leader) = (bench.now(), bench.leader());
    bench.record.heartbeats = began..began + HEARTBEATS_US;
    if roles.has_leader(slow) && roles.has_majority(well) {
        narrate_own_sync(&mut bench, began);
    }
    narrate_slow_leader(&mut bench, began);
    slow.iter().for_each(|node| bench.heal_disk(*node));
    bench.narrate(format!(
        "{} is the leader when the {}. Alice's writes in the meantime: {}.",
        leader.map_or("Nobody".into(), |node| format!("Node {}", node + 1)),
        form(slow, "disk recovers", "disks recover"),
        bench.calls(&[load]).only(|call| call.ended > began).tally(ended)
    ));
    bench.end_loads()?;
    let value = bench.counter(alice.node, "n")?;
    leaders::narrate(&mut bench, &roles);

    let writes = bench.calls(&[load]);
    let moved = leaders::elected_after(&bench, began).map(|won| won.at).filter(|at| *at <= ended);
    let before = writes.only(|call| call.ended <= began);
    let hit = writes.only(|call| call.ended > began);
    let phase = |name: &str, calls: &Calls| {
        row![name, calls.acknowledged(), calls.median(), calls.slowest()]
    };
    let mut table =
        vec![row!["sent", "acknowledged", "median", "slowest"], phase("before", &before)];
    table.push(phase("with a slow disk", &hit.only(|call| moved.is_none_or(|at| call.sent < at))));
    table.extend(moved.map(|at| phase("under a new leader", &hit.only(|call| call.sent >= at))));

    let mut checks = vec![writes.check_counter("n", value), leaders::check(&bench)];
    let has_way_out = roles.has_majority(well);
    if has_way_out && sync_us >= NOTICED_US && ended - began >= 2 * SECOND {
        checks.push(Check::new(
            leader.is_some_and(|node| well.contains(&node)),
            "A node whose syncs take a second does not stay leader if a healthy quorum exists.",
        ));
    }
    let (usual, median, slowest) = (before.median(), hit.median(), hit.slowest());
    let cost = match moved {
        _ if !has_way_out => format!(
            "Every quorum includes a slow disk, so changing the leader cannot help: {} in {}.{}",
            count(hit.only(|call| call.ended <= ended).acknowledged(), "acknowledged write"),
            span(ended - began),
            match leader {
                None => " A vote has to be synced too, so the nodes were left without a leader.",
                Some(_) => "",
            }
        ),
        Some(at) => format!(
            "Replacing the leader took {}, and the slowest write took {slowest} instead of \
             {usual}. A lower threshold would react sooner, but also to every hiccup of a \
             healthy disk.",
            span(at - began)
        ),
        None if roles.has_leader(slow) => format!(
            "No other node took over, and a write took {median} instead of {usual}. Any threshold \
             leaves a gray zone below it."
        ),
        None => format!(
            "A write took {median}, compared with {usual} before: the leader waits only for the \
             fastest quorum. The cost is a smaller margin for the next failure."
        ),
    };
    let (title, scene) = (bench.title(), bench.scene());
    Ok(Report { runs: vec![bench.finish(&title, scene)?], table: Some(table), checks, cost })
}

/// Narrates the first write that a quorum of followers acknowledges before the leader's sync.
fn narrate_own_sync(bench: &mut Bench, began: Micros) -> Option<()> {
    let ((leader, _), record) = (bench.first_leader?, &bench.record);
    let append =
        record.messages.iter().find(|it| it.at > began && it.says == MessageKind::Entries)?;
    let acked_at = |node| {
        let synced = record
            .syncs
            .iter()
            .find(|it| it.node == node && it.done && Some(it.at) > append.arrives)?;
        let is_ack = |it: &&Message| it.from == node && it.says == MessageKind::Appended(true);
        record.messages.iter().filter(is_ack).find(|it| it.at >= synced.at)?.arrives
    };
    let followers = (0..bench.cluster.nodes()).filter(|node| *node != leader);
    let mut acks: Vec<_> = followers.filter_map(acked_at).collect();
    acks.sort_unstable();
    let majority = bench.roles().majority();
    let at = *acks.get(majority - 1)?;
    let own = record.syncs.iter().find(|it| it.node == leader && it.done && it.at > append.at)?;
    let text = format!(
        "{majority} followers have acknowledged Alice's next write, but node {} does not reply: \
         its own sync takes another {}. Raft would allow a reply now. Quorate waits, so that a \
         node's tables never get ahead of its journal.",
        leader + 1,
        span(own.at.checked_sub(at)?)
    );
    bench.narrate_at(at, text);
    Some(())
}

/// If a slow leader transferred leadership, narrates how healthy it looked until then.
fn narrate_slow_leader(bench: &mut Bench, began: Micros) {
    let mut events = bench.record.events.iter();
    let Some(asked) = events.find(|it| it.kind == ShardEventKind::LeadershipTransferred) else {
        return;
    };
    let is_beat = |it: &&Message| it.from == asked.node && it.says == MessageKind::Heartbeat;
    let beats = bench.record.messages.iter().filter(is_beat);
    let text = format!(
        "For {}, node {} has looked healthy to its followers: it has sent them {}. Only the \
         node itself can see how long it has been waiting for its disk.",
        span(asked.at - began),
        asked.node + 1,
        count(beats.filter(|it| (began..asked.at).contains(&it.at)).count(), "heartbeat")
    );
    bench.narrate_at(asked.at - 1, text);
}
