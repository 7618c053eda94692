//! Tracks the cluster map, admits joining nodes, and keeps this node's entry up to date.
//!
//! ```text
//!  newcomer            this node                       meta group
//!     │ join              │                               │
//!     ├──────────────────▶│ admit                         │
//!     │                   ├──────────────────────────────▶│ (again, until it is committed)
//!     │                   │◀────────────── its id ────────┤
//!     │                   │◀────────────── the map ───────┤
//!     │◀───── welcome ────┤ once the map lists it         │
//! ```
//!
//! Nodes without a link call each other periodically. That is how a node learns of a changed
//! address, a newer map or its own removal.
//!
//! Invariant: a cluster map has no effect before [`MembershipDriver::on_map`], which is called once
//! the map is on disk.

#[cfg(test)]
mod tests;

use crate::{MILLISECOND, Micros, SECOND};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_cluster::ca::{CaChange, Step};
use quorate_cluster::change::{BEING_FOUNDED, BEING_REPAIRED};
use quorate_cluster::replaced::STILL_LINKED;
use quorate_cluster::{Change, ClusterMap, Member, SHARD_BYTES_MAX, SHARD_LOAD_MAX, Space};
use quorate_node::Config;
use quorate_resp::{ErrorCode, ErrorKind};
use std::collections::{BTreeMap, BTreeSet};

/// The first node of a cluster.
pub const FOUNDER: NodeId = 1;

/// The default number of replicas, once there are enough nodes.
const REPLICAS: u8 = 3;

/// The default for how long a node must be unreachable before its replicas are replaced.
const REPAIR_AFTER_MS: Millis = 5 * 60 * 1_000;

/// The retry delay and the timeout of requests to the meta group.
const RETRY_DELAY: Micros = 200 * MILLISECOND;
const TIMEOUT: Micros = 15 * SECOND;

/// How long a node waits for the map to show its confirmation of a CA rotation's phase.
/// At the bound: it confirms again.
const CONFIRM_AGAIN: Micros = SECOND;

/// Requests to the meta group in flight.
/// At the bound: rejected.
const ASKED_MAX: usize = 256;

/// How long a removed node waits for its workers to stop, which exceeds their own timeouts.
/// At the bound: it goes on as if its last messages were lost.
pub const LEAVE_TIMEOUT: Micros = 15 * SECOND;

/// How long a removed node tries to reach a member with [`Call::Left`].
/// At the bound: it exits with a warning.
pub const LEFT_CALL_TIMEOUT: Micros = 60 * SECOND;

/// A request from a node that has no link to this one.
#[derive(Clone, Debug)]
pub enum Call {
    /// Asks to join the cluster.
    Join {
        /// The hash of the join token's secret.
        hash: Vec<u8>,
        /// The joining node.
        candidate: Box<Member>,
        /// The name is a default and may be changed if it is taken.
        any_name: bool,
    },
    /// Announces the caller's peer address.
    Here(Here),
    /// Shares the caller's cluster map.
    Map {
        /// The caller.
        node: NodeId,
        /// The caller's map.
        map: Box<ClusterMap>,
    },
    /// A removed node has stopped serving, and some member may lack messages that it has accepted.
    Left {
        /// The caller's [`ClusterMap::link_id`].
        cluster: u64,
    },
}

/// A node's announcement of its peer address.
#[derive(Clone, Debug)]
pub struct Here {
    /// The announcing node.
    pub node: NodeId,
    /// `HOST:PORT`.
    pub address: String,
    /// Its cluster's [`ClusterMap::link_id`].
    pub cluster: u64,
    /// The id of its data directory.
    pub directory: u64,
    /// There is a link with that node.
    pub is_linked: bool,
}

/// The reply to a [`Call`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The caller has joined with this id, and [`MembershipDriver::map`] lists it.
    Welcome(NodeId),
    /// Acknowledged.
    Noted,
    /// The caller was removed from the cluster.
    Removed,
    /// A node with the caller's id is already connected.
    Elsewhere,
    /// Rejected, with the reason.
    Refused(String),
}

/// A message for the runtime to deliver. `W` identifies a caller that waits for a reply.
#[derive(Debug)]
pub enum Notice<W> {
    /// To the meta shard's home: propose a change to the cluster map and report the reply.
    Change {
        /// Matches the reply to this request.
        ticket: u64,
        /// The proposed change.
        change: Box<Change>,
    },
    /// To the meta shard's home: a map received from another node.
    Map(Box<ClusterMap>),
    /// To worker 0: subscribers may lack messages of a removed node.
    MessagesLost,
    /// To a caller.
    Answer(W, Answer),
    /// To the client that asked for a join token: whether it was registered.
    Token(W, Result<(), String>),
    /// To the client that asked for a CA rotation: its generation, or why it was not started.
    Rotation(W, Result<u64, String>),
    /// Peer addresses may have changed.
    Places,
    /// This node's entry in the map could not be updated.
    NotIntroduced(String),
}

/// The new identity of a test cluster made from copied data directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// The test cluster's id.
    pub id: u64,
    /// The test cluster's name.
    pub name: String,
}

/// The sans-IO state machine for this node's cluster membership.
#[derive(Debug)]
pub struct MembershipDriver<W> {
    node: NodeId,
    /// The newest map received.
    map: ClusterMap,
    /// The entry that the map should have for this node.
    own: Member,
    copy: Option<Copy>,
    /// In a test cluster: the meta group's map has the new identity.
    has_new_identity: bool,
    /// An update of this node's entry is in flight.
    introducing: bool,
    /// The last step of a CA rotation that this node confirmed, and when.
    confirmed: Option<(Step, Micros)>,
    /// Announced addresses that are newer than the map.
    moved: BTreeMap<NodeId, String>,
    pending: BTreeMap<u64, Pending<W>>,
    last_ticket: u64,
    /// Admitted nodes waiting for a map that lists them, with their deadlines.
    welcomed: Vec<(NodeId, W, Micros)>,
}

/// A pending request to the meta group.
#[derive(Debug)]
struct Pending<W> {
    change: Change,
    then: Continuation<W>,
    until: Micros,
    /// When to retry.
    again: Option<Micros>,
}

/// What to do with the meta group's reply.
#[derive(Debug)]
enum Continuation<W> {
    /// A client gets the token.
    Token(W),
    /// A joining node is admitted.
    Welcome { who: W, any_name: bool },
    /// This node's entry is up to date.
    Introduced,
    /// The map has the test cluster's identity.
    NewIdentity,
    /// A client learns which CA rotation to wait for.
    Rotation(W),
    /// Nothing: the next map shows whether the confirmation counted.
    Confirmed,
}

/// Returns the map with which a standalone node becomes a one-node cluster. `databases` lists those
/// other than 0 that have keys. `id` is random.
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
            splits_transactions: space.splits_transactions,
            elections: space.elections,
            durability: space.durability,
            size: space.size,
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
        level: quorate_cluster::LEVEL,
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

/// Whether a change may succeed if it is repeated, which is always safe.
fn is_transient(error: &str) -> bool {
    let ours = [BEING_FOUNDED, BEING_REPAIRED, STILL_LINKED];
    matches!(ErrorCode::of(error), ErrorCode::NoQuorum | ErrorCode::Unknown)
        || ours.iter().any(|it| error.starts_with(it))
}

impl<W> MembershipDriver<W> {
    /// Creates a driver. `own` is the entry that `map` should have for `node`.
    pub fn new(node: NodeId, map: ClusterMap, own: Member, copy: Option<Copy>) -> Self {
        Self {
            node,
            map,
            own,
            copy,
            has_new_identity: false,
            introducing: false,
            confirmed: None,
            moved: BTreeMap::new(),
            pending: BTreeMap::new(),
            last_ticket: 0,
            welcomed: Vec::new(),
        }
    }

    /// Returns this node's id.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the newest map received.
    pub fn map(&self) -> &ClusterMap {
        &self.map
    }

    /// Returns the cluster id used on links. A test cluster uses its new id even before the map has
    /// it.
    pub fn link_id(&self) -> u64 {
        match &self.copy {
            Some(copy) => {
                let (id, seed) = (copy.id, self.map.seed);
                ClusterMap { id, seed, ..ClusterMap::default() }.link_id()
            }
            None => self.map.link_id(),
        }
    }

    /// Returns each node's address from the map, followed by the one it announced. Any process with
    /// a copy of the node's directory can announce one; the peer's identity is checked on
    /// connecting.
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

    /// Returns when [`MembershipDriver::next`] is due, if ever.
    pub fn next_at(&self) -> Option<Micros> {
        let pending = self.pending.values().filter_map(|pending| pending.again);
        pending.chain(self.welcomed.iter().map(|(_, _, until)| *until)).min()
    }

    /// Sends due requests to the meta group, and drops joining nodes whose wait for a map timed
    /// out.
    pub fn next(&mut self, now: Micros, notices: &mut Vec<Notice<W>>) {
        for (&ticket, pending) in &mut self.pending {
            if pending.again.is_some_and(|again| again <= now) {
                pending.again = None;
                notices.push(Notice::Change { ticket, change: Box::new(pending.change.clone()) });
            }
        }
        self.welcomed.retain(|(_, _, until)| *until > now);
    }

    /// Registers a join token, given its secret's hash and its lifetime.
    pub fn add_token(
        &mut self,
        now: Micros,
        who: W,
        (hash, lasts): (Vec<u8>, Millis),
        notices: &mut Vec<Notice<W>>,
    ) {
        self.add_regional_token(now, who, (hash, lasts), String::new(), notices);
    }

    /// Registers a join token that admits only nodes in `region`, unless that is empty.
    pub fn add_regional_token(
        &mut self,
        now: Micros,
        who: W,
        (hash, lasts): (Vec<u8>, Millis),
        region: String,
        notices: &mut Vec<Notice<W>>,
    ) {
        self.ask(now, Change::AddToken { hash, lasts, region }, Continuation::Token(who), notices);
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
        self.ask(now, Change::Ca(change), Continuation::Rotation(who), notices);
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
        if !is_recent && self.pending.values().all(|pending| pending.change != change) {
            self.confirmed = Some((step, now));
            self.ask(now, change, Continuation::Confirmed, notices);
        }
    }

    /// Whether `map` is newer than the current one. If so, the caller writes it to disk and passes
    /// it to [`MembershipDriver::on_map`].
    pub fn is_news(&self, map: &ClusterMap) -> bool {
        map.version > self.map.version
    }

    /// Whether this node is missing from a newer map. It then leaves, and stores that map only
    /// afterwards, so that a crash in between makes it leave again.
    pub fn is_removed_by(&self, map: &ClusterMap) -> bool {
        !map.nodes.contains_key(&self.node)
    }

    /// Applies a newer map that is on disk.
    pub fn on_map(&mut self, now: Micros, map: ClusterMap, notices: &mut Vec<Notice<W>>) {
        assert!(!self.is_removed_by(&map), "a removed node follows no map");
        // An address that changed in the map supersedes an announced one.
        let known = &self.map.nodes;
        let address = |member: &Member| member.peer_address.clone();
        let is_news =
            |node: &NodeId| map.nodes.get(node).map(address) != known.get(node).map(address);
        self.moved.retain(|node, _| !is_news(node));
        self.map = map;
        notices.push(Notice::Places);
        self.introduce(now, notices);
        for (node, who, until) in std::mem::take(&mut self.welcomed) {
            if self.map.nodes.contains_key(&node) {
                notices.push(Notice::Answer(who, Answer::Welcome(node)));
            } else {
                self.welcomed.push((node, who, until));
            }
        }
    }

    /// Handles the meta group's reply to [`Notice::Change`].
    pub fn on_changed(
        &mut self,
        now: Micros,
        ticket: u64,
        reply: &[u8],
        notices: &mut Vec<Notice<W>>,
    ) {
        let Some(mut pending) = self.pending.remove(&ticket) else { return };
        let text = String::from_utf8_lossy(reply);
        let text = text.trim_end();
        let result = match text.strip_prefix(':') {
            Some(number) => number.parse::<u64>().map_err(|_| text.to_owned()),
            None => Err(text.trim_start_matches('-').to_owned()),
        };
        let is_transient = result.as_ref().is_err_and(|error| is_transient(error));
        let is_own = matches!(pending.then, Continuation::Introduced | Continuation::NewIdentity);
        if is_transient && (is_own || now < pending.until) {
            pending.again = Some(now + RETRY_DELAY);
            self.pending.insert(ticket, pending);
            return;
        }
        if let (
            Change::Admit { hash, candidate, newer_than },
            Continuation::Welcome { any_name: true, .. },
            Err(why),
        ) = (&pending.change, &pending.then, &result)
            && ErrorKind::of(why) == Some(ErrorKind::NameTaken)
        {
            let name = free_name(&self.map, &candidate.name);
            let candidate = Box::new(Member { name, ..(**candidate).clone() });
            let change = Change::Admit { hash: hash.clone(), candidate, newer_than: *newer_than };
            return self.ask(now, change, pending.then, notices);
        }
        self.answered(now, pending.then, result, notices);
    }

    /// Handles a call from a node that has no link to this one.
    pub fn on_call(&mut self, now: Micros, call: Call, who: W, notices: &mut Vec<Notice<W>>) {
        let answer = match call {
            Call::Join { hash, candidate, any_name } => {
                let known =
                    self.map.nodes.iter().find(|(_, it)| it.directory == candidate.directory);
                let newer_than = known.map_or(self.map.last_node, |(node, _)| node - 1);
                let change = Change::Admit { hash, candidate, newer_than };
                return self.ask(now, change, Continuation::Welcome { who, any_name }, notices);
            }
            // The caller belongs to another cluster with the same CA.
            Call::Here(Here { cluster, .. }) if cluster != self.link_id() => return,
            Call::Map { map, .. } if map.link_id() != self.link_id() => return,
            Call::Left { cluster } if cluster != self.link_id() => return,
            Call::Left { .. } => {
                notices.push(Notice::MessagesLost);
                Answer::Noted
            }
            // The caller has just lost its link and will retry, or runs on a copied directory.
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
        let is_same = |known: &Member| directory == known.directory;
        if self.map.nodes.get(&node).is_some_and(is_same) {
            // A process that only asks whether it may start has no address.
            if !address.is_empty() {
                self.moved.insert(node, address);
                notices.push(Notice::Places);
            }
            Answer::Noted
        } else {
            Answer::Refused("that node is not in this node's cluster map".into())
        }
    }

    /// Updates this node's entry in the cluster map.
    pub fn introduce(&mut self, now: Micros, notices: &mut Vec<Notice<W>>) {
        if let Some(Copy { id, name }) = self.copy.clone()
            && !self.has_new_identity
        {
            // The meta group may still have the original cluster's map, whatever is on this node's
            // disk.
            if !std::mem::replace(&mut self.introducing, true) {
                self.ask(now, Change::BecomeDrill { id, name }, Continuation::NewIdentity, notices);
            }
            return;
        }
        let known = self.map.nodes.get(&self.node);
        let Some(known) = known.filter(|_| !self.introducing) else { return };
        // The cluster sets these fields, not the node.
        let (weight, draining, other) = (known.weight, known.draining, known.other.clone());
        let own = Member { weight, draining, other, ..self.own.clone() };
        if *known == own || self.map.version == 0 {
            return;
        }
        self.introducing = true;
        let change = Change::Introduce { node: self.node, candidate: Box::new(own) };
        self.ask(now, change, Continuation::Introduced, notices);
    }

    fn ask(
        &mut self,
        now: Micros,
        change: Change,
        then: Continuation<W>,
        notices: &mut Vec<Notice<W>>,
    ) {
        if self.pending.len() >= ASKED_MAX {
            let why = "ERR too many pending cluster changes; try again later".into();
            return self.answered(now, then, Err(why), notices);
        }
        self.last_ticket += 1;
        let pending = Pending { change, then, until: now + TIMEOUT, again: Some(now) };
        self.pending.insert(self.last_ticket, pending);
        self.next(now, notices);
    }

    fn answered(
        &mut self,
        now: Micros,
        then: Continuation<W>,
        result: Result<u64, String>,
        notices: &mut Vec<Notice<W>>,
    ) {
        match (then, result) {
            (Continuation::Token(who), result) => {
                notices.push(Notice::Token(who, result.map(drop)));
            }
            (Continuation::Rotation(who), result) => notices.push(Notice::Rotation(who, result)),
            (Continuation::Confirmed, _) => {}
            (Continuation::Welcome { who, .. }, Ok(node)) => {
                if self.map.nodes.contains_key(&node) {
                    notices.push(Notice::Answer(who, Answer::Welcome(node)));
                } else {
                    self.welcomed.push((node, who, now + TIMEOUT));
                }
            }
            (Continuation::Welcome { who, .. }, Err(why)) => {
                let why = why.trim_start_matches("ERR ").to_owned();
                notices.push(Notice::Answer(who, Answer::Refused(why)));
            }
            (Continuation::NewIdentity, Ok(_)) => {
                (self.has_new_identity, self.introducing) = (true, false);
                self.introduce(now, notices);
            }
            (Continuation::Introduced | Continuation::NewIdentity, result) => {
                self.introducing = false;
                notices.extend(result.err().map(Notice::NotIntroduced));
            }
        }
    }
}

/// Whether, according to `ours`, a node with the map `theirs` was removed or was left out by a
/// forced recovery. After a forced recovery its id may belong to another node.
fn is_left_behind(node: NodeId, theirs: &ClusterMap, ours: &ClusterMap) -> bool {
    let directory = |map: &ClusterMap| map.nodes.get(&node).map(|member| member.directory);
    match directory(ours) {
        Some(known) if directory(theirs) == Some(known) => false,
        None if theirs.forgotten == ours.forgotten => node <= ours.last_node,
        _ => theirs.forgotten < ours.forgotten,
    }
}

/// Returns `name` with a numeric suffix that makes it unique.
fn free_name(map: &ClusterMap, name: &str) -> String {
    let names = (2..).map(|n| format!("{name}-{n}"));
    let mut free = names.filter(|name| map.named(name).is_none());
    free.next().expect("there are more numbers than nodes")
}
