//! Counts a command in `INFO commandstats` at its client's node, wherever it has executed.
//!
//! Leaders keep the counts until that node is asked for them, so commands cause no further message.

use crate::commands::ask::ask;
use crate::inquiries::{self, Total};
use crate::layers::WorkerState;
use quorate_base::ids::NodeId;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_session::conn::Conn;
use quorate_protocol::message::{Answer, Question};
use quorate_protocol::peer::inquiry::CALLS;

/// Collects the counts from the reachable nodes, and then asks this node's workers.
pub(crate) fn collect(worker: &mut WorkerState, conn: &mut Conn, then: Question) {
    if conn.in_exec || worker.cx.links.reachable().next().is_none() {
        return ask(worker, conn, &then);
    }
    inquiries::reply(worker, conn, &[CALLS], Total::Calls(Box::new(then)));
    conn.wait_for_last();
    worker.cx.metrics.calls.skip_current();
}

pub(crate) fn on_collected(worker: &mut WorkerState, conn: &mut Conn, then: &Question) {
    ask(worker, conn, then);
    // As in Redis, the call counts after its reply.
    let (name, sub) = match then {
        Question::ResetStats => ("config", "resetstat"),
        Question::Latency(_) => ("latency", "histogram"),
        _ => ("info", ""),
    };
    worker.cx.metrics.calls.add(name, sub, [1, 0, 0]);
}

/// Returns a line for each command that this worker has executed for `node`.
pub(crate) fn take(cx: &mut Context, node: NodeId) -> Answer {
    let rows = cx.metrics.calls.take_forwarded(node);
    Answer::Lines(
        rows.map(|(name, [calls, failed, us])| (0, format!("{name} {calls} {failed} {us}")))
            .collect(),
    )
}

/// Skips the commands that only a newer release knows.
pub(crate) fn add(cx: &mut Context, lines: &str) {
    for (name, numbers) in lines.lines().filter_map(|line| line.split_once(' ')) {
        let (name, sub) = name.split_once('|').unwrap_or((name, ""));
        if let Some(Command::Data(spec)) = cx.commands.get(name.as_bytes())
            && let Ok(counts) =
                Vec::from_iter(numbers.split(' ').flat_map(str::parse::<u64>)).try_into()
        {
            cx.metrics.calls.add(
                spec.name,
                spec.sub_named(sub.as_bytes()).map_or("", |it| it.name),
                counts,
            );
        }
    }
}
