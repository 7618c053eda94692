//! For needs that no topology meets: each single change with which one does.

use crate::checks::{BYZANTINE_VALUE_BYTES_MAX, Subject, subjects};
use crate::failures::{BACKUP_INTERVAL_S, Domain, EVENTUAL_LAG_S};
use crate::input::Input;
use crate::needs::Needs;
use crate::search::{self, Topology};
use serde::Serialize;

/// A relaxed need. The search has found a topology with exactly this value.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Concession {
    pub(crate) need: &'static str,
    pub(crate) value: String,
    pub(crate) topology: String,
}

/// A space whose needs cannot be met.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Conflict {
    pub(crate) space: String,
    /// Any one of them is enough for this space.
    pub(crate) concessions: Vec<Concession>,
}

/// Relaxes the needs of the space at `at`.
struct Trial {
    input: Input,
    at: usize,
}

pub(crate) fn conflicts(input: &Input) -> Vec<Conflict> {
    let alone = |at: usize| Input { spaces: vec![input.spaces[at].clone()], ..input.clone() };
    let all = 0..input.spaces.len();
    let impossible =
        Vec::from_iter(all.clone().filter(|at| search::smallest(&alone(*at)).is_none()));
    let together = |at| Trial { input: input.clone(), at }.conflict();
    match impossible[..] {
        [] => all.map(together).collect(),
        [at] => vec![together(at)],
        _ => {
            impossible.into_iter().map(|at| Trial { input: alone(at), at: 0 }.conflict()).collect()
        }
    }
}

impl Trial {
    fn conflict(&self) -> Conflict {
        let needs = &self.input.spaces[self.at];
        let smaller = Domain::ALL.into_iter().rev().filter(|it| Some(*it) < needs.survive);
        let losses = [EVENTUAL_LAG_S, BACKUP_INTERVAL_S]
            .into_iter()
            .filter(|s| needs.loss_s.is_some_and(|it| it < *s));
        let found = [
            self.first("merge", ["true"]),
            self.first("stale", needs.read_within_ms.map(|_| "2s")),
            self.first("stale", needs.merge.then_some("any")),
            self.first("only_in", ["any"]),
            self.first("distrust", ["false"]),
            self.first(
                "value_size",
                (needs.distrust && needs.value_bytes > BYZANTINE_VALUE_BYTES_MAX)
                    .then_some("1000kb"),
            ),
            self.first("survive", smaller.map(Domain::name).chain(["nothing"])),
            self.first("loss", losses.map(|s| format!("{s}s"))),
            self.least("downtime", "m", |it| it.downtime().total_s() / 60.0),
            self.least("read_within", "ms", |it| it.slowest().read_ms),
            self.least("write_within", "ms", |it| it.slowest().write_ms),
            self.most("reads", "", needs.reads),
            self.most("writes", "", needs.writes),
            self.most("data", "gb", needs.data_gb),
        ];
        Conflict { space: needs.name.clone(), concessions: found.into_iter().flatten().collect() }
    }

    /// Returns the first of `values` that has a topology.
    fn first(
        &self,
        need: &'static str,
        values: impl IntoIterator<Item = impl Into<String>>,
    ) -> Option<Concession> {
        values.into_iter().map(Into::into).find_map(|value| {
            let (_, found) = self.search(need, &value)?;
            Some(Concession { need, value, topology: found.cluster.describe() })
        })
    }

    /// Returns the tightest limit that has a topology.
    fn least(
        &self,
        need: &'static str,
        unit: &str,
        measure: fn(&Subject<'_>) -> f64,
    ) -> Option<Concession> {
        let (relaxed, found) = self.search(need, "any")?;
        let layouts = search::layouts(&self.input, &self.input.spaces[self.at]).all(&[]);
        let values = layouts
            .iter()
            .filter_map(|it| search::try_alone(&relaxed, &relaxed.spaces[self.at], it, measure));
        let best = values.fold(f64::INFINITY, f64::min);
        // Load and other spaces add nodes, with which the best layout does a little worse.
        let certain =
            measure(&subjects(&found.cluster, &relaxed.spaces, &relaxed.assumptions).nth(self.at)?);
        let values =
            [best, best + 2.0, best * 2.0].into_iter().filter(|it| *it < certain).chain([certain]);
        let round_up = |it: f64| if it < 10.0 { (it * 10.0).ceil() / 10.0 } else { it.ceil() };
        self.first(need, values.map(|it| format!("{}{unit}", round_up(it - 1e-10))))
    }

    /// Returns the largest load below `stated` that has a topology, to one digit.
    fn most(&self, need: &'static str, unit: &str, stated: f64) -> Option<Concession> {
        self.search(need, "0")?;
        let steps = (0..12).flat_map(|power| (1..10).map(move |digit| digit * 10_u64.pow(power)));
        let values = Vec::from_iter(
            steps.filter(|it| (*it as f64) < stated).map(|it| format!("{it}{unit}")),
        );
        let fitting = values.partition_point(|value| self.search(need, value).is_some());
        self.first(need, values[..fitting].last())
    }

    fn search(&self, need: &str, value: &str) -> Option<(Input, Topology)> {
        let mut input = self.input.clone();
        let needs: &mut Needs = &mut input.spaces[self.at];
        needs.set(need, value, &input.assumptions.geography).ok()?;
        let found = (input.spaces != self.input.spaces).then(|| search::smallest(&input))??;
        Some((input, found))
    }
}
