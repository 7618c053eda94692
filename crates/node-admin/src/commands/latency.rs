//! LATENCY: how long the commands took that this node has executed.

use crate::commands::ask::ask;
use crate::commands::{ServerSpec, command, container, run_sub};
use crate::layers::WorkerState;
use quorate_cluster::stats::spikes::Spikes;
use quorate_data::command::{Spec, flag};
use quorate_node_context::context::Context;
use quorate_node_session::conn::Conn;
use quorate_protocol::calls::CallCounts;
use quorate_protocol::message::{Question, SpikeView};
use std::fmt::Write as _;

const ADMIN: u32 = flag::LOADING | flag::STALE | flag::NOSCRIPT | flag::ADMIN;

pub(crate) const LATENCY: ServerSpec =
    container("latency", SUBS, |worker, conn, args| run_sub(worker, conn, &LATENCY, args))
        .doc("", "Reports command latency.");

const SUBS: &[ServerSpec] = &[
    command("doctor", 2, ADMIN, |worker, conn, _| {
        ask(worker, conn, &Question::Spikes(SpikeView::Judged));
    })
    .doc("", "Summarizes latency spikes."),
    Spec::help(help),
    HISTOGRAM,
    command("history", 3, ADMIN, |worker, conn, args| {
        let event = args[2].to_ascii_lowercase();
        ask(worker, conn, &Question::Spikes(SpikeView::History(event)));
    })
    .doc("event", "Shows the latencies of an event."),
    command("latest", 2, ADMIN, |worker, conn, _| {
        ask(worker, conn, &Question::Spikes(SpikeView::Latest));
    })
    .doc("", "Shows the last latency of every event."),
    command("reset", -2, ADMIN, |worker, conn, args| {
        let events = args[2..].iter().map(|event| event.to_vec()).collect();
        ask(worker, conn, &Question::ForgetSpikes(events));
    })
    .doc("[event...]", "Clears the latency history of events."),
];

const HISTOGRAM: ServerSpec =
    command("histogram", -2, ADMIN, histogram).doc("[command...]", "Shows how long commands took.");

fn histogram(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let names = args[2..].iter().map(|name| name.to_ascii_lowercase()).collect();
    crate::forwarded_calls::collect(worker, conn, Question::Latency(names));
}

/// Writes the HISTOGRAM reply: each command's call count and cumulative latency distribution.
pub(crate) fn write_histograms(conn: &mut Conn, counts: &CallCounts, names: &[Vec<u8>]) {
    let is_wanted = |name: &str, full: &str| {
        names.is_empty() || names.iter().any(|n| n == name.as_bytes() || n == full.as_bytes())
    };
    let commands = counts.commands.iter().filter(|calls| calls.took.count() > 0);
    let mut shown: Vec<_> = commands.map(|calls| (calls.full_name(), calls)).collect();
    shown.retain(|(full, calls)| is_wanted(calls.name, full));
    shown.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    let mut reply = conn.reply();
    reply.map(shown.len());
    for (full, calls) in shown {
        reply.bulk(full.as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.int(calls.took.count() as i64);
        reply.bulk(b"histogram_usec");
        let (mut steps, mut seen) = (Vec::new(), 0);
        for exponent in 0..HISTOGRAM_STEPS {
            // The last bucket is unbounded.
            let is_last = exponent + 1 == HISTOGRAM_STEPS;
            let upto = if is_last { calls.took.count() } else { calls.took.below(2 << exponent) };
            if upto > seen {
                steps.push((1 << exponent, upto));
                seen = upto;
            }
        }
        reply.map(steps.len());
        for (us, upto) in steps {
            reply.int(us);
            reply.int(upto as i64);
        }
    }
}

/// Steps of LATENCY HISTOGRAM, each twice as long as the one before: up to half a minute.
const HISTOGRAM_STEPS: u32 = 26;

/// Writes the reply to LATEST, HISTORY or DOCTOR.
pub(crate) fn write_spikes(cx: &Context, conn: &mut Conn, spikes: &Spikes, view: &SpikeView) {
    let mut reply = conn.reply();
    match view {
        SpikeView::Latest => {
            reply.array(spikes.iter().len());
            for (name, event) in spikes.iter() {
                let (at, ms) = event.samples.back().copied().unwrap_or_default();
                reply.array(4);
                reply.bulk(name.as_bytes());
                [at, ms, event.max_ms].into_iter().for_each(|number| reply.int(number as i64));
            }
        }
        SpikeView::History(wanted) => {
            let found = spikes.iter().find(|(name, _)| name.as_bytes() == wanted);
            let samples = found.iter().flat_map(|(_, event)| &event.samples);
            reply.array(samples.clone().count());
            for &(at, ms) in samples {
                reply.array(2);
                reply.int(at as i64);
                reply.int(ms as i64);
            }
        }
        SpikeView::Judged => {
            let judged = judge(spikes, cx.settings.latency_monitor_threshold);
            reply.verbatim("txt", &judged);
        }
    }
}

fn judge(spikes: &Spikes, threshold_ms: u64) -> String {
    if threshold_ms == 0 {
        return "Latency monitoring is disabled. Enable it with CONFIG SET \
             latency-monitor-threshold <milliseconds>.\n"
            .into();
    }
    if spikes.iter().len() == 0 {
        return format!("No command took {threshold_ms} ms or longer.\n");
    }
    let mut text = String::new();
    for (name, event) in spikes.iter() {
        let (seconds, max) = (event.samples.len(), event.max_ms);
        let _ = writeln!(text, "{name}: spikes in {seconds} different seconds, {max} ms at most.");
    }
    text + "SLOWLOG GET shows which commands these were.\n"
}

fn help(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    crate::commands::help(
        &mut conn.reply(),
        "LATENCY",
        &[
            ("DOCTOR", "Summarize latency spikes."),
            ("HISTOGRAM [<command> ...]", "Show how long commands took."),
            ("HISTORY <event>", "Show the latencies of an event: command or fast-command."),
            ("LATEST", "Show the last latency of every event."),
            ("RESET [<event> ...]", "Clear the latency history of events."),
        ],
    );
}
