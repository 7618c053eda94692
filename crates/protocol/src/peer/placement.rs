//! The wire format of memberships, shard reports and planner orders.
//!
//! ```text
//! members  voters │ learners │ outgoing: each count │ count × node
//! report   shard │ leader │ term │ epoch │ members │ near: count │ count × node │ bytes │ load │
//!          split point, or nothing; with work: split point or 0 │ work
//! work     worker's percent u8 │ saturated windows u8 │ division u8 │ cost │ workers
//! order    shard │ epoch │ action
//! action   1 ADD node │ instead of, or 0   2 PROMOTE node   3 REPLACE old │ new
//!          4 TRANSFER from │ to            5 REMOVE node
//! ```

use quorate_base::Index;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::{ShardId, Term};
use quorate_log::Members;
use quorate_placement::{Action, Division, WORKER_COST, Work};

/// The divisions by their number on the wire.
const DIVISIONS: [Division; 4] =
    [Division::Unknown, Division::Even, Division::Spanning, Division::Concentrated];

pub(super) fn put_nodes(out: &mut Vec<u8>, nodes: &[NodeId]) {
    put_varint(out, nodes.len() as u64);
    nodes.iter().for_each(|node| put_varint(out, *node));
}

pub(super) fn nodes(reader: &mut Reader<'_>) -> Option<Vec<NodeId>> {
    let count = usize::try_from(reader.varint()?).ok()?;
    if count > reader.rest().len() {
        return None;
    }
    (0..count).map(|_| reader.varint().filter(|node| *node != 0)).collect()
}

pub(super) fn put_members(out: &mut Vec<u8>, members: &Members) {
    for list in [&members.voters, &members.learners, &members.outgoing] {
        put_nodes(out, list);
    }
}

pub(super) fn members(reader: &mut Reader<'_>) -> Option<Members> {
    let (voters, learners, outgoing) = (nodes(reader)?, nodes(reader)?, nodes(reader)?);
    (!voters.is_empty()).then_some(Members { voters, learners, outgoing })
}

pub(super) fn put_report(out: &mut Vec<u8>, report: &Report) {
    for number in [u64::from(report.shard), report.leader, report.term, report.epoch] {
        put_varint(out, number);
    }
    put_members(out, &report.members);
    put_nodes(out, &report.near);
    put_varint(out, report.bytes);
    put_varint(out, report.load);
    if let Some(cut) = report.cut.or(report.work.map(|_| 0)) {
        put_varint(out, u64::from(cut));
    }
    if let Some(Work { worker_percent, saturated_windows, cost, workers, division }) = report.work {
        let division = DIVISIONS.iter().position(|it| *it == division).expect("all are listed");
        out.extend([worker_percent, saturated_windows, division as u8]);
        put_varint(out, cost);
        put_varint(out, workers.into());
    }
}

pub(super) fn report(reader: &mut Reader<'_>) -> Option<Report> {
    Some(Report {
        shard: reader.varint()?.try_into().ok()?,
        leader: reader.varint()?,
        term: reader.varint()?,
        epoch: reader.varint()?,
        members: members(reader)?,
        near: nodes(reader)?,
        bytes: reader.varint()?,
        load: reader.varint()?,
        cut: match reader.is_empty() {
            true => None,
            false => Some(reader.varint()?.try_into().ok()?).filter(|cut| *cut > 0),
        },
        work: if reader.is_empty() { None } else { Some(work(reader)?) },
    })
}

fn work(reader: &mut Reader<'_>) -> Option<Work> {
    let (worker_percent, saturated_windows) = (reader.u8()?, reader.u8()?);
    Some(Work {
        worker_percent,
        saturated_windows,
        division: *DIVISIONS.get(usize::from(reader.u8()?))?,
        cost: reader.varint()?.min(WORKER_COST),
        workers: reader.varint()?.try_into().ok()?,
    })
}

/// Splits and merges are never sent as orders, and have no valid encoding.
pub(super) fn put_order(out: &mut Vec<u8>, order: &Order) {
    put_varint(out, u64::from(order.shard));
    put_varint(out, order.epoch);
    let (kind, numbers): (u8, &[NodeId]) = match &order.action {
        Action::AddReplica { node, instead_of } => (1, &[*node, instead_of.unwrap_or(0)]),
        // To the shard's leader, a reader is a learner like any other.
        Action::AddReader { node } => (1, &[*node, 0]),
        Action::Promote { node } => (2, &[*node]),
        Action::Replace { old, new } => (3, &[*old, *new]),
        Action::Transfer { from, to } => (4, &[*from, *to]),
        Action::Remove { node } => (5, &[*node]),
        Action::Split { .. } | Action::Merge { .. } => (0, &[]),
    };
    out.push(kind);
    numbers.iter().for_each(|number| put_varint(out, *number));
}

pub(super) fn order(reader: &mut Reader<'_>) -> Option<Order> {
    let (shard, epoch) = (reader.varint()?.try_into().ok()?, reader.varint()?);
    let kind = reader.u8()?;
    let mut node = || reader.varint();
    let action = match kind {
        1 => {
            Action::AddReplica { node: node()?, instead_of: node().map(|n| (n != 0).then_some(n))? }
        }
        2 => Action::Promote { node: node()? },
        3 => Action::Replace { old: node()?, new: node()? },
        4 => Action::Transfer { from: node()?, to: node()? },
        5 => Action::Remove { node: node()? },
        _ => return None,
    };
    Some(Order { shard, epoch, action })
}

/// A leader's report on its shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub shard: ShardId,
    pub leader: NodeId,
    pub term: Term,
    /// The log index of the membership.
    pub epoch: Index,
    pub members: Members,
    /// The members that are nearly caught up.
    pub near: Vec<NodeId>,
    /// The in-memory size of the data, at least 1; 0 if not known yet.
    pub bytes: u64,
    /// Commands per second, at least 1; 0 if not known yet.
    pub load: u64,
    /// The best split point, if the shard is too large or too busy and one is known.
    pub cut: Option<u16>,
    /// What a strong shard costs.
    pub work: Option<Work>,
}

/// A planner step for a shard's leader to execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order {
    pub shard: ShardId,
    pub epoch: Index,
    pub action: Action,
}

impl Order {
    pub fn moves_leader_from(&self, leader: NodeId) -> bool {
        match self.action {
            Action::Transfer { from, .. } => from == leader,
            Action::Replace { old, .. } => old == leader,
            _ => false,
        }
    }
}
