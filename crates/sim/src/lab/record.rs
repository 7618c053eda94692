//! Records a run and selects the events to draw.
//!
//! A steady load repeats the same few messages thousands of times. So after each turning point (a
//! fault, a new leader, a narrated command) each kind of message is drawn once per link, and
//! repetitions are counted. Syncs, and heartbeats that arrive, are drawn only on request.

use super::calls::Call;
use super::report::Step;
use super::words::{count, span};
use crate::html::diagram::{self, Arrow, Band, Drawn, Mark, Party, Tone};
use crate::queue::{MILLISECOND, Micros};
use quorate_base::{ShardId, Term};
use quorate_node::ShardEventKind;
use quorate_node::peer::MessageKind;
use quorate_protocol::peer_session::LinkError;
use std::collections::BTreeSet;
use std::ops::Range;

/// A gap this long gets its own row.
const GAP_US: Micros = 100 * MILLISECOND;

/// The lane of [`Disks::Lane`].
const DISK: Party = Party::Storage("disk");

/// The events of a run. Times are relative to its start.
#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) calls: Vec<Call>,
    pub(super) messages: Vec<Message>,
    pub(super) events: Vec<Event>,
    /// Faults, and their ends.
    pub(super) marks: Vec<Mark>,
    /// Marks that are not turning points.
    pub(super) asides: Vec<Mark>,
    pub(super) steps: Vec<(Micros, String)>,
    pub(super) frames: Vec<Frame>,
    pub(super) links: Vec<LinkEvent>,
    pub(super) syncs: Vec<DiskSync>,
    pub(super) disks: Disks,
    /// The period in which every heartbeat is drawn.
    pub(super) heartbeats: Range<Micros>,
}

/// How journal syncs are drawn.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Disks {
    #[default]
    Hidden,
    /// As notes beside the nodes.
    Notes,
    /// As arrows to a lane for the only node's disk.
    Lane,
}

/// The start or the completion of a journal sync.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskSync {
    pub(super) at: Micros,
    pub(super) node: usize,
    pub(super) done: bool,
}

/// A frame on a link. It carries any number of messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frame {
    pub(super) at: Micros,
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) arrives: Option<Micros>,
    pub(super) flaw: Option<Flaw>,
}

/// What the network did to a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    Delayed,
    Dropped,
    Duplicated,
    Corrupted,
    Lie,
}

impl Flaw {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Delayed => "delayed",
            Self::Dropped => "dropped",
            Self::Duplicated => "duplicated",
            Self::Corrupted => "corrupted",
            Self::Lie => "a lie",
        }
    }
}

/// An event at one end of a link.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkEvent {
    pub(super) at: Micros,
    pub(super) node: usize,
    pub(super) peer: usize,
    pub(super) change: LinkChange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkChange {
    Up,
    Down,
    Rejected(LinkError),
}

/// A message from one node to another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message {
    pub(super) at: Micros,
    pub(super) from: usize,
    pub(super) to: usize,
    /// `None` if it is lost.
    pub(super) arrives: Option<Micros>,
    pub(super) says: MessageKind,
    pub(super) shard: Option<ShardId>,
    pub(super) flaw: Option<Flaw>,
}

/// An event of a replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    pub(super) at: Micros,
    pub(super) node: usize,
    pub(super) shard: ShardId,
    pub(super) kind: ShardEventKind,
    /// The other node involved.
    pub(super) peer: Option<usize>,
    /// The replica's term then.
    pub(super) term: Term,
    /// Another node that considered itself leader at the time.
    pub(super) rival: Option<usize>,
}

/// How a mark takes part in the folding of repetitions.
enum Weight {
    TurningPoint,
    /// A turning point for all messages except those of elections.
    Command,
    Always,
    /// Drawn once per link and label.
    Routine(String),
    /// Drawn once per node for a start and a completion, and not counted as a message.
    Sync(usize, bool),
}

impl Record {
    /// Returns the steps, each with the marks that lead up to it. Leadership is drawn as a band if
    /// there is one shard, and as a note otherwise.
    pub(super) fn into_steps(mut self, client_us: Micros, has_one_shard: bool) -> Vec<Step> {
        let mut marks: Vec<(Mark, Weight)> =
            self.marks.drain(..).map(|mark| (mark, Weight::TurningPoint)).collect();
        marks.extend(self.calls.iter().flat_map(|call| call_marks(call, client_us)));
        marks.extend(self.events.iter().flat_map(|event| event_marks(event, has_one_shard)));
        marks.extend(self.asides.drain(..).map(|mark| (mark, Weight::Always)));
        marks.extend(self.sync_marks());
        marks.extend(self.messages.iter().filter_map(|it| self.message_mark(it, has_one_shard)));
        marks.sort_by_key(|(mark, _)| mark.at);
        self.steps.sort_by_key(|(at, _)| *at);

        let mut marks = marks.into_iter().peekable();
        let mut folder = Folder::default();
        let step = |(at, text)| {
            while let Some((mark, weight)) = marks.next_if(|(mark, _)| mark.at <= at) {
                folder.add(mark, weight);
            }
            folder.close_gap(at);
            Step { at, text, marks: std::mem::take(&mut folder.shown) }
        };
        self.steps.into_iter().map(step).collect()
    }

    fn sync_marks(&self) -> Vec<(Mark, Weight)> {
        let (mut marks, mut last_at) = (Vec::new(), [0, 0]);
        for &DiskSync { at, node, done } in &self.syncs {
            let arrow = |from, to, label: &str| {
                let (arrives, label) = (Some(at), label.into());
                Drawn::Arrow(Arrow { from, to, arrives, label, tone: Tone::Strong })
            };
            let party = Party::Node(node);
            let what = match (self.disks, done) {
                (Disks::Hidden, _) | (Disks::Notes, false) => continue,
                (Disks::Notes, true) => {
                    Drawn::Note(Some(party), format!("disk {} synced", node + 1), Tone::Plain)
                }
                (Disks::Lane, false) => arrow(party, DISK, "sync"),
                (Disks::Lane, true) => arrow(DISK, party, "synced"),
            };
            // Infrequent syncs decide what a crash loses, so each of them is drawn.
            let since = std::mem::replace(&mut last_at[usize::from(done)], at);
            let is_rare = matches!(self.disks, Disks::Lane) && at - since >= 2 * GAP_US;
            let weight = if is_rare { Weight::Always } else { Weight::Sync(node, done) };
            marks.push((Mark { at, what }, weight));
        }
        marks
    }

    fn message_mark(&self, message: &Message, has_one_shard: bool) -> Option<(Mark, Weight)> {
        let Message { at, from, to, arrives, says, shard, flaw } = *message;
        let (mut label, mut tone) = diagram::label(says);
        let weight = match says {
            MessageKind::Heartbeat if self.heartbeats.contains(&at) => Weight::Always,
            MessageKind::Heartbeat if arrives.is_some() => return None,
            MessageKind::Outcome => Weight::Command,
            _ => Weight::Routine(format!("{says:?}")),
        };
        if let Some(shard) = shard.filter(|_| !has_one_shard) {
            label += &format!(" #{shard}");
        }
        if let Some(flaw) = flaw.filter(|_| arrives.is_some()) {
            (label, tone) = (format!("{label}, {}", flaw.name()), Tone::Bad);
        }
        let arrow = Arrow { from: Party::Node(from), to: Party::Node(to), arrives, label, tone };
        Some((Mark { at, what: Drawn::Arrow(arrow) }, weight))
    }
}

/// Leaves out repetitions.
#[derive(Default)]
struct Folder {
    shown: Vec<Mark>,
    seen: BTreeSet<(Tone, Party, Party, bool, String)>,
    /// The time of the last mark shown, and the number omitted since.
    last_at: Micros,
    left_out: usize,
}

impl Folder {
    fn add(&mut self, mark: Mark, weight: Weight) {
        match (weight, &mark.what) {
            (Weight::TurningPoint, _) => self.seen.clear(),
            (Weight::Command, _) => self.seen.retain(|(tone, ..)| *tone == Tone::Strong),
            (Weight::Routine(kind), Drawn::Arrow(Arrow { from, to, arrives, tone, .. })) => {
                let is_new = self.seen.insert((*tone, *from, *to, arrives.is_some(), kind));
                if !is_new {
                    self.left_out += 1;
                    return;
                }
            }
            (Weight::Sync(node, done), _) => {
                let party = Party::Node(node);
                let is_new = self.seen.insert((Tone::Plain, party, DISK, done, String::new()));
                if !is_new {
                    return;
                }
            }
            _ => {}
        }
        self.close_gap(mark.at);
        self.shown.push(mark);
    }

    fn close_gap(&mut self, at: Micros) {
        let (since, left_out) = (self.last_at, self.left_out);
        (self.last_at, self.left_out) = (at, 0);
        if at - since >= GAP_US && (since > 0 || left_out > 0) {
            let text = match left_out {
                0 => format!("⋮ {} later", span(at - since)),
                _ => format!("⋮ {} and {} later", span(at - since), count(left_out, "message")),
            };
            self.shown.push(Mark { at, what: Drawn::Gap(text) });
        }
    }
}

fn call_marks(call: &Call, client_us: Micros) -> Vec<(Mark, Weight)> {
    let (client, node) = (Party::Client(call.client.name), Party::Node(call.client.node));
    let arrow = |at: Micros, from, to, label, tone| {
        let arrives = Some(at + client_us);
        Mark { at, what: Drawn::Arrow(Arrow { from, to, arrives, label, tone }) }
    };
    let routine = |kind: &str| call.load.map(|load| Weight::Routine(format!("{load} {kind}")));
    let request = arrow(call.sent, client, node, call.command.clone(), Tone::Client);
    let mut marks = vec![(request, routine("").unwrap_or(Weight::Command))];
    if call.reply.is_some() {
        let (tone, kind) = match call.is_acknowledged() {
            true => (Tone::Client, String::new()),
            false => (Tone::Bad, call.said()),
        };
        let reply = arrow(call.ended - client_us, node, client, call.said(), tone);
        marks.push((reply, routine(&kind).unwrap_or(Weight::Always)));
    }
    marks
}

fn event_marks(event: &Event, has_one_shard: bool) -> Vec<(Mark, Weight)> {
    use ShardEventKind as Kind;
    let Event { at, node, shard, kind, term, .. } = *event;
    let note = |text: String, weight| {
        (Mark { at, what: Drawn::Note(Some(Party::Node(node)), text, Tone::Strong) }, weight)
    };
    let band = |what| (Mark { at, what }, Weight::Always);
    match (kind, has_one_shard) {
        (Kind::LeadershipGained, true) => vec![
            note(format!("leader, term {term}"), Weight::TurningPoint),
            band(Drawn::Begin(Band::Leads(node))),
        ],
        (Kind::LeadershipLost, true) => {
            vec![note("steps down".into(), Weight::Always), band(Drawn::End(Band::Leads(node)))]
        }
        (Kind::Rebuilt, true) => vec![note("rolls back".into(), Weight::Always)],
        (Kind::LeadershipGained, false) => {
            vec![note(format!("leads shard {shard}"), Weight::TurningPoint)]
        }
        (Kind::ReplicaBegun, false) => {
            vec![note(format!("gets shard {shard}"), Weight::Always)]
        }
        (Kind::ReplicaRemoved, false) => vec![note(format!("drops shard {shard}"), Weight::Always)],
        _ => Vec::new(),
    }
}
