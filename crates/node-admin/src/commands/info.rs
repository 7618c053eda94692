//! INFO: Redis' sections, as far as they apply, and one of our own.

use crate::commands::REDIS_VERSION;
use crate::commands::ask::ask;
use crate::commands::config::{default_size, maxmemory};
use crate::commands::redis_sync::last_save_s;
use crate::layers::WorkerState;
use quorate_base::text::{printable, printable_field};
use quorate_cluster::config::Durability;
use quorate_cluster::definitions::MAIN_PORT_MODE;
use quorate_cluster::ports::Port;
use quorate_cluster::stats::{Rates, Stats};
use quorate_cluster::status::{Fallback, RuntimeFacts, StaleReadsStatus};
use quorate_data::database::DATABASES;
use quorate_data::parse::is_word;
use quorate_node_context::context::Context;
use quorate_node_session::conn::Conn;
use quorate_protocol::calls::CallCounts;
use quorate_protocol::message::{InfoNumbers, Question};
use std::fmt::Write as _;

type Section = fn(&WorkerState, &Facts<'_>, &mut String);

/// The figures collected from all workers and the runtime.
pub struct Facts<'a> {
    stats: &'a Stats,
    rates: &'a Rates,
    calls: &'a CallCounts,
    runtime: &'a RuntimeFacts,
    port: Port,
}

/// Every section in order, and whether `default` includes it.
pub const SECTIONS: &[(&str, bool, Section)] = &[
    ("Server", true, server),
    ("Clients", true, clients),
    ("Memory", true, memory),
    ("Persistence", true, persistence),
    ("Stats", true, stats),
    ("Replication", true, replication),
    ("CPU", true, cpu),
    ("Modules", true, |_, _, _| {}),
    ("Commandstats", false, command_stats),
    ("Errorstats", true, error_stats),
    ("Latencystats", false, latency_stats),
    ("Cluster", true, |w, facts, out| {
        line(out, "cluster_enabled", u8::from(is_cluster(&w.cx, facts.port)));
    }),
    ("Keyspace", true, keyspace),
    ("Quorate", true, quorate),
];

pub(crate) fn info_command(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    if conn.port == Port::Sentinel {
        return crate::commands::sentinel::info(worker, conn);
    }
    let sections = args[1..].iter().map(|section| section.to_vec()).collect();
    let has_calls =
        |it: &&[u8]| ["commandstats", "all", "everything"].iter().any(|name| is_word(it, name));
    if args[1..].iter().any(has_calls) {
        crate::forwarded_calls::collect(worker, conn, Question::Info(sections));
    } else {
        ask(worker, conn, &Question::Info(sections));
    }
}

fn line(out: &mut String, name: &str, value: impl std::fmt::Display) {
    let _ = write!(out, "{name}:{}\r\n", printable(&value.to_string()));
}

/// Escapes user text for a line of the form `name:key=value,key=value`.
fn field(text: &[u8]) -> String {
    printable_field(&String::from_utf8_lossy(text), &[',', '='])
}

/// The text of INFO for these sections, with the numbers of all workers.
pub(crate) fn info(
    worker: &WorkerState,
    port: Port,
    wanted: &[Vec<u8>],
    numbers: &InfoNumbers,
    runtime: &RuntimeFacts,
) -> String {
    let InfoNumbers { stats, rates, calls } = numbers;
    let facts = Facts { stats, rates, calls, runtime, port };
    let any = |words: &[&str]| wanted.iter().any(|w| words.iter().any(|word| is_word(w, word)));
    let everything = any(&["all", "everything"]);
    let default = wanted.is_empty() || any(&["default"]);
    let mut out = String::new();
    for (title, by_default, section) in SECTIONS {
        if everything || default && *by_default || any(&[title]) {
            if !out.is_empty() {
                out.push_str("\r\n");
            }
            let _ = write!(out, "# {title}\r\n");
            section(worker, &facts, &mut out);
        }
    }
    out
}

pub(crate) fn uptime_seconds(cx: &Context) -> u64 {
    (cx.turn.now.mono - cx.metrics.started.mono) / 1000
}

pub(crate) fn redis_mode(cx: &Context, port: Port) -> &'static str {
    match port {
        Port::Sentinel => "sentinel",
        _ if is_cluster(cx, port) => "cluster",
        _ => "standalone",
    }
}

/// Whether the clients of a port see a Redis Cluster.
pub(crate) fn is_cluster(cx: &Context, port: Port) -> bool {
    let (own, map) = (&cx.functions.known.definitions, cx.topology.cluster_map());
    let is_chosen = || {
        let all = map.map_or_else(|| own.clone(), |map| map.founding_definitions(own));
        all.settings.get(MAIN_PORT_MODE.as_bytes()).map(|mode| mode == b"cluster")
    };
    port == Port::Cluster || port == Port::Main && is_chosen().unwrap_or(cx.topology.in_cluster())
}

/// Returns the durability of the default space.
pub(crate) fn default_durability(worker: &WorkerState) -> Durability {
    let spaces = worker.replicas.shards.db.map().spaces();
    let default = spaces.iter().find(|s| s.prefix.is_empty());
    default.map_or(Durability::Sync, |s| worker.cx.config.spaces[s.id as usize].durability)
}

fn server(worker: &WorkerState, facts: &Facts<'_>, out: &mut String) {
    let about = &worker.cx.config.about;
    let uptime = uptime_seconds(&worker.cx);
    line(out, "redis_version", REDIS_VERSION);
    line(out, "quorate_version", &about.version);
    line(out, "redis_git_sha1", "00000000");
    line(out, "redis_git_dirty", 0);
    line(out, "redis_build_id", "0");
    line(out, "redis_mode", redis_mode(&worker.cx, facts.port));
    line(out, "os", &about.os);
    line(out, "arch_bits", 64);
    line(out, "process_id", about.pid);
    line(out, "process_supervised", "no");
    line(out, "run_id", &about.run_id);
    line(out, "tcp_port", about.ports.number(facts.port).unwrap_or(about.port));
    line(out, "quorate_port", format!("{:?}", facts.port).to_lowercase());
    line(out, "server_time_usec", worker.cx.turn.now.wall_us);
    line(out, "uptime_in_seconds", uptime);
    line(out, "uptime_in_days", uptime / 86_400);
    line(out, "hz", 10);
    line(out, "configured_hz", 10);
    line(out, "lru_clock", (worker.cx.turn.now.wall / 1000) & 0xff_ffff);
    line(out, "config_file", &about.config_file);
    line(out, "io_threads_active", u8::from(worker.cx.config.workers > 1));
}

fn clients(worker: &WorkerState, facts: &Facts<'_>, out: &mut String) {
    let stats = facts.stats;
    line(out, "connected_clients", stats.now.clients);
    line(out, "cluster_connections", 0);
    line(out, "maxclients", worker.cx.config.about.clients_max);
    line(out, "blocked_clients", stats.blocked);
    line(out, "tracking_clients", stats.now.tracking.0);
    line(out, "pubsub_clients", stats.now.subscribers);
    line(out, "watching_clients", stats.now.watching);
    line(out, "clients_in_timeout_table", 0);
}

fn memory(worker: &WorkerState, facts: &Facts<'_>, out: &mut String) {
    let stats = facts.stats;
    let (used, max) = (stats.now.memory_bytes, maxmemory(worker));
    line(out, "used_memory", used);
    line(out, "used_memory_human", human(used));
    // Unknown inside a transaction, which cannot wait for it.
    let resident = facts.runtime.process_bytes.unwrap_or(used);
    line(out, "used_memory_rss", resident);
    line(out, "used_memory_rss_human", human(resident));
    line(out, "used_memory_peak", stats.memory_peak_bytes);
    line(out, "used_memory_peak_human", human(stats.memory_peak_bytes));
    line(out, "used_memory_peak_perc", percent(used, stats.memory_peak_bytes));
    line(out, "used_memory_dataset", used);
    line(out, "used_memory_dataset_perc", percent(used, used));
    let machine = facts.runtime.machine_bytes.unwrap_or(0);
    line(out, "total_system_memory", machine);
    line(out, "total_system_memory_human", human(machine));
    let scripts = stats.now.script_bytes;
    line(out, "used_memory_lua", scripts);
    line(out, "used_memory_lua_human", human(scripts));
    line(out, "used_memory_scripts", scripts);
    line(out, "used_memory_scripts_human", human(scripts));
    line(out, "maxmemory", max);
    line(out, "maxmemory_human", human(max));
    line(out, "maxmemory_policy", default_size(worker).eviction.name());
    // The allocator has no such figure, and a ratio to the data size would raise false alarms.
    line(out, "mem_fragmentation_ratio", "1.00");
    line(out, "mem_fragmentation_bytes", 0);
    line(out, "mem_clients_normal", stats.now.unsent_bytes);
    line(out, "mem_allocator", "mimalloc");
    line(out, "number_of_cached_scripts", worker.executor.scripts.count());
}

/// Reports the journal as an append-only file.
fn persistence(worker: &WorkerState, facts: &Facts<'_>, out: &mut String) {
    let stats = facts.stats;
    let full = if worker.cx.disk.is_full { "err" } else { "ok" };
    let save = worker.cx.redis_sync.save();
    let seconds = |seconds: Option<u64>| seconds.map_or(-1, |seconds| seconds as i64);
    let now_s = worker.cx.turn.now.wall / 1000;
    line(out, "loading", u8::from(worker.cx.redis_sync.is_loading()));
    line(out, "async_loading", 0);
    line(out, "rdb_changes_since_last_save", stats.now.changes_unflushed);
    line(out, "rdb_bgsave_in_progress", u8::from(save.begun_s.is_some()));
    line(out, "rdb_last_save_time", last_save_s(&worker.cx));
    line(out, "rdb_last_bgsave_status", if save.has_failed { "err" } else { "ok" });
    line(out, "rdb_last_bgsave_time_sec", seconds(save.took_s));
    let begun_s = save.begun_s.map(|begun_s| now_s.saturating_sub(begun_s));
    line(out, "rdb_current_bgsave_time_sec", seconds(begun_s));
    line(out, "aof_enabled", 1);
    line(out, "aof_rewrite_in_progress", 0);
    line(out, "aof_rewrite_scheduled", 0);
    line(out, "aof_last_rewrite_time_sec", -1);
    line(out, "aof_current_rewrite_time_sec", -1);
    line(out, "aof_last_bgrewrite_status", "ok");
    line(out, "aof_last_write_status", full);
    line(out, "aof_pending_bio_fsync", stats.now.frames_in_flight);
}

fn stats(worker: &WorkerState, facts: &Facts<'_>, out: &mut String) {
    let stats = facts.stats;
    let [channels, patterns, sharded] = worker.sessions.notifications.pubsub.sizes();
    line(out, "total_connections_received", stats.connections);
    line(out, "total_commands_processed", stats.commands);
    line(out, "instantaneous_ops_per_sec", facts.rates.commands.round());
    line(out, "total_net_input_bytes", stats.input_bytes);
    line(out, "total_net_output_bytes", stats.output_bytes);
    let kib = |bytes: f64| format!("{:.2}", bytes / 1024.0);
    line(out, "instantaneous_input_kbps", kib(facts.rates.input_bytes));
    line(out, "instantaneous_output_kbps", kib(facts.rates.output_bytes));
    line(out, "rejected_connections", facts.runtime.refused_clients);
    line(out, "sync_full", 0);
    line(out, "sync_partial_ok", 0);
    line(out, "sync_partial_err", 0);
    line(out, "expired_keys", stats.expired);
    line(out, "evicted_keys", stats.evicted);
    line(out, "evicted_clients", 0);
    line(out, "keyspace_hits", stats.keys_found);
    line(out, "keyspace_misses", stats.keys_missed);
    line(out, "pubsub_channels", channels);
    line(out, "pubsub_patterns", patterns);
    line(out, "pubsubshard_channels", sharded);
    line(out, "latest_fork_usec", 0);
    line(out, "total_forks", 0);
    line(out, "tracking_total_keys", stats.now.tracking.1);
    line(out, "total_error_replies", stats.errors);
    let stale = StaleReadsStatus::new(&stats.stale_reads, None);
    line(out, "stale_reads_local", stale.local);
    line(out, "stale_reads_nearer", stale.nearer);
    line(out, "stale_reads_leader", stale.leader);
    for &reason in Fallback::ALL {
        line(out, &format!("stale_reads_leader_{}", reason.name()), stale.count(reason));
    }
    line(out, "tracking_total_items", stats.now.tracking_items);
    line(out, "tracking_total_prefixes", worker.sessions.notifications.tracking.prefixes());
}

fn replication(worker: &WorkerState, _: &Facts<'_>, out: &mut String) {
    let source = worker.cx.redis_sync.source();
    line(out, "role", if source.is_some() { "slave" } else { "master" });
    if let Some(source) = source {
        let heard_s = (worker.cx.turn.now.wall / 1000).saturating_sub(source.heard_s);
        line(out, "master_host", &source.host);
        line(out, "master_port", source.port);
        let is_up = source.is_up && !worker.cx.redis_sync.is_loading();
        line(out, "master_link_status", if is_up { "up" } else { "down" });
        line(out, "master_last_io_seconds_ago", if source.is_up { heard_s as i64 } else { -1 });
        line(out, "master_sync_in_progress", u8::from(source.is_syncing));
        line(out, "slave_read_repl_offset", source.offset);
        line(out, "slave_repl_offset", source.offset);
        // Sentinel must neither promote this node nor send its clients here.
        line(out, "slave_priority", 0);
        line(out, "slave_read_only", 1);
        line(out, "replica_announced", 0);
        line(out, "quorate_left_out", source.left_out);
        if let (Some(server), Some(map)) =
            (&worker.cx.redis_sync.authority().server, worker.cx.topology.cluster_map())
        {
            let member = map.nodes.get(&server.node);
            line(out, "quorate_followed_by", member.map_or("", |member| &member.name));
        }
    }
    line(out, "connected_slaves", 0);
    line(out, "master_failover_state", "no-failover");
    let id = source.map_or(&worker.cx.config.about.run_id, |source| &source.id);
    line(out, "master_replid", id);
    line(out, "master_replid2", "0".repeat(40));
    line(out, "master_repl_offset", source.map_or(0, |source| source.offset));
    line(out, "second_repl_offset", -1);
    line(out, "repl_backlog_active", 0);
    line(out, "repl_backlog_size", 0);
    line(out, "repl_backlog_first_byte_offset", 0);
    line(out, "repl_backlog_histlen", 0);
    let Some(source) = source else { return };
    line(out, "quorate_incomplete", printable_field(&source.incomplete, &[',', '=']));
    for (number, primary) in source.primaries.iter().enumerate() {
        let address = printable_field(&primary.address, &[',', '=']);
        let link = if primary.is_up { "up" } else { "down" };
        let value = format!("address={address},link={link},offset={}", primary.offset);
        line(out, &format!("quorate_primary{number}"), value);
    }
}

fn cpu(_: &WorkerState, facts: &Facts<'_>, out: &mut String) {
    let (own, system) = facts.runtime.cpu_us;
    let seconds = |us: u64| format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    line(out, "used_cpu_sys", seconds(system));
    line(out, "used_cpu_user", seconds(own));
}

fn command_stats(_: &WorkerState, facts: &Facts<'_>, out: &mut String) {
    for calls in facts.calls.commands.iter().filter(|it| it.calls + it.rejected > 0) {
        // The times also cover the calls that this node has executed for others.
        let each = calls.took.sum_us() as f64 / calls.took.count().max(1) as f64;
        let us = (each * calls.calls as f64).round();
        let _ = write!(
            out,
            "cmdstat_{}:calls={},usec={us},usec_per_call={each:.2},rejected_calls={},\
             failed_calls={}\r\n",
            calls.full_name(),
            calls.calls,
            calls.rejected,
            calls.failed
        );
    }
}

fn error_stats(_: &WorkerState, facts: &Facts<'_>, out: &mut String) {
    for (kind, count) in &facts.calls.errors {
        // Scripts choose the first word of their errors.
        let kind = printable_field(kind, &[':', ',', '=']);
        let _ = write!(out, "errorstat_{kind}:count={count}\r\n");
    }
}

fn latency_stats(_: &WorkerState, facts: &Facts<'_>, out: &mut String) {
    for calls in &facts.calls.commands {
        let quantile = |per_mille| calls.took.quantile(per_mille);
        if let (Some(p50), Some(p99), Some(p999)) = (quantile(500), quantile(990), quantile(999)) {
            let _ = write!(
                out,
                "latency_percentiles_usec_{}:p50={p50}.000,p99={p99}.000,p99.9={p999}.000\r\n",
                calls.full_name()
            );
        }
    }
}

fn keyspace(worker: &WorkerState, facts: &Facts<'_>, out: &mut String) {
    let (map, now) = (worker.replicas.shards.db.map(), &facts.stats.now);
    for number in 0..DATABASES {
        let spaces = map.spaces_of(worker.cx.databases.database(number).inside);
        let sum = |counts: &[u64]| -> u64 {
            spaces.iter().filter_map(|space| counts.get(usize::from(space.id))).sum()
        };
        let (keys, expires) = (sum(&now.keys), sum(&now.keys_with_expiry));
        if keys > 0 {
            let counts = format_args!("keys={keys},expires={expires},avg_ttl=0");
            line(out, &format!("db{number}"), counts);
        }
    }
}

fn quorate(worker: &WorkerState, facts: &Facts<'_>, out: &mut String) {
    let stats = facts.stats;
    let now = &stats.now;
    line(out, "workers", worker.cx.config.workers);
    let map = worker.replicas.shards.db.map();
    let shards = if worker.cx.topology.is_dynamic() {
        now.shards as u32
    } else if worker.cx.topology.in_cluster() {
        map.shards()
    } else {
        map.shards_of(0).count() as u32
    };
    line(out, "shards", shards);
    line(out, "shards_in_memory", now.resident_shards);
    line(out, "shards_flushing", now.flushing_shards);
    line(out, "flush_pending_bytes", now.dirty_bytes);
    line(out, "journal_frames_in_flight", now.frames_in_flight);
    line(out, "journal_bytes_in_flight", now.bytes_in_flight);
    line(out, "log_entries", now.log_entries);
    line(out, "log_entries_unflushed", now.log_entries_unflushed);
    line(out, "disk_full", u8::from(worker.cx.disk.is_full));
    line(out, "throttled", u8::from(worker.cx.disk.throttled));
    line(out, "stopping", u8::from(worker.cx.stopping));
    line(out, "reads", worker.cx.config.reads.name());
    let mut spaces: Vec<_> = worker.replicas.shards.db.map().spaces().iter().collect();
    line(out, "spaces", spaces.len());
    spaces.sort_unstable_by_key(|space| space.id);
    for (n, shards) in spaces.iter().enumerate() {
        let space = &worker.cx.config.spaces[shards.id as usize];
        let durability = space.durability.name();
        let keys = now.keys.get(shards.id as usize).copied().unwrap_or(0);
        let _ = write!(
            out,
            "space{n}:name={},prefix={},durability={durability},shards={},keys={keys}\r\n",
            field(space.name.as_bytes()),
            field(&shards.prefix),
            shards.count(),
        );
    }
}

fn percent(part: u64, whole: u64) -> String {
    format!("{:.2}%", part as f64 * 100.0 / whole.max(1) as f64)
}

/// Bytes in the largest unit that makes them at least 1, as Redis prints them.
pub(crate) fn human(bytes: u64) -> String {
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let (mut value, mut unit) = (bytes as f64 / 1024.0, 'K');
    for next in ['M', 'G', 'T', 'P'] {
        if value < 1024.0 {
            break;
        }
        (value, unit) = (value / 1024.0, next);
    }
    format!("{value:.2}{unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_printed_for_people() {
        assert_eq!(human(0), "0B");
        assert_eq!(human(1023), "1023B");
        assert_eq!(human(1_903_816), "1.82M");
        assert_eq!(human(1 << 30), "1.00G");
    }
}
