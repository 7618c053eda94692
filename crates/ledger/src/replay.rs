//! Derives the summary from records whose chain is intact, and checks their statements.

use crate::UNKNOWN_REGION;
use crate::copies::{Erasure, Holders};
use crate::{
    Backup, Event, Gap, GapKind, Node, NodeSummary, Note, Period, Record, Rule, RuleState,
    STATEMENT_INTERVAL_MS, Signed, SpaceSummary, State, Summary,
};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, SpaceId};
use std::collections::BTreeMap;

/// How late a statement may be without leaving a gap, so that a restart leaves none.
pub(crate) const GRACE_MS: Millis = 3_600_000;

#[derive(Default)]
struct Replay {
    /// Derive the summary of format 1, which knows neither copies nor unsigned periods.
    is_format_1: bool,
    /// The index of the current record.
    index: u64,

    /// The state before the current record.
    state: State,
    /// The time of the current record.
    now: Millis,
    spaces: BTreeMap<SpaceId, SpaceSummary>,
    nodes: BTreeMap<NodeId, NodeSummary>,
    /// When each member's next statement is or was due.
    due: BTreeMap<NodeId, Millis>,
    gaps: Vec<Gap>,
    backups: Vec<Note>,
    holders: Holders,
    erased: Vec<Note>,
    /// The index and time of the latest request.
    request: (u64, Millis),
    /// Those of the latest request that a node has signed.
    signed: (u64, Millis),
    /// The index of the last record that is neither a statement nor a snapshot.
    last_change: u64,
}

pub(crate) fn replay(records: &[Record], format: u64) -> Result<Summary, String> {
    let [first @ Record { event: Event::Snapshot(state), .. }, rest @ ..] = records else {
        return Err("the ledger does not begin with a snapshot".into());
    };
    let start = (first.index, first.time_ms);
    let mut replay = Replay {
        now: first.time_ms,
        is_format_1: format == 1,
        index: first.index,
        request: start,
        signed: start,
        ..Replay::default()
    };
    replay.start(first.index, state);
    for record in rest {
        replay.on_record(record).map_err(|why| format!("record {} {why}", record.index))?;
        replay.state.apply(record);
    }
    Ok(replay.finish(first.time_ms))
}

impl Replay {
    fn start(&mut self, index: u64, state: &State) {
        if index > 0 {
            let what = format!("the first {index} records have expired");
            self.gap(GapKind::Expired, (None, Some(self.now)), None, what);
        }
        state.nodes.iter().for_each(|node| self.on_node(node));
        self.state.nodes.clone_from(&state.nodes);
        state.rules.iter().for_each(|rule| self.on_rule(rule));
        // Their records have expired, which frees those numbers.
        for (number, backup) in (0..).zip(&state.backups) {
            self.index = number;
            self.on_backup(backup);
        }
        self.due.extend(state.awaited.iter().map(|node| (*node, self.now)));
        self.state = state.clone();
    }

    fn on_record(&mut self, record: &Record) -> Result<(), &'static str> {
        let now = record.time_ms;
        let before = std::mem::replace(&mut self.now, now);
        self.index = record.index;
        if !matches!(record.event, Event::Statement(_) | Event::Snapshot(_)) {
            self.last_change = record.index;
        }
        match &record.event {
            Event::Snapshot(state) if *state != self.state => {
                return Err("contradicts the records before it");
            }
            // A snapshot says nothing new, so it must not shorten an interruption that follows.
            Event::Snapshot(_) => self.now = before,
            Event::Node(node) => self.on_node(node),
            Event::Removed(node) => self.on_removed(*node),
            Event::Forgotten(node) => {
                self.on_left(*node);
                let what = format!("{} was given up with the data on its disk", self.called(*node));
                self.copy_gap(GapKind::Forgotten, self.index, None, what);
            }
            Event::Rule(rule) => self.on_rule(rule),
            Event::RuleEnded(space) => self.end_period(*space, now),
            Event::Release { space, what } => {
                let space = self.spaces.get_mut(space).ok_or("releases an unknown space")?;
                space.releases.push(Note { time_ms: now, what: what.clone() });
            }
            Event::Request(_) => {
                self.request = (record.index, now);
                self.due.values_mut().for_each(|due| *due = now.min(*due));
            }
            Event::Copy(_) | Event::Erased(_) if self.is_format_1 => {
                return Err("is newer than the report's format");
            }
            Event::Copy(copy) => {
                let space = self.spaces.values().rfind(|it| it.name == copy.space).map(|it| it.id);
                let what = format!("keys of space '{}' are in {}", copy.space, copy.place);
                // Each run of a backup reports its older series again.
                if self.gaps.iter().all(|gap| !gap.what.ends_with(&what)) {
                    self.copy_gap(GapKind::KnownCopy, self.index, space, what);
                }
            }
            Event::Erased(erasure) => self.on_erased(erasure),
            Event::Statement(signed) => self.on_statement(signed)?,
            Event::Backup(backup) => self.on_backup(backup),
            Event::Copied(_) => {
                let original = &self.state.cluster;
                let what = format!(
                    "this cluster is a restored backup or a drill of '{}' ({})",
                    original.name, original.id
                );
                self.interrupt(GapKind::Copied, Some(before), what);
            }
            Event::Lost { length, head } => {
                let what = format!("records were lost: the ledger had {length}, with head {head}");
                self.interrupt(GapKind::Lost, (record.index > 1).then_some(before), what);
            }
        }
        Ok(())
    }

    fn on_node(&mut self, node: &Node) {
        let new = NodeSummary { id: node.id, from_ms: self.now, ..NodeSummary::default() };
        let summary = self.nodes.entry(node.id).or_insert(new);
        (summary.name, summary.region) = (node.name.clone(), node.region.clone());
        let wait_ms = if self.state.request.is_empty() { STATEMENT_INTERVAL_MS } else { 0 };
        self.due.entry(node.id).or_insert(self.now.saturating_add(wait_ms));
        for rule in self.state.rules.iter().filter(|rule| rule.admits(&node.region)) {
            let period = self.spaces.get_mut(&rule.space).and_then(|it| it.periods.last_mut());
            if let Some(period) = period.filter(|it| !it.nodes.contains(&node.id)) {
                period.nodes.push(node.id);
            }
        }
    }

    fn on_removed(&mut self, id: NodeId) {
        self.on_left(id);
        let Some(node) = self.state.node(id) else { return };
        let lacks = self
            .state
            .rules
            .iter()
            .filter(|it| !it.admits(&node.region) && it.exempt.is_empty())
            .map(|it| it.space);
        let place = format!(
            "the disk of the removed node '{}' (id {id}) in region '{}'",
            node.name, node.region
        );
        self.holders.add_disk(self.index, place, &node.region, lacks.collect());
    }

    fn on_erased(&mut self, erasure: &Erasure) {
        let unnoticed = self.holders.erase(erasure.copy);
        let closed = Vec::from_iter(
            self.gaps.extract_if(.., |it| it.copy == Some(erasure.copy)).map(|it| it.what),
        );
        for what in unnoticed.filter(|_| closed.is_empty()).into_iter().chain(closed) {
            self.erased
                .push(Note { time_ms: self.now, what: format!("{what} ({})", erasure.note) });
        }
    }

    /// Opens a gap that lasts until the copy is declared erased.
    fn copy_gap(&mut self, kind: GapKind, copy: u64, space: Option<SpaceId>, mut what: String) {
        let copy = (!self.is_format_1).then_some(copy);
        if let Some(copy) = copy {
            what = format!("copy {copy}: {what}");
        }
        self.gaps.push(Gap { kind, from_ms: Some(self.now), until_ms: None, space, what, copy });
    }

    /// Reports a time in which no node has signed anything, unless another gap explains it.
    fn check_unsigned(&mut self) {
        let (since, now) = (self.signed.1, self.request.1);
        let is_explained = |it: &Gap| it.copy.is_none() && it.until_ms >= Some(now);
        if !self.is_format_1
            && now.saturating_sub(since) > 2 * STATEMENT_INTERVAL_MS
            && !self.gaps.iter().any(is_explained)
        {
            self.gap(
                GapKind::Unsigned,
                (Some(since), Some(now)),
                None,
                "no node signed a statement".into(),
            );
        }
    }

    fn on_left(&mut self, node: NodeId) {
        self.check_silence(node, self.state.awaited.contains(&node), Some(self.now));
        self.nodes.entry(node).and_modify(|it| it.until_ms = Some(self.now));
    }

    fn on_rule(&mut self, rule: &Rule) {
        let known = self.state.rule(rule.space).map_or(Vec::new(), |it| it.not_wiped.clone());
        for node in rule.not_wiped.iter().filter(|it| !known.contains(it)) {
            let what = format!("node '{node}' left before it had wiped space '{}'", rule.name);
            self.copy_gap(GapKind::NotWiped, self.index, Some(rule.space), what);
        }
        if !self.is_format_1 {
            for (copy, place) in self.holders.excluded_by(&self.state, rule) {
                let what = format!("{place} may still hold keys of space '{}'", rule.name);
                self.copy_gap(GapKind::KnownCopy, copy, Some(rule.space), what);
            }
            // `SWAPDB` changes the number of a database.
            self.spaces.entry(rule.space).and_modify(|it| it.prefix.clone_from(&rule.prefix));
        }
        self.begin_period(rule, self.now);
    }

    fn on_statement(&mut self, signed: &Signed) -> Result<(), &'static str> {
        if !signed.is_authentic() {
            return Err("has an invalid signature");
        } else if !self.state.awaits(signed) {
            return Err("has a statement that does not answer the request before it");
        }
        let (said, now) = (&signed.content, Some(self.now));
        let called = self.called(said.node);
        self.check_silence(said.node, false, now);
        if self.signed.0 < self.request.0 {
            self.check_unsigned();
        }
        // A node vouches for no time that its own clock has not reached.
        self.signed = self.signed.max((self.request.0, self.request.1.min(said.time_ms)));
        self.due.insert(said.node, self.now.saturating_add(STATEMENT_INTERVAL_MS));

        let hosted =
            Vec::from_iter(said.hosts.iter().filter_map(|it| self.state.rule(*it)).cloned());
        let node = self.nodes.get_mut(&said.node).ok_or("has a statement of an unknown node")?;
        let span = (Some(node.signed_ms.replace(self.now).unwrap_or(node.from_ms)), now);
        node.hosts = hosted.iter().map(|rule| rule.name.clone()).collect();
        node.blocked = said.blocked;
        let region = node.region.clone();
        if node.key.replace(signed.key.clone()).is_some_and(|key| key != signed.key) {
            self.gap(GapKind::KeyChanged, span, None, format!("{called} signed with a new key"));
        }
        for rule in hosted.iter().filter(|it| !it.admits(&region) || !it.admits(&said.region)) {
            let what =
                format!("{called} had a replica of space '{}' outside its regions", rule.name);
            self.gap(GapKind::Violation, span, Some(rule.space), what);
        }
        Ok(())
    }

    fn on_backup(&mut self, backup: &Backup) {
        let what = format!("{}, declared to be in region '{}'", backup.location, backup.region);
        let place = |region: &str| format!("the backup {} in region '{region}'", backup.location);
        if backup.region != UNKNOWN_REGION
            && let Some(copy) = self.holders.take(&place(UNKNOWN_REGION))
        {
            let is_inside = |gap: &Gap| {
                gap.space
                    .and_then(|it| self.state.rule(it))
                    .is_some_and(|it| it.regions.contains(&backup.region))
            };
            self.gaps.retain(|gap| gap.copy != Some(copy) || !is_inside(gap));
        }
        self.holders.add_target(self.index, place(&backup.region), &backup.region);
        if self.is_format_1 || self.backups.iter().all(|it| it.what != what) {
            self.backups.push(Note { time_ms: self.now, what });
        }
    }

    /// Withdraws all claims about the time since `from_ms`.
    fn interrupt(&mut self, kind: GapKind, from_ms: Option<Millis>, what: String) {
        self.gap(kind, (from_ms, Some(self.now)), None, what);
        for rule in self.state.rules.clone() {
            let unknown = Rule { state: RuleState::Unknown, ..rule };
            self.begin_period(&unknown, from_ms.unwrap_or(self.now));
        }
    }

    fn finish(mut self, from_ms: Millis) -> Summary {
        let state = std::mem::take(&mut self.state);
        for node in &state.nodes {
            self.check_silence(node.id, state.awaited.contains(&node.id), None);
        }
        for rule in state.rules.iter().filter(|rule| rule.state != RuleState::Enforced) {
            let periods = self.spaces[&rule.space].periods.iter().rev();
            let since = periods.take_while(|it| it.state != RuleState::Enforced).last();
            let span = (since.map(|it| it.from_ms), None);
            let what = format!("the rule of space '{}' is not enforced yet", rule.name);
            self.gap(GapKind::NotEnforced, span, Some(rule.space), what);
        }
        if !self.is_format_1 && self.last_change > self.signed.0 {
            let what = format!("no signature covers the records after {}", self.signed.0);
            self.gap(GapKind::Unsigned, (Some(self.signed.1), Some(self.now)), None, what);
        }
        Summary {
            cluster: state.cluster,
            from_ms,
            until_ms: if self.is_format_1 { self.now } else { self.signed.1 },
            gaps: self.gaps,
            spaces: self.spaces.into_values().collect(),
            nodes: self.nodes.into_values().collect(),
            backups: self.backups,
            erased: self.erased,
        }
    }

    /// Ends the wait for a node's statement, with a gap if it `is_missing` or late.
    fn check_silence(&mut self, node: NodeId, is_missing: bool, until_ms: Option<Millis>) {
        let Some(due) = self.due.remove(&node) else { return };
        if is_missing || self.now.saturating_sub(due) > GRACE_MS {
            let since = self.nodes.get(&node).map(|it| it.signed_ms.unwrap_or(it.from_ms));
            let what = format!("{} signed no statement", self.called(node));
            self.gap(GapKind::NoStatement, (since, until_ms), None, what);
        }
    }

    fn begin_period(&mut self, rule: &Rule, from_ms: Millis) {
        let current = self.spaces.get(&rule.space).and_then(SpaceSummary::current);
        let terms = (rule.state, &rule.regions, &rule.exempt);
        if current.is_some_and(|it| (it.state, &it.regions, &it.exempt) == terms) {
            return;
        }
        self.end_period(rule.space, from_ms);
        let space = self.spaces.entry(rule.space).or_default();
        (space.id, space.name, space.prefix) = (rule.space, rule.name.clone(), rule.prefix.clone());
        let nodes = self.state.nodes.iter().filter(|node| rule.admits(&node.region));
        space.periods.push(Period {
            from_ms,
            until_ms: None,
            state: rule.state,
            regions: rule.regions.clone(),
            exempt: rule.exempt.clone(),
            nodes: nodes.map(|node| node.id).collect(),
        });
    }

    fn end_period(&mut self, space: SpaceId, at: Millis) {
        if let Some(period) = self.spaces.get_mut(&space).and_then(|it| it.periods.last_mut()) {
            period.until_ms.get_or_insert(at);
        }
    }

    fn gap(
        &mut self,
        kind: GapKind,
        (from_ms, until_ms): (Option<Millis>, Option<Millis>),
        space: Option<SpaceId>,
        what: String,
    ) {
        // A lasting violation is in every statement, but is one gap.
        let continues =
            |it: &&mut Gap| (it.until_ms, it.space, &it.what) == (from_ms, space, &what);
        if kind == GapKind::Violation
            && let Some(gap) = self.gaps.iter_mut().rev().find(continues)
        {
            gap.until_ms = until_ms;
        } else {
            self.gaps.push(Gap { kind, from_ms, until_ms, space, what, copy: None });
        }
    }

    fn called(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or(format!("node {node}"), |it| format!("node '{}'", it.name))
    }
}
