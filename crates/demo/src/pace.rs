//! The simulation thread: paces simulated time to real time and serves the socket thread.

use crate::cluster::Ports;
use crate::faults::{Action, Node};
use crate::ports::{Socket, Visitors};
use crate::show::Show;
use crate::view::View;
use crate::watch::Watch;
use quorate_sim::{MILLISECOND, Micros, SECOND};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::oneshot;

/// Requests queued for the simulation.
/// At the bound: browsers get 503 and new clients are disconnected.
const REQUESTS_MAX: usize = 1_024;

/// Simulated time between checks for requests.
const SLICE_US: Micros = 20 * MILLISECOND;

/// Lag of simulated time.
/// At the bound: the demo stops catching up and displays its speed.
const BEHIND_US_MAX: Micros = 500 * MILLISECOND;

/// Simulated wall clocks that lag by this much, as after a suspend, are stepped forward.
const CLOCKS_BEHIND_US: Micros = 10 * SECOND;

const SPEED_WINDOW: Duration = Duration::from_secs(3);

/// The longest sleep. `SHORT_NAP` applies while a Redis client is connected, to keep replies on
/// time.
const NAP: Duration = Duration::from_millis(20);
const SHORT_NAP: Duration = Duration::from_millis(1);

/// Scripts nest deeply, and all nodes run on this one thread.
const STACK_BYTES: usize = 16 << 20;

/// A request from the socket thread.
pub(crate) enum Request {
    View(oneshot::Sender<View>),
    /// A node's dashboard view; `None` if the node does not answer.
    Cluster(Node, oneshot::Sender<Option<quorate_dashboard::View>>),
    Act(Action, oneshot::Sender<()>),
    /// A client has connected to a port.
    Visit(Socket),
    /// A client has sent data.
    Wake,
}

/// Sends requests to the simulation thread.
#[derive(Clone)]
pub(crate) struct Handle(SyncSender<Request>);

impl Handle {
    /// Returns false if the queue is full.
    pub(crate) fn send(&self, request: Request) -> bool {
        self.0.try_send(request).is_ok()
    }

    /// Returns `None` if the queue is full.
    pub(crate) async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Option<T> {
        let (sender, answer) = oneshot::channel();
        self.send(request(sender));
        answer.await.ok()
    }
}

/// Starts the thread and waits until the cluster serves. The future yields the reason if the thread
/// ends.
pub(crate) async fn start(ports: Ports) -> Result<(Handle, impl Future<Output = String>), String> {
    let (handle, requests) = sync_channel(REQUESTS_MAX);
    let (end_sender, end) = oneshot::channel();
    let thread = std::thread::Builder::new().name("simulation".into()).stack_size(STACK_BYTES);
    let spawned = thread.spawn(move || {
        let failure = Show::new(ports, wall_us()).map(|show| run(show, &requests));
        end_sender.send(failure.unwrap_or_else(|why| why))
    });
    spawned.map_err(|error| format!("cannot start the simulation thread: {error}"))?;
    let ended = async {
        let why = end.await.unwrap_or_else(|_| "an assertion failed".into());
        format!("the demo hit a bug, please report it: {why}")
    };
    let handle = Handle(handle);
    match handle.ask(Request::View).await {
        Some(_) => Ok((handle, ended)),
        None => Err(ended.await),
    }
}

/// Returns only if the simulation detects a failure.
fn run(mut show: Show, requests: &Receiver<Request>) -> String {
    let (mut visitors, mut watch) = (Visitors::default(), Watch::default());
    let mut pace = Pace::new(Instant::now(), show.sim.now());
    loop {
        let due = pace.due(Instant::now(), show.sim.now());
        show.run_until(due.min(show.sim.now() + SLICE_US));
        if let Some(failure) = show.sim.failure() {
            return failure.into();
        } else if wall_us() > show.sim.time_us() + CLOCKS_BEHIND_US {
            show.sim.set_time(wall_us());
        }
        watch.record(&show.sim);
        visitors.pump(&mut show);

        let nap = if visitors.is_empty() { NAP } else { SHORT_NAP };
        let nap = if show.sim.now() < due { Duration::ZERO } else { nap };
        let first = requests.recv_timeout(nap).ok();
        for request in first.into_iter().chain(requests.try_iter().take(REQUESTS_MAX)) {
            // The requester may have disconnected.
            match request {
                Request::View(to) => drop(to.send(View::of(&show, pace.slow_percent))),
                Request::Cluster(from, to) => drop(to.send(watch.view(&show.sim, from))),
                Request::Act(action, to) => {
                    show.act(action);
                    let _ = to.send(());
                }
                Request::Visit(socket) => visitors.admit(&mut show.sim, socket),
                Request::Wake => {}
            }
        }
    }
}

/// Maps real time to simulated time.
struct Pace {
    /// A real time and its corresponding simulated time.
    origin: (Instant, Micros),
    /// The start of the current measurement window.
    window: (Instant, Micros),
    /// The last window's speed as a percentage of real time, if much slower.
    slow_percent: Option<u64>,
}

impl Pace {
    fn new(real: Instant, simulated: Micros) -> Self {
        Self { origin: (real, simulated), window: (real, simulated), slow_percent: None }
    }

    fn due(&mut self, real: Instant, simulated: Micros) -> Micros {
        let passed = real - self.window.0;
        if passed >= SPEED_WINDOW {
            let percent = 100 * (simulated - self.window.1) / passed.as_micros() as u64;
            self.slow_percent = (percent < 80).then_some(percent);
            self.window = (real, simulated);
        }
        let due = self.origin.1 + (real - self.origin.0).as_micros() as u64;
        if due > simulated + BEHIND_US_MAX {
            self.origin = (real, simulated + BEHIND_US_MAX);
        }
        due.min(simulated + BEHIND_US_MAX)
    }
}

fn wall_us() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lagging_simulation_reports_its_speed_and_does_not_race() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut pace = Pace::new(start, 0);
        assert_eq!((pace.due(at(4), 4 * SECOND), pace.slow_percent), (4 * SECOND, None));
        assert_eq!(pace.due(at(8), 5 * SECOND), 5 * SECOND + BEHIND_US_MAX);
        assert_eq!(pace.slow_percent, Some(25));
        assert_eq!(pace.due(at(12), 9 * SECOND + 100_000), 9 * SECOND + BEHIND_US_MAX);
        assert_eq!(pace.slow_percent, None);
    }
}
