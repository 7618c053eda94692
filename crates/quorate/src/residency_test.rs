//! `quorate residency test`: tries to get data out of a strict space's regions.
//!
//! The data is a random mark, in the keys and values of a throwaway space. That space is nested in the
//! tested one, so it inherits the enforced rule and no node has to wipe anything. In a database, where no space
//! can be nested, the keys are deleted afterwards.
//!
//! ```text
//! connection.rs  the nodes, and commands to them
//! probes.rs      the ways out, and what a reply means
//! ```

mod connection;
mod probes;

use clap::Args;
use connection::{Node, retry};
use probes::{Outcome, Row, Subject};
use quorate_base::text::printable;
use quorate_client::args::At;
use quorate_client::os::{random, stop_on_signal};
use quorate_client::output;
use quorate_client::residency::{Rules, stranded_keys};
use quorate_client::survey::Survey;
use quorate_client::terminal::{cell, count, table, warn};
use quorate_cluster::Space;
use quorate_server::marks;
use serde_json::json;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

const HELP: &str = "\
Needs an administrator, and the client address of every outside node. Those nodes read all their \
files once.

Exit code: 0 nothing got out, 1 a leak or a way out that could not be tried, 2 invalid options.";

/// The options of `quorate residency test`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct TestArgs {
    /// A strict space whose rule is enforced
    space: String,
}

/// Runs the test and prints its results.
pub(crate) fn run(at: &At, args: &TestArgs) -> Result<ExitCode, String> {
    let rules = connection::rules(at)?;
    let space = find_space(&rules, &args.space)?;
    if space.name == args.space {
        warn(rules.check_number(space));
    }
    let survey = Survey::take(at);
    let (outside, mut inside): (Vec<_>, Vec<_>) = Node::all(at, &survey, &rules, space.database())
        .into_iter()
        .partition(|node| space.forbids(&node.region));
    inside.retain(|node| node.address.is_ok());
    if inside.is_empty() {
        return Err(format!("{}, but no node there answers", space.describe_rule()));
    } else if outside.is_empty() {
        return Err(format!(
            "{}, and no node is outside: nothing can be tried",
            space.describe_rule()
        ));
    }
    let failed = |error: std::io::Error| error.to_string();
    let stop = Arc::<AtomicBool>::default();
    stop_on_signal(Arc::clone(&stop)).map_err(failed)?;
    let name = format!("residency-test-{:08x}", random().map_err(failed)? as u32);
    let subject = Subject::new(&rules, space, name, marks::generate().map_err(failed)?);

    let mut rows = Vec::new();
    let shard = if subject.is_database {
        eprintln!("testing with throwaway keys that begin with '{}'", subject.name);
        Ok(space.places().shard_at(0))
    } else {
        eprintln!("testing with the throwaway space '{}'", subject.name);
        create(&subject, &inside[0], &outside, &stop)
    };
    let tried = shard.and_then(|shard| {
        let subject = Subject { shard, ..subject.clone() };
        probes::run(&subject, (&inside, &outside), survey.farthest_ms(), &stop, &mut rows)
    });
    print_table(&rows);
    let stranded = stranded_keys(at).and_then(|found| found.map_or(Ok(()), Err));
    let problems = [verdict(&rows), stranded, tried, clean_up(&subject, &inside)];
    let problems = Vec::from_iter(problems.into_iter().filter_map(Result::err));
    if !problems.is_empty() {
        return Err(problems.join("; "));
    }
    let nodes = count(outside.len(), "outside node");
    println!("\npassed: {}, and nothing reached {nodes}", printable(&space.describe_rule()));
    Ok(ExitCode::SUCCESS)
}

fn find_space<'a>(rules: &'a Rules, name: &str) -> Result<&'a Space, String> {
    let why = match rules.map.select_space(name) {
        Some(space) if space.is_enforced() => return Ok(space),
        Some(space) if space.residency.is_some() => "is not enforced yet",
        _ => "is not a strict space",
    };
    Err(format!("'{name}' {why}; `quorate residency show` lists the rules"))
}

/// Creates the throwaway space, waits until the nodes know it, and returns its shard.
fn create(
    subject: &Subject,
    inside: &Node,
    outside: &[Node],
    stop: &AtomicBool,
) -> Result<u32, String> {
    let command = subject.words("QUORATE SPACE CREATE $space PREFIX $prefix SHARDS 1");
    retry(stop, || inside.connect()?.expect(&command))?;
    let mut shard = 0;
    for node in outside.iter().filter(|node| node.address.is_ok()).chain([inside]) {
        shard = retry(stop, || match node.space(&subject.name)? {
            Some(it) if it["state"] == "settled" && it["residency"] == "enforced" => {
                it["slots"][0][2].as_u64().ok_or_else(|| "invalid answer from the node".into())
            }
            _ => Err(format!("TRYAGAIN the throwaway space has not settled at {}", node.name)),
        })?;
    }
    Ok(shard as u32)
}

/// Removes the throwaway space, and what a successful way out would have left.
fn clean_up(subject: &Subject, inside: &[Node]) -> Result<(), String> {
    let never = AtomicBool::new(false);
    let node = inside.iter().find(|node| node.connect().is_ok()).unwrap_or(&inside[0]);
    // Best effort: these keys exist only after a leak, which is reported.
    for lines in ["DEL $foreign", "SELECT $database; DEL $key"] {
        let _ = subject.send(node, lines);
    }
    if subject.is_database {
        return retry(&never, || subject.send(node, "DEL $key; DEL $list")).map(drop);
    }
    for name in [format!("{}-nested", subject.name), subject.name.clone()] {
        let dropped = retry(&never, || {
            let Some(space) = node.space(&name)? else { return Ok(()) };
            if space["state"] == "settled" {
                node.connect()?.expect(&["QUORATE", "SPACE", "DROP", &name, "DELETE"])?;
            }
            Err("TRYAGAIN its keys are still migrating".into())
        });
        dropped.map_err(|why| {
            let name = &subject.name;
            format!("cannot clean up ({why}); run: quorate space drop {name} --delete")
        })?;
    }
    Ok(())
}

fn print_table(rows: &[Row]) {
    let probe = |row: &Row| {
        let (result, detail) = match &row.outcome {
            Outcome::Held(how) => ("held", how),
            Outcome::Leak(how) => ("leak", how),
            Outcome::NotTried(why) => ("not tried", why),
        };
        json!({ "node": row.node, "way": row.way, "result": result, "detail": detail })
    };
    output::fields(json!({ "probes": Vec::from_iter(rows.iter().map(probe)) }));

    let cells = |row: &Row| {
        let outcome = match &row.outcome {
            Outcome::Held(how) => how.clone(),
            Outcome::Leak(how) => format!("LEAK: {how}"),
            Outcome::NotTried(why) => format!("NOT TRIED: {why}"),
        };
        [&row.node, row.way, &outcome].map(|text| cell(printable(text))).into()
    };
    if !rows.is_empty() {
        let lines = table(&["node", "way out", "result"], rows.iter().map(cells).collect());
        lines.iter().for_each(|line| println!("{}", line.show(false, usize::MAX)));
    }
}

fn verdict(rows: &[Row]) -> Result<(), String> {
    let leaks = rows.iter().filter(|row| matches!(row.outcome, Outcome::Leak(_))).count();
    match (leaks, rows.iter().filter(|row| matches!(row.outcome, Outcome::NotTried(_))).count()) {
        (0, 0) => Ok(()),
        (0, open) => Err(format!("incomplete: {} could not be made", count(open, "check"))),
        _ => Err(format!("FAILED: {}", count(leaks, "leak"))),
    }
}
