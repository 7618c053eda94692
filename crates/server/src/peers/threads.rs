//! The threads that carry the links. A connection stays on the thread that had the fewest when it began.
//!
//! On a large machine, a link also gets a thread for each direction of its socket (`socket.rs`).

use super::Counted;
use crate::error::ServeError;
use quorate_node::WorkerId;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{LocalSet, spawn_local};

const WORKERS_PER_THREAD: WorkerId = 2;
/// This many workers can send more than one thread can carry over a link.
const DIVIDED_FROM_WORKERS: WorkerId = 4;
/// Reading, framing and writing.
const STAGES: WorkerId = 3;

/// Starts a task. The roster and the bound on strangers limit how many wait.
type Job = Box<dyn FnOnce() + Send>;

#[derive(Clone)]
pub(super) struct Threads {
    all: Vec<Thread>,
    divides_links: bool,
}

/// A thread that counts as having one more connection until this is dropped.
pub(super) struct Assigned {
    thread: Thread,
    _counted: Counted,
}

#[derive(Clone)]
struct Thread {
    jobs: UnboundedSender<Job>,
    connections: Arc<AtomicUsize>,
}

impl Threads {
    /// Starts the threads of a node with this many workers.
    pub(super) fn start(workers: WorkerId) -> Result<Self, ServeError> {
        let start = |number| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(ServeError::Thread)?;
            let (jobs, queue) = unbounded_channel();
            crate::serve::spawn(format!("peers {number}"), move || {
                LocalSet::new().block_on(&runtime, serve(queue));
            })?;
            Ok(Thread { jobs, connections: Arc::default() })
        };
        let divides_links = workers >= DIVIDED_FROM_WORKERS;
        let count = workers.div_ceil(WORKERS_PER_THREAD) * if divides_links { STAGES } else { 1 };
        Ok(Self { all: (0..count).map(start).collect::<Result<_, ServeError>>()?, divides_links })
    }

    /// Uses only the calling thread.
    pub(super) fn current() -> Self {
        let (jobs, queue) = unbounded_channel();
        spawn_local(serve(queue));
        Self { all: vec![Thread { jobs, connections: Arc::default() }], divides_links: false }
    }

    /// Returns a thread for one direction of a link, if links are divided.
    pub(super) fn helper(&self) -> Option<Assigned> {
        self.divides_links.then(|| self.assign())
    }

    fn assign(&self) -> Assigned {
        let thread = self
            .all
            .iter()
            .min_by_key(|it| it.connections.load(Relaxed))
            .expect("there is a thread");
        Assigned { thread: thread.clone(), _counted: Counted::new(&thread.connections) }
    }

    /// Runs the task of a connection.
    pub(super) fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        task: impl FnOnce() -> F + Send + 'static,
    ) {
        let assigned = self.assign();
        assigned.thread.clone().spawn(|| async {
            task().await;
            drop(assigned);
        });
    }

    /// Runs a task that carries no traffic.
    pub(super) fn spawn_uncounted<F: Future<Output = ()> + 'static>(
        &self,
        task: impl FnOnce() -> F + Send + 'static,
    ) {
        self.all[0].spawn(task);
    }
}

impl Assigned {
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.thread.spawn(|| task);
    }
}

impl Thread {
    fn spawn<F: Future<Output = ()> + 'static>(&self, task: impl FnOnce() -> F + Send + 'static) {
        // Sending fails only during shutdown.
        let _ = self.jobs.send(Box::new(|| drop(spawn_local(task()))));
    }
}

async fn serve(mut queue: UnboundedReceiver<Job>) {
    while let Some(job) = queue.recv().await {
        job();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_connections_are_spread_over_the_threads() {
        let (threads, (names, seen)) = (Threads::start(3).unwrap(), std::sync::mpsc::channel());
        for names in vec![names; 4] {
            threads.spawn(move || {
                names.send(std::thread::current().name().unwrap().to_owned()).unwrap();
                std::future::pending()
            });
        }
        let mut seen = Vec::from_iter(seen);
        seen.sort();
        assert_eq!(seen, ["peers 0", "peers 0", "peers 1", "peers 1"]);
    }
}
