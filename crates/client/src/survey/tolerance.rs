//! What may still fail without stopping a space or the cluster map.

use super::Survey;
use crate::terminal::count;
use quorate_plan::{Domain, Failure};
use serde::Serialize;
use std::collections::BTreeSet;

/// What needs a majority of the meta group.
pub(crate) const MAP_DUTIES: &str = "repairs, splits, and changes to spaces, users and nodes";

/// Spaces named in a sentence.
/// At the bound: they are counted instead.
const NAMED_MAX: usize = 3;

/// The cluster's remaining fault tolerance.
#[derive(Debug, Serialize)]
pub struct Tolerance {
    /// The largest domain of which the cluster has several.
    pub spans: Domain,
    /// The largest domain of which any one may fail.
    pub survives: Option<Domain>,
    /// The regions, or else zones, whose loss would stop something that works now.
    pub risks: Vec<Risk>,
    #[serde(skip)]
    shards_have_spare: bool,
    #[serde(skip)]
    is_served: bool,
}

/// What the loss of a region or zone would stop.
#[derive(Debug, Serialize)]
pub struct Risk {
    /// The region or zone.
    pub name: String,
    /// The spaces with a shard that would stop.
    pub spaces: BTreeSet<String>,
    /// Whether the meta group would lose its majority.
    pub cluster_map: bool,
}

impl Survey {
    /// Works out what may fail next.
    pub fn tolerance(&self) -> Tolerance {
        let cluster = self.model();
        let risk = |it: Failure| Risk {
            name: it.name,
            spaces: it.stops,
            cluster_map: it.stops_cluster_map,
        };
        let domains =
            [Domain::Region, Domain::Zone].map(|domain| (domain, cluster.failures(domain)));
        let (spans, failures) =
            domains.into_iter().find(|it| it.1.len() > 1).unwrap_or((Domain::Node, Vec::new()));
        let risks = failures.into_iter().filter(Failure::is_critical).map(risk).collect();
        let mut groups = cluster.spaces.iter().flat_map(|space| &space.groups).peekable();
        let shards_have_spare =
            groups.peek().is_some() && groups.all(|it| it.voters.len() > it.needed);
        let survives = cluster.review(None).survives.filter(|_| shards_have_spare);
        let is_served =
            cluster.spaces.iter().flat_map(|it| &it.groups).all(|it| it.voters.len() >= it.needed);
        Tolerance { spans, survives, risks, shards_have_spare, is_served }
    }
}

impl Tolerance {
    /// Says in one sentence what may fail.
    pub fn summary(&self) -> String {
        match self.survives {
            Some(domain) => format!("Any one {} may fail.", domain.name()),
            None if self.shards_have_spare => {
                format!("The cluster map has no voter to spare; {MAP_DUTIES} need its majority.")
            }
            None if !self.is_served => "Some shards have too few working replicas.".into(),
            None => "The next failure may stop some writes.".into(),
        }
    }

    /// Describes each risk in one sentence.
    pub fn warnings(&self) -> Vec<String> {
        let sentence = |risk: &Risk| {
            let names = Vec::from_iter(risk.spaces.iter().cloned()).join(", ");
            let spaces = match risk.spaces.len() {
                0 => None,
                1 => Some(format!("space {names}")),
                2..=NAMED_MAX => Some(format!("spaces {names}")),
                more => Some(count(more, "space")),
            };
            let map = risk.cluster_map.then(|| format!("the cluster map ({MAP_DUTIES})"));
            let what = Vec::from_iter(spaces.into_iter().chain(map)).join(" and ");
            format!("Losing {} {} would stop {what}.", self.spans.name(), risk.name)
        };
        self.risks.iter().map(sentence).collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::survey::testing::{survey, with_reader};
    use serde_json::json;

    #[test]
    fn a_reader_does_not_make_up_for_the_voters_region() {
        let tolerance = survey(&with_reader()).tolerance();
        assert_eq!(tolerance.summary(), "Any one zone may fail.");
        let [warning] = &tolerance.warnings()[..] else { panic!("{tolerance:?}") };
        assert!(
            warning.starts_with("Losing region eu would stop space default and the cluster map")
        );
    }

    #[test]
    fn a_leader_of_the_first_release_names_its_voters_by_their_lag() {
        let mut nodes = with_reader();
        for shard in nodes.iter_mut().flat_map(|node| node["shards"].as_array_mut().unwrap()) {
            shard["voter_nodes"] = json!([]);
        }
        assert_eq!(survey(&nodes).tolerance().summary(), "Any one zone may fail.");
    }

    #[test]
    fn the_cluster_map_limits_what_may_fail() {
        let summary = |voters: &[u64]| {
            let mut nodes = with_reader();
            let map = &mut nodes[3]["cluster"];
            map["nodes"][1]["region"] = json!("ap");
            map["nodes"][2]["region"] = json!("us");
            map["voter_nodes"] = json!(voters);
            survey(&nodes).tolerance().summary()
        };
        assert_eq!(summary(&[1, 2, 3]), "Any one region may fail.");
        assert_eq!(summary(&[1, 3, 4]), "Any one zone may fail.");
        assert!(summary(&[1]).starts_with("The cluster map has no voter to spare"));
    }
}
