//! The archiver: decides what to request from the nodes and turns their replies into records.
//!
//! It copies each shard's table and follows the shard's log from before that copy. Periodically it
//! takes a *consistent cut* of all shards, using a marker:
//!
//! ```text
//!  archiver                          nodes
//!   │ about: which shards are there?   │ the cluster map, version 7
//!   │ marker 12:00:07                  │ each worker forwards it to the others ahead of any other
//!   ├─────────────────────────────────▶│ message, and records the last index of each log it leads
//!   │ log of each shard                │
//!   │◀─────────────────────────────────┤ term 3, entries …, and at 12:00:07 it ended at 512
//!   │ log of each shard, once more     │ still term 3
//!   │ about                            │ still version 7
//!   │ cut: each shard up to its end    │
//! ```
//!
//! # Why a cut never splits a transaction
//!
//! Suppose entry `e` lies after the cut and caused entry `f` in another shard. The leader of `e`
//! had seen the marker when it proposed `e`: its unchanged term shows that it led from before the
//! marker until all ends were known. Every message that `e` caused, directly or not, was therefore
//! sent after the marker. So the proposer of `f` had seen the marker too, and `f` also lies after
//! the cut. A cut is thus a state that a power failure of all nodes could have left, and nodes can
//! recover from it.
//!
//! A table is copied again once the log after it has grown long, because a restore replays that
//! log.
//!
//! If a leader or the cluster map changes during a cut, the cut is abandoned and soon retried.
//! Clients do not carry markers: one that writes to two nodes within a message delay may find only
//! its second write in the cut.

use crate::answer::{About, LogAnswer, TableAnswer};
use crate::record::{Cut, Record};
use quorate_base::{Index, Millis, ShardId, Term};
use std::collections::BTreeMap;

/// Tables copied concurrently; nodes pin their files meanwhile.
/// At the bound: the next waits.
const COPIES_MAX: usize = 4;

/// Delay before retrying a shard that could not reply.
const RETRY_MS: Millis = 20;

/// Delay before polling a log again after a large, a small or an empty reply.
const PAUSES_MS: [Millis; 3] = [0, 200, 1_000];

/// A reply with this many bytes of entries counts as large.
const LARGE_REPLY_BYTES: usize = 256 << 10;

/// A table is copied again once the log after it reaches both the table's size and this minimum.
const LOG_BYTES_MIN: u64 = 16 << 20;

/// A changed table is also copied again at this age, so that old logs can be deleted.
const COPY_MS_MAX: Millis = 24 * 3_600 * 1_000;

/// Minimum interval between cuts, per shard: a cut queries every shard several times.
const CUT_MS_PER_SHARD: Millis = 10;

/// How long a cut may go without news from any shard that it waits for.
const CUT_TIMEOUT_MS: Millis = 5_000;

/// Delay before retrying an abandoned cut.
const CUT_RETRY_MS: Millis = 500;

/// Damps the size estimate: tables smaller than this are a poor sample.
const SAMPLE_BYTES: f64 = 65_536.0;

/// A `QUORATE ARCHIVE …` request. Any node accepts it and forwards it as needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Requests the description of the node or cluster.
    About,
    /// Announces a marker.
    Moment {
        /// The time on the archiver's clock.
        time: Millis,
        /// The time up to which the backup is complete; 0 if there is none yet.
        backed_up: Millis,
    },
    /// Requests log entries.
    Log {
        /// The shard to read.
        shard: ShardId,
        /// The index and term (0 if unknown) of the last archived entry; `None` at first.
        after: Option<(Index, Term)>,
    },
    /// Requests a piece of a table.
    Table {
        /// The shard to read.
        shard: ShardId,
        /// The table must contain the log at least up to this index.
        since: Index,
        /// The key at which the piece starts.
        from: Vec<u8>,
    },
}

impl Ask {
    /// Returns the command to send for the archiver with this id.
    pub fn command(&self, archiver: u64) -> Vec<Vec<u8>> {
        let text = |number: u64| number.to_string().into_bytes();
        let mut command: Vec<Vec<u8>> = vec![b"QUORATE".into(), b"ARCHIVE".into()];
        match self {
            Self::About => command.push(b"ABOUT".into()),
            Self::Moment { time, backed_up } => {
                command.extend([b"MOMENT".into(), text(*time), text(*backed_up), text(0)]);
            }
            Self::Log { shard, after } => {
                command.extend([b"LOG".into(), text((*shard).into()), text(archiver)]);
                command.extend(after.iter().flat_map(|(index, term)| [text(*index), text(*term)]));
            }
            Self::Table { shard, since, from } => {
                command.extend([b"TABLE".into(), text((*shard).into())]);
                command.extend([text(archiver), text(*since), from.clone()]);
            }
        }
        command
    }
}

/// The sans-IO state machine that drives a backup.
#[derive(Debug)]
pub struct Archiver {
    every_ms: Millis,
    about: About,
    shards: BTreeMap<ShardId, Shard>,
    phase: Phase,
    /// The deadline of the current phase.
    until: Millis,
    /// An `About` or marker request is in flight.
    is_asked: bool,
    /// The time of the last cut stored in the repository.
    backed_up: Millis,
    progress: Progress,
}

/// An archiver's progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of shards whose table has been copied.
    pub copied: usize,
    /// The total number of shards.
    pub shards: usize,
    /// Bytes of tables and logs so far.
    pub bytes: u64,
    /// Estimated table bytes left to copy, once the nodes have reported their sizes.
    pub bytes_left: Option<u64>,
    /// How often a table had to be copied again because the archiver fell behind its log.
    pub gaps: u64,
    /// The logs have diverged from those archived earlier, so that backup must not be extended.
    pub is_other: bool,
    /// The last piece of a table came from a worker that serves clients.
    pub is_busy: bool,
    /// The time of the last cut.
    pub cut: Option<Millis>,
}

/// The archiving state of one shard.
#[derive(Clone, Debug, Default)]
struct Shard {
    /// The number of the current table copy.
    copy: u64,
    /// The log is archived from just after this index.
    since: Option<Index>,
    /// The last archived index.
    after: Index,
    /// The term of that entry, 0 if it is not known.
    after_term: Term,
    /// The leader's term in the last reply.
    term: Term,
    /// At least one table copy is complete.
    has_copy: bool,
    /// The size in memory, as the leader reports it.
    size: Option<u64>,
    /// The time of the last table copy, its size, and the size of the log after it.
    copied_at: Millis,
    table_bytes: u64,
    log_bytes: u64,
    table: Table,
    log_asked: bool,
    /// The pending log request was sent after all ends were known.
    proves: bool,
    /// When to poll the log next.
    log_at: Millis,
    /// For the current cut: the leader's term before the marker, and the shard's end index.
    led_in: Term,
    end: Option<Index>,
    /// The leader has replied in that term after all ends were known.
    is_proven: bool,
}

impl Shard {
    /// The new copy must contain the log so far. The node's table may not have been flushed since the
    /// last copy, and would then replace none of it.
    fn renew(&mut self) {
        self.copy += 1;
        (self.table, self.since) = (Table::Missing, Some(self.after));
    }

    fn is_copy_old(&self, now: Millis) -> bool {
        let is_long = self.log_bytes >= self.table_bytes.max(LOG_BYTES_MIN);
        is_long || self.log_bytes > 0 && now >= self.copied_at + COPY_MS_MAX
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Table {
    #[default]
    Missing,
    /// Piece `number` is next and starts at key `from`.
    Copying {
        number: u64,
        from: Vec<u8>,
        is_asked: bool,
        at: Millis,
    },
    Copied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Waiting for the next cut.
    Idle,
    /// Fetching the list of shards.
    Listing,
    /// Sending the marker.
    SendingMarker,
    /// Collecting each shard's end index.
    CollectingEnds(Millis),
    /// Verifying that no leader has changed.
    VerifyingLeaders(Millis),
    /// Verifying that the cluster map has not changed.
    VerifyingMap(Millis),
}

impl Archiver {
    /// Creates an archiver for a new backup, with a cut every `every_ms`.
    pub fn new(every_ms: Millis) -> Self {
        Self {
            every_ms,
            about: About::default(),
            shards: BTreeMap::new(),
            phase: Phase::Idle,
            until: 0,
            is_asked: false,
            backed_up: 0,
            progress: Progress::default(),
        }
    }

    /// Creates an archiver that continues a backup. `ends` has the index and term (0 if unknown) of
    /// each shard's last archived entry.
    pub fn resume(now: Millis, every_ms: Millis, ends: &BTreeMap<ShardId, (Index, Term)>) -> Self {
        let shard = |(&shard, &(after, after_term)): (&ShardId, &(Index, Term))| {
            let table = Table::Copied;
            let (has_copy, copied_at, since) = (true, now, Some(after));
            (
                shard,
                Shard { has_copy, copied_at, since, after, after_term, table, ..Shard::default() },
            )
        };
        let shards = ends.iter().map(shard).collect();
        Self { shards, ..Self::new(every_ms) }
    }

    /// Restarts, at time `at`, a table copy that did not reach the repository.
    pub fn copy_again(&mut self, shard: ShardId, at: Millis) {
        if let Some(shard) = self.shards.get_mut(&shard) {
            shard.copy += 1;
            shard.table = Table::Copying { number: 0, from: Vec::new(), is_asked: false, at };
        }
    }

    /// Copies a shard again so that its old log can be deleted. With `delays_cuts` no cut is made until
    /// the copy is complete.
    pub fn renew(&mut self, shard: ShardId, delays_cuts: bool) {
        if let Some(shard) = self.shards.get_mut(&shard).filter(|it| it.table == Table::Copied) {
            shard.renew();
            shard.has_copy &= !delays_cuts;
        }
    }

    /// Records that everything up to `cut` is in the repository. Nodes show this in their status.
    pub fn on_cut_stored(&mut self, cut: Millis) {
        self.backed_up = cut;
    }

    /// Returns the current progress.
    pub fn progress(&self) -> Progress {
        let copied = self.shards.values().filter(|shard| shard.has_copy).count();
        let (shards, bytes_left) = (self.shards.len(), self.bytes_left());
        Progress { copied, shards, bytes_left, ..self.progress.clone() }
    }

    /// Scales the remaining shards' sizes in memory by the ratio seen in the tables copied so far.
    fn bytes_left(&self) -> Option<u64> {
        let (mut tables, mut sizes) = (SAMPLE_BYTES, SAMPLE_BYTES);
        for shard in self.shards.values().filter(|shard| shard.table == Table::Copied) {
            // Table sizes are unknown in a resumed backup.
            if let Some(size) = shard.size.filter(|_| shard.table_bytes > 0) {
                tables += shard.table_bytes as f64;
                sizes += size as f64;
            }
        }
        let left = |shard: &Shard| {
            let whole = (shard.size? as f64 * tables / sizes) as u64;
            Some(whole.saturating_sub(shard.table_bytes))
        };
        let mut missing = self.shards.values().filter(|shard| !shard.has_copy);
        missing.try_fold(0, |sum: u64, shard| Some(sum.saturating_add(left(shard)?)))
    }

    /// Returns the next request that is due. With `copies` false no tables are requested, which
    /// lets the caller limit the read rate.
    pub fn next(&mut self, now: Millis, copies: bool) -> Option<Ask> {
        if matches!(self.phase, Phase::CollectingEnds(_) | Phase::VerifyingLeaders(_))
            && now >= self.until
        {
            self.abandon_cut(now);
        }
        if !self.is_asked
            && let Some(ask) = self.next_of_all(now)
        {
            self.is_asked = true;
            return Some(ask);
        }
        let wants_log = |(_, shard): &(_, &mut Shard)| !shard.log_asked && now >= shard.log_at;
        if let Some((&id, shard)) = self.shards.iter_mut().find(wants_log) {
            shard.log_asked = true;
            shard.proves = matches!(self.phase, Phase::VerifyingLeaders(_));
            let after = shard.since.map(|_| (shard.after, shard.after_term));
            return Some(Ask::Log { shard: id, after });
        }
        if copies { self.next_table(now) } else { None }
    }

    fn next_of_all(&mut self, now: Millis) -> Option<Ask> {
        match self.phase {
            Phase::Idle if now >= self.until => {
                self.phase = Phase::Listing;
                Some(Ask::About)
            }
            Phase::SendingMarker => Some(Ask::Moment { time: now, backed_up: self.backed_up }),
            Phase::VerifyingMap(_) => Some(Ask::About),
            _ => None,
        }
    }

    fn next_table(&mut self, now: Millis) -> Option<Ask> {
        let under_way = |shard: &&Shard| matches!(shard.table, Table::Copying { .. });
        let mut count = self.shards.values().filter(under_way).count();
        // Renew in rounds. Otherwise the first shards starve the rest when logs grow faster than
        // tables are read.
        let is_due = |shard: &Shard| shard.table == Table::Missing || !shard.has_copy;
        if !self.shards.values().any(is_due) {
            let is_old =
                |shard: &&mut Shard| shard.table == Table::Copied && shard.is_copy_old(now);
            self.shards.values_mut().filter(is_old).for_each(Shard::renew);
        }
        for (&id, shard) in &mut self.shards {
            let Some(since) = shard.since else { continue };
            if shard.table == Table::Missing && count < COPIES_MAX {
                count += 1;
                shard.table =
                    Table::Copying { number: 0, from: Vec::new(), is_asked: false, at: now };
            }
            if let Table::Copying { from, is_asked, at, .. } = &mut shard.table
                && !*is_asked
                && now >= *at
            {
                *is_asked = true;
                return Some(Ask::Table { shard: id, since, from: from.clone() });
            }
        }
        None
    }

    /// Returns when the next request may be due, unless a reply arrives first.
    pub fn next_at(&self) -> Millis {
        let logs = self.shards.values().filter(|shard| !shard.log_asked).map(|shard| shard.log_at);
        let tables = self.shards.values().filter_map(|shard| match shard.table {
            Table::Copying { is_asked: false, at, .. } => Some(at),
            _ => None,
        });
        let phase = match self.phase {
            Phase::Idle | Phase::CollectingEnds(_) | Phase::VerifyingLeaders(_) => Some(self.until),
            Phase::Listing | Phase::SendingMarker | Phase::VerifyingMap(_) => {
                (!self.is_asked).then_some(0)
            }
        };
        logs.chain(tables).chain(phase).min().unwrap_or(self.until)
    }

    /// Handles the reply to `ask` and appends the records to store. A request with a missing or
    /// malformed reply is retried.
    pub fn on_answer(
        &mut self,
        now: Millis,
        ask: &Ask,
        answer: Option<&[u8]>,
        records: &mut Vec<Record>,
    ) {
        match ask {
            Ask::About => {
                self.is_asked = false;
                match answer.and_then(About::decode) {
                    Some(about) => self.on_about(now, about, records),
                    None => self.abandon_cut(now),
                }
            }
            Ask::Moment { .. } => {
                self.is_asked = false;
                let marker = answer.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
                match marker {
                    Some(marker) if self.phase == Phase::SendingMarker => {
                        self.begin_cut(now, marker);
                    }
                    _ => self.abandon_cut(now),
                }
            }
            Ask::Log { shard, .. } => {
                let answer = answer.and_then(LogAnswer::decode).unwrap_or(LogAnswer::Later);
                self.on_log(now, *shard, answer, records);
            }
            Ask::Table { shard, from, .. } => {
                let answer = answer.and_then(TableAnswer::decode).unwrap_or(TableAnswer::Later);
                self.on_table(now, *shard, from, answer, records);
            }
        }
    }

    fn on_about(&mut self, now: Millis, about: About, records: &mut Vec<Record>) {
        if let Phase::VerifyingMap(marker) = self.phase {
            if about != self.about {
                return self.abandon_cut(now);
            }
            let ends = self.shards.iter().map(|(id, shard)| (*id, shard.end.unwrap_or_default()));
            records.push(Record::Cut(Cut { time: marker, about, ends: ends.collect() }));
            self.progress.cut = Some(marker);
            let least_ms = self.shards.len() as u64 * CUT_MS_PER_SHARD;
            return self.idle_until(now + self.every_ms.max(least_ms));
        }
        self.shards.retain(|id, _| about.shards.contains(id));
        for &id in &about.shards {
            self.shards.entry(id).or_default();
        }
        self.about = about;
        if self.shards.values().all(|shard| shard.has_copy && shard.term > 0) {
            self.phase = Phase::SendingMarker;
        } else {
            self.idle_until(now + CUT_RETRY_MS);
        }
    }

    fn begin_cut(&mut self, now: Millis, marker: Millis) {
        for shard in self.shards.values_mut() {
            (shard.led_in, shard.end, shard.is_proven) = (shard.term, None, false);
            shard.log_at = 0;
        }
        (self.phase, self.until) = (Phase::CollectingEnds(marker), now + CUT_TIMEOUT_MS);
    }

    fn on_log(&mut self, now: Millis, id: ShardId, answer: LogAnswer, records: &mut Vec<Record>) {
        let Some(shard) = self.shards.get_mut(&id) else { return };
        shard.log_asked = false;
        let (new_term, commit, moments, entries) = match answer {
            LogAnswer::Here { term, commit, size, moments, entries } => {
                shard.size = size.or(shard.size);
                if shard.since.is_none() {
                    (shard.since, shard.after) = (Some(commit), commit);
                }
                (term, commit, moments, entries)
            }
            LogAnswer::Later => return shard.log_at = now + RETRY_MS,
            LogAnswer::Other => {
                self.progress.is_other = true;
                return shard.log_at = now + RETRY_MS;
            }
            LogAnswer::Gone => {
                let copy = shard.copy + 1;
                *shard = Shard { copy, ..Shard::default() };
                self.progress.gaps += 1;
                return self.abandon_cut(now);
            }
        };
        shard.term = new_term;
        // A reply to a request from before a gap may arrive after it.
        let entries: Vec<_> =
            entries.into_iter().filter(|entry| entry.index > shard.after).collect();
        let bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
        let pause = usize::from(bytes < LARGE_REPLY_BYTES) + usize::from(entries.is_empty());
        shard.log_at = now + PAUSES_MS[pause];
        if let Some(last) = entries.last() {
            (shard.after, shard.after_term) = (last.index, last.term);
            if last.index < commit {
                shard.log_at = now;
            }
            shard.log_bytes += bytes as u64;
            self.progress.bytes += bytes as u64;
            records.push(Record::Log { shard: id, entries });
        }
        let (Phase::CollectingEnds(marker) | Phase::VerifyingLeaders(marker)) = self.phase else {
            return;
        };
        if shard.term != shard.led_in {
            return self.abandon_cut(now);
        }
        let before = (shard.end, shard.is_proven);
        if let Phase::VerifyingLeaders(_) = self.phase {
            shard.is_proven |= shard.proves;
        } else {
            let end = moments.iter().find(|(of, _)| *of == marker).map(|(_, index)| *index);
            shard.end = shard.end.or(end);
            if shard.end.is_none_or(|end| shard.after < end) {
                shard.log_at = now + RETRY_MS;
            }
        }
        if (shard.end, shard.is_proven) != before {
            // Between far regions, the rounds together can take longer than the timeout.
            self.until = now + CUT_TIMEOUT_MS;
        }
        self.advance_cut(marker);
    }

    fn advance_cut(&mut self, marker: Millis) {
        let mut shards = self.shards.values_mut();
        match self.phase {
            Phase::CollectingEnds(_) if shards.all(|s| s.end.is_some_and(|end| s.after >= end)) => {
                self.phase = Phase::VerifyingLeaders(marker);
                for shard in self.shards.values_mut() {
                    shard.log_at = 0;
                }
            }
            Phase::VerifyingLeaders(_) if shards.all(|shard| shard.is_proven) => {
                self.phase = Phase::VerifyingMap(marker);
            }
            _ => {}
        }
    }

    fn on_table(
        &mut self,
        now: Millis,
        id: ShardId,
        of: &[u8],
        answer: TableAnswer,
        records: &mut Vec<Record>,
    ) {
        let Some(shard) = self.shards.get_mut(&id) else { return };
        let Table::Copying { number, from, is_asked, at } = &mut shard.table else { return };
        if from != of {
            return;
        }
        *is_asked = false;
        match answer {
            TableAnswer::Later => *at = now + RETRY_MS,
            TableAnswer::Gone => {
                shard.copy += 1;
                shard.table = Table::Missing;
            }
            TableAnswer::Piece { mark, next, pairs, is_busy } => {
                self.progress.is_busy = is_busy;
                let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
                self.progress.bytes += bytes as u64;
                let (copy, number, last) = (shard.copy, *number, next.is_none());
                if number == 0 {
                    (shard.table_bytes, shard.log_bytes) = (0, 0);
                }
                shard.table_bytes += bytes as u64;
                records.push(Record::Table { shard: id, copy, number, mark, last, pairs });
                shard.table = match next {
                    None => {
                        (shard.has_copy, shard.copied_at) = (true, now);
                        Table::Copied
                    }
                    Some(from) => {
                        Table::Copying { number: number + 1, from, is_asked: false, at: now }
                    }
                };
            }
        }
    }

    /// Abandons the current cut.
    fn abandon_cut(&mut self, now: Millis) {
        if self.phase != Phase::Idle {
            self.idle_until(now + CUT_RETRY_MS);
        }
    }

    fn idle_until(&mut self, until: Millis) {
        (self.phase, self.until) = (Phase::Idle, until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Checkpoint;

    #[test]
    fn remaining_bytes_are_estimated_from_shard_sizes() {
        const GB: u64 = 1 << 30;
        let shard = |size| Shard { size, ..Shard::default() };
        let shards = [(0, shard(Some(0))), (1, shard(Some(2 * GB))), (2, shard(None))].into();
        let mut archiver = Archiver { shards, ..Archiver::new(1) };
        let left = |archiver: &Archiver| archiver.progress().bytes_left.map(|left| left / GB);
        assert_eq!(left(&archiver), None);
        archiver.shards.insert(2, shard(Some(8 * GB)));
        assert_eq!(left(&archiver), Some(10));
        let copied = Shard { has_copy: true, table: Table::Copied, ..shard(Some(2 * GB)) };
        archiver.shards.insert(1, Shard { table_bytes: GB, ..copied });
        assert_eq!(left(&archiver), Some(4));
        archiver.shards.insert(2, Shard { table_bytes: 3 * GB, ..shard(Some(8 * GB)) });
        assert_eq!(left(&archiver), Some(1));
    }

    #[test]
    fn each_shard_gets_its_turn_however_fast_logs_grow() {
        let shard = |id| (id, Shard { since: Some(0), ..Shard::default() });
        let mut archiver = Archiver { shards: (0..10).map(shard).collect(), ..Archiver::new(1) };
        let mut copied = Vec::new();
        for _ in 0..20 {
            archiver.shards.values_mut().for_each(|shard| shard.log_bytes = LOG_BYTES_MIN);
            let Some(Ask::Table { shard, .. }) = archiver.next_table(0) else { panic!("none") };
            let (mark, pairs) = (Checkpoint::default(), Vec::new());
            let whole = TableAnswer::Piece { mark, next: None, pairs, is_busy: false };
            archiver.on_table(0, shard, &[], whole, &mut Vec::new());
            copied.push(shard);
        }
        assert_eq!(copied, (0..10).chain(0..10).collect::<Vec<_>>());
    }

    #[test]
    fn a_renewed_copy_contains_the_log_so_far() {
        let mut archiver = Archiver::resume(0, 1, &[(3, (10, 1))].into());
        archiver.shards.get_mut(&3).unwrap().after = 50;
        assert_eq!(archiver.next_table(0), None);
        archiver.renew(3, false);
        assert_eq!(archiver.next_table(0), Some(Ask::Table { shard: 3, since: 50, from: vec![] }));
    }
}
