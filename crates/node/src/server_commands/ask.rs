//! Questions that every worker answers: INFO, CLIENT LIST, CONFIG SET.

use crate::clients::conn::{Conn, Parked};
use crate::clients::interruptions::Asker;
use crate::clients::job::{State, Work};
use crate::shards::shard::Shard;
use crate::worker::Worker;
use crate::worker::departure;
use quorate_base::Millis;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{JobId, WorkerId};
use quorate_protocol::message::{Answer, Message, Question};
use quorate_protocol::request::Origin;

/// How long after startup INFO waits for replicas to apply the journal.
/// At the bound: it counts the keys applied so far.
const CATCH_UP_MS: Millis = 1_000;

/// How often deferred questions are retried.
const RECHECK_MS: Millis = 10;

/// Questions deferred during startup, at most one per client.
#[derive(Debug, Default)]
pub(crate) struct EarlyQuestions {
    questions: Vec<(WorkerId, JobId, Question)>,
    check_at: Millis,
}

impl EarlyQuestions {
    pub(crate) fn deadline(&self) -> Option<Millis> {
        (!self.questions.is_empty()).then_some(self.check_at)
    }
}

impl Worker {
    /// Asks all workers, this one first, and lets [`Worker::conclude`] write the reply. Inside
    /// EXEC only this one is waited for, because the next command of the transaction cannot wait.
    pub(crate) fn ask(&mut self, conn: &mut Conn, question: &Question) {
        let this = self.id;
        let waits = !conn.in_exec && self.is_too_early(question);
        let mut commands = self.interrupted_by(question);
        let mut own = if waits { None } else { Some(self.answer(question, Some(conn))) };
        commands.retain(|command| self.clients.is_pending(*command));
        // The runtime is queried like one more worker.
        let runtime =
            matches!(question, Question::Status | Question::Info(_) | Question::Memory { .. });
        if self.config.workers == 1 && !runtime && commands.is_empty() || conn.in_exec {
            if question.changes() {
                self.turn.broadcast_question(&self.topology, question);
            }
            return self.conclude(conn, question, own.into_iter().collect());
        }
        let others = usize::from(self.config.workers) - 1 + usize::from(runtime);
        let delayed = own.take_if(|_| !commands.is_empty());
        let missing = others + usize::from(own.is_none());
        let mut job =
            self.jobs.new_job(Origin::Local(conn.id), conn.proto, Work::Ask(question.clone()), &[]);
        job.state = State::Asking { missing, answers: own.into_iter().collect() };
        conn.parked = Some(Parked::Job(job.id));
        if waits {
            self.cluster.early_questions.questions.push((this, job.id, question.clone()));
        }
        if let Some(answer) = delayed {
            self.clients.interruptions.delay(
                self.turn.now.mono,
                Asker::Job(this, job.id),
                answer,
                commands,
            );
        }
        for worker in (0..self.config.workers).filter(|&w| w != this) {
            self.turn.send(worker, Message::Ask { job: job.id, question: question.clone() });
        }
        if runtime {
            self.turn.effects.push(Effect::Observe { job: job.id });
        }
        self.jobs.by_id.insert(job.id, job);
    }

    pub(crate) fn on_ask(&mut self, from: WorkerId, job: JobId, question: &Question) {
        if self.is_too_early(question) {
            return self.cluster.early_questions.questions.push((from, job, question.clone()));
        }
        self.answer_to(Asker::Job(from, job), question);
    }

    /// Answers a question, once the commands that it interrupts have ended.
    pub(crate) fn answer_to(&mut self, asker: Asker, question: &Question) {
        let mut commands = self.interrupted_by(question);
        let answer = self.answer(question, None);
        commands.retain(|command| self.clients.is_pending(*command));
        if commands.is_empty() {
            self.send_answer(asker, answer);
        } else {
            self.clients.interruptions.delay(self.turn.now.mono, asker, answer, commands);
        }
    }

    fn send_answer(&mut self, asker: Asker, answer: Answer) {
        match asker {
            Asker::Job(worker, job) if worker == self.id => self.on_answer(job, answer),
            Asker::Job(worker, job) => self.turn.send(worker, Message::Answer { job, answer }),
            Asker::Node(inquirer) => inquirer.answer(&mut self.links, self.config.workers, answer),
        }
    }

    /// Disconnects the killed clients whose time is up, and sends the answers that are due.
    pub(crate) fn end_interruptions(&mut self) {
        let now = self.turn.now.mono;
        while let Some(client) = self.clients.interruptions.pop_overdue(now) {
            departure::disconnect(self, client);
        }
        for (asker, answer) in self.clients.take_due_answers(now) {
            self.send_answer(asker, answer);
        }
    }

    /// Whether the answer would count keys too soon after a restart, while replicas still wait to
    /// learn which journal entries are committed.
    fn is_too_early(&self, question: &Question) -> bool {
        let is_behind = |local: &Shard| {
            let replica = local.replica.as_ref().filter(|replica| replica.is_here());
            replica.is_some_and(|replica| replica.applied_index < local.log.last_index())
        };
        matches!(question, Question::Info(_))
            && self.topology.in_cluster()
            && self.turn.now.mono < self.metrics.started.mono + CATCH_UP_MS
            && self.shards.iter().any(is_behind)
    }

    /// Retries the deferred questions when due.
    pub(crate) fn answer_early_questions(&mut self) {
        let now = self.turn.now.mono;
        if self.cluster.early_questions.deadline().is_some_and(|at| at <= now) {
            self.cluster.early_questions.check_at = now + RECHECK_MS;
            for (from, job, question) in std::mem::take(&mut self.cluster.early_questions.questions)
            {
                self.on_ask(from, job, &question);
            }
        }
    }

    pub(crate) fn on_answer(&mut self, id: JobId, answer: Answer) {
        let Some(job) = self.jobs.by_id.get_mut(&id) else { return };
        let State::Asking { missing, answers } = &mut job.state else { return };
        answers.push(answer);
        *missing -= 1;
        if *missing > 0 {
            return;
        }
        let job = self.jobs.by_id.remove(&id).expect("it was just here");
        let (State::Asking { answers, .. }, Work::Ask(question), Origin::Local(conn)) =
            (job.state, job.work, job.origin)
        else {
            return;
        };
        let Some(mut client) = self.clients.connected.remove(&conn) else { return };
        if client.conn.parked == Some(Parked::Job(id)) {
            client.conn.parked = None;
            self.clients.resumed.push(conn);
        }
        self.conclude(&mut client.conn, &question, answers);
        self.put_back(client);
    }
}
