//! A node's status in the Prometheus text format (version 0.0.4).
//!
//! Names begin with `quorate_` and use base units. Labels have low cardinality: spaces, peers,
//! roles and states, but never shards, keys, clients or commands.

mod byzantine;
mod eventual;
mod locality;
mod residency;
mod verdict;

use quorate_client::survey::Survey;
use quorate_cluster::status::{
    BackupStatus, CertificateStatus, DiskStatus, JournalStatus, LoadStatus, NodeStatus,
    ReplicaState, Role,
};
use quorate_node::Histogram;
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

/// Bounds of histograms: powers of two, from 32 microseconds to 16.8 seconds.
const BOUNDS: std::ops::RangeInclusive<u32> = 5..=24;

/// Renders all metrics.
pub(super) fn text(status: &NodeStatus, survey: Option<&Survey>) -> String {
    let mut out = Metrics(String::with_capacity(16 << 10));
    about(status, &mut out);
    load(&status.load, &mut out);
    out.gauge(
        "paused",
        "1 while clients are paused by CLIENT PAUSE.",
        u8::from(status.pause.is_some()),
    );
    backup(&status.backup, &mut out);
    space_backups(status, &mut out);
    data(status, &mut out);
    shards(status, &mut out);
    eventual::all(status, &mut out);
    locality::all(status, &mut out);
    residency::all(status.residency.as_ref(), &mut out);
    byzantine::all(&status.byzantine, &mut out);
    peers(status, &mut out);
    disk(&status.disk, &status.journal, &mut out);
    certificates(&status.certificates, &mut out);
    out.family("rare_paths_total", "counter", "Times each rare code path was taken.");
    for one in &status.rare_paths {
        out.sample("rare_paths_total", &[("path", &one.path)], one.count);
    }
    out.family("write_losses_total", "counter", "Times that unreadable writes were given up.");
    out.sample("write_losses_total", &[], status.write_losses);
    if let Some(pass) = status.scrub {
        out.gauge("scrub_finished_seconds", "When the last scrub ended.", pass.finished_ms / 1_000);
        out.gauge("scrub_bytes", "Bytes that the last scrub read.", pass.bytes);
        out.gauge("scrub_faults", "Faults that the last scrub found.", pass.faults);
    }
    if let Some(at) = status.shards.iter().filter_map(|shard| shard.compared_ms).min() {
        let help = "The oldest of the last comparisons of this node's strong replicas.";
        out.gauge("strong_compared_seconds", help, at / 1_000);
        let differences: u64 = status.shards.iter().map(|shard| shard.differences).sum();
        out.gauge("strong_differences", "Comparisons in which one of them differed.", differences);
    }
    let stalled = status.disk.stalled_ms as f64 / 1e3;
    out.gauge("disk_stalled_seconds", "The age of the oldest unfinished disk write.", stalled);
    if let Some(survey) = survey {
        verdict::all(survey, &mut out);
    }
    out.0
}

/// The output buffer.
struct Metrics(String);

impl Metrics {
    fn family(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.0, "# HELP quorate_{name} {help}\n# TYPE quorate_{name} {kind}");
    }

    fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let _ = write!(self.0, "quorate_{name}");
        for (at, (label, text)) in labels.iter().enumerate() {
            let open = if at == 0 { '{' } else { ',' };
            let text = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let _ = write!(self.0, "{open}{label}=\"{text}\"");
        }
        let close = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.0, "{close} {value}");
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "gauge", help);
        self.sample(name, &[], value);
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.family(name, "counter", help);
        self.sample(name, &[], value);
    }

    fn histogram(&mut self, name: &str, help: &str, of: &Histogram) {
        self.family(name, "histogram", help);
        let bucket = format!("{name}_bucket");
        for bound in BOUNDS {
            let us = 1 << bound;
            self.sample(&bucket, &[("le", &seconds(us).to_string())], of.below(us));
        }
        self.sample(&bucket, &[("le", "+Inf")], of.count());
        self.sample(&format!("{name}_sum"), &[], seconds(of.sum_us()));
        self.sample(&format!("{name}_count"), &[], of.count());
    }
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

fn about(status: &NodeStatus, out: &mut Metrics) {
    let node = status.node.to_string();
    out.family("info", "gauge", "Always 1; the labels give the version and node id.");
    out.sample("info", &[("version", &status.version), ("node", &node)], 1);
    let started = status.started_ms as f64 / 1e3;
    out.gauge("start_time_seconds", "When the node started, since the Unix epoch.", started);
    let stopping = u8::from(status.stopping);
    out.gauge("stopping", "1 while the node is shutting down.", stopping);
}

fn load(load: &LoadStatus, out: &mut Metrics) {
    out.gauge("clients", "Clients connected.", load.clients);
    out.gauge("blocked_clients", "Clients blocked on a key.", load.blocked_clients);
    out.counter("connections_total", "Connections accepted.", load.connections);
    out.counter("commands_total", "Commands received from clients.", load.commands);
    out.counter("errors_total", "Error replies.", load.errors);
    out.counter("received_bytes_total", "Bytes received from clients.", load.input_bytes);
    out.counter("sent_bytes_total", "Bytes sent to clients.", load.output_bytes);
    out.histogram(
        "command_duration_seconds",
        "Time from reading a command until its reply is ready to send.",
        &load.latency.histogram,
    );
}

fn backup(backup: &BackupStatus, out: &mut Metrics) {
    let times = [
        ("backup_until_seconds", "Time up to which the backup is complete", backup.until_ms),
        ("backup_verified_seconds", "When a backup was last verified", backup.verified_ms),
    ];
    // Omit these without a backup, so that staleness alerts do not fire.
    for (name, help, time) in times.into_iter().filter(|(.., time)| *time > 0) {
        out.gauge(name, &format!("{help}, since the Unix epoch."), time as f64 / 1e3);
    }
}

fn space_backups(status: &NodeStatus, out: &mut Metrics) {
    let name = "space_backup_until_seconds";
    out.family(
        name,
        "gauge",
        "Time of a strict space's last complete backup, since the Unix epoch.",
    );
    for backup in &status.transfers.backups {
        out.sample(name, &[("space", &backup.space)], backup.until_ms / 1_000);
    }
}

fn data(status: &NodeStatus, out: &mut Metrics) {
    out.family("keys", "gauge", "Keys, including expired keys not yet removed.");
    for space in &status.spaces {
        out.sample("keys", &[("space", &space.name)], space.keys);
    }
    out.family("key_bytes", "gauge", "Approximate size of the keys, on disk or in memory.");
    for space in &status.spaces {
        out.sample("key_bytes", &[("space", &space.name)], space.key_bytes);
    }
    out.family("key_bytes_max", "gauge", "Size limit of the space.");
    for space in status.spaces.iter().filter(|space| space.key_bytes_max > 0) {
        out.sample("key_bytes_max", &[("space", &space.name)], space.key_bytes_max);
    }
    let evicted = status.load.evicted_keys;
    out.counter("evicted_keys_total", "Keys evicted from full spaces.", evicted);
    let expired = status.load.expired_keys;
    out.counter("expired_keys_total", "Keys that expired and were removed.", expired);
    let memory = &status.memory;
    out.gauge("memory_data_bytes", "Memory used for data.", memory.data_bytes);
    out.gauge("memory_data_max_bytes", "Memory budget for data.", memory.data_bytes_max);
    out.gauge("unsent_bytes", "Reply bytes not yet sent to clients.", memory.unsent_bytes);
    if let Some(bytes) = memory.process_bytes {
        out.gauge("process_resident_memory_bytes", "Resident memory of the process.", bytes);
    }
}

fn shards(status: &NodeStatus, out: &mut Metrics) {
    let shards = &status.shards;
    out.family("shards", "gauge", "Shards, by this node's role.");
    for role in Role::ALL {
        let count = shards.iter().filter(|shard| shard.role == role).count();
        out.sample("shards", &[("role", role.name())], count);
    }
    out.family("replicas", "gauge", "Replicas on this node, by state.");
    for state in ReplicaState::ALL {
        let count = shards.iter().filter(|shard| shard.state == state).count();
        out.sample("replicas", &[("state", state.name())], count);
    }
    let leaderless = status.leaderless();
    out.gauge("shards_without_leader", "Shards with no known leader.", leaderless);
    let resident = status.memory.resident_shards;
    out.gauge("shards_in_memory", "Shards held entirely in memory.", resident);
    let mut most = BTreeMap::new();
    for lag in shards.iter().flat_map(|shard| &shard.lag) {
        let entries: &mut u64 = most.entry(lag.node).or_default();
        *entries = lag.entries.max(*entries);
    }
    out.family(
        "replica_lag_entries",
        "gauge",
        "The peer's largest lag, in log entries, among the shards that this node leads.",
    );
    for (node, entries) in most {
        out.sample("replica_lag_entries", &[("peer", &node.to_string())], entries);
    }
    let placement = status.cluster.as_ref().and_then(|cluster| cluster.placement.as_ref());
    let stuck: usize = placement.iter().flat_map(|p| &p.stuck).map(|stuck| stuck.copies).sum();
    let help = "Replicas that must leave a node but have no eligible target.";
    out.gauge("stuck_replicas", help, stuck);
    let unflushed = status.journal.unflushed_entries;
    out.gauge("unflushed_entries", "Entries that a restart would replay.", unflushed);
}

fn peers(status: &NodeStatus, out: &mut Metrics) {
    let quorum = u8::from(status.quorum);
    out.gauge("quorum", "1 if the node reaches a majority of the nodes.", quorum);
    out.family("peer_up", "gauge", "1 while the link to the peer is up.");
    for peer in &status.peers {
        out.sample("peer_up", &[("peer", &peer.node.to_string())], u8::from(peer.up));
    }
    out.family("peer_links_total", "counter", "Links established with the peer.");
    for peer in &status.peers {
        if let Some(links) = peer.links {
            out.sample("peer_links_total", &[("peer", &peer.node.to_string())], links);
        }
    }
    out.family(
        "peer_round_trip_seconds",
        "gauge",
        "Latest worker-to-worker round-trip time to the peer.",
    );
    for peer in &status.peers {
        if let Some(us) = peer.round_trip_us {
            let node = peer.node.to_string();
            out.sample("peer_round_trip_seconds", &[("peer", &node)], seconds(us));
        }
    }
}

fn certificates(certificates: &[CertificateStatus], out: &mut Metrics) {
    out.family(
        "certificate_valid_until_seconds",
        "gauge",
        "Expiry time of an operator-supplied certificate, since the Unix epoch.",
    );
    for one in certificates {
        let until = one.valid_until_ms as f64 / 1e3;
        out.sample("certificate_valid_until_seconds", &[("shown_to", &one.shown_to)], until);
    }
}

fn disk(disk: &DiskStatus, journal: &JournalStatus, out: &mut Metrics) {
    out.gauge(
        "disk_full",
        "1 while writes are refused because the disk is full.",
        u8::from(disk.full),
    );
    let throttled = u8::from(disk.throttled);
    out.gauge("writes_throttled", "1 while writes wait for flushes to catch up.", throttled);
    let pending = disk.flush_pending_bytes;
    out.gauge("flush_pending_bytes", "Bytes of changes waiting to be flushed.", pending);
    out.gauge("journal_in_flight_bytes", "Bytes queued for the journal.", journal.bytes_in_flight);
    if let Some(bytes) = disk.free_bytes {
        out.gauge("disk_free_bytes", "Free space on the data directory's disk.", bytes);
    }
    if let Some(bytes) = journal.bytes {
        out.gauge("journal_bytes", "Bytes of the journal in use.", bytes);
    }
    if let Some(appended) = journal.appended_bytes {
        out.counter("journal_appended_bytes_total", "Bytes of entries appended.", appended);
    }
    if let Some(latency) = &journal.sync_latency {
        out.histogram(
            "journal_sync_duration_seconds",
            "Duration of a journal append, including its sync.",
            &latency.histogram,
        );
    }
}
