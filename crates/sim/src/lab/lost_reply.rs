//! The Two Generals' problem: requests and replies are lost between nodes, and on the way to a client.

use super::bench::{Bench, Spaces};
use super::calls::{Call, Client};
use super::report::{Check, Report, row};
use super::settings::{Settings, Who};
use super::words::{self, span};
use super::{Error, Experiment, leaders};
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_node::peer::MessageKind;

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "lost-reply",
    title: "Lost replies: the Two Generals and exactly-once writes",
    watch: "Two generals must attack together, but any messenger between them may be captured, so \
         neither is ever sure that the other agrees. A sender that gets no reply cannot know whether its request or only the reply was \
         lost, and any further message may be lost too. Consensus does not solve this: it lets \
         a majority record the outcome, so that a retry can learn it. \
         Giving up may lose a write, and retrying may apply it twice. Alice increments a counter \
         four times, and each time a message is lost. Watch which reply she gets, and how often \
         each write is applied.",
    topics: &["two-generals", "generals", "exactly-once", "idempotency", "retry"],
    options: &["--nodes", "--for", "--latency"],
    variations: &[
        ("--for 2s", "Does Alice notice anything if the link recovers quickly?"),
        ("--nodes 5 --latency 30ms", "Does latency change the outcome?"),
    ],
    nodes: 3..=7,
    play,
};

/// The script of `docs/guarantees.md`, for `INCR`.
const ONCE: &str = "local kept = redis.call('GET', KEYS[1]) if kept then return tonumber(kept) end \
                    local reply = redis.call('INCR', KEYS[2]) \
                    redis.call('SET', KEYS[1], reply, 'EX', 600) return reply";

/// One increment that Alice wants.
struct Attempt {
    lost: &'static str,
    /// Her first try.
    first: Call,
    remedy: String,
    /// How long until she knew that it counted.
    took: Micros,
    counted: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lost {
    Request,
    Answer,
}

fn play(settings: &Settings) -> Result<Report, Error> {
    let mut bench = Bench::new(settings.cluster(3, MILLISECOND), Spaces::Strong)?;
    let roles = bench.roles();
    let sides = roles.sides("--nodes", &[vec![Who::Follower]])?;
    let alice = Client::alice(sides[0][0]);
    bench.arrange(&sides);
    let lasts = settings.lasts.unwrap_or(6 * SECOND);

    let attempts = [
        between_nodes(&mut bench, alice, &sides, Lost::Answer, lasts)?,
        between_nodes(&mut bench, alice, &sides, Lost::Request, lasts)?,
        to_the_client(&mut bench, alice, false)?,
        to_the_client(&mut bench, alice, true)?,
    ];
    leaders::narrate(&mut bench, &roles);

    let mut table = vec![row!["lost", "Alice gets", "she then", "it is applied"]];
    let times = |attempt: &Attempt| words::times(attempt.counted);
    table.extend(attempts.iter().map(|it| row![it.lost, it.first.said(), it.remedy, times(it)]));
    let [answer, request, blind, named] = &attempts;
    let checks = vec![
        Check::new(
            answer.counted == 1 && request.counted == 1,
            format!(
                "A write is applied exactly once even if messages between nodes are lost: the \
                 first was applied {}, the second {}.",
                times(answer),
                times(request)
            ),
        ),
        Check::new(
            named.counted == 1,
            format!(
                "A retried request with an idempotency key is applied exactly once: it was \
                 applied {}.",
                times(named)
            ),
        ),
    ];
    let cost = format!(
        "No protocol can make a lost message arrive: Alice was in doubt for {} and for {}. \
         Exactly-once semantics cost an id and a stored reply for each write. Without them, the \
         write that she retried blindly was applied {}.",
        span(answer.took),
        span(request.took),
        times(blind)
    );
    let scene = format!(
        "{} Alice uses node {}, which forwards her writes to the leader.",
        bench.scene(),
        alice.node + 1
    );
    let title = bench.title();
    Ok(Report { runs: vec![bench.finish(&title, scene)?], table: Some(table), checks, cost })
}

/// Partitions Alice's node just before or just after it forwards her write.
fn between_nodes(
    bench: &mut Bench,
    alice: Client,
    sides: &[Vec<usize>],
    lost: Lost,
    lasts: Micros,
) -> Result<Attempt, Error> {
    let (node, elsewhere) = (alice.node + 1, sides[1][0]);
    let before = begin(bench, alice)?;
    let began = bench.now();
    let call = bench.send(alice, "INCR n");
    if lost == Lost::Answer {
        bench.wait_until("the request to arrive", |bench| {
            let requests =
                bench.record.messages.iter().filter(|it| it.says == MessageKind::Request);
            requests.filter_map(|it| it.arrives).any(|at| (began..=bench.now()).contains(&at))
        })?;
    }
    bench.split(sides);
    let healed = bench.now() + lasts;
    bench.narrate(match lost {
        Lost::Answer => format!(
            "`n` is {before}, and Alice sends `INCR n`. Node {node} gives the write a request \
             id and forwards it. Just after it reaches the leader, a partition isolates node \
             {node}."
        ),
        Lost::Request => format!(
            "Alice sends a second `INCR n`. This time node {node} is isolated before it can \
             forward the write, but does not know that yet."
        ),
    });
    bench.run_for(100 * MILLISECOND + 4 * bench.latency());
    let meanwhile = bench.counter(elsewhere, "n")?;
    let executed =
        if meanwhile > before { "has executed the write" } else { "has received nothing" };
    bench.narrate(format!(
        "The leader {executed}: `n` is {meanwhile}. Node {node} knows only that no reply has \
         arrived."
    ));

    bench.run_until(healed);
    bench.heal();
    bench.narrate("The network heals.");
    let first = bench.wait_for(call)?;
    let remedy = resolve(bench, &first, meanwhile > before)?;
    let took = bench.record.calls.last().map_or(0, |last| last.ended) - first.sent;
    let counted = bench.counter(elsewhere, "n")?.saturating_sub(before);
    let lost = if lost == Lost::Answer { "the leader's reply" } else { "the forwarded request" };
    Ok(Attempt { lost, first, remedy, took, counted })
}

/// Ensures that Alice's write is applied, and returns what she had to do.
fn resolve(bench: &mut Bench, first: &Call, was_executed: bool) -> Result<String, Error> {
    let (alice, node) = (first.client, first.client.node + 1);
    if first.is_acknowledged() {
        let how = match was_executed {
            true => "The leader recognized the id and returned the stored reply",
            false => "The leader had not seen the id, so it executed the write",
        };
        let text =
            format!("{}. Node {node} retried it with the same request id. {how}.", first.story());
        bench.narrate_at(first.ended, text);
        return Ok("does nothing".into());
    }
    let mut remedy = "retries";
    if let Some(id) = first.unknown_id() {
        let text = format!(
            "{}, along with the request id. Node {node} does not guess the outcome.",
            first.story()
        );
        bench.narrate_at(first.ended, text);
        bench.peek(alice.node, "GET n")?;
        let asked = bench.send_as(alice, &["QUORATE", "OUTCOME", id], "QUORATE OUTCOME id");
        let outcome = bench.wait_for(asked)?;
        if outcome.said().starts_with("EXECUTED") {
            bench.narrate(format!(
                "{}, which includes the stored reply. She must not retry.",
                outcome.story()
            ));
            return Ok("queries the outcome".into());
        }
        bench.narrate(format!(
            "{}. That outcome is final, so she can safely retry.",
            outcome.story()
        ));
        remedy = "queries, then retries";
    } else {
        bench.narrate_at(first.ended, format!("{}: it was not executed.", first.story()));
        bench.peek(alice.node, "GET n")?;
    }
    let again = bench.ask(alice, "INCR n")?;
    bench.narrate(format!("{}.", again.story()));
    Ok(remedy.into())
}

/// Drops the reply on its last hop, and has Alice retry.
fn to_the_client(bench: &mut Bench, alice: Client, is_named: bool) -> Result<Attempt, Error> {
    let before = begin(bench, alice)?;
    let send = |bench: &mut Bench| match is_named {
        true => bench.send_as(alice, &["EVAL", ONCE, "2", "{n}:4711", "n"], "once 4711: INCR n"),
        false => bench.send(alice, "INCR n"),
    };
    let call = send(bench);
    bench.lose_reply(call)?;
    let first = bench.record.calls[call].clone();
    bench.narrate(match is_named {
        false => {
            "A third `INCR n` succeeds, but the reply is lost between the node and Alice. The \
             cluster cannot help, because no node knows of the loss."
        }
        true => {
            "The fourth reply is lost too, but this time Alice has supplied an idempotency key, \
             4711: a script executes `INCR n` only if no reply is stored under that key."
        }
    });
    bench.run_for(SECOND);
    let again = send(bench);
    let again = bench.wait_for(again)?;
    let counted = bench.counter(alice.node, "n")?.saturating_sub(before);
    bench.narrate_at(
        again.ended,
        format!(
            "After a second she retries, as many client libraries do, and gets `{}`. `n` was \
             {before}, so her increment was applied {}.",
            again.said(),
            words::times(counted)
        ),
    );
    let remedy = if is_named { "retries with a key" } else { "retries blindly" }.into();
    Ok(Attempt {
        lost: "the reply to Alice",
        took: again.ended - first.sent,
        first,
        remedy,
        counted,
    })
}

/// Lets the cluster settle and returns the counter.
fn begin(bench: &mut Bench, alice: Client) -> Result<usize, Error> {
    // After `UNKNOWN` a node opens another session, and sends no write before that is done.
    bench.peek(alice.node, "SET warm up")?;
    let counter = bench.counter(alice.node, "n")?;
    bench.run_for(200 * MILLISECOND);
    Ok(counter)
}
