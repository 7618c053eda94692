//! Follows a Redis server, or every primary of a Redis Cluster (`REPLICAOF`).
//!
//! Each primary has a replication link of its own. Their slots are disjoint, so the links need no common
//! order. That no longer holds once slots move, and following then stops with an error.
//!
//! ```text
//! redis_sync/follow/stream.rs      one link: full sync, command stream, reconnecting
//! redis_sync/follow/server.rs      its connection, over channel.rs and with login.rs
//! redis_sync/follow/commands.rs    transactions and databases in the command stream
//! redis_sync/follow/translate.rs   commands that need rewriting
//! redis_sync/follow/topology.rs    the primaries of a Redis Cluster
//! redis_sync/follow/libraries.rs   the libraries of a primary
//! redis_sync/follow/progress.rs    shared state, and reports to the workers and the source
//! redis_sync/follow/recorder.rs    stores that state
//! redis_sync/follow/probe.rs       what a server says of its replication
//! redis_sync/follow/watch.rs       the source's other replicas, and its failovers
//! redis_sync/follow/cutover.rs     compares that state with the source
//! ```

mod channel;
mod commands;
pub(super) mod cutover;
mod libraries;
mod login;
mod probe;
mod progress;
mod recorder;
mod server;
mod stream;
mod topology;
mod translate;
mod watch;

use crate::inbox::Inboxes;
use crate::serve::spawn;
use login::Login;
use probe::Probe;
use progress::{Link, Shared};
use quorate_cluster::source_record::{SourceRecord, address_of};
use quorate_node::Source;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use stream::Stream;
use topology::Topology;

/// How often a Redis Cluster is checked for changes.
const POLL_PAUSE: Duration = Duration::from_secs(1);

/// Follows one source until it is dropped.
pub(super) struct Follower {
    shared: Arc<Shared>,
    reports: Option<JoinHandle<()>>,
}

/// What a follower finds when it starts.
pub(super) struct Inheritance {
    record: SourceRecord,
    link: Link,
    /// Overrides `tls-replication`, which a restart resets and other nodes may lack.
    needs_tls: bool,
}

impl Inheritance {
    /// Continues at the record's position, if it has one. `is_same` says that the source is the record's.
    pub(super) fn of(record: SourceRecord, is_same: bool) -> Self {
        let link = record.position.as_ref().map(|it| Link::at(it, record.heard_s));
        Self { link: link.unwrap_or_default(), needs_tls: is_same && record.uses_tls, record }
    }

    /// The next source has nothing to do with the replicas of the last.
    pub(super) fn forget_replicas(&mut self) {
        self.record.replicas.clear();
    }
}

/// Whether a server has all the data that a record describes.
pub(super) fn may_continue_at(inboxes: &Inboxes, record: &SourceRecord, source: &Source) -> bool {
    let address = address_of(&source.host, source.port);
    record.position.as_ref().is_some_and(|it| {
        Login::query(inboxes, record.uses_tls)
            .is_ok_and(|login| Probe::of(&address, &login).contains(&it.id, it.offset))
    })
}

impl Follower {
    /// `own` is this node's replication id and port.
    pub(super) fn start(
        source: Source,
        inboxes: &Inboxes,
        own: (String, u16),
        write_bytes_max: usize,
        mut inheritance: Inheritance,
    ) -> Result<Self, String> {
        inheritance.record.links.iter_mut().for_each(|it| it.is_up = false);
        let name = address_of(&source.host, source.port);
        tracing::info!("following {name}");
        let shared =
            Arc::new(Shared::new(source, inboxes.clone(), own, write_bytes_max, inheritance));

        let stream = Stream::new(Arc::clone(&shared), 0, name.clone())?;
        let reporter = Arc::clone(&shared);
        let reports = spawn("follow: reports".into(), move || reporter.report());
        let reports = Some(reports.map_err(|error| error.to_string())?);
        let follower = Self { shared: Arc::clone(&shared), reports };
        let watched = Arc::clone(&shared);
        spawn("follow: watch".into(), move || watch::run(&watched))
            .map_err(|error| error.to_string())?;
        let started = Arc::clone(&shared);
        let run = move || {
            if let Some(Err(why)) = stream.run().map(|found| follow_cluster(&shared, found)) {
                shared.fail(&why);
            }
            tracing::info!("following {name} has ended");
        };
        spawn("follow".into(), run).map_err(|error| error.to_string())?;
        // A restart resumes only what has a record, and that should say whether the source is there.
        // After a failure, the reports try again.
        started.pause(progress::REPORT_PAUSE);
        let _ = started.persist();
        Ok(follower)
    }

    /// Whether this request changes nothing. `REPLACE` starts over if something was left out.
    pub(super) fn follows(&self, source: &Source) -> bool {
        let Source { host, port, .. } = &self.shared.source;
        let starts_over = source.replaces && self.shared.facts().left_out > 0;
        (host, *port) == (&source.host, source.port)
            && !starts_over
            && !self.shared.state().is_stopped
    }

    /// Whether it is still following, and not a Redis Cluster.
    pub(super) fn has_one_link(&self) -> bool {
        let state = self.shared.state();
        !state.is_stopped && state.topology.is_none()
    }

    /// Whether a server has taken over from the source, which is not a Redis Cluster.
    pub(super) fn may_continue_at(&self, source: &Source) -> bool {
        let (begun, address) = (Instant::now(), address_of(&source.host, source.port));
        let mut facts = self.shared.facts();
        // Queued commands may be ones that the server lacks.
        while facts.is_behind
            && begun.elapsed() < cutover::CATCH_UP_MAX
            && self.shared.pause(cutover::POLL_PAUSE)
        {
            facts = self.shared.facts();
        }
        facts.primaries.is_empty()
            && !facts.is_behind
            && !facts.id.is_empty()
            && self
                .shared
                .login()
                .is_ok_and(|login| Probe::of(&address, &login).contains(&facts.id, facts.offset))
    }

    /// Stops. If the next follower `continues` the same history, it needs no full sync.
    pub(super) fn hand_over(self, continues: bool) -> Inheritance {
        let shared = Arc::clone(&self.shared);
        drop(self);
        let mut record = shared.record();
        let link = continues.then(|| std::mem::take(&mut shared.state().links[0]));
        record.position = record.position.filter(|_| continues);
        Inheritance {
            record,
            link: link.unwrap_or_default(),
            needs_tls: continues && shared.needs_tls,
        }
    }

    /// Stops, and stores the position for the next start.
    pub(super) fn suspend(self) {
        self.shared.stop();
        self.shared.settle(Duration::ZERO);
        if let Err(why) = self.shared.persist() {
            tracing::warn!("the next start may need a full sync from the source: {why}");
        }
    }

    /// The data that is known to be missing here.
    pub(super) fn missing(&self) -> Option<String> {
        self.shared.facts().missing()
    }

    /// Stops for a cutover, or returns what is missing. Data that is already known to be missing leaves
    /// the links running.
    pub(super) fn finish(&self) -> Result<(), String> {
        if let Err(change) = check_topology(&self.shared) {
            self.shared.fail(&change);
        }
        let seed = address_of(&self.shared.source.host, self.shared.source.port);
        cutover::catch_up(&self.shared.inboxes, Some(&seed), || Ok(self.shared.record()))?;
        cutover::check_libraries(&self.shared.inboxes, || {
            Some(self.shared.state().links.iter().map(|it| it.libraries.clone()).collect())
        })?;
        self.shared.stop();
        // The commands that were still queued may have failed.
        self.missing().map_or(Ok(()), Err).inspect_err(|why| self.shared.fail(why))
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        // The links are not joined: one that is still connecting applies nothing, and may take long.
        self.shared.stop();
        self.shared.close();
        let _ = self.reports.take().map(JoinHandle::join);
    }
}

/// Starts a link for each primary, then watches the topology.
fn follow_cluster(shared: &Arc<Shared>, topology: Topology) -> Result<(), String> {
    let (count, topology) = (topology.primaries.len(), Arc::new(topology));
    tracing::info!("the source is a Redis Cluster: following its {count} primaries");
    let record = shared.record();
    let mut state = shared.state();
    state.links = (0..count).map(|_| Link::default()).collect();
    (state.topology, state.inherited) = (Some(Arc::clone(&topology)), record);
    drop(state);
    for (index, primary) in topology.primaries.iter().enumerate() {
        let stream = Stream::new(Arc::clone(shared), index, primary.address.clone())?;
        spawn("follow".into(), move || drop(stream.run())).map_err(|error| error.to_string())?;
    }
    while shared.pause(POLL_PAUSE) {
        check_topology(shared)?;
    }
    Ok(())
}

/// Moves the links of primaries that have failed over or have a new address. Fails if slots move.
fn check_topology(shared: &Shared) -> Result<(), String> {
    let Some(old) = shared.state().topology.clone() else { return Ok(()) };
    let Ok(login) = shared.login() else { return Ok(()) };
    let mut new = old.refreshed(&address_of(&shared.source.host, shared.source.port), &login)?;
    let state = &mut *shared.state();
    // Another thread may have polled meanwhile.
    let old = state.topology.clone().unwrap_or(old);
    new.merge(Some(&old))?;
    for ((old, new), link) in old.primaries.iter().zip(&new.primaries).zip(&mut state.links) {
        if old.address != new.address {
            tracing::info!("{} has taken over from {}", new.address, old.address);
            link.is_up = false;
            link.socket.iter().for_each(|it| it.close());
        }
    }
    state.topology = Some(Arc::new(new));
    Ok(())
}
