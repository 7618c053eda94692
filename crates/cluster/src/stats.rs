//! Per-worker counters for INFO and monitoring.

pub mod spikes;
pub mod stale;

use crate::histogram::Histogram;
use quorate_base::Millis;

/// Recent rates cover the last one to two periods of this length.
const RECENT_MS: Millis = 5_000;

/// A worker's counters since startup or `CONFIG RESETSTAT`, and its gauges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Commands received.
    pub commands: u64,
    /// Error replies.
    pub errors: u64,
    /// Connections accepted.
    pub connections: u64,
    /// Bytes received from clients.
    pub input_bytes: u64,
    /// Bytes sent to clients.
    pub output_bytes: u64,
    /// Keys that expired and were removed.
    pub expired: u64,
    /// Keys that were removed because their space was full.
    pub evicted: u64,
    /// Key lookups by read-only commands that found the key.
    pub keys_found: u64,
    /// Key lookups by read-only commands that missed.
    pub keys_missed: u64,
    /// The sampled peak of data memory.
    pub memory_peak_bytes: u64,
    /// Latency from the turn that read a command to the turn that released its reply, excluding
    /// commands that blocked.
    pub latency: Histogram,
    /// Commands blocked now.
    pub blocked: u64,
    /// Who answered the reads with a staleness bound.
    pub stale_reads: stale::StaleCounts,
    /// Gauges, filled in on request.
    pub now: Gauges,
}

/// A worker's instantaneous values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Clients connected.
    pub clients: u64,
    /// Clients that have subscriptions.
    pub subscribers: u64,
    /// Clients with tracking enabled, and the keys tracked for them.
    pub tracking: (u64, u64),
    /// The readers of all tracked keys; counted only for `INFO`.
    pub tracking_items: u64,
    /// Clients that watch keys.
    pub watching: u64,
    /// Keys of each space by its id, expired ones included until they are removed.
    pub keys: Vec<u64>,
    /// In-memory keys with a TTL, by space id.
    pub keys_with_expiry: Vec<u64>,
    /// Estimated bytes of data on disk or in memory, by space id.
    pub key_bytes: Vec<u64>,
    /// Bytes of memory that data takes.
    pub memory_bytes: u64,
    /// Bytes used by cached scripts and the Lua engine.
    pub script_bytes: u64,
    /// Bytes of output that clients have not read.
    pub unsent_bytes: u64,
    /// Shards on this worker.
    pub shards: u64,
    /// Shards that are wholly in memory.
    pub resident_shards: u64,
    /// Shards that are being flushed.
    pub flushing_shards: u64,
    /// Bytes that the next flushes would write.
    pub dirty_bytes: u64,
    /// Journal frames not yet acknowledged.
    pub frames_in_flight: u64,
    /// Their bytes.
    pub bytes_in_flight: u64,
    /// Entries ever proposed to the logs of these shards.
    pub log_entries: u64,
    /// Entries that a restart would have to replay.
    pub log_entries_unflushed: u64,
    /// Those of them that may have changed keys.
    pub changes_unflushed: u64,
}

impl Stats {
    /// Adds the numbers of another worker.
    pub fn add(&mut self, other: &Self) {
        self.commands += other.commands;
        self.errors += other.errors;
        self.connections += other.connections;
        self.input_bytes += other.input_bytes;
        self.output_bytes += other.output_bytes;
        self.expired += other.expired;
        self.evicted += other.evicted;
        self.keys_found += other.keys_found;
        self.keys_missed += other.keys_missed;
        self.memory_peak_bytes += other.memory_peak_bytes;
        self.latency.add(&other.latency);
        self.blocked += other.blocked;
        self.stale_reads.add(&other.stale_reads);
        let (now, other) = (&mut self.now, &other.now);
        now.clients += other.clients;
        now.subscribers += other.subscribers;
        now.tracking.0 += other.tracking.0;
        now.tracking.1 += other.tracking.1;
        now.tracking_items += other.tracking_items;
        now.watching += other.watching;
        add_each(&mut now.keys, &other.keys);
        add_each(&mut now.keys_with_expiry, &other.keys_with_expiry);
        add_each(&mut now.key_bytes, &other.key_bytes);
        now.memory_bytes += other.memory_bytes;
        now.script_bytes += other.script_bytes;
        now.unsent_bytes += other.unsent_bytes;
        now.shards += other.shards;
        now.resident_shards += other.resident_shards;
        now.flushing_shards += other.flushing_shards;
        now.dirty_bytes += other.dirty_bytes;
        now.frames_in_flight += other.frames_in_flight;
        now.bytes_in_flight += other.bytes_in_flight;
        now.log_entries += other.log_entries;
        now.log_entries_unflushed += other.log_entries_unflushed;
        now.changes_unflushed += other.changes_unflushed;
    }
}

fn add_each(all: &mut Vec<u64>, other: &[u64]) {
    all.resize(all.len().max(other.len()), 0);
    all.iter_mut().zip(other).for_each(|(sum, number)| *sum += number);
}

/// Two earlier samples of the counters, for computing rates.
#[derive(Debug, Default)]
pub struct Recent {
    next: Millis,
    older: (Millis, Stats),
    newer: (Millis, Stats),
}

/// Rates over the last few seconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rates {
    /// Commands per second.
    pub commands: f64,
    /// Error replies per second.
    pub errors: f64,
    /// Bytes received per second.
    pub input_bytes: f64,
    /// Bytes sent per second.
    pub output_bytes: f64,
    /// See [`Stats::latency`].
    pub latency: Histogram,
}

impl Recent {
    /// Clears the samples when the counters are reset.
    pub fn reset(&mut self, now: Millis) {
        let none = || (now, Stats::default());
        *self = Self { next: now + RECENT_MS, older: none(), newer: none() };
    }

    /// Samples the counters if a period has passed, and returns whether it did.
    #[inline]
    pub fn look(&mut self, now: Millis, stats: &Stats) -> bool {
        let is_time = now >= self.next;
        if is_time {
            self.keep(now, stats);
        }
        is_time
    }

    #[cold]
    fn keep(&mut self, now: Millis, stats: &Stats) {
        let first = self.next == 0;
        self.next = now + RECENT_MS;
        self.older = std::mem::replace(&mut self.newer, (now, stats.clone()));
        if first {
            self.older = self.newer.clone();
        }
    }

    /// Returns the rates since the older sample.
    pub fn rates(&self, now: Millis, stats: &Stats) -> Rates {
        let (since, old) = &self.older;
        let seconds = now.saturating_sub(*since).max(1) as f64 / 1_000.0;
        let rate = |now: u64, old: u64| now.saturating_sub(old) as f64 / seconds;
        Rates {
            commands: rate(stats.commands, old.commands),
            errors: rate(stats.errors, old.errors),
            input_bytes: rate(stats.input_bytes, old.input_bytes),
            output_bytes: rate(stats.output_bytes, old.output_bytes),
            latency: stats.latency.since(&old.latency),
        }
    }
}

impl Rates {
    /// Adds another worker's rates.
    pub fn add(&mut self, other: &Self) {
        self.commands += other.commands;
        self.errors += other.errors;
        self.input_bytes += other.input_bytes;
        self.output_bytes += other.output_bytes;
        self.latency.add(&other.latency);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_those_of_the_last_periods() {
        let (mut recent, mut stats) = (Recent::default(), Stats::default());
        recent.look(50_000, &stats);
        stats.commands = 500;
        stats.latency.record(8, 500);
        let rates = recent.rates(51_000, &stats);
        assert_eq!((rates.commands, rates.latency.count()), (500.0, 500));
        // Two periods later nothing of that counts any more.
        recent.look(50_000 + RECENT_MS, &stats);
        assert_eq!(recent.rates(55_000, &stats).commands, 100.0);
        recent.look(50_000 + 2 * RECENT_MS, &stats);
        let rates = recent.rates(61_000, &stats);
        assert_eq!((rates.commands, rates.latency.count()), (0.0, 0));
        recent.reset(70_000);
        stats = Stats { commands: 7, ..Stats::default() };
        assert_eq!(recent.rates(71_000, &stats).commands, 7.0);
    }
}
