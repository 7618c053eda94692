//! The operator and the witness of the `residency` load.
//!
//! The operator creates, alters and drops spaces over the marked prefixes. Once the cluster map calls a
//! rule enforced, the witness searches all bytes that are sent to an outside node, and that node's disk,
//! for the prefix's mark. For a space that only has regions, it searches those disks for the values. It
//! knows nothing of messages or file formats.

use super::World;
use crate::chance::{one, ppm};
use crate::load::residency::{DATABASE, MARKED, VALUE_TAG};
use crate::shape::RULE_NODES;
use quorate_base::ids::NodeId;
use quorate_base::prng::Prng;
use quorate_cluster::layout::{AlteredSpace, NewSpace};
use quorate_cluster::residency::{NewResidency, ResidencyChange};
use quorate_cluster::undo::UndoChange;
use quorate_cluster::{Change, ClusterMap, Space, SpaceKind};

/// What the cluster has promised so far.
#[derive(Debug, Default)]
pub(super) struct Promises {
    map_version: u64,
    /// For each of [`MARKED`], the regions that it is confined to.
    regions: [Option<Vec<String>>; MARKED.len()],
    /// For those in a settled space that is not strict, the regions that may store their values.
    stored_in: [Option<Vec<String>>; MARKED.len()],
    /// The states that the marked spaces have gone through, for reports.
    history: Vec<String>,
}

impl World {
    /// Follows the rules of the newest map. Disks are checked under the old rules and the new ones.
    pub(super) fn witness_rules(&mut self, map: &ClusterMap) {
        if !self.shape.has_rules || map.version <= self.promises.map_version {
            return;
        }
        self.promises.map_version = map.version;
        self.promises
            .history
            .push(MARKED.map(|(prefix, _)| describe(space_of(map, prefix))).join("; "));
        self.promises.history.dedup();
        let regions = std::array::from_fn(|at| {
            let space = space_of(map, MARKED[at].0);
            let rule = space.residency.as_ref().filter(|rule| !rule.fence.is_empty())?;
            // While a rule changes, the data stays within the old regions and the new ones.
            let mut regions =
                if space.is_enforced() { Vec::new() } else { self.promises.regions[at].clone()? };
            regions.extend(
                space
                    .regions
                    .iter()
                    .chain(rule.fence.iter().filter(|_| !space.is_enforced()))
                    .cloned(),
            );
            regions.sort_unstable();
            regions.dedup();
            Some(regions)
        });
        let stored_in = MARKED.map(|(prefix, _)| {
            let space = space_of(map, prefix);
            let is_settled =
                space.residency.is_none() && space.relocation.is_none() && !space.leaving;
            (is_settled && !space.regions.is_empty()).then(|| space.regions.clone())
        });
        if stored_in != self.promises.stored_in {
            self.search_disks();
            self.promises.stored_in = stored_in;
            self.search_disks();
            *self.happened.entry("changes of the regions that store a space").or_default() += 1;
        }
        if regions != self.promises.regions {
            self.search_disks();
            self.promises.regions = regions;
            self.search_disks();
            *self.happened.entry("changes of enforced residency rules").or_default() += 1;
        }
    }

    /// Searches a message batch.
    pub(super) fn witness_message(&mut self, from: usize, to: NodeId, bytes: &[u8]) {
        for (prefix, mark) in self.forbidden_at(to as usize - 1) {
            if let Some(at) = bytes.windows(mark.len()).position(|it| it == mark.as_bytes()) {
                let context = bytes[at.saturating_sub(60)..bytes.len().min(at + 30)].escape_ascii();
                return self.report_leak(&format!(
                    "node {} sent data of {prefix} to node {to}: {context}",
                    from + 1
                ));
            }
        }
    }

    /// Searches the disks of all members.
    pub(super) fn search_disks(&mut self) {
        for node in (0..self.shape.nodes).filter(|_| self.shape.has_rules).collect::<Vec<_>>() {
            let is_member =
                self.newest_map().is_some_and(|map| map.nodes.contains_key(&(node as NodeId + 1)));
            let marks = self.forbidden_at(node).into_iter().map(|(it, mark)| (it, mark.to_owned()));
            let values = self.excluding(node, &self.promises.stored_in).into_iter();
            let values = values.map(|(it, mark)| (it, format!("{VALUE_TAG}{mark}")));
            for (prefix, mark) in marks.chain(values).filter(|_| is_member) {
                if let Some(place) = self.machines[node].find_on_disk(mark.as_bytes()) {
                    return self.report_leak(&format!(
                        "node {} has data of {prefix} in {place}",
                        node + 1
                    ));
                }
            }
        }
    }

    fn report_leak(&mut self, what: &str) {
        let history = self.promises.history.join("\n  ");
        self.violate(format!(
            "residency: {what}\nThe spaces of the marked prefixes were:\n  {history}"
        ));
    }

    fn forbidden_at(&self, node: usize) -> Vec<(&'static str, &'static str)> {
        self.excluding(node, &self.promises.regions)
    }

    /// Returns those of [`MARKED`] whose regions do not include the node's.
    fn excluding(
        &self,
        node: usize,
        regions: &[Option<Vec<String>>],
    ) -> Vec<(&'static str, &'static str)> {
        let excludes = |regions: &Vec<String>| !regions.contains(&region(self.shape.regions[node]));
        let all = MARKED.into_iter().zip(regions);
        all.filter(|(_, regions)| regions.as_ref().is_some_and(excludes))
            .map(|(it, _)| it)
            .collect()
    }

    /// Sometimes draws a change of a rule. After the faults, it only makes sure that one exists.
    pub(super) fn draw_rule(&mut self) -> Option<Change> {
        let is_ready = |map: &&ClusterMap| self.shape.has_rules && map.nodes.len() >= RULE_NODES;
        let map = self.newest_map().filter(is_ready)?.clone();
        let prng = &mut self.growth.as_mut()?.prng;
        // Most rules get the time to be enforced.
        let chance = match (map.rules().count(), unenforced(&map)) {
            (0, _) => 900_000,
            _ if self.healed => 0,
            (_, Some(_)) => 30_000,
            (_, None) => 300_000,
        };
        ppm(prng, chance).then(|| draw_change(prng, &map))
    }
}

/// Returns why the run must not end yet, if there is a reason.
pub(super) fn unenforced(map: &ClusterMap) -> Option<String> {
    if map.rules().next().is_none() {
        return Some("no space is strict".into());
    }
    let (space, rule) = map.confinements().find(|(space, _)| !space.is_enforced())?;
    let awaited = Vec::from_iter(map.awaited_by(rule));
    Some(format!(
        "{} in {:?} is still {:?}, waiting for nodes {awaited:?}",
        space.name, space.regions, rule.stage
    ))
}

fn draw_change(prng: &mut Prng, map: &ClusterMap) -> Change {
    // A postponed release is repeated.
    let isolated =
        map.rules().find(|(_, rule)| rule.is_isolated).map(|(space, _)| &space.prefix[..]);
    let isolated = MARKED.into_iter().find(|(prefix, _)| Some(prefix.as_bytes()) == isolated);
    let prefix = isolated.unwrap_or(one(prng, &MARKED)).0;
    let regions =
        Vec::from_iter(one(prng, &[&[0][..], &[0], &[1], &[0, 1]]).iter().copied().map(region));
    let residency =
        NewResidency { is_strict: Some(ppm(prng, 800_000)), releases: ppm(prng, 700_000) };
    let Some(space) = map.spaces.iter().find(|space| space.prefix == prefix.as_bytes()) else {
        if prefix.starts_with('\0') {
            return Change::UseDatabase(DATABASE);
        }
        let (name, shards) = (format!("space-{}", map.last_space + 1), 1 + prng.below(2) as u32);
        let mut new = NewSpace {
            name,
            prefix: prefix.into(),
            shards,
            regions,
            residency,
            ..NewSpace::default()
        };
        new.consistency.kind = Some(one(prng, &[SpaceKind::Strong, SpaceKind::Eventual]));
        return Change::CreateSpace(Box::new(new));
    };
    let (name, regions) = (space.name.clone(), Some(regions));
    match prng.below(8) {
        0 => Change::DropSpace(name),
        3 if space.leaving => {
            Change::Undo(UndoChange::Undrop { name, releases: residency.releases })
        }
        1 => Change::DiscardSpace(name),
        2 => Change::Residency(ResidencyChange::ReleaseAndDrop(name)),
        _ => Change::AlterSpace(Box::new(AlteredSpace {
            name,
            regions,
            residency,
            ..AlteredSpace::default()
        })),
    }
}

fn space_of<'a>(map: &'a ClusterMap, key: &str) -> &'a Space {
    let around = map.spaces.iter().filter(|space| key.as_bytes().starts_with(&space.prefix));
    around.max_by_key(|space| space.prefix.len()).expect("the default space has the empty prefix")
}

fn describe(space: &Space) -> String {
    let stage = [&space.residency, &space.relocation].map(|it| it.as_ref().map(|rule| rule.stage));
    let shards = Vec::from_iter(space.places().shards());
    let leaving = if space.leaving { " leaving" } else { "" };
    format!("{} {shards:?} {} {stage:?}{leaving}", space.kind.name(), space.regions.join(","))
}

fn region(number: usize) -> String {
    format!("region-{number}")
}
