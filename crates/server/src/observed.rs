//! Statistics from outside the workers: journal latency, links and the process.
//!
//! Threads record them here for status reports. Locks are held only long enough to copy values.

use crate::peers::Places;
use quorate_base::ids::NodeId;
use quorate_cluster::status::{
    ByzantineStatus, CertificateStatus, JournalFacts, LinkFacts, RuntimeFacts, ScrubStatus, Wait,
};
use quorate_node::Histogram;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Recent statistics cover the last one to two periods of this length.
const RECENT: Duration = Duration::from_secs(5);

/// Not measured yet.
const UNKNOWN: u64 = u64::MAX;

/// The runtime's statistics.
pub(crate) struct Observed {
    journal: Mutex<SeenJournal>,
    links: Mutex<BTreeMap<NodeId, LinkFacts>>,
    certificates: Mutex<Vec<CertificateStatus>>,
    byzantine: Mutex<BTreeMap<String, ByzantineStatus>>,
    scrub: Mutex<Option<ScrubStatus>>,
    /// The last pass over the table of each byzantine space.
    byzantine_scrubs: Mutex<BTreeMap<String, ScrubStatus>>,
    /// When the unfinished probe of the disk began.
    disk_probe: Mutex<Option<Instant>>,
    waits: Mutex<Vec<Wait>>,
    disk_free_bytes: AtomicU64,
    refused_clients: AtomicU64,
    was_active: AtomicBool,
    listed_members: usize,
}

#[derive(Default)]
struct SeenJournal {
    bytes: u64,
    appended_bytes: u64,
    syncs: Histogram,
    /// Two earlier snapshots of `syncs`, and the time of the newer one.
    older: Histogram,
    newer: Histogram,
    kept: Option<Instant>,
}

impl Default for Observed {
    fn default() -> Self {
        Self {
            journal: Mutex::default(),
            links: Mutex::default(),
            certificates: Mutex::default(),
            byzantine: Mutex::default(),
            scrub: Mutex::default(),
            byzantine_scrubs: Mutex::default(),
            disk_probe: Mutex::default(),
            waits: Mutex::default(),
            disk_free_bytes: AtomicU64::new(UNKNOWN),
            refused_clients: AtomicU64::new(0),
            was_active: AtomicBool::new(false),
            listed_members: 0,
        }
    }
}

impl Observed {
    /// `listed_members` counts the addresses in `--members`.
    pub(crate) fn new(listed_members: usize) -> Self {
        Self { listed_members, ..Self::default() }
    }

    /// Records that a worker has handled an event that may show in the node's history.
    pub(crate) fn note_activity(&self) {
        // Reading first keeps the cache line shared between the workers.
        if !self.was_active.load(Ordering::Relaxed) {
            self.was_active.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether there was any activity since the last call.
    pub(crate) fn take_activity(&self) -> bool {
        self.was_active.swap(false, Ordering::Relaxed)
    }

    /// Updates the set of peers from the roster.
    pub(crate) fn name_nodes(&self, own: NodeId, places: &Places) {
        let mut links = locked(&self.links);
        links.retain(|node, _| places.contains_key(node));
        for (&node, addresses) in places.iter().filter(|(node, _)| **node != own) {
            let link =
                links.entry(node).or_insert_with(|| LinkFacts { node, ..Default::default() });
            link.address = addresses.first().cloned().unwrap_or_default();
        }
    }

    /// Records an append, and its duration if it was synced.
    pub(crate) fn appended(&self, bytes: usize, sync: Option<Duration>) {
        let mut journal = locked(&self.journal);
        journal.appended_bytes += bytes as u64;
        if let Some(took) = sync {
            journal.age(Instant::now());
            journal.syncs.record(u64::try_from(took.as_micros()).unwrap_or(u64::MAX), 1);
        }
    }

    /// Records the certificates in use.
    pub(crate) fn certificates(&self, facts: Vec<CertificateStatus>) {
        *locked(&self.certificates) = facts;
    }

    /// Returns the status of the hosted byzantine spaces, by name.
    pub(crate) fn byzantine(&self) -> MutexGuard<'_, BTreeMap<String, ByzantineStatus>> {
        locked(&self.byzantine)
    }

    /// Records a completed pass of the scrub.
    pub(crate) fn scrubbed(&self, pass: ScrubStatus) {
        *locked(&self.scrub) = Some(pass);
    }

    /// Records a completed pass over a byzantine space's table, or that the space has stopped.
    pub(crate) fn scrubbed_byzantine(&self, name: &str, pass: Option<ScrubStatus>) {
        let mut passes = locked(&self.byzantine_scrubs);
        passes.remove(name);
        passes.extend(pass.map(|pass| (name.to_owned(), pass)));
    }

    fn last_scrub(&self) -> Option<ScrubStatus> {
        let mut all = (*locked(&self.scrub))?;
        for pass in locked(&self.byzantine_scrubs).values() {
            all.finished_ms = all.finished_ms.min(pass.finished_ms);
            (all.bytes, all.faults) = (all.bytes + pass.bytes, all.faults + pass.faults);
        }
        Some(all)
    }

    /// Records that a probe of the disk has begun, or ended.
    pub(crate) fn probing_disk(&self, since: Option<Instant>) {
        *locked(&self.disk_probe) = since;
    }

    /// Records the node's unfinished work.
    pub(crate) fn waits(&self, waits: Vec<Wait>) {
        *locked(&self.waits) = waits;
    }

    /// Records the journal's size.
    pub(crate) fn journal_bytes(&self, bytes: u64) {
        locked(&self.journal).bytes = bytes;
    }

    /// Records the free disk space.
    pub(crate) fn disk_free(&self, bytes: u64) {
        self.disk_free_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the last recorded free disk space.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let bytes = self.disk_free_bytes.load(Ordering::Relaxed);
        Some(bytes).filter(|bytes| *bytes != UNKNOWN)
    }

    /// Counts a connection rejected at the client limit.
    pub(crate) fn refused_client(&self) {
        self.refused_clients.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a link is up.
    pub(crate) fn linked(&self, node: NodeId, through: Option<NodeId>) {
        self.with_link(node, |link| {
            link.links += 1;
            link.through = through;
            (link.reason, link.round_trip_us) = (None, None);
        });
    }

    /// Returns what is known of a link.
    pub(crate) fn link(&self, node: NodeId) -> LinkFacts {
        locked(&self.links).get(&node).cloned().unwrap_or_default()
    }

    /// Records why a link is down.
    pub(crate) fn not_linked(&self, node: NodeId, reason: &str) {
        self.with_link(node, |link| link.reason = Some(reason.to_owned()));
    }

    /// Whether there is a link now.
    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        locked(&self.links).get(&node).is_some_and(|link| link.links > 0 && link.reason.is_none())
    }

    /// Returns the peers that this process has had a link with.
    pub(crate) fn ever_linked(&self) -> Vec<NodeId> {
        locked(&self.links).values().filter(|link| link.links > 0).map(|link| link.node).collect()
    }

    /// Records a round-trip time.
    pub(crate) fn round_trip(&self, node: NodeId, us: u64) {
        self.with_link(node, |link| link.round_trip_us = Some(us));
    }

    fn with_link(&self, node: NodeId, note: impl FnOnce(&mut LinkFacts)) {
        if let Some(link) = locked(&self.links).get_mut(&node) {
            note(link);
        }
    }

    /// Returns a snapshot of all statistics.
    pub(crate) fn facts(&self) -> RuntimeFacts {
        let journal = {
            let mut seen = locked(&self.journal);
            seen.age(Instant::now());
            JournalFacts {
                bytes: seen.bytes,
                appended_bytes: seen.appended_bytes,
                sync_latency: seen.syncs.clone(),
                recent_sync_latency: seen.syncs.since(&seen.older),
            }
        };
        RuntimeFacts {
            links: locked(&self.links).values().cloned().collect(),
            journal,
            certificates: locked(&self.certificates).clone(),
            byzantine: self.byzantine().values().cloned().collect(),
            scrub: self.last_scrub(),
            listed_members: self.listed_members,
            disk_stalled_ms: locked(&self.disk_probe)
                .map_or(0, |it| it.elapsed().as_millis() as u64),
            waits: locked(&self.waits).clone(),
            disk_free_bytes: self.free_bytes(),
            process_bytes: process_bytes(),
            machine_bytes: kib_of("/proc/meminfo", "MemTotal:"),
            cpu_us: cpu_us().unwrap_or_default(),
            refused_clients: self.refused_clients.load(Ordering::Relaxed),
        }
    }
}

impl SeenJournal {
    /// Advances the window of recent syncs.
    fn age(&mut self, now: Instant) {
        let Some(kept) = self.kept else { return self.kept = Some(now) };
        let age = now.duration_since(kept);
        if age >= RECENT {
            self.older = std::mem::replace(&mut self.newer, self.syncs.clone());
            self.kept = Some(now);
        }
        if age >= 2 * RECENT {
            self.older = self.newer.clone();
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}

/// Returns the resident set size.
fn process_bytes() -> Option<u64> {
    kib_of("/proc/self/status", "VmRSS:")
}

/// Returns the resident memory that the kernel cannot drop.
pub(crate) fn heap_bytes() -> Option<u64> {
    kib_of("/proc/self/status", "RssAnon:")
}

/// Reads a KiB field of a proc file, as bytes.
fn kib_of(path: &str, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kib| kib << 10)
}

/// Returns user and system CPU time, in microseconds.
fn cpu_us() -> Option<(u64, u64)> {
    /// Linux reports hundredths of a second, regardless of its tick rate.
    const TICK_US: u64 = 10_000;
    let text = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name of the program is in parentheses, and may have spaces.
    let mut fields = text.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let mut next = || fields.next()?.parse::<u64>().ok().map(|ticks| ticks * TICK_US);
    Some((next()?, next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_syncs_leave_the_recent_window() {
        let mut seen = SeenJournal::default();
        let start = Instant::now();
        let recent = |seen: &SeenJournal| seen.syncs.since(&seen.older).count();
        seen.age(start);
        seen.syncs.record(100, 1);
        seen.age(start + RECENT);
        seen.syncs.record(100, 1);
        assert_eq!(recent(&seen), 2);
        seen.age(start + 2 * RECENT);
        assert_eq!(recent(&seen), 1);
        seen.age(start + 10 * RECENT);
        assert_eq!(recent(&seen), 0);
    }

    #[test]
    #[cfg(target_os = "linux")] // Other systems have no /proc, and report none of this.
    fn this_process_takes_memory() {
        assert!(process_bytes().is_some_and(|bytes| bytes > 1 << 20));
        assert!(kib_of("/proc/meminfo", "MemTotal:") > process_bytes());
        assert!(cpu_us().is_some());
    }
}
