//! Each worker's answer to a node-wide question, and the merging of answers into one reply.

use crate::commands::client::{kill_clients, restart_client};
use crate::commands::client_filter::matches_filter;
use crate::commands::config::apply_settings;
use crate::commands::info::info;
use crate::commands::quorate::replica_lines;
use crate::commands::tracking::conclude_tracking;
use crate::commands::{latency, pause};
use crate::inquiries;
use crate::inquiries::Total;
use crate::layers::WorkerState;
use crate::shared_settings::{self, SCRIPT_FLUSH};
use crate::status::status;
use quorate_cluster::stats::spikes::Spikes;
use quorate_cluster::stats::{Gauges, Stats};
use quorate_cluster::status::{NodeStatus, RuntimeFacts};
use quorate_data::Keyspace;
use quorate_node_context::context::Context;
use quorate_node_control::membership::recovery::{recover_shard, recovery_lines};
use quorate_node_executor::script::script_limits;
use quorate_node_session::byzantine::search;
use quorate_node_session::clients::description::client_line;
use quorate_node_session::clients::monitors::set_monitor;
use quorate_node_session::clients::unblocking;
use quorate_node_session::conn::{Conn, NEVER, Parked};
use quorate_node_session::definitions::follow_functions;
use quorate_node_session::draining::has_outlasted_hold;
use quorate_node_session::handlers::{authenticator, notifier};
use quorate_protocol::calls::CallCounts;
use quorate_protocol::ids::NO_CONN;
use quorate_protocol::message::{Answer, ClientFilter, InfoNumbers, Question};
use quorate_protocol::peer::inquiry::{FLUSH, KILL, LIST, LOAD};
use quorate_script::sha1_hex;
use serde::Serialize as _;

/// Answers a question for this worker. `asker` is the requesting client if it is local: it is
/// absent from the client map while it executes.
pub(crate) fn answer(
    worker: &mut WorkerState,
    question: &Question,
    asker: Option<&mut Conn>,
) -> Answer {
    let asker = asker.map(|conn| &*conn);
    match question {
        Question::Memory { .. } => Answer::Stats(Box::new(stats_now(worker, asker))),
        Question::Info(_) => Answer::Info(Box::new(info_numbers(worker, asker))),
        Question::Monitor { worker: worker_id, conn, on } => {
            set_monitor(worker, *worker_id, *conn, *on);
            Answer::Count(1)
        }
        Question::Latency(_) => Answer::Calls(Box::new(worker.cx.metrics.calls.counts.clone())),
        Question::Spikes(_) => Answer::Spikes(worker.cx.metrics.spikes.clone()),
        Question::ForgetSpikes(events) => Answer::Spikes(worker.cx.metrics.spikes.take(events)),
        Question::SlowLog(count) => Answer::Slow(worker.cx.metrics.slow_log.newest(*count)),
        Question::SlowLogLen => Answer::Count(worker.cx.metrics.slow_log.entry_count() as u64),
        Question::Denials(count) => Answer::Denials(worker.sessions.clients.denials.newest(*count)),
        Question::ForgetDenials => {
            worker.sessions.clients.denials.clear();
            Answer::Count(1)
        }
        Question::ForgetSlow => {
            worker.cx.metrics.slow_log.clear();
            Answer::Count(1)
        }
        Question::ClientList(filter) => Answer::Lines(client_lines(worker, filter, asker)),
        Question::Replicas => Answer::Lines(replica_lines(worker)),
        Question::Recovery => Answer::Lines(recovery_lines(worker)),
        Question::Recover(shard, as_empty) => {
            let done = recover_shard(worker, *shard, *as_empty);
            let done = done.map(|done| done.err().unwrap_or_default());
            Answer::Lines(done.into_iter().map(|why| (u64::from(*shard), why)).collect())
        }
        Question::Status => {
            let mut status = status(worker, worker.cx.turn.now);
            status.stats = stats_now(worker, asker);
            Answer::Status(Box::new(status))
        }
        Question::ClientKill(filter, _) => Answer::Count(kill_clients(worker, filter, asker)),
        &Question::Unblock { client, id, how, is_in_transaction } => {
            if worker.sessions.clients.conn(client).is_some() {
                unblocking::begin(worker, client, id, how);
            } else if is_in_transaction {
                // The transaction's later push must not reach the client before its worker has acted.
                restart_client(worker, client);
            }
            Answer::Count(1)
        }
        Question::Unblocked(client, id) => {
            Answer::Count(worker.sessions.clients.take_unblocked(*client, *id).into())
        }
        Question::Restart(conn) => {
            restart_client(worker, *conn);
            Answer::Count(1)
        }
        Question::Pause(order) => {
            pause::obey(worker, *order);
            Answer::Count(0)
        }
        Question::MapReaders(addresses, seed) => {
            addresses.iter().for_each(|it| _ = worker.sessions.clients.seeds.note(it, *seed));
            Answer::Count(1)
        }
        Question::Share(settings) => {
            shared_settings::merge(worker, settings);
            Answer::Count(1)
        }
        Question::RedirectTarget(id) => {
            let client = worker.sessions.clients.connected.get_mut(id);
            Answer::Count(client.map(|it| it.conn.is_remote_target = true).is_some().into())
        }
        Question::RedirectTargetLeft(node, id) => {
            inquiries::on_target_left(worker, *id);
            notifier(worker).break_redirects(*node, Some(*id));
            Answer::Count(1)
        }
        Question::StepDown => {
            crate::commands::sentinel::step_down(worker);
            Answer::Count(1)
        }
        Question::CallsOf(node) => crate::forwarded_calls::take(&mut worker.cx, *node),
        // `ask::is_too_early` has begun the hold, and waited.
        Question::HoldWrites => Answer::Count(has_outlasted_hold(worker).into()),
        Question::ConfigSet(values) => {
            apply_settings(worker, values);
            Answer::Count(1)
        }
        Question::Track { worker: worker_id, client, options } => {
            notifier(worker).listen_here(*worker_id, *client, options.as_ref());
            let wanted = options.as_ref().map_or(NO_CONN, |options| options.redirect);
            let is_asker = asker.is_some_and(|conn| conn.id == wanted);
            let has = is_asker || worker.sessions.clients.connected.contains_key(&wanted);
            // The 1-based worker number.
            Answer::Count(if has { u64::from(worker.cx.id) + 1 } else { 0 })
        }
        Question::LoadScript(body) | Question::KeepScript(body) => {
            // The worker that asks has compiled it.
            let limits = script_limits(&worker.cx);
            let _ = worker.executor.scripts.load(sha1_hex(body), body, &limits);
            if matches!(question, Question::KeepScript(_)) {
                worker.executor.scripts.keep(&sha1_hex(body));
            }
            Answer::Count(1)
        }
        Question::FlushScripts => {
            worker.executor.scripts.flush();
            Answer::Count(1)
        }
        Question::Functions { known, .. } => {
            follow_functions(worker, known);
            Answer::Count(1)
        }
        Question::ResetStats => {
            let blocked = worker.cx.metrics.stats.blocked;
            worker.cx.metrics.stats = Stats { blocked, ..Stats::default() };
            worker.cx.metrics.recent.reset(worker.cx.turn.now.mono);
            worker.cx.metrics.calls.reset();
            Answer::Count(1)
        }
    }
}

pub(crate) fn info_numbers(worker: &mut WorkerState, asker: Option<&Conn>) -> InfoNumbers {
    note_memory_peak(worker);
    let mut stats = stats_now(worker, asker);
    stats.now.tracking_items = worker.sessions.notifications.tracking.items() as u64;
    let rates = worker.cx.metrics.recent.rates(worker.cx.turn.now.mono, &stats);
    let calls = worker.cx.metrics.calls.counts.clone();
    InfoNumbers { stats, rates, calls }
}

/// Merges the answers of all workers and replies.
pub(crate) fn conclude(
    worker: &mut WorkerState,
    conn: &mut Conn,
    question: &Question,
    answers: Vec<Answer>,
) {
    match question {
        Question::Info(sections) => conclude_info(worker, conn, sections, answers),
        Question::Monitor { .. } => {
            conn.is_monitor = true;
            conn.reply().ok();
        }
        Question::Latency(names) => latency::write_histograms(conn, &all_calls(&answers), names),
        Question::Spikes(view) => {
            latency::write_spikes(&worker.cx, conn, &all_spikes(&answers), view);
        }
        Question::ForgetSpikes(_) => conn.reply().int(all_spikes(&answers).iter().len() as i64),
        Question::SlowLog(count) => {
            let slow = answers.into_iter().filter_map(|answer| match answer {
                Answer::Slow(slow) => Some(slow),
                _ => None,
            });
            let count = (*count).min(worker.cx.settings.slowlog_max_len);
            crate::commands::slowlog::write(&worker.cx, conn, slow.flatten().collect(), count);
        }
        Question::Denials(count) => {
            let denials = answers.into_iter().filter_map(|answer| match answer {
                Answer::Denials(denials) => Some(denials),
                _ => None,
            });
            let (all, now) = (denials.flatten().collect(), worker.cx.turn.now.wall);
            crate::commands::acl::log::write(conn, all, *count, now);
        }
        Question::SlowLogLen => {
            let len = sum(&answers).min(worker.cx.settings.slowlog_max_len as u64);
            conn.reply().int(len as i64);
        }
        Question::Status => conclude_status(&worker.cx, conn, answers),
        Question::Memory { doctor } => {
            crate::commands::memory::write(worker, conn, &answers, *doctor);
        }
        Question::Recover(shard, _) => match lines_of(answers).pop() {
            Some((_, why)) if why.is_empty() => conn.reply().ok(),
            Some((_, why)) => {
                conn.error(&format!("ERR Shard {shard} was not recovered: {why}"));
            }
            None => {
                conn.error("ERR There is no such shard, or this node is not in a cluster");
            }
        },
        Question::Replicas | Question::Recovery => {
            let lines = lines_of(answers);
            let mut reply = conn.reply();
            reply.array(lines.len());
            lines.iter().for_each(|(_, line)| reply.bulk(line.as_bytes()));
        }
        Question::ClientList(filter) => {
            let text: String = lines_of(answers).into_iter().map(|(_, line)| line + "\n").collect();
            inquiries::reply(worker, conn, &[LIST, &filter.encode()], Total::Lines(text));
        }
        Question::ClientKill(filter, old_form) => {
            conclude_kill(worker, conn, filter, *old_form, sum(&answers));
        }
        Question::Unblocked(client, id) => match sum(&answers) {
            0 => inquiries::reply_unblocked(worker, conn, *client, *id),
            count => conn.reply().int(count as i64),
        },
        Question::Pause(order) => pause::conclude(worker, conn, *order, sum(&answers) > 0),
        Question::Functions { reply, .. } => {
            let is_checked = search::is_swap_unchecked(conn);
            conclude_change(&mut worker.cx, conn, if is_checked { b"" } else { reply });
            search::check_swap(worker, conn);
        }
        Question::KeepScript(body) => {
            inquiries::reply(worker, conn, &[LOAD, body], Total::Digest(sha1_hex(body)));
        }
        Question::FlushScripts => {
            shared_settings::share(worker, &[(SCRIPT_FLUSH.into(), String::new())]);
            inquiries::reply(worker, conn, &[FLUSH], Total::Ok);
        }
        Question::HoldWrites if sum(&answers) > 0 => {
            conn.error("ERR commands that began earlier have not ended within a minute");
        }
        Question::ConfigSet(values) => conclude_config_set(worker, conn, values),
        Question::Track { options, .. } => {
            let options = options.clone().unwrap_or_default();
            conclude_tracking(worker, conn, options, sum(&answers));
        }
        Question::LoadScript(_)
        | Question::Unblock { .. }
        | Question::Restart(_)
        | Question::MapReaders(..)
        | Question::HoldWrites
        | Question::Share(_)
        | Question::StepDown
        | Question::RedirectTarget(_)
        | Question::RedirectTargetLeft(..)
        | Question::CallsOf(_)
        | Question::ForgetSlow
        | Question::ForgetDenials
        | Question::ResetStats => conn.reply().ok(),
    }
}

/// Asks the other nodes, unless the command names one client that was `killed` here.
fn conclude_kill(
    worker: &mut WorkerState,
    conn: &mut Conn,
    filter: &ClientFilter,
    is_old_form: bool,
    killed: u64,
) {
    if killed > 0 && is_old_form {
        conn.reply().ok();
    } else if killed > 0 && filter.is_unique() {
        conn.reply().int(killed as i64);
    } else {
        let total = if is_old_form { Total::Found(killed) } else { Total::Count(killed) };
        inquiries::reply_before_next(worker, conn, &[KILL, &filter.encode()], total);
    }
    if matches_filter(worker, filter, conn, true) {
        conn.parked = Some(Parked::Closing);
    }
}

fn conclude_config_set(worker: &mut WorkerState, conn: &mut Conn, values: &[(String, String)]) {
    shared_settings::share(worker, values);
    if values
        .iter()
        .any(|it| crate::commands::config::shared_name(&worker.cx.topology, &it.0).is_some())
    {
        inquiries::confirm(worker, conn);
    } else {
        conn.reply().ok();
    }
}

fn conclude_info(
    worker: &mut WorkerState,
    conn: &mut Conn,
    sections: &[Vec<u8>],
    answers: Vec<Answer>,
) {
    let (mut all, mut runtime) = (InfoNumbers::default(), RuntimeFacts::default());
    for answer in answers {
        match answer {
            Answer::Info(one) => {
                all.stats.add(&one.stats);
                all.rates.add(&one.rates);
                all.calls.add(&one.calls);
            }
            Answer::RuntimeFacts(facts) => runtime = *facts,
            _ => {}
        }
    }
    let text = info(worker, conn.port, sections, &all, &runtime);
    conn.reply().verbatim("txt", &text);
}

fn conclude_status(cx: &Context, conn: &mut Conn, answers: Vec<Answer>) {
    let (mut workers, mut runtime) = (Vec::new(), None);
    for answer in answers {
        match answer {
            Answer::Status(status) => workers.push(*status),
            Answer::RuntimeFacts(facts) => runtime = Some(*facts),
            _ => {}
        }
    }
    let status = NodeStatus::new(&cx.config, workers, runtime);
    let status = status.expect("this worker has answered");
    status.serialize(&mut conn.reply()).expect("a status has no maps of its own");
}

/// Replies to a change of definitions, which may have affected its own client.
fn conclude_change(cx: &mut Context, conn: &mut Conn, reply: &[u8]) {
    conn.end_change(reply);
    let (before, now) = (conn.selected, cx.databases.database(conn.selected.number));
    if before != now {
        // The client swapped its own database.
        conn.selected = now;
        conn.watched.iter_mut().for_each(|watched| watched.token = NEVER);
    }
    if !authenticator(cx).renew_access(conn) {
        // The client deleted its own user.
        conn.parked = Some(Parked::Closing);
    }
}

fn client_lines(
    worker: &WorkerState,
    filter: &ClientFilter,
    asker: Option<&Conn>,
) -> Vec<(u64, String)> {
    let here = worker.sessions.clients.connected.values().map(|client| (&client.conn, false));
    here.chain(asker.map(|conn| (conn, true)))
        .filter(|(conn, asks)| matches_filter(worker, filter, conn, *asks))
        .map(|(conn, _)| (conn.id.0, client_line(worker, conn)))
        .collect()
}

/// Updates the peak of data memory.
pub fn note_memory_peak(worker: &mut WorkerState) {
    let now: usize = worker.replicas.shards.db.iter().map(Keyspace::memory_bytes).sum();
    worker.cx.metrics.stats.memory_peak_bytes =
        worker.cx.metrics.stats.memory_peak_bytes.max(now as u64);
}

pub fn stats_now(worker: &WorkerState, asker: Option<&Conn>) -> Stats {
    let mut now = Gauges::default();
    for conn in worker.sessions.clients.connected.values().map(|client| &client.conn).chain(asker) {
        now.clients += 1;
        now.subscribers += u64::from(conn.subscription_count() > 0);
        now.watching += u64::from(!conn.watched.is_empty());
        now.unsent_bytes += (conn.output.len() + conn.unsent) as u64;
    }
    now.tracking = (
        worker.sessions.notifications.tracking.clients() as u64,
        worker.sessions.notifications.tracking.keys() as u64,
    );
    now.keys = vec![0; worker.cx.config.spaces.len()];
    now.keys_with_expiry.clone_from(&now.keys);
    now.key_bytes = now.keys.clone();
    for keyspace in worker.replicas.shards.db.iter() {
        // The meta group's keys are not counted.
        if let Some(space) = worker.replicas.shards.db.map().space_of_shard(keyspace.shard()) {
            now.keys[space.id as usize] += keyspace.keys();
            now.keys_with_expiry[space.id as usize] += keyspace.keys_with_expiry() as u64;
            now.key_bytes[space.id as usize] += keyspace.data_bytes().unwrap_or(0);
        }
        now.memory_bytes += keyspace.memory_bytes() as u64;
        let has_ended =
            worker.cx.topology.cluster_map().is_some_and(|map| !map.is_in_use(keyspace.shard()));
        if (has_ended || worker.replicas.shards.db.map().database_of(keyspace.shard()) > 0)
            && keyspace.keys_held() == 0
        {
            // Skip placeholders and the shards of unused databases.
            continue;
        }
        now.shards += 1;
        now.resident_shards += u64::from(keyspace.resident());
        now.flushing_shards += u64::from(keyspace.is_flushing());
        now.dirty_bytes += keyspace.dirty_bytes() as u64;
    }
    for local in worker.replicas.shards.iter() {
        let last = local.log.last_index();
        let flushed = worker.replicas.shards.db.get(local.id).map_or(0, |k| k.durable().applied);
        now.log_entries += last;
        now.log_entries_unflushed += last.saturating_sub(flushed);
        if worker.replicas.shards.db.map().meta() != Some(local.id) {
            now.changes_unflushed += local.changes_after(flushed);
        }
    }
    // The size of Lua's heap varies with its addresses, so a simulated node leaves it out.
    let heap_bytes =
        worker.cx.config.script_watch.map_or(0, |_| worker.executor.scripts.heap_bytes());
    now.script_bytes = (worker.executor.scripts.source_bytes() + heap_bytes) as u64;
    (now.frames_in_flight, now.bytes_in_flight) = worker.replicas.journal().backlog();
    let paused =
        worker.sessions.clients.pause.map_or(0, |_| worker.sessions.clients.paused_clients());
    Stats {
        now,
        blocked: worker.cx.metrics.stats.blocked
            + paused
            + (worker.router.blocked_clients() + worker.sessions.waiting_clients()) as u64,
        ..worker.cx.metrics.stats.clone()
    }
}

/// Returns the numbered lines of all workers, in order.
fn lines_of(answers: Vec<Answer>) -> Vec<(u64, String)> {
    let mut lines = Vec::new();
    for answer in answers {
        if let Answer::Lines(mut some) = answer {
            lines.append(&mut some);
        }
    }
    lines.sort_unstable();
    lines
}

fn sum(answers: &[Answer]) -> u64 {
    let counts = answers.iter().map(|answer| match answer {
        Answer::Count(count) => *count,
        _ => 0,
    });
    counts.sum()
}

fn all_calls(answers: &[Answer]) -> CallCounts {
    let mut all = CallCounts::default();
    for answer in answers {
        if let Answer::Calls(one) = answer {
            all.add(one);
        }
    }
    all
}

fn all_spikes(answers: &[Answer]) -> Spikes {
    let mut all = Spikes::default();
    for answer in answers {
        if let Answer::Spikes(one) = answer {
            all.add(one);
        }
    }
    all
}
