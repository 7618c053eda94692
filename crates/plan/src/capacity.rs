//! The machines that a load needs, and what they cost.

use crate::assumptions::Assumptions;
use crate::cluster::{Consistency, Counts};
use crate::layouts::Layout;
use crate::needs::Needs;
use crate::units::GB;
use crate::words::YEAR_S;
use serde::Serialize;

/// The bytes of a request besides its value: the key, framing and packet headers.
const OVERHEAD_BYTES: f64 = 100.0;

/// A byzantine space lives in memory, and may take this share of it.
const BYZANTINE_MEMORY_SHARE: f64 = 0.25;

/// The machines of one region, which are alike.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Machines {
    pub(crate) region: String,
    pub(crate) nodes: usize,
    pub(crate) cores: f64,
    pub(crate) memory_gb: f64,
    pub(crate) disk_gb: f64,
    /// The factor by which requests and data can grow on the largest machine.
    pub(crate) headroom: f64,
    /// What limits that.
    pub(crate) bottleneck: &'static str,
}

/// Dollars per month.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Cost {
    pub(crate) machines: f64,
    pub(crate) disks: f64,
    pub(crate) traffic: f64,
    pub(crate) backup: f64,
    pub(crate) total: f64,
}

/// Spaces on a number of nodes.
pub(crate) struct Load<'a> {
    pub(crate) nodes: &'a Counts,
    pub(crate) spaces: Vec<(&'a Needs, &'a Layout)>,
    pub(crate) assumptions: &'a Assumptions,
}

impl Machines {
    pub(crate) fn fit(&self) -> bool {
        self.headroom >= 1.0
    }
}

impl Load<'_> {
    /// Sizes each region's machines for the peak, while one node is down.
    pub(crate) fn machines(&self) -> Vec<Machines> {
        self.nodes.iter().map(|(region, nodes)| self.machines_in(region, *nodes)).collect()
    }

    fn machines_in(&self, region: &str, nodes: usize) -> Machines {
        let it = self.assumptions;
        let cpu = if self.nodes.values().sum::<usize>() == 1 {
            it.standalone_cpu
        } else {
            it.cluster_cpu
        };
        let (mut busy, mut data_gb, mut memory_gb, mut serial) = (0.0, 0.0, 0.0, 0.0_f64);
        let mut network_gb = 0.0;
        for (needs, layout) in &self.spaces {
            let request_gb = (needs.value_bytes + OVERHEAD_BYTES) / GB;
            let Some(replicas) = layout.replicas.get(region) else { continue };
            if layout.settings.consistency == Consistency::Byzantine {
                // It has no shards: one thread of every replica executes every request.
                let own = (needs.reads + needs.writes) * it.byzantine_cpu_ms / 1e3;
                serial = serial.max(own);
                busy += own;
                network_gb += (needs.reads + needs.writes) * request_gb;
                data_gb += needs.data_gb;
                memory_gb += needs.data_gb / BYZANTINE_MEMORY_SHARE;
                continue;
            }
            // Each replica is in its own zone, so a fourth node in three zones adds no capacity.
            let share = 1.0 / (nodes / replicas).max(1) as f64;
            let serving = match (&layout.settings.leaders, layout.settings.stale_ms) {
                (Some(_), None) => nodes,
                _ => nodes * needs.users.len().min(layout.replicas.len()),
            };
            let reads = needs.reads / (serving - 1).max(1) as f64;
            busy += (needs.writes * share * cpu.write_ms + reads * cpu.read_ms) / 1e3;
            data_gb += needs.data_gb * share;
            network_gb += (needs.writes * share + reads) * request_gb;
        }
        // Half of the cores run workers, and compaction needs as much free space as there is data.
        let (wanted_cores, disk_gb) =
            (f64::max(2.0 * busy, memory_gb / it.memory_gb_per_core), 2.0 * data_gb);
        let cores =
            wanted_cores.max(2.0).log2().ceil().exp2().min(it.cores_max.max(wanted_cores.ceil()));
        let limits = [
            (it.cores_max / (2.0 * busy), "CPU"),
            (it.cores_max * it.memory_gb_per_core / memory_gb, "memory"),
            (it.disk_gb_max / disk_gb, "disk"),
            (it.network_gb_per_s / network_gb, "network"),
            (1.0 / serial, "speed of a core"),
        ];
        let (headroom, bottleneck) =
            limits.into_iter().fold(limits[0], |a, b| if b.0 < a.0 { b } else { a });
        Machines {
            region: region.into(),
            nodes,
            cores,
            memory_gb: cores * it.memory_gb_per_core,
            disk_gb: ((disk_gb / 10.0).ceil() * 10.0).max(20.0),
            headroom,
            bottleneck,
        }
    }

    pub(crate) fn cost(&self) -> Cost {
        let (it, all) = (self.assumptions, self.machines());
        let sum =
            |of: fn(&Machines) -> f64| all.iter().map(|it| it.nodes as f64 * of(it)).sum::<f64>();
        let (machines, disks) =
            (sum(|it| it.cores) * it.core_price, sum(|it| it.disk_gb) * it.disk_price);
        let traffic =
            self.spaces.iter().map(|(needs, layout)| self.traffic_gb(needs, layout)).sum::<f64>()
                * it.traffic_price;
        let backup =
            self.spaces.iter().map(|(needs, _)| 2.0 * needs.data_gb).sum::<f64>() * it.backup_price;
        Cost { machines, disks, traffic, backup, total: machines + disks + traffic + backup }
    }

    /// Estimates the monthly traffic between zones and regions.
    fn traffic_gb(&self, needs: &Needs, Layout { replicas, settings }: &Layout) -> f64 {
        let others = replicas.values().sum::<usize>() as f64 - 1.0;
        let forwarded = match &settings.leaders {
            Some(region) => {
                needs.users.iter().filter(|it| *it != region).count() as f64
                    / needs.users.len() as f64
            }
            None => others / (others + 1.0),
        };
        let (per_read, per_write) = match settings.consistency {
            Consistency::Strong if settings.stale_ms.is_some() => (0.0, others + forwarded),
            Consistency::Strong => (forwarded, others + forwarded),
            Consistency::Eventual => (0.0, others),
            Consistency::Byzantine => (2.0 * others, 2.0 * others),
        };
        let messages =
            (needs.reads * per_read + needs.writes * per_write) / self.assumptions.peak_to_mean;
        messages * (needs.value_bytes + OVERHEAD_BYTES) * YEAR_S / 12.0 / GB
    }
}
