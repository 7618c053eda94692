//! Both sides of a partition change the same keys of an eventual space. A model of a naive store is
//! given the same commands, for comparison.

mod naive;

use super::bench::{Bench, EVENTUAL, Spaces};
use super::calls::Client;
use super::report::{Check, Report, row};
use super::settings::{Settings, Who};
use super::words::{self, count, list, nodes, span};
use super::{Error, Experiment};
use crate::chance::part;
use crate::queue::{MILLISECOND, Micros, SECOND};
use naive::Naive;
use quorate_resp::Value;

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "merge",
    title: "CRDTs: merging updates that last-writer-wins would lose",
    watch: "If both sides of a partition accept writes, the replicas diverge and must be \
         merged. The naive rule is last-writer-wins: keep the newest value of each key. Quorate \
         uses conflict-free replicated data types (CRDTs), which merge the changes themselves. \
         Alice and Bob edit the same keys, and a small model of a naive store gets the same \
         commands. Watch whose changes survive.",
    topics: &["clocks", "crdt", "conflict", "last-writer-wins"],
    options: &["--nodes", "--cut", "--for", "--latency"],
    variations: &[
        ("--seed 2", "The seed decides who writes last. Which results depend on that?"),
        ("--nodes 5 --cut 1,2", "Does it matter which side is larger?"),
    ],
    nodes: 2..=7,
    play,
};

/// What happens to one key.
struct Edit {
    key: &'static str,
    before: &'static str,
    /// Alice's and Bob's commands during the partition.
    commands: [&'static str; 2],
    read: &'static str,
    /// The value that reflects both changes, if there is one.
    both: Option<&'static str>,
}

const EDITS: [Edit; 4] = [
    Edit {
        key: "likes",
        before: "INCRBY 10",
        commands: ["INCRBY 1", "INCRBY 5"],
        read: "GET",
        both: Some("16"),
    },
    Edit {
        key: "cart",
        before: "SADD tea",
        commands: ["SADD milk", "SADD eggs"],
        read: "SMEMBERS",
        both: Some("eggs milk tea"),
    },
    Edit {
        key: "todo",
        before: "SADD call",
        commands: ["SREM call", "SADD shop"],
        read: "SMEMBERS",
        both: Some("shop"),
    },
    Edit {
        key: "colour",
        before: "SET grey",
        commands: ["SET red", "SET blue"],
        read: "GET",
        both: None,
    },
];

fn play(settings: &Settings) -> Result<Report, Error> {
    let mut bench = Bench::new(settings.cluster(2, 20 * MILLISECOND), Spaces::Eventual)?;
    let roles = bench.roles();
    let sides = roles.sides("--cut", &settings.cut_or(&[Who::Node(0)]))?;
    let clients = [Client::alice(sides[0][0]), Client::bob(sides[sides.len() - 1][0])];
    bench.arrange(&sides);

    let mut model = Naive::default();
    for edit in &EDITS {
        bench.peek(clients[0].node, &edit.command(edit.before))?;
        model.execute(0, edit.key, edit.before);
    }
    bench.run_for(200 * MILLISECOND);
    let before = read_all(&mut bench, clients[1].node)?;
    bench.split(&sides);
    let cut = bench.now();
    let values =
        EDITS.iter().zip(&before).map(|(edit, value)| format!("`{}` is `{value}`", edit.key));
    let parts: Vec<_> = sides.iter().map(|side| nodes(side)).collect();
    bench.narrate(format!("{}. The network splits: {}.", list(values), parts.join(" | ")));

    let mut models = [model.clone(), model];
    let mut order = part(settings.seed, 2);
    let mut last = 0;
    for edit in &EDITS {
        last = order.below(2) as usize;
        edit_partitioned(&mut bench, clients, &mut models, edit, last)?;
    }
    bench.run_until(cut + settings.lasts.unwrap_or(SECOND));
    bench.heal();
    bench.narrate("The network heals.");
    let healed = bench.now();
    let [alices, bobs] = models;
    let model = alices.merge(bobs);

    let read_everywhere = |bench: &mut Bench| -> Result<Vec<Vec<String>>, Error> {
        (0..roles.nodes).map(|node| read_all(bench, node)).collect()
    };
    let agree = bench.peek_until(|bench| {
        Ok(read_everywhere(bench)?.windows(2).all(|pair| pair[0] == pair[1]))
    })?;
    let merged_us = bench.now() - healed;
    bench.narrate(
        "Each replica has sent the changes that the others were missing. The model's replicas \
         exchange whole values instead, and keep the newer one for each key.",
    );
    let after = read_all(&mut bench, clients[0].node)?;
    let mut table = vec![row!["key", "Alice", "Bob", "naive model", "Quorate"]];
    let (mut lost_here, mut lost_in_model) = (0, 0);
    for (edit, value) in EDITS.iter().zip(&after) {
        let [alice, bob] = edit.commands;
        table.push(row![edit.key, alice, bob, model.read(edit.key), value]);
        lost_here += usize::from(edit.both.is_some_and(|both| both != value));
        lost_in_model += usize::from(edit.both.is_some_and(|both| both != model.read(edit.key)));
        bench.ask(clients[0], &edit.command(edit.read))?;
        bench.narrate(edit.verdict(value, &model.read(edit.key)));
    }
    let conflict = check_conflict(&mut bench, clients[0], last, &after[3])?;

    let mergeable = EDITS.iter().filter(|edit| edit.both.is_some()).count();
    let checks = vec![
        Check::new(agree, format!("All {} replicas converge on the same values.", roles.nodes)),
        Check::new(
            lost_here == 0,
            format!(
                "No update to a counter or a set is lost: {} of {mergeable} keys have both \
                 changes, compared with {} in the model.",
                mergeable - lost_here,
                mergeable - lost_in_model
            ),
        ),
        conflict,
    ];
    let cost = format!(
        "Alice and Bob saw different values for {}, including {} after the network healed. Each \
         replica had to retain its changes until the others had them, and one of two concurrent \
         writes to a string still lost.",
        span(healed - cut + merged_us),
        span(merged_us)
    );
    let scene = format!(
        "Each node holds a replica of the eventual space `{EVENTUAL}`, and there is no leader. \
         Alice uses node {}, and Bob node {}.",
        clients[0].node + 1,
        clients[1].node + 1
    );
    let title = bench.title();
    Ok(Report { runs: vec![bench.finish(&title, scene)?], table: Some(table), checks, cost })
}

/// Both clients change a key, each on its side, in Quorate and in the model.
fn edit_partitioned(
    bench: &mut Bench,
    clients: [Client; 2],
    models: &mut [Naive; 2],
    edit: &Edit,
    last: usize,
) -> Result<(), Error> {
    const INTERVAL_US: Micros = 10 * MILLISECOND;
    let mut told = Vec::new();
    for nth in [1 - last, last] {
        bench.run_for(INTERVAL_US);
        let call = bench.ask(clients[nth], &edit.command(edit.commands[nth]))?;
        if !call.is_acknowledged() {
            return Err(Error::Stopped(format!("a replica is unavailable: {}", call.story())));
        }
        models[nth].execute(call.ended, edit.key, edit.commands[nth]);
        let sees = edit.value(bench, clients[nth].node)?;
        told.push(format!("{} sends `{}` and sees `{sees}`", call.client.name, call.command));
    }
    bench.narrate(format!("{}. Then {}.", told[0], told[1]));
    Ok(())
}

/// Checks that the last writer of the string wins, and that the losing value is recorded.
fn check_conflict(
    bench: &mut Bench,
    client: Client,
    last: usize,
    kept: &str,
) -> Result<Check, Error> {
    let written = EDITS[3].commands.map(|command| command.trim_start_matches("SET "));
    let Value::Array(conflicts) = bench.peek(client.node, "QUORATE CONFLICTS ev")? else {
        return Err(Error::Stopped("QUORATE CONFLICTS did not return an array".into()));
    };
    let lost = |conflict: &Value| {
        let Value::Array(fields) = conflict else { return None };
        let field = fields.chunks(2).find(|field| field[0] == Value::bulk("lost"))?;
        field.get(1).map(words::reply)
    };
    let lost: Vec<String> = conflicts.iter().filter_map(lost).collect();
    let text = format!(
        "For strings the last writer wins, and the losing value is recorded: `{kept}` won, and \
         `QUORATE CONFLICTS` lists {}: {}.",
        count(lost.len(), "value"),
        list(lost.iter().map(|value| format!("`{value}`")))
    );
    Ok(Check::new(kept == written[last] && lost == [written[1 - last]], text))
}

fn read_all(bench: &mut Bench, node: usize) -> Result<Vec<String>, Error> {
    EDITS.iter().map(|edit| edit.value(bench, node)).collect()
}

impl Edit {
    /// Inserts this edit's key into `command`.
    fn command(&self, command: &str) -> String {
        let mut words: Vec<&str> = command.split(' ').collect();
        let key = format!("{EVENTUAL}{}", self.key);
        words.insert(1, &key);
        words.join(" ")
    }

    fn value(&self, bench: &mut Bench, node: usize) -> Result<String, Error> {
        Ok(match bench.peek(node, &self.command(self.read))? {
            Value::Array(members) if members.is_empty() => naive::EMPTY.into(),
            Value::Array(mut members) => {
                members.sort();
                words::reply(&Value::Array(members))
            }
            value => words::reply(&value),
        })
    }

    fn verdict(&self, here: &str, model: &str) -> String {
        let key = self.key;
        let Some(both) = self.both else {
            return format!(
                "`{key}` is `{here}`, and in the model `{model}`. Strings cannot be merged, so \
                 Quorate also uses last-writer-wins for them."
            );
        };
        let judge = |value| if value == both { "it has both changes" } else { "an update is lost" };
        format!(
            "`{key}` is `{here}`: {}. In the model it is `{model}`: {}.",
            judge(here),
            judge(model)
        )
    }
}
