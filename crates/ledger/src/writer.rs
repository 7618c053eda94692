//! Turns changes of the cluster into records.
//!
//! The writer compares the cluster with what it has recorded, rather than being told of changes. It
//! therefore also notices those that were made offline, or whose records were lost.

use crate::record::{SNAPSHOT_INTERVAL, json};
use crate::{
    Backup, Cluster, Erasure, Event, KnownCopy, Node, Reason, Record, Rule, RuleState,
    STATEMENT_INTERVAL_MS, Signed, State,
};
use quorate_base::Millis;
use serde::{Deserialize, Serialize};

/// The cluster as it is now.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// Its identity.
    pub cluster: Cluster,
    /// Its members.
    pub nodes: Vec<Node>,
    /// Its rules.
    pub rules: Vec<Rule>,
    /// How many nodes it has ever forgotten.
    pub forgotten: u64,
}

/// The end of a ledger. It must be stored atomically with the records that it appends.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Writer {
    /// The number of records, including expired ones.
    pub length: u64,
    /// The hash of the last.
    pub head: String,
    /// The state after it.
    pub state: State,
    /// When statements are next requested.
    pub request_at_ms: Millis,
    forgotten: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_copy: Option<KnownCopy>,
    /// The records that the caller has yet to store.
    #[serde(skip)]
    pub appended: Vec<Record>,
}

impl Writer {
    /// Begins an empty ledger.
    pub fn new(cluster: Cluster, now: Millis) -> Self {
        let state = State { cluster, ..State::default() };
        Self { state, request_at_ms: now + STATEMENT_INTERVAL_MS, ..Self::default() }
    }

    /// Returns the stored form.
    pub fn encode(&self) -> Vec<u8> {
        json(self)
    }

    /// Returns `None` if `bytes` are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// Records a loss unless the ledger ends where the cluster last saw it end.
    pub fn expect_head(&mut self, length: u64, head: &str, now: Millis) {
        if head != self.head {
            self.append(Event::Lost { length, head: head.into() }, now);
        }
    }

    /// Records how the cluster differs from the ledger.
    pub fn observe(&mut self, view: &View, now: Millis) {
        if view.cluster.id != self.state.cluster.id {
            self.append(Event::Copied(view.cluster.clone()), now);
        }
        let old = self.state.clone();
        let left = if view.forgotten > self.forgotten { Event::Forgotten } else { Event::Removed };
        self.forgotten = view.forgotten;
        for node in old.nodes.iter().filter(|old| view.nodes.iter().all(|it| it.id != old.id)) {
            self.append(left(node.id), now);
        }
        for node in view.nodes.iter().filter(|it| !old.nodes.contains(it)) {
            self.append(Event::Node(node.clone()), now);
        }
        for rule in old.rules.iter().filter(|old| view.rules.iter().all(|it| it.space != old.space))
        {
            if !rule.dropping {
                let what = "its keys are no longer under this rule".into();
                self.append(Event::Release { space: rule.space, what }, now);
            }
            self.append(Event::RuleEnded(rule.space), now);
        }
        let changed = || view.rules.iter().filter(|it| !old.rules.contains(it));
        for rule in changed() {
            self.append(Event::Rule(rule.clone()), now);
            for what in releases(old.rule(rule.space), rule) {
                self.append(Event::Release { space: rule.space, what }, now);
            }
        }
        if changed().any(|rule| rule.state == RuleState::Enforced) {
            self.request(Reason::Enforced, now);
        }
    }

    /// Asks every node for a statement.
    pub fn request(&mut self, reason: Reason, now: Millis) {
        self.request_at_ms = now + STATEMENT_INTERVAL_MS;
        self.append(Event::Request(reason), now);
    }

    /// Records a statement, unless it is a duplicate, outdated or wrongly signed.
    pub fn add_statement(&mut self, signed: &Signed, now: Millis) {
        if self.state.awaits(signed) && signed.is_authentic() {
            self.append(Event::Statement(signed.clone()), now);
        }
    }

    /// Records a backup target, unless it is known.
    pub fn add_backup(&mut self, backup: &Backup, now: Millis) {
        if !self.state.backups.contains(backup) {
            self.append(Event::Backup(backup.clone()), now);
        }
    }

    /// Records a copy, unless it repeats the previous one.
    pub fn add_copy(&mut self, copy: &KnownCopy, now: Millis) {
        if self.last_copy.replace(copy.clone()).as_ref() != Some(copy) {
            self.append(Event::Copy(copy.clone()), now);
        }
    }

    /// Records an operator's declaration.
    pub fn add_erasure(&mut self, erasure: &Erasure, now: Millis) {
        self.last_copy = None;
        self.append(Event::Erased(erasure.clone()), now);
    }

    fn append(&mut self, event: Event, now: Millis) {
        if self.length.is_multiple_of(SNAPSHOT_INTERVAL) {
            self.link(Event::Snapshot(self.state.clone()), now);
        }
        self.link(event, now);
    }

    fn link(&mut self, event: Event, time_ms: Millis) {
        let previous = std::mem::take(&mut self.head);
        let mut record =
            Record { index: self.length, time_ms, previous, event, hash: String::new() };
        record.hash = record.computed_hash();
        self.state.apply(&record);
        (self.length, self.head) = (self.length + 1, record.hash.clone());
        self.appended.push(record);
    }
}

/// Describes what `new` allows that `old` did not.
fn releases(old: Option<&Rule>, new: &Rule) -> Vec<String> {
    let regions = new.regions.iter().filter(|it| old.is_some_and(|old| !old.regions.contains(it)));
    let nested = new.exempt.iter().filter(|it| old.is_none_or(|old| !old.exempt.contains(it)));
    let regions = regions.map(|region| format!("its keys may also be in {region}"));
    regions.chain(nested.map(|space| format!("the nested space {space} is exempt"))).collect()
}
