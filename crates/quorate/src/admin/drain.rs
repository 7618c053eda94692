//! `quorate node drain --wait`: shows a drain's progress until the node is empty.

use quorate_base::text::{printable_lines, shell_quote};
use quorate_client::args::At;
use quorate_client::connection::ask_any;
use quorate_client::health::kept_from_leaving;
use quorate_client::survey::{Survey, numbers};
use quorate_client::terminal::count;
use quorate_cluster::reserved::STILL_A_MEMBER;
use quorate_cluster::status::MemberStatus;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Polls without progress before the cluster is asked for an explanation.
const STALLED_POLLS: u32 = 10;

/// The timeout for that explanation.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Warns of the spaces that have no other node for their readers in a draining node's region.
pub(super) fn warn_of_last_reader(at: &At, node: &str) {
    let survey = Survey::take(at);
    let Some(member) = find(&survey, node).filter(|it| !it.gateway) else { return };
    let mut others = survey.members().iter().filter(|it| it.node != member.node);
    if others.any(|it| it.region == member.region && !it.gateway && !it.draining) {
        return;
    }
    for space in survey.spaces().into_values() {
        if space.locality.as_ref().is_some_and(|it| it.readers.contains(&member.region)) {
            let warning = format!(
                "warning: space {} loses its last reader in region {}, so reads there go to other \
                 regions; add a node there, or cancel: quorate node undrain {}{}",
                space.name,
                member.region,
                shell_quote(node),
                at.flags()
            );
            eprintln!("{}", printable_lines(&warning));
        }
    }
}

/// Finds a member by its name or id.
fn find<'a>(survey: &'a Survey, node: &str) -> Option<&'a MemberStatus> {
    survey.members().iter().find(|it| it.name == node || it.node.to_string() == node)
}

/// Prints a node's replica count until it is zero. Fails if the drain cannot finish.
pub(crate) fn wait_until_empty(at: &At, node: &str) -> Result<String, String> {
    let (mut before, mut stalled) = (None, 0);
    loop {
        let survey = Survey::take(at);
        let member = find(&survey, node);
        let id = match (member, survey.nodes.first().map(|surveyed| &surveyed.answer)) {
            (Some(member), _) => member.node,
            (None, Some(Err(why))) => return Err(format!("no node answers: {why}")),
            (None, _) => return Err(format!("no node '{node}'")),
        };
        if let Some(mut problem) = kept_from_leaving(&survey, id) {
            problem.ask_as(at);
            let commands = problem.commands.join("\n  ");
            return Err(format!("{}; {}:\n  {commands}", problem.what, problem.advice));
        }
        // The count is missing after a meta group election.
        let left = survey.copies_on(id);
        let left =
            if stalled < STALLED_POLLS { left } else { left.or_else(|| seen_on(&survey, id)) };
        let eventual = survey.eventual_copies_on(id);
        let left = left.map(|left| left.max(eventual));
        let is_away = !numbers(&survey).contains(&id) && !survey.is_linked(id);
        let own = survey.answers().filter(|facts| facts.node == id);
        let is_byzantine_member = own.flat_map(|it| &it.byzantine).any(|it| !it.member.is_empty());
        match left {
            Some(left @ 1..) if left == eventual && is_away => {
                return Err(format!(
                    "node '{node}' does not answer and still has {} of eventual shards, \
                     possibly with unreplicated writes; start it again, or remove it and give up \
                     those writes:\n  quorate recover{}",
                    count(left, "replica"),
                    at.flags()
                ));
            }
            Some(0) if is_byzantine_member => {
                return Err(format!("node '{node}' {STILL_A_MEMBER}"));
            }
            Some(0) => {
                return Ok(format!(
                    "node '{node}' holds nothing now; to remove it: quorate node remove {}{}",
                    shell_quote(node),
                    at.flags()
                ));
            }
            Some(left) if before != Some(left) => {
                println!("{} left", count(left, "replica"));
                (before, stalled) = (Some(left), 0);
            }
            _ => {}
        }
        stalled += 1;
        if stalled == STALLED_POLLS
            && let Some(why) = explain(at, &survey, id)
        {
            println!("{}", printable_lines(&why));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the shards with a replica on `node`, according to their leaders or the cluster map.
fn on<'a>(survey: &'a Survey, node: u64) -> impl Iterator<Item = u32> + 'a {
    let shards = survey.shards().into_iter();
    let has_copy = move |led: &quorate_client::survey::Led<'_>| {
        let listed = survey.eventual_shard(led.shard.shard);
        listed.is_some_and(|listed| listed.is_on(node))
            || led.leader == Some(node)
            || led.shard.lag.iter().any(|lag| lag.node == node)
    };
    shards.filter(has_copy).map(|led| led.shard.shard)
}

/// Counts a node's replicas from the shard reports, if every shard is served.
fn seen_on(survey: &Survey, node: u64) -> Option<usize> {
    let all = survey.map()?.shards;
    let led = survey.shards().iter().filter(|led| led.is_served(survey)).count();
    (led >= all).then(|| on(survey, node).count())
}

/// Explains the placement of one shard that remains on `node`.
fn explain(at: &At, survey: &Survey, node: u64) -> Option<String> {
    let shard = on(survey, node).next()?.to_string();
    let why = ask_any(at, &["QUORATE", "CLUSTER", "EXPLAIN", &shard], TIMEOUT);
    Some(
        why.map_or_else(String::from, |why| why.as_str().unwrap_or_default().trim_end().to_owned()),
    )
}
