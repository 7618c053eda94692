//! Keeps a node from changing its region while a space is strict. Its peers would go on sending it the
//! data of the region that the cluster map lists.

use quorate_base::ids::NodeId;
use quorate_base::text::printable;
use quorate_cluster::ClusterMap;

pub(super) const ADVICE: &str = "If the machine has not moved, start it without --region. Otherwise \
     drain and remove the node, delete its data directory, and join it again";

/// Checks the configured `region`. An empty one keeps the node's region.
pub(super) fn check(map: &ClusterMap, node: NodeId, region: &str) -> Result<(), String> {
    match (map.nodes.get(&node), map.rules().next()) {
        (Some(own), Some((space, _))) if !region.is_empty() && own.region != region => {
            Err(format!(
                "node '{}' cannot leave region '{}' for '{region}' while space '{}' is strict",
                own.name, own.region, space.name
            ))
        }
        _ => Ok(()),
    }
}

/// Ends a node that has learned of the rule only after its start.
pub(super) fn stop(why: &str) -> ! {
    tracing::error!("{why}; the node stops");
    crate::logging::say(&format!("{}. {ADVICE}", printable(why)));
    crate::logging::exit(1);
}
