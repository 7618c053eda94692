//! Which staleness bound applies to a connection, and which commands it covers.

use crate::host::HasSessions;
use quorate_base::{Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_cluster::staleness::Setting;
use quorate_node_context::stack::Stack;
use quorate_node_context::topology::Topology;
use quorate_node_router::handlers::stale_reader;
use quorate_protocol::message::Message;

/// A connection's sources of a bound, in order of precedence.
#[derive(Clone, Copy, Debug, Default)]
pub struct Staleness {
    /// Set by `QUORATE STALE`.
    pub own: Option<Setting>,
    pub(crate) user: Option<Setting>,
    /// The connection has sent `READONLY`, and so accepts the bound of a space.
    pub is_readonly: bool,
}

impl Staleness {
    /// Returns the setting that overrides those of spaces.
    pub fn setting(self) -> Option<Setting> {
        self.own.or(self.user)
    }
}

/// Returns the bound of a connection's read, if it has one in all of these shards.
#[inline]
pub(crate) fn bound_ms(
    topology: &Topology,
    staleness: &Staleness,
    shards: &[ShardId],
) -> Option<Millis> {
    shards.iter().try_fold(Millis::MAX, |least, shard| {
        Some(least.min(bound_in(topology, staleness, *shard)?))
    })
}

#[inline]
fn bound_in(topology: &Topology, staleness: &Staleness, shard: ShardId) -> Option<Millis> {
    let bound_ms = match staleness.setting() {
        Some(setting) => setting.bound_ms()?,
        None => {
            let space = topology.cluster_map()?.space_of(shard)?;
            let applies = space.locality.stale_for_all || staleness.is_readonly;
            space.locality.stale_ms.filter(|_| applies)?
        }
    };
    match topology.kind(shard) {
        SpaceKind::Strong => Some(bound_ms),
        SpaceKind::Eventual => None,
    }
}

/// How often a worker tells the others that its clients accept stale reads.
const ANNOUNCE_MS: Millis = 5_000;

/// When a worker next announces its clients' bounds: for a read, and without one.
#[derive(Default)]
pub(crate) struct Announcements {
    on_read: Millis,
    idle: Millis,
}

#[inline]
pub(crate) fn note_read(worker: &mut Stack<impl HasSessions>, staleness: Staleness) {
    if worker.sessions.announcements.on_read <= worker.cx.turn.now.mono {
        worker.sessions.announcements.on_read = worker.cx.turn.now.mono + ANNOUNCE_MS;
        announce(worker, staleness.setting().and_then(Setting::bound_ms));
    }
}

/// Keeps the replicas ready for clients that are idle, or yet to come. Runs periodically.
pub fn tick(worker: &mut Stack<impl HasSessions>) {
    if worker.sessions.announcements.idle <= worker.cx.turn.now.mono {
        worker.sessions.announcements.idle = worker.cx.turn.now.mono + ANNOUNCE_MS;
        let clients = worker.sessions.clients.connected.values();
        announce(worker, clients.filter_map(|it| it.conn.staleness.setting()?.bound_ms()).min());
    }
}

fn announce(worker: &mut Stack<impl HasSessions>, bound_ms: Option<Millis>) {
    if let Some(bound_ms) = bound_ms {
        worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::BoundedReads(bound_ms));
    }
    stale_reader(worker).expect_reads(bound_ms);
}
