//! `quorate recover`: restarts shards after the permanent loss of nodes.
//!
//! Collects the surviving replicas and reports what will be lost before changing anything.
//! `crates/node-control/src/membership/recovery.rs` explains the steps and why they are safe.

use super::end;
use crate::cli::RecoverArgs;
use quorate_base::ids::NodeId;
use quorate_base::text::{printable, shell_quote};
use quorate_client::args::At;
use quorate_client::connection::RequestError;
use quorate_client::output;
use quorate_client::route::Route;
use quorate_client::survey::{Survey, numbers};
use quorate_client::terminal::count;
use quorate_cluster::replica_sets::EventualState;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for the meta group to elect a leader.
const ELECTION: Duration = Duration::from_secs(30);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The confirmation that the user must type.
const CONSENT: &str = "lose it";

/// A surviving node.
#[derive(Debug, PartialEq, Eq)]
struct Survivor {
    name: String,
    route: Route,
    /// A gateway cannot host a shard.
    gateway: bool,
    /// The version of the cluster map that it knows.
    map: u64,
}

/// A shard without a majority, and the plan to recover it.
#[derive(Debug, PartialEq, Eq)]
struct Stuck {
    shard: u64,
    meta: bool,
    /// The index of the survivor with the newest replica, if any.
    from: Option<usize>,
    /// Every surviving replica has lost data.
    is_incomplete: bool,
    /// The shard would restart outside its regions.
    is_outside: bool,
    /// Its space is strict, so that cannot be forced.
    is_strict: bool,
    /// The survivor that restarts the shard empty if no replica is left; `None` if all are
    /// gateways.
    founder: Option<usize>,
    /// An earlier recovery removed the shard's nodes but left it down.
    was_left_down: bool,
    /// Its replicas reach each other, but too many of them are incomplete or missing to elect a leader.
    is_stranded: bool,
}

/// The eventual shards with replicas on lost nodes. They need no recovery, but may lose writes.
#[derive(Debug, Default, PartialEq, Eq)]
struct EventualLoss {
    /// The number of shards with a surviving replica.
    surviving: usize,
    /// Those among them in which no surviving replica serves.
    damaged: usize,
    /// The shards with no surviving data.
    empty: Vec<u64>,
}

/// One node's report on a shard.
#[derive(Clone, Copy, Debug, Default)]
struct Copy {
    meta: bool,
    holds: bool,
    quorum: bool,
    /// It has had no leader for longer than an election takes.
    is_leaderless: bool,
    members: usize,
    /// Ranks replicas by usability, last term and last index. One that has lost the end of its log may
    /// still be ahead of a complete one.
    worth: (bool, u64, u64),
    commit: u64,
    is_complete: bool,
    is_founded: bool,
    /// The shard exists and is restricted to some regions.
    is_restricted: bool,
    is_strict: bool,
    /// The node is outside those regions.
    is_outside: bool,
    /// At least half of the shard's members were forgotten.
    has_lost_members: bool,
}

/// Runs `quorate recover`.
pub(crate) fn recover(args: &RecoverArgs) -> ExitCode {
    end(run(args))
}

fn run(args: &RecoverArgs) -> Result<String, String> {
    let at = &args.at;
    let survey = Survey::take(at);
    let (left, gone) = sort_nodes(at, &survey)?;
    if survey.members().is_empty() {
        return Err(
            "recovery does not apply to a standalone node or static cluster; nothing was changed"
                .into(),
        );
    }
    let mut copies = Vec::new();
    for node in &left {
        let lines = node.route.ask(at, &["RECOVER", "LIST"], TIMEOUT)?;
        copies.push(read_copies(&lines, |node| survey.member(node).is_some())?);
    }
    let mut stuck = find_stuck(&left, &copies);
    let is_nowhere = |it: &&Stuck| {
        let is_founded = copies.iter().filter_map(|all| all.get(&it.shard)).all(|it| it.is_founded);
        gone.is_empty() && it.from.is_none() && !it.was_left_down && is_founded
    };
    let nowhere = stuck.iter().any(|it| is_nowhere(&it)).then(|| {
        format!(
            "No node has a replica of {}. If this persists, stop the node that had it and run this \
             again, which gives up its data",
            shard_list(stuck.iter().filter(is_nowhere))
        )
    });
    // While all nodes answer, a shard without a majority is only waiting for a link or an election.
    stuck.retain(|stuck| !gone.is_empty() || stuck.was_left_down || stuck.is_stranded);
    let (down, stuck): (Vec<_>, Vec<_>) =
        stuck.into_iter().partition(|stuck| stuck.is_outside && (stuck.is_strict || !args.force));
    let mut still_down: Vec<String> = staying_down(&down);
    still_down.extend(nowhere);
    if gone.is_empty() && survey.lacks_meta_group() && !stuck.iter().any(|it| it.meta) {
        still_down.push("No node has a replica of the cluster map. Stop the node that had it, and run this again".into());
    }
    still_down.extend(survey.shards().iter().filter_map(|led| {
        let (node, shard) = (name_of(&survey, survey.leader_without_replica(led)?), led.shard.shard);
        Some(format!(
            "{node} has lost the only voting replica of shard {shard}. Stop it and run this again, to \
             continue from the other replica"
        ))
    }));
    still_down.extend(eventual_spaces_down(at, &survey, &left)?);
    let still_down = (!still_down.is_empty()).then(|| still_down.join(". "));
    if gone.is_empty() && stuck.is_empty() {
        let mut led = survey.shards().into_iter();
        if led.any(|it| survey.is_stranded(&it) && survey.leader_without_replica(&it).is_none()) {
            return Err(
                "some shards have only just lost their leader; try again in a few seconds".into()
            );
        }
        let nothing = "All nodes answer: there is nothing to recover.";
        return still_down.map_or(Ok(nothing.into()), Err);
    }
    let loss = if gone.is_empty() { EventualLoss::default() } else { find_eventual_loss(&survey) };
    let rules = stuck.iter().any(|it| it.meta).then(|| surviving_rules(at, &left)).transpose()?;
    let shard = |it: &Stuck| {
        let from = it.from.map(|at| &left[at].name);
        json!({ "shard": it.shard, "from": from, "incomplete": it.is_incomplete })
    };
    output::fields(json!({
        "lost_nodes": Vec::from_iter(gone.iter().map(|it| &it.0)),
        "shards": Vec::from_iter(stuck.iter().map(shard)),
        "left_down": Vec::from_iter(down.iter().map(|it| it.shard)),
        "emptied_eventual_shards": loss.empty,
    }));
    print!("{}{}", forecast(&left, &gone, (&stuck, &down), &loss), rules.unwrap_or_default());
    for space in survey.byzantine().iter().filter(|_| !gone.is_empty()) {
        println!("{}", super::byzantine::recovery_warning(&space.status));
    }
    if !args.yes && !consents() {
        return Err("nothing was changed".into());
    }
    let silent = survey.nodes.iter().filter(|it| it.node != 0 && it.answer.is_err());
    carry_out(at, &left, &Vec::from_iter(silent.map(|it| it.node)), &stuck)?;
    let done = match stuck.len() {
        0 => format!("{} removed", count(gone.len(), "node")),
        shards => format!("{} recovered and now served again", count(shards, "shard")),
    };
    match still_down {
        Some(rest) => Err(format!("{done}. {rest}")),
        None => Ok(format!(
            "{done}. Missing replicas are replaced automatically if there are enough nodes: \
             quorate status"
        )),
    }
}

fn name_of(survey: &Survey, node: NodeId) -> String {
    survey.member(node).map_or_else(|| node.to_string(), |member| member.name.clone())
}

/// The name of a node that is gone, and how it has failed to answer.
type Gone = (String, String);

/// Sorts the nodes into survivors and the others. Fails if one runs but does not answer.
fn sort_nodes(at: &At, survey: &Survey) -> Result<(Vec<Survivor>, Vec<Gone>), String> {
    let name = |node| name_of(survey, node);
    let must_answer = |node, why: &dyn std::fmt::Display| {
        format!("{} is running and must answer before recovery can start: {why}", name(node))
    };
    let (mut left, mut gone) = (Vec::new(), Vec::new());
    for surveyed in &survey.nodes {
        match (&surveyed.answer, &surveyed.address) {
            (Ok(answer), Some(address)) => {
                let map = answer.facts.cluster.as_ref().map_or(0, |cluster| cluster.version);
                let gateway = survey.member(surveyed.node).is_some_and(|member| member.gateway);
                left.push(Survivor {
                    name: name(surveyed.node),
                    route: Route::find(at, surveyed.node, address)
                        .map_err(|why| must_answer(surveyed.node, &why))?,
                    gateway,
                    map,
                });
            }
            // The node is running and may have the newest replicas.
            (Err(silence), _)
                if surveyed.node != 0 && (silence.refuses() || survey.is_linked(surveyed.node)) =>
            {
                return Err(must_answer(surveyed.node, silence));
            }
            (Err(silence), _) if surveyed.node != 0 => {
                gone.push((name(surveyed.node), silence.why.clone()));
            }
            (Err(why), address) => {
                let address = address.as_deref().unwrap_or("?");
                return Err(format!(
                    "no answer from {address}: {why}; specify a running node with --at"
                ));
            }
            _ => {}
        }
    }
    Ok((left, gone))
}

/// Returns advice for shards that cannot restart inside their regions.
fn staying_down(down: &[Stuck]) -> Vec<String> {
    let ways_out = [
        (false, "--force starts them outside"),
        (
            true,
            "their space is strict, so --force starts them outside only after `quorate space alter \
             NAME --no-strict --release`",
        ),
    ];
    let advice = |(is_strict, way_out)| {
        let mut shards = down.iter().filter(|stuck| stuck.is_strict == is_strict).peekable();
        shards.peek()?;
        Some(format!(
            "Left down, because they could only restart outside their space's regions: {}. For \
             those without a replica, add a node there and run this again; {way_out}",
            shard_list(shards)
        ))
    };
    ways_out.into_iter().filter_map(advice).collect()
}

/// Lists the residency rules that the recovered map will have. Fails unless all survivors know the
/// same ones, since the map continues from that of any one of them.
fn surviving_rules(at: &At, left: &[Survivor]) -> Result<String, String> {
    let mut lists = BTreeSet::new();
    for node in left {
        let spaces = node.route.ask(at, &["SPACE", "LIST"], TIMEOUT)?;
        let strict =
            spaces.as_array().into_iter().flatten().filter(|it| !it["residency"].is_null());
        let text = |value: &Value| printable(value.as_str().unwrap_or_default());
        let line =
            |space: &Value| format!("  {}: {}\n", text(&space["name"]), text(&space["regions"]));
        lists.insert(strict.map(line).collect::<String>());
    }
    if lists.len() > 1 {
        return Err(
            "the surviving nodes know different residency rules, so one could be lost; let \
             them reach each other, and run this again"
                .into(),
        );
    }
    let heading =
        "\nThese spaces stay strict. A later rule reached no survivor, and must be set again:";
    Ok(lists
        .pop_first()
        .filter(|it| !it.is_empty())
        .map(|it| format!("{heading}\n{it}"))
        .unwrap_or_default())
}

/// Returns advice for each eventual space that has lost a shard and all nodes in its regions.
fn eventual_spaces_down(
    at: &At,
    survey: &Survey,
    left: &[Survivor],
) -> Result<Vec<String>, String> {
    let empty = find_eventual_loss(survey).empty;
    let lost = survey.eventual_shards().iter().filter(|it| empty.contains(&it.shard.into()));
    let lost: BTreeSet<_> = lost.map(|it| it.space).collect();
    let spaces = survey.answers().flat_map(|facts| &facts.spaces);
    let names: BTreeSet<_> = spaces.filter(|it| lost.contains(&it.id)).map(|it| &it.name).collect();
    let hosts = numbers(survey).into_iter().filter_map(|node| survey.member(node));
    let hosts: Vec<_> = hosts.filter(|member| !member.gateway).collect();
    let mut advice = Vec::new();
    for name in names {
        let space = left[0].route.ask(at, &["SPACE", "SHOW", name], TIMEOUT)?;
        let regions = space["regions"].as_str().unwrap_or_default();
        let has_host = |region: &str| hosts.iter().any(|member| member.region == region);
        if !regions.is_empty() && !regions.split(',').any(has_host) {
            advice.push(format!(
                "Left down, because no node is left in its regions ({}): the eventual space '{}'. It \
                 restarts when a node joins there, or outside after: quorate space alter {} --regions any{}{}",
                printable(regions),
                printable(name),
                shell_quote(name),
                if space["residency"].is_null() { "" } else { " --release" },
                at.flags()
            ));
        }
    }
    Ok(advice)
}

fn shard_list<'a>(shards: impl Iterator<Item = &'a Stuck>) -> String {
    let shards: Vec<String> = shards.map(|stuck| stuck.shard.to_string()).collect();
    format!("{} {}", if shards.len() == 1 { "shard" } else { "shards" }, shards.join(", "))
}

/// Parses `QUORATE RECOVER LIST`. Earlier releases omit the region fields.
fn read_copies(
    lines: &Value,
    is_member: impl Fn(u64) -> bool,
) -> Result<BTreeMap<u64, Copy>, String> {
    let read = |line: &Value| -> Option<(u64, Copy)> {
        let fields: BTreeMap<&str, &str> =
            line.as_str()?.split(' ').filter_map(|field| field.split_once('=')).collect();
        let number = |name: &str| fields.get(name)?.parse::<u64>().ok();
        let is = |name: &str| Some(number(name)? == 1);
        let members = fields.get("members")?.split(',').filter_map(|node| node.parse().ok());
        let (known, forgotten): (Vec<u64>, Vec<u64>) = members.partition(|node| is_member(*node));
        let copy = Copy {
            meta: is("meta")?,
            holds: is("holds")?,
            quorum: is("quorum")?,
            is_leaderless: is("leaderless") == Some(true),
            members: known.len() + forgotten.len(),
            worth: (is("whole")? || is("usable") == Some(true), number("term")?, number("last")?),
            commit: number("commit").unwrap_or(0),
            is_complete: is("whole")?,
            is_founded: is("founded") == Some(true),
            is_restricted: is("restricted") == Some(true) && is("founded") == Some(true),
            is_strict: is("strict") == Some(true),
            is_outside: is("allowed") == Some(false),
            has_lost_members: !forgotten.is_empty() && forgotten.len() >= known.len(),
        };
        Some((number("shard")?, copy))
    };
    let lines = lines.as_array().map_or(&[][..], Vec::as_slice);
    lines.iter().map(|line| read(line).ok_or_else(|| format!("invalid answer: {line}"))).collect()
}

/// Returns the shards without a majority, the meta group first. `copies` is parallel to `left`.
fn find_stuck(left: &[Survivor], copies: &[BTreeMap<u64, Copy>]) -> Vec<Stuck> {
    let mut shards: BTreeMap<u64, Vec<(usize, Copy)>> = BTreeMap::new();
    for (at, copies) in copies.iter().enumerate() {
        for (shard, copy) in copies {
            shards.entry(*shard).or_default().push((at, *copy));
        }
    }
    shards.retain(|_, said| is_stranded(said) || !said.iter().any(|(_, it)| it.holds && it.quorum));
    let stuck = shards.into_iter().map(|(shard, said)| {
        // Recency outranks region: an older replica would lose writes that still exist.
        let holders = said.iter().rev().filter(|(_, copy)| copy.holds);
        // A rolled-back leader has the highest term, but lacks committed entries.
        let commit = holders.clone().filter(|(_, it)| it.worth.0).map(|(_, it)| it.commit).max();
        let best = holders.max_by_key(|(_, copy)| {
            let (is_usable, _, last) = copy.worth;
            (is_usable, Some(last) >= commit, copy.worth, !copy.is_outside, copy.is_complete)
        });
        let with_data = said.iter().filter(|(at, _)| !left[*at].gateway);
        let founder = with_data.max_by_key(|(at, copy)| (!copy.is_outside, left[*at].map));
        Stuck {
            shard,
            meta: said.iter().any(|(_, copy)| copy.meta),
            from: best.map(|(at, _)| *at),
            is_incomplete: best.is_some() && !said.iter().any(|(_, it)| it.holds && it.is_complete),
            is_outside: best.or(founder).is_some_and(|(_, copy)| copy.is_outside),
            is_strict: said.iter().any(|(_, copy)| copy.is_strict),
            founder: founder.map(|(at, _)| *at),
            is_stranded: is_stranded(&said),
            was_left_down: said.iter().all(|(_, copy)| copy.is_restricted)
                && best.is_none_or(|(_, copy)| copy.has_lost_members),
        }
    });
    let mut stuck: Vec<Stuck> = stuck.collect();
    stuck.sort_by_key(|stuck| !stuck.meta);
    stuck
}

fn is_stranded(said: &[(usize, Copy)]) -> bool {
    let holders = || said.iter().map(|(_, copy)| copy).filter(|copy| copy.holds);
    let complete = holders().filter(|copy| copy.is_complete).count();
    holders().all(|copy| copy.quorum && copy.is_leaderless && 2 * complete <= copy.members)
        && holders().count() > 0
}

fn find_eventual_loss(survey: &Survey) -> EventualLoss {
    let (left, mut loss) = (numbers(survey), EventualLoss::default());
    for listed in survey.eventual_shards() {
        // A retired replica serves again if it is the last one.
        let with_data = listed.servers().chain(listed.nodes(EventualState::Retired));
        let (stay, go): (Vec<_>, Vec<_>) = with_data.partition(|node| left.contains(node));
        if stay.is_empty() {
            loss.empty.push(listed.shard.into());
        } else if !go.is_empty() {
            loss.surviving += 1;
            let mut left = survey.answers().filter(|facts| stay.contains(&facts.node));
            loss.damaged += usize::from(!left.any(|facts| facts.has_whole(listed.shard)));
        }
    }
    loss
}

/// Describes the plan and the data that it loses.
fn forecast(
    left: &[Survivor],
    gone: &[(String, String)],
    (stuck, down): (&[Stuck], &[Stuck]),
    loss: &EventualLoss,
) -> String {
    let mut text = String::new();
    if !gone.is_empty() {
        text += "These nodes do not answer and will be removed permanently:\n";
        for (name, why) in gone {
            text += &format!("  {}: {}\n", printable(name), printable(why));
        }
        text += "If you can bring back one of them, or its disk, do that instead: it loses no \
             data.\n\n";
    }
    let without_majority = stuck.len() + down.len();
    if without_majority > 0 {
        text += &format!(
            "{} without a majority of their replicas:\n",
            count(without_majority, "shard")
        );
    } else if *loss == EventualLoss::default() {
        return text + "All shards have a majority of their replicas: no data will be lost.\n";
    } else {
        text += "All strong shards have a majority of their replicas and lose nothing.\n";
    }
    if !down.is_empty() {
        let shards = shard_list(down.iter());
        text += &format!("  left down rather than started outside their regions: {shards}\n");
    }
    if stuck.iter().any(|stuck| stuck.is_outside) {
        let shards = shard_list(stuck.iter().filter(|stuck| stuck.is_outside));
        text += &format!("  started OUTSIDE their regions, because of --force: {shards}\n");
    }
    for (at, node) in left.iter().enumerate() {
        let own: Vec<&Stuck> = stuck.iter().filter(|stuck| stuck.from == Some(at)).collect();
        if !own.is_empty() {
            let map =
                if own.iter().any(|stuck| stuck.meta) { ", including the meta group" } else { "" };
            text += &format!(
                "  {} will continue from the data on {}{map}\n",
                own.len(),
                printable(&node.name)
            );
        }
    }
    let (maps, empty): (Vec<&Stuck>, Vec<&Stuck>) =
        stuck.iter().chain(down).filter(|stuck| stuck.from.is_none()).partition(|stuck| stuck.meta);
    if !maps.is_empty() {
        text += "  the meta group restarts from the survivors' cluster map\n";
    }
    let empty = empty.into_iter().map(|stuck| &stuck.shard).chain(&loss.empty);
    let empty: Vec<String> = empty.map(u64::to_string).collect();
    text += "\nWhat will be lost:\n";
    if stuck.iter().any(|stuck| stuck.is_stranded) {
        text += "  the acknowledged writes that only the damaged replicas had, and have lost\n";
    }
    if down.len() + stuck.iter().filter(|it| !it.is_stranded || !gone.is_empty()).count() > 0 {
        text += "  recent acknowledged writes that only the lost nodes had\n";
    }
    if stuck.iter().any(|stuck| stuck.is_incomplete) {
        let shards = shard_list(stuck.iter().filter(|stuck| stuck.is_incomplete));
        text +=
            &format!("  possibly EVERYTHING in {shards}, of which no complete replica is left\n");
    }
    if loss.surviving > 0 {
        text += &format!(
            "  in {}, the writes that these nodes had not replicated, including all accepted \
             while partitioned\n",
            count(loss.surviving, "eventual shard")
        );
    }
    if loss.damaged > 0 {
        text += &format!(
            "  in {} whose surviving replicas are damaged, also the writes that those have lost; if \
             such a shard stays down, salvage its replica with `quorate check`\n",
            count(loss.damaged, "eventual shard")
        );
    }
    if !empty.is_empty() {
        text += &format!(
            "  EVERYTHING in {} with no surviving replica: {}\n",
            count(empty.len(), "shard"),
            empty.join(", ")
        );
    }
    text + if gone.is_empty() {
        ""
    } else {
        "Never restart the removed nodes with their old data.\n"
    }
}

fn consents() -> bool {
    if !std::io::stdin().is_terminal() || output::is_json() {
        println!("\nTo do this, run it again with --yes.");
        return false;
    }
    print!("\nType '{CONSENT}' to continue: ");
    let _ = std::io::stdout().flush();
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).is_ok() && line.trim() == CONSENT
}

fn carry_out(at: &At, left: &[Survivor], gone: &[NodeId], stuck: &[Stuck]) -> Result<(), String> {
    let say = |node: &Survivor, args: &[&str]| -> Result<(), String> {
        node.route.ask(at, args, TIMEOUT).map(drop).map_err(|error| match error {
            RequestError::Reply(text) => format!("{} refuses: {text}", node.name),
            RequestError::Connection(why) => why,
        })
    };
    // Retry until the survivors have detected the loss and elected a leader.
    let insist = |node: &Survivor, args: &[&str], passing: &str| -> Result<(), String> {
        let deadline = Instant::now() + ELECTION;
        loop {
            match say(node, args) {
                Err(why) if why.contains(passing) && Instant::now() < deadline => {
                    std::thread::sleep(RETRY_PAUSE);
                }
                done => return done,
            }
        }
    };
    let restart = |node: &Survivor, stuck: &Stuck, passing: &str| {
        let shard = stuck.shard.to_string();
        let mut words = vec!["RECOVER", &shard];
        words.extend(stuck.from.is_none().then_some("EMPTY"));
        words.extend(stuck.is_outside.then_some("FORCE"));
        insist(node, &words, passing)
    };
    // A failed shard does not stop the others, but no node is forgotten until all succeed.
    let mut failed = Vec::new();
    for stuck in stuck {
        if let Some(from) = stuck.from {
            match restart(&left[from], stuck, "try again") {
                Err(why) if stuck.meta => return Err(why),
                Err(why) => failed.push(format!("shard {}: {why}", stuck.shard)),
                Ok(()) => {}
            }
        }
    }
    if !failed.is_empty() {
        failed.push("no node was removed: run this command again".into());
        return Err(failed.join("\n"));
    }
    let fresh = |stuck: &&Stuck| stuck.from.is_none();
    let with_data = left.iter().filter(|node| !node.gateway);
    let first = with_data.max_by_key(|node| node.map).ok_or("no node with data is left")?;
    // Forgetting a node needs the meta group, so it alone restarts empty beforehand.
    for stuck in stuck.iter().filter(fresh).filter(|stuck| stuck.meta) {
        restart(first, stuck, "may have a copy")?;
    }
    // An empty node that has waited for a majority may have taken the name by now, and the cluster then
    // removes its predecessor.
    for node in gone {
        match insist(first, &["NODE", "FORGET", &node.to_string()], "NOQUORUM") {
            Err(why) if !why.contains(&format!("no node '{node}'")) => return Err(why),
            _ => {}
        }
    }
    for stuck in stuck.iter().filter(fresh).filter(|stuck| !stuck.meta) {
        // Retry until the node has received the map without the lost nodes.
        restart(stuck.founder.map_or(first, |at| &left[at]), stuck, "forget it first")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::survey::testing::{survey, with_eventual};
    use serde_json::json;

    fn copies(lines: &[&str]) -> BTreeMap<u64, Copy> {
        read_copies(&json!(lines), |node| node != 9).unwrap()
    }

    fn two_nodes() -> [Survivor; 2] {
        ["a", "b"].map(|name| Survivor {
            name: name.into(),
            route: Route::default(),
            gateway: false,
            map: 1,
        })
    }

    #[test]
    fn a_shard_goes_on_inside_its_regions_if_that_loses_nothing() {
        let said = |allowed: u8, (holds, last, members): (u8, u64, &str)| {
            copies(&[&format!(
                "shard=0 meta=0 holds={holds} whole={holds} quorum=0 term=1 last={last} \
                 members={members} restricted=1 allowed={allowed} founded=1"
            )])
        };
        let (none, old, new, cut_off) = ((0, 0, ""), (1, 5, "1,9"), (1, 6, "1,9"), (1, 6, "1,2,9"));
        for (a, b, expected) in [
            (said(1, none), said(0, none), (None, false, true)),
            (said(0, none), said(0, none), (None, true, true)),
            (said(0, old), said(1, old), (Some(1), false, true)),
            (said(0, new), said(1, old), (Some(0), true, true)),
            (said(1, cut_off), said(1, cut_off), (Some(0), false, false)),
        ] {
            let founder = usize::from(a[&0].is_outside || !b[&0].is_outside);
            let stuck = find_stuck(&two_nodes(), &[a, b]).remove(0);
            assert_eq!((stuck.from, stuck.is_outside, stuck.was_left_down), expected);
            assert_eq!(stuck.founder, Some(founder));
        }
        let down = find_stuck(&two_nodes(), &[said(0, none)]);
        let text = forecast(&two_nodes(), &[], (&[], &down), &EventualLoss::default());
        assert!(text.contains("outside their regions: shard 0") && text.contains("EVERYTHING"));
    }

    #[test]
    fn the_newest_whole_copy_is_chosen_and_the_map_comes_first() {
        let a = copies(&[
            "shard=0 meta=0 holds=1 whole=1 quorum=0 term=3 last=10 members=1,2,3",
            "shard=1 meta=0 holds=1 whole=1 quorum=1 term=3 last=10 members=1,4",
            "shard=2 meta=0 holds=0 whole=0 quorum=0 term=0 last=0 members=2,3",
            "shard=3 meta=1 holds=1 whole=1 quorum=0 term=2 last=90 members=1,2,3,4,5",
        ]);
        let b = copies(&[
            "shard=0 meta=0 holds=1 whole=0 quorum=0 term=4 last=10 members=1,2,3",
            "shard=1 meta=0 holds=1 whole=1 quorum=1 term=3 last=11 members=1,4",
            "shard=2 meta=0 holds=0 whole=0 quorum=0 term=0 last=0 members=2,3",
            "shard=3 meta=1 holds=1 whole=1 quorum=0 term=3 last=80 members=1,2,3,4,5",
        ]);
        let left = two_nodes();
        let stuck = find_stuck(&left, &[a, b]);
        let found = Vec::from_iter(stuck.iter().map(|stuck| (stuck.shard, stuck.meta, stuck.from)));
        assert_eq!(found, [(3, true, Some(1)), (0, false, Some(0)), (2, false, None)]);
        assert!(stuck.iter().all(|stuck| !stuck.is_outside && !stuck.was_left_down));
        let text = forecast(
            &left,
            &[("c".into(), "connection refused".into())],
            (&stuck, &[]),
            &EventualLoss::default(),
        );
        assert!(text.contains("EVERYTHING in 1 shard with no surviving replica: 2"), "{text}");
        assert!(
            text.contains("1 will continue from the data on b, including the meta group"),
            "{text}"
        );
        assert!(read_copies(&json!(["shard=1"]), |_| true).is_err());
    }

    #[test]
    fn a_replica_that_lacks_committed_entries_is_not_chosen_for_its_term() {
        let line = "shard=0 meta=0 holds=1 quorum=0 members=1,2";
        let rolled_back = copies(&[&format!("{line} whole=0 usable=1 term=2 last=9 commit=9")]);
        let learner = copies(&[&format!("{line} whole=1 term=1 last=28 commit=27")]);
        assert_eq!(find_stuck(&two_nodes(), &[rolled_back, learner])[0].from, Some(1));
    }

    #[test]
    fn a_shard_is_stranded_if_most_members_answer_but_have_no_replica() {
        let said = |holds: u8| {
            copies(&[&format!(
                "shard=0 meta=0 holds={holds} whole={holds} quorum=1 term=1 last=5 members=1,2,3 \
                 leaderless=1"
            )])
        };
        let stuck = find_stuck(&two_nodes(), &[said(0), said(1)]).remove(0);
        assert_eq!((stuck.from, stuck.is_stranded), (Some(1), true));
        assert_eq!(find_stuck(&two_nodes(), &[said(1), said(1)]), []);
    }

    #[test]
    fn what_eventual_shards_lose_is_said_though_they_need_no_majority() {
        let mut nodes = with_eventual();
        let copies = json!([{"node": 3, "state": "serving"}, {"node": 1, "state": "joining"}]);
        let all = nodes[1]["cluster"]["eventual"].as_array_mut().unwrap();
        all.push(json!({"shard": 5, "copies": copies}));
        nodes[2] = json!("connection refused");
        let loss = find_eventual_loss(&survey(&nodes));
        assert_eq!(loss, EventualLoss { surviving: 1, damaged: 0, empty: vec![5] });
        let text = forecast(&[], &[], (&[], &[]), &loss);
        assert!(text.contains("in 1 eventual shard, the writes that these nodes"), "{text}");
        assert!(text.contains("EVERYTHING in 1 shard") && !text.contains("no data"), "{text}");
    }
}
