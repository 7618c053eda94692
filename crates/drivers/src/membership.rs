//! What a node knows of the cluster that it belongs to, whom it lets in, and what it tells the others of
//! itself.
//!
//! ```text
//!  newcomer            this node                       meta group
//!     │ join              │                               │
//!     ├──────────────────▶│ admit                         │
//!     │                   ├──────────────────────────────▶│ (again, until it is committed)
//!     │                   │◀────────────── its id ────────┤
//!     │                   │◀────────────── the map ───────┤
//!     │◀───── welcome ────┤ when that names it            │
//! ```
//!
//! Nodes without a link call each other now and then: so one hears where another is now, that there is
//! a newer map, or that it was removed.
//!
//! Invariant: whatever follows from a cluster map is said after [`MembershipDriver::on_map`] had it, which
//! is called when the map is on disk.

#[cfg(test)]
mod tests;

use crate::{MILLISECOND, Micros, SECOND};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_node::Config;
use quorate_node::cluster::ca::{CaChange, Step};
use quorate_node::cluster::change::{BEING_FOUNDED, BEING_REPAIRED};
use quorate_node::cluster::{
    Change, ClusterMap, Member, SHARD_BYTES_MAX, SHARD_LOAD_MAX, SIZES_LEVEL,
    SPLIT_TRANSACTIONS_LEVEL, Space, elections,
};
use quorate_node::config::SizeLimit;
use std::collections::{BTreeMap, BTreeSet};

/// The first node of a cluster.
pub const FOUNDER: NodeId = 1;

/// Copies of each key, as soon as there are as many nodes.
const REPLICAS: u8 = 3;

/// How long a node must be out of reach before its copies are replaced, unless it is said otherwise.
const REPAIR_AFTER_MS: Millis = 5 * 60 * 1_000;

/// What the meta group does not answer is asked again after this time, and given up after that.
const AGAIN: Micros = 200 * MILLISECOND;
const PATIENCE: Micros = 15 * SECOND;

/// How long a node waits for the map to show its confirmation of a CA rotation's phase.
/// At the bound: it confirms again.
const CONFIRM_AGAIN: Micros = SECOND;

/// Questions to the meta group under way at one time; further ones are refused.
/// At the bound: refused.
const ASKED_MAX: usize = 256;

/// A question of somebody who has no link with this node.
#[derive(Clone, Debug)]
pub enum Call {
    /// Let me in.
    Join {
        /// Of the token's secret.
        hash: Vec<u8>,
        /// Who wants to come in.
        candidate: Box<Member>,
        /// Nobody chose its name: another one will do.
        any_name: bool,
    },
    /// A node waits for others there.
    Here(Here),
    /// The cluster is like this.
    Map {
        /// Who says so.
        node: NodeId,
        /// What it knows.
        map: Box<ClusterMap>,
    },
}

/// Where a node waits for others.
#[derive(Clone, Debug)]
pub struct Here {
    /// Which node.
    pub node: NodeId,
    /// `HOST:PORT`.
    pub address: String,
    /// Of which cluster, as [`ClusterMap::link_id`] says; a node of an older release does not.
    pub cluster: Option<u64>,
    /// The identity of its data directory; the same.
    pub directory: Option<u64>,
    /// There is a link with that node, and the caller understands [`Answer::Elsewhere`].
    pub is_linked: bool,
}

/// What is answered to a [`Call`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The caller is this node from now on, which [`MembershipDriver::map`] names.
    Welcome(NodeId),
    /// It is noted.
    Noted,
    /// The caller was removed from the cluster.
    Removed,
    /// There is a link with the node that the caller says to be.
    Elsewhere,
    /// Why not.
    Refused(String),
}

/// What is to be passed on. `W` is whoever waits for an answer.
#[derive(Debug)]
pub enum Notice<W> {
    /// To the home of the meta group's shard: have the cluster map changed, and tell the reply.
    Change {
        /// Of this question.
        ticket: u64,
        /// What is to change.
        change: Box<Change>,
    },
    /// To the same: another node knows this map.
    Map(Box<ClusterMap>),
    /// To a caller.
    Answer(W, Answer),
    /// To whoever wanted a token: it is valid, or why it is not.
    Token(W, Result<(), String>),
    /// To the client that asked for a CA rotation: its generation, or why it was not started.
    Rotation(W, Result<u64, String>),
    /// Nodes wait for others elsewhere than before.
    Places,
    /// What is new of this node cannot be told.
    NotIntroduced(String),
}

/// A copy of a cluster for trying something out has another id and name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// Its id.
    pub id: u64,
    /// Its name.
    pub name: String,
}

/// See the module.
#[derive(Debug)]
pub struct MembershipDriver<W> {
    node: NodeId,
    /// The newest map that it was told.
    map: ClusterMap,
    /// What the map should say of this node.
    own: Member,
    copy: Option<Copy>,
    /// If this is a copy: the map of the meta group is not that of the original any more.
    is_told_apart: bool,
    /// The meta group is asked to say something else of this node.
    introducing: bool,
    /// The last step of a CA rotation that this node confirmed, and when.
    confirmed: Option<(Step, Micros)>,
    /// Where nodes say that they are, since the map was made.
    moved: BTreeMap<NodeId, String>,
    asked: BTreeMap<u64, Asked<W>>,
    last_ticket: u64,
    /// Newcomers that are nodes, and wait for a map that names them, until then.
    welcomed: Vec<(NodeId, W, Micros)>,
}

/// A change that the meta group is asked for.
#[derive(Debug)]
struct Asked<W> {
    change: Change,
    then: Then<W>,
    until: Micros,
    /// When it is asked for again.
    again: Option<Micros>,
}

/// What follows from the answer.
#[derive(Debug)]
enum Then<W> {
    /// A client gets the token.
    Token(W),
    /// A newcomer is let in.
    Welcome { who: W, any_name: bool },
    /// The map says the truth of this node.
    Introduced,
    /// The map is that of a copy, and not of the original.
    ToldApart,
    /// A client learns which CA rotation to wait for.
    Rotation(W),
    /// Nothing: the next map shows whether the confirmation counted.
    Confirmed,
}

/// The map of a cluster whose only node is one that stood alone until now, with keys in these
/// `databases` beside 0. `id` is random.
pub fn first_map(
    config: &Config,
    id: u64,
    name: String,
    own: Member,
    databases: &BTreeSet<u8>,
) -> ClusterMap {
    let space = |shards: &quorate_data::place::SpaceShards| {
        let space = &config.spaces[usize::from(shards.id)];
        Space {
            id: shards.id,
            name: space.name.clone(),
            prefix: shards.prefix.clone(),
            first: shards.shards().next().expect("a space has shards"),
            shards: shards.count(),
            kind: space.kind,
            allows_unsafe: space.allows_unsafe,
            splits_transactions: space.splits_transactions && own.level >= SPLIT_TRANSACTIONS_LEVEL,
            elections: elections::at_level(space.elections, own.level),
            durability: space.durability,
            size: if own.level >= SIZES_LEVEL { space.size } else { SizeLimit::default() },
            replicas: REPLICAS,
            ..Space::default()
        }
    };
    let databases =
        config.map.databases().iter().filter(|space| databases.contains(&space.database()));
    let mut spaces: Vec<Space> = config.map.spaces().iter().chain(databases).map(space).collect();
    spaces.sort_unstable_by_key(|space| space.id);
    ClusterMap {
        id,
        name,
        seed: config.map.seed(),
        meta: config.map.shards(),
        level: own.level,
        last_node: FOUNDER,
        nodes: [(FOUNDER, own)].into(),
        spaces,
        repair_after_ms: REPAIR_AFTER_MS,
        shard_bytes_max: SHARD_BYTES_MAX,
        shard_load_max: SHARD_LOAD_MAX,
        ..ClusterMap::default()
    }
    .with_first_replicas(FOUNDER)
}

impl<W> MembershipDriver<W> {
    /// A node that knows the cluster as `map`, which should say `own` of it.
    pub fn new(node: NodeId, map: ClusterMap, own: Member, copy: Option<Copy>) -> Self {
        Self {
            node,
            map,
            own,
            copy,
            is_told_apart: false,
            introducing: false,
            confirmed: None,
            moved: BTreeMap::new(),
            asked: BTreeMap::new(),
            last_ticket: 0,
            welcomed: Vec::new(),
        }
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The newest map that it was told.
    pub fn map(&self) -> &ClusterMap {
        &self.map
    }

    /// What links of this cluster go by. A copy goes by its own, also before the map has it.
    pub fn link_id(&self) -> u64 {
        match &self.copy {
            Some(copy) => {
                let (id, seed) = (copy.id, self.map.seed);
                ClusterMap { id, seed, ..ClusterMap::default() }.link_id()
            }
            None => self.map.link_id(),
        }
    }

    /// Where each node waits for others, and where else it says so. Anybody who has a copy of a node's
    /// directory can say so, too: whom a link is with shows when there is one.
    pub fn places(&self) -> BTreeMap<NodeId, Vec<String>> {
        let place = |(node, member): (&NodeId, &Member)| {
            let mut places = vec![member.peer_address.clone()];
            let moved = self.moved.get(node).filter(|place| **place != member.peer_address);
            places.extend(moved.cloned());
            places.retain(|place| !place.is_empty());
            (*node, places)
        };
        self.map.nodes.iter().map(place).collect()
    }

    /// When [`MembershipDriver::next`] is wanted, if it is.
    pub fn next_at(&self) -> Option<Micros> {
        let asked = self.asked.values().filter_map(|asked| asked.again);
        asked.chain(self.welcomed.iter().map(|(_, _, until)| *until)).min()
    }

    /// Asks the meta group for what is due, and gives up newcomers that nobody can tell the map.
    pub fn next(&mut self, now: Micros, notices: &mut Vec<Notice<W>>) {
        for (&ticket, asked) in &mut self.asked {
            if asked.again.is_some_and(|again| again <= now) {
                asked.again = None;
                notices.push(Notice::Change { ticket, change: Box::new(asked.change.clone()) });
            }
        }
        self.welcomed.retain(|(_, _, until)| *until > now);
    }

    /// Somebody wants to let newcomers in who show a secret with this hash, for so long.
    pub fn add_token(
        &mut self,
        now: Micros,
        who: W,
        (hash, lasts): (Vec<u8>, Millis),
        notices: &mut Vec<Notice<W>>,
    ) {
        self.ask(now, Change::AddToken { hash, lasts }, Then::Token(who), notices);
    }

    /// Starts a rotation to `authority`, unless one is in progress.
    pub fn start_rotation(
        &mut self,
        now: Micros,
        who: W,
        authority: Vec<u8>,
        notices: &mut Vec<Notice<W>>,
    ) {
        let change = CaChange::Start { generation: self.map.ca.generation, authority };
        self.ask(now, Change::Ca(change), Then::Rotation(who), notices);
    }

    /// Whether a CA rotation waits for this node.
    pub fn owes_confirmation(&self) -> bool {
        self.map.ca.waits_for(self.node)
    }

    /// Confirms that this node has carried out the rotation's current step. The caller repeats this
    /// while the node [owes a confirmation](Self::owes_confirmation).
    pub fn confirm_rotation(&mut self, now: Micros, notices: &mut Vec<Notice<W>>) {
        let Some(step) = self.map.ca.step().filter(|_| self.owes_confirmation()) else { return };
        let change = Change::Ca(CaChange::Confirm { node: self.node, step });
        let is_recent =
            self.confirmed.is_some_and(|(last, at)| last == step && now < at + CONFIRM_AGAIN);
        if !is_recent && self.asked.values().all(|asked| asked.change != change) {
            self.confirmed = Some((step, now));
            self.ask(now, change, Then::Confirmed, notices);
        }
    }

    /// Whether a map is newer than the one that is known. Then it is to be written to disk, and handed to
    /// [`MembershipDriver::on_map`].
    pub fn is_news(&self, map: &ClusterMap) -> bool {
        map.version > self.map.version
    }

    /// A newer map is on disk. Returns false if this node was removed.
    pub fn on_map(&mut self, now: Micros, map: ClusterMap, notices: &mut Vec<Notice<W>>) -> bool {
        // What a node said of itself is older than what the map says anew.
        let known = &self.map.nodes;
        let address = |member: &Member| member.peer_address.clone();
        let is_news =
            |node: &NodeId| map.nodes.get(node).map(address) != known.get(node).map(address);
        self.moved.retain(|node, _| !is_news(node));
        self.map = map;
        if !self.map.nodes.contains_key(&self.node) {
            return false;
        }
        notices.push(Notice::Places);
        self.introduce(now, notices);
        for (node, who, until) in std::mem::take(&mut self.welcomed) {
            if self.map.nodes.contains_key(&node) {
                notices.push(Notice::Answer(who, Answer::Welcome(node)));
            } else {
                self.welcomed.push((node, who, until));
            }
        }
        true
    }

    /// The meta group has answered [`Notice::Change`].
    pub fn on_changed(
        &mut self,
        now: Micros,
        ticket: u64,
        reply: &[u8],
        notices: &mut Vec<Notice<W>>,
    ) {
        let Some(mut asked) = self.asked.remove(&ticket) else { return };
        let text = String::from_utf8_lossy(reply);
        let text = text.trim_end();
        let result = match text.strip_prefix(':') {
            Some(number) => number.parse::<u64>().map_err(|_| text.to_owned()),
            None => Err(text.trim_start_matches('-').to_owned()),
        };
        // Each change may be asked for twice.
        // Older releases say it in other words.
        let passes = [
            "NOQUORUM",
            "UNKNOWN",
            BEING_FOUNDED,
            "ERR the cluster is not founded",
            BEING_REPAIRED,
            // From a leader of an older release whose map was overwritten. Its successor repairs it.
            "WRONGTYPE",
        ];
        let is_open = result.as_ref().is_err_and(|e| passes.iter().any(|p| e.starts_with(p)));
        let is_own = matches!(asked.then, Then::Introduced | Then::ToldApart);
        if is_open && (is_own || now < asked.until) {
            asked.again = Some(now + AGAIN);
            self.asked.insert(ticket, asked);
            return;
        }
        if let (Change::Admit { hash, candidate }, Then::Welcome { any_name: true, .. }, Err(why)) =
            (&asked.change, &asked.then, &result)
            && why.contains("has the name")
        {
            let name = free_name(&self.map, &candidate.name);
            let candidate = Box::new(Member { name, ..(**candidate).clone() });
            let change = Change::Admit { hash: hash.clone(), candidate };
            return self.ask(now, change, asked.then, notices);
        }
        self.answered(now, asked.then, result, notices);
    }

    /// Somebody calls who has no link with this node.
    pub fn on_call(&mut self, now: Micros, call: Call, who: W, notices: &mut Vec<Notice<W>>) {
        let answer = match call {
            Call::Join { hash, candidate, any_name } => {
                let change = Change::Admit { hash, candidate };
                return self.ask(now, change, Then::Welcome { who, any_name }, notices);
            }
            // It is a node of another cluster that the same authority vouches for.
            Call::Here(Here { cluster: Some(cluster), .. }) if cluster != self.link_id() => return,
            Call::Map { map, .. } if map.link_id() != self.link_id() => return,
            // Either it has just lost the link, and calls again, or it is a copy.
            Call::Here(Here { is_linked: true, .. }) => Answer::Elsewhere,
            Call::Here(here) => self.on_here(here, notices),
            Call::Map { node, map } if is_left_behind(node, &map, &self.map) => Answer::Removed,
            Call::Map { map, .. } => {
                if self.is_news(&map) && map.forgotten >= self.map.forgotten {
                    notices.push(Notice::Map(map));
                }
                Answer::Noted
            }
        };
        notices.push(Notice::Answer(who, answer));
    }

    fn on_here(&mut self, here: Here, notices: &mut Vec<Notice<W>>) -> Answer {
        let Here { node, address, directory, .. } = here;
        let is_same = |known: &Member| directory.is_none_or(|own| own == known.directory);
        if self.map.nodes.get(&node).is_some_and(is_same) {
            self.moved.insert(node, address);
            notices.push(Notice::Places);
            Answer::Noted
        } else if directory.is_none() && node <= self.map.last_node {
            // One of an older release, which does not tell what it knows.
            Answer::Removed
        } else {
            Answer::Refused("that node is not known here".into())
        }
    }

    /// Has the map say of this node what is true now.
    pub fn introduce(&mut self, now: Micros, notices: &mut Vec<Notice<W>>) {
        if let Some(Copy { id, name }) = self.copy.clone()
            && !self.is_told_apart
        {
            // The meta group may still have the map of the original, whatever is on this node's disk.
            if !std::mem::replace(&mut self.introducing, true) {
                self.ask(now, Change::BecomeEventual { id, name }, Then::ToldApart, notices);
            }
            return;
        }
        let known = self.map.nodes.get(&self.node);
        let Some(known) = known.filter(|_| !self.introducing) else { return };
        // These are the cluster's to say.
        let (weight, draining, other) = (known.weight, known.draining, known.other.clone());
        let own = Member { weight, draining, other, ..self.own.clone() };
        if *known == own || self.map.version == 0 {
            return;
        }
        self.introducing = true;
        let change = Change::Introduce { node: self.node, candidate: Box::new(own) };
        self.ask(now, change, Then::Introduced, notices);
    }

    fn ask(&mut self, now: Micros, change: Change, then: Then<W>, notices: &mut Vec<Notice<W>>) {
        if self.asked.len() >= ASKED_MAX {
            let why = "ERR too much is asked for at once".into();
            return self.answered(now, then, Err(why), notices);
        }
        self.last_ticket += 1;
        let asked = Asked { change, then, until: now + PATIENCE, again: Some(now) };
        self.asked.insert(self.last_ticket, asked);
        self.next(now, notices);
    }

    fn answered(
        &mut self,
        now: Micros,
        then: Then<W>,
        result: Result<u64, String>,
        notices: &mut Vec<Notice<W>>,
    ) {
        match (then, result) {
            (Then::Token(who), result) => notices.push(Notice::Token(who, result.map(drop))),
            (Then::Rotation(who), result) => notices.push(Notice::Rotation(who, result)),
            (Then::Confirmed, _) => {}
            (Then::Welcome { who, .. }, Ok(node)) => {
                if self.map.nodes.contains_key(&node) {
                    notices.push(Notice::Answer(who, Answer::Welcome(node)));
                } else {
                    self.welcomed.push((node, who, now + PATIENCE));
                }
            }
            (Then::Welcome { who, .. }, Err(why)) => {
                let why = why.trim_start_matches("ERR ").to_owned();
                notices.push(Notice::Answer(who, Answer::Refused(why)));
            }
            (Then::ToldApart, Ok(_)) => {
                (self.is_told_apart, self.introducing) = (true, false);
                self.introduce(now, notices);
            }
            (Then::Introduced | Then::ToldApart, result) => {
                self.introducing = false;
                notices.extend(result.err().map(Notice::NotIntroduced));
            }
        }
    }
}

/// Whether a node that knows the cluster as `theirs` was removed, or is of those that were given up with
/// a majority, as whoever knows it as `ours` can tell. Among these another node may have its id now.
fn is_left_behind(node: NodeId, theirs: &ClusterMap, ours: &ClusterMap) -> bool {
    let directory = |map: &ClusterMap| map.nodes.get(&node).map(|member| member.directory);
    match directory(ours) {
        Some(known) if directory(theirs) == Some(known) => false,
        None if theirs.forgotten == ours.forgotten => node <= ours.last_node,
        _ => theirs.forgotten < ours.forgotten,
    }
}

/// A name like this one that no node has.
fn free_name(map: &ClusterMap, name: &str) -> String {
    let names = (2..).map(|n| format!("{name}-{n}"));
    let mut free = names.filter(|name| map.named(name).is_none());
    free.next().expect("there are more numbers than nodes")
}
