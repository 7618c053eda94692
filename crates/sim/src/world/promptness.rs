//! Checks availability: a node with a replica of every eventual shard replies promptly and without
//! errors, whatever the network does.
//!
//! This applies while the node is *able*: its process and disk are healthy, it routes requests to
//! its local replicas, and no migration is in progress. A restarted node may first hold its clients
//! for a bounded time while it fetches the users, and refuses writes with TTLs until it has
//! compared its clock.

use super::World;
use crate::load::eventual::TOKEN_MS_MAX;
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_cluster::config::BACKLOG_BYTES;
use quorate_node::Admission;

const UNCHECKED_TIME: &[u8] = b"EVENTUAL The command was not executed: it involves a TTL";

/// The time that a node gets to clear its queues after becoming able.
const WARM_US: Micros = SECOND;

/// How long the answers to a pipeline may take.
const ANSWER_US_MAX: Micros = TOKEN_MS_MAX * MILLISECOND + 700 * MILLISECOND;

/// How long a restarted node may wait for the users, according to `docs/users.md`.
const USERS_US_MAX: Micros = 2_500 * MILLISECOND;

impl World {
    /// Updates which nodes are able, and checks that none of their clients has waited too long.
    pub(super) fn watch_promptness(&mut self) {
        if !self.has_eventual_clients() {
            return;
        }
        for node in 0..self.shape.nodes {
            let since = self.machines[node].able_since.unwrap_or(self.now);
            self.machines[node].able_since = self.is_able(node).then_some(since);
            if self.machines[node].able_since.is_some() && self.is_fetching_users(node) {
                self.machines[node].held_until = self.now.min(since + USERS_US_MAX);
            }
        }
        let is_late = |(client, sent_at): &(usize, Micros)| {
            let held_until = self.machines[self.clients.last_request(*client).0].held_until;
            self.now > held_until.max(*sent_at) + ANSWER_US_MAX && self.is_owed(*client)
        };
        let late = self.clients.waiting().find(is_late);
        if let Some((client, sent_at)) = late {
            let node = self.clients.last_request(client).0 + 1;
            self.violate(format!(
                "node {node} has local replicas, but has not answered the request that client \
                 {client} sent at {sent_at} µs"
            ));
        }
    }

    /// Checks that an able node sends no unexpected error.
    pub(super) fn watch_replies(&mut self, node: usize, client: usize, bytes: &[u8]) {
        if !self.has_eventual_clients() || !self.is_owed(client) {
            return;
        }
        let is_bounded = self.shape.knobs.backlog_bytes < BACKLOG_BYTES;
        let is_wrong = |line: &&[u8]| {
            let is_about_token = line.starts_with(b"-TRYAGAIN the copies that serve this node");
            let is_at_bound = is_bounded && line.starts_with(b"-EVENTUAL");
            // It may be the reason of an `EXECABORT`.
            let is_about_time = line.windows(UNCHECKED_TIME.len()).any(|it| it == UNCHECKED_TIME);
            line.starts_with(b"-") && !is_about_token && !is_at_bound && !is_about_time
        };
        // The replica may have been retired since the last check, with a write in flight (seed 6).
        let wrong = bytes.split(|byte| *byte == b'\n').find(is_wrong);
        if let Some(error) = wrong.filter(|_| self.is_able(node)) {
            let (node, error) = (node + 1, error.escape_ascii());
            self.violate(format!(
                "node {node} has local replicas, but sent client {client} an error: {error}"
            ));
        } else if (0..self.shape.nodes).all(|peer| self.net.end_of(node, peer).is_none()) {
            *self.happened.entry("replies from an isolated node").or_default() += 1;
        }
    }

    /// Whether clients use only eventual keys. The final backup's clients use strong ones.
    fn has_eventual_clients(&self) -> bool {
        self.shape.eventual_load().is_some_and(|load| !load.uses_strong_keys())
            && !self.clients.are_backing_up
    }

    /// Whether a client's node has been able since well before its last request.
    fn is_owed(&self, client: usize) -> bool {
        let (node, sent_at) = self.clients.last_request(client);
        self.machines[node].able_since.is_some_and(|since| since + WARM_US <= sent_at)
    }

    fn is_fetching_users(&mut self, node: usize) -> bool {
        let mut slots = self.machines[node].process.iter_mut().flat_map(|it| &mut it.slots);
        slots.any(|slot| slot.worker.admission(None) == Admission::Undecided)
    }

    fn is_able(&self, node: usize) -> bool {
        let machine = &self.machines[node];
        let (Some(process), Some(map)) = (&machine.process, &machine.map) else { return false };
        let disk = &machine.disk_fault;
        let troubles = [
            machine.paused_until,
            machine.slow_until,
            disk.stalled_until,
            disk.slow_until,
            disk.busy_until,
        ];
        let is_well = troubles.iter().all(|until| *until < self.now)
            && !machine.is_full()
            && !machine.has_damaged_table();
        // A seal may arrive before the map that announces its migration.
        let is_calm = map.moving.is_empty()
            && self.newest_map().is_some_and(|newest| newest.last_migration == map.last_migration);
        let serves = |shard| process.slots.iter().any(|slot| slot.worker.uses_local_replica(shard));
        is_well && is_calm && !map.copies.is_empty() && map.copies.keys().copied().all(serves)
    }
}
