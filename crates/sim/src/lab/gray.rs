//! Disks become slow while their nodes stay alive.

use super::bench::{Bench, Spaces};
use super::calls::{Calls, Client};
use super::record::Message;
use super::report::{Check, Report, row};
use super::settings::{Settings, Who};
use super::words::{capital, count, form, nodes, span};
use super::{Error, Experiment, leaders};
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_node::ShardEventKind;
use quorate_node::peer::Says;

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "gray",
    title: "A gray failure: alive, and too slow to be of use",
    watch: "A node with a dying disk is worse than a dead one: it keeps sending heartbeats, so no \
            timeout removes it. Quorate's nodes watch their own disks, and one whose sync takes \
            half a second gives up what it leads. Watch how long Alice's writes take, and who \
            notices.",
    options: &["--nodes", "--slow", "--sync", "--for", "--latency", "--consensus"],
    variations: &[
        ("--sync 200ms", "What if the disk is bad, but not bad enough to be noticed?"),
        ("--slow follower", "Does a slow follower hurt?"),
        ("--slow leader,follower", "What if every majority has a slow disk?"),
    ],
    nodes: 3..=7,
    play,
};

/// A simulated sync takes at least half its mean, so from here on each one is noticed.
const NOTICED_US: Micros = SECOND;

fn play(settings: &Settings) -> Result<Report, Error> {
    let mut bench = Bench::new(settings.cluster(3, MILLISECOND), Spaces::Strong)?;
    let roles = bench.roles();
    let slow = if settings.slow.is_empty() { vec![Who::Leader] } else { settings.slow.clone() };
    let sides = roles.sides("--slow", &[slow])?;
    let (slow, well) = (&sides[0], &sides[1]);
    let alice = Client::alice(roles.seat(well));
    bench.arrange(&[well.clone(), slow.clone()]);

    let load = bench.load(alice, &["INCR n"], 20 * MILLISECOND, 1);
    let first = bench.wait_for_first(load)?;
    let way = leaders::way_of_a_write(&roles, alice);
    bench.tell_at(first.ended, format!("{}. {way} She goes on writing.", first.story()));
    bench.run_until(495 * MILLISECOND);

    let sync_us = settings.sync.unwrap_or(NOTICED_US);
    slow.iter().for_each(|node| bench.slow_disk(*node, sync_us));
    let began = bench.now();
    bench.tell(format!(
        "{} now {} about {} for a sync. Nothing has crashed, and no link is cut.",
        capital(&nodes(slow)),
        form(slow, "needs", "need"),
        span(sync_us)
    ));
    bench.run_for(settings.lasts.unwrap_or(4 * SECOND));
    bench.end_loads()?;

    let writes = bench.calls(&[load]);
    let before = writes.only(|call| call.ended <= began);
    let asked =
        bench.record.events.iter().find(|it| it.kind == ShardEventKind::LeadershipHandedOver);
    let asked = asked.copied();
    let moved = leaders::elected_after(&bench, began).map(|won| won.at);
    let during = writes.only(|call| call.ended > began && moved.is_none_or(|at| call.sent < at));
    let after = writes.only(|call| moved.is_some_and(|at| call.sent >= at));
    if let Some(asked) = asked {
        let is_beat = |it: &&Message| it.from == asked.node && it.says == Says::Heartbeat;
        let beats = bench.record.messages.iter().filter(is_beat);
        let beats = beats.filter(|it| (began..asked.at).contains(&it.at)).count();
        let text = format!(
            "For {} node {} has looked well to the others: it has sent them {}. Only the node \
             itself sees how long it has been waiting for its disk.",
            span(asked.at - began),
            asked.node + 1,
            count(beats, "heartbeat")
        );
        bench.tell_at(asked.at - 1, text);
    }
    leaders::tell(&mut bench, &roles);
    let leader = bench.leader();
    bench.tell(format!(
        "The {} as slow as before, and {}. Alice's last write: {}.",
        form(slow, "disk is", "disks are"),
        leader.map_or("nobody leads".into(), |node| format!("node {} leads", node + 1)),
        writes.0.last().map_or_else(String::new, |it| format!(
            "`{}` after {}",
            it.said(),
            span(it.took())
        ))
    ));

    let phase = |name: &str, calls: &Calls| {
        row![name, calls.acknowledged(), calls.median(), calls.slowest()]
    };
    let mut table = vec![row!["", "writes", "median", "slowest"], phase("all disks well", &before)];
    table.push(phase("slow, under the first leader", &during));
    table.extend(moved.map(|_| phase("after the change of leader", &after)));
    let value = bench.counter(alice.node, "n")?;
    let mut checks = vec![writes.check_counter("n", value), leaders::check(&bench)];
    let has_way_out = roles.has_majority(well);
    if has_way_out && sync_us >= NOTICED_US && bench.now() - began >= 2 * SECOND {
        checks.push(Check::new(
            leader.is_some_and(|node| well.contains(&node)),
            "A node whose disk takes a second does not lead while a majority is well.",
        ));
    }
    let hit_leader = roles.has_leader(slow);
    let (usual, all) = (before.median(), writes.only(|call| call.ended > began));
    let cost = match moved {
        _ if !has_way_out => format!(
            "Every majority has a slow disk, so no choice of leader helps: the slowest write took \
             {} instead of {usual}.",
            all.slowest()
        ),
        Some(at) => format!(
            "It took {} to get another leader, and the slowest write took {} instead of {usual}. \
             A lower threshold would act sooner, and also on every hiccup of a healthy disk.",
            span(at - began),
            all.slowest()
        ),
        None if hit_leader => format!(
            "The slow node went on leading, and a write took {} instead of {usual}. Any threshold \
             leaves a gray zone below it.",
            all.median()
        ),
        None => format!(
            "A write took {}, and {usual} before: the leader waits for the fastest majority. What \
             is lost is the reserve for the next failure.",
            all.median()
        ),
    };
    let (title, scene) = (bench.title(), bench.scene());
    Ok(Report { runs: vec![bench.finish(&title, scene)?], table: Some(table), checks, cost })
}
