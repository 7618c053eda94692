//! `quorate recover`: a cluster goes on without nodes that are gone for good.
//!
//! It asks every node that answers what it holds of each shard, says what will be lost, and only
//! then does it. What the steps are and why they are safe is in the node
//! (`crates/node/src/replica/recovering.rs`).

use super::client::command;
use super::end;
use super::survey::{Survey, numbers};
use super::text::count;
use crate::cli::{At, RecoverArgs};
use quorate_node::cluster::copies::CopyState;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long a node may take to answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long the cluster map may take to have a leader again.
const ELECTION: Duration = Duration::from_secs(30);

/// How often somebody who must wait asks again.
const AGAIN: Duration = Duration::from_millis(200);

/// What the user types to go on.
const CONSENT: &str = "lose it";

/// A node that is there.
#[derive(Debug, PartialEq, Eq)]
struct Left {
    name: String,
    address: String,
    /// It holds no data, and cannot begin a shard.
    gateway: bool,
    /// The version of the cluster map that it knows.
    map: u64,
}

/// A shard that has no majority, and who has the newest of what is left.
#[derive(Debug, PartialEq, Eq)]
struct Stuck {
    shard: u64,
    meta: bool,
    /// The place in the list of nodes; `None` if no copy is left.
    from: Option<usize>,
}

/// The eventual shards with copies on nodes that are gone. They need no recovery, but may lose writes.
#[derive(Debug, Default, PartialEq, Eq)]
struct Bereft {
    /// How many go on with other copies.
    go_on: usize,
    /// Those that have no other copy with data.
    empty: Vec<u64>,
}

/// What a node says of a shard.
#[derive(Clone, Copy, Debug, Default)]
struct Copy {
    meta: bool,
    holds: bool,
    quorum: bool,
    /// A whole copy, then the term of its last entry, then its length.
    worth: (bool, u64, u64),
}

/// Recovers, or says why there is nothing to recover.
pub(crate) fn recover(args: &RecoverArgs) -> ExitCode {
    end(run(args))
}

fn run(args: &RecoverArgs) -> Result<String, String> {
    let at = &args.at;
    let survey = Survey::take(at);
    let name = |node: u64| survey.member(node).map_or_else(|| node.to_string(), |m| m.name.clone());
    let (mut left, mut gone) = (Vec::new(), Vec::new());
    for asked in &survey.nodes {
        match (&asked.answer, &asked.address) {
            (Ok(answer), Some(address)) => {
                let map = answer.facts.cluster.as_ref().map_or(0, |cluster| cluster.version);
                let gateway = survey.member(asked.node).is_some_and(|member| member.gateway);
                left.push(Left { name: name(asked.node), address: address.clone(), gateway, map });
            }
            // It is not gone, and may have the newest copies.
            (Err(silence), _)
                if asked.node != 0 && (silence.refuses || survey.is_linked(asked.node)) =>
            {
                return Err(format!(
                    "{} runs, and must answer before anything is given up: {silence}",
                    name(asked.node)
                ));
            }
            (Err(silence), _) if asked.node != 0 => {
                gone.push((name(asked.node), silence.why.clone()));
            }
            (Err(why), address) => {
                let address = address.as_deref().unwrap_or("?");
                return Err(format!(
                    "no answer from {address}: {why}; name a node that runs, --at"
                ));
            }
            _ => {}
        }
    }
    if survey.members().is_empty() {
        return Err("this is no cluster that nodes join and leave; nothing was changed".into());
    }
    if gone.is_empty() {
        return Ok("All nodes answer: there is nothing to recover.".into());
    }
    let mut copies = Vec::new();
    for node in &left {
        let lines = command(at, &node.address, &["QUORATE", "RECOVER", "LIST"], PATIENCE)??;
        copies.push(read_copies(&lines)?);
    }
    let stuck = find_stuck(&copies);
    print!("{}", forecast(&left, &gone, &stuck, &find_bereft(&survey)));
    if !args.yes && !consents() {
        return Err("nothing was changed".into());
    }
    carry_out(at, &left, &gone, &stuck)?;
    let done = match stuck.len() {
        0 => format!("{} forgotten", count(gone.len(), "node")),
        shards => format!("{} without a majority, and now served again", count(shards, "shard")),
    };
    Ok(format!(
        "{done}. Further copies are made by themselves, if there are nodes for them: quorate status"
    ))
}

/// Reads the lines of `QUORATE RECOVER LIST`.
fn read_copies(lines: &Value) -> Result<BTreeMap<u64, Copy>, String> {
    let read = |line: &Value| -> Option<(u64, Copy)> {
        let fields: BTreeMap<&str, &str> =
            line.as_str()?.split(' ').filter_map(|field| field.split_once('=')).collect();
        let number = |name: &str| fields.get(name)?.parse::<u64>().ok();
        let is = |name: &str| Some(number(name)? == 1);
        let worth = (is("whole")?, number("term")?, number("last")?);
        let copy = Copy { meta: is("meta")?, holds: is("holds")?, quorum: is("quorum")?, worth };
        Some((number("shard")?, copy))
    };
    let lines = lines.as_array().map_or(&[][..], Vec::as_slice);
    lines.iter().map(|line| read(line).ok_or_else(|| format!("invalid answer: {line}"))).collect()
}

/// The shards without a majority, the cluster map first. `copies` is what each node says.
fn find_stuck(copies: &[BTreeMap<u64, Copy>]) -> Vec<Stuck> {
    /// All copies of a shard together.
    #[derive(Default)]
    struct Seen {
        meta: bool,
        served: bool,
        best: Option<(usize, Copy)>,
    }
    let mut shards: BTreeMap<u64, Seen> = BTreeMap::new();
    for (at, copies) in copies.iter().enumerate() {
        for (shard, copy) in copies {
            let seen = shards.entry(*shard).or_default();
            seen.meta |= copy.meta;
            seen.served |= copy.holds && copy.quorum;
            if copy.holds && seen.best.is_none_or(|(_, best)| copy.worth > best.worth) {
                seen.best = Some((at, *copy));
            }
        }
    }
    let stuck = shards.into_iter().filter(|(_, seen)| !seen.served);
    let stuck = stuck.map(|(shard, seen)| {
        let from = seen.best.map(|(at, _)| at);
        Stuck { shard, meta: seen.meta, from }
    });
    let mut stuck: Vec<Stuck> = stuck.collect();
    stuck.sort_by_key(|stuck| !stuck.meta);
    stuck
}

fn find_bereft(survey: &Survey) -> Bereft {
    let (left, mut bereft) = (numbers(survey), Bereft::default());
    for listed in survey.eventual_shards() {
        // A retired copy serves again if it is the last one.
        let with_data = listed.servers().chain(listed.nodes(CopyState::Retired));
        let (stay, go): (Vec<_>, Vec<_>) = with_data.partition(|node| left.contains(node));
        if stay.is_empty() {
            bereft.empty.push(listed.shard.into());
        } else if !go.is_empty() {
            bereft.go_on += 1;
        }
    }
    bereft
}

/// What will happen, and what it costs.
fn forecast(left: &[Left], gone: &[(String, String)], stuck: &[Stuck], bereft: &Bereft) -> String {
    let mut text = String::from("These nodes do not answer, and will be forgotten for ever:\n");
    for (name, why) in gone {
        text += &format!("  {name}: {why}\n");
    }
    text +=
        "If one of them, or its disk, can be brought back, do that instead: it costs nothing.\n\n";
    if !stuck.is_empty() {
        text += &format!("{} without a majority of their copies:\n", count(stuck.len(), "shard"));
    } else if *bereft == Bereft::default() {
        return text + "All shards have a majority of their copies: no data will be lost.\n";
    } else {
        text += "All strong shards have a majority of their copies, and lose nothing.\n";
    }
    for (at, node) in left.iter().enumerate() {
        let own: Vec<&Stuck> = stuck.iter().filter(|stuck| stuck.from == Some(at)).collect();
        if !own.is_empty() {
            let map =
                if own.iter().any(|stuck| stuck.meta) { ", the cluster map's too" } else { "" };
            text += &format!("  {} go on with what {} has{map}\n", own.len(), node.name);
        }
    }
    let (maps, empty): (Vec<&Stuck>, Vec<&Stuck>) =
        stuck.iter().filter(|stuck| stuck.from.is_none()).partition(|stuck| stuck.meta);
    if !maps.is_empty() {
        text += "  the cluster map's begins anew, with the map that these nodes know\n";
    }
    let empty = empty.into_iter().map(|stuck| &stuck.shard).chain(&bereft.empty);
    let empty: Vec<String> = empty.map(u64::to_string).collect();
    text += "\nWhat will be lost:\n";
    if !stuck.is_empty() {
        text += "  acknowledged writes of the last moments that only nodes which are gone had\n";
    }
    if bereft.go_on > 0 {
        text += &format!(
            "  in {}, the writes that these nodes had not passed on: all that they took while cut off\n",
            count(bereft.go_on, "eventual shard")
        );
    }
    if !empty.is_empty() {
        text += &format!(
            "  EVERYTHING in {} of which no copy is left: {}\n",
            count(empty.len(), "shard"),
            empty.join(", ")
        );
    }
    text + "The nodes that are gone must never be started again with their old data.\n"
}

fn consents() -> bool {
    if !std::io::stdin().is_terminal() {
        println!("\nTo do this, run it again with --yes.");
        return false;
    }
    print!("\nType '{CONSENT}' to go on: ");
    let _ = std::io::stdout().flush();
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).is_ok() && line.trim() == CONSENT
}

fn carry_out(
    at: &At,
    left: &[Left],
    gone: &[(String, String)],
    stuck: &[Stuck],
) -> Result<(), String> {
    let say = |node: &Left, args: &[&str]| -> Result<(), String> {
        let reply = command(at, &node.address, args, PATIENCE)?;
        reply.map(drop).map_err(|error| format!("{} refuses: {error}", node.name))
    };
    // Until those who are left have seen that the others are gone, and have elected one of them.
    let insist = |node: &Left, args: &[&str], passing: &str| -> Result<(), String> {
        let deadline = Instant::now() + ELECTION;
        loop {
            match say(node, args) {
                Err(why) if why.contains(passing) && Instant::now() < deadline => {
                    std::thread::sleep(AGAIN);
                }
                done => return done,
            }
        }
    };
    // One that cannot go on does not keep the others from it, but no node is forgotten before all do.
    let mut failed = Vec::new();
    for stuck in stuck {
        if let Some(from) = stuck.from {
            let done =
                insist(&left[from], &["QUORATE", "RECOVER", &stuck.shard.to_string()], "try again");
            match done {
                Err(why) if stuck.meta => return Err(why),
                Err(why) => failed.push(format!("shard {}: {why}", stuck.shard)),
                Ok(()) => {}
            }
        }
    }
    if !failed.is_empty() {
        failed.push("no node was forgotten: run it again".into());
        return Err(failed.join("\n"));
    }
    let anew = |stuck: &&Stuck| stuck.from.is_none();
    let with_data = left.iter().filter(|node| !node.gateway);
    let first = with_data.max_by_key(|node| node.map).ok_or("no node with data is left")?;
    // Only the cluster map's shard can begin before those that had it are forgotten: that takes it.
    for stuck in stuck.iter().filter(anew).filter(|stuck| stuck.meta) {
        let shard = stuck.shard.to_string();
        insist(first, &["QUORATE", "RECOVER", &shard, "ANEW"], "may have a copy")?;
    }
    for (name, _) in gone {
        insist(first, &["QUORATE", "NODE", "FORGET", name], "NOQUORUM")?;
    }
    for stuck in stuck.iter().filter(anew).filter(|stuck| !stuck.meta) {
        // Each node hears of the new map by itself, and then lets go of those that are gone.
        let shard = stuck.shard.to_string();
        insist(first, &["QUORATE", "RECOVER", &shard, "ANEW"], "forget it first")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::look::survey::testing::{survey, with_eventual};
    use serde_json::json;

    fn copies(lines: &[&str]) -> BTreeMap<u64, Copy> {
        read_copies(&json!(lines)).unwrap()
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
        let stuck = find_stuck(&[a, b]);
        let expected = [(3, true, Some(1)), (0, false, Some(0)), (2, false, None)];
        let expected = expected.map(|(shard, meta, from)| Stuck { shard, meta, from });
        assert_eq!(stuck, expected);
        let left = ["a", "b"].map(|name| Left {
            name: name.into(),
            address: String::new(),
            gateway: false,
            map: 1,
        });
        let text = forecast(
            &left,
            &[("c".into(), "nothing listens there".into())],
            &stuck,
            &Bereft::default(),
        );
        assert!(text.contains("EVERYTHING in 1 shard of which no copy is left: 2"), "{text}");
        assert!(text.contains("1 go on with what b has, the cluster map's too"), "{text}");
        assert!(read_copies(&json!(["shard=1"])).is_err());
    }

    #[test]
    fn what_eventual_shards_lose_is_said_though_they_need_no_majority() {
        let mut nodes = with_eventual();
        let copies = json!([{"node": 3, "state": "serving"}, {"node": 1, "state": "joining"}]);
        let all = nodes[1]["cluster"]["eventual"].as_array_mut().unwrap();
        all.push(json!({"shard": 5, "copies": copies}));
        nodes[2] = json!("nothing listens there");
        let bereft = find_bereft(&survey(&nodes));
        assert_eq!(bereft, Bereft { go_on: 1, empty: vec![5] });
        let text = forecast(&[], &[], &[], &bereft);
        assert!(text.contains("in 1 eventual shard, the writes that these nodes"), "{text}");
        assert!(text.contains("EVERYTHING in 1 shard") && !text.contains("no data"), "{text}");
    }
}
