//! The metrics of the byzantine spaces that a node hosts.

use super::Metrics;
use quorate_cluster::status::{ByzantineReplica, ByzantineStatus};

type Gauge = (&'static str, &'static str, fn(&ByzantineStatus) -> u64);

const GAUGES: [Gauge; 6] = [
    ("byzantine_available", "1 if the space answers this node.", |it| it.available.into()),
    ("byzantine_block_index", "The last executed block.", |it| it.index),
    ("byzantine_charter_version", "The version of the charter in use.", |it| it.version),
    ("byzantine_keys", "Keys in the space.", |it| it.keys),
    ("byzantine_size_bytes", "The size of the space.", |it| it.bytes),
    ("byzantine_max_size_bytes", "The size limit in its charter.", |it| it.bytes_max),
];

pub(super) fn all(spaces: &[ByzantineStatus], out: &mut Metrics) {
    let hosted = || spaces.iter().filter(|space| !space.member.is_empty());
    for (name, help, value) in GAUGES {
        out.family(name, "gauge", help);
        hosted().for_each(|space| out.sample(name, &[("space", &space.name)], value(space)));
    }
    let replicas = || hosted().flat_map(|space| space.replicas.iter().map(|it| (&*space.name, it)));
    let name = "byzantine_replica_state";
    out.family(name, "gauge", "1 for the state in which this node sees a replica.");
    for (space, replica) in replicas() {
        for state in ByzantineReplica::STATES {
            let labels = [("space", space), ("replica", &replica.name), ("state", state)];
            out.sample(name, &labels, u8::from(replica.state == state));
        }
    }
    let name = "byzantine_replica_faults_total";
    out.family(name, "counter", "Wrong answers and invalid messages from a replica.");
    for (space, replica) in replicas() {
        out.sample(name, &[("space", space), ("replica", &replica.name)], replica.faults);
    }
}
