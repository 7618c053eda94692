//! An operator deletes all keys, replication spreads the mistake, and a restore undoes it.

mod backup;

use super::bench::{Bench, Pace, Spaces};
use super::calls::{Call, Calls, Client};
use super::report::{Check, Report, row};
use super::settings::Settings;
use super::words::{self, count, span};
use super::{Error, Experiment};
use crate::chance::{between, part};
use crate::html::diagram::{Arrow, Drawn, Party, Tone};
use crate::queue::{MILLISECOND, Micros, SECOND};
use backup::Backup;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "recovery",
    title: "Recovery: replication is not a backup",
    watch: "Replicas tolerate the failure of a machine, but they copy a mistake as faithfully as \
         any other write. Only a copy of the past can undo it, so a system needs recovery before \
         it needs fault tolerance. Alice stores orders while an archiver backs them up, and Bob \
         runs `FLUSHALL` on the wrong cluster. Watch how fast the replicas lose the data, and \
         which orders the restore brings back.",
    topics: &["backup", "restore", "point-in-time", "disaster"],
    options: &["--nodes", "--for", "--latency", "--consensus"],
    variations: &[
        ("--nodes 7", "Do more replicas protect against a mistake?"),
        ("--for 10s", "Is more lost if the mistake is noticed later?"),
        ("--seed 2", "How does the loss depend on the time of the mistake?"),
    ],
    nodes: 3..=7,
    play,
};

/// The interval between Alice's orders.
const EVERY_US: Micros = 100 * MILLISECOND;

/// The load number of the `RESTORE` commands, which makes the diagram fold them.
const RESTORES: usize = usize::MAX;

fn play(settings: &Settings) -> Result<Report, Error> {
    let mut bench = Bench::new(settings.cluster(3, MILLISECOND), Spaces::Strong)?;
    let node = bench.leader().unwrap_or(0);
    let (alice, bob) = (Client::alice(node), Client::bob(node));
    bench.peek(node, "DEL warm")?;
    bench.run_for(EVERY_US);
    bench.begin();
    let mut backup = Backup::new(&mut bench, node);

    let calm_us = between(&mut part(settings.seed, 1), 2_200, 2_800) * MILLISECOND;
    let early = take_orders(&mut bench, &mut backup, alice, calm_us)?;
    let Some(&point_at) = backup.points.last() else {
        return Err(Error::Stopped("the archiver completed no restore point".into()));
    };
    let (point, before) = (backup.points.len() - 1, keys(&bench));
    bench.narrate(format!(
        "Alice has stored {}. The archiver follows the log, as `quorate backup follow` does, and \
         has completed {}.",
        count(early.acknowledged(), "order"),
        count(point + 1, "restore point")
    ));

    let mistake = flush(&mut bench, bob)?;
    let flushed = keys(&bench);
    let late = take_orders(&mut bench, &mut backup, alice, settings.lasts.unwrap_or(2 * SECOND))?;
    let newest = backup.restore(backup.points.len() - 1)?;
    bench.narrate(format!(
        "Bob notices his mistake after Alice has stored {}. The newest restore point, number {}, \
         has {} of the deleted orders: an archiver copies mistakes too, but it keeps the history.",
        count(late.acknowledged(), "more order"),
        backup.points.len(),
        early.only(|call| newest.contains_key(key_of(call))).len()
    ));
    copy_back(&mut bench, bob, point, &backup.restore(point)?)?;

    let found = intact(&mut bench, node, early.0.iter().chain(&late.0))?;
    let mut table = vec![row!["orders", "before `FLUSHALL`", "after it", "after the restore"]];
    for (node, restored) in keys(&bench).into_iter().enumerate() {
        table.push(row![format!("node {}", node + 1), before[node], flushed[node], restored]);
    }
    let present = |calls: &Calls| calls.only(|call| found.contains(key_of(call))).acknowledged();
    let check = |claim: &str, calls: &Calls| {
        let (present, all) = (present(calls), calls.acknowledged());
        Check::new(present == all, format!("{claim}: {present} of {all} have their value."))
    };
    let checks = vec![
        check(
            "Every order acknowledged before the restore point is back",
            &early.only(|call| call.ended <= point_at),
        ),
        check("The restore keeps the orders stored after the mistake", &late),
    ];
    let cost = format!(
        "The last good restore point preceded the mistake by {}, which cost {}. With a nightly \
         backup, that window would be up to a day. The other deleted orders were missing for {}. \
         This backup is tiny and in memory; a real restore also takes time to read its data.",
        span(mistake.sent - point_at),
        count(early.acknowledged() - present(&early), "acknowledged order"),
        span(bench.calls(&[RESTORES]).0.last().map_or(mistake.sent, |it| it.ended) - mistake.sent)
    );
    let (title, scene) = (bench.title(), bench.scene());
    Ok(Report { runs: vec![bench.finish(&title, scene)?], table: Some(table), checks, cost })
}

/// Stores a new key at regular intervals for `us`, and lets the followers catch up.
fn take_orders(
    bench: &mut Bench,
    backup: &mut Backup,
    client: Client,
    us: Micros,
) -> Result<Calls, Error> {
    let first = bench.record.calls.iter().filter(|call| call.client == client).count() as u64 + 1;
    let commands: Vec<_> =
        (first..=first + us / EVERY_US).map(|n| format!("SET order:{n} {n}")).collect();
    backup.run_for(bench, MILLISECOND);
    let load = bench.load(client, &commands, EVERY_US, Pace::Steady);
    backup.run_for(bench, us);
    bench.stop_loads();
    backup.run_for(bench, EVERY_US + 3 * bench.latency());
    bench.end_loads()?;
    Ok(bench.calls(&[load]))
}

/// Deletes all keys, and waits until every replica has applied that.
fn flush(bench: &mut Bench, client: Client) -> Result<Call, Error> {
    let mistake = bench.ask(client, "FLUSHALL")?;
    let text = format!("{}. To the cluster, it is a valid write like any other.", mistake.story());
    bench.narrate_at(mistake.ended, text);
    let mut emptied = BTreeMap::new();
    bench.wait_until("all replicas to apply FLUSHALL", |bench| {
        for (node, _) in keys(bench).into_iter().enumerate().filter(|(_, keys)| *keys == 0) {
            emptied.entry(node).or_insert(bench.now());
        }
        emptied.len() == bench.cluster.nodes()
    })?;
    for (&node, &at) in &emptied {
        bench.note_at(at, node, &format!("node {} is empty", node + 1), Tone::Bad);
    }
    bench.narrate(format!(
        "{} after the command, all {} replicas are empty. No failover can help.",
        span(bench.now() - mistake.sent),
        emptied.len()
    ));
    Ok(mistake)
}

/// Writes the keys of a restore point into the running cluster.
fn copy_back(
    bench: &mut Bench,
    client: Client,
    point: usize,
    dumps: &BTreeMap<String, Vec<u8>>,
) -> Result<(), Error> {
    bench.run_for(MILLISECOND);
    let (to, label) = (Party::Client(client.name), format!("restore point {}", point + 1));
    let arrives = Some(bench.now());
    bench.draw(Drawn::Arrow(Arrow { from: backup::LANE, to, arrives, label, tone: Tone::Strong }));
    for (key, payload) in dumps {
        let words: [&[u8]; 4] = [b"RESTORE", key.as_bytes(), b"0", payload];
        let call = bench.send_as(client, &words, &format!("RESTORE {key}"));
        bench.record.calls[call].load = Some(RESTORES);
    }
    bench.end_loads()?;
    bench.narrate(format!(
        "Bob starts a temporary node from restore point {}, the last before the mistake, and \
         copies its {} into the cluster, as `quorate restore --into` does: {}.",
        point + 1,
        count(dumps.len(), "key"),
        bench.calls(&[RESTORES]).tally(bench.now())
    ));
    bench.wait_until("all replicas to apply the restore", |bench| {
        keys(bench).windows(2).all(|pair| pair[0] == pair[1])
    })
}

/// Returns the keys that have the value which these calls wrote.
fn intact<'a>(
    bench: &mut Bench,
    node: usize,
    calls: impl Iterator<Item = &'a Call>,
) -> Result<BTreeSet<&'a str>, Error> {
    let mut found = BTreeSet::new();
    for call in calls {
        let key = key_of(call);
        let value = words::reply(&bench.peek(node, &format!("GET {key}"))?);
        if call.command == format!("SET {key} {value}") {
            found.insert(key);
        }
    }
    Ok(found)
}

/// Counts the keys in each node's own replica.
fn keys(bench: &Bench) -> Vec<u64> {
    let of_node = |node| {
        let mut shards = bench.cluster.status(node).into_iter().flat_map(|status| status.shards);
        shards.find(|it| it.shard == 0).map_or(0, |it| it.keys)
    };
    (0..bench.cluster.nodes()).map(of_node).collect()
}

fn key_of(call: &Call) -> &str {
    call.command.split(' ').nth(1).expect("an order names its key")
}
