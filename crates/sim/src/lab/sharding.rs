//! A node joins a cluster under load, and gets its share of the shards.

mod work;

use super::bench::{Bench, Pace, Spaces};
use super::calls::Client;
use super::record::Event;
use super::report::{Check, Report, row};
use super::settings::Settings;
use super::words::{count, span};
use super::{Error, Experiment};
use crate::html::diagram::Tone;
use crate::manual::{Setup, Site};
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::slot::slot_of;
use quorate_node::ShardEventKind as Kind;
use std::collections::BTreeSet;
use work::Work;

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "sharding",
    title: "Sharding: rebalancing under load",
    watch: "Replication protects data, but every replica still handles every write. To spread the \
         load, keys are hashed to 16,384 slots, and ranges of slots form shards. Each shard is \
         a consensus group with its own log and leader. A node joins while Alice writes to all \
         shards. Watch the steps in which a replica moves, whether Alice notices, and how each \
         node's share of the work changes.",
    topics: &["shard", "scaling", "throughput", "rebalancing"],
    options: &["--nodes", "--shards", "--latency", "--consensus"],
    variations: &[
        ("--shards 1", "Does another node help if there is only one shard?"),
        ("--shards 8 --latency 20ms", "What does a move cost between regions?"),
    ],
    nodes: 3..=6,
    play,
};

const REPLICAS: u8 = 3;

/// Rebalancing counts as finished after this long without a move.
const QUIET_US: Micros = 4 * SECOND;

fn play(settings: &Settings) -> Result<Report, Error> {
    let shards = settings.shards.unwrap_or(4);
    let mut setup =
        Setup { shards, replicas: REPLICAS, spare: 1, ..settings.cluster(3, MILLISECOND) };
    let newcomer = setup.nodes.len();
    setup.nodes.push(Site { name: format!("node-{}", newcomer + 1), ..setup.nodes[0].clone() });
    let mut bench = Bench::new(setup, Spaces::Strong)?;
    let (alice, title) = (Client::alice(0), bench.title());
    let keys: Vec<String> = (0..shards).map(|shard| key_in(&bench, shard)).collect();
    for key in &keys {
        bench.peek(alice.node, &format!("SET {{{key}}}:warm up"))?;
    }
    bench.run_for(100 * MILLISECOND);
    let work_before = Work::measure(&mut bench, &keys)?;
    bench.begin();
    let before = holdings(&bench, shards);

    let commands: Vec<String> = keys.iter().map(|key| format!("INCR {key}")).collect();
    let load = bench.load(alice, &commands, 20 * MILLISECOND, Pace::Steady);
    let first = bench.wait_for_first(load)?;
    let key = first.command.trim_start_matches("INCR ");
    let shard = bench.cluster.shard_of(key.as_bytes());
    bench.narrate_at(
        first.ended,
        format!(
            "{}. The key hashes to slot {} in shard {shard}, whose leader is node {}. Alice \
             keeps writing 50 times a second, to one key of each shard in turn.",
            first.story(),
            slot_of(key.as_bytes()),
            bench.cluster.leader(shard).map_or(0, |node| node + 1)
        ),
    );
    bench.run_until(SECOND);
    bench.cluster.join().map_err(Error::Stopped)?;
    let joined = bench.now();
    bench.narrate(format!("Node {} asks to join. It has no data.", newcomer + 1));
    let last_move = |bench: &Bench| bench.record.events.last().map_or(0, |it| it.at).max(joined);
    narrate_promotions(&mut bench, shards, |it| it.now() >= last_move(it) + QUIET_US)?;
    bench.end_loads()?;

    let events = bench.record.events.clone();
    for (nth, event) in events.iter().enumerate() {
        if let Some(text) = describe(event, &events[..nth]) {
            bench.narrate_at(event.at, text);
        }
    }
    let (writes, after) = (bench.calls(&[load]), holdings(&bench, shards));
    bench.narrate(format!(
        "Nothing has moved for {}. Alice's writes: {}.",
        span(QUIET_US),
        writes.tally(bench.now())
    ));

    let work = Work::measure(&mut bench, &keys)?;
    bench.narrate(work.compare(&work_before));

    let mut table =
        vec![row!["", "had shards", "led", "has shards", "leads", "executes", "stores"]];
    for (node, ((had, led), (has, leads))) in before.iter().zip(&after).enumerate() {
        let [had, led, has, leads] = [had, led, has, leads].map(|shards| numbers(shards));
        let [executes, stores] = work.cells(&work_before, node);
        table.push(row![format!("node {}", node + 1), had, led, has, leads, executes, stores]);
    }
    let mut exact = 0;
    for (key, command) in keys.iter().zip(&commands) {
        let value = bench.counter(newcomer, key)?;
        exact += u32::from(writes.only(|call| call.command == *command).add_up_to(value));
    }
    let holders = |shard: &ShardId| after.iter().filter(|(has, _)| has.contains(shard)).count();
    let whole = (0..shards).filter(|shard| holders(shard) == usize::from(REPLICAS)).count();
    let checks = vec![
        Check::new(
            writes.acknowledged() == writes.len(),
            format!(
                "No request fails: {} of {} were acknowledged.",
                writes.acknowledged(),
                writes.len()
            ),
        ),
        Check::new(
            exact == shards,
            format!("No write is lost or duplicated: {exact} of {shards} counters are exact."),
        ),
        Check::new(
            whole == shards as usize,
            format!("Each shard ends with {REPLICAS} replicas: {whole} of {shards} do."),
        ),
    ];
    let moved = events.iter().filter(|event| event.kind == Kind::ReplicaBegun).count();
    let (calm, moving) =
        (writes.only(|it| it.ended <= joined), writes.only(|it| it.ended > joined));
    let cost = match moved {
        0 => "Nothing moved, so the new node adds no capacity: load is balanced in whole shards, \
             and there are too few of them."
            .into(),
        _ => format!(
            "Moving {} took {}. The slowest write took {} during rebalancing and {} before it. \
             These shards are tiny; moving a real one takes as long as sending its data over the \
             network.",
            count(moved, "replica"),
            span(last_move(&bench) - joined),
            moving.slowest(),
            calm.slowest()
        ),
    };
    let scene = format!(
        "The keys are in {} with {REPLICAS} replicas each. Alice uses node 1.",
        count(shards as usize, "shard")
    );
    Ok(Report { runs: vec![bench.finish(&title, scene)?], table: Some(table), checks, cost })
}

/// Runs until `is_done`, and narrates each learner that becomes a voter. Nodes log no event for that.
fn narrate_promotions(
    bench: &mut Bench,
    shards: u32,
    is_done: impl Fn(&Bench) -> bool,
) -> Result<(), Error> {
    let voters = |bench: &Bench| -> BTreeSet<(usize, ShardId)> {
        let of_node = |node: usize| {
            let views = bench.cluster.replicas(node).into_iter();
            let votes = views
                .filter(move |it| it.shard < shards && it.voters.contains(&(node as NodeId + 1)));
            votes.map(move |view| (node, view.shard))
        };
        (0..bench.cluster.nodes()).flat_map(of_node).collect()
    };
    let (mut known, mut promoted) = (voters(bench), Vec::new());
    bench.wait_until("rebalancing to finish", |bench| {
        let before = std::mem::replace(&mut known, voters(bench));
        promoted.extend(known.difference(&before).map(|new| (bench.now(), *new)));
        is_done(bench)
    })?;
    for (at, (node, shard)) in promoted {
        bench.note_at(at, node, &format!("votes in shard {shard}"), Tone::Strong);
        let text =
            format!("Node {} has caught up on shard {shard} and is promoted to voter.", node + 1);
        bench.narrate_at(at, text);
    }
    Ok(())
}

fn key_in(bench: &Bench, shard: ShardId) -> String {
    let mut keys = (1..).map(|number| format!("user:{number}"));
    keys.find(|key| bench.cluster.shard_of(key.as_bytes()) == shard).expect("each shard has slots")
}

/// For each node: the shards that it has, and those that it leads.
fn holdings(bench: &Bench, shards: u32) -> Vec<(Vec<ShardId>, Vec<ShardId>)> {
    let of_node = |node| {
        let views = bench.cluster.replicas(node);
        let has = (0..shards).filter(|shard| views.iter().any(|view| view.shard == *shard));
        let leads = (0..shards).filter(|shard| bench.cluster.leader(*shard) == Some(node));
        (has.collect(), leads.collect())
    };
    (0..bench.cluster.nodes()).map(of_node).collect()
}

fn numbers(shards: &[ShardId]) -> String {
    let numbers: Vec<_> = shards.iter().map(|shard| format!("#{shard}")).collect();
    if shards.is_empty() { "–".into() } else { numbers.join(" ") }
}

/// Describes an event, with an explanation for the first of its kind.
fn describe(event: &Event, earlier: &[Event]) -> Option<String> {
    let (node, shard) = (event.node + 1, event.shard);
    let is_first = earlier.iter().all(|it| it.kind != event.kind);
    let is_own_drop =
        |it: &Event| (it.kind, it.node, it.shard) == (Kind::ReplicaRemoved, event.node, shard);
    let (what, why) = match event.kind {
        Kind::ReplicaBegun if earlier.iter().any(is_own_drop) => {
            return Some(format!(
                "Node {node} creates a replica of shard {shard} again. The balancer plans only a \
                 few moves at a time, and here it has to undo one."
            ));
        }
        Kind::ReplicaBegun => (
            format!("Node {node} creates a replica of shard {shard}."),
            "The replica starts as a learner: it is not part of any quorum, so no write waits \
             for it to catch up.",
        ),
        Kind::SnapshotInstalled => (
            format!("Node {node} installs a snapshot of shard {shard}."),
            "Later writes reach it through the log.",
        ),
        Kind::LeadershipGained => (
            format!("Node {node} takes over as leader of shard {shard}."),
            "Writes in flight are retried at the new leader and applied exactly once.",
        ),
        Kind::ReplicaRemoved => (
            format!("Node {node} drops its replica of shard {shard}."),
            "The old replica is removed last, so the shard is never under-replicated.",
        ),
        _ => return None,
    };
    Some(if is_first { format!("{what} {why}") } else { what })
}
