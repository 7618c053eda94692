//! The links between nodes delay, drop, duplicate or corrupt frames, one fault per run.
//!
//! TCP is not simulated: its retransmission is modelled as a delay. The other faults are injected
//! above it, where the production link protocol meets them.

use super::bench::{Bench, Pace, Spaces};
use super::calls::{Call, Calls, Client};
use super::record::{Flaw, Frame, LinkChange, LinkEvent};
use super::report::{Check, Report, Run, row};
use super::settings::Settings;
use super::words::{self, capital, count, span};
use super::{Error, Experiment, leaders};
use crate::fault::Noise;
use crate::html::diagram::{Arrow, Drawn, Mark, Party, Tone};
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_node::peer::MessageKind;
use quorate_protocol::peer_session::LinkError;

pub(super) const EXPERIMENT: Experiment = Experiment {
    name: "lossy",
    title: "A lossy network: checksums, sequence numbers and retries",
    watch: "Networks drop, duplicate and corrupt packets. TCP repairs nearly all of that, at the \
         price of delay, as in the first run. The other runs inject what a faulty proxy or network \
         card could get past TCP. Nodes send their messages in frames with a sequence number and \
         checksums, and close the connection at a bad frame. On an encrypted link, TLS would \
         reject it first, with the same result. Alice appends to a list. Watch which layer \
         detects each fault, and which one repairs it.",
    topics: &["network", "packet-loss", "corruption", "checksum", "duplicates", "tcp"],
    options: &["--nodes", "--percent", "--for", "--latency", "--consensus"],
    variations: &[
        ("--percent 15", "Does a far worse network damage data, or only slow it down?"),
        ("--latency 20ms", "What does reconnecting cost between regions?"),
    ],
    nodes: 3..=7,
    play,
};

/// The shortest interval between Alice's writes.
const EVERY_US: Micros = 20 * MILLISECOND;

struct Outcome {
    run: Run,
    flaw: Flaw,
    /// The latency of a write before the fault.
    usual_us: Micros,
    writes: Calls,
    frames: usize,
    affected: usize,
    /// Why frames were rejected.
    errors: Vec<LinkError>,
    list_check: Check,
    leader_check: Check,
}

impl Outcome {
    fn out_of_sequence(&self) -> usize {
        self.errors.iter().filter(|it| matches!(it, LinkError::Sequence { .. })).count()
    }
}

fn play(settings: &Settings) -> Result<Report, Error> {
    let flaws = [Flaw::Delayed, Flaw::Dropped, Flaw::Duplicated, Flaw::Corrupted];
    let outcomes: Vec<_> =
        flaws.into_iter().map(|flaw| disturb(settings, flaw)).collect::<Result<_, _>>()?;
    let all = |name: &str, cell: fn(&Outcome) -> String| {
        [row![name], outcomes.iter().map(cell).collect()].concat()
    };
    let table = vec![
        all("", |it| it.flaw.name().into()),
        all("frames affected", |it| format!("{} of {}", it.affected, it.frames)),
        all("rejected as out of sequence", |it| it.out_of_sequence().to_string()),
        all("rejected as corrupt", |it| (it.errors.len() - it.out_of_sequence()).to_string()),
        all("writes acknowledged", |it| {
            format!("{} of {}", it.writes.acknowledged(), it.writes.len())
        }),
        all("median write", |it| it.writes.median()),
        all("slowest write", |it| it.writes.slowest()),
    ];
    let mut checks: Vec<_> = outcomes.iter().map(|it| it.list_check.clone()).collect();
    let has_one_leader = outcomes.iter().all(|it| it.leader_check.kept);
    checks.push(Check::new(has_one_leader, "No term has two leaders in any run."));
    let writes = Calls(outcomes.iter().flat_map(|it| it.writes.0.clone()).collect());
    let cost = format!(
        "Checks turn a bad frame into a closed connection, and retries turn that into delay. The \
         nodes rejected {}; frames behind a rejected one are discarded unchecked, and a \
         missing or repeated handshake shows up as corruption. The slowest \
         write took {} instead of {}, and {} of {} got an error. Checksums detect only \
         accidents: a lying node computes valid ones, as in `quorate lab byzantine`.",
        count(outcomes.iter().map(|it| it.errors.len()).sum(), "frame"),
        writes.slowest(),
        span(outcomes[0].usual_us),
        writes.len() - writes.acknowledged(),
        count(writes.len(), "write")
    );
    let runs = outcomes.into_iter().map(|it| it.run).collect();
    Ok(Report { runs, table: Some(table), checks, cost })
}

fn disturb(settings: &Settings, flaw: Flaw) -> Result<Outcome, Error> {
    let mut bench = Bench::new(settings.cluster(3, MILLISECOND), Spaces::Strong)?;
    let roles = bench.roles();
    // Through a follower, requests and answers cross the faulty links too.
    let alice = Client::alice(usize::from(roles.leader == Some(0)));
    let usual_us = bench.ask(alice, "SET warm again")?.took();
    bench.run_for(EVERY_US + 2 * bench.latency());
    bench.begin();

    let (percent, lasts) = (settings.percent.unwrap_or(2), settings.lasts.unwrap_or(3 * SECOND));
    let (title, effect, noise) = fault(flaw, percent * 10_000);
    bench.cluster.set_noise(noise);
    let commands: Vec<_> =
        (0..=lasts / EVERY_US).map(|n| format!("RPUSH list item-{}", n + 1)).collect();
    let load = bench.load(alice, &commands, EVERY_US, Pace::OneAtATime);
    bench.run_for(lasts);
    bench.cluster.set_noise(Noise::default());
    let frames = bench.record.frames.len();
    let affected = bench.record.frames.iter().filter(|it| it.flaw == Some(flaw)).count();
    bench.end_loads()?;

    let writes = bench.calls(&[load]);
    narrate_retry(&mut bench, &writes);
    leaders::narrate(&mut bench, &roles);
    match flaw {
        Flaw::Delayed => narrate_delay(&mut bench),
        _ => narrate_rejection(&mut bench),
    };
    bench.narrate(format!(
        "The fault is over, after {affected} of {frames} frames were {}. Alice's writes: {}.",
        flaw.name(),
        writes.tally(bench.now())
    ));
    let list = words::reply(&bench.peek(alice.node, "LRANGE list 0 -1")?);
    let (list_check, leader_check) = (check_list(flaw, &writes, &list), leaders::check(&bench));
    let errors = bench.record.links.iter().filter_map(error_of).collect();
    let scene = format!(
        "{}. For {}, each frame between nodes has a {percent}% chance {effect}. Alice uses node \
         {}, a follower; her own connection is healthy.",
        bench.title(),
        span(lasts),
        alice.node + 1
    );
    let run = bench.finish(title, scene)?;
    Ok(Outcome { run, flaw, usual_us, writes, frames, affected, errors, list_check, leader_check })
}

/// Returns a run's title, the description of its fault, and the fault.
fn fault(flaw: Flaw, ppm: u64) -> (&'static str, &'static str, Noise) {
    let none = Noise::default();
    match flaw {
        Flaw::Lie => unreachable!("no node lies in this experiment"),
        Flaw::Delayed => (
            "Delayed: TCP retransmits lost packets",
            "of needing a retransmission, which the simulator models as a fixed delay",
            Noise { resend: ppm, ..none },
        ),
        Flaw::Dropped => {
            ("Dropped: frames vanish", "of never arriving", Noise { lose: ppm, ..none })
        }
        Flaw::Duplicated => {
            ("Duplicated: frames arrive twice", "of being repeated", Noise { double: ppm, ..none })
        }
        Flaw::Corrupted => {
            ("Corrupted: bits flip", "of having one bit flipped", Noise { damage: ppm, ..none })
        }
    }
}

/// Narrates the first retransmission.
fn narrate_delay(bench: &mut Bench) -> Option<()> {
    let frame = *bench.record.frames.iter().find(|it| it.flaw.is_some())?;
    let arrives = frame.arrives?;
    let same_way =
        bench.record.frames.iter().filter(|it| (it.from, it.to) == (frame.from, frame.to));
    let behind = same_way.filter(|it| it.at > frame.at && it.arrives == frame.arrives).count();
    draw_frame(bench, frame);
    let text = format!(
        "A frame from node {} reaches node {} after {}. TCP delivers in order, so it has also \
         held back {}. The nodes see no loss, only a pause.",
        frame.from + 1,
        frame.to + 1,
        span(arrives - frame.at),
        count(behind, "later frame")
    );
    bench.narrate_at(arrives, text);
    Some(())
}

/// Narrates the first rejected frame, and the new connection after it.
fn narrate_rejection(bench: &mut Bench) -> Option<()> {
    let (LinkEvent { at, node, peer, .. }, error) =
        bench.record.links.iter().find_map(|it| Some((*it, error_of(it)?)))?;
    let is_cause = |it: &&Frame| (it.from, it.to) == (peer, node) && it.flaw.is_some();
    let frame = *bench.record.frames.iter().find(is_cause)?;
    draw_frame(bench, frame);
    let (note, finding) = match error {
        LinkError::Sequence { expected, found } => {
            ("out of sequence", format!("expects frame {expected} and receives frame {found}"))
        }
        LinkError::Checksum { sequence } => {
            ("bad checksum", format!("finds that frame {sequence} does not match its checksum"))
        }
        _ => ("bad header", "finds no valid frame header".into()),
    };
    bench.note_at(at, node, note, Tone::Bad);
    let text = format!(
        "A frame from node {} is {}. Node {} {finding}. The link layer repairs nothing: it \
         discards the frame and closes the connection.",
        peer + 1,
        frame.flaw?.name(),
        node + 1
    );
    bench.narrate_at(at, text);

    let is_up = |it: &&LinkEvent| (it.node, it.peer, it.change) == (node, peer, LinkChange::Up);
    let up_at = bench.record.links.iter().filter(is_up).find(|it| it.at > at)?.at;
    bench.note_at(up_at, node, "reconnected", Tone::Strong);
    let text = format!(
        "The two nodes have reconnected after {}. Repair is left to the layers above: a leader \
         resends any log entries that a follower lacks.",
        span(up_at - at)
    );
    bench.narrate_at(up_at, text);
    Some(())
}

/// Narrates the first acknowledged write that was forwarded more than once.
fn narrate_retry(bench: &mut Bench, writes: &Calls) {
    let attempts = |call: &Call| {
        let meanwhile =
            bench.record.messages.iter().filter(|it| (call.sent..call.ended).contains(&it.at));
        meanwhile
            .filter(|it| it.from == call.client.node && it.says == MessageKind::Request)
            .count()
    };
    if let Some(call) = writes.0.iter().find(|call| call.is_acknowledged() && attempts(call) > 1) {
        let text = format!(
            "{}. Node {} had to forward it {}. A retry carries the same request id, so the \
             write is applied only once.",
            call.story(),
            call.client.node + 1,
            words::times(attempts(call))
        );
        bench.narrate_at(call.ended, text);
    }
}

/// Draws a frame in place of its messages, which may be of kinds that diagrams omit.
fn draw_frame(bench: &mut Bench, Frame { at, from, to, arrives, flaw }: Frame) {
    bench.record.messages.retain(|it| (it.at, it.from, it.to) != (at, from, to));
    let label = format!("frame, {}", flaw.map_or("intact", Flaw::name));
    let arrow =
        Arrow { from: Party::Node(from), to: Party::Node(to), arrives, label, tone: Tone::Bad };
    bench.record.marks.push(Mark { at, what: Drawn::Arrow(arrow) });
}

fn error_of(event: &LinkEvent) -> Option<LinkError> {
    match event.change {
        LinkChange::Rejected(error) => Some(error),
        LinkChange::Up | LinkChange::Down => None,
    }
}

/// Checks the final list, given as words, against the replies to the writes.
fn check_list(flaw: Flaw, writes: &Calls, list: &str) -> Check {
    let items: Vec<_> = list.split_whitespace().collect();
    let copies = |call: &Call| {
        items.iter().filter(|item| call.command.rsplit(' ').next() == Some(item)).count()
    };
    let is_right = |call: &Call| match copies(call) {
        0 => !call.is_acknowledged(),
        1 => call.is_acknowledged() || call.is_in_doubt(),
        _ => false,
    };
    let intact: usize = writes.0.iter().map(copies).sum();
    let text = format!(
        "{} frames lose, repeat or alter no write: with {} acknowledged and {} in doubt, the \
         list has {}.",
        capital(flaw.name()),
        writes.acknowledged(),
        writes.in_doubt(),
        count(intact, "intact item")
    );
    Check::new(writes.0.iter().all(is_right) && intact == items.len(), text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_resp::Value;

    #[test]
    fn a_lost_repeated_or_altered_item_fails_the_check() {
        let call = |item, reply| {
            let (client, command) = (Client::alice(0), format!("RPUSH list {item}"));
            Call { client, command, load: None, sent: 0, ended: 1, reply }
        };
        let refused = Some(Value::Error("NOQUORUM".into()));
        let writes =
            Calls(vec![call("a", Some(Value::Int(1))), call("b", None), call("c", refused)]);
        let kept = |list| check_list(Flaw::Corrupted, &writes, list).kept;
        assert_eq!(["a", "a b"].map(kept), [true; 2]);
        assert_eq!(["b", "a a", "a B", "a c"].map(kept), [false; 4]);
    }
}
