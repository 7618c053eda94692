//! Translates between a byzantine space and the node, which do not depend on each other.

mod journal;

pub use journal::{
    BLOCKS, OpenError, SpaceJournal, can_vote_with, read_journal, repair_journal, take_key,
};

use quorate_base::Time;
use quorate_base::hex::hex;
use quorate_byzantine::{Access, Charter, Member, MemberId, Participant, ReplicaState, Request};
use quorate_cluster::status::{ByzantineReplica, ByzantineRight, ByzantineStatus};
use quorate_protocol::byzantine as node;
use quorate_resp::Proto;

/// A space counts as unavailable once a batch has waited for this many of its timeouts.
const STALL_TIMEOUTS: u64 = 6;

/// Passes a worker's request to the space's gateway.
pub fn submit(
    participant: &mut Participant,
    now: Time,
    ticket: u64,
    proto: Proto,
    request: &node::Request,
) {
    let converted = match request {
        node::Request::Command(args) | node::Request::Receipt(args) => {
            Request::Command(args.slices().into_vec())
        }
        node::Request::Watch(keys) => Request::Watch(keys.slices().into_vec()),
        node::Request::Exec { watched, commands } => Request::Exec {
            watched: watched.iter().map(Vec::as_slice).collect(),
            commands: commands.iter().map(|args| args.slices().into_vec()).collect(),
        },
    };
    let wants_receipt = matches!(request, node::Request::Receipt(_));
    participant.submit(now, ticket, converted.encode(proto), wants_receipt);
}

/// Describes a space to the workers of member `me`.
pub fn hosted(charter: &Charter, me: Option<MemberId>) -> node::Space {
    let member = me.and_then(|me| charter.members.get(&me));
    node::Space {
        name: charter.name.clone(),
        prefix: charter.prefix.clone(),
        is_hosted: true,
        may_scan: member.is_some_and(|member| member.may(Access::Read, &charter.prefix)),
        access: member
            .iter()
            .flat_map(|it| &it.rights)
            .map(|it| it.0 as u64 + 1)
            .max()
            .unwrap_or(0),
        replicas: charter.replicas().count(),
        bytes_max: charter.bytes_max,
    }
}

/// Returns the space's part of the node's status.
pub fn status(participant: &Participant, now: Time) -> ByzantineStatus {
    let (charter, report) = (participant.charter(), participant.report(now));
    let name = |id: MemberId| charter.members[&id].name.clone();
    let mut replicas = Vec::from_iter(report.replicas.iter().map(|replica| ByzantineReplica {
        name: name(replica.id),
        address: charter.members[&replica.id].address.clone().unwrap_or_default(),
        state: replica.state.name().into(),
        // A liar may claim more than RESP can represent.
        index: replica.index.min(i64::MAX as u64),
        clock_offset_ms: replica.clock_offset_ms,
        faults: replica.faults,
        last_fault: replica.last_fault.into(),
    }));
    replicas.sort_by(|a, b| a.name.cmp(&b.name));
    let mut rights = Vec::from_iter(charter.members.values().flat_map(rights));
    rights.sort_by(|a, b| a.gateway.cmp(&b.gateway));
    let reachable = report.replicas.iter().filter(|it| it.state != ReplicaState::Down).count();
    let drafts = participant.other_approvals();
    let is_stalled = participant.waited_ms(now) > STALL_TIMEOUTS * charter.timeout_ms;
    ByzantineStatus {
        name: charter.name.clone(),
        prefix: String::from_utf8_lossy(&charter.prefix).into_owned(),
        member: participant.accepted().members[&participant.id()].name.clone(),
        error: None,
        version: charter.version,
        fingerprint: hex(&charter.fingerprint()),
        accepted_version: participant.accepted().version,
        effective_version: report.charter_version,
        approvals: participant.approvals().into_iter().map(name).collect(),
        approvals_needed: charter.approvals_for(participant.accepted()),
        quorum: charter.quorum(),
        available: reachable >= charter.quorum() && !is_stalled,
        leader: report.leader.map(name),
        index: report.index,
        keys: report.keys,
        bytes: report.bytes,
        bytes_max: charter.bytes_max,
        replicas,
        rights,
        rules: charter.rules,
        time_ahead_ms: report.time.saturating_sub(now.wall),
        other_approvals: drafts.concat().into_iter().map(name).collect(),
        other_drafts: drafts.len(),
    }
}

fn rights(member: &Member) -> impl Iterator<Item = ByzantineRight> {
    member.rights.iter().map(|(access, prefix)| ByzantineRight {
        gateway: member.name.clone(),
        access: access.name().into(),
        prefix: String::from_utf8_lossy(prefix).into_owned(),
    })
}
