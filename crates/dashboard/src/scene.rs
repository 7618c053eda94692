//! One node's current survey of the cluster, with the problems that `quorate status` would find.

use crate::recorder::Report;
use crate::separators;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_client::args::{At, Secured};
use quorate_client::health::{self, Health, Problem};
use quorate_client::survey::Survey;
use quorate_cluster::status::{ClusterStatus, NodeStatus};
use std::collections::BTreeMap;

pub(crate) struct Scene {
    pub(crate) now_ms: Millis,
    /// The observing node.
    pub(crate) from: NodeId,
    pub(crate) survey: Survey,
    /// Worst first.
    pub(crate) problems: Vec<Problem>,
    /// Whether leaderless shards are assumed to be in an election.
    pub(crate) is_electing: bool,
    /// The reports, without the statuses, which are moved into `survey`.
    pub(crate) reports: BTreeMap<NodeId, Report>,
}

impl Scene {
    pub(crate) fn new(now_ms: Millis, own: Report, others: Vec<Report>) -> Self {
        let (from, at) = (own.status.node, reached_at(&own.status));
        let mut reports = BTreeMap::new();
        let mut take = |mut report: Report| {
            let status = std::mem::take(&mut report.status);
            reports.insert(status.node, report);
            status
        };
        let survey = Survey::by_node(take(own), others.into_iter().map(take));
        let mut problems = health::problems(&survey);
        problems.iter_mut().for_each(|problem| problem.ask_as(&at));
        Self { now_ms, from, survey, problems, is_electing: false, reports }
    }

    /// Returns whether shards are unavailable for a reason that may be transient.
    pub(crate) fn may_pass(&self) -> bool {
        health::may_pass(&self.survey)
    }

    /// Treats leaderless shards as electing, and drops their problems.
    pub(crate) fn await_election(&mut self) {
        self.is_electing = true;
        self.problems.retain(|it| {
            it.kind != health::UNEXPLAINED
                && (it.health < Health::Down || !it.nodes.is_empty() || it.kind == "byzantine")
        });
    }

    /// Returns the status of `node`, if it answered.
    pub(crate) fn status(&self, node: NodeId) -> Option<&NodeStatus> {
        self.survey.status(node)
    }

    /// Returns whether `node` answered, or is connected to a node that did.
    pub(crate) fn runs(&self, node: NodeId) -> bool {
        self.survey.runs(node)
    }

    pub(crate) fn all_run(&self) -> bool {
        self.survey.nodes.iter().all(|surveyed| self.runs(surveyed.node))
    }

    /// Returns when the observing node lost its link to `node`.
    pub(crate) fn unlinked_since(&self, node: NodeId) -> Option<Millis> {
        let link = self.survey.link(self.from, node).filter(|link| !link.up)?;
        let for_ms = self.status(self.from)?.time_ms.saturating_sub(link.since_ms);
        Some(self.now_ms.saturating_sub(for_ms))
    }

    pub(crate) fn name(&self, node: NodeId) -> String {
        name(self.survey.map(), node)
    }

    /// Replaces node numbers in a `quorate status` message with names, since the dashboard does not
    /// show the numbers.
    pub(crate) fn with_names(&self, text: &str) -> String {
        let (mut out, mut rest) = (String::new(), text);
        while let Some(at) = rest.find("node") {
            let (before, from) = rest.split_at(at);
            out.push_str(before);
            let begins_word = before.is_empty() || before.ends_with(' ');
            let (nodes, behind) = numbered(from);
            let names = nodes.iter().map(|node| Some(&self.survey.member(*node)?.name));
            match names.collect::<Option<Vec<_>>>().filter(|it| begins_word && !it.is_empty()) {
                Some(names) => {
                    let before = separators(names.len());
                    out.extend(names.iter().zip(before).flat_map(|(name, it)| [it, name.as_str()]));
                    rest = behind;
                }
                None => {
                    out.push_str("node");
                    rest = &from["node".len()..];
                }
            }
        }
        out + rest
    }
}

/// Returns a node's display name.
pub(crate) fn name(map: Option<&ClusterStatus>, node: NodeId) -> String {
    match map.and_then(|map| map.nodes.iter().find(|member| member.node == node)) {
        Some(member) => member.name.clone(),
        None if node == 0 => "This node".into(),
        None => format!("node {node}"),
    }
}

/// Parses a leading `node 1` or `nodes 1, 2 and 3`. Returns the numbers and the remaining text.
fn numbered(text: &str) -> (Vec<NodeId>, &str) {
    let (mut nodes, mut rest) = (Vec::new(), text);
    let leads: &[&str] =
        if text.starts_with("nodes") { &["nodes ", ", ", " and "] } else { &["node "] };
    while let Some(behind) = leads.iter().find_map(|lead| rest.strip_prefix(lead)) {
        let end = behind.find(|c: char| !c.is_ascii_digit()).unwrap_or(behind.len());
        let Ok(node) = behind[..end].parse() else { break };
        nodes.push(node);
        rest = &behind[end..];
    }
    (nodes, rest)
}

/// Returns the options with which suggested commands reach this node.
fn reached_at(status: &NodeStatus) -> At {
    let mut members = status.cluster.iter().flat_map(|map| &map.nodes);
    let member = members.find(|member| member.node == status.node);
    let address = member.map_or(&status.client_address, |member| &member.client_address);
    let tls = status.certificates.iter().any(|certificate| certificate.shown_to == "clients");
    At { nodes: vec![address.clone()], secured: Secured { tls, ..Secured::default() } }
}
