//! The machines that a load needs, and what they cost.

use crate::assumptions::Assumptions;
use crate::cluster::{Consistency, Counts};
use crate::failures::Domain;
use crate::layouts::Layout;
use crate::needs::Needs;
use crate::units::GB;
use crate::words::{HOUR_S, YEAR_S};
use serde::Serialize;

/// The bytes of a request besides its value: the key, framing and packet headers.
const OVERHEAD_BYTES: f64 = 100.0;

/// What a stored pair has besides its value.
const KEY_BYTES: f64 = 50.0;

const CORES_MIN: f64 = 2.0;

/// How long the advised `backup follow` keeps every write.
const BACKUP_KEPT_S: f64 = 7.0 * 24.0 * HOUR_S;

/// A byzantine space lives in memory, and may take this share of it.
const BYZANTINE_MEMORY_SHARE: f64 = 0.25;

/// What a byzantine key adds to the size of its space, and what its checksums take besides.
const BYZANTINE_KEY_BYTES: f64 = 48.0;
const BYZANTINE_CHECKSUM_BYTES: f64 = 170.0;

/// Returns what counts against the `max-size` of a byzantine space.
pub(crate) fn byzantine_size_gb(needs: &Needs) -> f64 {
    needs.data_gb * (1.0 + BYZANTINE_KEY_BYTES / (needs.value_bytes + KEY_BYTES))
}

/// What the spaces ask of one machine. Rates are per second.
struct Demand {
    /// Busy cores.
    busy: f64,
    /// The part that one thread must do.
    serial: f64,
    data_gb: f64,
    memory_gb: f64,
    network_gb: f64,
    written_gb: f64,
    all_reads: f64,
    read_gb: f64,
}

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
    pub(crate) peak: Usage,
}

/// What one machine does at the peak.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Usage {
    pub(crate) busy_cores: f64,
    pub(crate) disk_write_gb_per_s: f64,
    pub(crate) disk_reads_per_s: f64,
    pub(crate) network_gb_per_s: f64,
}

/// Returns the share of evenly spread reads that miss the memory of a machine with these cores.
pub(crate) fn cold_share(data_gb: f64, cores: f64, assumptions: &Assumptions) -> f64 {
    (1.0 - cores.max(CORES_MIN) * assumptions.memory_gb_per_core / 2.0 / data_gb).max(0.0)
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
    /// Sizes each region's machines for the peak, while a node, or what must be survived, is down.
    pub(crate) fn machines(&self) -> Vec<Machines> {
        self.nodes.iter().map(|(region, nodes)| self.machines_in(region, *nodes)).collect()
    }

    fn demand_in(&self, region: &str, nodes: usize) -> Demand {
        let it = self.assumptions;
        let (cpu, per_mb) = match self.nodes.values().sum::<usize>() {
            1 => (it.standalone_cpu, it.standalone_cpu_per_mb),
            _ => (it.cluster_cpu, it.cluster_cpu_per_mb),
        };
        let (mut busy, mut data_gb, mut memory_gb, mut serial) = (0.0, 0.0, 0.0, 0.0_f64);
        let (mut network_gb, mut written_gb, mut all_reads, mut read_gb) = (0.0, 0.0, 0.0, 0.0);
        for (needs, layout) in &self.spaces {
            let request_gb = (needs.value_bytes + OVERHEAD_BYTES) / GB;
            let (pair_gb, value_mb) =
                ((needs.value_bytes + KEY_BYTES) / GB, needs.value_bytes * 1_024.0 / GB);
            let (read_ms, write_ms) = (per_mb.read_ms * value_mb, per_mb.write_ms * value_mb);
            let Some(replicas) = layout.replicas.get(region) else { continue };
            if layout.settings.consistency == Consistency::Byzantine {
                // It has no shards: one thread of every replica executes every request.
                let own = (needs.reads + needs.writes) * it.byzantine_cpu_ms / 1e3;
                busy += (needs.reads * read_ms + needs.writes * write_ms) / 1e3;
                written_gb += needs.writes * request_gb;
                serial = serial.max(own);
                busy += own;
                network_gb += (needs.reads + needs.writes) * request_gb;
                data_gb += needs.data_gb;
                memory_gb += byzantine_size_gb(needs) / BYZANTINE_MEMORY_SHARE
                    + needs.data_gb / pair_gb * BYZANTINE_CHECKSUM_BYTES / GB;
                continue;
            }
            // Each replica is in its own zone, so a fourth node in three zones adds no capacity.
            let share = 1.0 / (nodes / replicas).max(1) as f64;
            let serving = match (&layout.settings.leaders, layout.settings.stale_ms) {
                (Some(_), None) => nodes,
                _ => nodes * needs.users.len().min(layout.replicas.len()),
            };
            let down = match needs.survive {
                Some(Domain::Region) if serving > nodes => nodes,
                Some(Domain::Zone | Domain::Region) => nodes.div_ceil(it.zones as usize),
                _ => 1,
            };
            let (reads, writes) =
                (needs.reads / (serving - down).max(1) as f64, needs.writes * share);
            busy += (writes * (cpu.write_ms + write_ms) + reads * (cpu.read_ms + read_ms)) / 1e3;
            written_gb += writes * request_gb;
            (all_reads, read_gb) = (all_reads + reads, read_gb + reads * pair_gb);
            // This must fit in the half of the memory that is not for data.
            memory_gb += 2.0 * needs.data_gb * share / pair_gb * it.memory_bytes_per_key / GB;
            data_gb += needs.data_gb * share;
            network_gb += (writes + reads) * request_gb;
        }
        Demand { busy, serial, data_gb, memory_gb, network_gb, written_gb, all_reads, read_gb }
    }

    fn machines_in(&self, region: &str, nodes: usize) -> Machines {
        let it = self.assumptions;
        let Demand { busy, serial, data_gb, memory_gb, network_gb, written_gb, all_reads, read_gb } =
            self.demand_in(region, nodes);
        // Half of the cores run workers, and compaction needs as much free space as there is data.
        let (wanted_cores, disk_gb) =
            (f64::max(2.0 * busy, memory_gb / it.memory_gb_per_core), 2.0 * data_gb);
        let disk_write_gb_per_s = written_gb * it.write_amplification;
        let disk_limits = |cores| {
            let cold = cold_share(data_gb, cores, it);
            [
                it.disk_reads_per_s / (cold * all_reads),
                it.disk_gb_per_s / (disk_write_gb_per_s + cold * read_gb),
            ]
        };
        // More cores bring more memory, which relieves the disk.
        let mut cores = CORES_MIN;
        while cores < wanted_cores
            || cores < it.cores_max && disk_limits(cores).iter().any(|it| *it < 1.0)
        {
            cores *= 2.0;
        }
        let cores = cores.min(it.cores_max.max(wanted_cores.ceil()));
        // Growing data gets colder: at a factor f, f - cached of today's reads go to disk.
        let cached = it.cores_max * it.memory_gb_per_core / 2.0 / data_gb.max(1e-9);
        let bandwidth = f64::min(
            it.disk_gb_per_s / disk_write_gb_per_s,
            (it.disk_gb_per_s + cached * read_gb) / (disk_write_gb_per_s + read_gb),
        );
        let limits = [
            (it.cores_max / (2.0 * busy), "CPU"),
            (it.cores_max * it.memory_gb_per_core / memory_gb, "memory"),
            (it.disk_gb_max / disk_gb, "disk"),
            (it.network_gb_per_s / network_gb, "network"),
            (1.0 / serial, "speed of a core"),
            (it.disk_reads_per_s / all_reads + cached, "disk reads"),
            (bandwidth, "disk bandwidth"),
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
            peak: Usage {
                busy_cores: busy,
                disk_write_gb_per_s,
                disk_reads_per_s: all_reads * cold_share(data_gb, cores, it),
                network_gb_per_s: network_gb,
            },
        }
    }

    pub(crate) fn cost(&self) -> Cost {
        let (it, all) = (self.assumptions, self.machines());
        let sum =
            |of: fn(&Machines) -> f64| all.iter().map(|it| it.nodes as f64 * of(it)).sum::<f64>();
        let (machines, disks) =
            (sum(|it| it.cores) * it.core_price, sum(|it| it.disk_gb) * it.disk_price);
        let (mut traffic_gb, mut backup_gb) = (0.0, 0.0);
        for (needs, layout) in &self.spaces {
            let log_gb_per_s = match layout.settings.consistency {
                Consistency::Byzantine => 0.0,
                _ => needs.writes / it.peak_to_mean * (needs.value_bytes + KEY_BYTES) / GB,
            };
            // The bucket is in another region.
            traffic_gb += self.traffic_gb(needs, layout) + log_gb_per_s * YEAR_S / 12.0;
            backup_gb += 2.0 * needs.data_gb + log_gb_per_s * BACKUP_KEPT_S;
        }
        let (traffic, backup) = (traffic_gb * it.traffic_price, backup_gb * it.backup_price);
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
