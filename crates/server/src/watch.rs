//! Collects the status of this node and its peers, for HTTP and `QUORATE STATUS CLUSTER`.
//!
//! A status is a snapshot of all workers, taken between turns. It is cached for [`FRESH`], so
//! frequent requests do not load the workers.
//!
//! Every node records its last few minutes, even without `--http`, and serves them to peers over
//! the links. A node queries its peers only when it is asked. An operator therefore needs no other
//! connections or passwords.
//!
//! ```text
//! question   JSON of a cursor: how much of the history the requester has
//! answer     JSON of a report
//! ```

use crate::inbox::Input;
use crate::membership::Client;
use crate::peers::RuntimeHandles;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_client::survey::Survey;
use quorate_client::verdict::Progress;
use quorate_client::verdict::readiness;
use quorate_cluster::status::NodeStatus;
use quorate_dashboard::{Cursor, Observer, Recorder, Report, View};
use quorate_node::{Admission, Credentials};
use quorate_protocol::status_query::StatusQuery;
use quorate_resp::{Proto, Reply};
use serde::Serialize as _;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, timeout, timeout_at};

/// The time in which a replica that keeps up applies a committed entry.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(500);

/// The interval between access checks while the node fetches the users, which takes seconds at most.
const ADMISSION_RETRY: Duration = Duration::from_millis(50);

/// Timeout for a worker's response. A healthy turn takes milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Age of a cached status.
/// At the bound: the workers are queried again.
const FRESH: Duration = Duration::from_millis(100);

/// Age of a cached survey or dashboard view, shared by all viewers.
/// At the bound: the peers are queried again.
pub(crate) const VIEW_FRESH: Duration = Duration::from_millis(700);

/// Time that a survey or dashboard view waits for peers' reports.
/// At the bound: a recent report is reused, or the node is shown as silent.
const REPORT_TIMEOUT: Duration = Duration::from_millis(900);

/// Maximum age of a reused report.
const REPORT_LASTS: Duration = Duration::from_millis(1_900);

/// Round trips that extend both times: a first report is several TCP windows long.
const REPORT_ROUND_TRIPS: u64 = 4;

/// Queued status messages from peers.
/// At the bound: they are dropped, and the next view retries.
const MESSAGE_BATCHES_MAX: usize = 256;

const RECORD_EVERY: Duration = Duration::from_secs(1);

/// A status visits every shard, so an idle node skips one status per this many shards.
const SHARDS_PER_SKIP: usize = 500;

/// Consecutive seconds that an idle node records without a status.
/// At the bound: it takes one.
const IDLE_SKIPS_MAX: usize = 20;

/// Carries status messages from the links.
pub(crate) type MessageBatches = mpsc::Sender<(NodeId, StatusQuery)>;

/// Creates the channel from the links to [`Watch::run`].
pub(crate) fn message_batches() -> (MessageBatches, mpsc::Receiver<(NodeId, StatusQuery)>) {
    mpsc::channel(MESSAGE_BATCHES_MAX)
}

/// Clients that wait for `QUORATE STATUS CLUSTER`.
/// At the bound: `TRYAGAIN`.
const SURVEY_REQUESTS_MAX: usize = 1_024;

/// Carries `QUORATE STATUS CLUSTER` from the workers.
pub(crate) type SurveyRequests = mpsc::Sender<(Client, Proto)>;

/// Creates the channel from the workers to [`Watch::run`].
pub(crate) fn survey_requests() -> (SurveyRequests, mpsc::Receiver<(Client, Proto)>) {
    mpsc::channel(SURVEY_REQUESTS_MAX)
}

pub(crate) struct Watch {
    around: RuntimeHandles,
    /// The last snapshot, and when it was taken.
    snapshot: tokio::sync::Mutex<Option<(Instant, Arc<NodeStatus>)>>,
    recorder: Mutex<Recorder>,
    /// The last report of each other node, and when it came.
    reports: Mutex<BTreeMap<NodeId, (Instant, Report)>>,
    reported: Notify,
    views: tokio::sync::Mutex<Views>,
    /// The last survey for a route, and when it ended.
    survey: tokio::sync::Mutex<Option<(Instant, Arc<Survey>)>>,
}

#[derive(Default)]
struct Views {
    observer: Observer,
    /// The cached view and its creation time.
    last: Option<(Instant, Arc<View>)>,
}

impl Watch {
    pub(crate) fn new(around: RuntimeHandles) -> Self {
        Self {
            around,
            snapshot: tokio::sync::Mutex::default(),
            recorder: Mutex::default(),
            reports: Mutex::default(),
            reported: Notify::new(),
            views: tokio::sync::Mutex::default(),
            survey: tokio::sync::Mutex::default(),
        }
    }

    /// Records history and handles peers' status messages forever.
    pub(crate) async fn run(
        &self,
        mut message_batches: mpsc::Receiver<(NodeId, StatusQuery)>,
        requests: mpsc::Receiver<(Client, Proto)>,
    ) {
        let hear = async {
            while let Some((from, message_batch)) = message_batches.recv().await {
                self.hear(from, message_batch).await;
            }
        };
        tokio::join!(self.record(), hear, self.answer_clients(requests));
    }

    /// Answers all waiting clients from one round of queries, which begins after their requests.
    async fn answer_clients(&self, mut requests: mpsc::Receiver<(Client, Proto)>) {
        let mut waiting = Vec::new();
        while requests.recv_many(&mut waiting, SURVEY_REQUESTS_MAX).await > 0 {
            let all = self.statuses().await.map(|(own, others)| [vec![own], others].concat());
            for (Client { worker, conn, reply_id }, proto) in waiting.drain(..) {
                let mut reply = Vec::new();
                let mut out = Reply::new(&mut reply, proto);
                match &all {
                    Ok(all) => all.serialize(&mut out).expect("a status has no maps of its own"),
                    Err(why) => out.error(format!("ERR {why}").as_bytes()),
                }
                self.around.inboxes.send(worker, Input::Controlled { conn, reply_id, reply });
            }
        }
    }

    /// Returns a recent survey of the cluster.
    pub(crate) async fn survey(&self, age_max: Duration) -> Result<Arc<Survey>, String> {
        let mut last = self.survey.lock().await;
        if let Some((_, survey)) = last.as_ref().filter(|(at, _)| at.elapsed() < age_max) {
            return Ok(Arc::clone(survey));
        }
        let (own, others) = self.statuses().await?;
        let survey = Arc::new(Survey::by_node(own, others.into_iter()));
        *last = Some((Instant::now(), Arc::clone(&survey)));
        Ok(survey)
    }

    /// Whether this node soon has all that was committed at the time of a survey.
    pub(crate) async fn reaches(&self, survey: &Survey) -> bool {
        tokio::time::sleep(CATCH_UP_PAUSE).await;
        let later = self.take_snapshot(Instant::now() + ANSWER_TIMEOUT).await;
        later.is_ok_and(|later| readiness::has_reached(&later, survey))
    }

    /// Returns new statuses of this node, and of the peers that answer in time.
    async fn statuses(&self) -> Result<(NodeStatus, Vec<NodeStatus>), String> {
        let began = Instant::now();
        let own = self.take_snapshot(began + ANSWER_TIMEOUT).await?;
        let reports = self.gather(&own, |_| Cursor::end()).await.into_iter();
        let others = reports.filter(|(at, _)| *at >= began).map(|(_, report)| report.status);
        Ok((own, others.collect()))
    }

    /// Adds a sample to the history every second.
    async fn record(&self) {
        let mut ticks = tokio::time::interval(RECORD_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut skips, mut progress) = (0, Progress::default());
        loop {
            ticks.tick().await;
            if !self.around.observed.take_activity() && skips > 0 && progress.is_idle() {
                skips -= 1;
                locked(&self.recorder).note_idle();
                continue;
            }
            skips = 0;
            // Bypass the cache, so that the first request after a pause gets a fresh status.
            if let Ok(status) = self.take_snapshot(Instant::now() + ANSWER_TIMEOUT).await {
                skips = (status.shards.len() / SHARDS_PER_SKIP).min(IDLE_SKIPS_MAX);
                locked(&self.recorder).note(&status);
                self.around.observed.waits(progress.note(&status));
                // The workers notice a lost majority themselves.
                if status.quorum && !readiness::serving(&status).is_empty() {
                    self.around.inboxes.send(0, Input::Unfit);
                }
            }
        }
    }

    /// Handles a status message. A malformed one is dropped, so its sender appears silent.
    async fn hear(&self, from: NodeId, message_batch: StatusQuery) -> Option<()> {
        match message_batch {
            StatusQuery::Question(body) => {
                let report = self.report(&serde_json::from_slice(&body).ok()?).await.ok()?;
                self.around.outboxes.send_now(from, StatusQuery::Answer(json(&report)).encode());
            }
            StatusQuery::Answer(body) => {
                let report = serde_json::from_slice(&body).ok();
                let report = report.filter(|report: &Report| report.status.node == from)?;
                locked(&self.reports).insert(from, (Instant::now(), report));
                self.reported.notify_waiters();
            }
        }
        Some(())
    }

    /// Returns the node's status, or an error that names the unresponsive worker.
    pub(crate) async fn status(&self) -> Result<Arc<NodeStatus>, String> {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let mut last = self.snapshot.lock().await;
        if let Some((at, status)) = &*last
            && at.elapsed() < FRESH
        {
            return Ok(Arc::clone(status));
        }
        // Time spent waiting for another caller's snapshot counts towards the deadline.
        let status = Arc::new(self.take_snapshot(deadline.max(Instant::now() + FRESH)).await?);
        *last = Some((Instant::now(), Arc::clone(&status)));
        Ok(status)
    }

    async fn take_snapshot(&self, deadline: Instant) -> Result<NodeStatus, String> {
        let RuntimeHandles { inboxes, observed, .. } = &self.around;
        let ask = |worker| {
            let (sender, receiver) = oneshot::channel();
            inboxes.send(worker, Input::Status(sender));
            receiver
        };
        let (mut workers, mut config) = (Vec::new(), None);
        for (worker, answer) in (0..inboxes.len()).map(ask).enumerate() {
            match timeout_at(deadline, answer).await {
                Ok(Ok((as_now, status))) => {
                    config = Some(as_now);
                    workers.push(status);
                }
                Ok(Err(_)) => return Err("the node has stopped".into()),
                Err(_) => return Err(format!("worker {worker} does not answer")),
            }
        }
        let status =
            config.and_then(|config| NodeStatus::new(&config, workers, Some(observed.facts())));
        Ok(status.expect("a node has a worker"))
    }

    /// Returns the node id in the last snapshot, or 0 if there is none.
    pub(crate) async fn node(&self) -> NodeId {
        self.snapshot.lock().await.as_ref().map_or(0, |(_, status)| status.node)
    }

    /// Milliseconds since the node started.
    pub(crate) fn now_ms(&self) -> Millis {
        self.around.clock.now().mono
    }

    /// Checks whether `who` may see the dashboard. Like a client, it waits until a starting node has
    /// the users, so the result is never [`Admission::Undecided`].
    pub(crate) async fn admission(&self, who: Option<Credentials>) -> Result<Admission, String> {
        loop {
            let (sender, receiver) = oneshot::channel();
            self.around.inboxes.send(0, Input::Admission(who.clone(), sender));
            match timeout(ANSWER_TIMEOUT, receiver).await.ok().and_then(Result::ok) {
                Some(Admission::Undecided) => tokio::time::sleep(ADMISSION_RETRY).await,
                answer => return answer.ok_or_else(|| "worker 0 does not answer".into()),
            }
        }
    }

    /// Whether protected mode keeps other machines out, by the users that the node has so far.
    pub(crate) async fn admits_only_local(&self) -> Result<bool, String> {
        let (sender, receiver) = oneshot::channel();
        self.around.inboxes.send(0, Input::AdmitsOnlyLocal(sender));
        let answer = timeout(ANSWER_TIMEOUT, receiver).await.ok().and_then(Result::ok);
        answer.ok_or_else(|| "worker 0 does not answer".into())
    }

    /// The cluster as this node sees it.
    pub(crate) async fn view(&self) -> Result<Arc<View>, String> {
        let Views { observer, last } = &mut *self.views.lock().await;
        if let Some((_, view)) = last.as_ref().filter(|(at, _)| at.elapsed() < VIEW_FRESH) {
            return Ok(Arc::clone(view));
        }
        let status = self.status().await?;
        let others = self.gather(&status, |node| observer.cursor(node)).await;
        let others = others.into_iter().map(|(_, report)| report).collect();
        let own = self.report(&observer.cursor(status.node)).await?;
        let view = Arc::new(observer.view(self.around.clock.now().wall, own, others));
        *last = Some((Instant::now(), Arc::clone(&view)));
        Ok(view)
    }

    /// Queries the peers that have a link. Returns their latest reports, and when each came.
    async fn gather(
        &self,
        own: &NodeStatus,
        cursor: impl Fn(NodeId) -> Cursor,
    ) -> Vec<(Instant, Report)> {
        let nodes = Vec::from_iter(own.peers.iter().filter(|it| it.up).map(|it| it.node));
        let travel = Duration::from_millis(REPORT_ROUND_TRIPS * own.farthest_ms());
        let sent_at = Instant::now();
        for &node in &nodes {
            let question = StatusQuery::Question(json(&cursor(node)));
            self.around.outboxes.send_now(node, question.encode());
        }
        let has_answered =
            |node: &NodeId| locked(&self.reports).get(node).is_some_and(|(at, _)| *at >= sent_at);
        let all_answer = async {
            while !nodes.iter().all(has_answered) {
                self.reported.notified().await;
            }
        };
        let _ = timeout(REPORT_TIMEOUT + travel, all_answer).await;
        let mut reports = locked(&self.reports);
        reports.retain(|node, (at, _)| {
            nodes.contains(node) && at.elapsed() < REPORT_LASTS + 2 * travel
        });
        reports.values().cloned().collect()
    }

    async fn report(&self, known: &Cursor) -> Result<Report, String> {
        let status = self.take_snapshot(Instant::now() + ANSWER_TIMEOUT).await?;
        Ok(locked(&self.recorder).report(status, known))
    }
}

fn json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("its maps have names or numbers for keys")
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}
