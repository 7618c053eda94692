//! The end of a run: faults stop, every request must be answered, the nodes shut down cleanly, and
//! their replicas are compared.

use super::faults::LAST_MAX;
use super::stability::FIRST_ELECTIONS_US;
use super::{What, World};
use crate::machine::Input;
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::store;
use crate::table::SimTable;
use quorate_data::Keyspace;
use quorate_data::keyspace::flush::{REQUESTS_KEY, TRANSACTIONS_KEY};
use quorate_data::table::Table;
use quorate_data::testing::{Dump, KeyDump, dump};

/// How long clients continue after the last fault.
const CALM: Micros = 3 * SECOND;

/// The deadline for a reply in a healthy cluster.
const ANSWER_MAX: Micros = 10 * SECOND;

/// The request timeout between far regions (`docs/regions.md`).
const REQUEST_ROUND_TRIPS: u64 = 40;

/// How long the end of a run waits for leaders to stay.
const REST_SECONDS_MAX: u32 = 20;

/// The deadline for a clean shutdown.
const STOP_MAX: Micros = 20 * SECOND;

impl World {
    /// Runs with faults until `end`, then heals the cluster and makes the final checks.
    pub(crate) fn run(&mut self, end: Micros) {
        self.run_until(end.min(FIRST_ELECTIONS_US));
        let deposed_at_first = self.deposed_leaders();
        self.run_until(end);
        self.heal();
        if self.shape.eventual.is_some() {
            // These clients are expensive to simulate, and need not wait for an election.
            self.run_until(end + CALM);
            self.clients.stopping = true;
        }
        self.run_until(end + LAST_MAX + CALM);
        self.outwait_slow_disks();
        self.check_stability(deposed_at_first);
        self.place_all();
        if self.shape.has_rules {
            // The last rule may only just have been enforced.
            self.run_until(self.now + 2 * SECOND);
        }
        self.end_sequential();
        self.answer_all();
        self.outwait_abandoned();
        self.await_healthy();
        self.lose_most();
        self.await_convergence();
        self.finish_eviction();
        self.check_byzantine_agreement();
        self.read_last();
        // Reads may have found a damaged table, or made a cache evict.
        self.await_convergence();
        self.come_to_rest();
        self.stop_all();
        self.search_disks();
        for node in 0..self.shape.nodes {
            self.collect_reached(node);
        }
        if self.clients.moved > 0 {
            self.happened.insert("redirects followed", self.clients.moved);
        }
        if self.violation.is_none() {
            self.compare();
        }
    }

    /// An operation that began on a slow disk may end long after the fault.
    fn outwait_slow_disks(&mut self) {
        let busy_until = self.machines.iter().map(|it| it.disk_fault.busy_until).max();
        self.run_until(self.now.max(busy_until.unwrap_or(0) + CALM));
    }

    /// Stops new requests and waits for all outstanding replies.
    fn answer_all(&mut self) {
        self.clients.stopping = true;
        let (mut replies, mut end) = (self.clients.replies, self.now + ANSWER_MAX);
        while self.violation.is_none() && self.clients.waiting().next().is_some() {
            if self.clients.replies > replies {
                (replies, end) = (self.clients.replies, self.now + ANSWER_MAX);
            }
            if self.now >= end {
                let waiting: Vec<_> = self.clients.waiting().collect();
                return self.violate(format!(
                    "liveness: no reply within {} s after the faults ended; waiting (client, \
                     sent at µs): {waiting:?}{}",
                    ANSWER_MAX / SECOND,
                    self.troubles()
                ));
            }
            self.run_until(self.now + 50 * MILLISECOND);
        }
    }

    /// Between far regions, a transaction can commit long after its client has disconnected.
    fn outwait_abandoned(&mut self) {
        if self.shape.wan.is_some() {
            let one_way_us = self.shape.latency_us.iter().flatten().max().unwrap_or(&0);
            self.run_until(self.now + (REQUEST_ROUND_TRIPS * 2 * one_way_us).max(5 * SECOND));
        }
    }

    /// Makes the load's final reads.
    fn read_last(&mut self) {
        if self.violation.is_some() {
            return;
        }
        let client = self.clients.begin_finale(self.now);
        self.queue.push(self.now + 1, What::Wake { client, wake: 0 });
        let (mut read, mut end) = (0, self.now + ANSWER_MAX);
        while self.violation.is_none() && self.clients.final_view().is_none() {
            if self.clients.final_reads() > read {
                (read, end) = (self.clients.final_reads(), self.now + ANSWER_MAX);
            }
            if self.now >= end {
                return self.violate(format!(
                    "liveness: a final read got no reply within {} s after the faults ended{}",
                    ANSWER_MAX / SECOND,
                    self.troubles()
                ));
            }
            self.run_until(self.now + 50 * MILLISECOND);
        }
    }

    /// Suspends expiry and lets followers catch up. Nodes stop at different times, so the first to
    /// stop would miss any later write.
    fn come_to_rest(&mut self) {
        for node in 0..self.shape.nodes {
            self.deliver_all(node, || Input::Throttled(true));
        }
        // A node that was slow keeps handing over its shards, and each new leader resends decisions.
        for _ in 0..REST_SECONDS_MAX {
            let before = self.terms();
            self.run_until(self.now + SECOND);
            if self.terms() == before {
                break;
            }
        }
    }

    /// Returns the sum of the running replicas' terms, which changes with any leader.
    fn terms(&self) -> u64 {
        let processes = self.machines[..self.shape.nodes].iter().flat_map(|it| &it.process);
        let replicas = processes.flat_map(|it| &it.slots).flat_map(|slot| slot.worker.replicas());
        replicas.map(|replica| replica.term).sum()
    }

    /// Shuts down all nodes, and checks that each table has reached its replica's commit index.
    fn stop_all(&mut self) {
        let mut agreed = Vec::new();
        for (node, machine) in self.machines[..self.shape.nodes].iter().enumerate() {
            let slots = machine.process.iter().flat_map(|process| &process.slots);
            let views = slots.flat_map(|slot| slot.worker.replicas());
            agreed.extend(
                views.filter(|view| !view.lost).map(|view| (node, view.shard, view.commit)),
            );
        }
        for node in 0..self.shape.nodes {
            self.deliver_all(node, || Input::Shutdown);
        }
        let end = self.now + STOP_MAX;
        while self.violation.is_none() && !self.are_stopped() {
            if self.now >= end {
                return self.violate(format!(
                    "liveness: the nodes did not shut down within {} s",
                    STOP_MAX / SECOND
                ));
            }
            self.run_until(self.now + 50 * MILLISECOND);
        }
        for node in 0..self.shape.nodes {
            self.ask_store(node, store::Request::Close);
        }
        self.run_until(self.now + 5 * SECOND);
        for (node, shard, commit) in agreed {
            let Some(process) = &self.machines[node].process else { continue };
            let table = &process.store.tables()[shard as usize];
            let applied = table.mark().applied;
            let is_here = self.growth.is_none() || self.holders(shard).contains(&(node as u64 + 1));
            if is_here && !table.is_damaged() && applied < commit {
                let node = node + 1;
                return self.violate(format!(
                    "node {node} shut down with shard {shard} flushed to index {applied}, below \
                     its commit index {commit}"
                ));
            }
        }
    }

    fn are_stopped(&self) -> bool {
        let nodes = self.machines[..self.shape.nodes].iter();
        nodes.filter(|machine| self.is_member(machine.index)).all(|machine| {
            let process = machine.process.as_ref();
            process.is_some_and(|p| p.slots.iter().all(|slot| slot.worker.is_stopped()))
        })
    }

    /// Compares the replicas and runs the load's checker.
    fn compare(&mut self) {
        for shard in 0..self.all_shards() {
            if self.is_merged_away(shard) {
                continue;
            }
            let mut first: Option<Held> = None;
            let holders = self.holders(shard);
            for node in 0..self.shape.nodes {
                let Some(process) = &self.machines[node].process else { continue };
                if self.growth.is_some() && !holders.contains(&(node as u64 + 1)) {
                    continue;
                }
                let table = &process.store.tables()[shard as usize];
                if table.is_damaged() {
                    // No read has found the corruption yet; the other replicas have the data.
                    continue;
                }
                let here = self.held(shard, node, table);
                // A learner may have installed a snapshot during shutdown, without the later
                // entries. A learner that has them is compared below.
                let mut views = process.slots.iter().flat_map(|slot| slot.worker.replicas());
                let is_learner = views
                    .any(|view| view.shard == shard && !view.voters.contains(&(node as u64 + 1)));
                if here.prepared > 0 && !is_learner {
                    let (node, count) = (here.node, here.prepared);
                    let what = format!("{count} transactions are still prepared in shard {shard}");
                    return self.violate(format!("liveness: {what} of node {node}"));
                }
                let Some(there) = &first else {
                    first = Some(here);
                    continue;
                };
                if self.agreement.is_eventual(shard) {
                    if let Some(what) = eventual_difference(shard, there, &here) {
                        return self.violate(what);
                    }
                    continue;
                }
                // A growing cluster makes writes of its own during shutdown, which the first nodes
                // to stop miss.
                if self.growth.is_some() && there.applied != here.applied {
                    if here.applied > there.applied {
                        first = Some(here);
                    }
                    continue;
                }
                if let Some(what) = difference(shard, there, &here) {
                    return self.violate(what);
                }
            }
        }
        let mut view = self.clients.final_view().expect("the final reads are complete").clone();
        view.mishaps = self.mishaps();
        let judged = self.clients.load.finish(&view);
        self.tally = self.clients.load.tally();
        if let Err(violation) = judged {
            self.violate(violation.to_string());
        }
    }

    fn held(&self, shard: u32, node: usize, table: &SimTable) -> Held {
        let mut keyspace = Keyspace::new(shard, self.shape.place_seed(), Box::new(table.clone()));
        keyspace.load_requests().expect("damaged tables are left out");
        // A node finishes this in the background after its next start.
        while keyspace.needs_recount() && keyspace.begin_recount() && keyspace.queued_reads() > 0 {
            quorate_data::testing::fetch(&mut keyspace, usize::MAX);
        }
        Held {
            prepared: keyspace.prepared().count(),
            node: node + 1,
            applied: table.mark().applied,
            requests: table.get(REQUESTS_KEY).expect("damaged tables are left out"),
            // An empty record (the format and two zero counts) equals no record.
            spanning: table
                .get(TRANSACTIONS_KEY)
                .expect("damaged tables are left out")
                .filter(|record| record.len() > 3),
            dump: dump(&mut keyspace),
        }
    }
}

/// The content of a replica's table.
struct Held {
    node: usize,
    /// Not compared directly: an election during shutdown may have added an empty entry.
    applied: u64,
    /// The record of the requests that were executed.
    requests: Option<Vec<u8>>,
    /// The record of transactions over several shards.
    spanning: Option<Vec<u8>>,
    /// How many of them wait for a decision.
    prepared: usize,
    dump: Dump,
}

/// Compares two eventual replicas by value, ignoring versions and encodings.
fn eventual_difference(shard: u32, there: &Held, here: &Held) -> Option<String> {
    let value = |it: &KeyDump| {
        (it.kind, it.expiry, it.string.clone().map(|(bytes, _)| bytes), it.elements.clone())
    };
    [(there, here), (here, there)].into_iter().find_map(|(a, b)| {
        let (entry, other) = a.dump.entries.iter().find_map(|entry| {
            let at = b.dump.entries.binary_search_by(|other| other.key.cmp(&entry.key));
            let other = at.ok().map(|at| &b.dump.entries[at]);
            // A key may have expired while the nodes stopped, one after the other.
            let is_same =
                other.map_or(entry.expiry.is_some(), |other| value(other) == value(entry));
            (!is_same).then_some((entry, other))
        })?;
        let (key, a, b) = (entry.key.escape_ascii(), a.node, b.node);
        Some(format!(
            "replicas diverged: {key} of shard {shard} is {:?} on node {a}, but {:?} on node {b}",
            value(entry),
            other.map(value)
        ))
    })
}

fn difference(shard: u32, there: &Held, here: &Held) -> Option<String> {
    let mut what = if there.dump != here.dump {
        "replicas differ"
    } else if there.requests != here.requests {
        "replicas differ in their records of executed requests"
    } else if there.applied == here.applied && there.spanning != here.spanning {
        "replicas differ in their records of cross-shard transactions"
    } else {
        return None;
    }
    .to_owned();
    for held in [there, here] {
        what += &format!(
            "; node {} has applied index {} of shard {shard}, and holds {} keys and {} bytes of \
             requests",
            held.node,
            held.applied,
            held.dump.keys,
            held.requests.as_ref().map_or(0, Vec::len)
        );
    }
    for (a, b) in [(there, here), (here, there)] {
        let other = a.dump.entries.iter().find(|entry| !b.dump.entries.contains(entry));
        if let Some(entry) = other {
            what += &format!("; only on node {}: {:.400}", a.node, format!("{entry:?}"));
        }
    }
    Some(what)
}
