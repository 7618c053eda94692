//! Voter and reader regions that lack their replicas.

use super::Health::Degraded;
use super::Problem;
use crate::survey::{Led, Survey};
use crate::terminal::count;
use quorate_base::text::shell_quote;
use quorate_cluster::status::{LocalityStatus, Role};

pub(super) fn find(survey: &Survey, found: &mut Vec<Problem>) {
    let shards = survey.shards();
    for (id, space) in survey.spaces() {
        let Some(wanted) = &space.locality else { continue };
        let own = Vec::from_iter(shards.iter().copied().filter(|led| led.shard.space == id));
        found.extend(voters(survey, &space.name, &wanted.voters));
        let regions = wanted.readers.iter();
        found.extend(regions.filter_map(|it| readers(survey, &space.name, wanted, it, &own)));
    }
}

/// Reports voter regions without any node, as after a recovery from a reader.
pub(super) fn voters(survey: &Survey, space: &str, regions: &[String]) -> Option<Problem> {
    let first = regions.first()?;
    if regions.iter().any(|region| survey.has_data_node(region)) {
        return None;
    }
    let what = format!(
        "space {space} has no node for its voters in region {}: none can be added or replaced",
        regions.join(" or ")
    );
    let advice =
        format!("allow voters elsewhere, or add nodes with --region {}", shell_quote(first));
    let alter = format!("quorate space alter {} --voters any", shell_quote(space));
    Some(Problem::new(Degraded, &[], what, advice).run(alter).run("quorate cluster token"))
}

fn readers(
    survey: &Survey,
    space: &str,
    wanted: &LocalityStatus,
    region: &str,
    shards: &[Led<'_>],
) -> Option<Problem> {
    // Only a leader reports readers, and a region with a voter needs none.
    let lacks = |led: &&Led<'_>| {
        let mut nodes = led.shard.voter_nodes.iter().copied().chain(led.readers(survey));
        led.shard.role == Role::Leader && !nodes.any(|node| survey.region(node) == region)
    };
    let first = shards.iter().find(lacks)?.shard.shard;
    let what = format!(
        "space {space} lacks readers in region {region}: none is reachable for {} of {}",
        shards.iter().filter(lacks).count(),
        count(shards.len(), "shard")
    );
    if survey.has_data_node(region) {
        let advice = "writes are unaffected, and readers are placed automatically on the region's \
             running nodes; to see the next step";
        let explain = format!("quorate cluster explain {first}");
        return Some(Problem::new(Degraded, &[], what, advice).run(explain));
    }
    let others =
        Vec::from_iter(wanted.readers.iter().filter(|it| survey.has_data_node(it)).cloned());
    let others = if others.is_empty() { "none".into() } else { others.join(",") };
    let advice = format!("add a node with --region {}, or drop the region", shell_quote(region));
    let alter =
        format!("quorate space alter {} --readers {}", shell_quote(space), shell_quote(&others));
    Some(Problem::new(Degraded, &[], what, advice).run("quorate cluster token").run(alter))
}
