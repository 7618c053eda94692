//! Space-time diagrams: a lane for each party, time from top to bottom, messages as arrows.
//!
//! Each event gets a row, so time is ordered but not to scale. Lanes are placed at percentages of
//! the width, so a diagram fits a phone without shrinking its text.

use crate::queue::Micros;
use quorate_base::text::escape_html;
use quorate_node::peer::MessageKind;
use std::collections::BTreeMap;

/// Pixels from one row to the next.
const ROW: usize = 26;

/// How far above a row an arrow ends, so that the row's label does not hide its tip.
const ABOVE: usize = 14;

/// Labels up to this length fit between two lanes; longer ones are turned towards the middle.
const SHORT_LABEL: usize = 8;

/// Longer labels are truncated.
const LABEL_CHARS: usize = 44;

/// With this many lanes, a phone shows only the nodes' numbers.
const CROWDED: usize = 7;

/// The owner of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Party {
    Node(usize),
    Client(&'static str),
    /// A disk or a backup repository.
    Storage(&'static str),
}

/// Something to draw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) at: Micros,
    pub(crate) what: Drawn,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Drawn {
    Arrow(Arrow),
    /// Text beside one lane, or across all.
    Note(Option<Party>, String, Tone),
    Begin(Band),
    End(Band),
    /// A placeholder for omitted events.
    Gap(String),
    /// The number of a step described beside the diagram.
    Step(usize),
}

/// A message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Arrow {
    pub(crate) from: Party,
    pub(crate) to: Party,
    /// `None` if it is lost.
    pub(crate) arrives: Option<Micros>,
    pub(crate) label: String,
    pub(crate) tone: Tone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tone {
    Plain,
    Strong,
    Client,
    Bad,
}

/// A lasting state of a node, drawn along its lane. Later variants are drawn on top.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Band {
    Slow(usize),
    Leads(usize),
    Down(usize),
    /// The network is cut between this node's lane and the next.
    Cut(usize),
    /// This node cannot reach the next lane's, but some links across that gap work.
    PartialCut(usize),
}

/// A diagram, drawn in one slice or in several that continue each other.
pub(crate) struct Diagram<'a> {
    lanes: &'a [Party],
    /// Decimal places of the times in the margin.
    decimals: usize,
    /// The open bands, and where each starts in the current slice.
    bands: BTreeMap<Band, usize>,
}

impl<'a> Diagram<'a> {
    pub(crate) fn new(lanes: &'a [Party], decimals: usize) -> Self {
        Self { lanes, decimals, bands: BTreeMap::new() }
    }

    /// Renders the sticky header with the lanes' names.
    pub(crate) fn head(&self) -> String {
        let name = |party: &Party| {
            let name = match party {
                Party::Node(node) => format!("<tspan class=\"word\">node </tspan>{}", node + 1),
                Party::Client(name) | Party::Storage(name) => escape_html(name),
            };
            let x = self.x(*party);
            format!(
                "<text class=\"name\" x=\"{x:.1}%\" y=\"21\" text-anchor=\"middle\">{name}</text>"
            )
        };
        let names: String = self.lanes.iter().map(name).collect();
        let crowded = if self.lanes.len() >= CROWDED { " crowded" } else { "" };
        format!(
            "<div class=\"lanes{crowded}\"><div class=\"slice\"><svg height=\"32\"><text \
             class=\"time\" x=\"-4\" y=\"21\" text-anchor=\"end\">second</text>{names}</svg></div></div>\n"
        )
    }

    /// Renders the next slice. `marks` must be sorted by time.
    pub(crate) fn slice(&mut self, marks: &[Mark]) -> String {
        let rows = rows(marks);
        let height = rows.last().map_or(0, |y| y + ROW - ABOVE + 4);
        // Lines first, so that no line runs through a word.
        let (mut lines, mut words) = (String::new(), String::new());
        for lane in self.lanes {
            lines += &upright("lane", self.x(*lane), 0, "100%");
        }
        let mut arrows = String::new();
        let (mut last_time, mut last_label) = (String::new(), None);
        for (mark, &y) in marks.iter().zip(&rows) {
            match &mark.what {
                Drawn::Arrow(arrow) => {
                    // It arrives just above the first row that is not earlier.
                    let next = |at| rows.get(marks.partition_point(|mark| mark.at < at));
                    let end = arrow.arrives.map(|at| next(at).map_or(height, |y| y - ABOVE));
                    arrows += &self.arrow(arrow, y, end);
                    if last_label.replace(y) != Some(y) {
                        words += &self.label(arrow, y);
                    }
                }
                Drawn::Note(party, text, tone) => {
                    words += &self.note(*party, text, tone.class(), y);
                }
                Drawn::Gap(text) => {
                    words += &self::words("x=\"-40\"", y, "gap", text);
                    continue;
                }
                Drawn::Step(number) => {
                    words += &step(*number, y);
                    continue;
                }
                Drawn::Begin(band) => {
                    self.bands.entry(*band).or_insert(y);
                    continue;
                }
                Drawn::End(band) => {
                    if let Some(from) = self.bands.remove(band) {
                        lines += &self.band(*band, from, &y.to_string());
                    }
                    continue;
                }
            }
            let time = format!("{:.*}", self.decimals, mark.at as f64 / 1e6);
            if time != last_time {
                words += &format!(
                    "<text class=\"time\" x=\"-4\" y=\"{}\" text-anchor=\"end\">{time}</text>",
                    y + 3
                );
                last_time = time;
            }
        }
        for (band, from) in &self.bands {
            lines += &self.band(*band, *from, "100%");
        }
        self.bands.values_mut().for_each(|from| *from = 0);
        format!(
            "<div class=\"slice\"><svg height=\"{height}\">{lines}{arrows}{words}</svg></div>\n"
        )
    }

    /// Where a lane is, in percent of the width.
    fn x(&self, party: Party) -> f64 {
        let lane = self.lanes.iter().position(|lane| *lane == party);
        (lane.expect("every party has a lane") as f64 + 0.5) * self.lane_width()
    }

    fn lane_width(&self) -> f64 {
        100.0 / self.lanes.len() as f64
    }

    fn band(&self, band: Band, from: usize, to: &str) -> String {
        let x = |node| self.x(Party::Node(node));
        match band {
            Band::Slow(node) => upright("slow", x(node), from, to),
            Band::Leads(node) => upright("leads", x(node), from, to),
            Band::Down(node) => upright("down", x(node), from, to),
            Band::PartialCut(node) => {
                upright("cut partial", x(node) + self.lane_width() / 2.0, from, to)
            }
            Band::Cut(node) => upright("cut", x(node) + self.lane_width() / 2.0, from, to),
        }
    }

    fn arrow(&self, arrow: &Arrow, y: usize, end: Option<usize>) -> String {
        let (from, to) = (self.x(arrow.from), self.x(arrow.to));
        let (class, to, end) = match end {
            Some(end) => (arrow.tone.class(), to, end.max(y)),
            None => ("lost", self.lost_at(from, to), y + ROW - ABOVE),
        };
        format!(
            "<line class=\"arrow {class}\" x1=\"{from:.1}%\" y1=\"{y}\" x2=\"{to:.1}%\" y2=\"{end}\"/>"
        )
    }

    /// Where a lost message ends: at the first cut on its way, or else short of its receiver.
    fn lost_at(&self, from: f64, to: f64) -> f64 {
        let half = self.lane_width() / 2.0;
        let cuts = self.bands.keys().filter_map(|band| match band {
            Band::Cut(node) => Some(self.x(Party::Node(*node)) + half),
            _ => None,
        });
        let on_the_way = cuts.filter(|x| (from.min(to)..from.max(to)).contains(x));
        let first = on_the_way.min_by(|a, b| (a - from).abs().total_cmp(&(b - from).abs()));
        first.unwrap_or(to - (to - from).signum() * half)
    }

    fn label(&self, arrow: &Arrow, y: usize) -> String {
        let (from, to) = (self.x(arrow.from), self.x(arrow.to));
        let is_short = arrow.label.chars().count() <= SHORT_LABEL;
        let to_the_right = if is_short { to > from } else { from <= 50.0 };
        let tone = if arrow.arrives.is_some() { arrow.tone } else { Tone::Bad };
        beside(from, to_the_right, y - 3, tone.class(), &arrow.label)
    }

    fn note(&self, party: Option<Party>, text: &str, class: &str, y: usize) -> String {
        match party.map(|party| self.x(party)) {
            Some(x) => beside(x, x <= 50.0, y + 3, class, text),
            None => words("x=\"50%\" text-anchor=\"middle\"", y + 3, class, text),
        }
    }
}

impl Tone {
    fn class(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Strong => "strong",
            Self::Client => "client",
            Self::Bad => "bad",
        }
    }
}

/// How a message between nodes is labelled.
pub(crate) fn label(says: MessageKind) -> (String, Tone) {
    let (label, tone) = match says {
        MessageKind::Heartbeat => ("heartbeat", Tone::Plain),
        MessageKind::Entries => ("append", Tone::Plain),
        MessageKind::Appended(true) => ("ack", Tone::Plain),
        MessageKind::Appended(false) => ("behind", Tone::Plain),
        MessageKind::PreVote => ("pre-vote?", Tone::Strong),
        MessageKind::Vote(term) => return (format!("vote? term {term}"), Tone::Strong),
        MessageKind::PreVoted(true) | MessageKind::Voted(true) => ("yes", Tone::Strong),
        MessageKind::PreVoted(false) | MessageKind::Voted(false) => ("no", Tone::Strong),
        MessageKind::NewerLog => ("newer log", Tone::Strong),
        MessageKind::TakeOver => ("take over", Tone::Strong),
        MessageKind::Snapshot => ("snapshot", Tone::Strong),
        MessageKind::Request => ("request", Tone::Plain),
        MessageKind::Outcome => ("outcome?", Tone::Plain),
        MessageKind::Answer => ("answer", Tone::Plain),
        MessageKind::Byzantine(name) => (name, Tone::Plain),
        MessageKind::Changes => ("changes", Tone::Plain),
    };
    (label.into(), tone)
}

/// Renders the arrowhead definitions and the legend, once per page.
pub(crate) fn legend(marks: &[&Mark]) -> String {
    let mut out =
        String::from("<svg class=\"tips\" width=\"0\" height=\"0\" aria-hidden=\"true\">");
    let tip = "M0 0L7 3.5L0 7z";
    let cross = "M0 0L7 7M7 0L0 7";
    for (id, path) in
        [("plain", tip), ("strong", tip), ("client", tip), ("bad", tip), ("lost", cross)]
    {
        out += &format!(
            "<marker id=\"{id}\" refX=\"7\" refY=\"3.5\" markerWidth=\"7\" markerHeight=\"7\" \
             orient=\"auto\"><path d=\"{path}\"/></marker>"
        );
    }
    out += "</svg><ul class=\"legend\">";
    let key = |mark: &&Mark| match mark.what {
        Drawn::Arrow(Arrow { arrives: Some(_), .. }) => Some(("arrow", "a message")),
        Drawn::Arrow(Arrow { arrives: None, .. }) => Some(("arrow lost", "a lost message")),
        Drawn::Begin(Band::Cut(_)) => Some(("cut", "a network partition")),
        Drawn::Begin(Band::PartialCut(_)) => {
            Some(("cut partial", "a partial partition: only some links cross"))
        }
        Drawn::Begin(Band::Down(_)) => Some(("down", "the node is down")),
        Drawn::Begin(Band::Leads(_)) => Some(("leads", "the node is leader")),
        Drawn::Begin(Band::Slow(_)) => Some(("slow", "the disk is slow")),
        _ => None,
    };
    for (class, meaning) in marks.iter().filter_map(key).collect::<BTreeMap<_, _>>() {
        out += &format!(
            "<li><svg><line class=\"{class}\" x1=\"0\" y1=\"7\" x2=\"30\" y2=\"7\"/></svg>{meaning}</li>"
        );
    }
    out + "<li>Time runs downwards, in order but not to scale.</li></ul>\n"
}

/// Returns the vertical position of each mark. A broadcast takes one row; a band begins or ends on
/// the row of the previous mark.
fn rows(marks: &[Mark]) -> Vec<usize> {
    let mut y = 0;
    let mut last: Option<&Mark> = None;
    let row = |mark| {
        let shares = match (last.replace(mark), mark) {
            (_, Mark { what: Drawn::Begin(_) | Drawn::End(_), .. }) => true,
            (Some(Mark { at, what: Drawn::Arrow(a) }), Mark { what: Drawn::Arrow(b), .. }) => {
                *at == mark.at && a.from == b.from && a.label == b.label
            }
            _ => false,
        };
        y += if shares { 0 } else { ROW };
        y
    };
    marks.iter().map(row).collect()
}

fn upright(class: &str, x: f64, from: usize, to: &str) -> String {
    format!("<line class=\"{class}\" x1=\"{x:.1}%\" y1=\"{from}\" x2=\"{x:.1}%\" y2=\"{to}\"/>")
}

fn step(number: usize, y: usize) -> String {
    format!(
        "<circle cx=\"-20\" cy=\"{y}\" r=\"10\"/><text class=\"number\" x=\"-20\" y=\"{}\" \
         text-anchor=\"middle\">{number}</text>",
        y + 4
    )
}

fn beside(x: f64, to_the_right: bool, y: usize, class: &str, text: &str) -> String {
    let side = if to_the_right { "dx=\"7\"" } else { "dx=\"-7\" text-anchor=\"end\"" };
    words(&format!("x=\"{x:.1}%\" {side}"), y, class, text)
}

/// Renders text. Long text is truncated and gets a tooltip.
fn words(place: &str, y: usize, class: &str, text: &str) -> String {
    let shown = match text.char_indices().nth(LABEL_CHARS) {
        Some((end, _)) => {
            format!("{}…<title>{}</title>", escape_html(&text[..end]), escape_html(text))
        }
        None => escape_html(text),
    };
    format!("<text class=\"{class}\" {place} y=\"{y}\">{shown}</text>")
}
