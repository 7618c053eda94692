//! Self-contained HTML pages. The page of a failed seed shows the violation, the shrunk fault
//! schedule and the last events; that of a passing seed shows a chosen part of the run.

pub(crate) mod diagram;

use crate::run::{Failure, Outcome};
use crate::trace::{FRAME_HEAD_BYTES, Note, NoteKind, Story};
use diagram::{Arrow, Band, Diagram, Drawn, Mark, Party, Tone};
use quorate_base::text::escape_html;
use quorate_node::peer::{MessageKind, MessageSummary};
use std::collections::BTreeSet;

/// The most notes shown; more would be unreadable.
const NOTES_MAX: usize = 600;
/// The most earlier faults shown. A fault may come long before the violation that it causes.
const FAULTS_MAX: usize = 100;
/// Notes shown before the focus of a passing run.
const BEFORE: usize = 100;

/// Renders the page of a run that `command` reproduces. Returns `None` for a passing run without a
/// recorded story.
pub fn page(outcome: &Outcome, command: &str) -> Option<String> {
    let (verdict, body) = match (&outcome.failure, &outcome.story) {
        (Some(failure), _) => ("violates a guarantee", failed(outcome, failure, command)),
        (None, Some(story)) => ("passes all checks", sound(outcome, story, command)),
        (None, None) => return None,
    };
    let seed = outcome.seed;
    Some(document(&format!("seed {seed}"), &format!("<h1>Seed {seed} {verdict}</h1>{body}")))
}

/// Wraps `body` in a complete HTML document.
pub(crate) fn document(title: &str, body: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"/><meta name=\"viewport\" \
         content=\"width=device-width,initial-scale=1\"/><title>Quorate: {}</title><link \
         rel=\"icon\" href=\"data:,\"/><style>\n{}</style></head><body>\n{body}</body></html>\n",
        escape_html(title),
        include_str!("html/style.css")
    )
}

fn sound(outcome: &Outcome, story: &Story, command: &str) -> String {
    let notes: Vec<&Note> = story.notes.iter().filter(|note| is_worth_showing(note)).collect();
    let from = story.focus.unwrap_or(0);
    let first = notes.partition_point(|note| note.at < from).saturating_sub(BEFORE);
    let shown = &notes[first.min(notes.len().saturating_sub(NOTES_MAX))..];
    let shown = &shown[..shown.len().min(NOTES_MAX)];
    format!(
        "<p>{}; {} requests in {:.0} s. To reproduce: <code>{}</code></p><p>The diagram shows \
         {} events starting at {:.3} s. Use <code>--at SECONDS</code> to see another part.</p>{}",
        cluster(outcome),
        outcome.stats.requests,
        outcome.stats.simulated_us as f64 / 1e6,
        escape_html(command),
        shown.len(),
        shown.first().map_or(0.0, |note| note.at as f64 / 1e6),
        draw(outcome, shown)
    )
}

fn failed(outcome: &Outcome, failure: &Failure, command: &str) -> String {
    let notes: Vec<&Note> =
        failure.story.notes.iter().filter(|note| is_worth_showing(note)).collect();
    let (before, last) = notes.split_at(notes.len().saturating_sub(NOTES_MAX));
    let before = before.iter().filter(|note| matches!(note.what, NoteKind::Fault { .. }));
    let faults = failure.story.faults.iter().chain(before.copied());
    let mut shown: Vec<&Note> = faults.rev().take(FAULTS_MAX).collect();
    shown.reverse();
    shown.extend(last);
    let faults: String = failure.faults.iter().map(|fault| format!("{fault}\n")).collect();
    format!(
        "<p class=\"broken\">{}</p><p>{}. The failure reproduces with {} of {} scheduled \
         faults:</p><pre>{}</pre><p>To reproduce: <code>{}</code></p><p>The diagram shows the \
         last {} events and the faults before them.</p>{}",
        escape_html(&failure.shrunk_what),
        cluster(outcome),
        failure.faults.len(),
        failure.faults_planned,
        escape_html(&faults),
        escape_html(command),
        last.len(),
        draw(outcome, &shown)
    )
}

fn cluster(outcome: &Outcome) -> String {
    let crate::Shape { nodes, workers, shards, clients, .. } = outcome.shape;
    format!("Nodes: {nodes}, workers per node: {workers}, shards: {shards}, clients: {clients}")
}

impl Failure {
    /// Returns the last events before the violation was detected, oldest first.
    pub fn last_notes(&self, count: usize) -> impl Iterator<Item = &Note> {
        let mut notes: Vec<&Note> = self
            .story
            .notes
            .iter()
            .rev()
            .filter(|note| is_worth_showing(note))
            .take(count)
            .collect();
        notes.reverse();
        notes.into_iter()
    }
}

/// Whether a note is worth showing. Empty frames that arrived intact are not.
fn is_worth_showing(note: &Note) -> bool {
    let idle = |bytes: usize| bytes <= FRAME_HEAD_BYTES;
    !matches!(&note.what, NoteKind::Packet { arrives: Some(_), bytes, damaged: false, .. } if idle(*bytes))
}

fn draw(outcome: &Outcome, notes: &[&Note]) -> String {
    // A cloned node runs on an extra machine.
    let machines = outcome.shape.nodes + usize::from(outcome.shape.clones);
    let lanes: Vec<Party> = (0..machines).map(Party::Node).collect();
    let marks = |note: &&Note| {
        let at = note.at;
        drawn(&note.what).into_iter().map(move |what| Mark { at, what })
    };
    let marks: Vec<Mark> = notes.iter().flat_map(marks).collect();
    let mut diagram = Diagram::new(&lanes, 6);
    let legend = diagram::legend(&marks.iter().collect::<Vec<_>>());
    format!("{legend}<div class=\"fine\">{}{}</div>", diagram.head(), diagram.slice(&marks))
}

fn drawn(kind: &NoteKind) -> Vec<Drawn> {
    let note =
        |node: usize, text: &str, tone| Drawn::Note(Some(Party::Node(node)), text.into(), tone);
    match kind {
        NoteKind::Packet { from, to, arrives, bytes, damaged, gists, .. } => {
            let (label, tone) = match (damaged, summary(gists)) {
                (true, _) => ("damaged".into(), Tone::Bad),
                (false, Some(summary)) => summary,
                (false, None) => (format!("{bytes} bytes"), Tone::Plain),
            };
            let (from, to) = (Party::Node(*from), Party::Node(*to));
            vec![Drawn::Arrow(Arrow { from, to, arrives: *arrives, label, tone })]
        }
        NoteKind::Rejected { node, .. } => vec![note(*node, "rejects a frame", Tone::Bad)],
        NoteKind::Sync { .. } => Vec::new(),
        NoteKind::Client { client, node, reply, said } => {
            let way = if *reply { "to" } else { "from" };
            vec![note(*node, &format!("{way} client {client}: {said}"), Tone::Client)]
        }
        NoteKind::Fault { node, what } => {
            vec![Drawn::Note(node.map(Party::Node), format!("✖ {}", what.trim()), Tone::Bad)]
        }
        NoteKind::Running { node, runs: true } => {
            vec![note(*node, "starts", Tone::Strong), Drawn::End(Band::Down(*node))]
        }
        NoteKind::Running { node, runs: false } => {
            vec![note(*node, "stops", Tone::Bad), Drawn::Begin(Band::Down(*node))]
        }
        NoteKind::Shard { node, event } => {
            let text = format!("shard {}: {}", event.shard, event.kind.name().replace('_', " "));
            vec![note(*node, &text, Tone::Strong)]
        }
        NoteKind::Node { node, what } => vec![note(*node, what, Tone::Strong)],
    }
}

/// One label for all the messages of a packet.
fn summary(gists: &[MessageSummary]) -> Option<(String, Tone)> {
    let kinds: BTreeSet<MessageKind> = gists.iter().map(|gist| gist.says).collect();
    kinds.into_iter().map(diagram::label).reduce(|(all, tone), (label, other)| {
        (format!("{all}, {label}"), if other == Tone::Plain { tone } else { other })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Fault, Options, Planned, Shape, Stats, Story};

    fn outcome() -> Outcome {
        let options = Options { nodes: Some(3), ..Options::default() };
        let packet = |arrives, bytes, damaged| NoteKind::Packet {
            from: 0,
            to: 2,
            arrives,
            bytes,
            damaged,
            doubled: false,
            resent: false,
            is_lie: false,
            gists: Vec::new(),
        };
        let kind = [
            packet(Some(30), 100, false),
            packet(Some(40), FRAME_HEAD_BYTES, false),
            packet(None, 100, false),
            packet(Some(900), 100, true),
            NoteKind::Client { client: 1, node: 2, reply: true, said: "<b> & \"\u{7}\"".into() },
            NoteKind::Fault { node: None, what: "partition 1→2".into() },
            NoteKind::Fault { node: Some(1), what: "kill".into() },
            NoteKind::Running { node: 1, runs: false },
            NoteKind::Node { node: 1, what: "a torn tail".into() },
        ];
        let notes = (1..).zip(kind).map(|(at, what)| Note { at: at * 10, what });
        let failure = Failure {
            what: "first".into(),
            faults: vec![Planned { at: 5, fault: Fault::Kill { node: 1, down_us: 9 } }],
            faults_planned: 7,
            shrunk_what: "1 < 2 & \"so on\"".into(),
            story: Story {
                notes: notes.collect(),
                faults: vec![Note {
                    at: 1,
                    what: NoteKind::Fault { node: None, what: "an early fault".into() },
                }],
                focus: None,
            },
            ended_us: 100,
        };
        Outcome {
            seed: 42,
            shape: Shape::draw(42, &options),
            trace_hash: 0,
            stats: Stats::default(),
            failure: Some(failure),
            story: None,
        }
    }

    /// Returns the names of all elements, or an error if the page is malformed.
    fn elements(page: &str) -> Result<Vec<String>, String> {
        let (mut open, mut all) = (Vec::new(), Vec::new());
        let body = page.strip_prefix("<!doctype html>").ok_or("no doctype")?;
        for part in body.split('<').skip(1) {
            let (tag, text) = part.split_once('>').ok_or_else(|| format!("<{part}"))?;
            if text.contains('>') && !open.contains(&"style") {
                return Err(format!("a bare > in {text:?}"));
            }
            if let Some(name) = tag.strip_prefix('/') {
                if open.pop() != Some(name) {
                    return Err(format!("</{name}> closes something else"));
                }
                continue;
            }
            if !tag.ends_with('/') {
                open.push(tag.split(' ').next().unwrap_or_default());
            }
            if tag.matches('"').count() % 2 != 0 {
                return Err(format!("an open quote in <{tag}>"));
            }
            all.push(tag.trim_matches('/').split(' ').next().unwrap_or_default().to_owned());
        }
        if open.is_empty() { Ok(all) } else { Err(format!("{open:?} stay open")) }
    }

    #[test]
    fn a_page_is_well_formed_for_any_note() {
        let page = page(&outcome(), "quorate sim --seed 7 --grow").unwrap();
        let elements = elements(&page).unwrap_or_else(|problem| panic!("{problem}\n{page}"));
        assert!(elements.iter().any(|name| name == "svg"));
        // Three lanes and three packets; the empty frame is omitted.
        assert_eq!(page.matches("class=\"lane\"").count(), 3);
        assert_eq!(page.split("class=\"fine\"").last().unwrap().matches("\"arrow ").count(), 3);
        for text in [
            "1 &lt; 2 &amp; &quot;so on&quot;",
            "seed 42",
            "node </tspan>3",
            "kill",
            "stops",
            "an early fault",
            "--grow",
        ] {
            assert!(page.contains(text), "{text} in {page}");
        }
    }

    #[test]
    fn each_note_is_one_line() {
        let failure = outcome().failure.unwrap();
        let lines: Vec<String> = failure.last_notes(6).map(ToString::to_string).collect();
        assert_eq!(lines.len(), 6);
        assert_eq!(lines[0], "   0.000040 s  node 1 → node 3: 100 bytes, damaged");
        assert_eq!(
            lines[2..5].join("|"),
            "   0.000060 s  partition 1→2|   0.000070 s  node 2: kill|   0.000080 s  node 2 stops"
        );
    }

    #[test]
    fn a_passing_run_is_shown_around_its_focus() {
        let sound = |story| Outcome { failure: None, story, ..outcome() };
        assert_eq!(page(&sound(None), ""), None);
        let note = |at| Note { at, what: NoteKind::Node { node: 0, what: format!("<{at}>") } };
        let shown = |focus| {
            let story = Story { notes: (0..2_000).map(note).collect(), faults: Vec::new(), focus };
            let page = page(&sound(Some(story)), "quorate sim --seed 42").unwrap();
            elements(&page).unwrap_or_else(|problem| panic!("{problem}\n{page}"));
            [199, 200, 799, 800, 1_399, 1_400, 1_999]
                .map(|at| page.contains(&format!("&lt;{at}&gt;")))
        };
        assert_eq!(shown(Some(300)), [false, true, true, false, false, false, false]);
        assert_eq!(shown(Some(1_900)), [false, false, false, false, false, true, true]);
    }
}
