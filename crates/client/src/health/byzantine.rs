//! Problems of byzantine spaces.

use super::Health::{Degraded, Down};
use super::Problem;
use crate::survey::Survey;
use crate::survey::byzantine::ByzantineSpace;
use quorate_cluster::status::ByzantineStatus;

const ACCEPT: &str = "run `quorate space accept` with the charter";

/// The lead of the block time that no permitted clock skew explains.
const AHEAD_MS: u64 = 15_000;

/// Advises the spaces that still have the first rules, or a draft that no surveyed member has accepted.
pub(super) fn find_advice(survey: &Survey, found: &mut Vec<Problem>) {
    for ByzantineSpace { status, views, .. } in survey.byzantine() {
        if !status.other_approvals.is_empty()
            && views.iter().all(|it| it.accepted_version <= status.version)
        {
            let what = format!(
                "version {} of the charter of {} is pending: {} approved {}",
                status.version + 1,
                status.name,
                status.other_approvals.join(", "),
                if status.other_drafts > 1 { "rival drafts" } else { "it" }
            );
            found.push(Problem::new(
                super::Health::Healthy,
                &[],
                what,
                "ask for the file, and review it with `quorate space accept --dry-run`",
            ));
        }
    }

    for ByzantineStatus { name, .. } in survey
        .byzantine()
        .iter()
        .map(|it| &it.status)
        .filter(|it| it.rules == 1 && it.version >= it.effective_version)
    {
        let what = format!(
            "byzantine space {name} has rules = 1: costly requests, or large writes on slow links, can stop it"
        );
        found.push(Problem::new(
            super::Health::Healthy,
            &[],
            what,
            "once all members are upgraded, accept a charter with rules = 2",
        ));
    }
}

pub(super) fn find(survey: &Survey, found: &mut Vec<Problem>) {
    found.extend(survey.byzantine().iter().flat_map(byzantine_problems));
}

/// Returns the problems of one space.
pub fn byzantine_problems(space: &ByzantineSpace) -> Vec<Problem> {
    let ByzantineStatus { name, bytes, bytes_max, quorum, .. } = &space.status;
    if space.views.is_empty() {
        let what = format!(
            "byzantine space {name} is reserved, but no reachable node has accepted its charter"
        );
        let advice = format!("{ACCEPT} on each member's machine, or free the prefix");
        return vec![
            Problem::new(Degraded, &[], what, advice).run(format!("quorate space drop {name}")),
        ];
    }
    let mut found =
        Vec::from_iter(space.views.iter().filter_map(|it| member_problem(it, &space.status)));
    let current = space.views.iter().filter(|it| it.version > 0 && is_listed(it, &space.status));
    // The replicas no longer talk to a removed member, so it knows nothing about them.
    if current.clone().next().is_none() && !found.is_empty() {
        return found;
    }
    let cut_off = Vec::from_iter(current.clone().filter(|view| !view.available));
    if !cut_off.is_empty() {
        let has_clients =
            |view: &&ByzantineStatus| view.rights.iter().any(|it| it.gateway == view.member);
        let is_down = cut_off.len() == current.count() || cut_off.iter().any(has_clients);
        let members = Vec::from_iter(cut_off.iter().map(|view| view.member.as_str())).join(", ");
        let what = format!("byzantine space {name} is unavailable at {members}");
        let advice = format!(
            "it needs {quorum} replicas that are connected, have clocks within 5 s, and list the \
             member in their charter. If too many are lost permanently, run `quorate space export` on a \
             survivor"
        );
        found.push(Problem::new(if is_down { Down } else { Degraded }, &[], what, advice));
    }
    if space.has_too_many_liars() {
        let what = format!(
            "replies of byzantine space {name} may be wrong: {} of {} replicas are accused, which is more than it tolerates",
            space.liars(),
            space.replicas.len()
        );
        let advice = "keep clients away, and compare the members' data and logs; an accuser may itself be lying";
        found.insert(0, Problem::new(Down, &[], what, advice));
    }
    for replica in &space.replicas {
        let Some(problem) = replica.problem() else { continue };
        let advice = replica_advice(space, &replica.status.state);
        let what = format!("replica {} of byzantine space {name} {problem}", replica.status.name);
        found.push(Problem::new(Degraded, &[], what, advice));
    }
    if let Some(ahead_ms @ AHEAD_MS..) =
        space.views.iter().filter(|it| it.version > 0).map(|it| it.time_ahead_ms).min()
    {
        let what = format!(
            "the time of byzantine space {name} is {} ahead, and its TTLs stand still until then",
            crate::terminal::age(ahead_ms)
        );
        let advice = "correct the members' clocks. Then wait, or restart its time: \"Resume a stopped space\" in docs/byzantine.md";
        found.push(Problem::new(Degraded, &[], what, advice));
    }
    let pending =
        space.views.iter().filter(|view| view.accepted_version > space.status.effective_version);
    if let Some(view) =
        pending.filter(|it| it.effective_version > 0).max_by_key(|it| it.approvals.len())
    {
        let mut what = format!(
            "version {} of the charter of {name} is not in effect yet",
            view.accepted_version
        );
        if !view.approvals.is_empty() {
            what += &format!(
                ": it has {} of {} approvals ({})",
                view.approvals.len(),
                view.approvals_needed,
                view.approvals.join(", ")
            );
        }
        if !view.other_approvals.is_empty() {
            what += &format!("; {} approved a rival draft", view.other_approvals.join(", "));
        }

        found.push(Problem::new(
            Degraded,
            &[],
            what,
            format!("{ACCEPT} on the other replicas' machines"),
        ));
    }
    if *bytes > bytes_max / 20 * 19 {
        let what = format!("byzantine space {name} is over 95% full");
        found.push(Problem::new(
            Degraded,
            &[],
            what,
            "delete keys, or raise max-size in its charter",
        ));
    }
    found
}

fn replica_advice(space: &ByzantineSpace, state: &str) -> &'static str {
    match state {
        "wrong" if space.has_too_many_liars() => "check its machine, and those of its accusers",
        "wrong" => {
            "the others outvote it, and it repairs corrupt data by itself. If this recurs, or concerns its votes or key, \
                        check its machine or replace it in the charter"
        }
        "down" if space.status.effective_version == 0 => {
            "start its node, accept the charter there, and open its port. If it runs, this node \
                 is not yet or no longer in its charter"
        }
        "down" => {
            "start its node, accept the charter there, and open its port; if its disk is \
                       lost, replace it in the charter"
        }
        "lost" => {
            "start and upgrade the other replicas. If none has the blocks, keep all directories \
                 and follow \"Resume a stopped space\" in docs/byzantine.md"
        }
        "damaged" => {
            "check its disk. It fetches the table from the others, or writes it from memory at \
                 its next checkpoint; until then, do not restart it"
        }
        "other-charter" => "compare the members' `quorate space charter`",
        "clock-skew" => "synchronise the members' clocks",
        _ => "wait; if it stays behind, check its disk and network",
    }
}

fn member_problem(view: &ByzantineStatus, newest: &ByzantineStatus) -> Option<Problem> {
    let ByzantineStatus { name, member, version, .. } = view;
    let effective = newest.effective_version;
    let is_replica = newest.replicas.iter().any(|replica| replica.name == *member);
    let (what, advice) = if let Some(error) = &view.error {
        let advice = format!(
            "remove the cause, then restart the node or {ACCEPT}. To replace its key, run `quorate \
             space forget` and `quorate space key` there, and change the charter"
        );
        (format!("has a problem: {error}"), advice)
    } else if !is_listed(view, newest) && view.accepted_version <= newest.version {
        let advice = format!("run `quorate space forget {name}` on its machine");
        (format!("has no part in version {} of the charter", newest.version), advice)
    } else if *version < effective && !is_replica {
        (
            format!("uses version {version} of the charter, not {effective}"),
            format!("{ACCEPT} on its machine"),
        )
    } else {
        return None;
    };
    Some(Problem::new(
        Degraded,
        &[],
        format!("member {member} of byzantine space {name} {what}"),
        advice,
    ))
}

fn is_listed(view: &ByzantineStatus, charter: &ByzantineStatus) -> bool {
    charter.replicas.iter().any(|replica| replica.name == view.member)
        || charter.rights.iter().any(|right| right.gateway == view.member)
}
