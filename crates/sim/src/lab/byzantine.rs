//! The same lie corrupts a strong space and changes nothing in a byzantine one, until two of four lie.

use super::bench::{Bench, Spaces};
use super::calls::{Call, Client};
use super::report::{Check, Report, Run, row};
use super::settings::Settings;
use super::words::span;
use super::{Error, Experiment};
use crate::queue::{MILLISECOND, SECOND};

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "byzantine",
    title: "The Byzantine Generals: a node that lies",
    watch: "Generals must agree on an order, although a traitor among them passes on a false one. \
         Lamport, Shostak and Pease showed in 1982 that f traitors take 3f+1 generals if orders \
        are unsigned. Signatures expose a forgery, but where messages can be late \
        the bound stays. Raft assumes \
         that nobody lies. Here a traitor replaces `attack` with `defend` in everything that it \
         sends. Watch what Bob reads in a strong space, in a byzantine space, and with a second traitor.",
    topics: &["byzantine-generals", "bft", "traitor"],
    options: &["--latency"],
    variations: &[("--latency 40ms", "How many more message delays does distrust cost?")],
    nodes: 5..=5,
    play,
};

const TRUTH: &str = "attack";
const LIE: &str = "defend";

/// What one run has shown.
struct Outcome {
    /// A write before anyone lies.
    plain: Call,
    write: Call,
    read: Call,
    /// A read after the first traitor has lost power and any other has stopped lying.
    later: Call,
    traitors: Vec<String>,
    accused: Vec<String>,
}

fn play(settings: &Settings) -> Result<Report, Error> {
    let (first, strong) = run(settings, "A strong space, one traitor", false, 1)?;
    let (second, one) = run(settings, "A byzantine space, one traitor", true, 1)?;
    let (third, two) = run(settings, "A byzantine space, two traitors", true, 2)?;
    let line = |title: &str, cell: fn(&Outcome) -> String| {
        row![title, cell(&strong), cell(&one), cell(&two)]
    };
    let table = vec![
        row!["", "strong", "byzantine", "two traitors"],
        line("a write without lies", |it| span(it.plain.took())),
        line("Alice orders attack", |it| it.write.said()),
        line("Bob reads", |it| it.read.said()),
        line("after the lies end", |it| it.later.said()),
        line("named as wrong", |it| names(&it.accused)),
    ];
    let checks = vec![
        Check::new(
            one.write.is_acknowledged()
                && [&one.read, &one.later].iter().all(|it| it.said() == TRUTH),
            format!("One traitor of four changes nothing: Bob read `{}`.", one.read.said()),
        ),
        Check::new(
            one.accused == one.traitors,
            format!("The traitor is found out: the gateway named {}.", names(&one.accused)),
        ),
    ];
    let cost = format!(
        "Without lies a write took {} instead of {}, and reads cost as much. It takes four replicas \
         to tolerate one traitor. With two, Bob read `{}`: tolerating them takes seven.",
        span(one.plain.took()),
        span(strong.plain.took()),
        two.read.said()
    );
    Ok(Report { runs: vec![first, second, third], table: Some(table), checks, cost })
}

fn run(
    settings: &Settings,
    title: &str,
    is_byzantine: bool,
    traitors: usize,
) -> Result<(Run, Outcome), Error> {
    let mut bench = Bench::new(settings.cluster(5, 5 * MILLISECOND), Spaces::Strong)?;
    let gateway = if bench.leader() == Some(4) { 0 } else { 4 };
    let mut generals = Vec::from_iter((0..5).filter(|node| *node != gateway));
    if is_byzantine {
        let timeout_ms = (8 * bench.latency() / MILLISECOND).max(500);
        bench.cluster.create_byzantine_space(("army", "army:"), timeout_ms, &generals, &[gateway]);
        bench.run_for(SECOND + 20 * bench.latency());
        bench.ignore_shards();
    }
    let (alice, bob) = (Client::alice(gateway), Client::bob(gateway));
    let plain = bench.ask(alice, "SET army:order wait")?;
    let how = if is_byzantine {
        "The leader proposes, all vote twice, and the gateway waits for two equal answers"
    } else {
        "The leader tells the others, and they believe it"
    };
    bench.narrate(format!("Nobody lies yet. {}. {how}.", plain.story()));
    bench.run_for(200 * MILLISECOND);
    let status =
        |bench: &Bench| bench.cluster.status(gateway).and_then(|mut it| it.byzantine.pop());
    let leader = status(&bench)
        .map_or(bench.leader().map(|it| bench.cluster.name(it).into()), |it| it.leader);
    generals.sort_by_key(|node| Some(bench.cluster.name(*node)) != leader.as_deref());
    let (traitors, loyal) = generals.split_at(traitors);
    traitors.iter().for_each(|node| bench.cluster.rewrite(*node, Some([TRUTH, LIE])));
    // The worst case: lies arrive first.
    loyal.iter().for_each(|node| bench.cluster.slow_link(*node, gateway, 20 * MILLISECOND));
    let traitor_names =
        Vec::from_iter(traitors.iter().map(|it| bench.cluster.name(*it).to_owned()));
    let write = bench.ask(alice, &format!("SET army:order {TRUTH}"))?;
    let how = if is_byzantine {
        "A forged order lacks the gateway's signature, so the others reject it, and the next replica proposes"
    } else {
        "The followers store what the leader sent"
    };
    bench.narrate(format!(
        "The leader, {}, begins to lie{}. {}. {how}.",
        traitor_names[0],
        traitor_names.get(1).map_or(String::new(), |it| format!(", and so does {it}")),
        write.story()
    ));
    let read = bench.ask(bob, "GET army:order")?;
    bench.run_for(200 * MILLISECOND + 2 * bench.latency());
    let wrong =
        status(&bench).into_iter().flat_map(|it| it.replicas).filter(|it| it.state == "wrong");
    let accused = Vec::from_iter(wrong.map(|replica| replica.name));
    let why = match (is_byzantine, traitors.len()) {
        (false, _) => "His node believes the leader",
        (true, 1) => "The false answer arrives first, but no other replica confirms it",
        (true, _) => {
            "The stored order is still true, but both traitors give the same false answer first. The \
             gateway takes two equal answers, since it expects one traitor at most, and \
             then blames the loyal replicas"
        }
    };
    bench.narrate(format!(
        "{}. {why}. His node's status names {} as wrong.",
        read.story(),
        names(&accused)
    ));
    traitors.iter().for_each(|node| bench.cluster.rewrite(*node, None));
    bench.power_off(traitors[0]);
    bench.peek(gateway, "GET army:order")?;
    let later = bench.ask(bob, "GET army:order")?;
    bench.narrate(format!(
        "The lies end, and {} is switched off. {}.",
        traitor_names[0],
        later.story()
    ));
    let scene = format!(
        "Alice and Bob use node {}, which they trust. {}",
        gateway + 1,
        if is_byzantine {
            "It only signs and counts; the other four are the generals."
        } else {
            "All five nodes vote."
        }
    );
    Ok((
        bench.finish(title, scene)?,
        Outcome { plain, write, read, later, traitors: traitor_names, accused },
    ))
}

fn names(names: &[String]) -> String {
    if names.is_empty() { "nobody".into() } else { names.join(" and ") }
}
