//! The server-wide subcommands of MEMORY. `MEMORY USAGE` takes a key and belongs to the data layer.

use crate::commands::ask::ask;
use crate::layers::WorkerState;
use quorate_cluster::stats::Stats;
use quorate_node_context::command::memory::SERVER_HALF;
use quorate_node_session::conn::Conn;
use quorate_protocol::message::Message;
use quorate_protocol::message::{Answer, Question};

pub(crate) fn run(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let name = match SERVER_HALF.sub(args) {
        Ok(sub) => sub.name,
        Err(error) => return conn.error(&error.to_string()),
    };
    conn.last_sub = Some((SERVER_HALF.name, name));
    match name {
        "doctor" | "stats" => ask(worker, conn, &Question::Memory { doctor: name == "doctor" }),
        "malloc-stats" => conn.reply().verbatim("txt", NO_STATISTICS),
        _ => {
            worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::Defragment);
            worker.replicas.maintenance.defragment(worker.cx.turn.now.mono);
            conn.reply().ok();
        }
    }
}

const NO_STATISTICS: &str =
    "The allocator, mimalloc, keeps no statistics here. Use MEMORY STATS.\n";

/// Replies to a [`Question::Memory`] once all workers and the runtime have answered.
pub(crate) fn write(worker: &WorkerState, conn: &mut Conn, answers: &[Answer], doctor: bool) {
    let (mut stats, mut process_bytes) = (Stats::default(), None);
    for answer in answers {
        match answer {
            Answer::Stats(one) => stats.add(one),
            Answer::RuntimeFacts(facts) => process_bytes = facts.process_bytes,
            _ => {}
        }
    }
    if doctor {
        let findings = findings(&stats, worker.cx.config.memory_bytes_max, process_bytes);
        return conn.reply().verbatim("txt", &findings);
    }
    write_stats(conn, &stats, process_bytes);
}

/// Writes the MEMORY STATS fields that a node measures.
fn write_stats(conn: &mut Conn, stats: &Stats, process_bytes: Option<u64>) {
    let now = &stats.now;
    let (data, keys) = (now.memory_bytes, now.keys.iter().sum::<u64>());
    let overhead = now.unsent_bytes + now.bytes_in_flight;
    let total = data + overhead;
    let mut reply = conn.reply();
    reply.map(10 + usize::from(process_bytes.is_some()));
    let mut int = |name: &str, value: u64| {
        reply.bulk(name.as_bytes());
        reply.int(value as i64);
    };
    int("total.allocated", total);
    int("replication.backlog", 0);
    int("clients.slaves", 0);
    int("clients.normal", now.unsent_bytes);
    int("aof.buffer", now.bytes_in_flight);
    int("overhead.total", overhead);
    int("keys.count", keys);
    int("keys.bytes-per-key", data.checked_div(keys).unwrap_or(0));
    int("dataset.bytes", data);
    if let Some(process) = process_bytes {
        int("allocator.resident", process);
    }
    reply.bulk(b"dataset.percentage");
    reply.double(data as f64 * 100.0 / total.max(1) as f64);
}

/// Returns the MEMORY DOCTOR report.
pub(crate) fn findings(stats: &Stats, bytes_max: u64, process_bytes: Option<u64>) -> String {
    const MIB: u64 = 1 << 20;
    let now = &stats.now;
    let mut found = Vec::new();
    let non_resident = now.shards - now.resident_shards;
    if non_resident > 0 {
        found.push(format!(
            "{non_resident} of {} shards are not wholly in memory: commands may wait for the disk. \
             More memory (--memory) helps if they are slow.",
            now.shards
        ));
    }
    if now.unsent_bytes > bytes_max / 10 {
        found.push(format!(
            "Clients have not read {} MiB of their replies: CLIENT LIST shows whose (omem).",
            now.unsent_bytes / MIB
        ));
    }
    if let Some(process) = process_bytes.filter(|process| *process / 2 > bytes_max) {
        found.push(format!(
            "The process takes {} MiB, more than twice the --memory budget for data.",
            process / MIB
        ));
    }
    if found.is_empty() {
        found.push("Nothing is wrong with the memory of this node.".into());
    }
    found.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_doctor_says_what_to_do() {
        let mut stats = Stats::default();
        (stats.now.shards, stats.now.resident_shards) = (8, 6);
        stats.now.unsent_bytes = 20 << 20;
        let text = findings(&stats, 100 << 20, Some(300 << 20));
        for part in ["2 of 8 shards", "not read 20 MiB", "takes 300 MiB"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
