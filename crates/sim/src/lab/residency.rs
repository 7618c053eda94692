//! A space that is only placed in a region leaks; a strict one does not, even to stay available.

use super::bench::{Bench, Spaces};
use super::calls::{Call, Client};
use super::report::{Check, Report, row};
use super::settings::Settings;
use super::words::{count, span};
use super::{Error, Experiment};
use crate::manual::{Distance, Setup, Site};
use crate::queue::{MILLISECOND, Micros, SECOND};

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "residency",
    title: "Data residency: placement is not enough",
    watch: "Some data must stay in one region. Keeping its replicas there does not achieve that, \
         because any node forwards requests and relays messages. Here every packet to the node in \
         the US is searched for a European secret. Watch how it gets out, what a strict rule \
         changes, and what the rule costs when Europe is down.",
    topics: &["data-residency", "gdpr", "sovereignty"],
    options: &["--latency", "--for"],
    variations: &[("--latency 5ms", "How much of the time to enforce a rule is distance?")],
    nodes: 3..=3,
    play,
};

const SECRET: &str = "s3cret";

/// The nodes in these regions. A third, in `ap`, keeps the other spaces available.
const EU: usize = 0;
const US: usize = 1;

/// The time for a command's messages to arrive.
const DELIVERY_US: Micros = 500 * MILLISECOND;

/// A command, and how many packets then brought the secret to the US.
type Attempt = (Call, usize);

fn play(settings: &Settings) -> Result<Report, Error> {
    let mut bench = prepare(settings)?;
    let write = bench.ask(Client::alice(EU), &format!("SET user:1 {SECRET}"))?;
    bench.run_for(DELIVERY_US);
    bench.narrate(format!("{}. {}", write.story(), arrivals(bench.cluster.tapped())));
    let before = try_ways_out(&mut bench)?;
    let deleted = bench.ask(Client::alice(EU), "DEL report")?;
    let stored = bench.cluster.stores(US, SECRET);
    bench.narrate(format!("{}. The disk in the US {}.", deleted.story(), finding(stored)));

    let took = enforce(&mut bench)?;
    bench.cluster.tap(US, SECRET);
    let after = try_ways_out(&mut bench)?;
    let (down_us, refused, other) = lose_region(&mut bench, settings.lasts.unwrap_or(3 * SECOND))?;
    let read = bench.ask(Client::alice(EU), "GET user:1")?;
    bench.narrate(format!("Europe is back. {}.", read.story()));
    let (leaked, left) = (bench.cluster.tapped(), bench.cluster.stores(US, SECRET));

    let mut table = vec![row!["", "--regions eu", "with --strict"]];
    let cell =
        |(call, packets): &Attempt| format!("{}; {} out", call.said(), count(*packets, "packet"));
    for (before, after) in before.iter().zip(&after) {
        table.push(row![before.0.command, cell(before), cell(after)]);
    }
    table.push(row!["the disk in the US", finding(stored), finding(left)]);
    let checks = vec![
        Check::new(
            leaked == 0,
            format!(
                "Nothing leaves under an enforced rule: the secret reached the US in {}.",
                count(leaked, "packet")
            ),
        ),
        Check::new(
            !left,
            format!("Earlier leaks are wiped: the disk in the US {}.", finding(left)),
        ),
        Check::new(
            refused.said() == "RESIDENCY",
            format!("The rule outranks availability: a forced recovery got `{}`.", refused.said()),
        ),
        Check::new(
            other.is_acknowledged(),
            format!("Other spaces stay available: a write without Europe got `{}`.", other.said()),
        ),
        Check::new(
            read.said() == SECRET,
            format!("Nothing is lost: Alice read `{}`.", read.said()),
        ),
    ];
    let lost =
        before.iter().zip(&after).filter(|(a, b)| a.0.is_acknowledged() && !b.0.is_acknowledged());
    let cost = format!(
        "Enforcing the rule took {}, and needed every node. {} of these {} commands no longer work. \
         The space was down for {} with its region, although two other regions were up.",
        span(took),
        lost.count(),
        before.len(),
        span(down_us)
    );
    let scene = "Alice uses node 1 in `eu`, and Bob node 2 in `us`; node 3 is in `ap`. The keys \
         `user:*` are in the space `people`, created with `--regions eu`. Other keys are everywhere.";
    let title = bench.title();
    Ok(Report { runs: vec![bench.finish(&title, scene.into())?], table: Some(table), checks, cost })
}

fn prepare(settings: &Settings) -> Result<Bench, Error> {
    let base = settings.cluster(3, 40 * MILLISECOND);
    let pairs = [("eu", "us"), ("eu", "ap"), ("us", "ap")];
    let setup = Setup {
        nodes: ["eu", "us", "ap"].map(|region| Site::new(format!("{region}-1"), region)).into(),
        distances: pairs.map(|(a, b)| Distance::new(a, b, base.local_us)).into(),
        ..base
    };
    let mut bench = Bench::new(setup, Spaces::Strong)?;
    let space = ["people", "PREFIX", "user:", "REGIONS", "eu", "REPLICAS", "1", "SHARDS", "1"];
    bench.cluster.create_space(&space).map_err(Error::Stopped)?;
    bench.focus(bench.cluster.shard_of(b"user:"));
    bench.begin();
    bench.cluster.tap(US, SECRET);
    Ok(bench)
}

fn try_ways_out(bench: &mut Bench) -> Result<Vec<Attempt>, Error> {
    let (alice, bob) = (Client::alice(EU), Client::bob(US));
    let publish = format!("PUBLISH user:news {SECRET}");
    let attempt = |(client, command)| {
        let earlier = bench.cluster.tapped();
        let call = bench.ask(client, command)?;
        bench.run_for(DELIVERY_US);
        let packets = bench.cluster.tapped() - earlier;
        bench.narrate(format!("{}. {}", call.story(), arrivals(packets)));
        Ok((call, packets))
    };
    [(bob, "GET user:1"), (alice, &publish), (alice, "COPY user:1 report")]
        .into_iter()
        .map(attempt)
        .collect()
}

fn finding(has_secret: bool) -> &'static str {
    if has_secret { "still has the secret" } else { "has no secret" }
}

fn arrivals(packets: usize) -> String {
    match packets {
        0 => "The secret does not reach the US.".into(),
        _ => format!("The secret reaches the US in {}.", count(packets, "packet")),
    }
}

/// Makes the space strict, narrates the stages, and returns how long they took.
fn enforce(bench: &mut Bench) -> Result<Micros, Error> {
    let words = ["QUORATE", "SPACE", "ALTER", "people", "STRICT", "yes"];
    let (began, call) = (bench.now(), bench.send_as(Client::alice(EU), &words, "alter --strict"));
    for (stage, meaning) in [
        (
            "moving",
            "Alice has made the space strict. Nodes refuse what breaks the rule, and any replicas outside move in.",
        ),
        ("wiping", "Every node has confirmed that. Those outside now rewrite their files."),
        ("enforced", "Every node has confirmed the wipe. Only now does the guarantee begin."),
    ] {
        bench.wait_until(&format!("the rule to be {stage}"), |bench| {
            bench
                .cluster
                .map()
                .is_some_and(|map| map.rules().any(|(_, rule)| rule.stage.name() == stage))
        })?;
        bench.narrate(format!("The rule is `{stage}`. {meaning}"));
    }
    bench.wait_for(call)?;
    Ok(bench.now() - began)
}

/// Takes Europe down for a while. Returns the outage, a forced recovery and a write to another space.
fn lose_region(bench: &mut Bench, lasts: Micros) -> Result<(Micros, Call, Call), Error> {
    let (began, bob) = (bench.now(), Client::bob(US));
    bench.power_off(EU);
    bench.narrate("Europe loses power.");
    bench.run_for(lasts);
    bench.peek(US, "GET visits")?;
    let other = bench.ask(bob, "INCR visits")?;
    bench.narrate(format!("{}. That key is in another space.", other.story()));
    let shard = bench.cluster.shard_of(b"user:");
    let refused = bench.ask(bob, &format!("QUORATE RECOVER {shard} EMPTY FORCE"))?;
    bench.narrate(format!("Bob tries to restart the space in the US. {}.", refused.story()));
    bench.start(EU);
    bench.peek(EU, "GET user:1")?;
    Ok((bench.now() - began, refused, other))
}
