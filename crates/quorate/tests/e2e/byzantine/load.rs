//! Clients that increment and read one counter, and the check that their history is linearizable.

use crate::support::{Client, eventually};
use quorate_sim::check::{Adds, Counter, Fate, History, Search, Verdict};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const CLIENTS: usize = 4;

type Calls = History<(), Adds, Option<i64>>;

#[derive(Default)]
struct Shared {
    history: Mutex<Calls>,
    stops: AtomicBool,
}

pub(super) struct Load {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    pub(super) fn start(gateway: SocketAddr) -> Self {
        let shared = Arc::<Shared>::default();
        let spawn = |id| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || shared.run(id, gateway))
        };
        Self { threads: (0..CLIENTS).map(spawn).collect(), shared }
    }

    pub(super) fn expect_progress(&self) {
        let answered = || self.shared.history().count(Fate::Answered);
        let goal = answered() + 40;
        eventually("the space to make progress", || (answered() >= goal).then_some(()));
    }

    /// Stops the clients and checks their history. Returns the number of failed requests.
    pub(super) fn check(mut self) -> u64 {
        self.shared.stops.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|it| it.join().expect("all replies are plausible"));
        let history = self.shared.history();
        assert_eq!(
            Search::default().check(&Counter, &history.by_key()[&()]),
            Verdict::Linearizable
        );
        history.count(Fate::Refused) + history.count(Fate::Unknown)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stops.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    fn history(&self) -> MutexGuard<'_, Calls> {
        self.history.lock().expect("no client has panicked")
    }

    fn run(&self, id: usize, gateway: SocketAddr) {
        let (op, name) = if id == 0 { (Adds::Read, "GET") } else { (Adds::Add(1), "INCR") };
        let mut connection = None;
        while !self.stops.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(5));
            let Some(client) = &mut connection else {
                connection = Client::connect(gateway, Duration::from_secs(60)).ok();
                continue;
            };
            let call = self.history().call(id, (), op, 0);
            match client.try_call(&[name, "l:count"]) {
                Err(_) => connection = None,
                Ok(reply) if reply.is_null() => self.history().answered(call, Some(None), 0),
                Ok(reply) if reply.text().starts_with("UNKNOWN") => {}
                Ok(reply) if reply.text().starts_with("NOQUORUM") => self.history().refused(call),
                Ok(reply) => {
                    assert!(reply.number().is_some(), "{reply:?}");
                    self.history().answered(call, Some(reply.number()), 0);
                }
            }
        }
    }
}
