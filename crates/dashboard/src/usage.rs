//! The keys, memory, disk and clients of a node that has no peers.

use crate::scene::Scene;
use quorate_client::terminal::bytes;
use quorate_cluster::status::NodeStatus;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(crate) struct Figure {
    name: &'static str,
    value: String,
    note: String,
}

pub(crate) fn figures(scene: &Scene) -> Vec<Figure> {
    let Some(NodeStatus { spaces, load, memory, journal, disk, .. }) =
        scene.status(scene.from).filter(|_| scene.survey.nodes.len() == 1)
    else {
        return Vec::new();
    };
    let size = |known: Option<u64>| known.map_or("unknown".into(), bytes);
    let (keys, stored) =
        spaces.iter().fold((0, 0), |sum, it| (sum.0 + it.keys, sum.1 + it.key_bytes));
    let limited = spaces.iter().filter(|it| it.key_bytes_max > 0);
    let limit =
        match limited.fold((0, 0), |sum, it| (sum.0 + it.key_bytes, sum.1 + it.key_bytes_max)) {
            (_, 0) => String::new(),
            (used, limit) => format!("; {} of a {} limit", bytes(used), bytes(limit)),
        };
    let all = [
        (
            "Keys",
            keys.to_string(),
            format!("{} expired, {} evicted{limit}", load.expired_keys, load.evicted_keys),
        ),
        (
            "Memory",
            bytes(memory.data_bytes),
            format!("of {}; process {}", bytes(memory.data_bytes_max), size(memory.process_bytes)),
        ),
        (
            "Disk free",
            size(disk.free_bytes),
            format!("data {}, journal {}", bytes(stored), size(journal.bytes)),
        ),
        ("Clients", load.clients.to_string(), format!("{} blocked", load.blocked_clients)),
    ];
    all.map(|(name, value, note)| Figure { name, value, note }).into()
}
