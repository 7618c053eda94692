//! Merges the nodes' views of byzantine spaces.

use super::Survey;
use quorate_cluster::status::{ByzantineReplica, ByzantineStatus};
use serde::Serialize;
use std::collections::BTreeMap;

/// A byzantine space.
#[derive(Clone, Debug, Serialize)]
pub struct ByzantineSpace {
    /// The view of the best-informed node.
    pub status: ByzantineStatus,
    /// Its replicas.
    pub replicas: Vec<Replica>,
    /// The view of each surveyed member.
    #[serde(skip)]
    pub views: Vec<ByzantineStatus>,
}

/// A replica in the state that most members see, as wrong if any has caught it, or as lost if it
/// says so.
#[derive(Clone, Debug, Serialize)]
pub struct Replica {
    /// That state.
    #[serde(flatten)]
    pub status: ByzantineReplica,
    /// The members that report it. Each could be lying itself.
    pub seen_by: Vec<String>,
}

impl Survey {
    /// Returns the byzantine spaces by name.
    pub fn byzantine(&self) -> Vec<ByzantineSpace> {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for view in self.answers().flat_map(|facts| &facts.byzantine) {
            by_name.entry(&view.name).or_default().push(view.clone());
        }
        by_name.into_values().filter_map(merge).collect()
    }
}

fn merge(mut views: Vec<ByzantineStatus>) -> Option<ByzantineSpace> {
    let rank = |it: &&ByzantineStatus| {
        (
            it.effective_version,
            it.version == it.effective_version && it.version > 0,
            it.version,
            it.index,
        )
    };
    let status = views.iter().max_by_key(rank)?.clone();
    views.retain(|view| !view.member.is_empty());
    let replicas = status.replicas.iter().filter_map(|replica| {
        let reports =
            views.iter().filter(|view| view.version == status.version).filter_map(|view| {
                Some((&view.member, view.replicas.iter().find(|it| it.name == replica.name)?))
            });
        let in_state = |state| reports.clone().filter(move |(_, it)| it.state == state);
        let weight = |state: &&'static str| {
            let count = in_state(*state).count();
            // One report of these suffices, since the other members may not know.
            let rank = ["wrong", "damaged", "lost"].iter().position(|it| it == state);
            (rank.filter(|_| count > 0), count)
        };
        let state = ByzantineReplica::STATES.into_iter().max_by_key(weight)?;
        let status = in_state(state).map(|it| it.1).max_by_key(|it| (it.faults, it.index))?.clone();
        Some(Replica { status, seen_by: in_state(state).map(|it| it.0.clone()).collect() })
    });
    Some(ByzantineSpace { replicas: replicas.collect(), status, views })
}

impl ByzantineSpace {
    /// Returns the replicas that take part in decisions and are not accused.
    pub fn live(&self) -> impl Iterator<Item = &ByzantineReplica> {
        self.replicas.iter().map(|it| &it.status).filter(|it| it.state == "ok")
    }

    /// Counts the replicas that are accused of wrong answers.
    pub fn liars(&self) -> usize {
        self.replicas.iter().filter(|it| it.status.state == "wrong").count()
    }

    /// Whether more replicas are accused than the others can outvote.
    pub fn has_too_many_liars(&self) -> bool {
        self.liars() > self.status.replicas.len().saturating_sub(self.status.quorum)
    }
}

impl Replica {
    /// Describes its state as the end of a sentence, unless that is `ok`.
    pub fn problem(&self) -> Option<String> {
        let ByzantineReplica { state, address, index, last_fault, clock_offset_ms, .. } =
            &self.status;
        Some(match state.as_str() {
            "ok" => return None,
            "wrong" => format!("{last_fault}, according to {}", self.seen_by.join(", ")),
            "down" => format!("is unreachable at {address}"),
            "lost" => {
                format!(
                    "has lost the blocks after {index}, and too few reachable replicas have them"
                )
            }
            "damaged" => "cannot read a part of its table".into(),
            "other-charter" => "has accepted a different charter".into(),
            "clock-skew" => format!("has a clock that differs by {} s", clock_offset_ms / 1000),
            _ => "is catching up".into(),
        })
    }
}
