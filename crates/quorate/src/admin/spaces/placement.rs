//! The lines of `quorate space show` on where a strong space's leaders and replicas are.

use quorate_base::text::printable;
use quorate_client::survey::{Led, Survey, numbers};
use quorate_cluster::locality::Leaders;
use quorate_cluster::regions::{allows, parse};
use serde_json::Value;
use std::collections::BTreeMap;

/// The regions of a shard's replicas.
struct Placed<'a> {
    shard: u32,
    leader: Vec<&'a str>,
    voters: Vec<&'a str>,
    readers: Vec<&'a str>,
}

/// Counts leaders, voters and readers by region, and names the settings that are not met. Returns
/// nothing for a cluster without regions.
pub(super) fn describe(space: &Value, survey: &Survey) -> String {
    if survey.members().iter().all(|member| member.region.is_empty()) {
        return String::new();
    }
    let setting = |name: &str| space[name].as_str().unwrap_or_default();
    let [voters, readers] = ["voters", "readers"].map(|it| parse(setting(it)).unwrap_or_default());
    let is_own = |led: &&Led<'_>| survey.space_name(led.shard.space) == setting("name");
    let shards = Vec::from_iter(survey.shards().iter().filter(is_own).map(|it| placed(survey, it)));
    let mut text = counts("leaders", shards.iter().flat_map(|it| &it.leader))
        + &counts("voters", shards.iter().flat_map(|it| &it.voters))
        + &counts("readers", shards.iter().flat_map(|it| &it.readers));
    let mut check =
        |what: &str, regions: &[String], needed, is_met: &dyn Fn(&Placed<'_>) -> bool| {
            let unmet = Vec::from_iter(shards.iter().filter(|it| !is_met(it)));
            let Some(first) = unmet.first() else { return };
            let why = match usable_nodes(survey, regions) {
                nodes if nodes < needed => format!("usable nodes there: {nodes}, needed: {needed}"),
                _ => format!("see `quorate cluster explain {}`", first.shard),
            };
            let (count, all, regions) = (unmet.len(), shards.len(), printable(&regions.join(",")));
            text += &format!("unmet: {count} of {all} shards lack {what} in {regions}; {why}\n");
        };
    if let Ok(Leaders::Region(region)) = Leaders::parse(setting("leaders")) {
        check("a leader", std::slice::from_ref(&region), 1, &|it| it.leader == [&region]);
    }
    if !voters.is_empty() {
        let wanted = space["replicas"].as_u64().unwrap_or(0) as usize;
        let inside = |it: &Placed<'_>| it.voters.iter().filter(|it| allows(&voters, it)).count();
        check("voters", &voters, wanted, &|it| inside(it) >= wanted);
    }
    for region in readers.chunks(1) {
        check("a reader", region, 1, &|it| {
            it.voters.iter().chain(&it.readers).any(|it| allows(region, it))
        });
    }
    text
}

fn placed<'a>(survey: &'a Survey, led: &Led<'_>) -> Placed<'a> {
    let region = |node: &u64| Some(survey.member(*node)?.region.as_str());
    Placed {
        shard: led.shard.shard,
        leader: led.leader.iter().filter_map(region).collect(),
        voters: led.shard.voter_nodes.iter().filter_map(region).collect(),
        readers: led.readers(survey).iter().filter_map(region).collect(),
    }
}

fn counts<'a>(what: &str, regions: impl Iterator<Item = &'a &'a str>) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for region in regions {
        *counts.entry(if region.is_empty() { "(none)" } else { region }).or_default() += 1;
    }
    let counts =
        Vec::from_iter(counts.iter().map(|(it, count)| format!("{} {count}", printable(it))));
    if counts.is_empty() {
        String::new()
    } else {
        format!("{what} by region: {}\n", counts.join(", "))
    }
}

fn usable_nodes(survey: &Survey, regions: &[String]) -> usize {
    let answering = numbers(survey);
    let is_up = |node| answering.contains(&node) || survey.is_linked(node);
    let there = survey.members().iter().filter(|member| regions.contains(&member.region));
    there.filter(|it| !it.gateway && !it.draining && is_up(it.node)).count()
}
