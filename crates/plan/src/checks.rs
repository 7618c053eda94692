//! Compares what a space needs with what a cluster gives it.

use crate::assumptions::Assumptions;
use crate::availability::Downtime;
use crate::capacity::{Load, cold_share};
use crate::cluster::{Cluster, Consistency, Space};
use crate::failures::Domain;
use crate::latency::{Latency, ROUND_TRIP_MS_MAX, Timing};
use crate::needs::Needs;
use crate::units::GB;
use crate::words::{self, list, milliseconds, number, size, time};
use serde::Serialize;

/// Rounding errors must not decide whether a limit is met.
const EPSILON: f64 = 1e-9;

/// The largest value that fits in a byzantine command, with its key.
/// At the bound: the planner reports a missed need.
pub(crate) const BYZANTINE_VALUE_BYTES_MAX: f64 = 1_024_000.0;

/// The result for a space that is outside its regions only on nodes that name none.
pub(crate) const UNLOCATED: &str = "nodes have no --region";

/// One stated need.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Check {
    pub(crate) need: &'static str,
    /// `None` if it concerns the whole cluster.
    pub(crate) space: Option<String>,
    pub(crate) wanted: String,
    pub(crate) got: String,
    pub(crate) met: bool,
}

/// A stated need that the planner cannot decide.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct NotJudged {
    pub(crate) need: &'static str,
    pub(crate) wanted: String,
    pub(crate) why: &'static str,
}

/// A space of a cluster, with its needs.
pub(crate) struct Subject<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) space: &'a Space,
    pub(crate) needs: &'a Needs,
    pub(crate) assumptions: &'a Assumptions,
}

/// Pairs the spaces with their needs, which are in the same order.
pub(crate) fn subjects<'a>(
    cluster: &'a Cluster,
    needs: &'a [Needs],
    assumptions: &'a Assumptions,
) -> impl Iterator<Item = Subject<'a>> {
    cluster.spaces.iter().zip(needs).map(|(space, needs)| Subject {
        cluster,
        space,
        needs,
        assumptions,
    })
}

/// Checks everything but capacity. The cluster map must survive what any space must, since repair needs it.
pub(crate) fn all(cluster: &Cluster, needs: &[Needs], assumptions: &Assumptions) -> Vec<Check> {
    let mut checks =
        Vec::from_iter(subjects(cluster, needs, assumptions).flat_map(|it| it.checks()));
    if let Some((map, domain)) =
        cluster.map.as_ref().zip(needs.iter().filter_map(|it| it.survive).max())
    {
        checks.push(Check {
            need: "cluster map",
            ..survival(cluster, domain, |down| map.stops_without(down))
        });
    }
    checks
}

/// Checks that the nodes can carry the load, and are near enough to keep their links.
pub(crate) fn feasibility(load: &Load<'_>) -> Vec<Check> {
    let sum = |of: fn(&Needs) -> f64| load.spaces.iter().map(|(needs, _)| of(needs)).sum::<f64>();
    let busiest = load.machines().into_iter().min_by(|a, b| a.headroom.total_cmp(&b.headroom));
    let scale = busiest.map(|it| Check {
        need: "scale",
        space: None,
        wanted: format!(
            "{}/s, {}",
            number(sum(|it| it.reads + it.writes)),
            size(sum(|it| it.data_gb))
        ),
        got: match it.fit() {
            true => format!("{} cores, {} of disk", number(it.cores), size(it.disk_gb)),
            false => format!("needs {} times the {}", number(1.0 / it.headroom), it.bottleneck),
        },
        met: it.fit(),
    });
    let pairs = load
        .nodes
        .keys()
        .flat_map(|a| load.nodes.keys().map(|b| load.assumptions.between_ms(a, b)));
    let distance = at_most("distance", ROUND_TRIP_MS_MAX, pairs.fold(0.0, f64::max), milliseconds);
    scale.into_iter().chain(Some(distance).filter(|it| !it.met)).collect()
}

impl Subject<'_> {
    pub(crate) fn checks(&self) -> Vec<Check> {
        let Self { cluster, space, needs, .. } = self;
        let slowest = needs
            .read_within_ms
            .or(needs.write_within_ms)
            .map(|_| self.slowest())
            .unwrap_or_default();
        let checks = [
            needs.downtime_s.map(|s| {
                at_most("downtime", s, self.downtime().total_s(), |s| time(s) + " a year")
            }),
            needs.survive.map(|domain| survival(cluster, domain, |down| space.stops_without(down))),
            needs.loss_s.map(|s| at_most("loss", s, self.loss_s(), words::loss)),
            needs.read_within_ms.map(|ms| at_most("reads", ms, slowest.read_ms, milliseconds)),
            needs.write_within_ms.map(|ms| at_most("writes", ms, slowest.write_ms, milliseconds)),
            (!needs.only_in.is_empty()).then(|| self.residency()),
            needs.distrust.then(|| self.distrust()),
            (space.settings.consistency == Consistency::Byzantine
                && needs.value_bytes > BYZANTINE_VALUE_BYTES_MAX)
                .then(|| Check {
                    need: "value size",
                    space: None,
                    wanted: size(needs.value_bytes / GB),
                    got: "a byzantine command holds 1 MiB".into(),
                    met: false,
                }),
            needs.stale_ms.or(needs.must_be_fresh.then_some(0)).map(|ms| self.staleness(ms)),
            needs.merge.then(|| self.merging()),
        ];
        checks
            .into_iter()
            .flatten()
            .map(|check| Check { space: Some(needs.name.clone()), ..check })
            .collect()
    }

    pub(crate) fn downtime(&self) -> Downtime {
        Downtime::of(self.cluster, self.space, self.assumptions)
    }

    /// Returns the loss if a node, or what must be survived, is destroyed.
    pub(crate) fn loss_s(&self) -> f64 {
        let failures = self.cluster.failures(self.needs.survive.unwrap_or(Domain::Node));
        failures.iter().map(|it| self.cluster.loss_s(self.space, &it.nodes)).fold(0.0, f64::max)
    }

    pub(crate) fn timing<'a>(&'a self, down: &'a [usize]) -> Timing<'a> {
        Timing { cluster: self.cluster, space: self.space, assumptions: self.assumptions, down }
    }

    /// Returns the latency in each region of users, with the value's transfer and, for reads, the wait for
    /// the disk of the smallest machine.
    pub(crate) fn latencies(&self) -> Vec<Latency> {
        let Self { needs, assumptions, space, .. } = self;
        let transfer_ms =
            (1e4 * needs.value_bytes / GB / assumptions.network_gb_per_s).round() / 10.0;
        let disk_ms = match space.settings.consistency {
            Consistency::Byzantine => 0.0,
            _ => {
                cold_share(needs.data_gb, 0.0, assumptions)
                    * (assumptions.disk_read_ms + transfer_ms)
            }
        };
        // A cluster forwards the value and replicates it, and a write also takes it to the disk.
        let [reads, writes] = if self.cluster.nodes.len() > 1 { [2.0, 4.0] } else { [1.0, 2.0] };
        let small = needs.users.iter().map(|region| self.timing(&[]).from(region));
        small
            .map(|it| Latency {
                read_ms: it.read_ms + reads * transfer_ms + disk_ms,
                write_ms: it.write_ms + writes * transfer_ms,
            })
            .collect()
    }

    pub(crate) fn slowest(&self) -> Latency {
        self.latencies().iter().fold(Latency::default(), |a, b| Latency {
            read_ms: a.read_ms.max(b.read_ms),
            write_ms: a.write_ms.max(b.write_ms),
        })
    }

    /// Data reaches every node that stores or serves the space.
    fn residency(&self) -> Check {
        let mut reached = self.cluster.footprint(self.space);
        let serving =
            self.cluster.nodes.iter().filter(|node| self.space.settings.is_served_by(node));
        reached.extend(serving.map(|node| (node.region.clone(), 0)));
        let outside = list(reached.keys().filter(|region| !self.needs.allows(region)), "and");
        let wanted = match &self.needs.only_in[..] {
            [only] => format!("only in {only}"),
            all => format!("only in {} regions", all.len()),
        };
        let got = match &*outside {
            "" => "stays inside".into(),
            "(none)" => UNLOCATED.into(),
            _ => format!("reaches {outside}"),
        };
        Check { need: "residency", space: None, wanted, got, met: outside.is_empty() }
    }

    fn staleness(&self, wanted_ms: u64) -> Check {
        let got = match self.space.settings.consistency {
            Consistency::Eventual => f64::INFINITY,
            _ => self.space.settings.stale_ms.unwrap_or(0) as f64,
        };
        at_most("staleness", wanted_ms as f64, got, |ms| {
            if ms.is_finite() { milliseconds(ms) } else { "unbounded".into() }
        })
    }

    fn merging(&self) -> Check {
        let got = if self.space.settings.consistency == Consistency::Eventual {
            "merges"
        } else {
            "never merges"
        }
        .into();
        Check { need: "merging", space: None, wanted: "writes may merge".into(), got, met: true }
    }

    fn distrust(&self) -> Check {
        let met = self.space.settings.consistency == Consistency::Byzantine;
        let got = if met { "outvotes it" } else { "accepts its lies" }.into();
        Check { need: "distrust", space: None, wanted: "a node may lie".into(), got, met }
    }
}

fn survival(cluster: &Cluster, domain: Domain, stops: impl Fn(&[usize]) -> bool) -> Check {
    let met = !cluster.failures(domain).iter().any(|it| stops(&it.nodes));
    let got = if met { "survives" } else { "stops" }.into();
    Check {
        need: "failures",
        space: None,
        wanted: format!("survive a {}", domain.name()),
        got,
        met,
    }
}

fn at_most(need: &'static str, limit: f64, value: f64, show: fn(f64) -> String) -> Check {
    let (met, wanted, got) = (value <= limit + EPSILON, show(limit), show(value));
    let got = if !met && got == wanted { format!("just over {got}") } else { got };
    Check { need, space: None, wanted, got, met }
}
