//! The threads that carry the links. A connection stays on the thread that had the fewest when it began.

use super::Counted;
use crate::error::ServeError;
use quorate_node::WorkerId;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{LocalSet, spawn_local};

const WORKERS_PER_THREAD: WorkerId = 2;

/// Starts a task. The roster and the bound on strangers limit how many wait.
type Job = Box<dyn FnOnce() + Send>;

#[derive(Clone)]
pub(super) struct Threads(Vec<Thread>);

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
        (0..workers.div_ceil(WORKERS_PER_THREAD)).map(start).collect::<Result<_, _>>().map(Self)
    }

    /// Uses only the calling thread.
    pub(super) fn current() -> Self {
        let (jobs, queue) = unbounded_channel();
        spawn_local(serve(queue));
        Self(vec![Thread { jobs, connections: Arc::default() }])
    }

    /// Runs the task of a connection.
    pub(super) fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        task: impl FnOnce() -> F + Send + 'static,
    ) {
        let thread =
            self.0.iter().min_by_key(|it| it.connections.load(Relaxed)).expect("there is a thread");
        let counted = Counted::new(&thread.connections);
        thread.spawn(|| async {
            task().await;
            drop(counted);
        });
    }

    /// Runs a task that carries no traffic.
    pub(super) fn spawn_uncounted<F: Future<Output = ()> + 'static>(
        &self,
        task: impl FnOnce() -> F + Send + 'static,
    ) {
        self.0[0].spawn(task);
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
        let (threads, (names, seen)) = (Threads::start(4).unwrap(), std::sync::mpsc::channel());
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
