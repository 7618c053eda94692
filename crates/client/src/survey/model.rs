//! The surveyed cluster as the planner's model.

use super::Survey;
use super::locality::UNNAMED;
use crate::verdict::{self, Serves, SpaceVerdict};
use quorate_base::SpaceId;
use quorate_base::ids::NodeId;
use quorate_cluster::locality::Leaders;
use quorate_cluster::status::{ByzantineStatus, SpaceStatus};
use quorate_plan::{Assumptions, Cluster, Consistency, Group, Node, Settings, Space};
use std::collections::{BTreeMap, BTreeSet};

const GB: f64 = (1_u64 << 30) as f64;

impl Survey {
    /// Returns the nodes, and the replicas that run on them.
    pub fn model(&self) -> Cluster {
        let ids =
            self.nodes.iter().map(|it| it.node).chain(self.members().iter().map(|it| it.node));
        let model = Model { survey: self, ids: BTreeSet::from_iter(ids).into_iter().collect() };
        let backups = self.answers().filter(|it| it.backup.until_ms > 0);
        Cluster {
            nodes: model.ids.iter().map(|id| model.node(*id)).collect(),
            spaces: model.spaces().into_iter().chain(model.byzantine_spaces()).collect(),
            map: self.meta_group().map(|group| model.group(&group)),
            backup_age_s: backups
                .map(|it| it.time_ms.saturating_sub(it.backup.until_ms))
                .min()
                .map(|ms| ms as f64 / 1e3),
        }
    }

    /// Returns the standard assumptions, with the median round trips and sync time that nodes report.
    pub fn assumptions(&self) -> Assumptions {
        let (mut within, mut between) =
            (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
        let zone = |node| self.member(node).map(|member| &member.zone);
        for own in self.answers() {
            within
                .entry("machine.sync")
                .or_default()
                .extend(own.journal.sync_latency.as_ref().and_then(|it| it.p50_us));
            for peer in own.peers.iter().filter(|peer| peer.up) {
                let (a, b) = (self.region(own.node), self.region(peer.node));
                let samples = match (a == b, zone(own.node) == zone(peer.node)) {
                    (true, true) => within.entry("round_trips.same_zone").or_default(),
                    (true, false) => within.entry("round_trips.other_zone").or_default(),
                    (false, _) => between.entry((a.min(b), a.max(b))).or_default(),
                };
                samples.extend(peer.round_trip_us);
            }
        }
        let mut all = Assumptions::standard();
        for (name, ms) in medians_ms(within) {
            // An absurd report leaves the default in place.
            let _ = all.set(name, &format!("{ms}ms"));
        }
        medians_ms(between).for_each(|((a, b), ms)| all.set_round_trip(a, b, ms));
        all
    }
}

fn medians_ms<K>(samples_us: BTreeMap<K, Vec<u64>>) -> impl Iterator<Item = (K, f64)> {
    samples_us.into_iter().filter_map(|(key, mut all)| {
        all.sort_unstable();
        Some((key, all.get(all.len() / 2)?.div_ceil(10) as f64 / 100.0))
    })
}

struct Model<'a> {
    survey: &'a Survey,
    /// Ascending.
    ids: Vec<NodeId>,
}

impl Model<'_> {
    fn node(&self, id: NodeId) -> Node {
        let member = self.survey.member(id);
        Node {
            name: member
                .map(|it| it.name.clone())
                .filter(|it| !it.is_empty())
                .unwrap_or_else(|| id.to_string()),
            region: self.region(id).into(),
            zone: member
                .map(|it| it.zone.as_str())
                .filter(|it| !it.is_empty())
                .unwrap_or(UNNAMED)
                .into(),
            down: !self.survey.runs(id),
            gateway: member.is_some_and(|it| it.gateway || it.draining),
        }
    }

    fn region(&self, id: NodeId) -> &str {
        let own = self.survey.status(id).map(|it| it.standalone_region.as_str());
        own.filter(|it| !it.is_empty()).unwrap_or_else(|| self.survey.region(id))
    }

    fn spaces(&self) -> Vec<Space> {
        let (survey, statuses) = (self.survey, self.survey.spaces());
        let space = |verdict: &SpaceVerdict<'_>| {
            let id = verdict.id?;
            let mut space = self.space(id, statuses.get(&id).copied());
            for (led, group) in verdict.shards.iter().filter(|it| !it.0.is_growing_target(survey)) {
                if space.settings.replicas == 0 {
                    space.settings.replicas = group.voters.len();
                }
                let (leader, readers) =
                    (self.indexes(group.leader).pop(), self.indexes(led.readers(survey)));
                space.groups.push(Group { leader, readers, ..self.group(group) });
            }
            // No count of replicas shows an unreported shard, or one that fails to elect a leader.
            if verdict.serves != Serves::Yes
                && space.groups.iter().all(|it| it.voters.len() >= it.needed)
            {
                space.groups.push(Group { needed: 1, ..Group::default() });
            }
            let bytes: u64 =
                survey.answers().filter_map(|it| it.space(id)).map(|it| it.key_bytes).sum();
            space.data_gb = bytes as f64 / GB / space.settings.replicas.max(1) as f64;
            Some(space)
        };
        survey.verdict().iter().filter_map(space).collect()
    }

    fn space(&self, id: SpaceId, status: Option<&SpaceStatus>) -> Space {
        let status = status.cloned().unwrap_or_default();
        let consistency =
            if status.is_eventual() { Consistency::Eventual } else { Consistency::Strong };
        let locality = status.locality.unwrap_or_default();
        let mut rules = self.survey.answers().flat_map(|it| &it.residency).flat_map(|it| &it.rules);
        let rule = rules.find(|rule| rule.id == id);
        let settings = Settings {
            consistency,
            replicas: status.replicas.unwrap_or(0).into(),
            regions: rule.map_or(status.regions, |rule| rule.regions.clone()),
            strict: rule.is_some(),
            voters: locality.voters,
            leaders: Some(locality.leaders)
                .filter(|it| matches!(Leaders::parse(it), Ok(Leaders::Region(_)))),
            readers: locality.readers,
            stale_ms: locality.stale_ms.filter(|_| locality.stale_for_all),
        };
        Space {
            name: self.survey.space_name(id).into(),
            prefix: status.prefix,
            may_lack_backup: settings.strict,
            settings,
            ..Space::default()
        }
    }

    /// Running replicas outside the cluster lower the quorum that its own nodes must provide.
    fn byzantine_spaces(&self) -> impl Iterator<Item = Space> {
        self.survey.byzantine().into_iter().filter(|it| it.status.quorum > 0).map(|space| {
            let (running, space) = (Vec::from_iter(space.live().cloned()), space.status);
            let voters = self.indexes(running.iter().filter_map(|replica| {
                let is_it =
                    |it: &ByzantineStatus| it.name == space.name && it.member == replica.name;
                Some(self.survey.answers().find(|it| it.byzantine.iter().any(is_it))?.node)
            }));
            let needed = space.quorum.saturating_sub(running.len() - voters.len());
            // Only members see the data.
            let members = self.survey.answers().filter(|it| {
                it.byzantine.iter().any(|it| it.name == space.name && !it.member.is_empty())
            });
            let regions = BTreeSet::from_iter(members.map(|it| self.region(it.node).to_owned()));
            Space {
                settings: Settings {
                    consistency: Consistency::Byzantine,
                    replicas: space.replicas.len(),
                    regions: regions.into_iter().collect(),
                    strict: true,
                    ..Settings::default()
                },
                groups: vec![Group { voters, needed, ..Group::default() }],
                data_gb: space.bytes as f64 / GB,
                name: space.name,
                may_lack_backup: false,
                prefix: space.prefix,
            }
        })
    }

    fn group(&self, group: &verdict::Group) -> Group {
        Group {
            voters: self.indexes(group.live.iter().copied()),
            needed: group.needed,
            ..Group::default()
        }
    }

    fn indexes(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<usize> {
        nodes.into_iter().filter_map(|node| self.ids.binary_search(&node).ok()).collect()
    }
}
