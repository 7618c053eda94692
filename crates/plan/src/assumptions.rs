//! What the planner assumes about failures, prices, machines and distances. `docs/planning.md` has
//! the meaning and source of each figure.

use crate::calibration::{self, CpuSample};
use crate::cluster::Node;
use crate::geography::Geography;
use crate::latency::Latency;
use crate::units::{self, Parsed};
use crate::words::{distinct, suggest};
use serde::Serialize;
use std::collections::BTreeMap;

/// A name, its default, its parser and its field.
type Definition =
    (&'static str, &'static str, fn(&str) -> Parsed<f64>, fn(&mut Assumptions) -> &mut f64);

#[rustfmt::skip]
const DEFINITIONS: &[Definition] = &[
    ("failures.node_per_year", "3", units::number, |it| &mut it.node.per_year),
    ("failures.node_lasts", "30m", units::seconds, |it| &mut it.node.lasts_s),
    ("failures.disk_per_year", "0.03", units::number, |it| &mut it.disk.per_year),
    ("failures.disk_lasts", "1h", units::seconds, |it| &mut it.disk.lasts_s),
    ("failures.zone_per_year", "0.5", units::number, |it| &mut it.zone.per_year),
    ("failures.zone_lasts", "2h", units::seconds, |it| &mut it.zone.lasts_s),
    ("failures.region_per_year", "0.1", units::number, |it| &mut it.region.per_year),
    ("failures.region_lasts", "3h", units::seconds, |it| &mut it.region.lasts_s),
    ("failures.global_per_year", "0.05", units::number, |it| &mut it.global.per_year),
    ("failures.global_lasts", "35m", units::seconds, |it| &mut it.global.lasts_s),
    ("failures.zones", "3", whole, |it| &mut it.zones),
    ("prices.core", "35", price, |it| &mut it.core_price),
    ("prices.disk", "0.08", price, |it| &mut it.disk_price),
    ("prices.backup", "0.021", price, |it| &mut it.backup_price),
    ("prices.traffic", "0.02", price, |it| &mut it.traffic_price),
    ("prices.peak_to_mean", "3", ratio, |it| &mut it.peak_to_mean),
    ("machine.cores_max", "16", whole, |it| &mut it.cores_max),
    ("machine.disk_max", "4tb", capacity, |it| &mut it.disk_gb_max),
    ("machine.memory_per_core", "4gb", capacity, |it| &mut it.memory_gb_per_core),
    ("machine.network_per_second", "1gb", capacity, |it| &mut it.network_gb_per_s),
    ("machine.sync", "1ms", units::milliseconds, |it| &mut it.sync_ms),
    ("machine.restore_per_second", "55mb", capacity, |it| &mut it.restore_gb_per_s),
    ("machine.read_cpu", "15us", units::milliseconds, |it| &mut it.standalone_cpu.read_ms),
    ("machine.write_cpu", "22us", units::milliseconds, |it| &mut it.standalone_cpu.write_ms),
    ("machine.cluster_read_cpu", "43us", units::milliseconds, |it| &mut it.cluster_cpu.read_ms),
    ("machine.cluster_write_cpu", "45us", units::milliseconds, |it| &mut it.cluster_cpu.write_ms),
    ("machine.byzantine_cpu", "60us", units::milliseconds, |it| &mut it.byzantine_cpu_ms),
    ("machine.read_cpu_per_mb", "0.7ms", units::milliseconds, |it| &mut it.standalone_cpu_per_mb.read_ms),
    ("machine.write_cpu_per_mb", "8ms", units::milliseconds, |it| &mut it.standalone_cpu_per_mb.write_ms),
    ("machine.cluster_read_cpu_per_mb", "4.2ms", units::milliseconds, |it| &mut it.cluster_cpu_per_mb.read_ms),
    ("machine.cluster_write_cpu_per_mb", "15ms", units::milliseconds, |it| &mut it.cluster_cpu_per_mb.write_ms),
    ("machine.write_amplification", "3.2", ratio, |it| &mut it.write_amplification),
    ("machine.disk_per_second", "1gb", capacity, |it| &mut it.disk_gb_per_s),
    ("machine.disk_reads_per_second", "80k", whole, |it| &mut it.disk_reads_per_s),
    ("machine.disk_read", "0.5ms", units::milliseconds, |it| &mut it.disk_read_ms),
    ("machine.memory_per_key", "2", units::bytes, |it| &mut it.memory_bytes_per_key),
    ("round_trips.same_zone", "0.2ms", units::milliseconds, |it| &mut it.same_zone_ms),
    ("round_trips.other_zone", "1.5ms", units::milliseconds, |it| &mut it.other_zone_ms),
];

/// The assumed figures.
#[derive(Clone, Debug, Default)]
pub struct Assumptions {
    pub(crate) node: Outages,
    /// The time to restore the disk's data is added.
    pub(crate) disk: Outages,
    pub(crate) zone: Outages,
    pub(crate) region: Outages,
    /// Bad releases and mistakes, against which no topology helps.
    pub(crate) global: Outages,
    pub(crate) zones: f64,
    pub(crate) core_price: f64,
    pub(crate) disk_price: f64,
    pub(crate) backup_price: f64,
    pub(crate) traffic_price: f64,
    pub(crate) peak_to_mean: f64,
    pub(crate) cores_max: f64,
    pub(crate) disk_gb_max: f64,
    pub(crate) memory_gb_per_core: f64,
    /// The duration of a disk sync.
    pub sync_ms: f64,
    pub(crate) restore_gb_per_s: f64,
    pub(crate) network_gb_per_s: f64,
    pub(crate) standalone_cpu: Latency,
    /// A write costs this at each replica.
    pub(crate) cluster_cpu: Latency,
    pub(crate) byzantine_cpu_ms: f64,
    /// What the size of the value adds to `standalone_cpu` and `cluster_cpu`.
    pub(crate) standalone_cpu_per_mb: Latency,
    pub(crate) cluster_cpu_per_mb: Latency,
    /// Bytes written to disk per byte of keys and values.
    pub(crate) write_amplification: f64,
    pub(crate) disk_gb_per_s: f64,
    pub(crate) disk_reads_per_s: f64,
    pub(crate) disk_read_ms: f64,
    /// Bloom filters and checksums, which stay in memory.
    pub(crate) memory_bytes_per_key: f64,
    /// The round trip within a zone.
    pub same_zone_ms: f64,
    /// The round trip between zones of a region.
    pub other_zone_ms: f64,
    pub(crate) geography: Geography,
    /// The replaced values as they were written, by name.
    replaced: BTreeMap<&'static str, String>,
}

/// How often something fails, and for how long on average.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Outages {
    pub(crate) per_year: f64,
    pub(crate) lasts_s: f64,
}

/// An assumption as `--assume` takes it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Assumed {
    pub(crate) name: String,
    pub(crate) value: String,
    /// A round trip that is computed from distances.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) estimated: bool,
}

impl Assumptions {
    /// Returns the built-in figures.
    pub fn standard() -> Self {
        let mut all = Self::default();
        for (_, default, parse, field) in DEFINITIONS {
            *field(&mut all) = parse(default).expect("the defaults are valid");
        }
        all
    }

    /// Fits the CPU figures to measurements. Figures that the user has replaced stay.
    pub(crate) fn calibrate(&mut self, samples: &[CpuSample]) {
        for (name, value) in calibration::fit(samples) {
            if !self.replaced.contains_key(name.as_str()) {
                self.set(&name, &value).expect("a fitted figure is valid");
            }
        }
    }

    /// Whether the CPU figures of reads and writes are all built in.
    pub(crate) fn has_default_cpu(&self) -> bool {
        !self.replaced.keys().any(|name| name.contains("read_cpu") || name.contains("write_cpu"))
    }

    /// Replaces a figure other than a round trip between regions.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let Some(&(name, _, parse, field)) = DEFINITIONS.iter().find(|it| it.0 == name) else {
            let names = Vec::from_iter(DEFINITIONS.iter().map(|it| it.0));
            let hint = match name.starts_with("round_trips") {
                true => {
                    "expected same_zone, other_zone or two regions, as in round_trips.berlin.paris"
                        .into()
                }
                false => suggest(name, &names),
            };
            return Err(format!("'{name}' is not an assumption; {hint}"));
        };
        *field(self) =
            parse(value).map_err(|it| format!("invalid {name} '{value}': expected {it}"))?;
        self.replaced.insert(name, value.replace(' ', ""));
        Ok(())
    }

    /// Replaces the round trip between two regions.
    pub fn set_round_trip(&mut self, a: &str, b: &str, ms: f64) {
        self.geography.set(a, b, ms);
    }

    /// Returns the round trip from a client in one region to the nearest zone of another; infinite if
    /// it is unknown.
    pub fn between_ms(&self, a: &str, b: &str) -> f64 {
        if a == b {
            self.same_zone_ms
        } else {
            self.geography.round_trip_ms(a, b).unwrap_or(f64::INFINITY)
        }
    }

    pub(crate) fn round_trip_ms(&self, a: &Node, b: &Node) -> f64 {
        if a.name == b.name {
            0.0
        } else if a.region == b.region && a.zone != b.zone {
            self.other_zone_ms
        } else {
            self.between_ms(&a.region, &b.region)
        }
    }

    /// Multiplies all failure rates.
    pub(crate) fn with_failures_times(&self, factor: f64) -> Self {
        let mut all = self.clone();
        for outages in
            [&mut all.node, &mut all.disk, &mut all.zone, &mut all.region, &mut all.global]
        {
            outages.per_year *= factor;
        }
        all
    }

    /// Lists every figure, and the round trips between these regions.
    pub(crate) fn list<'a>(&self, regions: impl Iterator<Item = &'a String>) -> Vec<Assumed> {
        let assumed = |name: &str, value: &str| Assumed {
            name: name.into(),
            value: value.into(),
            estimated: false,
        };
        let mut all = Vec::from_iter(
            DEFINITIONS
                .iter()
                .map(|it| assumed(it.0, self.replaced.get(it.0).map_or(it.1, String::as_str))),
        );
        let regions = distinct(regions);
        for (at, a) in regions.iter().enumerate() {
            all.extend(regions[at + 1..].iter().filter_map(|b| {
                let value = format!("{}ms", self.geography.round_trip_ms(a, b)?);
                Some(Assumed {
                    name: format!("round_trips.{a}.{b}"),
                    value,
                    estimated: self.geography.known_ms(a, b).is_none(),
                })
            }));
        }
        all
    }
}

fn price(text: &str) -> Parsed<f64> {
    units::number(text.trim_matches('$'))
}

fn ratio(text: &str) -> Parsed<f64> {
    units::number(text).ok().filter(|it| *it >= 1.0).ok_or_else(|| "a number of at least 1".into())
}

fn whole(text: &str) -> Parsed<f64> {
    ratio(text)
        .ok()
        .filter(|it| it.fract() == 0.0)
        .ok_or_else(|| "a whole number of at least 1".into())
}

fn capacity(text: &str) -> Parsed<f64> {
    Some(units::gigabytes(text)?).filter(|gb| *gb > 0.0).ok_or_else(|| "a size above 0".into())
}
