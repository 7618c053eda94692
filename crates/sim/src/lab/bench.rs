//! The harness that all experiments share.
//!
//! Times count from the moment at which the cluster is ready.

use super::Error;
use super::calls::{Call, Calls, Client};
use super::record::{DiskSync, Event, Flaw, Frame, LinkChange, LinkEvent, Message, Record};
use super::report::Run;
use super::settings::Roles;
use super::words::{self, span};
use crate::html::diagram::{Arrow, Band, Drawn, Mark, Party, Tone};
use crate::manual::{Conn, Happened, ManualCluster, Setup};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::trace::{Note, NoteKind};
use quorate_base::{ShardId, Term};
use quorate_node::ReplicaView;
use quorate_node::peer::{MessageKind, MessageSummary};
use quorate_resp::Value;

/// How long an experiment waits for an expected event.
/// At the bound: it fails and names the event.
const TIMEOUT_US: Micros = 60 * SECOND;

/// Unanswered commands of a steady load.
/// At the bound: the load pauses.
const WAITING_MAX: usize = 256;

/// How often clients poll their connections.
const TICK_US: Micros = MILLISECOND;

/// The prefix of the keys in the eventual space, where there is one.
pub(super) const EVENTUAL: &str = "ev:";

/// A manual cluster, its clients, and a record of events.
pub(super) struct Bench {
    pub(super) cluster: ManualCluster,
    pub(super) record: Record,
    setup: Setup,
    began: Micros,
    /// The shards whose messages and events are recorded. Single-shard methods use the first.
    shards: Vec<ShardId>,
    /// The first shard's initial leader and term.
    pub(super) first_leader: Option<(usize, Term)>,
    /// The order of the nodes' lanes.
    order: Vec<usize>,
    loads: Vec<Load>,
    /// The calls that await a reply, by their index in the record.
    waiting: Vec<(usize, Conn)>,
    idle: Vec<(Client, Conn)>,
}

/// A client that sends some commands in turn.
struct Load {
    client: Client,
    commands: Vec<String>,
    every: Micros,
    pace: Pace,
    sent: usize,
    next_at: Micros,
}

/// Whether a load waits for its replies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    OneAtATime,
    Steady,
}

/// Which spaces an experiment uses. Keys without a prefix are in the strong one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Spaces {
    Strong,
    Eventual,
    Both,
}

impl Bench {
    pub(super) fn new(setup: Setup, spaces: Spaces) -> Result<Self, Error> {
        let mut cluster = ManualCluster::new(&setup).map_err(Error::Stopped)?;
        let mut shards: Vec<ShardId> = Vec::new();
        if spaces != Spaces::Eventual {
            shards.extend(0..setup.shards);
        }
        if spaces != Spaces::Strong {
            let args = ["ev", "PREFIX", EVENTUAL, "CONSISTENCY", "eventual", "SHARDS", "1"];
            cluster.create_space(&args).map_err(Error::Stopped)?;
            shards.push(cluster.shard_of(EVENTUAL.as_bytes()));
        }
        let mut bench = Self {
            record: Record::default(),
            began: 0,
            shards,
            first_leader: None,
            order: (0..cluster.nodes()).collect(),
            loads: Vec::new(),
            waiting: Vec::new(),
            idle: Vec::new(),
            cluster,
            setup,
        };
        // A node's first write to a shard opens a session. Keep that out of the story.
        for node in 0..bench.setup.nodes.len() - bench.setup.spare {
            bench.peek(node, "SET warm up")?;
        }
        bench.run_for(100 * MILLISECOND);
        bench.begin();
        Ok(bench)
    }

    /// Records the messages and events of another shard, in place of the first.
    pub(super) fn focus(&mut self, shard: ShardId) {
        self.take_notes();
        self.shards[0] = shard;
    }

    /// Starts a record that leaves out all shards, for a byzantine space.
    pub(super) fn ignore_shards(&mut self) {
        self.focus(ShardId::MAX);
        self.begin();
    }

    /// Starts the record and its clock afresh. No call may be waiting.
    pub(super) fn begin(&mut self) {
        (self.record, self.began) = (Record::default(), self.cluster.now());
        if let Some(leader) = self.leader().filter(|_| self.setup.nodes.len() > 1) {
            self.first_leader = self.view(leader).map(|view| (leader, view.term));
            if self.setup.shards == 1 {
                self.draw(Drawn::Begin(Band::Leads(leader)));
            }
        }
    }

    /// Ends the run.
    pub(super) fn finish(self, title: &str, scene: String) -> Result<Run, Error> {
        if let Some(failure) = self.cluster.failure() {
            return Err(Error::Stopped(failure.into()));
        }
        let lane = |name| {
            let calls = self.record.calls.iter().any(|call| call.client.name == name);
            calls.then_some(Party::Client(name))
        };
        let nodes = self.order.iter().copied().map(Party::Node);
        let mut lanes: Vec<_> = lane("Alice").into_iter().chain(nodes).chain(lane("Bob")).collect();
        let steps = self.record.into_steps(self.setup.client_us, self.setup.shards == 1);
        let storage = |mark: &Mark| match mark.what {
            Drawn::Arrow(
                Arrow { from: party @ Party::Storage(_), .. }
                | Arrow { to: party @ Party::Storage(_), .. },
            ) => Some(party),
            _ => None,
        };
        lanes.extend(steps.iter().flat_map(|step| &step.marks).find_map(storage));
        Ok(Run { title: title.into(), scene, steps, lanes })
    }

    // --- time --------------------------------------------------------------------------------

    pub(super) fn now(&self) -> Micros {
        self.cluster.now() - self.began
    }

    pub(super) fn run_for(&mut self, us: Micros) {
        self.run_until(self.now() + us);
    }

    pub(super) fn run_until(&mut self, end: Micros) {
        while self.now() < end {
            self.tick(TICK_US.min(end - self.now()));
        }
    }

    /// Runs until `has_happened`. `what` names the event in the timeout error.
    pub(super) fn wait_until(
        &mut self,
        what: &str,
        mut has_happened: impl FnMut(&Self) -> bool,
    ) -> Result<(), Error> {
        let end = self.now() + TIMEOUT_US;
        while !has_happened(self) {
            if let Some(failure) = self.cluster.failure() {
                return Err(Error::Stopped(failure.into()));
            } else if self.now() >= end {
                return Err(Error::Stopped(format!(
                    "timed out after {} waiting for {what}",
                    span(TIMEOUT_US)
                )));
            }
            self.tick(TICK_US);
        }
        Ok(())
    }

    /// Runs until replicas and leaders have stopped moving. No load may be running.
    pub(super) fn settle(&mut self) -> Result<(), Error> {
        self.cluster.settle().map_err(Error::Stopped)?;
        self.take_notes();
        Ok(())
    }

    fn tick(&mut self, us: Micros) {
        for load in 0..self.loads.len() {
            self.feed(load);
        }
        self.cluster.run_for(us);
        self.take_replies();
        self.take_notes();
    }

    // --- clients -----------------------------------------------------------------------------

    /// Sends a command and waits for its reply.
    pub(super) fn ask(&mut self, client: Client, command: &str) -> Result<Call, Error> {
        // At the same instant it would be drawn as part of the step before.
        self.run_for(TICK_US);
        let call = self.send(client, command);
        self.wait_for(call)
    }

    /// Sends a command and returns its index in the record.
    pub(super) fn send(&mut self, client: Client, command: &str) -> usize {
        self.send_as(client, &command.split(' ').collect::<Vec<_>>(), command)
    }

    /// Sends `words`, but records the command as `shown`.
    pub(super) fn send_as(
        &mut self,
        client: Client,
        words: &[impl AsRef<[u8]>],
        shown: &str,
    ) -> usize {
        self.idle.retain(|(_, conn)| self.cluster.is_open(*conn));
        let conn = match self.idle.iter().position(|(whose, _)| *whose == client) {
            Some(at) => self.idle.remove(at).1,
            None => self.cluster.connect(0, client.node),
        };
        self.cluster.send(conn, words);
        let (command, sent, place) = (shown.into(), self.now(), self.record.calls.len());
        let call = Call { client, command, load: None, sent, ended: Micros::MAX, reply: None };
        self.record.calls.push(call);
        self.waiting.push((place, conn));
        place
    }

    pub(super) fn wait_for(&mut self, call: usize) -> Result<Call, Error> {
        let what = format!("a reply to {}", self.record.calls[call].command);
        self.wait_until(&what, |bench| bench.record.calls[call].ended != Micros::MAX)?;
        Ok(self.record.calls[call].clone())
    }

    /// Drops the reply to a call on its way to the client, and closes the connection.
    pub(super) fn lose_reply(&mut self, call: usize) -> Result<(), Error> {
        let Call { client, .. } = self.wait_for(call)?;
        let lost = &mut self.record.calls[call];
        let (at, label) = (lost.ended - self.setup.client_us, lost.said());
        lost.reply = None;
        let (from, to) = (Party::Node(client.node), Party::Client(client.name));
        let arrow = Arrow { from, to, arrives: None, label, tone: Tone::Bad };
        self.record.marks.push(Mark { at, what: Drawn::Arrow(arrow) });
        let (_, conn) = self.idle.pop().expect("its connection has just become idle");
        self.cluster.close(conn);
        Ok(())
    }

    /// Starts a load that cycles through `commands`, and returns its number.
    pub(super) fn load(
        &mut self,
        client: Client,
        commands: &[impl ToString],
        every: Micros,
        pace: Pace,
    ) -> usize {
        let (commands, next_at) = (commands.iter().map(ToString::to_string).collect(), self.now());
        self.loads.push(Load { client, commands, every, pace, sent: 0, next_at });
        self.loads.len() - 1
    }

    /// Waits until a call of a load is acknowledged.
    pub(super) fn wait_for_first(&mut self, load: usize) -> Result<Call, Error> {
        let first = |bench: &Self| {
            let mut calls = bench.record.calls.iter().filter(|call| call.load == Some(load));
            calls.find(|call| call.is_acknowledged()).cloned()
        };
        self.wait_until("a first reply", |bench| first(bench).is_some())?;
        Ok(first(self).expect("it was waited for"))
    }

    pub(super) fn stop_loads(&mut self) {
        self.loads.iter_mut().for_each(|load| load.next_at = Micros::MAX);
    }

    /// Stops the loads and waits for outstanding replies.
    pub(super) fn end_loads(&mut self) -> Result<(), Error> {
        self.stop_loads();
        self.wait_until("the last replies", |bench| bench.waiting.is_empty())
    }

    /// The calls of these loads.
    pub(super) fn calls(&self, loads: &[usize]) -> Calls {
        let is_wanted = |call: &&Call| call.load.is_some_and(|load| loads.contains(&load));
        Calls(self.record.calls.iter().filter(is_wanted).cloned().collect())
    }

    /// Retries a command until it succeeds, without recording it. No load may be running.
    pub(super) fn peek(&mut self, node: usize, command: &str) -> Result<Value, Error> {
        let (words, end) = (command.split(' ').collect::<Vec<_>>(), self.now() + TIMEOUT_US);
        loop {
            let told = self.record.messages.len();
            let reply = self.cluster.ask(node, &words);
            self.take_notes();
            // Keep unrelated messages in the record.
            let since = self.record.messages.split_off(told).into_iter();
            let may_be_ours = |says| {
                matches!(
                    says,
                    MessageKind::Request
                        | MessageKind::Answer
                        | MessageKind::Entries
                        | MessageKind::Appended(_)
                )
            };
            self.record.messages.extend(since.filter(|message| !may_be_ours(message.says)));
            match reply {
                Some(Value::Error(_)) | None if self.now() < end => self.run_for(10 * TICK_US),
                Some(Value::Error(_)) | None => {
                    let why = self.cluster.failure().map_or(format!("{reply:?}"), str::to_owned);
                    return Err(Error::Stopped(format!("node {}: {command}: {why}", node + 1)));
                }
                Some(value) => return Ok(value),
            }
        }
    }

    /// Polls until `is_true`. Returns false on timeout.
    pub(super) fn peek_until(
        &mut self,
        is_true: impl Fn(&mut Self) -> Result<bool, Error>,
    ) -> Result<bool, Error> {
        let end = self.now() + TIMEOUT_US;
        while !is_true(self)? {
            if self.now() >= end {
                return Ok(false);
            }
            self.run_for(10 * TICK_US);
        }
        Ok(true)
    }

    /// Reads a counter without recording the read.
    pub(super) fn counter(&mut self, node: usize, key: &str) -> Result<usize, Error> {
        self.number(node, &format!("GET {key}"))
    }

    /// Like [`Self::peek`], for a command that returns a number.
    pub(super) fn number(&mut self, node: usize, command: &str) -> Result<usize, Error> {
        match self.peek(node, command)? {
            Value::Null => Ok(0),
            value => words::reply(&value)
                .parse()
                .map_err(|_| Error::Stopped(format!("{command} returned {value:?}"))),
        }
    }

    fn feed(&mut self, number: usize) {
        let (now, load) = (self.now(), &mut self.loads[number]);
        let is_of_load = |(call, _): &&(usize, Conn)| self.record.calls[*call].load == Some(number);
        let waiting_max = if load.pace == Pace::Steady { WAITING_MAX } else { 1 };
        if now < load.next_at || self.waiting.iter().filter(is_of_load).count() >= waiting_max {
            return;
        }
        let (client, command) =
            (load.client, load.commands[load.sent % load.commands.len()].clone());
        (load.sent, load.next_at) = (load.sent + 1, now + load.every);
        let call = self.send(client, &command);
        self.record.calls[call].load = Some(number);
    }

    fn take_replies(&mut self) {
        for (place, conn) in std::mem::take(&mut self.waiting) {
            let (now, call) = (self.now(), &mut self.record.calls[place]);
            if let Some(reply) = self.cluster.reply(conn) {
                (call.ended, call.reply) = (reply.at - self.began, Some(reply.value));
                self.idle.push((call.client, conn));
            } else if self.cluster.is_open(conn) {
                self.waiting.push((place, conn));
            } else {
                call.ended = now;
                self.cluster.close(conn);
            }
        }
    }

    // --- faults ------------------------------------------------------------------------------

    /// Puts the lanes of each side next to each other, so that a cut can be drawn between them.
    pub(super) fn arrange(&mut self, sides: &[Vec<usize>]) {
        self.order = sides.concat();
    }

    /// Cuts the links selected by `is_cut`, and heals all others.
    pub(super) fn cut_links(&mut self, note: &str, is_cut: impl Fn(usize, usize) -> bool) {
        let all = self.cluster.nodes();
        self.cluster.heal_links();
        for (a, b) in (0..all).flat_map(|a| (0..a).map(move |b| (a, b))) {
            if is_cut(a, b) {
                self.cluster.cut(a, b);
            }
        }
        self.lose_in_flight(|message| is_cut(message.from, message.to));
        let cuts = (0..all).any(|a| (0..a).any(|b| is_cut(a, b)));
        self.draw(Drawn::Note(None, note.into(), if cuts { Tone::Bad } else { Tone::Strong }));
        for place in 1..all {
            let (left, right) = self.order.split_at(place);
            let is_wall = left.iter().all(|a| right.iter().all(|b| is_cut(*a, *b)));
            let node = left[place - 1];
            let is_partial = !is_wall && is_cut(node, right[0]);
            for (band, is_on) in [(Band::Cut(node), is_wall), (Band::PartialCut(node), is_partial)]
            {
                self.draw(if is_on { Drawn::Begin(band) } else { Drawn::End(band) });
            }
        }
    }

    /// Cuts each side off from the others.
    pub(super) fn split(&mut self, sides: &[Vec<usize>]) {
        let side = |node| sides.iter().position(|side| side.contains(&node));
        self.cut_links("the network splits", |a, b| side(a) != side(b));
    }

    pub(super) fn heal(&mut self) {
        self.cut_links("the network heals", |_, _| false);
    }

    pub(super) fn power_off(&mut self, node: usize) {
        self.cluster.power_off(node);
        self.lose_in_flight(|message| message.to == node);
        self.draw(Drawn::Note(Some(Party::Node(node)), "power fails".into(), Tone::Bad));
        self.draw(Drawn::End(Band::Leads(node)));
        self.draw(Drawn::Begin(Band::Down(node)));
    }

    pub(super) fn start(&mut self, node: usize) {
        self.cluster.start(node);
        self.draw(Drawn::Note(Some(Party::Node(node)), "starts".into(), Tone::Strong));
        self.draw(Drawn::End(Band::Down(node)));
    }

    pub(super) fn slow_disk(&mut self, node: usize, sync_us: Micros) {
        self.cluster.slow_disk(node, sync_us / self.setup.sync_us);
        self.draw(Drawn::Note(Some(Party::Node(node)), "disk slows down".into(), Tone::Bad));
        self.draw(Drawn::Begin(Band::Slow(node)));
    }

    pub(super) fn heal_disk(&mut self, node: usize) {
        self.cluster.slow_disk(node, 1);
        self.draw(Drawn::Note(Some(Party::Node(node)), "disk recovers".into(), Tone::Strong));
        self.draw(Drawn::End(Band::Slow(node)));
    }

    fn lose_in_flight(&mut self, is_hit: impl Fn(&Message) -> bool) {
        let now = self.now();
        for message in self.record.messages.iter_mut().filter(|message| is_hit(message)) {
            message.arrives.take_if(|at| *at > now);
        }
    }

    // --- inspection and narration ------------------------------------------------------------

    pub(super) fn leader(&self) -> Option<usize> {
        self.cluster.leader(self.shards[0])
    }

    /// Returns the state of a node's replica.
    pub(super) fn view(&self, node: usize) -> Option<ReplicaView> {
        self.cluster.replicas(node).into_iter().find(|view| view.shard == self.shards[0])
    }

    pub(super) fn roles(&self) -> Roles {
        Roles { nodes: self.cluster.nodes(), leader: self.leader() }
    }

    /// Returns the one-way latency between nodes.
    pub(super) fn latency(&self) -> Micros {
        self.setup.local_us
    }

    /// Returns a heading with the cluster's size and latency.
    pub(super) fn title(&self) -> String {
        let nodes = self.setup.nodes.len() - self.setup.spare;
        format!("{nodes} nodes, {} apart", span(self.setup.local_us))
    }

    /// Describes the quorum and the initial leader of the strong shard.
    pub(super) fn scene(&self) -> String {
        let majority = self.roles().majority();
        let mut scene =
            format!("Each node holds a replica, and any {majority} form a quorum (a majority).");
        if let Some((leader, term)) = self.first_leader {
            scene += &format!(
                " Node {} is the leader in term {term}. A term is a numbered period with at most \
                 one leader; each election starts a new one.",
                leader + 1
            );
        }
        scene
    }

    /// Adds a step that ends now.
    pub(super) fn narrate(&mut self, text: impl Into<String>) {
        self.narrate_at(self.now(), text);
    }

    pub(super) fn narrate_at(&mut self, at: Micros, text: impl Into<String>) {
        self.record.steps.push((at, text.into()));
    }

    /// Writes beside a node's lane.
    pub(super) fn note_at(&mut self, at: Micros, node: usize, text: &str, tone: Tone) {
        let what = Drawn::Note(Some(Party::Node(node)), text.into(), tone);
        self.record.marks.push(Mark { at, what });
    }

    pub(super) fn draw(&mut self, what: Drawn) {
        self.record.marks.push(Mark { at: self.now(), what });
    }

    fn take_notes(&mut self) {
        for event in self.cluster.take_events() {
            if let Happened::Link { peer, up } = event.what {
                let (at, node) = (event.at - self.began, event.node);
                let change = if up { LinkChange::Up } else { LinkChange::Down };
                self.record.links.push(LinkEvent { at, node, peer, change });
            }
        }
        for Note { at, what } in self.cluster.take_story().unwrap_or_default().notes {
            let at = at - self.began;
            match what {
                NoteKind::Packet {
                    from,
                    to,
                    arrives,
                    bytes,
                    damaged,
                    doubled,
                    resent,
                    is_lie,
                    gists,
                } => {
                    let flaws = [
                        (arrives.is_none(), Flaw::Dropped),
                        (is_lie, Flaw::Lie),
                        (damaged, Flaw::Corrupted),
                        (doubled, Flaw::Duplicated),
                        (resent, Flaw::Delayed),
                    ];
                    let flaw = flaws.into_iter().find_map(|(has, flaw)| has.then_some(flaw));
                    let arrives = arrives.filter(|_| self.cluster.condition(to).runs);
                    let arrives = arrives.map(|at| at - self.began);
                    if bytes > 0 {
                        self.record.frames.push(Frame { at, from, to, arrives, flaw });
                    }
                    for MessageSummary { shard, says } in gists {
                        if shard.is_none_or(|shard| self.shards.contains(&shard)) {
                            let message = Message { at, from, to, arrives, says, shard, flaw };
                            self.record.messages.push(message);
                        }
                    }
                }
                NoteKind::Sync { node, done } => {
                    self.record.syncs.push(DiskSync { at, node, done });
                }
                NoteKind::Rejected { node, peer, error } => {
                    let change = LinkChange::Rejected(error);
                    self.record.links.push(LinkEvent { at, node, peer, change });
                }
                NoteKind::Shard { node, event } if self.shards.contains(&event.shard) => {
                    let (shard, kind) = (event.shard, event.kind);
                    let view = self.cluster.replicas(node).into_iter().find(|it| it.shard == shard);
                    let term = view.map_or(0, |view| view.term);
                    let peer = event.peer.map(|id| id as usize - 1);
                    let leads =
                        |it: &usize| *it != node && self.view(*it).is_some_and(|view| view.leads);
                    let rival = (0..self.cluster.nodes()).find(leads);
                    self.record.events.push(Event { at, node, shard, kind, peer, term, rival });
                }
                _ => {}
            }
        }
    }
}
