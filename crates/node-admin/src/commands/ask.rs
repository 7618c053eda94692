//! Questions that every worker answers: INFO, CLIENT LIST, CONFIG SET.

use crate::commands::answers::{answer, conclude};
use crate::commands::client::interrupted_by;
use crate::layers::WorkerState;
use quorate_base::Millis;
use quorate_node_replica::shards::shard::Shard;
use quorate_node_session::clients::departure;
use quorate_node_session::clients::interruptions::Asker;
use quorate_node_session::clients::lifecycle::put_back;
use quorate_node_session::conn::{Conn, Parked};
use quorate_node_session::definitions::follow_functions;
use quorate_node_session::draining;
use quorate_node_session::transaction::questions;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::NO_CONN;
use quorate_protocol::ids::{JobId, WorkerId};
use quorate_protocol::message::{Answer, Message, Question};

/// How long after startup INFO waits for replicas to apply the journal.
/// At the bound: it counts the keys applied so far.
const CATCH_UP_MS: Millis = 1_000;

/// How often deferred questions are retried.
const RECHECK_MS: Millis = 10;

/// Deferred questions, at most one per client.
#[derive(Debug, Default)]
pub struct EarlyQuestions {
    questions: Vec<(WorkerId, JobId, Question)>,
    check_at: Millis,
}

impl EarlyQuestions {
    pub fn deadline(&self) -> Option<Millis> {
        (!self.questions.is_empty()).then_some(self.check_at)
    }
}

/// Asks all workers, this one first, and lets `conclude` write the reply. A transaction or
/// script cannot wait for the others, so it gets only this one's answer, unless the question is postponed
/// or has [recent answers](crate::shared_figures).
pub(crate) fn ask(worker: &mut WorkerState, conn: &mut Conn, question: &Question) {
    let must_wait = worker.cx.config.workers > 1 || matches!(question, Question::Unblocked(..));
    let may_postpone = must_wait && conn.id != NO_CONN && !worker.cx.functions.is_staging();
    if conn.in_exec
        && may_postpone
        && !conn.output.is_muted()
        && conn.questions.postpone(question, conn.proto)
    {
        return;
    }
    if conn.in_exec
        && matches!(question, Question::Info(_))
        && let answers = worker.admin.figures.answers()
        && !answers.is_empty()
    {
        return conclude(worker, conn, question, answers);
    }
    let this = worker.cx.id;
    let waits = !conn.in_exec && is_too_early(worker, question);
    let mut commands = interrupted_by(worker, question);
    let mut own = if waits { None } else { Some(answer(worker, question, Some(conn))) };
    commands.retain(|command| worker.sessions.clients.is_pending(*command));
    // The runtime is queried like one more worker.
    let runtime =
        matches!(question, Question::Status | Question::Info(_) | Question::Memory { .. });
    // A postponed answer belongs into its transaction's reply, which only `on_answer` continues.
    let is_delayed =
        !commands.is_empty() || worker.cx.config.workers == 1 && conn.questions.are_due();
    if worker.cx.config.workers == 1 && !runtime && !waits && !is_delayed || conn.in_exec {
        if question.changes() {
            worker.cx.turn.broadcast_question(&worker.cx.topology, question);
        }
        return conclude(worker, conn, question, own.into_iter().collect());
    }
    let others = usize::from(worker.cx.config.workers) - 1 + usize::from(runtime);
    let delayed = own.take_if(|_| is_delayed);
    let missing = others + usize::from(own.is_none());
    let answers = own.into_iter().collect();
    let job = worker.executor.jobs.begin_asking(
        (conn.id, conn.proto),
        question.clone(),
        missing,
        answers,
    );
    conn.parked = Some(Parked::Job(job));
    if waits {
        worker.admin.early_questions.questions.push((this, job, question.clone()));
    }
    if let Some(answer) = delayed {
        worker.sessions.clients.interruptions.delay(
            worker.cx.turn.now.mono,
            Asker::Job(this, job),
            answer,
            commands,
        );
    }
    for worker_id in (0..worker.cx.config.workers).filter(|&w| w != this) {
        worker.cx.turn.send(worker_id, Message::Ask { job, question: question.clone() });
    }
    if runtime {
        worker.cx.turn.effects.push(Effect::Observe { job });
    }
}

pub fn on_ask(worker: &mut WorkerState, from: WorkerId, job: JobId, question: &Question) {
    if is_too_early(worker, question) {
        return worker.admin.early_questions.questions.push((from, job, question.clone()));
    }
    answer_to(worker, Asker::Job(from, job), question);
}

/// Answers a question, once the commands that it interrupts have ended.
pub(crate) fn answer_to(worker: &mut WorkerState, asker: Asker, question: &Question) {
    let mut commands = interrupted_by(worker, question);
    let answer = answer(worker, question, None);
    commands.retain(|command| worker.sessions.clients.is_pending(*command));
    if commands.is_empty() {
        send_answer(worker, asker, answer);
    } else {
        worker.sessions.clients.interruptions.delay(
            worker.cx.turn.now.mono,
            asker,
            answer,
            commands,
        );
    }
}

fn send_answer(worker: &mut WorkerState, asker: Asker, answer: Answer) {
    match asker {
        Asker::Job(worker_id, job) if worker_id == worker.cx.id => on_answer(worker, job, answer),
        Asker::Job(worker_id, job) => {
            worker.cx.turn.send(worker_id, Message::Answer { job, answer });
        }
        Asker::Node(inquirer) => {
            inquirer.answer(&mut worker.cx.links, worker.cx.config.workers, answer);
        }
    }
}

/// Disconnects the killed clients whose time is up, and sends the answers that are due.
pub fn end_interruptions(worker: &mut WorkerState) {
    let now = worker.cx.turn.now.mono;
    while let Some(client) = worker.sessions.clients.interruptions.pop_overdue(now) {
        departure::disconnect(worker, client);
    }
    for (asker, answer) in worker.sessions.clients.take_due_answers(now) {
        send_answer(worker, asker, answer);
    }
}

/// Whether the answer would count keys too soon after a restart, while replicas still wait to
/// learn which journal entries are committed, or confirm a change that commands have yet to observe.
fn is_too_early(worker: &mut WorkerState, question: &Question) -> bool {
    if let Question::Functions { known, .. } = question {
        follow_functions(worker, known);
        return draining::drain(worker) < known.version;
    } else if let Question::HoldWrites = question {
        return draining::hold_writes(worker);
    }
    let is_behind = |local: &Shard| {
        let replica = local.replica.as_ref().filter(|replica| replica.is_here());
        replica.is_some_and(|replica| replica.applied_index < local.log.last_index())
    };
    matches!(question, Question::Info(_))
        && worker.cx.topology.in_cluster()
        && worker.cx.turn.now.mono < worker.cx.metrics.started.mono + CATCH_UP_MS
        && worker.replicas.shards.iter().any(is_behind)
}

/// Retries the deferred questions when due.
pub fn answer_early_questions(worker: &mut WorkerState) {
    let now = worker.cx.turn.now.mono;
    if worker.admin.early_questions.deadline().is_some_and(|at| at <= now) {
        worker.admin.early_questions.check_at = now + RECHECK_MS;
        for (from, job, question) in std::mem::take(&mut worker.admin.early_questions.questions) {
            on_ask(worker, from, job, &question);
        }
    }
}

pub fn on_answer(worker: &mut WorkerState, id: JobId, answer: Answer) {
    let Some((conn, question, answers)) = worker.executor.jobs.add_answer(id, answer) else {
        return;
    };
    let Some(mut client) = worker.sessions.clients.connected.remove(&conn) else { return };
    worker.sessions.clients.unpark(&mut client.conn, id);
    questions::on_answered(worker, &mut client.conn, |worker, conn| {
        conclude(worker, conn, &question, answers);
    });
    put_back(worker, client);
}
